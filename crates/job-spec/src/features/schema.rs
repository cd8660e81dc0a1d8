//! Schema tracking for static validation of feature steps.
//!
//! Tracks which columns exist after each step, their types, and whether they are features. Also resolves the column
//! patterns `*`, `prefix_*` and `-name`.

use std::collections::{HashMap, HashSet};

use serde::{Deserialize, Serialize};
use sheaf_errors::JobError;
use sheaf_errors::suggest::suggest_name;
use sheaf_table_spec::column_names::match_column;
use sheaf_table_spec::feature_type::FeatureType;

/// The contents of a column between two steps.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FeatureColumnKind {
    /// Values that steps can read.
    Plain(FeatureType),
    /// An Arrow type that features cannot use.
    #[serde(rename = "other")]
    Unsupported(String),
    /// One-hot encoded. Only `drop`, `keep` and `rename` accept such a column.
    #[serde(rename = "slots")]
    OneHot,
    /// A sparse vector of the given size, such as the output of feature hashing.
    Sparse(u32),
    /// A bag of words, with one feature per term.
    #[serde(rename = "words")]
    BagOfWords,
}

impl FeatureColumnKind {
    /// Returns the description used in messages.
    pub fn name(&self) -> String {
        match self {
            FeatureColumnKind::Plain(ty) => ty.name(),
            FeatureColumnKind::Unsupported(name) => name.clone(),
            FeatureColumnKind::OneHot => "one-hot encoded".into(),
            FeatureColumnKind::Sparse(_) => "hashed".into(),
            FeatureColumnKind::BagOfWords => "a bag of words".into(),
        }
    }
}

/// A column's state between two steps.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FeatureColumn {
    /// Column name.
    pub name: String,
    /// Type or encoding of the values.
    pub kind: FeatureColumnKind,
    /// The column's role, such as `target` or `key`. A role column is never a feature.
    pub role: Option<String>,
    /// Whether the column is currently a feature.
    pub feature: bool,
    /// Whether the column is listed in `columns.categorical`.
    pub categorical: bool,
    /// Key path of the step that removed the column, such as `features[3].drop`. The serialized key `gone` is kept for
    /// compatibility.
    #[serde(rename = "gone")]
    pub removed_by: Option<String>,
    /// Whether the column is a missing-value indicator created by `impute`.
    pub indicator: bool,
}

impl FeatureColumn {
    /// Creates an unencoded column, which is a feature unless it is binary.
    pub fn plain(name: &str, ty: FeatureType) -> FeatureColumn {
        let (name, kind) = (name.to_string(), FeatureColumnKind::Plain(ty));
        let feature = ty != FeatureType::Binary;
        FeatureColumn { name, kind, role: None, feature, categorical: false, removed_by: None, indicator: false }
    }

    /// Returns the type of the values, or `None` if steps cannot read them.
    pub fn ty(&self) -> Option<FeatureType> {
        match self.kind {
            FeatureColumnKind::Plain(ty) => Some(ty),
            _ => None,
        }
    }
}

/// The schema at one point in the pipeline: the columns of the job's `prepare` query, followed by those that steps
/// created.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct FeatureSchema {
    /// All columns, including removed ones.
    pub cols: Vec<FeatureColumn>,
    /// Cached position of each name, which makes lookups in a wide schema fast. Steps rename and remove columns in
    /// `cols` directly, so an entry is only a hint and is checked before it is used.
    #[serde(skip)]
    position_cache: HashMap<String, usize>,
}

impl PartialEq for FeatureSchema {
    fn eq(&self, other: &Self) -> bool {
        self.cols == other.cols
    }
}

impl FromIterator<FeatureColumn> for FeatureSchema {
    /// Has the effect of [`FeatureSchema::insert`] for each column, in linear time.
    fn from_iter<I: IntoIterator<Item = FeatureColumn>>(cols: I) -> Self {
        let mut schema = Self::default();
        for col in cols {
            if schema.position_cache.contains_key(&col.name) {
                schema.insert(col);
            } else {
                schema.push(col);
            }
        }
        schema
    }
}

impl FeatureSchema {
    /// Returns the column with this name, unless it has been removed.
    pub fn get(&self, name: &str) -> Option<&FeatureColumn> {
        self.position(name).map(|index| &self.cols[index])
    }

