//! Sorted runs: lists of (key, value) pairs with distinct keys in ascending order.
//!
//! They are the sparse representation of histograms, vocabularies and key ranges. Merging two runs adds the values of
//! equal keys, with the left value first.

use std::cmp::Ordering;
use std::hint::select_unpredictable;
use std::ops::AddAssign;

/// (key, value) pairs with ascending, distinct keys.
pub type SortedRuns<K, V> = Vec<(K, V)>;

/// Merges `right` into `left`, adding the values of equal keys.
pub fn merge_runs<K: Ord, V: AddAssign>(left: &mut SortedRuns<K, V>, right: SortedRuns<K, V>) {
    // If all keys of `right` follow those of `left`, appending is enough.
    if left.last().zip(right.first()).is_none_or(|(l, r)| l.0 < r.0) {
        left.extend(right);
        return;
    }
    let mut out = Vec::with_capacity(left.len() + right.len());
    let (mut l, mut r) = (std::mem::take(left).into_iter().peekable(), right.into_iter().peekable());
    while let (Some(a), Some(b)) = (l.peek(), r.peek()) {
        match a.0.cmp(&b.0) {
            Ordering::Less => out.extend(l.next()),
            Ordering::Greater => out.extend(r.next()),
            Ordering::Equal => {
                if let (Some((key, mut value)), Some((_, other))) = (l.next(), r.next()) {
                    value += other;
                    out.push((key, value));
                }
            }
        }
    }
    out.extend(l);
    out.extend(r);
    *left = out;
}

/// Merges counts by integer key like [`merge_runs`], without branching on the keys. Those of two random samples
/// interleave unpredictably.
pub(crate) fn merge_integer_runs(left: &[(u64, u64)], right: &[(u64, u64)]) -> SortedRuns<u64, u64> {
    let mut out = Vec::with_capacity(left.len() + right.len());
    let (mut l, mut r) = (0, 0);
    while let (Some(&(left_key, left_count)), Some(&(right_key, right_count))) = (left.get(l), right.get(r)) {
        let (takes_left, takes_right) = (left_key <= right_key, right_key <= left_key);
        let count = select_unpredictable(takes_left, left_count, 0) + select_unpredictable(takes_right, right_count, 0);
        out.push((select_unpredictable(takes_left, left_key, right_key), count));
        l += usize::from(takes_left);
        r += usize::from(takes_right);
    }
    out.extend_from_slice(&left[l..]);
    out.extend_from_slice(&right[r..]);
    out
}

/// Builds runs from pairs that are sorted by key. The values of equal keys are added in order.
pub fn runs_from_sorted<K: Eq, V: AddAssign>(sorted: impl IntoIterator<Item = (K, V)>) -> SortedRuns<K, V> {
    let mut out: SortedRuns<K, V> = Vec::new();
    for (key, value) in sorted {
        match out.last_mut() {
            Some(last) if last.0 == key => last.1 += value,
            _ => out.push((key, value)),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merging_is_sorting_and_adding() {
        let runs = |keys: &[u8]| runs_from_sorted(keys.iter().map(|k| (u64::from(*k), 1u64)));
        let cases: [(&[u8], &[u8]); 5] =
            [(&[], &[]), (&[1], &[]), (&[1, 2, 2], &[3]), (&[1, 5, 9], &[1, 2, 9]), (&[7, 8], &[1, 2])];
        for (left, right) in cases {
            let mut merged = runs(left);
            merge_runs(&mut merged, runs(right));
            let mut all_keys = [left, right].concat();
            all_keys.sort_unstable();
            assert_eq!(merged, runs(&all_keys));
            assert_eq!(merge_integer_runs(&runs(left), &runs(right)), merged);
        }
    }
}
