//! Job file key aliases: the standard and deprecated names of a key give the same job and the same error locations.

#![expect(clippy::unwrap_used, reason = "tests")]

use serde_json::json;
use sheaf_errors::JobError;
use sheaf_job_spec::file::{JobDiagnostic, JobFile, JobOverrides, JobSource, read, schema};

const STANDARD_JOB: &str = "version: 1
name: churn
tables:
  months: {path: months.csv, time: as_of, csv: {decimal: ',', decimal_point_columns: [lat]}}
  sessions: {path: sessions.csv, time: at}
point_in_time:
  rows: months
  by: customer
  sessions: {count: true}
columns: {target: y}
split: {by: random, test: 0.2}
train: {algorithm: linear_regression}
evaluate:
  metrics: rmse
  splits:
    - train
    - test
";

/// The standard and the deprecated name of each key.
const NAMES: [(&str, &str); 3] = [("point_in_time", "history"), ("splits", "segments"), ("decimal_point_columns", "points")];

/// Replaces the standard names in a job file, key path or message with the deprecated ones.
fn deprecated(text: &str) -> String {
    NAMES.iter().fold(text.to_owned(), |text, (standard, deprecated)| text.replace(standard, deprecated))
}

/// Returns the text with the standard names and with the deprecated names.
fn spellings(text: &str) -> [String; 2] {
    [text.to_owned(), deprecated(text)]
}

fn parse(text: &str, set: &[(&str, &str)]) -> Result<JobFile, Vec<JobDiagnostic>> {
    let set = set.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    read(&JobSource { name: "job.yaml".into(), text: text.into() }, &JobOverrides { set, ..JobOverrides::default() })
}

/// Returns the only error of a job file.
fn only_error(text: &str) -> JobDiagnostic {
    let mut errors = parse(text, &[]).map(|file| file.job).unwrap_err();
    assert_eq!(errors.len(), 1, "{errors:?}");
    errors.remove(0)
}

#[test]
fn both_names_give_the_same_stored_job() {
    let [standard, old] = spellings(STANDARD_JOB).map(|text| parse(&text, &[]).unwrap());
    assert_eq!(standard.job, old.job);
    assert_eq!(standard.notes.len(), old.notes.len(), "a deprecated name prints no note");
    // The stored job has the released names only.
    let stored = json!(standard.job);
    assert_eq!(stored["evaluate"]["segments"], json!(["train", "test"]));
    assert_eq!(stored["tables"][0]["csv"]["points"], json!(["lat"]));
    assert_eq!(stored["tables"][2]["name"], "history");
    assert!(!stored.to_string().contains("point_in_time"), "{stored}");
}

#[test]
fn an_override_with_either_name_replaces_the_value_in_the_file() {
    let original = parse(STANDARD_JOB, &[]).unwrap().job;
    for (path, value) in [
        ("evaluate.splits", "test"),
        ("evaluate.splits[0]", "validation"),
        ("point_in_time.by", "client"),
        ("point_in_time", "{rows: months, by: customer, sessions: {since: true}}"),
        ("tables.months.csv.decimal_point_columns", "lon"),
    ] {
        let expected = parse(STANDARD_JOB, &[(path, value)]).unwrap().job;
        assert_ne!(expected, original, "{path}");
        for text in spellings(STANDARD_JOB) {
            for path in spellings(path) {
                assert_eq!(parse(&text, &[(path.as_str(), value)]).unwrap().job, expected, "--set {path} in\n{text}");
            }
        }
    }
}

#[test]
fn tables_with_the_names_of_keys_stay_distinct() {
    let text = "version: 1\nname: small\ntables:\n  history: a.csv\nwrite: {prepared: out/}\n";
    let file = parse(text, &[("tables.point_in_time", "b.csv")]).unwrap();
    let names: Vec<&str> = file.job.tables.iter().map(|table| table.name.as_str()).collect();
    assert_eq!(names, ["history", "point_in_time"]);
    assert_eq!(file.spans.get("tables.history").unwrap().line, 4);
}

#[test]
fn giving_both_names_is_an_error_at_the_deprecated_one() {
    for ((standard, old), (before, added, line)) in NAMES.into_iter().zip([
        ("point_in_time:", "history: {rows: months}\n", 6),
        ("  splits:", "  segments: test\n", 15),
        ("decimal_point_columns:", "points: lon, ", 4),
    ]) {
        let error = only_error(&STANDARD_JOB.replace(before, &format!("{added}{before}")));
        assert_eq!(error.message, format!("`{old}` is a deprecated name of `{standard}`, and both are set"));
        assert_eq!((error.line, error.width), (line, old.len()), "{error:?}");
        assert_eq!(error.hint, Some(format!("keep only `{standard}`")));
    }
    assert_eq!(only_error(&format!("{STANDARD_JOB}  segments: test\n")).line, 18);
}

#[test]
fn parse_errors_use_the_name_in_the_file() {
    for (valid, invalid, line, message) in [
        ("  by: customer\n", "", 6, "`point_in_time.by` is missing"),
        ("count: true", "count: 3", 9, "`point_in_time.sessions.count` must be true or false"),
        ("count: true", "by: [a, b]", 9, "but `point_in_time.by` has 1"),
        ("- test", "- [test]", 17, "`evaluate.splits[1]` must be a string"),
        ("    - test\n", "  limits: {test.rmse: {max: 1}}\n", 17, "because `splits` excludes `test`"),
        ("[lat]", "{lat: 1}", 4, "`tables.months.csv.decimal_point_columns` must be a string or a list"),
    ] {
        for (text, message) in spellings(&STANDARD_JOB.replace(valid, invalid)).into_iter().zip(spellings(message)) {
            let error = only_error(&text);
            assert!(error.line == line && error.message.contains(&message), "expected {message} on line {line}: {error:?}");
        }
    }
}

#[test]
fn later_errors_are_located_with_either_name() {
    for text in spellings(STANDARD_JOB) {
        let file = parse(&text, &[]).unwrap();
        for (path, line) in [("point_in_time.by", 8), ("tables.history", 6), ("evaluate.splits", 15), ("evaluate.splits[1]", 17)]
        {
            for path in spellings(path) {
                assert_eq!(file.diagnose(&JobError::at(path.as_str(), "invalid")).line, line, "{path} in\n{text}");
            }
        }
    }
}

#[test]
fn the_schema_accepts_either_name_but_not_both() {
    /// Returns the first object in a schema that has a rule about this key.
    fn find_parent<'s>(schema: &'s serde_json::Value, key: &str) -> Option<&'s serde_json::Value> {
        if schema["dependentSchemas"].get(key).is_some() {
            return Some(schema);
        }
        let mut children =
            schema.as_object().into_iter().flat_map(|map| map.values()).chain(schema.as_array().into_iter().flatten());
        children.find_map(|child| find_parent(child, key))
    }
    let schema = schema();
    for (standard, old) in NAMES {
        let parent = find_parent(&schema, old).unwrap_or_else(|| panic!("the schema lacks `{old}`"));
        assert_eq!(parent["properties"][old]["deprecated"], true, "{old}");
        assert!(parent["properties"][standard].is_object() && parent["properties"][standard].get("deprecated").is_none());
        assert_eq!(parent["dependentSchemas"][old], json!({"not": {"required": [standard]}}));
    }
}
