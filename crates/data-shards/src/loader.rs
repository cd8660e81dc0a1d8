//! Load unit reading: fetches a Parquet row group or a run of CSV records, decodes it, applies the job's row-wise `prepare`
//! query and computes row ids. The shard reader builds shards from the resulting batches.
//!
//! Decoding and evaluation run on a blocking thread, which sends batches to the reader through a bounded channel. The
//! reader decodes small files itself, because waking a thread for each would cost more than their rows.

mod decoded_batches;

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use arrow::array::{ArrayRef, Int64Array, RecordBatch, UInt32Array, new_null_array};
use arrow::compute::{FilterBuilder, take};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::ScalarValue;
use sheaf_data_formats::columns::batches::{BATCH_ROWS, as_string_dictionary, new_batch_with_dictionaries};
use sheaf_data_formats::columns::rowid;
use sheaf_data_formats::lake::deleted_rows::DeletedRows;
use sheaf_data_formats::parquet_file::{ParquetFile, SegmentedFile};
use sheaf_data_formats::source::{DatasetSource, LoadUnit};
use sheaf_data_formats::table::{self, TablePartitions, row_position};
use sheaf_data_formats::{text, types};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::PinnedFile;
use sheaf_data_storage::stores::{StoreRegistry, is_remote};
use sheaf_errors::suggest::suggest_name;
use sheaf_numeric::hash::FileRowIds;
use sheaf_sql_operators::scan::row_group_pruning::RowGroupPruner;
use sheaf_sql_planner::frontend::{self, SqlTable};
use sheaf_sql_planner::rowwise::RowwiseQuery;
use sheaf_sql_planner::session::create_session;
use sheaf_sql_spec::SqlQuery;
use tokio::sync::OnceCell;

use crate::arrow_shards::ArrowShardFiles;
use crate::file_columns::{self, TableRowGroup};
use crate::lookup_tables::load_lookups;
use crate::paged_file_list::StageDataset;
use crate::{Dataset, spark_units};
pub use decoded_batches::DecodedBatches;

/// The number of batches that are buffered between the decoder and the reader.
pub const BUFFERED_BATCHES: usize = 2;
/// The number of small files that a loader keeps open. Each holds its content in memory.
const MAX_OPEN_SMALL_FILES: usize = 32;

/// A batch of prepared rows with their row ids. `ids` is empty if row ids were not requested.
#[derive(Debug, Clone)]
pub struct PreparedBatch {
    /// The rows.
    pub batch: RecordBatch,
    /// The id of each row.
    pub ids: Vec<u128>,
}

impl PreparedBatch {
    /// Returns the rows `start..start + length`.
    pub fn slice(self, start: usize, length: usize) -> Self {
        if start == 0 && length == self.rows() {
            return self;
        }
        let ids = if self.ids.is_empty() { Vec::new() } else { self.ids[start..start + length].to_vec() };
        Self { batch: self.batch.slice(start, length), ids }
    }

    /// Returns the number of rows.
    pub fn rows(&self) -> usize {
        self.batch.num_rows()
    }
}

/// The source of row ids.
#[derive(Debug, Clone)]
enum RowIdSource {
    /// A hash of these key columns of the query's result.
    Keyed(Vec<usize>),
    /// A hash of the table name, the file path and the row number.
    Physical,
    /// The ids are stored in this column of the query's result.
    Stored(usize),
    /// Row ids are not needed.
    Disabled,
}

/// The row-wise `prepare` query of a dataset, compiled for a subset of its columns.
#[derive(Debug)]
pub struct CompiledPrepare {
    query: RowwiseQuery,
    /// The indexes of the columns that the query reads from the files, and their types.
    file_columns: (Vec<usize>, Vec<DataType>),
    ids: RowIdSource,
    /// The indexes of the output columns in the query's result.
    output_indices: Vec<usize>,
    /// The string columns that may stay dictionaries, as their positions in the output and among the query's inputs.
    dictionaries: Vec<(usize, usize)>,
    /// The schema of the output.
    pub schema: SchemaRef,
    /// Whether every small table is within the size limit, and has at most one row for each key. The query fails otherwise.
    pub has_usable_lookups: bool,
    /// Whether the caller keeps only a few batches at a time, so that shorter batches of wide rows save memory.
    pub is_streamed: bool,
    /// Whether the same holds for rows with long strings.
    pub streams_long_strings: bool,
}

