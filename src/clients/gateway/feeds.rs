//! Answers reads from subscriptions, and keeps those between reads.
//!
//! A kept subscription saves the next read a round trip, and repeats its acknowledgement. No caller depends on it: the
//! bookmark in a request says where reading begins, or else the cursor does.
//!
//! **Why a subscription acknowledges.** Its messages name the reader's last transaction, so the servers ignore the
//! acknowledgement after a rollback. A read waits until a server has accepted or refused its acknowledgement, which
//! takes a round trip. It does not wait until that is in force, which may take 200 ms.
//! **Invariants.** A subscription is either idle here, or used by one read. Closing one never blocks.

use std::cell::{Cell, RefCell};
use std::os::fd::AsFd as _;

use ordain_client::error_codes::{Code, Error};
use ordain_client::{Batch, Bookmark, Connector, Subscription, SubscriptionError};
use ordain_os::clock;
use ordain_types::{LocalTime, Span};
use ordain_wire::data::cursor::CursorId;

use crate::limits::{SUBSCRIPTION_BYTES_MAX, SUBSCRIPTION_IDLE_MAX, SUBSCRIPTIONS_MAX};
use crate::problem::Problem;
use crate::request::Read;
use crate::wait;

const NO_WAIT: Span = Span::new(0);
/// How long an acknowledgement waits for its subscription to find a server.
const UNSERVED_ACK_WAIT: Span = Span::secs(1);
/// How often a waiting read checks whether the gateway is stopping.
const CHECK_EVERY: Span = Span::millis(250);

/// Whom a subscription serves, and where it stands.
#[derive(Clone, Debug)]
struct Standing {
    cursor: CursorId,
    /// Whether the reader uses the cursor. A participant's unnamed cursor is used only by acknowledging.
    has_cursor: bool,
    bookmark: Bookmark,
    behind: Option<String>,
}

/// What an idle subscription is to a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fit {
    /// It stands where the read begins.
    Continues,
    /// It is the same cursor's, but the reader has since gone on at another gateway, has gone back, or stays
    /// behind another standby.
    Outdated,
    Unrelated,
}

impl Standing {
    const fn uses_cursor(read: &Read) -> bool {
        read.cursor.is_named() || read.ack.is_some()
    }

    fn of(read: &Read) -> Self {
        let has_cursor = Self::uses_cursor(read);
        Self {
            cursor: read.cursor,
            has_cursor,
            bookmark: read.after.unwrap_or(Bookmark::START),
            behind: read.behind.clone(),
        }
    }

    fn fit(&self, read: &Read) -> Fit {
        if self.cursor != read.cursor || self.has_cursor != Self::uses_cursor(read) {
            Fit::Unrelated
        } else if Some(self.bookmark) == read.after && self.behind == read.behind {
            Fit::Continues
        } else if self.has_cursor {
            Fit::Outdated
        } else {
            Fit::Unrelated
        }
    }
}

#[derive(Debug)]
struct Feed {
    subscription: Subscription,
    standing: Standing,
    idle_since: LocalTime,
}

impl Drop for Feed {
    fn drop(&mut self) {
        // The subscription's own `drop` would wait for its acknowledgement. The reader repeats that with its next read.
        self.subscription.abandon();
    }
}

/// Counts a read while it uses a subscription, also if its caller goes away.
struct InUse<'a>(&'a Cell<usize>);

impl<'a> InUse<'a> {
    fn begin(count: &'a Cell<usize>) -> Self {
        count.set(count.get() + 1);
        Self(count)
    }
}

impl Drop for InUse<'_> {
    fn drop(&mut self) {
        self.0.set(self.0.get() - 1);
    }
}

/// How a read's wait has ended. Its subscription can go on after either.
enum Waited {
    Batch(Batch),
    /// No server has said in time whether there are transactions.
    Unserved,
}

#[derive(Debug)]
pub(crate) struct Feeds {
    connector: Connector,
    timeout: Span,
    /// The one that has been idle longest comes first.
    idle: RefCell<Vec<Feed>>,
    in_use: Cell<usize>,
    is_stopping: Cell<bool>,
}

impl Feeds {
    pub(crate) const fn new(connector: Connector, timeout: Span) -> Self {
        Self { connector, timeout, idle: RefCell::new(Vec::new()), in_use: Cell::new(0), is_stopping: Cell::new(false) }
    }

    /// The number of subscriptions.
    pub(crate) fn open(&self) -> usize {
        self.idle.borrow().len() + self.in_use.get()
    }

    /// Answers a read, which must have been admitted.
    pub(crate) async fn read(&self, read: &Read) -> Result<Batch, Problem> {
        self.check_sole_reader(read).await?;
        if let Some(acknowledging) = read.for_other_ack() {
            self.serve(&acknowledging).await?;
        }
        if read.after.is_none() {
            self.confirm_last_ack(read.cursor).await.map_err(Error::from)?;
        }
        self.serve(read).await
    }

