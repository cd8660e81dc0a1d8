//! A stored model at work, for workers, `sheaf predict` and `sheaf serve` alike: over shards ([`chunk`]), over the rows of a
//! request ([`model`]), and what is seen on the way ([`watcher`]). It knows no cluster and listens nowhere.

pub mod chunk;
pub mod columns;
pub mod model;
pub mod watcher;

use arrow::datatypes::Schema;
use sheaf_dataflow::rows::Rows;
use sheaf_dataflow::score::Scorer;
use sheaf_records::artifact::Artifact;
use sheaf_records::order::Predict;

/// Features and model with what an order wants carried along.
pub fn scorer(artifact: Artifact, order: &Predict) -> Scorer {
    let (key, keep, details) = (order.job.columns.key.clone(), order.keep.clone(), order.details.clone());
    Scorer { key, keep, details, expected: artifact.expected, ..Scorer::new(artifact.pipeline, artifact.model) }
}

/// The same as what is written of prepared rows of these columns, counted for a watcher.
pub fn rows(artifact: Artifact, order: &Predict, watcher: Option<&watcher::Watcher>, prepared: &Schema) -> Rows {
    Rows::Scores(Box::new(scorer(artifact, order).watching(watcher.map(|watcher| watcher.watch.clone()), prepared)))
}
