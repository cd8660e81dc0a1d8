//! Loads the small tables of lookup joins. Every worker reads them itself, and keeps them in its input cache.
//!
//! Planning cannot know the size of strings and lists, because files may compress them to almost nothing. The counting pass
//! therefore measures them while it reads the tables, and gives up at a limit. The measure depends only on the values.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::compute::concat_batches;
use arrow::datatypes::DataType;
use datafusion::error::DataFusionError;
use datafusion::execution::TaskContext;
use datafusion::physical_plan::execute_stream;
use datafusion::prelude::SessionContext;
use futures::TryStreamExt;
use sheaf_data_formats::columns::batches::BATCH_ROWS;
use sheaf_data_formats::inference::schema_workers::InferenceContext;
use sheaf_data_formats::table::planning_schema;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_data_storage::stores::metadata_cache::ContentKey;
use sheaf_sql_operators::{rules, scan};
use sheaf_sql_planner::open_table;
use sheaf_sql_planner::rowwise::{RowwiseQuery, cast_to_prepared};

use crate::descriptor::{Dataset, LookupTable};
use crate::query::to_data_error;

/// The maximum size of the strings and lists of all small tables, in bytes. Changing it needs a new numeric version.
const MAX_VARIABLE_BYTES: usize = 32 << 20;
/// The number of rows that are decoded before their size is checked.
const CHECKED_ROWS: usize = 256;

/// Loads the table of each lookup in a query over the dataset. Loads none if their values are too large.
pub(crate) async fn load_lookups(
    query: &mut RowwiseQuery,
    dataset: &Dataset,
    session: &SessionContext,
    stores: &StoreRegistry,
) -> Result<(), DataError> {
    // The method of a counted dataset is final, even if a release without the limit chose it.
    let mut remaining_bytes = if dataset.is_counted { usize::MAX } else { MAX_VARIABLE_BYTES };
    let mut tables = Vec::new();
    for lookup in &dataset.extras.lookup_tables {
        let description = format!("{:?} of {} in {}", lookup.columns, lookup.table.name, dataset.fingerprint());
        let key = ContentKey::for_description(&description);
        let rows: Arc<RecordBatch> = match stores.input_cache().get(key).and_then(|rows| rows.downcast().ok()) {
            Some(rows) => rows,
            None => {
                let Some(rows) = read_table(lookup, session, stores, remaining_bytes).await?.map(Arc::new) else { return Ok(()) };
                stores.input_cache().insert(key, Arc::<RecordBatch>::clone(&rows), rows.get_array_memory_size());
                rows
            }
        };
        // A lookup repeats the rows of a short table until they fill a batch.
        let bytes = measure_batch(&rows).saturating_mul(BATCH_ROWS) / rows.num_rows().clamp(1, BATCH_ROWS);
        if bytes > remaining_bytes {
            return Ok(());
        }
        remaining_bytes -= bytes;
        tables.push((lookup, rows));
    }

    for join in query.lookups_mut() {
        let unplanned = || DataError::internal("prepare", format!("the lookup in table `{}` was not planned", join.table));
        let (lookup, rows) = tables.iter().find(|(lookup, _)| lookup.table.name == join.table).ok_or_else(unplanned)?;
        let column = |index: &usize| Some(Arc::clone(rows.column(lookup.columns.binary_search(index).ok()?)));
        let columns = join.source_columns().iter().map(column).collect::<Option<_>>().ok_or_else(unplanned)?;
        join.load(columns, rows.num_rows()).map_err(|error| to_data_error(&error))?;
    }
    Ok(())
}

/// Reads the columns of a table that its lookups need. Returns `None` as soon as its strings and lists exceed `max_bytes`.
async fn read_table(
    lookup: &LookupTable,
    session: &SessionContext,
    stores: &StoreRegistry,
    max_bytes: usize,
) -> Result<Option<RecordBatch>, DataError> {
    let table = open_table::open_pinned(InferenceContext::local(&stores.with_input_caching()), &lookup.table).await?;
    let provider = scan::table_provider(stores, &lookup.table.name, &table)?;
    let read = async {
        let schema = Arc::new(planning_schema(&lookup.table.columns).project(&lookup.columns)?);
        let mut state = session.state();
        if !schema.fields().iter().all(|field| field.data_type().is_primitive()) {
            *state.config_mut() = session.copied_config().with_batch_size(CHECKED_ROWS);
        }
        let scan = rules::substitute_operators(provider.scan(&state, Some(&lookup.columns), &[], None).await?)?;
        let mut stream = execute_stream(scan, Arc::new(TaskContext::from(&state)))?;

        let mut batches = Vec::new();
        let mut bytes = 0;
        while let Some(batch) = stream.try_next().await? {
            let batch = cast_to_prepared(&batch, &schema)?;
            bytes += measure_batch(&batch);
            if bytes > max_bytes {
                return Ok(None);
            }
            batches.push(batch);
        }
        Ok::<_, DataFusionError>(Some(concat_batches(&schema, &batches)?))
    };
    read.await.map_err(|error| to_data_error(&error))
}

/// Returns the size of the strings, binary values and nested values of a batch.
fn measure_batch(batch: &RecordBatch) -> usize {
    let is_variable = |data_type: &DataType| data_type.is_nested() || matches!(data_type, DataType::Utf8 | DataType::Binary);
    let columns = batch.columns().iter().filter(|column| is_variable(column.data_type()));
    columns.map(|column| measure_values(column.as_ref(), 0..column.len())).sum()
}

/// Returns the size of some values without their offsets and null masks, which depend on the division into batches.
fn measure_values(array: &dyn Array, rows: Range<usize>) -> usize {
    let span = |offsets: &[i32]| offsets[rows.start] as usize..offsets[rows.end] as usize;
    match array.data_type() {
        DataType::Utf8 => span(array.as_string::<i32>().value_offsets()).len(),
        DataType::Binary => span(array.as_binary::<i32>().value_offsets()).len(),
        DataType::List(_) => {
            let lists = array.as_list::<i32>();
            measure_values(lists.values().as_ref(), span(lists.value_offsets()))
        }
        DataType::Map(..) => measure_values(array.as_map().entries(), span(array.as_map().value_offsets())),
        DataType::Struct(_) => array.as_struct().columns().iter().map(|field| measure_values(field.as_ref(), rows.clone())).sum(),
        other => rows.len() * other.primitive_width().unwrap_or(1),
    }
}
