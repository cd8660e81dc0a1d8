//! Tests that table scans return the same rows as Sheaf's own readers on any number of partitions, and read only the
//! pinned files.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::fs::{self, File};
use std::path::Path;
use std::sync::Arc;

use crate::open_table;
use crate::session::create_session;
use arrow::array::{ArrayRef, Date32Array, FixedSizeBinaryArray, Float64Array, Int64Array, RecordBatch, StringArray};
use arrow::util::pretty::pretty_format_batches;
use datafusion::common::DataFusionError;
use datafusion::execution::SessionStateBuilder;
use datafusion::physical_plan::displayable;
use datafusion::prelude::SessionContext;
use parquet::arrow::ArrowWriter;
use parquet::file::properties::WriterProperties;
use sheaf_data_formats::inference::schema_workers::InferenceContext;
use sheaf_data_storage::stores::{StoreOptions, StoreRegistry};
use sheaf_errors::JobError;
use sheaf_table_spec::{CsvOptions, TableFormat, TableSpec};

use sheaf_sql_operators::scan::*;

struct ScanFixture {
    dir: tempfile::TempDir,
    stores: StoreRegistry,
}

impl ScanFixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let options = StoreOptions { local_roots: vec![dir.path().to_owned()], ..StoreOptions::default() };
        Self { stores: StoreRegistry::new(options).unwrap(), dir }
    }

    fn table(&self, path: &str) -> TableSpec {
        let path = self.dir.path().join(path).display().to_string();
        TableSpec { path, ..TableSpec::from_path("t", "") }
    }

    fn session(&self, partitions: usize) -> SessionContext {
        let state = create_session(&self.stores, 0).state();
        let config = state.config().clone().with_target_partitions(partitions).with_repartition_file_scans(true);
        // Scans of fewer rows than a batch are not split.
        let mut config = config.with_batch_size(64);
        config.options_mut().optimizer.repartition_file_min_size = 1;
        SessionContext::new_with_state(SessionStateBuilder::new_from_existing(state).with_config(config).build())
    }

    async fn session_with_table(&self, table: &TableSpec, partitions: usize) -> SessionContext {
        let open = open_table::open_table(InferenceContext::local(&self.stores), table).await.unwrap();
        let session = self.session(partitions);
        session.register_table("t", table_provider(&self.stores, "t", &open).unwrap()).unwrap();
        session
    }

    async fn query(&self, table: &TableSpec, partitions: usize, sql: &str) -> String {
        run_sql(&self.session_with_table(table, partitions).await, sql).await.unwrap()
    }
}

async fn run_sql(session: &SessionContext, sql: &str) -> Result<String, DataFusionError> {
    let batches = session.sql(sql).await?.collect().await?;
    Ok(pretty_format_batches(&batches)?.to_string())
}

async fn physical_plan_text(session: &SessionContext, sql: &str) -> String {
    let plan = session.sql(sql).await.unwrap().create_physical_plan().await.unwrap();
    displayable(plan.as_ref()).indent(false).to_string()
}

fn sample_batch(from: i64, count: i64) -> RecordBatch {
    let ids = || from..from + count;
    let columns: Vec<(&str, ArrayRef)> = vec![
        ("id", Arc::new(Int64Array::from_iter_values(ids()))),
        ("x", Arc::new(ids().map(|i| if i % 10 == 0 { f64::NAN } else { i as f64 }).collect::<Float64Array>())),
        ("name", Arc::new(ids().map(|i| (i % 7 != 0).then(|| format!("n{}", i % 5))).collect::<StringArray>())),
        ("day", Arc::new(Date32Array::from_iter_values(ids().map(|i| 20_000 + i as i32)))),
        ("raw", Arc::new(FixedSizeBinaryArray::try_from_iter(ids().map(|i| i.to_le_bytes())).unwrap())),
    ];
    RecordBatch::try_from_iter_with_nullable(columns.into_iter().map(|(n, a)| (n, a, true))).unwrap()
}

fn write(path: &Path, batch: &RecordBatch) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    let properties = WriterProperties::builder().set_max_row_group_row_count(Some(100)).build();
    let mut writer = ArrowWriter::try_new(File::create(path).unwrap(), batch.schema(), Some(properties)).unwrap();
    writer.write(batch).unwrap();
    writer.close().unwrap();
}

