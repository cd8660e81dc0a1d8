//! Parser for the `tables` section. A table is a path, a map with a path and options, or a SQL view.

use serde_json::{Value, json};

use super::csv;
use crate::{Format, Table};

use crate::file::Place;
use crate::file::read::{Fields, Grammar, Reader, join};
use crate::file::suggest::did_you_mean;
use crate::file::yaml::{Entry, Node, Yaml, shorten};

/// Names that Sheaf reserves for its own tables.
const RESERVED: &[&str] = &["prepared", "predictions", "features"];
const LATER_FORMATS: &[&str] = &["orc", "iceberg", "hudi"];
/// File extensions that are not supported yet.
const LATER_ENDINGS: &[&str] = &[".orc"];
const TYPES: &[&str] = &["int64", "float64", "utf8", "bool", "date", "timestamp", "vector"];
const LATER_TYPES: &[&str] = &[
    "int8", "int16", "int32", "uint8", "uint16", "uint32", "uint64", "float16", "float32", "decimal", "binary", "time",
    "duration",
];
/// Type names from other tools, each with the name to suggest.
const TYPE_PEERS: &[(&str, &str)] = &[
    ("string", "utf8"),
    ("str", "utf8"),
    ("text", "utf8"),
    ("varchar", "utf8"),
    ("object", "utf8"),
    ("int", "int64"),
    ("integer", "int64"),
    ("long", "int64"),
    ("bigint", "int64"),
    ("float", "float64"),
    ("double", "float64"),
    ("real", "float64"),
    ("boolean", "bool"),
    ("date32", "date"),
    ("datetime", "timestamp"),
    ("list", "vector"),
    ("array", "vector"),
    ("list(float64)", "vector"),
];

const TABLE: Grammar = Grammar {
    what: "a table",
    keys: &["path", "sql", "format", "csv", "schema", "time"],
    hidden: &[],
    later: &["partitions"],
    peers: &[
        ("uri", "write `path`"),
        ("url", "write `path`"),
        ("file", "write `path`"),
        ("location", "write `path`"),
        ("type", "write `format`"),
        ("dtypes", "write `schema: {column: type}`"),
        ("options", "write `csv: {delimiter: …, header: …, null: …}`"),
        ("query", "write `sql`"),
        ("view", "write `sql`"),
    ],
};

/// Parses the section and applies `--table` overrides.
pub fn read(reader: &mut Reader<'_>, node: &Node) -> Vec<Table> {
    let tables = named(reader, node, "tables");
    let Yaml::Map(entries) = &node.value else { return tables };
    let known: Vec<&str> = entries.iter().map(|e| e.key.as_str()).collect();
    for (name, _) in &reader.overrides.tables {
        if !known.contains(&name.as_str()) {
            let hint = did_you_mean(name, &known);
            reader.error(Place::default(), "tables", format!("--table {name}: the job has no table `{name}`")).help(hint);
        }
    }
    tables.into_iter().filter_map(|table| overridden(reader, table)).collect()
}

/// Parses the tables of a job that uses an existing model. `--table` overrides may also refer to the model's tables.
pub fn read_beside_model(reader: &mut Reader<'_>, node: Option<&Node>) -> Vec<Table> {
    let mut tables = node.map(|node| named(reader, node, "tables")).unwrap_or_default();
    for (name, _) in &reader.overrides.tables {
        if tables.iter().all(|t| t.name != *name) {
            tables.push(Table::at(name, ""));
        }
    }
    tables.into_iter().filter_map(|table| overridden(reader, table)).collect()
}

/// Parses the map of tables at `path`.
pub fn named(reader: &mut Reader<'_>, node: &Node, path: &str) -> Vec<Table> {
    let Some(entries) = reader.entries(node, path) else { return Vec::new() };
    if entries.is_empty() {
        let place = reader.place(path, node);
        reader.error(place, path, format!("`{path}` is empty")).help("declare at least one table, as in `rows: data/rows.parquet`");
    }
    entries.iter().filter(|e| !e.value.is_null()).filter_map(|e| table(reader, e, path)).collect()
}

/// Applies the last `--table` override for this table, if any.
fn overridden(reader: &mut Reader<'_>, table: Table) -> Option<Table> {
    let given = reader.overrides.tables.iter().rev().find(|(name, _)| *name == table.name).map(|(_, path)| path.clone());
    let Some(path) = given else { return Some(table) };
    let at = join("tables", &table.name);
    if path.is_empty() {
        reader.error(Place::default(), &at, format!("--table {}: the path is empty", table.name));
        return None;
    }
    let table = table.replaced_by(&Table::at(&table.name, reader.absolute(&path)));
    check_path(reader, Place::default(), &at, &table);
    Some(table)
}

fn table(reader: &mut Reader<'_>, entry: &Entry, path: &str) -> Option<Table> {
    let at = join(path, &entry.key);
    let named = table_name(reader, entry, &at);
    let mut table = Table::at(&entry.key, "");
    match &entry.value.value {
        Yaml::Scalar { .. } => table.path = reader.name(&entry.value, &at)?,
        Yaml::List(_) | Yaml::Map(_) => long_form(reader, &entry.value, &at, &mut table)?,
    }
    if table.sql.is_none() {
        let place = reader.spans.get(&join(&at, "path")).or_else(|| reader.spans.get(&at)).unwrap_or(entry.place);
        table.path = reader.absolute(&table.path);
        check_path(reader, place, &at, &table);
    }
    named.then_some(table)
}

