//! CSV reader: dialect detection, type inference and parsing for delimited text.
//!
//! Options that the job does not set are detected from the start of each file ([`dialect`], [`decode`]). Column types
//! are inferred from all rows of all files, so they depend neither on file order nor on chunk boundaries
//! ([`type_inference`]). Parse errors name the file, the record and the column ([`value`]). An empty field is null,
//! whether quoted or not.

mod blocks;
mod decoder;
mod guess;
mod header;
mod layout;
mod order;
mod packing;
mod pass;
mod sniff;
mod strangers;
pub(crate) mod value;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, RecordBatch};
use arrow::datatypes::{DataType, Field, SchemaRef};
use arrow::error::ArrowError;
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use sheaf_job::{CsvOptions, JobError, Table};

use crate::batches::BATCH_ROWS;
use crate::error::DataError;
use crate::kept::{self, Kept};
use crate::pin::PinnedFile;
use crate::schema_tasks::TaskRunner;
use crate::stores::Stores;
use crate::types::{self, ColumnSpec};
use blocks::Common;
use decoder::{FieldDecoder, decoder};
pub(crate) use guess::Guess;
use header::{Names, names};
pub(crate) use packing::text;
use pass::CsvSummary;
pub(crate) use pass::{CsvPass, TypeCheckTask, WidthTask};
pub(crate) use sniff::{DetectedPacking, SniffTask, found_out};

/// The maximum number of columns of a table in a text format. No query may be wider.
pub(crate) const MAX_COLUMNS: usize = 20_000;

/// The hint for files that cannot be read as one table.
const APART: &str = "use globs to define one table for each kind of file, and combine them with UNION ALL in SQL";

/// The inferred schema and the statistics of a CSV table.
#[derive(Debug)]
pub(crate) struct Scan {
    /// The files, with their detected compression and encoding.
    pub(crate) files: Vec<PinnedFile>,
    /// The CSV options, including the detected ones.
    pub(crate) options: CsvOptions,
    pub(crate) columns: Vec<ColumnSpec>,
    /// The number of rows in each file.
    pub(crate) rows: Vec<u64>,
    /// The number of nulls in each column.
    pub(crate) nulls: Vec<u64>,
    /// Whether any name or value contains a line break, so that files cannot be split at line boundaries.
    pub(crate) multiline: bool,
    /// Warnings for the user.
    pub(crate) warnings: Vec<String>,
}

/// Information about a table's columns that is available before its files are read.
#[derive(Debug, Default)]
pub(crate) struct Wanted {
    /// The types that the job declares. All values must parse as these.
    pub(crate) declared: BTreeMap<String, DataType>,
    /// The types from a model's training. Each is used if all values can be parsed as that type.
    pub(crate) known: BTreeMap<String, DataType>,
    /// The column names that the job ignores, drops or excludes.
    pub(crate) removed: Vec<String>,
}

impl Wanted {
    /// Returns whether the job declares the type of a column.
    pub(crate) fn declared(&self, name: &str) -> bool {
        self.declared.contains_key(name)
    }

    /// Returns whether the job declares or removes the column, or the model was trained on a table that had it.
    pub(crate) fn mentions(&self, name: &str) -> bool {
        self.declared(name) || self.known.contains_key(name) || self.removed.iter().any(|removed| removed == name)
    }

    /// Returns the type of a column: the declared type, else the training type if all values fit it, else the inferred
    /// type.
    pub(crate) fn data_type(&self, name: &str, guess: &Guess, options: &CsvOptions) -> DataType {
        let options = &*options.of_column(name);
        let of = |types: &BTreeMap<String, DataType>| types.get(name).cloned();
        of(&self.declared).or_else(|| guess.remembered(&of(&self.known)?, options)).unwrap_or_else(|| guess.data_type(options))
    }
}

