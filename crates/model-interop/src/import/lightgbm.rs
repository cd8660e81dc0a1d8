//! Imports LightGBM models in the text format of `save_model`: `key=value` lines, with one block per tree.
//!
//! All numbers are f64. Each numeric split has a missing type: none (NaN is treated as 0), zero (0 and NaN are
//! missing), or NaN. In a categorical split, the categories in the set go left, and other or missing categories go
//! right.

mod pandas;

use std::collections::{BTreeMap, BTreeSet};

use sheaf_learn::model::Model;
use sheaf_learn_trees::loss::objective::LinkFunction;
use sheaf_learn_trees::model::TreeModel;
use sheaf_learn_trees::model::tree::DecisionTree;
use sheaf_model_spec::task::PredictionTask;
use sheaf_table_spec::feature_type::FeatureType;

use self::pandas::ColumnStatistics;
use super::categories::{CategoryList, MAX_DENSE_CODES};
use super::features::{ImportedFeature, PreprocessingStep};
use super::tree_builder::{self, ImportedNode, ImportedSplit, ImportedSplitRule};
use super::validation::{check_feature_count, check_output_count};
use super::{ImportError, ImportOptions, ModelFormat, ParsedModel};

/// LightGBM's text format, whose first line is `tree`.
pub const TEXT: ModelFormat =
    ModelFormat { name: "LightGBM `.txt`", detect: |bytes| bytes.trim_ascii_start().starts_with(b"tree"), read };

/// Flags in the low bits of `decision_type`.
const CATEGORICAL: u8 = 1;
const DEFAULT_LEFT: u8 = 2;
/// Values of the missing type, which occupies the next two bits of `decision_type`.
const MISSING_ZERO: u8 = 1;
const MISSING_NAN: u8 = 2;
/// The number of 32-bit words that hold a bit for every possible category code.
const MAX_BITSET_WORDS: usize = 1 << 26;

/// The `key=value` lines of one block.
#[derive(Default)]
struct KeyValues<'a>(BTreeMap<&'a str, &'a str>);

impl<'a> KeyValues<'a> {
    /// Returns the value of a required key.
    fn text(&self, key: &str) -> Result<&'a str, ImportError> {
        self.0.get(key).copied().ok_or_else(|| ImportError::corrupt(format!("missing key `{key}`")))
    }

    /// Parses a space-separated list. Returns an empty list if the key is missing.
    fn parse_list<T: std::str::FromStr>(&self, key: &str) -> Result<Vec<T>, ImportError> {
        let read = |text: &str| text.parse().map_err(|_| ImportError::corrupt(format!("invalid number `{text}` in `{key}`")));
        self.0.get(key).copied().unwrap_or_default().split_whitespace().map(read).collect()
    }

    /// Parses the value of a required key as a number.
    fn number<T: std::str::FromStr + Copy>(&self, key: &str) -> Result<T, ImportError> {
        self.parse_list(key)?.first().copied().ok_or_else(|| ImportError::corrupt(format!("missing key `{key}`")))
    }
}

/// The arrays that describe one tree.
struct TreeBlock {
    feature: Vec<u32>,
    threshold: Vec<f64>,
    /// The `decision_type` of each split: its flags and missing type.
    decision_type: Vec<u8>,
    left: Vec<i64>,
    right: Vec<i64>,
    gain: Vec<f64>,
    /// The number of training rows that reached each split.
    split_rows: Vec<u64>,
    leaf_value: Vec<f64>,
    leaf_rows: Vec<u64>,
    /// The offset of each category set in `bitset_words`.
    set_offsets: Vec<usize>,
    /// The category sets as bitsets, with 32 codes per word.
    bitset_words: Vec<u32>,
}

