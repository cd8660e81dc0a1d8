//! Assembly of the job result, to which each phase adds its part.

use std::collections::BTreeMap;

use sheaf_data_shards::Dataset;
use sheaf_job_spec::checks::outcome::CheckOutcome;
use sheaf_job_spec::{CheckSeverity, Job};
use sheaf_learn::algorithms::glm::summary_table::RegressionSummary;
use sheaf_learn::metrics::MetricsOutput;
use sheaf_learn_core::shard::DataSplit;
use sheaf_learn_statistics::moments::ColumnMoments;
use sheaf_learn_statistics::profile::{ColumnProfile, ProfileOutput};
use sheaf_model_registry::job_result::{
    DecisionRule, FeatureRanking, ForecastSummary, JobResult, LimitResult, ModelExplanation, ModelIdentity, NullableField,
    PREPARED_ROWS, PredictionIntervalSummary, PromotionResult, ResultState, SeenRows, TrainingRecipe, TrainingSummary,
    TuningSummary,
};

use crate::driver::folds::{self, FoldResults};
use crate::driver::model_analysis::ModelAnalysis;
use crate::driver::{JobDriver, timing_report};

/// The parts from which the job result is assembled.
#[derive(Default)]
pub struct JobReportBuilder {
    pub(super) data_fingerprint: String,
    /// The number of prepared rows.
    pub(super) rows: u64,
    /// Whether the rows were only written, so that they have no profile and are all in the training split.
    pub(super) is_write_only: bool,
    /// The outcomes of the checks.
    pub checks: Vec<CheckOutcome>,
    pub(super) profile: ProfileOutput,
    pub(super) training: Option<TrainingSummary>,
    pub(super) regression_summary: Option<RegressionSummary>,
    /// The metrics of each data split, if the model was evaluated.
    pub metrics: Option<MetricsOutput>,
    /// The cross-validation results.
    pub folds: Option<FoldResults>,
    pub analysis: ModelAnalysis,
    /// The outcomes of the thresholds in `evaluate.limits`.
    pub threshold_results: Vec<LimitResult>,
    pub(super) forecast: Option<ForecastSummary>,
    pub(super) tune: Option<TuningSummary>,
    pub(super) recipe: Option<TrainingRecipe>,
    pub(super) decision: Option<DecisionRule>,
    pub(super) prediction_intervals: Option<PredictionIntervalSummary>,
    pub(super) overlap: Option<Vec<SeenRows>>,
    pub(super) explanation: Option<ModelExplanation>,
    pub(super) features: Option<FeatureRanking>,
    pub(super) promotion: Option<PromotionResult>,
    /// The hash of the model artifact.
    pub(super) sha256: String,
    /// The model: `{name, version, sha256}`.
    pub model: Option<ModelIdentity>,
    /// The locations of the outputs that were written.
    pub outputs: Vec<String>,
}

impl JobReportBuilder {
    /// Creates an empty report for a prepared dataset.
    pub fn new(dataset: &Dataset) -> Self {
        Self { data_fingerprint: dataset.fingerprint(), rows: dataset.rows(), ..Self::default() }
    }

    /// Returns the number of rows per data split. Counts from evaluation take precedence over those from profiling.
    pub(super) fn split_row_counts(&self) -> BTreeMap<String, u64> {
        if self.is_write_only {
            return BTreeMap::from([(DataSplit::Train.name().to_owned(), self.rows)]);
        }
        let row_count = |columns: &Vec<ColumnMoments>| columns.first().map_or(0, |column| column.rows);
        let profile_counts = self.profile.moments.splits.iter().map(|(split, columns)| (split.clone(), row_count(columns)));
        let evaluation_counts = self.metrics.iter().flat_map(|metrics| metrics.rows.clone());
        profile_counts.chain(evaluation_counts).collect()
    }

    /// Takes the profiles of the prepared columns and, if the model was evaluated, of its predictions.
    pub(super) fn take_profile(&mut self) -> (Vec<ColumnProfile>, Option<Vec<ColumnProfile>>) {
        let predictions = self.metrics.as_mut().and_then(|metrics| metrics.predictions.take());
        (std::mem::take(&mut self.profile.columns), predictions)
    }

    /// Builds the job result.
    pub fn build_result(&self, driver: &JobDriver, job: &Job, state: ResultState) -> JobResult {
        let metrics = self.metrics.as_ref();
        let mut rows = BTreeMap::from([(PREPARED_ROWS.to_owned(), self.rows)]);
        rows.extend(self.split_row_counts());
        let has_classes = |metrics: &&MetricsOutput| !metrics.classes.is_empty() || !metrics.confusion.is_empty();
        let mut result = JobResult {
            job: NullableField::Present(driver.job.0.clone()),
            name: Some(job.name.clone()),
            state: Some(state),
            params: Some(job.params.clone()),
            trigger: driver.cause.clone(),
            model: self.model.clone().into(),
            data: Some(self.data_fingerprint.clone()),
            table_versions: job.list_table_versions(),
            rows: Some(rows),
            recipe: self.recipe.clone(),
            checks: Some(self.checks.clone()),
            training: self.training.clone().into(),
            summary: self.regression_summary.clone(),
            forecast: self.forecast.clone(),
            tune: self.tune.clone(),
            decision: self.decision.clone(),
            overlap: self.overlap.clone(),
            prediction_intervals: self.prediction_intervals.clone(),
            metrics: Some(metrics.map(|metrics| metrics.splits.clone()).unwrap_or_default()),
            undefined: metrics.map(|metrics| metrics.undefined.clone()).into(),
            classes: metrics.map(|metrics| metrics.classes.clone()).unwrap_or_default(),
            confusion: metrics.filter(has_classes).map(|metrics| metrics.confusion.clone()),
            curves: metrics.map(|metrics| metrics.curves.clone()).unwrap_or_default(),
            slices: Some(BTreeMap::new()),
            limits: Some(self.threshold_results.clone()),
            features: self.features.clone(),
            explanation: self.explanation.clone(),
            promotion: self.promotion.clone(),
            outputs: Some(self.outputs.clone()),
            phases: Some(timing_report::list_phases(&driver.phase_seconds)),
            work: Some(timing_report::summarize_timings(&driver.timings)),
            query_stages: driver.context.feeds.timelines.list_query_stages(&driver.job),
            extracts: driver.extracts.clone(),
            warnings: Some(driver.warnings.clone()),
            ..JobResult::default()
        };
        self.analysis.add_to_result(job, &mut result);
        self.folds.iter().for_each(|folds| folds::add_to_result(folds, &mut result));
        result
    }
}

/// Returns a message that lists the failed checks with severity `fail`, if there are any.
pub fn describe_failed_checks(outcomes: &[CheckOutcome]) -> Option<String> {
    let failures: Vec<String> = outcomes
        .iter()
        .filter(|o| !o.passed && o.severity == CheckSeverity::Fail)
        .map(|o| format!("check `{}` failed: {}", o.name, o.message))
        .collect();
    (!failures.is_empty()).then(|| failures.join("\n"))
}
