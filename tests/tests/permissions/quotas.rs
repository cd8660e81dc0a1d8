//! Quotas: the limits on a namespace's jobs, queries and uploads.

use std::process::Stdio;

use serde_json::json;
use sheaf_tests::process::{wait_for, wait_for_output};

use super::harness::{EXIT_DENIED, OPERATOR, TeamCluster, cluster_options, text_of};

#[test]
fn a_quota_limits_only_its_own_namespace() {
    // Without a worker, a job that has started stays in the state `running`.
    let mut teams = TeamCluster::start(cluster_options(1));
    teams.add_user("rita", "admin", "red");
    teams.add_user("ben", "editor", "blue");
    teams.json(OPERATOR, "namespaces update red --max-running-jobs 1 --max-queued-jobs 1");
    teams.assert_fails("rita", "namespaces update red --max-running-jobs 9", EXIT_DENIED);

    let cancelled = teams.submit("rita", "red");
    teams.json("rita", &format!("jobs cancel {cancelled} --wait"));
    let running = teams.submit("rita", "red");
    teams.wait_running(&running);
    let submit_with_key = |user: &str, team: &str| teams.json(user, &format!("submit {team}.yaml --namespace {team} --key same"));
    let queued = text_of(&submit_with_key("rita", "red")["job"]);
    for line in ["submit red.yaml --namespace red".to_owned(), format!("jobs retry {cancelled}")] {
        let rejected = teams.run("rita", &line);
        assert!(rejected.code != 0 && rejected.stderr.contains("its limit of queued jobs (1)"), "{line}: {rejected:?}");
    }
    // A repeated request creates no job, so the quota does not apply to it.
    assert_eq!(submit_with_key("rita", "red")["job"], queued);

    // The other team is not limited, and its idempotency keys are its own.
    let blue_jobs = [text_of(&submit_with_key("ben", "blue")["job"]), teams.submit("ben", "blue")];
    for job in &blue_jobs {
        assert_ne!(*job, queued);
        teams.wait_running(job);
    }
    teams.wait_reason("rita", &queued, "its limit of running jobs (1)");
    let count_jobs = |user: &str| teams.json(user, "cluster status")["jobs"].take();
    assert_eq!(count_jobs("rita"), json!({"running": 1, "queued": 1}));
    assert_eq!(count_jobs("ben"), json!({"running": 2, "queued": 0}));
    assert_eq!(count_jobs(OPERATOR), json!({"running": 3, "queued": 1}));

    // A higher quota applies at once. All four slots are then taken, and the reason for waiting names no foreign job.
    teams.json(OPERATOR, "namespaces update red --max-running-jobs unlimited");
    teams.wait_running(&queued);
    let waiting = teams.wait_reason("ben", &teams.submit("ben", "blue"), "wait");
    assert!(["red-job", running.as_str(), queued.as_str()].iter().all(|name| !waiting.contains(name)), "{waiting}");
    teams.finish();
}

#[test]
fn queries_queue_per_namespace_and_an_idle_reader_gives_up_its_slot() {
    // Without a worker, a query keeps its slot.
    let mut teams = TeamCluster::start(cluster_options(1));
    teams.add_user("rita", "editor", "red");
    teams.add_user("ben", "editor", "blue");
    teams.json(OPERATOR, "namespaces update red --max-running-queries 1");
    let start_query = |teams: &TeamCluster, user: &str, namespace: &str, rows: u32| {
        let mut command = teams.command(user, &format!("sql --namespace {namespace} -o csv"));
        command.arg(format!("SELECT repeat('x', 10000) AS x FROM generate_series(1, {rows})"));
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    };
    let wait_for_query = |teams: &TeamCluster, user: &str, waiting: &str| {
        wait_for(waiting, || {
            let queries = teams.json(user, "jobs list --queries");
            queries
                .as_array()
                .unwrap()
                .iter()
                .find(|query| query["waiting"].as_str().is_some_and(|text| text.contains(waiting)))
                .cloned()
        })
    };
    let idle = start_query(&teams, "rita", "red", 5000);
    wait_for_query(&teams, "rita", "for a worker");
    let cancelled = start_query(&teams, "rita", "red", 1);
    let queued = wait_for_query(&teams, "rita", "for a query slot");
    assert_eq!(queued["state"], "queued");
    teams.json("rita", &format!("jobs cancel {}", text_of(&queued["query"])));
    assert!(wait_for_output(cancelled).stderr.contains("was cancelled"));
    let other_team = start_query(&teams, "ben", "blue", 1);
    wait_for_query(&teams, "ben", "for a worker");

    teams.start_worker();
    wait_for_output(other_team).succeeded();
    wait_for_output(start_query(&teams, "rita", "red", 1)).succeeded();
    wait_for_query(&teams, "rita", "for its client");
    assert_eq!(idle.wait_with_output().unwrap().stdout.iter().filter(|byte| **byte == b'\n').count(), 5001);
    teams.finish();
}

#[test]
fn uploads_count_against_the_quota_of_their_namespace() {
    let mut teams = TeamCluster::start(cluster_options(1));
    teams.add_user("rita", "editor", "red");
    teams.start_worker();
    teams.json(OPERATOR, "namespaces update red --max-upload-size 1KiB");
    let folder = tempfile::tempdir().unwrap();
    let upload = |value: u32| {
        let file = folder.path().join(format!("{value}.csv"));
        std::fs::write(&file, format!("x\n{}", format!("{value}\n").repeat(300))).unwrap();
        teams.count_rows("rita", "red", file.to_str().unwrap())
    };
    upload(1).succeeded();
    let rejected = upload(2);
    assert!(rejected.code != 0 && rejected.stderr.contains("exceed its limit of 1024"), "{rejected:?}");
    // A table that is already there is not uploaded again.
    upload(1).succeeded();
    teams.finish();
}
