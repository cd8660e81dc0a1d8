//! One aggregate call: its constant arguments, the encoding of its rows, and the computation of its results.

use std::cmp::Reverse;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Float64Array, RecordBatch};
use arrow::compute::{CastOptions, SortOptions, cast_with_options};
use arrow::datatypes::{DataType, Float64Type, Int64Type, Schema};
use arrow::row::{RowConverter, SortField};
use datafusion::common::{Result, exec_datafusion_err, exec_err, plan_err};
use datafusion::logical_expr::ColumnarValue;
use datafusion::logical_expr::function::AccumulatorArgs;

use super::AggregateKind as Kind;
use super::multiset::WeightedItem;
use super::rewrite::decode_direction;
use super::sketch::{DistinctSketch, hash_values};
use super::state::GroupState;
use crate::polymorphic::{FunctionEntry, field_types};
use crate::values::cast::cast_array;
use crate::values::datum::{Datum, build_array};
use crate::values::lists::{ListColumn, NULL_POSITION, estimate_bytes, is_null_at, take_positions};
use crate::values::sort_keys::normalize_floats;

/// Receives the number of an input row, its encoding and its weight.
pub(super) type ItemSink<'a> = dyn FnMut(usize, &[u8], i64) -> Result<()> + 'a;

/// The encoded rows of a group that determine a result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ItemSelection {
    /// The lowest item.
    Lowest,
    /// The lowest of the most frequent items.
    MostFrequent,
    /// The items at [certain ranks](AggregateCall::percentile_ranks).
    Percentiles,
}

/// A call of one of Spark's aggregates. It encodes rows as *items*: byte strings that sort in the order that it needs.
#[derive(Debug)]
pub struct AggregateCall {
    kind: Kind,
    argument_types: Vec<DataType>,
    result_type: DataType,
    pub(super) distinct: bool,
    /// The smallest state from which the result can be computed.
    pub(super) empty_state: GroupState,
    /// The arguments from this one on are sort keys.
    first_key: usize,
    /// Encodes the sort keys followed by the value.
    converter: RowConverter,
    fractions: Vec<f64>,
    delimiter: String,
}

impl AggregateCall {
    pub(super) fn new(entry: &FunctionEntry<Kind>, args: &AccumulatorArgs<'_>) -> Result<Self> {
        let (kind, (mut types, result_type)) = (entry.kernel, entry.resolve_types(&field_types(args.expr_fields), &[])?);
        let constant =
            |index: usize, to: &DataType| match args.exprs[index].evaluate(&RecordBatch::new_empty(Arc::new(Schema::empty()))) {
                Ok(ColumnarValue::Scalar(value)) => cast_array(&value.to_array()?, to),
                _ => plan_err!("argument {} of {} must be a constant, but is {}", index + 1, entry.usage, args.exprs[index]),
            };
        let string = |index: usize| -> Result<String> {
            if index < args.exprs.len() {
                Ok(constant(index, &DataType::Utf8)?.as_string::<i32>().iter().flatten().collect())
            } else {
                Ok(String::new())
            }
        };
        let is_percentile = matches!(kind, Kind::ContinuousPercentile | Kind::DiscretePercentile);
        let (first_key, directions) = match kind {
            // A null inside a key is the lowest value.
            Kind::MaxBy => (1, "d".to_owned()),
            Kind::MinBy => (1, "A".to_owned()),
            Kind::List => (2, string(1)?),
            Kind::Concatenation => (3, string(2)?),
            _ => (types.len(), String::new()),
        };
        // Times that are nanoseconds apart must not tie.
        for (key, field) in types.iter_mut().zip(args.expr_fields).skip(first_key) {
            if matches!(field.data_type(), DataType::Timestamp(..) | DataType::Duration(_)) {
                *key = field.data_type().clone();
            }
        }
        let descending = is_percentile && types.get(2) == Some(&DataType::Boolean) && string(2)? == "true";
        let keys = types.iter().skip(first_key).zip(directions.chars().map(decode_direction));
        let fields = keys.chain([(&types[0], SortOptions { descending, nulls_first: kind == Kind::Mode })]);
        let converter =
            RowConverter::new(fields.map(|(field, options)| SortField::new_with_options(field.clone(), options)).collect())?;
        let fractions = match types.get(1) {
            Some(data_type) if is_percentile || kind == Kind::DistinctEstimate => {
                read_fractions(constant(1, data_type)?, entry.usage)?
            }
            _ => vec![if is_percentile { 0.5 } else { 0.05 }],
        };
        let empty_state = match kind {
            Kind::CountIf => GroupState::Count(0),
            Kind::DistinctEstimate => GroupState::Sketch(DistinctSketch::new(fractions[0])?),
            Kind::Skewness | Kind::Kurtosis => GroupState::Moments(Box::default()),
            Kind::MaxBy | Kind::MinBy | Kind::AnyValue => GroupState::Lowest(None),
            _ => GroupState::EMPTY_MULTISET,
        };
        let delimiter = if kind == Kind::Concatenation { string(1)? } else { String::new() };
        let distinct = args.is_distinct || kind == Kind::Set;
        let call =
            Self { kind, argument_types: types, result_type, distinct, empty_state, first_key, converter, fractions, delimiter };
        if call.distinct && call.has_frequency() {
            return plan_err!("percentile cannot take both DISTINCT and a frequency; remove one of them");
        }
        Ok(call)
    }

