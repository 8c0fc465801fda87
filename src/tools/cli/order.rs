//! `ordain order`: have one transaction ordered, and print its place.
//!
//! **Not here**: the client ([`ordain_client::tx_host`]).

use std::ffi::OsString;
use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use ordain_client::retry_token::RetryToken;
use ordain_client::trace::{DataHash, Extra, Line};
use ordain_client::tx_host::{
    Ask, Client, Options, OrderError, Place, Proof, Provisional, SendError, Sent, SubmitError,
};
use ordain_client::{Connector, OutcomeError, seed};
use ordain_os::clock;
use ordain_types::hex::Hex;
use ordain_types::{Cause, DATA_MAX, Instance, LONG_DATA_MAX, NodeId, PARTICIPANTS_MAX, Span, TxId};

use crate::error::{Error, Status};
use crate::flags::expected::Expected;
use crate::flags::{Ids, Target, confirm_wait, id_and_token, ids, instance, number, span};
use crate::out;
use crate::signals::Interrupt;

const EXAMPLES: &str = "Examples:
  ordain order --config d/ordain.toml --participants 4200000001,4200000002
  ordain order --config d/ordain.toml --participants 4200000001,4200000002 --data 'move 5 from a to b'
  ordain order --config d/ordain.toml --participants 4200000001 --data 'add apples 5' --outcome
  ordain order --config d/ordain.toml --participants 4200000001 --history 16 --json
  ordain order --config d/ordain.toml --participants 4200000001 --tx 000102030405060708090a0b0c0d0e0f

If a request times out after it was sent, the transaction may or may not have been ordered. The error then shows a \
retry command that includes --tx and --retry-token, and that never creates a duplicate. If you reuse --tx without \
--retry-token, a late retry can be ordered twice. See docs/reference/retry-tokens.md.

Exit status: 0 the transaction was ordered; 1 the servers refused the request; 2 usage error; 69 the request timed \
out, and the transaction may have been ordered; 77 the key does not have permission.";

/// What `ordain order` takes.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    request: Request,
    /// How many earlier transactions to list for each participant
    #[arg(long, value_name = "DEPTH", default_value_t = 4, value_parser = |text: &str| number(text, 0..=16_u8))]
    history: u8,
    /// Also wait up to --timeout for each participant's result, and print the results. A participant can publish
    /// several results for one transaction, numbered 0 to 255; NUMBER selects one of them [default: 0]
    #[arg(long, value_name = "NUMBER", num_args = 0..=1, default_missing_value = "0")]
    outcome: Option<u8>,
    /// Print a provisional position for the transaction while waiting for its final position. The servers send
    /// provisional positions only with the setting insurance.mode = deadline
    #[arg(long)]
    provisional: bool,
    /// Print the result as one line of JSON, in the format that `ordain verify` reads. With --provisional, any
    /// provisional position is printed first, on a separate line
    #[arg(long)]
    json: bool,
}

/// The flags that `order` and `call` share.
#[derive(Debug, clap::Args)]
pub(crate) struct Request {
    #[command(flatten)]
    pub(crate) target: Target,
    #[command(flatten)]
    pub(crate) expected: Expected,
    /// The transaction's id: one that a program got from `new_id`, or 32 hexadecimal digits, or a UUID
    /// [default: a random id]
    #[arg(long, value_name = "ID", value_parser = id_and_token)]
    tx: Option<(TxId, Option<RetryToken>)>,
    /// Prevent a retry from creating a duplicate transaction; a call to services does not need this. Use the token that
    /// the first attempt printed. If you have lost the token, pass INSTANCE-NUMBER, where INSTANCE is the cluster's
    /// instance id and NUMBER is any order number assigned before the first attempt
    #[arg(long, value_name = "TOKEN", requires = "tx")]
    retry_token: Option<RetryToken>,
    /// The ids of up to 64 participants, such as 1,2,3 or 1-3. Ids range from 0 to 4294967295, but 4200000001 and above
    /// are reserved for tests
    #[arg(long, value_name = "ID,...", num_args = 1.., required = true, value_parser = participants_of)]
    participants: Vec<Ids>,
    /// The payload to deliver to the participants. The server setting write.data_max limits its size, which can never
    /// exceed 64,000 bytes
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    data: Option<OsString>,
    /// Read the payload from a file, or from standard input with `-`
    #[arg(long, value_name = "FILE", conflicts_with = "data")]
    data_file: Option<PathBuf>,
    /// How long to wait for an answer, retries included
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = span)]
    pub(crate) timeout: Span,
}

