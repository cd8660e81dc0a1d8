//! Runs the commands of `docs/operations/operators-guide.md` verbatim, with one shell per machine.
//!
//! A machine is a directory and a loopback address. Only host names, ports and absolute paths are replaced, and `scp`
//! becomes `cp`. The upgrades install the same build again.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::Value;
use sheaf_tests::chaos::files::copy_directory;
use sheaf_tests::doc_commands::shell_command;
use sheaf_tests::process::POLL_INTERVAL;
use sheaf_tests::write_parts;

const PAGE: &str = include_str!("../../docs/operations/operators-guide.md");
const RELEASE_PAGE: &str = include_str!("../../docs/releases/0.3.0.md");
const MACHINES: [&str; 8] = ["admin", "c1", "c2", "c3", "c4", "w1", "w2", "laptop"];
/// The section of the release's page, which starts from an earlier release's state.
const EARLIER_RELEASE_SECTION: &str = "Upgrading from numeric version 8 or earlier";
/// The time that one command may take, including a loop that waits for a process.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

/// The job has a join and an aggregation, so the workers also shuffle data and copy it to the store.
const JOB: &str = "version: 1
name: guide
tables: {rows: /mnt/sheaf/data/fraud/}
prepare: SELECT id, max(a.amount) AS amount, max(b.label) AS label FROM rows a JOIN rows b USING (id) GROUP BY id
columns: {target: label, key: id}
train: {algorithm: logistic_regression, l2: 0.001}
publish: {model: guide}
";

/// Commands that each of some machines runs, one machine after the other.
struct GuideStep {
    machines: Vec<&'static str>,
    commands: Vec<String>,
}

/// Returns the heading and the text of each section of a page.
fn list_sections(page: &'static str) -> Vec<(&'static str, &'static str)> {
    let sections = page.split("\n##").skip(1).map(|section| section.split_once('\n').unwrap());
    sections.map(|(heading, text)| (heading.trim_start_matches(['#', ' ']), text)).collect()
}

/// Returns the steps in the code blocks of a section. Each begins with a comment such as `# On c1 and c2`.
fn parse_steps(text: &str) -> Vec<GuideStep> {
    let mut steps = Vec::new();
    for block in text.split("```").skip(1).step_by(2) {
        let script = block.strip_prefix("sh").filter(|script| script.starts_with("\n# On "));
        let script = script.unwrap_or_else(|| panic!("a code block must be `sh` and begin with `# On`: {block}"));
        for step in script.replace("\\\n", "").split("\n# On ").skip(1) {
            let (comment, commands) = step.split_once('\n').unwrap();
            let find_machine = |word: &str| MACHINES.into_iter().find(|name| *name == word);
            let machines: Vec<&'static str> = match comment {
                "every machine" => MACHINES.to_vec(),
                _ => comment.split([' ', ',']).filter_map(find_machine).collect(),
            };
            assert!(!machines.is_empty(), "`# On {comment}` names no machine");
            steps.push(GuideStep { machines, commands: commands.lines().map(str::to_owned).collect() });
        }
    }
    steps
}

/// A machine of the guide. Its shell, and every process that the shell has started, is killed on drop.
struct GuideMachine {
    folder: PathBuf,
    /// The replacement for port 7433 of a coordinator, or port 7435 of a worker.
    service: SocketAddr,
    /// The replacement for the admin port.
    admin: SocketAddr,
    shell: Child,
}

impl GuideMachine {
    /// Creates the machine's directory with the binary to install, and starts its shell.
    fn start(folder: PathBuf, address: Ipv4Addr) -> Self {
        std::fs::create_dir_all(folder.join("bin")).unwrap();
        // A script stands in for the binary, which is too large to copy many times.
        std::fs::write(folder.join("sheaf"), format!("#!/bin/sh\nexec '{}' \"$@\"\n", crate::program())).unwrap();
        let listeners = [(); 2].map(|()| TcpListener::bind((address, 0)).unwrap());
        let [service, admin] = listeners.map(|listener| listener.local_addr().unwrap());
        let mut command = shell_command(&folder, "exec sh -u");
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("SHEAF_")) {
            command.env_remove(name);
        }
        command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(File::create(folder.join("log")).unwrap());
        let mut machine = Self { folder, service, admin, shell: command.spawn().unwrap() };
        // If the test is killed, the shell's input closes, and the shell stops its own process group.
        machine.send("trap 'kill 0' EXIT");
        machine
    }

    fn send(&mut self, script: &str) {
        writeln!(self.shell.stdin.as_mut().unwrap(), "{script}").unwrap();
    }

    fn read_file(&self, name: &str) -> String {
        String::from_utf8_lossy(&std::fs::read(self.folder.join(name)).unwrap()).into_owned()
    }

    /// Runs a command in the shell. Returns its standard output, or the way in which it failed.
    fn run(&mut self, command: &str, number: usize) -> Result<String, String> {
        let (output, status) = (format!("{number}.output"), format!("{number}.status"));
        File::create(self.folder.join(&status)).unwrap();
        self.send(&format!("{{ {command}\n}} </dev/null >{output}; echo $? >{status}"));
        let began = Instant::now();
        while began.elapsed() < COMMAND_TIMEOUT {
            match self.read_file(&status).strip_suffix('\n') {
                Some("0") => return Ok(self.read_file(&output)),
                Some(code) => return Err(format!("exited with code {code} and the output {:?}", self.read_file(&output))),
                None => std::thread::sleep(POLL_INTERVAL),
            }
        }
        Err(format!("did not finish within {COMMAND_TIMEOUT:?}"))
    }
}

