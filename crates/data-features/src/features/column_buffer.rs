//! Cache coloring for the buffers of encoded columns.
//!
//! The columns of a shard have nearly a power of two of bytes and are allocated one after another, so the values of a
//! row would compete for a few sets of the CPU cache. Unused capacity moves each column to other sets.

/// Smaller columns are not padded, because the memory budget does not count the padding.
const MIN_PADDED_BYTES: usize = 128 << 10;
/// About seven cache lines with the header of `malloc`, which is more than a kernel reads ahead in one column.
const PADDING_BYTES: usize = 400;

/// Returns an empty buffer for a column of `rows` values.
pub(crate) fn allocate_column<T>(rows: usize) -> Vec<T> {
    let is_padded = rows * size_of::<T>() >= MIN_PADDED_BYTES;
    Vec::with_capacity(if is_padded { rows + PADDING_BYTES / size_of::<T>() } else { rows })
}

/// Collects the values of a column.
pub(crate) fn collect_column<T>(values: impl ExactSizeIterator<Item = T>) -> Vec<T> {
    let mut column = allocate_column(values.len());
    column.extend(values);
    column
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_columns_are_padded() {
        for (rows, capacity) in [(0, 0), (32_767, 32_767), (32_768, 32_868)] {
            let column = collect_column::<u32>(0..rows);
            assert_eq!(column.capacity(), capacity);
            assert!(column.into_iter().eq(0..rows));
        }
    }
}
