//! Query result sets and their comparison.
//!
//! Rows are compared as multisets, or in order if the query specifies one. Floats must agree within a relative
//! tolerance of 1e-9. All other values, the column names and the column types must match exactly.

use std::cmp::Ordering;
use std::fmt::Write as _;
use std::fs::File;
use std::path::Path;

use arrow::array::{Array, AsArray as _, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Float64Type};
use arrow::util::display::{ArrayFormatter, FormatOptions};
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;

/// The relative tolerance for comparing floats.
pub const TOLERANCE: f64 = 1e-9;

/// The maximum number of differing rows in a report.
const MAX_REPORTED_ROWS: usize = 5;

/// The result of a query.
#[derive(Debug, Clone, PartialEq)]
pub struct ResultSet {
    /// The name and type of each column. All Arrow string types have the same type name.
    pub columns: Vec<(String, String)>,
    /// The rows, in the order in which they were returned.
    pub rows: Vec<Vec<ResultValue>>,
}

/// One value of a result set.
#[derive(Debug, Clone, PartialEq)]
pub enum ResultValue {
    /// SQL `NULL`.
    Null,
    /// A float.
    Float(f64),
    /// A value of any other type, formatted as a string.
    Text(String),
}

impl ResultValue {
    /// Returns a sort key under which all floats are equal.
    fn sort_key(&self) -> (u8, &str) {
        match self {
            ResultValue::Null => (0, ""),
            ResultValue::Float(_) => (1, ""),
            ResultValue::Text(text) => (2, text),
        }
    }

    fn matches(&self, other: &ResultValue) -> bool {
        match (self, other) {
            (ResultValue::Float(a), ResultValue::Float(b)) => approx_eq(*a, *b),
            _ => self == other,
        }
    }

    fn render(&self) -> String {
        match self {
            ResultValue::Null => "null".to_owned(),
            ResultValue::Float(value) => format!("{value:?}"),
            ResultValue::Text(text) => format!("{text:?}").trim_matches('"').to_owned(),
        }
    }
}

/// Returns whether two floats are equal within [`TOLERANCE`], which allows for different summation orders.
fn approx_eq(a: f64, b: f64) -> bool {
    a == b || (a.is_nan() && b.is_nan()) || (a - b).abs() <= TOLERANCE * a.abs().max(b.abs())
}

impl ResultSet {
    /// Converts record batches that share a schema.
    ///
    /// # Panics
    /// If there are no batches. Even an empty result needs one for its schema.
    pub fn from_batches(batches: &[RecordBatch]) -> Self {
        let schema = batches.first().expect("a result should have at least one batch").schema();
        let columns = schema.fields().iter().map(|f| (f.name().clone(), type_name(f.data_type()))).collect();
        let rows = batches.iter().flat_map(batch_to_rows).collect();
        Self { columns, rows }
    }

    /// Reads a result set from a Parquet file.
    pub fn read_parquet(path: &Path) -> Result<Self, String> {
        let read_error = |e: &dyn std::fmt::Display| format!("failed to read {}: {e}", path.display());
        let file = File::open(path).map_err(|e| read_error(&e))?;
        let builder = ParquetRecordBatchReaderBuilder::try_new(file).map_err(|e| read_error(&e))?;
        let empty = RecordBatch::new_empty(builder.schema().clone());
        let reader = builder.build().map_err(|e| read_error(&e))?;
        let mut batches = vec![empty];
        for batch in reader {
            batches.push(batch.map_err(|e| read_error(&e))?);
        }
        Ok(Self::from_batches(&batches))
    }

    /// Compares this expected result with the actual result `other`.
    ///
    /// # Errors
    /// Returns a description of the differences: the columns, or the row counts and the first differing rows.
    pub fn compare(&self, other: &ResultSet, ordered: bool) -> Result<(), String> {
        if self.columns != other.columns {
            return Err(format!("columns differ\n  expected {:?}\n  got      {:?}", self.columns, other.columns));
        }
        let mut differences = RowDifferences::default();
        if ordered {
            differences.compare_ordered(&self.rows, &other.rows);
        } else {
            differences.compare_unordered(sort_rows(&self.rows), sort_rows(&other.rows));
        }
        match differences.count {
            0 => Ok(()),
            _ => Err(differences.report(self, other)),
        }
    }
}

