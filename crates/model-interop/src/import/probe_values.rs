//! Probe values: the values of each input column at which an imported model changes its prediction.
//!
//! The Python package builds test rows from them, and compares the imported model's predictions with those of the
//! original object.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use sheaf_learn::model::Model;
use sheaf_table_spec::feature_type::FeatureType;

use super::features::{ImportedFeature, PreprocessingStep};

/// The largest number of thresholds that are listed for one column.
const MAX_THRESHOLDS: usize = 256;

/// The values of one input column that are worth testing.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct ProbeValues {
    /// The canonical strings of the column's categories. Categories that are mapped to codes come first, in code order.
    pub categories: Vec<String>,
    /// Whether the library takes the column as a pandas categorical with these categories.
    pub is_pandas_category: bool,
    /// Split thresholds in the unit of the column, ascending. If there are many, they are an evenly spaced sample.
    pub thresholds: Vec<f64>,
    /// The values that a scaler maps to −1, 0 and 1.
    pub typical: Vec<f64>,
}

/// Collects the probe values of each input column. Scalers in front of trees have been folded into their thresholds.
pub(super) fn collect(columns: &[ImportedFeature], model: &Model) -> BTreeMap<String, ProbeValues> {
    let mut thresholds = vec![Vec::new(); columns.len()];
    if let Model::Trees(model) = model {
        for tree in &model.trees {
            tree.feature
                .iter()
                .zip(&tree.threshold)
                .for_each(|(feature, threshold)| thresholds[*feature as usize].push(*threshold));
        }
    }
    let mut probes: BTreeMap<String, ProbeValues> = BTreeMap::new();
    // Several features may share an input column, so this set prevents a category from being listed twice.
    let mut listed_categories = BTreeSet::new();
    for (column, thresholds) in columns.iter().zip(thresholds) {
        let values = probes.entry(column.input.clone()).or_default();
        values.is_pandas_category |= column.is_pandas_category;
        let names: Vec<&String> = match column.steps.as_slice() {
            // The fill value is a placeholder for missing values and never occurs in real rows.
            [PreprocessingStep::Fill(missing), PreprocessingStep::CategoryIndex(names)] => {
                names.iter().filter(|name| *name != missing).collect()
            }
            [PreprocessingStep::CategoryIndex(names)] => names.iter().collect(),
            [PreprocessingStep::Lookup { numbers, .. }, ..] => numbers.iter().map(|(name, _)| name).collect(),
            _ => Vec::new(),
        };
        values.categories.extend(names.into_iter().filter(|name| listed_categories.insert((&column.input, *name))).cloned());
        let is_encoder = |preprocessing_step: &PreprocessingStep| {
            matches!(
                preprocessing_step,
                PreprocessingStep::CategoryIndex(_) | PreprocessingStep::Lookup { .. } | PreprocessingStep::MissingIndicator
            )
        };
        // After an encoder, thresholds refer to codes or indicators, not to values of the input column.
        if column.data_type == FeatureType::Float64 && !column.steps.iter().any(is_encoder) {
            values.thresholds.extend(thresholds);
            if column.steps.iter().any(|preprocessing_step| matches!(preprocessing_step, PreprocessingStep::Scale(_))) {
                values.typical.extend([-1.0, 0.0, 1.0].map(|scaled| unscale(column, scaled)).iter().filter(|x| x.is_finite()));
            }
        }
    }
    for values in probes.values_mut() {
        values.thresholds.sort_by(f64::total_cmp);
        values.thresholds.dedup();
        // Thin out the thresholds evenly to at most `MAX_THRESHOLDS`.
        let stride = values.thresholds.len().div_ceil(MAX_THRESHOLDS).max(1);
        values.thresholds = values.thresholds.iter().copied().step_by(stride).collect();
    }
    probes
}

/// Returns the input that the column's scalers map to `scaled`.
fn unscale(column: &ImportedFeature, scaled: f64) -> f64 {
    column.steps.iter().rev().fold(scaled, |x, step| match step {
        PreprocessingStep::Scale(scaling) => x / scaling.multiplier() + scaling.shift,
        _ => x,
    })
}
