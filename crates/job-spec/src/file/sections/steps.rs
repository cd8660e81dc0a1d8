//! Parses the arguments of the feature steps in a job file's `features` section, and generates their JSON Schema, using
//! the definitions in [`STEPS`].

use serde_json::{Map, Value, json};

use super::arguments::{ArgumentOwner, arguments_schema, read_arguments};
use crate::features::STEPS;
use crate::features::step::{StepDefinition, StepSyntax};
use crate::file::reader::{JobFileReader, join};
use crate::file::sections::arguments::read_pairs;
use crate::file::suggest::normalize_name;
use crate::file::yaml::{YamlNode, shorten};

/// Keys from other tools that have no direct equivalent, each with the hint to show. They apply to every step.
const MIGRATION_HINTS: &[(&str, &str)] = &[
    ("outputCols", "remove it: the columns are replaced in place"),
    ("missing_values", "null and NaN count as missing; convert other markers to null with a `sql` step"),
    ("handle_unknown", "write `unknown: zero` (scikit-learn's `ignore`) or `unknown: error`"),
    ("handleInvalid", "write `unknown: zero` or `unknown: error`"),
    ("drop_first", "write `drop: first`"),
    ("dropLast", "write `drop: first`"),
    ("min", "write `range: [0, 1]` with the bounds that you want"),
    ("max", "write `range: [0, 1]` with the bounds that you want"),
    ("quantile_range", "write `quantiles: [0.25, 0.75]`, as fractions instead of percentages"),
    ("splits", "write `edges`, without the infinite first and last values"),
    ("interaction_only", "use the step `interaction`"),
    ("include_bias", "remove it: learners add the intercept themselves"),
    ("encode", "remove it: add a `one_hot` step afterward to get one feature per bin"),
    ("use_encoded_value", "write `unknown: missing`"),
    ("unknown_value", "write `unknown: missing`"),
    ("p", "write `norm: l1`, `l2` or `max`"),
    ("sparse_output", "remove it: the encoding is never materialized"),
];

/// Reserved keys, which are not supported yet.
const RESERVED_KEYS: &[&str] = &["clip", "max_categories", "min_frequency", "alternate_sign", "time_zone"];

/// Looks up a step by name or alias.
pub fn find_step(name: &str) -> Option<&'static StepDefinition> {
    let matches_alias = |step: &&StepDefinition| {
        std::iter::once(&step.name).chain(step.aliases).any(|candidate| normalize_name(candidate) == normalize_name(name))
    };
    STEPS.iter().find(|step| step.name == name).or_else(|| STEPS.iter().find(matches_alias))
}

/// Reads the arguments of one step.
pub fn read(reader: &mut JobFileReader<'_>, step: &'static StepDefinition, node: &YamlNode, key_path: &str) -> Option<Value> {
    match &step.syntax {
        StepSyntax::Expressions => Some(json!({"expressions": read_pairs(reader, node, key_path, /* is_sql */ true)?})),
        StepSyntax::Renames => read_renames(reader, node, key_path),
        StepSyntax::Parameters(parameters, normalize) => {
            let owner = ArgumentOwner { name: step.name, migration_hints: MIGRATION_HINTS, reserved: RESERVED_KEYS };
            let args = read_arguments(reader, &owner, parameters, node, key_path)?;
            // Save the arguments as written, because a hyperparameter search may replace some of them.
            reader.steps.insert(key_path.to_owned(), args.clone());
            match normalize(args) {
                Ok(normalized) => Some(normalized),
                Err((key, message, hint)) => {
                    let key_path = join(key_path, key);
                    let span = reader.spans.nearest(&key_path).unwrap_or(node.span);
                    reader.error(span, &key_path, message).set_hint(hint);
                    None
                }
            }
        }
    }
}

/// Reads a map from old to new column names, and rejects duplicate new names.
fn read_renames(reader: &mut JobFileReader<'_>, node: &YamlNode, key_path: &str) -> Option<Value> {
    let names = read_pairs(reader, node, key_path, /* is_sql */ false)?;
    for (i, (old, new)) in names.iter().enumerate() {
        let path = join(key_path, old);
        let span = reader.spans.get(&path).unwrap_or(node.span);
        if names[..i].iter().any(|(_, earlier_name)| earlier_name == new) {
            reader.error(span, &path, format!("two columns would be named `{}`", shorten(new)));
            return None;
        }
    }
    Some(json!({"names": names}))
}

/// Returns the JSON Schema of each step, by name.
pub fn schema() -> Map<String, Value> {
    let arguments_of = |step: &StepDefinition| match &step.syntax {
        StepSyntax::Expressions => {
            json!({"type": "object", "minProperties": 1, "additionalProperties": {"type": ["string", "number", "boolean"]}})
        }
        StepSyntax::Renames => {
            json!({"type": "object", "minProperties": 1, "additionalProperties": {"type": "string", "minLength": 1}})
        }
        StepSyntax::Parameters(parameters, _) => arguments_schema(parameters),
    };
    let with_doc = |step: &StepDefinition| {
        let mut schema = arguments_of(step);
        schema["description"] = step.doc.into();
        (step.name.to_owned(), schema)
    };
    STEPS.iter().map(with_doc).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::features::step::COLUMNS;

    #[test]
    fn step_definitions_are_consistent() {
        for (i, step) in STEPS.iter().enumerate() {
            assert!(!step.doc.is_empty());
            for name in step.aliases.iter().chain([&step.name]) {
                assert_eq!(find_step(name).map(|found| found.name), Some(step.name), "{name}");
                assert!(STEPS[..i].iter().all(|other| other.name != *name));
            }
            let StepSyntax::Parameters(parameters, _) = &step.syntax else { continue };
            assert_eq!(parameters[0], COLUMNS, "{}", step.name);
            for parameter in *parameters {
                let default = parameter.default.value();
                assert!(default.is_none_or(|value| parameter.range.accepts(&value)), "{}.{}", step.name, parameter.name);
            }
        }
    }
}
