//! Scheduler state machine: the leading coordinator's in-memory scheduling state.
//!
//! [`SchedulerStateMachine::handle`] is the only way to change it: it takes an event and returns commands. The state is
//! not persisted. A new leader starts an empty one under a higher term and feeds it jobs and workers as events.
//!
//! The same events at the same times produce the same commands on any machine. Handling an event never fails. Late,
//! duplicate and unknown events are ignored, and an unrecoverable problem fails the affected job with a message.
//!
//! Each open stage of a job has a `StageRun`, which assigns the stage's shards (fixed ranges of rows) to workers step
//! by step. A shard is *outstanding* on a worker until its partial result is accepted or the assignment is revoked.
//! Methods append the commands that they produce to `out`.

mod excluded_workers;
mod partials;
mod status;
mod worker_loss;

use std::collections::BTreeMap;
use std::ops::Range;

pub use crate::options::SchedulingOptions;
use excluded_workers::ExcludedWorkers;
use partials::PartialShards;

use crate::capabilities::{WorkerCapabilities, WorkerRequirement};
use crate::command::SchedulerCommand;
use crate::event::SchedulerEvent;
use crate::gang::{GangEvent, GangQueue};
use crate::id::{FencingToken, JobId, Millis, StageId, Step, Term, WorkerId};
use crate::job_queue::{JobQueue, JobSchedulingInfo, NamespaceShares};
use crate::lease::TokenIssuer;
use crate::membership::WorkerMembership;
use crate::placement::PlacementCache;
use crate::poison_shards::RecentLosses;
use crate::replicated_state::FailKind;
use crate::stage::StagePlan;
use crate::stage_run::{SchedulingContext, StageRun};
use crate::throughput::{ThroughputVerdict, first_probe_delay};

/// The scheduler state machine of one leader.
#[derive(Debug, Clone)]
pub struct SchedulerStateMachine {
    options: SchedulingOptions,
    now: Millis,
    tokens: TokenIssuer,
    workers: WorkerMembership,
    jobs: JobQueue,
    stages: BTreeMap<StageId, StageRun>,
    gangs: GangQueue,
    /// The shard placements of closed stages, which later stages over the same data reuse so that workers keep their
    /// cached shards.
    placement_cache: PlacementCache,
    /// Recent worker losses, which are used to detect poison shards (shards that crash the worker that computes them).
    losses: RecentLosses,
    excluded: ExcludedWorkers,
    /// The requirements of the running jobs that have one.
    requirements: BTreeMap<JobId, WorkerRequirement>,
    /// Number of stages with a step in progress, updated at the start of each event.
    active_stages: u32,
}

/// Builds the context that a stage needs. This is a macro so that the `stages` field can be borrowed separately.
macro_rules! context {
    ($engine:expr, $out:expr) => {
        &mut SchedulingContext {
            workers: &$engine.workers,
            tokens: &mut $engine.tokens,
            options: &$engine.options,
            concurrent_stages: $engine.active_stages.max(1),
            now: $engine.now,
            out: $out,
        }
    };
}
use context;

impl SchedulerStateMachine {
    /// Creates a scheduler without workers or jobs for the leader of `term`.
    pub fn new(options: SchedulingOptions, term: Term) -> SchedulerStateMachine {
        let placement_cache = PlacementCache::new(options.placement_cache_size);
        let jobs = JobQueue::new(NamespaceShares { weights: options.weights.clone(), limits: options.namespace_limits.clone() });
        SchedulerStateMachine {
            options,
            now: Millis(0),
            tokens: TokenIssuer::new(term),
            workers: WorkerMembership::default(),
            jobs,
            stages: BTreeMap::new(),
            gangs: GangQueue::default(),
            placement_cache,
            losses: RecentLosses::default(),
            excluded: ExcludedWorkers::default(),
            requirements: BTreeMap::new(),
            active_stages: 0,
        }
    }

    /// Handles an event and returns the commands to execute, in order.
    ///
    /// `now` is the time on the leader's clock. If it is earlier than in a previous call, the previous time is used.
    pub fn handle(&mut self, event: SchedulerEvent, now: Millis) -> Vec<SchedulerCommand> {
        self.now = self.now.max(now);
        // Counting is cheap, because the number of open stages is on the order of the number of running jobs.
        self.active_stages = self.stages.values().filter(|run| run.has_step_in_progress()).count() as u32;
        let mut out = Vec::new();
        // Placing gangs visits every worker, which is too slow for the frequent events of stages.
        let may_start_gangs = matches!(event, SchedulerEvent::Gang { .. } | SchedulerEvent::Tick);
        self.dispatch_event(event, &mut out);
        if may_start_gangs {
            self.gangs.start_gangs(&self.workers, &mut self.tokens, &mut out);
        }
        self.advance_exchanges(&mut out);
        self.schedule_suspect_shards(&mut out);
        out
    }

