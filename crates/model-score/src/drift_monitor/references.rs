//! Drift references: the distributions that a monitor compares with, and the differences from them that are not drift.
//!
//! Each monitored column has one reference, from which its metrics are computed. Some have a *second reference*, which only
//! decides whether a violated threshold raises an alarm. See `docs/decisions/0068-unseen-rows.md`.

use sheaf_data_features::features::FeatureOp;
use sheaf_data_features::pipeline::artifact::ModelArtifact;
use sheaf_job_spec::forecast::{COLUMN_PREFIX, ForecastSpec};
use sheaf_job_spec::{MonitorSpec, MonitorThreshold};
use sheaf_learn_statistics::drift::{DriftComparison, DriftMetric, DriftReference, DriftSpec};
use sheaf_learn_statistics::profile::ColumnProfile;
use sheaf_model_registry::models::ModelRecord;
use sheaf_model_registry::profile::TrainingProfile;
use sheaf_model_spec::task::PredictionTask;

/// A linear model with at least this many rows per coefficient predicts its training rows like new ones.
const MIN_ROWS_PER_COEFFICIENT: u64 = 20;
/// The fraction of a forecast's rows that must be unlike any earlier period for an alarm.
const MAX_UNPRECEDENTED: f64 = 0.2;

/// Returns whether columns of this type are checked for drift. Dates and timestamps are not, since they always advance.
pub fn is_monitored_type(type_name: &str) -> bool {
    !["date", "timestamp", "list", "vector"].iter().any(|prefix| type_name.starts_with(prefix))
}

/// The origin of a monitor's references.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReferenceKind {
    /// Predictions are compared with those for held-out rows. Those for the training rows are their second reference.
    HeldOut,
    /// There are only predictions for the training rows.
    InSample { may_memorize: bool },
    /// The rows are one horizon of a forecast. The second reference of each column is its range over the whole history.
    Forecast,
}

/// The references of a model.
pub(super) struct ModelReferences {
    pub kind: ReferenceKind,
    /// The references of the inputs and of the outputs, each followed by their second references.
    pub spec: DriftSpec,
    /// The numbers of monitored inputs and outputs.
    pub column_counts: [usize; 2],
}

impl ModelReferences {
    pub fn new(record: &ModelRecord, artifact: &ModelArtifact, profile: &TrainingProfile, monitor: &MonitorSpec) -> Self {
        let forecast = record.job.forecast.as_deref();
        let is_monitored_input = |column: &&ColumnProfile| {
            forecast.is_none_or(|forecast| is_monitored_in_forecast(forecast, &column.name, profile, monitor))
                && artifact.pipeline.inputs.iter().any(|(name, type_name)| *name == column.name && is_monitored_type(type_name))
        };
        let to_reference =
            |column: &ColumnProfile| DriftReference::from_profile(column, record.job.columns.categorical.contains(&column.name));
        let mut inputs: Vec<DriftReference> = profile.columns.iter().filter(is_monitored_input).map(to_reference).collect();
        let mut outputs: Vec<DriftReference> = profile.held_out_predictions.iter().map(to_reference).collect();
        let held_out_count = outputs.len();
        outputs.extend(profile.predictions.iter().map(to_reference));
        let column_counts = [inputs.len(), if held_out_count > 0 { held_out_count } else { outputs.len() }];

        let kind = if let Some(forecast) = forecast {
            // Before version 0.6, only the training period was profiled, so later periods need a margin.
            let (history, margin) = if profile.series.is_empty() { (&profile.columns, 1.0) } else { (&profile.series, 0.0) };
            let input_history = history.iter().filter(|column| inputs.iter().any(|input| input.name == column.name));
            let ranges = input_history.filter(|column| column.numbers.is_some() || !profile.series.is_empty());
            let ranges: Vec<DriftReference> = ranges.map(|column| DriftReference::from_range(column, margin)).collect();
            inputs.extend(ranges);
            // A forecast may follow a trend beyond the past values of the target.
            let target = history.iter().find(|column| column.name == forecast.target);
            let target_range = target.map(|target| DriftReference::from_range(target, margin + 1.0));
            outputs.extend(target_range.map(|range| DriftReference { name: "prediction".to_owned(), ..range }));
            ReferenceKind::Forecast
        } else if held_out_count > 0 {
            ReferenceKind::HeldOut
        } else {
            ReferenceKind::InSample { may_memorize: may_memorize(record, artifact) }
        };
        Self { kind, spec: DriftSpec { inputs, outputs, slices: monitor.group_columns() }, column_counts }
    }
}

