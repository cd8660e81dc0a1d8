//! Outages: jobs wait for the store, a leader that is cut off resigns, and queries survive or give up on bad workers.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use sheaf_errors::DiagnosticCode;
use sheaf_tests::chaos::HUB_HOST;
use sheaf_tests::process::wait_for_output;
use sheaf_tests::{
    ClusterOptions, FollowedJob, GroupNetwork, MockS3Server, S3Behavior, TestCluster, WorkerLaunchOptions, write_parts,
};

const JOB: &str = "version: 1
name: outage
tables: {rows: data/}
columns: {target: label, key: id}
features: [{impute: {columns: [amount], strategy: mean}}, {keep: [amount]}]
write: {prepared: 's3://lake/out', mode: append}
train: {algorithm: logistic_regression}
";

/// Starts a cluster whose store is a bucket, and which retries a request for `retry_seconds`.
fn start_on_s3(options: ClusterOptions, retry_seconds: Option<u32>) -> (TestCluster, Arc<MockS3Server>) {
    let server = Arc::new(MockS3Server::start(S3Behavior::Healthy));
    let options = ClusterOptions { store_retry_seconds: retry_seconds, ..options.with_s3_store(&server) };
    let cluster = TestCluster::start(Path::new(crate::program()), options);
    write_parts(&cluster.folder().join("data"), 5, 300);
    cluster.write("job.yaml", JOB);
    (cluster, server)
}

fn has_line(job: &FollowedJob, text: &str) -> bool {
    job.lines().iter().any(|line| line.text.contains(text))
}

/// Interrupts a training job, and two that have not begun, with an outage that lasts at least `duration`.
fn outlast_outage(retry_seconds: Option<u32>, duration: Duration) {
    let arguments = ["--admin", "127.0.0.1:0", "--admin-file", "admin", "--running-jobs", "2"];
    let (mut cluster, server) = start_on_s3(ClusterOptions::workers(1).with_coordinator_arguments(&arguments), retry_seconds);
    let admin = std::fs::read_to_string(cluster.folder().join("admin")).unwrap();
    let check_store = |cluster: &TestCluster| cluster.run(&["health", "--admin", admin.trim(), "--store"]);
    cluster.hold_training_at(2);
    let jobs = [(); 3].map(|()| cluster.submit("job.yaml", &[]));
    let cancelled = cluster.submit("job.yaml", &[]);
    cluster.wait_held(&jobs[0]);
    server.begin_outage(None);
    cluster.release_hold();
    cluster
        .wait_until("the health check to fail", |cluster| check_store(cluster).stderr.contains("does not answer").then_some(()));
    for job in &jobs {
        let waiting = cluster.show_job(job)["waiting"].take();
        assert!(waiting.as_str().unwrap().contains("waits for the store"), "{waiting}");
    }
    cluster.run(&["jobs", "cancel", &cancelled.id]).succeeded();
    std::thread::sleep(duration);
    server.end_outage();
    let models = jobs.each_ref().map(|job| cluster.wait_model(job));
    assert!(models.iter().all(|model| *model == models[0]), "{models:?}");
    assert!(
        has_line(&jobs[0], "waits for the store") && has_line(&jobs[0], "the store was unavailable; resuming"),
        "{:?}",
        jobs[0].lines()
    );
    assert_eq!(cluster.wait_end(&cancelled)["state"], "cancelled");
    let count = |table: &str| cluster.run(&["sql", "SELECT count(*) FROM t", "--table", table, "-o", "csv"]).succeeded().stdout;
    let rows = |table| count(table).lines().last().unwrap().parse::<u64>().unwrap();
    assert_eq!(rows("t=s3://lake/out/"), 3 * rows("t=data/"));
    cluster.wait_until("the health check to pass", |cluster| (check_store(cluster).code == 0).then_some(()));
    cluster.finish();
}

#[test]
fn acknowledged_jobs_outlast_an_outage_that_exceeds_the_retries() {
    outlast_outage(Some(0), Duration::from_secs(5));
}

#[test]
#[ignore = "full tier"]
fn acknowledged_jobs_outlast_an_outage_of_three_minutes() {
    outlast_outage(None, Duration::from_secs(180));
}

