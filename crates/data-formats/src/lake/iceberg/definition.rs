//! The definition of a new Iceberg table: its schema, its partition spec and its properties, as a REST catalog takes them.

use arrow::datatypes::Schema;
use delta_kernel::schema::{DataType as DeltaType, StructType};
use serde_json::{Value, json};
use sheaf_errors::JobError;
use sheaf_errors::suggest::suggest_name;

use super::layout::IcebergLayout;
use super::partitions::PartitionSpec;
use super::schema::TableSchema;
use crate::lake::delta::commit::DeltaWriteOptions;
use crate::lake::delta::local_times::infer_schema;

/// Returns the request that creates a table for some rows, without its name.
pub(super) fn describe_new_table(rows: &Schema, write: &DeltaWriteOptions) -> Result<Value, JobError> {
    let schema = describe_struct(&infer_schema(rows, &write.options)?, &mut 0);
    let invalid = |error: serde_json::Error| JobError::at("", error.to_string());
    let parsed: TableSchema = serde_json::from_value(schema.clone()).map_err(invalid)?;

    let mut fields = Vec::new();
    for (id, item) in (1000..).zip(&write.partition_by) {
        let (transform, column) = parse_partition(item);
        let Some(source) = parsed.fields.iter().find(|field| field.name == column) else {
            let hint = suggest_name(&column, parsed.fields.iter().map(|field| field.name.as_str()), "the rows have");
            return Err(JobError::at("", format!("cannot partition by `{item}`: there is no such column")).hint(hint));
        };
        let function = transform.split('[').next().unwrap_or_default();
        let name = if function == "identity" { column } else { format!("{column}_{function}") };
        fields.push(json!({"source-id": source.id, "field-id": id, "name": name, "transform": transform}));
    }
    let spec = json!({"spec-id": 0, "fields": fields});
    IcebergLayout::new("", &parsed, &serde_json::from_value::<PartitionSpec>(spec.clone()).map_err(invalid)?)?;

    let mut properties = json!(write.options.properties);
    properties["format-version"] = json!("2");
    Ok(json!({"schema": schema, "partition-spec": spec, "properties": properties}))
}

/// Returns the transform and the column of an item of `partition_by`, such as `town`, `days(time)` or `bucket(16, id)`.
pub(super) fn parse_partition(item: &str) -> (String, String) {
    let Some((function, arguments)) = item.strip_suffix(')').and_then(|call| call.split_once('(')) else {
        return ("identity".to_owned(), item.to_owned());
    };
    let function = function.trim().to_lowercase();
    let (transform, column) = match arguments.split_once(',') {
        Some((number, column)) => (format!("{function}[{}]", number.trim()), column),
        None => (function.trim_end_matches('s').to_owned(), arguments),
    };
    (transform, column.trim().trim_matches(['`', '"']).to_owned())
}

/// Returns the JSON of a struct. Its fields get their IDs before their descendants, as in Iceberg's own writers.
fn describe_struct(fields: &StructType, last_id: &mut i32) -> Value {
    let first_id = *last_id + 1;
    *last_id += fields.fields().count() as i32;
    let fields = (first_id..).zip(fields.fields()).map(|(id, field)| {
        json!({"id": id, "name": field.name(), "required": !field.is_nullable(), "type": describe_type(field.data_type(), last_id)})
    });
    json!({"type": "struct", "fields": fields.collect::<Vec<_>>()})
}

fn describe_type(data_type: &DeltaType, last_id: &mut i32) -> Value {
    let id = *last_id + 1;
    match data_type {
        DeltaType::Struct(fields) => describe_struct(fields, last_id),
        DeltaType::Array(array) => {
            *last_id += 1;
            json!({"type": "list", "element-id": id, "element-required": false, "element": describe_type(&array.element_type, last_id)})
        }
        DeltaType::Map(map) => {
            *last_id += 2;
            let [key, value] = [&map.key_type, &map.value_type].map(|child| describe_type(child, last_id));
            json!({"type": "map", "key-id": id, "key": key, "value-id": id + 1, "value-required": false, "value": value})
        }
        // The other names are the same in both formats.
        primitive => json!(match primitive.to_string().as_str() {
            "byte" | "short" | "integer" => "int",
            "timestamp" => "timestamptz",
            "timestamp_ntz" => "timestamp",
            other => other,
        }),
    }
}
