//! The host of user code: checks the operator's permission, starts subprocesses, and restarts those that crash.

mod exclusive;

use std::fmt;
use std::io::{self, Write};
use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::{DiagnosticCode, UserCodeError};
use sheaf_model_spec::user_code::{
    ComputeDevice, FileBundle, PythonEnvironment, UserCodeHost, UserCodeReply, UserCodeRequest, UserCodeScope,
};
use tempfile::TempDir;
use tokio::runtime::{Handle, RuntimeFlavor};
use tracing::warn;

use crate::command::{build_command, inherit_installer_variables};
use crate::kept::KeptResults;
use crate::local_files::{LocalFiles, describe_file_error};
use crate::lock;
use crate::memo::StoredCall;
use crate::options::PythonOptions;
use crate::output::OutputSink;
use crate::pool::ProcessPool;
use crate::process::{CallFailure, ProcessCall, PythonProcess};
use crate::services::{CallServices, TurnSource, create_local_turns};
use crate::store::BlockingStores;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(600);
/// The least time that a new subprocess has to install or import its packages.
const SETUP_TIMEOUT: Duration = Duration::from_secs(1800);
/// The number of times that one call restarts a crashed subprocess.
const MAX_RESTARTS: u32 = 3;
/// The interval between searches for subprocesses and bundles that have been idle for too long.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(5);
/// The handlers that score a trained module, which run on the CPU if the process has no GPU.
const PORTABLE_HANDLERS: [&str; 3] = ["network_handlers.predict", "network_handlers.sum_metrics", "system.describe"];

/// The Python subprocesses of a worker, a model server or a command.
pub struct PythonHost {
    options: PythonOptions,
    stores: BlockingStores,
    pub(crate) pool: Arc<ProcessPool>,
    /// The scratch directory, which the first call creates.
    files: Mutex<Option<Arc<LocalFiles>>>,
    sink: Mutex<OutputSink>,
    resident_bytes: Arc<AtomicU64>,
    turns: Mutex<TurnSource>,
    kept: KeptResults,
}

/// The settings of a new subprocess that are not part of a call.
struct ProcessSetup<'a> {
    runner: PathBuf,
    namespace: &'a str,
    /// The directory with the lock file.
    project: Option<Arc<TempDir>>,
    gpu: Option<&'a str>,
}

impl PythonHost {
    /// Creates a host, which starts nothing until its first call. `runtime` must be multi-threaded.
    pub fn new(options: PythonOptions, stores: StoreRegistry, runtime: Handle) -> Arc<Self> {
        let max_processes = match options.max_processes {
            0 => std::thread::available_parallelism().map_or(1, NonZero::get),
            count => count,
        };
        let sink: OutputSink = Arc::new(|_: Option<&str>, line: &str| {
            // There is nowhere to report that standard error is closed.
            let _ = writeln!(io::stderr(), "{line}");
        });
        Arc::new(Self {
            pool: Arc::new(ProcessPool::new(max_processes, options.gpus.len())),
            options,
            stores: BlockingStores { registry: stores, runtime },
            files: Mutex::default(),
            sink: Mutex::new(sink),
            resident_bytes: Arc::default(),
            turns: Mutex::new(create_local_turns()),
            kept: KeptResults::default(),
        })
    }

    /// Sets the receiver of the lines that new subprocesses print, each with its job. The default is standard error.
    pub fn set_output_sink(&self, sink: impl Fn(Option<&str>, &str) + Send + Sync + 'static) {
        let sink: OutputSink = Arc::new(sink);
        *lock(&self.sink) = sink;
    }

    /// Sets the rate limiter of the cluster. By default, a limit applies only to the calls of this process.
    pub fn set_turn_source(&self, turns: TurnSource) {
        *lock(&self.turns) = turns;
    }

    /// Returns the private memory of all subprocesses, as measured at the end of their last calls.
    pub fn resident_bytes(&self) -> u64 {
        self.resident_bytes.load(Ordering::Relaxed)
    }

    /// Stops the current calls of a job, without waiting for them. Later calls run, because the job may be resumed.
    pub fn cancel_job(&self, job: &str) {
        self.pool.cancel_job(job);
        self.kept.close_job(job);
    }

    /// Ends all subprocesses and removes their files. Later calls fail.
    pub fn shutdown(&self) {
        self.pool.shutdown();
        *lock(&self.files) = None;
    }

