//! The results that the TPC-H specification gives for scale factor 1, as a reference that is independent of both Sheaf
//! and DataFusion.
//!
//! Its numbers are rounded to two decimal places, and the part keys of query 11 are truncated.

use tpchgen::q_and_a::answers_sf1::answer;

use super::result_set::{ResultSet, ResultValue};

/// The absolute tolerance for non-integer numbers. The specification allows 100 for a sum (clause 2.1.3.5), but decimal
/// arithmetic is exact, so only rounding remains.
const ABSOLUTE_TOLERANCE: f64 = 0.05;

/// Compares the result of query `number` with the specification's, row by row in order.
///
/// # Errors
/// Returns a description of the first difference.
pub fn compare(number: usize, actual: &ResultSet) -> Result<(), String> {
    let text = i32::try_from(number).ok().and_then(answer).ok_or_else(|| format!("TPC-H has no query {number}"))?;
    let expected: Vec<Vec<&str>> = text.trim().lines().skip(1).map(split_fields).collect();
    let rows: Vec<Vec<String>> = actual.rows.iter().map(|row| row.iter().map(format_value).collect()).collect();
    if rows.len() != expected.len() {
        return Err(format!("expected {} rows, got {}", expected.len(), rows.len()));
    }
    let is_truncated = |a: &str, b: &str| number == 11 && b.starts_with(a);
    let differs = |(a, b): &(&Vec<&str>, &Vec<String>)| {
        a.len() != b.len() || !a.iter().zip(b.iter()).all(|(a, b)| values_match(a, b) || is_truncated(a, b))
    };
    match expected.iter().zip(&rows).find(differs) {
        Some((expected, actual)) => Err(format!("expected {}\n  got      {}", expected.join(" | "), actual.join(" | "))),
        None => Ok(()),
    }
}

fn split_fields(line: &str) -> Vec<&str> {
    line.split('|').map(str::trim).collect()
}

fn format_value(cell: &ResultValue) -> String {
    match cell {
        ResultValue::Null => String::new(),
        ResultValue::Float(value) => value.to_string(),
        ResultValue::Text(text) => text.trim().to_owned(),
    }
}

fn values_match(expected: &str, got: &str) -> bool {
    let near = |a: f64, b: f64| (a - b).abs() <= ABSOLUTE_TOLERANCE;
    let numbers = || Some(near(expected.parse().ok()?, got.parse().ok()?));
    expected == got || (expected.contains('.') && numbers().unwrap_or(false))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decimals_agree_to_rounding_and_everything_else_exactly() {
        let revenue = |value: &str| ResultSet { columns: Vec::new(), rows: vec![vec![ResultValue::Text(value.to_owned())]] };
        compare(6, &revenue("123141078.2283")).unwrap();
        assert!(compare(6, &revenue("123141078.3")).is_err());
        assert!(compare(23, &revenue("1")).unwrap_err().contains("no query 23"));
        let address = |name: &str| ResultSet { columns: Vec::new(), rows: vec![vec![ResultValue::Text(name.to_owned())]; 4] };
        assert!(compare(7, &address("FRANCE")).unwrap_err().contains("expected FRANCE | GERMANY"));
    }
}
