//! Model analysis: custom metrics, sliced metrics, fairness, bootstrap confidence intervals, and comparison with
//! baseline models.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sheaf_dataflow::view::{AuxiliaryColumn, EncodingSpec};
use sheaf_job::{Job, JobError, MetricThreshold};
use sheaf_learn::metrics::MetricsOutput;
use sheaf_learn::metrics::assess::{AssessmentResult, CaseMetrics, SliceValues};
use sheaf_learn::metrics::fairness::{FairnessGroups, GroupMetrics, REQUIRED_GROUP_METRICS};
use sheaf_learn::metrics::intervals::{MetricDifference, percentile_interval};
use sheaf_learn::shard::DataSplit;
use sheaf_records::error::ExecutionError;
use sheaf_records::job_request::ModelId;
use sheaf_records::job_result::{BaselineComparison, ConfidenceIntervals, JobResult, SliceMetrics};

use super::JobDriver;
use super::evaluation_requests::{EvaluatedModel, EvaluationData};
use super::lane::StageLane;
use crate::validate::baseline;

/// The metrics of each slice, with the column values that define the slice.
pub type SlicedMetrics = Vec<(SliceValues, CaseMetrics)>;

/// The metrics of a model on one data split.
#[derive(Default, Serialize, Deserialize)]
pub struct SplitAnalysis {
    pub all: CaseMetrics,
    /// The sliced metrics, keyed by the comma-separated names of the slicing columns.
    pub slices: BTreeMap<String, SlicedMetrics>,
}

/// The results of a baseline model on the same rows.
#[derive(Serialize, Deserialize)]
pub struct BaselineAnalysis {
    pub model: ModelId,
    pub segments: BTreeMap<String, SplitAnalysis>,
    /// The job's metrics minus the baseline's. Present only if the job requests confidence intervals.
    pub differences: BTreeMap<String, MetricDifference>,
}

/// The results of the analysis.
#[derive(Default, Serialize, Deserialize)]
pub struct ModelAnalysis {
    pub segments: BTreeMap<String, SplitAnalysis>,
    /// The baselines, keyed by the name used in the job. A baseline that does not exist yet is omitted.
    pub baselines: BTreeMap<String, BaselineAnalysis>,
    favours_positive: bool,
    intervals: Option<ConfidenceIntervals>,
}

/// Returns whether the job's favorable class is the positive class. Fails if it is not one of `classes`.
pub fn is_favorable_class_positive(job: &Job, classes: &[String]) -> Result<bool, JobError> {
    let Some(fairness) = &job.evaluate.fairness else { return Ok(true) };
    sheaf_score::watcher::is_positive("evaluate.fairness.favorable", &fairness.favorable, classes)
}

/// Returns the last evaluated split in the order train, validation, test. It best indicates performance on new data.
pub fn last_evaluated_split(metrics: &MetricsOutput) -> Option<DataSplit> {
    DataSplit::ALL.into_iter().rfind(|segment| metrics.rows.contains_key(segment.name()))
}

/// Runs the analyses that the job requests, and adds the custom metrics to `metrics`.
pub async fn run(
    driver: &mut JobDriver,
    job: &Job,
    rows: &EvaluationData<'_>,
    subject: EvaluatedModel<'_>,
    metrics: &mut MetricsOutput,
) -> Result<ModelAnalysis, ExecutionError> {
    let Some(last) = last_evaluated_split(metrics).filter(|_| job.evaluate.needs_detailed_analysis()) else {
        return Ok(ModelAnalysis::default());
    };
    let analysis = match driver.enter_phase::<ModelAnalysis>("assess", "").await? {
        Some(analysis) => analysis,
        None => {
            let mut analyzer = ModelAnalyzer { lane: StageLane::single(driver, rows.dataset), job, rows, last_split: last };
            let analysis = analyzer.analyze(subject, metrics).await?;
            driver.record_lane_timings(analyzer.lane.timings);
            for name in job
                .evaluate
                .limits
                .iter()
                .flat_map(MetricThreshold::baselines)
                .map(|baseline| &baseline.model)
                .filter(|name| !analysis.baselines.contains_key(*name))
            {
                driver.warn(format!(
                    "baseline model {} does not exist yet; skipping the comparison with it",
                    baseline::reference(job, name)
                ));
            }
            driver.finish_phase(&analysis).await?;
            analysis
        }
    };
    for (segment, SplitAnalysis { all, .. }) in &analysis.segments {
        for name in job.evaluate.own.keys() {
            metrics.segments.entry(segment.clone()).or_default().insert(name.clone(), all.value(name));
            if let Some(why) = all.undefined.get(name) {
                metrics.undefined.entry(segment.clone()).or_default().insert(name.clone(), why.clone());
            }
        }
    }
    Ok(analysis)
}

