//! Drift monitoring during scoring: counts inputs and predictions into the bins of the training profile.

use arrow::array::{ArrayRef, RecordBatch};
use sheaf_learn::drift::{Cells, Grid, Slice, Tally};
use sheaf_learn::model::Task;
use sheaf_learn::statistics::profile::shortened;

use super::CompiledScorer;
use crate::features::distinct::distinct_texts;
use crate::features::kinds::{cast_to, numbers};
use crate::features::{FitError, Type};

impl CompiledScorer {
    /// Returns empty drift counts if the rows are monitored.
    pub fn tally(&self) -> Option<Tally> {
        self.watch.as_ref().map(|watch| watch.tally())
    }

    /// Adds the `prepared` rows and their predictions `scored` to `tally`, which must come from
    /// [`CompiledScorer::empty_tally`].
    pub fn count(&self, prepared: &RecordBatch, scored: &RecordBatch, tally: &mut Tally) -> Result<(), FitError> {
        let Some(watch) = &self.watch else { return Ok(()) };
        tally.rows += prepared.num_rows() as u64;
        for (at, (reference, cells)) in watch.columns().zip(&mut tally.columns).enumerate() {
            let (name, is_input) = (&reference.name, at < watch.inputs.len());
            let (array, given) = column(if is_input { prepared } else { scored }, name)?;
            // The bins are those of the training type: 0.1 as f64 is below the edge 0.1 as f32.
            let ty = self.input_types.get(name).filter(|_| is_input).copied().unwrap_or(given);
            count((&cast_to(name, array, ty)?, ty), &reference.spread.grid, cells)?;
        }
        if watch.slices.is_empty() {
            return Ok(());
        }
        let scores = match self.model.task() {
            Task::Multiclass | Task::Cluster => vec![0.0; scored.num_rows()],
            task => column(scored, if task == Task::Binary { "probability" } else { "prediction" })
                .map(|(array, ty)| numbers(array, ty))?,
        };
        for name in &watch.slices {
            let (codes, values) = column(prepared, name).and_then(|(array, ty)| distinct_texts(array, ty))?;
            let (mut slices, cut) = (vec![Slice::default(); values.len()], self.model.cut());
            for (code, score) in codes.iter().zip(&scores).filter(|(_, score)| score.is_finite()) {
                if let Some(slice) = slices.get_mut(*code as usize) {
                    *slice = Slice {
                        rows: slice.rows + 1,
                        selected: slice.selected + u64::from(*score >= cut),
                        sum: slice.sum + score,
                    };
                }
            }
            for (value, slice) in values.iter().zip(slices).filter(|(_, slice)| slice.rows > 0) {
                tally.add(name, String::from_utf8_lossy(&shortened(value)).into_owned(), slice);
            }
        }
        Ok(())
    }
}

fn column<'a>(rows: &'a RecordBatch, name: &str) -> Result<(&'a ArrayRef, Type), FitError> {
    let found = rows.column_by_name(name).and_then(|array| Some((array, Type::of(array.data_type())?)));
    found
        .ok_or_else(|| FitError::Data(format!("monitored column `{name}` is missing or does not have a scalar type")))
}

fn count((array, ty): (&ArrayRef, Type), grid: &Grid, cells: &mut Cells) -> Result<(), FitError> {
    match grid {
        Grid::Edges(edges) => numbers(array, ty).into_iter().for_each(|value| cells.add_number(edges, value, 1)),
        Grid::Texts(texts) => {
            let (codes, values) = distinct_texts(array, ty)?;
            let mut rows = vec![0; values.len()];
            codes.iter().filter(|code| (**code as usize) < values.len()).for_each(|code| rows[*code as usize] += 1);
            values.iter().zip(rows).for_each(|(value, rows)| cells.add_text(texts, &shortened(value), rows));
        }
    }
    Ok(())
}
