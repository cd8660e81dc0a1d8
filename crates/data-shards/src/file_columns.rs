//! Column lookup for the shard reader: finds the columns of a table in one of its Parquet files.
//!
//! The files of a plain table have its columns at the same positions. Those of a snapshot are searched by name, and a
//! column that a file lacks is a constant or null.

use arrow::array::{ArrayRef, new_null_array};
use arrow::datatypes::{DataType, Schema};
use datafusion::common::ScalarValue;
use sheaf_data_formats::lake::snapshot::decode_constant;
use sheaf_data_formats::parquet_file::{ParquetFile, RowGroupReader};
use sheaf_data_formats::types;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::PinnedFile;

/// Returns the index in the file of each of the table's `columns`.
pub(crate) fn locate(pinned: &PinnedFile, file: &ParquetFile, table: &Schema, columns: &[usize]) -> Vec<Option<usize>> {
    if pinned.parquet_rewrite().is_none() {
        return columns.iter().copied().map(Some).collect();
    }
    let by_name = types::index_by_name(file.schema());
    columns.iter().map(|column| by_name.get(table.field(*column).name().as_str()).copied()).collect()
}

/// Returns the indexes in the file of those `columns` that it stores.
pub(crate) fn list_stored(pinned: &PinnedFile, file: &ParquetFile, table: &Schema, columns: &[usize]) -> Vec<usize> {
    locate(pinned, file, table, columns).into_iter().flatten().collect()
}

/// Returns the constants that a file's pin has for the table's `columns`, each with its position among them.
pub(crate) fn list_constants(
    pinned: &PinnedFile,
    table: &Schema,
    columns: &[usize],
) -> Result<Vec<(usize, ScalarValue)>, DataError> {
    let Some(rewrite) = pinned.parquet_rewrite() else { return Ok(Vec::new()) };
    let mut constants = Vec::new();
    for (position, column) in columns.iter().enumerate() {
        if let Some(constant) = rewrite.constants.get(table.field(*column).name()) {
            constants.push((position, decode_constant(constant).map_err(|e| DataError::internal(&pinned.location, e))?));
        }
    }
    Ok(constants)
}

/// A reader of a row group that adds the columns which its file lacks.
pub(crate) struct TableRowGroup {
    /// The reader of the stored columns.
    pub(crate) reader: RowGroupReader,
    /// The result of [`locate`].
    pub(crate) indexes: Vec<Option<usize>>,
    /// The result of [`list_constants`].
    pub(crate) constants: Vec<(usize, ScalarValue)>,
}

impl TableRowGroup {
    /// Returns the number of rows and the columns of the next batch, cast to `types`.
    pub(crate) fn next(&mut self, types: &[DataType]) -> Result<Option<(usize, Vec<ArrayRef>)>, DataError> {
        if !self.indexes.contains(&None) {
            return self.reader.next(types);
        }
        let typed_indexes = || self.indexes.iter().zip(types);
        let stored_types: Vec<DataType> =
            typed_indexes().filter(|(index, _)| index.is_some()).map(|(_, ty)| ty.clone()).collect();
        let Some((rows, stored)) = self.reader.next(&stored_types)? else { return Ok(None) };
        let mut stored = stored.into_iter();
        let mut columns: Vec<ArrayRef> = typed_indexes()
            .map(|(index, ty)| index.and_then(|_| stored.next()).unwrap_or_else(|| new_null_array(ty, rows)))
            .collect();
        for (position, value) in &self.constants {
            columns[*position] = value.to_array_of_size(rows).map_err(|e| DataError::internal("constant column", e))?;
        }
        Ok(Some((rows, columns)))
    }
}
