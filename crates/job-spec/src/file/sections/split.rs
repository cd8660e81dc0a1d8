//! Parser for the `split` section of a job file, which assigns rows to the train, validation and test splits.
//!
//! The readers of optional keys return `Option<Option<T>>`: `None` after reporting an error, and `Some(None)` if the
//! key is absent.

use serde_json::{Value, json};
use sheaf_table_spec::duration::JobDuration;
use sheaf_table_spec::{ColumnRoles, TableSpec};

use crate::file::params;
use crate::file::reader::{JobFileReader, MapFields, MapGrammar, join};
use crate::file::suggest::did_you_mean;
use crate::file::yaml::{YamlNode, YamlScalar, YamlValue, shorten};
use crate::{Job, PeriodStart, SplitSpec, Stratification, TimeSplit};

/// The valid values of `split.by`.
const SPLIT_KINDS: &[&str] = &["random", "stratified", "group", "time", "column", "tables"];

/// Keys from other tools, and keys of other kinds of split, each with the hint to show.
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

/// The name of the view that `by: tables` creates (`.0`), and of its column that holds the split (`.1`). The column
/// name `segment` means data split, and is kept for compatibility.
const SPLIT_VIEW_AND_COLUMN: (&str, &str) = ("split", "segment");

/// Minimum and maximum number of folds.
const FOLD_COUNT_BOUNDS: (i128, i128) = (2, 20);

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
            read_column_split(reader, &fields)
        }
        "time" => {
            let fields = reader.fields(node, "split", &TIME)?;
            read_time_split(reader, &fields, columns)
        }
        "tables" => {
            let fields = reader.fields(node, "split", &TABLES)?;
            read_table_split(reader, &fields, tables)
        }
        "group" => {
            let fields = reader.fields(node, "split", &GROUP)?;
            if let Some(node) = fields.get("column") {
                columns.group = Some(reader.name(node, "split.column")?);
            }
            if columns.group.is_none() && !fields.has_rejected_key {
                reader
                    .report_missing(&fields, "column")
                    .set_hint("set the prepared column that identifies each row's group: `column: customer_id`");
                return None;
            }
            read_random_split(reader, &fields)
        }
        "stratified" => {
            let fields = reader.fields(node, "split", &STRATIFIED)?;
            read_stratified_split(reader, &fields, columns)
        }
        _ => {
            let fields = reader.fields(node, "split", &RANDOM)?;
            read_random_split(reader, &fields)
        }
    }
}

/// Parses a stratified split: a random split that preserves the class proportions.
fn read_stratified_split(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>, columns: &ColumnRoles) -> Option<SplitSpec> {
    let column = match fields.get("column") {
        Some(node) => Some(reader.name(node, "split.column")?),
        None => None,
    };
    if column.is_none() && columns.target.is_none() && !fields.has_rejected_key {
        reader
            .report_missing(fields, "column")
            .set_hint("set the prepared column that holds the classes; it defaults to the target, if there is one");
        return None;
    }
    if let Some((role, name)) =
        [("group", &columns.group), ("query", &columns.query)].into_iter().find(|(_, name)| name.is_some())
    {
        let name = name.as_deref().unwrap_or_default();
        reader
            .error(
                fields.span,
                "split.by",
                format!("rows with the same `{name}` must stay together, but a stratified split would separate them"),
            )
            .set_hint(format!("write `by: group`, or remove `columns.{role}`"));
        return None;
    }
    let SplitSpec::Random { test, validation, seed, folds, .. } = read_random_split(reader, fields)? else { return None };
    Some(SplitSpec::Random {
        test,
        validation,
        seed,
        folds,
        strata: Some(Stratification { column, bucket_boundaries: Vec::new() }),
        groups: Vec::new(),
    })
}

