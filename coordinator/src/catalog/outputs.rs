//! Writes to named tables: turns `table://` outputs into locations, and keeps the catalog in step with their commits.
//!
//! A new table is defined only after its rows are committed, so nobody sees it empty. Each step can be repeated by a new leader.

use arrow_schema::Schema;
use serde::{Deserialize, Serialize};
use sheaf_cluster_requests::job_request::JobRequest;
use sheaf_cluster_requests::transfer::UPLOADS_DIR;
use sheaf_data_formats::lake::delta::write::read_definition;
use sheaf_data_storage::json_store::join;
use sheaf_errors::{ExecutionError, ExecutionErrorKind, JobError};
use sheaf_job_spec::catalog::{CatalogSettings, TABLE_SCHEME};
use sheaf_sql_planner::execution_context::ExecutionContext;
use sheaf_sql_planner::open_table::open_table;
use sheaf_sql_syntax::statement::catalog::{ExistingObjectRule, ObjectKind};
use sheaf_table_spec::{CONNECTION_SCHEME, SparkOutput, TableFormat, TableSpec, WriteMode, WriteOptions};

use super::columns::{check_same_columns, list_columns, list_file_types};
use super::inherited;
use super::state::{
    CatalogObject, CatalogState, CatalogTable, DirectoryClaim, TableOwnership, TableReplacement, qualify, statement_error,
};
use super::warehouse::{Warehouse, new_claim, overlaps};

/// A table that a job changes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct TableOutput {
    /// The operation and the table, for the audit log.
    pub description: String,
    /// The location to which the job writes.
    pub location: String,
    pub entry: Option<CatalogWrite>,
}

/// The part that the catalog has in a write.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CatalogWrite {
    pub settings: CatalogSettings,
    pub name: String,
    /// The table after the write. The write defines it unless it has the previous ID.
    pub table: CatalogTable,
    pub previous_id: Option<String>,
    /// Whether the rows are discarded if someone else creates the table first.
    pub keeps_existing: bool,
}

/// The settings of one output of a job.
struct OutputSettings<'a> {
    path: &'static str,
    location: &'a mut String,
    mode: WriteMode,
    format: &'a mut Option<TableFormat>,
    partition_by: &'a mut Vec<String>,
    options: &'a mut WriteOptions,
}

fn list_outputs(request: &mut JobRequest) -> Vec<OutputSettings<'_>> {
    // The three kinds of output have the same fields in different types.
    macro_rules! settings {
        ($path:literal, $location:expr, $output:expr) => {
            OutputSettings {
                path: $path,
                location: $location,
                mode: $output.mode,
                format: &mut $output.format,
                partition_by: &mut $output.partition_by,
                options: &mut $output.options,
            }
        };
    }
    let job = match request {
        JobRequest::Predict(predict) => return vec![settings!("predict.to", &mut predict.destination, predict)],
        JobRequest::Run { job } => job,
    };
    let mut outputs = Vec::new();
    if let Some(location) = &mut job.write.prepared {
        outputs.push(settings!("write.prepared", location, job.write));
    }
    if let Some(section) = &mut job.predict {
        outputs.push(settings!("predict.to", &mut section.to, section));
    }
    outputs
}

/// Returns the key path and the location of each output of a request.
pub fn list_output_locations(request: &mut JobRequest) -> Vec<(&'static str, String)> {
    let mut outputs: Vec<_> = list_outputs(request).into_iter().map(|output| (output.path, output.location.clone())).collect();
    outputs.extend(request.job().write.features.clone().map(|location| ("write.features", location)));
    outputs
}

