//! The audit log, and the durability of tokens, roles, namespaces and audit records across a failover.

use serde_json::Value;

use super::harness::{EXIT_DENIED, EXIT_INVALID, EXIT_NOT_FOUND, OPERATOR, TeamCluster, cluster_options, list_field, text_of};

/// Returns the user, the action and the object of each record as one line.
fn describe_records(records: &Value) -> Vec<String> {
    let describe = |record: &Value| ["user", "action", "object"].map(|key| text_of(&record[key])).join(" ");
    records.as_array().unwrap().iter().map(describe).collect()
}

#[test]
fn the_audit_log_names_each_user_and_permissions_survive_a_failover() {
    let mut teams = TeamCluster::start(cluster_options(3));
    teams.add_user("ada", "admin", "red");
    teams.add_user("ben", "editor", "blue");
    teams.add_user("leaver", "editor", "red");
    teams.create_token(OPERATOR, "rita", "--user rita");
    teams.json("ada", "roles grant rita editor --namespace red");
    teams.json("ada", "roles revoke leaver --namespace red");
    teams.json(OPERATOR, "namespaces update red --max-running-jobs 1");
    teams.create_token("rita", "lost", "--user rita");
    let lost_token = teams.tokens["lost"].id.clone();
    teams.json("rita", &format!("tokens revoke {lost_token}"));
    teams.json("rita", "triggers add nightly red.yaml --namespace red --after never");
    teams.run("ada", "triggers remove nightly").succeeded();
    teams.json(OPERATOR, "cluster backup backup");

    // No worker has joined, so the jobs cannot finish before the failover.
    let cancelled = teams.submit("rita", "red");
    teams.json("ada", &format!("jobs cancel {cancelled} --wait"));
    let retried = text_of(&teams.json("rita", &format!("jobs retry {cancelled}"))["job"]);
    teams.wait_running(&retried);
    let queued = teams.submit("ada", "red");
    let blue_job = teams.submit("ben", "blue");
    let listings = ["tokens list", "roles list", "namespaces list", "audit"];
    let before = listings.map(|line| teams.json(OPERATOR, line));

    let old_leader = teams.cluster.kill_leader();
    // This client has only a token, and finds the new leader by itself.
    assert_eq!(teams.json("rita", "whoami")["roles"]["red"], "editor");
    assert_eq!(listings.map(|line| teams.json(OPERATOR, line)), before);
    for member in teams.cluster.other_members(old_leader) {
        // A follower answers the first command itself, and redirects the second to the leader.
        let address = teams.cluster.member_address(member);
        let [members, status] = ["members list", "status"].map(|command| format!("cluster {command} --addr {address}"));
        for line in [&members, &status] {
            teams.json("rita", line);
            teams.assert_fails("lost", line, EXIT_DENIED);
        }
        teams.assert_fails("leaver", &status, EXIT_DENIED);
    }
    teams.assert_fails("rita", &format!("jobs show {blue_job}"), EXIT_NOT_FOUND);
    teams.assert_fails("rita", "submit blue.yaml --namespace red", EXIT_INVALID);
    teams.wait_running(&retried);
    teams.wait_reason("rita", &queued, "its limit of running jobs (1)");
    teams.json("rita", &format!("jobs cancel {queued} --wait"));

    // The new leader finishes the job in the namespace's registry, and knows who submitted it.
    teams.start_worker();
    teams.json("rita", &format!("jobs watch {retried}"));
    assert!(teams.folder().join("store/namespaces/red/models/red-model").is_dir());
    let expected = [
        format!("{OPERATOR} namespace_created red"),
        format!("{OPERATOR} role_granted ada"),
        format!("{OPERATOR} role_granted leaver"),
        "ada role_granted rita".to_owned(),
        "ada role_revoked leaver".to_owned(),
        format!("{OPERATOR} namespace_updated red"),
        "rita trigger_put nightly".to_owned(),
        "ada trigger_removed nightly".to_owned(),
        format!("rita job_submitted {cancelled}"),
        format!("ada job_cancelled {cancelled}"),
        format!("rita job_retried {retried}"),
        format!("ada job_submitted {queued}"),
        format!("rita job_cancelled {queued}"),
        format!("rita model_promoted red-model@1 as production by job {retried}"),
    ];
    assert_eq!(describe_records(&teams.json(OPERATOR, "audit --namespace red")), expected);
    assert_eq!(describe_records(&teams.json("ada", "audit --namespace red --limit 2")), expected[expected.len() - 2..]);
    let all_records = describe_records(&teams.json(OPERATOR, "audit"));
    for start in [
        format!("rita token_created {lost_token}"),
        format!("rita token_revoked {lost_token}"),
        format!("ben job_submitted {blue_job}"),
        format!("{OPERATOR} backup_created"),
    ] {
        assert_eq!(all_records.iter().filter(|record| record.starts_with(&start)).count(), 1, "{start}: {all_records:#?}");
    }

    // A namespace's administrator reads only that namespace's records, and an editor reads none.
    assert_eq!(list_field(&teams.json("ada", "audit"), "namespace"), vec!["red"; expected.len()]);
    teams.assert_fails("ada", "audit --namespace blue", EXIT_DENIED);
    teams.assert_fails("rita", "audit --namespace red", EXIT_DENIED);
    teams.finish();
}
