//! Model monitoring: compares production rows with the training profile to detect drift, and evaluates the model on
//! those that have labels.

use sheaf_dataflow::dataset::Dataset;
use sheaf_dataflow::plan::{Planned, plan};
use sheaf_dataflow::rows::Rows;
use sheaf_job::Job;
use sheaf_learn::drift::Tally;
use sheaf_records::artifact::Artifact;
use sheaf_records::fault::Fault;
use sheaf_records::job_result::{JobResult, LimitResult, MetricValues, ResultState};
use sheaf_records::observation::{LABELLED, Observation, Verdict};
use sheaf_records::order::Existing;
use sheaf_score::watcher::{self, Watcher};

use super::run::{self, Report};
use super::{Driver, Finish, Part, evaluated, folder, limits, measuring, phases};
use crate::validate::monitor::{labelled, watched};

/// Runs the phases of a monitoring job that follow its checks.
pub async fn run(
    driver: &mut Driver,
    existing: &Existing,
    artifact: &Artifact,
    (planned, dataset): (&Planned, &Dataset),
    mut report: Report,
) -> Result<Finish, Fault> {
    let (watcher, rows) = watched(&driver.context.registry, existing, artifact, planned).await?;
    let mut seen = observe(driver, &watcher, (dataset, rows), None, "monitor").await?;
    let job = labelled(existing, artifact, planned)?;
    let why_not = match &job {
        Some(job) => measure(driver, job, artifact, watcher.monitor.least_rows(), &mut report).await?,
        None => Some("the rows have no labels; pass a table of labels with `--labels`".to_owned()),
    };
    seen.notes.extend(why_not.map(|why| format!("quality is not measured: {why}")));
    let limits = std::mem::take(&mut report.limits);
    let mut result = report.result(driver, job.as_ref().unwrap_or(&existing.job), ResultState::Succeeded);
    add_labelled(&mut seen, &result, &limits);
    let broken = watcher::tell(&driver.context.registry, Some(seen), &mut result).await?;
    Ok(Finish { result, broken })
}

/// Turns monitoring counts into an observation. If `tally` is `None`, the rows are scored first to collect the counts.
pub async fn observe(
    driver: &mut Driver,
    watcher: &Watcher,
    (dataset, rows): (&Dataset, Rows),
    tally: Option<Tally>,
    source: &str,
) -> Result<Observation, Fault> {
    if let Some(seen) = driver.enter("monitor", "").await? {
        return Ok(seen);
    }
    let tally = match tally {
        Some(tally) => tally,
        None => folder::watch(driver, dataset, rows).await?,
    };
    let seen = watcher.observe(&tally, &driver.job.0, source, driver.now_ns);
    driver.finish(&seen).await?;
    Ok(seen)
}

/// Evaluates the model on the labeled rows. Returns the reason if evaluation is skipped.
async fn measure(
    driver: &mut Driver,
    job: &Job,
    artifact: &Artifact,
    least: u64,
    report: &mut Report,
) -> Result<Option<String>, Fault> {
    let planned = plan(job, &driver.context.stores, driver.now_ns).await?;
    driver.part = Part::Labels;
    let dataset = phases::bring(driver, job, &planned).await?;
    driver.part = Part::Job;
    if dataset.rows() < least {
        return Ok(Some(format!("only {} rows have labels, but `min_rows` is {least}", dataset.rows())));
    }
    let rows = measuring::Rows::new(job, artifact.model.task(), &planned, &dataset)?;
    run::evaluate(driver, job, &rows, &evaluated(job, artifact, true), artifact, report).await?;
    limits::judge(job, report);
    Ok(None)
}

/// Adds the metrics, slices, fairness metrics and threshold outcomes of a result to an observation.
///
/// An undefined metric produces a note rather than an alert: for example, a day without any fraud has no AUC.
fn add_labelled(seen: &mut Observation, result: &JobResult, limits: &[LimitResult]) {
    let finite = |value: Option<f64>| value.filter(|value| value.is_finite());
    let mut add = |subject: &str, figures: &MetricValues| {
        for (name, value) in figures.iter().filter_map(|(name, value)| Some((name, finite(*value)?))) {
            // A value that was computed over all rows takes precedence.
            seen.figures.entry(subject.to_owned()).or_default().entry(name.clone()).or_insert(value);
        }
    };
    if let Some(metrics) = result.split_metrics("test") {
        add(LABELLED, metrics);
    }
    add(LABELLED, &MetricValues::from([("rows".to_owned(), result.row_count("test").map(|rows| rows as f64))]));
    result.fairness.get("test").into_iter().flatten().for_each(|(column, figures)| add(column, figures));
    for (column, slices) in result.slices.as_ref().and_then(|slices| slices.get("test")).into_iter().flatten() {
        for slice in slices {
            let values: Vec<&str> = slice.values.iter().map(|value| value.as_deref().unwrap_or("null")).collect();
            add(&format!("{column}={}", values.join(",")), &slice.metrics);
        }
    }
    for limit in limits {
        let name = limit.name.trim_start_matches("test.").to_owned();
        match [limit.value, limit.min, limit.max].map(finite) {
            [None, ..] => seen.notes.push(format!("{name} was not checked: it is undefined on the labeled rows")),
            [value, min, max] => seen.limits.push(Verdict { name, value, min, max, p_value: None, passed: limit.passed }),
        }
    }
}
