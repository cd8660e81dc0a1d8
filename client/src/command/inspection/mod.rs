//! Data inspection: previews, profiles and model comparisons, which read rows in one process and return a small report.
//!
//! The same code runs in the user's process or, for a remote cluster, in a subprocess of a worker. It therefore prints
//! nothing, and takes everything that it needs from an [`InspectionRequest`].

mod process;
mod wire;

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use sheaf_coordinator::catalog::{reads_catalog, resolve_inputs};
use sheaf_data_features::plan::column_case::respell_columns;
use sheaf_data_formats::database::scope::ExtractScope;
use sheaf_data_storage::documents::{DocumentStore, join};
use sheaf_errors::ExecutionError;
use sheaf_job_spec::Job;
use sheaf_model_registry::models::ModelRegistry;
use sheaf_model_score::sql_models::{open_model_source, pin_job_models};
use sheaf_model_spec::user_code::UserCodeScope;
use sheaf_proto::v1;
use sheaf_sql_planner::execution_context::ExecutionContext;
use sheaf_table_spec::{ColumnRoles, TableSpec};

pub use self::process::run_task;
use super::compare::ComparisonRequest;
use super::preview::PreviewRequest;
use super::profile::ProfileRequest;
use super::python::{CodeSnapshot, LocalPython, create_scope};
use super::remote::{RemoteCluster, UploadSources, exists_locally};
use super::setup;
use crate::cli::{PythonArgs, StoreArgs, TargetArgs};
use crate::command::inspection_context::{InspectionContext, InspectionError, InspectionReport};
use crate::connect::env_var;
use crate::error::CommandError;
use crate::render::OutputStyle;

/// The computation to run.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InspectionRequest {
    /// `sheaf data head` or `sheaf data schema`.
    Preview(PreviewRequest),
    /// `sheaf data profile`.
    Profile(Box<ProfileRequest>),
    /// `sheaf models compare`.
    Comparison(ComparisonRequest),
}

impl InspectionRequest {
    /// Returns the tables that the inspection reads.
    fn tables_mut(&mut self) -> Vec<&mut TableSpec> {
        match self {
            Self::Preview(request) => request.tables_mut().iter_mut().collect(),
            Self::Profile(request) => request.job.tables.iter_mut().collect(),
            Self::Comparison(request) => request.jobs.iter_mut().flat_map(|job| &mut job.tables).collect(),
        }
    }

    /// Returns the longest time limit of a Python call that one of the inspection's jobs sets.
    pub fn python_timeout_seconds(&self) -> Option<u64> {
        match self {
            Self::Preview(request) => request.job()?.python_timeout_seconds(),
            Self::Profile(request) => request.job.python_timeout_seconds(),
            Self::Comparison(request) => request.jobs.iter().filter_map(Job::python_timeout_seconds).max(),
        }
    }

    /// Returns the job of a preview or a profile. The jobs of a comparison come from models, so they are already pinned.
    fn unpinned_job(&mut self) -> Option<&mut Job> {
        match self {
            Self::Preview(request) => request.job_mut(),
            Self::Profile(request) => Some(&mut request.job),
            Self::Comparison(_) => None,
        }
    }

    /// Resolves the names of the catalog that the inspection reads.
    async fn resolve_tables(&mut self, registry: &ModelRegistry) -> Result<(), ExecutionError> {
        let jobs: Vec<&mut Job> = match self {
            Self::Comparison(request) => request.jobs.iter_mut().collect(),
            other => other.unpinned_job().into_iter().collect(),
        };
        for job in jobs {
            resolve_inputs(&registry.json_store().stores, registry, job).await?;
        }
        Ok(())
    }

    /// Runs the inspection in this process.
    pub async fn run(mut self, context: &InspectionContext<'_>) -> Result<InspectionReport, InspectionError> {
        let row_limit = if let Self::Preview(request) = &self { request.database_row_limit() } else { None };
        let extracts =
            context.store_and_scratch.map(|(_, scratch)| ExtractScope::temporary(&scratch.to_string_lossy(), row_limit));
        let context = &InspectionContext { execution: ExecutionContext { extracts, ..context.execution.clone() }, ..*context };
        if let Some(job) = self.unpinned_job().filter(|job| job.columns != ColumnRoles::default() || job.split.is_some()) {
            respell_columns(job, None, &context.execution, setup::now_ns()).await?;
        }
        match self {
            Self::Preview(request) => Box::pin(request.run(context)).await,
            Self::Profile(request) => Ok(Box::pin(request.run(context)).await?),
            Self::Comparison(request) => Ok(Box::pin(request.run(context)).await?),
        }
    }

