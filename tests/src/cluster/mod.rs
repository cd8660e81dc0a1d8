//! Test harness for a standalone cluster.
//!
//! `sheaf coordinator`, `sheaf worker --join` and `sheaf submit` run as real processes, as they do in production, and
//! each server has its own log file. All files are in one temporary directory. Dropping the cluster kills every
//! process. If the test has panicked, the logs are printed.
//!
//! A cluster has either a single coordinator or a Raft group. `group.rs` has the methods that control the members of a
//! group, and the methods for workers and jobs apply to both.

mod failure;
mod group;
mod hold;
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
use sheaf_client::connect::ClusterConnection;
use sheaf_cluster_requests::job_request::JobRequest;
use sheaf_cluster_runtime::auth::PeerRole;
use sheaf_cluster_runtime::connect::{ClusterCredentials, ConnectionTarget};
use sheaf_cluster_runtime::hold::HOLD_VARIABLE;
use sheaf_cluster_runtime::secret::{ClusterSecret, SECRET_VARIABLE};
use sheaf_errors::DiagnosticCode;
use sheaf_job_spec::file::{self, JobOverrides, JobSource};

use self::group::CoordinatorGroup;
use crate::chaos::{FaultHistory, HUB_HOST, InjectedFault};
use crate::evidence::{self, LoggedSchedulingEvent};
pub use crate::process::POLL_INTERVAL;
use crate::process::{ProcessOutput, run_to_completion};
pub use group::MEMBER_PORT;
pub use job::{FollowedJob, JobLogLine};
pub use node::{LogWarning, NodeProcess};
pub use options::{ClusterOptions, GroupNetwork, GroupOptions, MemberLaunchOptions, WorkerLaunchOptions};

/// The default timeout for waiting on a condition.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(120);

/// The value of `SHEAF_LOG` for servers. It includes the scheduling events that tests use as evidence.
const LOG_FILTER: &str = "info,sheaf_coordinator::event_loop=debug,sheaf_sql_distributed=debug";

/// The running coordinators and workers of a test.
#[derive(Debug)]
pub struct TestCluster {
    program: PathBuf,
    folder: tempfile::TempDir,
    setup: ClusterOptions,
    secret: ClusterSecret,
    address: SocketAddr,
    coordinator: Option<NodeProcess>,
    group: Option<CoordinatorGroup>,
    workers: BTreeMap<usize, WorkerSlot>,
    expected_warnings: Vec<DiagnosticCode>,
    faults: FaultHistory,
    finished: bool,
}

/// The current process of a worker, and the options for restarting it.
#[derive(Debug)]
struct WorkerSlot {
    node: Option<NodeProcess>,
    launch: WorkerLaunchOptions,
    /// Descriptions of how the earlier processes of this worker exited.
    exits: Vec<String>,
}

impl TestCluster {
    /// Starts the coordinators and the workers, and waits until all have joined.
    pub fn start(program: &Path, setup: ClusterOptions) -> Self {
        let mut cluster = Self::prepare(program, setup);
        if cluster.group.is_some() {
            cluster.member_ids().into_iter().for_each(|id| cluster.start_member(id));
            cluster.wait_leader();
        } else {
            cluster.start_coordinator();
        }
        for number in 1..=cluster.setup.workers {
            cluster.start_worker(number);
        }
        for number in 1..=cluster.setup.workers {
            cluster.wait_joined(number);
        }
        cluster
    }

    /// Creates the directories, hosts and credentials of a cluster, and starts no server.
    pub fn prepare(program: &Path, setup: ClusterOptions) -> Self {
        failure::record_panics();
        let folder = tempfile::Builder::new().prefix("sheaf-faults-").tempdir().unwrap();
        for name in ["logs", "state", "store", "spill", "data", "more"] {
            std::fs::create_dir_all(folder.path().join(name)).unwrap();
        }
        let mut cluster = Self {
            program: program.to_owned(),
            group: setup.group.map(|options| CoordinatorGroup::new(&options, folder.path())),
            folder,
            setup,
            secret: ClusterSecret::generate().unwrap(),
            address: ([127, 0, 0, 1], 0).into(),
            coordinator: None,
            workers: BTreeMap::new(),
            expected_warnings: Vec::new(),
            faults: FaultHistory::default(),
            finished: false,
        };
        if cluster.group.is_some() {
            cluster.prepare_group();
        }
        cluster
    }

