//! Workarounds for defects in Ballista and in DataFusion's plan serialization.
//!
//! docs/internals/upstream-workarounds.md lists each defect with its upstream issue, and with the test in
//! `tests/upstream` that fails once it has been fixed.

pub(crate) mod cancellable_exec;
pub(crate) mod deep_plans;
pub(crate) mod graph_submission;
pub(crate) mod join_barrier;
pub(crate) mod large_blocks;
pub(crate) mod plan_roundtrip_check;
pub(crate) mod reset_properties_after_shuffle;
pub(crate) mod stage_replanning;
