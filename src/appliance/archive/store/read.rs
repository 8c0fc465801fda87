//! Answers a lookup with a chunk of transactions, and says whether what it skips is gone.
//!
//! **A participant's sequence.** Each file's index has the participant's offsets, so only its own transactions are
//! read. The right file is found by walking back from the newest, because a sequence that has begun again has its
//! numbers twice. Hints let a reader that goes on skip that walk.
//! **Limits**: a slice of a read opens [`SLICE_FILES`] files. Those that their filters rule out do not count.
//!
//! **Terms.** A *walk* is one read's way through the files, and counts in order numbers. `asked`, `found.from` and
//! `found.next` count in the sequence that is read: a participant's, or the whole order. A *run* is a participant's
//! sequence numbers in one file. An *inquiry* searches what only peers have.

use std::ops::RangeInclusive;

use ordain_types::{NodeId, OrderNo, TxId};
use ordain_wire::archive::SequenceStart;
use ordain_wire::records::Lookup;
use ordain_wire::transaction::{TRANSACTION_HEAD_LEN, TransactionView};

use super::faults::NOTE_EVERY;
use super::hints::Hint;
use super::in_use::FileInUse;
use super::state::{Store, Trouble};
use crate::files::Files;
use crate::filter::Key;
use crate::format;
use crate::holdings::{Presence, Survey};
use crate::jobs::{Ask, Asker, Chunk, Found};
use crate::numbers::Numbers;
use crate::rules::gone;

/// So many files are looked into before other work has its turn.
pub(crate) const SLICE_FILES: usize = 32;
/// So many numbers of a hole are asked of the peers for a read that goes forwards.
const INQUIRE_AHEAD: u64 = 1 << 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Direction {
    Forward,
    Back,
}

/// How far a read has come.
#[derive(Clone, Debug)]
pub(crate) struct Walk {
    /// The state of the store when it began.
    feed_id: u64,
    revision: u64,
    readable: RangeInclusive<u64>,
    /// The next file is the one at or beyond this order number.
    position: u64,
    direction: Direction,
    /// What was asked for, and all else that is skipped, lies between these order numbers.
    skipped_after: u64,
    skipped_before: u64,
    /// Walking back: the oldest number of the sequence so far, and where its file begins.
    oldest: Option<Hint>,
    /// What [`Store::sift`] has found for this slice.
    sifted_before: u64,
}

/// What follows the look into one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Next,
    /// Like `Next`, but no file was opened.
    Passed,
    Done,
    /// The file has the numbers, but they may be of an earlier sequence.
    Undecided,
}

/// A file that a walk looks into: its index among those in use, and its readable order numbers.
struct FileSpan {
    index: usize,
    first: u64,
    last: u64,
    is_behind_hole: bool,
}

impl Walk {
    const fn move_past(&mut self, file: &FileSpan) {
        self.position = match self.direction {
            Direction::Forward => file.last + 1,
            Direction::Back => file.first - 1,
        };
    }

    /// Adds a transaction to a chunk, unless that is full or the ledger has not come as far. Returns whether it has.
    fn take(&self, chunk: &mut Chunk, bytes: &[u8], transaction: &TransactionView<'_>) -> bool {
        let is_taken = self.readable.contains(&transaction.order.get()) && chunk.has_room();
        if is_taken {
            chunk.bytes.extend_from_slice(bytes);
            chunk.found.next += 1;
        }
        is_taken
    }

    /// Ends a walk back, and goes on to read from the oldest file that it has found.
    const fn turn_forward(&mut self) -> Step {
        let Some(oldest) = self.oldest else { return Step::Done };
        self.position = oldest.order;
        self.direction = Direction::Forward;
        Step::Next
    }
}

/// The first number that a lookup asks for; 0 for an id.
const fn asked_by(lookup: Lookup) -> u64 {
    match lookup {
        Lookup::Order(order) => order.get(),
        Lookup::Participant(_, seq) => seq.get(),
        Lookup::Tx(_) => 0,
    }
}

