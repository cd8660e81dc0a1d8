//! Row keys for the errors of a user's module. Encoded shards have none, so the shard of a failing row is read again.

use futures::TryStreamExt as _;
use sheaf_data_features::encoding::{EncodingSpec, ShardPart, describe_row, list_label_columns};
use sheaf_data_features::reader::ShardReader;
use sheaf_data_shards::paged_file_list::StageDataset;
use sheaf_errors::ExecutionError;
use sheaf_model_spec::user_code::ShardRow;
use sheaf_sql_planner::execution_context::ExecutionContext;
use tokio::runtime::Handle;
use tracing::debug;

/// Reads the keys of one stage's rows.
pub(crate) struct RowKeyReader {
    dataset: StageDataset,
    /// The part of the stage's encoding that selects and orders the rows.
    layout: EncodingSpec,
    execution: ExecutionContext,
    runtime: Handle,
}

impl RowKeyReader {
    pub(crate) fn new(dataset: StageDataset, encoding: &EncodingSpec, execution: ExecutionContext, runtime: Handle) -> Self {
        Self { dataset, layout: encoding.select_parts(&[ShardPart::RowLayout]), execution, runtime }
    }

    /// Returns a phrase such as ``id `7` ``. It never fails, so that the module's own error is the one that is reported.
    pub(crate) fn describe(&self, row: ShardRow) -> Option<String> {
        let result = tokio::task::block_in_place(|| self.runtime.block_on(self.read(row)));
        result.inspect_err(|error| debug!(%error, "failed to read the key of a row")).ok()?
    }

    async fn read(&self, ShardRow { shard, shard_rows, row }: ShardRow) -> Result<Option<String>, ExecutionError> {
        let dataset = self.dataset.without_paged_files();
        let labels = list_label_columns(dataset);
        let mut columns = [self.layout.inputs(), labels.clone()].concat();
        columns.sort_unstable();
        columns.dedup();
        let reader = ShardReader::open(self.dataset.clone(), self.execution.stores.clone(), Some(columns)).await?;
        let Some(prepared) = reader.shards(shard..shard + 1).try_next().await? else { return Ok(None) };

        let create_session = || self.execution.create_session(dataset.now_ns.unwrap_or_default());
        let positions = self.layout.compile_with_lazy_session(reader.schema(), create_session)?.trace_rows(&prepared)?;
        let Some(&position) = positions.get(row).filter(|_| positions.len() == shard_rows) else { return Ok(None) };
        let label = describe_row(&prepared.batch, &labels, position);
        Ok(Some(label.unwrap_or_else(|| "an unknown key (set `columns.key` to see it)".to_owned())))
    }
}

impl std::fmt::Debug for RowKeyReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RowKeyReader").finish_non_exhaustive()
    }
}
