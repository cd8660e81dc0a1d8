//! Canonical shards: they match a plain DataFusion read for any shard range, files are pinned, and materialized output
//! depends only on the rows.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::io::{Seek, Write};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch, StringArray};
use arrow::compute::{cast, concat_batches};
use arrow::datatypes::Int64Type;
use datafusion::prelude::{ParquetReadOptions, SessionConfig, SessionContext};
use futures::{StreamExt, TryStreamExt};
use serde_json::{Value, json};
use sheaf_data_features::plan;
use sheaf_data_features::reader::ShardReader;
use sheaf_data_shards::plan::RequiredPass;
use sheaf_data_shards::{Dataset, sink};
use sheaf_data_storage::error::DataError;
use sheaf_numeric::hash;

use crate::support::*;

const QUERY: &str = "SELECT id, amount * 2 + 1 AS twice, upper(category) AS category, flag, day, at, \
     extract(hour FROM at) AS hour, CASE WHEN amount < 0 THEN 'low' ELSE category END AS kind \
     FROM t WHERE id >= 701 AND (category = 'c1' OR amount > 3.5)";

/// Runs `query` in a plain DataFusion session over each file in path order, and casts the result to the prepared types.
async fn reference_rows(folder: &TestDirectory, dataset: &Dataset, query: &str) -> RecordBatch {
    let mut batches = Vec::new();
    for file in &dataset.files {
        let context = SessionContext::new_with_config(SessionConfig::new().with_target_partitions(1));
        let path = folder.location(&format!("data/{}", file.path));
        context.register_parquet("t", path, ParquetReadOptions::default()).await.unwrap();
        batches.extend(context.sql(query).await.unwrap().collect().await.unwrap());
    }
    let schema = dataset.schema();
    let prepared = |batch: &RecordBatch| {
        let columns = batch.columns().iter().zip(schema.fields()).map(|(c, f)| cast(c, f.data_type()).unwrap());
        RecordBatch::try_new(schema.clone(), columns.collect()).unwrap()
    };
    concat_batches(&schema, &batches.iter().map(prepared).collect::<Vec<_>>()).unwrap()
}

#[tokio::test]
async fn shards_are_the_rows_of_a_plain_read() {
    let folder = TestDirectory::new();
    write_table(&folder, "data");
    for query in [None, Some(QUERY)] {
        for shard_rows in [Some(64), Some(1536), None] {
            let job = folder.job("data", json!({"prepare": query, "shard_rows": shard_rows}));
            let dataset = prepare_dataset(&folder, &job).await;
            let shards = read_all(&dataset, &folder.stores).await;
            let expected = reference_rows(&folder, &dataset, query.unwrap_or("SELECT * FROM t")).await;
            assert_eq!(concat(&shards), expected);
            assert_eq!(dataset.rows(), expected.num_rows() as u64);
            assert_eq!(shards.len() as u32, dataset.shard_count());
            for (i, shard) in shards.iter().enumerate() {
                assert_eq!(shard.index, i as u32);
                let full = i + 1 < shards.len();
                assert!(!full || shard.batch.num_rows() == dataset.shard_rows as usize);
                assert_eq!(shard.row_ids.len(), shard.batch.num_rows());
            }
        }
    }
}

#[tokio::test]
async fn a_large_footer_is_read_once_for_each_version_of_the_file() {
    let folder = TestDirectory::new();
    for first_id in [0, 5_000] {
        write_parquet(&folder.path("data/rows.parquet"), &rows(first_id, 2_000 + first_id / 100), 2);
        let dataset = prepare_dataset(&folder, &folder.job("data", json!({"shard_rows": 64}))).await;
        assert!(!dataset.files[0].is_small());
        let expected = reference_rows(&folder, &dataset, "SELECT * FROM t").await;
        let (stores, mut bytes) = (folder.stores.with_new_counters(), Vec::new());
        for _ in 0..2 {
            assert_eq!(concat(&read_all(&dataset, &stores).await), expected);
            bytes.push(stores.take_bytes_read());
        }
        assert!(3 * bytes[1] < 2 * bytes[0], "the second read must skip the footer: {bytes:?}");
    }
}

