//! Model analysis: custom metrics, sliced metrics, fairness, bootstrap confidence intervals, and comparison with
//! baseline models.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sheaf_dataflow::view::{Beside, View};
use sheaf_job::{Job, JobError, Limit};
use sheaf_learn::metrics::MetricsOutput;
use sheaf_learn::metrics::assess::{Assessed, Measured, Values};
use sheaf_learn::metrics::fairness::{Group, Groups, NEEDS};
use sheaf_learn::metrics::intervals::{Difference, interval};
use sheaf_learn::shard::Segment;
use sheaf_records::fault::Fault;
use sheaf_records::job_result::{BaselineComparison, ConfidenceIntervals, JobResult, SliceMetrics};
use sheaf_records::order::ModelId;

use super::Driver;
use super::lane::Lane;
use super::measuring::{Rows, Subject};
use crate::validate::baseline;

/// The metrics of each slice, with the column values that define the slice.
pub type Slices = Vec<(Values, Measured)>;

/// The metrics of a model on one data split.
#[derive(Default, Serialize, Deserialize)]
pub struct Seen {
    pub all: Measured,
    /// The sliced metrics, keyed by the comma-separated names of the slicing columns.
    pub slices: BTreeMap<String, Slices>,
}

/// The results of a baseline model on the same rows.
#[derive(Serialize, Deserialize)]
pub struct Other {
    pub model: ModelId,
    pub segments: BTreeMap<String, Seen>,
    /// The job's metrics minus the baseline's. Present only if the job requests confidence intervals.
    pub differences: BTreeMap<String, Difference>,
}

/// The results of the analysis.
#[derive(Default, Serialize, Deserialize)]
pub struct Scrutiny {
    pub segments: BTreeMap<String, Seen>,
    /// The baselines, keyed by the name used in the job. A baseline that does not exist yet is omitted.
    pub baselines: BTreeMap<String, Other>,
    favours_positive: bool,
    intervals: Option<ConfidenceIntervals>,
}

/// Returns whether the job's favorable class is the positive class. Fails if it is not one of `classes`.
pub fn favours_positive(job: &Job, classes: &[String]) -> Result<bool, JobError> {
    let Some(fairness) = &job.evaluate.fairness else { return Ok(true) };
    sheaf_score::watcher::is_positive("evaluate.fairness.favorable", &fairness.favorable, classes)
}

/// Returns the last evaluated split in the order train, validation, test. It best indicates performance on new data.
pub fn last(metrics: &MetricsOutput) -> Option<Segment> {
    Segment::ALL.into_iter().rfind(|segment| metrics.rows.contains_key(segment.name()))
}

/// Runs the analyses that the job requests, and adds the custom metrics to `metrics`.
pub async fn run(
    driver: &mut Driver,
    job: &Job,
    rows: &Rows<'_>,
    subject: Subject<'_>,
    metrics: &mut MetricsOutput,
) -> Result<Scrutiny, Fault> {
    let Some(last) = last(metrics).filter(|_| job.evaluate.looks_closer()) else { return Ok(Scrutiny::default()) };
    let found = match driver.enter::<Scrutiny>("assess", "").await? {
        Some(found) => found,
        None => {
            let mut look = Look { lane: Lane::alone(driver, rows.dataset), job, rows, last };
            let found = look.at_all(subject, metrics).await?;
            driver.book(look.lane.account);
            for name in job
                .evaluate
                .limits
                .iter()
                .flat_map(Limit::baselines)
                .map(|baseline| &baseline.model)
                .filter(|name| !found.baselines.contains_key(*name))
            {
                driver.warn(format!("baseline model {} does not exist yet; skipping the comparison with it", baseline::reference(job, name)));
            }
            driver.finish(&found).await?;
            found
        }
    };
    for (segment, Seen { all, .. }) in &found.segments {
        for name in job.evaluate.own.keys() {
            metrics.segments.entry(segment.clone()).or_default().insert(name.clone(), all.value(name));
            if let Some(why) = all.undefined.get(name) {
                metrics.undefined.entry(segment.clone()).or_default().insert(name.clone(), why.clone());
            }
        }
    }
    Ok(found)
}

struct Look<'a> {
    lane: Lane<'a>,
    job: &'a Job,
    rows: &'a Rows<'a>,
    last: Segment,
}

