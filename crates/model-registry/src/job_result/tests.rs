//! Round trips of captured job results, and the check of the published JSON Schema.

#![expect(clippy::unwrap_used, reason = "tests")]

use serde_json::{Value, json};

use super::schema::generate_schema;
use super::*;

/// Results that Sheaf wrote, one per line, with long lists and maps shortened. They include those of past releases.
const CAPTURED_RESULTS: &str = include_str!("../../tests/job_results.jsonl");

#[test]
fn captured_results_are_written_back_unchanged() {
    let mut keys = std::collections::BTreeSet::new();
    for (line, text) in (1..).zip(CAPTURED_RESULTS.lines()) {
        let expected: Value = serde_json::from_str(text).unwrap();
        let result: JobResult = serde_json::from_str(text).unwrap_or_else(|error| panic!("line {line}: {error}"));
        assert_eq!(json!(result), expected, "line {line}");
        keys.extend(expected.as_object().unwrap().keys().cloned());
    }
    let schema = generate_schema();
    let declared = schema["$defs"]["JobResult"]["properties"].as_object().unwrap().keys();
    let uncovered: Vec<&String> = declared.filter(|key| !keys.contains(*key)).collect();
    // Only the client writes `timings`, as an alias of `work`.
    assert_eq!(uncovered, ["error", "timings"], "add a captured result for each new section");
}

#[test]
fn null_and_absent_keys_stay_distinct() {
    for value in [json!({}), json!({"job": null, "model": null, "training": null, "undefined": null})] {
        let result: JobResult = serde_json::from_value(value.clone()).unwrap();
        assert_eq!(json!(result), value);
    }
}

#[test]
fn numbers_that_are_not_finite_are_written_as_null_and_read_back() {
    let training = TrainingSummary { loss: vec![Some(0.5), Some(f64::NAN), Some(f64::INFINITY)], ..TrainingSummary::default() };
    let text = serde_json::to_string(&JobResult { training: NullableField::Present(training), ..JobResult::default() }).unwrap();
    let result: JobResult = serde_json::from_str(&text).unwrap();
    assert_eq!(result.training.get().unwrap().loss, [Some(0.5), None, None]);
}

#[test]
fn malformed_sections_are_errors() {
    for value in [
        json!({"state": 7}),
        json!({"metrics": [1]}),
        json!({"limits": [{"value": 0.5}]}),
        json!({"classes": {"test": 3}}),
        json!({"work": [{"phase": "train", "read_s": "slow"}]}),
    ] {
        assert!(serde_json::from_value::<JobResult>(value.clone()).is_err(), "{value}");
    }
}

#[test]
fn the_published_schema_matches_the_structs() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/job-result.schema.json");
    let generated = serde_json::to_string_pretty(&generate_schema()).unwrap() + "\n";
    if std::env::var_os("SHEAF_BLESS").is_some() {
        std::fs::write(path, &generated).unwrap();
    }
    assert!(
        std::fs::read_to_string(path).unwrap() == generated,
        "docs/reference/job-result.schema.json is out of date; run `SHEAF_BLESS=1 cargo test -p sheaf-model-registry job_result`"
    );
}
