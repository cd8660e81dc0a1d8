//! Drift and fairness monitoring of the rows that a model scores in production.
//!
//! The model's training profile determines the bins into which scored rows are counted. The counts are then turned into
//! a [`MonitoringObservation`], which holds the metrics (in its field `figures`) and the results of checking them
//! against their thresholds (in `limits`). A *slice* is the set of rows that have one value in a grouping column, such
//! as `channel=web`.

use std::collections::BTreeMap;
use std::sync::Arc;

use sheaf_dataflow::artifact::ModelArtifact;
use sheaf_errors::suggest::suggest_name;
use sheaf_errors::{ExecutionError, JobError};
use sheaf_job::{LABEL_FREE_FAIRNESS_METRICS, MonitorSpec, MonitorThreshold};
use sheaf_learn::metrics::fairness::{FairnessGroups, GroupMetrics};
use sheaf_model_spec::task::PredictionTask;
use sheaf_registry::job_result::{JobResult, ResultState};
use sheaf_registry::models::{ModelRecord, ModelRegistry, model_name};
use sheaf_registry::observation::{MonitoringObservation, ObservationLog, ThresholdCheck};
use sheaf_registry::profile::TrainingProfile;
use sheaf_requests::job_request::PredictRequest;
use sheaf_statistics::drift::{
    DRIFT_METRICS, DriftComparison, DriftCounts, DriftReference, DriftSpec, MAX_DRIFT_SLICES, SlicePredictions, find_drift_metric,
};
use sheaf_statistics::profile::ColumnProfile;

/// Monitors one version of a model.
pub struct DriftMonitor {
    /// The columns and slices to count.
    pub drift_spec: Arc<DriftSpec>,
    /// The thresholds.
    pub spec: MonitorSpec,
    /// The model, as an immutable reference.
    model: String,
    task: PredictionTask,
    /// Whether the positive class is the favorable outcome in fairness metrics.
    favors_positive: bool,
}

impl DriftMonitor {
    /// Creates a monitor for the model of `record`, using the given `monitor` section or the default thresholds.
    ///
    /// # Errors
    /// Returns an error if the model has no training profile, or if a threshold names an unknown column or class.
    pub async fn open(
        registry: &ModelRegistry,
        record: &ModelRecord,
        artifact: &ModelArtifact,
        monitor: Option<&MonitorSpec>,
    ) -> Result<Self, ExecutionError> {
        let model = record.pinned_reference();
        let profile = record.training_profile.as_ref().ok_or_else(|| {
            let error = JobError::at("monitor", format!("{model} has no profile of its training data"));
            error.hint(
                "it was imported or trained by version 0.1; train it again, or evaluate it with `sheaf models compare`, \
                 which works for any model",
            )
        })?;
        let profile = TrainingProfile::load(&registry.documents(), profile).await?;
        let monitor = monitor.cloned().unwrap_or_default().with_default_thresholds();
        let is_monitored_input = |column: &&ColumnProfile| {
            // The calendar's features advance like dates.
            !record.job.forecast.as_ref().is_some_and(|forecast| forecast.is_calendar_column(&column.name))
                && artifact.pipeline.inputs.iter().any(|(name, type_name)| *name == column.name && is_monitored_type(type_name))
        };
        let reference =
            |column: &ColumnProfile| DriftReference::from_profile(column, record.job.columns.categorical.contains(&column.name));
        let drift_spec = DriftSpec {
            inputs: profile.columns.iter().filter(is_monitored_input).map(reference).collect(),
            outputs: profile.predictions.iter().map(reference).collect(),
            slices: monitor.group_columns(),
        };
        check_columns_monitored("monitor.drift", &monitor.drift, &drift_spec.inputs)?;
        check_columns_monitored("monitor.prediction", &monitor.prediction, &drift_spec.outputs)?;
        let favors_positive = monitor
            .favorable
            .as_ref()
            .map_or(Ok(true), |class| is_positive_class("monitor.favorable", class, &artifact.pipeline.schema.classes))?;
        Ok(Self { drift_spec: Arc::new(drift_spec), spec: monitor, model, task: artifact.model.task(), favors_positive })
    }

    /// Creates the monitor for a prediction request, or returns `None` if its rows are not monitored.
    pub async fn for_request(
        registry: &ModelRegistry,
        request: &PredictRequest,
        artifact: &ModelArtifact,
    ) -> Result<Option<Self>, ExecutionError> {
        let Some(model) = &request.monitored_model else { return Ok(None) };
        Self::open(registry, &registry.resolve(model).await?, artifact, request.job.monitor.as_deref()).await.map(Some)
    }

