//! Tests of the initialization of k-means, and of the steps in which it computes the distances of the rows.
#![expect(clippy::unwrap_used, reason = "tests")]

use sheaf_learn_core::shard::{EncodedColumn, EncodedFeature, FeatureKind};

use super::AssignmentDetail::{Distances, Sums};
use super::*;

fn create_learner(k: usize) -> KMeans {
    let feature = EncodedFeature { name: "x".into(), kind: FeatureKind::Numeric { shift: 0.0, scale: 1.0 } };
    KMeans {
        k,
        starts: 1,
        max_iterations: 5,
        tolerance: 0.0,
        initial_centers: None,
        seed: 1,
        simd_level: SimdLevel::detect(),
        schema: EncodedSchema { features: vec![feature], classes: Vec::new() },
    }
}

fn create_shard(values: Vec<f64>) -> EncodedShard {
    let rows = values.len();
    EncodedShard { rows, bounds: [0, rows, rows, rows], columns: vec![EncodedColumn::F64(values.into())], ..Default::default() }
}

/// Trains on one shard. Returns the result, the detail of each assignment step, and the reported losses.
fn train(learner: &KMeans, values: Vec<f64>) -> (FitResult<TaggedModel<ClusterModel>>, Vec<AssignmentDetail>, Vec<f64>) {
    let shard = create_shard(values);
    let mut state = learner.start().unwrap();
    let mut shard_state = KMeansShardState::default();
    let mut details = Vec::new();
    let mut losses = Vec::new();
    loop {
        let input = learner.step_input(&state);
        if let KMeansStepInput::Assign(.., detail) = input {
            details.push(detail);
        }
        learner.advance_shard_state(&input, &state.candidates, &shard, &mut shard_state);
        let partial = learner.partial(&input, &state.candidates, &shard, &shard_state);
        let progress = learner.update(&mut state, partial).unwrap();
        losses.extend(learner.report(&state).iter().map(|metric| metric.value));
        if progress == AlgorithmProgress::Done {
            return (learner.finish(state).unwrap(), details, losses);
        }
    }
}

/// The third center gets no rows and moves to 30, which is 19 from the second. The second moves to 17 and then to 10.5.
#[test]
fn an_empty_cluster_repeats_one_step_and_moves_to_the_farthest_row() {
    let learner = KMeans { initial_centers: Some(vec![1.0, 11.0, 1_000.0]), ..create_learner(3) };
    let (result, details, losses) = train(&learner, vec![0.0, 1.0, 2.0, 10.0, 11.0, 30.0]);
    assert_eq!(result.model.0.centers, [[1.0], [10.5], [30.0]]);
    assert_eq!((result.iterations, result.loss), (3, Some(2.5 / 6.0)));
    assert_eq!(details, [Sums, Distances, Sums, Sums, Distances]);
    assert_eq!(losses, [364.0, 87.0, 2.5, 2.5].map(|sse| sse / 6.0));
}

#[test]
fn distances_are_computed_to_choose_a_start_and_for_the_final_loss() {
    // On evenly spaced values, the centers converge slowly.
    let values: Vec<f64> = (0..2_000).map(f64::from).collect();
    assert_eq!(train(&create_learner(6), values.clone()).1, [Sums, Sums, Sums, Sums, Sums, Distances]);
    assert_eq!(train(&KMeans { starts: 3, ..create_learner(6) }, values).1, [Sums, Sums, Distances, Sums, Sums, Distances]);
}

/// Returns four large groups of values, and a group of three rows between them.
fn create_unbalanced_groups(spread: f64) -> Vec<f64> {
    (0..20_000).map(|row| f64::from(row % 4) * 100.0 + spread * f64::from(row % 1_001)).chain([150.0; 3]).collect()
}

#[test]
fn a_large_shard_keeps_a_rare_cluster() {
    for seed in 0..10 {
        for spread in [0.0, 1e-4] {
            let (result, ..) = train(&KMeans { seed, ..create_learner(5) }, create_unbalanced_groups(spread));
            assert!((result.model.0.centers[4][0] - 150.0).abs() < 1e-9, "seed {seed}: {:?}", result.model.0.centers);
        }
    }
}

#[test]
fn a_worker_that_takes_over_a_shard_selects_the_same_rows() {
    let shard = create_shard((0..2_100).map(f64::from).collect());
    let mut histories = Vec::new();
    for seed in 0..60 {
        let learner = KMeans { seed, ..create_learner(2) };
        let mut state = learner.start().unwrap();
        let mut kept = KMeansShardState::default();
        let mut uses_coreset = Vec::new();
        while state.phase != KMeansPhase::Iterate {
            let input = learner.step_input(&state);
            let [partial, rebuilt] = [&mut kept, &mut KMeansShardState::default()].map(|shard_state| {
                learner.advance_shard_state(&input, &state.candidates, &shard, shard_state);
                learner.partial(&input, &state.candidates, &shard, shard_state)
            });
            assert_eq!(format!("{partial:?}"), format!("{rebuilt:?}"));
            uses_coreset.push(kept.distances.select_rows(&shard).0.rows < shard.rows);
            learner.update(&mut state, partial).unwrap();
        }
        histories.push(uses_coreset);
    }
    // The seeds cover a coreset that is kept, and one that is discarded after either round.
    for history in [[false, false, true, true, true], [false, false, true, true, false], [false, false, true, false, false]] {
        assert!(histories.contains(&history.to_vec()), "{histories:?}");
    }
}
