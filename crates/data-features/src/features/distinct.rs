//! Dictionary encoding of a column by canonical string, so that each distinct value is formatted once instead of once
//! per row.

use arrow::array::{Array, ArrayRef, ArrowPrimitiveType, AsArray, StringArray, UInt32Array};
use arrow::compute::{cast, take};
use arrow::datatypes::{
    DataType, Date32Type, Float64Type, Int8Type, Int16Type, Int32Type, Int64Type, UInt8Type, UInt16Type, UInt32Type,
};
use sheaf_data_formats::columns::batches::as_string_dictionary;
use sheaf_learn_core::interner::StringInterner;
use sheaf_learn_core::shard::NULL;

use crate::features::FitError;
use crate::features::canonical_string::{for_each_string, join_list};
use crate::features::column_types::FeatureType;

/// The dictionary code of every row, and the string of every code.
type DictionaryEncoded = (Vec<u32>, Vec<Box<[u8]>>);

/// The code of every row, and the first row of every code. Codes are assigned in order of first appearance.
type RowCodes = (Vec<u32>, Vec<u32>);

/// Below this number of rows, building a dictionary costs more than it saves.
const MIN_DICTIONARY_ROWS: usize = 64;
/// Integers are looked up in a direct-address table if it needs at most this many slots per row.
const MAX_SLOTS_PER_ROW: u64 = 4;
/// The base-2 logarithm of the number of slots in the cache of short strings.
const CACHE_BITS: u32 = 8;
/// The cache of short strings is bypassed once a column has more distinct values, because it would often miss.
const MAX_CACHED_STRINGS: u32 = 64;

/// Dictionary-encodes a column. Missing values get the code [`NULL`]. Different values with the same string (0 and -0)
/// get separate codes.
pub(crate) fn distinct_strings(array: &ArrayRef, ty: FeatureType) -> Result<DictionaryEncoded, FitError> {
    let (mut codes, first_rows) = encode_rows(array, ty);
    let arrow_error = |source| FitError::Arrow { operation: "pick distinct values".into(), source };
    let distinct_values = take(array, &UInt32Array::from(first_rows), None).map_err(arrow_error)?;
    let mut values: Vec<Box<[u8]>> = Vec::with_capacity(distinct_values.len());
    // NaN is non-null in the array, but counts as a missing value.
    let mut is_present = Vec::with_capacity(distinct_values.len());
    for_each_string(&distinct_values, ty, |_, text| {
        is_present.push(text.is_some());
        values.push(text.map_or_else(Box::default, |t| t.into_owned().into_bytes().into()));
    });
    if is_present.contains(&false) {
        let missing = |code: &u32| is_present.get(*code as usize) == Some(&false);
        codes.iter_mut().filter(|code| missing(code)).for_each(|code| *code = NULL);
    }
    Ok((codes, values))
}

/// Like [`distinct_strings`], but keeps all digits of decimals, which databases often use for identifiers. Bytes
/// are unchanged.
pub(crate) fn distinct_keys(array: &ArrayRef, ty: FeatureType) -> Result<DictionaryEncoded, FitError> {
    if ty == FeatureType::Binary {
        let ((codes, first_rows), values) = (encode_rows(array, ty), array.as_binary::<i32>());
        return Ok((codes, first_rows.iter().map(|row| Box::from(values.value(*row as usize))).collect()));
    }
    if matches!(ty, FeatureType::Vector | FeatureType::TextList) {
        return Ok(encode_lists(array));
    }
    let FeatureType::Decimal(..) = ty else { return distinct_strings(array, ty) };
    let text = cast(array, &DataType::Utf8).map_err(|source| FitError::Arrow { operation: "format keys".into(), source })?;
    distinct_strings(&text, FeatureType::Text)
}

