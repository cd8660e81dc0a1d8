//! JSON key aliases: adds a standard key beside each released key that has a nonstandard name.
//!
//! The keys are added only when JSON is printed, so stored formats and hashes are not affected.

use serde_json::Value;

/// The path of an object, its released key and the standard key. A path starts at the root and passes through arrays,
/// so a column or parameter with the same name as a key is never matched. The aliases are applied in order.
const KEY_ALIASES: &[(&str, &str, &str)] = &[
    ("", "work", "timings"),
    ("intervals", "segment", "split"),
    ("explanation", "segment", "split"),
    ("promotion", "rival", "champion"),
    ("monitor", "figures", "metrics"),
    ("monitor", "standing", "active_violations"),
    ("", "figures", "metrics"),
    ("", "standing", "active_violations"),
    ("", "trouble", "error"),
    ("cause.limit", "again_ms", "cooldown_ms"),
    ("", "why", "reason"),
    ("history", "why", "reason"),
    ("", "asker", "client"),
    ("questions", "asker", "client"),
    ("stages", "does", "description"),
    ("jobs.stages", "does", "description"),
    ("questions.stages", "does", "description"),
    ("", "questions", "queries"),
    ("workers", "owed_shards", "assigned_shards"),
    ("workers", "trouble", "exclusion_reason"),
    ("workers", "level", "simd_level"),
];

/// Adds the standard keys to the output of a command, and to the job result under its key `result`.
pub(super) fn add_standard_keys(output: &mut Value) {
    for (path, old, new) in KEY_ALIASES {
        copy_key(output, path, old, new);
        copy_key(output, &format!("result.{path}"), old, new);
    }
}

/// Copies the value of `old` to `new` in every object at `path`, unless the object already has that key.
fn copy_key(value: &mut Value, path: &str, old: &str, new: &str) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| copy_key(item, path, old, new)),
        Value::Object(object) if path.is_empty() => {
            if let Some(copy) = object.get(old).cloned() {
                object.entry(new).or_insert(copy);
            }
        }
        Value::Object(object) => {
            let (key, rest) = path.split_once('.').unwrap_or((path, ""));
            if let Some(child) = object.get_mut(key) {
                copy_key(child, rest, old, new);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn old_and_standard_keys_have_the_same_value() {
        let mut output = json!([{"result": {"work": [1], "promotion": {"rival": "m@1"}, "params": {"work": 2}}}]);
        add_standard_keys(&mut output);
        let promotion = json!({"rival": "m@1", "champion": "m@1"});
        assert_eq!(output, json!([{"result": {"work": [1], "timings": [1], "promotion": promotion, "params": {"work": 2}}}]));
    }
}