    fn dispatch_event(&mut self, event: SchedulerEvent, out: &mut Vec<SchedulerCommand>) {
        match event {
            SchedulerEvent::WorkerJoined { worker, threads } => self.add_worker(worker, threads, String::new(), out),
            SchedulerEvent::WorkerJoinedPool { worker, threads, pool } => self.add_worker(worker, threads, pool, out),
            SchedulerEvent::CapabilitiesAnnounced { worker, capabilities } => {
                self.workers.set_capabilities(worker, capabilities);
                self.add_to_open_stages(worker, out);
            }
            SchedulerEvent::WorkerLost { worker, reason } => self.handle_worker_loss(worker, &reason, out),
            SchedulerEvent::Heartbeat { worker } => {
                self.workers.record_activity(worker, self.now);
            }
            SchedulerEvent::DrainRequested { worker } => self.start_drain(worker, out),
            SchedulerEvent::JobQueued { job, namespace, priority, deadline, submitted } => {
                self.jobs.enqueue(job, JobSchedulingInfo { namespace, priority, deadline, submitted });
                self.start_jobs(out);
            }
            SchedulerEvent::ShortStatementFound { job } => {
                self.jobs.mark_short(job);
                self.start_jobs(out);
            }
            SchedulerEvent::QuotasChanged { quotas } => {
                self.jobs.set_quotas(quotas);
                self.start_jobs(out);
            }
            SchedulerEvent::CancelRequested { job } => {
                if self.stop_job(&job, out) {
                    out.push(SchedulerCommand::CancelJob { job });
                }
            }
            SchedulerEvent::LimitReached { job, message } => self.fail_job(&job, FailKind::Job, message, out),
            SchedulerEvent::JobEnded { job } => {
                self.close_stages(&job, out);
                self.finish_drains(out);
                self.jobs.remove(&job);
                self.excluded.clear_job(&job);
                self.requirements.remove(&job);
                self.start_jobs(out);
            }
            SchedulerEvent::RequirementSet { job, requirement } => {
                if self.jobs.is_running(&job) {
                    self.requirements.insert(job, requirement);
                }
            }
            SchedulerEvent::StageOpened { stage, plan } => self.open_stage(stage, plan, out),
            SchedulerEvent::StepReady { stage, step } => self.begin_step(&stage, step, out),
            SchedulerEvent::Prepared { worker, stage, token } => self.handle_prepared(worker, &stage, token, out),
            SchedulerEvent::BlockArrived { worker, stage, step, token, block, digest } => {
                self.handle_partial(ReportSource { worker, stage, token }, step, PartialShards::Block(block), digest, out);
            }
            SchedulerEvent::SumArrived { worker, stage, step, token, range, digest } => {
                self.handle_partial(ReportSource { worker, stage, token }, step, PartialShards::Sum(range), digest, out);
            }
            SchedulerEvent::Exchange(message) => self.handle_exchange(message, out),
            SchedulerEvent::StepLoop(message) => self.handle_step_loop(message, out),
            SchedulerEvent::ShardFailed { worker, stage, token, shard, retry, is_worker_local, message } => {
                let source = ReportSource { worker, stage, token };
                // A worker-local failure excludes the worker from the job if possible. Otherwise it counts as a shard
                // failure.
                if !(is_worker_local
                    && self.workers.record_activity(worker, self.now)
                    && self.try_exclude_worker(&source, shard, &message, out))
                {
                    self.handle_shard_failure(source, shard, retry, &message, out);
                }
            }
            SchedulerEvent::ShardsReturned { worker, stage, token, ranges } => {
                self.handle_returned_shards(ReportSource { worker, stage, token }, &ranges, out);
            }
            SchedulerEvent::StageClosed { stage } => {
                self.close_stage(&stage, out);
                self.finish_drains(out);
            }
            SchedulerEvent::Gang { job, event } => self.handle_gang_event(job, event, out),
            SchedulerEvent::Tick => self.tick(out),
        }
    }

