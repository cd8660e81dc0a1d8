//! Validation of a job whose `prepare` is a `MERGE`, `UPDATE`, `DELETE` or `OPTIMIZE`.

use sheaf_data_features::table_change::{AffectedFiles, ChangePlanner};
use sheaf_errors::ExecutionError;
use sheaf_job_spec::Job;
use sheaf_sql_spec::table_change::ChangeOperation;

use super::{ValidatedJobPlan, ValidationSources, describe_plan, output_sections};

/// Plans the rewrite over no files of the target, which checks every expression and pins all other tables.
pub(super) async fn plan(sources: &ValidationSources<'_>, job: &Job, now_ns: i64) -> Result<ValidatedJobPlan, ExecutionError> {
    let planner = ChangePlanner::open(job, sources.execution, now_ns).await?;
    let errors = output_sections::check_output_directories(&sources.execution.stores, job).await;
    if !errors.is_empty() {
        return Err(ExecutionError::job(errors));
    }

    let rewrite_job = planner.rewrite_job(&AffectedFiles::default());
    let rewrite = planner.plan(&rewrite_job).await?;
    let mut phases = vec!["plan"];
    phases.extend(job.uses_python().then_some("environment"));
    phases.extend(planner.source_job.as_ref().map(|_| "prepare source"));
    phases.extend(planner.key_range_job(&rewrite).map(|_| "find keys"));
    phases.extend((planner.operation() != ChangeOperation::Optimize).then_some("find files"));
    phases.extend(["prepare", "write prepared"]);
    let phases = phases.into_iter().map(str::to_owned).collect();
    let described = describe_plan(job, &rewrite, Vec::new(), None);
    Ok(ValidatedJobPlan {
        phases,
        preparation: None,
        dataset_plan: Some(rewrite),
        planned_job: Some(Box::new(rewrite_job)),
        ..described
    })
}
