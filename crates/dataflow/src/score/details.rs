//! Optional prediction outputs: margins, feature contributions (SHAP values), leaf indices and staged predictions.
//!
//! The models compute the values. This module arranges them as Arrow columns.

use std::sync::Arc;

use arrow::array::{ArrayRef, Float64Array, Int32Array, ListArray, StringArray, StructArray};
use arrow::buffer::OffsetBuffer;
use arrow::datatypes::{DataType, Field, FieldRef, Fields};
use sheaf_job::{ContributionOutput, PredictionDetails, requires_tree_model};
use sheaf_learn::explain::linear;
use sheaf_learn::model::{Model, ModelScorer, PredictionTask};
use sheaf_learn::shard::{EncodedSchema, EncodedShard};
use sheaf_learn::target_transform::TargetTransform;
use sheaf_learn::trees::model::TreeModel;
use sheaf_learn::trees::shap::contributions;

use super::ScorerSpec;
use crate::features::FitError;

/// Approximate memory budget for the optional outputs of one batch.
const BATCH_BYTES: usize = 32 << 20;
/// Minimum number of rows per batch.
const MIN_BATCH_ROWS: usize = 64;

/// Builds the requested optional output columns.
pub(super) struct DetailColumns {
    details: PredictionDetails,
    expected: Vec<f64>,
    /// Inverted in staged predictions. Contributions stay on the transformed scale, where they add up.
    transform: Option<TargetTransform>,
    features: Vec<String>,
    /// Column name suffix of each model output: empty for a single output, otherwise `_<class>`.
    outputs: Vec<String>,
    /// Working memory per row, in bytes.
    row_bytes: usize,
    /// The uncalibrated model, if margins are requested.
    margins: Option<Box<dyn ModelScorer>>,
}

impl DetailColumns {
    /// Validates the requested outputs, or returns `None` if there are none. The model must already be checked against
    /// `schema`.
    pub fn new(
        ScorerSpec { details, model, expected, .. }: &ScorerSpec,
        schema: &EncodedSchema,
    ) -> Result<Option<Self>, FitError> {
        if details.requested_keys().is_empty() && !details.margins {
            return Ok(None);
        }
        if details.margins && model.task() == PredictionTask::Cluster {
            return Err(FitError::Data("a clustering model has no margins; remove `--margins` and use `distance`".into()));
        }
        let unsupported = |message: String, hint: String| FitError::Data(format!("{message}; {hint}"));
        let trees = match (
            model.base_model(),
            details.requested_keys().into_iter().find(|key| *key != "explain" || !linear::is_linear(model)),
        ) {
            (Model::Trees(trees), _) => trees.trees.len(),
            (_, None) => 0,
            (_, Some(key)) => {
                let refusal = requires_tree_model(key, "another kind");
                return Err(unsupported(refusal.message, refusal.hint));
            }
        };
        if details.explain.is_some() && schema.is_sparse() && matches!(model.base_model(), Model::Trees(_)) {
            let message = "contributions are not available for trees over sparse features";
            return Err(unsupported(message.into(), "remove `explain`, and use the model's importances instead".into()));
        }
        let scores = model.output_count(schema);
        if let Some(error) = details.column_count_error(schema.features.len() * scores) {
            return Err(unsupported(error.message, error.hint.unwrap_or_default()));
        }
        if let Some((_, refusal)) = details.list_length_error(trees, trees / scores) {
            return Err(unsupported(refusal.message, refusal.hint));
        }
        let outputs = match scores {
            1 => vec![String::new()],
            _ => schema.classes.iter().map(|class| format!("_{class}")).collect(),
        };
        let features: Vec<String> = schema.features.iter().map(|feature| feature.name.clone()).collect();
        let explained = details.explain.map_or(0, |_| outputs.len() * (features.len() + 1));
        let entries = usize::from(details.leaves) + 4 * usize::from(details.staged.is_some());
        let bytes = 16 * explained + 8 * entries * (trees + outputs.len()) + 16 * usize::from(details.margins) * scores;
        let margins = details.margins.then(|| model.base_model().create_scorer(schema));
        Ok(Some(Self {
            details: details.clone(),
            expected: expected.clone(),
            transform: model.target_transform(),
            features,
            outputs,
            row_bytes: bytes.max(1),
            margins,
        }))
    }

