//! A short, fixed run of the fuzzer on every target, and a replay of the inputs in `tests/fuzz` that once caused a failure.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::panic::{AssertUnwindSafe, catch_unwind};

use sheaf_tests::fuzz::{InputGenerator, TARGETS, list_repository_files, run_with_server_stack};

/// Mutated inputs for each target.
const INPUTS: usize = 150;
/// Longer inputs take seconds in an unoptimized build, and are left to the `fuzz` tool.
const MAX_INPUT_BYTES: usize = 20_000;

#[test]
fn mutated_inputs_are_accepted_or_rejected_without_a_panic() {
    for target in TARGETS {
        run_with_server_stack(|| {
            let (mut parse, mut generator) = ((target.open)(), InputGenerator::new(&target, 1));
            let (mut parsed, mut accepted) = (0, 0);
            while parsed < INPUTS {
                let input = generator.generate();
                if input.len() > MAX_INPUT_BYTES {
                    continue;
                }
                let outcome = catch_unwind(AssertUnwindSafe(|| parse(&input)))
                    .unwrap_or_else(|_| panic!("{} panicked on this input: {}", target.name, input.escape_ascii()));
                parsed += 1;
                accepted += usize::from(outcome.is_ok());
                generator.observe(input, &outcome);
            }
            // Otherwise the mutations would exercise only the first check, or none.
            assert!((1..INPUTS).contains(&accepted), "{} accepted {accepted} of {INPUTS} inputs", target.name);
        });
    }
}

#[test]
fn saved_failures_stay_fixed() {
    let mut replayed = 0;
    for target in TARGETS {
        run_with_server_stack(|| {
            let mut parse = (target.open)();
            for path in list_repository_files(&format!("tests/fuzz/{}", target.name)) {
                let input = std::fs::read(&path).unwrap();
                assert!(catch_unwind(AssertUnwindSafe(|| parse(&input))).is_ok(), "{} causes a panic", path.display());
                replayed += 1;
            }
        });
    }
    assert!(replayed > 0, "tests/fuzz has no inputs");
}