impl CompiledPrepare {
    /// Compiles the query for the named columns, or for all if `columns` is `None`. The output has the column order of
    /// the dataset. `ids` selects whether row ids are computed.
    pub async fn compile(
        dataset: &Dataset,
        stores: &StoreRegistry,
        columns: Option<&[String]>,
        ids: bool,
    ) -> Result<Self, DataError> {
        let output_columns = resolve_columns(dataset, columns)?;
        let key: &[String] = if ids { &dataset.key } else { &[] };
        let mut names = output_columns.clone();
        names.extend(key.iter().filter(|k| !output_columns.contains(k)).cloned());
        let is_materialized = dataset.source == DatasetSource::Materialized;
        let mut query = match is_materialized || is_unmodified_table(dataset) {
            true => identity_query(dataset, &names, ids && is_materialized)?,
            false => compile_query(dataset, stores, &names).await?,
        };
        let has_usable_lookups = query.lookups_mut().all(|join| join.has_unique_keys());
        let positions = types::index_by_name(&query.schema);
        let position = |name: &String| find_position(&positions, name);
        let ids = match (ids, is_materialized) {
            (false, _) => RowIdSource::Disabled,
            (true, true) => RowIdSource::Stored(query.schema.fields().len() - 1),
            (true, false) if key.is_empty() => RowIdSource::Physical,
            (true, false) => RowIdSource::Keyed(key.iter().map(position).collect::<Result<_, _>>()?),
        };
        let output_indices = output_columns.iter().map(position).collect::<Result<Vec<_>, _>>()?;
        let schema = Arc::new(query.schema.project(&output_indices).map_err(|e| DataError::internal("prepared columns", e))?);
        let table_types = source_types(dataset);
        let stored_columns = query.source_columns.iter().filter(|i| **i < table_types.len() - dataset.extras.partition_columns);
        let file_columns = stored_columns.map(|i| (*i, table_types[*i].clone())).unzip();
        // A query without columns only counts rows.
        let is_streamed = names.is_empty();
        Ok(Self {
            query,
            file_columns,
            ids,
            output_indices,
            dictionaries: Vec::new(),
            schema,
            has_usable_lookups,
            is_streamed,
            streams_long_strings: false,
        })
    }

    /// Lets the string columns that the query only copies keep their Parquet dictionaries.
    pub fn keep_dictionaries(&mut self) {
        let inputs = self.query.find_copied_inputs();
        let key: &[usize] = if let RowIdSource::Keyed(columns) = &self.ids { columns } else { &[] };
        let (columns, types) = &self.file_columns;
        let strings: HashSet<&usize> =
            columns.iter().zip(types).filter(|(_, ty)| **ty == DataType::Utf8).map(|(i, _)| i).collect();
        let is_kept = |input: &usize| {
            strings.contains(&self.query.source_columns[*input]) && key.iter().all(|column| inputs[*column] != Some(*input))
        };
        let outputs = self.output_indices.iter().enumerate();
        self.dictionaries = outputs.filter_map(|(output, index)| Some((output, inputs[*index].filter(is_kept)?))).collect();
    }

    /// Returns whether the query can drop rows.
    pub(crate) fn has_filter(&self) -> bool {
        self.query.has_filter()
    }

