//! Apache ORC files, decoded with orc-rust.
//!
//! Schema inference reads only the footer. A scan fetches the streams of its columns from the stripes that start in its
//! byte range, so several tasks can share a file.
//!
//! orc-rust trusts the sizes and the type tree in a file, and a failed allocation or a stack overflow would abort the
//! process. It is therefore given only metadata that `footer` and `stripe` have validated and encoded again.

mod compression;
mod footer;
mod run_length;
mod stripe;
mod temporal;

use std::fmt::Display;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::Schema;
use orc_rust::projection::ProjectionMask;

use super::{BatchIterator, FileInput, RangeReader, RowFormat};
use crate::columns::batches::new_batch;
use footer::OrcFooter;
use temporal::TemporalDecoder;

/// The ORC format.
pub(super) struct OrcFormat;

impl RowFormat for OrcFormat {
    fn is_splittable(&self) -> bool {
        true
    }

    fn read_batches(&self, _: FileInput, _: Option<&Schema>) -> Result<BatchIterator, String> {
        Err(read_error("the file does not allow range reads"))
    }

    fn read_indexed_batches(&self, mut file: RangeReader, projection: Option<&Schema>) -> Result<Option<BatchIterator>, String> {
        let footer = OrcFooter::read(&mut file)?;
        let Some(projection) = projection else { return describe(&footer).map(Some) };
        let root = footer.metadata.root_data_type();
        let names: Vec<&String> = projection.fields().iter().map(|field| field.name()).collect();
        let columns = root.project(&ProjectionMask::named_roots(root, &names));
        let mut stripes = footer.stripes.clone();
        stripes.retain(|stripe| file.part.bytes.as_ref().is_none_or(|bytes| bytes.contains(&stripe.offset())));
        Ok(Some(Box::new(stripes.into_iter().flat_map(move |stripe| {
            stripe::read_stripe(&mut file, &footer, &columns, &stripe)
                .unwrap_or_else(|error| Box::new(std::iter::once(Err(error))))
        }))))
    }
}

/// Returns a batch with the file's columns but no rows, and a batch with its number of rows but no columns.
fn describe(footer: &OrcFooter) -> Result<BatchIterator, String> {
    let root = footer.metadata.root_data_type();
    let stored = RecordBatch::new_empty(Arc::new(root.create_arrow_schema(&Default::default())));
    let columns = TemporalDecoder::new(footer, root).convert_batch(&stored);
    let rows = new_batch(&Arc::new(Schema::empty()), Vec::new(), footer.rows as usize).map_err(read_error);
    Ok(Box::new([columns, rows].into_iter()))
}

fn read_error(error: impl Display) -> String {
    format!("not readable as ORC: {error}")
}
