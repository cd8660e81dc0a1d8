//! Optional prediction outputs: margins, feature contributions (SHAP values), leaf indices and staged predictions.
//!
//! The models compute the values. This module arranges them as Arrow columns.

use std::sync::Arc;

use arrow::array::{ArrayRef, Float64Array, Int32Array, ListArray, StringArray, StructArray};
use arrow::buffer::OffsetBuffer;
use arrow::datatypes::{DataType, Field, FieldRef, Fields};
use sheaf_job_spec::{ContributionOutput, PredictionDetailError, PredictionDetails, requires_tree_model};
use sheaf_learn::explain::contributions;
use sheaf_learn::explain::feature_group::FeatureGroup;
use sheaf_learn::model::Model;
use sheaf_learn_core::model_kind::ModelScorer;
use sheaf_learn_core::shard::{EncodedSchema, EncodedShard};
use sheaf_learn_trees::model::TreeModel;
use sheaf_model_spec::task::TaskOption;
use sheaf_numeric::target_transform::TargetTransform;

use super::ScorerSpec;
use crate::features::FitError;

/// Approximate memory budget for the optional outputs of one batch.
const BATCH_BYTES: usize = 32 << 20;
/// Minimum number of rows per batch.
const MIN_BATCH_ROWS: usize = 64;

/// Builds the requested optional output columns.
pub(super) struct DetailColumns {
    details: PredictionDetails,
    /// The mean contribution of each feature, for linear models.
    mean_contributions: Vec<f64>,
    /// The target transform, which is inverted in staged predictions. Contributions stay on the transformed scale,
    /// where they add up.
    transform: Option<TargetTransform>,
    /// The prepared columns of an ensemble, to which the contributions of its members' features are added.
    input_groups: Option<Vec<FeatureGroup>>,
    /// The names of the features, or of the input groups.
    feature_names: Vec<String>,
    /// Column name suffix of each model output: empty for a single output, otherwise `_<class>`.
    output_suffixes: Vec<String>,
    /// Working memory per row, in bytes.
    row_bytes: usize,
    /// The uncalibrated model, if margins are requested.
    margin_scorer: Option<Box<dyn ModelScorer>>,
}

impl DetailColumns {
    /// Validates the requested outputs, or returns `None` if there are none. The model must already be checked against
    /// `schema`.
    pub fn new(
        ScorerSpec { details, pipeline, model, mean_contributions, .. }: &ScorerSpec,
        schema: &EncodedSchema,
    ) -> Result<Option<Self>, FitError> {
        if details.requested_keys().is_empty() && !details.margins {
            return Ok(None);
        }
        if let Some(error) = model.task().find_unsupported(TaskOption::Margins).filter(|_| details.margins) {
            return Err(FitError::Data(format!("{}; {}", error.message, error.hint)));
        }
        let unsupported = |message: String, hint: String| FitError::Data(format!("{message}; {hint}"));
        check_model_kind(details, model, schema).map_err(|rejection| unsupported(rejection.message, rejection.hint))?;
        let tree_count = if let Model::Trees(trees) = model.base_model() { trees.trees.len() } else { 0 };
        let input_groups = matches!(model.base_model(), Model::Ensemble(_)).then(|| pipeline.group_features_by_lineage());
        let feature_names: Vec<String> = match &input_groups {
            Some(groups) => groups.iter().map(|group| group.name.clone()).collect(),
            None => schema.features.iter().map(|feature| feature.name.clone()).collect(),
        };
        let output_count = model.output_count(schema);
        if let Some(error) = details.column_count_error(feature_names.len() * output_count) {
            return Err(unsupported(error.message, error.hint.unwrap_or_default()));
        }
        if let Some((_, rejection)) = details.list_length_error(tree_count, tree_count / output_count) {
            return Err(unsupported(rejection.message, rejection.hint));
        }
        let output_suffixes = match output_count {
            1 => vec![String::new()],
            _ => schema.classes.iter().map(|class| format!("_{class}")).collect(),
        };
        // Estimate the working memory per row from the number of values in each requested output.
        let contribution_count = details.explain.map_or(0, |_| output_suffixes.len() * (schema.features.len() + 1));
        let values_per_tree = usize::from(details.leaves) + 4 * usize::from(details.staged.is_some());
        let row_bytes = 16 * contribution_count
            + 8 * values_per_tree * (tree_count + output_suffixes.len())
            + 16 * usize::from(details.margins) * output_count;
        let margins = details.margins.then(|| model.base_model().create_scorer(schema));
        Ok(Some(Self {
            details: details.clone(),
            mean_contributions: mean_contributions.clone(),
            transform: model.target_transform(),
            input_groups,
            feature_names,
            output_suffixes,
            row_bytes: row_bytes.max(1),
            margin_scorer: margins,
        }))
    }

    /// Returns the number of rows to score per batch.
    pub fn batch_rows(&self) -> usize {
        (BATCH_BYTES / self.row_bytes).max(MIN_BATCH_ROWS)
    }

