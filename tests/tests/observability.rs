//! Observability of a standalone cluster: metrics, readiness, gRPC health checks and logs.
//!
//! The counters in `/metrics` must match the job's result, `/readyz` must report a lost coordinator and draining, and
//! every log line must be JSON without the secret.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeSet;
use std::fs::File;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::process::Signal;
use serde_json::Value;
use sheaf_cluster_runtime::connect::{ClusterCredentials, ConnectionTarget, connect};
use sheaf_cluster_runtime::secret::ClusterSecret;
use sheaf_tests::process::{http_get, run_to_completion, send_signal, wait_for};
use sheaf_tests::{FEATURES, SheafRunner, job_text, write_parts};
use tonic_health::ServingStatus;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

const SECRET: &str = "c0ffee00c0ffee00c0ffee00c0ffee00c0ffee00c0ffee00c0ffee00c0ffee00";

const PARAMETERS: &str = "solver: lbfgs, l2: 0.000001, tolerance: 0.000000000001, max_iterations: 60";

/// The test's child processes. Those still running are killed on drop, even after a panic.
struct Processes<'s> {
    sheaf: &'s SheafRunner,
    running: Vec<(String, Child)>,
}

impl Processes<'_> {
    fn start(&mut self, name: &str, arguments: &[&str]) {
        let mut command = with_environment(self.sheaf, arguments);
        command.env("SHEAF_LOG", "info,openraft=warn,sheaf_worker=debug").env("SHEAF_LOG_FORMAT", "json");
        command.stdout(Stdio::null()).stderr(File::create(log_file(self.sheaf, name)).unwrap());
        self.running.push((name.to_owned(), command.spawn().unwrap()));
    }

    fn signal(&mut self, name: &str, signal: Signal) {
        let (_, child) = self.running.iter().find(|(candidate, _)| candidate == name).unwrap();
        send_signal(child.id(), signal);
    }

    /// Waits for a process and returns its exit code.
    fn wait(&mut self, name: &str) -> Option<i32> {
        let at = self.running.iter().position(|(candidate, _)| candidate == name).unwrap();
        let child = &mut self.running[at].1;
        let status = wait_for("the process to exit", || child.try_wait().unwrap());
        drop(self.running.remove(at));
        status.code()
    }
}

impl Drop for Processes<'_> {
    fn drop(&mut self) {
        for (name, child) in &mut self.running {
            // The process may have exited already.
            let _ = child.kill();
            let _ = child.wait();
            if std::thread::panicking() {
                eprintln!("--- {name}\n{}", log(self.sheaf, name));
            }
        }
    }
}

fn with_environment(sheaf: &SheafRunner, arguments: &[&str]) -> Command {
    let mut command = sheaf.command(arguments);
    // Keep the context that the coordinator saves out of the user's own configuration.
    command.env("SHEAF_SECRET", SECRET).env("HOME", sheaf.folder()).env("XDG_CONFIG_HOME", sheaf.folder().join("config"));
    command
}

fn log_file(sheaf: &SheafRunner, name: &str) -> std::path::PathBuf {
    sheaf.folder().join(format!("{name}.log"))
}

fn log(sheaf: &SheafRunner, name: &str) -> String {
    std::fs::read_to_string(log_file(sheaf, name)).unwrap_or_default()
}

pub(crate) fn metrics(address: &str) -> String {
    let (status, text) = http_get(address, "/metrics").unwrap();
    assert_eq!(status, 200, "{text}");
    text
}

/// Returns the value of one series.
#[track_caller]
pub(crate) fn value(text: &str, series: &str) -> f64 {
    let found = text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    found.unwrap_or_else(|| panic!("{series} is not in\n{text}")).parse().unwrap()
}

/// Returns the names of all metrics in a `/metrics` response.
fn exported_names(text: &str) -> BTreeSet<String> {
    text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()).map(str::to_owned).collect()
}

/// Returns the names of the metrics that the documentation lists under `heading`.
fn documented_names(heading: &str) -> BTreeSet<String> {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().join("docs/reference/metrics.md");
    let text = std::fs::read_to_string(file).unwrap();
    let section = text.split("\n### ").chain(text.split("\n## ")).find(|section| section.starts_with(heading)).unwrap();
    let section = section.split("\n## ").next().unwrap();
    section.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next()).map(str::to_owned).collect()
}

