//! Parser for `tables.NAME.csv`: the dialect of a delimited text file.

use serde_json::{Value, json};

use crate::csv::{CsvOptions, DateOrder};
use crate::file::read::{Fields, Grammar, Reader};
use crate::file::yaml::{Node, Yaml, shorten};

/// Valid values of `dates`, the order of day and month.
const DATES: &[&str] = &["dmy", "mdy"];

const CSV: Grammar = Grammar {
    what: "`csv`",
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
        "points",
        "dates",
    ],
    hidden: &[],
    later: &[],
    peers: &[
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
pub fn read(reader: &mut Reader<'_>, node: &Node, at: &str) -> Option<CsvOptions> {
    let fields = reader.fields(node, at, &CSV)?;
    let mut options = CsvOptions::default();
    if let Some(header) = fields.get("header").and_then(|n| reader.boolean(n, &fields.at("header"))) {
        options.header = header;
    }
    if let Some(node) = fields.get("null") {
        options.null = texts(reader, node, &fields.at("null"));
    }
    if let Some(node) = fields.get("points") {
        options.points = texts(reader, node, &fields.at("points"));
    }
    options.delimiter = character(
        reader,
        &fields,
        "delimiter",
        "a valid delimiter",
        "use one ASCII character other than a quote or a line break; write a tab as \"\\t\"",
    );
    options.quote = character(reader, &fields, "quote", "a valid quote character", "one ASCII character, such as \"'\"");
    options.escape = character(reader, &fields, "escape", "a valid escape character", "one ASCII character, such as \"\\\\\"");
    options.comment = character(reader, &fields, "comment", "a valid comment character", "one ASCII character, such as \"#\"");
    options.decimal = character(reader, &fields, "decimal", "a valid decimal separator", "write \",\" or \".\"");
    options.thousands =
        character(reader, &fields, "thousands", "a valid thousands separator", "one character, such as \",\" or \" \"");
    if let Some(node) = fields.get("skip") {
        let at = fields.at("skip");
        match reader.number(node, &at) {
            Some(lines) if lines >= 0.0 && lines.fract() == 0.0 && lines <= 1e6 => options.skip = Some(lines as u32),
            Some(_) => drop(reader.expected(node, &at, "a number of lines")),
            None => {}
        }
    }
    options.encoding = fields.get("encoding").and_then(|node| reader.text(node, &fields.at("encoding")));
    if let Some(word) = fields.get("dates").and_then(|node| reader.word(node, &fields.at("dates"), DATES, &[])) {
        options.dates = [DateOrder::Dmy, DateOrder::Mdy].into_iter().find(|order| order.name() == word);
    }
    if options.decimal.is_some() && options.decimal == options.thousands {
        let place = reader.place(at, node);
        reader.error(place, at, "`decimal` and `thousands` are the same").help("use different characters for the two separators");
    }
    Some(options)
}

/// Reads one or more scalars as their source text, so that `null: -999` is the string `-999`.
fn texts(reader: &mut Reader<'_>, node: &Node, at: &str) -> Vec<String> {
    let scalar = |node: &Node| match &node.value {
        Yaml::Scalar { text, .. } => Some(text.clone()),
        Yaml::List(_) | Yaml::Map(_) => None,
    };
    let found = match &node.value {
        Yaml::List(items) => items.iter().map(scalar).collect::<Option<Vec<_>>>(),
        _ => scalar(node).map(|text| vec![text]),
    };
    found.unwrap_or_else(|| {
        reader.expected(node, at, "a string or a list of strings");
        Vec::new()
    })
}

fn character(reader: &mut Reader<'_>, fields: &Fields<'_>, key: &str, what: &str, help: &str) -> Option<char> {
    let node = fields.get(key)?;
    let at = fields.at(key);
    let text = reader.text(node, &at)?;
    let mut characters = text.chars();
    if let (Some(one), None) = (characters.next(), characters.next())
        && fits(key, one)
    {
        return Some(one);
    }
    let place = reader.place(&at, node);
    reader.error(place, &at, format!("`{}` is not {what}", shorten(&text))).help(help);
    None
}

fn fits(key: &str, one: char) -> bool {
    let ascii = one.is_ascii() && !matches!(one, '\n' | '\r');
    match key {
        "delimiter" => ascii && one != '"',
        "decimal" => matches!(one, '.' | ','),
        "thousands" => !one.is_ascii_digit() && !matches!(one, '-' | '+' | '\n' | '\r'),
        _ => ascii,
    }
}

/// JSON Schema of the section.
pub fn schema() -> Value {
    let character = || json!({"type": "string", "minLength": 1, "maxLength": 1});
    let scalar = || json!({"type": ["string", "number", "boolean"]});
    json!({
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
            "points": {"anyOf": [{"type": "string"}, {"type": "array", "items": {"type": "string"}}]},
            "dates": {"enum": DATES}
        }
    })
}