    /// Returns the number of rows to score per batch.
    pub fn batch_rows(&self) -> usize {
        (BATCH_BYTES / self.row_bytes).max(MIN_BATCH_ROWS)
    }

    /// Returns the working memory for `rows` rows, in bytes.
    pub fn bytes(&self, rows: usize) -> usize {
        rows.saturating_mul(self.row_bytes)
    }

    /// Returns the output fields in order.
    pub fn fields(&self) -> Vec<Field> {
        let number = |name: String| Field::new(name, DataType::Float64, false);
        let margins = self.outputs.iter().filter(|_| self.margins.is_some());
        let mut out: Vec<Field> = margins.map(|output| Field::new(format!("margin{output}"), DataType::Float64, true)).collect();
        for output in &self.outputs {
            match self.details.explain {
                Some(ContributionOutput::All) => {
                    let middle = if output.is_empty() { String::new() } else { format!("{}_", &output[1..]) };
                    out.extend(self.features.iter().map(|feature| number(format!("contribution_{middle}{feature}"))));
                }
                Some(ContributionOutput::Largest(_)) => {
                    out.push(Field::new(format!("contributions{output}"), DataType::List(contribution_list_item()), false));
                    out.push(number(format!("contribution_rest{output}")));
                }
                None => {}
            }
            out.extend(self.details.explain.map(|_| number(format!("base_value{output}"))));
        }
        out.extend(self.details.leaves.then(|| Field::new("leaf", DataType::List(list_item(DataType::Int32)), false)));
        let staged = self.outputs.iter().filter(|_| self.details.staged.is_some());
        let list = DataType::List(list_item(DataType::Float64));
        out.extend(staged.map(|output| Field::new(format!("staged_prediction{output}"), list.clone(), false)));
        out
    }

    /// Computes the optional output columns for all rows of a shard.
    pub fn compute(&self, model: &Model, schema: &EncodedSchema, shard: &EncodedShard) -> Result<Vec<ArrayRef>, FitError> {
        let mut out: Vec<ArrayRef> = Vec::new();
        if let Some(opened) = &self.margins {
            let (margins, outputs) = (opened.margins(shard, 0..shard.rows), self.outputs.len());
            for output in 0..outputs {
                let own = margins.iter().skip(output).step_by(outputs).map(|margin| (!margin.is_nan()).then_some(*margin));
                out.push(Arc::new(own.collect::<Float64Array>()));
            }
        }
        if let Some(explain) = self.details.explain {
            let all = match model {
                Model::Trees(trees) => contributions(trees, schema, shard, 0..shard.rows),
                _ => linear::contributions(model, schema, &self.expected, shard),
            };
            for output in 0..self.outputs.len() {
                let own = OutputContributions { all: &all, features: self.features.len(), outputs: self.outputs.len(), output };
                out.extend(self.contribution_columns(explain, &own)?);
            }
        }
        let Model::Trees(trees) = model else { return Ok(out) };
        if self.details.leaves {
            let leaves = trees.leaves(schema, shard, 0..shard.rows).into_iter().map(|leaf| leaf as i32);
            let values: ArrayRef = Arc::new(Int32Array::from_iter_values(leaves));
            out.push(equal_length_lists(list_item(DataType::Int32), shard.rows, values)?);
        }
        if let Some(step) = self.details.staged {
            out.extend(self.staged_predictions(trees, schema, shard, step.max(1) as usize)?);
        }
        Ok(out)
    }

