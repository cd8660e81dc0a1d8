//! Imports XGBoost models in the JSON and UBJSON formats of `save_model`.
//!
//! XGBoost compares f32 values (`x < t` goes left) and accumulates f32 leaf values tree by tree. A [`TreeModel`] with
//! `single_precision` set does the same.
//!
//! In a categorical split, the categories in the set go right and all others go left. A missing value follows the
//! split's default direction, so it is encoded as an additional category.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::Value;
use sheaf_learn::model::{LinearModel, Model, SoftmaxModel};
use sheaf_learn_trees::loss::objective::LinkFunction;
use sheaf_learn_trees::model::TreeModel;
use sheaf_learn_trees::model::tree::DecisionTree;
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::math;
use sheaf_table_spec::feature_type::FeatureType;

use super::categories::{CategoryList, MAX_DENSE_CODES};
use super::features::{ImportedFeature, PreprocessingStep};
use super::scaling::rounding_interval;
use super::tree_builder::{self, ImportedNode, ImportedSplit, ImportedSplitRule};
use super::validation::{check_feature_count, check_output_count};
use super::{ImportError, ImportOptions, ModelFormat, ParsedModel, ubjson};
use crate::import::features::round_to_f32;

pub const JSON: ModelFormat = ModelFormat { name: "XGBoost `.json`", detect: is_json, read: read_json };
pub const UBJSON: ModelFormat = ModelFormat {
    name: "XGBoost `.ubj`",
    detect: |bytes| bytes.starts_with(b"{L") || bytes.starts_with(b"{i"),
    read: read_ubjson,
};

fn is_json(bytes: &[u8]) -> bool {
    bytes.trim_ascii_start().starts_with(b"{\"") || bytes.trim_ascii_start().starts_with(b"{\n")
}

fn read_json(bytes: &[u8], options: &ImportOptions) -> Result<ParsedModel, ImportError> {
    let file: XgboostFile = serde_json::from_slice(&replace_non_finite(bytes)).map_err(|e| match e.classify() {
        serde_json::error::Category::Data => ImportError::new(
            format!("the JSON file is not an XGBoost model: {e}"),
            "save the model with `save_model`; the output of `dump_model` lacks data that predictions need",
        ),
        _ => ImportError::corrupt(e),
    })?;
    file.into_parsed_model(options)
}

/// Replaces the `NaN` and `Infinity` that XGBoost and Python write, and that JSON does not allow, by `null` and the largest f32.
fn replace_non_finite(bytes: &[u8]) -> Cow<'_, [u8]> {
    const REPLACEMENTS: [(&[u8], &[u8]); 2] = [(b"NaN", b"null"), (b"Infinity", b"3.4028234e38")];
    let (mut output, mut copied_up_to, mut position, mut in_string) = (Vec::new(), 0, 0, false);
    while let Some(byte) = bytes.get(position) {
        match byte {
            b'"' => in_string = !in_string,
            // Skip the escaped character, which may be a quote.
            b'\\' => position += 1,
            b'N' | b'I' if !in_string => {
                if let Some((literal, replacement)) =
                    REPLACEMENTS.iter().find(|(literal, _)| bytes[position..].starts_with(literal))
                {
                    output.extend_from_slice(&bytes[copied_up_to..position]);
                    output.extend_from_slice(replacement);
                    copied_up_to = position + literal.len();
                    position = copied_up_to - 1;
                }
            }
            _ => {}
        }
        position += 1;
    }
    if copied_up_to == 0 {
        return Cow::Borrowed(bytes);
    }
    output.extend_from_slice(&bytes[copied_up_to..]);
    Cow::Owned(output)
}

fn read_ubjson(bytes: &[u8], options: &ImportOptions) -> Result<ParsedModel, ImportError> {
    let file: XgboostFile = serde_json::from_value(ubjson::read(bytes)?).map_err(ImportError::corrupt)?;
    file.into_parsed_model(options)
}