    fn handle_gang_event(&mut self, job: JobId, event: GangEvent, out: &mut Vec<SchedulerCommand>) {
        match event {
            GangEvent::Requested(request) if self.jobs.is_running(&job) => {
                let requirement = self.requirements.get(&job).cloned().unwrap_or_default();
                self.gangs.request(job, request, requirement, out);
            }
            GangEvent::Requested(_) => {}
            GangEvent::WorkersExpected(is_expected) => self.gangs.expect_workers(&job, is_expected),
            GangEvent::Checkpointed => self.gangs.leave_draining_workers(&job, &self.workers, out),
            GangEvent::Released => self.gangs.release(&job, out),
        }
        self.finish_drains(out);
    }

    fn add_worker(&mut self, worker: WorkerId, threads: u32, pool: String, out: &mut Vec<SchedulerCommand>) {
        // A worker that reconnects under a known ID has lost its assignments.
        self.handle_worker_loss(worker, "it reconnected", out);
        self.workers.join(worker, threads, self.now);
        self.workers.set_capabilities(worker, WorkerCapabilities { pool, ..WorkerCapabilities::default() });
        self.add_to_open_stages(worker, out);
    }

    fn add_to_open_stages(&mut self, worker: WorkerId, out: &mut Vec<SchedulerCommand>) {
        let stages: Vec<StageId> = self.stages.keys().cloned().collect();
        for stage in stages {
            self.add_stage_workers(&stage, &[worker], out);
        }
    }

    /// Replaces lost or draining workers in stages that limit their number of workers.
    fn refill_limited_stages(&mut self, out: &mut Vec<SchedulerCommand>) {
        let id_if_limited = |(stage, run): (&StageId, &StageRun)| run.has_worker_limit().then(|| stage.clone());
        let stages: Vec<StageId> = self.stages.iter().filter_map(id_if_limited).collect();
        for stage in stages {
            self.add_stage_workers(&stage, &self.all_workers(), out);
        }
    }

    fn all_workers(&self) -> Vec<WorkerId> {
        self.workers.iter().map(|(worker, _)| worker).collect()
    }

    /// Returns whether a worker is in the pool of a job, and has the features that it requires.
    fn is_capable(&self, job: &JobId, worker: WorkerId) -> bool {
        self.workers.satisfies(worker, self.requirements.get(job).unwrap_or(&WorkerRequirement::default()))
    }

    /// Returns whether a worker is capable of a job and not excluded from it.
    fn is_eligible(&self, job: &JobId, worker: WorkerId) -> bool {
        self.is_capable(job, worker) && self.excluded.is_allowed(job, worker)
    }

    /// Adds the eligible candidates to a stage. Only its members get leases, speculative copies and partitions.
    fn add_stage_workers(&mut self, stage: &StageId, candidates: &[WorkerId], out: &mut Vec<SchedulerCommand>) {
        let candidates: Vec<WorkerId> =
            candidates.iter().copied().filter(|worker| self.is_eligible(&stage.job, *worker)).collect();
        // Remove the stage temporarily, so that the other stages can be borrowed to measure each worker's load.
        let Some(mut run) = self.stages.remove(stage) else { return };
        let load = |worker| self.stages.values().map(|other| other.measure_load(worker)).sum();
        run.add_workers(&candidates, load, context!(self, out));
        self.stages.insert(stage.clone(), run);
    }

    fn start_drain(&mut self, worker: WorkerId, out: &mut Vec<SchedulerCommand>) {
        if !self.workers.record_activity(worker, self.now) || !self.workers.drain(worker) {
            return;
        }
        for run in self.stages.values_mut() {
            run.handle_drain(worker, context!(self, out));
        }
        self.refill_limited_stages(out);
        self.finish_drains(out);
    }

    /// Releases the draining workers that have no outstanding shards, hold no partials and run no gang.
    fn finish_drains(&mut self, out: &mut Vec<SchedulerCommand>) {
        let draining: Vec<WorkerId> = self.workers.draining().iter().copied().collect();
        for worker in draining {
            let is_needed = self.gangs.uses_worker(worker) || self.stages.values().any(|run| run.needs_holder(worker));
            if self.outstanding_shards(worker) == 0 && !is_needed {
                out.push(SchedulerCommand::DrainDone { worker });
                self.remove_worker(worker, None, out);
            }
        }
    }

    /// Returns the number of shards that the worker has yet to deliver, over all stages.
    fn outstanding_shards(&self, worker: WorkerId) -> u32 {
        self.stages.values().map(|run| run.outstanding_shards(worker)).sum()
    }

    fn start_jobs(&mut self, out: &mut Vec<SchedulerCommand>) {
        while let Some(job) = self.jobs.start_next(self.options.max_running_jobs) {
            out.push(SchedulerCommand::StartJob { job });
        }
    }

