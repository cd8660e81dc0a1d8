//! Schema inference tasks that read the records of CSV files: type inference, and the check of declared types.
//!
//! They run on workers or in the planning process (see [`crate::inference::schema_tasks`]). A large file is decoded in parallel
//! *blocks*, which are runs of whole records.

use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::PinnedFile;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_table_spec::CsvOptions;

use super::blocks::{self, CsvRecordSummary, MIN_BLOCK_BYTES};
use super::parsed_columns::SpeculativeColumns;
use super::quote_style::{self, FileQuoting};
use super::{CsvStringReader, CsvTypedReader, dialect};
use crate::inference::schema_tasks::{FilePass, InputError, RangeSummary, SchemaTask, TaskRunner};
use crate::types::{self, ColumnSpec};

/// The maximum number of blocks of one file that a worker decodes at the same time. Its other tasks need memory and
/// cores too.
const MAX_WORKER_BLOCKS: usize = 4;

/// Infers the types of a table's columns.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct CsvSchemaPass {
    options: CsvOptions,
    /// The number of columns, which a range cannot read from the header. It is 0 if no file is split.
    columns: usize,
    /// The number of blocks of a whole file that are decoded at the same time.
    parallel_blocks: usize,
}

/// The summary of a file or a range.
#[derive(Serialize, Deserialize)]
pub(crate) struct CsvSummary {
    /// Empty for a range that is not the first.
    pub(super) header: CsvHeader,
    /// Empty if the file must be read again in another quote style. An error here is reported only if the header matches
    /// the table's.
    pub(super) records: Result<CsvRecordSummary, InputError>,
}

/// The column names and warnings from the start of a file.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct CsvHeader {
    pub(super) names: Vec<String>,
    pub(super) warnings: Vec<String>,
    /// Whether a name contains a line break.
    pub(super) multiline: bool,
    /// The warning about a first row that contradicts its partition directory.
    #[serde(rename = "folder_warning")]
    pub(super) partition_warning: Option<String>,
}

impl CsvHeader {
    fn from_reader(reader: &CsvStringReader) -> Self {
        let check_partition =
            || dialect::partition_mismatch_warning(&reader.pending, &reader.options, &reader.names, &reader.object.file().path);
        let partition_warning = reader.options.lenient.then(check_partition).flatten();
        Self { names: reader.names.clone(), warnings: reader.warnings.clone(), multiline: reader.multiline, partition_warning }
    }
}

impl CsvSchemaPass {
    /// Prepares a pass over these files.
    pub(super) async fn new(runner: &TaskRunner, files: &[PinnedFile], options: &CsvOptions) -> Result<Self, DataError> {
        let is_split = files.iter().any(|file| runner.would_split(file));
        let columns = match files.first() {
            Some(first) if is_split => runner.run(ColumnCountTask { file: first.clone(), options: options.clone() }).await?,
            _ => 0,
        };
        let parallel_blocks = if runner.is_distributed() { MAX_WORKER_BLOCKS } else { rayon::current_num_threads().max(2) };
        Ok(Self { options: options.clone(), columns, parallel_blocks })
    }

    /// Reads a file in parallel blocks. Returns `None` if its quotes must be checked first, or if it has an error.
    async fn read_regular_file(&self, stores: &StoreRegistry, file: &PinnedFile) -> Result<Option<CsvSummary>, DataError> {
        // Aligning the columns hides how the file is quoted.
        if file.decoding.as_ref().is_some_and(|decoding| decoding.column_alignment.is_some()) {
            return Ok(None);
        }
        let reader = CsvStringReader::open(stores, file, &self.options).await?;
        let header = CsvHeader::from_reader(&reader);
        let detects_style = quote_style::detects_style(&self.options, file.decoding.as_ref());
        let records =
            blocks::summarize_file(&reader.object, &self.options, &header.names, self.parallel_blocks, detects_style).await?;
        // The parsed columns take the place of the text.
        if records.is_some() {
            reader.object.evict_local_content();
        }
        Ok(records.map(|records| CsvSummary { header, records: Ok(records) }))
    }

    /// Reads a file whose quotes have been checked.
    async fn read_checked_file(&self, stores: &StoreRegistry, file: &PinnedFile) -> Result<CsvSummary, DataError> {
        let reader = CsvStringReader::open(stores, file, &self.options).await?;
        let header = CsvHeader::from_reader(&reader);
        Ok(CsvSummary { header, records: InputError::capture(self.read_records(reader).await)? })
    }

