//! Options for reading a table from Excel workbooks.

use serde::{Deserialize, Serialize};

/// The sheet of a workbook that holds a table, and the position of the table in it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ExcelOptions {
    /// The name of the sheet. `None` selects the first visible worksheet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sheet: Option<String>,
    /// Whether the first row holds the column names.
    pub header: bool,
    /// The number of rows to skip at the top of the sheet, including empty ones.
    pub skip: u32,
    /// The cells to read, such as `B3:F200`, or the name of an Excel table. `None` selects the whole sheet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub range: Option<String>,
}

impl Default for ExcelOptions {
    fn default() -> Self {
        Self { sheet: None, header: true, skip: 0, range: None }
    }
}

impl ExcelOptions {
    /// Returns whether no option is set.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}
