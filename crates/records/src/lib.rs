//! Persistent and wire formats, and the stores that hold them.
//!
//! This crate defines job requests, stage specifications, model artifacts, the model registry, ONNX export, model
//! import, output commits, garbage collection, and the error type that these share. It opens no connections to the
//! cluster.

pub mod alert;
pub mod artifact;
pub mod blobs;
pub mod canonical_json;
pub mod documents;
pub mod error;
pub mod exit;
pub mod gc;
pub mod gc_roots;
pub mod inspection_task;
pub mod job_history;
pub mod job_request;
pub mod job_result;
pub mod json_store;
pub mod model_import;
mod model_origin;
pub mod observation;
pub mod onnx;
pub mod output;
pub mod portable;
mod predict_request;
pub mod profile;
mod record_checksum;
pub mod registry;
pub mod retry;
pub mod stage_spec;
pub mod transfer;
pub mod trigger;
pub mod versioned;

/// Formats a Unix time in nanoseconds as records store it: RFC 3339 in UTC, to the second.
pub fn format_rfc3339(ns: i64) -> String {
    chrono::DateTime::from_timestamp_nanos(ns).to_rfc3339_opts(chrono::SecondsFormat::Secs, true)
}

/// Returns the current time in nanoseconds since the Unix epoch.
pub fn now_ns() -> i64 {
    chrono::Utc::now().timestamp_nanos_opt().unwrap_or(i64::MAX)
}

/// The version of the numerical behavior.
///
/// It is incremented, with a changelog entry, whenever the same job may no longer produce a bit-for-bit identical
/// result.
pub const NUMERIC_VERSION: u32 = 10;

/// Describes what changed in each numeric version, starting with version 1.
pub const NUMERIC_CHANGES: [&str; NUMERIC_VERSION as usize] = [
    "initial version",
    "losses and Hessians of linear models differ in their last bits",
    "the trees of a forest are grown concurrently",
    "category smoothing depends on the variance that chance does not explain, and bins have at least three rows",
    "trees handle small datasets better and place thresholds midway between values; forests sample splits differently and \
     grow deeper; logistic regression switches to Newton's method if L-BFGS does not converge; groups are never divided \
     between data splits; wrong results of some joins, windows and subqueries were fixed",
    "k-means chooses its initial centers among means of rows; extra trees sample categorical splits uniformly; pruned \
     partitions no longer affect column types",
    "hyperparameter searches on large datasets compare penalties to seven digits and prune tree trials that cannot win; \
     wrong results of some queries were fixed",
    "penalty searches on large datasets start on a subset of the rows",
    "text is normalized to NFC; `target_encode` and `woe` keep groups in one fold; folds of few groups are balanced; `power` \
     keeps its precision far from zero; `history`, some queries and some imported models gave wrong results before; \
     networks with `local_steps` train a fixed number of replicas with an outer optimizer",
    "the loss of k-means differs in its last bits, and small tree nodes ignore bins whose rows all have weight zero",
];

/// The version of the model format. Models of version 1 can still be read.
pub const FORMAT_VERSION: u32 = 2;
