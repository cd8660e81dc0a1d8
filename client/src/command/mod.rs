//! Command dispatch, with one module per command.
//!
//! Each command returns an exit code or an error. Errors are printed only here.

mod again;
mod aliases;
mod answer;
mod clean;
mod cluster;
mod compare;
mod context;
mod coordinator;
mod data;
mod demo;
mod import;
mod init;
mod jobs;
mod look;
mod models;
mod monitor;
mod piped;
pub mod pki;
mod plan;
mod predict;
mod profile;
mod reference;
mod run;
mod scored;
mod serve;
mod setup;
mod shell;
mod sql;
mod start;
mod submit;
mod top;
mod triggers;
mod upload;
mod worker;

use std::time::Duration;

use sheaf_records::exit::Exit;
use sheaf_records::job_result::JobResult;
use sheaf_runtime::telemetry;

use crate::cli::{Cli, ClusterCommand, Command, DataCommand, Format, JobsCommand, ModelsCommand, SchemaCommand, StoreCommand};
use crate::embedded::STORES_VARIABLE;
use crate::failure::Failure;
use crate::render::Look;
use crate::render::escape::{escape_message, escape_styled};

/// Runs a command, prints its error if it fails, and returns the exit code.
pub fn dispatch(cli: Cli) -> Exit {
    telemetry::init(log_level(&cli.command), cli.log_format);
    match execute(cli.command) {
        Ok(exit) => exit,
        Err(failure) => {
            if !failure.message.is_empty() {
                eprintln!("error: {}", escape_message(&failure.message));
            }
            failure.exit
        }
    }
}

/// Returns the log filter to use when `SHEAF_LOG` is not set.
///
/// Servers log at `info`, workers of an embedded cluster log only problems, and client commands log nothing.
fn log_level(command: &Command) -> &'static str {
    match command {
        // Workers of an embedded cluster share the user's terminal, where spilling explains why a job is slow.
        Command::Worker(_) if std::env::var_os(STORES_VARIABLE).is_some() => "error,sheaf_worker::shard_state=warn",
        // openraft logs every vote at `info`.
        Command::Worker(_) | Command::Coordinator(_) | Command::Serve(_) => "info,openraft=warn",
        _ => "off",
    }
}

fn execute(command: Command) -> Result<Exit, Failure> {
    match command {
        Command::Worker(args) => worker::worker(*args),
        Command::Coordinator(args) => {
            wait_on(std::thread::available_parallelism().map_or(2, |cores| cores.get().max(2)), coordinator::coordinator(*args))
        }
        Command::Submit(args) => wait(submit::submit(args)),
        Command::Jobs(JobsCommand::List(args)) => wait(jobs::list(args)),
        Command::Jobs(JobsCommand::Show(args)) => wait(jobs::show(args)),
        Command::Jobs(JobsCommand::Watch(args)) => wait(jobs::watch(args)),
        Command::Jobs(JobsCommand::Report(args)) => wait(jobs::report(args)),
        Command::Jobs(JobsCommand::Logs(args)) => wait(jobs::logs(args)),
        Command::Jobs(JobsCommand::Cancel(args)) => wait(jobs::cancel(args)),
        Command::Jobs(JobsCommand::Retry(args)) => wait(submit::retry(args)),
        Command::Cluster(ClusterCommand::Start(args)) => wait(start::start(args)),
        Command::Cluster(ClusterCommand::Status(args)) => wait(cluster::status(args)),
        Command::Cluster(ClusterCommand::Drain(args)) => wait(cluster::drain(args)),
        Command::Top(args) => top::top(args),
        Command::Context(command) => context::context(command),
        Command::Completions { shell } => shell::completions(shell),
        Command::Man { dir } => shell::man(dir.as_deref()),
        Command::Sql(args) => wait(sql::sql(*args)),
        Command::Data(DataCommand::Generate(args)) => data::generate(&args),
        Command::Data(DataCommand::Head(args)) => wait(look::head(args)),
        Command::Data(DataCommand::Schema(args)) => wait(look::schema(args)),
        Command::Data(DataCommand::Profile(args)) => wait(profile::profile(args)),
        Command::Algorithms(args) => reference::algorithms(&args),
        Command::Steps(args) => reference::steps(&args),
        Command::Checks(args) => reference::checks(&args),
        Command::Metrics(args) => reference::metrics(&args),
        Command::Schema(SchemaCommand::Job) => print_json(&sheaf_job::file::schema()),
        Command::Pki(command) => pki::pki(command),
        Command::Init(args) => wait(init::init(args)),
        Command::Run(args) => wait(run::run(args)),
        Command::Plan(args) => wait(plan::plan(args)),
        Command::Predict(args) => wait(predict::predict(args)),
        Command::Models(ModelsCommand::List(args)) => wait(models::list(args)),
        Command::Models(ModelsCommand::Show(args)) => wait(models::show(args)),
        Command::Models(ModelsCommand::Export(args)) => wait(models::export(args)),
        Command::Models(ModelsCommand::Import(args)) => wait(import::import(args)),
        Command::Models(ModelsCommand::Compare(args)) => wait(compare::compare(args)),
        Command::Models(ModelsCommand::Reproduce(args)) => wait(again::reproduce(args)),
        Command::Models(ModelsCommand::Publish(args)) => wait(again::publish(args)),
        Command::Models(ModelsCommand::Promote(args)) => wait(aliases::promote(args)),
        Command::Models(ModelsCommand::Rollback(args)) => wait(aliases::rollback(args)),
        Command::Models(ModelsCommand::History(args)) => wait(aliases::history(args)),
        Command::Models(ModelsCommand::Card(args)) => wait(models::card(args)),
        Command::Serve(args) => serve::serve(*args),
        Command::Monitor(args) => wait(monitor::monitor(*args)),
        Command::Triggers(command) => wait(triggers::triggers(command)),
        Command::Store(StoreCommand::Clean(args)) => wait(clean::clean(args)),
        Command::Demo(args) => wait(demo::demo(args)),
    }
}

