//! `INSERT` and `TRUNCATE`: matches the columns of the rows with those of the table, and builds the job that writes them.

use arrow_schema::{DataType, Schema};
use sheaf_data_formats::lake::iceberg::list_partition_columns;
use sheaf_data_formats::types::{self, ColumnSpec, prepared_type};
use sheaf_data_shards::query::JOB_PATH;
use sheaf_errors::{ExecutionError, JobError};
use sheaf_job_spec::catalog::TABLE_SCHEME;
use sheaf_sql_planner::frontend::spark::describe_type;
use sheaf_sql_planner::number_literals::{check_literals, has_decimal};
use sheaf_sql_planner::store_assignment::{assign_sql, can_assign, can_assign_to_delta, cast_sql};
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_syntax::SqlStatement;
use sheaf_sql_syntax::references::{find_references, is_same_name};
use sheaf_sql_syntax::statement::catalog::InsertStatement;
use sheaf_sql_syntax::tree::{SqlFragment, replace_spans};
use sheaf_table_spec::{CONNECTION_SCHEME, SchemaMode, SqlDialect, TableFormat, TableSpec, WriteMode};

use super::inserted_rows::{convert_values, name_repeated_items};
use super::runner::{StatementOutcome, StatementRunner};
use crate::catalog::columns::{column_type, find_column, list_columns, list_file_types, select_no_rows};
use crate::catalog::outputs::{
    TableOutput, check_writable, describe_spark_output, inspect_files, refresh_columns, reject_upload,
};
use crate::catalog::resolve_in_catalog;
use crate::catalog::state::{CatalogTable, TableOwnership, statement_error};

/// The view of the rows before they are converted.
const SOURCE_VIEW: &str = "__inserted_rows";

pub(super) async fn insert(
    runner: &StatementRunner<'_>,
    insertion: &InsertStatement,
) -> Result<StatementOutcome, ExecutionError> {
    let dialect = runner.dialect;
    let session = &runner.request.session;
    // Conversions fail even with ANSI mode off.
    let strict = session.with_ansi();
    let (location, table) = Box::pin(find_target_with_columns(runner, &insertion.table, &insertion.columns)).await?;
    if !location.starts_with(CONNECTION_SCHEME) {
        check_writable(table.format)?;
    }
    let evolves_schema = insertion.evolves_schema || (runner.settings.schema_evolution && table.format == TableFormat::Delta);
    let insertion = &InsertStatement { evolves_schema, ..insertion.clone() };
    let constants = find_constants(&table, insertion, dialect)?;
    let mut job = match &insertion.query {
        None if table.ownership == TableOwnership::External && !table.has_log() => {
            let message = format!("cannot truncate `{}`, because Sheaf does not own its files", insertion.table);
            return Err(statement_error(message, "use INSERT OVERWRITE").into());
        }
        None => runner.build_job(&SqlQuery::plain(select_no_rows(&table.columns))),
        Some(written) => {
            let query = adapt_query(&table, insertion, &constants, written)?;
            let rows = runner.describe(&query).await?;
            let items = convert_columns(&table, insertion, &constants, &rows, dialect)?;
            // A query that needs no conversion keeps its order. Its partition columns can be anywhere.
            let last_columns: &[String] = if table.has_log() { &[] } else { &table.partition_by };
            if items.iter().cloned().eq(list_columns(&rows, last_columns).iter().map(|column| dialect.quote(&column.name))) {
                let mut job = runner.build_job(&query);
                job.write.ordered = written.is_ordered();
                job
            } else {
                let converted = SqlQuery::new(dialect, format!("SELECT {} FROM {SOURCE_VIEW}", items.join(", ")));
                let mut job = runner.build_job(&converted.with_session(&strict));
                job.tables.push(TableSpec::view(SOURCE_VIEW, query.encode()));
                job
            }
        }
    };

    // A job opens all its tables, which costs more the more files they have.
    let queries = job.tables.iter().flat_map(|table| &table.sql).chain(&job.prepare);
    let is_read = queries.flat_map(|sql| find_references(&SqlQuery::decode(sql))).any(|table| table.may_read(&insertion.table));
    job.tables.retain(|table| is_read || !is_same_name(dialect, &table.name, &insertion.table));
    job.write.prepared = Some(location.clone());
    job.write.partition_by.clone_from(&table.partition_by);
    job.write.options.file_types = list_file_types(&table);
    job.write.options.schema_mode = insertion.evolves_schema.then_some(SchemaMode::Merge);
    if table.format == TableFormat::Delta {
        runner.settings.label_commit(&mut job.write.options);
    }
    let prefers_dynamic = table.dynamic_overwrite.unwrap_or(runner.settings.dynamic_overwrite);
    let is_dynamic = prefers_dynamic && insertion.query.is_some() && insertion.replace_where.is_none();
    if insertion.overwrites && is_dynamic && constants.len() < table.partition_by.len() {
        job.write.mode = WriteMode::OverwritePartitions;
    } else if insertion.overwrites {
        let equalities = constants.iter().map(|(index, value)| {
            strict.enclose(&format!("{} IS NOT DISTINCT FROM {value}", dialect.quote(&table.columns[*index].name)))
        });
        let stated = insertion.replace_where.as_ref().map(|condition| format!("({})", condition.text()));
        let conditions: Vec<String> = equalities.chain(stated).collect();
        job.write.mode = WriteMode::Overwrite;
        job.write.options.replace_where =
            (!conditions.is_empty()).then(|| SqlQuery::new(dialect, conditions.join(" AND ")).with_session(session).encode());
    }
    let description = format!("{} {} at {location}", if insertion.overwrites { "OVERWRITE" } else { "APPEND" }, insertion.table);
    let is_unlisted = !location.starts_with(TABLE_SCHEME);
    job.write.options.spark = describe_spark_output(&table).filter(|_| dialect == SqlDialect::Spark && !is_unlisted);
    runner.submit(job, is_unlisted.then_some(TableOutput { description, location, entry: None })).await
}

