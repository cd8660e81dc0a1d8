//! The interface to user code, which runs in a Python subprocess.
//!
//! This crate starts no processes. A process that may run user code supplies a [`UserCodeHost`]; a coordinator never
//! does. Every request names its code by content hash, so it can be repeated in any subprocess on any machine.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;
use sheaf_errors::UserCodeError;

/// Files that are stored as content-addressed documents.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FileBundle {
    /// The hashes of the documents whose concatenation is a tar archive of the files.
    pub parts: Vec<String>,
}

/// The kind of processor that user code computes on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ComputeDevice {
    /// One core.
    #[default]
    Cpu,
    /// One NVIDIA GPU.
    Cuda,
}

/// The code and packages that a subprocess is started with. It is part of the model hash.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct PythonEnvironment {
    /// The user's modules.
    pub code: Option<FileBundle>,
    /// `uv.lock` and `pyproject.toml`. Without them, the interpreter of the worker is used.
    pub lock: Option<FileBundle>,
    /// The device.
    pub device: ComputeDevice,
}

impl PythonEnvironment {
    /// Returns the hashes of the documents that the environment needs.
    pub fn document_hashes(&self) -> impl Iterator<Item = &String> {
        self.code.iter().chain(&self.lock).flat_map(|bundle| &bundle.parts)
    }
}

/// A column whose values reach the user's module without being encoded as features.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RawColumn {
    /// The name of the column.
    pub name: String,
    /// Whether it has strings or lists of them.
    pub is_text: bool,
    /// The type of its numbers or lists of numbers. A column with neither strings nor numbers is binary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub number_type: Option<RawNumberType>,
    /// Whether only the loss and the metrics read it, so that scoring does not need it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_target: bool,
}

/// The type in which a module receives the numbers of a raw column.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RawNumberType {
    /// The type of `integer_columns`.
    Int64,
    /// The type of `float_columns`, and of the `target_columns` that no other parameter lists.
    Float32,
}

impl RawColumn {
    /// Returns the parameter of the learner that lists the column.
    pub fn parameter(&self) -> &'static str {
        match self.number_type {
            Some(RawNumberType::Int64) => "integer_columns",
            Some(RawNumberType::Float32) if self.is_target => "target_columns",
            Some(RawNumberType::Float32) => "float_columns",
            None if self.is_text => "text_columns",
            None => "binary_columns",
        }
    }
}

/// Returns the raw columns that the validated parameters of a learner name.
pub fn list_raw_columns(params: &BTreeMap<String, Value>) -> Vec<RawColumn> {
    let read_names = |parameter: &str| params.get(parameter).and_then(parse_names).unwrap_or_default();
    let mut columns: Vec<RawColumn> = Vec::new();
    for (parameter, is_text, number_type) in [
        ("text_columns", true, None),
        ("binary_columns", false, None),
        ("integer_columns", false, Some(RawNumberType::Int64)),
        ("float_columns", false, Some(RawNumberType::Float32)),
    ] {
        columns.extend(read_names(parameter).into_iter().map(|name| RawColumn { name, is_text, number_type, is_target: false }));
    }
    for name in read_names("target_columns") {
        match columns.iter().position(|column| column.name == name) {
            Some(index) => columns[index].is_target = true,
            None => columns.push(RawColumn { name, is_text: false, number_type: Some(RawNumberType::Float32), is_target: true }),
        }
    }
    columns
}

/// Parses a non-empty string, or a list of them.
pub fn parse_names(value: &Value) -> Option<Vec<String>> {
    let values = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    values.iter().map(|value| value.as_str().filter(|name| !name.is_empty()).map(str::to_owned)).collect()
}

/// The owner of a call, and its limits. None of this affects a result.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct UserCodeScope {
    /// The namespace. Namespaces never share a subprocess.
    pub namespace: String,
    /// The root of the store that has the documents of the bundles.
    pub store: String,
    /// The ID of the job whose log receives the output, if any.
    pub job: Option<String>,
    /// The job's temporary directory, which holds memoized replies.
    pub job_directory: Option<String>,
    /// The time limit of one call, if it is not the default.
    pub timeout_seconds: Option<u64>,
}

/// One call of a handler in a subprocess.
#[derive(Debug, Clone, Copy)]
pub struct UserCodeRequest<'a> {
    /// The environment of the subprocess.
    pub environment: &'a PythonEnvironment,
    /// The module and function in the runner package, such as `functions.map_rows`.
    pub handler: &'a str,
    /// The user's name for what is called, for error messages.
    pub label: &'a str,
    /// The handler's arguments as JSON.
    pub arguments: &'a RawValue,
    /// Further files, such as a pretrained model. The handler receives their local directories.
    pub bundles: &'a [FileBundle],
    /// Binary arguments, such as Arrow IPC streams.
    pub payloads: &'a [&'a [u8]],
    /// Answers the messages that the handler sends during the call.
    pub callback: Option<&'a dyn UserCodeCallback>,
    /// Whether equal requests of one job get the first reply that was stored, instead of running again.
    pub is_memoized: bool,
}

/// Lets a handler read and write large values in chunks, and read only those that its subprocess lacks. The request's
/// arguments must determine every answer.
pub trait UserCodeCallback: Debug + Sync {
    /// Answers a JSON message and its payloads. An error ends the call.
    fn answer(&self, message: &RawValue, payloads: Vec<Vec<u8>>) -> Result<Vec<Vec<u8>>, UserCodeError>;
}

/// The result of a call.
#[derive(Debug)]
pub struct UserCodeReply {
    /// The handler's result as JSON.
    pub result: Box<RawValue>,
    /// Its binary results.
    pub payloads: Vec<Vec<u8>>,
}

/// The subprocesses of a worker, a model server or a command.
pub trait UserCodeHost: Debug + Send + Sync {
    /// Runs a request, and blocks until it has finished. It can be called from any thread.
    fn call(&self, scope: &UserCodeScope, request: UserCodeRequest<'_>) -> Result<UserCodeReply, UserCodeError>;

    /// Returns the key of a row for an error message, if this host serves a stage that can read it.
    fn describe_row(&self, _row: ShardRow) -> Option<String> {
        None
    }
}

/// A row of an encoded shard.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct ShardRow {
    /// The index of the shard.
    pub shard: u32,
    /// The number of its rows, which tells it from a selection of them.
    pub shard_rows: usize,
    /// The position in the shard.
    pub row: usize,
}

/// A host together with the scope of its calls. The default runs nothing.
#[derive(Debug, Clone, Default)]
pub struct UserCodeRunner {
    /// The host, if this process may run user code.
    pub host: Option<Arc<dyn UserCodeHost>>,
    /// The scope.
    pub scope: Arc<UserCodeScope>,
}

impl UserCodeRunner {
    /// See [`UserCodeHost::call`].
    pub fn call(&self, request: UserCodeRequest<'_>) -> Result<UserCodeReply, UserCodeError> {
        let Some(host) = &self.host else {
            let message = format!("`{}` runs Python code; if you trust it, pass `--allow-python`", request.label);
            return Err(UserCodeError::NotAllowed(message));
        };
        host.call(&self.scope, request)
    }
}
