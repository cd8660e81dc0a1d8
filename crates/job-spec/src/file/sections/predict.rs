//! Parser for the `predict`, `write` and `model` sections of a job file: batch prediction, output of intermediate
//! results, and use of an existing model.

use std::path::Path;

use serde_json::{Value, json};
use sheaf_learn::recommender::top_k::MAX_TOP;
use sheaf_model_spec::matrix_side::MatrixSide;
use sheaf_table_spec::{AppTransaction, SchemaMode, TableFormat, TextOutput, WriteMode, WriteOptions};

use super::tables;
use crate::file::reader::{JobFileReader, MapFields, MapGrammar, join};
use crate::file::suggest::did_you_mean;
use crate::file::yaml::{YamlNode, YamlScalar, shorten};
use crate::{
    ContributionOutput, Job, MAX_CONTRIBUTIONS, PredictSection, PredictionDetails, RecommenderOperation, RecommenderQuery,
    WriteSpec,
};

const PREDICT: MapGrammar = MapGrammar {
    description: "`predict`",
    keys: &[
        "from",
        "tables",
        "where",
        "keep",
        "to",
        "mode",
        "format",
        "partition_by",
        "replace_where",
        "schema_mode",
        "explain",
        "leaves",
        "staged",
        "recommend",
        "similar",
        "factors",
        "top",
    ],
    hidden: &[],
    reserved: &["partitions"],
    migration_hints: &[
        ("output", "write `to`"),
        ("path", "write `to`"),
        ("append", "write `mode: append`"),
        ("overwrite", "write `mode: overwrite`"),
        ("input", "write `tables: {name: path}`; `from` picks a table or view"),
        ("table", "write `from`"),
        ("view", "write `from`"),
        ("filter", "write `where`"),
        ("columns", "write `keep`"),
        ("passthrough", "write `keep`"),
        ("pred_contrib", "write `explain: true`, or `explain: N` for the N largest"),
        ("pred_contribs", "write `explain: true`, or `explain: N` for the N largest"),
        ("shap", "write `explain: true`, or `explain: N` for the N largest"),
        ("contributions", "write `explain: true`, or `explain: N` for the N largest"),
        ("leafCol", "write `leaves: true`"),
        ("pred_leaf", "write `leaves: true`"),
        ("leaf", "write `leaves: true`"),
        ("model", "`predict` uses the job's own model; to use an existing one, set the top-level key `model`"),
    ],
};

const WRITE: MapGrammar = MapGrammar {
    description: "`write`",
    keys: &["prepared", "features", "mode", "format", "ordered", "partition_by", "text", "replace_where", "schema_mode"],
    hidden: &["replaces_any_files", "spark", "files", "file_types", "creates_table", "user_metadata", "transaction"],
    reserved: &[],
    migration_hints: &[
        ("append", "write `mode: append`"),
        ("to", "write `prepared: DIR`, `features: DIR` or both"),
        ("path", "write `prepared: DIR`, `features: DIR` or both"),
        ("output", "write `prepared: DIR`, `features: DIR` or both"),
        ("predictions", "write `predict: {to: DIR}`"),
        ("matrix", "write `features`"),
        ("partitionBy", "write `partition_by`"),
        ("replaceWhere", "write `replace_where`"),
        ("partitionOverwriteMode", "write `mode: overwrite_partitions`"),
        ("mergeSchema", "write `schema_mode: merge`"),
        ("overwriteSchema", "write `schema_mode: overwrite`"),
        ("order_by", "end `prepare` with ORDER BY, and write `ordered: true`"),
    ],
};

const TRANSACTION: MapGrammar =
    MapGrammar { description: "`transaction`", keys: &["app_id", "version"], hidden: &[], reserved: &[], migration_hints: &[] };

const TEXT: MapGrammar =
    MapGrammar { description: "`text`", keys: &["extension", "header"], hidden: &[], reserved: &[], migration_hints: &[] };

/// Pattern of a model reference: `name`, `name@version`, `name@alias`, `name@latest` or a job ID.
const MODEL_PATTERN: &str = "^[A-Za-z0-9._-]+(@[a-z0-9._-]+)?$";

