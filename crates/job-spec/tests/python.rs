//! Parsing, pinning and inheritance of the Python parts of a job.
#![expect(clippy::unwrap_used, reason = "tests")]

use serde_json::json;
use sheaf_job_spec::Job;
use sheaf_job_spec::file::{self, JobOverrides, JobSource};
use sheaf_job_spec::python::{PinnedModel, PythonPins};
use sheaf_learn::search::SearchCandidate;
use sheaf_model_spec::user_code::{FileBundle, PythonEnvironment};

const ROWS: &str = "tables: {rows: rows.csv}";
const SEARCH: &str = "split: {by: random, validation: 0.2}
features: [{embed_text: {columns: text, model: owner/name}}]
train: {algorithm: linear_regression, target: y}";

fn parse(sections: &[&str]) -> Result<Job, String> {
    let source = JobSource { name: "job.yaml".into(), text: format!("version: 1\nname: j\n{}\n", sections.join("\n")) };
    file::read(&source, &JobOverrides::default()).map(|file| file.job).map_err(|errors| file::render(&source, &errors, false))
}

fn create_pins(code: &str) -> PythonPins {
    let environment = PythonEnvironment { code: Some(FileBundle { parts: vec![code.into()] }), ..PythonEnvironment::default() };
    PythonPins { environment, models: Vec::new() }
}

#[test]
fn jobs_without_python_serialize_no_new_keys() {
    let job = parse(&[ROWS]).unwrap();
    let text = json!(job).to_string();
    assert!(!job.uses_python() && !text.contains("python") && !text.contains("functions"), "{text}");
}

#[test]
fn invalid_sections_name_the_problem() {
    for (sections, message) in [
        (&[ROWS, "python: {code: 's3://bucket/src'}"][..], "cannot be a URL"),
        (&[ROWS, "python: {timeout: soon}"][..], "must be a duration"),
        (&[ROWS, "python: {pip: [numpy]}"][..], "uv lock"),
        (&[ROWS, "functions: {f: {call: clean.phone, returns: utf8}}"][..], "MODULE:NAME"),
        (&[ROWS, "functions: {f: {call: 'a:b'}}"][..], "`functions.f.returns` is missing"),
        (&[ROWS, "functions: {F: {call: 'a:b', returns: utf8}}"][..], "not a valid function name"),
        (&["tables: {t: {python: 'a:b', returns: {x: int64}}}"][..], "`tables.t.from` is missing"),
        (&["tables: {r: r.csv, t: {python: 'a:b', from: r, order: x, returns: {x: int64}}}"][..], "`order` requires `by`"),
        (&[ROWS, SEARCH, "tune: {space: {features.embed_text.model: [a/b, c/d]}}"][..], "cannot be searched"),
        (&[ROWS, SEARCH, "publish: {export: onnx}"][..], "cannot be exported to ONNX"),
    ] {
        let error = parse(sections).unwrap_err();
        assert!(error.contains(message), "{error}");
    }
}

#[test]
fn tuning_candidates_stay_pinned() {
    let mut job = parse(&[ROWS, SEARCH, "tune: {space: {features.embed_text.max_tokens: [8, 16]}}"]).unwrap();
    let (path, source) = job.pretrained_sources().remove(0);
    assert_eq!((path.as_str(), source.location()), ("features[0].embed_text.model", "owner/name"));
    let model = PinnedModel { source, files: FileBundle { parts: vec!["weights".into()] }, settings: Some(json!("resolved")) };
    job.pin_python(&PythonPins { models: vec![model], ..create_pins("code") });
    let settings = [("features.embed_text.max_tokens".to_owned(), json!(16))].into();
    let trial = job.with_candidate(&SearchCandidate { learner: 0, settings }).unwrap();
    assert_eq!(trial.python_documents(), ["code", "weights"]);
    assert_eq!(trial.features[0].args["settings"], "resolved");
    assert_eq!(trial.features[0].args["max_tokens"], 16);
}

#[test]
fn inherited_functions_keep_the_code_of_the_model() {
    let mut training =
        parse(&[ROWS, "python: {code: src, timeout: 2m}", "functions: {f: {call: 'a:f', returns: bool}}"]).unwrap();
    training.pin_python(&create_pins("old"));
    for (section, pins, expected) in [("", PythonPins::default(), "old"), ("python: {code: new}", create_pins("new"), "new")] {
        let mut job = parse(&["model: m@1", section, "functions: {g: {call: 'a:g', returns: bool}}"]).unwrap();
        job.pin_python(&pins);
        job.inherit_python(&training);
        assert_eq!(job.functions["f"], training.functions["f"]);
        assert_eq!(job.functions["g"].environment, create_pins(expected).environment);
        assert_eq!(job.python_timeout_seconds(), Some(120));
    }
}
