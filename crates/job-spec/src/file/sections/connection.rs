//! Parser for tables that come from a connection: a table of a database or a catalog, or a database's query.

use serde_json::{Value, json};
use sheaf_table_spec::TableSpec;

use crate::file::reader::{JobFileReader, MapFields};

/// The keys that only such a table has.
pub const KEYS: [&str; 4] = ["connection", "table", "query", "keep"];

/// Reads a table that has one of [`KEYS`].
pub fn read_table(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>, table: &mut TableSpec) -> Option<()> {
    let Some(node) = fields.get("connection") else {
        let (key, entry) = KEYS.into_iter().find_map(|key| Some((key, fields.entry(key)?)))?;
        reader
            .error(entry.span, &fields.path_of(key), format!("`{key}` requires a connection"))
            .set_hint("add `connection: NAME`, or write `sql` for a view and `path` for files");
        return None;
    };
    let name = reader.name(node, &fields.path_of("connection"))?;
    if name.contains([':', '/', '=']) {
        reader
            .error_at(&fields.path_of("connection"), "`connection` takes a name, not an address")
            .set_hint("configure the address in SHEAF_CONNECTIONS; do not put credentials in a job file");
        return None;
    }
    table.connection = Some(name);

    for key in ["path", "sql", "format", "csv", "excel", "schema", "row_position", "file_path", "spark"] {
        if let Some(entry) = fields.entry(key) {
            reader
                .error(entry.span, &fields.path_of(key), format!("`{key}` cannot be used with `connection`"))
                .set_hint("remove it; `query` selects and converts the columns of a database");
        }
    }
    if let Some(node) = fields.get("keep") {
        table.keep = reader.boolean(node, &fields.path_of("keep"))?;
    }

    match (fields.get("table"), fields.get("query")) {
        (Some(node), None) => table.table = Some(reader.name(node, &fields.path_of("table"))?),
        (None, Some(node)) => table.query = Some(reader.foreign_sql(node, &fields.path_of("query"))?),
        _ => {
            reader
                .error_at(&fields.path_of("connection"), "`connection` requires exactly one of `table` and `query`")
                .set_hint("write `table: NAME`, or `query: SELECT …`");
            return None;
        }
    }
    Some(())
}

/// JSON Schema of such a table.
pub fn table_schema() -> Value {
    json!({
        "type": "object",
        "required": ["connection"],
        "additionalProperties": false,
        "properties": {
            "connection": {"type": "string", "minLength": 1, "description": "The name of a connection in SHEAF_CONNECTIONS"},
            "table": {"type": "string", "minLength": 1, "description": "A table of the database or the catalog"},
            "query": {"type": "string", "minLength": 1, "description": "A query in the database's own SQL"},
            "keep": {"type": "boolean", "description": "Whether the extracted rows are retained with the model"},
            "version": {"type": ["integer", "string"], "description": "The snapshot of a catalog's table"},
            "as_of": {"type": "string", "description": "The time at which a catalog's table is read"},
            "time": {"type": "string", "description": "The column that holds the time at which each row became known"}
        }
    })
}
