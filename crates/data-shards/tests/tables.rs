//! Small Parquet tables for tests. The tests of `data-features` include this file too.
#![expect(clippy::unwrap_used, reason = "tests")]

use arrow::array::{
    ArrayRef, BooleanArray, Date32Array, Float64Array, Int64Array, RecordBatch, StringArray, TimestampMicrosecondArray,
};
use parquet::arrow::ArrowWriter;
use parquet::file::properties::WriterProperties;
use sheaf_sql_planner::execution_context::ExecutionContext;
use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use super::directory::TestDirectory;

/// 2026-11-01T12:34:56Z.
pub const NOW_NS: i64 = 1_793_536_496_000_000_000;

/// Returns rows `start..start + rows` of an unbounded synthetic table with the common column types.
pub fn rows(start: i64, rows: i64) -> RecordBatch {
    let ids = || start..start + rows;
    let amount = |i: i64| (i % 11 != 0).then(|| (i * 37 % 1009) as f64 / 8.0 - 20.0);
    let text = |i: i64| (i % 7 != 0).then(|| format!("c{}", i * i % 13));
    let columns: Vec<(&str, ArrayRef)> = vec![
        ("id", Arc::new(Int64Array::from_iter_values(ids()))),
        ("amount", Arc::new(ids().map(amount).collect::<Float64Array>())),
        ("category", Arc::new(ids().map(text).collect::<StringArray>())),
        ("flag", Arc::new(ids().map(|i| Some(i % 3 == 0)).collect::<BooleanArray>())),
        ("day", Arc::new(Date32Array::from_iter_values(ids().map(|i| 20_000 + (i % 400) as i32)))),
        ("at", Arc::new(TimestampMicrosecondArray::from_iter_values(ids().map(|i| 1_700_000_000_000_000 + i * 977_000_000)))),
    ];
    RecordBatch::try_from_iter_with_nullable(columns.into_iter().map(|(n, a)| (n, a, true))).unwrap()
}

pub fn write_parquet(path: &Path, batch: &RecordBatch, group_rows: usize) {
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    let properties = WriterProperties::builder().set_max_row_group_row_count(Some(group_rows)).build();
    let mut writer = ArrowWriter::try_new(File::create(path).unwrap(), batch.schema(), Some(properties)).unwrap();
    // The writer recurses once per row group of a batch, so pass one row group at a time.
    for start in (0..batch.num_rows()).step_by(group_rows) {
        writer.write(&batch.slice(start, group_rows.min(batch.num_rows() - start))).unwrap();
    }
    writer.close().unwrap();
}

/// Writes a directory of seven files with uneven row groups, and returns the number of rows.
pub fn write_table(folder: &TestDirectory, name: &str) -> i64 {
    let files = [(700, 200), (1, 10), (1300, 333), (2048, 512), (97, 97), (3000, 1999), (10_000, 9000)];
    let mut start = 0;
    for (i, (count, group)) in files.into_iter().enumerate() {
        let sub = if i % 2 == 0 { "b" } else { "a/deep" };
        write_parquet(&folder.path(&format!("{name}/{sub}/part-{i}.parquet")), &rows(start, count), group);
        start += count;
    }
    start
}

impl TestDirectory {
    pub fn execution(&self) -> ExecutionContext {
        ExecutionContext::new(self.stores.clone())
    }
}
