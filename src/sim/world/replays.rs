//! Replays: a recorder keeps what servers send each other, and sends it again at any time to any server (S53).
//!
//! **What it has.** Datagrams of every type, of this schedule and of an earlier instance. It draws the type first, so
//! that headers do not crowd out the rare ones. It goes on after the other faults have ceased.
//! **Addresses.** The recorder has one of its own. Now and then a server comes back at a new one, which nobody is told
//! (S55).
//! **Why only in some schedules.** In the others the replicas run without R-FRESH in front of them, as they do towards
//! an older build, and must tolerate every duplicate themselves.
//! **Limits**: [`KEPT`] datagrams of each type. Nothing is replayed from or to an older build, which has no defence.
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ordain_protocol::replica::mutations::RemovedRule;
use ordain_protocol::replica::{Now, Stamps, To};
use ordain_protocol::transport::anti_replay::{AntiReplay, Arrival, Verdict};
use ordain_protocol::transport::peer_addresses::Addresses;
use ordain_types::{Incarnation, Instance, SERVERS_MAX};
use ordain_wire::anti_replay::Mark;
use ordain_wire::clock::{ClockMessage, DelayRequest, Sync};
use ordain_wire::peer::{PeerMessage, messages};
use ordain_wire::{BodyWriter, Features};

use super::datagrams::Datagram;
use super::{Event, Input, World};
use crate::check::{Broken, hold};
use crate::{Faults, Schedule};

/// Datagrams kept of each type.
const KEPT: usize = 16;
/// How much happens in the earlier instance.
const EARLIER_STEPS: usize = 600;

/// Where a process is. At first, each server's address is its index.
pub(super) type Address = usize;
const RECORDER: Address = Address::MAX;

/// The replay protection of one replica, and the datagrams that it has accepted.
#[derive(Debug)]
struct Guard {
    freshness: AntiReplay<Address>,
    peers: Addresses<Address>,
    started: u64,
    taken: BTreeSet<(Incarnation, Mark)>,
}

impl Guard {
    fn new(addresses: [Address; SERVERS_MAX], started: u64) -> Self {
        Self {
            freshness: AntiReplay::new(),
            peers: Addresses::new(addresses.map(Some)),
            started,
            taken: BTreeSet::new(),
        }
    }
}

/// A schedule's recorder, and the servers' replay protection.
#[derive(Debug)]
pub(super) struct Replays {
    random: fastrand::Rng,
    /// By type of the first message, and by whether it is of this schedule.
    kept: BTreeMap<(u8, bool), Vec<Datagram>>,
    guards: Vec<Guard>,
    /// Where each server really is.
    addresses: [Address; SERVERS_MAX],
}

impl Replays {
    pub(super) fn draw(schedule: &Schedule) -> Option<Self> {
        let mut random = fastrand::Rng::with_seed(schedule.seed ^ 0x7265_706c);
        // These include a seed of `tests/simulate/seeds.txt`, whose schedule must not change.
        let is_spared = schedule.seed.is_multiple_of(32);
        if schedule.faults != Faults::All || is_spared || schedule.servers == 1 || random.u32(0..4) != 0 {
            return None;
        }
        let mut earlier = World::with(&Schedule::new(random.u64(..), schedule.servers, Faults::Crash), false);
        earlier.replays = Some(Self::new(schedule, random.fork()));
        earlier.enqueue(5_000_000, Event::Restart { server: random.usize(0..schedule.servers) });
        for _ in 0..EARLIER_STEPS {
            let Some(Reverse(next)) = earlier.heap.pop() else { break };
            earlier.now = next.at;
            if earlier.handle(next.what).is_err() {
                break;
            }
        }
        let mut replays = Self::new(schedule, random);
        for ((kind, _), mut datagrams) in earlier.replays?.kept {
            datagrams.iter_mut().for_each(|datagram| datagram.written = None);
            replays.kept.insert((kind, false), datagrams);
        }
        Some(replays)
    }

    fn new(schedule: &Schedule, random: fastrand::Rng) -> Self {
        let addresses = std::array::from_fn(|index| index);
        let guards = (0..schedule.servers).map(|_| Guard::new(addresses, 0)).collect();
        Self { random, kept: BTreeMap::new(), guards, addresses }
    }

    /// Starts a process, which looks up its peers. Returns true if it has a new address; that is rare, because a move
    /// takes a second.
    pub(super) fn restart(&mut self, server: usize, now: u64, may_move: bool) -> bool {
        let moves = may_move && self.random.u32(0..8) == 0;
        self.addresses[server] += if moves { SERVERS_MAX } else { 0 };
        self.guards[server] = Guard::new(self.addresses, now);
        moves
    }

    /// Whether a server knows where another is.
    pub(super) fn finds(&self, server: usize, receiver: usize) -> bool {
        self.guards[server].peers.of(receiver) == Some(self.addresses[receiver])
    }

    /// Gives an outgoing datagram its packet number, and records it.
    pub(super) fn mark(&mut self, server: usize, datagram: &mut Datagram) {
        if !datagram.sender.supports(Features::FRESH) {
            return;
        }
        datagram.source = self.addresses[server];
        datagram.postmark.mark = self.guards[server].freshness.marker().mark(datagram.postmark.mark.sent, true);
        let kept = self.kept.entry((datagram.body.first().copied().unwrap_or(0), true)).or_default();
        if kept.len() == KEPT {
            // The first ones stay, so that some grow old.
            kept.swap_remove(self.random.usize(KEPT / 4..KEPT));
        }
        kept.push(Datagram { source: RECORDER, ..datagram.clone() });
    }
}

