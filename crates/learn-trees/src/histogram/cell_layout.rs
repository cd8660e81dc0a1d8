//! The positions of the features' cells in a gradient histogram.
//!
//! A *cell* holds the sums of one bin of one feature. In the *uniform* layout every feature has
//! [`CELLS_PER_FEATURE`] cells, which gives the fastest kernel. In a *compact* layout a feature has only as many cells
//! as bins, and a feature that is not sampled has none. The layout never affects the sums.

use std::ops::Range;
use std::sync::Arc;

use crate::{BINS_PER_WORD, CELLS_PER_FEATURE};

/// The upper limit on the number of rows in a small node, which stores its rows instead of cells.
pub(crate) const MAX_SMALL_NODE_ROWS: usize = 1_024;
/// The number of cells is padded to a multiple of this, which is one word of the serialized bitmap.
pub(crate) const CELL_ALIGNMENT: usize = 64;
/// The bit of the serialized row limit that marks a compact layout.
const COMPACT_FLAG: u16 = 1 << 15;

/// The cells of each feature of a histogram, and the size up to which a node stores its rows instead.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CellLayout {
    features: usize,
    /// The number of features that have cells.
    present_count: usize,
    /// For a compact layout, the first cell of each feature, followed by the end of the last one.
    offsets: Option<Arc<[u32]>>,
    max_small_rows: usize,
}

impl CellLayout {
    /// Creates the uniform layout. The rows of its small nodes take no more memory than the cells.
    pub fn uniform(features: usize) -> Self {
        let max_small_rows = MAX_SMALL_NODE_ROWS.min(features * CELLS_PER_FEATURE / (1 + features.div_ceil(BINS_PER_WORD)));
        Self { features, present_count: features, offsets: None, max_small_rows }
    }

    /// Creates a compact layout from the number of value bins of each feature, which is 0 for a feature without cells.
    pub(crate) fn compact(bin_counts: impl Iterator<Item = u8>) -> Self {
        let mut end = 0;
        let ends = bin_counts.map(|count| {
            // The bin for missing values follows the value bins.
            end += u32::from(count) + u32::from(count > 0);
            end
        });
        let offsets: Arc<[u32]> = std::iter::once(0).chain(ends).collect();
        let uniform = Self::uniform(offsets.len() - 1);
        let present_count = offsets.iter().zip(&offsets[1..]).filter(|(start, end)| start < end).count();
        Self { present_count, offsets: Some(offsets), ..uniform }
    }

    /// Lowers the number of rows that a small node may have.
    pub(crate) fn limit_small_rows(self, rows: usize) -> Self {
        Self { max_small_rows: self.max_small_rows.min(rows), ..self }
    }

    pub(crate) fn max_small_rows(&self) -> usize {
        self.max_small_rows
    }

    pub(crate) fn features(&self) -> usize {
        self.features
    }

    pub(crate) fn present_count(&self) -> usize {
        self.present_count
    }

    pub(crate) fn is_uniform(&self) -> bool {
        self.offsets.is_none()
    }

    /// Returns the number of cells, including padding.
    pub(crate) fn cell_count(&self) -> usize {
        self.offset(self.features).next_multiple_of(CELL_ALIGNMENT)
    }

    /// Returns the first cell of a feature, or the end of the last feature for an index of [`Self::features`].
    #[inline(always)]
    pub(crate) fn offset(&self, feature: usize) -> usize {
        self.offsets.as_ref().map_or(feature * CELLS_PER_FEATURE, |offsets| offsets[feature] as usize)
    }

    /// Returns the cells of a feature.
    #[inline(always)]
    pub(crate) fn cells(&self, feature: usize) -> Range<usize> {
        self.offset(feature)..self.offset(feature + 1)
    }

    /// Returns the features that have cells.
    pub(crate) fn present_features(&self) -> impl Iterator<Item = usize> {
        (0..self.features).filter(|&feature| !self.cells(feature).is_empty())
    }

    /// Returns the layout of a subrange of the features.
    pub(crate) fn slice(&self, features: Range<usize>) -> Self {
        let layout = if self.is_uniform() { Self::uniform(features.len()) } else { Self::compact(self.bin_counts(features)) };
        layout.limit_small_rows(self.max_small_rows)
    }

    fn bin_counts(&self, features: Range<usize>) -> impl Iterator<Item = u8> {
        features.map(|feature| self.cells(feature).len().saturating_sub(1) as u8)
    }

    /// Appends the serialized layout.
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        out.extend((self.features as u32).to_le_bytes());
        out.extend((self.max_small_rows as u16 | if self.is_uniform() { 0 } else { COMPACT_FLAG }).to_le_bytes());
        if !self.is_uniform() {
            out.extend(self.bin_counts(0..self.features));
        }
    }

    /// Reads the output of [`Self::write`], and returns the bytes after it. Returns `None` if it is truncated.
    pub(crate) fn read(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (features, bytes) = bytes.split_first_chunk()?;
        let (limit, bytes) = bytes.split_first_chunk()?;
        let (features, limit) = (u32::from_le_bytes(*features), u16::from_le_bytes(*limit));
        // Offsets must fit into 32 bits.
        features.checked_mul(CELLS_PER_FEATURE as u32)?;
        let (layout, bytes) = match limit & COMPACT_FLAG {
            0 => (Self::uniform(features as usize), bytes),
            _ => bytes.split_at_checked(features as usize).map(|(counts, rest)| (Self::compact(counts.iter().copied()), rest))?,
        };
        Some((layout.limit_small_rows(usize::from(limit & !COMPACT_FLAG)), bytes))
    }
}
