//! Table snapshots: one version of a Delta or Iceberg table, described independently of its format.
//!
//! A format's reader produces a [`TableSnapshot`] from the table's metadata. `table::snapshot_table` then opens any
//! snapshot as a table of Parquet files.

use std::collections::BTreeMap;

use arrow::datatypes::DataType;
use async_trait::async_trait;
use base64::prelude::{BASE64_STANDARD, Engine};
use datafusion::common::pruning::PruningStatistics;
use datafusion::common::{DataFusionError, ScalarValue};
use datafusion::physical_optimizer::pruning::PruningPredicate;
use sheaf_data_storage::read_transform::{ColumnConstant, DeleteContent};
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_table_spec::table_version::TableVersion;

use crate::types::{self, ColumnSpec};

/// The schema and the data files of one version of a table.
pub struct TableSnapshot {
    /// The identity of the table and of this version.
    pub version: TableVersion,
    /// The canonical location of the table's directory. Files may lie outside it.
    pub root: String,
    /// The columns, in their declared order.
    pub columns: Vec<SnapshotColumn>,
    /// The data files, in an order that depends only on the version.
    pub files: Vec<SnapshotFile>,
    /// The statistics of the columns that are not partition columns, by their current names and in their current types.
    /// Each file is one container. `None` if the reader has already applied the query's [`StatisticsFilter`].
    pub statistics: Option<Box<dyn PruningStatistics + Send + Sync>>,
}

/// Gives a reader the predicates of a query once the table's columns are known, so that it can skip metadata too.
#[async_trait]
pub trait FilterPlanner: Sync {
    /// Returns `None` if the query may need all rows.
    async fn plan_filter(&self, stores: &StoreRegistry, columns: &[ColumnSpec]) -> Option<StatisticsFilter>;
}

/// The predicates of each reference that a query has to a table.
pub struct StatisticsFilter(pub Vec<Vec<PruningPredicate>>);

impl StatisticsFilter {
    /// Returns whether each container may have a row that satisfies all predicates of some reference. A predicate that
    /// fails on the statistics excludes nothing.
    pub(crate) fn evaluate(&self, statistics: &dyn PruningStatistics) -> Vec<bool> {
        let mut needed = vec![false; statistics.num_containers()];
        for predicates in &self.0 {
            let results: Vec<Vec<bool>> = predicates.iter().filter_map(|predicate| predicate.prune(statistics).ok()).collect();
            for (index, is_needed) in needed.iter_mut().enumerate() {
                *is_needed |= results.iter().all(|may_match| may_match[index]);
            }
        }
        needed
    }
}

/// A top-level column.
#[derive(Debug, Clone)]
pub struct SnapshotColumn {
    /// The current name and type. A file may have a narrower type, which is promoted.
    pub spec: ColumnSpec,
    /// The identity of the column in data files.
    pub field: SnapshotField,
    /// Whether the values always come from [`SnapshotFile::partition_values`], and never from the file.
    pub is_partition: bool,
}

/// The identity of a column or of a nested field, which does not change when it is renamed.
#[derive(Debug, Clone, Default)]
pub struct SnapshotField {
    /// The current name.
    pub name: String,
    /// The Parquet field ID, if the table identifies its fields by ID.
    pub id: Option<i32>,
    /// The names in files, which apply if the table or the file has no field IDs.
    pub physical_names: Vec<String>,
    /// The value in the rows of a file that lacks the field. `None` is null.
    pub initial_default: Option<ScalarValue>,
    /// The fields of a struct, the element of a list, or the key and the value of a map.
    pub children: Vec<SnapshotField>,
}

/// A Parquet file of a snapshot.
#[derive(Debug, Default)]
pub struct SnapshotFile {
    /// The canonical location.
    pub location: String,
    /// The values that all rows share, by current column name. That of a column which is not a partition column applies
    /// unless the file has the column's field ID.
    pub partition_values: BTreeMap<String, ScalarValue>,
    /// The same for the fields of structs.
    pub nested_partition_values: Vec<NestedPartitionValue>,
    /// The deleted rows. They may overlap.
    pub deletes: Vec<SnapshotDelete>,
    /// The number of distinct rows in `deletes`, if the metadata has it.
    pub deleted_rows: Option<u64>,
    /// The number of rows with the deleted ones, if the metadata has it.
    pub stored_rows: Option<u64>,
}

