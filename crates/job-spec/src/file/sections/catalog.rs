//! Parser for the `catalog` section.

use serde_json::{Value, json};
use sheaf_table_spec::TableFormat;

use crate::catalog::CatalogSettings;
use crate::file::reader::{JobFileReader, MapGrammar};
use crate::file::yaml::YamlNode;

const FORMATS: [&str; 2] = ["delta", "parquet"];

const CATALOG: MapGrammar = MapGrammar {
    description: "`catalog`",
    keys: &["database", "warehouse", "format", "dynamic_overwrite", "schema_evolution"],
    hidden: &["delta"],
    reserved: &[],
    migration_hints: &[("schema", "write `database`")],
};

/// Parses the section.
pub fn read(reader: &mut JobFileReader<'_>, node: &YamlNode) -> Option<CatalogSettings> {
    let fields = reader.fields(node, "catalog", &CATALOG)?;
    let warehouse = fields.get("warehouse").and_then(|node| reader.name(node, "catalog.warehouse"));
    let format = fields.get("format").and_then(|node| reader.keyword(node, "catalog.format", &FORMATS, &[]));
    let dynamic_overwrite = fields.get("dynamic_overwrite").and_then(|node| reader.boolean(node, "catalog.dynamic_overwrite"));
    let schema_evolution = fields.get("schema_evolution").and_then(|node| reader.boolean(node, "catalog.schema_evolution"));
    Some(CatalogSettings {
        warehouse: warehouse.map(|path| reader.absolute_path(&path)),
        database: fields.get("database").and_then(|node| reader.name(node, "catalog.database")),
        format: format.and_then(TableFormat::from_name),
        dynamic_overwrite: dynamic_overwrite.unwrap_or(false),
        schema_evolution: schema_evolution.unwrap_or(false),
        working_directory: None,
        delta: fields.get("delta").and_then(|node| reader.deserialize(node, "catalog.delta")),
    })
}

/// JSON Schema of the section.
pub fn schema() -> Value {
    json!({
        "type": "object",
        "additionalProperties": false,
        "properties": {
            "database": {"type": "string", "description": "The database of table names that have none"},
            "warehouse": {"type": "string", "description": "The directory of a catalog other than the store's"},
            "format": {"enum": FORMATS, "description": "The default format of new tables"},
            "dynamic_overwrite": {"type": "boolean", "description": "Whether INSERT OVERWRITE keeps the other partitions"},
            "schema_evolution": {"type": "boolean", "description": "Whether INSERT and MERGE add columns to a Delta table"}
        }
    })
}
