//! Tests of hyperparameter search, on functions whose optimum is known.
#![expect(clippy::unwrap_used, reason = "tests")]

use serde_json::json;

use super::*;

fn range(path: &str, low: f64, high: f64) -> SearchDimension {
    SearchDimension {
        path: path.into(),
        learners: vec![0],
        domain: SearchDomain::Range(SearchInterval { low, high, log: false, is_integer: false }),
    }
}

fn choices(path: &str, learners: &[usize], count: u32) -> SearchDimension {
    SearchDimension {
        path: path.into(),
        learners: learners.to_vec(),
        domain: SearchDomain::Choices((0..count).map(Into::into).collect()),
    }
}

fn plan(method: SearchMethod, axes: &[SearchDimension], trials: usize) -> SearchConfig<'_> {
    SearchConfig {
        method,
        space: SearchSpace { learners: 1, dimensions: axes },
        trials,
        trials_per_round: usize::MAX,
        folds: 1,
        prune: false,
        seed: 1,
    }
}

/// Runs a search, and returns its trials from best to worst and the size of each round.
fn run(
    plan: SearchConfig<'_>,
    has_time: bool,
    score: impl Fn(&SearchCandidate) -> Option<f64>,
) -> (Vec<SearchTrial>, Vec<usize>) {
    let (mut search, mut sizes) = (HyperparameterSearch::new(plan), Vec::new());
    while let Some(round) = search.ask(has_time) {
        sizes.push(round.trials.len());
        for trial in round.folds.flat_map(|_| round.trials.clone()) {
            search.tell(trial, score(&search.trials()[trial].candidate));
        }
    }
    (search.ranking().into_iter().map(|at| search.trials()[at].clone()).collect(), sizes)
}

fn x(candidate: &SearchCandidate) -> Option<f64> {
    candidate.settings["x"].as_f64()
}

#[test]
fn grid_has_every_combination_for_each_learner() {
    let axes = [choices("x", &[0, 1], 2), choices("y", &[1], 3)];
    let space = SearchSpace { learners: 3, dimensions: &axes };
    let learners: Vec<usize> = space.grid(100).iter().map(|point| point.learner).collect();
    assert_eq!((space.size(), learners), (Some(9), vec![0, 0, 1, 1, 1, 1, 1, 1, 2]));
    assert_eq!(json!(space.grid(100)[3].settings), json!({"x": 0, "y": 1}));
}

#[test]
fn interval_values_are_rounded() {
    let tens = SearchInterval { low: 1e-4, high: 1.0, log: true, is_integer: false };
    assert_eq!(json!(tens.evenly_spaced(5)), json!([1e-4, 1e-3, 0.01, 0.1, 1.0]));
    let few = SearchInterval { low: 2.0, high: 4.0, log: false, is_integer: true };
    assert_eq!(
        json!([few.evenly_spaced(9), [few.value_at(0.0), few.value_at(0.34), few.value_at(1.0)]]),
        json!([[2, 3, 4], [2, 3, 4]])
    );
}

#[test]
fn candidates_are_not_repeated() {
    let axes = [SearchDimension {
        domain: SearchDomain::Range(SearchInterval { low: 1.0, high: 14.0, log: false, is_integer: true }),
        ..range("x", 0.0, 1.0)
    }];
    for method in [SearchMethod::Random, SearchMethod::Tpe, SearchMethod::Halving] {
        let found: Vec<f64> = run(plan(method, &axes, 30), true, x).0.iter().filter_map(|trial| x(&trial.candidate)).collect();
        assert_eq!(found, (1..=14).rev().map(f64::from).collect::<Vec<_>>(), "{method:?}");
    }
}

#[test]
fn halving_keeps_a_third_and_ends_with_the_full_budget() {
    let axes = [choices("x", &[0], 30)];
    for (has_time, expected) in [(true, vec![30, 10, 4, 2]), (false, vec![30, 1])] {
        let (trials, sizes) = run(plan(SearchMethod::Halving, &axes, 30), has_time, x);
        assert_eq!(
            (sizes, x(&trials[0].candidate), trials[0].budget_divisor, trials[29].budget_divisor),
            (expected, Some(29.0), 1, 27)
        );
    }
}

#[test]
fn median_pruning_stops_the_worse_half_and_failures_rank_last() {
    let axes = [choices("x", &[0], 17)];
    let plan = SearchConfig { folds: 4, prune: true, ..plan(SearchMethod::Grid, &axes, 17) };
    let (trials, sizes) = run(plan, true, |point| x(point).filter(|x| *x < 16.0));
    assert_eq!((sizes, x(&trials[0].candidate), &trials[16].scores), (vec![17, 8, 4, 4], Some(15.0), &vec![None]));
}

/// Uses the Branin function, whose minimum is 0.397887 (Dixon and Szegő 1978).
#[test]
fn tpe_beats_random_search() {
    use std::f64::consts::PI;
    let axes = [range("x", -5.0, 10.0), range("y", 0.0, 15.0)];
    let branin = |point: &SearchCandidate| {
        let (x, y) = (x(point)?, point.settings["y"].as_f64()?);
        let valley = y - 5.1 / (4.0 * PI * PI) * x * x + 5.0 / PI * x - 6.0;
        Some(-(valley * valley + 10.0 * (1.0 - 1.0 / (8.0 * PI)) * sheaf_numeric::math::cos(x) + 10.0))
    };
    let regret = |method| {
        let of = |seed| -run(SearchConfig { seed, ..plan(method, &axes, 50) }, true, branin).0[0].scores[0].unwrap() - 0.397_887;
        (0..40).map(of).sum::<f64>() / 40.0
    };
    let (guided, random) = (regret(SearchMethod::Tpe), regret(SearchMethod::Random));
    assert!(guided < 0.5 * random, "{guided} beside {random}");
}