    /// Evaluates the query on one batch of the table. `first_row` is the position of the batch's first row in its file.
    fn evaluate_batch(
        &self,
        mut columns: Vec<ArrayRef>,
        rows: usize,
        file: &FileOrigin,
        first_row: u64,
    ) -> Result<PreparedBatch, DataError> {
        // Dictionaries bypass the query, which is planned for plain strings and gets nulls in their place.
        let mut dictionaries: Vec<_> =
            self.dictionaries.iter().map(|&(output, input)| (output, input, Arc::clone(&columns[input]))).collect();
        dictionaries.retain(|(_, _, column)| as_string_dictionary(column).is_some());
        for (_, input, _) in &dictionaries {
            columns[*input] = new_null_array(&DataType::Utf8, rows);
        }
        let evaluated = self.query.evaluate(columns, rows).map_err(|e| {
            let end_row = first_row + rows as u64;
            let message = format!("`prepare` failed in rows {first_row} to {end_row}: {}", frontend::message(&e));
            DataError::Input { subject: file.location.clone(), message, code: frontend::find_error_code(&e) }
        })?;
        let ids = self.row_ids(&evaluated.batch, &evaluated.source_rows, file, first_row)?;
        let mut columns: Vec<ArrayRef> = self.output_indices.iter().map(|i| Arc::clone(evaluated.batch.column(*i))).collect();
        let rows = evaluated.batch.num_rows();
        for (output, _, dictionary) in dictionaries {
            columns[output] = match dictionary.len() == rows {
                true => dictionary,
                false => take(&dictionary, &evaluated.source_rows, None).map_err(|e| DataError::internal("prepared rows", e))?,
            };
        }
        let batch =
            new_batch_with_dictionaries(&self.schema, columns, rows).map_err(|e| DataError::internal("prepared rows", e))?;
        Ok(PreparedBatch { batch, ids })
    }

    /// Returns the indexes of the table columns that the query reads.
    pub fn source_columns(&self) -> &[usize] {
        &self.query.source_columns
    }

    /// Returns the row ids of an evaluated batch. `selected_rows` holds the input position of each row that passed the
    /// filter.
    fn row_ids(
        &self,
        batch: &RecordBatch,
        selected_rows: &UInt32Array,
        file: &FileOrigin,
        first_row: u64,
    ) -> Result<Vec<u128>, DataError> {
        match &self.ids {
            RowIdSource::Disabled => Ok(Vec::new()),
            RowIdSource::Keyed(columns) => rowid::from_key(batch, columns),
            RowIdSource::Stored(column) => rowid::from_array(batch.column(*column)),
            RowIdSource::Physical => {
                let mut rows = FileRowIds::new(&file.table, &file.path);
                Ok(selected_rows.values().iter().map(|row| rows.row_id(first_row + u64::from(*row))).collect())
            }
        }
    }
}

/// Identifies a file in row ids and error messages.
#[derive(Debug, Clone)]
struct FileOrigin {
    table: String,
    path: String,
    location: String,
}

/// Returns the requested column names in the order of the dataset, or an error for an unknown name.
fn resolve_columns(dataset: &Dataset, columns: Option<&[String]>) -> Result<Vec<String>, DataError> {
    let all_names = dataset.columns.iter().map(|c| c.name.clone());
    let Some(columns) = columns else { return Ok(all_names.collect()) };
    let known_names: HashSet<&String> = dataset.columns.iter().map(|c| &c.name).collect();
    if let Some(unknown) = columns.iter().find(|name| !known_names.contains(name)) {
        let available = dataset.columns.iter().map(|c| c.name.as_str());
        let hint = suggest_name(unknown, available, "the prepared rows have");
        return Err(DataError::input("rows", format!("column `{unknown}` not found; {hint}")));
    }
    let columns: HashSet<&String> = columns.iter().collect();
    Ok(all_names.filter(|name| columns.contains(name)).collect())
}

fn find_position(positions: &HashMap<&str, usize>, name: &str) -> Result<usize, DataError> {
    positions.get(name).copied().ok_or_else(|| DataError::internal("prepared columns", format!("column `{name}` not found")))
}

/// Returns the types of the columns in the dataset's files.
fn source_types(dataset: &Dataset) -> Vec<DataType> {
    let schema = table::planning_schema(&dataset.table_columns);
    let mut types: Vec<_> = schema.fields().iter().map(|f| f.data_type().clone()).collect();
    if dataset.source == DatasetSource::Materialized {
        // A materialized file has the 128-bit row id as its last column.
        types.push(DataType::FixedSizeBinary(16));
    }
    types
}

