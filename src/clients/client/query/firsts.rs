//! [`Reader::firsts`]: the first record of each of many lookups, in a few round trips.

use ordain_os::clock;
use ordain_types::Span;
use ordain_wire::records::{Lookup, Page, Query};

use super::error::QueryError;
use super::pages::{Joiner, Record};
use super::reader::{BATCH, Reader, Received};

/// A server lets so many queries of one principal wait for its archive, and drops further ones.
const WINDOW: usize = 128;

/// Where a lookup's records begin, and the first of them if there is one.
type First = (Page, Option<Record>);

impl Reader {
    /// What [`Reader::page`] gives for each lookup, with a limit of 1.
    #[doc(hidden)]
    pub fn firsts(&mut self, lookups: &[Lookup]) -> Result<Vec<First>, QueryError> {
        let mut found: Vec<Option<First>> = vec![None; lookups.len()];
        // Each round takes one lookup the ordinary way. That finds a server that answers, or else the error, and
        // ensures progress even if a burst never gets through.
        while let Some(index) = found.iter().position(Option::is_none) {
            let mut records = Vec::new();
            let began = clock::monotonic();
            let page = self.page(lookups[index], 1, &mut records)?;
            found[index] = Some((page, records.pop()));
            let silence_max = self.server_timeout().max(clock::monotonic().since(began));
            while self.ask_many(lookups, &mut found, silence_max)? > 0 {}
        }
        Ok(found.into_iter().flatten().collect())
    }

    /// Asks the current server once for a window of the lookups that are not `found` yet. Returns how many it answers.
    fn ask_many(
        &mut self,
        lookups: &[Lookup],
        found: &mut [Option<First>],
        silence_max: Span,
    ) -> Result<usize, QueryError> {
        let open: Vec<usize> = (0..lookups.len()).filter(|index| found[*index].is_none()).take(WINDOW).collect();
        let queries: Vec<_> =
            open.iter().map(|index| Query { id: self.next_id(), limit: 1, lookup: lookups[*index] }).collect();
        for batch in queries.chunks(BATCH) {
            self.send(|body| batch.iter().try_for_each(|query| query.put(body)))?;
        }
        let mut answered = 0;
        let mut until = clock::monotonic().plus(silence_max);
        while answered < queries.len() && clock::monotonic() < until {
            let answered_before = answered;
            let heard = self.receive(until, &mut |_, view, _| {
                let Some(asked) = queries.iter().position(|query| query.id == view.id()) else { return };
                let mut joiner = Joiner::default();
                let mut records = Vec::new();
                // A record that is split across datagrams is left to the ordinary way.
                let is_whole = joiner.join(view, &mut records).is_ok() && !joiner.is_partial();
                if is_whole && found[open[asked]].is_none() {
                    found[open[asked]] = Some((view.page(), records.pop()));
                    answered += 1;
                }
            })?;
            if answered > answered_before {
                until = clock::monotonic().plus(silence_max);
            } else if matches!(heard, Received::Challenge) {
                break;
            }
        }
        Ok(answered)
    }
}
