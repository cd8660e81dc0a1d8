//! Table statistics for query planning: row counts, column estimates from Parquet footers, and whether files can be
//! pruned or split.
//!
//! Only the row count is exact. A query result is never computed from a footer's min and max values, which ignore NaN
//! and may be truncated.

use std::collections::HashMap;

use arrow::datatypes::{DataType, SchemaRef};
use datafusion::common::stats::Precision;
use datafusion::common::{ColumnStatistics, DataFusionError, Statistics};
use datafusion::datasource::physical_plan::parquet::metadata::DFParquetMetadata;
use sheaf_data_formats::parquet_file::{FooterSummary, ParquetFile, estimate_decoded_bytes};
use sheaf_data_formats::table::{TableFileStats, row_position};
use sheaf_data_formats::types;
use sheaf_data_formats::types::ColumnSpec;
use sheaf_data_storage::error::DataError;

/// The statistics and capabilities that a scan can rely on.
#[derive(Debug, Clone)]
pub(super) struct ScanProperties {
    /// The exact row count, and estimates for the columns.
    pub(super) statistics: Statistics,
    /// For each column, whether a Parquet scan is given the filters on it.
    pub(super) prunable: Vec<bool>,
    /// Whether a reader can start at any line of a file.
    pub(super) splittable: bool,
}

/// Returns the properties of a scan of `columns`, of which the last `partition_columns` are partition columns.
pub(super) fn scan_properties(
    file_stats: &TableFileStats,
    columns: &[ColumnSpec],
    partition_columns: usize,
) -> Result<ScanProperties, DataError> {
    if let Some(index) = row_position::find_column(columns).filter(|_| partition_columns > 0) {
        let mut properties = scan_properties(file_stats, &columns[..index], partition_columns - 1)?;
        properties.statistics.column_statistics.push(ColumnStatistics::new_unknown());
        properties.prunable.push(false);
        return Ok(properties);
    }
    let schema = types::schema(columns);
    let from_row_count = |rows: u64| Statistics {
        num_rows: usize::try_from(rows).map_or(Precision::Absent, Precision::Exact),
        ..Statistics::new_unknown(&schema)
    };
    let (mut statistics, splittable) = match file_stats {
        TableFileStats::Parquet(footers) if partition_columns == 0 => (merge_footer_statistics(footers, &schema)?, true),
        TableFileStats::Parquet(footers) => (from_row_count(footers.rows()), true),
        TableFileStats::Rows { rows } => (from_row_count(*rows), true),
        TableFileStats::Text { rows, splittable, .. } => (from_row_count(*rows), *splittable),
    };
    if let TableFileStats::Parquet(footers) = file_stats {
        estimate_decoded_sizes(&mut statistics, footers, &schema);
    }

    let is_prunable = |(index, column): (usize, &ColumnSpec)| {
        let data_type = schema.field(index).data_type();
        let is_ordered = !data_type.is_floating() && !data_type.is_null() && !data_type.is_nested();
        let is_converted = [types::UNMARKED_UTF8, types::UUID].contains(&column.kind.as_str());
        let summary = if let TableFileStats::Parquet(footers) = file_stats { footers.columns.get(index) } else { None };
        is_ordered && !is_converted && summary.is_none_or(|summary| summary.has_reliable_statistics)
    };
    Ok(ScanProperties { statistics, prunable: columns.iter().enumerate().map(is_prunable).collect(), splittable })
}

fn merge_footer_statistics(footers: &FooterSummary, schema: &SchemaRef) -> Result<Statistics, DataError> {
    let per_file = footers.iter().map(|file| file_statistics(file, schema)).collect::<Result<Vec<_>, _>>();
    let merged = per_file.and_then(|per_file| match per_file.is_empty() {
        true => Ok(Statistics::new_unknown(schema)),
        false => Statistics::try_merge_iter(&per_file, schema),
    });
    let mut statistics = merged.map_err(|e| DataError::internal("footers of Parquet files", e.strip_backtrace()))?;
    // The footers may be only a sample of the files or of their row groups.
    let sampled_rows: u64 = footers.iter().flat_map(ParquetFile::row_group_rows).sum();
    if sampled_rows < footers.rows() {
        extrapolate(&mut statistics, footers, sampled_rows);
    }
    Ok(statistics)
}

