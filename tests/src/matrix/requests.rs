//! Job submission scenarios: idempotent submission and concurrent jobs.

use std::collections::BTreeSet;
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::time::Instant;

use serde_json::Value;
use sheaf_proto::v1;
use tokio::sync::Barrier;

use super::{ScenarioConfig, ScenarioMeasurements, TrainingWorkload, assert_matches_baseline};
use crate::cluster::{ClusterOptions, FollowedJob, TestCluster};

/// The number of `sheaf submit` processes that run concurrently.
const CONCURRENT_CLIENTS: usize = 8;

/// The number of gRPC calls that share a connection.
const CALLS_PER_CONNECTION: usize = 10;

/// Row 18: submits a job up to 1,000 times with one idempotency key, first through the CLI and then through
/// simultaneous gRPC calls. Each key must create exactly one job.
pub fn repeated_submit(config: &ScenarioConfig) -> ScenarioMeasurements {
    let workload = TrainingWorkload::default();
    let baseline = workload.baseline(config);
    let mut cluster = TestCluster::start(&config.program, ClusterOptions::workers(1));
    workload.write(cluster.folder());
    let submissions = config.pick(24, 1000);
    let began = Instant::now();
    let (mut running, mut started): (Vec<Child>, usize) = (Vec::new(), 0);
    let (mut ids, mut fresh) = (BTreeSet::new(), 0);
    while started < submissions || !running.is_empty() {
        while running.len() < CONCURRENT_CLIENTS && started < submissions {
            let mut command = cluster.command(&["submit", "job.yaml", "--key", "one", "--quiet", "-o", "json"]);
            running.push(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap());
            started += 1;
        }
        let output = running.remove(0).wait_with_output().unwrap();
        assert!(output.status.success(), "a submit failed: {}", String::from_utf8_lossy(&output.stderr));
        let accepted: Value = serde_json::from_slice(&output.stdout).unwrap();
        ids.insert(accepted["job"].as_str().unwrap().to_owned());
        fresh += usize::from(accepted["fresh"] == true);
    }
    let took = began.elapsed().as_secs_f64();
    assert_eq!((ids.len(), fresh), (1, 1), "one key should create exactly one job: {ids:?}");
    assert_eq!(cluster.list_jobs().len(), 1);
    let (calls, began) = (config.pick(100, 1000), Instant::now());
    let responses = submit_concurrently(&cluster, "two", calls);
    let concurrent_seconds = began.elapsed().as_secs_f64();
    let second_ids: BTreeSet<&str> = responses.iter().map(|(id, _)| id.as_str()).collect();
    let fresh = responses.iter().filter(|(_, fresh)| *fresh).count();
    assert_eq!(
        (responses.len(), second_ids.len(), fresh),
        (calls, 1, 1),
        "one key should create exactly one job: {second_ids:?}"
    );
    assert_eq!(cluster.list_jobs().len(), 2);
    for id in ids.iter().map(String::as_str).chain(second_ids) {
        let job = cluster.follow(id);
        let status = cluster.wait_end(&job);
        assert_matches_baseline(&cluster, &status, &baseline);
    }
    cluster.finish();
    let connections = calls.div_ceil(CALLS_PER_CONNECTION);
    vec![
        format!("{submissions} submissions with one key from {CONCURRENT_CLIENTS} concurrent processes in {took:.1} s: one job"),
        format!(
            "{calls} simultaneous submissions with another key over {connections} connections in {concurrent_seconds:.2} \
             s: one job"
        ),
    ]
}

/// Makes `calls` simultaneous `SubmitJob` calls with one idempotency key. Returns the job ID from each response, and
/// whether that call created the job.
fn submit_concurrently(cluster: &TestCluster, key: &str, calls: usize) -> Vec<(String, bool)> {
    let (client_config, job_request) = (cluster.client_config(), cluster.job_request("job.yaml"));
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async {
        let mut clients = Vec::new();
        for _ in 0..calls.div_ceil(CALLS_PER_CONNECTION) {
            clients.push(sheaf_client::connect::connect(&client_config).await.unwrap());
        }
        let barrier = Arc::new(Barrier::new(calls));
        let call = |index: usize| {
            let (mut client, barrier) = (clients[index / CALLS_PER_CONNECTION].clone(), Arc::clone(&barrier));
            let request = v1::SubmitJobRequest { idempotency_key: key.into(), order: job_request.clone(), ..Default::default() };
            tokio::spawn(async move {
                barrier.wait().await;
                let accepted = client.submit_job(request).await.unwrap().into_inner();
                (accepted.job, accepted.fresh)
            })
        };
        let calls: Vec<_> = (0..calls).map(call).collect();
        let mut responses = Vec::new();
        for call in calls {
            responses.push(call.await.unwrap());
        }
        responses
    })
}

/// Runs six jobs from two namespaces on two workers, two jobs at a time. Checks fair sharing between the namespaces,
/// the reasons that queued jobs report, and the models.
pub fn many_jobs(config: &ScenarioConfig) -> ScenarioMeasurements {
    let workload = config
        .pick(TrainingWorkload::default(), TrainingWorkload { rows: 20_000, iterations: 2000, ..TrainingWorkload::default() });
    let baseline = workload.baseline(config);
    // Start without workers, so that the first two jobs occupy both slots until all jobs have been submitted and
    // listed.
    let setup = ClusterOptions::workers(0).with_coordinator_arguments(&["--running-jobs", "2"]);
    let mut cluster = TestCluster::start(&config.program, setup);
    workload.write(cluster.folder());
    // Submit four `red` jobs before two `blue` ones. With first-in, first-out scheduling, `blue` would wait for all
    // four.
    let namespaces = ["red", "red", "red", "red", "blue", "blue"];
    let jobs: Vec<(&str, FollowedJob)> =
        namespaces.iter().map(|name| (*name, cluster.submit("job.yaml", &["--namespace", name, "--quiet"]))).collect();
    let listed = cluster.list_jobs();
    let queued: Vec<&Value> = listed.iter().filter(|job| job["state"] == "queued").collect();
    assert_eq!(queued.len(), 4, "two of the six jobs should be running: {listed:#?}");
    let reasons: BTreeSet<String> = queued.iter().map(|job| job["waiting"].as_str().unwrap_or_default().to_owned()).collect();
    assert!(reasons.iter().all(|why| !why.is_empty()), "a queued job does not report why it is waiting: {queued:#?}");
    (1..=2).for_each(|number| cluster.start_worker(number));
    let mut starts = Vec::new();
    for (namespace, job) in &jobs {
        let status = cluster.wait_end(job);
        assert_matches_baseline(&cluster, &status, &baseline);
        starts.push((status["started_ms"].as_u64().unwrap_or(u64::MAX), *namespace));
    }
    starts.sort_unstable();
    let order: Vec<&str> = starts.iter().map(|(_, namespace)| *namespace).collect();
    assert!(order[..4].contains(&"blue"), "none of the first four jobs belongs to the second namespace: {order:?}");
    cluster.finish();
    vec![
        format!("started in this order: {}", order.join(", ")),
        format!("reasons: {}", reasons.into_iter().collect::<Vec<_>>().join("; ")),
    ]
}
