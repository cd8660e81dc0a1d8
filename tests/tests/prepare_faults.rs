//! Fault injection during the SQL `prepare` phase, in the short form.
//!
//! The cases kill workers before and after a shuffle, kill the coordinator, kill a worker repeatedly, cancel a query,
//! and run a join that exceeds the workers' memory. For the long forms, run `cargo run -p sheaf-tests --features tools
//! --bin faults -- rows`.

use std::time::Instant;

use sheaf_tests::matrix::{ScenarioConfig, ScenarioMeasurements, prepare};

fn run_short(row: fn(&ScenarioConfig) -> ScenarioMeasurements) {
    let began = Instant::now();
    let measurements = row(&ScenarioConfig::short(crate::program()));
    measurements.iter().for_each(|measurement| println!("{measurement}"));
    println!("{}: {:.1} s", std::thread::current().name().unwrap_or_default(), began.elapsed().as_secs_f64());
}

#[test]
fn a_worker_killed_before_and_after_writing_shuffle_data() {
    run_short(prepare::killed_around_shuffle);
}

#[test]
#[ignore = "full tier"]
fn a_coordinator_killed_while_rows_are_prepared() {
    run_short(prepare::coordinator_killed_in_prepare);
}

#[test]
#[ignore = "full tier"]
fn a_worker_killed_repeatedly_while_rows_are_prepared() {
    run_short(prepare::killed_while_preparing);
}

#[test]
#[ignore = "full tier"]
fn a_canceled_query_stops_and_releases_its_memory() {
    run_short(prepare::query_cancellation);
}

#[test]
#[ignore = "full tier"]
fn a_join_larger_than_the_workers_memory() {
    run_short(prepare::larger_than_memory);
}
