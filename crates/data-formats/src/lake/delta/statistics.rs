//! Per-file statistics for the Delta log, computed from the Parquet footers of new data files.

use std::collections::{BTreeMap, BTreeSet};

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use arrow::datatypes::{DataType, Decimal128Type, DecimalType, Float32Type, Float64Type, Schema};
use chrono::{DateTime, Datelike, Utc};
use datafusion::common::ScalarValue;
use delta_kernel::table_properties::DataSkippingNumIndexedCols;
use delta_kernel::{KernelResult, Snapshot};
use parquet::arrow::arrow_reader::statistics::StatisticsConverter;
use parquet::errors::ParquetError;
use parquet::file::metadata::ParquetMetaData;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::engine::KernelEngine;
use super::layout::DeltaLayout;
use crate::lake::delta::layout::PartitionValues;

/// The floating-point columns of a data file that contain NaN.
///
/// Parquet bounds ignore NaN, but Spark and Sheaf order it above every number. A reader that trusted such bounds would skip rows
/// that match, so these columns get no bounds in the log.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct NanColumns(BTreeSet<String>);

impl NanColumns {
    /// Adds the columns of other rows.
    pub fn merge(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    /// Records the columns of a batch that contain NaN.
    pub fn observe(&mut self, rows: &RecordBatch) {
        for (field, values) in rows.schema_ref().fields().iter().zip(rows.columns()) {
            let has_nan = match values.data_type() {
                DataType::Float32 => values.as_primitive::<Float32Type>().iter().flatten().any(f32::is_nan),
                DataType::Float64 => values.as_primitive::<Float64Type>().iter().flatten().any(f64::is_nan),
                _ => false,
            };
            if has_nan {
                self.0.insert(field.name().clone());
            }
        }
    }
}

/// The metadata that the Delta log records about a data file, apart from its path. The writer of the file provides it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileDescription {
    pub(crate) partition_values: PartitionValues,
    pub(crate) size: u64,
    /// Statistics as JSON text.
    pub(crate) statistics: String,
    /// Whether the file belongs to the change data feed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_change: bool,
}

impl DeltaLayout {
    /// Describes a data file of `size` bytes that has just been written. An empty value in `partition` stands for null.
    pub fn describe_file(
        &self,
        schema: &Schema,
        footer: &ParquetMetaData,
        nan_columns: &NanColumns,
        size: u64,
        partition: &[String],
    ) -> Result<FileDescription, ParquetError> {
        let statistics = to_json(schema, footer, nan_columns, &self.indexed_columns)?;
        let values = partition.iter().map(|text| (!text.is_empty()).then(|| text.clone()));
        let partition_values = self.physical_partition_columns().into_iter().zip(values).collect();
        Ok(FileDescription { partition_values, size, statistics, is_change: self.is_change_partition(partition) })
    }
}

/// Returns the physical names of the columns that get statistics: those that the table's properties select (by default the first
/// 32), and the clustering columns.
pub(super) fn indexed_columns(layout: &DeltaLayout, table: Option<(&Snapshot, &KernelEngine)>) -> KernelResult<BTreeSet<String>> {
    let properties = table.map(|(snapshot, _)| snapshot.table_properties());
    let count = match properties.and_then(|properties| properties.data_skipping_num_indexed_cols).unwrap_or_default() {
        DataSkippingNumIndexedCols::AllColumns => usize::MAX,
        DataSkippingNumIndexedCols::NumColumns(count) => usize::try_from(count).unwrap_or(usize::MAX),
    };
    let explicit_columns = properties.and_then(|properties| properties.data_skipping_stats_columns.as_ref());
    let mut columns = BTreeSet::new();
    for (position, (logical, physical)) in layout.data_columns().enumerate() {
        if explicit_columns
            .map_or(position < count, |explicit_columns| explicit_columns.iter().any(|column| column.path() == [logical]))
        {
            columns.insert(physical.to_owned());
        }
    }
    if let Some((snapshot, engine)) = table {
        let clustering = snapshot.reader().get_physical_clustering_columns(engine)?.unwrap_or_default();
        columns.extend(clustering.iter().filter_map(|column| column.path().first().cloned()));
    }
    Ok(columns)
}

/// The `stats` of an `add` action.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct FileStatistics<'a> {
    num_records: u64,
    min_values: BTreeMap<&'a str, Box<RawValue>>,
    max_values: BTreeMap<&'a str, Box<RawValue>>,
    null_count: BTreeMap<&'a str, u64>,
}

