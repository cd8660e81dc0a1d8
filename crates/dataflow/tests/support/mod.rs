//! Shared test helpers: small input files, jobs, and functions that read whole datasets.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arrow::array::{
    ArrayRef, BooleanArray, Date32Array, Float64Array, Int64Array, RecordBatch, StringArray, TimestampMicrosecondArray,
};
use arrow::compute::concat_batches;
use futures::TryStreamExt;
use parquet::arrow::ArrowWriter;
use parquet::file::properties::WriterProperties;
use serde_json::{Value, json};
use sheaf_dataflow::plan;
use sheaf_dataflow::prepared::PreparedShard;
use sheaf_dataflow::reader::ShardReader;
use sheaf_dataset::descriptor::CountOutcome;
use sheaf_dataset::plan::{DatasetPlan, RequiredPass};
use sheaf_dataset::{Dataset, sink};
use sheaf_job::Job;
use sheaf_sql::execution_context::ExecutionContext;
use sheaf_storage::error::DataError;
use sheaf_storage::stores::{StoreOptions, StoreRegistry};

/// 2026-11-01T12:34:56Z.
pub const NOW_NS: i64 = 1_793_536_496_000_000_000;

/// A temporary directory, and stores that are confined to it.
pub struct TestDirectory {
    pub dir: tempfile::TempDir,
    pub stores: StoreRegistry,
}

impl TestDirectory {
    pub fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let options = StoreOptions { local_roots: vec![dir.path().to_owned()], ..StoreOptions::default() };
        Self { stores: StoreRegistry::new(options).unwrap(), dir }
    }

    pub fn execution(&self) -> ExecutionContext {
        ExecutionContext::new(self.stores.clone())
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn location(&self, name: &str) -> String {
        self.path(name).display().to_string()
    }

    pub fn job(&self, table: &str, more: Value) -> Job {
        job(&self.location(table), more)
    }
}

/// Returns a job over the table `t` at `location`, with the top-level keys of `more` added.
pub fn job(location: &str, more: Value) -> Job {
    let mut job = json!({"version": 1, "name": "test", "tables": [{"name": "t", "path": location}]});
    for (key, value) in more.as_object().unwrap() {
        job[key] = value.clone();
    }
    serde_json::from_value(job).unwrap()
}

/// Returns rows `start..start + rows` of an unbounded synthetic table with the common column types.
pub fn rows(start: i64, rows: i64) -> RecordBatch {
    let ids = || start..start + rows;
    let amount = |i: i64| (i % 11 != 0).then(|| (i * 37 % 1009) as f64 / 8.0 - 20.0);
    let text = |i: i64| (i % 7 != 0).then(|| format!("c{}", i * i % 13));
    let columns: Vec<(&str, ArrayRef)> = vec![
        ("id", Arc::new(Int64Array::from_iter_values(ids()))),
        ("amount", Arc::new(ids().map(amount).collect::<Float64Array>())),
        ("category", Arc::new(ids().map(text).collect::<StringArray>())),
        ("flag", Arc::new(ids().map(|i| Some(i % 3 == 0)).collect::<BooleanArray>())),
        ("day", Arc::new(Date32Array::from_iter_values(ids().map(|i| 20_000 + (i % 400) as i32)))),
        ("at", Arc::new(TimestampMicrosecondArray::from_iter_values(ids().map(|i| 1_700_000_000_000_000 + i * 977_000_000)))),
    ];
    RecordBatch::try_from_iter_with_nullable(columns.into_iter().map(|(n, a)| (n, a, true))).unwrap()
}

pub fn write_parquet(path: &Path, batch: &RecordBatch, group_rows: usize) {
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    let properties = WriterProperties::builder().set_max_row_group_row_count(Some(group_rows)).build();
    let mut writer = ArrowWriter::try_new(File::create(path).unwrap(), batch.schema(), Some(properties)).unwrap();
    // The writer recurses once per row group of a batch, so pass one row group at a time.
    for start in (0..batch.num_rows()).step_by(group_rows) {
        writer.write(&batch.slice(start, group_rows.min(batch.num_rows() - start))).unwrap();
    }
    writer.close().unwrap();
}

/// Writes a directory of seven files with uneven row groups, and returns the number of rows.
pub fn write_table(folder: &TestDirectory, name: &str) -> i64 {
    let files = [(700, 200), (1, 10), (1300, 333), (2048, 512), (97, 97), (3000, 1999), (10_000, 9000)];
    let mut start = 0;
    for (i, (count, group)) in files.into_iter().enumerate() {
        let sub = if i % 2 == 0 { "b" } else { "a/deep" };
        write_parquet(&folder.path(&format!("{name}/{sub}/part-{i}.parquet")), &rows(start, count), group);
        start += count;
    }
    start
}

/// Plans a job and runs its required passes, so that shards can be read.
pub async fn prepare_dataset(folder: &TestDirectory, job: &Job) -> Dataset {
    let planned = plan::plan(job, &folder.execution(), NOW_NS).await.unwrap();
    run_required_pass(planned, &folder.stores, &folder.location("area")).await.unwrap()
}

/// Runs the counting or materialization pass that `planned` requires.
pub async fn run_required_pass(planned: DatasetPlan, stores: &StoreRegistry, area: &str) -> Result<Dataset, DataError> {
    match planned.required_pass {
        RequiredPass::NotNeeded => Ok(planned.dataset),
        RequiredPass::Materialize => sink::materialize(&planned.dataset, stores, area).await,
        RequiredPass::Query => planned.materialize_locally(&ExecutionContext::new(stores.clone()), area).await,
        RequiredPass::Count => {
            let reader = ShardReader::open(Arc::new(planned.dataset.clone()), stores.clone(), None).await?;
            let mut counts = Vec::new();
            for unit in 0..planned.dataset.unit_count() {
                counts.push(reader.count_unit_rows(unit).await?);
            }
            match planned.dataset.with_counts(counts) {
                CountOutcome::Ready(dataset) => Ok(dataset),
                CountOutcome::Materialize(dataset) => sink::materialize(&dataset, stores, area).await,
            }
        }
    }
}

pub async fn read(
    dataset: &Dataset,
    stores: &StoreRegistry,
    range: std::ops::Range<u32>,
) -> Result<Vec<PreparedShard>, DataError> {
    let reader = ShardReader::open(Arc::new(dataset.clone()), stores.clone(), None).await?;
    reader.shards(range).try_collect().await
}

pub async fn read_all(dataset: &Dataset, stores: &StoreRegistry) -> Vec<PreparedShard> {
    read(dataset, stores, 0..dataset.shard_count()).await.unwrap()
}

/// Concatenates the rows of `shards` into one batch.
pub fn concat(shards: &[PreparedShard]) -> RecordBatch {
    let batches: Vec<_> = shards.iter().map(|s| s.batch.clone()).collect();
    concat_batches(&batches[0].schema(), &batches).unwrap()
}

pub fn row_ids_of(shards: &[PreparedShard]) -> Vec<u128> {
    shards.iter().flat_map(|s| s.row_ids.clone()).collect()
}

/// Returns the error from planning a job, and panics if planning succeeds.
pub async fn plan_error(folder: &TestDirectory, job: &Job) -> DataError {
    match plan::plan(job, &folder.execution(), NOW_NS).await {
        Ok(planned) => panic!("planned: {}", planned.explain),
        Err(e) => e,
    }
}
