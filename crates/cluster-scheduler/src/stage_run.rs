//! Scheduling state of a running stage: its workers, the owner of each load unit, and the current step.
//!
//! A *load unit* ("unit") is a range of shards that a worker reads together. The *layout* lists the shards of each
//! worker, and every step leases (assigns) them accordingly. A shard is *covered* once its partial result has been
//! accepted.
//!
//! ```text
//! (opened) ─ StepReady ─▶ step k: shards leased ─ all covered ─▶ complete ─ StepReady ─▶ step k+1 …
//!                           │ worker lost or shard failed: uncovered shards are reassigned at once
//!                           │ straggler: its outstanding shards are executed speculatively
//!                           └ worker joined: preloads its share, and takes it over in the next step
//! ```
//!
//! Leases stay the same from step to step unless the set of workers or their measured throughput changes.

mod joining;
mod reassignment;
mod reduce_scatter;
mod speculation;
mod step_loop;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use self::reduce_scatter::ExchangeRun;
use self::step_loop::StepLoopRun;
use crate::command::SchedulerCommand;
use crate::id::{FencingToken, Millis, StageId, Step, WorkerId};
use crate::lease::{RevokedShards, StepRun, TokenIssuer};
use crate::membership::WorkerMembership;
use crate::options::SchedulingOptions;
use crate::placement::{ShardLayout, WorkerWeights, layout_from_owners, place_units, place_unowned_units};
use crate::scheduling_note::{DisplayShards, SchedulingNote, SchedulingNoteKind};
use crate::stage::{StagePlan, StageProgress, single_range};
use crate::throughput::ThroughputWindow;

/// The parts of the scheduler's state that a stage needs in order to issue commands.
pub(crate) struct SchedulingContext<'a> {
    pub workers: &'a WorkerMembership,
    pub tokens: &'a mut TokenIssuer,
    pub options: &'a SchedulingOptions,
    /// Number of stages with a step in progress. A worker serves all of them, one after another.
    pub concurrent_stages: u32,
    pub now: Millis,
    /// Receives the commands that the stage issues.
    pub out: &'a mut Vec<SchedulerCommand>,
}

/// A worker's state within one stage.
#[derive(Debug, Clone)]
struct StageMember {
    /// The token of the last `OpenStage` command sent to the worker.
    open_token: FencingToken,
    /// Whether the worker can be given shards in the next step.
    ready: bool,
    /// Whether the worker has responded to `OpenStage` with `Prepared`.
    acknowledged: bool,
    /// The time at which `OpenStage` is sent again, after a failed attempt to prepare.
    retry_at: Option<Millis>,
}

/// The scheduling state of one open stage.
#[derive(Debug, Clone)]
pub(crate) struct StageRun {
    stage: StageId,
    /// The display name of the stage.
    name: String,
    /// The first shard of each load unit, followed by the total number of shards.
    cuts: Vec<u32>,
    /// See [`StagePlan::row_offsets`].
    row_offsets: Vec<u64>,
    affinity_key: Option<u64>,
    max_workers: Option<u32>,
    pub is_deterministic: bool,
    members: BTreeMap<WorkerId, StageMember>,
    /// The current owner of each load unit. It may name a worker that has left.
    unit_owners: Vec<Option<WorkerId>>,
    /// The units that joining workers preload and will take over, with the future owner of each.
    promised_units: BTreeMap<usize, WorkerId>,
    /// The shard ranges of each worker as of the last placement. They are leased under `layout_token`.
    layout: ShardLayout,
    layout_token: FencingToken,
    /// The most recent token issued for this stage. A stage's tokens increase across all of its workers.
    latest_token: FencingToken,
    /// Whether the layout is out of date.
    is_layout_stale: bool,
    /// The workers that have units in this step that are not in their cache yet.
    cold_workers: BTreeSet<WorkerId>,
    /// The workers whose shards were executed speculatively in this step.
    stragglers: BTreeSet<WorkerId>,
    /// The worker that received the speculative lease for each unit in this step.
    speculative_owners: BTreeMap<usize, WorkerId>,
    /// Recent step timings, from which workers' throughput is estimated.
    throughput_window: ThroughputWindow,
    /// The median time that workers needed for the last step.
    typical_step_time: Option<Millis>,
    /// The current or most recent step.
    pub step: Option<StepRun>,
    /// The state of the current step, if it is a reduce-scatter step (see [`crate::exchange`]).
    exchange: Option<ExchangeRun>,
    /// The workers that held partial results in the last reduce-scatter step.
    last_holders: Vec<WorkerId>,
    /// Whether the last reduce-scatter step completed rather than aborted.
    last_exchange_completed: bool,
    /// The step loop in progress (see [`crate::step_loop`]). `step` is then the last step before it.
    step_loop: Option<StepLoopRun>,
    /// Whether the latest step was a loop, and has completed.
    has_completed_loop: bool,
    /// The number of the latest step or loop.
    latest_step: Option<Step>,
}

