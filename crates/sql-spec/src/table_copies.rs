//! Table copies: the names under which time travel opens a table at another version, such as `t@3`.

/// Returns the name of the copy of a table at a version or time. It has no dot, which would make it a qualified name.
pub fn name_copy(table: &str, version: &str) -> String {
    format!("{table}@{}", version.to_lowercase()).replace('.', ":")
}

/// Returns whether a name is that of `table`, or of one of its copies.
pub fn is_version_of(name: &str, table: &str) -> bool {
    name == table || name.starts_with(&name_copy(table, ""))
}

/// Returns the time after `AS OF` in the form of a table's `as_of`, given the session time zone unless that is UTC.
pub fn qualify_time(time: &str, zone: Option<&str>) -> String {
    zone.map_or_else(|| time.to_owned(), |zone| format!("{time}[{zone}]"))
}
