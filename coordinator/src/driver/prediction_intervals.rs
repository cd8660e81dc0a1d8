//! Conformal prediction intervals: fits the scale model and calibrates the quantile on separate held-out rows.
//!
//! With cross-validation, the first fold trains the scale model and the others are pooled for calibration. A validation
//! split is halved instead.

use serde::{Deserialize, Serialize};
use serde_json::json;
use sheaf_data_features::encoding::{AuxiliaryColumn, EncodingSpec};
use sheaf_data_features::pipeline::artifact::ModelArtifact;
use sheaf_errors::{ExecutionError, LearnError};
use sheaf_job_spec::forecast::COLUMN_PREFIX;
use sheaf_job_spec::{Job, SplitSpec};
use sheaf_learn::conformal::residuals::{HoldoutPart, ResidualSpec};
use sheaf_learn::conformal::scale::{self, ScaleSpec};
use sheaf_learn::conformal::scores::{self, ConformityScores, ScoreSpec};
use sheaf_learn::model::conformal::ConformalIntervals;
use sheaf_learn_core::shard::{DataSplit, EncodedSchema};
use sheaf_learn_trees::model::TreeModel;
use sheaf_model_interop::onnx;
use sheaf_model_registry::job_result::PredictionIntervalSummary;
use sheaf_numeric::partial::MergeablePartial as _;

use super::JobDriver;
use super::evaluation_requests::{EvaluationData, build_fit_request};
use super::folds::{FoldResults, HoldoutModels};
use super::holdout::HoldoutEvaluator;
use super::stage_runner::StageRunner;

const PHASE: &str = "fit intervals";
const MORE_ROWS_HINT: &str = "hold out more rows with `split.validation` or `split.folds`";
/// The errors of a series are correlated, so a forecast with fewer series needs all of them for calibration.
const MIN_ADAPTIVE_SERIES: u64 = 100;
/// The mean of a series is below its typical change if more than half of its values are zero.
const FLOOR_MARGIN: f64 = 1.0;
/// The error unit of a ratio is at least the baseline, which an ordinary forecast is close to.
const RATIO_FLOOR_MARGIN: f64 = 0.75;
/// The generated features on which the width of a forecast's intervals may depend.
const FORECAST_SCALE_INPUTS: [&str; 8] =
    ["lead", "age", "noise", "volatility", "smoothing_rate", "zero_fraction", "full_seasons", "known_effect"];

/// The journaled result of the phase.
#[derive(Serialize, Deserialize)]
struct FittedIntervals {
    intervals: ConformalIntervals,
    calibration_rows: u64,
}

/// Adds prediction intervals to the model if the job requests them, and returns their summary for the job result.
/// If the model was refitted on its validation rows, `backtested` is the one from before.
pub(super) async fn run(
    driver: &mut JobDriver,
    job: &Job,
    data: &EvaluationData<'_>,
    folds: Option<&FoldResults>,
    backtested: Option<&ModelArtifact>,
    artifact: &mut ModelArtifact,
) -> Result<Option<PredictionIntervalSummary>, ExecutionError> {
    let Some(level) = job.evaluate.prediction_intervals else { return Ok(None) };
    let fitted: Option<FittedIntervals> = match driver.enter_phase(PHASE, "").await? {
        Some(fitted) => fitted,
        None => {
            let models = HoldoutModels { folds, artifact: backtested.unwrap_or(&*artifact) };
            let runner = StageRunner::single(driver, data.dataset);
            let mut fitter = IntervalFitter { runner, job, level, models, final_schema: &artifact.pipeline.schema, key: None };
            let fitted = fitter.fit().await.map_err(|error| error.context("evaluate.prediction_intervals"))?;
            let timings = fitter.runner.timings;
            driver.record_runner_timings(timings);
            list_warnings(job, fitted.as_ref()).into_iter().for_each(|warning| driver.warn(warning));
            driver.finish_phase(&fitted).await?;
            fitted
        }
    };
    let Some(FittedIntervals { intervals, calibration_rows }) = fitted else { return Ok(None) };
    let split = folds.map_or(DataSplit::Validation.name(), FoldResults::split_name).to_owned();
    let summary = PredictionIntervalSummary { level, split, calibration_rows, adaptive: intervals.scale.is_some() };
    artifact.model = artifact.model.clone().with_intervals(intervals);
    let is_exported = job.publish.as_ref().is_some_and(|publish| !publish.export.is_empty());
    if is_exported && let Some(warning) = onnx::describe_omitted_outputs(&artifact.model) {
        driver.warn(warning);
    }
    Ok(Some(summary))
}

