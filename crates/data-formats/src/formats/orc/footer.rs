//! The footer of an ORC file: its types and stripes, validated before orc-rust sees them.

use std::collections::HashSet;
use std::sync::Arc;

use bytes::Bytes;
use orc_rust::proto::r#type::Kind;
use orc_rust::proto::{CalendarKind, CompressionKind, Footer, PostScript, StripeInformation, Type};
use orc_rust::reader::metadata::{FileMetadata, read_metadata};
use prost::Message;

use super::compression::{MAX_CHUNK_BYTES, check_footer_length, decompress_footer, frame};
use super::read_error;
use crate::formats::RangeReader;

/// The number of bytes that the first request fetches from the end of a file. Most footers are smaller.
const TAIL_BYTES: u64 = 64 << 10;
/// The deepest nesting of types.
const MAX_DEPTH: usize = 64;
/// The most rows in a file.
const MAX_ROWS: u64 = 1 << 40;
/// The columns in which Hive wraps the rows of a transactional table.
const ACID_COLUMNS: [&str; 6] = ["operation", "originalTransaction", "bucket", "rowId", "currentTransaction", "row"];

/// The validated footer of a file.
pub(super) struct OrcFooter {
    /// The type tree in pre-order. A type's position is its column id.
    pub(super) types: Arc<[Type]>,
    pub(super) stripes: Vec<StripeInformation>,
    pub(super) rows: u64,
    /// Whether the Java library wrote the file, as it does for Spark and Hive.
    pub(super) is_from_java: bool,
    /// Whether dates before 1582-10-15 are in the Julian calendar.
    pub(super) is_julian: bool,
    /// The compression and the types for orc-rust. Timestamps are declared as integers, which `temporal` converts.
    pub(super) metadata: FileMetadata,
}

impl OrcFooter {
    pub(super) fn read(file: &mut RangeReader) -> Result<Self, String> {
        let missing = || read_error("the footer is missing, so the file is truncated, still being written or in another format");
        let tail = file.read(file.size().saturating_sub(TAIL_BYTES), file.size().min(TAIL_BYTES))?;
        let (&length, tail) = tail.split_last().ok_or_else(missing)?;
        let start = tail.len().checked_sub(length.into()).ok_or_else(missing)?;
        let postscript = PostScript::decode(&tail[start..]).map_err(|_| missing())?;
        // Hive 0.11 wrote the magic bytes only at the start of the file.
        if postscript.footer_length.is_none() || (postscript.magic() != "ORC" && file.read(0, 3)? != b"ORC"[..]) {
            return Err(missing());
        }
        check_postscript(&postscript)?;
        let footer_length = check_footer_length(postscript.footer_length())?;
        let start = file.size().checked_sub(1 + u64::from(length) + footer_length).ok_or_else(missing)?;
        // orc-rust creates its description of the codec only from a whole file, so it gets one without columns.
        let no_columns = vec![Type { kind: Some(Kind::Struct.into()), ..Type::default() }];
        let compression = build_metadata(&postscript, no_columns)?.compression();
        let footer = Footer::decode(decompress_footer(file.read(start, footer_length)?, compression)?).map_err(read_error)?;
        if footer.encryption.as_ref().is_some_and(|encryption| !encryption.variants.is_empty()) {
            return Err("ORC files with encrypted columns are not supported; write a copy without encryption".to_owned());
        }
        check_types(&footer.types)?;
        check_stripes(&footer, start)?;
        let mut stored_types = footer.types.clone();
        stored_types.iter_mut().filter(|stored| is_timestamp(stored)).for_each(|stored| stored.set_kind(Kind::Long));
        set_default_precision(&mut stored_types, &footer);
        let is_from_java = footer.writer() == 0;
        Ok(Self {
            metadata: build_metadata(&postscript, stored_types)?,
            rows: footer.number_of_rows(),
            is_from_java,
            is_julian: match footer.calendar() {
                CalendarKind::UnknownCalendar => is_from_java,
                calendar => calendar == CalendarKind::JulianGregorian,
            },
            types: footer.types.into(),
            stripes: footer.stripes,
        })
    }
}

pub(super) fn is_timestamp(column: &Type) -> bool {
    matches!(column.kind(), Kind::Timestamp | Kind::TimestampInstant)
}

