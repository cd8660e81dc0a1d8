//! The spill format of per-shard state: a list of byte sections that a worker can write to disk and read back.
//!
//! Arrays are sections in their in-memory representation, so only the process that wrote them can read them. Algorithms
//! list the sections that change least often first, and an encoded header last. The worker then only rewrites the
//! sections that changed.

use std::borrow::Cow;

use serde::Serialize;
use serde::de::DeserializeOwned;
use sheaf_errors::LearnError;

use crate::wire::{decode, encode};

/// A type that can be copied to and from bytes.
///
/// # Safety
/// The type has a nonzero size and no padding, and every bit pattern is a valid value.
pub unsafe trait PlainData: Copy + Default {}

// SAFETY: integers and floats, and arrays of them, have no padding and no invalid bit patterns.
unsafe impl PlainData for u8 {}
// SAFETY: see above.
unsafe impl PlainData for u16 {}
// SAFETY: see above.
unsafe impl PlainData for u64 {}
// SAFETY: see above.
unsafe impl PlainData for f64 {}
// SAFETY: see above.
unsafe impl PlainData for [f32; 2] {}

/// One section of a shard's state.
#[derive(Debug)]
pub struct StateSection<'a> {
    /// The contents.
    pub bytes: Cow<'a, [u8]>,
    /// True if the contents never change while the state exists, so that they need not be compared with an earlier
    /// copy.
    pub is_constant: bool,
}

impl<'a> StateSection<'a> {
    /// Borrows an array that may change between steps.
    pub fn array<T: PlainData>(values: &'a [T]) -> Self {
        // SAFETY: `PlainData` has no padding, so all bytes of the slice are initialized.
        let bytes = unsafe { std::slice::from_raw_parts(values.as_ptr().cast::<u8>(), size_of_val(values)) };
        Self { bytes: Cow::Borrowed(bytes), is_constant: false }
    }

    /// Borrows an array that never changes.
    pub fn constant<T: PlainData>(values: &'a [T]) -> Self {
        Self { is_constant: true, ..Self::array(values) }
    }

    /// Encodes the header, which must be the last section.
    pub fn header(header: &impl Serialize) -> Self {
        Self { bytes: Cow::Owned(encode(header)), is_constant: false }
    }
}

/// Storage that holds the sections of one shard's state.
pub trait SectionSource {
    /// Returns the length of every section in bytes.
    fn lengths(&self) -> Vec<usize>;

    /// Copies a section into `out`, which has the section's length.
    ///
    /// # Errors
    /// The section cannot be read or is damaged.
    fn read(&mut self, section: usize, out: &mut [u8]) -> Result<(), LearnError>;
}

/// Reads the arrays of a state in the order in which they were saved.
pub struct SectionReader<'a> {
    source: &'a mut dyn SectionSource,
    lengths: Vec<usize>,
    next_section: usize,
}

impl<'a> SectionReader<'a> {
    /// Starts at the first section.
    pub fn new(source: &'a mut dyn SectionSource) -> Self {
        Self { lengths: source.lengths(), source, next_section: 0 }
    }

    /// Reads and decodes the header.
    pub fn header<T: DeserializeOwned>(&mut self) -> Result<T, LearnError> {
        decode("header of spilled state", &self.read::<u8>(self.lengths.len().saturating_sub(1))?)
    }

    /// Reads the next array.
    pub fn array<T: PlainData>(&mut self) -> Result<Vec<T>, LearnError> {
        self.next_section += 1;
        self.read(self.next_section - 1)
    }

    fn read<T: PlainData>(&mut self, section: usize) -> Result<Vec<T>, LearnError> {
        let Some(&length) = self.lengths.get(section).filter(|length| length.is_multiple_of(size_of::<T>())) else {
            return Err(LearnError::Data(format!("section {section} of the spilled state is missing or has the wrong length")));
        };
        let mut values = vec![T::default(); length / size_of::<T>()];
        // SAFETY: the vector has exactly `length` initialized bytes, and `PlainData` allows any bit pattern.
        let bytes = unsafe { std::slice::from_raw_parts_mut(values.as_mut_ptr().cast::<u8>(), length) };
        self.source.read(section, bytes)?;
        Ok(values)
    }
}
