//! The integration tests of `cluster`, linked as one binary. A new file needs a `mod` line here.

mod random_cluster;
mod simulated_cloud;
mod step_loop;
mod timed_cluster;

mod autoscale;
mod durable;
mod exchange;
mod fair_shares;
mod gangs;
mod properties;
mod scale;
mod timing;
