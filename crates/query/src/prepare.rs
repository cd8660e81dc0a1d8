//! Materializes a job's query as canonical shards.
//!
//! The query is planned over the pinned tables, shuffled by bucket, and written by the shard writer. A committed bucket
//! is never written again, even if the query restarts. A small query is first tried as a single task (see the
//! `single_task` module).

use std::sync::Arc;
use std::time::Duration;

use ballista_scheduler::scheduler_server::event::SubmitPlan;
use datafusion::common::DataFusionError;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::{ExecutionPlan, Partitioning};
use datafusion::prelude::SessionContext;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt};
use sheaf_dataflow::dataset::{Dataset, Source};
use sheaf_dataflow::error::DataError;
use sheaf_dataflow::pin::PinnedFile;
use sheaf_dataflow::plan::{General, Planned};
use sheaf_dataflow::query::{QueryProgress, failure};
use sheaf_dataflow::sink::{Placing, Written};

use super::bucket::{BUCKET, BucketExec, Buckets};
use super::config;
use super::notes::{BucketFile, Note, Notes};
use super::shards::{ShardsExec, Writing};
use super::task_memory::MemoryMode;
use super::{Member, Queries, blocks};
use crate::tuning::Tuning;

/// Target number of input bytes per bucket.
const BUCKET_BYTES: u64 = 16 << 20;
/// Minimum number of buckets, so that several workers can write in parallel.
const FEWEST: u64 = 8;
/// Maximum number of buckets.
const MOST: u64 = 4096;
/// The number of files that are pinned concurrently.
const CONCURRENT_PINS: usize = 16;

/// Options for materializing a job's query.
#[derive(Debug, Clone)]
pub struct Preparing {
    /// The store directory for the prepared rows.
    pub area: String,
    /// The store directory for replicas of shuffle data. It is removed when the query succeeds.
    pub copies: String,
    /// The number of shuffle partitions. By default it follows the size of the data.
    pub partitions: Option<usize>,
    /// The size of the result in bytes, if it is known. It replaces the size of the input in choosing the number of buckets, and
    /// must be the same in every attempt.
    pub result_bytes: Option<u64>,
}

impl Queries {
    /// Runs a planned query, writes its rows, and returns the dataset that reads them.
    ///
    /// If there is no worker, it waits for one and meanwhile calls `report` with zero tasks.
    pub async fn prepare(
        &self,
        planned: &Planned,
        preparing: &Preparing,
        mut report: impl FnMut(QueryProgress) + Send,
    ) -> Result<Dataset, DataError> {
        self.prepare_boxed(planned, preparing, &mut report).await
    }

