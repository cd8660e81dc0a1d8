//! Parser for the keys of SQL functions and Python tables that limit calls and keep their results.

use serde_json::{Value, json};
use sheaf_table_spec::python::{CallSettings, DEFAULT_CONCURRENCY, RateLimit};

use crate::file::reader::{JobFileReader, MapFields};
use crate::file::yaml::{YamlNode, YamlScalar};

/// The keys that [`read`] parses.
pub(super) const KEYS: [&str; 5] = ["concurrency", "rate_limit", "retries", "deterministic", "keep_results"];

pub(super) const MAX_BUCKETS: u32 = 1 << 16;
const MAX_CONCURRENCY: u32 = 4096;
const MAX_RETRIES: u32 = 20;

/// Parses the keys that functions and tables share.
pub(super) fn read(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>) -> CallSettings {
    let retries = fields.get("retries").and_then(|n| reader.integer(n, &fields.path_of("retries"), 0, MAX_RETRIES.into()));
    let [is_deterministic, keeps_results] =
        ["deterministic", "keep_results"].map(|key| fields.get(key).and_then(|n| reader.boolean(n, &fields.path_of(key))));
    CallSettings {
        buckets: None,
        concurrency: read_count(reader, fields, "concurrency", MAX_CONCURRENCY),
        rate_limit: fields.get("rate_limit").and_then(|n| read_rate(reader, n, &fields.path_of("rate_limit"))),
        retries: retries.map(|count| count as u32),
        is_nondeterministic: is_deterministic == Some(false),
        keeps_results: keeps_results == Some(true),
    }
}

/// Reads a positive integer, if the key is present.
pub(super) fn read_count(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>, key: &str, max: u32) -> Option<u32> {
    reader.integer(fields.get(key)?, &fields.path_of(key), 1, max.into()).map(|count| count as u32)
}

fn read_rate(reader: &mut JobFileReader<'_>, node: &YamlNode, path: &str) -> Option<RateLimit> {
    let value = reader.scalar(node, path)?;
    let rate = if let YamlScalar::Text(text) = &value { RateLimit::parse(text) } else { None };
    if rate.is_none() {
        reader.invalid_value(node, path, "a whole number of calls per s, min, h or d, such as 600/min", &value);
    }
    rate
}

/// Adds the keys to the properties of a JSON Schema.
pub(super) fn extend_schema(mut properties: Value) -> Value {
    properties["concurrency"] =
        json!({"type": "integer", "minimum": 1, "maximum": MAX_CONCURRENCY, "default": DEFAULT_CONCURRENCY});
    properties["rate_limit"] = json!({"type": "string", "description": "Calls of the whole cluster, such as 600/min"});
    properties["retries"] = json!({"type": "integer", "minimum": 0, "maximum": MAX_RETRIES, "default": 0});
    properties["deterministic"] = json!({"type": "boolean", "default": true});
    properties["keep_results"] = json!({"type": "boolean", "default": false});
    properties
}
