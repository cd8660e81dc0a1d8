//! Scheduler state machine: the leader's in-memory scheduling state.
//!
//! [`SchedulerStateMachine::handle`] is the only way to change it: it takes an event and returns commands. The state is
//! not persisted. A new leader starts an empty one under a higher term and feeds it jobs and workers as events.
//!
//! The same events at the same times produce the same commands on any machine. Handling an event never fails. Late,
//! duplicate and unknown events are ignored, and an unrecoverable problem fails the affected job with a message.

mod aside;
mod losing;
mod partials;
mod view;

use std::collections::BTreeMap;
use std::ops::Range;

pub use crate::options::Options;
use aside::Aside;
use partials::PartialShards;

use crate::command::Command;
use crate::durable::FailKind;
use crate::event::Event;
use crate::id::{JobId, Millis, Stage, Step, Term, Token, WorkerId};
use crate::job::{Jobs, Shares, Ticket};
use crate::lease::Tokens;
use crate::membership::Workers;
use crate::pace::{Judgement, first_chance};
use crate::placement::Memory;
use crate::run::{Context, StageRun};
use crate::stage::StagePlan;
use crate::suspect::Losses;

/// The scheduler state machine of one leader.
#[derive(Debug, Clone)]
pub struct Engine {
    options: Options,
    now: Millis,
    tokens: Tokens,
    workers: Workers,
    jobs: Jobs,
    stages: BTreeMap<Stage, StageRun>,
    memory: Memory,
    losses: Losses,
    aside: Aside,
    /// Number of stages with a step in progress, updated at the start of each event.
    under_way: u32,
}

/// Builds the context that a stage needs. This is a macro so that the `stages` field can be borrowed separately.
macro_rules! context {
    ($engine:expr, $out:expr) => {
        &mut Context {
            workers: &$engine.workers,
            tokens: &mut $engine.tokens,
            options: &$engine.options,
            rivals: $engine.under_way.max(1),
            now: $engine.now,
            out: $out,
        }
    };
}
use context;

impl Engine {
    /// Creates a scheduler without workers or jobs for the leader of `term`.
    pub fn new(options: Options, term: Term) -> Engine {
        let memory = Memory::new(options.remembered_views);
        let jobs = Jobs::new(Shares { weights: options.weights.clone(), limits: options.namespace_limits.clone() });
        Engine {
            options,
            now: Millis(0),
            tokens: Tokens::new(term),
            workers: Workers::default(),
            jobs,
            stages: BTreeMap::new(),
            memory,
            losses: Losses::default(),
            aside: Aside::default(),
            under_way: 0,
        }
    }

    /// Handles an event and returns the commands to execute, in order.
    ///
    /// `now` is the time on the leader's clock. If it is earlier than in a previous call, the previous time is used.
    pub fn handle(&mut self, event: Event, now: Millis) -> Vec<Command> {
        self.now = self.now.max(now);
        // Counting is cheap, because the number of open stages is on the order of the number of running jobs.
        self.under_way = self.stages.values().filter(|run| run.is_under_way()).count() as u32;
        let mut out = Vec::new();
        self.take(event, &mut out);
        self.advance_exchanges(&mut out);
        self.serve_suspects(&mut out);
        out
    }

    fn take(&mut self, event: Event, out: &mut Vec<Command>) {
        match event {
            Event::WorkerJoined { worker, threads } => self.join(worker, threads, out),
            Event::WorkerLost { worker, reason } => self.lose(worker, &reason, out),
            Event::Heartbeat { worker } => {
                self.workers.touch(worker, self.now);
            }
            Event::DrainRequested { worker } => self.drain(worker, out),
            Event::JobQueued { job, namespace, priority, deadline, submitted } => {
                self.jobs.enqueue(job, Ticket { namespace, priority, deadline, submitted });
                self.start_jobs(out);
            }
            Event::CancelRequested { job } => {
                if self.stop(&job, out) {
                    out.push(Command::CancelJob { job });
                }
            }
            Event::JobEnded { job } => {
                self.close_stages(&job, out);
                self.finish_drains(out);
                self.jobs.remove(&job);
                self.aside.forget(&job);
                self.start_jobs(out);
            }
            Event::StageOpened { stage, plan } => self.open(stage, plan, out),
            Event::StepReady { stage, step } => self.begin(&stage, step, out),
            Event::Prepared { worker, stage, token } => self.prepared(worker, &stage, token, out),
            Event::BlockArrived { worker, stage, step, token, block, digest } => {
                self.judge_partial(Sender { worker, stage, token }, step, PartialShards::Block(block), digest, out);
            }
            Event::SumArrived { worker, stage, step, token, range, digest } => {
                self.judge_partial(Sender { worker, stage, token }, step, PartialShards::Sum(range), digest, out);
            }
            Event::Exchange(message) => self.handle_exchange(message, out),
            Event::ShardFailed { worker, stage, token, shard, retry, own, message } => {
                let from = Sender { worker, stage, token };
                // A worker-local failure excludes the worker from the job if possible. Otherwise it counts as a shard
                // failure.
                if !(own && self.workers.touch(worker, self.now) && self.set_aside(&from, shard, &message, out)) {
                    self.shard_failed(from, shard, retry, &message, out);
                }
            }
            Event::ShardsReturned { worker, stage, token, ranges } => {
                self.returned(Sender { worker, stage, token }, &ranges, out);
            }
            Event::StageClosed { stage } => {
                self.close(&stage, out);
                self.finish_drains(out);
            }
            Event::Tick => self.tick(out),
        }
    }

