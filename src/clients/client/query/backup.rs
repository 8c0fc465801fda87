//! Fetches a backup from one server ([`ordain_wire::backup`]), by selective repeat.

use std::io;
use std::os::fd::AsFd as _;

use ordain_os::{clock, poll};
use ordain_types::{Instance, LocalTime, Refusal, Span};
use ordain_wire::backup::{Backup, BackupRows};
use ordain_wire::client::ToClient;
use ordain_wire::congestion::RttEstimator;
use ordain_wire::transfer::Transfer;

use super::error::QueryError;
use super::link::Heard;
use super::reader::{BATCH, PAGE_SIZES, Reader, page_slots};

const INITIAL_TIMEOUT: Span = Span::millis(10);
/// After so long without progress, shorter datagrams are tried.
const SHRINK_AFTER: Span = Span::secs(1);

/// How much a backup asks of the server and of the path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pace {
    /// It keeps few requests waiting at the server and on the path, since those of clients wait behind them.
    Gentle,
    /// It gives way only to loss and to refusals, since a snapshot must be sent faster than new records arrive.
    Urgent,
}

impl Pace {
    /// The chunks that may be in flight although the round trips show a queue.
    const fn in_flight(self) -> u64 {
        match self {
            Self::Gentle => 16,
            Self::Urgent => 512,
        }
    }
}

/// Why a backup is not whole.
#[derive(Debug)]
pub enum Incomplete {
    /// The server gave the snapshot up. Another attempt may succeed.
    Overtaken,
    /// The server is silent, or refuses.
    Query(QueryError),
    /// The rows could not be stored.
    Store(io::Error),
}

ordain_types::error_from!(Incomplete: Query(QueryError), Store(io::Error));

struct Fetch {
    /// The snapshot, once the server has named it.
    id: u64,
    transfer: Transfer,
    chunks: Vec<Vec<u8>>,
    /// Why there has been no progress.
    obstacle: QueryError,
}

impl Fetch {
    /// Whether the server has named the snapshot.
    const fn has_snapshot(&self) -> bool {
        self.id != 0
    }

    fn request(&mut self, now: LocalTime) -> Option<Backup> {
        let (range, _) = self.transfer.request(now)?;
        Some(Backup { id: self.id, from: range.start, positions: u32::try_from(range.end - range.start).ok()? })
    }

    fn on_rows(&mut self, chunk: &BackupRows<'_>) -> Result<(), Incomplete> {
        let is_other_snapshot = self.has_snapshot() && self.id != chunk.id;
        // An end of 0 says that the server no longer has the snapshot.
        if chunk.end == 0 || is_other_snapshot {
            return Err(Incomplete::Overtaken);
        }
        self.id = chunk.id;
        self.transfer.set_end(chunk.end);
        if let Some(slot) = self.transfer.arrived(clock::monotonic(), chunk.from..chunk.to, chunk.rows.len()) {
            chunk.rows.clone_into(&mut self.chunks[slot]);
        }
        Ok(())
    }
}

impl Reader {
    /// Passes the rows of a snapshot of this reader's server to `store`, in order. The reader must have its instance.
    #[doc(hidden)]
    pub fn backup(mut self, pace: Pace, mut store: impl FnMut(&[u8]) -> io::Result<()>) -> Result<(), Incomplete> {
        let slots = page_slots(&self.link);
        let transfer = Transfer::new(slots, pace.in_flight(), RttEstimator::new(INITIAL_TIMEOUT));
        let mut fetch = Fetch { id: 0, transfer, chunks: vec![Vec::new(); slots], obstacle: QueryError::Unreachable };
        // The first reply names the snapshot and its real end. Until then, only the first position is asked for.
        fetch.transfer.seek(0..1);
        let mut progressed = clock::monotonic();
        while fetch.transfer.next() < fetch.transfer.end() {
            let now = clock::monotonic();
            let waited = now.since(progressed);
            if fetch.has_snapshot() {
                self.shrink_pages_if_stalled(waited);
            }
            let requests: Vec<_> = std::iter::from_fn(|| fetch.request(now)).take(BATCH).collect();
            if !requests.is_empty() {
                self.send(|body| requests.iter().try_for_each(|request| request.put(body)))?;
            }
            let until = fetch.transfer.due().min(progressed.plus(self.timeout));
            poll::readable(self.link.as_fd(), until).map_err(QueryError::Io)?;
            self.receive_rows(&mut fetch)?;
            if !fetch.transfer.is_ready() && waited >= self.timeout {
                return Err(fetch.obstacle.into());
            }
            while let Some(slot) = fetch.transfer.pop() {
                store(&fetch.chunks[slot]).map_err(Incomplete::Store)?;
                progressed = clock::monotonic();
                fetch.obstacle = QueryError::Unreachable;
            }
        }
        // This lets the server free the snapshot. If it is lost, the snapshot expires.
        drop(self.send(|body| Backup { id: fetch.id, from: u64::MAX, positions: 0 }.put(body)));
        Ok(())
    }

    /// Steps down to the next page size if a server that has answered before makes no progress: the path may drop long
    /// datagrams.
    fn shrink_pages_if_stalled(&mut self, waited: Span) {
        // `page_size` is an index into `PAGE_SIZES`, so the limit doubles with each step down.
        let limit_ns = SHRINK_AFTER.get() << self.page_size;
        if waited.get() > limit_ns {
            self.page_size = (self.page_size + 1).min(PAGE_SIZES.len() - 1);
        }
    }

    /// Passes the rows of up to `BATCH` datagrams to `fetch`. Any refusal but overload ends the backup.
    fn receive_rows(&mut self, fetch: &mut Fetch) -> Result<(), Incomplete> {
        let server = self.server();
        let mut refusal = None;
        for _ in 0..BATCH {
            let Some((from, datagram)) = self.link.receive(&mut self.buffer).map_err(QueryError::Io)? else { break };
            if from != Some(server) {
                continue;
            }
            let (instance, messages) = match self.link.read(server, datagram, &mut self.plain) {
                Heard::Messages(instance, messages) => (instance, messages),
                Heard::OtherVersion(version) => return Err(QueryError::Version { server, version }.into()),
                Heard::Nothing | Heard::Challenge => continue,
            };
            if instance != Instance::NONE && instance != self.instance {
                return Err(QueryError::InstanceChanged(instance).into());
            }
            for (_, message) in messages {
                match message {
                    ToClient::BackupRows(rows) => fetch.on_rows(&rows)?,
                    ToClient::Refused(refused) => refusal = Some(refused),
                    _ => {}
                }
            }
        }
        let Some(refused) = refusal else { return Ok(()) };
        // Only overload passes by itself. It is reported if the transfer then times out.
        if refused.reason != Refusal::Overloaded {
            return Err(self.refusal(&refused).into());
        }
        if fetch.has_snapshot() {
            fetch.transfer.refused();
        }
        fetch.obstacle = self.refusal(&refused);
        Ok(())
    }
}
