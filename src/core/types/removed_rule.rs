//! Mutations: each removes one rule, to test the tests. Outside test builds there are none, and the compiler
//! removes the checks.
//!
//! **Why.** A simulator that finds nothing may be looking at nothing. Each mutation below is a rule of the protocol
//! taken away; a scenario or a run of random schedules has to notice. A rule that affects only speed or progress has a
//! script, and no mutation.
//! **Spelling.** A mutation is one line with [`mutate!`](crate::mutate). `tests/tidy.rs` allows no other way.
//! **Not here**: faults of the environment (loss, crashes, clocks), which the simulator injects.

/// A rule that can be removed in test builds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemovedRule {
    /// R-DELIVER without "every open stream has promised past it" (S1).
    DeliverWithoutPromise,
    /// R-DELIVER with a promise of one nanosecond less (S1t, the tie).
    DeliverWithEarlierPromise,
    /// R-DELIVER without the majority (S2).
    DeliverUndecided,
    /// R-STAMP by the clock alone, not above the promise (S14).
    StampBelowPromise,
    /// R-STAMP by the own clock, however far ahead of the others' (S36).
    StampFarAhead,
    /// R-ACCEPT with gaps (S15).
    AcceptGaps,
    /// R-TAKE of a promise whose prefix is not held (S16).
    PromiseWithoutPrefix,
    /// R-TAKE of a promise made for another stream of the same server (S29).
    PromiseOfOtherStream,
    /// R-TAKE of acknowledgements of another epoch or incarnation (I9).
    CountForeignAcks,
    /// R-ACK after the fence (S4).
    AcknowledgeFenced,
    /// R-CHOOSE: a new stream may begin anywhere (S5).
    OpenFromZero,
    /// Like `OpenFromZero`, and R-ACCEPT does not raise the clock, which alone would mask that mutation (S5).
    StampAnywhere,
    /// R-CHOOSE: the cut is what the proposer holds (S6).
    CutAtOwnLength,
    /// R-CHOOSE: no base for streams that stay open (S7).
    NoBaseForOpen,
    /// R-ENTER without the bases (S8).
    EnterWithoutBase,
    /// R-PROPOSE and R-AGREE without the bases (S9).
    AcceptWithoutBase,
    /// R-PROPOSE and R-AGREE without room for the streams that the value opens (S89).
    AcceptWithoutRoom,
    /// A HELLO still counts after a configuration has named its server anew (S161).
    KeepOldApplicants,
    /// R-JOIN: a learner asks for promotion before its journal holds its state (S274).
    JoinBeforeJournal,
    /// R-CHOOSE: a previously accepted value is not adopted (S10a).
    ForgetAccepted,
    /// R-AGREE: lower ballots are taken too (S10b).
    TakeLowerBallots,
    /// R-CHOOSE with f reports (S10c).
    TooFewReports,
    /// R-LEARN: votes for several ballots are added up (S10d).
    AddUpBallots,
    /// R-AGREE: a proposer need not own its ballot (S10e).
    TakeForeignBallots,
    /// R-ENTER: a closed stream goes as far as it is held, past its cut (S13).
    KeepPastCut,
    /// R-ACCEPT: frames past a cut are taken (S13).
    TakeFramesPastCut,
    /// R-DELIVER: does not wait for closed streams that lack a frame (S39).
    DeliverPastLacking,
    /// A restarted server votes for its predecessor as soon as it has a snapshot (S11, S12).
    ResumePlace,
    /// Learners report, accept and propose, and are counted (S17).
    LearnerVotes,
    /// R-CHOOSE: a promoted learner continues its predecessor's stream (S18).
    ContinueStream,
    /// R-SNAP: a member that is too far behind discards its state (S60).
    ForgetWhenBehind,
    /// R-SNAP: a snapshot of the same epoch lifts the fence (S21).
    SnapshotWithoutFence,
    /// R-SNAP: a snapshot replaces the frames that are held beyond its position (S25).
    SnapshotDropsFrames,
    /// R-JUMP: a member votes in a snapshot's configuration before it holds the bases (S30).
    JumpWithoutBase,
    /// R-LEAVE: a silent server counts as stopping (S62).
    SilenceMeansStop,
    /// R-LEAVE: a server leaves without recent word from those that stay (S63).
    LeaveOnOldNews,
    /// A snapshot does not raise the clock (S24).
    SnapshotWithoutClock,
    /// A snapshot does not say how far its streams are delivered (S26).
    SnapshotWithoutDone,
    /// A snapshot comes without the sessions (S26).
    SnapshotWithoutSessions,
    /// The ledger numbers a duplicate of a request (S27).
    LedgerKeepsDuplicates,
    /// The ledger forgets that a session was ended (S50).
    LedgerForgetsEnds,
    /// R-ONCE: a server ignores the number that the client names (S70).
    IgnoreFirstAttempt,
    /// R-LANDMARK: whatever a client has seen fits the order.
    IgnoreLandmarks,
    /// R-ONCE: an entry that is stamped again names the present number (S71).
    RestampAsNew,
    /// Bootstrap: a server votes for every coordinator that asks (S37).
    PledgeToAnyone,
    /// Bootstrap: the votes of a majority are enough (S37).
    FormByMajority,
    /// R-CONFIRM: a wrong provisional answer is never corrected (S31).
    WithholdCorrections,
    /// R-FRESH: every authentic datagram reaches the replica (S53).
    TakeReplays,
    /// R-SYNC: frames are acknowledged before they are synced (S90).
    AcknowledgeUnsynced,
    /// R-SYNC: a REPORT leaves before its fence is synced (S90).
    ReportUnsynced,
    /// R-SYNC: ACCEPT and ACCEPTED leave, and count, before the value is synced (S90).
    AcceptUnsynced,
    /// R-SYNC: a vote does not follow the delivery position (S89).
    VoteWithoutDelivered,
    /// R-HEIR: a process goes on as the incarnation whose journal it has read (S91).
    ResumeIncarnation,
    /// R-HEIR: a process speaks only for the last writer of its journal (S92).
    ForgetPredecessors,
    /// R-ONE-MORE: a bare majority with heirs suffices at once (S93).
    NoOneMore,
    /// R-WITNESS: an heir counts although its journal lacks what was acknowledged (S120).
    NoWitness,
    /// R-ONE-MORE: a bare majority with heirs proposes a new value although a later epoch was seen (S122).
    IgnoreLaterEpoch,
    /// R-HEIR: an heir leads ballots that its predecessor may have led (S93).
    HeirLeadsOldBallots,
    /// R-CHECKPOINT: the fence and the accepted value are left out (S94).
    CheckpointWithoutVotes,
    /// R-CHECKPOINT: frames that are not delivered are left out (S94).
    CheckpointWithoutFrames,
    /// R-READ: records are applied that build on an unfinished checkpoint (S95).
    ReplayPastGap,
    /// R-DISK: a server whose disk has failed votes from memory (S97).
    VoteAfterDiskFailure,
    /// R-WAIT: ballots are given up after half a second, whatever the disks take (S130).
    OutrunDisks,
    /// R-SAVE: an heir votes, and leaves the state of the clean stop on the disk (S99).
    KeepStopFile,
    /// R-RUN: a tail is delivered with its head, whatever other streams hold or have promised (S220).
    DeliverWholeRuns,
    /// R-DATA: an entry that is stamped again loses its data (S100).
    RestampWithoutData,
    /// R-LONG: a continuation that is stamped again loses its flag (S340).
    RestampAsShort,
    /// R-LONG: new requests are admitted while pieces wait to be stamped again (S340).
    AdmitAmidPieces,
    /// R-LONG: long requests may fill all that the ring has for transactions (S342).
    LongDataFillsRing,
    /// R-PIECES: all servers share one buffer (S344).
    OneJoinBuffer,
    /// R-PIECES: a first piece does not reset its buffer (S344).
    FirstPieceAppends,
    /// R-PIECES: an epoch change empties the buffers (S345).
    EpochEmptiesJoins,
    /// R-PIECES: a snapshot omits the buffers (S346).
    SnapshotWithoutJoins,
    /// R-PIECES: a snapshot reads the buffers as they are later, and not as they were when it began (S346).
    SnapshotOfLaterJoins,
    /// R-PIECES: a successor keeps the buffers (S346).
    SuccessorKeepsJoins,
    /// R-FIT: cursors are dropped for a transaction that exceeds half of their quota (S347).
    DropForOversized,
    /// R-FIT: a backlog without a quota does not grow for long data (S347).
    KeepSmallBuffers,
    /// R-FIT: a backlog grows for long data although `ledger.backlog` is used up (S347).
    GrowBeyondLimit,
    /// R-FIT: `retain_data` stays as low as it was offered (S347).
    RetainTooLittle,
    /// R-TOO-LONG: the limit on data also refuses the repeat of a transaction that has a place.
    LimitRepeats,
    /// R-BACKLOG: a remove applies whatever its client had seen (S103).
    RemoveUnseen,
    /// R-BACKLOG: a transaction is numbered although a backlog has no room for it (S104).
    IgnoreQuota,
    /// R-BACKLOG: a snapshot sends cells that were acknowledged since it began, and may be overwritten (S105).
    SnapshotOfFreedCells,
    /// R-CURSOR: a backlog is kept only for its fastest cursor (S190).
    KeepForFastest,
    /// R-DROP: a full backlog drops a cursor before its time (S191).
    DropEarly,
    /// R-DROP: an outage counts against a cursor (S260).
    CountOutages,
    /// R-ARCHIVED: one archive is enough to free a backlog (S261).
    TrustOneArchive,
    /// R-ARCHIVED: an archive deletes what a cursor needs (S262).
    DeleteNeeded,
    /// R-LATE: a retry counts as new although the archive has a hole after its token (S263).
    RetryAcrossHoles,
    /// R-LATE: a repeat is looked for only after its token, whatever ledger and session know of its place (S264).
    SearchOnlyAfterToken,
    /// R-LIMITS: a server puts its own limits of data into the order, whatever the others offer (S140).
    OfferAlone,
    /// R-PROFILE: recovery skips the members' profiles (S141).
    ForgetProfiles,
    /// R-MEMORY: delivery allocates without asking (S143).
    AllocateUnasked,
    /// R-SPARE: the spare ledger is allocated without asking (S230).
    SpareUnasked,
    /// R-STAGGER: a checkpoint begins before its claim is echoed (S232).
    CheckpointUnechoed,
    /// R-BARRIER: a reader does not wait for its barrier (S144).
    ReadWithoutBarrier,
    /// R-TURN: the ledger numbers a request whose predecessor has no place (S210).
    IgnoreTurn,
    /// R-RIGHTS: a server forbids a request that its predecessor may have admitted (S150).
    ForbidAdmitted,
    /// R-DROP-VOTER: no server says that a replica listens (S290).
    NoSignOfLife,
    /// R-DROP-VOTER: a vote cursor is dropped without its replica (S290).
    DropVotesAlone,
    /// R-COUNTED: a vote counts whatever its checksum is.
    IgnoreChecksum,
    /// R-COUNTED: a no replaces a pending yes that has read the same verdicts.
    NoReplacesYes,
    /// R-DECIDE: an entry counts whatever verdicts it has read.
    IgnoreVerdictsRead,
    /// R-DECIDE: a service's later entries stay although they rest on another outcome.
    KeepWrongAssumptions,
    /// R-DECIDE: a call does not fail because another of its voters has passed it.
    IgnorePassed,
    /// R-DECIDE: entries with the same order number meet, whatever their participants are.
    MeetByOrderAlone,
    /// R-DECIDE: a call is decided without a participant that has no role yet.
    DecideWithoutRoles,
    /// R-DECIDE: a call succeeds although a voter must not commit with another.
    CommitWithStrangers,
    /// R-DECIDE: votes are counted although another voter has a veto for the call, or has abandoned it.
    OvertakeObjections,
    /// R-ROLES: a transaction may name a service beside a participant without a role.
    OrderWithoutRoles,
    /// R-ROLES: votes of the first format are still ordered for a service.
    AcceptOldVotes,
    /// R-ROLES: ids with a role expire like any other.
    ExpireRoles,
    /// R-DERIVED: a restore does not apply the messages that it replays.
    ReplayWithoutMessages,
}

/// Which rule, if any, is removed in a server.
pub type Mutation = crate::Mutated<RemovedRule>;
