//! The name of a file, which says what it holds. So a start reads no file, and a copy needs no catalogue.

use std::fmt;

use ordain_types::{Instance, Timestamp};

/// The last part of a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// It is whole, and never changes.
    Closed,
    /// It is being written, or its server has crashed.
    Open,
    /// A checksum was wrong. Its sound transactions are in other files.
    Damaged,
    /// It holds transactions that a rollback of the cluster has taken back.
    Lost,
}

const KINDS: [(Kind, &str); 4] =
    [(Kind::Closed, "archive"), (Kind::Open, "open"), (Kind::Damaged, "damaged"), (Kind::Lost, "lost")];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    /// Its first and last order numbers, and the timestamp of the last. An open file has zeros for the last two.
    pub first: u64,
    pub last: u64,
    pub ts: Timestamp,
    pub instance: Instance,
    /// Random, so that two files with one name have the same bytes, whichever servers they are copied from.
    pub salt: u32,
    pub kind: Kind,
}

impl Name {
    /// `None` for a file that is none of the archive's.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (stem, extension) = text.rsplit_once('.')?;
        let (kind, _) = KINDS.into_iter().find(|(_, word)| *word == extension)?;
        let [first, last, ts, instance, salt] = stem.split('-').collect::<Vec<_>>()[..] else { return None };
        let name = Self {
            first: first.parse().ok()?,
            last: last.parse().ok()?,
            ts: Timestamp::new(ts.parse().ok()?),
            instance: Instance::new(u64::from_str_radix(instance, 16).ok()?),
            salt: u32::from_str_radix(salt, 16).ok()?,
            kind,
        };
        let is_range = (1..1 << 62).contains(&name.first)
            && (name.last.wrapping_sub(name.first) < u64::from(u32::MAX) || (name.last == 0 && kind != Kind::Closed));
        (is_range && name.to_string() == text).then_some(name)
    }

    /// The last order number that it may hold.
    #[must_use]
    pub const fn most(&self) -> u64 {
        if self.last == 0 { self.first + u32::MAX as u64 } else { self.last }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { first, last, ts, instance, salt, kind } = self;
        let (_, extension) = KINDS[*kind as usize];
        write!(f, "{first:019}-{last:019}-{:019}-{:016x}-{salt:08x}.{extension}", ts.get(), instance.get())
    }
}
