//! The model service: the gRPC API of a namespace's model registry, for clients without credentials for the store.

use bytes::BytesMut;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use sheaf_data_features::pipeline::artifact::verify_artifact;
use sheaf_job_spec::file::is_registry_name;
use sheaf_model_interop::portable::{self, BlobSource};
use sheaf_model_registry::models::{AliasChangeReason, ModelRecord, RegistryError, check_alias_name, model_name};
use sheaf_model_registry::observation::{MonitoringObservation, ObservationLog};
use sheaf_model_score::drift_monitor::store_observation;
use sheaf_proto::v1;
use sheaf_proto::v1::model_service_server::ModelService;
use tonic::{Request, Response, Status, Streaming};

use super::transfers::{UploadSlots, check_received_size, piece_range, receive_first, receive_next};
use crate::access::NamespaceRole::{Editor, Viewer};
use crate::access::{AuditAction, Caller};
use crate::context::CoordinatorContext;
use crate::tenancy::{self, serve_in_namespace};
use crate::wire::{internal_status, parse_json, request_status, to_json};

/// Implements [`ModelService`]. Each audited change runs as a separate task, so that a client cannot prevent its audit
/// record by disconnecting.
pub struct ModelServiceImpl {
    /// The cluster-wide context.
    pub context: CoordinatorContext,
    /// The limit on concurrent uploads.
    pub upload_slots: UploadSlots,
}

#[tonic::async_trait]
impl ModelService for ModelServiceImpl {
    type ListModelsStream = BoxStream<'static, Result<v1::ListModelsResponse, Status>>;

    async fn list_models(&self, request: Request<v1::ListModelsRequest>) -> Result<Response<Self::ListModelsStream>, Status> {
        let (caller, request) = (Caller::from_request(&request)?, request.get_ref());
        serve_in_namespace(&self.context, &caller, &request.namespace, Viewer, |context| async move {
            let (name, limit) = (request.name.as_deref(), request.max_versions.map_or(usize::MAX, |limit| limit as usize));
            name.map(check_model_name).transpose()?;
            let records = context.registry.list_newest(name, request.below_version, limit).await.map_err(registry_status)?;
            Ok(futures::stream::iter(records).map(|record| Ok(v1::ListModelsResponse { record: to_json(&record)? })).boxed())
        })
        .await
    }

    async fn get_model(&self, request: Request<v1::GetModelRequest>) -> Result<Response<v1::GetModelResponse>, Status> {
        let (caller, request) = (Caller::from_request(&request)?, request.get_ref());
        serve_in_namespace(&self.context, &caller, &request.namespace, Viewer, |context| async move {
            Ok(v1::GetModelResponse { record: to_json(&resolve_model(&context, &request.reference).await?)? })
        })
        .await
    }

    async fn read_model_document(
        &self,
        request: Request<v1::ReadModelDocumentRequest>,
    ) -> Result<Response<v1::ReadModelDocumentResponse>, Status> {
        let (caller, request) = (Caller::from_request(&request)?, request.get_ref());
        serve_in_namespace(&self.context, &caller, &request.namespace, Viewer, |context| async move {
            let record = resolve_model(&context, &request.reference).await?;
            if !record.document_hashes().any(|hash| *hash == request.hash) {
                return Err(Status::not_found(format!("model {} has no document {:.64}", request.reference, request.hash)));
            }
            let range = piece_range(request.offset);
            let (piece, total_bytes) = context.documents.get_range(&request.hash, range).await.map_err(internal_status)?;
            Ok(v1::ReadModelDocumentResponse { piece, total_bytes })
        })
        .await
    }

