//! `ordain query`: what was ordered: one transaction, a participant's sequence, the stream, also as it grows.
//!
//! **Not here**: the reader ([`ordain_client::query`]), and subscriptions (`client::subscription`).

use std::process::ExitCode;

use ordain_client::connector::Connector;
use ordain_client::query::{QueryError, Reader};
use ordain_client::subscription::{Batch, Position, Subscription, SubscriptionError};
use ordain_os::clock;
use ordain_server::config::units::{self, Measure};
use ordain_types::{NodeId, OrderNo, ParticipantSeq, Refusal, ServerId, Span, Timestamp, TxId};
use ordain_wire::records::{Lookup, Page};

use crate::error::{Error, Status};
use crate::flags::expected::Expected;
use crate::flags::{DATE, Target, check_server, date, number, server_id, span, tx_id};
use crate::out;
use crate::out::transaction::{print_lines, write_line};
use crate::signals::Interrupt;

/// The longest that `--follow` waits before it looks for an interrupt.
const WAIT: Span = Span::millis(50);

const EXAMPLES: &str = "Examples:
  ordain query tx 000102030405060708090a0b0c0d0e0f --config d/ordain.toml
  ordain query participant 7 --from 340 --limit 100 --config d/ordain.toml --json
  ordain query participant 7 --since 2026-12-26T14:03 --config d/ordain.toml
  ordain query participant 7 --follow --config d/ordain.toml
  ordain query stream --follow --config d/ordain.toml --server 2 --json

A transaction's payload is printed last, quoted and escaped. With --json, `data` is the payload in base64, and \
`sender` identifies the client that sent the transaction. Both fields are omitted if there is no payload. Parse the \
timestamp `ts` as a 64-bit integer. It is larger than 2^53, so JavaScript rounds it, and so does jq before version 1.7.

One server may be slightly ahead of another, but their answers never contradict each other.

Exit status: 0 success; 1 the record does not exist or is past retention (the error says where the retained records \
start); 69 timed out.";

/// What `ordain query` takes.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, clap::Subcommand)]
enum What {
    /// Print one transaction's position in the order, and its payload
    #[command(after_help = "Example:\n  ordain query tx 000102030405060708090a0b0c0d0e0f --config d/ordain.toml")]
    Tx {
        /// The transaction's id
        #[arg(value_name = "HEX32", value_parser = tx_id)]
        tx: TxId,
        #[command(flatten)]
        at: At,
    },
    /// Print a participant's transactions, in order
    #[command(
        after_help = "Example:\n  ordain query participant 7 --from 340 --limit 100 --config d/ordain.toml --json"
    )]
    Participant {
        /// The participant's id
        #[arg(value_name = "ID", value_parser = |text: &str| number(text, 0..=u32::MAX))]
        id: u32,
        /// Begin at this sequence number [default: the oldest that is retained]
        #[arg(long, value_name = "SEQ", value_parser = first)]
        from: Option<u64>,
        #[command(flatten)]
        limit: Limit,
        #[command(flatten)]
        at: At,
    },
    /// Print all transactions, in order
    #[command(after_help = "Example:\n  ordain query stream --follow --config d/ordain.toml --server 2 --json")]
    Stream {
        /// Begin at this order number [default: the oldest that is retained]
        #[arg(long, value_name = "ORDER", value_parser = first)]
        from: Option<u64>,
        #[command(flatten)]
        limit: Limit,
        #[command(flatten)]
        at: At,
    },
}

#[derive(Debug, clap::Args)]
struct Limit {
    /// Begin at this time, such as 2026-12-26T14:03:20 (UTC) or 2026-12-26T15:03:20+01:00. A duration, such as 15min,
    /// means that long ago
    #[arg(long, value_name = "TIME", value_parser = since, conflicts_with = "from")]
    since: Option<Timestamp>,
    /// The maximum number of records to print [default: all]
    #[arg(long, value_name = "N", value_parser = |text: &str| number(text, 1..=u64::MAX))]
    limit: Option<u64>,
    /// Keep printing new records as they arrive, up to --limit. The command fails if no server answers within
    /// --timeout
    #[arg(long)]
    follow: bool,
    /// With --follow, print a transaction only after the named standby site has stored it
    #[arg(long, value_name = "NAME", requires = "follow")]
    behind: Option<String>,
}

/// Which server to query, and how to print.
#[derive(Debug, clap::Args)]
struct At {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    expected: Expected,
    /// The server to ask [default: any that answers]
    #[arg(long, value_name = "N", value_parser = server_id)]
    server: Option<ServerId>,
    /// How long to wait for an answer, retries included
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = span)]
    timeout: Span,
    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
}

fn first(text: &str) -> Result<u64, String> {
    number(text, 1..=u64::MAX)
}

fn since(text: &str) -> Result<Timestamp, String> {
    let ago = || Some(Timestamp::new(clock::realtime().get().saturating_sub(units::read(text, Measure::Time).ok()?)));
    date(text).or_else(ago).ok_or_else(|| format!("give {DATE}, or a duration such as 15min"))
}

