//! SQL logic tests, using the `sqllogictest` crate.
//!
//! Every file in `slt/` must give its expected results in configurations that differ in the number of partitions, the
//! file layout and the batch size, both in one process and on a cluster with two workers. The scripts in `slt/files/`
//! define their own tables, in the formats that other programs write.
//!
//! `SHEAF_SLT_UPDATE=1 cargo test -p sheaf-tests slt::results` rewrites the expected results from the first
//! configuration. Review the changes before committing them.
#![expect(clippy::unwrap_used, reason = "tests")]

mod cluster;
mod data;
mod files;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, SchemaRef};
use arrow::util::display::{ArrayFormatter, FormatOptions};
use sheaf_data_storage::stores::{StoreOptions, StoreRegistry};
use sheaf_sql_planner::local::LocalSqlSession;
use sheaf_table_spec::JobParam;
use sheaf_tests::{ClusterOptions, TestCluster};
use sqllogictest::{ColumnType, DB, DBOutput, Runner};

use cluster::{ClusterBackend, ClusterVariant};
use data::{SltFileLayout, write_tables};
use files::FileScriptBackend;

/// A backend that runs the queries of a script.
trait SqlBackend: Send + Sync {
    /// Returns the schema and rows of a query, or the complete error message that a user would see.
    fn run(&self, sql: &str) -> Result<(SchemaRef, Vec<RecordBatch>), String>;

    /// Returns the name that `onlyif` selects.
    fn name(&self) -> &'static str {
        "cluster"
    }
}

/// 2026-11-01T12:34:56.789Z.
const NOW_NS: i64 = 1_793_536_496_789_000_000;

/// The views that are defined over the tables of [`data`].
const VIEWS: [(&str, &str); 5] = [
    ("cheap", "SELECT id, shop, price FROM sales WHERE price < $limit ORDER BY id"),
    ("by_shop", "SELECT shop, count(*) AS n, max(price) AS top FROM cheap GROUP BY shop"),
    ("clocked", "SELECT id, now() AS seen FROM sales"),
    // Two tables with shared keys, unmatched keys, and one null key each.
    ("p", "SELECT nullif(id, 5) AS k, id * 10 AS x FROM sales WHERE id BETWEEN 1 AND 5"),
    ("q", "SELECT nullif(id, 7) AS k, id * 100 AS y FROM sales WHERE id BETWEEN 3 AND 7"),
];

/// Returns the values of the `$name` parameters.
fn params() -> [(String, JobParam); 3] {
    let param = |name: &str, value| (name.to_owned(), value);
    [param("limit", JobParam::Float(20.0)), param("shop", JobParam::Text("north".to_owned())), param("most", JobParam::Int(3))]
}

/// An execution configuration. None of its settings may change a result.
#[derive(Debug, Clone, Copy)]
struct Variant {
    name: &'static str,
    partitions: usize,
    batch_rows: usize,
    layout: SltFileLayout,
}

const VARIANTS: [Variant; 3] = [
    Variant { name: "one partition", partitions: 1, batch_rows: 8192, layout: SltFileLayout::OneFile },
    Variant {
        name: "eight partitions, many files, short batches",
        partitions: 8,
        batch_rows: 7,
        layout: SltFileLayout::ManyFiles,
    },
    Variant { name: "three partitions, reversed files", partitions: 3, batch_rows: 64, layout: SltFileLayout::Backwards },
];

/// Plans and runs queries in this process.
struct LocalBackend {
    local: LocalSqlSession,
    runtime: tokio::runtime::Runtime,
    _folder: tempfile::TempDir,
}

impl LocalBackend {
    fn new(variant: Variant) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let options = StoreOptions { local_roots: vec![folder.path().to_owned()], ..StoreOptions::default() };
        let stores = StoreRegistry::new(options).unwrap();
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .thread_stack_size(16 << 20)
            .enable_all()
            .build()
            .unwrap();
        let mut local = LocalSqlSession::new(&stores, variant.partitions, variant.batch_rows, NOW_NS);
        for (name, files) in write_tables(folder.path(), variant.layout) {
            runtime.block_on(local.add_table(name, &files)).unwrap();
        }
        VIEWS.into_iter().for_each(|(name, sql)| local.add_view(name, sql));
        params().into_iter().for_each(|(name, value)| local.set_param(&name, value));
        Self { local, runtime, _folder: folder }
    }
}

