//! `min` and `max` with a total order for floats and for nested types.
//!
//! NaN is greater than every other value, and `-0.0` is less than `0.0`. DataFusion's grouped accumulators treat NaN as
//! incomparable, so their result depends on row order. Other scalar types are delegated to DataFusion.

pub mod nested;

use std::sync::{Arc, LazyLock};

use arrow::array::{ArrayRef, AsArray, BooleanArray, PrimitiveArray};
use arrow::datatypes::{DataType, FieldRef, Float32Type, Float64Type, Int32Type, Int64Type};
use datafusion::common::{Result, ScalarValue, internal_err};
use datafusion::functions_aggregate::min_max;
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::utils::AggregateOrderSensitivity;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, EmitTo, GroupsAccumulator, ReversedUDAF, Signature, StatisticsArgs,
};

use self::nested::NestedMinMax;

/// Wraps DataFusion's `min` or `max`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct TotalOrderMinMax {
    /// The DataFusion function of the same name.
    builtin: Arc<AggregateUDF>,
}

/// Returns the `min` aggregate.
pub fn min() -> Arc<AggregateUDF> {
    static MIN: LazyLock<Arc<AggregateUDF>> = LazyLock::new(|| wrap(min_max::min_udaf()));
    Arc::clone(&MIN)
}

/// Returns the `max` aggregate.
pub fn max() -> Arc<AggregateUDF> {
    static MAX: LazyLock<Arc<AggregateUDF>> = LazyLock::new(|| wrap(min_max::max_udaf()));
    Arc::clone(&MAX)
}

fn wrap(builtin: Arc<AggregateUDF>) -> Arc<AggregateUDF> {
    Arc::new(AggregateUDF::from(TotalOrderMinMax { builtin }))
}

impl AggregateUDFImpl for TotalOrderMinMax {
    fn name(&self) -> &str {
        self.builtin.name()
    }

    fn signature(&self) -> &Signature {
        self.builtin.signature()
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        self.builtin.return_type(types)
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        if args.return_field.data_type().is_nested() {
            return NestedMinMax::create(args.return_field.data_type(), self.name() == "max", /* is_sliding */ false);
        }
        self.builtin.accumulator(args)
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        self.builtin.state_fields(args)
    }

    fn groups_accumulator_supported(&self, args: AccumulatorArgs) -> bool {
        // `Float16` and nested types are rare, so they fall back to one accumulator per group.
        let data_type = args.return_field.data_type();
        *data_type != DataType::Float16 && !data_type.is_nested() && self.builtin.groups_accumulator_supported(args)
    }

    fn create_groups_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        let codec = match args.return_field.data_type() {
            DataType::Float64 => FloatKeyCodec { float: DataType::Float64, key: DataType::Int64 },
            DataType::Float32 => FloatKeyCodec { float: DataType::Float32, key: DataType::Int32 },
            _ => return self.builtin.create_groups_accumulator(args),
        };
        let field = Arc::new(args.return_field.as_ref().clone().with_data_type(codec.key.clone()));
        let inner = self.builtin.create_groups_accumulator(AccumulatorArgs { return_field: field, ..args })?;
        Ok(Box::new(SortKeyAccumulator { codec, inner }))
    }

    fn create_sliding_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        if args.return_field.data_type().is_nested() {
            return NestedMinMax::create(args.return_field.data_type(), self.name() == "max", /* is_sliding */ true);
        }
        self.builtin.create_sliding_accumulator(args)
    }

    fn value_from_stats(&self, args: &StatisticsArgs) -> Option<ScalarValue> {
        // File statistics exclude NaN.
        if args.return_type.is_floating() { None } else { self.builtin.value_from_stats(args) }
    }

    fn order_sensitivity(&self) -> AggregateOrderSensitivity {
        self.builtin.order_sensitivity()
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        self.builtin.coerce_types(types)
    }

    fn reverse_expr(&self) -> ReversedUDAF {
        ReversedUDAF::Identical
    }
}

/// An order-preserving mapping between a float type and the integer type of the same width.
#[derive(Debug, Clone)]
struct FloatKeyCodec {
    float: DataType,
    key: DataType,
}

impl FloatKeyCodec {
    fn to_key(&self, array: &ArrayRef) -> Result<ArrayRef> {
        Ok(match self.float {
            DataType::Float64 => {
                let keys: PrimitiveArray<Int64Type> = array.as_primitive::<Float64Type>().unary(to_sort_key);
                Arc::new(keys)
            }
            DataType::Float32 => {
                let keys: PrimitiveArray<Int32Type> = array.as_primitive::<Float32Type>().unary(|x| flip32(x.to_bits() as i32));
                Arc::new(keys)
            }
            ref other => return internal_err!("no integer sort key for type {other}"),
        })
    }

