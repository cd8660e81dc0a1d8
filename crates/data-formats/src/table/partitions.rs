//! Hive-style partitioning: columns whose values are in directory names, such as
//! `region=north/year=2026/part-0.parquet`. Hive, Spark and pandas write this layout. The suffix of a wildcard
//! table is a partition column too.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Field, FieldRef, Schema};
use datafusion::common::{DataFusionError, ScalarValue};
use sheaf_errors::JobError;
use sheaf_table_spec::TableSpec;
use sheaf_table_spec::wildcard_table::{TABLE_SUFFIX, find_prefix, find_suffix};

use crate::hive_paths::{parse_partition_segments, parse_value};
use crate::types::{self, ColumnSpec};

/// The partition columns of a table, and their values for each file.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct TablePartitions {
    /// The columns, starting with that of the outermost directory.
    pub columns: Vec<ColumnSpec>,
    /// For each file, one value per column.
    pub values: Vec<Vec<ScalarValue>>,
}

impl TablePartitions {
    /// Parses the values of the given columns from paths relative to the table's root. As in pyarrow, a value is null
    /// if the path has no directory for the column.
    pub fn from_paths<'p>(paths: impl Iterator<Item = &'p str>, columns: Vec<ColumnSpec>) -> Self {
        let mut partitions = Self { columns, values: Vec::new() };
        let fields = partitions.fields();
        for path in paths.filter(|_| !fields.is_empty()) {
            let segments = parse_partition_segments(path);
            let mut values = Vec::new();
            for (column, field) in partitions.columns.iter().zip(&fields) {
                let text = match &column.path_prefix {
                    Some(prefix) => find_suffix(path, prefix),
                    None if column.kind == types::FILE_PATH => Some(path),
                    None => partition_value(&segments, &column.name),
                };
                values.push(parse_value(text, field.data_type()));
            }
            partitions.values.push(values);
        }
        partitions
    }

    /// Returns the values as a batch with one row per file.
    pub fn to_record_batch(&self) -> Result<RecordBatch, DataFusionError> {
        let column = |index: usize| ScalarValue::iter_to_array(self.values.iter().map(|values| values[index].clone()));
        let columns = (0..self.columns.len()).map(column).collect::<Result<Vec<_>, _>>()?;
        Ok(RecordBatch::try_new(Arc::new(Schema::new(self.fields())), columns)?)
    }

    /// Builds the partitions from a string for each column and file, as a Delta log records them. `None` is null.
    pub fn from_strings(columns: Vec<(ColumnSpec, Vec<Option<String>>)>) -> Self {
        let mut partitions = Self { columns: Vec::new(), values: Vec::new() };
        for (column, strings) in columns {
            let data_type = types::parse(&column.kind).unwrap_or(DataType::Utf8);
            partitions.values.resize(strings.len(), Vec::new());
            for (values, text) in partitions.values.iter_mut().zip(strings) {
                // The Delta protocol treats an empty string as null.
                values.push(parse_value(text.as_deref().filter(|text| !text.is_empty()), &data_type));
            }
            partitions.columns.push(column);
        }
        partitions
    }

    /// Returns the values of each file as the strings that [`TablePartitions::from_strings`] parses.
    pub(crate) fn to_strings(&self) -> Vec<Vec<Option<String>>> {
        let text = |value: &ScalarValue| match value.cast_to(&DataType::Utf8) {
            Ok(ScalarValue::Utf8(text)) => text,
            _ => None,
        };
        self.values.iter().map(|values| values.iter().map(text).collect()).collect()
    }

    /// Returns whether the table has no partition columns.
    pub fn is_empty(&self) -> bool {
        self.columns.is_empty()
    }

    /// Returns the columns as Arrow fields.
    pub fn fields(&self) -> Vec<FieldRef> {
        let field = |column: &ColumnSpec| Field::new(&column.name, types::parse(&column.kind).unwrap_or(DataType::Utf8), true);
        self.columns.iter().map(field).map(Arc::new).collect()
    }
}

/// Warnings by column name.
type Warnings = BTreeMap<String, String>;

