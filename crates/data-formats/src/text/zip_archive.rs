//! ZIP archives with one data file, which is read like a compressed text file.
//!
//! The central directory is read with range requests (PKWARE's APPNOTE, section 4.3), and the file is streamed. It is
//! framed as a gzip member on the way, so that the gzip decoder verifies its checksum and its size.

use std::io;
use std::ops::Range;

use async_compression::tokio::bufread::GzipDecoder;
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::PinnedObject;
use tokio_util::io::{ReaderStream, StreamReader};

/// The end of the central directory, its ZIP64 form and the longest comment fit into this many bytes.
const TAIL_BYTES: u64 = 66 << 10;
/// The size of a central directory with thousands of files.
const MAX_DIRECTORY_BYTES: u64 = 1 << 20;
/// The largest ratio of a file's size to its compressed size. Tables rarely reach 50, and a ZIP bomb reaches 1,000.
const MAX_COMPRESSION_RATIO: u64 = 200;
/// The size up to which a file may have any ratio.
const MAX_UNCHECKED_BYTES: u64 = 256 << 20;
const OUTPUT_CHUNK_BYTES: usize = 256 << 10;

const STORED: u64 = 0;
const DEFLATED: u64 = 8;
/// The value of a 32-bit field whose real value is in the ZIP64 extension.
const IN_ZIP64: u64 = u32::MAX as u64;

const GZIP_HEADER: &[u8] = b"\x1f\x8b\x08\0\0\0\0\0\0\xff";
const EMPTY_LAST_BLOCK: &[u8] = b"\x01\0\0\xff\xff";

/// An entry of the central directory.
pub(crate) struct ZipEntry {
    pub(crate) name: String,
    is_encrypted: bool,
    method: u64,
    checksum: u32,
    size: u64,
    compressed_size: u64,
    header_offset: u64,
}

/// Returns whether a file is documentation, such as `README.txt` or `LICENSE.md`.
pub(crate) fn is_documentation(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or(path).to_ascii_lowercase();
    let has_text_extension = name.ends_with(".txt") || name.ends_with(".md");
    ["readme", "license", "licence", "copying", "notice", "changelog"]
        .iter()
        .any(|prefix| name.starts_with(prefix) && has_text_extension)
}

/// Returns the only file of an archive that is neither hidden nor documentation.
pub(crate) async fn find_data_file(object: &PinnedObject) -> Result<ZipEntry, DataError> {
    let size = object.file().size;
    let tail = object.read(size.saturating_sub(TAIL_BYTES)..size).await?;
    let directory = locate_directory(&tail).filter(|range| range.end <= size).ok_or_else(|| damaged_error(object))?;
    let reject = |message: String| DataError::input(&object.file().location, message);
    if directory.end - directory.start > MAX_DIRECTORY_BYTES {
        return Err(reject("the ZIP archive has thousands of files, but only one data file can be read; extract it".to_owned()));
    }

    let mut entries = parse_directory(&object.read(directory).await?).ok_or_else(|| damaged_error(object))?;
    if entries.iter().any(|entry| entry.name == "[Content_Types].xml") {
        let message = "the file is an Excel workbook; set `format: excel` for the table, or use the extension .xlsx";
        return Err(reject(message.to_owned()));
    }
    // A directory has an empty last segment. macOS adds a hidden file for each real one.
    let is_hidden = |name: &str| name.rsplit('/').next().is_none_or(|last| last.is_empty() || last.starts_with('.'));
    entries.retain(|entry| !is_hidden(&entry.name) && !is_documentation(&entry.name));
    if entries.len() > 1 {
        let names: Vec<&str> = entries.iter().map(|entry| entry.name.as_str()).collect();
        return Err(reject(format!(
            "the ZIP archive has {} files ({:.200}), but only one data file can be read; extract it first",
            names.len(),
            names.join(", ")
        )));
    }
    entries.pop().ok_or_else(|| reject("the ZIP archive has no data file".to_owned()))
}

fn damaged_error(object: &PinnedObject) -> DataError {
    DataError::input(&object.file().location, "the ZIP archive has no valid list of files; check whether it is truncated")
}

/// Reads a little-endian integer.
fn read_integer(bytes: &[u8], offset: usize, width: usize) -> Option<u64> {
    Some(bytes.get(offset..offset + width)?.iter().rev().fold(0, |value, byte| value << 8 | u64::from(*byte)))
}

/// Returns the position of the central directory, given the end of the archive.
fn locate_directory(tail: &[u8]) -> Option<Range<u64>> {
    let end = memchr::memmem::rfind(tail, b"PK\x05\x06")?;
    let (length, start) = match (read_integer(tail, end + 12, 4)?, read_integer(tail, end + 16, 4)?) {
        (IN_ZIP64, _) | (_, IN_ZIP64) => {
            let end = memchr::memmem::rfind(&tail[..end], b"PK\x06\x06")?;
            (read_integer(tail, end + 40, 8)?, read_integer(tail, end + 48, 8)?)
        }
        fields => fields,
    };
    Some(start..start.checked_add(length)?)
}