/// Returns whether the prepared rows are exactly those of the table, so that no query has to be planned.
fn is_unmodified_table(dataset: &Dataset) -> bool {
    let is_prepared =
        |column: &types::ColumnSpec| types::parse(&column.kind).is_some_and(|ty| types::prepared_type(&ty) == Some(ty));
    dataset.sql.is_none()
        && dataset.views.is_empty()
        && dataset.extras.lookup_tables.is_empty()
        && dataset.columns == dataset.table_columns
        && dataset.columns.iter().all(is_prepared)
}

/// Returns the query for a table that holds the prepared columns. `ids` adds the row id that follows them in a
/// materialized file.
fn identity_query(dataset: &Dataset, names: &[String], ids: bool) -> Result<RowwiseQuery, DataError> {
    let schema = dataset.schema();
    let positions = types::index_by_name(&schema);
    let mut source = names.iter().map(|name| find_position(&positions, name)).collect::<Result<Vec<_>, _>>()?;
    let mut fields: Vec<_> = source.iter().map(|i| schema.field(*i).clone()).collect();
    if ids {
        source.push(schema.fields().len());
        fields.push(Field::new(rowid::ROW_ID, DataType::FixedSizeBinary(16), false));
    }
    Ok(RowwiseQuery::identity(source, Arc::new(Schema::new(fields))))
}

/// Plans the dataset's `prepare` query, or a `SELECT *` if it has none, and compiles it for the columns in `names`.
async fn compile_query(dataset: &Dataset, stores: &StoreRegistry, names: &[String]) -> Result<RowwiseQuery, DataError> {
    let now_ns = dataset.now_ns.unwrap_or_default();
    let session = create_session(stores, now_ns);
    let lookup_tables = dataset.extras.lookup_tables.iter().map(|lookup| (&lookup.table.name, &lookup.table.columns));
    let sql_tables: Vec<SqlTable> = std::iter::once((&dataset.table, &dataset.table_columns))
        .chain(lookup_tables)
        .map(|(name, columns)| SqlTable { name: name.clone(), schema: table::planning_schema(columns), provider: None })
        .collect();
    let (path, text) = match &dataset.sql {
        Some(text) => ("prepare".to_owned(), text.clone()),
        None => {
            let last_table = dataset.views.last().map_or(&dataset.table, |view| &view.name);
            (format!("tables.{last_table}"), frontend::select_all_sql(last_table))
        }
    };
    let views = frontend::to_sql_views(&dataset.views);
    let query = frontend::plan(&session, &sql_tables, &views, &SqlQuery::decode(&text), &dataset.params, now_ns, &path)
        .await?
        .without_ordering(&path);
    if dataset.extras.lookup_tables.is_empty() {
        query.row_wise_table(&path)?;
        return RowwiseQuery::compile(&session, &query.plan, Some(names), &path);
    }
    let mut compiled = RowwiseQuery::compile_with_lookups(&session, &query.plan, &dataset.table, Some(names), &path)?;
    load_lookups(&mut compiled, dataset, &session, stores).await?;
    Ok(compiled)
}

/// Fetches the load units of a dataset. The footer of each large file is read at most once.
#[derive(Debug)]
pub struct UnitLoader {
    /// The dataset. Its file list is empty if it is loaded lazily in pages, so files are looked up in `files` instead.
    pub dataset: Arc<Dataset>,
    files: StageDataset,
    table_schema: SchemaRef,
    /// The stores that the files are read from.
    pub stores: StoreRegistry,
    open_files: Mutex<OpenFiles>,
    arrow_files: ArrowShardFiles,
    text_decoders: text::DecoderPool,
    /// The query without output columns, which reads only the inputs of the filter. It is compiled when rows are first
    /// counted.
    count_query: OnceCell<Arc<CompiledPrepare>>,
    /// The test of row groups against the filter of that query.
    pruner: OnceLock<Option<RowGroupPruner>>,
}

/// The files that a loader has opened.
#[derive(Debug, Default)]
struct OpenFiles {
    by_index: BTreeMap<u32, Arc<SegmentedFile>>,
    /// The indexes of the small files, in the order in which they were opened.
    small_files: VecDeque<u32>,
    deleted_rows: BTreeMap<u32, Arc<OnceCell<Arc<DeletedRows>>>>,
}