fn table_name(reader: &mut Reader<'_>, entry: &Entry, at: &str) -> bool {
    let name = entry.key.as_str();
    if RESERVED.contains(&name) {
        reader.error(entry.place, at, format!("`{name}` is a reserved table name")).help("choose another name");
        return false;
    }
    let good = name.starts_with(|c: char| c.is_ascii_lowercase() || c == '_')
        && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_');
    if !good {
        reader.error(entry.place, at, format!("`{}` is not a valid table name", shorten(name))).help(
            "use lower-case letters, digits and underscores, not starting with a digit: SQL reads unquoted names in lower case",
        );
    }
    good
}

fn long_form(reader: &mut Reader<'_>, node: &Node, at: &str, table: &mut Table) -> Option<()> {
    let fields = reader.fields(node, at, &TABLE)?;
    if let Some(node) = fields.get("time") {
        table.time = Some(reader.name(node, &fields.at("time"))?);
    }
    if let Some(node) = fields.get("sql") {
        return view(reader, node, &fields, table);
    }
    if let Some(node) = fields.get("format") {
        let names: Vec<&str> = Format::all().map(Format::name).collect();
        let other = match &node.value {
            Yaml::Scalar { text, .. } => Format::named(text),
            Yaml::List(_) | Yaml::Map(_) => None,
        };
        table.format = other.or_else(|| Format::named(reader.word(node, &fields.at("format"), &names, LATER_FORMATS)?));
    }
    if let Some(node) = fields.get("csv") {
        text(reader, node, &fields, table);
    }
    if let Some(node) = fields.get("schema") {
        schema_types(reader, node, &fields.at("schema"), table);
    }
    match fields.get("path") {
        Some(node) => table.path = reader.name(node, &fields.at("path"))?,
        None => {
            if !fields.refused {
                reader.missing(&fields, "path").help("set a file, directory or glob pattern relative to the job file, or define a view with `sql`");
            }
            return None;
        }
    }
    Some(())
}

/// Reads a view, which cannot have file options.
fn view(reader: &mut Reader<'_>, node: &Node, fields: &Fields<'_>, table: &mut Table) -> Option<()> {
    for key in ["path", "format", "csv", "schema"] {
        if let Some(entry) = fields.entry(key) {
            let message = format!("`{key}` cannot be used with `sql`, because a view has no files");
            reader.error(entry.place, &fields.at(key), message).help("remove one of them: a table is either files or a SQL view");
        }
    }
    table.sql = Some(reader.sql(node, &fields.at("sql"))?);
    Some(())
}

fn text(reader: &mut Reader<'_>, node: &Node, table_fields: &Fields<'_>, table: &mut Table) {
    let at = table_fields.at("csv");
    if let Some(format) = table.format.filter(|format| *format != Format::Csv) {
        let place = reader.place(&at, node);
        let message = format!("`csv` options do not apply to a {} table", format.title());
        reader.error(place, &at, message).help("remove `csv`, or write `format: csv`");
        return;
    }
    if let Some(options) = csv::read(reader, node, &at) {
        table.csv = options;
    }
    if table_fields.get("format").is_none() {
        table.format = Some(Format::Csv);
    }
}

fn schema_types(reader: &mut Reader<'_>, node: &Node, at: &str, table: &mut Table) {
    let Some(entries) = reader.entries(node, at) else { return };
    for entry in entries.iter().filter(|e| !e.value.is_null()) {
        let at = join(at, &entry.key);
        let peer = match &entry.value.value {
            Yaml::Scalar { text, .. } => TYPE_PEERS.iter().find(|(name, _)| name.eq_ignore_ascii_case(text)),
            Yaml::List(_) | Yaml::Map(_) => None,
        };
        if let Some((name, ours)) = peer {
            let place = reader.place(&at, &entry.value);
            reader.error(place, &at, format!("unknown type `{name}`")).help(format!("write `{ours}`"));
        } else if let Some(word) = reader.word(&entry.value, &at, TYPES, LATER_TYPES) {
            table.schema.insert(entry.key.clone(), word.to_owned());
        }
    }
}

/// Validates a table's path without accessing it.
fn check_path(reader: &mut Reader<'_>, place: Place, at: &str, table: &Table) {
    let path = &table.path;
    if path.chars().any(char::is_control) {
        reader.error(place, at, "the path contains a control character");
    }
    let authority = path.split_once("://").map(|(_, rest)| rest.split('/').next().unwrap_or_default());
    if authority.is_some_and(|a| a.rsplit_once('@').is_some_and(|(user, _)| user.contains(':'))) {
        reader
            .error(place, at, "the URL contains credentials")
            .help("the operator configures credentials per URL prefix; do not put them in a job file");
    }
    let lower = path.to_ascii_lowercase();
    let ending = LATER_ENDINGS.iter().find(|e| lower.ends_with(**e));
    if let (None, Some(ending)) = (table.format, ending) {
        reader
            .not_yet(place, at, &format!("`*{ending}`"))
            .help("convert the data to Parquet, or set `format:` if the file extension is misleading");
    }
    if table.format == Some(Format::Csv) && lower.ends_with(".parquet") {
        reader.error(place, at, "`csv` options do not apply to a `.parquet` file").help("remove `csv` and `format`");
    }
}

/// JSON Schema of the section.
pub fn schema() -> Value {
    json!({
        "type": "object",
        "minProperties": 1,
        "propertyNames": {"pattern": "^[a-z_][a-z0-9_]*$", "not": {"enum": RESERVED}},
        "additionalProperties": {"oneOf": [
            {"type": "string", "minLength": 1, "description": "File, directory, glob pattern or URL"},
            {
                "type": "object",
                "required": ["path"],
                "additionalProperties": false,
                "properties": {
                    "path": {"type": "string", "minLength": 1},
                    "format": {"enum": Format::all().map(Format::name).collect::<Vec<_>>()},
                    "csv": csv::schema(),
                    "schema": {"type": "object", "additionalProperties": {"enum": TYPES}},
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
            }
        ]}
    })
}
