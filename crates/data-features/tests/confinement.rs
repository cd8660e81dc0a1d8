//! Path confinement: table paths, SQL, symlinks and DataFusion cannot reach anything outside the configured directories
//! and prefixes.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::os::unix::fs::symlink;

use crate::support::*;
use serde_json::json;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::{RemoteStoreConfig, StoreOptions, StoreRegistry};
use sheaf_sql_planner::session::create_session;

fn with_bucket(folder: &TestDirectory) -> StoreRegistry {
    let access = serde_json::from_value(json!({"endpoint": "http://127.0.0.1:9", "allow_http": true})).unwrap();
    let remotes = vec![RemoteStoreConfig { prefix: "s3://bucket/mine".into(), settings: access }];
    StoreRegistry::new(StoreOptions { local_roots: vec![folder.dir.path().to_owned()], remotes, ..StoreOptions::default() })
        .unwrap()
}

#[tokio::test]
async fn symlinks_out_of_a_root_are_denied() {
    let folder = TestDirectory::new();
    let outside = tempfile::tempdir().unwrap();
    write_parquet(&outside.path().join("secret.parquet"), &rows(0, 5), 5);
    write_parquet(&folder.path("data/ok.parquet"), &rows(0, 5), 5);
    symlink(outside.path(), folder.path("folder")).unwrap();
    symlink(outside.path().join("secret.parquet"), folder.path("file.parquet")).unwrap();
    symlink("/etc/does-not-exist-yet", folder.path("dangling")).unwrap();
    for name in ["folder/secret.parquet", "folder", "folder/new", "file.parquet", "dangling"] {
        let result = folder.stores.resolve(&folder.location(name));
        assert!(matches!(result, Err(DataError::Denied { .. })), "{name}: {result:?}");
    }
    // An escaping symlink among a table's files fails the listing. It is neither followed nor silently skipped.
    symlink(outside.path(), folder.path("data/more")).unwrap();
    for path in ["data", "data/**/*.parquet", "*/*/*.parquet"] {
        let error = plan_error(&folder, &folder.job(path, json!({}))).await;
        let DataError::Job(error) = error else { panic!("{path}: {error:?}") };
        assert_eq!(error.path, "tables.t");
        assert!(error.message.contains("outside") || error.message.contains("leads out"), "{error}");
    }
    // A symlink that does not match the table's pattern is ignored.
    assert_eq!(prepare_dataset(&folder, &folder.job("data/*.parquet", json!({}))).await.rows(), 5);
    // A link that stays inside is fine.
    std::fs::remove_file(folder.path("data/more")).unwrap();
    symlink(folder.path("data/ok.parquet"), folder.path("data/again.parquet")).unwrap();
    assert_eq!(prepare_dataset(&folder, &folder.job("data", json!({}))).await.rows(), 10);
}

#[tokio::test]
async fn unrelated_symlinks_and_hidden_directories_are_ignored() {
    let folder = TestDirectory::new();
    write_parquet(&folder.path("data/x.parquet"), &rows(0, 5), 5);
    for name in ["data/.venv/bin", "data/venv/bin"] {
        std::fs::create_dir_all(folder.path(name)).unwrap();
        symlink("/etc/passwd", folder.path(name).join("python")).unwrap();
    }
    std::fs::write(folder.path("data/.venv/hidden.parquet"), "no parquet").unwrap();
    for path in ["data", "data/*.parquet", "data/**/*.parquet", "**/*.parquet"] {
        assert_eq!(prepare_dataset(&folder, &folder.job(path, json!({}))).await.rows(), 5, "{path}");
    }
    symlink("/etc/passwd", folder.path("data/linked.parquet")).unwrap();
    for path in ["data", "data/*.parquet", "data/linked.parquet"] {
        let error = plan_error(&folder, &folder.job(path, json!({}))).await;
        assert!(matches!(&error, DataError::Job(e) if e.path == "tables.t"), "{path}: {error:?}");
    }
}

#[tokio::test]
async fn row_ids_use_unresolved_paths_in_sorted_order() {
    let ids_of = |names: [&'static str; 2]| async move {
        let folder = TestDirectory::new();
        write_parquet(&folder.path("real/x.parquet"), &rows(0, 5), 5);
        std::fs::create_dir(folder.path("data")).unwrap();
        for name in names {
            symlink(folder.path("real"), folder.path("data").join(name)).unwrap();
        }
        symlink(folder.path("data"), folder.path("real/up")).unwrap();
        symlink(folder.path("real/x.parquet"), folder.path("today.parquet")).unwrap();
        symlink(folder.path("real/x.parquet"), folder.path("other.pq")).unwrap();
        let mut found = Vec::new();
        for path in ["data", "today.parquet", "other.pq", "real/x.parquet"] {
            let dataset = prepare_dataset(&folder, &folder.job(path, json!({}))).await;
            found.push(row_ids_of(&read_all(&dataset, &folder.stores).await));
        }
        found
    };
    let (one, two) = (ids_of(["a", "b"]).await, ids_of(["b", "a"]).await);
    assert_eq!(one, two);
    assert!(one[0].len() >= 10, "a directory reachable through two symlinks is read twice: {}", one[0].len());
    let [_, today, other, real] = one.as_slice() else { panic!() };
    assert!(today != real && today != other && other != real, "a symlink has its own name");
}

