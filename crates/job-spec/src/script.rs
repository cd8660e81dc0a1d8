//! Training scripts: the `script` section, with which a job runs the user's own program as a gang of processes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sheaf_model_spec::user_code::FileBundle;

use crate::Job;

/// The `script` section. Its paths are relative to the working directory, which is a copy of `python.code`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ScriptSpec {
    /// The Python file.
    pub file: String,
    /// Its command-line arguments.
    pub arguments: Vec<String>,
    /// Further environment variables.
    pub variables: BTreeMap<String, String>,
    /// The number of processes.
    pub processes: u32,
    /// The number of processes that share a working directory, if the job fixes it.
    pub processes_per_node: Option<u32>,
    /// The number of threads of each process.
    pub threads: u32,
    /// The number of times that the gang starts again after a failure of the script itself.
    pub restarts: u32,
    /// The folder that the script commits as a checkpoint.
    pub checkpoints: String,
    /// The folder or file that becomes the model.
    pub output: String,
    /// The tables that the script reads besides the prepared rows.
    pub tables: Vec<String>,
    /// The path or hub name of a model that the script loads.
    pub pretrained: Option<String>,
    /// That model, once the job is pinned.
    pub files: Option<FileBundle>,
}

impl Job {
    /// Returns whether the job is a script that loads all its data itself.
    pub fn is_script_without_rows(&self) -> bool {
        self.script.is_some() && self.tables.is_empty() && self.prepare.is_none()
    }

    /// Returns whether the prepared rows are those of this table.
    pub fn prepares_table(&self, name: &str) -> bool {
        self.prepare.is_none() && self.tables.last().is_some_and(|table| table.name == name)
    }

    /// Returns the job whose prepared rows are those of one of the script's tables.
    pub fn select_script_table(&self, name: &str) -> Job {
        // A job without `prepare` reads its last table.
        let count = self.tables.iter().position(|table| table.name == name).map_or(0, |index| index + 1);
        let tables = self.tables[..count].to_vec();
        Job { tables, prepare: None, columns: Default::default(), checks: Vec::new(), write: Default::default(), ..self.clone() }
    }
}
