//! `key_bucket(bits, key, …)`: the top bits of a hash of integer, time and string keys.
//!
//! It decides the order of rows in outputs, so unlike DataFusion's hash it depends only on the values: not on a release, the
//! width of an integer, the layout of a string, or the order of the keys.

use std::sync::{Arc, LazyLock};

use arrow::array::{ArrayRef, AsArray, UInt64Array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, FieldRef, Int64Type};
use datafusion::common::{Result, ScalarValue, exec_err};
use datafusion::logical_expr::{
    ColumnarValue, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use datafusion::physical_expr::{PhysicalExprRef, ScalarFunctionExpr};
use sheaf_numeric::hash::ValueHasher;

const NAME: &str = "key_bucket";

/// Returns the function.
pub fn key_bucket() -> ScalarUDF {
    ScalarUDF::from(KeyBucketFunc)
}

/// Returns the expression if it calls the function.
pub fn as_key_bucket(expr: &PhysicalExprRef) -> Option<&ScalarFunctionExpr> {
    expr.downcast_ref::<ScalarFunctionExpr>().filter(|call| call.name() == NAME)
}

/// Returns whether the function takes keys of this type.
pub fn is_bucket_key(data_type: &DataType) -> bool {
    use DataType as T;
    data_type.is_string() || data_type.is_integer() || matches!(data_type, T::Date32 | T::Timestamp(..))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct KeyBucketFunc;

impl ScalarUDFImpl for KeyBucketFunc {
    fn name(&self) -> &str {
        NAME
    }

    fn signature(&self) -> &Signature {
        static ANY: LazyLock<Signature> = LazyLock::new(|| Signature::variadic_any(Volatility::Immutable));
        &ANY
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::UInt64)
    }

    fn return_field_from_args(&self, _: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        Ok(Arc::new(Field::new(NAME, DataType::UInt64, false)))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [ColumnarValue::Scalar(ScalarValue::UInt32(Some(bits @ 1..=u64::BITS))), keys @ ..] = &args.args[..] else {
            return exec_err!("{NAME} needs a constant number of bits");
        };
        let mut hashes = vec![0_u64; args.number_rows];
        for key in keys {
            add_hashes(&key.to_array(args.number_rows)?, &mut hashes)?;
        }
        hashes.iter_mut().for_each(|hash| *hash >>= u64::BITS - bits);
        Ok(ColumnarValue::Array(Arc::new(UInt64Array::from(hashes))))
    }
}

/// Adds the hash of each value, or nothing for a null.
fn add_hashes(key: &ArrayRef, hashes: &mut [u64]) -> Result<()> {
    let value_type = match key.data_type() {
        DataType::Dictionary(_, values) => values.as_ref(),
        other => other,
    };
    if value_type.is_string() {
        let mut hasher = ValueHasher::new();
        for (hash, text) in hashes.iter_mut().zip(cast(key, &DataType::Utf8View)?.as_string_view()) {
            if let Some(text) = text {
                hasher.bytes(text.as_bytes());
                *hash = hash.wrapping_add(hasher.finish() as u64);
            }
        }
        return Ok(());
    }

    // An unsigned integer beyond the signed range becomes null, which only makes its bucket larger.
    for (hash, value) in hashes.iter_mut().zip(cast(key, &DataType::Int64)?.as_primitive::<Int64Type>()) {
        *hash = hash.wrapping_add(value.map_or(0, |value| mix(value as u64)));
    }
    Ok(())
}

/// Returns the output of the SplitMix64 generator for a state.
fn mix(state: u64) -> u64 {
    let value = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use arrow::array::{Int64Array, StringArray};

    use super::*;

    fn hash(key: &ArrayRef, data_type: &DataType) -> Vec<u64> {
        let mut hashes = vec![0; key.len()];
        add_hashes(&cast(key, data_type).unwrap(), &mut hashes).unwrap();
        hashes
    }

    #[test]
    fn a_hash_depends_only_on_the_value() {
        // These are the first outputs of Vigna's splitmix64.c for the seeds 0 and 1234567.
        let integers: ArrayRef = Arc::new(Int64Array::from(vec![Some(0), Some(1_234_567), None]));
        for data_type in [DataType::Int32, DataType::UInt64, DataType::Date32] {
            assert_eq!(hash(&integers, &data_type), [0xe220_a839_7b1d_cdaf, 6_457_827_717_110_365_317, 0], "{data_type}");
        }

        let strings: ArrayRef = Arc::new(StringArray::from(vec![Some(""), Some("longer than a view can hold"), None]));
        let expected = hash(&strings, &DataType::Utf8);
        assert!(expected[0] != expected[1] && expected[2] == 0);
        let dictionary = DataType::Dictionary(Box::new(DataType::Int8), Box::new(DataType::Utf8));
        for data_type in [DataType::LargeUtf8, DataType::Utf8View, dictionary] {
            assert_eq!(hash(&strings, &data_type), expected, "{data_type}");
        }
    }
}
