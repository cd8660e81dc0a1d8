//! The data service: the gRPC API for planning jobs, inspecting data and transferring files, for clients that cannot
//! access the cluster's files. The coordinator passes files and reports on without decoding their rows.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::BytesMut;
use sheaf_cluster_requests::inspection_task::InspectionTask;
use sheaf_cluster_requests::job_request::JobRequest;
use sheaf_cluster_requests::transfer::{self, TableUpload};
use sheaf_data_storage::documents::join;
use sheaf_data_storage::kept_results;
use sheaf_errors::{ExecutionError, ExecutionErrorKind};
use sheaf_numeric::canonical_json::hash_bytes;
use sheaf_proto::v1;
use sheaf_proto::v1::data_service_server::DataService;
use tonic::{Request, Response, Status, Streaming};

use super::schema_pool::SchemaPool;
use super::transfers::{UploadSlots, check_received_size, piece_range, receive_first, receive_next};
use crate::access::Caller;
use crate::access::NamespaceRole::{Analyst, Editor, Viewer};
use crate::context::CoordinatorContext;
use crate::jobs::submit::validation_errors_to_proto;
use crate::jobs::validate::{ValidatedJobPlan, ValidationSources, plan_job, user_code};
use crate::tenancy::{self, serve_in_namespace};
use crate::wire::{internal_status, parse_json, quota_status, request_status, to_json};

/// Implements [`DataService`].
pub struct DataServiceImpl {
    /// The cluster-wide context.
    pub context: CoordinatorContext,
    /// The workers that run inspection tasks.
    pub workers: Arc<SchemaPool>,
    /// The limit on concurrent uploads.
    pub upload_slots: UploadSlots,
}

#[tonic::async_trait]
impl DataService for DataServiceImpl {
    async fn plan_job(&self, request: Request<v1::PlanJobRequest>) -> Result<Response<v1::PlanJobResponse>, Status> {
        let (caller, request) = (Caller::from_request(&request)?, request.get_ref());
        let user = caller.name();
        serve_in_namespace(&self.context, &caller, &request.namespace, Editor, |context| async move {
            // Planning can launch a worker to infer a schema.
            tenancy::check_spending(&context).await.map_err(quota_status)?;
            match plan_request(&context, user, JobRequest::Run { job: parse_json(&request.job, "job")? }).await {
                Ok(plan) => Ok(v1::PlanJobResponse { plan: to_json(&plan)?, errors: Vec::new() }),
                Err(error) if error.kind == ExecutionErrorKind::Internal => Err(internal_status(error)),
                Err(error) => Ok(v1::PlanJobResponse { plan: String::new(), errors: validation_errors_to_proto(error) }),
            }
        })
        .await
    }

    async fn inspect_data(&self, request: Request<v1::InspectDataRequest>) -> Result<Response<v1::InspectDataResponse>, Status> {
        let (caller, v1::InspectDataRequest { namespace, request }) = (Caller::from_request(&request)?, request.into_inner());
        let namespace = tenancy::resolve_namespace(&namespace);
        serve_in_namespace(&self.context, &caller, namespace, Editor, |context| async move {
            parse_json::<serde::de::IgnoredAny>(&request, "request")?;
            tenancy::check_spending(&context).await.map_err(quota_status)?;
            let (allowed_locations, access_hint) =
                (context.execution.stores.list_allowed_locations(), context.execution.stores.remedy().to_owned());
            let python_namespace =
                tenancy::may_run_python(&context).await.map_err(internal_status)?.then(|| namespace.to_owned());
            let connections = context.execution.stores.list_allowed_connections();
            let task = InspectionTask {
                request,
                store: context.store_root.clone(),
                allowed_locations,
                access_hint,
                connections,
                stored_connections: context.execution.stores.list_stored_connections(),
                python_namespace,
            };
            let inspection = self.workers.run_inspection(to_json(&task)?.into(), namespace, task.python_namespace.as_deref());
            let report = tokio::select! {
                report = inspection => report?,
                status = tenancy::wait_for_hard_limit(&context) => return Err(status),
            };
            Ok(v1::InspectDataResponse { report })
        })
        .await
    }

