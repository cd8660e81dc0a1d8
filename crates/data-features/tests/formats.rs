//! Table formats: every file format yields the same rows, partitions are pruned, and Delta tables follow their log.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::fs::{self, File};
use std::io::Write;
use std::num::NonZeroUsize;
use std::sync::Arc;

use arrow::array::{BooleanArray, Date32Array, Float64Array, Int64Array, RecordBatch, StringArray};
use arrow::ipc::writer::{FileWriter, StreamWriter};
use arrow::json::{ArrayWriter, LineDelimitedWriter};
use arrow::util::pretty::pretty_format_batches;
use arrow_avro::writer::AvroWriter;
use futures::TryStreamExt;
use serde_json::{Value, json};
use sheaf_data_features::plan::plan;
use sheaf_data_formats::lake::delta::commit::{DeltaWriteOptions, NewDataFile};
use sheaf_data_formats::lake::delta::write;
use sheaf_data_formats::read_options;
use sheaf_data_output::files::{EncodedOutput, FileAssembler, FileDestination, FileLayout, FragmentTarget, FragmentWriter};
use sheaf_data_output::staged_name;
use sheaf_data_shards::descriptor::table_read_options;
use sheaf_data_shards::inspect::inspect_table;
use sheaf_data_shards::query::local::{LocalOptions, LocalQueryRunner};
use sheaf_data_shards::query::{QueryProgress, QueryRequest, QueryRunner};
use sheaf_data_storage::error::DataError;
use sheaf_errors::ErrorKind;
use sheaf_job_spec::Job;
use sheaf_table_spec::{TableFormat, TableSpec, WriteMode};
use tokio::sync::watch;

use crate::support::{self, NOW_NS, TestDirectory, write_parquet};

fn query_request(folder: &TestDirectory, path: &str, sql: &str) -> (LocalQueryRunner, QueryRequest) {
    let options = LocalOptions { partitions: NonZeroUsize::new(2).unwrap(), memory_bytes: None };
    let tables = vec![TableSpec::from_path("t", folder.location(path))];
    let request = QueryRequest { sql: sql.into(), tables, params: [].into(), now_ns: NOW_NS, ..QueryRequest::default() };
    (LocalQueryRunner::new(folder.execution(), options), request)
}

async fn run_query(folder: &TestDirectory, path: &str, sql: &str) -> Result<String, DataError> {
    let (local, request) = query_request(folder, path, sql);
    let (progress, _receiver) = watch::channel(QueryProgress::default());
    let found = local.run(request, progress).await?;
    let batches: Vec<_> = found.rows.try_collect().await?;
    Ok(pretty_format_batches(&batches).unwrap().to_string())
}

