//! Worksheet cells: stores those that have a value as strings, and turns them into record batches.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayBuilder, ArrayRef, RecordBatch, StringBuilder};
use arrow::datatypes::Schema;
use calamine::{Data, ExcelDateTime};

use super::ranges::CellRange;
use super::{limit_error, read_error};
use crate::columns::batches::new_batch;
use crate::formats::{BatchIterator, WARNINGS_KEY, batch_rows, untyped_field};
use crate::{text, types};

/// The number of columns in a sheet.
const SHEET_COLUMNS: u32 = 1 << 14;
/// The most memory that the cells of a sheet may take.
const MAX_SHEET_BYTES: u64 = 512 << 20;
/// The number of data rows that show whether a column holds text.
const HEADER_CHECK_ROWS: usize = 20;
/// The serial number of the first day after the year 9999.
const END_OF_DATES: f64 = 2_958_466.0;

/// A cell that is not empty. Positions count from 0.
struct SheetCell {
    row: u32,
    column: u16,
    /// Whether the cell is text in the workbook too.
    is_text: bool,
    /// Whether the cell is a date or a timestamp, and not only a time of day.
    is_date: bool,
    /// The position of the value in [`SheetCells::values`]. It is empty for an error such as `#DIV/0!`.
    value: Range<u32>,
}

/// The cells of one sheet.
pub(super) struct SheetCells {
    range: CellRange,
    /// The number of rows that are ignored at the top of the range.
    skip: u32,
    /// The totals rows of the sheet's tables.
    excluded: Vec<CellRange>,
    pub(super) warnings: Vec<String>,
    cells: Vec<SheetCell>,
    values: String,
}

impl SheetCells {
    pub(super) fn new(range: CellRange, skip: u32, excluded: Vec<CellRange>) -> Self {
        Self { range, skip, excluded, warnings: Vec::new(), cells: Vec::new(), values: String::new() }
    }

    pub(super) fn includes(&self, position: (u32, u32)) -> bool {
        self.range.contains(position)
            && position.0 - self.range.start.0 >= self.skip
            && !self.excluded.iter().any(|range| range.contains(position))
    }

    pub(super) fn push(&mut self, (row, column): (u32, u32), value: &Data) -> Result<(), String> {
        let Some(formatted) = format_value(value).filter(|_| self.includes((row, column))) else { return Ok(()) };
        if column >= SHEET_COLUMNS {
            return Err(read_error("a cell is outside the sheet"));
        }
        let (start, end) = (self.values.len(), self.values.len() + formatted.len());
        if (end + size_of_val(self.cells.as_slice())) as u64 > MAX_SHEET_BYTES {
            return Err(limit_error("the content of the sheet", MAX_SHEET_BYTES));
        }
        self.values.push_str(&formatted);
        let is_text = matches!(value, Data::String(_));
        let is_date =
            matches!(value, Data::DateTime(time) if !time.is_duration() && (1.0..END_OF_DATES).contains(&time.as_f64()));
        self.cells.push(SheetCell { row, column: column as u16, is_text, is_date, value: start as u32..end as u32 });
        Ok(())
    }

    /// Returns the table, without empty rows and columns. It has at least one batch.
    pub(super) fn into_batches(mut self, has_header: bool, projection: Option<&Schema>) -> Result<BatchIterator, String> {
        self.cells.sort_unstable_by_key(|cell| (cell.row, cell.column));
        if self.cells.windows(2).any(|pair| (pair[0].row, pair[0].column) == (pair[1].row, pair[1].column)) {
            return Err(read_error("two cells have the same position"));
        }
        let header_cells = self.count_cells(0, usize::from(has_header));
        let mut columns = self.name_columns(&self.cells[..header_cells])?;
        if has_header {
            let warnings = self.check_header(&self.cells[..header_cells], &columns);
            self.warnings.extend(warnings);
        }
        self.clear_zero_dates(header_cells, &columns);
        if let Some(selected) = projection.map(types::index_by_name) {
            columns.retain(|(_, name)| selected.contains_key(name.as_str()));
        }
        let mut next = Some(header_cells);
        Ok(Box::new(std::iter::from_fn(move || {
            let start = next?;
            let end = start + self.count_cells(start, batch_rows(columns.len()));
            next = (end < self.cells.len()).then_some(end);
            Some(self.build_batch(&self.cells[start..end], &columns))
        })))
    }

