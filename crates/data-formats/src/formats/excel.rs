//! Excel workbooks (`.xlsx`, `.xlsm`, `.xlsb` and `.xls`), decoded with calamine.
//!
//! A cell has a type but a column does not, as in JSON. Cells are therefore converted to strings, and each column's type
//! is inferred from the values in all files.

mod cells;
mod container;
mod formulas;
mod ranges;

use std::fmt::Display;
use std::io::Cursor;

use arrow::datatypes::Schema;
use bytes::Bytes;
use calamine::{Data, Reader, Sheet, SheetType, SheetVisible, Xls, Xlsb, Xlsx, XlsxFormulaMetadata};
use sheaf_table_spec::ExcelOptions;

use super::{BatchIterator, FileInput, RangeReader, RowFormat};
use cells::SheetCells;
use container::{WorkbookKind, check_container};
use formulas::FormulaChecks;
use ranges::{CellRange, ExcelTable, read_tables};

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

/// Reads the selected cells. Where calamine allows it, they are read one by one, because its ranges allocate the whole
/// rectangle up to the most distant cell.
fn read_cells(bytes: Bytes, options: &ExcelOptions) -> Result<SheetCells, String> {
    let (kind, bytes) = check_container(bytes)?;
    match kind {
        WorkbookKind::Xlsx => read_xml_workbook(bytes, options),
        WorkbookKind::Xlsb => {
            let mut workbook = Xlsb::new(Cursor::new(bytes)).map_err(read_error)?;
            let sheets = workbook.sheets_metadata().to_vec();
            let (name, mut cells) = select_cells(&sheets, &[], options, |other| {
                workbook.worksheet_cells_reader(other).is_ok_and(|mut reader| matches!(reader.next_cell(), Ok(Some(_))))
            })?;
            let mut reader = workbook.worksheet_cells_reader(&name).map_err(read_error)?;
            while let Some(cell) = reader.next_cell().map_err(read_error)? {
                cells.push(cell.get_position(), &cell.get_value().clone().into())?;
            }
            Ok(cells)
        }
        WorkbookKind::Xls => {
            let mut workbook = Xls::new(Cursor::new(bytes)).map_err(read_error)?;
            let sheets = workbook.sheets_metadata().to_vec();
            let (name, mut cells) = select_cells(&sheets, &[], options, |other| {
                workbook.worksheet_range(other).is_ok_and(|range| !range.is_empty())
            })?;
            let range = workbook.worksheet_range(&name).map_err(read_error)?;
            let (top, left) = range.start().unwrap_or_default();
            for (row, column, value) in range.used_cells() {
                cells.push((top + row as u32, left + column as u32), value)?;
            }
            Ok(cells)
        }
    }
}

/// Reads an `.xlsx` workbook, which is the only kind whose tables and formulas are examined.
fn read_xml_workbook(bytes: Bytes, options: &ExcelOptions) -> Result<SheetCells, String> {
    let mut workbook = Xlsx::new(Cursor::new(bytes.clone())).map_err(read_error)?;
    let (tables, sheets) = (read_tables(&bytes, &mut workbook)?, workbook.sheets_metadata().to_vec());
    let (name, mut cells) = select_cells(&sheets, &tables, options, |other| {
        workbook.worksheet_cells_reader(other).is_ok_and(|mut reader| matches!(reader.next_cell(), Ok(Some(_))))
    })?;
    let mut reader = workbook.worksheet_cells_reader(&name).map_err(read_error)?;
    let mut formulas = FormulaChecks::default();
    while let Some(cell) = reader.next_cell_with_formula_metadata().map_err(read_error)? {
        let value: Data = cell.value.into();
        if let Some(formula) = cell.formula.filter(|_| cells.includes(cell.pos)) {
            let text = match &formula {
                XlsxFormulaMetadata::Normal { formula } | XlsxFormulaMetadata::Shared { formula, .. } => formula.as_str(),
                _ => "",
            };
            formulas.observe(cell.pos, text, /* has_result */ value != Data::Empty);
        }
        cells.push(cell.pos, &value)?;
    }
    cells.warnings.extend(formulas.list_warnings());
    Ok(cells)
}

/// Returns the name of the selected sheet, and an empty collection for its selected cells. `has_cells` tells whether
/// another sheet is in use.
fn select_cells(
    sheets: &[Sheet],
    tables: &[ExcelTable],
    options: &ExcelOptions,
    mut has_cells: impl FnMut(&str) -> bool,
) -> Result<(String, SheetCells), String> {
    let table = tables.iter().find(|table| options.range.as_ref().is_some_and(|name| name.eq_ignore_ascii_case(&table.name)));
    let (name, range) = match (table, &options.range) {
        (Some(table), _) => (table.sheet.clone(), table.range),
        (None, None) => (select_sheet(sheets, options)?, CellRange::SHEET),
        (None, Some(text)) => {
            let range = CellRange::parse(text).ok_or_else(|| {
                let names: String = tables.iter().map(|table| format!(", or `{}`", table.name)).collect();
                format!("`{text}` is neither a range of cells nor a table of the workbook; write a range such as B3:F200{names}")
            })?;
            (select_sheet(sheets, options)?, range)
        }
    };
    let totals = tables.iter().filter(|table| table.sheet == name).filter_map(|table| table.totals);
    let mut cells = SheetCells::new(range, options.skip, totals.collect());
    if options.sheet.is_none() && table.is_none() {
        let is_other =
            |sheet: &&Sheet| sheet.typ == SheetType::WorkSheet && sheet.visible == SheetVisible::Visible && sheet.name != name;
        if let Some(other) = sheets.iter().filter(is_other).find(|sheet| has_cells(&sheet.name)) {
            cells.warnings.push(format!(
                "only the sheet `{name}` is read, but `{}` has cells too; choose one with `sheet` under `excel`, or --sheet",
                other.name
            ));
        }
    }
    Ok((name, cells))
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
