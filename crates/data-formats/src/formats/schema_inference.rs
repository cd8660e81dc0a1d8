//! Schema inference for tables of JSON, LIBSVM, Avro, Arrow or Excel files. One pass over all files merges their columns and
//! counts their rows.

use std::collections::{HashMap, HashSet};

use arrow::datatypes::DataType;
use futures::TryStreamExt;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::PinnedFile;
use sheaf_data_storage::read_transform::FileDecoding;
use sheaf_table_spec::{CsvOptions, DateOrder, TableFormat};

use super::row_summary::{RowColumnSummary, RowSchemaPass, TextValueSummary, TypeEvidence};
use super::{RowFormat, value_parse_options};
use crate::columns::type_widening::{ColumnTypes, ValueRange, common_type, settle_type};
use crate::inference::inference_cache::{self, InferenceCache};
use crate::inference::schema_tasks::TaskRunner;
use crate::inference::schema_workers::InferenceContext;
use crate::text::{FileReadings, MAX_COLUMNS, SchemaHints, infer_date_order};
use crate::types::{self, ColumnSpec};

/// The type name of a column of numeric arrays.
const VECTOR_TYPE_NAME: &str = "list(float64)";
/// The maximum number of warnings about single files.
const MAX_FILE_WARNINGS: usize = 20;

/// The inferred schema and row counts of a table.
pub(crate) struct InferredTable {
    /// The files, with their detected compression and encoding.
    pub(crate) files: Vec<PinnedFile>,
    pub(crate) columns: Vec<ColumnSpec>,
    /// The names of the columns that some files lack.
    pub(crate) incomplete_columns: Vec<String>,
    /// The number of rows in each file.
    pub(crate) rows: Vec<u64>,
    /// Warnings for the user.
    pub(crate) warnings: Vec<String>,
}

/// The merged summaries of all files, before the job's declarations are applied.
#[derive(Default)]
struct TableSummary {
    /// The columns, each with the number of files that have it.
    columns: Vec<(RowColumnSummary, usize)>,
    /// The common type of each column for which the files declare several.
    common_types: HashMap<String, String>,
    readings: FileReadings,
    /// The names of the JSON fields that hold an object in some record.
    object_fields: HashSet<String>,
    /// The detected compression and encoding of each file.
    decodings: Vec<Option<FileDecoding>>,
    /// The number of rows in each file.
    rows: Vec<u64>,
    warnings: Vec<String>,
}

/// A cache of the summaries of the tables that this process opened most recently.
static SUMMARIES: InferenceCache<TableSummary> = InferenceCache::new();

