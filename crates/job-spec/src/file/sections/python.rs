//! Parser for the `python` and `functions` sections, and for tables that a Python function computes.

use std::collections::BTreeMap;

use serde_json::{Number, Value, json};
use sheaf_model_spec::user_code::{ComputeDevice, PythonEnvironment};
use sheaf_table_spec::duration::JobDuration;
use sheaf_table_spec::python::{
    DEFAULT_BUCKETS, DEFAULT_FUNCTION_BUCKETS, DEFAULT_MAX_GROUP_ROWS, MAX_BATCH_SIZE, PythonCall, PythonTable,
};
use sheaf_table_spec::{SqlDialect, TableSpec, quote_identifier};

use crate::file::reader::{JobFileReader, MapFields, MapGrammar, join};
use crate::file::sections::call_settings::{self, MAX_BUCKETS, read_count};
use crate::file::sections::sql_names::{read_type_name, validate_sql_name};
use crate::file::substitution::is_url;
use crate::file::yaml::{YamlNode, YamlScalar, YamlValue, shorten};
use crate::python::{PythonSection, is_object_reference};
use crate::python_pinning::PRETRAINED_KEY;
use crate::{CheckRule, CheckSeverity, CheckSpec, Job, PINNED_KEYS, TrainSpec};

/// The types that a function can return.
const RETURN_TYPES: &[&str] =
    &["int64", "int32", "int16", "int8", "float64", "float32", "utf8", "bool", "date", "timestamp", "binary", "vector"];
/// The beginnings of the other return types. The rest is parsed when the query is planned.
const RETURN_TYPE_PREFIXES: [&str; 5] = ["list(", "map(", "struct(", "decimal(", "timestamp_"];

/// The column that `max_error_fraction` adds to a table.
const ERROR_COLUMN: &str = "error";

const LOCK_HINT: &str = "list the packages in pyproject.toml, run `uv lock`, and write `lock: uv.lock`";
const INTERPRETER_HINT: &str = "write `lock: uv.lock`, or start the workers with SHEAF_WORKER_PYTHON set to an interpreter";

const SECTION: MapGrammar = MapGrammar {
    description: "the `python` section",
    keys: &["code", "lock", "device", "timeout"],
    hidden: &[],
    reserved: &[],
    migration_hints: &[
        ("working_dir", "write `code`"),
        ("py_files", "write `code`"),
        ("pip", LOCK_HINT),
        ("packages", LOCK_HINT),
        ("requirements", LOCK_HINT),
        ("environment", INTERPRETER_HINT),
        ("interpreter", INTERPRETER_HINT),
    ],
};

const FUNCTION: MapGrammar = MapGrammar {
    description: "a function",
    keys: &[
        "call",
        "returns",
        "arguments",
        "batch_size",
        "pretrained",
        "device",
        "pool",
        "buckets",
        "concurrency",
        "rate_limit",
        "retries",
        "deterministic",
        "keep_results",
    ],
    hidden: &[],
    reserved: &[],
    migration_hints: &[("returnType", "write `returns`"), ("kwargs", "write `arguments`")],
};

const TABLE: MapGrammar = MapGrammar {
    description: "a Python table",
    keys: &[
        "python",
        "from",
        "by",
        "order",
        "returns",
        "arguments",
        "max_group_rows",
        "batch_size",
        "buckets",
        "pretrained",
        "max_error_fraction",
        "time",
        "device",
        "pool",
        "concurrency",
        "rate_limit",
        "retries",
        "deterministic",
        "keep_results",
    ],
    hidden: &[],
    reserved: &[],
    migration_hints: &[
        ("group_by", "write `by`"),
        ("order_by", "write `order`"),
        ("schema", "write `returns`"),
        ("sql", "declare the query as a view, and name it in `from`"),
        ("path", "declare the files as a table, and name it in `from`"),
    ],
};

