//! Typed access to a learner's parameters. Values are validated against the learner's parameter table (a slice of
//! [`ParameterSpec`]), which also provides the defaults.

use std::collections::BTreeMap;

use serde_json::Value;
use sheaf_errors::LearnError;
use sheaf_errors::suggest::closest_name;

use crate::parameter::ParameterSpec;
use crate::task::PredictionTask;

/// The parameters of one learner, whose names have been validated.
#[derive(Debug, Clone, Copy)]
pub struct ParameterReader<'a> {
    values: &'a BTreeMap<String, Value>,
    specs: &'static [ParameterSpec],
    /// A second table, which provides defaults for parameters that shared code reads but this learner does not accept.
    fallback_specs: &'static [ParameterSpec],
}

impl<'a> ParameterReader<'a> {
    /// Creates a reader, after checking that every name is in the table.
    pub fn new(values: &'a BTreeMap<String, Value>, specs: &'static [ParameterSpec]) -> Result<Self, LearnError> {
        match values.keys().find(|name| specs.iter().all(|spec| spec.name != name.as_str())) {
            Some(name) => Err(unknown_parameter_error(name, specs)),
            None => Ok(Self { values, specs, fallback_specs: &[] }),
        }
    }

    /// Adds a fallback table. Reading a parameter that is only in that table returns its default.
    #[must_use]
    pub fn with_fallback_defaults(self, fallback_specs: &'static [ParameterSpec]) -> Self {
        Self { fallback_specs, ..self }
    }

    /// Returns the raw value, if the parameter is set.
    pub fn get(&self, name: &str) -> Option<&'a Value> {
        self.values.get(name)
    }

    /// Returns the specification of a parameter. Panics if neither table has it.
    fn spec(&self, name: &str) -> &'static ParameterSpec {
        let spec = self.specs.iter().chain(self.fallback_specs).find(|candidate| candidate.name == name);
        spec.unwrap_or_else(|| unreachable!("`{name}` is not in any parameter table"))
    }

    /// Returns the value if the parameter is set, or an error if it is out of range.
    fn explicit_value<T>(&self, name: &str, read: impl Fn(&Value) -> Option<T>) -> Result<Option<T>, LearnError> {
        let Some(value) = self.get(name) else { return Ok(None) };
        let range = self.spec(name).range;
        let read = read(value).filter(|_| range.accepts(value));
        read.map(Some).ok_or_else(|| invalid_value_error(name, value, &range.describe()))
    }

    /// Returns the value if the parameter is set, and its default otherwise.
    fn value_or_default<T>(&self, name: &str, read: impl Fn(&Value) -> Option<T>) -> Result<T, LearnError> {
        let default = || self.spec(name).default.value().as_ref().and_then(&read);
        let value = self.explicit_value(name, &read)?.or_else(default);
        Ok(value.unwrap_or_else(|| unreachable!("`{name}` has no fixed default")))
    }

    /// Reads a number.
    pub fn number(&self, name: &str) -> Result<f64, LearnError> {
        self.value_or_default(name, Value::as_f64)
    }

    /// Reads a 32-bit integer.
    pub fn integer(&self, name: &str) -> Result<u32, LearnError> {
        self.value_or_default(name, as_u32)
    }

    /// Reads a 64-bit integer.
    pub fn long_integer(&self, name: &str) -> Result<u64, LearnError> {
        self.value_or_default(name, Value::as_u64)
    }

    /// Reads a Boolean.
    pub fn flag(&self, name: &str) -> Result<bool, LearnError> {
        self.value_or_default(name, Value::as_bool)
    }

    /// Reads a number, if the parameter is set.
    pub fn optional_number(&self, name: &str) -> Result<Option<f64>, LearnError> {
        self.explicit_value(name, Value::as_f64)
    }

    /// Reads a Boolean, if the parameter is set.
    pub fn optional_flag(&self, name: &str) -> Result<Option<bool>, LearnError> {
        self.explicit_value(name, Value::as_bool)
    }

    /// Reads a 32-bit integer, if the parameter is set.
    pub fn optional_integer(&self, name: &str) -> Result<Option<u32>, LearnError> {
        self.explicit_value(name, as_u32)
    }

    /// Reads a 32-bit integer that has no default.
    pub fn required_integer(&self, name: &str) -> Result<u32, LearnError> {
        let missing_error = || {
            LearnError::param(name, format!("the {} is required", self.spec(name).doc))
                .hint(format!("for example, use `{name}: 5`"))
        };
        self.optional_integer(name)?.ok_or_else(missing_error)
    }

    /// Reads a non-empty string.
    pub fn text(&self, name: &str) -> Result<String, LearnError> {
        self.value_or_default(name, |value| value.as_str().filter(|text| !text.is_empty()).map(str::to_owned))
    }

    /// Reads a number or a list of up to 100, and returns the distinct ones in ascending order.
    pub fn distinct_numbers(&self, name: &str, is_valid: fn(f64) -> bool) -> Result<Vec<f64>, LearnError> {
        let mut numbers: Vec<f64> = self.value_or_default(name, |value| {
            let values =
                Some(value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)).filter(|values| values.len() <= 100)?;
            values.iter().map(|value| value.as_f64().filter(|x| is_valid(*x))).collect()
        })?;
        numbers.sort_by(f64::total_cmp);
        numbers.dedup();
        Ok(numbers)
    }

    /// Reads `task`, which must be one of `tasks`.
    pub fn task(&self, tasks: &[PredictionTask]) -> Result<PredictionTask, LearnError> {
        let spec = self.spec("task");
        if self.get("task").is_none() && spec.default.value().is_none() {
            return Err(LearnError::param("task", "the task is required").hint(format!("set it to {}", spec.range.describe())));
        }
        self.choice("task", &tasks.iter().map(|task| (task.name(), *task)).collect::<Vec<_>>())
    }

    /// Reads one of a list of keywords. `choices` may include other libraries' spellings that the table does not list.
    pub fn choice<T: Copy>(&self, name: &str, choices: &[(&str, T)]) -> Result<T, LearnError> {
        let spec = self.spec(name);
        let value = self.get(name).cloned().or_else(|| spec.default.value()).unwrap_or_default();
        let matched_choice = value.as_str().and_then(|text| choices.iter().find(|(keyword, _)| *keyword == text));
        matched_choice.map(|(_, choice)| *choice).ok_or_else(|| invalid_value_error(name, &value, &spec.range.describe()))
    }
}

