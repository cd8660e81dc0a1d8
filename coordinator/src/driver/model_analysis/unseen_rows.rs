//! Held-out rows for a comparison with a baseline: finds the rows of a data split that neither model was trained on.

use std::sync::Arc;

use sheaf_data_features::statistics::training_profile::seen_rows::{self, OverlapReview, RowOverlap};
use sheaf_data_shards::plan::DatasetPlan;
use sheaf_errors::ExecutionError;
use sheaf_job_spec::Job;
use sheaf_learn_core::shard::DataSplit;
use sheaf_learn_statistics::moments::MomentsOutput;
use sheaf_learn_statistics::row_sketch::RowSketch;
use sheaf_model_registry::models::ModelId;

use crate::driver::profile::load_training_rows;
use crate::driver::stage_runner::StageRunner;

/// The rows to leave out of a comparison.
#[derive(Default)]
pub(super) struct RowExclusions {
    pub sketches: Vec<Arc<RowSketch>>,
    /// A note on the excluded rows, or on the reason why the comparison may be unfair.
    pub warnings: Vec<String>,
}

/// Returns the exclusions for a split. `models` are the stored models that are compared, or that the job's model continues.
pub(super) async fn find_exclusions(
    runner: &mut StageRunner<'_>,
    job: &Job,
    plan: &DatasetPlan,
    split: DataSplit,
    models: &[&ModelId],
) -> Result<RowExclusions, ExecutionError> {
    if split == DataSplit::Train {
        let warning = "the comparison with a baseline is biased, because it uses the rows that this model was trained on; hold out \
                       rows with `split.test`, and compare on those";
        return Ok(RowExclusions { sketches: Vec::new(), warnings: vec![warning.to_owned()] });
    }

    let mut review = OverlapReview::new(format!("{} rows", split.name()));
    let mut sketches = Vec::new();
    let mut rows = 0;
    for model in models {
        let reference = model.pinned_reference();
        let sketch = load_training_rows(&runner.driver.context.registry, model).await?;
        match seen_rows::check_sketch(&reference, sketch, &plan.schema) {
            Err(warning) => review.warnings.push(warning),
            Ok(sketch) => {
                let overlap = count_overlap(runner, job, split, &sketch, &[]).await?;
                rows = overlap.rows;
                sketches.extend(review.needs_exclusion(&reference, &sketch, overlap).then_some(sketch));
            }
        }
    }

    if let Some((last, others)) = sketches.split_last() {
        let overlap = count_overlap(runner, job, split, last, others).await?;
        if !review.accept_exclusions(overlap.checked - overlap.matches, rows) {
            sketches.clear();
        }
    }
    Ok(RowExclusions { sketches, warnings: review.warnings })
}

/// Looks up the rows of a split that are not `excluded`.
pub async fn count_overlap(
    runner: &mut StageRunner<'_>,
    job: &Job,
    split: DataSplit,
    sketch: &Arc<RowSketch>,
    excluded: &[Arc<RowSketch>],
) -> Result<RowOverlap, ExecutionError> {
    let moments: MomentsOutput = runner.compute(seen_rows::overlap_request(job, sketch, excluded)).await?;
    Ok(moments.splits.get(split.name()).and_then(|columns| columns.first()).map(RowOverlap::from).unwrap_or_default())
}
