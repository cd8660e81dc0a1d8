//! The least-squares step of ALS: builds and solves the normal equations of each user or item.
//!
//! The objective is Spark's. Explicit ratings follow Zhou et al. (2008), "Large-scale parallel collaborative filtering
//! for the Netflix prize", and implicit feedback follows Hu, Koren and Volinsky (2008), "Collaborative filtering for
//! implicit feedback datasets". Factors are `f32`, and all sums are `f64`, in the order of the keys.

use std::ops::Range;

use sheaf_learn_core::blob::decode_f32;
use sheaf_learn_core::parallel::map_in_pool;
use sheaf_numeric::simd::{LANES, SimdKernel, SimdLevel, SimdVector, prefetch_slice};

use super::rating_blocks::{RatingEntry, RatingMatrix};
use super::solver::{BATCH, SystemBatch, row_start};

/// The number of ratings whose factors are gathered before their outer products are added.
const TILE_RATINGS: usize = 32;
/// The number of matrix rows that are accumulated in registers, each with two registers.
const TILE_ROWS: usize = 4;
/// The number of users or items that one thread solves at a time.
const ROWS_PER_TASK: usize = 256;

/// The function that ALS minimizes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AlsObjective {
    pub rank: usize,
    pub l2: f64,
    /// The confidence per unit of implicit feedback, or `None` for explicit ratings.
    pub alpha: Option<f64>,
    pub is_nonnegative: bool,
}

impl AlsObjective {
    /// Returns a rating's factors of y yᵀ in the matrix, of y in the right-hand side, of 1 in the loss, and of the penalty.
    #[inline(always)]
    fn compute_terms(&self, entry: RatingEntry) -> [f64; 4] {
        let (rating, weight) = (f64::from(entry.rating), f64::from(entry.weight));
        let Some(alpha) = self.alpha else { return [weight, weight * rating, weight * rating * rating, weight] };
        let (extra_confidence, preference) = (alpha * rating.abs(), f64::from(u8::from(rating > 0.0)));
        let weighted_preference = (1.0 + extra_confidence) * preference;
        [extra_confidence, weighted_preference, weighted_preference, preference]
    }
}

/// Part of a factor vector, in one cache line.
#[derive(Clone, Copy, Default)]
#[repr(align(64))]
struct FactorLine([f32; LANES]);

#[derive(Clone, Copy, Default)]
#[repr(align(64))]
struct SumLine([f64; LANES]);

/// Factor vectors, each padded with zeros to whole cache lines.
pub(super) struct PaddedFactors {
    rank: usize,
    lines: Vec<FactorLine>,
}

impl PaddedFactors {
    /// Decodes and concatenates arrays of vectors.
    pub fn decode(rank: usize, arrays: &[&[u8]]) -> Self {
        let vector_bytes = rank * size_of::<f32>();
        let vectors = arrays.iter().map(|array| array.len() / vector_bytes).sum::<usize>();
        let mut lines = Vec::with_capacity(vectors * rank.div_ceil(LANES));
        for vector in arrays.iter().flat_map(|array| array.chunks_exact(vector_bytes)) {
            let (whole_lines, rest) = vector.as_chunks::<{ size_of::<FactorLine>() }>();
            let decode_line = |bytes: &[u8]| {
                let mut line = FactorLine::default();
                line.0.iter_mut().zip(decode_f32(bytes)).for_each(|(out, value)| *out = value);
                line
            };
            lines.extend(whole_lines.iter().map(|bytes| decode_line(bytes)));
            lines.extend((!rest.is_empty()).then(|| decode_line(rest)));
        }
        Self { rank, lines }
    }

    #[inline(always)]
    fn vector(&self, index: u32) -> &[FactorLine] {
        let width = self.rank.div_ceil(LANES);
        &self.lines[index as usize * width..][..width]
    }
}

/// Computes the packed lower triangle of the Gram matrix YᵀY.
impl SimdKernel for &PaddedFactors {
    type Output = Vec<f64>;

