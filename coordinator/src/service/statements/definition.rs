//! Data definition: `CREATE` of databases, tables and views.

use std::collections::{BTreeMap, HashSet};

use sheaf_data_formats::lake::delta::local_times;
use sheaf_data_formats::lake::delta::maintenance::read_properties;
use sheaf_data_formats::lake::delta::properties::{normalize, select_inheritable};
use sheaf_data_formats::lake::delta::write::{is_table, read_layout};
use sheaf_data_formats::lake::iceberg::write::WritableTable;
use sheaf_data_formats::types::{self, ColumnSpec};
use sheaf_data_shards::query::JOB_PATH;
use sheaf_errors::{ExecutionError, ExecutionErrorKind, JobError};
use sheaf_job_spec::{Job, WriteSpec};
use sheaf_sql_functions::values::types::canonical_type;
use sheaf_sql_planner::number_literals::check_literals;
use sheaf_sql_planner::store_assignment::spark_type_sql;
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_syntax::statement::catalog::{ColumnDeclaration, CreateTarget, ExistingObjectRule, ObjectKind, TableDeclaration};
use sheaf_sql_syntax::tree::SqlFragment;
use sheaf_table_spec::{CONNECTION_SCHEME, SchemaMode, SqlDialect, TableFormat, TableSpec, WriteMode};

use super::insertion::find_target;
use super::runner::{StatementOutcome, StatementRunner};
use crate::catalog::columns::{check_same_columns, find_column, list_columns, list_narrow_columns, select_no_rows};
use crate::catalog::is_declared;
use crate::catalog::outputs::{CatalogWrite, TableOutput, check_writable, describe_spark_output, inspect_files};
use crate::catalog::state::{CatalogObject, CatalogTable, TableOwnership, statement_error};

type StatementResult = Result<StatementOutcome, ExecutionError>;

pub(super) async fn create_database(
    runner: &StatementRunner<'_>,
    creation: &CreateTarget,
    comment: Option<&str>,
) -> StatementResult {
    let name = creation.name.to_lowercase();
    if runner.state.check_database(&name).is_err() && runner.context.execution.stores.connection(&name).is_ok() {
        return Err(statement_error(format!("a database `{name}` would hide that connection"), "choose another name").into());
    }
    let comment = comment.unwrap_or_default();
    runner.change(&format!("CREATE DATABASE {name}"), &|state, _| state.create_database(&name, comment, creation.if_exists)).await
}

/// Returns the connection to which a name belongs, and the rest of the name.
fn find_connection<'n>(runner: &StatementRunner<'_>, name: &'n str) -> Option<(&'n str, &'n str)> {
    let is_connection =
        |first: &str| runner.state.check_database(first).is_err() && runner.context.execution.stores.connection(first).is_ok();
    name.split_once('.').filter(|(first, _)| is_connection(first))
}

/// Qualifies a name, unless the session's queries would read something else by it.
pub(super) fn qualify_unhidden(runner: &StatementRunner<'_>, name: &str) -> Result<String, JobError> {
    if is_declared(&runner.request.job.tables, name, runner.dialect) {
        let hint = "to name one of the catalog, add its database, or remove the other";
        return Err(statement_error(format!("`{name}` is a table of --table or a temporary view"), hint));
    }
    if let Some((connection, _)) = find_connection(runner, name) {
        let message =
            format!("`{name}` belongs to the connection `{connection}`, whose tables can only be read, created and written");
        return Err(statement_error(message, "use that system's own client"));
    }
    Ok(runner.qualify(name))
}

pub(super) async fn create_view(runner: &StatementRunner<'_>, creation: &CreateTarget, query: &SqlQuery) -> StatementResult {
    let name = qualify_unhidden(runner, &creation.name)?;
    if creation.is_temporary {
        return Err(statement_error("the cluster keeps no temporary views", "send the view with each query").into());
    }
    let view = CatalogObject::View { sql: query.encode(), database: runner.settings.current_database().to_lowercase() };
    if !runner.is_repeated() && runner.state.check_creation(&name, ObjectKind::View, creation.if_exists)? {
        // Read it as a later session would.
        let mut state = runner.state.clone();
        state.objects.insert(name.clone(), view.clone());
        runner.describe_job(Job { prepare: Some(runner.select_all(&name).encode()), ..Job::named("view") }, &state).await?;
    }
    define(runner, &name, &view, creation.if_exists).await
}