fn write_parquet_table(world: &ScanFixture) -> TableSpec {
    for (i, count) in [350, 1, 640].into_iter().enumerate() {
        write(&world.dir.path().join(format!("t/part {i} ä.parquet")), &sample_batch(1000 * i as i64, count));
    }
    world.table("t")
}

#[tokio::test]
async fn parquet_results_do_not_depend_on_partition_count() {
    let world = ScanFixture::new();
    let table = write_parquet_table(&world);
    let sql = "SELECT count(*) AS n, sum(id) AS s, count(name) AS named, min(day) AS d FROM t WHERE id >= 300";
    let expected = "\
+-----+---------+-------+------------+
| n   | s       | named | d          |
+-----+---------+-------+------------+
| 691 | 1501705 | 592   | 2025-07-31 |
+-----+---------+-------+------------+";
    for partitions in [1, 3, 8] {
        assert_eq!(world.query(&table, partitions, sql).await, expected);
    }
}

#[tokio::test]
async fn scans_are_split_with_predicate_and_projection_pushdown() {
    let world = ScanFixture::new();
    let session = world.session_with_table(&write_parquet_table(&world), 8).await;
    let plan = physical_plan_text(&session, "SELECT name FROM t WHERE id >= 300").await;
    assert!(plan.contains("file_groups={8 groups") && plan.contains("projection=[id, name]"), "{plan}");
    assert!(plan.contains("pruning_predicate=") && plan.contains("FilterExec"), "{plan}");
    // The row count comes from the footers, without a scan.
    let plan = physical_plan_text(&session, "SELECT count(*) FROM t").await;
    assert!(!plan.contains("DataSourceExec"), "{plan}");
    // Min and max never come from the statistics, which ignore NaN.
    let plan = physical_plan_text(&session, "SELECT max(x), min(id) FROM t").await;
    assert!(plan.contains("DataSourceExec"), "{plan}");
}

#[tokio::test]
async fn pruning_does_not_skip_nan_rows() {
    let world = ScanFixture::new();
    let table = write_parquet_table(&world);
    for sql in [
        "SELECT count(*) AS n FROM t WHERE x > 1000000",
        "SELECT count(*) AS n FROM t WHERE id >= 0 AND x > 1000000",
        "SELECT count(*) AS n FROM (SELECT x FROM t ORDER BY x DESC, id LIMIT 100) WHERE isnan(x)",
    ] {
        let found = world.query(&table, 4, sql).await;
        assert!(found.contains("| 100 |"), "{sql}\n{found}");
    }
}

#[tokio::test]
async fn unsupported_column_types_fail_only_when_read() {
    let world = ScanFixture::new();
    let session = world.session_with_table(&write_parquet_table(&world), 2).await;
    assert!(run_sql(&session, "SELECT id, name FROM t LIMIT 1").await.is_ok());
    let error = run_sql(&session, "SELECT raw FROM t").await.unwrap_err();
    let DataFusionError::External(error) = error.find_root() else { panic!("{error}") };
    let error = error.downcast_ref::<JobError>().unwrap();
    assert_eq!(
        error.to_string().lines().next().unwrap(),
        "tables.t: column `raw` has the type fixedsizebinary(8), which is not supported"
    );
}

#[tokio::test]
async fn a_changed_file_is_an_error() {
    let world = ScanFixture::new();
    let session = world.session_with_table(&write_parquet_table(&world), 2).await;
    let before = run_sql(&session, "SELECT sum(id) AS s FROM t").await.unwrap();
    write(&world.dir.path().join("t/part 1 ä.parquet"), &sample_batch(5, 1));
    // A file that is added after pinning is ignored.
    write(&world.dir.path().join("t/part 3.parquet"), &sample_batch(9000, 10));
    let error = run_sql(&session, "SELECT sum(id) AS s FROM t").await.unwrap_err().to_string();
    assert!(error.contains("input changed: ") && error.contains("part 1 ä.parquet"), "{before}\n{error}");
}

