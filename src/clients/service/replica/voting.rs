//! The messages that a replica sends to its vote sequence, and those that it reads there.
//!
//! **Why no queue.** One message is in flight, until the replica has read it back. What to say next follows from its
//! state, so a message that is lost, refused or void is simply wanted again.
use std::collections::BTreeMap;

use ordain_session::shared::batch::Transaction;
use ordain_types::{LocalTime, OrderNo, Participants, Span, mutate};
use ordain_wire::data::voting::{Answer, Decision, ENTRIES_BYTES_MAX, Entry, List, Message, Vote};

use super::ServiceReplica;
use super::batch::Said;
use super::calls::WaitingCall;
use crate::stop::Stop;

/// While calls are still running, the other shards get a vote on a shared call after this long.
const INTERIM_AFTER: Span = Span::millis(10);
/// The pause after a message was refused.
const RETRY_AFTER: Span = Span::millis(50);
/// The first pause before the same message is sent again, and before an empty vote asks for a decision that may not
/// have found room. Both double while nothing is decided.
const REPEAT_AFTER: Span = Span::millis(5);
const REMIND_AFTER: Span = Span::secs(1);
/// A decision follows its vote at once, unless it has found no room.
const WITHHELD_AFTER: Span = Span::millis(300);
const PAUSE_MAX: Span = Span::secs(60);
/// So many calls after the last skipped one may get an entry each. The limit keeps the votes short at later starts.
const OLD_LEAD_MAX: u64 = 50_000;

/// What the other shards have been told of an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Hinted {
    No,
    /// The yes with this digest, which has a verdict.
    Verdict(u64),
    /// One of these was sent, but may have been dropped on its way.
    Unsure,
}

/// How the batch differs from the last vote.
#[derive(Clone, Copy, Debug, Default)]
struct Unsent {
    /// A vote that covers as many calls may have other answers.
    is_correction: bool,
    /// When it is due although more calls are to run.
    due_at: Option<LocalTime>,
}

/// A pause that doubles.
#[derive(Clone, Copy, Debug)]
struct Backoff(Span);

impl Backoff {
    /// Whether the pause since `last` is over. If so, the next one is longer.
    fn is_over(&mut self, last: LocalTime, now: LocalTime) -> bool {
        let is_over = now.since(last) >= self.0;
        if is_over {
            self.0 = Span::new(2 * self.0.get()).min(PAUSE_MAX);
        }
        is_over
    }
}

#[derive(Debug)]
pub(super) struct Voting {
    process: u64,
    /// The order number of its hello, once it has read that back.
    hello_at: Option<OrderNo>,
    /// It has read a decision that is newer than its hello, and so knows the ledger's present state.
    pub(super) has_joined: bool,
    /// The last message, and when it was sent.
    last_sent: Vec<u8>,
    sent_at: LocalTime,
    is_in_flight: bool,
    /// Its last vote has a place, but the decision that follows has yet to be read.
    awaits_decision: bool,
    /// That decision is overdue.
    is_decision_withheld: bool,
    refused_at: Option<LocalTime>,
    /// When calls were last decided, or none was waiting.
    moved_at: LocalTime,
    repeat: Backoff,
    remind: Backoff,
    unsent: Option<Unsent>,
    entries_bytes_max: usize,
    /// By order number. The other shards assume a plain yes for any call that is not here.
    hinted: BTreeMap<OrderNo, Hinted>,
    /// R-NAMESAKE: a later process under this replica's name.
    rival: Option<u64>,
    /// The peer that has overruled this replica, until the ledger has been told.
    overruled_by: Option<String>,
    was_overruled: bool,
}

const fn hint_of(said: &Said) -> Option<Hinted> {
    match said {
        Said::No(_) | Said::Abandon(_) => Some(Hinted::No),
        Said::Yes { verdict: Some(_), digest, .. } => Some(Hinted::Verdict(*digest)),
        Said::Yes { .. } | Said::Missing | Said::Nothing => None,
    }
}

/// Such a message is sent only once, and its fate says nothing about the votes.
const fn is_of_comparison(message: &Message<'_>) -> bool {
    matches!(message, Message::Compare(_) | Message::Hashes(_))
}