    /// Returns a mutable reference to the column with this name, unless it has been removed.
    pub fn get_mut(&mut self, name: &str) -> Option<&mut FeatureColumn> {
        self.position(name).map(|index| &mut self.cols[index])
    }

    /// Returns the names and types of the columns that steps can read.
    pub fn inputs(&self) -> Vec<(String, FeatureType)> {
        self.cols.iter().filter(|c| c.removed_by.is_none()).filter_map(|c| Some((c.name.clone(), c.ty()?))).collect()
    }

    /// Returns the feature columns in order.
    pub fn features(&self) -> impl Iterator<Item = &FeatureColumn> {
        self.cols.iter().filter(|c| c.feature && c.removed_by.is_none())
    }

    /// Returns the index of a column in `cols`.
    pub fn position(&self, name: &str) -> Option<usize> {
        let is_match = |c: &FeatureColumn| c.name == name && c.removed_by.is_none();
        let hint = self.position_cache.get(name).copied().filter(|index| self.cols.get(*index).is_some_and(is_match));
        hint.or_else(|| self.cols.iter().position(is_match))
    }

    /// Appends a column, or replaces the existing column of the same name.
    pub fn insert(&mut self, col: FeatureColumn) {
        match self.position(&col.name) {
            Some(index) => self.cols[index] = col,
            None => self.push(col),
        }
    }

    fn push(&mut self, col: FeatureColumn) {
        self.position_cache.insert(col.name.clone(), self.cols.len());
        self.cols.push(col);
    }

    /// Returns the error for an unknown or removed column.
    pub fn unknown_column_error(&self, path: &str, name: &str) -> JobError {
        if let Some(step_path) = self.cols.iter().find(|c| c.name == name).and_then(|c| c.removed_by.as_deref()) {
            return JobError::at(path, format!("column `{name}` was removed by {step_path}")).hint("move this step before it");
        }
        let available = self.cols.iter().filter(|c| c.removed_by.is_none()).map(|c| c.name.as_str());
        JobError::at(path, format!("column `{name}` not found")).hint(suggest_name(name, available, "available columns:"))
    }

    /// Returns the name of the column that has this one, if only apart from its case.
    ///
    /// # Errors
    /// Fails if there is no such column, or several.
    pub fn find_spelling(&self, path: &str, name: &str) -> Result<&str, JobError> {
        // A removed column keeps its name, so that no other takes its place.
        let spelling = match_column(name, self.cols.iter().map(|c| c.name.as_str()), path)?;
        spelling.filter(|name| self.get(name).is_some()).ok_or_else(|| self.unknown_column_error(path, spelling.unwrap_or(name)))
    }

    /// Resolves patterns to column names.
    ///
    /// Wildcards match the features that satisfy `accept`, which `expected` describes for error messages. An exact name
    /// matches any existing column, so the caller must check its type.
    pub fn select(
        &self,
        path: &str,
        patterns: &[String],
        accept: impl Fn(&FeatureColumn) -> bool,
        expected: &str,
    ) -> ColumnSelection {
        let mut selected: Vec<String> = Vec::new();
        let mut errors = Vec::new();
        for (i, pattern) in patterns.iter().enumerate() {
            let pattern_path = if patterns.len() == 1 { path.to_string() } else { format!("{path}[{i}]") };
            // An existing column name wins over pattern syntax, so names may contain `-` or `*`.
            let is_exact_name = self.get(pattern).is_some();
            match pattern.strip_prefix('-') {
                Some(excluded) if !is_exact_name => self.apply_exclusion(&pattern_path, excluded, &mut selected, &mut errors),
                _ if pattern.ends_with('*') && !is_exact_name => {
                    let matches = self.features_with_prefix(&pattern[..pattern.len() - 1], &accept);
                    if matches.is_empty() {
                        let message = format!("`{pattern}` matches no feature column; expected {expected}");
                        errors.push(JobError::at(&pattern_path, message).hint("remove the pattern, or list the columns by name"));
                    }
                    selected.extend(matches);
                }
                _ if is_exact_name => selected.push(pattern.clone()),
                _ => match self.find_spelling(&pattern_path, pattern) {
                    Ok(name) => selected.push(name.to_owned()),
                    Err(error) => errors.push(error),
                },
            }
        }
        // Remove duplicates, retaining the first occurrence of each name.
        let mut distinct_names = HashSet::new();
        selected.retain(|name| distinct_names.insert(name.clone()));
        if selected.is_empty() && errors.is_empty() {
            errors.push(
                JobError::at(path, "no columns are selected")
                    .hint(format!("list columns by name, or use \"*\" for all {expected}")),
            );
        }
        ColumnSelection { names: selected, errors }
    }

