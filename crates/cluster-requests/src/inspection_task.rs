//! Inspection tasks: previews, data profiles and model comparisons that a worker runs for a remote client.
//!
//! The coordinator adds the locations of the client's namespace to the request. The worker adds its own settings, and
//! passes the result to a subprocess, which can read only what both of them allow.

use serde::{Deserialize, Serialize};
use sheaf_data_storage::connections::ConnectionConfig;
use sheaf_data_storage::stores::StoreOptions;

/// The kind that distinguishes an inspection task from the schema inference tasks on the same stream.
pub const INSPECTION_TASK_KIND: &str = "inspection";

/// The hidden subcommand of `sheaf` that runs an inspection task.
pub const INSPECTION_COMMAND: &str = "inspection-task";

/// The task that the coordinator sends to a worker.
#[derive(Debug, Serialize, Deserialize)]
pub struct InspectionTask {
    /// The client's request, which only the subprocess parses.
    pub request: String,
    /// The store of the namespace.
    pub store: String,
    /// The canonical locations that the task may read.
    pub allowed_locations: Vec<String>,
    /// The hint in the error for any other location.
    pub access_hint: String,
    /// The names of the connections that the task may use.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub connections: Vec<String>,
    /// The definitions of those that are stored in the cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stored_connections: Vec<ConnectionConfig>,
    /// The namespace, if it may run Python code.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub python_namespace: Option<String>,
}

/// The input of the subprocess. Its serialized form contains the worker's credentials.
#[derive(Debug, Serialize, Deserialize)]
pub struct InspectionProcessInput {
    /// The task.
    pub task: InspectionTask,
    /// The locations that the worker may access.
    pub stores: StoreOptions,
    /// The resident memory at which the subprocess fails.
    pub memory_bytes: u64,
    /// The worker's serialized Python options, if it runs the code of the task's namespace.
    #[serde(default)]
    pub python_args: Option<serde_json::Value>,
}
