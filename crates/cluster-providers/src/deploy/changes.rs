//! Change list: the keys in which two cluster files differ.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::error::ProviderError;
use crate::file::ClusterFile;

/// The keys whose values are never printed, because the output of `up` often goes to the log of a CI system.
const SECRET_KEYS: [&str; 3] = ["environment", "env", "setup"];

/// Returns one line for each changed key.
pub(super) fn list_changes(old: &ClusterFile, new: &ClusterFile) -> Result<Vec<String>, ProviderError> {
    let mut lines = Vec::new();
    compare(&[], &serde_json::to_value(old)?, &serde_json::to_value(new)?, &mut lines);
    Ok(lines)
}

fn compare(path: &[&str], old: &Value, new: &Value, lines: &mut Vec<String>) {
    if old == new {
        return;
    }
    let keys: BTreeSet<&String> = [old, new].into_iter().filter_map(Value::as_object).flat_map(serde_json::Map::keys).collect();
    for key in &keys {
        compare(&[path, &[key.as_str()]].concat(), &old[key.as_str()], &new[key.as_str()], lines);
    }
    if keys.is_empty() {
        let may_be_secret = path.iter().any(|key| SECRET_KEYS.contains(key));
        let format = |value: &Value| match value {
            Value::Null => "unset".to_owned(),
            _ if may_be_secret || may_contain_secret(value) => "(hidden)".to_owned(),
            _ => value.to_string(),
        };
        lines.push(format!("{}: {} -> {}", path.join("."), format(old), format(new)));
    }
}

/// Looks for the variables of a container, the flags of the alert webhook, and URLs with a password or a signature.
fn may_contain_secret(value: &Value) -> bool {
    match value {
        Value::Object(map) => map.iter().any(|(key, value)| SECRET_KEYS.contains(&key.as_str()) || may_contain_secret(value)),
        Value::Array(items) => items.iter().any(may_contain_secret),
        Value::String(text) => text.starts_with("--alerts") || (text.contains("http") && text.contains(['@', '?'])),
        _ => false,
    }
}
