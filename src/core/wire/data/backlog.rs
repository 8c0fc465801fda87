//! BACKLOG and BACKLOGS: registering participants, acknowledging their transactions, and listing them.
//!
//! `docs/reference/wire.md` has the layouts and the rules.
//!
//! **Replay.** An add or a remove does nothing once a later one has been delivered, because of its `seen`. An
//! acknowledgement stays true. Another instance refuses all three. Old BACKLOGS name another reader's session or an
//! old id, as [RECORDS](crate::records) do.

use ordain_types::{NodeId, ParticipantSeq, Span, Timestamp};

use super::cursor::CursorId;
use crate::WireError;
use crate::bytes::{BodyWriter, Fields, Full, Reader};
use crate::command::{BacklogState, Change, Declined};

/// What a BACKLOG asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Action {
    /// The participant's state.
    Show,
    /// The states of the registered participants, from this one on.
    List,
    /// A change, and the participant's state.
    Change(Change),
    /// Puts votes in force for a replica of the participant.
    EnableVotes,
}

/// BACKLOG: shows or changes a participant's registration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Backlog {
    /// Echoed in the reply.
    pub id: u32,
    /// Which participant; for a list, the lowest.
    pub participant: NodeId,
    /// What to do.
    pub action: Action,
    /// Only in the long form: which cursor; for a list, the lowest.
    pub cursor: Option<CursorId>,
}

impl Backlog {
    /// Message type.
    pub const KIND: u8 = 0x4b;
    /// Bytes of the payload.
    pub const LEN: usize = 25;
    /// Bytes of its long form.
    pub const LONG_LEN: usize = Self::LEN + CursorId::REST_LEN + 16;
    /// A show or a list whose id is less than this after the client's last may be taken for another attempt at that
    /// one.
    pub const IDS_APART: u32 = 8;
    /// A subscriber's acknowledgement of 0 with this id or a higher one *claims* the cursor. The low 16 bits count its
    /// claims. It is declined as [`Declined::Stale`] if another subscriber has renewed its own claim since the last.
    pub const CLAIM_ID_MIN: u32 = 0xffff_0000;
    /// A subscriber's show with this id asks where to begin reading. The reply leaves out of `acked` what nobody has
    /// acknowledged, because the cursor was added after it.
    pub const RESUME_ID: u32 = Self::CLAIM_ID_MIN - 1;
    /// A client that has not measured the round trip waits at most this long for one server, and then asks the next.
    pub const TIMEOUT_MAX: Span = Span::secs(4);

    /// The number of the claim that has this id, if it is the id of a claim.
    #[must_use]
    pub fn claim_number(id: u32) -> Option<u16> {
        u16::try_from(id.checked_sub(Self::CLAIM_ID_MIN)?).ok()
    }

    /// Creates the message.
    #[must_use]
    pub const fn new(id: u32, participant: NodeId, action: Action) -> Self {
        Self { id, participant, action, cursor: None }
    }

    /// Creates the long form.
    #[must_use]
    pub const fn long(id: u32, cursor: CursorId, action: Action) -> Self {
        Self { id, participant: cursor.id, action, cursor: Some(cursor) }
    }

    /// The short form, unless the cursor needs the long one.
    #[must_use]
    pub const fn about(id: u32, cursor: CursorId, action: Action) -> Self {
        match cursor.participant() {
            Some(participant) if !cursor.is_named() => Self::new(id, participant, action),
            _ => Self::long(id, cursor, action),
        }
    }

    /// The cursor that is meant, in either form.
    #[must_use]
    pub fn subject(&self) -> CursorId {
        self.cursor.unwrap_or_else(|| self.participant.into())
    }

    /// Appends it to a body.
    ///
    /// # Errors
    /// [`Full`] if it does not fit; nothing is written then.
    pub fn put(&self, body: &mut BodyWriter<'_>) -> Result<(), Full> {
        let len = if self.cursor.is_some() { Self::LONG_LEN } else { Self::LEN };
        body.put_payload(Self::KIND, 0, &self.long_payload()[..len])
    }

    /// The payload in the long form. That of the short form is its first `LEN` bytes.
    #[must_use]
    pub fn long_payload(&self) -> [u8; Self::LONG_LEN] {
        let (action, value, seen, start_and_rule) = match self.action {
            Action::Show => (SHOW, 0, 0, [None; 2]),
            Action::EnableVotes => (ENABLE_VOTES, 0, 0, [None; 2]),
            Action::List => (LIST, 0, 0, [None; 2]),
            Action::Change(Change::Add { quota, seen }) => (ADD, quota, seen, [None; 2]),
            Action::Change(Change::Remove { seen }) => (REMOVE, 0, seen, [None; 2]),
            Action::Change(Change::Ack { seq }) => (ACK, seq.get(), 0, [None; 2]),
            Action::Change(Change::AddCursor { quota, seen, after, drop_after }) => {
                (ADD_CURSOR, quota, seen, [after.map(ParticipantSeq::get), drop_after.map(Span::get)])
            }
        };
        let mut payload = [0; Self::LONG_LEN];
        let mut f = Fields::new(&mut payload);
        f.field(self.id).field(self.participant).field(action).field(value).field(seen);
        // Zero stands for a value that is not given, so the others are one higher.
        let start_and_rule = start_and_rule.map(|given| given.map_or(0, |value| value.saturating_add(1)));
        self.subject().write_rest(&mut f).all(&start_and_rule).done();
        payload
    }

