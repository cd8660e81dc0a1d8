//! Row-at-a-time evaluation of scalar functions: access to arguments, range checks and size limits.

use std::borrow::Cow;
use std::fmt::Display;

use arrow::array::{Array, ArrayRef};
use arrow::datatypes::DataType;
use datafusion::common::{Result, exec_err};
use sheaf_errors::ErrorCode;

use crate::settings::SessionSettings;
use crate::values::cast::{fit_integer, format_value, wrap_integer};
use crate::values::datum::{Datum, build_array};
use crate::values::time_zones::ZoneRules;
use crate::values::types::{is_instant, type_name};

/// The size to which a function such as `repeat` may grow one value.
const MAX_VALUE_BYTES: usize = 64 << 20;
/// The size of the results that a function may hold for one batch of rows.
const MAX_BATCH_BYTES: usize = 1 << 30;

pub(super) type RowResult<'a> = Result<Datum<'a>>;
pub(super) type RowKernel = for<'a> fn(&Row<'a>) -> RowResult<'a>;

/// The arguments of a call in one row, after their implicit casts. An omitted or null argument reads as zero or empty.
pub(super) struct Row<'a> {
    function: &'static str,
    arrays: &'a [ArrayRef],
    pub(super) values: Vec<Datum<'a>>,
    pub(super) result_type: &'a DataType,
    /// The defaults, unless the translator lists the function as one that reads them.
    pub(super) settings: &'a SessionSettings,
}

impl<'a> Row<'a> {
    pub(super) fn has(&self, index: usize) -> bool {
        index < self.values.len()
    }

    pub(super) fn data_type(&self, index: usize) -> &'a DataType {
        self.arrays[index].data_type()
    }

    pub(super) fn int(&self, index: usize) -> i64 {
        self.int_or(index, 0)
    }

    /// Reads an integer, a Boolean, a date, a timestamp, an interval, or the microseconds of a `Seconds` parameter.
    pub(super) fn int_or(&self, index: usize, default: i64) -> i64 {
        match self.values.get(index) {
            Some(Datum::Integer(x)) => *x,
            Some(Datum::Boolean(x)) => i64::from(*x),
            Some(Datum::Decimal(x)) => *x as i64,
            _ => default,
        }
    }

    pub(super) fn wide(&self, index: usize) -> i128 {
        self.int(index).into()
    }

    /// Returns the zone in which a timestamp argument has its local time.
    pub(super) fn zone(&self, index: usize) -> ZoneRules {
        if is_instant(self.data_type(index)) { self.settings.zone.rules } else { ZoneRules::UTC }
    }

    /// Reads a timestamp as a local time, or an interval as it is.
    pub(super) fn local_time(&self, index: usize) -> i64 {
        self.zone(index).to_local(self.int(index))
    }

    /// Reads a count, for which a negative number means zero.
    pub(super) fn count(&self, index: usize) -> usize {
        self.int(index).max(0) as usize
    }

    pub(super) fn float(&self, index: usize) -> f64 {
        if let Some(Datum::Float(x)) = self.values.get(index) { *x } else { 0.0 }
    }

    pub(super) fn text(&self, index: usize) -> &'a str {
        self.text_or(index, "")
    }

    pub(super) fn text_or(&self, index: usize, default: &'a str) -> &'a str {
        if let Some(&Datum::String(Cow::Borrowed(text))) = self.values.get(index) { text } else { default }
    }

    /// Reads a binary value, or the UTF-8 bytes of a string.
    pub(super) fn bytes(&self, index: usize) -> &'a [u8] {
        if let Some(&Datum::Binary(Cow::Borrowed(bytes))) = self.values.get(index) { bytes } else { self.text(index).as_bytes() }
    }

    /// Fails with a message that shows the call with this row's arguments.
    pub(super) fn fail<T>(&self, problem: impl Display) -> Result<T> {
        exec_err!("{}: {problem}", self.describe_call()?)
    }

    /// Fails in ANSI mode, and otherwise returns null.
    pub(super) fn fail_or_null(&self, problem: impl Display) -> RowResult<'a> {
        if self.settings.is_legacy { Ok(Datum::Null) } else { self.fail(problem) }
    }

    /// Fails because of an overflow or a division by zero.
    pub(super) fn fail_arithmetic(&self, problem: impl Display) -> RowResult<'a> {
        Err(ErrorCode::ArithmeticError.to_error(format!("{}: {problem}", self.describe_call()?)))
    }

    /// Does the same as [`Self::fail_arithmetic`] in ANSI mode, and otherwise returns null.
    pub(super) fn fail_arithmetic_or_null(&self, problem: impl Display) -> RowResult<'a> {
        if self.settings.is_legacy { Ok(Datum::Null) } else { self.fail_arithmetic(problem) }
    }

    fn describe_call(&self) -> Result<String> {
        let mut arguments = Vec::new();
        for (index, value) in self.values.iter().enumerate().take(8) {
            arguments.push(match value {
                Datum::Null => "NULL".to_owned(),
                Datum::String(text) => format!("'{text:.200}'"),
                Datum::Binary(bytes) => format!("<{} bytes>", bytes.len()),
                other => format!("{:.200}", format_value(other, self.data_type(index))?),
            });
        }
        Ok(format!("{}({})", self.function, arguments.join(", ")))
    }

    /// Returns a value that must exist, or fails with `problem`.
    pub(super) fn require<T>(&self, value: Option<T>, problem: &str) -> Result<T> {
        value.map_or_else(|| self.fail(problem), Ok)
    }

    /// Returns an integer, date, timestamp, interval or unscaled decimal, if the result type can hold it.
    pub(super) fn checked(&self, value: i128) -> RowResult<'a> {
        let fitted = match self.result_type {
            DataType::Decimal128(digits, _) => {
                (value.unsigned_abs() < 10_u128.pow((*digits).into())).then_some(Datum::Decimal(value))
            }
            other => i64::try_from(value).ok().and_then(|value| fit_integer(value, other)),
        };
        match fitted {
            Some(value) => Ok(value),
            None if self.settings.is_legacy && self.result_type.is_integer() => Ok(wrap_integer(value, self.result_type)),
            None => self.fail_arithmetic_or_null(format_args!("the result overflows the type {}", type_name(self.result_type))),
        }
    }

    /// Fails if a result of this many bytes would be too large.
    pub(super) fn check_size(&self, bytes: usize) -> Result<()> {
        if bytes > MAX_VALUE_BYTES {
            self.fail(format!("the result exceeds the limit of {} MiB", MAX_VALUE_BYTES >> 20))
        } else {
            Ok(())
        }
    }
}

