//! Columns as a request has them, in the types that a model was trained with. What would have to be guessed is refused.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, Float64Array, Int64Array, ListArray, RecordBatch, StringArray, new_null_array,
};
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{DataType, Field, Float64Type, Int64Type};
use arrow::error::ArrowError;
use serde_json::Value;
use sheaf_dataflow::{reading, types};
use sheaf_job::CsvOptions;
use sheaf_records::fault::Fault;

/// Floats up to here hold every whole number.
const WHOLE: f64 = 9_007_199_254_740_992.0;
/// Characters of a value that a message shows.
const SHOWN: usize = 60;

/// Rows that somebody sent.
pub enum Given {
    /// Values by column, equally many in each.
    Values(BTreeMap<String, Vec<Value>>),
    /// The same of delimited text: texts, which mean what they meant in the files of training.
    Fields(BTreeMap<String, Vec<Value>>),
    /// A batch.
    Batch(RecordBatch),
}

impl Given {
    /// How many.
    pub fn rows(&self) -> usize {
        match self {
            Given::Values(columns) | Given::Fields(columns) => columns.values().next().map_or(0, Vec::len),
            Given::Batch(batch) => batch.num_rows(),
        }
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        match self {
            Given::Values(columns) | Given::Fields(columns) => columns.contains_key(name),
            Given::Batch(batch) => batch.column_by_name(name).is_some(),
        }
    }

    /// Names of the columns.
    pub(crate) fn names(&self) -> Vec<&str> {
        match self {
            Given::Values(columns) | Given::Fields(columns) => columns.keys().map(String::as_str).collect(),
            Given::Batch(batch) => batch.schema_ref().fields().iter().map(|field| field.name().as_str()).collect(),
        }
    }

    /// The column of a field in its type, if it is there.
    pub(crate) fn column(&self, field: &Field, text: &CsvOptions) -> Option<Result<ArrayRef, String>> {
        let (name, to) = (field.name(), field.data_type());
        let column = match self {
            Given::Values(columns) => of_values(columns.get(name)?, to),
            Given::Fields(columns) => {
                let texts: ArrayRef = Arc::new(columns.get(name)?.iter().map(Value::as_str).collect::<StringArray>());
                reading::fields(&texts, name, to, text)
            }
            Given::Batch(batch) => of_array(batch.column_by_name(name)?, to),
        };
        Some(column.map_err(|why| format!("column `{name}`, which the model knows as {}: {why}", types::name(to))))
    }
}

fn strictly(array: &dyn Array, to: &DataType) -> Result<ArrayRef, String> {
    cast_with_options(array, to, &CastOptions { safe: false, ..CastOptions::default() }).map_err(|error| match error {
        ArrowError::CastError(why) | ArrowError::ParseError(why) => why,
        other => other.to_string(),
    })
}

/// Frames hold whole numbers as floats as soon as one is missing.
fn whole(number: f64) -> Option<i64> {
    (number.fract() == 0.0 && number.abs() <= WHOLE).then_some(number as i64)
}

fn of_values(values: &[Value], to: &DataType) -> Result<ArrayRef, String> {
    let number = |value: &Value| value.as_f64().or_else(|| value.as_str()?.trim().parse().ok());
    let integer =
        |value: &Value| value.as_i64().or_else(|| value.as_str()?.trim().parse().ok()).or_else(|| whole(number(value)?));
    let digits = |value: &Value| value.as_str().map(str::to_owned).or_else(|| Some(value.as_number()?.to_string()));
    let truth = |value: &Value| {
        let of_number = || integer(value).filter(|n| matches!(n, 0 | 1)).map(|n| n == 1);
        value.as_bool().or_else(|| value.as_str()?.trim().to_lowercase().parse().ok()).or_else(of_number)
    };
    let list = |value: &Value| {
        value
            .as_array()?
            .iter()
            .map(|item| if item.is_null() { Some(None) } else { number(item).map(Some) })
            .collect::<Option<Vec<_>>>()
    };
    let array: ArrayRef = match to {
        DataType::Boolean => Arc::new(BooleanArray::from(each(values, "true or false", truth)?)),
        DataType::Utf8 => Arc::new(StringArray::from(each(values, "a text in quotes", Value::as_str)?)),
        DataType::UInt64 | DataType::Decimal128(..) => Arc::new(StringArray::from(each(values, "a number", digits)?)),
        DataType::List(_) => {
            Arc::new(ListArray::from_iter_primitive::<Float64Type, _, _>(each(values, "a list of numbers", list)?))
        }
        to if to.is_integer() => Arc::new(Int64Array::from(each(values, "a whole number", integer)?)),
        to if to.is_floating() => Arc::new(Float64Array::from(each(values, "a number", number)?)),
        // A number does not say its unit.
        _ => Arc::new(StringArray::from(each(values, "a time as text, such as \"2026-04-01T09:30:00Z\"", Value::as_str)?)),
    };
    strictly(&array, to)
}

fn each<'a, T>(values: &'a [Value], what: &str, read: impl Fn(&'a Value) -> Option<T>) -> Result<Vec<Option<T>>, String> {
    let one = |(row, value): (usize, &'a Value)| match read(value) {
        None if !value.is_null() => Err(format!("row {} has {:.SHOWN$}; write {what}", row + 1, value.to_string())),
        read => Ok(read),
    };
    values.iter().enumerate().map(one).collect()
}

fn of_array(array: &ArrayRef, to: &DataType) -> Result<ArrayRef, String> {
    if array.logical_null_count() == array.len() {
        return Ok(new_null_array(to, array.len()));
    }
    let from = types::source_type(array.data_type()).unwrap_or(DataType::Null);
    if (from.is_floating() || matches!(from, DataType::Decimal128(..))) && to.is_integer() {
        let floats = strictly(array, &DataType::Float64)?;
        let one = |x: f64| whole(x).ok_or_else(|| format!("it holds {x}"));
        let wholes = floats.as_primitive::<Float64Type>().iter().map(|x| x.filter(|x| !x.is_nan()).map(one).transpose());
        return strictly(&wholes.collect::<Result<Int64Array, _>>()?, to);
    }
    let is_time = to.is_temporal() && (from.is_temporal() || from == DataType::Utf8);
    match from == *to || is_time || (from.is_numeric() && to.is_numeric()) || (from.is_nested() && to.is_nested()) {
        true => strictly(array, to),
        false => Err(format!("it is {} here; cast it", array.data_type())),
    }
}

/// A column of predictions as JSON; floats keep their bits.
pub fn values(array: &ArrayRef) -> Result<Vec<Value>, Fault> {
    let as_type = |to| strictly(array, &to).map_err(Fault::internal);
    Ok(match array.data_type() {
        DataType::Boolean => array.as_boolean().iter().map(Value::from).collect(),
        kind if kind.is_integer() => as_type(DataType::Int64)?.as_primitive::<Int64Type>().iter().map(Value::from).collect(),
        kind if kind.is_floating() => as_type(DataType::Float64)?.as_primitive::<Float64Type>().iter().map(Value::from).collect(),
        _ => as_type(DataType::Utf8)?.as_string::<i32>().iter().map(Value::from).collect(),
    })
}
