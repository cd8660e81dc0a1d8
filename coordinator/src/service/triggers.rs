//! The trigger service: the gRPC API for adding, listing and removing triggers, which submit a job automatically when a
//! condition is met.
//!
//! The protobuf field `standing` holds a [`TriggerStatus`] as JSON. The name is kept for compatibility.

use std::sync::Arc;

use sheaf_proto::v1::{self, trigger_service_server::TriggerService};
use sheaf_records::error::{ExecutionError, ExecutionErrorKind};
use sheaf_records::trigger::TriggerStatus;
use sheaf_runtime::auth::AuthenticatedPeer;
use tonic::{Request, Response, Status};

use crate::background_tasks::TriggerManager;

/// Implements [`TriggerService`]. Each change runs as a separate task, so that a client disconnect cannot interrupt it.
pub struct TriggerServiceImpl(pub Arc<TriggerManager>);

#[tonic::async_trait]
impl TriggerService for TriggerServiceImpl {
    async fn put_trigger(&self, request: Request<v1::PutTriggerRequest>) -> Result<Response<v1::PutTriggerResponse>, Status> {
        let peer_name = request.extensions().get::<AuthenticatedPeer>().map(|peer| peer.name.clone()).unwrap_or_default();
        let malformed = |e| Status::invalid_argument(format!("malformed trigger: {e}"));
        let trigger = serde_json::from_str(&request.get_ref().trigger).map_err(malformed)?;
        let template = serde_json::from_str(&request.get_ref().template).map_err(malformed)?;
        let triggers = Arc::clone(&self.0);
        let put_result = tokio::spawn(async move { triggers.put(trigger, &template, peer_name).await }).await;
        Ok(Response::new(v1::PutTriggerResponse {
            standing: serialize_status(&put_result.map_err(ExecutionError::internal).flatten().map_err(to_status)?)?,
        }))
    }

    async fn list_triggers(&self, _: Request<v1::ListTriggersRequest>) -> Result<Response<v1::ListTriggersResponse>, Status> {
        let statuses = self.0.list().await.map_err(to_status)?.iter().map(serialize_status).collect::<Result<_, _>>()?;
        Ok(Response::new(v1::ListTriggersResponse { standing: statuses }))
    }

    async fn remove_trigger(
        &self,
        request: Request<v1::RemoveTriggerRequest>,
    ) -> Result<Response<v1::RemoveTriggerResponse>, Status> {
        let (triggers, name) = (Arc::clone(&self.0), request.into_inner().name);
        let not_found =
            Status::not_found(format!("trigger `{name:.100}` not found; run `sheaf triggers list` to list the triggers"));
        let removed = tokio::spawn(async move { triggers.remove(&name).await }).await;
        removed
            .map_err(ExecutionError::internal)
            .flatten()
            .map_err(to_status)?
            .then(|| Response::new(v1::RemoveTriggerResponse {}))
            .ok_or(not_found)
    }
}

fn serialize_status(trigger_status: &TriggerStatus) -> Result<String, Status> {
    serde_json::to_string(trigger_status).map_err(|e| Status::internal(e.to_string()))
}

fn to_status(error: ExecutionError) -> Status {
    if error.kind == ExecutionErrorKind::Internal {
        Status::internal(error.message)
    } else {
        Status::invalid_argument(error.message)
    }
}