/// Empties the chunk, and lets it begin at a later number of the sequence that is read.
fn skip_to(chunk: &mut Chunk, number: u64) {
    chunk.bytes.clear();
    chunk.found.from = number;
    chunk.found.next = number;
}

/// Writes into the chunk what the survey of the skipped order numbers means for its reader.
fn set_presence(chunk: &mut Chunk, survey: &Survey) {
    let asked = asked_by(chunk.ask.lookup);
    chunk.found.presence = match (chunk.ask.lookup, survey.presence()) {
        (Lookup::Order(_), Presence::Unknown) if let Some(gone) = survey.gone.range_of(asked) => {
            // The first numbers are surely gone. The reader learns that here, and is sent elsewhere for what follows.
            skip_to(chunk, gone.end() + 1);
            Presence::Gone
        }
        // All was searched, so the numbers asked for are from before the sequence began again.
        (Lookup::Participant(..), Presence::Held) => Presence::Gone,
        (_, presence) => presence,
    };
}

/// The order numbers that the peers are asked about, after a read has skipped the `unknown` ones.
fn numbers_to_inquire(ask: Ask, unknown: Numbers, searched: &Numbers, last_skipped: u64) -> Numbers {
    let goes_forwards = matches!(ask.lookup, Lookup::Order(_)) || ask.after.is_some();
    if !goes_forwards {
        return unknown;
    }
    // A read that goes forwards gets on if the start of the next hole is known.
    let first = unknown.first().unwrap_or(asked_by(ask.lookup));
    let last = last_skipped.min(first.saturating_add(INQUIRE_AHEAD));
    let holes = Numbers::from(first..=last).without(searched);
    holes.range_of(first).map(Numbers::from).unwrap_or_default()
}

impl<F: Files> Store<F> {
    /// Does one slice of a read. Returns the walk if it needs another.
    pub(crate) fn read(&mut self, chunk: &mut Chunk, walk: Option<Walk>) -> Option<Walk> {
        let mut files_left = SLICE_FILES;
        self.read_within(chunk, walk, 0, &mut files_left)
    }

    /// Asks the filters about several searches in one pass, since fetching a filter from memory costs more than asking
    /// it. Returns for each search the order number before which no file has its id. That holds until a file is added.
    pub(crate) fn sift(&self, searches: impl Iterator<Item = Ask>) -> Vec<u64> {
        let mut sifted = Vec::new();
        let mut open = Vec::new();
        for (index, ask) in searches.enumerate() {
            sifted.push(0);
            if let (Lookup::Tx(tx), Some(after)) = (ask.lookup, ask.after) {
                open.push((index, after.get(), format::hasher_of(tx)));
            }
        }
        let Some(earliest) = open.iter().map(|(_, after, _)| *after).min() else { return sifted };
        let in_use = &self.history.in_use;
        for file in &in_use[in_use.seek(earliest)..] {
            open.retain(|(index, after, hash_in)| {
                let is_clear = file.extent.last <= *after || file.filter.excludes(Key::of_id(hash_in(file.name.salt)));
                if is_clear {
                    sifted[*index] = file.extent.last + 1;
                }
                is_clear
            });
            if open.is_empty() {
                break;
            }
        }
        sifted
    }

