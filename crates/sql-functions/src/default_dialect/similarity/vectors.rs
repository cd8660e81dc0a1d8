//! Vector similarity: the Euclidean distance and bucketed random projection (Datar et al. 2004).
//!
//! A hash is ⌊x · u / bucket_length + offset⌋. The direction u is a random unit vector, as in Spark, so bucket lengths
//! carry over. The offset is uniform in [0, 1). Spark has none, and therefore separates close vectors near the origin.
//! All sums are computed in element order, which makes them bit-for-bit reproducible.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Float64Array, ListArray};
use arrow::datatypes::{DataType, Float64Type};
use datafusion::common::{Result, exec_err};
use sheaf_data_formats::columns::batches::cast_strict;
use sheaf_numeric::distributions::normal_quantile;
use sheaf_numeric::hash::canonical_f64;
use sheaf_numeric::philox::RandomStream;

use super::buckets::build_buckets;

/// Maximum number of entries in the projection matrix, which then takes 32 MiB.
const MAX_MATRIX_ENTRIES: usize = 1 << 22;

fn cast_vectors(lists: &ArrayRef) -> Result<ListArray> {
    let lists = cast_strict(lists, &DataType::new_list(DataType::Float64, true))?;
    Ok(lists.as_list::<i32>().clone())
}

/// Returns the vector in a row, or `None` if the vector or one of its elements is null.
fn read_vector(vectors: &ListArray, row: usize) -> Option<&[f64]> {
    let (elements, offsets) = (vectors.values().as_primitive::<Float64Type>(), vectors.value_offsets());
    let (start, end) = (offsets[row] as usize, offsets[row + 1] as usize);
    if vectors.is_null(row) || (elements.null_count() > 0 && (start..end).any(|index| elements.is_null(index))) {
        return None;
    }
    Some(&elements.values()[start..end])
}

/// Returns the Euclidean distance for each row.
pub(super) fn euclidean_distance(a: &ArrayRef, b: &ArrayRef) -> Result<ArrayRef> {
    let (a, b) = (cast_vectors(a)?, cast_vectors(b)?);
    let distance = |row: usize| -> Result<Option<f64>> {
        let (Some(left), Some(right)) = (read_vector(&a, row), read_vector(&b, row)) else { return Ok(None) };
        if left.len() != right.len() {
            return exec_err!(
                "euclidean_distance: the vectors must have the same length, got {} and {}",
                left.len(),
                right.len()
            );
        }
        let squares: f64 = left.iter().zip(right).map(|(x, y)| (x - y) * (x - y)).sum();
        // The sign of a computed NaN depends on the processor, and would affect comparisons.
        Ok(Some(canonical_f64(squares.sqrt())))
    };
    let distances = (0..a.len()).map(distance).collect::<Result<Float64Array>>()?;
    Ok(Arc::new(distances))
}

/// The random directions and offsets for one seed, vector length and number of hashes.
#[derive(Default)]
struct RandomProjections {
    seed: u64,
    dimensions: usize,
    /// A row-major matrix with one row per vector element and one unit-length column per hash.
    directions: Vec<f64>,
    offsets: Vec<f64>,
}

impl RandomProjections {
    fn sample(seed: u64, dimensions: usize, hashes: usize) -> Result<Self> {
        if dimensions.saturating_mul(hashes) > MAX_MATRIX_ENTRIES {
            return exec_err!(
                "random_projection_buckets: {hashes} hashes of vectors with {dimensions} elements exceed the limit of \
                 {MAX_MATRIX_ENTRIES} for their product; lower `tables` or `hashes_per_table`, or use shorter vectors"
            );
        }
        let mut directions = vec![0.0_f64; dimensions * hashes];
        for hash in 0..hashes {
            // A normalized Gaussian vector is uniform on the sphere. The lower bound avoids the infinite quantile at 0.
            let stream = RandomStream::new(seed, "random projection", 0, hash as u64);
            let gaussian = |index: usize| normal_quantile(stream.uniform(index as u128).max(f64::EPSILON));
            let direction: Vec<f64> = (0..dimensions).map(gaussian).collect();
            let norm = direction.iter().map(|x| x * x).sum::<f64>().sqrt();
            for (index, x) in direction.iter().enumerate() {
                directions[index * hashes + hash] = x / norm;
            }
        }
        let stream = RandomStream::new(seed, "random projection offset", 0, 0);
        Ok(Self { seed, dimensions, directions, offsets: (0..hashes).map(|hash| stream.uniform(hash as u128)).collect() })
    }

    /// Returns the dot product of `vector` with each direction.
    fn project(&self, vector: &[f64]) -> Vec<f64> {
        let mut products = vec![0.0_f64; self.offsets.len()];
        for (x, weights) in vector.iter().zip(self.directions.chunks_exact(self.offsets.len())) {
            for (product, weight) in products.iter_mut().zip(weights) {
                *product += x * weight;
            }
        }
        products
    }
}

/// Returns the random projection buckets of each row. A vector that is empty or has a missing or infinite element gives
/// null.
pub(super) fn random_projection_buckets(lists: &ArrayRef, lengths: &ArrayRef, settings: &[ArrayRef]) -> Result<ArrayRef> {
    let (vectors, lengths) = (cast_vectors(lists)?, cast_strict(lengths, &DataType::Float64)?);
    let lengths = lengths.as_primitive::<Float64Type>();
    let mut projections = RandomProjections::default();
    build_buckets("random_projection_buckets", settings, |row, seed, hashes| {
        if lengths.is_null(row) {
            return Ok(false);
        }
        let length = lengths.value(row);
        if !length.is_finite() || length <= 0.0 {
            return exec_err!("random_projection_buckets: `bucket_length` must be positive and finite, got {length}");
        }
        let vector = read_vector(&vectors, row).unwrap_or_default();
        if vector.is_empty() || vector.iter().any(|x| !x.is_finite()) {
            return Ok(false);
        }
        // The projections are usually the same for all rows.
        if (projections.seed, projections.dimensions, projections.offsets.len()) != (seed, vector.len(), hashes.len()) {
            projections = RandomProjections::sample(seed, vector.len(), hashes.len())?;
        }
        for ((hash, product), offset) in hashes.iter_mut().zip(projections.project(vector)).zip(&projections.offsets) {
            *hash = canonical_f64((product / length + offset).floor()).to_bits();
        }
        Ok(true)
    })
}
