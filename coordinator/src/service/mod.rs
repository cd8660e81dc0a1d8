//! gRPC services: decode, send, encode.

pub mod jobs;
pub mod nodes;
pub mod pieces;
pub mod queries;
pub mod schema_pool;
pub mod triggers;
pub mod workers;
