//! Validation of the `write` and `predict` sections: outputs must be writable, and the rows to score must have the
//! model's input columns.

use std::collections::HashSet;

use sheaf_dataflow::condition;
use sheaf_dataflow::error::DataError;
use sheaf_dataflow::pipeline::{ColumnUse, Fitting};
use sheaf_dataflow::plan::{Planned, plan};
use sheaf_dataflow::reading;
use sheaf_dataflow::score::set_input;
use sheaf_dataflow::stores::Stores;
use sheaf_job::features::frame::meant;
use sheaf_job::{Job, JobError, LabelUse, PredictSection};
use sheaf_records::fault::Fault;
use sheaf_records::order::{ModelId, in_section, of_section, writer};
use sheaf_records::output::Target;

/// Returns an error for each output directory that the job may not write or replace.
pub async fn folders(stores: &Stores, job: &Job) -> Vec<JobError> {
    let all = [
        ("predict", "predict.to", job.predict.as_ref().map(|section| (&section.to, section.mode, section.format))),
        ("prepared", "write.prepared", job.write.prepared.as_ref().map(|to| (to, job.write.mode, job.write.format))),
        ("features", "write.features", job.write.features.as_ref().map(|to| (to, job.write.mode, job.write.format))),
    ];
    let mut refused = Vec::new();
    for (section, path, place) in all {
        let Some((to, mode, format)) = place else { continue };
        // Only the same section of the same job may replace an output.
        let target = Target { to: to.clone(), mode, format, writer: writer(job, section), token: String::new() };
        if let Err(fault) = target.check(stores).await {
            refused.push(match fault.errors.into_iter().next() {
                Some(error) => JobError { path: path.to_owned(), ..error },
                None => JobError::at(path, fault.message),
            });
        }
    }
    refused
}

/// Plans the rows that the `predict` section scores, with the read options used in training (`trained`).
///
/// Fails if they lack a column that the model reads.
pub async fn plan_scored(
    stores: &Stores,
    job: &Job,
    section: &PredictSection,
    trained: &Planned,
    columns: &[ColumnUse],
    now_ns: i64,
) -> Result<Planned, Fault> {
    let job = &scoring_job(job, trained);
    let planned = plan_rows(stores, job, section, now_ns).await?;
    let features = columns.iter().filter(|c| c.used && is_feature(c));
    let read: Vec<&str> = features.map(|c| c.name.as_str()).collect();
    has_columns(&planned, &read, job, section).map_err(Fault::job)?;
    Ok(planned)
}

/// Returns a training job as its `predict` section uses it: new tables are read like those of training (`trained`).
///
/// The section is planned before and after training, and both plans must agree. The feature columns are therefore taken
/// from the job, not from the fitted model.
pub fn scoring_job(job: &Job, trained: &Planned) -> Job {
    let read = reading::tables(job, &trained.dataset);
    let used: HashSet<String> = match Fitting::new(job, &trained.schema) {
        Ok(fitting) => {
            fitting.roles().into_iter().filter(|column| column.used && is_feature(column)).map(|column| column.name).collect()
        }
        // A warm start takes its feature steps from the earlier model, so the job's own need not fit the columns.
        Err(_) => trained
            .dataset
            .columns
            .iter()
            .map(|column| column.name.clone())
            .filter(|name| Some(name) != job.columns.target.as_ref())
            .collect(),
    };
    let features = trained.dataset.columns.iter().filter(|column| used.contains(&column.name));
    let features: Vec<(String, String)> = features.map(|column| (column.name.clone(), column.kind.clone())).collect();
    let mut job = reading::remembered(job.clone(), &read);
    set_input(&mut job, &read, &features, LabelUse::Optional);
    job
}

/// The column roles that are not model inputs.
const BESIDE: [&str; 4] = ["target", "weight", "split", "key"];

/// Returns whether a used column is a model input, which scoring needs too.
pub fn is_feature(column: &ColumnUse) -> bool {
    column.role.split(", ").all(|role| !BESIDE.contains(&role))
}

/// Plans the rows that the section scores.
pub async fn plan_rows(stores: &Stores, job: &Job, section: &PredictSection, now_ns: i64) -> Result<Planned, Fault> {
    if let Some(condition) = &section.filter {
        condition::check(condition, "predict.where")?;
    }
    // The rows do not depend on the model, so a placeholder is sufficient.
    let order = of_section(job, section, ModelId::default())?;
    plan(&order.job, stores, now_ns).await.map_err(|error| match error {
        DataError::Job(error) => in_section(section, error).into(),
        other => Fault::from(other).context("predict"),
    })
}

/// Checks that the rows have the model's input columns, the key columns and the columns in `keep`.
fn has_columns(planned: &Planned, read: &[&str], job: &Job, section: &PredictSection) -> Result<(), Vec<JobError>> {
    let names: Vec<&str> = planned.dataset.columns.iter().map(|c| c.name.as_str()).collect();
    let at = if section.from.is_some() { "predict.from" } else { "predict" };
    let read = read.iter().map(|name| (at, *name, format!("the model reads column `{name}`")));
    let key = job.columns.key.iter().map(|name| (at, name.as_str(), format!("the key includes column `{name}`")));
    let keep = section.keep.iter().map(|name| ("predict.keep", name.as_str(), format!("`keep` lists column `{name}`")));
    let mut errors = Vec::new();
    for (path, name, what) in read.chain(key).chain(keep).filter(|(_, name, _)| !names.contains(name)) {
        let error = JobError::at(path, format!("{what}, which is missing from the rows to score"));
        errors.push(error.hint(meant(name, names.iter().copied(), "available columns:")));
    }
    if errors.is_empty() { Ok(()) } else { Err(errors) }
}
