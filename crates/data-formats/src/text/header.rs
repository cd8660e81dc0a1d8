//! Header parsing: reads the column names from the first record of a CSV file, and replaces empty and duplicate names with
//! unique ones. Workbooks share the renaming and the warnings.

use std::collections::{HashMap, HashSet};

use arrow::error::ArrowError;
use serde::{Deserialize, Serialize};
use sheaf_table_spec::CsvOptions;

use super::decode::HEAD_BYTES;
use super::{MAX_COLUMNS, dialect, parse_error_message};

/// The maximum number of renamed columns that get a warning of their own.
const MAX_RENAME_WARNINGS: usize = 10;

/// The header of a file.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct ParsedHeader {
    pub(super) names: Vec<String>,
    pub(super) warnings: Vec<String>,
    /// Whether any name contains a line break.
    pub(super) multiline: bool,
}

/// Reads the header from the first bytes of a file, of which there are at most [`HEAD_BYTES`].
pub(super) fn read_header(head: &[u8], options: &CsvOptions) -> Result<ParsedHeader, String> {
    let delimiter = options.delimiter.map_or(b',', |delimiter| delimiter as u8);
    let record = read_first_record(head, options, delimiter)?;
    let multiline = options.header && record.as_slice().contains('\n');
    let raw_names: Vec<String> = match options.header {
        true => record.iter().map(|name| name.trim().to_owned()).collect(),
        false => (1..=record.len()).map(|number| format!("column_{number}")).collect(),
    };
    if raw_names.is_empty() {
        return Err("the file is empty".to_owned());
    }
    let unnamed_count = raw_names.iter().filter(|name| name.is_empty()).count();
    // If half the names are empty, the line is probably a title, unless a data row follows it.
    if unnamed_count > 1
        && 2 * unnamed_count >= raw_names.len()
        && !(options.lenient && dialect::second_record_is_data(head, options, delimiter))
    {
        let first_unnamed = raw_names.iter().position(String::is_empty).map_or(1, |index| index + 1);
        return Err(format!(
            "column {first_unnamed} has no name; if the header is further down, set `skip: LINES` under `csv`, or --skip LINES"
        ));
    }
    let mut warnings: Vec<String> =
        (options.header && options.lenient).then(|| missing_header_warning(&raw_names, "csv")).flatten().into_iter().collect();
    if let ([name], true) = (&raw_names[..], options.lenient) {
        warnings.extend(dialect::single_column_warning(head, head.len() == HEAD_BYTES, options, name));
    }
    if are_valid_names(&raw_names) {
        return Ok(ParsedHeader { names: raw_names, warnings, multiline });
    }
    let names = make_unique(&raw_names, options.lenient)?;
    warnings.extend(describe_renames(&raw_names, &names));
    Ok(ParsedHeader { names, warnings, multiline })
}

/// Reads the first record. Rejects one with too many fields, and a header that does not end within `head`.
fn read_first_record(head: &[u8], options: &CsvOptions, delimiter: u8) -> Result<csv::StringRecord, String> {
    let mut record = csv::ByteRecord::new();
    let mut is_truncated = false;
    if let Some(lines) = dialect::split_plain_records(head, options).filter(|_| head.len() < HEAD_BYTES) {
        record.extend(lines.take(1).flat_map(|line| line.split(|byte| *byte == delimiter)));
    } else {
        let mut reader = dialect::flexible_reader(head, options, delimiter);
        reader.read_byte_record(&mut record).map_err(|error| format!("not readable as delimited text: {error}"))?;
        is_truncated = reader.position().byte() >= HEAD_BYTES as u64;
    }
    // In a table of several columns, blank lines may precede the header.
    if dialect::is_blank_record(&record, delimiter)
        && let Some(first) = dialect::read_records(head, options, delimiter).next().filter(|first| first.len() > 1)
    {
        record = first;
    }
    let remedy = "check the delimiter, the quotes and the line endings, or split the table";
    if record.len() > MAX_COLUMNS {
        return Err(format!("the first line has more than {MAX_COLUMNS} columns, which is the limit; {remedy}"));
    }
    if options.header && is_truncated {
        return Err(format!("the header is longer than {} MiB, which is the limit; {remedy}", HEAD_BYTES >> 20));
    }
    csv::StringRecord::from_byte_record(record).map_err(|error| {
        let cause = format!("Encountered UTF-8 error while reading CSV file: {} at line 1", error.utf8_error());
        parse_error_message(&ArrowError::CsvError(cause))
    })
}

