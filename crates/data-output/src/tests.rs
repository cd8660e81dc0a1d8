//! Tests of the output commit protocols: overwrite, append, and recovery after a crash.

mod dead_jobs;
mod mock_store;
mod model;
mod real_servers;

use std::path::Path;
use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, RecordBatch};
use parquet::arrow::ArrowWriter;
use sheaf_data_storage::stores::StoreOptions;
use sheaf_table_spec::WriteMode;

use super::*;

fn stores(folder: &Path) -> StoreRegistry {
    StoreRegistry::new(StoreOptions { local_roots: vec![folder.to_owned()], ..StoreOptions::default() }).unwrap()
}

fn target(to: &Path, mode: WriteMode, writer: &str, token: &str) -> OutputTarget {
    OutputTarget {
        location: to.to_str().unwrap().into(),
        mode,
        format: None,
        writer: writer.into(),
        token: token.into(),
        first_job: None,
        ..OutputTarget::default()
    }
}

/// Stages and commits files that contain `text`, as the workers and the driver do.
async fn write(target: &OutputTarget, output: OutputCommitter, text: &str, files: usize) -> Result<String, ExecutionError> {
    let names: Vec<String> = (0..files).map(|i| format!("part-{i:05}.parquet")).collect();
    let staging = output.staging_directory();
    std::fs::create_dir_all(&staging).unwrap();
    for name in &names {
        std::fs::write(Path::new(&staging).join(staged_name(name)), text).unwrap();
    }
    assert!(staging.contains(&target.token));
    output.commit(names.into_iter().map(|name| StagedFile { name, rows: 1, ..StagedFile::default() }).collect()).await
}

async fn write_to(folder: &Path, target: &OutputTarget, text: &str, files: usize) -> Result<String, ExecutionError> {
    write(target, target.open(&stores(folder)).await?, text, files).await
}

/// Opens the object store committer on a local directory, so that it can be tested without an object store.
async fn objects(folder: &Path, target: &OutputTarget) -> Result<OutputCommitter, ExecutionError> {
    let protocol = ProtocolCommitter::Objects(ObjectCommitter::open(&stores(folder), target, SOLE_ATTEMPT).await?);
    Ok(OutputCommitter { protocol, lease: None, warnings: Vec::new() })
}

/// Returns the name and content of each data file in `to`, ignoring names that start with an underscore.
fn rows(to: &Path) -> Vec<(String, String)> {
    let names = std::fs::read_dir(to).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<String> = names.filter(|name| !name.starts_with('_')).collect();
    names.sort();
    names.into_iter().map(|name| (name.clone(), std::fs::read_to_string(to.join(name)).unwrap())).collect()
}

#[tokio::test]
async fn receipts_replace_markers_and_keep_a_retry_from_committing_again() {
    let folder = tempfile::tempdir().unwrap();
    let to = folder.path().join("out");
    let stores = stores(folder.path());
    let mut runs = Vec::new();
    for (token, mode) in [("1", WriteMode::Overwrite), ("2", WriteMode::Append), ("3", WriteMode::Overwrite)] {
        let mut run = target(&to, mode, "a", token);
        run.options.replaces_any_files = true;
        run.options.spark = Some(Default::default());
        assert!(run.find_committed(&stores).await.unwrap().is_none());
        write_to(folder.path(), &run, token, 1).await.unwrap();
        runs.push(run);
        for run in &runs {
            run.write_receipts(&stores, SOLE_ATTEMPT).await.unwrap();
            assert!(run.find_committed(&stores).await.unwrap().is_some());
        }
    }
    for run in &runs {
        write_to(folder.path(), run, "retried", 1).await.unwrap();
    }
    let mut files = staged_names::list_files(&to).unwrap();
    files.sort();
    assert_eq!(files, [".sheaf-runs/1", ".sheaf-runs/2", ".sheaf-runs/3", "_SUCCESS", "part-00000.parquet"]);
    assert_eq!(std::fs::read_to_string(to.join("part-00000.parquet")).unwrap(), "3");
}

