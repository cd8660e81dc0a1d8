//! The layout of an Iceberg table's data files, and the conversion of result rows to it.
//!
//! Values follow the rules of a Delta table. The columns then get their field IDs, and each row gets its partition values.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{Array as _, ArrayRef, AsArray as _, BinaryArray, RecordBatch, make_array};
use arrow::datatypes::{DataType, Field, FieldRef, Fields, Schema, SchemaRef};
use arrow::error::ArrowError;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use datafusion::common::ScalarValue;
use delta_kernel::schema::StructType;
use parquet::arrow::PARQUET_FIELD_ID_META_KEY;
use parquet::errors::ParquetError;
use parquet::file::metadata::ParquetMetaData;
use serde::{Deserialize, Serialize};
use sheaf_errors::JobError;
use sheaf_errors::suggest::suggest_name;

use super::manifests::{FileStatistics, ManifestEntry};
use super::partitions::PartitionSpec;
use super::schema::{FieldType, SchemaField, TableSchema};
use super::transforms::Transform;
use super::values::{PrimitiveType, encode_binary};
use crate::lake::delta::{DeltaLayout, FileDescription, NanColumns, summarize_column};
use crate::types;

/// The number of columns that get statistics, as in Iceberg's own writers.
const INDEXED_COLUMNS: usize = 100;

/// The schema and the partition spec that new data files must follow. The coordinator sends it to the workers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct IcebergLayout {
    pub(super) table_id: String,
    pub(super) table_schema: TableSchema,
    /// The columns whose types can be written.
    values: DeltaLayout,
    pub(super) spec_id: i32,
    pub(super) partition_fields: Vec<LayoutField>,
    /// The columns from which those fields are derived.
    pub partition_columns: Vec<String>,
}

/// A field of the partition spec.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct LayoutField {
    pub(super) id: i32,
    pub(super) name: String,
    /// The column, followed by the fields of structs. It is empty if the column was dropped.
    pub(super) source: Vec<String>,
    pub(super) transform: Transform,
    /// The name of the type of the partition values.
    kind: String,
}

impl LayoutField {
    pub(super) fn result_type(&self) -> PrimitiveType {
        PrimitiveType(types::parse(&self.kind).unwrap_or(DataType::Null))
    }

    /// Returns the field's value for a file, unless it is null.
    pub(super) fn find_value(&self, entry: &ManifestEntry) -> Option<ScalarValue> {
        self.result_type().decode_binary(entry.partition.get(&self.id)?.as_ref()?)
    }
}

impl IcebergLayout {
    pub(super) fn new(table_id: &str, schema: &TableSchema, spec: &PartitionSpec) -> Result<Self, JobError> {
        let mut sources = schema.list_primitive_fields();
        sources.extend(schema.list_primitive_columns().into_iter().map(|(id, (name, primitive))| (id, (vec![name], primitive))));

        let mut partition_fields = Vec::new();
        let mut partition_columns = Vec::new();
        for (position, field) in spec.fields.iter().enumerate() {
            let (source, source_type) = match field.source_id.and_then(|id| sources.get(&id)) {
                Some((path, primitive)) => (path.clone(), (!primitive.is_formatted()).then_some(&primitive.0)),
                None => (Vec::new(), (field.transform == "void").then_some(&DataType::Int32)),
            };
            let transform = Transform::parse(&field.transform);
            let Some((transform, data_type)) = transform.and_then(|known| Some((known, known.result_type(source_type?)?))) else {
                let message = format!("the Iceberg partition {}({}) cannot be written", field.transform, source.join("."));
                return Err(JobError::at("", message).hint("partition the table by another transform or column"));
            };
            partition_columns.extend(source.first().filter(|name| !partition_columns.contains(*name)).cloned());
            let kind = types::name(&data_type);
            partition_fields.push(LayoutField { id: field.id(position), name: field.name.clone(), source, transform, kind });
        }

        let columns = StructType::try_new(schema.fields.iter().filter_map(SchemaField::to_delta));
        Ok(Self {
            table_id: table_id.to_owned(),
            table_schema: schema.clone(),
            values: DeltaLayout::from_schema(columns.map_err(|error| JobError::at("", error.to_string()))?),
            spec_id: spec.spec_id,
            partition_fields,
            partition_columns,
        })
    }

