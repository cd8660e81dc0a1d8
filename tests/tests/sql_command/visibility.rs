//! Query visibility: running queries appear in `jobs`, `top` and `/metrics`, and another user can cancel them.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::Stdio;

use serde_json::{Value, json};
use sheaf_tests::process::wait_for_output;
use sheaf_tests::{ClusterOptions, TestCluster, write_parts};

use super::assert_exit;

/// A query over billions of rows, which runs until it is canceled.
const ENDLESS: &str = "SELECT a.id, max(a.label) AS label, max(a.amount + b.amount * c.amount) AS x \
     FROM t a JOIN t b ON a.label = b.label JOIN t c ON b.label = c.label GROUP BY a.id";

const QUICK: &str = "SELECT a.id, a.label, b.id % 7 AS x FROM t a JOIN t b ON a.id = b.id WHERE a.id < 500";

#[test]
fn queries_are_listed_counted_and_canceled() {
    let setup = ClusterOptions::workers(0).with_coordinator_arguments(&["--admin", "127.0.0.1:0"]);
    let mut cluster = TestCluster::start(Path::new(crate::program()), setup);
    write_parts(&cluster.folder().join("data/parts"), 5, 3000);
    check_query_waits_runs_and_is_canceled(&mut cluster);
    check_running_job_shows_its_stages(&mut cluster);
    check_finished_stages_are_shown(&mut cluster);
    assert_exit(&cluster.run(&["sql", "SELECT nothing"]), 2, "nothing");
    assert_exit(&cluster.run(&["jobs", "cancel", "QUUU"]), sheaf_errors::ExitReason::NotFound as i32, "query QUUU not found");
    for (outcome, count) in [("succeeded", 3.0), ("failed", 1.0), ("cancelled", 2.0)] {
        wait_metric(&mut cluster, &format!("sheaf_queries_ended_total{{outcome=\"{outcome}\"}}"), |n| n == count);
    }
    wait_metric(&mut cluster, "sheaf_query_rows_total{kind=\"prepare\"}", |n| n > 0.0);
    wait_metric(&mut cluster, "sheaf_work_waiting", |n| n == 0.0);
    cluster.finish();
}

fn check_query_waits_runs_and_is_canceled(cluster: &mut TestCluster) {
    let mut command = cluster.command(&["sql", ENDLESS, "--table", "t=data/parts/", "--target-partitions", "4"]);
    let client = command.env("USER", "ada").stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    wait_metric(cluster, "sheaf_work_waiting", |n| n == 1.0);
    wait_metric(cluster, "sheaf_queries_running{kind=\"question\"}", |n| n == 1.0);
    let query = &run_json(cluster, &["jobs", "list", "--questions"])[0];
    assert_eq!([&query["user"], &query["sql"], &query["waiting"]], ["ada", ENDLESS, "waiting for a worker"]);
    assert_eq!(run_json(cluster, &["jobs", "list"]), json!([]));
    let id = query["question"].as_str().unwrap();

    cluster.start_worker(1);
    wait_text(cluster, &["top", "--once"], &[id, "local (ada)", "busy", "group by id"]);
    wait_text(cluster, &["jobs", "list"], &[id, "running"]);
    wait_text(cluster, &["jobs", "show", id], &["local (ada) from 127.0.0.1", "Query stages"]);
    wait_metric(cluster, "sheaf_work_waiting", |n| n >= 1.0);

    let cancelled = run_json(cluster, &["jobs", "cancel", &id[..5], "--wait"]);
    assert_eq!(
        cancelled,
        json!({"job": id, "was": "running", "previous_state": "running", "state": "cancelled", "cancelling": true})
    );
    assert_exit(&wait_for_output(client), 6, &format!("query {id} was cancelled"));
    assert_eq!(run_json(cluster, &["jobs", "show", id])["state"], "cancelled");
    wait_text(cluster, &["top", "--once"], &["idle", "no jobs"]);
}

fn check_running_job_shows_its_stages(cluster: &mut TestCluster) {
    write_job(cluster, ENDLESS);
    let job = cluster.submit("job.yaml", &[]);
    wait_text(cluster, &["top", "--once"], &["prepare query of seen", "busy", "write shards"]);
    wait_text(cluster, &["jobs", "show", &job.id], &["prepare: stage ", "Query stages"]);
    assert!(cluster.show_job(&job)["stages"].to_string().contains("join on label = label"));
    cluster.run(&["jobs", "cancel", &job.id, "--wait"]).succeeded();
}

fn check_finished_stages_are_shown(cluster: &mut TestCluster) {
    let rows = cluster.run(&["sql", QUICK, "--table", "t=data/parts/", "-o", "json"]).succeeded().stdout.lines().count();
    write_job(cluster, QUICK);
    let job = cluster.submit("job.yaml", &[]);
    cluster.wait_model(&job);
    let query = run_json(cluster, &["jobs", "list", "--questions", "--state", "succeeded"])[0].clone();
    for shown in [query, cluster.show_job(&job)] {
        let last = shown["stages"].as_array().unwrap().last().unwrap();
        assert!(last["rows"] == rows && last["state"] == "done" && last["task_rows"]["max"].as_u64() > Some(0), "{last}");
    }
    wait_text(cluster, &["jobs", "logs", &job.id], &["query stage 1 done", "write shards", "min/median/max"]);
    // A small query without joins runs as one task.
    write_job(cluster, "SELECT id, label, max(id % 7) AS x FROM t WHERE id < 500 GROUP BY id, label");
    let job = cluster.submit("job.yaml", &[]);
    cluster.wait_model(&job);
    assert_eq!(cluster.show_job(&job)["stages"].as_array().unwrap().len(), 1);
    wait_text(cluster, &["jobs", "logs", &job.id], &[&format!("write shards): 1 of 1 tasks, {rows} rows")]);
}

fn write_job(cluster: &TestCluster, prepare: &str) {
    let rest = "columns: {target: label, key: id}\ntrain: {algorithm: logistic_regression, l2: 0.01}";
    cluster.write("job.yaml", &format!("version: 1\nname: seen\ntables: {{t: data/parts/}}\nprepare: {prepare}\n{rest}\n"));
}

fn run_json(cluster: &TestCluster, arguments: &[&str]) -> Value {
    cluster.run(&[arguments, &["-o", "json"]].concat()).succeeded().json()
}

/// Waits until a command's output contains all of `parts`.
fn wait_text(cluster: &mut TestCluster, arguments: &[&str], parts: &[&str]) {
    let text = cluster.wait_until(&format!("{arguments:?} to print {parts:?}"), |cluster| {
        Some(cluster.run(arguments).succeeded().stdout).filter(|text| parts.iter().all(|part| text.contains(part)))
    });
    // The test harness shows this output if a later check fails.
    println!("{text}");
}

fn wait_metric(cluster: &mut TestCluster, series: &str, is_expected: impl Fn(f64) -> bool) {
    cluster.wait_until(series, |cluster| {
        let opened: Value = serde_json::from_str(cluster.log().lines().find(|line| line.contains("admin port open"))?).ok()?;
        let address = opened["address"].as_str()?;
        let (mut stream, mut page) = (TcpStream::connect(address).unwrap(), String::new());
        write!(stream, "GET /metrics HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n").unwrap();
        stream.read_to_string(&mut page).unwrap();
        let value = page.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')).unwrap();
        is_expected(value.parse().unwrap()).then_some(())
    });
}