    async fn resolve_path(&self, request: Request<v1::ResolvePathRequest>) -> Result<Response<v1::ResolvePathResponse>, Status> {
        let (caller, request) = (Caller::from_request(&request)?, request.get_ref());
        serve_in_namespace(&self.context, &caller, &request.namespace, Analyst, |context| async move {
            // A symlink that leads out of an allowed directory is the cluster's too, so that reading it is denied.
            let all_stores = &context.unscoped().execution.stores;
            let is_cluster_path = all_stores.resolve_local_path(&request.path).is_ok()
                || all_stores.list_allowed_locations().iter().any(|root| Path::new(&request.path).starts_with(root));
            let is_missing = context
                .execution
                .stores
                .resolve_local_path(&request.path)
                .is_ok_and(|path| matches!(path.try_exists(), Ok(false)));
            Ok(v1::ResolvePathResponse { is_cluster_path, is_missing })
        })
        .await
    }

    async fn find_upload(&self, request: Request<v1::FindUploadRequest>) -> Result<Response<v1::FindUploadResponse>, Status> {
        let (caller, request) = (Caller::from_request(&request)?, request.get_ref());
        serve_in_namespace(&self.context, &caller, &request.namespace, Editor, |context| async move {
            let found = transfer::find_upload(context.registry.json_store(), &request.digest, request.file_count as usize).await;
            Ok(v1::FindUploadResponse { location: found.map_err(request_status)? })
        })
        .await
    }

    async fn upload_table(
        &self,
        request: Request<Streaming<v1::UploadTableRequest>>,
    ) -> Result<Response<v1::UploadTableResponse>, Status> {
        let (caller, mut messages) = (Caller::from_request(&request)?, request.into_inner());
        let first = receive_first(&mut messages).await?;
        serve_in_namespace(&self.context, &caller, &first.namespace.clone(), Editor, |context| async move {
            let _slot = self.upload_slots.acquire(context.namespace()).await?;
            let upload = receive_table(first, &mut messages).await?;
            tenancy::check_upload_quota(&context, upload.0.values().map(|file| file.len() as u64).sum()).await?;
            Ok(v1::UploadTableResponse { location: upload.save(context.registry.json_store()).await.map_err(request_status)? })
        })
        .await
    }

    async fn find_document(
        &self,
        request: Request<v1::FindDocumentRequest>,
    ) -> Result<Response<v1::FindDocumentResponse>, Status> {
        let (caller, request) = (Caller::from_request(&request)?, request.get_ref());
        serve_in_namespace(&self.context, &caller, &request.namespace, Editor, |context| async move {
            require_python_permission(&context).await?;
            let (documents, hash) = (&context.documents, &request.hash);
            if !user_code::is_content_hash(hash) {
                return Err(Status::invalid_argument(format!("`{hash:.100}` must have 64 hexadecimal digits")));
            }
            let _slot = self.upload_slots.acquire(context.namespace()).await?;
            Ok(v1::FindDocumentResponse { is_stored: documents.reuse(hash).await.map_err(internal_status)? })
        })
        .await
    }

    async fn upload_document(
        &self,
        request: Request<Streaming<v1::UploadDocumentRequest>>,
    ) -> Result<Response<v1::UploadDocumentResponse>, Status> {
        let (caller, mut messages) = (Caller::from_request(&request)?, request.into_inner());
        let v1::UploadDocumentRequest { namespace, piece } = receive_first(&mut messages).await?;
        serve_in_namespace(&self.context, &caller, &namespace, Editor, |context| async move {
            require_python_permission(&context).await?;
            let (_slot, mut document) = (self.upload_slots.acquire(context.namespace()).await?, BytesMut::from(piece));
            while let Some(message) = receive_next(&mut messages).await? {
                document.extend_from_slice(&message.piece);
                check_received_size(document.len(), 1)?;
            }
            let hashing = tokio::task::spawn_blocking(move || (hash_bytes(&document), document.freeze()));
            let (hash, bytes) = hashing.await.map_err(|error| Status::internal(error.to_string()))?;
            context.documents.put_bytes(&hash, bytes).await.map_err(internal_status)?;
            Ok(v1::UploadDocumentResponse { hash })
        })
        .await
    }

    async fn create_download(
        &self,
        request: Request<v1::CreateDownloadRequest>,
    ) -> Result<Response<v1::CreateDownloadResponse>, Status> {
        let (caller, request) = (Caller::from_request(&request)?, request.get_ref());
        serve_in_namespace(&self.context, &caller, &request.namespace, Editor, |context| async move {
            let id = transfer::create_download_id();
            let location = transfer::locate_download(&context.store_root, &id).map_err(internal_status)?;
            Ok(v1::CreateDownloadResponse { id, location })
        })
        .await
    }

