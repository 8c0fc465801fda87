//! READ, SUBSCRIBE and TRANSACTIONS: reading whole transactions, with their data.
//!
//! Any member answers from what it has delivered. Another may be ahead, but never contradicts it. No session is needed:
//! a reader puts a random one into its envelope, and the server echoes it. Refusals are those of
//! [`records`](crate::wire::records), with request 0.
//!
//! # Pages
//! A sequence, be it a participant's or the whole order, is read as a stream of encoded transactions, which is the same
//! bytes at every server. A [`Cursor`] is a point in that stream: a transaction's number, and an offset into its bytes.
//! TRANSACTIONS carries one page: the bytes between two cursors. A page may begin and end within a transaction, so it
//! fits any path (the envelope states the reader's limit), and any page can be asked for alone and of any server.
//!
//! ```text
//! READ                                      TRANSACTIONS
//! offset size field                         offset size field
//!      0   24 as in QUERY                        0    4 id of the READ or SUBSCRIBE
//!     24    2 offset into the first              4    1 flags: 1 more, 2 gone_below, 4 stalled, 8 draining
//!                                                5    1 reserved, 0
//! SUBSCRIBE                                      6   10 from: number u64, offset u16
//! offset size field                             16   10 next: number u64, offset u16
//!      0    4 id                                26    8 end: the number that the sequence gives next, at this server
//!      4    1 what: 2 participant, 3 order      34    8 spent: credit used, this page included; 0 for a READ
//!      5    1 flags: 1 cancel                   42      the bytes from `from` to `next`
//!      6    4 participant; 0 for the order
//!     10   10 from: number u64, offset u16
//!     20    8 spent, of the last page taken
//!     28    4 credit, bytes
//! ```
//!
//! `more`: the server has more than this page. `gone_below`: what was asked for below `from` is past retention, and the
//! page begins with the oldest transaction that is left. An offset that is not within its transaction counts as 0.
//!
//! **READ** gets exactly one page, which ends after `limit` transactions at the latest. With `more`, ask again from
//! `next`. Numbers and empty pages are as in RECORDS: for a lookup by transaction id all numbers are 0, and a `next`
//! with an offset means that the rest of the transaction is to be asked for.
//!
//! # Subscriptions
//! A server knows a subscription by address, principal and session. It answers **every** SUBSCRIBE at once with a page,
//! and then pushes pages as the sequence grows: at once at light load, fuller ones under load. Each page begins where
//! the one before it ended. An empty page only says where that is, even if that is past `end`.
//!
//! - **Credit.** A page with bytes costs their number plus [`PAGE_CHARGE`], about what it takes in a socket's buffer.
//!   The server adds that up in `spent`, and sends such a page only while its sum is below the highest `spent + credit`
//!   of any SUBSCRIBE with this id. So it overdraws by less than one page. Empty pages are free.
//! - **Renewal.** Repeat SUBSCRIBE with the same id, with `from` and `spent` from the last page taken in order: when
//!   half the credit is used, and at least every [`RENEW_EVERY`]. Nothing is sent again, because it may be in flight. A
//!   subscription that is not renewed for five seconds is dropped. `cancel` drops it at once, without a reply.
//! - **Restart.** A SUBSCRIBE with a higher id (in wrapping arithmetic) starts anew from its `from` and `spent`. One
//!   with a lower id is ignored. A server that does not know the subscription, because it has dropped it or was
//!   restarted, takes any SUBSCRIBE as a start. So moving to another server is a restart there.
//! - **Loss.** Take a page if it has the current id and its `from` is the expected cursor. If `from` is higher, without
//!   `gone_below`, pages were lost: restart from the expected cursor. If it is lower, the page is a duplicate. A
//!   SUBSCRIBE that no page answers within a round trip or two is repeated with the same id.
//! - **Loss of the last page.** When no page follows one with bytes, the server sends an empty page after each of
//!   [`TAIL_PROBES`], which shows the gap. If those are lost too, the reply to the next renewal shows it.
//! - **An idle sequence** answers every renewal with an empty page without `stalled` or `draining`.
//! - **A server that is dead, hung, or cut off from the subscriber** sends no page. Move on after a few
//!   unanswered SUBSCRIBEs. CHALLENGE and `overloaded` come from another thread, and are no sign of progress. How soon
//!   this is noticed is the subscriber's choice: it should renew after some tens of milliseconds of silence while
//!   transactions were coming, and back off to [`RENEW_EVERY`] while none come.
//! - **A server that has no quorum, is catching up or is set aside as slow** sets `stalled`; one that is about to stop
//!   sets `draining`. It sends every subscriber a page when that begins or ends, and still serves what it has. Try
//!   another server, and pause between rounds if all say so. One that is no longer a member refuses with `not_member`,
//!   also unasked.
//! - **Instance.** Name the position's instance in the envelope, or 0 if there is none yet, and then that of the first
//!   page's envelope. Another instance refuses with `wrong_instance`.
//! - **Address validation.** A subscriber must [answer CHALLENGE](crate::wire::address_validation). One that does not
//!   announce that gets one page for each SUBSCRIBE, and the server keeps nothing.
//!
//! **Replay.** A READ changes nothing. From another address, neither message gets more than address validation allows.
//! With the forged address of a live subscriber, an old SUBSCRIBE has a lower id, or costs one page. With that of a
//! subscriber that has gone, it holds a slot for five seconds and gets its credit's worth. Old pages name another
//! session or id, or a cursor that has been passed.

