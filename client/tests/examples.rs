//! Tests of the example jobs: every job file parses without errors, and bundled data files exist.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::path::{Path, PathBuf};

use sheaf_job_spec::Job;
use sheaf_job_spec::file::{JobOverrides, JobSource, read, render};

fn folder(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples").join(name)
}

fn job(name: &str) -> Job {
    read_job(name, "job.yaml")
}

fn read_job(name: &str, file: &str) -> Job {
    let base = folder(name);
    let text = std::fs::read_to_string(base.join(file)).unwrap();
    let source = JobSource { name: format!("{name}/{file}"), text };
    match read(&source, &JobOverrides { base_dir: base, ..JobOverrides::default() }) {
        Ok(file) => file.job,
        Err(errors) => panic!("{}", render(&source, &errors, false)),
    }
}

#[test]
fn every_example_is_a_valid_job() {
    let mut names: Vec<String> =
        std::fs::read_dir(folder("")).unwrap().map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
    names.retain(|name| name != "notebooks");
    names.sort();
    assert_eq!(
        names,
        [
            "breast-cancer",
            "card-fraud",
            "churn",
            "click-logs",
            "daily-scoring",
            "demand",
            "diabetes",
            "diabetes-risk",
            "digits",
            "fine-tuning",
            "images",
            "insurance-claims",
            "machine-wear",
            "movie-ratings",
            "reviews",
            "search-ranking",
            "vehicle-sensors"
        ]
    );
    for name in names {
        let job = job(&name);
        assert_eq!(job.name, name);
        assert!(
            job.split.is_some() && !job.checks.is_empty() && !job.evaluate.metric_thresholds.is_empty() && job.publish.is_some()
        );
        assert!(folder(&name).join("README.md").exists());
    }
}

#[test]
fn card_fraud_has_a_job_for_trees() {
    let (trees, linear) = (read_job("card-fraud", "trees.yaml"), job("card-fraud"));
    assert_eq!(trees.train.unwrap().algorithm, "gradient_boosting");
    assert_eq!((trees.tables, trees.prepare, trees.split), (linear.tables, linear.prepare, linear.split));
}

#[test]
fn bundled_data_files_exist() {
    for name in ["breast-cancer", "diabetes", "digits", "insurance-claims"] {
        let path = job(name).tables[0].path.clone();
        assert!(Path::new(&path).is_file(), "{path}");
    }
}

#[test]
fn breast_cancer_file_matches_its_readme() {
    let text = std::fs::read_to_string(folder("breast-cancer").join("data/breast_cancer.csv")).unwrap();
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(lines.len(), 570);
    assert!(lines.iter().all(|line| line.split(',').count() == 32));
    assert_eq!(lines.iter().filter(|line| line.contains(",malignant,")).count(), 212);
}
