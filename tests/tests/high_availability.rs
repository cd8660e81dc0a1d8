//! High availability: replicated coordinators with real processes.
//!
//! These tests cover forming a group, failover, membership changes, backups and version checks. The fault matrix in
//! `faults.rs` has the longer scenarios, such as repeated kills and network partitions.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::path::Path;
use std::sync::Arc;

use serde_json::Value;
use sheaf_cluster_runtime::auth::PeerRole;
use sheaf_cluster_runtime::compatibility::BuildVersions;
use sheaf_cluster_runtime::connect::{ClusterCredentials, ConnectionTarget, connect};
use sheaf_data_storage::timestamp::{format_rfc3339, now_ns};
use sheaf_errors::DiagnosticCode;
use sheaf_proto::v1::join_cluster_request::Report;
use sheaf_proto::v1::worker_service_client::WorkerServiceClient;
use sheaf_proto::v1::{Hello, JoinClusterRequest};
use sheaf_tests::chaos::files::{copy_directory, list_files};
use sheaf_tests::cluster::MemberLaunchOptions;
use sheaf_tests::matrix::{SMALL_JOB, ScenarioConfig, TrainingWorkload, assert_matches_baseline};
use sheaf_tests::{
    ClusterOptions, FollowedJob, GroupNetwork, MockS3Server, S3Behavior, TestCluster, WorkerLaunchOptions, write_parts,
};

/// The text with which a member is rejected for having another store.
const STORE_MISMATCH: &str = "do not see the same store";

/// Returns the options of three coordinators that write frequent checkpoints. No worker is started with them.
fn group_options(network: GroupNetwork) -> ClusterOptions {
    let arguments = ["--checkpoint-every", "1ms", "--poll-every", "100ms"];
    ClusterOptions::workers(0).with_slow_workers().with_group(3, network).with_coordinator_arguments(&arguments)
}

/// Starts a group with a training job in `job.yaml` whose prepared rows are written to the store. Also returns the
/// job's result without faults.
fn start_training_group() -> (TestCluster, Value) {
    let workload = TrainingWorkload { iterations: 20, ..TrainingWorkload::materialized() };
    let baseline = workload.baseline(&ScenarioConfig::short(crate::program()));
    let cluster = TestCluster::start(Path::new(crate::program()), group_options(GroupNetwork::Loopback));
    workload.write(cluster.folder());
    (cluster, baseline)
}

/// Creates a group for small jobs, and starts none of its members.
fn prepare_small_group(options: ClusterOptions) -> TestCluster {
    let cluster = TestCluster::prepare(Path::new(crate::program()), options);
    write_parts(&cluster.folder().join("data"), 5, 300);
    cluster.write(SMALL_JOB.0, SMALL_JOB.1);
    cluster
}

/// Submits the job, lets it train for a few steps, and suspends the only worker, so that the job stays in its training.
fn submit_and_suspend(cluster: &mut TestCluster, arguments: &[&str]) -> FollowedJob {
    cluster.hold_training_at(5);
    let job = cluster.submit("job.yaml", arguments);
    cluster.wait_held(&job);
    cluster.stop_worker(1);
    cluster.release_hold();
    assert_eq!(cluster.show_job(&job)["phase"], "train", "training finished before the worker was suspended");
    job
}

#[track_caller]
fn run_json(cluster: &TestCluster, arguments: &[&str]) -> Value {
    cluster.run(&[arguments, &["-o", "json"]].concat()).succeeded().json()
}

/// Runs a small job to its end. If the key was used before, no job is created.
#[track_caller]
fn run_small_job(cluster: &TestCluster, key: &str) {
    cluster.run(&["submit", SMALL_JOB.0, "--key", key, "--wait", "--quiet"]).succeeded();
}

/// Returns the ID, the state and the end time of every job.
fn list_outcomes(cluster: &TestCluster) -> Vec<[Value; 3]> {
    cluster.list_jobs().iter().map(|job| ["job", "state", "ended_ms"].map(|key| job[key].clone())).collect()
}

/// Returns one field of each object in a JSON array.
fn field_values<'a>(array: &'a Value, key: &str) -> Vec<&'a Value> {
    array.as_array().unwrap_or_else(|| panic!("not an array: {array}")).iter().map(|object| &object[key]).collect()
}