impl TreeBlock {
    /// Parses and validates the block of one tree.
    fn read(lines: &KeyValues<'_>) -> Result<Self, ImportError> {
        if lines.0.get("is_linear").is_some_and(|flag| *flag != "0") {
            let hint = "retrain without `linear_tree`, or score the model with LightGBM";
            return Err(ImportError::new("trees with linear models in their leaves are not supported", hint));
        }
        let block = Self {
            feature: lines.parse_list("split_feature")?,
            threshold: lines.parse_list("threshold")?,
            decision_type: lines.parse_list("decision_type")?,
            left: lines.parse_list("left_child")?,
            right: lines.parse_list("right_child")?,
            gain: lines.parse_list("split_gain")?,
            split_rows: lines.parse_list("internal_count")?,
            leaf_value: lines.parse_list("leaf_value")?,
            leaf_rows: lines.parse_list("leaf_count")?,
            set_offsets: lines.parse_list("cat_boundaries")?,
            bitset_words: lines.parse_list("cat_threshold")?,
        };
        let splits = block.feature.len();
        // A tree has one more leaf than it has splits.
        let lengths = [
            block.threshold.len(),
            block.decision_type.len(),
            block.left.len(),
            block.right.len(),
            block.leaf_value.len().wrapping_sub(1),
        ];
        if lengths.iter().any(|length| *length != splits) {
            return Err(ImportError::corrupt("the arrays of a tree have different lengths"));
        }
        // Each categorical split has its own set, so the sets cannot be larger than the file allows.
        let mut used_sets = BTreeSet::new();
        let has_own_set = |split: usize| {
            // The threshold of a categorical split is the index of its category set.
            let set_index = block.threshold[split];
            set_index >= 0.0 && set_index + 1.0 < block.set_offsets.len() as f64 && used_sets.insert(set_index as usize)
        };
        let are_bounds_valid =
            block.set_offsets.is_sorted() && block.set_offsets.last().is_none_or(|end| *end <= block.bitset_words.len());
        if !are_bounds_valid
            || block.bitset_words.len() > MAX_BITSET_WORDS
            || !(0..splits).filter(|i| block.is_categorical_split(*i)).all(has_own_set)
        {
            return Err(ImportError::corrupt("the category sets of a tree are invalid"));
        }
        Ok(block)
    }

    /// Returns the category codes in the set of a categorical split.
    fn category_codes(&self, split: usize) -> Vec<u32> {
        let set_index = self.threshold[split] as usize;
        let words = self
            .set_offsets
            .get(set_index)
            .zip(self.set_offsets.get(set_index + 1))
            .and_then(|(start, end)| self.bitset_words.get(*start..*end));
        // Bit `b` of word `w` stands for the code `32 * w + b`.
        let bits = |(word_index, bits): (usize, &u32)| {
            let bits = *bits;
            (0..32).filter(move |bit| bits >> bit & 1 == 1).map(move |bit| word_index as u32 * 32 + bit)
        };
        words.unwrap_or_default().iter().enumerate().flat_map(bits).collect()
    }

    fn is_categorical_split(&self, split: usize) -> bool {
        self.decision_type[split] & CATEGORICAL != 0
    }

    /// Returns the missing type of a numeric split.
    fn missing_type(&self, split: usize) -> u8 {
        // The missing type is in bits 2 and 3.
        self.decision_type[split] >> 2 & 3
    }

