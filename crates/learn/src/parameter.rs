//! What is known of a parameter: one row, from which its reading, the JSON Schema of job files, `sheaf algorithms`, `sheaf
//! steps` and the reference in docs/ are made.

use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::ops::RangeBounds as _;

use serde_json::{Value, json};

use crate::suggest::folded;

/// What a value may be.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Range {
    /// A finite number between two ends.
    Number(Bound<f64>, Bound<f64>),
    /// A whole number between two ends, both included.
    Whole(u64, u64),
    /// True or false.
    Flag,
    /// One of some words.
    Word(&'static [&'static str]),
    /// One or several of some words.
    Words(&'static [&'static str]),
    /// Text: what it says.
    Text(&'static str),
    /// SQL, taken as it stands.
    Sql,
    /// Text, a number or a truth value.
    Scalar,
    /// Columns: names, `*`, `prefix_*` and `-name`.
    Columns,
    /// Anything else: how it is written, and its JSON Schema.
    Other(&'static str, &'static str),
}

/// Text that names something.
pub const NAME: Range = Range::Text("a name");
/// Any number from 0 on.
pub const FROM_0: Range = Range::Number(Included(0.0), Unbounded);
/// Any number above 0.
pub const ABOVE_0: Range = Range::Number(Excluded(0.0), Unbounded);
/// A share that is not nothing.
pub const SHARE: Range = Range::Number(Excluded(0.0), Included(1.0));
/// Nothing, all, or a part.
pub const PART: Range = Range::Number(Included(0.0), Included(1.0));
/// How many: at least one.
pub const COUNT: Range = Range::Whole(1, MOST);
/// Whole numbers up to this have no limit that people meet.
const MOST: u64 = u32::MAX as u64;

impl Range {
    /// The value in words: `a number above 0`.
    pub fn expected(&self) -> String {
        match self {
            Range::Number(Included(least), Unbounded) => format!("a number at or above {least}"),
            Range::Number(Excluded(least), Unbounded) => format!("a number above {least}"),
            Range::Number(Included(least), Included(most)) => format!("a number from {least} to {most}"),
            Range::Number(Excluded(least), Included(most)) => format!("a number above {least}, at most {most}"),
            Range::Number(Excluded(least), Excluded(most)) => format!("a number between {least} and {most}"),
            Range::Number(..) => "a finite number".into(),
            Range::Whole(least, MOST..) => format!("a whole number from {least} on"),
            Range::Whole(least, most) => format!("a whole number from {least} to {most}"),
            Range::Flag => "true or false".into(),
            Range::Word(words) => format!("one of {}", words.join(", ")),
            Range::Words(words) => format!("any of {}", words.join(", ")),
            Range::Text(what) => (*what).into(),
            Range::Sql => "SQL".into(),
            Range::Scalar => "text, a number, true or false".into(),
            Range::Columns => "columns".into(),
            Range::Other(written, _) => (*written).into(),
        }
    }

    /// Whether a value lies in it. What [`Range::Other`] holds, its reader knows.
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

    /// Its JSON Schema.
    ///
    /// # Panics
    /// A row of a table holds a schema that is no JSON: a test goes over all.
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

/// What a parameter is where it is not written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unsaid {
    /// This, as it would be written.
    Is(&'static str),
    /// In words: it depends on something else, or there is none.
    Depends(&'static str),
    /// It must be written.
    Needed,
}

impl Unsaid {
    /// The value, if there is one that does not depend on anything.
    pub fn value(&self) -> Option<Value> {
        match self {
            Unsaid::Is(text) => Some(serde_json::from_str(text).unwrap_or_else(|_| Value::from(*text))),
            Unsaid::Depends(_) | Unsaid::Needed => None,
        }
    }

    /// For people.
    pub fn words(&self) -> &'static str {
        match self {
            Unsaid::Is(text) | Unsaid::Depends(text) => text,
            Unsaid::Needed => "must be said",
        }
    }
}

/// What is known of a parameter.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Param {
    /// Name in a job file.
    pub name: &'static str,
    /// What it may be.
    pub range: Range,
    /// What it is where it is not written.
    pub unsaid: Unsaid,
    /// A sentence: what it does.
    pub doc: &'static str,
    /// What other tools call the same thing: taken for it, with a note.
    pub same: &'static [&'static str],
}

/// A row of a table.
pub const fn row(name: &'static str, range: Range, unsaid: Unsaid, doc: &'static str) -> Param {
    Param { name, range, unsaid, doc, same: &[] }
}

impl Param {
    /// The same with what other tools call it.
    #[must_use]
    pub const fn same(mut self, names: &'static [&'static str]) -> Self {
        self.same = names;
        self
    }

    /// Whether another tool's name, or another spelling, means this.
    pub fn is_called(&self, name: &str) -> bool {
        let name = folded(name);
        std::iter::once(&self.name).chain(self.same).any(|known| folded(known) == name)
    }

    /// Its JSON Schema, with what it does and what it is where it is not written.
    pub fn schema(&self) -> Value {
        let mut schema = self.range.schema();
        schema["description"] = self.doc.into();
        if let Some(value) = self.unsaid.value() {
            schema["default"] = value;
        }
        schema
    }
}

/// JSON Schema of the rows by name; other tools' names stand there too, as what one should not write.
pub fn properties(rows: &[Param]) -> serde_json::Map<String, Value> {
    let mut all = serde_json::Map::new();
    for row in rows {
        all.extend(row.same.iter().map(|name| {
            let schema = json!({"deprecated": true, "description": format!("write `{}`", row.name)});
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
        check(SHARE, &[json!(1), json!(0.1)], &[json!(0), json!(1.1)], "a number above 0, at most 1");
        check(PART, &[json!(0), json!(1)], &[json!(1.1)], "a number from 0 to 1");
        check(COUNT, &[json!(1)], &[json!(0), json!(1.5), json!(1u64 << 33)], "a whole number from 1 on");
        check(Range::Whole(2, 9), &[json!(9)], &[json!(10)], "a whole number from 2 to 9");
        check(Range::Word(&["a", "b"]), &[json!("a")], &[json!("c"), json!(["a"])], "one of a, b");
        check(Range::Words(&["a", "b"]), &[json!("a"), json!(["a", "b"])], &[json!([]), json!(["c"])], "any of a, b");
        check(Range::Scalar, &[json!("x"), json!(false)], &[json!({})], "text, a number, true or false");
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
