//! One Python subprocess: its start, its calls and its end.
//!
//! Standard input is a socket for requests and replies, and standard output is a control socket. The runner moves both
//! out of the way of user code. Its supervisor (`supervisor.py`) kills the process group when the control socket closes,
//! however this process ends. `PR_SET_PDEATHSIG` would instead fire when the spawning thread ends.

use std::io::{self, BufReader, BufWriter, Read, Write};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use sheaf_errors::UserCodeError;
use sheaf_model_spec::user_code::{ComputeDevice, UserCodeReply, UserCodeRequest};
use tempfile::TempDir;
use tracing::debug;

use crate::frame::{read_frame, write_frame};
use crate::output::{OutputReader, OutputSink};

/// The interval at which a blocked call checks for its timeout and for cancellation.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time that the supervisor has to end its process group.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// A request with its local files and its limits.
#[derive(Clone, Copy)]
pub(crate) struct ProcessCall<'a> {
    pub(crate) request: UserCodeRequest<'a>,
    pub(crate) code: Option<&'a Arc<TempDir>>,
    pub(crate) bundles: &'a [Arc<TempDir>],
    pub(crate) job: Option<&'a str>,
    pub(crate) timeout: Duration,
    pub(crate) is_cancelled: &'a AtomicBool,
}

/// The reason why a call has no reply. The subprocess can be used again only after an exception.
pub(crate) enum CallFailure {
    /// The handler raised an exception, which has this report.
    Exception(String),
    /// The handler found a disk full, and raised an exception with this report.
    DiskFull(String),
    /// The subprocess ended with this output.
    Crash(String),
    /// The call exceeded this limit, with this stack.
    Timeout(Duration, String),
    /// The subprocess cannot be started or violated the protocol, which a restart would not change.
    Unusable(String),
    /// The request's callback has failed.
    Callback(UserCodeError),
    Cancelled,
}

#[derive(Serialize)]
struct RequestHeader<'a> {
    handler: &'a str,
    arguments: &'a RawValue,
    code: Option<&'a Path>,
    bundles: Vec<&'a Path>,
    device: ComputeDevice,
}

#[derive(Deserialize)]
struct ReplyHeader {
    result: Box<RawValue>,
    /// Whether `result` is a message for the request's callback, after whose answer the call continues.
    is_callback: bool,
    error: Option<String>,
    /// Whether `error` is due to a full disk.
    is_disk_full: bool,
    resident_bytes: u64,
}

/// A running subprocess. Dropping it ends the subprocess and its children.
pub(crate) struct PythonProcess {
    child: Option<Child>,
    requests: UnixStream,
    control: UnixStream,
    output: OutputReader,
    /// The bundles that handlers may still refer to.
    bundles: Vec<Arc<TempDir>>,
    resident_bytes: u64,
    /// The sum of `resident_bytes` over the host's subprocesses.
    total_resident_bytes: Arc<AtomicU64>,
    pub(crate) started: Instant,
}

impl PythonProcess {
    /// Starts a subprocess. The command is consumed because it holds the subprocess's ends of the sockets.
    pub(crate) fn spawn(mut command: Command, sink: OutputSink, total_resident_bytes: Arc<AtomicU64>) -> io::Result<Self> {
        let ((requests, their_requests), (control, their_control)) = (UnixStream::pair()?, UnixStream::pair()?);
        requests.set_read_timeout(Some(POLL_INTERVAL))?;
        requests.set_write_timeout(Some(POLL_INTERVAL))?;
        let (pipe, their_pipe) = io::pipe()?;
        let output = OutputReader::start(pipe, sink)?;
        command.stdin(OwnedFd::from(their_requests)).stdout(OwnedFd::from(their_control)).stderr(their_pipe).process_group(0);
        let (child, started) = (Some(command.spawn()?), Instant::now());
        Ok(Self { child, requests, control, output, bundles: Vec::new(), resident_bytes: 0, total_resident_bytes, started })
    }

    /// Sends a request and waits for its reply.
    pub(crate) fn call(&mut self, call: &ProcessCall<'_>) -> Result<UserCodeReply, CallFailure> {
        self.output.set_job(call.job);
        for bundle in call.bundles.iter().chain(call.code) {
            if !self.bundles.iter().any(|known| Arc::ptr_eq(known, bundle)) {
                self.bundles.push(Arc::clone(bundle));
            }
        }
        let mut reply = self.send_request(call);
        let (header, payloads) = loop {
            let (header, payloads) = reply.map_err(|error| self.diagnose(call, &error))?;
            if !header.is_callback {
                break (header, payloads);
            }
            let callback =
                call.request.callback.ok_or_else(|| CallFailure::Unusable("unexpected callback from Python".into()))?;
            let answer = callback.answer(&header.result, payloads).map_err(CallFailure::Callback)?;
            reply = self.exchange(call, b"null", &answer.iter().map(Vec::as_slice).collect::<Vec<_>>());
        };
        self.set_resident_bytes(header.resident_bytes);
        // The output of a finished call does not belong in the report of a later crash.
        self.output.take_tail();
        match header.error {
            Some(report) if header.is_disk_full => Err(CallFailure::DiskFull(report)),
            Some(report) => Err(CallFailure::Exception(report)),
            None => Ok(UserCodeReply { result: header.result, payloads }),
        }
    }

