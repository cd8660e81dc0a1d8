//! Path confinement: no location outside the configured directories and prefixes can be resolved.
#![expect(clippy::unwrap_used, reason = "tests")]

use serde_json::json;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::{RemoteStoreConfig, StoreOptions, StoreRegistry};

use crate::directory::TestDirectory;

fn with_bucket(folder: &TestDirectory) -> StoreRegistry {
    let access = serde_json::from_value(json!({"endpoint": "http://127.0.0.1:9", "allow_http": true})).unwrap();
    let remotes = vec![RemoteStoreConfig { prefix: "s3://bucket/mine".into(), settings: access }];
    StoreRegistry::new(StoreOptions { local_roots: vec![folder.dir.path().to_owned()], remotes, ..StoreOptions::default() })
        .unwrap()
}

#[tokio::test]
async fn locations_outside_are_denied() {
    let folder = TestDirectory::new();
    let stores = with_bucket(&folder);
    let inside = folder.dir.path().display().to_string();
    for location in [
        "/etc/passwd",
        "file:///etc/passwd",
        "file://localhost/etc/passwd",
        "file:/etc/passwd",
        "etc/passwd",
        "s3://other/x.parquet",
        "s3://bucket/x.parquet",
        "s3://bucket/mine-not/x.parquet",
        "s3://bucket/mine/../x.parquet",
        "s3://bucket/mine/..%2fx.parquet",
        "s3://user@bucket/mine/x",
        "http://metadata.invalid/latest/meta-data/",
        "https://outside.invalid/x.parquet",
        "ftp://x/y",
        "",
        "/",
        &format!("{inside}/../x"),
        &format!("{inside}/..%2fx"),
        &format!("{inside}/..%2F..%2Fetc/passwd"),
        &format!("{inside}/a/../../x"),
        &format!("file://{inside}/../x"),
        &format!("file://{inside}/%2e%2e/x"),
        &format!("file://{inside}/a%2fb"),
        &format!("{inside}/a\0b"),
    ] {
        let result = stores.resolve(location);
        assert!(matches!(result, Err(DataError::Denied { .. })), "{location}: {result:?}");
    }
    for location in [format!("{inside}/x.parquet"), format!("file://{inside}/x.parquet"), "s3://bucket/mine/x".into()]
        .into_iter()
        // Partition directories may contain escaped slashes.
        .chain([format!("{inside}/by=a%2Fb/x.parquet"), "s3://bucket/mine/by=a%2Fb/x".into()])
    {
        stores.resolve(&location).unwrap();
    }
}
