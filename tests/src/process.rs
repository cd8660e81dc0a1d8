//! Subprocess helpers that run the binary under test and capture its output.

use std::fs::File;
use std::io::{Read as _, Seek as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use sheaf_cluster_runtime::hold::HOLD_VARIABLE;

/// The interval at which conditions are polled.
pub const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Runs the binary under test in its own temporary working directory.
pub struct SheafRunner {
    program: PathBuf,
    folder: tempfile::TempDir,
}

/// The exit code and output of a finished process.
#[derive(Debug)]
pub struct ProcessOutput {
    /// Exit code.
    pub code: i32,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

impl ProcessOutput {
    /// Parses standard output as one JSON value.
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|e| panic!("standard output is not one JSON object: {e}\n{self:?}"))
    }

    /// Returns the model hash from the JSON result.
    pub fn sha256(&self) -> String {
        self.json()["model"]["sha256"].as_str().unwrap_or_else(|| panic!("no model hash in {}", self.stdout)).to_owned()
    }

    /// Panics unless the run succeeded.
    #[track_caller]
    pub fn succeeded(self) -> Self {
        assert_eq!(self.code, 0, "the run failed:\n{}\n{}", self.stdout, self.stderr);
        self
    }
}

impl SheafRunner {
    /// Creates a runner with a fresh directory.
    pub fn new(program: &str) -> Self {
        Self { program: PathBuf::from(program), folder: tempfile::tempdir().unwrap() }
    }

    /// Returns the working directory.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Writes a file in the working directory and returns its path.
    pub fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.folder().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, text).unwrap();
        path
    }

    /// Builds a command without starting it. The developer's own `SHEAF_*` variables are removed.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.args(arguments).current_dir(self.folder()).stdin(Stdio::null());
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("SHEAF_")) {
            command.env_remove(name);
        }
        command
    }

    /// Runs a command and waits for it to exit. Panics if it takes more than two minutes.
    pub fn run(&self, arguments: &[&str]) -> ProcessOutput {
        run_to_completion(self.command(arguments))
    }

    /// Runs `sheaf run FILE` and asserts that it succeeds. Standard output holds the result as JSON.
    #[track_caller]
    pub fn run_job(&self, file: &str, store: &str, extra_arguments: &[&str]) -> ProcessOutput {
        let mut arguments = vec!["run", file, "--store", store, "-o", "json", "--quiet"];
        arguments.extend(extra_arguments);
        self.run(&arguments).succeeded()
    }

    /// Like [`Self::run_job`], but with so little memory that a worker spills its shards, which is asserted.
    #[track_caller]
    pub fn run_spilling_job(&self, file: &str, store: &str, extra_arguments: &[&str]) -> ProcessOutput {
        let mut command = self.command(&["run", file, "--store", store, "-o", "json", "--quiet", "--memory", "64KiB"]);
        command.args(extra_arguments).env("SHEAF_LOG", "warn,sheaf_worker=info");
        let outcome = run_to_completion(command).succeeded();
        assert!(outcome.stderr.contains("spilling encoded shards"), "nothing spilled:\n{}", outcome.stderr);
        outcome
    }

    /// Keeps the embedded cluster of `command` from training beyond `step`, until the returned file is removed.
    pub fn hold_training_at(&self, command: &mut Command, step: u64) -> PathBuf {
        let file = self.write("hold", &format!("train {step}"));
        command.env(HOLD_VARIABLE, &file);
        file
    }

    /// Starts a command in the background, with piped output.
    pub fn start(&self, arguments: &[&str]) -> Child {
        self.command(arguments).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    }
}

/// A program with its leading arguments, environment and working directory, from which any thread can build commands.
#[derive(Debug)]
pub struct CommandTemplate(pub Command);

impl CommandTemplate {
    /// Returns a copy of the command with additional arguments.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(self.0.get_program());
        command.args(self.0.get_args()).args(arguments);
        for (name, value) in self.0.get_envs() {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        if let Some(folder) = self.0.get_current_dir() {
            command.current_dir(folder);
        }
        command
    }

    /// Starts the command with additional arguments.
    pub fn start(&self, arguments: &[&str]) -> BackgroundProcess {
        BackgroundProcess::start(self.command(arguments))
    }
}

