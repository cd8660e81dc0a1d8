//! Calls to the model registry of a remote cluster.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde_json::json;
use sheaf_cluster_requests::transfer::check_upload_size;
use sheaf_cluster_runtime::connect::ClusterChannel;
use sheaf_data_storage::documents::DocumentStore;
use sheaf_errors::ExitReason;
use sheaf_model_interop::portable;
use sheaf_model_registry::models::{AliasChangeReason, ModelRecord};
use sheaf_model_registry::observation::MonitoringObservation;
use sheaf_numeric::canonical_json::hash_bytes;
use sheaf_proto::v1::model_service_client::ModelServiceClient;
use sheaf_proto::{MAX_MESSAGE_BYTES, v1};
use tonic::Code;

use super::{RemoteCluster, copy_pieces, parse_response, split_into_pieces};
use crate::error::CommandError;

/// The room that an upload leaves for a model's record.
const RECORD_BYTES: u64 = 16 << 20;

impl RemoteCluster {
    fn model_client(&self) -> ModelServiceClient<ClusterChannel> {
        ModelServiceClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    /// Returns every version of every model.
    pub async fn list_models(&self) -> Result<Vec<ModelRecord>, CommandError> {
        let request = v1::ListModelsRequest { namespace: self.namespace.clone(), ..Default::default() };
        let (mut responses, mut records) = (self.model_client().list_models(request).await?.into_inner(), Vec::new());
        while let Some(response) = responses.message().await? {
            records.push(parse_response(response.record)?);
        }
        Ok(records)
    }

    /// Returns the record that a model reference names.
    pub async fn resolve_model(&self, reference: &str) -> Result<ModelRecord, CommandError> {
        let request = v1::GetModelRequest { namespace: self.namespace.clone(), reference: reference.to_owned() };
        parse_response(self.model_client().get_model(request).await?.into_inner().record)
    }

    /// Returns whether a reference names a model whose Python code was imported.
    pub async fn has_imported_code(&self, reference: &str) -> Result<bool, CommandError> {
        let request = v1::GetModelRequest { namespace: self.namespace.clone(), reference: reference.to_owned() };
        match self.model_client().get_model(request).await {
            Ok(response) => Ok(parse_response::<ModelRecord>(response.into_inner().record)?.has_imported_code),
            Err(status) => match status.code() {
                // Submitting the job reports a bad reference or a missing role. An earlier release rejects the method.
                Code::NotFound | Code::InvalidArgument | Code::PermissionDenied | Code::Unimplemented => Ok(false),
                _ => Err(status.into()),
            },
        }
    }

    /// Copies one document of a model into a local store, after verifying its hash.
    pub async fn download_document(
        &self,
        record: &ModelRecord,
        hash: &str,
        documents: &DocumentStore,
    ) -> Result<(), CommandError> {
        let read_piece = async |offset| {
            let (namespace, reference) = (self.namespace.clone(), record.pinned_reference());
            let request = v1::ReadModelDocumentRequest { namespace, reference, hash: hash.to_owned(), offset };
            let response = self.model_client().read_model_document(request).await?.into_inner();
            Ok((response.piece, response.total_bytes))
        };
        let mut content = Vec::new();
        copy_pieces(read_piece, &mut content).await?;
        if hash_bytes(&content) != hash {
            let message = format!("document {hash} in the cluster's store is corrupt: its content does not match its hash");
            return Err(CommandError::new(ExitReason::Failed, message));
        }
        Ok(documents.put_bytes(hash, content.into()).await?)
    }

    /// Publishes a model of a local store as a new version of `name`.
    pub async fn import_model(
        &self,
        name: &str,
        record: &ModelRecord,
        documents: &DocumentStore,
    ) -> Result<ModelRecord, CommandError> {
        let check_size = |bytes: u64| {
            check_upload_size(bytes, 1).map_err(|reason| {
                CommandError::usage(format!("cannot upload the model: {reason}\n  hint: import it directly, with --store"))
            })
        };
        let mut total_bytes = 0;
        for hash in record.document_hashes() {
            total_bytes += documents.stores().size(&documents.location(hash)?).await?.unwrap_or(0);
        }

        // The coordinator holds an upload in memory, so the parts of a large model with code are sent one by one.
        let mut hashes: BTreeSet<&String> = record.document_hashes().collect();
        if record.has_imported_code && check_size(total_bytes.div_ceil(3) * 4 + RECORD_BYTES).is_err() {
            for hash in &record.blobs {
                if hashes.remove(hash) && !self.reuse_document(hash).await? {
                    let part = documents.get_bytes(hash).await?;
                    check_size(part.len() as u64)?;
                    self.upload_document(&part).await?;
                }
            }
        }
        let mut file = Vec::new();
        portable::pack(record, hashes, documents, &mut file).await?;
        check_size(file.len() as u64)?;

        let file = Bytes::from(file);
        let to_message = |piece| v1::ImportModelRequest { namespace: self.namespace.clone(), name: name.to_owned(), piece };
        let messages: Vec<_> = split_into_pieces(&file).map(to_message).collect();
        parse_response(self.model_client().import_model(futures::stream::iter(messages)).await?.into_inner().record)
    }

    /// Returns the aliases of a model and, on request, their history.
    pub async fn get_aliases(&self, name: &str, include_history: bool) -> Result<v1::GetAliasesResponse, CommandError> {
        let request = v1::GetAliasesRequest { namespace: self.namespace.clone(), name: name.to_owned(), include_history };
        Ok(self.model_client().get_aliases(request).await?.into_inner())
    }

    /// Moves an alias unless it has moved in the meantime. The cluster records the authenticated user as the author.
    pub async fn set_alias(
        &self,
        name: &str,
        alias: &str,
        version: u32,
        reason: &AliasChangeReason,
    ) -> Result<bool, CommandError> {
        let request = v1::SetAliasRequest {
            namespace: self.namespace.clone(),
            name: name.to_owned(),
            alias: alias.to_owned(),
            version,
            expected_version: reason.expected_version.flatten(),
            is_rollback: reason.rollback,
            reason: reason.message.clone(),
        };
        Ok(self.model_client().set_alias(request).await?.into_inner().is_applied)
    }

    /// Returns the latest observations of a model, oldest first.
    pub async fn list_observations(&self, name: &str, limit: u64) -> Result<Vec<MonitoringObservation>, CommandError> {
        let request = v1::ListObservationsRequest { namespace: self.namespace.clone(), name: name.to_owned(), limit };
        self.model_client().list_observations(request).await?.into_inner().observations.iter().map(parse_response).collect()
    }

    /// Appends an observation to its model's history, and returns it as stored.
    pub async fn add_observation(&self, observation: &MonitoringObservation) -> Result<MonitoringObservation, CommandError> {
        let request =
            v1::AddObservationRequest { namespace: self.namespace.clone(), observation: json!(observation).to_string() };
        parse_response(self.model_client().add_observation(request).await?.into_inner().observation)
    }
}
