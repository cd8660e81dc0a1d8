//! Object stores and HTTP tables: jobs whose data, store and outputs are remote. The tests run an S3 server on loopback
//! that injects typical failures.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use sheaf_data_shards::inspect::inspect_table;
use sheaf_data_storage::stores::{StoreOptions, StoreRegistry};
use sheaf_table_spec::TableSpec;
use sheaf_tests::process::run_to_completion;
use sheaf_tests::results::read_file_bytes;
use sheaf_tests::{MockS3Server, ProcessOutput, S3Behavior, SheafRunner, write_parts};

const ROWS: usize = 2500;

/// A job that reads from `$data` and writes under `$to`.
const JOB: &str = "version: 1
name: lake
params: {as_of: 2026-10-01, data: data, to: out}
tables: {rows: $data/rows/}
prepare: SELECT id, amount, age, city, flag, price FROM rows WHERE amount > 0
columns: {target: price, key: id}
split: {by: random, test: 0.2}
features:
  - impute: {columns: [amount, age]}
train: {algorithm: gradient_boosting, objective: squared_error, trees: 8, max_leaves: 8}
publish: {alias: candidate}
predict: {keep: [city], to: $to/scores/day=$as_of/}
write: {prepared: $to/prepared/}
";

fn sheaf() -> SheafRunner {
    let sheaf = SheafRunner::new(crate::program());
    sheaf.write("job.yaml", JOB);
    sheaf
}

/// Runs a command with these environment variables, and without the `AWS_` variables of the test's own environment.
fn run_with_env(mut command: Command, variables: &[(&str, &str)]) -> ProcessOutput {
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("AWS_")) {
        command.env_remove(name);
    }
    command.envs(variables.iter().copied());
    run_to_completion(command)
}

/// Counts the files under a directory. The server leaves empty directories behind.
fn count_files(folder: &Path) -> usize {
    let entries = std::fs::read_dir(folder).into_iter().flatten().map(|entry| entry.unwrap().path());
    entries.map(|path| if path.is_dir() { count_files(&path) } else { 1 }).sum()
}

/// Checks every storage operation that Sheaf relies on, under the prefix `prefix`.
async fn check_store_operations(stores: &StoreRegistry, prefix: &str) {
    let at = |name: &str| format!("{prefix}/{name}");
    let one = at("one");
    let writes = (0..20).map(|i| stores.put_if_absent(&one, vec![i; 100].into()));
    let wrote = futures::future::try_join_all(writes).await.unwrap();
    assert_eq!(wrote.iter().filter(|wrote| **wrote).count(), 1, "one of many writers creates an object");
    let winner = wrote.iter().position(|wrote| *wrote).unwrap() as u8;
    assert_eq!(stores.get(&at("one")).await.unwrap(), vec![winner; 100]);
    assert_eq!(stores.size(&at("none")).await.unwrap(), None);

    let large: Vec<u8> = (0..20_000_000_u32).map(|i| (i / 251) as u8).collect();
    stores.put_content_addressed(&at("deep/large one"), large.clone().into()).await.unwrap();
    stores.put_content_addressed(&at("deep/large one"), Vec::new().into()).await.unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    stores.get_file(&at("deep/large one"), file.path()).await.unwrap();
    assert!(std::fs::read(file.path()).unwrap() == large, "the downloaded bytes differ");
    stores.put_file(&at("again"), file.path()).await.unwrap();
    for i in 0..40 {
        let from = 400_000 * i;
        let (part, size) = stores.get_range(&at("again"), from as u64..from as u64 + 1000).await.unwrap();
        assert!((&part[..], size) == (&large[from..from + 1000], large.len() as u64), "part {i}");
    }
    stores.put_file(&at("one"), file.path()).await.unwrap();
    assert_eq!(stores.size(&at("one")).await.unwrap(), Some(large.len() as u64));
    assert_eq!(stores.list(prefix).await.unwrap(), [at("again"), at("deep/large one"), at("one")]);
    assert_eq!(stores.delete_directory(&at("deep")).await.unwrap(), 1);
    stores.delete(&at("again")).await.unwrap();
    stores.delete(&at("again")).await.unwrap();
    assert_eq!(stores.list(prefix).await.unwrap(), [at("one")]);
}

#[test]
fn local_and_flaky_s3_stores_support_all_operations() {
    let (folder, buckets) = (tempfile::tempdir().unwrap(), MockS3Server::start(S3Behavior::Flaky));
    let remotes = serde_json::from_value(buckets.stores_config()).unwrap();
    let local_roots = vec![folder.path().canonicalize().unwrap()];
    let place = local_roots[0].join("place").to_str().unwrap().to_owned();
    let stores = StoreRegistry::new(StoreOptions { local_roots, remotes, ..StoreOptions::default() }).unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(check_store_operations(&stores, &place));
    runtime.block_on(check_store_operations(&stores, "s3://lake/place"));
}

