//! Profiling of nested columns, through scalar columns that are derived from them.
//!
//! Each field of a struct becomes a column such as `user.age`. A list or a map gives its size, as `length(tags)`.

use std::collections::HashSet;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int64Array, RecordBatch};
use arrow::datatypes::DataType;
use arrow::error::ArrowError;
use futures::StreamExt;
use sheaf_data_formats::columns::nested;
use sheaf_data_formats::types;
use sheaf_data_shards::query::{QueryRows, RowStream};
use sheaf_data_storage::error::DataError;

/// Adds the derived columns after each nested column. The nested columns stay, because duplicate detection reads them.
pub(super) fn expand(input: QueryRows) -> Result<QueryRows, DataError> {
    if !input.schema.fields().iter().any(|field| types::is_composite(field.data_type())) {
        return Ok(input);
    }
    let schema = expand_batch(&RecordBatch::new_empty(input.schema))?.schema();
    let rows: RowStream = Box::pin(input.rows.map(|batch| expand_batch(&batch?)));
    Ok(QueryRows { schema, rows, warnings: input.warnings })
}

fn expand_batch(batch: &RecordBatch) -> Result<RecordBatch, DataError> {
    let to_data_error = |error: ArrowError| DataError::internal("profile", error);
    let fields = batch.schema_ref().fields();
    let mut names: HashSet<String> = fields.iter().map(|field| field.name().clone()).collect();
    let mut columns: Vec<(String, ArrayRef, bool)> = Vec::new();
    for (field, array) in fields.iter().zip(batch.columns()) {
        columns.push((field.name().clone(), Arc::clone(array), true));
        if !types::is_composite(field.data_type()) {
            continue;
        }
        for (mut name, values) in derive_columns(field.name(), array).map_err(to_data_error)? {
            // A top-level column may already have this name.
            while !names.insert(name.clone()) {
                name.push('_');
            }
            columns.push((name, values, true));
        }
    }
    RecordBatch::try_from_iter_with_nullable(columns).map_err(to_data_error)
}

fn derive_columns(path: &str, array: &ArrayRef) -> Result<Vec<(String, ArrayRef)>, ArrowError> {
    let offsets = match array.data_type() {
        DataType::List(_) => array.as_list::<i32>().value_offsets(),
        DataType::Map(..) => array.as_map().value_offsets(),
        DataType::Struct(fields) => {
            let (structs, mut columns) = (nested::drop_hidden_values(array)?, Vec::new());
            for (field, values) in fields.iter().zip(structs.as_struct().columns()) {
                columns.extend(derive_columns(&format!("{path}.{}", field.name()), values)?);
            }
            return Ok(columns);
        }
        _ => return Ok(vec![(path.to_owned(), Arc::clone(array))]),
    };
    let lengths =
        Int64Array::new(offsets.windows(2).map(|bounds| i64::from(bounds[1] - bounds[0])).collect(), array.nulls().cloned());
    Ok(vec![(format!("length({path})"), Arc::new(lengths) as ArrayRef)])
}