    /// Marks the job as ending and closes its stages. Returns false if the job is unknown or already ending.
    fn stop_job(&mut self, job: &JobId, out: &mut Vec<SchedulerCommand>) -> bool {
        let was_stopped = self.jobs.stop(job);
        if was_stopped {
            self.close_stages(job, out);
            self.finish_drains(out);
        }
        was_stopped
    }

    fn fail_job(&mut self, job: &JobId, kind: FailKind, message: String, out: &mut Vec<SchedulerCommand>) {
        self.fail_job_with_shard(job, kind, message, None, out);
    }

    fn fail_job_with_shard(
        &mut self,
        job: &JobId,
        kind: FailKind,
        message: String,
        shard: Option<(StageId, u32)>,
        out: &mut Vec<SchedulerCommand>,
    ) {
        if self.stop_job(job, out) {
            out.push(SchedulerCommand::FailJob { job: job.clone(), kind, message, shard });
        }
    }

    fn open_stage(&mut self, stage: StageId, plan: StagePlan, out: &mut Vec<SchedulerCommand>) {
        if !self.jobs.is_running(&stage.job) || self.stages.contains_key(&stage) {
            return;
        }
        let worker_count = self.workers.iter().filter(|(worker, _)| self.is_capable(&stage.job, *worker)).count();
        // The cuts are the boundaries of the load units, the groups of shards that a worker reads together.
        let cuts = match plan.cuts() {
            Ok(cuts) if plan.can_divide_units => crate::stage::divide_units(cuts, worker_count),
            Ok(cuts) => cuts,
            Err(error) => {
                let message = format!("{}: {error}", plan.name(&stage));
                return self.fail_job(&stage.job, FailKind::Internal, message, out);
            }
        };
        let unit_owners = self.placement_cache.lookup(plan.affinity_key, &cuts);
        let run = StageRun::new(stage.clone(), &plan, cuts, unit_owners);
        self.stages.insert(stage.clone(), run);
        self.add_stage_workers(&stage, &self.all_workers(), out);
    }

    fn begin_step(&mut self, stage: &StageId, step: Step, out: &mut Vec<SchedulerCommand>) {
        if let Some(run) = self.stages.get_mut(stage) {
            run.begin_step(step, context!(self, out));
        }
    }

    fn handle_prepared(&mut self, worker: WorkerId, stage: &StageId, token: FencingToken, out: &mut Vec<SchedulerCommand>) {
        if !self.workers.record_activity(worker, self.now) {
            return;
        }
        if let Some(run) = self.stages.get_mut(stage) {
            run.handle_prepared(worker, token, context!(self, out));
        }
    }

    /// Updates each worker's throughput estimate with its verdict, the assessment of its speed in the step that has
    /// just completed.
    fn apply_throughput_verdicts(
        &mut self,
        stage: &StageId,
        verdicts: Vec<(WorkerId, ThroughputVerdict)>,
        out: &mut Vec<SchedulerCommand>,
    ) {
        for (worker, verdict) in verdicts {
            if self.workers.apply_throughput_verdict(worker, verdict, self.now) {
                self.handle_weight_change(worker, out);
            }
            // Speculative copies on other workers finished first, so move some of this worker's load units to them.
            if matches!(verdict, ThroughputVerdict::Overtaken(_))
                && let Some(run) = self.stages.get_mut(stage)
            {
                run.transfer_straggler_units(worker, &self.workers);
            }
        }
    }

    /// Schedules a rebalance of the worker's stages after its measured throughput has changed.
    fn handle_weight_change(&mut self, worker: WorkerId, out: &mut Vec<SchedulerCommand>) {
        let relative_throughput =
            self.workers.weight_and_throughput(worker).map_or(0, |(_, relative_throughput)| relative_throughput);
        for run in self.stages.values_mut() {
            run.invalidate_layout_for(worker);
            run.log_throughput_change(worker, relative_throughput, context!(self, &mut *out));
        }
    }