impl OpenFiles {
    fn close(&mut self, index: u32) {
        self.by_index.remove(&index);
        self.small_files.retain(|other| *other != index);
    }
}

impl UnitLoader {
    /// Creates a loader for the files of a dataset.
    pub fn new(dataset: impl Into<StageDataset>, stores: StoreRegistry) -> Self {
        let files: StageDataset = dataset.into();
        Self {
            dataset: Arc::clone(files.without_paged_files()),
            table_schema: table::planning_schema(&files.without_paged_files().table_columns),
            files,
            stores: stores.with_input_caching(),
            open_files: Mutex::default(),
            arrow_files: ArrowShardFiles::default(),
            text_decoders: text::DecoderPool::default(),
            count_query: OnceCell::new(),
            pruner: OnceLock::new(),
        }
    }

    /// Fetches the bytes for a range of rows of a unit. `requested_rows` counts only the rows that pass the filter.
    pub async fn fetch(
        &self,
        query: &Arc<CompiledPrepare>,
        unit: LoadUnit,
        requested_rows: Range<u64>,
    ) -> Result<DecodeJob, DataError> {
        let batch_rows = BATCH_ROWS as u64;
        // With a filter, the whole unit must be decoded to find the wanted rows. Otherwise the range is widened to
        // whole batches.
        let (rows, skip) = if query.has_filter() {
            (0..unit.source_rows, requested_rows.start)
        } else {
            let deleted = self.load_deleted_rows(unit.file).await?;
            let stored_rows =
                |live_rows: u64| deleted.measure_prefix(unit.first_row..unit.first_row + unit.source_rows, live_rows);
            let start = stored_rows(requested_rows.start) / batch_rows * batch_rows;
            let end = stored_rows(requested_rows.end).next_multiple_of(batch_rows).min(unit.source_rows);
            (start..end, requested_rows.start - deleted.count_live(unit.first_row..unit.first_row + start))
        };
        let job = self.fetch_source_rows(query, unit, rows).await?;
        Ok(DecodeJob { skip, take: Some(requested_rows.end - requested_rows.start), ..job })
    }

    /// Fetches a range of a unit's rows before the filter.
    async fn fetch_source_rows(
        &self,
        query: &Arc<CompiledPrepare>,
        unit: LoadUnit,
        rows: Range<u64>,
    ) -> Result<DecodeJob, DataError> {
        let pinned = self.files.load_file(unit.file).await?;
        let columns = &query.file_columns.0;
        let source = if let DatasetSource::Csv(options) = &self.dataset.source {
            let fields = &self.table_schema.fields()[..self.first_partition_column()];
            let columns =
                text::read_unit(&pinned.open(&self.stores)?, &self.text_decoders, &unit, options, fields, columns).await?;
            SourceRows::Parsed { columns, rows: rows.start as usize..rows.end as usize }
        } else if let DatasetSource::Spark(format, settings) = &self.dataset.source {
            let fields = &self.table_schema.fields()[..self.first_partition_column()];
            let object = pinned.open(&self.stores)?;
            let columns = spark_units::read_unit(&object, &self.text_decoders, &unit, *format, settings, fields, columns).await?;
            SourceRows::Parsed { columns, rows: rows.start as usize..rows.end as usize }
        } else if let Some(file) = self.arrow_files.open(&self.dataset, pinned, &self.stores).await? {
            let columns = file.read(unit.group, columns, &query.file_columns.1).await?;
            SourceRows::Parsed { columns, rows: rows.start as usize..rows.end as usize }
        } else {
            let (file, group) = self.open_unit(&unit).await?;
            // The next file then reuses this one's memory while it is in the CPU cache.
            if pinned.is_small() && !is_remote(&pinned.location) && unit.group as usize + 1 == file.metadata().num_row_groups() {
                self.open_files().close(unit.file);
            }
            let dictionaries: Vec<usize> = query.dictionaries.iter().map(|(_, input)| query.source_columns()[*input]).collect();
            let stored = file_columns::list_stored(pinned, &file, &self.table_schema, columns);
            let dictionaries = file_columns::list_stored(pinned, &file, &self.table_schema, &dictionaries);
            let is_measured =
                |column: &usize| query.is_streamed || (query.streams_long_strings && file.has_long_strings(group, *column));
            let batch_rows = file.fit_batch_rows(group, &stored.iter().copied().filter(is_measured).collect::<Vec<_>>());
            SourceRows::RowGroup(Box::new(TableRowGroup {
                reader: file.fetch(group, rows.clone(), &stored, &dictionaries, batch_rows).await?,
                indexes: file_columns::locate(pinned, &file, &self.table_schema, columns),
                constants: file_columns::list_constants(pinned, &self.table_schema, columns)?,
            }))
        };
        let deleted = self.load_deleted_rows(unit.file).await?;
        let is_small = pinned.is_small() || matches!(source, SourceRows::Parsed { .. });
        let position_column = row_position::find_column(&self.dataset.table_columns);
        let position_input = query.source_columns().iter().position(|column| Some(*column) == position_column);
        Ok(DecodeJob {
            query: Arc::clone(query),
            source,
            deleted,
            partition_values: self.partition_values(query, pinned),
            row_positions: position_input.map(|input| (input, row_position::first_position(unit.file as usize))),
            is_small,
            origin: FileOrigin {
                table: self.dataset.table.clone(),
                path: pinned.path.clone(),
                location: pinned.location.clone(),
            },
            first_row: unit.first_row + rows.start,
            skip: 0,
            take: None,
        })
    }

