//! CSV reader: dialect detection, type inference and parsing for delimited text.
//!
//! Options that the job does not set are detected from the start of each file ([`dialect`], [`decode`]). Column types
//! are inferred from all rows of all files, so they depend neither on file order nor on chunk boundaries
//! ([`type_inference`]). Parse errors name the file, the record and the column ([`value`]). An empty field is null,
//! whether quoted or not.

mod batch_decoder;
mod blocks;
mod byte_masks;
mod column_alignment;
mod decode;
mod decoder_pool;
mod dialect;
pub mod encoding;
mod field_decoder;
mod field_index;
mod float_parser;
mod header;
mod inference_tasks;
mod magic_bytes;
mod merged_rows;
mod nested_json;
mod parsed_columns;
mod quote_rewriter;
mod quote_scanner;
mod quote_style;
mod sniff;
#[cfg(test)]
mod tests;
pub mod text_output;
mod timestamp_parser;
mod type_inference;
pub(crate) mod value;
pub(crate) mod zip_archive;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, RecordBatch};
use arrow::datatypes::{DataType, Field, SchemaRef};
use arrow::error::ArrowError;
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::{PinnedFile, PinnedObject};
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::JobError;
use sheaf_table_spec::read_rules::ReadRules;
use sheaf_table_spec::{CsvOptions, TableFormat, TableSpec};

use crate::columns::batches::BATCH_ROWS;
use crate::inference::inference_cache::{self, InferenceCache};
use crate::inference::schema_tasks::TaskRunner;
use crate::inference::schema_workers::InferenceContext;
use crate::source::LoadUnit;
use crate::types::{self, ColumnSpec};
pub use batch_decoder::CsvBatchDecoder;
use blocks::CsvRecordSummary;
pub use decode::decoded_text;
pub(crate) use decode::{ASCII, LATIN_1};
pub use decoder_pool::DecoderPool;
use field_decoder::{FieldDecoder, field_decoder};
use header::{ParsedHeader, read_header};
pub(crate) use header::{describe_renames, make_unique, missing_header_warning};
use inference_tasks::CsvSummary;
pub(crate) use inference_tasks::{ColumnCountTask, CsvSchemaPass, TypeCheckTask};
pub use parsed_columns::{estimate_parsed_bytes, read_unit};
pub use quote_scanner::check_quotes;
use quote_style::FileQuoting;
pub(crate) use sniff::{DetectedDecoding, SniffTask, detect_csv_options};
pub(crate) use type_inference::{FileReadings, TypeInference, infer_date_order, is_long_integer};

/// The maximum number of columns of a table in a text format. No query may be wider.
pub(crate) const MAX_COLUMNS: usize = 20_000;

/// The hint for files that cannot be read as one table.
const SEPARATE_TABLES_HINT: &str = "use globs to define one table for each kind of file, and combine them with UNION ALL in SQL";

/// The inferred schema and the statistics of a CSV table.
#[derive(Debug)]
pub(crate) struct InferredCsvTable {
    /// The files, with their detected compression and encoding.
    pub(crate) files: Vec<PinnedFile>,
    /// The CSV options, including the detected ones.
    pub(crate) options: CsvOptions,
    pub(crate) columns: Vec<ColumnSpec>,
    /// The runs of records that can be read on their own.
    pub(crate) units: Vec<LoadUnit>,
    /// The number of nulls in each column.
    pub(crate) nulls: Vec<u64>,
    /// Whether any name or value contains a line break, so that files cannot be split at line boundaries.
    pub(crate) multiline: bool,
    /// Whether more files could change what a value such as `1.250` means.
    pub(crate) is_ambiguous: bool,
    /// Warnings for the user.
    pub(crate) warnings: Vec<String>,
}

/// Information about a table's columns that is available before its files are read.
#[derive(Debug, Default)]
pub(crate) struct SchemaHints {
    /// The types that the job declares. All values must parse as these.
    pub(crate) declared: BTreeMap<String, DataType>,
    /// The types from a model's training. Each is used if all values can be parsed as that type.
    pub(crate) training_types: BTreeMap<String, DataType>,
    /// The column names that the job ignores, drops or excludes.
    pub(crate) removed_columns: Vec<String>,
    /// Whether the table's format has the `csv` options, so that a warning may suggest them.
    has_csv_options: bool,
    rules: ReadRules,
    /// The options that the job declares.
    declared_csv: CsvOptions,
    /// The options with which a model's training files were read.
    training_csv: CsvOptions,
}

