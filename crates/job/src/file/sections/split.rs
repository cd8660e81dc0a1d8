//! Parser for the `split` section, which assigns rows to the train, validation and test splits.

use serde_json::{Value, json};

use crate::duration::JobDuration;
use crate::{ColumnRoles, Job, PeriodStart, SplitSpec, Stratification, TableSpec, TimeSplit};

use crate::file::params;
use crate::file::read::{JobFileReader, MapFields, MapGrammar, join};
use crate::file::suggest::did_you_mean;
use crate::file::yaml::{YamlNode, YamlScalar, YamlValue, shorten};

const KINDS: &[&str] = &["random", "stratified", "group", "time", "column", "tables"];

const MIGRATION_HINTS: &[(&str, &str)] = &[
    ("test_size", "write `test`: a fraction of all rows"),
    ("test_fraction", "write `test`: a fraction of all rows"),
    ("validation_size", "write `validation`: a fraction of all rows"),
    ("validation_fraction", "write `validation`: a fraction of all rows"),
    ("val", "write `validation`"),
    ("valid", "write `validation`"),
    ("eval", "write `validation`"),
    ("dev", "write `validation`"),
    ("holdout", "write `test`"),
    ("k", "write `folds`"),
    ("cv", "write `folds`"),
    ("k_fold", "write `folds`"),
    ("nfolds", "write `folds`"),
    ("n_splits", "write `folds`"),
    ("train_size", "the training split is whatever `test` and `validation` leave over"),
    ("random_state", "write `seed`"),
    ("shuffle", "rows are assigned by a hash of their ID, so shuffling is unnecessary"),
    ("stratify", "write `by: stratified`, and `column` if it is not the target"),
    ("type", "write `by`"),
    ("method", "write `by`"),
    ("strategy", "write `by`"),
    ("train", "the training split is whatever `test` and `validation` leave over"),
    ("column", "it applies only to `by: column`, `by: time`, `by: group` and `by: stratified`"),
    ("gap", "it applies only to `by: time`"),
    ("embargo", "write `gap`"),
    ("seed", "it applies only to `by: random`, `by: group` and `by: stratified`"),
];

const RANDOM: MapGrammar = MapGrammar {
    description: "a random split",
    keys: &["by", "test", "validation", "folds", "seed"],
    hidden: &[],
    reserved: &[],
    migration_hints: MIGRATION_HINTS,
};

const GROUP: MapGrammar =
    MapGrammar { description: "a split by group", keys: &["by", "column", "test", "validation", "folds", "seed"], ..RANDOM };

const STRATIFIED: MapGrammar = MapGrammar { description: "a stratified split", ..GROUP };

const TIME: MapGrammar =
    MapGrammar { description: "a split by time", keys: &["by", "column", "test", "validation", "gap", "folds"], ..RANDOM };

const TABLES: MapGrammar =
    MapGrammar { description: "a split by tables", keys: &["by", "train", "validation", "test", "folds"], ..RANDOM };

/// The name of the view that `by: tables` creates, and of its column that holds the split.
const VIEW: (&str, &str) = ("split", "segment");

/// Minimum and maximum number of folds.
const FOLDS: (i128, i128) = (2, 20);

const COLUMN: MapGrammar =
    MapGrammar { description: "a split by column", keys: &["by", "column", "train", "validation", "test", "folds"], ..RANDOM };

/// Parses the section. `by: group` sets the group role in `columns`, and `by: tables` appends a view to `tables`.
pub fn read(
    reader: &mut JobFileReader<'_>,
    node: &YamlNode,
    columns: &mut ColumnRoles,
    tables: &mut Vec<TableSpec>,
) -> Option<SplitSpec> {
    match read_split_kind(reader, node)? {
        "column" => {
            let fields = reader.fields(node, "split", &COLUMN)?;
            column(reader, &fields)
        }
        "time" => {
            let fields = reader.fields(node, "split", &TIME)?;
            time(reader, &fields, columns)
        }
        "tables" => {
            let fields = reader.fields(node, "split", &TABLES)?;
            by_tables(reader, &fields, tables)
        }
        "group" => {
            let fields = reader.fields(node, "split", &GROUP)?;
            if let Some(node) = fields.get("column") {
                columns.group = Some(reader.name(node, "split.column")?);
            }
            if columns.group.is_none() && !fields.has_rejected_key {
                reader
                    .missing(&fields, "column")
                    .help("set the prepared column that identifies each row's group: `column: customer_id`");
                return None;
            }
            random(reader, &fields)
        }
        "stratified" => {
            let fields = reader.fields(node, "split", &STRATIFIED)?;
            stratified(reader, &fields, columns)
        }
        _ => {
            let fields = reader.fields(node, "split", &RANDOM)?;
            random(reader, &fields)
        }
    }
}

