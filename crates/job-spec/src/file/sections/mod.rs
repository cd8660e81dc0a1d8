//! Parsing of the top level of a job file, and validation across sections. Each section has its own submodule.

mod arguments;
mod calibration_and_threshold;
mod call_settings;
mod catalog;
pub mod checks;
pub mod columns;
mod connection;
pub mod csv;
pub mod evaluate;
mod excel;
pub mod features;
mod forecast;
pub mod history;
mod metric_names;
mod metric_thresholds;
mod model_analysis;
mod monitor;
mod pool;
pub mod predict;
pub mod publish;
mod python;
mod script;
mod search_space;
pub mod split;
mod sql_names;
pub mod steps;
pub mod tables;
pub mod train;
pub mod tune;

use serde_json::{Value, json};
use sheaf_learn::registry;
use sheaf_model_spec::parameter::ParameterRange;
use sheaf_table_spec::SqlDialect;

use super::job_keys::JOB;
use super::key_aliases::POINT_IN_TIME;
use super::reader::{JobFileReader, MapFields};
use super::yaml::YamlNode;
use super::{overrides, params};
use crate::{FOLDS, Job, SplitSpec, TimeSplit};

/// Parses a job and records all errors. Returns `None` if the errors prevent building a job at all.
pub fn read_job(reader: &mut JobFileReader<'_>, root: &YamlNode) -> Option<Job> {
    let fields = reader.fields(root, "", &JOB)?;
    // Parameters first: every other section may use them.
    params::read(reader, fields.get("params"));
    let dialect = fields.get("dialect").and_then(|n| reader.keyword(n, "dialect", &SqlDialect::NAMES, &[]));
    reader.dialect = dialect.and_then(SqlDialect::from_name).unwrap_or_default();
    reader.is_forecast = fields.get("forecast").is_some();
    let version = read_version(reader, &fields);
    let name = read_required_name(reader, &fields);
    let seed = fields.get("seed").and_then(|n| reader.integer(n, "seed", 0, i128::from(u64::MAX)));
    pool::read(reader, &fields);
    let model = fields.get("model").and_then(|n| predict::read_model(reader, n));
    let python = fields.get("python").and_then(|n| python::read(reader, n)).map(Box::new);
    let functions = fields.get("functions").map(|n| python::read_functions(reader, n)).unwrap_or_default();
    let mut tables = match fields.get("tables") {
        node if fields.entry("model").is_some() => tables::read_with_existing_model(reader, node),
        Some(node) => tables::read(reader, node),
        // The query reads tables of the catalog, or the script loads its own data.
        None if (fields.get("prepare").is_some() || fields.entry("script").is_some()) && reader.overrides.tables.is_empty() => {
            Vec::new()
        }
        None => {
            reader.report_missing(&fields, "tables").set_hint("declare at least one table: `tables: {rows: data/rows.parquet}`");
            Vec::new()
        }
    };
    if let Some(entry) = fields.entry(POINT_IN_TIME.standard) {
        tables.extend(history::read(reader, entry, &tables));
    }
    let prepare = fields.get("prepare").and_then(|n| reader.sql(n, "prepare"));
    let (mut columns, series) = fields.get("columns").map(|n| columns::read(reader, n)).unwrap_or_default();
    let checks = fields.get("checks").map(|n| checks::read(reader, n)).unwrap_or_default();
    let split = fields.get("split").and_then(|n| split::read(reader, n, &mut columns, &mut tables));
    let features = fields.get("features").map(|n| features::read(reader, n, "features")).unwrap_or_default();
    // `train` may list several candidates for model selection. The job stores the first, and `tune` receives all of
    // them.
    let learners = fields.get("train").map(|n| train::read(reader, n, &mut columns)).unwrap_or_default();
    let evaluate = evaluate::read(reader, fields.get("evaluate").unwrap_or(&overrides::parse_value("{}")));
    let predict = fields.get("predict").and_then(|n| predict::read(reader, n));
    let write = fields.get("write").map(|n| predict::read_write(reader, n)).unwrap_or_default();
    let shard_rows = fields.get("shard_rows").and_then(|n| reader.integer(n, "shard_rows", 1, i128::from(u32::MAX)));
    let mut job = Job {
        refresh: false,
        version: version?,
        name: name?,
        seed: seed.and_then(|s| u64::try_from(s).ok()).unwrap_or_default(),
        pool: reader.pool.clone(),
        params: reader.params.declared.clone(),
        model,
        python,
        functions,
        sql_models: Default::default(),
        catalog: fields.get("catalog").and_then(|n| catalog::read(reader, n)).map(Box::new),
        tables,
        prepare,
        columns,
        forecast: None,
        checks,
        split,
        features,
        train: learners.first().cloned(),
        script: fields.get("script").and_then(|n| script::read(reader, n)).map(Box::new),
        tune: None,
        evaluate,
        monitor: None,
        publish: None,
        predict,
        write,
        shard_rows: shard_rows.and_then(|r| u32::try_from(r).ok()),
        scoring: None,
    };
    // The remaining sections depend on the rest of the job.
    job.forecast = fields.get("forecast").and_then(|n| forecast::read(reader, n, series, &learners, &mut job));
    tune::read(reader, fields.get("tune"), learners, &mut job);
    job.monitor = fields.get("monitor").and_then(|n| monitor::read(reader, n, &job)).map(Box::new);
    job.publish = fields.get("publish").and_then(|n| publish::read(reader, n, &mut job));
    job.refresh = fields.get("refresh").and_then(|n| reader.boolean(n, "refresh")).unwrap_or(false);
    checks::add_implicit_checks(reader, &mut job);
    split::note_leakage_risks(reader, &job);
    if reader.diagnostics.is_empty() {
        validate_job(reader, &fields, &job);
    }
    Some(job)
}