    /// Returns the call of the function `name`, if its result depends only on a few items that the caller can select.
    pub fn with_selection(name: &str, args: &AccumulatorArgs<'_>) -> Result<Option<(Self, ItemSelection)>> {
        let Some(entry) = super::find_entry(name) else { return Ok(None) };
        let selection = match entry.kernel {
            Kind::MaxBy | Kind::MinBy | Kind::AnyValue => ItemSelection::Lowest,
            Kind::Mode => ItemSelection::MostFrequent,
            Kind::ContinuousPercentile | Kind::DiscretePercentile => ItemSelection::Percentiles,
            _ => return Ok(None),
        };
        Ok(Some((Self::new(entry, args)?, selection)))
    }

    pub(super) fn returns_all_items(&self) -> bool {
        matches!(self.kind, Kind::List | Kind::Set | Kind::Concatenation)
    }

    fn has_frequency(&self) -> bool {
        self.kind == Kind::ContinuousPercentile && self.argument_types.get(2).is_some_and(DataType::is_numeric)
    }

    /// Passes the rows that count for this function to `sink`.
    pub fn encode_rows(&self, args: &[ArrayRef], sink: &mut ItemSink<'_>) -> Result<()> {
        let argument = |index: usize| match &self.argument_types[index] {
            same if same == args[index].data_type() => Ok(Arc::clone(&args[index])),
            other => cast_array(&args[index], other),
        };
        let preserves_values = matches!(self.kind, Kind::List | Kind::MaxBy | Kind::MinBy | Kind::AnyValue) && !self.distinct;
        let values = if preserves_values { argument(0)? } else { normalize_floats(&argument(0)?)? };
        let keys = (self.first_key..self.argument_types.len()).map(|index| normalize_floats(&argument(index)?));
        let columns = keys.chain([Ok(Arc::clone(&values))]).collect::<Result<Vec<_>>>()?;
        let required = if matches!(self.kind, Kind::MaxBy | Kind::MinBy) { &columns[0] } else { &values };
        let mut rows = (0..values.len()).filter(|&row| !is_null_at(required, row));
        match &self.empty_state {
            GroupState::Count(_) => rows.filter(|&row| values.as_boolean().value(row)).try_for_each(|row| sink(row, &[], 1)),
            GroupState::Moments(_) => {
                rows.try_for_each(|row| sink(row, &values.as_primitive::<Float64Type>().value(row).to_le_bytes(), 1))
            }
            GroupState::Sketch(sketch) => {
                let hashes = hash_values(&values)?;
                let hashes = hashes.as_primitive::<Int64Type>();
                rows.try_for_each(|row| sink(row, &sketch.reduce_hash(hashes.value(row) as u64).to_le_bytes(), 1))
            }
            GroupState::Lowest(_) | GroupState::Multiset(_) => {
                let encoded = self.converter.convert_columns(&columns)?;
                let frequencies = self.has_frequency().then(|| convert_frequencies(&argument(2)?)).transpose()?;
                let frequencies = frequencies.as_ref().map(|array| array.as_primitive::<Int64Type>());
                rows.try_for_each(|row| {
                    match frequencies.map_or(1, |array| if array.is_valid(row) { array.value(row) } else { 0 }) {
                        0 => Ok(()),
                        weight @ 1.. => sink(row, encoded.row(row).data(), weight),
                        negative => exec_err!("the frequency of a percentile must not be negative, but is {negative}"),
                    }
                })
            }
        }
    }

