//! The rows that `MERGE`, `UPDATE`, `DELETE` and `OPTIMIZE` write: the table's columns, followed by hidden ones.
//!
//! One query returns both the data and the change data feed, so the two agree even if a value is random. The writer separates
//! them by [`ROW_KIND`], as if that were another partition column.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray as _, BooleanArray, RecordBatch, StringArray};
use arrow::datatypes::{Field, Int64Type, Schema};
use arrow::error::ArrowError;
use delta_kernel::Snapshot;
use delta_kernel::table_features::TableFeature;
use serde::{Deserialize, Serialize};

/// The column with the number of a row's [`RowKind`]. Without it, no row is checked against the table's constraints.
pub const ROW_KIND: &str = "statement__row_kind";
/// The columns with the row ID and the row commit version, in a table with row tracking. Null asks for a fresh one.
pub const ROW_TRACKING_COLUMNS: [&str; 2] = ["statement__row_id", "statement__row_version"];
/// The columns from which a reader computes those where a file does not store them.
pub const ROW_TRACKING_DEFAULTS: [&str; 2] = ["statement__base_row_id", "statement__default_row_version"];

/// The column of the change data feed that tells its rows apart.
pub(super) const CHANGE_TYPE: &str = "_change_type";

/// The purpose of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowKind {
    /// An unchanged row of a file that is rewritten.
    Copied,
    /// An inserted or updated row.
    Written,
    /// The feed's record of an inserted row.
    Insert,
    /// The feed's record of a row after its update.
    UpdatePostimage,
    /// The feed's record of a row before its update.
    UpdatePreimage,
    /// The feed's record of a deleted row.
    Delete,
}

/// The `_change_type` of each kind, by its number.
const CHANGE_TYPES: [Option<&str>; 6] =
    [None, None, Some("insert"), Some("update_postimage"), Some("update_preimage"), Some("delete")];

/// The part of a layout that only a statement has.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct StatementLayout {
    /// The names that [`ROW_TRACKING_COLUMNS`] have in the files.
    row_tracking_names: Option<[String; 2]>,
}

/// The hidden columns of a batch.
pub(super) struct HiddenColumns {
    /// The columns with their names in the files.
    columns: Vec<(String, ArrayRef)>,
    /// Whether each row has values that the statement has computed.
    pub(super) is_new: BooleanArray,
    /// Whether each row belongs to the change data feed, unless none does.
    pub(super) is_change: Option<ArrayRef>,
}

/// Returns the names of the columns in which a table's files preserve the IDs and the versions of copied rows. Without them, such
/// rows get new IDs, which the protocol allows.
pub(super) fn find_row_tracking_names(table: &Snapshot) -> Option<[String; 2]> {
    let table = table.table_configuration();
    let find = |key: &str| table.metadata().configuration().get(&format!("delta.rowTracking.{key}")).cloned();
    let names = [find("materializedRowIdColumnName")?, find("materializedRowCommitVersionColumnName")?];
    table.is_feature_enabled(&TableFeature::RowTracking).then_some(names)
}

/// Returns the indexes of the columns that are not hidden.
pub(super) fn list_visible(rows: &Schema) -> Vec<usize> {
    let is_hidden = |name: &str| name == ROW_KIND || ROW_TRACKING_COLUMNS.contains(&name);
    (0..rows.fields().len()).filter(|index| !is_hidden(rows.field(*index).name())).collect()
}

impl StatementLayout {
    pub(super) fn new(table: &Snapshot) -> Self {
        Self { row_tracking_names: find_row_tracking_names(table) }
    }

    /// Separates the hidden columns from the table's.
    pub(super) fn split(&self, rows: &RecordBatch) -> Result<(RecordBatch, HiddenColumns), ArrowError> {
        let tracking_names = ROW_TRACKING_COLUMNS.into_iter().zip(self.row_tracking_names.iter().flatten());
        let columns = tracking_names.filter_map(|(name, stored)| Some((stored.clone(), rows.column_by_name(name)?.clone())));
        let mut hidden =
            HiddenColumns { columns: columns.collect(), is_new: vec![false; rows.num_rows()].into(), is_change: None };

        if let Some(kinds) = rows.column_by_name(ROW_KIND) {
            let kinds = kinds.as_primitive::<Int64Type>();
            let new_kinds = RowKind::Written as i64..=RowKind::UpdatePostimage as i64;
            let change_types: StringArray = kinds.values().iter().map(|kind| CHANGE_TYPES[*kind as usize]).collect();
            hidden.is_new = BooleanArray::from_unary(kinds, |kind| new_kinds.contains(&kind));
            hidden.is_change = Some(Arc::new(arrow::compute::is_not_null(&change_types)?));
            hidden.columns.push((CHANGE_TYPE.to_owned(), Arc::new(change_types)));
        }
        Ok((rows.project(&list_visible(rows.schema_ref()))?, hidden))
    }

    /// Returns the indexes of the columns that a change file or a data file stores.
    pub(super) fn select_stored(&self, columns: &Schema, is_change: bool) -> Vec<usize> {
        let is_omitted = |name: &String| match is_change {
            true => self.row_tracking_names.iter().flatten().any(|other| other == name),
            false => name == CHANGE_TYPE,
        };
        (0..columns.fields().len()).filter(|index| !is_omitted(columns.field(*index).name())).collect()
    }
}

impl HiddenColumns {
    /// Appends the columns to the rows of a file.
    pub(super) fn append_to(&self, rows: &RecordBatch) -> Result<RecordBatch, ArrowError> {
        let mut fields = rows.schema_ref().fields().to_vec();
        let mut arrays = rows.columns().to_vec();
        for (name, values) in &self.columns {
            fields.push(Arc::new(Field::new(name, values.data_type().clone(), true)));
            arrays.push(Arc::clone(values));
        }
        RecordBatch::try_new(Arc::new(Schema::new(fields)), arrays)
    }
}
