//! How delimited text is written: what a job says of it, and what was found out where it says nothing.

use std::borrow::Cow;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// How delimited text is written. What is absent is found out where the rules of the table allow it ([`crate::reading`]), else
/// it is as RFC 4180 has it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct CsvOptions {
    /// Between two fields: one ASCII character.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delimiter: Option<char>,
    /// First line holds names.
    pub header: bool,
    /// Texts that stand for null in every column, beside the empty field.
    #[serde(with = "one_or_many")]
    pub null: Vec<String>,
    /// Around fields that hold delimiters or line breaks: one ASCII character.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quote: Option<char>,
    /// Before a quote that belongs to a quoted field: one ASCII character. Two quotes are one all the same.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub escape: Option<char>,
    /// Begins lines that are passed over: one ASCII character.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub comment: Option<char>,
    /// Lines before the first record, which are passed over.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub skip: Option<u32>,
    /// How bytes are letters: a label of the WHATWG's Encoding Standard, such as `windows-1252`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encoding: Option<String>,
    /// Before the fraction of a number: a point, or a comma.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub decimal: Option<char>,
    /// Between groups of three digits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub thousands: Option<char>,
    /// Columns whose numbers have a point before the fraction, where `decimal` is a comma in the others.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub points: Vec<String>,
    /// What comes first in dates that do not begin with the year.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dates: Option<DateOrder>,
    /// Whether blanks around a value and the usual words for "missing" count for nothing in columns that are no text. Nobody writes
    /// it in a job file: the table's rules say it.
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
    /// What they come to for one column.
    pub fn of_column(&self, name: &str) -> Cow<'_, Self> {
        match self.points.iter().any(|column| column == name) {
            true => Cow::Owned(Self { decimal: None, thousands: None, ..self.clone() }),
            false => Cow::Borrowed(self),
        }
    }
}

/// What comes first in a date such as 5/1/2026.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DateOrder {
    /// The day: 5 January.
    Dmy,
    /// The month: 1 May.
    Mdy,
}

impl DateOrder {
    /// The word for it in job files.
    pub fn name(self) -> &'static str {
        match self {
            DateOrder::Dmy => "dmy",
            DateOrder::Mdy => "mdy",
        }
    }
}

/// Texts as documents have always had them: null, a text, or else a list.
mod one_or_many {
    use super::*;

    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Texts {
        One(String),
        Many(Vec<String>),
    }

    pub fn serialize<S: Serializer>(texts: &[String], serializer: S) -> Result<S::Ok, S::Error> {
        match texts {
            [] => serializer.serialize_none(),
            [one] => serializer.serialize_some(one),
            many => serializer.collect_seq(many),
        }
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
        Ok(match Option::<Texts>::deserialize(deserializer)? {
            None => Vec::new(),
            Some(Texts::One(text)) => vec![text],
            Some(Texts::Many(texts)) => texts,
        })
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn documents_of_the_first_release_read_as_they_did() {
        let old = r#"{"delimiter": ";", "header": false, "null": "NA"}"#;
        let options: CsvOptions = serde_json::from_str(old).unwrap();
        let expected = CsvOptions { delimiter: Some(';'), header: false, null: vec!["NA".into()], ..CsvOptions::default() };
        assert_eq!(options, expected);
        let none: CsvOptions = serde_json::from_str(r#"{"delimiter": ",", "header": true, "null": null}"#).unwrap();
        assert_eq!(none, CsvOptions { delimiter: Some(','), ..CsvOptions::default() });
        assert_eq!(serde_json::to_string(&none).unwrap(), r#"{"delimiter":",","header":true,"null":null}"#);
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
