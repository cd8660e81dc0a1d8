//! The forecast summary of a job result, with the points from which the report plots a few series.
//!
//! The points are computed like sliced metrics, with one slice for each series and time.

use std::collections::BTreeMap;

use sheaf_data_features::custom_metrics::CustomMetricPlan;
use sheaf_data_features::encoding::{AuxiliaryColumn, EncodingSpec};
use sheaf_data_features::split::SplitRule;
use sheaf_data_features::statistics::forecast::first_values_request;
use sheaf_errors::ExecutionError;
use sheaf_forecast::ExampleSelection;
use sheaf_job_spec::forecast::{ForecastSpec, ORIGIN_COLUMN, SERIES_COLUMN};
use sheaf_job_spec::{Job, SplitSpec};
use sheaf_learn::metrics::model_assessment::{AssessmentResult, CaseMetrics};
use sheaf_learn_core::shard::DataSplit;
use sheaf_learn_statistics::examples::ExamplesOutput;
use sheaf_model_registry::job_result::{ForecastSummary, SampleSeries};
use sheaf_model_spec::task::PredictionTask;
use sheaf_table_spec::{JobParam, SqlDialect};

use super::JobDriver;
use super::evaluation_requests::{EvaluatedModel, EvaluationData};
use super::stage_runner::StageRunner;

const SAMPLE_SERIES: usize = 5;
/// The number of steps that are plotted, after twice as many periods of history.
const MAX_STEPS: usize = 100;

/// Returns the summary, if the job is a forecast.
pub(super) async fn run(
    driver: &mut JobDriver,
    job: &Job,
    data: &EvaluationData<'_>,
    model: EvaluatedModel<'_>,
) -> Result<Option<ForecastSummary>, ExecutionError> {
    let Some(forecast) = &job.forecast else { return Ok(None) };
    let settings = &forecast.examples;
    let frequency = settings.frequency.ok_or_else(|| ExecutionError::internal("the forecast has no frequency"))?;
    let seasons = settings.seasons_at(frequency);
    let summary = ForecastSummary {
        horizon: settings.horizon,
        frequency: settings.describe_frequency(frequency),
        seasons,
        samples: Vec::new(),
    };
    let ExampleSelection::History { cutoffs, .. } = &settings.selection else { return Ok(Some(summary)) };
    // A search that has refitted on the validation period leaves no forecasts to plot, unless there is a test period.
    let holds_out_rows = matches!(&job.split, Some(SplitSpec::Time(split)) if split.test.is_some() || split.validation.is_some());
    let Some(cutoff) = cutoffs.last().filter(|_| holds_out_rows) else { return Ok(Some(summary)) };
    if let Some(summary) = driver.enter_phase::<ForecastSummary>("sample series", "").await? {
        return Ok(Some(summary));
    }
    let time = SqlDialect::Sheaf.quote(&forecast.time);
    let start_seconds = (cutoff + 999_999).div_euclid(1_000_000);
    let position = format!("(CAST(to_unixtime({time}) - ({start_seconds}) AS DOUBLE) / {})", frequency.seconds());
    let mut runner = StageRunner::single(driver, data.dataset);
    let samples = sample_series(&mut runner, forecast, data, model, &position, start_seconds).await?;
    let timings = runner.timings;
    driver.record_runner_timings(timings);
    let summary = ForecastSummary { samples, ..summary };
    driver.finish_phase(&summary).await?;
    Ok(Some(summary))
}

/// `position` is the SQL for a row's number of periods since the start of the held-out rows.
async fn sample_series(
    runner: &mut StageRunner<'_>,
    forecast: &ForecastSpec,
    data: &EvaluationData<'_>,
    model: EvaluatedModel<'_>,
    position: &str,
    start_seconds: i64,
) -> Result<Vec<SampleSeries>, ExecutionError> {
    // Rows are stored in the order of a hash, so the first ones belong to random series.
    let request = first_values_request(&data.plan.schema, &[SERIES_COLUMN], Some(format!("{position} >= 0")), SAMPLE_SERIES);
    let columns = request.encoding.columns.clone();
    let names: ExamplesOutput = runner.compute(request).await?;
    let mut params = BTreeMap::new();
    let mut is_sampled = "false".to_owned();
    for (index, name) in names.rows.iter().flatten().flatten().enumerate() {
        params.insert(format!("series{index}"), JobParam::Text(String::from_utf8_lossy(&name.0).into_owned()));
        is_sampled += &format!(" OR {SERIES_COLUMN} = $series{index}");
    }
    let steps = forecast.examples.horizon.min(MAX_STEPS);
    // Of the rolling origins, only the first is plotted.
    let has_early_origin = format!("to_unixtime({ORIGIN_COLUMN}) < ({start_seconds})");
    let filter = Some(format!("({is_sampled}) AND {has_early_origin} AND {position} >= -2 * {steps} AND {position} < {steps}"));
    let encoding = EncodingSpec { columns, filter, params, split: SplitRule::None, ..model.encoding.clone() };

    let mut job = Job::named("");
    job.columns.target = Some(forecast.target.clone());
    let values = [("position", position), ("actual", "target"), ("forecast", "prediction"), ("naive", "forecast_naive")];
    job.evaluate.custom_metrics = values.map(|(name, sql)| (name.to_owned(), format!("max({sql})"))).into();
    let metrics = CustomMetricPlan::plan(&job, &data.plan.schema, PredictionTask::Regression)?;
    let mut request = EvaluatedModel { encoding: &encoding, ..model }.assessment_request(DataSplit::Train, Vec::new(), &metrics);
    let slicing = [SERIES_COLUMN, forecast.time.as_str()]
        .map(|name| request.encoding.add_auxiliary(AuxiliaryColumn::Text(name.to_owned())));
    request.assessment.slices.push(slicing.to_vec());
    let result: AssessmentResult = runner.compute(request.into_fit_request()).await?;

    let mut points: BTreeMap<String, Vec<(f64, CaseMetrics)>> = BTreeMap::new();
    for (values, metrics) in result.slices.into_iter().flatten() {
        let point = metrics.value("position").map(|position| (position, metrics));
        points.entry(values[0].clone().unwrap_or_default()).or_default().extend(point);
    }
    Ok(points.into_iter().map(|(name, points)| to_sample(name, points)).collect())
}

fn to_sample(name: String, mut points: Vec<(f64, CaseMetrics)>) -> SampleSeries {
    points.sort_by(|a, b| a.0.total_cmp(&b.0));
    let past = points.partition_point(|(position, _)| *position < 0.0);
    let origin = points[..past].last().map_or(0.0, |(position, _)| *position);
    let line = |name: &str, start: usize| -> Vec<(f64, f64)> {
        points[start..].iter().filter_map(|(position, values)| Some(((position - origin).round(), values.value(name)?))).collect()
    };
    SampleSeries { name, actual: line("actual", 0), forecast: line("forecast", past), naive: line("naive", past) }
}
