//! Job file key aliases: the deprecated names that are still accepted for keys that have been renamed.
//!
//! Both names produce the same [`Job`](crate::Job), so stored jobs, fingerprints and model hashes do not depend on the
//! spelling. Parse errors use the name that the file uses. Errors that are found later may use either name in their key
//! path, so source locations are recorded and looked up under the standard name.

use serde_json::{Value, json};
use sheaf_sql_spec::history;

/// A key that has a standard name and a deprecated name.
pub struct KeyAlias {
    /// The documented name.
    pub standard: &'static str,
    /// The name in earlier releases.
    pub deprecated: &'static str,
    /// Returns whether the map at a key path can contain this key. Elsewhere, the names may be those of a user's tables
    /// or columns.
    is_parent: fn(&str) -> bool,
}

/// The section of point-in-time features.
pub const POINT_IN_TIME: KeyAlias = KeyAlias { standard: history::SECTION, deprecated: history::NAME, is_parent: str::is_empty };

/// The data splits to evaluate.
pub const EVALUATED_SPLITS: KeyAlias =
    KeyAlias { standard: "splits", deprecated: "segments", is_parent: |path| path == "evaluate" };

/// The columns of a CSV table that use a decimal point although the table uses decimal commas.
pub const DECIMAL_POINT_COLUMNS: KeyAlias =
    KeyAlias { standard: "decimal_point_columns", deprecated: "points", is_parent: |path| path.ends_with(".csv") };

const KEY_ALIASES: &[KeyAlias] = &[POINT_IN_TIME, EVALUATED_SPLITS, DECIMAL_POINT_COLUMNS];

impl KeyAlias {
    /// Adds the deprecated name to the JSON Schema of a map that has the standard name, and forbids using both.
    pub fn add_to_schema(&self, mut schema: Value) -> Value {
        let mut property = schema["properties"][self.standard].clone();
        property["deprecated"] = json!(true);
        property["description"] = json!(format!("Deprecated name of `{}`", self.standard));
        schema["properties"][self.deprecated] = property;
        schema["dependentSchemas"][self.deprecated] = json!({"not": {"required": [self.standard]}});
        schema
    }
}

/// Returns the standard name of a key in the map at the key path `parent`.
pub fn standard_key<'k>(parent: &str, key: &'k str) -> &'k str {
    KEY_ALIASES.iter().find(|alias| alias.deprecated == key && (alias.is_parent)(parent)).map_or(key, |alias| alias.standard)
}

/// Replaces each deprecated name in a key path, such as `evaluate.segments[1]`, with its standard name.
pub fn standard_path(path: &str) -> String {
    let mut standard = String::with_capacity(path.len());
    for (i, component) in path.split('.').enumerate() {
        let (key, indices) = component.split_at(component.find('[').unwrap_or(component.len()));
        let key = standard_key(&standard, key);
        if i > 0 {
            standard.push('.');
        }
        standard.push_str(key);
        standard.push_str(indices);
    }
    standard
}
