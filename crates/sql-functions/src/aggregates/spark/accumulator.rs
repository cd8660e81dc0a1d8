//! DataFusion's accumulator interfaces over a vector of group states.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BooleanArray, LargeBinaryBuilder};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::function::AccumulatorArgs;
use datafusion::logical_expr::{Accumulator, EmitTo, GroupsAccumulator};

use super::AggregateKind;
use super::call::{AggregateCall, ItemSink};
use super::state::GroupState;
use crate::polymorphic::FunctionEntry;
use crate::values::lists::take_positions;

#[derive(Debug)]
pub(super) struct GroupStates {
    call: AggregateCall,
    initial: GroupState,
    states: Vec<GroupState>,
    heap_bytes: usize,
    retracts: bool,
}

impl GroupStates {
    pub(super) fn new(entry: &FunctionEntry<AggregateKind>, args: &AccumulatorArgs<'_>, retracts: bool) -> Result<Self> {
        let call = AggregateCall::new(entry, args)?;
        let needs_all_items = match call.empty_state {
            GroupState::Sketch(_) | GroupState::Lowest(_) => retracts,
            _ => call.distinct,
        };
        let initial = if needs_all_items { GroupState::EMPTY_MULTISET } else { call.empty_state.clone() };
        Ok(Self { call, initial, states: Vec::new(), heap_bytes: 0, retracts })
    }

    pub(super) fn into_single_group(self) -> SingleGroup {
        SingleGroup { call: self.call, state: self.initial, retracts: self.retracts, last_result: None }
    }

    fn grow(&mut self, group_count: usize) {
        while self.states.len() < group_count {
            self.heap_bytes += self.initial.heap_bytes();
            self.states.push(self.initial.clone());
        }
    }

    fn emit(&mut self, emit_to: EmitTo) -> Vec<GroupState> {
        let states = emit_to.take_needed(&mut self.states);
        self.heap_bytes -= states.iter().map(GroupState::heap_bytes).sum::<usize>();
        states
    }
}

/// Encodes the rows that pass a filter. The others are removed first, so that their implicit casts cannot fail.
fn encode_filtered(
    call: &AggregateCall,
    args: &[ArrayRef],
    filter: Option<&BooleanArray>,
    sink: &mut ItemSink<'_>,
) -> Result<()> {
    let Some(filter) = filter else { return call.encode_rows(args, sink) };
    let rows: Vec<usize> = filter.iter().enumerate().filter(|(_, passes)| *passes == Some(true)).map(|(row, _)| row).collect();
    let args = args.iter().map(|argument| take_positions(argument, &rows)).collect::<Result<Vec<_>>>()?;
    call.encode_rows(&args, &mut |row, item, weight| sink(rows[row], item, weight))
}

fn serialize_states(states: Vec<GroupState>) -> Vec<ArrayRef> {
    let mut serialized = LargeBinaryBuilder::with_capacity(states.len(), 0);
    let mut bytes = Vec::new();
    for state in states {
        bytes.clear();
        state.serialize(&mut bytes);
        serialized.append_value(&bytes);
    }
    vec![Arc::new(serialized.finish())]
}

impl GroupsAccumulator for GroupStates {
    fn update_batch(
        &mut self,
        args: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        group_count: usize,
    ) -> Result<()> {
        self.grow(group_count);
        encode_filtered(&self.call, args, filter, &mut |row, item, weight| {
            let state = &mut self.states[groups[row]];
            self.heap_bytes -= state.heap_bytes();
            state.add(item, weight)?;
            self.heap_bytes += state.heap_bytes();
            Ok(())
        })
    }

    fn merge_batch(&mut self, partials: &[ArrayRef], groups: &[usize], group_count: usize) -> Result<()> {
        self.grow(group_count);
        for (partial, &group) in partials[0].as_binary::<i64>().iter().zip(groups) {
            let (Some(partial), state) = (partial, &mut self.states[group]) else { continue };
            self.heap_bytes -= state.heap_bytes();
            state.merge(partial)?;
            self.heap_bytes += state.heap_bytes();
        }
        Ok(())
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        let mut states = self.emit(emit_to);
        self.call.evaluate(&mut states)
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        Ok(serialize_states(self.emit(emit_to)))
    }

