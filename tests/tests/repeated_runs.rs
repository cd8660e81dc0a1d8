//! Retries and restores run a job again, which must not write its rows twice or move an output or an alias back.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::path::Path;

use sheaf_tests::{ClusterOptions, TestCluster};

fn start_cluster(workers: usize) -> TestCluster {
    let cluster = TestCluster::start(Path::new(crate::program()), ClusterOptions::workers(workers));
    for (name, rows) in [("old", 10), ("new", 20)] {
        let lines: String = (0..rows).map(|row| format!("{row},{}\n", row * row % 7)).collect();
        cluster.write(&format!("data/{name}.csv"), &format!("x,y\n{lines}"));
    }
    cluster
}

/// Returns a job that trains on a table and has further sections.
fn job(table: &str, sections: &str) -> String {
    format!(
        "version: 1\nname: again\ntables: {{t: data/{table}.csv}}\ncolumns: {{target: y}}\ntrain: {{algorithm: linear_regression}}\n{sections}\n"
    )
}

fn count_rows(cluster: &TestCluster, directory: &str) -> String {
    let output = cluster.run(&["sql", "SELECT count(*) FROM t", "--table", &format!("t=more/{directory}"), "-o", "csv"]);
    output.succeeded().stdout.lines().last().unwrap().to_owned()
}

#[test]
fn a_retry_does_not_write_what_its_run_has_committed() {
    let mut cluster = start_cluster(1);
    for (directory, options) in
        [("delta", "format: delta, mode: append"), ("append", "mode: append"), ("overwrite", "mode: overwrite")]
    {
        let write = format!("write: {{prepared: more/{directory}, {options}}}");
        cluster.write("fails.yaml", &job("old", &format!("{write}\nevaluate: {{limits: {{train.rmse: {{max: 0.001}}}}}}")));
        cluster.write("newer.yaml", &job("new", &write));
        let (mut failed, mut expected) = (cluster.submit("fails.yaml", &[]), "10");
        for retry in 0..2 {
            let status = cluster.wait_end(&failed);
            assert_eq!(status["state"], "failed");
            assert!(status.to_string().contains("; the job has published 10 rows to "), "{status}");
            if retry == 1 {
                let newer = cluster.submit("newer.yaml", &[]);
                cluster.wait_model(&newer);
                expected = if directory == "overwrite" { "20" } else { "30" };
            }
            failed = cluster
                .follow(cluster.run(&["jobs", "retry", &failed.id, "-o", "json"]).succeeded().json()["job"].as_str().unwrap());
        }
        cluster.wait_end(&failed);
        assert_eq!(count_rows(&cluster, directory), expected, "{directory}");
    }
    cluster.finish();
}

#[test]
fn a_restore_takes_the_outcome_of_jobs_from_the_store() {
    let mut cluster = start_cluster(0);
    let sections = "write: {prepared: more/out}\npublish: {alias: production}";
    cluster.write("old.yaml", &job("old", sections));
    cluster.write("new.yaml", &job("new", sections));
    let (old, cancelled) = (cluster.submit("old.yaml", &[]), cluster.submit("old.yaml", &[]));
    cluster.run(&["cluster", "backup", "backup"]).succeeded();
    cluster.run(&["jobs", "cancel", &cancelled.id, "--wait"]).succeeded();
    cluster.start_worker(1);
    let old_model = cluster.wait_model(&old);
    let new = cluster.submit("new.yaml", &[]);
    cluster.wait_model(&new);
    cluster.kill_worker(1);
    cluster.kill_coordinator();
    std::fs::remove_dir_all(cluster.folder().join("state")).unwrap();

    let listed = cluster.run(&["cluster", "restore", "backup", "--state", "unused"]).succeeded().stdout;
    assert!(listed.contains("these jobs will run, unless") && listed.contains(&old.id), "{listed}");
    let store = cluster.store_location();
    let listed =
        cluster.run(&["cluster", "restore", "backup", "--state", "state", "--store", &store, "-o", "json"]).succeeded().json();
    assert_eq!(["jobs_to_run", "jobs_ended_since"].map(|key| listed[key].as_array().unwrap().len()), [0, 2], "{listed}");
    // The jobs end without a worker.
    cluster.start_coordinator();
    assert_eq!(cluster.wait_model(&cluster.follow(&old.id)), old_model);
    assert_eq!(cluster.wait_end(&cluster.follow(&cancelled.id))["state"], "cancelled");
    cluster.start_worker(1);
    assert_eq!(count_rows(&cluster, "out"), "20");
    assert_eq!(
        cluster.run(&["models", "show", "again@production", "--store", &store, "-o", "json"]).succeeded().json()["version"],
        2
    );
    cluster.finish();
}
