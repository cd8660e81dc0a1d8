//! Fault consequences: the warnings that each kind of injected fault can cause.
//!
//! The code that injects a fault records it, and [`crate::TestCluster::finish`] allows its warnings from that moment on.

use std::sync::{Arc, Mutex};

use sheaf_data_storage::timestamp::now_ns;
use sheaf_errors::DiagnosticCode;

/// A kind of fault that a test injects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InjectedFault {
    /// A worker or coordinator is killed, paused or cut off. Both ends of its connections notice.
    NodeLoss,
    /// A coordinator aborts at a crash point.
    CrashPoint,
    /// A Raft group loses a member or changes its leader.
    Failover,
    /// The store rejects all requests.
    StoreOutage,
}

impl InjectedFault {
    fn can_cause(self, code: DiagnosticCode) -> bool {
        use DiagnosticCode::*;
        match self {
            Self::NodeLoss => matches!(
                code,
                WorkerLost | CoordinatorUnreachable | ShardRetried | ShardSuspected | ExchangeFailed | ConnectionFailed
            ),
            Self::CrashPoint => code == InjectedCrash || Self::NodeLoss.can_cause(code),
            Self::Failover => matches!(code, RaftMemberUnreachable | RaftMembership) || Self::NodeLoss.can_cause(code),
            Self::StoreOutage => {
                matches!(code, StoreUnavailable | ShardRetried | RecordNotSaved | RecordUnreadable | CleanupFailed)
            }
        }
    }
}

/// The faults that have been injected, each with its Unix time in milliseconds. Clones share the list.
#[derive(Debug, Clone, Default)]
pub struct FaultHistory(Arc<Mutex<Vec<(i64, InjectedFault)>>>);

impl FaultHistory {
    /// Records a fault that is about to be injected.
    pub fn record(&self, fault: InjectedFault) {
        self.0.lock().unwrap().push((now_ns() / 1_000_000, fault));
    }

    /// Returns whether an earlier fault can have caused a warning.
    pub fn explains(&self, code: DiagnosticCode, logged_ms: i64) -> bool {
        self.0.lock().unwrap().iter().any(|(injected_ms, fault)| *injected_ms <= logged_ms && fault.can_cause(code))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_does_not_explain_an_earlier_warning() {
        let history = FaultHistory::default();
        let earlier_ms = now_ns() / 1_000_000 - 1;
        history.record(InjectedFault::NodeLoss);
        assert!(!history.explains(DiagnosticCode::WorkerLost, earlier_ms));
        assert!(history.explains(DiagnosticCode::WorkerLost, now_ns() / 1_000_000));
    }
}
