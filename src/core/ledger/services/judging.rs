//! R-DECIDE: what becomes of a service's next call. Nothing here changes any state.
//!
//! A call's *voters* are its participants, without observers and without services that have applied it under an earlier
//! release. A service's *head* is its first pending entry.

use ordain_types::{NodeId, OrderNo, Participants, mutate};
use ordain_wire::data::voting::{Answer, Entry, VERDICTS_READ_MAX, Verdict, VerdictsRead};

use super::slot_set::SlotSet;
use super::{Role, Services};

/// A call, as an entry or a veto of the service `owner` describes it.
#[derive(Clone, Copy)]
pub(super) struct Call<'a> {
    owner: usize,
    pub(super) order: OrderNo,
    /// Empty if the call names only the owner.
    participants: Participants<'a>,
}

impl<'a> Call<'a> {
    pub(super) const fn of(owner: usize, entry: &Entry<'a>) -> Self {
        Self { owner, order: entry.order, participants: entry.participants }
    }
}

/// The part that a participant has in a call.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Party {
    /// The service with this index votes.
    Voter(usize),
    /// It has no role yet, and may become a voter.
    Unknown,
    Observer,
    /// It has applied the call under an earlier release.
    LeftOut,
}

/// Why a call fails at a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Blame {
    Veto,
    /// It has gone on without the call.
    Passed,
    Stranger(NodeId),
    /// Its head is a no.
    No,
    /// Its head abandons the call.
    Abandon,
    TooManyVerdicts,
}

/// The next step for a service's next call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "deciding must not allocate")]
pub(super) enum Ruling {
    /// The head is shared by several calls, of which one has a veto.
    DropShared,
    /// The head of the service with this index lacks a verdict, or has read a wrong one.
    Stale(usize),
    /// The call is decided for the services in `settled`. It has succeeded unless some service is to `blame`.
    Decided { order: OrderNo, blame: Option<(usize, Blame)>, settled: SlotSet, voters: SlotSet },
}

/// The seats whose bits a mask has.
fn seats_in(mask: u64) -> impl Iterator<Item = usize> {
    (0..(u64::BITS - mask.leading_zeros()) as usize).filter(move |seat| mask >> seat & 1 == 1)
}

impl Services {
    /// The next step for a service; `None` if it has to wait.
    pub(super) fn judge(&self, index: usize) -> Option<Ruling> {
        let slot = &self.slots[index];
        if !slot.has_room() {
            return None;
        }
        let head = slot.head();
        if let Some(head) = head.filter(|head| head.calls > 1)
            && slot.vetoes.first().is_some_and(|veto| veto.call <= slot.decided + u64::from(head.calls))
        {
            return Some(Ruling::DropShared);
        }
        if let Some(veto) = slot.due_veto() {
            let (order, participants, _) = veto.fields();
            return Some(self.fail_early(Call { owner: index, order, participants }, Blame::Veto));
        }
        let head = head?;
        let call = Call::of(index, &head);
        if let Some(ahead) = self.voter_that_has_passed(call) {
            let settled = SlotSet::from_iter([index]);
            return Some(self.decided(call, Some((ahead, Blame::Passed)), settled));
        }
        if let Some(blame) = self.own_objection(call, &head) {
            return Some(self.fail_early(call, blame));
        }
        self.parties(call).all(|party| self.is_ready(party, call)).then(|| self.count_votes(call))
    }

    /// The mask of the participants that have yet to vote on a service's head.
    pub(super) fn awaited(&self, index: usize) -> u64 {
        let Some(head) = self.slots[index].head() else { return 0 };
        let call = Call::of(index, &head);
        let is_awaited = |party| match party {
            Party::Voter(voter) => self.head_for(voter, call).is_none(),
            Party::Unknown => true,
            Party::Observer | Party::LeftOut => false,
        };
        self.parties(call).enumerate().filter(|(_, party)| is_awaited(*party)).map(|(seat, _)| 1 << seat).sum()
    }