    /// Goes on with a read, and counts `files_left` down for each file. Returns the walk if those were not enough.
    pub(crate) fn read_within(
        &mut self,
        chunk: &mut Chunk,
        walk: Option<Walk>,
        sifted_before: u64,
        files_left: &mut usize,
    ) -> Option<Walk> {
        // What it has read so far may be from a file that was withdrawn since.
        let mut walk = walk.filter(|walk| walk.feed_id == self.feed_id).unwrap_or_else(|| self.begin_walk(chunk));
        walk.sifted_before = sifted_before;
        while *files_left > 0 {
            *files_left -= 1;
            match self.attempt(|store| store.step(chunk, &mut walk)) {
                Some(Step::Next) => {}
                Some(Step::Passed) => *files_left += 1,
                Some(Step::Done) => {
                    self.conclude(chunk, &walk);
                    return None;
                }
                // This archive cannot tell, or the read has failed, so the reply claims nothing.
                Some(Step::Undecided) | None => {
                    chunk.bytes.clear();
                    chunk.found = Found::default();
                    return None;
                }
            }
        }
        if chunk.bytes.is_empty() {
            return Some(walk);
        }
        // The reader need not wait for a search through more files.
        self.conclude(chunk, &walk);
        None
    }

    /// Empties the chunk, and chooses the order number and direction with which the walk through the files begins.
    fn begin_walk(&self, chunk: &mut Chunk) -> Walk {
        let asked = asked_by(chunk.ask.lookup);
        chunk.bytes.clear();
        chunk.found = Found { from: asked, next: asked, ..Found::default() };
        let newest = self.history.feed.through;
        let (direction, position) = match (chunk.ask.lookup, chunk.ask.after) {
            (Lookup::Order(_), _) => (Direction::Forward, asked),
            (Lookup::Tx(_), Some(after)) => (Direction::Forward, after.get().saturating_add(1)),
            (Lookup::Tx(_), None) => (Direction::Back, newest),
            // A hint pairs a sequence number with an order number. Without a usable one, the search begins at the end.
            (Lookup::Participant(participant, _), _) => match self.history.hints.nearest(participant, asked) {
                Some(hint) if hint.seq <= asked => (Direction::Forward, hint.order),
                Some(hint) if self.history.in_use.numbers().contains(hint.order) => (Direction::Back, hint.order),
                _ => (Direction::Back, newest),
            },
        };
        Walk {
            feed_id: self.feed_id,
            revision: self.revision,
            readable: self.readable_from()..=newest,
            position,
            direction,
            skipped_after: if direction == Direction::Forward { position.saturating_sub(1) } else { 0 },
            skipped_before: chunk.retained_from.get(),
            oldest: None,
            sifted_before: 0,
        }
    }

    /// The readable file at a walk's position, or else the nearest in its direction; `None` if the walk is at its end.
    fn next_file(&self, walk: &Walk) -> Option<FileSpan> {
        let in_use = &self.history.in_use;
        let (oldest, newest) = walk.readable.clone().into_inner();
        let index = match walk.direction {
            Direction::Forward if walk.position > newest => return None,
            Direction::Forward => in_use.seek(walk.position.max(oldest)),
            Direction::Back => in_use.partition_point(|file| file.extent.first <= walk.position).checked_sub(1)?,
        };
        let file = in_use.get(index).filter(|file| walk.readable.contains(&file.extent.first))?;
        let is_behind_hole = !file.numbers().contains(&walk.position);
        Some(FileSpan { index, first: file.extent.first, last: file.extent.last.min(newest), is_behind_hole })
    }

    /// Looks into one file.
    fn step(&mut self, chunk: &mut Chunk, walk: &mut Walk) -> Result<Step, Trouble> {
        let Some(file) = self.next_file(walk) else {
            return Ok(if walk.direction == Direction::Back { walk.turn_forward() } else { Step::Done });
        };
        match (chunk.ask.lookup, walk.direction) {
            (Lookup::Order(_), _) => self.read_order(&file, chunk, walk),
            (Lookup::Participant(id, _), Direction::Back) => self.seek_sequence(id, &file, chunk, walk),
            (Lookup::Participant(id, _), Direction::Forward) => self.read_sequence(id, &file, chunk, walk),
            (Lookup::Tx(tx), _) => self.find(tx, &file, chunk, walk),
        }
    }

