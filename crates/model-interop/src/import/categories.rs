//! The categories of an imported model's column, and the mapping from a library's category codes to the category
//! indices of a feature.
//!
//! A *code* is the integer by which the library identifies a category. A *category index* is a position in
//! [`CategoryList::names`]. The two are equal unless the list is sparse.

use std::collections::BTreeSet;

use serde_json::Value;
use sheaf_table_spec::feature_type::{FeatureType, canonical_float};

use super::features::{ImportedFeature, PreprocessingStep};

/// The total number of unnamed codes that one model may list densely, from 0 to the largest code of a column. Beyond
/// it, only the codes that occur in splits are listed, so that one large code does not make a small model large.
/// Five-digit postal codes are below the limit.
pub const MAX_DENSE_CODES: usize = 1 << 17;

/// The categories of a column in the order of their codes.
#[derive(Debug, Clone, PartialEq)]
pub struct CategoryList {
    /// Each category as a string, in the form that [`canonical_text`] returns.
    pub names: Vec<String>,
    /// The type that the column is read as.
    pub data_type: FeatureType,
    /// The code of each name, ascending, if it is not the name's position.
    sparse_codes: Option<Vec<u32>>,
}

impl CategoryList {
    /// Creates a list from the canonical strings of values of one type.
    pub fn new(names: Vec<String>, data_type: FeatureType) -> Self {
        Self { names, data_type, sparse_codes: None }
    }

    /// Creates a list from JSON values, whose kind gives the type of the column.
    pub fn from_json(values: &[Value]) -> Self {
        let data_type = if values.iter().all(Value::is_string) {
            FeatureType::Text
        } else if values.iter().all(Value::is_boolean) {
            FeatureType::Bool
        } else if values.iter().all(Value::is_i64) {
            FeatureType::Int(64)
        } else if values.iter().all(Value::is_u64) {
            FeatureType::UInt(64)
        } else if values.iter().all(Value::is_number) {
            FeatureType::Float64
        } else {
            FeatureType::Text
        };
        Self::new(values.iter().map(canonical_text).collect(), data_type)
    }

    /// Creates the list of a column that holds the codes themselves.
    ///
    /// `dense_code_budget` is what remains of [`MAX_DENSE_CODES`] for this model.
    pub fn from_codes(used_codes: &BTreeSet<u32>, dense_code_budget: &mut usize) -> Self {
        let count = used_codes.last().map_or(0, |last| *last as usize + 1);
        if count <= *dense_code_budget {
            *dense_code_budget -= count;
            return Self::new((0..count).map(|code| code.to_string()).collect(), FeatureType::Int(64));
        }
        let names = used_codes.iter().map(u32::to_string).collect();
        Self { names, data_type: FeatureType::Int(64), sparse_codes: Some(used_codes.iter().copied().collect()) }
    }

    /// Returns the category index of a code, or `None` if no row can have that code.
    pub fn category_index(&self, code: u32) -> Option<u32> {
        match &self.sparse_codes {
            Some(codes) => codes.binary_search(&code).ok().map(|index| index as u32),
            None => ((code as usize) < self.names.len()).then_some(code),
        }
    }

    /// Returns a categorical feature with one index for each category.
    pub fn categorical_feature(&self, input: String) -> ImportedFeature {
        ImportedFeature::from_column(input, self.data_type).with_step(PreprocessingStep::CategoryIndex(self.names.clone()))
    }

    /// Returns a numeric feature that holds the code of each category. Other categories become missing values.
    pub fn code_feature(&self, input: String) -> ImportedFeature {
        let numbers = self.names.iter().enumerate().map(|(code, name)| (name.clone(), code as f64)).collect();
        ImportedFeature::from_column(input, self.data_type).with_step(PreprocessingStep::Lookup {
            numbers,
            unseen: None,
            missing: None,
            strict: false,
        })
    }
}

/// Returns the canonical string of a category: the form in which values are compared during scoring.
pub fn canonical_text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Number(number) if number.is_f64() => number.as_f64().map_or_else(|| number.to_string(), canonical_float),
        other => other.to_string(),
    }
}
