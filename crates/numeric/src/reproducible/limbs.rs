//! Small-vector storage for the 64-bit limbs of a big number: inline if there are few, and on the heap otherwise.

use std::ops::{Deref, DerefMut};

/// The inline capacity. It is enough for results computed from sums that fit their fixed-point windows.
const INLINE_LIMBS: usize = 14;

/// A sequence of limbs, least significant first.
#[derive(Debug, Clone)]
pub(super) enum LimbVec {
    Inline { length: usize, limbs: [u64; INLINE_LIMBS] },
    Heap(Vec<u64>),
}

impl LimbVec {
    /// Creates `length` zero limbs. They are stored inline if there is space for one more.
    pub fn zeros(length: usize) -> Self {
        if length < INLINE_LIMBS { Self::Inline { length, limbs: [0; INLINE_LIMBS] } } else { Self::Heap(vec![0; length]) }
    }

    pub fn push(&mut self, limb: u64) {
        match self {
            Self::Inline { length, limbs } if *length < INLINE_LIMBS => {
                limbs[*length] = limb;
                *length += 1;
            }
            Self::Inline { limbs, .. } => *self = Self::Heap(limbs.iter().copied().chain([limb]).collect()),
            Self::Heap(limbs) => limbs.push(limb),
        }
    }

    /// Drops the most significant limbs, leaving at most `new_length`.
    pub fn truncate(&mut self, new_length: usize) {
        match self {
            Self::Inline { length, .. } => *length = new_length.min(*length),
            Self::Heap(limbs) => limbs.truncate(new_length),
        }
    }
}

impl Deref for LimbVec {
    type Target = [u64];

    fn deref(&self) -> &[u64] {
        match self {
            Self::Inline { length, limbs } => &limbs[..*length],
            Self::Heap(limbs) => limbs,
        }
    }
}

impl DerefMut for LimbVec {
    fn deref_mut(&mut self) -> &mut [u64] {
        match self {
            Self::Inline { length, limbs } => &mut limbs[..*length],
            Self::Heap(limbs) => limbs,
        }
    }
}

impl FromIterator<u64> for LimbVec {
    fn from_iter<I: IntoIterator<Item = u64>>(limbs: I) -> Self {
        let mut result = Self::zeros(0);
        limbs.into_iter().for_each(|limb| result.push(limb));
        result
    }
}

impl PartialEq for LimbVec {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for LimbVec {}
