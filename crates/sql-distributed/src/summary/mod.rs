//! Key summaries: Bloom filters and samples, which one stage computes and a later stage applies to its rows.

mod exec;

pub(crate) use sheaf_sql_operators::shuffle::key_summaries::{KeyOrder, KeySummary, SummaryUse, find_partition_labels};

pub(crate) use exec::{ApplySummaryExec, SummarizeExec};
