//! Graceful shutdown. The first SIGTERM or Ctrl-C asks the process to drain, and the second stops it immediately.

use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

/// The kind of shutdown that has been requested, in increasing order of urgency.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ShutdownRequest {
    /// No signal has been received.
    NotRequested,
    /// After the first signal: finish the work in progress, then exit.
    Graceful,
    /// After the second signal: exit immediately.
    Immediate,
}

/// Watches for shutdown requests. All clones see the same requests.
#[derive(Debug, Clone)]
pub struct ShutdownSignal {
    receiver: watch::Receiver<ShutdownRequest>,
}

impl ShutdownSignal {
    /// Installs handlers for SIGTERM and SIGINT on the current tokio runtime.
    pub fn listen() -> std::io::Result<Self> {
        let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
        let (sender, receiver) = watch::channel(ShutdownRequest::NotRequested);
        tokio::spawn(async move {
            for urgency in [ShutdownRequest::Graceful, ShutdownRequest::Immediate] {
                tokio::select! {
                    _ = terminate.recv() => {}
                    _ = interrupt.recv() => {}
                }
                sender.send_replace(urgency);
            }
            // No request is more urgent than `Immediate`. Keep the sender alive until all receivers are gone.
            sender.closed().await;
        });
        Ok(Self { receiver })
    }

    /// Creates a signal that is triggered through the returned sender, for tests and for callers that manage shutdown
    /// themselves.
    pub fn manual() -> (watch::Sender<ShutdownRequest>, Self) {
        let (sender, receiver) = watch::channel(ShutdownRequest::NotRequested);
        (sender, Self { receiver })
    }

    /// Returns the most urgent request so far.
    pub fn current(&self) -> ShutdownRequest {
        *self.receiver.borrow()
    }

    /// Waits for a request that is at least as urgent as `at_least`, and returns it.
    pub async fn wait_for(&mut self, at_least: ShutdownRequest) -> ShutdownRequest {
        // Copy the value, because the borrow guard must not be held across the `await` below.
        let request = self.receiver.wait_for(|request| *request >= at_least).await.map(|request| *request);
        match request {
            Ok(request) => request,
            // The sender is gone, so no request can arrive.
            Err(_) => std::future::pending().await,
        }
    }
}
