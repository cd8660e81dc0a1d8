//! API tokens: revocation of open streams, privilege escalation, and the absence of tokens from logs and stored files.

use std::time::{Duration, Instant};

use sheaf_cluster_runtime::api_token::ApiToken;
use sheaf_tests::ClusterOptions;
use sheaf_tests::cluster::NodeProcess;
use sheaf_tests::process::wait_for;

use super::harness::{
    EXIT_DENIED, EXIT_NOT_FOUND, IssuedToken, OPERATOR, TeamCluster, assert_exits, cluster_options, list_field, text_of,
};

/// Opens the three kinds of streams as a user, and waits until the coordinator has accepted each. They stay open while
/// the cluster has no worker.
fn open_streams(teams: &TeamCluster, user: &str, job: &str) -> [NodeProcess; 3] {
    let mut watch = teams.command(user, &format!("jobs watch {job}"));
    watch.env("SHEAF_PROGRESS", "json");
    let streams = [
        teams.start_process(&format!("{user}-watch"), watch),
        teams.start_process(&format!("{user}-logs"), teams.command(user, &format!("jobs logs {job} --follow"))),
        teams.start_process(&format!("{user}-query"), teams.count_rows_command(user, "red", "data/red/rows")),
    ];
    wait_for(&format!("the streams of {user} to open"), || {
        let has_query = list_field(&teams.json(OPERATOR, "jobs list --queries"), "client").iter().any(|client| client == user);
        (has_query && streams[..2].iter().all(|stream| stream.read_log().contains("phase"))).then_some(())
    });
    streams
}

#[test]
fn revoking_a_token_or_a_role_ends_open_streams() {
    let mut teams = TeamCluster::start(cluster_options(1));
    for user in ["stolen", "leaver", "colleague"] {
        teams.add_user(user, "editor", "red");
    }
    let job = teams.submit("stolen", "red");
    let [stolen, leaver, mut colleague] = ["stolen", "leaver", "colleague"].map(|user| open_streams(&teams, user, &job));

    teams.json(OPERATOR, &format!("tokens revoke {}", teams.tokens["stolen"].id));
    teams.json(OPERATOR, "roles revoke leaver --namespace red");
    for mut stream in stolen.into_iter().chain(leaver) {
        assert_exits(&mut stream, EXIT_DENIED);
    }

    // The job keeps running, and the streams of another user are not affected.
    teams.start_worker();
    for stream in &mut colleague {
        assert_exits(stream, 0);
    }
    teams.finish();
}

#[test]
fn users_cannot_raise_their_own_permissions() {
    let mut teams = TeamCluster::start(cluster_options(1));
    teams.add_user("ada", "admin", "red");
    teams.add_user("ben", "admin", "blue");
    for line in [
        "roles grant ada viewer --namespace blue",
        "roles grant ada viewer --namespace *",
        "roles grant ada viewer --namespace default",
        "roles revoke ben --namespace blue",
        "tokens create --user ben",
        "namespaces update red --allow data",
        "namespaces create green --allow data",
    ] {
        teams.assert_fails("ada", line, EXIT_DENIED);
    }
    teams.assert_fails("ada", &format!("tokens revoke {}", teams.tokens["ben"].id), EXIT_NOT_FOUND);
    // A namespace that was never created is not confined, so nobody can be given a role in it.
    teams.assert_fails(OPERATOR, "roles grant ada viewer --namespace default", EXIT_NOT_FOUND);

    // A token with the name of a client certificate does not get the certificate's rights.
    teams.create_token(OPERATOR, "namesake", &format!("--user {OPERATOR}"));
    assert_eq!(teams.json("namesake", "whoami")["cluster_admin"], false);
    teams.assert_fails("namesake", "jobs list", EXIT_DENIED);

    // A user cannot extend their access by creating another token.
    teams.create_token("ada", "second", "--user ada --expires 1000d");
    let [first, second] = ["ada", "second"].map(|name| text_of(&teams.json(name, "whoami")["expires"]));
    assert!(second <= first, "{second} is later than {first}");
    teams.finish();
}

#[test]
fn tokens_appear_in_no_log_result_or_stored_file() {
    let mut teams = TeamCluster::start(ClusterOptions { trace_logging: true, ..cluster_options(1) });
    teams.start_worker();
    teams.add_user("ada", "admin", "red");
    teams.create_token("ada", "revoked", "--user ada");
    teams.json("ada", &format!("tokens revoke {}", teams.tokens["revoked"].id));
    let unknown = ApiToken::generate().unwrap().expose().to_owned();
    for (name, text) in [("truncated", &unknown[..unknown.len() - 1]), ("unknown", unknown.as_str())] {
        teams.tokens.insert(name.to_owned(), IssuedToken { id: String::new(), text: text.to_owned() });
    }
    for (user, line, code) in [
        ("ada", "submit red.yaml --namespace red --watch -o json", 0),
        ("ada", "triggers add nightly red.yaml --namespace red --after never", 0),
        ("ada", "whoami", 0),
        ("ada", "cluster backup backup", EXIT_DENIED),
        ("revoked", "jobs list", EXIT_DENIED),
        ("unknown", "jobs list", EXIT_DENIED),
        ("truncated", "jobs list", EXIT_DENIED),
        (OPERATOR, "tokens list -o json", 0),
        (OPERATOR, "audit -o json", 0),
        (OPERATOR, "cluster backup backup", 0),
    ] {
        let mut command = teams.command(user, line);
        command.env("SHEAF_LOG", "trace");
        let output = teams.run_command(command);
        assert_eq!(output.code, code, "`sheaf {line}` by {user}: {}", sheaf_tests::cluster::node::tail(&output.stderr, 10));
    }
    teams.count_rows("ada", "red", "data/red/rows").succeeded();
    assert!(teams.cluster.log().contains("TRACE"), "the coordinator must log at the trace level");
    teams.finish();
}

/// The coordinator closes a connection without a client certificate after 30 seconds, unless it has presented a token.
#[test]
#[ignore = "full tier"]
fn a_connection_with_a_token_outlives_the_limit_on_anonymous_connections() {
    let mut teams = TeamCluster::start(cluster_options(1));
    teams.add_user("rita", "editor", "red");
    let job = teams.submit("rita", "red");
    let mut streams = open_streams(&teams, "rita", &job);
    let opened_at = Instant::now();
    wait_for("the limit to pass", || (opened_at.elapsed() > Duration::from_secs(35)).then_some(()));
    // A client that had lost its connection would have started its query again, under a new ID.
    assert_eq!(list_field(&teams.json("rita", "jobs list --queries"), "state"), ["running"]);
    teams.start_worker();
    for stream in &mut streams {
        assert_exits(stream, 0);
    }
    teams.finish();
}
