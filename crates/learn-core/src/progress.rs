//! The progress of a distributed algorithm: whether it needs another step, and the metrics that it reports.

/// The outcome of updating an algorithm's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AlgorithmProgress {
    /// Another step is needed.
    Continue,
    /// The state is final.
    Done,
}

/// A scalar that tracks the progress of a run.
#[derive(Debug, Clone, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct ProgressMetric {
    /// Name, such as `loss`.
    pub name: String,
    /// Value after this step.
    pub value: f64,
}

/// An optimizer step within an epoch. It travels among a step's metrics, but is only displayed, and never stored with them.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct BatchProgress {
    /// The number of completed optimizer steps in all epochs.
    pub step: u64,
    /// Their number at the end of the training, unless it stops early.
    pub total_steps: u64,
    /// The epoch of the batch, counted from 1.
    pub epoch: u32,
    /// The number of rows in the batch.
    pub rows: u64,
    /// Their mean loss.
    pub loss: f64,
}

impl BatchProgress {
    const NAMES: [&str; 5] = ["batch.step", "batch.total_steps", "batch.epoch", "batch.rows", "batch.loss"];

    /// Appends the values to a report.
    pub fn append_to(self, report: &mut Vec<ProgressMetric>) {
        let values = [self.step as f64, self.total_steps as f64, self.epoch.into(), self.rows as f64, self.loss];
        report.extend(Self::NAMES.into_iter().zip(values).map(|(name, value)| ProgressMetric { name: name.into(), value }));
    }

    /// Removes the values from the end of a report, if it has them.
    pub fn take_from(report: &mut Vec<ProgressMetric>) -> Option<Self> {
        let metrics: &[ProgressMetric; 5] = report.last_chunk()?;
        if metrics[0].name != Self::NAMES[0] {
            return None;
        }
        let [step, total_steps, epoch, rows, loss] = metrics.each_ref().map(|metric| metric.value);
        report.truncate(report.len() - Self::NAMES.len());
        Some(Self { step: step as u64, total_steps: total_steps as u64, epoch: epoch as u32, rows: rows as u64, loss })
    }
}
