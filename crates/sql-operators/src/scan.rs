//! Table scans: a DataFusion `TableProvider` over the files of a table, each *pinned* to the version that the job first
//! saw.
//!
//! The scans are ordinary DataFusion file scans, so a plan can be serialized and run by any process with the same
//! object stores. They give the same types, nulls and errors as Sheaf's own readers.
//!
//! * The path of each file includes its pinned version ([`pinned`]), so reading a changed file fails in every process.
//! * A Parquet scan carries its filter, by which a task [prunes row groups](crate::scan::row_group_pruning).
//! * Below a filter or a top-N, a task makes a Parquet scan [selective], so that it decodes few unwanted rows.
//! * CSV columns are scanned as strings and parsed by `from_text` above the scan. DataFusion's typed CSV scan parses
//!   numbers and timestamps differently. Unlike in Sheaf's own reader, a parse error names the column and the value but
//!   not the file and the record.
//! * When a task starts, `csv_source` replaces DataFusion's CSV decoder with a faster one.
//!
//! The scan supports projection and predicate pushdown.

mod column_layout;
pub(crate) mod csv_source;
mod edited_footers;
mod file_list;
pub(crate) mod file_ranges;
mod line_ranges;
mod plan_path;
pub mod read_files;
pub mod row_group_pruning;
pub mod row_positions;
pub mod row_source;
pub(crate) mod scalar_subqueries;
pub mod scan_order;
pub mod selective;
pub(crate) mod snapshot_files;
mod spark_files;
mod statistics;

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::AsArray;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::config::{CsvOptions as EngineCsv, TableParquetOptions};
use datafusion::common::parquet_config::{DFTimeUnit, RowGroupRangeAssignment};
use datafusion::common::{DFSchema, DataFusionError, Result as QueryResult, ScalarValue, Statistics};
use datafusion::datasource::TableType;
use datafusion::datasource::empty::EmptyTable;
use datafusion::datasource::listing::PartitionedFile;
use datafusion::datasource::physical_plan::parquet::CachedParquetFileReaderFactory;
use datafusion::datasource::physical_plan::{CsvSource, FileGroup, FileScanConfigBuilder, FileSource, ParquetSource};
use datafusion::datasource::source::DataSourceExec;
use datafusion::datasource::table_schema::TableSchema;
use datafusion::execution::object_store::ObjectStoreUrl;
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown};
use datafusion::physical_expr::expressions::{Column, Literal};
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::projection::ProjectionExec;
use object_store::ObjectMeta;
use sheaf_data_formats::parquet_file::FooterSummary;
use sheaf_data_formats::table::{self, OpenTable, TableFileStats, TablePartitions, row_position};
use sheaf_data_formats::types::{self, ColumnSpec};
use sheaf_data_formats::{formats, pinned};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::PinnedFile;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_sql_core::forward_scan;
use sheaf_sql_functions::default_dialect::from_text::{ConversionSpec, from_text};
use sheaf_sql_functions::text_formats::files::TextReader;
use sheaf_table_spec::spark_source::SparkReader;
use sheaf_table_spec::{CsvOptions, TableFormat};

use self::column_layout::ColumnLayoutProvider;
use self::file_ranges::{FileParts, RANGE_BYTES};
use self::row_group_pruning::RowGroupPruner;
use self::row_positions::RowPositionExec;
use self::statistics::ScanProperties;
use crate::expressions::short_circuit::guard_predicate;

/// The result of planning a scan.
type ScanPlanResult = QueryResult<Arc<dyn ExecutionPlan>>;

