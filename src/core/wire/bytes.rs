//! Reading and writing little-endian fields in place, and messages in a body.
//!
//! A **body** is a run of messages, each with the header of 4 bytes that `docs/reference/wire.md` specifies. Between
//! servers, `aux` is zero unless the message says otherwise.
//!
//! **Why no serialisation crate.** The layout is the contract with clients in other languages, so diagrams specify it,
//! not derived code.
//!
//! **Invariants**: reading never panics, whatever the bytes; a writer writes a message whole or not at all.
//!
//! **Limits**: one payload, 65,535 bytes by its length field, [`super::PAYLOAD_MAX`] by the datagram.
//!
//! **Budget**: 260 instructions an entry for fields and rings (`bench/budget.rs`).

use core::error::Error;
use core::fmt;
use core::hint::cold_path;

use ordain_types::{
    Epoch, FrameNo, Incarnation, Instance, NodeId, OrderNo, PARTICIPANTS_MAX, ParticipantSeq, Principal, Reading,
    RequestNo, SERVERS_MAX, ServerId, ServerSet, SessionId, Span, StreamId, Timestamp, TxId,
};

use super::{Participants, WireError};

/// Bytes of a message head.
pub const HEAD_LEN: usize = 4;

/// The message does not fit into the rest of the buffer: send it, and start another datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Full {
    /// Bytes needed, head included.
    pub need: usize,
    /// Bytes left.
    pub room: usize,
}

impl fmt::Display for Full {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { need, room } = self;
        write!(f, "the message needs {need} bytes including its header, but the buffer has only {room} bytes free")
    }
}

impl Error for Full {}

/// A short inline list: at most `N` values, no allocation.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Few<T, const N: usize> {
    items: [T; N],
    len: u8,
}

impl<T: Copy + Default, const N: usize> Few<T, N> {
    /// An empty list.
    #[must_use]
    #[inline]
    pub fn new() -> Self {
        const { assert!(N <= u8::MAX as usize) };
        Self { items: [T::default(); N], len: 0 }
    }
    /// A copy of `items`; `None` if there are more than `N`.
    #[must_use]
    pub fn from_slice(items: &[T]) -> Option<Self> {
        let mut list = Self::new();
        for item in items {
            list.push(*item).ok()?;
        }
        Some(list)
    }
    /// Appends; gives the value back when there are `N` already.
    ///
    /// # Errors
    /// The value, when the list is full.
    pub fn push(&mut self, item: T) -> Result<(), T> {
        let Some(slot) = self.items.get_mut(usize::from(self.len)) else { return Err(item) };
        *slot = item;
        self.len += 1;
        Ok(())
    }
    /// The values.
    #[must_use]
    pub fn as_slice(&self) -> &[T] {
        &self.items[..usize::from(self.len)]
    }

    /// The items, to change.
    #[must_use]
    pub fn as_mut_slice(&mut self) -> &mut [T] {
        &mut self.items[..usize::from(self.len)]
    }
    /// How many.
    #[must_use]
    #[inline]
    pub const fn len(&self) -> usize {
        self.len as usize
    }
    /// The length as the byte used on the wire.
    pub(super) const fn count(&self) -> u8 {
        self.len
    }
    /// Whether there are none.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }
}

impl<T: Copy + Default, const N: usize> Default for Few<T, N> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T: fmt::Debug + Copy + Default, const N: usize> fmt::Debug for Few<T, N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.as_slice()).finish()
    }
}

/// Reads the fields of one payload in order; every read is checked.
pub(super) struct Reader<'a> {
    kind: u8,
    len: usize,
    left: &'a [u8],
}