impl SchemaHints {
    /// Returns whether the files are read for a model that has been trained.
    fn is_scoring(&self) -> bool {
        !self.training_types.is_empty()
    }

    fn training_type_is_float(&self, name: &str) -> bool {
        self.training_types.get(name).is_some_and(DataType::is_floating)
    }

    /// Returns the number format and the date order that the job declares, or else those of training.
    pub(crate) fn expected_locale(&self) -> CsvOptions {
        type_inference::inherit_locale(&self.declared_csv, &self.training_csv)
    }

    /// Returns whether the delimiter is a comma, but was another one in training.
    fn has_new_comma_delimiter(&self, options: &CsvOptions) -> bool {
        options.delimiter == Some(',') && self.training_csv.delimiter.is_some_and(|delimiter| delimiter != ',')
    }

    /// Returns whether the job declares the type of a column.
    pub(crate) fn is_declared(&self, name: &str) -> bool {
        self.declared.contains_key(name)
    }

    /// Returns whether the job declares or removes the column, or the model was trained on a table that had it.
    pub(crate) fn mentions(&self, name: &str) -> bool {
        self.is_declared(name)
            || self.training_types.contains_key(name)
            || self.removed_columns.iter().any(|removed| removed == name)
    }

    /// Returns the type of a column if it is declared as a list, map or struct, or was one in training.
    pub(crate) fn composite_type(&self, name: &str) -> Option<&DataType> {
        self.declared.get(name).or_else(|| self.training_types.get(name)).filter(|data_type| types::is_composite(data_type))
    }

    /// Returns the names of the columns that have a [composite type](Self::composite_type).
    pub(crate) fn composite_columns(&self) -> Vec<String> {
        let names = self.declared.keys().chain(self.training_types.keys());
        names.filter(|name| self.composite_type(name).is_some()).cloned().collect()
    }

    /// Returns the type of a column: the declared type, else the training type if all values fit it, else the inferred
    /// type.
    pub(crate) fn data_type(&self, name: &str, inference: &TypeInference, options: &CsvOptions) -> DataType {
        let options = &*options.for_column(name);
        let lookup_type = |types: &BTreeMap<String, DataType>| types.get(name).cloned();
        lookup_type(&self.declared)
            .or_else(|| inference.compatible_type(&lookup_type(&self.training_types)?, options))
            .unwrap_or_else(|| inference.data_type(options))
    }
}

