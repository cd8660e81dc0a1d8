//! Routes for the cluster's machines: load history, launches, lost workers, usage and cost.

use serde_json::{Value, json};
use sheaf_model_registry::job_history::abbreviate;
use sheaf_proto::v1;

use super::budget::limit_list;
use crate::backend::DataBackend;
use crate::error::ApiResult;

const MAX_JOBS: u32 = 50;
const MAX_ACTIONS: usize = 20;
const MAX_REASON_CHARS: usize = 500;

async fn read_history(backend: &DataBackend) -> ApiResult<v1::GetClusterHistoryResponse> {
    Ok(backend.job_client()?.get_cluster_history(v1::GetClusterHistoryRequest {}).await?.into_inner())
}

pub async fn describe_load(backend: &DataBackend) -> ApiResult<Value> {
    let samples = read_history(backend).await?.samples;
    let series = |value: fn(&v1::LoadSample) -> Value| samples.iter().map(value).collect::<Value>();
    Ok(json!({
        "time_ms": series(|sample| sample.time_ms.into()),
        "workers": series(|sample| sample.workers.into()),
        "starting_workers": series(|sample| sample.starting_workers.into()),
        "busy_workers": series(|sample| sample.busy_workers.into()),
        "threads": series(|sample| sample.threads.into()),
        "cpu_cores": series(|sample| sample.cpu_cores.into()),
        "resident_bytes": series(|sample| sample.resident_bytes.into()),
        "cache_bytes": series(|sample| sample.cache_bytes.into()),
        "rows_per_second": series(|sample| sample.rows_per_second.round().into()),
    }))
}

pub async fn describe_machines(backend: &DataBackend) -> ApiResult<Value> {
    let history = read_history(backend).await?;
    let cluster = backend.job_client()?.get_cluster(v1::GetClusterRequest {}).await?.into_inner();
    let autoscaler = cluster.autoscaler.map(|status| {
        json!({
            "provider": status.provider, "min_workers": status.min_workers, "max_workers": status.max_workers,
            "desired_workers": status.desired_workers, "starting_workers": status.starting_workers,
            "problem": abbreviate(&status.problem, MAX_REASON_CHARS), "outdated_workers": status.outdated_workers,
            "monthly_spending": status.monthly_spending, "monthly_spending_limit": status.monthly_spending_limit,
        })
    });
    let launches = history.launches.iter().map(|launch| {
        json!({
            "id": launch.id, "state": launch.state, "machine": launch.machine, "reason": launch.reason,
            "end_reason": abbreviate(&launch.end_reason, MAX_REASON_CHARS), "requested_ms": launch.requested_ms,
            "joined_ms": launch.joined_ms, "ended_ms": launch.ended_ms, "price_per_hour": launch.price_per_hour,
            "failed": launch.has_failed, "provider_status": launch.provider_status, "log_tail": launch.log_tail,
        })
    });
    let departures = history.departures.iter().map(|departure| {
        json!({
            "time_ms": departure.time_ms, "worker": departure.worker, "name": departure.name, "lost": departure.is_lost,
            "reason": abbreviate(&departure.reason, MAX_REASON_CHARS),
        })
    });
    Ok(json!({
        "autoscaler": autoscaler, "launches": limit_list(250, launches.collect()),
        "departures": limit_list(150, departures.collect()),
    }))
}

fn convert_usage(usage: Option<v1::WorkerUsage>) -> Value {
    json!(usage.map(|usage| json!({"worker_seconds": usage.worker_seconds, "cost": usage.cost})))
}

pub async fn describe_usage(backend: &DataBackend, month: &str) -> ApiResult<Value> {
    let request = v1::GetUsageRequest { month: month.to_owned(), namespace: String::new(), max_jobs: MAX_JOBS };
    let report = backend.job_client()?.get_usage(request).await?.into_inner();
    let parts = report.namespaces.iter().filter_map(|entry| entry.usage).chain(report.idle);
    let total = v1::WorkerUsage {
        worker_seconds: parts.clone().fold(0.0, |sum, usage| sum + usage.worker_seconds),
        cost: parts.filter_map(|usage| usage.cost).reduce(|sum, cost| sum + cost),
    };
    let namespaces = report.namespaces.into_iter().map(
        |entry| json!({"namespace": entry.namespace, "usage": convert_usage(entry.usage), "monthly_budget": entry.monthly_budget}),
    );
    let jobs = report
        .jobs
        .into_iter()
        .map(|job| json!({"id": job.job, "name": job.name, "namespace": job.namespace, "usage": convert_usage(job.usage)}));
    let programs = report.programs.into_iter().map(|program| {
        let actions = program.actions.iter().take(MAX_ACTIONS);
        let actions: Value = actions.map(|entry| json!({"action": entry.action, "usage": convert_usage(entry.usage)})).collect();
        json!({"name": program.name, "namespace": program.namespace, "usage": convert_usage(program.usage), "actions": actions})
    });
    Ok(json!({
        "month": report.month, "idle": convert_usage(report.idle), "programs": programs.collect::<Value>(),
        "namespaces": limit_list(300, namespaces.collect()), "jobs": jobs.collect::<Value>(),
        "total": convert_usage(Some(total)),
    }))
}

pub async fn describe_job_usage(backend: &DataBackend, job: &str) -> ApiResult<Value> {
    let response = backend.job_client()?.get_job(v1::GetJobRequest { job: job.to_owned() }).await?.into_inner();
    Ok(json!({"usage": convert_usage(response.job.and_then(|job| job.usage))}))
}
