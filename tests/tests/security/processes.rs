//! Security with real processes: a TLS cluster set up as documented, the errors that unauthorized callers get, and the
//! absence of secrets in logs and state.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use sheaf_tests::cluster::NodeProcess;
use sheaf_tests::process::wait_for;
use sheaf_tests::{ProcessOutput, SheafRunner, write_parts};

/// The TLS flags of the client `ada`.
const CLIENT_TLS_FLAGS: [&str; 6] = ["--tls-ca", "ca.pem", "--tls-cert", "ada.pem", "--tls-key", "ada.key"];

const JOB: &str = "version: 1
name: guarded
seed: 3
shard_rows: 64
tables: {rows: data/}
prepare: SELECT id, amount, age, flag, label FROM rows WHERE amount < 300
columns: {target: label, key: id}
split: {by: random, test: 0.2}
features:
  - impute: {columns: age, strategy: median}
  - standardize: [amount, age]
train: {algorithm: logistic_regression, l2: 0.001}
publish: {model: guarded}
";

fn sheaf() -> SheafRunner {
    let sheaf = SheafRunner::new(crate::program());
    write_parts(&sheaf.folder().join("data"), 3, 2000);
    sheaf.write("job.yaml", JOB);
    sheaf
}

fn run(sheaf: &SheafRunner, arguments: &[&str]) -> ProcessOutput {
    let mut command = sheaf.command(arguments);
    command.env("HOME", sheaf.folder()).env("XDG_CONFIG_HOME", sheaf.folder().join("config"));
    sheaf_tests::process::run_to_completion(command)
}

/// Starts a cluster process that logs at the trace level to `NAME.log`. It is killed on drop.
fn start(sheaf: &SheafRunner, name: &str, arguments: &[&str], environment: &[(&str, &str)]) -> NodeProcess {
    let mut command = sheaf.command(arguments);
    command.env("HOME", sheaf.folder()).env("XDG_CONFIG_HOME", sheaf.folder().join("config"));
    command.env("SHEAF_LOG", "trace").envs(environment.iter().copied());
    NodeProcess::start(name, command, &sheaf.folder().join(format!("{name}.log")))
}

/// Waits for the coordinator to start, and returns its port.
fn port(sheaf: &SheafRunner, coordinator: &mut NodeProcess) -> u16 {
    wait_for("the coordinator's address", || {
        assert!(coordinator.exit_status().is_none(), "the coordinator ended:\n{}", coordinator.tail(30));
        let text = std::fs::read_to_string(sheaf.folder().join("address")).ok()?;
        text.trim().rsplit(':').next()?.parse().ok()
    })
}

/// Collects the names of the files under `folder` that contain `needle`.
fn find_files_containing(folder: &Path, needle: &[u8], found: &mut Vec<String>) {
    for entry in std::fs::read_dir(folder).unwrap().map(Result::unwrap) {
        let path = entry.path();
        if path.is_dir() {
            find_files_containing(&path, needle, found);
        } else if std::fs::read(&path).unwrap_or_default().windows(needle.len()).any(|window| window == needle) {
            found.push(path.file_name().unwrap().to_string_lossy().into_owned());
        }
    }
}

/// A coordinator that listens on all interfaces with TLS, and two workers that enrolled with join tokens.
pub struct TlsCluster {
    pub sheaf: SheafRunner,
    pub tokens: Vec<String>,
    address: String,
    coordinator: NodeProcess,
    workers: Vec<NodeProcess>,
}

impl TlsCluster {
    /// Sets up the cluster as documented, and waits until both workers have joined.
    pub fn start() -> Self {
        Self::start_on(Ipv4Addr::LOCALHOST.into())
    }

    /// Starts the cluster with `host` as the address at which the coordinator is reached.
    pub fn start_on(host: IpAddr) -> Self {
        let sheaf = sheaf();
        run(&sheaf, &["pki", "init"]).succeeded();
        run(&sheaf, &["pki", "issue", "--role", "coordinator", "--name", "c1", "--host", &host.to_string()]).succeeded();
        run(&sheaf, &["pki", "issue", "--role", "client", "--name", "ada", "--days", "2"]).succeeded();
        let token = |_| run(&sheaf, &["pki", "token", "--ttl", "10m"]).succeeded().stdout;
        let tokens: Vec<String> = (1..=2).map(token).collect();
        for (number, token) in tokens.iter().enumerate() {
            sheaf.write(&format!("token-{}", number + 1), token);
        }
        let everywhere = SocketAddr::from((if host.is_ipv4() { IpAddr::from([0; 4]) } else { IpAddr::from([0u16; 8]) }, 0));
        let served = format!(
            "coordinator --listen {everywhere} --state state --store store --allow data --address-file address \
             --tls-cert c1.pem --tls-key c1.key --tls-ca ca.pem --pki pki"
        );
        let mut coordinator = start(&sheaf, "coordinator", &served.split_whitespace().collect::<Vec<_>>(), &[]);
        let address = SocketAddr::from((host, port(&sheaf, &mut coordinator))).to_string();
        let mut cluster = Self { sheaf, tokens, address, coordinator, workers: Vec::new() };
        for number in 1..=2 {
            let arguments = cluster.join(number, &format!("token-{number}"));
            let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
            cluster.workers.push(start(&cluster.sheaf, &format!("worker-{number}"), &arguments, &[]));
        }
        wait_for("both workers to join", || {
            let status = cluster.run_as_client(&["cluster", "status", "-o", "json"]).succeeded();
            (status.json()["workers"].as_array()?.len() == 2).then_some(())
        });
        cluster
    }

