//! Decompression and character decoding: converts the bytes of a file to UTF-8 text that begins at its header.
//!
//! It supports gzip, Zstandard, bzip2, xz and ZIP, and the character encodings of `encoding_rs`.

use std::io;
use std::pin::Pin;

use async_compression::tokio::bufread::{BzDecoder, GzipDecoder, XzDecoder, ZstdDecoder};
use bytes::Bytes;
use encoding_rs::{DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::{PinnedFile, PinnedObject};
use sheaf_data_storage::read_transform::{FileDecoding, TextCompression};
use sheaf_errors::JobError;
use sheaf_table_spec::CsvOptions;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio_util::io::StreamReader;

use super::quote_rewriter::QuoteRewriter;
use super::{column_alignment, magic_bytes, zip_archive};

/// The size of the chunks of decoded text.
const TEXT_CHUNK_BYTES: usize = 1 << 20;
/// The number of bytes at the start of a file that are examined to detect its encoding and dialect.
pub(super) const HEAD_BYTES: usize = 1 << 20;

/// The decoded text at the start of a file, of at most [`HEAD_BYTES`].
pub(super) struct FileHead {
    pub(super) text: Vec<u8>,
    /// Whether the file continues after this text.
    pub(super) is_truncated: bool,
}

/// Detects the compression and the encoding of a file, and returns them with the start of its text. It does not detect
/// lines to skip.
pub(super) async fn detect_decoding(
    object: &PinnedObject,
    options: &CsvOptions,
    job_path: &str,
) -> Result<(FileDecoding, FileHead), DataError> {
    let magic = object.read(0..object.file().size.min(8)).await?;
    let mut decoding = FileDecoding { compression: TextCompression::from_magic_bytes(&magic), ..FileDecoding::default() };
    let declared_encoding = match &options.encoding {
        None => None,
        Some(label) => Some(Encoding::for_label(label.as_bytes()).ok_or_else(|| unknown_encoding(label, job_path))?),
    };
    let raw = read_head(decoded_text(object, &decoding)).await?;
    if let Some(description) = magic_bytes::describe_non_text_file(&raw.text) {
        let message = match decoding.compression {
            Some(TextCompression::Zip) => "the file in the ZIP archive is not a text table; extract it first".to_owned(),
            _ => format!("the file is {description}"),
        };
        return Err(DataError::input(&object.file().location, message));
    }
    let encoding = declared_encoding.unwrap_or_else(|| detect_encoding(&raw.text));
    if encoding == UTF_8 {
        return Ok((decoding, raw));
    }
    decoding.encoding = Some(encoding.name().to_owned());
    let head = read_head(decoded_text(object, &decoding)).await?;
    Ok((decoding, head))
}

fn unknown_encoding(label: &str, job_path: &str) -> JobError {
    let error = JobError::at(format!("{job_path}.csv.encoding"), format!("unknown encoding `{label}`"));
    error.hint("use a WHATWG encoding label, such as windows-1252, iso-8859-2, utf-16le, shift_jis or gbk")
}

/// Detects an encoding only from unambiguous evidence: a byte order mark, or the zero bytes of Latin characters in
/// UTF-16. The default is UTF-8.
fn detect_encoding(text: &[u8]) -> &'static Encoding {
    if let Some((encoding, _)) = Encoding::for_bom(text) {
        return encoding;
    }
    let pairs = text.as_chunks::<2>().0;
    // Only the first 200 code units are checked.
    let has_zero_byte_at =
        |zero: usize| pairs.len() > 1 && pairs.iter().take(200).all(|pair| pair[zero] == 0 && pair[1 - zero] != 0);
    if has_zero_byte_at(1) {
        UTF_16LE
    } else if has_zero_byte_at(0) {
        UTF_16BE
    } else {
        UTF_8
    }
}

async fn read_head(mut text: BoxStream<'static, Result<Bytes, DataError>>) -> Result<FileHead, DataError> {
    let mut head = Vec::new();
    while let Some(chunk) = text.next().await {
        head.extend_from_slice(&chunk?);
        if head.len() >= HEAD_BYTES {
            head.truncate(HEAD_BYTES);
            return Ok(FileHead { text: head, is_truncated: true });
        }
    }
    Ok(FileHead { text: head, is_truncated: false })
}

/// Streams the decoded text of a file.
pub fn decoded_text(object: &PinnedObject, decoding: &FileDecoding) -> BoxStream<'static, Result<Bytes, DataError>> {
    match &decoding.column_alignment {
        None => decompress_and_transcode(object, decoding),
        Some(alignment) => column_alignment::align_columns(
            decompress_and_transcode(object, &FileDecoding { column_alignment: None, ..decoding.clone() }),
            alignment,
            object.file(),
        ),
    }
}

/// Streams the text of a file after decompression, transcoding, skipping lines and rewriting quotes.
fn decompress_and_transcode(object: &PinnedObject, decoding: &FileDecoding) -> BoxStream<'static, Result<Bytes, DataError>> {
    let bytes = object.clone().stream_range(0..object.file().size);
    if *decoding == (FileDecoding { dates: decoding.dates, ..FileDecoding::default() }) {
        return bytes;
    }
    let bytes = match decoding.compression {
        Some(TextCompression::Zip) => zip_archive::extract(object.clone()),
        _ => bytes.map_err(io::Error::other).boxed(),
    };
    decode_chunks(bytes, object.file(), decoding, TEXT_CHUNK_BYTES)
}