#[tokio::test]
async fn resumed_run_finds_its_committed_output() {
    let folder = tempfile::tempdir().unwrap();
    let to = folder.path().join("out");
    for mode in [WriteMode::Overwrite, WriteMode::Append] {
        let (first, stores) = (target(&to, mode, "a", &format!("{mode:?}")), stores(folder.path()));
        assert!(first.find_committed(&stores).await.unwrap().is_none());
        write_to(folder.path(), &first, "one", 1).await.unwrap();
        assert_eq!(first.find_committed(&stores).await.unwrap().unwrap(), to.to_str().unwrap());
        assert!(target(&to, mode, "a", "later").find_committed(&stores).await.unwrap().is_none());
    }
    // Simulate a kill between the two renames. The old output has been moved away, and is deleted after the new commit.
    std::fs::rename(&to, folder.path().join(".out.t.old")).unwrap();
    write_to(folder.path(), &target(&to, WriteMode::Overwrite, "a", "t"), "two", 1).await.unwrap();
    assert_eq!(rows(&to), [("part-00000.parquet".to_owned(), "two".to_owned())]);
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 1);
}

#[tokio::test]
async fn only_the_owner_can_overwrite_an_output() {
    for by_objects in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        let to = folder.path().join("out");
        let replace = async |to: &Path, writer: &str, token: &str, text: &str, files: usize| {
            let target = target(to, WriteMode::Overwrite, writer, token);
            let output =
                if by_objects { objects(folder.path(), &target).await } else { target.open(&stores(folder.path())).await };
            write(&target, output?, text, files).await
        };
        replace(&to, "a", "1", "one", 3).await.unwrap();
        replace(&to, "a", "2", "two", 2).await.unwrap();
        let two = |name: &str| (name.to_owned(), "two".to_owned());
        assert_eq!(rows(&to), [two("part-00000.parquet"), two("part-00001.parquet")], "the third file is gone");
        assert!(replace(&to, "b", "3", "three", 1).await.unwrap_err().message.contains("written by `a`"));
        let foreign = folder.path().join("foreign");
        std::fs::create_dir(&foreign).unwrap();
        std::fs::write(foreign.join("x"), "x").unwrap();
        assert!(replace(&foreign, "a", "4", "no", 1).await.unwrap_err().message.contains("this job did not write"));
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 2, "no temporary folder is left");
        assert!(!to.join("_temporary").exists());
    }
}

#[tokio::test]
async fn append_keeps_existing_files_and_overwrite_removes_appended_ones() {
    let folder = tempfile::tempdir().unwrap();
    let to = folder.path().join("out");
    std::fs::create_dir(&to).unwrap();
    std::fs::write(to.join("somebodys.parquet"), "x").unwrap();
    write_to(folder.path(), &target(&to, WriteMode::Append, "a", "1"), "one", 2).await.unwrap();
    write_to(folder.path(), &target(&to, WriteMode::Append, "b", "2"), "two", 1).await.unwrap();
    let names: Vec<String> = rows(&to).into_iter().map(|(name, _)| name).collect();
    assert_eq!(names, ["part-1-00000.parquet", "part-1-00001.parquet", "part-2-00000.parquet", "somebodys.parquet"]);
    assert!(!to.join("_temporary").exists());
    // An output with several owners cannot be overwritten, but one with a single owner can.
    assert!(write_to(folder.path(), &target(&to, WriteMode::Overwrite, "a", "3"), "no", 1).await.is_err());
    let own = folder.path().join("own");
    for token in ["1", "2"] {
        write_to(folder.path(), &target(&own, WriteMode::Append, "a", token), "old", 1).await.unwrap();
    }
    let all = target(&own, WriteMode::Overwrite, "a", "3");
    write(&all, objects(folder.path(), &all).await.unwrap(), "new", 1).await.unwrap();
    assert_eq!(rows(&own), [("part-00000.parquet".to_owned(), "new".to_owned())]);
}

