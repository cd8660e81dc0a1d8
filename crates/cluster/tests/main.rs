//! The integration tests of `cluster`, linked as one binary. A new file needs a `mod` line here.

mod random_cluster;
mod step_loop;
mod timed_cluster;

mod durable;
mod exchange;
mod properties;
mod scale;
mod timing;