/// Returns a DataFusion table provider for a pinned table. Nothing is read yet.
pub fn table_provider(stores: &StoreRegistry, name: &str, table: &OpenTable) -> Result<Arc<dyn TableProvider>, DataError> {
    let internal = |message: &str| DataError::internal(format!("table {name}"), message);
    // A Delta table may have no files.
    let Some(first_file) = table.files.first() else {
        return Ok(Arc::new(EmptyTable::new(table::planning_schema(&table.columns))));
    };
    if let Some(stored) = column_layout::to_stored_layout(table) {
        return Ok(Arc::new(ColumnLayoutProvider::new(table, table_provider(stores, name, &stored)?)));
    }
    let url = pinned::store_url(first_file)?;
    let format = table.source.format().ok_or_else(|| internal("materialized rows must be read by the shard reader"))?;
    let files = table.files.iter().map(|file| pinned_meta_in_store(stores, file, &url)).collect::<Result<Vec<_>, _>>()?;
    if format == TableFormat::Files {
        let provider = file_list::FileListProvider::try_new(url, table, &files).map_err(|e| internal(&e.strip_backtrace()))?;
        return Ok(Arc::new(provider));
    }
    let mut provider = PinnedTableProvider {
        name: name.to_owned(),
        url,
        files,
        columns: table.columns.clone(),
        schema: table::planning_schema(&table.columns),
        format,
        csv_options: table.source.csv_options().cloned().unwrap_or_default(),
        properties: statistics::scan_properties(&table.stats, &table.columns, table.partitions.columns.len())?,
        partitions: table.partitions.clone(),
        first_splits: Vec::new(),
        file_parts: count_file_parts(table),
        footers: if let TableFileStats::Parquet(footers) = &table.stats { Some(Arc::clone(footers)) } else { None },
        spark_reader: table.source.spark_reader().cloned().map(Box::new),
    };
    if let Some(settings) = table.source.spark_reader() {
        let reader = TextReader::try_new(format, settings).map_err(|e| internal(&e.strip_backtrace()))?;
        provider.properties.splittable = reader.is_splittable() && table.files.iter().all(|file| file.decoding.is_none());
        provider.properties.statistics = provider.properties.statistics.to_inexact();
    }
    let split_counts = provider.files.iter().map(|file| provider.count_splits(file, /* is_numbered */ true));
    provider.first_splits = split_counts
        .scan(0, |next: &mut usize, count| {
            *next += count;
            Some(*next - count)
        })
        .collect();
    Ok(Arc::new(provider))
}

/// Returns the largest number of parts into which each file can be divided.
fn count_file_parts(table: &OpenTable) -> Vec<u64> {
    match &table.stats {
        TableFileStats::Parquet(footers) => {
            let mut row_groups = vec![0; table.files.len()];
            footers.units.iter().for_each(|unit| row_groups[unit.file as usize] += 1);
            row_groups
        }
        TableFileStats::Text { splittable: false, .. } => vec![1; table.files.len()],
        _ => table.files.iter().map(|file| if file.decoding.is_none() { u64::MAX } else { 1 }).collect(),
    }
}

/// Returns the object metadata of a pinned file. Fails unless the file is in the store at `url`.
fn pinned_meta_in_store(stores: &StoreRegistry, file: &PinnedFile, url: &ObjectStoreUrl) -> Result<ObjectMeta, DataError> {
    match pinned::store_url(file)? == *url {
        true => pinned::pinned_object_meta(stores, file),
        false => Err(DataError::internal(&file.location, "the files of a table must all be in the same object store")),
    }
}

/// A DataFusion table provider over a fixed list of pinned files.
#[derive(Debug, Clone)]
struct PinnedTableProvider {
    name: String,
    url: ObjectStoreUrl,
    files: Vec<ObjectMeta>,
    columns: Vec<ColumnSpec>,
    schema: SchemaRef,
    format: TableFormat,
    /// The CSV options, if the files are CSV.
    csv_options: CsvOptions,
    spark_reader: Option<Box<SparkReader>>,
    properties: ScanProperties,
    partitions: TablePartitions,
    /// The number of the first [split](row_position) of each file.
    first_splits: Vec<usize>,
    /// The number of parts into which each file can be divided.
    file_parts: Vec<u64>,
    /// The summary of all footers, if the files are Parquet files with the table's columns.
    footers: Option<Arc<FooterSummary>>,
}

impl TableProvider for PinnedTableProvider {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    fn statistics(&self) -> Option<Statistics> {
        Some(self.properties.statistics.clone())
    }

