//! Distributed exact ranking for metrics such as AUC: a range-partitioned sort of the scores that returns one summary
//! per range.
//!
//! A *ranking* is the rows of one data split, ordered by one score, which is represented as an order-preserving integer
//! key. Histograms first divide each ranking into *spans*, key ranges with a bounded number of distinct keys, and give
//! the weight of each class above every span. The spans can then be scanned in any order and by any process. Their
//! boundaries depend only on the data, so the result is bit-for-bit identical on any cluster.

use std::ops::AddAssign;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::program::reduce_scatter::ShuffleCapacity;
use sheaf_learn_statistics::compensated::CompensatedSum;
use sheaf_learn_statistics::{SortedRuns, merge_runs};
use sheaf_numeric::partial::MergeablePartial;

use super::auc::{KeyRange, SpanEntries, ThresholdScan};
use super::score_histogram::{ScoreBucket, count_buckets};
use super::scored_rows::ScoredRows;

/// A request to build a histogram of one key range, or to collect its distinct keys. The tasks of a step are ordered by
/// ranking and key, and are numbered in that order.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct RankTask {
    /// The index of the ranking: `class * number of data splits + split`.
    pub ranking: usize,
    keys: KeyRange,
    /// True if every weight in the ranking is 1.
    is_unweighted: bool,
    /// The base-2 logarithm of the bucket width of a histogram, or `None` to collect the distinct keys.
    shift: Option<u32>,
}

/// The contribution of some shards to one task.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum RankTaskPartial {
    Histogram(SortedRuns<u32, ScoreBucket>),
    Entries(SpanEntries),
    /// Pieces of different kinds were merged.
    Mismatch,
}

impl AddAssign for RankTaskPartial {
    fn add_assign(&mut self, right: Self) {
        match (self, right) {
            (RankTaskPartial::Histogram(left), RankTaskPartial::Histogram(right)) => merge_runs(left, right),
            (RankTaskPartial::Entries(left), RankTaskPartial::Entries(right)) if left.is_same_variant(&right) => {
                left.merge(right)
            }
            (left, _) => *left = RankTaskPartial::Mismatch,
        }
    }
}

/// The outcome of one task. Its size does not depend on the number of rows.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum RankResult {
    /// The non-empty buckets of a histogram, in ascending order.
    Buckets(Vec<ScoreBucket>),
    /// The finished scan of a span.
    Scan(Box<ThresholdScan>),
}

/// The partials of the tasks that have rows, by task number.
pub(super) type RankTaskPartials = SortedRuns<u32, RankTaskPartial>;
/// The tasks to reduce, by task number. A task that collects a span includes the scan state at the top of that span.
pub(super) type RankRequest = Vec<(u32, Option<ThresholdScan>)>;
/// Outcomes by task number.
pub(super) type RankResults = Vec<(u32, RankResult)>;

/// Computes the partials of one shard. `scored` returns the shard's rows of a ranking.
pub(super) fn compute_task_partials<'a>(
    tasks: &[RankTask],
    scored: impl Fn(usize) -> Option<ScoredRows<'a>>,
) -> RankTaskPartials {
    let (mut task_partials, mut next_task) = (Vec::new(), 0);
    for tasks in tasks.chunk_by(|a, b| a.ranking == b.ranking) {
        let task_indices = next_task..next_task + tasks.len() as u32;
        next_task = task_indices.end;
        let Some(scored) = scored(tasks[0].ranking).filter(|scored| !scored.scores.is_empty()) else { continue };
        let ranges: Vec<KeyRange> = tasks.iter().map(|task| task.keys).collect();
        // The tasks of a ranking in one step are either all histograms or all span collections.
        match tasks.iter().map(|task| task.shift).collect::<Option<Vec<u32>>>() {
            Some(shifts) => {
                let task_results =
                    task_indices.zip(count_buckets(&ranges, &shifts, &scored)).filter(|(_, buckets)| !buckets.is_empty());
                task_partials.extend(task_results.map(|(task_index, buckets)| (task_index, RankTaskPartial::Histogram(buckets))));
            }
            None => {
                let task_results = task_indices.zip(SpanEntries::collect(&ranges, tasks[0].is_unweighted, &scored));
                let task_results = task_results.filter(|(_, entries)| !entries.is_empty());
                task_partials.extend(task_results.map(|(task_index, entries)| (task_index, RankTaskPartial::Entries(entries))));
            }
        }
    }
    task_partials
}

