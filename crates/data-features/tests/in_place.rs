//! Tables that are read in place: partitioned Parquet, CSV, small files and lookup joins.
//!
//! The reference is the query engine, which scans the files with DataFusion and sorts the rows by their content.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch, StringArray};
use arrow::datatypes::Int64Type;
use bytes::Bytes;
use futures::TryStreamExt;
use futures::future::BoxFuture;
use serde_json::{Value, json};
use sheaf_data_features::encoding::EncodingSpec;
use sheaf_data_features::encoding::prepared::PreparedShard;
use sheaf_data_features::plan::local_prepare::prepare_locally;
use sheaf_data_features::plan::plan;
use sheaf_data_features::reader::ShardReader;
use sheaf_data_features::statistics::training_profile;
use sheaf_data_formats::columns::batches::as_string_dictionary;
use sheaf_data_formats::inference::schema_workers::SchemaWorkers;
use sheaf_data_formats::task_dispatch;
use sheaf_data_shards::Dataset;
use sheaf_data_shards::descriptor::DatasetSource;
use sheaf_data_shards::paged_file_list::PageIndex;
use sheaf_data_shards::plan::DatasetPlan;
use sheaf_data_shards::sink::content_hashes;
use sheaf_data_storage::stores::{StoreOptions, StoreRegistry};
use sheaf_job_spec::Job;
use sheaf_sql_planner::execution_context::ExecutionContext;
use sheaf_table_spec::TableSpec;

use crate::formats::{crc32, put};
use crate::support::{NOW_NS, TestDirectory, concat, read, read_all, row_ids_of, rows, write_parquet};

/// Returns a job with a random split over tables that are named after their paths, and the top-level keys of `more`.
fn split_job(folder: &TestDirectory, tables: &[&str], sql: &str, more: Value) -> Job {
    let mut keys = json!({"prepare": sql, "shard_rows": 64, "split": {"by": "random", "test": 0.25}});
    keys.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    let tables = tables.iter().map(|name| TableSpec::from_path(*name, folder.location(name))).collect();
    Job { tables, ..folder.job("", keys) }
}

/// Returns the stores of another process, which has nothing in its caches.
fn new_stores(folder: &TestDirectory) -> StoreRegistry {
    StoreRegistry::new(StoreOptions { local_roots: vec![folder.dir.path().to_owned()], ..StoreOptions::default() }).unwrap()
}

async fn prepare(folder: &TestDirectory, job: &Job) -> (DatasetPlan, Dataset) {
    let planned = plan(job, &folder.execution(), NOW_NS).await.unwrap();
    let dataset = prepare_locally(&planned, &folder.execution(), &folder.location("prepared")).await.unwrap();
    (planned, dataset)
}

/// Returns the ID and the hash of the values of every row, in no particular order.
fn identified_rows(shards: &[PreparedShard]) -> Vec<(u128, u128)> {
    let mut rows: Vec<_> = row_ids_of(shards).into_iter().zip(content_hashes(&concat(shards)).unwrap()).collect();
    rows.sort_unstable();
    rows
}

/// Checks that a job is read in place, and has the rows, types, row IDs and fingerprint that the query engine gives it.
async fn read_like_the_engine(folder: &TestDirectory, job: &Job) -> (Dataset, RecordBatch) {
    let (planned, dataset) = prepare(folder, job).await;
    assert_ne!(dataset.source, DatasetSource::Materialized, "{}", planned.explain);
    let fallback = planned.fallback.unwrap();
    let materialized = fallback.materialize_locally(&folder.execution(), &folder.location("materialized")).await.unwrap();
    let (shards, expected) = (read_all(&dataset, &folder.stores).await, read_all(&materialized, &folder.stores).await);
    assert_eq!(shards[0].batch.schema(), expected[0].batch.schema());
    assert!(identified_rows(&shards) == identified_rows(&expected), "{}", planned.explain);
    assert_eq!(dataset.fingerprint(), materialized.fingerprint());
    assert_ne!(dataset.cache_key(), materialized.cache_key());
    // A worker that takes over starts in the middle, and has nothing cached.
    let middle = dataset.shard_count() / 2;
    let rest = read(&dataset, &new_stores(folder), middle..dataset.shard_count()).await.unwrap();
    assert!(rest == shards[middle as usize..], "{}", planned.explain);
    (dataset, concat(&shards))
}