    #[inline(always)]
    fn run<V: SimdVector>(self) -> Vec<f64> {
        let mut sums = OuterProductSums::new(self.rank);
        for vector in self.lines.chunks_exact(self.rank.div_ceil(LANES)) {
            sums.push::<V>(vector, 1.0, 0.0);
        }
        sums.flush::<V>();
        (0..self.rank).flat_map(|i| (0..=i).map(move |j| (i, j))).map(|(i, j)| sums.element(i, j)).collect()
    }
}

/// The sums Σ a·y yᵀ (lower triangle) and Σ b·y.
struct OuterProductSums {
    rank: usize,
    /// For each line of a vector, the corresponding columns of each row of the matrix.
    matrix: Vec<SumLine>,
    right_side: Vec<SumLine>,
    /// For each line of a vector, the pending values of y and a·y.
    tiles: Vec<[[SumLine; 2]; TILE_RATINGS]>,
    pending: usize,
}

impl OuterProductSums {
    fn new(rank: usize) -> Self {
        let (width, zero) = (rank.div_ceil(LANES), SumLine::default());
        let tiles = vec![[[zero; 2]; TILE_RATINGS]; width];
        Self { rank, matrix: vec![zero; width * width * LANES], right_side: vec![zero; width], tiles, pending: 0 }
    }

    #[inline(always)]
    fn locate(&self, i: usize, j: usize) -> usize {
        j / LANES * self.tiles.len() * LANES + i
    }

    #[inline(always)]
    fn element(&self, i: usize, j: usize) -> f64 {
        self.matrix[self.locate(i, j)].0[j % LANES]
    }

    #[inline(always)]
    fn push<V: SimdVector>(&mut self, vector: &[FactorLine], a: f64, b: f64) {
        let (a, b, slot) = (V::splat(a), V::splat(b), self.pending % TILE_RATINGS);
        for ((line, tile), sum) in vector.iter().zip(&mut self.tiles).zip(&mut self.right_side) {
            for part in 0..V::PARTS {
                let y = V::load_f32(&line.0, part);
                y.store(&mut tile[slot][0].0, part);
                y.times(a).store(&mut tile[slot][1].0, part);
                V::load(&sum.0, part).plus(y.times(b)).store(&mut sum.0, part);
            }
        }
        self.pending += 1;
        if self.pending == TILE_RATINGS {
            self.flush::<V>();
        }
    }

    /// Adds the pending outer products to the tiles of the matrix that touch its lower triangle.
    #[inline(always)]
    fn flush<V: SimdVector>(&mut self) {
        let pending = std::mem::take(&mut self.pending);
        for row_tile in 0..self.rank.div_ceil(TILE_ROWS) {
            let i = row_tile * TILE_ROWS;
            for column_tile in 0..(i + TILE_ROWS).div_ceil(2 * V::WIDTH) {
                let (j, part) = (column_tile * 2 * V::WIDTH, column_tile * 2 % V::PARTS);
                let first_line = self.locate(i, j);
                let (lines, mut sums) = (&mut self.matrix[first_line..][..TILE_ROWS], [[V::splat(0.0); 2]; TILE_ROWS]);
                for row in 0..TILE_ROWS {
                    sums[row] = [V::load(&lines[row].0, part), V::load(&lines[row].0, part + 1)];
                }
                for ([y, _], [_, scaled]) in self.tiles[j / LANES][..pending].iter().zip(&self.tiles[i / LANES]) {
                    let columns = [V::load(&y.0, part), V::load(&y.0, part + 1)];
                    for (row, sums) in sums.iter_mut().enumerate() {
                        let factor = V::splat(scaled.0[i % LANES + row]);
                        *sums = [sums[0].plus(columns[0].times(factor)), sums[1].plus(columns[1].times(factor))];
                    }
                }
                for row in 0..TILE_ROWS {
                    sums[row][0].store(&mut lines[row].0, part);
                    sums[row][1].store(&mut lines[row].0, part + 1);
                }
            }
        }
    }