/// The plan has the form that older releases wrote.
#[tokio::test]
async fn an_interrupted_append_is_completed_by_its_own_job_and_rolled_back_by_any_other() {
    for moved in 0..3 {
        let folder = tempfile::tempdir().unwrap();
        let to = folder.path().join("out");
        let first = target(&to, WriteMode::Append, "a", "1");
        write_to(folder.path(), &first, "one", 3).await.unwrap();
        // Recreate the state in which only the first `moved` files have been committed.
        let staging = to.join("_temporary/1");
        std::fs::create_dir_all(&staging).unwrap();
        for (i, (name, _)) in rows(&to).into_iter().enumerate() {
            if i >= moved {
                std::fs::rename(to.join(&name), staging.join(name.replace("part-1-", "part-"))).unwrap();
            }
        }
        let marker: OutputMarker = serde_json::from_slice(&std::fs::read(to.join("_sheaf-1.json")).unwrap()).unwrap();
        std::fs::remove_file(to.join("_sheaf-1.json")).unwrap();
        let moves: Vec<_> = marker.files.iter().map(|name| (name.replace("part-1-", "part-"), name)).collect();
        let note = serde_json::json!({"marker": "_sheaf-1.json", "written": marker, "moves": moves, "replaced": []});
        std::fs::write(staging.join("commit.json"), note.to_string()).unwrap();
        if moved == 1 {
            let files =
                moves.iter().map(|(name, _)| StagedFile { name: name.clone(), rows: 1, ..StagedFile::default() }).collect();
            let commit = StagedCommit { attempt: SOLE_ATTEMPT, files, layout: None, scope: Default::default() };
            assert!(first.resume_commit(&stores(folder.path()), commit, 1).await.unwrap().is_some());
        } else {
            write_to(folder.path(), &target(&to, WriteMode::Append, "b", "2"), "two", 1).await.unwrap();
        }
        let found = rows(&to).into_iter().filter(|(_, text)| text == "one").count();
        assert_eq!(
            (found, to.join("_temporary").exists()),
            (if moved == 1 { 3 } else { 0 }, false),
            "{moved} files had been moved"
        );
    }
}

/// A partially committed output still belongs to its owner, and to no one else.
#[tokio::test]
async fn owner_can_overwrite_a_partial_commit() {
    let folder = tempfile::tempdir().unwrap();
    let to = folder.path().join("out");
    let staging = to.join("_temporary/1");
    std::fs::create_dir_all(&staging).unwrap();
    std::fs::write(to.join("part-00000.parquet"), "one").unwrap();
    std::fs::write(staging.join("part-00001.parquet"), "one").unwrap();
    let files = ["part-00000.parquet", "part-00001.parquet"];
    let written = serde_json::json!({"writer": "a", "token": "1", "rows": 2, "files": files});
    let moves = files.map(|name| [name, name]);
    let note = serde_json::json!({"marker": "_sheaf.json", "written": written, "moves": moves, "replaced": []});
    std::fs::write(staging.join("commit.json"), note.to_string()).unwrap();
    assert!(
        objects(folder.path(), &target(&to, WriteMode::Overwrite, "b", "2"))
            .await
            .unwrap_err()
            .message
            .contains("written by `a`")
    );
    let next = target(&to, WriteMode::Overwrite, "a", "2");
    write(&next, objects(folder.path(), &next).await.unwrap(), "two", 1).await.unwrap();
    assert_eq!(rows(&to), [("part-00000.parquet".to_owned(), "two".to_owned())]);
}

#[tokio::test]
async fn delta_table_can_be_created_over_the_files_of_a_killed_run() {
    let folder = tempfile::tempdir().unwrap();
    let to = folder.path().join("out");
    let table = OutputTarget { format: Some(TableFormat::Delta), ..target(&to, WriteMode::Overwrite, "a", "1") };
    std::fs::create_dir_all(to.join("run-1")).unwrap();
    std::fs::write(to.join("run-1/part-00000.parquet"), "half").unwrap();
    assert!(table.open(&stores(folder.path())).await.is_ok());
    std::fs::write(to.join("run-2.parquet"), "somebody's").unwrap();
    assert!(table.check(&stores(folder.path())).await.unwrap_err().message.contains("is not a Delta table"));
}