/// Reads the address of a worker's admin server from its log.
fn find_admin_address(sheaf: &SheafRunner, name: &str) -> String {
    wait_for("the admin port", || {
        let lines = log(sheaf, name);
        let opened = lines.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        opened.filter(|line| line["message"] == "admin port open").find_map(|line| Some(line["address"].as_str()?.to_owned()))
    })
}

fn ready(address: &str) -> Option<()> {
    http_get(address, "/readyz").filter(|(status, _)| *status == 200).map(drop)
}

#[track_caller]
fn json(sheaf: &SheafRunner, arguments: &[&str]) -> Value {
    run_to_completion(with_environment(sheaf, arguments)).succeeded().json()
}

fn sum(work: &Value, metric: impl Fn(&Value) -> f64) -> f64 {
    work.as_array().unwrap().iter().map(metric).sum()
}

fn check_grpc_health(address: &str) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let check = async |secret: &str, service: &str| {
            let trust = ClusterCredentials::Secret(ClusterSecret::from_text(secret));
            let channel = connect(&ConnectionTarget { address: address.to_owned(), credentials: trust }).await.unwrap();
            HealthClient::new(channel).check(HealthCheckRequest { service: service.to_owned() }).await
        };
        let services = ["Job", "Worker", "Query", "Trigger", "Node"].map(|name| format!("sheaf.v1.{name}Service"));
        for service in services.iter().map(String::as_str).chain([""]) {
            let response = check(SECRET, service).await.unwrap().into_inner();
            assert_eq!(response.status, ServingStatus::Serving as i32, "{service}");
        }
        assert_eq!(check("another", "").await.unwrap_err().code(), tonic::Code::Unauthenticated);
    });
}

/// Starts a coordinator and these workers. Returns the coordinator's address and all admin addresses, the coordinator's
/// first.
fn start(processes: &mut Processes<'_>, workers: &[&str]) -> (String, Vec<String>) {
    let sheaf = processes.sheaf;
    std::fs::create_dir_all(sheaf.folder().join("data")).unwrap();
    let start = ["coordinator", "--listen", "127.0.0.1:0", "--state", "state", "--store", "store", "--allow", "data"];
    let files = ["--address-file", "address", "--admin", "127.0.0.1:0", "--admin-file", "admin"];
    processes.start("coordinator", &[&start[..], &files[..]].concat());
    let read = |name: &str| std::fs::read_to_string(sheaf.folder().join(name)).ok().map(|text| text.trim().to_owned());
    let address = wait_for("the coordinator", || read("address"));
    let admin = wait_for("its admin port", || read("admin"));
    for name in workers {
        let join = ["worker", "--join", &address, "--allow", "data", "--threads", "1", "--name", name];
        processes.start(name, &[&join[..], &["--admin", "127.0.0.1:0"][..]].concat());
    }
    let admins: Vec<String> = std::iter::once(admin).chain(workers.iter().map(|name| find_admin_address(sheaf, name))).collect();
    for address in &admins {
        wait_for("all processes to be ready", || ready(address));
        assert_eq!(http_get(address, "/livez").unwrap().0, 200);
    }
    (address, admins)
}

