//! Decompression and character decoding: converts the bytes of a file to UTF-8 text that begins at its header.
//!
//! It supports gzip, Zstandard, bzip2 and xz, and the character encodings of `encoding_rs`.

use std::io;
use std::pin::Pin;

use async_compression::tokio::bufread::{BzDecoder, GzipDecoder, XzDecoder, ZstdDecoder};
use bytes::Bytes;
use encoding_rs::{DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use sheaf_job::{CsvOptions, JobError};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio_util::io::StreamReader;

use super::order;
use super::strangers;
use crate::error::DataError;
use crate::pin::{PinnedFile, PinnedObject};
use crate::read_transform::{Compression, Packing};

/// The size of the chunks of decoded text.
const PIECE: usize = 1 << 20;
/// The number of bytes at the start of a file that are examined to detect its encoding and dialect.
pub(super) const HEAD: usize = 1 << 20;

/// The decoded text at the start of a file, of at most [`HEAD_BYTES`].
pub(super) struct Head {
    pub(super) text: Vec<u8>,
    /// Whether the file continues after this text.
    pub(super) is_cut: bool,
}

/// Detects the compression and the encoding of a file, and returns them with the start of its text. It does not detect
/// lines to skip.
pub(super) async fn look(object: &PinnedObject, options: &CsvOptions, at: &str) -> Result<(Packing, Head), DataError> {
    let first = object.read(0..object.file().size.min(8)).await?;
    let mut packing = Packing { compression: Compression::of(&first), ..Packing::default() };
    let given = match &options.encoding {
        None => None,
        Some(label) => Some(Encoding::for_label(label.as_bytes()).ok_or_else(|| unknown(label, at))?),
    };
    let raw = head(text(object, &packing)).await?;
    if let Some(what) = strangers::known(&raw.text) {
        return Err(DataError::input(&object.file().location, format!("the file is {what}")));
    }
    let encoding = given.unwrap_or_else(|| found(&raw.text));
    if encoding == UTF_8 {
        return Ok((packing, raw));
    }
    packing.encoding = Some(encoding.name().to_owned());
    let head = head(text(object, &packing)).await?;
    Ok((packing, head))
}

fn unknown(label: &str, at: &str) -> JobError {
    let error = JobError::at(format!("{at}.csv.encoding"), format!("unknown encoding `{label}`"));
    error.hint("use a WHATWG encoding label, such as windows-1252, iso-8859-2, utf-16le, shift_jis or gbk")
}

/// Detects an encoding only from unambiguous evidence: a byte order mark, or the zero bytes of Latin characters in
/// UTF-16. The default is UTF-8.
fn found(text: &[u8]) -> &'static Encoding {
    if let Some((encoding, _)) = Encoding::for_bom(text) {
        return encoding;
    }
    let pairs = text.as_chunks::<2>().0;
    let all = |zero: usize| pairs.len() > 1 && pairs.iter().take(200).all(|pair| pair[zero] == 0 && pair[1 - zero] != 0);
    if all(1) {
        UTF_16LE
    } else if all(0) {
        UTF_16BE
    } else {
        UTF_8
    }
}

async fn head(mut text: BoxStream<'static, Result<Bytes, DataError>>) -> Result<Head, DataError> {
    let mut found = Vec::new();
    while let Some(piece) = text.next().await {
        found.extend_from_slice(&piece?);
        if found.len() >= HEAD {
            found.truncate(HEAD);
            return Ok(Head { text: found, is_cut: true });
        }
    }
    Ok(Head { text: found, is_cut: false })
}

/// Streams the decoded text of a file.
pub(crate) fn text(object: &PinnedObject, packing: &Packing) -> BoxStream<'static, Result<Bytes, DataError>> {
    match &packing.order {
        None => unpacked(object, packing),
        Some(order) => order::reordered(unpacked(object, &Packing { order: None, ..packing.clone() }), order, object.file()),
    }
}

