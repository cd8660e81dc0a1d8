//! Blobs: binary objects for state that is too large to pass through the coordinator, such as the factors of a
//! recommender.
//!
//! This crate does no I/O, so the process that runs an algorithm or a model supplies a [`BlobStore`]. A blob is a list
//! of little-endian arrays ([`pack_arrays`]), which can be read in place from a memory-mapped file.

use std::sync::Arc;

use sheaf_errors::LearnError;
use sheaf_model_spec::user_code::UserCodeRunner;

/// The bytes of a blob, in memory or in a mapped file.
pub type BlobData = Box<dyn AsRef<[u8]> + Send + Sync>;

/// A [`BlobStore`] that can be shared between threads.
pub type SharedBlobStore = Arc<dyn BlobStore>;

/// Durable storage that all processes of a cluster share. Its methods block, and verify what they read.
pub trait BlobStore: Send + Sync {
    /// Stores an intermediate result of the current stage until the job ends. A name must always get the same bytes.
    fn write_temporary(&self, name: &str, bytes: Vec<u8>) -> Result<(), LearnError>;
    /// Reads an intermediate result of the current stage.
    fn read_temporary(&self, name: &str) -> Result<BlobData, LearnError>;
    /// Removes the intermediate results of the current stage whose names satisfy a predicate.
    fn remove_temporaries(&self, is_expired: &dyn Fn(&str) -> bool) -> Result<(), LearnError>;
    /// Returns a name of the current stage that no other stage of any job has.
    fn name_stage(&self) -> Result<String, LearnError>;
    /// Stores a part of a model, and returns its content hash.
    fn write_model_part(&self, bytes: Vec<u8>) -> Result<String, LearnError>;
    /// Reads a part of a model.
    fn read_model_part(&self, hash: &str) -> Result<BlobData, LearnError>;
    /// Returns the runner of the user code that this store holds.
    fn user_code(&self) -> UserCodeRunner {
        UserCodeRunner::default()
    }
}

/// A little-endian `u32` or `f32`.
pub type Word = [u8; 4];

/// Encodes integers as an array of a blob.
pub fn encode_u32(values: impl IntoIterator<Item = u32>) -> Vec<u8> {
    values.into_iter().map(u32::to_le_bytes).collect::<Vec<_>>().into_flattened()
}

/// Encodes floats as an array of a blob.
pub fn encode_f32(values: impl IntoIterator<Item = f32>) -> Vec<u8> {
    encode_u32(values.into_iter().map(f32::to_bits))
}

/// Returns the words of an array.
pub fn as_words(bytes: &[u8]) -> &[Word] {
    bytes.as_chunks().0
}

/// Decodes an array of integers.
pub fn decode_u32(bytes: &[u8]) -> impl ExactSizeIterator<Item = u32> + Clone {
    as_words(bytes).iter().map(|word| u32::from_le_bytes(*word))
}

/// Decodes an array of floats.
pub fn decode_f32(bytes: &[u8]) -> impl ExactSizeIterator<Item = f32> + Clone {
    decode_u32(bytes).map(f32::from_bits)
}

/// Returns the range between two consecutive entries of an array of offsets.
pub fn read_range(offsets: &[Word], index: usize) -> std::ops::Range<usize> {
    u32::from_le_bytes(offsets[index]) as usize..u32::from_le_bytes(offsets[index + 1]) as usize
}

/// Concatenates arrays, each preceded by its length in bytes as a `u64`.
pub fn pack_arrays(arrays: &[impl AsRef<[u8]>]) -> Vec<u8> {
    // The spare capacity lets the store append a checksum without copying.
    let mut blob = Vec::with_capacity(arrays.iter().map(|array| 8 + array.as_ref().len()).sum::<usize>() + 8);
    for array in arrays.iter().map(AsRef::as_ref) {
        blob.extend_from_slice(&(array.len() as u64).to_le_bytes());
        blob.extend_from_slice(array);
    }
    blob
}

/// Removes the first array from the output of [`pack_arrays`].
fn take_array<'a>(blob: &mut &'a [u8]) -> Result<&'a [u8], LearnError> {
    let (length, rest) = blob.split_first_chunk().ok_or_else(malformed_blob_error)?;
    let (array, rest) = rest.split_at_checked(u64::from_le_bytes(*length) as usize).ok_or_else(malformed_blob_error)?;
    *blob = rest;
    Ok(array)
}

/// Returns the first `count` arrays of a blob.
pub fn unpack_list(mut blob: &[u8], count: usize) -> Result<Vec<&[u8]>, LearnError> {
    (0..count).map(|_| take_array(&mut blob)).collect()
}

/// Returns the first `N` arrays of a blob.
pub fn unpack_arrays<const N: usize>(mut blob: &[u8]) -> Result<[&[u8]; N], LearnError> {
    let mut arrays = [&blob[..0]; N];
    for array in &mut arrays {
        *array = take_array(&mut blob)?;
    }
    Ok(arrays)
}

/// Returns the error for a blob that cannot be decoded.
pub fn malformed_blob_error() -> LearnError {
    LearnError::Data("a binary part of the model has an invalid layout; train or import the model again".into())
}

/// Returns the error for an algorithm or model that needs a blob store and has none.
pub fn missing_store_error() -> LearnError {
    LearnError::Storage("no store is available for the binary parts of the model".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arrays_round_trip_and_truncation_is_an_error() -> Result<(), LearnError> {
        let blob = pack_arrays(&[encode_u32([1, 258]), Vec::new(), encode_f32([-1.5])]);
        assert_eq!(blob[..16], [8, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 2, 1, 0, 0]);
        let [integers, empty, floats] = unpack_arrays(&blob)?;
        assert!(decode_u32(integers).eq([1, 258]) && empty.is_empty() && decode_f32(floats).eq([-1.5]));
        assert!((0..blob.len()).all(|length| unpack_arrays::<3>(&blob[..length]).is_err()));
        Ok(())
    }
}
