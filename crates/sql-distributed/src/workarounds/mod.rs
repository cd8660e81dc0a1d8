//! Workarounds for defects in Ballista and in DataFusion's plan serialization.
//!
//! Most defects have a case in `tests/upstream`, which names the upstream issue and fails once that is fixed.
//! docs/internals/upstream-workarounds.md lists the others.

pub(crate) mod cancellable_exec;
pub(crate) mod deep_plans;
pub(crate) mod graph_submission;
pub(crate) mod join_barrier;
pub(crate) mod plan_roundtrip_check;
pub(crate) mod reset_properties_after_shuffle;
pub(crate) mod stage_replanning;
