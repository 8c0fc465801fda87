//! I51: a database that has a lost call applies, answers and votes on nothing of the new history, and its replica
//! stops.
//!
//! Writing a lost call is no fault, even after the restore: that can always come between a replica's last check and
//! its write.
//! **Why at every step.** Such a database is soon replaced, so the end of a schedule shows nothing of it.
//! **Answers** need no check here. By I52 a caller hears only what a database has written for that very call.
use std::rc::Rc;

use ordain_client::{ServeError, SubscriptionError};
use ordain_wire::data::voting::Message;
use ordain_wire::encryption::{Cipher, is_encrypted};

use super::message_in;
use crate::check::{Broken, hold};
use crate::cluster::{Ordered, Step, identity};
use crate::services::replicas::ReplicaProcess;
use crate::services::world::World;

/// A replica's datagram, or its messages if it is encrypted.
fn in_clear(datagram: &Rc<[u8]>) -> Rc<[u8]> {
    if !is_encrypted(datagram) {
        return Rc::clone(datagram);
    }
    let cipher = Cipher::of_principal(identity("responder").key());
    let mut plain = vec![0; datagram.len()];
    Cipher::open_client(datagram, &mut plain, std::iter::once(((), cipher))).expect("all replicas have one key");
    plain.into()
}

impl World {
    fn has_lost_call(&self, replica: &ReplicaProcess) -> bool {
        let Some(restore) = &self.restore else { return false };
        replica.disk.borrow().rows.iter().any(|row| restore.is_lost(row.call))
    }

    /// Judges how a replica has used its store in a step and how that has ended, and notes what it has sent.
    pub(in crate::services) fn check_step(&self, index: usize, step: &Step<ServeError>) -> Result<(), Broken> {
        if let Some(what) = self.log.borrow_mut().misuse.take() {
            return Err(Broken { rule: "I54", what });
        }
        let Some(restore) = &self.restore else { return Ok(()) };
        let replica = &self.replicas[index];
        let cursor = replica.cursor;
        if !self.has_lost_call(replica) {
            return Ok(());
        }
        let has_new = replica.disk.borrow().rows.iter().any(|row| restore.is_new(row.call));
        hold!(!has_new, "I51", "{cursor} has a lost call, and applies one of the new history");
        self.log.borrow_mut().sent_with_lost_call.extend(replica.process.sent.iter().map(in_clear));
        // An earlier process may still stop for something that it has met in the old history.
        if let Step::Returned(error) = step
            && replica.started_at >= restore.boots_at
        {
            let names_cut = matches!(error, ServeError::Subscription(SubscriptionError::BeyondCut { .. }));
            hold!(names_cut, "I51", "{cursor} has a lost call, but stops for another reason: {error}");
        }
        Ok(())
    }

    /// Judges who has sent the votes that were just ordered.
    ///
    /// A vote's author may have got another database meanwhile, so this looks for the datagram that had the vote's id.
    pub(in crate::services) fn check_authors(&self, newly_ordered: &[Ordered]) -> Result<(), Broken> {
        let log = self.log.borrow();
        for ordered in newly_ordered {
            let Some((service, Message::Vote(vote))) = message_in(ordered) else { continue };
            let replica = vote.replica;
            let id = ordered.tx.bytes();
            let mut pieces = log.sent_with_lost_call.iter().flat_map(|datagram| datagram.windows(id.len()));
            hold!(
                !pieces.any(|piece| piece == id),
                "I51",
                "replica {replica} of shard {service} has a lost call, and votes in the new history"
            );
        }
        Ok(())
    }

    pub(in crate::services) fn await_stops_beyond_cut(&mut self) -> Result<(), Broken> {
        const WHAT: &str = "the replicas that have a lost call to stop";
        let waited = self.run_until(WHAT, |world| {
            !world.replicas.iter().any(|replica| replica.process.is_running() && world.has_lost_call(replica))
        });
        waited.map_err(|broken| if broken.rule == "stuck" { Broken { rule: "I51", ..broken } } else { broken })
    }
}