/// Infers the partition columns of all paths, matched by name.
///
/// A column has the type that the job declares. Otherwise it has the type from the model's training if all values can
/// be parsed as that, or else the type that is inferred from its values.
pub fn infer_partition_columns(
    paths: &[&str],
    table: &TableSpec,
    job_path: &str,
) -> Result<(Vec<ColumnSpec>, Warnings), JobError> {
    let segments_by_file: Vec<_> = paths.iter().copied().map(parse_partition_segments).collect();
    let (mut columns, mut warnings) = (Vec::<ColumnSpec>::new(), Warnings::new());
    columns.extend(declare_suffix_column(paths, table, job_path)?);
    for &(name, _) in segments_by_file.iter().flatten() {
        if columns.iter().any(|column| column.name == name) {
            continue;
        }
        let values: Vec<Option<&str>> = segments_by_file.iter().map(|segments| partition_value(segments, name)).collect();
        // The other columns may have types that text cannot hold.
        let mut declaration = table.clone();
        declaration.schema.retain(|column, _| column == name);
        let hints = crate::text::schema_hints(&declaration, sheaf_table_spec::TableFormat::Csv, job_path)?;
        let (declared, training_type) = (hints.declared.get(name).cloned(), hints.training_types.get(name).cloned());
        if let Some(data_type) = &declared
            && let Some(text) = first_unparsable(&values, data_type)
        {
            let message =
                format!("the value of the partition directory `{name}={text}` cannot be parsed as {}", types::name(data_type));
            return Err(JobError::at(format!("{job_path}.schema.{name}"), message)
                .hint("declare the column as utf8, or rename the directory"));
        }
        let hinted_type = declared.or_else(|| training_type.filter(|data_type| first_unparsable(&values, data_type).is_none()));
        let (data_type, mut warning) = hinted_type.map_or_else(|| infer_type(name, &values), |data_type| (data_type, None));
        columns.push(ColumnSpec::new(name.to_owned(), types::name(&data_type)));
        let files_without_column =
            segments_by_file.iter().filter(|segments| segments.iter().all(|(other, _)| *other != name)).count();
        if files_without_column > 0 {
            let null_warning = format!(
                "{files_without_column} of {} files are not in a partition directory `{name}=…`; the column is null in their rows",
                paths.len()
            );
            warning = Some(warning.map_or_else(|| null_warning.clone(), |first| format!("{null_warning}; {first}")));
        }
        warnings.extend(warning.map(|warning| (name.to_owned(), warning)));
    }
    Ok((columns, warnings))
}

/// Returns the suffix column if the table is a wildcard table.
fn declare_suffix_column(paths: &[&str], table: &TableSpec, job_path: &str) -> Result<Option<ColumnSpec>, JobError> {
    let Some(prefix) = find_prefix(&table.name) else { return Ok(None) };
    if let Some(path) = paths.iter().find(|path| !path.starts_with(prefix)) {
        let error = JobError::at(job_path, format!("`{path}` does not match the wildcard table `{prefix}*`"));
        return Err(error.hint(format!("select its files with a glob, such as DIRECTORY/{prefix}*.parquet")));
    }
    let column = ColumnSpec::new(TABLE_SUFFIX.to_owned(), types::name(&DataType::Utf8));
    Ok(Some(ColumnSpec { path_prefix: Some(prefix.to_owned()), ..column }))
}

/// Returns the table definition for opening the files. The declared types of partition columns move from `schema`
/// (required) to `types` (preferred), because the files need not contain those columns.
pub fn without_partition_declarations(table: &TableSpec, partition_columns: &[ColumnSpec]) -> TableSpec {
    let mut table = table.clone();
    for column in partition_columns {
        table.types.extend(table.schema.remove_entry(&column.name));
    }
    table
}

/// Returns whether a path has a partition directory for the column.
pub fn has_directory(path: &str, name: &str) -> bool {
    parse_partition_segments(path).iter().any(|(other, _)| *other == name)
}

/// Checks that the directories of a column can be parsed as the type that it has in the files.
pub(super) fn check_directory_values<'p>(
    paths: impl Iterator<Item = &'p str>,
    ColumnSpec { name, kind, .. }: &ColumnSpec,
    job_path: &str,
) -> Result<(), JobError> {
    let data_type = types::parse(kind).unwrap_or(DataType::Utf8);
    for segments in paths.map(parse_partition_segments) {
        if let Some(text) = first_unparsable(&[partition_value(&segments, name)], &data_type) {
            let message =
                format!("column `{name}` has type {kind} in the files, which the directory `{name}={text}` does not fit");
            return Err(
                JobError::at(job_path, message).hint("move every file into a partition directory, or rename the directory")
            );
        }
    }
    Ok(())
}

/// Returns the first string that cannot be parsed as the given type.
fn first_unparsable<'t>(values: &[Option<&'t str>], data_type: &DataType) -> Option<&'t str> {
    values.iter().flatten().copied().find(|text| ScalarValue::from(*text).cast_to(data_type).is_err())
}

