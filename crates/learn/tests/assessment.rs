//! Model assessment tests: shared passes against individual fits, threshold tuning with binned scores, bootstrap
//! sampling, and DeLong's test against R.
#![expect(clippy::unwrap_used, reason = "tests")]

use serde_json::{Value, json};
use sheaf_learn::decision::scores::ScoreDistribution;
use sheaf_learn::decision::threshold::ThresholdCriterion;
use sheaf_learn::metrics::intervals::MetricDifference;
use sheaf_learn::metrics::model_assessment::{AssessmentResult, AssessmentSpec};
use sheaf_learn::model::{LinearModel, Model};
use sheaf_learn_core::shard::{DataSplit, EncodedColumn, EncodedShard};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::math::sigmoid;

use crate::common::{MmixRng, TestDataset, assert_independent_of_workers, program, run};

const NAMES: [&str; 3] = ["a", "b", "lot"];

/// Returns rows with two features that predict the class, and the row number as a third column.
fn rows(count: usize, segment: DataSplit) -> TestDataset {
    let mut random = MmixRng(5);
    let mut uniform = || f64::from(random.next()) / 4_294_967_296.0;
    let a: Vec<f64> = (0..count).map(|_| 6.0 * uniform() - 3.0).collect();
    let b: Vec<f64> = a.iter().map(|a| a + 9.0 * uniform() * uniform()).collect();
    let target = a.iter().zip(&b).map(|(a, b)| f64::from(u8::from(uniform() < sigmoid(2.0 * a - b)))).collect();
    let columns = vec![
        EncodedColumn::F64(a.into()),
        EncodedColumn::F64(b.into()),
        EncodedColumn::F64((0..count).map(|row| row as f64).collect()),
    ];
    TestDataset { segments: vec![segment; count], columns, target: Some(target), ..TestDataset::default() }
}

fn model() -> Model {
    Model::Linear(LinearModel { link: None, task: PredictionTask::Binary, intercept: 0.0, coefficients: vec![2.0, -1.0] })
}

#[test]
fn penalties_in_one_pass_give_the_models_of_single_fits() {
    assert_penalties(&rows(3_000, DataSplit::Train).shards(256));
}

#[test]
fn penalties_in_one_pass_match_single_fits_with_subsampled_hessians() {
    let mut rows = rows(30_000, DataSplit::Train);
    assert_penalties(&rows.shards(4_000));
    // A feature that is 0 in all the rows that the first Hessians are estimated from.
    rows.columns[2] = EncodedColumn::F64((0..30_000).map(|row| f64::from(u8::from(row % 4_000 > 3_500))).collect());
    assert_penalties(&rows.shards(4_000));
    // A class that is too rare for a subsample of the rows.
    let mut rare = self::rows(30_000, DataSplit::Train);
    rare.target.iter_mut().flatten().enumerate().filter(|(row, _)| row % 40 != 0).for_each(|(_, class)| *class = 0.0);
    assert_penalties(&rare.shards(4_000));
}

#[test]
fn models_evaluated_together_match_individual_evaluation() {
    let shards = rows(5_000, DataSplit::Test).shards(700);
    let linear =
        |b| Model::Linear(LinearModel { link: None, task: PredictionTask::Binary, intercept: 0.0, coefficients: vec![2.0, b] });
    let models = [-1.0, -0.5, 0.0].map(linear);
    let evaluate = |models: &[Model], metrics: &[&str]| {
        let assessment = AssessmentSpec::new(
            PredictionTask::Binary,
            models.to_vec(),
            2,
            DataSplit::Test,
            metrics.iter().map(|&name| name.into()).collect(),
        );
        let assess =
            program("assess", json!(AssessmentSpec { sampling_key_column: Some(2), replicates: 2, ..assessment }), &NAMES);
        serde_json::from_value::<AssessmentResult>(assert_independent_of_workers(&*assess, &shards)).unwrap().models
    };
    let all = ["log_loss", "recall", "brier", "calibration_error", "auc"];
    for some in [&all[..1], &all[..2], &all[..4], &all] {
        for (model, together) in models.iter().zip(evaluate(&models, some)) {
            let alone = &evaluate(std::slice::from_ref(model), &all)[0];
            assert!(
                some.iter().all(|name| together.value(name).unwrap() == alone.value(name).unwrap()),
                "{together:?}, {alone:?}"
            );
        }
    }
}

fn assert_penalties(shards: &[EncodedShard]) {
    let penalties = [(0.0, 1.0), (0.0, 0.0), (0.0, 1e-7), (0.0, 1e-4), (0.0, 0.01), (1e-5, 0.0), (0.02, 0.01), (5.0, 0.0)];
    for algorithm in ["logistic_regression", "linear_regression"] {
        for shared in [json!({}), json!({"standardization": false, "fit_intercept": false}), json!({"solver": "lbfgs"})] {
            let each = penalties.map(|(l1, l2)| {
                let mut params = shared.clone();
                (params["l1"], params["l2"]) = (json!(l1), json!(l2));
                params
            });
            let together = program("penalties", json!({"algorithm": algorithm, "each": each}), &NAMES);
            let together = assert_independent_of_workers(&*together, shards);
            for (params, found) in each.iter().zip(together.as_array().unwrap()) {
                let alone = run(&*program(algorithm, params.clone(), &NAMES), shards);
                let coefficient = |fit: &Value, at: usize| fit["model"]["linear"]["coefficients"][at].as_f64().unwrap();
                assert!(
                    (0..3).all(|at| (coefficient(found, at) - coefficient(&alone, at)).abs() < 1e-6),
                    "{params}: got {found}, expected {alone}"
                );
            }
        }
    }
}

