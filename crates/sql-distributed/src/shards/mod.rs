//! Shard output: sorts the rows of a job's query into buckets, and writes and commits them as shards.

pub(crate) mod bucket;
pub(crate) mod bucket_output;
mod bucket_spill;
pub(crate) mod commit_markers;
mod external_sort;
pub(crate) mod shard_writer;
