//! The column types that feature steps support, and their mapping to Arrow types.

use std::sync::Arc;

use arrow_schema::{DataType, Field, TimeUnit};
use chrono::{NaiveDate, NaiveDateTime};
use serde::{Deserialize, Serialize};

/// The type of a column. Pipelines serialize it by name, such as `int64`, `utf8` or `decimal(10,2)`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub enum FeatureType {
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
    /// Bytes, such as the content of an image file. Steps can read them, but they are not a feature.
    Binary,
    /// A list of strings, such as tags or tokens.
    TextList,
}

impl FeatureType {
    /// The character between the elements in the canonical string of a [`FeatureType::TextList`]: ASCII's unit separator.
    pub const LIST_SEPARATOR: char = '\u{1f}';

    /// Converts an Arrow type. Returns `None` for unsupported types, such as structs and maps.
    pub fn from_arrow(data_type: &DataType) -> Option<FeatureType> {
        Some(match data_type {
            DataType::Boolean => FeatureType::Bool,
            DataType::Int8 => FeatureType::Int(8),
            DataType::Int16 => FeatureType::Int(16),
            DataType::Int32 => FeatureType::Int(32),
            DataType::Int64 => FeatureType::Int(64),
            DataType::UInt8 => FeatureType::UInt(8),
            DataType::UInt16 => FeatureType::UInt(16),
            DataType::UInt32 => FeatureType::UInt(32),
            DataType::UInt64 => FeatureType::UInt(64),
            DataType::Float16 | DataType::Float32 => FeatureType::Float32,
            DataType::Float64 => FeatureType::Float64,
            DataType::Decimal32(p, s) | DataType::Decimal64(p, s) | DataType::Decimal128(p, s) => FeatureType::Decimal(*p, *s),
            DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => FeatureType::Text,
            DataType::Dictionary(_, values) if FeatureType::from_arrow(values) == Some(FeatureType::Text) => FeatureType::Text,
            DataType::Binary | DataType::LargeBinary | DataType::BinaryView => FeatureType::Binary,
            DataType::Date32 | DataType::Date64 => FeatureType::Date,
            DataType::Timestamp(_, _) => FeatureType::Timestamp,
            DataType::List(item) if FeatureType::from_arrow(item.data_type()).is_some_and(FeatureType::is_number) => {
                FeatureType::Vector
            }
            DataType::List(item) if FeatureType::from_arrow(item.data_type()) == Some(FeatureType::Text) => FeatureType::TextList,
            _ => return None,
        })
    }

    /// Returns the Arrow type that values are cast to.
    pub fn to_arrow(self) -> DataType {
        match self {
            FeatureType::Bool => DataType::Boolean,
            FeatureType::Int(8) => DataType::Int8,
            FeatureType::Int(16) => DataType::Int16,
            FeatureType::Int(32) => DataType::Int32,
            FeatureType::Int(_) => DataType::Int64,
            FeatureType::UInt(8) => DataType::UInt8,
            FeatureType::UInt(16) => DataType::UInt16,
            FeatureType::UInt(32) => DataType::UInt32,
            FeatureType::UInt(_) => DataType::UInt64,
            FeatureType::Float32 => DataType::Float32,
            FeatureType::Float64 => DataType::Float64,
            FeatureType::Decimal(p, s) => DataType::Decimal128(p, s),
            FeatureType::Text => DataType::Utf8,
            FeatureType::TextList => DataType::new_list(DataType::Utf8, true),
            FeatureType::Binary => DataType::Binary,
            FeatureType::Date => DataType::Date32,
            FeatureType::Timestamp => DataType::Timestamp(TimeUnit::Nanosecond, Some("UTC".into())),
            FeatureType::Vector => DataType::List(Arc::new(Field::new_list_field(DataType::Float64, true))),
        }
    }

    /// Returns the name used in pipelines and plans.
    pub fn name(self) -> String {
        match self {
            FeatureType::Bool => "bool".into(),
            FeatureType::Int(bits) => format!("int{bits}"),
            FeatureType::UInt(bits) => format!("uint{bits}"),
            FeatureType::Float32 => "float32".into(),
            FeatureType::Float64 => "float64".into(),
            FeatureType::Decimal(p, s) => format!("decimal({p},{s})"),
            FeatureType::Text => "utf8".into(),
            FeatureType::Date => "date".into(),
            FeatureType::Timestamp => "timestamp".into(),
            FeatureType::Vector => "vector".into(),
            FeatureType::Binary => "binary".into(),
            FeatureType::TextList => "list(utf8)".into(),
        }
    }

    /// Parses a type name.
    pub fn parse(name: &str) -> Option<FeatureType> {
        let simple_types = [
            FeatureType::Bool,
            FeatureType::Float32,
            FeatureType::Float64,
            FeatureType::Text,
            FeatureType::Date,
            FeatureType::Timestamp,
            FeatureType::Vector,
            FeatureType::Binary,
            FeatureType::TextList,
        ];
        let integer_types = [8, 16, 32, 64].into_iter().flat_map(|b| [FeatureType::Int(b), FeatureType::UInt(b)]);
        if let Some(feature_type) = simple_types.into_iter().chain(integer_types).find(|t| t.name() == name) {
            return Some(feature_type);
        }
        let (p, s) = name.strip_prefix("decimal(")?.strip_suffix(')')?.split_once(',')?;
        Some(FeatureType::Decimal(p.parse().ok()?, s.parse().ok()?))
    }

