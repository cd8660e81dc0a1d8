//! What is stored and what travels: orders and works as documents, models, their registry, exports and those of
//! other libraries, and what ended badly.

pub mod alert;
pub mod artifact;
pub mod canonical;
pub mod clean;
pub mod documents;
pub mod exit;
pub mod fault;
pub mod foreign;
pub mod job_result;
mod model_origin;
pub mod needs;
pub mod observation;
pub mod onnx;
pub mod order;
pub mod output;
pub mod portable;
mod predict_request;
pub mod profile;
pub mod registry;
pub mod retry;
pub mod shelf;
pub mod trigger;
pub mod versioned;
pub mod work;

/// A time as records write it: RFC 3339 in UTC, to the second.
pub fn written_time(ns: i64) -> String {
    chrono::DateTime::from_timestamp_nanos(ns).to_rfc3339_opts(chrono::SecondsFormat::Secs, true)
}

/// This machine's clock, ns since 1970 UTC.
pub fn now_ns() -> i64 {
    chrono::Utc::now().timestamp_nanos_opt().unwrap_or(i64::MAX)
}

/// Rises, with a changelog entry, whenever the same job may give other bits.
pub const NUMERIC_VERSION: u32 = 9;

/// What gives other bits from each numeric version on.
pub const NUMERIC_CHANGES: [&str; NUMERIC_VERSION as usize] = [
    "the first one",
    "losses and Hessians of linear models differ in their last bits",
    "trees of a forest grow side by side",
    "categories are smoothed by what is not chance, and bins have at least three rows",
    "trees learn from few rows and have thresholds in the middle of their gaps; forests draw other splits and grow deeper; \
     logistic regressions go over to Newton's steps where L-BFGS does not converge; groups stay on one side of a split; some joins, \
     windows and subqueries gave wrong rows before",
    "k-means chooses its first centres among means of rows; extra trees draw all splits of categories as often; \
     partitions that a query excludes have no say in the types of columns",
    "searches compare penalties over many rows to seven digits, and stop trees that cannot win; some queries gave wrong rows before",
    "searches of penalties over many rows begin on a part of them",
    "text is normalized to NFC; `target_encode` and `woe` keep groups in one fold; folds of few groups are balanced; `power` \
     keeps its precision far from zero; `history`, some queries and some imported models gave wrong results before; \
     networks with `local_steps` train a fixed number of replicas with an outer optimizer",
];

/// Version of the format of models; those of version 1 are read too.
pub const FORMAT_VERSION: u32 = 2;
