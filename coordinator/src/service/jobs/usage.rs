//! Usage reports and the cluster's history, limited to the namespaces that the caller can see.

use std::collections::BTreeMap;

use sheaf_cluster_scheduler::id::{JobId, Millis};
use sheaf_cluster_scheduler::usage::WorkerUsage;
use sheaf_proto::v1;
use tonic::{Request, Response, Status};

use super::summary::JobSummarizer;
use crate::access::{self, Caller, NamespaceRole};
use crate::clock::now;
use crate::context::CoordinatorContext;
use crate::monitoring::fleet_status::{
    format_month, hide_private_log, idle_account, job_account, namespace_account, usage_to_proto,
};
use crate::monitoring::program_usage::group_actions;
use crate::replicated_state::ReplicatedJobs;
use crate::tenancy;
use crate::wire::{internal_status, unavailable_status};

pub async fn get_history(
    context: &CoordinatorContext,
    request: Request<v1::GetClusterHistoryRequest>,
) -> Result<Response<v1::GetClusterHistoryResponse>, Status> {
    let caller = Caller::from_request(&request)?;
    tenancy::require_any_role(&caller)?;
    let status = context.fleet.lock();
    let mut launches = status.launches.clone();
    if !tenancy::can_view_all(&caller) {
        launches.iter_mut().for_each(hide_private_log);
    }
    Ok(Response::new(v1::GetClusterHistoryResponse {
        samples: status.samples.clone().into(),
        launches,
        departures: status.departures.clone().into(),
    }))
}

pub async fn get_usage(
    context: &CoordinatorContext,
    summaries: &JobSummarizer,
    request: Request<v1::GetUsageRequest>,
) -> Result<Response<v1::GetUsageResponse>, Status> {
    let caller = Caller::from_request(&request)?;
    let v1::GetUsageRequest { month, namespace, max_jobs } = request.into_inner();
    match namespace.is_empty() {
        true => tenancy::require_any_role(&caller)?,
        false => caller.require(&namespace, NamespaceRole::Viewer)?,
    }
    let shows_idle = namespace.is_empty() && tenancy::can_view_all(&caller);
    let filter = UsageFilter { caller, month: parse_month(&month)?, namespace };
    Ok(Response::new(v1::GetUsageResponse {
        namespaces: list_namespaces(context, &filter).await?,
        idle: shows_idle.then(|| context.fleet.find_usage(&idle_account(&filter.month)).unwrap_or_default()),
        jobs: list_jobs(context, summaries, &filter, max_jobs as usize).await?,
        programs: list_programs(context, &filter, max_jobs as usize),
        month: filter.month,
    }))
}

struct UsageFilter {
    caller: Caller,
    month: String,
    /// The only namespace to show, or empty.
    namespace: String,
}

impl UsageFilter {
    fn shows(&self, namespace: &str) -> bool {
        (self.namespace.is_empty() || self.namespace == namespace) && tenancy::can_view(&self.caller, namespace)
    }

    fn is_in_month(&self, time: Millis) -> bool {
        format_month(time) == self.month
    }
}

fn parse_month(text: &str) -> Result<String, Status> {
    match chrono::NaiveDate::parse_from_str(&format!("{text}-01"), "%Y-%m-%d") {
        Ok(day) if day.format("%Y-%m").to_string() == text => Ok(text.to_owned()),
        _ if text.is_empty() => Ok(format_month(now())),
        _ => Err(Status::invalid_argument(format!("invalid month `{text:.40}`; use YYYY-MM, such as 2026-03"))),
    }
}

async fn list_namespaces(context: &CoordinatorContext, filter: &UsageFilter) -> Result<Vec<v1::NamespaceUsage>, Status> {
    let settings = access::list_namespaces(context).await.map_err(internal_status)?;
    let budgeted = settings.iter().filter(|(_, settings)| settings.monthly_budget.is_some());
    let mut totals: BTreeMap<String, v1::WorkerUsage> = budgeted.map(|(name, _)| (name.clone(), Default::default())).collect();
    let prefix = namespace_account(&filter.month, "");
    for (account, usage) in context.fleet.lock().accounts.range(prefix.clone()..) {
        let Some(namespace) = account.strip_prefix(&prefix) else { break };
        totals.insert(namespace.to_owned(), usage_to_proto(usage));
    }
    let summarize = |(namespace, usage): (String, v1::WorkerUsage)| {
        let monthly_budget = settings.get(&namespace).and_then(|settings| settings.monthly_budget);
        v1::NamespaceUsage { namespace, usage: Some(usage), monthly_budget }
    };
    Ok(totals.into_iter().filter(|(namespace, _)| filter.shows(namespace)).map(summarize).collect())
}

fn list_programs(context: &CoordinatorContext, filter: &UsageFilter, limit: usize) -> Vec<v1::ProgramUsage> {
    let status = context.fleet.lock();
    let mut groups = group_actions(&status.accounts, &filter.month);
    groups.retain(|[namespace, _], _| filter.shows(namespace));

    let mut programs = Vec::new();
    for ([namespace, name], mut actions) in groups {
        let mut total = WorkerUsage::default();
        actions.iter().for_each(|(_, usage)| total += *usage);
        actions.sort_by(|a, b| b.1.worker_seconds.total_cmp(&a.1.worker_seconds));
        let largest = actions.into_iter().take(limit);
        let actions =
            largest.map(|(action, usage)| v1::ActionUsage { action: action.to_owned(), usage: Some(usage_to_proto(&usage)) });
        programs.push(v1::ProgramUsage {
            name: name.to_owned(),
            namespace: namespace.to_owned(),
            usage: Some(usage_to_proto(&total)),
            actions: actions.collect(),
        });
    }
    let seconds = |program: &v1::ProgramUsage| program.usage.unwrap_or_default().worker_seconds;
    programs.sort_by(|a, b| seconds(b).total_cmp(&seconds(a)));
    programs.truncate(limit);
    programs
}

async fn list_jobs(
    context: &CoordinatorContext,
    summaries: &JobSummarizer,
    filter: &UsageFilter,
    limit: usize,
) -> Result<Vec<v1::JobUsage>, Status> {
    let select_largest = |jobs: &ReplicatedJobs| {
        let find_seconds = |job: &JobId| context.fleet.find_usage(&job_account(job)).map(|usage| usage.worker_seconds);
        let shown =
            jobs.0.jobs.iter().filter(|(_, record)| filter.shows(&record.namespace) && filter.is_in_month(record.submitted));
        let mut used: Vec<_> = shown.filter_map(|(job, record)| Some((find_seconds(job)?, job, record))).collect();
        used.sort_by(|a, b| b.0.total_cmp(&a.0));
        used.into_iter().take(limit).map(|(_, job, record)| (job.clone(), record.clone())).collect::<Vec<_>>()
    };
    let mut jobs = Vec::new();
    for (job, record) in context.log.read(select_largest).await.map_err(unavailable_status)? {
        let v1::JobSummary { job, name, namespace, usage, .. } = summaries.summary_for_listing(context, &job, &record).await?;
        jobs.push(v1::JobUsage { job, name, namespace, usage });
    }
    Ok(jobs)
}
