//! Drift and fairness monitoring.
//!
//! The model's training profile determines the bins into which scored rows are counted. The counts are then turned into
//! an observation: metrics, checked against their thresholds.

use std::collections::BTreeMap;
use std::sync::Arc;

use sheaf_job::features::frame::meant;
use sheaf_job::{Bound, JobError, Monitor, WITHOUT_LABELS};
use sheaf_learn::drift::{FIGURES, MOST_SLICES, Pair, Reference, Slice, Tally, Watch, called};
use sheaf_learn::metrics::fairness::{Group, Groups};
use sheaf_learn::model::Task;
use sheaf_learn::statistics::profile::ColumnProfile;
use sheaf_records::artifact::Artifact;
use sheaf_records::fault::Fault;
use sheaf_records::job_result::{JobResult, ResultState};
use sheaf_records::observation::{History, Observation, Verdict};
use sheaf_records::order::Predict;
use sheaf_records::profile::TrainingProfile;
use sheaf_records::registry::{Record, Registry, name_of};

/// Monitors one version of a model.
pub struct Watcher {
    /// The columns and slices to count.
    pub watch: Arc<Watch>,
    /// The thresholds.
    pub monitor: Monitor,
    model: String,
    task: Task,
    favours_positive: bool,
}

impl Watcher {
    /// Creates a monitor for the model of `record`, using the given `monitor` section or the default thresholds.
    ///
    /// # Errors
    /// Returns an error if the model has no training profile, or if a threshold names an unknown column or class.
    pub async fn open(
        registry: &Registry,
        record: &Record,
        artifact: &Artifact,
        monitor: Option<&Monitor>,
    ) -> Result<Self, Fault> {
        let model = record.pinned();
        let profile = record.training_profile.as_ref().ok_or_else(|| {
            let error = JobError::at("monitor", format!("{model} has no profile of its training data"));
            error.hint("it was imported or trained by version 0.1; train it again, or evaluate it with `sheaf models compare`, which works for any model")
        })?;
        let profile: TrainingProfile = registry.documents().get(profile).await?;
        let monitor = monitor.cloned().unwrap_or_default().or_usual();
        let is_read = |column: &&ColumnProfile| {
            artifact.pipeline.inputs.iter().any(|(name, kind)| *name == column.name && is_watched(kind))
        };
        let reference = |column: &ColumnProfile| Reference::of(column, record.job.columns.categorical.contains(&column.name));
        let watch = Watch {
            inputs: profile.columns.iter().filter(is_read).map(reference).collect(),
            outputs: profile.predictions.iter().map(reference).collect(),
            slices: monitor.groups(),
        };
        known("monitor.drift", &monitor.drift, &watch.inputs)?;
        known("monitor.prediction", &monitor.prediction, &watch.outputs)?;
        let favours_positive = monitor
            .favorable
            .as_ref()
            .map_or(Ok(true), |class| is_positive("monitor.favorable", class, &artifact.pipeline.schema.classes))?;
        Ok(Self { watch: Arc::new(watch), monitor, model, task: artifact.model.task(), favours_positive })
    }

    /// Creates the monitor for a prediction request, or returns `None` if its rows are not monitored.
    pub async fn of_order(registry: &Registry, order: &Predict, artifact: &Artifact) -> Result<Option<Self>, Fault> {
        let Some(model) = &order.watched else { return Ok(None) };
        Self::open(registry, &registry.resolve(model).await?, artifact, order.job.monitor.as_deref()).await.map(Some)
    }

    /// Computes the metrics of `tally` and checks them against the thresholds. `id` uniquely identifies the
    /// observation, and `source` names what scored the rows.
    pub fn observe(&self, tally: &Tally, id: &str, source: &str, now_ns: i64) -> Observation {
        let (model, at) = (self.model.clone(), sheaf_records::written_time(now_ns));
        let mut seen =
            Observation { id: id.to_owned(), model, at, source: source.to_owned(), rows: tally.rows, ..Observation::default() };
        let pairs: Vec<Pair<'_>> =
            self.watch.columns().zip(&tally.columns).map(|(then, now)| Pair { then, now, rows: tally.rows }).collect();
        for pair in &pairs {
            let figures = FIGURES
                .iter()
                .filter_map(|figure| Some((figure.name.to_owned(), (figure.of)(pair).filter(|value| value.is_finite())?)));
            seen.figures.insert(pair.then.name.clone(), figures.collect());
        }
        let (inputs, outputs) = pairs.split_at(self.watch.inputs.len());
        self.monitor.drift.iter().for_each(|bound| judge(bound, inputs, &mut seen));
        self.monitor.prediction.iter().for_each(|bound| judge(bound, outputs, &mut seen));
        // Apply the Bonferroni correction, so that the overall false alarm rate stays within `rate`. A rate of 1
        // disables the significance test.
        let (tests, rate) = (seen.limits.iter().filter(|limit| limit.p_value.is_some()).count(), self.monitor.alarm_rate());
        for limit in seen.limits.iter_mut().filter(|limit| !limit.passed && rate < 1.0) {
            limit.passed = limit.p_value.is_some_and(|p| p * tests as f64 > rate);
            seen.notes.extend(limit.passed.then(|| format!("{limit}; this is not statistically significant with {} rows", tally.rows)));
        }
        for column in &self.watch.slices {
            match tally.slices.get(column) {
                None => seen.notes.push(format!("no slices by `{column}`: the rows have no values for it")),
                Some(slices) if slices.len() > MOST_SLICES => {
                    seen.notes.push(format!("no slices by `{column}`: it has more than {MOST_SLICES} values"))
                }
                Some(slices) => self.slices(column, slices, &mut seen),
            }
        }
        if tally.rows < self.monitor.least_rows() {
            (seen.limits, seen.notes) =
                (Vec::new(), vec![format!("thresholds are not checked for only {} rows: `min_rows` is {}", tally.rows, self.monitor.least_rows())]);
        }
        seen
    }

