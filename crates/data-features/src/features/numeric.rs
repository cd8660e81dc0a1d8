//! Numeric feature transforms: scaling, binning, polynomial terms, normalization, power and quantile transforms, and
//! projection.
//!
//! All arithmetic is in `f64`. Missing values are NaN and stay missing.

use std::sync::Arc;

use arrow::array::{ArrayRef, Float64Array, Int32Array};
use sheaf_job_spec::features::op::{
    AffineOp, BinningOp, PowerTransformOp, ProductOp, ProjectionOp, QuantileTransformOp, VectorNorm,
};
use sheaf_numeric::distributions::normal_quantile;

use crate::features::FeatureType;
use crate::features::batch::ColumnValues;
use crate::features::column_types::to_f64;

/// Wraps `values` as a `Float64` column.
pub(crate) fn float_column(values: Vec<f64>) -> ColumnValues {
    ColumnValues::Plain(Arc::new(Float64Array::from(values)), FeatureType::Float64)
}

/// Computes `(x - shift) * scale`.
pub(crate) fn affine(affine: &AffineOp, (array, ty): &(ArrayRef, FeatureType)) -> ColumnValues {
    float_column(to_f64(array, *ty).into_iter().map(|x| (x - affine.shift) * affine.scale).collect())
}

/// Returns the bin index of each value, which is the number of edges at or below it.
pub(crate) fn discretize(bins: &BinningOp, (array, ty): &(ArrayRef, FeatureType)) -> ColumnValues {
    let bin = |x: f64| (!x.is_nan()).then(|| bins.edges.partition_point(|edge| *edge <= x) as i32);
    let indices: Int32Array = to_f64(array, *ty).into_iter().map(bin).collect();
    ColumnValues::Plain(Arc::new(indices), FeatureType::Int(32))
}

/// Computes a polynomial term by multiplying the factors' powers in order.
pub(crate) fn product(product: &ProductOp, inputs: &[(ArrayRef, FeatureType)], rows: usize) -> ColumnValues {
    let mut out = vec![1.0; rows];
    for ((_, exponent), (array, ty)) in product.factors.iter().zip(inputs) {
        for (out, x) in out.iter_mut().zip(to_f64(array, *ty)) {
            (0..*exponent).for_each(|_| *out *= x);
        }
    }
    float_column(out)
}

/// Scales each row to unit norm across the input columns.
pub(crate) fn normalize(norm: VectorNorm, inputs: &[(ArrayRef, FeatureType)], rows: usize) -> Vec<ColumnValues> {
    let mut columns: Vec<Vec<f64>> = inputs.iter().map(|(array, ty)| to_f64(array, *ty)).collect();
    let mut norms = vec![0.0_f64; rows];
    for column in &columns {
        for (row_norm, x) in norms.iter_mut().zip(column).filter(|(_, x)| !x.is_nan()) {
            match norm {
                VectorNorm::L1 => *row_norm += x.abs(),
                VectorNorm::L2 => *row_norm += x * x,
                VectorNorm::Max => *row_norm = row_norm.max(x.abs()),
            }
        }
    }
    if norm == VectorNorm::L2 {
        norms.iter_mut().for_each(|row_norm| *row_norm = row_norm.sqrt());
    }
    for column in &mut columns {
        column.iter_mut().zip(&norms).filter(|(_, row_norm)| **row_norm > 0.0).for_each(|(x, row_norm)| *x /= row_norm);
    }
    columns.into_iter().map(float_column).collect()
}

/// Applies a power transform (Box-Cox or Yeo-Johnson). Values outside its domain become missing.
pub(crate) fn power_transform(transform: &PowerTransformOp, (array, ty): &(ArrayRef, FeatureType)) -> ColumnValues {
    float_column(
        to_f64(array, *ty).into_iter().map(|x| transform.family.apply_relative(x, transform.lambda, transform.origin)).collect(),
    )
}

/// Probabilities are clipped to this distance from 0 and 1 before the inverse normal CDF, as in scikit-learn.
const PROBABILITY_CLIP: f64 = 1e-7;

/// Applies a quantile transform by interpolating between the fitted quantiles. A value equal to several quantiles maps
/// to their midpoint.
pub(crate) fn quantile_transform(quantiles: &QuantileTransformOp, (array, ty): &(ArrayRef, FeatureType)) -> ColumnValues {
    let edges = &quantiles.edges;
    let last_index = edges.len().saturating_sub(1);
    let transform = |x: f64| {
        let (count_below, count_at_or_below) =
            (edges.partition_point(|edge| *edge < x), edges.partition_point(|edge| *edge <= x));
        // Find the fractional position of `x` among the quantiles, clamped to the first and the last.
        let rank = if count_below == 0 {
            0.0
        } else if count_at_or_below > last_index {
            last_index as f64
        } else if count_below < count_at_or_below {
            (count_below + count_at_or_below - 1) as f64 / 2.0
        } else {
            let (low, high) = (edges[count_below - 1], edges[count_below]);
            (count_below - 1) as f64 + (x - low) / (high - low)
        };
        let probability = rank / last_index.max(1) as f64;
        if quantiles.normal { normal_quantile(probability.clamp(PROBABILITY_CLIP, 1.0 - PROBABILITY_CLIP)) } else { probability }
    };
    float_column(to_f64(array, *ty).into_iter().map(|x| if x.is_nan() { x } else { transform(x) }).collect())
}

/// Centers the columns and multiplies them by a matrix, summing in column order. A missing input makes all outputs of
/// its row missing.
pub(crate) fn project(project: &ProjectionOp, inputs: &[(ArrayRef, FeatureType)], rows: usize) -> Vec<ColumnValues> {
    let mut columns: Vec<Vec<f64>> = inputs.iter().map(|(array, ty)| to_f64(array, *ty)).collect();
    for (column, mean) in columns.iter_mut().zip(&project.means) {
        column.iter_mut().for_each(|x| *x -= mean);
    }
    let compute_output = |(_, factors): &(String, Vec<f64>)| {
        let mut out = vec![0.0; rows];
        for (column, factor) in columns.iter().zip(factors) {
            out.iter_mut().zip(column).for_each(|(sum, x)| *sum += x * factor);
        }
        float_column(out)
    };
    project.outputs.iter().map(compute_output).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn column(values: &[f64]) -> (ArrayRef, FeatureType) {
        (Arc::new(Float64Array::from(values.to_vec())), FeatureType::Float64)
    }

    fn read(values: &ColumnValues) -> Vec<Option<f64>> {
        let ColumnValues::Plain(array, ty) = values else { return Vec::new() };
        to_f64(array, *ty).into_iter().map(|x| (!x.is_nan()).then_some(x)).collect()
    }

    #[test]
    fn missing_values_stay_missing() {
        let (x, y) = (column(&[3.0, f64::NAN, 0.0]), column(&[4.0, 2.0, 0.0]));
        let edges = BinningOp { column: "x".into(), edges: vec![0.0, 3.0] };
        assert_eq!(read(&discretize(&edges, &x)), [Some(2.0), None, Some(1.0)]);
        let factors = vec![("x".into(), 2), ("y".into(), 1)];
        let polynomial = product(&ProductOp { output: "p".into(), factors }, &[x.clone(), y.clone()], 3);
        assert_eq!(read(&polynomial), [Some(36.0), None, Some(0.0)]);
        let normalized = normalize(VectorNorm::L2, &[x, y], 3);
        assert_eq!(read(&normalized[0]), [Some(0.6), None, Some(0.0)]);
        assert_eq!(read(&normalized[1]), [Some(0.8), Some(1.0), Some(0.0)]);
    }
}
