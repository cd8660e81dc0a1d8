//! Parser for the `history` section: point-in-time features computed from event tables.
//!
//! The section becomes a view named `history` that follows all tables, so planning, training and scoring treat it like
//! any other view. See [`crate::history`].

use serde_json::{Value, json};

use crate::Table;
use crate::features::zone::{Zone, suggest_zone};
use crate::file::Place;
use crate::file::read::{Fields, Grammar, Reader, join};
use crate::file::suggest::did_you_mean;
use crate::file::yaml::{Entry, Node, Yaml, shorten};
use crate::history::{EventFeature, EventSource, HistorySpec, Lookback, NAME, TimedTable};

const ROWS: &str = "rows";
const BY: &str = "by";
const WINDOWS: &str = "windows";
const ZONE: &str = "zone";

/// A function that computes a feature from the events of an entity.
struct Function {
    name: &'static str,
    takes: Takes,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Takes {
    /// Takes `true`, and counts the events in each window.
    Events,
    /// Takes columns, and aggregates each over each window.
    Columns,
    /// Takes columns, and uses no window.
    Latest,
    /// Takes `true`, and uses no window.
    Since,
    /// Takes a map from columns to lag durations.
    Lags,
}

const FUNCTIONS: &[Function] = &[
    Function { name: "count", takes: Takes::Events },
    Function { name: "distinct", takes: Takes::Columns },
    Function { name: "sum", takes: Takes::Columns },
    Function { name: "mean", takes: Takes::Columns },
    Function { name: "min", takes: Takes::Columns },
    Function { name: "max", takes: Takes::Columns },
    Function { name: "last", takes: Takes::Latest },
    Function { name: "since", takes: Takes::Since },
    Function { name: "lag", takes: Takes::Lags },
];

const EVENTS: Grammar = Grammar {
    what: "an event table in `history`",
    keys: &["count", "distinct", "sum", "mean", "min", "max", "last", "since", "lag", "where", BY, WINDOWS],
    hidden: &[],
    later: &[],
    peers: &[
        ("nunique", "write `distinct`"),
        ("count_distinct", "write `distinct`"),
        ("avg", "write `mean`"),
        ("average", "write `mean`"),
        ("filter", "write `where`"),
        ("latest", "write `last`"),
        ("recency", "write `since: true`"),
        ("shift", "write `lag: {COLUMN: 7d}`"),
        ("rolling", "write `mean: COLUMN` and `windows: [7d]`"),
        ("n", "write `count: true`"),
        ("time", "set it on the table: `tables: {NAME: {path: …, time: …}}`"),
    ],
};

/// Section-level settings that each event table inherits unless it overrides them.
struct Common {
    by: Vec<String>,
    windows: Vec<Lookback>,
}

/// Parses the section into a view. `tables` are the job's tables.
pub fn read(reader: &mut Reader<'_>, place: Place, node: &Node, tables: &[Table]) -> Option<Table> {
    let entries = reader.entries(node, NAME)?;
    if tables.iter().any(|table| table.name == NAME) {
        reader.error(place, NAME, "a table named `history` already exists").help("rename the table: this section creates a view with that name");
        return None;
    }
    let find = |key: &str| entries.iter().find(|entry| entry.key == key && !entry.value.is_null());
    let mut needed = |key: &str, example: &str| {
        let found = find(key);
        if found.is_none() {
            reader.error(place, &join(NAME, key), format!("`history.{key}` is missing")).help(example);
        }
        found
    };
    let (rows, by) = (
        needed(ROWS, "set the table to compute features for: `rows: customers`"),
        needed(BY, "set the columns that identify the entity: `by: customer_id`"),
    );
    let (rows, by) = (rows?, by?);
    let name = reader.name(&rows.value, &join(NAME, ROWS))?;
    let (rows, time) = timed(reader, rows.place, &join(NAME, ROWS), &name, tables)?;
    let by = reader.names(&by.value, &join(NAME, BY))?;
    let windows = match find(WINDOWS) {
        Some(entry) => windows(reader, &entry.value, &join(NAME, WINDOWS), true)?,
        None => vec![Lookback::all()],
    };
    let common = Common { by, windows };
    // An event table may also be named `zone`. In that case the value is a map.
    let is_zone = |entry: &Entry| entry.key == ZONE && !matches!(entry.value.value, Yaml::Map(_));
    let zone = match find(ZONE).filter(|entry| is_zone(entry)) {
        Some(entry) => Some(read_zone(reader, &entry.value)?),
        None => None,
    };
    let is_source =
        |entry: &&Entry| ![ROWS, BY, WINDOWS].contains(&entry.key.as_str()) && !is_zone(entry) && !entry.value.is_null();
    let sources: Vec<_> = entries.iter().filter(is_source).map(|entry| events(reader, entry, &common, tables)).collect();
    if sources.is_empty() {
        reader.error(place, NAME, "`history` has no event tables").help("add an event table and its features: `sessions: {count: true}`");
        return None;
    }
    reader.spans.insert(join("tables", NAME), place);
    let rows = TimedTable { name: rows.name.clone(), time: time.to_owned(), by: common.by };
    let spec = HistorySpec { rows, zone, sources: sources.into_iter().collect::<Option<_>>()? };
    match spec.to_view() {
        Ok(view) => Some(view),
        Err(error) => {
            reader.error(place, NAME, error.message);
            None
        }
    }
}

fn read_zone(reader: &mut Reader<'_>, node: &Node) -> Option<String> {
    let at = join(NAME, ZONE);
    let zone = reader.name(node, &at)?;
    if Zone::read(&zone).is_none() {
        let place = reader.place(&at, node);
        reader.error(place, &at, format!("unknown time zone `{}`", shorten(&zone))).help(suggest_zone(&zone));
        return None;
    }
    Some(zone)
}

/// Looks up a table and its `time` column. Records an error if either is missing.
fn timed<'t>(reader: &mut Reader<'_>, place: Place, at: &str, name: &str, tables: &'t [Table]) -> Option<(&'t Table, &'t str)> {
    let Some(table) = tables.iter().find(|table| table.name == name) else {
        let known: Vec<&str> = tables.iter().map(|table| table.name.as_str()).collect();
        let hint = did_you_mean(name, &known);
        reader.error(place, at, format!("unknown table `{}`", shorten(name))).help(hint);
        return None;
    };
    let Some(time) = &table.time else {
        let example = if table.sql.is_some() { "sql: …" } else { "path: …" };
        reader
            .error(place, at, format!("table `{name}` has no `time` column that records when its rows became known"))
            .help(format!("set the column: `tables: {{{name}: {{{example}, time: COLUMN}}}}`"));
        return None;
    };
    Some((table, time))
}