/// Returns the statistics of a data file as the JSON text of the log. Nested columns get none.
fn to_json(
    schema: &Schema,
    file: &ParquetMetaData,
    nan_columns: &NanColumns,
    indexed: &BTreeSet<String>,
) -> Result<String, ParquetError> {
    let mut statistics =
        FileStatistics { num_records: file.file_metadata().num_rows().unsigned_abs(), ..FileStatistics::default() };
    for field in schema.fields().iter().filter(|field| indexed.contains(field.name()) && !field.data_type().is_nested()) {
        let name = field.name().as_str();
        let Some((nulls, bounds)) = summarize_column(schema, file, nan_columns, name)? else { continue };
        statistics.null_count.insert(name, nulls);
        if let Some((min, max)) = bounds.and_then(|[min, max]| bound_json(min).zip(bound_json(max))) {
            statistics.min_values.insert(name, min);
            statistics.max_values.insert(name, max);
        }
    }
    serde_json::to_string(&statistics).map_err(|error| ParquetError::External(Box::new(error)))
}

/// The number of nulls in a column, and its minimum and maximum if they are known.
pub(crate) type ColumnSummary = (u64, Option<[ScalarValue; 2]>);

/// Returns the statistics of a column that is not nested, unless the null count of a row group is unknown.
pub(crate) fn summarize_column(
    schema: &Schema,
    file: &ParquetMetaData,
    nan_columns: &NanColumns,
    name: &str,
) -> Result<Option<ColumnSummary>, ParquetError> {
    let groups = file.row_groups();
    let converter = StatisticsConverter::try_new(name, schema, file.file_metadata().schema_descr())?;
    let converter = converter.with_missing_null_counts_as_zero(false);
    let nulls = converter.row_group_null_counts(groups)?;
    if nulls.null_count() > 0 {
        return Ok(None);
    }
    let non_null_groups: Vec<usize> =
        (0..groups.len()).filter(|group| nulls.value(*group) < groups[*group].num_rows().unsigned_abs()).collect();
    let min = extreme_bound(&converter.row_group_mins(groups)?, &non_null_groups, ScalarValue::lt);
    let max = extreme_bound(&converter.row_group_maxes(groups)?, &non_null_groups, ScalarValue::gt);
    let bounds = min.zip(max).filter(|_| !nan_columns.0.contains(name));
    Ok(Some((nulls.values().iter().sum(), bounds.map(|(min, max)| [replace_zero(min, -0.0), replace_zero(max, 0.0)]))))
}

/// Returns the minimum or maximum of the bounds of the given row groups, or `None` if one of them has no bound.
/// `exceeds` is `lt` for the minimum and `gt` for the maximum.
fn extreme_bound(bounds: &ArrayRef, groups: &[usize], exceeds: fn(&ScalarValue, &ScalarValue) -> bool) -> Option<ScalarValue> {
    let mut extreme = None;
    for group in groups {
        let bound = ScalarValue::try_from_array(bounds, *group).ok().filter(|bound| !bound.is_null())?;
        if extreme.as_ref().is_none_or(|extreme| exceeds(&bound, extreme)) {
            extreme = Some(bound);
        }
    }
    extreme
}

/// Gives a bound of zero the sign of `zero`, so that the bounds contain both zeros also for a reader that tells them apart.
fn replace_zero(bound: ScalarValue, zero: f32) -> ScalarValue {
    match bound {
        ScalarValue::Float32(Some(0.0)) => zero.into(),
        ScalarValue::Float64(Some(0.0)) => f64::from(zero).into(),
        other => other,
    }
}

/// Returns a bound as JSON, or `None` if the log has no notation for it.
fn bound_json(bound: ScalarValue) -> Option<Box<RawValue>> {
    let format_time =
        |time: DateTime<Utc>, format: &str| (1..=9999).contains(&time.year()).then(|| format!("\"{}\"", time.format(format)));
    let number = |value: f64| serde_json::Number::from_f64(value).map(|number| number.to_string());
    let text = match bound {
        ScalarValue::Float32(value) => number(value?.into())?,
        ScalarValue::Float64(value) => number(value?)?,
        ScalarValue::Decimal128(value, precision, scale) => Decimal128Type::format_decimal(value?, precision, scale),
        ScalarValue::Utf8(value) => serde_json::Value::from(value?).to_string(),
        ScalarValue::Date32(days) => format_time(DateTime::from_timestamp(i64::from(days?) * 86_400, 0)?, "%Y-%m-%d")?,
        ScalarValue::TimestampMicrosecond(micros, time_zone) => {
            let format = if time_zone.is_some() { "%Y-%m-%dT%H:%M:%S%.6fZ" } else { "%Y-%m-%dT%H:%M:%S%.6f" };
            format_time(DateTime::from_timestamp_micros(micros?)?, format)?
        }
        other if other.data_type().is_integer() || other.data_type() == DataType::Boolean => other.to_string(),
        _ => return None,
    };
    RawValue::from_string(text).ok()
}
