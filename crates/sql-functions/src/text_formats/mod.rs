//! CSV, JSON and text as Spark parses them, in strings and in files.

pub(crate) mod csv;
pub mod files;
pub mod json;
mod text_options;