/// Parses the `python` section.
pub fn read(reader: &mut JobFileReader<'_>, node: &YamlNode) -> Option<PythonSection> {
    let fields = reader.fields(node, "python", &SECTION)?;
    let [code, lock] = ["code", "lock"].map(|key| read_local_path(reader, &fields, key));
    let device = read_device(reader, &fields).unwrap_or_default();
    let timeout = fields.get("timeout").and_then(|n| read_timeout(reader, n, "python.timeout"));
    Some(PythonSection { code, lock, device, timeout, environment: PythonEnvironment { device, ..PythonEnvironment::default() } })
}

fn read_device(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>) -> Option<ComputeDevice> {
    let node = fields.get("device")?;
    let path = fields.path_of("device");
    // The most similar name would be `cpu`.
    if matches!(&node.value, YamlValue::Scalar { text, .. } if text == "gpu") {
        reader.error_at(&path, format!("`{path}` cannot be `gpu`")).set_hint("write `cuda`");
        return None;
    }
    let name = reader.keyword(node, &path, &["cpu", "cuda"], &["mps"])?;
    Some(if name == "cuda" { ComputeDevice::Cuda } else { ComputeDevice::Cpu })
}

fn read_local_path(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>, key: &str) -> Option<String> {
    let key_path = fields.path_of(key);
    let path = reader.name(fields.get(key)?, &key_path)?;
    if is_url(&path) {
        reader.error_at(&key_path, format!("`{key_path}` cannot be a URL")).set_hint("write a path relative to the job file");
        return None;
    }
    Some(reader.absolute_path(&path))
}

fn read_timeout(reader: &mut JobFileReader<'_>, node: &YamlNode, path: &str) -> Option<u64> {
    let value = reader.scalar(node, path)?;
    let duration = match &value {
        YamlScalar::Text(text) => JobDuration::parse(text),
        YamlScalar::Int(seconds) => JobDuration::parse(&format!("{seconds}s")),
        _ => None,
    };
    if duration.is_none() {
        reader.invalid_value(node, path, "a duration in whole seconds, such as 30s or 10m", &value);
    }
    duration.map(|duration| duration.seconds)
}

/// Parses the `functions` section.
pub fn read_functions(reader: &mut JobFileReader<'_>, node: &YamlNode) -> BTreeMap<String, PythonCall> {
    let mut functions = BTreeMap::new();
    for entry in reader.entries(node, "functions").unwrap_or_default().iter().filter(|entry| !entry.value.is_null()) {
        let key_path = join("functions", &entry.key);
        validate_sql_name(reader, entry, &key_path, "function");
        let Some(fields) = reader.fields(&entry.value, &key_path, &FUNCTION) else { continue };
        let returns = require_key(reader, &fields, "returns", "declare the type of the result, as in `returns: float64`")
            .and_then(|n| read_return_type(reader, n, &fields.path_of("returns")))
            .map(|type_name| vec![(entry.key.clone(), type_name)]);
        let buckets = read_count(reader, &fields, "buckets", MAX_BUCKETS);
        let Some(mut function) = read_call(reader, &fields, "call", returns) else { continue };
        function.settings.buckets = buckets;
        functions.insert(entry.key.clone(), function);
    }
    functions
}

