//! Distributed model evaluation: the algorithm, registered as the program `metrics`, that scores each data split and
//! computes its metrics.
//!
//! The first step accumulates sums. If a metric needs ranks, further steps sort the scores ([`super::exact_ranking`]).
//! A *ranking* is the rows of one data split, ordered by the score of one class. Multiclass models are ranked
//! one-vs-rest, a *group* of a few classes at a time, which bounds the number of scores that workers cache.

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::{AlgorithmProgress, DistributedAlgorithm};
use sheaf_learn_core::model_kind::ModelScorer;
use sheaf_learn_core::program::reduce_scatter::ErasedReduceScatter;
use sheaf_learn_core::shard::{DataSplit, EncodedShard};
use sheaf_learn_core::spill::{SectionReader, StateSection};
use sheaf_learn_statistics::compensated::CompensatedSum;
use sheaf_learn_statistics::{BySplit, merge_runs};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::partial::MergeablePartial;

use super::MetricsOutput;
use super::auc::ThresholdScan;
use super::curves::CurveAccumulator;
use super::definition::{MetricComputation, MetricDefinition};
use super::exact_ranking::{
    RankProgress, RankResults, RankTask, RankTaskPartials, RankingHistogram, compute_task_partials, create_mismatch_error,
    reduce_task_partials,
};
use super::learning_to_rank::QueryMetrics;
use super::lift::GainsScan;
use super::multiclass::{ConfusionMatrix, ConfusionTotals, MulticlassAccumulator};
use super::outcome::MetricOutcome;
use super::registry::TOO_LARGE;
use super::score_histogram::ScoreBucket;
use super::scored_rows::ScoredRows;
use super::scoring::{CLASSES_PER_GROUP, CachedScores, EvaluationScorer};
use super::sums::MetricSums;

/// The default of `per_pass`, which keeps a partial result at the coordinator below 32 MiB. It
/// determines the boundaries of the score ranges that are sorted separately, and therefore the rounding of weighted
/// metrics.
pub const DEFAULT_PER_PASS: u64 = 1 << 20;

/// The distributed algorithm that evaluates classification, regression and anomaly scores.
pub(super) struct MetricsEvaluator {
    pub task: PredictionTask,
    pub scorer: EvaluationScorer,
    pub metrics: Vec<&'static MetricDefinition>,
    /// The maximum number of distinct scores in one score range that is sorted separately. It also limits the scores
    /// of a whole step if the coordinator merges that step. See [`DEFAULT_PER_PASS`].
    pub per_pass: u64,
    /// A row is predicted positive if its probability is at least this value.
    pub threshold: f64,
    /// True if the result should include curves and the binary confusion matrix.
    pub with_curves: bool,
    /// True if rows without a score are left out, instead of being an error.
    pub skips_unscored_rows: bool,
}

/// The coordinator's state: the results so far and the progress of the ranking.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct EvaluationState {
    sums: BySplit<MetricSums>,
    /// The first class of the group that is being ranked.
    #[serde(rename = "first")]
    first_class: usize,
    /// The progress of that group's rankings, or `None` until the sums are known.
    pub ranks: Option<RankProgress>,
    /// One scan per ranking, ordered by class and then by data split.
    scans: Vec<ThresholdScan>,
}

/// The input of a step.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum EvaluationStep {
    /// Score the rows and accumulate the sums of each data split.
    Sum,
    /// Run these sorting tasks, which all belong to one group of classes.
    Rank(Vec<RankTask>),
}

/// The partial result of the [`EvaluationStep`] of the same name.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum EvaluationPartial {
    Sum(Box<BySplit<MetricSums>>),
    Rank(RankTaskPartials),
    /// The shard has no target, has non-numeric scores, or does not match the schema.
    InvalidShard,
}

impl MergeablePartial for EvaluationPartial {
    fn merge(&mut self, right: Self) {
        match (self, right) {
            (EvaluationPartial::Sum(left), EvaluationPartial::Sum(right)) => left.merge(*right),
            (EvaluationPartial::Rank(left), EvaluationPartial::Rank(right)) => merge_runs(left, right),
            (left, _) => *left = EvaluationPartial::InvalidShard,
        }
    }
}

