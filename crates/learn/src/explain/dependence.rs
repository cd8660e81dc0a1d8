//! Partial dependence: the mean prediction over a sample of rows when one feature is set to the same value in every
//! row.
//!
//! Source: Friedman (2001), section 8.2.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::model::ModelScorer;
use crate::shard::{EncodedColumn, EncodedSchema, EncodedShard, FeatureKind};
use crate::statistics::compensated::CompensatedSum;

/// The maximum number of feature values to evaluate.
const MAX_GRID_POINTS: usize = 19;

/// The partial dependence of the predictions on one feature.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PartialDependence {
    /// The name of the feature.
    pub feature: String,
    /// The evaluated values. For a numeric feature, all distinct values or the quantiles in steps of 5%. For a
    /// categorical feature, the most frequent categories in descending order of frequency.
    pub values: Vec<Value>,
    /// For each model output, the mean prediction at each value. `None` if any row has no prediction.
    pub means: Vec<Vec<Option<f64>>>,
}

/// Computes the partial dependence of each of the model's outputs on the feature at index `feature`. `rows` must match
/// `schema`. Returns `None` for a sparse feature.
pub fn partial_dependence(
    model: &dyn ModelScorer,
    output_count: usize,
    schema: &EncodedSchema,
    rows: &EncodedShard,
    feature: usize,
) -> Option<PartialDependence> {
    let grid: Vec<(Value, EncodedColumn)> = match (&schema.features[feature].kind, &rows.columns[feature]) {
        (FeatureKind::Numeric { .. }, column) => numeric_grid(column, rows.rows)
            .into_iter()
            .map(|x| (x.into(), EncodedColumn::F64(vec![x; rows.rows].into())))
            .collect(),
        // A categorical feature, whose codes are indices into `names`.
        (FeatureKind::Categorical { names }, EncodedColumn::Code(codes)) => {
            let grid_point =
                |code: u32| Some((names.get(code as usize)?.as_str().into(), EncodedColumn::Code(vec![code; rows.rows].into())));
            codes_by_frequency(codes).into_iter().filter_map(grid_point).take(MAX_GRID_POINTS).collect()
        }
        _ => return None,
    };
    let mut dependence = PartialDependence {
        feature: schema.features[feature].name.clone(),
        values: Vec::new(),
        means: vec![Vec::new(); output_count],
    };
    let mut modified_rows = rows.clone();
    for (value, column) in grid {
        modified_rows.columns[feature] = column;
        let predictions = model.predict(&modified_rows, 0..rows.rows);
        dependence.values.push(value);
        for (output, means) in dependence.means.iter_mut().enumerate() {
            let sum = CompensatedSum::from_terms(predictions.iter().skip(output).step_by(output_count).copied());
            means.push(Some(sum.value() / rows.rows as f64).filter(|mean| mean.is_finite()));
        }
    }
    Some(dependence)
}

/// Returns the distinct finite values of a column, or evenly spaced quantiles if there are too many.
fn numeric_grid(column: &EncodedColumn, rows: usize) -> Vec<f64> {
    let mut values: Vec<f64> = (0..rows).filter_map(|row| column.number(row)).filter(|x| x.is_finite()).collect();
    values.sort_by(f64::total_cmp);
    if values.chunk_by(|a, b| a == b).count() > MAX_GRID_POINTS {
        values = (1..=MAX_GRID_POINTS).map(|point| values[point * values.len() / (MAX_GRID_POINTS + 1)]).collect();
    }
    values.dedup();
    values
}

/// Returns the distinct category codes, most frequent first.
fn codes_by_frequency(codes: &[u32]) -> Vec<u32> {
    let mut sorted_codes = codes.to_vec();
    sorted_codes.sort_unstable();
    let mut runs: Vec<&[u32]> = sorted_codes.chunk_by(|a, b| a == b).collect();
    runs.sort_by_key(|run| std::cmp::Reverse(run.len()));
    runs.into_iter().map(|run| run[0]).collect()
}
