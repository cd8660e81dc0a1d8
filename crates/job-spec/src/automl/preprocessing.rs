//! The feature steps that AutoML chooses for each family of learners, written as in a job file.

use std::collections::BTreeMap;

use sheaf_learn_statistics::profile::ColumnProfile;
use sheaf_table_spec::feature_type::FeatureType;

use super::category_pairs;
use crate::column_analysis::{ColumnKind, MAX_CATEGORIES, MIN_VALUES, classify};
use crate::features::schema::{FeatureColumnKind, FeatureSchema};

const MAX_ONE_HOT_CATEGORIES: u64 = 100;
/// The number of terms of each text that trees get.
const TREE_TERMS: u64 = 2000;

/// The feature columns, grouped by the preprocessing that they need.
#[derive(Default)]
pub(super) struct ColumnGroups {
    /// The steps that every learner starts with.
    common_steps: Vec<String>,
    /// The steps that add combinations of the columns with many categories.
    pub pair_steps: Vec<String>,
    numbers: Vec<String>,
    /// The numeric columns that get a missing-value indicator.
    incomplete_numbers: Vec<String>,
    categories: Vec<String>,
    many_categories: Vec<String>,
    texts: Vec<String>,
    /// The texts in which the default tokenizer may find no words, such as strings of emoji or punctuation.
    symbols: Vec<String>,
    /// The columns that the job's own steps have made sparse.
    sparse: Vec<String>,
    /// The number of vectors and one-hot columns, which every learner accepts as they are.
    encoded: usize,
    unused: Vec<String>,
}

/// Formats a step, or returns `None` if it has no columns. `template` has `@` in their place.
fn format_step(template: &str, groups: &[&Vec<String>]) -> Option<String> {
    let names: Vec<String> = groups.iter().copied().flatten().map(|name| name.replace('$', "$$")).collect();
    (!names.is_empty()).then(|| template.replace('@', &serde_json::json!(names).to_string()))
}

impl ColumnGroups {
    pub fn new(schema: &FeatureSchema, profiles: &BTreeMap<&str, &ColumnProfile>) -> Self {
        let mut groups = Self::default();
        for column in schema.features() {
            let profile = profiles.get(column.name.as_str());
            let (missing, distinct) = profile.map_or((0, 0), |p| (p.missing, p.distinct));
            let kind = profile.map(|profile| classify(profile));
            // These names would be read as patterns.
            let name = if column.name == "-" { "(dash)".to_owned() } else { column.name.replace('*', "(star)") };
            if name != column.name {
                groups.common_steps.push(format!("rename: {}", serde_json::json!({&column.name: name})));
            }
            let is_free = |suffix: &&str| schema.get(&format!("{name}_{suffix}")).is_none();
            let group = match (&column.kind, column.ty()) {
                (FeatureColumnKind::Sparse(_) | FeatureColumnKind::BagOfWords, _) => &mut groups.sparse,
                (FeatureColumnKind::OneHot, _) | (_, Some(FeatureType::Vector)) => {
                    groups.encoded += 1;
                    continue;
                }
                (_, ty) if matches!(ty, None | Some(FeatureType::TextList)) || kind == Some(ColumnKind::Empty) => {
                    &mut groups.unused
                }
                (_, Some(ty @ (FeatureType::Date | FeatureType::Timestamp))) => {
                    let parts = ["year", "month", "day", "day_of_week"].into_iter();
                    let parts: Vec<&str> =
                        parts.chain((ty == FeatureType::Timestamp).then_some("hour")).filter(is_free).collect();
                    let step = format!("date_parts: {{columns: @, parts: [{}]}}", parts.join(", "));
                    groups.numbers.extend(parts.iter().map(|part| format!("{name}_{part}")));
                    groups.common_steps.extend(format_step(if parts.is_empty() { "drop: @" } else { &step }, &[&vec![name]]));
                    continue;
                }
                (_, Some(FeatureType::Text)) if matches!(kind, Some(ColumnKind::FreeText | ColumnKind::Identifier)) => {
                    if profile.is_some_and(|profile| profile.lacks_words) { &mut groups.symbols } else { &mut groups.texts }
                }
                (_, ty) if column.categorical || ty == Some(FeatureType::Text) => match distinct {
                    ..=MAX_ONE_HOT_CATEGORIES => &mut groups.categories,
                    distinct if distinct <= MAX_CATEGORIES => &mut groups.many_categories,
                    _ => &mut groups.unused,
                },
                _ if missing > 0 && is_free(&"missing") => &mut groups.incomplete_numbers,
                _ => &mut groups.numbers,
            };
            group.push(name);
        }
        let profiled = groups.many_categories.iter().filter_map(|name| profiles.get(name.as_str()).copied());
        let categories = profiled.map(|profile| (profile.name.as_str(), profile.distinct)).collect();
        let rows = profiles.values().map(|profile| profile.rows).max().unwrap_or(0);
        groups.pair_steps = category_pairs::list_steps(categories, schema, rows);
        groups
    }

    /// Returns the number of columns that are neither text nor sparse.
    pub fn count_dense(&self) -> usize {
        self.numbers.len() + self.incomplete_numbers.len() + self.categories.len() + self.many_categories.len() + self.encoded
    }

    pub fn has_text(&self) -> bool {
        !(self.texts.is_empty() && self.symbols.is_empty() && self.sparse.is_empty())
    }

    pub fn describe_unused(&self) -> Option<String> {
        let reasons =
            format!("have fewer than {MIN_VALUES} values, more than {MAX_CATEGORIES} categories or an unsupported type");
        (!self.unused.is_empty())
            .then(|| format!("these columns are not used, because they {reasons}: {}", self.unused.join(", ")))
    }

    /// Returns the steps for trees, which handle categories and missing values themselves.
    pub fn list_tree_steps(&self) -> Vec<String> {
        self.common_steps
            .iter()
            .cloned()
            .chain(format_step("drop: @", &[&self.unused, &self.texts, &self.symbols, &self.sparse]))
            .collect()
    }

    /// Returns the steps for trees that also read the texts.
    pub fn list_tree_steps_with_text(&self) -> Vec<String> {
        let steps = [
            format_step("drop: @", &[&self.unused, &self.symbols]),
            format_step(&format!("tf_idf: {{columns: @, max_terms: {TREE_TERMS}}}"), &[&self.texts]),
        ];
        self.common_steps.iter().cloned().chain(steps.into_iter().flatten()).collect()
    }

    /// Returns the steps for a learner that needs complete numbers.
    pub fn list_numeric_steps(&self, is_multiclass: bool, uses_text: bool) -> Vec<String> {
        let first_steps = if uses_text { self.common_steps.clone() } else { self.list_tree_steps() };
        let steps = [
            format_step("drop: @", &[&self.unused]).filter(|_| uses_text),
            format_step("tf_idf: {columns: @, max_terms: 20000, sublinear: true}", &[&self.texts]).filter(|_| uses_text),
            format_step(r"tf_idf: {columns: @, max_terms: 20000, sublinear: true, pattern: '\w+|\W'}", &[&self.symbols])
                .filter(|_| uses_text),
            format_step("impute: @", &[&self.numbers]),
            format_step("impute: {columns: @, indicator: true}", &[&self.incomplete_numbers]),
            format_step("one_hot: @", &[&self.categories]),
            format_step(if is_multiclass { "one_hot: @" } else { "target_encode: @" }, &[&self.many_categories]),
        ];
        first_steps.into_iter().chain(steps.into_iter().flatten()).collect()
    }
}
