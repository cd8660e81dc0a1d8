//! The integration tests of `cluster`, linked as one binary. A new file needs a `mod` line here.

mod clockwork;
mod world;

mod durable;
mod exchange;
mod properties;
mod scale;
mod times;
