//! Hold points for fault injection tests, which keep a job from finishing before the fault is in place.
//!
//! `SHEAF_HOLD_FILE` names a file that a test writes and removes while the coordinator runs. While it contains
//! `PHASE STEP`, such as `train 5`, a stage of that phase starts no further step once it has completed that many. The
//! stage then appends the point to the file with the extension `reached`. Everything else keeps running.
//!
//! The point `query N` holds a query that has completed N stages. Its tasks are still assigned to workers, but not sent.
//! The point `fetch 0` holds workers' requests for stage specifications.
//!
//! Five points hold workers in the middle of their work: `compute 0` before they compute a step, `loop N` after N steps
//! of a step loop, `hop N` after N hops of the exchange in such a step, `task 0` in a query task that has started, and
//! `replica N` after N uploads of a backlog of shuffle files. The file may have several points, one per line.

use std::fs::OpenOptions;
use std::io::{ErrorKind, Write};
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use sheaf_errors::ExecutionError;

/// The environment variable that names the file.
pub const HOLD_VARIABLE: &str = "SHEAF_HOLD_FILE";

const POLL_INTERVAL: Duration = Duration::from_millis(5);

static HOLD_FILE: LazyLock<Option<PathBuf>> = LazyLock::new(|| std::env::var_os(HOLD_VARIABLE).map(PathBuf::from));

/// Returns whether this process has a hold file, which only tests and benchmarks set.
pub fn is_enabled() -> bool {
    HOLD_FILE.is_some()
}

/// Blocks while a test holds stages of `phase` that have completed this many steps. Returns the number of steps that
/// may then run before the next hold point.
pub fn wait_while_held(phase: &str, completed_steps: u64) -> Result<u64, ExecutionError> {
    let Some(file) = HOLD_FILE.as_ref() else { return Ok(u64::MAX) };
    let to_error = |error: std::io::Error| ExecutionError::internal(format!("{HOLD_VARIABLE}: {error}"));
    let mut reported: Option<String> = None;
    loop {
        let points = match std::fs::read_to_string(file) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(u64::MAX),
            result => result.map_err(to_error)?,
        };
        let Some((point, step)) = find_point(&points, phase)? else { return Ok(u64::MAX) };
        if completed_steps < step {
            return Ok(step - completed_steps);
        }
        if reported.as_deref() != Some(point) {
            // Another process may be held at another point, so its line must stay.
            let reached = OpenOptions::new().create(true).append(true).open(file.with_extension("reached"));
            reached.and_then(|mut reached| reached.write_all(format!("{point}\n").as_bytes())).map_err(to_error)?;
            reported = Some(point.to_owned());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Like [`wait_while_held`], for asynchronous code.
pub async fn wait_in_task(phase: &'static str, completed_steps: u64) -> Result<(), ExecutionError> {
    if is_enabled() {
        tokio::task::spawn_blocking(move || wait_while_held(phase, completed_steps))
            .await
            .map_err(ExecutionError::internal)??;
    }
    Ok(())
}

/// Returns the line that holds `phase`, and its step.
fn find_point<'a>(points: &'a str, phase: &str) -> Result<Option<(&'a str, u64)>, ExecutionError> {
    for point in points.lines() {
        let parsed = point.rsplit_once(' ').and_then(|(name, step)| Some((name, step.parse::<u64>().ok()?)));
        let (held_phase, step) =
            parsed.ok_or_else(|| ExecutionError::internal(format!("{HOLD_VARIABLE} contains `{point}`, not `PHASE STEP`")))?;
        if held_phase == phase {
            return Ok(Some((point, step)));
        }
    }
    Ok(None)
}
