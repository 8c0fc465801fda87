//! Times and counting numbers. Each has its own type, so the compiler refuses to mix them up.

use core::fmt;

macro_rules! numbers {
    ($($(#[$doc:meta])* $name:ident($inner:ty), $format:literal;)+) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name($inner);

        impl $name {
            /// Wraps a plain number.
            #[must_use]
            #[inline]
            pub const fn new(value: $inner) -> Self {
                Self(value)
            }
            /// The plain number.
            #[must_use]
            #[inline]
            pub const fn get(self) -> $inner {
                self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, $format, self.0)
            }
        }
    )+};
}
pub(super) use numbers;

numbers! {
    /// A point in cluster time, in nanoseconds. Cluster time is the clock that the servers synchronise among
    /// themselves; timestamps never fall along the order.
    Timestamp(u64), "{} ns";
    /// Nanoseconds of this host's monotonic clock; never compared with another host's, nor with a [`Timestamp`].
    LocalTime(u64), "{} ns (local)";
    /// Nanoseconds of a server's own oscillator, from an arbitrary origin. Only the clock module compares readings of
    /// different servers, to measure their offset.
    Reading(u64), "{} ns (oscillator)";
    /// A duration in nanoseconds, such as `Span::millis(250)`.
    Span(u64), "{} ns";
    /// A transaction's position in the total order. Order numbers are consecutive from 1; zero means none.
    OrderNo(u64), "{}";
    /// A transaction's position in one participant's sequence. These numbers are consecutive from 1; zero means none.
    ParticipantSeq(u64), "{}";
    /// Number of a frame in its stream, dense from 1. As a length: how many frames are held without a gap.
    FrameNo(u64), "{}";
    /// Number of a configuration.
    Epoch(u32), "{}";
    /// A request's number in its session, from 1.
    RequestNo(u64), "{}";
    /// A participant's id, which you choose. Ids from [`NodeId::FIRST_TEST`] on are reserved for tests.
    NodeId(u32), "{}";
}

/// Requests that keep their sender's order (R-TURN) have a range of numbers to themselves, which is divided into
/// *chains*.
#[doc(hidden)]
impl RequestNo {
    pub const FIRST_IN_ORDER: Self = Self::new(0xfd << 56);
    pub const CHAIN_LEN: u64 = 1 << 20;

    #[inline(always)]
    #[must_use]
    pub const fn is_in_order(self) -> bool {
        self.get() >> 56 == Self::FIRST_IN_ORDER.get() >> 56
    }

    #[must_use]
    pub const fn chain(self) -> u64 {
        self.get() / Self::CHAIN_LEN
    }

    /// The request that must have a place before this one; `None` at the start of a chain.
    #[inline(always)]
    #[must_use]
    pub const fn predecessor(self) -> Option<Self> {
        if self.get().is_multiple_of(Self::CHAIN_LEN) { None } else { Some(Self::new(self.get() - 1)) }
    }
}

impl NodeId {
    /// The ids from this one, 4,200,000,001, up to `u32::MAX` are reserved for tests, such as `ordain load`.
    ///
    /// Do not give one to a real participant: it would receive the test's transactions. The servers treat these ids
    /// like any other.
    pub const FIRST_TEST: Self = Self(4_200_000_001);

    /// Whether the id is reserved for tests. A reader of the whole order can skip test transactions with this.
    #[must_use]
    #[inline]
    pub const fn is_test(self) -> bool {
        self.0 >= Self::FIRST_TEST.0
    }
}

macro_rules! instants {
    ($($name:ident),+) => {
        $(impl $name {
            /// Later by `span`, saturating at the end of time.
            #[must_use]
            #[inline]
            pub const fn plus(self, span: Span) -> Self {
                Self(self.0.saturating_add(span.0))
            }
            /// How long after `earlier`; zero if it is not after.
            #[must_use]
            #[inline]
            pub const fn since(self, earlier: Self) -> Span {
                Span(self.0.saturating_sub(earlier.0))
            }
        })+
    };
}

instants!(Timestamp, LocalTime, Reading);

impl LocalTime {
    /// A time that is never reached. It means "no deadline".
    pub const NEVER: Self = Self(u64::MAX);
}

impl Reading {
    /// The signed difference `self - other`.
    #[must_use]
    #[inline]
    pub const fn less(self, other: Self) -> i64 {
        self.0.wrapping_sub(other.0).cast_signed()
    }
}

/// A sample of another clock of this host, taken between two readings of the oscillator.
#[derive(Clone, Copy, Debug)]
pub struct Look {
    /// The oscillator reading before the sample.
    pub before: Reading,
    /// The time that the other clock showed.
    pub shown: Timestamp,
    /// The oscillator reading after the sample.
    pub after: Reading,
}

impl Look {
    /// The reading in the middle.
    #[must_use]
    #[inline]
    pub const fn middle(&self) -> Reading {
        self.before.plus(Span(self.after.since(self.before).0 / 2))
    }
}

impl Span {
    /// From microseconds.
    #[must_use]
    #[inline]
    pub const fn micros(us: u64) -> Self {
        Self(us * 1_000)
    }
    /// From milliseconds.
    #[must_use]
    #[inline]
    pub const fn millis(ms: u64) -> Self {
        Self(ms * 1_000_000)
    }
    /// From seconds.
    #[must_use]
    #[inline]
    pub const fn secs(s: u64) -> Self {
        Self(s * 1_000_000_000)
    }
}

macro_rules! successors {
    ($($name:ident),+) => {
        $(impl $name {
            /// The value after this one.
            #[must_use]
            #[inline]
            pub const fn next(self) -> Self {
                Self(self.0 + 1)
            }
        })+
    };
}

successors!(Timestamp, OrderNo, ParticipantSeq, FrameNo, Epoch);
