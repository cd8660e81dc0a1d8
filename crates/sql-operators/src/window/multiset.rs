//! A sorted multiset of byte strings that spills to disk: a B+ tree with weights, for access by rank.
//!
//! The inner nodes stay in memory, and take a few percent of the size of the leaves. Leaves are evicted in the order in
//! which they were loaded. Empty nodes are removed, but small ones are not merged.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use datafusion::common::{Result, exec_err, internal_err};
use sheaf_sql_spill::spill_file::SpillFile;

use super::resources::WindowResources;

/// A leaf is split when it exceeds both of these sizes.
const LEAF_BYTES: usize = 8192;
const LEAF_ENTRIES: usize = 32;
const MAX_CHILDREN: usize = 32;

pub(super) struct SpillingMultiset {
    root: Subtree,
    leaves: LeafStore,
}

impl SpillingMultiset {
    /// Creates an empty multiset. Errors name `function`.
    pub(super) fn new(function: &str, resources: WindowResources) -> Self {
        let leaves = LeafStore {
            function: function.to_owned(),
            resources,
            slots: vec![LeafSlot::default()],
            free_slots: Vec::new(),
            resident: VecDeque::new(),
            resident_bytes: 0,
            index_bytes: 0,
            file: None,
            file_bytes: 0,
        };
        Self { root: Subtree::default(), leaves }
    }

    /// Changes the count of `item`, which must not become negative, and returns the new count.
    pub(super) fn add(&mut self, item: &[u8], change: i64) -> Result<i64> {
        let (count, sibling) = self.root.add(&mut self.leaves, item, change)?;
        if let Some(sibling) = sibling {
            self.root = Subtree::from_children(vec![std::mem::take(&mut self.root), sibling]);
        }
        Ok(count)
    }

    /// Changes the count of `item`. Returns whether this added its first occurrences, or removed its last.
    pub(super) fn toggles(&mut self, item: &[u8], change: i64) -> Result<bool> {
        Ok(self.add(item, change)? == change.max(0))
    }

    /// Returns the sum of all counts.
    pub(super) fn total(&self) -> u128 {
        self.root.weight.unsigned_abs()
    }

    /// Returns the item with a zero-based rank below the total.
    pub(super) fn select(&mut self, rank: u128) -> Result<&[u8]> {
        let mut rank = rank as i128;
        let mut node = &self.root;
        while !node.children.is_empty() {
            node = &node.children[skip_weights(node.children.iter().map(|child| child.weight), &mut rank)];
        }
        let leaf = &self.leaves.load(node.leaf)?.leaf;
        let has_repeats = node.weight > leaf.entries.len() as i128;
        let index = if has_repeats { skip_weights(leaf.weights(), &mut rank) } else { rank as usize };
        Ok(leaf.item(&leaf.entries[index]))
    }

    pub(super) fn clear(&mut self) -> Result<()> {
        if self.leaves.slots.len() > 1 {
            *self = Self::new(&self.leaves.function, self.leaves.resources.clone());
        }
        // Small window partitions reuse the allocations of the only leaf.
        self.root.weight = 0;
        self.leaves.modify(0, |leaf| {
            leaf.entries.clear();
            leaf.items.clear();
        })
    }
}

/// Returns the index of the weight that covers `rank`, and makes `rank` relative to it.
fn skip_weights(weights: impl Iterator<Item = i128>, rank: &mut i128) -> usize {
    let mut index = 0;
    for weight in weights {
        if *rank < weight {
            break;
        }
        *rank -= weight;
        index += 1;
    }
    index
}

#[derive(Default)]
struct Subtree {
    /// Separates the items from those of the previous sibling, if there is one.
    lower_bound: Box<[u8]>,
    /// The sum of the counts. Only a node without siblings can have none.
    weight: i128,
    children: Vec<Subtree>,
    /// The slot of the leaf, if there are no children.
    leaf: usize,
}

impl Subtree {
    fn from_children(children: Vec<Self>) -> Self {
        let weight = children.iter().map(|child| child.weight).sum();
        Self { lower_bound: children[0].lower_bound.clone(), weight, children, leaf: 0 }
    }

