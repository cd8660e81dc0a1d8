//! Cloud deployment: new hosts run the cloud-init script in `deploy/`, join the cluster, take work, and drain on a spot
//! interruption notice.
//!
//! Each host has its own Linux namespaces on an isolated network. systemd and the cloud metadata services are replaced
//! by the mocks in `deploy/vm/test`. The coordinator and one worker run with the arguments of the Kubernetes manifests.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use sheaf_tests::process::run_to_completion;
use sheaf_tests::{ProcessOutput, write_parts};

const REQUIREMENTS: &str = "this test needs `unshare`, `nsenter`, `ip`, `curl`, `python3` and the right to make network namespaces: \
    run it as root, or allow unprivileged user namespaces (sysctl kernel.apparmor_restrict_unprivileged_userns=0)";
const DEPLOY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy");
const PROGRAM: &str = env!("CARGO_BIN_EXE_sheaf-under-test");
const METADATA_PORT: u16 = 8169;

/// The query has a join and an aggregation, so the hosts shuffle data between them.
const JOB: &str = "version: 1
name: hosted
shard_rows: 64
tables: {rows: data/}
prepare: SELECT id, max(a.amount) AS amount, max(b.label) AS label FROM rows a JOIN rows b USING (id) GROUP BY id
columns: {target: label, key: id}
";
const SHORT: &str = "train: {algorithm: logistic_regression, l2: 0.001}";
/// Trains long enough to be running at every interruption notice, however fast the machine is.
const ENDLESS: &str = "train: {algorithm: gradient_boosting, task: binary, trees: 100000, learning_rate: 0.001}";

/// A simulated machine. Its processes exit with its init process, which exits with the test, even if the test is
/// killed.
struct Host {
    init: Child,
    /// The host's own files. The parent directory is shared by all hosts.
    folder: PathBuf,
}

impl Host {
    /// Creates the first host, at 192.0.2.1. The other hosts are attached to its bridge.
    fn hub(shared: &Path) -> Self {
        let mut unshare = Command::new("unshare");
        unshare.args((!is_root()).then_some("--map-root-user"));
        let hub = Self::boot(unshare, shared.join("hub"));
        hub.run_ok("ip link add lan address 02:00:00:00:00:01 type bridge; ip addr add 192.0.2.1/24 dev lan; ip link set lan up");
        hub
    }

    fn add_host(&self, name: &str, number: u8) -> Self {
        let mut unshare = self.enter();
        unshare.arg("unshare");
        let host = Self::boot(unshare, self.folder.with_file_name(name));
        let network = format!("/proc/{}/ns/net", host.init.id());
        self.run_ok(&format!(
            "ip link add name {name} type veth peer name eth0 netns {network}; ip link set dev {name} master lan up"
        ));
        host.run_ok(&format!("ip addr add 192.0.2.{number}/24 dev eth0; ip link set eth0 up"));
        host
    }

    fn boot(mut unshare: Command, folder: PathBuf) -> Self {
        unshare.args(["--net", "--mount", "--uts", "--pid", "--fork"]).arg(format!("{DEPLOY}/vm/test/boot.sh"));
        unshare.env("HOST_FOLDER", &folder).env("PATH", search_path());
        let mut first = unshare.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect(REQUIREMENTS);
        let first_line = BufReader::new(first.stdout.take().unwrap()).lines().next();
        assert!(first_line.is_some(), "{REQUIREMENTS}");
        Self { init: first, folder }
    }

