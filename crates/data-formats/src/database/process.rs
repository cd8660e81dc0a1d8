//! Driver processes: runs a task's database driver in a subprocess of a worker, and repeats the task if it is interrupted.
//!
//! A driver is foreign native code, whose crash must not end a worker. The subprocess reads its request from standard input,
//! which keeps the password out of its arguments. It writes one [`DriverMessage`] per line. When its input is closed, it cancels
//! its statement on the server and exits.

use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sheaf_data_storage::connections::ConnectionConfig;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::{DiagnosticCode, ExecutionError, ExponentialBackoff};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{ChildStdin, ChildStdout, Command};
use tokio::task::JoinHandle;

use crate::inference::schema_workers::InferenceContext;

/// The kinds that distinguish an extraction and a load from the schema inference tasks on the same stream.
pub const EXTRACTION_TASK_KIND: &str = "extraction";
/// See [`EXTRACTION_TASK_KIND`].
pub const LOAD_TASK_KIND: &str = "load";
/// The hidden subcommand of `sheaf` that loads a driver.
pub const DRIVER_COMMAND: &str = "database-driver";

/// The number of times that an interrupted query is started again, and the bounds of the delay before each.
const MAX_RETRIES: u32 = 5;
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(500);
const LAST_RETRY_DELAY: Duration = Duration::from_secs(8);

/// The first line of the input of the subprocess. It contains secrets, and a line with the request follows it.
#[derive(Debug, Serialize, Deserialize)]
pub struct DriverStart {
    /// The database.
    pub connection: ConnectionConfig,
    /// The kind of the task.
    pub kind: String,
}

/// One line of the output of the subprocess.
#[derive(Debug, Serialize, Deserialize)]
pub enum DriverMessage {
    /// A Parquet file of this many bytes follows.
    File(usize),
    /// Asks for the next Parquet file of a load. The answer is a line with its size, which is 0 after the last, and its bytes.
    NextFile,
    /// All rows have been sent.
    Finished(ExtractContent),
    /// The transaction of a load has ended as requested.
    Loaded,
    /// The task failed.
    Failed(DriverFailure),
}

/// The failure of one attempt.
#[derive(Debug, Serialize, Deserialize)]
pub struct DriverFailure {
    /// The kind, which decides whether there is another attempt.
    pub kind: FailureKind,
    /// The reason, which may contain secrets.
    pub message: String,
}

/// The ways in which an attempt fails.
#[derive(Debug, Serialize, Deserialize)]
pub enum FailureKind {
    /// No connection was made. Drivers report a wrong password like a server that is down.
    NotConnected,
    /// The connection was lost, or the driver crashed.
    Interrupted,
    /// The query or one of its values is invalid.
    Rejected,
}

/// A summary of the rows of an extract.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ExtractContent {
    /// The number of rows.
    pub rows: u64,
    /// A hash of the columns and rows, which does not depend on the order of the rows.
    pub hash: String,
}

/// The result of one attempt, unless a store has failed.
pub(super) type AttemptOutcome<T> = Result<Result<T, DriverFailure>, DataError>;

/// Work that a coordinator sends to a worker with a driver.
pub(super) trait DriverTask: Serialize + DeserializeOwned + Send + Sync {
    const KIND: &'static str;
    type Output: Serialize + DeserializeOwned + Send;

    fn connection(&self) -> &str;

    /// Makes one attempt. Dropping the future ends the subprocess.
    fn attempt(
        &self,
        stores: &StoreRegistry,
        connection: &ConnectionConfig,
    ) -> impl Future<Output = AttemptOutcome<Self::Output>> + Send;
}

/// Runs a task on a worker, or in this process if the context has none.
pub(super) async fn dispatch<T: DriverTask>(
    context: InferenceContext<'_>,
    task: &T,
    is_job: bool,
) -> Result<T::Output, ExecutionError> {
    let Some(workers) = context.workers else { return run_with_retries(context.stores, task).await };
    let mut connections = context.stores.list_stored_connections();
    connections.retain(|connection| connection.name == task.connection());
    let encoded = serde_json::to_vec(&(task, connections)).map_err(ExecutionError::internal)?;
    let output = workers.run_on_worker(T::KIND, encoded.into(), is_job).await;
    let output = output.map_err(|reason| DataError::input(format!("connection `{}`", task.connection()), reason))?;
    serde_json::from_slice::<Result<T::Output, ExecutionError>>(&output).map_err(ExecutionError::internal)?
}

/// Runs a task that is serialized together with the stored connections that it needs.
pub(super) async fn run_serialized<T: DriverTask>(stores: &StoreRegistry, task: &[u8]) -> Result<Bytes, serde_json::Error> {
    let (task, connections): (T, Vec<ConnectionConfig>) = serde_json::from_slice(task)?;
    Ok(serde_json::to_vec(&run_with_retries(&stores.with_stored_connections(connections), &task).await)?.into())
}