    /// Returns the arguments of a worker that enrolls with the token in the file `token`.
    fn join(&self, number: usize, token: &str) -> Vec<String> {
        let (name, state) = (format!("w{number}"), format!("node-{number}"));
        let join = ["worker", "--join", &self.address, "--token-file", token, "--state", &state, "--name", &name];
        let allowed = ["--threads", "1", "--allow", "data", "--allow", "store"];
        join.into_iter().chain(allowed).map(str::to_owned).collect()
    }

    /// Runs a command against the cluster with a client certificate.
    pub fn run_as_client(&self, arguments: &[&str]) -> ProcessOutput {
        self.run_with_credentials(&CLIENT_TLS_FLAGS, arguments)
    }

    /// Runs a command against the cluster with the given credential flags.
    fn run_with_credentials(&self, credentials: &[&str], arguments: &[&str]) -> ProcessOutput {
        run(&self.sheaf, &[arguments, credentials, &["--addr", &self.address]].concat())
    }

    /// Returns the log of a cluster process so far.
    pub fn log(&self, name: &str) -> String {
        std::fs::read_to_string(self.sheaf.folder().join(format!("{name}.log"))).unwrap()
    }

    /// Sends SIGTERM to each process, workers first, and waits for it to exit.
    pub fn end(self) -> SheafRunner {
        for mut node in self.workers.into_iter().chain([self.coordinator]) {
            node.signal(rustix::process::Signal::TERM);
            assert!(node.wait(Duration::from_secs(60)).success(), "{}", node.tail(30));
        }
        self.sheaf
    }
}

#[test]
fn a_job_over_tls_with_enrolled_workers_gives_the_plain_model_and_leaves_no_secret() {
    let cluster = TlsCluster::start();
    let tokens = cluster.tokens.clone();
    let trained = cluster.run_as_client(&["submit", "job.yaml", "--watch", "-o", "json", "--quiet"]).succeeded();
    let plain = run(&cluster.sheaf, &["run", "job.yaml", "--store", "plain", "-o", "json", "--quiet"]).succeeded();
    assert_eq!(trained.sha256(), plain.sha256());

    // A used token does not admit a third worker.
    let third = cluster.join(3, "token-1");
    let rejected = run(&cluster.sheaf, &third.iter().map(String::as_str).collect::<Vec<_>>());
    assert_eq!(rejected.code, 4, "{rejected:?}");
    assert!(rejected.stderr.contains("the join token has been used already"), "{rejected:?}");
    // The job service rejects a worker's certificate, and a caller without a certificate.
    let node = ["--tls-ca", "node-1/ca.pem", "--tls-cert", "node-1/node.pem", "--tls-key", "node-1/node.pem"];
    let wrong = cluster.run_with_credentials(&node, &["jobs", "list"]);
    assert_eq!(wrong.code, 4, "{wrong:?}");
    assert!(wrong.stderr.contains("is for the role client, but `w1` has worker"), "{wrong:?}");
    assert_eq!(cluster.run_with_credentials(&[], &["jobs", "list"]).code, 4);

    let sheaf = cluster.end();
    let folder = sheaf.folder();
    for token in &tokens {
        let signature = token.trim().rsplit('.').next().unwrap();
        let mut found = Vec::new();
        find_files_containing(folder, signature.as_bytes(), &mut found);
        found.sort();
        assert_eq!(found.len(), 1, "a token leaked into another file: {found:?}");
        assert!(found[0].starts_with("token-"), "{found:?}");
        assert!(!rejected.stderr.contains(signature));
    }
    // Each key appears only in its own file.
    for key in ["pki/ca.key", "c1.key", "ada.key"] {
        let text = std::fs::read_to_string(folder.join(key)).unwrap();
        let mut found = Vec::new();
        find_files_containing(folder, text.lines().nth(1).unwrap().as_bytes(), &mut found);
        assert_eq!(found.len(), 1, "{key}: {found:?}");
    }
}

