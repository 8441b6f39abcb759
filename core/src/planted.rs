//! Injected ("planted") bugs, which prove that the simulator finds real mistakes. Each bug is a mistake of a
//! kind that etcd, a Raft implementation or a file system user has made, behind a switch at the line where it
//! would occur.
//!
//! Only `cargo planted` and the tests enable the `planted` feature. Without the feature, [`on`] is a
//! constant false and the switches are compiled away.
//!
//! **Invariant:** at most one bug is enabled per thread, and none unless `plant` was called on that thread.

macro_rules! bugs {
    ($($name:ident: $what:literal;)*) => {
        /// A bug that can be injected.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Bug {
            $(#[doc = $what] $name,)*
        }

        impl Bug {
            /// All bugs, in the order in which the simulator reports them.
            pub const ALL: &[Bug] = &[$(Bug::$name,)*];

            /// Returns a one-sentence description of the bug.
            pub fn description(self) -> &'static str {
                match self {
                    $(Bug::$name => $what,)*
                }
            }
        }
    };
}

bugs! {
    AckBeforeFsync: "a follower acknowledges entries before they are durable";
    VoteNotPersisted: "a vote is granted but not persisted (Raft 5.2)";
    TermNotPersisted: "a new term is not persisted unless entries come with it";
    CommitOldTerm: "an entry of an earlier term is committed by counting replicas (Raft 5.4.2)";
    WalWithoutSync: "the log is written but not synced (etcd 14370)";
    WalWithoutDirectorySync: "a new segment's name is not synced";
    WalIgnoresEndRecord: "the log takes the loss of its last batches for a torn write";
    LostEntriesForgotten: "a member that lost acknowledged entries votes and campaigns with its shorter log";
    LostEntriesKeepTerm: "a member that lost acknowledged entries returns in the term in which it acknowledged them";
    ReleaseUnflushed: "the log releases entries that are not flushed to the backend yet";
    ReleaseLastFlush: "the log releases entries that only the newer of the engine's two heads covers";
    CommitWithoutQuorum: "a leader commits entries as soon as its own log has them";
    ForgetVoteAnswer: "a vote response that waited for a sync is dropped";
    UnknownPeerUnanswered: "a member cannot respond to a leader that joined while the member was down";
    RelayMissesOneWayLoss: "a member that still hears a peer does not look for another path to it";
    RelayNeverEnds: "messages keep going through a relay after the direct link has healed";
    RelayUnannounced: "relay messages are sent to a release that does not know them";
    SnapshotNotRelayed: "snapshots use the direct link although it is down";
    LostProposalWaits: "a proposal that was lost on the way to the leader waits for its timeout";
    SnapshotFailureIgnored: "a failed snapshot is never reported to Raft";
    SnapshotKeepsApplied: "after a snapshot the member continues from its old applied index (etcd PR 13933)";
    SnapshotForgetsLeases: "leases are not loaded from an installed snapshot";
    JoinedAppendGap: "appends are joined although entries between them are missing";
    RemovedLeaderLeads: "a removed leader keeps leading";
    ReadWithoutQuorum: "a leader serves a read without confirming its leadership";
    ReadContextReused: "a retried read index request reuses its context (etcd 20418)";
    ReadBeforeApplied: "a confirmed read does not wait until its index is applied";
    ReadIndexTooLow: "a follower receives an outdated read index";
    FollowerReadsLocally: "a follower serves linearizable reads from its local state";
    ReadBeforeOwnTerm: "a new leader serves reads before it has committed in its term (etcd PR 21378)";
    ApplyInOneTurn: "the event loop applies all committed entries before it does anything else";
    AckBeforeCommit: "a leader acknowledges a put as soon as it is proposed";
    TimeoutAsRefusal: "a request that timed out is reported as rejected";
    ProposeAgain: "a proposal with an unknown outcome is resent to the next leader";
    ProposeHidden: "a proposal that a snapshot already contains is resent to the next leader";
    DuplicateProposals: "a duplicated proposal message becomes two entries";
    RefuseAccepted: "the duplicate of an accepted proposal is refused";
    ForgottenProposalIsNew: "an old proposal counts as new after another was refused";
    RequestsWaitForever: "requests have no deadline";
    ForgetSearches: "each finished request scans all waiting requests";
    LeadsBeforeDisk: "the last voter applies a removal and leads before its log is durable";
    FullDiskStopsAll: "one member's full disk makes the cluster read-only";
    AppliedBehindData: "the applied index on disk is older than the data beside it (etcd 13766)";
    AppliedAheadOfData: "the applied index on disk is newer than the data beside it (etcd 13766)";
    RevisionNotFlushed: "the revision on disk is that of the previous flush (etcd 14685)";
    TxnInPart: "a failed transaction keeps the writes before the failure (etcd PR 18799)";
    FollowersSkipTxnReads: "followers skip a transaction's reads and miss their errors (etcd 18667)";
    VersionSurvivesDelete: "a recreated key does not restart at version 1";
    DeleteRangeMissesLast: "a range deletion misses its last key";
    CountIgnoresChanges: "a page reports the key count that was remembered for another revision";
    CompactLosesTombstone: "a deletion at the compact revision is removed (etcd 18089, 19179)";
    CompactLosesLatest: "a compaction removes the newest version of a key at the end of a batch (etcd 17780)";
    CompactNotChecked: "reads below the compact revision succeed";
    CompactBeforeFlush: "rows are removed for a compaction that is not durable";
    AlarmNotStored: "an alarm is lost in a restart (etcd PR 14429)";
    MemberNotStored: "a membership change is kept in memory only (etcd 19557)";
    LeaseNotLoaded: "a restart misses the last lease (etcd PR 14239)";
    LeaseKeepsKeys: "revoking a lease does not delete its keys";
    LeaseExpiresOnPromotion: "a new leader expires leases at once instead of restarting their TTL";
    OldLeaderRevokes: "a deposed leader still revokes leases (etcd 15247)";
    StalledLeaderRevokes: "a stalled leader stays in office and revokes leases whose renewals are pending";
    SlowLeaderStays: "a leader stays in office although only its own disk is slow";
    SlowDisksMoveLeader: "a leader with a slow disk hands over although all disks are slow";
    WipedMemberVotes: "the vote of a member that lost its data directory counts";
    DefragmentTogether: "a member gets its turn to defragment while another member defragments";
    AlarmClearedEarly: "NOSPACE is cleared although the quota is still exhausted";
    RenewExpired: "an expired lease is renewed while its revocation is in flight (etcd 15247)";
    RenewRevoked: "renewing a revoked lease succeeds (etcd PR 20615)";
    WatchProgressOvertakes: "a progress notification overtakes events (etcd 15220)";
    WatchReplaysAfterSnapshot: "after a snapshot watchers are sent old events again (etcd 15271)";
    WatchGapAfterSnapshot: "watchers miss the events that a snapshot skipped";
    WatchFutureGetsOld: "a watcher of a future revision gets older events (etcd 20221)";
    WatchGapAfterCompaction: "a slow watcher skips compacted events instead of being canceled (etcd 17529)";
    WatchRepeatsEvent: "a watcher that catches up receives its last event again (etcd 17247)";
    WatchSplitsRevision: "a batch ends in the middle of a revision";
    WatchPrevWrong: "prev_kv is omitted while a watcher catches up";
    WatchFilterIgnored: "a watcher's NODELETE filter is ignored";
    WatchReadsRowsOnly: "a catch-up slice is limited in rows but not in bytes";
    WatchWorksInOneTurn: "all watchers catch up in one turn of the event loop";
    WalCutsAtRot: "a log with corruption in its last segment is truncated there (CTRL, FAST'18)";
    FeatureUnsupported: "a feature is used before every member supports it";
    V2ReadsLocally: "a v2 quorum read is served from the member's local state";
    V2WaitsForNext: "a long poll misses an event that happened before the poll";
    V2OwnClock: "v2 keys expire by the clock of the member that applies the command";
    V2HistoryNotLoaded: "a restart loses the v2 store's history";
    AuthNotLoaded: "users and roles are not loaded at startup or from a snapshot (etcd 14571, PR 14409)";
    AuthRolesCached: "a role change reaches its users only after a reload (etcd 14571)";
    AuthAtProposal: "a write is authorized when it is proposed instead of when it is applied";
    AuthOldPassword: "a login stays valid after the password was changed";
    AuthTokenUnchecked: "a token is issued for a password that was changed during its verification";
    AuthNestedTxn: "the operations of a nested transaction need no permission (CVE-2026-33343)";
    AuthPrevKv: "prev_kv returns keys that the caller may not read (CVE-2026-44283)";
    AuthLeaseOfPut: "a key may be attached to a lease that has other users' keys (CVE-2026-44283)";
    AuthLeaseRevoke: "a lease is revoked without permission for its keys (CVE-2026-33413)";
    AuthLeaseKeys: "the keys of a lease are listed without permission for them (CVE-2023-32082)";
    AuthWatchFromKey: "an open-ended watch needs permission for its first key only (CVE-2026-73499)";
    AuthWatchGoesOn: "a watcher outlives its permission";
    SwitchHoldsNoLeases: "copied leases expire at the target of a migration while the source renews them";
    SwitchLiftsEveryFence: "a failed switch clears all CORRUPT alarms of the source, including another command's";
    SwitchSkipsAbort: "a failed switch unblocks the source while its request to open the target may still arrive";
    SwitchWithoutRetry: "a switch gives up at the first lost request";
    ProposalResentToEtcd: "a proposal is sent to a member of etcd again, which appends it twice";
    FinishUnchecked: "the leader ends a transition although a member of etcd has been added since the request";
    DefragmentLosesRows: "a defragmentation copies the state before the last commit";
    RepairServesEarly: "a member serves clients before its repaired database has caught up";
    RepairAcceptsOldState: "a damaged database is replaced with a state that the log does not continue";
    RepairForgetsVote: "a member forgets its vote when its database is replaced";
    RepairDropsLog: "a member drops its log when its database is replaced";
    RemovalAnnouncedEarly: "a removed member learns of its removal before the commit is durable on its last peer";
    RemovalAppliedEarly: "a membership change is applied before its commit is durable";
    LastVoterNotTold: "a learner does not tell the last voter that the leader's removal is committed";
    RenewalOutlivesLeadership: "a renewal that waits to reset a checkpoint is proposed to the next leader";
    RecoveryKeepsConflict: "after a crash in a snapshot installation, conflicting entries stay in the log";
    TickDuringSnapshot: "the election timer runs while a member installs a snapshot";
    SnapshotKeepsLargeCommand: "a large command that a snapshot has superseded still takes effect";
    RefusesForEarlierBoot: "a restarted leader refuses a proposal that it accepted before the restart";
    QueuedChangeUnchecked: "a queued membership change is not validated again";
    SoleVoterSendsEarly: "the only voter sends entries to a learner before its term is durable";
    ReadReplyOfEarlierBoot: "a read index for an earlier process confirms a read";
    RemovedLeaderStopsAtOnce: "a leader that removed itself stops before the last voter knows of the commit";
    // The remaining bugs are outside the core. `sim/README.md` names the tests that find them.
    PeerRepeatsPartialWrite: "the peer transport writes a frame again after the socket took a part of it";
    PeerWithoutPing: "the peer transport does not notice a half-open connection";
    PeerLossUnreported: "the peer transport drops queued messages without a report";
    ClientRepeatsWrite: "the client sends a write again although its outcome is unknown";
    ClientKeepsEndpoint: "the client does not move on from an endpoint that has failed";
    ProxyResumesAtCurrent: "after a failover, the proxy's watchers resume at the member's current revision";
    ProxyJoinsAhead: "a watcher joins a shared feed that has passed its start revision";
    ProxyTrustsLease: "the proxy serves owned keys although it cannot renew its lease";
    InboxMissesEvent: "the thread that runs the event loop leaves although another event has arrived";
    InboxKeepsLateEvent: "an event that arrives while the node stops is handed to a thread that has exited";
    BudgetMissesRelease: "a release is ignored while another thread finishes granting claims";
}