#[test]
fn metrics_readiness_and_logs_reflect_a_job() {
    let sheaf = SheafRunner::new(crate::program());
    write_parts(&sheaf.folder().join("data"), 5, 20_000);
    sheaf.write("job.yaml", &job_text("watched", FEATURES, PARAMETERS));
    let mut processes = Processes { sheaf: &sheaf, running: Vec::new() };
    let (address, admins) = start(&mut processes, &["worker-1", "worker-2"]);
    let (admin, admins) = (&admins[0], [&admins[1], &admins[2]]);
    assert_eq!(value(&metrics(admin), "sheaf_workers{state=\"active\"}"), 2.0);
    check_grpc_health(&address);

    let submitted = run_to_completion(with_environment(&sheaf, &["submit", "job.yaml", "--addr", &address, "-q"])).succeeded();
    let job = submitted.stdout.trim().to_owned();
    // While the job runs (or just after it, on a fast machine), steps are counted and its timings are available.
    wait_for("a step", || (value(&metrics(admin), "sheaf_steps_total") > 0.0).then_some(()));
    let in_progress = json(&sheaf, &["jobs", "show", &job, "--addr", &address, "-o", "json"]);
    let top = json(&sheaf, &["top", "--once", "-o", "json", "--addr", &address]);
    assert_eq!(top["workers"].as_array().unwrap().len(), 2, "{top}");
    assert_eq!(top["jobs"][0]["job"], job.as_str());
    assert!(!top["log"].as_array().unwrap().is_empty(), "{top}");
    let ended = wait_for("the end of the job", || {
        let shown = json(&sheaf, &["jobs", "show", &job, "--addr", &address, "-o", "json"]);
        (shown["state"] != "running" && shown["state"] != "queued").then_some(shown)
    });
    assert_eq!(ended["state"], "succeeded", "{ended}");
    let phases = in_progress["work"].as_array().unwrap();
    assert!(phases.iter().any(|phase| phase["steps"]["count"].as_u64() > Some(0)), "{in_progress}");
    assert_eq!(ended["work"], ended["result"]["work"]);

    check_counters(&ended["result"]["work"], &metrics(admin), &admins.map(|address| metrics(address)));
    check_metrics_are_documented(&metrics(admin), &metrics(admins[0]));

    // A worker that has lost its coordinator is live but not ready, and reports the reason.
    processes.signal("coordinator", Signal::KILL);
    assert_eq!(processes.wait("coordinator"), None);
    for address in admins {
        let (_, why) = wait_for("a worker to notice", || http_get(address, "/readyz").filter(|(status, _)| *status == 503));
        assert!(why.contains("lost its coordinator"), "{why}");
        assert_eq!(http_get(address, "/livez").unwrap().0, 200);
        assert_eq!(value(&metrics(address), "sheaf_connected"), 0.0);
    }
    drop(processes);
    for name in ["coordinator", "worker-1", "worker-2"] {
        check_json_logs(&log(&sheaf, name), name, &job);
    }
}

/// Checks that a draining process is live but not ready, for the given reason.
#[track_caller]
fn assert_draining(address: &str, why: &str) {
    let (_, body) = wait_for("it to drain", || http_get(address, "/readyz").filter(|(status, _)| *status == 503));
    assert!(body.contains(why), "{body}");
    assert_eq!(http_get(address, "/livez").unwrap().0, 200);
}

#[test]
fn draining_processes_are_not_ready() {
    let sheaf = SheafRunner::new(crate::program());
    let mut processes = Processes { sheaf: &sheaf, running: Vec::new() };
    let (address, admins) = start(&mut processes, &["worker-1"]);

    // Suspend the coordinator, so that the worker cannot finish draining immediately.
    processes.signal("coordinator", Signal::STOP);
    processes.signal("worker-1", Signal::TERM);
    assert_draining(&admins[1], "the worker is draining");
    processes.signal("coordinator", Signal::CONT);
    assert_eq!(processes.wait("worker-1"), Some(0));

    // An open health watch keeps the coordinator running while it waits for open calls to finish.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    runtime.block_on(async {
        let target = ConnectionTarget { address, credentials: ClusterCredentials::Secret(ClusterSecret::from_text(SECRET)) };
        let request = HealthCheckRequest { service: "sheaf.v1.WorkerService".to_owned() };
        let mut watch = HealthClient::new(connect(&target).await.unwrap()).watch(request).await.unwrap().into_inner();
        let mut next_status = async || watch.message().await.unwrap().map(|response| response.status);
        assert_eq!(next_status().await, Some(ServingStatus::Serving as i32));
        processes.signal("coordinator", Signal::TERM);
        assert_eq!(next_status().await, Some(ServingStatus::NotServing as i32));
        assert_draining(&admins[0], "the coordinator is stopping");
    });
    assert_eq!(processes.wait("coordinator"), Some(0));
}