    /// A read that begins at the cursor would repeat what its reader has just acknowledged, unless the servers have
    /// recorded that first.
    async fn confirm_last_ack(&self, cursor: CursorId) -> Result<(), SubscriptionError> {
        let is_pending = |feed: &Feed| feed.standing.cursor == cursor && !feed.subscription.is_acked();
        let Some(index) = self.idle.borrow().iter().rposition(is_pending) else { return Ok(()) };
        let mut feed = self.idle.borrow_mut().remove(index);
        let _in_use = InUse::begin(&self.in_use);
        self.await_ack(&mut feed.subscription, Subscription::is_acked, clock::monotonic()).await?;
        self.idle.borrow_mut().push(feed);
        Ok(())
    }

    async fn serve(&self, read: &Read) -> Result<Batch, Problem> {
        let began = clock::monotonic();
        let mut feed = self.feed_for(read)?;
        let _in_use = InUse::begin(&self.in_use);
        if let Some(ack) = read.usable_ack() {
            feed.subscription.acknowledge_at_once(ack).map_err(Error::from)?;
            self.await_ack(&mut feed.subscription, Subscription::is_ack_accepted, began).await.map_err(Error::from)?;
        }
        let answer = match self.wait(&mut feed.subscription, read, began).await.map_err(Error::from)? {
            Waited::Batch(batch) => Ok(batch),
            Waited::Unserved => Err(why_unserved(&feed.subscription)),
        };
        feed.standing.bookmark = feed.subscription.bookmark();
        feed.idle_since = clock::monotonic();
        self.idle.borrow_mut().push(feed);
        answer
    }

    /// R-SOLE: fails once if the cursor was lately acknowledged beyond where this read begins. A single reader never
    /// goes back behind its own acknowledgement, so that was another's.
    async fn check_sole_reader(&self, read: &Read) -> Result<(), Problem> {
        let Some(after) = read.after.filter(|_| read.ack.is_some()).map(|after| after.position()) else {
            return Ok(());
        };
        let shows_rival = |feed: &Feed| {
            let acknowledged = feed.subscription.acknowledged_meanwhile();
            feed.standing.cursor == read.cursor
                && acknowledged.instance == after.instance
                && acknowledged.seq > after.seq
        };
        if !self.idle.borrow().iter().any(shows_rival) {
            return Ok(());
        }
        // A restore takes the cursor back, and its reader with it. So the servers must confirm where it stands now.
        // An error of the old subscription concerns a position that this reader has left.
        let _ = self.confirm_last_ack(read.cursor).await;
        self.idle.borrow_mut().retain(|feed| !shows_rival(feed));
        let at_cursor = Read { cursor: read.cursor, after: None, ack: None, limit: 1, wait: NO_WAIT, behind: None };
        let next = self.serve(&at_cursor).await?;
        let cursor_seq = next.position().seq.get() - next.len() as u64;
        if next.position().instance == after.instance && cursor_seq > after.seq.get() {
            return Err(Error::from(SubscriptionError::SharedCursor(read.cursor)).into());
        }
        Ok(())
    }

    fn feed_for(&self, read: &Read) -> Result<Feed, Error> {
        if let Some(feed) = self.take_idle(read, Fit::Continues) {
            return Ok(feed);
        }
        drop(self.take_idle(read, Fit::Outdated));
        if self.open() == SUBSCRIPTIONS_MAX {
            // No more reads are admitted than there may be subscriptions, so one is idle.
            self.idle.borrow_mut().remove(0);
        }
        let mut subscription = match &read.behind {
            Some(standby) => self.connector.clone().behind(standby)?.subscribe_after(read.cursor, read.after)?,
            None => self.connector.subscribe_after(read.cursor, read.after)?,
        };
        subscription.limit_window(SUBSCRIPTION_BYTES_MAX);
        Ok(Feed { subscription, standing: Standing::of(read), idle_since: LocalTime::NEVER })
    }

    fn take_idle(&self, read: &Read, fit: Fit) -> Option<Feed> {
        let mut idle = self.idle.borrow_mut();
        let index = idle.iter().rposition(|feed| feed.standing.fit(read) == fit)?;
        Some(idle.remove(index))
    }

    /// Waits until `is_done`, and fails if the servers refuse the last acknowledgement meanwhile. Any other trouble is
    /// left for the read to find. Servers without a quorum do not reply, but may still serve it.
    async fn await_ack(
        &self,
        subscription: &mut Subscription,
        is_done: fn(&Subscription) -> bool,
        began: LocalTime,
    ) -> Result<(), SubscriptionError> {
        loop {
            subscription.wait_acked(NO_WAIT)?;
            subscription.check_ack()?;
            let now = clock::monotonic();
            // A subscription without a server sends no acknowledgement, and may have an error of its own by now.
            let wait = if subscription.server().is_some() { self.timeout } else { self.timeout.min(UNSERVED_ACK_WAIT) };
            let deadline = began.plus(wait);
            if is_done(subscription) || subscription.has_ended() || self.is_stopping.get() || now >= deadline {
                return Ok(());
            }
            wait::readable(subscription.as_fd(), subscription.due().min(deadline).min(now.plus(CHECK_EVERY))).await?;
        }
    }

