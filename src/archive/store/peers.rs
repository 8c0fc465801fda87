//! What the other archives are known to lack. From that follows what is gone (R-GONE), and whom to ask for what.
//!
//! Each peer is asked in rounds, from the newest hole to the oldest: backlogs wait for the newest transactions, and the
//! oldest may not fit anyway. What a peer has said that it lacks is not asked again until its revision changes.

use std::ops::RangeInclusive;

use ordain_os::simulated::Fix;
use ordain_types::{LocalTime, SERVERS_MAX, ServerId, Span, majority_of};
use ordain_wire::archive::Keeping;

use crate::jobs::{Asker, Claim, PeerArchive};
use crate::numbers::Numbers;

/// How long readers without a cursor wait for an archive that is silent.
pub(super) const PATIENCE: Span = Span::secs(600);
/// How long they wait for it if this server's own settings have deleted what they ask for. It may be a longer archive,
/// so this outlasts a restart.
const PATIENCE_IF_EXPIRED: Span = Span::secs(30);
/// The pause after a round that has left something to ask again.
const REPEAT_AFTER: Span = Span::millis(500);
/// About how many numbers are asked for at once, if they are only searched.
const SEARCH_AT_ONCE: u64 = 4_096;
const ALL: RangeInclusive<u64> = 1..=u64::MAX;

#[derive(Debug)]
struct Peer {
    id: ServerId,
    archive: PeerArchive,
    /// When it was last not silent, or when this archive was loaded.
    heard_at: LocalTime,
    last_claim: Option<Claim>,
    /// What it has said that it lacks, in the revision of that claim.
    denied: Numbers,
    /// What was asked in vain: it did not tell, or there was no room here.
    postponed: Numbers,
    /// The round goes on with the numbers up to this one, but not before that time.
    round_through: u64,
    round_at: LocalTime,
}

impl Peer {
    /// What it lacked when it was last heard.
    fn lacked(&self) -> Numbers {
        let mut lacked = self.denied.clone();
        if let Some(claim) = self.last_claim {
            lacked.insert(1..=claim.oldest.get().saturating_sub(1));
        }
        // A silent peer may have gone on storing, so its newest number says nothing.
        if let PeerArchive::Readable(claim) = self.archive {
            lacked.insert(claim.holding.newest.get().saturating_add(1)..=u64::MAX);
        }
        lacked
    }

    const fn claim(&self) -> Option<Claim> {
        if let PeerArchive::Readable(claim) = self.archive { Some(claim) } else { None }
    }

    /// The hole that comes next in its round.
    fn next_hole(&mut self, missing: &Numbers, now: LocalTime) -> Option<RangeInclusive<u64>> {
        self.claim()?;
        let open = missing.without(&self.lacked());
        self.postponed = self.postponed.shared_with(&open);
        if self.round_through < u64::MAX && open.first().is_none_or(|first| first > self.round_through) {
            self.round_through = u64::MAX;
            self.round_at = if self.postponed.is_empty() { now } else { now.plus(REPEAT_AFTER) };
        }
        if now < self.round_at {
            return None;
        }
        open.within(1..=self.round_through).ranges().next_back()
    }
}

/// What to ask of one peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Question {
    pub(super) peer: ServerId,
    pub(super) numbers: RangeInclusive<u64>,
    /// Where the hole begins that those are in.
    hole_from: u64,
    revision: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Peers {
    all: Vec<Peer>,
    now: LocalTime,
}

impl Peers {
    pub(super) fn note(&mut self, archives: &[Option<PeerArchive>; SERVERS_MAX], now: LocalTime) {
        self.now = now;
        for (index, archive) in archives.iter().enumerate() {
            let (Some(id), Some(archive)) = (ServerId::from_index(index), *archive) else { continue };
            let peer = self.peer(id);
            peer.archive = archive;
            if archive != PeerArchive::Silent {
                peer.heard_at = now;
            }
            if let PeerArchive::Readable(claim) = archive {
                if peer.last_claim.is_none_or(|last| last.holding.revision != claim.holding.revision) {
                    peer.denied = Numbers::default();
                }
                peer.last_claim = Some(claim);
            }
        }
    }

    fn peer(&mut self, id: ServerId) -> &mut Peer {
        let index = self.all.iter().position(|peer| peer.id == id).unwrap_or(self.all.len());
        if index == self.all.len() {
            self.all.push(Peer {
                id,
                archive: PeerArchive::Silent,
                heard_at: self.now,
                last_claim: None,
                denied: Numbers::default(),
                postponed: Numbers::default(),
                round_through: u64::MAX,
                round_at: self.now,
            });
        }
        &mut self.all[index]
    }

    const fn majority(&self) -> usize {
        majority_of(self.all.len() + 1)
    }

    /// Whether this server and the peers in any other state than this are a majority.
    fn is_majority_without(&self, archive: PeerArchive) -> bool {
        1 + self.all.iter().filter(|peer| peer.archive != archive).count() >= self.majority()
    }

