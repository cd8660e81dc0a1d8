//! Data drift detection: compares scored rows with the rows that a model was trained on.
//!
//! Training stores a histogram ([`ColumnDistribution`]) of each column. A *cell* is one bucket of that histogram, and
//! its *grid* defines the cells. New rows are counted into the same cells while they are scored, and every drift metric
//! is computed from the two sets of counts. A *slice* is the set of rows that have the same value in a chosen column,
//! and a *prepared* column is one that the job's `prepare` query returns.

mod approximate_histogram;
mod bins;
mod metrics;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sheaf_numeric::partial::MergeablePartial;

use crate::histogram;
pub use crate::histogram::{CellCounts, ColumnDistribution, HistogramGrid};
use crate::profile::ColumnProfile;
pub use metrics::{DRIFT_METRICS, DriftComparison, DriftMetric, find_drift_metric};

/// The maximum number of values of a slice column that are tracked. The first values in byte order are retained.
pub const MAX_DRIFT_SLICES: usize = 256;

/// The reference distribution of a column, taken from the training rows.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DriftReference {
    /// The name of the prepared column or scoring output column.
    pub name: String,
    /// The histogram of the training values.
    #[serde(rename = "spread")]
    pub distribution: ColumnDistribution,
    /// The number of training rows.
    pub rows: u64,
    /// The number of training rows without a finite value.
    pub missing: u64,
    /// The standard deviation (ddof 0), for numeric columns.
    #[serde(rename = "deviation")]
    pub standard_deviation: Option<f64>,
    /// True if the column is categorical and the grid lists every category seen in training.
    #[serde(rename = "knows_all")]
    pub lists_all_categories: bool,
}

impl DriftReference {
    /// Builds the reference from a column profile. `holds_category_codes` is true if the column's numbers stand for
    /// categories.
    pub fn from_profile(column: &ColumnProfile, holds_category_codes: bool) -> Self {
        let (distribution, numbers) =
            (column.histogram.clone().unwrap_or_else(|| ColumnDistribution::from_summary(column)), column.numbers.as_ref());
        Self {
            name: column.name.clone(),
            rows: column.rows,
            missing: column.missing + numbers.map_or(0, |numbers| numbers.infinite),
            standard_deviation: numbers.and_then(|numbers| numbers.variance).map(f64::sqrt),
            lists_all_categories: (holds_category_codes || numbers.is_none())
                && column.exact
                && distribution.grid.count_unlisted(&distribution.counts) == 0,
            distribution,
        }
    }

    /// Builds a reference for [`DriftComparison::fraction_out_of_range`]. The range of a numeric column is widened on both
    /// sides by `margin` times its width.
    pub fn from_range(column: &ColumnProfile, margin: f64) -> Self {
        let mut reference = Self::from_profile(column, /* holds_category_codes */ false);
        if let Some(numbers) = &column.numbers {
            let widen = |(min, max): (f64, f64)| {
                let extension = margin * histogram::clamp_to_finite(max - min);
                [min - extension, max + extension].map(histogram::clamp_to_finite).to_vec()
            };
            let mut edges = numbers.min.zip(numbers.max).map(widen).unwrap_or_default();
            edges.dedup();
            reference.distribution = ColumnDistribution::from_edges(edges, &[]);
        }
        reference
    }
}

/// The columns that are monitored for drift during scoring.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DriftSpec {
    /// The prepared columns that the model reads.
    pub inputs: Vec<DriftReference>,
    /// The output columns of scoring.
    pub outputs: Vec<DriftReference>,
    /// The prepared columns by whose values the predictions are aggregated.
    pub slices: Vec<String>,
}

impl DriftSpec {
    /// Returns the input columns followed by the output columns.
    pub fn columns(&self) -> impl Iterator<Item = &DriftReference> {
        self.inputs.iter().chain(&self.outputs)
    }

    /// Returns empty counts for these columns.
    pub fn empty_counts(&self) -> DriftCounts {
        DriftCounts {
            rows: 0,
            columns: self.columns().map(|column| column.distribution.grid.empty_counts()).collect(),
            slices: BTreeMap::new(),
        }
    }
}

/// The histograms and per-slice totals of the scored rows.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct DriftCounts {
    /// The number of scored rows.
    pub rows: u64,
    /// The cell counts of each column, in the order of [`DriftSpec::columns`].
    pub columns: Vec<CellCounts>,
    /// The totals by column and value. A column with [`MAX_DRIFT_SLICES`] + 1 entries has too many distinct values.
    pub slices: BTreeMap<String, BTreeMap<String, SlicePredictions>>,
}

/// Aggregated predictions of the rows that have the same value in a slice column.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct SlicePredictions {
    /// The number of rows with a prediction.
    pub rows: u64,
    /// The number of rows predicted positive (binary classification only).
    #[serde(rename = "selected")]
    pub predicted_positive: u64,
    /// The sum of the predicted probabilities or predicted values.
    pub sum: f64,
}

impl DriftCounts {
    /// Adds `predictions` to the slice in which `column` equals `value`.
    pub fn add_to_slice(&mut self, column: &str, value: String, predictions: SlicePredictions) {
        let slices = self.slices.entry(column.to_owned()).or_default();
        let slice = slices.entry(value).or_default();
        *slice = SlicePredictions {
            rows: slice.rows + predictions.rows,
            predicted_positive: slice.predicted_positive + predictions.predicted_positive,
            sum: histogram::clamp_to_finite(slice.sum + predictions.sum),
        };
        // Keep one entry beyond the limit, which marks the column as having too many values.
        if slices.len() > MAX_DRIFT_SLICES + 1 {
            slices.pop_last();
        }
    }
}

impl MergeablePartial for DriftCounts {
    fn merge(&mut self, right: Self) {
        self.rows += right.rows;
        self.columns.iter_mut().zip(right.columns).for_each(|(left, right)| left.merge(right));
        for (column, slices) in right.slices {
            slices.into_iter().for_each(|(value, slice)| self.add_to_slice(&column, value, slice));
        }
    }
}
