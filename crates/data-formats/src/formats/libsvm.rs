//! LIBSVM reader: one `label index:value ...` line per row, as used by LIBSVM, SVMlight and XGBoost.
//!
//! Feature 3 becomes the column `f3`, and a feature that a line omits is 0. The label becomes the column `label`, and
//! the query id of SVMlight ranking data becomes `qid`.

use std::collections::HashSet;
use std::io::{BufRead, Read};
use std::sync::Arc;

use arrow::array::{ArrayRef, Float64Array, RecordBatch, StringBuilder};
use arrow::datatypes::{DataType, Field, Schema};

use super::{BatchIterator, FileInput, MAX_RECORD_BYTES, RowFormat, batch_rows, untyped_field};

/// The largest feature index. It is limited because each feature becomes a dense column.
const MAX_FEATURE_INDEX: usize = 16_384;
const LABEL_COLUMN: &str = "label";
const QUERY_ID_COLUMN: &str = "qid";

/// The LIBSVM format.
pub(super) struct LibsvmFormat;

impl RowFormat for LibsvmFormat {
    fn is_text(&self) -> bool {
        true
    }

    fn omits_zeros(&self) -> bool {
        true
    }

    fn read_batches(&self, file: FileInput, projection: Option<&Schema>) -> Result<BatchIterator, String> {
        let feature_index = |field: &Arc<Field>| field.name().strip_prefix('f')?.parse::<usize>().ok();
        let features = projection.map(|schema| schema.fields().iter().filter_map(feature_index).collect());
        Ok(Box::new(LibsvmBatchReader { file, features, line_number: 0, is_finished: false }))
    }
}

/// An iterator that decodes LIBSVM lines to record batches.
struct LibsvmBatchReader {
    file: FileInput,
    /// The indexes of the features to read, or `None` for all.
    features: Option<Vec<usize>>,
    line_number: u64,
    is_finished: bool,
}

/// The parsed lines of one batch, in sparse form.
#[derive(Default)]
struct SparseBatch {
    labels: StringBuilder,
    query_ids: StringBuilder,
    has_query_ids: bool,
    /// The entries as (row, feature index, value).
    entries: Vec<(usize, usize, f64)>,
    /// The features that occur in `entries`.
    features: HashSet<usize>,
    rows: usize,
}

impl Iterator for LibsvmBatchReader {
    type Item = Result<RecordBatch, String>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut batch = SparseBatch::default();
        let mut line = String::new();
        while batch.rows < batch_rows(self.features.as_ref().map_or(batch.features.len(), Vec::len)) && !self.is_finished {
            line.clear();
            match self.file.by_ref().take(MAX_RECORD_BYTES as u64).read_line(&mut line) {
                Ok(0) => self.is_finished = true,
                Ok(MAX_RECORD_BYTES) => {
                    return Some(Err(format!("line {}: longer than {} GiB", self.line_number + 1, MAX_RECORD_BYTES >> 30)));
                }
                Ok(_) => self.line_number += 1,
                Err(error) => return Some(Err(error.to_string())),
            }
            if let Err(message) = batch.parse_line(&line) {
                self.is_finished = true;
                return Some(Err(format!("line {}: {message}", self.line_number)));
            }
        }
        (batch.rows > 0).then(|| batch.into_record_batch(self.features.as_deref()))
    }
}

impl SparseBatch {
    /// Adds the row on one line. Blank lines and comments, which start with `#`, are ignored.
    fn parse_line(&mut self, line: &str) -> Result<(), String> {
        let mut tokens = line.split('#').next().unwrap_or_default().split_ascii_whitespace();
        let Some(label) = tokens.next() else { return Ok(()) };
        if label.contains(':') {
            return Err(format!("expected a label at the start of the line, found `{label}`"));
        }
        self.labels.append_value(label);
        let mut query = None;
        for token in tokens {
            let (index, value) = token.split_once(':').ok_or_else(|| format!("expected `index:value`, found `{token}`"))?;
            if index == QUERY_ID_COLUMN {
                query = Some(value);
                continue;
            }
            let index: usize = index.parse().map_err(|_| format!("invalid feature index `{index}`"))?;
            if index > MAX_FEATURE_INDEX {
                return Err(format!("feature index {index} exceeds the maximum of {MAX_FEATURE_INDEX}"));
            }
            let value = value.parse().map_err(|_| format!("`{value}` is not a number"))?;
            self.entries.push((self.rows, index, value));
            self.features.insert(index);
        }
        self.has_query_ids |= query.is_some();
        self.query_ids.append_option(query);
        self.rows += 1;
        Ok(())
    }

    /// Converts the entries to dense columns: the features in `projection`, or all that occur in this batch.
    fn into_record_batch(mut self, projection: Option<&[usize]>) -> Result<RecordBatch, String> {
        let mut features: Vec<usize> = match projection {
            Some(projection) => projection.to_vec(),
            None => self.features.iter().copied().collect(),
        };
        features.sort_unstable();
        features.dedup();
        let mut values = vec![vec![0.0; self.rows]; features.len()];
        for (row, feature, value) in self.entries {
            if let Ok(index) = features.binary_search(&feature) {
                values[index][row] = value;
            }
        }
        let mut fields = vec![untyped_field(LABEL_COLUMN, /* quoted */ false)];
        let mut columns: Vec<ArrayRef> = vec![Arc::new(self.labels.finish())];
        if self.has_query_ids {
            fields.push(untyped_field(QUERY_ID_COLUMN, /* quoted */ false));
            columns.push(Arc::new(self.query_ids.finish()));
        }
        for (feature, values) in features.into_iter().zip(values) {
            fields.push(Field::new(format!("f{feature}"), DataType::Float64, true));
            columns.push(Arc::new(Float64Array::from(values)));
        }
        RecordBatch::try_new(Arc::new(Schema::new(fields)), columns).map_err(|error| error.to_string())
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use arrow::array::AsArray;
    use arrow::datatypes::Float64Type;

    use super::*;

    fn read(text: &'static str, projection: Option<&Schema>) -> Result<RecordBatch, String> {
        LibsvmFormat.read_batches(Box::new(text.as_bytes()), projection)?.next().unwrap()
    }

    #[test]
    fn omitted_features_are_zero() {
        let text = "+1 1:0.5 3:2 # a remark\n\n-1 qid:7 2:1e3\n";
        let batch = read(text, None).unwrap();
        let names: Vec<_> = batch.schema_ref().fields().iter().map(|f| f.name().clone()).collect();
        assert_eq!(names, ["label", "qid", "f1", "f2", "f3"]);
        assert_eq!(batch.column(3).as_primitive::<Float64Type>().values(), &[0.0, 1000.0]);
        let projection = Schema::new(vec![Field::new("f9", DataType::Float64, true)]);
        let batch = read(text, Some(&projection)).unwrap();
        assert_eq!(batch.column_by_name("f9").unwrap().as_primitive::<Float64Type>().values(), &[0.0, 0.0]);
    }

    #[test]
    fn errors_include_the_line_number() {
        for (text, expected) in [
            ("1 1:2\n1 x\n", "line 2: expected `index:value`, found `x`"),
            ("1:2\n", "line 1: expected a label at the start of the line, found `1:2`"),
            ("1 70000:2\n", "line 1: feature index 70000 exceeds the maximum of 16384"),
        ] {
            assert_eq!(read(text, None).unwrap_err(), expected);
        }
    }
}