/// Returns the total size of the files that preparation has written, without their checksums.
async fn written_bytes(folder: &TestDirectory) -> u64 {
    let files = folder.stores.list(&folder.location("prepared")).await.unwrap();
    files.iter().filter(|file| !file.ends_with(".crc")).map(|file| fs::metadata(file).unwrap().len()).sum()
}

fn integers(batch: &RecordBatch, column: &str) -> Vec<Option<i64>> {
    batch.column_by_name(column).unwrap().as_primitive::<Int64Type>().iter().collect()
}

/// A worker that runs schema inference tasks in this process.
#[derive(Debug)]
struct TestWorker {
    stores: StoreRegistry,
    tasks: AtomicUsize,
}

impl SchemaWorkers for TestWorker {
    fn count_slots<'a: 'f, 'f>(&'a self) -> BoxFuture<'f, usize> {
        Box::pin(async { 1 })
    }

    fn run<'a: 'f, 'f>(
        &'a self,
        kind: &'static str,
        task: Bytes,
        _: Option<f64>,
    ) -> BoxFuture<'f, Result<Option<Bytes>, String>> {
        self.tasks.fetch_add(1, Ordering::Relaxed);
        Box::pin(
            async move { task_dispatch::execute(&self.stores, kind, &task).await.map(Some).map_err(|error| error.to_string()) },
        )
    }
}

/// Plans a job as a coordinator with one worker does.
async fn plan_with_worker(folder: &TestDirectory, job: &Job) -> (DatasetPlan, Arc<TestWorker>) {
    let worker = Arc::new(TestWorker { stores: new_stores(folder), tasks: AtomicUsize::new(0) });
    let coordinator = ExecutionContext { schema_workers: Some(worker.clone()), ..folder.execution() };
    (plan(job, &coordinator, NOW_NS).await.unwrap(), worker)
}

/// Writes partitions with a null, an escaped value and a missing directory. The files repeat some rows.
fn write_partitions(folder: &TestDirectory) {
    let directories =
        ["year=2025/city=S%C3%BCd/on=2026-01-31", "year=2026/city=__HIVE_DEFAULT_PARTITION__/on=2026-02-01", "year=2027"];
    for (directory, start) in directories.into_iter().zip([0, 100, 200]) {
        write_parquet(&folder.path(&format!("t/{directory}/a.parquet")), &rows(start, 100), 30);
        write_parquet(&folder.path(&format!("t/{directory}/b.parquet")), &rows(start, 10), 30);
    }
}

#[tokio::test]
async fn partition_values_are_constant_columns() {
    let folder = TestDirectory::new();
    write_partitions(&folder);
    let (_, batch) = read_like_the_engine(&folder, &split_job(&folder, &["t"], "SELECT * FROM t", json!({}))).await;
    let file_order = [0, 100, 200].into_iter().flat_map(|start| (start..start + 100).chain(start..start + 10));
    assert_eq!(integers(&batch, "id"), file_order.map(Some).collect::<Vec<_>>());
    assert_eq!(batch.column_by_name("city").unwrap().null_count(), 220);
    for (sql, more) in [
        ("SELECT city, flag, year + 1 AS next FROM t WHERE id % 3 > 0", json!({})),
        ("SELECT year FROM t", json!({})),
        ("SELECT \"on\", id FROM t WHERE city IS NULL", json!({"columns": {"key": ["id"]}})),
    ] {
        read_like_the_engine(&folder, &split_job(&folder, &["t"], sql, more)).await;
    }
    let (_, selective) = prepare(&folder, &split_job(&folder, &["t"], "SELECT * FROM t WHERE id % 50 = 7", json!({}))).await;
    assert_eq!((selective.rows(), selective.source), (9, DatasetSource::Materialized));
}

