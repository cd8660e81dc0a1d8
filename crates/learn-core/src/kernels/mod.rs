//! SIMD kernels over columnar data. They compute in `f64` and give bit-for-bit identical results on every instruction
//! set.
//!
//! The order of operations determines the rounding, so changing any of the following changes the fitted models and
//! requires a new numeric version (the version number of Sheaf's numerical results):
//!
//! * Sums over rows use [`LANES`] logical lanes. Row `i` of a shard's data split goes to lane `i % LANES`.
//! * Lanes are added in the fixed order of [`lane_sum`].
//! * Rows are processed in chunks of [`CHUNK`].
//! * Only the results of [`gemm`] depend on fused multiply-add.
//! * Sums over categorical and sparse columns are computed in row order.

use std::ops::{Deref, DerefMut};

use sheaf_numeric::simd::LANES;

mod accumulate;
pub mod dense_rows;
pub mod design_matrix;
pub mod elementwise;
pub mod feature_rows;
pub mod gemm;
pub mod gradient;
pub mod gram;
mod linear_predictor;
pub mod logistic_f32;
pub mod loss;
pub mod margins;
pub mod random;
pub mod self_test;
pub mod softmax;
pub mod statistics;
mod sweep;
pub mod weighted_gram;

use sheaf_numeric::simd::SimdVector;

pub use self::linear_predictor::LinearPredictor;
pub use design_matrix::{DesignColumn, DesignMatrix};
pub use gradient::{LossGradient, gradient};
pub use gram::{AffineTransform, SecondOrder, second_order};
pub use loss::GlmLoss;
pub use margins::margins;
pub use self_test::{self_test, self_test_at};
pub use softmax::softmax;
pub use statistics::{DesignStatistics, FeatureMoments, SparseSums, compute_statistics};

/// The number of rows that a kernel processes at a time. It is small enough for a block of columns to stay in cache.
pub const CHUNK: usize = 512;
/// The maximum number of SIMD registers needed to hold one value per lane. The kernels call each of these registers a
/// *part*.
const MAX_PARTS: usize = LANES / 2;

/// One value for each row of a chunk. It is aligned so that no SIMD load straddles two cache lines.
#[derive(Clone, Copy)]
#[repr(align(64))]
struct Chunk([[f64; LANES]; CHUNK / LANES]);

impl Chunk {
    const ZERO: Self = Self([[0.0; LANES]; CHUNK / LANES]);
}

impl Deref for Chunk {
    type Target = [[f64; LANES]];

    #[inline(always)]
    fn deref(&self) -> &[[f64; LANES]] {
        &self.0
    }
}

impl DerefMut for Chunk {
    #[inline(always)]
    fn deref_mut(&mut self) -> &mut [[f64; LANES]] {
        &mut self.0
    }
}

/// The per-row targets, weights and offsets that accompany a design matrix.
#[derive(Debug, Clone, Copy)]
pub struct RowTargets<'a> {
    /// The target values.
    pub target: &'a [f64],
    /// Sample weights. `None` means that all are 1.
    pub weight: Option<&'a [f64]>,
    /// Offsets added to the margin. `None` means that all are 0.
    pub offset: Option<&'a [f64]>,
    /// Multiplies the weights of rows with target 0 and 1.
    pub class_weight: Option<[f64; 2]>,
}

impl RowTargets<'_> {
    fn assert_lengths(&self, design: &DesignMatrix<'_>) {
        let lengths = [Some(self.target), self.weight, self.offset].map(|x| x.map_or(design.rows, <[f64]>::len));
        assert_eq!(lengths, [design.rows; 3], "expected one value per row");
    }
}

/// The element type of a numeric column: `f32` or `f64`.
pub trait ColumnFloat: Copy {
    /// Converts the value to `f64`.
    fn as_f64(self) -> f64;
    /// Loads register `part` of a block of lanes.
    fn load<V: SimdVector>(block: &[Self; LANES], part: usize) -> V;
    /// Returns the column's values if it has this element type.
    fn column_values<'a>(column: &DesignColumn<'a>) -> Option<&'a [Self]>;
}

impl ColumnFloat for f32 {
    #[inline(always)]
    fn load<V: SimdVector>(block: &[Self; LANES], part: usize) -> V {
        V::load_f32(block, part)
    }

    #[inline(always)]
    fn column_values<'a>(column: &DesignColumn<'a>) -> Option<&'a [Self]> {
        if let DesignColumn::F32(x) = *column { Some(x) } else { None }
    }

    #[inline(always)]
    fn as_f64(self) -> f64 {
        f64::from(self)
    }
}

impl ColumnFloat for f64 {
    #[inline(always)]
    fn load<V: SimdVector>(block: &[Self; LANES], part: usize) -> V {
        V::load(block, part)
    }

    #[inline(always)]
    fn column_values<'a>(column: &DesignColumn<'a>) -> Option<&'a [Self]> {
        if let DesignColumn::F64(x) = *column { Some(x) } else { None }
    }

    #[inline(always)]
    fn as_f64(self) -> f64 {
        self
    }
}

/// Returns the horizontal sum of the lanes, computed by repeatedly adding the upper half to the lower half.
#[inline(always)]
pub fn lane_sum(lanes: &[f64; LANES]) -> f64 {
    let mut sums = *lanes;
    let mut half = LANES / 2;
    while half > 0 {
        for i in 0..half {
            sums[i] += sums[i + half];
        }
        half /= 2;
    }
    sums[0]
}
