//! Readers for the Parquet files that a job or a prediction wrote to a directory.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;

/// Returns the Parquet files in a directory, sorted by name.
pub fn list_parquet_files(folder: &Path) -> Vec<PathBuf> {
    let files = std::fs::read_dir(folder).unwrap().map(|e| e.unwrap().path());
    let mut files: Vec<_> = files.filter(|p| p.extension().is_some_and(|e| e == "parquet")).collect();
    files.sort();
    files
}

/// Returns the content of each Parquet file in a directory, by file name.
pub fn read_file_bytes(folder: &Path) -> BTreeMap<String, Vec<u8>> {
    let name = |path: &PathBuf| path.file_name().unwrap().to_string_lossy().into_owned();
    list_parquet_files(folder).iter().map(|path| (name(path), std::fs::read(path).unwrap())).collect()
}

/// Reads all record batches of a directory, in file name order.
pub fn read_batches(folder: &Path) -> Vec<RecordBatch> {
    let read = |path| ParquetRecordBatchReaderBuilder::try_new(File::open(path).unwrap()).unwrap().build().unwrap();
    list_parquet_files(folder).into_iter().flat_map(read).map(Result::unwrap).collect()
}

/// Reads all rows of a directory into one record batch.
pub fn read_rows(folder: &Path) -> RecordBatch {
    let batches = read_batches(folder);
    concat_batches(&batches[0].schema(), &batches).unwrap()
}

/// Returns the column names of a record batch.
pub fn column_names(batch: &RecordBatch) -> Vec<String> {
    batch.schema().fields().iter().map(|f| f.name().clone()).collect()
}