    /// Returns the cluster's temporary directory. Jobs may read its subdirectories `data` and `more`.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Returns the directory or URL of the store.
    pub fn store_location(&self) -> String {
        if self.setup.s3_store.is_some() {
            "s3://lake/store".to_owned()
        } else {
            self.folder().join("store").display().to_string()
        }
    }

    /// Returns the address that a single coordinator listens on.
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
    pub fn derive_secret(&self, role: PeerRole) -> ClusterSecret {
        self.secret.for_role(role)
    }

    /// Allows the warnings that the test is about. Those of injected faults need not be listed.
    pub fn allow_warnings(&mut self, codes: &[DiagnosticCode]) {
        self.expected_warnings.extend(codes);
    }

    /// Records a fault that the test is about to cause without the harness, such as by exhausting a worker's memory.
    pub fn declare_fault(&self, fault: InjectedFault) {
        self.faults.record(fault);
    }

    // ---- coordinator

    /// Starts the coordinator. The first start picks a free port, and restarts reuse it.
    pub fn start_coordinator(&mut self) {
        self.start_coordinator_with(&[]);
    }

    /// Starts the coordinator with additional environment variables.
    pub fn start_coordinator_with(&mut self, environment: &[(&str, &str)]) {
        if let Err(status) = self.try_start_coordinator(environment) {
            panic!("the coordinator exited with {status}:\n{}", self.coordinator().tail(40));
        }
    }

    /// Like [`Self::start_coordinator_with`], but returns the exit status of a coordinator that refuses to start.
    pub fn try_start_coordinator(&mut self, environment: &[(&str, &str)]) -> Result<(), ExitStatus> {
        let file = self.folder().join("address");
        // Remove the address file of the previous process, so that it is not mistaken for the new one.
        let _ = std::fs::remove_file(&file);
        let program = self.program.clone();
        let (mut command, state) = match &self.setup.state_disk {
            Some((disk, state)) => (disk.command(&program, self.folder()), state.clone()),
            None => (self.base_command(&program), self.folder().join("state")),
        };
        self.add_coordinator_arguments(&mut command, &self.address.to_string(), &state, &self.store_location());
        command.arg("--address-file").arg(&file);
        self.set_environment(&mut command, "coordinator");
        command.envs(self.setup.avoids_hash_joins.then_some(("SHEAF_LOW_MEMORY_QUERIES", "on")));
        command.envs(environment.iter().copied());
        if environment.iter().any(|(name, _)| *name == "SHEAF_CRASH_AT") {
            self.declare_fault(InjectedFault::CrashPoint);
        }
        let log = self.log_path("coordinator");
        self.coordinator = Some(NodeProcess::start("coordinator", command, &log).with_fault_history(&self.faults));
        self.address = self.wait_until("the coordinator's address", |cluster| {
            // Check the file first: the coordinator may have started and already reached an injected crash.
            let text = std::fs::read_to_string(&file).unwrap_or_default();
            if let Ok(address) = text.trim().parse() {
                return Some(Ok(address));
            }
            cluster.coordinator().exit_status().map(Err)
        })?;
        Ok(())
    }

    fn add_coordinator_arguments(&self, command: &mut Command, listen: &str, state: &Path, store: &str) {
        command.args(["coordinator", "--listen", listen, "--store", store]).arg("--state").arg(state);
        command.arg("--allow").arg(self.folder().join("data")).arg("--allow").arg(self.folder().join("more"));
        command.args(&self.setup.coordinator_arguments);
    }

    /// Returns the coordinator's process.
    pub fn coordinator(&mut self) -> &mut NodeProcess {
        self.coordinator.as_mut().expect("the coordinator was started")
    }

    /// Kills the coordinator with SIGKILL.
    pub fn kill_coordinator(&mut self) {
        self.coordinator().kill();
    }