/// Reads the section `predict`.
pub fn read(reader: &mut JobFileReader<'_>, node: &YamlNode) -> Option<PredictSection> {
    let fields = reader.fields(node, "predict", &PREDICT)?;
    let from = fields.get("from").and_then(|value_node| reader.name(value_node, &fields.path_of("from")));
    let tables = fields
        .get("tables")
        .map(|value_node| tables::read_table_map(reader, value_node, &fields.path_of("tables")))
        .unwrap_or_default();
    let filter = fields.get("where").and_then(|value_node| reader.sql(value_node, &fields.path_of("where")));
    let keep = fields.get("keep").and_then(|value_node| reader.names(value_node, &fields.path_of("keep"))).unwrap_or_default();
    let to = match fields.get("to") {
        Some(node) => read_output_directory(reader, node, &fields.path_of("to")),
        None => {
            if !fields.has_rejected_key {
                reader.report_missing(&fields, "to").set_hint("set the output directory for the predictions: `to: scored/`");
            }
            None
        }
    };
    let (mode, format, details) = (read_mode(reader, &fields), read_format(reader, &fields), read_details(reader, &fields));
    let partition_by = fields.get("partition_by").and_then(|node| reader.names(node, "predict.partition_by")).unwrap_or_default();
    let options = read_options(reader, &fields);
    Some(PredictSection { from, tables, filter, keep, to: to?, mode, format, partition_by, options, details })
}

fn read_options(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>) -> WriteOptions {
    let names = SchemaMode::ALL.map(|(name, _)| name);
    let mode_name = fields.get("schema_mode").and_then(|node| reader.keyword(node, &fields.path_of("schema_mode"), &names, &[]));
    WriteOptions {
        user_metadata: fields.get("user_metadata").and_then(|node| reader.text(node, "write.user_metadata")),
        transaction: fields.get("transaction").and_then(|node| read_transaction(reader, node)),
        replace_where: fields.get("replace_where").and_then(|node| reader.sql(node, &fields.path_of("replace_where"))),
        schema_mode: SchemaMode::ALL.into_iter().find(|(name, _)| mode_name == Some(*name)).map(|(_, mode)| mode),
        replaces_any_files: fields
            .get("replaces_any_files")
            .and_then(|node| reader.boolean(node, "write.replaces_any_files"))
            .unwrap_or(false),
        files: fields.get("files").and_then(|node| reader.deserialize(node, "write.files")),
        file_types: fields.get("file_types").and_then(|node| reader.deserialize(node, "write.file_types")).unwrap_or_default(),
        creates_table: fields.get("creates_table").and_then(|node| reader.boolean(node, "write.creates_table")).unwrap_or(false),
        spark: fields.get("spark").and_then(|node| reader.deserialize(node, "write.spark")),
        ..WriteOptions::default()
    }
}

fn read_transaction(reader: &mut JobFileReader<'_>, node: &YamlNode) -> Option<AppTransaction> {
    let fields = reader.fields(node, "write.transaction", &TRANSACTION)?;
    for key in TRANSACTION.keys.iter().filter(|key| fields.get(key).is_none()) {
        reader.report_missing(&fields, key);
    }
    let app_id = reader.name(fields.get("app_id")?, &fields.path_of("app_id"))?;
    let version = reader.integer(fields.get("version")?, &fields.path_of("version"), 0, i64::MAX.into())?;
    Some(AppTransaction { app_id, version: i64::try_from(version).ok()? })
}

/// Reads `mode`, the handling of existing rows in the output directory.
fn read_mode(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>) -> WriteMode {
    let Some(node) = fields.get("mode") else { return WriteMode::default() };
    let names = WriteMode::ALL.map(|(name, _)| name);
    let mode_name = reader.keyword(node, &fields.path_of("mode"), &names, &[]);
    WriteMode::ALL.into_iter().find(|(name, _)| mode_name == Some(*name)).map_or_else(WriteMode::default, |(_, mode)| mode)
}

