//! Routes for namespaces, their quotas and their roles.

use serde::Deserialize;
use serde_json::{Value, json};
use sheaf_proto::v1;
use sheaf_proto::v1::access_service_client::AccessServiceClient;

use super::budget::limit_list;
use crate::backend::DataBackend;
use crate::error::ApiResult;

/// The quotas to change.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct QuotaRequest {
    max_running_jobs: Option<u32>,
    max_queued_jobs: Option<u32>,
    max_running_queries: Option<u32>,
    monthly_budget: Option<f64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RoleRequest {
    user: String,
    namespace: String,
    /// Null revokes the user's role. The key is required, so that leaving it out revokes nothing.
    #[serde(deserialize_with = "Option::deserialize")]
    role: Option<String>,
}

pub async fn list_namespaces(backend: &DataBackend) -> ApiResult<Vec<v1::NamespaceSummary>> {
    Ok(AccessServiceClient::new(backend.channel()?).list_namespaces(v1::ListNamespacesRequest {}).await?.into_inner().namespaces)
}

pub async fn describe(backend: &DataBackend) -> ApiResult<Value> {
    let namespaces = list_namespaces(backend).await?;
    let roles = AccessServiceClient::new(backend.channel()?).list_roles(v1::ListRolesRequest {}).await?.into_inner().roles;
    let namespaces = namespaces.iter().map(|namespace| {
        json!({
            "name": namespace.name, "allowed_locations": namespace.allowed_locations, "allow_python": namespace.allow_python,
            "max_running_jobs": namespace.max_running_jobs, "max_queued_jobs": namespace.max_queued_jobs,
            "max_running_queries": namespace.max_running_queries, "max_upload_bytes": namespace.max_upload_bytes,
            "monthly_budget": namespace.monthly_budget,
        })
    });
    let roles = roles.iter().map(|binding| json!({"user": binding.user, "namespace": binding.namespace, "role": binding.role}));
    Ok(json!({"namespaces": limit_list(200, namespaces.collect()), "roles": limit_list(200, roles.collect())}))
}

pub async fn set_quotas(backend: &DataBackend, name: &str, quotas: QuotaRequest) -> ApiResult<Value> {
    let QuotaRequest { max_running_jobs, max_queued_jobs, max_running_queries, monthly_budget } = quotas;
    let request = v1::UpdateNamespaceRequest {
        name: name.to_owned(),
        max_running_jobs,
        max_queued_jobs,
        max_running_queries,
        monthly_budget,
        ..Default::default()
    };
    AccessServiceClient::new(backend.channel()?).update_namespace(request).await?;
    Ok(json!({}))
}

pub async fn set_role(backend: &DataBackend, request: RoleRequest) -> ApiResult<Value> {
    let RoleRequest { user, namespace, role } = request;
    let mut client = AccessServiceClient::new(backend.channel()?);
    if let Some(role) = role {
        client.grant_role(v1::GrantRoleRequest { user, namespace, role }).await?;
    } else {
        client.revoke_role(v1::RevokeRoleRequest { user, namespace }).await?;
    }
    Ok(json!({}))
}
