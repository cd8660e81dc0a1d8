//! Watches whether this coordinator reaches the store and the workers, and hands the leadership to a member that does.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use sheaf_cluster_consensus::{MemberConnectivity, RaftNode};
use sheaf_cluster_scheduler::id::Millis;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::DiagnosticCode;
use tokio::sync::{oneshot, watch};
use tracing::{info, warn};

use crate::clock::now;
use crate::event_loop::LoopInput;
use crate::monitoring::store_health::{PROBE_INTERVAL, StoreHealth, probe_store};
use crate::replicated_state::ReplicatedJobs;
use crate::server::admin::TermHandles;

/// The time after its last call for which a worker counts as reachable. A worker without a leader keeps calling all
/// members.
const WORKER_CALL_VALIDITY: Duration = Duration::from_secs(10);

/// The number of probes in a row after which the leader resigns. Members do not notice a change at the same moment.
const PROBES_BEFORE_RESIGNING: u32 = 3;

/// The time of the last call from a worker. Clones share it.
#[derive(Debug, Clone, Default)]
pub(super) struct LastWorkerCall(Arc<AtomicU64>);

impl LastWorkerCall {
    pub(super) fn record(&self) {
        self.0.store(now().0, Ordering::Relaxed);
    }

    fn is_recent(&self) -> bool {
        u128::from(now().since(Millis(self.0.load(Ordering::Relaxed))).0) < WORKER_CALL_VALIDITY.as_millis()
    }
}

/// The state of the task that runs for as long as the coordinator does.
pub(super) struct ReachabilityMonitor {
    pub(super) node: RaftNode<ReplicatedJobs>,
    pub(super) stores: StoreRegistry,
    pub(super) store: String,
    pub(super) health: StoreHealth,
    pub(super) last_worker_call: LastWorkerCall,
    pub(super) term: watch::Receiver<Option<TermHandles>>,
}

impl ReachabilityMonitor {
    pub(super) async fn run(self) {
        let mut probes_with_better_leader = 0;
        loop {
            tokio::time::sleep(PROBE_INTERVAL).await;
            let outage = probe_store(&self.stores, &self.store).await;
            match (self.health.set_outage(outage.clone()), &outage) {
                (true, Some(outage)) => {
                    warn!(code = %DiagnosticCode::StoreUnavailable, outage, "the store is unavailable; jobs wait for it")
                }
                (true, None) => info!("the store is available again"),
                (false, _) => {}
            }
            let own = MemberConnectivity {
                store: outage.is_none(),
                workers: self.last_worker_call.is_recent() || self.has_workers().await,
            };
            self.node.set_reachability(own);
            let is_leader = self.term.borrow().is_some();
            let successor = if is_leader { self.node.find_better_leader().await } else { None };
            probes_with_better_leader = if successor.is_some() { probes_with_better_leader + 1 } else { 0 };
            if let Some(successor) = successor.filter(|_| probes_with_better_leader >= PROBES_BEFORE_RESIGNING) {
                let unreachable = if own.store { "any worker" } else { "the store" };
                match self.node.transfer_leadership(successor) {
                    Ok(()) => {
                        warn!(code = %DiagnosticCode::LeaderResigned, successor, "the leader resigns, because it cannot reach {unreachable} and another member can")
                    }
                    Err(error) => info!(successor, %error, "the leader could not resign"),
                }
                probes_with_better_leader = 0;
            }
        }
    }

    /// Returns whether this coordinator leads and has workers.
    async fn has_workers(&self) -> bool {
        let Some(events) = self.term.borrow().as_ref().map(|term| term.events.clone()) else { return false };
        let (reply, workers) = oneshot::channel();
        events.send(LoopInput::ListWorkers(reply));
        workers.await.is_ok_and(|workers| !workers.is_empty())
    }
}