    /// Returns the names of the features that start with `prefix` and satisfy `accept`.
    fn features_with_prefix(&self, prefix: &str, accept: impl Fn(&FeatureColumn) -> bool) -> Vec<String> {
        self.features().filter(|c| c.name.starts_with(prefix) && accept(c)).map(|c| c.name.clone()).collect()
    }

    /// Removes the columns that match `-excluded` from the selection.
    fn apply_exclusion(&self, path: &str, excluded: &str, selected: &mut Vec<String>, errors: &mut Vec<JobError>) {
        let excluded = match self.find_spelling(path, excluded) {
            _ if excluded.ends_with('*') => excluded,
            Ok(name) => name,
            Err(error) => return errors.push(error),
        };
        let exists = match excluded.strip_suffix('*') {
            Some(prefix) => self.cols.iter().any(|c| c.removed_by.is_none() && c.name.starts_with(prefix)),
            None => self.get(excluded).is_some(),
        };
        if !exists {
            errors.push(self.unknown_column_error(path, excluded));
        } else if selected.is_empty() {
            let message = format!("`-{excluded}` excludes a column, but no columns are selected before it");
            errors.push(JobError::at(path, message).hint(format!("add \"*\" before it: [\"*\", -{excluded}]")));
        }
        match excluded.strip_suffix('*') {
            Some(prefix) => selected.retain(|name| !name.starts_with(prefix)),
            None => selected.retain(|name| name != excluded),
        }
    }
}

/// The result of resolving column patterns.
pub struct ColumnSelection {
    /// The selected column names, without duplicates.
    pub names: Vec<String>,
    /// Errors in the patterns.
    pub errors: Vec<JobError>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example_schema() -> FeatureSchema {
        let mut schema = FeatureSchema::default();
        for (name, ty) in [
            ("amt_in", FeatureType::Float64),
            ("amt_out", FeatureType::Float64),
            ("city", FeatureType::Text),
            ("age", FeatureType::Int(64)),
        ] {
            schema.insert(FeatureColumn::plain(name, ty));
        }
        schema.insert(FeatureColumn {
            role: Some("key".into()),
            feature: false,
            ..FeatureColumn::plain("amt_id", FeatureType::Int(64))
        });
        schema
    }

    fn assert_selection(patterns: &[&str], expected: &[&str], errors: &[&str]) {
        let patterns: Vec<String> = patterns.iter().map(|p| p.to_string()).collect();
        let selection =
            example_schema().select("p", &patterns, |c| c.ty().is_some_and(FeatureType::is_number), "numeric columns");
        assert_eq!(selection.names, expected);
        let messages: Vec<String> = selection.errors.iter().map(|e| e.to_string()).collect();
        assert_eq!(messages, errors);
    }

    #[test]
    fn patterns_resolve_in_column_order() {
        assert_selection(&["*"], &["amt_in", "amt_out", "age"], &[]);
        assert_selection(&["*", "-age"], &["amt_in", "amt_out"], &[]);
        assert_selection(&["amt_*", "city"], &["amt_in", "amt_out", "city"], &[]);
        assert_selection(&["age", "*"], &["age", "amt_in", "amt_out"], &[]);
        assert_selection(&["*", "-amt_*"], &["age"], &[]);
    }

    #[test]
    fn invalid_patterns_produce_hints() {
        assert_selection(&["amt_inn"], &[], &["p: column `amt_inn` not found\n  hint: did you mean `amt_in`?"]);
        assert_selection(
            &["zip_*"],
            &[],
            &["p: `zip_*` matches no feature column; expected numeric columns\n  hint: remove the pattern, or list the \
                 columns by name"],
        );
        assert_selection(
            &["-age"],
            &[],
            &["p: `-age` excludes a column, but no columns are selected before it\n  hint: add \"*\" before it: [\"*\", -age]"],
        );
    }
}
