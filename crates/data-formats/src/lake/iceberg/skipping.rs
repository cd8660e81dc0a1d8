//! Data skipping: excludes Iceberg manifests by their ranges of partitions, and data files by their partitions and bounds.
//!
//! Bounds are decoded only for the columns that a predicate uses. Partitions by bucket or by truncation give no bounds.

use std::collections::HashSet;
use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray, UInt64Array};
use datafusion::common::pruning::PruningStatistics;
use datafusion::common::{Column, ScalarValue};

use super::manifests::{FileContent, ManifestEntry, ManifestReference};
use super::partitions::{PartitionField, PartitionSpec, find_spec};
use super::schema::PrimitiveColumns;
use super::values::PrimitiveType;
use crate::lake::snapshot::StatisticsFilter;

/// Applies the filter of a query to the metadata of one snapshot.
pub(super) struct MetadataPruner<'m> {
    pub(super) filter: Option<StatisticsFilter>,
    pub(super) columns: &'m PrimitiveColumns,
    pub(super) specs: &'m [PartitionSpec],
}

impl MetadataPruner<'_> {
    /// Removes the manifests or files in which no row can satisfy the filter. Those with deletes always remain.
    pub(super) fn prune<T: RowContainer>(&self, containers: Vec<T>) -> Vec<T> {
        let Some(filter) = &self.filter else { return containers };
        let may_match =
            filter.evaluate(&ContainerStatistics { columns: self.columns, specs: self.specs, containers: &containers });
        let decisions = containers.into_iter().zip(may_match);
        decisions.filter_map(|(container, may_match)| (may_match || container.has_deletes()).then_some(container)).collect()
    }
}

/// A column that a predicate uses.
pub(super) struct FilteredColumn<'m> {
    id: i32,
    primitive: &'m PrimitiveType,
    specs: &'m [PartitionSpec],
}

impl FilteredColumn<'_> {
    /// Returns the partition fields that are computed from the column, with their positions in the spec.
    fn list_partition_fields(&self, spec_id: i32) -> impl Iterator<Item = (usize, &PartitionField)> {
        let fields = find_spec(self.specs, spec_id).map(|spec| spec.fields.as_slice()).unwrap_or_default();
        fields.iter().enumerate().filter(move |(_, field)| field.source_id == Some(self.id))
    }

    /// Bounds leave out NaN, and writers disagree on the order of UUIDs.
    fn has_reliable_bounds(&self, may_have_nan: bool) -> bool {
        !(self.primitive.is_formatted() || (self.primitive.0.is_floating() && may_have_nan))
    }
}

