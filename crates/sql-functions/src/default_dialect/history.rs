//! Internal scalar functions for point-in-time features (the `point_in_time` section of a job file). These features
//! aggregate, for each *row* of the job, the *events* of another table that precede the row's timestamp.
//!
//! The functions provide range checks whose errors name the column (the `label` argument), and calendar arithmetic in a
//! time zone. The `no_look_ahead` check also uses `history_seconds`. Times are nanosecond timestamps in UTC, without a
//! time zone annotation.

use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Int64Array, TimestampNanosecondArray};
use arrow::compute::{cast, nullif};
use arrow::datatypes::{DataType, Float64Type, TimeUnit, TimestampNanosecondType};
use arrow::util::display::array_value_to_string;
use datafusion::common::{Result, ScalarValue, exec_datafusion_err, exec_err, plan_err};
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDFImpl, Signature, Volatility};
use sheaf_data_formats::columns::batches::saturating_to_nanos;
use sheaf_table_spec::time_zone::TimeZoneSpec;

const SECOND_NS: i64 = 1_000_000_000;
const DAY_SECONDS: i64 = 86_400;
/// The supported range: the start of 1678 up to the start of 2262. Within it, adding a time zone offset cannot overflow
/// a nanosecond timestamp.
const RANGE_START: i64 = -9_214_560_000 * SECOND_NS;
const RANGE_END: i64 = 9_214_646_400 * SECOND_NS;
/// The timestamp assigned to events from 2262 on. It is later than every row in every time zone.
const NEVER: i64 = RANGE_END + 2 * DAY_SECONDS * SECOND_NS;

/// All history functions.
pub(super) const HISTORY_FUNCTIONS: [HistoryFunction; 6] = [
    HistoryFunction::Time,
    HistoryFunction::Seconds,
    HistoryFunction::Key,
    HistoryFunction::Day,
    HistoryFunction::Midnight,
    HistoryFunction::Shift,
];

/// A history function. All arguments except the first must be constants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum HistoryFunction {
    /// `history_time(time, label, is_event)` converts a date or timestamp to nanoseconds and checks its range.
    Time,
    /// `history_seconds(time, label)` fails if a number is implausible as seconds since 1970, and turns NaN into null.
    /// Other types are returned unchanged.
    Seconds,
    /// `history_key(float, label)` returns the key, or fails if it is too large to represent every integer exactly.
    Key,
    /// `history_day(time, zone)` returns the local date, as its midnight in UTC.
    Day,
    /// `history_midnight(day, zone)` returns the first instant of that local date.
    Midnight,
    /// `history_shift(time, zone, days)` returns the change in the zone's UTC offset over the preceding `days`, in
    /// seconds.
    Shift,
}

impl ScalarUDFImpl for HistoryFunction {
    fn name(&self) -> &str {
        match self {
            Self::Time => "history_time",
            Self::Seconds => "history_seconds",
            Self::Key => "history_key",
            Self::Day => "history_day",
            Self::Midnight => "history_midnight",
            Self::Shift => "history_shift",
        }
    }

    fn signature(&self) -> &Signature {
        static TWO: LazyLock<Signature> = LazyLock::new(|| Signature::any(2, Volatility::Immutable));
        static THREE: LazyLock<Signature> = LazyLock::new(|| Signature::any(3, Volatility::Immutable));
        if matches!(self, Self::Time | Self::Shift) { &THREE } else { &TWO }
    }

    fn return_type(&self, args: &[DataType]) -> Result<DataType> {
        match (self, args.first()) {
            (Self::Seconds, Some(time)) => Ok(time.clone()),
            (Self::Key, Some(key)) if key.is_floating() => Ok(key.clone()),
            (Self::Shift, Some(DataType::Timestamp(..))) => Ok(DataType::Int64),
            (Self::Time | Self::Day | Self::Midnight, Some(DataType::Date32 | DataType::Timestamp(..))) => {
                Ok(DataType::Timestamp(TimeUnit::Nanosecond, None))
            }
            _ => plan_err!("{} is internal to the `point_in_time` section, and does not take these types", self.name()),
        }
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let misuse_error =
            || exec_datafusion_err!("{} is internal to the `point_in_time` section, and needs constant options", self.name());
        let constant = |index: usize| match args.args.get(index) {
            Some(ColumnarValue::Scalar(value)) => Some(value),
            _ => None,
        };
        let label_or_zone = constant(1).and_then(ScalarValue::try_as_str).flatten().ok_or_else(misuse_error)?;
        let values = args.args[0].to_array(args.number_rows)?;
        let zone =
            || TimeZoneSpec::parse(label_or_zone).ok_or_else(|| exec_datafusion_err!("unknown time zone `{label_or_zone}`"));
        let result: ArrayRef = match (self, constant(2)) {
            (Self::Seconds, _) => check_seconds(values, label_or_zone)?,
            (Self::Key, _) => check_key(&values, label_or_zone).map(|()| values)?,
            (Self::Time, Some(ScalarValue::Boolean(Some(is_event)))) => {
                Arc::new(convert_times(&values, label_or_zone, *is_event)?)
            }
            (Self::Day | Self::Midnight, _) => {
                let (zone, convert) = (zone()?, if *self == Self::Day { local_day } else { local_midnight });
                let convert_nanos = |time: i64| convert(zone, time.div_euclid(SECOND_NS)).saturating_mul(SECOND_NS);
                Arc::new(to_nanoseconds(&values)?.unary::<_, TimestampNanosecondType>(convert_nanos))
            }
            (Self::Shift, Some(ScalarValue::Int64(Some(days)))) => {
                let (zone, window_seconds) = (zone()?, days.saturating_mul(DAY_SECONDS));
                let shift =
                    |second: i64| i64::from(zone.utc_offset(second) - zone.utc_offset(second.saturating_sub(window_seconds)));
                let shifts: Int64Array = to_nanoseconds(&values)?.unary(|time| shift(time.div_euclid(SECOND_NS)));
                Arc::new(shifts)
            }
            _ => return Err(misuse_error()),
        };
        Ok(ColumnarValue::Array(result))
    }
}

