//! Iceberg partition specs, and the range of a column's values that a partition implies.

use arrow::datatypes::{DataType, TimeUnit};
use chrono::{DateTime, NaiveDate, NaiveTime, Utc};
use datafusion::common::ScalarValue;
use serde::Deserialize;

use super::values::{PrimitiveType, decode_integer};

/// The ID of the first partition field, if the metadata records none.
const FIRST_PARTITION_FIELD: i32 = 1000;
const SECONDS_PER_HOUR: i64 = 3600;
const SECONDS_PER_DAY: i64 = 24 * SECONDS_PER_HOUR;

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct PartitionSpec {
    pub(super) spec_id: i32,
    pub(super) fields: Vec<PartitionField>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct PartitionField {
    field_id: Option<i32>,
    pub(super) source_id: Option<i32>,
    #[serde(default)]
    pub(super) name: String,
    pub(super) transform: String,
}

pub(super) fn find_spec(specs: &[PartitionSpec], spec_id: i32) -> Option<&PartitionSpec> {
    specs.iter().find(|spec| spec.spec_id == spec_id)
}

impl PartitionSpec {
    /// In format version 1, a dropped field remains with the transform `void`.
    pub(super) fn is_partitioned(&self) -> bool {
        self.fields.iter().any(|field| field.transform != "void")
    }
}

impl PartitionField {
    /// Returns the ID of the field, which has the given position in its spec.
    pub(super) fn id(&self, position: usize) -> i32 {
        self.field_id.unwrap_or(FIRST_PARTITION_FIELD + position as i32)
    }

    pub(super) fn is_identity(&self) -> bool {
        self.transform == "identity"
    }

    /// Returns an inclusive bound of the source column in the rows that have the binary partition value `value`.
    pub(super) fn find_source_bound(&self, source: &PrimitiveType, value: &[u8], is_lower: bool) -> Option<ScalarValue> {
        if self.is_identity() {
            return source.decode_binary(value);
        }
        // Early releases of Iceberg rounded times before 1970 up, so such a partition may have rows of the previous period.
        let period = i32::try_from(decode_integer(value)?).ok()?;
        let start = self.find_period_start(period.checked_add(if is_lower { -i32::from(period <= 0) } else { 1 })?)?;
        let ticks = match source.0 {
            DataType::Date32 => start.timestamp().div_euclid(SECONDS_PER_DAY),
            DataType::Timestamp(TimeUnit::Microsecond, _) => start.timestamp_micros(),
            DataType::Timestamp(TimeUnit::Nanosecond, _) => start.timestamp_nanos_opt()?,
            _ => return None,
        };
        source.decode_binary(&(ticks - i64::from(!is_lower)).to_le_bytes())
    }

    /// Returns the start of a year, month, day or hour, which are counted from 1970.
    fn find_period_start(&self, period: i32) -> Option<DateTime<Utc>> {
        let months = match self.transform.as_str() {
            "year" => period.checked_mul(12)?,
            "month" => period,
            "day" => return DateTime::from_timestamp(i64::from(period) * SECONDS_PER_DAY, 0),
            "hour" => return DateTime::from_timestamp(i64::from(period) * SECONDS_PER_HOUR, 0),
            _ => return None,
        };
        let date = NaiveDate::from_ymd_opt(1970 + months.div_euclid(12), months.rem_euclid(12).unsigned_abs() + 1, 1)?;
        Some(date.and_time(NaiveTime::MIN).and_utc())
    }
}