/// Streams the text of a file after decompression, transcoding and skipping lines.
fn unpacked(object: &PinnedObject, packing: &Packing) -> BoxStream<'static, Result<Bytes, DataError>> {
    let bytes = object.clone().pieces(0..object.file().size);
    if *packing == Packing::default() {
        return bytes;
    }
    let bytes = StreamReader::new(bytes.map_err(io::Error::other));
    let bytes: Pin<Box<dyn AsyncRead + Send>> = match packing.compression {
        None => Box::pin(bytes),
        Some(Compression::Gzip) => {
            let mut members = GzipDecoder::new(bytes);
            members.multiple_members(true);
            Box::pin(members)
        }
        Some(Compression::Zstd) => {
            let mut frames = ZstdDecoder::new(bytes);
            frames.multiple_members(true);
            Box::pin(frames)
        }
        Some(Compression::Bzip2) => {
            let mut streams = BzDecoder::new(bytes);
            streams.multiple_members(true);
            Box::pin(streams)
        }
        Some(Compression::Xz) => {
            let mut streams = XzDecoder::new(bytes);
            streams.multiple_members(true);
            Box::pin(streams)
        }
    };
    let encoding = packing.encoding.as_ref().and_then(|name| Encoding::for_label(name.as_bytes()));
    let state = Reading {
        bytes,
        letters: encoding.map(|encoding| (encoding, encoding.new_decoder_with_bom_removal())),
        skip: packing.skip,
        file: object.file().clone(),
        ended: false,
    };
    stream::try_unfold(state, |mut state| async move { Ok(state.next().await?.map(|piece| (piece, state))) }).boxed()
}

/// The state of a stream that transcodes decompressed bytes and skips leading lines.
struct Reading {
    bytes: Pin<Box<dyn AsyncRead + Send>>,
    letters: Option<(&'static Encoding, encoding_rs::Decoder)>,
    /// The number of lines that remain to be skipped.
    skip: u32,
    file: PinnedFile,
    ended: bool,
}

impl Reading {
    async fn next(&mut self) -> Result<Option<Bytes>, DataError> {
        while !self.ended {
            let mut piece = Vec::with_capacity(PIECE);
            while piece.len() < PIECE {
                if self.bytes.read_buf(&mut piece).await.map_err(|e| self.failed(e))? == 0 {
                    self.ended = true;
                    break;
                }
            }
            let text = self.lettered(piece)?;
            let text = self.passed_over(text);
            if !text.is_empty() {
                return Ok(Some(text.into()));
            }
        }
        Ok(None)
    }

    fn failed(&self, error: io::Error) -> DataError {
        match error.downcast::<DataError>() {
            Ok(error) => error,
            Err(error) => DataError::input(&self.file.location, format!("cannot decompress the file: {error}")),
        }
    }

    fn lettered(&mut self, piece: Vec<u8>) -> Result<Vec<u8>, DataError> {
        let Some((encoding, decoder)) = &mut self.letters else { return Ok(piece) };
        let most = decoder.max_utf8_buffer_length_without_replacement(piece.len()).unwrap_or(4 * piece.len() + 16);
        let mut out = vec![0; most];
        let (result, _, written) = decoder.decode_to_utf8_without_replacement(&piece, &mut out, self.ended);
        if let DecoderResult::Malformed(_, _) = result {
            let name = encoding.name();
            return Err(DataError::input(
                &self.file.location,
                format!("the file contains bytes that are not valid {name}; set a different `encoding`"),
            ));
        }
        out.truncate(written);
        Ok(out)
    }

    fn passed_over(&mut self, mut text: Vec<u8>) -> Vec<u8> {
        while self.skip > 0 {
            let Some(end) = text.iter().position(|&byte| byte == b'\n') else { return Vec::new() };
            text.drain(..=end);
            self.skip -= 1;
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_certain_is_found() {
        let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
        assert_eq!(found(&utf16("\u{feff}id")), UTF_16LE);
        assert_eq!(found(&utf16("id,x\r\n1,2")), UTF_16LE);
        assert_eq!(found(&"id".encode_utf16().flat_map(u16::to_be_bytes).collect::<Vec<u8>>()), UTF_16BE);
        assert_eq!([found(b"id,x"), found("Köln".as_bytes()), found(b"K\xf6ln"), found(b"")], [UTF_8; 4]);
    }
}
