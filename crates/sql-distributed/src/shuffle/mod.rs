//! Shuffle data of distributed queries: partitioning, writing, serving, fetching, replication and cleanup.

pub(crate) mod block_sizes;
pub(crate) mod cleanup;
pub(crate) mod fetch;
pub(crate) mod file;
pub(crate) mod held_results;
pub(crate) mod local_exchange;
pub(crate) mod local_read;
pub(crate) mod partition_count;
pub(crate) mod reader;
pub(crate) mod replication;
pub(crate) mod server;
pub(crate) mod writer;
