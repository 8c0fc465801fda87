//! Serves clients that read the order: queries, and subscribers that read it as it grows. Part of the `order` role.
//!
//! - `pages` builds the messages. `subscriber` is one subscription: its position, credit and timing.
//! - `table` holds all of them, and finds those that an entry concerns and those that are due.
//! - `archived` lets a request wait for the archive.
//! - `backup` serves an operator who reads the whole ledger.
//! - `history` answers the readers of an ancestor, and those that have seen what this order lacks.
//! - `short_readers` decides when a reader that does not take long transactions is refused.
//! - `past_the_end` tells a reader whose position was never given from one that is ahead of this server.
//!
//! **Why here.** The ledger has one owner and so needs no lock. Readers are served after the protocol's work in a turn,
//! and only some pages at a time, so the delay to ordering does not grow with their number.
//! **Freshness**: a page reflects everything that this server has delivered when the page is built. Another server may
//! be ahead, but never contradicts it.
//! **Invariants**: every reader is sent its pages in order and once, unless it asks again; no reader is sent more than
//! it gave credit for; a subscriber that is silent for [`SILENCE_MAX`] is dropped and counted.
//! **Limits**: [`SUBSCRIBERS_MAX`] subscribers, more are refused; [`QUERY_SLOTS`] queued requests, more are refused by
//! ingress; [`PAGES_A_TURN`] pages per turn for queries and as many for subscribers, or as many as the turn's entries
//! call for; [`PAGE_SLOTS`] pages queued for ingress. What a lagging subscriber lacks stays where it is.
//! **Not here**: finding records (`protocol::ledger`), the messages (`wire::records`, `wire::data::read`).
use ordain_engine::link::Outlet;
use ordain_engine::ring::Consumer;
use ordain_protocol::ledger::Ledger;
use ordain_types::{Instance, LocalTime, Refusal, RequestNo, Span};
use ordain_wire::body_max;
use ordain_wire::client::Refused;
use ordain_wire::data::read::Subscribe;
use ordain_wire::history::{Fit, Landmark};
use ordain_wire::records::Lookup;

use self::archived::Parked;
use self::backup::Backups;
use self::pages::{CUTS_MAX, Pager};
use self::past_the_end::PastTheEnd;
use self::short_readers::ShortReaders;
use self::subscriber::{Key, Subscriber};
use self::table::Table;
use super::AT_ONCE;
use super::archive::cache::Unread;
use super::backlogs::Pending;
use crate::config::acl::Allowed;
use crate::config::schema::Read;
pub use crate::limits::{QUERY_SLOTS, SUBSCRIBERS_MAX};
use crate::messages::{PAGE_MAX, PageSlot, QuerySlot, Reading, Trust};
use crate::rights::Right;
use crate::rights::denials::{Denials, Why};

mod archived;
mod backup;
pub(crate) mod claims;
mod history;
mod pages;
mod past_the_end;
mod short_readers;
mod subscriber;
mod table;
#[cfg(test)]
pub(super) mod tests;

/// Maximum number of pages queued for each ingress.
pub const PAGE_SLOTS: usize = 32;
/// Maximum number of pages built per turn for queries, and again for subscribers unless the turn has delivered more.
pub const PAGES_A_TURN: usize = 4;
/// A subscriber that is silent for this long is dropped.
pub const SILENCE_MAX: Span = Span::secs(5);
/// Memory for subscribers.
pub(crate) const READERS_BYTES: usize =
    Table::BYTES + PastTheEnd::BYTES + Parked::BYTES + ShortReaders::BYTES + PAGE_MAX;
/// How soon to check again for space in the ring to ingress.
const RETRY_AFTER: Span = Span::micros(50);
/// From this many entries per [`PERIOD`] on, delayed acknowledgements come within a few milliseconds.
const BUSY: u64 = 640;
const PERIOD: Span = Span::millis(100);
/// The answer to a principal that may not read what it asks for.
const FORBIDDEN: Refused = Refused { detail: Refused::FORBIDDEN, ..refused(Refusal::Malformed, None) };
/// The answer of a server that cannot tell, while another may.
const ELSEWHERE: Refused = refused(Refusal::NotMember, Some(50_000));
/// The same from a server that never will, so that subscribers do not wait for its word.
const NO_ARCHIVE: Refused = Refused { detail: Refused::NO_ARCHIVE, ..ELSEWHERE };
/// The answer to a subscriber for which there is no slot.
const FULL: Refused = refused(Refusal::Overloaded, Some(1_000_000));