#[tokio::test]
async fn files_of_other_partitions_are_not_read() {
    let folder = TestDirectory::new();
    write_partitions(&folder);
    // The columns of `*` depend on all files, so planning cannot skip any.
    for (columns, planned_files) in [("id", 2), ("*", 6)] {
        let sql = format!("SELECT {columns} FROM t WHERE id >= 5 AND year = 2025");
        let planned = plan(&split_job(&folder, &["t"], &sql, json!({"split": null})), &folder.execution(), NOW_NS).await.unwrap();
        let worker = ExecutionContext::new(new_stores(&folder));
        let dataset = prepare_locally(&planned, &worker, &folder.location("prepared")).await.unwrap();
        assert_eq!((dataset.files.len(), concat(&read_all(&dataset, &worker.stores).await).num_rows()), (planned_files, 100));
        assert_eq!(worker.stores.take_bytes_read(), dataset.files[0].size + dataset.files[1].size);
    }
}

#[tokio::test]
async fn partitioned_parquet_writes_no_rows() {
    let folder = TestDirectory::new();
    write_partitions(&folder);
    for more in [json!({"columns": {"key": ["id"]}}), json!({"split": null})] {
        prepare(&folder, &split_job(&folder, &["t"], "SELECT * FROM t", more)).await;
        assert_eq!(written_bytes(&folder).await, 0);
    }
    // A random split without a key needs a hash for each row, the offsets of six blocks, and an entry for each of the 30
    // repeated rows.
    prepare(&folder, &split_job(&folder, &["t"], "SELECT * FROM t", json!({}))).await;
    assert_eq!(written_bytes(&folder).await, 330 * 16 + 7 * 8 + 30 * 12);
}

/// Returns text as a gzip file with one uncompressed block.
fn gzip(text: &[u8]) -> Vec<u8> {
    let length = u16::try_from(text.len()).unwrap();
    let header = [&[0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 3, 1][..], &length.to_le_bytes(), &(!length).to_le_bytes()].concat();
    [&header, text, &crc32(text).to_le_bytes(), &u32::from(length).to_le_bytes()].concat()
}

/// The values of generated columns. A column starts with the first two of its kind, and later files have the others too.
const VALUE_KINDS: [&[&str]; 12] = [
    &["1", "-20", "", "NA", "9007199254740993"],
    &["1", "2", "2.5", "1e3", "-0"],
    &["0.25", "-7.125", "NaN", " 3.5 ", "inf"],
    &["12", "34", "007", "n/a"],
    &["true", "FALSE", "", "null"],
    &["2026-01-31", "2026-02-01", "2026-02-01 10:30:00", "1500-01-01"],
    &["1/5/2026", "2/6/2026", "25/6/2026"],
    &["1.200", "3", "\"1.200,5\"", "\"7,25\""],
    &["", "", "5"],
    &["NA", "NA", "north"],
    &["\"two\nlines\"", "\"a \"\"b\"\", c; d\"", "é", "\u{feff}x"],
    &["plain", "text", "5\" pipe"],
];

#[tokio::test]
async fn generated_csv_files_are_read_as_the_query_engine_reads_them() {
    compare_generated_csv_files([1, 7, 9, 10, 11]).await;
}

#[tokio::test]
#[ignore = "full tier"]
async fn many_generated_csv_files_are_read_as_the_query_engine_reads_them() {
    compare_generated_csv_files((0..VALUE_KINDS.len()).cycle().take(72)).await;
}

