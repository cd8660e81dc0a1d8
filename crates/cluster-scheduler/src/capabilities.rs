//! Placement constraints: the capabilities that workers announce, and the requirements of jobs that run Python code.

use std::fmt;

/// The optional features of a worker. The default has none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WorkerCapabilities {
    /// Whether the worker runs the Python code of every namespace.
    pub runs_all_python: bool,
    /// The namespaces whose Python code it runs otherwise.
    pub python_namespaces: Vec<String>,
    /// The number of GPUs that Python code may use.
    pub gpus: u32,
}

impl WorkerCapabilities {
    /// Returns whether the worker runs the Python code of a namespace.
    pub fn allows_python(&self, namespace: &str) -> bool {
        self.runs_all_python || self.python_namespaces.iter().any(|allowed| allowed == namespace)
    }

    /// Returns whether the worker can take part in a job with this requirement.
    pub fn satisfies(&self, requirement: &WorkerRequirement) -> bool {
        self.allows_python(&requirement.namespace) && (self.gpus > 0 || !requirement.needs_gpu)
    }
}

/// The features that every worker of a job with Python code must have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkerRequirement {
    /// The namespace of the code.
    pub namespace: String,
    /// Whether the code needs a GPU.
    pub needs_gpu: bool,
}

/// Describes a suitable worker, and how to start one.
impl fmt::Display for WorkerRequirement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let namespace = &self.namespace;
        let (device, flag) = if self.needs_gpu { (" on a GPU", " --gpus 0") } else { ("", "") };
        write!(f, "a worker that runs the Python code of namespace {namespace}{device}; ")?;
        write!(f, "start one with `--allow-python={namespace}{flag}`")
    }
}
