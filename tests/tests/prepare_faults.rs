//! Fault injection during the SQL `prepare` phase, in the short form.
//!
//! The cases kill workers before and after a shuffle, kill the coordinator, kill a worker repeatedly, cancel a query,
//! and run a join that exceeds the workers' memory. For the long forms, run `cargo run -p sheaf-tests --features tools
//! --bin faults -- rows`.

use std::time::Instant;

use sheaf_tests::matrix::{Case, Figures, prepare};

fn short(row: fn(&Case) -> Figures) {
    let began = Instant::now();
    let figures = row(&Case::short(env!("CARGO_BIN_EXE_sheaf-under-test")));
    figures.iter().for_each(|figure| println!("{figure}"));
    println!("{}: {:.1} s", std::thread::current().name().unwrap_or_default(), began.elapsed().as_secs_f64());
}

#[test]
fn a_worker_killed_before_and_after_it_has_written_what_others_read() {
    short(prepare::killed_around_exchange);
}

#[test]
#[ignore = "full tier"]
fn a_coordinator_killed_while_rows_are_prepared() {
    short(prepare::coordinator_killed_in_prepare);
}

#[test]
#[ignore = "full tier"]
fn a_worker_killed_again_and_again_while_rows_are_prepared() {
    short(prepare::killed_while_preparing);
}

#[test]
fn a_query_that_is_cancelled_stops_and_gives_its_memory_back() {
    short(prepare::cancelled);
}

#[test]
#[ignore = "full tier"]
fn a_join_of_more_than_the_workers_memory() {
    short(prepare::larger_than_memory);
}
