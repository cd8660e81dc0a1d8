//! Simulated hosts: machines with their own network, mount, UTS and PID namespaces, attached to one isolated bridge.

use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use sheaf_tests::ProcessOutput;
use sheaf_tests::process::run_to_completion;
use sheaf_tests::tools::probe_namespaces_or_skip;

use super::DEPLOY;

pub const REQUIREMENTS: &str = "this test needs util-linux, iproute2, curl, python3 and the right to make network namespaces: \
    run it as root, or allow unprivileged user namespaces (sysctl kernel.apparmor_restrict_unprivileged_userns=0)";

/// A simulated machine. Its processes exit with its init process, which exits with the test, even if the test is
/// killed.
pub struct Host {
    init: Child,
    /// The host's own files. The parent directory is shared by all hosts.
    pub folder: PathBuf,
    /// The host's IP address.
    pub address: String,
}

impl Host {
    /// Returns whether this user can create hosts, and reports the test as skipped if not.
    pub fn probe_or_skip() -> bool {
        let probe = "curl --version; hostname probe; ip link add type bridge; ip link add type veth";
        probe_namespaces_or_skip("--net --mount --uts --pid --fork", probe, REQUIREMENTS)
    }

    /// Creates the first host, at 192.0.2.1. The other hosts are attached to its bridge.
    pub fn hub(shared: &Path) -> Self {
        let mut unshare = Command::new("unshare");
        unshare.args((!is_root()).then_some("--map-root-user"));
        let hub = Self::boot(unshare, shared.join("hub"), 1);
        hub.run_ok("ip link add lan address 02:00:00:00:00:01 type bridge; ip addr add 192.0.2.1/24 dev lan; ip link set lan up");
        hub
    }

    /// Creates another host, at 192.0.2.`number`.
    pub fn add_host(&self, name: &str, number: u8) -> Self {
        let mut unshare = self.enter();
        unshare.arg("unshare");
        let host = Self::boot(unshare, self.folder.with_file_name(name), number);
        let network = format!("/proc/{}/ns/net", host.init.id());
        self.run_ok(&format!(
            "ip link add name port{number} type veth peer name eth0 netns {network}; ip link set dev port{number} master lan up"
        ));
        host.run_ok(&format!("ip addr add {}/24 dev eth0; ip link set eth0 up", host.address));
        host
    }

    fn boot(mut unshare: Command, folder: PathBuf, number: u8) -> Self {
        unshare.args(["--net", "--mount", "--uts", "--pid", "--fork"]).arg(format!("{DEPLOY}/vm/test/boot.sh"));
        unshare.env("HOST_FOLDER", &folder).env("PATH", search_path());
        let mut first = unshare.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect(REQUIREMENTS);
        let first_line = BufReader::new(first.stdout.take().unwrap()).lines().next();
        assert!(first_line.is_some(), "{REQUIREMENTS}");
        Self { init: first, folder, address: format!("192.0.2.{number}") }
    }

    fn enter(&self) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.init.id().to_string(), "--net"]).stdin(Stdio::null());
        command.args((!is_root()).then_some(["--user", "--preserve-credentials"]).into_iter().flatten());
        command
    }

    /// Returns a command that runs in the host's PID namespace, and therefore exits with the host.
    pub fn process(&self) -> Command {
        let mut command = self.enter();
        command.arg(format!("--pid=/proc/{}/ns/pid_for_children", self.init.id())).env("HOST_FOLDER", &self.folder);
        command
    }

    /// Runs a shell script in the shared directory.
    pub fn run(&self, script: &str) -> ProcessOutput {
        let mut command = self.process();
        command.args(["--mount", "--uts", "sh", "-ec", &format!("cd \"$HOST_FOLDER/..\"\n{script}")]).env_clear();
        command.env("PATH", search_path()).env("HOST_FOLDER", &self.folder).env("HOME", &self.folder).env("DEPLOY", DEPLOY);
        run_to_completion(command)
    }

    #[track_caller]
    pub fn run_ok(&self, script: &str) -> ProcessOutput {
        self.run(script).succeeded()
    }

    pub fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.folder.join(file)).unwrap_or_default()
    }

    /// Lets this host resolve each name to the address of the given host.
    pub fn add_names<'a>(&self, names: impl IntoIterator<Item = (String, &'a Host)>) {
        let lines: Vec<String> = names.into_iter().map(|(name, host)| format!("{} {name}\n", host.address)).collect();
        std::fs::write(self.folder.join("etc/hosts"), self.read("etc/hosts") + &lines.concat()).unwrap();
    }

    /// Returns the sum of all series that start with `series`.
    pub fn metric(&self, series: &str) -> f64 {
        let page = self.run("curl -s http://127.0.0.1:9433/metrics").stdout;
        let lines = page.lines().filter(|line| line.starts_with(series));
        lines.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum()
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        // Waiting closes its standard input.
        let _ = self.init.wait();
        if std::thread::panicking() {
            let files = std::fs::read_dir(&self.folder).into_iter().flatten().flatten().map(|entry| entry.path());
            for log in files.filter(|file| file.extension().is_some_and(|extension| extension == "log")) {
                eprintln!("== {}\n{}", log.display(), std::fs::read_to_string(&log).unwrap_or_default());
            }
        }
    }
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// Returns a `PATH` that starts with the mock `systemctl` and includes `ip`, which is often not on a user's path.
fn search_path() -> String {
    format!("/usr/local/bin:{}:/usr/sbin:/sbin", std::env::var("PATH").unwrap())
}