/// Infers the column names and types of a CSV table and counts its rows, in one pass over all files.
pub(crate) async fn infer_csv_table(
    context: InferenceContext<'_>,
    mut files: Vec<PinnedFile>,
    options: &CsvOptions,
    hints: &SchemaHints,
    job_path: &str,
) -> Result<InferredCsvTable, DataError> {
    let mut options = options.clone();
    let mut warnings = Vec::new();
    let mut summary = CsvTableSummary::read_cached(context, &files, &options).await?;
    // Start again if the pass found quotes of another style. No file changes its style twice.
    while quote_style::apply_styles(&mut files, &summary.quotings, &mut options, hints, &mut warnings) {
        summary = CsvTableSummary::read_cached(context, &files, &options).await?;
    }
    if let Some((location, message)) = &summary.header_mismatch {
        return Err(DataError::input(location, message.clone()));
    }
    let column_names: HashSet<&String> = summary.names.iter().collect();
    for name in hints.declared.keys() {
        if !column_names.contains(name) {
            let error = JobError::at(format!("{job_path}.schema.{name}"), format!("column `{name}` not found in the files"));
            return Err(error.hint(format!("columns: {}", summary.names.join(", "))).into());
        }
    }
    let options = type_inference::presume_training_locale(&options, hints, &summary.names, &summary.inferences);
    let detects_decimal = options.decimal.is_none();
    let is_ambiguous = options.decimal != Some('.') && summary.inferences.iter().any(TypeInference::has_ambiguous_points);
    let options = type_inference::infer_locale(&options, &summary.names, &summary.inferences);
    let columns = summary.names.iter().zip(&summary.inferences);
    let data_types: Vec<DataType> = columns.clone().map(|(name, inference)| hints.data_type(name, inference, &options)).collect();

    warnings.extend(summary.warnings.iter().cloned());
    let guesses_points = detects_decimal && !summary.inferences.iter().any(TypeInference::proves_thousands_points);
    for ((name, inference), data_type) in columns.zip(&data_types) {
        let point_warning =
            || inference.thousands_point_warning(name, &options).filter(|_| guesses_points && data_type.is_numeric());
        warnings.extend(summary.readings.warning((name, inference), data_type, &options, hints).or_else(point_warning));
    }
    warnings.extend(column_alignment::missing_column_warnings(&files));

    // Markers such as `NA` are null only in columns that are not strings.
    let null_count = |((nulls, inference), data_type): ((&u64, &TypeInference), &DataType)| {
        nulls + if *data_type == DataType::Utf8 { 0 } else { inference.missing_count }
    };
    let nulls = summary.nulls.iter().zip(&summary.inferences).zip(&data_types).map(null_count).collect();
    let columns =
        summary.names.iter().zip(&data_types).map(|(name, data_type)| ColumnSpec::new(name.clone(), types::name(data_type)));
    let columns: Vec<ColumnSpec> = columns.collect();
    let violates_declared_type = |(name, inference): (&String, &TypeInference)| {
        hints
            .declared
            .get(name)
            .is_some_and(|data_type| inference.compatible_type(data_type, &options.for_column(name)).is_none())
    };
    // If a value contradicts a declared type, read the files again to report its position.
    if summary.names.iter().zip(&summary.inferences).any(violates_declared_type) {
        check_declared_types(context, &files, &options, &columns).await?;
    }
    Ok(InferredCsvTable {
        files,
        options,
        columns,
        units: summary.units.clone(),
        nulls,
        multiline: summary.multiline,
        is_ambiguous,
        warnings,
    })
}

/// Parses all files with the given types, and fails with the position of the first value that cannot be parsed.
async fn check_declared_types(
    context: InferenceContext<'_>,
    files: &[PinnedFile],
    options: &CsvOptions,
    columns: &[ColumnSpec],
) -> Result<(), DataError> {
    let key = inference_cache::cache_key(files, &(options, columns));
    if CHECKED_TABLES.get(key.as_deref()).is_some() {
        return Ok(());
    }
    let columns = Arc::new(columns.to_vec());
    let tasks: Vec<TypeCheckTask> = files
        .iter()
        .map(|file| TypeCheckTask { file: file.clone(), options: options.clone(), columns: Arc::clone(&columns) })
        .collect();
    let mut checks = TaskRunner::for_contents(context, files).await.run_all(tasks);
    while checks.try_next().await?.is_some() {}
    CHECKED_TABLES.put(key, ());
    Ok(())
}

/// The merged summary of the values in all files.
#[derive(Default)]
struct CsvTableSummary {
    names: Vec<String>,
    inferences: Vec<TypeInference>,
    readings: FileReadings,
    /// The quoting of each file so far. If one needs another style, the other fields are incomplete.
    quotings: Vec<FileQuoting>,
    units: Vec<LoadUnit>,
    nulls: Vec<u64>,
    multiline: bool,
    /// The number of rows in which every field is empty.
    empty_rows: u64,
    /// The first warning about a column whose value differs from that of its partition directory.
    partition_warning: Option<String>,
    warnings: Vec<String>,
    /// The first warning about quotes that may be ordinary characters.
    quote_warning: Option<String>,
    /// The location and the error of the first file that has other columns.
    header_mismatch: Option<(String, String)>,
}

/// A cache of the summaries of the tables that this process opened most recently.
static SUMMARIES: InferenceCache<CsvTableSummary> = InferenceCache::new();

/// A cache of the tables whose values are known to match their declared types.
static CHECKED_TABLES: InferenceCache<()> = InferenceCache::new();

