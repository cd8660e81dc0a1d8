//! `ALTER TABLE`: adds, renames and drops columns, and drops constraints. Each is a commit that changes only the metadata.

use arrow::datatypes::Schema;
use delta_kernel::Snapshot;
use delta_kernel::schema::{DataType as DeltaType, StructField, StructType};
use delta_kernel::table_features::{ColumnMappingMode, TableFeature};
use serde_json::{Value, json};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::JobError;
use sheaf_errors::suggest::suggest_name;
use sheaf_table_spec::{SchemaMode, WriteOptions};

use super::commit::DeltaWriteOptions;
use super::constraints::{CONSTRAINT_PREFIX, TableConstraints};
use super::engine::KernelEngine;
use super::layout::DeltaLayout;
use super::maintenance::change_metadata;
use super::properties::MAPPING_MODE;
use super::snapshot_access::WriteError;
use super::{evolution, features, local_times};

/// A change of a table's definition. A path is a column followed by the fields of structs.
#[derive(Debug, Clone)]
pub enum TableAlteration {
    /// Adds the columns of a schema, each to the struct at its path, or to the table if that is empty.
    AddColumns(Vec<Vec<String>>, Schema),
    /// Gives the last part of a path another name.
    RenameColumn(Vec<String>, String),
    /// Drops the columns at these paths. The flag allows them to be absent.
    DropColumns(Vec<Vec<String>>, bool),
    /// Drops a CHECK constraint. The flag allows it to be absent.
    DropConstraint(String, bool),
}

/// Commits an alteration.
pub async fn alter_table(
    stores: &StoreRegistry,
    table_dir: &str,
    options: DeltaWriteOptions,
    alteration: TableAlteration,
) -> Result<(), DataError> {
    let (operation, parameters) = match &alteration {
        TableAlteration::AddColumns(_, columns) => {
            let names: Vec<&String> = columns.fields().iter().map(|field| field.name()).collect();
            ("ADD COLUMNS", json!({"columns": json!(names).to_string()}))
        }
        TableAlteration::RenameColumn(path, name) => {
            ("RENAME COLUMN", json!({"oldColumnPath": path.join("."), "newColumnPath": name}))
        }
        TableAlteration::DropColumns(paths, _) => {
            let names: Vec<String> = paths.iter().map(|path| path.join(".")).collect();
            ("DROP COLUMNS", json!({"columns": json!(names).to_string()}))
        }
        TableAlteration::DropConstraint(name, _) => ("DROP CONSTRAINT", json!({"name": name})),
    };
    let write_options = options.options.clone();
    let edit = move |table: &Snapshot, engine: &KernelEngine, metadata: &mut Value| {
        let mut layout = DeltaLayout::from_snapshot(table);
        match &alteration {
            TableAlteration::AddColumns(parents, columns) => layout = add_columns(table, parents, columns, &write_options)?,
            TableAlteration::RenameColumn(path, name) => rename_column(table, &mut layout, path, name)?,
            TableAlteration::DropColumns(paths, may_be_absent) => {
                for path in paths {
                    if !may_be_absent || find_field(&layout.schema, path).is_ok() {
                        drop_column(table, engine, &mut layout, path)?;
                    }
                }
            }
            TableAlteration::DropConstraint(name, may_be_absent) => return Ok(drop_constraint(metadata, name, *may_be_absent)?),
        }
        if table.table_configuration().is_feature_enabled(&TableFeature::ChangeDataFeed) {
            features::check_feed_columns(&layout.schema)?;
        }
        Ok(layout.store_definition(metadata)?)
    };
    change_metadata(stores, table_dir, options, operation, parameters, edit).await
}

fn add_columns(
    table: &Snapshot,
    parents: &[Vec<String>],
    columns: &Schema,
    options: &WriteOptions,
) -> Result<DeltaLayout, JobError> {
    let mut added = local_times::restore(DeltaLayout::for_new_table(columns, &[], &[])?, Some(table), options)?;
    let mut schema = StructType::clone(&table.schema());
    for (parent, column) in parents.iter().zip(added.schema.fields()) {
        schema = edit_fields(&schema, parent, &|fields| {
            check_unused(fields, column.name())?;
            fields.push(column.clone());
            Ok(())
        })?;
    }
    // Merging gives the new fields their IDs.
    added.schema = schema;
    evolution::evolve(table, added, SchemaMode::Merge)
}

fn rename_column(table: &Snapshot, layout: &mut DeltaLayout, path: &[String], name: &str) -> Result<(), JobError> {
    let old_name = check_independent(table, layout, path, "rename")?.name;
    let parent = &path[..path.len() - 1];
    layout.schema = edit_fields(&layout.schema, parent, &|fields| {
        let index = find_index(fields, &old_name)?;
        let mut field = fields.remove(index);
        check_unused(fields, name)?;
        field.name = name.to_owned();
        fields.insert(index, field);
        Ok(())
    })?;
    for column in layout.partition_columns.iter_mut().filter(|column| parent.is_empty() && **column == old_name) {
        name.clone_into(column);
    }
    Ok(())
}