impl StageRun {
    /// Creates a stage without workers. `cuts` comes from the plan, and `unit_owners` holds the initial owner of each
    /// unit.
    pub fn new(stage: StageId, plan: &StagePlan, cuts: Vec<u32>, unit_owners: Vec<Option<WorkerId>>) -> Self {
        Self {
            name: plan.name(&stage),
            stage,
            cuts,
            row_offsets: plan.row_offsets.clone(),
            affinity_key: plan.affinity_key,
            max_workers: plan.max_workers,
            is_deterministic: plan.is_deterministic,
            members: BTreeMap::new(),
            unit_owners,
            promised_units: BTreeMap::new(),
            layout: BTreeMap::new(),
            layout_token: FencingToken::default(),
            latest_token: FencingToken::default(),
            is_layout_stale: true,
            cold_workers: BTreeSet::new(),
            stragglers: BTreeSet::new(),
            speculative_owners: BTreeMap::new(),
            throughput_window: ThroughputWindow::default(),
            typical_step_time: None,
            step: None,
            exchange: None,
            last_holders: Vec::new(),
            last_exchange_completed: false,
            step_loop: None,
            has_completed_loop: false,
            latest_step: None,
        }
    }

    /// Returns the display name of the stage.
    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn shards(&self) -> u32 {
        self.cuts.last().copied().unwrap_or(0)
    }

    /// Returns the number of rows in some shards. A shard of unknown size counts as one row.
    fn count_rows(&self, ranges: &[Range<u32>]) -> u64 {
        let offset = |shard: u32| self.row_offsets.get(shard as usize).copied().unwrap_or(shard.into());
        ranges.iter().map(|range| offset(range.end).saturating_sub(offset(range.start))).sum()
    }

    /// Returns whether a step has begun and is not complete.
    pub fn has_step_in_progress(&self) -> bool {
        self.exchange.is_some() || self.step_loop.is_some() || self.step.as_ref().is_some_and(|step| !step.is_complete())
    }

    /// Returns whether no step is in progress, and `step` is after the last one.
    fn can_begin(&self, step: Step) -> bool {
        !self.has_step_in_progress() && self.latest_step < Some(step)
    }

    /// Returns the median time that workers needed for the last step.
    pub fn typical_step_time(&self) -> Option<Millis> {
        self.typical_step_time
    }

    pub fn members(&self) -> impl Iterator<Item = WorkerId> {
        self.members.keys().copied()
    }

    /// Returns the affinity key and the current layout, if they are worth caching for later stages.
    pub fn cacheable_placement(&self) -> Option<(u64, ShardLayout)> {
        // A stage with a worker limit would leave the next stage unbalanced, and one that ran no step has cached no
        // shards.
        let key = self.affinity_key.filter(|_| !self.has_worker_limit() && !self.layout.is_empty())?;
        Some((key, layout_from_owners(&self.cuts, self.unit_owners.iter().copied())))
    }

    pub fn outstanding_shards(&self, worker: WorkerId) -> u32 {
        self.step.as_ref().map_or(0, |step| step.outstanding_shards(worker)) + self.count_loop_shards(worker)
    }

    /// Returns the worker's outstanding shards, and at least 1 if the stage has chosen it as one of a few workers.
    pub fn measure_load(&self, worker: WorkerId) -> u32 {
        let is_chosen = self.has_worker_limit() && self.members.contains_key(&worker);
        self.outstanding_shards(worker).max(is_chosen.into())
    }

    pub fn progress(&self) -> StageProgress {
        let step = self.step.as_ref();
        StageProgress {
            stage: self.stage.clone(),
            step: self.latest_step,
            shards: self.shards(),
            load_units: self.cuts.len() - 1,
            covered: step.map_or(0, StepRun::covered),
            unassigned_shards: step.map_or(0, StepRun::unassigned_shards),
            busy_workers: step.map_or(0, StepRun::busy_workers),
            workers: self.members.len(),
            preparing: self.members.values().filter(|member| !member.acknowledged).count(),
        }
    }

    /// Returns whether the stage limits its number of workers.
    pub fn has_worker_limit(&self) -> bool {
        self.max_workers.is_some()
    }

