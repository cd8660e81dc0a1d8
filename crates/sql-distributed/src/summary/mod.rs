//! Key summaries: Bloom filters and samples, which one stage computes and a later stage applies to its rows.

mod exec;
mod kernels;

pub(crate) use exec::{ApplySummaryExec, SummarizeExec};
pub(crate) use kernels::{KeyOrder, Summary, SummaryUse, find_partition_labels};
