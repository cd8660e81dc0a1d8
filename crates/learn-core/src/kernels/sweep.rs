//! Software-pipelined sweep over the columns of a design matrix: the inner loop of the margin and gradient kernels.
//!
//! One loop computes the margins (raw predictions) of the next chunk of rows and the gradient sums of the previous
//! chunk, so memory reads overlap with computation on cached data. Adjacent numeric columns are processed together, but
//! each row's margin still adds them one at a time in column order.
//!
//! A *block* is [`LANES`] consecutive rows of a column, and a *part* is the portion of a block that fits in one SIMD
//! register.

#![expect(clippy::needless_range_loop, reason = "one index addresses several arrays and selects the register within a block")]

use sheaf_numeric::simd::{LANES, SimdVector, prefetch_l2};

use super::accumulate::{self, FeatureAccumulators};
use super::design_matrix::{DesignColumn, DesignMatrix};
use super::{CHUNK, ColumnFloat, MAX_PARTS};
use crate::kernels::linear_predictor::{LinearPredictor, add_categorical, add_sparse};

/// The prefetch distance, in rows.
const PREFETCH_DISTANCE: usize = 256;
/// The number of cache lines to prefetch per block of rows between sweeps.
const LINES_PER_BLOCK: usize = 8;
/// The size of a cache line.
const CACHE_LINE_BYTES: usize = 64;

/// The rows of a column, grouped into lane blocks.
type Blocks<'a, T> = &'a [[T; LANES]];

/// `G` adjacent numeric columns of the same type, with their shifts and coefficients.
struct ColumnGroup<'a, T, const G: usize> {
    /// The rows whose margins are computed.
    margin_rows: [&'a [T]; G],
    /// The rows whose gradient sums are accumulated.
    gradient_rows: [&'a [T]; G],
    shift: [f64; G],
    weight: [f64; G],
}

/// The inputs of one sweep.
pub(super) struct ColumnSweep<'s, 'a> {
    pub design: &'s DesignMatrix<'a>,
    pub linear: &'s LinearPredictor<'s>,
    /// The first row whose margin is computed.
    pub margin_start: usize,
    /// The row that the first residual belongs to.
    pub residual_start: usize,
}

impl ColumnSweep<'_, '_> {
    /// Sweeps over all columns.
    ///
    /// If `MARGINS` is set, adds their contributions to `out`. If `SUMS` is set, adds their dot products with
    /// `residual` to `sums`. If both are set, `out` and `residual` must have the same length.
    #[inline(always)]
    pub(super) fn run<V: SimdVector, const MARGINS: bool, const SUMS: bool>(
        &self,
        out: &mut [f64],
        residual: &[f64],
        sums: &mut FeatureAccumulators,
    ) {
        let columns = &self.design.columns;
        let mut column_index = 0;
        while column_index < columns.len() {
            let (first_feature, column) = columns[column_index];
            // Each arm evaluates to the number of columns that it processed.
            column_index += match column {
                DesignColumn::F32(_) => self.run_numeric::<V, f32, MARGINS, SUMS>(column_index, out, residual, sums),
                DesignColumn::F64(_) => self.run_numeric::<V, f64, MARGINS, SUMS>(column_index, out, residual, sums),
                DesignColumn::Code { codes, width } => {
                    if MARGINS {
                        add_categorical(codes, &self.linear.weight[first_feature..first_feature + width], self.margin_start, out);
                    }
                    if SUMS {
                        accumulate::accumulate_categorical(
                            codes,
                            self.residual_start,
                            residual,
                            &mut sums.feature_sums[first_feature..first_feature + width],
                        );
                    }
                    1
                }
                DesignColumn::Sparse { offsets, entries, width } => {
                    if MARGINS {
                        add_sparse(
                            offsets,
                            entries,
                            &self.linear.weight[first_feature..first_feature + width],
                            self.margin_start,
                            out,
                        );
                    }
                    if SUMS {
                        accumulate::accumulate_sparse(
                            offsets,
                            entries,
                            self.residual_start,
                            residual,
                            &mut sums.feature_sums[first_feature..first_feature + width],
                        );
                    }
                    1
                }
                DesignColumn::Packed { offsets, entries, width } => {
                    if MARGINS {
                        add_sparse(
                            offsets,
                            entries,
                            &self.linear.weight[first_feature..first_feature + width],
                            self.margin_start,
                            out,
                        );
                    }
                    if SUMS {
                        accumulate::accumulate_sparse(
                            offsets,
                            entries,
                            self.residual_start,
                            residual,
                            &mut sums.feature_sums[first_feature..first_feature + width],
                        );
                    }
                    1
                }
            };
        }
    }

    /// Processes as many adjacent numeric columns as possible, starting at `first_column`, and returns how many.
    #[inline(always)]
    fn run_numeric<V: SimdVector, T: ColumnFloat, const MARGINS: bool, const SUMS: bool>(
        &self,
        first_column: usize,
        out: &mut [f64],
        residual: &[f64],
        sums: &mut FeatureAccumulators,
    ) -> usize {
        let lanes = if SUMS { &mut sums.lanes[first_column..] } else { &mut [] };
        // Take as many columns as there are registers for their accumulators.
        if V::PARTS <= 2
            && let Some(group) = self.column_group::<T, 4>(first_column, out.len(), residual.len())
        {
            group.run::<V, MARGINS, SUMS>(out, residual, lanes);
            return 4;
        }
        if let Some(group) = self.column_group::<T, 2>(first_column, out.len(), residual.len()) {
            group.run::<V, MARGINS, SUMS>(out, residual, lanes);
            return 2;
        }
        if let Some(group) = self.column_group::<T, 1>(first_column, out.len(), residual.len()) {
            group.run::<V, MARGINS, SUMS>(out, residual, lanes);
        }
        1
    }

    /// Returns the `G` columns starting at `first_column`, or `None` unless they all exist and have element type `T`.
    #[inline(always)]
    fn column_group<'s, T: ColumnFloat, const G: usize>(
        &'s self,
        first_column: usize,
        margin_len: usize,
        residual_len: usize,
    ) -> Option<ColumnGroup<'s, T, G>> {
        let columns = self.design.columns.get(first_column..first_column + G)?;
        let mut group = ColumnGroup { margin_rows: [&[]; G], gradient_rows: [&[]; G], shift: [0.0; G], weight: [0.0; G] };
        for (g, (feature_index, column)) in columns.iter().enumerate() {
            let x = T::column_values(column)?;
            group.margin_rows[g] = &x[self.margin_start..self.margin_start + margin_len];
            group.gradient_rows[g] = &x[self.residual_start..self.residual_start + residual_len];
            (group.shift[g], group.weight[g]) = (self.linear.shift[*feature_index], self.linear.weight[*feature_index]);
        }
        Some(group)
    }
}