use crate::types::{NodeId, OrderNo, ParticipantSeq, Span};
use crate::wire::WireError;
use crate::wire::bytes::{BodyWriter, Field, Fields, Full, Reader};
use crate::wire::records::{Lookup, Page, Query};

/// What a page costs in credit beyond its bytes.
pub const PAGE_CHARGE: u64 = 1_024;
/// The longest interval between a subscriber's renewals.
pub const RENEW_EVERY: Span = Span::secs(1);
/// The pauses after which an empty page follows the last page with bytes, each counted from the page before.
pub const TAIL_PROBES: [Span; 2] = [Span::millis(2), Span::millis(20)];

const CANCEL: u8 = 1;
const MORE: u8 = 1;
const GONE_BELOW: u8 = 2;
const STALLED: u8 = 4;
const DRAINING: u8 = 8;

/// A point in a sequence of encoded transactions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Cursor {
    /// The sequence or order number of a transaction.
    pub number: u64,
    /// How many of its bytes lie before this point.
    pub offset: u16,
}

impl Cursor {
    /// The point `offset` bytes into the transaction `number`.
    #[must_use]
    pub const fn new(number: u64, offset: u16) -> Self {
        Self { number, offset }
    }
}

impl Field for Cursor {
    const LEN: usize = 10;
    fn read(r: &mut Reader<'_>, name: &'static str) -> Result<Self, WireError> {
        Ok(Self { number: r.field(name)?, offset: r.field(name)? })
    }
    fn write(self, f: &mut Fields<'_>) {
        f.field(self.number).field(self.offset);
    }
}

/// READ: requests one page of transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Read {
    /// Which transactions.
    pub query: Query,
    /// How many bytes of the first to leave out.
    pub offset: u16,
}

impl Read {
    /// Message type.
    pub const KIND: u8 = 0x49;
    /// Bytes of the payload.
    pub const LEN: usize = Query::LEN + 2;

    /// Asks for what `query` names, without its first `offset` bytes.
    #[must_use]
    pub const fn new(query: Query, offset: u16) -> Self {
        Self { query, offset }
    }

    /// Appends it to a body.
    ///
    /// # Errors
    /// [`Full`] if it does not fit; nothing is written then.
    pub fn put(&self, body: &mut BodyWriter<'_>) -> Result<(), Full> {
        let mut f = body.message(Self::KIND, 0, Self::LEN)?;
        self.query.write_fields(&mut f);
        f.field(self.offset).done();
        Ok(())
    }

    pub(crate) fn parse(payload: &[u8]) -> Result<Self, WireError> {
        let mut r = Reader::new(Self::KIND, payload);
        let read = Self { query: Query::read_fields(&mut r)?, offset: r.field("offset")? };
        r.end()?;
        Ok(read)
    }
}

/// SUBSCRIBE: starts, renews, restarts or cancels a subscription.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Subscribe {
    /// Echoed in the pages. The same id renews; a higher one restarts.
    pub id: u32,
    /// Whose sequence; `None` for the whole order.
    pub participant: Option<NodeId>,
    /// The first byte that the subscriber lacks. Numbers start from 1.
    pub from: Cursor,
    /// `spent` of the last page taken; 0 at first.
    pub spent: u64,
    /// How much more may be spent.
    pub credit: u32,
    /// Ends the subscription.
    pub cancel: bool,
}

impl Subscribe {
    /// Message type.
    pub const KIND: u8 = 0x4a;
    /// Bytes of the payload.
    pub const LEN: usize = 32;

