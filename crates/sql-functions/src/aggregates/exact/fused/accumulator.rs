//! The accumulator of fused aggregates, and the encoding of its partial state.
//!
//! The state of one row without nulls is its values, eight bytes each. Any other state is the row count, followed by the
//! length and the state of each column. It gets a byte of padding if it would be as long as a row.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, BinaryArray, BooleanArray, Int64Array, StructArray};
use arrow::buffer::{Buffer, NullBuffer, OffsetBuffer};
use arrow::datatypes::Fields;
use datafusion::common::cast::as_binary_array;
use datafusion::common::{DataFusionError, Result, internal_datafusion_err, resources_datafusion_err};
use datafusion::logical_expr::{EmitTo, GroupsAccumulator};

use super::column::{ColumnPlan, ColumnSums};
use crate::aggregates::exact::input::filter_mask;
use crate::values::column_words::to_words;
use crate::values::group_log::select_groups;

pub(super) struct FusedAccumulator {
    plans: Vec<ColumnPlan>,
    columns: Vec<ColumnSums>,
    row_counts: Vec<i64>,
    result_fields: Fields,
}

impl FusedAccumulator {
    pub(super) fn new(plans: Vec<ColumnPlan>, result_fields: Fields) -> Self {
        Self { columns: plans.iter().map(ColumnSums::new).collect(), plans, row_counts: Vec::new(), result_fields }
    }

    fn row_bytes(&self) -> usize {
        8 * self.plans.len()
    }

    fn count_rows(&mut self, groups: &[usize], group_count: usize) {
        self.row_counts.resize(group_count, 0);
        groups.iter().for_each(|group| self.row_counts[*group] += 1);
    }

    /// Adds the concatenated states of single rows.
    fn add_packed_rows(&mut self, rows: &[u8], groups: &[usize], group_count: usize) {
        self.count_rows(groups, group_count);
        for (index, column) in self.columns.iter_mut().enumerate() {
            let values = rows.as_chunks::<8>().0.chunks_exact(self.plans.len()).map(|row| u64::from_le_bytes(row[index]));
            column.add_values(&Buffer::from_vec(values.collect::<Vec<u64>>()), groups, group_count);
        }
    }
}

