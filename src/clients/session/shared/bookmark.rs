//! How far a subscriber has come: a [`Position`], or as opaque text a [`Bookmark`].
//!
//! **Format.** `b1-INSTANCE-SEQUENCE-NUMBER[-LANDMARK]-CHECKSUM`. The sequence is `pID`, `all` or `any`. The first two
//! have the prefix `c` if the bookmark stands for wherever the cursor is. The checksum is the first 8 hexadecimal
//! digits of the BLAKE3 hash of what precedes its hyphen. A format that says more gets another number than 1 and keeps
//! the checksum, so that this client knows it as newer.

use std::error::Error;
use std::fmt;
use std::str::FromStr;

use ordain_types::{Instance, NodeId, OrderNo, ParticipantSeq, Timestamp, TxId};
use ordain_wire::history::Landmark;

/// How far a subscriber has come, as two numbers of 64 bits without a sign. A [`Bookmark`] is easier to store, and
/// also shows if the cluster was rolled back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Position {
    /// The instance of the order. [`Instance::NONE`] accepts the one that a majority of the servers runs.
    pub instance: Instance,
    /// The number of the last transaction applied; 0 if there is none. For the whole order, this is its order number.
    pub seq: ParticipantSeq,
}

impl Position {
    /// Before the first transaction, of whichever instance the cluster runs. Both its numbers are 0.
    pub const START: Self = Self::new(Instance::NONE, ParticipantSeq::new(0));

    /// The position after the transaction `seq` of this instance.
    #[must_use]
    pub const fn new(instance: Instance, seq: ParticipantSeq) -> Self {
        Self { instance, seq }
    }
}

/// How far a subscriber has come, in which sequence and in which history. Store its text with the effects of the
/// transactions, in one commit.
///
/// The text is opaque: at most [`Bookmark::LEN_MAX`] ASCII letters, digits and hyphens, which do not sort. The clients
/// of all languages and of later releases read it.
///
/// ```
/// # use ordain::Bookmark;
/// let saved: String = Bookmark::START.to_string();
/// assert_eq!(saved.parse::<Bookmark>().unwrap(), Bookmark::START);
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Bookmark {
    instance: Instance,
    sequence: Sequence,
    seq: ParticipantSeq,
    #[doc(hidden)]
    pub landmark: Landmark,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Sequence {
    /// A position does not say whose it is.
    Any,
    /// A participant's, or the whole order.
    Of(Option<NodeId>),
    /// Likewise, but the subscriber had not yet learned where its cursor is. A program that stores this bookmark must
    /// resume at the cursor again: from the start, it would repeat work that it has acknowledged.
    AtCursorOf(Option<NodeId>),
}

impl Bookmark {
    /// Before the first transaction of any sequence, of whichever instance the cluster runs.
    pub const START: Self = Self { sequence: Sequence::Any, ..Self::new(None, Position::START) };
    /// The length that no bookmark's text exceeds, also in later releases.
    pub const LEN_MAX: usize = 127;

    #[doc(hidden)]
    #[must_use]
    pub const fn new(participant: Option<NodeId>, position: Position) -> Self {
        Self {
            instance: position.instance,
            sequence: Sequence::Of(participant),
            seq: position.seq,
            landmark: Landmark::NONE,
        }
    }

    /// The bookmark of a subscription that begins at its cursor, until it knows where that is.
    #[doc(hidden)]
    #[must_use]
    pub const fn at_cursor(participant: Option<NodeId>, position: Position) -> Self {
        Self { sequence: Sequence::AtCursorOf(participant), ..Self::new(participant, position) }
    }

    #[doc(hidden)]
    #[must_use]
    pub const fn is_at_cursor(self) -> bool {
        matches!(self.sequence, Sequence::AtCursorOf(_))
    }

    /// Its instance and number.
    #[must_use]
    pub const fn position(self) -> Position {
        Position::new(self.instance, self.seq)
    }

    /// The bookmark of a bare number of the same sequence.
    #[doc(hidden)]
    #[must_use]
    pub const fn at(self, seq: ParticipantSeq) -> Self {
        let sequence = match self.sequence {
            Sequence::AtCursorOf(participant) => Sequence::Of(participant),
            other => other,
        };
        Self { sequence, seq, landmark: Landmark::NONE, ..self }
    }

    /// The bookmark of another transaction of the same batch.
    #[doc(hidden)]
    #[must_use]
    pub const fn after(self, seq: ParticipantSeq, order: OrderNo, ts: Timestamp, tx: TxId) -> Self {
        self.at(seq).knowing(Landmark::of(order, ts, tx))
    }

    #[doc(hidden)]
    #[must_use]
    pub const fn knowing(self, landmark: Landmark) -> Self {
        Self { landmark, ..self }
    }

    /// Its position, unless it is known to be of another sequence, which is then the error.
    #[doc(hidden)]
    pub fn position_in(self, subscribed: Option<NodeId>) -> Result<Position, Option<NodeId>> {
        match self.sequence {
            Sequence::Of(given) | Sequence::AtCursorOf(given) if given != subscribed => Err(given),
            _ => Ok(self.position()),
        }
    }

    fn of_fields(fields: &str) -> Option<Self> {
        let mut fields = fields.splitn(4, '-');
        let instance = fields.next()?;
        let sequence = fields.next()?;
        let seq = fields.next()?;
        let landmark = fields.next().map_or(Some(Landmark::NONE), Landmark::parse)?;
        let participant = |text: &str| match text {
            "all" => Some(None),
            id => Some(Some(NodeId::new(id.strip_prefix('p')?.parse().ok()?))),
        };
        let sequence = match sequence.strip_prefix('c') {
            Some(rest) => Sequence::AtCursorOf(participant(rest)?),
            None if sequence == "any" => Sequence::Any,
            None => Sequence::Of(participant(sequence)?),
        };
        let instance = Instance::new(u64::from_str_radix(instance, 16).ok()?);
        Some(Self { instance, sequence, seq: ParticipantSeq::new(seq.parse().ok()?), landmark })
    }
}

/// For a program that has stored positions.
impl From<Position> for Bookmark {
    fn from(position: Position) -> Self {
        Self { sequence: Sequence::Any, ..Self::new(None, position) }
    }
}

#[doc(hidden)]
#[must_use]
pub fn checksum(body: &str) -> String {
    blake3::hash(body.as_bytes()).to_hex()[..8].to_owned()
}

impl fmt::Display for Bookmark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |participant: Option<NodeId>| participant.map_or("all".to_owned(), |id| format!("p{}", id.get()));
        let sequence = match self.sequence {
            Sequence::Any => "any".to_owned(),
            Sequence::Of(participant) => name(participant),
            Sequence::AtCursorOf(participant) => format!("c{}", name(participant)),
        };
        let landmark = if self.landmark == Landmark::NONE { String::new() } else { format!("-{}", self.landmark) };
        let body = format!("b1-{:016x}-{sequence}-{}{landmark}", self.instance.get(), self.seq.get());
        write!(f, "{body}-{}", checksum(&body))
    }
}