/// Reads the start of the test or validation period in a time-based split.
fn read_period_start(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>, key: &str) -> Option<Option<PeriodStart>> {
    let Some(node) = fields.get(key) else { return Some(None) };
    let key_path = fields.path_of(key);
    let period_start = match reader.scalar(node, &key_path)? {
        YamlScalar::Float(fraction) if fraction > 0.0 && fraction < 1.0 => Some(PeriodStart::Fraction(fraction)),
        YamlScalar::Int(periods) if reader.is_forecast && periods > 0 => u32::try_from(periods).ok().map(PeriodStart::Periods),
        YamlScalar::Text(text) => {
            note_ambiguous_minutes(reader, node, &key_path, &text);
            let relative_start = JobDuration::parse(&text).map(|duration| PeriodStart::SecondsBeforeEnd(duration.seconds));
            relative_start.or_else(|| params::parse_instant(&text).map(PeriodStart::Timestamp))
        }
        _ => None,
    };
    if period_start.is_none() {
        let help = "`30d` counts back from the most recent row, `2026-06-01` is a date, and `0.2` is a fraction of all rows";
        reader.report_expected(node, &key_path, "a duration, a date or a fraction").set_hint(help);
    }
    period_start.map(Some)
}

/// Adds a note if a duration in minutes may have been meant as months.
pub(super) fn note_ambiguous_minutes(reader: &mut JobFileReader<'_>, node: &YamlNode, key_path: &str, text: &str) {
    if let Some(note) = JobDuration::month_note(text) {
        let span = reader.span_of(key_path, node);
        reader.note(span, key_path, note);
    }
}

/// Parses `by: time`, which tests on the most recent rows.
fn read_time_split(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>, columns: &ColumnRoles) -> Option<SplitSpec> {
    let (test, validation) = (read_period_start(reader, fields, "test")?, read_period_start(reader, fields, "validation")?);
    let gap = match fields.get("gap") {
        None => 0,
        Some(node) => {
            let text = reader.name(node, "split.gap")?;
            note_ambiguous_minutes(reader, node, "split.gap", &text);
            let duration = JobDuration::parse(&text);
            if duration.is_none() {
                reader.report_expected(node, "split.gap", "a duration").set_hint("write `30d`, `12h` or `2w`");
            }
            duration?.seconds
        }
    };
    let folds = read_folds(reader, fields)?;
    let column = match fields.get("column") {
        Some(node) => Some(reader.name(node, "split.column")?),
        None => None,
    };
    if fields.has_rejected_key {
        return None;
    }
    if column.is_none() && columns.time.is_none() {
        reader
            .report_missing(fields, "column")
            .set_hint("set the prepared column that holds each row's time, either here or as `columns: {time: …}`");
        return None;
    }
    // A test period is required, unless there is a validation period and no folds. Folds take their length from the
    // test period.
    if test.is_none() && (validation.is_none() || folds.is_some()) {
        reader
            .report_missing(fields, "test")
            .set_hint("write `test: 30d` to test on the most recent 30 days; each fold has the same length");
        return None;
    }
    if folds.is_some() && validation.is_some() {
        reject_validation_with_folds(reader, fields);
        return None;
    }
    Some(SplitSpec::Time(TimeSplit { column, test, validation, gap, folds, ..TimeSplit::default() }))
}

/// Parses `by: tables`, and appends a view that is the union of the tables with the split as a column.
fn read_table_split(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>, tables: &mut Vec<TableSpec>) -> Option<SplitSpec> {
    let folds = read_folds_without_validation(reader, fields)?;
    let mut selects = Vec::new();
    for data_split in ["train", "validation", "test"] {
        let Some(node) = fields.get(data_split) else { continue };
        let key_path = fields.path_of(data_split);
        let name = reader.name(node, &key_path)?;
        if tables.iter().all(|table| table.name != name) {
            let table_names: Vec<&str> = tables.iter().map(|table| table.name.as_str()).collect();
            let span = reader.span_of(&key_path, node);
            reader
                .error(span, &key_path, format!("unknown table `{}`", shorten(&name)))
                .set_hint(did_you_mean(&name, &table_names));
            return None;
        }
        selects.push(format!("SELECT *, '{data_split}' AS {} FROM \"{name}\"", SPLIT_VIEW_AND_COLUMN.1));
    }
    if selects.len() < 2 && !fields.has_rejected_key {
        reader
            .report_missing(fields, "train")
            .set_hint("set a table for each split: `{by: tables, train: old_rows, test: new_rows}`");
        return None;
    }
    if tables.iter().any(|table| table.name == SPLIT_VIEW_AND_COLUMN.0) {
        let message = format!("a table named `{}` already exists", SPLIT_VIEW_AND_COLUMN.0);
        reader.error(fields.span, "split", message).set_hint("rename the table: `by: tables` creates a view with that name");
        return None;
    }
    reader.spans.insert(join("tables", SPLIT_VIEW_AND_COLUMN.0), fields.span);
    tables.push(TableSpec::view(SPLIT_VIEW_AND_COLUMN.0, selects.join("\nUNION ALL BY NAME\n")));
    Some(SplitSpec::Column {
        column: SPLIT_VIEW_AND_COLUMN.1.to_owned(),
        train: None,
        validation: None,
        test: None,
        folds,
        train_on_validation: false,
        groups: Vec::new(),
    })
}