impl MetricsEvaluator {
    fn needs_sorted_scores(&self) -> bool {
        self.metrics.iter().any(|m| m.is_ranked())
    }

    /// Returns the first class of the group whose cached scores a step reads, or `None` if the step computes all scores
    /// itself.
    fn first_cached_class(&self, step: &EvaluationStep) -> Option<usize> {
        // A ranking's index is `class * number of splits + split`.
        let group_of = |ranking: usize| ranking / DataSplit::ALL.len() / CLASSES_PER_GROUP * CLASSES_PER_GROUP;
        match step {
            EvaluationStep::Sum => {
                // Scores are cached if there is one per row, or if a single group holds all classes and ranking will
                // reuse it.
                (self.scorer.outputs == 1 || (self.needs_sorted_scores() && self.scorer.outputs <= CLASSES_PER_GROUP))
                    .then_some(0)
            }
            EvaluationStep::Rank(tasks) => tasks.first().map(|task| group_of(task.ranking)),
        }
    }

    /// Computes the sums of a shard for tasks with one score per row.
    fn sum_single_output<'a>(
        &self,
        shard: &EncodedShard,
        scored_rows: impl Fn(usize) -> Option<ScoredRows<'a>>,
    ) -> EvaluationPartial {
        let split_sums = |split: DataSplit| {
            let is_evaluated = self.scorer.splits[split as usize] && !shard.range(split).is_empty();
            let scored_rows = scored_rows(split as usize).filter(|_| is_evaluated)?;
            let interval_terms = self.sum_interval_terms(shard, split, &scored_rows);
            let kept: Option<(Vec<f64>, Vec<f64>, Vec<f64>)> =
                self.skips_unscored_rows.then(|| scored_rows.rows().filter(|(score, ..)| !score.is_nan()).collect());
            let scored_rows = match &kept {
                Some((scores, target, weight)) => ScoredRows { scores, target, weight: Some(weight), ..scored_rows },
                None => scored_rows,
            };
            let sum_term = |metric: &&MetricDefinition| {
                let MetricComputation::Term(term, ..) = metric.computation else { return None };
                Some(CompensatedSum::from_terms(scored_rows.rows().filter(|(.., w)| *w > 0.0).map(|(f, y, w)| w * term(f, y))))
            };
            // The confusion counts are skipped if only rank-based metrics are requested.
            let threshold = (self.with_curves || !self.metrics.iter().all(|metric| metric.is_ranked())).then_some(self.threshold);
            let needs_residual_sums = self.with_curves
                || self
                    .metrics
                    .iter()
                    .any(|metric| matches!(metric.computation, MetricComputation::Sums(_) | MetricComputation::Term(..)));
            let mut sums = MetricSums::from_rows(self.task, threshold, needs_residual_sums, &scored_rows);
            if self.with_curves {
                sums.curve = CurveAccumulator::from_rows(self.task, &scored_rows);
            }
            sums.terms = self.metrics.iter().map(sum_term).collect();
            sums.terms.merge(interval_terms.unwrap_or_default());
            Some(sums)
        };
        EvaluationPartial::Sum(Box::new(DataSplit::ALL.map(split_sums)))
    }

    /// Returns the sum for each metric of prediction intervals, by metric index, or `None` if the model has no intervals.
    fn sum_interval_terms(
        &self,
        shard: &EncodedShard,
        split: DataSplit,
        rows: &ScoredRows<'_>,
    ) -> Option<Vec<Option<CompensatedSum>>> {
        let level = self.scorer.interval_level?;
        let [lower, upper] = self.scorer.compute_bounds(shard, shard.range(split), rows.scores)?;
        let sum_term = |metric: &&MetricDefinition| {
            let MetricComputation::Interval(term) = metric.computation else { return None };
            let counted = rows.rows().enumerate().filter(|(_, (f, _, w))| *w > 0.0 && !f.is_nan());
            Some(CompensatedSum::from_terms(counted.map(|(row, (_, y, w))| w * term([lower[row], upper[row]], y, level))))
        };
        Some(self.metrics.iter().map(sum_term).collect())
    }

    /// Computes the multiclass sums of a shard, using the cached scores of all classes if they are available.
    fn sum_classes(&self, shard: &EncodedShard, target: &[f64], cached: Option<&CachedScores>) -> EvaluationPartial {
        let mut accumulators = DataSplit::ALL.map(|_| MulticlassAccumulator::new(self.scorer.outputs));
        let mut add = |row: usize, scores: &[f64]| {
            let weight = shard.weight.as_ref().map_or(1.0, |w| w[row]);
            // Rows are ordered by split, so the number of boundaries at or before the row is the index of its split.
            let split = shard.bounds[1..3].iter().filter(|bound| **bound <= row).count();
            accumulators[split].add(scores, target[row], weight);
        };
        match cached {
            Some(cached) => {
                let mut scores = vec![0.0; self.scorer.outputs];
                let evaluated = DataSplit::ALL.into_iter().filter(|split| self.scorer.splits[*split as usize]);
                for row in evaluated.flat_map(|split| shard.range(split)) {
                    scores.iter_mut().zip(cached.scores.chunks_exact(shard.rows)).for_each(|(s, class)| *s = class[row]);
                    add(row, &scores);
                }
            }
            None => match self.scorer.for_each_row(shard, add) {
                Some(()) => {}
                None => return EvaluationPartial::InvalidShard,
            },
        }
        let sums = accumulators.map(|accumulator| Some(accumulator.finish()).filter(|sums| sums.rows > 0));
        EvaluationPartial::Sum(Box::new(sums))
    }

    /// Validates and stores the merged sums of the first step.
    fn store_sums(&self, state: &mut EvaluationState, total: BySplit<MetricSums>) -> Result<(), LearnError> {
        for (i, (split, split_sums)) in DataSplit::ALL.into_iter().zip(total).enumerate() {
            let Some(sums) = split_sums else { continue };
            check_invalid_rows(self.task, split, &sums)?;
            if self.metrics.iter().any(|metric| matches!(metric.computation, MetricComputation::Gains(_))) {
                let confusion = sums.binary_confusion();
                state.scans[i].gains = Some(GainsScan::new(confusion.positive, confusion.weight - confusion.positive));
            }
            state.sums[i] = Some(sums);
        }
        Ok(())
    }

    /// Starts ranking the group of classes that begins at `first_class`. Returns `Done` if there is nothing left to
    /// rank.
    fn begin_group(&self, state: &mut EvaluationState, first_class: usize) -> AlgorithmProgress {
        let classes = self.scorer.class_group(first_class);
        let create = |ranking: usize| {
            let sums = state.sums[ranking % DataSplit::ALL.len()].as_ref()?;
            let buckets = vec![ScoreBucket::cover_all(sums.rows)];
            Some(RankingHistogram { ranking, is_unweighted: sums.is_unweighted, initial_scan: state.scans[ranking], buckets })
        };
        let rankings = (classes.start * DataSplit::ALL.len()..classes.end * DataSplit::ALL.len()).filter_map(create);
        let ranks = RankProgress::new(rankings.collect(), self.per_pass);
        let progress = if ranks.is_done() { AlgorithmProgress::Done } else { AlgorithmProgress::Continue };
        (state.first_class, state.ranks) = (first_class, Some(ranks));
        progress
    }

    /// Applies the results of a ranking step. When the current group of classes is finished, starts the next one.
    pub fn apply_ranks(&self, state: &mut EvaluationState, results: RankResults) -> Result<AlgorithmProgress, LearnError> {
        let ranks = state.ranks.as_mut().ok_or_else(create_mismatch_error)?;
        ranks.apply(results)?;
        if !ranks.is_done() {
            return Ok(AlgorithmProgress::Continue);
        }
        ranks.append_to(&mut state.scans);
        let next_class = self.scorer.class_group(state.first_class).end;
        Ok(self.begin_group(state, next_class))
    }

    /// Computes the metric at `metric_index` for one split. `scans` starts at that split's scan of the first class.
    fn compute_metric(
        &self,
        metric_index: usize,
        sums: &MetricSums,
        confusion_totals: Option<&ConfusionTotals>,
        scans: &[ThresholdScan],
    ) -> MetricOutcome {
        sums.check_total_weight()?;
        let scan = |class: usize| &scans[class * DataSplit::ALL.len()];
        // In each arm, `of` is the function from the metric's definition that computes it from the given statistics.
        let value = match (self.metrics[metric_index].computation, confusion_totals) {
            (MetricComputation::Loss, _) => sums.mean_loss(),
            (MetricComputation::Sums(of), _) => of(sums),
            (MetricComputation::Confusion(of), _) => of(&sums.binary_confusion()),
            (MetricComputation::Term(_, reason, of), _) => {
                let total =
                    sums.terms.get(metric_index).copied().flatten().map(CompensatedSum::value).filter(|total| !total.is_nan());
                of(sums, total.ok_or(reason)? / sums.weight.value())
            }
            (MetricComputation::Interval(_), _) => {
                let total = sums.terms.get(metric_index).copied().flatten().ok_or("the model has no prediction intervals")?;
                Ok(total.value() / sums.weight.value())
            }
            (MetricComputation::Gains(of), _) => of(&scan(0).gains.unwrap_or_default()),
            (MetricComputation::Ranks(of), _) => of(scan(0)),
            (MetricComputation::Classes(of), Some(confusion_totals)) => of(confusion_totals),
            (MetricComputation::OneVsRestAuc { weighted }, Some(confusion_totals)) => {
                confusion_totals.one_vs_rest_auc(weighted, |class| scan(class).auc())
            }
            (MetricComputation::Classes(_) | MetricComputation::OneVsRestAuc { .. }, None)
            | (MetricComputation::Queries(_) | MetricComputation::TopK(..) | MetricComputation::Dedicated, _) => {
                Err("the metric does not apply to this task")
            }
        }?;
        if value.is_finite() { Ok(value) } else { Err(TOO_LARGE) }
    }

    /// Computes all metrics of one split and adds them to `output`.
    fn add_split_results(&self, split: DataSplit, sums: &MetricSums, scans: &[ThresholdScan], output: &mut MetricsOutput) {
        let name = split.name().to_owned();
        output.rows.insert(name.clone(), sums.rows);
        let confusion_totals = (self.task == PredictionTask::Multiclass).then(|| ConfusionTotals::new(sums, self.scorer.outputs));
        let values = output.splits.entry(name.clone()).or_default();
        for (metric_index, metric) in self.metrics.iter().enumerate() {
            let value = self.compute_metric(metric_index, sums, confusion_totals.as_ref(), scans);
            values.insert(metric.name.to_owned(), value.ok());
            if let Err(reason) = value {
                let reasons = output.undefined.entry(name.clone()).or_default();
                reasons.insert(metric.name.to_owned(), reason.to_owned());
            }
        }
        if self.with_curves && split != DataSplit::Train {
            let losses = super::constant_baseline::find_worse_loss(self.task, sums, confusion_totals.as_ref());
            output.worse_than_constant.extend(losses.map(|losses| (name.clone(), losses)));
        }
        if self.task == PredictionTask::Binary && self.with_curves && sums.check_total_weight().is_ok() {
            output.confusion.insert(
                name.clone(),
                ConfusionMatrix { classes: self.scorer.class_names(), counts: sums.binary_confusion().counts() },
            );
        }
        if let Some(confusion_totals) = confusion_totals.filter(|_| sums.check_total_weight().is_ok()) {
            let names = self.scorer.class_names();
            output.confusion.extend(confusion_totals.confusion(sums, &names).map(|confusion| (name.clone(), confusion)));
            output.classes.insert(name, confusion_totals.per_class_metrics(&names));
        }
    }
}