    fn check_allowed(&self, namespace: &str, request: &UserCodeRequest<'_>) -> Result<(), UserCodeError> {
        let problem = if !self.options.allows(namespace) {
            format!("runs Python code, which the namespace `{namespace}` may not do here; if you trust it, pass `--allow-python`")
        } else if request.environment.device == ComputeDevice::Cuda && self.options.gpus.is_empty() {
            "has `device: cuda`, but this process has no GPU; assign one with `--gpus`".to_owned()
        } else {
            return Ok(());
        };
        Err(UserCodeError::NotAllowed(format!("`{}` {problem}", request.label)))
    }

    fn open_files(&self) -> Result<Arc<LocalFiles>, UserCodeError> {
        let mut files = lock(&self.files);
        if let Some(files) = files.as_ref() {
            return Ok(Arc::clone(files));
        }
        let created = Arc::new(LocalFiles::create(!self.options.wrapper.is_empty()).map_err(describe_file_error)?);
        self.stores.runtime.spawn(remove_expired(Arc::downgrade(&self.pool), Arc::downgrade(&created)));
        *files = Some(Arc::clone(&created));
        Ok(created)
    }

    fn run(&self, scope: &UserCodeScope, request: UserCodeRequest<'_>) -> Result<UserCodeReply, UserCodeError> {
        let Some(mut lease) = self.pool.acquire(scope, request.environment) else {
            return Err(describe_failure(request.label, CallFailure::Cancelled));
        };
        let (files, caller) = (self.open_files()?, Arc::clone(&lease.caller));
        let fetch = |bundle: &FileBundle| files.fetch(&self.stores, scope, bundle);
        let code = request.environment.code.as_ref().map(fetch).transpose()?;
        let bundles = request.bundles.iter().map(fetch).collect::<Result<Vec<_>, _>>()?;
        let call = ProcessCall {
            request,
            code: code.as_ref(),
            bundles: &bundles,
            job: scope.job.as_deref(),
            timeout: scope.timeout_seconds.map_or(DEFAULT_TIMEOUT, Duration::from_secs),
            is_cancelled: &caller.is_cancelled,
        };
        let mut restarts = 0;
        loop {
            let process = match lease.process.take() {
                Some(process) => Ok(process),
                None => {
                    let project = request.environment.lock.as_ref().map(fetch).transpose()?;
                    let gpu = lease.gpu.map(|index| self.options.gpus[index].as_str());
                    self.start(
                        &ProcessSetup { runner: files.runner_directory(), namespace: &scope.namespace, project, gpu },
                        &call,
                    )
                }
            };
            let outcome = process.and_then(|mut process| {
                let outcome = process.call(&call);
                // An exception on a GPU, such as running out of memory, can leave the CUDA context unusable.
                if outcome.is_ok() || (matches!(outcome, Err(CallFailure::Exception(_))) && lease.gpu.is_none()) {
                    lease.process = Some(process);
                }
                outcome
            });
            match outcome {
                Err(CallFailure::Crash(_)) if restarts < MAX_RESTARTS => restarts += 1,
                outcome => return outcome.map_err(|failure| describe_failure(request.label, failure)),
            }
            warn!(code = %DiagnosticCode::PythonCrashed, function = request.label, job = call.job, restarts, "a Python subprocess crashed; restarting it");
        }
    }

    /// Starts a subprocess for a call. With a lock file, a temporary subprocess first finds or builds its interpreter.
    fn start(&self, setup: &ProcessSetup<'_>, call: &ProcessCall<'_>) -> Result<PythonProcess, CallFailure> {
        let mut interpreter = self.options.interpreter.clone().unwrap_or_else(|| PathBuf::from("python3"));
        if setup.project.is_some() {
            let mut command = build_command(&self.options.wrapper, &interpreter, &setup.runner, None);
            inherit_installer_variables(&mut command);
            let install = ProcessCall { bundles: setup.project.as_slice(), ..*call };
            let reply = call_setup_handler(&mut self.spawn(command)?, "environments.build", setup.namespace, &install)?;
            interpreter = serde_json::from_str(reply.result.get()).map_err(|error| CallFailure::Unusable(error.to_string()))?;
        }
        let mut process = self.spawn(build_command(&self.options.wrapper, &interpreter, &setup.runner, setup.gpu))?;
        call_setup_handler(&mut process, "system.start", call.request.handler, call)?;
        Ok(process)
    }