    /// The numbers that no peer has, on evidence that is enough for this asker. The settings of this server have asked it
    /// to delete all up to `expired_through`.
    pub(super) fn gone(&self, asker: Asker, expired_through: u64, patience: Span) -> Numbers {
        let patience_if_expired = if Fix::OutlastRestart.is_undone() { Span::secs(2) } else { PATIENCE_IF_EXPIRED };
        let mut gone = Numbers::from(ALL);
        for peer in &self.all {
            let is_given_up_after =
                |patience| self.now.since(peer.heard_at) >= patience && self.is_majority_without(PeerArchive::Silent);
            let missing_there = match (asker, peer.archive) {
                (Asker::Reader, _) if Fix::AskPeersBeforeGone.is_undone() => continue,
                (Asker::Reader, PeerArchive::Off) if Fix::CountOffAsEmpty.is_undone() => Numbers::default(),
                (Asker::Peer, _) | (Asker::Reader, PeerArchive::Off) => continue,
                (_, PeerArchive::Readable(_)) => peer.lacked(),
                // A majority has stored what a cursor needs, so one of the archives that are on was among them.
                (Asker::Cursor, PeerArchive::Off) if self.is_majority_without(PeerArchive::Off) => continue,
                (Asker::Cursor, _) => Numbers::default(),
                // A host that is dead must not hold readers up for ever.
                (Asker::Reader, PeerArchive::Silent) if is_given_up_after(patience) => continue,
                (Asker::Reader, PeerArchive::Silent) if is_given_up_after(patience_if_expired) => {
                    peer.lacked().with(&(1..=expired_through).into())
                }
                (Asker::Reader, PeerArchive::Silent) => peer.lacked(),
            };
            gone = gone.shared_with(&missing_there);
        }
        gone
    }

    /// The fewest entries that a readable peer had seen.
    pub(super) fn seen(&self) -> u64 {
        self.all.iter().filter_map(Peer::claim).map(|claim| claim.seen).min().unwrap_or(u64::MAX)
    }

    pub(super) fn is_any_silent(&self) -> bool {
        self.all.iter().any(|peer| peer.archive == PeerArchive::Silent)
    }

    /// Whether a majority has all that cursors need, without this server.
    pub(super) fn are_enough_whole(&self) -> bool {
        let claims = self.all.iter().filter_map(Peer::claim);
        claims.filter(|claim| claim.holding.keeping == Keeping::Whole).count() >= self.majority()
    }

    /// Whether some peer may have one of these numbers, and has not been asked for it in vain.
    pub(super) fn may_yield(&self, numbers: &Numbers) -> bool {
        let mut readable = self.all.iter().filter(|peer| peer.claim().is_some());
        readable.any(|peer| !numbers.without(&peer.lacked()).without(&peer.postponed).is_empty())
    }

    /// Begins again with the newest hole.
    pub(super) fn restart_rounds(&mut self) {
        for peer in &mut self.all {
            peer.round_through = u64::MAX;
            peer.round_at = self.now;
        }
    }

    /// The newest of the missing numbers that are due to be asked for: as a rule no more than `most`.
    pub(super) fn next_question(&mut self, missing: &Numbers, most: u64) -> Option<Question> {
        let now = self.now;
        let holes = self.all.iter_mut().filter_map(|peer| Some((peer.next_hole(missing, now)?, peer)));
        let (hole, peer) = holes.max_by_key(|(hole, _)| *hole.end())?;
        let (hole_from, last) = hole.into_inner();
        // A peer that lacks what follows probably lacks this too. One question then settles a hole of any size.
        let is_likely_lacked = peer.denied.contains(last + 1) && !peer.postponed.contains(last);
        let first = if is_likely_lacked { hole_from } else { hole_from.max((last + 1).saturating_sub(most)) };
        peer.round_through = first - 1;
        let revision = peer.last_claim.map(|claim| claim.holding.revision);
        Some(Question { peer: peer.id, numbers: first..=last, hole_from, revision })
    }

    /// A question outside the rounds, for the oldest of these numbers that some peer may have.
    pub(super) fn any_question(&self, numbers: &Numbers, random: &mut fastrand::Rng) -> Option<Question> {
        let numbers = numbers.within(ALL);
        let question_to = |peer: &Peer| {
            let revision = Some(peer.claim()?.holding.revision);
            let (first, hole_last) = numbers.without(&peer.lacked()).ranges().next()?.into_inner();
            // Across a hole that the peer has too, each question is twice as long as the one before.
            let lacked_before = peer.denied.range_of(first - 1).map_or(0, |lacked| first - lacked.start());
            let last = hole_last.min(first.saturating_add(lacked_before.max(SEARCH_AT_ONCE)));
            Some(Question { peer: peer.id, numbers: first..=last, hole_from: first, revision })
        };
        // A peer that cannot answer must not keep the others from being asked.
        random.choice(self.all.iter().filter_map(question_to).collect::<Vec<_>>())
    }