#[tokio::test]
async fn every_partition_of_the_shards_gives_the_same_shards() {
    let folder = TestDirectory::new();
    write_table(&folder, "data");
    for query in [None, Some(QUERY)] {
        let job = folder.job("data", json!({"prepare": query, "shard_rows": 64}));
        let dataset = prepare_dataset(&folder, &job).await;
        assert!(query.is_none() || dataset.units.iter().any(|u| u.rows == 0), "the filter empties a unit");
        let whole = read_all(&dataset, &folder.stores).await;
        let shards = dataset.shard_count();
        let mut cuts = vec![dataset.boundaries(), (0..8).collect()];
        for step in [7, 50] {
            cuts.push((0..shards).step_by(step).collect());
        }
        for mut cut in cuts {
            cut.push(shards);
            let mut found = Vec::new();
            for range in cut.windows(2) {
                found.extend(read(&dataset, &folder.stores, range[0]..range[1]).await.unwrap());
            }
            assert_eq!(found, whole);
        }
    }
}

#[tokio::test]
async fn a_reader_gives_only_the_wanted_columns_in_prepared_order() {
    let folder = TestDirectory::new();
    write_table(&folder, "data");
    let job = folder.job("data", json!({"prepare": QUERY, "shard_rows": 64, "columns": {"key": ["id"]}}));
    let dataset = prepare_dataset(&folder, &job).await;
    let whole = read_all(&dataset, &folder.stores).await;
    let wanted = Some(vec!["hour".to_owned(), "twice".to_owned()]);
    let reader = ShardReader::open(Arc::new(dataset.clone()), folder.stores.clone(), wanted).await.unwrap();
    let names: Vec<_> = reader.schema().fields().iter().map(|f| f.name().clone()).collect();
    assert_eq!(names, ["twice", "hour"]);
    let narrow: Vec<_> = reader.shards(0..dataset.shard_count()).try_collect().await.unwrap();
    for (narrow, wide) in narrow.iter().zip(&whole) {
        assert_eq!(narrow.row_ids, wide.row_ids);
        assert_eq!(narrow.batch.column(0), wide.batch.column_by_name("twice").unwrap());
    }
    let none = ShardReader::open(Arc::new(dataset.clone()), folder.stores.clone(), Some(Vec::new())).await.unwrap();
    let shard = none.shards(1..2).next().await.unwrap().unwrap();
    assert_eq!((shard.batch.num_columns(), shard.batch.num_rows()), (0, 64));
}

#[tokio::test]
async fn row_ids_are_physical_or_keyed_and_independent_of_shard_size() {
    let folder = TestDirectory::new();
    let rows = write_table(&folder, "data");
    let physical = prepare_dataset(&folder, &folder.job("data", json!({"shard_rows": 64}))).await;
    let shards = read_all(&physical, &folder.stores).await;
    let first = &physical.files[0];
    assert_eq!(first.path, "a/deep/part-1.parquet");
    assert_eq!(shards[0].row_ids[0], hash::physical_row_id("t", &first.path, 0));
    // The second file has row groups of 512 rows, so its row 600 is in the second one.
    assert_eq!(row_ids_of(&shards)[1 + 600], hash::physical_row_id("t", "a/deep/part-3.parquet", 600));
    let other = prepare_dataset(&folder, &folder.job("data", json!({"shard_rows": 1536}))).await;
    assert_eq!(row_ids_of(&shards), row_ids_of(&read_all(&other, &folder.stores).await));

    let filtered = prepare_dataset(&folder, &folder.job("data", json!({"prepare": QUERY, "shard_rows": 64}))).await;
    let kept = read_all(&filtered, &folder.stores).await;
    let all: std::collections::BTreeMap<_, _> = row_ids_of(&shards).into_iter().zip(0..).collect();
    let positions: Vec<i64> = row_ids_of(&kept).iter().map(|id| all[id]).collect();
    assert!(positions.windows(2).all(|w| w[0] < w[1]), "a filter keeps ids and order");

    let keyed = prepare_dataset(&folder, &folder.job("data", json!({"shard_rows": 64, "columns": {"key": ["id"]}}))).await;
    let shards = read_all(&keyed, &folder.stores).await;
    let mut hasher = hash::ValueHasher::new();
    hasher.i64(concat(&shards).column(0).as_primitive::<Int64Type>().value(5));
    assert_eq!(row_ids_of(&shards)[5], hasher.finish());
    let distinct: std::collections::BTreeSet<_> = row_ids_of(&shards).into_iter().collect();
    assert_eq!(distinct.len() as i64, rows);
}

