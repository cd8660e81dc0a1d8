//! The integration tests of `client`, linked as one binary. A new file needs a `mod` line here.

mod demo_sql;
mod examples;
