//! The column types that feature steps support, and their mapping to Arrow types.

use std::sync::Arc;

use arrow_schema::{DataType, Field, TimeUnit};
use chrono::{NaiveDate, NaiveDateTime};
use serde::{Deserialize, Serialize};

/// The type of a column. Pipelines serialize it by name, such as `int64`, `utf8` or `decimal(10,2)`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub enum Type {
    /// Boolean.
    Bool,
    /// Signed integer with the given number of bits.
    Int(u8),
    /// Unsigned integer with the given number of bits.
    UInt(u8),
    /// 32-bit float.
    Float32,
    /// 64-bit float.
    Float64,
    /// Decimal with precision and scale, at most 38 digits.
    Decimal(u8, i8),
    /// String, in any Arrow layout.
    Text,
    /// Days since 1970-01-01.
    Date,
    /// Nanoseconds since 1970-01-01 UTC.
    Timestamp,
    /// A list of numbers.
    Vector,
}

impl Type {
    /// Converts an Arrow type. Returns `None` for unsupported types, such as binary and nested types other than numeric
    /// lists.
    pub fn of(data_type: &DataType) -> Option<Type> {
        Some(match data_type {
            DataType::Boolean => Type::Bool,
            DataType::Int8 => Type::Int(8),
            DataType::Int16 => Type::Int(16),
            DataType::Int32 => Type::Int(32),
            DataType::Int64 => Type::Int(64),
            DataType::UInt8 => Type::UInt(8),
            DataType::UInt16 => Type::UInt(16),
            DataType::UInt32 => Type::UInt(32),
            DataType::UInt64 => Type::UInt(64),
            DataType::Float16 | DataType::Float32 => Type::Float32,
            DataType::Float64 => Type::Float64,
            DataType::Decimal32(p, s) | DataType::Decimal64(p, s) | DataType::Decimal128(p, s) => Type::Decimal(*p, *s),
            DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => Type::Text,
            DataType::Dictionary(_, values) if Type::of(values) == Some(Type::Text) => Type::Text,
            DataType::Date32 | DataType::Date64 => Type::Date,
            DataType::Timestamp(_, _) => Type::Timestamp,
            DataType::List(item) if Type::of(item.data_type()).is_some_and(Type::is_number) => Type::Vector,
            _ => return None,
        })
    }

    /// Returns the Arrow type that values are cast to.
    pub fn arrow(self) -> DataType {
        match self {
            Type::Bool => DataType::Boolean,
            Type::Int(8) => DataType::Int8,
            Type::Int(16) => DataType::Int16,
            Type::Int(32) => DataType::Int32,
            Type::Int(_) => DataType::Int64,
            Type::UInt(8) => DataType::UInt8,
            Type::UInt(16) => DataType::UInt16,
            Type::UInt(32) => DataType::UInt32,
            Type::UInt(_) => DataType::UInt64,
            Type::Float32 => DataType::Float32,
            Type::Float64 => DataType::Float64,
            Type::Decimal(p, s) => DataType::Decimal128(p, s),
            Type::Text => DataType::Utf8,
            Type::Date => DataType::Date32,
            Type::Timestamp => DataType::Timestamp(TimeUnit::Nanosecond, Some("UTC".into())),
            Type::Vector => DataType::List(Arc::new(Field::new_list_field(DataType::Float64, true))),
        }
    }

    /// Returns the name used in pipelines and plans.
    pub fn name(self) -> String {
        match self {
            Type::Bool => "bool".into(),
            Type::Int(bits) => format!("int{bits}"),
            Type::UInt(bits) => format!("uint{bits}"),
            Type::Float32 => "float32".into(),
            Type::Float64 => "float64".into(),
            Type::Decimal(p, s) => format!("decimal({p},{s})"),
            Type::Text => "utf8".into(),
            Type::Date => "date".into(),
            Type::Timestamp => "timestamp".into(),
            Type::Vector => "vector".into(),
        }
    }

    /// Parses a type name.
    pub fn parse(name: &str) -> Option<Type> {
        let fixed = [Type::Bool, Type::Float32, Type::Float64, Type::Text, Type::Date, Type::Timestamp, Type::Vector];
        let sized = [8, 16, 32, 64].into_iter().flat_map(|b| [Type::Int(b), Type::UInt(b)]);
        if let Some(found) = fixed.into_iter().chain(sized).find(|t| t.name() == name) {
            return Some(found);
        }
        let (p, s) = name.strip_prefix("decimal(")?.strip_suffix(')')?.split_once(',')?;
        Some(Type::Decimal(p.parse().ok()?, s.parse().ok()?))
    }

