//! Collects the keys of a join's build side for a runtime filter.

use std::fmt;
use std::sync::{Arc, OnceLock};

use arrow::array::{Array, AsArray};
use arrow::buffer::BooleanBuffer;
use arrow::compute::cast;
use arrow::datatypes::{DataType, Date32Type, Int32Type, Int64Type};
use datafusion::common::{Result, ScalarValue};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::{BinaryExpr, DynamicFilterPhysicalExpr, lit};
use datafusion::physical_expr::{PhysicalExpr, conjunction};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};
use futures::TryStreamExt;
use sheaf_sql_core::unary;

/// The largest build side that gives a filter. Its keys take 2 MiB outside the memory pool while they are collected.
const MAX_KEYS: usize = 1 << 18;
/// The number of bits in the largest bitmap, which fits a core's cache.
const MAX_BITS: u64 = 1 << 21;

/// The keys of a build side. Until all of them are known, every row passes.
#[derive(Debug)]
pub(super) struct BuildKeys {
    /// The key column of the probe side's table.
    column: Arc<dyn PhysicalExpr>,
    range: Arc<DynamicFilterPhysicalExpr>,
    bitmap: OnceLock<KeyBitmap>,
}

impl BuildKeys {
    pub(super) fn new(column: Arc<dyn PhysicalExpr>) -> Self {
        let range = Arc::new(DynamicFilterPhysicalExpr::new(vec![Arc::clone(&column)], lit(true)));
        Self { column, range, bitmap: OnceLock::new() }
    }

    /// Returns a predicate for the scan, which tests that the column is between the smallest and the largest key.
    pub(super) fn range_predicate(&self) -> Arc<dyn PhysicalExpr> {
        Arc::clone(&self.range) as _
    }

    /// Returns which of the selected values may be keys, or `None` if that is unknown. The answer for a null is arbitrary.
    pub(super) fn find_candidates(&self, values: &dyn Array, selected: &BooleanBuffer) -> Option<BooleanBuffer> {
        let bitmap = self.bitmap.get()?;
        match values.data_type() {
            DataType::Int32 => Some(bitmap.test(values.as_primitive::<Int32Type>().values(), selected)),
            DataType::Date32 => Some(bitmap.test(values.as_primitive::<Date32Type>().values(), selected)),
            DataType::Int64 => Some(bitmap.test(values.as_primitive::<Int64Type>().values(), selected)),
            _ => None,
        }
    }

    fn publish(&self, keys: &[i64], data_type: &DataType) -> Result<()> {
        // A join with an empty build side does not read its probe side.
        let Some((&min, &max)) = keys.iter().min().zip(keys.iter().max()) else { return Ok(()) };
        let compare = |operator, bound: i64| -> Result<Arc<dyn PhysicalExpr>> {
            Ok(Arc::new(BinaryExpr::new(Arc::clone(&self.column), operator, lit(ScalarValue::from(bound).cast_to(data_type)?))))
        };
        self.range.update(conjunction([compare(Operator::GtEq, min)?, compare(Operator::LtEq, max)?]))?;
        self.range.mark_complete();
        self.bitmap.get_or_init(|| KeyBitmap::new(keys, min, max));
        Ok(())
    }
}

/// A set of integers with one bit for each. If they span more than [`MAX_BITS`], several share a bit.
#[derive(Debug)]
struct KeyBitmap {
    min: i64,
    /// The difference between the largest and the smallest key.
    span: u64,
    /// The bits, whose number is a power of two.
    words: Vec<u64>,
}

impl KeyBitmap {
    fn new(keys: &[i64], min: i64, max: i64) -> Self {
        let span = max.abs_diff(min);
        let mut words = vec![0; (span.min(MAX_BITS - 1) as usize / 64 + 1).next_power_of_two()];
        let mask = words.len() - 1;
        for offset in keys.iter().map(|key| key.abs_diff(min)) {
            words[(offset / 64) as usize & mask] |= 1 << (offset % 64);
        }
        Self { min, span, words }
    }