/// Returns an error if any rows cannot be evaluated. The message gives their count and a fix.
fn check_invalid_rows(task: PredictionTask, split: DataSplit, sums: &MetricSums) -> Result<(), LearnError> {
    let invalid_rows = sums.invalid_rows;
    let name = split.name();
    let target_problem = match task {
        PredictionTask::Binary | PredictionTask::Anomaly => "a target other than 0 and 1: remove them or set `columns.positive`",
        PredictionTask::Regression | PredictionTask::Ranking | PredictionTask::Recommendation => {
            "a missing or infinite target: remove them"
        }
        PredictionTask::Multiclass => "a target that is not one of the model's classes: correct the labels",
        _ => "a target that this task cannot use",
    };
    let problems = [
        (invalid_rows.target, target_problem),
        (invalid_rows.weight, "a missing, infinite or negative weight: correct the weights"),
        (invalid_rows.score, "no finite prediction: impute missing features and clip extreme values"),
    ];
    match problems.iter().find(|(rows, _)| *rows > 0) {
        Some((rows, problem)) => Err(LearnError::Data(format!("{rows} rows of the {name} split have {problem}"))),
        None => Ok(()),
    }
}

/// The scores that a worker caches for one shard between steps.
#[derive(Default)]
pub(super) struct ScoreCache(Option<CachedScores>);

