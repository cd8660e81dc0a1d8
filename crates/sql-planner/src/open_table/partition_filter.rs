//! Partition filters: evaluates SQL predicates on partition values, for pruning, `replace_where` and `OPTIMIZE`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch, UInt64Array};
use arrow::datatypes::{DataType, Field, Schema, UInt64Type};
use datafusion::catalog::TableProvider;
use datafusion::common::DataFusionError;
use datafusion::datasource::MemTable;
use datafusion::physical_plan::collect;
use futures::future::BoxFuture;
use sheaf_data_formats::lake::write_scope::PartitionFilter;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::{ErrorKind, JobError};
use sheaf_sql_spec::SqlQuery;
use sheaf_table_spec::JobParam;

use crate::frontend::partition_predicates::FILE_INDEX_COLUMN;
use crate::frontend::{self, SqlTable};
use crate::predicate;
use crate::session::create_session;

/// The partitions of a table that satisfy a predicate, which may use no other columns.
#[derive(Debug)]
pub struct SqlPartitionFilter {
    /// The stores of the session, which reads no file.
    pub stores: StoreRegistry,
    /// The values of the parameters.
    pub params: BTreeMap<String, JobParam>,
    /// The value of `now()`, in nanoseconds since 1970.
    pub now_ns: i64,
    /// The name of the table in the SQL.
    pub table: String,
    /// The predicate.
    pub condition: SqlQuery,
}

impl PartitionFilter for SqlPartitionFilter {
    fn select(&self, partitions: RecordBatch) -> BoxFuture<'_, Result<BTreeSet<u64>, JobError>> {
        Box::pin(async move { self.select_satisfying(&partitions, &self.condition).await })
    }
}

impl SqlPartitionFilter {
    async fn select_satisfying(&self, partitions: &RecordBatch, condition: &SqlQuery) -> Result<BTreeSet<u64>, JobError> {
        predicate::check(&condition.encode(), "")?;
        let [index, table] = [FILE_INDEX_COLUMN, self.table.as_str()].map(|name| condition.dialect().quote(name));
        let probe = condition.enclose(&format!("SELECT CAST({index} AS BIGINT) FROM {table} WHERE (\n"), "\n)");
        run_probe(&self.stores, &self.table, partitions, &probe, &self.params, self.now_ns, /* is_pruning */ false).await.map_err(
            |error| {
                let ErrorKind::UnknownColumn(name) = &error.kind else { return JobError { path: String::new(), ..error } };
                let names: Vec<&str> = partitions.schema_ref().fields().iter().map(|field| field.name().as_str()).collect();
                JobError::at(
                    "",
                    format!("`{}` must select whole partitions, but `{name}` is not a partition column", condition.text()),
                )
                .hint(format!("the table is partitioned by [{}]; to replace other rows, use MERGE", names.join(", ")))
                .with_kind(error.kind.clone())
            },
        )
    }
}

/// Runs a probe query over the table `name`, which has the `partitions` and their indexes. Returns the selected indexes.
pub(crate) async fn run_probe(
    stores: &StoreRegistry,
    name: &str,
    partitions: &RecordBatch,
    probe: &SqlQuery,
    params: &BTreeMap<String, JobParam>,
    now_ns: i64,
    is_pruning: bool,
) -> Result<BTreeSet<u64>, JobError> {
    let to_job_error = |error: DataFusionError| JobError::at("", frontend::message(&error));
    let tables = [to_indexed_table(name, partitions).map_err(to_job_error)?];
    let session = create_session(stores, now_ns);
    if is_pruning {
        frontend::require_exact_names(&session);
    }
    let query = frontend::plan_without_bundles(&session, &tables, &[], probe, params, now_ns, "").await?;
    let plan = session.state().create_physical_plan(&query.plan).await.map_err(to_job_error)?;

    let mut selected = BTreeSet::new();
    for batch in collect(plan, session.task_ctx()).await.map_err(to_job_error)? {
        // Spark's dialect has no unsigned integers.
        let indexes = arrow::compute::cast(batch.column(0), &DataType::UInt64).map_err(|error| to_job_error(error.into()))?;
        selected.extend(indexes.as_primitive::<UInt64Type>().values().iter().copied());
    }
    Ok(selected)
}

fn to_indexed_table(name: &str, partitions: &RecordBatch) -> Result<SqlTable, DataFusionError> {
    let mut fields = partitions.schema_ref().fields().to_vec();
    fields.push(Arc::new(Field::new(FILE_INDEX_COLUMN, DataType::UInt64, false)));
    let mut columns = partitions.columns().to_vec();
    columns.push(Arc::new(UInt64Array::from_iter_values(0..partitions.num_rows() as u64)));
    to_memory_table(name, RecordBatch::try_new(Arc::new(Schema::new(fields)), columns)?)
}

/// Returns a table of metadata that this process holds.
pub fn to_memory_table(name: &str, rows: RecordBatch) -> Result<SqlTable, DataFusionError> {
    let schema = rows.schema();
    let provider: Arc<dyn TableProvider> = Arc::new(MemTable::try_new(Arc::clone(&schema), vec![vec![rows]])?);
    Ok(SqlTable { name: name.to_owned(), schema, provider: Some(provider) })
}