/// Runs the query and prints the records.
///
/// # Errors
/// Wrong usage, no answer in time (exit 69), or nothing that answers the question (exit 1).
pub fn run(args: &Args) -> Result<ExitCode, Error> {
    match &args.what {
        What::Tx { tx, at } => one(*tx, at)?,
        What::Participant { id, from, limit, at } => Listing::new(Some(NodeId::new(*id)), *from, limit, at).run()?,
        What::Stream { from, limit, at } => Listing::new(None, *from, limit, at).run()?,
    }
    Ok(Status::Done.into())
}

impl At {
    fn reader(&self) -> Result<(Reader, Connector), Error> {
        let (cluster, config) = self.target.connector()?;
        if let Some(server) = self.server {
            check_server(cluster.cluster(), server)?;
        }
        let reader = self.expected.reader(&cluster, config.as_ref(), self.server, self.timeout)?;
        Ok((reader, cluster))
    }
}

fn one(tx: TxId, at: &At) -> Result<(), Error> {
    let (mut reader, _) = at.reader()?;
    let (batch, _) = reader.read(Lookup::Tx(tx), 1)?;
    if batch.is_empty() {
        let text = format!(
            "found no record of transaction {tx}. Either it has not been ordered, or it is past retention in memory. \
             To find out, retry it with the same id"
        );
        return Err(Error::no(text));
    }
    print(&batch, at.json)
}

/// Prints a participant's sequence, or the whole order.
struct Listing<'a> {
    participant: Option<NodeId>,
    /// The number to print next; `None` for the oldest retained.
    next: Option<u64>,
    left: u64,
    since: Option<Timestamp>,
    follows: bool,
    behind: Option<&'a str>,
    at: &'a At,
}

impl<'a> Listing<'a> {
    fn new(participant: Option<NodeId>, next: Option<u64>, limit: &'a Limit, at: &'a At) -> Self {
        Self {
            participant,
            next,
            left: limit.limit.unwrap_or(u64::MAX),
            since: limit.since,
            follows: limit.follow,
            behind: limit.behind.as_deref(),
            at,
        }
    }

    /// Prints what has been ordered. With `--follow` it goes on by subscription.
    fn run(mut self) -> Result<(), Error> {
        if let Some(time) = self.since {
            self.next = Some(self.first_since(time)?);
        }
        if !self.follows {
            let (mut reader, _) = self.at.reader()?;
            return self.list(&mut reader);
        }
        let stop = Interrupt::catch()?;
        let (mut reader, mut cluster) = self.at.reader()?;
        if let Some(standby) = self.behind {
            cluster = cluster.behind(standby).map_err(|error| Error::new(Status::Usage, error))?;
        }
        // The record is not printed. This read finds the instance, and fails like any query if the key lacks a right.
        reader.read(self.lookup(), 1)?;
        // A position names the last transaction that was seen, and the subscription begins after it.
        let last_seen = self.next.map_or(0, |next| next - 1);
        let position = Position::new(reader.instance(), ParticipantSeq::new(last_seen));
        // Without a first number, it is no error that the oldest transactions are past retention.
        let may_skip = self.next.is_none();
        let feed = Subscription::open_with(&cluster, self.participant, position, self.at.server, may_skip)?;
        self.subscribe(feed, &stop)
    }

    /// The number of the first transaction from this time on.
    fn first_since(&self, time: Timestamp) -> Result<u64, Error> {
        let (mut reader, _) = self.at.reader()?;
        match reader.bookmark_before(self.participant, time) {
            Ok(bookmark) => Ok(bookmark.position().seq.get() + 1),
            Err(QueryError::Gone { from }) => Err(Error::no(format!(
                "--since: that time is past retention; to start at the oldest retained record, use --from {from}"
            ))),
            Err(error) => Err(error.into()),
        }
    }

    fn lookup(&self) -> Lookup {
        let from = self.next.unwrap_or(0);
        match self.participant {
            Some(id) => Lookup::Participant(id, ParticipantSeq::new(from)),
            None => Lookup::Order(OrderNo::new(from)),
        }
    }

