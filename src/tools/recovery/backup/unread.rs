//! Fetches the transactions that a snapshot's cursors still need from the servers' archives, as archive files.
//!
//! **Why it takes the whole order.** An archive file has consecutive order numbers, so a participant's own transactions
//! could need a file each. With all numbers from the oldest needed one to the snapshot's last, a restored archive also
//! has no gap. A gap in the servers' archives is passed over, and matters only if a cursor needs something in it.
//! **Why from any server.** A cursor's transactions need only be in some of the archives.
//! **Limits**: one page and one file are in memory at a time.

use std::io;

use ordain_archive::{Lane, Memory, Recorder};
use ordain_client::Batch;
use ordain_client::query::{QueryError, Reader};
use ordain_types::{Instance, OrderNo, ParticipantSeq};
use ordain_wire::records::Lookup;
use ordain_wire::transaction::TransactionView;

use super::enclosed::{Store, store_closed_files};
use super::fetch::{Contents, Source};
use crate::sequences::Checklist;

/// The transactions of one read. With the longest payloads, these take 32 MB.
const PAGE: u16 = 512;
const FILE_SIZE_MIN: u64 = 256 << 10;
const FILE_SIZE_MAX: u64 = 16 << 20;

/// What has become of the transactions that the cursors need.
#[derive(Debug, Default)]
pub struct Unread {
    /// How many transactions the files have that the snapshot does not retain.
    pub older: u64,
    pub gap: Option<Gap>,
}

/// What cursors need, and no server has supplied.
#[derive(Debug)]
pub struct Gap {
    /// The numbers, in words.
    pub missing: String,
    /// Why a read has failed. Without that, the servers have said that the transactions are gone.
    pub obstacle: Option<QueryError>,
}

/// Passes archive files to `store` that have what the cursors in `contents` need. Fails only if `store` does.
///
/// `archive_size` is that of the servers' archives, which the files should suit after a restore.
pub fn fetch(source: &Source<'_>, contents: &Contents, archive_size: u64, store: Store<'_>) -> io::Result<Unread> {
    if contents.needs.is_empty() {
        return Ok(Unread::default());
    }
    let mut checklist = Checklist::new(contents.needs.clone());
    let mut servers = match Servers::open(source) {
        Ok(servers) => servers,
        Err(error) => return Ok(Unread { older: 0, gap: gap_in(&checklist, Some(error)) }),
    };
    let mut files = FileMaker::new(source.instance, archive_size, store)?;
    let last = contents.head.last.get();
    let mut older = 0;
    // No transaction up to this number is asked for again.
    let mut passed = 0;
    while let Some(first) = servers.lowest_needed(&checklist, passed).filter(|first| *first <= last) {
        let mut next = first;
        while next <= last {
            let Some(page) = servers.read(Lookup::Order(OrderNo::new(next)), PAGE) else { break };
            let (transactions, len) = consecutive(page.encoded(), last);
            let (Some(oldest), Some(newest)) = (transactions.first(), transactions.last()) else { break };
            if oldest.order.get() < next {
                break;
            }
            files.write(oldest.order.get(), &page.encoded()[..len])?;
            for transaction in &transactions {
                checklist.note(transaction.order.get(), transaction.parts().map(|(id, seq)| (id, seq.get())));
                older += u64::from(transaction.order < contents.head.first);
            }
            next = newest.order.get() + 1;
        }
        // If the number `next` could not be read, it may be in a gap that no cursor needs. The servers cannot confirm
        // such a gap while one of them is down, but they can say where a participant's sequence goes on.
        passed = next;
    }
    files.finish()?;
    Ok(Unread { older, gap: gap_in(&checklist, servers.obstacle) })
}

fn gap_in(checklist: &Checklist, obstacle: Option<QueryError>) -> Option<Gap> {
    let missing = checklist.missing();
    (!missing.is_empty()).then(|| Gap { missing: missing.to_string(), obstacle })
}

