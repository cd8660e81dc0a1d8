//! The reader of one table: its checked options and its columns.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Fields};
use datafusion::common::{Result, plan_err};
use sheaf_table_spec::TableFormat;
use sheaf_table_spec::spark_source::{ReaderOutput, SparkReader};

use super::csv_schema;
use super::options::ReaderOptions;
use crate::text_formats::json::{InferredType, is_unreadable};
use crate::values::types::{contains_type, parse_schema, type_name};

/// A column that every decoder can return: the number of each row's record in its split. Dropped records and blank lines of
/// JSON count, and headers do not. Random splits depend on these numbers.
pub const RECORD_COLUMN: &str = "sheaf_record_number";
/// The last column of a JSON table: the place of each row in its record, which may be an array.
pub(super) const ELEMENT_COLUMN: &str = "sheaf_record_element";

/// A reader of CSV, JSON or text files.
pub struct TextReader {
    pub(super) format: TableFormat,
    pub(super) output: ReaderOutput,
    pub(super) options: ReaderOptions,
    pub(super) first_record: String,
    pub(super) fields: Fields,
    /// The index of each field by its name.
    pub(super) indexes: HashMap<String, usize>,
    /// The index of the field that receives the text of malformed records.
    pub(super) corrupt_index: Option<usize>,
}

impl TextReader {
    /// Checks the options and determines the columns.
    pub fn try_new(format: TableFormat, settings: &SparkReader) -> Result<Self> {
        if !matches!(format, TableFormat::Csv | TableFormat::Json | TableFormat::Text) {
            return plan_err!("Spark's reader options apply to csv, json and text, not to {}", format.name());
        }
        let options = ReaderOptions::parse(&settings.options)?;
        let fields = match &settings.schema {
            _ if format == TableFormat::Text || settings.output != ReaderOutput::Rows => {
                Fields::from(vec![Field::new("value", DataType::Utf8, true)])
            }
            Some(schema) => parse_fields(schema)?,
            None if format == TableFormat::Csv => csv_schema::infer_fields(settings, &options)?,
            None => match InferredType::merge_examples(&settings.evidence) {
                Some(schema) => parse_fields(&schema)?,
                None => return plan_err!("[UNABLE_TO_INFER_SCHEMA] the files have no JSON object with a field; pass a schema"),
            },
        };

        let mut names = HashSet::from([RECORD_COLUMN, ELEMENT_COLUMN].map(str::to_owned));
        for field in &fields {
            let name = field.name();
            let data_type = field.data_type();
            let is_supported =
                !contains_type(data_type, is_unreadable) && (format == TableFormat::Json || !data_type.is_nested());
            if !is_supported || (*name == options.corrupt_column && *data_type != DataType::Utf8) {
                return plan_err!(
                    "the {} column `{name}` cannot be {}; declare it as a string",
                    format.name(),
                    type_name(data_type)
                );
            }
            if !names.insert(name.to_lowercase()) {
                return plan_err!("[COLUMN_ALREADY_EXISTS] the files have two columns `{name}`; pass a schema with one of them");
            }
        }
        let indexes: HashMap<String, usize> = fields.iter().map(|field| field.name().clone()).zip(0..).collect();
        let corrupt_index = indexes.get(&options.corrupt_column).copied();
        let first_record = settings.first_record.clone();
        Ok(Self { format, output: settings.output, options, first_record, fields, indexes, corrupt_index })
    }

    /// Returns the columns.
    pub fn list_columns(&self) -> Fields {
        let has_elements = self.format == TableFormat::Json && self.output == ReaderOutput::Rows;
        let element = has_elements.then(|| Arc::new(Field::new(ELEMENT_COLUMN, DataType::Int32, true)));
        self.fields.iter().cloned().chain(element).collect()
    }

    /// Returns the name of the files' character encoding. The caller converts them to UTF-8.
    pub fn encoding(&self) -> &str {
        &self.options.encoding
    }

    /// Returns whether a file may be divided after any line feed.
    pub fn is_splittable(&self) -> bool {
        self.output != ReaderOutput::FirstRecord
            && !self.options.dialect.is_multiline
            && self.options.line_separator.as_deref().is_none_or(|separator| separator == "\n")
    }

    /// Guesses the number of rows in this many bytes of text.
    pub fn estimate_rows(&self, bytes: u64) -> u64 {
        let field_bytes = match self.format {
            TableFormat::Csv => 8,
            TableFormat::Json => 20,
            _ => 64,
        };
        bytes.div_ceil(field_bytes * self.fields.len() as u64)
    }
}

fn parse_fields(schema: &str) -> Result<Fields> {
    match parse_schema(schema)? {
        DataType::Struct(fields) => Ok(fields),
        _ => plan_err!("the schema of a file is a list of columns, not {schema}"),
    }
}