/// Resolves the outputs of a request whose inputs are resolved, and returns the tables that it changes. Nothing is written.
pub async fn resolve_outputs(
    execution: &ExecutionContext,
    store: &str,
    request: &mut JobRequest,
) -> Result<Vec<TableOutput>, ExecutionError> {
    let settings = request.job().catalog_settings();
    if let Some(change) = request.job_mut().bind_changed_table()? {
        let location = request.job().write.prepared.clone().unwrap_or_default();
        reject_upload(execution, store, &location)?;
        let description = format!("{} {} at {location}", change.operation.name(), change.table);
        return Ok(vec![TableOutput { description, location, entry: None }]);
    }
    let write = &request.job().write;
    if (write.features.is_some() || write.text.is_some())
        && write
            .prepared
            .iter()
            .chain(&write.features)
            .any(|to| to.starts_with(TABLE_SCHEME) || to.starts_with(CONNECTION_SCHEME))
    {
        let error =
            JobError::at("write", "a table of the catalog or of a connection cannot be combined with `features` or `text`");
        return Err(error.hint("write to a directory").into());
    }

    // `features` shares the options of `prepared`, but its location is not checked below.
    if write.features.is_some() && (write.options.replaces_any_files || write.options.spark.is_some()) {
        let error = JobError::at("write", "`features` cannot be combined with `replaces_any_files` or `spark`");
        return Err(error.hint("write the features in another job").into());
    }

    let mut tables = Vec::new();
    for output in list_outputs(request) {
        // The store's own records look like data files. Validation reports a location that is not allowed.
        let replaces_like_spark = output.options.spark.is_some() && {
            let store = execution.stores.canonical(store)?;
            execution.stores.canonical(output.location).is_ok_and(|location| !overlaps(&location, &store))
        };
        output.options.replaces_any_files &= output.mode == WriteMode::OverwritePartitions || replaces_like_spark;
        let Some(name) = output.location.strip_prefix(TABLE_SCHEME) else { continue };
        let name = qualify(name, settings.current_database());
        let warehouse = Warehouse::open(&execution.stores, store, &settings)?;
        let path = output.path;
        let resolved = Box::pin(resolve_output(execution, &warehouse, &settings, name, output)).await;
        tables.push(resolved.map_err(|error| match error.errors.first() {
            Some(first) => JobError { path: path.to_owned(), ..first.clone() }.into(),
            None => error,
        })?);
    }
    Ok(tables)
}

/// Returns the tables of the store's catalog to whose files a request writes without naming them.
pub async fn find_tables_by_path(
    execution: &ExecutionContext,
    store: &str,
    request: &mut JobRequest,
) -> Result<Vec<TableOutput>, ExecutionError> {
    let mut tables = Vec::new();
    for (path, location) in list_output_locations(request) {
        if location.starts_with(CONNECTION_SCHEME) {
            tables.push(TableOutput { description: format!("WRITE {location}"), location, entry: None });
            continue;
        }
        // This skips names too. Validation reports a location that is not allowed.
        let Ok(canonical) = execution.stores.canonical(&location) else { continue };
        let warehouse = Warehouse::open(&execution.stores, store, &CatalogSettings::default())?;
        for (name, object) in warehouse.load().await?.objects {
            let Some(table) = object.as_table().filter(|table| overlaps(&warehouse.locate(table), &canonical)) else { continue };
            if table.ownership == TableOwnership::Managed && !table.has_log() {
                let error =
                    JobError::at(path, format!("{location} has the files of `{name}`, whose columns would not be checked"));
                return Err(error.hint(format!("write to {TABLE_SCHEME}{name}")).into());
            }
            tables.push(TableOutput {
                description: format!("WRITE {name} at {location}"),
                location: location.clone(),
                entry: None,
            });
        }
    }
    Ok(tables)
}

/// Rejects the cluster's copy of a client's table, whose change the user would never see.
pub fn reject_upload(execution: &ExecutionContext, store: &str, location: &str) -> Result<(), ExecutionError> {
    if overlaps(&execution.stores.canonical(location)?, &execution.stores.canonical(&join(store, UPLOADS_DIR))?) {
        return Err(statement_error("an uploaded table cannot be changed", "use a location that the cluster can access").into());
    }
    Ok(())
}

async fn resolve_output(
    execution: &ExecutionContext,
    warehouse: &Warehouse,
    settings: &CatalogSettings,
    name: String,
    output: OutputSettings<'_>,
) -> Result<TableOutput, ExecutionError> {
    let state = warehouse.load().await?;
    let previous = state.find_table(&name);
    let mut table = match previous {
        Some(table) => refresh_columns(execution, warehouse, table).await?,
        None => {
            state.check_creation(&name, ObjectKind::Table, ExistingObjectRule::Fail)?;
            let format = output.format.or(settings.format).unwrap_or(TableFormat::Delta);
            let table = CatalogTable::new(format, warehouse.choose_directory(&name).await?, TableOwnership::Managed);
            CatalogTable { partition_by: output.partition_by.clone(), ..table }
        }
    };
    check_writable(table.format)?;
    if output.format.is_some_and(|format| format != table.format)
        || !(output.partition_by.is_empty() || *output.partition_by == table.partition_by)
    {
        let message = format!(
            "`{name}` is a {} table with the partition columns [{}]",
            table.format.title(),
            table.partition_by.join(", ")
        );
        return Err(statement_error(message, "remove `format` and `partition_by`").into());
    }
    if table.ownership == TableOwnership::Inherited && output.mode != WriteMode::Append {
        table.id = ulid::Ulid::generate().to_string();
        table.ownership = TableOwnership::Managed;
    }

    *output.location = warehouse.locate(&table);
    *output.format = Some(table.format);
    output.partition_by.clone_from(&table.partition_by);
    output.options.spark = output.options.spark.and(describe_spark_output(&table));
    output.options.file_types = list_file_types(&table);
    output.options.replaces_any_files = previous.is_some() && !output.mode.is_default();
    let description = format!("{} {name}", if output.mode == WriteMode::Append { "APPEND" } else { "OVERWRITE" });
    let previous_id = previous.map(|table| table.id.clone());
    let entry = CatalogWrite { settings: settings.clone(), name, table, previous_id, keeps_existing: false };
    Ok(TableOutput { description, location: output.location.clone(), entry: Some(entry) })
}

