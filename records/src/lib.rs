//! What is stored and what travels: orders and works as documents, models, their registry, exports and those of
//! other libraries, and what ended badly.

pub mod artifact;
pub mod canonical;
pub mod documents;
pub mod exit;
pub mod fault;
pub mod foreign;
pub mod onnx;
pub mod order;
pub mod output;
pub mod portable;
pub mod profile;
pub mod registry;
pub mod retry;
pub mod work;

/// Rises, with a changelog entry, whenever the same job may give other bits.
pub const NUMERIC_VERSION: u32 = 5;

/// What gives other bits from each numeric version on.
pub const NUMERIC_CHANGES: [&str; NUMERIC_VERSION as usize] = [
    "the first one",
    "losses and Hessians of linear models differ in their last bits",
    "trees of a forest grow side by side",
    "categories are smoothed by what is not chance, and bins have at least three rows",
    "trees learn from few rows and have thresholds in the middle of their gaps; forests draw other splits and grow deeper; \
     logistic regressions go over to Newton's steps where L-BFGS does not converge; groups stay on one side of a split; some joins, \
     windows and subqueries gave wrong rows before",
];

/// Version of the format of models; those of version 1 are read too.
pub const FORMAT_VERSION: u32 = 2;
