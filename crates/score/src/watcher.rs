//! Drift and fairness monitoring.
//!
//! The model's training profile determines the bins into which scored rows are counted. The counts are then turned into
//! an observation: metrics, checked against their thresholds.

use std::collections::BTreeMap;
use std::sync::Arc;

use sheaf_job::features::frame::suggest_name;
use sheaf_job::{JobError, LABEL_FREE_FAIRNESS_METRICS, MonitorSpec, MonitorThreshold};
use sheaf_learn::drift::{
    DRIFT_METRICS, DriftComparison, DriftCounts, DriftReference, DriftSpec, MAX_DRIFT_SLICES, SlicePredictions, find_drift_metric,
};
use sheaf_learn::metrics::fairness::{FairnessGroups, GroupMetrics};
use sheaf_learn::model::PredictionTask;
use sheaf_learn::statistics::profile::ColumnProfile;
use sheaf_records::artifact::ModelArtifact;
use sheaf_records::error::ExecutionError;
use sheaf_records::job_request::PredictRequest;
use sheaf_records::job_result::{JobResult, ResultState};
use sheaf_records::observation::{MonitoringObservation, ObservationLog, ThresholdCheck};
use sheaf_records::profile::TrainingProfile;
use sheaf_records::registry::{ModelRecord, ModelRegistry, model_name};