/// Returns the output location and the definition of a table of the session or the catalog, or of one that is named by its path.
pub(super) async fn find_target(runner: &StatementRunner<'_>, name: &str) -> Result<(String, CatalogTable), ExecutionError> {
    find_target_with_columns(runner, name, &[]).await
}

/// Like [`find_target`]. If `written` names columns, the table of a database has only these.
async fn find_target_with_columns(
    runner: &StatementRunner<'_>,
    name: &str,
    written: &[String],
) -> Result<(String, CatalogTable), ExecutionError> {
    let execution = &runner.context.execution;
    let find_spec = |tables: &[TableSpec]| tables.iter().find(|table| is_same_name(runner.dialect, &table.name, name)).cloned();
    let read_only =
        || statement_error(format!("cannot write to `{name}`"), "name a table, and not a view, a query or an old version");
    let mut spec = find_spec(&runner.request.job.tables);
    if spec.is_none() && !runner.state.objects.contains_key(&runner.qualify(name)) {
        let mut job = runner.build_job(&runner.select_all(name));
        resolve_in_catalog(&runner.warehouse, &runner.state, &[], &mut job).await?;
        spec = find_spec(&job.tables);
    }
    let spec = spec.unwrap_or_else(|| TableSpec::from_path(name, format!("{TABLE_SCHEME}{name}")));
    if let (Some(connection), Some(own_name), true) = (&spec.connection, &spec.table, spec.is_latest()) {
        // As for an Iceberg table, the writer of a database fills in the omitted columns.
        let mut table = CatalogTable::new(TableFormat::Iceberg, String::new(), TableOwnership::External);
        let is_catalog = execution.stores.connection(connection)?.is_catalog();
        if is_catalog || written.is_empty() {
            table.columns = list_columns(&*runner.describe(&runner.select_all(name)).await?, &[]);
        }
        if is_catalog {
            table.partition_by = list_partition_columns(&execution.stores, &spec, JOB_PATH).await?;
        } else {
            // The types in which Sheaf reads the columns only approximate their own, so the database converts the values.
            let names = table.columns.iter().map(|column| &column.name).chain(written);
            table.columns = names.map(|name| ColumnSpec::new(name.clone(), types::name(&DataType::Null))).collect();
        }
        return Ok((format!("{CONNECTION_SCHEME}{connection}/{own_name}"), table));
    }
    if spec.path.is_empty() || !spec.is_latest() {
        return Err(read_only().into());
    }

    let table = match spec.path.strip_prefix(TABLE_SCHEME) {
        Some(name) => {
            let table = runner.state.find(&runner.qualify(name))?.as_table().ok_or_else(read_only)?;
            refresh_columns(execution, &runner.warehouse, table).await?
        }
        None => {
            reject_upload(execution, &runner.context.store_root, &spec.path)?;
            inspect_files(execution, &TableSpec { row_position: None, ..spec.clone() }).await?
        }
    };
    let files = runner.warehouse.locate(&table);
    if files.contains(['*', '?', '[']) || (!table.has_log() && execution.stores.size(&files).await?.is_some()) {
        return Err(statement_error(
            format!("cannot write to `{name}`, because {files} is no directory"),
            "copy it with CREATE TABLE … AS",
        )
        .into());
    }
    Ok((spec.path, table))
}