/// Waits until the leader lists exactly these voters, with their addresses, and returns its view of the group.
#[track_caller]
fn wait_members(cluster: &mut TestCluster, ids: &[u64]) -> Value {
    cluster.wait_leader_among(ids);
    let view = cluster.wait_until("the leader to list the members", |cluster| {
        Some(run_json(cluster, &["cluster", "members", "list"])).filter(|view| view["leader"] == view["answered_by"])
    });
    let role = |id: u64| if view["leader"] == id { "leader" } else { "follower" };
    assert_eq!(field_values(&view["members"], "id"), ids, "{view:#}");
    assert_eq!(field_values(&view["members"], "role"), ids.iter().map(|id| role(*id)).collect::<Vec<_>>(), "{view:#}");
    let addresses: Vec<String> = ids.iter().map(|id| cluster.member_address(*id)).collect();
    assert_eq!(field_values(&view["members"], "address"), addresses.iter().map(String::as_str).collect::<Vec<_>>(), "{view:#}");
    view
}

/// Adds a daily trigger that has been due twice and is not due again soon. Returns the two times.
fn add_overdue_trigger(cluster: &TestCluster) -> [i64; 2] {
    const HOUR_MS: i64 = 3_600_000;
    let hour = now_ns() / 1_000_000 / HOUR_MS - 1;
    let times = [hour - 24, hour].map(|hour| hour * HOUR_MS);
    let (schedule, start) = (format!("0 {} * * *", hour % 24), format_rfc3339(times[0] * 1_000_000));
    cluster.write(SMALL_JOB.0, SMALL_JOB.1);
    cluster.run(&["triggers", "add", "daily", SMALL_JOB.0, "--cron", &schedule, "--from", &start]).succeeded();
    times
}

/// Waits until `count` firings of the daily trigger are in a state, and returns all of its firings.
#[track_caller]
fn wait_firings(cluster: &mut TestCluster, state: &str, count: usize) -> Value {
    cluster.wait_until(&format!("{count} firings in the state {state}"), |cluster| {
        let firings = run_json(cluster, &["triggers", "show", "daily"])["firings"].take();
        (field_values(&firings, "state").into_iter().filter(|found| **found == state).count() >= count).then_some(firings)
    })
}

#[test]
fn a_new_leader_resumes_training_and_fires_each_trigger_once() {
    let (mut cluster, baseline) = start_training_group();
    let before = wait_members(&mut cluster, &[1, 2, 3]);

    // The worker and the client know only a follower, which redirects them.
    let follower = cluster.member_address(cluster.other_members(before["leader"].as_u64().unwrap())[0]);
    cluster.start_worker_with(1, WorkerLaunchOptions { join_address: follower.parse().ok(), ..WorkerLaunchOptions::default() });
    let job = submit_and_suspend(&mut cluster, &["--addr", &follower]);
    let times = add_overdue_trigger(&cluster);
    wait_firings(&mut cluster, "started", 1);

    let old_leader = cluster.kill_leader();
    cluster.resume_worker(1);
    let status = cluster.wait_end(&job);
    assert_matches_baseline(&cluster, &status, &baseline);
    assert!(status["restarts"].as_u64() >= Some(1), "{status:#}");
    assert!(job.lines().iter().any(|line| line.text.starts_with("resuming from the checkpoint")), "{:#?}", job.lines());
    assert_eq!(field_values(&wait_firings(&mut cluster, "succeeded", 2), "now_ms"), times);

    cluster.start_member(old_leader);
    let after = wait_members(&mut cluster, &[1, 2, 3]);
    assert!(after["term"].as_u64() > before["term"].as_u64() && after["cluster_id"] == before["cluster_id"], "{after:#}");
    assert_eq!(cluster.list_jobs().len(), 3, "there should be one training job, and one job per firing");
    cluster.finish();
}

#[test]
#[ignore = "full tier"]
fn a_group_of_five_survives_the_loss_of_two_leaders() {
    let workload = TrainingWorkload::materialized();
    let baseline = workload.baseline(&ScenarioConfig::short(crate::program()));
    let options = group_options(GroupNetwork::Loopback).with_group(5, GroupNetwork::Loopback);
    let mut cluster = TestCluster::start(Path::new(crate::program()), options);
    workload.write(cluster.folder());
    cluster.start_worker(1);
    let job = submit_and_suspend(&mut cluster, &[]);

    let first = cluster.kill_leader();
    let second = cluster.wait_leader_among(&cluster.other_members(first));
    cluster.member(second).kill();
    cluster.resume_worker(1);
    let status = cluster.wait_end(&job);
    assert_matches_baseline(&cluster, &status, &baseline);

    cluster.start_member(first);
    cluster.start_member(second);
    wait_members(&mut cluster, &[1, 2, 3, 4, 5]);
    assert_eq!(cluster.list_jobs().len(), 1);
    cluster.finish();
}