    async fn import_model(
        &self,
        request: Request<Streaming<v1::ImportModelRequest>>,
    ) -> Result<Response<v1::ImportModelResponse>, Status> {
        let (caller, mut messages) = (Caller::from_request(&request)?, request.into_inner());
        let v1::ImportModelRequest { namespace, name, piece } = receive_first(&mut messages).await?;
        let author = ChangeAuthor::new(&caller, &namespace);
        serve_in_namespace(&self.context, &caller, &namespace, Editor, |context| async move {
            check_model_name(&name)?;
            let (slot, mut file) = (self.upload_slots.acquire(context.namespace()).await?, BytesMut::from(piece));
            while let Some(message) = receive_next(&mut messages).await? {
                file.extend_from_slice(&message.piece);
                check_received_size(file.len(), 1)?;
            }
            run_to_completion(async move {
                let _slot = slot;
                Ok(v1::ImportModelResponse { record: to_json(&publish_file(&context, &author, &name, &file).await?)? })
            })
            .await
        })
        .await
    }

    async fn get_aliases(&self, request: Request<v1::GetAliasesRequest>) -> Result<Response<v1::GetAliasesResponse>, Status> {
        let (caller, request) = (Caller::from_request(&request)?, request.get_ref());
        serve_in_namespace(&self.context, &caller, &request.namespace, Viewer, |context| async move {
            check_name_or_job_id(&request.name)?;
            let aliases = context.registry.aliases(&request.name).await.map_err(registry_status)?.into_iter().collect();
            let changes = match request.include_history {
                true => context.registry.history(&request.name).await.map_err(registry_status)?,
                false => Vec::new(),
            };
            Ok(v1::GetAliasesResponse { aliases, history: changes.iter().map(to_json).collect::<Result<_, _>>()? })
        })
        .await
    }

    async fn set_alias(&self, request: Request<v1::SetAliasRequest>) -> Result<Response<v1::SetAliasResponse>, Status> {
        let (caller, request) = (Caller::from_request(&request)?, request.get_ref());
        let author = ChangeAuthor::new(&caller, &request.namespace);
        let change = |context| run_to_completion(move_alias(context, author, request.clone()));
        serve_in_namespace(&self.context, &caller, &request.namespace, Editor, change).await
    }

    async fn list_observations(
        &self,
        request: Request<v1::ListObservationsRequest>,
    ) -> Result<Response<v1::ListObservationsResponse>, Status> {
        let (caller, request) = (Caller::from_request(&request)?, request.get_ref());
        serve_in_namespace(&self.context, &caller, &request.namespace, Viewer, |context| async move {
            check_name_or_job_id(&request.name)?;
            let log = ObservationLog::for_model(context.registry.json_store(), &request.name);
            let observations = log.read_latest(request.limit).await.map_err(internal_status)?;
            Ok(v1::ListObservationsResponse { observations: observations.iter().map(to_json).collect::<Result<_, _>>()? })
        })
        .await
    }

    async fn add_observation(
        &self,
        request: Request<v1::AddObservationRequest>,
    ) -> Result<Response<v1::AddObservationResponse>, Status> {
        let (caller, request) = (Caller::from_request(&request)?, request.get_ref());
        serve_in_namespace(&self.context, &caller, &request.namespace, Editor, |context| async move {
            let observation: MonitoringObservation = parse_json(&request.observation, "observation")?;
            check_name_or_job_id(model_name(&observation.model))?;
            resolve_model(&context, &observation.model).await?;
            let stored = store_observation(&context.registry, observation).await.map_err(internal_status)?;
            Ok(v1::AddObservationResponse { observation: to_json(&stored)? })
        })
        .await
    }
}

/// The user and the namespace under which a change is audited.
struct ChangeAuthor {
    user: String,
    namespace: String,
}

impl ChangeAuthor {
    fn new(caller: &Caller, namespace: &str) -> Self {
        Self { user: caller.name().to_owned(), namespace: tenancy::resolve_namespace(namespace).to_owned() }
    }

    async fn record(&self, context: &CoordinatorContext, action: AuditAction, object: &str) -> Result<(), Status> {
        tenancy::record_action(context, &self.user, &self.namespace, action, object).await.map_err(internal_status)
    }
}

