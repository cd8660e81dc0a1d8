//! Parser for the `point_in_time` section: point-in-time features computed from event tables.
//!
//! The section becomes a view named `history` that follows all tables, so planning, training and scoring treat it like
//! any other view. `history` is also the deprecated name of the section. See [`sheaf_sql_spec::history`].

use serde_json::{Value, json};
use sheaf_sql_spec::history::{EventFeature, EventSource, HistorySpec, LookbackWindow, NAME, TimedTable};
use sheaf_table_spec::TableSpec;
use sheaf_table_spec::time_zone::TimeZoneSpec;

use crate::features::time_zone::suggest_zone;
use crate::file::SourceSpan;
use crate::file::reader::{JobFileReader, MapFields, MapGrammar, join};
use crate::file::suggest::did_you_mean;
use crate::file::yaml::{YamlEntry, YamlNode, YamlValue, shorten};

/// The key that names the table to compute features for.
const ROWS: &str = "rows";
/// The key that lists the columns that identify an entity, such as a customer.
const BY: &str = "by";
/// The key of an event table that lists the columns of the rows which its own keys match.
const FOR: &str = "for";
/// The key that lists the lookback windows.
const WINDOWS: &str = "windows";
/// The key that names the time zone of days and weeks.
const ZONE: &str = "zone";

/// A function that computes a feature from the events of an entity.
struct EventFunction {
    name: &'static str,
    argument: FunctionArgument,
}

/// The kind of argument that an event function takes in the job file.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FunctionArgument {
    /// Takes `true`, and counts the events in each window.
    EventCount,
    /// Takes columns, and aggregates each over each window.
    Columns,
    /// Takes columns, and gives the latest non-null value of each. It uses no window.
    LatestValue,
    /// Takes `true`, and gives the days since the latest event. It uses no window.
    TimeSinceLastEvent,
    /// Takes a map from columns to lag durations.
    Lags,
}

const FUNCTIONS: &[EventFunction] = &[
    EventFunction { name: "count", argument: FunctionArgument::EventCount },
    EventFunction { name: "distinct", argument: FunctionArgument::Columns },
    EventFunction { name: "sum", argument: FunctionArgument::Columns },
    EventFunction { name: "mean", argument: FunctionArgument::Columns },
    EventFunction { name: "min", argument: FunctionArgument::Columns },
    EventFunction { name: "max", argument: FunctionArgument::Columns },
    EventFunction { name: "last", argument: FunctionArgument::LatestValue },
    EventFunction { name: "since", argument: FunctionArgument::TimeSinceLastEvent },
    EventFunction { name: "lag", argument: FunctionArgument::Lags },
];

const EVENTS: MapGrammar = MapGrammar {
    description: "an event table of point-in-time features",
    keys: &["count", "distinct", "sum", "mean", "min", "max", "last", "since", "lag", "where", BY, FOR, WINDOWS],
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
struct SectionDefaults<'f> {
    /// The name that the file uses for the section.
    section: &'f str,
    entity_columns: Vec<String>,
    windows: Vec<LookbackWindow>,
}

