//! Source maps: the user's terms for the parts of a job that the Python package has generated.
//!
//! Names also occur in the messages and plans of DataFusion, so they are restored in the finished text.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

/// What a message or a plan can put before a name: the key of a job's tables, and the dialect's prefix of a CTE.
const QUALIFIERS: [&str; 2] = ["tables.", "cte_"];

/// The sections and keys of a job, as messages name them and as a PySpark program knows them.
const FRAME_SECTIONS: [(&str, &str); 7] = [
    ("`prepare`", "the DataFrame"),
    ("`write.prepared`", "the output"),
    ("write.prepared", "the output"),
    ("`partition_by`", "partitionBy"),
    ("`replace_where`", "replaceWhere"),
    ("`schema_mode: merge`", "the option mergeSchema"),
    ("`schema_mode: overwrite`", "the option overwriteSchema"),
];

/// The value of the hidden option `--source-map`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SourceMap {
    /// The user's term for each generated name or temporary path.
    names: BTreeMap<String, String>,
    /// The call that replaces positions in the job file. `{section}` stands for a top-level key.
    pub caller: Option<String>,
    /// Whether the job stands for a frame of PySpark, whose user knows nothing of its sections.
    pub is_frame: bool,
}

impl SourceMap {
    /// Parses a map from JSON.
    pub fn parse(json: &str) -> Result<Self, String> {
        let mut map: Self = serde_json::from_slice(json.as_bytes()).map_err(|error| error.to_string())?;
        map.names.remove("");
        for (section, term) in FRAME_SECTIONS {
            // A column can have the name of a section.
            if map.is_frame && map.names.values().all(|name| name != section.trim_matches('`')) {
                map.names.insert(section.to_owned(), term.to_owned());
            }
        }
        Ok(map)
    }

    /// Replaces each generated name that is not part of a longer word or path. A replacement is not searched again.
    pub fn restore_names(&self, text: &str) -> String {
        let lengths: BTreeSet<usize> = self.names.keys().map(String::len).collect();
        let mut restored = String::new();
        let mut rest = text;
        let mut is_in_word = false;
        while let Some(character) = rest.chars().next() {
            if !is_in_word && let Some((term, after)) = self.split_name(rest, &lengths) {
                restored.push_str(term);
                rest = after;
            } else {
                restored.push(character);
                rest = &rest[character.len_utf8()..];
                is_in_word = character.is_alphanumeric() || matches!(character, '_' | '/');
            }
        }
        restored
    }

    /// Returns the term for the longest name with which a text starts, and the text after that name.
    fn split_name<'t>(&self, text: &'t str, lengths: &BTreeSet<usize>) -> Option<(&str, &'t str)> {
        let text = QUALIFIERS.into_iter().find_map(|qualifier| text.strip_prefix(qualifier)).unwrap_or(text);
        lengths.iter().rev().find_map(|length| {
            let (name, after) = text.split_at_checked(*length)?;
            let term = self.names.get(name)?;
            (!after.starts_with(char::is_alphanumeric)).then_some((term.as_str(), after))
        })
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn only_whole_names_are_restored_and_only_once() {
        let map = SourceMap::parse(r#"{"names": {"t1": "t2", "t2": "größe"}, "is_frame": true}"#).unwrap();
        let restored = map.restore_names("tables.t1: é t2@0, t12, at1, /t1 in `prepare`");
        assert_eq!(restored, "t2: é größe@0, t12, at1, /t1 in the DataFrame");
    }
}
