//! Query runners: the ways in which the coordinator starts a query, follows it and reads its result.

mod adhoc;
pub(crate) mod explain;
mod key_counts;
pub(crate) mod prepare;
mod running_query;
mod single_task;
