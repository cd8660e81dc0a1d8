//! Read options that are stored with a model: how each table was parsed during training.
//!
//! Files that later replace these tables, for example at prediction time, are parsed the same way, even if the parsing
//! rules for new tables have changed since.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sheaf_sql_spec::table_copies::is_version_of;
use sheaf_table_spec::read_rules::ReadRules;
use sheaf_table_spec::{CsvOptions, DateOrder, TableFormat, TableSpec};

use crate::types::ColumnSpec;

/// The format, parsing rules and column types with which a table was read.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TableReadOptions {
    /// The table's name in SQL.
    pub name: String,
    /// The version of the parsing rules.
    #[serde(rename = "reading")]
    pub rules: ReadRules,
    /// The file format.
    pub format: TableFormat,
    /// The CSV options, or `None` for other formats.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub csv: Option<ResolvedCsvOptions>,
    /// The order of day and month that was inferred for JSON files or workbooks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dates: Option<DateOrder>,
    /// The columns of the files in order, with their declared or inferred types.
    pub columns: Vec<ColumnSpec>,
}

/// The CSV options of a table, with defaults and detected values filled in.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ResolvedCsvOptions {
    /// The field delimiter.
    pub delimiter: char,
    /// The quote character. Inside a quoted field, two of them represent one.
    pub quote: char,
    /// The escape character, if there is one.
    pub escape: Option<char>,
    /// The character that starts a comment line.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub comment: Option<char>,
    /// Whether the first line is a header.
    pub header: bool,
    /// The strings that are read as null, whether quoted or not.
    pub null: Vec<String>,
    /// Whether, in non-string columns, whitespace around a value is trimmed and common missing-value markers such as
    /// `NA` are null. Column names are always trimmed.
    pub trim: bool,
    /// The character encoding, as given in the job. A leading byte order mark is skipped.
    pub encoding: String,
    /// The decimal separator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub decimal: Option<char>,
    /// The thousands separator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub thousands: Option<char>,
    /// The columns that use a decimal point although the rest of the table uses a decimal comma.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "points")]
    pub decimal_point_columns: Vec<String>,
    /// The order of day and month in dates that do not begin with the year.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dates: Option<DateOrder>,
}

impl ResolvedCsvOptions {
    /// Fills in the default of every option that is not set.
    pub fn resolve(options: &CsvOptions) -> Self {
        Self {
            delimiter: options.delimiter.unwrap_or(','),
            quote: options.quote.unwrap_or('"'),
            escape: options.escape,
            comment: options.comment,
            header: options.header,
            // The empty string is always null.
            null: [String::new()].into_iter().chain(options.null.clone()).collect(),
            trim: options.lenient,
            encoding: options.encoding.clone().unwrap_or_else(|| "utf-8".to_owned()),
            decimal: options.decimal,
            thousands: options.thousands,
            decimal_point_columns: options.points.clone(),
            dates: options.dates,
        }
    }

    /// Returns only the options for parsing values: number format, date order and null markers.
    pub fn value_options(&self) -> CsvOptions {
        let Self { decimal, thousands, decimal_point_columns: points, dates, null, trim: lenient, .. } = self.clone();
        CsvOptions { decimal, thousands, points, dates, null, lenient, ..CsvOptions::default() }
    }

    /// Returns the options for reading another file under the first version of the rules, which detect nothing.
    fn legacy_options(&self) -> CsvOptions {
        let null = self.null.iter().filter(|text| !text.is_empty()).cloned().collect();
        CsvOptions { delimiter: Some(self.delimiter), header: self.header, null, ..CsvOptions::default() }
    }

    /// Returns the options that decide the ambiguous values of another file, or `None` if they are the usual ones.
    fn presumed_options(&self) -> Option<CsvOptions> {
        let Self { decimal, thousands, decimal_point_columns: points, dates, escape, .. } = self.clone();
        let options = CsvOptions { decimal, thousands, points, dates, escape, ..CsvOptions::default() };
        (options != CsvOptions::default()).then_some(CsvOptions { delimiter: Some(self.delimiter), ..options })
    }
}

