//! Plain text with one row per line, like Spark's `read.text`. The line, without its terminator, is the column `value`.

use std::io::{BufRead, Read};
use std::sync::Arc;

use arrow::array::{ArrayBuilder, ArrayRef, RecordBatch, StringBuilder};
use arrow::datatypes::Schema;

use super::{BATCH_ROWS, BatchIterator, FileInput, MAX_RECORD_BYTES, RowFormat};

const COLUMN: &str = "value";
/// A batch ends with the line that takes it beyond this size.
const BATCH_BYTES: usize = 8 << 20;

/// The `text` format.
pub(super) struct LinesFormat;

impl RowFormat for LinesFormat {
    fn is_text(&self) -> bool {
        true
    }

    fn read_batches(&self, mut file: FileInput, _: Option<&Schema>) -> Result<BatchIterator, String> {
        let mut line_number = 0;
        Ok(Box::new(std::iter::from_fn(move || read_batch(&mut file, &mut line_number).transpose())))
    }
}

/// Returns the next lines, or `None` at the end of the file.
fn read_batch(file: &mut FileInput, line_number: &mut u64) -> Result<Option<RecordBatch>, String> {
    let mut lines = StringBuilder::new();
    let mut line = Vec::new();
    while lines.len() < BATCH_ROWS && lines.values_slice().len() < BATCH_BYTES {
        line.clear();
        *line_number += 1;
        match file.take(MAX_RECORD_BYTES as u64).read_until(b'\n', &mut line).map_err(|e| format!("line {line_number}: {e}"))? {
            0 => break,
            MAX_RECORD_BYTES => return Err(format!("line {line_number}: longer than {} GiB", MAX_RECORD_BYTES >> 30)),
            _ => {}
        }
        let text = str::from_utf8(&line)
            .map_err(|error| format!("line {line_number}: {error}; convert the file to UTF-8, for example with `iconv`"))?;
        lines.append_value(text.lines().next().unwrap_or_default());
    }
    if lines.is_empty() {
        return Ok(None);
    }
    let column = (COLUMN, Arc::new(lines.finish()) as ArrayRef, /* nullable */ true);
    RecordBatch::try_from_iter_with_nullable([column]).map(Some).map_err(|error| error.to_string())
}