    fn join(&mut self, worker: WorkerId, threads: u32, out: &mut Vec<Command>) {
        // A worker that reconnects under a known ID has lost its assignments.
        self.lose(worker, "it reconnected", out);
        self.workers.join(worker, threads, self.now);
        let stages: Vec<Stage> = self.stages.keys().cloned().collect();
        for stage in stages {
            self.recruit(&stage, &[worker], out);
        }
    }

    /// Replaces lost or draining workers in stages that limit their number of workers.
    fn refill(&mut self, out: &mut Vec<Command>) {
        let limited = |(stage, run): (&Stage, &StageRun)| run.is_limited().then(|| stage.clone());
        let stages: Vec<Stage> = self.stages.iter().filter_map(limited).collect();
        for stage in stages {
            self.recruit(&stage, &self.everybody(), out);
        }
    }

    fn everybody(&self) -> Vec<WorkerId> {
        self.workers.iter().map(|(worker, _)| worker).collect()
    }

    /// Adds candidate workers to a stage, except those that are excluded from its job.
    fn recruit(&mut self, stage: &Stage, from: &[WorkerId], out: &mut Vec<Command>) {
        let from: Vec<WorkerId> = from.iter().copied().filter(|worker| self.aside.admits(&stage.job, *worker)).collect();
        // Remove the stage temporarily, so that the other stages can be borrowed to count each worker's outstanding
        // shards.
        let Some(mut run) = self.stages.remove(stage) else { return };
        let owed = |worker| self.stages.values().map(|other| other.owed(worker)).sum();
        run.recruit(&from, owed, context!(self, out));
        self.stages.insert(stage.clone(), run);
    }

    fn drain(&mut self, worker: WorkerId, out: &mut Vec<Command>) {
        if !self.workers.touch(worker, self.now) || !self.workers.drain(worker) {
            return;
        }
        for run in self.stages.values_mut() {
            run.drained(worker, context!(self, out));
        }
        self.refill(out);
        self.finish_drains(out);
    }

    /// Releases the draining workers that have no outstanding shards and hold no partials.
    fn finish_drains(&mut self, out: &mut Vec<Command>) {
        let leaving: Vec<WorkerId> = self.workers.draining().iter().copied().collect();
        for worker in leaving {
            if self.owed(worker) == 0 && !self.stages.values().any(|run| run.needs_holder(worker)) {
                out.push(Command::DrainDone { worker });
                self.withdraw(worker, None, out);
            }
        }
    }

    /// Returns the number of shards that the worker has yet to deliver, over all stages.
    fn owed(&self, worker: WorkerId) -> u32 {
        self.stages.values().map(|run| run.owed(worker)).sum()
    }

    fn start_jobs(&mut self, out: &mut Vec<Command>) {
        while let Some(job) = self.jobs.start_next(self.options.max_running_jobs) {
            out.push(Command::StartJob { job });
        }
    }

    /// Marks the job as ending and closes its stages. Returns false if the job is unknown or already ending.
    fn stop(&mut self, job: &JobId, out: &mut Vec<Command>) -> bool {
        let stops = self.jobs.stop(job);
        if stops {
            self.close_stages(job, out);
            self.finish_drains(out);
        }
        stops
    }

    fn fail(&mut self, job: &JobId, kind: FailKind, message: String, out: &mut Vec<Command>) {
        self.give_up(job, kind, message, None, out);
    }

    fn give_up(&mut self, job: &JobId, kind: FailKind, message: String, shard: Option<(Stage, u32)>, out: &mut Vec<Command>) {
        if self.stop(job, out) {
            out.push(Command::FailJob { job: job.clone(), kind, message, shard });
        }
    }

    fn open(&mut self, stage: Stage, plan: StagePlan, out: &mut Vec<Command>) {
        if !self.jobs.is_running(&stage.job) || self.stages.contains_key(&stage) {
            return;
        }
        let cuts = match plan.cuts() {
            Ok(cuts) => cuts,
            Err(error) => {
                let message = format!("{}: {error}", plan.name(&stage));
                return self.fail(&stage.job, FailKind::Internal, message, out);
            }
        };
        let home = self.memory.recall(plan.sticky, &cuts);
        let run = StageRun::new(stage.clone(), &plan, cuts, home);
        self.stages.insert(stage.clone(), run);
        self.recruit(&stage, &self.everybody(), out);
    }

    fn begin(&mut self, stage: &Stage, step: Step, out: &mut Vec<Command>) {
        if let Some(run) = self.stages.get_mut(stage) {
            run.begin(step, context!(self, out));
        }
    }

