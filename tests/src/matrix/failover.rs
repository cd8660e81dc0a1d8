//! Failover scenarios for a group of three coordinators: a leader that is killed or paused, a rolling restart, and a
//! member whose disk is full.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::Value;
use sheaf_errors::DiagnosticCode;

use super::client_load::{ClientLoad, SMALL_JOB};
use super::{ScenarioConfig, ScenarioMeasurements, TrainingWorkload, assert_matches_baseline};
use crate::cluster::{ClusterOptions, DEFAULT_TIMEOUT, GroupNetwork, GroupOptions, TestCluster};
use crate::mock_s3::{MockS3Server, S3Behavior};

/// The time between two kills in the long form of row 2.
const KILL_INTERVAL: Duration = Duration::from_secs(10);

/// The time that 99% of all failovers may take.
const MAX_FAILOVER_TIME: Duration = Duration::from_secs(5);

/// Returns the options of a cluster with three coordinators and two slow workers.
pub(super) fn group_options(network: GroupNetwork) -> ClusterOptions {
    ClusterOptions::workers(2)
        .with_slow_workers()
        .with_group(3, network)
        .with_coordinator_arguments(&["--checkpoint-every", "200ms"])
}

/// Starts a cluster, and clients that keep it busy.
pub(super) fn start_loaded_cluster(
    config: &ScenarioConfig,
    setup: ClusterOptions,
    runs_queries: bool,
) -> (TestCluster, ClientLoad) {
    let workload = config
        .pick(TrainingWorkload::longer(), TrainingWorkload { rows: 40_000, iterations: 120, ..TrainingWorkload::default() });
    let baseline = workload.baseline(config);
    let cluster = TestCluster::start(&config.program, setup);
    workload.write(cluster.folder());
    let load = ClientLoad::start(&cluster, &baseline, runs_queries);
    (cluster, load)
}

/// Row 2: kills the leader with SIGKILL again and again, and restarts it once another member has taken over.
///
/// The failover time runs from the kill until a `sheaf submit` that is started after it has been acknowledged.
pub fn leader_killed_repeatedly(config: &ScenarioConfig) -> ScenarioMeasurements {
    let (mut cluster, load) = start_loaded_cluster(config, group_options(GroupNetwork::Loopback), /* runs_queries */ false);
    let kills = config.long.map_or(3, |long| (long.as_secs_f64() / KILL_INTERVAL.as_secs_f64()).ceil() as u32).max(1);
    let (began, mut failover_times) = (Instant::now(), Vec::new());
    for kill in 1..=kills {
        match config.long {
            Some(_) => std::thread::sleep((KILL_INTERVAL * kill).saturating_sub(began.elapsed())),
            None => load.wait_training(&mut cluster),
        }
        load.assert_running();
        let leader = cluster.wait_leader();
        let killed_at = Instant::now();
        cluster.member(leader).kill();
        load.write();
        failover_times.push(killed_at.elapsed());
        cluster.start_member(leader);
    }
    let seconds = began.elapsed().as_secs_f64();
    cluster.wait_leader();
    let mut measurements = load.finish(&mut cluster);
    failover_times.sort_unstable();
    let [p50, p90, p99, max] = [50, 90, 99, 100].map(|percent| percentile(&failover_times, percent).as_secs_f64());
    measurements.push(format!("{kills} leaders killed in {seconds:.0} s"));
    measurements.push(format!(
        "from the kill to the first acknowledged write: median {p50:.2} s, p90 {p90:.2} s, p99 {p99:.2} s, maximum {max:.2} s"
    ));
    if config.long.is_some() {
        assert!(p99 <= MAX_FAILOVER_TIME.as_secs_f64(), "the failovers are too slow: {measurements:#?}");
    }
    cluster.finish();
    measurements
}

/// Returns a percentile of sorted times, by the nearest-rank method.
fn percentile(sorted: &[Duration], percent: usize) -> Duration {
    sorted[(sorted.len() * percent).div_ceil(100) - 1]
}

/// A pause of the leader in row 6.
struct LeaderPause {
    duration: Duration,
    /// A part of the path of the object that the leader is uploading when it is paused.
    upload: &'static str,
    /// Extends the pause until another leader has finished the job, however slow the machine is.
    outlasts_job: bool,
}