impl Drop for GuideMachine {
    fn drop(&mut self) {
        // An error means that the processes have already exited.
        let _ = kill_process_group(Pid::from_child(&self.shell), Signal::KILL);
        let _ = self.shell.wait();
    }
}

/// All machines of the guide, and the file systems that they share.
struct GuideCluster {
    // The processes must be killed before their directory is removed, so this field comes first.
    machines: BTreeMap<&'static str, GuideMachine>,
    root: tempfile::TempDir,
    commands_run: usize,
}

impl GuideCluster {
    /// Creates the machines, the data and the job file. Concurrent tests must use different values of `first_address`.
    fn new(first_address: u8) -> Self {
        let root = tempfile::tempdir().unwrap();
        // No other test uses these addresses, so the ports stay free while a process restarts.
        let subnet = 1 + (std::process::id() % 254) as u8;
        let start = |(name, host): (&'static str, u8)| {
            (name, GuideMachine::start(root.path().join(name), Ipv4Addr::new(127, 0, subnet, host)))
        };
        let machines = MACHINES.into_iter().zip(first_address..).map(start).collect();
        for directory in ["mnt/sheaf/data/fraud", "mnt/backup"] {
            std::fs::create_dir_all(root.path().join(directory)).unwrap();
        }
        write_parts(&root.path().join("mnt/sheaf/data/fraud"), 5, 2000);
        let cluster = Self { machines, root, commands_run: 0 };
        for name in ["admin", "laptop"] {
            std::fs::write(cluster.machines[name].folder.join("job.yaml"), cluster.localize(name, JOB)).unwrap();
        }
        cluster
    }

    /// Replaces the paths and addresses in a text for one machine.
    fn localize(&self, name: &str, text: &str) -> String {
        let (own, root) = (&self.machines[name], self.root.path().display());
        let mut text = text.replace("/mnt/", &format!("{root}/mnt/")).replace("/usr/local/bin/", "bin/");
        if let Some(arguments) = text.strip_prefix("scp ") {
            let (sources, host) = arguments.rsplit_once(' ').unwrap();
            return format!("cp {sources} {}/", self.machines[host.trim_end_matches(".example.net:")].folder.display());
        }
        for (listen, address) in [("0.0.0.0:7433", own.service), ("0.0.0.0:7435", own.service), ("127.0.0.1:9433", own.admin)] {
            text = text.replace(listen, &address.to_string());
        }
        for (other, machine) in &self.machines {
            text = text.replace(&format!("{other}.example.net:7433"), &machine.service.to_string());
            text = text.replace(&format!("{other}.example.net"), &machine.service.ip().to_string());
        }
        let is_local = ["example.net", "0.0.0.0", "127.0.0.1:"].iter().all(|address| !text.contains(address));
        assert!(is_local, "the test has no replacement for an address in `{text}`");
        text
    }

    /// Runs a command on a machine and returns its output. If it fails, panics with the end of every machine's log.
    fn run(&mut self, name: &str, command: &str) -> String {
        self.commands_run += 1;
        let (command, number) = (self.localize(name, command), self.commands_run);
        let result = self.machines.get_mut(name).unwrap().run(&command, number);
        result.unwrap_or_else(|failure| panic!("on {name}, `{command}` {failure}\n{}", self.describe_logs()))
    }

    fn describe_logs(&self) -> String {
        let mut logs = Vec::new();
        for (name, machine) in &self.machines {
            // A loop that waits for a process repeats the same line.
            let mut lines: Vec<String> = machine.read_file("log").lines().map(str::to_owned).collect();
            lines.dedup();
            logs.push(format!("--- {name}\n{}", lines[lines.len().saturating_sub(25)..].join("\n")));
        }
        logs.join("\n")
    }

    /// Runs all commands of a section, and returns their number.
    fn run_section(&mut self, heading: &str) -> usize {
        let section = [PAGE, RELEASE_PAGE].into_iter().flat_map(list_sections).find(|(found, _)| *found == heading);
        let (_, text) = section.unwrap_or_else(|| panic!("the guide has no section `{heading}`"));
        let commands_before = self.commands_run;
        for step in parse_steps(text) {
            for name in step.machines {
                for command in &step.commands {
                    self.run(name, command);
                }
            }
        }
        self.commands_run - commands_before
    }

