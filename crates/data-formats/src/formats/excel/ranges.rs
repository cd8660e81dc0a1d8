//! Cell ranges in A1 notation, and the tables that a workbook declares (ECMA-376, part 1, section 18.5).

use std::io::{Cursor, Read};

use bytes::Bytes;
use calamine::{Reader, Xlsx};

use super::read_error;

/// The number of bytes at the start of a table's part that are searched for its attributes.
const TABLE_HEAD_BYTES: u64 = 16 << 10;

/// A rectangle of cells. Its corners are included, and are (row, column) pairs that count from 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct CellRange {
    pub(super) start: (u32, u32),
    end: (u32, u32),
}

impl CellRange {
    pub(super) const SHEET: Self = Self { start: (0, 0), end: (u32::MAX, u32::MAX) };

    /// Parses a range such as `B3:F200`. Without a row number, as in `B3:F` or `B:F`, it extends to the edge of the sheet.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let parse_corner = |corner: &str, default_row: u32| {
            let corner = corner.trim().replace('$', "").to_ascii_uppercase();
            let digits = corner.trim_start_matches(|c: char| c.is_ascii_uppercase());
            let letters = Some(&corner[..corner.len() - digits.len()]).filter(|letters| (1..=3).contains(&letters.len()))?;
            let column = letters.bytes().fold(0, |column, letter| 26 * column + u32::from(letter - b'A') + 1) - 1;
            Some((if digits.is_empty() { default_row } else { digits.parse::<u32>().ok()?.checked_sub(1)? }, column))
        };
        let (first, last) = text.split_once(':')?;
        let (start, end) = (parse_corner(first, 0)?, parse_corner(last, u32::MAX)?);
        (start.0 <= end.0 && start.1 <= end.1).then_some(Self { start, end })
    }

    pub(super) fn contains(&self, (row, column): (u32, u32)) -> bool {
        (self.start.0..=self.end.0).contains(&row) && (self.start.1..=self.end.1).contains(&column)
    }

    /// Returns whether the range is a part of one column that is above a cell.
    pub(super) fn is_above(&self, (row, column): (u32, u32)) -> bool {
        (self.start.1, self.end.1) == (column, column) && self.end.0 < row
    }
}

/// A table that was made with Insert > Table.
pub(super) struct ExcelTable {
    pub(super) name: String,
    pub(super) sheet: String,
    /// The header, the data and the totals.
    pub(super) range: CellRange,
    pub(super) totals: Option<CellRange>,
}

/// Returns the tables of a workbook. calamine gives their positions only together with all cells of the sheet.
pub(super) fn read_tables(bytes: &Bytes, workbook: &mut Xlsx<Cursor<Bytes>>) -> Result<Vec<ExcelTable>, String> {
    let mut archive = zip::ZipArchive::new(Cursor::new(bytes.clone())).map_err(read_error)?;
    let mut heads = Vec::new();
    for index in 0..archive.len() {
        let entry = archive.by_index(index).map_err(read_error)?;
        if entry.name_raw().starts_with(b"xl/tables/") && entry.name_raw().ends_with(b".xml") {
            let mut head = Vec::new();
            entry.take(TABLE_HEAD_BYTES).read_to_end(&mut head).map_err(read_error)?;
            heads.push(String::from_utf8_lossy(&head).into_owned());
        }
    }
    if heads.is_empty() {
        return Ok(Vec::new());
    }
    workbook.load_tables().map_err(read_error)?;
    let sheets = workbook.sheet_names();
    let parse_table = |head: &String| {
        let (name, range) = (find_attribute(head, "displayName")?, CellRange::parse(find_attribute(head, "ref")?)?);
        let sheet = sheets.iter().find(|sheet| workbook.table_names_in_sheet(sheet).iter().any(|other| *other == name))?;
        let has_totals = find_attribute(head, "totalsRowCount").is_some_and(|count| count != "0");
        let totals = has_totals.then_some(CellRange { start: (range.end.0, range.start.1), end: range.end });
        Some(ExcelTable { name: name.to_owned(), sheet: sheet.clone(), range, totals })
    };
    Ok(heads.iter().filter_map(parse_table).collect())
}

/// Returns the value of the first XML attribute with this name.
fn find_attribute<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (start, key) = xml.match_indices(&format!("{name}=")).find(|(start, _)| xml[..*start].ends_with(char::is_whitespace))?;
    xml[start + key.len()..].split(['"', '\'']).nth(1)
}