    /// Returns the coordinator's log, including the output from before any restarts. For a group, it returns the logs
    /// of all members, one after another.
    pub fn log(&self) -> String {
        let read = |name: &String| String::from_utf8_lossy(&std::fs::read(self.log_path(name)).unwrap_or_default()).into_owned();
        self.coordinator_names().iter().map(read).collect::<Vec<_>>().join("\n")
    }

    // ---- workers

    /// Starts worker `number` with the options of its previous start, or with the defaults.
    pub fn start_worker(&mut self, number: usize) {
        let launch = self.workers.get(&number).map(|slot| slot.launch.clone()).unwrap_or_default();
        self.start_worker_with(number, launch);
    }

    /// Starts worker `number` with the given options, which also apply to its restarts.
    pub fn start_worker_with(&mut self, number: usize, options: WorkerLaunchOptions) {
        let name = format!("worker-{number}");
        let join = match (options.join_address, &self.group) {
            (None, Some(group)) => group.address_list(),
            (address, _) => address.unwrap_or(self.address).to_string(),
        };
        let mut command = match (&options.disk, options.address_space, &options.cgroup_procs) {
            (Some(disk), _, _) => disk.command(&self.program, self.folder()),
            // glibc reserves 64 MiB for each thread's arena, and a backtrace maps the program again. Either would use up the limit.
            (None, Some(bytes), _) => {
                self.command_with_prelude(&format!("export MALLOC_ARENA_MAX=1 RUST_BACKTRACE=0 && ulimit -v {}", bytes / 1024))
            }
            (None, None, Some(processes)) => self.command_with_prelude(&format!("echo $$ > '{}'", processes.display())),
            (None, None, None) => self.base_command(&self.program),
        };
        command.args(["worker", "--join", &join, "--name", &name, "--threads", &self.setup.threads.to_string()]);
        if let Some(time) = self.setup.drain_timeout {
            command.args(["--drain-timeout", &format!("{}s", time.as_secs())]);
        }
        command.args(["--memory", options.memory.as_deref().unwrap_or(&self.setup.memory)]);
        let spill = options.spill.clone().unwrap_or_else(|| self.folder().join("spill"));
        command.arg("--spill").arg(spill);
        for folder in ["data", "more"].into_iter().filter(|_| !options.deny_data_access) {
            command.arg("--allow").arg(self.folder().join(folder));
        }
        command.args(["--allow", &self.store_location()]);
        command.args(self.setup.paranoid.then_some("--paranoid")).args(&options.arguments);
        // A separate `TMPDIR` hides the other local workers from every second worker. Shuffle data is then read both
        // from local files and over the network.
        if number.is_multiple_of(2) {
            let private_tmp = self.folder().join(format!("temporary-{number}"));
            std::fs::create_dir_all(&private_tmp).unwrap();
            command.env("TMPDIR", private_tmp);
        }
        self.set_environment(&mut command, "worker");
        if let Some((server, user)) = self.setup.s3_store.as_ref().zip(options.s3_user) {
            command.env("SHEAF_STORES", server.stores_config_for(user).to_string());
        }
        let log = self.log_path(&name);
        let node = NodeProcess::start(&name, command, &log).with_fault_history(&self.faults);
        let slot = self.workers.entry(number).or_insert_with(|| WorkerSlot {
            node: None,
            launch: WorkerLaunchOptions::default(),
            exits: Vec::new(),
        });
        if let Some(mut earlier) = slot.node.take() {
            slot.exits.push(earlier.describe_exit());
        }
        (slot.node, slot.launch) = (Some(node), options);
    }