impl<'a> Reader<'a> {
    /// At the start of `payload`, of a message of type `kind` (for errors).
    #[inline]
    pub(super) const fn new(kind: u8, payload: &'a [u8]) -> Self {
        Self { kind, len: payload.len(), left: payload }
    }
    #[inline]
    fn short(&self, wanted: usize) -> WireError {
        cold_path();
        WireError::Short { kind: self.kind, need: self.len - self.left.len() + wanted, got: self.len }
    }
    #[inline]
    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], WireError> {
        self.chunk().copied()
    }
    /// The next `N` bytes, borrowed.
    #[inline(always)]
    pub(super) fn chunk<const N: usize>(&mut self) -> Result<&'a [u8; N], WireError> {
        let Some((head, rest)) = self.left.split_first_chunk::<N>() else { return Err(self.short(N)) };
        self.left = rest;
        Ok(head)
    }
    /// The next `n` bytes, borrowed.
    #[inline(always)]
    pub(super) fn slice(&mut self, n: usize) -> Result<&'a [u8], WireError> {
        let Some((head, rest)) = self.left.split_at_checked(n) else { return Err(self.short(n)) };
        self.left = rest;
        Ok(head)
    }
    /// A field of its type; `name` is for errors.
    #[inline]
    pub(super) fn field<T: Field>(&mut self, name: &'static str) -> Result<T, WireError> {
        T::read(self, name)
    }
    /// `N` bytes that must be zero.
    pub(super) fn zeros<const N: usize>(&mut self) -> Result<(), WireError> {
        if self.array::<N>()? == [0; N] { Ok(()) } else { Err(self.not_zero("reserved")) }
    }
    pub(super) fn fields<T: Field + Default, const N: usize>(
        &mut self,
        name: &'static str,
    ) -> Result<[T; N], WireError> {
        let mut all = [T::default(); N];
        for item in &mut all {
            *item = self.field(name)?;
        }
        Ok(all)
    }
    /// `count` fields, at most `N`.
    #[inline]
    pub(super) fn few<T: Field + Default, const N: usize>(
        &mut self,
        name: &'static str,
        count: u8,
    ) -> Result<Few<T, N>, WireError> {
        let mut list = Few::new();
        for _ in 0..count {
            let item = self.field(name)?;
            list.push(item).map_err(|_| self.out_of_range(name, count, 0, N))?;
        }
        Ok(list)
    }
    pub(super) const fn rest(&self) -> &'a [u8] {
        self.left
    }
    /// Takes the first item off `left`, a list in a message of this kind that was validated before.
    pub(super) fn next_item<T>(
        kind: u8,
        left: &mut &'a [u8],
        read: impl FnOnce(&mut Self) -> Result<T, WireError>,
    ) -> Option<T> {
        if left.is_empty() {
            return None;
        }
        let mut r = Self::new(kind, left);
        let item = read(&mut r).ok();
        debug_assert!(item.is_some(), "validated when parsed");
        *left = r.rest();
        item
    }
    /// Checks that no bytes are left.
    pub(super) const fn end(&self) -> Result<(), WireError> {
        if self.left.is_empty() {
            return Ok(());
        }
        Err(WireError::Long { kind: self.kind, want: self.len - self.left.len(), got: self.len })
    }
    /// Checks that a field's value is in `low..=high`.
    #[inline(always)]
    pub(super) fn within(&self, field: &'static str, value: u64, low: u64, high: usize) -> Result<(), WireError> {
        let is_within = value >= low && usize::try_from(value).unwrap_or(usize::MAX) <= high;
        if is_within { Ok(()) } else { Err(self.out_of_range(field, value, low, high)) }
    }
    /// Checks the head of an answer or a record that carries `count` of its `total` parts, from part `first` on.
    #[inline(always)]
    pub(super) fn check_parts(&self, order: OrderNo, [total, first, count]: [u8; 3]) -> Result<(), WireError> {
        self.within("order", order.get(), 1, usize::MAX)?;
        self.within("total", total.into(), 1, PARTICIPANTS_MAX)?;
        self.within("first", first.into(), 0, usize::from(total) - 1)?;
        self.within("parts", count.into(), 1, usize::from(total - first))
    }
    /// The error of a field outside its range.
    #[inline]
    pub(super) fn out_of_range(&self, field: &'static str, value: impl Into<u64>, low: u64, high: usize) -> WireError {
        cold_path();
        let high = u64::try_from(high).unwrap_or(u64::MAX);
        WireError::Range { kind: self.kind, field, value: value.into(), low, high }
    }
    pub(super) const fn not_zero(&self, field: &'static str) -> WireError {
        WireError::NotZero { kind: self.kind, field }
    }
}