/// Parses a stratified split: a random split that preserves the class proportions.
fn stratified(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>, columns: &ColumnRoles) -> Option<SplitSpec> {
    let column = match fields.get("column") {
        Some(node) => Some(reader.name(node, "split.column")?),
        None => None,
    };
    if column.is_none() && columns.target.is_none() && !fields.has_rejected_key {
        reader
            .missing(fields, "column")
            .help("set the prepared column that holds the classes; it defaults to the target, if there is one");
        return None;
    }
    if let Some((role, name)) =
        [("group", &columns.group), ("query", &columns.query)].into_iter().find(|(_, name)| name.is_some())
    {
        let name = name.as_deref().unwrap_or_default();
        reader
            .error(
                fields.place,
                "split.by",
                format!("rows with the same `{name}` must stay together, but a stratified split would separate them"),
            )
            .help(format!("write `by: group`, or remove `columns.{role}`"));
        return None;
    }
    let SplitSpec::Random { test, validation, seed, folds, .. } = random(reader, fields)? else { return None };
    Some(SplitSpec::Random {
        test,
        validation,
        seed,
        folds,
        strata: Some(Stratification { column, cuts: Vec::new() }),
        groups: Vec::new(),
    })
}

/// Reads the start of the test or validation period in a time-based split.
fn read_period_start(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>, key: &str) -> Option<Option<PeriodStart>> {
    let Some(node) = fields.get(key) else { return Some(None) };
    let at = fields.path_of(key);
    let since = match reader.scalar(node, &at)? {
        YamlScalar::Float(share) if share > 0.0 && share < 1.0 => Some(PeriodStart::Share(share)),
        YamlScalar::Text(text) => {
            note_minutes(reader, node, &at, &text);
            let ago = JobDuration::parse(&text).map(|length| PeriodStart::Ago(length.seconds));
            ago.or_else(|| params::parse_instant(&text).map(PeriodStart::From))
        }
        _ => None,
    };
    if since.is_none() {
        let help = "`30d` counts back from the most recent row, `2026-06-01` is a date, and `0.2` is a fraction of all rows";
        reader.expected(node, &at, "a duration, a date or a fraction").help(help);
    }
    since.map(Some)
}

/// Adds a note if a duration in minutes may have been meant as months.
pub(super) fn note_minutes(reader: &mut JobFileReader<'_>, node: &YamlNode, at: &str, text: &str) {
    if let Some(note) = JobDuration::month_note(text) {
        let place = reader.place(at, node);
        reader.note(place, at, note);
    }
}

fn time(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>, columns: &ColumnRoles) -> Option<SplitSpec> {
    let (test, validation) = (read_period_start(reader, fields, "test")?, read_period_start(reader, fields, "validation")?);
    let gap = match fields.get("gap") {
        None => 0,
        Some(node) => {
            let text = reader.name(node, "split.gap")?;
            note_minutes(reader, node, "split.gap", &text);
            let length = JobDuration::parse(&text);
            if length.is_none() {
                reader.expected(node, "split.gap", "a duration").help("write `30d`, `12h` or `2w`");
            }
            length?.seconds
        }
    };
    let folds = folds(reader, fields)?;
    let column = match fields.get("column") {
        Some(node) => Some(reader.name(node, "split.column")?),
        None => None,
    };
    if fields.has_rejected_key {
        return None;
    }
    if column.is_none() && columns.time.is_none() {
        reader
            .missing(fields, "column")
            .help("set the prepared column that holds each row's time, either here or as `columns: {time: …}`");
        return None;
    }
    if test.is_none() && (validation.is_none() || folds.is_some()) {
        reader
            .missing(fields, "test")
            .help("write `test: 30d` to test on the most recent 30 days; each fold has the same length");
        return None;
    }
    if folds.is_some() && validation.is_some() {
        reject_validation_with_folds(reader, fields);
        return None;
    }
    Some(SplitSpec::Time(TimeSplit { column, test, validation, gap, folds, ..TimeSplit::default() }))
}

