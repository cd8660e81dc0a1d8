//! The operator's settings for Python subprocesses.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The settings of a host. The default allows no code to run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PythonOptions {
    /// Whether every namespace may run code.
    pub all_namespaces: bool,
    /// The namespaces that may run code otherwise.
    pub namespaces: Vec<String>,
    /// The interpreter. The default is `python3` on `PATH`.
    pub interpreter: Option<PathBuf>,
    /// A program and its arguments, to which the interpreter's command line is appended.
    pub wrapper: Vec<String>,
    /// The GPUs, each as a value of `CUDA_VISIBLE_DEVICES`.
    pub gpus: Vec<String>,
    /// The number of subprocesses that one job or served model may use at a time. Zero means one per core.
    pub max_processes: usize,
}

impl PythonOptions {
    /// Returns whether any namespace may run code.
    pub fn is_enabled(&self) -> bool {
        self.all_namespaces || !self.namespaces.is_empty()
    }

    /// Returns whether a namespace may run code.
    pub fn allows(&self, namespace: &str) -> bool {
        self.all_namespaces || self.namespaces.iter().any(|allowed| allowed == namespace)
    }
}
