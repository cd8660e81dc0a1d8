//! Encoding of numeric columns: as `f32` if that is lossless, and otherwise as `f64`, with the canonical NaN for
//! missing values. Small integers of any type take one byte or bit each; see [`F32Column`].
//!
//! Values are reordered in their source type and converted in a separate loop, which the compiler vectorizes.

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::{Float32Type, Float64Type, Int8Type, Int16Type, Int32Type, Int64Type, UInt8Type, UInt16Type, UInt32Type};
use sheaf_learn_core::shard::{EncodedColumn, F32Column};

use crate::features::FeatureType;
use crate::features::column_buffer::collect_column;
use crate::features::column_types::to_f64;
use crate::split::SplitPermutation;

/// The number of values that are tested for a lossless conversion without an early exit.
const TEST_CHUNK_ROWS: usize = 256;

/// Encodes a numeric column in split order.
pub(super) fn encode_numeric(array: &ArrayRef, ty: FeatureType, permutation: &SplitPermutation) -> EncodedColumn {
    macro_rules! gather {
        ($t:ty) => {
            permutation.gather_slice(&array.as_primitive::<$t>().values()[..])
        };
    }
    match (ty, array.nulls().filter(|nulls| nulls.null_count() > 0)) {
        (FeatureType::Float32, None) => encode_f32(gather!(Float32Type)),
        (FeatureType::Float32, Some(nulls)) => {
            let raw = array.as_primitive::<Float32Type>().values();
            encode_f32(permutation.gather(raw.len(), |row| if nulls.is_null(row) { f32::NAN } else { raw[row] }))
        }
        (FeatureType::Float64, None) => encode_f64(gather!(Float64Type)),
        (FeatureType::Bool, None) => encode_bytes(0, permutation.gather_slice(&unpack_booleans(array))),
        (FeatureType::Int(8), None) => {
            encode_bytes(i8::MIN, gather!(Int8Type).into_iter().map(|v| v.wrapping_sub(i8::MIN) as u8).collect())
        }
        (FeatureType::Int(16), None) => encode_short_integers(&gather!(Int16Type)),
        (FeatureType::UInt(8), None) => encode_bytes(0, gather!(UInt8Type)),
        (FeatureType::UInt(16), None) => encode_short_integers(&gather!(UInt16Type)),
        (FeatureType::Int(32), None) => encode_integers(&gather!(Int32Type)),
        (FeatureType::Int(64), None) => encode_integers(&gather!(Int64Type)),
        (FeatureType::UInt(32), None) => encode_integers(&gather!(UInt32Type)),
        _ => encode_f64(permutation.apply(to_f64(array, ty))),
    }
}

/// Returns one byte for each value of a Boolean array.
fn unpack_booleans(array: &ArrayRef) -> Vec<u8> {
    let mut bytes = vec![0; array.len()];
    array.as_boolean().values().set_indices().for_each(|row| bytes[row] = 1);
    bytes
}

fn encode_bytes(base: i8, bytes: Vec<u8>) -> EncodedColumn {
    EncodedColumn::F32(F32Column::from_bytes(base.into(), bytes))
}

/// Encodes floats whose missing values are all the canonical NaN.
fn encode_canonical_f32(values: Vec<f32>) -> EncodedColumn {
    EncodedColumn::F32(F32Column::narrow(values))
}

fn encode_f32(mut values: Vec<f32>) -> EncodedColumn {
    if values.iter().fold(false, |has_nan, v| has_nan | v.is_nan()) {
        values.iter_mut().for_each(|v| *v = if v.is_nan() { f32::NAN } else { *v });
    }
    encode_canonical_f32(values)
}

pub(super) fn encode_f64(values: Vec<f64>) -> EncodedColumn {
    let fits_f32 = |chunk: &[f64]| chunk.iter().fold(true, |fits, v| fits & (v.is_nan() | (f64::from(*v as f32) == *v)));
    if values.chunks(TEST_CHUNK_ROWS).all(fits_f32) {
        return encode_canonical_f32(collect_column(values.into_iter().map(|v| if v.is_nan() { f32::NAN } else { v as f32 })));
    }
    EncodedColumn::F64(values.into_iter().map(|v| if v.is_nan() { f64::NAN } else { v }).collect())
}

fn encode_short_integers<T: Copy + Into<f32>>(values: &[T]) -> EncodedColumn {
    encode_canonical_f32(collect_column(values.iter().map(|v| (*v).into())))
}