/// Only the ledger's own transactions have no sender, so no client can forge a decision.
fn is_from_ledger(transaction: &Transaction<'_>) -> bool {
    transaction.sender.unwrap_or_default().get() == 0
}

/// The decision that a transaction of a vote sequence carries, if any.
#[must_use]
pub fn decision_in<'a>(transaction: &Transaction<'a>) -> Option<Decision<'a>> {
    match Message::parse(transaction.data)? {
        Message::Decision(decision) if is_from_ledger(transaction) => Some(decision),
        _ => None,
    }
}

impl Voting {
    pub(super) fn new(process: u64) -> Self {
        Self {
            process,
            hello_at: None,
            has_joined: false,
            last_sent: Vec::new(),
            sent_at: LocalTime::default(),
            is_in_flight: false,
            awaits_decision: false,
            is_decision_withheld: false,
            refused_at: None,
            moved_at: LocalTime::default(),
            repeat: Backoff(REPEAT_AFTER),
            remind: Backoff(REMIND_AFTER),
            unsent: None,
            entries_bytes_max: ENTRIES_BYTES_MAX,
            hinted: BTreeMap::new(),
            rival: None,
            overruled_by: None,
            was_overruled: false,
        }
    }

    pub(super) const fn is_idle(&self) -> bool {
        self.has_joined && !self.is_in_flight && self.rival.is_none() && self.overruled_by.is_none()
    }

    pub(super) const fn is_refused(&self) -> bool {
        self.refused_at.is_some()
    }

    fn is_news(&self, call: &WaitingCall, said: &Said) -> bool {
        let has_answer = !matches!(said, Said::Missing | Said::Nothing);
        !call.is_local && has_answer && self.hinted.get(&call.order).copied() != hint_of(said)
    }

    /// The batch has got another undecided call.
    pub(super) fn on_tried(&mut self, call: &WaitingCall, said: &Said, now: LocalTime) {
        // A decline or a verdict saves the other shards the more work the sooner they hear of it.
        let due_at = if self.is_news(call, said) { now } else { now.plus(INTERIM_AFTER) };
        let unsent = self.unsent.get_or_insert_default();
        if !call.is_local {
            unsent.due_at = Some(unsent.due_at.map_or(due_at, |earlier| earlier.min(due_at)));
        }
        // Any entry that the ledger holds for this call would go on waiting.
        unsent.is_correction |= matches!(said, Said::Abandon(_));
    }

    pub(super) fn on_corrected(&mut self) {
        self.unsent.get_or_insert_default().is_correction = true;
    }

    /// The ledger does not have the last vote's entries.
    fn on_dropped(&mut self) {
        self.on_corrected();
        for hinted in self.hinted.values_mut() {
            *hinted = Hinted::Unsure;
        }
    }

    pub(super) fn on_committed(&mut self, through: OrderNo) {
        self.unsent = None;
        self.hinted = self.hinted.split_off(&through.next());
    }

    pub(super) fn on_overruled(&mut self, peer: String) {
        self.overruled_by = Some(peer);
        self.was_overruled = true;
    }

    /// Whether a message may go. One that has just had no effect is sent again only after a pause.
    fn may_send(&mut self, message: &[u8], now: LocalTime) -> bool {
        message != self.last_sent || self.is_refused() || self.repeat.is_over(self.sent_at, now)
    }
}

impl ServiceReplica {
    /// Whether it takes further messages. A replica that is far behind reads them only as it gets on.
    #[must_use]
    pub fn has_room_for_messages(&self) -> bool {
        self.decisions.has_room()
    }

    /// Whether the vote sequence seems to have no room for its vote, or for the decision.
    #[must_use]
    pub const fn lacks_room_for_votes(&self) -> bool {
        let voting = &self.voting;
        voting.is_decision_withheld || (voting.is_refused() && voting.entries_bytes_max < ENTRIES_BYTES_MAX)
    }

    /// Whether a peer has overruled it since the last call of this method (R-DECLINE).
    pub fn take_overruled(&mut self) -> bool {
        std::mem::take(&mut self.voting.was_overruled)
    }

