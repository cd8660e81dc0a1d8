//! Arguments that allow Python user code, and configure its subprocesses.

use std::path::PathBuf;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use sheaf_python_host::PythonOptions;

/// Flags of the commands that can start Python.
#[derive(Debug, Clone, Default, Args)]
pub struct PythonArgs {
    /// Runs the Python code of jobs and models, of all namespaces or of those listed, with this user's rights: it is not
    /// a sandbox. Local commands need this only for models that were imported or are not in a local store
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "*", value_delimiter = ',')]
    #[arg(value_parser = NonEmptyStringValueParser::new(), value_name = "NAMESPACES", help_heading = "Python")]
    pub allow_python: Vec<String>,
    /// Command that starts the interpreter, such as `sudo -u jobs`; it is split at spaces. The interpreter is
    /// SHEAF_WORKER_PYTHON, or else python3
    #[arg(long, value_parser = parse_wrapper, value_name = "COMMAND", help_heading = "Python")]
    pub python_wrapper: Option<String>,
    /// GPUs for code with `device: cuda`, as in CUDA_VISIBLE_DEVICES: 0,1
    #[arg(long, value_delimiter = ',', value_parser = parse_gpu, value_name = "IDS", help_heading = "Python")]
    pub gpus: Vec<String>,
}

impl PythonArgs {
    /// Returns these flags with all namespaces allowed.
    #[must_use]
    pub fn allow_all(&self) -> Self {
        Self { allow_python: vec!["*".to_owned()], ..self.clone() }
    }

    /// Returns the settings of a host with at most `max_processes` subprocesses per job. Zero means one per core.
    pub fn to_options(&self, max_processes: usize) -> PythonOptions {
        let distinct_gpus = self.gpus.iter().enumerate().filter(|(index, gpu)| !self.gpus[..*index].contains(gpu));
        PythonOptions {
            all_namespaces: self.allow_python.iter().any(|name| name == "*"),
            namespaces: self.allow_python.iter().filter(|name| *name != "*").cloned().collect(),
            interpreter: std::env::var_os("SHEAF_WORKER_PYTHON").filter(|path| !path.is_empty()).map(PathBuf::from),
            wrapper: self.python_wrapper.iter().flat_map(|command| command.split_whitespace()).map(str::to_owned).collect(),
            gpus: distinct_gpus.map(|(_, gpu)| gpu.clone()).collect(),
            max_processes,
        }
    }

    /// Returns the same flags for the command line of a worker.
    pub fn to_flags(&self) -> impl Iterator<Item = String> {
        let wrapper = self.python_wrapper.clone().unwrap_or_default();
        let flags = [("allow-python", self.allow_python.join(",")), ("python-wrapper", wrapper), ("gpus", self.gpus.join(","))];
        flags.into_iter().filter(|(_, value)| !value.is_empty()).map(|(name, value)| format!("--{name}={value}"))
    }
}

fn parse_wrapper(text: &str) -> Result<String, String> {
    if text.trim().is_empty() || text.contains(['"', '\'']) {
        return Err("expected a program and its arguments, without quotes; put anything more complex into a script".to_owned());
    }
    Ok(text.to_owned())
}

fn parse_gpu(text: &str) -> Result<String, String> {
    let is_valid = text.parse::<u32>().is_ok() || text.starts_with("GPU-") || text.starts_with("MIG-");
    if is_valid { Ok(text.to_owned()) } else { Err("expected the index or UUID of a GPU; `nvidia-smi -L` lists them".to_owned()) }
}
