//! Read transforms: the decompression, character decoding and column mapping that a file needs before it is parsed.
//!
//! A transform is described by a [`FileDecoding`]. It is part of a pinned file (an input file fixed to the version that
//! the job first saw), and is serialized with it. The `serde(rename)` attributes keep the stored keys compatible.
//! `sheaf-data-formats` applies the transforms.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fmt;
use std::str::FromStr;

use encoding_rs::UTF_8;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sheaf_table_spec::{CsvOptions, DateOrder, ExcelOptions};

/// The conversions that are applied to a file's bytes when it is read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FileDecoding {
    /// The compression format, if the file is compressed.
    pub compression: Option<TextCompression>,
    /// The character encoding, by its name in the WHATWG Encoding Standard. `None` means UTF-8.
    pub encoding: Option<String>,
    /// The number of lines to skip before the header.
    #[serde(rename = "skip")]
    pub skip_lines: u32,
    /// The deleted rows and renamed columns of a Parquet file. If this is set, the other fields are unused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "rewritten")]
    pub parquet_rewrite: Option<ParquetRewrite>,
    /// The alignment of the file's columns to the table's, if they differ.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "order")]
    pub column_alignment: Option<ColumnAlignment>,
    /// The part of an Excel workbook to read. If this is set, the fields above are unused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub excel: Option<Box<ExcelOptions>>,
    /// The dialect of a CSV file whose quotes are rewritten as those of RFC 4180.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quote_rewrite: Option<QuoteRewrite>,
    /// The order of day and month in the strings of a JSON file or a workbook.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dates: Option<DateOrder>,
}

/// The ways in which the quotes of a CSV file depart from RFC 4180.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct QuoteStyle {
    /// Whether quotes and backslashes in a quoted field are escaped with a backslash.
    pub backslash_escapes: bool,
    /// Whether spaces may surround a quoted field.
    pub padded: bool,
}

/// The quote style of one CSV file, and the characters that are needed to find its quoted fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct QuoteRewrite {
    /// The style in which the file is written.
    pub style: QuoteStyle,
    /// The field delimiter.
    pub delimiter: u8,
    /// The quote character.
    pub quote: u8,
    /// The character that starts a comment line.
    pub comment: Option<u8>,
}

impl FileDecoding {
    /// Returns whether the decoded content differs from the stored bytes, which rules out range reads.
    pub fn converts_bytes(&self) -> bool {
        self.excel.is_none()
    }
}

/// A compression format of text files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TextCompression {
    /// gzip, with one or several members.
    Gzip,
    /// Zstandard.
    Zstd,
    /// bzip2.
    Bzip2,
    /// xz.
    Xz,
    /// A ZIP archive with one data file.
    Zip,
}

impl TextCompression {
    /// Each format with its name and its magic bytes.
    const ALL: [(TextCompression, &'static str, &'static [u8]); 5] = [
        (TextCompression::Gzip, "gzip", b"\x1f\x8b"),
        (TextCompression::Zstd, "zstd", b"\x28\xb5\x2f\xfd"),
        (TextCompression::Bzip2, "bzip2", b"BZh"),
        (TextCompression::Xz, "xz", b"\xfd7zXZ\0"),
        (TextCompression::Zip, "zip", b"PK\x03\x04"),
    ];

    /// Detects the compression from a file's magic bytes.
    pub fn from_magic_bytes(header: &[u8]) -> Option<Self> {
        Self::ALL.iter().find(|(_, _, magic)| header.starts_with(magic)).map(|(compression, _, _)| *compression)
    }

    fn name(self) -> &'static str {
        Self::ALL.iter().find(|(compression, _, _)| *compression == self).map_or("", |(_, name, _)| name)
    }
}

/// Formats the decoding for the path of a pinned file, as in `gzip+windows-1252+0`. A Parquet rewrite is appended after
/// `+`, a column alignment after `+o`, Excel options after `+x`, a quote rewrite after `+q`, and a date order after
/// `+y`, each as hex-encoded JSON.
impl fmt::Display for FileDecoding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let compression = self.compression.map_or("plain", TextCompression::name);
        write!(f, "{compression}+{}+{}", self.encoding.as_deref().unwrap_or("UTF-8"), self.skip_lines)?;
        write_hex_json(f, "+", self.parquet_rewrite.as_ref())?;
        write_hex_json(f, "+o", self.column_alignment.as_ref())?;
        write_hex_json(f, "+x", self.excel.as_ref())?;
        write_hex_json(f, "+q", self.quote_rewrite.as_ref())?;
        write_hex_json(f, "+y", self.dates.as_ref())
    }
}