#[test]
fn job_on_a_flaky_s3_store_matches_a_local_job() {
    let sheaf = sheaf();
    write_parts(&sheaf.folder().join("data/rows"), 5, ROWS);
    let local_run = sheaf.run_job("job.yaml", "store", &["--workers", "2"]);

    let buckets = MockS3Server::start(S3Behavior::Flaky);
    write_parts(&buckets.object_path("data/rows"), 5, ROWS);
    let access = buckets.stores_config().to_string();
    let run = |more: &[&str]| {
        let job = ["run", "job.yaml", "--store", "s3://lake/sheaf", "-o", "json", "--quiet", "--workers", "3"];
        let places = ["--set", "data=s3://lake/data", "--set", "to=s3://lake/out"];
        run_with_env(sheaf.command(&[&job[..], &places, more].concat()), &[("SHEAF_STORES", &access)]).succeeded()
    };
    let remote_run = run(&[]);
    assert_eq!(remote_run.sha256(), local_run.sha256());
    assert_eq!(remote_run.json()["outputs"][1], "s3://lake/out/scores/day=2026-10-01");
    let rows = |files: BTreeMap<String, Vec<u8>>| -> BTreeMap<_, _> {
        files.into_iter().filter(|(name, _)| name.ends_with(".parquet")).collect()
    };
    for folder in ["scores/day=2026-10-01", "prepared"] {
        let (local, remote) = (
            rows(read_file_bytes(&sheaf.folder().join("out").join(folder))),
            rows(read_file_bytes(&buckets.object_path("out").join(folder))),
        );
        assert!(!local.is_empty());
        assert_eq!(local.keys().collect::<Vec<_>>(), remote.keys().collect::<Vec<_>>());
        assert!(local == remote, "{folder}: the bytes differ");
        assert_eq!(
            count_files(&buckets.object_path("out").join(folder).join("_temporary")),
            0,
            "temporary files must be deleted"
        );
    }
    // Run again for another day: the alias moves, the day gets its own directory, and the prepared rows are replaced.
    run(&["--set", "as_of=2026-10-02", "--set", "seed=99"]);
    let count = "SELECT day, count(*) AS n FROM t GROUP BY day ORDER BY day";
    let query = ["sql", count, "--table", "t=s3://lake/out/scores/", "--workers", "1", "-o", "csv"];
    let output = run_with_env(sheaf.command(&query), &[("SHEAF_STORES", &access)]).succeeded();
    let scored = &remote_run.json()["rows"]["scored"];
    assert_eq!(output.stdout, format!("day,n\n2026-10-01,{scored}\n2026-10-02,{scored}\n"));
    let listed = ["models", "show", "lake@candidate", "--store", "s3://lake/sheaf", "-o", "json"];
    assert_eq!(run_with_env(sheaf.command(&listed), &[("SHEAF_STORES", &access)]).succeeded().json()["version"], 2);
    assert!(buckets.request_count() > 100, "too few calls for a failure of each kind: {}", buckets.request_count());
}

#[test]
fn a_recommender_on_a_flaky_s3_store_matches_a_local_one() {
    let (sheaf, buckets) = (sheaf(), MockS3Server::start(S3Behavior::Flaky));
    write_parts(&sheaf.folder().join("data/rows"), 5, ROWS);
    sheaf.write(
        "ratings.yaml",
        "version: 1
name: ratings
shard_rows: 256
tables: {rows: data/rows/}
prepare: SELECT id % 211 AS customer, id % 37 AS shop, price FROM rows
columns: {target: price, user: customer, item: shop}
train: {algorithm: als, rank: 4, epochs: 2, blocks: 3}
publish: {model: ratings}
",
    );
    let access = buckets.stores_config().to_string();
    let [local, remote] = [("store", "local"), ("s3://lake/sheaf", "remote")].map(|(store, output)| {
        let run = |arguments: &[&str]| {
            let command = sheaf.command(&[arguments, &["--store", store, "-o", "json", "--quiet"]].concat());
            run_with_env(command, &[("SHEAF_STORES", &access)]).succeeded()
        };
        let hash = run(&["run", "ratings.yaml", "--workers", "2"]).sha256();
        run(&["predict", "ratings@1", "--table", "rows=data/rows/", "--to", output]);
        let mut files = read_file_bytes(&sheaf.folder().join(output));
        files.retain(|name, _| name.ends_with(".parquet"));
        (hash, files)
    });
    assert!(!local.1.is_empty() && local == remote, "the models or their predictions differ");
}

