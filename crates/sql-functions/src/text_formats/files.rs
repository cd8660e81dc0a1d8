//! Spark's readers of CSV, JSON and text files: their options, parse modes and schema inference. The caller supplies the bytes.
//!
//! Schema inference is a scan too. Each split describes the types of its values as *evidence*, and the schema is a function
//! of the set of all evidence, so it depends neither on the splits nor on their order.
//!
//! Spark judges a record only by the columns that a query reads. Here all columns count, because the position of a row must
//! be the same in every query.

mod csv_schema;
mod decoder;
mod options;
mod reader;
mod records;
mod rows;

pub use decoder::SplitDecoder;
pub use reader::{RECORD_COLUMN, TextReader};