    /// Parses the payload of its message.
    ///
    /// # Errors
    /// If the bytes are malformed.
    pub fn read(payload: &[u8]) -> Result<Self, WireError> {
        let mut r = Reader::new(Self::KIND, payload);
        let id = r.field("id")?;
        let participant = r.field("participant")?;
        let action: u8 = r.field("action")?;
        let value: u64 = r.field("value")?;
        let seen: u64 = r.field("seen")?;
        let is_long = payload.len() >= Self::LONG_LEN;
        let cursor = if is_long { Some(CursorId::read_rest(&mut r, participant)?) } else { None };
        let start_and_rule: [u64; 2] = if is_long { r.fields("start and rule")? } else { [0; 2] };
        let action = match (action, value, seen, start_and_rule) {
            (SHOW, 0, 0, [0, 0]) => Action::Show,
            (LIST, 0, 0, [0, 0]) => Action::List,
            (ADD, quota, seen, [0, 0]) => Action::Change(Change::Add { quota, seen }),
            (REMOVE, 0, seen, [0, 0]) => Action::Change(Change::Remove { seen }),
            (ACK, seq, 0, [0, 0]) => Action::Change(Change::Ack { seq: ParticipantSeq::new(seq) }),
            (ADD_CURSOR, quota, seen, [after, rule]) if is_long => {
                // Zero stands for a value that is not given, so the others are one higher.
                let after = after.checked_sub(1).map(ParticipantSeq::new);
                let drop_after = rule.checked_sub(1).map(Span::new);
                Action::Change(Change::AddCursor { quota, seen, after, drop_after })
            }
            (ENABLE_VOTES, 0, 0, [0, 0]) if is_long => Action::EnableVotes,
            (ENABLE_VOTES, ..) if is_long => return Err(r.not_zero("the unused fields of this action")),
            (SHOW..=ACK, ..) => return Err(r.not_zero("the unused fields of this action")),
            (other, ..) => {
                let highest = if is_long { ENABLE_VOTES } else { ACK };
                return Err(r.out_of_range("action", other, SHOW.into(), highest.into()));
            }
        };
        r.end()?;
        Ok(Self { id, participant, action, cursor })
    }
}

// The codes of the actions in a BACKLOG. Those after `ACK` need the long form.
const SHOW: u8 = 1;
const LIST: u8 = 2;
const ADD: u8 = 3;
const REMOVE: u8 = 4;
const ACK: u8 = 5;
const ADD_CURSOR: u8 = 6;
const ENABLE_VOTES: u8 = 7;

/// Flags of a BACKLOGS.
const MORE: u8 = 1;
const LONG: u8 = 2;
/// A flag in a quota, which is a multiple of 64. Clients refuse any other new bit.
const ARCHIVED: u64 = 1;

impl BacklogState {
    const fn len(is_long: bool) -> usize {
        44 + if is_long { CursorId::REST_LEN + 8 } else { 0 }
    }

    fn read(r: &mut Reader<'_>, is_long: bool) -> Result<Self, WireError> {
        let id = r.field("participant")?;
        let [acked, last] = r.fields("seq")?;
        let [bytes, quota] = r.fields("bytes")?;
        let oldest = Some(r.field::<Timestamp>("oldest")?).filter(|ts| ts.get() != 0);
        let mut state = Self::from_parts(id, acked, last, bytes, quota & !ARCHIVED, oldest);
        state.is_archived = quota & ARCHIVED != 0;
        if is_long {
            state.cursor = CursorId::read_rest(r, id)?;
            state.drop_after = Some(Span::new(r.field("drop after")?)).filter(|span| span.get() != 0);
        }
        Ok(state)
    }

    fn write(self, f: &mut Fields<'_>, is_long: bool) {
        f.field(self.id).field(self.acked).field(self.last).field(self.bytes);
        f.field(self.quota | if self.is_archived { ARCHIVED } else { 0 });
        f.field(self.oldest.unwrap_or_default());
        if is_long {
            self.cursor.write_rest(f).field(self.drop_after.map_or(0, Span::get));
        }
        f.done();
    }
}

/// What a BACKLOGS says besides its states.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BacklogsHead {
    /// The id of the BACKLOG.
    pub id: u32,
    /// Why the server did not do what was asked.
    pub declined: Option<Declined>,
    /// How many entries the server had delivered.
    pub seen: u64,
    /// The quota of a participant that is added without one, in bytes. It is 0 in the reply about a missing cursor
    /// without a name, if its participant has named ones.
    pub default_quota: u64,
    /// The bytes of `ledger.backlog` that no quota has taken.
    pub free_quota: u64,
}

