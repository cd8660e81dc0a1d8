//! The specification of an input table, and the write mode of an output.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sheaf_errors::JobError;

use crate::python::PythonTable;
use crate::read_rules::ReadRules;
use crate::spark_source::SparkSource;
use crate::table_version::{TableVersion, VersionSelector, parse_as_of, split_flag_name};
use crate::{CsvOptions, ExcelOptions, TableFormat};

/// The start of `connection://NAME/TABLE`, which stands for a table of a connection wherever a path is expected.
/// Flags also accept `connection://NAME?query=SQL`.
pub const CONNECTION_SCHEME: &str = "connection://";

/// A named input table: files, a table or query of a connection, or a SQL view over previously declared tables.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TableSpec {
    /// Name in SQL.
    pub name: String,
    /// File, directory or glob pattern, as an absolute path or URL. The client resolves paths that are relative to the
    /// job file. Empty for a view.
    #[serde(default)]
    pub path: String,
    /// The name in the store's catalog that was resolved to `path`. A job file cannot set it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub catalog_name: Option<String>,
    /// SQL definition of a view. It cannot be combined with the file options. It may contain `$name` placeholders,
    /// which are bound during planning.
    #[serde(default)]
    pub sql: Option<String>,
    /// The name of the database or catalog that has the rows. `path` is then empty, unless a model is reproduced from the
    /// extract at that location.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connection: Option<String>,
    /// The dotted name of a table of the connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub table: Option<String>,
    /// A query in the SQL of the connection's database. It may contain `$name` placeholders.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub query: Option<String>,
    /// Whether the rows that were extracted from a database are retained for as long as the job or its model.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keep: bool,
    /// The Python function that is applied to the rows of `sql`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub python: Option<Box<PythonTable>>,
    /// File format. Inferred from the file extension if `None`.
    #[serde(default)]
    pub format: Option<TableFormat>,
    /// Options for CSV.
    #[serde(default)]
    pub csv: CsvOptions,
    /// Options for Excel workbooks.
    #[serde(default, skip_serializing_if = "ExcelOptions::is_default")]
    pub excel: ExcelOptions,
    /// The column that holds the time at which each row became known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<String>,
    /// The name of an additional column that numbers the rows in the order of the files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub row_position: Option<String>,
    /// The name of an additional column with the path of each row's file, relative to the table's directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file_path: Option<String>,
    /// Spark's rules for listing and parsing the files, which replace Sheaf's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spark: Option<Box<SparkSource>>,
    /// The Delta version or the Iceberg snapshot ID to read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<i64>,
    /// An ISO date or time. The version that was current then is read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub as_of: Option<String>,
    /// The first version, or an ISO date or time, of the changes that are read in place of a Delta table's rows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changes_from: Option<String>,
    /// The version that was resolved when the job was accepted. It overrides `version` and `as_of`. A job file cannot set it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pinned: Option<TableVersion>,
    /// The same for each copy of the table that time travel reads, by the name of the copy.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pinned_copies: BTreeMap<String, TableVersion>,
    /// Declared column types (Arrow-like lower-case names: int64, float64, utf8, bool, date, timestamp) by column.
    #[serde(default)]
    pub schema: BTreeMap<String, String>,
    /// Columns that the `point_in_time` section generates. Set only on that section's view. The serialized key `made`
    /// is kept for compatibility.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "made")]
    pub generated_columns: Vec<String>,
    /// If set, this table shadows the earlier table of the same name for all tables declared after it. A job file
    /// cannot set it.
    #[serde(skip)]
    pub replaces_existing: bool,
    /// The column names that the job ignores, drops or excludes. The planner sets them; a job file cannot.
    #[serde(skip)]
    pub removed_columns: Vec<String>,
    /// The files to read, for a query that a table change generates. A job file cannot set them.
    #[serde(skip)]
    pub file_selection: Option<FileSelection>,
    /// Whether a Delta table with row tracking has the columns of that, for such a query too.
    #[serde(skip)]
    pub reads_row_ids: bool,
    /// Version of the rules for reading the files. A job file cannot set it.
    #[serde(default = "ReadRules::first", skip_serializing_if = "ReadRules::is_first")]
    pub rules: ReadRules,
    /// Column types that were inferred when the model was trained. A CSV column is read as this type if its values
    /// allow it. A job file cannot set them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub types: BTreeMap<String, String>,
    /// The dialect, number format and date order of the model's training files, unless they are the usual ones. In
    /// contrast to `csv`, they are only a guess about new files. A job file cannot set them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub training_csv: Option<Box<CsvOptions>>,
}

