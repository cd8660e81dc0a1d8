//! ORC's compression framing. A compressed stream is a sequence of chunks, each with a header of three bytes that holds
//! its length and whether it is stored uncompressed.

use std::io::{self, Read};

use bytes::Bytes;
use orc_rust::compression::{Compression, CompressionType, Decompressor};

use super::read_error;

/// The largest chunk that a header can describe.
pub(super) const MAX_CHUNK_BYTES: u64 = 1 << 23;
/// The largest chunk of LZO data, which is the default block size of the writers. It expands at most 255 times.
const MAX_LZO_BYTES: usize = 256 << 10;
/// The largest file footer or stripe footer.
pub(super) const MAX_FOOTER_BYTES: u64 = 64 << 20;

/// Checks that a stream consists of whole chunks, and that none of them expands to an impossible size.
pub(super) fn check_chunks(mut stream: &[u8], compression: Option<Compression>) -> Result<(), String> {
    let Some(compression) = compression else { return Ok(()) };
    let damaged = || read_error("a compressed stream is damaged");
    while !stream.is_empty() {
        let (&[low, middle, high], rest) = stream.split_first_chunk::<3>().ok_or_else(damaged)?;
        let header = u32::from_le_bytes([low, middle, high, 0]);
        let (mut chunk, rest) = rest.split_at_checked(header as usize >> 1).ok_or_else(damaged)?;
        let is_valid = header & 1 == 1
            || match compression.compression_type() {
                CompressionType::Snappy => prost::encoding::decode_varint(&mut chunk).is_ok_and(|size| size <= MAX_CHUNK_BYTES),
                CompressionType::Zlib => fits_in_chunk(&mut flate2::bufread::DeflateDecoder::new(chunk)),
                CompressionType::Zstd => fits_in_chunk(&mut zstd::Decoder::with_buffer(chunk).map_err(read_error)?),
                CompressionType::Lzo if chunk.len() > MAX_LZO_BYTES => {
                    let limit = MAX_LZO_BYTES >> 10;
                    return Err(format!(
                        "an LZO block is larger than the limit of {limit} KiB; write the file with another codec"
                    ));
                }
                // orc-rust limits the output of LZ4 to the block size.
                CompressionType::Lzo | CompressionType::Lz4 => true,
            };
        if !is_valid {
            return Err(damaged());
        }
        stream = rest;
    }
    Ok(())
}

/// Returns whether a decoder succeeds within the size of a chunk. Its output is discarded, so that a stripe stays
/// compressed in memory.
fn fits_in_chunk(decoder: &mut dyn Read) -> bool {
    io::copy(&mut Read::take(decoder, MAX_CHUNK_BYTES + 1), &mut io::sink()).is_ok_and(|size| size <= MAX_CHUNK_BYTES)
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
