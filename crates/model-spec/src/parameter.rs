//! Specifications of the parameters of learners and feature steps. Each of them declares a parameter table, which is a
//! slice with one [`ParameterSpec`] per parameter.
//!
//! Parsing, the JSON Schema of job files, the output of `sheaf algorithms` and `sheaf steps`, and the reference page in
//! docs/ are all derived from these tables.

use std::ops::Bound::{Excluded, Included, Unbounded};
use std::ops::{Bound, RangeBounds as _};

use serde_json::{Value, json};
use sheaf_errors::suggest::normalize_name;

/// The type and allowed values of a parameter.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum ParameterRange {
    /// A finite number within two bounds.
    Number(Bound<f64>, Bound<f64>),
    /// An integer within two inclusive bounds.
    Integer(u64, u64),
    /// True or false.
    Boolean,
    /// One of a list of keywords.
    OneOf(&'static [&'static str]),
    /// One or more of a list of keywords.
    AnyOf(&'static [&'static str]),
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
pub const NAME: ParameterRange = ParameterRange::Text("a name");
/// A non-negative number.
pub const NON_NEGATIVE: ParameterRange = ParameterRange::Number(Included(0.0), Unbounded);
/// A positive number.
pub const POSITIVE: ParameterRange = ParameterRange::Number(Excluded(0.0), Unbounded);
/// A fraction in (0, 1].
pub const POSITIVE_FRACTION: ParameterRange = ParameterRange::Number(Excluded(0.0), Included(1.0));
/// A fraction in [0, 1].
pub const FRACTION: ParameterRange = ParameterRange::Number(Included(0.0), Included(1.0));
/// A positive integer.
pub const COUNT: ParameterRange = ParameterRange::Integer(1, EFFECTIVELY_UNBOUNDED);
/// An integer range that ends at or above this value is described as having no upper limit.
const EFFECTIVELY_UNBOUNDED: u64 = u32::MAX as u64;

impl ParameterRange {
    /// Describes the allowed values, for example `a number above 0`.
    pub fn describe(&self) -> String {
        match self {
            ParameterRange::Number(Included(min), Unbounded) => format!("a number at or above {min}"),
            ParameterRange::Number(Excluded(min), Unbounded) => format!("a number above {min}"),
            ParameterRange::Number(Included(min), Included(max)) => format!("a number from {min} to {max}"),
            ParameterRange::Number(Excluded(min), Included(max)) => format!("a number above {min} and at most {max}"),
            ParameterRange::Number(Excluded(min), Excluded(max)) => format!("a number strictly between {min} and {max}"),
            ParameterRange::Number(Included(min), Excluded(max)) => format!("a number at or above {min} and below {max}"),
            ParameterRange::Number(..) => "a finite number".into(),
            ParameterRange::Integer(min, EFFECTIVELY_UNBOUNDED..) => format!("an integer of at least {min}"),
            ParameterRange::Integer(min, max) => format!("an integer from {min} to {max}"),
            ParameterRange::Boolean => "true or false".into(),
            ParameterRange::OneOf(keywords) => format!("one of {}", keywords.join(", ")),
            ParameterRange::AnyOf(keywords) => format!("any of {}", keywords.join(", ")),
            ParameterRange::Text(text_description) => (*text_description).into(),
            ParameterRange::Sql => "SQL".into(),
            ParameterRange::Scalar => "a string, a number, true or false".into(),
            ParameterRange::Columns => "columns".into(),
            ParameterRange::Other(description, _) => (*description).into(),
        }
    }