fn read_version(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>) -> Option<u32> {
    let Some(node) = fields.get("version") else {
        reader.report_missing(fields, "version").set_hint("write `version: 1`");
        return None;
    };
    let version = reader.integer(node, "version", 0, i128::from(u32::MAX))?;
    if version != 1 {
        let span = reader.span_of("version", node);
        reader
            .error(span, "version", format!("unsupported job file version {version}"))
            .set_hint("this build supports `version: 1`");
        return None;
    }
    Some(1)
}

fn read_required_name(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>) -> Option<String> {
    match fields.get("name") {
        Some(node) => publish::read_registry_name(reader, node, "name"),
        None => {
            reader.report_missing(fields, "name").set_hint("name the experiment: it is also the model's name in the registry");
            None
        }
    }
}

/// Validates constraints that involve several sections. Runs only if every section is valid by itself.
fn validate_job(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>, job: &Job) {
    let key_span = |key: &str| fields.entry(key).map(|e| e.span).unwrap_or_default();
    if let Some(spec) = &job.script {
        return script::validate_job(reader, fields, job, spec);
    }
    predict::validate_job(reader, fields, job);
    calibration_and_threshold::validate_job(reader, job);
    metric_thresholds::validate_job(reader, job);
    python::validate_job(reader, job);
    forecast::validate_job(reader, job);
    // The remaining rules do not apply to a job that uses an existing model.
    if job.model.is_some() {
        return;
    }
    if job.columns.positive.is_some() && job.columns.target.is_none() {
        let span = reader.spans.get("columns.positive").unwrap_or_default();
        reader
            .error(span, "columns.positive", "`columns.positive` requires a target")
            .set_hint("set the target column: `columns: {target: …}`");
    }
    if let Some(train) = &job.train {
        if let Ok(learner) = registry::learner(&train.algorithm) {
            if job.columns.target.is_none() && learner.needs_target_with(&train.params) {
                reader
                    .error(key_span("train"), "columns.target", format!("`{}` needs a target", train.algorithm))
                    .set_hint("set the target column: `columns: {target: …}`");
            }
            evaluate::validate_metrics_for_task(reader, &job.evaluate, learner, &train.params);
        }
    } else {
        if fields.get("evaluate").is_some() {
            reader
                .error(key_span("evaluate"), "evaluate", "`evaluate` requires `train`")
                .set_hint("add `train`, or remove the section");
        }
        if job.split.is_some() && job.write.features.is_none() {
            reader
                .error(key_span("split"), "split", "`split` has no effect without `train`")
                .set_hint("add `train` or `write: {features: DIR}`, or remove the section");
        }
        if job.publish.is_some() {
            reader
                .not_supported_yet(key_span("publish"), "publish", "`publish` without `train`")
                .set_hint("add `train`, or remove `publish`");
        }
    }
    // Every metric threshold must refer to a data split that has rows.
    for (i, threshold) in job.evaluate.metric_thresholds.iter().enumerate() {
        if let Some(reason) = empty_split_reason(job.split.as_ref(), &threshold.split) {
            let path = format!("evaluate.limits[{i}]");
            let span = reader.spans.get(&path).unwrap_or_default();
            let data_split = &threshold.split;
            let hint = match data_split == FOLDS {
                true => "enable cross-validation: `split: {folds: 5}`".to_owned(),
                false => format!("assign rows to the split, as in `split: {{by: random, {data_split}: 0.2}}`"),
            };
            reader
                .error(span, &path, format!("the limit on `{data_split}.{}` has no rows to evaluate: {reason}", threshold.metric))
                .set_hint(hint);
        }
    }
}