    /// Checks that the table can store rows with these columns. If `is_complete` is false, they will have further ones.
    pub fn check_columns(&self, rows: SchemaRef, is_complete: bool) -> Result<(), JobError> {
        let columns = &self.table_schema.fields;
        if let Some(unknown) = rows.fields().iter().find(|field| columns.iter().all(|column| column.name != *field.name())) {
            let hint = suggest_name(unknown.name(), columns.iter().map(|column| column.name.as_str()), "it has");
            return Err(JobError::at("", format!("this Iceberg table has no column `{}`", unknown.name())).hint(hint));
        }
        let is_needed = |column: &&SchemaField| column.required || rows.column_with_name(&column.name).is_some();
        if let Some(SchemaField { name, .. }) = columns.iter().filter(is_needed).find(|column| column.to_delta().is_none()) {
            let message =
                format!("column `{name}` of this Iceberg table has a type that cannot be written, such as uuid, time or fixed");
            return Err(JobError::at("", message).hint("leave the column out, if it is optional"));
        }
        match is_complete {
            true => self.encode(&RecordBatch::new_empty(rows)).map(drop),
            false => self.values.check_columns(&rows).map_err(name_format),
        }
    }

    /// Returns the partition columns whose values are those of their partitions.
    pub fn identity_schema(&self) -> SchemaRef {
        let fields = self.list_identity_fields().map(|field| Field::new(&field.source[0], field.result_type().0, true));
        Arc::new(Schema::new(fields.collect::<Fields>()))
    }

    pub(super) fn list_identity_fields(&self) -> impl Iterator<Item = &LayoutField> {
        self.partition_fields.iter().filter(|field| field.transform == Transform::Identity && field.source.len() == 1)
    }

    /// Returns the rows of a data file, and their binary partition values.
    pub(crate) fn encode(&self, rows: &RecordBatch) -> Result<(RecordBatch, Vec<ArrayRef>), JobError> {
        let invalid = |error: ArrowError| JobError::at("", format!("the rows cannot be written to the Iceberg table: {error}"));
        let rows = self.values.convert(rows).map_err(name_format)?;
        let keys =
            self.partition_fields.iter().map(|field| derive_key(&rows, field)).collect::<Result<_, _>>().map_err(invalid)?;

        let fields = identify_fields(rows.schema_ref().fields(), &self.table_schema.fields);
        let columns = rows.columns().iter().zip(&fields).map(|(values, field)| relabel(values, field.data_type()));
        let columns = columns.collect::<Result<_, _>>().map_err(invalid)?;
        Ok((RecordBatch::try_new(Arc::new(Schema::new(fields)), columns).map_err(invalid)?, keys))
    }

    /// Describes a data file. Its partition values are keyed by their IDs.
    pub(crate) fn describe_file(
        &self,
        schema: &Schema,
        footer: &ParquetMetaData,
        nan_columns: &NanColumns,
        size: u64,
        keys: &[String],
    ) -> Result<FileDescription, ParquetError> {
        let mut statistics = FileStatistics::default();
        for column in self.table_schema.fields.iter().take(INDEXED_COLUMNS) {
            let Some((_, field)) = schema.column_with_name(&column.name).filter(|(_, field)| !field.data_type().is_nested())
            else {
                continue;
            };
            let Some((nulls, bounds)) = summarize_column(schema, footer, nan_columns, &column.name)? else { continue };
            statistics.value_counts.push((column.id, footer.file_metadata().num_rows().unsigned_abs()));
            statistics.null_counts.push((column.id, nulls));
            if let Some((lower, upper)) = bounds.and_then(|[lower, upper]| encode_binary(&lower).zip(encode_binary(&upper))) {
                statistics.lower_bounds.insert(column.id, &lower);
                statistics.upper_bounds.insert(column.id, &upper);
                // A column with NaN gets no bounds.
                statistics.nan_counts.extend(field.data_type().is_floating().then_some((column.id, 0)));
            }
        }
        let values = self.partition_fields.iter().zip(keys).map(|(field, key)| (field.id.to_string(), Some(key.clone())));
        let statistics = serde_json::to_string(&statistics).map_err(|error| ParquetError::External(Box::new(error)))?;
        Ok(FileDescription { partition_values: values.collect(), size, statistics, is_change: false })
    }
}