/// The first transactions in `encoded`, as far as their numbers are consecutive and at most `last`, and their length.
fn consecutive(encoded: &[u8], last: u64) -> (Vec<TransactionView<'_>>, usize) {
    let mut transactions: Vec<TransactionView<'_>> = Vec::new();
    let mut rest = encoded;
    while let Ok(Some((transaction, after))) = TransactionView::split(rest) {
        let follows = transactions.last().is_none_or(|before| before.order.next() == transaction.order);
        if !follows || transaction.order.get() > last {
            break;
        }
        transactions.push(transaction);
        rest = after;
    }
    (transactions, encoded.len() - rest.len())
}

/// Reads transactions that the snapshot's server has delivered.
struct Servers {
    /// It goes on to another server when one is down, or its archive does not have a transaction.
    any: Reader,
    of_snapshot: Reader,
    /// Why the latest failed read has failed.
    obstacle: Option<QueryError>,
}

impl Servers {
    fn open(source: &Source<'_>) -> Result<Self, QueryError> {
        let any = source.connector.reader(source.timeout)?.with_instance(source.instance);
        Ok(Self { any, of_snapshot: source.reader()?, obstacle: None })
    }

    /// The first transactions from `lookup` on that are not gone. `None` if the read fails.
    fn read(&mut self, lookup: Lookup, limit: u16) -> Option<Batch> {
        let read = match read_past_gone(&mut self.any, lookup, limit) {
            // That server may be behind the snapshot.
            Ok(batch) if batch.is_empty() => read_past_gone(&mut self.of_snapshot, lookup, limit),
            read => read,
        };
        match read {
            Ok(batch) => Some(batch),
            Err(error) => {
                self.obstacle = Some(error);
                None
            }
        }
    }

    /// The lowest order number after `passed` at which one of the needed sequences goes on.
    fn lowest_needed(&mut self, checklist: &Checklist, passed: u64) -> Option<u64> {
        let mut orders = Vec::new();
        for (participant, number) in checklist.next_numbers() {
            let lookup = match participant {
                Some(id) => Lookup::Participant(id, ParticipantSeq::new(number)),
                None => Lookup::Order(OrderNo::new(number)),
            };
            // Each further sequence would probably cost another timeout.
            let Some(batch) = self.read(lookup, 1) else { break };
            orders.extend(batch.iter().next().map(|transaction| transaction.order.get()));
        }
        orders.into_iter().filter(|order| *order > passed).min()
    }
}

fn read_past_gone(reader: &mut Reader, mut lookup: Lookup, limit: u16) -> Result<Batch, QueryError> {
    let mut skipped_to = 0;
    loop {
        let (batch, page) = reader.read(lookup, limit)?;
        // A page may only say which numbers are gone.
        if !batch.is_empty() || !page.more || page.next <= skipped_to {
            return Ok(batch);
        }
        skipped_to = page.next;
        lookup = lookup.at(page.next);
    }
}

/// Writes transactions into archive files in memory, and hands each file on once it is closed.
struct FileMaker<'a> {
    instance: Instance,
    memory: Memory,
    recorder: Recorder,
    store: Store<'a>,
}

impl<'a> FileMaker<'a> {
    fn new(instance: Instance, archive_size: u64, store: Store<'a>) -> io::Result<Self> {
        // A server's own files are a thirty-second of its archive too, so that it can free the space in small steps.
        let file_size = (archive_size / 32).clamp(FILE_SIZE_MIN, FILE_SIZE_MAX);
        let memory = Memory::default();
        let recorder = Recorder::open(Box::new(memory.clone()), file_size, ordain_client::seed())
            .map_err(|fault| io::Error::other(fault.to_string()))?;
        Ok(Self { instance, memory, recorder, store })
    }

    /// Adds consecutive encoded transactions, which begin with the number `first`.
    fn write(&mut self, first: u64, transactions: &[u8]) -> io::Result<()> {
        let before = self.recorder.newest().map(|(_, end)| end.mark).filter(|mark| mark.order + 1 == first);
        self.recorder.write(Lane::Newest, self.instance, before, transactions)?;
        self.hand_on()
    }

    fn finish(mut self) -> io::Result<()> {
        self.recorder.close(Lane::Newest)?;
        self.hand_on()
    }

    fn hand_on(&mut self) -> io::Result<()> {
        store_closed_files(&mut self.memory, self.store)?;
        // This deletes all closed files, so none is handed on twice.
        self.recorder.shrink_to(0, u64::MAX)
    }
}
