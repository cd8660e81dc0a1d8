//! Deterministic simulation of the whole system.
//!
//! The invariants must hold for every seed, and a seed must replay identically. Counters prove that elections,
//! partitions and two simultaneous leaders occur. Mutation tests inject known bugs, such as a removed fence, to prove
//! that the checks can fail. The `simulate` tool runs more seeds.

use std::collections::BTreeSet;

use sheaf_tests::simulation::{FailoverSituation, SimMutation, run_seed, run_seeds};

/// The number of seeds per test. To run more, use `cargo run -p sheaf-tests --features tools --bin simulate -- --seeds
/// 10000`.
const SEEDS: u64 = 150;

/// The number of seeds within which each injected bug must be found. The search stops at the first one that finds it.
const MUTATION_SEEDS: u64 = 1_000;

#[test]
fn invariants_hold_for_every_seed() {
    check_seeds(SEEDS, 1);
}

#[test]
#[ignore = "full tier"]
fn invariants_hold_for_ten_thousand_seeds() {
    check_seeds(10_000, std::thread::available_parallelism().map_or(1, usize::from));
}

fn check_seeds(seeds: u64, threads: usize) {
    let summary = run_seeds(1, seeds, threads, None);
    let failures: Vec<String> = summary.failures.iter().map(ToString::to_string).collect();
    assert!(failures.is_empty(), "{}\n{summary}", failures.join("\n\n"));
    let (counts, ended) = (&summary.counts, summary.counts.outcomes.get("succeeded").copied().unwrap_or(0));
    // Check that the injected faults actually had an effect.
    assert!(counts.coordinator_restarts > 50 && counts.resumed > 0 && counts.rejected_blocks > 50 && ended > seeds, "{summary}");
    assert!(counts.faults.len() > 27, "too few kinds of fault occurred: {summary}");
    for situation in FailoverSituation::ALL {
        assert!(counts.occurrences(*situation) > 0, "there were no {}: {summary}", situation.name());
    }
    for situation in [FailoverSituation::Failover, FailoverSituation::TwoLeaders, FailoverSituation::LateWrite] {
        assert!(counts.occurrences(situation) > seeds / 20, "there were too few {}: {summary}", situation.name());
    }
}

#[test]
fn a_seed_replays_identically() {
    for seed in (1..=SEEDS).step_by(10) {
        assert_eq!(run_seed(seed, None, false), run_seed(seed, None, false), "seed {seed}");
    }
    assert_ne!(run_seed(1, None, false).hash, run_seed(2, None, false).hash);
}

#[test]
#[ignore = "full tier"]
fn injected_bugs_are_detected() {
    for mutation in SimMutation::ALL {
        let mut other_invariants = BTreeSet::new();
        let mut failures = (1..=MUTATION_SEEDS).filter_map(|seed| run_seed(seed, Some(mutation), false).failure);
        let failure = failures.find(|failure| {
            other_invariants.insert(failure.invariant);
            mutation.caught_by().contains(&failure.invariant)
        });
        let Some(failure) = failure else {
            let (name, expected) = (mutation.name(), mutation.caught_by());
            panic!("{expected:?} did not find {name} in {MUTATION_SEEDS} seeds; violated instead: {other_invariants:?}")
        };
        let again = run_seed(failure.seed, Some(mutation), false);
        assert_eq!(again.failure, Some(failure), "a failing seed fails again in the same way");
    }
}
