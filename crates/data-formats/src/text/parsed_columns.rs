//! Parsed columns of CSV load units, which are runs of whole records.
//!
//! Type inference has to split every record, so it also parses each column with the type that its values have had so far,
//! and offers the result to the process's input cache. The shard reader takes the columns from there. It parses a column
//! itself only if the column is not cached, or if the table's final type or locale turned out to be another.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, Float64Array, new_empty_array};
use arrow::compute::concat;
use arrow::datatypes::{DataType, FieldRef};
use arrow::error::ArrowError;
use bytes::Bytes;
use futures::TryStreamExt;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::PinnedObject;
use sheaf_table_spec::{CsvOptions, DateOrder};

use super::field_decoder::string_schema;
use super::{CsvBatchDecoder, DecoderPool, TypeInference, batch_rows, parse_column, parse_error_message, value};
use crate::source::LoadUnit;

/// Returns an upper bound on the memory of a unit's parsed columns. It decides whether a table is read in place, so
/// changing it needs a new numeric version.
pub fn estimate_parsed_bytes(unit: &LoadUnit, columns: usize) -> u64 {
    let text_bytes = unit.text.map_or(0, |[start, end]| end.saturating_sub(start));
    text_bytes.saturating_add(unit.source_rows.saturating_mul((columns * size_of::<f64>()) as u64))
}

/// The options on which the values of a type depend: the decimal separator, the thousands separator and the date order.
type Locale = (Option<char>, Option<char>, Option<DateOrder>);

fn locale_for(data_type: &DataType, options: &CsvOptions) -> Locale {
    match data_type {
        DataType::Utf8 | DataType::Boolean => (None, None, None),
        _ if data_type.is_numeric() => (options.decimal, options.thousands, None),
        _ => (options.decimal, options.thousands, options.dates),
    }
}

/// The cached columns of a unit, each with the locale in which it was parsed.
#[derive(Clone)]
struct ParsedUnit(Vec<Option<(ArrayRef, Locale)>>);

impl ParsedUnit {
    /// Describes everything but the locale and the types that the columns of a range of text depend on.
    fn describe(object: &PinnedObject, text: &Range<u64>, options: &CsvOptions, columns: usize) -> String {
        let dialect = CsvOptions { decimal: None, thousands: None, points: Vec::new(), dates: None, ..options.clone() };
        format!("{columns} columns of {text:?} {dialect:?} {:?}", object.file().decoding)
    }

    fn find(&self, column: usize, field: &FieldRef, options: &CsvOptions) -> Option<ArrayRef> {
        let (values, locale) = self.0[column].as_ref()?;
        let is_usable = values.data_type() == field.data_type()
            && *locale == locale_for(field.data_type(), &options.for_column(field.name()));
        is_usable.then(|| Arc::clone(values))
    }

    fn cache(self, object: &PinnedObject, description: &str) {
        let array_bytes: usize = self.0.iter().flatten().map(|(values, _)| values.get_array_memory_size()).sum();
        let bytes = array_bytes + size_of_val(&self.0[..]);
        object.cache(description, self, bytes);
    }
}

/// The batches that type inference has parsed, for each column whose type has not changed since the first batch.
pub(super) struct SpeculativeColumns(Vec<Option<Vec<ArrayRef>>>);

impl SpeculativeColumns {
    pub(super) fn new(columns: usize) -> Self {
        Self(vec![Some(Vec::new()); columns])
    }

    /// Parses a batch of a column that `inference` has just observed, and has cast to `floats` if those are given.
    pub(super) fn add(
        &mut self,
        column: usize,
        strings: &ArrayRef,
        floats: Option<Float64Array>,
        inference: &TypeInference,
        options: &CsvOptions,
    ) {
        self.0[column] = self.0[column].take().and_then(|mut batches| {
            let data_type = inference.data_type(options);
            let parsed = match floats.filter(|_| data_type == DataType::Float64) {
                Some(floats) => value::complete_cast(strings, Arc::new(floats), options),
                None => value::parse_strings(strings, &data_type, options),
            };
            // A value that does not fit is left to the reader, which knows the final type and reports the record.
            batches.push(parsed.ok()?.ok()?);
            (*batches[0].data_type() == data_type).then_some(batches)
        });
    }

