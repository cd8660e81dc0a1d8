//! Test harness for a standalone cluster.
//!
//! `sheaf coordinator`, `sheaf worker --join` and `sheaf submit` run as real processes, as they do in production, and
//! each server has its own log file. All files are in one temporary directory. Dropping the cluster kills every
//! process. If the test has panicked, the logs are printed.

mod failure;
pub mod job;
pub mod node;
mod options;
pub mod usage;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::Value;
use sheaf_client::connect::Place;
use sheaf_job::file::{self, Overrides, Source};
use sheaf_records::order::Order;
use sheaf_runtime::auth::Role;
use sheaf_runtime::connect::{Target, Trust};
use sheaf_runtime::secret::{SECRET_VARIABLE, Secret};

use crate::evidence::{self, Incident};
pub use crate::process::LOOK;
use crate::process::{Outcome, finish};

pub use job::{Job, Line};
pub use node::{Alarm, Node};
pub use options::{Launch, Setup};

/// The default timeout for waiting on a condition.
pub const PATIENCE: Duration = Duration::from_secs(120);

/// A running coordinator and its workers.
#[derive(Debug)]
pub struct Cluster {
    program: PathBuf,
    folder: tempfile::TempDir,
    setup: Setup,
    secret: Secret,
    address: SocketAddr,
    coordinator: Option<Node>,
    workers: BTreeMap<usize, Seat>,
    announced: Vec<String>,
    finished: bool,
}

/// The current process of a worker, and the options for restarting it.
#[derive(Debug)]
struct Seat {
    node: Option<Node>,
    launch: Launch,
    starts: usize,
    /// Descriptions of how the earlier processes of this worker exited.
    endings: Vec<String>,
}

impl Cluster {
    /// Starts a coordinator and the workers, and waits until all have joined.
    pub fn start(program: &Path, setup: Setup) -> Self {
        failure::record_panics();
        let folder = tempfile::Builder::new().prefix("sheaf-faults-").tempdir().unwrap();
        for name in ["logs", "state", "store", "spill", "data", "more"] {
            std::fs::create_dir_all(folder.path().join(name)).unwrap();
        }
        let mut cluster = Self {
            program: program.to_owned(),
            folder,
            setup,
            secret: Secret::generate().unwrap(),
            address: ([127, 0, 0, 1], 0).into(),
            coordinator: None,
            workers: BTreeMap::new(),
            announced: Vec::new(),
            finished: false,
        };
        cluster.start_coordinator();
        for number in 1..=cluster.setup.workers {
            cluster.start_worker(number);
        }
        for number in 1..=cluster.setup.workers {
            cluster.wait_joined(number);
        }
        cluster
    }

