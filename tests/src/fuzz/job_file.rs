//! Fuzz target: job files, from YAML to a job or to rendered error messages.

use sheaf_job_spec::file::{self, JobOverrides, JobSource};

use super::{FuzzTarget, InputParser, copy_seeds, list_repository_files};

pub(super) const TARGET: FuzzTarget = FuzzTarget { name: "job_file", seeds: load_seeds, tokens: TOKENS, open };

const SEEDS: &[&[u8]] = &[
    br#"version: 1
name: small
params: {day: 2026-01-31, n: 3, rate: 0.1}
tables:
  t: {path: "data/$day.csv", csv: {delimiter: ";", null: [NA], skip: 2}, schema: {id: int64}}
  v: {sql: "SELECT * FROM t WHERE id > $n"}
columns: {target: y, key: [id]}
train: {algorithm: linear_regression, l2: $rate, max_iterations: $n}
"#,
    br#"{"version": 1, "name": "j", "tables": {"t": "t.parquet"}, "train": {"algorithm": "kmeans", "k": 3}}"#,
];

const TOKENS: &[&str] = &[
    ": ",
    "- ",
    "\n",
    "  ",
    "[",
    "]",
    "{",
    "}",
    ", ",
    "\"",
    "'",
    "#",
    "|\n",
    ">-\n",
    "&a ",
    "*a",
    "<<: ",
    "!!str ",
    "? ",
    "---\n",
    "~",
    "null",
    "true",
    "[]",
    "{}",
    "$",
    "${",
    "$now",
    "$n",
    "{env: X}",
    ".inf",
    ".nan",
    "-",
    "d",
    "h",
    "ms",
    "GiB",
    "%",
    "*",
    "..",
    "2026-01-31",
    "0x10",
];

/// Returns the seeds above and the job files of the examples.
fn load_seeds() -> Vec<Vec<u8>> {
    let examples = list_repository_files("examples");
    let files =
        examples.iter().flat_map(|folder| list_repository_files(&format!("examples/{}", folder.file_name().unwrap().display())));
    let jobs = files.filter(|path| path.extension().is_some_and(|extension| extension == "yaml"));
    copy_seeds(SEEDS).into_iter().chain(jobs.map(|path| std::fs::read(path).unwrap())).collect()
}

fn open() -> InputParser {
    Box::new(|input| {
        let source = JobSource::from_bytes("job.yaml", input).map_err(|diagnostic| diagnostic.message)?;
        file::read(&source, &JobOverrides::default()).map(drop).map_err(|diagnostics| {
            assert!(!file::render(&source, &diagnostics, false).is_empty());
            diagnostics[0].message.clone()
        })
    })
}