fn read_folds(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>) -> Option<Option<u32>> {
    match fields.get("folds") {
        Some(node) => Some(Some(reader.integer(node, "split.folds", FOLD_COUNT_BOUNDS.0, FOLD_COUNT_BOUNDS.1)? as u32)),
        None => Some(None),
    }
}

/// Reads `folds`, and rejects it if `validation` is also set.
fn read_folds_without_validation(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>) -> Option<Option<u32>> {
    let folds = read_folds(reader, fields)?;
    if folds.is_some() && fields.get("validation").is_some() {
        reject_validation_with_folds(reader, fields);
        return None;
    }
    Some(folds)
}

fn reject_validation_with_folds(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>) {
    let span = reader.spans.get("split.validation").unwrap_or(fields.span);
    reader
        .error(span, "split.validation", "`folds` and `validation` cannot be used together")
        .set_hint("remove `validation`: each fold validates a model that is trained on the other folds");
}

/// Reads the kind of split. The rest of the section is parsed only if the kind is valid.
fn read_split_kind(reader: &mut JobFileReader<'_>, node: &YamlNode) -> Option<&'static str> {
    let YamlValue::Map(entries) = &node.value else {
        reader.report_expected(node, "split", "a map").set_hint("write `split: {by: random, test: 0.2}`");
        return None;
    };
    let Some(entry) = entries.iter().find(|e| e.key == "by") else {
        return Some(if entries.iter().any(|e| e.key == "column") { "column" } else { "random" });
    };
    let span = entry.value.span;
    let kind_name = reader.name(&entry.value, "split.by")?;
    let kind = SPLIT_KINDS.iter().find(|k| **k == kind_name);
    if kind.is_none() {
        reader
            .error(span, "split.by", format!("`split.by` cannot be `{}`", shorten(&kind_name)))
            .set_hint(did_you_mean(&kind_name, SPLIT_KINDS));
    }
    kind.copied()
}

/// Parses the fractions, seed and folds that the random, group and stratified splits share.
fn read_random_split(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>) -> Option<SplitSpec> {
    let test = read_fraction(reader, fields, "test");
    let validation = read_fraction(reader, fields, "validation");
    let seed = match fields.get("seed") {
        Some(node) => Some(reader.integer(node, "split.seed", 0, i128::from(u64::MAX))?),
        None => None,
    };
    let folds = read_folds(reader, fields)?;
    let (test, validation) = (test?, validation?);
    if folds.is_some() && validation > 0.0 {
        reject_validation_with_folds(reader, fields);
        return None;
    }
    if test + validation >= 1.0 {
        let message = format!("test {test} and validation {validation} leave no rows for training");
        reader.error(fields.span, "split", message).set_hint("their sum must be less than 1");
        return None;
    }
    if test + validation == 0.0 && folds.is_none() && !fields.has_rejected_key {
        reader
            .error(fields.span, "split", "the split has neither test nor validation rows")
            .set_hint("write `test: 0.2` or `folds: 5`, or remove `split` to train on all rows");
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

/// Reads a fraction in `[0, 1)`, which is 0 if the key is absent.
fn read_fraction(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>, key: &str) -> Option<f64> {
    let Some(node) = fields.get(key) else { return Some(0.0) };
    let key_path = fields.path_of(key);
    let value = reader.number(node, &key_path)?;
    if (0.0..1.0).contains(&value) {
        return Some(value);
    }
    let span = reader.span_of(&key_path, node);
    let error = reader.error(span, &key_path, format!("`{key_path}` is {value}; it must be a fraction of all rows, 0 ≤ f < 1"));
    // The user probably gave a percentage.
    if (1.0..100.0).contains(&value) {
        error.set_hint(format!("{value} percent is {}", value / 100.0));
    }
    None
}

/// Parses `by: column`, in which the value of a column names each row's split.
fn read_column_split(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>) -> Option<SplitSpec> {
    let read_split_value = |reader: &mut JobFileReader<'_>, key: &str| match fields.get(key) {
        Some(node) => reader.name(node, &fields.path_of(key)).map(Some),
        None => Some(None),
    };
    let (train, validation, test) =
        (read_split_value(reader, "train")?, read_split_value(reader, "validation")?, read_split_value(reader, "test")?);
    let Some(node) = fields.get("column") else {
        if !fields.has_rejected_key {
            reader
                .report_missing(fields, "column")
                .set_hint("set the prepared column whose values are train, validation or test");
        }
        return None;
    };
    let column = reader.name(node, "split.column")?;
    let split_values = [("train", &train), ("validation", &validation), ("test", &test)];
    let split_values =
        split_values.map(|(data_split, explicit_value)| explicit_value.clone().unwrap_or_else(|| data_split.to_owned()));
    if split_values[0] == split_values[1] || split_values[0] == split_values[2] || split_values[1] == split_values[2] {
        let message = format!("two splits have the same value: {}", split_values.join(", "));
        reader.error(fields.span, "split", message).set_hint("train, validation and test need different values");
        return None;
    }
    Some(SplitSpec::Column {
        column,
        train,
        validation,
        test,
        folds: read_folds_without_validation(reader, fields)?,
        train_on_validation: false,
        groups: Vec::new(),
    })
}

/// Adds notes about data leakage in a random split: training on rows that are later than test rows, and the same entity
/// on both sides.
pub fn note_leakage_risks(reader: &mut JobFileReader<'_>, job: &Job) {
    let ColumnRoles { key, time, group, query, .. } = &job.columns;
    let is_time =
        |name: &&String| time.as_ref() == Some(*name) || job.tables.iter().any(|table| table.time.as_ref() == Some(*name));
    // The key columns other than times identify the entity, such as a customer.
    let entity_columns: Vec<&str> = key.iter().filter(|name| !is_time(name)).map(String::as_str).collect();
    if !matches!(job.split, Some(SplitSpec::Random { .. })) {
        return;
    }
    let span = reader.spans.get("split").unwrap_or_default();
    if let Some(time) = time {
        let message = format!(
            "a random split trains on rows with a later `{time}` than some test rows, which can leak the future; `by: \
                 time` tests on the most recent rows"
        );
        reader.note(span, "split", message);
    }
    // An entity can repeat only if the key has both entity and time columns. A group or query column already keeps its
    // rows together.
    if group.is_some() || query.is_some() || entity_columns.is_empty() || entity_columns.len() == key.len() {
        return;
    }
    let entity_columns = entity_columns.join(", ");
    let message = format!(
        "a random split puts rows of the same `{entity_columns}` at different times in both the training and the test data; `by: \
         time` tests on later rows, and `by: group` on other entities"
    );
    reader.note(span, "split", message);
}

/// JSON Schema of the section.
pub fn schema() -> Value {
    let fraction = json!({"type": "number", "minimum": 0, "exclusiveMaximum": 1, "default": 0});
    let name = json!({"type": "string", "minLength": 1});
    let folds = json!({"type": "integer", "minimum": FOLD_COUNT_BOUNDS.0 as i64, "maximum": FOLD_COUNT_BOUNDS.1 as i64});
    let period_start = json!({
        "description": "A duration before the most recent row (30d), a date (2026-06-01), a fraction of all rows (0.2), or a forecast's number of periods",
        "type": ["string", "number"]
    });
    json!({"oneOf": [
        {
            "type": "object",
            "required": ["by"],
            "additionalProperties": false,
            "properties": {"by": {"const": "time"}, "column": name, "test": period_start, "validation": period_start, "gap": name, "folds": folds}
        },
        {
            "type": "object",
            "required": ["by"],
            "additionalProperties": false,
            "properties": {"by": {"const": "tables"}, "train": name, "validation": name, "test": name, "folds": folds}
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
            "properties": {"by": {"const": "column"}, "column": name, "train": name, "validation": name, "test": name, "folds": folds}
        }
    ]})
}
