//! The integration tests of `job`, linked as one binary. A new file needs a `mod` line here.

mod file;
mod key_aliases;
mod python;
mod reference;