    /// Runs the inspection on a worker of a cluster, after uploading its local tables.
    pub async fn run_on_cluster(
        mut self,
        cluster: &RemoteCluster,
        uploads: &UploadSources,
    ) -> Result<InspectionReport, InspectionError> {
        for table in self.tables_mut() {
            cluster.upload_tables(std::slice::from_mut(table), uploads).await?;
        }
        let request = wire::encode_request(self, OutputStyle::stdout())?;
        let response =
            cluster.data_client().inspect_data(v1::InspectDataRequest { namespace: cluster.namespace.clone(), request }).await;
        wire::decode_outcome(&response.map_err(CommandError::from)?.into_inner().report)
    }

    /// Runs an inspection that needs no models wherever the flags select. It may read or upload the local `roots`.
    ///
    /// If all of its tables are on this machine, only an explicit flag sends it to a cluster.
    pub async fn run_on_target(
        mut self,
        target: &TargetArgs,
        roots: &[PathBuf],
        code: CodeSnapshot,
        python: &PythonArgs,
    ) -> Result<InspectionReport, InspectionError> {
        let has_all_tables = self.tables_mut().iter().all(|table| table.sql.is_some() || exists_locally(&table.path));
        let uses_catalog = self.unpinned_job().is_some_and(|job| reads_catalog(job));
        if let Some(cluster) = RemoteCluster::select(target, has_all_tables && !uses_catalog).await? {
            code.upload(&cluster, roots).await?;
            return self.run_on_cluster(&cluster, &UploadSources::new(roots, [])?).await;
        }
        let mut options = setup::store_options_for_roots(roots)?;
        if uses_catalog {
            let store = setup::store_location(&StoreArgs { store: env_var("SHEAF_STORE") })?;
            options = setup::store_options(&store, roots)?;
            self.resolve_tables(&ModelRegistry::new(setup::open_stores(options.clone())?, store)).await?;
        }
        let has_connections = self.tables_mut().iter().any(|table| table.connection.is_some());
        let scratch = has_connections.then(|| setup::create_scratch_dir("sheaf-preview-")).transpose()?;
        let store_and_scratch = scratch.as_ref().map(|scratch| ("", scratch.path()));
        options.local_roots.extend(store_and_scratch.map(|(_, scratch)| scratch.to_owned()));
        let mut execution = ExecutionContext::new(setup::open_stores(options)?);
        if let Some(job) = self.unpinned_job()
            && !job.list_model_calls().map_err(ExecutionError::from)?.is_empty()
        {
            let registry = setup::open_registry(&StoreArgs { store: env_var("SHEAF_STORE") })?;
            pin_job_models(&registry, job).await?;
            let store = registry.json_store();
            execution.models = open_model_source(&store.stores, &store.base);
        }
        let context = InspectionContext { execution, store_and_scratch, query_memory_bytes: None, style: OutputStyle::stdout() };
        if code.pins.is_some() {
            self.run_with_code(context, code, python).await
        } else if has_connections {
            self.run_eagerly(&context).await
        } else {
            self.run(&context).await
        }
    }

    /// Runs the inspection in this process, with the code of the user's own job file in a temporary store.
    async fn run_with_code(
        self,
        mut context: InspectionContext<'_>,
        code: CodeSnapshot,
        python: &PythonArgs,
    ) -> Result<InspectionReport, InspectionError> {
        let scratch = setup::create_scratch_dir("sheaf-preview-")?;
        let store = scratch.path().to_string_lossy().into_owned();
        let stores = setup::open_stores(setup::store_options(&store, &[])?)?;
        code.store(&DocumentStore::new(stores.clone(), &store)).await?;
        let scope =
            UserCodeScope { job_directory: Some(join(&store, "job")), ..create_scope(&store, self.python_timeout_seconds()) };
        let python = LocalPython::new(python.allow_all().to_options(0), &stores, scope);
        context.execution.user_code = python.runner();
        self.run_eagerly(&context).await
    }

    /// Runs the inspection and computes all its rows, so that subprocesses and temporary files are no longer needed.
    async fn run_eagerly(self, context: &InspectionContext<'_>) -> Result<InspectionReport, InspectionError> {
        let mut report = self.run(context).await?;
        if let Some(rows) = &mut report.rows {
            let mut batches = Vec::new();
            while let Some(batch) = rows.next().await? {
                batches.push(Ok(batch));
            }
            rows.rows = Box::pin(futures::stream::iter(batches));
        }
        Ok(report)
    }
}
