//! The ids and the data of a load's transactions. The data follows from the id, so none has to be remembered.
use std::io::{self, BufRead as _, BufReader, Read as _};
use std::sync::Arc;

use ordain_os::text;
use ordain_types::{LONG_DATA_MAX, TxId};

/// The bytes between two copies of the id. Every piece of the data on any path has one.
const STRIDE: usize = 128;

/// The id of a run's transaction with this number.
#[inline]
pub(super) fn tx_id(run: u64, number: u64) -> TxId {
    TxId::new(((u128::from(run) << 64) | u128::from(number)).to_be_bytes())
}

/// The number of a transaction within its run.
#[inline]
pub(super) fn number_of(tx: TxId) -> u64 {
    let [_, _, _, _, _, _, _, _, number @ ..] = tx.bytes();
    u64::from_be_bytes(number)
}

/// The same, if it is of this run.
#[inline]
pub(super) fn number_in(run: u64, tx: TxId) -> Option<u64> {
    let number = number_of(tx);
    (tx == tx_id(run, number)).then_some(number)
}

/// The payloads that a user has given, in little more memory than their bytes take, however short they are.
#[derive(Debug, Default)]
pub struct Payloads {
    /// Each payload, after its length in two bytes.
    bytes: Vec<u8>,
    /// Where the first of each [`Self::GROUP`] payloads begins.
    groups: Vec<usize>,
    count: usize,
}

/// Why the lines of a file are not payloads.
#[derive(Debug)]
pub enum LinesError {
    /// The system refuses.
    Unreadable(io::Error),
    /// The file exceeds its limit.
    TooMuch,
    /// A line does not fit a transaction.
    Long {
        /// Which line, from 1.
        number: u64,
        /// Its length.
        bytes: usize,
    },
}

impl Payloads {
    /// So many payloads share an entry of the index. The others are found by skipping from the first.
    const GROUP: usize = 16;

    /// Reads one payload from each line that is not blank, as long as the input has at most `bytes_max`.
    pub fn of_lines(input: text::Text<'_>, bytes_max: usize) -> Result<Self, LinesError> {
        let mut input = BufReader::new(input.take(bytes_max as u64 + 1));
        let mut all = Self::default();
        let mut read = Vec::new();
        let mut bytes = 0;
        for number in 1.. {
            read.clear();
            bytes += input.read_until(b'\n', &mut read).map_err(LinesError::Unreadable)?;
            if read.is_empty() {
                break;
            }
            if bytes > bytes_max {
                return Err(LinesError::TooMuch);
            }
            match text::line(&read) {
                Some(line) if line.len() > LONG_DATA_MAX => return Err(LinesError::Long { number, bytes: line.len() }),
                Some(line) => all.push(line),
                None => {}
            }
        }
        Ok(all)
    }

    /// Adds a payload.
    ///
    /// # Panics
    /// If it is longer than [`LONG_DATA_MAX`]. The caller must check this.
    pub fn push(&mut self, payload: &[u8]) {
        let len = u16::try_from(payload.len()).ok().filter(|len| usize::from(*len) <= LONG_DATA_MAX);
        if self.count.is_multiple_of(Self::GROUP) {
            self.groups.push(self.bytes.len());
        }
        self.bytes.extend(len.expect("the length was checked").to_ne_bytes());
        self.bytes.extend_from_slice(payload);
        self.count += 1;
    }

    /// Whether there is none.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The payload for the transaction with this number. After the last payload, they begin again.
    fn in_turn(&self, number: u64) -> &[u8] {
        let index = usize::try_from(number % self.count as u64).expect("below a length");
        let mut rest = &self.bytes[self.groups[index / Self::GROUP]..];
        let mut payload: &[u8] = &[];
        for _ in 0..=index % Self::GROUP {
            let (len, after_len) = rest.split_first_chunk().expect("each payload has a length");
            (payload, rest) = after_len.split_at(u16::from_ne_bytes(*len).into());
        }
        payload
    }
}

/// Where each transaction's data comes from.
#[derive(Clone, Debug)]
pub(super) enum Data {
    /// It is made in this buffer, and no two transactions have the same.
    Made(Vec<u8>),
    /// The transactions take these in turn. There is at least one.
    Given(Arc<Payloads>),
}

impl Default for Data {
    fn default() -> Self {
        Self::Made(Vec::new())
    }
}

impl Data {
    pub(super) fn new(bytes: usize) -> Self {
        let mut random = fastrand::Rng::with_seed(0);
        Self::Made((0..bytes.min(LONG_DATA_MAX)).map(|_| random.u8(..)).collect())
    }

    #[inline]
    pub(super) fn of(&mut self, tx: TxId) -> &[u8] {
        match self {
            Self::Made(buffer) => {
                for chunk in buffer.chunks_mut(STRIDE) {
                    // A chunk that is shorter than an id gets its last bytes, which differ between transactions.
                    match chunk.first_chunk_mut() {
                        Some(whole) => *whole = tx.bytes(),
                        None => chunk.copy_from_slice(&tx.bytes()[size_of::<TxId>() - chunk.len()..]),
                    }
                }
                buffer
            }
            Self::Given(all) => all.in_turn(number_of(tx)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payloads_come_in_turn_and_short_ones_take_little_memory() {
        let given: Vec<Vec<u8>> =
            (0..40).map(|at| vec![at; usize::from(at) * 7]).chain([vec![9; LONG_DATA_MAX]]).collect();
        let mut all = Payloads::default();
        for payload in &given {
            all.push(payload);
        }
        for (number, payload) in (0..100).zip(given.iter().cycle()) {
            assert_eq!(all.in_turn(number), payload);
        }

        let mut short = Payloads::default();
        for _ in 0..1_000 {
            short.push(b"7");
        }
        let file_bytes = 1_000 * "7\n".len();
        assert!(short.bytes.len() + size_of_val(&short.groups[..]) < 2 * file_bytes);
    }

    #[test]
    fn any_line_end_separates_payloads_and_blank_lines_are_none() {
        for file in ["a\nbc\n", "a\rbc\r", "\u{feff}a\r\n  \r\nbc"] {
            let all = Payloads::of_lines(text::decode(file.as_bytes()).unwrap(), 100).unwrap();
            assert_eq!([0, 1, 2].map(|number| all.in_turn(number)), [&b"a"[..], b"bc", b"a"], "{file:?}");
        }
        let endless = text::decode(io::repeat(b'\n')).unwrap();
        assert!(matches!(Payloads::of_lines(endless, 100), Err(LinesError::TooMuch)));
    }
}
