//! The pipes to the parent process. The end of the input cancels the running statement, and ends this process.

use std::io::{Read as _, Write as _};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use adbc_core::CancelHandle;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use sheaf_data_formats::database::process::DriverMessage;

/// The longest wait for a server to accept a cancellation.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(5);

/// The handle of the latest statement.
static CANCEL_HANDLE: Mutex<Option<Box<dyn CancelHandle>>> = Mutex::new(None);

/// Sets the statement that the end of the input cancels.
pub fn set_cancel_handle(handle: Box<dyn CancelHandle>) {
    *CANCEL_HANDLE.lock().unwrap_or_else(PoisonError::into_inner) = Some(handle);
}

/// Reads a line of JSON from standard input.
pub fn read_line<T: DeserializeOwned>() -> std::io::Result<T> {
    let mut line = String::new();
    std::io::stdin().read_line(&mut line)?;
    Ok(serde_json::from_slice(line.as_bytes())?)
}

/// The files that the parent sends on request.
pub struct InputFiles(Receiver<Bytes>);

impl InputFiles {
    /// Returns the next file, or `None` after the last.
    pub fn fetch(&self) -> std::io::Result<Option<Bytes>> {
        send(&DriverMessage::NextFile, &[])?;
        Ok(Some(self.0.recv().map_err(std::io::Error::other)?).filter(|content| !content.is_empty()))
    }
}

/// Starts the thread that reads the rest of standard input.
pub fn watch_input() -> std::io::Result<InputFiles> {
    let (sender, receiver) = channel();
    std::thread::Builder::new().name("input".into()).spawn(move || {
        // Any error means that the parent is gone, or no longer waits.
        while forward_file(&sender).is_ok() {}
        std::thread::spawn(|| {
            std::thread::sleep(CANCEL_TIMEOUT);
            std::process::exit(1);
        });
        // The lock is kept, so that no other statement starts. If the driver cannot cancel, closing its connection must do.
        let handle = CANCEL_HANDLE.lock().unwrap_or_else(PoisonError::into_inner);
        let _ = handle.as_deref().map(CancelHandle::try_cancel);
        std::process::exit(1);
    })?;
    Ok(InputFiles(receiver))
}

fn forward_file(sender: &Sender<Bytes>) -> std::io::Result<()> {
    let mut content = vec![0; read_line()?];
    std::io::stdin().read_exact(&mut content)?;
    sender.send(content.into()).map_err(std::io::Error::other)
}

/// Writes a message, and the bytes that it announces, to standard output.
pub fn send(message: &DriverMessage, content: &[u8]) -> std::io::Result<()> {
    let mut stdout = std::io::stdout().lock();
    writeln!(stdout, "{}", serde_json::to_string(message)?)?;
    stdout.write_all(content)?;
    stdout.flush()
}
