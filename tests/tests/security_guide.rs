//! Runs the setup commands of `docs/reference/security.md` verbatim, and checks that the resulting TLS cluster runs
//! jobs.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::net::{TcpListener, TcpStream};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use sheaf_tests::doc_commands::{self, shell_command};
use sheaf_tests::write_parts;

const PAGE: &str = include_str!("../../docs/reference/security.md");
/// The job has a join and an aggregation, so the workers also shuffle data and copy it to the store.
const JOB: &str = "version: 1
name: paged
tables: {rows: data/}
prepare: SELECT id, max(a.amount) AS amount, max(b.label) AS label FROM rows a JOIN rows b USING (id) GROUP BY id
columns: {target: label, key: id}
train: {algorithm: logistic_regression, l2: 0.001}
publish: {model: paged}
";

/// Child processes that are killed on drop.
struct ChildProcesses(Vec<Child>);

impl Drop for ChildProcesses {
    fn drop(&mut self) {
        for child in &mut self.0 {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Returns the commands of the setup section, adapted to localhost and `port`.
fn commands(port: u16) -> Vec<String> {
    let localize = |line: String| {
        line.replace("0.0.0.0:7433", &format!("127.0.0.1:{port}"))
            .replace("c1.example.net", "localhost")
            .replace(":7433", &format!(":{port}"))
    };
    doc_commands::extract_commands(PAGE, "## Setting up").into_iter().map(localize).collect()
}

#[test]
fn documented_setup_gives_a_cluster_that_runs_jobs() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    for name in ["data", "store"] {
        std::fs::create_dir(folder.join(name)).unwrap();
    }
    doc_commands::install_binary(crate::program(), folder);
    write_parts(&folder.join("data"), 5, 2000);
    std::fs::write(folder.join("job.yaml"), JOB).unwrap();
    // The port stays free until the coordinator starts, because no other test gets one below the ephemeral range.
    let first_port = 20_000 + (std::process::id() % 10_000) as u16;
    let port = (first_port..32_768).find(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok()).unwrap();
    let mut running = ChildProcesses(Vec::new());
    let lines = commands(port);
    assert!(lines.len() > 6 && lines.last().unwrap().starts_with("sheaf submit"), "{lines:#?}");
    for line in &lines {
        if line.starts_with("sheaf coordinator") || line.starts_with("sheaf worker") {
            let log = std::fs::File::create(folder.join(format!("{}.log", running.0.len()))).unwrap();
            let mut command = shell_command(folder, &format!("exec {line}"));
            running.0.push(command.process_group(0).stdout(Stdio::null()).stderr(log).spawn().unwrap());
            let began = Instant::now();
            while TcpStream::connect(("127.0.0.1", port)).is_err() {
                assert!(began.elapsed() < Duration::from_secs(60), "the coordinator is not listening after `{line}`");
                std::thread::sleep(Duration::from_millis(20));
            }
            continue;
        }
        let output = shell_command(folder, line).output().unwrap();
        let log = || std::fs::read_to_string(folder.join("1.log")).unwrap_or_default();
        assert!(output.status.success(), "`{line}`:\n{}\n{}", String::from_utf8_lossy(&output.stderr), log());
    }
    // The token is used up, and the worker must be able to restart without it.
    std::fs::remove_file(folder.join("join.token")).unwrap();
    let mut worker = running.0.pop().unwrap();
    worker.kill().unwrap();
    worker.wait().unwrap();
    let again = lines.iter().find(|line| line.starts_with("sheaf worker")).unwrap();
    running.0.push(shell_command(folder, &format!("exec {again}")).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
    let output = shell_command(folder, lines.last().unwrap()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
