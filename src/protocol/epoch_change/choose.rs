//! R-CHOOSE: the next configuration, from a majority's reports.
//!
//! **Why any choice is safe.** A majority acknowledged every decided frame of this epoch before fencing, so at least
//! one report includes it. Hence no decided frame lies past the largest reported length, which becomes the base or cut.
//! A new stream begins above every time stamp that any reporter ever accepted.
//! **Policy**: close the stream of a server that a majority of reports suspects, that asked to leave, or that is
//! replaced. Never close the stream of a server that reported, unless it asked. Open streams for members that ask.
//! **Not here**: values adopted from an earlier ballot (`agree`).
use super::Reported;
use crate::protocol::configuration::{Configuration, Row};
use crate::protocol::replica::mutations::{Mutation, RemovedRule};
use crate::types::{FrameNo, Incarnation, ROWS_MAX, SERVERS_MAX, ServerId, StreamId, Timestamp};

/// What members ask for.
#[derive(Clone, Copy, Debug, Default)]
pub struct Wishes {
    /// Bit k: place k wants a stream.
    pub open: u8,
    /// Bit k: place k leaves.
    pub drain: u8,
    /// By place: the incarnation to admit, or zero for none.
    pub admit: [Incarnation; SERVERS_MAX],
}

/// The next configuration.
#[must_use]
pub fn choose(
    current: &Configuration,
    reports: &[Option<Reported>],
    wishes: &Wishes,
    proposer: usize,
    plant: Mutation,
) -> Option<Configuration> {
    let epoch = current.epoch.next();
    let given = || reports.iter().flatten();
    let longest = |row: usize| {
        let largest = given().filter_map(|report| report.lens.get(row)).max().copied().unwrap_or_default();
        let own = reports.get(proposer).and_then(Option::as_ref).and_then(|report| report.lens.get(row));
        if plant.is(RemovedRule::CutAtOwnLength) { own.copied().unwrap_or_default() } else { largest }
    };
    // A server that reported is alive, so it is not replaced.
    let has_reported = |place: usize| reports.get(place).is_some_and(Option::is_some);
    let admitted = |place: usize| wishes.admit.get(place).is_some_and(|inc| inc.get() != 0) && !has_reported(place);
    let closes = |server: ServerId| {
        let bit = 1 << server.index();
        let suspected = given().filter(|report| report.suspects & bit != 0).count() >= current.majority();
        let replaced = admitted(server.index()) && !plant.is(RemovedRule::ContinueStream);
        (suspected && !has_reported(server.index())) || wishes.drain & bit != 0 || replaced
    };
    let mut rows = [Row::default(); ROWS_MAX];
    let mut count = 0;
    let mut push = |row: Row| {
        rows[count] = row;
        count += 1;
    };
    let listed = || current.rows().iter().enumerate().filter(|(_, row)| row.open);
    let ts0 = given().map(|report| report.max_ts).max().unwrap_or_default();
    let anywhere = plant.is(RemovedRule::OpenFromZero) || plant.is(RemovedRule::StampAnywhere);
    let ts0 = if anywhere { Timestamp::default() } else { ts0 };
    for server in (0..current.servers()).filter_map(ServerId::from_index) {
        let going_on = listed().find(|(_, row)| row.stream.server == server && !closes(server));
        if let Some((at, row)) = going_on {
            let base = if plant.is(RemovedRule::NoBaseForOpen) { row.base } else { longest(at) };
            push(Row { base, ..*row });
        } else if admitted(server.index()) || wishes.open & (1 << server.index()) != 0 {
            let stream = StreamId { server, opened: epoch };
            push(Row { stream, ts0, open: true, base: FrameNo::default() });
        }
    }
    for (at, row) in listed().filter(|(_, row)| closes(row.stream.server)) {
        push(Row { open: false, base: longest(at), ..*row });
    }
    let mut incarnations = [Incarnation::default(); SERVERS_MAX];
    for (place, (to, held)) in incarnations.iter_mut().zip(current.incarnations()).enumerate() {
        *to = if admitted(place) { wishes.admit[place] } else { *held };
    }
    Configuration::new(epoch, current.instance, incarnations.get(..current.servers())?, rows.get(..count)?)
}