impl Look<'_> {
    async fn at_all(&mut self, subject: Subject<'_>, metrics: &MetricsOutput) -> Result<Scrutiny, Fault> {
        let (evaluate, last) = (&self.job.evaluate, self.last.name());
        let mut found =
            Scrutiny { favours_positive: favours_positive(self.job, &subject.pipeline.schema.classes)?, ..Scrutiny::default() };
        let is_wanted = |segment: &Segment| {
            metrics.rows.contains_key(segment.name()) && (self.is_close(*segment) || !evaluate.own.is_empty())
        };
        let mut segments: Vec<Segment> = Segment::ALL.into_iter().filter(is_wanted).collect();
        let drawn;
        (found.segments, drawn) = self.at(subject, &segments).await?;
        let own = &found.segments[last].all;
        if let Some(confidence) = evaluate.confidence {
            let bounds = |name: &String| interval(&drawn.replicates_of(name), confidence.level).map(|ends| ends.map(Some));
            found.intervals = Some(ConfidenceIntervals {
                segment: last.to_owned(),
                level: confidence.level,
                replicates: confidence.replicates,
                metrics: own.metrics.keys().map(|name| (name.clone(), bounds(name))).collect(),
            });
        }
        segments.retain(|segment| self.is_close(*segment));
        for name in evaluate.baselines() {
            let context = &self.lane.driver.context;
            let Some((model, artifact)) = baseline::find(&context.registry, &context.documents, self.job, name).await? else {
                continue;
            };
            baseline::alike(&model, &artifact.pipeline.schema.classes, &subject.pipeline.schema.classes)?;
            let view = &View { target: subject.view.target.clone(), ..View::features(self.job, &artifact.pipeline) };
            let measured = self.at(Subject { view, pipeline: &artifact.pipeline, model: &artifact.model }, &segments).await;
            let (segments, theirs) = measured.map_err(|fault| fault.context(model.pinned()))?;
            let apart = |name: &String| {
                let (difference, level) = (own.value(name)? - segments[last].all.value(name)?, evaluate.confidence?.level);
                Some((
                    name.clone(),
                    Difference::paired(difference, &theirs.replicates_of(name), &drawn.replicates_of(name), level)?,
                ))
            };
            let differences = own.metrics.keys().filter_map(apart).collect();
            found.baselines.insert(name.clone(), Other { model, segments, differences });
        }
        Ok(found)
    }

    /// Returns whether a split needs more than custom metrics: it is the last split, or a threshold on it uses slices
    /// or a baseline.
    fn is_close(&self, segment: Segment) -> bool {
        let mut limits = self.job.evaluate.limits.iter().filter(|limit| limit.segment == segment.name());
        segment == self.last || limits.any(|limit| !limit.slice.is_empty() || limit.baselines().next().is_some())
    }

    /// Evaluates a model on the given splits. Also returns the assessment of the last one, which holds the bootstrap
    /// replicates.
    async fn at(&mut self, subject: Subject<'_>, segments: &[Segment]) -> Result<(BTreeMap<String, Seen>, Assessed), Fault> {
        let Job { evaluate, columns, seed, .. } = self.job;
        let names = evaluate.metric_names(subject.model.task());
        let names = evaluate.built_in(names.iter().map(String::as_str).chain(evaluate.fairness.iter().flat_map(|_| NEEDS)));
        let (mut seen, mut assessed) = (BTreeMap::new(), Assessed::default());
        for segment in segments {
            let (names, slicings) =
                if self.is_close(*segment) { (names.clone(), evaluate.slicings()) } else { Default::default() };
            let mut question = subject.question(*segment, names, &self.rows.own);
            for slicing in &slicings {
                question
                    .asked
                    .slices
                    .push(slicing.iter().map(|column| question.view.add(Beside::Text(column.clone()))).collect());
            }
            if let Some(confidence) = evaluate.confidence.filter(|_| *segment == self.last) {
                // Rows of the same query or group are correlated, so the bootstrap resamples them together.
                question.asked.lots = Some(question.view.add(Beside::Lot(columns.query.clone().or(columns.group.clone()))));
                (question.asked.seed, question.asked.replicates) = (*seed, confidence.replicates);
            }
            assessed = self.lane.ask(question.request()).await?;
            let slices = slicings.iter().map(|columns| columns.join(",")).zip(assessed.slices.drain(..)).collect();
            seen.insert(segment.name().to_owned(), Seen { all: assessed.models.swap_remove(0), slices });
        }
        Ok((seen, assessed))
    }
}

impl Scrutiny {
    /// Returns the fairness metrics across the slices that have at least `min_rows` rows.
    pub fn disparities(&self, slices: &Slices, min_rows: u64) -> Group {
        let metrics =
            slices.iter().filter(|(_, measured)| measured.rows >= min_rows).map(|(_, measured)| &measured.metrics).collect();
        Groups { metrics, favours_positive: self.favours_positive }.disparities()
    }

    /// Adds the analysis to the job result.
    pub fn tell(&self, job: &Job, result: &mut JobResult) {
        let fair: Vec<String> =
            job.evaluate.fairness.iter().flat_map(|fairness| &fairness.columns).map(|columns| columns.join(",")).collect();
        for (segment, seen) in &self.segments {
            for (name, slices) in &seen.slices {
                let of = |(values, own): &(Values, Measured)| SliceMetrics {
                    values: values.clone(),
                    rows: own.rows,
                    metrics: own.metrics.clone(),
                    undefined: own.undefined.clone(),
                };
                let slicings = result.slices.get_or_insert_default().entry(segment.clone()).or_default();
                slicings.insert(name.clone(), slices.iter().map(of).collect());
                if fair.contains(name) {
                    result.fairness.entry(segment.clone()).or_default().insert(name.clone(), self.disparities(slices, 0));
                }
            }
        }
        result.intervals.clone_from(&self.intervals);
        for (name, Other { model, segments, differences }) in &self.baselines {
            let comparison = BaselineComparison {
                model: model.pinned(),
                sha256: model.sha256.clone(),
                metrics: segments.iter().map(|(segment, seen)| (segment.clone(), seen.all.metrics.clone())).collect(),
                differences: differences.iter().map(|(metric, difference)| (metric.clone(), difference.into())).collect(),
            };
            result.baselines.insert(name.clone(), comparison);
        }
    }
}