    const fn what(&self) -> &'static str {
        if self.participant.is_some() { "sequence number" } else { "order number" }
    }

    /// The size of the next batch.
    fn most(&self) -> u16 {
        u16::try_from(self.left).unwrap_or(u16::MAX)
    }

    /// Reads and prints pages until there are no more.
    fn list(&mut self, reader: &mut Reader) -> Result<(), Error> {
        let (mut batch, mut page) = reader.read(self.lookup(), self.most())?;
        check_first_page(self.lookup(), self.next, &page, batch.len())?;
        loop {
            self.print(&batch)?;
            if !page.more || self.left == 0 {
                return Ok(());
            }
            (batch, page) = reader.read(self.lookup(), self.most())?;
            if page.gone_below {
                // The next record left retention between two pages.
                return Err(QueryError::Gone { from: page.from }.into());
            }
        }
    }

    /// Prints what a subscription brings.
    fn subscribe(&mut self, mut feed: Subscription, stop: &Interrupt) -> Result<(), Error> {
        while self.left > 0 && !stop.is_set() {
            match feed.next_batch(self.most().into(), WAIT) {
                Ok(batch) => self.print(&batch)?,
                // `--from` may name a number that is still to come.
                Err(SubscriptionError::PastTheEnd { .. }) => {}
                Err(SubscriptionError::Gone { next, oldest }) => return Err(self.gone(next.get(), oldest.get())),
                Err(error) => return Err(error.into()),
            }
            if feed.silence() >= self.at.timeout {
                let from = self.next.map(|next| format!(" --from {next} and")).unwrap_or_default();
                let why = format!("{}. The servers may also have too many subscribers", QueryError::Unreachable);
                let text = format!("{why}. Continue with{from} a longer --timeout");

                return Err(Error::unreachable(text));
            }
        }
        Ok(())
    }

    fn gone(&self, next: u64, from: u64) -> Error {
        Error::no(format!("{}s {next}..{} are past retention; continue with --from {from}", self.what(), from - 1))
    }

    fn print(&mut self, batch: &Batch) -> Result<(), Error> {
        let Some(first) = batch.iter().next() else { return Ok(()) };
        // The first record shows where retention begins. Without `--follow`, `check_first_page` has told the user.
        if self.next.is_none() && self.follows {
            note_begin(first.seq.get(), self.what());
        }
        self.next = Some(batch.position().seq.get() + 1);
        self.left -= batch.len() as u64;
        print(batch, self.at.json)
    }
}

/// Checks that the first page answers the query, and explains why if it does not.
fn check_first_page(lookup: Lookup, from: Option<u64>, page: &Page, records: usize) -> Result<(), Error> {
    let (what, subject) = match lookup {
        Lookup::Participant(id, _) => ("sequence number", format!("participant {id}")),
        _ => ("order number", "the cluster".to_owned()),
    };
    if page.gone_below
        && let Some(asked) = from
    {
        let from = page.from;
        return Err(Error::no(format!(
            "--from {asked} is past retention. To start at the oldest retained {what} of {subject}, use --from {from}"
        )));
    }
    if page.gone_below {
        note_begin(page.from, what);
        if matches!(lookup, Lookup::Order(_)) {
            out::note(
                "ordain: the servers may still hold older transactions that a participant has not acknowledged. This \
                 command does not show those transactions. To get them, use `ordain backup` or `ordain journal export`",
            );
        }
    }
    if records > 0 {
        return Ok(());
    }
    match (lookup, from) {
        (Lookup::Participant(id, _), _) if page.next == 1 => {
            Err(Error::no(format!("participant {id} is unknown: no transaction has been ordered for it yet")))
        }
        (_, Some(asked)) if asked > page.next => {
            let last = page.next - 1;
            Err(Error::no(format!(
                "--from {asked}: {subject} has only reached {what} {last}. Use --from {} or lower",
                page.next
            )))
        }
        _ => Ok(()),
    }
}

/// Warns if earlier records are past retention.
fn note_begin(from: u64, what: &str) {
    if from > 1 {
        out::note(format_args!("ordain: {what}s below {from} are past retention"));
    }
}

/// Prints all records in one write, so that the reader of a pipe wakes only once.
fn print(batch: &Batch, json: bool) -> Result<(), Error> {
    let mut text = Vec::with_capacity(batch.len() * 128);
    for transaction in batch.iter() {
        write_line(&transaction.view, json, &mut text);
    }
    Ok(print_lines(&text)?)
}

impl From<SubscriptionError> for Error {
    fn from(error: SubscriptionError) -> Self {
        let status = match &error {
            SubscriptionError::OtherInstance { running, .. } => return QueryError::InstanceChanged(*running).into(),
            SubscriptionError::Forbidden | SubscriptionError::MayNotAct | SubscriptionError::StandbyForbidden(_) => {
                Status::Permission
            }
            SubscriptionError::Version(_) | SubscriptionError::Servers(_) | SubscriptionError::Name(_) => Status::Usage,
            SubscriptionError::Io(source) => return Self::io("socket", source),
            _ => Status::No,
        };
        Self::new(status, error)
    }
}

/// Exits with 69 if no server can answer in time, with 1 for a refusal, and otherwise as a usage error.
impl From<QueryError> for Error {
    fn from(error: QueryError) -> Self {
        let status = match &error {
            QueryError::Unreachable | QueryError::NotMember(_) | QueryError::Overloaded(_) => Status::Unreachable,
            // Servers refuse a read as `malformed` if the key lacks the right.
            QueryError::Refused(_, Refusal::Malformed) => Status::Permission,
            QueryError::Gone { .. } | QueryError::InstanceChanged(_) | QueryError::Refused(..) => Status::No,
            QueryError::Version { .. } | QueryError::Name(_) => Status::Usage,
            QueryError::Io(source) => return Self::io("socket", source),
        };
        Self::new(status, error)
    }
}
