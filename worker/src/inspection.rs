//! Inspection tasks: runs the previews, data profiles and model comparisons of remote clients in subprocesses.
//!
//! These computations are not covered by the worker's memory budget, and some hold a value for every row. In a process
//! of its own, one that needs too much memory fails without affecting any job, and can be cancelled at any time.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use sheaf_cluster_requests::inspection_task::{INSPECTION_COMMAND, InspectionProcessInput, InspectionTask};
use sheaf_data_formats::database::process::find_own_executable;
use sheaf_data_storage::scratch::ScratchDir;
use sheaf_data_storage::stores::StoreOptions;
use sheaf_errors::truncate_message;
use sheaf_python_host::PythonOptions;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;
use tokio::sync::Semaphore;

use crate::options::WorkerOptions;

/// The number of subprocesses of one worker. With two, a preview does not wait for a long profile.
const MAX_PROCESSES: usize = 2;
/// The divisor of the worker's memory that gives a subprocess's limit. Both subprocesses then fit into the 30% of the
/// machine that a worker leaves free by default.
const MEMORY_DIVISOR: u64 = 6;
const MIN_MEMORY_BYTES: u64 = 512 << 20;

/// Starts the subprocesses of a worker's inspection tasks.
pub struct InspectionRunner {
    stores: StoreOptions,
    python: PythonOptions,
    memory_bytes: u64,
    spill_dir: PathBuf,
    slots: Semaphore,
}

impl InspectionRunner {
    pub(crate) fn new(options: &WorkerOptions, spill_dir: &Path) -> Self {
        Self {
            stores: options.stores.clone(),
            python: PythonOptions { max_processes: 1, ..options.python.clone() },
            memory_bytes: (options.memory_bytes / MEMORY_DIVISOR).max(MIN_MEMORY_BYTES),
            spill_dir: spill_dir.to_owned(),
            slots: Semaphore::new(MAX_PROCESSES),
        }
    }

    /// Runs a serialized task and returns its report. Dropping the future kills the subprocess.
    pub(crate) async fn run(&self, task: &[u8]) -> anyhow::Result<Bytes> {
        let task: InspectionTask = serde_json::from_slice(task).context("parse the task")?;
        let may_run_code = task.python_namespace.as_deref().is_some_and(|namespace| self.python.allows(namespace));
        let python_args = may_run_code.then(|| serde_json::to_value(&self.python)).transpose()?;
        let mut input = serde_json::to_vec(&InspectionProcessInput {
            task,
            stores: self.stores.clone(),
            memory_bytes: self.memory_bytes,
            python_args,
        })?;
        input.push(b'\n');
        let _slot = self.slots.acquire().await?;
        let scratch = ScratchDir::new(Some(&self.spill_dir), "inspection-").context("create a temporary directory")?;
        let mut command = Command::new(find_own_executable().context("locate the current executable")?);
        command.arg0("sheaf").arg(INSPECTION_COMMAND).env("TMPDIR", scratch.path()).env_remove("SHEAF_LOG").kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().context("start a subprocess")?;
        // The pipe stays open until the end. The subprocess exits when it is closed, so it cannot outlive the worker.
        let mut stdin = child.stdin.take().context("the subprocess has no standard input")?;
        stdin.write_all(&input).await.context("send the task to the subprocess")?;
        let output = child.wait_with_output().await.context("read the output of the subprocess")?;
        let message = truncate_message(String::from_utf8_lossy(&output.stderr).trim().to_owned());
        ensure!(output.status.success(), "{message} ({})", output.status);
        Ok(output.stdout.into())
    }
}
