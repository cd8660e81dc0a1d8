//! Folders that a job writes, here or in an object store: what becomes of the rows of a dataset, a Parquet file per chunk of
//! shards, in canonical order. They are written once, through any failure.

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

/// A folder to be written.
pub struct Target<'a> {
    /// Where it is.
    pub to: &'a str,
    /// What becomes of rows that are there.
    pub mode: Mode,
    /// What a folder becomes that is not there yet.
    pub format: Option<Format>,
    /// Who may replace it.
    pub writer: String,
    /// The phase that writes it.
    pub phase: &'a str,
    /// What the phase is about, for people.
    pub detail: &'a str,
}

/// A folder that was written.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Written {
    /// Where it is.
    pub path: String,
    /// Rows in it.
    pub rows: u64,
    /// What was counted of them, if they are watched and were written by this leader.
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

/// Writes a folder as a phase of its own.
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
    // An earlier leader may have come as far as the folder, and not to the journal.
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
        return Err(Fault::internal(format!("{rows} rows were written, {} were prepared", dataset.rows())));
    }
    let output = driver.staged.replace(None).ok_or_else(|| Fault::internal("the output was discarded before its commit"))?;
    Ok(Written { path: output.commit(files).await?, rows, tally: tally(&ended)? })
}

/// Scores rows for what is counted of them, and writes nothing.
pub async fn watch(driver: &mut Driver, dataset: &Dataset, rows: Rows) -> Result<Tally, Fault> {
    let chunks = chunks(dataset.boundaries(), dataset.shards());
    let plan = StagePlan::tasks(chunks.len() as u32 - 1);
    let ended = driver.stage(plan, Work::Write { dataset: dataset.clone(), rows, chunks, to: None }, false).await?;
    tally(&ended)?.ok_or_else(|| Fault::internal("nothing was counted of watched rows"))
}

fn tally(ended: &Ended) -> Result<Option<Tally>, Fault> {
    let Product::Outputs(bytes) = &ended.product else { return Ok(None) };
    Ok(decode_outputs(bytes)?.into_iter().find_map(|output| output.tally))
}

/// The rows with the unit that their times need, and their columns.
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

/// First shard of each file and, last, the number of shards: a file per load unit with rows of its own.
pub fn chunks(mut boundaries: Vec<u32>, shards: u32) -> Vec<u32> {
    if boundaries.first() != Some(&0) {
        boundaries.insert(0, 0);
    }
    boundaries.retain(|b| *b < shards);
    boundaries.push(shards);
    boundaries
}