struct ModelAnalyzer<'a> {
    lane: StageLane<'a>,
    job: &'a Job,
    rows: &'a EvaluationData<'a>,
    last_split: DataSplit,
}

impl ModelAnalyzer<'_> {
    async fn analyze(&mut self, subject: EvaluatedModel<'_>, metrics: &MetricsOutput) -> Result<ModelAnalysis, ExecutionError> {
        let (evaluate, last) = (&self.job.evaluate, self.last_split.name());
        let mut analysis = ModelAnalysis {
            favours_positive: is_favorable_class_positive(self.job, &subject.pipeline.schema.classes)?,
            ..ModelAnalysis::default()
        };
        let is_wanted = |segment: &DataSplit| {
            metrics.rows.contains_key(segment.name()) && (self.needs_full_analysis(*segment) || !evaluate.own.is_empty())
        };
        let mut segments: Vec<DataSplit> = DataSplit::ALL.into_iter().filter(is_wanted).collect();
        let bootstrap;
        (analysis.segments, bootstrap) = self.evaluate_splits(subject, &segments).await?;
        let model_metrics = &analysis.segments[last].all;
        if let Some(confidence) = evaluate.confidence {
            let bounds = |name: &String| {
                percentile_interval(&bootstrap.replicate_values(name), confidence.level).map(|intervals| intervals.map(Some))
            };
            analysis.intervals = Some(ConfidenceIntervals {
                segment: last.to_owned(),
                level: confidence.level,
                replicates: confidence.replicates,
                metrics: model_metrics.metrics.keys().map(|name| (name.clone(), bounds(name))).collect(),
            });
        }
        segments.retain(|segment| self.needs_full_analysis(*segment));
        for name in evaluate.baselines() {
            let context = &self.lane.driver.context;
            let Some((model, artifact)) = baseline::find(&context.registry, &context.documents, self.job, name).await? else {
                continue;
            };
            baseline::check_same_classes(&model, &artifact.pipeline.schema.classes, &subject.pipeline.schema.classes)?;
            let view =
                &EncodingSpec { target: subject.view.target.clone(), ..EncodingSpec::features(self.job, &artifact.pipeline) };
            let measured = self
                .evaluate_splits(EvaluatedModel { view, pipeline: &artifact.pipeline, model: &artifact.model }, &segments)
                .await;
            let (segments, baseline_bootstrap) = measured.map_err(|fault| fault.context(model.pinned_reference()))?;
            let paired_difference = |name: &String| {
                let (difference, level) =
                    (model_metrics.value(name)? - segments[last].all.value(name)?, evaluate.confidence?.level);
                Some((
                    name.clone(),
                    MetricDifference::paired(
                        difference,
                        &baseline_bootstrap.replicate_values(name),
                        &bootstrap.replicate_values(name),
                        level,
                    )?,
                ))
            };
            let differences = model_metrics.metrics.keys().filter_map(paired_difference).collect();
            analysis.baselines.insert(name.clone(), BaselineAnalysis { model, segments, differences });
        }
        Ok(analysis)
    }

    /// Returns whether a split needs more than custom metrics: it is the last split, or a threshold on it uses slices
    /// or a baseline.
    fn needs_full_analysis(&self, segment: DataSplit) -> bool {
        let mut limits = self.job.evaluate.limits.iter().filter(|limit| limit.segment == segment.name());
        segment == self.last_split || limits.any(|limit| !limit.slice.is_empty() || limit.baselines().next().is_some())
    }

    /// Evaluates a model on the given splits. Also returns the assessment of the last one, which holds the bootstrap
    /// replicates.
    async fn evaluate_splits(
        &mut self,
        subject: EvaluatedModel<'_>,
        segments: &[DataSplit],
    ) -> Result<(BTreeMap<String, SplitAnalysis>, AssessmentResult), ExecutionError> {
        let Job { evaluate, columns, seed, .. } = self.job;
        let names = evaluate.metric_names(subject.model.task());
        let names = evaluate.built_in_metrics(
            names.iter().map(String::as_str).chain(evaluate.fairness.iter().flat_map(|_| REQUIRED_GROUP_METRICS)),
        );
        let (mut by_split, mut assessed) = (BTreeMap::new(), AssessmentResult::default());
        for segment in segments {
            let (names, slicings) =
                if self.needs_full_analysis(*segment) { (names.clone(), evaluate.slice_columns()) } else { Default::default() };
            let mut request = subject.assessment_request(*segment, names, &self.rows.custom_metrics);
            for slicing in &slicings {
                request.assessment.slices.push(
                    slicing.iter().map(|column| request.view.add_auxiliary(AuxiliaryColumn::Text(column.clone()))).collect(),
                );
            }
            if let Some(confidence) = evaluate.confidence.filter(|_| *segment == self.last_split) {
                // Rows of the same query or group are correlated, so the bootstrap resamples them together.
                request.assessment.lots =
                    Some(request.view.add_auxiliary(AuxiliaryColumn::Lot(columns.query.clone().or(columns.group.clone()))));
                (request.assessment.seed, request.assessment.replicates) = (*seed, confidence.replicates);
            }
            assessed = self.lane.compute(request.into_fit_request()).await?;
            let slices = slicings.iter().map(|columns| columns.join(",")).zip(assessed.slices.drain(..)).collect();
            by_split.insert(segment.name().to_owned(), SplitAnalysis { all: assessed.models.swap_remove(0), slices });
        }
        Ok((by_split, assessed))
    }
}

