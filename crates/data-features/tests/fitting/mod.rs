//! Test helpers that fit feature pipelines in one process, by splitting a batch into shards and merging along the
//! reduction tree.
#![expect(clippy::unwrap_used, reason = "tests")]

use arrow::record_batch::RecordBatch;
use datafusion::prelude::SessionContext;
use serde_json::{Value, json};
use sheaf_data_features::encoding::EncodingSpec;
use sheaf_data_features::encoding::prepared::PreparedShard;
use sheaf_data_features::features::FitError;
use sheaf_data_features::pipeline::{FeaturePipeline, FitRequest, PipelineFitter};
use sheaf_data_storage::stores::{StoreOptions, StoreRegistry};
use sheaf_job_spec::Job;
use sheaf_learn::registry;
use sheaf_learn_core::shard::EncodedShard;
use sheaf_numeric::hash::physical_row_id;
use sheaf_sql_planner::session::create_session;

/// Returns a minimal job with the top-level keys of `parts` added.
pub fn job(parts: Value) -> Job {
    let mut document = json!({"version": 1, "name": "test", "seed": 7, "tables": []});
    let fields = document.as_object_mut().unwrap();
    for (key, value) in parts.as_object().unwrap() {
        fields.insert(key.clone(), value.clone());
    }
    let steps = document.get_mut("features").and_then(Value::as_array_mut);
    for (i, step) in steps.into_iter().flatten().enumerate() {
        *step = json!({"id": format!("s{i}"), "kind": step.clone()});
    }
    serde_json::from_value(document).unwrap()
}

/// Returns a session configured like a worker's.
pub fn session() -> SessionContext {
    create_session(&StoreRegistry::new(StoreOptions::default()).unwrap(), 0)
}

/// Splits `batch` into shards of `shard_rows` rows.
pub fn shards(batch: &RecordBatch, shard_rows: usize) -> Vec<PreparedShard> {
    let starts = (0..batch.num_rows()).step_by(shard_rows);
    let shard = |(index, start): (usize, usize)| {
        let rows = shard_rows.min(batch.num_rows() - start);
        let row_ids = (start..start + rows).map(|i| physical_row_id("t", "f", i as u64)).collect();
        PreparedShard { index: index as u32, batch: batch.slice(start, rows), row_ids }
    };
    starts.enumerate().map(shard).collect()
}

/// Encodes all shards with `view`.
pub fn encode(view: &EncodingSpec, shards: &[PreparedShard]) -> Result<Vec<EncodedShard>, FitError> {
    let compiled = view.compile(shards[0].batch.schema(), &session())?;
    shards.iter().map(|s| compiled.encode(s)).collect()
}

/// Runs a fit request over `shards` and returns its result.
pub fn run_request(request: &FitRequest, shards: &[PreparedShard]) -> Result<Value, FitError> {
    // Round-trip the request through JSON, as when it is sent to a worker.
    let text = serde_json::to_string(request).unwrap();
    let request: FitRequest = serde_json::from_str(&text).unwrap();
    let read = request.encoding.inputs();
    // A worker reads only the columns that the view names.
    let projected: Vec<PreparedShard> = shards
        .iter()
        .map(|s| {
            let keep: Vec<usize> =
                (0..s.batch.num_columns()).filter(|i| read.contains(s.batch.schema().field(*i).name())).collect();
            PreparedShard { batch: s.batch.project(&keep).unwrap(), ..s.clone() }
        })
        .collect();
    let encoded = encode(&request.encoding, &projected)?;
    let program = registry::build(&request.program).map_err(|e| FitError::Data(e.to_string()))?;
    sheaf_learn_core::program::run(program.as_ref(), &encoded).map_err(|e| FitError::Data(e.to_string()))
}

/// Fits a job's features on a batch. Returns the pipeline, the warnings and the labels of the requests.
pub fn fit(job: &Job, batch: &RecordBatch, shard_rows: usize) -> Result<(FeaturePipeline, Vec<String>, Vec<String>), FitError> {
    let shards = shards(batch, shard_rows);
    let mut fitting = PipelineFitter::new(job, &batch.schema()).map_err(|e| FitError::Job(e[0].clone()))?;
    let mut labels = Vec::new();
    while let Some(request) = fitting.request()? {
        labels.push(request.label.clone());
        fitting.supply_result(run_request(&request, &shards)?)?;
    }
    let warnings = fitting.warnings().to_vec();
    Ok((fitting.into_pipeline(), warnings, labels))
}

/// Returns the messages of all static validation errors.
pub fn errors(job: &Job, batch: &RecordBatch) -> Vec<String> {
    match PipelineFitter::new(job, &batch.schema()) {
        Ok(_) => Vec::new(),
        Err(errors) => errors.iter().map(|e| e.to_string()).collect(),
    }
}