/// Returns the reason why a split has no rows, if the job file alone implies that.
fn empty_split_reason(split: Option<&SplitSpec>, data_split: &str) -> Option<String> {
    match (split, data_split) {
        (_, "train") => None,
        (None, _) => Some("without `split`, all rows are training rows".into()),
        (Some(SplitSpec::Random { folds: Some(_), .. } | SplitSpec::Time(TimeSplit { folds: Some(_), .. })), FOLDS) => None,
        (Some(SplitSpec::Column { folds: Some(_), .. }), FOLDS) => None,
        (_, FOLDS) => Some("`split` does not set `folds`".into()),
        (Some(SplitSpec::Random { test: 0.0, .. }), "test") | (Some(SplitSpec::Random { validation: 0.0, .. }), "validation") => {
            Some(format!("`split` assigns no rows to {data_split}"))
        }
        (Some(SplitSpec::Time(TimeSplit { test: None, .. })), "test")
        | (Some(SplitSpec::Time(TimeSplit { validation: None, .. })), "validation") => {
            Some(format!("`split` assigns no rows to {data_split}"))
        }
        _ => None,
    }
}

/// Returns the JSON Schema of a column or a list of columns.
pub fn columns_schema() -> Value {
    ParameterRange::Columns.schema()
}

/// Returns the JSON Schema of a job.
pub fn schema() -> Value {
    POINT_IN_TIME.add_to_schema(json!({
        "type": "object",
        "required": ["version", "name"],
        "anyOf": [{"required": ["tables"]}, {"required": ["model"]}, {"required": ["prepare"]}, {"required": ["script"]}],
        "additionalProperties": false,
        "patternProperties": {"^x-": {"description": "Ignored; use it to define YAML anchors"}},
        "properties": {
            "version": {"const": 1},
            "name": {"type": "string", "pattern": publish::NAME_PATTERN, "description": "Experiment name; also the registered model name, unless publish.model overrides it"},
            "seed": {"type": "integer", "minimum": 0, "default": 0},
            "pool": pool::schema(),
            "params": params::schema(),
            "dialect": {"enum": SqlDialect::NAMES, "description": "SQL dialect of all queries and expressions"},
            "model": predict::model_schema(),
            "python": python::schema(),
            "functions": python::functions_schema(),
            "catalog": catalog::schema(),
            "tables": tables::schema(),
            "point_in_time": history::schema(),
            "prepare": {"type": "string", "description": "SQL query that produces the prepared rows; defaults to all rows of the last table"},
            "columns": columns::schema(),
            "forecast": forecast::schema(),
            "checks": checks::schema(),
            "split": split::schema(),
            "features": features::schema(),
            "train": train::schema(),
            "script": script::schema(),
            "tune": tune::schema(),
            "evaluate": evaluate::schema(),
            "monitor": monitor::schema(),
            "publish": publish::schema(),
            "refresh": {"type": "boolean", "description": "Replace the tables that `model` carries by their current rows"},
            "predict": predict::schema(),
            "write": predict::write_schema()
        }
    }))
}