    /// The peer has answered all of a question, and lacks these numbers.
    pub(super) fn note_answer(&mut self, question: &Question, lacked: &Numbers) {
        let peer = self.peer(question.peer);
        peer.postponed = peer.postponed.without(&(question.hole_from..=*question.numbers.end()).into());
        self.note_lack(question, lacked);
    }

    /// The same for a question outside the rounds.
    pub(super) fn note_lack(&mut self, question: &Question, lacked: &Numbers) {
        let peer = self.peer(question.peer);
        // It may have got them since it has answered.
        if peer.last_claim.map(|claim| claim.holding.revision) == question.revision {
            peer.denied = peer.denied.with(lacked);
        }
    }

    /// Leaves a question that got no answer to the next round.
    pub(super) fn postpone(&mut self, question: &Question) {
        self.peer(question.peer).postponed.insert(question.numbers.clone());
    }

    /// Leaves a question and the rest of its hole to the next round, because there is no room for them. Cursors need the
    /// numbers up to `needed_through`. Those may find room all the same, so they get a question of their own.
    pub(super) fn postpone_hole(&mut self, question: &Question, needed_through: u64) {
        let last = *question.numbers.end();
        let first = if needed_through < last { question.hole_from.max(needed_through + 1) } else { question.hole_from };
        let peer = self.peer(question.peer);
        peer.postponed.insert(first..=last);
        peer.round_through = first - 1;
    }
}

#[cfg(test)]
mod tests {
    use ordain_types::OrderNo;
    use ordain_wire::archive::Holding;

    use super::PeerArchive::{Off, Silent};
    use super::*;

    fn has(numbers: RangeInclusive<u64>, revision: u64) -> PeerArchive {
        let holding =
            Holding { keeping: Keeping::Whole, revision, newest: OrderNo::new(*numbers.end()), members: 0, settled: 0 };
        PeerArchive::Readable(Claim { oldest: OrderNo::new(*numbers.start()), seen: 0, holding })
    }

    fn hear(peers: &mut Peers, archives: &[PeerArchive], second: u64) {
        let archives = std::array::from_fn(|index| archives.get(index).copied());
        peers.note(&archives, LocalTime::default().plus(Span::secs(second)));
    }

    /// The settings have deleted the numbers up to 5.
    fn gone(peers: &Peers, asker: Asker) -> String {
        peers.gone(asker, 5, PATIENCE).within(1..=99).to_string()
    }

    #[test]
    fn gone_takes_the_word_of_every_archive() {
        let long = has(11..=90, 0);
        let short = has(31..=80, 0);
        for (before, now, seconds, for_reader, for_cursor) in [
            ([long, short], [long, short], 1, "1 to 10, 91 to 99", "1 to 10, 91 to 99"),
            ([long, short], [Silent, short], 1, "1 to 10", ""),
            ([Silent, short], [Silent, short], 29, "", ""),
            ([Silent, short], [Silent, short], 30, "1 to 5", ""),
            ([Silent, Silent], [Silent, Silent], 30, "", ""),
            ([long, short], [Silent, short], 600, "1 to 30, 81 to 99", ""),
            ([long, short], [Silent, Silent], 600, "1 to 10", ""),
            ([long, short], [Off, short], 1, "1 to 30, 81 to 99", "1 to 30, 81 to 99"),
            ([long, short], [Off, Off], 1, "1 to 99", ""),
        ] {
            let mut peers = Peers::default();
            hear(&mut peers, &before, 0);
            hear(&mut peers, &now, seconds);
            assert_eq!(gone(&peers, Asker::Reader), for_reader, "{before:?}, then {now:?}");
            assert_eq!(gone(&peers, Asker::Cursor), for_cursor, "{before:?}, then {now:?}");
            assert_eq!(gone(&peers, Asker::Peer), "1 to 99");
        }
    }

    #[test]
    fn holes_are_asked_newest_first_and_again_after_silence_or_a_new_revision() {
        let missing = Numbers::from_iter([10..=12, 30..=59]);
        let mut peers = Peers::default();
        hear(&mut peers, &[has(1..=99, 0)], 0);
        for expected in [50..=59, 30..=49] {
            let question = peers.next_question(&missing, 10).unwrap();
            assert_eq!(question.numbers, expected);
            peers.note_answer(&question, &expected.into());
        }
        let unanswered = peers.next_question(&missing, 10).unwrap();
        peers.postpone(&unanswered);
        assert_eq!(peers.next_question(&missing, 10), None);
        assert_eq!(gone(&peers, Asker::Cursor), "30 to 59");

        hear(&mut peers, &[has(1..=99, 0)], 1);
        let repeated = peers.next_question(&missing, 10).unwrap();
        assert_eq!(repeated.numbers, 10..=12);
        hear(&mut peers, &[has(1..=99, 1)], 1);
        peers.note_answer(&repeated, &(10..=12).into());
        assert_eq!(gone(&peers, Asker::Cursor), "");
        assert_eq!(peers.next_question(&missing, 10).unwrap().numbers, 50..=59);
    }
}