impl ScoreCache {
    /// Returns the cached scores if they belong to the group of classes that begins at `first_class`.
    fn for_group(&self, first_class: usize) -> Option<&CachedScores> {
        self.0.as_ref().filter(|cached| cached.first_class == first_class)
    }
}

impl DistributedAlgorithm for MetricsEvaluator {
    type State = EvaluationState;
    type StepInput = EvaluationStep;
    type BroadcastVariable = ();
    type ShardState = ScoreCache;
    type Partial = EvaluationPartial;
    type Output = MetricsOutput;

    fn scorers(&self) -> Vec<&dyn ModelScorer> {
        self.scorer.model().into_iter().collect()
    }

    fn start(&self) -> Result<EvaluationState, LearnError> {
        let split_count = DataSplit::ALL.len();
        Ok(EvaluationState {
            sums: BySplit::default(),
            first_class: 0,
            ranks: None,
            scans: vec![ThresholdScan::default(); self.scorer.outputs * split_count],
        })
    }

    fn as_reduce_scatter(&self) -> Option<&dyn ErasedReduceScatter> {
        if self.needs_sorted_scores() { Some(self) } else { None }
    }

    fn step_input(&self, state: &EvaluationState) -> EvaluationStep {
        match &state.ranks {
            None => EvaluationStep::Sum,
            Some(ranks) => EvaluationStep::Rank(ranks.plan_tasks().into_iter().map(|planned| planned.task).collect()),
        }
    }