/// Fills the payload of one message, whose length was reserved; leaving a byte unwritten or writing one too many is a
/// bug.
pub(super) struct Fields<'b> {
    left: &'b mut [u8],
}

impl<'b> Fields<'b> {
    #[inline]
    pub(super) const fn new(bytes: &'b mut [u8]) -> Self {
        Self { left: bytes }
    }
    #[inline]
    pub(super) fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        let (head, rest) = core::mem::take(&mut self.left).split_at_mut(bytes.len());
        head.copy_from_slice(bytes);
        self.left = rest;
        self
    }
    /// Writes the ids. Most lists are so short that calling `memcpy` would cost more than the copy.
    #[inline(always)]
    pub(super) fn participants(&mut self, participants: Participants<'_>) -> &mut Self {
        let ids = participants.bytes();
        // Two words, which may overlap, cover any list of 8 to 16 bytes.
        if ids.len() > 16 {
            return self.bytes(ids);
        }
        let Some((first, last)) = ids.first_chunk().zip(ids.last_chunk()) else { return self.bytes(ids) };
        let first = u64::from_ne_bytes(*first);
        let last = u64::from_ne_bytes(*last);
        let space = self.left.split_off_mut(..ids.len()).expect("the bytes were reserved");
        space[..8].copy_from_slice(&first.to_ne_bytes());
        space[ids.len() - 8..].copy_from_slice(&last.to_ne_bytes());
        self
    }
    #[inline]
    pub(super) fn field<T: Field>(&mut self, value: T) -> &mut Self {
        value.write(self);
        self
    }
    pub(super) fn zeros(&mut self, count: usize) -> &mut Self {
        self.left.split_off_mut(..count).expect("the bytes were reserved").fill(0);
        self
    }
    pub(super) fn all<T: Field>(&mut self, values: &[T]) -> &mut Self {
        for value in values {
            value.write(self);
        }
        self
    }
    /// Asserts that all reserved bytes have been written.
    pub(super) fn done(&self) {
        debug_assert!(self.left.is_empty(), "{} bytes of a message left unwritten", self.left.len());
    }
}

/// Writes messages into a caller's buffer: the body of one datagram.
#[derive(Debug)]
pub struct BodyWriter<'b> {
    buf: &'b mut [u8],
    len: usize,
}

impl<'b> BodyWriter<'b> {
    /// Over `buf`, whose length is the limit of the body ([`super::body_max`] of the payload configured).
    #[inline]
    pub const fn new(buf: &'b mut [u8]) -> Self {
        Self { buf, len: 0 }
    }
    /// Continues after the first `len` bytes of `buf`, which hold whole messages.
    pub fn after(buf: &'b mut [u8], len: usize) -> Self {
        Self { len: len.min(buf.len()), buf }
    }
    /// Bytes written.
    #[must_use]
    #[inline]
    pub const fn len(&self) -> usize {
        self.len
    }
    /// Whether nothing has been written.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }
    /// Largest payload that the next message can have.
    #[must_use]
    pub const fn room(&self) -> usize {
        (self.buf.len() - self.len).saturating_sub(HEAD_LEN)
    }
    /// What was written.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.buf[..self.len]
    }
    /// Forgets what was written after the first `len` bytes, which must end a message.
    pub const fn truncate(&mut self, len: usize) {
        if len < self.len {
            self.len = len;
        }
    }
    /// Appends a message whose payload is ready.
    ///
    /// # Errors
    /// [`Full`] if it does not fit; nothing is written then.
    #[inline]
    pub fn put_payload(&mut self, kind: u8, aux: u8, payload: &[u8]) -> Result<(), Full> {
        self.message(kind, aux, payload.len())?.bytes(payload);
        Ok(())
    }
    /// The space for the payload of the next message. What is written there counts once [`BodyWriter::message`] claims
    /// it.
    #[inline]
    pub(super) fn spare(&mut self) -> &mut [u8] {
        self.buf.get_mut(self.len + HEAD_LEN..).unwrap_or_default()
    }
    /// Checks that a payload of this length fits, and returns the length as it travels.
    #[inline]
    pub(super) fn length_of(&self, payload_len: usize) -> Result<u16, Full> {
        let room = self.buf.len() - self.len;
        let need = HEAD_LEN + payload_len;
        match u16::try_from(payload_len) {
            Ok(length) if need <= room => Ok(length),
            _ => Err(Full { need, room }),
        }
    }
    /// Writes the head of a message and hands out its payload to fill.
    #[inline]
    pub(super) fn message(&mut self, kind: u8, aux: u8, payload_len: usize) -> Result<Fields<'_>, Full> {
        let length = self.length_of(payload_len)?;
        let need = HEAD_LEN + payload_len;
        let (head, payload) = self.buf[self.len..][..need].split_at_mut(HEAD_LEN);
        self.len += need;
        Fields::new(head).field(kind).field(aux).field(length);
        Ok(Fields::new(payload))
    }
}