#[tokio::test]
async fn a_former_leader_does_not_remove_the_files_that_its_successor_committed() {
    let folder = tempfile::tempdir().unwrap();
    let stores = stores(folder.path());
    let table =
        OutputTarget { format: Some(TableFormat::Delta), ..target(&folder.path().join("out"), WriteMode::Append, "a", "1") };
    let (former, mut successor) = (table.open(&stores).await.unwrap(), table.open(&stores).await.unwrap());
    let rows = RecordBatch::try_from_iter([("id", Arc::new(Int64Array::from(vec![7])) as ArrayRef)]).unwrap();
    let layout = successor.plan_layout(rows.schema()).await.unwrap().unwrap();
    std::fs::create_dir_all(successor.staging_directory()).unwrap();
    let file = Path::new(&successor.staging_directory()).join("part-00000.parquet");
    let mut writer = ArrowWriter::try_new(std::fs::File::create(&file).unwrap(), rows.schema(), None).unwrap();
    writer.write(&rows).unwrap();
    let (footer, size) = (writer.close().unwrap(), file.metadata().unwrap().len());
    let delta = Some(layout.describe_file(rows.schema_ref(), &footer, &Default::default(), size, &[]).unwrap());
    let staged = StagedFile { name: "part-00000.parquet".to_owned(), rows: 1, delta, upload: None };
    successor.commit(vec![staged.clone()]).await.unwrap();
    former.discard().await;
    assert!(file.exists());

    // A file that a worker wrote to its own local disk must not be committed.
    let mut next = OutputTarget { token: "2".into(), ..table }.open(&stores).await.unwrap();
    next.plan_layout(rows.schema()).await.unwrap();
    assert!(next.commit(vec![staged]).await.unwrap_err().message.contains("run-2/part-00000.parquet not found"));
}

/// Stages one file in an attempt under its own name, as 0.4 did, and returns the commit that a leader would record.
async fn stage(stores: &StoreRegistry, target: &OutputTarget, attempt: u64, text: &str) -> (OutputCommitter, StagedCommit) {
    let output = target.open_attempt(stores, attempt).await.unwrap();
    std::fs::create_dir_all(output.staging_directory()).unwrap();
    std::fs::write(Path::new(&output.staging_directory()).join("part-00000.parquet"), text).unwrap();
    let files = vec![StagedFile { name: "part-00000.parquet".to_owned(), rows: 1, ..StagedFile::default() }];
    (output, StagedCommit { attempt, files, layout: None, scope: Default::default() })
}

#[tokio::test]
async fn a_successor_completes_a_decided_commit_and_former_leaders_cannot_disturb_it() {
    for mode in [WriteMode::Overwrite, WriteMode::Append] {
        let folder = tempfile::tempdir().unwrap();
        let (to, stores) = (folder.path().join("out"), stores(folder.path()));
        let run = target(&to, mode, "a", "t");
        let (undecided, abandoned_commit) = stage(&stores, &run, 1, "abandoned").await;
        let (decided, commit) = stage(&stores, &run, 2, "decided").await;
        assert!(!Path::new(&undecided.staging_directory()).exists(), "{mode:?}: an earlier attempt must be removed");
        assert_eq!(run.resume_commit(&stores, abandoned_commit, 1).await.unwrap(), None, "{mode:?}");
        undecided.discard().await;
        for attempt in [3, 4] {
            assert!(run.resume_commit(&stores, commit.clone(), attempt).await.unwrap().is_some(), "{mode:?}");
        }
        // The former leader finds that its run has committed.
        decided.commit(commit.files).await.unwrap();
        assert_eq!(rows(&to).into_iter().map(|(_, text)| text).collect::<Vec<_>>(), ["decided"], "{mode:?}");
        assert_eq!((std::fs::read_dir(folder.path()).unwrap().count(), to.join("_temporary").exists()), (1, false), "{mode:?}");
    }
}

