//! Child processes: commands that run to their end, and background processes that outlive their parent.
//!
//! The standard input of a background process is its locked PID file. The kernel releases the lock when the process
//! ends, so a reused process ID is never mistaken for it.

use std::ffi::OsStr;
use std::fs::{File, TryLockError};
use std::io::{ErrorKind, Read as _, Seek as _};
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, getpid, kill_process, kill_process_group};
use tokio::process::Command;

use crate::error::{ProviderError, file_error};

/// The time between SIGTERM and SIGKILL, which lets a worker drain.
const STOP_GRACE_PERIOD: Duration = Duration::from_secs(30);

/// Creates a command in its own process group, without this process's credentials and place in a cluster.
pub(crate) fn isolated_command(program: impl AsRef<OsStr>) -> Command {
    let prefixes = ["SHEAF_SECRET", "SHEAF_TLS_", "SHEAF_API_TOKEN", "SHEAF_NODE_ID", "SHEAF_PEERS", "SHEAF_ALERTS"];
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        // The source of the secrets of connections is no credential of the cluster.
        if name != "SHEAF_SECRETS" && prefixes.into_iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    command.process_group(0);
    command
}

/// Returns the path of the running `sheaf` executable.
pub(crate) fn current_program() -> Result<PathBuf, ProviderError> {
    std::env::current_exe().map_err(file_error("locate the executable", Path::new("sheaf")))
}

/// Starts the graceful shutdown of this process.
pub(crate) fn stop_this_process() -> Result<(), ProviderError> {
    kill_process(getpid(), Signal::TERM).map_err(|error| ProviderError::Invalid(format!("failed to stop this process: {error}")))
}

/// The result of a command, without surrounding white space.
pub(crate) struct CommandOutput {
    pub(crate) status: ExitStatus,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

/// Kills a process group when it is dropped.
struct GroupGuard(Option<Pid>);

impl Drop for GroupGuard {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            // The group may have ended by itself.
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

/// Runs an [`isolated_command`]. It is killed with its children after the timeout, or if the future is dropped.
pub(crate) async fn run_to_end(mut command: Command, timeout: Duration) -> Result<CommandOutput, ProviderError> {
    let program = PathBuf::from(command.as_std().get_program());
    let run = async {
        // A pipe would stay open for as long as anything that the command leaves in the background.
        let stdout = tempfile::tempfile()?;
        let stderr = tempfile::tempfile()?;
        let mut child = command.stdout(stdout.try_clone()?).stderr(stderr.try_clone()?).spawn()?;
        let mut guard = GroupGuard(child.id().and_then(|id| Pid::from_raw(id as i32)));
        let status = child.wait().await?;
        guard.0.take();
        Ok::<_, std::io::Error>(CommandOutput { status, stdout: read_from_start(stdout)?, stderr: read_from_start(stderr)? })
    };
    match tokio::time::timeout(timeout, run).await {
        Ok(result) => result.map_err(file_error("run", &program)),
        Err(_) => Err(ProviderError::Transient(format!("{} did not end within {timeout:?}", program.display()))),
    }
}

fn read_from_start(mut file: File) -> std::io::Result<String> {
    let mut bytes = Vec::new();
    file.rewind()?;
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).trim().to_owned())
}

/// Creates a command for [`ProcessTable::start`]. The child writes its own ID, because the parent could be killed first.
///
/// It closes the descriptors that a shell can name. Otherwise `flock FILE sheaf cluster up` would keep its lock for as long
/// as the cluster runs.
pub(crate) fn background_command(program: impl AsRef<OsStr>) -> Command {
    let mut command = isolated_command("/bin/sh");
    command.args(["-c", "echo $$ >&0 && exec \"$@\" 3>&- 4>&- 5>&- 6>&- 7>&- 8>&- 9>&-", "sh"]).arg(program);
    command
}

/// Named background processes, whose PID files are in one directory.
#[derive(Debug)]
pub(crate) struct ProcessTable {
    pub(crate) directory: PathBuf,
}

impl ProcessTable {
    fn pid_file(&self, name: &str) -> PathBuf {
        self.directory.join(format!("{name}.pid"))
    }

    pub(crate) fn log_file(&self, log_name: &str) -> PathBuf {
        self.directory.join(format!("{log_name}.log"))
    }

    /// Starts a [`background_command`] unless `name` is running, and appends its output to a log.
    pub(crate) fn start(&self, name: &str, command: Command, log_name: &str) -> Result<(), ProviderError> {
        self.start_and_watch(name, command, log_name, |_| ())
    }

