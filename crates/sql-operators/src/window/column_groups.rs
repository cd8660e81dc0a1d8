//! Column groups: the values that a window operator computes from each input batch and buffers with it.

use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, RecordBatch};
use arrow::compute::{concat, partition};
use datafusion::common::Result;
use datafusion::physical_expr::PhysicalExpr;

#[derive(Debug, Clone, PartialEq)]
pub(super) enum ColumnGroup {
    /// The values of expressions.
    Values(Vec<Arc<dyn PhysicalExpr>>),
    /// One column with a number that grows by one whenever these `ORDER BY` keys change.
    PeerNumbers(Vec<Arc<dyn PhysicalExpr>>),
}

impl ColumnGroup {
    /// Computes the columns for the next batch. `runs` carries the peer group from batch to batch.
    pub(super) fn evaluate(&self, batch: &RecordBatch, runs: &mut KeyRuns) -> Result<Vec<ArrayRef>> {
        let keys = match self {
            Self::Values(exprs) => return evaluate_all(exprs, batch),
            Self::PeerNumbers(keys) => keys,
        };
        let mut numbers = Vec::with_capacity(batch.num_rows());
        for start in runs.find_starts(keys, batch)? {
            numbers.resize(start, runs.peer_number);
            runs.peer_number += 1;
        }
        numbers.resize(batch.num_rows(), runs.peer_number);
        Ok(vec![Arc::new(Int64Array::from(numbers))])
    }
}

/// Finds the runs of equal keys in consecutive nonempty batches.
#[derive(Default, Clone)]
pub(super) struct KeyRuns {
    last_keys: Vec<ArrayRef>,
    peer_number: i64,
}

impl KeyRuns {
    /// Returns the rows of `batch` whose keys differ from those of a row directly before them.
    pub(super) fn find_starts(&mut self, keys: &[Arc<dyn PhysicalExpr>], batch: &RecordBatch) -> Result<Vec<usize>> {
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        let keys = evaluate_all(keys, batch)?;
        let pairs = self.last_keys.iter().zip(&keys).map(|(last, key)| concat(&[last.as_ref(), key.slice(0, 1).as_ref()]));
        let pairs = pairs.collect::<Result<Vec<_>, _>>()?;
        let is_continued = pairs.is_empty() || partition(&pairs)?.len() == 1;
        self.last_keys = keys.iter().map(|key| key.slice(batch.num_rows() - 1, 1)).collect();
        Ok(partition(&keys)?.ranges().iter().skip(usize::from(is_continued)).map(|run| run.start).collect())
    }
}

fn evaluate_all(exprs: &[Arc<dyn PhysicalExpr>], batch: &RecordBatch) -> Result<Vec<ArrayRef>> {
    exprs.iter().map(|expr| expr.evaluate(batch)?.into_array(batch.num_rows())).collect()
}

/// Returns the index of `item` in `items`, after appending it if it is new.
pub(super) fn intern<T: PartialEq>(items: &mut Vec<T>, item: T) -> usize {
    items.iter().position(|existing| *existing == item).unwrap_or_else(|| {
        items.push(item);
        items.len() - 1
    })
}