/// Parses a table that has the key `python`, as a view of `from` with a function.
pub fn read_table(reader: &mut JobFileReader<'_>, node: &YamlNode, key_path: &str, table: &mut TableSpec) -> Option<()> {
    let fields = reader.fields(node, key_path, &TABLE)?;
    let from = require_key(reader, &fields, "from", "name the table whose rows the function receives")
        .and_then(|n| reader.name(n, &fields.path_of("from")));
    let returns = require_key(reader, &fields, "returns", "declare the columns of the result, as in `returns: {slope: float64}`")
        .and_then(|n| read_result_columns(reader, n, &fields.path_of("returns")));
    let [by, order] =
        ["by", "order"].map(|key| fields.get(key).and_then(|n| reader.names(n, &fields.path_of(key))).unwrap_or_default());
    let max_group_rows = fields
        .get("max_group_rows")
        .and_then(|n| reader.integer(n, &fields.path_of("max_group_rows"), 1, i128::from(i32::MAX)))
        .map_or(DEFAULT_MAX_GROUP_ROWS, |rows| rows as u64);
    for key in ["order", "max_group_rows"] {
        if fields.get(key).is_some() && fields.get("by").is_none() && !fields.has_rejected_key {
            reader
                .error_at(&fields.path_of(key), format!("`{key}` requires `by`"))
                .set_hint("name the grouping columns, or remove the key");
        }
    }
    table.time = fields.get("time").and_then(|n| reader.name(n, &fields.path_of("time")));
    for key in ["batch_size", "buckets", "max_error_fraction"].into_iter().chain(call_settings::KEYS) {
        if fields.get(key).is_some() && !by.is_empty() {
            reader
                .error_at(&fields.path_of(key), format!("`{key}` applies to batches, not to groups"))
                .set_hint("remove it, or `by`");
        }
    }
    let buckets = read_count(reader, &fields, "buckets", MAX_BUCKETS);
    let mut function = read_call(reader, &fields, "python", returns)?;
    let max_error_fraction = read_error_fraction(reader, &fields, &mut function.returns);
    table.sql = Some(format!("SELECT * FROM {}", quote_identifier(&from?)));
    table.python = Some(Box::new(PythonTable { function, by, order, max_group_rows, buckets, max_error_fraction }));
    Some(())
}

/// Reads `max_error_fraction`, and adds the column for the messages.
fn read_error_fraction(
    reader: &mut JobFileReader<'_>,
    fields: &MapFields<'_>,
    columns: &mut Vec<(String, String)>,
) -> Option<Number> {
    let path = fields.path_of("max_error_fraction");
    let fraction = reader.number(fields.get("max_error_fraction")?, &path)?;
    if !(0.0..=1.0).contains(&fraction) {
        reader.error_at(&path, format!("{fraction} is not a fraction from 0 to 1")).set_hint("for 1% of the rows, write 0.01");
    }
    if columns.iter().any(|(name, _)| name == ERROR_COLUMN) {
        reader.error_at(&path, format!("this adds the column `{ERROR_COLUMN}`")).set_hint("remove that name from `returns`");
    }
    columns.push((ERROR_COLUMN.to_owned(), "utf8".to_owned()));
    Number::from_f64(fraction)
}

/// Returns the data checks of a table's `max_error_fraction`: one enforces it, and one reports the failed rows.
pub fn list_error_checks(table: &TableSpec) -> Vec<CheckSpec> {
    let Some(limit) = table.python.as_ref().and_then(|python| python.max_error_fraction.as_ref()) else { return Vec::new() };
    let source = SqlDialect::Sheaf.quote(&table.name);
    let column = SqlDialect::Sheaf.quote(ERROR_COLUMN);
    let fraction = format!("SELECT CAST(count({column}) AS DOUBLE) / greatest(count(*), 1) AS error_fraction FROM {source}");
    let create_check = |subject: &str, severity: CheckSeverity, text: String| {
        let rule = CheckRule { kind: "sql".to_owned(), args: json!({"text": text}) };
        CheckSpec { name: format!("{subject} of {}", table.name), severity, filter: None, table: None, rule }
    };
    vec![
        create_check(
            "max_error_fraction",
            CheckSeverity::Fail,
            format!("SELECT * FROM ({fraction}) WHERE error_fraction > {limit}"),
        ),
        create_check("failed rows", CheckSeverity::Warn, format!("SELECT * FROM {source} WHERE {column} IS NOT NULL")),
    ]
}

fn read_return_type(reader: &mut JobFileReader<'_>, node: &YamlNode, path: &str) -> Option<String> {
    match &node.value {
        YamlValue::Scalar { text, .. } if RETURN_TYPE_PREFIXES.iter().any(|prefix| text.starts_with(prefix)) => {
            Some(text.trim_end().to_owned())
        }
        _ => read_type_name(reader, node, path, RETURN_TYPES).map(str::to_owned),
    }
}