/// Converts the bytes of a file, or those extracted from an archive, to text. It converts `chunk_bytes` at a time.
pub(super) fn decode_chunks(
    bytes: BoxStream<'static, io::Result<Bytes>>,
    file: &PinnedFile,
    decoding: &FileDecoding,
    chunk_bytes: usize,
) -> BoxStream<'static, Result<Bytes, DataError>> {
    let bytes = StreamReader::new(bytes);
    let bytes: Pin<Box<dyn AsyncRead + Send>> = match decoding.compression {
        None | Some(TextCompression::Zip) => Box::pin(bytes),
        Some(TextCompression::Gzip) => {
            let mut members = GzipDecoder::new(bytes);
            // A compressed file may be a concatenation of several members, frames or streams.
            members.multiple_members(true);
            Box::pin(members)
        }
        Some(TextCompression::Zstd) => {
            let mut frames = ZstdDecoder::new(bytes);
            frames.multiple_members(true);
            Box::pin(frames)
        }
        Some(TextCompression::Bzip2) => {
            let mut streams = BzDecoder::new(bytes);
            streams.multiple_members(true);
            Box::pin(streams)
        }
        Some(TextCompression::Xz) => {
            let mut streams = XzDecoder::new(bytes);
            streams.multiple_members(true);
            Box::pin(streams)
        }
    };
    let encoding = decoding.encoding.as_ref().and_then(|name| Encoding::for_label(name.as_bytes()));
    let state = DecodeStream {
        bytes,
        transcoder: encoding.map(|encoding| (encoding, encoding.new_decoder_with_bom_removal())),
        highest_code_point: match decoding.encoding.as_deref() {
            Some(LATIN_1) => Some(0xFF),
            Some(ASCII) => Some(0x7F),
            _ => None,
        },
        lines_to_skip: decoding.skip_lines,
        quote_rewriter: decoding.quote_rewrite.map(QuoteRewriter::new),
        file: file.clone(),
        chunk_bytes,
        is_eof: false,
    };
    stream::try_unfold(state, |mut state| async move { Ok(state.next().await?.map(|chunk| (chunk, state))) }).boxed()
}

/// The name of the encoding in which each byte is its code point. No [`Encoding`] has this name.
pub(crate) const LATIN_1: &str = "ISO-8859-1";
/// The name of its lower half.
pub(crate) const ASCII: &str = "US-ASCII";

/// The state of a stream that transcodes decompressed bytes and skips leading lines.
struct DecodeStream {
    bytes: Pin<Box<dyn AsyncRead + Send>>,
    transcoder: Option<(&'static Encoding, encoding_rs::Decoder)>,
    /// If set, each byte up to this one is its own code point, and any other is invalid.
    highest_code_point: Option<u8>,
    /// The number of lines that remain to be skipped.
    lines_to_skip: u32,
    quote_rewriter: Option<QuoteRewriter>,
    file: PinnedFile,
    chunk_bytes: usize,
    is_eof: bool,
}

impl DecodeStream {
    async fn next(&mut self) -> Result<Option<Bytes>, DataError> {
        while !self.is_eof {
            let mut chunk = Vec::with_capacity(self.chunk_bytes);
            while chunk.len() < self.chunk_bytes {
                if self.bytes.read_buf(&mut chunk).await.map_err(|e| self.to_data_error(e))? == 0 {
                    self.is_eof = true;
                    break;
                }
            }
            let text = self.transcode(chunk)?;
            let mut text = self.skip_leading_lines(text);
            if let Some(rewriter) = &mut self.quote_rewriter {
                text = rewriter.rewrite(&text);
                if self.is_eof {
                    rewriter.finish(&mut text);
                }
            }
            if !text.is_empty() {
                return Ok(Some(text.into()));
            }
        }
        Ok(None)
    }

    fn to_data_error(&self, error: io::Error) -> DataError {
        match error.downcast::<DataError>() {
            Ok(error) => error,
            Err(error) => DataError::input(&self.file.location, format!("cannot decompress the file: {error}")),
        }
    }

    fn transcode(&mut self, chunk: Vec<u8>) -> Result<Vec<u8>, DataError> {
        if let Some(highest) = self.highest_code_point {
            let decode = |byte: &u8| if *byte <= highest { char::from(*byte) } else { char::REPLACEMENT_CHARACTER };
            return Ok(if chunk.is_ascii() { chunk } else { chunk.iter().map(decode).collect::<String>().into_bytes() });
        }
        let Some((encoding, decoder)) = &mut self.transcoder else { return Ok(chunk) };
        let max_len = decoder.max_utf8_buffer_length_without_replacement(chunk.len()).unwrap_or(4 * chunk.len() + 16);
        let mut decoded = vec![0; max_len];
        let (result, _, written) = decoder.decode_to_utf8_without_replacement(&chunk, &mut decoded, self.is_eof);
        if let DecoderResult::Malformed(_, _) = result {
            let name = encoding.name();
            return Err(DataError::input(
                &self.file.location,
                format!("the file contains bytes that are not valid {name}; set a different `encoding`"),
            ));
        }
        decoded.truncate(written);
        Ok(decoded)
    }

    fn skip_leading_lines(&mut self, mut text: Vec<u8>) -> Vec<u8> {
        while self.lines_to_skip > 0 {
            let Some(end) = text.iter().position(|&byte| byte == b'\n') else { return Vec::new() };
            text.drain(..=end);
            self.lines_to_skip -= 1;
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unambiguous_encodings_are_detected() {
        let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
        assert_eq!(detect_encoding(&utf16("\u{feff}id")), UTF_16LE);
        assert_eq!(detect_encoding(&utf16("id,x\r\n1,2")), UTF_16LE);
        assert_eq!(detect_encoding(&"id".encode_utf16().flat_map(u16::to_be_bytes).collect::<Vec<u8>>()), UTF_16BE);
        assert_eq!(
            [detect_encoding(b"id,x"), detect_encoding("Köln".as_bytes()), detect_encoding(b"K\xf6ln"), detect_encoding(b"")],
            [UTF_8; 4]
        );
    }
}