    /// Makes the zeros in columns of dates null. A formula that refers to an empty cell gives 0, which is no date.
    fn clear_zero_dates(&mut self, header_cells: usize, columns: &[(u16, String)]) {
        let width = columns.last().map_or(0, |(position, _)| usize::from(*position) + 1);
        let mut has_dates = vec![false; width];
        let mut has_numbers = vec![false; width];
        let mut zeros = vec![Vec::new(); width];
        for (index, cell) in self.cells.iter().enumerate().skip(header_cells).filter(|(_, cell)| !cell.is_text) {
            let column = usize::from(cell.column);
            match self.value(cell) {
                _ if cell.is_date => has_dates[column] = true,
                "0" | "00:00:00" if !has_numbers[column] => zeros[column].push(index),
                value => has_numbers[column] |= !value.is_empty(),
            }
        }

        for (position, name) in columns {
            let column = usize::from(*position);
            let Some(first) = zeros[column].first().filter(|_| has_dates[column] && !has_numbers[column]) else { continue };
            self.warnings.push(format!(
                "the date column `{name}` holds 0 in row {}, as a formula does that refers to an empty cell; such cells are read \
                 as null",
                u64::from(self.cells[*first].row) + 1
            ));
            zeros[column].iter().for_each(|index| self.cells[*index].value = 0..0);
        }
    }

    /// Returns the number of cells in the next `rows` rows, from the cell at `start` on.
    fn count_cells(&self, start: usize, rows: usize) -> usize {
        self.cells[start..].chunk_by(|a, b| a.row == b.row).take(rows).map(<[SheetCell]>::len).sum()
    }

    fn value(&self, cell: &SheetCell) -> &str {
        &self.values[cell.value.start as usize..cell.value.end as usize]
    }

    /// Returns the position and a unique name for each column that has a cell, in order.
    fn name_columns(&self, header: &[SheetCell]) -> Result<Vec<(u16, String)>, String> {
        let mut positions = BTreeSet::new();
        positions.extend(self.cells.iter().map(|cell| cell.column));
        if let ([title], 3..) = (header, positions.len()) {
            return Err(format!(
                "row {} names only one of {} columns; if the header is further down, set `skip: ROWS` under `excel`, or --skip ROWS",
                u64::from(title.row) + 1,
                positions.len()
            ));
        }
        let mut names = vec![String::new(); positions.last().map_or(0, |last: &u16| usize::from(*last) + 1)];
        header.iter().for_each(|cell| names[usize::from(cell.column)] = self.value(cell).trim().to_owned());
        let names = text::make_unique(&names, /* lenient */ true)?;
        Ok((0_u16..).zip(names).filter(|(position, _)| positions.contains(position)).collect())
    }

    /// Returns the warnings about a header: it has numbers, a later row looks more like one, or names were replaced.
    fn check_header(&self, header: &[SheetCell], columns: &[(u16, String)]) -> Vec<String> {
        let written_name = |(position, _): &(u16, String)| match header.binary_search_by_key(position, |cell| cell.column) {
            Ok(index) => self.value(&header[index]).trim().to_owned(),
            Err(_) => String::new(),
        };
        let written: Vec<String> = columns.iter().map(written_name).collect();
        let names: Vec<String> = columns.iter().map(|(_, name)| name.clone()).collect();
        let later_header = self.find_later_header(columns.len()).map(|cell| {
            format!(
                "row {} was read as data, but looks like the header; if it is, set `skip: {}` under `excel`, or --skip {1}",
                u64::from(cell.row) + 1,
                cell.row - self.range.start.0
            )
        });
        let warnings = text::missing_header_warning(&written, "excel").into_iter().chain(later_header);
        warnings.chain(text::describe_renames(&written, &names)).collect()
    }

    /// Returns the first cell of a row that looks like the header below a preamble. The sheet has `width` columns.
    fn find_later_header(&self, width: usize) -> Option<&SheetCell> {
        let rows: Vec<&[SheetCell]> = self.cells.chunk_by(|a, b| a.row == b.row).take(2 * HEADER_CHECK_ROWS).collect();
        let is_header = |index: &usize| {
            let row = rows[*index];
            // Text directly above a column of numbers or dates is a name, unless it marks a missing value.
            let mut has_text = BTreeMap::new();
            let later = rows[index + 1..].iter().take(HEADER_CHECK_ROWS).copied().flatten();
            later.for_each(|cell| *has_text.entry(cell.column).or_insert(false) |= cell.is_text);
            let has_name = row
                .iter()
                .any(|cell| has_text.get(&cell.column) == Some(&false) && !["NA", "N/A", "n/a", "-"].contains(&self.value(cell)));
            let follows_gap = row[0].row > rows[index - 1][0].row + 1;
            let is_wider = rows[..*index].iter().all(|above| above.len() < row.len());
            let stands_out = if has_name { *index == 1 || follows_gap || is_wider } else { follows_gap && is_wider };
            stands_out && row.iter().all(|cell| cell.is_text) && 2 * row.len() > width
        };
        // A line of the preamble may look like a header too, but the table is wider.
        let index = (1..rows.len().min(HEADER_CHECK_ROWS)).rev().filter(is_header).max_by_key(|index| rows[*index].len())?;
        rows[index].first()
    }