    /// Runs a `sheaf` command on the operator's machine, and returns its JSON output.
    fn query(&mut self, arguments: &str) -> Value {
        serde_json::from_str(&self.run("admin", &format!("sheaf {arguments} -o json"))).unwrap()
    }

    /// Checks that exactly these coordinators are voters, and returns the cluster ID.
    fn assert_voters(&mut self, ids: &[u64]) -> Value {
        let mut group = self.query("cluster members list");
        assert_eq!(list_field(&group["members"], "id"), ids, "{group:#}");
        assert!(list_field(&group["members"], "role").iter().all(|role| *role != "learner"), "{group:#}");
        group["cluster_id"].take()
    }

    /// Checks that the user of the guide sees only the job of their team, and that the audit log names them.
    fn assert_team_is_set_up(&mut self) {
        let jobs: Value = serde_json::from_str(&self.run("laptop", "sheaf jobs list -o json")).unwrap();
        assert_eq!(list_field(&jobs, "namespace"), ["fraud"]);
        let records = self.query("audit --namespace fraud");
        assert_eq!(list_field(&records, "action"), ["namespace_created", "role_granted", "job_submitted"]);
        assert_eq!(list_field(&records, "user"), ["ada", "ada", "grace"]);
    }

    fn list_workers(&mut self) -> Vec<Value> {
        list_field(&self.query("cluster status")["workers"], "name")
    }

    fn list_jobs(&mut self) -> Vec<Value> {
        list_field(&self.query("jobs list"), "job")
    }
}

/// Returns one field of each object in a JSON array.
fn list_field(array: &Value, key: &str) -> Vec<Value> {
    array.as_array().unwrap_or_else(|| panic!("not an array: {array}")).iter().map(|object| object[key].clone()).collect()
}

#[test]
#[ignore = "full tier"]
fn a_cluster_keeps_its_jobs_through_scaling_upgrading_and_restoring() {
    let mut cluster = GuideCluster::new(10);
    let mut original_id = Value::Null;
    for (heading, _) in list_sections(PAGE) {
        cluster.run_section(heading);
        match heading {
            "Checking the cluster" => original_id = cluster.assert_voters(&[1, 2, 3]),
            "Adding and removing coordinators" | "Replacing a lost or damaged disk" | "Rolling upgrade" => {
                assert_eq!(cluster.assert_voters(&[1, 2, 3]), original_id, "after `{heading}`");
            }
            "Restoring" => assert_ne!(cluster.assert_voters(&[1]), original_id),
            _ => {}
        }
    }
    assert!(original_id.is_string(), "the guide no longer has the section `Checking the cluster`");
    cluster.assert_voters(&[1, 2, 3]);
    cluster.assert_team_is_set_up();

    // The record of the team's job, which is the newer one, comes from the backup, and its result from the copy of the store.
    let jobs = cluster.list_jobs();
    assert_eq!(jobs.len(), 2, "{jobs:?}");
    let restored = cluster.query(&format!("jobs show {}", jobs[0].as_str().unwrap()));
    assert!(restored["state"] == "succeeded" && restored["result"]["model"]["sha256"].is_string(), "{restored:#}");
    // The worker has joined the restored group without a restart, and the two added members can do without the first.
    cluster.run("c1", "kill $! && wait $!");
    assert_eq!(cluster.query("submit job.yaml --wait")["model"]["sha256"], restored["result"]["model"]["sha256"]);
    assert_eq!(cluster.list_workers(), ["w1"]);
}

#[test]
fn a_released_single_coordinator_is_upgraded_and_grows_into_a_group() {
    // The state has this job, which was running at shutdown. The fixture lacks its request, so it fails.
    const RELEASED_JOB: &str = "01MA4YQGEGZENV0SV040J94BSJ";
    let mut cluster = GuideCluster::new(20);
    let released_state = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/data/released/state"));
    copy_directory(released_state, &cluster.machines["c1"].folder.join("state"));
    for heading in [
        "Installing",
        "Securing",
        EARLIER_RELEASE_SECTION,
        "Growing a group of one",
        "Starting a worker",
        "Checking the cluster",
        "Adding a team",
    ] {
        assert!(cluster.run_section(heading) > 0, "the section `{heading}` has no commands");
    }
    cluster.assert_voters(&[1, 2, 3]);
    cluster.assert_team_is_set_up();
    let jobs = cluster.list_jobs();
    assert!(jobs.iter().any(|job| *job == RELEASED_JOB), "{jobs:?}");
    assert_eq!(cluster.list_workers(), ["w1"]);
}