    /// Returns the item's new count, and the upper half of this node if it was split.
    fn add(&mut self, leaves: &mut LeafStore, item: &[u8], change: i64) -> Result<(i64, Option<Self>)> {
        let (count, upper) = if self.children.is_empty() {
            let (count, upper) = leaves.modify(self.leaf, |leaf| (leaf.add(item, change), leaf.split_if_full()))?;
            (count?, upper.map(|(lower_bound, leaf)| leaves.insert(lower_bound, leaf)).transpose()?)
        } else {
            let index = self.children[1..].partition_point(|child| *child.lower_bound <= *item);
            let (count, sibling) = self.children[index].add(leaves, item, change)?;
            if let Some(sibling) = sibling {
                self.children.insert(index + 1, sibling);
            } else if self.children[index].weight == 0 && self.children.len() > 1 {
                leaves.free_slots.push(self.children.remove(index).first_leaf());
            }
            let is_full = self.children.len() > MAX_CHILDREN;
            (count, is_full.then(|| Self::from_children(self.children.split_off(MAX_CHILDREN / 2))))
        };
        self.weight += i128::from(change) - upper.as_ref().map_or(0, |upper| upper.weight);
        Ok((count, upper))
    }

    fn first_leaf(&self) -> usize {
        self.children.first().map_or(self.leaf, Self::first_leaf)
    }
}

/// An item's count and its range in [`Leaf::items`], as bytes so that a leaf needs no encoding on disk.
type Entry = [u8; 16];

fn pack_entry(count: i64, range: Range<usize>) -> Entry {
    (((count as u128) << 64) | ((range.start as u128) << 32) | range.end as u128).to_ne_bytes()
}

fn unpack_entry(entry: &Entry) -> (i64, Range<usize>) {
    let bits = u128::from_ne_bytes(*entry);
    ((bits >> 64) as i64, (bits >> 32) as u32 as usize..bits as u32 as usize)
}

#[derive(Default)]
struct Leaf {
    /// The entries, sorted by item.
    entries: Vec<Entry>,
    /// The bytes of the items, including removed ones until the leaf is full.
    items: Vec<u8>,
}

impl Leaf {
    fn item(&self, entry: &Entry) -> &[u8] {
        &self.items[unpack_entry(entry).1]
    }

    fn weights(&self) -> impl Iterator<Item = i128> {
        self.entries.iter().map(|entry| i128::from(unpack_entry(entry).0))
    }

    fn used_bytes(&self) -> usize {
        self.entries.len() * size_of::<Entry>() + self.items.len()
    }

    fn heap_bytes(&self) -> usize {
        self.entries.capacity() * size_of::<Entry>() + self.items.capacity()
    }

    fn add(&mut self, item: &[u8], change: i64) -> Result<i64> {
        match self.entries.binary_search_by(|entry| self.item(entry).cmp(item)) {
            Ok(index) => {
                let (count, range) = unpack_entry(&self.entries[index]);
                let Some(count) = count.checked_add(change) else { return exec_err!("the frequencies exceed 2^63") };
                self.entries[index] = pack_entry(count, range);
                if count == 0 {
                    self.entries.remove(index);
                }
                Ok(count)
            }
            Err(_) if change < 0 => internal_err!("a retracted value is not in the frame"),
            Err(_) if self.items.len() + item.len() > u32::MAX as usize => exec_err!("the values of a window frame exceed 4 GiB"),
            Err(index) => {
                self.insert(index, item, change);
                Ok(change)
            }
        }
    }

    fn insert(&mut self, index: usize, item: &[u8], count: i64) {
        self.entries.insert(index, pack_entry(count, self.items.len()..self.items.len() + item.len()));
        self.items.extend_from_slice(item);
    }

    fn copy_entries(&self, entries: &[Entry]) -> Self {
        let mut copy = Self::default();
        for (index, entry) in entries.iter().enumerate() {
            copy.insert(index, self.item(entry), unpack_entry(entry).0);
        }
        copy
    }