fn batch(from: i64, rows: i64) -> RecordBatch {
    let ids = from..from + rows;
    RecordBatch::try_from_iter([
        ("id", Arc::new(Int64Array::from_iter_values(ids.clone())) as _),
        ("x", Arc::new(Float64Array::from_iter(ids.clone().map(|i| (i % 7 > 0).then_some(i as f64 / 3.0)))) as _),
        ("name", Arc::new(StringArray::from_iter(ids.clone().map(|i| (i % 5 > 0).then(|| format!("\"ü{}\",\n", i % 3))))) as _),
        ("flag", Arc::new(BooleanArray::from_iter(ids.clone().map(|i| Some(i % 2 == 0)))) as _),
        ("day", Arc::new(Date32Array::from_iter_values(ids.map(|i| 20_000 + i as i32))) as _),
    ])
    .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn schema_inference_skips_the_values_of_an_arrow_file() {
    let folder = TestDirectory::new();
    let rows = RecordBatch::try_from_iter([("id", Arc::new(Int64Array::from_iter_values(0..200_000)) as _)]).unwrap();
    for batches in [2, 8] {
        let name = format!("t{batches}.arrow");
        let mut file = FileWriter::try_new(File::create(folder.path(&name)).unwrap(), &rows.schema()).unwrap();
        (0..batches).for_each(|_| file.write(&rows).unwrap());
        file.finish().unwrap();
        let info = inspect_table(&folder.stores, &TableSpec::from_path("t", folder.location(&name))).await.unwrap();
        assert_eq!(info.rows, batches * 200_000);
        // The check of the first bytes reads 1 MiB ahead.
        assert!(folder.stores.take_bytes_read() < (1 << 20) + 50_000);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_has_the_same_rows_in_every_format() {
    let folder = TestDirectory::new();
    let rows = [batch(0, 9000), batch(9000, 500)];
    let create = |name: &str| File::create(folder.path(name)).unwrap();
    write_parquet(&folder.path("t.parquet"), &arrow::compute::concat_batches(&rows[0].schema(), &rows).unwrap(), 4000);
    let mut lines = LineDelimitedWriter::new(create("t.jsonl"));
    let mut list = ArrayWriter::new(create("t.json"));
    let mut file = FileWriter::try_new(create("t.feather"), &rows[0].schema()).unwrap();
    let mut stream = StreamWriter::try_new(create("t.arrow"), &rows[0].schema()).unwrap();
    let mut avro = AvroWriter::new(create("t.avro"), rows[0].schema().as_ref().clone()).unwrap();
    for batch in &rows {
        lines.write(batch).unwrap();
        list.write(batch).unwrap();
        file.write(batch).unwrap();
        stream.write(batch).unwrap();
        avro.write(batch).unwrap();
    }
    lines.finish().unwrap();
    list.finish().unwrap();
    file.finish().unwrap();
    stream.finish().unwrap();
    avro.finish().unwrap();
    let sql = "SELECT count(*) AS n, sum(id) AS s, sum(x) AS x, count(name) AS m, min(name) AS a, max(day) AS d, sum(CASE WHEN \
         flag THEN id END) AS f FROM t";
    let some = "SELECT day, name, x FROM t WHERE id % 999 = 1 ORDER BY id";
    let expected = (run_query(&folder, "t.parquet", sql).await.unwrap(), run_query(&folder, "t.parquet", some).await.unwrap());
    assert!(expected.0.contains("| 9500 |") && expected.1.lines().count() > 10, "{expected:?}");
    for (name, format) in [
        ("t.jsonl", TableFormat::Json),
        ("t.json", TableFormat::Json),
        ("t.feather", TableFormat::Arrow),
        ("t.arrow", TableFormat::Arrow),
        ("t.avro", TableFormat::Avro),
    ] {
        let found = (run_query(&folder, name, sql).await.unwrap(), run_query(&folder, name, some).await.unwrap());
        assert_eq!(found, expected, "{name}");
        let info = inspect_table(&folder.stores, &TableSpec::from_path("t", folder.location(name))).await.unwrap();
        assert_eq!((info.format, info.rows, info.columns.len()), (format, 9500, 5), "{name}");
    }
}

#[tokio::test]
async fn json_types_are_inferred_from_all_records() {
    let folder = TestDirectory::new();
    fs::create_dir(folder.path("t")).unwrap();
    fs::write(folder.path("t/1.json"), "{\"n\": 1, \"zip\": \"01234\", \"at\": \"2026-01-05T10:00:00Z\", \"mixed\": 1}\n")
        .unwrap();
    fs::write(folder.path("t/2.json"), "[{\"n\": 2.5, \"zip\": \"99\", \"mixed\": \"NA\", \"late\": {\"tags\": [1, \"x\"]}}]")
        .unwrap();
    fs::write(folder.path("t/3.json"), "").unwrap();
    let info = inspect_table(&folder.stores, &TableSpec::from_path("t", folder.location("t"))).await.unwrap();
    let columns: Vec<_> = info.columns.iter().map(|column| format!("{} {}", column.name, column.data_type)).collect();
    assert_eq!(columns, ["n float64", "zip utf8", "at timestamp", "mixed int64", "late_tags utf8"]);
    let found = run_query(&folder, "t", "SELECT sum(n) AS n, max(late_tags) AS l, count(mixed) AS m FROM t").await.unwrap();
    assert!(found.contains("| 3.5 | [1, \"x\"] | 1 |"), "{found}");
    // A declared schema applies to untyped formats. It cannot cast a column of a typed format.
    let declared = |path: &str| TableSpec {
        schema: [("id".to_owned(), "utf8".to_owned())].into(),
        ..TableSpec::from_path("t", folder.location(path))
    };
    fs::write(folder.path("id.json"), "{\"id\": 7}").unwrap();
    assert_eq!(inspect_table(&folder.stores, &declared("id.json")).await.unwrap().columns[0].data_type, "utf8");
    let mut typed = StreamWriter::try_new(File::create(folder.path("id.arrow")).unwrap(), &batch(0, 1).schema()).unwrap();
    typed.write(&batch(0, 1)).unwrap();
    typed.finish().unwrap();
    let error = inspect_table(&folder.stores, &declared("id.arrow")).await.unwrap_err().to_string();
    assert!(error.contains("the type of column `id` is defined by the files"), "{error}");
    fs::write(folder.path("t/3.json"), "{\"n\": 1}\n{\"n\": oops}\n").unwrap();
    let error = run_query(&folder, "t", "SELECT 1 FROM t").await.unwrap_err().to_string();
    assert!(error.ends_with("t/3.json: record 2: expected value"), "{error}");
}

#[tokio::test]
async fn sidecar_files_are_ignored() {
    let folder = TestDirectory::new();
    fs::create_dir(folder.path("t")).unwrap();
    write_parquet(&folder.path("t/a.parquet"), &batch(0, 5), 5);
    fs::write(folder.path("t/schema.json"), "{\"id\": \"int64\"}").unwrap();
    assert!(run_query(&folder, "t", "SELECT count(*) AS n FROM t").await.unwrap().contains("| 5 |"));
}

#[tokio::test]
async fn partitions_are_pruned() {
    let folder = TestDirectory::new();
    for (path, from) in
        [("t/year=2025/m=1", 0), ("t/year=2025/m=2", 10), ("t/year=2026/m=1", 20), ("t/year=__HIVE_DEFAULT_PARTITION__/m=1", 30)]
    {
        fs::create_dir_all(folder.path(path)).unwrap();
        write_parquet(&folder.path(&format!("{path}/a.parquet")), &batch(from, 10), 5);
    }
    for (condition, files, rows) in [
        ("year = 2025", 2, 20),
        ("year > 2025 AND m < 2 AND id > 24", 1, 5),
        ("year = 1999", 1, 0),
        ("year IS NULL", 1, 10),
        ("year + id = 2025", 4, 1),
    ] {
        let sql = format!("SELECT count(*) AS n FROM t WHERE {condition}");
        let (local, request) = query_request(&folder, "t", &sql);
        let plan = local.explain(request).await.unwrap();
        assert_eq!(plan.matches("a.parquet").count(), files, "{condition}\n{plan}");
        assert!(run_query(&folder, "t", &sql).await.unwrap().contains(&format!("| {rows} ")), "{condition}");
    }
}

/// Encodes bytes as Z85 (ZeroMQ RFC 32), with five characters for every four bytes.
fn z85(bytes: &[u8]) -> String {
    const ALPHABET: &[u8] = b"0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ.-:+=^!/*?&<>()[]{}@%$#";
    let four = |four: &[u8]| {
        let number = u32::from_be_bytes(four.try_into().unwrap());
        (0..5).rev().map(move |place| char::from(ALPHABET[(number / 85u32.pow(place) % 85) as usize]))
    };
    bytes.chunks(4).flat_map(four).collect()
}

/// Encodes a Delta deletion vector: a magic number followed by 64-bit Roaring bitmaps in their portable format.
fn deletion_vector(rows: &[u16]) -> Vec<u8> {
    let mut bytes = 1_681_511_377u32.to_le_bytes().to_vec();
    bytes.extend(1u64.to_le_bytes());
    for number in [0u32, 12_346, 1, (rows.len() as u32 - 1) << 16, 16] {
        bytes.extend(number.to_le_bytes());
    }
    bytes.extend(rows.iter().flat_map(|row| row.to_le_bytes()));
    bytes
}

fn commit(folder: &TestDirectory, version: u32, actions: &[Value]) {
    fs::create_dir_all(folder.path("lake/_delta_log")).unwrap();
    let mut file = File::create(folder.path(&format!("lake/_delta_log/{version:020}.json"))).unwrap();
    actions.iter().for_each(|action| writeln!(file, "{action}").unwrap());
}

fn add(folder: &TestDirectory, path: &str, region: Option<&str>, deleted: Option<Value>) -> Value {
    let size = fs::metadata(folder.path(&format!("lake/{path}"))).unwrap().len();
    json!({"add": {
        "path": path, "partitionValues": {"region": region}, "size": size, "modificationTime": 0, "dataChange": true,
        "deletionVector": deleted,
    }})
}

#[tokio::test(flavor = "multi_thread")]
async fn delta_table_follows_its_log() {
    let folder = TestDirectory::new();
    fs::create_dir(folder.path("lake")).unwrap();
    for (name, from) in [("a", 0), ("b", 100), ("c", 200)] {
        write_parquet(&folder.path(&format!("lake/{name}.parquet")), &batch(from, 10), 4);
    }
    let field = |name: &str, kind: &str, stored: &str| {
        let id = ["id", "x", "region", "later"].iter().position(|known| *known == stored);
        let metadata = json!({"delta.columnMapping.id": id, "delta.columnMapping.physicalName": stored});
        json!({"name": name, "type": kind, "nullable": true, "metadata": metadata})
    };
    let schema = |fields: Vec<Value>, mode: &str| {
        let schema = json!({"type": "struct", "fields": fields}).to_string();
        json!({"metaData": {
            "id": "t", "format": {"provider": "parquet", "options": {}}, "schemaString": schema, "partitionColumns": ["region"],
            "configuration": {"delta.columnMapping.mode": mode, "delta.enableDeletionVectors": "true"}, "createdTime": 0,
        }})
    };
    let features = json!(["deletionVectors", "columnMapping"]);
    let protocol = json!({"protocol": {"minReaderVersion": 3, "minWriterVersion": 7, "readerFeatures": features, "writerFeatures": features}});
    let fields = vec![field("id", "long", "id"), field("x", "double", "x"), field("region", "string", "region")];
    let parts = ["a.parquet", "b.parquet", "c.parquet"];
    let added = [Some("north"), None, Some("south")].iter().zip(parts).map(|(region, path)| add(&folder, path, *region, None));
    commit(&folder, 0, &[vec![protocol, schema(fields, "none")], added.collect()].concat());
    let sql = "SELECT region, count(*) AS n, sum(id) AS s FROM t GROUP BY region ORDER BY region";
    let found = run_query(&folder, "lake", sql).await.unwrap();
    assert!(found.contains("| north  | 10 | 45   |") && found.contains("|        | 10 | 1045 |"), "{found}");

    // Remove one file, and delete rows from the other two. One deletion vector is inline in the log, and the other is
    // in a file.
    let (inline, external) = (deletion_vector(&[0, 9]), deletion_vector(&[1, 2, 3, 4]));
    let mut file = vec![1];
    file.extend((external.len() as u32).to_be_bytes());
    file.extend(&external);
    file.extend(crc32(&external).to_be_bytes());
    fs::write(folder.path("lake/vector.bin"), file).unwrap();
    let inline = json!({"storageType": "i", "pathOrInlineDv": z85(&inline), "sizeInBytes": inline.len(), "cardinality": 2});
    let url = format!("file://{}", folder.location("lake/vector.bin"));
    let external =
        json!({"storageType": "p", "pathOrInlineDv": url, "offset": 1, "sizeInBytes": external.len(), "cardinality": 4});
    let removed = parts.map(|path| json!({"remove": {"path": path, "dataChange": true, "deletionTimestamp": 1}}));
    let remaining =
        [add(&folder, "a.parquet", Some("north"), Some(inline)), add(&folder, "c.parquet", Some("south"), Some(external))];
    commit(&folder, 1, &[removed.to_vec(), remaining.to_vec()].concat());
    let found = run_query(&folder, "lake", sql).await.unwrap();
    assert!(
        found.contains("| north  | 8 | 36   |") && found.contains("| south  | 6 | 1235 |") && found.lines().count() == 6,
        "{found}"
    );

    // Rename one column and drop another, without rewriting the files.
    let fields = vec![field("number", "long", "id"), field("region", "string", "region"), field("new", "date", "later")];
    commit(&folder, 2, &[schema(fields, "name")]);
    let found = run_query(&folder, "lake", "SELECT sum(number) AS s, count(new) AS n, count(*) AS m FROM t").await.unwrap();
    assert!(found.contains("| 1271 | 0 | 14 |"), "{found}");
    let info = inspect_table(&folder.stores, &TableSpec::from_path("t", folder.location("lake"))).await.unwrap();
    assert_eq!((info.format, info.rows), (TableFormat::Delta, 14));
}

/// Computes the CRC-32 used by gzip, one bit at a time.
pub fn crc32(bytes: &[u8]) -> u32 {
    let step = |crc: u32| if crc & 1 == 1 { (crc >> 1) ^ 0xEDB8_8320 } else { crc >> 1 };
    !bytes.iter().fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), |crc, _| step(crc)))
}

