//! Trust in user code: which jobs and models a command runs without `--allow-python`.
//!
//! The user's own job file is trusted, and so is a model that was trained in a store on this machine. A running cluster
//! enforces its own permissions, so for its jobs the flag only confirms that imported code is meant to run.

use sheaf_coordinator::validate::baseline::qualified_reference;
use sheaf_job::Job;
use sheaf_registry::models::{ModelRecord, RegistryError};
use sheaf_storage::stores::is_remote;

use super::LOCAL_NAMESPACE;
use crate::cli::PythonArgs;
use crate::command::remote::RemoteCluster;
use crate::command::target::CommandTarget;
use crate::error::CommandError;

const IMPORTED: &str = "was imported";

fn refuse(reference: &str, origin: &str) -> CommandError {
    CommandError::usage(format!("{reference} contains Python code that {origin}; if you trust it, pass `--allow-python`"))
}

/// Returns the references to the models that a job scores with, continues or compares with.
fn list_model_references(job: &Job) -> Vec<String> {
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

impl CommandTarget {
    /// Returns the flags with which this machine runs a job, or fails if the job names a model with untrusted code.
    pub async fn authorize_job(&self, job: &Job, args: &PythonArgs) -> Result<PythonArgs, CommandError> {
        let mut records = Vec::new();
        for reference in list_model_references(job) {
            match self.local_registry.resolve(&reference).await {
                Ok(record) => records.push(record),
                // Validation reports these with their place in the job file, and a first version needs no baseline.
                Err(RegistryError::NotFound(_) | RegistryError::Usage(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        if job.uses_python() { self.allow_if_trusted(&records, args).await } else { self.authorize_models(&records, args).await }
    }

    /// Returns the flags with which this machine runs models, or fails if one of them has untrusted code.
    pub async fn authorize_models(&self, records: &[ModelRecord], args: &PythonArgs) -> Result<PythonArgs, CommandError> {
        // A warm start takes over the feature steps of another model, which its job does not show.
        let may_have_code =
            |record: &ModelRecord| record.has_imported_code || record.job.uses_python() || record.warm_start.is_some();
        if records.iter().any(may_have_code) { self.allow_if_trusted(records, args).await } else { Ok(args.clone()) }
    }

    /// Allows Python. That applies to everything that the command runs, so every model must be trusted or have no code.
    async fn allow_if_trusted(&self, records: &[ModelRecord], args: &PythonArgs) -> Result<PythonArgs, CommandError> {
        let namespace = self.cluster.as_ref().map_or(LOCAL_NAMESPACE, |cluster| cluster.namespace.as_str());
        if !args.to_options(0).allows(namespace) {
            check_imported_code(records, &PythonArgs::default())?;
            let is_local = self.cluster.is_none() && !is_remote(self.local_store());
            for record in records {
                if !is_local && (record.job.uses_python() || self.load_artifact(record).await?.uses_python()) {
                    return Err(refuse(&record.pinned_reference(), "is not from a store on this machine"));
                }
            }
        }
        Ok(args.allow_all())
    }
}