/// Returns a single binary partition value as text, which is empty only for null.
pub(crate) fn format_partition_key(value: &ArrayRef) -> String {
    value.as_binary::<i32>().iter().flatten().map(|bytes| format!("={}", BASE64_STANDARD.encode(bytes))).collect()
}

/// Reverses [`format_partition_key`].
pub(super) fn parse_partition_key(text: &str) -> Option<Vec<u8>> {
    BASE64_STANDARD.decode(text.strip_prefix('=')?).ok()
}

/// Adapts an error of the shared conversion.
fn name_format(error: JobError) -> JobError {
    JobError { message: error.message.replace("Delta table", "Iceberg table"), ..error }
}

fn derive_key(rows: &RecordBatch, field: &LayoutField) -> Result<ArrayRef, ArrowError> {
    let mut source = field.source.first().and_then(|name| rows.column_by_name(name)).cloned();
    for name in field.source.iter().skip(1) {
        // The fields of a null struct are null after the conversion.
        source = source.and_then(|parent| parent.as_struct().column_by_name(name).cloned());
    }
    let Some(source) = source else { return Ok(Arc::new(BinaryArray::new_null(rows.num_rows()))) };
    let derive = |row: usize| Ok(field.transform.apply(ScalarValue::try_from_array(&source, row)?));
    Ok(Arc::new((0..source.len()).map(derive).collect::<Result<BinaryArray, ArrowError>>()?))
}

fn identify_fields(fields: &Fields, declared: &[SchemaField]) -> Fields {
    let find = |field: &FieldRef| declared.iter().find(|column| column.name == *field.name());
    fields.iter().filter_map(|field| find(field).map(|column| identify(field, column.id, &column.field_type))).collect()
}

/// Returns a field with its ID, and with those of its descendants.
fn identify(field: &Field, id: i32, declared: &FieldType) -> Field {
    let data_type = match (field.data_type(), declared) {
        (DataType::Struct(children), FieldType::Struct { fields }) => DataType::Struct(identify_fields(children, fields)),
        (DataType::List(item), FieldType::List { element_id, element, .. }) => {
            DataType::List(Arc::new(identify(item, *element_id, element)))
        }
        (DataType::Map(entries, is_sorted), FieldType::Map { key_id, key, value_id, value, .. }) => {
            let DataType::Struct(pair) = entries.data_type() else { return field.clone() };
            let pair = vec![identify(&pair[0], *key_id, key), identify(&pair[1], *value_id, value)];
            DataType::Map(Arc::new(Field::new_struct(entries.name(), pair, false)), *is_sorted)
        }
        (primitive, _) => primitive.clone(),
    };
    let metadata = HashMap::from([(PARQUET_FIELD_ID_META_KEY.to_owned(), id.to_string())]);
    Field::new(field.name(), data_type, field.is_nullable()).with_metadata(metadata)
}

/// Gives an array a type that differs from its own only in the metadata of fields.
fn relabel(values: &ArrayRef, data_type: &DataType) -> Result<ArrayRef, ArrowError> {
    let fields: &[FieldRef] = match data_type {
        DataType::Struct(fields) => fields,
        DataType::List(child) | DataType::Map(child, _) => std::slice::from_ref(child),
        _ => return Ok(Arc::clone(values)),
    };
    let data = values.to_data();
    let relabel_child =
        |(child, field): (&_, &FieldRef)| Ok(relabel(&make_array(Clone::clone(child)), field.data_type())?.to_data());
    let children = data.child_data().iter().zip(fields).map(relabel_child).collect::<Result<_, ArrowError>>()?;
    Ok(make_array(data.into_builder().data_type(data_type.clone()).child_data(children).build()?))
}