    /// Builds the tree, with its leaf values multiplied by `factor`.
    fn build_tree(&self, factor: f64, categories: &[Option<CategoryList>]) -> Result<DecisionTree, ImportError> {
        let splits = self.feature.len();
        // Number the splits first and then the leaves. A negative child refers to the leaf `!child`.
        let node_index = |child: i64| if child < 0 { splits + !child as usize } else { child as usize };
        let mut is_visited = vec![false; splits];
        tree_builder::build_tree(0, 2 * splits + 1, |id| {
            if let Some(leaf) = id.checked_sub(splits) {
                let value =
                    self.leaf_value.get(leaf).ok_or_else(|| ImportError::corrupt(format!("a tree has no leaf {leaf}")))?;
                let rows = self.leaf_rows.get(leaf).copied().unwrap_or(0);
                return Ok(ImportedNode::Leaf { value: value * factor, cover: rows as f64, rows });
            }
            if std::mem::replace(&mut is_visited[id], true) {
                return Err(ImportError::corrupt(format!("node {id} of a tree has two parents")));
            }
            // Convert the split, and determine whether missing values go left.
            let (rule, missing_left) = match (self.is_categorical_split(id), self.missing_type(id)) {
                (true, _) => {
                    let list = categories.get(self.feature[id] as usize).and_then(Option::as_ref);
                    (
                        ImportedSplitRule::InCategories(
                            self.category_codes(id).into_iter().filter_map(|code| list?.category_index(code)).collect(),
                        ),
                        false,
                    )
                }
                (false, MISSING_ZERO | MISSING_NAN) => {
                    (ImportedSplitRule::AtMost(self.threshold[id]), self.decision_type[id] & DEFAULT_LEFT != 0)
                }
                // Without a missing type, LightGBM treats NaN as 0, so missing values go where 0 goes.
                (false, _) => (ImportedSplitRule::AtMost(self.threshold[id]), 0.0 <= self.threshold[id]),
            };
            let gain = self.gain.get(id).copied().unwrap_or(0.0);
            let cover = self.split_rows.get(id).copied().unwrap_or(0) as f64;
            let (left, right) = (node_index(self.left[id]), node_index(self.right[id]));
            Ok(ImportedNode::Split(ImportedSplit { feature: self.feature[id], rule, missing_left, left, right, gain, cover }))
        })
    }
}

/// Parses an objective, such as `binary sigmoid:1`, into its task, link function and sigmoid coefficient.
fn parse_objective(text: &str) -> Option<(PredictionTask, LinkFunction, f64)> {
    let mut tokens = text.split_whitespace();
    let name = tokens.next()?;
    let arguments: Vec<&str> = tokens.collect();
    let sigmoid = arguments.iter().find_map(|word| word.strip_prefix("sigmoid:")?.parse().ok()).unwrap_or(1.0);
    Some(match name {
        "regression" | "regression_l1" | "huber" | "fair" | "quantile" | "mape" => (
            PredictionTask::Regression,
            if arguments.contains(&"sqrt") { LinkFunction::Square } else { LinkFunction::Identity },
            1.0,
        ),
        "poisson" | "gamma" | "tweedie" => (PredictionTask::Regression, LinkFunction::Log, 1.0),
        "cross_entropy" => (PredictionTask::Regression, LinkFunction::Logistic, 1.0),
        "cross_entropy_lambda" => (PredictionTask::Regression, LinkFunction::LogOnePlus, 1.0),
        "binary" => (PredictionTask::Binary, LinkFunction::Logistic, sigmoid),
        "multiclass" => (PredictionTask::Multiclass, LinkFunction::Softmax, 1.0),
        "multiclassova" => (PredictionTask::Multiclass, LinkFunction::Logistic, sigmoid),
        "lambdarank" | "rank_xendcg" => (PredictionTask::Ranking, LinkFunction::Identity, 1.0),
        _ => return None,
    })
}