impl GroupsAccumulator for FusedAccumulator {
    fn update_batch(
        &mut self,
        arguments: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        group_count: usize,
    ) -> Result<()> {
        let filter = filter.map(filter_mask);
        self.count_rows(&select_groups(groups, filter.as_ref().map(NullBuffer::inner)), group_count);
        for (plan, column) in self.plans.iter().zip(&mut self.columns) {
            let argument = &arguments[plan.argument];
            let selected = NullBuffer::union(filter.as_ref(), argument.nulls()).filter(|mask| mask.null_count() > 0);
            let mut values = to_words(argument);
            if let Some(selected) = &selected {
                values = selected.valid_indices().map(|row| values[row]).collect();
            }
            column.add_values(values.inner(), &select_groups(groups, selected.as_ref().map(NullBuffer::inner)), group_count);
        }
        Ok(())
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], group_count: usize) -> Result<()> {
        let states = as_binary_array(&states[0])?;
        let row_bytes = self.row_bytes();
        if states.offsets().lengths().all(|length| length == row_bytes) {
            let rows = &states.value_data()[states.value_offsets()[0] as usize..][..row_bytes * groups.len()];
            self.add_packed_rows(rows, groups, group_count);
            return Ok(());
        }

        self.row_counts.resize(group_count, 0);
        let mut rows = Vec::new();
        let mut row_groups = Vec::new();
        let mut column_states = vec![Vec::new(); self.columns.len()];
        for (row, &group) in groups.iter().enumerate() {
            let mut state = states.value(row);
            if state.len() == row_bytes {
                rows.extend_from_slice(state);
                row_groups.push(group);
                continue;
            }
            self.row_counts[group] += read_varint(&mut state)? as i64;
            for states in &mut column_states {
                let length = read_varint(&mut state)?;
                states.push((state.split_off(..length).ok_or_else(corrupt_error)?, group));
            }
        }
        self.add_packed_rows(&rows, &row_groups, group_count);
        self.columns.iter_mut().zip(column_states).try_for_each(|(column, states)| column.merge(states, group_count))
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        // The results that no column provides are row counts.
        let row_counts: ArrayRef = Arc::new(Int64Array::from(emit_to.take_needed(&mut self.row_counts)));
        let mut results = vec![row_counts; self.result_fields.len()];
        for (plan, column) in self.plans.iter().zip(&mut self.columns) {
            for ((output, _), result) in plan.outputs.iter().zip(column.emit_results(plan, emit_to)?) {
                results[*output] = result;
            }
        }
        Ok(Arc::new(StructArray::try_new(self.result_fields.clone(), results, None)?))
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        let writers: Vec<_> = self.columns.iter_mut().map(|column| column.emit_states(emit_to)).collect();
        let mut column_states: Vec<Vec<u8>> = vec![Vec::new(); writers.len()];
        let mut bytes: Vec<u8> = Vec::new();
        let mut offsets = vec![0_i32];
        for (group, row_count) in emit_to.take_needed(&mut self.row_counts).into_iter().enumerate() {
            let start = bytes.len();
            for ((write, state), plan) in writers.iter().zip(&mut column_states).zip(&self.plans) {
                state.clear();
                write(group, state);
                if let Some(value) = plan.find_single_value(state) {
                    bytes.extend_from_slice(&value);
                }
            }
            if row_count != 1 || bytes.len() - start != self.row_bytes() {
                bytes.truncate(start);
                write_varint(&mut bytes, row_count as usize);
                for state in &column_states {
                    write_varint(&mut bytes, state.len());
                    bytes.extend_from_slice(state);
                }
                if bytes.len() - start == self.row_bytes() {
                    bytes.push(0);
                }
            }
            offsets.push(i32::try_from(bytes.len()).map_err(|_| resources_datafusion_err!("partial sums exceed 2 GiB"))?);
        }
        Ok(vec![Arc::new(BinaryArray::try_new(OffsetBuffer::new(offsets.into()), Buffer::from_vec(bytes), None)?)])
    }

    fn convert_to_state(&self, arguments: &[ArrayRef], filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        let row_count = arguments[0].len();
        if filter.is_some() || arguments.iter().any(|argument| argument.null_count() > 0) {
            let mut rows = Self::new(self.plans.clone(), self.result_fields.clone());
            rows.update_batch(arguments, &(0..row_count).collect::<Vec<_>>(), filter, row_count)?;
            return rows.state(EmitTo::All);
        }
        let mut words = vec![0_u64; row_count * self.plans.len()];
        for (index, plan) in self.plans.iter().enumerate() {
            for (row, value) in words.chunks_exact_mut(self.plans.len()).zip(to_words(&arguments[plan.argument]).iter()) {
                row[index] = value.to_le();
            }
        }
        let offsets = OffsetBuffer::from_repeated_length(self.row_bytes(), row_count);
        Ok(vec![Arc::new(BinaryArray::try_new(offsets, Buffer::from_vec(words), None)?)])
    }

    fn size(&self) -> usize {
        self.row_counts.capacity() * size_of::<i64>() + self.columns.iter().map(ColumnSums::memory_bytes).sum::<usize>()
    }
}

fn corrupt_error() -> DataFusionError {
    internal_datafusion_err!("the state of fused sums is corrupt")
}

/// Appends a number in LEB128.
fn write_varint(out: &mut Vec<u8>, mut number: usize) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn read_varint(bytes: &mut &[u8]) -> Result<usize> {
    let last = bytes.iter().position(|byte| *byte < 0x80).ok_or_else(corrupt_error)?;
    let number = bytes[..=last].iter().rfold(0_usize, |number, byte| (number << 7) | usize::from(byte & 0x7f));
    *bytes = &bytes[last + 1..];
    Ok(number)
}
