//! Shared slices: the reference-counted vectors that hold the values of encoded shards.

use std::ops::{Deref, DerefMut, Range};
use std::sync::Arc;

/// A reference-counted, copy-on-write slice of a vector. Cloning and slicing share the values, and mutation copies them
/// if they are shared.
#[derive(Debug, Clone)]
pub struct SharedSlice<T> {
    values: Arc<Vec<T>>,
    start: usize,
    end: usize,
}

impl<T> SharedSlice<T> {
    /// Returns a subslice without copying.
    ///
    /// # Panics
    /// Panics if the range is out of bounds.
    #[must_use]
    pub fn slice(&self, rows: Range<usize>) -> Self {
        assert!(rows.start <= rows.end && rows.end <= self.len(), "the range is out of bounds");
        Self { values: Arc::clone(&self.values), start: self.start + rows.start, end: self.start + rows.end }
    }
}

impl<T: PartialEq> PartialEq for SharedSlice<T> {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl<T> Default for SharedSlice<T> {
    fn default() -> Self {
        Self::from(Vec::new())
    }
}

impl<T> Deref for SharedSlice<T> {
    type Target = [T];

    #[inline]
    fn deref(&self) -> &[T] {
        &self.values[self.start..self.end]
    }
}

impl<T: Clone> DerefMut for SharedSlice<T> {
    fn deref_mut(&mut self) -> &mut [T] {
        &mut Arc::<Vec<T>>::make_mut(&mut self.values)[self.start..self.end]
    }
}

impl<T> From<Vec<T>> for SharedSlice<T> {
    fn from(values: Vec<T>) -> Self {
        let end = values.len();
        Self { values: Arc::new(values), start: 0, end }
    }
}

impl<T> FromIterator<T> for SharedSlice<T> {
    fn from_iter<I: IntoIterator<Item = T>>(values: I) -> Self {
        Self::from(values.into_iter().collect::<Vec<T>>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_slice_is_copy_on_write() {
        let original: SharedSlice<u32> = (0..5).collect();
        let mut subslice = original.slice(1..4);
        assert_eq!((&subslice[..], &subslice.slice(1..2)[..]), (&[1, 2, 3][..], &[2][..]));
        subslice[0] = 9;
        assert_eq!((&subslice[..], &original[..]), (&[9, 2, 3][..], &[0, 1, 2, 3, 4][..]));
        assert_eq!(subslice, SharedSlice::from(vec![9, 2, 3]));
    }
}
