//! Partial dependence: the mean prediction for some rows if all had the same value of a feature. Source: Friedman (2001), section 8.2.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::model::Score;
use crate::shard::{Column, EncodedShard, FeatureKind, Schema};
use crate::statistics::compensated::Compensated;

/// Values of a feature that are tried, at most.
const POINTS: usize = 19;

/// How predictions depend on one feature.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Dependence {
    /// Its name.
    pub feature: String,
    /// Of numbers all values, or every twentieth quantile; of categories the most frequent, the first one most.
    pub values: Vec<Value>,
    /// For each output of the model the mean at each value; none where a row has no prediction.
    pub means: Vec<Vec<Option<f64>>>,
}

/// The dependence of a model's `outputs` on a feature over these rows, which follow the schema; none of a sparse one.
pub fn dependence(model: &dyn Score, outputs: usize, schema: &Schema, rows: &EncodedShard, feature: usize) -> Option<Dependence> {
    let grid: Vec<(Value, Column)> = match (&schema.features[feature].kind, &rows.columns[feature]) {
        (FeatureKind::Numeric { .. }, column) => {
            numbers(column, rows.rows).into_iter().map(|x| (x.into(), Column::F64(vec![x; rows.rows].into()))).collect()
        }
        (FeatureKind::Slots { names }, Column::Code(codes)) => {
            let of = |code: u32| Some((names.get(code as usize)?.as_str().into(), Column::Code(vec![code; rows.rows].into())));
            by_frequency(codes).into_iter().filter_map(of).take(POINTS).collect()
        }
        _ => return None,
    };
    let mut out =
        Dependence { feature: schema.features[feature].name.clone(), values: Vec::new(), means: vec![Vec::new(); outputs] };
    let mut changed = rows.clone();
    for (value, column) in grid {
        changed.columns[feature] = column;
        let predictions = model.predict(&changed, 0..rows.rows);
        out.values.push(value);
        for (output, means) in out.means.iter_mut().enumerate() {
            let sum = Compensated::of(predictions.iter().skip(output).step_by(outputs).copied());
            means.push(Some(sum.value() / rows.rows as f64).filter(|mean| mean.is_finite()));
        }
    }
    Some(out)
}

fn numbers(column: &Column, rows: usize) -> Vec<f64> {
    let mut all: Vec<f64> = (0..rows).filter_map(|row| column.number(row)).filter(|x| x.is_finite()).collect();
    all.sort_by(f64::total_cmp);
    if all.chunk_by(|a, b| a == b).count() > POINTS {
        all = (1..=POINTS).map(|point| all[point * all.len() / (POINTS + 1)]).collect();
    }
    all.dedup();
    all
}

fn by_frequency(codes: &[u32]) -> Vec<u32> {
    let mut all = codes.to_vec();
    all.sort_unstable();
    let mut runs: Vec<&[u32]> = all.chunk_by(|a, b| a == b).collect();
    runs.sort_by_key(|run| std::cmp::Reverse(run.len()));
    runs.into_iter().map(|run| run[0]).collect()
}
