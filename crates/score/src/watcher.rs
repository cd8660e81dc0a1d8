//! From a model's training profile to what is counted, and from the counts to an observation with its limits judged.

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

/// Watches one version of a model.
pub struct Watcher {
    /// What is counted.
    pub watch: Arc<Watch>,
    /// Its limits.
    pub monitor: Monitor,
    model: String,
    task: Task,
    favours_positive: bool,
}

impl Watcher {
    /// For the model of a record, by a section `monitor` or the usual limits.
    ///
    /// # Errors
    /// Nothing is known of the model's training rows, or a limit names what the model does not have.
    pub async fn open(
        registry: &Registry,
        record: &Record,
        artifact: &Artifact,
        monitor: Option<&Monitor>,
    ) -> Result<Self, Fault> {
        let model = record.pinned();
        let profile = record.training_profile.as_ref().ok_or_else(|| {
            let error = JobError::at("monitor", format!("nothing is known of the rows that {model} was trained on"));
            error.hint("it was imported, or trained by version 0.1: train it again; `sheaf models compare` measures any model")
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

    /// For the rows of an order, if they are watched.
    pub async fn of_order(registry: &Registry, order: &Predict, artifact: &Artifact) -> Result<Option<Self>, Fault> {
        let Some(model) = &order.watched else { return Ok(None) };
        Self::open(registry, &registry.resolve(model).await?, artifact, order.job.monitor.as_deref()).await.map(Some)
    }

    /// What a count says. `id` tells this look from all others; `source` is who scored.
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
        // Bonferroni: all tests together cry out for nothing no more often than the rate says. A rate of 1 excuses nothing.
        let (tests, rate) = (seen.limits.iter().filter(|limit| limit.p_value.is_some()).count(), self.monitor.alarm_rate());
        for limit in seen.limits.iter_mut().filter(|limit| !limit.passed && rate < 1.0) {
            limit.passed = limit.p_value.is_some_and(|p| p * tests as f64 > rate);
            seen.notes.extend(limit.passed.then(|| format!("{limit}; among {} rows that may be chance", tally.rows)));
        }
        for column in &self.watch.slices {
            match tally.slices.get(column) {
                None => seen.notes.push(format!("no slices by `{column}`: the rows have no values of it")),
                Some(slices) if slices.len() > MOST_SLICES => {
                    seen.notes.push(format!("no slices by `{column}`: it has more than {MOST_SLICES} values"))
                }
                Some(slices) => self.slices(column, slices, &mut seen),
            }
        }
        if tally.rows < self.monitor.least_rows() {
            (seen.limits, seen.notes) =
                (Vec::new(), vec![format!("{} rows are not judged: `min_rows` is {}", tally.rows, self.monitor.least_rows())]);
        }
        seen
    }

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
                    seen.notes.push(format!("{name} is not judged: fewer than two groups have `min_rows`, or nobody is favoured"))
                }
                Some(value) => {
                    seen.figures.entry(column.clone()).or_default().insert(bound.metric.clone(), value);
                    seen.limits.push(verdict(name, bound, Some(value)));
                }
            }
        }
    }
}

/// Whether columns of a type are compared with training. Times always move on.
pub fn is_watched(kind: &str) -> bool {
    !["date", "timestamp", "list", "vector"].iter().any(|other| kind.starts_with(other))
}

/// Adds an observation to the history of its model; gives it as it is kept.
pub async fn keep(registry: &Registry, seen: Observation) -> Result<Observation, Fault> {
    History::of(registry.shelf(), name_of(&seen.model)).add(seen).await
}

/// Keeps an observation, if there is one, and adds it to a result; gives what is broken.
pub async fn tell(registry: &Registry, seen: Option<Observation>, result: &mut JobResult) -> Result<Option<String>, Fault> {
    let Some(seen) = seen else { return Ok(None) };
    let seen = keep(registry, seen).await?;
    let complaint = seen.complaint();
    result.monitor = Some(seen);
    Ok(complaint.inspect(|_| result.state = Some(ResultState::Failed)))
}

/// Whether a class, by its name or as `true` or `false`, is the positive one of two. The error points at `place`.
pub fn is_positive(place: &str, class: &str, classes: &[String]) -> Result<bool, JobError> {
    let named = classes.iter().position(|known| known == class).map(|at| at == 1);
    named.or(class.parse().ok()).ok_or_else(|| {
        JobError::at(place, format!("there is no class `{class}`")).hint(format!("the classes are `{}`", classes.join("` and `")))
    })
}

fn known(place: &str, bounds: &[Bound], columns: &[Reference]) -> Result<(), JobError> {
    let names = || columns.iter().map(|column| column.name.as_str());
    let unknown = bounds.iter().flat_map(|bound| &bound.columns).find(|name| names().all(|known| known != *name));
    unknown.map_or(Ok(()), |name| {
        Err(JobError::at(place, format!("column `{name}` is not watched")).hint(meant(name, names(), "these are")))
    })
}

fn verdict(name: String, bound: &Bound, value: Option<f64>) -> Verdict {
    Verdict { name, value, min: bound.min, max: bound.max, p_value: None, passed: value.is_some_and(|value| bound.allows(value)) }
}

/// A limit over the columns that have its figure. One that has lost all its values is as far from training as can be.
fn judge(bound: &Bound, pairs: &[Pair<'_>], seen: &mut Observation) {
    let Some(figure) = called(&bound.metric) else {
        return seen.notes.push(format!("this program knows no figure `{}`", bound.metric));
    };
    let before = seen.limits.len();
    for pair in pairs.iter().filter(|pair| bound.covers(&pair.then.name)) {
        let (name, value) =
            (format!("{}.{}", pair.then.name, figure.name), (figure.of)(pair).map(|value| value.clamp(f64::MIN, f64::MAX)));
        let then = &pair.then.spread.cells;
        if value.is_some() || (figure.of)(&Pair { now: then, rows: then.total(), ..*pair }).is_some() {
            seen.limits.push(Verdict { p_value: figure.chance.map(|chance| chance(pair)), ..verdict(name, bound, value) });
        } else if !bound.columns.is_empty() {
            seen.notes.push(format!("{name} is not judged: such a column has no such figure"));
        }
    }
    if seen.limits.len() == before && bound.columns.is_empty() {
        seen.notes.push(format!("`{}` is not judged: no column has it", figure.name));
    }
}