    /// Returns one result per state.
    pub(super) fn evaluate(&self, states: &mut [GroupState]) -> Result<ArrayRef> {
        if matches!(self.kind, Kind::CountIf | Kind::DistinctEstimate | Kind::Skewness | Kind::Kurtosis) {
            return build_array(states.iter_mut().map(|state| self.summarize(state)).collect::<Result<_>>()?, &self.result_type);
        }
        states.iter_mut().for_each(GroupState::sort_items);
        let states = &*states;
        if self.returns_all_items() {
            return self.collect(states);
        }
        // Choose some items of each group, and decode them all at once.
        let mut chosen = Vec::new();
        let mut totals: Vec<u128> = Vec::new();
        for state in states {
            match self.kind {
                Kind::Mode => chosen.extend(self.items(state).min_by_key(|(_, count)| Reverse(*count)).map(|(item, _)| item)),
                Kind::ContinuousPercentile | Kind::DiscretePercentile => self.choose_percentiles(state, &mut chosen),
                _ => chosen.extend(state.items().next().map(|(item, _)| item)),
            }
            totals.push(self.items(state).map(|(_, count)| u128::from(count.unsigned_abs())).sum());
        }
        self.evaluate_chosen(chosen, &totals)
    }

    /// Returns one result per group, given the selected items of all groups and the total weight of each group.
    pub fn evaluate_chosen(&self, chosen: Vec<&[u8]>, totals: &[u128]) -> Result<ArrayRef> {
        let lengths: Vec<_> = totals.iter().map(|total| (*total > 0).then_some(self.fractions.len())).collect();
        let mut values = self.decode(chosen)?;
        if self.kind == Kind::ContinuousPercentile {
            let last_ranks = totals.iter().filter_map(|total| total.checked_sub(1));
            let ranks = last_ranks.flat_map(|last| self.fractions.iter().map(move |fraction| fraction * last as f64));
            let pairs = values.as_primitive::<Float64Type>().values().chunks(2).zip(ranks);
            values = Arc::new(pairs.map(|(pair, rank)| interpolate(pair[0], pair[1], rank)).collect::<Float64Array>());
        }
        let lists = ListColumn::from_lengths(values, &lengths);
        // The types differ only for an array of percentiles.
        if self.result_type != self.argument_types[0] {
            return lists.into_array();
        }
        take_positions(
            &lists.values,
            &lists.ranges().map(|range| range.map_or(NULL_POSITION, |range| range.start)).collect::<Vec<_>>(),
        )
    }

