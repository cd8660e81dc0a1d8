//! A parser for Spark's DDL type strings, such as `array<struct<id: bigint, tag: string>>`.

use arrow::datatypes::{DataType, IntervalUnit, TimeUnit};
use datafusion::common::{Result, plan_err};

use super::{MAX_PRECISION, list_of, map_of, struct_of, timestamp_type};

/// The maximum nesting depth of a type.
const MAX_DEPTH: usize = 32;

/// Parses one type.
pub fn parse_type(text: &str) -> Result<DataType> {
    let mut parser = TypeParser { text, rest: text };
    let data_type = parser.parse_type(0)?;
    parser.finish(data_type)
}

/// Parses a type, or a list of columns such as `id BIGINT, tag STRING`, which stands for a struct.
pub fn parse_schema(text: &str) -> Result<DataType> {
    let mut parser = TypeParser { text, rest: text };
    parser.take_word();
    let is_nested_type = parser.consume('<');
    match parse_type(text) {
        Err(_) if !is_nested_type => {
            parser.rest = text;
            let data_type = parser.parse_fields(0)?;
            parser.finish(data_type)
        }
        parsed => parsed,
    }
}

struct TypeParser<'a> {
    text: &'a str,
    rest: &'a str,
}

impl<'a> TypeParser<'a> {
    fn fail<T>(&self, expected: &str) -> Result<T> {
        match self.rest.trim() {
            "" => plan_err!("invalid type '{}': expected {expected} at the end", self.text),
            rest => plan_err!("invalid type '{}': expected {expected} before '{rest}'", self.text),
        }
    }

    fn finish(&self, data_type: DataType) -> Result<DataType> {
        if self.rest.trim().is_empty() { Ok(data_type) } else { self.fail("the end") }
    }

    fn consume(&mut self, symbol: char) -> bool {
        let Some(rest) = self.rest.trim_start().strip_prefix(symbol) else { return false };
        self.rest = rest;
        true
    }

    fn expect(&mut self, symbol: char) -> Result<()> {
        if self.consume(symbol) { Ok(()) } else { self.fail(&format!("`{symbol}`")) }
    }

    fn take_word(&mut self) -> &'a str {
        let text = self.rest.trim_start();
        let (word, rest) = text.split_at(text.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(text.len()));
        self.rest = rest;
        word
    }

    /// Consumes all of the space-separated `keywords`, or nothing.
    fn consume_keywords(&mut self, keywords: &str) -> bool {
        let start = self.rest;
        let matches = keywords.split(' ').all(|keyword| self.take_word().eq_ignore_ascii_case(keyword));
        if !matches {
            self.rest = start;
        }
        matches
    }

    fn parse_number(&mut self) -> Result<i32> {
        self.take_word().parse().or_else(|_| self.fail("a number"))
    }

    fn parse_type(&mut self, depth: usize) -> Result<DataType> {
        if depth > MAX_DEPTH {
            return plan_err!("a type may be nested at most {MAX_DEPTH} levels deep");
        }
        Ok(match self.take_word().to_ascii_lowercase().as_str() {
            "void" => DataType::Null,
            "boolean" => DataType::Boolean,
            "tinyint" | "byte" => DataType::Int8,
            "smallint" | "short" => DataType::Int16,
            "int" | "integer" => DataType::Int32,
            "bigint" | "long" => DataType::Int64,
            "float" | "real" => DataType::Float32,
            "double" => DataType::Float64,
            "string" => DataType::Utf8,
            "binary" => DataType::Binary,
            "date" => DataType::Date32,
            "timestamp" | "timestamp_ltz" => timestamp_type(),
            "timestamp_ntz" => DataType::Timestamp(TimeUnit::Microsecond, None),
            "decimal" | "dec" | "numeric" => self.parse_decimal()?,
            "interval" if self.consume_keywords("year to month") => DataType::Interval(IntervalUnit::YearMonth),
            "interval" if self.consume_keywords("day to second") => DataType::Duration(TimeUnit::Microsecond),
            "interval" if self.consume_keywords("day") => DataType::Interval(IntervalUnit::DayTime),
            "interval" => DataType::Interval(IntervalUnit::MonthDayNano),
            // Spark ignores the length outside table definitions.
            "varchar" | "char" | "character" => {
                self.expect('(')?;
                self.parse_number()?;
                self.expect(')')?;
                DataType::Utf8
            }
            name @ ("array" | "map" | "struct") => {
                self.expect('<')?;
                let data_type = match name {
                    "array" => list_of(self.parse_type(depth + 1)?),
                    "struct" => self.parse_fields(depth)?,
                    _ => {
                        let key = self.parse_type(depth + 1)?;
                        self.expect(',')?;
                        map_of(key, self.parse_type(depth + 1)?)
                    }
                };
                self.expect('>')?;
                data_type
            }
            "" => return self.fail("a type name"),
            other => return plan_err!("the type `{other}` in '{}' is not supported", self.text),
        })
    }

    fn parse_decimal(&mut self) -> Result<DataType> {
        if !self.consume('(') {
            return Ok(DataType::Decimal128(10, 0));
        }
        let precision = self.parse_number()?;
        let scale = if self.consume(',') { self.parse_number()? } else { 0 };
        self.expect(')')?;
        if !(1..=MAX_PRECISION).contains(&precision) || scale > precision {
            return plan_err!(
                "decimal({precision},{scale}) needs a precision of 1 to {MAX_PRECISION} that is at least the scale"
            );
        }
        Ok(DataType::Decimal128(precision as u8, scale as i8))
    }

    fn parse_fields(&mut self, depth: usize) -> Result<DataType> {
        let mut fields = Vec::new();
        loop {
            let name = self.parse_name()?;
            self.consume(':');
            fields.push((name, self.parse_type(depth + 1)?));
            self.consume_keywords("not null");
            if !self.consume(',') {
                return Ok(struct_of(fields));
            }
        }
    }

    fn parse_name(&mut self) -> Result<String> {
        // A doubled backtick stands for one, so a quoted name is a run of quoted parts.
        let mut parts = Vec::new();
        self.rest = self.rest.trim_start();
        while let Some((part, rest)) = self.rest.strip_prefix('`').and_then(|rest| rest.split_once('`')) {
            parts.push(part);
            self.rest = rest;
        }
        if !parts.is_empty() {
            return Ok(parts.join("`"));
        }
        match self.take_word() {
            "" => self.fail("a field name"),
            word => Ok(word.to_owned()),
        }
    }
}