impl Bug {
    /// Returns whether the bug is in code that the simulator of the core does not run.
    pub fn is_outside_core(self) -> bool {
        self >= Self::PeerRepeatsPartialWrite
    }
}

#[cfg(feature = "planted")]
thread_local! {
    static PLANTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
    static REACHED: [std::cell::Cell<bool>; Bug::ALL.len()] =
        const { [const { std::cell::Cell::new(false) }; Bug::ALL.len()] };
}

/// Enables a bug on this thread, or disables it with `None`.
#[cfg(feature = "planted")]
pub fn plant(bug: Option<Bug>) {
    PLANTED.set(bug);
}

/// Returns whether the bug is enabled on this thread.
#[cfg(feature = "planted")]
pub fn on(bug: Bug) -> bool {
    REACHED.with(|reached| reached[bug as usize].set(true));
    PLANTED.get() == Some(bug)
}

/// Returns the bugs whose switch this thread has evaluated. No other bug could have changed the thread's behavior.
pub fn reached() -> Vec<Bug> {
    #[cfg(feature = "planted")]
    return REACHED
        .with(|reached| Bug::ALL.iter().copied().filter(|bug| reached[*bug as usize].get()).collect());
    #[cfg(not(feature = "planted"))]
    Vec::new()
}

/// Always returns false, because the `planted` feature is off.
#[cfg(not(feature = "planted"))]
pub const fn on(_: Bug) -> bool {
    false
}

/// Runs a closure with the injected bug disabled.
pub fn without<T>(run: impl FnOnce() -> T) -> T {
    #[cfg(feature = "planted")]
    let planted = PLANTED.take();
    let done = run();
    #[cfg(feature = "planted")]
    PLANTED.set(planted);
    done
}