/// Overwrites bytes in the middle of a file and advances its modification time.
fn rewrite(path: &std::path::Path) {
    let mut file = std::fs::OpenOptions::new().write(true).open(path).unwrap();
    file.seek(std::io::SeekFrom::Start(1000)).unwrap();
    file.write_all(b"other bytes").unwrap();
    file.set_modified(SystemTime::now() + Duration::from_secs(5)).unwrap();
}

#[tokio::test]
async fn file_changed_during_a_read_is_an_error() {
    let folder = TestDirectory::new();
    write_table(&folder, "data");
    let dataset = prepare_dataset(&folder, &folder.job("data", json!({"shard_rows": 64}))).await;
    let size = std::fs::metadata(folder.path("data/b/part-6.parquet")).unwrap().len();
    let reader = ShardReader::open(Arc::new(dataset.clone()), folder.stores.clone(), None).await.unwrap();
    let mut shards = Box::pin(reader.shards(0..dataset.shard_count()));
    shards.next().await.unwrap().unwrap();
    rewrite(&folder.path("data/b/part-6.parquet"));
    assert_eq!(std::fs::metadata(folder.path("data/b/part-6.parquet")).unwrap().len(), size);
    let error = loop {
        match shards.next().await.expect("the read ends with an error") {
            Ok(_) => {}
            Err(e) => break e,
        }
    };
    assert!(matches!(&error, DataError::InputChanged { file } if file.ends_with("b/part-6.parquet")), "{error}");
    assert!(error.to_string().starts_with("input changed: "));
}

#[tokio::test]
async fn replaced_or_removed_file_is_detected() {
    for replace in [true, false] {
        let folder = TestDirectory::new();
        write_table(&folder, "data");
        let dataset = prepare_dataset(&folder, &folder.job("data", json!({"shard_rows": 64}))).await;
        let (path, copy) = (folder.path("data/b/part-0.parquet"), folder.path("copy.parquet"));
        let changed = std::fs::metadata(&path).unwrap().modified().unwrap();
        if replace {
            // A different file with the same bytes and modification time.
            std::fs::copy(&path, &copy).unwrap();
            std::fs::File::options().write(true).open(&copy).unwrap().set_modified(changed).unwrap();
            std::fs::rename(&copy, &path).unwrap();
        } else {
            std::fs::remove_file(&path).unwrap();
        }
        let error = read(&dataset, &folder.stores, 0..dataset.shard_count()).await.unwrap_err();
        assert!(matches!(error, DataError::InputChanged { .. }), "{error}");
    }
}

/// Plans and materializes a job over `table`, and returns its dataset and shards.
async fn materialized(
    folder: &TestDirectory,
    table: &str,
    more: Value,
) -> (Dataset, Vec<sheaf_data_features::encoding::prepared::PreparedShard>) {
    let planned = plan::plan(&folder.job(table, more), &folder.execution(), NOW_NS).await.unwrap();
    let fingerprint = planned.dataset.fingerprint();
    let dataset = run_required_pass(planned, &folder.stores, &folder.location(&format!("area-{table}"))).await.unwrap();
    assert_eq!(dataset.fingerprint(), fingerprint);
    let shards = read_all(&dataset, &folder.stores).await;
    (dataset, shards)
}