impl BacklogsHead {
    /// Builds it from its fields.
    #[must_use]
    pub const fn from_parts(
        id: u32,
        declined: Option<Declined>,
        seen: u64,
        default_quota: u64,
        free_quota: u64,
    ) -> Self {
        Self { id, declined, seen, default_quota, free_quota }
    }

    /// Bytes of a BACKLOGS before its states.
    pub const LEN: usize = 32;

    /// Appends a BACKLOGS to a body, with as many of `states` as fit.
    ///
    /// # Errors
    /// [`Full`] if not even the head fits; nothing is written then.
    pub fn put(&self, body: &mut BodyWriter<'_>, states: impl IntoIterator<Item = BacklogState>) -> Result<(), Full> {
        self.put_as(body, false, states)
    }

    /// Like [`Self::put`], in the short or the long form.
    ///
    /// # Errors
    /// [`Full`] if it does not fit.
    pub fn put_as(
        &self,
        body: &mut BodyWriter<'_>,
        is_long: bool,
        states: impl IntoIterator<Item = BacklogState>,
    ) -> Result<(), Full> {
        let mut states = states.into_iter();
        let mut count = 0_u16;
        // The states are written first, because the head has their count. `zip` asks for space before it takes a
        // state, so one that does not fit stays in `states`.
        let space = body.spare().get_mut(Self::LEN..).unwrap_or_default();
        for (bytes, state) in space.chunks_exact_mut(BacklogState::len(is_long)).zip(&mut states) {
            state.write(&mut Fields::new(bytes), is_long);
            count += 1;
        }
        let mut f = body.message(BacklogsView::KIND, 0, Self::LEN + usize::from(count) * BacklogState::len(is_long))?;
        let more_flag = if states.next().is_some() { MORE } else { 0 };
        let long_flag = if is_long { LONG } else { 0 };
        let flags = more_flag | long_flag;
        f.field(self.id).field(self.declined.map_or(0, Declined::code)).field(flags);
        f.field(count).field(self.seen).field(self.default_quota).field(self.free_quota);
        Ok(())
    }
}

/// BACKLOGS, validated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BacklogsView<'a> {
    /// All but the states.
    pub head: BacklogsHead,
    /// The list goes on after the last state.
    pub more: bool,
    is_long: bool,
    states: &'a [u8],
}

impl<'a> BacklogsView<'a> {
    /// Message type.
    pub const KIND: u8 = 0x6b;

    pub(crate) fn read(payload: &'a [u8]) -> Result<Self, WireError> {
        let mut r = Reader::new(Self::KIND, payload);
        let id: u32 = r.field("id")?;
        let code: u8 = r.field("declined")?;
        let flags: u8 = r.field("flags")?;
        r.within("flags", flags.into(), 0, (MORE | LONG).into())?;
        let more = flags & MORE != 0;
        let is_long = flags & LONG != 0;
        let declined = Declined::from_code(code);
        if declined.is_none() && code != 0 {
            return Err(r.out_of_range("declined", code, 0, Declined::ALL.len()));
        }
        let count: u16 = r.field("states")?;
        let seen = r.field("seen")?;
        let default_quota = r.field("default quota")?;
        let free_quota = r.field("free quota")?;
        let states = r.rest();
        for _ in 0..count {
            BacklogState::read(&mut r, is_long)?;
        }
        r.end()?;
        Ok(Self { head: BacklogsHead { id, declined, seen, default_quota, free_quota }, more, is_long, states })
    }

    /// The states, by ascending participant and name. Those of the whole order come last.
    pub fn states(&self) -> impl Iterator<Item = BacklogState> + use<'a> {
        let mut left = self.states;
        let is_long = self.is_long;
        core::iter::from_fn(move || Reader::next_item(Self::KIND, &mut left, |r| BacklogState::read(r, is_long)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Journals store these bytes.
    #[test]
    fn the_long_form_has_its_layout_and_one_spelling() {
        let add = Change::AddCursor {
            quota: 2,
            seen: 3,
            after: Some(ParticipantSeq::new(0)),
            drop_after: Some(Span::new(4)),
        };
        let (message, mut bytes) = (Backlog::long(9, CursorId::new(None, "ab").unwrap(), Action::Change(add)), [0; 74]);
        for (at, byte) in [(0, 9), (8, 6), (9, 2), (17, 3), (25, 1), (26, b'a'), (27, b'b'), (58, 1), (66, 5)] {
            bytes[at] = byte;
        }
        assert_eq!((message.long_payload(), Backlog::read(&bytes)), (bytes, Ok(message)));
        assert!((0..bytes.len()).all(|len| Backlog::read(&bytes[..len]).is_err()));
        for (at, byte) in [(4, 1), (8, 3), (8, 7), (25, 2), (26, 0), (27, b'"'), (27, 0xff), (57, b'c')] {
            let mut wrong = bytes;
            wrong[at] = byte;
            assert!(Backlog::read(&wrong).is_err(), "byte {at}");
        }
    }
}
