//! BACKLOG and BACKLOGS: registering participants, acknowledging their transactions, and listing them.
//!
//! `docs/reference/wire.md` has the layouts and the rules.
//!
//! **Replay.** An add or a remove does nothing once a later one has been delivered, because of its `seen`. An
//! acknowledgement stays true. Another instance refuses all three. Old BACKLOGS name another reader's session or an
//! old id, as [RECORDS](crate::records) do.

use ordain_types::{NodeId, ParticipantSeq, Timestamp};

use crate::WireError;
use crate::bytes::{BodyWriter, Field, Fields, Full, Reader};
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
}

impl Backlog {
    /// Message type.
    pub const KIND: u8 = 0x4b;
    /// Bytes of the payload.
    pub const LEN: usize = 25;
    /// A show or a list whose id is less than this after the client's last may be taken for another attempt at that one.
    #[doc(hidden)]
    pub const IDS_APART: u32 = 8;

    /// Creates the message.
    #[must_use]
    pub const fn new(id: u32, participant: NodeId, action: Action) -> Self {
        Self { id, participant, action }
    }

    /// Appends it to a body.
    ///
    /// # Errors
    /// [`Full`] if it does not fit; nothing is written then.
    pub fn put(&self, body: &mut BodyWriter<'_>) -> Result<(), Full> {
        let (action, value, seen): (u8, u64, u64) = match self.action {
            Action::Show => (1, 0, 0),
            Action::List => (2, 0, 0),
            Action::Change(Change::Add { quota, seen }) => (3, quota, seen),
            Action::Change(Change::Remove { seen }) => (4, 0, seen),
            Action::Change(Change::Ack { seq }) => (5, seq.get(), 0),
        };
        let mut f = body.message(Self::KIND, 0, Self::LEN)?;
        f.field(self.id).field(self.participant).field(action).field(value).field(seen).done();
        Ok(())
    }

    pub(crate) fn read(payload: &[u8]) -> Result<Self, WireError> {
        let mut r = Reader::new(Self::KIND, payload);
        let (id, participant) = (r.field("id")?, r.field("participant")?);
        let action = match (r.field::<u8>("action")?, r.field("value")?, r.field("seen")?) {
            (1, 0, 0) => Action::Show,
            (2, 0, 0) => Action::List,
            (3, quota, seen) => Action::Change(Change::Add { quota, seen }),
            (4, 0, seen) => Action::Change(Change::Remove { seen }),
            (5, seq, 0) => Action::Change(Change::Ack { seq: ParticipantSeq::new(seq) }),
            (1..=5, ..) => return Err(r.not_zero("a field that the action does not use")),
            (other, ..) => return Err(r.range("action", other, 1, 5)),
        };
        r.end()?;
        Ok(Self { id, participant, action })
    }
}

impl Field for BacklogState {
    const LEN: usize = 44;
    fn read(r: &mut Reader<'_>, _: &'static str) -> Result<Self, WireError> {
        Ok(Self {
            id: r.field("participant")?,
            acked: r.field("acked")?,
            last: r.field("last")?,
            bytes: r.field("bytes")?,
            quota: r.field("quota")?,
            oldest: Some(r.field::<Timestamp>("oldest")?).filter(|ts| ts.get() != 0),
        })
    }
    fn write(self, f: &mut Fields<'_>) {
        f.field(self.id).field(self.acked).field(self.last).field(self.bytes).field(self.quota);
        f.field(self.oldest.unwrap_or_default());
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
    /// The quota of a participant that is added without one, in bytes.
    pub default_quota: u64,
    /// The bytes of `ledger.backlog` that no quota has taken.
    pub free_quota: u64,
}

impl BacklogsHead {
    #[doc(hidden)]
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
        let (mut states, mut count) = (states.into_iter(), 0_u16);
        let space = body.spare().get_mut(Self::LEN..).unwrap_or_default();
        for (bytes, state) in space.chunks_exact_mut(BacklogState::LEN).zip(&mut states) {
            Fields::new(bytes).field(state).done();
            count += 1;
        }
        let mut f = body.message(BacklogsView::KIND, 0, Self::LEN + usize::from(count) * BacklogState::LEN)?;
        f.field(self.id).field(self.declined.map_or(0, Declined::code)).field(states.next().is_some());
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
    states: &'a [u8],
}

impl<'a> BacklogsView<'a> {
    /// Message type.
    pub const KIND: u8 = 0x6b;

    pub(crate) fn read(payload: &'a [u8]) -> Result<Self, WireError> {
        let mut r = Reader::new(Self::KIND, payload);
        let (id, code, more): (u32, u8, bool) = (r.field("id")?, r.field("declined")?, r.field("more")?);
        let declined = Declined::from_code(code);
        if declined.is_none() && code != 0 {
            return Err(r.range("declined", code, 0, Declined::ALL.len()));
        }
        let count: u16 = r.field("states")?;
        let (seen, default_quota, free_quota) = (r.field("seen")?, r.field("default quota")?, r.field("free quota")?);
        let states = r.slice(usize::from(count) * BacklogState::LEN)?;
        r.end()?;
        Ok(Self { head: BacklogsHead { id, declined, seen, default_quota, free_quota }, more, states })
    }

    /// The states, by ascending participant.
    pub fn states(&self) -> impl Iterator<Item = BacklogState> + use<'a> {
        let mut left = self.states;
        core::iter::from_fn(move || Reader::next_item(Self::KIND, &mut left, |r| r.field("state")))
    }
}