fn drop_column(table: &Snapshot, engine: &KernelEngine, layout: &mut DeltaLayout, path: &[String]) -> Result<(), WriteError> {
    let field = check_independent(table, layout, path, "drop")?;
    let parent = &path[..path.len() - 1];
    let refuse = |reason: &str| JobError::at("", format!("cannot drop `{}`: {reason}", path.join(".")));

    let physical_name = field.physical_name(table.table_configuration().column_mapping_mode());
    let clustering = table.reader().get_physical_clustering_columns(engine)?.unwrap_or_default();
    if (parent.is_empty() && layout.partition_columns.contains(&field.name))
        || clustering.iter().any(|column| column.path().iter().any(|part| part == physical_name))
    {
        return Err(refuse("the table is partitioned or clustered by it").hint("copy the other columns to a new table").into());
    }
    let required_fields = if parent.is_empty() { layout.partition_columns.len() + 1 } else { 1 };
    layout.schema = edit_fields(&layout.schema, parent, &|fields| {
        fields.remove(find_index(fields, &field.name)?);
        if fields.len() < required_fields { Err(refuse("no other data would remain").hint("add a column first")) } else { Ok(()) }
    })?;
    Ok(())
}

fn drop_constraint(metadata: &mut Value, name: &str, may_be_absent: bool) -> Result<(), JobError> {
    let Value::Object(properties) = &mut metadata["configuration"] else { return Ok(()) };
    let count = properties.len();
    properties.retain(|key, _| !key.eq_ignore_ascii_case(&format!("{CONSTRAINT_PREFIX}{name}")));
    if properties.len() == count && !may_be_absent {
        let names = properties.keys().filter_map(|key| key.strip_prefix(CONSTRAINT_PREFIX));
        return Err(JobError::at("", format!("the table has no constraint `{name}`")).hint(suggest_name(name, names, "it has")));
    }
    Ok(())
}

/// Returns the field at a path, unless the files or the rest of the table's definition depend on its name.
fn check_independent(table: &Snapshot, layout: &DeltaLayout, path: &[String], verb: &str) -> Result<StructField, JobError> {
    let field = find_field(&layout.schema, path)?;
    let refuse = |reason: &str| JobError::at("", format!("cannot {verb} `{}`: {reason}", path.join(".")));
    if table.table_configuration().column_mapping_mode() == ColumnMappingMode::None {
        return Err(refuse("the table has no column mapping").hint(format!(
            "run ALTER TABLE … SET TBLPROPERTIES ('{MAPPING_MODE}' = 'name'); only readers of protocol version 2 can then read it"
        )));
    }
    if let Some(rule) = TableConstraints::new(table, &layout.schema).find_use(field.name()) {
        return Err(refuse(&format!("{rule} uses it")).hint("drop that first"));
    }
    let indexed = table.table_properties().data_skipping_stats_columns.iter().flatten();
    if indexed.flat_map(|column| column.path()).any(|part| part.eq_ignore_ascii_case(field.name())) {
        return Err(refuse("`delta.dataSkippingStatsColumns` lists it").hint("change that property with a tool that supports it"));
    }
    Ok(field)
}

fn find_field(schema: &StructType, path: &[String]) -> Result<StructField, JobError> {
    let fields: Vec<StructField> = schema.fields().cloned().collect();
    let field = &fields[find_index(&fields, &path[0])?];
    if path.len() == 1 { Ok(field.clone()) } else { find_field(require_struct(field)?, &path[1..]) }
}

/// Returns a schema in which the fields of the struct at a path are changed.
fn edit_fields(
    schema: &StructType,
    path: &[String],
    edit: &dyn Fn(&mut Vec<StructField>) -> Result<(), JobError>,
) -> Result<StructType, JobError> {
    let mut fields: Vec<StructField> = schema.fields().cloned().collect();
    match path.split_first() {
        None => edit(&mut fields)?,
        Some((name, rest)) => {
            let index = find_index(&fields, name)?;
            fields[index].data_type = edit_fields(require_struct(&fields[index])?, rest, edit)?.into();
        }
    }
    StructType::try_new(fields).map_err(|error| JobError::at("", super::error_text(&error)))
}

fn require_struct(field: &StructField) -> Result<&StructType, JobError> {
    match field.data_type() {
        DeltaType::Struct(children) => Ok(children),
        _ => Err(JobError::at("", format!("`{}` is not a struct", field.name())).hint("name a column, or a field of a struct")),
    }
}

/// Delta's names ignore case.
fn find_index(fields: &[StructField], name: &str) -> Result<usize, JobError> {
    fields.iter().position(|field| field.name().to_lowercase() == name.to_lowercase()).ok_or_else(|| {
        let names = fields.iter().map(|field| field.name().as_str());
        JobError::at("", format!("the table has no column `{name}`")).hint(suggest_name(name, names, "it has"))
    })
}

fn check_unused(fields: &[StructField], name: &str) -> Result<(), JobError> {
    match find_index(fields, name) {
        Ok(_) => Err(JobError::at("", format!("[COLUMN_ALREADY_EXISTS] `{name}` already exists")).hint("choose another name")),
        Err(_) => Ok(()),
    }
}