/// Infers the schema of a table and counts its rows. All files are read once, unless their summary is cached.
pub(crate) async fn infer_table(
    (format, reader): (TableFormat, &'static dyn RowFormat),
    context: InferenceContext<'_>,
    mut files: Vec<PinnedFile>,
    hints: &SchemaHints,
) -> Result<InferredTable, DataError> {
    let unflattened = if format == TableFormat::Json { hints.composite_columns() } else { Vec::new() };
    let pass = RowSchemaPass { format, unflattened };
    let key = inference_cache::cache_key(&files, &pass);
    let table = match SUMMARIES.get(key.as_deref()) {
        Some(table) => table,
        None => SUMMARIES.put(key, summarize(pass, reader.is_text(), context, &files).await?),
    };
    if reader.is_text() {
        files.iter_mut().zip(&table.decodings).for_each(|(file, decoding)| file.decoding.clone_from(decoding));
    }
    // `"user": null` represents a missing object where other records have `"user": {"age": 3}`. It makes `user_age`
    // null and is not a column of its own, unless the job names it or the model that is being scored had it.
    let is_column = |column: &RowColumnSummary| {
        column.has_values || !table.object_fields.contains(&column.name) || hints.mentions(&column.name)
    };
    let columns: Vec<&(RowColumnSummary, usize)> = table.columns.iter().filter(|(column, _)| is_column(column)).collect();
    let has_header = format == TableFormat::Excel;
    let (mut warnings, file_count) = (table.warnings.clone(), files.len());
    for (column, files_with_column) in &columns {
        let has_file_type = matches!(column.evidence, TypeEvidence::Declared(_));
        // A job may declare a type only where the file format does not define one.
        if has_file_type && hints.is_declared(&column.name) {
            let message = format!(
                "the type of column `{}` is defined by the files; remove it from `schema` and use CAST in `prepare`",
                column.name
            );
            return Err(DataError::input(files.first().map_or("", |file| &file.location), message));
        }
        // The fields of JSON records are optional, whereas a header lists all columns.
        if *files_with_column < file_count && (has_file_type || has_header) && !reader.omits_zeros() {
            warnings.push(format!(
                "column `{}` is missing from {} of {file_count} files; it is null in their rows",
                column.name,
                file_count - files_with_column
            ));
        }
    }
    // A JSON file without records has no columns at all.
    let files_with_columns = table.rows.iter().filter(|rows| **rows > 0 || format != TableFormat::Json).count();
    let incomplete_columns = columns.iter().filter(|(_, files_with_column)| *files_with_column < files_with_columns);
    let incomplete_columns = incomplete_columns.map(|(column, _)| column.name.clone()).collect();

    let dates = find_date_order(columns.iter().map(|(column, _)| column)).or(hints.expected_locale().dates);
    let chooser = TypeChooser {
        format,
        hints,
        options: value_parse_options(dates),
        readings: &table.readings,
        common_types: &table.common_types,
    };
    let columns: Vec<ColumnSpec> = columns.into_iter().map(|(column, _)| chooser.choose_type(column, &mut warnings)).collect();
    let is_temporal = |column: &ColumnSpec| types::parse(&column.kind).is_some_and(|data_type| data_type.is_temporal());
    // The order is stored with each file, so that every process reads the same dates.
    if dates.is_some() && matches!(format, TableFormat::Json | TableFormat::Excel) && columns.iter().any(is_temporal) {
        for decoding in files.iter_mut().map(|file| file.decoding.get_or_insert_default()) {
            decoding.dates = dates;
            if format == TableFormat::Excel {
                decoding.excel.get_or_insert_default();
            }
        }
    }
    Ok(InferredTable { files, columns, incomplete_columns, rows: table.rows.clone(), warnings })
}

fn find_date_order<'a>(columns: impl Iterator<Item = &'a RowColumnSummary>) -> Option<DateOrder> {
    infer_date_order(columns.filter_map(|column| match &column.evidence {
        TypeEvidence::Inferred(values) => Some(&values.inference),
        TypeEvidence::Declared(_) => None,
    }))
}

/// Reads all files and merges their summaries in file order.
async fn summarize(
    pass: RowSchemaPass,
    is_text: bool,
    context: InferenceContext<'_>,
    files: &[PinnedFile],
) -> Result<TableSummary, DataError> {
    let mut summaries = TaskRunner::for_contents(context, files).await.read_files(pass, files);
    let (mut table, mut positions) = (TableSummary::default(), HashMap::<String, usize>::new());
    while let Some(summary) = summaries.try_next().await? {
        let file = &files[table.rows.len()];
        let own_options = value_parse_options(find_date_order(summary.columns.iter()));
        for column in summary.columns {
            if let TypeEvidence::Inferred(values) = &column.evidence {
                table.readings.add(&file.path, &column.name, &values.inference, &own_options);
            }
            let position = *positions.entry(column.name.clone()).or_insert(table.columns.len());
            match table.columns.get_mut(position) {
                Some((existing, _)) => existing.merge(column),
                None => table.columns.push((column, 0)),
            }
            let (column, files_with_column) = &mut table.columns[position];
            *files_with_column += 1;
            // Reduce the declared types to one common type.
            if let TypeEvidence::Declared(type_names) = &column.evidence
                && type_names.len() > 1
            {
                let merge = |common: String, next: &String| merge_column_types(&common, next, &column.name, file);
                table.common_types.insert(column.name.clone(), type_names[1..].iter().try_fold(type_names[0].clone(), merge)?);
            }
        }
        if let Some(error) = summary.error {
            return Err(error.into());
        }
        if is_text && table.columns.len() > MAX_COLUMNS {
            let message =
                format!("with this file the table has {} columns, at most {MAX_COLUMNS} are allowed", table.columns.len());
            return Err(DataError::input(&file.location, format!("{message}; remove the fields that are not needed")));
        }
        table.object_fields.extend(summary.object_fields);
        table.decodings.push(summary.decoding.to_decoding());
        table.rows.push(summary.rows);
        let room = MAX_FILE_WARNINGS.saturating_sub(table.warnings.len());
        table.warnings.extend(summary.warnings.iter().take(room).map(|warning| format!("{}: {warning}", file.path)));
        if let (1, Some(field)) = (summary.rows, summary.nested_field) {
            table.warnings.push(format!(
                "the file has a single record, whose field `{field}` is an array of records; if that array is the table, \
                 extract it with: jq '.{field}' {}",
                file.path
            ));
        }
    }
    Ok(table)
}