pub fn put(folder: &TestDirectory, path: &str, bytes: impl AsRef<[u8]>) {
    fs::create_dir_all(folder.path(path).parent().unwrap()).unwrap();
    fs::write(folder.path(path), bytes).unwrap();
}

/// Returns a job over the table `t` that uses the latest reading rules.
fn job(folder: &TestDirectory, path: &str, sql: &str) -> Job {
    Job { tables: vec![TableSpec::from_path("t", folder.location(path))], prepare: Some(sql.to_owned()), ..Job::named("test") }
}

/// Returns the job's prepared rows as a formatted table.
async fn prepared(folder: &TestDirectory, job: &Job) -> String {
    let dataset = support::prepare_dataset(folder, job).await;
    let shards = support::read_all(&dataset, &folder.stores).await;
    pretty_format_batches(&[support::concat(&shards)]).unwrap().to_string()
}

async fn table_warnings(folder: &TestDirectory, path: &str) -> String {
    inspect_table(&folder.stores, &TableSpec::from_path("t", folder.location(path))).await.unwrap().warnings.join("\n")
}

#[tokio::test]
async fn a_damaged_file_in_an_excluded_partition_does_not_matter() {
    let folder = TestDirectory::new();
    write_parquet(&folder.path("p/shop=007/a.parquet"), &batch(1, 3), 5);
    put(&folder, "p/shop=A1/bad.parquet", "damaged, and long enough");
    put(&folder, "c/shop=007/a.csv", "id,x\n1,1\n2,1\n3,1\n");
    put(&folder, "c/shop=A1/bad.csv", "id,x\n1,2,3\n");
    for path in ["p", "c"] {
        for (from, rows) in [
            ("t WHERE shop = '007' AND id > 1", 2),
            ("t WHERE shop = 'none'", 0),
            ("t AS a JOIN t AS b ON a.id = b.id WHERE a.shop LIKE '0%' AND b.shop <> 'A1'", 3),
        ] {
            let found = run_query(&folder, path, &format!("SELECT count(*) AS n FROM {from}")).await.unwrap();
            assert!(found.contains(&format!("| {rows} |")), "{from}\n{found}");
        }
        for sql in [
            "SELECT * FROM t WHERE shop = '007'",
            "SELECT id FROM t WHERE shop = '007' OR id = 1",
            "SELECT id FROM t WHERE shop = '007' UNION ALL SELECT id FROM t",
            "SELECT a.id FROM t AS a JOIN t AS b ON a.id = b.id WHERE a.shop = '007'",
            "SELECT a.id FROM t AS a LEFT JOIN t AS b ON a.id = b.id WHERE a.shop = '007' AND b.shop IS NULL",
        ] {
            let error = run_query(&folder, path, sql).await.unwrap_err().to_string();
            assert!(error.contains("shop=A1/bad."), "{sql}\n{error}");
        }
        let job = job(&folder, path, "SELECT shop FROM t WHERE shop < 'A'");
        let warnings = plan(&job, &folder.execution(), NOW_NS).await.unwrap().warnings.join("\n");
        assert!(warnings.contains("1 of 2 files were skipped by partition pruning"), "{warnings}");
        // The partition column's type is inferred from all directories, including pruned ones.
        assert_eq!(prepared(&folder, &job).await.matches("| 007 ").count(), 3);
    }
}

