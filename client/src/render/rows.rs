//! Query result tables, with one line per row, truncated to the terminal width.
//!
//! Numbers and timestamps are never truncated. Columns that do not fit are listed below the table. Control characters
//! are escaped, so that data cannot move the cursor.

use sheaf_model_report::table::ColumnAlign;

use super::escape::escape_value;
use super::{OutputStyle, tables, wrap};
use crate::row_output::FormattedTable;

/// Maximum width of a string column.
const MAX_WIDTH: usize = 60;

/// Minimum width to which columns shrink before the last columns are omitted.
const MIN_WIDTH: usize = 8;

/// Number of spaces between two cells.
const CELL_GAP: usize = 3;

/// The placeholder for a null. A string with the same content is shown in quotes.
const NULL: &str = "NULL";

/// Renders the rows below their column names. The output ends with a newline.
pub fn rows_table(table: &FormattedTable, style: &OutputStyle) -> String {
    if table.columns.is_empty() {
        return String::new();
    }
    let formatted_rows: Vec<Vec<String>> =
        table.rows.iter().map(|row| row.iter().map(|cell| format_cell(cell.as_deref())).collect()).collect();
    let names: Vec<String> = table.columns.iter().map(|column| escape_value(&column.name).into_owned()).collect();
    // The table has one space before the first column and one after the last. `fit_columns` also counts a gap after the
    // last column, which is not printed.
    let widths = fit_columns(natural_widths(table, &names, &formatted_rows), style.width.saturating_sub(2) + CELL_GAP);
    let align = |numeric| if numeric { ColumnAlign::Right } else { ColumnAlign::NoWrap };
    let headers: Vec<(String, ColumnAlign)> = names
        .iter()
        .zip(&widths)
        .zip(&table.columns)
        .map(|((name, width), c)| (truncate(name, *width), align(c.numeric)))
        .collect();
    let headers: Vec<(&str, ColumnAlign)> = headers.iter().map(|(name, align)| (name.as_str(), *align)).collect();
    let truncate_row = |row: &Vec<String>| row.iter().zip(&widths).map(|(text, width)| truncate(text, *width)).collect();
    let mut text = tables::table(style, &headers, &formatted_rows.iter().map(truncate_row).collect::<Vec<_>>());
    if widths.len() < names.len() {
        let omitted_note = format!("columns that do not fit: {}", names[widths.len()..].join(", "));
        text.push_str(&format!("{}\n", wrap(&omitted_note, style.width, 2)));
    }
    text
}

/// The preferred and minimum width of a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ColumnWidth {
    preferred: usize,
    minimum: usize,
}

/// Returns the preferred and minimum width of each column. Columns marked `no_truncation` always fit their widest
/// value.
fn natural_widths(table: &FormattedTable, names: &[String], formatted_rows: &[Vec<String>]) -> Vec<ColumnWidth> {
    let column = |(index, column): (usize, &crate::row_output::ColumnHeader)| {
        let value_width = formatted_rows.iter().map(|row| char_count(&row[index])).max().unwrap_or(0);
        let name_width = char_count(&names[index]);
        match column.no_truncation {
            true => ColumnWidth {
                preferred: value_width.max(name_width.min(MAX_WIDTH)),
                minimum: value_width.max(name_width.min(MIN_WIDTH)),
            },
            false => {
                let preferred = value_width.max(name_width).min(MAX_WIDTH);
                ColumnWidth { preferred, minimum: preferred.min(MIN_WIDTH) }
            }
        }
    };
    table.columns.iter().enumerate().map(column).collect()
}