impl CsvTableSummary {
    /// Returns the cached summary, or reads all files.
    async fn read_cached(
        context: InferenceContext<'_>,
        files: &[PinnedFile],
        options: &CsvOptions,
    ) -> Result<Arc<Self>, DataError> {
        let key = inference_cache::cache_key(files, options);
        if let Some(summary) = SUMMARIES.get(key.as_deref()) {
            return Ok(summary);
        }
        let runner = TaskRunner::for_cached_contents(context, files).await;
        let mut summaries = runner.read_files(CsvSchemaPass::new(&runner, files, options).await?, files);
        let mut summary = Self::default();
        while let Some(CsvSummary { header, records }) = summaries.try_next().await? {
            let file = &files[summary.quotings.len()];
            if let Some(records) = records.as_ref().ok().filter(|records| records.quoting.needs_alternative) {
                summary.quotings.push(records.quoting.clone());
                continue;
            }
            // The first file defines the columns.
            if summary.names.is_empty() {
                summary.inferences = vec![TypeInference::default(); header.names.len()];
                summary.nulls = vec![0; header.names.len()];
                (summary.names, summary.warnings) = (header.names, header.warnings);
            } else if summary.names != header.names {
                let message = format!("the columns {} differ from those of {}", header.names.join(", "), files[0].location);
                let mismatch = (file.location.clone(), format!("{message}; {SEPARATE_TABLES_HINT}"));
                // The names may yet agree when their quotes are read in another style.
                let Ok(CsvRecordSummary { quoting, .. }) = records else { return Err(DataError::input(&mismatch.0, mismatch.1)) };
                summary.quotings.push(quoting);
                summary.header_mismatch.get_or_insert(mismatch);
                continue;
            }
            summary.multiline |= header.multiline;
            if summary.partition_warning.is_none() {
                summary.partition_warning = header.partition_warning;
                summary.warnings.extend(summary.partition_warning.clone());
            }
            summary.add_file(&file.path, records?, options);
        }
        summary.warnings.extend(summary.quote_warning.take());
        let empty_lines: u64 = summary.quotings.iter().map(|quoting| quoting.evidence.empty_lines).sum();
        if summary.names.len() == 1 && empty_lines > 0 {
            let lines = if empty_lines == 1 { "1 empty line is".to_owned() } else { format!("{empty_lines} empty lines are") };
            summary.warnings.push(format!(
                "{lines} skipped, although with only one column an empty line may be a null; to keep such rows, write nulls \
                 as `\"\"`, or set `format: text` in a job file"
            ));
        }
        if options.lenient && summary.empty_rows > 0 {
            let first_column = summary.names.first().map_or("", String::as_str);
            let rows = if summary.empty_rows == 1 { "1 row has".to_owned() } else { format!("{} rows have", summary.empty_rows) };
            let remedy = format!("filter such rows with `WHERE \"{first_column}\" IS NOT NULL`");
            summary.warnings.push(format!("{rows} only delimiters and no value in any column; {remedy}"));
        }
        Ok(SUMMARIES.put(key, summary))
    }

    /// Adds the summary of the next file.
    fn add_file(&mut self, path: &str, file: CsvRecordSummary, options: &CsvOptions) {
        let own_options = type_inference::infer_locale(options, &self.names, &file.inferences);
        for (name, inference) in self.names.iter().zip(&file.inferences) {
            self.readings.add(path, name, inference, &own_options);
        }
        if self.quote_warning.is_none() {
            self.quote_warning = file.multiline_values.warning(path).or_else(|| file.quoting.warning(path, options));
        }

        let (mut first_row, mut start) = (0, 0);
        for (group, (rows, end)) in (0..).zip(file.units) {
            let text = Some([std::mem::replace(&mut start, end), end]);
            self.units.push(LoadUnit { file: self.quotings.len() as u32, group, first_row, source_rows: rows, rows, text });
            first_row += rows;
        }
        self.quotings.push(file.quoting);
        self.multiline |= file.multiline;
        self.empty_rows += file.empty_rows;
        self.inferences.iter_mut().zip(file.inferences).for_each(|(inference, next)| inference.merge(next));
        self.nulls.iter_mut().zip(file.nulls).for_each(|(nulls, next)| *nulls += next);
    }
}

/// The UTF-8 byte order mark, which Windows programs write at the start of a file.
const BOM: &[u8] = b"\xef\xbb\xbf";

/// The maximum number of fields in a batch. arrow-csv zeroes 16 bytes for each one before it reads any input.
const BATCH_FIELDS: usize = 1 << 20;

