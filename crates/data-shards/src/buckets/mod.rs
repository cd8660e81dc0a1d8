//! Shard output: sorts the rows of a job's query into buckets, and writes and commits them as shards.

pub mod bucket;
pub mod bucket_output;
mod bucket_spill;
pub mod commit_markers;
pub mod shard_writer;