/// Returns the common type of a column that has different types in two files, or an error if there is none.
fn merge_column_types(earlier_type: &str, file_type: &str, column: &str, file: &PinnedFile) -> Result<String, DataError> {
    common_type(earlier_type, file_type).ok_or_else(|| {
        let message = format!(
            "column `{column}` has type {file_type}, but type {earlier_type} in another file; read the files as separate tables \
                 and use CAST in `prepare`"
        );
        DataError::input(&file.location, message)
    })
}

/// Decides the types of a table's columns.
struct TypeChooser<'a> {
    format: TableFormat,
    hints: &'a SchemaHints,
    options: CsvOptions,
    readings: &'a FileReadings,
    common_types: &'a HashMap<String, String>,
}

impl TypeChooser<'_> {
    fn choose_type(&self, column: &RowColumnSummary, warnings: &mut Vec<String>) -> ColumnSpec {
        let name = &column.name;
        if let (TypeEvidence::Inferred(_), Some(data_type)) = (&column.evidence, self.hints.composite_type(name)) {
            return ColumnSpec::new(name.clone(), types::name(data_type));
        }
        let may_be_vector = !self.hints.is_declared(name) && self.hints.training_types.get(name) != Some(&DataType::Utf8);
        let kind = match &column.evidence {
            TypeEvidence::Declared(in_files) => {
                let common = self.common_types.get(name).or(in_files.first()).map_or("", String::as_str);
                let recorded = self.hints.training_types.get(name).cloned();
                settle_type(name, ColumnTypes { in_files, common, recorded, range: ValueRange::Unknown }, warnings)
            }
            TypeEvidence::Inferred(values) if values.are_vectors() && may_be_vector => {
                if values.has_long_elements {
                    warnings.push(format!(
                        "column `{name}` is read as lists of floats, so its integers beyond 2^53 may be rounded; declare \
                         `schema: {{{name}: list(int64)}}` or `schema: {{{name}: utf8}}` for the table to keep their digits"
                    ));
                }
                VECTOR_TYPE_NAME.to_owned()
            }
            TypeEvidence::Inferred(values) => types::name(&self.infer_type(name, values, warnings)),
        };
        ColumnSpec {
            name: name.clone(),
            kind,
            opaque_kind: column.opaque_kind.clone(),
            element_bits: column.element_bits,
            path_prefix: None,
            prefers_directory: false,
        }
    }

    /// Returns the type and adds the warning that a column of a CSV file would get, except that quoted numbers and
    /// dates with the year last stay strings.
    fn infer_type(&self, name: &str, values: &TextValueSummary, warnings: &mut Vec<String>) -> DataType {
        let inferred = self.hints.data_type(name, &values.inference, &self.options);
        // Existing jobs compare such dates as strings, take them apart or use them as categories.
        if inferred.is_temporal()
            && !self.hints.training_types.get(name).is_some_and(DataType::is_temporal)
            && self.hints.data_type(name, &values.inference, &value_parse_options(None)) == DataType::Utf8
        {
            let kind = if inferred == DataType::Date32 { "date" } else { "timestamp" };
            warnings.push(format!(
                "column `{name}` holds dates, but is read as text, so it sorts as text; declare `schema: {{{name}: {kind}}}` for \
                 the table, or convert it with to_{kind} in the query"
            ));
            return DataType::Utf8;
        }
        // Dates are inferred from strings, because JSON cannot write them in any other way.
        if !values.has_unquoted && !self.hints.is_declared(name) && !inferred.is_temporal() {
            match (self.format, &inferred) {
                // Digits in text cells are often codes, whereas fractions are amounts.
                (TableFormat::Excel, DataType::Int64) => {
                    warnings.push(format!(
                        "column `{name}` is read as text because its numbers are stored as text; declare `schema: {{{name}: \
                         int64}}` for the table if they are quantities, or `schema: {{{name}: utf8}}` if they are codes"
                    ));
                    return DataType::Utf8;
                }
                (TableFormat::Excel, DataType::Float64 | DataType::Utf8) => {}
                (_, DataType::Utf8) if !values.inference.is_numeric() => {}
                _ => return DataType::Utf8,
            }
        }
        warnings.extend(self.readings.warning((name, &values.inference), &inferred, &self.options, self.hints));
        inferred
    }
}
