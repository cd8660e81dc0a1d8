//! Garbage collection: `sheaf store clean` never deletes anything that a job or a model needs.

use sheaf_tests::cluster::DEFAULT_TIMEOUT;

use super::{cluster, job, split_args, wait_for};

const CLEAN: &str = "store clean --store store -o json --min-age";

#[test]
fn cleaning_preserves_interrupted_jobs_and_finished_results() {
    let mut cluster = cluster(&["--running-jobs", "1"]);
    cluster.write("job.yaml", &job("m", ""));
    let first = cluster.submit("job.yaml", &[]);
    let hash = cluster.wait_model(&first);
    cluster.kill_worker(1);
    let (running, queued) = (cluster.submit("job.yaml", &[]), cluster.submit("job.yaml", &[]));
    cluster.kill_coordinator();
    cluster.start_coordinator_with(&[("SHEAF_CRASH_AT", "after-journal#3")]);
    cluster.start_worker(1);
    cluster.coordinator().wait(DEFAULT_TIMEOUT);
    assert_eq!(cluster.run(&split_args(&format!("{CLEAN} 1ms"))).succeeded().json()["held_by"], running.id);
    cluster.start_coordinator();
    assert_eq!([&running, &queued].map(|job| cluster.wait_model(job)), [hash.as_str(); 2]);
    cluster.wait_until("nothing to be held", |cluster| {
        cluster.run(&split_args(&format!("{CLEAN} 1ms"))).json()["held_by"].as_null()
    });
    // Expect a request and a result for each job, plus one model and its profile. A kill during a write can also leave
    // a temporary file.
    let objects = std::fs::read_dir(cluster.folder().join("store/objects")).unwrap().map(|entry| entry.unwrap().path());
    let documents: Vec<_> = objects.filter(|path| path.extension().is_some_and(|extension| extension == "json")).collect();
    assert_eq!(documents.len(), 8, "{documents:#?}");
    cluster.kill_coordinator();
    cluster.start_coordinator();
    assert_eq!(cluster.model_hash(&cluster.show_job(&first)), hash);
    cluster.run(&split_args(&format!("predict {} --store store --table rows=data --to more/out", first.id))).succeeded();
    cluster.finish();
}

#[test]
fn coordinator_rewrites_a_document_that_was_cleaned() {
    let cluster = cluster(&[]);
    cluster.write("kept.yaml", &job("m", ""));
    cluster.write("published.yaml", &job("m", "publish: {alias: production}"));
    cluster.run(&split_args("submit kept.yaml --wait")).succeeded();
    wait_for("an empty store", || {
        cluster.run(&split_args(&format!("{CLEAN} 1ms --keep-jobs 1ms"))).succeeded();
        (std::fs::read_dir(cluster.folder().join("store/objects")).unwrap().count() == 0).then_some(())
    });
    cluster.run(&split_args("submit published.yaml --wait")).succeeded();
    cluster.run(&split_args("predict m@production --store store --table rows=data --to more/out")).succeeded();
    cluster.finish();
}

#[test]
fn cleaning_preserves_trigger_models_legacy_requests_and_unknown_files() {
    let cluster = cluster(&[]);
    cluster.write("job.yaml", &job("m", "publish: {model: m}"));
    for trees in 1..=3 {
        cluster.run(&split_args(&format!("submit job.yaml --wait --set train.trees={trees}"))).succeeded();
    }
    cluster.write("first.yaml", "version: 1\nname: first\nmodel: m@1\n");
    cluster.run(&split_args("triggers add first first.yaml --after nothing")).succeeded();
    std::fs::create_dir(cluster.folder().join("store/jobs/nightly")).unwrap();
    let files = ["store/jobs/nightly/job.yaml".to_owned(), format!("store/objects/{}.json", "a".repeat(64))];
    let files = files.map(|name| cluster.write(&name, r#"{"order":{}}"#));
    for file in &files {
        std::fs::File::open(file).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    }
    let cleaned = cluster.run(&split_args(&format!("{CLEAN} 1ms --keep-jobs 1ms --keep-versions 1"))).succeeded().json();
    assert_eq!(cleaned["versions"], serde_json::json!(["m@2"]));
    assert!(files.iter().all(|file| file.exists()));
    cluster.finish();
}
