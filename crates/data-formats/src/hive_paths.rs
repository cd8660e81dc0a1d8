//! Hive-style partition paths: directory names such as `year=2026`, which hold the value of a column.

use arrow::datatypes::{DataType, Schema};
use datafusion::common::ScalarValue;
use percent_encoding::percent_decode_str;
use sheaf_errors::JobError;
use sheaf_errors::suggest::suggest_name;

/// The directory value that Hive writes for null.
const HIVE_NULL: &str = "__HIVE_DEFAULT_PARTITION__";

/// Parses a partition value. `None` is null. A value that is invalid for the type is returned as a string.
pub(crate) fn parse_value(text: Option<&str>, data_type: &DataType) -> ScalarValue {
    let text = ScalarValue::Utf8(text.map(str::to_owned));
    text.cast_to(data_type).unwrap_or(text)
}

/// Returns the column name and the unescaped value of each `name=value` directory in a path. `None` is null.
pub fn parse_partition_segments(path: &str) -> Vec<(&str, Option<String>)> {
    let directories = path.rsplit_once('/').map_or("", |(directories, _)| directories);
    let segments = directories.split('/').filter_map(|directory| {
        let (name, value) = directory.split_once('=').filter(|(name, _)| !name.is_empty())?;
        let text = percent_decode_str(value).decode_utf8_lossy().into_owned();
        Some((name, (text != HIVE_NULL).then_some(text)))
    });
    segments.collect()
}

/// Returns the directory of a value, with a final slash. As in Spark, an empty string stands for null.
pub fn format_partition_segment(name: &str, value: &str) -> String {
    let escape = |c: char| match c.is_ascii_control() || "\"#%'*/:=?\\{[]^".contains(c) {
        true => format!("%{:02X}", u32::from(c)),
        false => c.to_string(),
    };
    let text: String = if value.is_empty() { HIVE_NULL.to_owned() } else { value.chars().map(escape).collect() };
    format!("{name}={text}/")
}

/// Checks that rows of this schema can be partitioned by `columns`. The names of directories allow fewer types than a log.
pub fn check_partition_columns(schema: &Schema, columns: &[String], has_directories: bool) -> Result<(), JobError> {
    for (index, name) in columns.iter().enumerate() {
        let error = |reason: &str| JobError::at("", format!("cannot partition by `{name}`: {reason}"));
        let Some((_, field)) = schema.column_with_name(name) else {
            let names = schema.fields().iter().map(|field| field.name().as_str());
            return Err(error("there is no such column").hint(suggest_name(name, names, "the rows have")));
        };
        if columns[..index].contains(name) {
            return Err(error("it is listed twice").hint("remove one"));
        }
        if index + 1 == schema.fields().len() {
            return Err(error("no column would remain for the files").hint("select another column in `prepare`"));
        }
        if !has_directories {
            continue;
        }
        // Readers skip directories that start with an underscore.
        if !name.starts_with(char::is_alphanumeric) || !name.chars().all(|c| c.is_alphanumeric() || "_- ".contains(c)) {
            return Err(error("it is not valid in a directory name").hint("use a name of letters, digits and inner underscores"));
        }
        if !field.data_type().is_integer() && !matches!(field.data_type(), DataType::Utf8 | DataType::Boolean | DataType::Date32)
        {
            return Err(error("only strings, integers, dates and booleans are supported").hint("CAST it in `prepare`"));
        }
    }
    Ok(())
}