/// Estimates the sizes of strings and nested columns. DataFusion has none for the latter, and counts a string of a dictionary
/// only once.
fn estimate_decoded_sizes(statistics: &mut Statistics, footers: &FooterSummary, schema: &SchemaRef) {
    let mut sampled_bytes: HashMap<&str, f64> = HashMap::new();
    let mut sampled_rows = 0.0_f64;
    for group in footers.iter().flat_map(|file| file.metadata().row_groups()) {
        sampled_rows += group.num_rows() as f64;
        for chunk in group.columns() {
            let Some(name) = chunk.column_path().parts().first() else { continue };
            *sampled_bytes.entry(name).or_default() += estimate_decoded_bytes(chunk);
        }
    }
    for (column, field) in statistics.column_statistics.iter_mut().zip(schema.fields()) {
        let is_variable = field.data_type().is_nested() || matches!(field.data_type(), DataType::Utf8 | DataType::Binary);
        if let Some(bytes) = sampled_bytes.get(field.name().as_str()).filter(|_| is_variable) {
            column.byte_size = Precision::Inexact((bytes / sampled_rows.max(1.0) * footers.rows() as f64) as usize);
        }
    }
}

/// Scales the statistics of the sampled footers up to the whole table. The bounds remain those of the sample.
fn extrapolate(statistics: &mut Statistics, footers: &FooterSummary, sampled_rows: u64) {
    let factor = footers.rows() as f64 / sampled_rows as f64;
    let scale = |size: Precision<usize>| match size.get_value() {
        Some(size) if sampled_rows > 0 => Precision::Inexact((*size as f64 * factor) as usize),
        _ => Precision::Absent,
    };
    statistics.num_rows = usize::try_from(footers.rows()).map_or(Precision::Absent, Precision::Exact);
    statistics.total_byte_size = scale(statistics.total_byte_size);
    for (column, summary) in statistics.column_statistics.iter_mut().zip(&footers.columns) {
        column.byte_size = scale(column.byte_size);
        column.null_count = summary.nulls.map_or(Precision::Absent, |nulls| Precision::Inexact(nulls as usize));
        (column.sum_value, column.distinct_count) = (Precision::Absent, Precision::Absent);
    }
}

/// Returns the statistics of one file: the exact row count, and estimates for the columns whose statistics are usable.
fn file_statistics(file: &ParquetFile, schema: &SchemaRef) -> Result<Statistics, DataFusionError> {
    let footer_statistics = DFParquetMetadata::statistics_from_parquet_metadata(file.metadata(), schema)?;
    let estimate = |(i, column): (usize, ColumnStatistics)| {
        let (table_type, file_type) = (schema.field(i).data_type(), file.schema().field(i).data_type());
        match table_type {
            DataType::Null => ColumnStatistics::new_unknown(),
            // Bounds that would have to be cast first are left out.
            _ if table_type.is_floating() || table_type != file_type => without_bounds(column).to_inexact(),
            _ => with_valid_bounds(column).to_inexact(),
        }
    };
    let column_statistics = footer_statistics.column_statistics.into_iter().enumerate().map(estimate).collect();
    Ok(Statistics {
        num_rows: footer_statistics.num_rows,
        total_byte_size: footer_statistics.total_byte_size.to_inexact(),
        column_statistics,
    })
}

fn without_bounds(column: ColumnStatistics) -> ColumnStatistics {
    ColumnStatistics { min_value: Precision::Absent, max_value: Precision::Absent, ..column }
}

/// Drops the bounds unless they are valid. A footer without statistics gives null bounds, and old writers compared
/// unsigned integers as signed, so the minimum may exceed the maximum.
fn with_valid_bounds(column: ColumnStatistics) -> ColumnStatistics {
    let bounds = column.min_value.get_value().zip(column.max_value.get_value());
    let is_valid = bounds.is_some_and(|(min, max)| !min.is_null() && !max.is_null() && min <= max);
    if is_valid { column } else { without_bounds(column) }
}
