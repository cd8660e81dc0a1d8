//! Schema inference for one JSON, LIBSVM, Avro or Arrow file, or for a byte range of it.
//!
//! The result is a [`RowSummary`] of its columns, which `schema_inference` merges with those of other files. Summaries
//! are serializable so that workers can compute them.

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use arrow::datatypes::{DataType, Field};
use async_trait::async_trait;
use bytes::Bytes;
use futures::TryStreamExt;
use serde::{Deserialize, Serialize};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::{PinnedFile, PinnedObject};
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_table_spec::TableFormat;

use super::avro::{SYNC_MARKER_BYTES, measure_header};
use super::{FileBytes, RowFormat, UNTYPED_KEY, WARNINGS_KEY, file_format, json, read_raw_batches, value_parse_options};
use crate::columns::vectors;
use crate::inference::schema_tasks::{FilePass, InputError, RangeSummary, read_partial_record};
use crate::text::{DetectedDecoding, MAX_COLUMNS, TypeInference, is_long_integer};
use crate::types;

/// The extensions of compressed files, which cannot be read from the middle.
const COMPRESSED_EXTENSIONS: [&str; 5] = [".gz", ".zst", ".bz2", ".xz", ".zip"];
/// The numbers of bytes at the start of an Avro file that are searched, one after the other, for the end of its header.
const AVRO_HEADER_WINDOWS: [u64; 2] = [64 << 10, 4 << 20];

/// Infers the columns of a table whose files are read row by row.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct RowSchemaPass {
    pub(super) format: TableFormat,
    /// The JSON fields that are not flattened. It is empty for other formats.
    pub(super) unflattened: Vec<String>,
}

/// The summary of a file or a range.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct RowSummary {
    /// The detected compression and character encoding.
    #[serde(rename = "packing")]
    pub(super) decoding: DetectedDecoding,
    /// The columns in the order of their first occurrence.
    pub(super) columns: Vec<RowColumnSummary>,
    /// The names of the JSON fields that hold an object in some record.
    #[serde(rename = "objects")]
    pub(super) object_fields: HashSet<String>,
    pub(super) rows: u64,
    /// The decoder's warnings.
    #[serde(default)]
    pub(super) warnings: Vec<String>,
    /// A field of the first record that holds a list of records.
    pub(super) nested_field: Option<String>,
    /// The error that ended the read. A conflict between the columns above and those of earlier files is reported first.
    pub(super) error: Option<InputError>,
}

/// The summary of the values of one column.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct RowColumnSummary {
    pub(super) name: String,
    /// Whether any value is not null.
    pub(super) has_values: bool,
    pub(super) evidence: TypeEvidence,
    /// The first [`types::ColumnSpec::opaque_kind`] among the files.
    pub(super) opaque_kind: Option<String>,
    /// The largest [`types::ColumnSpec::element_bits`] among the files.
    pub(super) element_bits: Option<u8>,
}

/// The evidence for a column's type.
#[derive(Clone, Serialize, Deserialize)]
pub(super) enum TypeEvidence {
    /// The distinct types that the files declare, in order.
    Declared(Vec<String>),
    /// The type depends on the values.
    Inferred(Box<TextValueSummary>),
}

/// The summary of values that are stored as text.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct TextValueSummary {
    #[serde(rename = "guess")]
    pub(super) inference: TypeInference,
    /// Whether any value is not a JSON string.
    #[serde(rename = "has_bare")]
    pub(super) has_unquoted: bool,
    /// Whether any value is a JSON string.
    has_strings: bool,
    /// Whether some batch has nothing but JSON strings.
    has_string_batch: bool,
    /// Whether any value is not written like a list of numbers.
    has_non_lists: bool,
    /// Whether a list has an integer beyond 2^53. It is meaningful only if all values are lists.
    #[serde(default)]
    pub(super) has_long_elements: bool,
}

impl TextValueSummary {
    /// Returns whether the column holds lists of numbers.
    pub(super) fn are_vectors(&self) -> bool {
        self.has_unquoted && !self.has_non_lists && !self.has_string_batch
    }

    /// Returns whether the result of [`Self::are_vectors`] depends on where the batches end.
    fn depends_on_batches(&self) -> bool {
        self.has_unquoted && !self.has_non_lists && self.has_strings
    }

    fn add(&mut self, field: &Field, array: &ArrayRef) {
        let strings = array.as_string::<i32>();
        if array.null_count() < array.len() {
            let is_unquoted = field.metadata().get(UNTYPED_KEY).is_some_and(|quoting| quoting != "quoted");
            self.has_unquoted |= is_unquoted;
            self.has_string_batch |= !is_unquoted;
            self.has_strings |= field.metadata().contains_key(json::HAS_STRINGS_KEY);
            self.has_non_lists = self.has_non_lists || !strings.iter().flatten().all(vectors::is_vector_literal);
            if !self.has_non_lists && !self.has_long_elements {
                let mut elements = strings.iter().flatten().flat_map(|list| list.trim_matches(['[', ']']).split(','));
                self.has_long_elements = elements.any(|element| is_long_integer(element.trim_ascii()));
            }
        }
        self.inference.observe_batch(strings, &value_parse_options(None));
    }

