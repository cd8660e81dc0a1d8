//! Evaluation and scoring with an existing model.
//!
//! The job's rows are prepared and checked, and the model is evaluated, monitored or used for scoring. Nothing is
//! trained or published.

use sheaf_dataflow::view::View;
use sheaf_job::Job;
use sheaf_records::artifact::Artifact;
use sheaf_records::fault::Fault;
use sheaf_records::job_result::{ModelIdentity, ResultState};
use sheaf_records::order::Existing;

use super::measuring::Rows;
use super::run::{self, Report};
use super::{Driver, Finish, checks, limits, monitor, phases, predict, stages};

/// Runs all phases of the job.
pub async fn run(driver: &mut Driver, existing: &Existing) -> Result<Finish, Fault> {
    let (job, model) = (&existing.job, &existing.model);
    let planned = phases::pin(driver, job).await?;
    let dataset = phases::prepare(driver, job, &planned).await?;
    let mut report = Report::of(&dataset);
    report.checks = checks::run(driver, job, &planned, &dataset).await?;
    report.model = Some(ModelIdentity {
        name: model.name.clone().into(),
        version: model.version.into(),
        reference: Some(model.reference.clone()),
        sha256: model.sha256.clone(),
    });
    if let Some(broken) = run::broken_checks(&report.checks) {
        return Ok(Finish { result: report.result(driver, job, ResultState::Failed), broken: Some(broken) });
    }
    let artifact = Artifact::load(&driver.context.documents, &model.artifact, &model.sha256).await?;
    stages::prepared(driver, job, &dataset, &mut report).await?;
    stages::features(driver, job, &artifact.pipeline, &planned, &dataset, &mut report).await?;
    if existing.monitors {
        return Box::pin(monitor::run(driver, existing, &artifact, (&planned, &dataset), report)).await;
    }
    if existing.evaluates() {
        let view = evaluated(job, &artifact, true);
        let rows = Rows::new(job, artifact.model.task(), &planned, &dataset)?;
        run::evaluate(driver, job, &rows, &view, &artifact, &mut report).await?;
    }
    let mut broken = limits::judge(job, &mut report);
    let state = if broken.is_some() { ResultState::Failed } else { ResultState::Succeeded };
    let mut result = report.result(driver, job, state);
    if let (Some(section), None) = (&job.predict, &broken) {
        broken = predict::section(driver, job, section, model.clone(), &mut result).await?;
    }
    Ok(Finish { result, broken })
}

/// Returns the encoded view for evaluating an existing model. Without `labels`, it contains only the features.
///
/// The target and weight columns may have different names than in the job that trained the model.
pub fn evaluated(job: &Job, artifact: &Artifact, labels: bool) -> View {
    let mut view = View::features(job, &artifact.pipeline);
    if !labels {
        (view.target, view.weight) = (None, None);
    }
    if let (Some(target), Some(column)) = (&mut view.target, &job.columns.target) {
        target.column.clone_from(column);
    }
    view
}