#[tokio::test]
async fn a_commit_that_stopped_between_its_renames_is_completed() {
    let folder = tempfile::tempdir().unwrap();
    let (to, stores) = (folder.path().join("out"), stores(folder.path()));
    write_to(folder.path(), &target(&to, WriteMode::Overwrite, "a", "s"), "old", 2).await.unwrap();
    let run = target(&to, WriteMode::Overwrite, "a", "t");
    let (output, commit) = stage(&stores, &run, 1, "new").await;
    std::fs::rename(&to, Path::new(&output.staging_directory()).with_file_name("old")).unwrap();
    drop(output);
    assert!(run.resume_commit(&stores, commit, 2).await.unwrap().is_some());
    assert_eq!(rows(&to), [("part-00000.parquet".to_owned(), "new".to_owned())]);
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 1);
}

#[tokio::test]
async fn a_plan_that_is_written_again_after_its_commit_is_not_applied() {
    let folder = tempfile::tempdir().unwrap();
    let to = folder.path().join("out");
    let later = target(&to, WriteMode::Overwrite, "a", "2");
    write(&later, objects(folder.path(), &later).await.unwrap(), "two", 2).await.unwrap();
    let written = serde_json::json!({"writer": "a", "token": "1", "rows": 1, "files": ["part-00000.parquet"]});
    let (moves, replaced) = ([["part-00000.parquet"; 2]], ["part-00001.parquet"]);
    let plan = serde_json::json!({"marker": "_sheaf.json", "written": written, "moves": moves, "replaced": replaced});
    std::fs::create_dir_all(to.join("_temporary/1-1")).unwrap();
    std::fs::write(to.join("_temporary/1-1/commit.json"), plan.to_string()).unwrap();
    assert!(objects::find_committed(&stores(folder.path()), &later).await.unwrap().is_some());
    assert_eq!(rows(&to).into_iter().map(|(_, text)| text).collect::<Vec<_>>(), ["two", "two"]);
}

#[tokio::test]
async fn an_append_to_a_partly_overwritten_directory_names_the_interrupted_job() {
    let folder = tempfile::tempdir().unwrap();
    let to = folder.path().join("out");
    std::fs::create_dir_all(to.join("_temporary/J")).unwrap();
    let written = serde_json::json!({"writer": "a", "token": "J", "rows": 1, "files": ["part-00000.parquet"]});
    let plan = serde_json::json!({"marker": "_sheaf.json", "written": written, "replaced": []});
    std::fs::write(to.join("_temporary/J/commit.json"), plan.to_string()).unwrap();
    let error = write_to(folder.path(), &target(&to, WriteMode::Append, "a", "2"), "two", 1).await.unwrap_err();
    assert!(error.message.contains("(job J) was interrupted") && error.message.ends_with("nothing was published"), "{error}");
    assert_eq!(rows(&to), []);
}

#[tokio::test]
async fn nothing_is_written_in_or_above_a_directory_with_a_log() {
    let folder = tempfile::tempdir().unwrap();
    for file in ["lake/orders/_delta_log/0.json", "stream/_spark_metadata/0", "hive/day=1/delta_0000001_0000001_0000/000000_0"] {
        std::fs::create_dir_all(folder.path().join(file).parent().unwrap()).unwrap();
        std::fs::write(folder.path().join(file), "x").unwrap();
    }
    for (to, expected) in [
        ("lake/orders/day=2", "the Delta table"),
        ("lake", "the Delta table"),
        ("stream", "Spark stream"),
        ("stream/day=2", "Spark stream"),
        ("hive", "Hive transactional"),
    ] {
        for (mode, format) in
            [(WriteMode::Append, None), (WriteMode::Overwrite, None), (WriteMode::Append, Some(TableFormat::Delta))]
        {
            let target = OutputTarget { format, ..target(&folder.path().join(to), mode, "a", "1") };
            let error = target.check(&stores(folder.path())).await.unwrap_err();
            assert!(error.message.contains(expected), "{to}: {error}");
        }
    }
}