/// Returns the options that leave a Parquet table's directory as Spark does.
pub fn describe_spark_output(table: &CatalogTable) -> Option<SparkOutput> {
    // Once it is dropped, an external table in a warehouse must not be taken for one of release 0.4.0.
    let is_no_table = table.ownership == TableOwnership::External;
    (!table.has_log()).then(|| SparkOutput { is_no_table, ..SparkOutput::default() })
}

pub fn check_writable(format: TableFormat) -> Result<(), JobError> {
    match format {
        TableFormat::Delta | TableFormat::Parquet => Ok(()),
        other => Err(statement_error(format!("{} tables can only be read", other.title()), "write to a Delta or Parquet table")),
    }
}

/// Returns a table with the columns that it has now.
pub async fn refresh_columns(
    execution: &ExecutionContext,
    warehouse: &Warehouse,
    table: &CatalogTable,
) -> Result<CatalogTable, ExecutionError> {
    if !table.has_log() && (table.ownership == TableOwnership::Managed || warehouse.is_empty(table).await?) {
        return Ok(table.clone());
    }
    let found = inspect_files(execution, &table.complete_spec(TableSpec::from_path("target", warehouse.locate(table)))).await?;
    Ok(CatalogTable { columns: found.columns, partition_by: found.partition_by, ..table.clone() })
}

/// Describes existing files as an external table.
pub async fn inspect_files(execution: &ExecutionContext, spec: &TableSpec) -> Result<CatalogTable, ExecutionError> {
    let mut table = CatalogTable::new(TableFormat::Delta, spec.path.clone(), TableOwnership::External);
    // Looking for the log of a single file may fail.
    let is_directory = async { Ok::<_, ExecutionError>(execution.stores.size_once(&spec.path).await?.is_none()) };
    let (is_directory, definition) = futures::join!(is_directory, Box::pin(read_definition(&execution.stores, &spec.path)));
    if is_directory? && let Some((schema, partition_by)) = definition? {
        return Ok(CatalogTable { columns: list_columns(&schema, &[]), partition_by, ..table });
    }
    let opened = Box::pin(open_table(execution.inference(), spec)).await?;
    table.format = opened.format;
    table.columns = opened.columns;
    table.columns.iter_mut().for_each(|column| column.choose_list_width(true));
    table.partition_by = opened.partitions.columns.into_iter().map(|column| column.name).collect();
    table.csv = (opened.format == TableFormat::Csv).then(|| spec.csv.clone());
    Ok(table)
}

impl CatalogWrite {
    fn own_claim(&self) -> DirectoryClaim {
        DirectoryClaim { holder: self.table.id.clone(), ..new_claim() }
    }

    /// Returns whether a job reads the table as the view without rows that stands for one without files.
    pub fn was_read_empty(&self, job: &sheaf_job_spec::Job) -> bool {
        let no_rows = Some(super::columns::select_no_rows(&self.table.columns));
        job.tables.iter().any(|view| view.sql == no_rows && qualify(&view.name, self.settings.current_database()) == self.name)
    }

    fn conflict(&self) -> JobError {
        statement_error(
            format!("`{}` was created, replaced or dropped by someone else in the meantime", self.name),
            "run this again",
        )
    }

    fn is_unchanged(&self, state: &CatalogState) -> bool {
        state.find_table(&self.name).map(|table| &table.id) == self.previous_id.as_ref()
    }

    /// Returns whether the table's directory may be written without a further claim.
    fn has_directory(&self, state: &CatalogState) -> bool {
        self.table.ownership == TableOwnership::External
            || state.claims.get(&self.table.location).is_some_and(|claim| claim.holder == self.table.id)
            || (self.is_unchanged(state)
                && state.find_table(&self.name).is_some_and(|table| table.location == self.table.location))
    }

