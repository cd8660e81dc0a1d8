//! The gRPC client of the coordinator's worker service.

use sheaf_proto::v1;
use sheaf_proto::v1::join_cluster_request::Report;
use sheaf_proto::v1::worker_service_client::WorkerServiceClient;
use sheaf_runtime::connect::Channel;

/// A gRPC client of the coordinator's worker service.
pub(crate) type Client = WorkerServiceClient<Channel>;

/// Wraps a report in a control stream message.
pub(crate) fn report(report: Report) -> v1::JoinClusterRequest {
    v1::JoinClusterRequest { report: Some(report) }
}