impl Request {
    /// The transaction's id, participants and data.
    pub(crate) fn transaction(&self) -> Result<(TxId, Vec<NodeId>, Vec<u8>), Error> {
        let random = || TxId::new(((u128::from(seed()) << 64) | u128::from(seed())).to_be_bytes());
        if matches!(self.tx, Some((_, Some(_)))) && self.retry_token.is_some() {
            return Err(Error::usage("--tx: an id from `new_id` contains its retry token; leave out --retry-token"));
        }
        let tx = self.tx.map_or_else(random, |(tx, _)| tx);
        let participants = participants(&Ids::all(&self.participants))?;
        let data = data(self)?;
        Ok((tx, participants, data))
    }

    /// The token of the first attempt, if one was given.
    pub(crate) fn token(&self) -> Option<RetryToken> {
        self.retry_token.or(self.tx?.1)
    }

    /// The instance that the cluster must run.
    pub(crate) fn instance(&self) -> Instance {
        self.expected.instance.or(self.token().map(RetryToken::instance)).unwrap_or(Instance::NONE)
    }
}

/// The token for the command with which the user can retry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Token {
    pub(crate) value: RetryToken,
    /// False for a call, since a service recognizes a repeat by its id alone.
    pub(crate) is_needed: bool,
}

fn participants_of(text: &str) -> Result<Ids, String> {
    // Accept more than the limit here, so that the later error can state the count.
    ids(text, &(0..=u32::MAX), 16 * PARTICIPANTS_MAX)
}

/// Validates the list of participants.
fn participants(ids: &[u32]) -> Result<Vec<NodeId>, Error> {
    if ids.len() > PARTICIPANTS_MAX {
        let count = ids.len();
        return Err(Error::usage(format!(
            "--participants: {count} ids were given, but a transaction can have {PARTICIPANTS_MAX} at most"
        )));
    }
    let twice = (1..ids.len()).find(|at| ids[..*at].contains(&ids[*at]));
    if let Some(at) = twice {
        return Err(Error::usage(format!("--participants: {} is named twice; remove the duplicate", ids[at])));
    }
    Ok(ids.iter().copied().map(NodeId::new).collect())
}

/// The data that the arguments give; empty if they give none.
fn data(args: &Request) -> Result<Vec<u8>, Error> {
    let Some(path) = &args.data_file else {
        let data = args.data.clone().unwrap_or_default().into_encoded_bytes();
        SendError::check(&data).map_err(|error| Error::usage(format!("--data: {error}")))?;
        return Ok(data);
    };
    // The input may be endless, so read only one byte too many.
    let mut data = Vec::new();
    let most = LONG_DATA_MAX as u64 + 1;
    let read = if is_stdin(path) {
        io::stdin().take(most).read_to_end(&mut data)
    } else {
        File::open(path).and_then(|file| file.take(most).read_to_end(&mut data))
    };
    let unreadable = |cause: io::Error| match cause.kind() {
        io::ErrorKind::NotFound => Error::usage(format!("--data-file {}: no such file", path.display())),
        _ => Error::file("--data-file", path, &cause),
    };
    if read.map_err(unreadable)? > LONG_DATA_MAX {
        let path = path.display();
        return Err(Error::usage(format!(
            "--data-file {path}: too long; a payload can be at most {LONG_DATA_MAX} bytes, and no setting can raise \
             this limit"
        )));
    }
    Ok(data)
}

fn is_stdin(path: &Path) -> bool {
    path == Path::new("-")
}

/// Orders the transaction and prints its place.
///
/// # Errors
/// Wrong usage, no answer in time (exit 69), or a refusal (exit 1).
pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let request = &args.request;
    let (tx, ids, data) = request.transaction()?;
    let (connector, config) = request.target.connector()?;
    let provisional = if args.provisional { Provisional::PassOn } else { Provisional::Hold };
    let timeout = request.timeout;
    let confirm_wait = confirm_wait(config.as_ref());
    let instance = request.instance();
    // Report refusals at once: the user can decide whether to try again. But long data is also refused for a moment in
    // a healthy cluster, which puts it in force at the first such request.
    let insist = data.len() > DATA_MAX;
    let options =
        Options { in_flight_max: 1, instance, timeout, confirm_wait, insist, provisional, ..Options::default() };
    let begun = clock::monotonic();
    let ask = Ask { tx, participants: &ids, depth: args.history, user: 0 };
    let (mut client, token) = match connect_and_send(&connector, options, request, &ask, &data) {
        Ok(asked) => asked,
        Err(error) => {
            if args.json {
                // Scripts expect one line even if the request fails.
                let sent_ns = begun.get();
                let done_ns = clock::monotonic().get();
                let line = Line { tx, sent_ns, done_ns, asked: ids, h: args.history, ..Line::default() };
                text_line(&line, &data, None)?;
            }
            return Err(error);
        }
    };
    let failed = |error| explained(error, request, tx, Some(token));
    // Nothing is sent before the first poll. From then on, the user needs the id and the token to retry safely.
    let interrupt = Interrupt::catch()?;
    let done = 'polling: loop {
        if interrupt.is_set() {
            drop(client.drain(Span::default()));
            let text = "interrupted, but the transaction may still be ordered. To retry without ordering it twice, run";
            return Err(Error::unreachable(with_retry(text, request, tx, token)));
        }
        client.poll(Span::millis(100)).map_err(|cause| failed(cause.into()))?;
        while let Some(sent) = client.next_sent() {
            if sent.is_last() {
                break 'polling sent;
            }
            // This place is provisional, and the final one follows.
            print(sent, &ids, &data, args, failed)?;
        }
    };

    let place = done.result.as_ref().ok().cloned();
    instance::warn(client.other_instances());
    print(done, &ids, &data, args, failed)?;
    if instance == Instance::NONE {
        instance::compare(config.as_ref(), client.instance());
    }
    if let Some(place) = place
        && let Some(number) = args.outcome
    {
        print_outcomes(&connector, &place, number, args, token)?;
    }
    Ok(Status::Done.into())
}

