//! Value collection for DISTINCT aggregates, quantiles and hypothesis tests, whose partial state is a list of values.
//!
//! The values of all groups share one [`GroupLog`]. Duplicates are removed within each group, and the function's own
//! accumulator, without DISTINCT, only sees finished lists.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Int64Array, ListArray, UInt64Array, new_empty_array};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::compute::{cast, concat, filter, take};
use arrow::datatypes::{DataType, FieldRef, SchemaRef};
use arrow::row::{RowConverter, SortField};
use datafusion::common::Result;
use datafusion::logical_expr::{EmitTo, GroupsAccumulator};
use datafusion::physical_expr::GroupsAccumulatorAdapter;
use datafusion::physical_expr::aggregate::{AggregateExprBuilder, AggregateFunctionExpr};
use sheaf_sql_functions::aggregates::exact::filter_mask;
use sheaf_sql_functions::aggregates::hypothesis_tests::HypothesisTest;
use sheaf_sql_functions::values::column_words::{fits_word, from_words, to_words};
use sheaf_sql_functions::values::group_log::{GroupLog, GroupedValues, select_groups};
use sheaf_sql_functions::values::sort_keys::normalize_floats;
use sheaf_sql_spill::measure::measure_rows;

use super::group_keys::GroupKeys;
use super::quantiles::select_quantiles;

/// The smallest log from which duplicates are removed before the end, in total and per group.
const MIN_COMPACTED_VALUES: usize = 1 << 15;
const MIN_COMPACTED_VALUES_PER_GROUP: usize = 32;
/// The number of groups that one accumulator evaluates.
const EVALUATED_GROUPS: usize = 512;

/// The way in which collected values become a result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reduction {
    Count,
    /// An accumulator of constant size.
    Fold,
    Median,
    Percentile,
    Test(HypothesisTest),
}

/// A call that collects values.
#[derive(Debug, Clone)]
pub(super) struct CollectingCall {
    pub(super) reduction: Reduction,
    pub(super) is_distinct: bool,
    /// The call without DISTINCT.
    pub(super) plain: Arc<AggregateFunctionExpr>,
    /// The element of the partial state, which may be wider than the argument.
    pub(super) element: FieldRef,
    pub(super) argument_type: DataType,
}

impl CollectingCall {
    /// Returns `None` if the call does not collect values. Its arguments refer to `schema`.
    pub(super) fn try_new(call: &AggregateFunctionExpr, schema: &SchemaRef) -> Result<Option<Self>> {
        let test = call.fun().inner().downcast_ref::<HypothesisTest>();
        let reduction = match (test, call.fun().name(), call.is_distinct()) {
            (Some(test), ..) => Reduction::Test(*test),
            (_, "median", _) => Reduction::Median,
            (_, "percentile_cont", _) => Reduction::Percentile,
            (_, "count", true) if call.expressions().len() == 1 => Reduction::Count,
            (_, "sum" | "avg" | "var" | "var_pop" | "stddev" | "stddev_pop" | "bit_xor", true) => Reduction::Fold,
            _ => return Ok(None),
        };
        let DataType::List(element) = call.state_fields()?[0].data_type().clone() else { return Ok(None) };
        if !RowConverter::supports_fields(&[SortField::new(element.data_type().clone())]) {
            return Ok(None);
        }
        let builder = AggregateExprBuilder::new(Arc::new(call.fun().clone()), call.expressions());
        let plain = Arc::new(builder.schema(Arc::clone(schema)).alias(call.name()).order_by(call.order_bys().to_vec()).build()?);
        let argument_type = call.expressions()[0].data_type(schema)?;
        Ok(Some(Self { reduction, is_distinct: call.is_distinct() && test.is_none(), plain, element, argument_type }))
    }