    /// Fills the chunk from one file, in the order's sequence. Numbers before the file's first are skipped.
    fn read_order(&mut self, file: &FileSpan, chunk: &mut Chunk, walk: &mut Walk) -> Result<Step, Trouble> {
        let from = walk.position.max(file.first);
        chunk.found.from = from;
        chunk.found.next = from;
        walk.skipped_before = walk.skipped_before.min(from);
        self.look_into(file.index, |segment, buffer| {
            let len = chunk.ask.bytes;
            segment.by_order(from, len, buffer, &mut |bytes, transaction| walk.take(chunk, bytes, transaction))
        })?;
        Ok(Step::Done)
    }

    /// Whether the sequence may have begun in the holes after a file. Those then have room for all its numbers that a
    /// walk back has not found yet.
    fn may_begin_after(&self, file: &FileSpan, walk: &Walk, start: SequenceStart) -> bool {
        let SequenceStart::NotAfter(latest) = start else { return false };
        // The missing start of the sequence lies before what the walk has found, and has at least one transaction if
        // the walk has found nothing.
        let found_from = walk.oldest.map_or(latest, |oldest| oldest.order);
        let not_found = walk.oldest.map_or(1, |oldest| oldest.seq.saturating_sub(1));
        let holes = Numbers::from(file.last..=found_from).without(self.history.in_use.numbers());
        holes.first().is_some_and(|first| first <= latest) && not_found <= holes.count()
    }

    fn note_undecided(&mut self, participant: NodeId, file: &FileSpan) {
        if self.view.now < self.log.next_undecided_note_at {
            return;
        }
        self.log.next_undecided_note_at = self.view.now.plus(NOTE_EVERY);
        self.log.notes.push(format!(
            "reads of participant {participant}'s older transactions are being redirected to other servers, because \
             this server's archive has a gap after order number {}. The participant's sequence may have expired during \
             the gap and restarted at 1, so this server cannot tell which transaction an older sequence number refers \
             to. If every server has this gap, read by order number instead",
            file.last
        ));
    }

    /// One step of the walk back through a participant's sequence. The walk turns forward at the file that has the
    /// wanted number, or else at the first that has a later one.
    fn seek_sequence(
        &mut self,
        participant: NodeId,
        file: &FileSpan,
        chunk: &Chunk,
        walk: &mut Walk,
    ) -> Result<Step, Trouble> {
        if let SequenceStart::At(first) = chunk.ask.start
            && file.last < first
        {
            // The sequence begins after this file.
            walk.skipped_after = first - 1;
            return Ok(walk.turn_forward());
        }
        walk.move_past(file);
        if self.history.in_use[file.index].filter.excludes(Key::of_participant(participant)) {
            return Ok(Step::Passed);
        }
        let Some(run) = self.look_into(file.index, |segment, _| segment.run(participant))? else {
            return Ok(Step::Next);
        };
        let asked = chunk.found.from;
        // Numbers that overlap those of a newer file are from before the sequence began again.
        let is_earlier_sequence = walk.oldest.is_some_and(|oldest| run.end() > oldest.seq);
        if run.end() <= asked || is_earlier_sequence {
            // Neither this file nor an older one has anything to read.
            walk.skipped_after = file.last;
            return Ok(walk.turn_forward());
        }
        if self.may_begin_after(file, walk, chunk.ask.start) {
            self.note_undecided(participant, file);
            return Ok(Step::Undecided);
        }
        walk.oldest = Some(Hint { participant, seq: run.first, order: file.first });
        Ok(if run.first <= asked { walk.turn_forward() } else { Step::Next })
    }

