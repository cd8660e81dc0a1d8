//! Reads the arguments of feature steps, and their JSON Schema, from the rows of [`STEPS`].

use serde_json::{Map, Value, json};

use super::arguments::{Owner, arguments, schema_of};
use crate::features::STEPS;
use crate::features::step::{Step, Takes};
use crate::file::read::{Reader, join};
use crate::file::suggest::folded;
use crate::file::yaml::{Node, shorten};

/// Keys of other tools that are said otherwise, of every step.
const FOREIGN: &[(&str, &str)] = &[
    ("outputCols", "leave it out: the columns are replaced in place"),
    ("missing_values", "null and NaN are missing; turn other codes into null with a `sql` step"),
    ("handle_unknown", "write `unknown: zero` (scikit-learn's `ignore`) or `unknown: error`"),
    ("handleInvalid", "write `unknown: zero` or `unknown: error`"),
    ("drop_first", "write `drop: first`"),
    ("dropLast", "write `drop: first`"),
    ("min", "write `range: [0, 1]`, with the ends that you want"),
    ("max", "write `range: [0, 1]`, with the ends that you want"),
    ("quantile_range", "write `quantiles: [0.25, 0.75]`, as shares of 1"),
    ("splits", "write `edges`, without the infinite ones at both ends"),
    ("interaction_only", "use the step `interaction`"),
    ("include_bias", "leave it out: learners add the constant themselves"),
    ("encode", "leave it out: follow it with `one_hot` to have a slot for each bin"),
    ("use_encoded_value", "write `unknown: missing`"),
    ("unknown_value", "write `unknown: missing`"),
    ("p", "write `norm: l1`, `l2` or `max`"),
    ("sparse_output", "leave it out: the encoding is never materialised"),
];

/// Keys that are reserved and do not work yet.
const LATER: &[&str] = &["clip", "max_categories", "min_frequency", "alternate_sign", "time_zone"];

/// The step that a name means, ours or another tool's.
pub fn called(name: &str) -> Option<&'static Step> {
    let alike = |step: &&Step| std::iter::once(&step.name).chain(step.same).any(|known| folded(known) == folded(name));
    STEPS.iter().find(|step| step.name == name).or_else(|| STEPS.iter().find(alike))
}

/// Reads the arguments of one step.
pub fn read(reader: &mut Reader<'_>, step: &'static Step, node: &Node, at: &str) -> Option<Value> {
    match &step.takes {
        Takes::Expressions => Some(json!({"expressions": pairs(reader, node, at, true)?})),
        Takes::Names => rename(reader, node, at),
        Takes::Keys(rows, keep) => {
            let owner = Owner { name: step.name, foreign: FOREIGN, later: LATER };
            let args = arguments(reader, &owner, rows, node, at)?;
            reader.steps.insert(at.to_owned(), args.clone());
            match keep(args) {
                Ok(kept) => Some(kept),
                Err((key, message, hint)) => {
                    let at = join(at, key);
                    let place = reader.spans.nearest(&at).unwrap_or(node.place);
                    reader.error(place, &at, message).help(hint);
                    None
                }
            }
        }
    }
}

/// Name and text, in the order of the file.
fn pairs(reader: &mut Reader<'_>, node: &Node, at: &str, sql: bool) -> Option<Vec<(String, String)>> {
    let entries = reader.entries(node, at)?;
    if entries.is_empty() {
        let place = reader.place(at, node);
        reader.error(place, at, format!("`{at}` is empty"));
        return None;
    }
    let mut pairs = Vec::new();
    for entry in entries {
        let at = join(at, &entry.key);
        if entry.key.trim().is_empty() {
            reader.error(entry.place, &at, "a column has no name");
            continue;
        }
        let value = if entry.value.is_null() {
            None
        } else if sql {
            reader.sql(&entry.value, &at)
        } else {
            reader.name(&entry.value, &at)
        };
        pairs.extend(value.map(|v| (entry.key.clone(), v)));
    }
    (pairs.len() == entries.len()).then_some(pairs)
}

fn rename(reader: &mut Reader<'_>, node: &Node, at: &str) -> Option<Value> {
    let names = pairs(reader, node, at, false)?;
    for (i, (old, new)) in names.iter().enumerate() {
        let path = join(at, old);
        let place = reader.spans.get(&path).unwrap_or(node.place);
        if names[..i].iter().any(|(_, n)| n == new) {
            reader.error(place, &path, format!("two columns would be named `{}`", shorten(new)));
            return None;
        }
    }
    Some(json!({"names": names}))
}

/// JSON Schema of each step by name.
pub fn schema() -> Map<String, Value> {
    let of = |step: &Step| match &step.takes {
        Takes::Expressions => {
            json!({"type": "object", "minProperties": 1, "additionalProperties": {"type": ["string", "number", "boolean"]}})
        }
        Takes::Names => json!({"type": "object", "minProperties": 1, "additionalProperties": {"type": "string", "minLength": 1}}),
        Takes::Keys(rows, _) => schema_of(rows),
    };
    let with_doc = |step: &Step| {
        let mut schema = of(step);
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
    fn every_row_holds_what_it_says() {
        for (i, step) in STEPS.iter().enumerate() {
            assert!(!step.doc.is_empty());
            for name in step.same.iter().chain([&step.name]) {
                assert_eq!(called(name).map(|found| found.name), Some(step.name), "{name}");
                assert!(STEPS[..i].iter().all(|other| other.name != *name));
            }
            let Takes::Keys(rows, _) = &step.takes else { continue };
            assert_eq!(rows[0], COLUMNS, "{}", step.name);
            for row in *rows {
                let usual = row.unsaid.value();
                assert!(usual.is_none_or(|value| row.range.holds(&value)), "{}.{}", step.name, row.name);
            }
        }
    }
}
