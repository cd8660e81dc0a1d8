//! The gRPC client of the coordinator's worker service.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use sheaf_cluster_runtime::connect::ClusterChannel;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::vended::{CredentialVendor, VendedKeys};
use sheaf_model_spec::rate_limiter::CallTurn;
use sheaf_proto::v1;
use sheaf_proto::v1::join_cluster_request::Report;
use sheaf_proto::v1::worker_service_client::WorkerServiceClient;
use sheaf_python_host::TurnSource;

use crate::error::retryable;

/// A gRPC client of the coordinator's worker service.
pub(crate) type CoordinatorClient = WorkerServiceClient<ClusterChannel>;

/// Wraps a report in a control stream message.
pub(crate) fn wrap_report(report: Report) -> v1::JoinClusterRequest {
    v1::JoinClusterRequest { report: Some(report) }
}

/// Returns the source of the turns that the coordinator gives to Python functions with a rate limit.
pub(crate) fn create_turn_source(client: CoordinatorClient) -> TurnSource {
    Arc::new(move |function, interval| {
        let mut client = client.clone();
        Box::pin(async move {
            let response =
                client.reserve_call(v1::ReserveCallRequest { function, interval_ns: interval.as_nanos() as u64 }).await;
            let turn = response.map_err(|status| retryable(&format!("reserve a call: {}", status.message())))?.into_inner();
            Ok(CallTurn { is_granted: turn.is_granted, wait: Duration::from_nanos(turn.wait_ns) })
        })
    })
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
