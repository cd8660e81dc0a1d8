//! Columns of 32-bit floats, which are stored as bytes or bits if they hold only small integers.
//!
//! Any such column dereferences to a slice of floats, so a learner need not know about [`NarrowColumn`]. The first
//! dereference *widens* a narrow column: it computes the floats, and keeps them for all clones. The methods of
//! [`F32Column`] itself never do that.

use std::borrow::Cow;
use std::ops::{Deref, DerefMut, Range};

use super::narrow_column::NarrowColumn;
use super::shared_slice::SharedSlice;

/// Shorter columns stay floats, because narrowing them saves less than it costs.
const MIN_NARROW_ROWS: usize = 64;

/// Numbers that an `f32` represents exactly. Equality and debug output do not depend on the variant.
#[derive(Clone)]
pub enum F32Column {
    /// One float per row.
    Plain(SharedSlice<f32>),
    /// One byte or bit per row.
    Narrow(NarrowColumn),
}

impl F32Column {
    /// Stores floats in the smallest form that preserves their bits.
    pub fn narrow(values: Vec<f32>) -> Self {
        let narrow = (values.len() >= MIN_NARROW_ROWS).then(|| NarrowColumn::from_floats(&values));
        narrow.flatten().map_or_else(|| Self::from(values), Self::Narrow)
    }

    /// Like [`Self::narrow`], for the values `base + byte`.
    pub fn from_bytes(base: i16, bytes: Vec<u8>) -> Self {
        match bytes.len() >= MIN_NARROW_ROWS {
            true => Self::Narrow(NarrowColumn::from_codes(base, bytes)),
            false => bytes.into_iter().map(|byte| f32::from(base) + f32::from(byte)).collect(),
        }
    }

    /// Returns the number of rows.
    #[inline]
    pub fn len(&self) -> usize {
        match self {
            Self::Plain(values) => values.len(),
            Self::Narrow(column) => column.rows(),
        }
    }

    /// Returns whether there are no rows.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the value of a row.
    #[inline]
    pub fn value(&self, row: usize) -> f32 {
        match self {
            Self::Plain(values) => values[row],
            Self::Narrow(column) => column.value(row),
        }
    }

    /// Returns a range of rows, for a reader that needs them only once.
    #[inline]
    pub fn read(&self, rows: Range<usize>) -> Cow<'_, [f32]> {
        match self {
            Self::Plain(values) => Cow::Borrowed(&values[rows]),
            Self::Narrow(column) => Cow::Owned(column.decode(rows)),
        }
    }

    pub(super) fn slice(&self, rows: Range<usize>) -> Self {
        match self {
            Self::Plain(values) => Self::Plain(values.slice(rows)),
            Self::Narrow(column) => Self::Narrow(column.slice(rows)),
        }
    }

    /// Returns the size in memory, without the floats of a widened column.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Plain(values) => size_of_val(&**values),
            Self::Narrow(column) => column.bytes(),
        }
    }
}

impl Deref for F32Column {
    type Target = [f32];

    #[inline]
    fn deref(&self) -> &[f32] {
        match self {
            Self::Plain(values) => values,
            Self::Narrow(column) => column.widen(),
        }
    }
}

impl DerefMut for F32Column {
    fn deref_mut(&mut self) -> &mut [f32] {
        match self {
            Self::Plain(values) => values,
            Self::Narrow(column) => {
                *self = Self::from(column.decode(0..column.rows()));
                self.deref_mut()
            }
        }
    }
}

impl PartialEq for F32Column {
    fn eq(&self, other: &Self) -> bool {
        self.read(0..self.len()) == other.read(0..other.len())
    }
}

impl std::fmt::Debug for F32Column {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.read(0..self.len()).fmt(f)
    }
}

impl From<Vec<f32>> for F32Column {
    fn from(values: Vec<f32>) -> Self {
        Self::Plain(values.into())
    }
}

impl FromIterator<f32> for F32Column {
    fn from_iter<I: IntoIterator<Item = f32>>(values: I) -> Self {
        Self::Plain(values.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_dereferencing_widens_and_mutation_copies() {
        let floats: Vec<f32> = (0..100_i8).map(|row| f32::from(row % 2 - 1)).collect();
        let column = F32Column::from_bytes(-128, (0..100).map(|row| 127 + row % 2).collect());
        let F32Column::Narrow(narrow) = &column else { panic!("the column must be narrow") };
        let mut window = column.slice(3..90);
        assert_eq!((column.bytes(), window.len(), window.value(1), &*window.read(2..9)), (13, 87, -1.0, &floats[5..12]));
        assert_eq!(column, F32Column::from(floats.clone()));
        assert!(narrow.widened().is_none());
        assert_eq!(&*window, &floats[3..90]);
        assert_eq!(narrow.widened().as_deref(), Some(&floats[..]));
        window[0] = 0.5;
        assert_eq!((&window[..2], &*column), (&[0.5, -1.0][..], &floats[..]));
    }
}
