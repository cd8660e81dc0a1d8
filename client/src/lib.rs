//! Command-line client: the `sheaf` program.
//!
//! Contains argument parsing (clap), the commands, the embedded cluster, and terminal and HTML output. Server logic
//! lives in the coordinator, worker and serving crates.

mod allocator;
mod atomic_file;
pub mod cli;
pub mod command;
pub mod connect;
pub mod context;
pub mod embedded;
pub mod error;
#[cfg(test)]
mod golden;
mod machine_memory;
mod open_file_limit;
pub mod render;
pub mod row_output;
pub mod source_map;
mod starter_job;
pub mod top;
pub mod watch;

use std::process::ExitCode;

/// Runs the program: parses the arguments, executes the command and returns the exit code.
pub fn main() -> ExitCode {
    allocator::configure();
    open_file_limit::raise_limit();
    match cli::parse() {
        Ok(arguments) => command::dispatch(arguments).into(),
        Err(exit) => exit.into(),
    }
}
