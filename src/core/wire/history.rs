//! LANDMARK and HISTORY: a client names a transaction that it has seen, and a server says whether its order has it.
//!
//! `docs/reference/wire.md` has the layouts and the rules.
//!
//! **Why a session's form.** As for [SINCE](super::since): a reader that does not need it skips it like any session
//! id.
//! **Replay**: a LANDMARK stays true of its history. A HISTORY repeats the landmark that it judges.
use ordain_types::{Cut, Instance, OrderNo, SessionId, Timestamp, TxId};

use super::WireError;
use super::bytes::{BodyWriter, Few, Field, Fields, Full, Reader};
use super::client::put_session;

/// How many restores a cluster remembers. To clients, an older ancestor is just another instance.
pub const CUTS_MAX: usize = 16;
const CUT_LEN: usize = 17;

/// Identifies a history by one of its transactions. Another history that gives the same number gives it at another
/// time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Landmark {
    /// The transaction's order number.
    pub order: OrderNo,
    /// Its timestamp, with a hash of its id mixed into the low bits: a clock that was set back repeats timestamps.
    pub stamp: u64,
}

impl Landmark {
    /// Fits every history.
    pub const NONE: Self = Self { order: OrderNo::new(0), stamp: 0 };
    const TAG: u64 = 0xfe << 56;
    const ORDER_MASK: u64 = (1 << 56) - 1;
    const HASH_MASK: u64 = 0xffff;

    /// That of a transaction.
    #[inline(always)]
    #[must_use]
    pub const fn of(order: OrderNo, ts: Timestamp, tx: TxId) -> Self {
        const ODD: u64 = 0x9e37_79b9_7f4a_7c15;
        let id = u128::from_le_bytes(tx.bytes());
        #[expect(clippy::cast_possible_truncation, reason = "the two halves")]
        let hash = ((id as u64).wrapping_mul(ODD) ^ (id >> 64) as u64).wrapping_mul(ODD);
        Self { order, stamp: ts.get() ^ (hash >> 48) }
    }

    /// Asks that a request get no place but one at or before a cut.
    #[must_use]
    pub const fn only_through(order: OrderNo) -> Self {
        Self { order, stamp: u64::MAX }
    }

    /// The cut that it names, if it is from [`Landmark::only_through`].
    #[inline(always)]
    #[must_use]
    pub fn cut(self) -> Option<OrderNo> {
        (self == Self::only_through(self.order)).then_some(self.order)
    }

    /// Whether its transaction is certainly older than `ts`.
    #[must_use]
    pub const fn is_before(self, ts: Timestamp) -> bool {
        // The hash hides the low bits of the timestamp, so assume the latest that it can be.
        self.stamp | Self::HASH_MASK < ts.get()
    }

    /// Whether its transaction is certainly newer than `ts`.
    #[must_use]
    pub const fn is_after(self, ts: Timestamp) -> bool {
        // The hash hides the low bits of the timestamp, so assume the earliest that it can be.
        self.stamp & !Self::HASH_MASK > ts.get()
    }

    /// Reads what `Display` has written.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        // `from_str_radix` alone would also take a sign.
        if text.len() != 30 || !text.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return None;
        }
        // The order number has 14 hexadecimal digits, and the stamp the other 16.
        let order = u64::from_str_radix(&text[..14], 16).ok()?;
        let stamp = u64::from_str_radix(&text[14..], 16).ok()?;
        Some(Self { order: OrderNo::new(order), stamp })
    }

    #[inline]
    pub(super) fn of_session(session: SessionId) -> Option<Self> {
        // The XOR clears the top byte only if it is the tag, so any other session gives a number that is too large.
        let order = session.created.get() ^ Self::TAG;
        (order <= Self::ORDER_MASK).then_some(Self { order: OrderNo::new(order), stamp: session.nonce })
    }

    /// Appends LANDMARK. It replaces the session in force, so [`put_session`] must follow.
    ///
    /// # Errors
    /// [`Full`] if it does not fit; nothing is written or noted then.
    pub fn put(self, body: &mut BodyWriter<'_>, in_force: &mut SessionId) -> Result<(), Full> {
        let created = Timestamp::new(Self::TAG | self.order.get() & Self::ORDER_MASK);
        put_session(body, in_force, SessionId { created, nonce: self.stamp })
    }

    /// Appends LANDMARK for the messages of `session` that follow.
    ///
    /// # Errors
    /// [`Full`] if it does not fit.
    pub fn put_for(self, body: &mut BodyWriter<'_>, session: SessionId) -> Result<(), Full> {
        let mut in_force = session;
        self.put(body, &mut in_force)?;
        put_session(body, &mut in_force, session)
    }
}

/// 30 hexadecimal digits.
impl core::fmt::Display for Landmark {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "{:014x}{:016x}", self.order.get() & Self::ORDER_MASK, self.stamp)
    }
}

impl Field for Landmark {
    const LEN: usize = 16;

    fn read(r: &mut Reader<'_>, name: &'static str) -> Result<Self, WireError> {
        Ok(Self { order: r.field(name)?, stamp: r.field(name)? })
    }

    fn write(self, f: &mut Fields<'_>) {
        f.field(self.order).field(self.stamp);
    }
}

/// How what a client has seen fits a server's order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fit {
    /// The order has it, or retains nothing that contradicts it.
    Held = 0,
    /// This server has not come that far.
    Ahead = 1,
    /// The order has gone on without it: the cluster was rolled back.
    Lost = 2,
    /// It is of an ancestor, and after its cut.
    BeyondCut = 3,
}