    fn merge(&mut self, next: Self) {
        self.inference.merge(next.inference);
        self.has_unquoted |= next.has_unquoted;
        self.has_strings |= next.has_strings;
        self.has_string_batch |= next.has_string_batch;
        self.has_non_lists |= next.has_non_lists;
        self.has_long_elements |= next.has_long_elements;
    }
}

impl RowColumnSummary {
    /// Appends the values of the same column in a later range or file.
    pub(super) fn merge(&mut self, next: Self) {
        self.has_values |= next.has_values;
        self.opaque_kind = self.opaque_kind.take().or(next.opaque_kind);
        self.element_bits = self.element_bits.max(next.element_bits);
        match (&mut self.evidence, next.evidence) {
            (TypeEvidence::Inferred(values), TypeEvidence::Inferred(next)) => values.merge(*next),
            (_, TypeEvidence::Inferred(_)) => self.declare(types::name(&DataType::Utf8)),
            (_, TypeEvidence::Declared(type_names)) => type_names.into_iter().for_each(|kind| self.declare(kind)),
        }
    }

    /// Records a type that a file declares for the column. Values whose type was to be inferred then count as strings.
    fn declare(&mut self, type_name: String) {
        match &mut self.evidence {
            TypeEvidence::Declared(type_names) if type_names.contains(&type_name) => {}
            TypeEvidence::Declared(type_names) => type_names.push(type_name),
            TypeEvidence::Inferred(_) => self.evidence = TypeEvidence::Declared(vec![types::name(&DataType::Utf8), type_name]),
        }
    }
}

impl RowSummary {
    /// Summarizes a file. An error in its content is stored in the summary instead of being returned.
    async fn read(
        format: &'static dyn RowFormat,
        location: &str,
        bytes: FileBytes,
        unflattened: &[String],
    ) -> Result<Self, DataError> {
        let (mut summary, mut positions) = (Self::default(), HashMap::new());
        let projection = (!unflattened.is_empty()).then(|| Arc::new(json::inference_projection(unflattened)));
        let mut batches = read_raw_batches(format, location.to_owned(), bytes, projection);
        loop {
            match InputError::capture(batches.try_next().await)? {
                Ok(Some(batch)) => summary.add(&batch, &mut positions),
                Ok(None) => return Ok(summary),
                Err(error) => return Ok(Self { error: Some(error), ..summary }),
            }
        }
    }

    /// Adds a batch to the summary. `positions` maps column names to their indexes in `columns`.
    fn add(&mut self, batch: &RecordBatch, positions: &mut HashMap<String, usize>) {
        self.rows += batch.num_rows() as u64;
        if let Some(lines) = batch.schema_ref().metadata().get(WARNINGS_KEY).filter(|mark| *mark != json::OBJECT_MARKER) {
            self.warnings = lines.split('\0').map(str::to_owned).collect();
        }
        let object_fields = batch.schema_ref().metadata().iter().filter(|(_, mark)| *mark == json::OBJECT_MARKER);
        self.object_fields.extend(object_fields.map(|(name, _)| name.clone()));
        for (field, array) in batch.schema_ref().fields().iter().zip(batch.columns()) {
            let position = *positions.entry(field.name().clone()).or_insert_with(|| {
                let evidence = match field.metadata().contains_key(UNTYPED_KEY) {
                    true => TypeEvidence::Inferred(Box::default()),
                    false => TypeEvidence::Declared(Vec::new()),
                };
                let opaque_kind = types::find_opaque_name(field.data_type(), &types::field_type_name(field));
                self.columns.push(RowColumnSummary {
                    name: field.name().clone(),
                    has_values: false,
                    evidence,
                    opaque_kind,
                    element_bits: types::find_element_bits(field.data_type()),
                });
                self.columns.len() - 1
            });
            let column = &mut self.columns[position];
            column.has_values |= array.null_count() < array.len();
            let TypeEvidence::Inferred(values) = &mut column.evidence else {
                column.declare(types::field_type_name(field));
                continue;
            };
            values.add(field, array);
            if self.rows == 1 && self.nested_field.is_none() && is_list_of_records(array) {
                self.nested_field = Some(field.name().clone());
            }
        }
    }
}

/// Returns whether the only value of a column is a JSON list of objects.
fn is_list_of_records(values: &ArrayRef) -> bool {
    let text =
        values.as_string_opt::<i32>().filter(|strings| strings.len() == 1 && strings.is_valid(0)).map(|strings| strings.value(0));
    text.and_then(|text| text.strip_prefix('[')).is_some_and(|rest| rest.trim_start().starts_with('{'))
}

