//! Data quality check results, with example rows below each failed check.
//!
//! Reads these optional keys: `checks [{name, passed, severity, violations, rows, message, examples {columns, rows}}]`.

use serde_json::{Value, json};
use sheaf_dataflow::checks::CheckOutcome;
use sheaf_job::CheckSeverity;
use sheaf_records::job_result::JobResult;

use super::report::section;
use super::tables::{self, ColumnAlign};
use super::value::shown;
use super::{OutputStyle, StatusMark, format, wrap};

/// Maximum width of a value in an example row, in characters.
const MAX_VALUE_WIDTH: usize = 24;

/// Renders the `checks` section, with one line per check.
pub(super) fn checks_section(result: &JobResult, look: &OutputStyle) -> Option<String> {
    section(
        look,
        "checks",
        result.checks.iter().flatten().map(|check| status_line(check, look) + &example_rows(check, look)).collect(),
    )
}

fn status_line(check: &CheckOutcome, look: &OutputStyle) -> String {
    let mark = match (check.passed, check.severity) {
        (true, _) => StatusMark::Pass,
        (false, CheckSeverity::Warn) => StatusMark::Warn,
        (false, CheckSeverity::Fail) => StatusMark::Fail,
    };
    let (mut words, message, violations) = (check.name.clone(), &check.message, check.violations);
    if !message.is_empty() && !check.passed {
        words += &format!(": {message}");
    } else {
        let rows = format!("{} rows", format::count(check.rows));
        words += &if violations == 0 { format!("  ({rows})") } else { format!("  ({} of {rows})", format::count(violations)) };
    }
    format!("  {} {}\n", look.mark(mark), wrap(&words, look.width - 7, 4))
}

/// Renders example rows that violate a check, with as many columns as fit.
fn example_rows(check: &CheckOutcome, look: &OutputStyle) -> String {
    let Some(examples) = &check.examples else { return String::new() };
    let rows: Vec<Vec<String>> =
        examples.rows.iter().map(|row| row.iter().map(|value| format_cell(&json!(value))).collect()).collect();
    let names = &examples.columns;
    let letters = |text: &String| text.chars().count();
    let (mut room, mut columns) = (look.width.saturating_sub(8), Vec::new());
    for (at, name) in names.iter().enumerate() {
        let widest = rows.iter().filter_map(|row| row.get(at)).map(letters).max().unwrap_or(0).max(letters(name)) + 3;
        if widest > room {
            break;
        }
        room -= widest;
        columns.push(name.as_str());
    }
    if columns.is_empty() || rows.is_empty() {
        return String::new();
    }
    let left: Vec<Vec<String>> = rows
        .into_iter()
        .map(|mut row| {
            row.truncate(columns.len());
            row
        })
        .collect();
    let columns: Vec<(&str, ColumnAlign)> = columns.into_iter().map(|name| (name, ColumnAlign::NoWrap)).collect();
    tables::table(look, &columns, &left).lines().map(|line| format!("      {line}\n")).collect()
}

fn format_cell(value: &Value) -> String {
    match value {
        Value::Null => "null".to_owned(),
        Value::String(text) if text.chars().count() > MAX_VALUE_WIDTH => {
            text.chars().take(MAX_VALUE_WIDTH - 1).chain(['…']).collect()
        }
        other => shown(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::render::parse_result;

    #[test]
    fn violating_rows_are_shown_below_the_check() {
        let examples = json!({"columns": ["age", "id", "note"], "rows": [["-3", "17", null], ["-1", "204", "a".repeat(40)]]});
        let result = parse_result(json!({"checks": [
            {"name": "range(age)", "passed": false, "severity": "fail", "violations": 2, "rows": 900, "message": "`age` is not at least 0 in 2 of 900 rows", "examples": examples},
            {"name": "unique(id)", "passed": true, "severity": "fail", "violations": 0, "rows": 900, "message": "holds in 900 rows"}
        ]}));
        let text = checks_section(&result, &OutputStyle::plain(60)).unwrap_or_default();
        assert!(text.lines().all(|line| line.chars().count() <= 60), "{text}");
        let lines: Vec<&str> = text.lines().map(str::trim).collect();
        assert_eq!(lines[1], "FAIL range(age): `age` is not at least 0 in 2 of 900 rows", "{text}");
        assert!(lines[2].starts_with("age") && lines[2].contains("note") && lines[4].contains("null"), "{text}");
        assert!(lines[5].contains("204") && lines[5].ends_with('…'), "{text}");
        let narrow = checks_section(&result, &OutputStyle::plain(30)).unwrap_or_default();
        assert!(narrow.contains("id") && !narrow.contains("note"), "{narrow}");
    }
}
