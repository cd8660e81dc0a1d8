//! Blocking access to the object stores, from threads inside or outside the runtime.

use sheaf_data_storage::checksum;
use sheaf_data_storage::json_store::JsonStore;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::{ExecutionError, UserCodeError};
use tokio::runtime::Handle;

use crate::frame::{read_frame, write_frame};

/// The content of a file that holds one frame with a checksum.
pub(crate) struct StoredFrame {
    pub(crate) json: Vec<u8>,
    pub(crate) payloads: Vec<Vec<u8>>,
}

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

    /// Writes a frame unless its file exists, and returns whether it was written.
    pub(crate) fn create_frame(
        &self,
        files: &JsonStore,
        name: &str,
        json: &[u8],
        payloads: &[&[u8]],
    ) -> Result<bool, UserCodeError> {
        let mut content = Vec::new();
        write_frame(&mut content, json, payloads)
            .map_err(|error| UserCodeError::Failed(format!("cannot encode {name}: {error}")))?;
        let sealed = checksum::seal(name, content);
        let (files, name) = (files.clone(), name.to_owned());
        self.wait_for(async move { files.create_bytes(&name, sealed).await })
    }

    /// Reads a frame, or returns `None` if its file does not exist.
    pub(crate) fn read_frame(&self, files: &JsonStore, name: &str) -> Result<Option<StoredFrame>, UserCodeError> {
        Ok(self.read_frames(files, &[name])?.pop().flatten())
    }

    /// Reads several frames at the same time.
    pub(crate) fn read_frames(
        &self,
        files: &JsonStore,
        names: &[impl AsRef<str>],
    ) -> Result<Vec<Option<StoredFrame>>, UserCodeError> {
        let start_read = |name: &str| {
            let (files, name) = (files.clone(), name.to_owned());
            self.runtime.spawn(async move { files.read_bytes(&name).await })
        };
        let reads: Vec<_> = names.iter().map(|name| start_read(name.as_ref())).collect();

        let mut frames = Vec::new();
        for (name, read) in names.iter().map(AsRef::as_ref).zip(reads) {
            let sealed =
                self.wait_for(async move { read.await.map_err(|error| ExecutionError::internal(error.to_string()))? })?;
            let decode = |sealed| {
                let frame = checksum::unseal(name, &sealed).and_then(|content| read_frame(&content[..]).ok());
                let (json, payloads) = frame.ok_or_else(|| describe_corruption(files, name))?;
                Ok(StoredFrame { json, payloads })
            };
            frames.push(sealed.map(decode).transpose()?);
        }
        Ok(frames)
    }
}

pub(crate) fn describe_corruption(files: &JsonStore, name: &str) -> UserCodeError {
    UserCodeError::Unavailable(format!("{} is missing or corrupt; check the store, or delete the file", files.location(name)))
}
