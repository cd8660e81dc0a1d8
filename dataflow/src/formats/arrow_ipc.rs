//! Arrow IPC: streams, and files, which are a stream between a mark and an index.

use std::io::{Cursor, Read};

use arrow::array::RecordBatch;
use arrow::datatypes::Schema;
use arrow::ipc::reader::StreamReader;

use super::{Input, RowFormat, Rows};

/// Begins files. Zeros follow, as many as the writer likes to align by.
const MARK: &[u8] = b"ARROW1\0\0";
/// Begins files of the first version of Feather, which are something else.
const FEATHER_1: &[u8] = b"FEA1";

/// The next eight bytes, or fewer at the end.
fn eight(file: &mut Input) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::with_capacity(8);
    file.by_ref().take(8).read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    Ok(bytes)
}

pub(super) struct ArrowIpc;

impl RowFormat for ArrowIpc {
    fn rows(&self, mut file: Input, _: Option<&Schema>) -> Result<Rows, String> {
        let mut head = eight(&mut file)?;
        if head.starts_with(FEATHER_1) {
            return Err("Feather files of the first version are not read: write it once more by a newer program".to_owned());
        }
        if head == MARK {
            head = eight(&mut file)?;
            while head == [0; 8] {
                head = eight(&mut file)?;
            }
        }
        let failed = |error| format!("not readable as Arrow IPC: {error}");
        let reader = StreamReader::try_new(Cursor::new(head).chain(file), None).map_err(failed)?;
        // A file without rows has columns all the same.
        let none = RecordBatch::new_empty(reader.schema());
        Ok(Box::new(std::iter::once(Ok(none)).chain(reader.map(move |batch| batch.map_err(failed)))))
    }
}