#[tokio::test]
async fn selective_filter_is_materialized_independently_of_file_layout() {
    let folder = TestDirectory::new();
    let rows_written = write_table(&folder, "data");
    // Write the same rows in reverse order, with different file and row group sizes.
    let mut start = rows_written;
    for i in 0.. {
        let count = (500 + 700 * (i % 3)).min(start);
        start -= count;
        write_parquet(&folder.path(&format!("other/x{i:02}.parquet")), &rows(start, count), 250);
        if start == 0 {
            break;
        }
    }
    let query = json!({"prepare": "SELECT id % 5 AS five, amount FROM t WHERE id % 10 = 3", "shard_rows": 64});
    let (dataset, shards) = materialized(&folder, "data", query.clone()).await;
    let (_, other) = materialized(&folder, "other", query).await;
    assert_eq!(dataset.rows(), (rows_written as u64).div_ceil(10));
    assert!(dataset.boundaries().len() == dataset.units.len());
    assert_eq!(shards, other);
    let distinct: std::collections::BTreeSet<_> = row_ids_of(&shards).into_iter().collect();
    assert_eq!(distinct.len() as u64, dataset.rows(), "identical rows have distinct IDs");
}

fn csv(folder: &TestDirectory, name: &str, rows: impl IntoIterator<Item = i64>) {
    let path = folder.path(name);
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    let mut text = "id,amount,name,at\n".to_owned();
    for i in rows {
        let amount = if i % 9 == 0 { "NA".to_owned() } else { format!("{}", i as f64 / 4.0) };
        text += &format!("{i},{amount},\"n, {}\",2026-01-{:02}T10:00:00\n", i % 17, i % 28 + 1);
    }
    std::fs::write(path, text).unwrap();
}

fn csv_job() -> Value {
    json!({"shard_rows": 64, "prepare": "SELECT *, extract(day FROM at) AS day FROM t WHERE id < 3900"})
}

fn with_null(folder: &TestDirectory, table: &str) -> sheaf_job_spec::Job {
    let mut job = folder.job(table, csv_job());
    job.tables[0].csv.null = vec!["NA".into()];
    job
}

#[tokio::test]
async fn materialized_text_gives_the_same_shards_for_every_file_order_and_cut() {
    let folder = TestDirectory::new();
    csv(&folder, "one/all.csv", 0..4001);
    csv(&folder, "many/a.csv", (2000..4001).rev());
    csv(&folder, "many/b.csv", 0..1);
    csv(&folder, "many/c.csv", 1..2000);
    let mut found = Vec::new();
    for (table, bucket) in [("one", 1 << 30), ("many", 1 << 30), ("many", 20_000)] {
        let planned = plan::plan(&with_null(&folder, table), &folder.execution(), NOW_NS).await.unwrap();
        let before = planned.dataset;
        let planned = planned.fallback.unwrap();
        assert_eq!(planned.required_pass, RequiredPass::Query);
        let area = folder.location(&format!("area/{table}-{bucket}"));
        let dataset = sink::materialize_with_bucket_size(&before, &folder.stores, &area, bucket).await.unwrap();
        assert_eq!(dataset.files.len() > 1, bucket == 20_000);
        let again = sink::materialize_with_bucket_size(&before, &folder.stores, &area, bucket).await.unwrap();
        assert_eq!(dataset, again, "a retry reuses the files of the first attempt");
        found.push(read_all(&dataset, &folder.stores).await);
        let by_query =
            planned.materialize_locally(&folder.execution(), &folder.location(&format!("query/{table}-{bucket}"))).await.unwrap();
        assert_eq!(found[0], read_all(&by_query, &folder.stores).await, "the sink and the query path give the same shards");
    }
    assert_eq!(found[0], found[1]);
    assert_eq!(found[0], found[2]);
    let all = concat(&found[0]);
    assert_eq!(all.num_rows(), 3900);
    assert_eq!(all.column_by_name("amount").unwrap().null_count(), 3900_usize.div_ceil(9));
    assert!(all.column_by_name("name").unwrap().as_string::<i32>().value(0).starts_with("n, "));
}

