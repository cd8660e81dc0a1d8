//! Parameter descriptions. One row of a table describes each parameter.
//!
//! Parsing, the JSON Schema of job files, the output of `sheaf algorithms` and `sheaf steps`, and the reference page in
//! docs/ are all derived from these tables.

use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::ops::RangeBounds as _;

use serde_json::{Value, json};

use crate::suggest::folded;

/// The type and allowed values of a parameter.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Range {
    /// A finite number within two bounds.
    Number(Bound<f64>, Bound<f64>),
    /// An integer within two inclusive bounds.
    Whole(u64, u64),
    /// True or false.
    Flag,
    /// One of a list of keywords.
    Word(&'static [&'static str]),
    /// One or more of a list of keywords.
    Words(&'static [&'static str]),
    /// A non-empty string. The field describes it for messages.
    Text(&'static str),
    /// SQL, which is passed on unchanged.
    Sql,
    /// A string, a number or a Boolean.
    Scalar,
    /// Columns: names, `*`, `prefix_*` and `-name`.
    Columns,
    /// Any other type, given by its description and its JSON Schema.
    Other(&'static str, &'static str),
}

/// A name.
pub const NAME: Range = Range::Text("a name");
/// A non-negative number.
pub const FROM_0: Range = Range::Number(Included(0.0), Unbounded);
/// A positive number.
pub const ABOVE_0: Range = Range::Number(Excluded(0.0), Unbounded);
/// A fraction in (0, 1].
pub const SHARE: Range = Range::Number(Excluded(0.0), Included(1.0));
/// A fraction in [0, 1].
pub const PART: Range = Range::Number(Included(0.0), Included(1.0));
/// A positive integer.
pub const COUNT: Range = Range::Whole(1, MOST);
/// An integer range that ends at or above this value is described as having no upper limit.
const MOST: u64 = u32::MAX as u64;

impl Range {
    /// Describes the allowed values, for example `a number above 0`.
    pub fn expected(&self) -> String {
        match self {
            Range::Number(Included(least), Unbounded) => format!("a number at or above {least}"),
            Range::Number(Excluded(least), Unbounded) => format!("a number above {least}"),
            Range::Number(Included(least), Included(most)) => format!("a number from {least} to {most}"),
            Range::Number(Excluded(least), Included(most)) => format!("a number above {least} and at most {most}"),
            Range::Number(Excluded(least), Excluded(most)) => format!("a number strictly between {least} and {most}"),
            Range::Number(..) => "a finite number".into(),
            Range::Whole(least, MOST..) => format!("an integer of at least {least}"),
            Range::Whole(least, most) => format!("an integer from {least} to {most}"),
            Range::Flag => "true or false".into(),
            Range::Word(words) => format!("one of {}", words.join(", ")),
            Range::Words(words) => format!("any of {}", words.join(", ")),
            Range::Text(what) => (*what).into(),
            Range::Sql => "SQL".into(),
            Range::Scalar => "a string, a number, true or false".into(),
            Range::Columns => "columns".into(),
            Range::Other(written, _) => (*written).into(),
        }
    }

    /// Returns whether a value is allowed. Columns and [`ParameterRange::Other`] values are validated by their own
    /// parsers instead.
    pub fn holds(&self, value: &Value) -> bool {
        let one_of = |words: &[&str], value: &Value| value.as_str().is_some_and(|word| words.contains(&word));
        match self {
            Range::Number(least, most) => value.as_f64().is_some_and(|x| x.is_finite() && (*least, *most).contains(&x)),
            Range::Whole(least, most) => value.as_u64().is_some_and(|x| (*least..=*most).contains(&x)),
            Range::Flag => value.is_boolean(),
            Range::Word(words) => one_of(words, value),
            Range::Words(words) => match value.as_array() {
                Some(values) => !values.is_empty() && values.iter().all(|value| one_of(words, value)),
                None => one_of(words, value),
            },
            Range::Text(_) | Range::Sql => value.as_str().is_some_and(|text| !text.trim().is_empty()),
            Range::Scalar => !(value.is_null() || value.is_array() || value.is_object()),
            Range::Columns | Range::Other(..) => true,
        }
    }

    /// Returns the JSON Schema of the allowed values.
    ///
    /// # Panics
    /// Panics if a parameter table contains a schema that is not valid JSON. A test checks all of them.
    pub fn schema(&self) -> Value {
        let several = |one: Value| {
            let list = json!({"type": "array", "items": one, "minItems": 1, "uniqueItems": true});
            json!({"oneOf": [one, list]})
        };
        match self {
            Range::Number(least, most) => {
                let mut schema = json!({"type": "number"});
                for (bound, closed, open) in [(least, "minimum", "exclusiveMinimum"), (most, "maximum", "exclusiveMaximum")] {
                    match bound {
                        Included(end) => schema[closed] = json!(end),
                        Excluded(end) => schema[open] = json!(end),
                        Unbounded => {}
                    }
                }
                schema
            }
            Range::Whole(least, MOST..) => json!({"type": "integer", "minimum": least}),
            Range::Whole(least, most) => json!({"type": "integer", "minimum": least, "maximum": most}),
            Range::Flag => json!({"type": "boolean"}),
            Range::Word(words) => json!({"enum": words}),
            Range::Words(words) => several(json!({"enum": words})),
            Range::Text(_) | Range::Sql => json!({"type": "string", "minLength": 1}),
            Range::Scalar => json!({"type": ["string", "number", "boolean"]}),
            Range::Columns => several(json!({"type": "string", "minLength": 1})),
            Range::Other(_, schema) => serde_json::from_str(schema).expect("a row's schema is JSON"),
        }
    }
}