    /// Returns the working memory for `rows` rows, in bytes.
    pub fn working_bytes(&self, rows: usize) -> usize {
        rows.saturating_mul(self.row_bytes)
    }

    /// Returns the output fields in order.
    pub fn fields(&self) -> Vec<Field> {
        let float_field = |name: String| Field::new(name, DataType::Float64, false);
        let margins = self.output_suffixes.iter().filter(|_| self.margin_scorer.is_some());
        let mut fields: Vec<Field> =
            margins.map(|output| Field::new(format!("margin{output}"), DataType::Float64, true)).collect();
        for output in &self.output_suffixes {
            match self.details.explain {
                Some(ContributionOutput::All) => {
                    // Turn the suffix `_<class>` into the prefix `<class>_`.
                    let class_prefix = if output.is_empty() { String::new() } else { format!("{}_", &output[1..]) };
                    fields.extend(
                        self.feature_names.iter().map(|feature| float_field(format!("contribution_{class_prefix}{feature}"))),
                    );
                }
                Some(ContributionOutput::Largest(_)) => {
                    fields.push(Field::new(format!("contributions{output}"), DataType::List(contribution_list_item()), false));
                    fields.push(float_field(format!("contribution_rest{output}")));
                }
                None => {}
            }
            fields.extend(self.details.explain.map(|_| float_field(format!("base_value{output}"))));
        }
        fields.extend(self.details.leaves.then(|| Field::new("leaf", DataType::List(list_item(DataType::Int32)), false)));
        let staged_outputs = self.output_suffixes.iter().filter(|_| self.details.staged.is_some());
        let list_type = DataType::List(list_item(DataType::Float64));
        fields.extend(staged_outputs.map(|output| Field::new(format!("staged_prediction{output}"), list_type.clone(), false)));
        fields
    }

    /// Computes the optional output columns for all rows of a shard.
    pub fn compute(&self, model: &Model, schema: &EncodedSchema, shard: &EncodedShard) -> Result<Vec<ArrayRef>, FitError> {
        let mut columns: Vec<ArrayRef> = Vec::new();
        if let Some(scorer) = &self.margin_scorer {
            let margins = scorer.try_margins(shard, 0..shard.rows).map_err(FitError::from_model_error)?;
            let outputs = self.output_suffixes.len();
            for output in 0..outputs {
                let output_values =
                    margins.iter().skip(output).step_by(outputs).map(|margin| (!margin.is_nan()).then_some(*margin));
                columns.push(Arc::new(output_values.collect::<Float64Array>()));
            }
        }
        if let Some(explain) = self.details.explain {
            let mut all_contributions = contributions::compute(model, schema, &self.mean_contributions, shard);
            if let Some(groups) = &self.input_groups {
                all_contributions = contributions::sum_by_group(&all_contributions, schema.features.len(), groups);
            }
            for output in 0..self.output_suffixes.len() {
                let output_values = OutputContributions {
                    values: &all_contributions,
                    feature_count: self.feature_names.len(),
                    output_count: self.output_suffixes.len(),
                    output_index: output,
                };
                columns.extend(self.contribution_columns(explain, &output_values)?);
            }
        }
        let Model::Trees(trees) = model else { return Ok(columns) };
        if self.details.leaves {
            let leaves = trees.leaves(schema, shard, 0..shard.rows).into_iter().map(|leaf| leaf as i32);
            let values: ArrayRef = Arc::new(Int32Array::from_iter_values(leaves));
            columns.push(equal_length_lists(list_item(DataType::Int32), shard.rows, values)?);
        }
        if let Some(step) = self.details.staged {
            columns.extend(self.staged_predictions(trees, schema, shard, step.max(1) as usize)?);
        }
        Ok(columns)
    }

    /// Returns the contribution columns of one output: either one per feature, or the largest ones and the sum of the
    /// rest.
    fn contribution_columns(
        &self,
        explain: ContributionOutput,
        contributions: &OutputContributions<'_>,
    ) -> Result<Vec<ArrayRef>, FitError> {
        let column =
            |index: usize| Arc::new(Float64Array::from_iter_values(contributions.rows().map(|row| row[index]))) as ArrayRef;
        let base_values = column(self.feature_names.len());
        let ContributionOutput::Largest(count) = explain else {
            return Ok((0..self.feature_names.len()).map(column).chain([base_values]).collect());
        };
        let count = (count as usize).min(self.feature_names.len());
        let rows = contributions.rows().len();
        let (mut names, mut values) = (Vec::with_capacity(rows * count), Vec::with_capacity(rows * count));
        let mut remainders = Vec::with_capacity(rows);
        let mut feature_indices: Vec<usize> = Vec::new();
        for row in contributions.rows() {
            feature_indices.clear();
            feature_indices.extend(0..self.feature_names.len());
            // Sort by descending magnitude, breaking ties by feature index.
            let by_magnitude = |a: &usize, b: &usize| row[*b].abs().total_cmp(&row[*a].abs()).then(a.cmp(b));
            if count < feature_indices.len() {
                feature_indices.select_nth_unstable_by(count, by_magnitude);
                // Sum the remaining contributions in feature order, so that the sum does not depend on the selection
                // algorithm.
                feature_indices[count..].sort_unstable();
            }
            feature_indices[..count].sort_unstable_by(by_magnitude);
            names.extend(feature_indices[..count].iter().map(|index| self.feature_names[*index].as_str()));
            values.extend(feature_indices[..count].iter().map(|index| row[*index]));
            remainders.push(feature_indices[count..].iter().fold(0.0, |sum, index| sum + row[*index]));
        }
        let entries: Vec<ArrayRef> = vec![Arc::new(StringArray::from(names)), Arc::new(Float64Array::from(values))];
        let entries: ArrayRef = Arc::new(StructArray::try_new(contribution_fields(), entries, None).map_err(arrow_error)?);
        Ok(vec![
            equal_length_lists(contribution_list_item(), rows, entries)?,
            Arc::new(Float64Array::from(remainders)),
            base_values,
        ])
    }

