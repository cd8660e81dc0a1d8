//! The column types that features know: every Arrow type is one of them or cannot be used.

use std::sync::Arc;

use arrow_schema::{DataType, Field, TimeUnit};
use chrono::{NaiveDate, NaiveDateTime};
use serde::{Deserialize, Serialize};

/// A column's type. Written as `int64`, `utf8`, `decimal(10,2)` … in pipelines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub enum Type {
    /// true or false.
    Bool,
    /// Signed integer of so many bits.
    Int(u8),
    /// Unsigned integer of so many bits.
    UInt(u8),
    /// 32-bit float.
    Float32,
    /// 64-bit float.
    Float64,
    /// Decimal with precision and scale, at most 38 digits.
    Decimal(u8, i8),
    /// Text of any Arrow layout.
    Text,
    /// Days since 1970-01-01.
    Date,
    /// Nanoseconds since 1970-01-01 UTC.
    Timestamp,
    /// A list of numbers.
    Vector,
}

impl Type {
    /// The type of an Arrow column; `None` for binary ones, and for nested ones but lists of numbers.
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

    /// The Arrow type that values are cast to.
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

    /// Name as written in pipelines and plans.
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

    /// The type of a name.
    pub fn parse(name: &str) -> Option<Type> {
        let fixed = [Type::Bool, Type::Float32, Type::Float64, Type::Text, Type::Date, Type::Timestamp, Type::Vector];
        let sized = [8, 16, 32, 64].into_iter().flat_map(|b| [Type::Int(b), Type::UInt(b)]);
        if let Some(found) = fixed.into_iter().chain(sized).find(|t| t.name() == name) {
            return Some(found);
        }
        let (p, s) = name.strip_prefix("decimal(")?.strip_suffix(')')?.split_once(',')?;
        Some(Type::Decimal(p.parse().ok()?, s.parse().ok()?))
    }

    /// Integers, floats and decimals.
    pub fn is_number(self) -> bool {
        self.is_integer() || matches!(self, Type::Float32 | Type::Float64 | Type::Decimal(..))
    }

    /// Signed and unsigned integers.
    pub fn is_integer(self) -> bool {
        matches!(self, Type::Int(_) | Type::UInt(_))
    }

    /// What may be a numeric feature as it is: numbers, and booleans as 0 and 1.
    pub fn is_numeric_feature(self) -> bool {
        self.is_number() || self == Type::Bool
    }

    /// What can stand as a category or be hashed: text, booleans, integers, dates, timestamps.
    pub fn is_category(self) -> bool {
        self.is_integer() || matches!(self, Type::Text | Type::Bool | Type::Date | Type::Timestamp)
    }

    /// Whether a text is the canonical one of a value of this type. Decimals have none: they become floats before anything
    /// replaces them.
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

    /// Whether a column of type `other` may stand in where this type was trained on.
    pub fn accepts(self, other: Type) -> bool {
        self == other
            || (self.is_integer() && other.is_integer())
            // Where a value is missing pandas makes floats of whole numbers; a fraction is an error once it is met.
            || (self.is_integer() && matches!(other, Type::Float32 | Type::Float64))
            // Booleans are 0 and 1 wherever they are numbers.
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

/// Name of any Arrow type, as messages show it.
pub fn type_name(data_type: &DataType) -> String {
    Type::of(data_type).map_or_else(|| data_type.to_string().to_lowercase(), Type::name)
}

/// Canonical text of a float: `1`, `0.1`, `-2.5`; −0 is `0`.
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