    async fn read_download(
        &self,
        request: Request<v1::ReadDownloadRequest>,
    ) -> Result<Response<v1::ReadDownloadResponse>, Status> {
        let (caller, request) = (Caller::from_request(&request)?, request.get_ref());
        serve_in_namespace(&self.context, &caller, &request.namespace, Editor, |context| async move {
            transfer::check_relative_path(&request.file).map_err(request_status)?;
            let location =
                join(&transfer::locate_download(&context.store_root, &request.id).map_err(request_status)?, &request.file);
            let result = context.execution.stores.get_range(&location, piece_range(request.offset)).await;
            let (piece, total_bytes) = result.map_err(|error| request_status(error.into()))?;
            Ok(v1::ReadDownloadResponse { piece, total_bytes })
        })
        .await
    }

    async fn delete_download(
        &self,
        request: Request<v1::DeleteDownloadRequest>,
    ) -> Result<Response<v1::DeleteDownloadResponse>, Status> {
        let (caller, request) = (Caller::from_request(&request)?, request.get_ref());
        serve_in_namespace(&self.context, &caller, &request.namespace, Editor, |context| async move {
            transfer::delete_download(context.registry.json_store(), &request.id).await.map_err(request_status)?;
            Ok(v1::DeleteDownloadResponse {})
        })
        .await
    }

    async fn list_kept_results(
        &self,
        request: Request<v1::ListKeptResultsRequest>,
    ) -> Result<Response<v1::ListKeptResultsResponse>, Status> {
        let caller = Caller::from_request(&request)?;
        let namespace = tenancy::resolve_namespace(&request.get_ref().namespace);
        serve_in_namespace(&self.context, &caller, namespace, Viewer, |context| async move {
            let results = kept_results::list_results(context.registry.json_store(), namespace).await.map_err(request_status)?;
            Ok(v1::ListKeptResultsResponse { results: to_json(&results)? })
        })
        .await
    }

    async fn remove_kept_results(
        &self,
        request: Request<v1::RemoveKeptResultsRequest>,
    ) -> Result<Response<v1::RemoveKeptResultsResponse>, Status> {
        let (caller, request) = (Caller::from_request(&request)?, request.get_ref());
        let namespace = tenancy::resolve_namespace(&request.namespace);
        serve_in_namespace(&self.context, &caller, namespace, Editor, |context| async move {
            let removed = kept_results::remove_results(context.registry.json_store(), namespace, &request.name).await;
            Ok(v1::RemoveKeptResultsResponse { removed: to_json(&removed.map_err(request_status)?)? })
        })
        .await
    }
}

/// Plans a job with the checks that its submission would make.
async fn plan_request(context: &CoordinatorContext, user: &str, request: JobRequest) -> Result<ValidatedJobPlan, ExecutionError> {
    let now_ns = sheaf_data_storage::timestamp::now_ns();
    let mut request = request.with_now(now_ns);
    tenancy::check_job_outputs(context, &request)?;
    let reads = Box::pin(tenancy::resolve_inputs(context, request.job_mut())).await?;
    let context = &*Box::pin(tenancy::admit_shared_reads(context, request.job(), &reads)).await?;
    let id = ulid::Ulid::generate().to_string();
    tenancy::record_shared_reads(context, user, context.namespace().unwrap_or_default(), &id, &reads).await?;

    let sources = ValidationSources { execution: &context.execution, registry: &context.registry, documents: &context.documents };
    user_code::check_job_code(context, request.job()).await?;
    let plan = plan_job(&sources, request.job(), now_ns).await?;
    user_code::authorize_request(context, &request, plan.existing_model.as_ref(), plan.warm_start_model.as_ref()).await?;
    Ok(plan)
}

async fn require_python_permission(context: &CoordinatorContext) -> Result<(), Status> {
    match tenancy::may_run_python(context).await.map_err(internal_status)? {
        true => Ok(()),
        false => Err(Status::permission_denied(tenancy::describe_python_denial(context))),
    }
}

/// Assembles the files of an upload from its messages.
async fn receive_table(
    first: v1::UploadTableRequest,
    messages: &mut Streaming<v1::UploadTableRequest>,
) -> Result<TableUpload, Status> {
    let (mut files, mut total_bytes, mut next) = (BTreeMap::<String, BytesMut>::new(), 0, Some(first));
    while let Some(v1::UploadTableRequest { path, piece, .. }) = next {
        transfer::check_relative_path(&path).map_err(request_status)?;
        total_bytes += piece.len();
        files.entry(path).or_default().extend_from_slice(&piece);
        check_received_size(total_bytes, files.len())?;
        next = receive_next(messages).await?;
    }
    Ok(TableUpload(files.into_iter().map(|(path, bytes)| (path, bytes.freeze())).collect()))
}
