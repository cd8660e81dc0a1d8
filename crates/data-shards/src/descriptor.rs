//! The dataset descriptor: everything that a worker needs to read any shard of a job's prepared rows.
//!
//! The *prepared rows* are the result of the job's `prepare` query. They have one global order (by file, row group and
//! row, after filtering), and shard `i` consists of rows `[i * R, (i + 1) * R)` in that order, where `R` is the shard
//! size. Nothing in the descriptor depends on the cluster.
//!
//! Shards are read from [`LoadUnit`]s (Parquet row groups or runs of CSV records) of [`PinnedFile`]s (files fixed at the version that the job
//! first saw). A *materialized* dataset ([`DatasetSource::Materialized`]) points to files into which the prepared rows were
//! written, instead of to the source files.

use std::collections::BTreeMap;
use std::ops::Range;

use arrow::datatypes::SchemaRef;
use futures::{StreamExt as _, TryStreamExt as _};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use sheaf_data_formats::read_options::{ResolvedCsvOptions, TableReadOptions};
pub use sheaf_data_formats::source::{DatasetSource, LoadUnit, MetadataColumns, QueryTable, StoredView, TableInferenceStats};
use sheaf_data_formats::types::{self, ColumnSpec};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::{MAX_CONCURRENT_OPENS, PinnedFile};
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::{ErrorCode, JobError, NO_ROWS};
use sheaf_table_spec::python::PythonCall;
use sheaf_table_spec::read_rules::ReadRules;
use sheaf_table_spec::{CsvOptions, JobParam, TableFormat, TableSpec};

use crate::content_ids::ContentIds;

/// Format version of the dataset descriptor.
pub const FORMAT: u32 = 1;
/// Default maximum number of rows per shard.
pub const DEFAULT_SHARD_ROWS: u32 = 65_536;
/// Lower bound of the automatically chosen shard size. A job may set a smaller one.
pub const MIN_AUTO_SHARD_ROWS: u32 = 1_024;
/// Size limit for the numeric values of one shard, in bytes.
const MAX_SHARD_BYTES: u64 = 64 << 20;

/// A prepared dataset over pinned files.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Dataset {
    /// Format version, [`FORMAT`].
    pub format: u32,
    /// Name of the table in SQL. It is hashed into the row IDs if the job has no key.
    pub table: String,
    /// The kind of files that back the dataset.
    pub source: DatasetSource,
    /// Files in global order.
    pub files: Vec<PinnedFile>,
    /// Columns of the table.
    pub table_columns: Vec<ColumnSpec>,
    /// The `prepare` query, or `None` for all rows and columns of the table. It is row-wise unless the distributed
    /// query engine runs it.
    pub sql: Option<String>,
    /// SQL views that the query may read, in order of definition.
    #[serde(default)]
    pub views: Vec<StoredView>,
    /// Python functions that the query may call. Such a query is always materialized.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub functions: BTreeMap<String, PythonCall>,
    /// Parameters that the query takes.
    pub params: BTreeMap<String, JobParam>,
    /// The job's timestamp in nanoseconds since the Unix epoch, if the query depends on it.
    pub now_ns: Option<i64>,
    /// Prepared columns.
    pub columns: Vec<ColumnSpec>,
    /// Prepared columns that identify a row.
    pub key: Vec<String>,
    /// The query ID column for ranking. Rows with the same value stay in one shard. Once the dataset is materialized,
    /// each load unit is one shard, with as many complete groups as fit in [`default_shard_rows`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "query")]
    pub query_id_column: Option<String>,
    /// Number of rows per shard.
    pub shard_rows: u32,
    /// Whether [`LoadUnit::rows`] holds the row counts after filtering.
    #[serde(rename = "counted")]
    pub is_counted: bool,
    /// Load units in global order.
    pub units: Vec<LoadUnit>,
    /// Fingerprint of the dataset that this one was materialized from, or whose query it reads in place.
    pub origin: Option<String>,
    /// The partition columns, row IDs and lookup tables that the scan uses in addition to the files.
    #[serde(default, skip_serializing_if = "ScanExtras::is_empty")]
    pub extras: ScanExtras,
}

