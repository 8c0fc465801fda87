//! The driver of the Rust client: see harness.py. It takes only the names of errors from the bindings.
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use ordain_binding::ordain::{
    Ask, Batch, Bookmark, Client, Connector, CursorId, Identity, Interrupter, Lookup, NodeId, Options, ParticipantSeq,
    Reader, RetryId, SendError, Span, SubmitError, Subscription, TxId,
};
use ordain_binding::{Error, Result};

const DATA: &[u8] = &[0; 200];
const HOUR: Span = Span::secs(3_600);

#[derive(Default)]
struct Driver {
    client: Option<Client>,
    feed: Option<Subscription>,
    reader: Option<Reader>,
}

fn cluster() -> Result<Connector> {
    let words: Vec<_> = std::env::args().collect();
    Ok(Connector::new(&words[1], &Identity::read(words[2].as_ref())?)?)
}

fn number(word: &str) -> u32 {
    word.parse().expect("a number")
}

fn id(word: &str) -> NodeId {
    NodeId::new(number(word))
}

fn millis(word: &str) -> Span {
    Span::millis(number(word).into())
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    struct Unpark(Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let mut future = std::pin::pin!(future);
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(result) => return result,
            Poll::Pending => thread::park(),
        }
    }
}

fn share(to: NodeId, threads: u32, total: u32) -> Result<u32> {
    let client = cluster()?.async_client(Options::default())?;
    let begun = AtomicU32::new(0);
    let send = || -> Result<u32> {
        let mut sent = 0;
        // Relaxed: only a count.
        while begun.fetch_add(1, Ordering::Relaxed) < total {
            block_on(client.send(TxId::random()?, &[to], DATA))?;
            sent += 1;
        }
        Ok(sent)
    };
    thread::scope(|scope| {
        let all: Vec<_> = (0..threads).map(|_| scope.spawn(send)).collect();
        // The result is the fewest requests that any one thread has sent.
        all.into_iter().try_fold(total, |fewest, one| Ok(fewest.min(one.join().expect("no panic")?)))
    })
}

fn respond(to: NodeId, ticket: &str, word: &str) -> Result<String> {
    let mut outcomes = cluster()?.outcomes(Some(to))?;
    loop {
        outcomes.poll(HOUR)?;
        if outcomes.next_question()?.is_some() {
            outcomes.give(&ticket.parse()?, 0, word.as_bytes())?;
        }
    }
}

fn save(batch: &Batch, folder: &str) -> String {
    for transaction in batch.iter() {
        std::fs::write(format!("{folder}/{}", transaction.seq), transaction.data).expect("a folder");
    }
    batch.len().to_string()
}

impl Driver {
    fn client(&mut self) -> &mut Client {
        self.client.as_mut().expect("a client")
    }

    fn feed(&mut self) -> &mut Subscription {
        self.feed.as_mut().expect("a subscription")
    }

    fn interrupted(&mut self, words: &[&str]) -> Result<String> {
        let stop = Interrupter::new()?;
        thread::scope(|scope| {
            scope.spawn(|| {
                thread::park_timeout(Duration::from_millis(100));
                stop.interrupt();
            });
            stop.watch(|| self.run(words))
        })
    }

    fn submit(&mut self, to: NodeId) -> Result<()> {
        let ask = Ask { tx: TxId::random()?, participants: &[to], depth: 0, user: 0 };
        loop {
            match self.client().try_send(&ask, DATA) {
                Err(SendError::Submit(SubmitError::Full)) => self.client().poll(Span::millis(10))?,
                queued => return Ok(queued.map(drop)?),
            };
        }
    }

