//! Runs long computations, such as planning a query or decoding its plan, without stalling the async runtime.
//!
//! A Tokio thread that computes may hold the I/O driver and the timers of its whole runtime. Heartbeats then stop, the worker
//! counts as lost, and its task goes to a worker that stalls in the same way.

use tokio::runtime::{Handle, RuntimeFlavor};

/// Calls `work` on this thread, after handing the thread's other tasks to another one if the runtime can do that.
pub fn run_blocking<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use std::time::Duration;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_during_the_work() {
        let task = tokio::spawn(async {
            let (sender, receiver) = std::sync::mpsc::channel();
            tokio::spawn(async move { sender.send(7) });
            run_blocking(move || receiver.recv_timeout(Duration::from_secs(120)))
        });
        assert_eq!(task.await.unwrap(), Ok(7));
    }
}