fn as_u32(value: &Value) -> Option<u32> {
    value.as_u64().and_then(|x| u32::try_from(x).ok())
}

/// Converts the JSON parameters of an algorithm to a map. Null gives an empty map.
pub fn to_parameter_map(params: &Value) -> Result<BTreeMap<String, Value>, LearnError> {
    match params {
        Value::Null => Ok(BTreeMap::new()),
        Value::Object(map) => Ok(map.iter().map(|(k, v)| (k.clone(), v.clone())).collect()),
        other => Err(invalid_value_error("params", other, "a map of parameters")),
    }
}

/// Returns the error for an invalid value.
pub fn invalid_value_error(name: &str, value: &Value, expected: &str) -> LearnError {
    LearnError::param(name, format!("{value} is not {expected}"))
}

/// Returns the error for an unknown parameter name, with a suggestion.
fn unknown_parameter_error(name: &str, specs: &[ParameterSpec]) -> LearnError {
    let names = specs.iter().map(|spec| spec.name);
    let hint = match specs.iter().find(|spec| spec.matches_name(name)) {
        Some(spec) => format!("use `{}` instead", spec.name),
        None => match closest_name(name, names.clone()) {
            Some(suggestion) => format!("did you mean `{suggestion}`?"),
            None => format!("valid parameters are {}", names.collect::<Vec<_>>().join(", ")),
        },
    };
    LearnError::param(name, "unknown parameter").hint(hint)
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::parameter::{COUNT, NON_NEGATIVE, ParameterDefault::Fixed, ParameterRange, define_parameter};
    use serde_json::json;

    const SPECS: &[ParameterSpec] = &[
        define_parameter("l2", NON_NEGATIVE, Fixed("0.5"), "penalty"),
        define_parameter("max_iterations", COUNT, Fixed("10"), "steps").with_aliases(&["max_iter"]),
        define_parameter("solver", ParameterRange::OneOf(&["auto", "fast"]), Fixed("auto"), "how"),
    ];

    fn check(params: Value, expected: &str) {
        let map = to_parameter_map(&params).unwrap();
        let read = |p: ParameterReader<'_>| {
            let solver = p.choice("solver", &[("auto", 0), ("fast", 1), ("quick", 1)])?;
            Ok::<_, LearnError>(format!("{} {} {solver}", p.number("l2")?, p.integer("max_iterations")?))
        };
        let text = ParameterReader::new(&map, SPECS).and_then(read).unwrap_or_else(|e| e.to_string());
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
        assert!(to_parameter_map(&json!([1])).is_err());
    }
}
