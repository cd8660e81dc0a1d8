//! Feature hashing of `column=value` strings into one sparse column, as scikit-learn's `FeatureHasher`.

use arrow::array::ArrayRef;
use sheaf_job_spec::features::op::HashOp;
use sheaf_numeric::murmur3::Murmur3Prefix;

use crate::features::canonical_string::{for_each_string, list_elements};
use crate::features::column_types::FeatureType;

/// Number of rows hashed per block, chosen so that the block's entries stay in the CPU cache across columns.
const BLOCK_ROWS: usize = 512;

/// Hashes `columns` into a sparse matrix in CSR form.
///
/// Row `i` has the `(bucket, value)` entries `offsets[i]..offsets[i + 1]`, sorted by bucket. Values that cancel out
/// leave no entry.
pub(crate) fn apply(step: &HashOp, columns: &[(ArrayRef, FeatureType)], rows: usize) -> (Vec<u32>, Vec<(u32, f32)>) {
    // Scratch space for one entry per column in each row, filled from the front.
    let stride = columns.len();
    let mut scratch = vec![(0, 0.0); rows.min(BLOCK_ROWS) * stride];
    let prefixes: Vec<Murmur3Prefix> =
        step.columns.iter().map(|name| Murmur3Prefix::new(format!("{name}=").as_bytes())).collect();
    let mut offsets = Vec::with_capacity(rows + 1);
    let mut entries = Vec::with_capacity(columns.iter().map(|(array, _)| array.len() - array.null_count()).sum());
    let (lists, scalars): (Vec<_>, Vec<_>) = prefixes.iter().zip(columns).partition(|(_, (_, ty))| *ty == FeatureType::TextList);
    let mut row_entries: Vec<(u32, f32)> = Vec::new();
    offsets.push(0);
    for block_start in (0..rows).step_by(BLOCK_ROWS) {
        let mut entry_counts = vec![0_usize; BLOCK_ROWS.min(rows - block_start)];
        for (prefix, (array, ty)) in &scalars {
            let block = array.slice(block_start, entry_counts.len());
            for_each_string(&block, *ty, |row, text| {
                if let Some(text) = text {
                    scratch[row * stride + entry_counts[row]] = prefix.bucket(text.as_bytes(), step.size);
                    entry_counts[row] += 1;
                }
            });
        }
        for (row, entry_count) in entry_counts.into_iter().enumerate() {
            let scalar_entries = &mut scratch[row * stride..row * stride + entry_count];
            if lists.is_empty() {
                append_row(scalar_entries, &mut entries);
            } else {
                row_entries.clear();
                row_entries.extend_from_slice(scalar_entries);
                for (prefix, (array, _)) in &lists {
                    row_entries
                        .extend(list_elements(array, block_start + row).map(|text| prefix.bucket(text.as_bytes(), step.size)));
                }
                append_row(&mut row_entries, &mut entries);
            }
            offsets.push(entries.len() as u32);
        }
    }
    (offsets, entries)
}

/// Appends one row's entries, sorted by bucket, summing those that share a bucket and dropping zeros.
pub(super) fn append_row(row_entries: &mut [(u32, f32)], entries: &mut Vec<(u32, f32)>) {
    row_entries.sort_unstable_by_key(|(bucket, _)| *bucket);
    for chunk in row_entries.chunk_by(|a, b| a.0 == b.0) {
        // The values are small integers, so the sum is exact in any order.
        let sum: f32 = chunk.iter().map(|(_, v)| v).sum();
        if sum != 0.0 {
            entries.push((chunk[0].0, sum));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::StringArray;
    use sheaf_numeric::murmur3::feature_bucket;

    use super::*;

    #[test]
    fn blocked_hashing_matches_row_by_row_hashing() {
        let rows = 2 * BLOCK_ROWS + 3;
        let value = |row: usize| (row % 7 != 3).then(|| format!("v{row}"));
        let array: ArrayRef = Arc::new((0..rows).map(value).collect::<StringArray>());
        let step = HashOp { columns: vec!["a".into(), "long".into()], size: 5, output: "hashed".into() };
        let (offsets, entries) = apply(&step, &[(Arc::clone(&array), FeatureType::Text), (array, FeatureType::Text)], rows);
        assert_eq!(offsets.len(), rows + 1);
        for (row, bounds) in offsets.windows(2).enumerate() {
            let hash_entry =
                |name: &String| value(row).map(|text| feature_bucket(format!("{name}={text}").as_bytes(), step.size));
            let mut row_entries: Vec<(u32, f32)> = step.columns.iter().filter_map(hash_entry).collect();
            let mut expected = Vec::new();
            append_row(&mut row_entries, &mut expected);
            assert_eq!(expected, &entries[bounds[0] as usize..bounds[1] as usize]);
        }
    }
}
