//! ORC dates and timestamps, converted to the proleptic Gregorian calendar and to microseconds.
//!
//! orc-rust 0.9 misreads the timestamps before 1970 that pyarrow writes, ignores the Julian calendar of Spark and Hive,
//! and cannot read a file that has both nanoseconds and the year 9999. It therefore decodes only the seconds of a
//! timestamp, as integers, and this module adds the fraction, the time zone and the calendar.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::timezone::Tz;
use arrow::array::{Array, ArrayRef, AsArray, ListArray, MapArray, RecordBatch, StructArray, TimestampMicrosecondArray};
use arrow::datatypes::{Date32Type, FieldRef, Fields, Int64Type, Schema, TimestampMicrosecondType};
use orc_rust::proto::Type;
use orc_rust::proto::r#type::Kind;
use orc_rust::schema::RootDataType;

use super::footer::OrcFooter;
use super::read_error;
use super::run_length::RunLengthDecoder;
use crate::columns::batches::new_batch;
use crate::columns::legacy_calendar::{DAY_SECONDS, find_java_offset, find_utc_offset, julian_lag, parse_java_zone};
use crate::types::UTC;

/// 2015-01-01, from which ORC counts the seconds of a timestamp, in Unix seconds.
const ORC_EPOCH: i64 = 1_420_070_400;

/// Converts the dates and timestamps in the consecutive batches of one stripe.
pub(super) struct TemporalDecoder {
    types: Arc<[Type]>,
    /// The column ids of the batches' columns.
    ids: Vec<u32>,
    is_from_java: bool,
    is_julian: bool,
    /// The time zone of the process that wrote the stripe.
    pub(super) writer_zone: Option<String>,
    /// The fractions of each timestamp column by column id, one for each value that is not null.
    pub(super) nanoseconds: HashMap<usize, RunLengthDecoder>,
}

impl TemporalDecoder {
    pub(super) fn new(footer: &OrcFooter, columns: &RootDataType) -> Self {
        Self {
            types: Arc::clone(&footer.types),
            ids: columns.children().iter().map(|column| column.data_type().column_index() as u32).collect(),
            is_from_java: footer.is_from_java,
            is_julian: footer.is_julian,
            writer_zone: None,
            nanoseconds: HashMap::new(),
        }
    }

    pub(super) fn convert_batch(&mut self, batch: &RecordBatch) -> Result<RecordBatch, String> {
        let ids = self.ids.clone();
        let (fields, columns, _) = self.convert_struct(&ids, &batch.clone().into())?.into_parts();
        new_batch(&Arc::new(Schema::new(fields)), columns, batch.num_rows()).map_err(read_error)
    }

    fn convert_struct(&mut self, ids: &[u32], array: &StructArray) -> Result<StructArray, String> {
        let columns = ids.iter().zip(array.columns()).map(|(id, column)| self.convert(*id as usize, column));
        let columns = columns.collect::<Result<Vec<_>, _>>()?;
        let fields: Fields = array.fields().iter().zip(&columns).map(|(field, column)| retype(field, column)).collect();
        StructArray::try_new_with_length(fields, columns, array.nulls().cloned(), array.len()).map_err(read_error)
    }

    fn convert(&mut self, id: usize, array: &ArrayRef) -> Result<ArrayRef, String> {
        let types = Arc::clone(&self.types);
        let column = &types[id];
        Ok(match column.kind() {
            Kind::Struct => Arc::new(self.convert_struct(&column.subtypes, array.as_struct())?),
            Kind::List => {
                let (field, offsets, values, nulls) = array.as_list::<i32>().clone().into_parts();
                let values = self.convert(column.subtypes[0] as usize, &values)?;
                Arc::new(ListArray::try_new(retype(&field, &values), offsets, values, nulls).map_err(read_error)?)
            }
            Kind::Map => {
                let (field, offsets, entries, nulls, is_sorted) = array.as_map().clone().into_parts();
                let entries = self.convert_struct(&column.subtypes, &entries)?;
                Arc::new(MapArray::try_new(retype(&field, &entries), offsets, entries, nulls, is_sorted).map_err(read_error)?)
            }
            Kind::Timestamp => Arc::new(self.convert_timestamps(id, array, parse_java_zone(self.writer_zone.as_deref())?)?),
            Kind::TimestampInstant => Arc::new(self.convert_timestamps(id, array, None)?.with_timezone(UTC)),
            Kind::Date if self.is_julian => {
                let rebase = |days: i32| days.saturating_sub(julian_lag(days.into()) as i32);
                Arc::new(array.as_primitive::<Date32Type>().unary::<_, Date32Type>(rebase))
            }
            Kind::Long if is_spark_timestamp_ntz(column) => {
                Arc::new(array.as_primitive::<Int64Type>().reinterpret_cast::<TimestampMicrosecondType>())
            }
            _ => Arc::clone(array),
        })
    }

    /// Returns the wall-clock times in `zone`, given the seconds since ORC's epoch in that zone.
    fn convert_timestamps(
        &mut self,
        id: usize,
        seconds: &ArrayRef,
        zone: Option<Tz>,
    ) -> Result<TimestampMicrosecondArray, String> {
        let invalid = || read_error("a timestamp is damaged or out of range");
        let (is_from_java, is_julian) = (self.is_from_java, self.is_julian);
        let offset_at = |instant: i64| match zone {
            None => Some(0),
            Some(zone) if is_from_java => find_java_offset(zone, instant),
            Some(zone) => find_utc_offset(zone, instant),
        };
        let epoch = ORC_EPOCH - offset_at(ORC_EPOCH).ok_or_else(invalid)?;
        let to_microseconds = |seconds: i64, fraction: u64| -> Option<i64> {
            // The low three bits count the trailing zeros that were removed.
            let zeros = (fraction & 7) as u32;
            let nanoseconds = (fraction as i64 >> 3).checked_mul(if zeros == 0 { 1 } else { 10_i64.pow(zeros + 1) })?;
            // Writers derive the seconds from milliseconds by rounding toward zero.
            let instant = seconds.checked_add(epoch)?;
            let instant = instant - i64::from(instant < 0 && nanoseconds > 999_999);
            let local = instant.checked_add(offset_at(instant)?)?;
            let lag = if is_julian { julian_lag(local.div_euclid(DAY_SECONDS)) } else { 0 };
            (local - lag * DAY_SECONDS).checked_mul(1_000_000)?.checked_add(nanoseconds.div_euclid(1000))
        };
        let (seconds, mut fractions) = (seconds.as_primitive::<Int64Type>(), self.nanoseconds.get_mut(&id));
        let mut times = vec![0_i64; seconds.len()];
        for row in (0..seconds.len()).filter(|row| seconds.is_valid(*row)) {
            let fraction = fractions.as_mut().ok_or_else(invalid)?.next_value()?.ok_or_else(invalid)?;
            times[row] = to_microseconds(seconds.value(row), fraction).ok_or_else(invalid)?;
        }
        Ok(TimestampMicrosecondArray::new(times.into(), seconds.nulls().cloned()))
    }
}

/// Returns the field with the type of `values`.
fn retype(field: &FieldRef, values: &dyn Array) -> FieldRef {
    Arc::new(field.as_ref().clone().with_data_type(values.data_type().clone()))
}

/// Returns whether an integer column holds the microseconds of Spark's `TIMESTAMP_NTZ`.
fn is_spark_timestamp_ntz(column: &Type) -> bool {
    column.attributes.iter().any(|pair| pair.key() == "spark.sql.catalyst.type" && pair.value() == "timestamp_ntz")
}