impl SqlBackend for LocalBackend {
    fn run(&self, sql: &str) -> Result<(SchemaRef, Vec<RecordBatch>), String> {
        // Use a new thread, because the caller may be inside another runtime. Unoptimized builds also need a larger
        // stack.
        let run = || {
            let result = self.runtime.block_on(self.local.run(sql)).map_err(|e| e.to_string())?;
            Ok((result.schema, result.batches))
        };
        let thread = std::thread::Builder::new().stack_size(16 << 20);
        std::thread::scope(|threads| thread.spawn_scoped(threads, run).unwrap().join().unwrap())
    }

    /// This backend runs DataFusion's operators, without the replacements that workers make.
    fn name(&self) -> &'static str {
        "datafusion"
    }
}

/// The column types of an slt file.
#[derive(Debug, Clone, PartialEq, Eq)]
enum SltColumnType {
    Boolean,
    Date,
    Float,
    Integer,
    Text,
    Time,
    Other,
}

impl SltColumnType {
    fn of(data_type: &DataType) -> Self {
        match data_type {
            DataType::Boolean => Self::Boolean,
            DataType::Date32 => Self::Date,
            t if t.is_integer() => Self::Integer,
            t if t.is_floating() || t.is_decimal() => Self::Float,
            t if t.is_string() => Self::Text,
            DataType::Timestamp(_, _) => Self::Time,
            _ => Self::Other,
        }
    }
}

impl ColumnType for SltColumnType {
    fn from_char(value: char) -> Option<Self> {
        let all = [Self::Boolean, Self::Date, Self::Float, Self::Integer, Self::Text, Self::Time, Self::Other];
        all.into_iter().find(|c| c.to_char() == value)
    }

    fn to_char(&self) -> char {
        match self {
            Self::Boolean => 'B',
            Self::Date => 'D',
            Self::Float => 'R',
            Self::Integer => 'I',
            Self::Text => 'T',
            Self::Time => 'P',
            Self::Other => '?',
        }
    }
}

#[derive(Debug)]
struct SltError(String);

impl std::fmt::Display for SltError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for SltError {}

struct Database(Arc<dyn SqlBackend>);

impl DB for Database {
    type Error = SltError;
    type ColumnType = SltColumnType;

    fn run(&mut self, sql: &str) -> Result<DBOutput<SltColumnType>, SltError> {
        let (schema, batches) = self.0.run(sql).map_err(SltError)?;
        let types = schema.fields().iter().map(|f| SltColumnType::of(f.data_type())).collect();
        let rows = batches.iter().flat_map(rows).collect();
        Ok(DBOutput::Rows { types, rows })
    }

    fn engine_name(&self) -> &str {
        self.0.name()
    }
}

fn rows(batch: &RecordBatch) -> Vec<Vec<String>> {
    let options = FormatOptions::default().with_null("NULL");
    let columns: Vec<_> = batch.columns().iter().map(|c| ArrayFormatter::try_new(c.as_ref(), &options).unwrap()).collect();
    let text = |column: &ArrayFormatter, row: usize| match column.value(row).to_string() {
        empty if empty.is_empty() => "(empty)".to_owned(),
        text => text,
    };
    (0..batch.num_rows()).map(|row| columns.iter().map(|c| text(c, row)).collect()).collect()
}

fn files() -> Vec<PathBuf> {
    scripts(concat!(env!("CARGO_MANIFEST_DIR"), "/slt"))
}

fn scripts(folder: &str) -> Vec<PathBuf> {
    let mut files: Vec<_> = std::fs::read_dir(folder).unwrap().map(|e| e.unwrap().path()).collect();
    files.retain(|f| f.extension().is_some_and(|e| e == "slt"));
    files.sort();
    files
}

/// Runs one script on a backend, and returns the failure, if any.
fn run(backend: &Arc<dyn SqlBackend>, name: &str, file: &Path) -> Option<String> {
    let mut runner = Runner::new(|| async { Ok(Database(Arc::clone(backend))) });
    runner.with_column_validator(sqllogictest::strict_column_validator);
    let e = runner.run_file(file).err()?;
    Some(format!("{name}: {}: {}", file.display(), e.display(false)))
}

#[test]
fn results_match_the_scripts() {
    let files = files();
    assert!(files.len() >= 20, "{files:?}");
    if std::env::var_os("SHEAF_SLT_UPDATE").is_some() {
        return update();
    }
    run_all_in_process(&VARIANTS[..1]);
}