    /// Filters are only used to prune files and row groups, so DataFusion must still evaluate them above the scan.
    fn supports_filters_pushdown(&self, filters: &[&Expr]) -> QueryResult<Vec<TableProviderFilterPushDown>> {
        let can_prune = |filter: &Expr| {
            self.is_partition_filter(filter)
                || (formats::file_format(self.format).supports_pruning() && self.can_prune_row_groups(filter))
        };
        let pushdown = |filter: &&Expr| match can_prune(filter) {
            true => TableProviderFilterPushDown::Inexact,
            false => TableProviderFilterPushDown::Unsupported,
        };
        Ok(filters.iter().map(pushdown).collect())
    }

    forward_scan!(PinnedTableProvider);
}

impl PinnedTableProvider {
    async fn plan_scan(
        &self,
        state: &dyn Session,
        projection: Option<&[usize]>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> QueryResult<Arc<dyn ExecutionPlan>> {
        let columns = projection.map_or_else(|| (0..self.schema.fields().len()).collect(), <[usize]>::to_vec);
        table::check_readable(&self.columns, &columns, &format!("tables.{}", self.name))
            .map_err(|e| DataFusionError::External(Box::new(e)))?;
        let (partition_filters, filters): (Vec<Expr>, Vec<Expr>) =
            filters.iter().cloned().partition(|f| self.is_partition_filter(f));
        let table = self.keep_files([self.prune_partitions(state, partition_filters)?, self.prune_by_bounds(state, &filters)?]);
        match self.format {
            _ if self.spark_reader.is_some() => table.scan_rows(state, self.format, columns, limit),
            TableFormat::Parquet | TableFormat::Delta | TableFormat::Iceberg => {
                table.scan_parquet(state, columns, &filters, limit)
            }
            TableFormat::Files => Err(DataFusionError::Internal("a table of files has its own provider".to_owned())),
            TableFormat::Csv => table.scan_csv(state, columns, limit),
            TableFormat::Json
            | TableFormat::Arrow
            | TableFormat::Avro
            | TableFormat::Orc
            | TableFormat::Excel
            | TableFormat::Text
            | TableFormat::Webdataset
            | TableFormat::Libsvm => table.scan_rows(state, self.format, columns, limit),
        }
    }
}

impl PinnedTableProvider {
    /// Returns whether a predicate is deterministic and refers only to partition columns.
    fn is_partition_filter(&self, filter: &Expr) -> bool {
        let columns = filter.column_refs();
        let is_partition_column =
            |name: &str| self.partitions.columns.iter().any(|column| column.name == name && column.kind != types::ROW_POSITION);
        !filter.is_volatile() && !columns.is_empty() && columns.iter().all(|column| is_partition_column(&column.name))
    }

    /// Returns whether the partition values of each file satisfy the predicates, if that is known.
    fn prune_partitions(&self, state: &dyn Session, predicates: Vec<Expr>) -> QueryResult<Option<Vec<bool>>> {
        let Some(predicate) = conjunction(predicates) else { return Ok(None) };
        let files = self.partitions.to_record_batch()?;
        let schema = DFSchema::try_from(files.schema())?;
        let predicate = state.create_physical_expr(guard_predicate(predicate, &schema)?, &schema)?;
        // The filter above the scan reports the error, unless a test of another column removes the rows that cause it.
        let Ok(matches) = predicate.evaluate(&files) else { return Ok(None) };
        Ok(Some(matches.into_array(files.num_rows())?.as_boolean().iter().map(|matches| matches == Some(true)).collect()))
    }

    /// Returns whether the bounds of each file allow a row that satisfies the predicates, if they exclude any file.
    fn prune_by_bounds(&self, state: &dyn Session, predicates: &[Expr]) -> QueryResult<Option<Vec<bool>>> {
        let bounds = self.footers.as_ref().and_then(|footers| footers.describe_bounds(&self.columns));
        let Some((bounds, predicate)) = bounds.zip(conjunction(predicates.iter().cloned())) else { return Ok(None) };
        let predicate = state.create_physical_expr(predicate, &DFSchema::try_from(Arc::clone(&self.schema))?)?;
        let may_match = RowGroupPruner::try_new(&predicate, &self.schema).and_then(|pruner| pruner.test_files(&bounds));
        Ok(may_match.filter(|may_match| may_match.len() == self.files.len() && may_match.contains(&false)))
    }