    /// Returns true for integers, floats and decimals.
    pub fn is_number(self) -> bool {
        self.is_integer() || matches!(self, Type::Float32 | Type::Float64 | Type::Decimal(..))
    }

    /// Returns true for signed and unsigned integers.
    pub fn is_integer(self) -> bool {
        matches!(self, Type::Int(_) | Type::UInt(_))
    }

    /// Returns true for types that can be used directly as numeric features: numbers, and booleans as 0 and 1.
    pub fn is_numeric_feature(self) -> bool {
        self.is_number() || self == Type::Bool
    }

    /// Returns true for types that can be used as categories or hashed: strings, booleans, integers, dates and
    /// timestamps.
    pub fn is_category(self) -> bool {
        self.is_integer() || matches!(self, Type::Text | Type::Bool | Type::Date | Type::Timestamp)
    }

    /// Returns whether `text` is the canonical string of a value of this type. This is always false for decimals, which
    /// are converted to floats before imputation.
    pub fn holds(self, text: &str) -> bool {
        match self {
            Type::Text => true,
            Type::Bool => text.parse::<bool>().is_ok(),
            Type::Int(8) => text.parse::<i8>().is_ok(),
            Type::Int(16) => text.parse::<i16>().is_ok(),
            Type::Int(32) => text.parse::<i32>().is_ok(),
            Type::Int(_) => text.parse::<i64>().is_ok(),
            Type::UInt(8) => text.parse::<u8>().is_ok(),
            Type::UInt(16) => text.parse::<u16>().is_ok(),
            Type::UInt(32) => text.parse::<u32>().is_ok(),
            Type::UInt(_) => text.parse::<u64>().is_ok(),
            Type::Float32 => text.parse::<f64>().is_ok_and(|value| f64::from(value as f32) == value),
            Type::Float64 => text.parse::<f64>().is_ok(),
            Type::Decimal(..) | Type::Vector => false,
            Type::Date => text.parse::<NaiveDate>().is_ok(),
            Type::Timestamp => text.parse::<NaiveDateTime>().is_ok_and(|time| time.and_utc().timestamp_nanos_opt().is_some()),
        }
    }

    /// Returns whether a column of type `other` can be scored by a model that was trained on this type.
    pub fn accepts(self, other: Type) -> bool {
        self == other
            || (self.is_integer() && other.is_integer())
            // pandas converts integer columns with missing values to floats. A fractional value is rejected when it is
            // read.
            || (self.is_integer() && matches!(other, Type::Float32 | Type::Float64))
            // Booleans are treated as 0 and 1.
            || (matches!(self, Type::Float32 | Type::Float64) && other.is_numeric_feature())
            || matches!((self, other), (Type::Decimal(_, scale), Type::Decimal(_, theirs)) if theirs <= scale)
            || matches!((self, other), (Type::Decimal(..), Type::Int(_)))
    }
}

impl From<Type> for String {
    fn from(value: Type) -> String {
        value.name()
    }
}

impl TryFrom<String> for Type {
    type Error = String;
    fn try_from(name: String) -> Result<Type, String> {
        Type::parse(&name).ok_or_else(|| format!("`{name}` is not a column type"))
    }
}

/// Returns the name of any Arrow type for use in messages.
pub fn type_name(data_type: &DataType) -> String {
    Type::of(data_type).map_or_else(|| data_type.to_string().to_lowercase(), Type::name)
}

/// Formats a float as its canonical string, such as `1`, `0.1` or `-2.5`. Negative zero becomes `0`.
pub fn float(value: f64) -> String {
    if value == 0.0 { "0".into() } else { format!("{value}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip() {
        let sized = [8, 16, 32, 64].into_iter().flat_map(|b| [Type::Int(b), Type::UInt(b)]);
        let all = [
            Type::Bool,
            Type::Float32,
            Type::Text,
            Type::Date,
            Type::Timestamp,
            Type::Vector,
            Type::Decimal(10, 2),
            Type::Decimal(5, -1),
        ];
        for ty in sized.chain(all) {
            assert_eq!(Type::parse(&ty.name()), Some(ty));
            assert_eq!(Type::of(&ty.arrow()), Some(ty));
        }
        assert_eq!(Type::parse("list"), None);
    }
}
