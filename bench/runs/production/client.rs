//! The clients of the benchmark `production`: a sender and four participants, on the public library alone.
//!
//! This file is also built against older releases, so it uses only what `8ceff1d` has.
//! **How.** For each line of input, the sender works for that many milliseconds and waits until all is finished. It then
//! prints the number of transactions, their nanoseconds, and the median nanoseconds to the answer and to a subscriber.
use std::error::Error;
use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;

use nix::poll::{PollFd, PollFlags, poll};
use nix::time::ClockId;
use ordain::{Ask, Bookmark, Client, Connector, Identity, NodeId, Options, Outcomes, Span, TxId};

type Failure = Box<dyn Error + Send + Sync>;

/// The name under which the benchmarks' program runs this.
pub(crate) const NAME: &str = "production-client";
pub(crate) const PARTICIPANTS: u32 = 4;
pub(crate) const DATA_BYTES: usize = 256;
const NO_WAIT: Span = Span::new(0);
const TIMEOUT: Span = Span::secs(30);

/// What the participants have read, and whether they are to end.
static READ: AtomicU64 = AtomicU64::new(0);
static ENDS: AtomicBool = AtomicBool::new(false);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// Each transaction names two participants, and nobody reads.
    Sends,
    /// Both read and acknowledge it.
    Subscribers,
    /// It names one, which also gives an outcome.
    Calls,
    /// As `Subscribers`, one transaction a millisecond.
    Light,
}

fn now_ns() -> u64 {
    let now = ClockId::CLOCK_MONOTONIC.now().map(std::time::Duration::from).unwrap_or_default();
    u64::try_from(now.as_nanos()).unwrap_or(0)
}

fn wait<'a>(sockets: impl Iterator<Item = BorrowedFd<'a>>, millis: u8) {
    let mut sockets: Vec<_> = sockets.map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
    // A signal only ends the wait early.
    poll(&mut sockets, millis).ok();
}

fn median(mut times: Vec<u64>) -> u64 {
    times.sort_unstable();
    times.get(times.len() / 2).copied().unwrap_or(0)
}

/// The arguments are the servers, a key file and the mode.
pub(crate) fn run(arguments: &[String]) -> Result<(), Failure> {
    let [servers, key, mode] = arguments else { return Err("give the servers, a key file and the mode".into()) };
    let modes =
        [("sends", Mode::Sends), ("subscribers", Mode::Subscribers), ("calls", Mode::Calls), ("light", Mode::Light)];
    let mode = modes.into_iter().find(|(name, _)| name == mode).ok_or("there is no such mode")?.1;
    let cluster = Connector::new(servers, &Identity::read(key.as_ref())?)?;
    let (delays, delivered) = mpsc::channel();
    thread::scope(|scope| {
        let participants = thread::Builder::new().name("participants".to_owned()).spawn_scoped(scope, || {
            let ended = if mode == Mode::Sends { Ok(()) } else { participate(&cluster, mode, &delays) };
            ended.inspect_err(|_| ENDS.store(true, Relaxed))
        })?;
        let sent = send(&cluster, mode, &delivered);
        ENDS.store(true, Relaxed);
        participants.join().map_err(|_| "the participants panicked")?.and(sent)
    })
}

fn participate(cluster: &Connector, mode: Mode, delays: &Sender<u64>) -> Result<(), Failure> {
    let open = |id| {
        let responder = (mode == Mode::Calls).then(|| cluster.outcomes(Some(id))).transpose()?;
        Ok((cluster.subscribe(Some(id), Bookmark::START)?, responder))
    };
    let mut all = (1..=PARTICIPANTS).map(NodeId::new).map(open).collect::<Result<Vec<_>, Failure>>()?;
    while !ENDS.load(Relaxed) {
        let mut read = 0;
        for (feed, responder) in &mut all {
            let batch = feed.next_batch(4_096, NO_WAIT)?;
            for tx in batch.iter() {
                let data = tx.data.strip_prefix(&tx.tx.bytes()).filter(|_| tx.data.len() == DATA_BYTES);
                let sent_at = u64::from_le_bytes(*data.and_then(<[u8]>::first_chunk).ok_or("the data is another's")?);
                if mode == Mode::Light {
                    delays.send(now_ns() - sent_at)?;
                }
            }
            if let Some(responder) = responder {
                let tickets: Vec<_> = batch.iter().map(|tx| tx.ticket()).collect();
                responder.give_all(tickets.iter().map(|ticket| (ticket, 0, &[1; 16][..])))?;
                responder.poll(NO_WAIT)?;
                while responder.next_question()?.is_some() {}
            }
            feed.acknowledge(batch.bookmark())?;
            read += batch.len() as u64;
        }
        READ.fetch_add(read, Relaxed);
        if read == 0 {
            let responders = all.iter().filter_map(|(_, responder)| responder.as_ref().map(Outcomes::as_fd));
            wait(all.iter().map(|(feed, _)| feed.as_fd()).chain(responders), 1);
        }
    }
    Ok(())
}