    /// Compacts or splits a full leaf. Returns the upper half, after the shortest string that separates the halves.
    fn split_if_full(&mut self) -> Option<(Box<[u8]>, Self)> {
        if self.used_bytes() <= LEAF_BYTES {
            return None;
        }
        let live_bytes: usize = self.entries.iter().map(|entry| self.item(entry).len()).sum();
        if live_bytes < self.items.len() / 2 {
            *self = self.copy_entries(&self.entries);
            return None;
        }
        if self.entries.len() <= LEAF_ENTRIES {
            return None;
        }

        let (lower, upper) = self.entries.split_at(self.entries.len() / 2);
        let first = self.item(&upper[0]);
        let shared = self.item(&lower[lower.len() - 1]).iter().zip(first).take_while(|(a, b)| a == b).count();
        let split = (Box::from(&first[..=shared]), self.copy_entries(upper));
        *self = self.copy_entries(lower);
        Some(split)
    }
}

#[derive(Default)]
struct LeafSlot {
    /// The leaf while it is resident.
    leaf: Leaf,
    is_resident: bool,
    is_dirty: bool,
    /// The part of the file that belongs to this slot.
    extent: Range<usize>,
    stored_entries: usize,
    stored_item_bytes: usize,
}

/// The leaves of a tree, in memory or in a file.
struct LeafStore {
    function: String,
    resources: WindowResources,
    slots: Vec<LeafSlot>,
    free_slots: Vec<usize>,
    /// The resident slots, oldest first.
    resident: VecDeque<usize>,
    resident_bytes: usize,
    /// The size of the slots and the inner nodes.
    index_bytes: usize,
    file: Option<Arc<SpillFile>>,
    file_bytes: usize,
}

impl LeafStore {
    fn insert(&mut self, lower_bound: Box<[u8]>, leaf: Leaf) -> Result<Subtree> {
        let slot = self.free_slots.pop().unwrap_or(self.slots.len());
        if slot == self.slots.len() {
            self.slots.push(LeafSlot::default());
            self.index_bytes += size_of::<LeafSlot>() + size_of::<Subtree>() + lower_bound.len();
            self.resources.check_unspillable(&self.function, self.index_bytes)?;
        }
        let weight = leaf.weights().sum();
        self.modify(slot, |empty| *empty = leaf)?;
        Ok(Subtree { lower_bound, weight, children: Vec::new(), leaf: slot })
    }

    fn modify<T>(&mut self, index: usize, change: impl FnOnce(&mut Leaf) -> T) -> Result<T> {
        let slot = self.load(index)?;
        let old_bytes = slot.leaf.heap_bytes();
        let result = change(&mut slot.leaf);
        let new_bytes = slot.leaf.heap_bytes();
        slot.is_dirty = true;
        self.resident_bytes = self.resident_bytes + new_bytes - old_bytes;
        Ok(result)
    }

    fn load(&mut self, index: usize) -> Result<&mut LeafSlot> {
        if self.slots[index].is_resident {
            return Ok(&mut self.slots[index]);
        }
        while !self.resources.try_hold(self.resident_bytes)
            && let Some(oldest) = self.resident.pop_front()
        {
            self.evict(oldest)?;
        }

        let slot = &mut self.slots[index];
        slot.leaf = Leaf { entries: vec![[0; 16]; slot.stored_entries], items: vec![0; slot.stored_item_bytes] };
        if let Some(file) = &self.file {
            file.read_page(&mut slot.leaf.items, slot.extent.start as u64)?;
            file.read_page(slot.leaf.entries.as_flattened_mut(), (slot.extent.start + slot.stored_item_bytes) as u64)?;
        }
        slot.is_resident = true;
        self.resident.push_back(index);
        self.resident_bytes += slot.leaf.heap_bytes();
        Ok(slot)
    }

    fn evict(&mut self, index: usize) -> Result<()> {
        let slot = &mut self.slots[index];
        let leaf = std::mem::take(&mut slot.leaf);
        slot.is_resident = false;
        self.resident_bytes -= leaf.heap_bytes();
        if !std::mem::take(&mut slot.is_dirty) {
            return Ok(());
        }

        if leaf.used_bytes() > slot.extent.len() {
            slot.extent = self.file_bytes..self.file_bytes + leaf.used_bytes().next_power_of_two().max(LEAF_BYTES);
            self.file_bytes = slot.extent.end;
        }
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(self.resources.disk.create_file()?),
        };
        file.write_page(&[leaf.items.as_slice(), leaf.entries.as_flattened()].concat(), slot.extent.start as u64)?;
        slot.stored_entries = leaf.entries.len();
        slot.stored_item_bytes = leaf.items.len();
        Ok(())
    }
}