/// Returns how many records of a file with this many columns are decoded at once.
pub fn batch_rows(columns: usize) -> usize {
    (BATCH_FIELDS / columns.max(1)).clamp(1, BATCH_ROWS)
}

/// Reads one CSV file as batches of string columns.
pub(crate) struct CsvStringReader {
    object: PinnedObject,
    names: Vec<String>,
    warnings: Vec<String>,
    options: CsvOptions,
    /// Created for the first batch, because it is costly and most readers are opened only for the header.
    decoder: Option<FieldDecoder>,
    bytes: BoxStream<'static, Result<Bytes, DataError>>,
    /// The part of the current chunk that the decoder has not consumed.
    pending: Bytes,
    records_read: u64,
    /// The size of the text that has been received.
    text_bytes: u64,
    is_eof: bool,
    /// Whether a name or value with a line break has been read.
    multiline: bool,
}

impl CsvStringReader {
    /// Opens a file and reads the names of its columns.
    pub(crate) async fn open(stores: &StoreRegistry, file: &PinnedFile, options: &CsvOptions) -> Result<Self, DataError> {
        let object = file.open(stores)?;
        let mut bytes = decoded_text(&object, &file.decoding.clone().unwrap_or_default());
        // The first chunk contains a header of any reasonable length.
        let first_chunk = bytes.next().await.transpose()?.unwrap_or_default();
        let start = if first_chunk.starts_with(BOM) { BOM.len() } else { 0 };
        let pending = first_chunk.slice(start..);
        let head = &pending[..pending.len().min(decode::HEAD_BYTES)];
        let ParsedHeader { names, warnings, multiline } =
            read_header(head, options).map_err(|m| DataError::input(&file.location, m))?;
        Ok(Self {
            object,
            names,
            warnings,
            options: options.clone(),
            decoder: None,
            bytes,
            pending,
            records_read: 0,
            text_bytes: first_chunk.len() as u64,
            is_eof: false,
            multiline,
        })
    }

    /// Returns the next batch, or `None` at the end of the file.
    pub(crate) async fn next(&mut self) -> Result<Option<RecordBatch>, DataError> {
        loop {
            if self.pending.is_empty()
                && let Some(chunk) = self.bytes.next().await.transpose()?
            {
                self.text_bytes += chunk.len() as u64;
                self.pending = chunk;
            }
            // An empty buffer signals the end of the file to the decoder.
            self.is_eof = self.pending.is_empty();
            let decoder = self.decoder.get_or_insert_with(|| field_decoder(&self.names, &self.options, self.options.header));
            let to_input_error = |error: ArrowError| DataError::input(&self.object.file().location, parse_error_message(&error));
            let consumed = decoder.decode(&self.pending).map_err(to_input_error)?;
            self.pending = self.pending.slice(consumed..);
            if decoder.capacity() == 0 || self.is_eof {
                let batch = decoder.flush().map_err(to_input_error)?;
                match batch {
                    Some(batch) => {
                        self.records_read += batch.num_rows() as u64;
                        self.multiline |= batch.columns().iter().any(|c| c.as_string::<i32>().values().contains(&b'\n'));
                        return Ok(Some(batch));
                    }
                    None if self.is_eof => return Ok(None),
                    None => {}
                }
            }
        }
    }
}

/// Returns the message for text that cannot be split into fields.
fn parse_error_message(error: &ArrowError) -> String {
    let message = error.to_string();
    let cause = message.strip_prefix("Csv error: ").or_else(|| message.strip_prefix("Parser error: ")).unwrap_or(&message);
    let remedy = if cause.contains("UTF-8") {
        "; the file is not UTF-8: set its encoding, for example `encoding: windows-1252` under `csv` in the job file, or \
         --encoding windows-1252"
    } else {
        ""
    };
    format!("not readable as delimited text: {cause}{remedy}")
}