fn write_hex_json(f: &mut fmt::Formatter<'_>, prefix: &str, value: Option<&impl Serialize>) -> fmt::Result {
    let Some(value) = value else { return Ok(()) };
    f.write_str(prefix)?;
    serde_json::to_vec(value).map_err(|_| fmt::Error)?.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
}

impl FromStr for FileDecoding {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (compression, rest) = text.split_once('+').ok_or(())?;
        let (encoding, rest) = rest.split_once('+').ok_or(())?;
        let mut parts = rest.split('+');
        let skip_lines = parts.next().and_then(|lines| lines.parse().ok()).ok_or(())?;
        let compression = match compression {
            "plain" => None,
            name => Some(TextCompression::ALL.iter().find(|(_, format_name, _)| *format_name == name).ok_or(())?.0),
        };
        let encoding = (encoding != UTF_8.name()).then(|| encoding.to_owned());
        let mut decoding = Self { compression, encoding, skip_lines, ..Self::default() };
        for part in parts {
            match part.split_at_checked(1).ok_or(())? {
                ("o", hex) => decoding.column_alignment = Some(from_hex_json(hex)?),
                ("x", hex) => decoding.excel = Some(from_hex_json(hex)?),
                ("q", hex) => decoding.quote_rewrite = Some(from_hex_json(hex)?),
                ("y", hex) => decoding.dates = Some(from_hex_json(hex)?),
                _ => decoding.parquet_rewrite = Some(from_hex_json(part)?),
            }
        }
        Ok(decoding)
    }
}

fn from_hex_json<T: DeserializeOwned>(hex: &str) -> Result<T, ()> {
    serde_json::from_str(&from_hex(hex).ok_or(())?).map_err(|_| ())
}

/// The position of each of the table's columns in one CSV file, and the CSV dialect of that file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ColumnAlignment {
    /// The position in the file of each column of the table.
    #[serde(rename = "places")]
    pub positions: Vec<usize>,
    /// The delimiter and the quote character of the file.
    pub csv: CsvOptions,
    /// The columns that the file lacks. Their indexes follow those of the file's own columns.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "absent")]
    pub missing_columns: Vec<String>,
}

// `CsvOptions` contains no floats, so equality is total.
impl Eq for ColumnAlignment {}

impl ColumnAlignment {
    /// Returns the alignment of a file that has the same columns as the first file, in another order. Otherwise returns
    /// `None`.
    pub fn for_permutation(first_file_columns: &[String], file_columns: &[String], options: &CsvOptions) -> Option<Self> {
        Self::for_subset(first_file_columns, file_columns, options).filter(|alignment| alignment.missing_columns.is_empty())
    }

    /// Returns the alignment of a file that has a subset of the table's columns. Returns `None` if it needs none, has
    /// other columns, or uses a dialect that cannot be rewritten.
    pub fn for_subset(table_columns: &[String], file_columns: &[String], options: &CsvOptions) -> Option<Self> {
        let is_plain = options.escape.is_none() && options.comment.is_none() && options.header;
        let (in_table, in_file): (HashSet<&String>, HashSet<&String>) =
            (table_columns.iter().collect(), file_columns.iter().collect());
        if !is_plain || table_columns == file_columns || !in_file.is_subset(&in_table) {
            return None;
        }
        let missing_columns: Vec<String> = table_columns.iter().filter(|name| !in_file.contains(name)).cloned().collect();
        let index_of: HashMap<&String, usize> = file_columns.iter().chain(&missing_columns).zip(0..).collect();
        let positions = table_columns.iter().map(|name| index_of.get(name).copied()).collect::<Option<_>>()?;
        let csv = CsvOptions { delimiter: options.delimiter, quote: options.quote, ..CsvOptions::default() };
        Some(Self { positions, csv, missing_columns })
    }
}

