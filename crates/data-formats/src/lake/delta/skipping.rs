//! Data skipping: the per-file statistics of the Delta log, in the form that DataFusion's pruning predicates read.
//!
//! Other writers round or truncate some bounds. Those are widened or ignored, so that a file with a matching row is
//! never skipped.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, OnceLock};

use arrow::array::{ArrayRef, AsArray, BooleanArray, StringArray, UInt64Array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, TimeUnit, TimestampMicrosecondType};
use datafusion::common::{Column as ColumnName, ScalarValue};
use datafusion::physical_optimizer::pruning::PruningStatistics;
use serde::Deserialize;
use serde_json::Value;

use super::log::DeltaDataFile;
use crate::lake::snapshot::SnapshotColumn;
use crate::types;

/// The largest decimal precision whose bounds stay exact if a writer stores them as doubles, as the `deltalake` package
/// does.
const MAX_EXACT_DIGITS: u8 = 15;

/// Spark and deltalake truncate timestamp bounds to milliseconds.
const TIMESTAMP_TOLERANCE_MICROS: i64 = 999;

/// The statistics of all files of a table.
pub(super) struct LogStatistics {
    columns: Vec<SnapshotColumn>,
    files: Vec<DeltaDataFile>,
    /// The statistics of each file, once a predicate has needed them.
    parsed: OnceLock<Vec<ParsedStatistics>>,
}

/// The `stats` of an `add` action, keyed by physical column names.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ParsedStatistics {
    num_records: Option<u64>,
    min_values: Option<HashMap<String, Value>>,
    max_values: Option<HashMap<String, Value>>,
    null_count: Option<HashMap<String, Value>>,
}

#[derive(Clone, Copy, PartialEq)]
enum BoundSide {
    Min,
    Max,
}

impl LogStatistics {
    pub(super) fn new(columns: Vec<SnapshotColumn>, files: Vec<DeltaDataFile>) -> Self {
        Self { columns, files, parsed: OnceLock::new() }
    }

    /// Parses the statistics. They are optional in the protocol, so a file whose statistics cannot be parsed is never skipped.
    fn parse(&self) -> &[ParsedStatistics] {
        let parse = |file: &DeltaDataFile| {
            file.statistics.as_deref().and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
        };
        self.parsed.get_or_init(|| self.files.iter().map(parse).collect())
    }

    /// Returns the column and its type, unless it is missing or nested.
    fn find_column(&self, name: &ColumnName) -> Option<(&SnapshotColumn, DataType)> {
        let column = self.columns.iter().find(|column| column.spec.name == name.name)?;
        Some((column, types::parse(&column.spec.kind).filter(|data_type| !data_type.is_nested())?))
    }

    /// Returns the lower or upper bound of a column in each file, with null where it is unknown or unreliable.
    fn bounds(&self, name: &ColumnName, side: BoundSide) -> Option<ArrayRef> {
        let (column, data_type) = self.find_column(name)?;
        if matches!(data_type, DataType::Decimal128(precision, _) if precision > MAX_EXACT_DIGITS) {
            return None;
        }
        let bound_text = |(file, statistics): (&DeltaDataFile, &ParsedStatistics)| {
            // Other writers leave NaN out of their bounds. Sheaf writes none for a column that contains NaN.
            if data_type.is_floating() && file.writer().is_none() {
                return None;
            }
            let bounds = if side == BoundSide::Min { &statistics.min_values } else { &statistics.max_values };
            match (bounds.as_ref()?.get(&column.field.physical_names[0])?, &data_type) {
                // A long string may have been cut to a prefix.
                (Value::String(bound_text), DataType::Utf8) if side == BoundSide::Max => {
                    Some(format!("{bound_text}{}", char::MAX))
                }
                (Value::String(bound_text), _) => Some(bound_text.clone()),
                (_, DataType::Utf8) => None,
                (other @ (Value::Number(_) | Value::Bool(_)), _) => Some(other.to_string()),
                _ => None,
            }
        };
        let bound_strings: StringArray = self.files.iter().zip(self.parse()).map(bound_text).collect();
        let bounds = cast(&bound_strings, &data_type).ok()?;
        let DataType::Timestamp(TimeUnit::Microsecond, time_zone) = data_type else { return Some(bounds) };
        let widen = |time: i64| match side {
            BoundSide::Max => time.saturating_add(TIMESTAMP_TOLERANCE_MICROS),
            // Truncation toward zero raises a time before 1970.
            BoundSide::Min if time <= 0 => time.saturating_sub(TIMESTAMP_TOLERANCE_MICROS),
            BoundSide::Min => time,
        };
        let times = bounds.as_primitive::<TimestampMicrosecondType>();
        Some(Arc::new(times.unary::<_, TimestampMicrosecondType>(widen).with_timezone_opt(time_zone)))
    }
}

impl PruningStatistics for LogStatistics {
    fn min_values(&self, column: &ColumnName) -> Option<ArrayRef> {
        self.bounds(column, BoundSide::Min)
    }

    fn max_values(&self, column: &ColumnName) -> Option<ArrayRef> {
        self.bounds(column, BoundSide::Max)
    }

    fn num_containers(&self) -> usize {
        self.files.len()
    }

    fn null_counts(&self, column: &ColumnName) -> Option<ArrayRef> {
        let (column, _) = self.find_column(column)?;
        // With a deletion vector, the count may or may not include the deleted rows.
        let count = |(file, statistics): (&DeltaDataFile, &ParsedStatistics)| {
            statistics
                .null_count
                .as_ref()
                .filter(|_| file.deletion_vector.is_none())?
                .get(&column.field.physical_names[0])?
                .as_u64()
        };
        Some(Arc::new(self.files.iter().zip(self.parse()).map(count).collect::<UInt64Array>()))
    }

    fn row_counts(&self) -> Option<ArrayRef> {
        Some(Arc::new(self.parse().iter().map(|statistics| statistics.num_records).collect::<UInt64Array>()))
    }

    fn contained(&self, _: &ColumnName, _: &HashSet<ScalarValue>) -> Option<BooleanArray> {
        None
    }
}