    /// Offers the columns to the input cache, as those of a range of the file's text.
    pub(super) fn cache(self, object: &PinnedObject, text: Range<u64>, options: &CsvOptions) {
        let description = ParsedUnit::describe(object, &text, options, self.0.len());
        let finish = |batches: Option<Vec<ArrayRef>>| {
            let values = concat_arrays(&batches?).ok()?;
            let locale = locale_for(values.data_type(), options);
            Some((values, locale))
        };
        ParsedUnit(self.0.into_iter().map(finish).collect()).cache(object, &description);
    }
}

fn concat_arrays(batches: &[ArrayRef]) -> Result<ArrayRef, ArrowError> {
    if let [only] = batches {
        return Ok(Arc::clone(only));
    }
    concat(&batches.iter().map(AsRef::as_ref).collect::<Vec<&dyn Array>>())
}

/// Returns some columns of a unit. `fields` are all columns of the file, with the table's types.
pub async fn read_unit(
    object: &PinnedObject,
    decoders: &DecoderPool,
    unit: &LoadUnit,
    options: &CsvOptions,
    fields: &[FieldRef],
    columns: &[usize],
) -> Result<Vec<ArrayRef>, DataError> {
    let internal = |message: &str| DataError::internal(&object.file().location, message);
    let [start, end] = unit.text.ok_or_else(|| internal("the load unit has no byte range"))?;
    let description = ParsedUnit::describe(object, &(start..end), options, fields.len());
    let cached = object.find_cached::<ParsedUnit>(&description).await?;
    let mut parsed = cached.unwrap_or_else(|| Arc::new(ParsedUnit(vec![None; fields.len()])));
    let missing: Vec<usize> = columns.iter().copied().filter(|i| parsed.find(*i, &fields[*i], options).is_none()).collect();
    if !missing.is_empty() {
        let mut completed = Arc::unwrap_or_clone(parsed);
        for (column, values) in
            missing.iter().zip(parse_unit(object, decoders, (unit, start..end), options, fields, &missing).await?)
        {
            let locale = locale_for(values.data_type(), &options.for_column(fields[*column].name()));
            completed.0[*column] = Some((values, locale));
        }
        completed.clone().cache(object, &description);
        parsed = Arc::new(completed);
    }
    let find = |i: &usize| parsed.find(*i, &fields[*i], options).filter(|values| values.len() as u64 == unit.source_rows);
    columns.iter().map(find).collect::<Option<_>>().ok_or_else(|| internal("the records differ from those that were counted"))
}

/// Reads a unit's text and parses some of its columns.
async fn parse_unit(
    object: &PinnedObject,
    decoders: &DecoderPool,
    (unit, text): (&LoadUnit, Range<u64>),
    options: &CsvOptions,
    fields: &[FieldRef],
    columns: &[usize],
) -> Result<Vec<ArrayRef>, DataError> {
    let location = &object.file().location;
    let to_input_error = |error: ArrowError| DataError::input(location, parse_error_message(&error));
    let names: Vec<String> = fields.iter().map(|field| field.name().clone()).collect();
    let dialect = CsvOptions { header: options.header && text.start == 0, ..options.clone() };
    let mut decoder = CsvBatchDecoder::try_new(string_schema(&names), columns.to_vec(), dialect, batch_rows(fields.len()))
        .map_err(to_input_error)?;
    if text.start > 0 {
        decoder.keep_byte_order_mark();
    }
    let chunks: Vec<Bytes> = match &object.file().decoding {
        Some(decoding) => decoders.read(object, decoding, text).await?,
        None => object.clone().stream_range(text).try_collect().await?,
    };
    chunks.into_iter().for_each(|chunk| decoder.push(chunk));
    decoder.finish();
    let mut parsed: Vec<Vec<ArrayRef>> = vec![Vec::new(); columns.len()];
    let mut first_record = unit.first_row + 1;
    while let Some(batch) = decoder.next_batch().map_err(to_input_error)? {
        for ((batches, strings), column) in parsed.iter_mut().zip(batch.columns()).zip(columns) {
            let field = &fields[*column];
            batches.push(parse_column(strings, field.name(), field.data_type(), options).map_err(|(row, message)| {
                let record = row.map_or_else(String::new, |row| format!("record {}, ", first_record + row as u64));
                DataError::input(location, format!("{record}{message}"))
            })?);
        }
        first_record += batch.num_rows() as u64;
    }
    let finish = |(batches, column): (Vec<ArrayRef>, &usize)| match batches.is_empty() {
        true => Ok(new_empty_array(fields[*column].data_type())),
        false => concat_arrays(&batches).map_err(|error| DataError::internal(location, error)),
    };
    parsed.into_iter().zip(columns).map(finish).collect()
}
