//! Quotas: the limits on a namespace's running and queued jobs.

use serde_json::json;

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
