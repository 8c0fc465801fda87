//! What the Tx hosts were told. Each process writes a file of its own, which outlives it.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;
use std::time::SystemTime;

use ordain::{OrderNo, TxId};
use serde::{Deserialize, Serialize};

use crate::bank::Result;
use crate::bank::transfer::Transfer;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Answer {
    /// Ordain has answered.
    Placed { number: u64, tx: u128, transfer: [u32; 3] },
    /// Both shards have committed, `micros` after the client began.
    Done { host: u32, number: u64, paid: bool, at: u64, micros: u64 },
}

impl Answer {
    pub(super) fn placed(order: OrderNo, tx: TxId, Transfer { from, to, amount }: Transfer) -> Self {
        Self::Placed { number: order.get(), tx: u128::from_be_bytes(tx.bytes()), transfer: [from, to, amount] }
    }
}

pub(super) fn now_micros() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    since.as_secs() * 1_000_000 + u64::from(since.subsec_micros())
}

#[derive(Default)]
pub(super) struct Answers {
    /// Each file, with the start of a line whose end is not written yet.
    files: Vec<(File, String)>,
    read: Vec<Answer>,
}

impl Answers {
    pub(super) fn new_file(&mut self, directory: &Path) -> Result<File> {
        let path = directory.join(format!("answers-{}", self.files.len()));
        let file = File::create(&path)?;
        self.files.push((File::open(path)?, String::new()));
        Ok(file)
    }

    /// All answers so far that nobody has taken from this list.
    pub(super) fn read(&mut self) -> Result<&mut Vec<Answer>> {
        for (file, text) in &mut self.files {
            file.read_to_string(text)?;
            let whole = text.rfind('\n').map_or(0, |at| at + 1);
            for line in text.drain(..whole).as_str().lines() {
                self.read.push(serde_json::from_str(line)?);
            }
        }
        Ok(&mut self.read)
    }

    /// Whether each of the Tx hosts has completed so many transfers that it began after `since`.
    pub(super) fn each_completed(&mut self, hosts: u32, transfers: usize, since: u64) -> Result<bool> {
        let all = self.read()?;
        let counts = |answer: &&Answer, of| matches!(**answer, Answer::Done { host, at, micros, .. } if host == of && at - micros > since);
        Ok((1..=hosts).all(|host| all.iter().rev().filter(|answer| counts(answer, host)).nth(transfers - 1).is_some()))
    }
}
