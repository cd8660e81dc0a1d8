//! Buffer pool for the packed cells of histograms.
//!
//! Every step of a distributed tree builds, slices and decodes dozens of histograms of the same few sizes. Each thread
//! therefore keeps the buffers that it has dropped last, which are still in its cache.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};

/// The number of buffers that a thread keeps.
const MAX_FREE_BUFFERS: usize = 32;
/// The size of the largest buffer that is kept, so a thread holds at most 2 MiB.
const MAX_FREE_CELLS: usize = 8_192;

thread_local! {
    /// The free buffers, with the most recent one first.
    static FREE_BUFFERS: RefCell<VecDeque<Vec<u64>>> = const { RefCell::new(VecDeque::new()) };
}

/// Packed cells whose memory returns to the pool when they are dropped.
#[derive(Debug, Clone, Default)]
pub(crate) struct CellBuffer(Vec<u64>);

impl CellBuffer {
    /// Returns an empty buffer with room for exactly `cells`. A larger one would hold memory that no budget counts.
    fn with_capacity(cells: usize) -> Self {
        let reused = FREE_BUFFERS.with_borrow_mut(|free| free.remove(free.iter().position(|buffer| buffer.capacity() == cells)?));
        Self(reused.unwrap_or_else(|| Vec::with_capacity(cells)))
    }

    pub(super) fn zeroed(cells: usize) -> Self {
        let mut buffer = Self::with_capacity(cells);
        buffer.0.resize(cells, 0);
        buffer
    }

    pub(super) fn copy_of(cells: &[u64]) -> Self {
        let mut buffer = Self::with_capacity(cells.len());
        buffer.0.extend_from_slice(cells);
        buffer
    }

    /// Truncates the buffer, or extends it with zeros.
    pub(super) fn resize(&mut self, cells: usize) {
        if self.0.is_empty() {
            *self = Self::zeroed(cells);
        } else {
            self.0.resize(cells, 0);
        }
    }

    pub(super) fn as_mut_vec(&mut self) -> &mut Vec<u64> {
        &mut self.0
    }

    pub(super) fn into_vec(mut self) -> Vec<u64> {
        std::mem::take(&mut self.0)
    }
}

impl From<Vec<u64>> for CellBuffer {
    fn from(cells: Vec<u64>) -> Self {
        Self(cells)
    }
}

impl Deref for CellBuffer {
    type Target = [u64];

    fn deref(&self) -> &[u64] {
        &self.0
    }
}

impl DerefMut for CellBuffer {
    fn deref_mut(&mut self) -> &mut [u64] {
        &mut self.0
    }
}

impl Drop for CellBuffer {
    fn drop(&mut self) {
        if !(1..=MAX_FREE_CELLS).contains(&self.0.capacity()) {
            return;
        }
        let mut buffer = std::mem::take(&mut self.0);
        buffer.clear();
        // A thread that is ending may have no pool any more, and then simply frees the buffer.
        FREE_BUFFERS
            .try_with(|free| {
                let mut free = free.borrow_mut();
                free.truncate(MAX_FREE_BUFFERS - 1);
                free.push_front(buffer);
            })
            .ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dropped_buffer_is_reused_without_its_cells() {
        let buffer = CellBuffer::copy_of(&[7; 64]);
        let address = buffer.as_ptr();
        drop(buffer);

        let smaller = CellBuffer::zeroed(63);
        let equal = CellBuffer::zeroed(64);
        assert_ne!(smaller.as_ptr(), address);
        assert_eq!((equal.as_ptr(), &equal[..]), (address, &[0; 64][..]));
    }

    #[test]
    fn the_pool_is_bounded() {
        drop(vec![CellBuffer::zeroed(MAX_FREE_CELLS); MAX_FREE_BUFFERS + 1]);
        drop(CellBuffer::zeroed(MAX_FREE_CELLS + 1));
        let sizes: Vec<usize> = FREE_BUFFERS.with_borrow(|free| free.iter().map(Vec::capacity).collect());
        assert_eq!(sizes, [MAX_FREE_CELLS; MAX_FREE_BUFFERS]);
    }
}
