//! Leader connection: connects a worker or client to the leader, and detects when another coordinator has replaced it.
//!
//! A leader that is paused or cut off by a partition does not close its connections, and HTTP/2 keep-alive takes many
//! seconds to notice. Shorter timeouts would drop healthy connections under load. A connection is therefore abandoned
//! early only on evidence: its coordinator does not confirm that it leads, and another one does.

use std::sync::Arc;
use std::time::Duration;

use sheaf_proto::v1::job_service_client::JobServiceClient;
use sheaf_proto::v1::worker_service_client::WorkerServiceClient;
use sheaf_proto::v1::{FetchMessageRequest, GetJobRequest};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Status};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use super::discovery::{CandidateList, LeaderProbe};
use super::enrollment::spawn_renewal;
use super::{
    ClusterChannel, ClusterCredentials, ConnectError, ConnectionTarget, KEEP_ALIVE_TIMEOUT, WORKER_KEEP_ALIVE_TIMEOUT,
    open_coordinator_channel,
};
use crate::leader::{LEADER_HEALTH_SERVICE, is_not_leader, not_leader_status};

/// The time that a candidate has to answer a probe, before it is probed again on a new connection.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval at which the leader is asked whether it still leads.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The time that the leader has to confirm before the other members are probed, and again after one of them has claimed
/// to lead. The second wait keeps a slow leader that is known under two addresses from being replaced by itself.
const LEADER_GRACE: Duration = Duration::from_millis(250);

/// Finds the leader among a list of coordinators. Clones share the addresses that were learned from leader hints.
#[derive(Debug, Clone)]
pub struct LeaderLocator {
    pub(super) candidates: Arc<CandidateList>,
    probe: HealthCheckProbe,
}

impl LeaderLocator {
    /// Creates the locator for a worker's control connection, which has a short keep-alive timeout.
    pub fn for_worker(target: &ConnectionTarget) -> Result<Self, ConnectError> {
        Self::new(target, CallerKind::Worker)
    }

    pub(super) fn for_client(target: &ConnectionTarget) -> Result<Self, ConnectError> {
        Self::new(target, CallerKind::Client)
    }

    fn new(target: &ConnectionTarget, caller: CallerKind) -> Result<Self, ConnectError> {
        let candidates = Arc::new(CandidateList::parse(&target.address)?);
        Ok(Self { candidates, probe: HealthCheckProbe { credentials: target.credentials.clone(), caller } })
    }

    /// Returns whether more than one coordinator is known, from the configuration or from leader hints.
    pub fn has_several_addresses(&self) -> bool {
        self.candidates.single_address().is_none()
    }

    /// Records the status with which a call to `address` failed. The next search includes the leader that it names.
    pub fn record_failure(&self, address: &str, status: &Status) {
        self.candidates.record_status(address, status);
    }

    /// Connects to the leader, and waits up to `timeout` for one to be elected.
    ///
    /// A single address is dialed once and assumed to be the leader, so a group of one needs no additional round trip.
    pub async fn connect(&self, timeout: Duration) -> Result<LeaderConnection, ConnectError> {
        if !self.has_several_addresses() {
            return self.locate().await;
        }
        tokio::time::timeout(timeout, self.locate()).await.unwrap_or_else(|_| Err(self.candidates.no_leader_error(timeout)))
    }

    /// Works like [`Self::connect`], without a time limit.
    pub(super) async fn locate(&self) -> Result<LeaderConnection, ConnectError> {
        let (sender, successor) = watch::channel(None);
        let (address, channel, monitor) = match self.candidates.single_address() {
            Some(address) => {
                let opened = self.probe.open(&address).await;
                let channel = opened.inspect_err(|error| self.candidates.record_connect_error(&address, error))?;
                (address, channel, None)
            }
            None => {
                let leader = self.candidates.search(&self.probe, None).await?;
                let (locator, address, channel) = (self.clone(), leader.address.clone(), leader.channel.clone());
                let monitor = tokio::spawn(async move {
                    sender.send_replace(Some(locator.wait_for_successor(&address, channel).await));
                });
                (leader.address, leader.channel, Some(AbortOnDropHandle::new(monitor)))
            }
        };
        let renewal = match &self.probe.credentials {
            ClusterCredentials::Tls(files) => spawn_renewal(files, channel.clone()),
            ClusterCredentials::Secret(_) | ClusterCredentials::Token { .. } => None,
        };
        Ok(LeaderConnection { address, channel, successor, _monitor: monitor, _renewal: renewal })
    }

