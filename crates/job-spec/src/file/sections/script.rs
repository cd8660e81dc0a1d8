//! Parser for the `script` section of a job file.

use std::collections::BTreeMap;
use std::path::{Component, Path};

use serde_json::{Value, json};
use sheaf_errors::suggest::suggest_name;

use crate::Job;
use crate::file::reader::{JobFileReader, MapFields, MapGrammar, join};
use crate::file::yaml::{YamlNode, YamlScalar, YamlValue, resolve_scalar, shorten};
use crate::script::ScriptSpec;

const MAX_PROCESSES: u32 = 4096;
const MAX_THREADS: u32 = 1024;
const MAX_RESTARTS: u32 = 100;

/// The sections that need a model of Sheaf's own.
const MODEL_SECTIONS: [&str; 10] =
    ["model", "train", "tune", "features", "split", "forecast", "evaluate", "monitor", "predict", "refresh"];
/// The variables that tell a process its place in the gang.
const GANG_VARIABLES: [&str; 9] = [
    "RANK",
    "LOCAL_RANK",
    "GROUP_RANK",
    "WORLD_SIZE",
    "LOCAL_WORLD_SIZE",
    "MASTER_ADDR",
    "MASTER_PORT",
    "TF_CONFIG",
    "CUDA_VISIBLE_DEVICES",
];

const SECTION: MapGrammar = MapGrammar {
    description: "the `script` section",
    keys: &[
        "file",
        "arguments",
        "variables",
        "processes",
        "processes_per_node",
        "threads",
        "restarts",
        "checkpoints",
        "output",
        "tables",
        "pretrained",
    ],
    hidden: &[],
    reserved: &[],
    migration_hints: &[
        ("entry_point", "write `file`"),
        ("args", "write `arguments`"),
        ("env", "write `variables`"),
        ("num_workers", "write `processes`"),
        ("world_size", "write `processes`"),
        ("nproc_per_node", "write `processes_per_node`, and the total as `processes`"),
        ("nnodes", "write the total as `processes`"),
        ("max_restarts", "write `restarts`"),
        ("device", "write `python: {device: cuda}`"),
    ],
};

/// Parses the section.
pub fn read(reader: &mut JobFileReader<'_>, node: &YamlNode) -> Option<ScriptSpec> {
    let fields = reader.fields(node, "script", &SECTION)?;
    if fields.get("file").is_none() && !fields.has_rejected_key {
        reader.report_missing(&fields, "file").set_hint("name a file of `python.code`, as in `file: train.py`");
    }
    let mut read_count = |key: &str, min: u32, max: u32| {
        reader.integer(fields.get(key)?, &fields.path_of(key), min.into(), max.into()).map(|count| count as u32)
    };
    let processes = read_count("processes", 1, MAX_PROCESSES).unwrap_or(1);
    let processes_per_node = read_count("processes_per_node", 1, MAX_PROCESSES);
    let threads = read_count("threads", 1, MAX_THREADS).unwrap_or(1);
    let restarts = read_count("restarts", 0, MAX_RESTARTS).unwrap_or(0);
    if let Some(size) = processes_per_node.filter(|size| !processes.is_multiple_of(*size)) {
        reader
            .error_at("script.processes_per_node", format!("{processes} processes cannot be divided into nodes of {size}"))
            .set_hint("`processes` is the total over all nodes");
    }

    let [file, checkpoints, output] = ["file", "checkpoints", "output"].map(|key| read_inner_path(reader, &fields, key));
    let arguments = fields.get("arguments").map(|n| read_arguments(reader, n)).unwrap_or_default();
    let variables = fields.get("variables").map(|n| read_variables(reader, n)).unwrap_or_default();
    let tables = fields.get("tables").and_then(|n| reader.names(n, "script.tables")).unwrap_or_default();
    let pretrained = fields.get("pretrained").and_then(|n| reader.name(n, "script.pretrained"));
    Some(ScriptSpec {
        file: file?,
        arguments,
        variables,
        processes,
        processes_per_node,
        threads,
        restarts,
        checkpoints: checkpoints.unwrap_or_else(|| "checkpoints".to_owned()),
        output: output.unwrap_or_else(|| "output".to_owned()),
        tables,
        pretrained,
        files: None,
    })
}

/// Reads a path below the working directory, and removes its `./` and its final slash.
fn read_inner_path(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>, key: &str) -> Option<String> {
    let key_path = fields.path_of(key);
    let text = reader.name(fields.get(key)?, &key_path)?;
    let components = Path::new(&text).components().filter(|component| *component != Component::CurDir);
    let names: Option<Vec<&str>> =
        components.map(|component| if let Component::Normal(name) = component { name.to_str() } else { None }).collect();
    let path = names.filter(|names| !names.is_empty()).map(|names| names.join("/"));
    if path.is_none() {
        reader
            .error_at(&key_path, format!("`{}` is not below the script's working directory", shorten(&text)))
            .set_hint("that directory is a copy of `python.code`; write a relative path without `..`");
    }
    path
}

