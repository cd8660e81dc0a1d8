//! Table columns: the names and types that the catalog records, and their comparison with those of new rows.

use std::collections::BTreeMap;

use arrow_schema::{DataType, Schema};
use sheaf_data_formats::types::{self, ColumnSpec};
use sheaf_errors::JobError;
use sheaf_errors::suggest::suggest_name;
use sheaf_sql_functions::values::types::canonical_type;
use sheaf_sql_planner::store_assignment::{cast_sql, spark_type_sql};
use sheaf_table_spec::{SqlDialect, quote_identifier};

use super::state::{CatalogTable, statement_error};

/// Returns the columns of a schema. As in Spark, the partition columns of a table without a log come last.
pub fn list_columns(schema: &Schema, last: &[String]) -> Vec<ColumnSpec> {
    let fields = schema.fields().iter();
    let mut columns: Vec<_> = fields.map(|field| ColumnSpec::new(field.name().clone(), name_type(field.data_type()))).collect();
    columns.sort_by_key(|column| last.iter().position(|name| *name == column.name));
    columns
}

fn name_type(data_type: &DataType) -> String {
    types::name(types::prepared_type(data_type).as_ref().unwrap_or(data_type))
}

pub fn column_type(column: &ColumnSpec) -> DataType {
    if column.kind == types::VECTOR { types::spark_vector() } else { types::parse(&column.kind).unwrap_or(DataType::Null) }
}

/// Returns the columns of a Parquet table whose files have a type that a job does not write by itself, such as local timestamps.
pub fn list_file_types(table: &CatalogTable) -> BTreeMap<String, String> {
    let differs = |column: &&ColumnSpec| {
        let stored = column_type(column);
        !table.has_log()
            && !types::contains_type(&stored, &DataType::is_null)
            && types::prepared_type(&stored).is_some_and(|prepared| prepared != stored)
    };
    table.columns.iter().filter(differs).map(|column| (column.name.clone(), column.kind.clone())).collect()
}

/// Declares the columns that are read with another type: lists of narrow integers, local timestamps and Spark's vectors.
pub fn list_narrow_columns(schema: &Schema) -> Vec<String> {
    let mut declarations = Vec::new();
    for field in schema.fields() {
        let given = spark_type_sql(&canonical_type(field.data_type()));
        let stored = types::prepared_type(field.data_type()).map(|stored| spark_type_sql(&stored));
        if stored.is_some_and(|stored| stored != given) || types::field_type_name(field) == types::VECTOR {
            declarations.push(format!("{} {given}", SqlDialect::Spark.quote(field.name())));
        }
    }
    declarations
}

/// Returns the position of a column. An exact match goes before one that ignores case.
pub fn find_column(columns: &[ColumnSpec], name: &str) -> Result<usize, JobError> {
    let names = || columns.iter().map(|column| column.name.as_str());
    let position =
        names().position(|known| known == name).or_else(|| names().position(|known| known.to_lowercase() == name.to_lowercase()));
    position
        .ok_or_else(|| statement_error(format!("the table has no column `{name}`"), suggest_name(name, names(), "its columns:")))
}

/// Checks that files with the columns `found` can be read as part of a table without a log.
pub fn check_same_columns(table: &[ColumnSpec], found: &[ColumnSpec], source: &str, hint: &str) -> Result<(), JobError> {
    let describe = |column: Option<&ColumnSpec>| match column {
        Some(column) => format!("`{}` of type {}", column.name, name_type(&canonical_type(&column_type(column)))),
        None => "missing".to_owned(),
    };
    for index in 0..table.len().max(found.len()) {
        let [expected, actual] = [table, found].map(|columns| describe(columns.get(index)));
        if expected != actual {
            return Err(statement_error(
                format!("column {} is {expected} in the table, but {actual} in {source}", index + 1),
                hint,
            ));
        }
    }
    Ok(())
}

/// Returns a query in the default dialect that has these columns and no rows.
pub fn select_no_rows(columns: &[ColumnSpec]) -> String {
    let select = |column: &ColumnSpec| {
        format!("{} AS {}", cast_sql("NULL", &column_type(column), SqlDialect::Sheaf), quote_identifier(&column.name))
    };
    format!("SELECT {} WHERE false", columns.iter().map(select).collect::<Vec<_>>().join(", "))
}
