//! Spark's file listing: Hadoop's glob patterns, partition discovery, and lists of files that were bound earlier.
//!
//! Extensions play no part. A subdirectory is read only if it leads to partition directories, and the files beside those
//! are then ignored.

use std::collections::{BTreeSet, HashSet};

use arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::ScalarValue;
use encoding_rs::{Encoding, UTF_8, WINDOWS_1252};
use glob::Pattern;
use sha2::{Digest, Sha256};
use sheaf_data_storage::pin::PinnedFile;
use sheaf_data_storage::read_transform::{FileDecoding, TextCompression};
use sheaf_errors::JobError;
use sheaf_table_spec::spark_source::{FileLookup, SparkSource};

use super::OpenTable;
use crate::hive_paths::{parse_partition_segments, parse_value};
use crate::text::{ASCII, LATIN_1};
use crate::types::{self, ColumnSpec};

/// The most patterns to which the braces of one pattern may expand.
const MAX_ALTERNATIVES: usize = 10_000;

/// Returns the segments of each alternative of a pattern such as `2026-{01,02}/*.csv`.
fn compile_pattern(pattern: &str) -> Result<Vec<Vec<Pattern>>, JobError> {
    let invalid = |reason: &str| JobError::at("", format!("invalid glob pattern `{pattern}`: {reason}"));
    let mut pending = vec![pattern.replace("[^", "[!")];
    let mut compiled = Vec::new();
    while let Some(text) = pending.pop() {
        if let Some((before, rest)) = text.rsplit_once('{') {
            let (choices, after) = rest.split_once('}').ok_or_else(|| invalid("a brace is not closed"))?;
            pending.extend(choices.split(',').map(|choice| format!("{before}{choice}{after}")));
        } else if text.contains("**") {
            // In Hadoop, two stars mean the same as one.
            pending.push(text.replace("**", "*"));
        } else {
            let segments = text.split('/').filter(|segment| !segment.is_empty()).map(Pattern::new);
            compiled.push(segments.collect::<Result<Vec<_>, _>>().map_err(|error| invalid(error.msg))?);
        }
        if compiled.len() > MAX_ALTERNATIVES {
            return Err(invalid(&format!("it has more than {MAX_ALTERNATIVES} alternatives")));
        }
    }
    Ok(compiled)
}

fn is_hidden(name: &str) -> bool {
    name.starts_with('.') || (name.starts_with('_') && !name.contains('=')) || name.ends_with("._COPYING_")
}

/// Returns the number of leading segments that one of the patterns matches.
fn match_prefix(patterns: &[Vec<Pattern>], segments: &[&str]) -> Option<usize> {
    let matches = |pattern: &&Vec<Pattern>| {
        pattern.len() <= segments.len() && pattern.iter().zip(segments).all(|(part, name)| part.matches(name))
    };
    patterns.iter().filter(matches).map(Vec::len).max()
}

/// Returns the indexes of the relative paths that belong to a table, and the names of its partition columns.
pub fn select_paths<'p>(paths: &[&'p str], source: &SparkSource) -> Result<(Vec<usize>, Vec<&'p str>), JobError> {
    let mut patterns = if source.patterns.is_empty() { vec![Vec::new()] } else { Vec::new() };
    for pattern in &source.patterns {
        patterns.extend(compile_pattern(pattern)?);
    }
    let name_filter = compile_pattern(source.name_filter.as_deref().unwrap_or("*"))?;

    let mut plain = Vec::new();
    let mut partitioned = Vec::new();
    let mut bases = BTreeSet::new();
    let mut layouts: BTreeSet<Vec<&str>> = BTreeSet::new();
    for (index, path) in paths.iter().copied().enumerate() {
        let segments: Vec<&str> = path.split('/').collect();
        let (directories, name) = segments.split_at(segments.len() - 1);
        let Some(matched) = match_prefix(&patterns, &segments) else { continue };
        let is_skipped = segments.iter().copied().any(is_hidden) || match_prefix(&name_filter, name).is_none();
        let start = match source.lookup {
            _ if is_skipped && source.lookup != FileLookup::Everything => continue,
            FileLookup::Partitions => matched.min(directories.len()),
            FileLookup::BasePath => 0,
            FileLookup::Recursive | FileLookup::Everything => {
                plain.push(index);
                continue;
            }
        };

        // The partition columns are those of the last run of directories with an equals sign.
        let end = directories[start..].iter().rposition(|name| name.contains('=')).map_or(directories.len(), |at| start + at + 1);
        let run = directories[start..end].iter().rev().copied().map_while(|name| name.split_once('='));
        let mut names: Vec<&str> = run.map(|(name, _)| name).collect();
        names.reverse();
        bases.insert(directories[..end - names.len()].join("/"));
        if !names.is_empty() {
            layouts.insert(names);
            partitioned.push(index);
        } else if directories.len() <= matched {
            plain.push(index);
        }
    }

    let Some(names) = layouts.pop_first() else { return Ok((plain, Vec::new())) };
    let problem = match (layouts.first(), bases.first(), bases.last()) {
        (_, Some(first), Some(last)) if first != last => {
            format!("[CONFLICTING_DIRECTORY_STRUCTURES] ./{first} and ./{last} are not parts of one partitioned table")
        }
        (Some(other), ..) => format!(
            "[CONFLICTING_PARTITION_COLUMN_NAMES] some files are partitioned by [{}], and others by [{}]",
            names.join(", "),
            other.join(", ")
        ),
        _ => return Ok((partitioned, names)),
    };
    Err(JobError::at("", problem).hint("read the directories separately, or set the option basePath or recursiveFileLookup"))
}

