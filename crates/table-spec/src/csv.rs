//! CSV options: the dialect of a delimited text file, either configured in the job or detected from the data.

use std::borrow::Cow;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The dialect of a delimited text file. Unset options are detected if the table's read rules allow it
/// ([`crate::read_rules`]), and otherwise follow RFC 4180.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct CsvOptions {
    /// Field delimiter. Must be an ASCII character.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delimiter: Option<char>,
    /// Whether the first line contains the column names.
    pub header: bool,
    /// Strings that are read as null in every column, in addition to the empty field.
    #[serde(with = "one_or_many")]
    pub null: Vec<String>,
    /// Quote character for fields that contain delimiters or line breaks. Must be ASCII.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quote: Option<char>,
    /// Escape character for a quote inside a quoted field. Must be ASCII. A doubled quote is still read as one quote.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub escape: Option<char>,
    /// Lines that start with this ASCII character are skipped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub comment: Option<char>,
    /// Number of lines to skip before the first record.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub skip: Option<u32>,
    /// Character encoding, as a label of the WHATWG Encoding Standard such as `windows-1252`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encoding: Option<String>,
    /// Decimal separator: a point or a comma.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub decimal: Option<char>,
    /// Thousands separator.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub thousands: Option<char>,
    /// Columns that use a decimal point even though `decimal` is a comma.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub points: Vec<String>,
    /// Order of day and month in dates that do not start with the year.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dates: Option<DateOrder>,
    /// Whether to trim whitespace and read common missing-value markers as null in non-string columns. The table's read
    /// rules set this; a job file cannot.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lenient: bool,
}

impl Default for CsvOptions {
    fn default() -> Self {
        Self {
            delimiter: None,
            header: true,
            null: Vec::new(),
            quote: None,
            escape: None,
            comment: None,
            skip: None,
            encoding: None,
            decimal: None,
            thousands: None,
            points: Vec::new(),
            dates: None,
            lenient: false,
        }
    }
}

impl CsvOptions {
    /// Returns the effective options for one column.
    pub fn for_column(&self, name: &str) -> Cow<'_, Self> {
        match self.points.iter().any(|column| column == name) {
            true => Cow::Owned(Self { decimal: None, thousands: None, ..self.clone() }),
            false => Cow::Borrowed(self),
        }
    }
}

/// The order of day and month in a date such as 5/1/2026.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DateOrder {
    /// Day first: 5 January.
    Dmy,
    /// Month first: May 1.
    Mdy,
}

impl DateOrder {
    /// Returns the name used in job files.
    pub fn name(self) -> &'static str {
        match self {
            DateOrder::Dmy => "dmy",
            DateOrder::Mdy => "mdy",
        }
    }
}

/// Serializes a list of strings in a backward-compatible form: null if it is empty, a string if it has one element, and
/// a list otherwise.
mod one_or_many {
    use super::*;

    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum OneOrMany {
        One(String),
        Many(Vec<String>),
    }

    pub fn serialize<S: Serializer>(strings: &[String], serializer: S) -> Result<S::Ok, S::Error> {
        match strings {
            [] => serializer.serialize_none(),
            [only_string] => serializer.serialize_some(only_string),
            many => serializer.collect_seq(many),
        }
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
        Ok(match Option::<OneOrMany>::deserialize(deserializer)? {
            None => Vec::new(),
            Some(OneOrMany::One(string)) => vec![string],
            Some(OneOrMany::Many(strings)) => strings,
        })
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn options_from_first_release_still_deserialize() {
        let old = r#"{"delimiter": ";", "header": false, "null": "NA"}"#;
        let options: CsvOptions = serde_json::from_str(old).unwrap();
        let expected = CsvOptions { delimiter: Some(';'), header: false, null: vec!["NA".into()], ..CsvOptions::default() };
        assert_eq!(options, expected);
        let no_null_markers: CsvOptions = serde_json::from_str(r#"{"delimiter": ",", "header": true, "null": null}"#).unwrap();
        assert_eq!(no_null_markers, CsvOptions { delimiter: Some(','), ..CsvOptions::default() });
        assert_eq!(serde_json::to_string(&no_null_markers).unwrap(), r#"{"delimiter":",","header":true,"null":null}"#);
    }

    #[test]
    fn options_round_trip() {
        for null in [vec![], vec!["NA".to_owned()], vec!["NA".to_owned(), "-".to_owned()]] {
            let options = CsvOptions { null, dates: Some(DateOrder::Dmy), lenient: true, ..CsvOptions::default() };
            let text = serde_json::to_string(&options).unwrap();
            assert_eq!(serde_json::from_str::<CsvOptions>(&text).unwrap(), options, "{text}");
        }
    }
}
