//! Graceful shutdown. The first SIGTERM or Ctrl-C asks the process to drain, and the second stops it immediately.

use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

/// The kind of shutdown that has been requested, in increasing order of urgency.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Asked {
    /// No signal has been received.
    No,
    /// After the first signal: finish the work in progress, then exit.
    ToLeave,
    /// After the second signal: exit immediately.
    ToStop,
}

/// Watches for shutdown requests. All clones see the same requests.
#[derive(Debug, Clone)]
pub struct Shutdown {
    asked: watch::Receiver<Asked>,
}

impl Shutdown {
    /// Installs handlers for SIGTERM and SIGINT on the current tokio runtime.
    pub fn listen() -> std::io::Result<Self> {
        let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
        let (sender, asked) = watch::channel(Asked::No);
        tokio::spawn(async move {
            for urgency in [Asked::ToLeave, Asked::ToStop] {
                tokio::select! {
                    _ = terminate.recv() => {}
                    _ = interrupt.recv() => {}
                }
                sender.send_replace(urgency);
            }
            // There is no higher level. Keep the sender alive until all receivers are gone.
            sender.closed().await;
        });
        Ok(Self { asked })
    }

    /// Creates a signal that is triggered through the returned sender, for tests and for callers that manage shutdown
    /// themselves.
    pub fn by_hand() -> (watch::Sender<Asked>, Self) {
        let (sender, asked) = watch::channel(Asked::No);
        (sender, Self { asked })
    }

    /// Returns the most urgent request so far.
    pub fn so_far(&self) -> Asked {
        *self.asked.borrow()
    }

    /// Waits for a request that is at least as urgent as `at_least`, and returns it.
    pub async fn asked(&mut self, at_least: Asked) -> Asked {
        // Copy the value, because the borrow guard must not be held across the `await` below.
        let asked = self.asked.wait_for(|asked| *asked >= at_least).await.map(|asked| *asked);
        match asked {
            Ok(asked) => asked,
            // The sender is gone, so no request can arrive.
            Err(_) => std::future::pending().await,
        }
    }
}