/// Runs an async command on a runtime with two threads.
fn wait<T>(future: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    wait_on(2, future)
}

/// The stack size of runtime threads. Ballista serializes query plans recursively, with up to 50 KiB per operator in a debug
/// build. Only the pages that are used take memory.
const THREAD_STACK_BYTES: usize = 128 << 20;

fn wait_on<T>(threads: usize, future: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads)
        .thread_stack_size(THREAD_STACK_BYTES)
        .enable_all()
        .build();
    let runtime = runtime.map_err(|e| Failure::new(Exit::Failed, format!("failed to start the async runtime: {e}")))?;
    let result = runtime.block_on(future);
    runtime.shutdown_timeout(std::time::Duration::from_millis(500));
    result
}

/// Awaits `future` with an optional timeout. `consequence` tells the user what continues after the timeout.
async fn within<T>(
    timeout: Option<Duration>,
    goes_on: &str,
    future: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let Some(timeout) = timeout else { return future.await };
    match tokio::time::timeout(timeout, future).await {
        Ok(result) => result,
        Err(_) => Err(Failure::new(Exit::Timeout, format!("timed out after {:.1} s; {goes_on}", timeout.as_secs_f64()))),
    }
}

/// Prints `value` as JSON, or as the human-readable text that `text` renders from it.
fn show(
    output: Format,
    value: &serde_json::Value,
    text: impl FnOnce(&serde_json::Value, &Look) -> String,
) -> Result<Exit, Failure> {
    match output {
        Format::Json => print_json(value),
        Format::Table => print(&text(value, &Look::stdout())),
    }
}

/// Prints a job's result, as JSON with sorted keys or as text.
fn print_result(output: Format, result: &JobResult) -> Result<Exit, Failure> {
    show(output, &serde_json::json!(result), |_, look| crate::render::job_result(result, look))
}

/// Prints one JSON value on standard output.
fn print_json(value: &serde_json::Value) -> Result<Exit, Failure> {
    let text = serde_json::to_string_pretty(value).map_err(|e| Failure::new(Exit::Failed, e.to_string()))?;
    print_raw(&text)
}

/// Prints a warning on standard error, with control characters escaped.
fn print_warning(warning: &str) {
    eprintln!("warning: {}", escape_message(warning));
}

/// Prints text for users on standard output, with control characters escaped.
fn print(text: &str) -> Result<Exit, Failure> {
    // Checked first because a log prints many lines, and detecting color support queries the terminal.
    let styled = text.contains('\u{1b}') && Look::stdout().color;
    if styled { print_raw(&escape_styled(text)) } else { print_raw(&escape_message(text)) }
}

/// Prints text on standard output without escaping. A broken pipe (`| head`) is not an error.
fn print_raw(text: &str) -> Result<Exit, Failure> {
    use std::io::Write as _;
    match writeln!(std::io::stdout(), "{}", text.trim_end()) {
        Err(e) if e.kind() != std::io::ErrorKind::BrokenPipe => {
            Err(Failure::new(Exit::Failed, format!("failed to write to standard output: {e}")))
        }
        _ => Ok(Exit::Done),
    }
}