#[test]
fn the_secret_of_a_loopback_cluster_is_in_no_log() {
    let sheaf = sheaf();
    let canary = "canary-5f1d0e7a9b3c";
    let secret = [("SHEAF_SECRET", canary)];
    let served = "coordinator --listen 127.0.0.1:0 --state state --store store --allow data --address-file address";
    let mut coordinator = start(&sheaf, "coordinator", &served.split_whitespace().collect::<Vec<_>>(), &secret);
    let address = format!("127.0.0.1:{}", port(&sheaf, &mut coordinator));
    let joins = format!("worker --join {address} --threads 1 --allow data --allow store");
    let _worker = start(&sheaf, "worker", &joins.split_whitespace().collect::<Vec<_>>(), &secret);
    let run_client = |arguments: &str, secret: &str| {
        let arguments: Vec<&str> = arguments.split_whitespace().chain(["--addr", &address]).collect();
        let mut command = sheaf.command(&arguments);
        command.env("HOME", sheaf.folder()).env("SHEAF_SECRET", secret).env("SHEAF_LOG", "trace");
        sheaf_tests::process::run_to_completion(command)
    };
    let watched = run_client("submit job.yaml --watch -o json", canary).succeeded();
    let wrong = run_client("jobs list", "another-canary-77");
    assert_eq!(wrong.code, 4, "{wrong:?}");
    assert!(wrong.stderr.contains("this cluster's secret is missing or wrong"), "{wrong:?}");
    let logs = ["coordinator", "worker"].map(|name| std::fs::read_to_string(sheaf.folder().join(format!("{name}.log"))).unwrap());
    assert!(logs.iter().all(|log| log.contains("TRACE")), "the logs must include the trace level");
    for text in logs.iter().chain([&watched.stderr, &watched.stdout, &wrong.stderr]) {
        let line = text.lines().find(|line| line.contains("canary"));
        assert_eq!(line, None);
    }
}

#[test]
fn a_coordinator_that_others_could_reach_does_not_start_without_tls() {
    let sheaf = sheaf();
    for listen in ["0.0.0.0:0", "[::]:0"] {
        let served = ["coordinator", "--listen", listen, "--state", "state", "--store", "store"];
        let outcome = run(&sheaf, &served);
        assert_eq!(outcome.code, 2, "{outcome:?}");
        assert!(outcome.stderr.contains(&format!("refusing to listen on {listen} without TLS")), "{outcome:?}");
        assert!(outcome.stderr.contains("sheaf pki init"), "{outcome:?}");
    }
    run(&sheaf, &["pki", "init"]).succeeded();
    run(&sheaf, &["pki", "issue", "--role", "worker", "--name", "w"]).succeeded();
    let wrong = "coordinator --listen 0.0.0.0:0 --state state --store store --tls-cert w.pem --tls-key w.key --tls-ca ca.pem";
    let outcome = run(&sheaf, &wrong.split_whitespace().collect::<Vec<_>>());
    assert_eq!(outcome.code, 2, "{outcome:?}");
    assert!(outcome.stderr.contains("of `w` is for the role worker, not coordinator"), "{outcome:?}");
}

#[test]
fn pki_commands_report_their_results_and_errors() {
    let sheaf = sheaf();
    let none = run(&sheaf, &["pki", "token"]);
    assert_eq!(none.code, 3, "{none:?}");
    assert!(none.stderr.contains("no certificate authority found in pki; create one with `sheaf pki init`"), "{none:?}");
    run(&sheaf, &["pki", "init", "--name", "acme"]).succeeded();
    let again = run(&sheaf, &["pki", "init"]);
    assert_eq!(again.code, 2, "{again:?}");
    assert!(again.stderr.contains("a certificate authority is never overwritten"), "{again:?}");

    let nowhere = run(&sheaf, &["pki", "issue", "--role", "coordinator", "--name", "c1"]);
    assert_eq!(nowhere.code, 2, "{nowhere:?}");
    assert!(nowhere.stderr.contains("give --host"), "{nowhere:?}");
    let issue = ["pki", "issue", "--role", "coordinator", "--name", "c1", "--host", "c1.example.net", "--host", "::1"];
    run(&sheaf, &issue).succeeded();
    let existing = run(&sheaf, &issue);
    assert_eq!(existing.code, 2, "{existing:?}");
    assert!(
        existing.stderr.contains("c1.key already exists") || existing.stderr.contains("c1.pem already exists"),
        "{existing:?}"
    );
    run(&sheaf, &[&issue[..], &["--replace"]].concat()).succeeded();

    let shown = run(&sheaf, &["pki", "show", "c1.pem", "pki/ca.pem", "-o", "json"]).succeeded().json();
    let shown = shown["certificates"].as_array().unwrap();
    assert_eq!((&shown[0]["name"], &shown[0]["role"]), (&"c1".into(), &"coordinator".into()));
    assert_eq!(shown[0]["hosts"], serde_json::json!(["c1.example.net", "::1"]));
    assert_eq!((&shown[1]["name"], shown[1]["role"].is_null()), (&"acme".into(), true));
    let table = run(&sheaf, &["pki", "show", "c1.pem"]).succeeded().stdout;
    assert!(table.contains("role     coordinator") && table.contains(" days left)"), "{table}");
    let long = run(&sheaf, &["pki", "token", "--ttl", "30d"]);
    assert_eq!(long.code, 2, "{long:?}");
}