    /// Returns the deleted rows of a file, which are read on first use.
    async fn load_deleted_rows(&self, file: u32) -> Result<Arc<DeletedRows>, DataError> {
        let pinned = self.files.load_file(file).await?;
        if !pinned.parquet_rewrite().is_some_and(|rewrite| rewrite.has_deletes()) {
            return Ok(Arc::default());
        }
        let object = pinned.open(&self.stores)?;
        let cell = Arc::clone(self.open_files().deleted_rows.entry(file).or_default());
        cell.get_or_try_init(|| async { Box::pin(DeletedRows::read(&object)).await.map(Arc::new) }).await.cloned()
    }

    fn first_partition_column(&self) -> usize {
        self.dataset.table_columns.len() - self.dataset.extras.partition_columns
    }

    /// Returns a file's values of the partition columns that a query reads, each with its position among the query's inputs.
    fn partition_values(&self, query: &CompiledPrepare, file: &PinnedFile) -> Vec<(usize, ScalarValue)> {
        let mut columns = self.dataset.table_columns[self.first_partition_column()..].to_vec();
        columns.retain(|column| column.kind != types::ROW_POSITION);
        let values = TablePartitions::from_paths([file.path.as_str()].into_iter(), columns).values.concat();
        let value = |(position, column): (usize, &usize)| {
            Some((position, values.get(column.checked_sub(self.first_partition_column())?)?.clone()))
        };
        query.source_columns().iter().enumerate().filter_map(value).collect()
    }

    /// Starts to read all rows of a unit that pass the filter.
    pub(crate) async fn load_all(&self, query: &Arc<CompiledPrepare>, unit: LoadUnit) -> Result<DecodedBatches, DataError> {
        Ok(DecodedBatches::start(self.fetch_source_rows(query, unit, 0..unit.source_rows).await?))
    }

    /// Counts the rows of a unit that pass the filter.
    pub async fn count(&self, unit: LoadUnit) -> Result<u64, DataError> {
        // Counting needs neither output columns nor row ids.
        let compile = || async {
            CompiledPrepare::compile(&self.dataset, &self.stores, Some(&[]), /* ids */ false).await.map(Arc::new)
        };
        let query = self.count_query.get_or_try_init(compile).await?;
        if !query.has_filter() {
            return Ok(self.load_deleted_rows(unit.file).await?.count_live(unit.first_row..unit.first_row + unit.source_rows));
        }
        // Planning prunes partitions only if the skipped files cannot affect the schema. The others are pruned here.
        let pinned = self.files.load_file(unit.file).await?;
        let constants = file_columns::list_constants(pinned, &self.table_schema, query.source_columns())?;
        if query.query.excludes(&[constants, self.partition_values(query, pinned)].concat()) {
            return Ok(0);
        }
        if self.dataset.source == DatasetSource::Parquet
            && let Some(pruner) = self.pruner.get_or_init(|| query.query.create_pruner())
        {
            let (file, group) = self.open_unit(&unit).await?;
            if pruner.excludes(&file, group) {
                return Ok(0);
            }
        }

        let mut batches = self.load_all(query, unit).await?;
        let mut rows = 0;
        while let Some(batch) = batches.next().await? {
            rows += batch.rows() as u64;
        }
        Ok(rows)
    }