/// Returns the widths of as many leading columns as fit in `available_width`, counting a gap after each. The widest
/// columns shrink first.
fn fit_columns(mut columns: Vec<ColumnWidth>, available_width: usize) -> Vec<usize> {
    let min_total_width = |columns: &[ColumnWidth]| columns.iter().map(|column| column.minimum + CELL_GAP).sum::<usize>();
    while columns.len() > 1 && min_total_width(&columns) > available_width {
        columns.pop();
    }
    while columns.iter().map(|column| column.preferred + CELL_GAP).sum::<usize>() > available_width {
        let widest = columns.iter_mut().filter(|column| column.preferred > column.minimum).max_by_key(|column| column.preferred);
        let Some(widest) = widest else { break };
        widest.preferred -= 1;
    }
    columns.into_iter().map(|column| column.preferred).collect()
}

/// Escapes a value for display. A null is shown as `NULL`, and the string "NULL" is quoted to distinguish it.
fn format_cell(cell: Option<&str>) -> String {
    match cell {
        None => NULL.to_owned(),
        Some(NULL) => format!("\"{NULL}\""),
        Some(text) => escape_value(text).into_owned(),
    }
}

fn char_count(text: &str) -> usize {
    text.chars().count()
}

fn truncate(text: &str, width: usize) -> String {
    if char_count(text) <= width {
        return text.to_owned();
    }
    text.chars().take(width.saturating_sub(1)).chain(['…']).collect()
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::row_output::{ColumnHeader, samples};

    fn assert_golden_and_fits(text: &str, golden_file: &str, width: usize) {
        crate::golden::assert_golden(text, golden_file);
        assert!(text.lines().all(|line| line.chars().count() <= width), "wider than {width}");
    }

    fn sample_table() -> FormattedTable {
        let rows = samples::rows();
        let mut cells = FormattedTable::new(&rows.schema());
        cells.append_batch(&rows).unwrap();
        cells
    }

    #[test]
    fn rows_at_three_widths() {
        assert_golden_and_fits(&rows_table(&sample_table(), &OutputStyle::terminal(160)), "render/rows/all_160.txt", 160);
        assert_golden_and_fits(&rows_table(&sample_table(), &OutputStyle::terminal(100)), "render/rows/all_100.txt", 100);
        assert_golden_and_fits(&rows_table(&sample_table(), &OutputStyle::plain(50)), "render/rows/all_50.txt", 50);
    }

    #[test]
    fn long_strings_are_truncated_but_numbers_are_not() {
        let column_header =
            |name: &str| ColumnHeader { name: name.into(), numeric: name != "text", no_truncation: name != "text" };
        let columns = ["text", "a_long_name_of_a_number"].map(column_header);
        let rows = vec![vec![Some("x".repeat(200)), Some("123456789012345678".to_owned())]];
        let text = rows_table(&FormattedTable { columns: columns.into(), rows }, &OutputStyle::plain(40));
        let expected = concat!(
            " text                a_long_name_of_a_…\n",
            "----------------------------------------\n",
            " xxxxxxxxxxxxxxxx…   123456789012345678\n",
        );
        assert_eq!(text, expected, "\n{text}");
        assert!(text.lines().all(|line| line.chars().count() <= 40), "wider than 40");
    }

    #[test]
    fn control_characters_are_escaped() {
        let columns = vec![ColumnHeader { name: "a\u{1b}[2J".into(), numeric: false, no_truncation: false }];
        let rows = vec![vec![Some("\u{1b}]0;t\u{7}\r\nb\tc\u{202e}".to_owned())], vec![Some(String::new())], vec![None]];
        let text = rows_table(&FormattedTable { columns, rows }, &OutputStyle::terminal(80));
        assert!(text.contains("\\u{1b}]0;t\\u{7}\\r\\nb\\tc\\u{202e}") && text.contains(" NULL"), "{text}");
        assert!(text.chars().all(|c| c == '\n' || !c.is_control()), "{text:?}");
    }

    #[test]
    fn empty_result_still_has_a_header() {
        let text = rows_table(&FormattedTable { rows: Vec::new(), ..sample_table() }, &OutputStyle::plain(100));
        assert!(text.starts_with(" id   x   price   flag"), "{text}");
        assert_eq!(rows_table(&FormattedTable::default(), &OutputStyle::plain(80)), "");
    }
}