/// A refusal of a reader: final, or with the microseconds after which to ask again.
const fn refused(reason: Refusal, retry_after_us: Option<u32>) -> Refused {
    let is_final = retry_after_us.is_none();
    let retry_after_us = match retry_after_us {
        Some(after) => after,
        None => 0,
    };
    Refused { request: RequestNo::new(0), retry_after_us, reason, is_final, detail: 0 }
}

/// How fit this server is to serve readers. Subscribers are told when it changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ServingState {
    pub(crate) instance: Instance,
    /// Whether this server is a member. If not, its ledger may be empty or stale, and readers are refused.
    pub(crate) is_member: bool,
    /// It cannot deliver, or lags the others.
    pub(crate) is_stalled: bool,
    pub(crate) is_draining: bool,
}

impl ServingState {
    /// The refusal to send, if this server must not serve a reader that expects `instance`.
    fn refusal(self, instance: Instance) -> Option<Refused> {
        if !self.is_member {
            return Some(ELSEWHERE);
        }
        (instance != Instance::NONE && instance != self.instance).then_some(refused(Refusal::WrongInstance, None))
    }
}

/// This server's copy of the order, from which readers are served.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Source<'a> {
    pub(crate) ledger: &'a Ledger,
    pub(crate) serving: ServingState,
    /// Until when queries wait, if delayed acknowledgements may keep the ledger from being up to date.
    pub(crate) stale_until: Option<LocalTime>,
}

/// Counters of the work done for readers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReadCounters {
    pub(crate) queries: u64,
    pub(crate) refused: u64,
    pub(crate) pages_followed: u64,
    pub(crate) restarts: u64,
    pub(crate) silent: u64,
}

/// The link with the readers of one ingress.
#[derive(Debug)]
pub struct ReaderLink {
    /// The readers' requests.
    pub queries: Consumer<QuerySlot>,
    /// The pages sent to them.
    pub pages: Outlet<PageSlot>,
}

/// What each principal may do.
#[derive(Clone, Debug)]
pub struct ReadRules {
    /// What it may read.
    pub allowed: Allowed,
    /// How many of the subscribers may be its own.
    pub followers_per_key: usize,
}

impl From<&Read> for ReadRules {
    fn from(read: &Read) -> Self {
        Self { allowed: read.allowed.clone(), followers_per_key: read.followers_per_key }
    }
}

impl Default for ReadRules {
    fn default() -> Self {
        Self { allowed: Allowed::default(), followers_per_key: SUBSCRIBERS_MAX }
    }
}

/// Measures whether the order is [`BUSY`].
#[derive(Debug, Default)]
struct Load {
    period_ends: LocalTime,
    /// The last order number when the period began.
    last_before: u64,
    /// Whether the period before this one was busy.
    is_busy: bool,
}

impl Load {
    #[inline]
    fn note(&mut self, last: u64, now: LocalTime) {
        if now < self.period_ends {
            return;
        }
        // After a time without readers, the count spans many periods and says nothing.
        let is_recent = now < self.period_ends.plus(PERIOD);
        self.is_busy = is_recent && last.saturating_sub(self.last_before) >= BUSY;
        self.period_ends = now.plus(PERIOD);
        self.last_before = last;
    }
}

/// The records that a request is for, if it reads any.
fn lookup_of(reading: Reading) -> Option<Lookup> {
    match reading {
        Reading::Query(query) => Some(query.lookup),
        Reading::Read(read) => Some(read.query.lookup),
        Reading::Subscribe(subscribe) => Some(subscribe.lookup()),
        Reading::Backlog(_) | Reading::Backup(_) => None,
    }
}

#[derive(Debug)]
pub(crate) struct Readers {
    pager: Pager,
    rules: ReadRules,
    pub(super) denials: Denials,
    table: Table,
    /// The BACKLOGs taken in this turn, which `backlogs` answers.
    backlogs: Vec<Pending>,
    backups: Backups,
    misfits: Vec<(Landmark, Fit)>,
    /// The link whose request is taken next.
    link: usize,
    /// A request that was taken from this link, and waits for an up-to-date ledger or for space for its reply.
    held: Option<(usize, QuerySlot)>,
    parked: Parked,
    /// What the subscribers were last told.
    serving: ServingState,
    /// Until when readers count as active: some have queried, or were sent something.
    active_until: LocalTime,
    /// The subscribers that wait for a chunk ask for one before the requests do.
    subscribers_ask_first: bool,
    load: Load,
    counters: ReadCounters,
}

