//! The content of reports: tables and labeled values that are built from results, without a layout.

pub mod analysis;
pub mod json_access;
pub mod lineage;
pub mod monitoring;
pub mod regression_summary;
