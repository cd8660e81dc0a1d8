//! Selects the columns of incoming Arrow batches and converts them to the types that a model or its query reads.

use std::collections::HashSet;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, RecordBatchOptions};
use arrow::compute::{is_null, nullif};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use arrow::error::ArrowError;
use sheaf_data_formats::columns::batches;
use sheaf_data_formats::convert::convert;
use sheaf_data_formats::types;
use sheaf_job_spec::Job;
use sheaf_table_spec::CsvOptions;

use super::read_error;
use crate::features::FitError;

/// The columns that are read from each batch.
pub(super) struct InputColumns {
    /// The position of each column in a [flattened](flatten_structs) batch.
    pub positions: Vec<usize>,
    /// The names of the columns and the types that they are converted to.
    pub schema: SchemaRef,
    /// The options for parsing values from strings.
    pub parse_options: CsvOptions,
    /// The struct columns that are not flattened.
    pub unflattened: HashSet<String>,
}

impl InputColumns {
    /// Returns the converted columns of a batch.
    ///
    /// # Errors
    /// Returns an error if a value cannot be converted to the type of its column.
    pub fn read(&self, rows: &RecordBatch) -> Result<RecordBatch, FitError> {
        let rows = flatten_structs(rows, &self.unflattened)?;
        let column = |(index, field): (&usize, &Arc<Field>)| {
            convert(field.name(), rows.column(*index), field.data_type(), &self.parse_options)
                .map_err(|e| FitError::Data(e.to_string()))
        };
        let columns = self.positions.iter().zip(self.schema.fields()).map(column).collect::<Result<_, _>>()?;
        batches::new_batch(&self.schema, columns, rows.num_rows()).map_err(|e| read_error(&e))
    }
}

/// Returns the type that SQL would see if the column came from a file, or `None` if it is not supported. A column of
/// the null type, which pandas produces for a column of `None`, gets `training_type`, or `Float64` by default.
pub(super) fn sql_type(field: &Field, training_type: Option<DataType>) -> Option<DataType> {
    match field.data_type() {
        DataType::Null => training_type.or(Some(DataType::Float64)),
        DataType::Dictionary(_, values) if values.is_null() => training_type.or(Some(DataType::Float64)),
        // Bytes may hold text, and text may hold bytes in base64.
        DataType::Binary | DataType::LargeBinary | DataType::BinaryView => training_type.or(Some(DataType::Binary)),
        _ if training_type == Some(DataType::Binary) => training_type,
        // pandas gives a column of empty lists no element type.
        DataType::List(item) if item.data_type().is_null() && training_type.is_some() => training_type,
        _ => types::parse(&types::field_type_name(field)).or(training_type),
    }
}

/// Returns the columns of a job's tables that were lists, maps or structs in training.
pub(super) fn unflattened_table_columns(job: &Job) -> HashSet<String> {
    let columns = job.tables.iter().flat_map(|table| table.types.iter().chain(&table.schema));
    columns.filter(|(_, kind)| types::is_composite_name(kind)).map(|(name, _)| name.clone()).collect()
}

/// Returns the structs among prepared rows that must not be flattened: those that are `inputs` themselves, and those that
/// supply no input and could collide with another column, as `user.id` does with `user_id`.
pub(super) fn unflattened_prepared_columns(rows: &Schema, inputs: &[String]) -> HashSet<String> {
    let columns = types::index_by_name(rows);
    let is_unflattened = |name: &String| {
        let prefix = format!("{name}_");
        let supplies_input = inputs.iter().any(|input| input.starts_with(&prefix) && !columns.contains_key(input.as_str()));
        inputs.contains(name) || (!supplies_input && columns.keys().any(|column| column.starts_with(&prefix)))
    };
    let structs = rows.fields().iter().filter(|field| matches!(field.data_type(), DataType::Struct(_)));
    structs.map(|field| field.name().clone()).filter(is_unflattened).collect()
}

/// Returns the schema of [flattened](flatten_structs) batches.
pub(super) fn flat_schema(rows: &Schema, unflattened: &HashSet<String>) -> Result<SchemaRef, FitError> {
    Ok(flatten_structs(&RecordBatch::new_empty(Arc::new(rows.clone())), unflattened)?.schema())
}

/// Replaces each struct column by its fields, named as the JSON reader names them: `user.age` becomes `user_age`. Spark
/// ML vectors and the columns in `unflattened` stay as they are.
///
/// # Errors
/// Returns an error if Arrow cannot build the batch.
pub fn flatten_structs(rows: &RecordBatch, unflattened: &HashSet<String>) -> Result<RecordBatch, FitError> {
    // Appends a column to the `(fields, arrays)` of `flat`, recursing into structs.
    fn push(
        field: Field,
        array: ArrayRef,
        unflattened: &HashSet<String>,
        flat: &mut (Vec<Field>, Vec<ArrayRef>),
    ) -> Result<(), ArrowError> {
        let is_flattened = || !unflattened.contains(field.name()) && types::field_type_name(&field) != types::VECTOR;
        let Some(records) = array.as_struct_opt().filter(|_| is_flattened()) else {
            flat.0.push(field);
            flat.1.push(array);
            return Ok(());
        };
        for (child, values) in records.fields().iter().zip(records.columns()) {
            // A field is null wherever its parent struct is null.
            let needs_parent_nulls = records.null_count() > 0 && !values.data_type().is_null();
            let values = if needs_parent_nulls { nullif(values, &is_null(records)?)? } else { Arc::clone(values) };
            push(
                Field::new(format!("{}_{}", field.name(), child.name()), child.data_type().clone(), true),
                values,
                unflattened,
                flat,
            )?;
        }
        Ok(())
    }

    if rows.columns().iter().all(|column| column.as_struct_opt().is_none()) {
        return Ok(rows.clone());
    }
    let flatten = || {
        let mut flat = (Vec::new(), Vec::new());
        for (field, array) in rows.schema_ref().fields().iter().zip(rows.columns()) {
            push(field.as_ref().clone(), Arc::clone(array), unflattened, &mut flat)?;
        }
        let options = RecordBatchOptions::new().with_row_count(Some(rows.num_rows()));
        RecordBatch::try_new_with_options(Arc::new(Schema::new(flat.0)), flat.1, &options)
    };
    flatten().map_err(|e| read_error(&e.into()))
}