/// Generates a table for each of these kinds of first column, and compares its rows with the query engine's.
async fn compare_generated_csv_files(first_kinds: impl IntoIterator<Item = usize>) {
    let mut state = 71_u64;
    let mut below = |limit: usize| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as usize % limit
    };
    for case in first_kinds {
        let folder = TestDirectory::new();
        let mut kinds = [case, below(11), below(11)].map(|kind| VALUE_KINDS[kind]);
        let mut names = ["a", "b", "c"];
        let (delimiter, newline) = ([",", ";", "\t"][below(3)], ["\n", "\r\n"][below(2)]);
        for file in 0..4 {
            // The last file has its columns in another order.
            if file == 3 {
                kinds.reverse();
                names.reverse();
            }
            let mut lines = vec![names.join(delimiter)];
            for _ in 0..[40, 90, 0, 30][file] {
                lines.push(kinds.map(|values| values[below(if file == 0 { 2 } else { values.len() })]).join(delimiter));
            }
            let text = format!("{}{}{}", ["", "\u{feff}"][below(2)], lines.join(newline), ["", newline][below(2)]);
            match below(4) {
                0 => put(&folder, &format!("t/part={file}/rows.csv.gz"), gzip(text.as_bytes())),
                _ => put(&folder, &format!("t/part={file}/rows.csv"), text),
            }
        }
        let (_, batch) = read_like_the_engine(&folder, &split_job(&folder, &["t"], "SELECT * FROM t", json!({}))).await;
        assert!(batch.num_rows() == 160 && integers(&batch, "part").is_sorted());
    }
}

/// Writes a file of two blocks, whose `value` column has integers except for `last_value`. Returns its size.
fn write_large_csv(folder: &TestDirectory, last_value: &str) -> u64 {
    // Long rows make the file quick to parse.
    let (note, mut text) = ("x".repeat(3000), "\u{feff}id,value,note\n".to_owned());
    text.extend((0..1499).map(|id| format!("{id},{},{note}\n", id % 7)));
    put(folder, "t/rows.csv", format!("{text}1499,{last_value},end"));
    fs::metadata(folder.path("t/rows.csv")).unwrap().len()
}

#[tokio::test]
async fn csv_is_parsed_once_unless_a_type_widens() {
    for (last_value, widens) in [("3", false), ("0.5", true)] {
        let folder = TestDirectory::new();
        let size = write_large_csv(&folder, last_value);
        let (planned, worker) = plan_with_worker(&folder, &split_job(&folder, &["t"], "SELECT * FROM t", json!({}))).await;
        let blocks: Vec<[u64; 2]> = planned.dataset.units.iter().map(|unit| unit.text.unwrap()).collect();
        assert_eq!(blocks, [[0, blocks[0][1]], [blocks[0][1], size]]);
        worker.stores.take_bytes_read();
        let execution = ExecutionContext::new(worker.stores.clone());
        let dataset = prepare_locally(&planned, &execution, &folder.location("prepared")).await.unwrap();
        let shards = read_all(&dataset, &worker.stores).await;
        assert_eq!(integers(&concat(&shards), "id"), (0..1500).map(Some).collect::<Vec<_>>());
        // Text that is not read cannot be parsed. The hashes are read to find duplicates, and for the IDs.
        let (written, reread_text) = (written_bytes(&folder).await, if widens { blocks[0][1] } else { 0 });
        assert_eq!((written, worker.stores.take_bytes_read()), (1500 * 16, 2 * written + reread_text));

        if widens {
            let without_memory = new_stores(&folder);
            without_memory.input_cache().set_budget(0, |_| None);
            assert!(read_all(&dataset, &without_memory).await == shards);
        }
    }
}

