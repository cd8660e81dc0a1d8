//! Scans with Spark's readers: feeds the bytes of a file or a split to [`sheaf_sql_functions::text_formats::files`].

use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use datafusion::common::{DataFusionError, Result};
use datafusion::datasource::listing::PartitionedFile;
use datafusion::datasource::physical_plan::{FileOpenFuture, FileOpener};
use datafusion::execution::object_store::ObjectStoreUrl;
use datafusion::physical_plan::metrics::Count;
use futures::{StreamExt, TryStreamExt, stream};
use object_store::ObjectStore;
use sheaf_data_formats::pinned;
use sheaf_data_storage::error::DataError;
use sheaf_sql_functions::text_formats::files::{SplitDecoder, TextReader};

use super::line_ranges::stream_lines;

pub(super) struct SparkFileOpener {
    pub(super) reader: Arc<TextReader>,
    pub(super) url: ObjectStoreUrl,
    pub(super) store: Arc<dyn ObjectStore>,
    /// The columns to read.
    pub(super) schema: SchemaRef,
    pub(super) scanned_bytes: Count,
}

impl FileOpener for SparkFileOpener {
    fn open(&self, file: PartitionedFile) -> Result<FileOpenFuture> {
        let starts_file = file.range.as_ref().is_none_or(|range| range.start == 0);
        let decoder = SplitDecoder::new(Arc::clone(&self.reader), Arc::clone(&self.schema), starts_file);
        let location = pinned::original_location(&self.url, &file.object_meta.location);
        let name_file = move |error: DataFusionError| match error {
            DataFusionError::Execution(message) => DataFusionError::External(Box::new(DataError::input(&location, message))),
            other => other,
        };
        let store = Arc::clone(&self.store);
        let scanned_bytes = self.scanned_bytes.clone();
        Ok(Box::pin(async move {
            let Some(chunks) = stream_lines(store.as_ref(), &file, scanned_bytes).await? else {
                return Ok(stream::empty().boxed());
            };
            let batches = stream::try_unfold((decoder, chunks), |(mut decoder, mut chunks)| async move {
                loop {
                    let batch = decoder.next_batch()?;
                    if batch.is_some() || decoder.is_done() {
                        return Ok::<_, DataFusionError>(batch.map(|batch| (batch, (decoder, chunks))));
                    }
                    let chunk = chunks.try_next().await?;
                    decoder.push(chunk.as_deref())?;
                }
            });
            Ok(batches.map_err(name_file).boxed())
        }))
    }
}