/// Gives each list a code of its own. Its value is a byte that no UTF-8 text has, followed by its strings as JSON, or by
/// its numbers as little-endian `f64` with NaN for null. The runner's `network_batches.py` decodes it.
fn encode_lists(array: &ArrayRef) -> DictionaryEncoded {
    let encode = |list: ArrayRef| {
        let mut bytes = vec![0xff_u8];
        match list.as_string_opt::<i32>() {
            Some(strings) => bytes.extend(serde_json::Value::from_iter(strings.iter()).to_string().into_bytes()),
            None => bytes.extend(list.as_primitive::<Float64Type>().iter().flat_map(|x| x.unwrap_or(f64::NAN).to_le_bytes())),
        }
        bytes.into_boxed_slice()
    };
    let codes = (0..array.len()).map(|row| if array.is_valid(row) { row as u32 } else { NULL });
    (codes.collect(), array.as_list::<i32>().iter().map(|list| list.map(encode).unwrap_or_default()).collect())
}

/// Returns `convert(canonical string)` for every row, and `missing` for missing values. `convert` sees every string at
/// least once, in order of first appearance.
pub(crate) fn map_strings<T: Copy>(array: &ArrayRef, ty: FeatureType, missing: T, mut convert: impl FnMut(&str) -> T) -> Vec<T> {
    let mut convert_rows = |array: &ArrayRef| {
        let mut results = Vec::with_capacity(array.len());
        for_each_string(array, ty, |_, text| results.push(text.map_or(missing, |text| convert(&text))));
        results
    };
    // The codes of vectors do not distinguish null elements.
    if array.len() < MIN_DICTIONARY_ROWS || ty == FeatureType::Vector {
        return convert_rows(array);
    }
    let (codes, first_rows) = encode_rows(array, ty);
    let results = convert_rows(&take(array, &UInt32Array::from(first_rows), None).expect("the rows are distinct and in bounds"));
    codes.iter().map(|code| results.get(*code as usize).copied().unwrap_or(missing)).collect()
}

/// Assigns codes to the distinct values of a column.
fn encode_rows(array: &ArrayRef, ty: FeatureType) -> RowCodes {
    match ty {
        FeatureType::Text => match as_string_dictionary(array) {
            Some((keys, values)) => encode_dictionary(array, keys.values(), values),
            None => encode_strings(array),
        },
        FeatureType::TextList => {
            let joined: Vec<String> = (0..array.len()).map(|row| join_list(array, row)).collect();
            assign_codes(array, |row| joined[row].as_bytes())
        }
        FeatureType::Bool => {
            let values = array.as_boolean();
            assign_codes(array, |row| if values.value(row) { &[1] } else { &[0] })
        }
        FeatureType::Binary => {
            let values = array.as_binary::<i32>();
            assign_codes(array, |row| values.value(row))
        }
        FeatureType::Vector => {
            let vectors = array.as_list::<i32>();
            let (offsets, numbers) = (vectors.value_offsets(), vectors.values().as_primitive::<Float64Type>().values());
            let bytes = numbers.inner().as_slice();
            // Compare vectors by their raw bytes, 8 per element.
            assign_codes(array, |row| &bytes[offsets[row] as usize * 8..offsets[row + 1] as usize * 8])
        }
        FeatureType::Int(8) => encode_integers::<Int8Type>(array),
        FeatureType::Int(16) => encode_integers::<Int16Type>(array),
        FeatureType::Int(32) => encode_integers::<Int32Type>(array),
        FeatureType::Int(64) => encode_integers::<Int64Type>(array),
        FeatureType::UInt(8) => encode_integers::<UInt8Type>(array),
        FeatureType::UInt(16) => encode_integers::<UInt16Type>(array),
        FeatureType::UInt(32) => encode_integers::<UInt32Type>(array),
        FeatureType::Date => encode_integers::<Date32Type>(array),
        _ => encode_fixed_width(array),
    }
}

