//! The merged histogram of a node, in the form used for split search and histogram subtraction.
//!
//! A *cell* holds the quantized gradient and Hessian sums of one bin of one feature. It is one packed 64-bit word,
//! (gradient << 32) + Hessian, if neither half can overflow, and a pair of `i64` otherwise. Packed words are added and
//! subtracted without unpacking. The representation depends only on the number of rows.

use super::cell_layout::CellLayout;
use super::small_node_rows::{self, SmallNodeRows};
use crate::loss::gradient_pair::{FeatureHistogram, GradientPair, MAX_PACKED_ROWS, pack_sums, unpack};

/// The histogram of a range of features.
#[derive(Debug, Clone, PartialEq)]
pub enum NodeSums {
    /// Packed cells, for at most [`MAX_PACKED_ROWS`] rows.
    Packed(CellLayout, Vec<u64>),
    /// Cells of two `i64` values, for any number of rows.
    Wide(CellLayout, Vec<GradientPair>),
    /// The rows themselves, for a small node.
    Rows(SmallNodeRows),
}

impl NodeSums {
    /// Packs the cells if `rows` is small enough.
    fn pack_if_possible(self, rows: u64) -> Self {
        match self {
            NodeSums::Wide(layout, pairs) if rows <= MAX_PACKED_ROWS as u64 => {
                NodeSums::Packed(layout, pairs.into_iter().map(pack_sums).collect())
            }
            sums => sums,
        }
    }

    /// Returns the number of cells, or the number of words for a node stored as rows.
    pub fn len(&self) -> usize {
        match self {
            NodeSums::Rows(small_rows) => small_rows.words().len(),
            NodeSums::Packed(_, words) => words.len(),
            NodeSums::Wide(_, pairs) => pairs.len(),
        }
    }

    /// Returns whether there are no cells.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns a reader for the cells of individual features.
    pub fn reader(&self) -> NodeSumsReader<'_> {
        self.reader_for(1)
    }

    /// Returns a reader that is efficient for reading `feature_count` features in ascending order.
    pub(crate) fn reader_for(&self, feature_count: usize) -> NodeSumsReader<'_> {
        match self {
            NodeSums::Packed(layout, words) => NodeSumsReader::Packed(layout, words),
            NodeSums::Wide(layout, pairs) => NodeSumsReader::Wide(layout, pairs),
            NodeSums::Rows(small_rows) => NodeSumsReader::Rows(small_node_rows::SmallNodeReader::new(small_rows, feature_count)),
        }
    }

    /// Returns the sums of all rows, or 0 if there are no features.
    pub fn total(&self) -> GradientPair {
        match self {
            NodeSums::Rows(small_rows) => small_rows.total(),
            sums if sums.is_empty() => [0; 2],
            sums => sums.reader().feature(0).total(),
        }
    }

    /// Subtracts the histogram of a subset of the rows. `rows` is the number of rows that remain.
    #[must_use]
    pub fn subtract(mut self, subset: &Self, rows: u64) -> Self {
        match (&mut self, subset) {
            (NodeSums::Packed(_, parent), NodeSums::Packed(_, subset)) => {
                parent.iter_mut().zip(subset).for_each(|(parent, subset)| *parent = parent.wrapping_sub(*subset));
            }
            (NodeSums::Wide(_, parent), NodeSums::Packed(_, subset)) => {
                parent.iter_mut().zip(subset).for_each(|(parent, &subset)| subtract(parent, unpack(subset)));
            }
            (NodeSums::Wide(_, parent), NodeSums::Wide(_, subset)) => {
                parent.iter_mut().zip(subset).for_each(|(parent, subset)| subtract(parent, *subset))
            }
            (NodeSums::Packed(layout, parent), NodeSums::Rows(subset)) => subset.add_to_cells(layout, u64::wrapping_neg, parent),
            (NodeSums::Wide(layout, parent), NodeSums::Rows(subset)) => {
                let mut cells = vec![0; parent.len()];
                subset.add_to_cells(layout, |pair| pair, &mut cells);
                parent.iter_mut().zip(cells).for_each(|(parent, subset)| subtract(parent, unpack(subset)));
            }
            (NodeSums::Packed(..), NodeSums::Wide(..)) | (NodeSums::Rows(_), _) => {
                panic!("cannot subtract a histogram with more rows than its parent")
            }
        }
        self.pack_if_possible(rows)
    }
}