/// Parses a LightGBM text model.
fn read(bytes: &[u8], options: &ImportOptions) -> Result<ParsedModel, ImportError> {
    let text = std::str::from_utf8(bytes).map_err(|_| ImportError::corrupt("invalid UTF-8"))?;
    let (mut header, mut blocks, mut parameters) = (KeyValues::default(), Vec::new(), KeyValues::default());
    let mut is_average = false;
    let (body, trailer) =
        text.split_once("end of trees").ok_or_else(|| ImportError::corrupt("the `end of trees` marker is missing"))?;
    // Split the body into the header and one block per tree.
    for line in body.lines().map(str::trim) {
        match line.split_once('=') {
            Some(("Tree", _)) => blocks.push(KeyValues::default()),
            Some((key, value)) => drop(blocks.last_mut().unwrap_or(&mut header).0.insert(key, value)),
            None => is_average |= line == "average_output",
        }
    }
    for line in trailer.lines() {
        // The trailer has parameters in the form `[key: value]`, and one `pandas_categorical` line.
        let setting =
            line.trim().strip_prefix('[').and_then(|line| line.strip_suffix(']')).and_then(|line| line.split_once(": "));
        parameters.0.extend(setting.or_else(|| line.split_once(':').filter(|(key, _)| *key == "pandas_categorical")));
    }
    let objective_text = header.0.get("objective").copied().unwrap_or("custom");
    let Some((task, link, sigmoid_coefficient)) = parse_objective(objective_text) else {
        let hint = "only LightGBM's built-in objectives can be imported, because the file does not contain the link function of \
             a custom one";
        return Err(ImportError::new(format!("unsupported objective `{objective_text}`"), hint));
    };
    let outputs = check_output_count(header.number("num_tree_per_iteration")?)?;
    let names: Vec<String> = header.text("feature_names")?.split(' ').map(str::to_owned).collect();
    if check_feature_count(names.len())? - 1 != header.number::<usize>("max_feature_idx")? {
        return Err(ImportError::corrupt("the number of feature names does not match `max_feature_idx`"));
    }
    let inputs = options.feature_names(names)?;
    let listed_trees = header.parse_list::<usize>("tree_sizes")?.len();
    if !blocks.len().is_multiple_of(outputs) || (listed_trees != 0 && listed_trees != blocks.len()) {
        return Err(ImportError::corrupt(format!("the model has {} trees, which does not match its header", blocks.len())));
    }
    let blocks = blocks.iter().map(TreeBlock::read).collect::<Result<Vec<_>, _>>()?;
    let usage = collect_usage(&inputs, &blocks)?;
    let (mut pandas_lists, warnings) = read_pandas_lists(&inputs, &usage, &header, &parameters, options)?;
    let (mut columns, mut categories, mut dense_code_budget) = (Vec::new(), Vec::new(), MAX_DENSE_CODES);
    // Take each column's categories from the user, else from the pandas lists, else from the codes in its splits.
    for (column_index, (name, usage)) in inputs.iter().cloned().zip(&usage).enumerate() {
        let pandas_list = pandas_lists.remove(&column_index);
        let is_pandas_category = pandas_list.is_some();
        let list = match (options.category_list(&name), pandas_list) {
            // Prefer the stored list, because it has the data type of the categories and the command line does not.
            (Some(user_list), Some(pandas_list)) if user_list.names == pandas_list.names => Some(pandas_list),
            (user_list, pandas_list) => user_list.or(pandas_list),
        };
        let list = list.or_else(|| usage.codes.as_ref().map(|codes| CategoryList::from_codes(codes, &mut dense_code_budget)));
        let mut column = match &list {
            Some(list) if usage.has_numeric_split => list.code_feature(name),
            Some(list) => list.categorical_feature(name),
            None => ImportedFeature::from_column(name, FeatureType::Float64),
        };
        if usage.zero_is_missing {
            column = column.with_step(PreprocessingStep::ZeroIsMissing);
        }
        columns.push(ImportedFeature { is_pandas_category, ..column });
        categories.push(list);
    }
    let rounds = (blocks.len() / outputs).max(1);
    // Fold the sigmoid coefficient and the averaging of a random forest into the leaf values.
    let factor = if is_average { sigmoid_coefficient / rounds as f64 } else { sigmoid_coefficient };
    let trees = blocks.iter().map(|block| block.build_tree(factor, &categories)).collect::<Result<Vec<_>, _>>()?;
    let model = TreeModel {
        task,
        link,
        base: vec![0.0; outputs],
        trees,
        single_precision: false,
        encodings: Vec::new(),
        is_packed: false,
    };
    let library = match header.0.get("version") {
        Some(version) => format!("LightGBM (format {version})"),
        None => "LightGBM".to_owned(),
    };
    Ok(ParsedModel { library, inputs, features: columns, model: Model::Trees(model), classes: Vec::new(), warnings })
}

/// The ways in which the trees split one column.
#[derive(Clone, Default)]
struct ColumnUsage {
    /// The codes in its categorical splits, if it has any such split.
    codes: Option<BTreeSet<u32>>,
    /// Whether it has a numeric split.
    has_numeric_split: bool,
    /// Whether any of its numeric splits treats 0 as missing.
    zero_is_missing: bool,
    /// Whether a threshold is not the midpoint of two integers.
    has_fractions: bool,
}