    /// Returns the process of a worker.
    pub fn worker(&mut self, number: usize) -> &mut NodeProcess {
        let node = self.workers.get_mut(&number).and_then(|slot| slot.node.as_mut());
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

    /// Sends SIGTERM to a worker, and waits until it has begun to drain.
    pub fn begin_drain(&mut self, number: usize) {
        self.worker(number).signal(Signal::TERM);
        self.wait_until("the drain to begin", |cluster| cluster.worker(number).read_log().contains("draining: ").then_some(()));
    }

    /// Drains a worker with SIGTERM and waits for it to exit.
    pub fn terminate_worker(&mut self, number: usize) -> ExitStatus {
        let limit = Duration::from_secs(60) + self.setup.drain_timeout.unwrap_or_default();
        self.worker(number).signal(Signal::TERM);
        self.worker(number).wait(limit)
    }

    /// Describes how each process of a worker has exited so far.
    pub fn worker_exits(&mut self, number: usize) -> Vec<String> {
        let Some(slot) = self.workers.get_mut(&number) else { return Vec::new() };
        let mut endings = slot.exits.clone();
        endings.extend(slot.node.as_mut().and_then(|node| node.exit_status().is_some().then(|| node.describe_exit())));
        endings
    }

    /// Waits until the current process of a worker has joined, and returns the ID that the coordinator assigned to it.
    #[track_caller]
    pub fn wait_joined(&mut self, number: usize) -> u64 {
        let pid = self.worker(number).pid();
        self.wait_until(&format!("worker {number} to join"), |cluster| {
            if let Some(status) = cluster.worker(number).exit_status() {
                panic!("worker {number} exited with {status}:\n{}", cluster.worker(number).tail(40));
            }
            evidence::worker_ids_of_process(&cluster.log(), pid).last().copied()
        })
    }

    /// Restarts the workers that have been dead for at least [`ClusterOptions::restart_after`].
    pub fn restart_dead_workers(&mut self) {
        let Some(after) = self.setup.restart_after else { return };
        let mut due = Vec::new();
        for (number, slot) in &mut self.workers {
            let Some(node) = slot.node.as_mut() else { continue };
            if node.exit_status().is_some() && node.time_since_exit().is_some_and(|gone| gone >= after) {
                due.push(*number);
            }
        }
        for number in due {
            self.start_worker(number);
        }
    }

    /// Returns the number of distinct workers that have been started.
    pub fn worker_count(&self) -> usize {
        self.workers.len()
    }

    // ---- jobs

    /// Runs a `sheaf` command against this cluster and waits for it to exit.
    pub fn run(&self, arguments: &[&str]) -> ProcessOutput {
        run_to_completion(self.command(arguments))
    }

    /// Builds a `sheaf` command for this cluster without starting it.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.base_command(&self.program);
        command.args(arguments);
        self.set_environment(&mut command, "client");
        command.env("SHEAF_LOG", "warn").stdin(Stdio::null());
        command
    }

    /// Submits a job file and follows its log.
    #[track_caller]
    pub fn submit(&self, file: &str, extra_arguments: &[&str]) -> FollowedJob {
        let mut arguments = vec!["submit", file, "-o", "json"];
        arguments.extend(extra_arguments);
        let accepted = self.run(&arguments).succeeded().json();
        let id = accepted["job"].as_str().unwrap_or_else(|| panic!("no job id in {accepted}"));
        self.follow(id)
    }

    /// Returns the JSON job request that the client would build from a job file.
    pub fn job_request(&self, file: &str) -> String {
        let folder = std::fs::canonicalize(self.folder()).unwrap();
        let bytes = std::fs::read(folder.join(file)).unwrap();
        let source = JobSource::from_bytes(file, &bytes).unwrap();
        let job = file::read(&source, &JobOverrides { base_dir: folder, ..JobOverrides::default() }).unwrap().job;
        serde_json::to_string(&JobRequest::Run { job }).unwrap()
    }

    /// Returns the address and credentials with which an in-process client connects to the cluster.
    pub fn client_config(&self) -> ClusterConnection {
        let target = ConnectionTarget {
            address: self.address.to_string(),
            credentials: ClusterCredentials::Secret(self.secret.for_role(PeerRole::Client)),
        };
        ClusterConnection { target, namespace: "default".into(), allow: Vec::new() }
    }

    /// Follows the log of a job.
    pub fn follow(&self, id: &str) -> FollowedJob {
        FollowedJob::follow(id, self.command(&["jobs", "logs", id, "--follow", "--level", "trace", "-o", "json"]))
    }

    /// Returns the JSON output of `sheaf jobs show`.
    #[track_caller]
    pub fn show_job(&self, job: &FollowedJob) -> Value {
        self.run(&["jobs", "show", &job.id, "-o", "json"]).succeeded().json()
    }