/// Parses the section into a view. `tables` are the job's tables.
pub fn read(reader: &mut JobFileReader<'_>, section_entry: &YamlEntry, tables: &[TableSpec]) -> Option<TableSpec> {
    let (section, span) = (section_entry.key.as_str(), section_entry.span);
    let entries = reader.entries(&section_entry.value, section)?;
    if tables.iter().any(|table| table.name == NAME) {
        reader
            .error(span, section, "a table named `history` already exists")
            .set_hint("rename the table: this section creates a view with that name");
        return None;
    }
    let find_entry = |key: &str| entries.iter().find(|entry| entry.key == key && !entry.value.is_null());
    let mut require_key = |key: &str, example: &str| {
        let key_entry = find_entry(key);
        if key_entry.is_none() {
            reader.error(span, &join(section, key), format!("`{section}.{key}` is missing")).set_hint(example);
        }
        key_entry
    };
    let (rows, entity_key) = (
        require_key(ROWS, "set the table to compute features for: `rows: customers`"),
        require_key(BY, "set the columns that identify the entity: `by: customer_id`"),
    );
    let (rows, entity_key) = (rows?, entity_key?);
    let name = reader.name(&rows.value, &join(section, ROWS))?;
    let (rows, time) = find_timed_table(reader, rows.span, &join(section, ROWS), &name, tables)?;
    let entity_key = reader.names(&entity_key.value, &join(section, BY))?;
    let windows = match find_entry(WINDOWS) {
        Some(entry) => read_windows(reader, &entry.value, &join(section, WINDOWS), /* allow_unbounded */ true)?,
        None => vec![LookbackWindow::unbounded()],
    };
    let defaults = SectionDefaults { section, entity_columns: entity_key, windows };
    // An event table may also be named `zone`. In that case the value is a map.
    let is_zone = |entry: &YamlEntry| entry.key == ZONE && !matches!(entry.value.value, YamlValue::Map(_));
    let zone = match find_entry(ZONE).filter(|entry| is_zone(entry)) {
        Some(entry) => Some(read_zone(reader, &entry.value, section)?),
        None => None,
    };
    // Every other key names an event table.
    let is_source =
        |entry: &&YamlEntry| ![ROWS, BY, WINDOWS].contains(&entry.key.as_str()) && !is_zone(entry) && !entry.value.is_null();
    let sources: Vec<_> =
        entries.iter().filter(is_source).map(|entry| read_event_source(reader, entry, &defaults, tables)).collect();
    if sources.is_empty() {
        reader
            .error(span, section, format!("`{section}` has no event tables"))
            .set_hint("add an event table and its features: `sessions: {count: true}`");
        return None;
    }
    reader.spans.insert(join("tables", NAME), span);
    let rows = TimedTable { name: rows.name.clone(), time: time.to_owned(), entity_keys: defaults.entity_columns };
    let spec = HistorySpec { rows, time_zone: zone, sources: sources.into_iter().collect::<Option<_>>()? };
    match spec.to_view() {
        Ok(view) => Some(view),
        Err(error) => {
            reader.error(span, section, error.message);
            None
        }
    }
}

pub(super) fn read_zone(reader: &mut JobFileReader<'_>, node: &YamlNode, section: &str) -> Option<String> {
    let key_path = join(section, ZONE);
    let zone = reader.name(node, &key_path)?;
    if TimeZoneSpec::parse(&zone).is_none() {
        let span = reader.span_of(&key_path, node);
        reader.error(span, &key_path, format!("unknown time zone `{}`", shorten(&zone))).set_hint(suggest_zone(&zone));
        return None;
    }
    Some(zone)
}

/// Looks up a table and its `time` column. Records an error if either is missing.
fn find_timed_table<'t>(
    reader: &mut JobFileReader<'_>,
    span: SourceSpan,
    key_path: &str,
    name: &str,
    tables: &'t [TableSpec],
) -> Option<(&'t TableSpec, &'t str)> {
    let Some(table) = tables.iter().find(|table| table.name == name) else {
        let table_names: Vec<&str> = tables.iter().map(|table| table.name.as_str()).collect();
        let hint = did_you_mean(name, &table_names);
        reader.error(span, key_path, format!("unknown table `{}`", shorten(name))).set_hint(hint);
        return None;
    };
    let Some(time) = &table.time else {
        let example = if table.sql.is_some() { "sql: …" } else { "path: …" };
        reader
            .error(span, key_path, format!("table `{name}` has no `time` column that records when its rows became known"))
            .set_hint(format!("set the column: `tables: {{{name}: {{{example}, time: COLUMN}}}}`"));
        return None;
    };
    Some((table, time))
}

/// Reads a list of durations. `allow_unbounded` also allows the unbounded window `all`.
fn read_windows(
    reader: &mut JobFileReader<'_>,
    node: &YamlNode,
    key_path: &str,
    allow_unbounded: bool,
) -> Option<Vec<LookbackWindow>> {
    let names = reader.names(node, key_path)?;
    let mut windows = Vec::new();
    for name in names {
        let unbounded = (allow_unbounded && name == "all").then(LookbackWindow::unbounded);
        let Some(window) = unbounded.or_else(|| LookbackWindow::parse(&name)) else {
            let span = reader.span_of(key_path, node);
            let examples = if allow_unbounded {
                "write `30d`, `12h`, `15min`, `90s`, `2w` or `all`"
            } else {
                "write `7d`, `12h` or `15min`"
            };
            reader.error(span, key_path, format!("`{}` is not a valid duration", shorten(&name))).set_hint(examples);
            return None;
        };
        super::split::note_ambiguous_minutes(reader, node, key_path, &name);
        windows.push(window);
    }
    Some(windows)
}