/// Submits the transaction to a new client. Returns that client, and the token with which the user can retry.
fn connect_and_send(
    connector: &Connector,
    options: Options,
    request: &Request,
    ask: &Ask<'_>,
    data: &[u8],
) -> Result<(Client, Token), Error> {
    let mut client = connector.connect(options).map_err(|error| explained(error.into(), request, ask.tx, None))?;
    let value = match request.token() {
        Some(token) => token,
        None => client.retry_token()?,
    };
    let token = Token { value, is_needed: true };
    client.try_send_with(value, ask, data).map_err(|error| explained(error, request, ask.tx, Some(token)))?;
    Ok((client, token))
}

fn print(
    done: Sent,
    ids: &[NodeId],
    data: &[u8],
    args: &Args,
    failed: impl Fn(SendError) -> Error,
) -> Result<(), Error> {
    let tx = done.tx;
    let took = done.took();
    let early = done.early.filter(|_| args.provisional);
    if args.json {
        text_line(&done.line(ids), data, done.result.as_ref().err().and_then(SendError::cause))?;
        done.result.map_err(failed)?;
    } else {
        let place = done.result.map_err(failed)?;
        out::text(text(tx, &place, took, early.map(|early| early.proof)))?;
    }
    Ok(())
}

fn print_outcomes(connector: &Connector, place: &Place, number: u8, args: &Args, token: Token) -> Result<(), Error> {
    let failed = |error| without_outcome(error, &args.request, place.tx, token);
    let mut outcomes = connector.outcomes(None).map_err(failed)?;
    let mut failure = None;
    for id in place.parts().map(|part| part.id) {
        let outcome = match outcomes.wait(&place.ticket(), id, number, args.request.timeout) {
            Ok(outcome) => outcome,
            Err(error) => {
                out::note(format_args!("ordain: no result from participant {id}"));
                failure.get_or_insert(error);
                continue;
            }
        };
        if args.json {
            let hex = Hex(&outcome).to_string();
            let text = str::from_utf8(&outcome).ok();
            out::line(serde_json::json!({"participant": id.get(), "number": number, "hex": hex, "text": text}))?;
        } else {
            out::line(format_args!("participant {id:>10}  outcome {}", outcome.escape_ascii()))?;
        }
    }
    match failure {
        Some(error) => Err(failed(error)),
        None => Ok(()),
    }
}

/// Adds the command to retry with, if that can help.
pub(crate) fn without_outcome(error: OutcomeError, args: &Request, tx: TxId, token: Token) -> Error {
    match error {
        _ if error.is_timeout() => Error::unreachable(with_retry(error, args, tx, token)),
        OutcomeError::Forbidden => Error::permission(error),
        _ => Error::no(error),
    }
}

/// Adds what to do next: which flag names the wrong instance, or the command to retry with if the outcome is unknown.
pub(crate) fn explained(error: SendError, args: &Request, tx: TxId, token: Option<Token>) -> Error {
    let error = match error {
        SendError::Order(error) => error,
        SendError::Submit(error) => OrderError::Submit(error),
        SendError::Forbidden => return Error::permission(error),
        undecided @ (SendError::StillUndecided(_) | SendError::TooLongButUndecided { .. }) => {
            // The id may be a random one, which the user learns only from this command.
            let text = match token {
                Some(token) => with_retry(undecided, args, tx, token),
                None => undecided.to_string(),
            };
            return Error::new(Status::Unreachable, text);
        }
        refused => return Error::no(refused),
    };
    match (&error, token) {
        (OrderError::Deadline(_) | OrderError::Io(_), Some(token)) => {
            let text = with_retry(&error, args, tx, token);
            Error::new(Error::from(error).status(), text)
        }
        (&OrderError::InstanceChanged(running) | &OrderError::Submit(SubmitError::InstanceChanged(running)), _) => {
            flag_of_other_instance(args, running).unwrap_or_else(|| error.into())
        }
        _ => error.into(),
    }
}

