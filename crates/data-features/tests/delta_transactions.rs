//! A run commits to a Delta table once, also after a checkpoint has dropped its transaction.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::fs;
use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Schema};
use serde_json::json;
use sheaf_data_formats::lake::delta::commit::DeltaWriteOptions;
use sheaf_data_formats::lake::delta::write;
use sheaf_table_spec::WriteMode;

use crate::support::TestDirectory;

/// Returns the ID of a job. A higher number gives a later one.
fn job_id(number: u32) -> String {
    format!("01H{number:023}")
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_run_is_found_in_the_commits_and_is_an_error_once_they_have_expired() {
    let folder = TestDirectory::new();
    let (stores, lake) = (&folder.stores, &folder.location("lake"));
    let schema = Arc::new(Schema::new(vec![Field::new("id", DataType::Int64, true)]));
    let commit = async |number: u32| {
        let options = DeltaWriteOptions { run: job_id(number), mode: WriteMode::Append, ..DeltaWriteOptions::default() };
        let layout = write::plan_layout(stores, lake, Arc::clone(&schema), options.clone()).await.unwrap();
        write::commit_files(stores, lake, options, layout, Vec::new()).await
    };
    let locate = |version: u32| folder.path(&format!("lake/_delta_log/{version:020}.json"));
    commit(1).await.unwrap();
    for version in 1..=1_000 {
        let action = json!({"txn": {"appId": format!("sheaf-{}", job_id(version + 10)), "version": 0}});
        fs::write(locate(version), action.to_string()).unwrap();
    }
    // This commit writes a checkpoint.
    commit(5_000).await.unwrap();

    commit(1).await.unwrap();
    assert!(!locate(1_002).exists(), "the first run has committed again");
    commit(2).await.unwrap();
    assert!(locate(1_002).exists(), "an old run that had not committed was taken for one that had");

    fs::remove_file(locate(0)).unwrap();
    let error = commit(1).await.unwrap_err().to_string();
    assert!(error.contains("may have committed already"), "{error}");
}