    /// Returns whether a unit is part of a small file.
    pub async fn is_small(&self, unit: &LoadUnit) -> Result<bool, DataError> {
        Ok(self.files.load_file(unit.file).await?.is_small())
    }

    /// Returns the compressed and the uncompressed size of the columns that a query reads from a unit.
    pub async fn column_sizes(&self, query: &CompiledPrepare, unit: &LoadUnit) -> Result<(u64, u64), DataError> {
        if unit.text.is_some() {
            // A unit's columns are parsed as a whole, and exist twice while their batches are concatenated.
            let bytes = text::estimate_parsed_bytes(unit, query.file_columns.0.len());
            return Ok((bytes, bytes));
        }
        let pinned = self.files.load_file(unit.file).await?;
        if let Some(file) = self.arrow_files.open(&self.dataset, pinned, &self.stores).await? {
            return file.measure(unit.group, &query.file_columns.0).map(|bytes| (bytes, bytes));
        }
        let (file, group) = self.open_unit(unit).await?;
        Ok(file.column_sizes(group, &file_columns::list_stored(pinned, &file, &self.table_schema, &query.file_columns.0)))
    }

    /// Returns an upper bound on the memory that fetching a unit takes, without any I/O. Returns `None` for a local
    /// file, for a file whose page of the file list has not been fetched, and for a unit that needs the previous one's decoder.
    pub fn estimate_remote_bytes(&self, query: &CompiledPrepare, unit: &LoadUnit) -> Option<u64> {
        let pinned = self.files.find_loaded_file(unit.file).filter(|file| is_remote(&file.location))?;
        if unit.text.is_some() {
            let is_independent = pinned.decoding.is_none() || unit.group == 0;
            return is_independent.then(|| text::estimate_parsed_bytes(unit, query.file_columns.0.len()));
        }
        let known = self.open_files().by_index.get(&unit.file).and_then(|file| file.find_row_group(unit.group as usize));
        Some(known.map_or(pinned.size, |(file, group)| {
            file.estimate_fetch_bytes(group, &file_columns::list_stored(pinned, &file, &self.table_schema, &query.file_columns.0))
        }))
    }

    /// Returns a view of a unit's file and the index of the unit's row group in it. The file is opened on first use.
    async fn open_unit(&self, unit: &LoadUnit) -> Result<(ParquetFile, usize), DataError> {
        let pinned = self.files.load_file(unit.file).await?;
        self.open_file(unit.file, pinned)?.load_row_group(unit.group as usize).await
    }

    fn open_file(&self, index: u32, pinned: &PinnedFile) -> Result<Arc<SegmentedFile>, DataError> {
        let mut open_files = self.open_files();
        if let Some(file) = open_files.by_index.get(&index) {
            return Ok(Arc::clone(file));
        }
        let file = Arc::new(SegmentedFile::open(&self.stores, pinned, self.dataset.table_columns.len())?);
        open_files.by_index.insert(index, Arc::clone(&file));
        open_files.small_files.extend(pinned.is_small().then_some(index));
        if open_files.small_files.len() > MAX_OPEN_SMALL_FILES
            && let Some(oldest) = open_files.small_files.pop_front()
        {
            open_files.by_index.remove(&oldest);
        }
        Ok(file)
    }