    /// Reads the records in parallel blocks, or one after the other if a record is very long or there is an error.
    async fn read_records(&self, mut reader: CsvStringReader) -> Result<CsvRecordSummary, DataError> {
        let options = &self.options;
        let in_blocks =
            blocks::summarize_file(&reader.object, options, &reader.names, self.parallel_blocks, /* detects_style */ false);
        if let Some(summary) = in_blocks.await? {
            return Ok(summary);
        }
        let mut summary = CsvRecordSummary::with_columns(reader.names.len());
        let object = reader.object.clone();
        // The position, the number of rows and the columns of the current load unit.
        let mut unit_start = 0;
        let mut unit_rows = 0;
        let mut parsed = SpeculativeColumns::new(reader.names.len());
        loop {
            let batch = reader.next().await?;
            // A batch ends with a record.
            let position = reader.text_bytes - reader.pending.len() as u64;
            let may_cache = position <= object.cache_limit();
            if let Some(batch) = &batch {
                unit_rows += batch.num_rows() as u64;
                summary.add_batch(batch, options, may_cache.then_some(&mut parsed));
            }
            if unit_rows > 0 && (batch.is_none() || position - unit_start >= MIN_BLOCK_BYTES as u64) {
                let columns = std::mem::replace(&mut parsed, SpeculativeColumns::new(reader.names.len()));
                if may_cache {
                    columns.cache(&object, unit_start..position, options);
                }
                summary.units.push((std::mem::take(&mut unit_rows), position));
                unit_start = position;
            }
            if batch.is_none() {
                break;
            }
        }
        summary.multiline = reader.multiline;
        Ok(summary)
    }
}

#[async_trait]
impl FilePass for CsvSchemaPass {
    const FILE_KIND: &'static str = "csv_file";
    const RANGE_KIND: &'static str = "csv_range";
    type Summary = CsvSummary;

    async fn read_file(&self, stores: &StoreRegistry, file: &PinnedFile) -> Result<CsvSummary, DataError> {
        if let Some(summary) = self.read_regular_file(stores, file).await? {
            return Ok(summary);
        }
        let quoting = FileQuoting::scan(&file.open(stores)?, &self.options).await?;
        if !quoting.needs_alternative {
            match self.read_checked_file(stores, file).await {
                Ok(CsvSummary { header, records: Ok(records) }) => {
                    return Ok(CsvSummary { header, records: Ok(CsvRecordSummary { quoting, ..records }) });
                }
                // If the other style fails too, the next pass reports the error.
                Ok(_) | Err(DataError::Input { .. }) if quoting.alternative.is_some() => {}
                failure => return failure,
            }
        }
        let quoting = FileQuoting { needs_alternative: true, ..quoting };
        Ok(CsvSummary {
            header: CsvHeader::default(),
            records: Ok(CsvRecordSummary { quoting, ..CsvRecordSummary::with_columns(0) }),
        })
    }

    fn can_split(&self, _: &PinnedFile) -> bool {
        self.columns > 0
    }

    async fn read_range(
        &self,
        stores: &StoreRegistry,
        file: &PinnedFile,
        range: Range<u64>,
    ) -> Result<Option<RangeSummary<CsvSummary>>, DataError> {
        let header = match range.start {
            0 => CsvHeader::from_reader(&CsvStringReader::open(stores, file, &self.options).await?),
            _ => CsvHeader::default(),
        };
        let names: Vec<String> = (0..self.columns).map(|column| column.to_string()).collect();
        let result = blocks::summarize_range(stores, file, &self.options, &names, range).await?;
        Ok(result.map(|(bytes, records)| RangeSummary { bytes, summary: CsvSummary { header, records: Ok(records) } }))
    }

    fn merge(&self, mut summary: CsvSummary, next: CsvSummary) -> Option<CsvSummary> {
        // Both parts must have a record summary; otherwise the file is read again as a whole.
        summary.records.as_mut().ok()?.merge(next.records.ok()?);
        Some(summary)
    }
}

/// Counts the columns in the header of a file.
#[derive(Serialize, Deserialize)]
pub(crate) struct ColumnCountTask {
    file: PinnedFile,
    options: CsvOptions,
}

#[async_trait]
impl SchemaTask for ColumnCountTask {
    const KIND: &'static str = "csv_width";
    type Output = usize;

    fn file(&self) -> &PinnedFile {
        &self.file
    }

    async fn run(&self, stores: &StoreRegistry) -> Result<usize, DataError> {
        Ok(CsvStringReader::open(stores, &self.file, &self.options).await?.names.len())
    }
}

/// Converts all values of a file to the table's types, and fails with the position of the first one that does not fit.
#[derive(Serialize, Deserialize)]
pub(crate) struct TypeCheckTask {
    pub(super) file: PinnedFile,
    pub(super) options: CsvOptions,
    pub(super) columns: Arc<Vec<ColumnSpec>>,
}

#[async_trait]
impl SchemaTask for TypeCheckTask {
    const KIND: &'static str = "csv_types";
    type Output = ();

    fn file(&self) -> &PinnedFile {
        &self.file
    }

    async fn run(&self, stores: &StoreRegistry) -> Result<(), DataError> {
        let mut reader = CsvTypedReader::open(stores, &self.file, &self.options, types::schema(&self.columns)).await?;
        while reader.next().await?.is_some() {}
        Ok(())
    }
}