impl ModelAnalysis {
    /// Returns the fairness metrics across the slices that have at least `min_rows` rows.
    pub fn disparities(&self, slices: &SlicedMetrics, min_rows: u64) -> GroupMetrics {
        let metrics =
            slices.iter().filter(|(_, measured)| measured.rows >= min_rows).map(|(_, measured)| &measured.metrics).collect();
        FairnessGroups { metrics, favors_positive: self.favours_positive }.disparities()
    }

    /// Adds the analysis to the job result.
    pub fn add_to_result(&self, job: &Job, result: &mut JobResult) {
        let fairness_slicings: Vec<String> =
            job.evaluate.fairness.iter().flat_map(|fairness| &fairness.columns).map(|columns| columns.join(",")).collect();
        for (segment, split_analysis) in &self.segments {
            for (name, slices) in &split_analysis.slices {
                let summarize = |(values, own): &(SliceValues, CaseMetrics)| SliceMetrics {
                    values: values.clone(),
                    rows: own.rows,
                    metrics: own.metrics.clone(),
                    undefined: own.undefined.clone(),
                };
                let slicings = result.slices.get_or_insert_default().entry(segment.clone()).or_default();
                slicings.insert(name.clone(), slices.iter().map(summarize).collect());
                if fairness_slicings.contains(name) {
                    result.fairness.entry(segment.clone()).or_default().insert(name.clone(), self.disparities(slices, 0));
                }
            }
        }
        result.intervals.clone_from(&self.intervals);
        for (name, BaselineAnalysis { model, segments, differences }) in &self.baselines {
            let comparison = BaselineComparison {
                model: model.pinned_reference(),
                sha256: model.sha256.clone(),
                metrics: segments
                    .iter()
                    .map(|(segment, split_analysis)| (segment.clone(), split_analysis.all.metrics.clone()))
                    .collect(),
                differences: differences.iter().map(|(metric, difference)| (metric.clone(), difference.into())).collect(),
            };
            result.baselines.insert(name.clone(), comparison);
        }
    }
}