    /// Returns whether a value is allowed. Columns and [`ParameterRange::Other`] values are validated by their own
    /// parsers instead.
    pub fn accepts(&self, value: &Value) -> bool {
        let one_of = |keywords: &[&str], value: &Value| value.as_str().is_some_and(|keyword| keywords.contains(&keyword));
        match self {
            ParameterRange::Number(min, max) => value.as_f64().is_some_and(|x| x.is_finite() && (*min, *max).contains(&x)),
            ParameterRange::Integer(min, max) => value.as_u64().is_some_and(|x| (*min..=*max).contains(&x)),
            ParameterRange::Boolean => value.is_boolean(),
            ParameterRange::OneOf(keywords) => one_of(keywords, value),
            ParameterRange::AnyOf(keywords) => match value.as_array() {
                Some(values) => !values.is_empty() && values.iter().all(|value| one_of(keywords, value)),
                None => one_of(keywords, value),
            },
            ParameterRange::Text(_) | ParameterRange::Sql => value.as_str().is_some_and(|text| !text.trim().is_empty()),
            ParameterRange::Scalar => !(value.is_null() || value.is_array() || value.is_object()),
            ParameterRange::Columns | ParameterRange::Other(..) => true,
        }
    }

    /// Returns the JSON Schema of the allowed values.
    ///
    /// # Panics
    /// Panics if a parameter table contains a schema that is not valid JSON. A test checks all of them.
    pub fn schema(&self) -> Value {
        let one_or_many = |item: Value| {
            let list = json!({"type": "array", "items": item, "minItems": 1, "uniqueItems": true});
            json!({"oneOf": [item, list]})
        };
        match self {
            ParameterRange::Number(min, max) => {
                let mut schema = json!({"type": "number"});
                for (bound, inclusive_key, exclusive_key) in
                    [(min, "minimum", "exclusiveMinimum"), (max, "maximum", "exclusiveMaximum")]
                {
                    match bound {
                        Included(limit) => schema[inclusive_key] = json!(limit),
                        Excluded(limit) => schema[exclusive_key] = json!(limit),
                        Unbounded => {}
                    }
                }
                schema
            }
            ParameterRange::Integer(min, EFFECTIVELY_UNBOUNDED..) => json!({"type": "integer", "minimum": min}),
            ParameterRange::Integer(min, max) => json!({"type": "integer", "minimum": min, "maximum": max}),
            ParameterRange::Boolean => json!({"type": "boolean"}),
            ParameterRange::OneOf(keywords) => json!({"enum": keywords}),
            ParameterRange::AnyOf(keywords) => one_or_many(json!({"enum": keywords})),
            ParameterRange::Text(_) | ParameterRange::Sql => json!({"type": "string", "minLength": 1}),
            ParameterRange::Scalar => json!({"type": ["string", "number", "boolean"]}),
            ParameterRange::Columns => one_or_many(json!({"type": "string", "minLength": 1})),
            ParameterRange::Other(_, schema) => serde_json::from_str(schema).expect("a parameter's schema is valid JSON"),
        }
    }
}

/// The default of a parameter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ParameterDefault {
    /// A fixed value, as it would be written in a job file.
    Fixed(&'static str),
    /// A description of a default that depends on other settings, or of its absence.
    Depends(&'static str),
    /// There is no default; the parameter is required.
    Required,
}

impl ParameterDefault {
    /// Returns the default value, if it is fixed.
    pub fn value(&self) -> Option<Value> {
        match self {
            ParameterDefault::Fixed(text) => Some(serde_json::from_str(text).unwrap_or_else(|_| Value::from(*text))),
            ParameterDefault::Depends(_) | ParameterDefault::Required => None,
        }
    }

    /// Describes the default for help and documentation.
    pub fn describe(&self) -> &'static str {
        match self {
            ParameterDefault::Fixed(text) | ParameterDefault::Depends(text) => text,
            ParameterDefault::Required => "required",
        }
    }
}

/// The description of a parameter.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ParameterSpec {
    /// Name in a job file.
    pub name: &'static str,
    /// The allowed values.
    pub range: ParameterRange,
    /// The default.
    pub default: ParameterDefault,
    /// A one-sentence description, for help and documentation.
    pub doc: &'static str,
    /// Other libraries' names for the same parameter. Job files accept them, with a note.
    pub aliases: &'static [&'static str],
}

/// Creates the specification of a parameter without aliases.
pub const fn define_parameter(
    name: &'static str,
    range: ParameterRange,
    default: ParameterDefault,
    doc: &'static str,
) -> ParameterSpec {
    ParameterSpec { name, range, default, doc, aliases: &[] }
}

