//! Object store conformance tests for the in-memory store, the local file system, and an in-process S3-compatible
//! server.
//!
//! Further tests cover what Sheaf adds on top: helper methods and prefixes.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{Error, GetOptions, ObjectStore, ObjectStoreExt, PutMode};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::{StoreOptions, StoreRegistry};

use crate::directory::TestDirectory;
use crate::s3_server::start_s3_server;

async fn bytes(store: &dyn ObjectStore, path: &Path) -> Bytes {
    store.get(path).await.unwrap().bytes().await.unwrap()
}

async fn check_conformance(store: Arc<dyn ObjectStore>, root: Path) {
    let store = store.as_ref();
    let (one, two) = (root.clone().join("a").join("one.bin"), root.clone().join("b").join("two bin.txt"));
    assert!(matches!(store.get(&one).await, Err(Error::NotFound { .. })));
    assert!(matches!(store.head(&one).await, Err(Error::NotFound { .. })));

    store.put(&one, Bytes::from_static(b"0123456789").into()).await.unwrap();
    store.put(&two, Bytes::new().into()).await.unwrap();
    assert_eq!(bytes(store, &one).await, "0123456789");
    assert_eq!(bytes(store, &two).await, "");
    assert_eq!(store.get_range(&one, 3..6).await.unwrap(), "345");
    assert_eq!(store.get_ranges(&one, &[0..1, 8..10]).await.unwrap(), ["0", "89"]);

    let created = store.put_opts(&one, Bytes::from_static(b"x").into(), PutMode::Create.into()).await;
    assert!(matches!(created, Err(Error::AlreadyExists { .. } | Error::Precondition { .. })), "{created:?}");
    assert_eq!(bytes(store, &one).await, "0123456789");

    let before = store.head(&one).await.unwrap();
    assert_eq!((before.size, before.e_tag.is_some()), (10, true));
    let same = GetOptions { if_match: before.e_tag.clone(), ..Default::default() };
    assert_eq!(store.get_opts(&one, same.clone()).await.unwrap().meta.e_tag, before.e_tag);
    store.put(&one, Bytes::from_static(b"9876543210").into()).await.unwrap();
    let after = store.head(&one).await.unwrap();
    assert_ne!(before.e_tag, after.e_tag, "different content of the same size has a different ETag");
    // A server may ignore the precondition, but then its response has the new ETag.
    match store.get_opts(&one, same).await {
        Err(error) => assert!(matches!(error, Error::Precondition { .. }), "{error}"),
        Ok(result) => assert_ne!(result.meta.e_tag, before.e_tag),
    }

    let listed = |prefix: Path| async move {
        let mut paths: Vec<_> = store.list(Some(&prefix)).map_ok(|m| m.location).try_collect().await.unwrap();
        paths.sort();
        paths
    };
    assert_eq!(listed(root.clone()).await, [one.clone(), two.clone()]);
    assert_eq!(listed(root.clone().join("a")).await, std::slice::from_ref(&one));
    assert!(listed(root.clone().join("nothing")).await.is_empty());

    let mut upload = store.put_multipart(&two).await.unwrap();
    upload.put_part(vec![7u8; 6 << 20].into()).await.unwrap();
    upload.put_part(Bytes::from_static(b"end").into()).await.unwrap();
    upload.complete().await.unwrap();
    assert_eq!(store.get_range(&two, (6 << 20) - 1..(6 << 20) + 3).await.unwrap(), &b"\x07end"[..]);

    store.delete(&one).await.unwrap();
    store.delete(&two).await.unwrap();
    assert!(listed(root).await.is_empty());
}

#[tokio::test]
async fn memory_conforms() {
    check_conformance(Arc::new(InMemory::new()), Path::from("root")).await;
}

#[tokio::test]
async fn local_conforms() {
    let folder = TestDirectory::new();
    let (store, root) = folder.stores.resolve(&folder.location("root")).unwrap();
    check_conformance(store, root).await;
}

#[tokio::test]
async fn s3_conforms() {
    let dir = tempfile::tempdir().unwrap();
    let stores =
        StoreRegistry::new(StoreOptions { remotes: vec![start_s3_server(dir.path()).await], ..StoreOptions::default() }).unwrap();
    let (store, root) = stores.resolve("s3://bucket/area/root").unwrap();
    check_conformance(store, root).await;
}

