//! Trust in the Python code of the models in a command's target.

use sheaf_data_storage::stores::is_remote;
use sheaf_job_spec::Job;
use sheaf_model_registry::models::{ModelRecord, RegistryError};

use crate::cli::PythonArgs;
use crate::command::python::trust::{check_imported_code, list_model_references, refuse};
use crate::command::setup::LOCAL_NAMESPACE;
use crate::command::target::CommandTarget;
use crate::error::CommandError;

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