/// Supported output formats.
const OUTPUT_FORMATS: [TableFormat; 2] = [TableFormat::Parquet, TableFormat::Delta];

fn read_format(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>) -> Option<TableFormat> {
    let format_name =
        reader.keyword(fields.get("format")?, &fields.path_of("format"), &OUTPUT_FORMATS.map(TableFormat::name), &[])?;
    OUTPUT_FORMATS.into_iter().find(|format| format.name() == format_name)
}

/// Reads the additional outputs to write with the predictions.
fn read_details(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>) -> PredictionDetails {
    let mut read_count =
        |key: &str, max: u32| fields.get(key).and_then(|n| read_flag_or_count(reader, n, &fields.path_of(key), max));
    let (explain, staged) = (read_count("explain", MAX_CONTRIBUTIONS as u32), read_count("staged", MAX_STAGE_INTERVAL));
    PredictionDetails {
        explain: explain.map(|count| count.map_or(ContributionOutput::All, ContributionOutput::Largest)),
        leaves: fields.get("leaves").and_then(|n| reader.boolean(n, &fields.path_of("leaves"))).unwrap_or(false),
        staged: staged.map(|interval| interval.unwrap_or(1)),
        margins: false,
        query: read_recommender_query(reader, fields),
    }
}

fn read_recommender_query(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>) -> Option<RecommenderQuery> {
    let (side_names, earlier_errors) = (MatrixSide::ALL.map(MatrixSide::name), reader.diagnostics.len());
    let keys = RecommenderOperation::ALL.map(RecommenderOperation::name);
    let sides = keys.map(|key| reader.keyword(fields.get(key)?, &fields.path_of(key), &side_names, &[]));
    let top = fields.get("top").and_then(|node| reader.integer(node, &fields.path_of("top"), 1, MAX_TOP as i128));
    RecommenderQuery::parse(sides, top.map(|top| top.to_string()).as_deref()).unwrap_or_else(|message| {
        if reader.diagnostics.len() == earlier_errors {
            reader.error_at("predict", message);
        }
        None
    })
}

/// Maximum number of trees between two staged predictions.
const MAX_STAGE_INTERVAL: u32 = 100_000;

/// Reads a boolean or a count. Returns `Some(None)` for `true`, and `None` for `false` or an invalid value.
fn read_flag_or_count(reader: &mut JobFileReader<'_>, node: &YamlNode, path: &str, max: u32) -> Option<Option<u32>> {
    match reader.scalar(node, path)? {
        YamlScalar::Bool(enabled) => enabled.then_some(None),
        YamlScalar::Int(number) if (1..=i128::from(max)).contains(&number) => Some(u32::try_from(number).ok()),
        other => {
            reader.invalid_value(node, path, &format!("true, false or an integer from 1 to {max}"), &other);
            None
        }
    }
}

/// Reads the section `write`.
pub fn read_write(reader: &mut JobFileReader<'_>, node: &YamlNode) -> WriteSpec {
    let Some(fields) = reader.fields(node, "write", &WRITE) else { return WriteSpec::default() };
    let mut read_directory = |key: &str| fields.get(key).and_then(|n| read_output_directory(reader, n, &fields.path_of(key)));
    let (prepared, features) = (read_directory("prepared"), read_directory("features"));
    let ordered = fields.get("ordered").and_then(|node| reader.boolean(node, "write.ordered")).unwrap_or(false);
    let partition_by = fields.get("partition_by").and_then(|node| reader.names(node, "write.partition_by")).unwrap_or_default();
    if features.is_some() && (ordered || !partition_by.is_empty()) {
        reader
            .error(fields.span, "write", "`ordered` and `partition_by` apply only to `prepared`")
            .set_hint("write the features in another job");
    }
    let text = fields.get("text").and_then(|node| read_text_output(reader, node));
    if text.is_some() && (features.is_some() || fields.get("format").is_some()) {
        reader
            .error(fields.span, "write", "`text` cannot be combined with `features` or `format`")
            .set_hint("remove one of them");
    }
    let write = WriteSpec {
        prepared,
        features,
        mode: read_mode(reader, &fields),
        format: read_format(reader, &fields),
        ordered,
        partition_by,
        text,
        options: read_options(reader, &fields),
    };
    if fields.get("prepared").is_none() && fields.get("features").is_none() && !fields.has_rejected_key {
        reader
            .error(fields.span, "write", "`write` does not specify anything to write")
            .set_hint("write `prepared: DIR`, `features: DIR` or both");
    }
    write
}

