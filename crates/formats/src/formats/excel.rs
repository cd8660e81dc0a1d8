//! Excel workbooks (`.xlsx`, `.xlsm`, `.xlsb` and `.xls`), decoded with calamine.
//!
//! A cell has a type but a column does not, as in JSON. Cells are therefore converted to strings, and each column's type
//! is inferred from the values in all files.

mod cells;
mod container;

use std::fmt::Display;
use std::io::Cursor;

use arrow::datatypes::Schema;
use bytes::Bytes;
use calamine::{Reader, Sheet, SheetType, SheetVisible, Xls, Xlsb, Xlsx};
use sheaf_table_spec::ExcelOptions;

use super::{BatchIterator, FileInput, RangeReader, RowFormat};
use cells::SheetCells;
use container::{WorkbookKind, check_container};

/// The largest workbook, which is held in memory as a whole.
const MAX_FILE_BYTES: u64 = 256 << 20;

/// The Excel format.
pub(super) struct ExcelFormat;

impl RowFormat for ExcelFormat {
    fn read_batches(&self, _: FileInput, _: Option<&Schema>) -> Result<BatchIterator, String> {
        Err(read_error("the file does not allow range reads"))
    }

    fn read_indexed_batches(&self, mut file: RangeReader, projection: Option<&Schema>) -> Result<Option<BatchIterator>, String> {
        if file.size() > MAX_FILE_BYTES {
            return Err(limit_error("the workbook", MAX_FILE_BYTES));
        }
        let bytes = file.read(0, file.size())?;
        read_cells(bytes, &file.part.excel)?.into_batches(file.part.excel.header, projection).map(Some)
    }
}

/// Reads the cells of the selected sheet. Where calamine allows it, they are read one by one, because its ranges
/// allocate the whole rectangle up to the most distant cell.
fn read_cells(bytes: Bytes, options: &ExcelOptions) -> Result<SheetCells, String> {
    let (kind, mut cells) = (check_container(&bytes)?, SheetCells::new(options.skip));
    match kind {
        WorkbookKind::Xlsx => {
            let mut workbook = Xlsx::new(Cursor::new(bytes)).map_err(read_error)?;
            let name = select_sheet(workbook.sheets_metadata(), options)?;
            let mut reader = workbook.worksheet_cells_reader(&name).map_err(read_error)?;
            while let Some(cell) = reader.next_cell().map_err(read_error)? {
                cells.push(cell.get_position(), &cell.get_value().clone().into())?;
            }
        }
        WorkbookKind::Xlsb => {
            let mut workbook = Xlsb::new(Cursor::new(bytes)).map_err(read_error)?;
            let name = select_sheet(workbook.sheets_metadata(), options)?;
            let mut reader = workbook.worksheet_cells_reader(&name).map_err(read_error)?;
            while let Some(cell) = reader.next_cell().map_err(read_error)? {
                cells.push(cell.get_position(), &cell.get_value().clone().into())?;
            }
        }
        WorkbookKind::Xls => {
            let mut workbook = Xls::new(Cursor::new(bytes)).map_err(read_error)?;
            let name = select_sheet(workbook.sheets_metadata(), options)?;
            let range = workbook.worksheet_range(&name).map_err(read_error)?;
            let (top, left) = range.start().unwrap_or_default();
            for (row, column, value) in range.used_cells() {
                cells.push((top + row as u32, left + column as u32), value)?;
            }
        }
    }
    Ok(cells)
}

/// Returns the name of the sheet that the options select.
fn select_sheet(sheets: &[Sheet], options: &ExcelOptions) -> Result<String, String> {
    let worksheets = || sheets.iter().filter(|sheet| sheet.typ == SheetType::WorkSheet);
    let (found, wanted) = match &options.sheet {
        Some(name) => (worksheets().find(|sheet| sheet.name == *name), format!("sheet `{name}`")),
        None => (worksheets().find(|sheet| sheet.visible == SheetVisible::Visible), "visible worksheet".to_owned()),
    };
    let names: Vec<String> = worksheets().map(|sheet| format!("`{}`", sheet.name)).collect();
    match found {
        Some(sheet) => Ok(sheet.name.clone()),
        None if names.is_empty() => Err(read_error("it has no worksheet")),
        None => {
            Err(format!("the workbook has no {wanted}; set `sheet` under `excel`, or --sheet, to one of {}", names.join(", ")))
        }
    }
}

fn read_error(error: impl Display) -> String {
    format!("not readable as an Excel workbook: {error}")
}

fn limit_error(subject: &str, limit: u64) -> String {
    format!("{subject} is larger than {} MiB, which is the limit; save the sheet as CSV", limit >> 20)
}
