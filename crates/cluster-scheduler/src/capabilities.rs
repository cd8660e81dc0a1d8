//! Placement constraints: the capabilities that workers announce, and the requirements of jobs and queries.
//!
//! Every worker belongs to one *pool*. The default pool has the empty name, which users write as `default`.

use std::fmt;

/// The name by which users refer to the default pool.
const DEFAULT_POOL_NAME: &str = "default";
const MAX_POOL_NAME_BYTES: usize = 24;

/// Returns the pool that a user's name refers to, or the reason why the name is invalid.
pub fn parse_pool(name: &str) -> Result<String, String> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let has_valid_ends = !name.starts_with('-') && !name.ends_with('-');
    if !(1..=MAX_POOL_NAME_BYTES).contains(&name.len()) || !name.bytes().all(is_allowed) || !has_valid_ends {
        return Err(format!(
            "invalid pool `{name:.64}`; use at most {MAX_POOL_NAME_BYTES} lowercase letters, digits and inner hyphens"
        ));
    }
    Ok(if name == DEFAULT_POOL_NAME { String::new() } else { name.to_owned() })
}

/// Returns the name of a pool that users see.
pub fn format_pool(pool: &str) -> &str {
    if pool.is_empty() { DEFAULT_POOL_NAME } else { pool }
}

/// The pool and the optional features of a worker. The default is in the default pool, and has none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WorkerCapabilities {
    /// The worker's pool.
    pub pool: String,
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
        let runs_code =
            |python: &PythonRequirement| self.allows_python(&python.namespace) && (self.gpus > 0 || !python.needs_gpu);
        requirement.allows_pool(&self.pool) && requirement.python.as_ref().is_none_or(runs_code)
    }
}

/// The conditions that every worker of a job or query must meet. The default is any worker of the default pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkerRequirement {
    /// The pool, or `None` if the worker may be in any.
    pub pool: Option<String>,
    /// The needs of its Python code, if it has any.
    pub python: Option<PythonRequirement>,
}

/// The features that Python code needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PythonRequirement {
    /// The namespace of the code.
    pub namespace: String,
    /// Whether the code needs a GPU.
    pub needs_gpu: bool,
}

impl Default for WorkerRequirement {
    fn default() -> Self {
        Self { pool: Some(String::new()), python: None }
    }
}

impl WorkerRequirement {
    /// Returns whether the workers of a pool come into question.
    pub fn allows_pool(&self, pool: &str) -> bool {
        self.pool.as_deref().is_none_or(|required| required == pool)
    }

    /// Returns the required pool, or the default pool if any will do.
    pub fn pool_or_default(&self) -> &str {
        self.pool.as_deref().unwrap_or_default()
    }
}

/// Describes a suitable worker, and how to start one.
impl fmt::Display for WorkerRequirement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pool = self.pool_or_default();
        let Some(PythonRequirement { namespace, needs_gpu }) = &self.python else {
            return match pool {
                "" => write!(f, "a worker of the default pool; start one without `--pool`"),
                _ => write!(f, "a worker of the pool {pool}; start one with `--pool {pool}`"),
            };
        };
        let (place, pool_flag) = match pool {
            "" => (String::new(), String::new()),
            _ => (format!(" of the pool {pool}"), format!("--pool {pool} ")),
        };
        let (device, gpu_flag) = if *needs_gpu { (" on a GPU", " --gpus 0") } else { ("", "") };
        write!(f, "a worker{place} that runs the Python code of namespace {namespace}{device}; ")?;
        write!(f, "start one with `{pool_flag}--allow-python={namespace}{gpu_flag}`")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pool_names_are_validated_and_default_is_the_empty_name() {
        assert_eq!(["default", "gpu-2"].map(parse_pool), [Ok(String::new()), Ok("gpu-2".to_owned())]);
        assert_eq!(["", "gpu"].map(format_pool), ["default", "gpu"]);
        for name in ["", "GPU", "-a", "a b", "abcdefghijklmnopqrstuvwxy"] {
            assert!(parse_pool(name).is_err(), "{name}");
        }
    }
}