/// Gives the decimals of Hive 0.11, which have no precision, the type that Spark reads them as: decimal(38, 10). A column
/// whose statistics do not show that its values fit is left unreadable.
fn set_default_precision(types: &mut [Type], footer: &Footer) {
    let fits =
        |bound: &Option<String>| bound.as_ref().is_none_or(|bound| bound.parse().is_ok_and(|value: f64| value.abs() < 1e27));
    for (column, statistics) in types.iter_mut().zip(&footer.statistics) {
        let has_small_values =
            statistics.decimal_statistics.as_ref().is_some_and(|range| fits(&range.minimum) && fits(&range.maximum));
        if column.kind() == Kind::Decimal && column.precision() == 0 && (has_small_values || statistics.number_of_values() == 0) {
            column.precision = Some(38);
            column.scale = Some(10);
        }
    }
}

fn check_postscript(postscript: &PostScript) -> Result<(), String> {
    if let Some(codec) = postscript.compression.filter(|codec| CompressionKind::try_from(*codec).is_err()) {
        let name = if codec == 6 { "Brotli".to_owned() } else { format!("number {codec}") };
        return Err(format!("the ORC codec {name} is not supported; write the file with Zstandard, zlib, Snappy, LZ4 or LZO"));
    }
    if let Some(major) = postscript.version.first().filter(|major| **major > 0) {
        return Err(format!("version {major} of the ORC format is not supported; write the file in version 0.12"));
    }
    Ok(())
}

/// Checks that the types form a tree of limited depth, whose root is a struct with distinct names.
fn check_types(types: &[Type]) -> Result<(), String> {
    let root = types.first().filter(|root| root.kind() == Kind::Struct);
    let root = root.ok_or_else(|| read_error("the file is not a table, because its top-level type is not a struct"))?;
    if root.field_names == ACID_COLUMNS {
        return Err("the file is part of a Hive ACID table, which is not supported; copy the rows to a table that is not \
                    transactional"
            .to_owned());
    }
    let mut names = HashSet::new();
    if let Some(name) = root.field_names.iter().find(|name| !names.insert(*name)) {
        return Err(format!("duplicate column name `{name}`; write the file with distinct names"));
    }
    let mut depths = vec![0; types.len()];
    for (id, column) in types.iter().enumerate() {
        if let Some(kind) = column.kind.filter(|kind| Kind::try_from(*kind).is_err()) {
            return Err(format!("the ORC type number {kind} is not supported; write the file without that column"));
        }
        if depths[id] > MAX_DEPTH {
            return Err(format!("the types are nested more than {MAX_DEPTH} levels deep, which is the limit; flatten them"));
        }
        for child in column.subtypes.iter().map(|child| *child as usize) {
            if child <= id || depths.get(child) != Some(&0) {
                return Err(read_error("the types in the footer do not form a tree"));
            }
            depths[child] = depths[id] + 1;
        }
    }
    Ok(())
}

/// Checks that the stripes follow each other before `footer_start`, and that their rows add up.
fn check_stripes(footer: &Footer, footer_start: u64) -> Result<(), String> {
    let (mut end, mut rows) = (0, 0_u64);
    for stripe in &footer.stripes {
        let overlaps = stripe.offset() < end;
        let lengths = [stripe.index_length(), stripe.data_length(), stripe.footer_length()];
        end = lengths.into_iter().fold(stripe.offset(), u64::saturating_add);
        if overlaps || end > footer_start {
            return Err(read_error("the footer lists a stripe at an impossible position"));
        }
        rows = rows.saturating_add(stripe.number_of_rows());
    }
    if rows != footer.number_of_rows() || rows > MAX_ROWS {
        return Err(read_error(format!("the footer declares {} rows, and its stripes {rows}", footer.number_of_rows())));
    }
    Ok(())
}

/// Returns orc-rust's metadata for a file that has these types, the codec of `postscript`, and nothing else.
fn build_metadata(postscript: &PostScript, types: Vec<Type>) -> Result<FileMetadata, String> {
    let footer = Footer { types, ..Footer::default() };
    let mut file = frame(footer.encode_to_vec(), postscript.compression() != CompressionKind::None);
    let postscript = PostScript {
        footer_length: Some(file.len() as u64),
        metadata_length: Some(0),
        compression: postscript.compression,
        compression_block_size: postscript.compression_block_size.map(|size| size.min(MAX_CHUNK_BYTES)),
        ..PostScript::default()
    };
    file.extend(postscript.encode_to_vec());
    file.push(postscript.encoded_len() as u8);
    read_metadata(&mut Bytes::from(file)).map_err(read_error)
}