    fn advance_shard_state(&self, step: &EvaluationStep, _: &[()], shard: &EncodedShard, cache: &mut ScoreCache) {
        let first_class = self.first_cached_class(step).filter(|first_class| cache.for_group(*first_class).is_none());
        if let Some(first_class) = first_class {
            cache.0 = Some(self.scorer.compute_cached_scores(shard, first_class));
        }
    }

    fn reads_columns(&self, step: &EvaluationStep, cache: &ScoreCache) -> bool {
        // The bounds of prediction intervals are not cached.
        self.scorer.interval_level.is_some()
            || self.first_cached_class(step).is_none_or(|first_class| cache.for_group(first_class).is_none())
    }

    fn shard_state_bytes(&self, cache: &ScoreCache) -> usize {
        cache.0.as_ref().map_or(0, |cached| cached.scores.len() * size_of::<f64>())
    }

    fn save_shard_state<'l>(&self, cache: &'l ScoreCache) -> Option<Vec<StateSection<'l>>> {
        let cached = cache.0.as_ref()?;
        Some(vec![StateSection::array(&cached.scores), StateSection::header(&cached.first_class)])
    }

    fn load_shard_state(&self, sections: &mut SectionReader<'_>) -> Result<ScoreCache, LearnError> {
        Ok(ScoreCache(Some(CachedScores { first_class: sections.header()?, scores: sections.array()? })))
    }

    fn partial(&self, step: &EvaluationStep, _: &[()], shard: &EncodedShard, cache: &ScoreCache) -> Option<EvaluationPartial> {
        if shard.rows == 0 {
            return None;
        }
        // Look up the cached scores that this step reads, and check that all columns have one value per row.
        let cached =
            self.first_cached_class(step).map(|first_class| (self.scorer.class_group(first_class), cache.for_group(first_class)));
        let scores = cached.as_ref().map(|(_, cached)| cached.map_or(&[][..], |cached| &cached.scores));
        let expected_len = cached.as_ref().map_or(0, |(group, _)| group.len() * shard.rows);
        let role_columns = [shard.target.as_deref(), shard.weight.as_deref()].into_iter().flatten();
        let lengths_match =
            scores.is_none_or(|scores| scores.len() == expected_len) && role_columns.into_iter().all(|v| v.len() == shard.rows);
        let (Some(target), true) = (&shard.target, lengths_match) else { return Some(EvaluationPartial::InvalidShard) };
        // Returns the cached scores, targets and weights of one (class, split) pair.
        let scored_rows = |ranking: usize| {
            let (class, split) = (ranking / DataSplit::ALL.len(), ranking % DataSplit::ALL.len());
            let rows = shard.bounds[split]..shard.bounds[split + 1];
            let (group, cached) = cached.as_ref()?;
            let class_offset = class.checked_sub(group.start)? * shard.rows;
            let scores = cached.as_ref()?.scores.get(class_offset..class_offset + shard.rows)?;
            let weight = shard.weight.as_ref().map(|w| &w[rows.clone()]);
            let positive = if self.scorer.outputs == 1 { 1.0 } else { class as f64 };
            Some(ScoredRows { scores: &scores[rows.clone()], target: &target[rows], positive, weight })
        };
        match step {
            EvaluationStep::Sum if self.scorer.outputs > 1 => {
                Some(self.sum_classes(shard, target, cache.for_group(0).filter(|_| cached.is_some())))
            }
            EvaluationStep::Sum => Some(self.sum_single_output(shard, scored_rows)),
            EvaluationStep::Rank(tasks) => Some(compute_task_partials(tasks, scored_rows))
                .filter(|task_partials| !task_partials.is_empty())
                .map(EvaluationPartial::Rank),
        }
    }

    fn update(&self, state: &mut EvaluationState, total: Option<EvaluationPartial>) -> Result<AlgorithmProgress, LearnError> {
        match total {
            None => Ok(AlgorithmProgress::Done),
            Some(EvaluationPartial::InvalidShard) => Err(LearnError::Data(
                "cannot evaluate the rows: they have no target, their scores are not numeric, or their columns do not \
                     match the model"
                    .into(),
            )),
            Some(EvaluationPartial::Sum(total)) => {
                self.store_sums(state, *total)?;
                Ok(if self.needs_sorted_scores() { self.begin_group(state, 0) } else { AlgorithmProgress::Done })
            }
            Some(EvaluationPartial::Rank(task_partials)) => {
                let tasks = state.ranks.iter().flat_map(RankProgress::plan_tasks);
                let results =
                    reduce_task_partials((0..).zip(tasks.map(|planned| planned.initial_scan)).collect(), task_partials)?;
                self.apply_ranks(state, results)
            }
        }
    }

    fn finish(&self, state: EvaluationState) -> Result<MetricsOutput, LearnError> {
        let mut output = MetricsOutput::default();
        for (i, split) in DataSplit::ALL.into_iter().enumerate() {
            if let Some(sums) = &state.sums[i] {
                self.add_split_results(split, sums, &state.scans[i..], &mut output);
            }
        }
        // Report curves for the last split that has rows, which is a held-out split if there is one.
        let last_split = DataSplit::ALL.into_iter().rev().find_map(|split| Some((split, state.sums[split as usize].as_ref()?)));
        let curve_of_split = last_split.map(|(split, sums)| (split.name().to_owned(), sums.curve.curve()));
        output.curves.extend(curve_of_split.filter(|(_, curve)| !curve.is_empty()));
        Ok(output)
    }
}

/// Creates the evaluator of learning-to-rank metrics for the given scores.
pub(super) fn query_evaluator(scorer: EvaluationScorer, metrics: &[&'static MetricDefinition]) -> QueryMetrics {
    let as_query_metric = |metric: &&MetricDefinition| {
        if let MetricComputation::Queries(query) = metric.computation { Some((metric.name, query)) } else { None }
    };
    let (metrics, splits) = (metrics.iter().filter_map(as_query_metric).collect(), scorer.splits);
    QueryMetrics { scores: Box::new(move |shard: &EncodedShard| scorer.compute_cached_scores(shard, 0).scores), metrics, splits }
}
