//! Autoscaler loop: feeds the state machine, logs its launch records, and runs its calls to the provider.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use sheaf_cluster::SchedulerEvent;
use sheaf_cluster::autoscale::{
    AutoscaleCommand, AutoscalerStateMachine, LaunchOutcome, LaunchRecord, LaunchState, ObservedWorker, WorkerSize,
    WorkloadDemand,
};
use sheaf_cluster::id::{JobId, WorkerId};
use sheaf_cluster::usage::MeteredMachine;
use sheaf_errors::{DiagnosticCode, ExecutionError};
use sheaf_proto::v1;
use sheaf_providers::{LaunchedMachine, ProviderError};
use tokio::task::JoinSet;
use tracing::{info, warn};

use super::options::LaunchTemplate;
use super::workloads::ActiveWorkload;
use super::{commit, encode_change, send_note};
use crate::background_tasks::has_triggers;
use crate::background_tasks::key_value::scan_prefix;
use crate::clock::now;
use crate::context::CoordinatorContext;
use crate::event_loop::LoopInput;

const LAUNCH_PREFIX: &str = "launch/";

/// The number of characters that are kept of a provider's message.
const MAX_MESSAGE_CHARS: usize = 400;

/// The number of random characters that distinguish the launch IDs of one leader.
const RANDOM_ID_CHARS: usize = 10;

enum ProviderAnswer {
    Launched(String, Result<LaunchedMachine, ProviderError>),
    Listed(Result<Vec<String>, ProviderError>),
    Terminated(String, Result<(), ProviderError>),
}

pub(super) struct FleetAutoscaler {
    state: AutoscalerStateMachine,
    template: LaunchTemplate,
    calls: JoinSet<ProviderAnswer>,
    /// The jobs that a launched worker could not run, for which no more are launched or kept.
    unsuitable_jobs: BTreeSet<JobId>,
    termination_error: Option<String>,
    idle_since: Instant,
}

impl FleetAutoscaler {
    /// Takes over the launches in the log. Returns `None` for a cluster of fixed size.
    pub async fn load(context: &CoordinatorContext, template: Option<LaunchTemplate>) -> Result<Option<Self>, ExecutionError> {
        let records: BTreeMap<String, LaunchRecord> = scan_prefix(context, LAUNCH_PREFIX).await?;
        let Some(template) = template else {
            if records.values().any(|record| record.state != LaunchState::Ended) {
                warn!(
                    code = %DiagnosticCode::ProviderFailed,
                    "an earlier leader has launched workers that this one cannot stop; start every coordinator with --autoscale"
                );
            }
            return Ok(None);
        };
        // The end of a ULID is its random part.
        let prefix = format!("w{}", ulid::Ulid::new().to_string()[ulid::ULID_LEN - RANDOM_ID_CHARS..].to_lowercase());
        let state = AutoscalerStateMachine::new(template.options.to_policy(), prefix, records, now());
        let autoscaler = Self {
            state,
            template,
            calls: JoinSet::new(),
            unsuitable_jobs: BTreeSet::new(),
            termination_error: None,
            idle_since: Instant::now(),
        };
        autoscaler.publish(context, 0);
        Ok(Some(autoscaler))
    }

    /// Returns the machines that exist, by launch ID.
    pub fn list_machines(&self) -> BTreeMap<String, MeteredMachine> {
        let live = self.state.billable_launches();
        live.filter_map(|(id, record)| {
            Some((id.clone(), MeteredMachine { worker: None, since: record.created?, price_per_hour: self.find_price(record) }))
        })
        .collect()
    }

    fn find_price(&self, record: &LaunchRecord) -> Option<f64> {
        record.price_per_hour.or(self.template.options.file.workers.price_per_hour)
    }

