//! Trust in user code: which jobs and models a command runs without `--allow-python`.
//!
//! The user's own job file is trusted, and so is a model that was trained in a store on this machine. A running cluster
//! enforces its own permissions, so for its jobs the flag only confirms that imported code is meant to run.

use sheaf_coordinator::jobs::validate::baseline::qualified_reference;
use sheaf_job_spec::Job;
use sheaf_model_registry::models::ModelRecord;

use crate::cli::PythonArgs;
use crate::command::remote::RemoteCluster;
use crate::error::CommandError;

const IMPORTED: &str = "was imported";

pub(crate) fn refuse(reference: &str, origin: &str) -> CommandError {
    CommandError::usage(format!("{reference} contains Python code that {origin}; if you trust it, pass `--allow-python`"))
}

/// Returns the references to the models that a job scores with, continues or compares with.
pub(crate) fn list_model_references(job: &Job) -> Vec<String> {
    let baselines = job.evaluate.baselines().into_iter().map(|name| qualified_reference(job, name));
    job.model.iter().cloned().chain(job.warm_start().map(str::to_owned)).chain(baselines).collect()
}

/// Fails if one of the models has imported code, unless the flag was given.
pub fn check_imported_code(records: &[ModelRecord], args: &PythonArgs) -> Result<(), CommandError> {
    match records.iter().find(|record| record.has_imported_code && args.allow_python.is_empty()) {
        Some(record) => Err(refuse(&record.pinned_reference(), IMPORTED)),
        None => Ok(()),
    }
}

/// Fails if a job for a running cluster names a model with imported code, unless the flag was given.
pub async fn check_remote_job(cluster: &RemoteCluster, job: &Job, has_flag: bool) -> Result<(), CommandError> {
    for reference in list_model_references(job) {
        if !has_flag && cluster.has_imported_code(&reference).await? {
            return Err(refuse(&reference, IMPORTED));
        }
    }
    Ok(())
}
