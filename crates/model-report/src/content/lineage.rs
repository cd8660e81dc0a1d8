//! The lineage of a model, as labeled values: its job, its data and the models that it came from.

use serde_json::Value;
use sheaf_model_registry::job_result::JobResult;

use crate::content::json_access::{count, list, text};

/// Returns a label and a formatted value for each of `keys` that is present and not null.
pub fn labeled_values(value: &Value, keys: &[&str]) -> Vec<(String, String)> {
    let labeled_value =
        |key: &&str| value.get(*key).filter(|v| !v.is_null()).map(|v| ((*key).replace('_', " "), format_exact(v)));
    keys.iter().filter_map(labeled_value).collect()
}

/// Formats a value without rounding. An object is written as in a job file, without the outer braces.
pub fn format_exact(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Object(map) => format_entries(map),
        other => to_yaml_flow(other),
    }
}

fn format_entries(map: &serde_json::Map<String, Value>) -> String {
    map.iter().map(|(key, value)| format!("{}: {}", to_yaml_scalar(key), to_yaml_flow(value))).collect::<Vec<_>>().join(", ")
}

/// Formats a value on one line in YAML flow style.
fn to_yaml_flow(value: &Value) -> String {
    match value {
        Value::String(text) => to_yaml_scalar(text),
        Value::Array(items) => format!("[{}]", items.iter().map(to_yaml_flow).collect::<Vec<_>>().join(", ")),
        Value::Object(map) => format!("{{{}}}", format_entries(map)),
        other => other.to_string(),
    }
}

/// Formats a string as a YAML scalar, quoting it if YAML might parse it as something else.
fn to_yaml_scalar(text: &str) -> String {
    let is_plain = text.starts_with(|c: char| c.is_alphabetic() || c == '_')
        && text.chars().all(|c| c.is_alphanumeric() || "_-./".contains(c))
        && !matches!(text, "true" | "false" | "null" | "True" | "False" | "Null" | "TRUE" | "FALSE" | "NULL");
    if is_plain { text.to_owned() } else { Value::from(text).to_string() }
}

/// Returns the lineage entry for the model that training was warm-started from.
fn warm_start_property(parent: &Value) -> Option<(String, String)> {
    let name = match (text(parent, "name"), count(parent, "version")) {
        (Some(name), Some(version)) => format!("{name}@{version}"),
        _ => text(parent, "reference")?.to_owned(),
    };
    let hash: String = text(parent, "sha256")?.chars().take(12).collect();
    Some(("warm start from".to_owned(), format!("{name} ({hash})")))
}

/// Returns a model's lineage as pairs of label and value: its job, its data and its parent models.
pub fn lineage_properties(manifest: &Value, result: &JobResult) -> Vec<(String, String)> {
    let mut properties = labeled_values(manifest, &["job_id", "data_fingerprint", "code_version", "numeric_version", "artifact"]);
    properties.extend(manifest.get("warm_start").and_then(warm_start_property));
    properties.extend(
        list(manifest, "parents").iter().filter_map(|parent| {
            Some(("replaces".to_owned(), format!("{} as {}", text(parent, "model")?, text(parent, "alias")?)))
        }),
    );
    properties.extend(result.trigger.clone().map(|trigger| ("trigger".to_owned(), trigger)));
    if let Some(job) = manifest.get("job") {
        properties.extend(labeled_values(job, &["seed", "split"]));
        let tables = list(job, "tables").iter();
        properties.extend(tables.filter_map(|t| Some((format!("table {}", text(t, "name")?), text(t, "path")?.to_owned()))));
        let versions = result.table_versions.iter();
        properties.extend(versions.filter_map(|(name, read)| Some((format!("version of {name}"), read.version?.to_string()))));
        let steps = list(job, "features").iter().filter_map(|step| text(step, "id"));
        properties.push(("features".to_owned(), steps.collect::<Vec<_>>().join(", ")));
    }
    properties.retain(|(_, value)| !value.is_empty());
    properties
}
