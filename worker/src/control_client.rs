//! The gRPC client of the coordinator's worker service.

use sheaf_proto::v1;
use sheaf_proto::v1::join_cluster_request::Report;
use sheaf_proto::v1::worker_service_client::WorkerServiceClient;
use sheaf_runtime::connect::Channel;

/// A client of the coordinator.
pub(crate) type Client = WorkerServiceClient<Channel>;

/// A report as it stands on the stream.
pub(crate) fn report(report: Report) -> v1::JoinClusterRequest {
    v1::JoinClusterRequest { report: Some(report) }
}
