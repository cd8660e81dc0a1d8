//! ORC's compression framing. A compressed stream is a sequence of chunks, each with a header of three bytes that holds
//! its length and whether it is stored uncompressed.

use std::io::Read;

use bytes::Bytes;
use orc_rust::compression::{Compression, CompressionType, Decompressor};

use super::read_error;

/// The largest chunk that a header can describe.
pub(super) const MAX_CHUNK_BYTES: u64 = 1 << 23;
/// The largest file footer or stripe footer.
pub(super) const MAX_FOOTER_BYTES: u64 = 64 << 20;

/// Checks that a stream consists of whole chunks, and that no Snappy chunk declares an impossible size.
pub(super) fn check_chunks(mut stream: &[u8], compression: Option<Compression>) -> Result<(), String> {
    let Some(compression) = compression else { return Ok(()) };
    let damaged = || read_error("a compressed stream is damaged");
    while !stream.is_empty() {
        let (&[low, middle, high], rest) = stream.split_first_chunk::<3>().ok_or_else(damaged)?;
        let header = u32::from_le_bytes([low, middle, high, 0]);
        let (mut chunk, rest) = rest.split_at_checked(header as usize >> 1).ok_or_else(damaged)?;
        let is_snappy = header & 1 == 0 && matches!(compression.compression_type(), CompressionType::Snappy);
        if is_snappy && !prost::encoding::decode_varint(&mut chunk).is_ok_and(|size| size <= MAX_CHUNK_BYTES) {
            return Err(damaged());
        }
        stream = rest;
    }
    Ok(())
}

/// Decompresses a file footer or a stripe footer.
pub(super) fn decompress_footer(stream: Bytes, compression: Option<Compression>) -> Result<Bytes, String> {
    check_chunks(&stream, compression)?;
    let mut footer = Vec::new();
    Decompressor::new(stream, compression, Vec::new()).take(MAX_FOOTER_BYTES + 1).read_to_end(&mut footer).map_err(read_error)?;
    check_footer_length(footer.len() as u64)?;
    Ok(footer.into())
}

/// Returns the length of a footer if it is within the limit.
pub(super) fn check_footer_length(length: u64) -> Result<u64, String> {
    match length <= MAX_FOOTER_BYTES {
        true => Ok(length),
        false => Err(read_error(format!("a footer is larger than the limit of {} MiB", MAX_FOOTER_BYTES >> 20))),
    }
}

/// Returns `bytes` as a stream of a file, without compressing them.
pub(super) fn frame(bytes: Vec<u8>, is_compressed: bool) -> Vec<u8> {
    if !is_compressed {
        return bytes;
    }
    let mut stream = Vec::new();
    for chunk in bytes.chunks(MAX_CHUNK_BYTES as usize - 1) {
        stream.extend_from_slice(&(chunk.len() * 2 + 1).to_le_bytes()[..3]);
        stream.extend_from_slice(chunk);
    }
    stream
}
