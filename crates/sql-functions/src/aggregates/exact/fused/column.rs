//! The sums that the fused statistics of one column share.

use std::sync::Arc;

use arrow::array::{ArrayRef, Float64Array, Int64Builder};
use arrow::buffer::{BooleanBuffer, Buffer, NullBuffer};
use arrow::datatypes::DataType;
use datafusion::common::{Result, internal_err};
use datafusion::logical_expr::EmitTo;
use sheaf_numeric::reproducible::{SumState, VarianceState};

use super::small_group::SmallGroup;
use crate::aggregates::exact::grouped_sums::{EmittedSums, GroupedSums, read_rows};
use crate::aggregates::exact::integers::overflow_error;
use crate::aggregates::exact::statistic::AccumulatorSums;
use crate::values::group_log::prefetch;

/// The integer sum of a group without values. Fewer than 2^64 terms cannot reach it.
const NO_SUM: i128 = i128::MIN;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FusedStatistic {
    Sum,
    Mean,
    Variance { sample: bool },
    StdDev { sample: bool },
}

/// A distinct argument of the fused calls.
#[derive(Clone)]
pub(super) struct ColumnPlan {
    pub(super) argument: usize,
    pub(super) is_integer: bool,
    /// The position and the statistic of each result.
    pub(super) outputs: Vec<(usize, FusedStatistic)>,
}

impl ColumnPlan {
    /// Returns the value of a group of one row, if the group's state holds it.
    pub(super) fn find_single_value(&self, state: &[u8]) -> Option<[u8; 8]> {
        if self.is_integer { state.try_into().ok() } else { read_rows::<1>(state)?.next().map(|[value]| value.to_le_bytes()) }
    }
}

/// Appends the partial state of a group to a buffer.
pub(super) type StateWriter = Box<dyn Fn(usize, &mut Vec<u8>)>;

pub(super) enum ColumnSums {
    Integers(Vec<i128>),
    Floats(GroupedSums<SumState, 1>),
    Squares(GroupedSums<VarianceState, 1>),
}

impl ColumnSums {
    pub(super) fn new(plan: &ColumnPlan) -> Self {
        if plan.is_integer {
            Self::Integers(Vec::new())
        } else if plan.outputs.iter().all(|(_, statistic)| matches!(statistic, FusedStatistic::Sum | FusedStatistic::Mean)) {
            Self::Floats(GroupedSums::default())
        } else {
            Self::Squares(GroupedSums::default())
        }
    }

    /// Adds values of eight bytes each.
    pub(super) fn add_values(&mut self, values: &Buffer, groups: &[usize], group_count: usize) {
        match self {
            Self::Integers(sums) => {
                sums.resize(group_count, NO_SUM);
                prefetch(sums, groups, |sum| *sum as u64);
                for (group, value) in groups.iter().zip(values.typed_data::<i64>()) {
                    add_integer(&mut sums[*group], i128::from(*value));
                }
            }
            Self::Floats(sums) => sums.add_rows([values.typed_data()], groups, group_count),
            Self::Squares(sums) => sums.add_rows([values.typed_data()], groups, group_count),
        }
    }

    /// Merges partial states, each given with its group.
    pub(super) fn merge(&mut self, states: Vec<(&[u8], usize)>, group_count: usize) -> Result<()> {
        match self {
            Self::Integers(sums) => {
                sums.resize(group_count, NO_SUM);
                for (state, group) in states {
                    if let Ok(bytes) = state.try_into() {
                        add_integer(&mut sums[group], i64::from_le_bytes(bytes).into());
                    } else if let Ok(bytes) = state.try_into() {
                        add_integer(&mut sums[group], i128::from_le_bytes(bytes));
                    } else if !state.is_empty() {
                        return internal_err!("the state of an integer sum is corrupt");
                    }
                }
                Ok(())
            }
            Self::Floats(sums) => sums.merge(states.into_iter(), group_count),
            Self::Squares(sums) => sums.merge(states.into_iter(), group_count),
        }
    }

