//! Pretrained models: derives the dimension and the preprocessing of an embedding from a model's files, without running
//! the model.
//!
//! The client does this once, when it pins a job. Workers receive the resulting settings, and read no configuration files.

mod graph;
mod image;
mod text;

use serde_json::Value;
use sheaf_errors::suggest::suggest_name;

use self::graph::{GraphOutline, TensorOutline};
use super::embedding::{DIMENSIONS, OUTPUT};
use super::python_op::MAX_DIMENSIONS;
use super::steps::embed_text;
use crate::FeatureStep;

/// The name of the graph in a bundle.
const GRAPH_FILE: &str = "model.onnx";
const NESTED_GRAPH_FILE: &str = "onnx/model.onnx";
const TOKENIZER_FILE: &str = "tokenizer.json";

/// The files to download from a model hub. A repository has only some of them.
pub const HUB_FILES: &[&str] = &[
    GRAPH_FILE,
    "model.onnx_data",
    "model.onnx.data",
    NESTED_GRAPH_FILE,
    "onnx/model.onnx_data",
    "onnx/model.onnx.data",
    TOKENIZER_FILE,
    "tokenizer_config.json",
    "config.json",
    "modules.json",
    "1_Pooling/config.json",
    "sentence_bert_config.json",
    "config_sentence_transformers.json",
    "preprocessor_config.json",
];

/// Returns the content of a file by its path in the model's folder, or `None` if it does not exist.
pub type ModelFileReader<'a> = &'a dyn Fn(&str) -> Result<Option<Vec<u8>>, String>;

/// The files and settings that a step needs of a pretrained model.
#[derive(Debug, Clone, PartialEq)]
pub struct InspectedModel {
    /// The name in the bundle, and the path in the model's folder, of each file to store.
    pub files: Vec<(String, String)>,
    /// The step's `settings` argument: serialized `TextSettings` or `ImageSettings`.
    pub settings: Value,
}

/// Inspects the model of an embedding step. `graph` is the path of the ONNX file in the folder, if the step names one.
///
/// # Errors
/// Fails if a file is missing or invalid, or if the model needs processing that the step does not implement.
pub fn inspect_model(step: &FeatureStep, graph: Option<&str>, read: ModelFileReader<'_>) -> Result<InspectedModel, String> {
    let (path, graph) = read_graph(graph, read)?;
    let mut files = vec![(GRAPH_FILE.to_owned(), path.to_owned())];
    let folder = &path[..path.rfind('/').map_or(0, |slash| slash + 1)];
    for name in &graph.external_files {
        if name.contains(['/', '\\']) || [GRAPH_FILE, TOKENIZER_FILE].contains(&name.as_str()) {
            return Err(format!("{path} keeps its weights in `{name}`; save them in a file of their own, in the same folder"));
        }
        files.push((name.clone(), format!("{folder}{name}")));
    }
    let model = ModelFolder { graph, args: &step.args, read };
    let settings = if step.name == embed_text::STEP.name {
        read(TOKENIZER_FILE)?.ok_or("the model has no tokenizer.json; set `model` to the folder that has it")?;
        files.push((TOKENIZER_FILE.to_owned(), TOKENIZER_FILE.to_owned()));
        serde_json::to_value(text::read_settings(&model)?)
    } else {
        serde_json::to_value(image::read_settings(&model)?)
    };
    Ok(InspectedModel { files, settings: settings.map_err(|error| error.to_string())? })
}

fn read_graph<'a>(named: Option<&'a str>, read: ModelFileReader<'_>) -> Result<(&'a str, GraphOutline), String> {
    let paths = named.map_or_else(|| vec![GRAPH_FILE, NESTED_GRAPH_FILE], |path| vec![path]);
    for &path in &paths {
        if let Some(bytes) = read(path)? {
            let invalid = || format!("{path} is not a valid ONNX model; check that it is complete, and not a Git LFS pointer");
            return Ok((path, GraphOutline::parse(&bytes).ok_or_else(invalid)?));
        }
    }
    Err(format!("the model has no {}; name its .onnx file, or export one with `optimum-cli export onnx`", paths.join(" or ")))
}

/// A model's files, with the arguments of the step that uses it.
struct ModelFolder<'a> {
    graph: GraphOutline,
    args: &'a Value,
    read: ModelFileReader<'a>,
}

impl ModelFolder<'_> {
    /// Reads a JSON file. Returns null if it does not exist.
    fn read_json(&self, path: &str) -> Result<Value, String> {
        let Some(bytes) = (self.read)(path)? else { return Ok(Value::Null) };
        serde_json::from_slice(&bytes).map_err(|error| format!("the model's {path} is not valid JSON: {error}"))
    }

    /// Returns the tensor that the step's `output` names, or else the first of the `preferred` outputs that exists.
    fn find_output(&self, preferred: &[&str]) -> Result<Option<TensorOutline>, String> {
        let outputs = &self.graph.outputs;
        let Some(name) = self.args[OUTPUT.name].as_str() else {
            return Ok(preferred.iter().find_map(|name| outputs.iter().find(|output| output.name == *name)).cloned());
        };
        self.graph.find_tensor(name).map(Some).ok_or_else(|| {
            let hint = suggest_name(name, outputs.iter().map(|output| output.name.as_str()), "its outputs are");
            format!("the model has no tensor `{name}`; {hint}")
        })
    }

    /// Returns the length of the embedding, from the graph (`declared`), the step, or the model's configuration.
    fn resolve_dimensions(&self, output: &str, declared: Option<u32>) -> Result<u32, String> {
        let (given, config) = (as_count(&self.args[DIMENSIONS.name]), self.read_json("config.json")?);
        if let Some((declared, given)) = declared.zip(given).filter(|(declared, given)| declared != given) {
            return Err(format!("the model's output `{output}` has {declared} dimensions, not {given}; remove `dimensions`"));
        }
        let last_stage = config["hidden_sizes"].as_array().and_then(|sizes| sizes.last());
        let configured = ["hidden_size", "dim", "d_model", "num_features"].map(|key| &config[key]);
        match declared.or(given).or_else(|| configured.into_iter().chain(last_stage).find_map(as_count)) {
            Some(length @ ..=MAX_DIMENSIONS) => Ok(length),
            Some(length) => {
                Err(format!("`{output}` has {length} dimensions, and the limit is {MAX_DIMENSIONS}; set another `output`"))
            }
            None => Err(format!("the model does not declare the length of its output `{output}`; set `dimensions`")),
        }
    }
}

/// Returns the value if it is a positive 32-bit integer.
fn as_count(value: &Value) -> Option<u32> {
    u32::try_from(value.as_u64()?).ok().filter(|count| *count > 0)
}