const TEXT: &str = "id;when;code;flag;x\r\n\
    1;2026-01-31;007;true;1.5\r\n\
    2;2026-02-01T10:00:00+02:00;NA;False;NA\r\n\
    3;;\"a;\"\"b\";TRUE;-inf\r\n\
    4;2026-02-01T10:00:00Z;\"\";NA;1e-3\r\n";

const TEXT_ROWS: &str = "\
+----+----------------------+------+-------+-------+
| id | when                 | code | flag  | x     |
+----+----------------------+------+-------+-------+
| 1  | 2026-01-31T00:00:00Z | 007  | true  | 1.5   |
| 2  | 2026-02-01T08:00:00Z |      | false |       |
| 3  |                      | a;\"b | true  | -inf  |
| 4  | 2026-02-01T10:00:00Z |      |       | 0.001 |
+----+----------------------+------+-------+-------+";

fn semicolon_table(world: &ScanFixture, path: &str) -> TableSpec {
    let csv = CsvOptions { delimiter: Some(';'), null: vec!["NA".into()], ..CsvOptions::default() };
    TableSpec { csv, ..world.table(path) }
}

#[tokio::test]
async fn csv_scan_matches_reader_types_and_nulls() {
    let world = ScanFixture::new();
    fs::write(world.dir.path().join("a.csv"), TEXT).unwrap();
    fs::write(world.dir.path().join("bom.csv"), format!("\u{feff}{TEXT}")).unwrap();
    for file in ["a.csv", "bom.csv"] {
        for partitions in [1, 4] {
            let found = world.query(&semicolon_table(&world, file), partitions, "SELECT * FROM t ORDER BY id").await;
            assert_eq!(found, TEXT_ROWS, "{file}\n{found}");
        }
    }
    let counted = world.query(&semicolon_table(&world, "a.csv"), 4, "SELECT count(*) AS n FROM t WHERE flag").await;
    assert!(counted.contains("| 2 |"), "{counted}");
}

#[tokio::test]
async fn headerless_csv_with_bom_keeps_first_record() {
    let world = ScanFixture::new();
    fs::write(world.dir.path().join("a.csv"), "\u{feff}1,x\n2,y\n").unwrap();
    let table = TableSpec { csv: CsvOptions { header: false, ..CsvOptions::default() }, ..world.table("a.csv") };
    let found = world.query(&table, 2, "SELECT sum(column_1) AS s, min(column_2) AS m FROM t").await;
    assert!(found.contains("| 3 | x |"), "{found}");
}

#[tokio::test]
async fn csv_with_quoted_newlines_is_not_split() {
    let world = ScanFixture::new();
    let lines = |value: &str| (0..500).map(|i| format!("{i},\"{value}\"\n")).collect::<String>();
    fs::write(world.dir.path().join("plain.csv"), format!("id,note\n{}", lines("one, two"))).unwrap();
    fs::write(world.dir.path().join("broken.csv"), format!("id,note\n{}", lines("one\n2,\"\"two"))).unwrap();
    for (file, groups) in [("plain.csv", "file_groups={4 groups"), ("broken.csv", "file_groups={1 group:")] {
        let session = world.session_with_table(&world.table(file), 4).await;
        let plan = physical_plan_text(&session, "SELECT sum(id) AS s FROM t WHERE id >= 0").await;
        assert!(plan.contains(groups), "{file}\n{plan}");
        let found = run_sql(&session, "SELECT count(*) AS n, sum(id) AS s, count(DISTINCT note) AS d FROM t").await.unwrap();
        assert!(found.contains("| 500 | 124750 | 1 |"), "{file}\n{found}");
    }
}

#[tokio::test]
async fn substituted_csv_scan_returns_the_same_rows_for_any_byte_ranges() {
    let world = ScanFixture::new();
    let lines = |note: &str| (0..300).map(|i| format!("\r\n{i},{note}")).collect::<String>();
    // In the second file, one line spans several ranges.
    for (file, middle) in [("short.csv", String::new()), ("long.csv", "x".repeat(40_000))] {
        let text = format!("id,note{}\n-1,{middle}{}", lines("\"a, b\""), lines("c"));
        fs::write(world.dir.path().join(file), text).unwrap();
        for partitions in 1..12 {
            let session = world.session_with_table(&world.table(file), partitions).await;
            let sql = "SELECT id, length(note) AS n FROM t WHERE id >= -1 ORDER BY id, n";
            let plan = session.sql(sql).await.unwrap().create_physical_plan().await.unwrap();
            let plan = sheaf_sql_operators::rules::substitute_operators(plan).unwrap();
            assert!(displayable(plan.as_ref()).indent(false).to_string().contains("simd_csv"));
            let found = datafusion::physical_plan::collect(plan, session.task_ctx()).await.unwrap();
            assert_eq!(pretty_format_batches(&found).unwrap().to_string(), run_sql(&session, sql).await.unwrap());
        }
    }
}

