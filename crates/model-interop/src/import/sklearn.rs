//! Imports scikit-learn models from the JSON format that `sheaf.import_model` writes
//! (`python/sheaf/_sklearn_export.py`).
//!
//! scikit-learn has no file format of its own, and ONNX loses f64 precision, some link functions, categorical splits
//! and the direction of missing values. This format preserves them. It is only passed from the Python package to the
//! `sheaf` binary, and is never stored. The last step of a pipeline may be an XGBoost or LightGBM model, which is
//! embedded as a string.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;
use sheaf_learn::model::{LinearModel, Model, SoftmaxModel};
use sheaf_learn_trees::loss::objective::LinkFunction;
use sheaf_learn_trees::model::TreeModel;
use sheaf_learn_trees::model::tree::DecisionTree;
use sheaf_model_spec::task::PredictionTask;
use sheaf_table_spec::feature_type::FeatureType;

use super::categories::canonical_text;
use super::features::{ImportedFeature, PreprocessingStep};
use super::memory_budget::MemoryBudget;
use super::tree_builder::{self, ImportedNode, ImportedSplit, ImportedSplitRule};
use super::validation::{check_feature_count, check_output_count};
use super::{ImportError, ImportOptions, ModelFormat, ParsedModel, lightgbm, xgboost};
use crate::import::features::AffineScaling;

pub const JSON: ModelFormat = ModelFormat {
    name: "scikit-learn objects through `sheaf.import_model`",
    detect: |bytes| bytes.starts_with(b"{\"sheaf_sklearn\""),
    read,
};

/// The version of the format that this release reads.
const VERSION: u32 = 1;

/// The part of the file that is read first, to check the version.
#[derive(Deserialize)]
struct FileHeader {
    /// The format version.
    sheaf_sklearn: u32,
}

/// A fitted scikit-learn pipeline: its input columns, the features derived from them, and the final estimator.
#[derive(Deserialize)]
struct PipelineFile {
    library: String,
    /// The input columns. Those without a type are numbers, unless an embedded model names their categories.
    inputs: Vec<(String, Option<FeatureType>)>,
    features: Vec<FeatureSpec>,
    model: ModelSpec,
}

/// One feature of the model, which is computed from one input column.
#[derive(Deserialize)]
struct FeatureSpec {
    /// The index of the input column.
    input: usize,
    suffix: Option<String>,
    steps: Vec<StepSpec>,
}

/// A preprocessing step as the Python package writes it. [`StepSpec::into_step`] converts it to a
/// [`PreprocessingStep`].
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum StepSpec {
    Fill(Value),
    MissingValue(f64),
    MissingIndicator,
    Scale {
        shift: f64,
        factor: f64,
        divides: bool,
    },
    Table {
        numbers: Vec<(Value, f64)>,
        unseen: Option<f64>,
        missing: Option<f64>,
        strict: bool,
    },
    /// Maps each category to its index in this list.
    Slots(Vec<Value>),
}

/// The final estimator of the pipeline.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum ModelSpec {
    Linear { task: PredictionTask, intercepts: Vec<f64>, coefficients: Vec<Vec<f64>> },
    Trees { task: PredictionTask, link: LinkFunction, base: Vec<f64>, float32_inputs: bool, trees: Vec<TreeSpec> },
    Xgboost { text: String, missing: Option<String> },
    Lightgbm { text: String },
}

/// A tree with one entry for each node in each list. Node 0 is the root, and a leaf has no left child.
#[derive(Deserialize)]
struct TreeSpec {
    left: Vec<i64>,
    right: Vec<i64>,
    feature: Vec<u32>,
    threshold: Vec<f64>,
    missing_left: Vec<bool>,
    gain: Vec<f64>,
    cover: Vec<f64>,
    rows: Vec<u64>,
    /// The category indices that go left, for each node with a categorical split.
    categories: BTreeMap<usize, Vec<u32>>,
    /// The values of the nodes for each output that the tree adds to.
    values: BTreeMap<usize, Vec<f64>>,
}