/// Parses `by: tables`, and appends a view that is the union of the tables with the split as a column.
fn by_tables(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>, tables: &mut Vec<TableSpec>) -> Option<SplitSpec> {
    let folds = read_folds_without_validation(reader, fields)?;
    let mut parts = Vec::new();
    for segment in ["train", "validation", "test"] {
        let Some(node) = fields.get(segment) else { continue };
        let at = fields.path_of(segment);
        let name = reader.name(node, &at)?;
        if tables.iter().all(|table| table.name != name) {
            let known: Vec<&str> = tables.iter().map(|table| table.name.as_str()).collect();
            let place = reader.place(&at, node);
            reader.error(place, &at, format!("unknown table `{}`", shorten(&name))).help(did_you_mean(&name, &known));
            return None;
        }
        parts.push(format!("SELECT *, '{segment}' AS {} FROM \"{name}\"", VIEW.1));
    }
    if parts.len() < 2 && !fields.has_rejected_key {
        reader.missing(fields, "train").help("set a table for each split: `{by: tables, train: old_rows, test: new_rows}`");
        return None;
    }
    if tables.iter().any(|table| table.name == VIEW.0) {
        let message = format!("a table named `{}` already exists", VIEW.0);
        reader.error(fields.place, "split", message).help("rename the table: `by: tables` creates a view with that name");
        return None;
    }
    reader.spans.insert(join("tables", VIEW.0), fields.place);
    tables.push(TableSpec::view(VIEW.0, parts.join("\nUNION ALL BY NAME\n")));
    Some(SplitSpec::Column {
        column: VIEW.1.to_owned(),
        train: None,
        validation: None,
        test: None,
        folds,
        joined: false,
        groups: Vec::new(),
    })
}

fn folds(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>) -> Option<Option<u32>> {
    match fields.get("folds") {
        Some(node) => Some(Some(reader.integer(node, "split.folds", FOLDS.0, FOLDS.1)? as u32)),
        None => Some(None),
    }
}

/// Reads `folds`, and rejects it if `validation` is also set.
fn read_folds_without_validation(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>) -> Option<Option<u32>> {
    let folds = folds(reader, fields)?;
    if folds.is_some() && fields.get("validation").is_some() {
        reject_validation_with_folds(reader, fields);
        return None;
    }
    Some(folds)
}

fn reject_validation_with_folds(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>) {
    let place = reader.spans.get("split.validation").unwrap_or(fields.place);
    reader
        .error(place, "split.validation", "`folds` and `validation` cannot be used together")
        .help("remove `validation`: each fold validates a model that is trained on the other folds");
}

/// Reads the kind of split. The rest of the section is parsed only if the kind is valid.
fn read_split_kind(reader: &mut JobFileReader<'_>, node: &YamlNode) -> Option<&'static str> {
    let YamlValue::Map(entries) = &node.value else {
        reader.expected(node, "split", "a map").help("write `split: {by: random, test: 0.2}`");
        return None;
    };
    let Some(entry) = entries.iter().find(|e| e.key == "by") else {
        return Some(if entries.iter().any(|e| e.key == "column") { "column" } else { "random" });
    };
    let place = entry.value.place;
    let word = reader.name(&entry.value, "split.by")?;
    let kind = KINDS.iter().find(|k| **k == word);
    if kind.is_none() {
        reader.error(place, "split.by", format!("`split.by` cannot be `{}`", shorten(&word))).help(did_you_mean(&word, KINDS));
    }
    kind.copied()
}

fn random(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>) -> Option<SplitSpec> {
    let test = fraction(reader, fields, "test");
    let validation = fraction(reader, fields, "validation");
    let seed = match fields.get("seed") {
        Some(node) => Some(reader.integer(node, "split.seed", 0, i128::from(u64::MAX))?),
        None => None,
    };
    let folds = folds(reader, fields)?;
    let (test, validation) = (test?, validation?);
    if folds.is_some() && validation > 0.0 {
        reject_validation_with_folds(reader, fields);
        return None;
    }
    if test + validation >= 1.0 {
        let message = format!("test {test} and validation {validation} leave no rows for training");
        reader.error(fields.place, "split", message).help("their sum must be less than 1");
        return None;
    }
    if test + validation == 0.0 && folds.is_none() && !fields.has_rejected_key {
        reader
            .error(fields.place, "split", "the split has neither test nor validation rows")
            .help("write `test: 0.2` or `folds: 5`, or remove `split` to train on all rows");
        return None;
    }
    Some(SplitSpec::Random {
        test,
        validation,
        seed: seed.and_then(|s| u64::try_from(s).ok()),
        folds,
        strata: None,
        groups: Vec::new(),
    })
}

fn fraction(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>, key: &str) -> Option<f64> {
    let Some(node) = fields.get(key) else { return Some(0.0) };
    let at = fields.path_of(key);
    let value = reader.number(node, &at)?;
    if (0.0..1.0).contains(&value) {
        return Some(value);
    }
    let place = reader.place(&at, node);
    let error = reader.error(place, &at, format!("`{at}` is {value}; it must be a fraction of all rows, 0 ≤ f < 1"));
    if (1.0..100.0).contains(&value) {
        error.help(format!("{value} percent is {}", value / 100.0));
    }
    None
}

fn column(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>) -> Option<SplitSpec> {
    let value = |reader: &mut JobFileReader<'_>, key: &str| match fields.get(key) {
        Some(node) => reader.name(node, &fields.path_of(key)).map(Some),
        None => Some(None),
    };
    let (train, validation, test) = (value(reader, "train")?, value(reader, "validation")?, value(reader, "test")?);
    let Some(node) = fields.get("column") else {
        if !fields.has_rejected_key {
            reader.missing(fields, "column").help("set the prepared column whose values are train, validation or test");
        }
        return None;
    };
    let column = reader.name(node, "split.column")?;
    let words = [("train", &train), ("validation", &validation), ("test", &test)];
    let words = words.map(|(segment, word)| word.clone().unwrap_or_else(|| segment.to_owned()));
    if words[0] == words[1] || words[0] == words[2] || words[1] == words[2] {
        let message = format!("two splits have the same value: {}", words.join(", "));
        reader.error(fields.place, "split", message).help("train, validation and test need different values");
        return None;
    }
    Some(SplitSpec::Column {
        column,
        train,
        validation,
        test,
        folds: read_folds_without_validation(reader, fields)?,
        joined: false,
        groups: Vec::new(),
    })
}

