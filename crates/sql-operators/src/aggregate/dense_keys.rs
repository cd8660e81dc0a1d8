//! Direct addressing for one integer group key whose values are close together, as IDs and dates usually are.

use std::hint::select_unpredictable;

/// The most slots per group at which the table is built, and at which it is kept. The gap prevents frequent rebuilds.
const BUILT_SLOTS_PER_GROUP: u64 = 8;
const KEPT_SLOTS_PER_GROUP: u64 = 12;
/// The number of groups for which there is always room.
const SPARE_GROUPS: u64 = 4096;

#[derive(Default)]
pub(super) struct DenseKeys {
    /// The smallest and the largest key so far.
    bounds: Option<(i64, i64)>,
    /// The key of the first slot.
    base: i64,
    /// Zero, or a group's index plus one. There are none while the keys are too sparse.
    slots: Vec<u32>,
}

impl DenseKeys {
    /// Makes room for `keys`, given those of the existing groups. Returns `false` if they are too sparse.
    pub(super) fn try_cover(&mut self, keys: &[u64], group_keys: &[u64]) -> bool {
        let widen = |(min, max): (i64, i64), key: &u64| (min.min(*key as i64), max.max(*key as i64));
        let (min, max) = keys.iter().fold(self.bounds.unwrap_or((i64::MAX, i64::MIN)), widen);
        self.bounds = Some((min, max));
        let slots_per_group = if self.slots.is_empty() { BUILT_SLOTS_PER_GROUP } else { KEPT_SLOTS_PER_GROUP };
        if max.abs_diff(min) > slots_per_group * (group_keys.len() as u64 + SPARE_GROUPS) {
            self.slots = Vec::new();
            return false;
        }

        if self.slots.is_empty() || min < self.base {
            // Leave room for descending keys.
            self.base = min.saturating_sub((max - min) / 4);
            self.slots.clear();
            self.slots.resize((max - self.base) as usize + 1, 0);
            for (slot, key) in (1..).zip(group_keys) {
                self.slots[(*key as i64 - self.base) as usize] = slot;
            }
        }
        self.slots.resize((max - self.base) as usize + 1, 0);
        true
    }

    /// Returns the group index of each key, which must be covered, and appends the new keys to `group_keys`.
    pub(super) fn intern(&mut self, keys: &[u64], group_keys: &mut Vec<u64>) -> Vec<usize> {
        let base = self.base;
        let position = |key: &u64| (*key as i64 - base) as usize;
        let slots = self.slots.as_mut_slice();
        // These loads are independent, so their cache misses overlap.
        let mut groups: Vec<usize> = keys.iter().map(|key| (slots[position(key)] as usize).wrapping_sub(1)).collect();
        if !groups.contains(&usize::MAX) {
            return groups;
        }

        let mut count = group_keys.len();
        group_keys.resize(count + keys.len(), 0);
        for (group, key) in groups.iter_mut().zip(keys) {
            let slot = &mut slots[position(key)];
            group_keys[count] = *key;
            count += usize::from(*slot == 0);
            *slot = select_unpredictable(*slot == 0, count as u32, *slot);
            *group = *slot as usize - 1;
        }
        group_keys.truncate(count);
        groups
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(self.slots.as_slice())
    }
}