#[tokio::test]
async fn pruned_files_are_opened_when_the_schema_is_ambiguous() {
    let folder = TestDirectory::new();
    put(&folder, "t/y=1/a.csv", "id,x\n1,1\n");
    put(&folder, "t/y=2/a.csv", "id,x,late\n2,0.5,7\n");
    put(&folder, "held/y=1/a.csv", "id,y\n1,1\n");
    put(&folder, "held/y=2/a.csv", "id,y\n2,1\n");
    for (path, value, expected) in [("t", "count(late)", "| 0 |"), ("t", "x / 2", "| 0.5 |"), ("held", "count(*)", "| 2 |")] {
        let found = run_query(&folder, path, &format!("SELECT {value} AS v FROM t WHERE y = 1")).await.unwrap();
        assert!(found.contains(expected), "{value}\n{found}");
    }
}

#[tokio::test]
async fn partition_columns_have_the_types_of_training_and_of_the_job() {
    let folder = TestDirectory::new();
    for path in ["old/shop=007", "old/shop=A1", "new/shop=007"] {
        write_parquet(&folder.path(&format!("{path}/a.parquet")), &batch(1, 1), 5);
    }
    let [mut old, mut new] = ["old", "new"].map(|path| job(&folder, path, "SELECT shop FROM t"));
    let read = table_read_options(&old.tables, &plan(&old, &folder.execution(), NOW_NS).await.unwrap().dataset);
    assert!(prepared(&folder, &new).await.contains("| 7 "));
    let mut as_trained = new.clone();
    read_options::apply_training_read_options(&mut as_trained.tables, &read);
    assert!(prepared(&folder, &as_trained).await.contains("| 007 "));
    new.tables[0].schema.insert("shop".into(), "utf8".into());
    assert!(prepared(&folder, &new).await.contains("| 007 "));
    old.tables[0].schema.insert("shop".into(), "int64".into());
    let error = support::plan_error(&folder, &old).await.to_string();
    assert!(error.contains("the partition directory `shop=A1` cannot be parsed as int64"), "{error}");
}

