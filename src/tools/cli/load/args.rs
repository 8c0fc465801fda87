//! The flags of `ordain load`, and their parsers.

use std::path::PathBuf;
use std::str::FromStr;

use ordain_client::sans_io::Choice;
use ordain_engine::path::Path;
use ordain_os::net::Coalesce;
use ordain_types::duration::exact;
use ordain_types::{LONG_DATA_MAX, NodeId, PARTICIPANTS_MAX, Span};
use ordain_wire::data::votes::FIRST_SEQUENCE;
use ordain_workload::load::report::seconds;
use ordain_workload::load::workload::{BUILT_IN_MAX, Shape, Workload};
use ordain_workload::load::{Arrival, Skew};

use super::results::STEP_REQUESTS_MIN;
use super::targets::{Share, Targets};
use crate::error::Error;
use crate::flags::expected::Expected;
use crate::flags::{Ids, Target, ids, number, rate, server_id, span};

const EXAMPLES: &str = "Examples:
  ordain load --config d/ordain.toml --rate 10000 --duration 30s --hist run.hlog
  ordain load --config d/ordain.toml --rate 10000 --target-p99 5ms --target-ordered 99.9%
  ordain load --config d/ordain.toml --workload subscribers --rate max --target-p99 5ms --duration 60s
  ordain load --config d/ordain.toml --rate 5k,10k,20k,40k --report capacity.html
  ordain load --config d/ordain.toml --service 7 --data-from calls.txt --rate 500 --json

A load test writes real transactions. They use up positions in the global order, and make the servers discard older \
transactions sooner.

Latency is measured from the time a request was scheduled to be sent, so stalls are included. A refused or unanswered \
request is `lost`, and counts as slower than any answered request.

docs/operate/performance.md explains how to run a test, and docs/operate/histograms.md explains the report. \
docs/reference/commands.md has the exact rules for targets, and the JSON fields.

Exit status: 1 if an order number was assigned twice, all requests were refused, a target was missed, or the run was \
interrupted; 69 if no request was answered; 77 if the key is missing a permission that the workload needs.";