fn return_type_schema() -> Value {
    let pattern = format!("^({})", RETURN_TYPE_PREFIXES.join("|").replace('(', r"\("));
    json!({"anyOf": [{"enum": RETURN_TYPES}, {"type": "string", "pattern": pattern}]})
}

fn read_result_columns(reader: &mut JobFileReader<'_>, node: &YamlNode, path: &str) -> Option<Vec<(String, String)>> {
    let (entries, mut columns) = (reader.entries(node, path)?, Vec::new());
    if entries.is_empty() {
        reader.error_at(path, format!("`{path}` is empty")).set_hint("declare at least one column");
    }
    for entry in entries.iter().filter(|entry| !entry.value.is_null()) {
        let type_name = read_return_type(reader, &entry.value, &join(path, &entry.key));
        columns.extend(type_name.map(|type_name| (entry.key.clone(), type_name)));
    }
    Some(columns)
}

/// Reads the object that `key` names, and its keyword arguments.
fn read_call(
    reader: &mut JobFileReader<'_>,
    fields: &MapFields<'_>,
    key: &str,
    returns: Option<Vec<(String, String)>>,
) -> Option<PythonCall> {
    let (arguments_path, mut arguments) = (fields.path_of("arguments"), BTreeMap::new());
    let entries = fields.get("arguments").and_then(|n| reader.entries(n, &arguments_path)).unwrap_or_default();
    for entry in entries.iter().filter(|entry| !entry.value.is_null()) {
        arguments.extend(reader.json(&entry.value, &join(&arguments_path, &entry.key)).map(|value| (entry.key.clone(), value)));
    }
    let (key_path, hint) = (fields.path_of(key), "write MODULE:NAME, such as `clean:phone` for `phone` in clean.py");
    let call = require_key(reader, fields, key, hint).and_then(|n| reader.name(n, &key_path))?;
    if !is_object_reference(&call) {
        reader.error_at(&key_path, format!("`{}` does not name a Python function or class", shorten(&call))).set_hint(hint);
        return None;
    }
    super::pool::read(reader, fields);
    let device = read_device(reader, fields);
    let batch_size = read_count(reader, fields, "batch_size", MAX_BATCH_SIZE);
    let pretrained = fields.get(PRETRAINED_KEY).and_then(|n| reader.name(n, &fields.path_of(PRETRAINED_KEY)));
    let settings = call_settings::read(reader, fields);
    Some(PythonCall { device, call, arguments, returns: returns?, batch_size, pretrained, settings, ..PythonCall::default() })
}

fn require_key<'n>(reader: &mut JobFileReader<'_>, fields: &MapFields<'n>, key: &str, hint: &str) -> Option<&'n YamlNode> {
    if fields.get(key).is_none() && !fields.has_rejected_key {
        reader.report_missing(fields, key).set_hint(hint);
    }
    fields.get(key)
}

/// Rejects the settings that conflict with pinning, and ensembles and exports that cannot contain the code.
pub fn validate_job(reader: &mut JobFileReader<'_>, job: &Job) {
    for key in PINNED_KEYS {
        if job.learners().iter().any(|learner| learner.params.contains_key(key)) {
            reader
                .error_at(&join("train", key), format!("`train.{key}` cannot be set in a job file"))
                .set_hint("remove it: Sheaf derives it from the `python` section and from `pretrained`");
        }
    }
    for dimension in job.tune.iter().flat_map(|tune| &tune.space) {
        let is_pinned = match dimension.path.split('.').collect::<Vec<_>>()[..] {
            ["train", key, ..] => [PRETRAINED_KEY, "text_columns", "binary_columns"].contains(&key) || PINNED_KEYS.contains(&key),
            ["features", id, "model" | "output" | "dimensions" | PRETRAINED_KEY] => {
                job.features.iter().any(|step| step.id == id && step.runs_python())
            }
            _ => false,
        };
        if is_pinned {
            reader
                .error_at(
                    "tune.space",
                    format!("`{}` cannot be searched, because it is resolved before the job starts", dimension.path),
                )
                .set_hint("list several learners in `train`, each with its own value");
        }
    }
    if job.stacks() && job.learners().iter().any(TrainSpec::uses_python) {
        reader.error_at("tune.stack", "a Python module cannot be a member of a stacked ensemble").set_hint("remove `stack`");
    }
    if job.uses_python() && job.publish.as_ref().is_some_and(|publish| !publish.export.is_empty()) {
        reader
            .error_at("publish.export", "a model that runs Python code cannot be exported to ONNX")
            .set_hint("remove `export`; `sheaf models export --format sheaf` writes the model with its code");
    }
}

