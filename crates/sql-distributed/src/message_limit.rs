//! The size limit of gRPC messages in distributed queries.

/// Maximum size in bytes of a gRPC message between the scheduler, executors and result readers.
pub(crate) const MAX_MESSAGE_BYTES: usize = 128 << 20;