/// Returns the position and the SQL of each partition column to which the statement gives a value.
fn find_constants(
    table: &CatalogTable,
    insertion: &InsertStatement,
    dialect: SqlDialect,
) -> Result<Vec<(usize, String)>, JobError> {
    let mut constants = Vec::new();
    for (name, value) in &insertion.partition {
        let index = find_column(&table.columns, name)?;
        if !table.partition_by.contains(&table.columns[index].name) || constants.iter().any(|(other, _)| *other == index) {
            let hint = format!("the table is partitioned by [{}]", table.partition_by.join(", "));
            return Err(statement_error(format!("`{name}` is not a partition column, or is listed twice"), hint));
        }
        match value {
            Some(value) => {
                // Without quotes, `01067` would lose its zero in a column of strings, and `2.5` would select the integer 2.
                let literal =
                    if value.bytes().all(|byte| b"0123456789.-".contains(&byte)) { format!("'{value}'") } else { value.clone() };
                let column = &table.columns[index];
                let to = if table.has_guessed_type(&column.name) { DataType::Utf8 } else { column_type(column) };
                constants.push((index, cast_sql(&literal, &to, dialect)));
            }
            None if insertion.query.is_none() => {
                return Err(statement_error(format!("`{name}` has no value"), "write column = value"));
            }
            None => {}
        }
    }
    Ok(constants)
}

/// Returns the query of the inserted rows, with its values adapted to the table.
fn adapt_query(
    table: &CatalogTable,
    insertion: &InsertStatement,
    constants: &[(usize, String)],
    query: &SqlFragment,
) -> Result<SqlQuery, JobError> {
    let mut targets = Vec::new();
    for name in list_targets(table, insertion, constants) {
        targets.push(match find_column(&table.columns, &name).map(|index| &table.columns[index]) {
            Ok(column) if !table.has_guessed_type(&column.name) => column_type(column),
            // `convert_columns` adds or reports an unknown column.
            _ => DataType::Null,
        });
    }
    let edits =
        if insertion.by_name { Vec::new() } else { [name_repeated_items(query), convert_values(query, &targets)].concat() };

    // The literals that have been given a type need no check.
    let dialect = query.sql.dialect();
    let has_decimal_column = table.columns.iter().any(|column| has_decimal(&column_type(column)));
    let is_unchanged = edits.is_empty();
    let adapted = replace_spans(&query.sql, edits);
    if is_unchanged {
        check_literals(&query.tree, dialect, has_decimal_column, JOB_PATH)?;
    } else {
        let tree = SqlStatement::parse(&adapted).map_err(|error| error.into_job_error(JOB_PATH))?.tree;
        check_literals(&tree, dialect, has_decimal_column, JOB_PATH)?;
    }
    if let Some(condition) = &insertion.replace_where {
        check_literals(&condition.tree, dialect, has_decimal_column, JOB_PATH)?;
    }
    Ok(adapted.with_exact_decimals())
}

