//! Tests of the cleanup after dead jobs, on a local disk and in an object store.

use std::time::{Duration, SystemTime};

use serde_json::{Value, json};

use super::mock_store::start_mock_store;
use super::*;
use crate::staged_names::list_files;

/// Changes one field of the process in a lease.
async fn edit_lease(stores: &StoreRegistry, file: &str, key: &str, value: Value) {
    let mut lease: Value = serde_json::from_slice(&stores.get(file).await.unwrap()).unwrap();
    lease["process"][key] = value;
    stores.put_atomic(file, lease.to_string().into()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_writer_removes_the_files_of_dead_jobs_only() {
    let folder = tempfile::tempdir().unwrap();
    let rows = folder.path().join("rows");
    std::fs::write(&rows, "rows").unwrap();
    let (remote, state) = start_mock_store("s3");
    let roots = [remote.prefix.clone(), folder.path().display().to_string()];
    let options = StoreOptions { local_roots: vec![folder.path().to_owned()], remotes: vec![remote], ..StoreOptions::default() };
    let stores = StoreRegistry::new(options).unwrap();
    let kinds = [(WriteMode::Overwrite, None), (WriteMode::Append, None), (WriteMode::Append, Some(TableFormat::Delta))];
    for (number, (root, (mode, format))) in roots.iter().flat_map(|root| kinds.map(|kind| (root, kind))).enumerate() {
        let parent = format!("{root}/{number}");
        let job = |token: &str| OutputTarget { format, ..target(&Path::new(&parent).join("out"), mode, "a", token) };
        let list = async |token: &str| {
            // The store's own listing skips hidden directories on a local disk.
            let files = match is_remote(&parent) {
                true => stores.list(&parent).await.unwrap(),
                false => list_files(Path::new(&parent)).unwrap().iter().map(|name| format!("{parent}/{name}")).collect(),
            };
            Vec::from_iter(files.into_iter().filter(|file| file.contains(token)))
        };
        let mut outputs = Vec::new();
        for (token, attempt) in [("KILLED", SOLE_ATTEMPT), ("LIVING", SOLE_ATTEMPT), ("RESUMABLE", 1)] {
            let output = job(token).open_attempt(&stores, attempt).await.unwrap();
            let staging = output.staging_directory();
            match output.upload_prefix() {
                Some(prefix) => {
                    drop(stage_upload(&stores, (&staging, &prefix), "part-0.parquet", &rows, &Default::default()).await.unwrap())
                }
                None => stores.put_file(&format!("{staging}/{}", staged_name("part-0.parquet")), &rows).await.unwrap(),
            }
            outputs.push(output);
        }
        let kept = [list("LIVING").await, list("RESUMABLE").await];
        // The ID of the killed job's process now belongs to this one.
        let lease = list("KILLED").await.into_iter().find(|file| file.contains("/lease")).unwrap();
        edit_lease(&stores, &lease, "start_ticks", json!(0)).await;

        job("NEXT").open(&stores).await.unwrap().discard().await;
        assert!(list("KILLED").await.is_empty(), "{parent}");
        assert_eq!([list("LIVING").await, list("RESUMABLE").await], kept);

        for token in ["LIVING", "RESUMABLE"] {
            job(token).remove_staged_files(&stores).await.unwrap();
        }
        assert_eq!(list("").await, Vec::<String>::new());
        assert!(state.lock().unwrap().uploads.is_empty());
    }
}

#[tokio::test]
async fn only_the_lease_of_another_machine_expires() {
    for (is_elsewhere, hours, is_kept) in [(false, 1000, true), (true, 23, true), (true, 25, false)] {
        let folder = tempfile::tempdir().unwrap();
        let stores = stores(folder.path());
        let output = target(&folder.path().join("day=1"), WriteMode::Overwrite, "a", "1").open(&stores).await.unwrap();
        let lease = folder.path().join(".day=1.1.tmp/lease");
        if is_elsewhere {
            edit_lease(&stores, lease.to_str().unwrap(), "scope", json!("elsewhere")).await;
        }
        std::fs::File::open(lease).unwrap().set_modified(SystemTime::now() - Duration::from_secs(hours * 3600)).unwrap();
        write_to(folder.path(), &target(&folder.path().join("day=2"), WriteMode::Overwrite, "a", "2"), "two", 1).await.unwrap();
        assert_eq!(Path::new(&output.staging_directory()).exists(), is_kept, "{hours} hours");
    }
}

#[tokio::test]
async fn the_previous_output_returns_if_a_job_died_between_its_renames() {
    let folder = tempfile::tempdir().unwrap();
    let to = folder.path().join("out");
    let stores = stores(folder.path());
    write_to(folder.path(), &target(&to, WriteMode::Overwrite, "a", "s"), "old", 1).await.unwrap();
    let run = target(&to, WriteMode::Overwrite, "a", "t");
    let (output, _) = stage(&stores, &run, 1, "new").await;
    std::fs::rename(&to, Path::new(&output.staging_directory()).with_file_name("old")).unwrap();
    run.remove_staged_files(&stores).await.unwrap();
    assert_eq!(rows(&to), [("part-00000.parquet".to_owned(), "old".to_owned())]);
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 1);
}

#[tokio::test]
async fn delta_files_whose_commit_may_be_under_way_are_kept() {
    let folder = tempfile::tempdir().unwrap();
    let stores = stores(folder.path());
    let to = folder.path().join("out");
    let table = OutputTarget { format: Some(TableFormat::Delta), ..target(&to, WriteMode::Append, "a", "1") };
    stage(&stores, &table, 1, "rows").await;
    std::fs::remove_file(to.join("run-1-1/_uncommitted")).unwrap();
    table.remove_staged_files(&stores).await.unwrap();
    assert!(to.join("run-1-1/part-00000.parquet").exists());
}