    /// Returns the table with only the files that all tests keep. If there is none, the first file is kept.
    fn keep_files(&self, tests: [Option<Vec<bool>>; 2]) -> Cow<'_, Self> {
        if tests.iter().all(Option::is_none) {
            return Cow::Borrowed(self);
        }
        let mut selected: Vec<usize> =
            (0..self.files.len()).filter(|index| tests.iter().flatten().all(|keeps| keeps[*index])).collect();
        if selected.is_empty() {
            selected.push(0);
        }
        let mut table = self.clone();
        table.files = selected.iter().map(|index| self.files[*index].clone()).collect();
        table.first_splits = selected.iter().map(|index| self.first_splits[*index]).collect();
        table.file_parts = selected.iter().map(|index| self.file_parts[*index]).collect();
        table.partitions.values = selected.iter().filter_map(|index| self.partitions.values.get(*index).cloned()).collect();
        table.properties.statistics = table.properties.statistics.to_inexact();
        Cow::Owned(table)
    }

    /// Plans a scan of whole files with a [`RowFormat`] decoder, or of splits with Spark's reader.
    fn scan_rows(&self, state: &dyn Session, format: TableFormat, columns: Vec<usize>, limit: Option<usize>) -> ScanPlanResult {
        let decoder = row_source::RowDecoder { format, spark_reader: self.spark_reader.clone() };
        let mut source = row_source::RowSource::new(decoder, self.scan_schema(Arc::clone));
        source.is_splittable &= self.find_row_position(&columns).is_none();
        self.data_source(state, Arc::new(source), columns, limit)
    }

