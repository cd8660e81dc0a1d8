//! Local preparation: runs the passes that a dataset's plan requires in this process, as a cluster's workers would.

use std::sync::Arc;

use sheaf_data_shards::plan::{DatasetPlan, RequiredPass};
use sheaf_data_shards::{Dataset, sink};
use sheaf_data_storage::error::DataError;
use sheaf_sql_planner::execution_context::ExecutionContext;

use crate::plan::preparation::{CountOutcome, apply_counts};
use crate::reader::ShardReader;

/// Returns the dataset from which the planned shards can be read. Rows and row IDs are written under `output_dir` if necessary.
pub async fn prepare_locally(plan: &DatasetPlan, execution: &ExecutionContext, output_dir: &str) -> Result<Dataset, DataError> {
    let stores = &execution.stores;
    let mut dataset = match plan.required_pass {
        RequiredPass::NotNeeded => plan.dataset.clone(),
        RequiredPass::Query => plan.materialize_locally(execution, output_dir).await?,
        RequiredPass::Count => {
            let reader = ShardReader::open(Arc::new(plan.dataset.clone()), stores.clone(), None).await?;
            let mut counts = Vec::new();
            for unit in 0..plan.dataset.unit_count() {
                counts.push(reader.count_unit_rows(unit).await?);
            }
            let (outcome, _log_line) = apply_counts(plan, counts);
            match outcome {
                CountOutcome::Ready(dataset) => dataset,
                CountOutcome::Materialize(dataset) => sink::materialize(&dataset, stores, output_dir).await?,
                CountOutcome::Query(fallback) => fallback.materialize_locally(execution, output_dir).await?,
            }
        }
    };
    let Some(mut ids) = dataset.plan_content_ids(output_dir) else { return Ok(dataset) };
    let reader = ShardReader::open_for_hashing(Arc::new(dataset.clone()), stores.clone()).await?;
    let mut prefix_counts = Vec::new();
    for block in 0..ids.count_blocks() {
        prefix_counts.push(reader.write_content_hashes(block).await?);
    }
    for task in 0..ids.count_duplicate_tasks() {
        let size = ids.write_duplicates(stores, task, &prefix_counts).await?;
        ids.duplicate_file_sizes.push(size);
    }
    dataset.extras.content_ids = Some(ids);
    Ok(dataset)
}