#[tokio::test]
async fn small_files_are_read_at_most_twice_and_in_batches() {
    for (extension, expected_tasks) in [("parquet", 3), ("csv", 6)] {
        let folder = TestDirectory::new();
        for file in 0..70 {
            let path = format!("t/{file:02}.{extension}");
            match extension {
                "csv" => put(&folder, &path, format!("id,x\n{},0.5\n{},1.5\n", 2 * file, 2 * file + 1)),
                _ => write_parquet(&folder.path(&path), &rows(2 * file, 2).project(&[0, 1]).unwrap(), 2),
            }
        }
        let job = split_job(&folder, &["t"], "SELECT * FROM t WHERE id > 0", json!({"columns": {"key": ["id"]}}));
        let (planned, worker) = plan_with_worker(&folder, &job).await;
        assert_eq!(worker.tasks.load(Ordering::Relaxed), expected_tasks);
        let execution = ExecutionContext::new(worker.stores.clone());
        let dataset = prepare_locally(&planned, &execution, &folder.location("prepared")).await.unwrap();
        assert!(PageIndex::plan(&dataset).is_some(), "the index must be able to describe the load units");
        for _phase in 0..2 {
            let batch = concat(&read_all(&dataset, &worker.stores).await);
            assert_eq!(integers(&batch, "id"), (1..140).map(Some).collect::<Vec<_>>());
        }
        // Opening a small file reads all of it. The coordinator opens a sample of the Parquet files.
        let size: u64 = dataset.files.iter().map(|file| file.size).sum();
        assert_eq!(worker.stores.take_bytes_read(), size);
        assert!(folder.stores.take_bytes_read() <= size);
    }
}

#[tokio::test]
async fn a_small_csv_file_is_parsed_only_by_the_worker() {
    for note in ["pipe", "5\" pipe"] {
        let folder = TestDirectory::new();
        put(&folder, "t/rows.csv", format!("id,note\n1,{note}\n2,tap\n"));
        let job = split_job(&folder, &["t"], "SELECT * FROM t", json!({"split": null}));
        let (planned, worker) = plan_with_worker(&folder, &job).await;
        assert_eq!(integers(&concat(&read_all(&planned.dataset, &worker.stores).await), "id"), [Some(1), Some(2)]);
        assert_eq!((folder.stores.take_bytes_read(), worker.stores.take_bytes_read()), (0, planned.dataset.files[0].size));
    }
}

#[tokio::test]
async fn a_compressed_csv_file_has_several_units_and_is_decoded_once() {
    // The quote in the second case needs the sequential reader.
    for first_note in ["pipe", "5\" pipe"] {
        let folder = TestDirectory::new();
        let member: String = (1..=100).map(|id| format!("{id},{}\r\n", "x".repeat(400))).collect();
        let start = format!("\u{feff}id,note\r\n0,{first_note}\r\n");
        put(&folder, "t/rows.csv.gz", [gzip(start.as_bytes()), gzip(member.as_bytes()).repeat(85)].concat());
        let job = split_job(&folder, &["t"], "SELECT id FROM t", json!({"split": null, "shard_rows": 4200}));
        let (_, dataset) = prepare(&folder, &job).await;
        assert_eq!((dataset.units.len(), written_bytes(&folder).await), (2, 0));
        let expected: Vec<_> = std::iter::once(0).chain((1..=100).cycle().take(8500)).map(Some).collect();
        let size = dataset.files[0].size;
        for (stores, first_shard, bytes) in
            [(folder.stores.clone(), 0, 0), (new_stores(&folder), 0, size), (new_stores(&folder), 2, size)]
        {
            stores.take_bytes_read();
            let shards = read(&dataset, &stores, first_shard..3).await.unwrap();
            assert!(integers(&concat(&shards), "id") == expected[first_shard as usize * 4200..]);
            assert_eq!(stores.take_bytes_read(), bytes);
        }
    }
}

/// Prepares a job that trains on table `t`, and returns the encoding of its first phase.
async fn prepare_profile(folder: &TestDirectory, sql: &str, shard_rows: u32) -> (Dataset, EncodingSpec) {
    let more = json!({"columns": {"target": "flag"}, "train": {"algorithm": "gradient_boosting"}, "shard_rows": shard_rows});
    let job = split_job(folder, &["t"], sql, more);
    let (_, dataset) = prepare(folder, &job).await;
    let encoding = training_profile::request(&job, &dataset.schema(), dataset.rows()).encoding;
    (dataset, encoding)
}

