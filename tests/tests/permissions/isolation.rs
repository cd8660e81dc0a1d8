//! Tenant isolation: one team cannot reach the data, jobs, logs, queries, triggers or models of another.

use std::os::unix::fs::symlink;

use serde_json::json;
use sheaf_tests::process::wait_for;

use super::harness::{EXIT_DENIED, EXIT_INVALID, EXIT_NOT_FOUND, OPERATOR, TeamCluster, cluster_options, list_field, text_of};

/// The editor of the namespace `red`.
const RITA: &str = "rita";
/// The editor of the namespace `blue`.
const BEN: &str = "ben";

/// A team with its editor and its finished training job.
struct TrainedTeam {
    name: &'static str,
    user: &'static str,
    job: String,
}

#[test]
fn two_teams_cannot_reach_each_other() {
    let mut teams = TeamCluster::start(cluster_options(1));
    teams.start_worker();
    let [red, blue] = [("red", RITA), ("blue", BEN)].map(|(name, user)| {
        teams.add_user(user, "editor", name);
        let job = text_of(&teams.train(user, name)["job"]);
        // This also puts the team's files into the caches of the coordinator and the worker.
        assert_eq!(teams.count_rows(user, name, &format!("data/{name}/rows")).succeeded().stdout, "n\n300\n");
        TrainedTeam { name, user, job }
    });
    for (own, other) in [(&red, &blue), (&blue, &red)] {
        check_jobs_and_queries_are_hidden(&teams, own, other);
        check_models_are_separate(&teams, own, other);
    }
    let shared_job = check_certificate_keeps_its_rights(&teams, &red, &blue);
    teams.assert_fails(RITA, &format!("jobs show {shared_job}"), EXIT_NOT_FOUND);
    check_data_is_confined(&teams, &blue.job, &shared_job);
    check_triggers_are_separate(&teams);
    teams.finish();
}

fn check_jobs_and_queries_are_hidden(teams: &TeamCluster, own: &TrainedTeam, other: &TrainedTeam) {
    assert_eq!(list_field(&teams.json(own.user, "jobs list"), "job"), [own.job.as_str()]);
    assert!(teams.run(own.user, &format!("jobs logs {}", own.job)).succeeded().stdout.contains("job succeeded"));
    // Both IDs begin with this prefix, but it is ambiguous only for a caller who can see both jobs.
    assert_eq!(teams.json(own.user, "jobs show 0")["job"], own.job);
    teams.assert_fails(OPERATOR, "jobs show 0", EXIT_NOT_FOUND);

    let [own_queries, other_queries] = [own, other].map(|team| teams.json(team.user, "jobs list --queries"));
    assert_eq!(list_field(&own_queries, "client"), [own.user]);
    let other_query = text_of(&other_queries[0]["query"]);
    let hidden = [(&other.job, &["show", "logs", "watch", "cancel", "retry"][..]), (&other_query, &["show", "cancel"][..])];
    for (id, commands) in hidden {
        let absent = format!("{}{}", &id[..1], "0".repeat(id.len() - 1));
        for command in commands {
            let describe =
                |id: &str| teams.assert_fails(own.user, &format!("jobs {command} {id}"), EXIT_NOT_FOUND).replace(id, "ID");
            assert_eq!(describe(id), describe(&absent), "`jobs {command}` reveals that {id} exists");
        }
    }
    for line in ["top --once", "cluster status", "namespaces list", "roles list", "tokens list"] {
        let output = teams.json(own.user, line).to_string();
        for name in [
            other.job.clone(),
            other_query.clone(),
            format!("{}-job", other.name),
            format!("\"{}\"", other.name),
            format!("\"{}\"", other.user),
        ] {
            assert!(!output.contains(&name), "`{line}` shows {name} to {}: {output}", own.user);
        }
    }
    // The namespace `default` was never created, so it could read the data of both teams.
    for namespace in [other.name, "default"] {
        teams.assert_fails(own.user, &format!("submit {}.yaml --namespace {namespace}", other.name), EXIT_DENIED);
        let query = teams.count_rows(own.user, namespace, &format!("data/{}/rows", other.name));
        assert_eq!(query.code, EXIT_DENIED, "{query:?}");
    }
}

fn check_models_are_separate(teams: &TeamCluster, own: &TrainedTeam, other: &TrainedTeam) {
    let team = own.name;
    let submit = format!("submit score.yaml --namespace {team} --wait --quiet");
    let write_scoring_job = |model: &str| {
        let sections = format!("tables: {{rows: data/{team}/rows/}}\npredict: {{to: more/{team}/scored}}");
        teams.cluster.write("score.yaml", &format!("version: 1\nname: score\nmodel: \"{model}\"\n{sections}\n"));
    };
    for model in [format!("{}-model@production", other.name), other.job.clone()] {
        write_scoring_job(&model);
        let error = teams.assert_fails(own.user, &submit, EXIT_INVALID);
        assert!(error.contains("not found"), "{model}: {error}");
    }
    // A namespace's directory is a complete store, which commands with access to the files can open.
    let listed = teams.run(OPERATOR, &format!("models list --store store/namespaces/{team}")).succeeded().stdout;
    assert!(listed.contains(&format!("{team}-model")) && !listed.contains(&format!("{}-model", other.name)), "{listed}");
    assert!(!teams.folder().join(format!("store/models/{team}-model")).exists());
}

