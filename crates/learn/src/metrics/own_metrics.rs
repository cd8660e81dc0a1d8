//! Module metrics: the loss and the other metrics that a model of the task `custom` computes itself.
//!
//! Each is a quotient of two sums over blocks of rows, which are merged along the reduction tree.

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::model_kind::{ModelScorer, OwnMetricSums};
use sheaf_learn_core::shard::{DataSplit, EncodedShard};
use sheaf_learn_statistics::{BySplit, SinglePass};
use sheaf_numeric::partial::MergeablePartial;

use super::MetricsOutput;
use super::scoring::SplitSelection;

/// The pass that evaluates a model of the task `custom`.
pub(super) struct OwnMetricsPass(pub Box<dyn ModelScorer>, pub SplitSelection);

/// The sums of some rows of one split, or the first error.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SplitSums {
    rows: u64,
    sums: Result<OwnMetricSums, String>,
}

impl MergeablePartial for SplitSums {
    fn merge(&mut self, right: Self) {
        self.rows += right.rows;
        match (&mut self.sums, right.sums) {
            (Ok(left), Ok(right)) => left.merge(right),
            (Ok(_), error) => self.sums = error,
            (Err(_), _) => {}
        }
    }
}

impl SinglePass for OwnMetricsPass {
    type Partial = BySplit<SplitSums>;
    type Output = MetricsOutput;

    fn scorers(&self) -> Vec<&dyn ModelScorer> {
        vec![self.0.as_ref()]
    }

    fn compute_partial(&self, shard: &EncodedShard) -> Option<Self::Partial> {
        Some(DataSplit::ALL.map(|split| {
            let rows = shard.range(split);
            (self.1[split as usize] && !rows.is_empty()).then(|| SplitSums {
                rows: rows.len() as u64,
                sums: self.0.sum_own_metrics(shard, rows).map_err(|error| error.to_string()),
            })
        }))
    }

    fn finalize(&self, total: Option<Self::Partial>) -> Result<MetricsOutput, LearnError> {
        // The model has no scores that a further pass could profile.
        let mut output = MetricsOutput { predictions: Some(Vec::new()), ..MetricsOutput::default() };
        for (split, total) in DataSplit::ALL.into_iter().zip(total.unwrap_or_default()) {
            let Some(SplitSums { rows, sums }) = total else { continue };
            output.rows.insert(split.name().into(), rows);
            for (name, [numerator, denominator]) in sums.map_err(LearnError::Data)?.0 {
                let value = Some(numerator / denominator).filter(|value| value.is_finite());
                if value.is_none() {
                    output.undefined.entry(split.name().into()).or_default().insert(name.clone(), "its weights sum to 0".into());
                }
                output.splits.entry(split.name().into()).or_default().insert(name, value);
            }
        }
        Ok(output)
    }
}