/// What `ordain load` takes.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    pub(super) target: Target,
    #[command(flatten)]
    pub(super) expected: Expected,
    /// Requests per second; several rates, for a capacity curve; or `max` to find the highest rate that meets the
    /// targets
    #[arg(long, value_name = "R[,R...]|max")]
    pub(super) rate: Rate,
    /// The ceiling for --rate max: the search never offers a higher rate
    #[arg(long, value_name = "R", value_parser = one_rate)]
    pub(super) max_rate: Option<f64>,
    /// How long to measure each rate; with --rate max, how long the whole search takes
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = span)]
    pub(super) duration: Span,
    /// How long to send at the same rate before measuring
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = span)]
    pub(super) warmup: Span,
    /// Run a production-like workload, with 256-byte payloads and 4 test participants. With
    /// `subscribers`, two participants read and acknowledge each transaction. With `calls`, one participant reads the
    /// transaction and returns a result. With `sends`, the transactions are not read
    #[arg(long, value_name = "subscribers|calls|sends", value_parser = workload)]
    workload: Option<Workload>,
    /// Send calls to your own service, which will really apply them. If you list several participant ids, each call
    /// goes to all of them, and the first participant returns the result
    #[arg(long, value_name = "ID,...", value_parser = service)]
    #[arg(conflicts_with_all = ["participants", "participant_space", "skew", "test_ids"])]
    service: Option<Ids>,
    /// Use each line of this file as a payload, and start over after the last line. For binary payloads, give a
    /// directory: each non-hidden file in it is one payload
    #[arg(long, value_name = "FILE", conflicts_with = "data_bytes")]
    pub(super) data_from: Option<PathBuf>,
    /// The number of client sessions, each with up to 64 requests in flight. Sessions left by earlier runs count
    /// against the servers' session limits until they expire (ledger.session_ttl)
    #[arg(long, value_name = "C", default_value_t = 64, value_parser = |text: &str| number(text, 1..=1_u32 << 20))]
    pub(super) clients: u32,
    /// How many participants each transaction has [default: 1..3, or the workload's]
    #[arg(long, value_name = "LO..HI")]
    participants: Option<Range>,
    /// How many different participant ids to draw from [default: 1000, or the workload's]
    #[arg(long, value_name = "N", value_parser = |text: &str| number(text, 1..=1_u32 << 24))]
    participant_space: Option<u32>,
    /// Use the participant ids that are reserved for tests, from 4200000001 on, whatever the configuration says. They
    /// are the default; to send to real participants from 1 on, pass `--set load.test_ids=false`
    #[arg(long)]
    pub(super) test_ids: bool,
    /// How participants are chosen: uniformly, or skewed so that the k-th participant has the weight 1 / k^S
    #[arg(long, value_name = "uniform|zipf:S", default_value = "uniform", value_parser = skew)]
    pub(super) skew: Skew,
    /// How many earlier transactions each answer lists per participant [default: 4, or 0 with a
    /// workload]
    #[arg(long, value_name = "H", value_parser = |text: &str| number(text, 0..=16_u8))]
    history: Option<u8>,
    /// Payload size in bytes, up to the servers' write.data_max (at most 64,000) [default: 0, or 256 with a workload]
    #[arg(long, value_name = "N", value_parser = |text: &str| number(text, 0..=LONG_DATA_MAX))]
    data_bytes: Option<usize>,
    /// Keep the transactions in the order in which they are sent. This uses one session, with as many requests in
    /// flight as all --clients together
    #[arg(long)]
    pub(super) in_order: bool,
    /// The server to send to, or `spread` to use all servers. Retries may go to a different server
    #[arg(long, value_name = "N|spread", default_value = "spread", value_parser = choice)]
    pub(super) server: Choice,
    /// The maximum number of requests in one datagram, or `auto` for as many as fit
    #[arg(long, value_name = "K|auto", default_value = "auto", value_parser = per_datagram)]
    pub(super) per_datagram: PerDatagram,
    /// When to let the kernel batch datagrams (GSO, GRO): when sending and receiving, only when sending, or never
    #[arg(long, value_name = "both|send|off", default_value = "both", value_parser = offload)]
    pub(super) offload: Coalesce,
    /// The load generator's network I/O backend, like engine.path for a server. To use af_xdp, run as root or with the
    /// Linux capabilities for AF_XDP
    #[arg(long, value_name = "auto|io_uring|plain|af_xdp", default_value = "auto", value_parser = path)]
    pub(super) path: Path,
    /// Busy-poll instead of sleeping; this uses a full CPU core
    #[arg(long)]
    pub(super) spin: bool,
    /// The distribution of the requests' start times
    #[arg(long, value_name = "poisson|uniform", default_value = "poisson", value_parser = arrival)]
    pub(super) arrival: Arrival,
    /// How long to wait for a request's answer. With a workload, the timeout also covers the wait for the subscribers
    /// or the call's result
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = span)]
    pub(super) timeout: Span,
    /// Write a latency histogram for each second, in the HdrHistogram log format
    #[arg(long, value_name = "FILE")]
    pub(super) hist: Option<PathBuf>,
    /// Write one JSON line for each request, for `ordain verify`
    #[arg(long, value_name = "FILE")]
    pub(super) trace: Option<PathBuf>,
    /// Write a self-contained HTML page with the results, charts, settings and hardware details
    #[arg(long, value_name = "FILE.html")]
    pub(super) report: Option<PathBuf>,
    /// Draw latency against rate as an SVG picture. This needs a list of rates, or --rate max
    #[arg(long, value_name = "FILE.svg")]
    pub(super) plot: Option<PathBuf>,
    /// Fail if the p99 latency is above this; lost requests count as the slowest [default with --rate max, unless
    /// --target-p999 is given: 10ms]
    #[arg(long, value_name = "TIME", value_parser = span)]
    target_p99: Option<Span>,
    /// Fail if the p99.9 latency is above this
    #[arg(long, alias = "target-p99.9", value_name = "TIME", value_parser = span)]
    target_p999: Option<Span>,
    /// Fail unless at least this share of the requests is ordered, such as 99.9%. Without this flag, --target-p99 still
    /// fails a run if any request is unanswered or more than 1% are refused [default with --rate max: 100%]
    #[arg(long, value_name = "PERCENT")]
    target_ordered: Option<Share>,
    /// The random seed. Runs with the same seed use the same request start times and participants. Sessions and
    /// transaction ids are new in every run
    #[arg(long, value_name = "S", value_parser = |text: &str| number(text, 0..=u64::MAX))]
    pub(super) seed: Option<u64>,
    /// Print one JSON object
    #[arg(long)]
    pub(super) json: bool,
}

