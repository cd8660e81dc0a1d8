//! Test helper that captures progress output in memory.

use std::io::{Result, Write};
use std::sync::{Arc, Mutex, PoisonError};

use super::ProgressReporter;

/// A buffer of captured progress output. Clones share the buffer.
#[derive(Clone, Default)]
pub struct CapturedOutput(Arc<Mutex<Vec<u8>>>);

impl CapturedOutput {
    /// Returns everything that was written so far.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.0.lock().unwrap_or_else(PoisonError::into_inner)).into_owned()
    }
}

impl Write for CapturedOutput {
    fn write(&mut self, bytes: &[u8]) -> Result<usize> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> Result<()> {
        Ok(())
    }
}

/// Returns a reporter that writes plain lines, and the buffer that receives them.
pub fn capture_progress() -> (ProgressReporter, CapturedOutput) {
    let output = CapturedOutput::default();
    (ProgressReporter::lines(Box::new(output.clone())), output)
}
