//! Schema inference for tables of JSON, LIBSVM, Avro, Arrow or Excel files. One pass over all files merges their columns and
//! counts their rows.

use std::collections::{HashMap, HashSet};

use arrow::datatypes::DataType;
use futures::TryStreamExt;
use sheaf_storage::error::DataError;
use sheaf_storage::pin::PinnedFile;
use sheaf_storage::read_transform::FileDecoding;
use sheaf_table_spec::TableFormat;

use super::row_summary::{RowColumnSummary, RowSchemaPass, TextValueSummary, TypeEvidence};
use super::{RowFormat, value_parse_options};
use crate::inference_cache::{self, InferenceCache};
use crate::schema_tasks::TaskRunner;
use crate::schema_workers::InferenceContext;
use crate::text::{MAX_COLUMNS, SchemaHints};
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
    /// The number of rows in each file.
    pub(crate) rows: Vec<u64>,
    /// Warnings for the user.
    pub(crate) warnings: Vec<String>,
}

/// The merged summaries of all files, before the job's declarations are applied.
#[derive(Default)]
struct TableSummary {
    /// The columns, each with the number of files that have it. A column whose type the files declare has exactly one
    /// type.
    columns: Vec<(RowColumnSummary, usize)>,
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
    let columns = columns.into_iter().map(|(column, _)| choose_type(column, hints, format, &mut warnings)).collect();
    Ok(InferredTable { files, columns, rows: table.rows.clone(), warnings })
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
        for column in summary.columns {
            let position = *positions.entry(column.name.clone()).or_insert(table.columns.len());
            match table.columns.get_mut(position) {
                Some((existing, _)) => existing.merge(column),
                None => table.columns.push((column, 0)),
            }
            let (column, files_with_column) = &mut table.columns[position];
            *files_with_column += 1;
            // Reduce the declared types to one common type.
            if let TypeEvidence::Declared(type_names) = &mut column.evidence {
                while type_names.len() > 1 {
                    let next = type_names.remove(1);
                    type_names[0] = merge_column_types(&type_names[0], &next, &column.name, file)?;
                }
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
    crate::table::common_type(earlier_type, file_type).ok_or_else(|| {
        let message = format!(
            "column `{column}` has type {file_type}, but type {earlier_type} in another file; read the files as separate tables \
                 and use CAST in `prepare`"
        );
        DataError::input(&file.location, message)
    })
}

/// Decides the type of a column, and adds a warning if it was probably meant as a number.
fn choose_type(column: &RowColumnSummary, hints: &SchemaHints, format: TableFormat, warnings: &mut Vec<String>) -> ColumnSpec {
    let (name, is_declared_in_job) = (&column.name, hints.is_declared(&column.name));
    if let (TypeEvidence::Inferred(_), Some(data_type)) = (&column.evidence, hints.composite_type(name)) {
        return ColumnSpec::new(name.clone(), types::name(data_type));
    }
    let kind = match &column.evidence {
        TypeEvidence::Declared(type_names) => type_names.first().cloned().unwrap_or_default(),
        TypeEvidence::Inferred(values) if values.are_vectors() && !is_declared_in_job => VECTOR_TYPE_NAME.to_owned(),
        TypeEvidence::Inferred(values) if format == TableFormat::Excel && !is_declared_in_job => {
            types::name(&choose_cell_type(name, values, hints, warnings))
        }
        TypeEvidence::Inferred(values) => {
            let inferred = hints.data_type(name, &values.inference, &value_parse_options());
            let is_time = matches!(inferred, DataType::Date32 | DataType::Timestamp(_, _));
            // A quoted number such as `"12345"` stays a string. Dates are still inferred, because JSON can only write
            // them as strings.
            let kind = if !values.has_unquoted && !is_time && !is_declared_in_job { DataType::Utf8 } else { inferred };
            if kind == DataType::Utf8 && !is_declared_in_job && values.has_unquoted {
                warnings.extend(values.inference.mostly_numeric().map(|(percent, example)| {
                    let remedy = format!("use NULLIF(\"{name}\", '{example}') in the query to make it null");
                    format!(
                        "column `{name}` is read as text because `{example}` is not a number, although {percent}% of its \
                         values are numbers; {remedy}"
                    )
                }));
            }
            types::name(&kind)
        }
    };
    ColumnSpec {
        name: name.clone(),
        kind,
        opaque_kind: column.opaque_kind.clone(),
        element_bits: column.element_bits,
        path_prefix: None,
    }
}

/// Decides the type of a workbook's column, and adds the warnings that a column of a CSV file would get.
fn choose_cell_type(name: &str, values: &TextValueSummary, hints: &SchemaHints, warnings: &mut Vec<String>) -> DataType {
    match hints.data_type(name, &values.inference, &value_parse_options()) {
        DataType::Utf8 => {
            warnings.extend(values.inference.warning_for_format(name, /* has_csv_options */ false));
            DataType::Utf8
        }
        // Digits in text cells are often codes, whereas fractions are amounts.
        DataType::Int64 if !values.has_unquoted => {
            warnings.push(format!(
                "column `{name}` is read as text because its numbers are stored as text; declare `schema: {{{name}: int64}}` for \
                 the table if they are quantities, or `schema: {{{name}: utf8}}` if they are codes"
            ));
            DataType::Utf8
        }
        DataType::Boolean if !values.has_unquoted => DataType::Utf8,
        inferred => inferred,
    }
}
