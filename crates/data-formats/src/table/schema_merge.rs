//! Schema merging for Parquet tables whose files differ. Columns are matched by name, and their types are widened to
//! hold the values of all files.

use std::collections::{BTreeMap, HashMap};

use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::PinnedFile;

use crate::columns::type_widening::{ColumnTypes, ValueRange, common_type, settle_type};
use crate::types::{self, ColumnSpec};

/// The union of the columns of all files.
#[derive(Debug, Default)]
pub(crate) struct MergedSchema {
    pub(crate) columns: Vec<ColumnSpec>,
    /// The names of the columns that some files lack.
    pub(crate) incomplete_columns: Vec<String>,
    /// Whether any file differs from the merged schema in its columns, their order or their types.
    pub(crate) has_mixed_schemas: bool,
    /// Warnings for the user.
    pub(crate) warnings: Vec<String>,
}

/// Merges the schemas of files. Columns are ordered by their first occurrence.
///
/// `ranges` omits the columns whose values fit. `recorded_types` are those of a model or of an earlier plan.
pub(crate) fn merge_schemas(
    files: &[(&PinnedFile, &[ColumnSpec])],
    ranges: &HashMap<String, ValueRange>,
    recorded_types: &BTreeMap<String, String>,
) -> Result<MergedSchema, DataError> {
    let Some(((first, columns), rest)) = files.split_first() else { return Ok(MergedSchema::default()) };
    let mut columns = columns.to_vec();
    // The position of each column, and the number of files that have it.
    let mut positions: HashMap<String, (usize, usize)> =
        columns.iter().enumerate().map(|(index, column)| (column.name.clone(), (index, 1))).collect();
    let mut file_types: Vec<Vec<String>> = columns.iter().map(|column| vec![column.kind.clone()]).collect();
    for (file, file_columns) in rest {
        for column in *file_columns {
            let Some((index, count)) = positions.get_mut(&column.name) else {
                positions.insert(column.name.clone(), (columns.len(), 1));
                columns.push(column.clone());
                file_types.push(vec![column.kind.clone()]);
                continue;
            };
            *count += 1;
            if !file_types[*index].contains(&column.kind) {
                file_types[*index].push(column.kind.clone());
            }
            let merged_column = &mut columns[*index];
            merged_column.element_bits = merged_column.element_bits.max(column.element_bits);
            if merged_column.opaque_kind.is_none() {
                merged_column.opaque_kind.clone_from(&column.opaque_kind);
            }
            merged_column.kind = common_type(&merged_column.kind, &column.kind).ok_or_else(|| {
                let message = format!(
                    "column `{}` has type {}, but type {} in {} or another file",
                    column.name, column.kind, merged_column.kind, first.location
                );
                DataError::input(
                    &file.location,
                    format!("{message}; read the files as separate tables and use CAST in `prepare`"),
                )
            })?;
        }
    }
    let is_same = |(a, b): (&ColumnSpec, &ColumnSpec)| a.name == b.name && a.kind == b.kind && a.opaque_kind == b.opaque_kind;
    let is_mixed = files
        .iter()
        .any(|(_, file_columns)| file_columns.len() != columns.len() || !file_columns.iter().zip(&columns).all(is_same));

    let mut warnings = Vec::new();
    let mut incomplete_columns = Vec::new();
    for (ColumnSpec { name, kind, .. }, in_files) in columns.iter_mut().zip(&file_types) {
        let missing = files.len().saturating_sub(positions.get(name).map_or(0, |(_, count)| *count));
        if missing > 0 {
            warnings
                .push(format!("column `{name}` is missing from {missing} of {} files; it is null in their rows", files.len()));
            incomplete_columns.push(name.clone());
        }
        let recorded = recorded_types.get(name).and_then(|kind| types::parse(kind));
        let range = ranges.get(name).copied().unwrap_or(ValueRange::Fits);
        *kind = settle_type(name, ColumnTypes { in_files, common: kind, recorded, range }, &mut warnings);
    }
    Ok(MergedSchema { columns, incomplete_columns, has_mixed_schemas: is_mixed, warnings })
}