/// The top level of a model file. The field names of this struct and of those below are XGBoost's JSON keys.
#[derive(Deserialize)]
struct XgboostFile {
    learner: Learner,
    version: Vec<u32>,
}

#[derive(Deserialize)]
struct Learner {
    #[serde(default)]
    attributes: BTreeMap<String, String>,
    #[serde(default)]
    feature_names: Vec<String>,
    #[serde(default)]
    feature_types: Vec<String>,
    gradient_booster: Booster,
    learner_model_param: Params,
    objective: Objective,
}

#[derive(Deserialize)]
struct Objective {
    name: String,
}

#[derive(Deserialize)]
struct Params {
    base_score: String,
    num_class: String,
    num_feature: String,
    #[serde(default)]
    num_target: Option<String>,
}

#[derive(Deserialize)]
struct Booster {
    #[serde(default)]
    model: Option<BoosterModel>,
    /// The `dart` booster nests its trees one level deeper, and has a weight for each in `weight_drop`.
    #[serde(default)]
    gbtree: Option<Box<Booster>>,
    #[serde(default)]
    weight_drop: Option<Vec<f32>>,
}

#[derive(Deserialize)]
struct BoosterModel {
    #[serde(default)]
    gbtree_model_param: BTreeMap<String, Value>,
    #[serde(default)]
    trees: Vec<TreeArrays>,
    /// The output that each tree adds to.
    #[serde(default)]
    tree_info: Vec<usize>,
    /// The index of the first tree of each boosting round.
    #[serde(default)]
    iteration_indptr: Vec<usize>,
    /// The categories of each column, which only newer versions store.
    #[serde(default)]
    cats: Option<Categories>,
    /// The weights of a linear model: one row per feature, followed by the intercepts.
    #[serde(default)]
    weights: Vec<f32>,
}

#[derive(Deserialize)]
struct Categories {
    /// The encoding of each column.
    #[serde(default)]
    enc: Vec<CategoryEncoding>,
}

/// The categories of a column: concatenated strings with their offsets, or integers.
#[derive(Deserialize)]
struct CategoryEncoding {
    #[serde(default)]
    offsets: Option<Vec<usize>>,
    #[serde(default)]
    values: Vec<i64>,
}

/// One tree, stored as parallel arrays with one entry per node. A leaf has a negative left child.
#[derive(Deserialize)]
struct TreeArrays {
    left_children: Vec<i64>,
    right_children: Vec<i64>,
    split_indices: Vec<u32>,
    /// Categorical splits have NaN here in versions 1.6 to 2.0.
    split_conditions: Vec<Option<f32>>,
    default_left: Vec<Flag>,
    #[serde(default)]
    loss_changes: Vec<Option<f64>>,
    #[serde(default)]
    sum_hessian: Vec<f64>,
    #[serde(default)]
    split_type: Vec<u8>,
    /// The concatenated category sets of all categorical splits.
    #[serde(default)]
    categories: Vec<u32>,
    /// The node that each category set belongs to.
    #[serde(default)]
    categories_nodes: Vec<usize>,
    /// The offset of each category set in `categories`.
    #[serde(default)]
    categories_segments: Vec<usize>,
    #[serde(default)]
    categories_sizes: Vec<usize>,
    tree_param: TreeParams,
}

#[derive(Deserialize)]
struct TreeParams {
    #[serde(default)]
    size_leaf_vector: Option<String>,
}

/// A boolean that versions before 1.6 write as `true` or `false`, and later versions as a number.
#[derive(Deserialize, Clone, Copy)]
#[serde(untagged)]
enum Flag {
    Bool(bool),
    Number(u8),
}

impl Flag {
    fn is_set(self) -> bool {
        matches!(self, Flag::Bool(true) | Flag::Number(1..))
    }
}