async fn run_with_retries<T: DriverTask>(stores: &StoreRegistry, task: &T) -> Result<T::Output, ExecutionError> {
    let mut backoff = ExponentialBackoff::new(FIRST_RETRY_DELAY, LAST_RETRY_DELAY);
    loop {
        let connection = &stores.resolve_connection(task.connection()).await?;
        let failure = match task.attempt(stores, connection).await? {
            Ok(output) => return Ok(output),
            Err(failure) => failure,
        };

        let is_transient = match failure.kind {
            // After an interruption, the server may be restarting.
            FailureKind::NotConnected => backoff.attempts() > 0,
            FailureKind::Interrupted => true,
            FailureKind::Rejected => false,
        };
        let error = DataError::input(format!("connection `{}`", connection.name), connection.redact(failure.message.trim()));
        if !is_transient || backoff.attempts() >= MAX_RETRIES {
            return Err(error.into());
        }
        tracing::warn!(code = %DiagnosticCode::StoreUnavailable, %error, "database query interrupted; retrying");
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

/// A running subprocess. Dropping it closes its input.
pub(super) struct DriverProcess {
    stdin: ChildStdin,
    stdout: BufReader<ChildStdout>,
    exit: JoinHandle<std::io::Result<Output>>,
}

impl DriverProcess {
    pub(super) async fn start(
        connection: &ConnectionConfig,
        kind: &str,
        request: &(impl Serialize + Sync),
    ) -> Result<Self, DataError> {
        let start = serde_json::to_string(&DriverStart { connection: connection.clone(), kind: kind.to_owned() });
        let input = format!("{}\n{}\n", start.map_err(process_error)?, serde_json::to_string(request).map_err(process_error)?);

        let mut command = Command::new(find_own_executable().map_err(process_error)?);
        command.arg0("sheaf").arg(DRIVER_COMMAND).process_group(0);
        // The driver has no use for the cluster's secret, the stores' credentials or the other connections.
        for (name, _) in std::env::vars_os() {
            if name.to_str().is_some_and(|name| name.starts_with("SHEAF_") && name != "SHEAF_WORKER_PYTHON") {
                command.env_remove(name);
            }
        }
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().map_err(process_error)?;
        let (mut stdin, stdout) = child.stdin.take().zip(child.stdout.take()).expect("both are piped");
        let exit = tokio::spawn(child.wait_with_output());
        stdin.write_all(input.as_bytes()).await.map_err(process_error)?;
        Ok(Self { stdin, stdout: BufReader::new(stdout), exit })
    }

    /// Returns the next message with the bytes that it announces. A crash is reported as a failure.
    pub(super) async fn receive(&mut self) -> Result<(DriverMessage, Vec<u8>), DataError> {
        let mut line = Vec::new();
        self.stdout.read_until(b'\n', &mut line).await.map_err(process_error)?;
        if line.ends_with(b"\n") {
            let message =
                serde_json::from_slice(&line).map_err(|_| process_error("it wrote to standard output; turn off its logging"))?;
            let size = if let DriverMessage::File(size) = message { size } else { 0 };
            let mut content = Vec::with_capacity(size);
            if (&mut self.stdout).take(size as u64).read_to_end(&mut content).await.map_err(process_error)? == size {
                return Ok((message, content));
            }
        }
        let output = (&mut self.exit).await.map_err(process_error)?.map_err(process_error)?;
        let message = format!("the driver crashed ({}) {}", output.status, String::from_utf8_lossy(&output.stderr));
        Ok((DriverMessage::Failed(DriverFailure { kind: FailureKind::Interrupted, message }), Vec::new()))
    }

    /// Answers [`DriverMessage::NextFile`].
    pub(super) async fn send_file(&mut self, content: &[u8]) -> Result<(), DataError> {
        let sending = async {
            self.stdin.write_all(format!("{}\n", content.len()).as_bytes()).await?;
            self.stdin.write_all(content).await
        };
        match sending.await {
            // The next message says why the subprocess has ended.
            Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => Err(process_error(error)),
            _ => Ok(()),
        }
    }
}

pub(super) fn process_error(error: impl ToString) -> DataError {
    DataError::internal("the subprocess of the database driver", error)
}

/// Returns a path to the running executable. On Linux, it stays valid after an upgrade has replaced the file.
pub fn find_own_executable() -> std::io::Result<PathBuf> {
    match cfg!(target_os = "linux") {
        true => Ok(PathBuf::from("/proc/self/exe")),
        false => std::env::current_exe(),
    }
}