#[tokio::test]
async fn ignored_partition_values_and_delta_logs_cause_warnings() {
    let folder = TestDirectory::new();
    write_parquet(&folder.path("t/id=9/a.parquet"), &batch(1, 1), 5);
    assert!(table_warnings(&folder, "t").await.contains("column `id` is both in the files and a partition directory"));
    write_parquet(&folder.path("lake/a.parquet"), &batch(1, 1), 5);
    assert_eq!(table_warnings(&folder, "lake/*.parquet").await, "");
    commit(&folder, 0, &[]);
    assert!(table_warnings(&folder, "lake/*.parquet").await.contains("lake without its log"));
}

#[tokio::test]
async fn integer_division_warns_in_queries_and_jobs() {
    let folder = TestDirectory::new();
    put(&folder, "t.csv", "a,b\n1,2\n");
    for (sql, warns) in [("SELECT a / b AS r FROM t", true), ("SELECT CAST(a AS DOUBLE) / b AS r FROM t", false)] {
        let (local, request) = query_request(&folder, "t.csv", sql);
        let (progress, _receiver) = watch::channel(QueryProgress::default());
        let ad_hoc = local.run(request, progress).await.unwrap().warnings;
        let planned = plan(&job(&folder, "t.csv", sql), &folder.execution(), NOW_NS).await.unwrap().warnings;
        assert_eq!([ad_hoc, planned].map(|all| all.concat().contains("is an integer division")), [warns; 2], "{sql}");
    }
}

