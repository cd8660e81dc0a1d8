//! Typed access to a learner's parameters. Values are validated against the parameter table, which also provides the
//! defaults.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::algorithm::LearnError;
use crate::parameter::Param;
use crate::suggest::nearest;

/// The parameters of one learner, whose names have been validated.
#[derive(Debug, Clone, Copy)]
pub struct Params<'a> {
    values: &'a BTreeMap<String, Value>,
    rows: &'static [Param],
    /// A second table, which provides defaults for parameters that shared code reads but this learner does not accept.
    others: &'static [Param],
}

impl<'a> Params<'a> {
    /// Creates a reader, after checking that every name is in the table.
    pub fn new(values: &'a BTreeMap<String, Value>, rows: &'static [Param]) -> Result<Self, LearnError> {
        match values.keys().find(|name| rows.iter().all(|row| row.name != name.as_str())) {
            Some(name) => Err(unknown(name, rows)),
            None => Ok(Self { values, rows, others: &[] }),
        }
    }

    /// Adds a fallback table. Reading a parameter that is only in that table returns its default.
    #[must_use]
    pub fn or_as_in(self, others: &'static [Param]) -> Self {
        Self { others, ..self }
    }

    /// Returns the raw value, if the parameter is set.
    pub fn get(&self, name: &str) -> Option<&'a Value> {
        self.values.get(name)
    }

    fn row(&self, name: &str) -> &'static Param {
        let found = self.rows.iter().chain(self.others).find(|row| row.name == name);
        found.unwrap_or_else(|| unreachable!("`{name}` is not in any parameter table"))
    }

    /// Returns the value if the parameter is set, or an error if it is out of range.
    fn written<T>(&self, name: &str, read: impl Fn(&Value) -> Option<T>) -> Result<Option<T>, LearnError> {
        let Some(value) = self.get(name) else { return Ok(None) };
        let range = self.row(name).range;
        let read = read(value).filter(|_| range.holds(value));
        read.map(Some).ok_or_else(|| wrong(name, value, &range.expected()))
    }

    /// Returns the value if the parameter is set, and its default otherwise.
    fn value<T>(&self, name: &str, read: impl Fn(&Value) -> Option<T>) -> Result<T, LearnError> {
        let unsaid = || self.row(name).unsaid.value().as_ref().and_then(&read);
        let value = self.written(name, &read)?.or_else(unsaid);
        Ok(value.unwrap_or_else(|| unreachable!("`{name}` has no fixed default")))
    }

    /// Reads a number.
    pub fn number(&self, name: &str) -> Result<f64, LearnError> {
        self.value(name, Value::as_f64)
    }

    /// Reads a 32-bit integer.
    pub fn whole(&self, name: &str) -> Result<u32, LearnError> {
        self.value(name, small)
    }

    /// Reads a 64-bit integer.
    pub fn long(&self, name: &str) -> Result<u64, LearnError> {
        self.value(name, Value::as_u64)
    }

    /// Reads a Boolean.
    pub fn flag(&self, name: &str) -> Result<bool, LearnError> {
        self.value(name, Value::as_bool)
    }

    /// Reads a number, if the parameter is set.
    pub fn number_if(&self, name: &str) -> Result<Option<f64>, LearnError> {
        self.written(name, Value::as_f64)
    }

    /// Reads a Boolean, if the parameter is set.
    pub fn flag_if(&self, name: &str) -> Result<Option<bool>, LearnError> {
        self.written(name, Value::as_bool)
    }

    /// Reads a 32-bit integer, if the parameter is set.
    pub fn whole_if(&self, name: &str) -> Result<Option<u32>, LearnError> {
        self.written(name, small)
    }

    /// Reads one of a list of keywords. `choices` may include other libraries' spellings that the table does not list.
    pub fn choice<T: Copy>(&self, name: &str, choices: &[(&str, T)]) -> Result<T, LearnError> {
        let row = self.row(name);
        let value = self.get(name).cloned().or_else(|| row.unsaid.value()).unwrap_or_default();
        let found = value.as_str().and_then(|text| choices.iter().find(|(word, _)| *word == text));
        found.map(|(_, choice)| *choice).ok_or_else(|| wrong(name, &value, &row.range.expected()))
    }
}

fn small(value: &Value) -> Option<u32> {
    value.as_u64().and_then(|x| u32::try_from(x).ok())
}

/// Converts a program's parameters to a map. Null gives an empty map.
pub fn map_of(params: &Value) -> Result<BTreeMap<String, Value>, LearnError> {
    match params {
        Value::Null => Ok(BTreeMap::new()),
        Value::Object(map) => Ok(map.iter().map(|(k, v)| (k.clone(), v.clone())).collect()),
        other => Err(wrong("params", other, "a map of parameters")),
    }
}

/// Returns the error for an invalid value.
pub fn wrong(name: &str, value: &Value, expected: &str) -> LearnError {
    LearnError::param(name, format!("{value} is not {expected}"))
}

/// Returns the error for an unknown parameter name, with a suggestion.
fn unknown(name: &str, rows: &[Param]) -> LearnError {
    let names = rows.iter().map(|row| row.name);
    let hint = match rows.iter().find(|row| row.is_called(name)) {
        Some(row) => format!("use `{}` instead", row.name),
        None => match nearest(name, names.clone()) {
            Some(near) => format!("did you mean `{near}`?"),
            None => format!("valid parameters are {}", names.collect::<Vec<_>>().join(", ")),
        },
    };
    LearnError::param(name, "unknown parameter").hint(hint)
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::parameter::{COUNT, FROM_0, Range, Unsaid::Is, row};
    use serde_json::json;

    const ROWS: &[Param] = &[
        row("l2", FROM_0, Is("0.5"), "penalty"),
        row("max_iterations", COUNT, Is("10"), "steps").same(&["max_iter"]),
        row("solver", Range::Word(&["auto", "fast"]), Is("auto"), "how"),
    ];

    fn check(params: Value, expected: &str) {
        let map = map_of(&params).unwrap();
        let read = |p: Params<'_>| {
            let solver = p.choice("solver", &[("auto", 0), ("fast", 1), ("quick", 1)])?;
            Ok::<_, LearnError>(format!("{} {} {solver}", p.number("l2")?, p.whole("max_iterations")?))
        };
        let text = Params::new(&map, ROWS).and_then(read).unwrap_or_else(|e| e.to_string());
        assert!(text.contains(expected), "{params}: {text}");
    }

    #[test]
    fn names_types_and_ranges_are_checked() {
        check(json!({}), "0.5 10 0");
        check(json!({"l2": 2, "max_iterations": 3, "solver": "quick"}), "2 3 1");
        check(json!({"l2": -1}), "l2: -1 is not a number at or above 0");
        check(json!({"max_iterations": 0}), "integer of at least 1");
        check(json!({"max_iterations": 1.5}), "integer of at least 1");
        check(json!({"solver": "adam"}), "\"adam\" is not one of auto, fast");
        check(json!({"max_iteration": 1}), "did you mean `max_iterations`?");
        check(json!({"max_iter": 1}), "use `max_iterations` instead");
        check(json!({"banana": 1}), "valid parameters are l2, max_iterations, solver");
        assert!(map_of(&json!([1])).is_err());
    }
}