/// Assigns codes to values of a fixed width by their raw bytes.
fn encode_fixed_width(array: &ArrayRef) -> RowCodes {
    let data = array.to_data();
    let width = array.data_type().primitive_width().unwrap_or(1);
    let (start, bytes) = (data.offset() * width, data.buffers()[0].as_slice());
    assign_codes(array, |row| &bytes[start + row * width..][..width])
}

/// Assigns codes to integers, without hashing if their range is narrow.
fn encode_integers<T: ArrowPrimitiveType<Native: Into<i64>>>(array: &ArrayRef) -> RowCodes {
    let values: &[T::Native] = array.as_primitive::<T>().values();
    let widen = |value: &T::Native| -> i64 { (*value).into() };
    let (min, max) = values.iter().map(widen).fold((i64::MAX, i64::MIN), |(min, max), v| (min.min(v), max.max(v)));
    if max.abs_diff(min) >= MAX_SLOTS_PER_ROW * values.len() as u64 {
        return encode_fixed_width(array);
    }
    let mut table = vec![NULL; max.abs_diff(min) as usize + 1];
    collect_codes(array, |row, next_code| {
        let code = &mut table[(widen(&values[row]) - min) as usize];
        if *code == NULL {
            *code = next_code;
        }
        *code
    })
}

/// Assigns the same codes as [`encode_strings`] to a dictionary, and reads each of its values at most once.
fn encode_dictionary(array: &ArrayRef, keys: &[i32], values: &StringArray) -> RowCodes {
    let mut interner = StringInterner::default();
    let mut table = vec![NULL; values.len()];
    collect_codes(array, |row, _| {
        let key = keys[row] as usize;
        if table[key] == NULL {
            table[key] = interner.intern(values.value(key).as_bytes());
        }
        table[key]
    })
}

/// Assigns codes to strings. A direct-mapped cache in front of the interner serves columns with few, short values, such
/// as split names and class labels, without a branch on their length.
fn encode_strings(array: &ArrayRef) -> RowCodes {
    let text = array.as_string::<i32>();
    let (offsets, bytes) = (text.value_offsets(), text.value_data());
    let mut interner = StringInterner::default();
    // No string has the key `u128::MAX`.
    let mut cache = [(u128::MAX, NULL); 1 << CACHE_BITS];
    let masks: [u128; 16] = std::array::from_fn(|length| (1 << (8 * length)) - 1);
    collect_codes(array, |row, next_code| {
        let (tail, length) = (&bytes[offsets[row] as usize..], (offsets[row + 1] - offsets[row]) as usize);
        let (true, Some(window), Some(mask)) = (next_code <= MAX_CACHED_STRINGS, tail.first_chunk(), masks.get(length)) else {
            return interner.intern(&tail[..length]);
        };
        // The key holds the string's bytes, and its length in the highest byte. Fibonacci hashing selects its slot.
        let key = (u128::from_le_bytes(*window) & mask) | ((length as u128) << 120);
        let hash = (key as u64 ^ (key >> 64) as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let slot = &mut cache[(hash >> (u64::BITS - CACHE_BITS)) as usize];
        if slot.0 != key {
            *slot = (key, interner.intern(&tail[..length]));
        }
        slot.1
    })
}

/// Assigns codes by the bytes that `value` returns for each row.
fn assign_codes<'a>(array: &ArrayRef, value: impl Fn(usize) -> &'a [u8]) -> RowCodes {
    let mut interner = StringInterner::default();
    collect_codes(array, |row, _| interner.intern(value(row)))
}

