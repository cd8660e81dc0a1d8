//! The integration tests of `dataset`, linked as one binary. A new file needs a `mod` line here.

#[path = "../../data-storage/tests/directory.rs"]
mod directory;
mod tables;

mod query;