struct TxHost {
    mode: Mode,
    client: Client,
    asker: Option<Outcomes>,
    first_id: u128,
    data: [u8; DATA_BYTES],
    sent: u64,
    placed: u64,
    outcomes: u64,
}

fn send(cluster: &Connector, mode: Mode, delivered: &Receiver<u64>) -> Result<(), Failure> {
    let in_flight_max = if mode == Mode::Calls { 4_096 } else { 8_192 };
    let options = Options { in_flight_max, participants_max: 2, timeout: TIMEOUT, ..Options::default() };
    let client = cluster.connect(options)?;
    let asker = (mode == Mode::Calls).then(|| cluster.outcomes(None)).transpose()?;
    let first_id = u128::from_le_bytes(TxId::random()?.bytes());
    let data = [0x5a; DATA_BYTES];
    let mut host = TxHost { mode, client, asker, first_id, data, sent: 0, placed: 0, outcomes: 0 };
    let window = match mode {
        Mode::Light => 1,
        // Subscribers may be one window behind.
        Mode::Subscribers => 2 * in_flight_max as u64,
        Mode::Sends | Mode::Calls => in_flight_max as u64,
    };
    for line in io::stdin().lines() {
        let began = now_ns();
        let before = host.sent;
        let mut answers = Vec::new();
        let end = began + line?.parse::<u64>()? * 1_000_000;
        while now_ns() < end || host.finished() < host.sent {
            if ENDS.load(Relaxed) || now_ns() > end + TIMEOUT.get() {
                return Err("the participants have not read all".into());
            }
            let start = now_ns();
            let sent_before = host.sent;
            while start < end && host.sent - host.finished() < window {
                let is_taken = host.submit(start);
                if !is_taken {
                    break;
                }
            }
            host.collect()?;
            if mode == Mode::Light {
                while host.placed < host.sent {
                    host.collect()?;
                }
                // Nothing is sent while the subscribers are behind, and such a turn has no answer to time.
                if host.sent > sent_before {
                    answers.push(now_ns() - start);
                }
                thread::park_timeout(std::time::Duration::from_nanos((start + 1_000_000).saturating_sub(now_ns())));
            }
        }
        let count = host.sent - before;
        let took = now_ns() - began;
        writeln!(io::stdout(), "{count} {took} {} {}", median(answers), median(delivered.try_iter().collect()))?;
    }
    Ok(())
}

impl TxHost {
    fn finished(&self) -> u64 {
        match self.mode {
            Mode::Sends => self.placed,
            Mode::Subscribers | Mode::Light => self.placed.min(READ.load(Relaxed) / 2),
            Mode::Calls => self.outcomes,
        }
    }

    /// Returns whether the client has taken another transaction.
    fn submit(&mut self, now: u64) -> bool {
        let mixed = self.sent.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let [.., low, high] = mixed.to_le_bytes().map(u32::from);
        let ids = [high, high + 1 + low % (PARTICIPANTS - 1)].map(|id| NodeId::new(id % PARTICIPANTS + 1));
        let tx = TxId::new((self.first_id ^ u128::from(mixed)).to_le_bytes());
        self.data[..16].copy_from_slice(&tx.bytes());
        self.data[16..24].copy_from_slice(&now.to_le_bytes());
        let participants = &ids[..if self.mode == Mode::Calls { 1 } else { 2 }];
        let ask = Ask { tx, participants, depth: 0, user: ids[0].get().into() };
        let is_taken = self.client.try_send(&ask, &self.data).is_ok();
        self.sent += u64::from(is_taken);
        is_taken
    }

    fn collect(&mut self) -> Result<(), Failure> {
        let wait_for_places = if self.asker.is_some() || self.placed == self.sent { NO_WAIT } else { Span::millis(1) };
        if self.client.poll(wait_for_places)? == 0 && wait_for_places == NO_WAIT && self.mode != Mode::Light {
            wait([self.client.as_fd()].into_iter().chain(self.asker.as_ref().map(Outcomes::as_fd)), 1);
        }
        while let Some(sent) = self.client.next_sent() {
            let place = sent.result?;
            self.placed += 1;
            if let Some(asker) = &mut self.asker {
                asker.ask(&place.ticket(), NodeId::new(u32::try_from(sent.user)?), 0, TIMEOUT)?;
            }
        }
        if let Some(asker) = &mut self.asker {
            asker.poll(NO_WAIT)?;
            while let Some((_, outcome)) = asker.next_outcome() {
                outcome?;
                self.outcomes += 1;
            }
        }
        Ok(())
    }
}
