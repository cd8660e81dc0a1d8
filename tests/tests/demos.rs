//! Demos and examples, from data to predictions. Joins, windows and aggregates must give the same model and predictions
//! for any number of workers and threads and any memory limit.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;

use arrow::array::AsArray as _;
use arrow::datatypes::{Float64Type, Int32Type};
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use serde_json::Value;
use sheaf_tests::{ClusterShape, SheafRunner};

fn demo(sheaf: &SheafRunner, name: &str, rows: &str, shape: &ClusterShape) -> Value {
    shape.run(sheaf, &["demo", name, "--rows", rows, "-o", "json", "--quiet"]).succeeded().json()
}

/// Returns the content of each prediction file.
fn read_predictions(sheaf: &SheafRunner, name: &str) -> BTreeMap<String, Vec<u8>> {
    let folder = sheaf.folder().join("sheaf-demo").join(name).join("scored");
    let files = std::fs::read_dir(&folder).unwrap_or_else(|e| panic!("{}: {e}", folder.display()));
    let files = files.map(|e| e.unwrap().path()).filter(|p| p.extension().is_some_and(|e| e == "parquet"));
    files.map(|p| (file_name(&p), std::fs::read(&p).unwrap())).collect()
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap().to_string_lossy().into_owned()
}

/// Runs a demo on one and on three workers, checks that the results are identical, and returns the first.
fn same_on_one_and_three(name: &str, rows: &str) -> Value {
    let sheaf = SheafRunner::new(crate::program());
    let shapes = ClusterShape::contrasting_pair();
    let one = demo(&sheaf, name, rows, &shapes[0]);
    let predictions = read_predictions(&sheaf, name);
    assert!(!predictions.is_empty(), "{one:#}");
    let three = demo(&sheaf, name, rows, &shapes[1]);
    assert_eq!(one["model"]["version"], 1);
    assert_eq!(three["model"]["version"], 1);
    assert_eq!(one["model"]["sha256"], three["model"]["sha256"]);
    assert_eq!(one["metrics"], three["metrics"]);
    assert!(predictions == read_predictions(&sheaf, name), "one and three workers write different predictions");
    one
}

#[test]
#[ignore = "full tier"]
fn diabetes_risk_runs_from_five_tables_to_predictions() {
    let result = same_on_one_and_three("diabetes-risk", "6000");
    assert_eq!(result["rows"]["prepared"], 6_000);
    let auc = result["metrics"]["test"]["auc"].as_f64().unwrap();
    // The true risk has an AUC of about 0.82. The test set has only about 130 positive patients, so the estimate is
    // noisy.
    assert!((0.72..0.90).contains(&auc), "{auc}");
    let scored = result["rows"]["scored"].as_u64().unwrap();
    assert!((4_500..6_000).contains(&scored), "{scored} patients aged 40 or older");
}

#[test]
#[ignore = "full tier"]
fn search_ranking_runs_from_queries_to_scores() {
    let result = same_on_one_and_three("search-ranking", "400");
    let ndcg = result["metrics"]["test"]["ndcg@10"].as_f64().unwrap();
    assert!((0.7..0.98).contains(&ndcg), "{ndcg}");
    assert_eq!(result["rows"]["scored"], result["rows"]["prepared"]);
}

#[test]
#[ignore = "full tier"]
fn movie_ratings_runs_from_ratings_to_recommendations() {
    assert_eq!(same_on_one_and_three("movie-ratings", "500")["rows"]["scored"], 500);
}

#[test]
#[ignore = "full tier"]
fn click_logs_learn_from_hashed_categories() {
    let sheaf = SheafRunner::new(crate::program());
    let [one, three] = ClusterShape::contrasting_pair().each_ref().map(|shape| demo(&sheaf, "click-logs", "20000", shape));
    assert_eq!(one["model"]["sha256"], three["model"]["sha256"]);
    let auc = one["metrics"]["test"]["auc"].as_f64().unwrap();
    assert!((0.7..0.85).contains(&auc), "{auc}");
}

#[test]
#[ignore = "full tier"]
fn vehicle_sensors_runs_from_windows_to_predictions() {
    let result = same_on_one_and_three("vehicle-sensors", "40000");
    // The expected count comes from plain DataFusion over the same files. A reading has a label if its belt is replaced
    // later.
    assert_eq!(result["rows"]["prepared"], 30_102);
    assert_eq!(result["rows"]["scored"], 40_000 - 30_102);
    // The expected value comes from scikit-learn's `Ridge` on the same rows and standardized features.
    let r2 = result["metrics"]["test"]["r2"].as_f64().unwrap();
    assert!((r2 - 0.7660).abs() < 0.005, "{r2}");
}

