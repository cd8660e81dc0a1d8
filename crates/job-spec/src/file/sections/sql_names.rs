//! Names of tables, functions and column types in a job file.

use crate::file::reader::JobFileReader;
use crate::file::yaml::{YamlEntry, YamlNode, YamlValue, shorten};

/// Checks that SQL can refer to the key of `entry` without quotes. `kind` is what the key names. The name of a table may
/// be qualified, as `sales.orders` is.
pub fn validate_sql_name(reader: &mut JobFileReader<'_>, entry: &YamlEntry, key_path: &str, kind: &str) -> bool {
    let name = entry.key.as_str();
    let valid = name.split(|c: char| c == '.' && kind == "table").all(|part| {
        part.starts_with(|c: char| c.is_ascii_lowercase() || c == '_')
            && part.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_')
    });
    if !valid {
        reader.error(entry.span, key_path, format!("`{}` is not a valid {kind} name", shorten(name))).set_hint(
            "use lower-case letters, digits and underscores, not starting with a digit: SQL reads unquoted names in lower case",
        );
    }
    valid
}

/// Reads the name of one of the `allowed` types.
pub fn read_type_name(
    reader: &mut JobFileReader<'_>,
    node: &YamlNode,
    key_path: &str,
    allowed: &[&'static str],
) -> Option<&'static str> {
    if let YamlValue::Scalar { text, .. } = &node.value
        && let Some((name, canonical)) = TYPE_NAME_HINTS.iter().find(|(name, _)| name.eq_ignore_ascii_case(text))
    {
        let span = reader.span_of(key_path, node);
        reader.error(span, key_path, format!("unknown type `{name}`")).set_hint(format!("write `{canonical}`"));
        return None;
    }
    reader.keyword(node, key_path, allowed, UNSUPPORTED_TYPES)
}

const UNSUPPORTED_TYPES: &[&str] =
    &["int8", "int16", "int32", "uint8", "uint16", "uint32", "uint64", "float16", "float32", "decimal", "time", "duration"];

/// Type names from other tools, each with the name to suggest.
const TYPE_NAME_HINTS: &[(&str, &str)] = &[
    ("string", "utf8"),
    ("str", "utf8"),
    ("text", "utf8"),
    ("varchar", "utf8"),
    ("object", "utf8"),
    ("int", "int64"),
    ("integer", "int64"),
    ("long", "int64"),
    ("bigint", "int64"),
    ("float", "float64"),
    ("double", "float64"),
    ("real", "float64"),
    ("boolean", "bool"),
    ("date32", "date"),
    ("datetime", "timestamp"),
    ("list", "vector"),
    ("array", "vector"),
    ("list(float64)", "vector"),
];
