//! Iceberg's partition transforms, which derive a partition value from the value of a column.

use arrow::datatypes::{DataType, TimeUnit};
use chrono::{DateTime, Datelike as _};
use datafusion::common::ScalarValue;
use serde::{Deserialize, Serialize};

use super::values::encode_binary;

const MICROS_PER_HOUR: i64 = 3_600_000_000;
const MICROS_PER_DAY: i64 = 24 * MICROS_PER_HOUR;

/// A transform, with its number of buckets or its width.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Transform {
    Identity,
    Bucket(i32),
    Truncate(i32),
    Year,
    Month,
    Day,
    Hour,
    Void,
}

impl Transform {
    /// Parses the name in a partition spec, such as `bucket[16]`.
    pub(super) fn parse(name: &str) -> Option<Self> {
        let argument = |function: &str| {
            let digits = name.strip_prefix(function)?.strip_prefix('[')?.strip_suffix(']')?;
            digits.parse::<i32>().ok().filter(|number| *number > 0)
        };
        Some(match name {
            "identity" => Self::Identity,
            "year" => Self::Year,
            "month" => Self::Month,
            "day" => Self::Day,
            "hour" => Self::Hour,
            "void" => Self::Void,
            _ => return argument("bucket").map(Self::Bucket).or(argument("truncate").map(Self::Truncate)),
        })
    }

    /// Returns the type of the partition values, or `None` if the transform does not apply to a type.
    pub(super) fn result_type(self, source: &DataType) -> Option<DataType> {
        use DataType as T;
        let is_truncatable = matches!(source, T::Int32 | T::Int64 | T::Decimal128(..) | T::Utf8 | T::Binary);
        match (self, source) {
            (Self::Identity | Self::Void, _) => Some(source.clone()),
            (Self::Truncate(_), _) => is_truncatable.then(|| source.clone()),
            (Self::Bucket(_), _) if is_truncatable => Some(T::Int32),
            (Self::Day, T::Date32 | T::Timestamp(TimeUnit::Microsecond, _)) => Some(T::Date32),
            (Self::Bucket(_) | Self::Year | Self::Month, T::Date32) | (_, T::Timestamp(TimeUnit::Microsecond, _)) => {
                Some(T::Int32)
            }
            _ => None,
        }
    }

    /// Returns the binary partition value for a value of a type to which the transform applies. Null is `None`.
    pub(super) fn apply(self, value: ScalarValue) -> Option<Vec<u8>> {
        use ScalarValue as V;
        let micros = match value {
            V::Date32(days) => days.map(|days| i64::from(days).saturating_mul(MICROS_PER_DAY)),
            V::TimestampMicrosecond(micros, _) => micros,
            _ => None,
        };
        let count_months =
            || DateTime::from_timestamp_micros(micros?).map(|time| (time.year() - 1970) * 12 + time.month0() as i32);
        encode_binary(&match (self, value) {
            (Self::Identity, value) => value,
            (Self::Void, _) => V::Null,
            (Self::Year, _) => V::from(count_months()?.div_euclid(12)),
            (Self::Month, _) => V::from(count_months()?),
            (Self::Day, _) => V::from(micros?.div_euclid(MICROS_PER_DAY) as i32),
            (Self::Hour, _) => V::from(micros?.div_euclid(MICROS_PER_HOUR) as i32),
            (Self::Bucket(count), value) => {
                // Integers are hashed as longs, so that promoting a column keeps its buckets.
                let value =
                    if let V::Int32(number) | V::Date32(number) = value { V::Int64(number.map(i64::from)) } else { value };
                V::from((sheaf_numeric::murmur3::murmur3_32(&encode_binary(&value)?, /* seed */ 0) & 0x7fff_ffff) as i32 % count)
            }
            (Self::Truncate(width), V::Int32(Some(number))) => V::from(number.wrapping_sub(number.rem_euclid(width))),
            (Self::Truncate(width), V::Int64(Some(number))) => V::from(number.wrapping_sub(number.rem_euclid(width.into()))),
            (Self::Truncate(width), V::Decimal128(Some(number), precision, scale)) => {
                V::Decimal128(Some(number - number.rem_euclid(width.into())), precision, scale)
            }
            (Self::Truncate(width), V::Utf8(Some(text))) => V::from(text.chars().take(width as usize).collect::<String>()),
            (Self::Truncate(width), V::Binary(Some(bytes))) => V::Binary(Some(bytes.into_iter().take(width as usize).collect())),
            (Self::Truncate(_), _) => V::Null,
        })
    }
}