/// Returns the names of the columns that rows fill by position.
fn list_targets(table: &CatalogTable, insertion: &InsertStatement, constants: &[(usize, String)]) -> Vec<String> {
    if !insertion.columns.is_empty() {
        return insertion.columns.clone();
    }
    let unset = table.columns.iter().enumerate().filter(|(index, _)| constants.iter().all(|(other, _)| other != index));
    unset.map(|(_, column)| column.name.clone()).collect()
}

/// Returns the select list that turns the rows into those of the table.
fn convert_columns(
    table: &CatalogTable,
    insertion: &InsertStatement,
    constants: &[(usize, String)],
    rows: &Schema,
    dialect: SqlDialect,
) -> Result<Vec<String>, JobError> {
    let accepts = if table.format == TableFormat::Delta { can_assign_to_delta } else { can_assign };
    let mut columns = table.columns.clone();
    let mut values: Vec<Option<String>> = vec![None; columns.len()];
    constants.iter().for_each(|(index, value)| values[*index] = Some(value.clone()));
    let sources = list_columns(rows, &[]);
    let names: Vec<String> = if insertion.by_name {
        sources.iter().map(|column| column.name.clone()).collect()
    } else {
        list_targets(table, insertion, constants)
    };
    if names.len() != sources.len() {
        let message =
            format!("[INSERT_COLUMN_ARITY_MISMATCH] the rows have {} columns, but {} are expected", sources.len(), names.len());
        return Err(statement_error(message, format!("select {:.300}", names.join(", "))));
    }

    for ((name, source), field) in names.iter().zip(sources).zip(rows.fields()) {
        if insertion.evolves_schema && find_column(&columns, name).is_err() {
            columns.push(ColumnSpec::new(name.clone(), source.kind));
            values.push(None);
        }
        let index = find_column(&columns, name)?;
        let to = column_type(&columns[index]);
        let value = dialect.quote(field.name());
        let value = match field.data_type() {
            from if to.is_null() || (table.has_guessed_type(&columns[index].name) && !from.is_null()) => value,
            // The writer merges the fields of nested types.
            from if prepared_type(from).as_ref() == Some(&to)
                || *from == to
                || (insertion.evolves_schema && from.is_nested()) =>
            {
                value
            }
            from if accepts(from, &to, dialect) => assign_sql(&value, from, &to, dialect),
            from => {
                let [from, to] = [from, &to].map(|data_type| describe_type(data_type, dialect));
                let message =
                    format!("[INCOMPATIBLE_DATA_FOR_TABLE] column `{name}` is {to} in the table, but {from} in the rows");
                return Err(statement_error(message, "check the order of the columns, or CAST the value"));
            }
        };
        if values[index].replace(value).is_some() {
            return Err(statement_error(format!("column `{name}` gets two values"), "remove one"));
        }
    }

    let select = |(column, value): (&ColumnSpec, Option<String>)| {
        // The writer of a Delta table fills in the defaults of the other columns.
        let is_needed = !table.has_log() || table.partition_by.contains(&column.name);
        let value = value.or_else(|| is_needed.then(|| cast_sql("NULL", &column_type(column), dialect)))?;
        let name = dialect.quote(&column.name);
        Some(if value == name { value } else { format!("{value} AS {name}") })
    };
    Ok(columns.iter().zip(values).filter_map(select).collect())
}
