//! Health checks: reports whether the coordinator accepts requests.
//!
//! The status is published through the standard `grpc.health.v1` service (overall and per service), and as readiness on
//! the admin port, the HTTP port that also serves metrics.

use sheaf_proto::v1::job_service_server::JobServiceServer;
use sheaf_proto::v1::node_service_server::NodeServiceServer;
use sheaf_proto::v1::query_service_server::QueryServiceServer;
use sheaf_proto::v1::trigger_service_server::TriggerServiceServer;
use sheaf_proto::v1::worker_service_server::WorkerServiceServer;
use sheaf_runtime::admin::ReadinessState;
use tonic::server::NamedService as _;
use tonic_health::ServingStatus;
use tonic_health::pb::health_server::{Health as HealthService, HealthServer};
use tonic_health::server::{HealthReporter, health_reporter};

use crate::service::jobs::JobServiceImpl;
use crate::service::nodes::NodeServiceImpl;
use crate::service::queries::QueryServiceImpl;
use crate::service::triggers::TriggerServiceImpl;
use crate::service::workers::WorkerServiceImpl;

/// The serving status, which starts as not serving. It is cheap to clone.
#[derive(Debug, Clone)]
pub struct CoordinatorHealth {
    reporter: HealthReporter,
    readiness: ReadinessState,
}

impl CoordinatorHealth {
    /// Creates the status and the gRPC service that reports it.
    pub async fn start() -> (Self, HealthServer<impl HealthService>) {
        let (reporter, service) = health_reporter();
        let health = Self { reporter, readiness: ReadinessState::new_not_ready("the coordinator is starting") };
        health.set_status(ServingStatus::NotServing).await;
        (health, service)
    }

    /// Marks the coordinator as serving.
    pub async fn set_serving(&self) {
        self.readiness.set_ready();
        self.set_status(ServingStatus::Serving).await;
    }

    /// Marks the coordinator as not serving.
    pub async fn set_not_serving(&self, reason: &str) {
        self.readiness.set_not_ready(reason);
        self.set_status(ServingStatus::NotServing).await;
    }

    /// Returns the readiness state for the admin port.
    pub fn readiness(&self) -> ReadinessState {
        self.readiness.clone()
    }

    /// Sets the gRPC health status of the server and of each of its services.
    async fn set_status(&self, status: ServingStatus) {
        // The empty name stands for the server as a whole.
        let services = [
            "",
            JobServiceServer::<JobServiceImpl>::NAME,
            WorkerServiceServer::<WorkerServiceImpl>::NAME,
            QueryServiceServer::<QueryServiceImpl>::NAME,
            TriggerServiceServer::<TriggerServiceImpl>::NAME,
            NodeServiceServer::<NodeServiceImpl>::NAME,
        ];
        for service in services {
            self.reporter.set_service_status(service, status).await;
        }
    }
}