#[test]
fn a_leader_without_the_store_resigns_and_an_operator_can_move_the_leadership_back() {
    let (mut cluster, server) = start_on_s3(ClusterOptions::workers(1).with_group(3, GroupNetwork::Loopback), Some(0));
    cluster.allow_warnings(&[DiagnosticCode::LeaderResigned]);
    let leader = cluster.wait_leader();
    cluster.hold_training_at(2);
    let job = cluster.submit("job.yaml", &[]);
    cluster.wait_held(&job);
    server.begin_outage(Some(leader));
    cluster.release_hold();
    cluster.wait_model(&job);
    assert_ne!(cluster.wait_leader(), leader);
    server.end_outage();
    assert_eq!(
        cluster.run(&["cluster", "members", "transfer", &leader.to_string(), "-o", "json"]).succeeded().json()["id"],
        leader
    );
    assert_eq!(cluster.wait_leader(), leader);
    assert!(cluster.run(&["cluster", "members", "transfer", "9"]).stderr.contains("node 9 is not a reachable voter"));
    cluster.finish();
}

#[test]
#[ignore = "full tier"]
fn a_leader_that_no_worker_reaches_resigns() {
    let options = ClusterOptions::workers(1).with_group(3, GroupNetwork::SeparateHosts);
    let mut cluster = TestCluster::start(Path::new(crate::program()), options);
    write_parts(&cluster.folder().join("data"), 5, 300);
    cluster.write("job.yaml", &JOB.replace("write: {prepared: 's3://lake/out', mode: append}\n", ""));
    cluster.allow_warnings(&[DiagnosticCode::LeaderResigned]);
    let leader = cluster.wait_leader();
    cluster.network().partition(leader, &[HUB_HOST]);
    cluster.wait_until("the leader to resign", |cluster| {
        cluster.member(leader).read_log().contains("because it cannot reach any worker").then_some(())
    });
    assert_ne!(cluster.wait_leader_among(&cluster.other_members(leader)), leader);
    let job = cluster.submit("job.yaml", &[]);
    cluster.wait_model(&job);
    cluster.network().heal();
    cluster.finish();
}

#[test]
fn the_tasks_of_a_worker_without_the_store_are_also_run_by_another() {
    let (mut cluster, server) = start_on_s3(ClusterOptions::workers(0), Some(3600));
    std::fs::create_dir(server.object_path("t")).unwrap();
    for part in 0..4 {
        std::fs::write(server.object_path(&format!("t/{part}.csv")), format!("k,x\n{},{part}\n", part % 2)).unwrap();
    }
    server.begin_outage(Some(5));
    cluster.start_worker_with(1, WorkerLaunchOptions { s3_user: Some(5), ..WorkerLaunchOptions::default() });
    cluster.wait_joined(1);
    let sql = "SELECT k, count(*) AS n, sum(x) AS total FROM t GROUP BY k ORDER BY k";
    let mut query = cluster.command(&["sql", sql, "--table", "t=s3://lake/t/", "--target-partitions", "4", "-o", "csv"]);
    let query = query.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    cluster.wait_until("the first worker to get a task", |cluster| {
        cluster.worker(1).read_log().contains("query task started").then_some(())
    });
    cluster.start_worker(2);
    assert_eq!(wait_for_output(query).succeeded().stdout, "k,n,total\n0,2,2\n1,2,4\n");
    cluster.finish();
}

#[test]
fn a_query_task_that_keeps_losing_its_worker_fails_and_is_named() {
    // The task waits for the store until its worker is killed.
    let (mut cluster, server) = start_on_s3(ClusterOptions::workers(0), Some(3600));
    cluster.write("job.yaml", "version: 1\nname: lost\ntables: {t: data/}\nprepare: SELECT city, count(*) AS n FROM t GROUP BY city\nchecks: [{not_null: n}]\n");
    server.begin_outage(Some(5));
    let job = cluster.submit("job.yaml", &[]);
    for number in 1..=4 {
        cluster.start_worker_with(number, WorkerLaunchOptions { s3_user: Some(5), ..WorkerLaunchOptions::default() });
        cluster.wait_until("a task to start", |cluster| {
            cluster.worker(number).read_log().contains("query task started").then_some(())
        });
        cluster.kill_worker(number);
    }
    let error = cluster.wait_end(&job)["error"].to_string();
    assert!(error.contains("task 0 of stage 1 was running on each of 4 workers"), "{error}");
    assert!(has_line(&job, "task 0 was lost with worker") && has_line(&job, "(attempt 4 of 4)"), "{:?}", job.lines());
    cluster.finish();
}