impl World {
    /// The recorder sends a few datagrams.
    pub(super) fn replay(&mut self) {
        let Some(mut replays) = self.replays.take() else { return };
        let Replays { random, kept, .. } = &mut replays;
        for _ in 0..4 {
            let server = random.usize(0..self.servers.len());
            let datagram = random.choice(kept.values()).and_then(|datagrams| random.choice(datagrams));
            if let Some(datagram) = datagram.filter(|_| self.servers[server].replica.sender().supports(Features::FRESH))
            {
                self.tally.replays += 1;
                self.enqueue(self.now, Event::Arrive { server, input: Input::Datagram(datagram.clone()) });
            }
        }
        // Most often while the instance forms.
        self.enqueue(self.now + random.u64(1..500_000 + self.now / 8), Event::Replay);
        self.replays = Some(replays);
    }

    /// A server receives a datagram as a real one does. Checks I10.
    pub(super) fn receive(&mut self, server: usize, now: Now, came: Now, datagram: &Datagram) -> Result<(), Broken> {
        let replica = &mut self.servers[server].replica;
        let (me, &Datagram { sender: from, postmark, source, .. }) = (replica.sender(), datagram);
        let stamps = Stamps { sent: postmark.mark.sent, received: came.clock };
        let checks = me.supports(Features::FRESH);
        let Some(Replays { guards, addresses, random, .. }) = self.replays.as_mut().filter(|_| checks) else {
            if datagram.body.first() == Some(&DelayRequest::KIND) {
                self.older_clock_answers(server, now, datagram);
            } else {
                replica.datagram(now, from, stamps, &datagram.body, &mut self.output);
            }
            return Ok(());
        };
        let (guard, index) = (&mut guards[server], from.server.index());
        let got = Arrival { from, postmark, source, came: came.local, body: &datagram.body };
        let (verdict, mut reply) = guard.freshness.judge(now.local, me, &got);
        hold!(
            verdict != Verdict::Restored,
            "I10",
            "server {} believes that it was restored, after {datagram:?}",
            me.server
        );
        if verdict == Verdict::Met {
            replica.greet_again();
        }
        if verdict == Verdict::Fresh || (verdict == Verdict::Stale && self.schedule.plant.is(RemovedRule::TakeReplays))
        {
            let is_for_it = datagram.written >= Some(guard.started) && postmark.to.is_none_or(|to| to == me.server);
            let is_new = is_for_it && guard.taken.insert((from.incarnation, postmark.mark));
            hold!(is_new || !from.supports(Features::FRESH), "I10", "server {} accepts {datagram:?}", me.server);
            let lives = replica.datagram(now, from, stamps, &datagram.body, &mut self.output)
                && replica.configuration().is_some();
            let mut is_there = guard.peers.of(index) == Some(source);
            if !is_there {
                (is_there, reply) = guard.freshness.receives_at(now.local, replica.sender(), &got);
            }
            if is_there {
                hold!(
                    source != RECORDER,
                    "I10",
                    "server {} mistakes the recorder for server {}",
                    me.server,
                    from.server
                );
                guard.peers.came(source, (from.server, from.incarnation, stamps.sent), lives, now.local);
            }
        }
        // The recorder forwards some replies, but none that validate its own address: that would make it a real route
        // to the server.
        let is_passed_on = source == RECORDER && verdict != Verdict::Fresh && random.bool();
        if let Some(reply) = reply.filter(|_| source == addresses[index] || is_passed_on) {
            let datagram = self.write(server, To::One(reply.to), reply.sender, now.clock, &reply.body().into());
            self.carry(server, index, &datagram);
        }
        Ok(())
    }

    /// The clock of an older build answers a DELAY_REQ of its own instance.
    fn older_clock_answers(&mut self, server: usize, now: Now, datagram: &Datagram) {
        let Some(Ok(PeerMessage::Clock(ClockMessage::Request(request)))) = messages(&datagram.body).next() else {
            return;
        };
        let (received, sent, cluster, rate_ppb, eps_ns, reference, is_member) = Default::default();
        let (me, asker, asked) = (self.servers[server].replica.sender(), datagram.sender.incarnation, request.sent);
        let sync = Sync { asker, asked, received, sent, cluster, rate_ppb, eps_ns, reference, is_member };
        let mut bytes = [0; 2 * Sync::LEN];
        let mut body = BodyWriter::new(&mut bytes);
        if me.instance != Instance::NONE && me.instance == datagram.sender.instance && sync.put(&mut body).is_ok() {
            self.send_datagrams(server, now.clock, &[(To::One(datagram.sender.server), me, body.bytes().into())]);
        }
    }

    /// A server challenges its peers again, if that is due.
    pub(super) fn renew_proofs(&mut self, server: usize) {
        let Some(replays) = &mut self.replays else { return };
        let (node, mut output) = (&self.servers[server], Vec::new());
        let now = node.clock.read(self.now);
        replays.guards[server].freshness.renew(now.local, node.replica.sender(), |_, reply| {
            output.push((To::One(reply.to), reply.sender, reply.body().into()));
        });
        self.send_datagrams(server, now.clock, &output);
    }
}