    /// Runs [`Self::prepare`]. It is not generic and its future is boxed, so that callers do not compile it again.
    #[inline(never)]
    fn prepare_boxed<'a>(
        &'a self,
        planned: &'a Planned,
        preparing: &'a Preparing,
        report: &'a mut (dyn FnMut(QueryProgress) + Send),
    ) -> BoxFuture<'a, Result<Dataset, DataError>> {
        let mut report = move |progress: QueryProgress| report(progress);
        Box::pin(async move {
            let general = planned.general.as_ref().ok_or_else(|| DataError::internal("prepare", "no query was planned"))?;
            if let (Some(lone), None) = (general.lone(), preparing.partitions)
                && let Some(dataset) = self.alone((planned, lone), &preparing.area, &mut report).await?
            {
                return Ok(dataset);
            }
            let notes = Notes::new(&self.stores, &preparing.area);
            let (mut again, mut mode) = (true, MemoryMode::HashJoins);
            loop {
                let done = notes.all().await?;
                let written = match self.run((planned, general), preparing, &done, mode, &mut report).await {
                    Ok(written) => written,
                    Err(error) => {
                        mode = self.retry_mode(mode, error).await?;
                        continue;
                    }
                };
                let all = notes.all().await?;
                let rows = |notes: &[Note]| notes.iter().map(Note::rows).sum::<u64>();
                // The committed rows must equal those committed earlier plus those shuffled to the writers in this run.
                if rows(&all) == rows(&done) + written {
                    let dataset = self.dataset(&planned.dataset, &preparing.area, &all).await?;
                    self.stores.delete_folder(&preparing.copies).await?;
                    return Ok(dataset);
                }
                let message = format!("{} rows were committed, but {} were expected", rows(&all), rows(&done) + written);
                if !std::mem::take(&mut again) {
                    return Err(DataError::internal("prepared rows", message));
                }
                tracing::warn!(why = message, "the prepared rows are incomplete; recomputing them from the start");
                notes.clear().await?;
            }
        })
    }

    pub(super) fn session(&self, planned: &Planned, tuning: &Tuning) -> SessionContext {
        let config = config::packed(tuning, snapshot_bytes(&planned.dataset));
        SessionContext::new_with_state(config::state(&self.stores, config, planned.now_ns))
    }

    /// Runs the query for the buckets that are not committed yet. Returns the number of rows that were shuffled to the
    /// writers.
    async fn run(
        &self,
        (planned, general): (&Planned, &General),
        preparing: &Preparing,
        done: &[Note],
        mode: MemoryMode,
        report: &mut (impl FnMut(QueryProgress) + Send),
    ) -> Result<u64, DataError> {
        let members = self.workers(report).await;
        let mut tuning = Tuning::new(&members, mode, preparing.partitions, Some(preparing.copies.clone()));
        // Replan with more shuffle partitions until the estimated data size needs no more.
        let (context, rows) = loop {
            let context = self.session(planned, &tuning);
            let logical = general.plan(&context, &self.stores, &planned.dataset).await?;
            let rows = context.state().create_physical_plan(&logical).await.map_err(|e| failure(&e))?;
            let wanted = blocks::partitions(&rows, &tuning, &members).map_err(|e| failure(&e))?;
            if preparing.partitions.is_some() || wanted <= tuning.partitions {
                break (context, rows);
            }
            tuning.partitions = wanted;
        };
        let plan = writing(rows, &planned.dataset, preparing, done, tuning.partitions).map_err(|e| failure(&e))?;
        let mut query = self.scheduler.submit("prepare", context, &SubmitPlan::Physical(plan), &self.sight).await?;
        query.wait(report).await?;
        query.exchanged().await
    }

    /// Waits until at least one worker is available, and returns the available workers.
    pub(super) async fn workers(&self, report: &mut (impl FnMut(QueryProgress) + Send)) -> Vec<Member> {
        let mut changes = self.scheduler.changes();
        loop {
            let members = self.scheduler.members().await;
            self.sight.lock().waits_for_worker = members.is_empty();
            if !members.is_empty() {
                return members;
            }
            report(QueryProgress::default());
            // The channel cannot close while `self` holds the scheduler. The timeout makes the loop report progress
            // every second.
            drop(tokio::time::timeout(Duration::from_secs(1), changes.changed()).await);
        }
    }

    /// Pins the files of the committed buckets and returns them as a dataset.
    pub(super) async fn dataset(&self, from: &Dataset, area: &str, notes: &[Note]) -> Result<Dataset, DataError> {
        let mut written = Written::new(from, area);
        let mut pins = Vec::new();
        for file in notes.iter().flat_map(|note| &note.files) {
            pins.push(self.pin(written.location(&self.stores, &file.name)?, file));
        }
        let pinned: Vec<PinnedFile> = futures::stream::iter(pins).buffered(CONCURRENT_PINS).try_collect().await?;
        for (pinned, file) in pinned.into_iter().zip(notes.iter().flat_map(|note| &note.files)) {
            written.file(pinned, &file.groups);
        }
        written.dataset.check_shards()?;
        Ok(written.dataset)
    }

    async fn pin(&self, location: String, file: &BucketFile) -> Result<PinnedFile, DataError> {
        let pinned = PinnedFile::pin(&self.stores, &location, file.name.clone()).await?;
        if pinned.size != file.bytes {
            let message = format!("the file has {} bytes, but its commit marker records {}", pinned.size, file.bytes);
            return Err(DataError::internal(location, message));
        }
        Ok(pinned)
    }

    /// Returns the mode in which a query that ran out of memory is run again. Returns `error` if another run cannot help.
    pub(super) async fn retry_mode(&self, mode: MemoryMode, error: DataError) -> Result<MemoryMode, DataError> {
        let DataError::Memory { message, .. } = &error else { return Err(error) };
        let next = mode.fall_back(&self.scheduler.members().await, message);
        next.ok_or(error)
    }
}

fn snapshot_bytes(dataset: &Dataset) -> u64 {
    let Source::Query(tables) = &dataset.source else { return 0 };
    tables.iter().flat_map(|table| &table.files).fold(0, |bytes, file| u64::saturating_add(bytes, file.size))
}

/// Returns the number of hash bits that form the bucket number. It depends only on the snapshot.
pub(super) fn bits(dataset: &Dataset) -> u32 {
    let Source::Query(_) = &dataset.source else { return 0 };
    bucket_bits(snapshot_bytes(dataset), FEWEST)
}

fn bucket_bits(bytes: u64, fewest: u64) -> u32 {
    bytes.div_ceil(BUCKET_BYTES).clamp(fewest, MOST).next_power_of_two().trailing_zeros()
}

/// Extends the plan `rows` with bucketing, a shuffle by bucket, and the shard writer.
fn writing(
    rows: Arc<dyn ExecutionPlan>,
    dataset: &Dataset,
    preparing: &Preparing,
    done: &[Note],
    partitions: usize,
) -> Result<Arc<dyn ExecutionPlan>, DataFusionError> {
    let bits = preparing.result_bytes.map_or_else(|| bits(dataset), |bytes| bucket_bits(bytes, 1));
    let buckets = Buckets { by: Placing::of(dataset), bits, done: done.iter().map(|note| note.bucket).collect() };
    let bucketed: Arc<dyn ExecutionPlan> = Arc::new(BucketExec::try_new(rows, buckets)?);
    let bucket = Column::new_with_schema(BUCKET, &bucketed.schema())?;
    let spread = Partitioning::Hash(vec![Arc::new(bucket)], partitions.min(1 << bits));
    let exchanged = Arc::new(RepartitionExec::try_new(bucketed, spread)?);
    let writing = Writing { area: preparing.area.clone(), by: Placing::of(dataset), shard_rows: dataset.shard_rows, whole: None };
    Ok(Arc::new(ShardsExec::new(exchanged, writing)))
}