#[tokio::test]
async fn missing_target_column_error_has_a_hint() {
    let folder = TestDirectory::new();
    put(&folder, "t.csv", "a,b\n1,2\n");
    for (column, name) in [("label", "label"), ("t.label", "label"), ("other", "other")] {
        let mut job = job(&folder, "t.csv", &format!("SELECT a FROM t WHERE {column} IS NOT NULL"));
        job.columns.target = Some("label".into());
        let DataError::Job(error) = support::plan_error(&folder, &job).await else { panic!("expected a job error") };
        assert_eq!(error.kind, ErrorKind::UnknownColumn(name.into()));
        assert_eq!(error.to_string().contains("`predict.from`"), name == "label", "{error}");
    }
}

/// Renders a template in one of 120 CSV dialects. In the template, `|` is the delimiter, `^` the decimal mark, `~` a
/// missing value, and `D1` and `D2` are dates.
fn render_dialect(text: &str, number: usize) -> Vec<u8> {
    let (separator, decimal) = [(",", "."), (";", "."), (";", ","), ("\t", ","), ("|", ".")][number % 5];
    let days =
        [["2026-01-05", "2025-12-31"], ["05.01.2026", "31.12.2025"], ["01/05/2026", "12/31/2025"], ["2026/01/05", "2025/12/31"]];
    let [first, second] = days[number / 5 % 4];
    let missing = ["", "NA", "N/A", "null", "#N/A", "?", "-"][number % 7];
    let text =
        text.replace('|', separator).replace('^', decimal).replace('~', missing).replace("D1", first).replace("D2", second);
    let text = text.replace('\n', ["\n", "\r\n"][number / 20 % 2]);
    let marked = format!("\u{feff}{text}");
    match number / 40 {
        0 => text.into_bytes(),
        1 => marked.into_bytes(),
        _ => marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
    }
}