#[test]
fn penalties_are_warm_started_unless_the_fits_stop_early() {
    let shards = rows(500, DataSplit::Train).shards(500);
    for (max_iterations, tolerance, is_path) in [(100, 1e-4, true), (2, 1e-4, false), (100, 0.1, false)] {
        let each = [0.0, 0.01].map(|l2| json!({"l2": l2, "max_iterations": max_iterations, "tolerance": tolerance}));
        let together = run(&*program("penalties", json!({"algorithm": "logistic_regression", "each": each}), &NAMES), &shards);
        let alone = run(&*program("logistic_regression", each[1].clone(), &NAMES), &shards);
        assert_eq!(together[1]["model"] != alone["model"], is_path, "{}", each[1]);
        let loss = |fit: &Value| fit["loss"].as_f64().unwrap();
        assert!((loss(&together[1]) - loss(&alone)).abs() < 1e-4, "got {}, expected {alone}", together[1]);
    }
}

#[test]
fn threshold_from_binned_scores_is_nearly_optimal() {
    let rows = rows(100_000, DataSplit::Validation);
    let scores = program("scores", json!({"model": model(), "features": 2, "terms": []}), &NAMES);
    let scores: ScoreDistribution = serde_json::from_value(run(&*scores, &rows.shards(30_000))).unwrap();
    let chosen = ThresholdCriterion::Recall(0.9).choose(&scores, None).unwrap();
    let is_found = |row: &&usize| {
        sigmoid(2.0 * rows.columns[0].number(**row).unwrap() - rows.columns[1].number(**row).unwrap()) >= chosen.threshold
    };
    let positive: Vec<usize> = (0..100_000).filter(|row| rows.target.as_ref().unwrap()[*row] == 1.0).collect();
    let recall = positive.iter().filter(is_found).count() as f64 / positive.len() as f64;
    assert!(Some(recall) == chosen.recall && (0.9..0.9005).contains(&recall), "{recall}, {chosen:?}");
}

#[test]
fn bootstrap_sampling_is_independent_of_sharding() {
    let rows = rows(5_000, DataSplit::Test);
    let assessment =
        AssessmentSpec::new(PredictionTask::Binary, vec![model()], 2, DataSplit::Test, vec!["auc".into(), "recall".into()]);
    // 300 replicates need more than one wave.
    let assess = program("assess", json!(AssessmentSpec { sampling_key_column: Some(2), replicates: 300, ..assessment }), &NAMES);
    let found = assert_independent_of_workers(&*assess, &rows.shards(700));
    assert_eq!(found, run(&*assess, &rows.shards(5_000)));
    let found: AssessmentResult = serde_json::from_value(found).unwrap();
    // The size of a replicate is a Poisson variable, whose variance equals its mean.
    let variance = found.replicates.iter().map(|replicate| replicate.rows.abs_diff(5_000).pow(2)).sum::<u64>() / 300;
    assert!((4_000..6_000).contains(&variance), "{variance}");
}

/// R with pROC 1.18.0: `i = 0:299; y = (i*37) %% 10 < 3; a = (i*53) %% 41 + 12*y; b = (i*29) %% 23 + a %/% 4 + 9*y;
/// roc.test(roc(y, b), roc(y, a), method = "delong")`.
#[test]
fn delong_agrees_with_proc() {
    let y = |i: u32| u32::from(i * 37 % 10 < 3);
    let a = |i: u32| i * 53 % 41 + 12 * y(i);
    let (first, second): (Vec<f64>, Vec<f64>) =
        (0..300).map(|i| (f64::from(a(i)), f64::from(i * 29 % 23 + a(i) / 4 + 9 * y(i)))).unzip();
    let classes: Vec<bool> = (0..300).map(|i| y(i) == 1).collect();
    let test = MetricDifference::delong(&first, &second, &classes, 0.95).unwrap();
    let expected = [0.091_613_756_613_757, 0.036_842_510_762_432, 0.146_385_002_465_081, 0.001_044_134_804_329];
    let found = [test.difference, test.interval[0], test.interval[1], test.p_value];
    assert!(found.iter().zip(expected).all(|(a, b)| (a - b).abs() < 1e-12), "{test:?}");
    let same = MetricDifference::delong(&first, &first, &classes, 0.95).unwrap();
    assert_eq!((test.verdict(true), same.verdict(true), same.p_value), ("better", "unclear", 1.0));
}
