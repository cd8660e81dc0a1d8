//! Lets a worker read a large Parquet footer for the planning process.
//!
//! A footer describes every column of every row group, so it grows with the rows and can have tens of megabytes. The worker
//! returns the file's exact statistics, and a footer with a sample of the row groups for the optimizer's estimates.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use parquet::arrow::arrow_reader::{ArrowReaderMetadata, ArrowReaderOptions};
use parquet::errors::ParquetError;
use parquet::file::FOOTER_SIZE;
use parquet::file::metadata::{FooterTail, ParquetMetaData, ParquetMetaDataReader, ParquetMetaDataWriter};
use serde::{Deserialize, Serialize};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::{PinnedFile, PinnedObject};
use sheaf_data_storage::stores::StoreRegistry;

use super::{ParquetFile, read_error};
use crate::inference::schema_tasks::{SchemaTask, TaskRunner};
use crate::inference::schema_workers::InferenceContext;
use crate::parquet_file::footer_stats::FooterStats;

/// The size above which a footer is read by a worker.
const MAX_LOCAL_FOOTER_BYTES: usize = 1 << 20;
/// Files up to this size are assumed to have a small footer, which saves a request per file.
const MAX_UNCHECKED_FILE_BYTES: u64 = 16 << 20;
/// The number of column chunks in the sample, unless two row groups have more.
const SAMPLE_COLUMN_CHUNKS: usize = 1_024;

/// Returns the exact statistics of a file, and its footer. The footer may list only some row groups, so it must be used only
/// for the schema and for estimates.
pub(super) async fn open_for_planning(
    context: InferenceContext<'_>,
    file: &PinnedFile,
) -> Result<(FooterStats, ParquetFile), DataError> {
    let object = file.open(context.stores)?;
    if !has_large_footer(&object).await? {
        let footer = ParquetFile::from_object(object).await?;
        return Ok((FooterStats::from_file(&footer), footer));
    }
    let (stats, sample) = TaskRunner::for_large_input(context).await.run(LargeFooterTask(file.clone())).await?;
    Ok((stats, decode_sample(object, sample)?))
}

/// Returns a file with the footer that [`encode_sample`] has returned for it. The file is not read.
pub(super) fn decode_sample(object: PinnedObject, sample: Vec<u8>) -> Result<ParquetFile, DataError> {
    let footer = ParquetMetaDataReader::new()
        .parse_and_finish(&Bytes::from(sample))
        .and_then(|footer| ArrowReaderMetadata::try_new(Arc::new(footer), ArrowReaderOptions::new()))
        .map_err(|error| read_error(object.file(), error))?;
    ParquetFile::from_footer(object, footer)
}

async fn has_large_footer(object: &PinnedObject) -> Result<bool, DataError> {
    let size = object.file().size;
    if size <= MAX_UNCHECKED_FILE_BYTES {
        return Ok(false);
    }
    let tail = object.read(size - FOOTER_SIZE as u64..size).await?;
    // An invalid tail is reported when the footer is read.
    Ok(FooterTail::try_from(&tail[..]).is_ok_and(|tail| tail.metadata_length() > MAX_LOCAL_FOOTER_BYTES))
}

/// Reads the footer of one file.
#[derive(Serialize, Deserialize)]
pub(crate) struct LargeFooterTask(PinnedFile);

#[async_trait]
impl SchemaTask for LargeFooterTask {
    const KIND: &'static str = "large_parquet_footer";
    /// The exact statistics, and an encoded footer with a sample of the row groups.
    type Output = (FooterStats, Vec<u8>);

    fn file(&self) -> &PinnedFile {
        &self.0
    }

    async fn run(&self, stores: &StoreRegistry) -> Result<Self::Output, DataError> {
        let file = ParquetFile::open(stores, &self.0).await?;
        let sample = encode_sample(file.metadata()).map_err(|error| read_error(&self.0, error))?;
        Ok((FooterStats::from_file(&file), sample))
    }
}

/// Encodes a footer with evenly spaced row groups, including the first and the last.
pub(super) fn encode_sample(footer: &ParquetMetaData) -> Result<Vec<u8>, ParquetError> {
    let (groups, columns) = (footer.row_groups(), footer.file_metadata().schema_descr().num_columns());
    let count = (SAMPLE_COLUMN_CHUNKS / columns.max(1)).max(2).min(groups.len());
    let sample = (0..count).map(|index| groups[index * (groups.len() - 1) / (count - 1).max(1)].clone()).collect();
    let mut bytes = Vec::new();
    ParquetMetaDataWriter::new(&mut bytes, &ParquetMetaData::new(footer.file_metadata().clone(), sample)).finish()?;
    Ok(bytes)
}
