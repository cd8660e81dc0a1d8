//! Reduce-scatter fault scenarios: a partition owner that is killed in the middle of a step, and a worker that its
//! peers cannot reach.

use std::net::TcpListener;

use super::{ScenarioConfig, ScenarioMeasurements, TrainingWorkload, assert_matches_baseline};
use crate::chaos::InjectedFault;
use crate::cluster::{ClusterOptions, TestCluster, WorkerLaunchOptions};

/// Starts three workers that use reduce-scatter in every step.
fn start_cluster(config: &ScenarioConfig, workload: &TrainingWorkload) -> TestCluster {
    let cluster = TestCluster::start(
        &config.program,
        ClusterOptions::workers(3)
            .with_slow_workers()
            .without_speculation()
            .with_coordinator_arguments(&["--reduce-scatter", "always"]),
    );
    workload.write(cluster.folder());
    cluster
}

/// Starts a fourth worker that advertises a different loopback address from the one it listens on. Returns a listener
/// on the advertised address.
fn start_misadvertised_worker(cluster: &mut TestCluster) -> TcpListener {
    cluster.declare_fault(InjectedFault::NodeLoss);
    let (decoy, port) = loop {
        let decoy = TcpListener::bind("127.0.0.2:0").unwrap();
        let port = decoy.local_addr().unwrap().port();
        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            break (decoy, port);
        }
    };
    let arguments = ["--listen", &format!("127.0.0.1:{port}"), "--advertise", "127.0.0.2"].map(str::to_owned).to_vec();
    cluster.start_worker_with(4, WorkerLaunchOptions { arguments, ..WorkerLaunchOptions::default() });
    cluster.wait_joined(4);
    decoy
}

/// Kills a partition owner with SIGKILL while it is fetching partials. A peer that never responds keeps the step open
/// until then.
pub fn owner_killed(config: &ScenarioConfig) -> ScenarioMeasurements {
    let workload = TrainingWorkload::default();
    let (baseline, mut cluster) = (workload.baseline(config), start_cluster(config, &workload));
    let decoy = start_misadvertised_worker(&mut cluster);
    decoy.set_nonblocking(true).unwrap();
    let job = cluster.submit("job.yaml", &[]);
    let _fetching = cluster.wait_until("an owner to fetch from the fourth worker", |_| decoy.accept().ok());
    cluster.kill_worker(1);
    // The cause is either the lost worker or another owner's failed read, whichever the coordinator learns of first.
    cluster.wait_until("the step to be aborted", |cluster| cluster.log().contains("is computed again").then_some(()));
    cluster.kill_worker(4);
    let status = cluster.wait_end(&job);
    assert_matches_baseline(&cluster, &status, &baseline);
    cluster.finish();
    vec!["an owner was killed in mid-step; the step was repeated, and the model and losses match the baseline".to_owned()]
}

/// The other workers cannot connect to one worker. The coordinator merges the partials instead.
pub fn peer_unreachable(config: &ScenarioConfig) -> ScenarioMeasurements {
    let workload = TrainingWorkload::default();
    let (baseline, mut cluster) = (workload.baseline(config), start_cluster(config, &workload));
    drop(start_misadvertised_worker(&mut cluster));
    let job = cluster.submit("job.yaml", &[]);
    let status = cluster.wait_end(&job);
    assert_matches_baseline(&cluster, &status, &baseline);
    let log = cluster.log();
    assert!(log.contains("the worker at 127.0.0.2:") && log.contains("reduce-scatter failed twice"), "{}", cluster.logs());
    // Each stage detects the fault separately, but only training has enough steps to show the backoff.
    let repeated = log.lines().filter(|line| line.contains("is computed again") && line.contains(r#""phase":"train""#)).count();
    assert!((2..=10).contains(&repeated), "{repeated} steps of training were repeated");
    cluster.finish();
    vec![format!("{repeated} steps were repeated; the model and losses match the baseline")]
}
