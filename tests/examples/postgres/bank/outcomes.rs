//! Asks a participant whether an entry was paid. Other shards need that for their credits, and Tx hosts for their users.
//!
//! This goes outside the order, so no quota can refuse it. The asker repeats its questions on every new connection, so
//! no crash can lose one. A question is a line, `812 Debit Decided`; its answer adds `paid`, `declined` or `skipped`.

use std::cell::RefCell;
use std::collections::HashMap;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use ordain::{NodeId, OrderNo};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_local;

use super::Result;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Side {
    Debit,
    Credit,
}

/// Names an entry: one half of a transfer.
pub(crate) type Key = (OrderNo, Side);

/// How far an entry must be before the answer comes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    Decided,
    Committed,
}

/// The open questions to one participant, and who waits for each.
type Questions = RefCell<HashMap<String, Vec<oneshot::Sender<Option<bool>>>>>;

/// A connection to each participant.
pub(crate) struct Links(HashMap<NodeId, (Rc<Questions>, mpsc::UnboundedSender<Result<String>>)>);

impl Links {
    pub(crate) fn new(sockets: &HashMap<NodeId, PathBuf>) -> Self {
        let link = |socket: PathBuf| {
            let (open, (lines, mut unsent)) = (Rc::<Questions>::default(), mpsc::unbounded_channel());
            let link = (Rc::clone(&open), lines.clone());
            spawn_local(async move {
                loop {
                    if let Ok(stream) = UnixStream::connect(&socket).await {
                        while unsent.try_recv().is_ok() {}
                        open.borrow().keys().for_each(|question| drop(lines.send(Ok(question.clone()))));
                        talk(stream, &mut unsent, |line| answered(&open, &line)).await.ok();
                    }
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            });
            link
        };
        Self(sockets.iter().map(|(shard, socket)| (*shard, link(socket.clone()))).collect())
    }

    /// Waits for the answer, however long that shard is down.
    pub(crate) async fn ask(&self, shard: NodeId, (order, side): Key, stage: Stage) -> Result<bool> {
        let ((open, lines), (waiter, answer)) = (&self.0[&shard], oneshot::channel());
        let question = format!("{} {side:?} {stage:?}", order.get());
        open.borrow_mut().entry(question.clone()).or_default().push(waiter);
        lines.send(Ok(question))?;
        answer
            .await?
            .ok_or_else(|| format!("shard {shard} has skipped transaction {order}; compare its tellers").into())
    }
}

const ANSWERS: [(&str, Option<bool>); 3] = [("paid", Some(true)), ("declined", Some(false)), ("skipped", None)];

fn answered(open: &Questions, line: &str) -> Option<()> {
    let (question, word) = line.rsplit_once(' ')?;
    let (_, paid) = ANSWERS.into_iter().find(|(known, _)| *known == word)?;
    for waiter in open.borrow_mut().remove(question).unwrap_or_default() {
        waiter.send(paid).ok();
    }
    Some(())
}

/// Answers questions at this socket, each as soon as `answer` knows.
pub(crate) async fn serve<A>(socket: PathBuf, answer: impl Fn(Key, Stage) -> A + Clone + 'static) -> Result<()>
where
    A: Future<Output = Result<Option<bool>>> + 'static,
{
    std::fs::remove_file(&socket).ok();
    let listener = UnixListener::bind(socket)?;
    loop {
        let (stream, answer) = (listener.accept().await?.0, answer.clone());
        let (lines, mut unsent) = mpsc::unbounded_channel();
        let asked = move |line: String| {
            let [order, side, stage] = line.split(' ').collect::<Vec<_>>()[..] else { return None };
            let side = if side == "Debit" { Side::Debit } else { Side::Credit };
            let stage = if stage == "Decided" { Stage::Decided } else { Stage::Committed };
            let (paid, lines) = (answer((OrderNo::new(order.parse().ok()?), side), stage), lines.clone());
            spawn_local(async move {
                let word = |paid| ANSWERS.into_iter().find(|(_, known)| *known == paid).map_or("", |(word, _)| word);
                lines.send(paid.await.map(|paid| format!("{line} {}", word(paid)))).ok();
            });
            Some(())
        };
        spawn_local(async move { talk(stream, &mut unsent, asked).await.ok() });
    }
}

/// Reads and writes lines until the connection ends, a line is not understood, or an error is queued.
async fn talk(
    mut stream: UnixStream,
    unsent: &mut mpsc::UnboundedReceiver<Result<String>>,
    received: impl Fn(String) -> Option<()>,
) -> Result<()> {
    let (input, mut output) = stream.split();
    let read = async {
        let (mut input, mut line) = (BufReader::new(input), String::new());
        // A line without its end was cut off by a crash.
        while input.read_line(&mut line).await? > 0 && line.pop() == Some('\n') {
            received(std::mem::take(&mut line)).ok_or("unknown line")?;
        }
        Ok(())
    };
    let write = async {
        let mut lines = Vec::new();
        while unsent.recv_many(&mut lines, 1000).await > 0 {
            let text: Result<String> = lines.drain(..).map(|line| Ok(line? + "\n")).collect();
            output.write_all(text?.as_bytes()).await?;
        }
        Ok(())
    };
    tokio::select! { ended = read => ended, ended = write => ended }
}
