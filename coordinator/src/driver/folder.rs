//! Output writing: writes the rows of a dataset to a local directory or an object store.
//!
//! Each chunk of shards becomes one Parquet file, in canonical order. The output is committed exactly once, even across
//! failures.

use std::sync::{Arc, Mutex, PoisonError};

use arrow_schema::SchemaRef;
use serde::{Deserialize, Serialize};
use sheaf_cluster::stage::StagePlan;
use sheaf_dataflow::dataset::Dataset;
use sheaf_dataflow::microseconds;
use sheaf_dataflow::reader::Reader;
use sheaf_dataflow::rows::Rows;
use sheaf_dataflow::session::create_session;
use sheaf_job::{Format, Mode};
use sheaf_learn::drift::Tally;
use sheaf_records::fault::Fault;
use sheaf_records::output;
use sheaf_records::work::{Work, decode_outputs};

use super::{Driver, phases};
use crate::crash;
use crate::event_loop::Ended;
use crate::host::Product;

/// The destination of an output.
pub struct Target<'a> {
    /// The location of the directory.
    pub to: &'a str,
    /// The write mode, which determines what happens to existing rows.
    pub mode: Mode,
    /// The format to use if the directory does not exist yet.
    pub format: Option<Format>,
    /// The identity of the writer, which determines whether it may replace an existing output.
    pub writer: String,
    /// The name of the phase that writes the output.
    pub phase: &'a str,
    /// The detail shown next to the phase name.
    pub detail: &'a str,
}

/// A committed output.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Written {
    /// The location of the output.
    pub path: String,
    /// The number of rows written.
    pub rows: u64,
    /// The monitoring counts, if the rows are monitored and this leader wrote them.
    #[serde(skip)]
    pub tally: Option<Tally>,
}

/// The output that workers are writing, until its commit begins.
///
/// A job's driver is dropped when a shard fails or the job is cancelled, so it cannot remove the files itself. Its supervisor
/// holds a clone of this value and does it.
#[derive(Debug, Clone, Default)]
pub(super) struct StagedOutput(Arc<Mutex<Option<output::Output>>>);

impl StagedOutput {
    fn replace(&self, output: Option<output::Output>) -> Option<output::Output> {
        std::mem::replace(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner), output)
    }

    /// Removes the files of an output that was not committed.
    pub(super) async fn discard(&self) {
        if let Some(output) = self.replace(None) {
            output.discard().await;
        }
    }
}

/// Writes an output as a separate phase.
pub async fn write(driver: &mut Driver, dataset: &Dataset, rows: Rows, target: &Target<'_>) -> Result<Written, Fault> {
    if let Some(written) = driver.enter(target.phase, target.detail).await? {
        return Ok(written);
    }
    let stores = driver.context.stores.clone();
    let place = output::Target {
        to: target.to.to_owned(),
        mode: target.mode,
        format: target.format,
        writer: target.writer.clone(),
        token: driver.job.0.clone(),
    };
    // A previous leader may have committed the output without journaling the phase.
    let written = match place.written(&stores).await? {
        Some((path, rows)) => Written { path, rows, tally: None },
        None => run(driver, dataset, rows, &place).await?,
    };
    crash::point("after-output");
    driver.finish(&written).await?;
    Ok(written)
}

async fn run(driver: &mut Driver, dataset: &Dataset, rows: Rows, place: &output::Target) -> Result<Written, Fault> {
    let (rows, schema) = as_written(driver, dataset, rows).await?;
    let mut output = place.open(&driver.context.stores).await?;
    let rows = match output.plan_layout(schema).await {
        Ok(Some(layout)) => Rows::Delta { rows: Box::new(rows), layout: Box::new(layout) },
        Ok(None) => rows,
        Err(fault) => {
            output.discard().await;
            return Err(fault);
        }
    };
    let chunks = chunks(dataset.boundaries(), dataset.shards());
    let plan = StagePlan::tasks(chunks.len() as u32 - 1);
    let work = Work::Write { dataset: dataset.clone(), rows, chunks, to: Some(output.staging()) };
    driver.staged.replace(Some(output));
    let ended = driver.stage(plan, work, false).await?;
    let files: Vec<_> = phases::outputs::<Vec<output::StagedFile>>(&ended)?.into_iter().flatten().collect();
    let rows: u64 = files.iter().map(|file| file.rows).sum();
    if rows != dataset.rows() {
        return Err(Fault::internal(format!("{rows} rows were written, but {} were prepared", dataset.rows())));
    }
    let output = driver.staged.replace(None).ok_or_else(|| Fault::internal("the output was discarded before its commit"))?;
    Ok(Written { path: output.commit(files).await?, rows, tally: tally(&ended)? })
}

/// Scores the rows to collect monitoring counts, without writing anything.
pub async fn watch(driver: &mut Driver, dataset: &Dataset, rows: Rows) -> Result<Tally, Fault> {
    let chunks = chunks(dataset.boundaries(), dataset.shards());
    let plan = StagePlan::tasks(chunks.len() as u32 - 1);
    let ended = driver.stage(plan, Work::Write { dataset: dataset.clone(), rows, chunks, to: None }, false).await?;
    tally(&ended)?.ok_or_else(|| Fault::internal("no monitoring counts were collected for the monitored rows"))
}

fn tally(ended: &Ended) -> Result<Option<Tally>, Fault> {
    let Product::Outputs(bytes) = &ended.product else { return Ok(None) };
    Ok(decode_outputs(bytes)?.into_iter().find_map(|output| output.tally))
}

/// Chooses the timestamp unit of the output, and returns the rows to write with their schema.
///
/// Timestamps are converted to microseconds if a pass over the data shows that this loses no precision.
async fn as_written(driver: &mut Driver, dataset: &Dataset, rows: Rows) -> Result<(Rows, SchemaRef), Fault> {
    let stores = &driver.context.stores;
    let read = Reader::open(Arc::new(dataset.clone()), stores.clone(), rows.inputs()).await?.schema();
    let written = rows.compile(SchemaRef::clone(&read), &create_session(stores, dataset.now_ns.unwrap_or_default()))?.schema();
    let (columns, chunks) = (microseconds::deciding(&read, &written), chunks(dataset.boundaries(), dataset.shards()));
    if columns.is_empty() {
        return Ok((rows, written));
    }
    let plan = StagePlan::tasks(chunks.len() as u32 - 1);
    let ended = driver.stage(plan, Work::Times { dataset: dataset.clone(), columns, chunks }, false).await?;
    Ok(match phases::outputs::<bool>(&ended)?.contains(&false) {
        true => (rows, written),
        false => (Rows::InMicroseconds(Box::new(rows)), microseconds::schema(&written)),
    })
}

/// Returns the first shard of each output file, followed by the number of shards. There is one file per load unit that
/// starts a shard.
pub fn chunks(mut boundaries: Vec<u32>, shards: u32) -> Vec<u32> {
    if boundaries.first() != Some(&0) {
        boundaries.insert(0, 0);
    }
    boundaries.retain(|b| *b < shards);
    boundaries.push(shards);
    boundaries
}