    /// Adds the per-slice metrics of `column` to the observation, and checks the fairness thresholds.
    fn slices(&self, column: &String, slices: &BTreeMap<String, Slice>, seen: &mut Observation) {
        let mut groups = Vec::new();
        for (value, slice) in slices {
            let (rows, figures) = (slice.rows as f64, seen.figures.entry(format!("{column}={value}")).or_default());
            figures.insert("share".into(), rows / seen.rows as f64);
            figures.extend(
                (!matches!(self.task, Task::Multiclass | Task::Cluster)).then(|| ("mean_score".into(), slice.sum / rows)),
            );
            if self.task == Task::Binary {
                let (name, rate) = ("selection_rate".to_owned(), slice.selected as f64 / rows);
                figures.insert(name.clone(), rate);
                groups.extend((slice.rows >= self.monitor.least_rows()).then(|| Group::from([(name, Some(rate))])));
            }
        }
        let found = Groups { metrics: groups.iter().collect(), favours_positive: self.favours_positive }.disparities();
        for bound in
            self.monitor.fairness.iter().filter(|bound| bound.covers(column) && WITHOUT_LABELS.contains(&bound.metric.as_str()))
        {
            let name = format!("{}[{column}]", bound.metric);
            match found.get(&bound.metric).copied().flatten() {
                None => {
                    seen.notes.push(format!("{name} is not checked: fewer than two groups have `min_rows` rows, or no row has the favorable outcome"))
                }
                Some(value) => {
                    seen.figures.entry(column.clone()).or_default().insert(bound.metric.clone(), value);
                    seen.limits.push(verdict(name, bound, Some(value)));
                }
            }
        }
    }
}

/// Returns whether columns of this type are checked for drift. Dates and timestamps are not, since they always advance.
pub fn is_watched(kind: &str) -> bool {
    !["date", "timestamp", "list", "vector"].iter().any(|other| kind.starts_with(other))
}

/// Appends an observation to its model's history, and returns it as stored.
pub async fn keep(registry: &Registry, seen: Observation) -> Result<Observation, Fault> {
    History::of(registry.shelf(), name_of(&seen.model)).add(seen).await
}

/// Stores the observation, if any, and adds it to `result`. If thresholds are violated, marks the result as failed and
/// returns their description.
pub async fn tell(registry: &Registry, seen: Option<Observation>, result: &mut JobResult) -> Result<Option<String>, Fault> {
    let Some(seen) = seen else { return Ok(None) };
    let seen = keep(registry, seen).await?;
    let complaint = seen.complaint();
    result.monitor = Some(seen);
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

fn known(place: &str, bounds: &[Bound], columns: &[Reference]) -> Result<(), JobError> {
    let names = || columns.iter().map(|column| column.name.as_str());
    let unknown = bounds.iter().flat_map(|bound| &bound.columns).find(|name| names().all(|known| known != *name));
    unknown.map_or(Ok(()), |name| {
        Err(JobError::at(place, format!("column `{name}` is not monitored")).hint(meant(name, names(), "monitored columns:")))
    })
}

fn verdict(name: String, bound: &Bound, value: Option<f64>) -> Verdict {
    Verdict { name, value, min: bound.min, max: bound.max, p_value: None, passed: value.is_some_and(|value| bound.allows(value)) }
}

/// Checks one threshold for every column to which its metric applies. A column that has lost all its values counts as a
/// violation.
fn judge(bound: &Bound, pairs: &[Pair<'_>], seen: &mut Observation) {
    let Some(figure) = called(&bound.metric) else {
        return seen.notes.push(format!("unknown drift metric `{}`", bound.metric));
    };
    let before = seen.limits.len();
    for pair in pairs.iter().filter(|pair| bound.covers(&pair.then.name)) {
        let (name, value) =
            (format!("{}.{}", pair.then.name, figure.name), (figure.of)(pair).map(|value| value.clamp(f64::MIN, f64::MAX)));
        let then = &pair.then.spread.cells;
        if value.is_some() || (figure.of)(&Pair { now: then, rows: then.total(), ..*pair }).is_some() {
            seen.limits.push(Verdict { p_value: figure.chance.map(|chance| chance(pair)), ..verdict(name, bound, value) });
        } else if !bound.columns.is_empty() {
            seen.notes.push(format!("{name} is not checked: the metric does not apply to this column"));
        }
    }
    if seen.limits.len() == before && bound.columns.is_empty() {
        seen.notes.push(format!("`{}` is not checked: it applies to no column", figure.name));
    }
}
