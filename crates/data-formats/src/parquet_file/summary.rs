//! Summarizes the footers of a Parquet table as they are read, so that planning does not hold one footer per file.
//!
//! Row counts, null counts, columns and the conditions for pruning are exact. The optimizer's other statistics are
//! estimates, so they come from an evenly spaced sample of the footers. The sample of a small table has all of them.
//! Workers read the footers of a table with many files, and the planning process keeps a smaller sample. They
//! also read any footer that is large ([`super::large_footer`]).

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use arrow::datatypes::DataType;
use futures::{StreamExt, TryStreamExt};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::{MAX_CONCURRENT_LOOKUPS, PinnedFile};
use sheaf_data_storage::stores::metadata_cache::ContentKey;

use super::file_bounds::{ColumnBounds, FileBounds};
use super::large_footer::{decode_sample, open_for_planning};
use super::{FooterTask, ParquetFile};
use crate::columns::type_widening::ValueRange;
use crate::inference::schema_tasks::TaskRunner;
use crate::inference::schema_workers::InferenceContext;
use crate::parquet_file::footer_stats::{ColumnSummary, FooterStats};
use crate::source::LoadUnit;
use crate::types::{self, ColumnSpec};

/// The memory limit of the sample: about 500 footers of 30 columns and one row group.
const SAMPLE_BYTES: usize = 16 << 20;

/// The size of the sample when workers read the footers.
const DISTRIBUTED_SAMPLE_FILES: usize = 32;

/// The number of bounds of all files. A table with very many files has them for fewer columns.
const MAX_BOUNDS: usize = 500_000;

/// The maximum number of footers that are held as examples of their schemas.
const MAX_SCHEMA_EXAMPLES: usize = 32;

/// A callback that receives each file, and the footer of a file with the same schema.
type SchemaVisitor<'a> = &'a mut (dyn FnMut(&PinnedFile, &ParquetFile) -> Result<(), DataError> + Send);

/// The approximate memory of a [`ColumnSpec`] and its strings.
const COLUMN_SPEC_BYTES: usize = 128;

/// The summary of a table's footers.
#[derive(Debug, Default)]
pub struct FooterSummary {
    /// One load unit, the part of a table that a worker reads at once, for each row group.
    pub units: Vec<LoadUnit>,
    /// The columns of each file. Consecutive files with equal columns share one list.
    pub file_columns: Vec<Arc<[ColumnSpec]>>,
    /// Statistics by column position. They are only meaningful if all files have the same columns.
    pub columns: Vec<ColumnSummary>,
    /// The range of each column whose values are not known to fit, by name.
    pub(crate) ranges: HashMap<String, ValueRange>,
    /// Whether [`ParquetFile::is_retyped`] holds for any file.
    pub(crate) is_retyped: bool,
    /// The sampled files in table order, always including the first and the last. A large footer has only some of its
    /// row groups.
    sample: Vec<ParquetFile>,
    /// The bounds of the leading columns in each file.
    bounds: Vec<Vec<Option<ColumnBounds>>>,
}

impl FooterSummary {
    /// Returns the summary from the cache, or reads the footers. A job plans its tables when it is submitted and again
    /// when it starts.
    pub(crate) async fn read_cached(context: InferenceContext<'_>, files: &[PinnedFile]) -> Result<Arc<Self>, DataError> {
        let key = ContentKey::from_files(files);
        if let Some(summary) = key.and_then(|key| context.stores.summary_cache().get(key)?.downcast::<Self>().ok()) {
            return Ok(summary);
        }
        let summary = Arc::new(Self::read_with(context, files, None).await?);
        if let Some(key) = key {
            context.stores.summary_cache().insert(key, Arc::<Self>::clone(&summary), summary.estimate_bytes());
        }
        Ok(summary)
    }

    /// Reads the footers of all files, and calls `visit` with each file in order. The footer that it receives may be
    /// that of another file with the same schema, so `visit` must use only the schema.
    pub(crate) async fn read(
        context: InferenceContext<'_>,
        files: &[PinnedFile],
        mut visit: impl FnMut(&PinnedFile, &ParquetFile) -> Result<(), DataError> + Send,
    ) -> Result<Self, DataError> {
        Self::read_with(context, files, Some(&mut visit)).await
    }

