//! Cluster routes: the user's roles, coordinators, workers, queues, triggers and the audit log.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use sheaf_cluster_requests::trigger::TriggerStatus;
use sheaf_model_registry::job_history::{JobSearch, abbreviate};
use sheaf_proto::v1::access_service_client::AccessServiceClient;
use sheaf_proto::v1::member_service_client::MemberServiceClient;
use sheaf_proto::v1::trigger_service_client::TriggerServiceClient;
use sheaf_proto::{MAX_MESSAGE_BYTES, v1};

use super::budget::limit_list;
use super::namespaces::list_namespaces;
use crate::backend::DataBackend;
use crate::error::{ApiError, ApiResult};
use crate::state::{UiSource, UiState};

const MAX_AUDIT_RECORDS: u32 = 500;
const MAX_TEXT_CHARS: usize = 300;

pub async fn describe_session(state: &UiState, backend: &DataBackend) -> ApiResult<Value> {
    let (address, preferred) = match &state.source {
        UiSource::Cluster { address, namespace, .. } => (address, namespace),
        UiSource::Store { registry, user } => {
            return Ok(json!({
                "user": user, "mode": "store", "location": registry.json_store().base,
                "roles": {"*": "admin"}, "namespaces": ["default"],
            }));
        }
    };
    let caller = AccessServiceClient::new(backend.channel()?).who_am_i(v1::WhoAmIRequest {}).await?.into_inner();
    let mut roles: BTreeMap<String, String> = caller.roles.into_iter().map(|binding| (binding.namespace, binding.role)).collect();
    roles.extend(caller.is_cluster_admin.then(|| ("*".to_owned(), "admin".to_owned())));
    let mut namespaces: Vec<String> = list_namespaces(backend).await?.into_iter().map(|namespace| namespace.name).collect();
    if roles.contains_key("*") {
        namespaces.extend(["default".to_owned(), preferred.clone()]);
    }
    namespaces.sort_by_key(|name| (name != preferred, name.clone()));
    namespaces.dedup();
    Ok(json!({"user": caller.user, "mode": "cluster", "location": address, "roles": roles, "namespaces": namespaces}))
}

pub async fn describe(backend: &DataBackend) -> ApiResult<Value> {
    let cluster = backend.job_client()?.get_cluster(v1::GetClusterRequest {}).await?.into_inner();
    let group = MemberServiceClient::new(backend.channel()?).list_members(v1::ListMembersRequest {}).await?.into_inner();
    let mut counts = backend.search_jobs(&JobSearch { limit: Some(0), ..JobSearch::default() }).await?.counts;
    let namespaces = list_namespaces(backend).await?;
    for namespace in &namespaces {
        counts.entry(namespace.name.clone()).or_default();
    }
    let describe_queue = |(name, jobs): (String, BTreeMap<String, u64>)| {
        let quota = namespaces.iter().find(|namespace| namespace.name == name);
        json!({
            "namespace": name, "jobs": jobs,
            "max_running": quota.map(|quota| quota.max_running_jobs).filter(|limit| *limit > 0),
            "max_queued": quota.map(|quota| quota.max_queued_jobs).filter(|limit| *limit > 0),
        })
    };
    let describe_member = |member: &v1::MemberSummary| {
        let role = match member.is_voter {
            _ if group.leader == Some(member.id) => "leader",
            true => "follower",
            false => "learner",
        };
        json!({"id": member.id, "address": member.address, "role": role, "reachable": member.is_reachable, "lag": member.lag})
    };
    Ok(json!({
        "version": cluster.version, "term": group.term, "started_ms": cluster.started_ms,
        "running_jobs": cluster.running_jobs, "queued_jobs": cluster.queued_jobs,
        "coordinators": group.members.iter().map(describe_member).collect::<Value>(),
        "workers": limit_list(400, cluster.workers.iter().map(describe_worker).collect()),
        "queues": limit_list(50, counts.into_iter().map(describe_queue).collect()),
    }))
}

fn describe_worker(worker: &v1::WorkerSummary) -> Value {
    json!({
        "id": worker.worker, "name": worker.name, "address": worker.address, "state": worker.state,
        "problem": abbreviate(&worker.trouble, MAX_TEXT_CHARS), "threads": worker.threads, "cpu_cores": worker.cpu_cores,
        "memory_bytes": worker.memory_bytes, "resident_bytes": worker.resident_bytes, "cache_bytes": worker.cache_bytes,
        "spilled_bytes": worker.spilled_bytes, "bytes_read": worker.bytes_read, "bytes_sent": worker.bytes_sent,
        "assigned_shards": worker.owed_shards, "query_tasks": worker.query_tasks,
    })
}

pub async fn drain(backend: &DataBackend, worker: &str) -> ApiResult<Value> {
    let worker = worker.parse::<u64>().map_err(|_| ApiError::invalid(format!("`{worker:.40}` is not a worker's number")))?;
    backend.job_client()?.drain_worker(v1::DrainWorkerRequest { worker }).await?;
    Ok(json!({}))
}

pub async fn list_triggers(backend: &DataBackend) -> ApiResult<Value> {
    let mut client = TriggerServiceClient::new(backend.channel()?).max_decoding_message_size(MAX_MESSAGE_BYTES);
    let mut triggers = Vec::new();
    for text in client.list_triggers(v1::ListTriggersRequest {}).await?.into_inner().standing {
        let TriggerStatus { trigger, created_by, next_ms, error, firings } = serde_json::from_slice(text.as_bytes())?;
        let last = firings.iter().max_by_key(|firing| firing.number);
        let message = error.as_ref().or(last.map(|firing| &firing.message));
        triggers.push(json!({
            "name": trigger.name, "namespace": trigger.namespace, "condition": trigger.condition.to_string(),
            "owner": created_by, "next_ms": next_ms, "message": message.map(|text| abbreviate(text, MAX_TEXT_CHARS)),
            "last": last.map(|firing| json!({"time_ms": firing.now_ms, "state": firing.state, "job": firing.job})),
        }));
    }
    Ok(limit_list(400, triggers))
}

pub async fn list_audit_records(backend: &DataBackend, namespace: &str) -> ApiResult<Value> {
    let request = v1::ListAuditRecordsRequest { namespace: namespace.to_owned(), limit: MAX_AUDIT_RECORDS };
    let records = AccessServiceClient::new(backend.channel()?).list_audit_records(request).await?.into_inner().records;
    let describe = |record: v1::AuditRecordSummary| {
        json!({
            "time_ms": record.time_ms, "user": record.user, "action": record.action, "namespace": record.namespace,
            "object": record.object, "detail": record.detail,
        })
    };
    Ok(limit_list(400, records.into_iter().rev().map(describe).collect()))
}
