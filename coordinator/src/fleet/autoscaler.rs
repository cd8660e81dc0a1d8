//! Autoscaler loop of one pool: feeds the state machine, logs its launch records, and runs its calls to the provider.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use sheaf_cluster_providers::{LaunchedMachine, MachineDiagnosis, ProviderError};
use sheaf_cluster_scheduler::autoscale::{
    AutoscaleCommand, AutoscalerStateMachine, LaunchOutcome, LaunchRecord, LaunchState, ObservedWorker, WorkerSize,
    WorkloadDemand,
};
use sheaf_cluster_scheduler::gang::GangEvent;
use sheaf_cluster_scheduler::id::{JobId, WorkerId};
use sheaf_cluster_scheduler::usage::MeteredMachine;
use sheaf_cluster_scheduler::{SchedulerEvent, WorkerCapabilities};
use sheaf_errors::{DiagnosticCode, ExecutionError};
use sheaf_proto::v1;
use tokio::task::JoinSet;
use tracing::{info, warn};

use super::launch_ids::{LaunchOwners, create_id_parts};
use super::options::LaunchTemplate;
use super::provider_text::{shorten, take_log_tail};
use super::workloads::ActiveWorkload;
use super::{commit, encode_change, send_note};
use crate::background_tasks::has_triggers;
use crate::background_tasks::key_value::scan_prefix;
use crate::clock::now;
use crate::context::CoordinatorContext;
use crate::event_loop::{LoadSnapshot, LoopInput};
use crate::monitoring::fleet_status::{combine_pools, quote_log};
use crate::monitoring::metrics::fleet::LAUNCH_STATES;

const LAUNCH_PREFIX: &str = "launch/";

enum ProviderAnswer {
    Launched(String, Result<LaunchedMachine, ProviderError>),
    Listed(Result<Vec<String>, ProviderError>),
    Terminated(String, Result<(), ProviderError>),
    Diagnosed(String, Result<MachineDiagnosis, ProviderError>),
}

pub(super) struct FleetAutoscaler {
    state: AutoscalerStateMachine,
    template: LaunchTemplate,
    owners: LaunchOwners,
    calls: JoinSet<ProviderAnswer>,
    /// The jobs that a launched worker could not run, for which no more are launched or kept.
    unsuitable_jobs: BTreeSet<JobId>,
    termination_error: Option<String>,
    launch_failures: u64,
    idle_since: Instant,
}

impl FleetAutoscaler {
    /// Takes over the launches in the log. Returns an autoscaler for each template.
    pub async fn load(context: &CoordinatorContext, templates: Vec<LaunchTemplate>) -> Result<Vec<Self>, ExecutionError> {
        let records: BTreeMap<String, LaunchRecord> = scan_prefix(context, LAUNCH_PREFIX).await?;
        if templates.is_empty() && records.values().any(|record| record.state != LaunchState::Ended) {
            warn!(
                code = %DiagnosticCode::ProviderFailed,
                "an earlier leader has launched workers that this one cannot stop; start every coordinator with --autoscale"
            );
        }
        let owners = LaunchOwners::new(templates.iter().map(|template| template.options.pool.as_str()))?;

        let mut autoscalers = Vec::new();
        for template in templates {
            let options = &template.options;
            let (revision, leader_id) = create_id_parts(&options.pool, &options.revision);
            let mut own_records = records.clone();
            own_records.retain(|id, _| owners.find_pool(id) == options.pool);
            let state = AutoscalerStateMachine::new(options.to_policy(), revision, &leader_id, own_records, now());
            let autoscaler = Self {
                state,
                template,
                owners: owners.clone(),
                calls: JoinSet::new(),
                unsuitable_jobs: BTreeSet::new(),
                termination_error: None,
                launch_failures: 0,
                idle_since: Instant::now(),
            };
            autoscaler.publish(context, 0);
            autoscalers.push(autoscaler);
        }
        Ok(autoscalers)
    }

    pub fn pool(&self) -> &str {
        &self.template.options.pool
    }

    fn owns(&self, launch_id: &str) -> bool {
        self.owners.find_pool(launch_id) == self.pool()
    }

    pub fn has_machines(&self) -> bool {
        self.state.count_up_to(LaunchState::Terminating) > 0
    }

    /// Returns whether a job of this pool can advance without an operator's help.
    pub fn can_run(&self, context: &CoordinatorContext, job: &JobId, workers: &[v1::WorkerSummary]) -> bool {
        let cannot_launch = self.state.are_machines_failing() || context.fleet.describe_spending_limit().is_some();
        let has_worker = workers.iter().any(|worker| worker.pool == self.pool());
        (has_worker || !cannot_launch) && !self.unsuitable_jobs.contains(job)
    }