    /// Computes the metrics of `counts` and checks them against the thresholds. `id` uniquely identifies the
    /// observation, and `source` names what scored the rows.
    pub fn observe(&self, counts: &DriftCounts, id: &str, source: &str, now_ns: i64) -> MonitoringObservation {
        let (model, at) = (self.model.clone(), sheaf_storage::timestamp::format_rfc3339(now_ns));
        let mut observation = MonitoringObservation {
            id: id.to_owned(),
            model,
            at,
            source: source.to_owned(),
            rows: counts.rows,
            ..MonitoringObservation::default()
        };
        // Compute every drift metric for every monitored input and output column.
        let comparisons: Vec<DriftComparison<'_>> = self
            .drift_spec
            .columns()
            .zip(&counts.columns)
            .map(|(reference, current)| DriftComparison { reference, current, rows: counts.rows })
            .collect();
        for comparison in &comparisons {
            let metrics = DRIFT_METRICS.iter().filter_map(|metric| {
                Some((metric.name.to_owned(), (metric.compute)(comparison).filter(|value| value.is_finite())?))
            });
            observation.figures.insert(comparison.reference.name.clone(), metrics.collect());
        }
        let (inputs, outputs) = comparisons.split_at(self.drift_spec.inputs.len());
        self.spec.drift.iter().for_each(|threshold| check_threshold(threshold, inputs, &mut observation));
        self.spec.prediction.iter().for_each(|threshold| check_threshold(threshold, outputs, &mut observation));
        // Apply the Bonferroni correction, so that the overall false alarm rate stays within `rate`. A rate of 1
        // disables the significance test.
        let (test_count, rate) =
            (observation.limits.iter().filter(|check| check.p_value.is_some()).count(), self.spec.alarm_rate());
        for check in observation.limits.iter_mut().filter(|check| !check.passed && rate < 1.0) {
            check.passed = check.p_value.is_some_and(|p| p * test_count as f64 > rate);
            observation.notes.extend(
                check.passed.then(|| format!("{check}; this is not statistically significant with {} rows", counts.rows)),
            );
        }
        // Compute the metrics of each slice.
        for column in &self.drift_spec.slices {
            match counts.slices.get(column) {
                None => observation.notes.push(format!("no slices by `{column}`: the rows have no values for it")),
                Some(slices) if slices.len() > MAX_DRIFT_SLICES => {
                    observation.notes.push(format!("no slices by `{column}`: it has more than {MAX_DRIFT_SLICES} values"))
                }
                Some(slices) => self.observe_slices(column, slices, &mut observation),
            }
        }
        // With too few rows, report the metrics but discard the threshold checks.
        if counts.rows < self.spec.effective_min_rows() {
            (observation.limits, observation.notes) = (
                Vec::new(),
                vec![format!(
                    "thresholds are not checked for only {} rows: `min_rows` is {}",
                    counts.rows,
                    self.spec.effective_min_rows()
                )],
            );
        }
        observation
    }

    /// Adds the per-slice metrics of `column` to the observation, and checks the fairness thresholds.
    fn observe_slices(
        &self,
        column: &String,
        slices: &BTreeMap<String, SlicePredictions>,
        observation: &mut MonitoringObservation,
    ) {
        let mut groups = Vec::new();
        for (value, slice) in slices {
            let (rows, metrics) = (slice.rows as f64, observation.figures.entry(format!("{column}={value}")).or_default());
            metrics.insert("share".into(), rows / observation.rows as f64);
            metrics.extend(self.task.info().score_column.map(|_| ("mean_score".into(), slice.sum / rows)));
            // Only groups with at least `min_rows` rows are compared for fairness.
            if self.task == PredictionTask::Binary {
                let (name, rate) = ("selection_rate".to_owned(), slice.predicted_positive as f64 / rows);
                metrics.insert(name.clone(), rate);
                groups.extend((slice.rows >= self.spec.effective_min_rows()).then(|| GroupMetrics::from([(name, Some(rate))])));
            }
        }
        let disparities =
            FairnessGroups { metrics: groups.iter().collect(), favors_positive: self.favors_positive }.disparities();
        for threshold in self
            .spec
            .fairness
            .iter()
            .filter(|threshold| threshold.covers(column) && LABEL_FREE_FAIRNESS_METRICS.contains(&threshold.metric.as_str()))
        {
            let name = format!("{}[{column}]", threshold.metric);
            match disparities.get(&threshold.metric).copied().flatten() {
                None => observation.notes.push(format!(
                    "{name} is not checked: fewer than two groups have `min_rows` rows, or no row has the favorable outcome"
                )),
                Some(value) => {
                    observation.figures.entry(column.clone()).or_default().insert(threshold.metric.clone(), value);
                    observation.limits.push(evaluate_threshold(name, threshold, Some(value)));
                }
            }
        }
    }
}