    /// Returns the jobs that `sheaf jobs list` reports.
    #[track_caller]
    pub fn list_jobs(&self) -> Vec<Value> {
        let listed = self.run(&["jobs", "list", "--limit", "0", "-o", "json"]).succeeded().json();
        let jobs = if listed.is_array() { &listed } else { &listed["jobs"] };
        jobs.as_array().unwrap_or_else(|| panic!("no list of jobs in {listed}")).clone()
    }

    /// Waits until a job has reached the given training step.
    #[track_caller]
    pub fn wait_step(&mut self, job: &FollowedJob, step: u64) {
        self.wait_until(&format!("step {step} of training"), |cluster| {
            if let Some(end) = job.end_message() {
                panic!("the job ended before step {step}: {end}\n{}", cluster.logs());
            }
            (job.step() >= step).then_some(())
        });
    }

    /// Waits until a job has entered the given phase.
    #[track_caller]
    pub fn wait_phase(&mut self, job: &FollowedJob, phase: &str) {
        self.wait_until(&format!("the phase {phase}"), |_| job.has_started_phase(phase).then_some(()));
    }

    /// Waits for a job to end and returns the output of `sheaf jobs show`.
    #[track_caller]
    pub fn wait_end(&mut self, job: &FollowedJob) -> Value {
        self.wait_end_with_timeout(job, DEFAULT_TIMEOUT)
    }

    /// Like [`Self::wait_end`], with a custom timeout.
    #[track_caller]
    pub fn wait_end_with_timeout(&mut self, job: &FollowedJob, timeout: Duration) -> Value {
        self.wait_until_with_timeout("the job to end", timeout, |_| job.end_message());
        self.show_job(job)
    }

    /// Trains a job on a two-worker cluster while injecting faults, and returns the model hash.
    ///
    /// At step `steps[0]`, a third worker joins and the first is killed. At step `steps[1]`, the coordinator is killed
    /// and restarted.
    #[track_caller]
    pub fn train_through_faults(&mut self, file: &str, steps: [u64; 2]) -> String {
        self.hold_training_at(steps[0]);
        let job = self.submit(file, &[]);
        self.wait_held(&job);
        self.start_worker(3);
        self.wait_joined(3);
        // The worker is killed while training runs on to the second step.
        self.hold_training_at(steps[1]);
        self.kill_worker(1);
        self.wait_held(&job);
        self.kill_coordinator();
        self.release_hold();
        self.start_coordinator();
        self.wait_model(&job)
    }

    /// Waits for a job to succeed and returns the model hash.
    #[track_caller]
    pub fn wait_model(&mut self, job: &FollowedJob) -> String {
        let status = self.wait_end(job);
        self.model_hash(&status)
    }

    /// Asserts that a job succeeded and returns its model hash. `status` is the output of `sheaf jobs show`.
    #[track_caller]
    pub fn model_hash(&self, status: &Value) -> String {
        assert_eq!(status["state"], "succeeded", "the job did not succeed: {status:#}\n{}", self.logs());
        let hash = status["result"]["model"]["sha256"].as_str();
        hash.unwrap_or_else(|| panic!("no model hash in {status:#}")).to_owned()
    }

    /// Returns the scheduling events that the coordinator logged for a job.
    pub fn scheduling_events(&self, job: &FollowedJob) -> Vec<LoggedSchedulingEvent> {
        evidence::scheduling_events(&self.log(), &job.id)
    }

    // ---- waiting and shutdown

    /// Polls `condition` until it returns a value. Meanwhile, dead workers are restarted if the cluster is configured
    /// to do so.
    #[track_caller]
    pub fn wait_until<T>(&mut self, description: &str, condition: impl FnMut(&mut Self) -> Option<T>) -> T {
        self.wait_until_with_timeout(description, DEFAULT_TIMEOUT, condition)
    }