    fn send_request(&self, call: &ProcessCall<'_>) -> io::Result<(ReplyHeader, Vec<Vec<u8>>)> {
        let request = &call.request;
        let header = RequestHeader {
            handler: request.handler,
            arguments: request.arguments,
            code: call.code.map(|code| code.path()),
            bundles: call.bundles.iter().map(|bundle| bundle.path()).collect(),
            device: request.environment.device,
        };
        self.exchange(call, &serde_json::to_vec(&header)?, request.payloads)
    }

    /// Sends a frame and reads the next one. The time limit applies to each exchange.
    fn exchange(&self, call: &ProcessCall<'_>, json: &[u8], payloads: &[&[u8]]) -> io::Result<(ReplyHeader, Vec<Vec<u8>>)> {
        let mut socket = LimitedSocket { socket: &self.requests, call, started: Instant::now() };
        write_frame(BufWriter::new(&mut socket), json, payloads)?;
        let (json, payloads) = read_frame(BufReader::new(socket))?;
        Ok((serde_json::from_slice(&json)?, payloads))
    }

    /// Stops the subprocess after a failed exchange, and returns the cause.
    fn diagnose(&mut self, call: &ProcessCall<'_>, error: &io::Error) -> CallFailure {
        if call.is_cancelled.load(Ordering::Relaxed) {
            return CallFailure::Cancelled;
        }
        if error.kind() == io::ErrorKind::InvalidData {
            return CallFailure::Unusable(format!("invalid reply from Python: {error}"));
        }
        let is_timeout = error.kind() == io::ErrorKind::TimedOut;
        if is_timeout && let Err(error) = self.control.write_all(b"?") {
            debug!(%error, "failed to ask a Python subprocess for its stack");
        }
        // The supervisor ends by itself, after the stack or the exit status has been printed.
        self.output.wait_for_end(STOP_TIMEOUT);
        self.stop();
        let mut report = self.output.take_tail().join("\n");
        if let Some(code) = call.code {
            report = report.replace(&format!("{}/", code.path().display()), "");
        }
        if is_timeout { CallFailure::Timeout(call.timeout, report) } else { CallFailure::Crash(report) }
    }

    fn set_resident_bytes(&mut self, bytes: u64) {
        self.total_resident_bytes.fetch_add(bytes.wrapping_sub(self.resident_bytes), Ordering::Relaxed);
        self.resident_bytes = bytes;
    }

    fn stop(&mut self) {
        let Some(mut child) = self.child.take() else { return };
        // Closing and killing fail if the subprocess has already ended. Its ID is not reused before `wait`.
        let _ = self.control.shutdown(Shutdown::Both);
        self.output.wait_for_end(STOP_TIMEOUT);
        let _ = kill_process_group(Pid::from_child(&child), Signal::KILL);
        if let Err(error) = child.wait() {
            debug!(%error, "failed to wait for a Python subprocess");
        }
        self.set_resident_bytes(0);
    }
}

impl Drop for PythonProcess {
    fn drop(&mut self) {
        self.stop();
    }
}

/// A socket whose operations fail with `TimedOut` once the call has timed out or is cancelled.
struct LimitedSocket<'a> {
    socket: &'a UnixStream,
    call: &'a ProcessCall<'a>,
    started: Instant,
}

impl LimitedSocket<'_> {
    fn retry(&self, mut operation: impl FnMut(&UnixStream) -> io::Result<usize>) -> io::Result<usize> {
        while !self.call.is_cancelled.load(Ordering::Relaxed) {
            match operation(self.socket) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                result => return result,
            }
            // Checking only after a wait accepts a reply that arrived while this process was suspended.
            if self.started.elapsed() >= self.call.timeout {
                break;
            }
        }
        Err(io::ErrorKind::TimedOut.into())
    }
}

impl Read for LimitedSocket<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.retry(|mut socket| socket.read(buffer))
    }
}

impl Write for LimitedSocket<'_> {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        self.retry(|mut socket| socket.write(buffer))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
