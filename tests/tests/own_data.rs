//! Onboarding with a user's own files: the jobs that `sheaf init` generates run without changes.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::fmt::Write as _;

use arrow::datatypes::{DataType, TimeUnit};
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use sheaf_tests::SheafRunner;

#[test]
fn generated_job_for_several_tables_runs_unchanged() {
    let sheaf = SheafRunner::new(crate::program());
    let mut orders = String::new();
    let mut customers = String::from("[");
    for n in 0..900 {
        let at = format!("2026-0{}-11T{:02}:00:00Z", 1 + n % 9, n % 24);
        let back = if n % 40 < 12 { "yes" } else { "no" };
        let _ = writeln!(
            orders,
            r#"{{"order_id": {n}, "customer_id": "c{}", "at": "{at}", "cart": {{"items": {}}}, "returned": "{back}"}}"#,
            n % 40,
            n % 5
        );
    }
    for n in 0..40 {
        let _ = write!(customers, r#"{}{{"customer_id": "c{n}", "visits": {}}}"#, if n > 0 { "," } else { "" }, 100 - n);
    }
    sheaf.write("my orders.jsonl", &orders);
    sheaf.write("customers.json", &(customers + "]"));
    sheaf.run(&["init", "customers.json", "my orders.jsonl", "--target", "returned"]).succeeded();
    let text = std::fs::read_to_string(sheaf.folder().join("job.yaml")).unwrap();
    for line in [
        "  key: order_id",
        "  time: at",
        "  positive: \"yes\"",
        "\"customers\".\"visits\"",
        "columns: at, parts:",
        "task: binary",
    ] {
        assert!(text.contains(line), "{line}\n{text}");
    }
    let result = sheaf.run_job("job.yaml", "store", &[]).json();
    assert_eq!(result["rows"]["prepared"], 900, "{result:#}");
    assert!(result["metrics"]["test"]["auc"].as_f64().unwrap() > 0.9, "{result:#}");
    let again = sheaf.run(&["init", "customers.json"]);
    assert!(again.stderr.contains("job.yaml already exists"), "{again:?}");
    let unknown = sheaf.run(&["init", "customers.json", "--target", "visit", "--to", "-"]);
    assert!(unknown.stderr.contains("has no column `visit`; available columns: customer_id, visits"), "{unknown:?}");
}

#[test]
#[ignore = "full tier"]
fn generated_jobs_for_ten_kinds_of_tables_run_unchanged() {
    /// The file name, its header, a function that generates a row, and a fragment expected in the output of `sheaf
    /// init`.
    type Case = (&'static str, &'static str, fn(usize) -> String, &'static str);
    let cases: [Case; 10] = [
        ("two.csv", "x,label", |n| format!("{},{}", n % 7, n % 2), "task: binary"),
        ("words.tsv", "x\tchurn", |n| format!("{}\t{}", n % 7, ["no", "yes"][n % 2]), "positive: \"yes\""),
        ("three.csv", "x|class", |n| format!("{}|k{}", n % 7, n % 3), "task: multiclass"),
        ("commas.csv", "x;Unit Cost", |n| format!("{};{n},5", n % 7), "target: \"Unit Cost\"  # a guess"),
        ("gaps.csv", "x,price", |n| format!("{},{}", n % 7, ["NA", "1.5", "2.5", "4"][n % 4]), "IS NOT NULL"),
        ("keyed.csv", "id,x,price", |n| format!("{n},{},{n}.5", n % 7), "key: id  # a guess"),
        ("visits.csv", "x,patient,price", |n| format!("{},p{},{n}.5", n % 7, n % 40), "group: patient  # a guess"),
        ("notes.csv", "x,note,price", |n| format!("{},said {n},{n}.5", n % 7), "- note  # names or short texts"),
        ("dated.csv", "x,sold,price", |n| format!("{},2026-03-{},{n}.5", n % 7, 10 + n % 20), "time: sold  # a guess"),
        ("parted/shop=a/1.csv", "x,price", |n| format!("{},{n}.5", n % 7), "120 rows, 3 columns"),
    ];
    for (file, header, row, expected) in cases {
        let sheaf = SheafRunner::new(crate::program());
        sheaf.write(file, &format!("{header}\n{}\n", (0..120).map(row).collect::<Vec<_>>().join("\n")));
        let proposed = sheaf.run(&["init", file.split('/').next().unwrap()]).succeeded().stdout;
        assert!(proposed.contains(expected), "{expected}\n{proposed}");
        sheaf.run_job("job.yaml", "store", &["--workers", "1", "--set", "train.trees=2"]);
    }
}

/// The file is a typical German spreadsheet export: a title line, windows-1252, semicolons and decimal commas.
#[test]
fn error_hints_suggest_the_options_for_an_unusual_csv_file() {
    let sheaf = SheafRunner::new(crate::program());
    let rows: String = (0..120).map(|n| format!("Graz;{};{n},5\r\n", n % 7)).collect();
    let bytes = [b"Sales of 2026\r\n\r\nOrt;Gr\xf6\xdfe;price\r\n", rows.as_bytes()].concat();
    std::fs::write(sheaf.folder().join("sales.csv"), bytes).unwrap();
    let mut init = vec!["init", "sales.csv", "--target", "price"];
    for hint in [["--skip", "2"], ["--encoding", "windows-1252"]] {
        let error = sheaf.run(&init).stderr;
        assert!(error.contains(&hint.join(" ")), "{error}");
        init.extend(hint);
    }
    let proposed = sheaf.run(&init).succeeded().stdout;
    assert!(proposed.contains("120 rows, 3 columns") && proposed.contains("skip: 2"), "{proposed}");
    let result = sheaf.run_job("job.yaml", "store", &["--workers", "1", "--set", "train.trees=2"]).json();
    assert_eq!(result["rows"]["prepared"], 120);
}

#[test]
fn times_from_year_1_to_9999_are_written_as_microseconds() {
    let sheaf = SheafRunner::new(crate::program());
    sheaf.write("t.csv", "id,seen\n1,0001-01-05T10:00:00.123456Z\n2,9999-12-31T00:00:00Z\n");
    sheaf.write("job.yaml", "version: 1\nname: times\ntables: {t: t.csv}\nwrite: {prepared: out/}\n");
    sheaf.run_job("job.yaml", "store", &["--workers", "1"]);
    sheaf.run(&["sql", "SELECT seen FROM t", "--table", "t=t.csv", "--workers", "1", "--to", "out/asked.parquet"]).succeeded();
    let files = std::fs::read_dir(sheaf.folder().join("out")).unwrap().map(|entry| entry.unwrap().path());
    let files: Vec<_> = files.filter(|path| path.extension().is_some_and(|ending| ending == "parquet")).collect();
    assert_eq!(files.len(), 2, "{files:?}");
    for path in files {
        let file = ParquetRecordBatchReaderBuilder::try_new(std::fs::File::open(&path).unwrap()).unwrap();
        let kind = file.schema().field_with_name("seen").unwrap().data_type();
        assert!(matches!(kind, DataType::Timestamp(TimeUnit::Microsecond, _)), "{}: {kind}", path.display());
    }
}

#[test]
fn csv_timestamps_are_written_as_microseconds_unless_precision_would_be_lost() {
    for (digits, unit) in [("123456", TimeUnit::Microsecond), ("123456789", TimeUnit::Nanosecond)] {
        let sheaf = SheafRunner::new(crate::program());
        sheaf.write(
            "t.csv",
            &format!("seen,x,y\n1969-01-05T10:00:00.{digits}Z,1,2\n2026-01-01T00:00:00Z,2,5\n2026-01-02T00:00:00Z,3,6\n"),
        );
        let job = "version: 1\nname: times\ntables: {t: t.csv}\ncolumns: {key: seen, target: y}\n\
                   train: {algorithm: linear_regression}\nwrite: {prepared: out/}\npublish: {model: times}\n";
        sheaf.write("job.yaml", job);
        sheaf.run_job("job.yaml", "store", &["--workers", "1"]);
        sheaf.run(&["predict", "times", "--store", "store", "--table", "t=t.csv", "--to", "scored"]).succeeded();
        for folder in ["out", "scored"] {
            let file = std::fs::File::open(sheaf.folder().join(folder).join("part-00000.parquet")).unwrap();
            let rows = ParquetRecordBatchReaderBuilder::try_new(file).unwrap().build().unwrap().next().unwrap().unwrap();
            assert_eq!(rows["seen"].data_type(), &DataType::Timestamp(unit, Some("UTC".into())), "{folder}");
            assert!(format!("{:?}", rows["seen"]).contains(&format!("1969-01-05T10:00:00.{digits}")), "{rows:?}");
        }
    }
}
