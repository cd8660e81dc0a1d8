//! Parser for the `history` section: point-in-time features computed from event tables.
//!
//! The section becomes a view named `history` that follows all tables, so planning, training and scoring treat it like
//! any other view. See [`crate::history`].

use serde_json::{Value, json};

use crate::TableSpec;
use crate::features::zone::{TimeZoneSpec, suggest_zone};
use crate::file::SourceSpan;
use crate::file::read::{JobFileReader, MapFields, MapGrammar, join};
use crate::file::suggest::did_you_mean;
use crate::file::yaml::{YamlEntry, YamlNode, YamlValue, shorten};
use crate::history::{EventFeature, EventSource, HistorySpec, LookbackWindow, NAME, TimedTable};

const ROWS: &str = "rows";
const BY: &str = "by";
const WINDOWS: &str = "windows";
const ZONE: &str = "zone";

/// A function that computes a feature from the events of an entity.
struct EventFunction {
    name: &'static str,
    argument: FunctionArgument,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum FunctionArgument {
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

const FUNCTIONS: &[EventFunction] = &[
    EventFunction { name: "count", argument: FunctionArgument::Events },
    EventFunction { name: "distinct", argument: FunctionArgument::Columns },
    EventFunction { name: "sum", argument: FunctionArgument::Columns },
    EventFunction { name: "mean", argument: FunctionArgument::Columns },
    EventFunction { name: "min", argument: FunctionArgument::Columns },
    EventFunction { name: "max", argument: FunctionArgument::Columns },
    EventFunction { name: "last", argument: FunctionArgument::Latest },
    EventFunction { name: "since", argument: FunctionArgument::Since },
    EventFunction { name: "lag", argument: FunctionArgument::Lags },
];

const EVENTS: MapGrammar = MapGrammar {
    description: "an event table in `history`",
    keys: &["count", "distinct", "sum", "mean", "min", "max", "last", "since", "lag", "where", BY, WINDOWS],
    hidden: &[],
    reserved: &[],
    migration_hints: &[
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
struct SectionDefaults {
    by: Vec<String>,
    windows: Vec<LookbackWindow>,
}

/// Parses the section into a view. `tables` are the job's tables.
pub fn read(reader: &mut JobFileReader<'_>, place: SourceSpan, node: &YamlNode, tables: &[TableSpec]) -> Option<TableSpec> {
    let entries = reader.entries(node, NAME)?;
    if tables.iter().any(|table| table.name == NAME) {
        reader
            .error(place, NAME, "a table named `history` already exists")
            .help("rename the table: this section creates a view with that name");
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
    let (rows, time) = find_timed_table(reader, rows.place, &join(NAME, ROWS), &name, tables)?;
    let by = reader.names(&by.value, &join(NAME, BY))?;
    let windows = match find(WINDOWS) {
        Some(entry) => read_windows(reader, &entry.value, &join(NAME, WINDOWS), true)?,
        None => vec![LookbackWindow::all()],
    };
    let common = SectionDefaults { by, windows };
    // An event table may also be named `zone`. In that case the value is a map.
    let is_zone = |entry: &YamlEntry| entry.key == ZONE && !matches!(entry.value.value, YamlValue::Map(_));
    let zone = match find(ZONE).filter(|entry| is_zone(entry)) {
        Some(entry) => Some(read_zone(reader, &entry.value)?),
        None => None,
    };
    let is_source =
        |entry: &&YamlEntry| ![ROWS, BY, WINDOWS].contains(&entry.key.as_str()) && !is_zone(entry) && !entry.value.is_null();
    let sources: Vec<_> =
        entries.iter().filter(is_source).map(|entry| read_event_source(reader, entry, &common, tables)).collect();
    if sources.is_empty() {
        reader
            .error(place, NAME, "`history` has no event tables")
            .help("add an event table and its features: `sessions: {count: true}`");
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

fn read_zone(reader: &mut JobFileReader<'_>, node: &YamlNode) -> Option<String> {
    let at = join(NAME, ZONE);
    let zone = reader.name(node, &at)?;
    if TimeZoneSpec::parse(&zone).is_none() {
        let place = reader.place(&at, node);
        reader.error(place, &at, format!("unknown time zone `{}`", shorten(&zone))).help(suggest_zone(&zone));
        return None;
    }
    Some(zone)
}

/// Looks up a table and its `time` column. Records an error if either is missing.
fn find_timed_table<'t>(
    reader: &mut JobFileReader<'_>,
    place: SourceSpan,
    at: &str,
    name: &str,
    tables: &'t [TableSpec],
) -> Option<(&'t TableSpec, &'t str)> {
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
fn read_windows(reader: &mut JobFileReader<'_>, node: &YamlNode, at: &str, may_be_all: bool) -> Option<Vec<LookbackWindow>> {
    let names = reader.names(node, at)?;
    let mut out = Vec::new();
    for name in names {
        let all = (may_be_all && name == "all").then(LookbackWindow::all);
        let Some(window) = all.or_else(|| LookbackWindow::parse(&name)) else {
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
fn read_event_source(
    reader: &mut JobFileReader<'_>,
    entry: &YamlEntry,
    common: &SectionDefaults,
    tables: &[TableSpec],
) -> Option<EventSource> {
    let at = join(NAME, &entry.key);
    let (table, time) = find_timed_table(reader, entry.place, &at, &entry.key, tables)?;
    let fields = reader.fields(&entry.value, &at, &EVENTS)?;
    let by = match fields.get(BY) {
        Some(node) => reader.names(node, &fields.path_of(BY))?,
        None => common.by.clone(),
    };
    if by.len() != common.by.len() {
        let place = reader.place(&fields.path_of(BY), &entry.value);
        reader.error(
            place,
            &fields.path_of(BY),
            format!("`{}` is a list of {} columns, but `history.by` has {}", by.join(", "), by.len(), common.by.len()),
        );
        return None;
    }
    let windows = match fields.get(WINDOWS) {
        Some(node) => read_windows(reader, node, &fields.path_of(WINDOWS), true)?,
        None => common.windows.clone(),
    };
    let filter = match fields.get("where") {
        Some(node) => Some(reader.sql(node, &fields.path_of("where"))?),
        None => None,
    };
    let (mut features, mut has_function) = (Vec::new(), false);
    for function in FUNCTIONS {
        let Some(node) = fields.get(function.name) else { continue };
        read_function(reader, node, &fields, function, &windows, &mut features)?;
        has_function = true;
    }
    if !has_function {
        let names: Vec<&str> = FUNCTIONS.iter().map(|function| function.name).collect();
        reader
            .error(entry.place, &at, format!("no features are requested for table `{}`", table.name))
            .help(format!("add one of {}", names.join(", ")));
        return None;
    }
    Some(EventSource { table: TimedTable { name: table.name.clone(), time: time.to_owned(), by }, filter, features })
}

/// Reads the argument of one function and appends the resulting features.
fn read_function(
    reader: &mut JobFileReader<'_>,
    node: &YamlNode,
    fields: &MapFields<'_>,
    function: &EventFunction,
    windows: &[LookbackWindow],
    features: &mut Vec<EventFeature>,
) -> Option<()> {
    let at = fields.path_of(function.name);
    match function.argument {
        FunctionArgument::Events if reader.boolean(node, &at)? => {
            features.extend(windows.iter().cloned().map(EventFeature::Count))
        }
        FunctionArgument::Since if reader.boolean(node, &at)? => features.push(EventFeature::Since),
        FunctionArgument::Events | FunctionArgument::Since => {}
        FunctionArgument::Columns => {
            for column in reader.names(node, &at)? {
                features.extend(windows.iter().map(|window| EventFeature::Aggregate {
                    function: function.name.to_owned(),
                    column: column.clone(),
                    window: window.clone(),
                }));
            }
        }
        FunctionArgument::Latest => features.extend(reader.names(node, &at)?.into_iter().map(EventFeature::Last)),
        FunctionArgument::Lags => {
            if !matches!(node.value, YamlValue::Map(_)) {
                reader.expected(node, &at, "a map from columns to lag durations").help("write `lag: {units: [1d, 7d]}`");
                return None;
            }
            for column in reader.entries(node, &at)? {
                let lags = self::read_windows(reader, &column.value, &join(&at, &column.key), false)?;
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
    let argument = |function: &EventFunction| match function.argument {
        FunctionArgument::Events | FunctionArgument::Since => json!({"type": "boolean"}),
        FunctionArgument::Columns | FunctionArgument::Latest => columns.clone(),
        FunctionArgument::Lags => json!({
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
