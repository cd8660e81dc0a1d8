//! Read transforms: the decompression, character decoding and column mapping that a file needs before it is parsed.
//!
//! A transform is part of a pinned file, so it is serialized with it. `sheaf-formats` applies the transforms.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fmt;
use std::str::FromStr;

use encoding_rs::UTF_8;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sheaf_job::CsvOptions;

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
    pub fn of(first: &[u8]) -> Option<Self> {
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

/// Where the columns of the table stand in a file, and how its fields stand.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Order {
    /// The position in the file of each column of the table.
    pub places: Vec<usize>,
    /// The delimiter and the quote character of the file.
    pub csv: CsvOptions,
    /// Columns that the file does not have; their places are those behind its own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub absent: Vec<String>,
}

// Options hold no floats.
impl Eq for Order {}

impl Order {
    /// Of a file with other names than the first one; `None` where they are no others, or not the same.
    pub fn of(first: &[String], own: &[String], options: &CsvOptions) -> Option<Self> {
        Self::within(first, own, options).filter(|order| order.absent.is_empty())
    }

    /// Of a file with some of the table's columns; `None` where it has them all in their order, or others.
    pub fn within(all: &[String], own: &[String], options: &CsvOptions) -> Option<Self> {
        let is_plain = options.escape.is_none() && options.comment.is_none() && options.header;
        let (in_table, in_file): (HashSet<&String>, HashSet<&String>) = (all.iter().collect(), own.iter().collect());
        if !is_plain || all == own || !in_file.is_subset(&in_table) {
            return None;
        }
        let absent: Vec<String> = all.iter().filter(|name| !in_file.contains(name)).cloned().collect();
        let place_of: HashMap<&String, usize> = own.iter().chain(&absent).zip(0..).collect();
        let places = all.iter().map(|name| place_of.get(name).copied()).collect::<Option<_>>()?;
        let csv = CsvOptions { delimiter: options.delimiter, quote: options.quote, ..CsvOptions::default() };
        Some(Self { places, csv, absent })
    }
}

/// How a file differs from its rows in the table. By default only its types do, which the reader of Parquet files decides.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rewritten {
    /// URL of the table.
    pub table: String,
    /// Names of columns by those in the file, where they differ.
    pub names: BTreeMap<String, String>,
    /// The deletion vector as the log describes it.
    pub deleted: Option<String>,
    /// Columns of the file that are left out, because the table has another column of the same name.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub hidden: BTreeSet<String>,
}

/// A text that was written as two digits a byte.
pub fn from_hex(hex: &str) -> Option<String> {
    if !hex.len().is_multiple_of(2) || !hex.is_ascii() {
        return None;
    }
    let byte = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).ok();
    let bytes = (0..hex.len()).step_by(2).map(byte).collect::<Option<Vec<u8>>>()?;
    String::from_utf8(bytes).ok()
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
}