/// Returns whether columns of this type are checked for drift. Dates and timestamps are not, since they always advance.
pub fn is_monitored_type(type_name: &str) -> bool {
    !["date", "timestamp", "list", "vector"].iter().any(|prefix| type_name.starts_with(prefix))
}

/// Appends an observation to its model's history, and returns it as stored.
pub async fn store_observation(
    registry: &ModelRegistry,
    observation: MonitoringObservation,
) -> Result<MonitoringObservation, ExecutionError> {
    ObservationLog::for_model(registry.json_store(), model_name(&observation.model)).add(observation).await
}

/// Stores the observation, if any, and adds it to `result`. If thresholds are violated, marks the result as failed and
/// returns their description.
pub async fn report_observation(
    registry: &ModelRegistry,
    observation: Option<MonitoringObservation>,
    result: &mut JobResult,
) -> Result<Option<String>, ExecutionError> {
    let Some(observation) = observation else { return Ok(None) };
    let observation = store_observation(registry, observation).await?;
    let violations = observation.describe_violations();
    result.monitor = Some(observation);
    Ok(violations.inspect(|_| result.state = Some(ResultState::Failed)))
}

/// Returns whether `class`, given by name or as `true` or `false`, is the positive class of a binary model. Errors are
/// reported at the job file key `path`.
pub fn is_positive_class(path: &str, class: &str, classes: &[String]) -> Result<bool, JobError> {
    let is_positive_by_name = classes.iter().position(|class_name| class_name == class).map(|index| index == 1);
    is_positive_by_name.or(class.parse().ok()).ok_or_else(|| {
        JobError::at(path, format!("unknown class `{class}`")).hint(format!("the classes are `{}`", classes.join("` and `")))
    })
}

/// Checks that every column that `thresholds` name is in `columns`. Errors are reported at the job file key `path`.
fn check_columns_monitored(path: &str, thresholds: &[MonitorThreshold], columns: &[DriftReference]) -> Result<(), JobError> {
    let names = || columns.iter().map(|column| column.name.as_str());
    let unknown = thresholds
        .iter()
        .flat_map(|threshold| &threshold.columns)
        .find(|name| names().all(|monitored_name| monitored_name != *name));
    unknown.map_or(Ok(()), |name| {
        Err(JobError::at(path, format!("column `{name}` is not monitored")).hint(suggest_name(
            name,
            names(),
            "monitored columns:",
        )))
    })
}

fn evaluate_threshold(name: String, threshold: &MonitorThreshold, value: Option<f64>) -> ThresholdCheck {
    ThresholdCheck {
        name,
        value,
        min: threshold.min,
        max: threshold.max,
        p_value: None,
        passed: value.is_some_and(|value| threshold.allows(value)),
    }
}

/// Checks one threshold for every column to which its metric applies. A column that has lost all its values counts as a
/// violation.
fn check_threshold(threshold: &MonitorThreshold, comparisons: &[DriftComparison<'_>], observation: &mut MonitoringObservation) {
    let Some(metric) = find_drift_metric(&threshold.metric) else {
        return observation.notes.push(format!("unknown drift metric `{}`", threshold.metric));
    };
    let initial_check_count = observation.limits.len();
    for comparison in comparisons.iter().filter(|comparison| threshold.covers(&comparison.reference.name)) {
        let (name, value) = (
            format!("{}.{}", comparison.reference.name, metric.name),
            (metric.compute)(comparison).map(|value| value.clamp(f64::MIN, f64::MAX)),
        );
        let training_counts = &comparison.reference.distribution.counts;
        // The metric applies to the column if it has a value now, or has one when the training data is compared with
        // itself.
        if value.is_some()
            || (metric.compute)(&DriftComparison { current: training_counts, rows: training_counts.total(), ..*comparison })
                .is_some()
        {
            observation.limits.push(ThresholdCheck {
                p_value: metric.p_value.map(|compute_p_value| compute_p_value(comparison)),
                ..evaluate_threshold(name, threshold, value)
            });
        } else if !threshold.columns.is_empty() {
            observation.notes.push(format!("{name} is not checked: the metric does not apply to this column"));
        }
    }
    if observation.limits.len() == initial_check_count && threshold.columns.is_empty() {
        observation.notes.push(format!("`{}` is not checked: it applies to no column", metric.name));
    }
}