async fn define(runner: &StatementRunner<'_>, name: &str, object: &CatalogObject, rule: ExistingObjectRule) -> StatementResult {
    let description = format!("CREATE {} {name}", object.kind().keyword());
    runner
        .change(&description, &|state, claim| {
            if state.check_creation(name, object.kind(), rule)? {
                state.define(name, object.clone(), claim);
            }
            Ok(())
        })
        .await
}

/// Sets or removes the option `partitionOverwriteMode` of a table.
pub(super) async fn change_overwrite_mode(runner: &StatementRunner<'_>, name: &str, mode: Option<&str>) -> StatementResult {
    let name = qualify_unhidden(runner, name)?;
    let description = format!("ALTER {name}");
    runner
        .change(&description, &|state, _| match state.objects.get_mut(&name) {
            Some(CatalogObject::Table(table)) => table.set_overwrite_mode(mode),
            _ => Err(statement_error(format!("`{name}` is not a table of the catalog"), "SHOW ALL TABLES lists its names")),
        })
        .await
}

pub(super) async fn create_table(
    runner: &StatementRunner<'_>,
    creation: &CreateTarget,
    declared: &TableDeclaration,
) -> StatementResult {
    let declared = &Box::pin(copy_definition(runner, declared)).await?;
    if let Some((format, path)) = creation.name.split_once('.')
        && format.eq_ignore_ascii_case("delta")
        && (path.contains('/') || runner.state.check_database("delta").is_err())
    {
        return Box::pin(create_unnamed_table(runner, path, creation.if_exists, declared)).await;
    }
    if let Some((connection, name)) = find_connection(runner, &creation.name)
        && runner.context.execution.stores.connection(connection)?.is_catalog()
    {
        return Box::pin(create_iceberg_table(runner, (connection, name), creation.if_exists, declared)).await;
    }
    let name = qualify_unhidden(runner, &creation.name)?;
    let description = format!("CREATE TABLE {name}");
    if runner.is_repeated() || !runner.state.check_creation(&name, ObjectKind::Table, creation.if_exists)? {
        return Ok(StatementOutcome::Done(Vec::new()));
    }
    let warehouse = &runner.warehouse;
    let previous = runner.state.find_table(&name);
    let format = declared.format.or(previous.map(|table| table.format)).or(runner.settings.format).unwrap_or(TableFormat::Delta);
    let mut table = Box::pin(plan_table(runner, declared, format)).await?;

    // Replacing the rows in place keeps the history of a Delta table.
    let replaces = creation.if_exists == ExistingObjectRule::Replace;
    let replaced = previous.filter(|previous| previous.format == format);
    let mut is_in_place = true;
    match (&declared.location, replaced) {
        (Some(location), _) => {
            table.location = warehouse.check_external(&runner.state, &runner.settings.locate(location))?;
            table.ownership = TableOwnership::External;
            let is_emptied =
                replaces && format == TableFormat::Delta && is_table(&runner.context.execution.stores, &table.location).await?;
            if declared.query.is_none()
                && (declared.columns.is_empty() || (!is_emptied && warehouse.has_files(&table.location).await?))
            {
                let mut table = Box::pin(register_files(runner, declared, table)).await?;
                table.set_overwrite_mode(declared.overwrite_mode.as_deref())?;
                return define(runner, &name, &CatalogObject::Table(Box::new(table)), creation.if_exists).await;
            }
            is_in_place = replaced.is_some_and(|previous| previous.location == table.location) || (replaces && table.has_log());
            if !is_in_place {
                warehouse.check_vacant(&table.location).await?;
            }
        }
        (None, Some(previous)) if previous.ownership != TableOwnership::External => table.location.clone_from(&previous.location),
        (None, Some(previous)) if previous.has_log() => {
            table.location.clone_from(&previous.location);
            table.ownership = TableOwnership::External;
        }
        (None, _) => {
            table.location = warehouse.choose_directory(&name).await?;
            is_in_place = false;
        }
    }

    let mut job = build_creation_job(runner, declared, &table, is_in_place)?;
    let keeps_existing = creation.if_exists == ExistingObjectRule::Keep;
    let previous_id = previous.map(|table| table.id.clone());
    let mut entry = CatalogWrite { settings: runner.settings.clone(), name, table, previous_id, keeps_existing };
    // Such statements succeed even if they overlap, so each needs a directory of its own.
    while keeps_existing && !entry.claim_directory(warehouse).await? {
        entry.table.location = warehouse.choose_directory(&entry.name).await?;
    }
    let location = warehouse.locate(&entry.table);
    job.write.prepared = Some(location.clone());
    let outcome = runner.submit(job, Some(TableOutput { description, location, entry: Some(entry.clone()) })).await;
    if outcome.as_ref().is_err_and(|error| error.kind == ExecutionErrorKind::Job) {
        entry.abandon(warehouse).await?;
    }
    outcome
}