#[test]
fn predictions_can_append_to_or_overwrite_an_s3_prefix() {
    let (sheaf, buckets) = (sheaf(), MockS3Server::start(S3Behavior::Healthy));
    write_parts(&sheaf.folder().join("data/rows"), 5, 300);
    sheaf.run_job("job.yaml", "store", &["--workers", "1"]);
    // The standard AWS environment variables suffice when the command names the bucket.
    let endpoint = buckets.endpoint();
    let aws_env = [
        ("AWS_ACCESS_KEY_ID", "key"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
        ("AWS_ENDPOINT_URL", endpoint.as_str()),
        ("AWS_ALLOW_HTTP", "true"),
    ];
    let predict = ["predict", "lake@1", "--table", "rows=data/rows/", "--store", "store", "--to", "s3://lake/scores", "--mode"];
    for (mode, times) in [("append", 1), ("append", 2), ("overwrite", 1)] {
        let scored = run_with_env(sheaf.command(&[&predict[..], &[mode, "-o", "json"]].concat()), &aws_env).succeeded();
        let count = ["sql", "SELECT count(*) AS n FROM t", "--table", "t=s3://lake/scores/", "--workers", "1", "-o", "csv"];
        let counted = run_with_env(sheaf.command(&count), &aws_env).succeeded().stdout;
        assert_eq!(counted, format!("n\n{}\n", times * scored.json()["rows"]["scored"].as_u64().unwrap()), "{mode}");
    }
    let query = ["sql", "SELECT 1 AS a, 'b' AS b", "--to", "s3://lake/results/one.csv", "--workers", "1"];
    run_with_env(sheaf.command(&query), &aws_env).succeeded();
    assert_eq!(std::fs::read_to_string(buckets.object_path("results/one.csv")).unwrap(), "a,b\n1,b\n");
    let rejected = run_with_env(
        sheaf.command(&[&predict[..], &["append"]].concat()),
        &[("AWS_ENDPOINT_URL", &endpoint), ("AWS_ALLOW_HTTP", "true"), ("HOME", "/nowhere")],
    );
    assert_eq!(rejected.code, 1, "unsigned: {}", rejected.stderr);
}

#[test]
fn store_without_conditional_writes_is_rejected_at_startup() {
    let (sheaf, buckets) = (sheaf(), MockS3Server::start(S3Behavior::IgnoresConditionalWrites));
    write_parts(&sheaf.folder().join("data/rows"), 5, 300);
    let access = serde_json::json!([{"prefix": "s3://lake", "endpoint": buckets.endpoint(), "allow_http": true}]).to_string();
    let run = ["run", "job.yaml", "--store", "s3://lake/sheaf", "--quiet"];
    let rejected = run_with_env(sheaf.command(&run), &[("SHEAF_STORES", &access)]);
    assert_ne!(rejected.code, 0);
    assert!(rejected.stderr.contains("does not support conditional writes"), "{}", rejected.stderr);
}

#[test]
fn tables_are_read_from_web_servers_and_other_clouds() {
    let (sheaf, buckets) = (sheaf(), MockS3Server::start(S3Behavior::Anonymous));
    std::fs::write(buckets.object_path("my sales.csv"), "id;x\n1;1,5\n2;NA\n3;2,5\n").unwrap();
    let address = format!("t={}/lake/my%20sales.csv", buckets.endpoint());
    let sum = ["sql", "SELECT count(*) AS n, sum(x) AS x FROM t", "--table", &address, "--workers", "2", "-o", "csv"];
    assert_eq!(run_with_env(sheaf.command(&sum), &[]).succeeded().stdout, "n,x\n3,4.0\n");
    // Google Cloud Storage uses nearly the same protocol, so the same server can serve it.
    let google = serde_json::json!([{"prefix": "gs://lake", "endpoint": buckets.endpoint(), "allow_http": true}]).to_string();
    let sum = sum.map(|word| if word == address { "t=gcs://lake/" } else { word });
    assert_eq!(run_with_env(sheaf.command(&sum), &[("SHEAF_STORES", &google)]).succeeded().stdout, "n,x\n3,4.0\n");
    let missing = format!("t={}/lake/other.csv", buckets.endpoint());
    let rejected = run_with_env(sheaf.command(&["sql", "SELECT 1 FROM t", "--table", &missing, "--workers", "1"]), &[]);
    assert!(
        rejected.code != 0 && rejected.stderr.contains("directories on a web server cannot be listed"),
        "{}",
        rejected.stderr
    );
    let schema = ["data", "schema", &address[2..], "-o", "json"];
    assert_eq!(run_with_env(sheaf.command(&schema), &[]).succeeded().json()["rows"], 3);
}

/// The log of an empty Delta table, as created by another tool.
const TABLE: &str = r#"{"protocol":{"minReaderVersion":1,"minWriterVersion":2}}
{"metaData":{"id":"t","format":{"provider":"parquet","options":{}},"schemaString":"{\"type\":\"struct\",\"fields\":[{\"name\":\"id\",\"type\":\"long\",\"nullable\":true,\"metadata\":{}},{\"name\":\"prediction\",\"type\":\"double\",\"nullable\":true,\"metadata\":{}},{\"name\":\"note\",\"type\":\"string\",\"nullable\":true,\"metadata\":{}}]}","partitionColumns":[],"configuration":{},"createdTime":0}}
"#;

#[test]
fn each_write_commits_a_delta_version() {
    let (sheaf, buckets) = (sheaf(), MockS3Server::start(S3Behavior::Flaky));
    write_parts(&sheaf.folder().join("data/rows"), 5, 300);
    sheaf.run_job("job.yaml", "store", &["--workers", "1"]);
    for log in [buckets.object_path("table/_delta_log"), sheaf.folder().join("table/_delta_log")] {
        std::fs::create_dir_all(&log).unwrap();
        std::fs::write(log.join("00000000000000000000.json"), TABLE).unwrap();
    }
    let access = buckets.stores_config().to_string();
    let run = |arguments: &[&str]| run_with_env(sheaf.command(arguments), &[("SHEAF_STORES", &access)]);
    for to in ["s3://lake/table", "table"] {
        let predict = ["predict", "lake@1", "--table", "rows=data/rows/", "--store", "store", "--quiet", "--to", to, "--mode"];
        let table = format!("t={to}");
        for (mode, times) in [("append", 1), ("append", 2), ("overwrite", 1)] {
            let scored =
                run(&[&predict[..], &[mode, "-o", "json"]].concat()).succeeded().json()["rows"]["scored"].as_u64().unwrap();
            let count =
                ["sql", "SELECT count(*) AS n, count(note) AS notes FROM t", "--table", &table, "--workers", "1", "-o", "csv"];
            assert_eq!(run(&count).succeeded().stdout, format!("n,notes\n{},0\n", times * scored), "{to}: {mode}");
        }
        let mismatched = run(&[&predict[..], &["append", "--keep", "city"]].concat());
        assert!(
            mismatched.code != 0 && mismatched.stderr.contains("has no column `city`; it has id, prediction, note"),
            "{}",
            mismatched.stderr
        );
    }
    // `--format delta` creates a table that does not exist yet.
    let new =
        ["predict", "lake@1", "--table", "rows=data/rows/", "--store", "store", "--to", "s3://lake/new", "--format", "delta"];
    run(&new).succeeded();
    assert_eq!(std::fs::read_dir(buckets.object_path("new/_delta_log")).unwrap().count(), 1);
    let columns = run(&["data", "schema", "s3://lake/new", "-o", "json"]).succeeded().json();
    assert_eq!((&columns["format"], &columns["columns"][0]["name"]), (&"delta".into(), &"id".into()));
    let log = sheaf.folder().join("table/_delta_log");
    assert_eq!(std::fs::read_dir(log).unwrap().count(), 4, "one version for each run that wrote");
}

#[test]
fn directory_markers_are_ignored_and_one_object_needs_no_list_permission() {
    let (runtime, object) = (tokio::runtime::Runtime::new().unwrap(), "s3://lake/t/day=1/a.csv");
    for (manner, path, listed) in
        [(S3Behavior::DirectoryMarkers, "s3://lake/t/", Some(vec![object.to_owned()])), (S3Behavior::ListingDenied, object, None)]
    {
        let buckets = MockS3Server::start(manner);
        std::fs::create_dir_all(buckets.object_path("t/day=1")).unwrap();
        std::fs::write(buckets.object_path("t/day=1/a.csv"), "x\n1\n").unwrap();
        let remotes = serde_json::from_value(buckets.stores_config()).unwrap();
        let stores = StoreRegistry::new(StoreOptions { remotes, ..StoreOptions::default() }).unwrap();
        assert_eq!(runtime.block_on(stores.list("s3://lake/t")).ok(), listed);
        let info = runtime.block_on(inspect_table(&stores, &TableSpec::from_path("t", path))).unwrap();
        assert_eq!((info.files, info.rows, info.warnings.len()), (1, 1, 0), "{info:?}");
    }
}
