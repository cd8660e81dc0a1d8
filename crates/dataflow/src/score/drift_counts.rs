//! Drift monitoring during scoring: counts inputs and predictions into the bins of the training profile.

use arrow::array::{ArrayRef, RecordBatch};
use sheaf_learn::drift::{CellCounts, DriftCounts, HistogramGrid, SlicePredictions};
use sheaf_learn::model::PredictionTask;
use sheaf_learn::statistics::profile::abbreviate;

use super::CompiledScorer;
use crate::features::column_types::{cast_to, to_f64};
use crate::features::distinct::distinct_strings;
use crate::features::{FeatureType, FitError};

impl CompiledScorer {
    /// Returns empty drift counts if the rows are monitored.
    pub fn empty_tally(&self) -> Option<DriftCounts> {
        self.watch.as_ref().map(|watch| watch.empty_counts())
    }

    /// Adds the `prepared` rows and their predictions `scored` to `tally`, which must come from
    /// [`CompiledScorer::empty_tally`].
    pub fn count(&self, prepared: &RecordBatch, scored: &RecordBatch, tally: &mut DriftCounts) -> Result<(), FitError> {
        let Some(watch) = &self.watch else { return Ok(()) };
        tally.rows += prepared.num_rows() as u64;
        for (at, (reference, cells)) in watch.columns().zip(&mut tally.columns).enumerate() {
            let (name, is_input) = (&reference.name, at < watch.inputs.len());
            let (array, given) = monitored_column(if is_input { prepared } else { scored }, name)?;
            // The bins are those of the training type: 0.1 as f64 is below the edge 0.1 as f32.
            let ty = self.input_types.get(name).filter(|_| is_input).copied().unwrap_or(given);
            count_into_bins((&cast_to(name, array, ty)?, ty), &reference.spread.grid, cells)?;
        }
        if watch.slices.is_empty() {
            return Ok(());
        }
        let scores = match self.model.task() {
            PredictionTask::Multiclass | PredictionTask::Cluster => vec![0.0; scored.num_rows()],
            task => monitored_column(scored, if task == PredictionTask::Binary { "probability" } else { "prediction" })
                .map(|(array, ty)| to_f64(array, ty))?,
        };
        for name in &watch.slices {
            let (codes, values) = monitored_column(prepared, name).and_then(|(array, ty)| distinct_strings(array, ty))?;
            let (mut slices, cut) = (vec![SlicePredictions::default(); values.len()], self.model.decision_threshold());
            for (code, score) in codes.iter().zip(&scores).filter(|(_, score)| score.is_finite()) {
                if let Some(slice) = slices.get_mut(*code as usize) {
                    *slice = SlicePredictions {
                        rows: slice.rows + 1,
                        selected: slice.selected + u64::from(*score >= cut),
                        sum: slice.sum + score,
                    };
                }
            }
            for (value, slice) in values.iter().zip(slices).filter(|(_, slice)| slice.rows > 0) {
                tally.add_to_slice(name, String::from_utf8_lossy(&abbreviate(value)).into_owned(), slice);
            }
        }
        Ok(())
    }
}

fn monitored_column<'a>(rows: &'a RecordBatch, name: &str) -> Result<(&'a ArrayRef, FeatureType), FitError> {
    let found = rows.column_by_name(name).and_then(|array| Some((array, FeatureType::from_arrow(array.data_type())?)));
    found.ok_or_else(|| FitError::Data(format!("monitored column `{name}` is missing or does not have a scalar type")))
}

fn count_into_bins((array, ty): (&ArrayRef, FeatureType), grid: &HistogramGrid, cells: &mut CellCounts) -> Result<(), FitError> {
    match grid {
        HistogramGrid::Edges(edges) => to_f64(array, ty).into_iter().for_each(|value| cells.add_number(edges, value, 1)),
        HistogramGrid::Texts(texts) => {
            let (codes, values) = distinct_strings(array, ty)?;
            let mut rows = vec![0; values.len()];
            codes.iter().filter(|code| (**code as usize) < values.len()).for_each(|code| rows[*code as usize] += 1);
            values.iter().zip(rows).for_each(|(value, rows)| cells.add_string(texts, &abbreviate(value), rows));
        }
    }
    Ok(())
}
