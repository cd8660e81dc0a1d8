//! A facade that makes orc-rust use the same Protocol Buffers runtime as the rest of Sheaf.
//!
//! The program then contains one prost, and `sheaf-data-formats` can decode and validate orc-rust's message types.

pub use current::*;
