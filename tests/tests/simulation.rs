//! Deterministic simulation of the whole system.
//!
//! The invariants must hold for every seed, and a seed must replay identically. Mutation tests inject known bugs to
//! prove that the checks can fail. The `simulate` tool runs more seeds.

use sheaf_tests::simulation::{SimMutation, run_seed, run_seeds};

/// The number of seeds per test. To run more, use `cargo run -p sheaf-tests --features tools --bin simulate -- --seeds
/// 10000`.
const SEEDS: u64 = 300;

#[test]
fn invariants_hold_for_every_seed() {
    let summary = run_seeds(1, SEEDS, 1, None, false);
    let failures: Vec<String> = summary.failures.iter().map(ToString::to_string).collect();
    assert!(failures.is_empty(), "{}\n{summary}", failures.join("\n\n"));
    let (counts, ended) = (&summary.counts, summary.counts.outcomes.get("succeeded").copied().unwrap_or(0));
    // Check that the injected faults actually had an effect.
    assert!(counts.coordinator_restarts > 50 && counts.resumed > 0 && counts.rejected_blocks > 50 && ended > SEEDS, "{summary}");
    assert!(counts.faults.len() > 20, "every kind of fault must occur: {summary}");
}

#[test]
fn a_seed_replays_identically() {
    for seed in (1..=SEEDS).step_by(10) {
        assert_eq!(run_seed(seed, None, false), run_seed(seed, None, false), "seed {seed}");
    }
    assert_ne!(run_seed(1, None, false).hash, run_seed(2, None, false).hash);
}

#[test]
fn injected_bugs_are_detected() {
    for mutation in SimMutation::ALL {
        let summary = run_seeds(1, SEEDS, 1, Some(mutation), true);
        let Some(failure) = summary.failures.first() else { panic!("{} is not found in {SEEDS} seeds", mutation.name()) };
        let caught = mutation.caught_by().contains(&failure.invariant);
        assert!(caught, "{} is found by `{}`: {failure}", mutation.name(), failure.invariant);
        let again = run_seed(failure.seed, Some(mutation), false);
        assert_eq!(again.failure.as_ref(), Some(failure), "a failing seed fails again in the same way");
    }
}
