//! Role supervisor: switches a coordinator between following and leading, and shuts it down in order.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use sheaf_cluster_consensus::{ConsensusError, ConsensusLog, RaftNode};
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::DiagnosticCode;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::{error, info};

use super::CoordinatorOptions;
use super::grpc::{GrpcEndpoint, RoleServer};
use super::term::{LeaderTerm, PreparedTerm};
use crate::monitoring::health::CoordinatorHealth;
use crate::monitoring::metrics::CoordinatorMetrics;
use crate::replicated_state::ReplicatedJobs;
use crate::server::admin::TermHandles;

/// The interval at which the member's health is copied to the gRPC health service.
const HEALTH_INTERVAL: Duration = Duration::from_millis(100);
/// The same interval while the member is healthy, which it rarely stops being.
const HEALTHY_INTERVAL: Duration = Duration::from_secs(1);

/// Owns the server of the current role.
pub(super) struct RoleSupervisor {
    endpoint: GrpcEndpoint,
    options: Arc<CoordinatorOptions>,
    /// The stores of the first term. Later terms open their own, because connections end with the term that made them.
    first_stores: Option<StoreRegistry>,
    metrics: CoordinatorMetrics,
    published_term: watch::Sender<Option<TermHandles>>,
    follower: Option<RoleServer>,
    term: Option<LeaderTerm>,
    /// The servers and terms that are still finishing their calls.
    draining: JoinSet<()>,
}

impl RoleSupervisor {
    pub(super) fn new(
        endpoint: GrpcEndpoint,
        options: CoordinatorOptions,
        stores: StoreRegistry,
        metrics: CoordinatorMetrics,
        published_term: watch::Sender<Option<TermHandles>>,
    ) -> Self {
        let (options, first_stores) = (Arc::new(options), Some(stores));
        Self { endpoint, options, first_stores, metrics, published_term, follower: None, term: None, draining: JoinSet::new() }
    }

    /// Serves until `stop` is cancelled or the coordinator fails, and then closes the servers. The reason for a failure is
    /// also sent to `failure`.
    pub(super) async fn run(mut self, stop: CancellationToken, failure: watch::Sender<Option<String>>) -> anyhow::Result<()> {
        let (node, health) = (self.endpoint.node.clone(), self.endpoint.health.clone());
        let outcome = tokio::select! {
            // Check the stop signal first, so that the effects of a requested shutdown are not reported as failures.
            biased;
            () = stop.cancelled() => Ok(()),
            reason = node.wait_for_failure() => Err(anyhow::Error::from(ConsensusError::Stopped { reason })),
            Err(error) = self.switch_roles() => Err(error),
            never = report_health(&node, &health) => match never {},
        };
        let reason = outcome.as_ref().err().map(|error| format!("{error:#}"));
        health.set_stopping(reason.as_deref().unwrap_or("the coordinator is stopping")).await;
        self.shut_down(/* is_graceful */ outcome.is_ok()).await;
        if let Some(reason) = &reason {
            error!(code = %DiagnosticCode::ServerFailed, reason, "the coordinator has failed");
        }
        failure.send_replace(reason);
        outcome
    }

    async fn switch_roles(&mut self) -> anyhow::Result<Infallible> {
        let (node, health) = (self.endpoint.node.clone(), self.endpoint.health.clone());
        // A group of one leads within moments, and until then its clients wait in the kernel's accept queue.
        if !node.starts_alone() {
            self.follow()?;
        }
        loop {
            let log = match &mut self.follower {
                Some(server) => tokio::select! {
                    log = node.wait_for_leadership() => log,
                    reason = server.wait_for_failure() => anyhow::bail!(reason),
                },
                None => node.wait_for_leadership().await,
            };
            let raft_term = log.term();
            let Some(prepared) = self.prepare_term(log).await? else {
                self.follow()?;
                continue;
            };
            self.close_follower();
            // Update the health first, because it must be correct for the first call that the leader answers.
            health.set_member_status(node.health().is_ok()).await;
            health.set_leader_status(true).await;
            let term = self.term.insert(prepared.serve(&self.endpoint).context("start the leader's server")?);
            self.published_term.send_replace(Some(term.handles()));
            info!(term = raft_term, "this coordinator is the leader");
            term.wait_for_end().await?;
            health.set_leader_status(false).await;
            // Raft calls must not wait until the term's threads, which may be busy, have stopped.
            self.follow()?;
            self.close_term(/* flush_logs */ false).await;
            info!(term = raft_term, "this coordinator is no longer the leader");
        }
    }

    /// Builds the leader of a term. Returns `None` if the term ends first.
    async fn prepare_term(&mut self, log: ConsensusLog<ReplicatedJobs>) -> anyhow::Result<Option<PreparedTerm>> {
        let stores = self.first_stores.take().map_or_else(|| StoreRegistry::new(self.options.stores.clone()), Ok)?;
        let leadership = log.leadership();
        let error = tokio::select! {
            biased;
            error = leadership.wait_for_end() => error,
            prepared = PreparedTerm::start(log, stores, Arc::clone(&self.options), self.metrics.clone(), self.endpoint.health.store.clone()) => match prepared {
                Ok(prepared) => return Ok(Some(prepared)),
                // The end of the term can surface as any error.
                Err(error) => leadership.ensure_lease().await.err().ok_or(error)?,
            },
        };
        match error {
            ConsensusError::NotLeader { .. } => Ok(None),
            other => Err(other.into()),
        }
    }

    /// Starts the follower's server, unless it is running.
    fn follow(&mut self) -> anyhow::Result<()> {
        if self.follower.is_none() {
            self.follower = Some(self.endpoint.serve_follower().context("start the follower's server")?);
        }
        Ok(())
    }

    fn close_follower(&mut self) {
        if let Some(server) = self.follower.take() {
            self.drain_in_background(server.close());
        }
    }

    async fn close_term(&mut self, flush_logs: bool) {
        let Some(term) = self.term.take() else { return };
        self.published_term.send_replace(None);
        let draining = term.close(flush_logs).await;
        self.metrics.reset_leader_gauges();
        self.drain_in_background(draining);
    }

    fn drain_in_background(&mut self, draining: impl Future<Output = ()> + Send + 'static) {
        while let Some(finished) = self.draining.try_join_next() {
            log_drain_failure(finished);
        }
        self.draining.spawn(draining);
    }

    /// Ends the term, hands over to another member, closes the socket, and waits briefly for the calls in progress.
    async fn shut_down(mut self, is_graceful: bool) {
        self.close_term(/* flush_logs */ is_graceful).await;
        if !self.endpoint.node.is_alone() {
            // The successor may need this member's vote.
            if let Err(error) = self.follow() {
                error!(code = %DiagnosticCode::RaftWriteFailed, error = format!("{error:#}"), "this coordinator cannot vote for its successor");
            }
        }
        self.endpoint.node.retire().await;
        self.close_follower();
        drop(self.endpoint);
        while let Some(finished) = self.draining.join_next().await {
            log_drain_failure(finished);
        }
    }
}

fn log_drain_failure(finished: Result<(), tokio::task::JoinError>) {
    if let Err(error) = finished {
        error!(code = %DiagnosticCode::ServerFailed, %error, "a server could not be closed");
    }
}

async fn report_health(node: &RaftNode<ReplicatedJobs>, health: &CoordinatorHealth) -> Infallible {
    loop {
        let is_healthy = node.health().is_ok();
        health.set_member_status(is_healthy).await;
        tokio::time::sleep(if is_healthy { HEALTHY_INTERVAL } else { HEALTH_INTERVAL }).await;
    }
}