/// A subset of a table's files. Row positions count only these files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FileSelection {
    /// The files that the query's predicates do not exclude, except those at these locations.
    PrunedWithout(BTreeSet<String>),
    /// The files at these locations, in this order.
    Listed(Vec<String>),
}

impl TableSpec {
    /// Creates a table that reads the files at `path`, or the table that a path with [`CONNECTION_SCHEME`] names.
    pub fn from_path(name: impl Into<String>, path: impl Into<String>) -> Self {
        let mut table = Self { name: name.into(), path: path.into(), ..Self::default() };
        // The paths in a job file do not have this form, because parameters are substituted into their text.
        let address = table.path.strip_prefix(CONNECTION_SCHEME).and_then(|rest| rest.split_once("?query="));
        if let Some((connection, query)) = address.filter(|(connection, _)| !connection.contains('/')) {
            table.connection = Some(connection.to_owned());
            table.query = Some(query.to_owned());
            table.path.clear();
        }
        table.take_connection_path();
        table
    }

    /// Replaces a path with [`CONNECTION_SCHEME`] by `connection` and `table`.
    pub fn take_connection_path(&mut self) {
        if let Some((connection, table)) = self.path.strip_prefix(CONNECTION_SCHEME).and_then(|rest| rest.split_once('/')) {
            self.connection = Some(connection.to_owned());
            self.table = Some(table.to_owned());
            self.path.clear();
        }
    }

    /// Creates a SQL view.
    pub fn view(name: impl Into<String>, sql: impl Into<String>) -> Self {
        Self { name: name.into(), sql: Some(sql.into()), ..Self::default() }
    }

    /// Creates the table of a `--table` flag, whose name may end in `@VERSION` or `@TIME`.
    pub fn from_flag(name: &str, path: impl Into<String>) -> Self {
        let (name, suffix) = split_flag_name(name);
        let version: Option<i64> = suffix.and_then(|text| text.parse().ok());
        Self { version, as_of: suffix.filter(|_| version.is_none()).map(str::to_owned), ..Self::from_path(name, path) }
    }

