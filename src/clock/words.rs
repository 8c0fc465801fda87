//! What a clock is told and tells: its settings, how it stands, why it is not trusted, what it counts.
//!
//! **Not here**: what it does (`machine`).

use super::plant::Plant;
use crate::types::{Reading, ServerId, Span, Timestamp};

/// What a clock is told at construction.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// This server's place.
    pub me: ServerId,
    /// How many places there are.
    pub servers: usize,
    /// How far any server's oscillator may be off the true second, in 1e-6.
    pub drift_ppm: u32,
    /// Time between two questions to the same peer.
    pub interval: Span,
    /// Who is not heard for so long does not live. All are heard many times in it, by whatever datagram.
    pub silence: Span,
    /// Past this eps the clock is not trusted.
    pub limit: Span,
    /// A part of the bound left out, in tests.
    pub plant: Plant,
}

/// The own oscillator and the host's wall clock, read together.
#[derive(Clone, Copy, Debug, Default)]
pub struct Now {
    /// The oscillator.
    pub here: Reading,
    /// The wall clock.
    pub wall: Timestamp,
}

/// What a server is to cluster time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It follows nobody, and is no reference: it runs on as it did.
    Free,
    /// It is the reference.
    Reference,
    /// It follows another.
    Follows(ServerId),
}

/// Why a clock is not trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Reason {
    /// It has just begun.
    Starting = 1,
    /// Too few readings agree yet.
    Gathering = 2,
    /// The bound is past the limit.
    Uncertain = 3,
    /// The own clock jumped: readings of most others cannot be explained.
    Jumped = 4,
    /// The own clock went backwards.
    Backwards = 5,
    /// Nobody who has cluster time is heard, and this server is in no position to begin it.
    Alone = 6,
}

impl Reason {
    /// All, by number.
    pub const ALL: [Self; 6] =
        [Self::Starting, Self::Gathering, Self::Uncertain, Self::Jumped, Self::Backwards, Self::Alone];

    /// In words.
    #[must_use]
    pub const fn words(self) -> &'static str {
        match self {
            Self::Starting => "just started",
            Self::Gathering => "too few readings agree yet",
            Self::Uncertain => "its error may be past the limit: the others are not read, or not closely enough",
            Self::Jumped => {
                "this host's oscillator jumped against most others, or runs faster or slower than drift_ppm says"
            }
            Self::Backwards => "this host's oscillator went backwards",
            Self::Alone => "nobody who has cluster time is heard",
        }
    }

    /// From its number.
    #[must_use]
    pub fn from_number(number: u64) -> Option<Self> {
        Self::ALL.into_iter().find(|reason| *reason as u64 == number)
    }
}

/// How the clock stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Standing {
    /// What it is to cluster time.
    pub role: Role,
    /// Why it is not trusted; none: it is.
    pub distrust: Option<Reason>,
    /// Bound on the error of the own cluster time; none: not known.
    pub eps: Option<Span>,
    /// How much faster the own oscillator runs than cluster time, in 1e-9.
    pub drift_ppb: i64,
}

/// What is counted. All only ever grow.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counters {
    /// Exchanges taken.
    pub exchanges: u64,
    /// Readings that could not be explained.
    pub odd: u64,
    /// Jumps of one of two clocks.
    pub jumps: u64,
    /// Readings impossible in themselves, or answers to nothing asked.
    pub refused: u64,
    /// Times cluster time stepped after it was known, while not trusted.
    pub steps: u64,
    /// Times trust was lost.
    pub losses: u64,
    /// Times another reference was taken.
    pub handovers: u64,
}
