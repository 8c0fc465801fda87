//! The mutations of clients, services, the archive and restores. Each undoes one safeguard, for a whole thread.
//!
//! Only safeguards against a wrong result, a loss or a leak have a mutation. The exception is `AskAgain`, which shows
//! that the simulator notices a request that is stuck.

/// A safeguard outside the protocol that a mutation test can undo. Other builds have no such checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fix {
    /// Ingress drops the datagrams that the network has duplicated.
    DropDuplicates,
    /// Ingress reads no request that was meant for another process.
    CheckConnection,
    /// A client concludes nothing from a refusal by a server that got two attempts.
    DoubtRefusalOfRetry,
    /// A client keeps the retry token of a request that ended undecided.
    KeepToken,
    /// A client that keeps its order takes no request after a failure, until its program resumes.
    StopAtFailure,
    /// A client takes `data_too_long` for long data as the word of one server only.
    DoubtDataTooLong,
    /// A piece of long data that is sent again counts as a further attempt, so an earlier refusal proves nothing.
    CountRepeatedPieces,
    /// `data_too_long` covers all attempts that went to the same process.
    SettleTooLongAttempts,
    /// It covers none that may have reached the server before a restart.
    DoubtTooLongAfterRestart,
    /// A reader gets long transactions only if it announces that it reads them.
    WithholdLongData,
    /// Any other subscriber is refused only once it has all earlier transactions.
    RefuseSubscriberOnlyAtLongData,
    /// Any other reader is not refused for a range that it asks for in advance.
    RefuseReaderOnlyAtLongData,
    /// A server relays only outcomes of transactions that its order has.
    RelayOwnHistory,
    /// A responder tells transactions with the same order number apart.
    MatchTicket,
    /// An asker repeats its question.
    AskAgain,
    /// The right to read does not let a principal give outcomes.
    SeparateResponders,
    /// A subscription takes only a server's word that an acknowledgement is in force.
    ConfirmAck,
    /// A subscription behind a standby hands out nothing above the standby's cursor.
    StayBehindStandby,
    /// It believes the servers if that cursor has gone, or has moved back.
    FollowStandbyBack,
    /// It forgets the cursor's position when the history may have changed.
    ForgetStandbyOfParent,
    /// A new reference drops the rate that it had estimated as a follower.
    ResetRate,
    /// A late retry is compared with all of the archived data, however long that is.
    CompareDataOfLateRetry,
    /// A peer's fetch is not served from the backlog of the whole order.
    HideBacklogFromPeers,
    /// A number is gone only if the other archives lack it too.
    AskPeersBeforeGone,
    /// A number is gone only once the other archives have confirmed that. A full one may store again at any moment.
    ConfirmGone,
    /// They confirm it by reports from after the question.
    ConfirmGoneBehindBarrier,
    /// That means the question of this very reader.
    ConfirmGoneForEachReader,
    /// An archive changes its revision as soon as it has a number that it has denied to a peer.
    ReviseDenials,
    /// A client does not send a repeat again whose id the ledger has recognized, even if a search does not find it.
    KeepTokenOfKnownId,
    /// A server without an archive waits for the first report of a peer that has restarted with one.
    AwaitRestartedArchive,
    /// A reader skips a growing hole only as far as the peers have confirmed it.
    ConfirmEndOfHole,
    /// The wait for a silent archive that may reach back further outlasts a restart.
    OutlastRestart,
    /// A server without an archive calls nothing gone until it knows whether its peers have one.
    AwaitWordOfPeers,
    /// An archive still deletes old files while its server is set aside.
    DeleteWhileAside,
    /// An archive deletes a file that it cannot read only when that is the oldest.
    DeleteInTurn,
    /// An archive does not keep a fetched file that it cannot read back.
    ScrapUnreadableFetch,
    /// An archive deletes for a full disk only if a quarter of its files makes the room.
    DeleteQuarterAtMost,
    /// An archive that has deleted for a full disk stores a file before it deletes more.
    DeleteForDiskOnce,
    /// What an archive deletes for a disk that fills slowly adds up to a quarter at most.
    AddUpLossesForDisk,
    /// An archive counts what it has written as taken, even before its disk shows that.
    CountUnreportedWrites,
    /// It counts what it has deleted as free, even before its disk shows that.
    CountUnreportedDeletions,
    /// It uses such space only while half of what it leaves to other programs is certain to stay free.
    LimitUnreportedDeletions,
    /// It deletes no more for the disk if that space does not show in time.
    GiveUpUnreportedDeletions,
    /// An archive's file must look too old for some time.
    ConfirmAge,
    /// An archive's file must look too old by its modification time too.
    CheckModificationTime,
    /// What an archive fails to read is not taken for damage.
    DoubtFailedRead,
    /// An archive that cannot write reads its open files where they are.
    LoadWithoutWrite,
    /// A fetch takes only the bytes that follow those that it has.
    CheckFetchPosition,
    /// An archive reads a record again if it is longer than a short transaction can be.
    ReadRestOfLongRecord,
    /// An archive compares its files with the ledger.
    CompareFilesWithLedger,
    /// No server may be stopped until a majority of the archives is whole.
    AwaitWholeArchives,
    /// A ledger counts for what cursors need only while its server's archive stores the order.
    DoubtLedgerOfStoppedArchive,
    /// Senders wait while no archive keeps up.
    WaitForOneArchive,
    /// It does wait once only the room for the requests in flight is left.
    StopLightUsersLast,
    /// An archive that has got more transactions does not repeat to its peers what it lacked before.
    ForgetLackAtRevision,
    /// The archives are judged only by the reports of the present members.
    JudgePresentMembers,
    /// An archive syncs what cursors need before it calls itself whole.
    SyncBeforeWhole,
    /// After a silence, a client takes a number that its program may know only once a server has checked its landmark.
    CheckKnownNumbers,
    /// A server reports the holes that all archives share.
    ReportSharedHoles,
    /// It reports a hole only if the other archives lack it too.
    AskPeersBeforeHole,
    /// A subscription asks again for the pages that it has missed before a hole.
    NoticeMissedPages,
    /// R-SERVE: a replica answers a call only once its checksum has equalled a decision's.
    AnswerAfterComparison,
    /// R-SERVE: a replica commits only decided calls.
    CommitOnlyDecided,
    /// R-ASSUME: a replica undoes a call that has failed.
    UndoFailedCall,
    /// R-VERDICT: a call's digest covers the verdicts that it has read.
    CompareVerdictsRead,
    /// R-KEEP-VOTES: a replica stops if it has missed a decision that it needs.
    RequireAllDecisions,
    /// A replica stops if its function fails for a call that has succeeded.
    StopDespiteYes,
    /// A store of an earlier release is refused if it has applied a call that has failed.
    StopAfterFailedCall,
    /// R-SEAM: an upgraded store that ends amid a decision takes its checksum from the vote.
    CompareAcrossSeam,
    /// R-SEAM: the calls that were waiting when a replica started share no entry.
    SplitEntriesAtStart,
    /// R-SEAM: the servers keep the decision whose checksum a store has adopted, until it has committed that.
    KeepAdoptedDecision,
    /// Only a store of an earlier release may be ahead of the decisions, and have the ledger skip calls.
    SkipOnlyOldCalls,
    /// A replica compares its results with the votes of an earlier release.
    CompareOldResults,
    /// It compares the calls that its store has applied with those votes.
    CompareOldCalls,
    /// A failure in those votes that comes after an open call becomes a veto.
    VetoOldFailures,
    /// A replica that is starting begins again if a restore or retention takes away what it was reading.
    RepeatStart,
    /// A replica raises the quota of its votes if one would never fit.
    RaiseVoteQuota,
    /// A replica that does not speculate ignores hints.
    IgnoreHints,
    /// A replica stops if its checksum is not the decision's.
    CompareDigests,
    /// Replicas compare their data.
    CompareData,
    /// Only a majority of all replicas outvotes one whose data differs.
    RequireMajority,
    /// A replica whose data differs marks its store, so that fresh reads are refused.
    MarkDifferingData,
    /// A replica counts its attempts at the first call after a start.
    CountAttempts,
    /// An attempt does not count if the replica stops for a fault of its store.
    WithdrawAttempt,
    /// A replica stops if an earlier process still votes under its name.
    FindNamesake,
    /// A replica whose function fails waits for its peers before it votes no.
    DoubtFirst,
    /// A replica that doubts waits until its peers have doubted too, or their time is up.
    AskPeers,
    /// It does wait for a peer that had doubted that call.
    AwaitDoubters,
    /// Its peers' time does not run while they may be waiting for an earlier shard's verdict.
    AwaitEarlierShards,
    /// A digest covers the verdict.
    CompareVerdicts,
    /// Only the verdicts of earlier shards can be read.
    ReadEarlierVerdicts,
    /// A replica reports it if a peer has declined a call that succeeds here.
    ReportOverruled,
    /// A replica runs a call that a peer has declined, to see whether it agrees.
    CheckPeersDecline,
    /// A replica doubts only if its store can write.
    TestWrite,
    /// It doubts only if its function fails a second time.
    RunAgainBeforeDoubt,
    /// It abandons a call that it has declined only if the verdicts that it has read are from the ledger.
    AbandonOnDecidedVerdicts,
    /// A replica's second cursor keeps the decisions that it or a peer may need.
    KeepVotes,
    /// A replica stores the last decision on which its commits rest.
    StoreVotePosition,
    /// It reads all messages after that decision again, since a restore may have replaced them.
    ReadFromBasis,
    /// A replica does not apply a repeated id.
    ApplyIdOnce,
    /// A replica drops the calls in its hand that a restore has lost.
    CheckHeldCalls,
    /// A fresh read waits for the service's last call, and not only for the last that a replica has acknowledged.
    AwaitLastCall,
    /// A fresh read takes only the reply to its own question.
    MatchFreshReply,
    /// A fresh read has the servers confirm the store's bookmark.
    ConfirmBookmark,
    /// A fresh read refuses a store that rests on a decision which a restore has lost.
    ConfirmVotes,
    /// A replica adds its cursor again if a restore has lost it.
    AddLostCursor,
    /// A replica stops if its store has a call that a restore has lost.
    StopBeyondCut,
    /// A replica takes questions only from servers of the instance that its start has verified.
    AnswerOwnInstance,
    /// An asker takes no answer through a restored server to a question from before the restore.
    TagQuestions,
    /// A restore to a point starts from no backup that an earlier restore has cut off.
    StartInOwnHistory,
    /// A restore also reads the journals that lie aside.
    ReadJournalsAside,
    /// A journal is ahead of a ledger that ends within its last frame.
    CountWholeLastFrame,
    /// A journal that its lineage outdates counts towards no majority.
    DistrustOldCopies,
    /// A restore or an install takes no file that it cannot read for a missing one.
    DoubtUnreadFiles,
    /// A restore does not end at a hole in the archive unless the operator says so.
    RefuseHoles,
    /// A replay puts long data in force when it meets some.
    RequireLongDataInReplay,
    /// A replay leaves a transaction to the archive if it exceeds the quota of a backlog.
    LeaveOversizedToArchive,
    /// A lossless restore is refused if a journal of its host goes beyond the cut.
    HeedLaterJournal,
    /// A lossless restore is refused if an archive of its host goes beyond the cut.
    HeedLaterArchive,
    /// A server gets a successor's first state only at its address in the file.
    InstallAtOwnAddress,
    /// No server gets the first state once the successor has begun.
    InstallBeforeBegin,
    /// No server gets the first state if it has a receipt for that.
    HeedReceipts,
    /// No server gets the first state if its own files show that it has been in the successor.
    HeedOwnFiles,
    /// No server gets the first state from an old file.
    ExpireSuccessorFile,
    /// A parent's server is retired if the successor's server with its id runs elsewhere.
    RetireReplacedServer,
    /// A parent's server is retired if the successor has its id at another host.
    RetireMovedServer,
    /// A parent's server is retired if the operator says so.
    RetireOnRequest,
    /// A standby syncs transactions before it acknowledges them.
    SyncBeforeAck,
    /// A standby acknowledges nothing behind a gap in its files.
    AckOnlyWithinReach,
    /// A standby stops if its cursor is somebody else's.
    RefuseForeignCursor,
    /// A restore takes a torn end of a standby's open file for the end of the order.
    EndAtTear,
    /// A standby syncs a new backup before it deletes the old one.
    SyncBackupFirst,
    /// A standby takes a backup of a successor before it writes that one's transactions.
    BackUpInSuccessor,
    /// A standby deletes no file that follows its backup.
    KeepFilesAfterBackup,
    /// A standby deletes no file that its backup's cursors need.
    KeepFilesForCursors,
    /// A standby fetches the older transactions that its backup's cursors need.
    FetchFilesForCursors,
    /// A standby keeps its earlier backup in force until the files have what the next one's cursors need.
    KeepFallback,
    /// A standby compares its cursor with its files before it writes any more.
    ListBeforeFollowing,
    /// A standby notices a file that was deleted or cut short.
    CheckFileSizes,
    /// A standby reads the files that a restore needs, at its start and regularly.
    VerifyFiles,
    /// A standby takes a backup when the cursors change.
    BackUpChangedCursors,
    /// A standby names its last transaction when it subscribes.
    ResumeFromLandmark,
    /// A standby accepts no backup of another history.
    CheckBackupHistory,
    /// A standby puts no transaction behind a backup that has a later entry.
    CheckBackupTime,
    /// A standby does not stop for a backup that may be from before a rollback.
    DiscardStaleBackup,
    /// A standby does not take one server's word that a transaction which a cursor needs is missing.
    LocateAtMajority,
    /// A restore marks a standby's directory as ended.
    EndStandby,
    /// A standby does not follow into a directory that has ended.
    StayEnded,
    /// A standby whose directory has ended reports a first site that answers.
    ReportFirstSite,
    /// A successor does not inherit a standby's cursor.
    RemoveStandbyCursor,
}

#[cfg(feature = "mutations")]
std::thread_local! {
    static UNDONE: core::cell::Cell<crate::Mutated<Fix>> = const { core::cell::Cell::new(crate::Mutated::NONE) };
}

impl Fix {
    /// Undoes this fix, or none, in all code that this thread runs.
    #[cfg(feature = "mutations")]
    pub fn undo(fix: crate::Mutated<Self>) {
        UNDONE.set(fix);
    }

    /// Whether a test has undone this fix.
    #[cfg(feature = "mutations")]
    #[must_use]
    #[inline]
    pub fn is_undone(self) -> bool {
        UNDONE.get().is(self)
    }

    /// Whether a test has undone this fix; always false outside test builds.
    #[cfg(not(feature = "mutations"))]
    #[must_use]
    #[inline(always)]
    pub const fn is_undone(self) -> bool {
        false
    }
}