impl Args {
    pub(super) fn targets(&self) -> Targets {
        let duration = (self.rate != Rate::Max).then_some(self.duration);
        Targets::new(self.target_p99, self.target_p999, self.target_ordered, duration)
    }

    /// Whether the capacity curve is drawn, if there is more than one rate.
    pub(super) const fn wants_curve(&self) -> bool {
        self.report.is_some() || self.plot.is_some()
    }

    /// Checks that the other flags suit the kind of `--rate`.
    pub(super) fn check_rate(&self) -> Result<(), Error> {
        if self.max_rate.is_some() && self.rate != Rate::Max {
            return Err(Error::usage("--max-rate limits a search; use it with --rate max, or leave it out"));
        }
        if self.plot.is_some() && matches!(self.rate, Rate::PerSecond(_)) {
            return Err(Error::usage(
                "--plot draws latency against rate, so it needs several rates, such as --rate 5k,10k,20k, or --rate \
                 max. To plot a run at one rate, record it with --hist, and use `ordain hist plot`",
            ));
        }
        if let Rate::List(rates) = &self.rate {
            check_lowest_rate(rates[0], self.duration)?;
        }
        Ok(())
    }

    /// The workload that the flags ask for, if any.
    pub(super) fn workload(&self) -> Result<Option<Workload>, Error> {
        let Some(Ids(ids)) = &self.service else { return Ok(self.workload.clone()) };
        if let Some(other) = self.workload.as_ref().filter(|workload| **workload != Workload::Calls) {
            return Err(Error::usage(format!("--service sends its own calls; leave out --workload {}", other.name())));
        }
        if self.data_from.is_none() && self.data_bytes.is_none() {
            return Err(Error::usage(
                "--service needs payloads that your service understands; give --data-from FILE, with one call per line",
            ));
        }
        Ok(Some(Workload::Service(ids.iter().copied().map(NodeId::new).collect())))
    }

    /// The transactions of that workload, as far as no flag says otherwise.
    pub(super) fn shape(&self, workload: Option<&Workload>) -> Result<Shape, Error> {
        let mut shape = workload.map_or(Shape::BARE, Workload::shape);
        shape.participants = self.participants.map_or(shape.participants, |range| (range.least, range.most));
        shape.depth = self.history.unwrap_or(shape.depth);
        shape.data_bytes = self.data_bytes.unwrap_or(shape.data_bytes);
        // A transaction's participants are distinct, so there must be enough ids for the largest transaction.
        let most = u32::try_from(shape.participants.1).unwrap_or(u32::MAX);
        let space = self.participant_space.unwrap_or(shape.participant_space.max(most));
        if space < most {
            return Err(Error::usage(format!(
                "--participant-space {space} is too small, because one transaction may have {most} participants; raise \
                 it to at least {most}"
            )));
        }
        if space > BUILT_IN_MAX && workload.is_some_and(Workload::is_built_in) {
            return Err(Error::usage(format!(
                "--participant-space {space} is too large, because this workload can run at most {BUILT_IN_MAX} \
                 participants. To test with more, run several load tests, each with its own key, because each key \
                 gets different participant ids"
            )));
        }
        shape.participant_space = space;
        Ok(shape)
    }
}