/// Returns the task and link function of an objective, and whether its base score is stored as a prediction instead of
/// a margin.
fn parse_objective(name: &str, version: &[u32]) -> Option<(PredictionTask, LinkFunction, bool)> {
    Some(match name {
        "binary:logistic" => (PredictionTask::Binary, LinkFunction::Logistic, true),
        "binary:hinge" => (PredictionTask::Binary, LinkFunction::Step, false),
        "reg:logistic" => (PredictionTask::Regression, LinkFunction::Logistic, true),
        // The base score has been a margin since https://github.com/dmlc/xgboost/pull/6517.
        "binary:logitraw" => (PredictionTask::Regression, LinkFunction::Identity, version < [1, 3, 1].as_slice()),
        "multi:softprob" | "multi:softmax" => (PredictionTask::Multiclass, LinkFunction::Softmax, false),
        "count:poisson" | "reg:gamma" | "reg:tweedie" | "survival:cox" | "survival:aft" => {
            (PredictionTask::Regression, LinkFunction::Log, true)
        }
        "rank:ndcg" | "rank:pairwise" | "rank:map" => (PredictionTask::Ranking, LinkFunction::Identity, false),
        "reg:squarederror"
        | "reg:linear"
        | "reg:squaredlogerror"
        | "reg:pseudohubererror"
        | "reg:absoluteerror"
        | "reg:quantileerror"
        | "reg:expectileerror" => (PredictionTask::Regression, LinkFunction::Identity, false),
        _ => return None,
    })
}

/// Converts a base score from a prediction to a margin, rounding to f32 after each step.
fn base_margin(link: LinkFunction, base: f64) -> f64 {
    match link {
        LinkFunction::Log => round_to_f32(math::ln(base)),
        // The logit, which inverts the logistic link.
        _ => -round_to_f32(math::ln(round_to_f32(round_to_f32(1.0 / base) - 1.0))),
    }
}

