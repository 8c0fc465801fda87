//! MISSING: a server says which bytes of an upload it lacks (R-UPLOAD).
//!
//! `docs/reference/wire.md` has the layout and the rules.
//!
//! **Compatibility**: only a piece that comes with WANTS_MISSING gets MISSING. That has the form of a session, like
//! [SINCE](crate::since), so older servers skip it.
//! **Replay**: it decides only which pieces are sent again, and never what becomes of the request.
use core::ops::Range;

use ordain_types::{LONG_DATA_MAX, RequestNo, SessionId, Timestamp};

use crate::WireError;
use crate::bytes::{BodyWriter, Few, Field, Full, RawMessages, Reader};
use crate::client::{as_switch, put_session};

/// The most ranges in one message: enough if every second piece of the longest data is lost.
pub const RANGES_MAX: usize = 32;
const RANGE_LEN: usize = 4;
const WANTS_MISSING: SessionId = SessionId { created: Timestamp::new(0xfa << 56), nonce: 0 };

/// Appends WANTS_MISSING. It replaces the session in force, so [`put_session`] must follow.
///
/// # Errors
/// [`Full`] if it does not fit; nothing is written or noted then.
pub fn ask(body: &mut BodyWriter<'_>, in_force: &mut SessionId) -> Result<(), Full> {
    put_session(body, in_force, WANTS_MISSING)
}

/// Whether a body has WANTS_MISSING. It applies to the whole datagram.
#[must_use]
pub fn is_asked_for(body: &[u8]) -> bool {
    RawMessages::new(body).map_while(Result::ok).any(|raw| as_switch(raw) == Some(WANTS_MISSING))
}

/// The bytes of a request's data that a server has not got. Without any, it has all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Missing<'a> {
    /// Which request.
    pub request: RequestNo,
    ranges: &'a [[u8; RANGE_LEN]],
}

impl<'a> Missing<'a> {
    /// Message type.
    pub const KIND: u8 = 0x73;
    /// The most bytes of the payload.
    pub const LEN_MAX: usize = RequestNo::LEN + RANGES_MAX * RANGE_LEN;

    /// Appends the message for these ascending ranges. If there are too many, the last that fits covers the rest.
    ///
    /// # Errors
    /// [`Full`] if it does not fit; nothing is written then.
    pub fn put(
        request: RequestNo,
        ranges: impl Iterator<Item = Range<usize>>,
        body: &mut BodyWriter<'_>,
    ) -> Result<(), Full> {
        let narrow = |offset: usize| u16::try_from(offset).unwrap_or(u16::MAX);
        let mut listed = Few::<[u16; 2], RANGES_MAX>::new();
        for range in ranges {
            if let Err([_, end]) = listed.push([narrow(range.start), narrow(range.end)]) {
                listed.as_mut_slice()[RANGES_MAX - 1][1] = end;
            }
        }
        let mut f = body.message(Self::KIND, 0, RequestNo::LEN + listed.len() * RANGE_LEN)?;
        f.field(request);
        for [start, end] in listed.as_slice() {
            f.field(*start).field(*end);
        }
        f.done();
        Ok(())
    }

    /// The missing bytes, in ascending order.
    pub fn ranges(&self) -> impl DoubleEndedIterator<Item = Range<usize>> + use<'a> {
        self.ranges.iter().map(|&[start_low, start_high, end_low, end_high]| {
            usize::from(u16::from_le_bytes([start_low, start_high]))
                ..usize::from(u16::from_le_bytes([end_low, end_high]))
        })
    }

    /// Whether the server has all bytes.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Whether the server lacks any of these bytes.
    #[must_use]
    pub fn has_any_of(&self, bytes: &Range<usize>) -> bool {
        self.ranges().any(|missing| missing.start < bytes.end && bytes.start < missing.end)
    }

    pub(crate) fn read(payload: &'a [u8]) -> Result<Self, WireError> {
        let mut r = Reader::new(Self::KIND, payload);
        let request = r.field("request")?;
        let count = ((payload.len() - RequestNo::LEN) / RANGE_LEN).min(RANGES_MAX);
        let (ranges, _) = r.slice(count * RANGE_LEN)?.as_chunks();
        r.end()?;
        let missing = Self { request, ranges };
        let mut previous_end = 0;
        for range in missing.ranges() {
            r.within("start", range.start as u64, previous_end as u64, LONG_DATA_MAX - 1)?;
            r.within("end", range.end as u64, range.start as u64 + 1, LONG_DATA_MAX)?;
            previous_end = range.end;
        }
        Ok(missing)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bytes::HEAD_LEN;

    fn encode(ranges: impl Iterator<Item = Range<usize>>) -> Vec<u8> {
        let mut buffer = [0; HEAD_LEN + Missing::LEN_MAX];
        let mut body = BodyWriter::new(&mut buffer);
        Missing::put(RequestNo::new(7), ranges, &mut body).unwrap();
        body.bytes()[HEAD_LEN..].to_vec()
    }

    #[test]
    fn the_last_range_covers_those_that_do_not_fit() {
        let payload = encode((0..100).map(|index| 10 * index..10 * index + 5));
        let missing = Missing::read(&payload).unwrap();
        assert_eq!(missing.ranges().count(), RANGES_MAX);
        assert_eq!(missing.ranges().next_back(), Some(310..995));
        assert!(missing.has_any_of(&(4..10)) && !missing.has_any_of(&(5..10)));
    }

    #[test]
    fn ranges_must_ascend_within_the_longest_data() {
        for ranges in [[0..5, 4..9], [0..5, 7..7], [0..5, 7..LONG_DATA_MAX + 1]] {
            assert!(Missing::read(&encode(ranges.into_iter())).is_err());
        }
        assert!(Missing::read(&[0; RequestNo::LEN + 1]).is_err());
        assert!(Missing::read(&[0; RequestNo::LEN]).unwrap().is_empty());
    }
}