    fn evaluate_lists(&self, lists: ListArray) -> Result<ArrayRef> {
        let mut accumulator = create_accumulator(&self.plain, /* is_grouped */ true)?;
        let groups: Vec<usize> = (0..lists.len()).collect();
        if self.reduction == Reduction::Fold {
            let values = cast(&flatten_lists(&lists), &self.argument_type)?;
            // Without a filter, DataFusion assumes that every group has a value.
            let all = BooleanArray::from(vec![true; values.len()]);
            accumulator.update_batch(&[values], &repeat_groups(&groups, &lists), Some(&all), groups.len())?;
        } else {
            accumulator.merge_batch(&[Arc::new(lists)], &groups, groups.len())?;
        }
        accumulator.evaluate(EmitTo::All)
    }
}

/// Returns the accumulator that DataFusion would use.
pub(super) fn create_accumulator(call: &Arc<AggregateFunctionExpr>, is_grouped: bool) -> Result<Box<dyn GroupsAccumulator>> {
    if is_grouped && call.groups_accumulator_supported() {
        return call.create_groups_accumulator();
    }
    let call = Arc::clone(call);
    Ok(Box::new(GroupsAccumulatorAdapter::new(move || call.create_accumulator())))
}

/// Returns the elements of all lists.
pub(super) fn flatten_lists(lists: &ListArray) -> ArrayRef {
    let offsets = lists.value_offsets();
    lists.values().slice(offsets[0] as usize, (offsets[lists.len()] - offsets[0]) as usize)
}

/// Returns the group of each element, given that of each list.
fn repeat_groups(groups: &[usize], lists: &ListArray) -> Vec<usize> {
    let mut repeated = Vec::with_capacity(lists.offsets().lengths().sum());
    groups.iter().zip(lists.offsets().lengths()).for_each(|(group, length)| repeated.extend(std::iter::repeat_n(*group, length)));
    repeated
}

pub(super) fn concat_arrays(arrays: Vec<ArrayRef>) -> Result<ArrayRef> {
    Ok(concat(&arrays.iter().map(|array| array.as_ref()).collect::<Vec<&dyn Array>>())?)
}

/// The meaning of the words in the log.
enum ValueStore {
    /// The bits of the values.
    Inline,
    /// Indices of distinct values.
    Interned(GroupKeys),
    /// Positions in the concatenation of these arrays.
    Appended(Vec<ArrayRef>),
}

pub(super) struct ValueCollector {
    call: CollectingCall,
    store: ValueStore,
    log: GroupLog<u64>,
    /// The length of the log when it last had no duplicates.
    compacted_count: usize,
    /// The number and the total size of all values that were added.
    added_count: usize,
    added_bytes: usize,
}

impl ValueCollector {
    pub(super) fn try_new(call: CollectingCall) -> Result<Self> {
        // This rejects invalid constant arguments before any rows are read.
        call.plain.create_accumulator()?;
        let store = if fits_word(call.element.data_type()) {
            ValueStore::Inline
        } else if call.is_distinct {
            ValueStore::Interned(GroupKeys::try_new(vec![Arc::clone(&call.element)].into())?)
        } else {
            ValueStore::Appended(Vec::new())
        };
        Ok(Self { call, store, log: GroupLog::default(), compacted_count: 0, added_count: 0, added_bytes: 0 })
    }

    pub(super) fn update(
        &mut self,
        arguments: &[ArrayRef],
        groups: &[usize],
        mask: Option<&BooleanArray>,
        group_count: usize,
    ) -> Result<()> {
        let mut values = match self.call.reduction {
            Reduction::Test(test) => test.pack_arguments(arguments)?,
            _ if *arguments[0].data_type() == DataType::Utf8View => Arc::clone(&arguments[0]),
            _ => cast(&arguments[0], self.call.element.data_type())?,
        };
        if self.call.is_distinct {
            values = normalize_floats(&values)?;
        }
        let selected = NullBuffer::union(mask.map(filter_mask).as_ref(), values.logical_nulls().as_ref());
        let selected = selected.filter(|selected| selected.null_count() > 0).map(NullBuffer::into_inner);
        if let Some(selected) = &selected {
            values = filter(&values, &BooleanArray::new(selected.clone(), None))?;
        }
        self.append(values, &select_groups(groups, selected.as_ref()), None, group_count)
    }