/// The values of a dataset that do not come from the rows of its files.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ScanExtras {
    /// The number of partition columns. They are the last table columns, and their values are in the files' paths.
    pub partition_columns: usize,
    /// The row IDs, if they depend on the rows' content instead of on a key or on the rows' positions.
    pub content_ids: Option<ContentIds>,
    /// The small tables that the query joins.
    pub lookup_tables: Vec<LookupTable>,
    /// For rows that the query engine has just written, the number that repeat the key of another row. It is not stored.
    #[serde(skip)]
    pub repeated_keys: u64,
}

/// A small table in which a query looks up rows by a unique key.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LookupTable {
    /// The table and its files.
    pub table: QueryTable,
    /// The indexes of the columns that the query reads, in ascending order.
    pub columns: Vec<usize>,
}

impl ScanExtras {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl Dataset {
    /// Returns the number of rows. For a filtered dataset that has not been counted yet, this is the number before
    /// filtering.
    pub fn rows(&self) -> u64 {
        self.units.iter().fold(0, |rows, u| u64::saturating_add(rows, u.rows))
    }

    /// Returns the number of rows before filtering.
    fn source_rows(&self) -> u64 {
        self.units.iter().fold(0, |rows, u| u64::saturating_add(rows, u.source_rows))
    }

    /// Returns whether the rows were materialized by ranking query group. Each load unit is then one shard, so shard
    /// sizes vary.
    fn is_grouped(&self) -> bool {
        self.query_id_column.is_some() && self.source == DatasetSource::Materialized
    }

    /// Returns the global row range of `shards`, clamped to the end of the dataset.
    pub fn shard_row_range(&self, shards: Range<u32>) -> Range<u64> {
        if !self.is_grouped() {
            let (size, rows) = (u64::from(self.shard_rows), self.rows());
            return (u64::from(shards.start) * size).min(rows)..(u64::from(shards.end) * size).min(rows);
        }
        let rows_before = |end: u32| self.units.iter().take(end as usize).map(|unit| unit.rows).sum();
        rows_before(shards.start)..rows_before(shards.end)
    }

    /// Returns the global index of the first row of each shard, followed by the number of rows.
    pub fn shard_row_offsets(&self) -> Vec<u64> {
        if !self.is_grouped() {
            let rows = self.rows();
            return (0..rows).step_by(self.shard_rows as usize).chain([rows]).collect();
        }
        let ends = self.units.iter().scan(0, |end, unit| {
            *end += unit.rows;
            Some(*end)
        });
        std::iter::once(0).chain(ends).collect()
    }

    /// Returns the number of rows in `shard`, whose first row has the global index `first_row`.
    pub fn shard_row_count(&self, shard: u32, first_row: u64) -> u64 {
        match self.is_grouped() {
            true => self.units.get(shard as usize).map_or(0, |unit| unit.rows),
            false => self.rows().saturating_sub(first_row).min(u64::from(self.shard_rows)),
        }
    }

    /// Returns an upper bound on the number of rows in a shard.
    pub fn max_shard_rows(&self) -> u64 {
        let longest = self.units.iter().filter(|_| self.is_grouped()).map(|unit| unit.rows).max();
        longest.unwrap_or(0).max(u64::from(self.shard_rows))
    }

    /// Returns the number of shards.
    pub fn shard_count(&self) -> u32 {
        if self.is_grouped() {
            return self.unit_count();
        }
        u32::try_from(self.rows().div_ceil(u64::from(self.shard_rows))).unwrap_or(u32::MAX)
    }

    /// Returns the number of load units.
    pub fn unit_count(&self) -> u32 {
        self.units.len() as u32
    }

    /// Returns the first shard that starts in each load unit, in ascending order, skipping units in which no shard
    /// starts.
    ///
    /// The scheduler cuts the shard ranges that it assigns at these boundaries, so that each unit is read by one
    /// worker.
    pub fn boundaries(&self) -> Vec<u32> {
        if self.is_grouped() {
            return (0..self.unit_count()).collect();
        }
        let size = u64::from(self.shard_rows);
        let mut first_row = 0;
        let mut boundaries = Vec::new();
        for unit in &self.units {
            let shard = u64::div_ceil(first_row, size);
            first_row += unit.rows;
            if shard * size < first_row {
                boundaries.push(shard as u32);
            }
        }
        boundaries
    }

    /// Describes the source rows of a shard for messages, such as `rows 65536..131072 of FILE`. With a filter, only the
    /// enclosing row groups are known.
    pub fn describe_shard(&self, shard: u32) -> String {
        let Range { start, end } = self.shard_row_range(shard..shard.saturating_add(1));
        let mut unit_start = 0;
        let mut locations = Vec::new();
        for unit in &self.units {
            let (from, to) = (start.max(unit_start), end.min(unit_start + unit.rows));
            if from < to {
                locations.push(self.describe_unit_rows(unit, from - unit_start..to - unit_start));
            }
            unit_start += unit.rows;
        }
        locations.join(" and ")
    }

