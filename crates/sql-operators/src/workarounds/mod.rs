//! Workarounds for defects in DataFusion's physical plans. docs/internals/upstream-workarounds.md describes how they are tracked.

pub mod distribution_requirements;
pub(crate) mod lambda_variables;
pub(crate) mod pushdown_guards;
pub mod require_single_partition;
pub mod reset_equivalence_properties;
pub(crate) mod top_float_keys;