    /// Checks the leader periodically, and returns the address of the coordinator that has replaced it.
    async fn wait_for_successor(&self, leader: &str, channel: ClusterChannel) -> String {
        loop {
            tokio::time::sleep(LEADER_CHECK_INTERVAL).await;
            let find_successor = async {
                tokio::time::sleep(LEADER_GRACE).await;
                match self.candidates.search(&self.probe, Some(leader)).await {
                    Ok(successor) => {
                        tokio::time::sleep(LEADER_GRACE).await;
                        Some(successor.address)
                    }
                    // No other member accepts this process, so there is no alternative to the present connection.
                    Err(_) => None,
                }
            };
            let confirm = async {
                while let Err(status) = self.probe.check_leadership(channel.clone()).await {
                    self.record_failure(leader, &status);
                    tokio::time::sleep(LEADER_CHECK_INTERVAL).await;
                }
            };
            tokio::select! {
                biased;
                () = confirm => {}
                Some(successor) = find_successor => return successor,
            }
        }
    }
}

/// A connection to the coordinator that was the leader when the connection was opened.
///
/// While it exists, it monitors the leader and renews the certificate of an enrolled node.
#[derive(Debug)]
pub struct LeaderConnection {
    /// The coordinator's `HOST:PORT`.
    pub address: String,
    /// The channel to this coordinator.
    pub channel: ClusterChannel,
    /// The address of the next leader, once it is known.
    successor: watch::Receiver<Option<String>>,
    _monitor: Option<AbortOnDropHandle<()>>,
    _renewal: Option<AbortOnDropHandle<()>>,
}

impl LeaderConnection {
    /// Returns whether another coordinator has become the leader.
    pub(super) fn is_replaced(&self) -> bool {
        self.successor.borrow().is_some()
    }

    /// Waits until another coordinator has become the leader, and returns the status that this one would answer with.
    pub async fn wait_until_replaced(&self) -> Status {
        let mut successor = self.successor.clone();
        let address = successor.wait_for(Option::is_some).await.ok().and_then(|address| address.clone());
        match address {
            Some(address) => not_leader_status(Some(&address)),
            // Nothing monitors a coordinator that is the only known one.
            None => std::future::pending().await,
        }
    }
}

/// The kind of process that looks for the leader, which determines the methods that it may call.
#[derive(Debug, Clone, Copy)]
enum CallerKind {
    Client,
    Worker,
}

/// Asks a coordinator through `grpc.health.v1` whether it is the leader.
#[derive(Debug, Clone)]
struct HealthCheckProbe {
    credentials: ClusterCredentials,
    caller: CallerKind,
}

impl HealthCheckProbe {
    /// Succeeds if the coordinator is the leader. It has no timeout.
    async fn check_leadership(&self, channel: ClusterChannel) -> Result<(), Status> {
        let request = HealthCheckRequest { service: LEADER_HEALTH_SERVICE.to_owned() };
        match HealthClient::new(channel.clone()).check(request).await {
            Ok(response) if response.get_ref().status() == ServingStatus::Serving => Ok(()),
            Ok(_) => Err(self.request_leader_hint(channel).await),
            // Releases without replication do not know the service, and are always the leader.
            Err(status) if status.code() == Code::NotFound => Ok(()),
            Err(status) => Err(status),
        }
    }

    /// Returns a follower's redirect. A health check does not name the leader, so this sends an empty request to a
    /// leader-only method that changes nothing.
    async fn request_leader_hint(&self, channel: ClusterChannel) -> Status {
        let failure = match self.caller {
            CallerKind::Client => JobServiceClient::new(channel).get_job(GetJobRequest::default()).await.err(),
            CallerKind::Worker => WorkerServiceClient::new(channel).fetch_message(FetchMessageRequest::default()).await.err(),
        };
        failure.filter(is_not_leader).unwrap_or_else(|| not_leader_status(None))
    }
}

#[tonic::async_trait]
impl LeaderProbe for HealthCheckProbe {
    type Answer = ();

    async fn open(&self, address: &str) -> Result<ClusterChannel, ConnectError> {
        let keep_alive_timeout = match self.caller {
            CallerKind::Client => KEEP_ALIVE_TIMEOUT,
            CallerKind::Worker => WORKER_KEEP_ALIVE_TIMEOUT,
        };
        open_coordinator_channel(address, &self.credentials, keep_alive_timeout).await
    }

    fn is_conclusive(&self, status: &Status) -> bool {
        // All members share the tokens, and a follower that is unsure about one redirects instead of rejecting it.
        matches!(self.credentials, ClusterCredentials::Token { .. }) && status.code() == Code::Unauthenticated
    }

    async fn ask(&self, channel: ClusterChannel) -> Result<(), Status> {
        let timed_out = |_| Err(Status::unavailable(format!("no answer within {} s", PROBE_TIMEOUT.as_secs())));
        tokio::time::timeout(PROBE_TIMEOUT, self.check_leadership(channel)).await.unwrap_or_else(timed_out)
    }
}
