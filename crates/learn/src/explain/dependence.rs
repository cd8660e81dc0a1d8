//! Partial dependence: the mean prediction over a sample of rows when one feature is set to the same value in every
//! row.
//!
//! Source: Friedman (2001), section 8.2.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use sheaf_errors::LearnError;
use sheaf_learn_core::model_kind::ModelScorer;
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec};
use sheaf_learn_core::shard::{EncodedColumn, EncodedSchema, EncodedShard, FeatureKind};
use sheaf_learn_statistics::compensated::CompensatedSum;
use sheaf_learn_statistics::{SinglePass, SinglePassAlgorithm, parse_params};
use sheaf_numeric::partial::MergeablePartial;

use super::feature_group::FeatureGroup;
use super::sample::RowSample;
use crate::model::Model;

/// The name of the pass that computes the curves on a worker, in the program registry.
pub const NAME: &str = "partial_dependence";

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

/// Computes the partial dependence of each of the model's outputs on a group of features. `rows` must match
/// `schema`. Returns `None` if the group has no axis.
pub fn partial_dependence(
    model: &dyn ModelScorer,
    output_count: usize,
    schema: &EncodedSchema,
    rows: &EncodedShard,
    group: &FeatureGroup,
) -> Option<PartialDependence> {
    // Prefer a feature that is neither encoded as a number nor imputed.
    let count_numbers =
        |feature: &usize| (0..rows.rows).filter_map(|row| rows.columns[*feature].number(row)).filter(|x| !x.is_nan()).count();
    let axis = group.list_axes(schema).into_iter().min_by_key(count_numbers)?;
    // Each value comes with a row that has it, which supplies all features of the group.
    let grid: Vec<(Value, usize)> = match (&schema.features[axis].kind, &rows.columns[axis]) {
        (FeatureKind::Numeric { .. }, column) => {
            let grid_point = |x: f64| Some((Value::from(x), (0..rows.rows).find(|row| column.number(*row) == Some(x))?));
            numeric_grid(column, rows.rows).into_iter().filter_map(grid_point).collect()
        }
        // A categorical feature, whose codes are indices into `names`.
        (kind @ FeatureKind::Categorical { names }, EncodedColumn::Code(codes)) => {
            let names = &names[..kind.null_code().unwrap_or(names.len())];
            let grid_point = |code: u32| {
                Some((Value::from(names.get(code as usize)?.as_str()), codes.iter().position(|other| *other == code)?))
            };
            codes_by_frequency(codes).into_iter().filter_map(grid_point).take(MAX_GRID_POINTS).collect()
        }
        _ => return None,
    };
    let mut dependence =
        PartialDependence { feature: group.name.clone(), values: Vec::new(), means: vec![Vec::new(); output_count] };
    let mut modified_rows = rows.clone();
    for (value, row) in grid {
        for &feature in &group.features {
            modified_rows.columns[feature] = rows.columns[feature].take_rows(&vec![row; rows.rows]);
        }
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

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DependenceParams {
    model: Model,
    sample: RowSample,
    /// The features that get a curve.
    features: Vec<FeatureGroup>,
}

/// Computes the curves on the worker that has the first shard, because the coordinator runs no user code.
struct DependencePass {
    params: DependenceParams,
    schema: EncodedSchema,
    scorer: Box<dyn ModelScorer>,
}

/// Curves as JSON, since the wire format cannot hold JSON values.
#[derive(Serialize, Deserialize)]
struct EncodedCurves(Vec<String>);

impl MergeablePartial for EncodedCurves {
    fn merge(&mut self, right: Self) {
        self.0.extend(right.0);
    }
}

impl SinglePass for DependencePass {
    type Partial = EncodedCurves;
    type Output = Vec<PartialDependence>;

    fn scorers(&self) -> Vec<&dyn ModelScorer> {
        vec![self.scorer.as_ref()]
    }

    fn compute_partial(&self, shard: &EncodedShard) -> Option<EncodedCurves> {
        let rows = (shard.index == 0).then(|| self.params.sample.to_shard(&self.schema))?;
        let outputs = self.params.model.output_count(&self.schema);
        let compute_curve = |group: &FeatureGroup| partial_dependence(self.scorer.as_ref(), outputs, &self.schema, &rows, group);
        let curves = self.params.features.iter().filter_map(compute_curve);
        Some(EncodedCurves(curves.map(|curve| serde_json::json!(curve).to_string()).collect()))
    }

    fn finalize(&self, total: Option<EncodedCurves>) -> Result<Self::Output, LearnError> {
        let parse = |curve: String| {
            serde_json::from_str::<PartialDependence>(&curve).map_err(|e| LearnError::Data(format!("malformed curve: {e}")))
        };
        total.into_iter().flat_map(|curves| curves.0).map(parse).collect()
    }
}

/// Builds the pass. Its shards are those of the `sample` pass, whose last column is not a feature.
pub fn build(spec: &ProgramSpec) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let (params, mut schema) = (parse_params::<DependenceParams>(spec)?, spec.schema.clone());
    schema.features.pop();
    params.model.check(&schema)?;
    let scorer = params.model.create_scorer(&schema);
    Ok(Box::new(ErasedAlgorithm(SinglePassAlgorithm(DependencePass { params, schema, scorer }))))
}