impl XgboostFile {
    fn into_parsed_model(self, options: &ImportOptions) -> Result<ParsedModel, ImportError> {
        let Learner {
            attributes,
            feature_names,
            feature_types,
            gradient_booster,
            learner_model_param: params,
            objective: objective_spec,
        } = self.learner;
        let Some((task, link, base_is_prediction)) = parse_objective(&objective_spec.name, &self.version) else {
            let hint = "only XGBoost's built-in objectives can be imported, because the file does not contain the link function \
                 of a custom one";
            return Err(ImportError::new(format!("unsupported objective `{}`", objective_spec.name), hint));
        };
        let parse_count =
            |text: &str| text.parse::<usize>().map_err(|_| ImportError::corrupt(format!("invalid number `{text}`")));
        let (feature_count, class_count) =
            (check_feature_count(parse_count(&params.num_feature)?)?, parse_count(&params.num_class)?);
        let outputs = if task == PredictionTask::Multiclass { check_output_count(class_count.max(2))? } else { 1 };
        if params.num_target.as_deref().is_some_and(|targets| targets != "1") {
            return Err(ImportError::new("multi-target models are not supported", "train and import one model for each target"));
        }
        let mut base = base_scores(&params.base_score)?;
        // A single base score applies to every output. XGBoost's default is 0.5.
        if base.len() != outputs {
            base = vec![base.first().copied().unwrap_or(0.5); outputs];
        }
        if base_is_prediction {
            base.iter_mut().for_each(|b| *b = base_margin(link, *b));
        }
        let tree_weights = gradient_booster.weight_drop;
        let booster = gradient_booster.gbtree.and_then(|inner| inner.model).or(gradient_booster.model);
        let Some(mut booster) = booster else { return Err(ImportError::corrupt("the model has no trees and no weights")) };
        let names_from_file = match feature_names.len() == feature_count {
            true => feature_names,
            false => (0..feature_count).map(|i| format!("f{i}")).collect(),
        };
        let inputs = options.feature_names(names_from_file)?;
        let library = library_name(&self.version);
        // The scikit-learn estimators of XGBoost 1.x store their parameters. Later versions store only that they are
        // estimators.
        let estimator = attributes.get("scikit_learn").map(|text| serde_json::from_slice(&replace_non_finite(text.as_bytes())));
        let estimator: Option<Value> = estimator.transpose().map_err(|e| ImportError::corrupt(format!("`scikit_learn`: {e}")))?;
        let missing = options.missing.or_else(|| estimator.as_ref()?["missing"].as_f64()).filter(|missing| !missing.is_nan());
        // XGBoost compares `missing` in f32, so every f64 that rounds to it is a missing value.
        let numeric_column = |name: &String| {
            let column = options.input_column(name.clone(), FeatureType::Float64);
            missing
                .map(rounding_interval)
                .into_iter()
                .fold(column, |column, (low, high)| column.with_step(PreprocessingStep::MissingBetween(low, high)))
        };
        let mut warnings = Vec::new();
        // Only a `gblinear` booster has weights. A missing value contributes nothing to its score.
        if !booster.weights.is_empty() {
            let columns =
                inputs.iter().map(|name| numeric_column(name).with_step(PreprocessingStep::Fill("0".to_owned()))).collect();
            // `gblinear` adds the first class's base score to every class, even if the file has one for each.
            let model = build_linear(task, link, &vec![base[0]; outputs], &booster.weights, feature_count)?;
            return Ok(ParsedModel { library, inputs, features: columns, model, classes: Vec::new(), warnings });
        }
        booster.check_tree_count()?;
        // A scikit-learn estimator predicts with the trees up to its best iteration only.
        if let (Some(estimator), Some(rounds)) = (&estimator, best_rounds(&attributes)) {
            let tree_count = booster.count_trees_in_rounds(rounds, outputs, estimator);
            if tree_count < booster.trees.len() {
                warnings.push(format!(
                    "the best early-stopping result was at {rounds} rounds; later trees are dropped, as in XGBoost's `predict`"
                ));
                booster.trees.truncate(tree_count);
            }
        }
        let category_sets = booster.trees.iter().map(TreeArrays::category_sets).collect::<Result<Vec<_>, _>>()?;
        // XGBoost compares category codes with `missing` too.
        let missing_code = missing.filter(|missing| f64::from(*missing as u32) == *missing).map(|missing| missing as u32);
        // Collect the codes that each feature's splits use, for columns whose categories have no names.
        let mut codes = vec![BTreeSet::new(); feature_count];
        for (tree, category_sets) in booster.trees.iter().zip(&category_sets) {
            for (node, set) in category_sets {
                if let Some(codes) = tree.split_indices.get(*node).and_then(|feature| codes.get_mut(*feature as usize)) {
                    codes.extend(set.iter().copied().chain(missing_code));
                }
            }
        }
        let encodings = booster.cats.as_ref().map_or(&[][..], |cats| cats.enc.as_slice());
        // Describe each input column. `categories[j]` is `None` for a numeric feature.
        let (mut columns, mut categories, mut dense_code_budget) = (Vec::new(), Vec::new(), MAX_DENSE_CODES);
        for (j, name) in inputs.iter().enumerate() {
            // XGBoost marks categorical features with the type `c`.
            if feature_types.get(j).is_none_or(|ty| ty != "c") {
                columns.push(numeric_column(name));
                categories.push(None);
                continue;
            }
            let stored_encoding = encodings.get(j).filter(|encoding| !encoding.values.is_empty());
            let list = match (options.category_list(name), stored_encoding) {
                (Some(user_list), _) => user_list,
                (None, Some(encoding)) => encoding.category_list(name)?,
                (None, None) => CategoryList::from_codes(&codes[j], &mut dense_code_budget),
            };
            columns.push(ImportedFeature { is_pandas_category: stored_encoding.is_some(), ..categorical_column(name, &list) });
            categories.push(Some(list));
        }
        // Convert the trees. The leaf values of a `dart` booster are multiplied by the weight of their tree.
        let trees = booster.trees.iter().zip(&category_sets).enumerate().map(|(i, (nodes, category_sets))| {
            let factor = match &tree_weights {
                Some(tree_weights) => {
                    *tree_weights.get(i).ok_or_else(|| ImportError::corrupt(format!("tree {i} has no weight")))?
                }
                None => 1.0,
            };
            let output = if outputs == 1 { 0 } else { booster.tree_info.get(i).copied().unwrap_or(i % outputs) };
            Ok((output, nodes.build_tree(factor, category_sets, &categories, missing_code)?))
        });
        let trees = tree_builder::interleave_outputs(trees.collect::<Result<_, ImportError>>()?, outputs)?;
        let model =
            Model::Trees(TreeModel { task, link, base, trees, single_precision: true, encodings: Vec::new(), is_packed: false });
        Ok(ParsedModel { library, inputs, features: columns, model, classes: Vec::new(), warnings })
    }
}