/// Checks what a client certificate could do before there were roles. Returns a job in a namespace that was never created.
fn check_certificate_keeps_its_rights(teams: &TeamCluster, red: &TrainedTeam, blue: &TrainedTeam) -> String {
    let identity = teams.json(OPERATOR, "whoami");
    assert_eq!([&identity["user"], &identity["cluster_admin"]], [&json!(OPERATOR), &json!(true)]);
    assert_eq!(list_field(&teams.json(OPERATOR, "jobs list"), "job"), [blue.job.as_str(), red.job.as_str()]);
    assert_eq!(list_field(&teams.json(OPERATOR, "jobs list --queries"), "client"), [BEN, RITA]);
    for team in [red, blue] {
        teams.run(OPERATOR, &format!("jobs logs {}", team.job)).succeeded();
        assert_eq!(teams.count_rows(OPERATOR, "default", &format!("data/{}/rows", team.name)).succeeded().stdout, "n\n300\n");
    }
    let shared = teams.json(OPERATOR, "submit blue.yaml --namespace never-created --wait");
    assert!(teams.folder().join("store/models/blue-model").is_dir());
    // A namespace does not affect the model.
    assert_eq!(shared["model"]["sha256"], teams.json(BEN, &format!("jobs watch {}", blue.job))["model"]["sha256"]);
    text_of(&shared["job"])
}

fn check_data_is_confined(teams: &TeamCluster, blue_job: &str, shared_job: &str) {
    let folder = teams.folder();
    std::fs::create_dir(folder.join("data/red/links")).unwrap();
    for (target, link) in [
        ("data/blue/rows/part-0.parquet", "data/red/links/file.parquet"),
        ("data/blue/rows", "data/red/directory"),
        ("store/namespaces/blue", "data/red/store"),
        ("more/blue", "more/red/elsewhere"),
    ] {
        symlink(folder.join(target), folder.join(link)).unwrap();
    }
    let assert_rejected = |error: &str, path: &str| assert!(error.contains("the allowed folders"), "{path}: {error}");
    let readable_by_others = [
        "data/blue/rows".to_owned(),
        "data/red/../blue/rows".to_owned(),
        format!("file://{}/data/blue/rows", folder.display()),
        "data/b*/rows/*.parquet".to_owned(),
        "data/red/links".to_owned(),
        "data/red/links/*.parquet".to_owned(),
        "data/red/links/file.parquet".to_owned(),
        "data/red/directory".to_owned(),
    ];
    let store_paths = [
        format!("store/namespaces/blue/jobs/{blue_job}/log.jsonl"),
        format!("store/namespaces/red/../blue/jobs/{blue_job}/log.jsonl"),
        format!("data/red/store/jobs/{blue_job}/log.jsonl"),
        format!("store/jobs/{shared_job}/log.jsonl"),
        "store/namespaces/*/objects/*.json".to_owned(),
        "store/namespaces/blue/models".to_owned(),
        "store/objects".to_owned(),
    ];
    for path in &readable_by_others {
        teams.count_rows(OPERATOR, "default", path).succeeded();
    }
    for path in readable_by_others.iter().chain(&store_paths) {
        let query = teams.count_rows(RITA, "red", path);
        assert!(query.code == EXIT_INVALID && query.stdout.is_empty(), "{path}: {query:?}");
        assert_rejected(&query.stderr, path);
        assert_rejected(
            &teams.assert_fails(RITA, &format!("submit red.yaml --namespace red --table rows={path}"), EXIT_INVALID),
            path,
        );
    }
    // The plan of this job is cached from its earlier runs. The locations bind administrators too.
    for user in [RITA, OPERATOR] {
        assert_rejected(&teams.assert_fails(user, "submit blue.yaml --namespace red", EXIT_INVALID), "blue.yaml");
    }
    for path in ["more/blue/out", "more/red/elsewhere/out", "store/namespaces/blue/out", "store/models/out"] {
        let line = format!("submit red.yaml --namespace red --set write.prepared={path}");
        assert_rejected(&teams.assert_fails(RITA, &line, EXIT_INVALID), path);
    }
    let sections = "model: red-model@production\ntables: {rows: data/red/rows/}\npredict: {to: more/red/scored}";
    teams.cluster.write("score.yaml", &format!("version: 1\nname: score\n{sections}\n"));
    teams.json(RITA, "submit score.yaml --namespace red --wait");
    assert_eq!(teams.count_rows(RITA, "red", "more/red/scored").succeeded().stdout, "n\n300\n");

    // Not even an administrator can open the store, or anything outside the coordinator's `--allow`, to a namespace.
    for location in ["store", "store/namespaces/blue", "logs"] {
        teams.assert_fails(OPERATOR, &format!("namespaces update red --allow {location}"), EXIT_INVALID);
    }
}

fn check_triggers_are_separate(teams: &TeamCluster) {
    teams.json(BEN, "triggers add nightly blue.yaml --namespace blue --after never");
    assert_eq!(teams.json(RITA, "triggers list"), json!([]));
    for line in ["triggers show nightly", "triggers remove nightly", "triggers remove nightly --namespace blue"] {
        teams.assert_fails(RITA, line, EXIT_NOT_FOUND);
    }
    teams.assert_fails(RITA, "triggers add nightly red.yaml --namespace blue --after never", EXIT_DENIED);
    for condition in ["--on-files data/blue", "--on-files store/namespaces/blue", "--on-limit blue-model"] {
        teams.assert_fails(RITA, &format!("triggers add watcher red.yaml --namespace red {condition}"), EXIT_INVALID);
    }

    // The same name in another namespace is another trigger. Its job is confined like a submitted one.
    teams.json(RITA, "triggers add nightly blue.yaml --namespace red --after red-job");
    teams.train(RITA, "red");
    let state = wait_for("the trigger to fire", || {
        list_field(&teams.json(RITA, "triggers show nightly")["firings"], "state").into_iter().find(|state| state != "due")
    });
    assert_eq!(state, "refused");
    teams.run(RITA, "triggers remove nightly").succeeded();
    assert_eq!(list_field(&teams.json(OPERATOR, "triggers list"), "by"), [BEN]);
}