    fn to_float(&self, array: &ArrayRef) -> Result<ArrayRef> {
        Ok(match self.float {
            DataType::Float64 => {
                let floats: PrimitiveArray<Float64Type> =
                    array.as_primitive::<Int64Type>().unary(|k| f64::from_bits(flip64(k) as u64));
                Arc::new(floats)
            }
            DataType::Float32 => {
                let floats: PrimitiveArray<Float32Type> =
                    array.as_primitive::<Int32Type>().unary(|k| f32::from_bits(flip32(k) as u32));
                Arc::new(floats)
            }
            ref other => return internal_err!("no integer sort key for type {other}"),
        })
    }
}

/// Converts a float to an integer key that sorts in IEEE 754 total order.
#[inline]
pub fn to_sort_key(x: f64) -> i64 {
    flip64(x.to_bits() as i64)
}

/// Converts a key from [`to_sort_key`] back to the float.
#[inline]
pub fn from_sort_key(key: i64) -> f64 {
    f64::from_bits(flip64(key) as u64)
}

/// Maps the bits of a float to an integer that sorts in IEEE 754 `totalOrder`. The mapping is its own inverse.
#[inline]
fn flip64(bits: i64) -> i64 {
    // For a negative float, invert all bits except the sign, so that larger magnitudes sort lower.
    bits ^ (((bits >> 63) as u64) >> 1) as i64
}

/// The 32-bit version of [`flip64`].
fn flip32(bits: i32) -> i32 {
    bits ^ (((bits >> 31) as u32) >> 1) as i32
}

/// Runs DataFusion's integer accumulator on the sort keys of floats.
struct SortKeyAccumulator {
    codec: FloatKeyCodec,
    inner: Box<dyn GroupsAccumulator>,
}

impl SortKeyAccumulator {
    fn encode_keys(&self, arrays: &[ArrayRef]) -> Result<Vec<ArrayRef>> {
        arrays.iter().map(|a| self.codec.to_key(a)).collect()
    }

    fn decode_keys(&self, arrays: &[ArrayRef]) -> Result<Vec<ArrayRef>> {
        arrays.iter().map(|a| self.codec.to_float(a)).collect()
    }
}

impl GroupsAccumulator for SortKeyAccumulator {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        group_indices: &[usize],
        filter: Option<&BooleanArray>,
        total_num_groups: usize,
    ) -> Result<()> {
        let keys = self.encode_keys(values)?;
        self.inner.update_batch(&keys, group_indices, filter, total_num_groups)
    }

    fn merge_batch(&mut self, values: &[ArrayRef], group_indices: &[usize], total_num_groups: usize) -> Result<()> {
        let keys = self.encode_keys(values)?;
        self.inner.merge_batch(&keys, group_indices, total_num_groups)
    }

    fn evaluate(&mut self, emit: EmitTo) -> Result<ArrayRef> {
        let keys = self.inner.evaluate(emit)?;
        self.codec.to_float(&keys)
    }

    fn state(&mut self, emit: EmitTo) -> Result<Vec<ArrayRef>> {
        let keys = self.inner.state(emit)?;
        self.decode_keys(&keys)
    }

    fn convert_to_state(&self, values: &[ArrayRef], filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        let keys = self.inner.convert_to_state(&self.encode_keys(values)?, filter)?;
        self.decode_keys(&keys)
    }

    fn size(&self) -> usize {
        self.inner.size() + size_of::<Self>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sort_keys_preserve_total_order_and_round_trip() {
        let ordered = [f64::NEG_INFINITY, -1.5, -f64::MIN_POSITIVE, -0.0, 0.0, 5e-324, 2.0, f64::MAX, f64::INFINITY, f64::NAN];
        let keys = ordered.map(|x| flip64(x.to_bits() as i64));
        assert!(keys.is_sorted() && keys.windows(2).all(|w| w[0] != w[1]), "{keys:?}");
        assert_eq!(keys.map(|k| flip64(k) as u64), ordered.map(f64::to_bits));
        let narrow = ordered.map(|x| flip32((x as f32).to_bits() as i32));
        assert!(narrow.is_sorted(), "{narrow:?}");
    }
}
