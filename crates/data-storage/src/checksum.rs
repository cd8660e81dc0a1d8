//! CRC-32 checksums for the objects that Sheaf writes and later reads back.
//!
//! An object that is read as a whole is *sealed*: its checksum follows its content. An object that is read in ranges
//! has a sidecar file with one checksum per block, as in Hadoop, so that it remains a plain Parquet file and a read
//! verifies only the blocks that it touches.
//!
//! Every checksum also covers the object's name. The intact content of another object is therefore rejected too.

use std::io::{Read, Seek};
use std::ops::Range;

use bytes::Bytes;
use crc32fast::Hasher;

/// The size of a checksum in bytes.
const CHECKSUM_BYTES: usize = size_of::<u32>();

/// The size of a block that has its own checksum. It is part of the stored format.
const BLOCK_BYTES: usize = 4096;

/// The suffix that turns the name of an object into the name of its sidecar file.
pub(crate) const SIDECAR_SUFFIX: &str = ".crc";

/// Returns a hasher that has consumed the name of an object.
fn create_hasher(name: &str) -> Hasher {
    let mut hasher = Hasher::new();
    hasher.update(name.as_bytes());
    hasher
}

/// Returns the checksum of the object `name`.
pub fn compute_checksum(name: &str, content: &[u8]) -> u32 {
    let mut hasher = create_hasher(name);
    hasher.update(content);
    hasher.finalize()
}

/// Appends the checksum to the content of the object `name`.
pub fn seal(name: &str, mut content: Vec<u8>) -> Bytes {
    let checksum = compute_checksum(name, &content);
    // Without this, a full vector would double its capacity.
    content.reserve_exact(CHECKSUM_BYTES);
    content.extend_from_slice(&checksum.to_le_bytes());
    content.into()
}

/// Returns the content of a sealed object, or `None` if it does not match its checksum.
pub fn unseal(name: &str, sealed: &Bytes) -> Option<Bytes> {
    let (content, checksum) = sealed.split_last_chunk::<CHECKSUM_BYTES>()?;
    (compute_checksum(name, content) == u32::from_le_bytes(*checksum)).then(|| sealed.slice(..content.len()))
}

/// Returns the bytes that seal the content of `reader`.
pub(crate) fn compute_seal(name: &str, mut reader: impl Read) -> std::io::Result<[u8; CHECKSUM_BYTES]> {
    let (mut hasher, mut buffer) = (create_hasher(name), vec![0; 1 << 20]);
    loop {
        match reader.read(&mut buffer) {
            Ok(0) => return Ok(hasher.finalize().to_le_bytes()),
            Ok(length) => hasher.update(&buffer[..length]),
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

/// Removes the checksum from the end of a sealed local file, and returns whether the content matches it.
pub(crate) fn unseal_file(name: &str, path: &std::path::Path) -> std::io::Result<bool> {
    let mut file = std::fs::File::options().read(true).write(true).open(path)?;
    let Some(length) = file.metadata()?.len().checked_sub(CHECKSUM_BYTES as u64) else { return Ok(false) };
    let (actual, mut stored) = (compute_seal(name, (&file).take(length))?, [0; CHECKSUM_BYTES]);
    file.seek(std::io::SeekFrom::Start(length))?;
    file.read_exact(&mut stored)?;
    file.set_len(length)?;
    Ok(actual == stored)
}

/// The checksums of the blocks of one object.
#[derive(Debug)]
pub(crate) struct BlockChecksums {
    /// The state of the hasher after the object's name.
    seed: Hasher,
    /// One little-endian checksum per block.
    checksums: Bytes,
}

impl BlockChecksums {
    /// Returns the sidecar file of the object `name`. It is sealed, so that a damaged read of it is not cached.
    pub(crate) fn encode(name: &str, content: &[u8]) -> Bytes {
        let seed = create_hasher(name);
        seal(name, content.chunks(BLOCK_BYTES).flat_map(|block| hash_block(&seed, block)).collect())
    }

    /// Decodes the sidecar file of the object `name`. Returns `None` if it is corrupt.
    pub(crate) fn decode(name: &str, sidecar: &Bytes) -> Option<Self> {
        Some(Self { seed: create_hasher(name), checksums: unseal(name, sidecar)? })
    }

    /// Returns whether `blocks`, which was read from the start of a block at `offset`, matches the checksums.
    pub(crate) fn verify(&self, offset: u64, blocks: &[u8]) -> bool {
        let mut expected = self.checksums.as_chunks::<CHECKSUM_BYTES>().0.iter().skip(offset as usize / BLOCK_BYTES);
        blocks.chunks(BLOCK_BYTES).all(|block| expected.next() == Some(&hash_block(&self.seed, block)))
    }
}

fn hash_block(seed: &Hasher, block: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let mut hasher = seed.clone();
    hasher.update(block);
    hasher.finalize().to_le_bytes()
}

/// Returns the ascending, disjoint ranges of whole blocks that cover `ranges` in an object of `size` bytes.
pub(crate) fn cover_with_blocks(ranges: &[Range<u64>], size: u64) -> Vec<Range<u64>> {
    let block = BLOCK_BYTES as u64;
    let widen = |range: &Range<u64>| range.start / block * block..range.end.next_multiple_of(block).min(size);
    let mut widened: Vec<Range<u64>> = ranges.iter().filter(|range| !range.is_empty()).map(widen).collect();
    widened.sort_unstable_by_key(|range| range.start);
    let mut merged: Vec<Range<u64>> = Vec::new();
    for range in widened {
        match merged.last_mut() {
            Some(last) if range.start < last.end => last.end = last.end.max(range.end),
            _ => merged.push(range),
        }
    }
    merged
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn a_seal_detects_every_bit_flip_truncation_and_another_name() {
        let sealed = seal("name", b"content".to_vec());
        assert_eq!(unseal("name", &sealed).unwrap(), "content");
        assert_eq!(unseal("other", &sealed), None);
        for bit in 0..sealed.len() * 8 {
            let mut damaged = sealed.to_vec();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(unseal("name", &damaged.into()), None, "bit {bit}");
        }
        assert!((0..sealed.len()).all(|length| unseal("name", &sealed.slice(..length)).is_none()));
    }

    /// The value is the standard check value of CRC-32.
    #[test]
    fn the_checksum_is_the_crc_32_of_the_name_and_the_content() {
        assert_eq!(compute_checksum("1234", b"56789"), 0xcbf4_3926);
    }

    #[test]
    fn ranges_are_widened_to_blocks_and_merged() {
        let ranges = [20_000..20_001, 5..10, 4000..4100, 9000..9000, 12_288..12_289];
        assert_eq!(cover_with_blocks(&ranges, 20_100), [0..8192, 12_288..16_384, 16_384..20_100]);
    }
}