/// Ignores white space around the text, as a file or a padded column adds it. The empty text is [`Bookmark::START`].
impl FromStr for Bookmark {
    type Err = BookmarkError;

    fn from_str(text: &str) -> Result<Self, BookmarkError> {
        let text = ordain_types::typed::value(text);
        if text.is_empty() {
            return Ok(Self::START);
        }
        let (body, sum) = text.rsplit_once('-').ok_or(BookmarkError::Invalid)?;
        if checksum(body) != sum {
            return Err(BookmarkError::Invalid);
        }
        let fields = body.strip_prefix("b1-").ok_or(BookmarkError::Newer)?;
        Self::of_fields(fields).ok_or(BookmarkError::Invalid)
    }
}

/// Why a text is not a [`Bookmark`].
#[derive(Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum BookmarkError {
    /// It is something else, or was cut short or changed.
    Invalid,
    /// A later release has written it. Upgrade the client.
    Newer,
}

impl fmt::Display for BookmarkError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Invalid => write!(
                f,
                "this is not a bookmark, or it was truncated or changed. Store bookmarks exactly as you receive them, \
                 and allow for {} characters",
                Bookmark::LEN_MAX
            ),
            Self::Newer => write!(f, "this bookmark was written by a later release; upgrade the client"),
        }
    }
}

impl Error for BookmarkError {}

ordain_types::debug_as_text!(Bookmark, BookmarkError);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_read_back_and_any_damage_is_noticed() {
        let last = Position::new(Instance::new(u64::MAX), ParticipantSeq::new(u64::MAX));
        let landmark = Landmark { order: OrderNo::new(5), stamp: u64::MAX };
        let longest = Bookmark::new(Some(NodeId::new(u32::MAX)), last).knowing(landmark);
        let [whole, part] = [None, Some(NodeId::new(7))].map(|of| Bookmark::at_cursor(of, Position::START));
        for bookmark in [Bookmark::START, Bookmark::new(None, last), longest, whole, part] {
            let text = bookmark.to_string();
            assert!(text.len() <= Bookmark::LEN_MAX && format!("{text} \n").parse() == Ok(bookmark), "{text}");
            for at in 1..text.len() {
                for damaged in [text[..at].to_owned(), format!("{}{}", &text[..at], &text[at + 1..])] {
                    assert_eq!(damaged.parse::<Bookmark>(), Err(BookmarkError::Invalid), "{damaged}");
                }
            }
        }
        assert_eq!(format!("b2-more-{}", checksum("b2-more")).parse::<Bookmark>(), Err(BookmarkError::Newer));
    }
}
