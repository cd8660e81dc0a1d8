//! Schema evolution: adds the columns and struct fields of new rows to a Delta table, or replaces its schema.
//!
//! The result depends only on the table and the rows' schema, because a job plans its layout more than once.

use delta_kernel::Snapshot;
use delta_kernel::schema::{ArrayType, DataType as DeltaType, MapType, MetadataValue, StructField, StructType};
use delta_kernel::table_features::{ColumnMappingMode, TableFeature};
use sheaf_errors::JobError;
use sheaf_table_spec::SchemaMode;

use super::commit::derive_uuid;
use super::constraints::TableConstraints;
use super::layout::{DeltaLayout, SchemaChange};
use super::properties::MAX_COLUMN_ID;

/// Returns the layout of a table after it has taken rows whose own layout is `rows`.
pub(super) fn evolve(table: &Snapshot, rows: DeltaLayout, mode: SchemaMode) -> Result<DeltaLayout, JobError> {
    let configuration = table.table_configuration();
    let metadata = configuration.metadata();
    let current = DeltaLayout::from_snapshot(table);
    let mut merger = SchemaMerger { table_id: metadata.id(), max_column_id: None };
    if configuration.column_mapping_mode() != ColumnMappingMode::None {
        let id = metadata.configuration().get(MAX_COLUMN_ID).and_then(|id| id.parse().ok());
        let missing = || JobError::at("", format!("this Delta table lacks `{MAX_COLUMN_ID}`, so its schema cannot be changed"));
        merger.max_column_id = Some(id.ok_or_else(missing)?);
    }

    let mut evolved = current.clone();
    if mode == SchemaMode::Merge {
        evolved.schema = merger.merge_fields(Some(&current.schema), &rows.schema)?;
    } else if configuration.is_feature_supported(&TableFeature::ClusteredTable) {
        let error = JobError::at("", "this Delta table uses the feature `clustering`, so its schema cannot be replaced");
        return Err(error.hint("write to a new table"));
    } else {
        evolved.schema = merger.merge_fields(None, &rows.schema)?;
        evolved.partition_columns = rows.partition_columns;
        evolved.constraints = TableConstraints::new(table, &evolved.schema);
    }
    if evolved != current {
        evolved.schema_change = Some(Box::new(SchemaChange { previous: metadata.clone(), max_column_id: merger.max_column_id }));
    }
    Ok(evolved)
}

struct SchemaMerger<'a> {
    table_id: &'a str,
    /// The highest column ID that was ever used, if the table maps its columns.
    max_column_id: Option<i64>,
}

impl SchemaMerger<'_> {
    fn merge_fields(&mut self, existing: Option<&StructType>, new: &StructType) -> Result<StructType, JobError> {
        let mut fields: Vec<StructField> = existing.iter().flat_map(|existing| existing.fields()).cloned().collect();
        for field in new.fields() {
            if let Some(index) = existing.and_then(|existing| existing.index_of(field.name())) {
                fields[index].data_type = self.merge_types(Some(&fields[index].data_type), &field.data_type)?;
                continue;
            }
            if let Some(other) = fields.iter().find(|other| other.name.eq_ignore_ascii_case(&field.name)) {
                let message = format!("column `{}` differs only in case from the Delta table's `{}`", field.name, other.name);
                return Err(JobError::at("", message).hint("rename it in `prepare`"));
            }

            // The existing rows are null in a column that is added.
            let is_nullable = field.nullable || existing.is_some();
            let mut added = StructField::new(field.name(), self.merge_types(None, &field.data_type)?, is_nullable);
            if let Some(id) = &mut self.max_column_id {
                *id += 1;
                let physical_name = format!("col-{}", derive_uuid(&format!("{} {id}", self.table_id)));
                added.metadata.insert("delta.columnMapping.id".into(), MetadataValue::Number(*id));
                added.metadata.insert("delta.columnMapping.physicalName".into(), MetadataValue::String(physical_name));
            }
            fields.push(added);
        }
        StructType::try_new(fields).map_err(|error| JobError::at("", super::error_text(&error)))
    }

    /// An existing type only gains fields. The layout casts the rows to it, or rejects them.
    fn merge_types(&mut self, existing: Option<&DeltaType>, new: &DeltaType) -> Result<DeltaType, JobError> {
        Ok(match (existing.unwrap_or(new), new) {
            (DeltaType::Struct(old), DeltaType::Struct(new)) => self.merge_fields(existing.map(|_| old.as_ref()), new)?.into(),
            (DeltaType::Array(old), DeltaType::Array(new)) => {
                ArrayType::new(self.merge_types(existing.map(|_| &old.element_type), &new.element_type)?, old.contains_null)
                    .into()
            }
            (DeltaType::Map(old), DeltaType::Map(new)) => {
                let key = self.merge_types(existing.map(|_| &old.key_type), &new.key_type)?;
                let value = self.merge_types(existing.map(|_| &old.value_type), &new.value_type)?;
                MapType::new(key, value, old.value_contains_null).into()
            }
            (old, _) => old.clone(),
        })
    }
}