    /// Describes the source rows of a load unit for messages.
    pub fn describe_unit(&self, unit: u32) -> Option<String> {
        let unit = self.units.get(unit as usize)?;
        Some(self.describe_unit_rows(unit, 0..unit.rows))
    }

    /// Describes a range of a unit's rows. `rows` is relative to the unit, after filtering.
    fn describe_unit_rows(&self, unit: &LoadUnit, rows: Range<u64>) -> String {
        let file = self.files.get(unit.file as usize).map_or("an unknown file", |file| file.path.as_str());
        match unit.rows == unit.source_rows {
            true => format!("rows {}..{} of {file}", unit.first_row + rows.start, unit.first_row + rows.end),
            // The positions of the filtered rows are unknown, so report the whole row group.
            false => format!("rows between {} and {} of {file}", unit.first_row, unit.first_row + unit.source_rows),
        }
    }

    /// Returns the prepared columns as an Arrow schema.
    pub fn schema(&self) -> SchemaRef {
        types::schema(&self.columns)
    }

    /// Returns the hexadecimal SHA-256 of everything that the rows depend on: the pinned files, query, parameters,
    /// timestamp (if used), key, query ID column and shard size. A materialized dataset has the fingerprint of its
    /// origin.
    pub fn fingerprint(&self) -> String {
        if let Some(origin) = &self.origin {
            return origin.clone();
        }
        let unfiltered_units: Vec<_> = self.units.iter().map(|u| (u.file, u.group, u.source_rows)).collect();
        let query = (&self.sql, &self.views, &self.params, self.now_ns);
        let table_columns: Vec<ColumnSpec> = self.table_columns.iter().map(ColumnSpec::for_fingerprint).collect();
        let layout = (table_columns, &self.columns, &self.key, self.shard_rows);
        let source = match &self.source {
            DatasetSource::Query(tables) => DatasetSource::Query(tables.iter().map(QueryTable::for_fingerprint).collect()),
            other => other.clone(),
        };
        let identity = (self.format, &self.table, source, &self.files, unfiltered_units, query, layout);
        // The query ID column and the functions are hashed only if there are any.
        let bytes = match &self.query_id_column {
            query if !self.functions.is_empty() => serde_json::to_vec(&(identity, query, &self.functions)),
            None => serde_json::to_vec(&identity),
            Some(query) => serde_json::to_vec(&(identity, query)),
        };
        let bytes = bytes.expect("plain data always serializes");
        Sha256::digest(bytes).iter().map(|b| format!("{b:02x}")).collect()
    }

    /// Returns the key under which workers cache the shards. Besides the fingerprint, it covers the order of the rows and
    /// the kind of their IDs, which depend on how they were prepared.
    pub fn cache_key(&self) -> String {
        let order = if self.source == DatasetSource::Materialized { "sorted" } else { "in place" };
        let ids = if self.extras.content_ids.is_some() { "content" } else { "default" };
        format!("{}/{order}/{ids}/", self.fingerprint())
    }

    /// Plans the files of content-based row IDs under `output_dir`. Returns `None` if the dataset needs none.
    pub fn plan_content_ids(&mut self, output_dir: &str) -> Option<ContentIds> {
        self.extras.content_ids.as_ref()?;
        let directory = format!("{}/row-ids-{:.16}", output_dir.trim_end_matches('/'), self.fingerprint());
        self.extras.content_ids = Some(ContentIds::plan(directory, self.rows(), self.shard_rows, &self.boundaries()));
        self.extras.content_ids.clone()
    }

    /// Records the number of rows that pass the filter in each load unit, in order.
    ///
    /// # Panics
    /// Panics if there is not exactly one count per unit.
    pub fn with_counts(mut self, counts: Vec<u64>) -> Self {
        assert_eq!(counts.len(), self.units.len(), "one count for each load unit");
        for (unit, rows) in self.units.iter_mut().zip(counts) {
            unit.rows = rows;
        }
        self.is_counted = true;
        self
    }

