//! From the bytes of a file to UTF-8 text that begins with its header: unpacked, in other letters, without what stands before.

use std::fmt;
use std::io;
use std::pin::Pin;
use std::str::FromStr;

use async_compression::tokio::bufread::{BzDecoder, GzipDecoder, XzDecoder, ZstdDecoder};
use bytes::Bytes;
use encoding_rs::{DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sheaf_job::{CsvOptions, JobError};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio_util::io::StreamReader;

use super::order::{self, Order};
use super::strangers;
use crate::delta::Rewritten;
use crate::error::DataError;
use crate::pin::{PinnedFile, PinnedObject};
use crate::scan::pinned::from_hex;

/// Bytes of text that are handed on at once.
const PIECE: usize = 1 << 20;
/// Bytes of text by which a file is judged before it is read.
pub(super) const HEAD: usize = 1 << 20;

/// How a file's bytes become text.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Packing {
    /// What packed it.
    pub compression: Option<Compression>,
    /// How its bytes are letters, by the name in the WHATWG's Encoding Standard; absent: UTF-8.
    pub encoding: Option<String>,
    /// Lines before the header.
    pub skip: u32,
    /// What became of a Parquet file since it was written; then nothing else is said.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rewritten: Option<Rewritten>,
    /// Its columns in the order of the table's first file, where they stand otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub order: Option<Order>,
}

/// What packs files of text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Compression {
    /// gzip, of one or several members.
    Gzip,
    /// Zstandard.
    Zstd,
    /// bzip2.
    Bzip2,
    /// xz.
    Xz,
}

impl Compression {
    const ALL: [(Compression, &'static str, &'static [u8]); 4] = [
        (Compression::Gzip, "gzip", b"\x1f\x8b"),
        (Compression::Zstd, "zstd", b"\x28\xb5\x2f\xfd"),
        (Compression::Bzip2, "bzip2", b"BZh"),
        (Compression::Xz, "xz", b"\xfd7zXZ\0"),
    ];

    /// By a file's first bytes.
    fn of(first: &[u8]) -> Option<Self> {
        Self::ALL.iter().find(|(_, _, magic)| first.starts_with(magic)).map(|(packed, _, _)| *packed)
    }

    fn name(self) -> &'static str {
        Self::ALL.iter().find(|(packed, _, _)| *packed == self).map_or("", |(_, name, _)| name)
    }
}

/// As it stands in the path of a pinned file: `gzip+windows-1252+0`, and in hexadecimal what became of it, or behind an `o` the order
/// of its columns.
impl fmt::Display for Packing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let compression = self.compression.map_or("plain", Compression::name);
        write!(f, "{compression}+{}+{}", self.encoding.as_deref().unwrap_or("UTF-8"), self.skip)?;
        let (mark, json) = match (&self.rewritten, &self.order) {
            (Some(rewritten), _) => ("+", serde_json::to_vec(rewritten)),
            (None, Some(order)) => ("+o", serde_json::to_vec(order)),
            (None, None) => return Ok(()),
        };
        f.write_str(mark)?;
        json.map_err(|_| fmt::Error)?.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl FromStr for Packing {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (compression, rest) = text.split_once('+').ok_or(())?;
        let (encoding, rest) = rest.split_once('+').ok_or(())?;
        let (skip, more) = rest.split_once('+').map_or((rest, None), |(skip, more)| (skip, Some(more)));
        let (order, rewritten) = match more.map(|more| more.strip_prefix('o').ok_or(more)) {
            Some(Ok(order)) => (Some(from_json(order)?), None),
            Some(Err(rewritten)) => (None, Some(from_json(rewritten)?)),
            None => (None, None),
        };
        let compression = match compression {
            "plain" => None,
            name => Some(Compression::ALL.iter().find(|(_, known, _)| *known == name).ok_or(())?.0),
        };
        let encoding = (encoding != UTF_8.name()).then(|| encoding.to_owned());
        Ok(Self { compression, encoding, skip: skip.parse().map_err(|_| ())?, rewritten, order })
    }
}

fn from_json<T: DeserializeOwned>(hex: &str) -> Result<T, ()> {
    serde_json::from_str(&from_hex(hex).ok_or(())?).map_err(|_| ())
}

/// A file's text as far as it is looked at before it is read.
pub(super) struct Head {
    pub(super) text: Vec<u8>,
    /// Whether there is more.
    pub(super) is_cut: bool,
}

/// How a file is packed, but for the lines before its header, and how it begins.
pub(super) async fn look(object: &PinnedObject, options: &CsvOptions, at: &str) -> Result<(Packing, Head), DataError> {
    let first = object.read(0..object.file().size.min(8)).await?;
    let mut packing = Packing { compression: Compression::of(&first), ..Packing::default() };
    let given = match &options.encoding {
        None => None,
        Some(label) => Some(Encoding::for_label(label.as_bytes()).ok_or_else(|| unknown(label, at))?),
    };
    let raw = head(text(object, &packing)).await?;
    if let Some(what) = strangers::known(&raw.text) {
        return Err(DataError::input(&object.file().location, format!("it is {what}")));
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
    let error = JobError::at(format!("{at}.csv.encoding"), format!("`{label}` is no encoding"));
    error.hint("labels are those of web pages, such as windows-1252, iso-8859-2, utf-16le, shift_jis or gbk")
}

/// Only what is certain: a mark at the beginning, or the zeros that Latin letters have in UTF-16.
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

/// The text of a file.
pub(crate) fn text(object: &PinnedObject, packing: &Packing) -> BoxStream<'static, Result<Bytes, DataError>> {
    match &packing.order {
        None => unpacked(object, packing),
        Some(order) => order::reordered(unpacked(object, &Packing { order: None, ..packing.clone() }), order, object.file()),
    }
}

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

/// Text on its way.
struct Reading {
    bytes: Pin<Box<dyn AsyncRead + Send>>,
    letters: Option<(&'static Encoding, encoding_rs::Decoder)>,
    /// Lines that are still to be passed over.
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
            Err(error) => DataError::input(&self.file.location, format!("cannot be unpacked: {error}")),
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
                format!("there are bytes that are no letters in {name}; say another `encoding`"),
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
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn packings_round_trip() {
        let all = [
            Packing::default(),
            Packing {
                compression: Some(Compression::Gzip),
                encoding: Some("windows-1252".into()),
                skip: 3,
                ..Packing::default()
            },
            Packing {
                order: Order::of(&["a".into(), "b".into()], &["b".into(), "a".into()], &CsvOptions::default()),
                ..Packing::default()
            },
            Packing { compression: Some(Compression::Bzip2), encoding: Some("UTF-16LE".into()), ..Packing::default() },
        ];
        for packing in all {
            let text = packing.to_string();
            assert!(object_store::path::Path::parse(&text).is_ok(), "{text}");
            assert_eq!(text.parse::<Packing>().unwrap(), packing);
        }
        for bad in ["", "gzip", "gzip+UTF-8", "tar+UTF-8+0", "gzip+UTF-8+x"] {
            assert!(bad.parse::<Packing>().is_err(), "{bad}");
        }
    }

    #[test]
    fn only_what_is_certain_is_found() {
        let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
        assert_eq!(found(&utf16("\u{feff}id")), UTF_16LE);
        assert_eq!(found(&utf16("id,x\r\n1,2")), UTF_16LE);
        assert_eq!(found(&"id".encode_utf16().flat_map(u16::to_be_bytes).collect::<Vec<u8>>()), UTF_16BE);
        assert_eq!([found(b"id,x"), found("Köln".as_bytes()), found(b"K\xf6ln"), found(b"")], [UTF_8; 4]);
    }
}