    /// The lookup that reads the same sequence from the same number.
    #[must_use]
    pub const fn lookup(&self) -> Lookup {
        match self.participant {
            Some(id) => Lookup::Participant(id, ParticipantSeq::new(self.from.number)),
            None => Lookup::Order(OrderNo::new(self.from.number)),
        }
    }

    /// Appends it to a body.
    ///
    /// # Errors
    /// [`Full`] if it does not fit; nothing is written then.
    pub fn put(&self, body: &mut BodyWriter<'_>) -> Result<(), Full> {
        let (what, participant) = self.participant.map_or((3_u8, 0), |id| (2, id.get()));
        let mut f = body.message(Self::KIND, 0, Self::LEN)?;
        f.field(self.id).field(what).field(u8::from(self.cancel) * CANCEL).field(participant);
        f.field(self.from).field(self.spent).field(self.credit).done();
        Ok(())
    }

    pub(crate) fn parse(payload: &[u8]) -> Result<Self, WireError> {
        let mut r = Reader::new(Self::KIND, payload);
        let (id, what, flags): (u32, u8, u8) = (r.field("id")?, r.field("what")?, r.field("flags")?);
        if flags & !CANCEL != 0 {
            return Err(r.not_zero("reserved flags"));
        }
        let participant = match what {
            2 => Some(r.field("participant")?),
            3 => r.zeros::<4>().map(|()| None)?,
            other => return Err(r.range("what", other, 2, 3)),
        };
        let (from, spent, credit) = (r.field("from")?, r.field("spent")?, r.field("credit")?);
        r.end()?;
        Ok(Self { id, participant, from, spent, credit, cancel: flags & CANCEL != 0 })
    }
}

/// TRANSACTIONS: one page. Its bytes are validated by whoever joins the pages and splits them into transactions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
#[expect(clippy::struct_excessive_bools, reason = "the independent flags of a message")]
pub struct Transactions<'a> {
    /// Which READ or SUBSCRIBE it answers.
    pub id: u32,
    /// The server has more than this page.
    pub more: bool,
    /// What was asked for below `from` is past retention.
    pub gone_below: bool,
    /// The server cannot deliver, or lags; another may have more.
    pub stalled: bool,
    /// The server is about to stop.
    pub draining: bool,
    /// Where the bytes begin.
    pub from: Cursor,
    /// Where they end.
    pub next: Cursor,
    /// The number that the sequence gives next, as far as this server has delivered.
    pub end: u64,
    /// The credit that the subscription has used, this page included.
    pub spent: u64,
    /// Encoded transactions. The first and the last may be incomplete.
    pub bytes: &'a [u8],
}

impl<'a> Transactions<'a> {
    /// Message type.
    pub const KIND: u8 = 0x6a;
    /// Bytes of the payload before `bytes`.
    pub const HEAD_LEN: usize = 42;

    /// The page's position in whole transactions.
    #[must_use]
    pub const fn page(&self) -> Page {
        Page { more: self.more, gone_below: self.gone_below, from: self.from.number, next: self.next.number }
    }

    /// Appends it to a body.
    ///
    /// # Errors
    /// [`Full`] if it does not fit; nothing is written then.
    pub fn put(&self, body: &mut BodyWriter<'_>) -> Result<(), Full> {
        let flags =
            [(self.more, MORE), (self.gone_below, GONE_BELOW), (self.stalled, STALLED), (self.draining, DRAINING)];
        let flags: u8 = flags.into_iter().map(|(is_set, flag)| u8::from(is_set) * flag).sum();
        let mut f = body.message(Self::KIND, 0, Self::HEAD_LEN + self.bytes.len())?;
        f.field(self.id).field(flags).field(0_u8).field(self.from).field(self.next);
        f.field(self.end).field(self.spent).bytes(self.bytes).done();
        Ok(())
    }

    pub(crate) fn parse(payload: &'a [u8]) -> Result<Self, WireError> {
        let mut r = Reader::new(Self::KIND, payload);
        let (id, flags): (u32, u8) = (r.field("id")?, r.field("flags")?);
        if flags & !(MORE | GONE_BELOW | STALLED | DRAINING) != 0 {
            return Err(r.not_zero("reserved flags"));
        }
        r.zeros::<1>()?;
        let [more, gone_below, stalled, draining] = [MORE, GONE_BELOW, STALLED, DRAINING].map(|flag| flags & flag != 0);
        let (from, next, end, spent) = (r.field("from")?, r.field("next")?, r.field("end")?, r.field("spent")?);
        Ok(Self { id, more, gone_below, stalled, draining, from, next, end, spent, bytes: r.rest() })
    }
}