/// Calls `code_of(row, next_code)` for every non-null row. It must return `next_code` for a new value.
fn collect_codes(array: &ArrayRef, mut code_of: impl FnMut(usize, u32) -> u32) -> RowCodes {
    let (mut codes, mut first_rows, nulls) = (vec![NULL; array.len()], Vec::new(), array.nulls());
    for (row, code) in codes.iter_mut().enumerate() {
        if nulls.is_none_or(|nulls| nulls.is_valid(row)) {
            *code = code_of(row, first_rows.len() as u32);
            if *code as usize == first_rows.len() {
                first_rows.push(row as u32);
            }
        }
    }
    (codes, first_rows)
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use arrow::array::{BooleanArray, Float32Array, Int64Array, StringArray};
    use std::sync::Arc;

    /// Checks that every row's code decodes to the row's canonical string.
    fn check(array: ArrayRef, ty: FeatureType) {
        let (codes, values) = distinct_strings(&array, ty).unwrap();
        let mut strings = StringInterner::default();
        let mapped = map_strings(&array, ty, None, |text| Some(strings.intern(text.as_bytes())));
        let mut rows = 0;
        for_each_string(&array, ty, |row, text| {
            let found = values.get(codes[row] as usize).map(|v| String::from_utf8_lossy(v).into_owned());
            assert_eq!(found.as_deref(), text.as_deref(), "{ty:?} row {row}");
            assert_eq!(mapped[row].map(|code| strings.text(code)), text.as_deref().map(str::as_bytes), "{ty:?} row {row}");
            rows += 1;
        });
        assert_eq!((codes.len(), rows), (array.len(), array.len()));
    }

    #[test]
    fn codes_decode_to_each_rows_string() {
        let texts = |n: usize| (0..n).map(|i| (i % 7 != 3).then(|| format!("v{}", i * i % 1009))).collect::<StringArray>();
        check(Arc::new(texts(3000)), FeatureType::Text);
        check(Arc::new(texts(3000).slice(17, 900)), FeatureType::Text);
        check(Arc::new((0..500i64).map(|i| (i % 5 != 0).then_some(i % 40 - 20)).collect::<Int64Array>()), FeatureType::Int(64));
        check(Arc::new(Int64Array::from_iter_values(0..700).slice(40, 300)), FeatureType::Int(64));
        let floats = [1.0, -0.0, 0.0, f32::NAN, 0.1, -f32::NAN, 1.0];
        check(Arc::new(floats.iter().map(|v| Some(*v)).chain([None]).collect::<Float32Array>()), FeatureType::Float32);
        check(Arc::new(BooleanArray::from(vec![Some(true), None, Some(false), Some(true)])), FeatureType::Bool);
        check(Arc::new(StringArray::new_null(0)), FeatureType::Text);
    }

    #[test]
    fn direct_addressing_matches_hashing() {
        let sets: [&[i64]; 5] =
            [&[7], &[127, -128, 0], &[i64::MIN, i64::MAX], &[i64::MAX, i64::MAX - 9], &[i64::MIN + 1, i64::MIN]];
        for ty in [8, 16, 32, 64].into_iter().flat_map(|bits| [FeatureType::Int(bits), FeatureType::UInt(bits)]) {
            for (set, rows) in sets.into_iter().flat_map(|set| [(set, 0), (set, 1), (set, 200)]) {
                // Values that do not fit the type become nulls.
                let values = Int64Array::from_iter_values(set.iter().copied().cycle().take(201));
                let array = arrow::compute::cast(&values, &ty.to_arrow()).unwrap().slice(1, rows);
                assert_eq!(encode_rows(&array, ty), encode_fixed_width(&array), "{ty:?} {set:?}");
                check(array, ty);
            }
        }
    }

    #[test]
    fn cached_strings_match_the_interner() {
        for distinct_count in [1, 3, 60, 100] {
            // The strings are prefixes of each other, with lengths on both sides of the cache's limit.
            let string = |i: usize| ["\0", "a", "ü"][i % 3].repeat(i / 3);
            let text: StringArray = (0..900).map(|i| (i % 11 != 0).then(|| string(i * 7 % distinct_count))).collect();
            let text = text.slice(5, 895);
            let array: ArrayRef = Arc::new(text.clone());
            assert_eq!(encode_strings(&array), assign_codes(&array, |row| text.value(row).as_bytes()));
            check(array, FeatureType::Text);
        }
    }
}