/// Returns the first type that holds all values of a partition column. A timestamp is local time.
pub fn infer_partition_type(paths: &[&str], name: &str) -> DataType {
    let segments = paths.iter().copied().flat_map(parse_partition_segments);
    let values: BTreeSet<String> = segments.filter(|(other, _)| *other == name).filter_map(|(_, value)| value).collect();
    let is_integer = |text: &str| text.parse::<i128>().is_ok();
    let digits = values.iter().map(|text| text.trim_start_matches(['+', '-', '0']).len()).max().unwrap_or(0);
    let fits = |text: &str, candidate: &DataType| {
        // Arrow's casts accept more spellings than Spark.
        let has_form = match candidate {
            DataType::Float64 if is_integer(text) => text.parse::<i32>().is_ok(),
            DataType::Float64 => text == "NaN" || text.parse::<f64>().is_ok_and(f64::is_finite),
            DataType::Date32 => text.len() == 10,
            DataType::Timestamp(..) => text.len() == 10 || (matches!(text.len(), 19 | 21) && text.as_bytes()[10] == b' '),
            _ => is_integer(text),
        };
        has_form && parse_value(Some(text), candidate).data_type() == *candidate
    };
    let candidates = [
        DataType::Int32,
        DataType::Int64,
        DataType::Decimal128(digits.clamp(19, 38) as u8, 0),
        DataType::Float64,
        DataType::Date32,
        DataType::Timestamp(TimeUnit::Microsecond, None),
    ];
    let found = candidates.into_iter().find(|candidate| !values.is_empty() && values.iter().all(|text| fits(text, candidate)));
    found.unwrap_or(DataType::Utf8)
}

fn find_modified_ns(file: &PinnedFile, source: &SparkSource) -> i64 {
    source.original_times.get(&file.path).copied().unwrap_or(file.modified_ns)
}

/// Returns a hash of a file's path and pin. Every upload of a file has the same one.
fn hash_version(file: &PinnedFile, source: &SparkSource) -> i64 {
    let etag = file.etag.as_deref().filter(|_| source.original_times.is_empty()).unwrap_or_default();
    let digest = Sha256::digest(format!("{} {} {etag} {}", file.size, find_modified_ns(file, source), file.path));
    digest.iter().take(7).fold(0, |hash, byte| (hash << 8) | i64::from(*byte))
}

/// Removes the files of other times, and those added after the list was bound. Fails if one of the others has changed or is gone.
pub fn keep_bound_files(files: &mut Vec<PinnedFile>, source: &SparkSource, location: &str) -> Result<(), JobError> {
    if let Some([after, before]) = source.modified_between {
        files.retain(|file| (after.saturating_add(1)..before).contains(&find_modified_ns(file, source)));
    }
    let Some(bound) = &source.files else { return Ok(()) };
    let versions: Option<HashSet<i64>> = bound.versions.as_ref().map(|versions| versions.iter().copied().collect());
    files.retain(|file| match &versions {
        Some(versions) => versions.contains(&hash_version(file, source)),
        None => find_modified_ns(file, source) <= bound.modified_ns,
    });
    if files.iter().fold(0, |checksum, file| checksum ^ hash_version(file, source)) == bound.checksum {
        return Ok(());
    }
    let message = format!("[FAILED_READ_FILE.FILE_NOT_EXIST] the files at {location} have changed since they were listed");
    Err(JobError::at("", message).hint("create the DataFrame again, or run REFRESH TABLE on its view"))
}

/// Appends the columns from which a client binds the list of files.
pub fn add_version_columns(table: &mut OpenTable, source: &SparkSource) {
    for name in ["_version", "_modified_ns"] {
        let column = ColumnSpec::new(name.to_owned(), types::name(&DataType::Int64));
        table.add_file_column(column, |file| {
            ScalarValue::from(if name == "_version" { hash_version(file, source) } else { find_modified_ns(file, source) })
        });
    }
}

/// Returns the decoding of a text file, whose extension names its compression.
pub fn choose_decoding(file: &PinnedFile, encoding: &str) -> Result<Option<FileDecoding>, JobError> {
    let compression = match file.path.rsplit_once('.').map(|(_, extension)| extension) {
        Some("gz" | "gzip") => Some(TextCompression::Gzip),
        Some("zst" | "zstd") => Some(TextCompression::Zstd),
        Some("bz2") => Some(TextCompression::Bzip2),
        Some("xz") => Some(TextCompression::Xz),
        Some(codec @ ("snappy" | "lz4" | "deflate")) => {
            let error = JobError::at("", format!("the compression {codec} of {} is not supported", file.location));
            return Err(error.hint("use gzip, bzip2 or zstd"));
        }
        _ => None,
    };
    let Some(found) = Encoding::for_label(encoding.as_bytes()) else {
        return Err(JobError::at("", format!("the encoding {encoding} is not supported")).hint("convert the files to UTF-8"));
    };
    // The web's labels make ASCII and Latin-1 aliases of Windows-1252, which Java does not.
    let name = match found == WINDOWS_1252 && !encoding.contains("1252") {
        true if encoding.to_lowercase().ends_with("ascii") => ASCII,
        true => LATIN_1,
        false => found.name(),
    };
    let encoding = (found != UTF_8).then(|| name.to_owned());
    Ok(Some(FileDecoding { compression, encoding, ..FileDecoding::default() })
        .filter(|decoding| *decoding != FileDecoding::default()))
}
