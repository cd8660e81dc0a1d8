//! The gRPC client of the coordinator's worker service.

use futures::future::BoxFuture;
use sheaf_cluster_runtime::connect::ClusterChannel;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::vended::{CredentialVendor, VendedKeys};
use sheaf_proto::v1;
use sheaf_proto::v1::join_cluster_request::Report;
use sheaf_proto::v1::worker_service_client::WorkerServiceClient;

/// A gRPC client of the coordinator's worker service.
pub(crate) type CoordinatorClient = WorkerServiceClient<ClusterChannel>;

/// Wraps a report in a control stream message.
pub(crate) fn wrap_report(report: Report) -> v1::JoinClusterRequest {
    v1::JoinClusterRequest { report: Some(report) }
}

/// Fetches the keys that table catalogs have given to the coordinator.
#[derive(Debug)]
pub(crate) struct CoordinatorVendor(pub(crate) CoordinatorClient);

impl CredentialVendor for CoordinatorVendor {
    fn vend<'a>(&'a self, location: &'a str) -> BoxFuture<'a, Result<Option<VendedKeys>, DataError>> {
        Box::pin(async move {
            let response = self.0.clone().fetch_vended_keys(v1::FetchVendedKeysRequest { location: location.to_owned() }).await;
            let response = response.map_err(|status| DataError::unavailable("get keys for", location, status.message()))?;
            serde_json::from_slice(&response.get_ref().keys).map_err(|error| DataError::internal("vended keys", error))
        })
    }
}
