//! Spark's interval types as Arrow types.

use arrow::datatypes::{DataType, IntervalUnit, TimeUnit};

/// INTERVAL YEAR TO MONTH.
pub const MONTHS: DataType = DataType::Interval(IntervalUnit::YearMonth);
/// INTERVAL DAY. Unlike other day-time intervals, it gives a date when it is added to a date.
pub const DAYS: DataType = DataType::Interval(IntervalUnit::DayTime);
/// INTERVAL DAY TO SECOND.
pub const DURATION: DataType = DataType::Duration(TimeUnit::Microsecond);

/// Returns whether a type is one of Spark's interval types.
pub fn is_interval(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Interval(_) | DataType::Duration(_))
}