    /// Takes the next transaction of the vote sequence. Earlier ones may be missing, if they are past retention.
    pub fn on_message(&mut self, transaction: &Transaction<'_>, now: LocalTime) -> Result<(), Stop> {
        // Replicas of an earlier release could write into each other's sequences.
        let Some(message) = Message::parse(transaction.data).filter(|_| transaction.parts().len() == 1) else {
            return Ok(());
        };
        if self.voting.is_in_flight && transaction.data == self.voting.last_sent {
            if !is_of_comparison(&message) {
                self.on_read_back(message, transaction.order, now);
                return Ok(());
            }
            self.voting.is_in_flight = false;
        }
        let Voting { process: own_process, hello_at, .. } = self.voting;
        match message {
            Message::Decision(decision) if is_from_ledger(transaction) => {
                return self.on_decision(&decision, transaction, now);
            }
            // R-NAMESAKE: the later process stops. A dead predecessor cannot ask for that, since it reads no hello.
            Message::Hello { replica, process } if replica == self.options.name && process != own_process => {
                self.voting.rival = hello_at.is_some().then_some(process);
            }
            Message::Rival(process) if process == own_process => {
                mutate!(FindNamesake => return Ok(()));
                return Err(Stop::NameInUse);
            }
            Message::Hello { replica, .. } if replica != self.options.name => self.comparing.on_peers_hello(now),
            Message::Vote(vote) if self.seeks_checksum() => self.seam.on_vote(&vote, self.committed()),
            Message::Compare(compare) => self.on_compare(&compare, transaction.seq.get(), now),
            Message::Hashes(report) => self.on_hashes(&report, now),
            Message::Doubt { replica, call } => self.doubts.on_peers_doubt(replica, call),
            _ => {}
        }
        Ok(())
    }

    /// Whether the store has no checksum, and the decisions have yet to reach its last call.
    fn seeks_checksum(&self) -> bool {
        self.position.checksum.is_none() && self.decisions.standing.decided < self.committed()
    }

    fn on_read_back(&mut self, message: Message<'_>, order: OrderNo, now: LocalTime) {
        let voting = &mut self.voting;
        voting.is_in_flight = false;
        voting.refused_at = None;
        voting.awaits_decision = matches!(message, Message::Hello { .. } | Message::Vote(_) | Message::Skip { .. });
        match message {
            Message::Hello { .. } => voting.hello_at = Some(order),
            Message::Rival(process) => voting.rival = voting.rival.filter(|rival| *rival != process),
            Message::Overruled { .. } => voting.overruled_by = None,
            Message::Doubt { call, .. } => self.doubts.on_announced(call, now),
            _ => self.pace.on_trip(now.since(voting.sent_at)),
        }
    }

    fn on_decision(
        &mut self,
        decision: &Decision<'_>,
        transaction: &Transaction<'_>,
        now: LocalTime,
    ) -> Result<(), Stop> {
        // R-KEEP-VOTES: the failures among the calls in between would be unknown.
        let has_gap = decision.after > self.decided();
        mutate!(RequireAllDecisions => let has_gap = false);
        if has_gap {
            return Err(Stop::VotesGone);
        }
        if decision.standing.decided > self.decided() {
            self.batch.waiting_since = None;
            self.voting.moved_at = now;
            self.voting.repeat = Backoff(REPEAT_AFTER);
            self.voting.remind = Backoff(REMIND_AFTER);
        }
        self.decisions.add(decision, transaction, now);
        if self.position.checksum.is_none() {
            self.seam.on_decision(decision, &self.decisions, self.committed());
        }
        self.must_check = true;
        self.review_doubt();
        let voting = &mut self.voting;
        voting.awaits_decision = false;
        voting.is_decision_withheld = false;
        voting.has_joined = voting.hello_at.is_some();
        if decision.standing.pending == 0 && !voting.is_in_flight {
            // Whatever is still undecided was dropped, perhaps before its hints had left.
            voting.on_dropped();
        }
        if voting.has_joined && decision.standing.decided < self.committed() {
            self.check_may_skip()?;
        }
        Ok(())
    }