    /// Points a dataset to its materialized rows or its row IDs in a store that may have been copied or moved since they
    /// were written. Any other dataset is returned unchanged.
    ///
    /// `directory` is the path below `store_root` that the files were written to. Files with checksums are not
    /// accessed. Those of an older release are pinned again, because a copy has another ETag.
    pub async fn relocate(mut self, stores: &StoreRegistry, store_root: &str, directory: &str) -> Result<Self, DataError> {
        let root = format!("{}/{directory}", store_root.trim_end_matches('/'));
        if let Some(ids) = &mut self.extras.content_ids {
            ids.directory = format!("{root}/{}", ids.directory.rsplit('/').next().unwrap_or_default());
        }
        if self.source != DatasetSource::Materialized {
            return Ok(self);
        }
        let (root, separator) = (stores.canonical(&root)?, format!("/{directory}/"));
        let mut files = Vec::with_capacity(self.files.len());
        for file in std::mem::take(&mut self.files) {
            let moved_location = file.location.rsplit_once(&separator).map(|(_, name)| format!("{root}/{name}"));
            files.push(renew_pin(stores, PinnedFile { location: moved_location.unwrap_or(file.location), ..file }));
        }
        self.files = futures::stream::iter(files).buffered(MAX_CONCURRENT_OPENS).boxed().try_collect().await?;
        Ok(self)
    }

    /// Returns an error if the dataset is empty or has too many shards. A distributed query always passes, because its
    /// row count is unknown until it runs.
    pub fn check_rows(&self) -> Result<(), DataError> {
        if matches!(self.source, DatasetSource::Query(_)) {
            return Ok(());
        }
        let path = if self.sql.is_some() { "prepare".to_owned() } else { format!("tables.{}", self.table) };
        if self.rows() == 0 {
            let unfiltered_rows = self.source_rows();
            let hint = match unfiltered_rows {
                0 if self.origin.is_some() => "check the filters and joins of the query".to_owned(),
                0 => format!("table `{}` has no rows", self.table),
                n => format!("the filter drops all {n} rows of table `{}`", self.table),
            };
            return Err(JobError::at(path, NO_ROWS).with_code(ErrorCode::NoRows).hint(hint).into());
        }
        self.check_shards()
    }

    /// Returns an error if the number of shards exceeds `u32::MAX`. An empty dataset is accepted.
    pub fn check_shards(&self) -> Result<(), DataError> {
        if self.rows().div_ceil(u64::from(self.shard_rows)) > u64::from(u32::MAX) {
            return Err(JobError::at("shard_rows", "the dataset would have more than 2^32 shards").into());
        }
        Ok(())
    }