fn batch_to_rows(batch: &RecordBatch) -> Vec<Vec<ResultValue>> {
    let columns: Vec<Vec<ResultValue>> = batch.columns().iter().map(|column| array_to_values(column)).collect();
    (0..batch.num_rows()).map(|row| columns.iter().map(|cells| cells[row].clone()).collect()).collect()
}

fn array_to_values(column: &dyn Array) -> Vec<ResultValue> {
    let options = FormatOptions::new();
    if column.data_type().is_floating() {
        let floats = cast(column, &DataType::Float64).unwrap();
        return floats
            .as_primitive::<Float64Type>()
            .iter()
            .map(|value| value.map_or(ResultValue::Null, ResultValue::Float))
            .collect();
    }
    let formatter = ArrayFormatter::try_new(column, &options).unwrap();
    let cell = |row| if column.is_null(row) { ResultValue::Null } else { ResultValue::Text(formatter.value(row).to_string()) };
    (0..column.len()).map(cell).collect()
}

fn type_name(data_type: &DataType) -> String {
    match data_type {
        DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => "text".to_owned(),
        DataType::Dictionary(_, values) => type_name(values),
        other => other.to_string(),
    }
}

/// Sorts rows by their non-float values first and their floats last.
///
/// Matching rows of two results then have the same position, unless rows differ only in floats that are equal up to
/// rounding.
fn sort_rows(rows: &[Vec<ResultValue>]) -> Vec<&Vec<ResultValue>> {
    let mut rows: Vec<&Vec<ResultValue>> = rows.iter().collect();
    rows.sort_by(|a, b| compare_non_floats(a, b).then_with(|| compare_floats(a, b)));
    rows
}

fn compare_non_floats(a: &[ResultValue], b: &[ResultValue]) -> Ordering {
    a.iter().map(ResultValue::sort_key).cmp(b.iter().map(ResultValue::sort_key))
}

fn compare_floats(a: &[ResultValue], b: &[ResultValue]) -> Ordering {
    let compare_pair = |pair: (&ResultValue, &ResultValue)| match pair {
        // Zeros of both signs match, so they must not decide the order.
        (ResultValue::Float(a), ResultValue::Float(b)) => a.partial_cmp(b).unwrap_or_else(|| a.total_cmp(b)),
        _ => Ordering::Equal,
    };
    a.iter().zip(b).map(compare_pair).find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
}

fn rows_match(a: &[ResultValue], b: &[ResultValue]) -> bool {
    a.len() == b.len() && a.iter().zip(b).all(|(a, b)| a.matches(b))
}

/// Counts the differing rows and keeps descriptions of the first few.
#[derive(Debug, Default)]
struct RowDifferences {
    count: usize,
    lines: Vec<String>,
}

impl RowDifferences {
    fn add(&mut self, line: impl FnOnce() -> String) {
        self.count += 1;
        if self.count <= MAX_REPORTED_ROWS {
            self.lines.push(line());
        }
    }

    fn compare_ordered(&mut self, expected: &[Vec<ResultValue>], got: &[Vec<ResultValue>]) {
        for row in 0..expected.len().max(got.len()) {
            match (expected.get(row), got.get(row)) {
                (Some(a), Some(b)) if rows_match(a, b) => {}
                (Some(a), Some(b)) => self.add(|| format!("row {row}:\n{}", format_row_pair(a, b))),
                (Some(a), None) => self.add(|| format!("row {row} is missing: {}", format_row(a))),
                (None, Some(b)) => self.add(|| format!("row {row} is unexpected: {}", format_row(b))),
                (None, None) => {}
            }
        }
    }

