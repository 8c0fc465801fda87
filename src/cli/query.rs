//! `ordain query`: what was ordered: one transaction, a participant's sequence, the stream, also as it grows.
//!
//! **Not here**: the reader ([`crate::client::query`]).

use std::process::ExitCode;

use super::load::Interrupt;
use super::target::instance::Expected;
use super::target::{Target, check_server, number, server_id, span, tx_id};
use super::{Error, Status, out};
use crate::client::query::{QueryError, Reader, Record};
use crate::protocol::ledger::ROWS_MAX;
use crate::types::{NodeId, OrderNo, ParticipantSeq, Refusal, ServerId, Span, TxId};
use crate::wire::records::{Lookup, Page};

/// The largest `--limit`: more than any server can be configured to retain.
const LIMIT_MAX: u64 = ROWS_MAX as u64;

const EXAMPLES: &str = "Examples:
  ordain query tx 000102030405060708090a0b0c0d0e0f --config d/ordain.toml
  ordain query participant 7 --from 340 --limit 100 --config d/ordain.toml --json
  ordain query stream --follow --config d/ordain.toml --server 2 --json

With --json, `ts` is above 2^53: read it as a whole number of 64 bits, which JavaScript and jq before 1.7 do not.

A server returns what it has delivered: another may be a moment ahead or behind, but never contradicts it. Exit status: 0 done; \
1 there is no such record, or what was asked for is past retention (then it says where the retained records begin); 69 no answer \
in time.";

/// What `ordain query` takes.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, clap::Subcommand)]
enum What {
    /// The place of one transaction
    #[command(after_help = "Example:\n  ordain query tx 000102030405060708090a0b0c0d0e0f --config d/ordain.toml")]
    Tx {
        /// The transaction's id
        #[arg(value_name = "HEX32", value_parser = tx_id)]
        tx: TxId,
        #[command(flatten)]
        at: At,
    },
    /// A participant's transactions, in its sequence's order
    #[command(
        after_help = "Example:\n  ordain query participant 7 --from 340 --limit 100 --config d/ordain.toml --json"
    )]
    Participant {
        /// The participant's id
        #[arg(value_name = "ID", value_parser = |text: &str| number(text, 0..=u32::MAX))]
        id: u32,
        /// The first sequence number wanted; the oldest retained if not given
        #[arg(long, value_name = "SEQ", value_parser = first)]
        from: Option<u64>,
        #[command(flatten)]
        limit: Limit,
        #[command(flatten)]
        at: At,
    },
    /// All transactions, in the one order
    #[command(after_help = "Example:\n  ordain query stream --follow --config d/ordain.toml --server 2 --json")]
    Stream {
        /// The first order number wanted; the oldest retained if not given
        #[arg(long, value_name = "ORDER", value_parser = first)]
        from: Option<u64>,
        #[command(flatten)]
        limit: Limit,
        /// Subscribe: keep printing new records, until interrupted or the limit is reached
        #[arg(long)]
        follow: bool,
        #[command(flatten)]
        at: At,
    },
}

#[derive(Debug, clap::Args)]
struct Limit {
    /// Maximum number of records; all if not given
    #[arg(long, value_name = "N", value_parser = |text: &str| number(text, 1..=LIMIT_MAX))]
    limit: Option<u64>,
}

/// Which server to query, and how to print.
#[derive(Debug, clap::Args)]
struct At {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    expected: Expected,
    /// The server to ask; any that answers if not given
    #[arg(long, value_name = "N", value_parser = server_id)]
    server: Option<ServerId>,
    /// How long to try
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = span)]
    timeout: Span,
    /// Print one JSON object a line
    #[arg(long)]
    json: bool,
}

fn first(text: &str) -> Result<u64, String> {
    number(text, 1..=u64::MAX)
}

/// Runs the query and prints the records.
///
/// # Errors
/// Wrong usage, no answer in time (exit 69), or nothing that answers the question (exit 1).
pub fn run(args: &Args) -> Result<ExitCode, Error> {
    match &args.what {
        What::Tx { tx, at } => one(*tx, at)?,
        What::Participant { id, from, limit, at } => {
            let lookup = |from| Lookup::Participant(NodeId::new(*id), ParticipantSeq::new(from));
            many(&mut at.reader()?, &lookup, *from, limit.get(), at.json)?;
        }
        What::Stream { from, limit, follow: false, at } => {
            let lookup = |from| Lookup::Order(OrderNo::new(from));
            many(&mut at.reader()?, &lookup, *from, limit.get(), at.json)?;
        }
        What::Stream { from, limit, follow: true, at } => follow(*from, limit.get(), at)?,
    }
    Ok(Status::Done.into())
}

impl Limit {
    fn get(&self) -> u64 {
        self.limit.unwrap_or(u64::MAX)
    }
}

impl At {
    fn reader(&self) -> Result<Reader, Error> {
        let (cluster, config) = self.target.cluster_and_config()?;
        self.server.map_or(Ok(()), |server| check_server(&cluster, server))?;
        self.expected.reader((&cluster, config.as_ref()), self.server, self.timeout)
    }
}