    /// Validates the format version, shard size and load units before the descriptor is used.
    pub fn validate(&self) -> Result<(), DataError> {
        let invalid = |message: &str| Err(DataError::internal("dataset document", message));
        if self.format != FORMAT {
            return invalid("unknown format version");
        }
        if self.shard_rows == 0 {
            return invalid("the shard size is zero");
        }
        if self.units.iter().any(|u| u.file as usize >= self.files.len() || u.rows > u.source_rows) {
            return invalid("a load unit has an invalid file index or row count");
        }
        if self.extras.partition_columns > self.table_columns.len() {
            return invalid("there are more partition columns than columns");
        }
        Ok(())
    }
}

/// Pins the current version of a materialized file that has no checksums.
async fn renew_pin(stores: &StoreRegistry, file: PinnedFile) -> Result<PinnedFile, DataError> {
    if file.has_checksums() {
        return Ok(file);
    }
    let current = PinnedFile::pin(stores, &file.location, file.path).await?;
    if current.size == file.size { Ok(current) } else { Err(DataError::Corrupt { location: file.location }) }
}

/// Returns the default shard size for `schema`: 65,536 rows, halved until the numeric values fit in 64 MiB, but at
/// least 1,024.
pub fn default_shard_rows(schema: &SchemaRef) -> u32 {
    let numeric_values = schema.fields().iter().map(|f| types::numeric_values_per_row(f.data_type())).sum::<u64>();
    let mut rows = DEFAULT_SHARD_ROWS;
    // Each numeric value takes 8 bytes.
    while rows > MIN_AUTO_SHARD_ROWS && u64::from(rows) * numeric_values * 8 > MAX_SHARD_BYTES {
        rows /= 2;
    }
    rows
}

/// Returns the read options of each table that a job's planned dataset reads. Unused tables are left out.
pub fn table_read_options(specs: &[TableSpec], dataset: &Dataset) -> Vec<TableReadOptions> {
    let describe = |name: &str, format: TableFormat, csv: Option<&CsvOptions>, columns: &[ColumnSpec], files: &[PinnedFile]| {
        TableReadOptions {
            name: name.to_owned(),
            rules: match specs.iter().find(|table| table.name == name) {
                // The table was parsed strictly, so record the first version of the rules even if the job would use a newer
                // one.
                Some(_) if csv.is_some_and(|csv| !csv.lenient) => ReadRules::FIRST,
                table => table.map_or(ReadRules::NEWEST, |table| table.rules),
            },
            format: specs
                .iter()
                .filter(|table| table.name == name)
                .find_map(|table| table.pinned.as_ref())
                .map_or(format, |pin| pin.format),
            csv: csv.map(ResolvedCsvOptions::resolve),
            dates: files.first().and_then(|file| file.decoding.as_ref()?.dates),
            columns: columns.iter().map(|column| ColumnSpec::new(column.name.clone(), column.kind.clone())).collect(),
        }
    };
    match &dataset.source {
        DatasetSource::Query(tables) => tables
            .iter()
            .map(|table| describe(&table.name, table.storage_format(), table.csv.as_ref(), &table.columns, &table.files))
            .collect(),
        source => vec![describe(
            &dataset.table,
            source.format().unwrap_or(TableFormat::Parquet),
            source.csv_options(),
            &dataset.table_columns,
            &dataset.files,
        )],
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;
    use arrow::datatypes::{DataType, Field, Schema};
    use sheaf_data_storage::stores::StoreOptions;
    use std::sync::Arc;

    /// Returns a counted dataset whose load units have the given row counts.
    fn dataset(rows: &[u64], shard_rows: u32) -> Dataset {
        let unit = |(i, rows): (usize, &u64)| LoadUnit {
            file: 0,
            group: i as u32,
            first_row: 0,
            source_rows: *rows,
            rows: *rows,
            text: None,
        };
        Dataset {
            format: FORMAT,
            table: "t".into(),
            source: DatasetSource::Parquet,
            files: Vec::new(),
            table_columns: Vec::new(),
            sql: None,
            views: Vec::new(),
            functions: BTreeMap::new(),
            params: BTreeMap::new(),
            now_ns: None,
            columns: Vec::new(),
            key: Vec::new(),
            query_id_column: None,
            shard_rows,
            is_counted: true,
            units: rows.iter().enumerate().map(unit).collect(),
            origin: None,
            extras: ScanExtras::default(),
        }
    }

    #[test]
    fn boundaries_are_the_first_shards_that_start_in_a_unit() {
        // Shards start at rows 0, 10, 20, 30: units are [0,15) [15,15) [15,18) [18,21) [21,40).
        assert_eq!(dataset(&[15, 0, 3, 3, 19], 10).boundaries(), [0, 2, 3]);
        assert_eq!(dataset(&[15, 0, 3, 3, 19], 10).shard_count(), 4);
        assert_eq!(dataset(&[0, 5], 10).boundaries(), [0]);
        assert_eq!(dataset(&[10, 10], 10).boundaries(), [0, 1]);
        assert_eq!(dataset(&[], 10).boundaries(), [0u32; 0]);
    }

    #[test]
    fn shard_description_names_source_rows() {
        let mut data = dataset(&[15, 0, 25], 10);
        let file = |path: &str| PinnedFile {
            path: path.into(),
            location: path.into(),
            size: 0,
            etag: None,
            modified_ns: 0,
            decoding: None,
        };
        data.files = vec![file("a.parquet"), file("b.parquet")];
        data.units[2].file = 1;
        assert_eq!(data.describe_shard(0), "rows 0..10 of a.parquet");
        assert_eq!(data.describe_shard(1), "rows 10..15 of a.parquet and rows 0..5 of b.parquet");
        assert_eq!(data.describe_shard(3), "rows 15..25 of b.parquet");
        assert_eq!(data.describe_shard(9), "");
        data.units[2].source_rows = 50;
        assert_eq!(data.describe_shard(2), "rows between 0 and 50 of b.parquet");
        assert_eq!(data.describe_unit(0).as_deref(), Some("rows 0..15 of a.parquet"));
    }

    #[test]
    fn ranking_shards_are_load_units() {
        let mut data = dataset(&[15, 3, 9], 10);
        (data.query_id_column, data.source) = (Some("q".into()), DatasetSource::Materialized);
        assert_eq!((data.shard_count(), data.boundaries()), (3, vec![0, 1, 2]));
        assert_eq!((data.shard_row_range(1..3), data.shard_row_range(0..1), data.shard_row_range(2..9)), (15..27, 0..15, 18..27));
        assert_eq!((data.shard_row_count(1, 15), data.max_shard_rows()), (3, 15));
        let plain = dataset(&[15, 3, 9], 10);
        assert_eq!((data.shard_row_offsets(), plain.shard_row_offsets()), (vec![0, 15, 18, 27], vec![0, 10, 20, 27]));
        assert_eq!((plain.shard_row_range(1..3), plain.shard_row_range(7..9), plain.shard_row_count(2, 20)), (10..27, 27..27, 7));
        assert_ne!(Dataset { query_id_column: Some("q".into()), ..plain.clone() }.fingerprint(), plain.fingerprint());
    }

    #[test]
    fn rows_in_another_order_or_with_other_ids_have_another_cache_key() {
        let in_place = Dataset { origin: Some("query".into()), ..dataset(&[8], 4) };
        let materialized = Dataset { source: DatasetSource::Materialized, ..in_place.clone() };
        let mut with_ids = in_place.clone();
        with_ids.extras.content_ids = Some(ContentIds::default());
        let datasets = [in_place, materialized, with_ids];
        assert!(datasets.iter().all(|dataset| dataset.fingerprint() == "query"));
        assert_eq!(datasets.iter().map(Dataset::cache_key).collect::<std::collections::BTreeSet<_>>().len(), 3);
    }

    #[test]
    fn nested_columns_keep_their_released_fingerprint() {
        let released = ColumnSpec::new("s".into(), r#"struct("age": int64)"#.into());
        let current =
            ColumnSpec { kind: "struct(Age int64)".into(), opaque_kind: Some(released.kind.clone()), ..released.clone() };
        let fingerprint = |column: ColumnSpec| Dataset { table_columns: vec![column], ..dataset(&[8], 4) }.fingerprint();
        assert_eq!(fingerprint(current), fingerprint(released));
    }

    #[test]
    fn counts_do_not_change_the_fingerprint_and_shard_size_does() {
        let plain = dataset(&[80, 80], 10);
        let counted = plain.clone().with_counts(vec![40, 0]);
        assert_eq!(plain.fingerprint(), counted.fingerprint());
        assert_ne!(plain.fingerprint(), dataset(&[80, 80], 20).fingerprint());
    }

    #[test]
    fn wide_tables_have_smaller_shards() {
        let schema_of_width = |n: usize| {
            let field = |i| Field::new(format!("c{i}"), DataType::Float64, true);
            Arc::new(Schema::new((0..n).map(field).collect::<Vec<_>>()))
        };
        assert_eq!(default_shard_rows(&schema_of_width(30)), 65_536);
        assert_eq!(default_shard_rows(&schema_of_width(128)), 65_536);
        assert_eq!(default_shard_rows(&schema_of_width(129)), 32_768);
        assert_eq!(default_shard_rows(&schema_of_width(100_000)), 1_024);
    }

    #[tokio::test]
    async fn materialized_files_are_found_in_a_copy_of_the_store() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap();
        let at = |name: &str| root.join(name).to_str().unwrap().to_owned();
        let stores = StoreRegistry::new(StoreOptions { local_roots: vec![root.clone()], ..StoreOptions::default() }).unwrap();
        for store in ["original", "copy"] {
            stores.put_with_block_checksums(&at(&format!("{store}/jobs/j/whole/new")), "rows".into()).await.unwrap();
            stores.put_atomic(&at(&format!("{store}/jobs/j/released")), "rows".into()).await.unwrap();
        }
        let mut data = Dataset { source: DatasetSource::Materialized, ..dataset(&[1], 10) };
        for name in ["original/jobs/j/whole/new", "original/jobs/j/released"] {
            data.files.push(PinnedFile::pin_written(&stores, &at(name), String::new()).await.unwrap());
        }
        assert_eq!(data.clone().relocate(&stores, &at("original"), "jobs/j").await.unwrap(), data);
        std::fs::remove_dir_all(root.join("original")).unwrap();
        for file in data.relocate(&stores, &at("copy"), "jobs/j").await.unwrap().files {
            assert_eq!(file.open(&stores).unwrap().read(0..4).await.unwrap(), "rows", "{file:?}");
        }
    }
}