/// Row 6: pauses the leader with SIGSTOP for 10 s and for 3 s.
///
/// The store is a mock S3 server that tells the members apart by their access keys. The leader is paused while it
/// waits for the response to an upload, so that its next step after SIGCONT is to publish a model, or to commit a
/// checkpoint and delete the previous one. A leader that has been replaced must not even attempt a write.
pub fn leader_paused(config: &ScenarioConfig) -> ScenarioMeasurements {
    let workload = TrainingWorkload { wide: true, ..TrainingWorkload::longer() };
    let baseline = workload.baseline(config);
    let store = Arc::new(MockS3Server::start(S3Behavior::Healthy));
    let setup = ClusterOptions::workers(2).with_slow_workers().with_group(3, GroupNetwork::Loopback).with_s3_store(&store);
    let mut cluster = TestCluster::start(&config.program, setup.with_coordinator_arguments(&["--checkpoint-every", "20ms"]));
    workload.write(cluster.folder());
    cluster.write(SMALL_JOB.0, SMALL_JOB.1);
    // Only the first job reserves a version, because the others produce the same model.
    let pauses = [
        LeaderPause { duration: Duration::from_secs(10), upload: "/published.json", outlasts_job: true },
        LeaderPause { duration: Duration::from_secs(3), upload: "/checkpoints/", outlasts_job: false },
        LeaderPause { duration: Duration::from_secs(10), upload: "/checkpoints/", outlasts_job: true },
    ];
    let pauses = &pauses[..config.pick(2, 3)];
    let measurements = pauses.iter().map(|pause| pause_leader(&mut cluster, &store, pause, &baseline)).collect();
    assert_eq!(cluster.list_jobs().len(), 2 * pauses.len(), "each submission should have created one job");
    cluster.finish();
    measurements
}

/// Runs one job, pauses its leader, and returns a line for the report.
fn pause_leader(cluster: &mut TestCluster, store: &MockS3Server, pause: &LeaderPause, baseline: &Value) -> String {
    store.hold_next_upload(pause.upload);
    let job = cluster.submit("job.yaml", &[]);
    cluster.wait_until(&format!("an upload to {}", pause.upload), |_| store.is_holding_upload().then_some(()));
    let is_held_upload = |request: &String| request.contains(&job.id) && request.contains(pause.upload);
    let leader = cluster.member_ids().into_iter().find(|id| store.writes_by(*id).iter().any(is_held_upload));
    let leader = leader.expect("a coordinator should have made the upload");
    let (others, paused_at) = (cluster.other_members(leader), Instant::now());
    cluster.member(leader).signal(Signal::STOP);
    std::thread::sleep(pause.duration);
    // The response now waits in the leader's socket.
    store.release_upload();
    if pause.outlasts_job {
        cluster.wait_leader_among(&others);
        cluster.wait_end(&job);
    }
    let was_replaced = pause.outlasts_job || cluster.leader_known_to(others[0]).is_some_and(|known| known != leader);
    // This client knows only the paused member, which must not answer it from its stale state.
    let address = cluster.member_address(leader);
    let stale_client = cluster.client().start(&["submit", SMALL_JOB.0, "--addr", &address, "--wait", "--quiet"]);
    let (writes_before, seconds) = (store.writes_by(leader).len(), paused_at.elapsed().as_secs_f64());
    cluster.member(leader).signal(Signal::CONT);
    stale_client.wait(DEFAULT_TIMEOUT).expect("the client of the paused member should finish").succeeded();
    cluster.wait_leader();
    let status = cluster.wait_end(&job);
    assert_matches_baseline(cluster, &status, baseline);
    assert_eq!(status["result"]["model"]["version"], 1, "the model was published twice");
    let description = format!("paused for {seconds:.1} s during an upload to {}", pause.upload);
    if !was_replaced {
        return format!("{description}: no other leader had been elected yet; the model matches the baseline");
    }
    let late_writes = store.writes_by(leader).split_off(writes_before);
    assert!(late_writes.is_empty(), "the stale leader, member {leader}, tried to change the store: {late_writes:#?}");
    assert!(status["restarts"].as_u64() > Some(0), "the fault had no effect: no other leader resumed the job");
    format!("{description}: replaced; {writes_before} writes before the pause and none after it; the model matches the baseline")
}