/// A command that may never finish, such as a request to a partitioned server. It is killed when dropped.
#[derive(Debug)]
pub struct BackgroundProcess {
    child: Child,
    /// Standard output and standard error. They are files, because a full pipe would block the process.
    output: [File; 2],
}

impl BackgroundProcess {
    /// Starts a command.
    pub fn start(mut command: Command) -> Self {
        let output = [(); 2].map(|()| tempfile::tempfile().unwrap());
        command.stdin(Stdio::null()).stdout(output[0].try_clone().unwrap()).stderr(output[1].try_clone().unwrap());
        Self { child: command.spawn().unwrap(), output }
    }

    /// Returns the output if the process has exited.
    pub fn poll(&mut self) -> Option<ProcessOutput> {
        let code = self.child.try_wait().unwrap()?.code().unwrap_or(-1);
        let [stdout, stderr] = self.output.each_mut().map(|file| {
            let mut bytes = Vec::new();
            file.rewind().and_then(|()| file.read_to_end(&mut bytes)).unwrap();
            String::from_utf8_lossy(&bytes).into_owned()
        });
        Some(ProcessOutput { code, stdout, stderr })
    }

    /// Waits for the output. If the process has not exited within `timeout`, kills it and returns `None`.
    pub fn wait(self, timeout: Duration) -> Option<ProcessOutput> {
        let deadline = Instant::now() + timeout;
        self.wait_unless(|| Instant::now() >= deadline)
    }

    /// Waits for the output. If `should_abort` returns true first, kills the process and returns `None`.
    pub fn wait_unless(mut self, should_abort: impl Fn() -> bool) -> Option<ProcessOutput> {
        loop {
            let output = self.poll();
            if output.is_some() || should_abort() {
                return output;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

impl Drop for BackgroundProcess {
    fn drop(&mut self) {
        // An error means that the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Runs a command and waits for it to exit.
pub fn run_to_completion(mut command: Command) -> ProcessOutput {
    let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    wait_for_output(child)
}

/// Waits for a child to exit and collects its output. Kills it and panics after two minutes.
pub fn wait_for_output(child: Child) -> ProcessOutput {
    let pid = child.id();
    let (done, waiting) = std::sync::mpsc::channel();
    let waiter = std::thread::spawn(move || {
        let output = child.wait_with_output().unwrap();
        // The receiver is gone only if the run took too long.
        let _ = done.send(());
        output
    });
    if waiting.recv_timeout(Duration::from_secs(120)).is_err() {
        send_signal(pid, Signal::KILL);
        panic!("the process timed out and was killed after two minutes");
    }
    let output = waiter.join().unwrap();
    ProcessOutput {
        code: output.status.code().unwrap_or(-1),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

/// Polls a condition every 10 ms until it holds, and panics after a minute.
#[track_caller]
pub fn wait_for<T>(description: &str, mut condition: impl FnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(value) = condition() {
            return value;
        }
        assert!(began.elapsed() < Duration::from_secs(60), "timed out after a minute waiting for {description}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Returns the status and body of an HTTP GET, or `None` if the server is not listening.
pub fn http_get(address: &str, path: &str) -> Option<(u16, String)> {
    let mut stream = TcpStream::connect(address).ok()?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n").ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    let status = response.split(' ').nth(1)?.parse().ok()?;
    Some((status, response.split_once("\r\n\r\n")?.1.to_owned()))
}

/// Sends a signal to a process, unless it has already exited.
pub fn send_signal(pid: u32, signal: Signal) {
    let result = kill_process(Pid::from_raw(i32::try_from(pid).unwrap()).unwrap(), signal);
    assert!(result.is_ok() || result == Err(Errno::SRCH), "failed to send {signal:?} to {pid}: {result:?}");
}

/// Returns whether a process is running. A zombie process is not.
pub fn is_running(pid: u32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let state = stat.rsplit(')').next().unwrap_or_default().trim_start().chars().next();
    state.is_some_and(|state| state != 'Z')
}

/// Returns the names of the SIMD instruction sets that this machine supports.
pub fn available_instruction_sets() -> Vec<String> {
    sheaf_numeric::simd::SimdLevel::available().into_iter().map(|level| level.name().to_owned()).collect()
}
