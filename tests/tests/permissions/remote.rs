//! Remote access to a replicated cluster whose store is in S3, by users who have no credentials for that store.
//!
//! `tests/python/test_remote.py` compares the results of the same commands with those of local runs and of other tools.

use std::process::Command;
use std::sync::Arc;

use serde_json::Value;
use sheaf_tests::{MockS3Server, S3Behavior, write_parts};

use super::harness::{EXIT_DENIED, OPERATOR, TeamCluster, cluster_options, list_field};

/// Builds a command of a member of `red` who works in `laptop`, a directory that the cluster may not access.
fn laptop_command(teams: &TeamCluster, user: &str, line: &str) -> Command {
    let mut command = teams.command(user, line);
    command.current_dir(teams.folder().join("laptop")).env_remove("SHEAF_STORES").env("SHEAF_NAMESPACE", "red");
    command.env("SHEAF_TLS_CA", teams.folder().join("tls/ca.pem"));
    command
}

#[track_caller]
fn run_as_editor(teams: &TeamCluster, line: &str) -> Value {
    teams.run_command(laptop_command(teams, "rita", &format!("{line} -o json"))).succeeded().json()
}

#[test]
#[ignore = "full tier"]
fn a_token_is_enough_to_train_score_and_promote_across_a_failover() {
    let store = Arc::new(MockS3Server::start(S3Behavior::Healthy));
    let mut teams = TeamCluster::start(cluster_options(3).with_s3_store(&store));
    teams.start_worker();
    teams.add_user("rita", "editor", "red");
    teams.add_user("vera", "viewer", "red");
    // These are the same rows as in `data/red/rows`.
    write_parts(&teams.folder().join("laptop/rows"), 3, 300);

    let from_upload = run_as_editor(&teams, "submit ../red.yaml --table rows=rows --wait");
    let from_cluster = run_as_editor(&teams, "submit ../red.yaml --wait");
    assert_eq!(from_upload["model"]["sha256"], from_cluster["model"]["sha256"]);
    let path = run_as_editor(&teams, "models show red-model@1")["job"]["tables"][0]["path"].to_string();
    assert!(path.contains("s3://lake/store/namespaces/red/uploads/"), "{path}");

    teams.cluster.kill_leader();
    assert_eq!(run_as_editor(&teams, "models compare red-model --table rows=rows")["models"][0]["rows"], 300);
    assert_eq!(run_as_editor(&teams, "predict red-model --table rows=rows --to scored")["rows"]["scored"], 300);
    assert_eq!(run_as_editor(&teams, "data schema scored --local")["rows"], 300);
    assert!(!teams.folder().join("laptop/.sheaf").exists(), "a remote command created a local store");

    let promotion = "models promote red-model@1 staging";
    assert_eq!(teams.run_command(laptop_command(&teams, "vera", promotion)).code, EXIT_DENIED);
    for _ in 0..2 {
        run_as_editor(&teams, promotion);
    }
    let history = teams.run_command(laptop_command(&teams, "vera", "models history red-model@staging -o json"));
    assert_eq!(list_field(&history.succeeded().json(), "by"), ["rita"]);
    let objects = list_field(&teams.json(OPERATOR, "audit --namespace red"), "object");
    assert_eq!(objects.iter().filter(|object| object.contains("as staging")).count(), 1, "{objects:?}");
    teams.finish();
}