    /// Plans a scan with DataFusion's `ParquetSource`.
    fn scan_parquet(
        &self,
        state: &dyn Session,
        columns: Vec<usize>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> QueryResult<Arc<dyn ExecutionPlan>> {
        let cache = state.runtime_env().cache_manager.get_file_metadata_cache();
        let store = state.runtime_env().object_store(&self.url)?;
        let by_name = columns_by_name(&self.columns);
        // Unannotated strings, UUIDs, durations and Spark vectors are scanned in their stored types and converted later.
        let stored_type = |name: &str| {
            let column = by_name.get(name)?;
            let stored_types = [
                (types::UNMARKED_UTF8, DataType::Binary),
                (types::UUID, DataType::FixedSizeBinary(16)),
                (types::VECTOR, types::spark_vector()),
            ];
            let stored = stored_types.into_iter().find(|(kind, _)| *kind == column.kind);
            stored.map(|(_, data_type)| data_type).or_else(|| types::parse_duration(&column.kind))
        };
        let to_stored_field = |field: &Arc<Field>| match stored_type(field.name()) {
            Some(data_type) => Arc::new(Field::new(field.name(), data_type, true)),
            None => Arc::clone(field),
        };
        let mut source = ParquetSource::new(self.scan_schema(to_stored_field))
            .with_table_parquet_options(parquet_options(state))
            .with_parquet_file_reader_factory(Arc::new(CachedParquetFileReaderFactory::new(store, cache)));
        if let Some(predicate) = conjunction(filters.iter().cloned()) {
            let schema = DFSchema::try_from(Arc::clone(&self.schema))?;
            source = source.with_predicate(state.create_physical_expr(predicate, &schema)?);
        }
        let needs_conversion = columns.iter().any(|column| stored_type(self.schema.field(*column).name()).is_some());
        let scan = self.data_source(state, Arc::new(source), columns.clone(), limit)?;
        if needs_conversion {
            self.project_typed_values(state, scan, columns, |name| stored_type(name).map(|_| CsvOptions::default()))
        } else {
            Ok(scan)
        }
    }

    /// Plans a CSV scan that reads all columns as strings, with a projection above it that parses them.
    fn scan_csv(&self, state: &dyn Session, columns: Vec<usize>, limit: Option<usize>) -> QueryResult<Arc<dyn ExecutionPlan>> {
        let options = &self.csv_options;
        let to_string_field = |field: &Arc<Field>| Arc::new(Field::new(field.name(), DataType::Utf8, true));
        let datafusion_options = EngineCsv {
            has_header: Some(options.header),
            delimiter: options.delimiter.map_or(b',', |delimiter| delimiter as u8),
            quote: options.quote.map_or(b'"', |quote| quote as u8),
            escape: options.escape.map(|escape| escape as u8),
            comment: options.comment.map(|comment| comment as u8),
            // This keeps the optimizer from dividing the files or their splits.
            newlines_in_values: Some(!self.properties.splittable || self.find_row_position(&columns).is_some()),
            ..EngineCsv::default()
        };
        let source = Arc::new(CsvSource::new(self.scan_schema(to_string_field)).with_csv_options(datafusion_options));
        let scan = self.data_source(state, source, columns.clone(), limit)?;
        let file_columns = columns_by_name(&self.columns[..self.columns.len() - self.partitions.columns.len()]);
        // A string column needs no parsing unless the table has null markers.
        let needs_parsing = |name: &str| {
            let column = file_columns.get(name);
            column.is_some_and(|column| types::parse(&column.kind) != Some(DataType::Utf8) || !options.null.is_empty())
        };
        if columns.is_empty() {
            Ok(scan)
        } else {
            self.project_typed_values(state, scan, columns, |name| needs_parsing(name).then(|| options.clone()))
        }
    }

    /// Adds a projection above a scan that converts columns to their table types. `conversion` returns the parse
    /// options for a column, or `None` if it needs no conversion.
    fn project_typed_values(
        &self,
        state: &dyn Session,
        scan: Arc<dyn ExecutionPlan>,
        columns: Vec<usize>,
        conversion: impl Fn(&str) -> Option<CsvOptions>,
    ) -> QueryResult<Arc<dyn ExecutionPlan>> {
        let (input_schema, config) = (scan.schema(), Arc::new(state.config_options().clone()));
        let to_projection_expr = |(index, column): (usize, usize)| {
            let field = self.schema.field(column);
            let raw_column = Arc::new(Column::new(field.name(), index)) as Arc<dyn PhysicalExpr>;
            let Some(csv) = conversion(field.name()) else { return Ok((raw_column, field.name().clone())) };
            let conversion = ConversionSpec { column: field.name().clone(), kind: types::name(field.data_type()), csv };
            let conversion = serde_json::to_string(&conversion).map_err(|e| DataFusionError::External(Box::new(e)))?;
            let arguments = vec![raw_column, Arc::new(Literal::new(ScalarValue::Utf8(Some(conversion)))) as _];
            let conversion_call = ScalarFunctionExpr::try_new(from_text(), arguments, &input_schema, Arc::clone(&config))?;
            Ok((Arc::new(conversion_call) as _, field.name().clone()))
        };
        let values = columns.into_iter().enumerate().map(to_projection_expr).collect::<QueryResult<Vec<_>>>()?;
        Ok(Arc::new(ProjectionExec::try_new(values, scan)?))
    }

    /// Returns the schema of the scan: the file columns, each mapped by `map_field`, and the partition columns.
    fn scan_schema(&self, map_field: impl Fn(&Arc<Field>) -> Arc<Field>) -> TableSchema {
        let file_columns = self.schema.fields().len() - self.partitions.columns.len();
        let fields: Vec<_> = self.schema.fields()[..file_columns].iter().map(map_field).collect();
        TableSchema::builder(Arc::new(Schema::new(fields))).with_table_partition_cols(self.partitions.fields()).build()
    }

    /// Returns the plan node that scans the table's files with `source`.
    fn data_source(
        &self,
        state: &dyn Session,
        source: Arc<dyn FileSource>,
        columns: Vec<usize>,
        limit: Option<usize>,
    ) -> QueryResult<Arc<dyn ExecutionPlan>> {
        // Group the files in table order. DataFusion's own grouping would sort them by path, which begins with the
        // pinned version.
        let file = |(i, meta): (usize, &ObjectMeta)| {
            let partition_values = self.partitions.values.get(i).cloned().unwrap_or_default();
            let file = PartitionedFile { partition_values, ..PartitionedFile::new_from_meta(meta.clone()) };
            if meta.size > RANGE_BYTES { file.with_extension(FileParts(self.file_parts[i])) } else { file }
        };
        let files = self.files.iter().enumerate().map(file);
        let position_column = self.find_row_position(&columns);
        let is_numbered = position_column.is_some();
        let files: Vec<PartitionedFile> = match is_numbered || self.spark_reader.is_some() {
            true => files.zip(&self.first_splits).flat_map(|(file, first)| self.split_file(&file, *first, is_numbered)).collect(),
            false => files.collect(),
        };
        let files_per_group = files.len().div_ceil(state.config().target_partitions().max(1)).max(1);
        let groups = files.chunks(files_per_group).map(|files| FileGroup::new(files.to_vec())).collect();
        // The CSV decoder clears a buffer for a whole batch of fields, however few rows the file has.
        let csv_batch_rows = sheaf_data_formats::text::batch_rows(self.columns.len());
        let batch_size =
            (self.format == TableFormat::Csv && csv_batch_rows < state.config().batch_size()).then_some(csv_batch_rows);
        let config = FileScanConfigBuilder::new(self.url.clone(), source)
            .with_batch_size(batch_size)
            .with_file_groups(groups)
            .with_statistics(self.properties.statistics.clone())
            .with_projection_indices(Some(columns))?
            .with_limit(limit)
            .build();
        let scan: Arc<dyn ExecutionPlan> = DataSourceExec::from_data_source(config);
        let Some(column) = position_column else { return Ok(scan) };
        Ok(Arc::new(RowPositionExec::new(scan, column)))
    }

    /// Returns the index of the row position among the columns that a scan reads.
    fn find_row_position(&self, columns: &[usize]) -> Option<usize> {
        let position = row_position::find_column(&self.columns)?;
        columns.iter().position(|column| *column == position)
    }

    /// The position of a row of JSON or text is its line in the file, so those have splits only if it is not read.
    fn count_splits(&self, file: &ObjectMeta, is_numbered: bool) -> usize {
        let has_splits = matches!(self.format, TableFormat::Csv | TableFormat::Orc) || !is_numbered;
        let is_splittable = has_splits && self.properties.splittable;
        if is_splittable { file.size.div_ceil(row_position::SPLIT_BYTES).max(1) as usize } else { 1 }
    }

    /// Returns the splits of a file, each with the position of its first row as its last partition value.
    fn split_file(&self, file: &PartitionedFile, first_split: usize, is_numbered: bool) -> Vec<PartitionedFile> {
        let count = self.count_splits(&file.object_meta, is_numbered);
        let offset = |index: usize| (index as u64 * row_position::SPLIT_BYTES).min(file.object_meta.size) as i64;
        let to_split = |index: usize| {
            let mut split = if count == 1 { file.clone() } else { file.clone().with_range(offset(index), offset(index + 1)) };
            if row_position::find_column(&self.columns).is_some() {
                split.partition_values.pop();
                split.partition_values.push(ScalarValue::from(row_position::first_position(first_split + index)));
            }
            split
        };
        (0..count).map(to_split).collect()
    }

    /// Returns whether a predicate can be used to prune row groups.
    fn can_prune_row_groups(&self, filter: &Expr) -> bool {
        let columns = filter.column_refs();
        !filter.is_volatile()
            && !columns.is_empty()
            && columns.iter().all(|c| self.schema.index_of(&c.name).is_ok_and(|i| self.properties.prunable[i]))
    }
}

fn columns_by_name(columns: &[ColumnSpec]) -> HashMap<&str, &ColumnSpec> {
    columns.iter().map(|column| (column.name.as_str(), column)).collect()
}

/// Returns the Parquet options for a scan. INT96 timestamps are read as microseconds, as in Sheaf's own reader, and
/// statistics, page indexes and Bloom filters are left to [`crate::scan::row_group_pruning`].
fn parquet_options(state: &dyn Session) -> TableParquetOptions {
    let mut global = state.config_options().execution.parquet.clone();
    global.coerce_int96 = Some(DFTimeUnit::Microsecond);
    global.coerce_int96_tz = None;
    // A selective scan assigns row groups to splits in the same way.
    global.row_group_range_assignment = RowGroupRangeAssignment::StartOffset;
    global.pushdown_filters = false;
    global.pruning = false;
    global.enable_page_index = false;
    global.bloom_filter_on_read = false;
    TableParquetOptions { global, ..TableParquetOptions::default() }
}