/// The value that a field of a struct has in all rows of a file.
#[derive(Debug)]
pub struct NestedPartitionValue {
    /// The field ID.
    pub id: i32,
    /// The current names of the column and of the fields that lead to the field.
    pub path: Vec<String>,
    /// The value, which may be null.
    pub value: ScalarValue,
}

/// A set of deleted rows of one data file.
#[derive(Debug, Clone)]
pub enum SnapshotDelete {
    /// The rows of a Delta deletion vector.
    DeltaVector(DeltaVector),
    /// All other rows than those of a Delta deletion vector.
    OutsideDeltaVector(DeltaVector),
    /// An Iceberg delete file.
    File {
        /// The canonical location.
        location: String,
        /// The part of the file that applies to the data file.
        content: DeleteContent,
    },
}

/// A reference to a Delta deletion vector.
#[derive(Debug, Clone)]
pub struct DeltaVector {
    /// The URL of the table, to which the descriptor is relative.
    pub table: String,
    /// The descriptor from the log, as JSON.
    pub descriptor: String,
    /// The canonical location of the vector's file, unless the descriptor contains the vector.
    pub location: Option<String>,
}

impl TableSnapshot {
    /// Adds a column that is not in the table's schema. Without a name in the files, it has one value for each file.
    pub(crate) fn add_column(&mut self, name: &str, data_type: &DataType, stored_name: Option<&str>) {
        let physical_names = vec![stored_name.unwrap_or(name).to_owned()];
        self.columns.push(SnapshotColumn {
            spec: ColumnSpec::new(name.to_owned(), types::name(data_type)),
            field: SnapshotField { name: name.to_owned(), physical_names, ..SnapshotField::default() },
            is_partition: stored_name.is_none(),
        });
    }

    /// Returns the columns that are not partition columns.
    pub fn stored_columns(&self) -> Vec<ColumnSpec> {
        self.columns.iter().filter(|column| !column.is_partition).map(|column| column.spec.clone()).collect()
    }
}

impl SnapshotFile {
    /// Returns the number of rows that are not deleted, if the metadata has it.
    pub fn count_rows(&self) -> Option<u64> {
        self.stored_rows?.checked_sub(self.deleted_rows.or(self.deletes.is_empty().then_some(0))?)
    }
}

impl SnapshotDelete {
    /// Returns the location of the file that has the rows, if there is one.
    pub(crate) fn location(&self) -> Option<&String> {
        match self {
            Self::DeltaVector(vector) | Self::OutsideDeltaVector(vector) => vector.location.as_ref(),
            Self::File { location, .. } => Some(location),
        }
    }
}

/// Encodes a value that is not null, for a column whose type has the name `kind`.
pub(crate) fn encode_constant(value: &ScalarValue, kind: &str) -> Result<ColumnConstant, DataFusionError> {
    let text = match value.cast_to(&types::parse(kind).unwrap_or(DataType::Utf8))? {
        ScalarValue::Binary(Some(bytes)) => BASE64_STANDARD.encode(bytes),
        other => other.cast_to(&DataType::Utf8)?.to_string(),
    };
    Ok(ColumnConstant { kind: kind.to_owned(), text })
}

/// Returns a constant in the type of its column.
pub fn decode_constant(ColumnConstant { kind, text }: &ColumnConstant) -> Result<ScalarValue, DataFusionError> {
    match types::parse(kind).unwrap_or(DataType::Utf8) {
        DataType::Binary => BASE64_STANDARD
            .decode(text)
            .map(|bytes| ScalarValue::Binary(Some(bytes)))
            .map_err(|e| DataFusionError::External(e.into())),
        data_type => ScalarValue::from(text.as_str()).cast_to(&data_type),
    }
}