    /// Returns the number of shards that each worker currently owns.
    fn shards_per_owner(&self) -> BTreeMap<WorkerId, u32> {
        let mut shard_counts = BTreeMap::new();
        for (worker, pair) in self.unit_owners.iter().zip(self.cuts.windows(2)) {
            if let Some(worker) = worker {
                *shard_counts.entry(*worker).or_default() += pair[1] - pair[0];
            }
        }
        shard_counts
    }

    /// Handles the start of a drain: the worker gets no new leases, but still delivers its outstanding shards.
    pub fn handle_drain(&mut self, worker: WorkerId, cx: &mut SchedulingContext) {
        if self.members.contains_key(&worker) {
            self.is_layout_stale = true;
            self.promised_units.retain(|_, owner| *owner != worker);
            let outstanding = self.outstanding_shards(worker);
            let text =
                format!("worker {worker} is draining: it finishes its {outstanding} outstanding shards and gets no new ones");
            self.emit_note(SchedulingNoteKind::Draining, Some(worker), Vec::new(), text, cx);
        }
    }

    /// Removes a worker and revokes its leases. Returns `None` if it was not a member of the stage.
    pub fn remove_worker(&mut self, worker: WorkerId) -> Option<RevokedShards> {
        self.members.remove(&worker)?;
        self.record_holder_loss(worker);
        self.record_loop_member_loss(worker);
        self.is_layout_stale = true;
        self.promised_units.retain(|_, owner| *owner != worker);
        Some(self.step.as_mut().map(|step| step.revoke(worker)).unwrap_or_default())
    }

    /// Emits a note about the loss of a worker.
    pub fn log_worker_loss(&self, worker: WorkerId, outstanding: &[Range<u32>], reason: &str, cx: &mut SchedulingContext) {
        let position = self.describe_position();
        let outstanding = self.step_loop.as_ref().and(self.layout.get(&worker)).map_or(outstanding, Vec::as_slice);
        let text = match outstanding {
            [] => format!("worker {worker} lost {position} with no shards outstanding: {reason}"),
            outstanding => format!("worker {worker} lost {position} with {} outstanding: {reason}", DisplayShards(outstanding)),
        };
        self.emit_note(SchedulingNoteKind::Lost, Some(worker), outstanding.to_vec(), text, cx);
    }

    /// Describes the point that the stage has reached, for use in a log line.
    fn describe_position(&self) -> String {
        match self.latest_step {
            Some(step) if self.step_loop.is_some() => format!("during the steps from {step}"),
            Some(step) if self.has_completed_loop => format!("after the steps from {step}"),
            Some(step) => format!("between steps {step} and {}", step.next()),
            None => "before the first step".to_owned(),
        }
    }

    /// Adds a scheduling event to the job's log.
    fn emit_note(
        &self,
        note_kind: SchedulingNoteKind,
        worker: Option<WorkerId>,
        shards: Vec<Range<u32>>,
        text: String,
        cx: &mut SchedulingContext,
    ) {
        cx.out.push(SchedulerCommand::Note(SchedulingNote {
            stage: self.stage.clone(),
            step: self.latest_step,
            worker,
            shards,
            kind: note_kind,
            text,
        }));
    }

    /// Begins a step and leases its shards. Does nothing if a step is in progress or `step` is not after the last one.
    pub fn begin_step(&mut self, step: Step, cx: &mut SchedulingContext) {
        if !self.can_begin(step) {
            return;
        }
        (self.cold_workers, self.stragglers, self.speculative_owners) = Default::default();
        let mut run = StepRun::new(step, self.shards(), cx.now);
        // A stage without shards completes each step immediately.
        if run.is_complete() {
            cx.out.push(SchedulerCommand::CompleteStep { stage: self.stage.clone(), step });
        } else if self.refresh_layout(cx) {
            for (worker, ranges) in &self.layout {
                if cx.workers.reserved().contains_key(worker) {
                    // The worker is reserved for a shard that is suspected of crashing workers. Defer its share, so
                    // that a crash does not affect those shards too.
                    run.defer_shards(ranges.clone());
                    continue;
                }
                run.grant(*worker, self.layout_token, ranges.clone(), cx.now);
                let (stage, ranges) = (self.stage.clone(), ranges.clone());
                cx.out.push(SchedulerCommand::Compute { worker: *worker, stage, step, token: self.layout_token, ranges });
            }
        } else {
            run.defer_shards(single_range(0..self.shards()));
        }
        (self.step, self.latest_step, self.has_completed_loop) = (Some(run), Some(step), false);
    }

    /// Returns the weights of the members that get a share of the stage.
    fn member_weights(&self, workers: &WorkerMembership) -> WorkerWeights {
        self.weights_by(|worker| workers.weight(worker))
    }

