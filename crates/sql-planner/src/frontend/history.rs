//! Adapts the SQL of point-in-time features to the column types of their tables, and warns about time zones.
//!
//! The `point_in_time` section of a job file defines aggregates over the events that precede each row. It is compiled to a
//! view, which is specialized here when the types are known. See [`sheaf_sql_spec::history`].

use std::borrow::Cow;

use arrow::array::AsArray;
use arrow::compute::cast;
use arrow::datatypes::{DataType, Int64Type, TimeUnit};
use parquet::arrow::arrow_reader::statistics::StatisticsConverter;
use sheaf_data_formats::parquet_file::ParquetFile;
use sheaf_data_formats::table::{OpenTable, TableFileStats};
use sheaf_data_formats::types;
use sheaf_errors::JobError;
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_spec::history::SECTION;
use sheaf_table_spec::TableSpec;
use sheaf_table_spec::column_names::{match_column, respell};

use super::catalog::QueryScope;

/// Returns the SQL to plan for a view, and any warnings. Other views keep their SQL.
pub(super) fn specialize_view<'a>(sql: &'a SqlQuery, scope: &QueryScope) -> Result<(Cow<'a, SqlQuery>, Vec<String>), JobError> {
    let Some(spec) = sql.point_in_time()? else { return Ok((Cow::Borrowed(sql), Vec::new())) };
    let find_schema = |table: &str| scope.table_schemas.iter().find(|(name, _)| name == table).map(|(_, schema)| schema);

    // The generated SQL also defines the times and keys as aliases, which would add columns in another case.
    let mut spec = spec.clone();
    for table in std::iter::once(&mut spec.rows).chain(spec.sources.iter_mut().map(|source| &mut source.table)) {
        let Some(schema) = find_schema(&table.name).filter(|_| !scope.has_exact_names) else { continue };
        for name in table.entity_keys.iter_mut().chain([&mut table.time]) {
            respell(name, schema.fields().iter().map(|field| field.name().as_str()), SECTION)?;
        }
    }
    if let Some(schema) = find_schema(&spec.rows.name).filter(|_| !scope.has_exact_names) {
        for name in spec.sources.iter_mut().flat_map(|source| &mut source.row_keys) {
            respell(name, schema.fields().iter().map(|field| field.name().as_str()), SECTION)?;
        }
    }
    let specialized_view = spec.to_sql(&|table, column| {
        let schema = find_schema(table)?;
        let column = match_column(column, schema.fields().iter().map(|field| field.name().as_str()), "").ok()??;
        Some(schema.field_with_name(column).ok()?.data_type().clone())
    })?;
    Ok((Cow::Owned(SqlQuery::plain(specialized_view.sql)), specialized_view.warnings))
}

/// Returns warnings about time zones and local midnights in a job's `point_in_time` section, based on Parquet footers.
pub fn zone_warnings(specs: &[TableSpec], tables: &[(String, OpenTable)]) -> Result<Vec<String>, JobError> {
    let stored_type = |table: &str, column: &str| {
        let (_, open_table) = tables.iter().find(|(name, _)| name == table)?;
        let footer_field = match &open_table.stats {
            TableFileStats::Parquet(files) => files.first().and_then(|file| file.schema().field_with_name(column).ok()),
            _ => None,
        };
        let declared_type = || types::parse(&open_table.columns.iter().find(|spec| spec.name == column)?.kind);
        footer_field.map(|field| field.data_type().clone()).or_else(declared_type)
    };
    let bounds = |table: &str, column: &str| match tables
        .iter()
        .find(|(name, _)| name == table)
        .map(|(_, open_table)| &open_table.stats)
    {
        Some(TableFileStats::Parquet(files)) => {
            files.iter().map(|file| read_time_bounds(file, column)).collect::<Option<Vec<_>>>().unwrap_or_default().concat()
        }
        _ => Vec::new(),
    };
    let mut warnings = Vec::new();
    for sql in specs.iter().filter(|table| !table.replaces_existing).filter_map(|table| table.sql.as_deref()) {
        warnings.extend(SqlQuery::decode(sql).point_in_time()?.iter().flat_map(|spec| spec.file_warnings(&stored_type, &bounds)));
    }
    Ok(warnings)
}

/// Returns the minimum and maximum of each row group of a timestamp column in seconds, as far as the footer has them.
fn read_time_bounds(file: &ParquetFile, column: &str) -> Option<Vec<i64>> {
    let (footer, mut seconds) = (file.metadata(), Vec::new());
    let converter = StatisticsConverter::try_new(column, file.schema(), footer.file_metadata().schema_descr()).ok()?;
    for bounds in [converter.row_group_mins(footer.row_groups()), converter.row_group_maxes(footer.row_groups())] {
        let bounds = cast(&bounds.ok()?, &DataType::Timestamp(TimeUnit::Second, None)).ok()?;
        seconds.extend(cast(&bounds, &DataType::Int64).ok()?.as_primitive::<Int64Type>().iter().flatten());
    }
    Some(seconds)
}
