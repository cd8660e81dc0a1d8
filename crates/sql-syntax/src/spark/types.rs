//! Parses the types in casts, and prints them for `spark_cast`.

use arrow_schema::{DataType, TimeUnit};
use sheaf_sql_spec::error::{SqlResult, reject, unsupported};
use sheaf_sql_spec::spark_types::{list_of, map_of, map_types, struct_of, timestamp_type, type_name};
use sheaf_table_spec::SqlDialect;

use super::Parser;
use crate::parser::TokenKind;

/// Returns the type without parameters that has this lower-case name.
pub fn find_simple_type(name: &str) -> Option<DataType> {
    Some(match name {
        "void" => DataType::Null,
        "boolean" => DataType::Boolean,
        "tinyint" | "byte" => DataType::Int8,
        "smallint" | "short" => DataType::Int16,
        "int" | "integer" => DataType::Int32,
        "bigint" | "long" => DataType::Int64,
        "float" | "real" => DataType::Float32,
        "double" => DataType::Float64,
        "decimal" | "dec" | "numeric" => DataType::Decimal128(10, 0),
        "string" => DataType::Utf8,
        "binary" => DataType::Binary,
        "date" => DataType::Date32,
        "timestamp" | "timestamp_ltz" => timestamp_type(),
        "timestamp_ntz" => DataType::Timestamp(TimeUnit::Microsecond, None),
        _ => return None,
    })
}

/// Returns the name of a type with its field names quoted, so that it can be parsed.
pub fn type_ddl(data_type: &DataType) -> String {
    match (data_type, map_types(data_type)) {
        (_, Some((key, value))) => format!("map<{},{}>", type_ddl(key), type_ddl(value)),
        (DataType::List(item), _) => format!("array<{}>", type_ddl(item.data_type())),
        (DataType::Struct(fields), _) => {
            let fields =
                fields.iter().map(|field| format!("{}:{}", SqlDialect::Spark.quote(field.name()), type_ddl(field.data_type())));
            format!("struct<{}>", fields.collect::<Vec<_>>().join(","))
        }
        _ => type_name(data_type),
    }
}

impl Parser<'_> {
    pub(super) fn data_type(&mut self) -> SqlResult<DataType> {
        let name = self.identifier()?.to_lowercase();
        match name.as_str() {
            "array" | "map" | "struct" => {
                self.expect("<")?;
                let data_type = match name.as_str() {
                    "array" => list_of(self.nested(Self::data_type)?),
                    "struct" => struct_of(self.list(Self::struct_field)?),
                    _ => {
                        let key = self.nested(Self::data_type)?;
                        self.expect(",")?;
                        map_of(key, self.nested(Self::data_type)?)
                    }
                };
                self.expect(">")?;
                Ok(data_type)
            }
            // A cast neither pads nor truncates.
            "char" | "character" | "varchar" => self.parenthesized_list(Self::digits).map(|_| DataType::Utf8),
            "decimal" | "dec" | "numeric" if self.is_at("(") => {
                let numbers = self.parenthesized_list(Self::digits)?;
                match (numbers[0].parse::<u8>(), numbers.get(1).map_or(Ok(0), |scale| scale.parse::<i8>())) {
                    (Ok(precision @ 1..=38), Ok(scale)) if scale.unsigned_abs() <= precision && numbers.len() <= 2 => {
                        Ok(DataType::Decimal128(precision, scale))
                    }
                    _ => reject(
                        format!("DECIMAL({}) is not a valid type", numbers.join(", ")),
                        "the precision is from 1 to 38, and the scale is at most the precision",
                    ),
                }
            }
            "interval" => unsupported("a cast to INTERVAL", "multiply an interval literal, as in n * INTERVAL 1 DAY"),
            other => match find_simple_type(other) {
                Some(data_type) => Ok(data_type),
                None => unsupported(
                    &format!("the type {}", other.to_uppercase()),
                    "use a type such as STRING, BIGINT, DOUBLE or TIMESTAMP",
                ),
            },
        }
    }

    fn struct_field(&mut self) -> SqlResult<(String, DataType)> {
        let name = self.identifier()?;
        self.eat(":");
        Ok((name, self.nested(Self::data_type)?))
    }

    /// Parses an unsigned number.
    pub(super) fn digits(&mut self) -> SqlResult<String> {
        let TokenKind::Number(digits, _) = self.peek(0).clone() else { return Err(self.unexpected("a number")) };
        self.position += 1;
        Ok(digits)
    }
}