    fn enter(&self) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.init.id().to_string(), "--net"]).stdin(Stdio::null());
        command.args((!is_root()).then_some(["--user", "--preserve-credentials"]).into_iter().flatten());
        command
    }

    /// Returns a command that runs in the host's PID namespace, and therefore exits with the host.
    fn process(&self) -> Command {
        let mut command = self.enter();
        command.arg(format!("--pid=/proc/{}/ns/pid_for_children", self.init.id())).env("HOST_FOLDER", &self.folder);
        command
    }

    fn run(&self, script: &str) -> ProcessOutput {
        let mut command = self.process();
        command.args(["--mount", "--uts", "sh", "-ec", &format!("cd \"$HOST_FOLDER/..\"\n{script}")]).env_clear();
        command.env("PATH", search_path()).env("HOST_FOLDER", &self.folder).env("HOME", &self.folder).env("DEPLOY", DEPLOY);
        run_to_completion(command)
    }

    #[track_caller]
    fn run_ok(&self, script: &str) -> ProcessOutput {
        self.run(script).succeeded()
    }

    fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.folder.join(file)).unwrap_or_default()
    }

    /// Returns the sum of all series that start with `series`.
    fn metric(&self, series: &str) -> f64 {
        let page = self.run("curl -s http://127.0.0.1:9433/metrics").stdout;
        let lines = page.lines().filter(|line| line.starts_with(series));
        lines.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum()
    }

    fn cloud_init(&self, cloud: &str, sha256: &str, fetch_credential: &str) -> ProcessOutput {
        let shared = self.folder.parent().unwrap().display();
        let values = [
            ("${join}", "sheaf-coordinator:7433"),
            ("${allow}", &format!("{shared}/data {shared}/store")),
            ("${stores}", r#"[{"prefix": "s3://unused", "endpoint": "https://127.0.0.1:1"}]"#),
            ("${cloud}", cloud),
            ("${metadata_url}", &format!("http://127.0.0.1:{METADATA_PORT}")),
            ("${fetch_bundle}", "cat bundle.tar.gz"),
            ("${bundle_sha256}", sha256.trim()),
            ("${fetch_credential}", fetch_credential),
        ];
        self.run(render_template("vm/cloud-init.yaml", &values).split_once("  - |\n").unwrap().1)
    }

    /// Starts a role with the arguments and the secret of its Kubernetes manifest, and waits for its readiness probe.
    fn pod(&self, role: &str, address: &str, more: &str) {
        let values = [
            ("$(STORE)", "$PWD/store"),
            ("$(DATA)", "$PWD/data"),
            ("$(POD_IP)", address),
            ("$(THREADS)", "1"),
            ("$(MEMORY_MIB)", "1024"),
            ("=/var/", "=$HOST_FOLDER/var/"),
        ];
        let manifest = render_template(&format!("kubernetes/base/{role}.yaml"), &values);
        let lines = manifest.split_once("args:\n").unwrap().1.lines();
        let arguments = lines.map_while(|line| line.trim().strip_prefix("- ")).collect::<Vec<_>>().join(" ");
        self.run_ok(&format!(
            "install -D -m 440 -t /etc/sheaf ca.pem {role}.pem {role}.key; mkdir -p $HOST_FOLDER/var/cache/sheaf"
        ));
        self.run_ok(&format!("TMPDIR=$HOST_FOLDER SHEAF_LOG=info ./sheaf {arguments} {more} >$HOST_FOLDER/pod.log 2>&1 &"));
        until("a pod to be ready", || self.run("curl -fsS http://127.0.0.1:9433/readyz").code == 0);
    }

    /// Starts the mock metadata service, which returns errors until the file `calm` exists. It needs the real machine's
    /// Python, so it runs outside the host's mount namespace.
    fn start_metadata(&self) {
        let script = format!("python3 -V; python3 \"$0\" {METADATA_PORT} $HOST_FOLDER >$HOST_FOLDER/metadata.log 2>&1 &");
        let mut command = self.process();
        command.args(["sh", "-ec", &script]).arg(format!("{DEPLOY}/vm/test/metadata.py"));
        assert_eq!(run_to_completion(command).code, 0, "{REQUIREMENTS}");
    }

    /// Checks that metadata errors and events for other hosts do not drain this host, and that its own notice does, in
    /// the middle of a job.
    fn check_drains_on_notice(&self) {
        until("the watcher to get an error", || self.read("metadata.log").contains(" 503 "));
        self.run_ok("touch $HOST_FOLDER/calm");
        until("the watcher to get a response", || self.read("sheaf-spot-watch.service.log").contains("watching"));
        let before = self.metric("sheaf_answers_total");
        until("the host to compute", || self.metric("sheaf_answers_total") > before);
        self.run_ok("touch $HOST_FOLDER/notice");
        until("the host to drain", || !self.read("sheaf-spot-watch.service.exit").is_empty());
        assert_eq!([self.read("sheaf-worker.service.exit"), self.read("sheaf-spot-watch.service.exit")], ["0\n"; 2]);
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        // Waiting closes its standard input.
        let _ = self.init.wait();
        if std::thread::panicking() {
            for log in ["pod.log", "sheaf-worker.service.log", "sheaf-spot-watch.service.log"] {
                eprintln!("== {}\n{}", self.folder.join(log).display(), self.read(log));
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

fn render_template(file: &str, values: &[(&str, &str)]) -> String {
    let text = std::fs::read_to_string(Path::new(DEPLOY).join(file)).unwrap();
    values.iter().fold(text, |text, (name, value)| text.replace(name, value))
}

#[track_caller]
fn until(what: &str, condition: impl Fn() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < Duration::from_secs(120), "waited two minutes for {what}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Creates the data, the jobs and the certificates from the documentation, and starts a coordinator without workers.
fn coordinator(shared: &Path) -> Host {
    let hub = Host::hub(shared);
    // Bundle a wrapper script instead of the binary, because packing a debug build is slow.
    std::fs::write(shared.join("sheaf"), format!("#!/bin/sh\nexec '{PROGRAM}' \"$@\"\n")).unwrap();
    std::fs::write(shared.join("short.yaml"), format!("{JOB}{SHORT}\n")).unwrap();
    std::fs::write(shared.join("endless.yaml"), format!("{JOB}{ENDLESS}\n")).unwrap();
    hub.run_ok("chmod +x sheaf; mkdir data store");
    write_parts(&shared.join("data"), 5, 2000);
    for line in
        sheaf_tests::doc_commands::extract_commands(&render_template("../docs/operations/cloud.md", &[]), "## Certificates")
    {
        hub.run_ok(&format!("./{line}"));
    }
    hub.pod("coordinator", "192.0.2.1", "--pki pki --worker-timeout 60s");
    hub.run_ok("./sheaf context add team --addr localhost:7433 --tls-cert ada.pem --tls-key ada.key --tls-ca ca.pem");
    hub
}

#[test]
fn new_hosts_join_take_work_and_drain() {
    let shared = tempfile::tempdir().unwrap();
    let hub = coordinator(shared.path());
    let sha256 = hub.run_ok("\"$DEPLOY/vm/bundle.sh\" sheaf bundle.tar.gz").stdout;
    let [aws, gcp, azure, pod] = [("aws", 2), ("gcp", 3), ("azure", 4), ("pod", 5)].map(|(name, n)| hub.add_host(name, n));
    let machines = [&aws, &gcp, &azure];
    machines.into_iter().for_each(Host::start_metadata);

    assert_ne!(aws.cloud_init("aws", &"0".repeat(64), "cat join.token").code, 0);
    assert!(!aws.folder.join("bin/sheaf").exists(), "a bundle with another checksum was installed");
    aws.cloud_init("aws", &sha256, "cat join.token").succeeded();
    let expected = hub.run_ok("./sheaf submit short.yaml --wait -o json").sha256();
    let unaddressed = aws.run("SHEAF_CLOUD=aws sheaf-spot-watch true");
    assert!(unaddressed.code == 2 && unaddressed.stderr.contains("SHEAF_METADATA_URL"), "{unaddressed:?}");

    // A join token works for one host only, whereas a certificate can be shared by a group.
    assert_eq!(gcp.cloud_init("gcp", &sha256, "cat join.token").code, 1);
    assert_eq!(gcp.read("sheaf-worker.service.exit"), "4\n");
    gcp.cloud_init("gcp", &sha256, "cat ca.pem worker.pem worker.key").succeeded();
    azure.cloud_init("azure", &sha256, "cat ca.pem worker.pem worker.key").succeeded();
    pod.pod("worker", "192.0.2.5", "");
    until("four workers", || hub.metric("sheaf_workers{state=\"active\"}") == 4.0);
    assert_eq!(hub.run_ok("./sheaf submit short.yaml --wait -o json").sha256(), expected);

    hub.run_ok("./sheaf submit endless.yaml");
    machines.into_iter().for_each(Host::check_drains_on_notice);
    until("three to have drained", || hub.metric("sheaf_workers_left_total{reason=\"drained\"}") == 3.0);
    let steps = hub.metric("sheaf_steps_total");
    until("the job to go on", || hub.metric("sheaf_steps_total") > steps + 1.0);
    assert_eq!(hub.metric("sheaf_shard_failures_total"), 0.0);
}