/// Returns a table with every supported type, including edge-case values.
fn every_type(key: &[i64]) -> RecordBatch {
    use arrow::array::*;
    use arrow::datatypes::DataType;
    let at = |i: usize| key[i] as usize;
    let pick = |values: [f64; 5]| (0..key.len()).map(|i| values[at(i) % 5]).collect::<Vec<_>>();
    let floats = pick([0.0, -0.0, f64::NAN, -f64::NAN, 1.5]);
    let singles: Vec<f32> = floats.iter().map(|v| *v as f32).collect();
    let bits = (0..key.len()).map(|i| (at(i) % 4 != 0).then_some(u64::MAX - at(i) as u64));
    let decimals = (0..key.len()).map(|i| Some(at(i) as i128 * 10_i128.pow(20)));
    let seconds: ArrayRef = Arc::new(TimestampSecondArray::from_iter_values(key.iter().map(|k| 1_700_000_000 + k)));
    let zoned = cast(&seconds, &DataType::Timestamp(arrow::datatypes::TimeUnit::Millisecond, Some("+02:00".into()))).unwrap();
    let columns: Vec<(&str, ArrayRef)> = vec![
        ("key", Arc::new(Int64Array::from(key.to_vec()))),
        ("small", Arc::new(Int8Array::from_iter_values(key.iter().map(|k| (k % 100) as i8 - 50)))),
        ("big", Arc::new(bits.collect::<UInt64Array>())),
        ("double", Arc::new(Float64Array::from(floats))),
        ("single", Arc::new(Float32Array::from(singles))),
        ("money", Arc::new(decimals.collect::<Decimal128Array>().with_precision_and_scale(38, 4).unwrap())),
        ("second", seconds),
        ("zoned", zoned),
        ("large", Arc::new(LargeStringArray::from_iter_values(key.iter().map(|k| format!("é{k}"))))),
    ];
    RecordBatch::try_from_iter_with_nullable(columns.into_iter().map(|(n, a)| (n, a, true))).unwrap()
}

#[tokio::test]
async fn every_type_keeps_its_values_and_is_canonical_when_written() {
    let folder = TestDirectory::new();
    let keys: Vec<i64> = (0..500).collect();
    let back: Vec<i64> = (0..500).rev().collect();
    write_parquet(&folder.path("a/x.parquet"), &every_type(&keys), 99);
    write_parquet(&folder.path("b/x.parquet"), &every_type(&back), 500);
    let mut found = Vec::new();
    for table in ["a", "b"] {
        let job = folder.job(table, json!({"shard_rows": 64, "columns": {"key": ["key"]}}));
        let dataset = prepare_dataset(&folder, &job).await;
        let names: Vec<_> = dataset.columns.iter().map(|c| c.kind.as_str()).collect();
        let types =
            ["int64", "int8", "uint64", "float64", "float32", "decimal(38,4)", "timestamp_us_utc", "timestamp_us_utc", "utf8"];
        assert_eq!(names, types);
        let plain = read_all(&dataset, &folder.stores).await;
        let signs = concat(&plain).column(3).as_primitive::<arrow::datatypes::Float64Type>().clone();
        assert_eq!(
            signs.value(if table == "a" { 1 } else { 498 }).to_bits(),
            (-0.0_f64).to_bits(),
            "the source is not canonicalized"
        );
        let written = sink::materialize(&dataset, &folder.stores, &folder.location(&format!("out-{table}"))).await.unwrap();
        let shards = read_all(&written, &folder.stores).await;
        let sorted = |shards| row_ids_of(shards).into_iter().collect::<std::collections::BTreeSet<_>>();
        assert_eq!(sorted(&shards), sorted(&plain), "keyed ids do not change");
        found.push(concat(&shards));
    }
    assert_eq!(found[0], found[1]);
    let doubles = found[0].column(3).as_primitive::<arrow::datatypes::Float64Type>();
    let bits: std::collections::BTreeSet<_> = doubles.values().iter().map(|v| v.to_bits()).collect();
    assert_eq!(bits, [0.0_f64.to_bits(), 1.5_f64.to_bits(), 0x7ff8_0000_0000_0000].into());
}