fn list_warnings(job: &Job, fitted: Option<&FittedIntervals>) -> Vec<String> {
    let Some(fitted) = fitted else {
        let advice = "add history, or lower `evaluate.prediction_intervals`";
        return vec![format!("forecast: the backtest has too few rows, so the model has no prediction intervals; {advice}")];
    };
    let mut warnings = Vec::new();
    // The intervals of a forecast always follow the scale of the series and the step.
    if job.forecast.is_none() && fitted.intervals.scale.is_none() && fitted.intervals.quantile > 0.0 {
        let rows = fitted.calibration_rows;
        warnings.push(format!(
            "the prediction intervals do not adapt to the row, because only {rows} rows are held out; {MORE_ROWS_HINT}"
        ));
    }
    if let Some(model) = job.warm_start() {
        warnings.push(format!("the prediction intervals are too narrow if {model} was trained on this job's validation rows"));
    }
    warnings
}

/// Runs the stages of the phase.
struct IntervalFitter<'a> {
    runner: StageRunner<'a>,
    job: &'a Job,
    level: f64,
    models: HoldoutModels<'a>,
    final_schema: &'a EncodedSchema,
    /// The column whose equal values stay in one half of a validation split.
    key: Option<String>,
}

impl IntervalFitter<'_> {
    /// Returns `None` if the validation period that a forecast has chosen by itself has too few rows.
    async fn fit(&mut self) -> Result<Option<FittedIntervals>, ExecutionError> {
        let method = self.job.forecast.as_ref().and_then(|forecast| forecast.examples.method);
        if method.is_none_or(|method| method.series >= MIN_ADAPTIVE_SERIES)
            && let Some(fitted) = self.fit_adaptive().await?
        {
            return Ok(Some(fitted));
        }
        let scores = self.pool_scores(0, HoldoutPart::All, None).await?;
        let fitted = self.calibrate(&scores, None);
        if method.is_some_and(|method| method.is_validation_automatic) {
            return Ok(fitted);
        }
        fitted.map(Some).ok_or_else(|| {
            let message =
                format!("{} held-out rows are too few for the level {}; lower it, or {MORE_ROWS_HINT}", scores.rows, self.level);
            ExecutionError::from(LearnError::Data(message))
        })
    }

    /// Fits intervals with a scale model. Returns `None` if there are too few rows, or if all residuals are 0.
    async fn fit_adaptive(&mut self) -> Result<Option<FittedIntervals>, ExecutionError> {
        let (scale_part, calibration_part, first_calibration_fold) = if self.models.count() > 1 {
            (HoldoutPart::All, HoldoutPart::All, 1)
        } else {
            self.choose_key().await?;
            (HoldoutPart::FirstHalf, HoldoutPart::SecondHalf, 0)
        };
        let unscaled = self.compute_scores(0, scale_part, None).await?;
        let Some(median) = unscaled.find_positive_median().filter(|_| unscaled.rows >= scale::MIN_ROWS) else { return Ok(None) };
        let (encoding, residuals) = self.describe_residuals(0, scale_part).await?;
        let params = json!(ScaleSpec { residuals, rows: unscaled.rows, median, ignored: self.list_ignored_inputs() });
        let trees: TreeModel = self.runner.compute(build_fit_request(PHASE, scale::NAME, encoding, params)).await?;
        let scores = self.pool_scores(first_calibration_fold, calibration_part, Some(&trees)).await?;
        Ok(self.calibrate(&scores, Some(trees)))
    }

    /// Returns the inputs of a forecast that are in the unit of a series, or from which trees could memorize a date.
    fn list_ignored_inputs(&self) -> Vec<String> {
        if self.job.forecast.as_ref().is_none_or(|forecast| forecast.examples.method.is_none()) {
            return Vec::new();
        }
        // An ensemble appends the number of the member to each name.
        let is_allowed = |name: &str| FORECAST_SCALE_INPUTS.iter().any(|allowed| name.starts_with(allowed));
        let names = self.final_schema.features.iter().map(|feature| feature.name.as_str());
        let ignored = names.filter(|name| name.strip_prefix(COLUMN_PREFIX).is_some_and(|name| !is_allowed(name)));
        ignored.chain(["prediction"]).map(str::to_owned).collect()
    }

    /// Keeps the rows of a group or a point in time in one half, because their errors are correlated. If there are so few
    /// of those that one half would have less than a quarter of the rows, the rows are halved individually.
    async fn choose_key(&mut self) -> Result<(), ExecutionError> {
        self.key = match &self.job.split {
            // Both halves need every step of a forecast, so they get whole series.
            _ if self.job.forecast.is_some() => self.job.columns.group.clone(),
            Some(SplitSpec::Time(split)) => split.column.clone().or_else(|| self.job.columns.time.clone()),
            _ => self.job.fold_group().map(str::to_owned),
        };
        if self.key.is_some() {
            let first = self.compute_scores(0, HoldoutPart::FirstHalf, None).await?.rows;
            let second = self.compute_scores(0, HoldoutPart::SecondHalf, None).await?.rows;
            if 4 * first.min(second) < first + second {
                self.key = None;
            }
        }
        Ok(())
    }

    /// Returns the intervals that follow from the scores of the calibration rows, unless there are too few.
    fn calibrate(&self, scores: &ConformityScores, scale: Option<TreeModel>) -> Option<FittedIntervals> {
        let quantile = scores.find_quantile(self.level)?;
        let examples = self.job.forecast.as_ref().map(|forecast| &forecast.examples).filter(|examples| examples.method.is_some());
        let intervals = ConformalIntervals {
            level: self.level,
            scale,
            quantile,
            is_non_negative: !scores.has_negative_target,
            transform: self.job.columns.target_transform,
            floor_margin: examples.map(|examples| if examples.predicts_ratio { RATIO_FLOOR_MARGIN } else { FLOOR_MARGIN }),
        };
        Some(FittedIntervals { intervals, calibration_rows: scores.rows })
    }

    async fn pool_scores(
        &mut self,
        first_fold: usize,
        part: HoldoutPart,
        scale: Option<&TreeModel>,
    ) -> Result<ConformityScores, ExecutionError> {
        let mut pooled = ConformityScores::default();
        for fold in first_fold..self.models.count() {
            pooled.merge(self.compute_scores(fold, part, scale).await?);
        }
        Ok(pooled)
    }

    async fn compute_scores(
        &mut self,
        fold: usize,
        part: HoldoutPart,
        scale: Option<&TreeModel>,
    ) -> Result<ConformityScores, ExecutionError> {
        let (encoding, residuals) = self.describe_residuals(fold, part).await?;
        let params = json!(ScoreSpec { residuals, scale: scale.cloned() });
        self.runner.compute(build_fit_request(PHASE, scores::NAME, encoding, params)).await
    }

    async fn describe_residuals(&self, fold: usize, part: HoldoutPart) -> Result<(EncodingSpec, ResidualSpec), ExecutionError> {
        let (pipeline, mut model) = self.models.load(self.runner.driver, fold).await?;
        model.pack();
        let mut encoding = HoldoutEvaluator::new(self.job, fold as u32).encoding(&pipeline);
        encoding.add_auxiliary(AuxiliaryColumn::SamplingKey(self.key.clone()));
        let final_schema = self.final_schema.clone();
        let transform = self.job.columns.target_transform;
        Ok((encoding, ResidualSpec { model, final_schema, part, seed: self.job.seed, transform }))
    }
}