async fn check_helpers(stores: &StoreRegistry, folder: &str) {
    let one = format!("{folder}/x/one");
    assert_eq!(stores.size(&one).await.unwrap(), None);
    assert!(matches!(stores.get(&one).await, Err(DataError::NotFound { .. })));
    assert!(stores.put_if_absent(&one, Bytes::from_static(b"first")).await.unwrap());
    assert!(!stores.put_if_absent(&one, Bytes::from_static(b"second")).await.unwrap());
    assert_eq!(stores.get(&one).await.unwrap(), "first");
    stores.put_atomic(&one, Bytes::from_static(b"third")).await.unwrap();
    assert_eq!(stores.get(&one).await.unwrap(), "third");
    assert_eq!(stores.size(&one).await.unwrap(), Some(5));
    stores.put_atomic(&format!("{folder}/a"), Bytes::new()).await.unwrap();
    assert_eq!(stores.list(folder).await.unwrap(), [format!("{folder}/a"), one.clone()]);
    stores.delete(&one).await.unwrap();
    stores.delete(&one).await.unwrap();
    assert_eq!(stores.delete_directory(folder).await.unwrap(), 1);
    assert!(stores.list(folder).await.unwrap().is_empty());
}

#[tokio::test]
async fn helpers_work_on_local_folders_and_s3() {
    let folder = TestDirectory::new();
    check_helpers(&folder.stores, &folder.stores.canonical(&folder.location("area")).unwrap()).await;
    let dir = tempfile::tempdir().unwrap();
    let stores =
        StoreRegistry::new(StoreOptions { remotes: vec![start_s3_server(dir.path()).await], ..StoreOptions::default() }).unwrap();
    check_helpers(&stores, "s3://bucket/area").await;
}

#[tokio::test]
async fn partial_uploads_are_not_listed_and_are_deleted_with_their_directory() {
    let folder = TestDirectory::new();
    let jobs = folder.location("jobs");
    let log = format!("{jobs}/j/log.jsonl");
    folder.stores.put_atomic(&log, Bytes::from_static(b"line")).await.unwrap();
    // This is how `LocalFileSystem` names an unfinished upload.
    let unfinished = format!("{log}#1");
    std::fs::write(&unfinished, "li").unwrap();
    std::fs::write(format!("{jobs}/j/kept#1a"), "an object").unwrap();
    assert_eq!(folder.stores.list(&jobs).await.unwrap(), [format!("{jobs}/j/kept#1a"), log]);
    assert_eq!(folder.stores.delete_directory(&jobs).await.unwrap(), 2);
    assert!(!std::fs::exists(&unfinished).unwrap());
}

#[tokio::test]
async fn only_one_of_many_writers_creates_an_object() {
    let folder = TestDirectory::new();
    let location = folder.location("race");
    let writes = (0..16).map(|i| folder.stores.put_if_absent(&location, Bytes::from(vec![i; 1000])));
    let wrote = futures::future::try_join_all(writes).await.unwrap();
    assert_eq!(wrote.iter().filter(|w| **w).count(), 1);
    let winner = wrote.iter().position(|w| *w).unwrap() as u8;
    assert!(folder.stores.get(&location).await.unwrap().iter().all(|b| *b == winner));
}

#[tokio::test]
async fn secrets_are_redacted() {
    let dir = tempfile::tempdir().unwrap();
    let mut prefix = start_s3_server(dir.path()).await;
    let options = StoreOptions { remotes: vec![prefix.clone()], ..StoreOptions::default() };
    let stores = StoreRegistry::new(options.clone()).unwrap();
    assert!(!format!("{options:?} {stores:?}").contains("canary"), "{stores:?}");
    let text = serde_json::to_string(&prefix.settings).unwrap();
    prefix.settings = serde_json::from_str(&text.replace("secret-canary", "wrong")).unwrap();
    let stores = StoreRegistry::new(StoreOptions { remotes: vec![prefix], ..StoreOptions::default() }).unwrap();
    let error = stores.get("s3://bucket/area/x").await.unwrap_err();
    assert!(!error.is_retryable(), "{error:?}");
}