/// Completes a declaration with that of the table after `LIKE`, if it has one. Its own clauses take precedence.
async fn copy_definition(runner: &StatementRunner<'_>, declared: &TableDeclaration) -> Result<TableDeclaration, ExecutionError> {
    let mut declared = declared.clone();
    let Some(name) = declared.like.clone() else { return Ok(declared) };
    let (_, source) = Box::pin(find_target(runner, &name)).await?;
    let is_delta = source.format == TableFormat::Delta && declared.format.is_none_or(|format| format == TableFormat::Delta);
    declared.format = declared.format.or(check_writable(source.format).is_ok().then_some(source.format));
    if declared.partition_by.is_empty() {
        declared.partition_by.clone_from(&source.partition_by);
    }

    let mut required = Vec::new();
    if is_delta {
        let stores = &runner.context.execution.stores;
        let location = runner.warehouse.locate(&source);
        required = read_layout(stores, &location).await?.map(|layout| layout.list_required_columns()).unwrap_or_default();
        declared.inherited_properties = select_inheritable(read_properties(stores, &location).await?);
    }
    for field in runner.describe(&runner.select_all(&name)).await?.fields() {
        declared.columns.push(ColumnDeclaration {
            name: field.name().clone(),
            type_sql: spark_type_sql(&canonical_type(field.data_type())),
            is_required: required.contains(field.name()),
            comment: source.comments.get(field.name()).cloned(),
        });
    }
    Ok(declared)
}

/// Runs ``CREATE TABLE delta.`path` ``, which adds nothing to the catalog.
async fn create_unnamed_table(
    runner: &StatementRunner<'_>,
    path: &str,
    if_exists: ExistingObjectRule,
    declared: &TableDeclaration,
) -> StatementResult {
    if declared.location.is_some() || declared.format.is_some_and(|format| format != TableFormat::Delta) {
        return Err(statement_error(
            format!("delta.`{path}` has its format and location in its name"),
            "remove USING and LOCATION",
        )
        .into());
    }
    let location = runner.warehouse.check_external(&runner.state, &runner.settings.locate(path))?;
    let exists = is_table(&runner.context.execution.stores, &location).await?;
    if exists && if_exists == ExistingObjectRule::Keep {
        return Ok(StatementOutcome::Done(Vec::new()));
    } else if exists && if_exists == ExistingObjectRule::Fail {
        let message = format!("[TABLE_OR_VIEW_ALREADY_EXISTS] {location} already has a Delta table");
        return Err(statement_error(message, "add IF NOT EXISTS or OR REPLACE").into());
    }

    let mut table = Box::pin(plan_table(runner, declared, TableFormat::Delta)).await?;
    table.ownership = TableOwnership::External;
    let mut job = build_creation_job(runner, declared, &table, exists)?;
    job.write.prepared = Some(location.clone());
    runner.submit(job, Some(TableOutput { description: format!("CREATE TABLE at {location}"), location, entry: None })).await
}