/// Reduces the merged partials of some tasks, on the worker that owns them or on the coordinator.
pub(super) fn reduce_task_partials(request: RankRequest, task_partials: RankTaskPartials) -> Result<RankResults, LearnError> {
    // Every requested task must have exactly one partial, in the same order.
    if !request.iter().map(|(task_index, _)| task_index).eq(task_partials.iter().map(|(task_index, _)| task_index)) {
        return Err(create_mismatch_error());
    }
    let reduce = |((task_index, start), (_, task_partial)): ((u32, Option<ThresholdScan>), (u32, RankTaskPartial))| match (
        start,
        task_partial,
    ) {
        (None, RankTaskPartial::Histogram(buckets)) => {
            Ok((task_index, RankResult::Buckets(buckets.into_iter().map(|(_, bucket)| bucket).collect())))
        }
        (Some(mut scan), RankTaskPartial::Entries(entries)) => {
            scan.add_entries(&entries);
            Ok((task_index, RankResult::Scan(Box::new(scan))))
        }
        _ => Err(create_mismatch_error()),
    };
    request.into_iter().zip(task_partials).map(reduce).collect()
}

/// Returns the error for results that do not correspond to the tasks of the step.
pub(super) fn create_mismatch_error() -> LearnError {
    LearnError::Data("the scores of this step do not match the counts from earlier steps".into())
}

/// A ranking that is not yet cut into spans.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct RankingHistogram {
    pub ranking: usize,
    pub is_unweighted: bool,
    /// The scan before the first row.
    #[serde(rename = "start")]
    pub initial_scan: ThresholdScan,
    /// The histogram buckets, in ascending order of key.
    #[serde(rename = "cells")]
    pub buckets: Vec<ScoreBucket>,
}

/// A key range that is small enough to be collected and scanned in one task.
#[derive(Debug, Serialize, Deserialize)]
struct RankSpan {
    task: RankTask,
    /// An upper bound of the number of distinct keys in the span.
    max_keys: u64,
    /// The scan at the top of the span, and at its bottom once the span is done.
    scan: ThresholdScan,
    is_done: bool,
}

/// A task of the next step, with what the coordinator knows about it.
pub(super) struct PlannedTask {
    pub task: RankTask,
    /// An upper bound of the keys that it collects, or 0 for a histogram.
    pub max_keys: u64,
    /// The scan at the top of the span, or `None` for a histogram.
    pub initial_scan: Option<ThresholdScan>,
}

/// The coordinator's state while a set of rankings is being sorted.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct RankProgress {
    /// The maximum number of distinct keys in a span, and in a step that the coordinator merges.
    #[serde(rename = "limit")]
    max_keys: u64,
    /// The rankings whose histograms are still being refined. Empty once the spans are known.
    rankings: Vec<RankingHistogram>,
    /// The spans of all rankings, ordered by ranking and key.
    spans: Vec<RankSpan>,
    /// The shuffle capacity of the workers in the next step.
    #[serde(skip)]
    pub capacity: ShuffleCapacity,
}

impl RankProgress {
    pub fn new(rankings: Vec<RankingHistogram>, max_keys: u64) -> Self {
        let mut progress = Self { max_keys, rankings, spans: Vec::new(), capacity: ShuffleCapacity::default() };
        progress.cut_spans();
        progress
    }

    /// Merges adjacent buckets into spans. Does nothing while any bucket still needs to be split.
    fn cut_spans(&mut self) {
        if self.rankings.iter().flat_map(|ranking| &ranking.buckets).any(|bucket| bucket.max_keys() > self.max_keys) {
            return;
        }
        for RankingHistogram { ranking, is_unweighted, initial_scan: start, buckets: cells } in std::mem::take(&mut self.rankings)
        {
            let (mut spans, mut positive, mut negative) =
                (Vec::<RankSpan>::new(), CompensatedSum::default(), CompensatedSum::default());
            // Walk from the highest scores down, tracking the weight of each class above the current bucket.
            for bucket in cells.iter().rev() {
                match spans.last_mut() {
                    Some(span) if span.max_keys + bucket.max_keys() <= self.max_keys => {
                        span.task.keys.first = bucket.keys.first;
                        span.max_keys += bucket.max_keys();
                    }
                    _ => spans.push(RankSpan {
                        task: RankTask { ranking, keys: bucket.keys, is_unweighted, shift: None },
                        max_keys: bucket.max_keys(),
                        scan: start.skip(positive, negative, is_unweighted),
                        is_done: false,
                    }),
                }
                positive += bucket.positive;
                negative += bucket.negative;
            }
            self.spans.extend(spans.into_iter().rev());
        }
    }

