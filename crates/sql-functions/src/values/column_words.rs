//! Primitive columns as 64-bit words, so that one kernel serves all types. A word holds a value's bits, zero-extended.

use arrow::array::{Array, ArrayData, ArrayRef, make_array};
use arrow::buffer::{Buffer, NullBuffer, ScalarBuffer};
use arrow::datatypes::{ArrowNativeType, DataType};
use datafusion::common::Result;

/// Returns whether the values of a type can be stored as words.
pub fn fits_word(data_type: &DataType) -> bool {
    // The two halves of a day-time interval are not aligned like a word.
    data_type.primitive_width().is_some_and(|width| width <= 8) && !matches!(data_type, DataType::Interval(_))
}

/// Returns the words of a column whose type [fits](fits_word). Those of nulls are arbitrary.
pub fn to_words(column: &dyn Array) -> ScalarBuffer<u64> {
    fn widen<T: ArrowNativeType + Into<u64>>(data: &ArrayData) -> ScalarBuffer<u64> {
        data.buffer::<T>(0)[..data.len()].iter().map(|value| Into::<u64>::into(*value)).collect()
    }
    let data = column.to_data();
    match data.data_type().primitive_width() {
        Some(1) => widen::<u8>(&data),
        Some(2) => widen::<u16>(&data),
        Some(4) => widen::<u32>(&data),
        _ => ScalarBuffer::new(data.buffers()[0].clone(), data.offset(), data.len()),
    }
}

/// Converts words back to a column of the given type.
pub fn from_words(words: Vec<u64>, nulls: Option<NullBuffer>, data_type: &DataType) -> Result<ArrayRef> {
    fn narrow<T: ArrowNativeType>(words: &[u64]) -> Buffer {
        Buffer::from_vec(words.iter().map(|word| T::usize_as(*word as usize)).collect::<Vec<T>>())
    }
    let builder = ArrayData::builder(data_type.clone()).len(words.len()).nulls(nulls);
    let values = match data_type.primitive_width() {
        Some(1) => narrow::<u8>(&words),
        Some(2) => narrow::<u16>(&words),
        Some(4) => narrow::<u32>(&words),
        _ => Buffer::from_vec(words),
    };
    Ok(make_array(builder.add_buffer(values).build()?))
}

/// Adds a word to a hash, whose upper bits are the most random.
#[inline]
pub fn mix_word(hash: u64, word: u64) -> u64 {
    let mixed = (hash ^ word).wrapping_mul(0xff51_afd7_ed55_8ccd);
    (mixed ^ (mixed >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}
