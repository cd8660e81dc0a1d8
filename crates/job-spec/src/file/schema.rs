//! JSON Schema of the job file, for completion and validation in editors.
//!
//! Each section defines its own schema next to its parser. This module additionally allows a `$name` parameter in place
//! of any number or boolean.

use serde_json::{Value, json};

use super::sections;

/// Returns the JSON Schema (draft 2020-12) of the job files that this build accepts.
pub fn schema() -> Value {
    let mut schema = sections::schema();
    allow_parameters(&mut schema);
    if let Value::Object(root) = &mut schema {
        root.insert("$schema".into(), "https://json-schema.org/draft/2020-12/schema".into());
        root.insert("title".into(), "Sheaf job".into());
        root.insert(
            "$defs".into(),
            json!({"parameter": {"type": "string", "pattern": "^\\$([A-Za-z_][A-Za-z0-9_]*|\\{[A-Za-z_][A-Za-z0-9_]*\\})$"}}),
        );
    }
    schema
}

/// Rewrites the schema so that numbers and booleans may also be given as `$name`.
fn allow_parameters(schema: &mut Value) {
    match schema {
        Value::Array(items) => items.iter_mut().for_each(allow_parameters),
        Value::Object(map) if map.get("type").is_some_and(|t| t == "number" || t == "integer" || t == "boolean") => {
            let value = Value::Object(std::mem::take(map));
            *schema = json!({"anyOf": [value, {"$ref": "#/$defs/parameter"}]});
        }
        Value::Object(map) => map.values_mut().for_each(allow_parameters),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file::job_keys::JOB;

    #[test]
    fn every_documented_key_of_a_job_is_in_the_schema() {
        let schema = schema();
        for key in JOB.keys {
            assert!(schema["properties"].get(key).is_some(), "{key}");
        }
    }
}