    /// Makes and executes one decision. `is_reserved` tells whether a preview or schema inference needs a worker.
    pub async fn scale(
        &mut self,
        context: &CoordinatorContext,
        workers: &[v1::WorkerSummary],
        workloads: &[ActiveWorkload],
        is_reserved: bool,
    ) {
        while let Some(answer) = self.calls.try_join_next() {
            match answer {
                Ok(answer) => self.record_answer(answer),
                Err(error) => assert!(error.is_cancelled(), "a call to the provider panicked: {error}"),
            }
        }
        let workers: Vec<ObservedWorker> = workers.iter().map(|worker| observe_worker(worker, workloads, is_reserved)).collect();
        let mut demands = self.select_demands(context, &workers, workloads);
        demands.extend(is_reserved.then(WorkloadDemand::default));
        let decision = self.state.decide(&workers, &demands, now());
        let mut changes = Vec::new();
        for (id, record) in decision.changes {
            if let Some(LaunchRecord { state, machine, reason, end_reason, .. }) = &record {
                info!(launch = id, state = state.name(), machine, reason, end_reason, "launch updated");
            }
            changes.push(encode_change(format!("{LAUNCH_PREFIX}{id}"), record));
        }
        commit(context, changes).await;
        if !decision.commands.is_empty() && context.has_term_ended().await {
            return;
        }
        announce_launches(context, &decision.commands, workloads);
        for command in decision.commands {
            self.execute(context, command);
        }
        self.publish(context, decision.desired);
        context.fleet.lock().held_jobs.retain(|_, job| !self.state.should_begin(job.demand, &workers, now().since(job.since)));
    }

    /// Stops the coordinators once there has been no work for `shutdown_after_idle`, and no machine is left.
    pub async fn shut_down_if_idle(&mut self, context: &CoordinatorContext, has_work: bool) {
        let Some(period) = self.template.options.file.shutdown_after_idle else { return };
        if has_work {
            self.idle_since = Instant::now();
        }
        if self.idle_since.elapsed() < period || self.state.count_up_to(LaunchState::Terminating) > 0 {
            return;
        }
        // If the cluster keeps running, the next attempt follows after another period.
        self.idle_since = Instant::now();
        match has_triggers(context).await {
            Ok(true) => info!("the cluster is idle, but keeps running for its triggers"),
            Ok(false) => {
                warn!(code = %DiagnosticCode::IdleShutdown, "stopping the coordinators after `shutdown_after_idle`; `sheaf cluster up` starts them again");
                if let Err(error) = self.template.options.provider.stop_coordinators().await {
                    warn!(code = %DiagnosticCode::ProviderFailed, %error, "could not stop the coordinators");
                }
            }
            Err(error) => {
                warn!(code = %DiagnosticCode::TriggerBlocked, %error, "could not read the triggers, so the idle cluster keeps running")
            }
        }
    }

    /// Returns the demands of the workloads that launched workers can advance.
    fn select_demands(
        &mut self,
        context: &CoordinatorContext,
        workers: &[ObservedWorker],
        workloads: &[ActiveWorkload],
    ) -> Vec<WorkloadDemand> {
        let launched = self.list_machines();
        let has_launched_worker = workers.iter().any(|worker| !worker.is_draining && launched.contains_key(&worker.name));
        let starved = workloads.iter().filter(|workload| workload.demand.lacks_capable_worker);
        let starved = starved.filter_map(|workload| workload.job.clone());
        self.unsuitable_jobs = starved.filter(|job| has_launched_worker || self.unsuitable_jobs.contains(job)).collect();
        let can_advance = |job: &JobId| !self.unsuitable_jobs.contains(job) && context.store_health.describe_wait(job).is_none();
        workloads
            .iter()
            .filter(|workload| workload.job.as_ref().is_none_or(can_advance))
            .map(|workload| workload.demand)
            .collect()
    }

    fn execute(&mut self, context: &CoordinatorContext, command: AutoscaleCommand) {
        let provider = Arc::clone(&self.template.options.provider);
        match command {
            AutoscaleCommand::Launch(id) => match self.template.build(&id) {
                Ok(launch) => {
                    self.calls.spawn(async move { ProviderAnswer::Launched(id, provider.launch(&launch).await) });
                }
                Err(error) => self.record_answer(ProviderAnswer::Launched(id, Err(ProviderError::Invalid(error.to_string())))),
            },
            AutoscaleCommand::Drain(worker) => context.events.send(LoopInput::Event(SchedulerEvent::DrainRequested { worker })),
            AutoscaleCommand::Terminate(id) => {
                self.calls.spawn(async move { ProviderAnswer::Terminated(id.clone(), provider.terminate(&id).await) });
            }
            AutoscaleCommand::List => {
                self.calls.spawn(async move { ProviderAnswer::Listed(provider.list().await) });
            }
        }
    }