    async fn read_with(
        context: InferenceContext<'_>,
        files: &[PinnedFile],
        mut visit: Option<SchemaVisitor<'_>>,
    ) -> Result<Self, DataError> {
        let runner = TaskRunner::for_footers(context, files).await;
        let mut summary = Self::default();
        if !runner.is_distributed() {
            let add = |file: &PinnedFile, stats: FooterStats, footer: &ParquetFile| -> Result<(), DataError> {
                summary.add(stats, files.len());
                visit.as_mut().map_or(Ok(()), |visit| visit(file, footer))
            };
            let sample = read_sample(context, files, HashMap::new(), add).await?;
            return Ok(Self { sample, ..summary });
        }
        // Sample evenly spaced files, from the first to the last. Workers return the footers of the small ones among them, so
        // that these files are not read again. Of the other files, they return only statistics.
        let position = |index: usize| index * (files.len() - 1) / (DISTRIBUTED_SAMPLE_FILES - 1);
        let positions: Vec<usize> = (0..DISTRIBUTED_SAMPLE_FILES).map(position).collect();
        let returns_digest = visit.is_some();
        let task = |(index, file): (usize, &PinnedFile)| FooterTask {
            file: file.clone(),
            returns_footer: file.is_small() && positions.contains(&index),
            returns_digest,
        };
        let mut reports = runner.run_all(files.iter().enumerate().map(task).collect());
        let mut returned: HashMap<&str, Vec<u8>> = HashMap::new();
        // The visitor gets one example file for each distinct schema.
        let mut examples: HashMap<[u8; 32], ParquetFile> = HashMap::new();
        while let Some(report) = reports.try_next().await? {
            let file = &files[summary.file_columns.len()];
            summary.add(report.stats, files.len());
            returned.extend(report.footer.map(|footer| (file.location.as_str(), footer)));
            let Some((visit, schema_digest)) = visit.as_mut().zip(report.schema_digest) else { continue };
            if examples.len() > MAX_SCHEMA_EXAMPLES {
                examples.clear();
            }
            let example = match examples.entry(schema_digest) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => entry.insert(open_sampled(context, file, &returned).await?.1),
            };
            visit(file, example)?;
        }
        let sampled: Vec<PinnedFile> = positions.iter().map(|index| files[*index].clone()).collect();
        summary.sample = read_sample(context, &sampled, returned, |_, _, _| Ok(())).await?;
        Ok(summary)
    }

    /// Returns the first file.
    pub fn first(&self) -> Option<&ParquetFile> {
        self.sample.first()
    }

    /// Returns the sampled files.
    pub fn iter(&self) -> std::slice::Iter<'_, ParquetFile> {
        self.sample.iter()
    }

    /// Returns the bounds of the files for a table with these columns, unless the files are local.
    pub fn describe_bounds<'a>(&'a self, table_columns: &'a [ColumnSpec]) -> Option<FileBounds<'a>> {
        let bounds = FileBounds { table_columns, file_columns: &self.file_columns, bounds: &self.bounds };
        self.bounds.iter().any(|bounds| !bounds.is_empty()).then_some(bounds)
    }

    /// Returns the number of rows in all files.
    pub fn rows(&self) -> u64 {
        self.units.iter().fold(0, |rows, unit| u64::saturating_add(rows, unit.source_rows))
    }

    /// Returns whether a file's type differs from the table's, in a column that has a struct inside a type that
    /// satisfies `is_container`. DataFusion cannot add missing fields to the structs in maps or in large lists.
    pub(crate) fn has_evolved_structs(&self, columns: &[ColumnSpec], is_container: fn(&DataType) -> bool) -> bool {
        let is_affected = |data_type: DataType| {
            types::contains_type(&data_type, &|outer| {
                is_container(outer) && types::contains_type(outer, &|inner| matches!(inner, DataType::Struct(_)))
            })
        };
        columns.iter().filter(|column| types::parse(&column.kind).is_some_and(is_affected)).any(|column| {
            let mut file_columns = self.file_columns.chunk_by(Arc::ptr_eq).flat_map(|run| run[0].iter());
            file_columns.any(|other| other.name == column.name && other.kind != column.kind)
        })
    }

    /// Adds the statistics of the next file.
    fn add(&mut self, stats: FooterStats, file_count: usize) {
        let FooterStats { row_groups, specs, columns, ranges, is_retyped, bounds } = stats;
        self.bounds.push(bounds[..bounds.len().min(MAX_BOUNDS / file_count)].to_vec());
        let (index, mut first_row) = (self.file_columns.len() as u32, 0);
        for (group, rows) in (0..).zip(row_groups) {
            self.units.push(LoadUnit { file: index, group, first_row, source_rows: rows, rows, text: None });
            first_row += rows;
        }
        if index == 0 {
            self.columns = vec![ColumnSummary { nulls: Some(0), has_reliable_statistics: true }; specs.len()];
        }
        for (column, file_column) in self.columns.iter_mut().zip(columns) {
            column.nulls = column.nulls.and_then(|nulls| nulls.checked_add(file_column.nulls?));
            column.has_reliable_statistics &= file_column.has_reliable_statistics;
        }
        let specs: Vec<ColumnSpec> = specs
            .into_iter()
            .map(|(name, kind, opaque_kind, element_bits)| ColumnSpec {
                opaque_kind,
                element_bits,
                ..ColumnSpec::new(name, kind)
            })
            .collect();
        for (spec, range) in specs.iter().zip(ranges).filter(|(_, range)| *range != ValueRange::Fits) {
            let merged = self.ranges.entry(spec.name.clone()).or_insert(range);
            *merged = range.max(*merged);
        }
        let previous_specs = self.file_columns.last().filter(|previous| previous[..] == specs[..]).cloned();
        self.file_columns.push(previous_specs.unwrap_or_else(|| specs.into()));
        self.is_retyped |= is_retyped;
    }

    fn estimate_bytes(&self) -> usize {
        // Consecutive files with equal columns share one list, which is counted once.
        let spec_count: usize = self.file_columns.chunk_by(Arc::ptr_eq).map(|run| run[0].len()).sum();
        measure_sample(&self.sample)
            + size_of_val(&self.units[..])
            + size_of_val(&self.file_columns[..])
            + spec_count * COLUMN_SPEC_BYTES
            + self.bounds.iter().map(|bounds| 2 * size_of_val(&bounds[..])).sum::<usize>()
    }
}