/// Returns whether a column is the user's, or is a generated one that a threshold names.
fn is_monitored_in_forecast(forecast: &ForecastSpec, name: &String, profile: &TrainingProfile, monitor: &MonitorSpec) -> bool {
    let is_generated = name.starts_with(COLUMN_PREFIX)
        && !forecast.known.contains(name)
        && profile.series.iter().all(|column| column.name != *name);
    // The calendar's features advance like dates.
    !is_generated
        || (!forecast.is_calendar_column(name) && monitor.drift.iter().any(|threshold| threshold.columns.contains(name)))
}

/// Returns whether the predictions for the training rows may be distributed differently from those for new rows.
fn may_memorize(record: &ModelRecord, artifact: &ModelArtifact) -> bool {
    // These models are not fitted to single rows, and only their predictions show drift.
    if matches!(artifact.model.task(), PredictionTask::Topics | PredictionTask::Patterns | PredictionTask::GraphCluster) {
        return false;
    }
    let rows = record.result.row_count("train").unwrap_or_default();
    let is_small_linear_model =
        record.coefficients.as_ref().is_some_and(|coefficients| coefficients.len() as u64 * MIN_ROWS_PER_COEFFICIENT <= rows);
    // A lookup may hold the targets or the counts of the training rows.
    let mut ops = artifact.pipeline.steps.iter().flat_map(|step| &step.ops);
    !is_small_linear_model || ops.any(|op| matches!(op, FeatureOp::CategoryLookup(_)))
}

/// One threshold on one column.
pub(super) struct ColumnCheck<'a> {
    pub threshold: &'a MonitorThreshold,
    pub metric: &'static DriftMetric,
    pub comparison: &'a DriftComparison<'a>,
    /// The comparison with the column's second reference.
    pub second: Option<&'a DriftComparison<'a>>,
    pub is_output: bool,
}

impl ColumnCheck<'_> {
    /// Returns the reason why a violation of the threshold is not drift, if there is one. `is_significant` tests a p-value.
    pub fn explain_violation(
        &self,
        kind: ReferenceKind,
        have_inputs_changed: bool,
        is_significant: impl Fn(f64) -> bool,
    ) -> Option<&'static str> {
        let is_distance = self.metric.p_value.is_some();
        match kind {
            ReferenceKind::HeldOut => {
                let training = self.second?;
                let is_allowed = (self.metric.compute)(training).is_some_and(|value| self.threshold.allows(value));
                let is_chance = self.metric.p_value.is_some_and(|compute_p_value| !is_significant(compute_p_value(training)));
                (is_allowed || is_chance).then_some("the predictions are like those for the training rows")
            }
            ReferenceKind::InSample { may_memorize } => {
                let has_predictions = self.is_output && self.comparison.current.total() > 0;
                (may_memorize && has_predictions && is_distance && !have_inputs_changed).then_some(
                    "no monitored input has changed, and a model may predict its training rows differently from new ones",
                )
            }
            ReferenceKind::Forecast => {
                // A column that is often missing, such as the name of an event, may be missing throughout a horizon.
                let [usual_nulls, nulls] = self.comparison.null_fractions();
                let is_unprecedented = nulls > 2.0 * usual_nulls + MAX_UNPRECEDENTED
                    || self.second.is_some_and(|range| range.fraction_out_of_range() > MAX_UNPRECEDENTED);
                (is_distance && self.threshold.columns.is_empty() && !is_unprecedented)
                    .then_some("one horizon is not a sample of the history, and its values are within the history's range")
            }
        }
    }
}