/// One message as it lies in the body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Raw<'a> {
    pub(super) kind: u8,
    pub(super) aux: u8,
    pub(super) payload: &'a [u8],
}

impl Raw<'_> {
    /// Checks that `aux` is zero.
    pub(super) const fn without_aux(self) -> Result<Self, WireError> {
        if self.aux == 0 { Ok(self) } else { Err(WireError::Aux { kind: self.kind, aux: self.aux }) }
    }
}

/// Splits a body into messages.
#[derive(Clone, Debug)]
pub(super) struct RawMessages<'a> {
    left: &'a [u8],
}

impl<'a> RawMessages<'a> {
    #[inline]
    pub(super) const fn new(body: &'a [u8]) -> Self {
        Self { left: body }
    }
    #[inline]
    fn split(&mut self) -> Result<Raw<'a>, WireError> {
        // After an error nothing is left, so the iteration ends.
        let left = core::mem::take(&mut self.left);
        let Some((&[kind, aux, low, high], rest)) = left.split_first_chunk::<HEAD_LEN>() else {
            return Err(WireError::Head { left: left.len() });
        };
        let length = usize::from(u16::from_le_bytes([low, high]));
        let Some((payload, rest)) = rest.split_at_checked(length) else {
            return Err(WireError::Overrun { kind, length, left: rest.len() });
        };
        self.left = rest;
        Ok(Raw { kind, aux, payload })
    }
}

impl<'a> Iterator for RawMessages<'a> {
    type Item = Result<Raw<'a>, WireError>;
    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if self.left.is_empty() { None } else { Some(self.split()) }
    }
}