#[tokio::test]
async fn a_successor_commits_the_files_of_a_decided_delta_version_once() {
    let folder = tempfile::tempdir().unwrap();
    let stores = stores(folder.path());
    let table =
        OutputTarget { format: Some(TableFormat::Delta), ..target(&folder.path().join("out"), WriteMode::Append, "a", "1") };
    let (abandoned, _) = stage(&stores, &table, 1, "abandoned").await;
    let (mut former, mut commit) = stage(&stores, &table, 2, "").await;
    assert!(!Path::new(&abandoned.staging_directory()).exists());
    let rows = RecordBatch::try_from_iter([("id", Arc::new(Int64Array::from(vec![7])) as ArrayRef)]).unwrap();
    let layout = former.plan_layout(rows.schema()).await.unwrap().unwrap();
    let file = Path::new(&former.staging_directory()).join("part-00000.parquet");
    let mut writer = ArrowWriter::try_new(std::fs::File::create(&file).unwrap(), rows.schema(), None).unwrap();
    writer.write(&rows).unwrap();
    let (footer, size) = (writer.close().unwrap(), file.metadata().unwrap().len());
    commit.files[0].delta = Some(layout.describe_file(rows.schema_ref(), &footer, &Default::default(), size, &[]).unwrap());
    commit.layout = Some(layout);
    let stored = serde_json::from_str(&serde_json::to_string(&commit).unwrap()).unwrap();
    assert!(table.resume_commit(&stores, stored, 3).await.unwrap().is_some());
    former.commit(commit.files).await.unwrap();
    assert!(table.find_committed(&stores).await.unwrap().is_some());
    assert_eq!(std::fs::read_dir(folder.path().join("out/_delta_log")).unwrap().count(), 1);
    assert!(file.exists());
}

#[tokio::test]
async fn output_must_be_inside_an_allowed_root() {
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path().join("root");
    std::fs::create_dir(&root).unwrap();
    std::os::unix::fs::symlink("/etc", root.join("link")).unwrap();
    let stores = stores(&root);
    let here = |name: &str| root.join(name);
    let outside = [
        "/etc/out".into(),
        "file:///etc/out".into(),
        "out".into(),
        "s3://other/out".into(),
        "http://metadata.invalid/".into(),
        here("link/out"),
        here("../out"),
        here("..%2fout"),
        "/".into(),
    ];
    for to in outside {
        for mode in [WriteMode::Overwrite, WriteMode::Append] {
            let target = target(&to, mode, "a", "t");
            assert!(target.check(&stores).await.is_err(), "{}", to.display());
            assert!(target.open(&stores).await.is_err(), "{}", to.display());
        }
    }
    assert!(target(&here(""), WriteMode::Overwrite, "a", "t").check(&stores).await.is_err(), "the root itself is not replaced");
    assert!(target(&here("new/out/"), WriteMode::Overwrite, "a", "t").check(&stores).await.is_ok());
    assert_eq!(std::fs::read_dir(&root).unwrap().count(), 1, "a check must not create anything");
}

#[tokio::test]
async fn a_retry_does_not_bring_back_replaced_partitions() {
    let folder = tempfile::tempdir().unwrap();
    let to = folder.path().canonicalize().unwrap().join("out");
    for (token, text) in [("1", "old"), ("2", "new"), ("1", "old")] {
        write_to(folder.path(), &target(&to, WriteMode::OverwritePartitions, "a", token), text, 1).await.unwrap();
    }
    assert_eq!(rows(&to), [("part-2-00000.parquet".to_owned(), "new".to_owned())]);
}