#[tokio::test]
async fn glob_characters_in_existing_names_are_literal() {
    let folder = TestDirectory::new();
    write_parquet(&folder.path("[a] *?/x[1].parquet"), &rows(0, 5), 5);
    write_parquet(&folder.path("[a] *?/y.parquet"), &rows(0, 7), 5);
    write_parquet(&folder.path("a/y.parquet"), &rows(0, 11), 5);
    let cases =
        [("[a] *?/x[1].parquet", 5), ("[a] *?", 12), ("[a] *?/*.parquet", 12), ("[a]/*.parquet", 11), ("[a] *?/[xy]*", 12)];
    for (path, expected) in cases {
        assert_eq!(prepare_dataset(&folder, &folder.job(path, json!({}))).await.rows(), expected, "{path}");
    }
}

#[tokio::test]
async fn a_link_that_appears_later_is_not_followed() {
    let folder = TestDirectory::new();
    let outside = tempfile::tempdir().unwrap();
    let secret = outside.path().join("secret.parquet");
    write_parquet(&secret, &rows(0, 5), 5);
    write_parquet(&folder.path("data/x.parquet"), &rows(0, 5), 5);
    let dataset = prepare_dataset(&folder, &folder.job("data", json!({}))).await;
    let (store, path) = folder.stores.resolve(&folder.location("data/x.parquet")).unwrap();
    std::fs::remove_file(folder.path("data/x.parquet")).unwrap();
    symlink(&secret, folder.path("data/x.parquet")).unwrap();
    assert!(read(&dataset, &folder.stores, 0..1).await.is_err());
    let error = object_store::ObjectStoreExt::get(store.as_ref(), &path).await.unwrap_err();
    assert!(matches!(error, object_store::Error::PermissionDenied { .. }), "{error}");
    assert!(matches!(
        folder.stores.put_atomic(&folder.location("data/x.parquet"), "x".into()).await,
        Err(DataError::Denied { .. })
    ));
    assert!(std::fs::metadata(secret).unwrap().len() > 100);
}

#[tokio::test]
async fn tables_outside_the_roots_are_job_errors() {
    let folder = TestDirectory::new();
    for path in [
        "/etc/passwd",
        "file:///etc/passwd",
        "s3://other/x.parquet",
        "/etc/*",
        "/etc/../etc/pass*",
        "http://metadata.invalid/latest/",
        &folder.location("../*.parquet"),
        &folder.location("*/../../../etc/*"),
        &folder.location("..%2f*"),
    ] {
        let error = plan_error(&folder, &job(path, json!({}))).await;
        let DataError::Job(error) = error else { panic!("{path}: {error:?}") };
        assert_eq!(error.path, "tables.t", "{path}");
        assert!(!error.message.contains("root:"), "{error}");
    }
}

#[tokio::test]
async fn sql_reads_no_files_and_writes_none() {
    let folder = TestDirectory::new();
    write_parquet(&folder.path("t.parquet"), &rows(0, 5), 5);
    let target = folder.location("stolen.csv");
    for sql in [
        "SELECT * FROM '/etc/passwd'".to_owned(),
        "SELECT * FROM \"/etc/passwd\"".to_owned(),
        "SELECT * FROM 'file:///etc/passwd'".to_owned(),
        "SELECT * FROM \"file:///etc/passwd\"".to_owned(),
        format!("SELECT * FROM '{}'", folder.location("t.parquet")),
        "SELECT * FROM 'http://metadata.invalid/latest/meta-data'".to_owned(),
        "SELECT * FROM 's3://other/x.parquet'".to_owned(),
        "SELECT * FROM read_csv('/etc/passwd')".to_owned(),
        "SELECT * FROM read_parquet('/etc/passwd')".to_owned(),
        "SELECT * FROM parquet_metadata('/etc/passwd')".to_owned(),
        "SELECT * FROM information_schema.tables".to_owned(),
        "CREATE EXTERNAL TABLE x STORED AS CSV LOCATION '/etc/passwd'".to_owned(),
        "CREATE TABLE x AS SELECT * FROM t".to_owned(),
        "CREATE VIEW x AS SELECT * FROM t".to_owned(),
        format!("COPY t TO '{target}'"),
        "INSERT INTO t SELECT * FROM t".to_owned(),
        "DROP TABLE t".to_owned(),
        "DELETE FROM t".to_owned(),
        "SET datafusion.execution.time_zone = 'Europe/Berlin'".to_owned(),
        "SHOW TABLES".to_owned(),
        "EXPLAIN SELECT * FROM t".to_owned(),
        "PREPARE p AS SELECT * FROM t".to_owned(),
        "SELECT * FROM t; SELECT * FROM t".to_owned(),
    ] {
        let error = plan_error(&folder, &folder.job("t.parquet", json!({"prepare": sql}))).await;
        let DataError::Job(error) = error else { panic!("{sql}: {error:?}") };
        assert!(error.path == "prepare" || error.path.starts_with("prepare["), "{sql}: {error}");
        assert!(!error.message.contains("root:"), "{error}");
    }
    assert!(!std::path::Path::new(&target).exists());
}

#[tokio::test]
async fn a_session_serves_only_the_configured_stores() {
    let folder = TestDirectory::new();
    write_parquet(&folder.path("t.parquet"), &rows(0, 5), 5);
    let session = create_session(&with_bucket(&folder), NOW_NS);
    let read = |location: String| {
        let session = session.clone();
        async move {
            let frame = session.read_parquet(location, Default::default()).await?;
            frame.count().await
        }
    };
    assert_eq!(read(folder.location("t.parquet")).await.unwrap(), 5);
    let outside = tempfile::tempdir().unwrap();
    let secret = outside.path().join("secret.parquet");
    write_parquet(&secret, &rows(0, 5), 5);
    for location in [secret.display().to_string(), "s3://other/x.parquet".to_owned()] {
        assert!(read(location.clone()).await.is_err(), "{location}");
    }
}