    pub(super) fn emit_states(&mut self, emit_to: EmitTo) -> StateWriter {
        fn float_writer<S: AccumulatorSums<1>>(sums: EmittedSums<S, 1>) -> StateWriter {
            Box::new(move |group, out| sums.write_state(group, out))
        }
        match self {
            Self::Integers(sums) => {
                let sums = emit_to.take_needed(sums);
                Box::new(move |group: usize, out: &mut Vec<u8>| {
                    if let Ok(narrow) = i64::try_from(sums[group]) {
                        out.extend_from_slice(&narrow.to_le_bytes());
                    } else if sums[group] != NO_SUM {
                        out.extend_from_slice(&sums[group].to_le_bytes());
                    }
                })
            }
            Self::Floats(sums) => float_writer(sums.emit(emit_to)),
            Self::Squares(sums) => float_writer(sums.emit(emit_to)),
        }
    }

    /// Returns an array for each output of `plan`.
    pub(super) fn emit_results(&mut self, plan: &ColumnPlan, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        Ok(match self {
            Self::Integers(sums) => {
                let sums = emit_to.take_needed(sums);
                let mut results = Int64Builder::with_capacity(sums.len());
                for sum in sums {
                    let narrow = (sum != NO_SUM).then(|| i64::try_from(sum)).transpose();
                    results.append_option(narrow.map_err(|_| overflow_error(&DataType::Int64))?);
                }
                let results: ArrayRef = Arc::new(results.finish());
                vec![results; plan.outputs.len()]
            }
            Self::Floats(sums) => evaluate_floats(&sums.emit(emit_to), plan, |sums, statistic| {
                if statistic == FusedStatistic::Sum { sums.sum() } else { sums.mean() }
            }),
            Self::Squares(sums) => evaluate_floats(&sums.emit(emit_to), plan, |sums, statistic| match statistic {
                FusedStatistic::Sum => sums.to_sum_state().sum(),
                FusedStatistic::Mean => sums.to_sum_state().mean(),
                FusedStatistic::Variance { sample } => sums.variance(sample),
                FusedStatistic::StdDev { sample } => sums.std_dev(sample),
            }),
        })
    }

    pub(super) fn memory_bytes(&self) -> usize {
        match self {
            Self::Integers(sums) => sums.capacity() * size_of::<i128>(),
            Self::Floats(sums) => sums.memory_bytes(),
            Self::Squares(sums) => sums.memory_bytes(),
        }
    }
}

fn add_integer(sum: &mut i128, term: i128) {
    // A branch would be mispredicted for the first rows of groups, and wait for the cache miss.
    *sum = std::hint::select_unpredictable(*sum == NO_SUM, 0, *sum) + term;
}

fn evaluate_floats<S: AccumulatorSums<1>>(
    groups: &EmittedSums<S, 1>,
    plan: &ColumnPlan,
    evaluate: impl Fn(&S, FusedStatistic) -> Option<f64>,
) -> Vec<ArrayRef> {
    let count = groups.group_count;
    let mut results: Vec<_> = plan.outputs.iter().map(|_| (Vec::with_capacity(count), Vec::with_capacity(count))).collect();
    for group in 0..count {
        let small = groups.all_rows(group).and_then(|rows| SmallGroup::try_new(rows.as_flattened()));
        let mut sums = None;
        for ((values, validity), (_, statistic)) in results.iter_mut().zip(&plan.outputs) {
            let result = match (&small, *statistic) {
                (Some(small), FusedStatistic::Sum) => Some(small.sum()),
                (Some(small), FusedStatistic::Mean) => Some(small.mean()),
                (Some(small), FusedStatistic::Variance { sample }) => small.variance(sample),
                (Some(small), FusedStatistic::StdDev { sample }) => small.variance(sample).map(f64::sqrt),
                (None, _) => evaluate(sums.get_or_insert_with(|| groups.total(group)), *statistic),
            };
            values.push(result.unwrap_or(0.0));
            validity.push(result.is_some());
        }
    }
    let arrays = results.into_iter().map(|(values, validity)| {
        let nulls = NullBuffer::new(BooleanBuffer::collect_bool(count, |group| validity[group]));
        Arc::new(Float64Array::new(values.into(), (nulls.null_count() > 0).then_some(nulls))) as ArrayRef
    });
    arrays.collect()
}
