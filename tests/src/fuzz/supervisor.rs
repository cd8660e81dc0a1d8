//! Long fuzzing runs. A child process parses the inputs, so that a stack overflow or a failed allocation is reported
//! like a panic. The child writes each input to a file before it parses it. When the child dies, the supervisor saves
//! that input and starts another child with the next seed.

use std::fmt;
use std::fs::File;
use std::io::{Seek, Write};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, setrlimit};
use sheaf_numeric::canonical_json::hash_bytes;

use super::{FuzzTarget, InputGenerator, run_with_fixed_stack};
use crate::cluster::usage::cpu_time;

/// The CPU time after which one input counts as a failure. Unlike wall-clock time, it does not depend on the load of
/// the machine.
const MAX_CPU_PER_INPUT: Duration = Duration::from_secs(10);
/// The heap limit of the child.
const MAX_HEAP_BYTES: u64 = 3 << 30;
/// The file in which the child keeps its counters, followed by the current input.
const STATE_FILE: &str = "state";

/// The result of fuzzing one target.
#[derive(Debug, Default)]
pub struct FuzzReport {
    /// Inputs that were parsed.
    pub executions: u64,
    /// Inputs that the parser accepted.
    pub accepted: u64,
    /// CPU time of all children.
    pub cpu: Duration,
    /// Inputs that caused a panic or an abort, or took too long.
    pub failures: u64,
}

impl fmt::Display for FuzzReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { executions, accepted, cpu, failures } = self;
        write!(f, "{executions} executions ({accepted} accepted), {:.1} CPU seconds, {failures} failures", cpu.as_secs_f64())
    }
}

/// Fuzzes a target for some time and prints each failure. Failing inputs are saved in `save/TARGET/`.
pub fn supervise(target: &FuzzTarget, first_seed: u64, duration: Duration, save: Option<&Path>) -> FuzzReport {
    let (start, mut report, mut seed) = (Instant::now(), FuzzReport::default(), first_seed);
    while let Some(remaining) = duration.checked_sub(start.elapsed()) {
        let folder = tempfile::tempdir().unwrap();
        let output = Command::new(std::env::current_exe().unwrap())
            .args([
                "--target",
                target.name,
                "--seed",
                &seed.to_string(),
                "--seconds",
                &(remaining.as_secs() + 1).to_string(),
                "--child",
            ])
            .arg(folder.path())
            .env("TMPDIR", folder.path())
            .env("RUST_BACKTRACE", "0")
            .output()
            .unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        let state = std::fs::read(folder.path().join(STATE_FILE)).unwrap_or_else(|_| panic!("the child did not start: {stderr}"));
        let counter = |index: usize| u64::from_le_bytes(state.as_chunks::<8>().0[index]);
        report.executions += counter(0);
        report.accepted += counter(1);
        report.cpu += Duration::from_millis(counter(2));
        if !output.status.success() {
            report.failures += 1;
            let input = &state[32..32 + counter(3) as usize];
            let name = &hash_bytes(input)[..12];
            println!(
                "{}: input {name} (seed {seed}, number {}, {} bytes): {}",
                target.name,
                counter(0),
                input.len(),
                output.status
            );
            let lines: Vec<&str> = stderr.lines().filter(|line| !line.is_empty() && !line.starts_with("note:")).collect();
            lines[lines.len().saturating_sub(4)..].iter().for_each(|line| println!("    {line:.300}"));
            if let Some(folder) = save.map(|save| save.join(target.name)) {
                std::fs::create_dir_all(&folder).unwrap();
                std::fs::write(folder.join(name), input).unwrap();
            }
        }
        seed = seed.wrapping_add(1);
    }
    report
}

/// Parses generated inputs until the time is up or one of them crashes the process.
pub fn run_child(target: &FuzzTarget, seed: u64, duration: Duration, folder: &Path) {
    /// The CPU time of this process in milliseconds when it began to parse the current input.
    static BEGAN_AT: AtomicU64 = AtomicU64::new(0);
    let cpu_millis = || cpu_time(std::process::id()).as_millis() as u64;
    setrlimit(Resource::Data, Rlimit { current: Some(MAX_HEAP_BYTES), maximum: Some(MAX_HEAP_BYTES) }).unwrap();
    setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) }).unwrap();
    std::thread::spawn(move || {
        while cpu_millis().saturating_sub(BEGAN_AT.load(Ordering::Relaxed)) < MAX_CPU_PER_INPUT.as_millis() as u64 {
            std::thread::sleep(Duration::from_millis(200));
        }
        eprintln!("too slow: more than {MAX_CPU_PER_INPUT:?} of CPU time");
        std::process::exit(3);
    });
    run_with_fixed_stack(|| {
        let (start, mut parse, mut generator) = (Instant::now(), (target.open)(), InputGenerator::new(target, seed));
        let (mut state, mut executions, mut accepted) = (File::create(folder.join(STATE_FILE)).unwrap(), 0, 0);
        loop {
            let (input, now) = (generator.generate(), cpu_millis());
            BEGAN_AT.store(now, Ordering::Relaxed);
            let counters = [executions, accepted, now, input.len() as u64].map(u64::to_le_bytes);
            state.rewind().unwrap();
            state.write_all(&[counters.as_flattened(), &input[..]].concat()).unwrap();
            if start.elapsed() >= duration {
                break;
            }
            let outcome = parse(&input);
            executions += 1;
            accepted += u64::from(outcome.is_ok());
            generator.observe(input, &outcome);
        }
    });
}