/// Calls a kernel for each row. An array of length one is a constant.
pub(super) fn evaluate_rows(
    function: &'static str,
    arrays: &[ArrayRef],
    result_type: &DataType,
    kernel: RowKernel,
    skip_nulls: bool,
) -> Result<ArrayRef> {
    evaluate_rows_in(&SessionSettings::default(), function, arrays, result_type, kernel, skip_nulls)
}

/// Like [`evaluate_rows`], for a kernel that may read the session's settings.
pub(super) fn evaluate_rows_in(
    settings: &SessionSettings,
    function: &'static str,
    arrays: &[ArrayRef],
    result_type: &DataType,
    kernel: RowKernel,
    skip_nulls: bool,
) -> Result<ArrayRef> {
    let row_count = arrays.iter().map(Array::len).max().unwrap_or(1);
    let mut row = Row { function, arrays, values: vec![Datum::Null; arrays.len()], result_type, settings };
    let (mut results, mut bytes) = (Vec::with_capacity(row_count), 0);
    for index in 0..row_count {
        for (value, array) in row.values.iter_mut().zip(arrays) {
            if index < array.len() {
                *value = Datum::read(array.as_ref(), index)?;
            }
        }
        let result = if skip_nulls && row.values.iter().any(Datum::is_null) { Datum::Null } else { kernel(&row)? };
        bytes += match &result {
            Datum::String(text) => text.len(),
            Datum::Binary(binary) => binary.len(),
            other => size_of_val(other.children()),
        };
        if bytes > MAX_BATCH_BYTES {
            return row.fail("the results for one batch of rows exceed 1 GiB; produce smaller values");
        }
        results.push(result);
    }
    sheaf_sql_core::deadline::reserve_constant(bytes as u128)?;
    build_array(results, result_type)
}

/// Replaces any NaN by the standard one, because the sign of a computed NaN depends on the processor.
pub(super) fn normalize_nan(x: f64) -> f64 {
    if x.is_nan() { f64::NAN } else { x }
}

/// A Rust value that a kernel can return.
pub(super) trait IntoDatum<'a> {
    fn into_datum(self) -> Datum<'a>;
}

macro_rules! into_datum {
    ($life:lifetime, $x:ident: $($native:ty => $datum:expr,)*) => {
        $(impl<$life> IntoDatum<$life> for $native {
            fn into_datum(self) -> Datum<$life> {
                let $x = self;
                $datum
            }
        })*
    };
}

into_datum! { 'a, x:
    bool => Datum::Boolean(x),
    i64 => Datum::Integer(x),
    usize => Datum::Integer(x as i64),
    f64 => Datum::Float(normalize_nan(x)),
    &'a str => Datum::String(Cow::Borrowed(x)),
    String => Datum::String(Cow::Owned(x)),
    &'a [u8] => Datum::Binary(Cow::Borrowed(x)),
    Vec<u8> => Datum::Binary(Cow::Owned(x)),
    Vec<&'a str> => Datum::Nested(x.into_iter().map(IntoDatum::into_datum).collect()),
}

impl<'a, T: IntoDatum<'a>> IntoDatum<'a> for Option<T> {
    fn into_datum(self) -> Datum<'a> {
        self.map_or(Datum::Null, T::into_datum)
    }
}

/// Returns a kernel's result. `None` is null.
pub(super) fn value<'a>(result: impl IntoDatum<'a>) -> RowResult<'a> {
    Ok(result.into_datum())
}