impl BoosterModel {
    fn parameter(&self, name: &str) -> Option<usize> {
        self.gbtree_model_param.get(name)?.as_str()?.parse().ok()
    }

    fn check_tree_count(&self) -> Result<(), ImportError> {
        match self.parameter("num_trees").filter(|count| *count != self.trees.len()) {
            Some(count) => Err(ImportError::corrupt(format!(
                "the model contains {} trees, but its header specifies {count}",
                self.trees.len()
            ))),
            None => Ok(()),
        }
    }

    /// Returns the number of trees in the first `rounds` rounds.
    fn count_trees_in_rounds(&self, rounds: usize, outputs: usize, estimator: &Value) -> usize {
        if !self.iteration_indptr.is_empty() {
            return self.iteration_indptr.get(rounds).copied().unwrap_or(self.trees.len());
        }
        // Version 1 does not list where rounds begin, and before 1.6 only the estimator knows the size of a round.
        let from_estimator = || usize::try_from(estimator["num_parallel_tree"].as_u64()?).ok();
        let parallel_trees = self.parameter("num_parallel_tree").or_else(from_estimator).unwrap_or(1).max(1);
        rounds.saturating_mul(outputs).saturating_mul(parallel_trees)
    }
}

fn library_name(version: &[u32]) -> String {
    let numbers: Vec<String> = version.iter().map(u32::to_string).collect();
    format!("XGBoost {}", numbers.join("."))
}

/// Returns the number of rounds up to the best iteration, if training used early stopping.
fn best_rounds(attributes: &BTreeMap<String, String>) -> Option<usize> {
    attributes.get("best_iteration")?.parse::<usize>().ok()?.checked_add(1)
}

/// Parses the base score, which is a single number or, since version 3.1, a list.
fn base_scores(text: &str) -> Result<Vec<f64>, ImportError> {
    let numbers = text.trim_matches(['[', ']']).split(',');
    let parse_number = |number: &str| number.trim().parse::<f32>().map(f64::from);
    numbers.map(parse_number).collect::<Result<_, _>>().map_err(|_| ImportError::corrupt(format!("invalid base score `{text}`")))
}

