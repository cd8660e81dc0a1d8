//! Parser for the `tables` section. A table is a path, a map with a path and options, a SQL view, or a Python table.

use serde_json::{Value, json};
use sheaf_table_spec::table_version::split_flag_name;
use sheaf_table_spec::{TableFormat, TableSpec};

use super::{connection, csv, excel, python};
use crate::file::SourceSpan;
use crate::file::reader::{JobFileReader, MapFields, MapGrammar, join};
use crate::file::sections::sql_names::{read_type_name, validate_sql_name};
use crate::file::suggest::did_you_mean;
use crate::file::yaml::{YamlEntry, YamlNode, YamlValue};

/// Names that Sheaf reserves for its own tables.
const RESERVED_TABLE_NAMES: &[&str] = &["prepared", "predictions"];
const UNSUPPORTED_FORMATS: &[&str] = &["hudi"];
/// The column types that a table's `schema` key accepts.
const COLUMN_TYPES: &[&str] = &["int64", "float64", "utf8", "bool", "date", "timestamp", "vector", "binary"];
/// The beginnings of the names of nested types. The rest is parsed when the table is opened.
const NESTED_TYPE_PREFIXES: [&str; 3] = ["list(", "map(", "struct("];

const TABLE: MapGrammar = MapGrammar {
    description: "a table",
    keys: &[
        "path",
        "sql",
        "python",
        "format",
        "csv",
        "excel",
        "schema",
        "time",
        "version",
        "as_of",
        "changes_from",
        "row_position",
        "connection",
        "table",
        "query",
        "keep",
    ],
    hidden: &["file_path", "spark"],
    reserved: &["partitions"],
    migration_hints: &[
        ("uri", "write `path`"),
        ("url", "write `path`"),
        ("file", "write `path`"),
        ("location", "write `path`"),
        ("type", "write `format`"),
        ("dtypes", "write `schema: {column: type}`"),
        ("options", "write `csv: {delimiter: …, header: …, null: …}`"),
        ("sheet", "write `excel: {sheet: …}`"),
        ("view", "write `sql`"),
    ],
};

/// Parses the section and applies `--table` overrides.
pub fn read(reader: &mut JobFileReader<'_>, node: &YamlNode) -> Vec<TableSpec> {
    let tables = read_table_map(reader, node, "tables");
    let YamlValue::Map(entries) = &node.value else { return tables };
    let table_names: Vec<&str> = entries.iter().map(|e| e.key.as_str()).collect();
    for (name, _) in &reader.overrides.tables {
        let (name, _) = split_flag_name(name);
        if !table_names.contains(&name) {
            let hint = did_you_mean(name, &table_names);
            reader
                .error(SourceSpan::default(), "tables", format!("--table {name}: the job has no table `{name}`"))
                .set_hint(hint);
        }
    }
    tables.into_iter().filter_map(|table| apply_override(reader, table)).collect()
}

/// Parses the tables of a job that uses an existing model. `--table` overrides may also refer to the model's tables.
pub fn read_with_existing_model(reader: &mut JobFileReader<'_>, node: Option<&YamlNode>) -> Vec<TableSpec> {
    let mut tables = node.map(|node| read_table_map(reader, node, "tables")).unwrap_or_default();
    for (name, _) in &reader.overrides.tables {
        let (name, _) = split_flag_name(name);
        // The model's tables are not known yet, so add a placeholder whose path the override fills in.
        if tables.iter().all(|t| t.name != name) {
            tables.push(TableSpec::from_path(name, ""));
        }
    }
    tables.into_iter().filter_map(|table| apply_override(reader, table)).collect()
}

/// Parses the map of tables at `path`.
pub fn read_table_map(reader: &mut JobFileReader<'_>, node: &YamlNode, path: &str) -> Vec<TableSpec> {
    let Some(entries) = reader.entries(node, path) else { return Vec::new() };
    if entries.is_empty() {
        let span = reader.span_of(path, node);
        reader
            .error(span, path, format!("`{path}` is empty"))
            .set_hint("declare at least one table, as in `rows: data/rows.parquet`");
    }
    entries.iter().filter(|e| !e.value.is_null()).filter_map(|e| read_table(reader, e, path)).collect()
}

/// Applies the last `--table` override for this table, if any.
fn apply_override(reader: &mut JobFileReader<'_>, table: TableSpec) -> Option<TableSpec> {
    let flag = reader.overrides.tables.iter().rev().find(|(name, _)| split_flag_name(name).0 == table.name).cloned();
    let Some((name, path)) = flag else { return Some(table) };
    let key_path = join("tables", &table.name);
    if path.is_empty() {
        reader.error(SourceSpan::default(), &key_path, format!("--table {}: the path is empty", table.name));
        return None;
    }
    let table = table.replaced_by(&TableSpec::from_flag(&name, reader.absolute_path(&path)));
    check_path(reader, SourceSpan::default(), &key_path, &table);
    Some(table)
}