impl Readers {
    pub(crate) fn new(links: Vec<ReaderLink>, payload_max: usize, rules: ReadRules) -> Self {
        Self {
            pager: Pager::new(links, body_max(payload_max)),
            rules,
            denials: Denials::default(),
            table: Table::new(),
            backlogs: Vec::with_capacity(PAGES_A_TURN),
            backups: Backups::new(),
            misfits: Vec::with_capacity(PAGES_A_TURN),
            link: 0,
            held: None,
            parked: Parked::new(),
            serving: ServingState::default(),
            active_until: LocalTime::default(),
            subscribers_ask_first: false,
            load: Load::default(),
            counters: ReadCounters::default(),
        }
    }

    pub(super) const fn past_the_end(&mut self) -> &mut PastTheEnd {
        &mut self.pager.past_the_end
    }

    pub(super) fn pop_backlog(&mut self) -> Option<Pending> {
        self.backlogs.pop()
    }

    /// Changes who may read. A subscriber that has lost the right gets nothing more, and is refused when it asks again.
    #[cold]
    pub(super) fn allow(&mut self, allowed: &Allowed, ledger: &Ledger) {
        self.rules.allowed = allowed.clone();
        self.table.retain(|subscriber| allowed.permits(subscriber.reply.principal, subscriber.lookup, ledger));
    }

    /// How often a reader was refused at a long transaction.
    pub(crate) const fn long_reads_refused(&self) -> u64 {
        self.pager.long_reads_refused
    }

    pub(crate) fn subscribers(&self) -> usize {
        self.table.len()
    }

    /// Whether a request waits.
    #[inline]
    pub(crate) fn has_requests(&self) -> bool {
        self.held.is_some() || self.parked.has_due() || self.pager.links.iter().any(|link| !link.queries.is_empty())
    }