/// Returns the JSON Schema of the `python` section.
pub fn schema() -> Value {
    json!({
        "type": "object",
        "additionalProperties": false,
        "properties": {
            "code": {"type": "string", "minLength": 1, "description": "Directory or file with the job's Python modules"},
            "lock": {"type": "string", "minLength": 1, "description": "uv.lock, next to its pyproject.toml"},
            "device": {"enum": ["cpu", "cuda"], "default": "cpu"},
            "timeout": {"type": ["string", "integer"], "description": "Time limit of one call, such as 30s or 10m"}
        }
    })
}

/// Returns the JSON Schema of the `functions` section.
pub fn functions_schema() -> Value {
    json!({
        "type": "object",
        "propertyNames": {"pattern": "^[a-z_][a-z0-9_]*$"},
        "additionalProperties": {
            "type": "object",
            "required": ["call", "returns"],
            "additionalProperties": false,
            "properties": call_settings::extend_schema(json!({
                "buckets": {"type": "integer", "minimum": 1, "maximum": MAX_BUCKETS, "default": DEFAULT_FUNCTION_BUCKETS},
                "call": {"type": "string", "description": "Function or class, as module:name"},
                "returns": return_type_schema(),
                "batch_size": {"type": "integer", "minimum": 1, "maximum": MAX_BATCH_SIZE},
                "pretrained": {"type": "string", "description": "Weights: a file, a folder or a hub name"},
                "pool": super::pool::schema(),
                "device": {"enum": ["cpu", "cuda"], "description": "Replaces python.device for this function"},
                "arguments": {"type": "object", "description": "Keyword arguments"}
            }))
        }
    })
}

/// Returns the JSON Schema of a Python table.
pub fn table_schema() -> Value {
    json!({
        "type": "object",
        "required": ["python", "from", "returns"],
        "additionalProperties": false,
        "properties": call_settings::extend_schema(json!({
            "python": {"type": "string", "description": "Function or class, as module:name"},
            "from": {"type": "string", "description": "The earlier table whose rows the function receives"},
            "by": super::columns_schema(),
            "order": super::columns_schema(),
            "returns": {"type": "object", "minProperties": 1, "additionalProperties": return_type_schema()},
            "arguments": {"type": "object", "description": "Keyword arguments"},
            "batch_size": {"type": "integer", "minimum": 1, "maximum": MAX_BATCH_SIZE},
            "pretrained": {"type": "string", "description": "Weights: a file, a folder or a hub name"},
            "pool": super::pool::schema(),
            "device": {"enum": ["cpu", "cuda"], "description": "Replaces python.device for this function"},
            "buckets": {"type": "integer", "minimum": 1, "maximum": MAX_BUCKETS, "default": DEFAULT_BUCKETS},
            "max_error_fraction": {"type": "number", "minimum": 0, "maximum": 1},
            "max_group_rows": {"type": "integer", "minimum": 1, "default": DEFAULT_MAX_GROUP_ROWS},
            "time": {"type": "string", "description": "The column that holds the time at which each row became known"}
        }))
    })
}