/// Adds notes about data leakage in a random split: training on rows that are later than test rows, and the same entity
/// on both sides.
pub fn note_leakage_risks(reader: &mut JobFileReader<'_>, job: &Job) {
    let ColumnRoles { key, time, group, query, .. } = &job.columns;
    let is_time =
        |name: &&String| time.as_ref() == Some(*name) || job.tables.iter().any(|table| table.time.as_ref() == Some(*name));
    let entity: Vec<&str> = key.iter().filter(|name| !is_time(name)).map(String::as_str).collect();
    if !matches!(job.split, Some(SplitSpec::Random { .. })) {
        return;
    }
    let place = reader.spans.get("split").unwrap_or_default();
    if let Some(time) = time {
        let message = format!(
            "a random split trains on rows with a later `{time}` than some test rows, which can leak the future; `by: \
                 time` tests on the most recent rows"
        );
        reader.note(place, "split", message);
    }
    if group.is_some() || query.is_some() || entity.is_empty() || entity.len() == key.len() {
        return;
    }
    let entity = entity.join(", ");
    let message = format!(
        "a random split puts rows of the same `{entity}` at different times in both the training and the test data; `by: \
         time` tests on later rows, and `by: group` on other entities"
    );
    reader.note(place, "split", message);
}

/// JSON Schema of the section.
pub fn schema() -> Value {
    let fraction = json!({"type": "number", "minimum": 0, "exclusiveMaximum": 1, "default": 0});
    let word = json!({"type": "string", "minLength": 1});
    let folds = json!({"type": "integer", "minimum": FOLDS.0 as i64, "maximum": FOLDS.1 as i64});
    let since = json!({
        "description": "A duration before the most recent row (30d), a date (2026-06-01), or a fraction of all rows (0.2)",
        "type": ["string", "number"]
    });
    json!({"oneOf": [
        {
            "type": "object",
            "required": ["by"],
            "additionalProperties": false,
            "properties": {"by": {"const": "time"}, "column": word, "test": since, "validation": since, "gap": word, "folds": folds}
        },
        {
            "type": "object",
            "required": ["by"],
            "additionalProperties": false,
            "properties": {"by": {"const": "tables"}, "train": word, "validation": word, "test": word, "folds": folds}
        },
        {
            "type": "object",
            "minProperties": 1,
            "additionalProperties": false,
            "properties": {
                "by": {"enum": ["random", "group", "stratified"]},
                "column": {"type": "string", "minLength": 1, "description": "With by: group, the column whose groups stay together. With by: stratified, the class column, which \
                     defaults to the target"},
                "test": fraction,
                "validation": fraction,
                "folds": folds,
                "seed": {"type": "integer", "minimum": 0}
            }
        },
        {
            "type": "object",
            "required": ["column"],
            "additionalProperties": false,
            "properties": {"by": {"const": "column"}, "column": word, "train": word, "validation": word, "test": word, "folds": folds}
        }
    ]})
}