/// Monitors one version of a model.
pub struct DriftMonitor {
    /// The columns and slices to count.
    pub watch: Arc<DriftSpec>,
    /// The thresholds.
    pub monitor: MonitorSpec,
    model: String,
    task: PredictionTask,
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
        let profile: TrainingProfile = registry.documents().get(profile).await?;
        let monitor = monitor.cloned().unwrap_or_default().with_default_thresholds();
        let is_read = |column: &&ColumnProfile| {
            artifact.pipeline.inputs.iter().any(|(name, kind)| *name == column.name && is_monitored_type(kind))
        };
        let reference =
            |column: &ColumnProfile| DriftReference::from_profile(column, record.job.columns.categorical.contains(&column.name));
        let watch = DriftSpec {
            inputs: profile.columns.iter().filter(is_read).map(reference).collect(),
            outputs: profile.predictions.iter().map(reference).collect(),
            slices: monitor.groups(),
        };
        check_columns_monitored("monitor.drift", &monitor.drift, &watch.inputs)?;
        check_columns_monitored("monitor.prediction", &monitor.prediction, &watch.outputs)?;
        let favours_positive = monitor
            .favorable
            .as_ref()
            .map_or(Ok(true), |class| is_positive("monitor.favorable", class, &artifact.pipeline.schema.classes))?;
        Ok(Self { watch: Arc::new(watch), monitor, model, task: artifact.model.task(), favors_positive: favours_positive })
    }

    /// Creates the monitor for a prediction request, or returns `None` if its rows are not monitored.
    pub async fn for_request(
        registry: &ModelRegistry,
        request: &PredictRequest,
        artifact: &ModelArtifact,
    ) -> Result<Option<Self>, ExecutionError> {
        let Some(model) = &request.watched else { return Ok(None) };
        Self::open(registry, &registry.resolve(model).await?, artifact, request.job.monitor.as_deref()).await.map(Some)
    }

    /// Computes the metrics of `tally` and checks them against the thresholds. `id` uniquely identifies the
    /// observation, and `source` names what scored the rows.
    pub fn observe(&self, tally: &DriftCounts, id: &str, source: &str, now_ns: i64) -> MonitoringObservation {
        let (model, at) = (self.model.clone(), sheaf_records::format_rfc3339(now_ns));
        let mut observation = MonitoringObservation {
            id: id.to_owned(),
            model,
            at,
            source: source.to_owned(),
            rows: tally.rows,
            ..MonitoringObservation::default()
        };
        let pairs: Vec<DriftComparison<'_>> = self
            .watch
            .columns()
            .zip(&tally.columns)
            .map(|(then, now)| DriftComparison { reference: then, current: now, rows: tally.rows })
            .collect();
        for pair in &pairs {
            let figures = DRIFT_METRICS
                .iter()
                .filter_map(|figure| Some((figure.name.to_owned(), (figure.compute)(pair).filter(|value| value.is_finite())?)));
            observation.figures.insert(pair.reference.name.clone(), figures.collect());
        }
        let (inputs, outputs) = pairs.split_at(self.watch.inputs.len());
        self.monitor.drift.iter().for_each(|bound| check_threshold(bound, inputs, &mut observation));
        self.monitor.prediction.iter().for_each(|bound| check_threshold(bound, outputs, &mut observation));
        // Apply the Bonferroni correction, so that the overall false alarm rate stays within `rate`. A rate of 1
        // disables the significance test.
        let (tests, rate) =
            (observation.limits.iter().filter(|limit| limit.p_value.is_some()).count(), self.monitor.alarm_rate());
        for limit in observation.limits.iter_mut().filter(|limit| !limit.passed && rate < 1.0) {
            limit.passed = limit.p_value.is_some_and(|p| p * tests as f64 > rate);
            observation
                .notes
                .extend(limit.passed.then(|| format!("{limit}; this is not statistically significant with {} rows", tally.rows)));
        }
        for column in &self.watch.slices {
            match tally.slices.get(column) {
                None => observation.notes.push(format!("no slices by `{column}`: the rows have no values for it")),
                Some(slices) if slices.len() > MAX_DRIFT_SLICES => {
                    observation.notes.push(format!("no slices by `{column}`: it has more than {MAX_DRIFT_SLICES} values"))
                }
                Some(slices) => self.observe_slices(column, slices, &mut observation),
            }
        }
        if tally.rows < self.monitor.effective_min_rows() {
            (observation.limits, observation.notes) = (
                Vec::new(),
                vec![format!(
                    "thresholds are not checked for only {} rows: `min_rows` is {}",
                    tally.rows,
                    self.monitor.effective_min_rows()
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
            let (rows, figures) = (slice.rows as f64, observation.figures.entry(format!("{column}={value}")).or_default());
            figures.insert("share".into(), rows / observation.rows as f64);
            figures.extend(
                (!matches!(self.task, PredictionTask::Multiclass | PredictionTask::Cluster))
                    .then(|| ("mean_score".into(), slice.sum / rows)),
            );
            if self.task == PredictionTask::Binary {
                let (name, rate) = ("selection_rate".to_owned(), slice.selected as f64 / rows);
                figures.insert(name.clone(), rate);
                groups
                    .extend((slice.rows >= self.monitor.effective_min_rows()).then(|| GroupMetrics::from([(name, Some(rate))])));
            }
        }
        let disparities =
            FairnessGroups { metrics: groups.iter().collect(), favors_positive: self.favors_positive }.disparities();
        for bound in self
            .monitor
            .fairness
            .iter()
            .filter(|bound| bound.covers(column) && LABEL_FREE_FAIRNESS_METRICS.contains(&bound.metric.as_str()))
        {
            let name = format!("{}[{column}]", bound.metric);
            match disparities.get(&bound.metric).copied().flatten() {
                None => observation.notes.push(format!(
                    "{name} is not checked: fewer than two groups have `min_rows` rows, or no row has the favorable outcome"
                )),
                Some(value) => {
                    observation.figures.entry(column.clone()).or_default().insert(bound.metric.clone(), value);
                    observation.limits.push(verdict(name, bound, Some(value)));
                }
            }
        }
    }
}

/// Returns whether columns of this type are checked for drift. Dates and timestamps are not, since they always advance.
pub fn is_monitored_type(kind: &str) -> bool {
    !["date", "timestamp", "list", "vector"].iter().any(|other| kind.starts_with(other))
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
    let complaint = observation.describe_violations();
    result.monitor = Some(observation);
    Ok(complaint.inspect(|_| result.state = Some(ResultState::Failed)))
}

/// Returns whether `class`, given by name or as `true` or `false`, is the positive class of a binary model. Errors are
/// reported at `place`.
pub fn is_positive(place: &str, class: &str, classes: &[String]) -> Result<bool, JobError> {
    let named = classes.iter().position(|known| known == class).map(|at| at == 1);
    named.or(class.parse().ok()).ok_or_else(|| {
        JobError::at(place, format!("unknown class `{class}`")).hint(format!("the classes are `{}`", classes.join("` and `")))
    })
}

fn check_columns_monitored(place: &str, bounds: &[MonitorThreshold], columns: &[DriftReference]) -> Result<(), JobError> {
    let names = || columns.iter().map(|column| column.name.as_str());
    let unknown = bounds.iter().flat_map(|bound| &bound.columns).find(|name| names().all(|known| known != *name));
    unknown.map_or(Ok(()), |name| {
        Err(JobError::at(place, format!("column `{name}` is not monitored")).hint(suggest_name(
            name,
            names(),
            "monitored columns:",
        )))
    })
}

fn verdict(name: String, bound: &MonitorThreshold, value: Option<f64>) -> ThresholdCheck {
    ThresholdCheck {
        name,
        value,
        min: bound.min,
        max: bound.max,
        p_value: None,
        passed: value.is_some_and(|value| bound.allows(value)),
    }
}

/// Checks one threshold for every column to which its metric applies. A column that has lost all its values counts as a
/// violation.
fn check_threshold(bound: &MonitorThreshold, pairs: &[DriftComparison<'_>], observation: &mut MonitoringObservation) {
    let Some(figure) = find_drift_metric(&bound.metric) else {
        return observation.notes.push(format!("unknown drift metric `{}`", bound.metric));
    };
    let before = observation.limits.len();
    for pair in pairs.iter().filter(|pair| bound.covers(&pair.reference.name)) {
        let (name, value) = (
            format!("{}.{}", pair.reference.name, figure.name),
            (figure.compute)(pair).map(|value| value.clamp(f64::MIN, f64::MAX)),
        );
        let training = &pair.reference.spread.cells;
        if value.is_some() || (figure.compute)(&DriftComparison { current: training, rows: training.total(), ..*pair }).is_some()
        {
            observation
                .limits
                .push(ThresholdCheck { p_value: figure.p_value.map(|chance| chance(pair)), ..verdict(name, bound, value) });
        } else if !bound.columns.is_empty() {
            observation.notes.push(format!("{name} is not checked: the metric does not apply to this column"));
        }
    }
    if observation.limits.len() == before && bound.columns.is_empty() {
        observation.notes.push(format!("`{}` is not checked: it applies to no column", figure.name));
    }
}