fn read_arguments(reader: &mut JobFileReader<'_>, node: &YamlNode) -> Vec<String> {
    let path = "script.arguments";
    if !matches!(node.value, YamlValue::List(_)) {
        reader.report_expected(node, path, "a list").set_hint("write one item per word, as in `[--epochs, 3]`");
        return Vec::new();
    }
    reader.items(node, path).into_iter().filter_map(|(item_path, item)| read_word(reader, item, &item_path)).collect()
}

fn read_variables(reader: &mut JobFileReader<'_>, node: &YamlNode) -> BTreeMap<String, String> {
    let mut variables = BTreeMap::new();
    for entry in reader.entries(node, "script.variables").unwrap_or_default() {
        let path = join("script.variables", &entry.key);
        if entry.key.is_empty() || !entry.key.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
            reader.error_at(&path, format!("`{}` is not the name of a variable", shorten(&entry.key)));
        } else if GANG_VARIABLES.contains(&entry.key.as_str()) {
            reader.error_at(&path, format!("Sheaf sets `{}` for each process", entry.key)).set_hint("remove it");
        }
        variables.extend(read_word(reader, &entry.value, &path).map(|value| (entry.key.clone(), value)));
    }
    variables
}

/// Reads a scalar as it is written, so that `1.0` and `007` reach the script unchanged. Parameters are substituted.
fn read_word(reader: &mut JobFileReader<'_>, node: &YamlNode, path: &str) -> Option<String> {
    match &node.value {
        YamlValue::Scalar { text, .. } if !matches!(resolve_scalar(text), YamlScalar::Text(_)) => Some(text.clone()),
        _ => reader.text(node, path),
    }
}

/// Validates a job that has a script.
pub fn validate_job(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>, job: &Job, script: &ScriptSpec) {
    for (key, entry) in MODEL_SECTIONS.iter().filter_map(|key| Some((key, fields.entry(key)?))) {
        reader
            .error(entry.span, key, format!("`{key}` cannot be combined with `script`"))
            .set_hint("the script trains and evaluates its own model; give it further rows with `script.tables`");
    }
    let publish = job.publish.clone().unwrap_or_default();
    for (path, is_set) in [
        ("write.features", job.write.features.is_some()),
        ("publish.export", !publish.export.is_empty()),
        ("publish.request_table", publish.request_table.is_some()),
    ] {
        if is_set {
            reader.error_at(path, format!("`{path}` cannot be combined with `script`")).set_hint("remove it");
        }
    }
    for key in ["columns", "checks", "write"].into_iter().filter(|key| job.is_script_without_rows() && fields.get(key).is_some())
    {
        reader.error_at(key, format!("`{key}` needs rows")).set_hint("add `tables` or `prepare`");
    }

    if Path::new(&script.output).starts_with(&script.checkpoints) {
        reader
            .error_at("script.output", format!("the output is within the folder of the checkpoints, `{}`", script.checkpoints))
            .set_hint("set `script.checkpoints` to a name that the script does not use; a commit also stores the output");
    }
    if job.python.as_ref().is_none_or(|python| python.code.is_none()) {
        reader.error_at("script.file", "a script needs `python.code`").set_hint("name its folder, as in `python: {code: src/}`");
    }
    let names = job.tables.iter().map(|table| table.name.as_str());
    for name in script.tables.iter().filter(|name| names.clone().all(|known| known != *name)) {
        let hint = suggest_name(name, names.clone(), "the job's tables:");
        reader.error_at("script.tables", format!("unknown table `{}`", shorten(name))).set_hint(hint);
    }
}

/// Returns the JSON Schema of the section.
pub fn schema() -> Value {
    let word = json!({"type": ["string", "number", "boolean"]});
    json!({
        "type": "object",
        "required": ["file"],
        "additionalProperties": false,
        "properties": {
            "file": {"type": "string", "description": "The Python file, relative to python.code"},
            "arguments": {"type": "array", "items": word, "description": "Command-line arguments, one item per word"},
            "variables": {"type": "object", "additionalProperties": word, "description": "Environment variables"},
            "processes": {"type": "integer", "minimum": 1, "maximum": MAX_PROCESSES, "default": 1, "description": "Total number of processes"},
            "processes_per_node": {"type": "integer", "minimum": 1, "maximum": MAX_PROCESSES, "description": "Processes that share a working directory; defaults to the most that fit"},
            "threads": {"type": "integer", "minimum": 1, "maximum": MAX_THREADS, "default": 1, "description": "Threads of each process"},
            "restarts": {"type": "integer", "minimum": 0, "maximum": MAX_RESTARTS, "default": 0, "description": "Restarts after a failure of the script itself"},
            "checkpoints": {"type": "string", "default": "checkpoints", "description": "The folder that sheaf.commit_checkpoint() stores"},
            "output": {"type": "string", "default": "output", "description": "The folder or file that becomes the model"},
            "tables": {"type": ["string", "array"], "items": {"type": "string"}, "description": "Tables that sheaf.dataset(NAME) may read"},
            "pretrained": {"type": "string", "description": "A folder or a hub name, which the script finds as ./pretrained"}
        }
    })
}