#[test]
fn a_tls_group_forms_only_on_one_store_and_survives_a_lost_disk() {
    // Both servers have the same bucket, so only their contents show that the stores differ.
    let [store, other_store] = [(); 2].map(|()| Arc::new(MockS3Server::start(S3Behavior::Healthy)));
    let mut cluster = prepare_small_group(group_options(GroupNetwork::LoopbackWithTls).with_s3_store(&store));
    (1..=2).for_each(|id| cluster.start_member(id));
    cluster.start_member_with(3, MemberLaunchOptions { s3_store: Some(other_store), ..MemberLaunchOptions::with_peers(1..=3) });
    for id in [1, 3] {
        cluster.wait_until("the different store to be reported", |cluster| {
            cluster.member(id).read_log().contains(STORE_MISMATCH).then_some(())
        });
    }
    assert_eq!([1, 2, 3].map(|id| cluster.leader_known_to(id)), [None; 3]);
    cluster.member(3).kill();
    cluster.start_member_with(3, MemberLaunchOptions::with_peers(1..=3));
    cluster.start_worker(1);
    let before = wait_members(&mut cluster, &[1, 2, 3]);
    run_small_job(&cluster, "before");
    let outcomes = list_outcomes(&cluster);

    // Node 1 formed the group, and has the same flags again. It must not form a second one.
    cluster.member(1).kill();
    std::fs::remove_dir_all(cluster.member_state(1)).unwrap();
    cluster.start_member(1);
    assert_eq!(wait_members(&mut cluster, &[1, 2, 3])["cluster_id"], before["cluster_id"]);

    // Without another member, no leader is elected and no request succeeds unless node 1 takes part.
    let leader = cluster.wait_leader();
    cluster.member(if leader == 1 { 2 } else { leader }).kill();
    run_small_job(&cluster, "before");
    assert_eq!(list_outcomes(&cluster), outcomes);
    run_small_job(&cluster, "after");
    cluster.finish();
}

