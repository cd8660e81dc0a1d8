//! Python subprocesses that run user code beside a worker, a model server or a command.
//!
//! The program links no Python. It embeds the package in `runner/`, starts long-lived interpreters with it, and
//! exchanges messages with them over Unix sockets. This isolates crashes and hangs, but it is not a sandbox.

pub mod bundle;
mod command;
mod frame;
mod host;
mod kept;
mod local_files;
mod memo;
mod options;
mod output;
mod pool;
mod process;
mod services;
mod store;
#[cfg(test)]
mod tests;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use host::PythonHost;
pub use options::PythonOptions;
pub use services::TurnSource;

/// Locks a mutex even if it is poisoned, so that subprocesses are still stopped after a panic.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