    /// Returns the weights of the members that can be given shards now, which excludes reserved workers.
    fn unreserved_weights(&self, workers: &WorkerMembership) -> WorkerWeights {
        self.weights_by(|worker| workers.unreserved_weight(worker))
    }

    /// Returns the weights of the ready members or, if none is ready, of all members.
    fn weights_by(&self, weight: impl Fn(WorkerId) -> Option<u64>) -> WorkerWeights {
        let collect_weights = |ready_only: bool| -> WorkerWeights {
            let members = self.members.iter().filter(|(_, member)| member.ready || !ready_only);
            members.filter_map(|(id, _)| weight(*id).map(|weight| (*id, weight))).collect()
        };
        let ready = collect_weights(/* ready_only */ true);
        if ready.is_empty() {
            collect_weights(/* ready_only */ false)
        } else {
            ready
        }
    }

    /// Marks the layout as stale after a member's weight has changed, so that it is rebalanced before the next step.
    pub fn invalidate_layout_for(&mut self, worker: WorkerId) {
        self.is_layout_stale |= self.members.contains_key(&worker);
    }

    /// Recomputes the layout if it is stale. Returns false if no worker is available.
    fn refresh_layout(&mut self, cx: &mut SchedulingContext) -> bool {
        if self.is_layout_stale {
            let weights = self.member_weights(cx.workers);
            if weights.is_empty() {
                return false;
            }
            let owners = self.compute_owners(&weights, cx.workers);
            self.apply_placement(owners, cx);
            self.promised_units.retain(|_, worker| !weights.contains_key(worker));
            self.is_layout_stale = false;
            self.layout_token = self.issue_token(cx);
        }
        // A newer token may have been issued since the last placement, and the tokens that a worker sees must not
        // decrease.
        if self.layout_token < self.latest_token {
            self.layout_token = self.issue_token(cx);
        }
        true
    }

    /// Returns the next owner of each unit. A unit that is promised to a worker that is not ready yet stays with its
    /// current owner.
    fn compute_owners(&self, weights: &WorkerWeights, workers: &WorkerMembership) -> Vec<WorkerId> {
        if self.promised_units.is_empty() {
            return place_units(&self.cuts, &self.unit_owners, weights);
        }
        let target = self.target_owners(&[], workers);
        let ready_owner = |(unit, owner): (usize, WorkerId)| match weights.contains_key(&owner) {
            true => Some(owner),
            false => self.unit_owners[unit].filter(|current| weights.contains_key(current)),
        };
        let current: Vec<_> = target.into_iter().enumerate().map(ready_owner).collect();
        place_unowned_units(&self.cuts, &current, weights)
    }

    /// Applies a new placement, and emits a note if shards moved.
    fn apply_placement(&mut self, owners: Vec<WorkerId>, cx: &mut SchedulingContext) {
        let mut moved = BTreeMap::<WorkerId, Vec<Range<u32>>>::new();
        for (unit, owner) in owners.iter().enumerate() {
            if self.unit_owners[unit] != Some(*owner) {
                // A worker that was promised the unit has preloaded it, so its cache is not cold.
                if self.promised_units.get(&unit) != Some(owner) {
                    self.cold_workers.insert(*owner);
                }
                let range = self.cuts[unit]..self.cuts[unit + 1];
                crate::stage::push_merged(moved.entry(*owner).or_default(), range);
            }
        }
        let is_first_placement = self.layout.is_empty();
        self.unit_owners = owners.into_iter().map(Some).collect();
        self.layout = layout_from_owners(&self.cuts, self.unit_owners.iter().copied());
        // Timings under the old placement are not comparable with later ones.
        self.throughput_window = ThroughputWindow::default();
        if !is_first_placement && !moved.is_empty() {
            // Name at most eight workers, to keep the log line short.
            let descriptions =
                moved.iter().take(8).map(|(worker, shards)| format!("worker {worker} takes {}", DisplayShards(shards)));
            let overflow_suffix =
                if moved.len() > 8 { format!("; and {} more workers take shards", moved.len() - 8) } else { String::new() };
            let text = format!(
                "shards move {}: {}{overflow_suffix}",
                self.describe_position(),
                descriptions.collect::<Vec<_>>().join("; ")
            );
            let mut shards: Vec<_> = moved.into_values().flatten().collect();
            shards.sort_by_key(|range| range.start);
            self.emit_note(SchedulingNoteKind::Moved, None, shards, text, cx);
        }
    }

    fn issue_token(&mut self, cx: &mut SchedulingContext) -> FencingToken {
        self.latest_token = cx.tokens.issue();
        self.latest_token
    }

    fn unit_of_shard(&self, shard: u32) -> usize {
        self.cuts.partition_point(|cut| *cut <= shard) - 1
    }
}