impl<T: ColumnFloat, const G: usize> ColumnGroup<'_, T, G> {
    /// Processes the complete blocks with SIMD instructions, and the remaining rows one at a time.
    #[inline(always)]
    fn run<V: SimdVector, const MARGINS: bool, const SUMS: bool>(
        &self,
        out: &mut [f64],
        residual: &[f64],
        lanes: &mut [[f64; LANES]],
    ) {
        let (out, out_tail) = out.as_chunks_mut::<LANES>();
        let (residual, residual_tail) = residual.as_chunks::<LANES>();
        let blocks = if MARGINS { out.len() } else { residual.len() };
        self.run_blocks::<V, MARGINS, SUMS>(&mut out[..], residual, lanes);
        let tail_start = blocks * LANES;
        for g in 0..G {
            let (shift, weight) = (self.shift[g], self.weight[g]);
            if MARGINS {
                for (o, x) in out_tail.iter_mut().zip(&self.margin_rows[g][tail_start..]) {
                    *o += (x.as_f64() - shift) * weight;
                }
            }
            if SUMS {
                for (l, (r, x)) in residual_tail.iter().zip(&self.gradient_rows[g][tail_start..]).enumerate() {
                    lanes[g][l] += r * (x.as_f64() - shift);
                }
            }
        }
    }

    /// Adds the group's contributions to the margins in `out` and to the gradient sums in `lanes`, for complete blocks
    /// only.
    #[inline(always)]
    fn run_blocks<V: SimdVector, const MARGINS: bool, const SUMS: bool>(
        &self,
        out: &mut [[f64; LANES]],
        residual: &[[f64; LANES]],
        lanes: &mut [[f64; LANES]],
    ) {
        let block_count = if MARGINS { out.len() } else { residual.len() };
        let (mut margin_blocks, mut gradient_blocks): ([Blocks<'_, T>; G], [Blocks<'_, T>; G]) = ([&[]; G], [&[]; G]);
        let (mut shift, mut weight) = ([V::splat(0.0); G], [V::splat(0.0); G]);
        let mut sums = [[V::splat(0.0); MAX_PARTS]; G];
        for g in 0..G {
            (shift[g], weight[g]) = (V::splat(self.shift[g]), V::splat(self.weight[g]));
            if MARGINS {
                margin_blocks[g] = &self.margin_rows[g].as_chunks().0[..block_count];
            }
            if SUMS {
                gradient_blocks[g] = &self.gradient_rows[g].as_chunks().0[..block_count];
                for part in 0..V::PARTS {
                    sums[g][part] = V::load(&lanes[g], part);
                }
            }
        }
        for b in 0..block_count {
            if MARGINS {
                for x in margin_blocks {
                    prefetch_block(&x[b]);
                }
            }
            for part in 0..V::PARTS {
                if MARGINS {
                    let mut sum = V::load(&out[b], part);
                    for g in 0..G {
                        sum = sum.plus(T::load::<V>(&margin_blocks[g][b], part).minus(shift[g]).times(weight[g]));
                    }
                    sum.store(&mut out[b], part);
                }
                if SUMS {
                    let r = V::load(&residual[b], part);
                    for g in 0..G {
                        let product = r.times(T::load::<V>(&gradient_blocks[g][b], part).minus(shift[g]));
                        sums[g][part] = sums[g][part].plus(product);
                    }
                }
            }
        }
        if SUMS {
            for g in 0..G {
                for part in 0..V::PARTS {
                    sums[g][part].store(&mut lanes[g], part);
                }
            }
        }
    }
}

