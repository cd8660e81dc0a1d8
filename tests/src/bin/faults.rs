//! Runs the long form of the fault-injection scenarios and prints their measurements.
//!
//! Example: `cargo run -p sheaf-tests --features tools --bin faults -- row1 --minutes 10`. If the first argument is not
//! a scenario name, this binary behaves as `sheaf`, so no separate build is needed. `--program` tests another binary.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use sheaf_tests::matrix::{
    ScenarioConfig, ScenarioMeasurements, coordinator, corruption, exchange, failover, history, network, partitions, prepare,
    requests, storage, workers,
};

/// The name, description and function of a scenario.
type Scenario = (&'static str, &'static str, fn(&ScenarioConfig) -> ScenarioMeasurements);

/// All scenarios. A name must not clash with a `sheaf` subcommand, because this binary runs itself as `sheaf jobs` and
/// so on.
const SCENARIOS: &[Scenario] = &[
    ("row1", "kill -9 one of four workers at random every 2 s and restart it after 1 s (--minutes)", workers::random_kills),
    ("row2", "kill -9 the leader of three coordinators every 10 s (--minutes)", failover::leader_killed_repeatedly),
    ("row3", "kill -9 the coordinator in every phase", coordinator::killed_in_every_phase),
    ("row4", "all workers die and none is restarted", workers::all_workers_lost),
    ("row5", "SIGSTOP a worker for 30 s, then SIGCONT", workers::suspended_worker),
    ("row6", "SIGSTOP the leader for 3 s and for 10 s, then SIGCONT", failover::leader_paused),
    ("row7", "the leader is partitioned from the other hosts", partitions::leader_partitioned),
    ("row8", "a worker's connection is cut, then partitioned in one direction", network::disconnect_and_one_way_partition),
    ("row8-group", "one-way partitions between the coordinators", partitions::one_way_partitions),
    ("row9", "25 to 75 ms of latency with 5% and 20% packet loss", network::latency_and_packet_loss),
    ("row10", "SIGTERM a worker", workers::graceful_drain),
    ("row11", "a rolling restart of all coordinators and workers", failover::rolling_restart),
    ("row12", "the disk of a worker's spill directory is full", storage::spill_disk_full),
    ("row13", "the disk of the coordinator's Raft log is full", coordinator::log_disk_full),
    ("row13-group", "the disk of one of three coordinators is full", failover::member_disk_full),
    ("row14", "the object store returns wrong bytes under the right ETag", corruption::store_returns_wrong_bytes),
    ("row15", "crashes around the upload of a checkpoint", coordinator::crash_during_checkpoint),
    ("row16", "random bit flips in checkpoints, prepared data and the Raft log", corruption::random_bit_flips),
    ("row17", "a straggler at a tenth of its speed", workers::straggler),
    ("row18", "the same job is submitted 1,000 times", requests::repeated_submit),
    ("row19", "a poison shard that crashes its workers", storage::poison_shard),
    ("linearizability", "concurrent requests under partitions and leader kills (--minutes)", history::linearizable_history),
    ("growth", "a worker joins during training", workers::worker_joins_during_training),
    ("owner", "kill -9 the owner of a partition in mid-step", exchange::owner_killed),
    ("unreachable", "a worker that the other workers cannot reach", exchange::peer_unreachable),
    ("many", "six jobs in two namespaces", requests::many_jobs),
    ("exchange", "kill -9 a worker before and after it has written shuffle data", prepare::killed_around_shuffle),
    ("prepare-coordinator", "kill -9 the coordinator during the prepare phase", prepare::coordinator_killed_in_prepare),
    ("prepare-kills", "kill -9 a worker every 10 s during the prepare phase", prepare::killed_while_preparing),
    ("cancel", "a query that would run for hours is canceled", prepare::query_cancellation),
    ("larger", "a join four times larger than the memory of the workers, limited by cgroups", prepare::larger_than_memory),
    ("numbers", "a standalone cluster with 1, 2, 3 and 5 workers", workers::any_worker_count),
];

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let first = arguments.first().map_or("", String::as_str);
    match first {
        "" | "rows" => list_scenarios(),
        "all" => SCENARIOS.iter().for_each(|row| run_scenario(row, &arguments)),
        _ => match SCENARIOS.iter().find(|(name, _, _)| *name == first) {
            Some(row) => run_scenario(row, &arguments),
            None => return sheaf_client::main(),
        },
    }
    ExitCode::SUCCESS
}

fn list_scenarios() {
    println!("usage: faults ROW|all [--minutes N] [--short] [--program PATH]\n");
    for (name, description, _) in SCENARIOS {
        println!("  {name:19} {description}");
    }
}

/// Returns the minimum duration, in minutes, of the scenarios that repeat. Returns `None` for the short form.
fn parse_minutes(arguments: &[String]) -> Option<f64> {
    if arguments.iter().any(|argument| argument == "--short") {
        return None;
    }
    let at = arguments.iter().position(|argument| argument == "--minutes");
    let given = at.and_then(|at| arguments.get(at + 1)).map(|text| text.parse().expect("--minutes takes a number"));
    Some(given.unwrap_or(10.0))
}

/// Returns the absolute path of the binary under test.
fn find_program(arguments: &[String]) -> PathBuf {
    let path = match arguments.iter().position(|argument| argument == "--program") {
        Some(at) => std::fs::canonicalize(arguments.get(at + 1).expect("--program takes a path")),
        None => std::env::current_exe(),
    };
    path.expect("the binary under test should exist")
}

fn run_scenario((name, description, row): &Scenario, arguments: &[String]) {
    println!("{name}: {description}");
    let (program, minutes) = (find_program(arguments), parse_minutes(arguments));
    let case = ScenarioConfig { program, long: minutes.map(|minutes| Duration::from_secs_f64(minutes * 60.0)) };
    let began = Instant::now();
    for measurement in row(&case) {
        println!("  {measurement}");
    }
    println!("  passed in {:.0} s", began.elapsed().as_secs_f64());
}
