//! Kernels on Arrow columns that the readers of all formats share.

pub mod batches;
pub mod gather;
pub(crate) mod legacy_calendar;
pub mod nested;
pub mod rowid;
pub(crate) mod type_widening;
pub mod vectors;
