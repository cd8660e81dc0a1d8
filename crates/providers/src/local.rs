//! Local provider: runs workers as processes on the coordinator's machine. They survive a restart of the coordinator.

use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;

use crate::error::{ProviderError, file_error};
use crate::file::{ClusterFile, WorkerPool};
use crate::process::{ProcessTable, background_command, current_program, stop_this_process};
use crate::provider::{LaunchedMachine, WorkerLaunch, WorkerProvider};

#[derive(Debug)]
pub(crate) struct LocalProvider {
    program: PathBuf,
    processes: ProcessTable,
    workers: WorkerPool,
}

impl LocalProvider {
    pub(crate) fn open(file: &ClusterFile, state: &Path) -> Result<Self, ProviderError> {
        let mut directory = file.local.directory.clone().unwrap_or_else(|| state.join("workers"));
        directory.extend(&file.id);
        std::fs::create_dir_all(&directory).map_err(file_error("create", &directory))?;
        let cores = std::thread::available_parallelism().map_or(1, usize::from) as u32;
        let mut workers = file.workers.clone();
        workers.threads.get_or_insert(cores.div_ceil(file.workers.max));
        Ok(Self { program: current_program()?, processes: ProcessTable { directory }, workers })
    }
}

#[async_trait]
impl WorkerProvider for LocalProvider {
    async fn launch(&self, launch: &WorkerLaunch) -> Result<LaunchedMachine, ProviderError> {
        let mut command = background_command("/bin/sh");
        command.arg("-c").arg(format!("{}exec \"$@\"", self.workers.setup_script())).arg("sh").arg(&self.program);
        command.args(self.workers.extend_arguments(&launch.arguments)).envs(launch.environment.clone());
        self.processes.start(&launch.id, command, "workers")?;
        Ok(LaunchedMachine { description: "local process".to_owned(), price_per_hour: self.workers.price_per_hour })
    }

    async fn list(&self) -> Result<Vec<String>, ProviderError> {
        self.processes.list()
    }

    /// The PID file is locked before the process starts.
    fn max_listing_delay(&self) -> Duration {
        Duration::ZERO
    }

    async fn terminate(&self, launch_id: &str) -> Result<(), ProviderError> {
        self.processes.stop(launch_id).await
    }

    async fn stop_coordinators(&self) -> Result<(), ProviderError> {
        stop_this_process()
    }
}