    /// Returns the predictions after every `step` boosting rounds and after the last round.
    fn staged_predictions(
        &self,
        trees: &TreeModel,
        schema: &EncodedSchema,
        shard: &EncodedShard,
        step: usize,
    ) -> Result<Vec<ArrayRef>, FitError> {
        let outputs = self.output_suffixes.len();
        let rounds = trees.trees.len() / outputs;
        let reported_rounds: Vec<usize> = (1..=rounds).filter(|round| round % step == 0 || *round == rounds).collect();
        let scores = trees.staged_scores(schema, shard, 0..shard.rows);
        let mut predictions = Vec::with_capacity(shard.rows * reported_rounds.len() * outputs);
        // Each row holds the scores after 0, 1, ..., `rounds` rounds.
        for row in scores.chunks_exact((rounds + 1) * outputs) {
            predictions.extend(reported_rounds.iter().flat_map(|round| &row[round * outputs..(round + 1) * outputs]));
        }
        trees.link.predict(&mut predictions, outputs);
        if let Some(transform) = self.transform {
            predictions.iter_mut().for_each(|prediction| *prediction = transform.invert(*prediction));
        }
        let list_for_output = |output: usize| {
            let values = Float64Array::from_iter_values(predictions.iter().skip(output).step_by(outputs).copied());
            equal_length_lists(list_item(DataType::Float64), shard.rows, Arc::new(values))
        };
        (0..outputs).map(list_for_output).collect()
    }
}

/// Checks that this kind of model has the requested outputs.
fn check_model_kind(details: &PredictionDetails, model: &Model, schema: &EncodedSchema) -> Result<(), PredictionDetailError> {
    let is_missing = |key: &&str| match *key {
        "explain" => !contributions::is_supported(model, schema),
        _ => !matches!(model.base_model(), Model::Trees(_)),
    };
    let Some(key) = details.requested_keys().into_iter().find(is_missing) else { return Ok(()) };
    let (message, hint) = match model.base_model() {
        Model::Trees(_) => (
            "contributions are not available for trees over sparse features",
            "remove `explain`, and use the model's importances instead",
        ),
        Model::Ensemble(_) if key == "explain" => (
            "a member of this ensemble has no contributions",
            "remove `explain`, or stack only linear models, factorization machines and trees over dense features",
        ),
        _ => return Err(requires_tree_model(key, "another kind")),
    };
    Err(PredictionDetailError { message: message.into(), hint: hint.into() })
}

/// The feature contributions to one model output.
struct OutputContributions<'a> {
    /// The contributions to all outputs, ordered by row, output and feature. A base value follows each output's
    /// features.
    values: &'a [f64],
    feature_count: usize,
    output_count: usize,
    output_index: usize,
}

impl<'a> OutputContributions<'a> {
    /// Returns each row's feature contributions, followed by its base value.
    fn rows(&self) -> impl ExactSizeIterator<Item = &'a [f64]> + use<'a> {
        let width = self.feature_count + 1;
        let start = self.output_index * width;
        self.values.chunks_exact(self.output_count * width).map(move |row| &row[start..start + width])
    }
}

/// Splits `values` into `rows` lists of equal length.
fn equal_length_lists(field: FieldRef, rows: usize, values: ArrayRef) -> Result<ArrayRef, FitError> {
    let length = values.len().checked_div(rows).unwrap_or(0);
    let offsets = OffsetBuffer::from_lengths(std::iter::repeat_n(length, rows));
    Ok(Arc::new(ListArray::try_new(field, offsets, values, None).map_err(arrow_error)?))
}

fn list_item(data_type: DataType) -> FieldRef {
    Arc::new(Field::new_list_field(data_type, false))
}

fn contribution_list_item() -> FieldRef {
    list_item(DataType::Struct(contribution_fields()))
}

fn contribution_fields() -> Fields {
    vec![Field::new("feature", DataType::Utf8, false), Field::new("contribution", DataType::Float64, false)].into()
}

fn arrow_error(source: arrow::error::ArrowError) -> FitError {
    FitError::Arrow { operation: "write prediction details".into(), source }
}
