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

/// The metadata key under which a change carries its idempotency key.
const IDEMPOTENCY_KEY: &str = "idempotency-key";

/// The maximum length of an idempotency key, in bytes.
const MAX_KEY_BYTES: usize = 256;

/// Implements [`TriggerService`]. Each change runs as a separate task, so that a client disconnect cannot interrupt it.
pub struct TriggerServiceImpl(pub Arc<TriggerManager>);

#[tonic::async_trait]
impl TriggerService for TriggerServiceImpl {
    async fn put_trigger(&self, request: Request<v1::PutTriggerRequest>) -> Result<Response<v1::PutTriggerResponse>, Status> {
        let peer_name = request.extensions().get::<AuthenticatedPeer>().map(|peer| peer.name.clone()).unwrap_or_default();
        let malformed = |e| Status::invalid_argument(format!("malformed trigger: {e}"));
        let trigger = serde_json::from_str(&request.get_ref().trigger).map_err(malformed)?;
        let template = serde_json::from_str(&request.get_ref().template).map_err(malformed)?;
        let (triggers, request_key) = (Arc::clone(&self.0), read_request_key(&request)?);
        let put = async {
            let put_result = tokio::spawn(async move { triggers.put(trigger, &template, peer_name, request_key).await }).await;
            put_result.map_err(ExecutionError::internal).flatten().map_err(to_status)
        };
        let trigger_status = self.0.context().serve_as_leader(put).await?;
        Ok(Response::new(v1::PutTriggerResponse { standing: serialize_status(&trigger_status)? }))
    }

    async fn list_triggers(&self, _: Request<v1::ListTriggersRequest>) -> Result<Response<v1::ListTriggersResponse>, Status> {
        let statuses = self.0.context().serve_as_leader(async { self.0.list().await.map_err(to_status) }).await?;
        Ok(Response::new(v1::ListTriggersResponse { standing: statuses.iter().map(serialize_status).collect::<Result<_, _>>()? }))
    }

    async fn remove_trigger(
        &self,
        request: Request<v1::RemoveTriggerRequest>,
    ) -> Result<Response<v1::RemoveTriggerResponse>, Status> {
        let (triggers, request_key, name) = (Arc::clone(&self.0), read_request_key(&request)?, request.into_inner().name);
        let not_found =
            Status::not_found(format!("trigger `{name:.100}` not found; run `sheaf triggers list` to list the triggers"));
        let remove = async {
            let removed = tokio::spawn(async move { triggers.remove(&name, request_key).await }).await;
            removed.map_err(ExecutionError::internal).flatten().map_err(to_status)
        };
        self.0.context().serve_as_leader(remove).await?.then(|| Response::new(v1::RemoveTriggerResponse {})).ok_or(not_found)
    }
}

/// Returns the idempotency key of a request, if it has one.
fn read_request_key<T>(request: &Request<T>) -> Result<Option<String>, Status> {
    let Some(value) = request.metadata().get(IDEMPOTENCY_KEY) else { return Ok(None) };
    match value.to_str() {
        Ok(key) if (1..=MAX_KEY_BYTES).contains(&key.len()) => Ok(Some(key.to_owned())),
        _ => Err(Status::invalid_argument(format!("`{IDEMPOTENCY_KEY}` must have 1 to {MAX_KEY_BYTES} ASCII characters"))),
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