fn read_table(reader: &mut JobFileReader<'_>, entry: &YamlEntry, path: &str) -> Option<TableSpec> {
    let key_path = join(path, &entry.key);
    let name_is_valid = validate_table_name(reader, entry, &key_path);
    let mut table = TableSpec::from_path(&entry.key, "");
    match &entry.value.value {
        YamlValue::Scalar { .. } => table.path = reader.name(&entry.value, &key_path)?,
        YamlValue::Map(_) if entry.value.entry("python").is_some() => {
            python::read_table(reader, &entry.value, &key_path, &mut table)?
        }
        YamlValue::List(_) | YamlValue::Map(_) => read_table_options(reader, &entry.value, &key_path, &mut table)?,
    }
    table.take_connection_path();
    if table.sql.is_none() && table.connection.is_none() {
        let span = reader.spans.get(&join(&key_path, "path")).or_else(|| reader.spans.get(&key_path)).unwrap_or(entry.span);
        table.path = reader.absolute_path(&table.path);
        check_path(reader, span, &key_path, &table);
    }
    name_is_valid.then_some(table)
}

fn validate_table_name(reader: &mut JobFileReader<'_>, entry: &YamlEntry, key_path: &str) -> bool {
    let name = entry.key.as_str();
    if RESERVED_TABLE_NAMES.contains(&name) {
        reader.error(entry.span, key_path, format!("`{name}` is a reserved table name")).set_hint("choose another name");
        return false;
    }
    validate_sql_name(reader, entry, key_path, "table")
}

fn read_table_options(reader: &mut JobFileReader<'_>, node: &YamlNode, key_path: &str, table: &mut TableSpec) -> Option<()> {
    let fields = reader.fields(node, key_path, &TABLE)?;
    if let Some(node) = fields.get("time") {
        table.time = Some(reader.name(node, &fields.path_of("time"))?);
    }
    read_version(reader, node, &fields, table)?;
    if connection::KEYS.iter().any(|key| fields.get(key).is_some()) {
        return connection::read_table(reader, &fields, table);
    }
    if let Some(node) = fields.get("sql") {
        return read_view(reader, node, &fields, table);
    }
    if let Some(node) = fields.get("format") {
        let names: Vec<&str> = TableFormat::all().map(TableFormat::name).collect();
        // Accept file extensions as format names. Otherwise read a keyword, which reports invalid values.
        let parsed_format = match &node.value {
            YamlValue::Scalar { text, .. } => TableFormat::from_name(text),
            YamlValue::List(_) | YamlValue::Map(_) => None,
        };
        table.format = parsed_format
            .or_else(|| TableFormat::from_name(reader.keyword(node, &fields.path_of("format"), &names, UNSUPPORTED_FORMATS)?));
    }
    if let Some(node) = fields.get("csv") {
        read_csv_options(reader, node, &fields, table);
    }
    if let Some(node) = fields.get("schema") {
        read_column_types(reader, node, &fields.path_of("schema"), table);
    }
    if let Some(node) = fields.get("row_position") {
        table.row_position = Some(reader.name(node, &fields.path_of("row_position"))?);
    }
    if let Some(node) = fields.get("file_path") {
        table.file_path = Some(reader.name(node, &fields.path_of("file_path"))?);
    }
    if let Some(node) = fields.get("spark") {
        table.spark = Some(reader.deserialize(node, &fields.path_of("spark"))?);
    }
    match fields.get("path") {
        Some(node) => table.path = reader.name(node, &fields.path_of("path"))?,
        None => {
            if !fields.has_rejected_key {
                reader
                    .report_missing(&fields, "path")
                    .set_hint("set a file, directory or glob pattern relative to the job file, or define a view with `sql`");
            }
            return None;
        }
    }
    if let Some(node) = fields.get("excel") {
        table.excel = excel::read(reader, node, &fields.path_of("excel"), table)?;
    }
    Some(())
}

/// Reads `version`, `as_of` and `changes_from`.
fn read_version(reader: &mut JobFileReader<'_>, node: &YamlNode, fields: &MapFields<'_>, table: &mut TableSpec) -> Option<()> {
    if let Some(node) = fields.get("version") {
        table.version = Some(reader.integer(node, &fields.path_of("version"), i64::MIN.into(), i64::MAX.into())? as i64);
    }
    let path = fields.path_of("as_of");
    if let Some(node) = fields.get("as_of") {
        table.as_of = Some(reader.name(node, &path)?);
    }
    if let Some(node) = fields.get("changes_from") {
        let path = fields.path_of("changes_from");
        table.changes_from = Some(match &node.value {
            YamlValue::Scalar { text, .. } if text.parse::<u64>().is_ok() => text.clone(),
            _ => reader.name(node, &path)?,
        });
    }
    if let Err(error) = table.select_version().and(table.select_first_change()) {
        let path = if error.path.ends_with("as_of") { path } else { fields.path_of("changes_from") };
        let span = reader.span_of(&path, node);
        reader.error(span, &path, error.message).set_hint(error.hint.unwrap_or_default());
    }
    Some(())
}

