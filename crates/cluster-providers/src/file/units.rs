//! Serde adapters for durations and sizes, which have the same syntax as on the command line.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;
use sheaf_cluster_runtime::memory::parse_size;
use sheaf_table_spec::duration::parse_duration;

fn scalar_text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

pub(super) fn read_duration<'de, D: Deserializer<'de>>(input: D) -> Result<Duration, D::Error> {
    parse_duration(&scalar_text(&Value::deserialize(input)?)).map_err(D::Error::custom)
}

pub(super) fn read_optional_duration<'de, D: Deserializer<'de>>(input: D) -> Result<Option<Duration>, D::Error> {
    Option::<Value>::deserialize(input)?.map(|value| parse_duration(&scalar_text(&value))).transpose().map_err(D::Error::custom)
}

pub(super) fn read_optional_size<'de, D: Deserializer<'de>>(input: D) -> Result<Option<u64>, D::Error> {
    Option::<Value>::deserialize(input)?.map(|value| parse_size(&scalar_text(&value))).transpose().map_err(D::Error::custom)
}

pub(super) fn write_duration<T: Copy + Into<Option<Duration>>, S: Serializer>(value: &T, output: S) -> Result<S::Ok, S::Error> {
    let duration: Option<Duration> = (*value).into();
    duration.map(|duration| format!("{}s", duration.as_secs_f64())).serialize(output)
}

/// Reads an optional key that must have a value if it is there, because its author expects it to have an effect.
pub(super) fn read_present<'de, T: Deserialize<'de>, D: Deserializer<'de>>(input: D) -> Result<Option<T>, D::Error> {
    Option::<T>::deserialize(input)?.map(Some).ok_or_else(|| D::Error::custom("the key has no value; give it one, or remove it"))
}

/// Reads environment variables.
pub(super) fn read_variables<'de, D: Deserializer<'de>>(input: D) -> Result<BTreeMap<String, String>, D::Error> {
    let mut variables = BTreeMap::new();
    for (name, value) in BTreeMap::<String, Value>::deserialize(input)? {
        let has_valid_start = name.starts_with(|c: char| !c.is_ascii_digit());
        if !has_valid_start || !name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
            return Err(D::Error::custom(format!("`{name}` is not a variable name; use letters, digits and underscores")));
        }
        // YAML would turn the version 3.10 into 3.1, the account 007 into 7, and True into true.
        let Value::String(text) = value else {
            return Err(D::Error::custom(format!("put the value of `{name}` in quotes")));
        };
        variables.insert(name, text);
    }
    Ok(variables)
}
