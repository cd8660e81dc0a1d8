//! Scoring with stored models, shared by workers, `sheaf predict` and `sheaf serve`.
//!
//! [`chunk`] scores shards into Parquet files, [`model`] scores the rows of a request, and [`watcher`] monitors drift.
//! This crate has no cluster or network server code.

pub mod chunk;
pub mod columns;
pub mod model;
pub mod watcher;

use arrow::datatypes::Schema;
use sheaf_dataflow::rows::Rows;
use sheaf_dataflow::score::Scorer;
use sheaf_records::artifact::Artifact;
use sheaf_records::order::Predict;

/// Returns the scorer for a prediction request: the artifact's pipeline and model, with the requested output columns.
pub fn scorer(artifact: Artifact, order: &Predict) -> Scorer {
    let (key, keep, details) = (order.job.columns.key.clone(), order.keep.clone(), order.details.clone());
    Scorer { key, keep, details, expected: artifact.expected, ..Scorer::new(artifact.pipeline, artifact.model) }
}

/// Returns the output transform that scores rows with the schema `prepared`, and counts them for `monitor` if there is
/// one.
pub fn rows(artifact: Artifact, order: &Predict, watcher: Option<&watcher::Watcher>, prepared: &Schema) -> Rows {
    Rows::Scores(Box::new(scorer(artifact, order).watching(watcher.map(|watcher| watcher.watch.clone()), prepared)))
}
