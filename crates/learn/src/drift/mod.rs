//! Whether new rows look like those that a model was trained on. Training leaves a [`Spread`] of each column; new rows are
//! counted into the same cells while they are scored, and every figure follows from the two counts.

mod bins;
mod figures;
mod spread;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use figures::{FIGURES, Figure, Pair, called};
pub use spread::{Cells, Grid, Spread};

use crate::algorithm::Merge;
use crate::statistics::profile::ColumnProfile;

/// Values of a column that are counted as slices: the first ones in byte order.
pub const MOST_SLICES: usize = 256;

/// A column as it was in training.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Reference {
    /// Name among the prepared columns, or among those that scoring gives.
    pub name: String,
    /// Where its values lay.
    pub spread: Spread,
    /// Training rows.
    pub rows: u64,
    /// Those without a finite value.
    pub missing: u64,
    /// Standard deviation (ddof 0) of numbers.
    pub deviation: Option<f64>,
    /// It holds categories, and the grid has every one that training saw.
    pub knows_all: bool,
}

impl Reference {
    /// Of a profiled column; `is_code`: its numbers are categories.
    pub fn of(column: &ColumnProfile, is_code: bool) -> Self {
        let (spread, numbers) = (column.spread.clone().unwrap_or_else(|| Spread::of_summary(column)), column.numbers.as_ref());
        Self {
            name: column.name.clone(),
            rows: column.rows,
            missing: column.missing + numbers.map_or(0, |numbers| numbers.infinite),
            deviation: numbers.and_then(|numbers| numbers.variance).map(f64::sqrt),
            knows_all: (is_code || numbers.is_none()) && column.exact && spread.grid.beside(&spread.cells) == 0,
            spread,
        }
    }
}

/// What is counted while rows are scored.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Watch {
    /// Prepared columns that the model reads.
    pub inputs: Vec<Reference>,
    /// Columns that scoring gives.
    pub outputs: Vec<Reference>,
    /// Prepared columns, for each value of which predictions are summed up.
    pub slices: Vec<String>,
}

impl Watch {
    /// Inputs, then outputs.
    pub fn columns(&self) -> impl Iterator<Item = &Reference> {
        self.inputs.iter().chain(&self.outputs)
    }

    /// The count of no rows.
    pub fn tally(&self) -> Tally {
        Tally { rows: 0, columns: self.columns().map(|column| column.spread.grid.cells()).collect(), slices: BTreeMap::new() }
    }
}

/// What was counted.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Tally {
    /// Rows that were scored.
    pub rows: u64,
    /// In the order of [`Watch::columns`].
    pub columns: Vec<Cells>,
    /// By column and value; one more than [`MOST_SLICES`] values say that there are too many.
    pub slices: BTreeMap<String, BTreeMap<String, Slice>>,
}

/// Predictions for the rows that share a value.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Slice {
    /// Rows with a prediction.
    pub rows: u64,
    /// Those predicted positive, of two classes.
    pub selected: u64,
    /// Sum of their probabilities, or of predicted numbers.
    pub sum: f64,
}

impl Tally {
    /// Adds to a slice.
    pub fn add(&mut self, column: &str, value: String, more: Slice) {
        let slices = self.slices.entry(column.to_owned()).or_default();
        let slice = slices.entry(value).or_default();
        *slice = Slice {
            rows: slice.rows + more.rows,
            selected: slice.selected + more.selected,
            sum: spread::finite(slice.sum + more.sum),
        };
        if slices.len() > MOST_SLICES + 1 {
            slices.pop_last();
        }
    }
}

impl Merge for Tally {
    fn merge(&mut self, right: Self) {
        self.rows += right.rows;
        self.columns.iter_mut().zip(right.columns).for_each(|(left, right)| left.merge(right));
        for (column, slices) in right.slices {
            slices.into_iter().for_each(|(value, slice)| self.add(&column, value, slice));
        }
    }
}
