//! `ordain call`: send one transaction to a service, and print its result.
//!
//! **Not here**: its flags and errors, which are those of [`super::order`].

use std::process::ExitCode;
use std::sync::OnceLock;

use ordain_client::OutcomeError;
use ordain_client::tx_host::{Ask, CallError, Options};
use ordain_os::poll::interruptible;
use ordain_types::hex::Hex;
use ordain_types::{NodeId, TxId};

use crate::error::{Error, Status};
use crate::order::{Request, Token, explained, with_retry, without_outcome};
use crate::out;
use crate::signals::Interrupt;

const EXAMPLES: &str = "Examples:
  ordain call --config d/ordain.toml --participants 4200000001 --data 'add apples 5'
  ordain call --config d/ordain.toml --participants 4200000001,4200000002 --data 'move 5 from a to b' --json

The command prints the first participant's result. If the call times out or you press Ctrl-C, it prints a command that \
you can run to retry the call. The retry returns the same result, and a service never applies the call twice.

Exit status: 0 the result was printed; 1 the call was refused, was declined by the service, or failed; 69 timed out; \
77 permission denied for this key.";

/// What `ordain call` takes.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    #[command(flatten)]
    request: Request,
    /// Print one JSON object: the transaction's id, and the result in hexadecimal and as text, or the error
    #[arg(long)]
    json: bool,
}

/// Makes the call, and prints its result.
pub(crate) fn run(Args { request, json }: &Args) -> Result<ExitCode, Error> {
    let (tx, ids, data) = request.transaction()?;
    let result = call(request, tx, &ids, &data);
    if *json && let Err(error) = &result {
        out::line(serde_json::json!({"tx": tx.to_string(), "error": error.to_string()}))?;
    }
    let result = result?;
    let text = str::from_utf8(&result).ok();
    if *json {
        let hex = Hex(&result).to_string();
        out::line(serde_json::json!({"tx": tx.to_string(), "hex": hex, "text": text}))?;
    } else {
        // A result is another program's, and must not steer the terminal.
        let is_unprintable = |character: char| character.is_control() && !matches!(character, '\n' | '\t');
        match text.filter(|text| !text.contains(is_unprintable)) {
            Some(text) => out::line(text)?,
            None => out::line(result.escape_ascii())?,
        }
    }
    Ok(Status::Done.into())
}

fn call(request: &Request, tx: TxId, ids: &[NodeId], data: &[u8]) -> Result<Vec<u8>, Error> {
    // `interruptible` takes a plain function, which can reach the signals only through a static.
    static SIGNALS: OnceLock<Interrupt> = OnceLock::new();
    let options =
        Options { in_flight_max: 1, instance: request.instance(), timeout: request.timeout, ..Options::default() };
    let (connector, _) = request.target.connector()?;
    let connected = connector.connect(options);
    let mut client = connected.map_err(|error| explained(error.into(), request, tx, None))?;
    let value = match request.token() {
        Some(token) => token,
        None => client.retry_token()?,
    };
    let token = Token { value, is_needed: false };
    let interrupt = Interrupt::catch()?;
    SIGNALS.get_or_init(|| interrupt);
    let is_interrupted = || SIGNALS.get().is_some_and(Interrupt::is_set);
    let ask = Ask { tx, participants: ids, depth: 0, user: 0 };
    let sent = interruptible(is_interrupted, || client.call_ask(&ask, data, Some(value)));
    // With one participant it is clear who has declined.
    let declined_by = sent.as_ref().ok().and_then(|sent| sent.declined_by).filter(|_| ids.len() > 1);
    sent.map_err(CallError::Send).and_then(|sent| sent.into_result()).map_err(|error| match error {
        _ if is_interrupted() => Error::unreachable(with_retry(
            "interrupted, but the transaction may still be applied. To get its result without applying it twice, run",
            request,
            tx,
            token,
        )),
        CallError::Send(error) => explained(error, request, tx, Some(token)),
        CallError::Outcome(OutcomeError::Declined(text)) if let Some(shard) = declined_by => {
            Error::no(format!("the call was declined by participant {shard}: {text}"))
        }
        CallError::Outcome(error) => without_outcome(error, request, tx, token),
        _ => Error::no(error),
    })
}