/// Opens a file for planning, unless a worker has returned its footer. The statistics are then only those of that footer.
async fn open_sampled(
    context: InferenceContext<'_>,
    file: &PinnedFile,
    returned: &HashMap<&str, Vec<u8>>,
) -> Result<(FooterStats, ParquetFile), DataError> {
    let Some(encoded) = returned.get(file.location.as_str()) else { return open_for_planning(context, file).await };
    let footer = decode_sample(file.open(context.stores)?, encoded.clone())?;
    Ok((FooterStats::from_file(&footer), footer))
}

/// Opens all files, calls `visit` with each in order, and returns an evenly spaced sample within the memory limit.
async fn read_sample(
    context: InferenceContext<'_>,
    files: &[PinnedFile],
    returned: HashMap<&str, Vec<u8>>,
    mut visit: impl FnMut(&PinnedFile, FooterStats, &ParquetFile) -> Result<(), DataError> + Send,
) -> Result<Vec<ParquetFile>, DataError> {
    let opens = futures::stream::iter((0..files.len()).map(|index| open_sampled(context, &files[index], &returned)));
    let mut open_files = opens.buffered(MAX_CONCURRENT_LOOKUPS / 2);
    let (mut sample, mut index, mut stride, mut sample_bytes) = (Vec::new(), 0_usize, 1, 0);
    while let Some((stats, file)) = open_files.try_next().await? {
        visit(&files[index], stats, &file)?;
        if index + 1 == files.len() {
            sample.push(file);
        } else if index.is_multiple_of(stride) {
            sample_bytes += file.metadata().memory_size();
            sample.push(file);
            // Halving the sample keeps it evenly spaced.
            while sample_bytes > SAMPLE_BYTES && sample.len() > 1 {
                sample = sample.into_iter().step_by(2).collect();
                (stride, sample_bytes) = (stride * 2, measure_sample(&sample));
            }
        }
        index += 1;
    }
    Ok(sample)
}

/// Returns the memory size of the decoded footers in bytes.
fn measure_sample(sample: &[ParquetFile]) -> usize {
    sample.iter().map(|file| file.metadata().memory_size()).sum()
}
