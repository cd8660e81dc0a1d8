//! Iceberg's primitive types, and its two encodings of single values: binary for bounds, and JSON for defaults.

use arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::ScalarValue;
use serde_json::Value;

use crate::columns::batches::cast_strict;
use crate::types;

const UUID_BYTES: i32 = 16;

/// A primitive type as an Arrow type. Only a UUID is binary with a fixed size.
pub(super) struct PrimitiveType(pub(super) DataType);

/// Decodes a binary int or long.
pub(super) fn decode_integer(bytes: &[u8]) -> Option<i64> {
    let narrow = <[u8; 4]>::try_from(bytes).ok().map(i32::from_le_bytes);
    narrow.map(i64::from).or(<[u8; 8]>::try_from(bytes).ok().map(i64::from_le_bytes))
}

/// Encodes a bound or a partition value. Returns `None` for null, and for a type that is not written.
pub(super) fn encode_binary(value: &ScalarValue) -> Option<Vec<u8>> {
    use ScalarValue as V;
    Some(match value {
        V::Boolean(flag) => vec![u8::from((*flag)?)],
        V::Int32(number) | V::Date32(number) => (*number)?.to_le_bytes().to_vec(),
        V::Int64(number) | V::TimestampMicrosecond(number, _) => (*number)?.to_le_bytes().to_vec(),
        V::Float32(number) => (*number)?.to_le_bytes().to_vec(),
        V::Float64(number) => (*number)?.to_le_bytes().to_vec(),
        V::Decimal128(number, ..) => {
            // It has the fewest bytes that keep its sign.
            let number = (*number)?;
            let spare_bits = if number < 0 { number.leading_ones() } else { number.leading_zeros() } - 1;
            number.to_be_bytes()[spare_bits as usize / 8..].to_vec()
        }
        V::Utf8(text) => text.clone()?.into_bytes(),
        V::Binary(bytes) => bytes.clone()?,
        _ => return None,
    })
}

impl PrimitiveType {
    pub(super) fn parse(name: &str) -> Option<Self> {
        Some(Self(match name {
            "boolean" => DataType::Boolean,
            "int" => DataType::Int32,
            "long" => DataType::Int64,
            "float" => DataType::Float32,
            "double" => DataType::Float64,
            "date" => DataType::Date32,
            "time" => DataType::Time64(TimeUnit::Microsecond),
            "timestamp" => DataType::Timestamp(TimeUnit::Microsecond, None),
            "timestamptz" => DataType::Timestamp(TimeUnit::Microsecond, Some(types::UTC.into())),
            "timestamp_ns" => DataType::Timestamp(TimeUnit::Nanosecond, None),
            "timestamptz_ns" => types::timestamp_utc(),
            // An `unknown` column has only nulls. As in other formats, it is read as strings.
            "string" | "unknown" => DataType::Utf8,
            "uuid" => DataType::FixedSizeBinary(UUID_BYTES),
            _ if name == "binary" || name.starts_with("fixed[") => DataType::Binary,
            _ if name.starts_with("decimal") => types::parse(&name.replace(' ', ""))?,
            _ => return None,
        }))
    }

    /// Returns whether SQL sees the values as strings, although they are not stored as such.
    pub(super) fn is_formatted(&self) -> bool {
        matches!(self.0, DataType::Time64(_) | DataType::FixedSizeBinary(_))
    }

    pub(super) fn null_value(&self) -> Option<ScalarValue> {
        self.convert_for_sql(ScalarValue::try_from(&self.0).ok()?)
    }

    fn convert_for_sql(&self, value: ScalarValue) -> Option<ScalarValue> {
        if !self.is_formatted() {
            return Some(value);
        }
        ScalarValue::try_from_array(&cast_strict(&value.to_array().ok()?, &DataType::Utf8).ok()?, 0).ok()
    }

    /// Decodes a bound or a partition value. Its length shows whether it was written before a type promotion. The bound
    /// of a date that has become a timestamp is not decoded.
    pub(super) fn decode_binary(&self, bytes: &[u8]) -> Option<ScalarValue> {
        let narrow = <[u8; 4]>::try_from(bytes).ok();
        let wide = <[u8; 8]>::try_from(bytes).ok();
        let long = wide.map(i64::from_le_bytes);
        let integer = decode_integer(bytes);
        let float = wide.map(f64::from_le_bytes).or(narrow.map(f32::from_le_bytes).map(f64::from));
        self.convert_for_sql(match &self.0 {
            DataType::Boolean => ScalarValue::from(*bytes.first()? != 0),
            DataType::Int32 => ScalarValue::from(i32::try_from(integer?).ok()?),
            DataType::Int64 => ScalarValue::from(integer?),
            DataType::Float32 => ScalarValue::from(float? as f32),
            DataType::Float64 => ScalarValue::from(float?),
            DataType::Date32 => ScalarValue::Date32(Some(i32::try_from(integer?).ok()?)),
            DataType::Time64(_) => ScalarValue::Time64Microsecond(Some(long?)),
            DataType::Timestamp(TimeUnit::Microsecond, zone) => ScalarValue::TimestampMicrosecond(Some(long?), zone.clone()),
            DataType::Timestamp(_, zone) => ScalarValue::TimestampNanosecond(Some(long?), zone.clone()),
            DataType::Decimal128(precision, scale) if bytes.len() <= size_of::<i128>() => {
                let sign = -i128::from(*bytes.first()? >> 7);
                let unscaled = bytes.iter().fold(sign, |value, byte| (value << 8) | i128::from(*byte));
                ScalarValue::Decimal128(Some(unscaled), *precision, *scale)
            }
            DataType::FixedSizeBinary(_) if bytes.len() == UUID_BYTES as usize => {
                ScalarValue::FixedSizeBinary(UUID_BYTES, Some(bytes.to_vec()))
            }
            // Some writers store a UUID partition as text.
            DataType::Utf8 | DataType::FixedSizeBinary(_) => ScalarValue::from(std::str::from_utf8(bytes).ok()?),
            DataType::Binary => ScalarValue::Binary(Some(bytes.to_vec())),
            _ => return None,
        })
    }

    /// Decodes a default value.
    pub(super) fn decode_json(&self, value: &Value) -> Option<ScalarValue> {
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        if matches!(self.0, DataType::Binary | DataType::FixedSizeBinary(_)) {
            let digits = text.replace('-', "");
            let bytes = (0..digits.len()).step_by(2).map(|start| u8::from_str_radix(digits.get(start..start + 2)?, 16).ok());
            return self.decode_binary(&bytes.collect::<Option<Vec<u8>>>()?);
        }
        self.convert_for_sql(ScalarValue::try_from_string(text, &self.0).ok()?)
    }
}