/// Adds a hint to an input error if the records at the start of the file have different numbers of fields.
pub(crate) async fn add_error_hint(
    stores: &StoreRegistry,
    files: &[PinnedFile],
    options: &CsvOptions,
    error: DataError,
) -> DataError {
    let DataError::Input { subject, message, code } = error else { return error };
    let is_failed_file = |file: &&PinnedFile| file.location == subject;
    let hint = async {
        let file = files.iter().find(is_failed_file)?;
        let (_, head) = decode::detect_decoding(&file.open(stores).ok()?, options, "").await.ok()?;
        let skip = file.decoding.as_ref().map_or(0, |decoding| decoding.skip_lines);
        let (line, is_invisible) = dialect::first_ragged_line(&head.text, skip, options)?;
        if is_invisible {
            return Some(format!("line {line} contains only control characters; remove it"));
        }
        let lines_hint = "to read each line as one value, such as a basket of items, set `format: text` in a job file";
        dialect::ragged_rows_hint(&head, options, options.delimiter.map_or(b',', |delimiter| delimiter as u8))
            .or_else(|| Some(lines_hint.to_owned()))
    };
    match hint.await {
        Some(hint_text) => DataError::Input { subject, message: format!("{message}; {hint_text}"), code },
        None => DataError::Input { subject, message, code },
    }
}

/// Parses strings as the values of a column of type `to`.
///
/// # Errors
/// A value cannot be parsed. The error has its row index, if that is known, and a message.
pub fn parse_column(
    strings: &ArrayRef,
    column: &str,
    to: &DataType,
    options: &CsvOptions,
) -> Result<ArrayRef, (Option<usize>, String)> {
    let parse = if types::is_composite(to) { nested_json::parse_documents } else { value::parse_strings };
    match parse(strings, to, &options.for_column(column)) {
        Ok(Ok(typed)) => Ok(typed),
        Ok(Err(invalid)) => {
            let message = format!("column `{column}`: cannot parse `{}` as {}", invalid.value, types::name(to));
            Err((Some(invalid.row), message))
        }
        Err(error) => Err((None, format!("column `{column}`: {error}"))),
    }
}

/// Reads one CSV file as batches of typed columns.
pub struct CsvTypedReader {
    reader: CsvStringReader,
    schema: SchemaRef,
}

impl CsvTypedReader {
    /// Opens a file whose columns have the types of `schema`.
    pub async fn open(
        stores: &StoreRegistry,
        file: &PinnedFile,
        options: &CsvOptions,
        schema: SchemaRef,
    ) -> Result<Self, DataError> {
        Ok(Self { reader: CsvStringReader::open(stores, file, options).await?, schema })
    }

    /// Returns the columns of the next batch, or `None` at the end of the file.
    pub async fn next(&mut self) -> Result<Option<Vec<ArrayRef>>, DataError> {
        let first_record = self.reader.records_read;
        let Some(batch) = self.reader.next().await? else { return Ok(None) };
        let read = |(column, field): (&ArrayRef, &Arc<Field>)| {
            parse_column(column, field.name(), field.data_type(), &self.reader.options).map_err(|(row, message)| {
                let record = row.map_or_else(String::new, |row| format!("record {}, ", first_record + row as u64 + 1));
                DataError::input(&self.reader.object.file().location, format!("{record}{message}"))
            })
        };
        batch.columns().iter().zip(self.schema.fields()).map(read).collect::<Result<Vec<_>, _>>().map(Some)
    }
}

/// Returns the column types that the job declares and those that a model's record stores for the table.
pub(crate) fn schema_hints(table: &TableSpec, format: TableFormat, job_path: &str) -> Result<SchemaHints, JobError> {
    // Text holds no bytes. For a model that expects them, the column is read as strings and then decoded from base64.
    let parse_type = |kind: &str| types::parse(kind).filter(|data_type| *data_type != DataType::Binary);
    let mut declared = BTreeMap::new();
    for (name, kind) in &table.schema {
        let unknown = || JobError::at(format!("{job_path}.schema.{name}"), format!("unknown type `{kind}`"));
        let data_type = parse_type(kind).ok_or_else(|| unknown().hint(format!("types: {}", types::DECLARABLE_TYPES)))?;
        declared.insert(name.clone(), data_type);
    }
    let training_types = table.types.iter().filter_map(|(name, kind)| Some((name.clone(), parse_type(kind)?))).collect();
    Ok(SchemaHints {
        declared,
        training_types,
        removed_columns: table.removed_columns.clone(),
        has_csv_options: format == TableFormat::Csv,
        rules: table.rules,
        declared_csv: table.csv.clone(),
        training_csv: table.training_csv.as_deref().cloned().unwrap_or_default(),
    })
}
