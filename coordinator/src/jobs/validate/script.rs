//! Validation of a job that runs a training script.

use std::collections::BTreeMap;

use sheaf_data_features::plan::plan as plan_rows;
use sheaf_data_storage::error::DataError;
use sheaf_errors::{ExecutionError, JobError};
use sheaf_job_spec::Job;

use super::{ValidatedJobPlan, ValidationSources, create_empty_schema, describe_plan, output_sections, validate_data_checks};

/// Plans the rows that the script reads.
pub(super) async fn plan(sources: &ValidationSources<'_>, job: &Job, now_ns: i64) -> Result<ValidatedJobPlan, ExecutionError> {
    let mut plan = if job.is_script_without_rows() { describe_empty_plan() } else { plan_prepared(sources, job, now_ns).await? };
    for name in job.script.iter().flat_map(|script| &script.tables).filter(|name| !job.prepares_table(name)) {
        match plan_rows(&job.select_script_table(name), sources.execution, now_ns).await {
            Ok(table) => plan.warnings.extend(table.warnings),
            Err(DataError::Job(error)) if error.path == "prepare" => {
                return Err(JobError { path: format!("tables.{name}"), ..error }.into());
            }
            Err(error) => return Err(error.into()),
        }
        plan.phases.extend(["prepare table", "write blocks table"].map(str::to_owned));
    }
    plan.phases.extend(["train", "publish"].map(str::to_owned));
    Ok(plan)
}

async fn plan_prepared(sources: &ValidationSources<'_>, job: &Job, now_ns: i64) -> Result<ValidatedJobPlan, ExecutionError> {
    let rows = plan_rows(job, sources.execution, now_ns).await?;
    let mut errors = output_sections::check_output_directories(&sources.execution.stores, job).await;
    errors.extend(validate_data_checks(sources.execution, job, &rows, now_ns).await?);
    if !errors.is_empty() {
        return Err(ExecutionError::job(errors));
    }

    let mut plan = describe_plan(job, &rows, Vec::new(), None);
    plan.phases.push("write blocks".to_owned());
    Ok(ValidatedJobPlan { memory_bytes: 0, dataset_plan: Some(rows), ..plan })
}

fn describe_empty_plan() -> ValidatedJobPlan {
    ValidatedJobPlan {
        phases: vec!["environment".to_owned()],
        preparation: None,
        sql: String::new(),
        columns: Vec::new(),
        rows: 0,
        load_units: 0,
        shards: 0,
        memory_bytes: 0,
        data_fingerprint: String::new(),
        adaptive_defaults: BTreeMap::new(),
        module_schema: None,
        warnings: Vec::new(),
        existing_model: None,
        warm_start_model: None,
        scoring_fingerprint: None,
        dataset_plan: None,
        planned_job: None,
        prepared_schema: create_empty_schema(),
        scored_schema: None,
    }
}
