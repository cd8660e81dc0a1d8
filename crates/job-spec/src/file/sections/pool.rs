//! Parser for the key `pool` of a job, a function or a Python table, each of which selects the pool of the whole job.
//!
//! Functions and tables do not keep the key, because they are part of the data fingerprint.

use serde_json::{Value, json};

use crate::file::reader::{JobFileReader, MapFields};
use crate::file::yaml::shorten;

/// Records the pool that a map names, if any.
pub fn read(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>) {
    let path = fields.path_of("pool");
    let Some(name) = fields.get("pool").and_then(|node| reader.name(node, &path)) else { return };
    let first = reader.pool.get_or_insert_with(|| name.clone()).clone();
    if first != name {
        reader
            .error_at(&path, format!("the job names two pools, `{}` and `{}`", shorten(&first), shorten(&name)))
            .set_hint("a job runs on one pool; name the same one, or split the job");
    }
}

/// Returns the JSON Schema of the key.
pub fn schema() -> Value {
    json!({"type": "string", "minLength": 1, "description": "Pool of workers that runs the whole job"})
}
