//! Storage: access to local directories and object stores, confined to the locations that the operator allows.
//!
//! Input files are pinned by size, modification time and ETag, so a read fails if a file has changed since planning.
//! The files that Sheaf writes for itself have checksums instead.
//! This crate does not decode any file format and does not use DataFusion.

pub mod checksum;
pub mod connections;
pub mod documents;
pub mod durable;
pub mod error;
pub mod fence;
pub mod gc_roots;
pub mod http_client;
pub mod json_store;
pub mod kept_results;
pub mod pin;
pub mod process_identity;
pub mod read_transform;
pub mod record_checksum;
mod sandbox;
pub mod scratch;
pub mod secrets;
pub mod stores;
pub mod timestamp;
