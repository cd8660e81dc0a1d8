//! Vector columns: the model must not depend on their Parquet representation, SQL can access their elements, and
//! vectors of unequal length are rejected as features.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::fmt::Write as _;
use std::sync::Arc;

use arrow::array::{
    ArrayRef, FixedSizeListArray, Float64Array, Int8Array, Int32Array, Int64Array, ListArray, RecordBatch, StructArray,
};
use arrow::buffer::OffsetBuffer;
use arrow::datatypes::{DataType, Field, Fields};
use sheaf_tests::{SheafRunner, write_table};

const ROWS: usize = 300;
const SIZE: usize = 4;

/// Returns the elements of all vectors, concatenated. Some are zero.
fn numbers() -> Vec<f64> {
    (0..ROWS * SIZE).map(|i| if i % 3 == 0 { 0.0 } else { ((i * 7919) % 1000) as f64 / 8.0 - 60.0 }).collect()
}

fn label(vector: &[f64]) -> i64 {
    i64::from(vector[1] + 2.0 * vector[2] > 3.0)
}

fn list<T: arrow::array::Array + 'static>(item: DataType, lengths: Vec<usize>, values: T) -> ListArray {
    let item = Arc::new(Field::new("element", item, true));
    ListArray::new(item, OffsetBuffer::from_lengths(lengths), Arc::new(values), None)
}

/// Returns the vectors in Spark ML's storage format, alternating between sparse and dense.
fn spark() -> StructArray {
    let (numbers, mut kinds, mut indices, mut values) = (numbers(), Vec::new(), Vec::new(), Vec::new());
    let (mut index_counts, mut lengths) = (Vec::new(), Vec::new());
    for (row, vector) in numbers.chunks(SIZE).enumerate() {
        let sparse = row % 2 == 0;
        kinds.push(i8::from(!sparse));
        let stored: Vec<usize> = (0..SIZE).filter(|at| !sparse || vector[*at] != 0.0).collect();
        index_counts.push(if sparse { stored.len() } else { 0 });
        lengths.push(stored.len());
        indices.extend(stored.iter().filter(|_| sparse).map(|at| *at as i32));
        values.extend(stored.iter().map(|at| vector[*at]));
    }
    let columns: [(&str, ArrayRef); 4] = [
        ("type", Arc::new(Int8Array::from(kinds))),
        ("size", Arc::new(Int32Array::from(vec![SIZE as i32; ROWS]))),
        ("indices", Arc::new(list(DataType::Int32, index_counts, Int32Array::from(indices)))),
        ("values", Arc::new(list(DataType::Float64, lengths, Float64Array::from(values)))),
    ];
    let fields: Fields = columns.iter().map(|(name, column)| Field::new(*name, column.data_type().clone(), true)).collect();
    StructArray::new(fields, columns.into_iter().map(|(_, column)| column).collect(), None)
}

fn write(sheaf: &SheafRunner, name: &str, vectors: ArrayRef) {
    let labels: Int64Array = numbers().chunks(SIZE).map(label).collect();
    let ids: Int64Array = (0..ROWS as i64).collect();
    let columns: [(&str, ArrayRef); 3] = [("id", Arc::new(ids)), ("v", vectors), ("y", Arc::new(labels))];
    write_table(&sheaf.folder().join(name), &RecordBatch::try_from_iter(columns).unwrap(), &[ROWS]);
}

fn job(file: &str, more: &str) -> String {
    format!(
        "version: 1
name: vectors
shard_rows: 64
tables: {{t: {file}}}
columns: {{target: y, key: id}}
split: {{by: stratified, test: 0.25}}
train: {{algorithm: logistic_regression, l2: 0.01}}
{more}"
    )
}

#[test]
fn vectors_are_features_however_they_are_stored() {
    let sheaf = SheafRunner::new(crate::program());
    let numbers = numbers();
    let fixed = FixedSizeListArray::new(
        Arc::new(Field::new("item", DataType::Float64, true)),
        SIZE as i32,
        Arc::new(Float64Array::from(numbers.clone())),
        None,
    );
    write(&sheaf, "fixed.parquet", Arc::new(fixed));
    write(&sheaf, "list.parquet", Arc::new(list(DataType::Float64, vec![SIZE; ROWS], Float64Array::from(numbers.clone()))));
    write(&sheaf, "spark.parquet", Arc::new(spark()));
    let mut json = String::new();
    for (id, vector) in numbers.chunks(SIZE).enumerate() {
        writeln!(json, "{{\"id\": {id}, \"v\": {vector:?}, \"y\": {}}}", label(vector)).unwrap();
    }
    sheaf.write("lines.json", &json);
    let mut models = Vec::new();
    for (file, cluster) in [
        ("list.parquet", ["--workers", "1"]),
        ("fixed.parquet", ["--workers", "2"]),
        ("spark.parquet", ["--workers", "3"]),
        ("lines.json", ["--workers", "2"]),
    ] {
        sheaf.write("job.yaml", &job(file, "predict: {to: scored/, keep: [v]}\n"));
        let result = sheaf.run_job("job.yaml", "store", &cluster).json();
        assert!(result["metrics"]["test"]["auc"].as_f64().unwrap() > 0.95, "{result:#}");
        models.push(result["model"]["sha256"].clone());
    }
    // JSON rows are materialized in a different order, so that model is not compared.
    assert!(models[..3].iter().all(|model| *model == models[0]), "{models:?}");

    let third = "SELECT id, v[3] AS third, array_length(v) AS size FROM t WHERE v[3] > 60 ORDER BY id LIMIT 1";
    let expected = numbers.chunks(SIZE).enumerate().find(|(_, vector)| vector[2] > 60.0).unwrap();
    for file in ["spark.parquet", "scored/"] {
        let found = sheaf.run(&["sql", "--workers", "2", "--table", &format!("t={file}"), "-o", "csv", third]).succeeded();
        let line = format!("{},{:?},{SIZE}", expected.0, expected.1[2]);
        assert_eq!(found.stdout.lines().nth(1), Some(line.as_str()), "{file}: {}", found.stdout);
    }
}

#[test]
fn vectors_of_unequal_length_are_rejected() {
    let sheaf = SheafRunner::new(crate::program());
    let rows =
        |odd: &str| (0..40).map(|i| format!("{i},\"{}\",{}\n", if i == 7 { odd } else { "[1, 2]" }, i % 2)).collect::<String>();
    sheaf.write("a.csv", &format!("id,v,y\n{}", rows("[1, 2, 3]")));
    let text = job("{path: a.csv, schema: {v: vector}}", "");
    sheaf.write("job.yaml", &text);
    let failed = sheaf.run(&["run", "job.yaml", "--workers", "1"]);
    assert!(failed.stderr.contains("the vectors in column `v` have 2 to 3 elements"), "{}", failed.stderr);
    sheaf.write("cut.yaml", &format!("{text}prepare: 'SELECT id, array_resize(v, 2, 0.0) AS v, y FROM t'\n"));
    sheaf.run_job("cut.yaml", "store", &["--workers", "1"]);
    sheaf.write("b.csv", &format!("id,v,y\n{}", rows("[1, two]")));
    sheaf.write("job.yaml", &text.replace("a.csv", "b.csv"));
    let failed = sheaf.run(&["run", "job.yaml", "--workers", "1"]);
    assert!(failed.stderr.contains("[1, two]") && failed.code == 2, "{}", failed.stderr);
}
