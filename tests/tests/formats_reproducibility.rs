//! Reproducibility across input formats: CSV, JSON, Hive partitions and a Delta table with deleted rows.
//!
//! The model must be bit-for-bit identical for any number of workers and threads and any memory limit, and when a
//! worker is killed or joins.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use serde_json::json;
use sheaf_tests::cluster::{ClusterOptions, TestCluster};
use sheaf_tests::{ClusterShape, SheafRunner, write_parts};

const ROWS: usize = 2500;

const JOB: &str = "version: 1
name: formats
tables: {lines: data/lines/, parted: data/parted/, lake: data/lake/, written: data/written.csv}
prepare: |
  SELECT id, amount, age, city, 'lines' AS source, price FROM lines
  UNION ALL SELECT id + 10000, amount, age, city, half, price FROM parted
  UNION ALL SELECT id + 20000, amount, age, city, region, price FROM lake
  UNION ALL SELECT id + 30000, amount, age, city, 'text', price FROM written
columns: {target: price, key: id}
split: {by: random, test: 0.2}
features:
  - impute: {columns: [amount, age]}
train: {algorithm: gradient_boosting, objective: squared_error, trees: 12, max_leaves: 8}
publish: {}
";

/// An inline deletion vector for rows 0 and 9, as stored in the Delta log.
const DELETED: &str = "^Bg9^0rr910000000000iXQKl0rr91000315c8Xg000r9";

/// Writes the tables to a directory. `sheaf` is used to convert Parquet to JSON.
fn write_tables(folder: &Path, sheaf: &SheafRunner) {
    write_parts(&folder.join("lake"), 11, ROWS);
    fs::create_dir_all(folder.join("lines")).unwrap();
    let data = format!("t={}", folder.join("lake").display());
    for part in 0..3 {
        let to = folder.join(format!("lines/{part}.jsonl")).display().to_string();
        let sql = format!("SELECT * FROM t WHERE id % 3 = {part} ORDER BY id");
        sheaf.run(&["sql", &sql, "--table", &data, "--workers", "1", "-o", "json", "--to", &to]).succeeded();
    }
    // About 5 MB, so that schema inference reads several blocks and the scan has several tasks.
    let note = "n".repeat(2000);
    let lines: Vec<String> = (0..ROWS).map(|n| format!("{n},{}.5,{},c{},{note},{}.25", n % 97, n % 61, n % 4, n % 89)).collect();
    fs::write(folder.join("written.csv"), format!("id,amount,age,city,note,price\n{}\n", lines.join("\n"))).unwrap();
    let mut actions = vec![
        json!({"protocol": {"minReaderVersion": 3, "minWriterVersion": 7, "readerFeatures": ["deletionVectors"], "writerFeatures": ["deletionVectors"]}}),
    ];
    let field = |(name, kind): (&str, &str)| json!({"name": name, "type": kind, "nullable": true, "metadata": {}});
    let fields =
        [("id", "long"), ("amount", "double"), ("age", "double"), ("city", "string"), ("price", "double"), ("region", "string")];
    let schema = json!({"type": "struct", "fields": fields.map(field)}).to_string();
    actions.push(json!({"metaData": {
        "id": "t", "format": {"provider": "parquet", "options": {}}, "schemaString": schema, "partitionColumns": ["region"],
        "configuration": {}, "createdTime": 0,
    }}));
    for part in 0..7 {
        let (name, half) = (format!("part-{part}.parquet"), folder.join(format!("parted/half={}", part % 2)));
        fs::create_dir_all(&half).unwrap();
        fs::copy(folder.join("lake").join(&name), half.join(&name)).unwrap();
        let deleted = json!({"storageType": "i", "pathOrInlineDv": DELETED, "sizeInBytes": 36, "cardinality": 2});
        let size = fs::metadata(folder.join("lake").join(&name)).unwrap().len();
        // Leave one file out of the log, so that it is not part of the table.
        if part != 3 {
            actions.push(json!({"add": {
                "path": name, "partitionValues": {"region": format!("r{}", part % 3)}, "size": size, "modificationTime": 0,
                "dataChange": true, "deletionVector": (part == 0).then_some(deleted),
            }}));
        }
    }
    fs::create_dir(folder.join("lake/_delta_log")).unwrap();
    let log: String = actions.iter().map(|action| format!("{action}\n")).collect();
    fs::write(folder.join("lake/_delta_log/00000000000000000000.json"), log).unwrap();
}

/// Trains on each shape, checks that all give one model, and returns its hash.
fn train_on_shapes(sheaf: &SheafRunner, shapes: &[ClusterShape]) -> String {
    write_tables(&sheaf.folder().join("data"), sheaf);
    sheaf.write("job.yaml", JOB);
    let mut models = BTreeSet::new();
    for (number, shape) in shapes.iter().enumerate() {
        let outcome = shape.run_job(sheaf, "job.yaml", &format!("store-{number}"), &[]);
        // The Delta table lacks one file with a fifth of the rows, and two deleted rows of another.
        assert_eq!(outcome.json()["rows"]["prepared"], 4 * ROWS - ROWS / 5 - 2, "{shape}");
        models.insert(outcome.sha256());
    }
    assert_eq!(models.len(), 1, "{models:?}");
    models.pop_first().unwrap()
}

#[test]
#[ignore = "full tier"]
fn one_model_on_one_and_three_workers() {
    train_on_shapes(&SheafRunner::new(crate::program()), &ClusterShape::contrasting_pair());
}

#[test]
#[ignore = "full tier"]
fn one_model_for_any_shape_of_the_cluster_and_through_a_kill_and_a_join() {
    let program = crate::program();
    let sheaf = SheafRunner::new(program);
    let model = train_on_shapes(&sheaf, &ClusterShape::all());

    let mut cluster = TestCluster::start(Path::new(program), ClusterOptions::workers(2).with_slow_workers());
    write_tables(&cluster.folder().join("data"), &sheaf);
    cluster.write("job.yaml", JOB);
    cluster.hold_query_at(0);
    let job = cluster.submit("job.yaml", &["--quiet"]);
    cluster.wait_held(&job);
    cluster.wait_phase(&job, "prepare");
    cluster.kill_worker(1);
    cluster.release_hold();
    cluster.start_worker(3);
    assert_eq!(cluster.wait_model(&job), model);
    cluster.finish();
}
