//! Hypothesis tests over window frames. They have no incremental form, so each distinct frame is read and sorted.

use std::sync::Arc;

use arrow::array::{ArrayRef, Float64Builder};
use datafusion::common::Result;
use sheaf_sql_functions::aggregates::hypothesis_tests::HypothesisTest;
use sheaf_sql_spill::record_sort::RecordSorter;
use sheaf_sql_spill::spill_file::SpillSpace;

use super::frames::FrameBounds;
use super::row_buffer::RowBuffer;

pub(super) struct TestEvaluator {
    test: HypothesisTest,
    group: usize,
    space: SpillSpace,
    pub(super) last_frame: FrameBounds,
    last_result: Option<f64>,
}

impl TestEvaluator {
    pub(super) fn new(test: HypothesisTest, group: usize, space: SpillSpace) -> Self {
        Self { test, group, space, last_frame: FrameBounds::default(), last_result: None }
    }

    pub(super) fn evaluate(&mut self, buffer: &RowBuffer, frames: &[FrameBounds]) -> Result<ArrayRef> {
        let mut results = Float64Builder::new();
        for frame in frames {
            if *frame != self.last_frame {
                self.last_frame = *frame;
                self.last_result = RecordSorter::run(Some(self.space.clone()), |sorter| {
                    let mut unread = *frame;
                    self.test.evaluate(sorter, std::iter::from_fn(|| sorter.check(self.read_next(buffer, &mut unread))?))
                })?;
            }
            results.append_option(self.last_result);
        }
        Ok(Arc::new(results.finish()))
    }

    /// Returns the arguments in the first page of `unread`, and removes their rows from it.
    fn read_next(&self, buffer: &RowBuffer, unread: &mut FrameBounds) -> Result<Option<ArrayRef>> {
        if unread.rows() == 0 {
            return Ok(None);
        }
        let (page, arguments) = buffer.read(self.group, unread.start)?;
        let count = page.end.min(unread.end) - unread.start;
        let packed = self.test.pack_arguments(&arguments)?.slice(unread.start - page.start, count);
        unread.start += count;
        Ok(Some(packed))
    }
}
