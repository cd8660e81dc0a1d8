//! The trigger service: the gRPC API for adding, listing and removing triggers, which submit a job automatically when a
//! condition is met.
//!
//! The protobuf field `standing` holds a `TriggerStatus` as JSON. The name is kept for compatibility.

use std::sync::Arc;

use sheaf_cluster_requests::trigger::JobTrigger;
use sheaf_proto::v1;
use sheaf_proto::v1::trigger_service_server::TriggerService;
use tonic::{Request, Response, Status};

use crate::access::{Caller, NamespaceRole};
use crate::background_tasks::TriggerManager;
use crate::tenancy;
use crate::wire::{request_status, to_json};

/// The metadata key under which a change carries its idempotency key.
const IDEMPOTENCY_KEY: &str = "idempotency-key";

/// The maximum length of an idempotency key, in bytes.
const MAX_KEY_BYTES: usize = 256;

/// Implements [`TriggerService`]. Each change runs as a separate task, so that a client disconnect cannot interrupt it.
pub struct TriggerServiceImpl(pub Arc<TriggerManager>);

#[tonic::async_trait]
impl TriggerService for TriggerServiceImpl {
    async fn put_trigger(&self, request: Request<v1::PutTriggerRequest>) -> Result<Response<v1::PutTriggerResponse>, Status> {
        let caller = Caller::from_request(&request)?;
        tenancy::require_any_role(&caller)?;
        let malformed = |e| Status::invalid_argument(format!("malformed trigger: {e}"));
        let trigger: JobTrigger = serde_json::from_slice(request.get_ref().trigger.as_bytes()).map_err(malformed)?;
        caller.require(tenancy::resolve_namespace(&trigger.namespace), NamespaceRole::Editor)?;
        let template = serde_json::from_slice(request.get_ref().template.as_bytes()).map_err(malformed)?;
        let request_key = read_request_key(&request, &caller)?;
        let put = async { self.0.put(trigger, template, caller.name().to_owned(), request_key).await.map_err(request_status) };
        let trigger_status = self.0.context().serve_as_leader(put).await?;
        Ok(Response::new(v1::PutTriggerResponse { standing: to_json(&trigger_status)? }))
    }

    async fn list_triggers(
        &self,
        request: Request<v1::ListTriggersRequest>,
    ) -> Result<Response<v1::ListTriggersResponse>, Status> {
        let caller = Caller::from_request(&request)?;
        tenancy::require_any_role(&caller)?;
        let statuses = self.0.context().serve_as_leader(async { self.0.list(&caller).await.map_err(request_status) }).await?;
        Ok(Response::new(v1::ListTriggersResponse { standing: statuses.iter().map(to_json).collect::<Result<_, _>>()? }))
    }

    async fn remove_trigger(
        &self,
        request: Request<v1::RemoveTriggerRequest>,
    ) -> Result<Response<v1::RemoveTriggerResponse>, Status> {
        let caller = Caller::from_request(&request)?;
        let (triggers, request_key) = (Arc::clone(&self.0), read_request_key(&request, &caller)?);
        let v1::RemoveTriggerRequest { name, namespace } = request.into_inner();
        let remove = async {
            let removed = tokio::spawn(async move { triggers.remove(&name, &namespace, &caller, request_key).await }).await;
            removed.map_err(|error| Status::internal(error.to_string())).flatten()
        };
        self.0.context().serve_as_leader(remove).await.map(|()| Response::new(v1::RemoveTriggerResponse {}))
    }
}

/// Returns the idempotency key of a request, if it has one. Every user who is not a cluster administrator has separate
/// keys.
fn read_request_key<T>(request: &Request<T>, caller: &Caller) -> Result<Option<String>, Status> {
    let Some(value) = request.metadata().get(IDEMPOTENCY_KEY) else { return Ok(None) };
    match value.to_str() {
        Ok(key) if (1..=MAX_KEY_BYTES).contains(&key.len()) => {
            // Metadata cannot contain a newline, so no key of an administrator has this form.
            Ok(Some(if caller.is_cluster_admin() { key.to_owned() } else { format!("{}\n{key}", caller.name()) }))
        }
        _ => Err(Status::invalid_argument(format!("`{IDEMPOTENCY_KEY}` must have 1 to {MAX_KEY_BYTES} ASCII characters"))),
    }
}
