//! The messages between a job's driver and the nodes of its gang.
//!
//! ```text
//! driver                     node
//!   Start ──────────────────▶  fetches the code and the checkpoint
//!         ◀──────── Ready ───  has reserved its ports
//!   Begin ──────────────────▶  starts its processes
//!         ◀─── Checkpoint ───  any number of times; the processes wait
//!   Committed ──────────────▶
//!   Stop ───────────────────▶  if another node has failed or is lost
//!         ◀──────── Ended ───  or `Stopped`, exactly once
//! ```

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use sheaf_errors::ExecutionError;
use sheaf_job_spec::script::ScriptSpec;
use sheaf_model_spec::user_code::{PythonEnvironment, UserCodeScope};

use super::folder::FolderChanges;
use super::row_blocks::BlockTable;

/// The settings that all attempts of a script share. Workers read it from the store.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ScriptPlan {
    /// The `script` section.
    pub script: ScriptSpec,
    /// The code and packages.
    pub environment: PythonEnvironment,
    /// The job's seed.
    pub seed: u64,
    /// The rows.
    pub tables: Vec<BlockTable>,
    /// Whether the first of them are those of a `prepare` query, and not of the job's last table.
    pub has_prepare: bool,
}

/// The start of one attempt.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NodeStart {
    /// The scope of the job's Python code.
    pub scope: UserCodeScope,
    /// The file with the [`ScriptPlan`], relative to the store.
    pub plan_file: String,
    /// The directory of the checkpoints. Its documents are the parts of their files.
    pub checkpoint_directory: String,
    /// The file there with the folder to restore, if there is one.
    pub checkpoint_file: Option<String>,
    /// The number of nodes.
    pub nodes: u32,
    /// The number of earlier attempts.
    pub restart_count: u32,
}

/// A message to a node.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeCommand {
    /// Prepares the node.
    Start(NodeStart),
    /// Starts its processes. It has the host of each node, with the ports that the node has reported.
    Begin(Vec<(String, Vec<u16>)>),
    /// Confirms a checkpoint. It has the paths that any node has removed.
    Committed(BTreeSet<String>),
    /// Ends its processes.
    Stop,
}

/// A message from a node.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeReport {
    /// The node can start its processes. It has a free port for the rendezvous, and then one for each process.
    Ready(Vec<u16>),
    /// All its processes have asked for a checkpoint, and the parts of these changes are stored.
    Checkpoint(FolderChanges),
    /// Its processes have ended, with these changes of the output since the last checkpoint.
    Ended(Result<FolderChanges, ExecutionError>),
    /// Its processes were stopped.
    Stopped,
}

/// A message from a node's agent, the Python process that starts the script, to its worker.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AgentRequest {
    /// Returns the commands that have arrived.
    Poll,
    /// Passes a report on to the driver.
    Report(NodeReport),
    /// Returns blocks of a table, each given as its shard and its position there.
    ReadBlocks(usize, Vec<(usize, usize)>),
    /// Returns parts of the checkpoint.
    ReadCheckpoint(Vec<String>),
    /// Stores the payloads as parts of a checkpoint, and returns their hashes.
    WriteCheckpoint,
    /// Does the same for parts of the output.
    WriteOutput,
}
