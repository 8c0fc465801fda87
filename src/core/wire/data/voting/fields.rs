//! The fields of which a vote sequence's messages are made. Numbers are little-endian.
use core::marker::PhantomData;

use ordain_types::{NodeId, OrderNo, Participants};

/// The bytes that are yet to be read.
pub struct Input<'a>(pub(super) &'a [u8]);

impl<'a> Input<'a> {
    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.0.split_off(..N)?.try_into().ok()
    }

    pub(super) fn byte(&mut self) -> Option<u8> {
        self.array().map(u8::from_le_bytes)
    }

    pub(super) fn short(&mut self) -> Option<u16> {
        self.array().map(u16::from_le_bytes)
    }

    pub(super) fn word(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    pub(super) fn id(&mut self) -> Option<NodeId> {
        self.array().map(u32::from_le_bytes).map(NodeId::new)
    }

    pub(super) fn order(&mut self) -> Option<OrderNo> {
        self.word().map(OrderNo::new)
    }

    /// A length of at most `most`, and so many bytes.
    pub(super) fn counted(&mut self, most: usize) -> Option<&'a [u8]> {
        let len = usize::from(self.short()?);
        self.0.split_off(..len).filter(|_| len <= most)
    }

    pub(super) fn text(&mut self, most: usize) -> Option<&'a str> {
        str::from_utf8(self.counted(most)?).ok()
    }

    /// A list that is empty, or else valid for a transaction.
    pub(super) fn participants(&mut self) -> Option<Participants<'a>> {
        let count = usize::from(self.byte()?);
        let participants = Participants::new(self.0.split_off(..4 * count)?);
        (count == 0 || participants.check().is_ok()).then_some(participants)
    }

    pub(super) fn rest(&mut self) -> &'a [u8] {
        core::mem::take(&mut self.0)
    }
}

/// Appends fields.
pub(super) struct Output<'o, E>(pub(super) &'o mut E);

impl<E: Extend<u8>> Output<'_, E> {
    pub(super) fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.0.extend(bytes.iter().copied());
        self
    }

    pub(super) fn byte(&mut self, byte: u8) -> &mut Self {
        self.raw(&[byte])
    }

    pub(super) fn short(&mut self, number: u16) -> &mut Self {
        self.raw(&number.to_le_bytes())
    }

    pub(super) fn word(&mut self, number: u64) -> &mut Self {
        self.raw(&number.to_le_bytes())
    }

    pub(super) fn id(&mut self, id: NodeId) -> &mut Self {
        self.raw(&id.get().to_le_bytes())
    }

    pub(super) fn counted(&mut self, bytes: &[u8]) -> &mut Self {
        self.short(u16::try_from(bytes.len()).expect("texts and verdicts are short")).raw(bytes)
    }

    pub(super) fn text(&mut self, text: &str) -> &mut Self {
        self.counted(text.as_bytes())
    }

    pub(super) fn participants(&mut self, participants: Participants<'_>) -> &mut Self {
        self.byte(u8::try_from(participants.len()).expect("a call has few participants")).raw(participants.bytes())
    }
}

/// What a [`List`] consists of.
pub trait Item<'a>: Sized {
    /// Reads one item; `None` if it is invalid.
    fn read(input: &mut Input<'a>) -> Option<Self>;
}

/// Entries or notes, one after the other, as they are in a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct List<'a, T> {
    bytes: &'a [u8],
    item: PhantomData<T>,
}

impl<'a, T: Item<'a>> List<'a, T> {
    /// `None` unless the bytes are whole and valid items.
    #[must_use]
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        let mut rest = Self::trusted(bytes);
        rest.by_ref().for_each(drop);
        rest.bytes.is_empty().then_some(Self::trusted(bytes))
    }

    /// Items that were written or checked before. The list ends at one that is invalid.
    #[must_use]
    pub const fn trusted(bytes: &'a [u8]) -> Self {
        Self { bytes, item: PhantomData }
    }

    /// The bytes of the items that are left.
    #[must_use]
    pub const fn bytes(&self) -> &'a [u8] {
        self.bytes
    }
}

impl<'a, T: Item<'a>> Iterator for List<'a, T> {
    type Item = T;

    fn next(&mut self) -> Option<T> {
        let mut input = Input(self.bytes);
        let item = T::read(&mut input)?;
        self.bytes = input.0;
        Some(item)
    }
}
