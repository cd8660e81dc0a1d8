//! Blocking access to the object stores, from threads inside or outside the runtime.

use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::{ExecutionError, UserCodeError};
use tokio::runtime::Handle;

/// The object stores, and the runtime that does their I/O.
pub(crate) struct BlockingStores {
    pub(crate) registry: StoreRegistry,
    pub(crate) runtime: Handle,
}

impl BlockingStores {
    /// Runs an operation and waits for it. Unlike `block_on`, this does not panic while the runtime shuts down.
    pub(crate) fn wait_for<T: Send + 'static>(
        &self,
        operation: impl Future<Output = Result<T, ExecutionError>> + Send + 'static,
    ) -> Result<T, UserCodeError> {
        let (sender, receiver) = std::sync::mpsc::channel();
        self.runtime.spawn(async move {
            let result = operation.await;
            // The receiver waits for this message, so sending cannot fail.
            let _ = sender.send(result);
        });
        match receiver.recv() {
            Ok(Ok(value)) => Ok(value),
            Ok(Err(error)) if error.retry || error.own => Err(UserCodeError::Unavailable(error.message)),
            Ok(Err(error)) => Err(UserCodeError::Failed(error.message)),
            Err(_) => Err(UserCodeError::Unavailable("the process is shutting down".to_owned())),
        }
    }
}
