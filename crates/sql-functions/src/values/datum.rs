//! Dynamically typed values, for conversions that work one value at a time, such as casts and JSON.

use std::borrow::Cow;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, BinaryArray, BooleanArray, ListArray, MapArray, NullArray, PrimitiveArray, StringArray, StructArray,
};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::datatypes::{self as types, DataType, IntervalDayTime, IntervalMonthDayNano, IntervalUnit};
use datafusion::common::{Result, exec_err};

pub(crate) const MICROS_PER_SECOND: i64 = 1_000_000;
/// The length of a day without a change of the clocks.
pub const MICROS_PER_DAY: i64 = 86_400 * MICROS_PER_SECOND;

/// One value of a canonical type. The type is kept separately.
#[derive(Debug, Clone, PartialEq)]
pub enum Datum<'a> {
    /// A null of any type.
    Null,
    /// A Boolean.
    Boolean(bool),
    /// An integer, the days of a date, the months of a year-month interval, or the microseconds of a timestamp or a
    /// day-time interval.
    Integer(i64),
    /// A float of either width.
    Float(f64),
    /// The unscaled value of a decimal.
    Decimal(i128),
    /// A string.
    String(Cow<'a, str>),
    /// A binary value.
    Binary(Cow<'a, [u8]>),
    /// A calendar interval.
    Interval(IntervalMonthDayNano),
    /// The elements of an array, the fields of a struct, or the entries of a map, each of which has two fields.
    Nested(Vec<Datum<'a>>),
}

impl<'a> Datum<'a> {
    /// Reads one row of an array that has a canonical type.
    pub(crate) fn read(array: &'a dyn Array, row: usize) -> Result<Self> {
        macro_rules! value {
            ($primitive:ident) => {
                array.as_primitive::<types::$primitive>().value(row)
            };
        }
        let read_children = |children: &'a dyn Array, offsets: &[i32]| {
            (offsets[row]..offsets[row + 1]).map(|index| Self::read(children, index as usize)).collect::<Result<Vec<_>>>()
        };
        Ok(match array.data_type() {
            DataType::Null => Self::Null,
            _ if array.is_null(row) => Self::Null,
            DataType::Boolean => Self::Boolean(array.as_boolean().value(row)),
            DataType::Int8 => Self::Integer(value!(Int8Type).into()),
            DataType::Int16 => Self::Integer(value!(Int16Type).into()),
            DataType::Int32 => Self::Integer(value!(Int32Type).into()),
            DataType::Int64 => Self::Integer(value!(Int64Type)),
            DataType::Date32 => Self::Integer(value!(Date32Type).into()),
            DataType::Timestamp(..) => Self::Integer(value!(TimestampMicrosecondType)),
            DataType::Duration(_) => Self::Integer(value!(DurationMicrosecondType)),
            DataType::Interval(IntervalUnit::YearMonth) => Self::Integer(value!(IntervalYearMonthType).into()),
            DataType::Interval(IntervalUnit::DayTime) => {
                let IntervalDayTime { days, milliseconds } = value!(IntervalDayTimeType);
                match (i64::from(days) * 86_400_000 + i64::from(milliseconds)).checked_mul(1000) {
                    Some(micros) => Self::Integer(micros),
                    None => return exec_err!("an interval of {days} days is out of range"),
                }
            }
            DataType::Interval(IntervalUnit::MonthDayNano) => Self::Interval(value!(IntervalMonthDayNanoType)),
            DataType::Float32 => Self::Float(value!(Float32Type).into()),
            DataType::Float64 => Self::Float(value!(Float64Type)),
            DataType::Decimal128(..) => Self::Decimal(value!(Decimal128Type)),
            DataType::Utf8 => Self::String(array.as_string::<i32>().value(row).into()),
            DataType::Binary => Self::Binary(array.as_binary::<i32>().value(row).into()),
            DataType::List(_) => {
                let list = array.as_list::<i32>();
                Self::Nested(read_children(list.values().as_ref(), list.value_offsets())?)
            }
            DataType::Map(..) => Self::Nested(read_children(array.as_map().entries(), array.as_map().value_offsets())?),
            DataType::Struct(_) => {
                let fields = array.as_struct().columns().iter().map(|field| Self::read(field.as_ref(), row));
                Self::Nested(fields.collect::<Result<_>>()?)
            }
            other => return exec_err!("this function does not support the type {other}; cast the value to a string first"),
        })
    }

    pub(crate) fn is_null(&self) -> bool {
        matches!(self, Self::Null)
    }

    /// Returns the children of a nested value. Other values have none.
    pub(crate) fn children(&self) -> &[Self] {
        if let Self::Nested(children) = self { children } else { &[] }
    }

    fn into_children(self) -> Vec<Self> {
        if let Self::Nested(children) = self { children } else { Vec::new() }
    }

    /// Returns the length that this value takes in an offset buffer.
    fn offset_length(&self) -> usize {
        match self {
            Self::String(text) => text.len(),
            Self::Binary(bytes) => bytes.len(),
            other => other.children().len(),
        }
    }
}

/// Builds an array of a canonical type. Every value must be null or lie in the range of that type.
pub(crate) fn build_array(values: Vec<Datum<'_>>, data_type: &DataType) -> Result<ArrayRef> {
    macro_rules! collect {
        ($array:ty, $variant:ident($value:ident) => $native:expr) => {
            values.into_iter().map(|v| if let Datum::$variant($value) = v { Some($native) } else { None }).collect::<$array>()
        };
    }
    macro_rules! primitive {
        ($primitive:ident, $($conversion:tt)*) => {
            Arc::new(collect!(PrimitiveArray<types::$primitive>, $($conversion)*).with_data_type(data_type.clone()))
        };
    }
    if values.iter().map(Datum::offset_length).sum::<usize>() > i32::MAX as usize {
        return exec_err!("the values of one batch of rows exceed 2 GiB; produce smaller values");
    }
    let array: ArrayRef = match data_type {
        DataType::Null => Arc::new(NullArray::new(values.len())),
        DataType::Boolean => Arc::new(collect!(BooleanArray, Boolean(x) => x)),
        DataType::Utf8 => Arc::new(collect!(StringArray, String(x) => x)),
        DataType::Binary => Arc::new(collect!(BinaryArray, Binary(x) => x)),
        DataType::Int8 => primitive!(Int8Type, Integer(x) => x as i8),
        DataType::Int16 => primitive!(Int16Type, Integer(x) => x as i16),
        DataType::Int32 => primitive!(Int32Type, Integer(x) => x as i32),
        DataType::Int64 => primitive!(Int64Type, Integer(x) => x),
        DataType::Date32 => primitive!(Date32Type, Integer(x) => x as i32),
        DataType::Timestamp(..) => primitive!(TimestampMicrosecondType, Integer(x) => x),
        DataType::Duration(_) => primitive!(DurationMicrosecondType, Integer(x) => x),
        DataType::Interval(IntervalUnit::YearMonth) => primitive!(IntervalYearMonthType, Integer(x) => x as i32),
        DataType::Interval(IntervalUnit::DayTime) => {
            primitive!(IntervalDayTimeType, Integer(x) => IntervalDayTime::new((x / MICROS_PER_DAY) as i32, 0))
        }
        DataType::Interval(IntervalUnit::MonthDayNano) => primitive!(IntervalMonthDayNanoType, Interval(x) => x),
        DataType::Float32 => primitive!(Float32Type, Float(x) => x as f32),
        DataType::Float64 => primitive!(Float64Type, Float(x) => x),
        DataType::Decimal128(..) => primitive!(Decimal128Type, Decimal(x) => x),
        _ => build_nested(values, data_type)?,
    };
    Ok(array)
}

fn build_nested(values: Vec<Datum<'_>>, data_type: &DataType) -> Result<ArrayRef> {
    let nulls: NullBuffer = values.iter().map(|value| !value.is_null()).collect();
    let nulls = Some(nulls).filter(|nulls| nulls.null_count() > 0);
    match data_type {
        DataType::List(child) | DataType::Map(child, _) => {
            let offsets = OffsetBuffer::from_lengths(values.iter().map(Datum::offset_length));
            let children = build_array(values.into_iter().flat_map(Datum::into_children).collect(), child.data_type())?;
            match data_type {
                DataType::List(_) => Ok(Arc::new(ListArray::try_new(Arc::clone(child), offsets, children, nulls)?)),
                _ => Ok(Arc::new(MapArray::try_new(Arc::clone(child), offsets, children.as_struct().clone(), nulls, false)?)),
            }
        }
        DataType::Struct(fields) => {
            let mut rows: Vec<_> = values.into_iter().map(|value| value.into_children().into_iter()).collect();
            let mut columns = Vec::with_capacity(fields.len());
            for field in fields {
                let column = rows.iter_mut().map(|row| row.next().unwrap_or(Datum::Null)).collect();
                columns.push(build_array(column, field.data_type())?);
            }
            Ok(Arc::new(StructArray::try_new_with_length(fields.clone(), columns, nulls, rows.len())?))
        }
        other => exec_err!("this function does not support the type {other}; cast the value to a string first"),
    }
}
