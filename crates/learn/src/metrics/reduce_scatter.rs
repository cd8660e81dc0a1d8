//! Reduce-scatter for rank-based metrics such as AUC.
//!
//! Instead of sending all scores to the coordinator, the workers merge them among themselves. Each *task* of a step
//! covers one range of score keys (see [`super::exact_ranking`]) and is assigned to a partition, which one worker owns.
//! The coordinator receives one summary per range.
//!
//! One step can serve several evaluations, such as the slices or replicates of a model assessment. Routings, requests
//! and results are therefore lists with one element per evaluation.

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::AlgorithmProgress;
use sheaf_learn_core::program::reduce_scatter::{ExchangePlan, ExchangeResources, OwnerTask, ReduceScatter};

use super::exact_ranking::{
    PlannedTask, RankRequest, RankResults, RankTaskPartials, create_mismatch_error, reduce_task_partials,
};
use super::program::{EvaluationPartial, EvaluationState, MetricsEvaluator};

/// The encoded size of a distinct key with its counts.
const BYTES_PER_KEY: u64 = 10;

/// The assignment of a step's tasks to partitions.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct RankRouting {
    partitions: usize,
    /// The partition of each task, by evaluation and task number.
    tasks: Vec<Vec<u32>>,
}

/// The plan of one reduce-scatter step: the routing, and the request for each partition's owner.
pub(super) type RankPlan = ExchangePlan<RankRouting, Vec<RankRequest>>;

/// Assigns the tasks of the next step to partitions, or returns `None` if the coordinator should merge the step itself.
pub(super) fn plan_owners<'a>(
    states: impl Iterator<Item = &'a mut EvaluationState>,
    resources: ExchangeResources,
) -> Option<RankPlan> {
    // Decide by the total size of all steps, because workers with little memory take many small steps.
    let mut total_keys = 0;
    let plan_tasks = |state: &mut EvaluationState| {
        let progress = state.ranks.as_mut()?;
        progress.capacity = resources.shuffle;
        total_keys += progress.count_keys();
        Some(progress.plan_tasks())
    };
    let planned_tasks: Vec<Vec<PlannedTask>> = states.map(plan_tasks).collect::<Option<_>>()?;
    let keys: u64 = planned_tasks.iter().flatten().map(|task| task.max_keys).sum();
    let partitions = resources.shuffle.count_partitions(keys).min(planned_tasks.iter().map(Vec::len).sum());
    // Reduce-scatter needs workers and tasks, and pays off only for enough data.
    if resources.shuffle.workers == 0 || partitions == 0 || total_keys * BYTES_PER_KEY < resources.min_bytes {
        return None;
    }
    // Each task goes to the partition with the fewest keys so far.
    let (mut loads, mut requests) = (vec![0; partitions], vec![vec![RankRequest::new(); planned_tasks.len()]; partitions]);
    let mut routing = RankRouting { partitions, tasks: vec![Vec::new(); planned_tasks.len()] };
    for (evaluation, tasks) in planned_tasks.into_iter().enumerate() {
        for (task_index, task) in (0..).zip(tasks) {
            let partition = (0..partitions).min_by_key(|partition| loads[*partition])?;
            loads[partition] += task.max_keys.max(1);
            requests[partition][evaluation].push((task_index, task.initial_scan));
            routing.tasks[evaluation].push(partition as u32);
        }
    }
    let tasks = requests.into_iter().map(|request| Some(OwnerTask { request, needs_partials: true })).collect();
    Some(ExchangePlan { routing, tasks })
}

impl RankRouting {
    pub fn count_partitions(&self) -> usize {
        self.partitions
    }

    /// Splits the partial of one evaluation into one piece per partition.
    pub fn split(&self, evaluation: usize, partial: EvaluationPartial) -> Vec<Option<EvaluationPartial>> {
        let reject = || (0..self.partitions).map(|_| Some(EvaluationPartial::InvalidShard)).collect();
        let (EvaluationPartial::Rank(pieces), Some(tasks)) = (partial, self.tasks.get(evaluation)) else { return reject() };
        let mut split: Vec<RankTaskPartials> = (0..self.partitions).map(|_| Vec::new()).collect();
        for (task_index, piece) in pieces {
            let Some(partition) = tasks.get(task_index as usize) else { return reject() };
            split[*partition as usize].push((task_index, piece));
        }
        split.into_iter().map(|pieces| (!pieces.is_empty()).then_some(EvaluationPartial::Rank(pieces))).collect()
    }
}

/// Reduces one partition. `totals` has the merged piece of each evaluation.
pub(super) fn reduce_evaluations(
    requests: Vec<RankRequest>,
    mut totals: impl Iterator<Item = Option<EvaluationPartial>>,
) -> Result<Vec<RankResults>, LearnError> {
    let reduce = |request: RankRequest| match totals.next().flatten() {
        Some(EvaluationPartial::Rank(pieces)) => reduce_task_partials(request, pieces),
        None => reduce_task_partials(request, Vec::new()),
        Some(_) => Err(create_mismatch_error()),
    };
    requests.into_iter().map(reduce).collect()
}

/// Regroups the results of all partitions by evaluation.
pub(super) fn group_results(partitions: Vec<Option<Vec<RankResults>>>, evaluation_count: usize) -> Vec<RankResults> {
    let mut grouped: Vec<RankResults> = (0..evaluation_count).map(|_| Vec::new()).collect();
    for partition in partitions.into_iter().flatten() {
        grouped.iter_mut().zip(partition).for_each(|(merged, results)| merged.extend(results));
    }
    grouped
}

impl ReduceScatter for MetricsEvaluator {
    type Routing = RankRouting;
    type Request = Vec<RankRequest>;
    type OwnerCache = ();
    type Reduced = Vec<RankResults>;

    fn plan(&self, state: &mut EvaluationState, resources: ExchangeResources) -> Option<RankPlan> {
        plan_owners(std::iter::once(state), resources)
    }

    fn split(&self, routing: &RankRouting, partial: EvaluationPartial) -> Vec<Option<EvaluationPartial>> {
        routing.split(0, partial)
    }

    fn reduce(
        &self,
        request: Self::Request,
        _: &[()],
        total: Option<EvaluationPartial>,
        (): &mut (),
    ) -> Result<Self::Reduced, LearnError> {
        reduce_evaluations(request, std::iter::once(total))
    }

    fn gather(&self, state: &mut EvaluationState, results: Vec<Option<Self::Reduced>>) -> Result<AlgorithmProgress, LearnError> {
        self.apply_ranks(state, group_results(results, 1).remove(0))
    }
}