    fn build_batch(&self, cells: &[SheetCell], columns: &[(u16, String)]) -> Result<RecordBatch, String> {
        // The values of each column, and whether all of them are text.
        let mut builders: Vec<(StringBuilder, bool)> =
            columns.iter().map(|_| (StringBuilder::with_capacity(0, 0), true)).collect();
        let mut rows = 0;
        for row in cells.chunk_by(|a, b| a.row == b.row) {
            for cell in row.iter().filter(|cell| !cell.value.is_empty()) {
                let Ok(index) = columns.binary_search_by_key(&cell.column, |(position, _)| *position) else { continue };
                let (values, is_text) = &mut builders[index];
                values.append_nulls(rows - values.len());
                values.append_value(self.value(cell));
                *is_text &= cell.is_text;
            }
            rows += 1;
        }
        let (mut fields, mut arrays) = (Vec::new(), Vec::<ArrayRef>::new());
        for ((_, name), (mut values, is_text)) in columns.iter().zip(builders) {
            values.append_nulls(rows - values.len());
            fields.push(untyped_field(name, is_text));
            arrays.push(Arc::new(values.finish()));
        }
        let warnings = (!self.warnings.is_empty()).then(|| (WARNINGS_KEY.to_owned(), self.warnings.join("\0")));
        let metadata: HashMap<String, String> = warnings.into_iter().collect();
        new_batch(&Arc::new(Schema::new_with_metadata(fields, metadata)), arrays, rows).map_err(read_error)
    }
}

/// Returns a cell's value as type inference expects it, an empty string for an error, or `None` for an empty cell.
fn format_value(value: &Data) -> Option<String> {
    match value {
        Data::Empty => None,
        Data::Error(_) => Some(String::new()),
        Data::String(text) | Data::DateTimeIso(text) | Data::DurationIso(text) => (!text.is_empty()).then(|| text.clone()),
        Data::Bool(value) => Some(value.to_string()),
        Data::Int(value) => Some(value.to_string()),
        Data::Float(value) => Some(format_number(*value)),
        Data::DateTime(value) => Some(format_time(value)),
    }
}

/// Formats a number without loss. Excel stores integers as floats too, so those that are exact get no fraction.
fn format_number(value: f64) -> String {
    if value.abs() <= (1_u64 << 53) as f64 && value.fract() == 0.0 { (value as i64).to_string() } else { format!("{value:?}") }
}

/// Formats a date, a timestamp, a time of day or a duration, to the millisecond.
fn format_time(value: &ExcelDateTime) -> String {
    let days = value.as_f64();
    let format_clock = |milliseconds: u64| {
        let (seconds, fraction) = (milliseconds / 1000, milliseconds % 1000);
        let clock = format!("{:02}:{:02}:{:02}", seconds / 3600, seconds / 60 % 60, seconds % 60);
        if fraction == 0 { clock } else { format!("{clock}.{fraction:03}") }
    };
    if value.is_duration() || (0.0..1.0).contains(&days) {
        let sign = if days < 0.0 { "-" } else { "" };
        return format!("{sign}{}", format_clock((days.abs() * 86_400_000.0).round() as u64));
    }
    // Excel cannot display such a number as a date, and calamine would clamp it.
    if !(1.0..END_OF_DATES).contains(&days) {
        return format_number(days);
    }
    let (year, month, day, hour, minute, second, fraction) = value.to_ymd_hms_milli();
    match ((u64::from(hour) * 60 + u64::from(minute)) * 60 + u64::from(second)) * 1000 + u64::from(fraction) {
        0 => format!("{year}-{month:02}-{day:02}"),
        milliseconds => format!("{year}-{month:02}-{day:02} {}", format_clock(milliseconds)),
    }
}