    fn record_answer(&mut self, answer: ProviderAnswer) {
        match answer {
            ProviderAnswer::Launched(id, result) => {
                let outcome = match result.inspect_err(
                    |error| warn!(code = %DiagnosticCode::ProviderFailed, launch = id, %error, "could not launch a worker"),
                ) {
                    Ok(LaunchedMachine { description, price_per_hour }) => {
                        LaunchOutcome::Created { machine: shorten(description), price_per_hour }
                    }
                    Err(error @ ProviderError::Transient(_)) => LaunchOutcome::Unknown(shorten(error)),
                    Err(error) => LaunchOutcome::Refused(shorten(error)),
                };
                self.state.record_launch(&id, outcome, now());
            }
            ProviderAnswer::Listed(result) => {
                let listing = result.map(BTreeSet::from_iter).map_err(shorten);
                if let Err(error) = &listing
                    && self.state.problem() != Some(error.as_str())
                {
                    warn!(code = %DiagnosticCode::ProviderFailed, error, "could not list the machines; none are launched meanwhile");
                }
                self.state.record_listing(listing, now());
            }
            ProviderAnswer::Terminated(id, result) => {
                let result = result.inspect_err(
                    |error| warn!(code = %DiagnosticCode::ProviderFailed, launch = id, %error, "could not terminate a machine"),
                );
                self.termination_error = result.err().map(shorten);
            }
        }
    }

    fn publish(&self, context: &CoordinatorContext, desired: usize) {
        let summarize = |(id, record): (&String, &LaunchRecord)| v1::LaunchSummary {
            id: id.clone(),
            state: record.state.name().to_owned(),
            machine: record.machine.clone(),
            reason: record.reason.clone(),
            end_reason: record.end_reason.clone(),
            requested_ms: record.requested.0,
            joined_ms: record.joined.map(|time| time.0),
            ended_ms: record.ended.map(|time| time.0),
            price_per_hour: self.find_price(record),
            ..Default::default()
        };
        let mut launches: Vec<v1::LaunchSummary> = self.state.launches().map(summarize).collect();
        launches.sort_by_key(|launch| Reverse(launch.requested_ms));
        let is_terminating = self.state.launches().any(|(_, record)| record.state == LaunchState::Terminating);
        let problem = self.state.problem().or(self.termination_error.as_deref().filter(|_| is_terminating));
        let file = &self.template.options.file;
        let mut status = context.fleet.lock();
        status.launches = launches;
        status.autoscaler = Some(v1::AutoscalerStatus {
            provider: file.provider.name().to_owned(),
            min_workers: file.workers.min,
            max_workers: file.workers.max,
            desired_workers: desired as u32,
            starting_workers: self.state.count_up_to(LaunchState::Starting) as u32,
            problem: problem.unwrap_or_default().to_owned(),
            ..Default::default()
        });
    }
}

fn observe_worker(worker: &v1::WorkerSummary, workloads: &[ActiveWorkload], is_reserved: bool) -> ObservedWorker {
    let id = WorkerId(worker.worker);
    ObservedWorker {
        id,
        name: worker.name.clone(),
        size: WorkerSize { threads: worker.threads, memory_bytes: worker.memory_bytes },
        cache_bytes: worker.cache_bytes,
        is_busy: workloads.iter().any(|workload| workload.workers.contains(&id)),
        is_pinned: is_reserved || workloads.iter().any(|workload| workload.pinned.contains(&id)),
        is_draining: worker.state == "draining",
    }
}

fn announce_launches(context: &CoordinatorContext, commands: &[AutoscaleCommand], workloads: &[ActiveWorkload]) {
    let text = match commands.iter().filter(|command| matches!(command, AutoscaleCommand::Launch(_))).count() {
        0 => return,
        1 => "starting 1 worker".to_owned(),
        count => format!("starting {count} workers"),
    };
    for job in workloads.iter().filter_map(|workload| workload.job.as_ref()) {
        send_note(context, job, text.clone());
    }
}

/// Limits a provider's message to one short line.
fn shorten(message: impl ToString) -> String {
    message.to_string().chars().take(MAX_MESSAGE_CHARS).map(|c| if c.is_control() { ' ' } else { c }).collect()
}