    /// Like [`Self::start`], and calls `on_exit` if the process ends before the caller does.
    pub(crate) fn start_and_watch(
        &self,
        name: &str,
        mut command: Command,
        log_name: &str,
        on_exit: impl FnOnce(ExitStatus) + Send + 'static,
    ) -> Result<(), ProviderError> {
        if self.is_running(name)? {
            return Ok(());
        }
        let failed = file_error("start a process in", &self.directory);
        let pid_file = File::create(self.pid_file(name)).map_err(&failed)?;
        pid_file.lock().map_err(&failed)?;
        let log = File::options().create(true).append(true).open(self.log_file(log_name)).map_err(&failed)?;
        let mut child = command.stdin(pid_file).stdout(log.try_clone().map_err(&failed)?).stderr(log).spawn().map_err(&failed)?;
        tokio::spawn(async move { child.wait().await.map(on_exit) });
        Ok(())
    }

    pub(crate) fn is_running(&self, name: &str) -> Result<bool, ProviderError> {
        let path = self.pid_file(name);
        match File::open(&path).map_err(TryLockError::Error).and_then(|file| file.try_lock_shared()) {
            Ok(()) => Ok(false),
            Err(TryLockError::WouldBlock) => Ok(true),
            Err(TryLockError::Error(error)) if error.kind() == ErrorKind::NotFound => Ok(false),
            Err(TryLockError::Error(error)) => Err(file_error("check the lock of", &path)(error)),
        }
    }

    fn locate_in_proc(&self, name: &str, file: &str) -> Result<Option<PathBuf>, ProviderError> {
        let pid = if self.is_running(name)? { read_pid(&self.pid_file(name)) } else { None };
        Ok(pid.map(|pid| PathBuf::from(format!("/proc/{}/{file}", pid.as_raw_nonzero()))).filter(|path| path.exists()))
    }

    /// Returns the executable of a running process, on Linux.
    pub(crate) fn find_program(&self, name: &str) -> Result<Option<PathBuf>, ProviderError> {
        self.locate_in_proc(name, "exe")
    }

    /// Returns the environment of a running process, on Linux and if the system lets its owner read it.
    pub(crate) fn read_environment(&self, name: &str) -> Result<Option<Vec<(String, String)>>, ProviderError> {
        let bytes = self.locate_in_proc(name, "environ")?.and_then(|path| std::fs::read(path).ok());
        // The environment of an exiting process is empty.
        Ok(bytes.filter(|bytes| !bytes.is_empty()).map(|bytes| {
            let entries = bytes.split(|byte| *byte == 0).filter_map(|entry| str::from_utf8(entry).ok()?.split_once('='));
            entries.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
        }))
    }

    /// Returns the names of the running processes.
    pub(crate) fn list(&self) -> Result<Vec<String>, ProviderError> {
        let failed = file_error("list", &self.directory);
        let mut names = Vec::new();
        for entry in std::fs::read_dir(&self.directory).map_err(&failed)? {
            let file_name = entry.map_err(&failed)?.file_name();
            if let Some(name) = file_name.to_str().and_then(|name| name.strip_suffix(".pid"))
                && self.is_running(name)?
            {
                names.push(name.to_owned());
            }
        }
        Ok(names)
    }

    /// Stops a process if it is running, and waits until it has ended.
    pub(crate) async fn stop(&self, name: &str) -> Result<(), ProviderError> {
        let path = self.pid_file(name);
        for signal in [Signal::TERM, Signal::KILL] {
            let start = Instant::now();
            let mut is_signalled = false;
            while self.is_running(name)? && start.elapsed() < STOP_GRACE_PERIOD {
                // A process that has only just started has not written its ID yet.
                is_signalled = is_signalled || read_pid(&path).is_some_and(|pid| kill_process_group(pid, signal).is_ok());
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
        if self.is_running(name)? {
            return Err(ProviderError::Transient(format!("failed to stop the process in {}", path.display())));
        }
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(file_error("remove", &path)(error)),
            _ => Ok(()),
        }
    }
}

fn read_pid(path: &Path) -> Option<Pid> {
    let id: i32 = std::fs::read_to_string(path).ok()?.strip_suffix('\n')?.parse().ok()?;
    // A signal to the group 1 would reach every process.
    if id > 1 { Pid::from_raw(id) } else { None }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn a_background_process_does_not_inherit_a_descriptor_of_the_shell() {
        let mut background = background_command("/bin/sh");
        background.args(["-c", "if (true >&3); then echo open; else echo closed; fi"]);

        let mut shell = std::process::Command::new("/bin/sh");
        shell.args(["-c", "exec \"$@\" 3>/dev/null", "sh"]);
        shell.arg(background.as_std().get_program()).args(background.as_std().get_args());
        let output = shell.stdin(tempfile::tempfile().unwrap()).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), "closed\n");
    }
}