/// The error that blames `--instance` or `--retry-token` for a change of instance, if one of them can be the cause.
fn flag_of_other_instance(args: &Request, running: Instance) -> Option<Error> {
    if let Some(given) = args.expected.instance.filter(|given| *given != running) {
        return Some(instance::differs(given, running));
    }
    let token = args.token()?;
    Some(Error::no(format!(
        "--retry-token belongs to instance {}, but the cluster runs instance {running}. Either the token is wrong, \
         or the cluster was restored or reset after the token was issued. Check whether the participants received the \
         transaction. If they did not, retry without --retry-token",
        token.instance()
    )))
}

/// An error's text, and the command that repeats the transaction safely.
pub(crate) fn with_retry(error: impl Display, args: &Request, tx: TxId, token: Token) -> String {
    if args.tx.is_some() && args.token().is_none() && token.is_needed {
        out::note(
            "ordain: if this was not your first attempt with this --tx, use the first attempt's --retry-token in the \
             command below. With the token shown below, the servers may miss an earlier attempt and order the \
             transaction twice",
        );
    }
    match &args.data_file {
        Some(path) if is_stdin(path) => out::note("ordain: when you retry, pass the same payload on standard input"),
        // A pipe or a descriptor cannot be read again.
        Some(path) if !path.is_file() || path.starts_with("/dev") => {
            out::note("ordain: when you retry, pass the same payload with --data-file")
        }
        _ => {}
    }
    format!("{error}: {}", retry_command(std::env::args_os(), args, tx, token.value))
}

/// The command as it was typed, with the id and the token if it had none, quoted for a shell.
fn retry_command(typed: impl Iterator<Item = OsString>, args: &Request, tx: TxId, token: RetryToken) -> String {
    let mut words: Vec<String> = typed.map(|word| out::quoted(&word)).collect();
    if args.token().is_none() {
        words.push(format!("--retry-token {token}"));
    }
    if args.tx.is_none() {
        words.push(format!("--tx {tx}"));
    }
    words.join(" ")
}

fn text_line(line: &Line, data: &[u8], cause: Option<Cause>) -> Result<(), Error> {
    let mut text = Vec::new();
    line.write_with(Extra { data: DataHash::of(data), cause }, &mut text);
    Ok(out::text(String::from_utf8_lossy(&text))?)
}

/// A timeout exits with 69, a refusal with 1, and the rest as usage errors.
impl From<OrderError> for Error {
    fn from(error: OrderError) -> Self {
        let status = match &error {
            OrderError::Deadline(_) | OrderError::Unreachable | OrderError::NoQuorum => Status::Unreachable,
            OrderError::NoSession(_) | OrderError::NotMember => Status::Unreachable,
            OrderError::Submit(SubmitError::Full | SubmitError::NoSession) => Status::Unreachable,
            OrderError::Submit(_) | OrderError::Open(_) | OrderError::Version { .. } => Status::Usage,
            OrderError::Malformed(Some(ordain_wire::client::Fault::Monitor)) => Status::Permission,
            OrderError::Io(source) => return Self::io("socket", source),
            _ => Status::No,
        };
        Self::new(status, error)
    }
}

fn text(tx: TxId, place: &Place, took: Span, proof: Option<Proof>) -> String {
    let proof = match proof {
        None => "",
        Some(Proof::Open) => ", provisional",
        Some(Proof::Confirmed) => ", confirmed",
        Some(Proof::Corrected) => ", corrected",
    };
    let mut text = format!(
        "transaction {tx}\nnumber      {}{proof}\ntimestamp   {}\ninstance    {}\ntook        {} us\n",
        place.order,
        place.ts,
        place.instance,
        took.get() / 1_000
    );
    for part in place.parts() {
        text += &format!("participant {:>10}  sequence {:>10}  ", part.id, part.seq);
        text += match (part.history.is_empty(), part.seq.get()) {
            (true, 1) => "(its first transaction)",
            (true, _) => "(no history requested)",
            (false, _) => "after",
        };
        for (order, tx) in part.history {
            text += &format!(" {order}:{tx}");
        }
        text.push('\n');
    }
    text
}