    /// Returns the cluster's temporary directory. Jobs may read its subdirectories `data` and `more`.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Returns the address that the coordinator listens on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Writes a file in the cluster's directory and returns its path.
    pub fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.folder().join(name);
        std::fs::write(&path, text).unwrap();
        path
    }

    /// Returns the secret of a role in this cluster.
    pub fn derive_secret(&self, role: Role) -> Secret {
        self.secret.of(role)
    }

    /// Allows warnings and errors that contain any of these substrings. [`Self::finish`] fails on all others.
    pub fn announce(&mut self, parts: &[&str]) {
        self.announced.extend(parts.iter().map(|part| (*part).to_owned()));
    }

    // ---- coordinator

    /// Starts the coordinator. The first start picks a free port, and restarts reuse it.
    pub fn start_coordinator(&mut self) {
        self.start_coordinator_with(&[]);
    }

    /// Starts the coordinator with additional environment variables.
    pub fn start_coordinator_with(&mut self, environment: &[(&str, &str)]) {
        let file = self.folder().join("address");
        // Remove the address file of the previous process, so that it is not mistaken for the new one.
        let _ = std::fs::remove_file(&file);
        let program = self.program.clone();
        let (mut command, state) = match &self.setup.state_disk {
            Some((disk, state)) => (disk.command(&program, self.folder()), state.clone()),
            None => (self.plain(&program), self.folder().join("state")),
        };
        command.args(["coordinator", "--listen", &self.address.to_string()]);
        command.arg("--state").arg(state).arg("--store").arg(self.folder().join("store"));
        command.arg("--allow").arg(self.folder().join("data")).arg("--allow").arg(self.folder().join("more"));
        command.arg("--address-file").arg(&file);
        command.args(&self.setup.coordinator);
        self.environment(&mut command);
        command.envs(environment.iter().copied());
        let log = self.log_of("coordinator");
        self.coordinator = Some(Node::start("coordinator", command, &log));
        self.address = self.until("the coordinator's address", |cluster| {
            // Check the file first: the coordinator may have started and already reached an injected crash.
            let text = std::fs::read_to_string(&file).unwrap_or_default();
            if let Ok(address) = text.trim().parse() {
                return Some(address);
            }
            if let Some(status) = cluster.coordinator().exited() {
                panic!("the coordinator exited with {status}:\n{}", cluster.coordinator().tail(40));
            }
            None
        });
    }

    /// Returns the coordinator's process.
    pub fn coordinator(&mut self) -> &mut Node {
        self.coordinator.as_mut().expect("the coordinator was started")
    }

    /// Kills the coordinator with SIGKILL.
    pub fn kill_coordinator(&mut self) {
        self.coordinator().kill();
    }

    /// Returns the coordinator's log, including the output from before any restarts.
    pub fn log(&self) -> String {
        std::fs::read(self.log_of("coordinator")).map(|b| String::from_utf8_lossy(&b).into_owned()).unwrap_or_default()
    }

    // ---- workers

    /// Starts worker `number` with the options of its previous start, or with the defaults.
    pub fn start_worker(&mut self, number: usize) {
        let launch = self.workers.get(&number).map(|seat| seat.launch.clone()).unwrap_or_default();
        self.start_worker_with(number, launch);
    }

    /// Starts worker `number` with the given options, which also apply to its restarts.
    pub fn start_worker_with(&mut self, number: usize, launch: Launch) {
        let name = format!("worker-{number}");
        let join = launch.through.unwrap_or(self.address).to_string();
        let mut command = match (&launch.disk, launch.address_space, &launch.cage) {
            (Some(disk), _, _) => disk.command(&self.program, self.folder()),
            // glibc reserves 64 MiB for each thread's arena, and a backtrace maps the program again. Either would use up the limit.
            (None, Some(bytes), _) => {
                self.behind(&format!("export MALLOC_ARENA_MAX=1 RUST_BACKTRACE=0 && ulimit -v {}", bytes / 1024))
            }
            (None, None, Some(processes)) => self.behind(&format!("echo $$ > '{}'", processes.display())),
            (None, None, None) => self.plain(&self.program),
        };
        command.args(["worker", "--join", &join, "--name", &name, "--threads", &self.setup.threads.to_string()]);
        if let Some(time) = self.setup.drain_timeout {
            command.args(["--drain-timeout", &format!("{}s", time.as_secs())]);
        }
        command.args(["--memory", launch.memory.as_deref().unwrap_or(&self.setup.memory)]);
        let spill = launch.spill.clone().unwrap_or_else(|| self.folder().join("spill"));
        command.arg("--spill").arg(spill);
        for folder in ["data", "more", "store"].into_iter().filter(|folder| !launch.blind || *folder == "store") {
            command.arg("--allow").arg(self.folder().join(folder));
        }
        command.args(self.setup.paranoid.then_some("--paranoid")).args(&launch.arguments);
        // A separate `TMPDIR` hides the other local workers from every second worker. Shuffle data is then read both
        // from local files and over the network.
        if number.is_multiple_of(2) {
            let alone = self.folder().join(format!("temporary-{number}"));
            std::fs::create_dir_all(&alone).unwrap();
            command.env("TMPDIR", alone);
        }
        self.environment(&mut command);
        let log = self.log_of(&name);
        let node = Node::start(&name, command, &log);
        let seat = self.workers.entry(number).or_insert_with(|| Seat {
            node: None,
            launch: Launch::default(),
            starts: 0,
            endings: Vec::new(),
        });
        if let Some(mut earlier) = seat.node.take() {
            seat.endings.push(earlier.ending());
        }
        (seat.node, seat.launch) = (Some(node), launch);
        seat.starts += 1;
    }

    /// Returns the process of a worker.
    pub fn worker(&mut self, number: usize) -> &mut Node {
        let node = self.workers.get_mut(&number).and_then(|seat| seat.node.as_mut());
        node.unwrap_or_else(|| panic!("worker {number} was not started"))
    }

    /// Kills a worker with SIGKILL and returns its process ID.
    pub fn kill_worker(&mut self, number: usize) -> u32 {
        self.worker(number).kill();
        self.worker(number).pid()
    }

    /// Suspends a worker with SIGSTOP.
    pub fn stop_worker(&mut self, number: usize) {
        self.worker(number).signal(Signal::STOP);
    }

    /// Resumes a suspended worker with SIGCONT.
    pub fn resume_worker(&mut self, number: usize) {
        self.worker(number).signal(Signal::CONT);
    }

    /// Drains a worker with SIGTERM and waits for it to exit.
    pub fn terminate_worker(&mut self, number: usize) -> ExitStatus {
        let limit = Duration::from_secs(60) + self.setup.drain_timeout.unwrap_or_default();
        self.worker(number).signal(Signal::TERM);
        self.worker(number).wait(limit)
    }

    /// Returns the number of times that a worker has been started.
    pub fn starts(&self, number: usize) -> usize {
        self.workers.get(&number).map_or(0, |seat| seat.starts)
    }

    /// Describes how each process of a worker has exited so far.
    pub fn endings(&mut self, number: usize) -> Vec<String> {
        let Some(seat) = self.workers.get_mut(&number) else { return Vec::new() };
        let mut endings = seat.endings.clone();
        endings.extend(seat.node.as_mut().and_then(|node| node.exited().is_some().then(|| node.ending())));
        endings
    }

    /// Waits until the current process of a worker has joined, and returns the ID that the coordinator assigned to it.
    #[track_caller]
    pub fn wait_joined(&mut self, number: usize) -> u64 {
        let pid = self.worker(number).pid();
        self.until(&format!("worker {number} to join"), |cluster| {
            if let Some(status) = cluster.worker(number).exited() {
                panic!("worker {number} exited with {status}:\n{}", cluster.worker(number).tail(40));
            }
            evidence::numbers_of(&cluster.log(), pid).last().copied()
        })
    }

    /// Restarts the workers that have been dead for at least [`ClusterOptions::restart_after`].
    pub fn tend(&mut self) {
        let Some(after) = self.setup.restart_after else { return };
        let mut due = Vec::new();
        for (number, seat) in &mut self.workers {
            let Some(node) = seat.node.as_mut() else { continue };
            if node.exited().is_some() && node.gone_for().is_some_and(|gone| gone >= after) {
                due.push(*number);
            }
        }
        for number in due {
            self.start_worker(number);
        }
    }

    /// Returns the number of distinct workers that have been started.
    pub fn workers(&self) -> usize {
        self.workers.len()
    }

    // ---- jobs

    /// Runs a `sheaf` command against this cluster and waits for it to exit.
    pub fn run(&self, arguments: &[&str]) -> Outcome {
        finish(self.command(arguments))
    }

    /// Builds a `sheaf` command for this cluster without starting it.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.plain(&self.program);
        command.args(arguments);
        self.environment(&mut command);
        command.env("SHEAF_LOG", "warn").stdin(Stdio::null());
        command
    }

    /// Submits a job file and follows its log.
    #[track_caller]
    pub fn submit(&self, file: &str, more: &[&str]) -> Job {
        let mut arguments = vec!["submit", file, "-o", "json"];
        arguments.extend(more);
        let accepted = self.run(&arguments).succeeded().json();
        let id = accepted["job"].as_str().unwrap_or_else(|| panic!("no job id in {accepted}"));
        self.follow(id)
    }

    /// Returns the JSON job request that the client would build from a job file.
    pub fn order(&self, file: &str) -> String {
        let folder = std::fs::canonicalize(self.folder()).unwrap();
        let bytes = std::fs::read(folder.join(file)).unwrap();
        let source = Source::from_bytes(file, &bytes).unwrap();
        let job = file::read(&source, &Overrides { base: folder, ..Overrides::default() }).unwrap().job;
        serde_json::to_string(&Order::Run { job }).unwrap()
    }

    /// Returns the address and credentials with which an in-process client connects to the cluster.
    pub fn place(&self) -> Place {
        let target = Target { address: self.address.to_string(), trust: Trust::Secret(self.secret.of(Role::Client)) };
        Place { target, namespace: "default".into(), allow: Vec::new() }
    }

    /// Follows the log of a job.
    pub fn follow(&self, id: &str) -> Job {
        Job::follow(id, self.command(&["jobs", "logs", id, "--follow", "--level", "trace", "-o", "json"]))
    }

    /// Returns the JSON output of `sheaf jobs show`.
    #[track_caller]
    pub fn show(&self, job: &Job) -> Value {
        self.run(&["jobs", "show", &job.id, "-o", "json"]).succeeded().json()
    }

    /// Returns the jobs that `sheaf jobs list` reports.
    #[track_caller]
    pub fn list(&self) -> Vec<Value> {
        let listed = self.run(&["jobs", "list", "-o", "json"]).succeeded().json();
        let jobs = if listed.is_array() { &listed } else { &listed["jobs"] };
        jobs.as_array().unwrap_or_else(|| panic!("no list of jobs in {listed}")).clone()
    }

    /// Waits until a job has reached the given training step.
    #[track_caller]
    pub fn wait_step(&mut self, job: &Job, step: u64) {
        self.until(&format!("step {step} of training"), |cluster| {
            if let Some(end) = job.end() {
                panic!("the job ended before step {step}: {end}\n{}", cluster.logs());
            }
            (job.step() >= step).then_some(())
        });
    }

    /// Waits until a job has entered the given phase.
    #[track_caller]
    pub fn wait_phase(&mut self, job: &Job, phase: &str) {
        self.until(&format!("the phase {phase}"), |_| job.entered(phase).then_some(()));
    }

    /// Waits for a job to end and returns the output of `sheaf jobs show`.
    #[track_caller]
    pub fn wait_end(&mut self, job: &Job) -> Value {
        self.wait_end_for(job, PATIENCE)
    }

    /// Like [`Self::wait_end`], with a custom timeout.
    #[track_caller]
    pub fn wait_end_for(&mut self, job: &Job, limit: Duration) -> Value {
        self.until_within("the job to end", limit, |_| job.end());
        self.show(job)
    }

    /// Trains a job on a two-worker cluster while injecting faults, and returns the model hash.
    ///
    /// At step `steps[0]`, a third worker joins and the first is killed. At step `steps[1]`, the coordinator is killed
    /// and restarted.
    #[track_caller]
    pub fn train_through_faults(&mut self, file: &str, steps: [u64; 2]) -> String {
        self.announce(&["not in the cluster", " lost", "disconnected", "gave", "shard failed", "is tried again"]);
        let job = self.submit(file, &[]);
        self.wait_step(&job, steps[0]);
        self.start_worker(3);
        self.wait_joined(3);
        self.kill_worker(1);
        self.wait_step(&job, steps[1]);
        self.kill_coordinator();
        assert!(!job.left("train"), "training finished before the coordinator was killed");
        self.start_coordinator();
        self.wait_model(&job)
    }

    /// Waits for a job to succeed and returns the model hash.
    #[track_caller]
    pub fn wait_model(&mut self, job: &Job) -> String {
        let shown = self.wait_end(job);
        self.model_of(&shown)
    }

    /// Asserts that a job succeeded and returns its model hash. `status` is the output of `sheaf jobs show`.
    #[track_caller]
    pub fn model_of(&self, shown: &Value) -> String {
        assert_eq!(shown["state"], "succeeded", "the job did not succeed: {shown:#}\n{}", self.logs());
        let hash = shown["result"]["model"]["sha256"].as_str();
        hash.unwrap_or_else(|| panic!("no model hash in {shown:#}")).to_owned()
    }

    /// Returns the scheduling events that the coordinator logged for a job.
    pub fn incidents(&self, job: &Job) -> Vec<Incident> {
        evidence::incidents(&self.log(), &job.id)
    }

    // ---- waiting and shutdown

    /// Polls `condition` until it returns a value. Meanwhile, dead workers are restarted if the cluster is configured
    /// to do so.
    #[track_caller]
    pub fn until<T>(&mut self, what: &str, look: impl FnMut(&mut Self) -> Option<T>) -> T {
        self.until_within(what, PATIENCE, look)
    }

    /// Like [`Self::wait_until`], with a custom timeout.
    #[track_caller]
    pub fn until_within<T>(&mut self, what: &str, limit: Duration, mut look: impl FnMut(&mut Self) -> Option<T>) -> T {
        let began = Instant::now();
        loop {
            if let Some(found) = look(self) {
                return found;
            }
            assert!(began.elapsed() < limit, "timed out after {limit:?} waiting for {what}");
            self.tend();
            std::thread::sleep(LOOK);
        }
    }

    /// Shuts down the cluster. Panics if a log contains a warning or error that [`Self::allow_warnings`] did not allow.
    pub fn finish(mut self) {
        let mut alarms: Vec<Alarm> = Vec::new();
        for name in self.names() {
            let log = std::fs::read(self.log_of(&name)).unwrap_or_default();
            alarms.extend(node::alarms(&name, &String::from_utf8_lossy(&log)));
        }
        alarms.retain(|alarm| !self.announced.iter().any(|part| alarm.line.contains(part.as_str())));
        let lines: Vec<String> = alarms.iter().take(20).map(|alarm| format!("{}: {}", alarm.node, alarm.line)).collect();
        assert!(alarms.is_empty(), "{} unexpected warnings or errors in the logs:\n{}", alarms.len(), lines.join("\n"));
        self.finished = true;
    }

    /// Returns the last lines of every process's log.
    pub fn logs(&self) -> String {
        let show = |name: String| {
            let log = std::fs::read(self.log_of(&name)).unwrap_or_default();
            format!("---- {name}\n{}", node::tail(&String::from_utf8_lossy(&log), 60))
        };
        self.names().into_iter().map(show).collect::<Vec<_>>().join("\n")
    }

    fn names(&self) -> Vec<String> {
        let workers = self.workers.keys().map(|number| format!("worker-{number}"));
        std::iter::once("coordinator".to_owned()).chain(workers).collect()
    }

    fn log_of(&self, name: &str) -> PathBuf {
        self.folder().join("logs").join(format!("{name}.log"))
    }

    /// Returns a command that runs the shell command `prelude` and, if it succeeds, executes `sheaf`.
    fn behind(&self, first: &str) -> Command {
        let mut shell = self.plain(Path::new("sh"));
        shell.args(["-c", &format!("{first} && exec \"$0\" \"$@\"")]).arg(&self.program);
        shell
    }

    fn plain(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        command.current_dir(self.folder());
        command
    }

    /// Sets the environment that all processes of the cluster share, and removes the developer's own `SHEAF_*`
    /// variables.
    fn environment(&self, command: &mut Command) {
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("SHEAF_")) {
            command.env_remove(name);
        }
        command.env("SHEAF_CONFIG_DIR", self.folder().join("config"));
        command.env("SHEAF_LOG", "info,sheaf_coordinator::event_loop=debug,sheaf_query=debug").env("SHEAF_LOG_FORMAT", "json");
        command.env("NO_COLOR", "1").env(SECRET_VARIABLE, self.secret.expose());
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() && !self.finished {
            eprintln!("the cluster's logs:\n{}\n---- the test {}", self.logs(), failure::take_last_panic());
        }
        // Stop the workers first, or they would warn about losing the coordinator.
        self.workers.clear();
        self.coordinator = None;
    }
}