    /// The verdicts that a service's head asks for, each with its seat and its giver. All earlier voters have said yes.
    pub(super) fn verdicts_for<'a>(
        &'a self,
        reader: usize,
        head: &Entry<'a>,
    ) -> impl Iterator<Item = (usize, NodeId, Verdict<'a>)> + use<'a> {
        let call = Call::of(reader, head);
        let own_seat = call.participants.iter().position(|id| id == self.slots[reader].id).unwrap_or(0);
        seats_in(head.read.givers).filter_map(move |seat| {
            let giver = call.participants.get(seat)?;
            let verdict = if seat < own_seat { self.verdict_of(giver, call) } else { Verdict::Absent };
            Some((seat, giver, verdict))
        })
    }

    fn verdict_of(&self, giver: NodeId, call: Call<'_>) -> Verdict<'_> {
        match self.party(giver, call.order) {
            Party::Voter(voter) => match self.head_for(voter, call).map(|head| head.answer) {
                Some(Answer::Yes { verdict: Some(verdict), .. }) => Verdict::Given(verdict),
                _ => Verdict::Absent,
            },
            Party::LeftOut => Verdict::Unknown,
            Party::Observer | Party::Unknown => Verdict::Absent,
        }
    }

    fn party(&self, id: NodeId, order: OrderNo) -> Party {
        match self.roles.index_of(id) {
            Some(index) if self.slots[index].base >= order => Party::LeftOut,
            Some(index) => Party::Voter(index),
            None if self.roles.of(id) == Some(Role::Observer) => Party::Observer,
            None => {
                mutate!(DecideWithoutRoles in self.mutation => return Party::Observer);
                Party::Unknown
            }
        }
    }

    /// The parties of a call, by seat.
    fn parties(&self, call: Call<'_>) -> impl Iterator<Item = Party> {
        let alone = call.participants.is_empty().then_some(Party::Voter(call.owner));
        call.participants.iter().map(move |id| self.party(id, call.order)).chain(alone)
    }

    /// The voters of a call that have a role, by seat.
    fn voters(&self, call: Call<'_>) -> impl Iterator<Item = usize> {
        self.parties(call).filter_map(|party| if let Party::Voter(index) = party { Some(index) } else { None })
    }

    /// A service's head, if that is about this very call. So no outsider can decide a call or read its verdicts.
    fn head_for(&self, index: usize, call: Call<'_>) -> Option<Entry<'_>> {
        let head = self.slots[index].head().filter(|head| head.order == call.order)?;
        mutate!(MeetByOrderAlone in self.mutation => return Some(head));
        (head.participants == call.participants).then_some(head)
    }

    /// A success is decided for all voters in one step. So a call that one of them has passed has failed there.
    fn voter_that_has_passed(&self, call: Call<'_>) -> Option<usize> {
        mutate!(IgnorePassed in self.mutation => return None);
        // R-OLD-VOTES: only a veto tells a skipped failure from a separate commit. If one is lost, all such calls fail.
        let may_lack_veto = call.order <= self.slots[call.owner].lost_veto;
        let mut services = call.participants.iter().filter_map(|id| self.roles.index_of(id));
        services.find(|index| {
            let slot = &self.slots[*index];
            slot.passed >= call.order && (slot.base < call.order || may_lack_veto)
        })
    }

    /// Why a head fails its call whatever the other voters say.
    fn own_objection(&self, call: Call<'_>, head: &Entry<'_>) -> Option<Blame> {
        let mut strangers = seats_in(head.strangers).filter_map(|seat| head.participants.get(seat));
        let stranger = strangers.find(|id| matches!(self.party(*id, call.order), Party::Voter(_)));
        mutate!(CommitWithStrangers in self.mutation => let stranger = None);
        stranger.map(Blame::Stranger).or(matches!(head.answer, Answer::Abandon(_)).then_some(Blame::Abandon))
    }

    /// Fails a call at its owner, and at the voters that are ready to hear it. The others later find it passed.
    fn fail_early(&self, call: Call<'_>, blame: Blame) -> Ruling {
        let is_ready = |voter: &usize| self.slots[*voter].has_room() && self.head_for(*voter, call).is_some();
        let settled = self.voters(call).filter(is_ready).chain([call.owner]).collect();
        self.decided(call, Some((call.owner, blame)), settled)
    }

    /// Whether the votes on a call may be counted as far as this party is concerned.
    fn is_ready(&self, party: Party, call: Call<'_>) -> bool {
        let Party::Voter(voter) = party else { return party != Party::Unknown };
        let Some(head) = self.head_for(voter, call) else { return false };
        let slot = &self.slots[voter];
        // A voter with a veto or an objection fails the call when it is judged itself.
        let objects = slot.due_veto().is_some() || self.own_objection(call, &head).is_some();
        mutate!(OvertakeObjections in self.mutation => let objects = false);
        slot.has_room() && !objects
    }

    /// Goes through the heads of all voters, in the call's order.
    fn count_votes(&self, call: Call<'_>) -> Ruling {
        let voters = self.voters(call).collect();
        for voter in self.voters(call) {
            let head = self.head_for(voter, call).expect("every voter is ready");
            let mut given = VerdictsRead::default();
            let mut bytes = 0;
            for (seat, _, verdict) in self.verdicts_for(voter, &head) {
                given = given.with(seat, verdict);
                bytes += if let Verdict::Given(value) = verdict { value.len() } else { 0 };
            }
            mutate!(IgnoreVerdictsRead in self.mutation => given = head.read);
            if bytes > VERDICTS_READ_MAX {
                return self.decided(call, Some((voter, Blame::TooManyVerdicts)), voters);
            }
            if head.answer == Answer::Missing || head.read != given {
                return Ruling::Stale(voter);
            }
            if matches!(head.answer, Answer::No(_)) {
                return self.decided(call, Some((voter, Blame::No)), voters);
            }
        }
        self.decided(call, None, voters)
    }

    fn decided(&self, call: Call<'_>, blame: Option<(usize, Blame)>, settled: SlotSet) -> Ruling {
        Ruling::Decided { order: call.order, blame, settled, voters: self.voters(call).collect() }
    }
}