/// Returns dates or timestamps as nanoseconds, saturated at the ends of their range.
fn to_nanoseconds(values: &ArrayRef) -> Result<TimestampNanosecondArray> {
    let times =
        saturating_to_nanos(values).ok_or_else(|| exec_datafusion_err!("{} is not a date or timestamp", values.data_type()))?;
    Ok(times.as_primitive::<TimestampNanosecondType>().clone().with_timezone_opt(None::<Arc<str>>))
}

/// Converts the timestamps of rows or events. An event in the far future, such as 9999-12-31 for "never", falls into no
/// row's window.
fn convert_times(values: &ArrayRef, label: &str, is_event: bool) -> Result<TimestampNanosecondArray> {
    let times = to_nanoseconds(values)?;
    if times.values().iter().all(|time| (RANGE_START..RANGE_END).contains(time)) {
        return Ok(times);
    }
    // Times before the range are an error. Times after it are an error for rows, but not for events.
    match times.iter().position(|time| time.is_some_and(|time| time < RANGE_START || (time >= RANGE_END && !is_event))) {
        None => Ok(times.unary(|time| if time >= RANGE_END { NEVER } else { time.max(RANGE_START) })),
        Some(row) => {
            let value = array_value_to_string(values.as_ref(), row)?;
            let fix = if is_event { "exclude such events with `where`" } else { "filter such rows out in a table with `sql`" };
            exec_err!("{label} contains {value}, but point-in-time features support only the years 1678 to 2261; {fix}")
        }
    }
}

/// Fails if a number is outside the supported years, or is a date from 1900 to 2100 written as YYYYMMDD. As seconds, such a
/// date would lie in the summer of 1970.
fn check_seconds(times: ArrayRef, label: &str) -> Result<ArrayRef> {
    if !times.data_type().is_numeric() {
        return Ok(times);
    }
    let is_date = |number: f64| {
        let (month, day) = (number as i64 / 100 % 100, number as i64 % 100);
        (19_000_101.0..=21_001_231.0).contains(&number)
            && number.fract() == 0.0
            && (1..=12).contains(&month)
            && (1..=31).contains(&day)
    };
    let supported = (RANGE_START / SECOND_NS) as f64..(RANGE_END / SECOND_NS) as f64;
    let as_f64 = cast(&times, &DataType::Float64)?;
    let numbers = as_f64.as_primitive::<Float64Type>();
    for number in numbers.iter().flatten().filter(|number| !number.is_nan()) {
        let (problem, conversion) = if is_date(number) {
            ("looks like a date", "to_date(CAST(… AS VARCHAR), '%Y%m%d') for dates or to_timestamp_seconds(…) for seconds")
        } else if !supported.contains(&number) {
            ("is outside the years 1678 to 2261", "to_timestamp_millis(…), to_timestamp_micros(…) or to_timestamp_nanos(…)")
        } else {
            continue;
        };
        return exec_err!(
            "{label} contains {number}, which {problem}; numbers in a `time` column are read as seconds since 1970, so convert \
             the column in a table with `sql`, using {conversion}"
        );
    }
    Ok(nullif(&times, &BooleanArray::from_unary(numbers, f64::is_nan))?)
}

/// Fails if a floating-point key is so large that adjacent integers round to the same value.
fn check_key(keys: &ArrayRef, label: &str) -> Result<()> {
    let digits = if *keys.data_type() == DataType::Float64 { f64::MANTISSA_DIGITS } else { f32::MANTISSA_DIGITS };
    let (limit, as_f64) = ((1_u64 << digits) as f64, cast(keys, &DataType::Float64)?);
    match as_f64.as_primitive::<Float64Type>().iter().flatten().find(|key| key.is_finite() && key.abs() >= limit) {
        None => Ok(()),
        Some(key) => exec_err!(
            "{label} contains the key {key}, but one of the tables has floating-point keys, which cannot distinguish \
             integers of 2^{digits} or more; store the keys of both tables as integers or strings"
        ),
    }
}

/// Returns the local date of an instant as its midnight in UTC. Both are in seconds.
fn local_day(zone: TimeZoneSpec, second: i64) -> i64 {
    (second + i64::from(zone.utc_offset(second))).div_euclid(DAY_SECONDS) * DAY_SECONDS
}

/// Returns the first instant of a local date, which is given as its midnight in UTC. Both are in seconds.
fn local_midnight(zone: TimeZoneSpec, day: i64) -> i64 {
    // Some zones change their clocks at midnight, which then occurs twice or not at all.
    let [with_earlier_offset, with_later_offset] =
        [day - DAY_SECONDS, day + DAY_SECONDS].map(|second| day - i64::from(zone.utc_offset(second)));
    let (early, late) = (with_earlier_offset.min(with_later_offset), with_earlier_offset.max(with_later_offset));
    if local_day(zone, early) == day { early } else { late }
}
