//! Hive-style partition paths: parses directory names such as `year=2026` into column names and values.

use percent_encoding::percent_decode_str;

/// The directory value that Hive writes for null.
const HIVE_NULL: &str = "__HIVE_DEFAULT_PARTITION__";

/// Returns the column name and the unescaped value of each `name=value` directory in a path. `None` is null.
pub(crate) fn parse_partition_segments(path: &str) -> Vec<(&str, Option<String>)> {
    let directories = path.rsplit_once('/').map_or("", |(directories, _)| directories);
    let segments = directories.split('/').filter_map(|directory| {
        let (name, value) = directory.split_once('=').filter(|(name, _)| !name.is_empty())?;
        let text = percent_decode_str(value).decode_utf8_lossy().into_owned();
        Some((name, (text != HIVE_NULL).then_some(text)))
    });
    segments.collect()
}