    fn test<T: Copy + Into<i64>>(&self, values: &[T], selected: &BooleanBuffer) -> BooleanBuffer {
        let words = self.words.as_slice();
        let mask = words.len() - 1;
        let contains = |value: T| {
            let offset = value.into().wrapping_sub(self.min) as u64;
            u64::from(offset <= self.span) & (words[(offset / 64) as usize & mask] >> (offset % 64))
        };

        let mut results = Vec::with_capacity(values.len().div_ceil(64));
        for (chunk, mut untested) in values.chunks(64).zip(selected.bit_chunks().iter_padded()) {
            let mut found = 0_u64;
            if untested == u64::MAX {
                // This loop has no branches.
                for value in chunk.iter().rev() {
                    found = (found << 1) | contains(*value);
                }
                untested = 0;
            }
            while untested != 0 {
                let row = untested.trailing_zeros();
                found |= contains(chunk[row as usize]) << row;
                untested &= untested - 1;
            }
            results.push(found.to_le());
        }
        BooleanBuffer::new(results.into(), 0, values.len())
    }
}

/// Passes the one partition of a build side through, and publishes its keys at its end.
#[derive(Debug)]
pub(super) struct CollectKeysExec {
    pub(super) input: Arc<dyn ExecutionPlan>,
    pub(super) key: Arc<dyn PhysicalExpr>,
    pub(super) keys: Arc<BuildKeys>,
}

impl CollectKeysExec {
    fn with_input(&self, input: Arc<dyn ExecutionPlan>) -> Result<Self> {
        Ok(Self { input, key: Arc::clone(&self.key), keys: Arc::clone(&self.keys) })
    }
}

impl DisplayAs for CollectKeysExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CollectKeysExec: {}", self.key)
    }
}

impl ExecutionPlan for CollectKeysExec {
    unary!();

    fn properties(&self) -> &Arc<PlanProperties> {
        self.input.properties()
    }

    fn maintains_input_order(&self) -> Vec<bool> {
        vec![true]
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let state = (self.input.execute(partition, context)?, Arc::clone(&self.key), Arc::clone(&self.keys), Vec::new());
        let batches = futures::stream::try_unfold(state, |(mut input, key, keys, mut values)| async move {
            let Some(batch) = input.try_next().await? else {
                if values.len() < MAX_KEYS {
                    keys.publish(&values, &key.data_type(&input.schema())?)?;
                }
                return Ok(None);
            };
            let column = cast(&key.evaluate(&batch)?.into_array(batch.num_rows())?, &DataType::Int64)?;
            values.extend(column.as_primitive::<Int64Type>().iter().flatten().take(MAX_KEYS - values.len()));
            Ok(Some((batch, (input, key, keys, values))))
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bitmap_is_exact_for_close_keys_and_loses_no_distant_one() {
        let found = KeyBitmap::new(&[-3, 61, 200], -3, 200)
            .test(&[-4, -3, 60, 61, 200, 253, i64::MIN, i64::MAX], &BooleanBuffer::new_set(8));
        assert_eq!(found.set_indices().collect::<Vec<_>>(), [1, 3, 4]);
        let keys = [i64::MIN, -1, 1 << 40, i64::MAX];
        assert_eq!(
            KeyBitmap::new(&keys, i64::MIN, i64::MAX).test(&keys, &BooleanBuffer::new_set(4)).count_set_bits(),
            keys.len()
        );
    }

    #[test]
    fn only_selected_rows_are_candidates() {
        let bitmap = KeyBitmap::new(&[0, 3], 0, 3);
        for rows in [0, 63, 64, 65, 200] {
            let values: Vec<i32> = (0..rows).map(|row| row % 5).collect();
            let is_selected = |row: usize| row < 64 || row % 3 == 1;
            let found = bitmap.test(&values, &BooleanBuffer::collect_bool(values.len(), is_selected));
            assert!(found.iter().eq((0..values.len()).map(|row| is_selected(row) && matches!(values[row], 0 | 3))), "{rows}");
        }
    }
}