fn parse_directory(mut directory: &[u8]) -> Option<Vec<ZipEntry>> {
    let mut entries = Vec::new();
    while directory.starts_with(b"PK\x01\x02") {
        let field = move |offset: usize, width: usize| read_integer(directory, offset, width);
        let (name, rest) = directory.get(46..)?.split_at_checked(field(28, 2)? as usize)?;
        let (extensions, rest) = rest.split_at_checked(field(30, 2)? as usize)?;
        let mut wide_values = find_zip64_extension(extensions).unwrap_or_default().as_chunks::<8>().0.iter();
        let mut wide_field = |offset: usize| match field(offset, 4)? {
            IN_ZIP64 => wide_values.next().map(|bytes| u64::from_le_bytes(*bytes)),
            value => Some(value),
        };
        entries.push(ZipEntry {
            name: String::from_utf8_lossy(name).into_owned(),
            is_encrypted: field(8, 2)? & 1 == 1,
            method: field(10, 2)?,
            checksum: field(16, 4)? as u32,
            // The extension has its values in this order.
            size: wide_field(24)?,
            compressed_size: wide_field(20)?,
            header_offset: wide_field(42)?,
        });
        directory = rest.get(field(32, 2)? as usize..)?;
    }
    Some(entries)
}

fn find_zip64_extension(mut extensions: &[u8]) -> Option<&[u8]> {
    loop {
        let (content, rest) = extensions.get(4..)?.split_at_checked(read_integer(extensions, 2, 2)? as usize)?;
        if read_integer(extensions, 0, 2)? == 1 {
            return Some(content);
        }
        extensions = rest;
    }
}

/// Returns the position of a file's compressed bytes, or the reason why it cannot be read.
async fn locate_content(object: &PinnedObject, entry: &ZipEntry) -> Result<Range<u64>, DataError> {
    let reject = |problem: String| {
        DataError::input(&object.file().location, format!("{} in the ZIP archive {problem}; extract it first", entry.name))
    };
    if entry.is_encrypted {
        return Err(reject("is encrypted".to_owned()));
    }
    if ![STORED, DEFLATED].contains(&entry.method) {
        return Err(reject(format!("has the compression method {}, and only Deflate is supported", entry.method)));
    }
    if entry.size > MAX_UNCHECKED_BYTES.max(entry.compressed_size.saturating_mul(MAX_COMPRESSION_RATIO)) {
        return Err(reject(format!("expands from {} to {} bytes, as a ZIP bomb does", entry.compressed_size, entry.size)));
    }

    // The local header has its own name and extensions.
    let archive_size = object.file().size;
    let header_end = entry.header_offset.saturating_add(30).min(archive_size);
    let header = object.read(entry.header_offset.min(header_end)..header_end).await?;
    let locate = || {
        let start = header_end + read_integer(&header, 26, 2)? + read_integer(&header, 28, 2)?;
        Some(start..start.checked_add(entry.compressed_size).filter(|end| *end <= archive_size)?)
    };
    locate().ok_or_else(|| damaged_error(object))
}

/// Streams the content of an archive's data file. An error may wrap a [`DataError`].
pub(super) fn extract(object: PinnedObject) -> BoxStream<'static, io::Result<Bytes>> {
    stream::once(open_content(object)).map_err(io::Error::other).try_flatten().boxed()
}

async fn open_content(object: PinnedObject) -> Result<BoxStream<'static, io::Result<Bytes>>, DataError> {
    let entry = find_data_file(&object).await?;
    let content = locate_content(&object, &entry).await?;

    let is_stored = entry.method == STORED;
    let blocks = object.stream_range(content).map_ok(move |chunk| if is_stored { to_deflate_blocks(&chunk) } else { chunk });
    let last_block = if is_stored { EMPTY_LAST_BLOCK } else { &[] };
    let trailer = [last_block, &entry.checksum.to_le_bytes(), &(entry.size as u32).to_le_bytes()].concat();
    let member = stream::iter([Ok(Bytes::from_static(GZIP_HEADER))]).chain(blocks).chain(stream::iter([Ok(trailer.into())]));
    let decoder = GzipDecoder::new(StreamReader::new(member.map_err(io::Error::other)));

    // The decoder compares the size only at the end, which is too late for a bomb that understates it.
    let mut remaining = entry.size;
    let check_size = move |chunk: io::Result<Bytes>| -> io::Result<Bytes> {
        let chunk = chunk?;
        let too_long = || io::Error::other(format!("{} is larger than the ZIP archive declares", entry.name));
        remaining = remaining.checked_sub(chunk.len() as u64).ok_or_else(too_long)?;
        Ok(chunk)
    };
    Ok(ReaderStream::with_capacity(decoder, OUTPUT_CHUNK_BYTES).map(check_size).boxed())
}

/// Frames bytes as uncompressed Deflate blocks (RFC 1951, section 3.2.4).
fn to_deflate_blocks(bytes: &[u8]) -> Bytes {
    let mut blocks = Vec::with_capacity(bytes.len());
    for content in bytes.chunks(u16::MAX.into()) {
        let length = content.len() as u16;
        blocks.push(0);
        blocks.extend(length.to_le_bytes());
        blocks.extend((!length).to_le_bytes());
        blocks.extend_from_slice(content);
    }
    blocks.into()
}
