//! `hash_random(seed, key, …)`: a deterministic pseudorandom number in [0, 1).
//!
//! The result depends only on the seed and the key values, so every worker computes the same number for the same row.
//! The key columns are hashed in the same way as the key of a dataset row. The hash is the counter of a counter-based
//! random number generator (Philox), whose stream is selected by `(seed, "hash_random")`.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Float64Array};
use arrow::datatypes::{DataType, Int64Type};
use datafusion::common::{DataFusionError, Result, ScalarValue, exec_err, plan_err};
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDFImpl, Signature, Volatility};
use sheaf_data_formats::columns::batches::cast_strict;
use sheaf_data_formats::columns::rowid::RowValues;
use sheaf_data_formats::types;
use sheaf_numeric::hash::ValueHasher;
use sheaf_numeric::philox::RandomStream;

/// The function name, which also identifies its random stream.
const PURPOSE: &str = "hash_random";

/// The `hash_random` scalar function.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct HashRandomFunc;

impl ScalarUDFImpl for HashRandomFunc {
    fn name(&self) -> &str {
        PURPOSE
    }

    fn signature(&self) -> &Signature {
        static ANY: std::sync::LazyLock<Signature> = std::sync::LazyLock::new(|| Signature::variadic_any(Volatility::Immutable));
        &ANY
    }

    fn return_type(&self, args: &[DataType]) -> Result<DataType> {
        let [seed, keys @ ..] = args else { return plan_err!("hash_random takes a seed and at least one key column") };
        if keys.is_empty() {
            return plan_err!("hash_random takes a seed and at least one key column");
        }
        if !seed.is_integer() {
            return plan_err!("the seed of hash_random must be an integer, got {seed}");
        }
        match keys.iter().find(|k| !k.is_null() && types::prepared_type(k).is_none()) {
            Some(other) => plan_err!("hash_random does not support keys of type {other}; cast the key to a string or a number"),
            None => Ok(DataType::Float64),
        }
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let all_scalars = args.args.iter().all(|a| matches!(a, ColumnarValue::Scalar(_)));
        let rows = if all_scalars { 1 } else { args.number_rows };
        let [seed, keys @ ..] = args.args.as_slice() else { return exec_err!("hash_random takes a seed and a key") };
        let keys = keys.iter().map(|k| cast_key(k, rows)).collect::<Result<Vec<_>>>()?;
        let samples = sample_uniform(&cast_strict(&seed.to_array(rows)?, &DataType::Int64)?, &keys, rows)?;
        match all_scalars {
            true => Ok(ColumnarValue::Scalar(ScalarValue::try_from_array(&samples, 0)?)),
            false => Ok(ColumnarValue::Array(Arc::new(samples))),
        }
    }
}

/// Casts a key column to its canonical type, so that equal values hash equally whatever their width. A column of type
/// `Null` is cast to `Int64`.
fn cast_key(value: &ColumnarValue, rows: usize) -> Result<ArrayRef> {
    let array = value.to_array(rows)?;
    let data_type = if array.data_type().is_null() { Some(DataType::Int64) } else { types::prepared_type(array.data_type()) };
    match data_type {
        Some(data_type) => cast_strict(&array, &data_type),
        None => exec_err!("hash_random does not support keys of type {}", array.data_type()),
    }
}

/// Returns one uniform sample per row, or null where the seed is null.
fn sample_uniform(seeds: &ArrayRef, keys: &[ArrayRef], rows: usize) -> Result<Float64Array> {
    let values = RowValues::new(keys).map_err(|e| DataFusionError::External(Box::new(e)))?;
    let seeds = seeds.as_primitive::<Int64Type>();
    // Cache the stream with its seed, which is usually the same in every row.
    let (mut hasher, mut cached_stream) = (ValueHasher::new(), (0, RandomStream::new(0, PURPOSE, 0, 0)));
    let sample_row = |row: usize| {
        if seeds.is_null(row) {
            return None;
        }
        let seed = seeds.value(row) as u64;
        if seed != cached_stream.0 {
            cached_stream = (seed, RandomStream::new(seed, PURPOSE, 0, 0));
        }
        Some(cached_stream.1.uniform(values.hash(&mut hasher, row)))
    };
    Ok((0..rows).map(sample_row).collect())
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use arrow::array::{Int32Array, Int64Array, LargeStringArray, StringArray};

    fn sample(seed: i64, keys: &[ArrayRef]) -> Vec<f64> {
        let rows = keys[0].len();
        let seeds: ArrayRef = Arc::new(Int64Array::from(vec![seed; rows]));
        let keys: Vec<_> = keys.iter().map(|k| cast_key(&ColumnarValue::Array(Arc::clone(k)), rows).unwrap()).collect();
        sample_uniform(&seeds, &keys, rows).unwrap().values().to_vec()
    }

    #[test]
    fn depends_only_on_seed_and_key_values() {
        let narrow: ArrayRef = Arc::new(Int32Array::from((0..1000).collect::<Vec<_>>()));
        let wide: ArrayRef = Arc::new(Int64Array::from((0..1000).collect::<Vec<_>>()));
        let (a, b) = (sample(7, &[narrow]), sample(7, &[Arc::clone(&wide)]));
        assert_eq!(a, b);
        assert_ne!(a, sample(8, &[wide]));
        assert!(a.iter().all(|x| (0.0..1.0).contains(x)));
        let mean = a.iter().sum::<f64>() / 1000.0;
        assert!((mean - 0.5).abs() < 0.03, "{mean}");
    }

    #[test]
    fn matches_golden_values() {
        let ids: ArrayRef = Arc::new(Int64Array::from(vec![0, 1, 2]));
        assert_eq!(sample(7, &[ids]), [0.6405036926443692, 0.43980387596343606, 0.619950431626818]);
        let text: ArrayRef = Arc::new(StringArray::from(vec!["a", "b"]));
        let large: ArrayRef = Arc::new(LargeStringArray::from(vec!["a", "b"]));
        assert_eq!(sample(1, &[Arc::clone(&text)]), sample(1, &[large]));
        assert_ne!(sample(1, &[Arc::clone(&text), Arc::clone(&text)]), sample(1, &[text]));
    }
}
