//! Loads the small tables of lookup joins. Every worker reads them itself, and keeps them in its input cache.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use datafusion::error::DataFusionError;
use datafusion::physical_plan::collect;
use datafusion::prelude::SessionContext;
use sheaf_formats::schema_workers::InferenceContext;
use sheaf_formats::table::planning_schema;
use sheaf_sql::rowwise::{RowwiseQuery, cast_to_prepared};
use sheaf_sql::{open_table, physical, scan};
use sheaf_storage::error::DataError;
use sheaf_storage::stores::StoreRegistry;
use sheaf_storage::stores::metadata_cache::ContentKey;

use crate::descriptor::{Dataset, LookupTable};
use crate::query::to_data_error;

/// Loads the table of each lookup in a query over the dataset.
pub(crate) async fn load_lookups(
    query: &mut RowwiseQuery,
    dataset: &Dataset,
    session: &SessionContext,
    stores: &StoreRegistry,
) -> Result<(), DataError> {
    let joins: Vec<_> = query.lookups_mut().collect();
    for join in joins {
        let unplanned = || DataError::internal("prepare", format!("the lookup in table `{}` was not planned", join.table));
        let lookup = dataset.extras.lookup_tables.iter().find(|lookup| lookup.table.name == join.table).ok_or_else(unplanned)?;
        let key = ContentKey::for_description(&format!("{:?} of {} in {}", lookup.columns, join.table, dataset.fingerprint()));
        let rows: Arc<RecordBatch> = match stores.input_cache().get(key).and_then(|rows| rows.downcast().ok()) {
            Some(rows) => rows,
            None => {
                let rows = Arc::new(read_table(lookup, session, stores).await?);
                stores.input_cache().insert(key, Arc::<RecordBatch>::clone(&rows), rows.get_array_memory_size());
                rows
            }
        };
        let column = |index: &usize| Some(Arc::clone(rows.column(lookup.columns.binary_search(index).ok()?)));
        let columns = join.source_columns().iter().map(column).collect::<Option<_>>().ok_or_else(unplanned)?;
        join.load(columns, rows.num_rows()).map_err(|error| to_data_error(&error))?;
    }
    Ok(())
}

/// Reads the columns of a table that its lookups need.
async fn read_table(lookup: &LookupTable, session: &SessionContext, stores: &StoreRegistry) -> Result<RecordBatch, DataError> {
    let table = open_table::open_pinned(InferenceContext::local(&stores.with_input_caching()), &lookup.table).await?;
    let provider = scan::table_provider(stores, &lookup.table.name, &table)?;
    let read = async {
        let schema = Arc::new(planning_schema(&lookup.table.columns).project(&lookup.columns)?);
        let scan = provider.scan(&session.state(), Some(&lookup.columns), &[], None).await?;
        let batches = collect(physical::substitute_operators(scan)?, session.task_ctx()).await?;
        let batches = batches.iter().map(|batch| cast_to_prepared(batch, &schema)).collect::<Result<Vec<_>, _>>()?;
        Ok::<_, DataFusionError>(concat_batches(&schema, &batches)?)
    };
    read.await.map_err(|error| to_data_error(&error))
}