    pub(super) fn merge(&mut self, lists: &ListArray, groups: &[usize], group_count: usize) -> Result<()> {
        let lengths = lists.offsets().lengths().map(|length| length as u32).collect();
        self.append(flatten_lists(lists), groups, Some(lengths), group_count)
    }

    fn append(&mut self, values: ArrayRef, groups: &[usize], lengths: Option<Vec<u32>>, group_count: usize) -> Result<()> {
        let count = values.len();
        if count == 0 {
            return Ok(());
        }
        self.added_bytes += match values.as_string_view_opt() {
            Some(strings) => strings.lengths().map(|length| length as usize + size_of::<i32>()).sum::<usize>(),
            None => measure_rows(&values, 0..count),
        };
        let words = match &mut self.store {
            ValueStore::Inline => to_words(&values).to_vec(),
            ValueStore::Interned(keys) => keys.intern(&[values], count)?.into_iter().map(|index| index as u64).collect(),
            ValueStore::Appended(arrays) => {
                arrays.push(values);
                (self.added_count as u64..).take(count).collect()
            }
        };
        self.log.extend(groups.iter().copied(), lengths, words);
        self.added_count += count;

        let threshold = MIN_COMPACTED_VALUES.max(MIN_COMPACTED_VALUES_PER_GROUP * group_count).max(4 * self.compacted_count);
        if self.call.is_distinct && self.log.value_count() >= threshold {
            let mut distinct = self.drain(group_count);
            distinct.values.shrink_to_fit();
            self.compacted_count = distinct.values.len();
            let lengths = distinct.lengths().map(|length| length as u32).collect();
            self.log.extend(0..group_count, Some(lengths), distinct.values);
        }
        Ok(())
    }

    fn drain(&mut self, group_count: usize) -> GroupedValues<u64> {
        let mut grouped = self.log.drain_by_group(group_count);
        if self.call.is_distinct {
            grouped.deduplicate();
        }
        grouped
    }

    /// Returns the partial state of each group.
    pub(super) fn into_lists(mut self, group_count: usize) -> Result<ListArray> {
        let grouped = self.drain(group_count);
        let offsets = OffsetBuffer::from_lengths(grouped.lengths());
        let values = match self.store {
            _ if grouped.values.is_empty() => new_empty_array(self.call.element.data_type()),
            ValueStore::Inline => from_words(grouped.values, None, self.call.element.data_type())?,
            ValueStore::Interned(keys) => take(&keys.into_columns()?[0], &UInt64Array::from(grouped.values), None)?,
            ValueStore::Appended(arrays) => take(&concat_arrays(arrays)?, &UInt64Array::from(grouped.values), None)?,
        };
        Ok(ListArray::try_new(self.call.element, offsets, values, None)?)
    }

    pub(super) fn into_results(mut self, group_count: usize) -> Result<ArrayRef> {
        if self.call.reduction == Reduction::Count {
            return Ok(Arc::new(Int64Array::from_iter_values(self.drain(group_count).lengths().map(|length| length as i64))));
        }
        let call = self.call.clone();
        if matches!(call.reduction, Reduction::Median | Reduction::Percentile) && call.argument_type == DataType::Float64 {
            return Ok(Arc::new(select_quantiles(self.drain(group_count), call.plain.create_accumulator()?.as_ref())));
        }
        let lists = self.into_lists(group_count)?;
        let evaluate = |start: usize| call.evaluate_lists(lists.slice(start, EVALUATED_GROUPS.min(group_count - start)));
        concat_arrays((0..group_count).step_by(EVALUATED_GROUPS).map(evaluate).collect::<Result<_>>()?)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let store_bytes = match (&self.store, self.call.reduction) {
            (ValueStore::Inline, _) => 0,
            // The partial states have a copy of a value for each of its groups.
            (ValueStore::Interned(keys), _) => {
                keys.memory_bytes().max(self.log.value_count() * (self.added_bytes / self.added_count.max(1)))
            }
            // A test sorts copies of its rows.
            (ValueStore::Appended(_), Reduction::Test(_)) => self.added_bytes + 48 * self.added_count,
            (ValueStore::Appended(_), _) => self.added_bytes,
        };
        self.log.memory_bytes() + store_bytes
    }
}
