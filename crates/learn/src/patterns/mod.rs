//! Frequent pattern mining: itemsets with association rules, and sequential patterns.
//!
//! A pattern is a sequence of itemsets, and a plain itemset is the special case with one. It is stored as a list of
//! *tokens*: twice the index of an item, plus 1 if the item starts a new itemset. Items ascend within an itemset.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use sheaf_learn_core::interner::StringInterner;

pub mod model;

/// The separators in the text of a row.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct PatternSyntax {
    pub separator: String,
    /// It is empty if each row is one itemset.
    pub itemset_separator: String,
}

impl PatternSyntax {
    pub(crate) fn is_sequential(&self) -> bool {
        !self.itemset_separator.is_empty()
    }

    /// Returns the sorted, distinct pairs of an item's key and the position of its itemset. Items without a key are skipped.
    pub(crate) fn parse<K: Ord>(&self, row: &[u8], find_key: impl Fn(&str) -> Option<K>) -> Vec<(K, u32)> {
        let (text, mut pairs) = (String::from_utf8_lossy(row), Vec::new());
        for (position, itemset) in
            (0..).zip(text.splitn(if self.is_sequential() { usize::MAX } else { 1 }, &self.itemset_separator))
        {
            let items = itemset.split(&self.separator).map(str::trim).filter(|item| !item.is_empty());
            pairs.extend(items.filter_map(|item| Some((find_key(item)?, position))));
        }
        pairs.sort_unstable();
        pairs.dedup();
        pairs
    }
}

/// Patterns of one length, in lexicographic order. Binary search makes the list an implicit prefix tree.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct PatternList {
    pub length: usize,
    pub tokens: Vec<u32>,
}

impl PatternList {
    pub(crate) fn count(&self) -> usize {
        self.tokens.len() / self.length.max(1)
    }

    pub(crate) fn get(&self, index: usize) -> &[u32] {
        &self.tokens[index * self.length..][..self.length]
    }

    /// Returns the part of a range with a common prefix of length `depth` in which `token` follows.
    fn narrow(&self, range: Range<usize>, depth: usize, token: u32) -> Range<usize> {
        let find_first = |Range { mut start, mut end }: Range<usize>, token: u32| {
            while start < end {
                let middle = start.midpoint(end);
                if self.tokens[middle * self.length + depth] < token { start = middle + 1 } else { end = middle }
            }
            start
        };
        let start = find_first(range.clone(), token);
        start..find_first(start..if depth + 1 == self.length { range.end.min(start + 1) } else { range.end }, token + 1)
    }

    /// Returns the patterns that start with a prefix.
    pub(crate) fn find(&self, prefix: &[u32]) -> Range<usize> {
        prefix.iter().enumerate().fold(0..self.count(), |range, (depth, token)| self.narrow(range, depth, *token))
    }

    /// Calls `visit` once with each pattern that a parsed row contains.
    pub(crate) fn for_each_match(&self, row: &[(u32, u32)], visit: &mut impl FnMut(usize)) {
        let items: Vec<_> = row.chunk_by(|a, b| a.0 == b.0).collect();
        self.extend_matches(&items, (0..self.count(), 0), &mut Vec::new(), 0, visit);
    }

    /// Extends a prefix by each item of the row. `ends[first_end..]` are the itemsets in which the prefix can end.
    fn extend_matches(
        &self,
        items: &[&[(u32, u32)]],
        (range, depth): (Range<usize>, usize),
        ends: &mut Vec<u32>,
        first_end: usize,
        visit: &mut impl FnMut(usize),
    ) {
        let (top, smallest) =
            (ends.len(), self.tokens.get(range.start * self.length + depth).map_or(u32::MAX, |token| token / 2));
        for occurrences in items.iter().filter(|occurrences| occurrences[0].0 >= smallest) {
            for starts_itemset in [false, true] {
                for (_, position) in *occurrences {
                    let prefix_ends = &ends[first_end..top];
                    let can_follow = match starts_itemset {
                        true => prefix_ends.first().is_none_or(|end| end < position),
                        false => prefix_ends.binary_search(position).is_ok(),
                    };
                    ends.extend(can_follow.then_some(*position));
                }
                if ends.len() > top {
                    match self.narrow(range.clone(), depth, 2 * occurrences[0].0 + u32::from(starts_itemset)) {
                        found if found.is_empty() => {}
                        found if depth + 1 == self.length => visit(found.start),
                        found => self.extend_matches(items, (found, depth + 1), ends, top, visit),
                    }
                    ends.truncate(top);
                }
            }
        }
    }
}

/// Returns a pattern without one of its items.
pub(crate) fn remove_item(pattern: &[u32], position: usize) -> Vec<u32> {
    let mut shorter = pattern.to_vec();
    let removed = shorter.remove(position);
    shorter.get_mut(position).into_iter().for_each(|next| *next |= removed & 1);
    shorter
}

/// Returns an interner in which the code of each item is its index.
pub(crate) fn index_items(items: &[String]) -> StringInterner {
    let mut interner = StringInterner::default();
    items.iter().for_each(|item| _ = interner.intern(item.as_bytes()));
    interner
}