#[tokio::test]
async fn declared_types_that_do_not_fit_are_errors() {
    let world = ScanFixture::new();
    fs::write(world.dir.path().join("a.txt"), "id,n\n1,1\n2,300\n").unwrap();
    let declared = |kind: &str| TableSpec {
        format: Some(TableFormat::Csv),
        schema: [("n".to_owned(), kind.to_owned())].into(),
        ..world.table("a.txt")
    };
    let error = open_table::open_table(InferenceContext::local(&world.stores), &declared("date")).await.unwrap_err().to_string();
    assert!(error.contains("a.txt: record 1, column `n`: cannot parse `1` as date"), "{error}");
    let session = world.session_with_table(&declared("int8"), 2).await;
    let error = run_sql(&session, "SELECT sum(n) FROM t").await.unwrap_err().to_string();
    assert!(error.contains("column `n`: cannot parse `300` as int8"), "{error}");
}

#[tokio::test]
async fn serialized_plans_keep_pinned_files() {
    let world = ScanFixture::new();
    fs::write(world.dir.path().join("a.csv"), TEXT).unwrap();
    let cases = [
        (write_parquet_table(&world), "SELECT count(*) AS n, sum(id) AS s FROM t WHERE id >= 300 AND name = 'n1'"),
        (semicolon_table(&world, "a.csv"), "SELECT * FROM t ORDER BY id"),
    ];
    for (table, sql) in cases {
        let session = world.session_with_table(&table, 4).await;
        let plan = session.sql(sql).await.unwrap().create_physical_plan().await.unwrap();
        let bytes = datafusion_proto::bytes::physical_plan_to_bytes(plan).unwrap();
        // Simulate another process, which has the same stores but no registered table.
        let remote_context = world.session(4).task_ctx();
        let plan = datafusion_proto::bytes::physical_plan_from_bytes(&bytes, &remote_context).unwrap();
        let found = datafusion::physical_plan::collect(plan, remote_context).await.unwrap();
        let found = pretty_format_batches(&found).unwrap().to_string();
        assert_eq!(found, run_sql(&session, sql).await.unwrap());
    }
}

/// A test case: file name, file content, SQL expression and expected result.
type DialectCase = (&'static str, &'static [u8], &'static str, &'static str);

const DIALECT_CASES: [DialectCase; 17] = [
    ("na.csv", b"x\n900\nNA\n1000\n", "sum(x)", "1900"),
    ("blanks.csv", b"age, hours\n39, 9\n50, 13\n", "max(hours)", "13"),
    ("index.csv", b",price\n0,1.5\n1,2.5\n", "sum(price) + count(column_1)", "6.0"),
    ("twins.csv", b"a,a\n1,2\n", "sum(a) * 10 + sum(a_2)", "12"),
    ("spark.csv", b"id,text\n1,\"He said \\\"hi, you\\\"\"\n", "max(text)", "He said \"hi, you\""),
    ("tabs.tsv", b"id\tprice\n1\t2.5\n2\t3.5\n", "sum(price)", "6.0"),
    ("excel.csv", b"sep=;\r\nid;price\r\n1;2,5\r\n2;1.003,5\r\n", "sum(price)", "1006.0"),
    ("pipes.txt", b"id|when\n1|05.01.2026\n2|31.01.2026\n", "max(\"when\")", "2026-01-31"),
    ("american.csv", b"t\n1/5/2026 9:30 PM\n1/31/2026 10:00 AM\n", "min(t)", "2026-01-05T21:30:00Z"),
    ("minutes.csv", b"t\n2026-01-31 09:30\n2026-01-31 10:00\n", "max(extract(hour FROM t))", "10"),
    ("long.csv", b"id\n18123456789012340001\n18123456789012340002\n", "count(DISTINCT id)", "2"),
    ("zips.csv", b"zip\n01067\n10115\n", "min(length(zip))", "5"),
    ("utf16.csv", b"\xff\xfei\0d\0,\0x\0\n\x001\0,\0\xfc\0\n\0", "max(x)", "\u{fc}"),
    ("zipped.csv.gz", b"\x1f\x8b\x08\0\0\0\0\0\x02\xff\xab\xe02\xe42\xe2\x02\0\xd3\x91\xa6T\x06\0\0\0", "sum(x)", "3"),
    ("countries.csv", b"code\nNA\nDE\n", "min(code) || max(code)", "DENA"),
    ("dashes.csv", b"x,y\n-,1\n-5,null\n", "sum(x) + sum(y)", "-4"),
    ("truth.csv", b"b\ntrue\nn/a\n FALSE\n", "count(b)", "2"),
];