/// The changes to apply to a Parquet file to get its rows in the table. The default applies only the type conversions
/// of the Parquet reader.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ParquetRewrite {
    /// URL of the table.
    pub table: String,
    /// Maps column names in the file to logical names, where they differ.
    #[serde(rename = "names")]
    pub column_mapping: BTreeMap<String, String>,
    /// The deletion vector descriptor from the Delta Lake transaction log, as JSON.
    #[serde(rename = "deleted")]
    pub deletion_vector: Option<String>,
    /// The descriptor of a deletion vector outside of which all rows count as deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selection_vector: Option<String>,
    /// Columns of the file that are left out, because the table has another column of the same name.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    #[serde(rename = "hidden")]
    pub excluded_columns: BTreeSet<String>,
    /// For each column of the file with renamed struct fields, the names of all its nested fields in depth-first order.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub nested_names: BTreeMap<String, Vec<String>>,
    /// Whether the table's files would be read as they are, if it had no nested columns.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_only_for_nested: bool,
    /// The Iceberg delete files that apply to the file.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub delete_files: Vec<DeleteFile>,
    /// The values of the table's columns that the file lacks, unless they are null.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub constants: BTreeMap<String, ColumnConstant>,
    /// The paths and the values of the fields of structs that are constant in the file. Only a conversion applies them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nested_constants: Vec<(Vec<String>, Option<ColumnConstant>)>,
    /// Whether the file's readers apply these changes. Otherwise it is converted to an Arrow stream that has them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_in_place: bool,
    /// For a file with deleted rows, the number of rows that it stores. Earlier read rules do not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stored_rows: Option<u64>,
}

impl ParquetRewrite {
    /// Returns whether any row may be deleted.
    pub fn has_deletes(&self) -> bool {
        self.deletion_vector.is_some() || self.selection_vector.is_some() || !self.delete_files.is_empty()
    }

    /// Returns whether a column or a nested field is renamed or left out.
    pub fn changes_names(&self) -> bool {
        !self.column_mapping.is_empty() || !self.excluded_columns.is_empty() || !self.nested_names.is_empty()
    }
}

impl From<ParquetRewrite> for FileDecoding {
    fn from(rewrite: ParquetRewrite) -> Self {
        Self { parquet_rewrite: Some(rewrite), ..Self::default() }
    }
}

/// A value that a column has in all rows of a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ColumnConstant {
    /// The name of the type.
    pub kind: String,
    /// The value as text. Bytes are in Base64.
    pub text: String,
}

/// An Iceberg delete file in the object store of its data file, at the version that the job first saw.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeleteFile {
    /// The path in the object store.
    pub key: String,
    /// The size in bytes.
    pub size: u64,
    /// The ETag.
    pub etag: Option<String>,
    /// The modification time, in nanoseconds since the Unix epoch.
    pub modified_ns: i64,
    /// The part that applies to the data file.
    pub content: DeleteContent,
}

/// The part of an Iceberg delete file that applies to one data file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum DeleteContent {
    /// Rows of a position delete file in Parquet.
    Positions {
        /// The value of `file_path` in those rows.
        data_file: String,
    },
    /// A deletion vector in a Puffin file.
    Vector {
        /// The start of the blob.
        offset: u64,
        /// The size of the blob.
        length: u64,
    },
}

/// Decodes a UTF-8 string from hexadecimal.
pub fn from_hex(hex: &str) -> Option<String> {
    if !hex.len().is_multiple_of(2) || !hex.is_ascii() {
        return None;
    }
    let byte = |offset: usize| u8::from_str_radix(&hex[offset..offset + 2], 16).ok();
    let bytes = (0..hex.len()).step_by(2).map(byte).collect::<Option<Vec<u8>>>()?;
    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn decodings_round_trip() {
        let decodings = [
            FileDecoding::default(),
            FileDecoding {
                compression: Some(TextCompression::Gzip),
                encoding: Some("windows-1252".into()),
                skip_lines: 3,
                ..FileDecoding::default()
            },
            FileDecoding {
                column_alignment: ColumnAlignment::for_permutation(
                    &["a".into(), "b".into()],
                    &["b".into(), "a".into()],
                    &CsvOptions::default(),
                ),
                ..FileDecoding::default()
            },
            FileDecoding {
                compression: Some(TextCompression::Bzip2),
                encoding: Some("UTF-16LE".into()),
                ..FileDecoding::default()
            },
        ];
        for decoding in decodings {
            let text = decoding.to_string();
            assert!(object_store::path::Path::parse(&text).is_ok(), "{text}");
            assert_eq!(text.parse::<FileDecoding>().unwrap(), decoding);
        }
        for invalid in ["", "gzip", "gzip+UTF-8", "tar+UTF-8+0", "gzip+UTF-8+x"] {
            assert!(invalid.parse::<FileDecoding>().is_err(), "{invalid}");
        }
    }
}
