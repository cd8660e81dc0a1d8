//! Text features and wide data in complete jobs. Word counts, TF-IDF, feature hashing and word vectors must give the
//! same model on any cluster, and that model must be accurate.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::fmt::Write as _;

use serde_json::{Value, json};
use sheaf_tests::{ClusterShape, SheafRunner};

const JOB: &str = "version: 1
name: reviews
tables: {reviews: reviews.csv}
columns: {key: id, target: good}
split: {by: random, test: 0.25}
features: [STEP]
train: {algorithm: logistic_regression}
evaluate: {metrics: [auc, log_loss]}
";

/// Writes reviews that alternate between good and bad. Most words are neutral, and some reviews use the words of the
/// wrong class.
fn write_reviews(sheaf: &SheafRunner) {
    let (good, bad) = (["tasty", "crisp", "friendly", "again"], ["cold", "stale", "rude", "never"]);
    let neutral = ["The soup", "our table", "a waiter", "the bread", "dinner"];
    let mut rows = String::from("id,text,good\n");
    for i in 0..1_600_usize {
        let is_good = i % 2 == 0;
        let words = if is_good != (i % 17 == 0) { good } else { bad };
        let (a, b) = (neutral[i * 7 % 5], neutral[i * 3 % 5]);
        writeln!(rows, "{i},\"{a} was {}, and {b} was {}. Visit {}!\",{is_good}", words[i / 2 % 4], words[i / 3 % 4], i % 91)
            .unwrap();
    }
    sheaf.write("reviews.csv", &rows);
}

fn run(sheaf: &SheafRunner, step: &str, shape: &ClusterShape) -> Value {
    sheaf.write("job.yaml", &JOB.replace("STEP", step));
    shape.run_job(sheaf, "job.yaml", "store", &[]).succeeded().json()
}

#[test]
fn text_features_classify_reviews_on_any_cluster() {
    let sheaf = SheafRunner::new(crate::program());
    write_reviews(&sheaf);
    let steps = [
        "{tf_idf: {columns: text, stop_words: english, ngrams: [1, 2], min_texts: 2}}",
        "{count_words: {columns: text, binary: true, max_terms: 50}}",
        "{hash_words: {columns: text, size: 4096}}",
    ];
    let shapes = ClusterShape::contrasting_pair();
    for step in steps {
        let results = shapes.each_ref().map(|shape| run(&sheaf, step, shape));
        assert_eq!(results[0]["model"]["sha256"], results[1]["model"]["sha256"], "{step}");
        let auc = results[0]["metrics"]["test"]["auc"].as_f64().unwrap();
        assert!((0.85..0.99).contains(&auc), "{step}: {auc}");
    }
    let shown = sheaf.run(&["data", "head", "job.yaml", "--after", "features", "-n", "1", "-o", "json"]).succeeded();
    assert!(shown.stdout.contains("\"slot\""), "{}", shown.stdout);
    sheaf.write("job.yaml", &JOB.replace("STEP", steps[0]));
    let shown = sheaf.run(&["data", "head", "job.yaml", "--after", "features", "-n", "1", "-o", "json"]).succeeded();
    assert!(shown.stdout.contains("\"word\":\"soup\""), "{}", shown.stdout);
}

#[test]
#[ignore = "full tier"]
fn a_million_hash_buckets_stay_out_of_the_record() {
    let sheaf = SheafRunner::new(crate::program());
    sheaf.run(&["data", "generate", "click-logs", "--rows", "4000", "--out", "clicks", "--quiet"]).succeeded();
    let job = "version: 1
name: clicks
tables: {clicks: clicks/}
columns: {key: impression_id, target: clicked}
split: {by: random, test: 0.2}
shard_rows: 500
features: [{impute: {columns: i*, strategy: median}}, {hash: {columns: c*, size: 1048576}}]
train: {algorithm: logistic_regression}
";
    sheaf.write("job.yaml", job);
    let shapes = ClusterShape::contrasting_pair();
    let results = shapes.each_ref().map(|shape| shape.run_job(&sheaf, "job.yaml", "store", &[]).succeeded().json());
    assert_eq!(results[0]["model"]["sha256"], results[1]["model"]["sha256"]);
    assert_eq!(results[0]["training"]["converged"], json!(true));
    let job = results[0]["job"].as_str().unwrap();
    let record = std::fs::metadata(sheaf.folder().join("store/jobs").join(job).join("model.json")).unwrap();
    assert!(record.len() < 2 << 20, "the record has {} bytes", record.len());
}

#[test]
fn stop_words_are_those_of_the_language() {
    let sheaf = SheafRunner::new(crate::program());
    sheaf.write("t.csv", "id,text\n1,Die Suppe für uns und the Brot\n");
    let steps = "[{count_words: {columns: text, stop_words: german}}]";
    sheaf.write("job.yaml", &format!("version: 1\nname: words\ntables: {{t: t.csv}}\nfeatures: {steps}\n"));
    let row = sheaf.run(&["data", "head", "job.yaml", "--after", "features", "-o", "json"]).succeeded().json();
    let words: Vec<&str> = row["text"].as_array().unwrap().iter().filter_map(|word| word["word"].as_str()).collect();
    assert_eq!(words, ["brot", "suppe", "the"]);
}

#[test]
fn word_vectors_are_the_same_on_any_cluster_and_score_new_texts() {
    let sheaf = SheafRunner::new(crate::program());
    write_reviews(&sheaf);
    sheaf.write(
        "new.csv",
        "id,text\n0,\"The soup was tasty, and the soup was crisp. Visit us!\"\n1,\"The soup was cold, and the soup was \
         stale. Visit us!\"\n",
    );
    let job = JOB.replace("STEP", "{word2vec: {columns: text, vector_size: 24, min_count: 40, sample: 0, epochs: 1}}");
    sheaf.write(
        "job.yaml",
        &format!("{job}shard_rows: 300\npredict: {{tables: {{reviews: new.csv}}, to: out/}}\n")
            .replace("logistic_regression", "logistic_regression, l2: 0.001"),
    );
    let results = ClusterShape::contrasting_pair()
        .map(|shape| shape.run_job(&sheaf, "job.yaml", &format!("store{}", shape.workers), &[]).json());
    assert_eq!(results[0]["model"]["sha256"], results[1]["model"]["sha256"]);
    assert!(results[0]["metrics"]["test"]["auc"].as_f64().unwrap() > 0.85, "{}", results[0]["metrics"]);
    let good = "SELECT id FROM t WHERE probability > 0.5";
    assert_eq!(
        sheaf.run(&["sql", good, "--table", "t=out", "--workers", "1", "-o", "json"]).succeeded().json(),
        json!({"id": 0})
    );
}
