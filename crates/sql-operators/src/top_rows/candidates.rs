//! Finds the candidates for the first rank by the leading sort key alone, before any other column is copied.

use arrow::array::{Array, ArrayRef, BooleanArray, RecordBatch};
use arrow::buffer::BooleanBuffer;
use arrow::compute::{SortOptions, filter_record_batch};
use arrow::datatypes::{DataType, Fields};
use datafusion::common::Result;
use sheaf_sql_functions::values::column_words::{fits_word, to_words};

use crate::aggregate::group_keys::GroupKeys;
use crate::sort::keys::SortKey;

/// Keeps only the rows that are first in their group by `order`, and returns the number of groups. Changes nothing and
/// returns `None` if a type is not supported, or if the groups take more than `max_bytes`.
pub(super) fn keep_candidates(
    batches: &mut [RecordBatch],
    keys: &[SortKey],
    order: &SortKey,
    max_bytes: usize,
) -> Result<Option<usize>> {
    let Some(schema) = batches.first().map(RecordBatch::schema) else { return Ok(None) };
    let fields: Fields = keys.iter().map(|key| schema.field(key.column).clone()).collect();
    // Grouping and sorting differ in which floats are equal.
    let is_plain = |data_type: &DataType| *data_type == DataType::Utf8 || (fits_word(data_type) && !data_type.is_floating());
    if !fits_word(schema.field(order.column).data_type()) || !fields.iter().all(|field| is_plain(field.data_type())) {
        return Ok(None);
    }

    let mut table = GroupKeys::try_new(fields)?;
    let mut minima: Vec<u64> = Vec::new();
    let mut batch_groups: Vec<Vec<u32>> = Vec::new();
    for batch in batches.iter() {
        let columns: Vec<ArrayRef> = keys.iter().map(|key| ArrayRef::clone(batch.column(key.column))).collect();
        let groups = table.intern(&columns, batch.num_rows())?;
        minima.resize(table.group_count(), u64::MAX);
        if table.memory_bytes() + size_of_val(minima.as_slice()) > max_bytes {
            return Ok(None);
        }
        for (group, word) in groups.iter().zip(to_ordered_words(batch.column(order.column), order.options())) {
            minima[*group] = minima[*group].min(word);
        }
        batch_groups.push(groups.iter().map(|group| *group as u32).collect());
    }
    drop(table);

    for (batch, groups) in batches.iter_mut().zip(batch_groups) {
        let words = to_ordered_words(batch.column(order.column), order.options());
        let is_first = BooleanBuffer::collect_bool(words.len(), |row| words[row] == minima[groups[row] as usize]);
        *batch = filter_record_batch(batch, &BooleanArray::new(is_first, None))?;
    }
    Ok(Some(minima.len()))
}

/// Returns words that ascend in the sort order of the values. A null ties with the most extreme value.
fn to_ordered_words(values: &dyn Array, options: SortOptions) -> Vec<u64> {
    let data_type = values.data_type();
    let shift = data_type.primitive_width().map_or(0, |width| 64 - 8 * width);
    let sign_flip = u64::from(!data_type.is_unsigned_integer()) << 63;
    let flip = if options.descending { !sign_flip } else { sign_flip };
    let negative_flip = if data_type.is_floating() { u64::MAX >> 1 } else { 0 };
    let convert = |bits: u64| bits ^ flip ^ ((bits as i64 >> 63) as u64 & negative_flip);

    let mut words: Vec<u64> = to_words(values).iter().map(|word| convert(*word << shift)).collect();
    if let Some(nulls) = values.nulls() {
        (!nulls.inner()).set_indices().for_each(|row| words[row] = if options.nulls_first { 0 } else { u64::MAX });
    }
    words
}