    fn convert_to_state(&self, args: &[ArrayRef], filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        let mut states = vec![self.initial.clone(); args[0].len()];
        encode_filtered(&self.call, args, filter, &mut |row, item, weight| states[row].add(item, weight))?;
        Ok(serialize_states(states))
    }

    fn size(&self) -> usize {
        self.states.capacity() * size_of::<GroupState>() + self.heap_bytes
    }
}

/// The accumulator of a window frame, or of an aggregation without GROUP BY.
#[derive(Debug)]
pub struct SingleGroup {
    call: AggregateCall,
    state: GroupState,
    retracts: bool,
    /// The result of a sliding sketch, which stays valid until a distinct hash enters or leaves the frame.
    last_result: Option<ScalarValue>,
}

impl SingleGroup {
    fn add_rows(&mut self, args: &[ArrayRef], sign: i64) -> Result<()> {
        let previous_count = self.state.distinct_count();
        self.call.encode_rows(args, &mut |_, item, weight| self.state.add(item, sign * weight))?;
        if self.state.distinct_count() != previous_count {
            self.last_result = None;
        }
        Ok(())
    }

    /// Returns whether the state is a multiset of items. Its serialized form can be split between any two of them.
    pub fn keeps_all_items(&self) -> bool {
        matches!(self.state, GroupState::Multiset(_))
    }

    /// Returns whether the result grows with the number of items.
    pub fn returns_all_items(&self) -> bool {
        self.call.returns_all_items()
    }

    /// Evaluates a multiset that does not fit in memory, unless the function [returns all items](Self::returns_all_items).
    /// Each call of `items` starts a pass over the items and their weights, in ascending order. Items may repeat.
    pub fn evaluate_sorted<I: Iterator<Item = (Vec<u8>, i64)>>(mut self, items: impl Fn() -> I) -> Result<ArrayRef> {
        let distinct = std::mem::take(&mut self.call.distinct);
        let counts = || {
            let mut items = items().peekable();
            std::iter::from_fn(move || {
                let (item, weight) = items.next()?;
                let repeats = std::iter::from_fn(|| items.next_if(|next| next.0 == item).map(|next| next.1));
                let count: u128 = repeats.chain([weight]).map(|weight| u128::from(weight.unsigned_abs())).sum();
                Some((item, if distinct { 1 } else { count }))
            })
        };
        self.call.evaluate(&mut [self.call.condense(counts)?])
    }
}

impl Accumulator for SingleGroup {
    fn update_batch(&mut self, args: &[ArrayRef]) -> Result<()> {
        self.add_rows(args, 1)
    }

    fn retract_batch(&mut self, args: &[ArrayRef]) -> Result<()> {
        self.add_rows(args, -1)
    }

    fn supports_retract_batch(&self) -> bool {
        self.retracts
    }

    fn merge_batch(&mut self, partials: &[ArrayRef]) -> Result<()> {
        partials[0].as_binary::<i64>().iter().flatten().try_for_each(|partial| self.state.merge(partial))
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        if let Some(result) = &self.last_result {
            return Ok(result.clone());
        }
        let result = ScalarValue::try_from_array(&self.call.evaluate(std::slice::from_mut(&mut self.state))?, 0)?;
        if self.retracts && matches!(self.call.empty_state, GroupState::Sketch(_)) {
            self.last_result = Some(result.clone());
        }
        Ok(result)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let mut bytes = Vec::new();
        self.state.serialize(&mut bytes);
        Ok(vec![ScalarValue::LargeBinary(Some(bytes))])
    }

    fn size(&self) -> usize {
        size_of::<Self>() + self.state.heap_bytes()
    }
}