/// Prefetches the block [`PREFETCH_DISTANCE`] rows ahead, which may belong to the next chunk.
#[inline(always)]
pub(super) fn prefetch_block<T>(block: &[T; LANES]) {
    let address = block.as_ptr().wrapping_add(PREFETCH_DISTANCE);
    for line in 0..LANES * size_of::<T>() / CACHE_LINE_BYTES {
        prefetch_l2(address.wrapping_byte_add(line * CACHE_LINE_BYTES));
    }
}

/// Prefetches upcoming rows while a kernel computes without reading columns, to keep the memory bus busy.
pub(super) struct ColumnPrefetcher {
    /// The start address and element size of each column.
    columns: Vec<(*const u8, usize)>,
    /// The number of rows to prefetch per column and chunk.
    rows: usize,
    /// The first row to prefetch.
    first_row: usize,
    /// The index of the next column.
    next_column: usize,
    /// The next cache line of the current column, and the number of lines that remain.
    line: *const u8,
    lines_left: usize,
}

impl ColumnPrefetcher {
    fn new(columns: Vec<(*const u8, usize)>, rows: usize) -> Self {
        Self { columns, rows, first_row: 0, next_column: 0, line: std::ptr::null(), lines_left: 0 }
    }

    /// Creates a prefetcher for a kernel that calls it once per block of rows. It covers part of every column, or only
    /// the first columns if there are more columns than blocks.
    pub(super) fn partial_chunks(design: &DesignMatrix<'_>) -> Self {
        let columns = numeric_column_pointers(design);
        let blocks = CHUNK / LANES;
        // Divide the cache lines that can be prefetched during one chunk evenly among the columns.
        let lines = (blocks * LINES_PER_BLOCK / columns.len().max(1)).clamp(LINES_PER_BLOCK, PREFETCH_DISTANCE / LANES);
        Self::new(columns, lines * LANES)
    }

    /// Creates a prefetcher for a kernel that calls it often enough to cover full chunks.
    pub(super) fn full_chunks(design: &DesignMatrix<'_>) -> Self {
        Self::new(numeric_column_pointers(design), CHUNK)
    }

    /// Creates a prefetcher that does nothing.
    pub(super) fn disabled() -> Self {
        Self::new(Vec::new(), 0)
    }

    /// Targets the chunk that starts at row `chunk_start`, skipping its first rows, which the sweep has already
    /// prefetched.
    pub(super) fn seek(&mut self, chunk_start: usize) {
        (self.first_row, self.next_column, self.lines_left) = (chunk_start + PREFETCH_DISTANCE, 0, 0);
    }

    /// Prefetches the next few cache lines of one column.
    #[inline(always)]
    pub(super) fn prefetch_next(&mut self) {
        if self.lines_left == 0 {
            let Some(&(start, element_size)) = self.columns.get(self.next_column) else { return };
            self.next_column += 1;
            (self.line, self.lines_left) =
                (start.wrapping_add(self.first_row * element_size), self.rows * element_size / CACHE_LINE_BYTES);
        }
        let lines = self.lines_left.min(2 * LINES_PER_BLOCK);
        for _ in 0..lines {
            prefetch_l2(self.line);
            self.line = self.line.wrapping_add(CACHE_LINE_BYTES);
        }
        self.lines_left -= lines;
    }
}

/// Returns the start address and element size of each numeric column.
fn numeric_column_pointers(design: &DesignMatrix<'_>) -> Vec<(*const u8, usize)> {
    let mut columns = Vec::with_capacity(design.columns.len());
    for (_, column) in &design.columns {
        match *column {
            DesignColumn::F32(x) => columns.push((x.as_ptr().cast(), size_of::<f32>())),
            DesignColumn::F64(x) => columns.push((x.as_ptr().cast(), size_of::<f64>())),
            DesignColumn::Code { .. } | DesignColumn::Sparse { .. } | DesignColumn::Packed { .. } => {}
        }
    }
    columns
}