fn one(tx: TxId, at: &At) -> Result<(), Error> {
    let mut reader = at.reader()?;
    let Some(record) = reader.tx(tx)? else {
        let text = format!("transaction {tx}: no record of it: never ordered, not yet, or past retention");
        return Err(Error::no(text));
    };
    print(&[record], at.json)
}

/// Reads and prints pages until there are no more.
fn many(
    reader: &mut Reader,
    lookup: &dyn Fn(u64) -> Lookup,
    from: Option<u64>,
    limit: u64,
    json: bool,
) -> Result<(), Error> {
    let (mut next, mut left) = (from.unwrap_or(1), limit);
    let mut records = Vec::new();
    loop {
        let query = lookup(next);
        let page = reader.page(query, u16::try_from(left).unwrap_or(u16::MAX), &mut records)?;
        if next == from.unwrap_or(1) {
            check_first_page(query, from, &page, records.len())?;
        } else if page.gone_below {
            // The next record left retention between two pages.
            return Err(QueryError::Gone { from: page.from }.into());
        }
        print(&records, json)?;
        left -= records.len() as u64;
        records.clear();
        if !page.more || left == 0 {
            return Ok(());
        }
        next = page.next;
    }
}

/// Checks that the first page answers the query, and explains why if it does not.
fn check_first_page(lookup: Lookup, from: Option<u64>, page: &Page, records: usize) -> Result<(), Error> {
    let (what, of) = match lookup {
        Lookup::Participant(id, _) => ("sequence number", format!("participant {id}")),
        _ => ("order number", "the order".to_owned()),
    };
    if let (true, Some(asked)) = (page.gone_below, from) {
        let from = page.from;
        return Err(Error::no(format!(
            "--from {asked}: past retention: {of} can be had from {what} {from} on; ask with --from {from}"
        )));
    }
    if page.gone_below {
        note_begin(page.from, what);
    }
    if records > 0 {
        return Ok(());
    }
    match (lookup, from) {
        (Lookup::Participant(id, _), _) if page.next == 1 => {
            Err(Error::no(format!("participant {id} is unknown: nothing of it has been ordered yet")))
        }
        (_, Some(asked)) if asked > page.next => {
            let last = page.next - 1;
            Err(Error::no(format!("--from {asked}: {of} has come to {what} {last}; the next is {}", page.next)))
        }
        _ => Ok(()),
    }
}

fn follow(from: Option<u64>, limit: u64, at: &At) -> Result<(), Error> {
    let stop = Interrupt::catch()?;
    let mut reader = at.reader()?;
    let mut left = limit;
    let mut records = Vec::new();
    let mut begun = from;
    let mut subscription = reader.follow(from.map(OrderNo::new))?;
    while left > 0 && !stop.is_set() {
        match subscription.poll(&mut records) {
            Err(QueryError::Gone { from }) => {
                let next = subscription.next();
                return Err(Error::no(format!(
                    "order numbers {next}..{} are past retention; go on with --from {from}",
                    from - 1
                )));
            }
            polled => polled?,
        }
        if let (None, Some(first)) = (begun, records.first()) {
            begun = Some(first.order.get());
            note_begin(first.order.get(), "order number");
        }
        records.truncate(usize::try_from(left).unwrap_or(usize::MAX));
        if !records.is_empty() {
            print(&records, at.json)?;
            left -= records.len() as u64;
            records.clear();
        }
    }
    Ok(())
}

/// Warns if earlier records are past retention.
fn note_begin(from: u64, what: &str) {
    if from > 1 {
        out::note(format_args!("ordain: {what}s below {from} are past retention"));
    }
}

/// Prints all records in one write, so that the reader of a pipe wakes only once.
fn print(records: &[Record], json: bool) -> Result<(), Error> {
    if records.is_empty() {
        return Ok(());
    }
    let mut text = Vec::with_capacity(records.len() * 128);
    for record in records {
        if json {
            record.write_to(&mut text);
        } else {
            let parts: Vec<String> = record.parts.iter().map(|(id, seq)| format!("{id}:{seq}")).collect();
            let line = format!("{:>10}  {}  {}  {}\n", record.order, record.ts, record.tx, parts.join(" "));
            text.extend_from_slice(line.as_bytes());
        }
    }
    Ok(out::text(String::from_utf8_lossy(&text))?)
}

/// Exits with 69 if no server can answer in time, with 1 for a refusal, and otherwise as a usage error.
impl From<QueryError> for Error {
    fn from(error: QueryError) -> Self {
        let status = match &error {
            QueryError::Unreachable | QueryError::NotMember(_) | QueryError::Overloaded(_) => Status::Unreachable,
            QueryError::Refused(_, Refusal::Malformed) => Status::Permission,
            QueryError::Gone { .. } | QueryError::InstanceChanged(_) | QueryError::Refused(..) => Status::No,
            QueryError::Version { .. } | QueryError::Name(_) => Status::Usage,
            QueryError::Io(source) => return Self::io("socket", source),
        };
        Self::new(status, error)
    }
}