/// Reads the inputs of an encoding, and checks that they are encoded like the plain shards.
async fn read_for_encoding(
    folder: &TestDirectory,
    dataset: &Dataset,
    encoding: &EncodingSpec,
    plain: &[PreparedShard],
) -> Vec<PreparedShard> {
    let reader = ShardReader::open_for_encoding(Arc::new(dataset.clone()), folder.stores.clone(), encoding).await.unwrap();
    let shards: Vec<PreparedShard> = reader.shards(0..dataset.shard_count()).try_collect().await.unwrap();
    let encode = |schema, shards: &[PreparedShard]| {
        let compiled = encoding.compile(schema, &folder.execution().create_session(NOW_NS)).unwrap();
        shards.iter().map(|shard| compiled.encode(shard).unwrap().columns).collect::<Vec<_>>()
    };
    assert!(encode(reader.schema(), &shards) == encode(plain[0].batch.schema(), plain));
    shards
}

#[tokio::test]
async fn copied_strings_keep_their_dictionaries_until_they_are_encoded() {
    let folder = TestDirectory::new();
    // The first shard has two dictionaries. The second one ends in a short row group, which has plain strings.
    write_parquet(&folder.path("t/rows.parquet"), &rows(0, 16_500).project(&[0, 2, 3]).unwrap(), 8200);
    for (filter, is_kept) in [("", true), ("WHERE id % 9 > 0", true), ("WHERE category <> 'c1'", false)] {
        let (dataset, encoding) = prepare_profile(&folder, &format!("SELECT flag, category AS c FROM t {filter}"), 10_000).await;
        let shards = read_for_encoding(&folder, &dataset, &encoding, &read_all(&dataset, &folder.stores).await).await;
        let is_dictionary: Vec<bool> = shards.iter().map(|shard| as_string_dictionary(&shard.batch["c"]).is_some()).collect();
        assert_eq!(is_dictionary, [is_kept, false], "{filter}");
    }
}

#[tokio::test]
async fn later_phases_take_the_target_of_many_short_units_from_the_cache() {
    let folder = TestDirectory::new();
    write_parquet(&folder.path("t/rows.parquet"), &rows(0, 140).project(&[0, 3]).unwrap(), 2);
    let (dataset, mut encoding) = prepare_profile(&folder, "SELECT * FROM t", 45).await;
    let plain = read_all(&dataset, &folder.stores).await;
    let first_phase = ShardReader::open_for_encoding(Arc::new(dataset.clone()), folder.stores.clone(), &encoding).await.unwrap();
    first_phase.shards(0..1).try_next().await.unwrap();
    // The first shard is cached, and this reader continues in the middle of a row group.
    encoding.outputs.retain(|output| output.name == "flag");
    read_for_encoding(&folder, &dataset, &encoding, &plain).await;
    fs::remove_file(folder.path("t/rows.parquet")).unwrap();
    read_for_encoding(&folder, &dataset, &encoding, &plain).await;
}

const SALES: i64 = 66_000;

/// The shop of a sale. Shop 4 is not in the table of shops.
fn shop_of(id: i64) -> Option<i64> {
    (id % 11 > 0).then_some(id % 5)
}

/// Writes a large table of sales, and small tables of shops and of their regions.
fn write_star_schema(folder: &TestDirectory) {
    let shops: StringArray = (0..SALES).map(|id| shop_of(id).map(|shop| format!("s{shop}"))).collect();
    let columns = [("id", Arc::new(Int64Array::from_iter_values(0..SALES)) as ArrayRef), ("shop", Arc::new(shops))];
    write_parquet(&folder.path("sales/rows.parquet"), &RecordBatch::try_from_iter(columns).unwrap(), 40_000);
    put(folder, "shops/rows.csv", "shop,size,region\ns3,30,1\ns2,20,0\n,98,0\n,99,0\ns1,10,1\ns0,0,0\n");
    put(folder, "regions/rows.json", "{\"region\": 1, \"tax\": 7}\n");
}

