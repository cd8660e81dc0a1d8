//! Parser for `tables.NAME.csv`: the dialect of a delimited text file.

use serde_json::{Value, json};
use sheaf_table_spec::{CsvOptions, DateOrder};

use crate::file::key_aliases::DECIMAL_POINT_COLUMNS;
use crate::file::reader::{JobFileReader, MapFields, MapGrammar};
use crate::file::yaml::{YamlNode, YamlValue, shorten};

/// Valid values of `dates`, the order of day and month.
const DATES: &[&str] = &["dmy", "mdy"];

const CSV: MapGrammar = MapGrammar {
    description: "`csv`",
    keys: &[
        "delimiter",
        "header",
        "null",
        "quote",
        "escape",
        "comment",
        "skip",
        "encoding",
        "decimal",
        "thousands",
        "decimal_point_columns",
        "dates",
    ],
    hidden: &[],
    reserved: &[],
    migration_hints: &[
        ("sep", "write `delimiter`"),
        ("separator", "write `delimiter`"),
        ("na_values", "write `null`"),
        ("nullValue", "write `null`"),
        ("has_header", "write `header`"),
        ("quotechar", "write `quote`"),
        ("escapechar", "write `escape`"),
        ("skiprows", "write `skip`: the number of lines before the header"),
        ("charset", "write `encoding`"),
        ("dayfirst", "write `dates: dmy`"),
        ("dateFormat", "write `dates: dmy` or `dates: mdy`"),
        ("compression", "remove it: compression is detected from the file's first bytes"),
    ],
};

/// Reads the section.
pub fn read(reader: &mut JobFileReader<'_>, node: &YamlNode, key_path: &str) -> Option<CsvOptions> {
    let fields = reader.fields(node, key_path, &CSV)?;
    let mut options = CsvOptions::default();
    if let Some(header) = fields.get("header").and_then(|n| reader.boolean(n, &fields.path_of("header"))) {
        options.header = header;
    }
    if let Some(node) = fields.get("null") {
        options.null = read_raw_strings(reader, node, &fields.path_of("null"));
    }
    if let Some(node) = fields.get("decimal_point_columns") {
        options.points = read_raw_strings(reader, node, &fields.path_of("decimal_point_columns"));
    }
    options.delimiter = read_character(
        reader,
        &fields,
        "delimiter",
        "a valid delimiter",
        "use one ASCII character other than a quote or a line break; write a tab as \"\\t\"",
    );
    options.quote = read_character(reader, &fields, "quote", "a valid quote character", "one ASCII character, such as \"'\"");
    options.escape =
        read_character(reader, &fields, "escape", "a valid escape character", "one ASCII character, such as \"\\\\\"");
    options.comment =
        read_character(reader, &fields, "comment", "a valid comment character", "one ASCII character, such as \"#\"");
    options.decimal = read_character(reader, &fields, "decimal", "a valid decimal separator", "write \",\" or \".\"");
    options.thousands =
        read_character(reader, &fields, "thousands", "a valid thousands separator", "one character, such as \",\" or \" \"");
    if let Some(node) = fields.get("skip") {
        let key_path = fields.path_of("skip");
        match reader.number(node, &key_path) {
            Some(lines) if lines >= 0.0 && lines.fract() == 0.0 && lines <= 1e6 => options.skip = Some(lines as u32),
            Some(_) => drop(reader.report_expected(node, &key_path, "a number of lines")),
            None => {}
        }
    }
    options.encoding = fields.get("encoding").and_then(|node| reader.text(node, &fields.path_of("encoding")));
    if let Some(order_name) = fields.get("dates").and_then(|node| reader.keyword(node, &fields.path_of("dates"), DATES, &[])) {
        options.dates = [DateOrder::Dmy, DateOrder::Mdy].into_iter().find(|order| order.name() == order_name);
    }
    if options.decimal.is_some() && options.decimal == options.thousands {
        let span = reader.span_of(key_path, node);
        reader
            .error(span, key_path, "`decimal` and `thousands` are the same")
            .set_hint("use different characters for the two separators");
    }
    Some(options)
}

/// Reads one or more scalars as their source text, so that `null: -999` is the string `-999`.
fn read_raw_strings(reader: &mut JobFileReader<'_>, node: &YamlNode, key_path: &str) -> Vec<String> {
    let scalar = |node: &YamlNode| match &node.value {
        YamlValue::Scalar { text, .. } => Some(text.clone()),
        YamlValue::List(_) | YamlValue::Map(_) => None,
    };
    let strings = match &node.value {
        YamlValue::List(items) => items.iter().map(scalar).collect::<Option<Vec<_>>>(),
        _ => scalar(node).map(|text| vec![text]),
    };
    strings.unwrap_or_else(|| {
        reader.report_expected(node, key_path, "a string or a list of strings");
        Vec::new()
    })
}

/// Reads an option that is a single character. `expectation` and `help` are used in the error for an invalid value.
fn read_character(
    reader: &mut JobFileReader<'_>,
    fields: &MapFields<'_>,
    key: &str,
    expectation: &str,
    help: &str,
) -> Option<char> {
    let node = fields.get(key)?;
    let key_path = fields.path_of(key);
    let text = reader.text(node, &key_path)?;
    let mut characters = text.chars();
    if let (Some(character), None) = (characters.next(), characters.next())
        && is_valid_character(key, character)
    {
        return Some(character);
    }
    let span = reader.span_of(&key_path, node);
    reader.error(span, &key_path, format!("`{}` is not {expectation}", shorten(&text))).set_hint(help);
    None
}

/// Returns whether `character` is allowed as the value of the option `key`.
fn is_valid_character(key: &str, character: char) -> bool {
    let is_inline_ascii = character.is_ascii() && !matches!(character, '\n' | '\r');
    match key {
        "delimiter" => is_inline_ascii && character != '"',
        "decimal" => matches!(character, '.' | ','),
        "thousands" => !character.is_ascii_digit() && !matches!(character, '-' | '+' | '\n' | '\r'),
        _ => is_inline_ascii,
    }
}

/// Returns the JSON Schema of the section.
pub fn schema() -> Value {
    let character = || json!({"type": "string", "minLength": 1, "maxLength": 1});
    let scalar = || json!({"type": ["string", "number", "boolean"]});
    DECIMAL_POINT_COLUMNS.add_to_schema(json!({
        "type": "object",
        "additionalProperties": false,
        "properties": {
            "delimiter": character(),
            "header": {"type": "boolean", "default": true},
            "null": {"anyOf": [scalar(), {"type": "array", "items": scalar()}]},
            "quote": character(),
            "escape": character(),
            "comment": character(),
            "skip": {"type": "integer", "minimum": 0},
            "encoding": {"type": "string", "minLength": 1},
            "decimal": {"enum": [".", ","]},
            "thousands": character(),
            "decimal_point_columns": {"anyOf": [{"type": "string"}, {"type": "array", "items": {"type": "string"}}]},
            "dates": {"enum": DATES}
        }
    }))
}