/// Creates a table in the Iceberg catalog of a connection.
async fn create_iceberg_table(
    runner: &StatementRunner<'_>,
    (connection, name): (&str, &str),
    if_exists: ExistingObjectRule,
    declared: &TableDeclaration,
) -> StatementResult {
    let has_other_format = declared.like.is_none() && declared.format.is_some_and(|format| format != TableFormat::Iceberg);
    if declared.location.is_some() || has_other_format || if_exists == ExistingObjectRule::Replace {
        let message = format!("the catalog `{connection}` chooses the location of its Iceberg tables, and none can be redefined");
        return Err(statement_error(message, "remove LOCATION, USING and OR REPLACE; INSERT OVERWRITE replaces the rows").into());
    }
    if if_exists == ExistingObjectRule::Keep
        && WritableTable::load(&runner.context.execution.stores, connection, name).await?.is_some()
    {
        return Ok(StatementOutcome::Done(Vec::new()));
    }

    // The writer checks the partitions, which may be transforms, and the catalog checks the properties.
    let plain = TableDeclaration { partition_by: Vec::new(), properties: BTreeMap::new(), ..declared.clone() };
    let mut job = build_creation_job(runner, &plain, &Box::pin(plan_table(runner, &plain, TableFormat::Delta)).await?, false)?;
    let location = format!("{CONNECTION_SCHEME}{connection}/{name}");
    job.write = WriteSpec {
        prepared: Some(location.clone()),
        format: None,
        mode: WriteMode::Append,
        partition_by: declared.partition_by.clone(),
        ..job.write
    };
    job.write.options.creates_table = true;
    job.write.options.user_metadata = None;
    job.write.options.properties =
        declared.properties.iter().filter_map(|(key, value)| Some((key.clone(), value.clone()?))).collect();
    runner
        .submit(job, Some(TableOutput { description: format!("CREATE TABLE {connection}.{name}"), location, entry: None }))
        .await
}

/// Returns the declared table, without a location.
async fn plan_table(
    runner: &StatementRunner<'_>,
    declared: &TableDeclaration,
    format: TableFormat,
) -> Result<CatalogTable, ExecutionError> {
    let mut table = CatalogTable::new(format, String::new(), TableOwnership::Managed);
    let comments = declared.columns.iter().map(|column| (column.name.as_str(), &column.comment)).chain([("", &declared.comment)]);
    table.comments = comments.filter_map(|(name, text)| Some((name.to_owned(), text.clone()?))).collect::<BTreeMap<_, _>>();
    table.partition_by.clone_from(&declared.partition_by);
    table.set_overwrite_mode(declared.overwrite_mode.as_deref())?;
    // Only Spark's dialect can spell every type that another table may have.
    let dialect = if declared.like.is_some() { SqlDialect::Spark } else { runner.dialect };
    let items: Vec<String> = declared
        .columns
        .iter()
        .map(|column| format!("CAST(NULL AS {}) AS {}", column.type_sql, dialect.quote(&column.name)))
        .collect();
    let query = match &declared.query {
        Some(query) => {
            check_literals(&query.tree, runner.dialect, /* has_decimal_column */ true, JOB_PATH)?;
            query.sql.clone().with_exact_decimals()
        }
        None if !items.is_empty() => SqlQuery::new(dialect, format!("SELECT {}", items.join(", "))),
        None if declared.location.is_some() => return Ok(table),
        None => return Err(statement_error("the table has no columns", "list them, or add AS SELECT or LOCATION").into()),
    };
    reject_duplicates(declared.columns.iter().map(|column| &column.name))?;

    let schema = runner.describe(&query).await?;
    table.columns = list_columns(&schema, &[]);
    table.narrow_columns = list_narrow_columns(&schema);
    reject_duplicates(table.columns.iter().map(|column| &column.name))?;
    if let Some(ColumnSpec { name, kind, .. }) = table.columns.iter().find(|column| types::parse(&column.kind).is_none()) {
        return Err(statement_error(format!("a table cannot store column `{name}` of type {kind}"), "use another type").into());
    }
    for name in &mut table.partition_by {
        let index = find_column(&table.columns, name)?;
        name.clone_from(&table.columns[index].name);
    }
    if !table.has_log() {
        table.columns = list_columns(&schema, &table.partition_by);
    } else if declared.query.is_none() {
        // The job that creates the table selects these types.
        for (name, kind) in local_times::list_columns(&schema) {
            let index = find_column(&table.columns, &name)?;
            table.columns[index].kind = kind;
        }
    }
    Ok(table)
}

pub(super) fn reject_duplicates<'n>(mut names: impl Iterator<Item = &'n String>) -> Result<(), JobError> {
    let mut seen = HashSet::new();
    match names.find(|name| !seen.insert(name.to_lowercase())) {
        Some(name) => Err(statement_error(format!("[COLUMN_ALREADY_EXISTS] the table has two columns `{name}`"), "rename one")),
        None => Ok(()),
    }
}