/// Returns how the trees split each column. Fails if a column has both categorical and numeric splits.
fn collect_usage(names: &[String], blocks: &[TreeBlock]) -> Result<Vec<ColumnUsage>, ImportError> {
    let mut usages = vec![ColumnUsage::default(); names.len()];
    for (block, split) in blocks.iter().flat_map(|block| (0..block.feature.len()).map(move |split| (block, split))) {
        let column_index = block.feature[split] as usize;
        let Some(usage) = usages.get_mut(column_index) else {
            return Err(ImportError::corrupt(format!(
                "a tree splits on feature {column_index}, but the model has {} features",
                names.len()
            )));
        };
        if block.is_categorical_split(split) {
            usage.codes.get_or_insert_default().extend(block.category_codes(split));
        } else {
            // A split between two integer codes has a threshold that is a multiple of 0.5.
            let doubled = 2.0 * block.threshold[split];
            usage.has_numeric_split = true;
            usage.zero_is_missing |= block.missing_type(split) == MISSING_ZERO;
            usage.has_fractions |= (doubled - doubled.round()).abs() > 1e-6;
        }
        if usage.has_numeric_split && usage.codes.is_some() {
            return Err(ImportError::corrupt(format!(
                "column `{}` has both categorical and numeric splits",
                names[column_index]
            )));
        }
    }
    Ok(usages)
}

/// Returns the pandas categories by column index, and a warning for each uncertain assignment.
fn read_pandas_lists(
    names: &[String],
    usage: &[ColumnUsage],
    header: &KeyValues<'_>,
    parameters: &KeyValues<'_>,
    options: &ImportOptions,
) -> Result<(BTreeMap<usize, CategoryList>, Vec<String>), ImportError> {
    let text = parameters.0.get("pandas_categorical").map_or("null", |text| text.trim());
    let lists: Option<Vec<Vec<serde_json::Value>>> =
        serde_json::from_str(text).map_err(|e| ImportError::corrupt(format!("invalid `pandas_categorical`: {e}")))?;
    let lists: Vec<CategoryList> = lists.iter().flatten().map(|values| CategoryList::from_json(values)).collect();
    let declared_categorical = parameters.0.get("categorical_feature").copied().unwrap_or_default().split(',');
    let declared_categorical: BTreeSet<usize> = declared_categorical.filter_map(|number| number.trim().parse().ok()).collect();
    let mut infos = header.0.get("feature_infos").copied().unwrap_or_default().split(' ');
    let column_statistics = usage
        .iter()
        .enumerate()
        .map(|(j, usage)| parse_feature_info(infos.next().unwrap_or("none"), declared_categorical.contains(&j), usage));
    let user_lists: Vec<Option<CategoryList>> = names.iter().map(|name| options.category_list(name)).collect();
    let assignment = pandas::assign_lists(&lists, &column_statistics.collect::<Vec<_>>(), &user_lists)?;
    let format_warning = |list: &usize| {
        let (column, first_category) = (&names[assignment.columns[*list]], lists[*list].names.first().map_or("", String::as_str));
        format!(
            "the file does not name the column whose pandas categories begin with `{first_category}`; its values best fit `{column}`. If \
             that is wrong, import the model again with `--categories`"
        )
    };
    let warnings = assignment.uncertain_lists.iter().map(format_warning).collect();
    Ok((assignment.columns.into_iter().zip(lists).collect(), warnings))
}

/// Parses an entry of `feature_infos`: `[min:max]` for numbers, `-1:0:1` for categories, or `none` for a constant column.
fn parse_feature_info(info: &str, is_declared: bool, usage: &ColumnUsage) -> ColumnStatistics {
    let is_range = info.starts_with('[');
    let values: Vec<f64> = info.trim_matches(['[', ']']).split(':').filter_map(|value| value.parse().ok()).collect();
    let split_codes = usage.codes.iter().filter_map(BTreeSet::last).map(|code| f64::from(*code));
    ColumnStatistics {
        is_categorical: !is_range && (is_declared || !values.is_empty() || usage.codes.is_some()),
        max_value: values.iter().copied().chain(split_codes).reduce(f64::max),
        has_non_code_values: usage.has_fractions || (is_range && values.iter().any(|value| *value < 0.0 || value.fract() != 0.0)),
    }
}
