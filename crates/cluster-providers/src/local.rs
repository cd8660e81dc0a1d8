//! Local provider: runs workers as processes on the coordinator's machine. They survive a restart of the coordinator.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;

use crate::error::{ProviderError, file_error};
use crate::file::{ClusterFile, WorkerPool};
use crate::process::{ProcessTable, background_command, current_program, stop_this_process};
use crate::provider::{LaunchedMachine, MachineDiagnosis, WorkerLaunch, WorkerProvider};

/// The number of ended workers whose logs are kept.
const MAX_OLD_LOGS: usize = 200;

/// The size of the end of a log that a diagnosis reads.
const LOG_TAIL_BYTES: u64 = 16 << 10;

#[derive(Debug)]
pub(crate) struct LocalProvider {
    program: PathBuf,
    processes: ProcessTable,
    workers: WorkerPool,
    /// The workers that this process has seen fail, until they are terminated.
    failures: Arc<Mutex<BTreeMap<String, ExitStatus>>>,
}

impl LocalProvider {
    pub(crate) fn open(file: &ClusterFile, state: &Path) -> Result<Self, ProviderError> {
        let mut directory = file.local.directory.clone().unwrap_or_else(|| state.join("workers"));
        directory.extend(&file.id);
        std::fs::create_dir_all(&directory).map_err(file_error("create", &directory))?;
        let cores = std::thread::available_parallelism().map_or(1, usize::from) as u32;
        let mut workers = file.workers.clone();
        workers.threads.get_or_insert(cores.div_ceil(file.workers.max));
        Ok(Self { program: current_program()?, processes: ProcessTable { directory }, workers, failures: Arc::default() })
    }

    /// Removes the oldest logs of the workers that have no PID file.
    fn remove_old_logs(&self) -> std::io::Result<()> {
        let mut logs = Vec::new();
        for entry in std::fs::read_dir(&self.processes.directory)? {
            let path = entry?.path();
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            if let Some(id) = name.strip_suffix(".worker.log")
                && !path.with_file_name(format!("{id}.pid")).exists()
            {
                logs.push((path.metadata()?.modified()?, path.clone()));
            }
        }
        logs.sort();
        logs.iter().rev().skip(MAX_OLD_LOGS).try_for_each(|(_, path)| std::fs::remove_file(path))
    }
}

fn format_log_name(launch_id: &str) -> String {
    format!("{launch_id}.worker")
}

fn read_tail(path: &Path) -> std::io::Result<String> {
    let mut file = std::fs::File::open(path)?;
    let start = file.metadata()?.len().saturating_sub(LOG_TAIL_BYTES);
    file.seek(SeekFrom::Start(start))?;
    let mut bytes = Vec::new();
    file.take(LOG_TAIL_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[async_trait]
impl WorkerProvider for LocalProvider {
    async fn launch(&self, launch: &WorkerLaunch) -> Result<LaunchedMachine, ProviderError> {
        let mut command = background_command("/bin/sh");
        command.arg("-c").arg(format!("{}exec \"$@\"", self.workers.setup_script())).arg("sh").arg(&self.program);
        command.args(self.workers.extend_arguments(&launch.arguments)).envs(launch.environment.clone());
        let failures = Arc::clone(&self.failures);
        let id = launch.id.clone();
        self.processes.start_and_watch(&launch.id, command, &format_log_name(&launch.id), move |status| {
            if !status.success() {
                failures.lock().unwrap_or_else(PoisonError::into_inner).insert(id, status);
            }
        })?;
        Ok(LaunchedMachine { description: "local process".to_owned(), price_per_hour: self.workers.price_per_hour })
    }

    async fn list(&self) -> Result<Vec<String>, ProviderError> {
        self.processes.list()
    }

    /// The PID file is locked before the process starts.
    fn max_listing_delay(&self) -> Duration {
        Duration::ZERO
    }

    async fn diagnose(&self, launch_id: &str) -> Result<MachineDiagnosis, ProviderError> {
        let is_running = self.processes.is_running(launch_id)?;
        let path = self.processes.log_file(&format_log_name(launch_id));
        let log = match read_tail(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(MachineDiagnosis::default()),
            result => result.map_err(file_error("read", &path))?,
        };
        let failure = self.failures.lock().unwrap_or_else(PoisonError::into_inner).get(launch_id).copied();
        let status = match failure {
            _ if is_running => String::new(),
            Some(status) => format!("the process ended with {status}, and its log is {}", path.display()),
            None => format!("the process ended, and its log is {}", path.display()),
        };
        Ok(MachineDiagnosis { status, log })
    }

    async fn terminate(&self, launch_id: &str) -> Result<(), ProviderError> {
        self.processes.stop(launch_id).await?;
        self.failures.lock().unwrap_or_else(PoisonError::into_inner).remove(launch_id);
        match self.remove_old_logs() {
            // Another termination is removing the same logs.
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            result => result.map_err(file_error("remove old logs in", &self.processes.directory)),
        }
    }

    async fn stop_coordinators(&self) -> Result<(), ProviderError> {
        stop_this_process()
    }
}