/// Completes an external table from its files, which must agree with whatever the statement declares.
async fn register_files(
    runner: &StatementRunner<'_>,
    declared: &TableDeclaration,
    mut table: CatalogTable,
) -> Result<CatalogTable, ExecutionError> {
    table.format = declared.format.unwrap_or(TableFormat::Parquet);
    table.csv = (declared.format == Some(TableFormat::Csv)).then(|| declared.csv.clone());
    let found =
        inspect_files(&runner.context.execution, &table.complete_spec(TableSpec::from_path("files", &table.location))).await?;
    if declared.format.is_some_and(|format| format != found.format)
        || !(table.partition_by.is_empty() || table.partition_by == found.partition_by)
    {
        let message = format!(
            "{} has a {} table with the partition columns [{}]",
            found.location,
            found.format.title(),
            found.partition_by.join(", ")
        );
        return Err(statement_error(message, "correct or remove USING and PARTITIONED BY").into());
    }
    if found.format == TableFormat::Delta && !declared.properties.is_empty() {
        let stored = read_properties(&runner.context.execution.stores, &found.location).await?;
        let mut properties = declared.properties.clone();
        properties.retain(|key, value| stored.get(key) != value.as_ref());
        if let Some((key, _)) = normalize(&properties)?.into_iter().find(|(key, value)| stored.get(key) != value.as_ref()) {
            let message = format!("the table at {} has another value of the property `{key}`", found.location);
            return Err(statement_error(message, "omit it, and then set it with ALTER TABLE").into());
        }
    }
    if !found.has_log() {
        reject_delta_clauses(declared)?;
        table.columns.sort_by_key(|column| found.partition_by.iter().position(|name| *name == column.name));
    }
    if !table.columns.is_empty() {
        check_same_columns(&table.columns, &found.columns, "the files", "correct the columns, or omit them")?;
    }
    Ok(CatalogTable { comments: table.comments, ..found })
}

fn reject_delta_clauses(declared: &TableDeclaration) -> Result<(), JobError> {
    if !declared.properties.is_empty() {
        return Err(statement_error("only a Delta table has TBLPROPERTIES", "write USING delta, or remove them"));
    }
    match declared.columns.iter().any(|column| column.is_required) {
        true => Err(statement_error("only a Delta table enforces NOT NULL", "write USING delta, or remove it")),
        false => Ok(()),
    }
}

fn build_creation_job(
    runner: &StatementRunner<'_>,
    declared: &TableDeclaration,
    table: &CatalogTable,
    is_in_place: bool,
) -> Result<Job, JobError> {
    check_writable(table.format)?;
    let mut job = runner.build_job(&match &declared.query {
        Some(query) => query.sql.clone().with_exact_decimals(),
        None => SqlQuery::plain(select_no_rows(&table.columns)),
    });
    job.write.ordered = declared.query.as_ref().is_some_and(SqlFragment::is_ordered);
    job.write.format = Some(table.format);
    job.write.partition_by.clone_from(&table.partition_by);
    job.write.mode = WriteMode::Overwrite;
    if table.ownership == TableOwnership::External && !is_in_place {
        // No claim protects this location, so the commit must. A job replaces only the Parquet output of its own name.
        job.name = format!("sql-{}", table.id.to_lowercase());
        job.write.options.creates_table = true;
    }
    if table.has_log() {
        job.write.options.keeps_local_times = true;
        job.write.options.schema_mode = is_in_place.then_some(SchemaMode::Overwrite);
        runner.settings.label_commit(&mut job.write.options);
        let properties = normalize(&declared.properties)?.into_iter().filter_map(|(key, value)| Some((key, value?)));
        job.write.options.properties = declared.inherited_properties.clone().into_iter().chain(properties).collect();
        job.write.options.not_null =
            declared.columns.iter().filter(|column| column.is_required).map(|column| column.name.clone()).collect();
    } else {
        reject_delta_clauses(declared)?;
        job.write.options.replaces_any_files = is_in_place;
        job.write.options.spark = describe_spark_output(table).filter(|_| runner.dialect == SqlDialect::Spark);
    }
    Ok(job)
}