/// Reads a list of durations. `may_be_all` also allows the unbounded window `all`.
fn windows(reader: &mut Reader<'_>, node: &Node, at: &str, may_be_all: bool) -> Option<Vec<Lookback>> {
    let names = reader.names(node, at)?;
    let mut out = Vec::new();
    for name in names {
        let all = (may_be_all && name == "all").then(Lookback::all);
        let Some(window) = all.or_else(|| Lookback::parse(&name)) else {
            let place = reader.place(at, node);
            let examples =
                if may_be_all { "write `30d`, `12h`, `15min`, `90s`, `2w` or `all`" } else { "write `7d`, `12h` or `15min`" };
            reader.error(place, at, format!("`{}` is not a valid duration", shorten(&name))).help(examples);
            return None;
        };
        super::split::note_minutes(reader, node, at, &name);
        out.push(window);
    }
    Some(out)
}

/// Reads a table of events and its features.
fn events(reader: &mut Reader<'_>, entry: &Entry, common: &Common, tables: &[Table]) -> Option<EventSource> {
    let at = join(NAME, &entry.key);
    let (table, time) = timed(reader, entry.place, &at, &entry.key, tables)?;
    let fields = reader.fields(&entry.value, &at, &EVENTS)?;
    let by = match fields.get(BY) {
        Some(node) => reader.names(node, &fields.at(BY))?,
        None => common.by.clone(),
    };
    if by.len() != common.by.len() {
        let place = reader.place(&fields.at(BY), &entry.value);
        reader.error(
            place,
            &fields.at(BY),
            format!("`{}` is a list of {} columns, but `history.by` has {}", by.join(", "), by.len(), common.by.len()),
        );
        return None;
    }
    let windows = match fields.get(WINDOWS) {
        Some(node) => windows(reader, node, &fields.at(WINDOWS), true)?,
        None => common.windows.clone(),
    };
    let filter = match fields.get("where") {
        Some(node) => Some(reader.sql(node, &fields.at("where"))?),
        None => None,
    };
    let (mut features, mut asked) = (Vec::new(), false);
    for function in FUNCTIONS {
        let Some(node) = fields.get(function.name) else { continue };
        said(reader, node, &fields, function, &windows, &mut features)?;
        asked = true;
    }
    if !asked {
        let names: Vec<&str> = FUNCTIONS.iter().map(|function| function.name).collect();
        reader
            .error(entry.place, &at, format!("no features are requested for table `{}`", table.name))
            .help(format!("add one of {}", names.join(", ")));
        return None;
    }
    Some(EventSource { table: TimedTable { name: table.name.clone(), time: time.to_owned(), by }, filter, features })
}