    fn prepared(&mut self, worker: WorkerId, stage: &Stage, token: Token, out: &mut Vec<Command>) {
        if !self.workers.touch(worker, self.now) {
            return;
        }
        if let Some(run) = self.stages.get_mut(stage) {
            run.prepared(worker, token, context!(self, out));
        }
    }

    /// Updates the workers' measured throughput with the verdicts from a completed step.
    fn judge(&mut self, stage: &Stage, judged: Vec<(WorkerId, Judgement)>, out: &mut Vec<Command>) {
        for (worker, judgement) in judged {
            if self.workers.judge(worker, judgement, self.now) {
                self.reweigh(worker, out);
            }
            if matches!(judgement, Judgement::Overtaken(_))
                && let Some(run) = self.stages.get_mut(stage)
            {
                run.hand_over(worker, &self.workers);
            }
        }
    }

    /// Schedules a rebalance of the worker's stages after its measured throughput has changed.
    fn reweigh(&mut self, worker: WorkerId, out: &mut Vec<Command>) {
        let pace = self.workers.pace(worker).map_or(0, |(_, pace)| pace);
        for run in self.stages.values_mut() {
            run.reweigh(worker);
            run.note_pace(worker, pace, context!(self, &mut *out));
        }
    }

    /// Retries a failed shard, or fails the job if the error is permanent or the attempts are used up.
    fn shard_failed(&mut self, from: Sender, shard: u32, retry: bool, message: &str, out: &mut Vec<Command>) {
        let Sender { worker, stage, token } = from;
        if !self.workers.touch(worker, self.now) {
            return;
        }
        let Some(run) = self.stages.get_mut(&stage) else { return };
        if run.unprepared(worker, token, message, context!(self, &mut *out)) {
            return;
        }
        let Some(failed) = run.step.as_mut().and_then(|step| step.fail(worker, token, shard, self.now)) else { return };
        if retry && failed.times < self.options.max_attempts {
            if failed.missing {
                run.retry(shard, worker, message, context!(self, &mut *out));
            }
            self.finish_drains(out);
            return;
        }
        let times = match failed.times {
            1 => format!("on worker {worker}"),
            times => format!("{times} times, most recently on worker {worker}"),
        };
        let message = format!("shard {shard} of {} failed {times}: {message}", run.name());
        self.give_up(&stage.job.clone(), FailKind::Data, message, Some((stage, shard)), out);
    }

    fn returned(&mut self, from: Sender, ranges: &[Range<u32>], out: &mut Vec<Command>) {
        let Sender { worker, stage, token } = from;
        if !self.workers.touch(worker, self.now) {
            return;
        }
        let Some(run) = self.stages.get_mut(&stage) else { return };
        let now = self.now;
        let missing = run.step.as_mut().map(|step| step.give_back(worker, token, ranges, now)).unwrap_or_default();
        run.returned(worker, missing, context!(self, &mut *out));
        self.finish_drains(out);
    }

    fn close(&mut self, stage: &Stage, out: &mut Vec<Command>) {
        let Some(run) = self.stages.remove(stage) else { return };
        if let Some((key, layout)) = run.memory() {
            self.memory.store(key, run.shards(), &layout);
        }
        out.extend(run.members().map(|worker| Command::CloseStage { worker, stage: stage.clone() }));
    }

    fn close_stages(&mut self, job: &JobId, out: &mut Vec<Command>) {
        let number = |number| Stage { job: job.clone(), number };
        let stages: Vec<Stage> = self.stages.range(number(0)..=number(u32::MAX)).map(|(stage, _)| stage.clone()).collect();
        for stage in stages {
            self.close(&stage, out);
        }
    }

    /// Handles timers: heartbeat timeouts, recovery of slow workers, retries, speculative execution and job deadlines.
    fn tick(&mut self, out: &mut Vec<Command>) {
        let timeout = self.options.heartbeat_timeout;
        let silent = self.workers.silent(self.now, timeout);
        // Disconnect all timed-out workers first, because removing one can make a stage recruit a replacement.
        out.extend(silent.iter().map(|&worker| {
            let reason = format!("worker {worker} was silent for {timeout} ms");
            Command::Disconnect { worker, reason }
        }));
        for worker in silent {
            self.lose(worker, &format!("it was silent for {timeout} ms"), out);
        }
        let after = self.options.pace_recovery;
        let step = self.stages.values().filter(|run| run.is_under_way()).filter_map(StageRun::usual).max();
        for worker in self.workers.recover(first_chance(step, after), after, self.now) {
            self.reweigh(worker, out);
        }
        self.relent(out);
        for run in self.stages.values_mut() {
            run.ask_again(context!(self, &mut *out));
            run.straggle(context!(self, &mut *out));
        }
        for job in self.jobs.expire(self.now) {
            let why = self.waiting(&job).map_or_else(String::new, |waiting| format!(": the job {waiting}"));
            self.fail(&job, FailKind::Deadline, format!("deadline passed{why}"), out);
        }
    }
}

/// The worker, stage and fencing token of a report.
struct Sender {
    worker: WorkerId,
    stage: Stage,
    token: Token,
}

#[cfg(test)]
mod tests;
