//! Coverage counters for leader failover. An invariant proves nothing unless the situations that test it occur.

/// Defines the `FailoverSituation` enum together with each situation's name in reports.
macro_rules! situations {
    ($($(#[$doc:meta])* $situation:ident = $name:literal,)+) => {
        /// A situation that the simulation counts.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum FailoverSituation {
            $($(#[$doc])* $situation,)+
        }

        impl FailoverSituation {
            /// All situations.
            pub const ALL: &[FailoverSituation] = &[$(FailoverSituation::$situation,)+];

            /// Returns the name of the situation in reports.
            pub fn name(self) -> &'static str {
                match self {
                    $(FailoverSituation::$situation => $name,)+
                }
            }
        }
    };
}

situations! {
    /// A run has one coordinator.
    GroupOfOne = "runs with one coordinator",
    /// A run has three coordinators.
    GroupOfThree = "runs with three coordinators",
    /// A run has five coordinators.
    GroupOfFive = "runs with five coordinators",
    /// A member wins an election.
    Election = "elections won",
    /// The winner of an election is not the previous leader.
    Failover = "failovers to another member",
    /// A partition drops a message between two members.
    MessageLost = "Raft messages lost to partitions",
    /// A leader steps down because no quorum answers it.
    Resignation = "leaders resigned without a quorum",
    /// A leader starts to serve while another one still does.
    TwoLeaders = "two simultaneous leaders",
    /// A deposed leader sends a command to a worker.
    DeposedLeaderCommand = "commands sent by deposed leaders",
    /// A deposed leader receives a client's request.
    DeposedLeaderRequest = "client requests to deposed leaders",
    /// The lease check holds back a write of a deposed leader.
    WriteHeldBack = "writes held back by the lease",
    /// A write passes the lease check, and reaches the store only after another leader has been elected.
    LateWrite = "late writes of deposed leaders",
    /// Such a late write tries to create a model version.
    LatePublication = "late writes of model versions",
    /// A worker rejects a leader, because it has already served a later term.
    TermRejected = "older terms rejected by workers",
    /// The log rejects the decision to publish, because the job was canceled first.
    DecisionRejected = "commit decisions rejected",
    /// A stop command arrives while its job decides or completes a commit.
    StopDeferred = "stop commands deferred by a commit",
    /// A leader resumes a job whose commit its predecessor decided.
    CommitResumed = "commits resumed by a new leader",
    /// Workers run many steps under one lease, and return the state.
    LoopCompleted = "step loops completed",
    /// A fault ends such a loop, so its steps are computed again.
    LoopAborted = "step loops aborted",
    /// A worker is killed in the middle of a loop.
    KillInLoop = "workers killed in a step loop",
    /// A worker is paused in the middle of a loop.
    PauseInLoop = "workers paused in a step loop",
    /// A worker is added while others run a loop.
    JoinInLoop = "workers added during a step loop",
    /// The leader of several coordinators is lost while workers run a loop.
    FailoverInLoop = "leaders lost during a step loop",
}
