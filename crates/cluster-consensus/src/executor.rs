//! The dedicated thread on which Raft runs.
//!
//! It keeps Raft's timers and log writes from waiting behind the merging of partial results, query planning or type
//! inference, which share the runtime of the leader's term.

use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// A single-threaded runtime that runs until this value is dropped.
pub struct RaftExecutor {
    handle: Handle,
    /// Dropping this sender stops the runtime.
    _stop: oneshot::Sender<()>,
}

impl RaftExecutor {
    /// Spawns the thread and waits until its runtime has been built.
    pub fn start() -> std::io::Result<Self> {
        let (stop, stopped) = oneshot::channel::<()>();
        let (started, handle) = std::sync::mpsc::channel();
        // The runtime is created and dropped by its own thread, because tokio forbids dropping one in asynchronous code.
        std::thread::Builder::new().name("raft".into()).spawn(move || {
            match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    // The receiver is waiting in `start`, and `stopped` ends when its sender is dropped.
                    let _ = started.send(Ok(runtime.handle().clone()));
                    let _ = runtime.block_on(stopped);
                }
                Err(error) => drop(started.send(Err(error))),
            }
        })?;
        Ok(Self { handle: handle.recv().map_err(std::io::Error::other)??, _stop: stop })
    }

    /// Runs a future on Raft's thread. The tasks that it spawns stay there.
    pub async fn run<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> std::io::Result<T> {
        self.handle.spawn(future).await.map_err(std::io::Error::other)
    }
}