    /// Claims the table's directory unless someone else has it, and returns whether it may be written.
    pub async fn claim_directory(&self, warehouse: &Warehouse) -> Result<bool, ExecutionError> {
        let claim = |state: &mut CatalogState| {
            if !self.has_directory(state) && !state.is_taken(&self.table.location) {
                state.claims.insert(self.table.location.clone(), self.own_claim());
            }
            Ok(())
        };
        Ok(self.has_directory(&warehouse.update(&ulid::Ulid::generate().to_string(), &claim).await?))
    }

    /// Checks the columns of the rows. A Delta table checks them against its log.
    pub fn check_rows(&self, rows: &Schema) -> Result<(), JobError> {
        if self.table.has_log() || self.table.columns.is_empty() {
            return Ok(());
        }
        let hint = format!("select and CAST the columns as `DESCRIBE {}` lists them", self.name);
        let mut expected = self.table.columns.clone();
        let found = list_columns(rows, &self.table.partition_by);
        for (column, new) in expected.iter_mut().zip(&found) {
            if self.table.has_guessed_type(&column.name) {
                column.kind.clone_from(&new.kind);
            }
        }
        check_same_columns(&expected, &found, "the new rows", &hint)
    }

    /// Checks, just before `run` commits, that the name still has the same meaning. Returns a warning for the user.
    pub async fn prepare_commit(&self, warehouse: &Warehouse, run: &str) -> Result<Option<String>, ExecutionError> {
        let state = warehouse.load().await?;
        let is_discardable = self.keeps_existing && self.table.ownership == TableOwnership::Managed;
        if !(self.is_unchanged(&state) || is_discardable) {
            return Err(self.conflict().into());
        }
        if !self.has_directory(&state)
            && (warehouse.has_files(&warehouse.locate(&self.table)).await? || !self.claim_directory(warehouse).await?)
        {
            return Err(self.conflict().into());
        }

        let replaced = state.find_table(&self.name).filter(|old| old.id != self.table.id && old.location == self.table.location);
        let Some(old) = replaced.filter(|old| !old.has_log()) else { return Ok(None) };
        let warning = match old.ownership {
            TableOwnership::Inherited => Some(inherited::archive(&warehouse.files, &old.location).await?),
            TableOwnership::Managed | TableOwnership::External => None,
        };
        let pending = TableReplacement { name: self.name.clone(), table: self.table.clone(), since_ms: crate::clock::now().0 };
        let announce = |state: &mut CatalogState| {
            state.replacements.insert(run.to_owned(), pending.clone());
            if self.is_unchanged(state) { Ok(()) } else { Err(self.conflict()) }
        };
        warehouse.update(&ulid::Ulid::generate().to_string(), &announce).await?;
        Ok(warning)
    }

    /// Defines the table, if it is new, once its rows are committed. Returns warnings for the user.
    pub async fn finish_commit(&self, warehouse: &Warehouse, rows: &Schema) -> Result<Vec<String>, ExecutionError> {
        if self.previous_id.as_ref() == Some(&self.table.id) {
            return Ok(Vec::new());
        }
        let last_columns: &[String] = if self.table.has_log() { &[] } else { &self.table.partition_by };
        let mut table = self.table.clone();
        if table.columns.is_empty() {
            table.columns = list_columns(rows, last_columns);
        }
        let rule = if self.keeps_existing { ExistingObjectRule::Keep } else { ExistingObjectRule::Replace };
        let define = |state: &mut CatalogState| {
            let is_defined = state.find_table(&self.name).is_some_and(|current| current.id == table.id);
            if is_defined || !state.check_creation(&self.name, ObjectKind::Table, rule)? {
                return Ok(());
            } else if !self.is_unchanged(state) || !self.has_directory(state) {
                return Err(self.conflict());
            }
            state.define(&self.name, CatalogObject::Table(Box::new(table.clone())), &self.own_claim());
            Ok(())
        };
        match warehouse.update(&table.id, &define).await {
            Ok(state) => warehouse.delete_claimed(&state, &table.id).await,
            Err(error) if error.kind == ExecutionErrorKind::Job => self.abandon(warehouse).await.and(Err(error)),
            Err(error) => Err(error),
        }
    }

    /// Deletes the directory that was claimed for a table that will not be defined.
    pub async fn abandon(&self, warehouse: &Warehouse) -> Result<(), ExecutionError> {
        warehouse.delete_claimed(&warehouse.load().await?, &self.table.id).await.map(drop)
    }
}
