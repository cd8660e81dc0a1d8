//! Job summaries for clients, built from the job's record in the Raft log, its latest progress event and a few cached
//! fields of its request.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use sheaf_cluster_scheduler::id::{JobId, Millis};
use sheaf_cluster_scheduler::replicated_state::{JobOutcome, JobRecord, JobState};
use sheaf_errors::DiagnosticCode;
use sheaf_proto::v1;
use tonic::Status;

use super::{fail_kind_to_proto, internal_status, waiting_reason};
use crate::context::CoordinatorContext;
use crate::jobs::job_activity::state_name;
use crate::monitoring::fleet_status::job_account;
use crate::monitoring::program_usage::ProgramAction;
use crate::tenancy;
use crate::wire::serialize_result;

/// The maximum number of cached requests.
const MAX_CACHED_REQUESTS: usize = 20_000;

/// The fields of a job request that listings need.
#[derive(Debug, Clone, Default)]
struct RequestInfo {
    name: String,
    retry_of: String,
    estimate: v1::JobEstimate,
}

/// Builds job summaries, and caches request fields by document hash so that listings do not reread the requests.
#[derive(Debug, Default)]
pub struct JobSummarizer(Mutex<BTreeMap<String, Arc<RequestInfo>>>);

impl JobSummarizer {
    async fn load_request_info(&self, context: &CoordinatorContext, record: &JobRecord) -> Result<Arc<RequestInfo>, Status> {
        let cached = self.0.lock().unwrap_or_else(PoisonError::into_inner).get(&record.spec).cloned();
        if let Some(request_info) = cached {
            return Ok(request_info);
        }
        // The state of a job is in the log, and must be visible during an outage.
        if context.store_health.find_outage().is_some() {
            return Ok(Arc::new(RequestInfo { name: "(the store is unavailable)".into(), ..RequestInfo::default() }));
        }
        let accepted_spec = tenancy::load_spec(context, record).await.map_err(internal_status)?;
        let request_info = Arc::new(RequestInfo {
            name: accepted_spec.origin.as_ref().map_or_else(|| accepted_spec.request.job().name.clone(), ProgramAction::describe),
            retry_of: accepted_spec.retry_of.unwrap_or_default(),
            estimate: (&accepted_spec.estimate).into(),
        });
        let mut cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if cache.len() >= MAX_CACHED_REQUESTS {
            cache.clear();
        }
        cache.insert(record.spec.clone(), Arc::clone(&request_info));
        Ok(request_info)
    }

    /// Returns a job's summary for a listing. An unreadable request yields a placeholder name rather than failing the
    /// listing.
    pub async fn summary_for_listing(
        &self,
        context: &CoordinatorContext,
        job: &JobId,
        record: &JobRecord,
    ) -> Result<v1::JobSummary, Status> {
        let request_info = self.load_request_info(context, record).await.unwrap_or_else(|status| {
            tracing::warn!(code = %DiagnosticCode::RecordUnreadable, job = job.0, error = status.message(), "could not read the request of a job");
            Arc::new(RequestInfo { name: "(job request missing from the store)".into(), ..RequestInfo::default() })
        });
        self.build_summary(&request_info, context, job, record).await
    }

    /// Returns a job's summary, without its result.
    pub async fn summary(&self, context: &CoordinatorContext, job: &JobId, record: &JobRecord) -> Result<v1::JobSummary, Status> {
        let request_info = self.load_request_info(context, record).await?;
        self.build_summary(&request_info, context, job, record).await
    }

    async fn build_summary(
        &self,
        request_info: &RequestInfo,
        context: &CoordinatorContext,
        job: &JobId,
        record: &JobRecord,
    ) -> Result<v1::JobSummary, Status> {
        let (error, error_kind) = match &record.state {
            JobState::Ended(JobOutcome::Failed { kind, message, .. }) => (message.clone(), fail_kind_to_proto(*kind)),
            _ => (String::new(), v1::FailKind::Unspecified),
        };
        let is_active = !record.has_ended();
        let current_phase = record.phases.values().rev().find(|p| is_active && p.finished.is_none());
        let millis_or_zero = |millis_or_zero: Option<Millis>| millis_or_zero.map_or(0, |t| t.0);
        Ok(v1::JobSummary {
            job: job.0.clone(),
            name: request_info.name.clone(),
            state: state_name(&record.state).to_owned(),
            phase: current_phase.map_or_else(String::new, |p| p.name.clone()),
            waiting: if is_active { waiting_reason(context, job).await? } else { String::new() },
            namespace: record.namespace.clone(),
            priority: record.priority,
            submitted_ms: record.submitted.0,
            started_ms: millis_or_zero(record.started),
            restarts: record.restarts,
            ended_ms: millis_or_zero(record.ended),
            deadline_ms: millis_or_zero(record.deadline),
            progress: if is_active { context.feeds.for_job(job).progress() } else { None },
            error,
            error_kind: error_kind.into(),
            cancel_requested: record.cancel_requested,
            retry_of: request_info.retry_of.clone(),
            phases: summarize_phases(record),
            stages: if current_phase.is_some_and(|p| p.name == "prepare") {
                context.query_registry.stages(job)
            } else {
                Vec::new()
            },
            estimate: Some(request_info.estimate),
            usage: context.fleet.find_usage(&job_account(job)),
            ..Default::default()
        })
    }
}

/// Returns the phases in order. A phase that was running when the job ended gets the job's end time.
fn summarize_phases(record: &JobRecord) -> Vec<v1::PhaseSummary> {
    let summary = |phase: &sheaf_cluster_scheduler::replicated_state::PhaseRecord| {
        let end_time = phase.finished.as_ref().map(|f| f.finished_at).or(record.ended);
        let (started_ms, ended_ms) = (phase.entered.0, end_time.map_or(0, |at| at.0));
        v1::PhaseSummary { phase: phase.name.clone(), started_ms, ended_ms }
    };
    record.phases.values().map(summary).collect()
}

/// Returns a job's result as JSON, or an empty string if it has none.
pub async fn load_result_json(context: &CoordinatorContext, record: &JobRecord) -> Result<String, Status> {
    let hash = match &record.state {
        JobState::Ended(JobOutcome::Succeeded { result }) => Some(result),
        JobState::Ended(JobOutcome::Failed { result, .. }) => result.as_ref(),
        _ => None,
    };
    let Some(hash) = hash else { return Ok(String::new()) };
    let store = tenancy::open_job_store(context, record).map_err(internal_status)?;
    let result = store.documents.get_record(hash).await.map_err(internal_status)?;
    Ok(serialize_result(&store, result))
}
