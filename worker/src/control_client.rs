//! The gRPC client of the coordinator's worker service.

use sheaf_cluster_runtime::connect::ClusterChannel;
use sheaf_proto::v1;
use sheaf_proto::v1::join_cluster_request::Report;
use sheaf_proto::v1::worker_service_client::WorkerServiceClient;

/// A gRPC client of the coordinator's worker service.
pub(crate) type CoordinatorClient = WorkerServiceClient<ClusterChannel>;

/// Wraps a report in a control stream message.
pub(crate) fn wrap_report(report: Report) -> v1::JoinClusterRequest {
    v1::JoinClusterRequest { report: Some(report) }
}