fn read_text_output(reader: &mut JobFileReader<'_>, node: &YamlNode) -> Option<TextOutput> {
    let fields = reader.fields(node, "write.text", &TEXT)?;
    let extensions = TextOutput::EXTENSIONS;
    let extension = fields.get("extension").and_then(|node| reader.keyword(node, "write.text.extension", &extensions, &[]));
    let header = fields.get("header").and_then(|node| reader.text(node, "write.text.header"));
    Some(TextOutput { extension: extension.unwrap_or(extensions[0]).to_owned(), header })
}

/// Reads the model reference in the top-level key `model`.
pub fn read_model(reader: &mut JobFileReader<'_>, node: &YamlNode) -> Option<String> {
    let text = reader.name(node, "model")?;
    let is_valid_part = |part: &str| !part.is_empty() && part.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    let (name, selector) = text.split_once('@').unwrap_or((&text, "latest"));
    if is_valid_part(name) && is_valid_part(selector) {
        return Some(text);
    }
    let span = reader.span_of("model", node);
    reader
        .error(span, "model", format!("`{}` is not a valid model reference", shorten(&text)))
        .set_hint("write NAME@VERSION, NAME@ALIAS or NAME@latest, as in `card-fraud@production`");
    None
}

/// Reads the path of an output directory and makes it absolute.
fn read_output_directory(reader: &mut JobFileReader<'_>, node: &YamlNode, key_path: &str) -> Option<String> {
    let text = reader.output_path(node, key_path)?;
    let span = reader.span_of(key_path, node);
    if text.chars().any(char::is_control) {
        reader.error(span, key_path, "the path contains a control character");
        return None;
    }
    if text.contains(['*', '?']) {
        reader.error(
            span,
            key_path,
            format!("`{}` is a glob pattern, but the output must be a single directory", shorten(&text)),
        );
        return None;
    }
    if text.starts_with("http://") || text.starts_with("https://") {
        reader
            .error(span, key_path, "cannot write to an HTTP URL")
            .set_hint("use a directory relative to the job file, or an object store URL such as `s3://bucket/scores/`");
        return None;
    }
    Some(reader.absolute_path(&text))
}