/// Reads a table of events and its features.
fn read_event_source(
    reader: &mut JobFileReader<'_>,
    entry: &YamlEntry,
    defaults: &SectionDefaults<'_>,
    tables: &[TableSpec],
) -> Option<EventSource> {
    let key_path = join(defaults.section, &entry.key);
    let (table, time) = find_timed_table(reader, entry.span, &key_path, &entry.key, tables)?;
    let fields = reader.fields(&entry.value, &key_path, &EVENTS)?;
    let row_keys = match fields.get(FOR) {
        Some(node) => reader.names(node, &fields.path_of(FOR))?,
        None => Vec::new(),
    };
    let (matched_keys, their_path) = match row_keys.is_empty() {
        true => (&defaults.entity_columns, join(defaults.section, BY)),
        false => (&row_keys, fields.path_of(FOR)),
    };
    let entity_columns = match fields.get(BY) {
        Some(node) => reader.names(node, &fields.path_of(BY))?,
        None => matched_keys.clone(),
    };
    if entity_columns.len() != matched_keys.len() {
        let span = reader.span_of(&fields.path_of(BY), &entry.value);
        reader.error(
            span,
            &fields.path_of(BY),
            format!(
                "`{}` is a list of {} columns, but `{their_path}` has {}",
                entity_columns.join(", "),
                entity_columns.len(),
                matched_keys.len()
            ),
        );
        return None;
    }
    let windows = match fields.get(WINDOWS) {
        Some(node) => read_windows(reader, node, &fields.path_of(WINDOWS), /* allow_unbounded */ true)?,
        None => defaults.windows.clone(),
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
            .error(entry.span, &key_path, format!("no features are requested for table `{}`", table.name))
            .set_hint(format!("add one of {}", names.join(", ")));
        return None;
    }
    Some(EventSource {
        table: TimedTable { name: table.name.clone(), time: time.to_owned(), entity_keys: entity_columns },
        row_keys,
        alias: None,
        filter,
        features,
    })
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
    let key_path = fields.path_of(function.name);
    match function.argument {
        FunctionArgument::EventCount if reader.boolean(node, &key_path)? => {
            features.extend(windows.iter().cloned().map(EventFeature::Count))
        }
        FunctionArgument::TimeSinceLastEvent if reader.boolean(node, &key_path)? => features.push(EventFeature::DaysSince),
        FunctionArgument::EventCount | FunctionArgument::TimeSinceLastEvent => {}
        FunctionArgument::Columns => {
            for column in reader.names(node, &key_path)? {
                features.extend(windows.iter().map(|window| EventFeature::Aggregate {
                    function: function.name.to_owned(),
                    column: column.clone(),
                    window: window.clone(),
                }));
            }
        }
        FunctionArgument::LatestValue => features.extend(reader.names(node, &key_path)?.into_iter().map(EventFeature::Last)),
        FunctionArgument::Lags => {
            if !matches!(node.value, YamlValue::Map(_)) {
                reader
                    .report_expected(node, &key_path, "a map from columns to lag durations")
                    .set_hint("write `lag: {units: [1d, 7d]}`");
                return None;
            }
            for column in reader.entries(node, &key_path)? {
                // A lag cannot be the unbounded window `all`.
                let lags =
                    self::read_windows(reader, &column.value, &join(&key_path, &column.key), /* allow_unbounded */ false)?;
                features.extend(lags.into_iter().map(|lag| EventFeature::Lag { column: column.key.clone(), by: lag }));
            }
        }
    }
    Some(())
}

/// Returns the JSON Schema of the section.
pub fn schema() -> Value {
    let columns = super::columns_schema();
    let windows = json!({
        "description": "Lookback windows before each row: 30d, 12h, 15min, 90s, 2w, all",
        "oneOf": [{"type": "string"}, {"type": "array", "items": {"type": "string"}, "minItems": 1}]
    });
    let argument = |function: &EventFunction| match function.argument {
        FunctionArgument::EventCount | FunctionArgument::TimeSinceLastEvent => json!({"type": "boolean"}),
        FunctionArgument::Columns | FunctionArgument::LatestValue => columns.clone(),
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
    properties.insert(FOR.into(), columns.clone());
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