    /// Returns the contribution columns of one output: either one per feature, or the largest ones and the sum of the
    /// rest.
    fn contribution_columns(
        &self,
        explain: ContributionOutput,
        contributions: &OutputContributions<'_>,
    ) -> Result<Vec<ArrayRef>, FitError> {
        let column = |at: usize| Arc::new(Float64Array::from_iter_values(contributions.rows().map(|row| row[at]))) as ArrayRef;
        let base = column(self.features.len());
        let ContributionOutput::Largest(count) = explain else {
            return Ok((0..self.features.len()).map(column).chain([base]).collect());
        };
        let count = (count as usize).min(self.features.len());
        let rows = contributions.rows().len();
        let (mut names, mut values) = (Vec::with_capacity(rows * count), Vec::with_capacity(rows * count));
        let mut rests = Vec::with_capacity(rows);
        let mut order: Vec<usize> = Vec::new();
        for row in contributions.rows() {
            order.clear();
            order.extend(0..self.features.len());
            // Sort by descending magnitude, breaking ties by feature index.
            let by_size = |a: &usize, b: &usize| row[*b].abs().total_cmp(&row[*a].abs()).then(a.cmp(b));
            if count < order.len() {
                order.select_nth_unstable_by(count, by_size);
                order[count..].sort_unstable();
            }
            order[..count].sort_unstable_by(by_size);
            names.extend(order[..count].iter().map(|at| self.features[*at].as_str()));
            values.extend(order[..count].iter().map(|at| row[*at]));
            rests.push(order[count..].iter().fold(0.0, |sum, at| sum + row[*at]));
        }
        let entries: Vec<ArrayRef> = vec![Arc::new(StringArray::from(names)), Arc::new(Float64Array::from(values))];
        let entries: ArrayRef = Arc::new(StructArray::try_new(contribution_fields(), entries, None).map_err(arrow_error)?);
        Ok(vec![equal_length_lists(contribution_list_item(), rows, entries)?, Arc::new(Float64Array::from(rests)), base])
    }

    /// Returns the predictions after every `step` boosting rounds and after the last round.
    fn staged_predictions(
        &self,
        trees: &TreeModel,
        schema: &EncodedSchema,
        shard: &EncodedShard,
        step: usize,
    ) -> Result<Vec<ArrayRef>, FitError> {
        let outputs = self.outputs.len();
        let rounds = trees.trees.len() / outputs;
        let reported_rounds: Vec<usize> = (1..=rounds).filter(|round| round % step == 0 || *round == rounds).collect();
        let scores = trees.staged_scores(schema, shard, 0..shard.rows);
        let mut picked = Vec::with_capacity(shard.rows * reported_rounds.len() * outputs);
        for row in scores.chunks_exact((rounds + 1) * outputs) {
            picked.extend(reported_rounds.iter().flat_map(|round| &row[round * outputs..(round + 1) * outputs]));
        }
        trees.link.predict(&mut picked, outputs);
        if let Some(transform) = self.transform {
            picked.iter_mut().for_each(|prediction| *prediction = transform.invert(*prediction));
        }
        let list = |output: usize| {
            let values = Float64Array::from_iter_values(picked.iter().skip(output).step_by(outputs).copied());
            equal_length_lists(list_item(DataType::Float64), shard.rows, Arc::new(values))
        };
        (0..outputs).map(list).collect()
    }
}

/// The feature contributions to one model output.
struct OutputContributions<'a> {
    all: &'a [f64],
    features: usize,
    outputs: usize,
    output: usize,
}

impl<'a> OutputContributions<'a> {
    /// Returns each row's feature contributions, followed by its base value.
    fn rows(&self) -> impl ExactSizeIterator<Item = &'a [f64]> + use<'a> {
        let width = self.features + 1;
        let from = self.output * width;
        self.all.chunks_exact(self.outputs * width).map(move |row| &row[from..from + width])
    }
}

/// Splits `values` into `rows` lists of equal length.
fn equal_length_lists(field: FieldRef, rows: usize, values: ArrayRef) -> Result<ArrayRef, FitError> {
    let length = values.len().checked_div(rows).unwrap_or(0);
    let offsets = OffsetBuffer::from_lengths(std::iter::repeat_n(length, rows));
    Ok(Arc::new(ListArray::try_new(field, offsets, values, None).map_err(arrow_error)?))
}

fn list_item(kind: DataType) -> FieldRef {
    Arc::new(Field::new_list_field(kind, false))
}

fn contribution_list_item() -> FieldRef {
    list_item(DataType::Struct(contribution_fields()))
}

fn contribution_fields() -> Fields {
    vec![Field::new("feature", DataType::Utf8, false), Field::new("contribution", DataType::Float64, false)].into()
}

fn arrow_error(source: arrow::error::ArrowError) -> FitError {
    FitError::Arrow { what: "write prediction details".into(), source }
}
