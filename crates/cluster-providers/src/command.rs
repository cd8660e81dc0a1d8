//! Command provider: runs the operator's commands to launch, list and terminate workers, as in `deploy/providers`.
//!
//! Values are passed as arguments and environment variables, and never through a shell.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use async_trait::async_trait;
use sheaf_errors::truncate_message;
use tokio::process::Command;
use tokio::sync::Semaphore;

use crate::error::{ProviderError, ensure};
use crate::file::{ClusterFile, CommandSettings, WorkerPool, is_identifier};
use crate::process::{isolated_command, run_to_end, stop_this_process};
use crate::provider::{LaunchedMachine, MachineDiagnosis, WorkerLaunch, WorkerProvider};

/// The exit code with which a command reports that no machine is free: `EX_TEMPFAIL` of `sysexits.h`.
const NO_CAPACITY_EXIT_CODE: i32 = 75;
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(120);
/// The limit on launches and diagnoses, and that on terminations. By default, an SSH server begins to drop connections
/// when more than ten are logging in.
const MAX_CONCURRENT_COMMANDS: usize = 8;

#[derive(Debug)]
pub(crate) struct CommandProvider {
    cluster_id: String,
    settings: CommandSettings,
    workers: WorkerPool,
    launch_slots: Semaphore,
    /// A termination may last until its machine is gone, so no other call waits for these.
    termination_slots: Semaphore,
}

impl CommandProvider {
    pub(crate) fn open(file: &ClusterFile) -> Result<Self, ProviderError> {
        Ok(Self {
            cluster_id: file.require_id()?.clone(),
            settings: file.command.clone(),
            workers: file.workers.clone(),
            launch_slots: Semaphore::new(MAX_CONCURRENT_COMMANDS),
            termination_slots: Semaphore::new(MAX_CONCURRENT_COMMANDS),
        })
    }

    fn build_command(&self, words: &[String]) -> Command {
        let directory = self.settings.directory.clone().unwrap_or_default();
        let program = if words[0].contains('/') { directory.join(&words[0]) } else { PathBuf::from(&words[0]) };
        let mut command = isolated_command(program);
        command.args(&words[1..]).current_dir(directory).stdin(Stdio::null());
        command.envs(&self.settings.environment).env("SHEAF_CLUSTER_ID", &self.cluster_id);
        command
    }

    /// Runs the command of the key `command.KEY`, and returns its standard output.
    async fn run(&self, key: &str, command: Command) -> Result<String, ProviderError> {
        let output = run_to_end(command, self.settings.timeout.unwrap_or(DEFAULT_TIMEOUT)).await?;
        let reason = truncate_message(output.stderr);
        match output.status.code() {
            Some(0) => Ok(output.stdout),
            Some(NO_CAPACITY_EXIT_CODE) => Err(ProviderError::NoCapacity(reason)),
            _ => Err(ProviderError::Transient(format!("`command.{key}` failed ({}): {reason}", output.status))),
        }
    }
}

#[async_trait]
impl WorkerProvider for CommandProvider {
    async fn launch(&self, launch: &WorkerLaunch) -> Result<LaunchedMachine, ProviderError> {
        let mut command = self.build_command(&self.settings.launch);
        command.args(self.workers.extend_arguments(&launch.arguments));
        command.envs(launch.environment.clone()).env("SHEAF_LAUNCH_ID", &launch.id);
        command.env("SHEAF_WORKER_SETUP", self.workers.setup_script());
        let _slot = self.launch_slots.acquire().await;
        let output = self.run("launch", command).await?;
        let description = output.lines().next().unwrap_or(&launch.id).chars().take(100).collect();
        Ok(LaunchedMachine { description, price_per_hour: self.workers.price_per_hour })
    }

    async fn list(&self) -> Result<Vec<String>, ProviderError> {
        let output = self.run("list", self.build_command(&self.settings.list)).await?;
        let mut ids = Vec::new();
        for line in output.lines().map(str::trim).filter(|line| !line.is_empty()) {
            ensure(
                is_identifier(line, 40),
                format!("`command.list` printed `{line:.80}`; it must print one launch ID per line"),
            )?;
            ids.push(line.to_owned());
        }
        Ok(ids)
    }

    /// The command of a killed coordinator keeps running.
    fn max_listing_delay(&self) -> Duration {
        self.settings.timeout.unwrap_or(DEFAULT_TIMEOUT)
    }

    /// The command prints the log, after an optional line `status: REASON`.
    async fn diagnose(&self, launch_id: &str) -> Result<MachineDiagnosis, ProviderError> {
        if self.settings.diagnose.is_empty() {
            return Ok(MachineDiagnosis::default());
        }
        let mut command = self.build_command(&self.settings.diagnose);
        command.env("SHEAF_LAUNCH_ID", launch_id);
        let _slot = self.launch_slots.acquire().await;
        let output = self.run("diagnose", command).await?;
        let (status, log) = match output.strip_prefix("status:") {
            Some(rest) => rest.split_once('\n').unwrap_or((rest, "")),
            None => ("", output.as_str()),
        };
        Ok(MachineDiagnosis { status: status.trim().to_owned(), log: log.to_owned() })
    }

    async fn terminate(&self, launch_id: &str) -> Result<(), ProviderError> {
        let mut command = self.build_command(&self.settings.terminate);
        command.env("SHEAF_LAUNCH_ID", launch_id);
        let _slot = self.termination_slots.acquire().await;
        self.run("terminate", command).await.map(drop)
    }

    async fn stop_coordinators(&self) -> Result<(), ProviderError> {
        stop_this_process()
    }
}
