//! The default embedded cluster, whose worker runs in the command's process: the system calls that it saves, the files that
//! it still syncs, and its models.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::process::Command;

use sheaf_tests::process::run_to_completion;
use sheaf_tests::tools::report_skip;
use sheaf_tests::{FEATURES, ProcessOutput, SheafRunner, job_text, write_parts};

/// The system calls of a command and its children, one per line. File descriptors are followed by their paths.
struct SystemCalls(String);

impl SystemCalls {
    /// Runs a command that must succeed under strace. Returns `None` if the test is skipped.
    fn trace(sheaf: &SheafRunner, arguments: &[&str]) -> Option<(ProcessOutput, Self)> {
        if !Command::new("strace").args(["-qq", "-e", "trace=none", "true"]).status().is_ok_and(|status| status.success()) {
            report_skip("counting system calls needs strace, and the permission to trace a child process");
            return None;
        }
        let plain = sheaf.command(arguments);
        let mut command = Command::new("strace");
        let calls = "trace=execve,connect,fsync,fdatasync,openat,readlink,readlinkat";
        command.args(["-f", "-y", "--seccomp-bpf", "-o", "calls", "-e", calls]).arg(plain.get_program()).args(plain.get_args());
        for (name, _) in plain.get_envs() {
            command.env_remove(name);
        }
        command.current_dir(sheaf.folder()).env("SHEAF_CONFIG_DIR", sheaf.folder());
        let output = run_to_completion(command).succeeded();
        Some((output, Self(std::fs::read_to_string(sheaf.folder().join("calls")).unwrap())))
    }

    /// Returns the number of calls whose line contains all the parts.
    fn count(&self, parts: &[&str]) -> usize {
        self.0.lines().filter(|line| parts.iter().all(|part| line.contains(part))).count()
    }
}

/// Returns a runner with a job whose rows the query engine computes. They have nulls, strings and several row groups.
fn sheaf_with_job(more_sections: &str) -> SheafRunner {
    let sheaf = SheafRunner::new(crate::program());
    write_parts(&sheaf.folder().join("data"), 5, 1500);
    let job = job_text("m", FEATURES, "max_iterations: 5");
    let job = job.replace("SELECT id, amount,", "SELECT id, amount - avg(amount) OVER (PARTITION BY city) AS amount,");
    sheaf.write("job.yaml", &(job + more_sections));
    sheaf
}

#[test]
fn select_one_starts_no_process_opens_no_connection_and_syncs_nothing() {
    let sheaf = SheafRunner::new(crate::program());
    let Some((output, calls)) = SystemCalls::trace(&sheaf, &["sql", "SELECT 1 AS one", "-o", "csv"]) else { return };
    assert_eq!(output.stdout, "one\n1\n");
    assert_eq!(calls.count(&[" execve("]), 1, "{}", calls.0);
    assert_eq!(calls.count(&[" connect(", "AF_INET"]), 0, "{}", calls.0);
    assert_eq!(calls.count(&["sync("]), 0, "{}", calls.0);
}

#[test]
fn the_workers_flag_starts_that_many_processes() {
    let sheaf = SheafRunner::new(crate::program());
    let Some((_, calls)) = SystemCalls::trace(&sheaf, &["sql", "SELECT 1", "--workers", "1"]) else { return };
    assert_eq!(calls.count(&[" execve(", "\"worker\""]), 1, "{}", calls.0);
    assert_eq!(calls.count(&["sync("]), 0, "{}", calls.0);
}

#[test]
fn models_and_outputs_are_synced_and_intermediate_files_are_not() {
    let sheaf = sheaf_with_job("write: {prepared: out/}\n");
    let Some((_, calls)) = SystemCalls::trace(&sheaf, &["run", "job.yaml", "--quiet"]) else { return };
    for path in ["/models/m/000001.json", "/models/m>", "/objects/", "/objects>", "/log.jsonl", "/_part-00000"] {
        assert!(calls.count(&[" fsync(", path]) > 0, "{path} was not synced:\n{}", calls.0);
    }
    for path in ["/prepared", "/sheaf-run-"] {
        assert_eq!(calls.count(&["sync(", path]), 0, "{path} was synced:\n{}", calls.0);
    }
}

#[test]
fn an_embedded_cluster_stores_no_journal() {
    // The profile of this many columns is too large for the Raft log.
    let sheaf = SheafRunner::new(crate::program());
    let columns = (0..30).map(|column| format!("x{column}")).collect::<Vec<_>>().join(",");
    let format_row = |row: usize| (0..30).map(|column| format!("{}.5,", row * (column + 3) % 499)).collect::<String>();
    let rows: String = (0..500).map(|row| format!("{}{}\n", format_row(row), row % 7)).collect();
    sheaf.write("rows.csv", &format!("{columns},y\n{rows}"));
    let sections = "tables: {rows: rows.csv}\ncolumns: {target: y}\ntrain: {algorithm: linear_regression, l2: 1}";
    sheaf.write("job.yaml", &format!("version: 1\nname: m\n{sections}\n"));
    sheaf.run_job("job.yaml", "store", &[]);

    let documents = std::fs::read_dir(sheaf.folder().join("store/objects")).unwrap();
    let documents: Vec<String> = documents.map(|entry| std::fs::read_to_string(entry.unwrap().path()).unwrap()).collect();
    assert!(documents.iter().any(|text| text.contains("x29")));
    assert!(!documents.iter().any(|text| text.contains("\"first_phase\"")));
}

#[test]
fn a_model_trained_in_one_process_without_parquet_has_the_hash_of_three_workers_and_of_parquet_shards() {
    let sheaf = sheaf_with_job("");
    let expected = sheaf.run_job("job.yaml", "three", &["--workers", "3", "--threads", "1"]).sha256();
    // A job that also writes its rows keeps its shards as Parquet.
    assert_eq!(sheaf.run_job("job.yaml", "parquet", &["--set", "write.prepared=out/"]).sha256(), expected);

    let Some((output, calls)) = SystemCalls::trace(&sheaf, &["run", "job.yaml", "-o", "json", "--quiet"]) else { return };
    assert_eq!(output.sha256(), expected);
    assert!(calls.count(&["O_CREAT", "/prepared/", ".columns"]) > 0, "{}", calls.0);
    assert_eq!(calls.count(&["/prepared/", ".parquet"]), 0, "{}", calls.0);
    // Paths in the store are checked without resolving each of their components.
    assert_eq!(calls.count(&[" readlink", "/.sheaf/"]), 0, "{}", calls.0);
}