    /// Whether there is no subscriber and no request.
    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.table.is_empty() && !self.has_requests()
    }

    /// Whether the readers that there are need the peers to acknowledge at once (R-QUIET). That costs every entry, so
    /// idle subscribers do without it while the order is busy: delayed acknowledgements then come often enough.
    pub(crate) fn needs_prompt_acks(&self, now: LocalTime) -> bool {
        // Without subscribers, the reader is a new request. That needs an up-to-date ledger, and so does a held one.
        !self.load.is_busy || self.table.is_empty() || self.held.is_some() || now < self.active_until
    }

    pub(crate) const fn counters(&self) -> ReadCounters {
        self.counters
    }

    /// Serves a few readers. Returns the number of requests and pages handled, and when more work is due.
    pub(crate) fn turn(&mut self, source: Source<'_>, now: LocalTime) -> (usize, LocalTime) {
        self.load.note(source.ledger.last_order().get(), now);
        if self.serving != source.serving {
            self.serving = source.serving;
            self.table.update_all(Subscriber::notify);
        }
        self.pager.cache.now = now;
        // Subscribers must keep up with the order, so their budget grows beyond the usual one if the newly delivered
        // transactions may take more pages. Each call of `push` gets the whole budget.
        let pages_for_deliveries = self.table.note_deliveries(source.ledger);
        let pages = pages_for_deliveries.max(PAGES_A_TURN);
        let had_queued_reads = self.pager.cache.has_queued_reads();
        // At a busy disk, whoever asks first gets the next read, so subscribers and requests take turns at going first.
        let (sent_first, _) = if self.subscribers_ask_first { self.push(source, now, pages) } else { (0, now) };
        let (taken, take_at) = if self.has_requests() { self.take(source, now) } else { (0, LocalTime::NEVER) };
        let (sent, send_at) = self.push(source, now, pages);
        self.alternate_at_disk(had_queued_reads);
        let handled = sent_first + taken + sent;
        if handled > 0 {
            self.pager.flush();
        }
        (handled, take_at.min(send_at))
    }

    /// At a busy disk, whoever asks first gets each read that becomes possible. So while a subscriber waits,
    /// subscribers and requests change places after each turn in which they have begun a read.
    fn alternate_at_disk(&mut self, had_queued_reads: bool) {
        if !self.pager.has_blocked {
            self.subscribers_ask_first = false;
        } else if self.pager.cache.has_queued_reads() && !had_queued_reads {
            self.subscribers_ask_first = !self.subscribers_ask_first;
        }
    }

    /// Handles a few requests. Returns their number, and when to go on.
    #[inline(never)]
    fn take(&mut self, source: Source<'_>, now: LocalTime) -> (usize, LocalTime) {
        for taken in 0..PAGES_A_TURN {
            // First the request that an earlier turn put off, then those that waited for the archive, then new ones.
            let Some((link, slot)) = self.held.take().or_else(|| self.parked.pop()).or_else(|| self.pop()) else {
                return (taken, LocalTime::NEVER);
            };
            // What a subscriber lacks is pushed later, so it need not wait.
            let is_query = !matches!(slot.reading, Some(Reading::Subscribe(_) | Reading::Backup(_)));
            // Each of these is the time at which to try again, or `None` if the request need not wait for that reason.
            let room_at = if self.pager.has_room(link, CUTS_MAX) { None } else { Some(now.plus(RETRY_AFTER)) };
            let fresh_at = if is_query { source.stale_until } else { None };
            if let Some(until) = fresh_at.or(room_at) {
                self.held = Some((link, slot));
                return (taken, until);
            }
            if is_query {
                self.active_until = now.plus(PERIOD);
            }
            if let Err(refused) = self.serve(source, link, &slot, now) {
                self.counters.refused += 1;
                self.pager.refuse(source, link, slot.reply, &refused);
            }
        }
        (PAGES_A_TURN, if self.has_requests() { AT_ONCE } else { LocalTime::NEVER })
    }

    /// The next request, from each ingress in turn.
    fn pop(&mut self) -> Option<(usize, QuerySlot)> {
        let links = &mut self.pager.links;
        for _ in 0..links.len() {
            self.link = (self.link + 1) % links.len();
            let mut popped = None;
            links[self.link].queries.pop_batch(1, |slot| popped = Some((self.link, *slot)));
            if popped.is_some() {
                return popped;
            }
        }
        None
    }

    /// Checks that this server can serve a request, and that its principal may read what it asks for.
    fn admit(
        &mut self,
        source: Source<'_>,
        slot: &QuerySlot,
        lookup: Option<Lookup>,
        now: LocalTime,
    ) -> Result<(), Refused> {
        // The reader of an ancestor is not refused for its instance: it will be told where that was cut.
        let expected = match history::cut_for(source, slot, lookup) {
            Some(_) => source.serving.instance,
            None => slot.instance,
        };
        // The last survivor of a lost instance is no member, but must still give a backup.
        if let Some(refused) = source.serving.refusal(expected)
            && !matches!(slot.reading, Some(Reading::Backup(_)))
        {
            return Err(refused);
        }
        let reply = &slot.reply;
        if let Some(lookup) = lookup
            && !self.rules.allowed.permits(reply.principal, lookup, source.ledger)
        {
            let id = if let Lookup::Participant(id, _) = lookup { Some(id) } else { None };
            self.denials.note(now, reply.principal, reply.address, Why::Lacks(Right::Read, id));
            return Err(FORBIDDEN);
        }
        Ok(())
    }

    /// Handles one request, or returns why not.
    fn serve(&mut self, source: Source<'_>, link: usize, slot: &QuerySlot, now: LocalTime) -> Result<(), Refused> {
        let Some(reading) = slot.reading else { return Ok(()) };
        let reply = slot.reply;
        let lookup = lookup_of(reading);
        self.admit(source, slot, lookup, now)?;
        let archived = match self.consult_archive(source, link, slot, lookup) {
            Ok(archived) if archived.is_forbidden => return Err(FORBIDDEN),
            Ok(archived) => archived,
            Err(Unread::Elsewhere) if self.pager.cache.has_archive() => return Err(ELSEWHERE),
            Err(Unread::Elsewhere) => return Err(NO_ARCHIVE),
            Err(Unread::Pending) => {
                // A request that cannot wait is counted but gets no reply. Its client repeats it.
                if self.parked.push(link, slot, now).is_err() {
                    self.counters.refused += 1;
                }
                return Ok(());
            }
        };
        if let Some(misfit) = history::misfit(source, slot, lookup, archived.landmark) {
            self.answer_misfit(source, link, slot, lookup, misfit);
            return Ok(());
        }
        match reading {
            Reading::Query(query) => self.pager.answer_query(source, link, reply, &query),
            Reading::Read(read) => self.pager.answer_read(source, link, reply, &read),
            Reading::Subscribe(subscribe) => return self.subscribe(source, link, slot, &subscribe, now),
            Reading::Backup(request) => return self.take_backup(link, slot, request, now),
            // Its reply leaves out or declines each participant that the principal may not read.
            Reading::Backlog(backlog) => {
                self.backlogs.push(Pending::new(link, slot, backlog, archived.next));
                return Ok(());
            }
        }
        self.counters.queries += 1;
        Ok(())
    }

    /// Starts, renews or cancels the subscription of a session.
    fn subscribe(
        &mut self,
        source: Source<'_>,
        link: usize,
        slot: &QuerySlot,
        message: &Subscribe,
        now: LocalTime,
    ) -> Result<(), Refused> {
        let reply = slot.reply;
        if reply.trust != Trust::Proved {
            // It may be a replay, so it gets one page, and neither starts nor ends a subscription.
            if !message.cancel {
                let mut once = Subscriber::after_subscribe(None, source, link, reply, message, now);
                once.send(&mut self.pager, source, now);
                self.counters.queries += 1;
            }
            return Ok(());
        }
        let row = self.table.find(Key::new(link, &reply));
        let known = row.map(|row| self.table.get(row));
        // The ids count up and wrap, so a negative difference means an older message.
        if known.is_some_and(|known| message.id.wrapping_sub(known.id).cast_signed() < 0) {
            // The subscriber has restarted since it sent this.
            return Ok(());
        }
        if message.cancel {
            return self.replace(row, None);
        }
        let mut new = Subscriber::after_subscribe(known, source, link, reply, message, now);
        if let Some(seen) = slot.seen {
            // A subscriber asks from its newest page on, while it still repairs the gaps before that.
            new.lacks_from = new.lacks_from.min(seen.seq.get().saturating_add(1));
        }
        self.replace(row, Some(new))
    }

    /// Replaces the subscription in `row`. Without a row this adds one, and without `new` it removes one.
    fn replace(&mut self, row: Option<usize>, new: Option<Subscriber>) -> Result<(), Refused> {
        if let Some(new) = &new {
            let known = row.map(|row| self.table.get(row));
            if known.is_none() && !self.table.has_slot_for(new.reply.principal, self.rules.followers_per_key) {
                return Err(FULL);
            }
            if known.is_some_and(|known| known.id != new.id) {
                self.counters.restarts += 1;
            }
        }
        self.table.replace(row, new);
        Ok(())
    }

    /// Sends up to `most` pages to the subscribers that are due, first to those that have waited longest. Returns the
    /// number of subscribers handled, and when to go on.
    fn push(&mut self, source: Source<'_>, now: LocalTime, most: usize) -> (usize, LocalTime) {
        let mut handled = 0;
        loop {
            let (due, row) = self.table.first_due();
            if due > now {
                return (handled, due);
            }
            if handled == most {
                return (handled, AT_ONCE);
            }
            if !self.pager.has_room(self.table.get(row).link, 1) {
                return (handled, now.plus(RETRY_AFTER));
            }
            self.push_to(row, source, now);
            handled += 1;
        }
    }

    /// Sends the subscriber in `row` its next page, or removes it if it has expired or can no longer be served here.
    #[inline(never)]
    fn push_to(&mut self, row: usize, source: Source<'_>, now: LocalTime) {
        let subscriber = self.table.get(row);
        if now >= subscriber.expires {
            self.counters.silent += 1;
            self.table.remove(row);
            return;
        }
        if let Some(refused) = source.serving.refusal(subscriber.instance) {
            self.counters.refused += 1;
            self.pager.refuse(source, subscriber.link, subscriber.reply, &refused);
            self.table.remove(row);
            return;
        }
        self.counters.pages_followed += 1;
        let has_advanced = self.table.update(row, |subscriber| subscriber.send(&mut self.pager, source, now));
        if has_advanced {
            self.active_until = now.plus(PERIOD);
        }
    }
}
