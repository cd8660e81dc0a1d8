//! Drift monitoring during scoring: counts inputs and predictions into the histogram bins that were recorded in
//! training.
//!
//! Predictions are also aggregated by *slice*, that is, by each distinct value of the configured slice columns.

use arrow::array::{ArrayRef, RecordBatch};
use sheaf_learn_statistics::drift::{CellCounts, DriftCounts, HistogramGrid, SlicePredictions};
use sheaf_learn_statistics::profile::abbreviate;

use super::CompiledScorer;
use crate::features::column_types::{cast_to, to_f64};
use crate::features::distinct::distinct_strings;
use crate::features::{FeatureType, FitError};

impl CompiledScorer {
    /// Returns empty drift counts if the rows are monitored.
    pub fn empty_drift_counts(&self) -> Option<DriftCounts> {
        self.drift.as_ref().map(|drift| drift.empty_counts())
    }

    /// Adds the `prepared` rows and their predictions `scored` to `counts`, which must come from
    /// [`CompiledScorer::empty_drift_counts`].
    pub fn update_drift_counts(
        &self,
        prepared: &RecordBatch,
        scored: &RecordBatch,
        counts: &mut DriftCounts,
    ) -> Result<(), FitError> {
        let (Some(drift), super::ScorerOutput::Predictions(predictor, _)) = (&self.drift, &self.output) else { return Ok(()) };
        counts.rows += prepared.num_rows() as u64;
        // The monitored inputs come first, followed by the monitored prediction columns.
        for (index, (reference, bin_counts)) in drift.columns().zip(&mut counts.columns).enumerate() {
            let (name, is_input) = (&reference.name, index < drift.inputs.len());
            let (array, actual_type) = monitored_column(if is_input { prepared } else { scored }, name)?;
            // Cast to the training type, which the bin edges were computed in. For example, 0.1 as `f64` is below the
            // edge 0.1 as `f32`.
            let ty = self.input_types.get(name).filter(|_| is_input).copied().unwrap_or(actual_type);
            count_into_bins((&cast_to(name, array, ty)?, ty), &reference.distribution.grid, bin_counts)?;
        }
        if drift.slices.is_empty() {
            return Ok(());
        }
        let model = predictor.model();
        // Aggregate the predictions by slice. Multiclass and clustering models have no single score, so they use zeros.
        let scores = match model.task().info().score_column {
            Some(name) => monitored_column(scored, name).map(|(array, ty)| to_f64(array, ty))?,
            None => vec![0.0; scored.num_rows()],
        };
        for name in &drift.slices {
            let (codes, values) = monitored_column(prepared, name).and_then(|(array, ty)| distinct_strings(array, ty))?;
            let (mut slices, threshold) = (vec![SlicePredictions::default(); values.len()], model.decision_threshold());
            for (code, score) in codes.iter().zip(&scores).filter(|(_, score)| score.is_finite()) {
                if let Some(slice) = slices.get_mut(*code as usize) {
                    *slice = SlicePredictions {
                        rows: slice.rows + 1,
                        predicted_positive: slice.predicted_positive + u64::from(*score >= threshold),
                        sum: slice.sum + score,
                    };
                }
            }
            for (value, slice) in values.iter().zip(slices).filter(|(_, slice)| slice.rows > 0) {
                counts.add_to_slice(name, String::from_utf8_lossy(&abbreviate(value)).into_owned(), slice);
            }
        }
        Ok(())
    }
}

fn monitored_column<'a>(rows: &'a RecordBatch, name: &str) -> Result<(&'a ArrayRef, FeatureType), FitError> {
    let column = rows.column_by_name(name).and_then(|array| Some((array, FeatureType::from_arrow(array.data_type())?)));
    column.ok_or_else(|| FitError::Data(format!("monitored column `{name}` is missing or does not have a scalar type")))
}

/// Adds the values of a column to `bin_counts`, using the numeric edges or the categories of `grid`.
fn count_into_bins(
    (array, ty): (&ArrayRef, FeatureType),
    grid: &HistogramGrid,
    bin_counts: &mut CellCounts,
) -> Result<(), FitError> {
    match grid {
        HistogramGrid::Edges(edges) => to_f64(array, ty).into_iter().for_each(|value| bin_counts.add_number(edges, value, 1)),
        HistogramGrid::Strings(categories) => {
            let (codes, values) = distinct_strings(array, ty)?;
            let mut row_counts = vec![0; values.len()];
            codes.iter().filter(|code| (**code as usize) < values.len()).for_each(|code| row_counts[*code as usize] += 1);
            values
                .iter()
                .zip(row_counts)
                .for_each(|(value, row_counts)| bin_counts.add_string(categories, &abbreviate(value), row_counts));
        }
    }
    Ok(())
}
