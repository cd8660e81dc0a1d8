//! Health checks: reports whether the coordinator is a working member of its Raft group, and whether it leads.
//!
//! The standard `grpc.health.v1` service reports the first under the empty service name. It reports the second under
//! `sheaf.leader` and under the name of each service that only the leader provides.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use sheaf_cluster_runtime::leader::LEADER_HEALTH_SERVICE;
use sheaf_proto::v1::{
    data_service_server, job_service_server, model_service_server, node_service_server, query_service_server,
    trigger_service_server, worker_service_server,
};
use tonic_health::ServingStatus;
use tonic_health::pb::health_server::HealthServer;
use tonic_health::server::{HealthReporter, HealthService};

use crate::monitoring::store_health::StoreHealth;

/// The service name that stands for the server as a whole.
const MEMBER_SERVICE: &str = "";

const LEADER_SERVICES: &[&str] = &[
    LEADER_HEALTH_SERVICE,
    job_service_server::SERVICE_NAME,
    worker_service_server::SERVICE_NAME,
    query_service_server::SERVICE_NAME,
    trigger_service_server::SERVICE_NAME,
    node_service_server::SERVICE_NAME,
    model_service_server::SERVICE_NAME,
    data_service_server::SERVICE_NAME,
];

/// The serving status, which starts as not serving. It is cheap to clone.
#[derive(Debug, Clone)]
pub struct CoordinatorHealth {
    reporter: HealthReporter,
    /// The reported status of the member. Every update reaches the watchers, so only changes are reported.
    is_member_serving: Arc<AtomicBool>,
    stop_reason: Arc<OnceLock<String>>,
    /// The state of the stores, which does not affect the serving status.
    pub(crate) store: StoreHealth,
}

impl CoordinatorHealth {
    /// Creates the status.
    pub async fn start() -> Self {
        let health = Self {
            reporter: HealthReporter::new(),
            is_member_serving: Arc::default(),
            stop_reason: Arc::default(),
            store: StoreHealth::default(),
        };
        health.set_status(&[MEMBER_SERVICE], false).await;
        health.set_leader_status(false).await;
        health
    }

    /// Returns a gRPC service that reports the status.
    pub fn service(&self) -> HealthServer<HealthService> {
        HealthServer::new(HealthService::from_health_reporter(self.reporter.clone()))
    }

    /// Reports whether the coordinator is a working member of its group.
    pub async fn set_member_status(&self, is_serving: bool) {
        if self.is_member_serving.swap(is_serving, Ordering::Relaxed) != is_serving {
            self.set_status(&[MEMBER_SERVICE], is_serving).await;
        }
    }

    /// Reports whether the coordinator serves requests as the leader.
    pub async fn set_leader_status(&self, is_serving: bool) {
        self.set_status(LEADER_SERVICES, is_serving).await;
    }

    /// Marks the coordinator as shutting down.
    pub async fn set_stopping(&self, reason: &str) {
        self.stop_reason.get_or_init(|| reason.to_owned());
        self.set_status(&[MEMBER_SERVICE], false).await;
        self.set_leader_status(false).await;
    }

    /// Returns the reason why the coordinator is shutting down, if it is.
    pub fn stop_reason(&self) -> Option<&str> {
        self.stop_reason.get().map(String::as_str)
    }

    async fn set_status(&self, services: &[&str], is_serving: bool) {
        let status = if is_serving { ServingStatus::Serving } else { ServingStatus::NotServing };
        for service in services {
            self.reporter.set_service_status(*service, status).await;
        }
    }
}
