//! Datasets on an S3-compatible server.
#![expect(clippy::unwrap_used, reason = "tests")]

use serde_json::json;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::{StoreOptions, StoreRegistry};
use sheaf_sql_planner::execution_context::ExecutionContext;

use crate::support::s3_server::start_s3_server;
use crate::support::*;

#[tokio::test]
async fn s3_dataset_matches_the_local_one_and_is_pinned() {
    let folder = TestDirectory::new();
    write_table(&folder, "data");
    let dir = tempfile::tempdir().unwrap();
    let prefix = start_s3_server(dir.path()).await;
    let stores = StoreRegistry::new(StoreOptions { remotes: vec![prefix], ..StoreOptions::default() }).unwrap();
    for location in folder.stores.list(&folder.location("data")).await.unwrap() {
        let name = location.split("/data/").last().unwrap();
        let bytes = folder.stores.get(&location).await.unwrap();
        stores.put_atomic(&format!("s3://bucket/area/data/{name}"), bytes).await.unwrap();
    }
    let more = json!({"shard_rows": 64, "prepare": "SELECT * FROM t WHERE amount > 0"});
    let local = prepare_dataset(&folder, &folder.job("data", more.clone())).await;
    let planned =
        sheaf_data_features::plan::plan(&job("s3://bucket/area/data/", more), &ExecutionContext::new(stores.clone()), NOW_NS)
            .await
            .unwrap();
    let remote = run_required_pass(planned, &stores, "s3://bucket/area/out").await.unwrap();
    assert_eq!(read_all(&remote, &stores).await, read_all(&local, &folder.stores).await);

    let changed = &remote.files[3].location;
    let mut bytes = stores.get(changed).await.unwrap().to_vec();
    bytes[1000] ^= 1;
    stores.put_atomic(changed, bytes.into()).await.unwrap();
    // A process that holds the pinned version of a small file still reads that version.
    assert_eq!(read_all(&remote, &stores).await, read_all(&local, &folder.stores).await);
    while stores.input_cache().evict_one() {}
    let error = read(&remote, &stores, 0..remote.shard_count()).await.unwrap_err();
    assert!(matches!(&error, DataError::InputChanged { file } if file == changed), "{error}");
}