#[test]
fn a_released_single_node_state_grows_into_a_group() {
    // The state has a job that was running at shutdown. The fixture lacks the jobs' requests, so that job fails.
    const RELEASED_JOB: &str = "01MA4YQGEGZENV0SV040J94BSJ";
    let mut cluster = prepare_small_group(group_options(GroupNetwork::Loopback));
    cluster.allow_warnings(&[DiagnosticCode::RecordUnreadable, DiagnosticCode::RecordNotSaved]);
    copy_directory(Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/data/released/state")), &cluster.member_state(1));
    cluster.start_member_with(1, MemberLaunchOptions::with_peers([1]));
    cluster.start_member_with(2, MemberLaunchOptions::default());
    cluster.start_member_with(3, MemberLaunchOptions { store: Some("other-store".to_owned()), ..MemberLaunchOptions::default() });
    cluster.start_worker(1);
    wait_members(&mut cluster, &[1]);
    run_small_job(&cluster, "before");
    cluster.run(&["triggers", "add", "later", SMALL_JOB.0, "--after", "nightly"]).succeeded();
    let outcomes = cluster.wait_until("the released job to end", |cluster| {
        Some(list_outcomes(cluster)).filter(|jobs| jobs.iter().any(|[id, _, ended]| id == RELEASED_JOB && !ended.is_null()))
    });

    let add_member = |cluster: &mut TestCluster, id: u64| {
        cluster.wait_until("the new member to listen", |cluster| cluster.list_members(id));
        cluster.run(&["cluster", "members", "add", &cluster.peer_argument(id)])
    };
    add_member(&mut cluster, 2).succeeded();
    let rejected = add_member(&mut cluster, 3);
    assert!(rejected.code == 2 && rejected.stderr.contains(STORE_MISMATCH), "{rejected:?}");
    wait_members(&mut cluster, &[1, 2]);
    cluster.member(3).kill();
    cluster.start_member_with(3, MemberLaunchOptions::default());
    for _ in 0..2 {
        add_member(&mut cluster, 3).succeeded();
    }
    wait_members(&mut cluster, &[1, 2, 3]);

    // Once the original node is gone, everything that is left was replicated.
    assert_eq!(cluster.run(&["cluster", "members", "remove", "4"]).code, 3);
    cluster.run(&["cluster", "members", "remove", "1"]).succeeded();
    cluster.member(1).kill();
    wait_members(&mut cluster, &[2, 3]);
    run_small_job(&cluster, "before");
    assert_eq!(list_outcomes(&cluster), outcomes);
    assert_eq!(field_values(&run_json(&cluster, &["triggers", "list"]), "name"), ["later"]);
    run_small_job(&cluster, "after");
    cluster.finish();
}

#[test]
#[ignore = "full tier"]
fn a_running_job_survives_restoring_a_backup_and_a_copy_of_the_store() {
    let (mut cluster, baseline) = start_training_group();
    let before = wait_members(&mut cluster, &[1, 2, 3]);
    cluster.start_worker(1);
    let job = submit_and_suspend(&mut cluster, &[]);
    cluster.run(&["cluster", "backup", "state.backup"]).succeeded();

    // Lose every process and every state directory, and replace the store by a copy.
    cluster.kill_worker(1);
    for id in cluster.member_ids() {
        cluster.member(id).kill();
        std::fs::remove_dir_all(cluster.member_state(id)).unwrap();
    }
    let (store, copy) = (cluster.folder().join("store"), cluster.folder().join("store-backup"));
    assert!(!list_files(&store.join("jobs").join(&job.id).join("prepared")).is_empty(), "the job has no prepared data");
    copy_directory(&store, &copy);
    copy_directory(&copy, &store);

    let mut damaged = std::fs::read(cluster.folder().join("state.backup")).unwrap();
    let middle = damaged.len() / 2;
    damaged[middle] ^= 1;
    std::fs::write(cluster.folder().join("damaged.backup"), damaged).unwrap();
    let state = cluster.member_state(1).display().to_string();
    let restore = |file: &str| cluster.run(&["cluster", "restore", file, "--state", &state]);
    let rejected = restore("damaged.backup");
    assert!(rejected.code != 0 && rejected.stderr.contains("corrupt"), "{rejected:?}");
    restore("state.backup").succeeded();
    assert_eq!(restore("state.backup").code, 2, "an existing state must not be overwritten");

    cluster.start_member_with(1, MemberLaunchOptions::with_peers([1]));
    cluster.start_member_with(2, MemberLaunchOptions::default());
    cluster.start_worker(1);
    let after = wait_members(&mut cluster, &[1]);
    assert!(after["term"].as_u64() > before["term"].as_u64() && after["cluster_id"] != before["cluster_id"], "{after:#}");
    cluster.wait_until("the new member to listen", |cluster| cluster.list_members(2));
    cluster.run(&["cluster", "members", "add", &cluster.peer_argument(2)]).succeeded();
    wait_members(&mut cluster, &[1, 2]);
    let status = cluster.wait_end(&job);
    assert_matches_baseline(&cluster, &status, &baseline);
    cluster.finish();
}

#[test]
fn an_incompatible_worker_is_told_what_to_upgrade() {
    let mut cluster = TestCluster::start(Path::new(crate::program()), ClusterOptions::workers(0));
    cluster.allow_warnings(&[DiagnosticCode::WorkerRejected]);
    let credentials = ClusterCredentials::Secret(cluster.derive_secret(PeerRole::Worker));
    let target = ConnectionTarget { address: cluster.address().to_string(), credentials };
    let current = BuildVersions::current();
    let other_build = |release: &str, numeric| BuildVersions { release: release.to_owned(), numeric, ..current.clone() };
    // A released worker reports no versions at all.
    let cases = [
        (None, "does not report its versions", "upgrade the worker"),
        (Some(other_build("0.0.9", current.numeric - 1)), "Sheaf 0.0.9", "upgrade the worker"),
        (Some(other_build("99.0.0", current.numeric + 1)), "Sheaf 99.0.0", "upgrade the coordinators"),
    ];
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let mut client = WorkerServiceClient::new(runtime.block_on(connect(&target)).unwrap());
    for (versions, build, advice) in cases {
        let hello = JoinClusterRequest { report: Some(Report::Hello(Hello { threads: 1, ..Hello::default() })) };
        let mut request = tonic::Request::new(futures::stream::iter([hello]));
        if let Some(versions) = versions {
            versions.write_to(request.metadata_mut());
        }
        let status = runtime.block_on(client.join_cluster(request)).map(drop).unwrap_err();
        assert_eq!(status.code(), tonic::Code::FailedPrecondition, "{status:?}");
        assert!([build, &current.to_string(), advice].iter().all(|part| status.message().contains(part)), "{status:?}");
    }
    assert_eq!(run_json(&cluster, &["cluster", "status"])["workers"], Value::Array(Vec::new()));
    assert!(cluster.log().contains("worker rejected"), "the operator should find the reason in the coordinator's log");
    cluster.finish();
}