/// The default of a parameter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unsaid {
    /// A fixed value, as it would be written in a job file.
    Is(&'static str),
    /// A description of a default that depends on other settings, or of its absence.
    Depends(&'static str),
    /// There is no default; the parameter is required.
    Needed,
}

impl Unsaid {
    /// Returns the default value, if it is fixed.
    pub fn value(&self) -> Option<Value> {
        match self {
            Unsaid::Is(text) => Some(serde_json::from_str(text).unwrap_or_else(|_| Value::from(*text))),
            Unsaid::Depends(_) | Unsaid::Needed => None,
        }
    }

    /// Describes the default for help and documentation.
    pub fn words(&self) -> &'static str {
        match self {
            Unsaid::Is(text) | Unsaid::Depends(text) => text,
            Unsaid::Needed => "required",
        }
    }
}

/// The description of a parameter.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Param {
    /// Name in a job file.
    pub name: &'static str,
    /// The allowed values.
    pub range: Range,
    /// The default.
    pub unsaid: Unsaid,
    /// A one-sentence description, for help and documentation.
    pub doc: &'static str,
    /// Other libraries' names for the same parameter. Job files accept them, with a note.
    pub same: &'static [&'static str],
}

/// Creates a row of a parameter table.
pub const fn row(name: &'static str, range: Range, unsaid: Unsaid, doc: &'static str) -> Param {
    Param { name, range, unsaid, doc, same: &[] }
}

impl Param {
    /// Sets the names that other libraries use for this parameter.
    #[must_use]
    pub const fn same(mut self, names: &'static [&'static str]) -> Self {
        self.same = names;
        self
    }

    /// Returns whether `name` is this parameter's name or one of its aliases, ignoring case and separators.
    pub fn is_called(&self, name: &str) -> bool {
        let name = folded(name);
        std::iter::once(&self.name).chain(self.same).any(|known| folded(known) == name)
    }

    /// Returns the parameter's JSON Schema, including its description and default.
    pub fn schema(&self) -> Value {
        let mut schema = self.range.schema();
        schema["description"] = self.doc.into();
        if let Some(value) = self.unsaid.value() {
            schema["default"] = value;
        }
        schema
    }
}

/// Returns the JSON Schema `properties` of a parameter table. Aliases are included and marked as deprecated.
pub fn properties(rows: &[Param]) -> serde_json::Map<String, Value> {
    let mut all = serde_json::Map::new();
    for row in rows {
        all.extend(row.same.iter().map(|name| {
            let schema = json!({"deprecated": true, "description": format!("use `{}` instead", row.name)});
            ((*name).to_owned(), schema)
        }));
    }
    all.extend(rows.iter().map(|row| (row.name.to_owned(), row.schema())));
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_hold_what_they_say() {
        let check = |range: Range, inside: &[Value], outside: &[Value], words: &str| {
            assert_eq!(range.expected(), words);
            inside.iter().for_each(|value| assert!(range.holds(value), "{value} is {words}"));
            outside.iter().for_each(|value| assert!(!range.holds(value), "{value} is not {words}"));
        };
        check(FROM_0, &[json!(0), json!(1.5)], &[json!(-1), json!("1"), json!(null)], "a number at or above 0");
        check(SHARE, &[json!(1), json!(0.1)], &[json!(0), json!(1.1)], "a number above 0 and at most 1");
        check(PART, &[json!(0), json!(1)], &[json!(1.1)], "a number from 0 to 1");
        check(COUNT, &[json!(1)], &[json!(0), json!(1.5), json!(1u64 << 33)], "an integer of at least 1");
        check(Range::Whole(2, 9), &[json!(9)], &[json!(10)], "an integer from 2 to 9");
        check(Range::Word(&["a", "b"]), &[json!("a")], &[json!("c"), json!(["a"])], "one of a, b");
        check(Range::Words(&["a", "b"]), &[json!("a"), json!(["a", "b"])], &[json!([]), json!(["c"])], "any of a, b");
        check(Range::Scalar, &[json!("x"), json!(false)], &[json!({})], "a string, a number, true or false");
    }

    #[test]
    fn a_schema_says_the_same() {
        let share = row("subsample", SHARE, Unsaid::Is("1"), "share of rows").same(&["bagging_fraction"]);
        let all = Value::Object(properties(&[share]));
        let expected =
            json!({"type": "number", "exclusiveMinimum": 0.0, "maximum": 1.0, "description": "share of rows", "default": 1});
        assert_eq!(all["subsample"], expected);
        assert_eq!(all["bagging_fraction"]["deprecated"], true);
        assert!(share.is_called("baggingFraction") && share.is_called("sub_sample") && !share.is_called("sample"));
    }
}