/// Infers the column names and types of a CSV table and counts its rows, in one pass over all files.
pub(crate) async fn scan(
    stores: &Stores,
    files: Vec<PinnedFile>,
    options: &CsvOptions,
    wanted: &Wanted,
    at: &str,
) -> Result<Scan, DataError> {
    let seen = Seen::of(stores, &files, options).await?;
    // The pass found quotes that are escaped with backslashes, so start again with that option.
    if seen.needs_escape {
        let options = CsvOptions { escape: Some('\\'), ..options.clone() };
        return Box::pin(scan(stores, files, &options, wanted, at)).await;
    }
    let present: HashSet<&String> = seen.names.iter().collect();
    for name in wanted.declared.keys() {
        if !present.contains(name) {
            let error = JobError::at(format!("{at}.schema.{name}"), format!("column `{name}` not found in the files"));
            return Err(error.hint(format!("columns: {}", seen.names.join(", "))).into());
        }
    }
    let is_said = options.decimal.is_some();
    let options = guess::settled(options, &seen.names, &seen.guesses);
    let columns = seen.names.iter().zip(&seen.guesses);
    let typed: Vec<DataType> = columns.clone().map(|(name, guess)| wanted.data_type(name, guess, &options)).collect();
    let odd = |((name, guess), to): ((&String, &Guess), &DataType)| {
        if *to == DataType::Utf8 && !wanted.declared(name) { guess.warning(name) } else { None }
    };
    let taken = if is_said { Vec::new() } else { guess::taken_for_thousands(&options, &seen.names, &seen.guesses) };
    let warnings = seen.warnings.iter().cloned().chain(columns.clone().zip(&typed).filter_map(odd)).chain(taken);
    let warnings = warnings.chain(order::lacking(&files)).collect();
    // Markers such as `NA` are null only in columns that are not strings.
    let missing =
        |((nulls, guess), to): ((&u64, &Guess), &DataType)| nulls + if *to == DataType::Utf8 { 0 } else { guess.missing };
    let nulls = seen.nulls.iter().zip(&seen.guesses).zip(&typed).map(missing).collect();
    let columns = seen.names.iter().zip(&typed).map(|(name, to)| ColumnSpec { name: name.clone(), kind: types::name(to) });
    let columns: Vec<ColumnSpec> = columns.collect();
    let is_unfit = |(name, guess): (&String, &Guess)| {
        wanted.declared.get(name).is_some_and(|to| guess.remembered(to, &options.of_column(name)).is_none())
    };
    if seen.names.iter().zip(&seen.guesses).any(is_unfit) {
        find_misfit(stores, &files, &options, &columns).await?;
    }
    Ok(Scan { files, options, columns, rows: seen.rows.clone(), nulls, multiline: seen.multiline, warnings })
}

/// Parses all files with the given types, and fails with the position of the first value that cannot be parsed.
async fn find_misfit(
    stores: &Stores,
    files: &[PinnedFile],
    options: &CsvOptions,
    columns: &[ColumnSpec],
) -> Result<(), DataError> {
    let key = kept::key(files, &(options, columns));
    if CHECKED.get(key.as_deref()).is_some() {
        return Ok(());
    }
    let columns = Arc::new(columns.to_vec());
    let tasks: Vec<TypeCheckTask> = files
        .iter()
        .map(|file| TypeCheckTask { file: file.clone(), options: options.clone(), columns: Arc::clone(&columns) })
        .collect();
    let mut checks = TaskRunner::for_contents(stores, files).await.run_all(tasks);
    while checks.try_next().await?.is_some() {}
    CHECKED.put(key, ());
    Ok(())
}

/// The merged summary of the values in all files.
#[derive(Default)]
struct Seen {
    names: Vec<String>,
    guesses: Vec<Guess>,
    rows: Vec<u64>,
    nulls: Vec<u64>,
    multiline: bool,
    /// The number of rows in which every field is empty.
    empty: u64,
    /// The first warning about a column whose value differs from that of its partition directory.
    beside: Option<String>,
    warnings: Vec<String>,
    /// Whether the pass stopped at a quote that is escaped with a backslash, which the options do not provide for.
    needs_escape: bool,
}

/// A cache of the summaries of the tables that this process opened most recently.
static SEEN: Kept<Seen> = Kept::new();

/// A cache of the tables whose values are known to match their declared types.
static CHECKED: Kept<()> = Kept::new();

impl Seen {
    /// Returns the cached summary, or reads all files.
    async fn of(stores: &Stores, files: &[PinnedFile], options: &CsvOptions) -> Result<Arc<Self>, DataError> {
        let key = kept::key(files, options);
        if let Some(seen) = SEEN.get(key.as_deref()) {
            return Ok(seen);
        }
        let runner = TaskRunner::for_contents(stores, files).await;
        let mut summaries = runner.read_files(CsvPass::new(&runner, files, options).await?, files);
        let mut seen = Self::default();
        while let Some(CsvSummary { header, records }) = summaries.try_next().await? {
            if seen.rows.is_empty() {
                seen.guesses = vec![Guess::default(); header.names.len()];
                seen.nulls = vec![0; header.names.len()];
                (seen.names, seen.warnings) = (header.names, header.warnings);
            } else if seen.names != header.names {
                let message = format!("the columns {} differ from those of {}", header.names.join(", "), files[0].location);
                return Err(DataError::input(&files[seen.rows.len()].location, format!("{message}; {APART}")));
            }
            seen.multiline |= header.multiline;
            if seen.beside.is_none() {
                seen.beside = header.folder_warning;
                seen.warnings.extend(seen.beside.clone());
            }
            match records? {
                Some(found) => seen.take(found),
                None => return Ok(SEEN.put(key, Self { needs_escape: true, ..Self::default() })),
            }
        }
        if options.lenient && seen.empty > 0 {
            let first = seen.names.first().map_or("", String::as_str);
            let rows = if seen.empty == 1 { "1 row has".to_owned() } else { format!("{} rows have", seen.empty) };
            let remedy = format!("filter such rows with `WHERE \"{first}\" IS NOT NULL`");
            seen.warnings.push(format!("{rows} only delimiters and no value in any column; {remedy}"));
        }
        Ok(SEEN.put(key, seen))
    }