/// Returns whether no name is empty or repeated.
fn are_valid_names(names: &[String]) -> bool {
    let mut distinct_names = HashSet::with_capacity(names.len());
    names.iter().all(|name| !name.is_empty() && distinct_names.insert(name))
}

/// Replaces an empty name by `column_N` and a repeated one by `NAME_N`, with the lowest `N` that gives an unused name.
/// Unless `lenient` is set, such names are errors.
pub(crate) fn make_unique(raw_names: &[String], lenient: bool) -> Result<Vec<String>, String> {
    let mut used_names: HashSet<String> = raw_names.iter().cloned().collect();
    // The next suffix to try for each name that has occurred. No suffix is tried twice, which keeps the time linear.
    let mut suffixes: HashMap<&str, usize> = HashMap::new();
    let mut names = Vec::with_capacity(raw_names.len());
    for (number, name) in (1_usize..).zip(raw_names) {
        let is_repeated = suffixes.contains_key(name.as_str());
        let suffix = suffixes.entry(name).or_insert(if name.is_empty() { 1 } else { 2 });
        let stem = match name.as_str() {
            "" if !lenient => return Err(format!("column {number} has no name")),
            "" => {
                *suffix = number.max(*suffix);
                "column"
            }
            _ if !is_repeated => {
                names.push(name.clone());
                continue;
            }
            _ if !lenient => return Err(format!("duplicate column name `{name}` in the header")),
            _ => name.as_str(),
        };
        names.push(loop {
            let candidate = format!("{stem}_{suffix}");
            *suffix += 1;
            if used_names.insert(candidate.clone()) {
                break candidate;
            }
        });
    }
    Ok(names)
}

/// Returns a warning for each of the first renamed columns, and one for all the others.
pub(crate) fn describe_renames(raw_names: &[String], names: &[String]) -> Vec<String> {
    let mut renamed = (1_usize..).zip(raw_names.iter().zip(names)).filter(|(_, (old, new))| old != new);
    let describe = |(number, (old, new)): (usize, (&String, &String))| match old.is_empty() {
        true => format!("column {number} has no name and was named `{new}`"),
        false => format!("duplicate column name `{old}`: the column at position {number} was renamed to `{new}`"),
    };
    let mut warnings: Vec<String> = renamed.by_ref().take(MAX_RENAME_WARNINGS).map(describe).collect();
    let remaining_count = renamed.count();
    if remaining_count > 0 {
        warnings.push(format!("{remaining_count} more columns with empty or duplicate names were renamed in the same way"));
    }
    warnings
}

/// Returns a warning if a file seems to start with a data row, not a header: most names are numbers other than years.
/// `section` is the key of the format's options.
pub(crate) fn missing_header_warning(names: &[String], section: &str) -> Option<String> {
    let is_number = |name: &&String| name.parse::<f64>().is_ok_and(f64::is_finite);
    let numbers: Vec<&String> = names.iter().filter(is_number).collect();
    let example = numbers.iter().find(|name| name.contains(['.', '-']))?;
    let warning = format!("the first line was read as the header, but it contains the number `{example}`");
    (2 * numbers.len() > names.len())
        .then(|| format!("{warning}; if it is a data row, set `header: false` under `{section}`, or --no-header"))
}