    /// Moves the sums into one lane of a batch, and adds a penalty to the diagonal.
    #[inline(always)]
    fn move_to(&mut self, batch: &mut SystemBatch, lane: usize, penalty: f64) {
        for i in 0..self.rank {
            let row = &mut batch.matrix[row_start(i)..row_start(i + 1)];
            for (line, elements) in row.chunks_mut(LANES).enumerate() {
                let position = self.locate(i, line * LANES);
                for (element, sum) in elements.iter_mut().zip(&self.matrix[position].0) {
                    element[lane] = *sum;
                }
                self.matrix[position] = SumLine::default();
            }
            row[i][lane] += penalty;
            batch.right_side[i][lane] = std::mem::take(&mut self.right_side[i / LANES].0[i % LANES]);
        }
    }
}

/// The least-squares problems of some rows of a block.
#[derive(Clone)]
pub(super) struct LeastSquaresTask<'a> {
    pub objective: AlsObjective,
    pub ratings: RatingMatrix<'a>,
    /// The factors of the ratings' columns.
    pub fixed_factors: &'a PaddedFactors,
    /// For implicit feedback, the Gram matrix of all factors of the other side. Otherwise empty.
    pub gram: &'a [f64],
    pub rows: Range<usize>,
}

impl LeastSquaresTask<'_> {
    /// Returns the factors of the rows, and their weighted squared error.
    pub fn solve(&self, simd: SimdLevel) -> (Vec<f32>, f64) {
        let solve_from = |start: usize| simd.run(Self { rows: start..self.rows.end.min(start + ROWS_PER_TASK), ..self.clone() });
        let results = map_in_pool(self.rows.clone().step_by(ROWS_PER_TASK).collect(), true, solve_from);
        let (factors, losses): (Vec<Vec<f32>>, Vec<f64>) = results.into_iter().unzip();
        (factors.concat(), losses.iter().sum())
    }
}

impl SimdKernel for LeastSquaresTask<'_> {
    type Output = (Vec<f32>, f64);

    #[inline(always)]
    fn run<V: SimdVector>(self) -> Self::Output {
        let Self { objective, ratings, fixed_factors, gram, rows } = self;
        let (mut sums, mut batch) = (OuterProductSums::new(objective.rank), SystemBatch::new(objective.rank));
        let (mut factors, mut loss) = (Vec::with_capacity(rows.len() * objective.rank), 0.0);
        for first_row in rows.clone().step_by(BATCH) {
            let penalties = &mut [0.0; BATCH][..BATCH.min(rows.end - first_row)];
            for (lane, penalty) in penalties.iter_mut().enumerate() {
                let mut count = 0.0;
                for position in ratings.positions(first_row + lane) {
                    if let Some(column) = ratings.columns.get(position + TILE_RATINGS) {
                        prefetch_slice(fixed_factors.vector(u32::from_le_bytes(*column)));
                    }
                    let entry = ratings.entry(position);
                    let [a, b, constant, weight] = objective.compute_terms(entry);
                    sums.push::<V>(fixed_factors.vector(entry.column), a, b);
                    (loss, count) = (loss + constant, count + weight);
                }
                sums.flush::<V>();
                *penalty = objective.l2 * count;
                sums.move_to(&mut batch, lane, *penalty);
            }
            for (elements, shared) in batch.matrix.iter_mut().zip(gram) {
                *elements = elements.map(|element| element + shared);
            }
            if objective.is_nonnegative {
                batch.solve_nonnegative()
            } else {
                batch.solve()
            }
            for (lane, penalty) in penalties.iter().enumerate() {
                for (x, b) in batch.solution.iter().zip(&batch.right_side) {
                    // At the optimum, xᵀA x = bᵀx, so the error follows without another pass over the ratings.
                    loss -= x[lane] * (b[lane] + penalty * x[lane]);
                    factors.push(x[lane] as f32);
                }
            }
        }
        (factors, loss)
    }
}
