//! Network fault scenarios between a worker and the coordinator: latency, packet loss, disconnects and one-way
//! partitions.

use std::time::{Duration, Instant};

use super::{ScenarioConfig, ScenarioMeasurements, TrainingWorkload, assert_matches_baseline, shards_per_worker};
use crate::chaos::{FaultProxy, InjectedFault, NetworkConditions};
use crate::cluster::{ClusterOptions, DEFAULT_TIMEOUT, FollowedJob, TestCluster, WorkerLaunchOptions};
use crate::evidence;

/// The number of steps after a partition at which the job is held, so that it outlasts the partition.
const STEPS_PER_PARTITION: u64 = 15;

/// Starts a cluster with one directly connected worker, and adds `proxies` workers that each connect through their own
/// proxy.
fn start_cluster(
    config: &ScenarioConfig,
    workload: &TrainingWorkload,
    setup: ClusterOptions,
    proxies: usize,
) -> (TestCluster, Vec<FaultProxy>) {
    let mut cluster = TestCluster::start(&config.program, setup);
    cluster.declare_fault(InjectedFault::NodeLoss);
    workload.write(cluster.folder());
    let proxies: Vec<FaultProxy> = (0..proxies).map(|_| FaultProxy::new(cluster.address())).collect();
    for (number, proxy) in (2..).zip(&proxies) {
        cluster.start_worker_with(
            number,
            WorkerLaunchOptions { join_address: Some(proxy.address), ..WorkerLaunchOptions::default() },
        );
        cluster.wait_joined(number);
    }
    (cluster, proxies)
}

/// Row 9: 50 ± 25 ms of latency, with 5% and 20% packet loss.
///
/// Speculative execution is off, because the coordinator would otherwise soon assign almost nothing to the slow worker.
pub fn latency_and_packet_loss(config: &ScenarioConfig) -> ScenarioMeasurements {
    let workload = config.pick(TrainingWorkload::default(), TrainingWorkload::longer());
    let baseline = workload.baseline(config);
    let (mut cluster, proxies) =
        start_cluster(config, &workload, ClusterOptions::workers(1).with_slow_workers().without_speculation(), 1);
    let worker_id = cluster.wait_joined(2);
    let mut measurements = ScenarioMeasurements::new();
    for loss in config.pick(&[0.2][..], &[0.05, 0.2][..]) {
        let (delay, jitter) = (Duration::from_millis(25), Duration::from_millis(50));
        proxies[0].set_conditions(NetworkConditions { delay, jitter, loss: *loss, ..NetworkConditions::default() });
        let (lost_before, _) = proxies[0].loss_counts();
        let began = Instant::now();
        let job = cluster.submit("job.yaml", &[]);
        let status = cluster.wait_end(&job);
        assert_matches_baseline(&cluster, &status, &baseline);
        let lost = proxies[0].loss_counts().0 - lost_before;
        let shards = shards_per_worker(&status["result"]);
        let total: u64 = shards.values().sum();
        // The worker gets a higher ID if it has to reconnect.
        let proxied: u64 = shards.iter().filter(|(worker, _)| **worker >= worker_id).map(|(_, n)| n).sum();
        assert!(lost > 0, "the fault had no effect: no packets were lost");
        assert!(
            proxied * 4 >= total && proxied < total,
            "both workers should contribute, but the proxied one computed {proxied} of {total} shards"
        );
        measurements.push(format!(
            "{:.0}% loss: {lost} losses, {:.1} s, {proxied} of {total} shards from the proxied worker",
            loss * 100.0,
            began.elapsed().as_secs_f64()
        ));
    }
    cluster.finish();
    measurements
}

/// Row 8: disconnects and one-way partitions.
///
/// One worker's connection is cut. Then its upstream direction and another worker's downstream direction are blocked at
/// the same time. All faults are healed afterwards.
pub fn disconnect_and_one_way_partition(config: &ScenarioConfig) -> ScenarioMeasurements {
    let workload = config.pick(TrainingWorkload::longer(), TrainingWorkload { iterations: 400, ..TrainingWorkload::default() });
    let baseline = workload.baseline(config);
    let (mut cluster, proxies) = start_cluster(config, &workload, ClusterOptions::workers(1).with_slow_workers(), 2);
    let job = cluster.submit_and_train(2, STEPS_PER_PARTITION);
    let mut measurements = ScenarioMeasurements::new();
    let cut = [NetworkFault { description: "cut", worker: 2, proxy: &proxies[0], network: None }];
    measurements.extend(inject_and_heal(&mut cluster, &job, &cut));
    let partition = |number: usize, what, network| NetworkFault {
        description: what,
        worker: number,
        proxy: &proxies[number - 2],
        network: Some(network),
    };
    let up = NetworkConditions { block_upstream: true, ..NetworkConditions::default() };
    let down = NetworkConditions { block_downstream: true, ..NetworkConditions::default() };
    measurements.extend(inject_and_heal(
        &mut cluster,
        &job,
        &[partition(2, "upstream blocked", up), partition(3, "downstream blocked", down)],
    ));
    cluster.release_hold();
    let status = cluster.wait_end_with_timeout(&job, 5 * DEFAULT_TIMEOUT);
    assert_matches_baseline(&cluster, &status, &baseline);
    cluster.finish();
    measurements
}

/// A fault in the network of one worker.
struct NetworkFault<'a> {
    description: &'a str,
    worker: usize,
    proxy: &'a FaultProxy,
    /// The conditions to apply, or `None` to cut the connection.
    network: Option<NetworkConditions>,
}

/// Injects the faults together, and waits until training continues and the coordinator has dropped the affected
/// workers. Then heals the network and waits for the workers to rejoin.
fn inject_and_heal(cluster: &mut TestCluster, job: &FollowedJob, faults: &[NetworkFault<'_>]) -> ScenarioMeasurements {
    let pids: Vec<u32> = faults.iter().map(|fault| cluster.worker(fault.worker).pid()).collect();
    let ids_before: Vec<Vec<u64>> = pids.iter().map(|pid| evidence::worker_ids_of_process(&cluster.log(), *pid)).collect();
    let (began, start_step) = (Instant::now(), job.step());
    for fault in faults {
        match fault.network {
            None => fault.proxy.cut_connections(),
            Some(network) => fault.proxy.set_conditions(network),
        }
    }
    cluster.hold_training_at(start_step + STEPS_PER_PARTITION);
    cluster.wait_until("training to continue", |_| (job.step() >= start_step + 3).then_some(()));
    let gap = began.elapsed();
    for numbers in &ids_before {
        let number = *numbers.last().expect("the worker has joined");
        cluster.wait_until(&format!("the loss of worker {number}"), |cluster| {
            evidence::is_worker_lost(&cluster.log(), number).then_some(())
        });
    }
    faults.iter().for_each(|fault| fault.proxy.set_conditions(NetworkConditions::default()));
    assert!(job.end_message().is_none(), "the job ended before the network healed");
    let mut measurements = ScenarioMeasurements::new();
    for (fault, (pid, ids_before)) in faults.iter().zip(pids.iter().zip(&ids_before)) {
        cluster.wait_until("the worker to rejoin", |cluster| {
            (evidence::worker_ids_of_process(&cluster.log(), *pid).len() > ids_before.len()).then_some(())
        });
        let rejoin_time = began.elapsed();
        measurements.push(format!(
            "{}: three more steps after {:.2} s, rejoined after {:.2} s",
            fault.description,
            gap.as_secs_f64(),
            rejoin_time.as_secs_f64()
        ));
    }
    measurements
}