/// A manifest or a file. Its statistics include deleted rows, and are `None` if they are unknown or unreliable.
pub(super) trait RowContainer {
    fn has_deletes(&self) -> bool;
    fn count_rows(&self) -> Option<u64>;
    fn count_nulls(&self, column: &FilteredColumn<'_>) -> Option<u64>;
    fn find_bound(&self, column: &FilteredColumn<'_>, is_lower: bool) -> Option<ScalarValue>;
}

impl RowContainer for ManifestReference {
    fn has_deletes(&self) -> bool {
        self.lists_deletes
    }

    fn count_rows(&self) -> Option<u64> {
        None
    }

    fn count_nulls(&self, column: &FilteredColumn<'_>) -> Option<u64> {
        let (position, _) = column.list_partition_fields(self.spec_id).find(|(_, field)| field.is_identity())?;
        (!self.partitions.get(position)?.may_have_null).then_some(0)
    }

    fn find_bound(&self, column: &FilteredColumn<'_>, is_lower: bool) -> Option<ScalarValue> {
        column.list_partition_fields(self.spec_id).find_map(|(position, field)| {
            let range = self.partitions.get(position).filter(|range| column.has_reliable_bounds(range.may_have_nan))?;
            let bound = if is_lower { &range.lower } else { &range.upper };
            field.find_source_bound(column.primitive, bound.as_deref()?, is_lower)
        })
    }
}

impl RowContainer for ManifestEntry {
    fn has_deletes(&self) -> bool {
        self.content != FileContent::Data
    }

    fn count_rows(&self) -> Option<u64> {
        Some(self.rows)
    }

    fn count_nulls(&self, column: &FilteredColumn<'_>) -> Option<u64> {
        match column.list_partition_fields(self.spec_id).find(|(_, field)| field.is_identity()) {
            Some((position, field)) => Some(if self.partition.get(&field.id(position))?.is_none() { self.rows } else { 0 }),
            None => self.statistics.null_counts.iter().find(|(id, _)| *id == column.id).map(|(_, count)| *count),
        }
    }

    fn find_bound(&self, column: &FilteredColumn<'_>, is_lower: bool) -> Option<ScalarValue> {
        let from_partition = |is_identity: bool| {
            let mut fields = column.list_partition_fields(self.spec_id).filter(|(_, field)| field.is_identity() == is_identity);
            fields.find_map(|(position, field)| {
                field.find_source_bound(column.primitive, self.partition.get(&field.id(position))?.as_deref()?, is_lower)
            })
        };
        let bounds = if is_lower { &self.statistics.lower_bounds } else { &self.statistics.upper_bounds };
        let is_reliable = column.has_reliable_bounds(!self.statistics.nan_counts.contains(&(column.id, 0)));
        from_partition(true)
            .or_else(|| column.primitive.decode_binary(bounds.get(column.id).filter(|_| is_reliable)?))
            .or_else(|| from_partition(false))
    }
}

struct ContainerStatistics<'m, T> {
    columns: &'m PrimitiveColumns,
    specs: &'m [PartitionSpec],
    containers: &'m [T],
}

impl<T: RowContainer> ContainerStatistics<'_, T> {
    fn find_column(&self, column: &Column) -> Option<FilteredColumn<'_>> {
        let (id, (_, primitive)) = self.columns.iter().find(|(_, (name, _))| *name == column.name)?;
        Some(FilteredColumn { id: *id, primitive, specs: self.specs })
    }

    fn collect_bounds(&self, column: &Column, is_lower: bool) -> Option<ArrayRef> {
        let column = self.find_column(column)?;
        let unknown = column.primitive.null_value()?;
        // A bound of zero stands for both of its signs.
        let bounds = self.containers.iter().map(|container| match container.find_bound(&column, is_lower)? {
            ScalarValue::Float32(Some(value)) if value.is_nan() => None,
            ScalarValue::Float64(Some(value)) if value.is_nan() => None,
            ScalarValue::Float32(Some(0.0)) => Some(ScalarValue::Float32(Some(if is_lower { -0.0 } else { 0.0 }))),
            ScalarValue::Float64(Some(0.0)) => Some(ScalarValue::Float64(Some(if is_lower { -0.0 } else { 0.0 }))),
            other => Some(other),
        });
        ScalarValue::iter_to_array(bounds.map(|bound| bound.unwrap_or_else(|| unknown.clone()))).ok()
    }
}

impl<T: RowContainer> PruningStatistics for ContainerStatistics<'_, T> {
    fn min_values(&self, column: &Column) -> Option<ArrayRef> {
        self.collect_bounds(column, /* is_lower */ true)
    }

    fn max_values(&self, column: &Column) -> Option<ArrayRef> {
        self.collect_bounds(column, /* is_lower */ false)
    }

    fn num_containers(&self) -> usize {
        self.containers.len()
    }

    fn null_counts(&self, column: &Column) -> Option<ArrayRef> {
        let column = self.find_column(column)?;
        Some(Arc::new(self.containers.iter().map(|container| container.count_nulls(&column)).collect::<UInt64Array>()))
    }

    fn row_counts(&self) -> Option<ArrayRef> {
        Some(Arc::new(self.containers.iter().map(T::count_rows).collect::<UInt64Array>()))
    }

    fn contained(&self, _: &Column, _: &HashSet<ScalarValue>) -> Option<BooleanArray> {
        None
    }
}
