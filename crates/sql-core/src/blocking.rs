//! Runs long computations, such as planning a query or decoding its plan, without stalling the async runtime.
//!
//! A long computation on a Tokio worker thread can block the I/O driver and the timers of the whole runtime. On a Sheaf
//! worker, heartbeats would then stop. The coordinator would consider the worker lost and reassign its task to another
//! worker, which would stall in the same way.

use tokio::runtime::{Handle, RuntimeFlavor};

/// Calls `computation` on this thread. On a multi-threaded runtime, the thread's other tasks are first moved to another
/// thread.
pub fn run_blocking<T>(computation: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(computation),
        _ => computation(),
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use std::time::Duration;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_during_a_blocking_call() {
        let task = tokio::spawn(async {
            let (sender, receiver) = std::sync::mpsc::channel();
            tokio::spawn(async move { sender.send(7) });
            run_blocking(move || receiver.recv_timeout(Duration::from_secs(120)))
        });
        assert_eq!(task.await.unwrap(), Ok(7));
    }
}