/// Checks that a demo passes the look-ahead check and gives the same model on two cluster shapes, and that its leaking
/// variant fails on `feature` only.
fn check_leak_detection(name: &str, rows: &str, feature: &str) {
    let sheaf = SheafRunner::new(crate::program());
    let result = demo(&sheaf, name, rows, &ClusterShape::contrasting_pair()[1]);
    let is_look_ahead = |check: &&Value| check["name"] == "no_look_ahead";
    let check = result["checks"].as_array().unwrap().iter().find(is_look_ahead).unwrap();
    assert!(check["passed"] == true && check["rows"].as_u64() > Some(0), "{check}");
    let job = format!("sheaf-demo/{name}/job.yaml");
    let other = ClusterShape::all()[0].run_job(&sheaf, &job, "other", &["--set", "checks=[{no_look_ahead: 0}]"]).json();
    assert_eq!((&other["model"]["sha256"], &other["metrics"]), (&result["model"]["sha256"], &result["metrics"]));
    let leaking = sheaf.run(&["run", &job, "--set", "leak=true", "--workers", "1"]);
    let found = format!("`{feature}` depends on future data in");
    assert!(leaking.code != 0 && leaking.stderr.contains(&found), "{}", leaking.stderr);
    assert_eq!(leaking.stderr.matches("depends on future data").count(), 1, "{}", leaking.stderr);
}

#[test]
#[ignore = "full tier"]
fn churn_demo_runs_and_detects_a_leak() {
    check_leak_detection("churn", "1500", "worst_ticket");
}

#[test]
#[ignore = "full tier"]
fn demand_demo_runs_and_detects_a_leak() {
    check_leak_detection("demand", "40", "usual");
}

/// Copies an example and its data to a new test directory.
fn example(name: &str) -> SheafRunner {
    let sheaf = SheafRunner::new(crate::program());
    let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples").join(name);
    std::fs::create_dir(sheaf.folder().join("data")).unwrap();
    std::fs::copy(example.join("job.yaml"), sheaf.folder().join("job.yaml")).unwrap();
    for file in std::fs::read_dir(example.join("data")).unwrap().map(Result::unwrap) {
        std::fs::copy(file.path(), sheaf.folder().join("data").join(file.file_name())).unwrap();
    }
    sheaf
}

#[test]
fn small_examples_are_reproducible_across_cluster_shapes() {
    for name in ["breast-cancer", "diabetes"] {
        let sheaf = example(name);
        let models = ClusterShape::contrasting_pair().map(|shape| shape.run_job(&sheaf, "job.yaml", "store", &[]).sha256());
        assert_eq!(models[0], models[1], "{name}");
    }
}

#[test]
#[ignore = "full tier"]
fn fraud_trees_are_reproducible_across_cluster_shapes() {
    let sheaf = SheafRunner::new(crate::program());
    sheaf.run(&["data", "generate", "card-fraud", "--rows", "60000", "--seed", "7", "--out", "data/transactions"]).succeeded();
    sheaf.write("trees.yaml", include_str!("../../examples/card-fraud/trees.yaml"));
    let models = ClusterShape::contrasting_pair().map(|shape| shape.run_job(&sheaf, "trees.yaml", "store", &[]).sha256());
    assert_eq!(models[0], models[1]);
}

fn numbers(line: &Value) -> Vec<f64> {
    line.as_array().unwrap().iter().map(|n| n.as_f64().unwrap()).collect()
}