    /// The store is ahead of the ledger. That is right only if an earlier release has applied those calls.
    fn check_may_skip(&self) -> Result<(), Stop> {
        mutate!(SkipOnlyOldCalls => return Ok(()));
        if self.position.checksum.is_none() && self.bookmark.landmark.order > OrderNo::default() {
            return Ok(());
        }
        let text = format!(
            "its store has applied {} calls, but the servers have decided only {}. Start the replica from a copy of \
             another replica's store, or from an empty store",
            self.committed(),
            self.decisions.standing.decided
        );
        Err(Stop::Store(text.into()))
    }

    /// The message in flight has got no place, or may have got none. `is_too_long` says that a shorter one might.
    pub fn on_refused(&mut self, is_too_long: bool, now: LocalTime) {
        let voting = &mut self.voting;
        voting.is_in_flight = false;
        if Message::parse(&voting.last_sent).is_some_and(|message| is_of_comparison(&message)) {
            return self.comparing.on_refused();
        }
        voting.refused_at = Some(now);
        voting.on_dropped();
        if is_too_long {
            voting.entries_bytes_max = voting.entries_bytes_max.min(voting.last_sent.len()) / 2;
        }
    }

    /// The next message for the vote sequence, if one is due. Call it only right after a step.
    pub fn next_message(&mut self, now: LocalTime) -> Result<Option<&[u8]>, Stop> {
        let voting = &mut self.voting;
        voting.is_decision_withheld |= voting.awaits_decision && now.since(voting.sent_at) >= WITHHELD_AFTER;
        if voting.is_in_flight || voting.refused_at.is_some_and(|at| now.since(at) < RETRY_AFTER) {
            return Ok(None);
        }
        let message = match self.wanted_notice() {
            Some(notice) => Some(notice).filter(|notice| self.voting.may_send(notice, now)),
            None => self.due_vote(now)?,
        };
        let message = message.or_else(|| self.comparing.take_message(&self.options.name));
        let Some(message) = message.or_else(|| self.due_reminder(now)) else { return Ok(None) };
        self.voting.last_sent = message;
        self.voting.sent_at = now;
        self.voting.is_in_flight = true;
        Ok(Some(&self.voting.last_sent))
    }

    /// A message that goes before any vote.
    fn wanted_notice(&self) -> Option<Vec<u8>> {
        let voting = &self.voting;
        let replica = self.options.name.as_str();
        let decided = self.decisions.standing.decided;
        let notice = if voting.hello_at.is_none() {
            Message::Hello { replica, process: voting.process }
        } else if let Some(process) = voting.rival {
            Message::Rival(process)
        } else if voting.has_joined && decided < self.committed() && !voting.awaits_decision {
            Message::Skip { decided, through: self.committed(), order: self.bookmark.landmark.order }
        } else if let Some(by) = &voting.overruled_by {
            Message::Overruled { replica, by }
        } else {
            Message::Doubt { replica, call: self.doubts.unannounced()? }
        };
        Some(notice.to_vec())
    }

    /// An empty vote, if calls have waited long for a decision. The ledger holds a decision back while it has no room.
    fn due_reminder(&mut self, now: LocalTime) -> Option<Vec<u8>> {
        if self.voting.has_joined && !self.voting.awaits_decision && self.calls.len() <= self.decided_count() {
            self.voting.moved_at = now;
            return None;
        }
        let since = self.voting.sent_at.max(self.voting.moved_at);
        let vote = Vote { replica: &self.options.name, after: 0, checksum: 0, entries: List::trusted(&[]) };
        self.voting.remind.is_over(since, now).then(|| Message::Vote(vote).to_vec())
    }