/// Builds a linear model from the weights of a `gblinear` booster.
fn build_linear(
    task: PredictionTask,
    link: LinkFunction,
    base: &[f64],
    weights: &[f32],
    features: usize,
) -> Result<Model, ImportError> {
    let outputs = base.len();
    if weights.len() != (features + 1) * outputs {
        return Err(ImportError::corrupt(format!(
            "a model with {features} features and {outputs} outputs cannot have {} weights",
            weights.len()
        )));
    }
    let weights_of = |output: usize| weights.iter().skip(output).step_by(outputs).map(|w| f64::from(*w)).collect::<Vec<_>>();
    let linear_functions = (0..outputs).map(|output| {
        let mut row = weights_of(output);
        let intercept = row.pop().unwrap_or_default() + base[output];
        (intercept, row)
    });
    let (intercepts, coefficients): (Vec<f64>, Vec<Vec<f64>>) = linear_functions.unzip();
    match (task, link, coefficients.as_slice()) {
        (PredictionTask::Multiclass, ..) => Ok(Model::Softmax(SoftmaxModel { intercepts, coefficients })),
        (PredictionTask::Binary, LinkFunction::Logistic, [row]) | (PredictionTask::Regression, LinkFunction::Identity, [row]) => {
            Ok(Model::Linear(LinearModel { link: None, task, intercept: intercepts[0], coefficients: row.clone() }))
        }
        _ => Err(ImportError::new(
            "linear models (`gblinear`) with this objective are not supported",
            "`gblinear` can be imported with an identity link, or as a binary or multiclass logistic model",
        )),
    }
}

/// Returns a feature with one index per category, and a last index for missing values.
fn categorical_column(name: &str, list: &CategoryList) -> ImportedFeature {
    let used_names: BTreeSet<&String> = list.names.iter().collect();
    let placeholder = |i: usize| match list.data_type {
        FeatureType::Text => format!("{}missing{}", "(".repeat(i + 1), ")".repeat(i + 1)),
        // These integers have the same canonical text as floats.
        _ => (i as i64 - (1 << 53)).to_string(),
    };
    // There is one more candidate than there are categories, so one of them is unused.
    let missing_placeholder = (0..=used_names.len()).map(placeholder).find(|text| !used_names.contains(text)).unwrap_or_default();
    let (data_type, mut names) = match list.data_type {
        // Booleans have no third value, so they are read as the numbers 0 and 1.
        FeatureType::Bool => (FeatureType::Float64, list.names.iter().map(|name| u8::from(name == "true").to_string()).collect()),
        data_type => (data_type, list.names.clone()),
    };
    names.push(missing_placeholder.clone());
    ImportedFeature::from_column(name, data_type)
        .with_step(PreprocessingStep::Fill(missing_placeholder))
        .with_step(PreprocessingStep::CategoryIndex(names))
}

impl CategoryEncoding {
    /// Returns the categories in the order of their codes.
    fn category_list(&self, column: &str) -> Result<CategoryList, ImportError> {
        let Some(offsets) = &self.offsets else {
            return Ok(CategoryList::new(self.values.iter().map(i64::to_string).collect(), FeatureType::Int(64)));
        };
        let bytes: Vec<u8> = self.values.iter().map(|byte| *byte as u8).collect();
        if !bytes.is_ascii() {
            // Versions 3.1 and 3.2 store offsets in characters instead of bytes, so "São Paulo", "Ube" is written as
            // "São Paul", "oUb".
            return Err(ImportError::new(
                format!("the categories of column `{column}` contain non-ASCII characters, which XGBoost may save incorrectly"),
                format!("list them in the order used for training: `--categories {column}=FIRST,SECOND,...`"),
            ));
        }
        let decode_name = |bounds: &[usize]| {
            let name = bytes.get(bounds[0]..bounds[1]).and_then(|name| String::from_utf8(name.to_vec()).ok());
            name.ok_or_else(|| ImportError::corrupt("the category names are not valid strings"))
        };
        Ok(CategoryList::new(offsets.windows(2).map(decode_name).collect::<Result<_, _>>()?, FeatureType::Text))
    }
}

impl TreeArrays {
    /// Returns the codes that go right, for each node with a categorical split.
    fn category_sets(&self) -> Result<BTreeMap<usize, &[u32]>, ImportError> {
        // Sets do not overlap, so together they cannot be larger than the file.
        let mut remaining_codes = self.categories.len();
        let read_set = |(set_index, node): (usize, &usize)| {
            let (start, size) = (*self.categories_segments.get(set_index)?, *self.categories_sizes.get(set_index)?);
            remaining_codes = remaining_codes.checked_sub(size)?;
            Some((*node, self.categories.get(start..start.checked_add(size)?)?))
        };
        let sets: Option<_> = self.categories_nodes.iter().enumerate().map(read_set).collect();
        sets.ok_or_else(|| ImportError::corrupt("the category sets of a tree are invalid"))
    }