#[test]
#[ignore = "full tier"]
fn digits_example_classifies_and_reports_per_class_metrics() {
    let sheaf = example("digits");
    let [one, three] = ClusterShape::contrasting_pair().map(|shape| shape.run_job(&sheaf, "job.yaml", "store", &[]).json());
    assert_eq!(one["model"]["sha256"], three["model"]["sha256"]);
    let metrics = &one["metrics"]["test"];
    assert_eq!(*metrics, three["metrics"]["test"]);
    // scikit-learn over ten splits of the same sizes: 0.940 to 0.971 (examples/digits/compare_sklearn.py).
    let accuracy = metrics["accuracy"].as_f64().unwrap();
    assert!((0.935..0.985).contains(&accuracy), "{metrics}");
    assert!(metrics["auc_ovr"].as_f64().unwrap() > 0.995 && metrics["log_loss"].as_f64().unwrap() < 0.26, "{metrics}");
    // The confusion matrix counts every test row, and its diagonal gives the accuracy.
    let confusion = &one["confusion"]["test"];
    let counts: Vec<Vec<f64>> = confusion["counts"].as_array().unwrap().iter().map(numbers).collect();
    let (all, correct): (f64, f64) = (counts.iter().flatten().sum(), (0..10).map(|i| counts[i][i]).sum());
    assert_eq!(Some(all), one["rows"]["test"].as_f64());
    assert!((correct / all - accuracy).abs() < 1e-12);
    let classes = one["classes"]["test"].as_array().unwrap();
    assert_eq!((classes.len(), &classes[9]["class"]), (10, &Value::from("9")));
    assert_eq!(classes.iter().map(|c| c["support"].as_f64().unwrap()).sum::<f64>(), all);
    let card = sheaf.run(&["models", "show", "digits@1", "--store", "store"]).succeeded().stdout;
    assert!(card.contains("per-class metrics (test)") && card.contains("confusion matrix (test)"), "{card}");
    check_digit_predictions(&sheaf);
    // Evaluate the published model on all rows, with one threshold that it meets and one that it violates.
    let again = |limit: f64| {
        let limits = format!("evaluate: {{metrics: [accuracy], limits: {{test.f1_macro: {{min: {limit}}}}}}}");
        sheaf.write("again.yaml", &format!("version: 1\nname: again\nmodel: digits@1\n{limits}\n"));
        sheaf.run(&["run", "again.yaml", "--store", "store", "-o", "json", "--quiet"])
    };
    let good = again(0.97).succeeded().json();
    assert_eq!(good["rows"]["test"], 1797);
    assert_eq!(good["metrics"]["test"].as_object().unwrap().len(), 2);
    assert_eq!(again(0.9999).code, 8);
}

#[test]
fn neural_network_classifies_digits() {
    let sheaf = example("digits");
    sheaf.write("network.yaml", include_str!("../../examples/digits/network.yaml"));
    let [result, three] =
        ClusterShape::contrasting_pair().map(|shape| shape.run_job(&sheaf, "network.yaml", "store", &[]).json());
    assert_eq!(result["model"]["sha256"], three["model"]["sha256"]);
    let metrics = &result["metrics"]["test"];
    assert!(metrics["accuracy"].as_f64().unwrap() >= 0.97, "{metrics}");
}

/// Checks the predicted digits and their probabilities, with and without worker processes.
fn check_digit_predictions(sheaf: &SheafRunner) {
    let predict = |to: &str, more: &[&str]| {
        let mut arguments = vec!["predict", "digits@1", "--table", "images=data/digits.parquet", "--to", to, "--store", "store"];
        arguments.extend(["--quiet", "-o", "json"].iter().chain(more));
        assert_eq!(sheaf.run(&arguments).succeeded().json()["rows"]["scored"], 1797);
        std::fs::read(sheaf.folder().join(to).join("part-00000.parquet")).unwrap()
    };
    let local = predict("local", &[]);
    assert!(
        local == predict("cluster", &["--workers", "3", "--threads", "1"]),
        "the workers' output differs from the local output"
    );
    let file = File::open(sheaf.folder().join("local/part-00000.parquet")).unwrap();
    let mut rows = 0;
    for batch in ParquetRecordBatchReaderBuilder::try_new(file).unwrap().build().unwrap() {
        let batch = batch.unwrap();
        let digits = batch.column_by_name("prediction").unwrap().as_primitive::<Int32Type>();
        let probability =
            |digit: usize| batch.column_by_name(&format!("probability_{digit}")).unwrap().as_primitive::<Float64Type>().values();
        let columns: Vec<&[f64]> = (0..10).map(|digit| &probability(digit)[..]).collect();
        for (row, digit) in digits.values().iter().enumerate() {
            let probabilities: Vec<f64> = columns.iter().map(|c| c[row]).collect();
            let greatest = probabilities.iter().position(|p| probabilities.iter().all(|other| p >= other)).unwrap();
            assert_eq!(greatest, *digit as usize, "{probabilities:?}");
            assert!((probabilities.iter().sum::<f64>() - 1.0).abs() < 1e-12, "{probabilities:?}");
        }
        assert_eq!(batch.num_columns(), 12);
        rows += batch.num_rows();
    }
    assert_eq!(rows, 1797);
}

#[test]
fn an_embedded_cluster_ignores_the_certificate_for_a_remote_cluster() {
    let sheaf = SheafRunner::new(crate::program());
    let mut command = sheaf.command(&["demo", "card-fraud", "--rows", "6000", "--workers", "1", "-o", "json", "--quiet"]);
    command.envs([("SHEAF_TLS_CA", "ca.pem"), ("SHEAF_TLS_CERT", "client.pem"), ("SHEAF_TLS_KEY", "client.key")]);
    assert_eq!(sheaf_tests::process::run_to_completion(command).succeeded().json()["model"]["version"], 1);
}