/// Returns the value of the outermost partition directory for a column.
fn partition_value<'f>(segments: &'f [(&str, Option<String>)], name: &str) -> Option<&'f str> {
    segments.iter().find(|(segment_name, _)| *segment_name == name)?.1.as_deref()
}

/// Infers the type of a partition column. It is a string if two directory names would become the same number. A warning
/// reports that case, or a code-like value that loses its leading zeros.
fn infer_type(name: &str, values: &[Option<&str>]) -> (DataType, Option<String>) {
    /// Months, days and days of the year are padded to fewer digits than this; postal codes and account numbers have more.
    const CODE_DIGITS: usize = 4;
    let inferred = narrowest_type(values);
    if inferred != DataType::Int64 {
        return (inferred, None);
    }
    // Maps each number to the first directory value that represents it.
    let mut spellings = BTreeMap::new();
    for &text in values.iter().flatten() {
        let first = *spellings.entry(text.parse::<i64>().ok()).or_insert(text);
        if first != text {
            let warning = format!(
                "column `{name}` is read as text because the directories `{name}={first}` and `{name}={text}` would be the same number; \
                 to merge them, declare `schema: {{{name}: int64}}` for the table"
            );
            return (DataType::Utf8, Some(warning));
        }
    }
    let code = values.iter().flatten().find(|text| text.len() >= CODE_DIGITS && text.starts_with('0'));
    let warning = code.map(|text| {
        format!(
            "the directory `{name}={text}` is read as a number, without its leading zeros; to keep them, declare \
             `schema: {{{name}: utf8}}` for the table"
        )
    });
    (inferred, warning)
}

/// Returns `Int64` or `Date32` if all values parse as that, and otherwise `Utf8`. As in Spark, `month=01` is an
/// integer.
fn narrowest_type(values: &[Option<&str>]) -> DataType {
    let all_values =
        |fits: fn(&str) -> bool| values.iter().flatten().next().is_some() && values.iter().flatten().all(|text| fits(text));
    if all_values(|text| text.parse::<i64>().is_ok() && !text.starts_with('+')) {
        DataType::Int64
    } else if all_values(|text| text.len() == 10 && chrono::NaiveDate::parse_from_str(text, "%Y-%m-%d").is_ok()) {
        DataType::Date32
    } else {
        DataType::Utf8
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn parse_partitions(paths: &[&str], file_columns: &[&str]) -> TablePartitions {
        let (mut columns, _) = infer_partition_columns(paths, &TableSpec::default(), "t").unwrap();
        columns.retain(|column| !file_columns.contains(&column.name.as_str()));
        TablePartitions::from_paths(paths.iter().copied(), columns)
    }

    #[test]
    fn partition_directories_become_typed_columns() {
        let paths =
            ["y=2025/m=01/c=S%C3%BCd/d=2026-01-31/a.parquet", "y=2026/m=12/c=__HIVE_DEFAULT_PARTITION__/d=2026-02-01/a.parquet"];
        let partitions = parse_partitions(&paths, &["d"]);
        let kinds: Vec<(&str, &str)> = partitions.columns.iter().map(|c| (c.name.as_str(), c.kind.as_str())).collect();
        assert_eq!(kinds, [("y", "int64"), ("m", "int64"), ("c", "utf8")]);
        let first = [ScalarValue::Int64(Some(2025)), ScalarValue::Int64(Some(1)), ScalarValue::Utf8(Some("Süd".into()))];
        assert_eq!(partitions.values[0], first);
        assert_eq!(partitions.values[1].last().unwrap(), &ScalarValue::Utf8(None));
    }

    #[test]
    fn file_outside_partition_directories_gets_nulls() {
        let partitions = parse_partitions(&["old.csv", "y=1/b.csv", "y=1/z=a/c.csv"], &[]);
        let strings = partitions.to_strings();
        assert_eq!(strings, [[None, None], [Some("1".into()), None], [Some("1".into()), Some("a".into())]]);
    }

    #[test]
    fn inconsistent_partition_directories_are_merged_by_name() {
        let text = |text: &str| Some(text.to_owned());
        assert_eq!(parse_partitions(&["y=1/a", "z=2/a"], &[]).to_strings(), [[text("1"), None], [None, text("2")]]);
        assert_eq!(
            parse_partitions(&["y=1/z=2/a", "z=3/y=4/a"], &[]).to_strings(),
            [[text("1"), text("2")], [text("4"), text("3")]]
        );
    }

    #[test]
    fn ordinary_directories_are_not_partitions() {
        for paths in [&["x/a.parquet"][..], &[], &["=1/a", "=2/a"]] {
            assert!(parse_partitions(paths, &[]).is_empty(), "{paths:?}");
        }
    }
}