/// A fixed-size field: little-endian, in place.
pub(super) trait Field: Copy {
    /// Bytes on the wire.
    const LEN: usize;
    /// Reads it; `name` is for errors.
    fn read(r: &mut Reader<'_>, name: &'static str) -> Result<Self, WireError>;
    fn write(self, f: &mut Fields<'_>);
}

macro_rules! plain {
    ($($int:ty),*) => {$(
        impl Field for $int {
            const LEN: usize = size_of::<$int>();
            #[inline]
            fn read(r: &mut Reader<'_>, _: &'static str) -> Result<Self, WireError> {
                r.array().map(<$int>::from_le_bytes)
            }
            #[inline]
            fn write(self, f: &mut Fields<'_>) {
                f.bytes(&self.to_le_bytes());
            }
        }
    )*};
}
plain!(u8, u16, u32, u64);

macro_rules! wrapped {
    ($($name:ident($inner:ty)),* $(,)?) => {$(
        impl Field for $name {
            const LEN: usize = <$inner>::LEN;
            #[inline]
            fn read(r: &mut Reader<'_>, name: &'static str) -> Result<Self, WireError> {
                <$inner>::read(r, name).map($name::new)
            }
            #[inline]
            fn write(self, f: &mut Fields<'_>) {
                self.get().write(f);
            }
        }
    )*};
}
wrapped!(
    Timestamp(u64),
    Reading(u64),
    Span(u64),
    OrderNo(u64),
    ParticipantSeq(u64),
    FrameNo(u64),
    Epoch(u32),
    RequestNo(u64),
    NodeId(u32),
    Incarnation(u64),
    Instance(u64),
    Principal(u64),
);

impl Field for ServerSet {
    const LEN: usize = 1;
    fn read(r: &mut Reader<'_>, name: &'static str) -> Result<Self, WireError> {
        let bits: u8 = r.field(name)?;
        r.within(name, bits.into(), 0, Self::all(SERVERS_MAX).bits().into())?;
        Ok(Self::from_bits(bits))
    }
    fn write(self, f: &mut Fields<'_>) {
        f.field(self.bits());
    }
}

impl Field for ServerId {
    const LEN: usize = 1;
    #[inline]
    fn read(r: &mut Reader<'_>, name: &'static str) -> Result<Self, WireError> {
        let index: u8 = r.field(name)?;
        Self::from_index(usize::from(index)).ok_or_else(|| r.out_of_range(name, index, 0, SERVERS_MAX - 1))
    }
    #[inline]
    fn write(self, f: &mut Fields<'_>) {
        self.byte().write(f);
    }
}

impl Field for StreamId {
    const LEN: usize = 8;
    #[inline]
    fn read(r: &mut Reader<'_>, name: &'static str) -> Result<Self, WireError> {
        let server = r.field(name)?;
        r.zeros::<3>()?;
        Ok(Self { server, opened: r.field(name)? })
    }
    #[inline]
    fn write(self, f: &mut Fields<'_>) {
        f.field(self.server).bytes(&[0; 3]).field(self.opened);
    }
}

impl Field for SessionId {
    const LEN: usize = 16;
    #[inline]
    fn read(r: &mut Reader<'_>, _: &'static str) -> Result<Self, WireError> {
        r.array().map(Self::from_bytes)
    }
    #[inline]
    fn write(self, f: &mut Fields<'_>) {
        f.bytes(&self.to_bytes());
    }
}

impl Field for TxId {
    const LEN: usize = 16;
    #[inline]
    fn read(r: &mut Reader<'_>, _: &'static str) -> Result<Self, WireError> {
        r.array().map(Self::new)
    }
    #[inline]
    fn write(self, f: &mut Fields<'_>) {
        f.bytes(&self.bytes());
    }
}

/// Declares a message whose payload is its fields in the order written, without padding. It gets `KIND`, `LEN`, `put`
/// and `read`. A last field of variable length may follow after `then`; its type needs `len`, `write` and `read`.
macro_rules! fixed_message {
    ($(#[$doc:meta])* $name:ident = $kind:literal, $len:literal {
        $($(#[$field_doc:meta])* $field:ident: $ty:ty),* $(,)?
    } $(then $tail:ident: $tail_ty:ty)?) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub struct $name {
            $($(#[$field_doc])* pub $field: $ty,)*
            $(#[doc = concat!("The sender's ", stringify!($tail), ".")] pub $tail: $tail_ty,)?
        }

        impl $name {
            /// Message type.
            pub const KIND: u8 = $kind;
            /// Bytes of the payload's fixed fields.
            pub const LEN: usize = $len;

            /// Appends it to a body.
            ///
            /// # Errors
            /// [`Full`]($crate::Full) if it does not fit; nothing is written then.
            pub fn put(&self, body: &mut $crate::BodyWriter<'_>) -> Result<(), $crate::Full> {
                let mut fields = body.message($kind, 0, $len $(+ self.$tail.len())?)?;
                $(fields.field(self.$field);)*
                $(self.$tail.write(&mut fields);)?
                fields.done();
                Ok(())
            }

            #[inline]
            pub(crate) fn read(payload: &[u8]) -> Result<Self, $crate::WireError> {
                let mut reader = $crate::bytes::Reader::new($kind, payload);
                let message = Self {
                    $($field: reader.field(stringify!($field))?,)*
                    $($tail: <$tail_ty>::read(&mut reader)?,)?
                };
                reader.end()?;
                Ok(message)
            }
        }

        const _: () = assert!($len == 0 $(+ <$ty as $crate::bytes::Field>::LEN)*);
    };
}
pub(super) use fixed_message;
