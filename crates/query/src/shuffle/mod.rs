//! Shuffle data of distributed queries: partitioning, serving, fetching, replication and cleanup.

pub(crate) mod cleanup;
pub(crate) mod fetch_proxy;
pub(crate) mod local_read;
pub(crate) mod partition_count;
pub(crate) mod replication;
pub(crate) mod server;
