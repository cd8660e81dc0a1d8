//! Software prefetching of the next rows of all numeric columns, which are more than the hardware prefetcher can track.
//!
//! A core waits once about 20 cache misses are outstanding. A kernel therefore issues the prefetches for a block of rows
//! in portions between its computations, so that the two overlap.

use sheaf_learn_core::kernels::DesignMatrix;
use sheaf_learn_core::kernels::design_matrix::DesignColumn;
use sheaf_numeric::simd::{LANES, prefetch_l2};

pub(super) const CACHE_LINE_BYTES: usize = 64;
/// The prefetch distance in rows.
const PREFETCH_ROWS: usize = 3 * LANES;
/// The number of cache lines that are prefetched together.
const GROUP_LINES: usize = 8;

/// The prefetches for one block of rows at a time. The default has none.
#[derive(Default)]
pub(super) struct BlockPrefetcher {
    /// The cache lines to prefetch during the first block, in groups whose values have the same size.
    groups: Vec<([*const u8; GROUP_LINES], usize)>,
    first_row: usize,
    /// The number of `groups` that have been prefetched for the current block.
    issued: usize,
}

impl BlockPrefetcher {
    pub(super) fn new(design: &DesignMatrix<'_>, block_rows: usize) -> Self {
        let mut groups = Vec::new();
        for size in [size_of::<f32>(), size_of::<f64>()] {
            let starts = design.columns.iter().filter_map(|(_, column)| match column {
                DesignColumn::F32(values) if size == size_of::<f32>() => Some(values.as_ptr().cast::<u8>()),
                DesignColumn::F64(values) if size == size_of::<f64>() => Some(values.as_ptr().cast()),
                _ => None,
            });
            let offsets = (PREFETCH_ROWS * size..(PREFETCH_ROWS + block_rows) * size).step_by(CACHE_LINE_BYTES);
            let lines: Vec<_> = starts.flat_map(|start| offsets.clone().map(move |offset| start.wrapping_add(offset))).collect();
            groups.extend(lines.chunks(GROUP_LINES).map(|lines| (std::array::from_fn(|index| lines[index % lines.len()]), size)));
        }
        Self { issued: groups.len(), groups, first_row: 0 }
    }

    /// Moves to the block that starts at `first_row`, after the remaining prefetches of the previous block.
    #[inline(always)]
    pub(super) fn start_block(&mut self, first_row: usize) {
        self.issue(self.groups.len());
        self.first_row = first_row;
        self.issued = 0;
    }

    /// Returns the number of groups per block.
    pub(super) fn count_groups(&self) -> usize {
        self.groups.len()
    }

    /// Prefetches up to `count` more groups.
    #[inline(always)]
    pub(super) fn issue(&mut self, count: usize) {
        let end = self.groups.len().min(self.issued + count);
        for (lines, size) in &self.groups[self.issued..end] {
            let offset = self.first_row * size;
            lines.iter().for_each(|line| prefetch_l2(line.wrapping_add(offset)));
        }
        self.issued = end;
    }
}