    /// Compares two sorted lists of rows by merging them.
    fn compare_unordered(&mut self, expected: Vec<&Vec<ResultValue>>, got: Vec<&Vec<ResultValue>>) {
        let (mut expected, mut got) = (expected.into_iter().peekable(), got.into_iter().peekable());
        loop {
            let order = match (expected.peek(), got.peek()) {
                (Some(a), Some(b)) => compare_non_floats(a, b),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (None, None) => return,
            };
            let a = if order.is_le() { expected.next() } else { None };
            let b = if order.is_ge() { got.next() } else { None };
            match (a, b) {
                (Some(a), Some(b)) if rows_match(a, b) => {}
                (Some(a), Some(b)) => self.add(|| format!("floats differ:\n{}", format_row_pair(a, b))),
                (Some(a), None) => self.add(|| format!("missing: {}", format_row(a))),
                (None, Some(b)) => self.add(|| format!("unexpected: {}", format_row(b))),
                (None, None) => unreachable!("at least one side has a row left"),
            }
        }
    }

    fn report(&self, expected: &ResultSet, got: &ResultSet) -> String {
        let names: Vec<&str> = expected.columns.iter().map(|(name, _)| name.as_str()).collect();
        let (expected, got) = (expected.rows.len(), got.rows.len());
        let mut text =
            format!("{} rows differ; expected {expected} rows, got {got}\n  columns: {}", self.count, names.join(" | "));
        for line in &self.lines {
            let _ = write!(text, "\n  {line}");
        }
        if self.count > self.lines.len() {
            let _ = write!(text, "\n  … and {} more", self.count - self.lines.len());
        }
        text
    }
}

fn format_row(row: &[ResultValue]) -> String {
    row.iter().map(ResultValue::render).collect::<Vec<_>>().join(" | ")
}

/// Formats the expected row above the actual row, and marks each value that differs.
fn format_row_pair(a: &[ResultValue], b: &[ResultValue]) -> String {
    let mark = |(a, b): (&ResultValue, &ResultValue)| if a.matches(b) { b.render() } else { format!("»{}«", b.render()) };
    let marked: Vec<String> = a.iter().zip(b).map(mark).collect();
    format!("    expected {}\n    got      {}", format_row(a), marked.join(" | "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn result_set(rows: &[(Option<&str>, f64)]) -> ResultSet {
        let cell = |text: &Option<&str>| text.map_or(ResultValue::Null, |text| ResultValue::Text(text.to_owned()));
        let rows = rows.iter().map(|(text, float)| vec![cell(text), ResultValue::Float(*float)]).collect();
        ResultSet { columns: vec![("a".into(), "text".into()), ("x".into(), "Float64".into())], rows }
    }

    #[test]
    fn row_order_matters_only_for_ordered_comparison() {
        let (a, b) = (result_set(&[(Some("u"), 1.0), (None, 2.0)]), result_set(&[(None, 2.0), (Some("u"), 1.0)]));
        a.compare(&b, false).unwrap();
        assert!(a.compare(&b, true).unwrap_err().contains("2 rows differ"));
    }

    #[test]
    fn only_floats_are_compared_with_a_tolerance() {
        let a = result_set(&[(Some("u"), 1e10), (Some("v"), f64::NAN)]);
        a.compare(&result_set(&[(Some("u"), 1e10 + 1.0), (Some("v"), f64::NAN)]), true).unwrap();
        let text = a.compare(&result_set(&[(Some("u"), 1e10 + 100.0), (Some("v"), f64::NAN)]), false).unwrap_err();
        assert!(text.contains("1 rows differ") && text.contains("»10000000100.0«"), "{text}");
        let null = a.compare(&result_set(&[(None, 1e10), (Some("v"), f64::NAN)]), false).unwrap_err();
        assert!(null.contains("missing: u") && null.contains("unexpected: null"), "{null}");
    }

    #[test]
    fn duplicate_and_missing_rows_are_detected() {
        let (once, twice) = (result_set(&[(Some("u"), 1.0)]), result_set(&[(Some("u"), 1.0), (Some("u"), 1.0)]));
        for ordered in [false, true] {
            assert!(once.compare(&twice, ordered).unwrap_err().contains("unexpected"));
            assert!(twice.compare(&once, ordered).unwrap_err().contains("missing"));
        }
    }

    #[test]
    fn columns_are_compared_by_name_and_type() {
        let (a, mut b) = (result_set(&[]), result_set(&[]));
        b.columns[1].1 = "Int64".into();
        assert!(a.compare(&b, false).unwrap_err().contains("columns differ"));
    }
}