/// Checks that the first step of a list has enough requests to say anything about its rate.
fn check_lowest_rate(rate: f64, duration: Span) -> Result<(), Error> {
    let needed_s = STEP_REQUESTS_MIN / rate;
    if seconds(duration) >= needed_s {
        return Ok(());
    }
    Err(Error::usage(format!(
        "--duration {} is too short for the rate {rate}, because each rate of a list needs at least \
         {STEP_REQUESTS_MIN} requests; give --duration {}s or more, or use higher rates",
        exact(duration),
        needed_s.ceil()
    )))
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Rate {
    PerSecond(f64),
    /// At least two rates, in rising order.
    List(Vec<f64>),
    Max,
}

/// The most rates in a list.
const RATES_MAX: usize = 100;

impl FromStr for Rate {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        if text == "max" {
            return Ok(Self::Max);
        }
        let words: Vec<&str> = text.split(',').collect();
        if has_thousands_separators(&words) {
            return Err(format!("a comma separates rates; for one rate, write {}", words.concat()));
        }
        let rates: Result<Vec<f64>, String> = words.into_iter().map(one_rate).collect();
        let mut rates = rates.map_err(|allowed| format!("{allowed}, a list of such rates with commas, or max"))?;
        // An overload may leave a backlog, which must not spoil the measurement of a lower rate.
        rates.sort_by(f64::total_cmp);
        rates.dedup();
        match rates[..] {
            [only] => Ok(Self::PerSecond(only)),
            _ if rates.len() > RATES_MAX => Err(format!("allowed: at most {RATES_MAX} rates")),
            _ => Ok(Self::List(rates)),
        }
    }
}

/// Whether these words between commas are more likely one number, such as `20,000` or `1,500`, than a list.
fn has_thousands_separators(words: &[&str]) -> bool {
    let is_group = |word: &&str| word.len() == 3 && word.bytes().all(|byte| byte.is_ascii_digit());
    let [first, groups @ ..] = words else { return false };
    let is_odd_list = (first.len() == 1 && groups.len() == 1) || groups.iter().any(|group| group.starts_with('0'));
    groups.iter().all(is_group) && is_odd_list
}

