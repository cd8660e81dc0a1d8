//! Golden tests of k-means and multinomial logistic regression against scikit-learn and glmnet
//! (`tests/reference/make_clusters_reference.py`).
#![expect(clippy::unwrap_used, reason = "tests")]

use serde_json::{Value, json};
use sheaf_learn::clusters::kmeans::KMeans;
use sheaf_learn::metrics::MetricsOutput;
use sheaf_learn::model::{FitResult, Model};
use sheaf_learn::registry;
use sheaf_learn_core::program::{ErasedAlgorithm, ProgramSpec, run};
use sheaf_learn_core::shard::{EncodedColumn, EncodedFeature, EncodedSchema, EncodedShard, FeatureKind};
use sheaf_numeric::simd::SimdLevel;

fn reference() -> Value {
    serde_json::from_str(include_str!("../../../tests/reference/clusters.json")).unwrap()
}

fn numbers(value: &Value) -> Vec<f64> {
    value.as_array().unwrap().iter().map(|x| x.as_f64().unwrap()).collect()
}

fn schema() -> EncodedSchema {
    let feature = |name: &str| EncodedFeature { name: name.into(), kind: FeatureKind::Numeric { shift: 0.0, scale: 1.0 } };
    EncodedSchema { features: ["a", "b", "c"].map(feature).to_vec(), classes: ["0", "1", "2", "3"].map(String::from).to_vec() }
}

fn shards(size: usize) -> Vec<EncodedShard> {
    let (x, y) = (reference()["x"].clone(), numbers(&reference()["y"]));
    let x: Vec<Vec<f64>> = x.as_array().unwrap().iter().map(numbers).collect();
    let shard = |(index, rows): (usize, &[Vec<f64>])| EncodedShard {
        index: index as u32,
        rows: rows.len(),
        bounds: [0, rows.len(), rows.len(), rows.len()],
        columns: (0..3).map(|j| EncodedColumn::F64(rows.iter().map(|row| row[j]).collect())).collect(),
        target: Some(y[index * size..][..rows.len()].to_vec().into()),
        ..EncodedShard::default()
    };
    x.chunks(size).enumerate().map(shard).collect()
}

fn assert_close(a: &[f64], b: &[f64], tolerance: f64) {
    assert_eq!(a.len(), b.len());
    assert!(a.iter().zip(b).all(|(a, b)| (a - b).abs() <= tolerance * b.abs().max(1.0)), "{a:?} {b:?}");
}

#[test]
fn kmeans_matches_scikit_learn_from_the_same_initial_centers() {
    let want = reference()["kmeans"].clone();
    let first = reference()["x"].as_array().unwrap()[..4].iter().flat_map(numbers).collect();
    let kmeans = KMeans {
        k: 4,
        starts: 1,
        max_iterations: 500,
        tolerance: 0.0,
        initial_centers: Some(first),
        seed: 1,
        simd_level: SimdLevel::detect(),
        schema: schema(),
    };
    let fitted: FitResult = serde_json::from_value(run(&ErasedAlgorithm(kmeans), &shards(70)).unwrap()).unwrap();
    let Model::Clusters(model) = &fitted.model else { panic!("clusters") };
    let sorted = |mut centres: Vec<Vec<f64>>| {
        centres.sort_by(|a, b| a[0].total_cmp(&b[0]));
        centres.concat()
    };
    let centres = want["centres"].as_array().unwrap().iter().map(numbers).collect();
    assert_close(&sorted(model.centers.clone()), &sorted(centres), 1e-12);
    assert_close(&[fitted.loss.unwrap() * 400.0], &[want["sse"].as_f64().unwrap()], 1e-12);

    let params = json!({"task": "cluster", "model": fitted.model, "metrics": ["sse", "silhouette"]});
    let spec = ProgramSpec { name: "metrics".into(), params, schema: schema() };
    let found: MetricsOutput =
        serde_json::from_value(run(registry::build(&spec).unwrap().as_ref(), &shards(90)).unwrap()).unwrap();
    let value = |name: &str| found.splits["train"][name].unwrap();
    assert_close(&[value("sse"), value("silhouette")], &[&want["sse"], &want["silhouette"]].map(|x| x.as_f64().unwrap()), 1e-12);
}

#[test]
fn random_initialization_finds_the_best_clustering() {
    let best = reference()["kmeans"]["best"].as_f64().unwrap();
    for seed in 0..20 {
        let spec = ProgramSpec { name: "kmeans".into(), params: json!({"k": 4, "seed": seed}), schema: schema() };
        let fitted: FitResult =
            serde_json::from_value(run(registry::build(&spec).unwrap().as_ref(), &shards(70)).unwrap()).unwrap();
        assert!(fitted.loss.unwrap() * 400.0 <= best * 1.001, "seed {seed}: {:?} {best}", fitted.loss);
    }
}

fn fit_softmax(mut params: Value) -> (Vec<f64>, Vec<f64>) {
    params["task"] = "multiclass".into();
    params["tolerance"] = json!(1e-11);
    let spec = ProgramSpec { name: "logistic_regression".into(), params, schema: schema() };
    let fitted: FitResult = serde_json::from_value(run(registry::build(&spec).unwrap().as_ref(), &shards(70)).unwrap()).unwrap();
    let Model::Softmax(model) = fitted.model else { panic!("expected a softmax model") };
    (model.intercepts, model.coefficients.concat())
}

#[test]
fn multinomial_regression_matches_scikit_learn() {
    let want = reference()["softmax"].clone();
    let (intercepts, coefficients) = fit_softmax(json!({"l2": want["l2"], "standardization": false}));
    assert_close(&coefficients, &want["coefficients"].as_array().unwrap().iter().flat_map(numbers).collect::<Vec<_>>(), 1e-6);
    assert_close(&intercepts, &numbers(&want["intercepts"]), 1e-6);
}

#[test]
fn multinomial_regression_matches_glmnet() {
    let want = reference()["glmnet"].clone();
    let lambda = want["lambda"].as_f64().unwrap();
    for fit in want["fits"].as_array().unwrap() {
        let alpha = fit["alpha"].as_f64().unwrap();
        let (intercepts, coefficients) = fit_softmax(json!({"l1": lambda * alpha, "l2": lambda * (1.0 - alpha)}));
        assert_close(&coefficients, &fit["coefficients"].as_array().unwrap().iter().flat_map(numbers).collect::<Vec<_>>(), 1e-6);
        // The intercepts are only determined up to a constant that all classes share.
        let centred = |all: Vec<f64>| {
            let mean = all.iter().sum::<f64>() / all.len() as f64;
            all.into_iter().map(|x| x - mean).collect::<Vec<_>>()
        };
        assert_close(&centred(intercepts), &centred(numbers(&fit["intercepts"])), 1e-6);
    }
}
