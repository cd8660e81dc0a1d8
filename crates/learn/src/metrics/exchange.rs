//! Reduce-scatter for exact ranks. Workers own the key ranges of a step, and the coordinator receives one summary per
//! range.
//!
//! One step can serve several evaluations ("measurements"), such as the slices or replicates of an assessment.
//! Routings, requests and results are therefore lists with one element per measurement.

use serde::{Deserialize, Serialize};

use super::program::{EvaluationPartial, EvaluationState, MetricsEvaluator};
use super::ranker::{PlannedTask, RankPieces, RankRequest, RankResults, create_mismatch_error, reduce_pieces};
use crate::algorithm::{AlgorithmProgress, LearnError};
use crate::program::reduce_scatter::{ExchangeOffer, ExchangePlan, OwnerTask, ReduceScatter};

/// The encoded size of a distinct key with its counts.
const BYTES_PER_KEY: u64 = 10;

/// The assignment of a step's tasks to partitions.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct RankRouting {
    partitions: usize,
    /// The partition of each task, by measurement and task number.
    tasks: Vec<Vec<u32>>,
}

pub(super) type RankPlan = ExchangePlan<RankRouting, Vec<RankRequest>>;

/// Assigns the tasks of the next step to partitions, or returns `None` if the coordinator should merge the step itself.
pub(super) fn plan_owners<'a>(states: impl Iterator<Item = &'a mut EvaluationState>, offer: ExchangeOffer) -> Option<RankPlan> {
    // Decide by the total size of all steps, because workers with little memory take many small steps.
    let mut total_keys = 0;
    let plan_tasks = |state: &mut EvaluationState| {
        let progress = state.ranks.as_mut()?;
        progress.capacity = offer.shuffle;
        total_keys += progress.count_keys();
        Some(progress.plan_tasks())
    };
    let planned_tasks: Vec<Vec<PlannedTask>> = states.map(plan_tasks).collect::<Option<_>>()?;
    let keys: u64 = planned_tasks.iter().flatten().map(|task| task.max_keys).sum();
    let partitions = offer.shuffle.count_partitions(keys).min(planned_tasks.iter().map(Vec::len).sum());
    // Reduce-scatter needs workers and tasks, and pays off only for enough data.
    if offer.shuffle.workers == 0 || partitions == 0 || total_keys * BYTES_PER_KEY < offer.min_bytes {
        return None;
    }
    // Each task goes to the partition with the fewest keys so far.
    let (mut loads, mut requests) = (vec![0; partitions], vec![vec![RankRequest::new(); planned_tasks.len()]; partitions]);
    let mut routing = RankRouting { partitions, tasks: vec![Vec::new(); planned_tasks.len()] };
    for (measurement, tasks) in planned_tasks.into_iter().enumerate() {
        for (task_index, task) in (0..).zip(tasks) {
            let partition = (0..partitions).min_by_key(|partition| loads[*partition])?;
            loads[partition] += task.max_keys.max(1);
            requests[partition][measurement].push((task_index, task.initial_scan));
            routing.tasks[measurement].push(partition as u32);
        }
    }
    let tasks = requests.into_iter().map(|request| Some(OwnerTask { request, needs_partials: true })).collect();
    Some(ExchangePlan { routing, tasks })
}

impl RankRouting {
    pub fn count_partitions(&self) -> usize {
        self.partitions
    }

    /// Splits the partial of one measurement into one piece per partition.
    pub fn split(&self, measurement: usize, partial: EvaluationPartial) -> Vec<Option<EvaluationPartial>> {
        let reject = || (0..self.partitions).map(|_| Some(EvaluationPartial::Unfit)).collect();
        let (EvaluationPartial::Rank(pieces), Some(tasks)) = (partial, self.tasks.get(measurement)) else { return reject() };
        let mut split: Vec<RankPieces> = (0..self.partitions).map(|_| Vec::new()).collect();
        for (task_index, piece) in pieces {
            let Some(partition) = tasks.get(task_index as usize) else { return reject() };
            split[*partition as usize].push((task_index, piece));
        }
        split.into_iter().map(|pieces| (!pieces.is_empty()).then_some(EvaluationPartial::Rank(pieces))).collect()
    }
}

/// Reduces one partition. `totals` has the merged piece of each measurement.
pub(super) fn reduce_measurements(
    requests: Vec<RankRequest>,
    mut totals: impl Iterator<Item = Option<EvaluationPartial>>,
) -> Result<Vec<RankResults>, LearnError> {
    let reduce = |request: RankRequest| match totals.next().flatten() {
        Some(EvaluationPartial::Rank(pieces)) => reduce_pieces(request, pieces),
        None => reduce_pieces(request, Vec::new()),
        Some(_) => Err(create_mismatch_error()),
    };
    requests.into_iter().map(reduce).collect()
}

/// Regroups the results of all partitions by measurement.
pub(super) fn group_results(partitions: Vec<Option<Vec<RankResults>>>, measurements: usize) -> Vec<RankResults> {
    let mut grouped: Vec<RankResults> = (0..measurements).map(|_| Vec::new()).collect();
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

    fn plan(&self, state: &mut EvaluationState, offer: ExchangeOffer) -> Option<RankPlan> {
        plan_owners(std::iter::once(state), offer)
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
        reduce_measurements(request, std::iter::once(total))
    }

    fn gather(&self, state: &mut EvaluationState, results: Vec<Option<Self::Reduced>>) -> Result<AlgorithmProgress, LearnError> {
        self.apply_ranks(state, group_results(results, 1).remove(0))
    }
}