/// Row 11: restarts every coordinator and every worker with SIGTERM, one at a time, while jobs, queries and other
/// requests run.
pub fn rolling_restart(config: &ScenarioConfig) -> ScenarioMeasurements {
    let (mut cluster, load) = start_loaded_cluster(config, group_options(GroupNetwork::Loopback), /* runs_queries */ true);
    let (rounds, began, mut longest_wait) = (config.pick(1, 5), Instant::now(), Duration::ZERO);
    for _ in 0..rounds {
        // Restart the leader first, so that its successor is restarted too.
        let leader = cluster.wait_leader();
        for id in [leader].into_iter().chain(cluster.other_members(leader)) {
            load.wait_training(&mut cluster);
            let signaled_at = Instant::now();
            cluster.member(id).signal(Signal::TERM);
            let status = cluster.member(id).wait(DEFAULT_TIMEOUT);
            assert_eq!(status.code(), Some(0), "member {id} exited with {status}");
            load.write();
            longest_wait = longest_wait.max(signaled_at.elapsed());
            cluster.start_member(id);
            cluster.wait_leader();
        }
        for number in 1..=cluster.worker_count() {
            load.wait_training(&mut cluster);
            let status = cluster.terminate_worker(number);
            assert_eq!(status.code(), Some(0), "worker {number} exited with {status}");
            cluster.start_worker(number);
            cluster.wait_joined(number);
        }
        load.wait_progress(&mut cluster);
    }
    let restarts = rounds * (cluster.member_ids().len() + cluster.worker_count());
    let summary = format!(
        "{restarts} restarts in {:.0} s; at most {:.2} s from SIGTERM of a coordinator to the next acknowledged write",
        began.elapsed().as_secs_f64(),
        longest_wait.as_secs_f64()
    );
    let mut measurements = load.finish(&mut cluster);
    measurements.push(summary);
    cluster.finish();
    measurements
}

/// Row 13 for a group: the disk of the leader is full, and then that of a follower. The member exits with code 70 and
/// a clear message, the others continue, and it rejoins once space is available.
pub fn member_disk_full(config: &ScenarioConfig) -> ScenarioMeasurements {
    let group = GroupOptions { members: 3, network: GroupNetwork::Loopback, disk_bytes: Some(64 << 20) };
    let setup = ClusterOptions { group: Some(group), ..group_options(group.network) };
    let (mut cluster, load) = start_loaded_cluster(config, setup, /* runs_queries */ false);
    cluster.allow_warnings(&[DiagnosticCode::RaftWriteFailed, DiagnosticCode::ServerFailed]);
    let mut measurements = ScenarioMeasurements::new();
    for role in ["leader", "follower"] {
        load.wait_training(&mut cluster);
        let leader = cluster.wait_leader();
        let victim = if role == "leader" { leader } else { cluster.other_members(leader)[0] };
        let (log_length, filled_at) = (cluster.member(victim).read_log().len(), Instant::now());
        cluster.member_disk(victim).fill();
        // The log file may have room for more entries, so keep writing until it must grow.
        let status = cluster.wait_until("the member to notice that its disk is full", |cluster| {
            load.write();
            cluster.member(victim).exit_status()
        });
        let exit_seconds = filled_at.elapsed().as_secs_f64();
        assert_eq!(status.code(), Some(70), "member {victim} exited with {status}");
        let log = cluster.member(victim).read_log().split_off(log_length);
        let message = log.lines().rfind(|line| line.contains("No space left")).expect("the log should name the cause");
        load.wait_progress(&mut cluster);
        cluster.member_disk(victim).free();
        cluster.start_member(victim);
        // Without the third member, no write is acknowledged unless the restarted one has caught up.
        let leader = cluster.wait_leader();
        let third = if leader == victim { cluster.other_members(victim)[0] } else { leader };
        load.wait_training(&mut cluster);
        cluster.member(third).kill();
        load.write();
        cluster.start_member(third);
        measurements.push(format!("the {role} exited with code 70 after {exit_seconds:.1} s, and rejoined: {message}"));
    }
    measurements.extend(load.finish(&mut cluster));
    cluster.finish();
    measurements
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_use_the_nearest_rank() {
        let times: Vec<Duration> = (1..=60).map(Duration::from_secs).collect();
        assert_eq!([50, 90, 99, 100].map(|percent| percentile(&times, percent).as_secs()), [30, 54, 60, 60]);
        assert_eq!(percentile(&times[..1], 50), times[0]);
    }
}