    async fn wait(
        &self,
        subscription: &mut Subscription,
        read: &Read,
        began: LocalTime,
    ) -> Result<Waited, SubscriptionError> {
        let wait_ends = began.plus(read.wait);
        // An empty answer must mean that there is nothing to read. So even a read that does not want to wait gives the
        // servers time to say so.
        let deadline = wait_ends.max(began.plus(self.timeout));
        loop {
            let batch = subscription.next_batch(read.limit, NO_WAIT)?;
            let now = clock::monotonic();
            let has_waited_enough = now >= wait_ends || self.is_stopping.get();
            if !batch.is_empty() || (has_waited_enough && subscription.is_at_end()) {
                return Ok(Waited::Batch(batch));
            }
            if self.is_stopping.get() || now >= deadline {
                return Ok(Waited::Unserved);
            }
            let limit = if now < wait_ends { wait_ends } else { deadline };
            wait::readable(subscription.as_fd(), subscription.due().min(limit).min(now.plus(CHECK_EVERY))).await?;
        }
    }

    /// Lets the idle subscriptions renew themselves and repeat their acknowledgements, and closes the old ones.
    pub(crate) fn tend(&self, now: LocalTime) {
        self.idle.borrow_mut().retain_mut(|feed| {
            let is_wanted = now.since(feed.idle_since) < SUBSCRIPTION_IDLE_MAX;
            // This fails only with the socket, and the next read then opens another.
            is_wanted && feed.subscription.wait_acked(NO_WAIT).is_ok()
        });
    }

    /// Ends the reads that wait, now and from now on.
    pub(crate) fn end_waits(&self) {
        self.is_stopping.set(true);
    }

    /// Sends the last acknowledgements once more, and frees the subscriptions at the servers.
    pub(crate) fn close_all(&self) {
        self.idle.borrow_mut().clear();
    }
}

fn why_unserved(subscription: &Subscription) -> Problem {
    if let Some(withheld) = subscription.why_held().filter(|_| subscription.server().is_some()) {
        Problem::temporary(Code::Unavailable, withheld)
    } else if subscription.server().is_some() {
        let detail = "the reachable servers cannot serve this read yet. Either they have no quorum, or they have not \
            caught up to the position that you asked for. Retry the request, and check `ordain status`";
        Problem::temporary(Code::Unavailable, detail)
    } else {
        let detail = "no server answered the read in time; retry the request. If this persists, check `ordain \
            status`, and the gateway's addresses and key";
        Problem::temporary(Code::Unreachable, detail)
    }
}

#[cfg(test)]
mod tests {
    use ordain_client::Position;
    use ordain_types::{Instance, NodeId, ParticipantSeq};

    use super::*;

    fn at(seq: u64) -> Bookmark {
        Position::new(Instance::new(1), ParticipantSeq::new(seq)).into()
    }

    fn read(participant: u32, name: &str, after: Bookmark, ack: Option<Bookmark>) -> Read {
        let cursor = CursorId::new(Some(NodeId::new(participant)), name).unwrap();
        Read { cursor, after: Some(after), ack, limit: 1, wait: NO_WAIT, behind: None }
    }

    #[test]
    fn a_cursor_finds_its_subscription_anywhere_and_other_readers_only_at_their_bookmark() {
        let named = &Standing::of(&read(7, "a", at(5), None));
        let unnamed = &Standing::of(&read(7, "", at(5), Some(at(5))));
        let plain = &Standing::of(&read(7, "", at(5), None));
        let behind = |read| Read { behind: Some("site-b".to_owned()), ..read };
        for (standing, read, fit) in [
            (named, read(7, "a", at(5), Some(at(5))), Fit::Continues),
            (named, behind(read(7, "a", at(5), None)), Fit::Outdated),
            (plain, behind(read(7, "", at(5), None)), Fit::Unrelated),
            (named, read(7, "a", at(9), Some(at(9))), Fit::Outdated),
            (named, read(7, "b", at(5), None), Fit::Unrelated),
            (named, read(8, "a", at(5), None), Fit::Unrelated),
            (unnamed, read(7, "", at(2), Some(at(2))), Fit::Outdated),
            (unnamed, read(7, "", at(5), None), Fit::Unrelated),
            (plain, read(7, "", at(5), None), Fit::Continues),
            (plain, read(7, "", at(9), None), Fit::Unrelated),
            (plain, read(7, "", Bookmark::START, None), Fit::Unrelated),
        ] {
            assert_eq!(standing.fit(&read), fit, "{standing:?} for {read:?}");
        }
    }
}