fn read(bytes: &[u8], options: &ImportOptions) -> Result<ParsedModel, ImportError> {
    let FileHeader { sheaf_sklearn: version } = serde_json::from_slice(bytes).map_err(ImportError::corrupt)?;
    if version != VERSION {
        let message = format!(
            "the Python package wrote version {version} of the scikit-learn format, but this `sheaf` binary reads \
                 version {VERSION}"
        );
        return Err(ImportError::new(message, "use the same release of the Python package and the `sheaf` binary"));
    }
    let file: PipelineFile = serde_json::from_slice(bytes).map_err(ImportError::corrupt)?;
    check_feature_count(file.inputs.len())?;
    check_feature_count(file.features.len())?;
    let mut budget = MemoryBudget::for_file(bytes);
    let inputs = options.feature_names(file.inputs.iter().map(|(name, _)| name.clone()).collect())?;
    let mut columns = Vec::with_capacity(file.features.len());
    for FeatureSpec { input, suffix, steps } in file.features {
        let name = inputs.get(input).ok_or_else(|| ImportError::corrupt(format!("input index {input} is out of range")))?;
        let base_feature = options.input_column(name.clone(), file.inputs[input].1.unwrap_or(FeatureType::Float64));
        budget.reserve(1, base_feature.estimate_bytes())?;
        columns.push(ImportedFeature {
            suffix,
            ..steps.into_iter().map(StepSpec::into_step).fold(base_feature, ImportedFeature::with_step)
        });
    }
    let (model, warnings) = match file.model {
        ModelSpec::Linear { task, intercepts, coefficients } => (build_linear(task, intercepts, coefficients)?, Vec::new()),
        ModelSpec::Trees { task, link, base, float32_inputs, trees } => {
            if !matches!(task, PredictionTask::Regression | PredictionTask::Binary | PredictionTask::Multiclass) {
                return Err(ImportError::corrupt(format!("trees cannot have the task {}", task.name())));
            }
            // scikit-learn casts the inputs of such trees to f32. The cast is folded into the thresholds later.
            for column in columns.iter_mut().filter(|column| float32_inputs && !column.is_categorical()) {
                column.steps.push(PreprocessingStep::Scale(AffineScaling::CAST_TO_F32));
            }
            let trees = build_trees(&trees, check_output_count(base.len())?, &mut budget)?;
            (
                Model::Trees(TreeModel {
                    task,
                    link,
                    base,
                    trees,
                    single_precision: false,
                    encodings: Vec::new(),
                    is_packed: false,
                }),
                Vec::new(),
            )
        }
        ModelSpec::Xgboost { text, missing } => {
            // JSON has no infinity, which XGBoost allows as `missing`.
            let missing = missing.map(|text| text.parse()).transpose().map_err(ImportError::corrupt)?;
            let embedded = (xgboost::JSON.read)(text.as_bytes(), &ImportOptions { missing, ..ImportOptions::default() })?;
            append_preprocessing(&mut columns, embedded.features)?;
            (embedded.model, embedded.warnings)
        }
        ModelSpec::Lightgbm { text } => {
            let embedded = (lightgbm::TEXT.read)(text.as_bytes(), &ImportOptions::default())?;
            append_preprocessing(&mut columns, embedded.features)?;
            (embedded.model, embedded.warnings)
        }
    };
    Ok(ParsedModel { library: file.library, inputs, features: columns, model, classes: Vec::new(), warnings })
}

