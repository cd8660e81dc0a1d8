//! Format versions of stored JSON records, and the error for a record that a newer release wrote.
//!
//! A record has its version under the key `format_version`, which older releases ignore. A record without that key has
//! version 1. So has a list or a scalar, whose next format must therefore be an object with the key.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::ExecutionError;

/// The version that this release writes, and the newest that it reads. Increase it when an older release would misread
/// a record; adding an optional key does not require that.
pub const RECORD_FORMAT_VERSION: u32 = 1;

/// The key of a record's version.
pub const VERSION_KEY: &str = "format_version";

/// The part of a record that is read first, so that the version is known even if the rest does not parse.
#[derive(Deserialize)]
struct VersionHeader {
    format_version: Option<u64>,
    /// An alias file keeps its version under this key, because older releases take every other key for an alias.
    #[serde(rename = "@change")]
    change: Option<Box<VersionHeader>>,
}

fn find_version(json: &[u8]) -> Option<u64> {
    // Serde would also read a list as a struct.
    if !json.trim_ascii_start().starts_with(b"{") {
        return None;
    }
    let header: VersionHeader = serde_json::from_slice(json).ok()?;
    header.change.map_or(header.format_version, |change| change.format_version)
}

/// Rejects the record `name` if its version is above `newest`, for formats that count their own versions.
pub fn check_supported(name: &str, version: u64, newest: u32) -> Result<(), ExecutionError> {
    if version <= u64::from(newest) {
        return Ok(());
    }
    Err(ExecutionError::internal(format!(
        "{name} has format version {version}, but this release of Sheaf reads versions up to {newest}; a newer release wrote \
         it, so upgrade Sheaf"
    )))
}

/// Rejects the record `name` if a newer release wrote it. Malformed JSON is left to the record's parser.
pub fn check_version(name: &str, json: &[u8]) -> Result<(), ExecutionError> {
    check_supported(name, find_version(json).unwrap_or(1), RECORD_FORMAT_VERSION)
}

/// Parses the record `name`, after checking its version.
pub fn decode<T: DeserializeOwned>(name: &str, json: &[u8]) -> Result<T, ExecutionError> {
    check_version(name, json)?;
    serde_json::from_slice(json).map_err(|error| ExecutionError::internal(format!("failed to parse {name}: {error}")))
}

/// Serializes a record with its version on one line. It must not be a map, in which the version would be an entry.
pub fn encode<T: Serialize>(record: &T) -> Result<String, ExecutionError> {
    add_version(serde_json::to_string(record), &format!("\"{VERSION_KEY}\":{RECORD_FORMAT_VERSION}"))
}

/// Like [`encode`], with indentation.
pub fn encode_pretty<T: Serialize>(record: &T) -> Result<String, ExecutionError> {
    add_version(serde_json::to_string_pretty(record), &format!("\n  \"{VERSION_KEY}\": {RECORD_FORMAT_VERSION}\n"))
}

/// Makes `entry` the last one of an object that has no version yet.
fn add_version(json: serde_json::Result<String>, entry: &str) -> Result<String, ExecutionError> {
    let json = json.map_err(|error| ExecutionError::internal(format!("failed to serialize a record: {error}")))?;
    Ok(match json.strip_suffix('}').map(str::trim_end) {
        Some("{") => format!("{{{entry}}}"),
        Some(entries) if find_version(json.as_bytes()).is_none() => format!("{entries},{entry}}}"),
        _ => json,
    })
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn only_an_object_without_a_version_gets_one() {
        let labelled = [(json!({}), json!({"format_version": 1})), (json!({"a": {}}), json!({"a": {}, "format_version": 1}))];
        let unchanged = [json!([7, null]), json!(7), json!("}"), json!({"@change": {"format_version": 1}, "format_version": 9})];
        for (record, stored) in labelled.into_iter().chain(unchanged.map(|record| (record.clone(), record))) {
            for text in [encode(&record), encode_pretty(&record)] {
                assert_eq!(decode::<Value>("file", text.unwrap().as_bytes()).unwrap(), stored);
            }
        }
    }

    #[test]
    fn a_newer_record_is_rejected_by_name_whatever_its_shape() {
        let error = decode::<Vec<u32>>("a.json", br#" {"items": {}, "format_version": 2}"#).unwrap_err();
        assert!(error.message.starts_with("a.json has format version 2"), "{error}");
    }
}
