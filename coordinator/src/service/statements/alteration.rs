//! `ALTER TABLE`: changes the columns of a Delta table together with the catalog's notes on them, and renames tables.

use arrow_schema::{Field, Schema};
use sheaf_data_formats::lake::delta::alteration::{TableAlteration, alter_table};
use sheaf_data_formats::lake::delta::commit::DeltaWriteOptions;
use sheaf_data_formats::lake::delta::local_times;
use sheaf_data_formats::lake::delta::write::read_layout;
use sheaf_data_formats::types;
use sheaf_errors::ExecutionError;
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_syntax::statement::catalog::{ColumnChange, ColumnDeclaration, ExistingObjectRule, ObjectKind};
use sheaf_table_spec::{SchemaMode, SqlDialect};

use super::definition::{qualify_unhidden, reject_duplicates};
use super::grants::revoke_on_missing_objects;
use super::runner::{StatementOutcome, StatementRunner};
use crate::catalog::columns::list_narrow_columns;
use crate::catalog::is_declared;
use crate::catalog::state::{CatalogObject, CatalogState, CatalogTable, DirectoryClaim, statement_error};

/// Changes the columns of the Delta table `name`, which is at `location`.
pub(super) async fn change_columns(
    runner: &StatementRunner<'_>,
    name: &str,
    location: &str,
    mut commit: DeltaWriteOptions,
    change: &ColumnChange,
) -> Result<StatementOutcome, ExecutionError> {
    let stores = &runner.context.execution.stores;
    let mut declared = Schema::empty();
    let alteration = match change {
        ColumnChange::Add(columns) => {
            declared = describe_columns(runner, columns).await?;
            commit.options.local_times = local_times::list_columns(&declared).collect();
            let store = |field: &Field| {
                field.clone().with_data_type(types::prepared_type(field.data_type()).unwrap_or(field.data_type().clone()))
            };
            let stored: Vec<Field> = declared.fields().iter().map(|field| store(field)).collect();
            TableAlteration::AddColumns(columns.iter().map(|(parent, _)| parent.clone()).collect(), Schema::new(stored))
        }
        ColumnChange::Rename(path, name) => TableAlteration::RenameColumn(path.clone(), name.clone()),
        ColumnChange::Drop(paths, may_be_absent) => TableAlteration::DropColumns(paths.clone(), *may_be_absent),
    };
    let mut options = commit.options.clone();
    Box::pin(alter_table(stores, location, commit, alteration)).await?;

    let key = runner.qualify(name);
    if !is_declared(&runner.request.job.tables, name, runner.dialect) {
        let update = |state: &mut CatalogState, _: &DirectoryClaim| {
            if let Some(CatalogObject::Table(table)) = state.objects.get_mut(&key) {
                update_notes(table, change, &declared);
            }
            Ok(())
        };
        runner.change(&format!("ALTER {key}"), &update).await?;
    }

    options.schema_mode = Some(SchemaMode::Overwrite);
    let layout = if options.local_times.is_empty() { None } else { read_layout(stores, location).await? };
    Ok(StatementOutcome::Done(layout.and_then(|layout| local_times::describe_loss(&layout, &options)).into_iter().collect()))
}

/// Returns the types of new columns.
async fn describe_columns(
    runner: &StatementRunner<'_>,
    columns: &[(Vec<String>, ColumnDeclaration)],
) -> Result<Schema, ExecutionError> {
    reject_duplicates(columns.iter().map(|(_, column)| &column.name))?;
    let mut items = Vec::new();
    for (_, column) in columns {
        if column.is_required {
            let message = format!("the new column `{}` cannot be NOT NULL, because the existing rows have no value", column.name);
            return Err(statement_error(message, "add it, fill it with UPDATE, and then add a CHECK constraint").into());
        }
        items.push(format!("CAST(NULL AS {}) AS {}", column.type_sql, runner.dialect.quote(&column.name)));
    }
    let schema = runner.describe(&SqlQuery::new(runner.dialect, format!("SELECT {}", items.join(", ")))).await?;
    Ok(Schema::clone(&schema))
}

/// Keeps the comments and the declared types in step with the columns. `added` has the types of new ones.
fn update_notes(table: &mut CatalogTable, change: &ColumnChange, added: &Schema) {
    // Removes the notes on a column, and returns its comment and its declared type.
    let take = |table: &mut CatalogTable, name: &str| {
        let key = table.comments.keys().find(|key| key.to_lowercase() == name.to_lowercase()).cloned();
        let start = format!("{} ", SqlDialect::Spark.quote(name));
        let is_own = |declaration: &mut String| declaration.to_lowercase().starts_with(&start.to_lowercase());
        let declaration = table.narrow_columns.extract_if(.., is_own).last();
        (key.and_then(|key| table.comments.remove(&key)), declaration.and_then(|text| Some(text.get(start.len()..)?.to_owned())))
    };
    match change {
        ColumnChange::Add(columns) => {
            for ((parent, column), field) in columns.iter().zip(added.fields()) {
                // The declared type of a struct would lack its new field.
                take(table, parent.first().unwrap_or(&column.name));
                if parent.is_empty() {
                    table.comments.extend(column.comment.clone().map(|comment| (column.name.clone(), comment)));
                    table.narrow_columns.extend(list_narrow_columns(&Schema::new([field.clone()])));
                }
            }
        }
        ColumnChange::Rename(path, name) if path.len() == 1 => {
            let (comment, declared_type) = take(table, &path[0]);
            table.comments.extend(comment.map(|comment| (name.clone(), comment)));
            table.narrow_columns.extend(declared_type.map(|text| format!("{} {text}", SqlDialect::Spark.quote(name))));
        }
        ColumnChange::Rename(path, _) => {
            take(table, &path[0]);
        }
        ColumnChange::Drop(paths, _) => {
            for path in paths {
                take(table, &path[0]);
            }
        }
    }
}

/// Gives a table of the catalog another name. Its files stay where they are.
pub(super) async fn rename_table(
    runner: &StatementRunner<'_>,
    name: &str,
    new_name: &str,
) -> Result<StatementOutcome, ExecutionError> {
    let name = qualify_unhidden(runner, name)?;
    // As in Spark, a table stays in its database unless another one is named.
    let database = name.split_once('.').filter(|_| !new_name.contains('.')).map(|(database, _)| format!("{database}."));
    let new_name = qualify_unhidden(runner, &(database.unwrap_or_default() + new_name))?;
    let outcome = runner
        .change(&format!("RENAME TABLE {name} TO {new_name}"), &|state, _| {
            if state.find(&name)?.kind() != ObjectKind::Table {
                return Err(statement_error(format!("`{name}` is a view"), "create it again under the new name"));
            }
            state.check_creation(&new_name, ObjectKind::Table, ExistingObjectRule::Fail).map_err(|error| {
                if state.objects.contains_key(&new_name) { error.hint("choose another name, or drop that first") } else { error }
            })?;
            let table = state.objects.remove(&name);
            state.objects.extend(table.map(|table| (new_name.clone(), table)));
            Ok(())
        })
        .await?;
    // A grant names its table, and must not pass to a later one of that name.
    revoke_on_missing_objects(runner, &runner.warehouse.load().await?).await?;
    Ok(outcome)
}
