//! The model registry of a local store or of one namespace of a cluster.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use sheaf_cluster_runtime::connect::ClusterChannel;
use sheaf_data_features::pipeline::artifact::verify_artifact;
use sheaf_model_registry::models::{AliasChange, AliasChangeReason, ModelRecord};
use sheaf_model_registry::observation::{MonitoringObservation, ObservationLog};
use sheaf_proto::v1::model_service_client::ModelServiceClient;
use sheaf_proto::{MAX_MESSAGE_BYTES, v1};

use super::DataBackend;
use crate::error::ApiResult;

pub struct RegistryView {
    pub backend: DataBackend,
    pub namespace: String,
}

fn parse_all<T: DeserializeOwned>(texts: &[String]) -> ApiResult<Vec<T>> {
    texts.iter().map(|text| Ok(serde_json::from_slice(text.as_bytes())?)).collect()
}

impl RegistryView {
    fn client(&self) -> ApiResult<ModelServiceClient<ClusterChannel>> {
        Ok(ModelServiceClient::new(self.backend.channel()?).max_decoding_message_size(MAX_MESSAGE_BYTES))
    }

    /// Returns the newest versions of one model or of each model, sorted by name and version.
    pub async fn list(&self, name: Option<&str>, below_version: Option<u32>, limit: u32) -> ApiResult<Vec<ModelRecord>> {
        if let DataBackend::Store(store) = &self.backend {
            return Ok(store.registry.list_newest(name, below_version, limit as usize).await?);
        }
        let (namespace, name) = (self.namespace.clone(), name.map(str::to_owned));
        let request = v1::ListModelsRequest { namespace, name, below_version, max_versions: Some(limit) };
        let (mut responses, mut records) = (self.client()?.list_models(request).await?.into_inner(), Vec::new());
        while let Some(response) = responses.message().await? {
            records.push(serde_json::from_slice(response.record.as_bytes())?);
        }
        Ok(records)
    }

    pub async fn resolve(&self, reference: String) -> ApiResult<ModelRecord> {
        if let DataBackend::Store(store) = &self.backend {
            return Ok(store.registry.resolve(&reference).await?);
        }
        let request = v1::GetModelRequest { namespace: self.namespace.clone(), reference };
        Ok(serde_json::from_slice(self.client()?.get_model(request).await?.into_inner().record.as_bytes())?)
    }

    /// Returns a model's aliases and, on request, their changes, oldest first.
    pub async fn read_aliases(&self, name: &str, include_history: bool) -> ApiResult<(BTreeMap<String, u32>, Vec<AliasChange>)> {
        if let DataBackend::Store(store) = &self.backend {
            let history = if include_history { store.registry.history(name).await? } else { Vec::new() };
            return Ok((store.registry.aliases(name).await?, history));
        }
        let request = v1::GetAliasesRequest { namespace: self.namespace.clone(), name: name.to_owned(), include_history };
        let response = self.client()?.get_aliases(request).await?.into_inner();
        Ok((response.aliases.into_iter().collect(), parse_all(&response.history)?))
    }

    /// Moves an alias in the user's name. Returns `false` if it does not point to the expected version.
    pub async fn set_alias(&self, name: &str, alias: &str, version: u32, reason: AliasChangeReason) -> ApiResult<bool> {
        if let DataBackend::Store(store) = &self.backend {
            // Servers that follow the alias will switch to this version, so it must load.
            let record = self.resolve(format!("{name}@{version}")).await?;
            verify_artifact(&store.registry.documents(), &record.job, &record.artifact, &record.sha256).await?;
            let reason = AliasChangeReason { author: store.user.clone(), ..reason };
            return Ok(store.registry.set_alias(name, alias, version, &reason).await?);
        }
        let request = v1::SetAliasRequest {
            namespace: self.namespace.clone(),
            name: name.to_owned(),
            alias: alias.to_owned(),
            version,
            expected_version: reason.expected_version.flatten(),
            is_rollback: reason.rollback,
            reason: reason.message,
        };
        Ok(self.client()?.set_alias(request).await?.into_inner().is_applied)
    }

    /// Returns the latest monitoring results of a model, oldest first.
    pub async fn read_observations(&self, name: &str, limit: u64) -> ApiResult<Vec<MonitoringObservation>> {
        if let DataBackend::Store(store) = &self.backend {
            return Ok(ObservationLog::for_model(store.registry.json_store(), name).read_latest(limit).await?);
        }
        let request = v1::ListObservationsRequest { namespace: self.namespace.clone(), name: name.to_owned(), limit };
        parse_all(&self.client()?.list_observations(request).await?.into_inner().observations)
    }
}
