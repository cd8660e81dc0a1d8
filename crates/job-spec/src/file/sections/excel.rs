//! Parser for `tables.NAME.excel`: the sheet of a workbook, and the position of the table in it.

use serde_json::{Value, json};
use sheaf_table_spec::{ExcelOptions, TableFormat, TableSpec};

use crate::file::reader::{JobFileReader, MapGrammar};
use crate::file::yaml::YamlNode;

/// The number of rows in a sheet.
const MAX_SKIP: u32 = 1 << 20;

const EXCEL: MapGrammar = MapGrammar {
    description: "`excel`",
    keys: &["sheet", "header", "skip", "range"],
    hidden: &[],
    reserved: &[],
    migration_hints: &[("sheet_name", "write `sheet`"), ("skiprows", "write `skip`: the number of rows before the header")],
};

/// Reads the section of a table whose path and format have been read.
pub fn read(reader: &mut JobFileReader<'_>, node: &YamlNode, key_path: &str, table: &TableSpec) -> Option<ExcelOptions> {
    let format = table.format.or_else(|| TableFormat::from_file_name(&table.path));
    if let Some(format) = format.filter(|format| *format != TableFormat::Excel) {
        let span = reader.span_of(key_path, node);
        let message = format!("`excel` options do not apply to a {} table", format.title());
        reader.error(span, key_path, message).set_hint("remove `excel`, or write `format: excel`");
        return None;
    }
    let fields = reader.fields(node, key_path, &EXCEL)?;
    let sheet = fields.get("sheet").and_then(|node| reader.text(node, &fields.path_of("sheet")));
    let header = fields.get("header").and_then(|node| reader.boolean(node, &fields.path_of("header")));
    let skip = fields.get("skip").and_then(|node| reader.integer(node, &fields.path_of("skip"), 0, MAX_SKIP.into()));
    let range = fields.get("range").and_then(|node| reader.text(node, &fields.path_of("range")));
    Some(ExcelOptions { sheet, range, header: header.unwrap_or(true), skip: skip.unwrap_or(0) as u32 })
}

/// JSON Schema of the section.
pub fn schema() -> Value {
    json!({
        "type": "object",
        "additionalProperties": false,
        "properties": {
            "sheet": {"type": "string", "description": "The name of the sheet; by default the first visible worksheet"},
            "range": {"type": "string", "description": "The cells to read, such as B3:F200, or the name of an Excel table"},
            "header": {"type": "boolean"},
            "skip": {"type": "integer", "minimum": 0, "maximum": MAX_SKIP}
        }
    })
}