/// Reads a view, which cannot have file options.
fn read_view(reader: &mut JobFileReader<'_>, node: &YamlNode, fields: &MapFields<'_>, table: &mut TableSpec) -> Option<()> {
    for key in
        ["path", "format", "csv", "excel", "schema", "row_position", "file_path", "spark", "version", "as_of", "changes_from"]
    {
        if let Some(entry) = fields.entry(key) {
            let message = format!("`{key}` cannot be used with `sql`, because a view has no files");
            reader
                .error(entry.span, &fields.path_of(key), message)
                .set_hint("remove one of them: a table is either files or a SQL view");
        }
    }
    table.sql = Some(reader.sql(node, &fields.path_of("sql"))?);
    Some(())
}

fn read_csv_options(reader: &mut JobFileReader<'_>, node: &YamlNode, table_fields: &MapFields<'_>, table: &mut TableSpec) {
    let key_path = table_fields.path_of("csv");
    if let Some(format) = table.format.filter(|format| *format != TableFormat::Csv) {
        let span = reader.span_of(&key_path, node);
        let message = format!("`csv` options do not apply to a {} table", format.title());
        reader.error(span, &key_path, message).set_hint("remove `csv`, or write `format: csv`");
        return;
    }
    if let Some(options) = csv::read(reader, node, &key_path) {
        table.csv = options;
    }
    // `csv` options imply the CSV format.
    if table_fields.get("format").is_none() {
        table.format = Some(TableFormat::Csv);
    }
}

fn read_column_types(reader: &mut JobFileReader<'_>, node: &YamlNode, key_path: &str, table: &mut TableSpec) {
    let Some(entries) = reader.entries(node, key_path) else { return };
    for entry in entries.iter().filter(|e| !e.value.is_null()) {
        if let YamlValue::Scalar { text, .. } = &entry.value.value
            && NESTED_TYPE_PREFIXES.iter().any(|prefix| text.starts_with(prefix))
        {
            table.schema.insert(entry.key.clone(), text.trim_end().to_owned());
        } else if let Some(type_name) = read_type_name(reader, &entry.value, &join(key_path, &entry.key), COLUMN_TYPES) {
            table.schema.insert(entry.key.clone(), type_name.to_owned());
        }
    }
}

/// Validates a table's path without accessing it.
fn check_path(reader: &mut JobFileReader<'_>, span: SourceSpan, key_path: &str, table: &TableSpec) {
    let path = &table.path;
    if path.chars().any(char::is_control) {
        reader.error(span, key_path, "the path contains a control character");
    }
    // Look for `user:password@` in the authority of a URL.
    let authority = path.split_once("://").map(|(_, rest)| rest.split('/').next().unwrap_or_default());
    if authority.is_some_and(|a| a.rsplit_once('@').is_some_and(|(user, _)| user.contains(':'))) {
        reader
            .error(span, key_path, "the URL contains credentials")
            .set_hint("the operator configures credentials per URL prefix; do not put them in a job file");
    }
    let lowercase_path = path.to_ascii_lowercase();
    if table.format == Some(TableFormat::Csv) && table.spark.is_none() && lowercase_path.ends_with(".parquet") {
        reader.error(span, key_path, "`csv` options do not apply to a `.parquet` file").set_hint("remove `csv` and `format`");
    }
}

/// JSON Schema of the section.
pub fn schema() -> Value {
    json!({
        "type": "object",
        "minProperties": 1,
        "propertyNames": {"pattern": "^[a-z_][a-z0-9_]*([.][a-z_][a-z0-9_]*)*$", "not": {"enum": RESERVED_TABLE_NAMES}},
        "additionalProperties": {"oneOf": [
            {"type": "string", "minLength": 1, "description": "File, directory, glob pattern or URL"},
            {
                "type": "object",
                "required": ["path"],
                "additionalProperties": false,
                "properties": {
                    "path": {"type": "string", "minLength": 1},
                    "format": {"enum": TableFormat::all().map(TableFormat::name).collect::<Vec<_>>()},
                    "csv": csv::schema(),
                    "excel": excel::schema(),
                    "version": {"type": ["integer", "string"], "description": "The Delta version or Iceberg snapshot ID to read"},
                    "changes_from": {
                        "type": ["integer", "string"],
                        "description": "Read the change data feed of a Delta table, from this version, date or time on"
                    },
                    "as_of": {"type": "string", "description": "Read the version that was current at this date or time"},
                    "row_position": {"type": "string", "description": "An additional column that numbers the rows in file order"},
                    "schema": {"type": "object", "additionalProperties": {"oneOf": [
                        {"enum": COLUMN_TYPES},
                        {"type": "string", "pattern": "^(list|map|struct)[(]"}
                    ]}},
                    "time": {"type": "string", "description": "The column that holds the time at which each row became known"}
                }
            },
            {
                "type": "object",
                "required": ["sql"],
                "additionalProperties": false,
                "properties": {
                    "sql": {"type": "string", "minLength": 1, "description": "A view: SQL over earlier tables"},
                    "time": {"type": "string", "description": "The column that holds the time at which each row became known"}
                }
            },
            connection::table_schema(),
            python::table_schema()
        ]}
    })
}