    /// Returns true for integers, floats and decimals.
    pub fn is_number(self) -> bool {
        self.is_integer() || matches!(self, FeatureType::Float32 | FeatureType::Float64 | FeatureType::Decimal(..))
    }

    /// Returns true for signed and unsigned integers.
    pub fn is_integer(self) -> bool {
        matches!(self, FeatureType::Int(_) | FeatureType::UInt(_))
    }

    /// Returns true for types that can be used directly as numeric features: numbers, and booleans as 0 and 1.
    pub fn is_numeric_feature(self) -> bool {
        self.is_number() || self == FeatureType::Bool
    }

    /// Returns true for types that can be used as categories or hashed: strings, booleans, integers, dates and
    /// timestamps.
    pub fn is_category(self) -> bool {
        self.is_integer() || matches!(self, FeatureType::Text | FeatureType::Bool | FeatureType::Date | FeatureType::Timestamp)
    }

    /// Returns whether `text` is the canonical string of a value of this type. This is always false for decimals, which
    /// are converted to floats before imputation.
    pub fn can_represent(self, text: &str) -> bool {
        match self {
            FeatureType::Text => true,
            FeatureType::Bool => text.parse::<bool>().is_ok(),
            FeatureType::Int(8) => text.parse::<i8>().is_ok(),
            FeatureType::Int(16) => text.parse::<i16>().is_ok(),
            FeatureType::Int(32) => text.parse::<i32>().is_ok(),
            FeatureType::Int(_) => text.parse::<i64>().is_ok(),
            FeatureType::UInt(8) => text.parse::<u8>().is_ok(),
            FeatureType::UInt(16) => text.parse::<u16>().is_ok(),
            FeatureType::UInt(32) => text.parse::<u32>().is_ok(),
            FeatureType::UInt(_) => text.parse::<u64>().is_ok(),
            FeatureType::Float32 => text.parse::<f64>().is_ok_and(|value| f64::from(value as f32) == value),
            FeatureType::Float64 => text.parse::<f64>().is_ok(),
            FeatureType::Decimal(..) | FeatureType::Vector | FeatureType::Binary | FeatureType::TextList => false,
            FeatureType::Date => text.parse::<NaiveDate>().is_ok(),
            FeatureType::Timestamp => {
                text.parse::<NaiveDateTime>().is_ok_and(|time| time.and_utc().timestamp_nanos_opt().is_some())
            }
        }
    }

    /// Returns whether a column of type `other` can be scored by a model that was trained on this type.
    pub fn accepts(self, other: FeatureType) -> bool {
        self == other
            || (self.is_integer() && other.is_integer())
            // pandas converts integer columns with missing values to floats. A fractional value is rejected when it is
            // read.
            || (self.is_integer() && matches!(other, FeatureType::Float32 | FeatureType::Float64))
            // Booleans are treated as 0 and 1.
            || (matches!(self, FeatureType::Float32 | FeatureType::Float64) && other.is_numeric_feature())
            || matches!((self, other), (FeatureType::Decimal(_, scale), FeatureType::Decimal(_, other_scale)) if other_scale <= scale)
            || matches!((self, other), (FeatureType::Decimal(..), FeatureType::Int(_)))
    }
}

impl From<FeatureType> for String {
    fn from(value: FeatureType) -> String {
        value.name()
    }
}

impl TryFrom<String> for FeatureType {
    type Error = String;
    fn try_from(name: String) -> Result<FeatureType, String> {
        FeatureType::parse(&name).ok_or_else(|| format!("`{name}` is not a column type"))
    }
}

/// Returns the name of any Arrow type for use in messages.
pub fn type_name(data_type: &DataType) -> String {
    FeatureType::from_arrow(data_type).map_or_else(|| data_type.to_string().to_lowercase(), FeatureType::name)
}

/// Formats a float as its canonical string, such as `1`, `0.1` or `-2.5`. Negative zero becomes `0`.
pub fn canonical_float(value: f64) -> String {
    if value == 0.0 { "0".into() } else { format!("{value}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip() {
        let integer_types = [8, 16, 32, 64].into_iter().flat_map(|b| [FeatureType::Int(b), FeatureType::UInt(b)]);
        let other_types = [
            FeatureType::Bool,
            FeatureType::Float32,
            FeatureType::Text,
            FeatureType::Date,
            FeatureType::Timestamp,
            FeatureType::Vector,
            FeatureType::Binary,
            FeatureType::Decimal(10, 2),
            FeatureType::Decimal(5, -1),
        ];
        for ty in integer_types.chain(other_types) {
            assert_eq!(FeatureType::parse(&ty.name()), Some(ty));
            assert_eq!(FeatureType::from_arrow(&ty.to_arrow()), Some(ty));
        }
        assert_eq!(FeatureType::parse("list"), None);
    }
}
