//! A memory budget for formats in which a small file can describe a huge model, such as an ONNX graph that concatenates a
//! tensor with itself again and again.

use super::ImportError;

/// The base allowance of every file, regardless of its size.
const BASE_BYTES: usize = 256 << 20;
/// The additional allowance per byte of the file.
const BYTES_PER_FILE_BYTE: usize = 64;

/// The number of bytes that an import may still allocate. Freed memory is not credited back, so the budget also bounds
/// the running time.
pub struct MemoryBudget {
    remaining: usize,
}

impl MemoryBudget {
    /// Creates the budget of a file with this content.
    pub fn for_file(bytes: &[u8]) -> Self {
        Self { remaining: bytes.len().saturating_mul(BYTES_PER_FILE_BYTE).saturating_add(BASE_BYTES) }
    }

    /// Accounts for `count` items of `bytes` each, before they are allocated.
    ///
    /// # Errors
    /// Returns an error if the budget is exhausted.
    pub fn reserve(&mut self, count: usize, bytes: usize) -> Result<(), ImportError> {
        self.remaining = self.remaining.checked_sub(count.saturating_mul(bytes)).ok_or_else(|| {
            let message = format!("the model needs more than {BYTES_PER_FILE_BYTE} times the size of its file in memory");
            ImportError::new(message, "the file is probably corrupt; export the model again")
        })?;
        Ok(())
    }
}