impl RowSchemaPass {
    fn row_format(&self) -> Result<&'static dyn RowFormat, DataError> {
        file_format(self.format)
            .as_row_format()
            .ok_or_else(|| DataError::internal(self.format.name(), "the format is not read row by row"))
    }

    /// Returns the header that a decoder needs before a range, and the bytes that end a record or a block of records.
    async fn find_framing(&self, object: &PinnedObject) -> Result<Option<(Bytes, Bytes)>, DataError> {
        if self.format != TableFormat::Avro {
            return Ok(Some((Bytes::new(), Bytes::from_static(b"\n"))));
        }
        for length in AVRO_HEADER_WINDOWS {
            let head = object.read(0..object.file().size.min(length)).await?;
            if let Some(end) = measure_header(&head) {
                return Ok(Some((head.slice(..end), head.slice(end - SYNC_MARKER_BYTES as usize..end))));
            }
        }
        Ok(None)
    }
}

#[async_trait]
impl FilePass for RowSchemaPass {
    const FILE_KIND: &'static str = "rows_file";
    const RANGE_KIND: &'static str = "rows_range";
    type Summary = RowSummary;

    async fn read_file(&self, stores: &StoreRegistry, file: &PinnedFile) -> Result<RowSummary, DataError> {
        let (format, mut file, mut decoding) = (self.row_format()?, file.clone(), DetectedDecoding::default());
        if format.is_text() {
            decoding = DetectedDecoding::detect(stores, &file).await?;
            file.decoding = decoding.to_decoding();
        }
        let summary =
            RowSummary::read(format, &file.location, FileBytes::from_pinned(file.open(stores)?), &self.unflattened).await?;
        Ok(RowSummary { decoding, ..summary })
    }

    fn can_split(&self, file: &PinnedFile) -> bool {
        let location = file.location.to_ascii_lowercase();
        matches!(self.format, TableFormat::Json | TableFormat::Libsvm | TableFormat::Avro)
            && !COMPRESSED_EXTENSIONS.iter().any(|extension| location.ends_with(extension))
    }

    async fn read_range(
        &self,
        stores: &StoreRegistry,
        file: &PinnedFile,
        range: Range<u64>,
    ) -> Result<Option<RangeSummary<RowSummary>>, DataError> {
        let format: &'static dyn RowFormat =
            if self.format == TableFormat::Json { &json::JsonRangeFormat } else { self.row_format()? };
        // A file that must be decompressed or transcoded cannot be read in ranges.
        if range.start == 0 && format.is_text() && DetectedDecoding::detect(stores, file).await?.to_decoding().is_some() {
            return Ok(None);
        }
        let object = file.open(stores)?;
        let Some((header, terminator)) = self.find_framing(&object).await? else { return Ok(None) };
        let find_start = |window: &[u8]| memchr::memmem::rfind(window, &terminator).map(|position| position + terminator.len());
        // Move both ends of the range back to the start of a record.
        let mut bytes = range;
        for offset in [&mut bytes.start, &mut bytes.end] {
            if *offset < file.size {
                let Some(tail) = read_partial_record(&object, *offset, &find_start).await? else { return Ok(None) };
                *offset -= tail.len() as u64;
            }
        }
        // A line break within a JSON record cuts the record, which is an error in the range before it.
        let header = if bytes.start == 0 { Bytes::new() } else { header };
        let summary =
            RowSummary::read(format, &file.location, FileBytes::from_range(object, header, bytes.clone()), &self.unflattened)
                .await?;
        Ok(summary.error.is_none().then_some(RangeSummary { bytes, summary }))
    }

    fn merge(&self, mut summary: RowSummary, next: RowSummary) -> Option<RowSummary> {
        let positions: HashMap<String, usize> = summary.columns.iter().map(|column| column.name.clone()).zip(0..).collect();
        for column in next.columns {
            match positions.get(&column.name) {
                Some(position) => summary.columns[*position].merge(column),
                // New LIBSVM features are sorted within each batch, so their order depends on where the batches end.
                None if self.format == TableFormat::Libsvm => return None,
                None => summary.columns.push(column),
            }
        }
        summary.object_fields.extend(next.object_fields);
        summary.rows += next.rows;
        // The error for too many columns names the record, which only a sequential read knows.
        (summary.columns.len() <= MAX_COLUMNS).then_some(summary)
    }

    fn is_exact(&self, summary: &RowSummary) -> bool {
        let is_ambiguous =
            |column: &RowColumnSummary| matches!(&column.evidence, TypeEvidence::Inferred(values) if values.depends_on_batches());
        // A JSON file of one record may be a whole table in one of pandas' layouts.
        summary.rows > 1 && !summary.columns.iter().any(is_ambiguous)
    }
}