/// Validates `model`, `predict` and `write` against the rest of the job.
pub fn validate_job(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>, job: &Job) {
    let key_span = |key: &str| fields.entry(key).map(|e| e.span).unwrap_or_default();
    let has_other_work =
        ["prepare", "checks", "evaluate", "monitor", "predict", "write"].iter().any(|key| fields.entry(key).is_some());
    if job.refresh && (job.model.is_none() || has_other_work) {
        let hint = "write a job that has only `model: NAME@ALIAS`, `refresh: true`, and any `tables` or `params` that differ";
        reader.error(key_span("refresh"), "refresh", "`refresh` needs `model`, and does nothing else").set_hint(hint);
    }
    if job.model.is_some() {
        for key in ["split", "features", "train", "publish"] {
            if fields.entry(key).is_some() {
                let message = format!(
                    "`{key}` cannot be used with `model`: an existing model is not changed, and all rows are `test` rows"
                );
                reader.error(key_span(key), key, message).set_hint(format!("remove `{key}`, or remove `model`"));
            }
        }
        if !job.evaluate.evaluates_split("test") {
            let span = reader.spans.get("evaluate.splits").unwrap_or_default();
            let message = "there is nothing to evaluate: with `model`, all rows are `test` rows";
            reader.error(span, "evaluate.splits", message).set_hint("add `test` to the splits to evaluate, or remove this key");
        }
        for (i, threshold) in job.evaluate.metric_thresholds.iter().enumerate().filter(|(_, threshold)| threshold.split != "test")
        {
            let path = format!("evaluate.limits[{i}]");
            let span = reader.spans.get(&path).unwrap_or_default();
            let message = format!(
                "the limit on `{}.{}` has no rows to evaluate: with `model`, all rows are `test` rows",
                threshold.split, threshold.metric
            );
            reader.error(span, &path, message).set_hint(format!("write `test.{}`", threshold.metric));
        }
    } else if job.predict.is_some() && job.train.is_none() {
        reader
            .error(key_span("predict"), "predict", "`predict` requires a model")
            .set_hint("add `train`, or name an existing model: `model: NAME@latest`");
    }
    // With `model`, the names may refer to that model's tables, which are not known yet.
    if let (Some(predict), None) = (&job.predict, &job.model) {
        validate_table_references(reader, job, predict);
    }
    // Ordered rows are identified by their position, so a split or a model would depend on how they are written.
    for key in ["columns", "split", "features", "train", "tune", "model"] {
        if job.write.ordered && fields.entry(key).is_some() {
            reader
                .error(key_span(key), key, format!("`{key}` cannot be used with `write.ordered`"))
                .set_hint("write the ordered rows in a job of their own");
        }
    }
    validate_output_directories(reader, job);
}

/// Checks that `predict.tables` and `predict.from` name tables of the job.
fn validate_table_references(reader: &mut JobFileReader<'_>, job: &Job, predict: &PredictSection) {
    let table_names: Vec<&str> = job.tables.iter().map(|t| t.name.as_str()).collect();
    for table in predict.tables.iter().filter(|t| !table_names.contains(&t.name.as_str())) {
        let path = join("predict.tables", &table.name);
        let span = reader.spans.get(&path).unwrap_or_default();
        reader
            .error(span, &path, format!("the job has no table `{}`", table.name))
            .set_hint(did_you_mean(&table.name, &table_names));
    }
    if let Some(from) = predict.from.as_deref().filter(|from| !table_names.contains(from)) {
        let span = reader.spans.get("predict.from").unwrap_or_default();
        reader.error(span, "predict.from", format!("the job has no table `{from}`")).set_hint(did_you_mean(from, &table_names));
    }
}

/// Checks that output directories do not overlap, and that no table would read the job's output by accident.
fn validate_output_directories(reader: &mut JobFileReader<'_>, job: &Job) {
    let outputs: Vec<(&str, &str)> = [
        ("predict.to", job.predict.as_ref().map(|p| p.to.as_str())),
        ("write.prepared", job.write.prepared.as_deref()),
        ("write.features", job.write.features.as_deref()),
    ]
    .into_iter()
    .filter_map(|(path, directory)| Some((path, directory?)))
    .collect();
    for (i, (path, directory)) in outputs.iter().enumerate() {
        let span = reader.spans.get(path).unwrap_or_default();
        let overlap = outputs[..i].iter().find(|(_, other)| contains_path(directory, other) || contains_path(other, directory));
        if let Some((other, _)) = overlap {
            let message = format!("`{path}` and `{other}` are the same directory, or one is inside the other");
            reader.error(span, path, message).set_hint("use a separate directory for each output");
        }
        let mode = job.predict.as_ref().filter(|_| *path == "predict.to").map_or(job.write.mode, |section| section.mode);
        let prediction_tables = job.predict.iter().flat_map(|p| &p.tables);
        // A table whose path is a directory, and not a view or a glob pattern, would read the output files below it.
        let reading_table = job
            .tables
            .iter()
            .chain(prediction_tables)
            .filter(|table| table.spark.is_none())
            .filter(|table| mode.is_default() || !contains_path(directory, &table.path))
            .find(|t| !t.path.is_empty() && !t.path.contains(['*', '?', '[']) && contains_path(&t.path, directory));
        if let Some(table) = reading_table {
            let message = format!(
                "`{path}` is inside the directory of table `{}`, so the next run would read the output as input",
                table.name
            );
            reader
                .error(span, path, message)
                .set_hint("write to a directory that no table reads, or to the table itself with a `mode`");
        }
    }
}

