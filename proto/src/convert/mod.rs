//! Conversions between protobuf messages and domain types, with one module per `.proto` file.

mod common;

pub use common::{DecodedBlock, DecodedStage, DecodedToken, MissingFieldError};
