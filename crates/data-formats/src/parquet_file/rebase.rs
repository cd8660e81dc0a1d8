//! Rebasing: converts the dates and timestamps of Spark's legacy calendar to the proleptic Gregorian calendar.
//!
//! Spark 2 always wrote that calendar, and later versions do with `datetimeRebaseModeInWrite=LEGACY`. The footer says so.
//! The calendars differ for dates before 1582-10-15, and for timestamps before 1900.

use std::sync::Arc;

use arrow::array::timezone::Tz;
use arrow::array::{Array, ArrayData, AsArray, RecordBatch, RecordBatchOptions, make_array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Date32Type, Int64Type, TimeUnit};
use arrow::error::ArrowError;
use parquet::basic::{ConvertedType, Type as PhysicalType};
use parquet::file::metadata::{ColumnChunkMetaData, ParquetMetaData};
use parquet::file::statistics::Statistics;

use crate::columns::legacy_calendar::{
    DAY_SECONDS, GREGORIAN_START, JAVA_ZONES_START, find_java_offset, find_utc_offset, julian_lag, parse_java_zone,
};

/// The conversion of one file.
#[derive(Debug, Clone)]
pub(super) struct CalendarRebase {
    /// Whether each leaf column is in the legacy calendar.
    is_legacy: Arc<[bool]>,
    /// The writer's time zone, or `None` for UTC. Spark records it since version 3.2.
    zone: Option<Tz>,
}

impl CalendarRebase {
    /// Returns the conversion that a file needs, or `None` if it has no value that the calendars could disagree on.
    pub(super) fn for_file(footer: &ParquetMetaData) -> Result<Option<Self>, String> {
        let entries = footer.file_metadata().key_value_metadata().map_or(&[][..], Vec::as_slice);
        let find = |name: &str| {
            let entry = entries.iter().find(|entry| entry.key.strip_prefix("org.apache.spark.") == Some(name));
            entry.map(|entry| entry.value.as_deref().unwrap_or_default())
        };
        let Some(version) = find("version") else { return Ok(None) };
        let is_before =
            |major: u32, minor: u32| version.split('.').map_while(|part| part.parse::<u32>().ok()).take(2).lt([major, minor]);
        let has_legacy_values = is_before(3, 0) || find("legacyDateTime").is_some();
        let has_legacy_int96 = is_before(3, 1) || find("legacyINT96").is_some();
        let is_legacy = |chunk: &ColumnChunkMetaData| match chunk.column_type() {
            PhysicalType::INT96 => has_legacy_int96,
            _ => has_legacy_values && may_have_old_values(chunk),
        };
        let leaves = 0..footer.file_metadata().schema_descr().num_columns();
        let is_legacy: Arc<[bool]> =
            leaves.map(|leaf| footer.row_groups().iter().any(|group| is_legacy(group.column(leaf)))).collect();
        is_legacy.contains(&true).then(|| Ok(Self { is_legacy, zone: parse_java_zone(find("timeZone"))? })).transpose()
    }

    /// Converts a batch that has all columns of the file.
    pub(super) fn convert_batch(&self, batch: &RecordBatch) -> Result<RecordBatch, ArrowError> {
        let mut leaves = self.is_legacy.iter();
        let columns = batch.columns().iter().map(|column| self.convert(column.to_data(), &mut leaves).map(make_array));
        let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
        RecordBatch::try_new_with_options(batch.schema(), columns.collect::<Result<_, _>>()?, &options)
    }

    fn convert(&self, data: ArrayData, leaves: &mut std::slice::Iter<'_, bool>) -> Result<ArrayData, ArrowError> {
        if data.data_type().is_nested() {
            let children = data.child_data().iter().map(|child| self.convert(child.clone(), leaves)).collect::<Result<_, _>>()?;
            return data.into_builder().child_data(children).build();
        }
        if leaves.next() != Some(&true) {
            return Ok(data);
        }
        let array = make_array(data);
        let ticks = match array.data_type() {
            DataType::Date32 => {
                let rebase = |days: i32| days.saturating_sub(julian_lag(days.into()) as i32);
                return Ok(array.as_primitive::<Date32Type>().unary::<_, Date32Type>(rebase).into_data());
            }
            DataType::Timestamp(TimeUnit::Millisecond, _) => 1_000,
            DataType::Timestamp(TimeUnit::Microsecond, _) => 1_000_000,
            _ => return Ok(array.into_data()),
        };
        let rebase = |time: i64| time.saturating_add(self.find_shift(time.div_euclid(ticks)).unwrap_or(0) * ticks);
        let times = cast(&array, &DataType::Int64)?.as_primitive::<Int64Type>().unary::<_, Int64Type>(rebase);
        times.into_data().into_builder().data_type(array.data_type().clone()).build()
    }

    /// Returns the seconds to add to an instant, so that it keeps its wall-clock time in the writer's time zone.
    fn find_shift(&self, instant: i64) -> Option<i64> {
        if instant >= JAVA_ZONES_START {
            return None;
        }
        let old_offset = self.zone.map_or(Some(0), |zone| find_java_offset(zone, instant))?;
        let lag = julian_lag((instant + old_offset).div_euclid(DAY_SECONDS)) * DAY_SECONDS;
        let new_offset = self.zone.map_or(Some(0), |zone| find_utc_offset(zone, instant - lag))?;
        Some(old_offset - new_offset - lag)
    }
}

/// Returns whether a chunk has dates or instants, and its statistics do not show that all of them are recent.
fn may_have_old_values(chunk: &ColumnChunkMetaData) -> bool {
    let column = chunk.column_descr();
    let first_recent = match column.converted_type() {
        // Spark does not rebase `TIMESTAMP_NTZ`.
        _ if matches!(column.logical_type_ref(), Some(parquet::basic::LogicalType::Timestamp(time)) if !time.is_adjusted_to_u_t_c) =>
        {
            return false;
        }
        ConvertedType::DATE => GREGORIAN_START,
        ConvertedType::TIMESTAMP_MILLIS => JAVA_ZONES_START * 1_000,
        ConvertedType::TIMESTAMP_MICROS => JAVA_ZONES_START * 1_000_000,
        _ => return false,
    };
    let min = match chunk.statistics() {
        Some(Statistics::Int32(values)) => values.min_opt().copied().map(i64::from),
        Some(Statistics::Int64(values)) => values.min_opt().copied(),
        _ => None,
    };
    min.is_none_or(|min| min < first_recent)
}