    /// Adds the summary of the next file.
    fn take(&mut self, file: Common) {
        self.rows.push(file.rows);
        self.multiline |= file.multiline;
        self.empty += file.empty;
        self.guesses.iter_mut().zip(file.guesses).for_each(|(guess, next)| guess.merge(next));
        self.nulls.iter_mut().zip(file.nulls).for_each(|(nulls, next)| *nulls += next);
    }
}

/// The UTF-8 byte order mark, which Windows programs write at the start of a file.
const BOM: &[u8] = b"\xef\xbb\xbf";

/// The maximum number of fields in a batch. The decoder zeroes 16 bytes for each one before it reads any input.
const BATCH_FIELDS: usize = 1 << 20;

/// Returns how many records of a file with this many columns are decoded at once.
pub fn batch_rows(columns: usize) -> usize {
    (BATCH_FIELDS / columns.max(1)).clamp(1, BATCH_ROWS)
}

/// Reads one CSV file as batches of string columns.
pub(crate) struct Text {
    file: PinnedFile,
    names: Vec<String>,
    warnings: Vec<String>,
    options: CsvOptions,
    decoder: FieldDecoder,
    bytes: BoxStream<'static, Result<Bytes, DataError>>,
    pending: Bytes,
    record: u64,
    ended: bool,
    /// Whether a name or value with a line break has been read.
    multiline: bool,
    /// Whether a quoted field with a backslash-escaped quote has been seen, although the options have no escape
    /// character.
    escapes: bool,
}

impl Text {
    /// Opens a file and reads the names of its columns.
    pub(crate) async fn open(stores: &Stores, file: &PinnedFile, options: &CsvOptions) -> Result<Self, DataError> {
        let object = file.open(stores)?;
        let mut bytes = text(&object, &file.packing.clone().unwrap_or_default());
        // The first chunk contains a header of any reasonable length.
        let first = bytes.next().await.transpose()?.unwrap_or_default();
        let start = if first.starts_with(BOM) { BOM.len() } else { 0 };
        let pending = first.slice(start..);
        let head = &pending[..pending.len().min(packing::HEAD)];
        let Names { names, warnings, multiline } = names(head, options).map_err(|m| DataError::input(&file.location, m))?;
        let (file, options, decoder) = (file.clone(), options.clone(), decoder(&names, options, options.header));
        let mut text =
            Self { file, names, warnings, options, decoder, bytes, pending, record: 0, ended: false, multiline, escapes: false };
        text.look_for_escapes();
        Ok(text)
    }

    /// Returns the next batch, or `None` at the end of the file.
    pub(crate) async fn next(&mut self) -> Result<Option<RecordBatch>, DataError> {
        loop {
            if self.pending.is_empty()
                && let Some(piece) = self.bytes.next().await.transpose()?
            {
                self.pending = piece;
                self.look_for_escapes();
            }
            // An empty buffer signals the end of the file to the decoder.
            self.ended = self.pending.is_empty();
            let used = self.decoder.decode(&self.pending).map_err(|e| self.error(&e))?;
            self.pending = self.pending.slice(used..);
            if self.decoder.capacity() == 0 || self.ended {
                let batch = self.decoder.flush().map_err(|e| self.error(&e))?;
                match batch {
                    Some(batch) => {
                        self.record += batch.num_rows() as u64;
                        self.multiline |= batch.columns().iter().any(|c| c.as_string::<i32>().values().contains(&b'\n'));
                        return Ok(Some(batch));
                    }
                    None if self.ended => return Ok(None),
                    None => {}
                }
            }
        }
    }

    /// Detects quotes that are escaped as Spark writes them: `"He said \"hi\""`.
    ///
    /// The sign is a `\"` inside a quoted field that is followed by neither a delimiter, a line break nor another
    /// quote, which is invalid in RFC 4180.
    fn look_for_escapes(&mut self) {
        if !self.options.lenient || self.options.escape.is_some() || self.escapes {
            return;
        }
        let (text, delimiter) = (&self.pending, self.options.delimiter.map_or(b',', |delimiter| delimiter as u8));
        self.escapes = memchr::memmem::find_iter(text, b"\\\"").any(|at| {
            let begins = memchr::memrchr(b'"', &text[..at]).is_some_and(|quote| match quote.checked_sub(1) {
                Some(before) => text[before] == delimiter || matches!(text[before], b'\n' | b'\r'),
                None => true,
            });
            begins && text.get(at + 2).is_some_and(|next| *next != delimiter && !matches!(next, b'\n' | b'\r' | b'"'))
        });
    }