/// HISTORY, without the ancestry that follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct History {
    /// The client's landmark.
    pub asked: Landmark,
    /// The server's last transaction.
    pub newest: Landmark,
    /// How `asked` fits.
    pub fit: Fit,
}

impl History {
    /// Message type.
    pub const KIND: u8 = 0x6c;
    const LEN: usize = 2 * Landmark::LEN + 1;
    /// Bytes of the longest payload.
    pub const LEN_MAX: usize = Self::LEN + 1 + CUTS_MAX * CUT_LEN;

    /// Appends it to a body.
    ///
    /// # Errors
    /// [`Full`] if it does not fit; nothing is written then.
    pub fn put(&self, body: &mut BodyWriter<'_>, ancestry: &Ancestry) -> Result<(), Full> {
        let mut f = body.message(Self::KIND, 0, Self::LEN + ancestry.len())?;
        f.field(self.asked).field(self.newest).field(self.fit as u8);
        ancestry.write(&mut f).done();
        Ok(())
    }
}

/// A HISTORY that was received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryView<'a> {
    /// Its fixed part.
    pub head: History,
    cuts: &'a [u8],
}

impl<'a> HistoryView<'a> {
    /// The instances that the server's continues.
    #[must_use]
    pub fn ancestry(&self) -> Ancestry {
        Ancestry::read(&mut Reader::new(History::KIND, self.cuts)).unwrap_or_default()
    }

    #[cold]
    pub(super) fn read(payload: &'a [u8]) -> Result<Self, WireError> {
        let mut r = Reader::new(History::KIND, payload);
        let asked = r.field("asked")?;
        let newest = r.field("newest")?;
        let code = r.field::<u8>("fit")?;
        let fit = [Fit::Held, Fit::Ahead, Fit::Lost, Fit::BeyondCut].into_iter().find(|fit| *fit as u8 == code);
        let fit = fit.ok_or_else(|| r.out_of_range("fit", code, 0, 3))?;
        let cuts = r.rest();
        Ancestry::read(&mut r)?;
        r.end()?;
        Ok(Self { head: History { asked, newest, fit }, cuts })
    }
}

/// The cuts that lead to an instance, oldest first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ancestry(Few<Cut, CUTS_MAX>);

impl Ancestry {
    /// The cuts, oldest first.
    #[must_use]
    pub fn cuts(&self) -> &[Cut] {
        self.0.as_slice()
    }

    /// The latest cut; `None` if the instance began at number 1.
    #[must_use]
    pub fn parent(&self) -> Option<Cut> {
        self.cuts().last().copied()
    }

    /// The cut at which an ancestor was left.
    #[must_use]
    pub fn cut_of(&self, ancestor: Instance) -> Option<Cut> {
        self.cuts().iter().copied().find(|cut| cut.parent == ancestor)
    }

    /// Whether this instance is an ancestor.
    #[must_use]
    pub fn has(&self, instance: Instance) -> bool {
        self.cut_of(instance).is_some()
    }

    /// The first cut that may have lost a transaction which was first sent to `ancestor`, after its number `known`.
    #[must_use]
    pub fn first_loss(&self, ancestor: Instance, known: OrderNo) -> Option<Cut> {
        let mut since = self.cuts().iter().copied().skip_while(|cut| cut.parent != ancestor);
        // A cut below `known` has lost numbers that the client has seen, even if it is marked as lossless.
        since.find(|cut| !cut.is_lossless || cut.order < known)
    }

    /// The cuts that stay when one is added: all, or all but the oldest.
    fn kept(&self) -> &[Cut] {
        if self.0.len() == CUTS_MAX { &self.cuts()[1..] } else { self.cuts() }
    }

    /// The ancestry of a successor.
    #[must_use]
    pub fn then(&self, cut: Cut) -> Self {
        let mut cuts = Few::from_slice(self.kept()).unwrap_or_default();
        let fits = cuts.push(cut);
        debug_assert!(fits.is_ok(), "the oldest has made room");
        Self(cuts)
    }

    /// This ancestry with a branch that is no ancestor: an instance whose order is this one's up to `cut`, and no
    /// further. It comes first, so that no ancestor's way to the present leads through it. If there is no room, the
    /// oldest goes.
    #[must_use]
    pub fn with_branch(&self, branch: Instance, cut: OrderNo) -> Self {
        let mut ancestry = Self::default().then(Cut::new(branch, cut, false));
        for cut in self.kept() {
            ancestry = ancestry.then(*cut);
        }
        ancestry
    }

    /// The last number that two instances share by their ancestries; `None` if they are not related.
    #[must_use]
    pub fn shared_with(&self, other: &Self) -> Option<OrderNo> {
        // Both have a common ancestor's order up to the earlier of their cuts. The ancestor that gives the most counts.
        self.cuts().iter().filter_map(|cut| Some(other.cut_of(cut.parent)?.order.min(cut.order))).max()
    }

    pub(super) const fn len(&self) -> usize {
        1 + self.0.len() * CUT_LEN
    }

    pub(super) fn write<'f, 'b>(&self, f: &'f mut Fields<'b>) -> &'f mut Fields<'b> {
        f.field(self.0.count());
        for cut in self.cuts() {
            f.field(cut.parent).field(cut.order).field(cut.is_lossless);
        }
        f
    }

    pub(super) fn read(r: &mut Reader<'_>) -> Result<Self, WireError> {
        let count = r.field::<u8>("cuts")?;
        let mut cuts = Few::new();
        for _ in 0..count {
            let cut = Cut::new(r.field("parent")?, r.field("cut")?, r.field("lossless")?);
            cuts.push(cut).map_err(|_| r.out_of_range("cuts", count, 0, CUTS_MAX))?;
        }
        Ok(Self(cuts))
    }
}