/// Returns whether `outer` equals or contains `inner`, comparing the paths lexically.
fn contains_path(outer: &str, inner: &str) -> bool {
    let strip_file_scheme = |path: &str| path.strip_prefix("file://").unwrap_or(path).to_owned();
    Path::new(&strip_file_scheme(inner)).starts_with(strip_file_scheme(outer))
}

/// JSON Schema of `predict`.
pub fn schema() -> Value {
    json!({
        "type": "object",
        "required": ["to"],
        "additionalProperties": false,
        "properties": {
            "from": {"type": "string", "minLength": 1, "description": "Table or view to score; defaults to the result of prepare"},
            "tables": tables::schema(),
            "where": {"type": "string", "minLength": 1, "description": "SQL condition that selects the rows to score"},
            "keep": super::columns_schema(),
            "to": {"type": "string", "minLength": 1, "description": "Output directory, either local or in an object store"},
            "mode": mode_schema(),
            "format": {"enum": OUTPUT_FORMATS.map(TableFormat::name), "description": "Format of a newly created output directory"},
            "partition_by": super::columns_schema(),
            "replace_where": replace_where_schema(),
            "schema_mode": {"enum": SchemaMode::ALL.map(|(name, _)| name)},
            "explain": {
                "anyOf": [{"type": "boolean"}, {"type": "integer", "minimum": 1, "maximum": MAX_CONTRIBUTIONS}],
                "description": "Feature contributions (SHAP values) for each row: all of them, or the N largest as a list"
            },
            "recommend": {"enum": ["items", "users"], "description": "The best items for each user, or users for each item"},
            "similar": {"enum": ["items", "users"], "description": "The most similar items or users"},
            "factors": {"enum": ["items", "users"], "description": "The factors of each item or user, as a list"},
            "top": {"type": "integer", "minimum": 1, "maximum": MAX_TOP, "description": "The number of results per row"},
            "leaves": {"type": "boolean", "description": "The leaf index that each row reaches in every tree, as a list"},
            "staged": {
                "anyOf": [{"type": "boolean"}, {"type": "integer", "minimum": 1, "maximum": MAX_STAGE_INTERVAL}],
                "description": "Predictions after each tree, or after every N-th, as a list"
            }
        }
    })
}

/// JSON Schema of `write`.
pub fn write_schema() -> Value {
    let directory = json!({"type": "string", "minLength": 1});
    json!({
        "type": "object",
        "minProperties": 1,
        "additionalProperties": false,
        "properties": {
            "prepared": directory,
            "features": directory,
            "mode": mode_schema(),
            "format": {"enum": OUTPUT_FORMATS.map(TableFormat::name)},
            "ordered": {"type": "boolean", "description": "Whether the rows keep the ORDER BY of prepare"},
            "partition_by": super::columns_schema(),
            "replace_where": replace_where_schema(),
            "schema_mode": {"enum": SchemaMode::ALL.map(|(name, _)| name)},
            "text": {
                "type": "object",
                "additionalProperties": false,
                "properties": {"extension": {"enum": TextOutput::EXTENSIONS}, "header": {"type": "string"}}
            }
        }
    })
}

fn replace_where_schema() -> Value {
    json!({"type": "string", "minLength": 1, "description": "SQL condition that selects the partitions to overwrite"})
}

fn mode_schema() -> Value {
    let description = "By default, rows that the same job wrote are replaced. overwrite: also replace the rows of other writers \
                       in a Delta table; append: keep all existing rows; overwrite_partitions: replace only the \
                       partitions that get new rows";
    json!({"enum": WriteMode::ALL.map(|(name, _)| name), "description": description})
}

/// JSON Schema of `model`.
pub fn model_schema() -> Value {
    json!({"type": "string", "pattern": MODEL_PATTERN, "description": "An existing model to use instead of the features and train sections"})
}