    /// One step of the walk forward: adds a participant's transactions in one file to the chunk.
    fn read_sequence(
        &mut self,
        participant: NodeId,
        file: &FileSpan,
        chunk: &mut Chunk,
        walk: &mut Walk,
    ) -> Result<Step, Trouble> {
        walk.move_past(file);
        if self.history.in_use[file.index].filter.excludes(Key::of_participant(participant)) {
            return Ok(Step::Passed);
        }
        let Some(run) = self.look_into(file.index, |segment, _| segment.run(participant))? else {
            return Ok(Step::Next);
        };
        // `run` is the participant's sequence numbers in this file. They may all lie before the next that is wanted.
        if run.end() <= chunk.found.next {
            if chunk.bytes.is_empty() {
                walk.skipped_after = file.last;
            }
            return Ok(Step::Next);
        }
        if run.first > chunk.found.next {
            // A chunk has consecutive numbers, so only an empty one can skip some.
            if !chunk.bytes.is_empty() {
                return Ok(Step::Done);
            }
            skip_to(chunk, run.first);
            walk.skipped_before = walk.skipped_before.min(file.first);
        }

        // No transaction is shorter than its head, so no more than these can be wanted.
        let count_max = chunk.ask.bytes.saturating_sub(chunk.bytes.len()) / TRANSACTION_HEAD_LEN + 1;
        let mut last_order = None;
        self.look_into(file.index, |segment, buffer| {
            let offsets = segment.offsets(run, chunk.found.next, count_max)?;
            segment.at(&offsets, buffer, &mut |bytes, transaction| {
                let is_taken = walk.take(chunk, bytes, transaction);
                if is_taken {
                    last_order = Some(transaction.order.get());
                }
                is_taken
            })
        })?;
        if let Some(order) = last_order {
            // The hint spares the reader's next read the walk back.
            self.history.hints.note(chunk.found.from, Hint { participant, seq: chunk.found.next - 1, order });
        }
        let is_run_read = chunk.found.next == run.end();
        Ok(if is_run_read && chunk.has_room() { Step::Next } else { Step::Done })
    }

    /// Looks for an id in one file. The chunk gets the first match if the walk goes forward, and else the last.
    fn find(&mut self, tx: TxId, file: &FileSpan, chunk: &mut Chunk, walk: &mut Walk) -> Result<Step, Trouble> {
        let wants_first = walk.direction == Direction::Forward;
        if wants_first && file.is_behind_hole {
            // The id's first place may be in the hole, and a match in this file only a second use of it.
            return Ok(Step::Done);
        }
        if let Some(position) = self.past_files_without(tx, file, walk) {
            walk.position = position;
            return Ok(Step::Passed);
        }
        walk.move_past(file);
        let searched = walk.skipped_after + 1..=file.last;
        self.look_into(file.index, |segment, buffer| {
            let offsets = segment.candidates(tx)?;
            segment.at(&offsets, buffer, &mut |bytes, transaction| {
                let is_match = transaction.tx == tx && searched.contains(&transaction.order.get());
                if is_match {
                    chunk.bytes.clear();
                    chunk.bytes.extend_from_slice(bytes);
                }
                let is_done = is_match && wants_first;
                !is_done
            })
        })?;
        Ok(if chunk.bytes.is_empty() { Step::Next } else { Step::Done })
    }

    /// The walk's position after the files from `file` on whose filters rule an id out, up to the first hole. `None` if
    /// `file` itself must be opened.
    fn past_files_without(&self, tx: TxId, file: &FileSpan, walk: &Walk) -> Option<u64> {
        let in_use = &self.history.in_use;
        let hash_in = format::hasher_of(tx);
        let held = in_use.numbers().range_of(file.first).expect("a file in use has its numbers");
        let is_reached =
            |other: &FileInUse| held.contains(&other.extent.first) && walk.readable.contains(&other.extent.first);
        let lacks_id =
            |other: &&FileInUse| is_reached(other) && other.filter.excludes(Key::of_id(hash_in(other.name.salt)));
        if !is_reached(&in_use[file.index]) {
            return None;
        }
        Some(match walk.direction {
            Direction::Forward => {
                let ahead = &in_use[file.index..];
                let sifted = ahead.partition_point(|other| other.extent.last < walk.sifted_before && is_reached(other));
                let passed = sifted + ahead[sifted..].iter().take_while(lacks_id).count();
                let last = ahead[..passed].last()?;
                last.extent.last.min(*walk.readable.end()) + 1
            }
            Direction::Back => in_use[..=file.index].iter().rev().take_while(lacks_id).last()?.extent.first - 1,
        })
    }

