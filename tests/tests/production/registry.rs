//! Model registry: promotion, rollback and retention of versions.

use serde_json::json;
use sheaf_tests::{SheafRunner, write_parts};

use super::{job, split_args};

#[test]
fn only_a_better_model_is_promoted_and_what_a_rollback_needs_is_kept() {
    let sheaf = SheafRunner::new(crate::program());
    write_parts(&sheaf.folder().join("data"), 5, 6000);
    sheaf.write("job.yaml", &job("m", "publish: {promote: {metric: log_loss}, export: onnx}"));
    let run_json = |line: &str| sheaf.run(&split_args(&format!("{line} -o json"))).succeeded().json();
    for (trees, version, promoted) in [(3, 1, true), (1, 2, false), (8, 3, true), (8, 3, false), (2, 4, false)] {
        let result = run_json(&format!("run job.yaml --set train.trees={trees}"));
        assert_eq!(
            (&result["model"]["version"], &result["promotion"]["promoted"]),
            (&json!(version), &json!(promoted)),
            "{}",
            result["promotion"]
        );
    }
    assert_eq!(
        run_json("models show m@production")["parents"],
        json!([{"model": "m@1", "how": "replaces", "relation": "replaces", "alias": "production"}])
    );
    assert!(sheaf.run(&split_args("models list")).stdout.contains("test auc 0."));
    for (line, code) in [
        ("rollback m@2", 2),
        ("rollback m@staging", 2),
        ("rollback m@3", 2),
        ("promote m@2 latest", 2),
        ("promote m@9", 3),
        ("rollback m staging", 3),
    ] {
        assert_eq!(sheaf.run(&split_args(&format!("models {line}"))).code, code, "{line}");
    }
    let clean = "store clean --keep-versions 1 --keep-jobs 1ms --min-age 1ms";
    let (planned, done) = (run_json(&format!("{clean} --dry-run")), run_json(clean));
    assert_eq!((&done["versions"], &done), (&json!(["m@2"]), &planned));
    let count = |folder: &str| std::fs::read_dir(sheaf.folder().join(".sheaf").join(folder)).unwrap().count();
    // A model and its profile for each of three versions.
    assert_eq!((count("objects"), count("jobs")), (6, 0));
    assert_eq!(run_json("models promote m@4 production --why asked")["before"], 3);
    assert_eq!(
        [run_json("models rollback m@3 production"), run_json("models rollback m")].map(|output| output["version"].clone()),
        [3, 1]
    );
    assert_eq!(run_json("models history m@4")[0]["why"], "asked");
    assert_eq!(run_json("predict m@production --table rows=data --to out --monitor on")["monitor"]["rows"], 6000);
    // The metrics of both of the following models are better than those of version 1, but neither is promoted.
    let text = |line| run_json(line)["promotion"]["text"].as_str().unwrap().to_owned();
    assert!(text("run job.yaml --set train.trees=8").contains("rolled it back at"));
    sheaf.write("job.yaml", &job("m", "prepare: SELECT * REPLACE (-amount AS amount) FROM rows\npublish: {promote: production}"));
    assert!(text("run job.yaml").contains("the SQL that computes `amount`"));
    assert_eq!(run_json("models show m@production")["version"], 1);
}