    fn run(&mut self, words: &[&str]) -> Result<String> {
        match *words {
            ["connect", ms] => {
                self.client = Some(cluster()?.connect(Options { timeout: millis(ms), ..Options::default() })?)
            }
            ["in-order", ms] => {
                self.client =
                    Some(cluster()?.in_order().connect(Options { timeout: millis(ms), ..Options::default() })?)
            }
            ["resume"] => _ = self.client().resume(),
            ["send", to] => drop(self.client().send(TxId::random()?, &[id(to)], DATA)?),
            ["send-file", to, path] => {
                let data = std::fs::read(path).expect("a file");
                self.client().send(TxId::random()?, &[id(to)], &data)?;
            }
            ["save-next", folder] => return Ok(save(&self.feed().next_batch(1_000, Span::secs(50))?, folder)),
            ["save-query", of, first, folder] => {
                let lookup = Lookup::Participant(id(of), ParticipantSeq::new(number(first).into()));
                let (batch, _) = cluster()?.reader(Span::secs(50))?.read(lookup, 1_000)?;
                return Ok(save(&batch, folder));
            }
            ["new-id"] => return Ok(self.client().new_id()?.to_string()),
            ["send-id", to, stored] => {
                let stored: RetryId = stored.parse().map_err(Error::argument)?;
                return Ok(self.client().send(stored, &[id(to)], DATA)?.order.to_string());
            }
            ["token"] => return Ok(self.client().retry_token()?.to_string()),
            [verb @ ("retry" | "call"), to, token, last] => {
                let tx = TxId::new(u128::from(number(last)).to_be_bytes());
                let token = token.parse().expect("a token");
                if verb.starts_with("retry") {
                    return Ok(self.client().send_with(token, tx, &[id(to)], DATA)?.ticket().to_string());
                }
                return Ok(String::from_utf8_lossy(&self.client().call_with(token, tx, &[id(to)], DATA)?).into());
            }
            ["submit", to, count] => (0..number(count)).try_for_each(|_| self.submit(id(to)))?,
            ["share", to, threads, total] => return Ok(share(id(to), number(threads), number(total))?.to_string()),
            ["close-client"] => {
                let results = self.client.take().expect("a client").drain(Span::secs(5));
                return Ok(results.iter().filter(|sent| sent.result.is_err()).count().to_string());
            }
            ["subscribe", to, after, ms] => {
                let after = if after == "-" { Bookmark::START } else { after.parse()? };
                self.feed = Some(cluster()?.subscribe(Some(id(to)), after)?);
                self.feed().set_silence_limit((ms != "0").then(|| millis(ms)));
            }
            ["cursor", to, name] => {
                let cursor = CursorId::new(Some(id(to)), name).expect("a name");
                self.feed = Some(cluster()?.subscribe_at(cursor, Bookmark::START)?);
            }
            ["go-on", to, name] => {
                let cursor = CursorId::new(Some(id(to)), if name == "-" { "" } else { name }).expect("a name");
                self.feed = Some(cluster()?.subscribe_from_cursor(cursor)?);
            }
            ["behind", to, name] => {
                self.feed = Some(cluster()?.behind(name)?.subscribe(Some(id(to)), Bookmark::START)?);
                self.feed().set_silence_limit(Some(Span::secs(5)));
            }
            ["next", ms] => {
                let batch = self.feed().next_batch(1_000, millis(ms))?;
                return Ok(format!("{} {}", batch.len(), batch.bookmark()));
            }
            ["ack", bookmark] => self.feed().acknowledge(bookmark.parse()?)?,
            ["loop", ms] => {
                for _ in 0..number(ms).div_ceil(1_000) {
                    let batch = self.feed().next_batch(1_000, Span::secs(1))?;
                    self.feed().ack(batch.position());
                }
            }
            ["close-feed"] => self.feed = None,
            ["query", of] => {
                let reader = match &mut self.reader {
                    Some(reader) => reader,
                    none => none.insert(cluster()?.reader(Span::secs(1))?),
                };
                return Ok(reader.read(Lookup::Participant(id(of), Default::default()), 1_000)?.0.len().to_string());
            }
            ["ticket", to] => return Ok(self.client().send(TxId::random()?, &[id(to)], DATA)?.ticket().to_string()),
            ["respond", to, ticket, word] => return respond(id(to), ticket, word),
            ["outcome", to, ticket] => {
                let outcome = cluster()?.outcomes(None)?.wait(&ticket.parse()?, id(to), 0, HOUR)?;
                return Ok(outcome.escape_ascii().to_string());
            }
            ["stop-next"] => return self.interrupted(&["next", "3600000"]),
            ["stop-send", to] => return self.interrupted(&["send", to]),
            _ => panic!("unknown command {words:?}"),
        }
        Ok(String::new())
    }
}

fn main() {
    let mut driver = Driver::default();
    let mut is_undecided = false;
    for line in std::io::stdin().lines().map_while(std::io::Result::ok) {
        let words: Vec<_> = line.split_whitespace().collect();
        match if line == "undecided" { Ok(u8::from(is_undecided).to_string()) } else { driver.run(&words) } {
            Ok(values) => println!("ok {values}"),
            Err(error) => {
                is_undecided = error.may_have_place;
                println!("error {}", error.code.name().to_string_lossy());
            }
        }
    }
}
