//! Shares the decoded schemas among consecutive Parquet files. In a small file, they cost more than the rest of the footer.
//!
//! The schema is at the start of an encoded footer. If the common prefix of two footers contains a whole schema, every
//! footer with that prefix has that schema. Each thread remembers one such prefix.

use std::cell::RefCell;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use parquet::arrow::arrow_reader::{ArrowReaderMetadata, ArrowReaderOptions};
use parquet::errors::Result;
use parquet::file::metadata::{KeyValue, ParquetMetaData, ParquetMetaDataReader};
use parquet::schema::types::SchemaDescPtr;

#[derive(Default)]
struct RecentSchema {
    /// A prefix that contains `parquet`, or else the last footer.
    prefix: Vec<u8>,
    parquet: Option<SchemaDescPtr>,
    /// The Arrow schema that follows from `parquet` and this metadata.
    arrow: Option<(Vec<KeyValue>, SchemaRef)>,
}

thread_local! {
    static RECENT: RefCell<RecentSchema> = RefCell::default();
}

/// Returns the schema of an encoded footer, if the previous footer had the same one.
pub(super) fn find_parquet_schema(footer: &[u8]) -> Option<SchemaDescPtr> {
    RECENT.with_borrow_mut(|recent| {
        if recent.parquet.is_none() || !footer.starts_with(&recent.prefix) {
            let common = &footer[..footer.iter().zip(&recent.prefix).take_while(|(a, b)| a == b).count()];
            // Decoding fails if the footers differ within their schemas.
            let parquet = ParquetMetaDataReader::decode_schema(common).ok();
            let prefix = if parquet.is_some() { common } else { footer };
            *recent = RecentSchema { prefix: prefix.to_vec(), parquet, arrow: None };
        }
        recent.parquet.clone()
    })
}

/// Adds the Arrow schema to a footer. Arrow's writers embed it in the metadata, from which it is decoded only once.
pub(super) fn add_arrow_schema(footer: Arc<ParquetMetaData>) -> Result<ArrowReaderMetadata> {
    let convert = |options| ArrowReaderMetadata::try_new(Arc::clone(&footer), options);
    RECENT.with_borrow_mut(|recent| {
        let file = footer.file_metadata();
        let is_shared = recent.parquet.as_ref().is_some_and(|schema| Arc::ptr_eq(schema, &file.schema_descr_ptr()));
        let Some(metadata) = file.key_value_metadata().filter(|_| is_shared) else { return convert(ArrowReaderOptions::new()) };
        // The decoder is stricter with a given schema than with an embedded one.
        if let Some((known_metadata, schema)) = &recent.arrow
            && known_metadata == metadata
            && let Ok(converted) = convert(ArrowReaderOptions::new().with_schema(Arc::clone(schema)))
        {
            return Ok(converted);
        }

        let converted = convert(ArrowReaderOptions::new())?;
        recent.arrow = Some((metadata.clone(), Arc::clone(converted.schema())));
        Ok(converted)
    })
}