    /// If a search for an id has found nothing here, it gets the match that a peer has sent for the number where it
    /// has stopped.
    fn take_match_of_peer(&self, chunk: &mut Chunk, walk: &Walk) {
        if chunk.bytes.is_empty()
            && chunk.ask.after.is_some()
            && let Some(bytes) = self.history.inquiries.with_id_at(chunk.ask.lookup, walk.position)
        {
            chunk.bytes.extend_from_slice(bytes);
        }
    }

    /// Says what has become of the transactions that a read has not found (R-GONE).
    fn conclude(&mut self, chunk: &mut Chunk, walk: &Walk) {
        self.take_match_of_peer(chunk, walk);
        let lookup = chunk.ask.lookup;
        if !chunk.bytes.is_empty() && chunk.found.from == asked_by(lookup) {
            chunk.found.presence = Presence::Held;
            return;
        }

        let last_skipped = match self.history.inquiries.later(lookup) {
            Some(at_peer) if at_peer.order < walk.skipped_before => {
                // The sequence goes on at a peer. The reader learns here what is gone before that.
                skip_to(chunk, at_peer.seq);
                at_peer.order - 1
            }
            _ => walk.skipped_before.saturating_sub(1),
        };
        // A peer may yet store the skipped numbers, so the chunk says how far the peers had come.
        chunk.found.peers_seen = gone::seen_by_doubted(&self.history.peers.witnesses(), chunk.ask.asker);
        self.judge_skipped(chunk, walk, last_skipped);
    }

    /// Sets the chunk's presence from the order numbers that the walk has skipped, which end at `last_skipped`.
    fn judge_skipped(&mut self, chunk: &mut Chunk, walk: &Walk, last_skipped: u64) {
        let lookup = chunk.ask.lookup;
        let searched_by_peers = self.history.inquiries.cleared(lookup);
        let skipped = if chunk.ask.after.is_some() {
            // Only the number at which the search has stopped matters: if that is gone, no server can search further.
            let stopped_at = walk.position;
            let searched_through = searched_by_peers.range_of(stopped_at).map_or(stopped_at - 1, |range| *range.end());
            chunk.found.through = OrderNo::new(searched_through);
            stopped_at..=stopped_at.min(last_skipped)
        } else {
            walk.skipped_after + 1..=last_skipped
        };
        if walk.revision != self.revision && !skipped.is_empty() {
            // A hole may have been filled after the walk had passed it.
            chunk.found.presence = Presence::Unknown;
            return;
        }

        // Each skipped number was searched, is gone, or is unknown.
        let searched = self.searched_numbers(lookup, walk, &searched_by_peers);
        let survey = Survey::of(&skipped.into(), &searched, &self.gone(chunk.ask.asker));
        set_presence(chunk, &survey);
        if chunk.ask.asker == Asker::Peer {
            self.history.denied = self.history.denied.with(&survey.gone);
        }
        if chunk.found.presence == Presence::Unknown && chunk.ask.asker != Asker::Peer {
            // The peers are asked about these, so that a repeat of this read gets further.
            let unknown = numbers_to_inquire(chunk.ask, survey.unknown, &searched, last_skipped);
            self.history.inquiries.note(lookup, unknown, self.view.now);
        }
    }

    /// The order numbers that count as searched: those in the own files, and those that inquiries have `cleared`.
    fn searched_numbers(&self, lookup: Lookup, walk: &Walk, cleared: &Numbers) -> Numbers {
        let own = self.history.in_use.numbers().within(walk.readable.clone());
        match lookup {
            // A reader of the whole order may skip no transaction that a peer has.
            Lookup::Order(_) => own,
            Lookup::Participant(..) | Lookup::Tx(_) => own.with(cleared),
        }
    }
}
