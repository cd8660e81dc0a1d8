//! Data quality checks: counting violations, collecting example rows, and validating the check definitions.

use serde_json::{Value, json};
use sheaf_data_features::checks;
use sheaf_job_spec::Job;
use sheaf_learn_statistics::examples::ExamplesOutput;
use sheaf_learn_statistics::vocabulary::VocabularyValue;

use super::{ROWS, batch};
use crate::fitting::{job, run_request, shards};

/// Returns the validation errors of a job's checks, which must all apply to the prepared rows.
pub fn check_errors(job: &Job) -> Vec<String> {
    let errors = checks::PlannedChecks::new(job, &checks::group_checks(job)[0], &batch().schema()).err().unwrap_or_default();
    errors.iter().map(|error| error.to_string()).collect()
}

#[test]
fn checks_count_violations() {
    let parts = json!({"checks": [
        {"name": "filled", "rule": {"not_null": {"columns": ["amount", "age"]}}},
        {"name": "young", "severity": "warn", "where": "member", "rule": {"range": {"columns": ["age"], "min": 0.0, "max": 40.0}}},
        {"name": "ids", "rule": {"unique": {"columns": ["id"]}}},
        {"name": "merchants", "where": "age < $n", "rule": {"unique": {"columns": ["merchant", "age"]}}},
        {"name": "size", "rule": {"row_count": {"min": 1000, "max": null}}},
        {"name": "mostly", "rule": {"null_fraction": {"columns": ["amount", "id"], "max": 0.1}}},
        {"name": "rarely", "rule": {"null_fraction": {"columns": ["amount"], "max": 0.15}}},
        {"name": "ages", "rule": {"in_set": {"columns": ["age"], "values": [0, 1, 2, 3]}}},
        {"name": "condition", "rule": {"sql": {"text": "age < $n OR member"}}},
    ], "params": {"n": {"int": 10}}});
    let job = job(parts);
    let batch = batch();
    let groups = checks::group_checks(&job);
    assert_eq!(groups.len(), 1);
    let planned = checks::PlannedChecks::new(&job, &groups[0], &batch.schema()).unwrap();
    let requests = planned.requests();
    assert_eq!(
        requests.iter().map(|r| r.label.as_str()).collect::<Vec<_>>(),
        ["check rows", "check unique id", "check unique merchant, age"]
    );
    let prepared = shards(&batch, 64);
    let results: Vec<Value> = requests.iter().map(|r| run_request(r, &prepared).unwrap()).collect();
    let evaluated = planned.evaluate(&results).unwrap();
    let found: Vec<(&str, bool, u64, u64, &str)> = evaluated
        .iter()
        .map(|j| (j.outcome.name.as_str(), j.outcome.passed, j.outcome.violations, j.outcome.rows, j.outcome.message.as_str()))
        .collect();
    let count = |broken: &dyn Fn(usize) -> bool| (0..ROWS).filter(|i| broken(*i)).count() as u64;
    let old = count(&|i| i % 3 == 0 && i % 50 > 40);
    let grown = count(&|i| i % 50 > 3);
    let neither = count(&|i| i % 50 >= 10 && i % 3 != 0);
    assert_eq!(
        found,
        [
            ("filled", false, 58, 400, "`amount` has 58 nulls in 400 rows"),
            ("young", false, old, 134, format!("`age` is not between 0 and 40 in {old} of 134 rows").as_str()),
            ("ids", true, 0, 400, "passed on 400 rows"),
            ("merchants", false, 70, 80, "duplicate values of `merchant`, `age` in 70 of 80 rows"),
            ("size", false, 1, 400, "400 rows, which is not at least 1000"),
            ("mostly", false, 58, 400, "`amount` is null in 14.500 % of 400 rows, more than 10 %"),
            ("rarely", true, 0, 400, "passed on 400 rows"),
            ("ages", false, grown, 400, format!("`age` is not one of 0, 1, 2, 3 in {grown} of 400 rows").as_str()),
            ("condition", false, neither, 400, format!("`age < $n OR member` is false in {neither} of 400 rows").as_str()),
        ]
    );
    // The examples are the first violating rows, with the checked columns first.
    let look = |at: usize| -> ExamplesOutput {
        serde_json::from_value(run_request(&planned.examples_request(&evaluated[at]).unwrap(), &prepared).unwrap()).unwrap()
    };
    assert!(planned.examples_request(&evaluated[2]).is_none() && planned.examples_request(&evaluated[4]).is_none());
    let text = |value: &Option<VocabularyValue>| value.as_ref().map(|value| String::from_utf8(value.0.clone()).unwrap());
    let old = look(1);
    assert_eq!((old.columns[0].as_str(), old.rows.len()), ("age", 10));
    let ages: Vec<Option<String>> = old.rows.iter().map(|row| text(&row[0])).collect();
    let expected = (0..ROWS).filter(|i| i % 3 == 0 && i % 50 > 40).take(10).map(|i| Some((i % 50).to_string()));
    assert_eq!(ages, expected.collect::<Vec<_>>());
    let repeated = look(3);
    assert_eq!((&repeated.columns[..2], repeated.rows.len()), (&["merchant".to_owned(), "age".to_owned()][..], 10));
}

#[test]
fn checks_are_validated() {
    let parts = json!({"checks": [
        {"name": "a", "rule": {"not_null": {"columns": ["agee"]}}},
        {"name": "b", "rule": {"range": {"columns": ["city"], "min": 1.0, "max": 0.0}}},
        {"name": "c", "where": "age", "rule": {"row_count": {"min": 1, "max": 2}}},
        {"name": "d", "rule": {"regex": {"columns": ["city"], "pattern": "(a"}}},
        {"name": "e", "rule": {"in_set": {"columns": ["age"], "values": ["young"]}}},
        {"name": "f", "rule": {"sql": {"text": "age + 1"}}},
        {"name": "g", "rule": {"banana": {}}},
    ]});
    assert_eq!(
        check_errors(&job(parts)),
        [
            "checks[0].not_null: column `agee` not found\n  hint: did you mean `age`?",
            "checks[1].range: `min` is greater than `max`\n  hint: swap the two values",
            "checks[1].range: column `city` is utf8, but this check requires numeric columns\n  hint: cast it in \
             `prepare`, or remove it from the check",
            "checks[2].where: `age` has type int64, but a boolean condition is required\n  hint: write a comparison, for \
             example amount > 0",
            "checks[3].regex: `(a` is not a valid regular expression: unclosed group\n  hint: escape special characters \
             with a backslash to match them literally",
            "checks[4].in_set: column `age` is int64, but some of the accepted values have a different type\n  hint: use \
             values of the column's type",
            "checks[5].sql: `age + 1` has type int64, but a boolean condition is required\n  hint: write a comparison, \
             for example amount > 0",
            "checks[6].banana: `banana` is not a kind of check",
        ]
    );
}
