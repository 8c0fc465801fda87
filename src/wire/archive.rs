//! ARCHIVE, FETCH and FETCHED: servers tell each other what their archives hold, and fill each other's holes.
//!
//! They travel in datagrams of their own, and only to a process with [`Features::AFTER_8CEFF1D`](crate::Features).

use ordain_types::OrderNo;

use crate::WireError;
use crate::bytes::{BodyWriter, Field, Fields, Full, Raw, Reader, fixed_message};
use crate::data::read::Cursor;

/// What an archive is doing. The numbers are also the values of the gauge `archive_state`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Health {
    /// `archive.size` is 0.
    #[default]
    Off = 0,
    /// It stores the order.
    Working = 1,
    /// It has no room, and cursors need its oldest file. It can be read.
    Full = 2,
    /// Its disk has returned an error.
    Failed = 3,
    /// It is reading its directory, or its disk does not answer.
    Waiting = 4,
}

impl Health {
    /// All of them, by number.
    pub const ALL: [Self; 5] = [Self::Off, Self::Working, Self::Full, Self::Failed, Self::Waiting];

    /// Whether it can be read.
    #[must_use]
    pub const fn is_readable(self) -> bool {
        matches!(self, Self::Working | Self::Full)
    }
}

impl Field for Health {
    const LEN: usize = 1;

    fn read(r: &mut Reader<'_>, name: &'static str) -> Result<Self, WireError> {
        let code: u8 = r.field(name)?;
        Self::ALL.get(usize::from(code)).copied().ok_or_else(|| r.range(name, code, 0, Self::ALL.len() - 1))
    }

    fn write(self, f: &mut Fields<'_>) {
        f.field(self as u8);
    }
}

fixed_message! {
    /// ARCHIVE: the state of the sender's archive (R-ARCHIVED).
    ///
    /// Replayed: only R-FRESH keeps it from counting, which every server that reads it has.
    Report = 53, 50 {
        /// What the archive is doing.
        health: Health,
        /// It cannot keep up with the order.
        is_behind: bool,
        /// It deletes nothing that the cursors needed after so many entries.
        seen: u64,
        /// It has nothing before this number.
        oldest: OrderNo,
        /// It has synced all from this number on,
        from: OrderNo,
        /// and up to this one.
        synced: OrderNo,
        /// It also has all of one backlog before `from`: that of this participant plus 1, or with 0 of the whole order,
        backlog: u64,
        /// which begins at this number. 0: there is no such backlog.
        backfilled: OrderNo,
    }
}

fixed_message! {
    /// FETCH: requests a burst of FETCHED.
    ///
    /// Replayed: the burst goes once more to the server that asked.
    Fetch = 54, 22 {
        /// Echoed in the replies.
        id: u32,
        /// The first byte that is wanted.
        from: Cursor,
        /// The last transaction that is wanted.
        last: OrderNo,
    }
}

/// FETCHED: consecutive [transactions](crate::transaction) of the whole order. The first and the last may be incomplete.
///
/// ```text
/// offset  0         4            5             13            15
///         | id, u32 | ends burst | number, u64 | offset, u16 | bytes |
/// ```
///
/// Without bytes, it says that the sender has nothing before that number. Replayed: the bytes stay true.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fetched<'a> {
    /// That of the FETCH.
    pub id: u32,
    /// No more follows until the next FETCH.
    pub ends_burst: bool,
    /// Where the bytes begin.
    pub from: Cursor,
    /// The bytes.
    pub bytes: &'a [u8],
}

impl Fetched<'_> {
    /// Message type.
    pub const KIND: u8 = 55;
    /// Bytes before those of the transactions.
    pub const FIXED_LEN: usize = 15;
}

/// One of the three.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ArchiveMessage<'a> {
    /// ARCHIVE.
    Report(Report),
    /// FETCH.
    Fetch(Fetch),
    /// FETCHED.
    Fetched(Fetched<'a>),
}

impl<'a> ArchiveMessage<'a> {
    /// Whether a datagram with this body is for the archive.
    #[inline]
    #[must_use]
    pub const fn is_in(body: &[u8]) -> bool {
        matches!(body, [Report::KIND..=Fetched::KIND, ..])
    }

    /// Appends it to a body.
    ///
    /// # Errors
    /// [`Full`] if it does not fit; nothing is written then.
    pub fn put(&self, body: &mut BodyWriter<'_>) -> Result<(), Full> {
        match self {
            Self::Report(message) => message.put(body),
            Self::Fetch(message) => message.put(body),
            Self::Fetched(Fetched { id, ends_burst, from, bytes }) => {
                let mut f = body.message(Fetched::KIND, 0, Fetched::FIXED_LEN + bytes.len())?;
                f.field(*id).field(*ends_burst).field(*from).bytes(bytes).done();
                Ok(())
            }
        }
    }

    /// `None` if the message is of another type.
    pub(super) fn read(raw: &Raw<'a>) -> Option<Result<Self, WireError>> {
        let fetched = || {
            let mut r = Reader::new(raw.kind, raw.payload);
            let (id, ends_burst, from) = (r.field("id")?, r.field("ends burst")?, r.field("from")?);
            Ok(Self::Fetched(Fetched { id, ends_burst, from, bytes: r.rest() }))
        };
        match raw.kind {
            Report::KIND => Some(Report::read(raw.payload).map(Self::Report)),
            Fetch::KIND => Some(Fetch::read(raw.payload).map(Self::Fetch)),
            Fetched::KIND => Some(fetched()),
            _ => None,
        }
    }
}