/// Checks that the counters of the coordinator and the workers match the job's result.
fn check_counters(work: &Value, coordinator: &str, workers: &[String; 2]) {
    let steps = sum(work, |phase| phase["steps"]["count"].as_f64().unwrap());
    let rows = sum(work, |phase| phase["rows"].as_f64().unwrap());
    let shards = sum(work, |phase| phase["shards"].as_object().unwrap().values().map(|n| n.as_f64().unwrap()).sum());
    let blocks = sum(work, |phase| phase["blocks"].as_object().unwrap().values().map(|n| n.as_f64().unwrap()).sum());
    let bytes = sum(work, |phase| phase["bytes_read"].as_f64().unwrap());
    assert!(steps > 20.0 && rows > 20_000.0 && bytes > 10_000.0, "{work:#}");
    assert_eq!(value(coordinator, "sheaf_steps_total"), steps);
    assert_eq!(value(coordinator, "sheaf_step_seconds_count"), steps);
    assert_eq!(value(coordinator, "sheaf_rows_computed_total"), rows);
    assert_eq!(value(coordinator, "sheaf_shards_computed_total"), shards);
    assert_eq!(value(coordinator, "sheaf_blocks_accepted_total"), blocks);
    assert_eq!(value(coordinator, "sheaf_jobs_ended_total{outcome=\"succeeded\"}"), 1.0);
    assert_eq!(value(coordinator, "sheaf_job_queue_wait_seconds_count"), 1.0);
    assert!(value(coordinator, "sheaf_log_writes_total") > 5.0);
    let worker_total = |series: &str| workers.iter().map(|text| value(text, series)).sum::<f64>();
    // A straggler may finish after its stage has ended. The worker then counts the work, but the job does not.
    match value(coordinator, "sheaf_speculative_leases_total") {
        0.0 => assert_eq!((worker_total("sheaf_rows_total"), worker_total("sheaf_read_bytes_total")), (rows, bytes)),
        _ => assert!(worker_total("sheaf_rows_total") >= rows && worker_total("sheaf_read_bytes_total") >= bytes),
    }
    assert_eq!(worker_total("sheaf_joins_total"), 2.0);
    // Late or duplicate blocks are sent but not accepted.
    assert!(worker_total("sheaf_blocks_pushed_total") >= blocks);
    let train = work.as_array().unwrap().iter().find(|phase| phase["phase"] == "train").unwrap();
    for worker in train["workers"].as_object().unwrap().values() {
        assert!(worker["compute_s"].as_f64().unwrap() > 0.0 && worker["steps"].as_u64().unwrap() > 0, "{train:#}");
    }
    let steps = &train["steps"];
    let parts = ["broadcast_s", "compute_s", "update_s", "overhead_s"].map(|part| steps[part].as_f64().unwrap());
    assert!(parts.iter().sum::<f64>() <= steps["wall_s"].as_f64().unwrap() * 1.01 + 0.001, "{steps:#}");
}

/// Checks that the exported metrics are exactly the documented ones.
fn check_metrics_are_documented(coordinator: &str, worker: &str) {
    let every = documented_names("Every process");
    let expected = |heading: &str| every.union(&documented_names(heading)).cloned().collect::<BTreeSet<_>>();
    let deprecated = documented_names("Deprecated names");
    assert_eq!(&exported_names(coordinator) - &deprecated, expected("Coordinator"));
    assert_eq!(&exported_names(worker) - &deprecated, expected("Worker"));
}

/// Checks that every log line is JSON with the standard keys, that lines about the job have a `job` field, and that
/// none contains the secret.
fn check_json_logs(log: &str, name: &str, job: &str) {
    assert!(!log.contains(SECRET), "the secret is in the log of {name}");
    let lines: Vec<Value> =
        log.lines().map(|line| serde_json::from_str(line).unwrap_or_else(|e| panic!("{name}: {e}: {line}"))).collect();
    for line in &lines {
        for key in ["ts", "level", "target", "message"] {
            assert!(line[key].is_string(), "{name}: no {key} in {line}");
        }
    }
    assert!(lines.iter().any(|line| line["job"] == job), "no line of {name} carries the job:\n{log}");
    let names_it = |line: &&Value| line.to_string().contains(job) && line["job"] != job;
    assert_eq!(lines.iter().find(names_it), None, "a line about the job does not carry it as a field");
    if name != "coordinator" {
        let step_line = lines.iter().find(|line| line["message"] == "step computed").unwrap();
        assert!(step_line["stage"].is_u64() && step_line["step"].is_u64() && step_line["worker"].is_u64(), "{step_line}");
    } else {
        assert!(lines.iter().any(|line| line["phase"] == "train" && line["job"] == job), "{log}");
    }
}