/// Whether `value` changes nothing: it closes no stream, opens none, and admits no server.
#[must_use]
pub fn is_idle(current: &Configuration, value: &Configuration) -> bool {
    value.open_places() == current.open_places()
        && value.rows().iter().all(|row| row.open && row.stream.opened < value.epoch)
        && value.incarnations() == current.incarnations()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Instance;

    fn report(lens: [u64; 3], max_ts: u64, suspects: u8) -> Option<Reported> {
        let mut held = [FrameNo::default(); ROWS_MAX];
        held.iter_mut().zip(lens).for_each(|(to, len)| *to = FrameNo::new(len));
        Some(Reported { lens: held, max_ts: Timestamp::new(max_ts), suspects, accepted: None })
    }

    fn genesis() -> Configuration {
        Configuration::genesis(Instance::new(7), &[1, 2, 3].map(Incarnation::new)).unwrap()
    }

    /// R-CHOOSE: the cut is the largest length reported, also of streams that stay open; rows that stay open come first.
    #[test]
    fn s6_s7_cut_and_bases_are_the_largest_lengths_reported() {
        let reports = [None, report([4, 9, 2], 50, 1), report([6, 8, 3], 70, 1)];
        let value = choose(&genesis(), &reports, &Wishes::default(), 1, Mutation::NONE).unwrap();
        let rows: Vec<_> =
            value.rows().iter().map(|row| (row.stream.server.index(), row.open, row.base.get())).collect();
        assert_eq!(rows, [(1, true, 9), (2, true, 3), (0, false, 6)]);
        assert!(value.follows(&genesis()) && !is_idle(&genesis(), &value));
        let planted =
            choose(&genesis(), &reports, &Wishes::default(), 1, Mutation::new(RemovedRule::CutAtOwnLength)).unwrap();
        assert_eq!(planted.rows()[2].base, FrameNo::new(4), "with the rule removed: what the proposer holds");
    }

    /// R-CHOOSE: a server that reported is alive and keeps its stream; one report's suspicion closes nothing.
    #[test]
    fn a_stream_whose_owner_reported_stays_open() {
        let reports = [report([1, 1, 1], 9, 0), report([1, 1, 1], 9, 1), report([1, 1, 1], 9, 1)];
        let value = choose(&genesis(), &reports, &Wishes::default(), 1, Mutation::NONE).unwrap();
        assert!(is_idle(&genesis(), &value));
        let one = [None, report([1, 1, 1], 9, 1), report([1, 1, 1], 9, 0)];
        assert!(is_idle(&genesis(), &choose(&genesis(), &one, &Wishes::default(), 1, Mutation::NONE).unwrap()));
    }

    /// S5: a stream opened anew begins above every time stamp that any reporter accepted.
    #[test]
    fn s5_a_new_stream_begins_above_all_that_was_accepted() {
        let closed = choose(
            &genesis(),
            &[None, report([0, 0, 0], 3, 1), report([0, 0, 0], 3, 1)],
            &Wishes::default(),
            1,
            Mutation::NONE,
        )
        .unwrap();
        let wishes = Wishes { open: 1, ..Wishes::default() };
        let reports = [report([0, 1, 1], 90, 0), report([0, 1, 1], 80, 0), None];
        let value = choose(&closed, &reports, &wishes, 0, Mutation::NONE).unwrap();
        let row = value.rows()[value.open_row(ServerId::from_index(0).unwrap()).unwrap()];
        assert_eq!((row.stream.opened.get(), row.ts0.get(), row.base.get()), (2, 90, 0));
        assert!(value.follows(&closed));
        let planted = choose(&closed, &reports, &wishes, 0, Mutation::new(RemovedRule::OpenFromZero)).unwrap();
        assert!(
            planted.rows().iter().any(|row| row.stream.opened.get() == 2 && row.ts0.get() == 0),
            "the rule removed"
        );
    }
}