fn join_job(folder: &TestDirectory, sql: &str) -> Job {
    split_job(folder, &["sales", "shops", "regions"], sql, json!({"shard_rows": 30_000, "split": null}))
}

#[tokio::test]
async fn joins_with_small_tables_keep_the_order_of_the_large_one() {
    let folder = TestDirectory::new();
    write_star_schema(&folder);
    let size_of = |id: i64| shop_of(id).filter(|shop| *shop < 4).map(|shop| 10 * shop);
    let tax_of = |id: i64| size_of(id).filter(|size| size % 20 == 10).map(|_| 7);
    // Each function returns the value for a sale, or `None` if the join drops it.
    type ExpectedValue<'a> = &'a dyn Fn(i64) -> Option<Option<i64>>;
    let cases: [(&str, ExpectedValue<'_>); 4] = [
        ("size AS v FROM sales LEFT JOIN shops USING (shop)", &|id| Some(size_of(id))),
        ("size AS v FROM shops s JOIN sales t ON s.shop = t.shop AND id > size", &|id| {
            size_of(id).filter(|size| id > *size).map(Some)
        }),
        ("tax AS v FROM sales JOIN shops USING (shop) LEFT JOIN regions USING (region)", &|id| size_of(id).map(|_| tax_of(id))),
        ("size AS v FROM (SELECT * FROM shops WHERE size > 500) s RIGHT JOIN sales USING (shop)", &|_| Some(None)),
    ];
    for (sql, expected_value) in cases {
        let (planned, dataset) = prepare(&folder, &join_job(&folder, &format!("SELECT id, {sql}"))).await;
        assert!(dataset.source == DatasetSource::Parquet && written_bytes(&folder).await == 0, "{}", planned.explain);
        let batch = concat(&read_all(&dataset, &folder.stores).await);
        let expected: (Vec<_>, Vec<_>) = (0..SALES).filter_map(|id| Some((Some(id), expected_value(id)?))).unzip();
        assert!((integers(&batch, "id"), integers(&batch, "v")) == expected, "{sql}");
    }
}

#[tokio::test]
async fn looked_up_rows_keep_their_ids() {
    let folder = TestDirectory::new();
    write_star_schema(&folder);
    let sql = "SELECT id % 1000 AS bucket, size FROM sales JOIN shops USING (shop) WHERE id < 9000";
    read_like_the_engine(&folder, &split_job(&folder, &["sales", "shops"], sql, json!({"shard_rows": 2000}))).await;
}

#[tokio::test]
async fn other_joins_are_left_to_the_query_engine() {
    let folder = TestDirectory::new();
    write_star_schema(&folder);
    for from in [
        "sales FULL JOIN shops USING (shop)",
        "shops LEFT JOIN sales USING (shop)",
        "sales t LEFT JOIN shops s ON s.shop = t.shop AND id > size",
        "sales JOIN shops ON id < size",
        "sales JOIN shops ON id / 2.0e0 = size / 2.0e0",
        "sales t JOIN shops s ON s.shop IS NOT DISTINCT FROM t.shop",
    ] {
        let planned = plan(&join_job(&folder, &format!("SELECT id, size FROM {from}")), &folder.execution(), NOW_NS).await;
        assert!(planned.unwrap().distributed_query.is_some(), "{from}");
    }
    // Only the rows show that this key repeats: four shops are in region 0, and two in region 1.
    let job = join_job(&folder, "SELECT id, size FROM (SELECT * FROM sales WHERE id < 9000) LEFT JOIN shops ON id = region");
    let (planned, dataset) = prepare(&folder, &job).await;
    assert!(planned.distributed_query.is_none());
    assert_eq!((dataset.rows(), dataset.source), (9000 + 3 + 1, DatasetSource::Materialized));
}
