//! Spark data sources: opens a table that has the key `spark`. Of CSV, JSON and text files, nothing is read.

use std::cmp::Reverse;

use arrow::datatypes::DataType;
use sheaf_data_formats::formats::file_format;
use sheaf_data_formats::inference::schema_workers::InferenceContext;
use sheaf_data_formats::source::DatasetSource;
use sheaf_data_formats::table::discovery::TableFiles;
use sheaf_data_formats::table::listing::pin_files;
use sheaf_data_formats::table::{OpenTable, TableFileStats, TablePartitions, partitions, spark_listing};
use sheaf_data_formats::types::{self, ColumnSpec};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::PinnedFile;
use sheaf_errors::JobError;
use sheaf_sql_functions::text_formats::files::TextReader;
use sheaf_table_spec::spark_source::{ReaderOutput, SparkReader, SparkSource};
use sheaf_table_spec::{TableFormat, TableSpec};

/// The assumed ratio of a file's text to its compressed size.
const COMPRESSION_RATIO: u64 = 5;

pub(super) async fn open_source(
    context: InferenceContext<'_>,
    listing: TableFiles,
    table: &TableSpec,
    source: &SparkSource,
    job_path: &str,
) -> Result<OpenTable, DataError> {
    let mut files = pin_files(context.stores, listing.files, &listing.objects).await?;
    spark_listing::keep_bound_files(&mut files, source, &table.path)?;
    let mut partition_columns = list_partition_columns(&files, table, source)?;
    let file_table = partitions::without_partition_declarations(table, &partition_columns);
    if listing.format == TableFormat::Files {
        // A directory such as `size=3` must not be taken for the column of the listing.
        let mut opened = file_format(listing.format).open(context, files, &file_table, job_path).await?;
        opened.columns.iter_mut().for_each(|column| column.name.insert(0, '_'));
        let is_reserved = |name: &str| opened.column(name).is_some() || matches!(name, "_version" | "_modified_ns");
        if let Some(column) = partition_columns.iter().find(|column| is_reserved(&column.name)) {
            let error = JobError::at("", format!("a partition column cannot be named `{}`", column.name));
            return Err(error.hint("rename its directories, or set the option recursiveFileLookup").into());
        }
        let mut opened = opened.with_partitions(&partition_columns);
        spark_listing::add_version_columns(&mut opened, source);
        return Ok(opened);
    }

    files.retain(|file| file.size > 0);
    let mut opened = match &source.reader {
        Some(reader) => open_text(files, listing.format, reader)?,
        None => file_format(listing.format).open(context, files, &file_table, job_path).await?,
    };
    if source.reader.as_ref().is_some_and(|reader| reader.output != ReaderOutput::Rows) {
        partition_columns.clear();
    }
    for column in &partition_columns {
        opened.prefer_directory(column, job_path)?;
    }
    opened.warnings.extend(listing.warning);
    Ok(opened.with_partitions(&partition_columns))
}

/// A column that the table declares is a string, which the client casts.
fn list_partition_columns(files: &[PinnedFile], table: &TableSpec, source: &SparkSource) -> Result<Vec<ColumnSpec>, JobError> {
    let paths: Vec<&str> = files.iter().map(|file| file.path.as_str()).collect();
    let (_, names) = spark_listing::select_paths(&paths, source)?;
    let to_column = |name: &str| {
        let is_string = source.keeps_partition_strings || table.schema.contains_key(name);
        let data_type = if is_string { DataType::Utf8 } else { spark_listing::infer_partition_type(&paths, name) };
        ColumnSpec::new(name.to_owned(), types::name(&data_type))
    };
    Ok(names.into_iter().map(to_column).collect())
}

fn open_text(mut files: Vec<PinnedFile>, format: TableFormat, settings: &SparkReader) -> Result<OpenTable, JobError> {
    let reader = TextReader::try_new(format, settings).map_err(|error| JobError::at("", crate::frontend::message(&error)))?;
    if settings.output == ReaderOutput::FirstRecord {
        files.sort_by_key(|file| Reverse(file.size));
    }
    let mut text_bytes = 0;
    for file in &mut files {
        file.decoding = spark_listing::choose_decoding(file, reader.encoding())?;
        let is_compressed = file.decoding.as_ref().is_some_and(|decoding| decoding.compression.is_some());
        text_bytes += file.size * if is_compressed { COMPRESSION_RATIO } else { 1 };
    }

    let fields = reader.list_columns();
    let columns = fields.iter().map(|field| ColumnSpec::new(field.name().clone(), types::name(field.data_type())));
    Ok(OpenTable {
        format,
        source: DatasetSource::Spark(format, Box::new(settings.clone())),
        files,
        columns: columns.collect(),
        incomplete_columns: Vec::new(),
        units: Vec::new(),
        partitions: TablePartitions::default(),
        has_log_metadata: false,
        has_mixed_schemas: false,
        stats: TableFileStats::Rows { rows: reader.estimate_rows(text_bytes) },
        warnings: Vec::new(),
    })
}