/// The warning for a query that can only be planned with the CSV parsing rules of version 0.1.
pub const LEGACY_CSV_RULES_WARNING: &str = "the query is only valid with the CSV type inference of version 0.1, in which a single `NA` makes a numeric column \
     text, so its tables are read that way; run `sheaf data schema` to see the current column types, and remove the \
     workarounds for the old types from the query";

/// Returns the tables with the CSV parsing rules of version 0.1, so that queries written for those rules keep working.
/// Returns `None` if no table could be affected.
pub fn with_legacy_csv_rules(tables: &[TableSpec]) -> Option<Vec<TableSpec>> {
    let format = |table: &TableSpec| table.format.or_else(|| TableFormat::from_file_name(&table.path));
    let may_be_csv = |table: &TableSpec| {
        table.sql.is_none() && table.connection.is_none() && format(table).is_none_or(|format| format == TableFormat::Csv)
    };
    let downgrade = |table: &TableSpec| match may_be_csv(table) {
        true => TableSpec { rules: ReadRules::FIRST, ..table.clone() },
        false => table.clone(),
    };
    tables.iter().any(|table| may_be_csv(table) && table.rules.detects_options()).then(|| tables.iter().map(downgrade).collect())
}

/// Applies the read options of training to a model's tables, so that new files are parsed the same way.
pub fn apply_training_read_options(tables: &mut [TableSpec], training_options: &[TableReadOptions]) {
    for table in tables {
        // The copies that time travel reads come before their table.
        if let Some(options) = training_options.iter().rfind(|options| is_version_of(&options.name, &table.name)) {
            apply_read_options(table, options);
        }
    }
}

fn apply_read_options(table: &mut TableSpec, options: &TableReadOptions) {
    table.rules = options.rules;
    table.types = options.columns.iter().map(|c| (c.name.clone(), c.kind.clone())).collect::<BTreeMap<_, _>>();
    match &options.csv {
        Some(csv) if !options.rules.detects_options() => table.csv = csv.legacy_options(),
        Some(csv) => table.training_csv = csv.presumed_options().map(Box::new),
        None => {
            table.training_csv = options.dates.map(|order| Box::new(CsvOptions { dates: Some(order), ..CsvOptions::default() }))
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn missing_rules_default_to_the_first_version() {
        let old: TableSpec = serde_json::from_str(r#"{"name": "t", "path": "/t.csv"}"#).unwrap();
        assert_eq!((old.rules, old.types.len()), (ReadRules::FIRST, 0));
        // The serialized table stays readable by releases that have no `rules` field.
        let text = serde_json::to_string(&TableSpec { rules: ReadRules::FIRST, ..TableSpec::from_path("t", "/t.csv") }).unwrap();
        assert!(!text.contains("rules") && !text.contains("types"), "{text}");
    }

    #[test]
    fn resolved_csv_options_round_trip() {
        let plain = CsvOptions { delimiter: Some(','), ..CsvOptions::default() };
        let cases = [
            plain.clone(),
            CsvOptions { delimiter: Some(';'), header: false, null: vec!["NA".into()], ..CsvOptions::default() },
            CsvOptions { delimiter: Some('\t'), ..CsvOptions::default() },
        ];
        for options in cases {
            assert_eq!(ResolvedCsvOptions::resolve(&options).legacy_options(), options);
        }
        let detected = CsvOptions { delimiter: Some(';'), decimal: Some(','), lenient: true, ..CsvOptions::default() };
        let presumed = ResolvedCsvOptions::resolve(&detected).presumed_options();
        assert_eq!(presumed, Some(CsvOptions { lenient: false, ..detected }));
        assert_eq!(ResolvedCsvOptions::resolve(&plain).presumed_options(), None);
    }
}