    /// Returns the machines that exist, by launch ID.
    pub fn list_machines(&self) -> BTreeMap<String, MeteredMachine> {
        let live = self.state.billable_launches();
        live.filter_map(|(id, record)| {
            Some((
                id.clone(),
                MeteredMachine { worker: None, since: record.created?, price_per_hour: self.find_price(id, record) },
            ))
        })
        .collect()
    }

    /// A changed price also applies to the machines that keep running. If there are two prices, it makes them outdated.
    fn find_price(&self, id: &str, record: &LaunchRecord) -> Option<f64> {
        let workers = &self.template.options.file.workers;
        let is_current = record.state != LaunchState::Ended && !self.state.is_outdated(id);
        match is_current && workers.on_demand_price_per_hour.is_none() {
            true => workers.price_per_hour,
            false => record.price_per_hour.or(workers.price_per_hour),
        }
    }

    pub fn record_drains(&mut self, workers: &[String]) {
        workers.iter().for_each(|name| self.state.record_drain(name));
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
                Ok(answer) => self.record_answer(context, answer),
                Err(error) => assert!(error.is_cancelled(), "a call to the provider panicked: {error}"),
            }
        }
        // Previews and schema inference run on the default pool.
        let is_reserved = is_reserved && self.pool().is_empty();
        let mut own_workloads: Vec<ActiveWorkload> =
            workloads.iter().filter(|workload| workload.pool.as_deref() == Some(self.pool())).cloned().collect();
        self.review_gangs(context, workers, &mut own_workloads);
        let mut demands = self.select_demands(context, workers, &own_workloads);
        let workers: Vec<ObservedWorker> = workers
            .iter()
            .filter(|worker| worker.pool == self.pool())
            .map(|worker| observe_worker(worker, workloads, is_reserved))
            .collect();
        demands.extend(is_reserved.then(WorkloadDemand::default));
        self.state.suspend(context.fleet.describe_spending_limit(), now());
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
        announce_launches(context, &decision.commands, &own_workloads);
        for command in decision.commands {
            self.execute(context, command);
        }
        self.launch_failures += decision.failures.len() as u64;
        self.publish(context, decision.desired);
        for id in &decision.failures {
            announce_failure(context, id, &own_workloads);
        }
        context
            .fleet
            .lock()
            .held_jobs
            .retain(|_, job| job.pool != self.pool() || !self.state.should_begin(job.demand, &workers, now().since(job.since)));
    }

    /// Stops the coordinators once no pool has had work for `shutdown_after_idle`, and none has a machine left.
    pub async fn shut_down_if_idle(
        &mut self,
        context: &CoordinatorContext,
        load: &LoadSnapshot,
        has_work: bool,
        has_machines: bool,
    ) {
        let Some(period) = self.template.options.file.shutdown_after_idle else { return };
        if has_work {
            self.idle_since = Instant::now();
        }
        if self.idle_since.elapsed() < period || has_machines {
            return;
        }
        // If the cluster keeps running, the next attempt follows after another period.
        self.idle_since = Instant::now();
        match has_triggers(context).await {
            Ok(true) => info!("the cluster is idle, but keeps running for its triggers"),
            Ok(false) => {
                warn!(code = %DiagnosticCode::IdleShutdown, "stopping the coordinators after `shutdown_after_idle`; `sheaf cluster up` starts them again");
                for job in load.jobs.keys() {
                    let text = "no worker can run the job, so the idle cluster stops; the job resumes after `sheaf cluster up`";
                    send_note(context, job, text.to_owned());
                }
                if let Err(error) = self.template.options.provider.stop_coordinators().await {
                    warn!(code = %DiagnosticCode::ProviderFailed, %error, "could not stop the coordinators");
                }
            }
            Err(error) => {
                warn!(code = %DiagnosticCode::TriggerBlocked, %error, "could not read the triggers, so the idle cluster keeps running")
            }
        }
    }

    /// Fails the waiting gangs that the pool can never hold, and tells the scheduler whether it grows for the others.
    fn review_gangs(&self, context: &CoordinatorContext, workers: &[v1::WorkerSummary], workloads: &mut [ActiveWorkload]) {
        let launched = self.list_machines();
        let in_pool = || workers.iter().filter(|worker| worker.pool == self.pool());
        let manual_count = in_pool().filter(|worker| !launched.contains_key(&worker.name)).count() as u32;
        let max_launched = self.template.options.file.workers.max;
        let is_current = |name: &String| launched.contains_key(name) && !self.state.is_outdated(name);
        let joined_count = in_pool().filter(|worker| is_current(&worker.name) && worker.state != "draining").count() as u32;
        let running = workloads.iter().filter(|workload| workload.gang_slots.is_none());
        let mut used_workers: f64 = running.map(|workload| workload.demand.gang_workers).sum();

        workloads.sort_by_key(|workload| workload.gang_position);
        for workload in workloads {
            let (Some(job), Some(slots)) = (workload.job.clone(), workload.gang_slots) else { continue };
            // This is an upper bound, which becomes exact as the workers join.
            let room = max_launched.saturating_sub(joined_count).saturating_mul(slots.per_worker).saturating_add(slots.total);
            if joined_count > 0 && room < slots.needed {
                let message = format!(
                    "its pool has room for {room} of the script's {} processes, even with its maximum number of workers; \
                     lower `script.processes` or `script.threads`, or use more or larger workers",
                    slots.needed
                );
                context.events.send(LoopInput::Event(SchedulerEvent::LimitReached { job, message }));
                workload.demand.gang_workers = 0.0;
                continue;
            }
            // Workers for a gang that cannot start before another one ends, or for those behind it, would stand idle.
            let is_first = used_workers == 0.0;
            used_workers += workload.demand.gang_workers;
            if !is_first && used_workers > f64::from(max_launched) + f64::from(manual_count) + 1e-6 {
                workload.demand.gang_workers = 0.0;
            }
            let may_grow = self.state.problem().is_none() && !workload.demand.is_over_budget;
            let event = GangEvent::WorkersExpected(may_grow && room >= slots.needed);
            context.events.send(LoopInput::Event(SchedulerEvent::Gang { job, event }));
        }
    }

    /// Returns the demands of the workloads that launched workers can advance.
    fn select_demands(
        &mut self,
        context: &CoordinatorContext,
        workers: &[v1::WorkerSummary],
        workloads: &[ActiveWorkload],
    ) -> Vec<WorkloadDemand> {
        // All current launches have the same features, so one worker that lacks a job's requirement speaks for them all.
        let launched = self.list_machines();
        let current =
            workers.iter().filter(|worker| launched.contains_key(&worker.name) && !self.state.is_outdated(&worker.name));
        let offers: Vec<WorkerCapabilities> = current.map(WorkerCapabilities::from).collect();
        let find_unsuitable = |workload: &ActiveWorkload| {
            let requirement = workload.unmet_requirement.as_ref()?;
            workload.job.clone().filter(|job| match offers.is_empty() {
                true => self.unsuitable_jobs.contains(job),
                false => !offers.iter().any(|offer| offer.satisfies(requirement)),
            })
        };
        self.unsuitable_jobs = workloads.iter().filter_map(find_unsuitable).collect();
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
                Err(error) => {
                    self.record_answer(context, ProviderAnswer::Launched(id, Err(ProviderError::Invalid(error.to_string()))))
                }
            },
            AutoscaleCommand::Drain(worker) => context.events.send(LoopInput::Event(SchedulerEvent::DrainRequested { worker })),
            AutoscaleCommand::Terminate(id) => {
                self.calls.spawn(async move { ProviderAnswer::Terminated(id.clone(), provider.terminate(&id).await) });
            }
            AutoscaleCommand::Diagnose(id) => {
                self.calls.spawn(async move { ProviderAnswer::Diagnosed(id.clone(), provider.diagnose(&id).await) });
            }
            AutoscaleCommand::List => {
                self.calls.spawn(async move { ProviderAnswer::Listed(provider.list().await) });
            }
        }
    }

    /// Counts a failed call to the provider, and returns its error as a line that users may see.
    fn record_error(&self, context: &CoordinatorContext, call: &str, error: &ProviderError) -> String {
        context.metrics.fleet().provider_errors.with_label(call).inc();
        shorten(&self.template.redact(&error.to_string()))
    }

    fn record_answer(&mut self, context: &CoordinatorContext, answer: ProviderAnswer) {
        match answer {
            ProviderAnswer::Launched(id, Ok(LaunchedMachine { description, price_per_hour })) => {
                self.state.record_launch(&id, LaunchOutcome::Created { machine: shorten(&description), price_per_hour }, now());
            }
            ProviderAnswer::Launched(id, Err(error)) => {
                let full_message = self.template.redact(&error.to_string());
                warn!(code = %DiagnosticCode::ProviderFailed, launch = id, error = full_message, "could not launch a worker");
                let message = self.record_error(context, "launch", &error);
                let outcome = match error {
                    ProviderError::Transient(_) => LaunchOutcome::Unknown(message),
                    _ => LaunchOutcome::Refused(message),
                };
                self.state.record_launch(&id, outcome, now());
            }
            ProviderAnswer::Listed(result) => {
                // A provider lists the machines of all pools.
                let own_ids = result.map(|ids| ids.into_iter().filter(|id| self.owns(id)).collect::<BTreeSet<String>>());
                let listing = own_ids.map_err(|error| self.record_error(context, "list", &error));
                if let Err(error) = &listing
                    && self.state.problem() != Some(error.as_str())
                {
                    warn!(code = %DiagnosticCode::ProviderFailed, error, "could not list the machines; none are launched meanwhile");
                }
                self.state.record_listing(listing, now());
            }
            ProviderAnswer::Terminated(id, result) => {
                self.state.record_termination(&id, result.is_ok(), now());
                let result = result.inspect_err(
                    |error| warn!(code = %DiagnosticCode::ProviderFailed, launch = id, %error, "could not terminate a machine"),
                );
                self.termination_error = result.err().map(|error| self.record_error(context, "terminate", &error));
            }
            ProviderAnswer::Diagnosed(id, result) => {
                let MachineDiagnosis { status, log } = result.unwrap_or_else(|error| {
                    let error = self.record_error(context, "diagnose", &error);
                    warn!(code = %DiagnosticCode::ProviderFailed, launch = id, error, "could not read a machine's status and log");
                    MachineDiagnosis::default()
                });
                let status = shorten(&self.template.redact(&status));
                self.state.record_diagnosis(&id, status, take_log_tail(&self.template.redact(&log)), now());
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
            price_per_hour: self.find_price(id, record),
            provider_status: record.provider_status.clone(),
            log_tail: record.log_tail.clone(),
            has_failed: record.has_failed,
        };
        let launches: Vec<v1::LaunchSummary> = self.state.launches().map(summarize).collect();

        // A machine that cannot be terminated costs money, so that is shown even beside another problem.
        let (problem, failed_id) = self.state.find_problem().unwrap_or_default();
        let failed_launch = launches.iter().find(|launch| Some(&launch.id) == failed_id).cloned();
        let is_terminating = self.state.launches().any(|(_, record)| record.state == LaunchState::Terminating);
        let problem = join_clauses(&[
            problem,
            failed_launch.as_ref().map_or("", |launch| launch.provider_status.as_str()),
            self.termination_error.as_deref().filter(|_| is_terminating).unwrap_or_default(),
        ]);

        let file = &self.template.options.file;
        let mut status = context.fleet.lock();
        status.incompatible_launches.retain(|id| !self.owns(id));
        status
            .incompatible_launches
            .extend(launches.iter().map(|launch| &launch.id).filter(|id| !self.state.is_compatible(id)).cloned());
        status.unsuitable_jobs.insert(self.pool().to_owned(), self.unsuitable_jobs.clone());
        status.launches.retain(|launch| !self.owns(&launch.id));
        status.launches.extend(launches);
        status.launches.sort_by_key(|launch| Reverse(launch.requested_ms));
        let own_status = v1::AutoscalerStatus {
            provider: file.provider.name().to_owned(),
            min_workers: file.workers.min,
            max_workers: file.workers.max,
            desired_workers: desired as u32,
            starting_workers: self.state.count_up_to(LaunchState::Starting) as u32,
            problem,
            outdated_workers: self.state.billable_launches().filter(|(id, _)| self.state.is_outdated(id)).count() as u32,
            workers_awaiting_replacement: self.state.count_awaiting_replacement() as u32,
            failed_launch,
            launch_failures: self.launch_failures,
            ..Default::default()
        };
        status.pools.insert(self.pool().to_owned(), own_status);

        let total = combine_pools(&status.pools);
        let metrics = context.metrics.fleet();
        metrics.desired_workers.set(i64::from(total.desired_workers));
        for state in LAUNCH_STATES {
            metrics.launches.with_label(state).set(status.launches.iter().filter(|launch| launch.state == *state).count() as i64);
        }
        status.autoscaler = Some(total);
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

/// Reports a published launch as failed, in the metrics, the process log and the logs of the running jobs.
fn announce_failure(context: &CoordinatorContext, id: &str, workloads: &[ActiveWorkload]) {
    context.metrics.fleet().launch_failures.inc();
    let Some(launch) = context.fleet.lock().launches.iter().find(|launch| launch.id == id).cloned() else { return };
    let reason = join_clauses(&[launch.end_reason.as_str(), launch.provider_status.as_str()]);
    // A launch without a machine was logged with the provider's error.
    if !launch.machine.is_empty() {
        warn!(code = %DiagnosticCode::ProviderFailed, launch = id, reason, output = launch.log_tail, "a launch has failed");
    }
    for job in workloads.iter().filter_map(|workload| workload.job.as_ref()) {
        send_note(context, job, format!("launch {id} failed: {reason}{}", quote_log(&launch)));
    }
}

fn join_clauses(clauses: &[&str]) -> String {
    Vec::from_iter(clauses.iter().copied().filter(|clause| !clause.is_empty())).join("; ")
}