/// Publishes a portable model file. Publishing the same file again returns the same version.
async fn publish_file(
    context: &CoordinatorContext,
    author: &ChangeAuthor,
    name: &str,
    mut file: &[u8],
) -> Result<ModelRecord, Status> {
    // Whoever may run Python can upload a model's parts one by one, and could also name any of them in a job.
    let may_run_python = tenancy::may_run_python(context).await.map_err(internal_status)?;
    let blob_source = if may_run_python { BlobSource::FileOrStore } else { BlobSource::File };
    let record = portable::unpack(&mut file, &context.documents, blob_source).await.map_err(request_status)?;
    // The job ID and the exports are paths in the store, so they cannot be taken on trust.
    check_name_or_job_id(&record.job_id)?;
    let record = ModelRecord { exports: Default::default(), ..record };
    check_model_loads(context, &record).await?;
    let published = context.registry.publish(name, record).await.map_err(registry_status)?;
    author.record(context, AuditAction::ModelImported, &published.pinned_reference()).await?;
    Ok(published)
}

/// Moves an alias, and writes the audit record of the change.
async fn move_alias(
    context: CoordinatorContext,
    author: ChangeAuthor,
    request: v1::SetAliasRequest,
) -> Result<v1::SetAliasResponse, Status> {
    let v1::SetAliasRequest { name, alias, version, expected_version, is_rollback, reason, .. } = request;
    check_model_name(&name)?;
    check_alias_name(&alias).map_err(registry_status)?;
    // Servers that follow the alias will switch to this version.
    check_model_loads(&context, &resolve_model(&context, &format!("{name}@{version}")).await?).await?;
    let reason = AliasChangeReason {
        author: author.user.clone(),
        message: reason,
        rollback: is_rollback,
        expected_version: Some(expected_version),
        ..AliasChangeReason::default()
    };
    let is_applied = context.registry.set_alias(&name, &alias, version, &reason).await.map_err(registry_status)?;
    // The record names the change by its position in the history. A request that is repeated after a failover therefore
    // adds the record if it is missing, and never a second one.
    if is_applied && expected_version != Some(version) {
        let history = context.registry.history(&name).await.map_err(registry_status)?;
        let position = history.iter().rposition(|change| {
            change.alias == alias
                && change.version == version
                && change.reason.author == author.user
                && change.reason.job.is_none()
        });
        if let Some(position) = position {
            let action =
                if history[position].reason.rollback { AuditAction::ModelRolledBack } else { AuditAction::ModelPromoted };
            author.record(&context, action, &format!("{name}@{version} as {alias} in change {}", position + 1)).await?;
        }
    }
    Ok(v1::SetAliasResponse { is_applied })
}

/// Runs a change as a task of its own, which continues if this future is dropped.
async fn run_to_completion<T: Send + 'static>(
    change: impl Future<Output = Result<T, Status>> + Send + 'static,
) -> Result<T, Status> {
    tokio::spawn(change).await.map_err(|error| Status::internal(error.to_string())).flatten()
}

async fn resolve_model(context: &CoordinatorContext, reference: &str) -> Result<ModelRecord, Status> {
    context.registry.resolve(reference).await.map_err(registry_status)
}

async fn check_model_loads(context: &CoordinatorContext, record: &ModelRecord) -> Result<(), Status> {
    verify_artifact(&context.documents, &record.job, &record.artifact, &record.sha256).await.map(drop).map_err(internal_status)
}

fn check_model_name(name: &str) -> Result<(), Status> {
    match is_registry_name(name) {
        true => Ok(()),
        false => Err(Status::invalid_argument(format!("`{name:.100}` is not a valid name; use only a-z, 0-9, `.`, `_` and `-`"))),
    }
}

/// Checks a name that becomes a directory in the store. Unlike model names, job IDs have capital letters.
fn check_name_or_job_id(name: &str) -> Result<(), Status> {
    check_model_name(&name.to_ascii_lowercase())
}

fn registry_status(error: RegistryError) -> Status {
    match error {
        RegistryError::NotFound(message) => Status::not_found(message),
        RegistryError::Usage(message) => Status::invalid_argument(message),
        RegistryError::Store(error) => internal_status(error),
    }
}