    /// Returns the positions of the spans of the next step: as many as fit, and at least one.
    fn select_spans(&self) -> Vec<usize> {
        let pending = || self.spans.iter().enumerate().filter(|(_, span)| !span.is_done);
        let max_step_keys = self.capacity.rows_per_step(self.max_keys).max(1);
        // If the table is sorted by score, adjacent spans are on the same worker. Evenly spaced spans use all workers.
        let steps = pending().map(|(_, span)| span.max_keys).sum::<u64>().div_ceil(max_step_keys);
        let stride = if self.capacity.workers > 1 { steps.max(1) as usize } else { 1 };
        let mut keys = 0;
        let fits = |(_, span): &(usize, &RankSpan)| {
            let is_first = keys == 0;
            keys += span.max_keys;
            is_first || keys <= max_step_keys
        };
        pending().step_by(stride).take_while(fits).map(|(position, _)| position).collect()
    }

    /// Returns the tasks of the next step.
    pub fn plan_tasks(&self) -> Vec<PlannedTask> {
        let mut tasks = Vec::new();
        for RankingHistogram { ranking, is_unweighted, buckets: cells, .. } in &self.rankings {
            for bucket in cells {
                let shift = bucket.choose_shift(self.max_keys);
                let task = RankTask { ranking: *ranking, keys: bucket.keys, is_unweighted: *is_unweighted, shift };
                tasks.extend(shift.map(|_| PlannedTask { task, max_keys: 0, initial_scan: None }));
            }
        }
        let spans = self.select_spans().into_iter().map(|position| &self.spans[position]);
        tasks.extend(spans.map(|span| PlannedTask { task: span.task, max_keys: span.max_keys, initial_scan: Some(span.scan) }));
        tasks
    }

    /// Applies the outcomes of all tasks of a step, which may come in any order.
    pub fn apply(&mut self, mut results: RankResults) -> Result<(), LearnError> {
        results.sort_by_key(|(task_index, _)| *task_index);
        let mut results = results.into_iter().map(|(_, result)| result);
        for position in self.select_spans() {
            let Some(RankResult::Scan(scan)) = results.next() else { return Err(create_mismatch_error()) };
            (self.spans[position].scan, self.spans[position].is_done) = (*scan, true);
        }
        // Replace each oversized bucket with the buckets of its histogram. A step has either spans or histograms, never
        // both.
        for ranking in &mut self.rankings {
            for bucket in std::mem::take(&mut ranking.buckets) {
                if bucket.max_keys() <= self.max_keys {
                    ranking.buckets.push(bucket);
                    continue;
                }
                let Some(RankResult::Buckets(buckets)) = results.next() else { return Err(create_mismatch_error()) };
                ranking.buckets.extend(buckets);
            }
        }
        self.cut_spans();
        Ok(())
    }

    /// Returns an upper bound of the distinct keys that all steps together collect.
    pub fn count_keys(&self) -> u64 {
        let bucket_keys = self.rankings.iter().flat_map(|ranking| &ranking.buckets).map(ScoreBucket::max_keys);
        bucket_keys.chain(self.spans.iter().map(|span| span.max_keys)).sum()
    }

    pub fn is_done(&self) -> bool {
        self.rankings.is_empty() && self.spans.iter().all(|span| span.is_done)
    }

    /// Appends the finished spans to the scans of their rankings, from the highest scores down.
    pub fn append_to(&self, scans: &mut [ThresholdScan]) {
        self.spans.iter().rev().for_each(|span| scans[span.task.ranking].append(&span.scan));
    }
}