#[tokio::test]
async fn common_csv_dialects_are_detected() {
    let world = ScanFixture::new();
    for (name, bytes, expression, expected) in DIALECT_CASES {
        fs::write(world.dir.path().join(name), bytes).unwrap();
        for partitions in [1, 4] {
            let found = world.query(&world.table(name), partitions, &format!("SELECT {expression} AS a FROM t")).await;
            assert!(found.contains(&format!("| {expected} ")), "{name}: {expression} is not {expected}\n{found}");
        }
    }
}

#[tokio::test]
async fn partition_columns_survive_plan_serialization() {
    let world = ScanFixture::new();
    for (folder, from) in [("region=north/year=2025", 0), ("region=south/year=2026", 100)] {
        write(&world.dir.path().join("p").join(folder).join("a.parquet"), &sample_batch(from, 20));
        let text = world.dir.path().join("c").join(folder);
        fs::create_dir_all(&text).unwrap();
        fs::write(text.join("a.csv"), format!("id\n{from}\nNA\n")).unwrap();
    }
    for folder in ["p", "c"] {
        let session = world.session_with_table(&world.table(folder), 2).await;
        let sql = "SELECT region, max(year) AS y, min(id) AS i FROM t WHERE year > 2025 GROUP BY region";
        let plan = session.sql(sql).await.unwrap().create_physical_plan().await.unwrap();
        let bytes = datafusion_proto::bytes::physical_plan_to_bytes(plan).unwrap();
        let remote_context = world.session(4).task_ctx();
        let plan = datafusion_proto::bytes::physical_plan_from_bytes(&bytes, &remote_context).unwrap();
        let found =
            pretty_format_batches(&datafusion::physical_plan::collect(plan, remote_context).await.unwrap()).unwrap().to_string();
        assert!(found.contains("| south  | 2026 | 100 |") && !found.contains("north"), "{folder}\n{found}");
    }
}

#[tokio::test]
async fn hudi_and_iceberg_without_a_hint_are_rejected_and_ignored_files_are_reported() {
    let world = ScanFixture::new();
    let put = |path: &str, text: &str| {
        let path = world.dir.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    };
    for (log, kind, problem) in
        [(".hoodie/hoodie.properties", "Hudi", "has files"), ("metadata/v1.metadata.json", "Iceberg", "the current version")]
    {
        put(&format!("{kind}/a.csv"), "x\n1\n");
        put(&format!("{kind}/{log}"), "{}");
        let error =
            open_table::open_table(InferenceContext::local(&world.stores), &world.table(kind)).await.unwrap_err().to_string();
        assert!(error.contains(&format!("{problem} of the Apache {kind} table")), "{error}");
    }
    put("t/a.csv", "x\n1\n");
    put("t/README.txt", "Orders");
    put("t/b.json", "{}");
    put("t/_SUCCESS", "");
    put("t/part-1.csv", "");
    let open = open_table::open_table(InferenceContext::local(&world.stores), &world.table("t")).await.unwrap();
    assert_eq!(open.files.len(), 1);
    assert!(open.warnings.len() == 1 && open.warnings[0].contains("README.txt, b.json"), "{:?}", open.warnings);
}