/// The `seed` parameter of a randomized learner.
pub const SEED: ParameterSpec = define_parameter(
    "seed",
    ParameterRange::Integer(0, u64::MAX),
    ParameterDefault::Depends("the job's `seed`"),
    "seed for the random initialization",
)
.with_aliases(&["random_state", "random_seed"]);

impl ParameterSpec {
    /// Sets the names that other libraries use for this parameter.
    #[must_use]
    pub const fn with_aliases(mut self, names: &'static [&'static str]) -> Self {
        self.aliases = names;
        self
    }

    /// Returns whether `name` is this parameter's name or one of its aliases, ignoring case and separators.
    pub fn matches_name(&self, name: &str) -> bool {
        let name = normalize_name(name);
        std::iter::once(&self.name).chain(self.aliases).any(|candidate| normalize_name(candidate) == name)
    }

    /// Returns the parameter's JSON Schema, including its description and default.
    pub fn schema(&self) -> Value {
        let mut schema = self.range.schema();
        schema["description"] = self.doc.into();
        if let Some(value) = self.default.value() {
            schema["default"] = value;
        }
        schema
    }
}

/// Returns the JSON Schema `properties` of a parameter table. Aliases are included and marked as deprecated.
pub fn schema_properties(specs: &[ParameterSpec]) -> serde_json::Map<String, Value> {
    let mut properties = serde_json::Map::new();
    for spec in specs {
        properties.extend(spec.aliases.iter().map(|name| {
            let schema = json!({"deprecated": true, "description": format!("use `{}` instead", spec.name)});
            ((*name).to_owned(), schema)
        }));
    }
    properties.extend(specs.iter().map(|spec| (spec.name.to_owned(), spec.schema())));
    properties
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_accept_the_values_they_describe() {
        let check = |range: ParameterRange, accepted: &[Value], rejected: &[Value], description: &str| {
            assert_eq!(range.describe(), description);
            accepted.iter().for_each(|value| assert!(range.accepts(value), "{value} is {description}"));
            rejected.iter().for_each(|value| assert!(!range.accepts(value), "{value} is not {description}"));
        };
        check(NON_NEGATIVE, &[json!(0), json!(1.5)], &[json!(-1), json!("1"), json!(null)], "a number at or above 0");
        check(POSITIVE_FRACTION, &[json!(1), json!(0.1)], &[json!(0), json!(1.1)], "a number above 0 and at most 1");
        check(FRACTION, &[json!(0), json!(1)], &[json!(1.1)], "a number from 0 to 1");
        check(COUNT, &[json!(1)], &[json!(0), json!(1.5), json!(1u64 << 33)], "an integer of at least 1");
        check(ParameterRange::Integer(2, 9), &[json!(9)], &[json!(10)], "an integer from 2 to 9");
        check(ParameterRange::OneOf(&["a", "b"]), &[json!("a")], &[json!("c"), json!(["a"])], "one of a, b");
        check(ParameterRange::AnyOf(&["a", "b"]), &[json!("a"), json!(["a", "b"])], &[json!([]), json!(["c"])], "any of a, b");
        check(ParameterRange::Scalar, &[json!("x"), json!(false)], &[json!({})], "a string, a number, true or false");
    }

    #[test]
    fn json_schema_includes_range_default_and_aliases() {
        let subsample = define_parameter("subsample", POSITIVE_FRACTION, ParameterDefault::Fixed("1"), "share of rows")
            .with_aliases(&["bagging_fraction"]);
        let properties = Value::Object(schema_properties(&[subsample]));
        let expected =
            json!({"type": "number", "exclusiveMinimum": 0.0, "maximum": 1.0, "description": "share of rows", "default": 1});
        assert_eq!(properties["subsample"], expected);
        assert_eq!(properties["bagging_fraction"]["deprecated"], true);
        assert!(
            subsample.matches_name("baggingFraction")
                && subsample.matches_name("sub_sample")
                && !subsample.matches_name("sample")
        );
    }
}