    /// Converts the tree, multiplying its leaf values by `leaf_scale`.
    ///
    /// `category_sets` is the result of [`Self::category_sets`]. `categories` has one entry per feature, which is
    /// `None` for a numeric feature. `missing_code` is the category code, if any, that XGBoost treats as missing.
    fn build_tree(
        &self,
        leaf_scale: f32,
        category_sets: &BTreeMap<usize, &[u32]>,
        categories: &[Option<CategoryList>],
        missing_code: Option<u32>,
    ) -> Result<DecisionTree, ImportError> {
        if self.tree_param.size_leaf_vector.as_deref().is_some_and(|size| !matches!(size, "0" | "1")) {
            return Err(ImportError::new(
                "trees with vector leaves are not supported",
                "train with `multi_strategy=\"one_output_per_tree\"`, which is the default",
            ));
        }
        let node_count = self.left_children.len();
        let lengths = [self.right_children.len(), self.split_indices.len(), self.split_conditions.len(), self.default_left.len()];
        if lengths.iter().any(|length| *length != node_count) {
            return Err(ImportError::corrupt("the arrays of a tree have different lengths"));
        }
        let mut is_visited = vec![false; node_count];
        tree_builder::build_tree(0, node_count, |id| {
            if is_visited.get_mut(id).is_none_or(|is_visited| std::mem::replace(is_visited, true)) {
                return Err(ImportError::corrupt(format!("node {id} of a tree is missing or has two parents")));
            }
            let cover = self.sum_hessian.get(id).copied().unwrap_or(0.0);
            let condition = self.split_conditions[id].unwrap_or(f32::NAN);
            let Ok(left) = usize::try_from(self.left_children[id]) else {
                // In a leaf, the split condition holds the leaf's value.
                return Ok(ImportedNode::Leaf { value: f64::from(condition * leaf_scale), cover, rows: 0 });
            };
            let (feature, right) = (self.split_indices[id], self.right_children[id] as usize);
            let missing_left = self.default_left[id].is_set();
            let gain = self.loss_changes.get(id).copied().flatten().unwrap_or(0.0);
            // Split type 1 is a categorical split.
            let split = match (self.split_type.get(id) == Some(&1), categories.get(feature as usize)) {
                (true, Some(Some(list))) => {
                    let codes =
                        category_sets.get(&id).copied().unwrap_or_default().iter().filter(|code| Some(**code) != missing_code);
                    let mut category_indices: BTreeSet<u32> = codes.filter_map(|code| list.category_index(*code)).collect();
                    // Missing values have the index after the last category. They join the set if they go right.
                    if !missing_left {
                        category_indices.insert(list.names.len() as u32);
                        category_indices.extend(missing_code.and_then(|code| list.category_index(code)));
                    }
                    // XGBoost sends the set right and all other categories left, so swap the children.
                    let rule = ImportedSplitRule::InCategories(category_indices.into_iter().collect());
                    ImportedSplit { feature, rule, missing_left: false, left: right, right: left, gain, cover }
                }
                // XGBoost tests `x < t`, which equals `x <= t.next_down()` for f32 values.
                (false, Some(None)) => ImportedSplit {
                    feature,
                    rule: ImportedSplitRule::AtMost(f64::from(condition.next_down())),
                    missing_left,
                    left,
                    right,
                    gain,
                    cover,
                },
                _ => return Err(ImportError::corrupt(format!("a split on feature {feature} does not match the feature's type"))),
            };
            Ok(ImportedNode::Split(split))
        })
    }
}