    fn error(&self, error: &ArrowError) -> DataError {
        DataError::input(&self.file.location, unreadable(error))
    }
}

/// Returns the message for text that cannot be split into fields.
fn unreadable(error: &ArrowError) -> String {
    let message = error.to_string();
    let plain = message.strip_prefix("Csv error: ").or_else(|| message.strip_prefix("Parser error: ")).unwrap_or(&message);
    let remedy = if plain.contains("UTF-8") {
        "; the file is not UTF-8: set its encoding, for example `encoding: windows-1252` under `csv` in the job file, or --encoding windows-1252"
    } else {
        ""
    };
    format!("not readable as delimited text: {plain}{remedy}")
}

/// Adds a hint to an input error if the records at the start of the file have different numbers of fields.
pub(crate) async fn advised(stores: &Stores, files: &[PinnedFile], options: &CsvOptions, error: DataError) -> DataError {
    let DataError::Input { what, message } = error else { return error };
    let of = |file: &&PinnedFile| file.location == what;
    let found = async {
        let file = files.iter().find(of)?;
        let (_, head) = packing::look(&file.open(stores).ok()?, options, "").await.ok()?;
        let skip = file.packing.as_ref().map_or(0, |packing| packing.skip);
        let (line, is_blank) = layout::first_uneven(&head.text, skip, options)?;
        if is_blank {
            return Some(format!("line {line} contains only whitespace; remove it"));
        }
        layout::advice(&head, options, options.delimiter.map_or(b',', |delimiter| delimiter as u8))
    };
    match found.await {
        Some(advice) => DataError::Input { what, message: format!("{message}; {advice}") },
        None => DataError::Input { what, message },
    }
}

/// Parses strings as the values of a column of type `to`.
///
/// # Errors
/// A value cannot be parsed. The error has its row index, if that is known, and a message.
pub fn values(texts: &ArrayRef, column: &str, to: &DataType, options: &CsvOptions) -> Result<ArrayRef, (Option<usize>, String)> {
    match value::read(texts, to, &options.of_column(column)) {
        Ok(Ok(typed)) => Ok(typed),
        Ok(Err(misfit)) => {
            let message = format!("column `{column}`: cannot parse `{}` as {}", misfit.value, types::name(to));
            Err((Some(misfit.row), message))
        }
        Err(error) => Err((None, format!("column `{column}`: {error}"))),
    }
}

/// Reads one CSV file as batches of typed columns.
pub struct Typed {
    text: Text,
    schema: SchemaRef,
}

impl Typed {
    /// Opens a file whose columns have the types of `schema`.
    pub async fn open(stores: &Stores, file: &PinnedFile, options: &CsvOptions, schema: SchemaRef) -> Result<Self, DataError> {
        Ok(Self { text: Text::open(stores, file, options).await?, schema })
    }

    /// Returns the columns of the next batch, or `None` at the end of the file.
    pub async fn next(&mut self) -> Result<Option<Vec<ArrayRef>>, DataError> {
        let first = self.text.record;
        let Some(batch) = self.text.next().await? else { return Ok(None) };
        let read = |(column, field): (&ArrayRef, &Arc<Field>)| {
            values(column, field.name(), field.data_type(), &self.text.options).map_err(|(row, message)| {
                let record = row.map_or_else(String::new, |row| format!("record {}, ", first + row as u64 + 1));
                DataError::input(&self.text.file.location, format!("{record}{message}"))
            })
        };
        batch.columns().iter().zip(self.schema.fields()).map(read).collect::<Result<Vec<_>, _>>().map(Some)
    }
}

/// Returns the column types that the job declares and those that a model's record stores for the table.
pub(crate) fn wanted(table: &Table, at: &str) -> Result<Wanted, JobError> {
    let mut declared = BTreeMap::new();
    for (name, kind) in &table.schema {
        let unknown = || JobError::at(format!("{at}.schema.{name}"), format!("unknown type `{kind}`"));
        let data_type = types::parse(kind).ok_or_else(|| unknown().hint(format!("types: {}", types::DECLARABLE)))?;
        declared.insert(name.clone(), data_type);
    }
    let known = table.types.iter().filter_map(|(name, kind)| Some((name.clone(), types::parse(kind)?))).collect();
    Ok(Wanted { declared, known, removed: table.removed.clone() })
}