    fn items<'a>(&self, state: &'a GroupState) -> impl Iterator<Item = WeightedItem<'a>> + use<'a> {
        let distinct = self.distinct;
        state.items().map(move |(item, count)| (item, if distinct { 1 } else { count }))
    }

    fn decode(&self, items: Vec<&[u8]>) -> Result<ArrayRef> {
        check_result_size(items.iter().map(|item| item.len()).sum())?;
        let parser = self.converter.parser();
        let columns = self.converter.convert_rows(items.into_iter().map(|item| parser.parse(item)))?;
        cast_array(&columns[columns.len() - 1], &self.argument_types[0])
    }

    fn summarize(&self, state: &mut GroupState) -> Result<Datum<'static>> {
        Ok(match state {
            GroupState::Count(count) => Datum::Integer(*count),
            GroupState::Sketch(sketch) => Datum::Integer(sketch.estimate()),
            GroupState::Moments(sums) => sums.evaluate(self.kind == Kind::Kurtosis).map_or(Datum::Null, Datum::Float),
            GroupState::Lowest(_) | GroupState::Multiset(_) => {
                let mut summary = self.empty_state.clone();
                self.items(state).try_for_each(|(item, count)| summary.add(item, count))?;
                self.summarize(&mut summary)?
            }
        })
    }

    fn choose_percentiles<'a>(&self, state: &'a GroupState, chosen: &mut Vec<&'a [u8]>) {
        let (mut total, mut cumulative) = (0_u128, Vec::new());
        for (item, count) in self.items(state) {
            total += u128::from(count.unsigned_abs());
            cumulative.push((total, item));
        }
        chosen.extend(self.percentile_ranks(total).map(|rank| cumulative[cumulative.partition_point(|(end, _)| *end <= rank)].1));
    }

    /// Returns the zero-based rank of each discrete percentile of `total` items, or the two around each continuous one.
    pub fn percentile_ranks(&self, total: u128) -> impl Iterator<Item = u128> {
        let ranks = self.fractions.iter().filter(move |_| total > 0).flat_map(move |fraction| {
            if self.kind == Kind::DiscretePercentile {
                return [Some((fraction * total as f64).ceil().max(1.0) - 1.0), None];
            }
            let rank = fraction * (total - 1) as f64;
            [Some(rank.floor()), Some(rank.ceil())]
        });
        ranks.flatten().map(move |rank| (rank as u128).min(total - 1))
    }

    /// Returns a small state with the same result as the distinct items and counts that `counts` yields in ascending order.
    pub(super) fn condense<I: Iterator<Item = (Vec<u8>, u128)>>(&self, counts: impl Fn() -> I) -> Result<GroupState> {
        let mut state = self.empty_state.clone();
        let mut keep = |(item, count): (Vec<u8>, u128)| {
            state.add(&item, i64::try_from(count).map_err(|_| exec_datafusion_err!("the frequencies exceed 2^63"))?)
        };
        match self.kind {
            Kind::Mode => counts().min_by_key(|(_, count)| Reverse(*count)).into_iter().try_for_each(keep)?,
            Kind::ContinuousPercentile | Kind::DiscretePercentile => {
                let total: u128 = counts().map(|(_, count)| count).sum();
                let mut positions: Vec<u128> = self.percentile_ranks(total).chain(total.checked_sub(1)).collect();
                positions.sort_unstable();
                // A needed item takes over the counts of the items that were skipped before it, so it keeps its position.
                let mut seen = 0;
                let mut kept = 0;
                for (item, count) in counts() {
                    seen += count;
                    if positions.first().is_some_and(|position| *position < seen) {
                        positions.retain(|position| *position >= seen);
                        keep((item, seen - kept))?;
                        kept = seen;
                    }
                }
            }
            _ => counts().try_for_each(keep)?,
        }
        Ok(state)
    }

    fn collect(&self, states: &[GroupState]) -> Result<ArrayRef> {
        let values = self.decode(states.iter().flat_map(GroupState::items).map(|(item, _)| item).collect())?;
        let (mut position, mut bytes) = (0, 0);
        let lists = ListColumn::gather(&values, states.len(), &mut |group, positions| {
            for (_, count) in self.items(&states[group]) {
                let element_bytes = size_of::<usize>() + estimate_bytes(&values, position..position + 1) + self.delimiter.len();
                bytes += count as usize * element_bytes;
                check_result_size(bytes)?;
                positions.extend(std::iter::repeat_n(position, count as usize));
                position += 1;
            }
            Ok(true)
        })?;
        if self.kind != Kind::Concatenation {
            return lists.into_array();
        }
        let joined = lists.ranges().flatten().map(|range| {
            let parts: Vec<&str> = range.map(|at| lists.values.as_string::<i32>().value(at)).collect();
            if parts.is_empty() { Datum::Null } else { Datum::String(parts.join(self.delimiter.as_str()).into()) }
        });
        build_array(joined.collect(), &self.result_type)
    }
}

fn check_result_size(bytes: usize) -> Result<()> {
    if bytes > i32::MAX as usize {
        return exec_err!("the values that one task collects exceed 2 GiB; collect fewer or smaller values");
    }
    Ok(())
}

fn read_fractions(constant: ArrayRef, usage: &str) -> Result<Vec<f64>> {
    let values = if constant.data_type().is_nested() { ListColumn::new(&constant)?.values } else { constant };
    let fractions = values.as_primitive::<Float64Type>().values().to_vec();
    if values.is_empty() || values.null_count() > 0 {
        return plan_err!("argument 2 of {usage} must not be null or empty");
    }
    match fractions.iter().copied().find(|fraction| !(0.0..=1.0).contains(fraction)) {
        Some(fraction) => plan_err!("argument 2 of {usage} must be between 0 and 1, but is {fraction}"),
        None => Ok(fractions),
    }
}

fn interpolate(lower: f64, upper: f64, rank: f64) -> f64 {
    if lower == upper { lower } else { (rank.ceil() - rank) * lower + (rank - rank.floor()) * upper }
}

/// Converts the frequencies of a percentile to integers.
fn convert_frequencies(frequencies: &ArrayRef) -> Result<ArrayRef> {
    let floats = frequencies.as_primitive_opt::<Float64Type>();
    if let Some(value) = floats.and_then(|floats| floats.iter().flatten().find(|value| value.fract() != 0.0)) {
        return exec_err!("the frequency of a percentile must be an integer, but is {value}; scale and round the weights");
    }
    Ok(cast_with_options(frequencies, &DataType::Int64, &CastOptions { safe: false, ..CastOptions::default() })?)
}