fn encode_integers<T: Copy + Into<i64>>(values: &[T]) -> EncodedColumn {
    const EXACT_LIMIT: i64 = 1 << f32::MANTISSA_DIGITS;
    let integers = || values.iter().map(|v| -> i64 { (*v).into() });
    // An `f32` holds every integer in `-EXACT_LIMIT..EXACT_LIMIT`. After the shift, exactly those have no higher bit set.
    let bits = integers().fold(0, |bits, v| bits | v.wrapping_add(EXACT_LIMIT));
    if (0..2 * EXACT_LIMIT).contains(&bits) {
        return encode_canonical_f32(collect_column(integers().map(|v| v as i32 as f32)));
    }
    encode_f64(collect_column(integers().map(|v| v as f64)))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use arrow::array::Float64Array;
    use arrow::compute::cast;
    use arrow::datatypes::DataType;
    use sheaf_learn_core::shard::ShardRowLayout;

    use super::*;

    /// Compares the encoding with one that is derived row by row from Arrow's cast.
    fn check(array: &ArrayRef, ty: FeatureType, order: Option<Vec<u32>>) {
        let rows = order.clone().unwrap_or_else(|| (0..array.len() as u32).collect());
        let numbers: Vec<Option<f64>> = cast(array, &DataType::Float64).unwrap().as_primitive::<Float64Type>().iter().collect();
        let expected = || rows.iter().map(|row| numbers[*row as usize].filter(|v| !v.is_nan()));
        let fits_f32 = expected().flatten().all(|v| f64::from(v as f32).to_bits() == v.to_bits());
        let layout = ShardRowLayout { split_rows: [rows.len(), 0, 0], folds: Vec::new() };
        let is_equal = match encode_numeric(array, ty, &SplitPermutation::new(order, layout)) {
            EncodedColumn::F32(found) if fits_f32 => {
                found.iter().map(|v| v.to_bits()).eq(expected().map(|v| v.map_or(f32::NAN, |v| v as f32).to_bits()))
            }
            EncodedColumn::F64(found) if !fits_f32 => {
                found.iter().map(|v| v.to_bits()).eq(expected().map(|v| v.unwrap_or(f64::NAN).to_bits()))
            }
            _ => false,
        };
        assert!(is_equal, "{array:?} in the order {rows:?}");
    }

    #[test]
    fn every_type_matches_the_row_by_row_conversion() {
        let integer_types = [8, 16, 32, 64].into_iter().flat_map(|bits| [FeatureType::Int(bits), FeatureType::UInt(bits)]);
        let limit = 16_777_216.0;
        let special = [-0.0, 0.1, -128.0, 255.0, limit, -limit, limit + 1.0, -limit - 1.0, i64::MIN as f64, 1e300, -f64::NAN];
        for ty in integer_types.chain([FeatureType::Bool, FeatureType::Float32, FeatureType::Float64]) {
            for value in special.into_iter().map(Some).chain([None]) {
                let numbers: Float64Array =
                    (0..303).map(|row| if row == 290 { value } else { Some(f64::from(row % 100)) }).collect();
                let array = cast(&numbers, &ty.to_arrow()).unwrap().slice(3, 300);
                check(&array, ty, None);
                check(&array, ty, Some((0..300).rev().collect()));
                check(&array, ty, Some((150..300).chain(0..150).collect()));
                // A row that is left out does not affect the type.
                check(&array, ty, Some((0..200).collect()));
            }
        }
    }

    #[test]
    fn small_integers_of_every_type_take_a_bit_or_a_byte() {
        let permutation = SplitPermutation::new(None, ShardRowLayout { split_rows: [800, 0, 0], folds: Vec::new() });
        let integer_types = [8, 16, 32, 64].into_iter().flat_map(|bits| [FeatureType::Int(bits), FeatureType::UInt(bits)]);
        for ty in integer_types.chain([FeatureType::Bool, FeatureType::Float32, FeatureType::Float64]) {
            let encoded_bytes = |odd_rows: Option<f64>| {
                let numbers: Float64Array = (0..800).map(|row| if row % 2 == 1 { odd_rows } else { Some(0.0) }).collect();
                encode_numeric(&cast(&numbers, &ty.to_arrow()).unwrap(), ty, &permutation).bytes()
            };
            let expected = [100, 800, if ty == FeatureType::Bool { 100 } else { 800 }];
            assert_eq!([Some(1.0), None, Some(99.0)].map(encoded_bytes), expected, "{ty:?}");
        }
    }
}