fn one_rate(text: &str) -> Result<f64, String> {
    rate(text, 0.01, 100e6)
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Range {
    pub(super) least: usize,
    pub(super) most: usize,
}

impl FromStr for Range {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let (low, high) = text.split_once("..").or_else(|| text.split_once('-')).unwrap_or((text, text));
        let bound = |text: &str| text.parse::<usize>().ok().filter(|n| (1..=PARTICIPANTS_MAX).contains(n));
        match (bound(low), bound(high)) {
            (Some(least), Some(most)) if least <= most => Ok(Self { least, most }),
            _ => Err(format!("allowed: LO..HI with 1 <= LO <= HI <= {PARTICIPANTS_MAX}, or one number")),
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct PerDatagram(pub(super) usize);

fn per_datagram(text: &str) -> Result<PerDatagram, String> {
    let count = if text == "auto" { Some(usize::MAX) } else { text.parse().ok().filter(|count| *count > 0) };
    count.map(PerDatagram).ok_or_else(|| "allowed: auto, or a number from 1".to_owned())
}

fn workload(text: &str) -> Result<Workload, String> {
    Workload::named(text).ok_or_else(|| "allowed: subscribers, calls, sends".to_owned())
}

fn service(text: &str) -> Result<Ids, String> {
    let Ids(ids) = ids(text, &(0..=FIRST_SEQUENCE.get() - 1), PARTICIPANTS_MAX)?;
    match ids.iter().enumerate().find(|(index, id)| ids[..*index].contains(id)) {
        Some((_, id)) => Err(format!("{id} is given twice; give each id once")),
        None => Ok(Ids(ids)),
    }
}

fn skew(text: &str) -> Result<Skew, String> {
    let exponent = text.strip_prefix("zipf:").and_then(|exponent| exponent.parse::<f64>().ok());
    match exponent.filter(|exponent| (0.0..=10.0).contains(exponent)) {
        Some(exponent) => Ok(Skew::Zipf(exponent)),
        None if text == "uniform" => Ok(Skew::Uniform),
        None => Err("allowed: uniform, or zipf:S with S from 0 to 10".to_owned()),
    }
}

fn choice(text: &str) -> Result<Choice, String> {
    match server_id(text) {
        Ok(server) => Ok(Choice::Server(server)),
        Err(_) if text == "spread" => Ok(Choice::Spread),
        Err(_) => Err("allowed: spread, or a server's id from 1 to 7".to_owned()),
    }
}

fn offload(text: &str) -> Result<Coalesce, String> {
    match text {
        "both" => Ok(Coalesce::Both),
        "send" => Ok(Coalesce::Send),
        "off" => Ok(Coalesce::Off),
        _ => Err("allowed: both, send, off".to_owned()),
    }
}

fn path(text: &str) -> Result<Path, String> {
    Path::ALL
        .into_iter()
        .find(|path| path.name() == text)
        .ok_or_else(|| "allowed: auto, io_uring, plain, af_xdp".to_owned())
}

fn arrival(text: &str) -> Result<Arrival, String> {
    match text {
        "poisson" => Ok(Arrival::Poisson),
        "uniform" => Ok(Arrival::Uniform),
        _ => Err("allowed: poisson, uniform".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_read_and_their_mistakes_named() {
        assert!(matches!(Rate::from_str("20_000"), Ok(Rate::PerSecond(rate)) if (rate - 20_000.0).abs() < 1e-9));
        assert!(matches!(Rate::from_str("max"), Ok(Rate::Max)) && Rate::from_str("-1").is_err());
        assert_eq!(Rate::from_str("2k, 500,100,500"), Ok(Rate::List(vec![100.0, 500.0, 2_000.0])));
        assert_eq!(Rate::from_str("100,200"), Ok(Rate::List(vec![100.0, 200.0])));
        assert!(["20,000", "1,500"].iter().all(|text| Rate::from_str(text).unwrap_err().contains("for one rate")));
        assert!(["5,", ",", "5,max"].iter().all(|text| Rate::from_str(text).is_err()));
        assert!(
            matches!(Range::from_str("1..64"), Ok(Range { least: 1, most: 64 }))
                && matches!(Range::from_str("3"), Ok(Range { least: 3, most: 3 }))
        );
        assert!(
            Range::from_str("2..1").is_err() && Range::from_str("1..65").is_err() && Range::from_str("0..1").is_err()
        );
        assert_eq!(skew("zipf:0.9"), Ok(Skew::Zipf(0.9)));
        assert!(skew("zipf:x").is_err() && skew("normal").is_err());
        assert_eq!(choice("spread"), Ok(Choice::Spread));
        assert!(choice("0").is_err() && choice("8").is_err() && choice("2").is_ok());
        assert!(per_datagram("0").is_err() && per_datagram("auto").is_ok());
    }

    #[test]
    fn a_list_is_refused_if_its_lowest_rate_has_too_few_requests() {
        let error = check_lowest_rate(0.4, Span::millis(500)).unwrap_err().to_string();
        assert!(error.contains("give --duration 25s or more"), "{error}");
        assert!(check_lowest_rate(0.4, Span::secs(25)).is_ok());
        assert!(check_lowest_rate(100.0, Span::millis(100)).is_ok());
    }
}
