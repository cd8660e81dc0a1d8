//! How the tables of a model were read when it was trained: the model's record keeps it, and files that later stand in
//! for these tables are read alike, whatever has become of the rules for new files by then.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sheaf_job::reading::Rules;
use sheaf_job::{CsvOptions, DateOrder, Format, Job, Table};

use crate::dataset::Dataset;
use crate::source::Source;
use crate::types::ColumnSpec;

/// How a table was read.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TableReading {
    /// Name in SQL.
    pub name: String,
    /// Version of the rules.
    pub reading: Rules,
    /// Format of its files.
    pub format: Format,
    /// How delimited text was read; absent for other formats.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub csv: Option<TextReading>,
    /// Columns of the files in order, with the types that were declared or found.
    pub columns: Vec<ColumnSpec>,
}

/// Delimited text with every option written out, given or not.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TextReading {
    /// Between two fields.
    pub delimiter: char,
    /// Around fields that hold delimiters or line breaks; two of them in a quoted field are one.
    pub quote: char,
    /// Before a character that is taken as it is; null: there is none.
    pub escape: Option<char>,
    /// Begins lines that are passed over.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub comment: Option<char>,
    /// Whether the first line holds names.
    pub header: bool,
    /// Fields that are null, quoted or not.
    pub null: Vec<String>,
    /// Whether blanks around a value and the usual words for "missing" count for nothing in columns that are no text. Blanks around
    /// names always do.
    pub trim: bool,
    /// How bytes are letters, as the job says it. A byte order mark at the beginning is passed over.
    pub encoding: String,
    /// Before the fraction of a number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub decimal: Option<char>,
    /// Between groups of three digits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub thousands: Option<char>,
    /// Columns whose numbers have a point before the fraction though the others have a comma.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub points: Vec<String>,
    /// What comes first in dates that do not begin with the year.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dates: Option<DateOrder>,
}

impl TextReading {
    /// What the options come to.
    fn of(options: &CsvOptions) -> Self {
        Self {
            delimiter: options.delimiter.unwrap_or(','),
            quote: options.quote.unwrap_or('"'),
            escape: options.escape,
            comment: options.comment,
            header: options.header,
            null: [String::new()].into_iter().chain(options.null.clone()).collect(),
            trim: options.lenient,
            encoding: options.encoding.clone().unwrap_or_else(|| "utf-8".to_owned()),
            decimal: options.decimal,
            thousands: options.thousands,
            points: options.points.clone(),
            dates: options.dates,
        }
    }

    /// What the values of fields mean.
    pub fn of_values(&self) -> CsvOptions {
        let Self { decimal, thousands, points, dates, null, trim: lenient, .. } = self.clone();
        CsvOptions { decimal, thousands, points, dates, null, lenient, ..CsvOptions::default() }
    }

    /// The options of another file that is written alike, beside those that the job gives. How its fields stand is found out anew
    /// where the rules allow it; what its values mean is not.
    fn options(&self, given: &CsvOptions, rules: Rules) -> CsvOptions {
        if !rules.finds_out() {
            let null = self.null.iter().filter(|text| !text.is_empty()).cloned().collect();
            return CsvOptions { delimiter: Some(self.delimiter), header: self.header, null, ..CsvOptions::default() };
        }
        let points = self.points.clone();
        CsvOptions { decimal: self.decimal, thousands: self.thousands, points, dates: self.dates, ..given.clone() }
    }
}

/// How the tables were read that a job's planned rows come from. Tables that nothing reads are absent.
pub fn tables(job: &Job, planned: &Dataset) -> Vec<TableReading> {
    let one = |name: &str, format: Format, csv: Option<&CsvOptions>, columns: &[ColumnSpec]| TableReading {
        name: name.to_owned(),
        reading: match job.tables.iter().find(|table| table.name == name) {
            // Whatever the job would have: this is how it was.
            Some(_) if csv.is_some_and(|csv| !csv.lenient) => Rules::FIRST,
            table => table.map_or(Rules::NEWEST, |table| table.rules),
        },
        format,
        csv: csv.map(TextReading::of),
        columns: columns.to_vec(),
    };
    match &planned.source {
        Source::Query(tables) => {
            tables.iter().map(|table| one(&table.name, table.format_of_files(), table.csv.as_ref(), &table.columns)).collect()
        }
        source => vec![one(&planned.table, source.format().unwrap_or(Format::Parquet), source.text(), &planned.table_columns)],
    }
}

/// What is said where a query works on text as the first rules read it, and not on what the newer ones make of it.
pub(crate) const BY_FIRST_RULES: &str = "the query only works on its tables as version 0.1 read them, where one `NA` makes a column of numbers \
    text, and so they are read; see `sheaf data schema` for what the columns are now, and take out of the query what made up for it";

/// The same tables by the first rules, so that queries that were written for them go on working; `None` where there is no text
/// that newer ones may read otherwise.
pub(crate) fn by_first_rules(tables: &[Table]) -> Option<Vec<Table>> {
    let format = |table: &Table| table.format.or_else(|| Format::of_file(&table.path));
    let is_text = |table: &Table| table.sql.is_none() && format(table).is_none_or(|format| format == Format::Csv);
    let first = |table: &Table| match is_text(table) {
        true => Table { rules: Rules::FIRST, ..table.clone() },
        false => table.clone(),
    };
    tables.iter().any(|table| is_text(table) && table.rules.finds_out()).then(|| tables.iter().map(first).collect())
}

/// A model's job whose tables know how training read them: other files that take their places are read alike.
#[must_use]
pub fn remembered(mut job: Job, read: &[TableReading]) -> Job {
    for table in &mut job.tables {
        if let Some(reading) = read.iter().find(|reading| reading.name == table.name) {
            remember(table, reading);
        }
    }
    job
}

fn remember(table: &mut Table, reading: &TableReading) {
    table.rules = reading.reading;
    table.types = reading.columns.iter().map(|c| (c.name.clone(), c.kind.clone())).collect::<BTreeMap<_, _>>();
    if let Some(text) = &reading.csv {
        table.csv = text.options(&table.csv, reading.reading);
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn documents_without_rules_are_of_the_first_version() {
        let old: Table = serde_json::from_str(r#"{"name": "t", "path": "/t.csv"}"#).unwrap();
        assert_eq!((old.rules, old.types.len()), (Rules::FIRST, 0));
        // What is written stays readable to programs that know no rules.
        let text = serde_json::to_string(&Table { rules: Rules::FIRST, ..Table::at("t", "/t.csv") }).unwrap();
        assert!(!text.contains("rules") && !text.contains("types"), "{text}");
    }

    #[test]
    fn options_come_back_from_what_they_came_to() {
        let plain = CsvOptions { delimiter: Some(','), ..CsvOptions::default() };
        let all = [
            plain.clone(),
            CsvOptions { delimiter: Some(';'), header: false, null: vec!["NA".into()], ..CsvOptions::default() },
            CsvOptions { delimiter: Some('\t'), ..CsvOptions::default() },
        ];
        for options in all {
            assert_eq!(TextReading::of(&options).options(&plain, Rules::FIRST), options);
        }
        let found = CsvOptions { delimiter: Some(';'), decimal: Some(','), lenient: true, ..CsvOptions::default() };
        let given = CsvOptions { null: vec!["x".into()], ..CsvOptions::default() };
        let again = TextReading::of(&found).options(&given, Rules::NEWEST);
        assert_eq!(again, CsvOptions { decimal: Some(','), ..given });
    }
}