#[tokio::test]
async fn csv_dialects_give_the_same_table() {
    let folder = TestDirectory::new();
    for (sample, text, row) in [
        ("sales", "id|town|price|sold\n1|Köln|12^5|D1\n2|Bad Ems|~|D2\n3|Ulm|-0^25|~\n", "| 1  | Köln    | 12.5  | 2026-01-05 |"),
        ("visits", "seen|größe|age\nD2|1^75|~\n~|~|40\nD1|2|7\n", "| 2026-01-05 | 2.0   | 7   |"),
    ] {
        let mut first = None;
        for number in 0..120 {
            let name = format!("{sample}-{number}.csv");
            put(&folder, &name, render_dialect(text, number));
            let found = run_query(&folder, &name, "SELECT * FROM t").await.unwrap();
            assert!(found.contains(row), "{name}\n{found}");
            assert_eq!(*first.get_or_insert_with(|| found.clone()), found, "{name}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_are_added_to_the_partitions_of_a_delta_table() {
    let folder = TestDirectory::new();
    let field = |(name, kind): (&str, &str)| json!({"name": name, "type": kind, "nullable": true, "metadata": {}});
    let fields = [("id", "long"), ("x", "double"), ("name", "string"), ("flag", "boolean"), ("day", "date")].map(field);
    let table = json!({"metaData": {
        "id": "t", "format": {"provider": "parquet", "options": {}}, "partitionColumns": ["name", "flag"], "configuration": {},
        "schemaString": json!({"type": "struct", "fields": fields}).to_string(), "createdTime": 0,
    }});
    commit(&folder, 0, &[json!({"protocol": {"minReaderVersion": 1, "minWriterVersion": 2}}), table]);
    let (rows, lake) = (batch(0, 30), folder.location("lake"));
    let error = write::plan_layout(&folder.stores, &lake, rows.project(&[0]).unwrap().schema(), DeltaWriteOptions::default())
        .await
        .unwrap_err()
        .to_string();
    assert!(error.contains("partitioned by `name`, and the new rows have no such column"), "{error}");
    let layout = write::plan_layout(&folder.stores, &lake, rows.schema(), DeltaWriteOptions::default()).await.unwrap();
    let file_layout = FileLayout {
        table: Some(sheaf_data_formats::lake::table_layout::TableLayout::Delta(Box::new(layout.clone()))),
        ..FileLayout::default()
    };
    let target = FragmentTarget { directory: folder.location("fragments"), layout: file_layout.clone(), is_on_own_disk: false };
    let mut writer = FragmentWriter::new(
        &folder.stores,
        &target,
        rows.schema(),
        usize::MAX,
        Box::new(sheaf_sql_planner::constraints::SqlConstraintEvaluator::new(&folder.stores)),
    );
    writer.push(&rows.slice(0, 7)).await.unwrap();
    writer.push(&rows.slice(7, 23)).await.unwrap();
    let output = EncodedOutput { layout: file_layout, fragments: writer.finish().await.unwrap() };
    let assembler = FileAssembler::new(&folder.stores, &target.directory, &output);
    for (run, mode, count) in [
        ("a", WriteMode::Append, 30),
        ("a", WriteMode::Append, 30),
        ("b", WriteMode::Append, 60),
        ("c", WriteMode::Overwrite, 30),
    ] {
        let destination = FileDestination::open(&folder.stores, &format!("{lake}/run-{run}"), None).unwrap();
        let mut files = Vec::new();
        for task in 0..assembler.task_count() {
            let file = assembler.assemble(task, &destination).await.unwrap().remove(0);
            let path = format!("run-{run}/{}", file.name);
            fs::rename(folder.path("lake").join(staged_name(&path)), folder.path("lake").join(&path)).unwrap();
            files.push(NewDataFile { path, rows: file.rows, description: file.delta.unwrap() });
        }
        let addition = DeltaWriteOptions { run: run.into(), writer: "test".into(), mode, ..DeltaWriteOptions::default() };
        write::commit_files(&folder.stores, &lake, addition, layout.clone(), files).await.unwrap();
        assert_eq!(inspect_table(&folder.stores, &TableSpec::from_path("t", &lake)).await.unwrap().rows, count, "{run}");
    }
    write_parquet(&folder.path("plain.parquet"), &rows, 7);
    for sql in ["SELECT id, x, name, flag, day FROM t ORDER BY id", "SELECT id FROM t WHERE flag AND name IS NULL ORDER BY id"] {
        assert_eq!(run_query(&folder, "lake", sql).await.unwrap(), run_query(&folder, "plain.parquet", sql).await.unwrap());
    }
}