#[test]
#[ignore = "full tier"]
fn the_scripts_hold_for_any_partitioning() {
    run_all_in_process(&VARIANTS[1..]);
}

fn run_all_in_process(variants: &[Variant]) {
    let mut failures = Vec::new();
    for &variant in variants {
        let backend: Arc<dyn SqlBackend> = Arc::new(LocalBackend::new(variant));
        failures.extend(files().iter().filter_map(|file| run(&backend, variant.name, file)));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

fn run_all_on_a_cluster(variant: ClusterVariant) {
    let cluster = TestCluster::start(Path::new(crate::program()), ClusterOptions::workers(2));
    let backend: Arc<dyn SqlBackend> = Arc::new(ClusterBackend::new(&cluster, variant));
    let pending = Mutex::new(files());
    let take_script = || pending.lock().unwrap().pop();
    let run_pending =
        || std::iter::from_fn(take_script).filter_map(|file| run(&backend, variant.name, &file)).collect::<Vec<_>>();
    // This is the longest test and it starts late, so with one client it would end last, beside idle cores.
    let failures = std::thread::scope(|threads| {
        let other = threads.spawn(run_pending);
        [run_pending(), other.join().unwrap()].concat()
    });
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    cluster.finish();
}

/// Runs one query at a time, because concurrent queries are never uncut.
fn run_all_on_one_worker(variant: ClusterVariant) {
    let options = ClusterOptions { threads: 4, memory: "4GiB".to_owned(), ..ClusterOptions::workers(1) };
    let cluster = TestCluster::start(Path::new(crate::program()), options);
    let backend: Arc<dyn SqlBackend> = Arc::new(ClusterBackend::new(&cluster, variant));
    let failures: Vec<String> = files().iter().filter_map(|file| run(&backend, variant.name, file)).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    cluster.finish();
}

#[test]
#[ignore = "full tier"]
fn the_scripts_hold_for_uncut_plans() {
    run_all_on_one_worker(ClusterVariant { name: "uncut plans", partitions: 3, layout: SltFileLayout::ManyFiles });
}

#[test]
#[ignore = "full tier"]
fn the_scripts_hold_for_tasks_with_several_partitions() {
    run_all_on_one_worker(ClusterVariant { name: "two partitions per task", partitions: 9, layout: SltFileLayout::ManyFiles });
}

#[test]
fn cluster_results_and_errors_match_the_scripts() {
    run_all_on_a_cluster(ClusterVariant {
        name: "a cluster, three partitions, reversed files",
        partitions: 3,
        layout: SltFileLayout::Backwards,
    });
}

#[test]
#[ignore = "full tier"]
fn cluster_results_and_errors_match_the_scripts_with_many_files() {
    run_all_on_a_cluster(ClusterVariant {
        name: "a cluster, five partitions, many files",
        partitions: 5,
        layout: SltFileLayout::ManyFiles,
    });
}

#[test]
#[ignore = "full tier"]
fn cluster_results_and_errors_match_the_scripts_with_one_partition() {
    run_all_on_a_cluster(ClusterVariant { name: "a cluster, one partition", partitions: 1, layout: SltFileLayout::OneFile });
}

#[test]
fn a_cluster_reads_what_other_programs_write() {
    let cluster = TestCluster::start(Path::new(crate::program()), ClusterOptions::workers(2));
    let only = std::env::var("SHEAF_SLT_FILE").unwrap_or_default();
    let mut files = scripts(files::FOLDER);
    files.retain(|file| file.to_string_lossy().contains(&only));
    assert!(!files.is_empty(), "no script of this name");
    let failures = files.iter().filter_map(|file| {
        let name = file.file_stem().unwrap().to_string_lossy();
        let backend: Arc<dyn SqlBackend> = Arc::new(FileScriptBackend::new(&cluster, &name));
        run(&backend, "a cluster", file)
    });
    let failures: Vec<_> = failures.collect();
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    cluster.finish();
}

fn update() {
    let backend: Arc<dyn SqlBackend> = Arc::new(LocalBackend::new(VARIANTS[0]));
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    for file in files() {
        let mut runner = Runner::new(|| async { Ok(Database(Arc::clone(&backend))) });
        let (validator, normalizer) = (sqllogictest::default_validator, sqllogictest::default_normalizer);
        let columns = sqllogictest::strict_column_validator;
        runtime.block_on(runner.update_test_file(&file, " ", validator, normalizer, columns)).unwrap();
    }
}