impl StepSpec {
    fn into_step(self) -> PreprocessingStep {
        match self {
            Self::Fill(value) => PreprocessingStep::Fill(canonical_text(&value)),
            // Both signed zeros compare equal to 0, so both count as missing.
            Self::MissingValue(0.0) => PreprocessingStep::MissingBetween(-0.0, 0.0),
            Self::MissingValue(value) => PreprocessingStep::MissingBetween(value, value),
            Self::MissingIndicator => PreprocessingStep::MissingIndicator,
            Self::Scale { shift, factor, divides } => {
                PreprocessingStep::Scale(AffineScaling { shift, factor, divides, rounds_to_f32: false })
            }
            Self::Table { numbers, unseen, missing, strict } => {
                let numbers = numbers.iter().map(|(category, number)| (canonical_text(category), *number)).collect();
                PreprocessingStep::Lookup { numbers, unseen, missing, strict }
            }
            Self::Slots(categories) => PreprocessingStep::CategoryIndex(categories.iter().map(canonical_text).collect()),
        }
    }
}

/// Appends the preprocessing of an embedded model to the features of the pipeline that precedes it.
fn append_preprocessing(columns: &mut [ImportedFeature], embedded: Vec<ImportedFeature>) -> Result<(), ImportError> {
    if columns.len() != embedded.len() {
        return Err(ImportError::corrupt(format!(
            "the pipeline produces {} features, but the model expects {}",
            columns.len(),
            embedded.len()
        )));
    }
    for (column, embedded) in columns.iter_mut().zip(embedded) {
        if column.steps.is_empty() {
            (column.data_type, column.is_pandas_category) = (embedded.data_type, embedded.is_pandas_category);
        }
        column.steps.extend(embedded.steps);
    }
    Ok(())
}

fn build_linear(task: PredictionTask, intercepts: Vec<f64>, mut coefficients: Vec<Vec<f64>>) -> Result<Model, ImportError> {
    check_output_count(intercepts.len())?;
    match (task, intercepts.len(), coefficients.len()) {
        (PredictionTask::Regression | PredictionTask::Binary, 1, 1) => {
            Ok(Model::Linear(LinearModel { link: None, task, intercept: intercepts[0], coefficients: coefficients.remove(0) }))
        }
        (PredictionTask::Multiclass, ..) => Ok(Model::Softmax(SoftmaxModel { intercepts, coefficients })),
        _ => Err(ImportError::corrupt(format!("the coefficients do not fit the task {}", task.name()))),
    }
}

/// Builds one tree for each output of each entry of `specs`.
fn build_trees(specs: &[TreeSpec], outputs: usize, budget: &mut MemoryBudget) -> Result<Vec<DecisionTree>, ImportError> {
    let mut trees = Vec::new();
    for spec in specs {
        for (output, values) in &spec.values {
            trees.push((*output, spec.build(values, budget)?));
        }
    }
    tree_builder::interleave_outputs(trees, outputs)
}

impl TreeSpec {
    /// Builds the tree for one output, whose node values are `values`.
    fn build(&self, values: &[f64], budget: &mut MemoryBudget) -> Result<DecisionTree, ImportError> {
        let node_count = values.len();
        let lengths = [self.left.len(), self.right.len(), self.feature.len(), self.threshold.len(), self.missing_left.len()];
        if lengths != [node_count; 5] || [self.gain.len(), self.cover.len(), self.rows.len()] != [node_count; 3] {
            return Err(ImportError::corrupt("the arrays of a tree have different lengths"));
        }
        tree_builder::build_tree(0, node_count, |id| {
            let cover = *self.cover.get(id).ok_or_else(|| ImportError::corrupt(format!("a tree has no node {id}")))?;
            let Ok(left) = usize::try_from(self.left[id]) else {
                return Ok(ImportedNode::Leaf { value: values[id], cover, rows: self.rows[id] });
            };
            let rule = match self.categories.get(&id) {
                Some(category_indices) => {
                    budget.reserve(category_indices.len(), size_of::<u32>())?;
                    ImportedSplitRule::InCategories(category_indices.clone())
                }
                None => ImportedSplitRule::AtMost(self.threshold[id]),
            };
            let (feature, missing_left, gain) = (self.feature[id], self.missing_left[id], self.gain[id]);
            Ok(ImportedNode::Split(ImportedSplit {
                feature,
                rule,
                missing_left,
                left,
                right: self.right[id] as usize,
                gain,
                cover,
            }))
        })
    }
}