    fn open_files(&self) -> MutexGuard<'_, OpenFiles> {
        self.open_files.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The fetched rows of a load unit.
enum SourceRows {
    RowGroup(Box<TableRowGroup>),
    /// The columns of delimited text or of an Arrow file, and the rows of them that remain to be returned.
    Parsed {
        columns: Vec<ArrayRef>,
        rows: Range<usize>,
    },
}

impl SourceRows {
    /// Returns the number of rows and the columns of the next batch.
    fn next(&mut self, types: &[DataType]) -> Result<Option<(usize, Vec<ArrayRef>)>, DataError> {
        match self {
            Self::RowGroup(group) => group.next(types),
            Self::Parsed { columns, rows } => {
                let (start, length) = (rows.start, rows.len().min(BATCH_ROWS));
                rows.start += length;
                let slice =
                    |column: &ArrayRef| if length == column.len() { Arc::clone(column) } else { column.slice(start, length) };
                Ok((length > 0).then(|| (length, columns.iter().map(slice).collect())))
            }
        }
    }
}

/// A fetched load unit and the rows that are wanted from it.
pub struct DecodeJob {
    query: Arc<CompiledPrepare>,
    source: SourceRows,
    deleted: Arc<DeletedRows>,
    /// The values of the partition columns that the query reads, each with its position among the query's inputs.
    partition_values: Vec<(usize, ScalarValue)>,
    /// The index of the row position among the query's inputs, and its value in the first row of the file.
    row_positions: Option<(usize, i64)>,
    /// Whether decoding is too little work for another thread.
    is_small: bool,
    origin: FileOrigin,
    /// The position in the file of the next row to decode.
    first_row: u64,
    /// The number of rows to skip after filtering.
    skip: u64,
    /// The number of rows to return after the skipped ones, or `None` for all.
    take: Option<u64>,
}

impl DecodeJob {
    /// Decodes the next non-empty batch of the requested rows.
    fn next(&mut self) -> Result<Option<PreparedBatch>, DataError> {
        // The file is untrusted input, so a panic in the decoder is reported as a corrupt file.
        catch_unwind(AssertUnwindSafe(|| self.decode_next()))
            .unwrap_or_else(|_| Err(DataError::input(&self.origin.location, "not a readable Parquet file: decoding failed")))
    }

    fn decode_next(&mut self) -> Result<Option<PreparedBatch>, DataError> {
        while self.take != Some(0) {
            let Some((rows, mut columns)) = self.source.next(&self.query.file_columns.1)? else { break };
            for (position, value) in &self.partition_values {
                columns.insert(*position, value.to_array_of_size(rows).map_err(|e| DataError::internal("partition column", e))?);
            }
            if let Some((input, first_position)) = self.row_positions {
                let start = first_position + self.first_row as i64;
                columns.insert(input, Arc::new(Int64Array::from_iter_values(start..start + rows as i64)));
            }
            // The query must not see deleted rows, on which it could fail.
            let mut live_rows = rows;
            if let Some(mask) = self.deleted.mask_live(self.first_row..self.first_row + rows as u64) {
                let filter = FilterBuilder::new(&mask).optimize().build();
                live_rows = filter.count();
                for column in &mut columns {
                    *column = filter.filter(column.as_ref()).map_err(|e| DataError::internal("deleted rows", e))?;
                }
            }
            // Arrow panics if it cannot allocate a buffer, which is not the fault of the file.
            let evaluate = || self.query.evaluate_batch(columns, live_rows, &self.origin, self.first_row);
            let batch = catch_unwind(AssertUnwindSafe(evaluate)).map_err(|_| {
                let message = "the query panicked, perhaps for lack of memory; the worker's log has the cause";
                DataError::internal(&self.origin.location, message)
            })??;
            self.first_row += rows as u64;
            let skipped = self.skip.min(batch.rows() as u64);
            let available = batch.rows() as u64 - skipped;
            let taken = self.take.map_or(available, |take| take.min(available));
            self.skip -= skipped;
            self.take = self.take.map(|take| take - taken);
            if taken > 0 {
                return Ok(Some(batch.slice(skipped as usize, taken as usize)));
            }
        }
        match self.take {
            None | Some(0) => Ok(None),
            Some(missing) => Err(DataError::internal(
                &self.origin.location,
                format!("the row group has {missing} fewer rows than were counted"),
            )),
        }
    }
}