    /// Like [`Self::wait_until`], with a custom timeout.
    #[track_caller]
    pub fn wait_until_with_timeout<T>(
        &mut self,
        description: &str,
        timeout: Duration,
        mut condition: impl FnMut(&mut Self) -> Option<T>,
    ) -> T {
        let began = Instant::now();
        loop {
            if let Some(found) = condition(self) {
                return found;
            }
            assert!(began.elapsed() < timeout, "timed out after {timeout:?} waiting for {description}");
            self.restart_dead_workers();
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Shuts down the cluster. Panics if a log contains a warning or error that no earlier fault explains, unless
    /// [`Self::allow_warnings`] has allowed it.
    pub fn finish(mut self) {
        let mut alarms: Vec<LogWarning> = Vec::new();
        for name in self.process_names() {
            let log = std::fs::read(self.log_path(&name)).unwrap_or_default();
            alarms.extend(node::find_warnings(&name, &String::from_utf8_lossy(&log)));
        }
        let is_expected = |(code, time_ms)| {
            self.expected_warnings.contains(&code)
                || self.faults.explains(code, time_ms)
                || self.setup.s3_store.iter().any(|store| store.faults.explains(code, time_ms))
        };
        alarms.retain(|warning| !warning.code_and_time().is_some_and(is_expected));
        let lines: Vec<String> = alarms.iter().take(20).map(|warning| format!("{}: {}", warning.node, warning.line)).collect();
        assert!(alarms.is_empty(), "{} unexpected warnings or errors in the logs:\n{}", alarms.len(), lines.join("\n"));
        self.finished = true;
    }

    /// Returns the last lines of every process's log.
    pub fn logs(&self) -> String {
        let show = |name: String| {
            let log = std::fs::read(self.log_path(&name)).unwrap_or_default();
            format!("---- {name}\n{}", node::tail(&String::from_utf8_lossy(&log), 60))
        };
        self.process_names().into_iter().map(show).collect::<Vec<_>>().join("\n")
    }

    fn coordinator_names(&self) -> Vec<String> {
        self.group.as_ref().map_or_else(|| vec!["coordinator".to_owned()], CoordinatorGroup::process_names)
    }

    fn process_names(&self) -> Vec<String> {
        let workers = self.workers.keys().map(|number| format!("worker-{number}"));
        self.coordinator_names().into_iter().chain(workers).collect()
    }

    fn log_path(&self, name: &str) -> PathBuf {
        self.folder().join("logs").join(format!("{name}.log"))
    }

    /// Returns a command that runs the shell command `prelude` and, if it succeeds, executes `sheaf`.
    fn command_with_prelude(&self, prelude: &str) -> Command {
        let mut shell = self.base_command(Path::new("sh"));
        shell.args(["-c", &format!("{prelude} && exec \"$0\" \"$@\"")]).arg(&self.program);
        shell
    }

    fn base_command(&self, program: &Path) -> Command {
        self.command_on(HUB_HOST, program)
    }

    /// Returns a command that runs on a host. Without separate hosts, every number stands for this machine.
    fn command_on(&self, host: u64, program: &Path) -> Command {
        let mut command = self.group.as_ref().map_or_else(|| Command::new(program), |group| group.command_on(host, program));
        command.current_dir(self.folder());
        command
    }

    /// Sets the environment that all processes of the cluster share, and removes the developer's own `SHEAF_*`
    /// variables. `identity` names the certificate of the process, if the cluster uses TLS.
    fn set_environment(&self, command: &mut Command, identity: &str) {
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("SHEAF_")) {
            command.env_remove(name);
        }
        command.env("SHEAF_CONFIG_DIR", self.folder().join("config"));
        command.env(HOLD_VARIABLE, self.hold_file());
        command.env("SHEAF_LOG", LOG_FILTER).env("SHEAF_LOG_FORMAT", "json");
        command.env("NO_COLOR", "1").env(SECRET_VARIABLE, self.secret.expose());
        if let Some(server) = &self.setup.s3_store {
            command.env("SHEAF_STORES", server.stores_config().to_string());
        }
        command.envs(self.setup.store_retry_seconds.map(|seconds| ("SHEAF_STORE_RETRY_SECONDS", seconds.to_string())));
        if let Some(group) = &self.group {
            group.set_environment(command, identity);
        }
        if self.setup.trace_logging {
            command.env("SHEAF_LOG", "trace,openraft=off");
        }
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        if std::thread::panicking() && !self.finished {
            eprintln!("the cluster's logs:\n{}\n---- the test {}", self.logs(), failure::take_last_panic());
        }
        // Stop the workers first, or they would warn about losing the coordinator.
        self.workers.clear();
        (self.coordinator, self.group) = (None, None);
    }
}