    /// The vote on the batch's undecided calls, if they have all run, or the other shards should not wait for that.
    fn due_vote(&mut self, now: LocalTime) -> Result<Option<Vec<u8>>, Stop> {
        let decided_count = self.decided_count();
        let undecided = decided_count..self.batch.tried.len();
        let Some(unsent) = self.voting.unsent.filter(|_| !undecided.is_empty() && !self.must_check) else {
            return Ok(None);
        };
        let is_due = !self.can_run_next() || unsent.due_at.is_some_and(|due_at| now >= due_at);
        // A peer has voted for these calls. If its entries are dropped, that makes this vote a correction.
        let is_covered = usize::from(self.decisions.standing.pending) >= undecided.len() && !unsent.is_correction;
        if !is_due || (is_covered && !self.voting.awaits_decision) {
            return Ok(None);
        }
        let Some(checksum) = self.compare(decided_count)?.position.checksum else { return Ok(None) };
        let (entries, end) = self.entries(decided_count);
        let vote =
            Vote { replica: &self.options.name, after: self.decided(), checksum, entries: List::trusted(&entries) };
        let message = Message::Vote(vote).to_vec();
        if !self.voting.may_send(&message, now) {
            return Ok(None);
        }
        self.voting.unsent = None;
        for index in (decided_count..end).filter(|index| !self.calls[*index].is_local) {
            let order = self.calls[index].order;
            match (&self.batch.tried[index].said, hint_of(&self.batch.tried[index].said)) {
                (_, Some(hinted)) => drop(self.voting.hinted.insert(order, hinted)),
                (Said::Yes { .. }, None) => drop(self.voting.hinted.remove(&order)),
                (_, None) => {}
            }
        }
        Ok(Some(message))
    }

    /// The entries for as many of the batch's calls from `first` on as fit a vote, and the index after the last.
    fn entries(&self, first: usize) -> (Vec<u8>, usize) {
        let mut bytes = Vec::new();
        let mut index = first;
        while index < self.batch.tried.len() {
            let len_before = bytes.len();
            let calls = self.write_entry(index, &mut bytes);
            if bytes.len() > self.voting.entries_bytes_max && index > first {
                bytes.truncate(len_before);
                break;
            }
            index += calls;
        }
        (bytes, index)
    }

    /// Appends the entry that begins at `index`, and returns how many calls it covers.
    fn write_entry(&self, index: usize, bytes: &mut Vec<u8>) -> usize {
        let call = &self.calls[index];
        let tried = &self.batch.tried[index];
        let ids: Vec<_> = call.participants().filter(|_| !call.is_local).map(|id| id.get().to_le_bytes()).collect();
        let mut entry = Entry {
            order: call.order,
            calls: 1,
            participants: Participants::new(ids.as_flattened()),
            answer: match &tried.said {
                Said::Yes { digest, verdict, .. } => Answer::Yes { digest: *digest, verdict: verdict.as_deref() },
                Said::No(reason) => Answer::No(reason),
                Said::Abandon(reason) => Answer::Abandon(reason),
                Said::Missing | Said::Nothing => Answer::Missing,
            },
            is_kept: tried.is_kept,
            is_news: self.voting.is_news(call, &tried.said),
            read: tried.read,
            strangers: self.strangers(call),
        };
        // Consecutive successes of this service alone share one entry.
        let may_share = call.is_local && !self.may_end_old_store(index);
        mutate!(SplitEntriesAtStart => let may_share = call.is_local);
        if let (true, Answer::Yes { digest: sum, .. }) = (may_share, &mut entry.answer) {
            for next in (index + 1..self.batch.tried.len()).take_while(|next| self.calls[*next].is_local) {
                let Said::Yes { digest, .. } = self.batch.tried[next].said else { break };
                *sum = sum.wrapping_add(digest);
                entry.order = self.calls[next].order;
                entry.calls += 1;
            }
        }
        entry.write(bytes);
        entry.calls.into()
    }

    /// R-SEAM: whether a peer may have applied this call under an earlier release.
    fn may_end_old_store(&self, index: usize) -> bool {
        self.voting.hello_at.is_some_and(|hello| self.calls[index].order < hello)
            && self.position_of(index) <= self.decisions.standing.skipped + OLD_LEAD_MAX
    }

    /// The mask of a call's participants that are missing in `together`. Only the ledger knows which are services.
    fn strangers(&self, call: &WaitingCall) -> u64 {
        let together = &self.options.together;
        if together.is_empty() || call.is_local {
            return 0;
        }
        call.participants().enumerate().filter(|(_, id)| !together.contains(id)).map(|(place, _)| 1 << place).sum()
    }
}