    /// Retries a failed shard, or fails the job if the error is permanent or the attempts are used up.
    fn handle_shard_failure(
        &mut self,
        source: ReportSource,
        shard: u32,
        retryable: bool,
        message: &str,
        out: &mut Vec<SchedulerCommand>,
    ) {
        let ReportSource { worker, stage, token } = source;
        if !self.workers.record_activity(worker, self.now) {
            return;
        }
        let Some(run) = self.stages.get_mut(&stage) else { return };
        // A failure while preloading shards is handled separately, and does not count as an attempt.
        if run.handle_prepare_failure(worker, token, message, context!(self, &mut *out)) {
            return;
        }
        let Some(failure) = run.step.as_mut().and_then(|step| step.record_failure(worker, token, shard, self.now)) else {
            return;
        };
        if retryable && failure.attempts < self.options.max_attempts {
            if failure.needs_reassignment {
                run.retry(shard, worker, message, context!(self, &mut *out));
            }
            self.finish_drains(out);
            return;
        }
        let attempts = match failure.attempts {
            1 => format!("on worker {worker}"),
            attempts => format!("{attempts} times, most recently on worker {worker}"),
        };
        let message = format!("shard {shard} of {} failed {attempts}: {message}", run.name());
        self.fail_job_with_shard(&stage.job.clone(), FailKind::Data, message, Some((stage, shard)), out);
    }

    /// Reassigns the shards that a worker handed back without computing them.
    fn handle_returned_shards(&mut self, source: ReportSource, ranges: &[Range<u32>], out: &mut Vec<SchedulerCommand>) {
        let ReportSource { worker, stage, token } = source;
        if !self.workers.record_activity(worker, self.now) {
            return;
        }
        let Some(run) = self.stages.get_mut(&stage) else { return };
        let now = self.now;
        let missing = run.step.as_mut().map(|step| step.return_shards(worker, token, ranges, now)).unwrap_or_default();
        run.handle_returned_shards(worker, missing, context!(self, &mut *out));
        self.finish_drains(out);
    }

    fn close_stage(&mut self, stage: &StageId, out: &mut Vec<SchedulerCommand>) {
        let Some(run) = self.stages.remove(stage) else { return };
        if let Some((key, layout)) = run.cacheable_placement() {
            self.placement_cache.store(key, run.shards(), &layout);
        }
        let connected = run.members().filter(|worker| !self.workers.has_timed_out(*worker));
        out.extend(connected.map(|worker| SchedulerCommand::CloseStage { worker, stage: stage.clone() }));
    }

    /// Closes the stages of a job, and ends its gang.
    fn close_stages(&mut self, job: &JobId, out: &mut Vec<SchedulerCommand>) {
        self.gangs.release(job, out);
        // Stage IDs sort by job first, so the stages of one job form a contiguous range.
        let stage_id = |stage_id| StageId { job: job.clone(), number: stage_id };
        let stages: Vec<StageId> = self.stages.range(stage_id(0)..=stage_id(u32::MAX)).map(|(stage, _)| stage.clone()).collect();
        for stage in stages {
            self.close_stage(&stage, out);
        }
    }

    /// Handles timers: heartbeat timeouts, recovery of slow workers, retries, speculative execution and job deadlines.
    fn tick(&mut self, out: &mut Vec<SchedulerCommand>) {
        let timeout = self.options.heartbeat_timeout;
        let timed_out = self.workers.mark_timed_out(self.now, timeout);
        // Disconnect all timed-out workers first, because removing one can make a stage recruit a replacement.
        out.extend(timed_out.iter().map(|&worker| {
            let reason = format!("worker {worker} was silent for {timeout} ms");
            SchedulerCommand::Disconnect { worker, reason }
        }));
        for worker in timed_out {
            self.handle_worker_loss(worker, &format!("it was silent for {timeout} ms"), out);
        }
        // Give slow workers a larger share again after a delay, to test whether they have recovered.
        let recovery_delay = self.options.max_probe_interval;
        let max_step_time =
            self.stages.values().filter(|run| run.has_step_in_progress()).filter_map(StageRun::typical_step_time).max();
        for worker in
            self.workers.recover_slow_workers(first_probe_delay(max_step_time, recovery_delay), recovery_delay, self.now)
        {
            self.handle_weight_change(worker, out);
        }
        self.readmit_excluded_workers(out);
        for run in self.stages.values_mut() {
            run.retry_preparation(context!(self, &mut *out));
            run.speculate_on_stragglers(context!(self, &mut *out));
            run.detect_stalled_loop(context!(self, &mut *out));
        }
        for job in self.jobs.expire(self.now) {
            let reason_suffix = self.wait_reason(&job).map_or_else(String::new, |wait_reason| format!(": the job {wait_reason}"));
            self.fail_job(&job, FailKind::Deadline, format!("deadline passed{reason_suffix}"), out);
        }
    }
}

/// The worker, stage and fencing token of a report.
struct ReportSource {
    worker: WorkerId,
    stage: StageId,
    token: FencingToken,
}

#[cfg(test)]
mod tests;
