//! JSON key aliases: adds a standard key beside each released key that has a nonstandard name.
//!
//! The keys are added only when JSON is printed, so stored formats and hashes are not affected.

use serde_json::Value;
use sheaf_model_registry::job_result::{JsonKeyAlias, RESULT_KEY_ALIASES};

/// The aliases of all output other than the job result. They are applied in order, so the keys inside a value come
/// before the value's own key.
const COMMAND_KEY_ALIASES: &[JsonKeyAlias] = &[
    // `monitor --history`
    ("", "figures", "metrics"),
    ("", "standing", "active_violations"),
    // `triggers`
    ("", "trouble", "error"),
    ("cause.limit", "again_ms", "cooldown_ms"),
    // `models`. A trigger also has the key `by`.
    ("", "by", "author"),
    ("", "why", "reason"),
    ("history", "by", "author"),
    ("history", "why", "reason"),
    ("parents", "how", "relation"),
    ("differences", "furthest", "largest_differences"),
    ("differences", "other_class", "class_disagreements"),
    // `submit` and `jobs`, and the queries in `top`
    ("", "fresh", "created"),
    ("", "was", "previous_state"),
    ("", "asker", "client"),
    ("questions", "asker", "client"),
    ("stages", "does", "description"),
    ("jobs.stages", "does", "description"),
    ("questions.stages", "does", "description"),
    ("", "questions", "queries"),
    // `cluster status` and `top`
    ("workers", "owed_shards", "assigned_shards"),
    ("workers", "trouble", "exclusion_reason"),
    ("workers", "level", "simd_level"),
    ("workers", "spent", "timings"),
    // `context list`
    ("", "proof", "credential_type"),
    // `store clean`
    ("", "held_by", "oldest_running_job"),
    // `plan` and `data`
    ("columns", "why", "reason"),
    ("", "fitted_over", "fit_sample"),
    ("groups", "by", "column"),
    // `algorithms`, `steps`, `checks` and `metrics`
    ("", "also_called", "aliases"),
    ("parameters", "also_called", "aliases"),
    ("keys", "also_called", "aliases"),
    ("", "takes_text", "supports_categorical"),
    ("", "takes_missing", "supports_missing"),
    ("", "usual", "default_for"),
];

/// Adds the standard keys to the output of a command. A job result is either the output itself or its key `result`.
pub(super) fn add_standard_keys(output: &mut Value) {
    for (path, old, new) in RESULT_KEY_ALIASES {
        copy_key(output, path, old, new);
        copy_key(output, &format!("result.{path}"), old, new);
    }
    for (path, old, new) in COMMAND_KEY_ALIASES {
        copy_key(output, path, old, new);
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

    #[test]
    fn keys_inside_an_aliased_value_have_aliases_under_both_names() {
        let mut output =
            json!({"work": [{"waited_for": {"2": 0.5}}], "questions": [{"asker": "c", "stages": [{"does": "scan"}]}]});
        add_standard_keys(&mut output);
        assert_eq!(output["timings"], json!([{"waited_for": {"2": 0.5}, "straggler_delay_s": {"2": 0.5}}]));
        assert_eq!(
            output["queries"],
            json!([{"asker": "c", "client": "c", "stages": [{"does": "scan", "description": "scan"}]}])
        );
        assert_eq!((&output["work"], &output["questions"]), (&output["timings"], &output["queries"]));
    }

    #[test]
    fn every_alias_is_documented() {
        let page = include_str!("../../../docs/releases/0.3.0.md");
        let (_, table) = page.split_once("### Deprecated JSON keys").expect("the page has the section");
        for (_, old, new) in RESULT_KEY_ALIASES.iter().chain(COMMAND_KEY_ALIASES) {
            let is_documented = table.lines().any(|row| row.contains(&format!("`{old}`")) && row.contains(&format!("`{new}`")));
            assert!(is_documented, "add `{old}` and `{new}` to the deprecated JSON keys in docs/releases/0.3.0.md");
        }
    }
}