/// Reads the argument of one function and appends the resulting features.
fn said(
    reader: &mut Reader<'_>,
    node: &Node,
    fields: &Fields<'_>,
    function: &Function,
    windows: &[Lookback],
    features: &mut Vec<EventFeature>,
) -> Option<()> {
    let at = fields.at(function.name);
    match function.takes {
        Takes::Events if reader.boolean(node, &at)? => features.extend(windows.iter().cloned().map(EventFeature::Count)),
        Takes::Since if reader.boolean(node, &at)? => features.push(EventFeature::Since),
        Takes::Events | Takes::Since => {}
        Takes::Columns => {
            for column in reader.names(node, &at)? {
                features.extend(windows.iter().map(|window| EventFeature::Aggregate {
                    function: function.name.to_owned(),
                    column: column.clone(),
                    window: window.clone(),
                }));
            }
        }
        Takes::Latest => features.extend(reader.names(node, &at)?.into_iter().map(EventFeature::Last)),
        Takes::Lags => {
            if !matches!(node.value, Yaml::Map(_)) {
                reader.expected(node, &at, "a map from columns to lag durations").help("write `lag: {units: [1d, 7d]}`");
                return None;
            }
            for column in reader.entries(node, &at)? {
                let lags = self::windows(reader, &column.value, &join(&at, &column.key), false)?;
                features.extend(lags.into_iter().map(|by| EventFeature::Lag { column: column.key.clone(), by }));
            }
        }
    }
    Some(())
}

/// JSON Schema of the section.
pub fn schema() -> Value {
    let columns = super::columns_schema();
    let windows = json!({
        "description": "Lookback windows before each row: 30d, 12h, 15min, 90s, 2w, all",
        "oneOf": [{"type": "string"}, {"type": "array", "items": {"type": "string"}, "minItems": 1}]
    });
    let argument = |function: &Function| match function.takes {
        Takes::Events | Takes::Since => json!({"type": "boolean"}),
        Takes::Columns | Takes::Latest => columns.clone(),
        Takes::Lags => json!({
            "type": "object",
            "description": "Lag durations by column",
            "minProperties": 1,
            "additionalProperties": windows.clone()
        }),
    };
    let mut properties: serde_json::Map<String, Value> =
        FUNCTIONS.iter().map(|function| (function.name.to_owned(), argument(function))).collect();
    properties.insert("where".into(), json!({"type": "string", "description": "SQL condition that selects the events to use"}));
    properties.insert(BY.into(), columns.clone());
    properties.insert(WINDOWS.into(), windows.clone());
    json!({
        "type": "object",
        "description": "Point-in-time features, computed from the events that were known at each row's time",
        "required": [ROWS, BY],
        "properties": {
            ROWS: {"type": "string", "description": "The table to compute features for"},
            BY: columns,
            WINDOWS: windows,
            ZONE: {"type": "string", "description": "The time zone of days and weeks, such as Europe/Berlin; UTC by default"},
        },
        "additionalProperties": {"type": "object", "additionalProperties": false, "properties": properties}
    })
}