    /// Returns the version to read.
    pub fn select_version(&self) -> Result<VersionSelector<'_>, JobError> {
        let path = format!("tables.{}.as_of", self.name);
        match (&self.pinned, self.version, &self.as_of) {
            (Some(pinned), _, _) => Ok(VersionSelector::Pinned(pinned)),
            (None, None, None) => Ok(VersionSelector::Latest),
            (None, Some(version), None) => Ok(VersionSelector::Version(version)),
            (None, None, Some(time)) => Ok(VersionSelector::AsOf { millis: parse_as_of(time, &path)? }),
            (None, Some(_), Some(_)) => {
                Err(JobError::at(path, "`as_of` cannot be used with `version`").hint("remove one of them"))
            }
        }
    }

    /// Returns the version or the time at which the table's changes start, if it reads those.
    pub fn select_first_change(&self) -> Result<Option<VersionSelector<'static>>, JobError> {
        let Some(start) = &self.changes_from else { return Ok(None) };
        Ok(Some(match start.parse() {
            Ok(version) => VersionSelector::Version(version),
            Err(_) => VersionSelector::AsOf { millis: parse_as_of(start, &format!("tables.{}.changes_from", self.name))? },
        }))
    }

    /// Returns whether the table's rows are those of its latest version.
    pub fn is_latest(&self) -> bool {
        self.version.is_none() && self.as_of.is_none() && self.changes_from.is_none()
    }

    /// Returns this table with the catalog name, and the selected and the pinned versions of `other`.
    pub fn with_version_of(self, other: &TableSpec) -> Self {
        let TableSpec { catalog_name, version, as_of, changes_from, pinned, pinned_copies, .. } = other.clone();
        Self { catalog_name, version, as_of, changes_from, pinned, pinned_copies, ..self }
    }

    /// Returns this table as overridden by `other`.
    ///
    /// If `other` gives only a path, the format and options of this table are retained. Otherwise `other` replaces it.
    /// When both tables read files, the read rules and what training inferred are always retained. A version
    /// belongs to its path, so it is always that of `other`.
    #[must_use]
    pub fn replaced_by(&self, other: &TableSpec) -> TableSpec {
        let only_path_given =
            *other == TableSpec { rules: other.rules, ..TableSpec::from_path(&other.name, &other.path) }.with_version_of(other);
        match (&self.sql, &other.sql) {
            (None, None) if self.connection.is_some() || other.connection.is_some() => {
                let time = other.time.clone().or_else(|| self.time.clone());
                TableSpec { rules: self.rules, types: self.types.clone(), time, ..other.clone() }
            }
            (None, None) if only_path_given => {
                // The selection of files belongs to the path too.
                let spark =
                    self.spark.as_ref().map(|old| Box::new(SparkSource { reader: old.reader.clone(), ..SparkSource::default() }));
                TableSpec { path: other.path.clone(), spark, ..self.clone() }.with_version_of(other)
            }
            (None, None) => TableSpec {
                rules: self.rules,
                types: self.types.clone(),
                training_csv: self.training_csv.clone(),
                ..other.clone()
            },
            _ => other.clone(),
        }
    }
}

/// Specifies what happens to existing rows in an output directory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WriteMode {
    /// No mode was given. Existing rows are replaced if the same job wrote all of them. Otherwise the job is rejected.
    #[default]
    ReplaceOwn,
    /// Like the default, except that the rows of a Delta table are replaced regardless of who wrote them. They remain
    /// in the table's history.
    Overwrite,
    /// Existing rows are retained, and the new rows are added as new files.
    Append,
    /// Dynamic partition overwrite: like `Overwrite`, but only in the partitions that get new rows.
    OverwritePartitions,
}

impl WriteMode {
    /// The modes that a job file can name.
    pub const ALL: [(&'static str, WriteMode); 3] = [
        ("overwrite", WriteMode::Overwrite),
        ("append", WriteMode::Append),
        ("overwrite_partitions", WriteMode::OverwritePartitions),
    ];

    /// Returns whether this is the default, which is omitted from the serialized job.
    pub fn is_default(&self) -> bool {
        *self == Self::ReplaceOwn
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_only_override_retains_format_options() {
        let csv = CsvOptions { delimiter: Some(';'), ..CsvOptions::default() };
        let table = TableSpec { csv: csv.clone(), format: Some(TableFormat::Csv), ..TableSpec::from_path("rows", "/old") };
        let replaced = table.replaced_by(&TableSpec::from_path("rows", "/new"));
        assert_eq!((replaced.path.as_str(), &replaced.csv), ("/new", &csv));
        let full_override = TableSpec { format: Some(TableFormat::Parquet), ..TableSpec::from_path("rows", "/new") };
        assert_eq!(table.replaced_by(&full_override), full_override);
        let view = TableSpec::view("rows", "SELECT 1");
        assert_eq!(table.replaced_by(&view), view);
        assert_eq!(view.replaced_by(&TableSpec::from_path("rows", "/new")), TableSpec::from_path("rows", "/new"));
    }
}