/// View names are case-sensitive, and a dataset includes only the views that its query uses.
#[tokio::test]
async fn view_names_are_case_sensitive() {
    let folder = TestDirectory::new();
    write_parquet(&folder.path("t.parquet"), &rows(0, 100), 30);
    let tables = json!([
        {"name": "t", "path": folder.location("t.parquet")},
        {"name": "cheap", "sql": "SELECT id FROM t WHERE id < 27"},
        {"name": "Cheap", "sql": "SELECT id FROM t WHERE id < 40"},
        {"name": "Few", "sql": "SELECT id FROM Cheap WHERE id % 2 = 0"},
    ]);
    for (prepare, views, rows) in [("SELECT id FROM Few", vec!["Cheap", "Few"], 20), ("SELECT id FROM cheap", vec!["cheap"], 27)]
    {
        let dataset = prepare_dataset(&folder, &folder.job("t.parquet", json!({"tables": tables, "prepare": prepare}))).await;
        let names: Vec<_> = dataset.views.iter().map(|view| view.name.as_str()).collect();
        assert_eq!((names, dataset.rows()), (views, rows), "{prepare}");
    }
}

#[tokio::test]
async fn evaluation_error_fails_the_sink_without_output() {
    let folder = TestDirectory::new();
    csv(&folder, "d/a.csv", 0..50_000);
    let job = folder.job("d", json!({"prepare": "SELECT 1 / (id - 20000) AS x FROM t"}));
    let planned = plan::plan(&job, &folder.execution(), NOW_NS).await.unwrap();
    let error = sink::materialize(&planned.dataset, &folder.stores, &folder.location("out")).await.unwrap_err();
    assert!(matches!(error, DataError::Input { .. }), "{error:?}");
    assert!(folder.stores.list(&folder.location("out")).await.unwrap().is_empty());
}

#[tokio::test]
async fn rows_that_are_larger_than_their_files_are_spilled_and_keep_their_order() {
    let folder = TestDirectory::new();
    let text = "long ".repeat(200);
    let columns: Vec<(&str, ArrayRef)> = vec![
        ("id", Arc::new(Int64Array::from_iter_values(0..3000))),
        ("text", Arc::new(StringArray::from_iter_values((0..3000).map(|_| &text)))),
    ];
    write_parquet(&folder.path("t.parquet"), &RecordBatch::try_from_iter(columns).unwrap(), 500);
    let dataset = prepare_dataset(&folder, &folder.job("t.parquet", json!({"shard_rows": 64}))).await;
    assert!(dataset.files[0].size < 100_000);
    let mut found = Vec::new();
    for (bucket, spilled) in [(1 << 30, false), (100_000, true)] {
        let area = folder.location(&format!("area/{bucket}"));
        let written = sink::materialize_with_bucket_size(&dataset, &folder.stores, &area, bucket).await.unwrap();
        assert_eq!(written.files.len() > 1, spilled);
        found.push(read_all(&written, &folder.stores).await);
    }
    assert_eq!(found[0], found[1]);
    // With many small values in a tiny file, the row count determines the initial number of buckets.
    let ones: ArrayRef = Arc::new(Int64Array::from_iter_values((0..20_000).map(|i| i / 10_000)));
    write_parquet(&folder.path("u.parquet"), &RecordBatch::try_from_iter([("one", ones)]).unwrap(), 20_000);
    let dataset = prepare_dataset(&folder, &folder.job("u.parquet", json!({}))).await;
    let written = sink::materialize_with_bucket_size(&dataset, &folder.stores, &folder.location("area/u"), 50_000).await.unwrap();
    assert_eq!((written.rows(), written.files.len()), (20_000, 2));
}