/// Reads the cells of individual features, indexed from the start of the histogram's range.
pub enum NodeSumsReader<'a> {
    /// Reads [`NodeSums::Packed`].
    Packed(&'a CellLayout, &'a [u64]),
    /// Reads [`NodeSums::Wide`].
    Wide(&'a CellLayout, &'a [GradientPair]),
    /// Reads [`NodeSums::Rows`].
    Rows(small_node_rows::SmallNodeReader<'a>),
}

impl NodeSumsReader<'_> {
    /// Returns the cells of a feature.
    ///
    /// # Panics
    /// Panics if the feature is out of bounds.
    #[inline(always)]
    pub fn feature(&mut self, feature: usize) -> FeatureHistogram<'_> {
        match self {
            NodeSumsReader::Packed(layout, words) => FeatureHistogram::Packed(&words[layout.cells(feature)]),
            NodeSumsReader::Wide(layout, pairs) => FeatureHistogram::Wide(&pairs[layout.cells(feature)]),
            NodeSumsReader::Rows(rows) => rows.feature(feature),
        }
    }

    /// Returns whether [`Self::occupied_bins`] is faster than [`Self::feature`], because the node has very few rows.
    pub(crate) fn is_sparse(&self) -> bool {
        matches!(self, NodeSumsReader::Rows(rows) if rows.is_sparse())
    }

    /// Replaces `out` with the bins of a feature whose sums are not zero, and those sums, in ascending order.
    pub fn occupied_bins(&mut self, feature: usize, out: &mut Vec<(u8, GradientPair)>) {
        if let NodeSumsReader::Rows(rows) = self
            && rows.is_sparse()
        {
            return rows.occupied_bins(feature, out);
        }
        let cells = self.feature(feature);
        out.clear();
        out.reserve(cells.cell_count());
        // A bitset of the occupied cells avoids an unpredictable branch per cell.
        for first in (0..cells.cell_count()).step_by(64) {
            let bins = (first..cells.cell_count().min(first + 64)).rev();
            let mut occupied =
                bins.fold(0, |bits, bin| bits << 1 | u64::from(cells.bin_sums(bin)[0] | cells.bin_sums(bin)[1] != 0));
            while occupied != 0 {
                let bin = first + occupied.trailing_zeros() as usize;
                out.push((bin as u8, cells.bin_sums(bin)));
                occupied &= occupied - 1;
            }
        }
    }
}

fn subtract(total: &mut GradientPair, subset: GradientPair) {
    *total = [total[0] - subset[0], total[1] - subset[1]];
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::CELLS_PER_FEATURE;

    impl FeatureHistogram<'_> {
        /// Returns all cells, unpacked and padded with zeros.
        pub(crate) fn pairs(&self) -> [GradientPair; CELLS_PER_FEATURE] {
            std::array::from_fn(|bin| if bin < self.cell_count() { self.bin_sums(bin) } else { [0; 2] })
        }
    }

    fn from_pairs(pairs: Vec<GradientPair>, rows: u64) -> NodeSums {
        NodeSums::Wide(CellLayout::uniform(2), pairs).pack_if_possible(rows)
    }

    #[test]
    fn subtraction_works_for_packed_and_wide_cells() {
        let limit = MAX_PACKED_ROWS as u64;
        let pairs = |step: i64| -> Vec<GradientPair> {
            (0..2 * CELLS_PER_FEATURE as i64).map(|i| [step * (i % 7 - 3), step * (i % 5)]).collect()
        };
        let difference = |a: i64, b: i64| -> Vec<GradientPair> {
            pairs(a).iter().zip(pairs(b)).map(|(a, b)| [a[0] - b[0], a[1] - b[1]]).collect()
        };
        for (parent_rows, subset_rows, remaining_rows) in [
            (3 * limit, limit / 2, limit + 1),
            (limit + 10, limit / 2, limit / 2 + 10),
            (100, 40, 60),
            (3 * limit, 2 * limit, limit),
        ] {
            let sums = from_pairs(pairs(900), parent_rows);
            assert_eq!(matches!(sums, NodeSums::Packed(..)), parent_rows <= limit);
            let remaining_sums = sums.subtract(&from_pairs(pairs(400), subset_rows), remaining_rows);
            assert_eq!(matches!(remaining_sums, NodeSums::Packed(..)), remaining_rows <= limit);
            assert_eq!([0, 1].map(|j| remaining_sums.reader().feature(j).pairs()).concat(), difference(900, 400));
            let total = difference(900, 400)[CELLS_PER_FEATURE..].iter().fold([0; 2], |t, c| [t[0] + c[0], t[1] + c[1]]);
            assert_eq!(
                (remaining_sums.reader().feature(1).total(), remaining_sums.reader().feature(0).bin_sums(9)),
                (total, difference(900, 400)[9])
            );
        }
    }
}