    fn spawn(&self, command: Command) -> Result<PythonProcess, CallFailure> {
        let program = Path::new(command.get_program()).display().to_string();
        let sink: OutputSink = lock(&self.sink).clone();
        PythonProcess::spawn(command, sink, Arc::clone(&self.resident_bytes))
            .map_err(|error| CallFailure::Unusable(format!("cannot start `{program}`: {error}; {INTERPRETER_HINT}")))
    }
}

const INTERPRETER_HINT: &str = "set SHEAF_WORKER_PYTHON to Python 3.10 or later with pyarrow, and check any `--python-wrapper`";

impl UserCodeHost for PythonHost {
    fn call(&self, scope: &UserCodeScope, request: UserCodeRequest<'_>) -> Result<UserCodeReply, UserCodeError> {
        let lacks_gpu = request.environment.device == ComputeDevice::Cuda && self.options.gpus.is_empty();
        if lacks_gpu && PORTABLE_HANDLERS.contains(&request.handler) {
            let environment = PythonEnvironment { device: ComputeDevice::Cpu, ..request.environment.clone() };
            return self.call(scope, UserCodeRequest { environment: &environment, ..request });
        }
        self.check_allowed(&scope.namespace, &request)?;
        let directory = scope.job_directory.as_ref().filter(|_| request.is_memoized);
        let stored = directory.map(|directory| StoredCall::new(&self.stores, directory, &request)).transpose()?;
        let services = CallServices {
            stores: &self.stores,
            scope,
            label: request.label,
            turns: Arc::clone(&lock(&self.turns)),
            kept: &self.kept,
            stored: stored.as_ref(),
        };
        let request = UserCodeRequest { callback: request.callback.or(Some(&services)), ..request };
        let respond = || match &stored {
            Some(stored) => stored.memoize(scope.job.as_deref(), || self.run(scope, request)),
            None => self.run(scope, request),
        };
        // A thread of a runtime hands its tasks to another thread first.
        let is_in_runtime = Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread);
        if is_in_runtime { tokio::task::block_in_place(respond) } else { respond() }
    }
}

impl fmt::Debug for PythonHost {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("PythonHost").field("options", &self.options).finish_non_exhaustive()
    }
}

/// Makes the first call of a subprocess, which has one string as its argument.
fn call_setup_handler(
    process: &mut PythonProcess,
    handler: &str,
    argument: &str,
    call: &ProcessCall<'_>,
) -> Result<UserCodeReply, CallFailure> {
    let arguments = serde_json::value::to_raw_value(argument).map_err(|error| CallFailure::Unusable(error.to_string()))?;
    let request = UserCodeRequest { handler, arguments: &arguments, payloads: &[], callback: None, ..call.request };
    match process.call(&ProcessCall { request, timeout: call.timeout.max(SETUP_TIMEOUT), ..*call }) {
        Err(CallFailure::Crash(output)) => Err(CallFailure::Crash(format!("{output}\nPython did not start; {INTERPRETER_HINT}"))),
        outcome => outcome,
    }
}

async fn remove_expired(pool: Weak<ProcessPool>, files: Weak<LocalFiles>) {
    loop {
        tokio::time::sleep(EXPIRY_INTERVAL).await;
        let Some((pool, files)) = pool.upgrade().zip(files.upgrade()) else { return };
        tokio::task::spawn_blocking(move || {
            pool.remove_expired(Instant::now());
            files.remove_unused(/* needed_bytes */ 0);
        });
    }
}

fn describe_failure(label: &str, failure: CallFailure) -> UserCodeError {
    UserCodeError::Failed(match failure {
        CallFailure::Exception(report) | CallFailure::Unusable(report) => format!("`{label}` failed: {report}"),
        CallFailure::Crash(output) => format!("`{label}` crashed its Python process {} times:\n{output}", MAX_RESTARTS + 1),
        CallFailure::Timeout(limit, stack) => {
            format!("`{label}` timed out after {} s; if it needs longer, raise `python.timeout`\n{stack}", limit.as_secs())
        }
        CallFailure::DiskFull(report) => return UserCodeError::DiskFailed(format!("`{label}` failed: {report}")),
        CallFailure::Callback(error) => return error,
        CallFailure::Cancelled => return UserCodeError::Unavailable(format!("the call of `{label}` was cancelled")),
    })
}
