//! Training statistics for fitting feature steps: the statistics that a step can request, and validated access to the
//! results by column.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use sheaf_learn_core::shard::DataSplit;
use sheaf_learn_statistics::category_targets::{CategoryTargetsOutput, ColumnTargets};
use sheaf_learn_statistics::covariance::CovarianceOutput;
use sheaf_learn_statistics::moments::{ColumnMoments, MomentsOutput};
use sheaf_learn_statistics::power_transform::{ColumnPowerTransform, PowerTransformFamily, PowerTransformOutput};
use sheaf_learn_statistics::quantiles::{ColumnQuantiles, ExactQuantile, QuantilesOutput};
use sheaf_learn_statistics::target_association::TargetAssociationOutput;
use sheaf_learn_statistics::term_vocabulary::{ColumnTerms, TermSelection, TermVocabularyOutput};
use sheaf_learn_statistics::vocabulary::VocabularyOutput;
use sheaf_learn_statistics::word_vectors::{self, Word2VecParams, WordVectorsOutput};
use sheaf_numeric::association::AssociationStatistics;
use sheaf_numeric::eigen::eigendecompose;
use sheaf_numeric::linalg::SymmetricMatrix;

use super::op::{CROSS_FITTING_PURPOSE, FeatureOp};

/// An error in fitting a feature step. Retrying does not help.
#[derive(Debug, thiserror::Error)]
pub enum FeatureFitError {
    /// The data is unsuitable. The message names the column and the fix.
    #[error("{0}")]
    Data(String),
    /// A statistic's result cannot be decoded, which means that the processes run different versions.
    #[error("malformed result of `{label}`: {source}")]
    MalformedResult {
        /// The step or statistic that was computed.
        label: String,
        /// The decoding error.
        source: serde_json::Error,
    },
}

/// A per-column statistic of the training rows.
#[derive(Debug, Clone, PartialEq)]
pub enum FeatureStatistic {
    /// Mean, variance, minimum and maximum of numeric columns.
    Moments,
    /// Exact quantiles of numeric columns at these probabilities.
    Quantiles(Vec<f64>),
    /// The exponent of the power transform that makes a column most nearly normal.
    Power(PowerTransformFamily),
    /// Means and covariances of numeric columns.
    Covariance,
    /// Association between each column and the target.
    TargetAssociations {
        /// Maximum number of categories per column.
        limit: u64,
        /// Columns that are read as categories.
        categorical_columns: Vec<String>,
    },
    /// Distinct values as canonical strings, with their row counts.
    DistinctValues {
        /// Maximum number of distinct values per column.
        limit: u64,
        /// Hint to show if the limit is exceeded.
        hint: Option<&'static str>,
    },
    /// Distinct values, but only for columns that have at most this many.
    LowCardinalityValues(u64),
    /// Word embeddings for one text column.
    WordVectors(Box<Word2VecParams>),
    /// The vocabulary of text columns.
    TextVocabulary(TermSelection),
    /// Target statistics for each category and cross-fitting fold ([`super::op::CrossFitting`]).
    CategoryTargets {
        /// Maximum number of distinct values per column.
        limit: u64,
        /// Number of folds.
        folds: u32,
        /// Seed for assigning rows to folds.
        seed: u64,
        /// Start times of the folds in a time-based split.
        cuts: Vec<i64>,
    },
}

impl FeatureStatistic {
    /// Returns the name and parameters of the distributed algorithm that computes the statistic.
    ///
    /// The parameter names are frozen: `segment` is the data split, `advice` is the hint for an exceeded limit, and
    /// `only_few` omits the values of a column that exceeds the limit instead of failing.
    pub fn program(&self) -> (&'static str, Value) {
        match self {
            FeatureStatistic::Moments => ("moments", json!({})),
            FeatureStatistic::Quantiles(probabilities) => {
                ("quantiles", json!({"probabilities": probabilities, "segment": "train"}))
            }
            FeatureStatistic::DistinctValues { limit, hint: None } => ("vocabulary", json!({"limit": limit, "segment": "train"})),
            FeatureStatistic::DistinctValues { limit, hint: advice } => {
                ("vocabulary", json!({"limit": limit, "segment": "train", "advice": advice}))
            }
            FeatureStatistic::LowCardinalityValues(limit) => {
                ("vocabulary", json!({"limit": limit, "segment": "train", "only_few": true}))
            }
            FeatureStatistic::WordVectors(params) => (word_vectors::NAME, json!(params)),
            FeatureStatistic::TextVocabulary(selection) => ("words", json!(selection)),
            FeatureStatistic::Power(family) => ("power", json!({"family": family})),
            FeatureStatistic::Covariance => ("covariance", json!({})),
            FeatureStatistic::TargetAssociations { limit, .. } => ("relations", json!({"limit": limit})),
            FeatureStatistic::CategoryTargets { limit, folds, seed, cuts } => {
                let params =
                    json!({"limit": limit, "folds": folds, "seed": seed, "cuts": cuts, "purpose": CROSS_FITTING_PURPOSE});
                ("category_targets", params)
            }
        }
    }

    /// Returns whether the statistic reads `column` as strings.
    pub fn reads_text(&self, column: &str) -> bool {
        match self {
            FeatureStatistic::DistinctValues { .. }
            | FeatureStatistic::TextVocabulary(_)
            | FeatureStatistic::CategoryTargets { .. } => true,
            FeatureStatistic::LowCardinalityValues(_) | FeatureStatistic::WordVectors(_) => true,
            FeatureStatistic::TargetAssociations { categorical_columns: categorical_names, .. } => {
                categorical_names.iter().any(|text| text == column)
            }
            _ => false,
        }
    }

    /// Returns whether the statistic reads the target, and therefore also weights and row IDs.
    pub fn reads_target(&self) -> bool {
        matches!(self, FeatureStatistic::CategoryTargets { .. } | FeatureStatistic::TargetAssociations { .. })
    }
}

/// Moments of a column that has at least one value and no infinite values.
pub struct FiniteMoments {
    /// Mean.
    pub mean: f64,
    /// Variance, ddof 0.
    pub variance: f64,
    /// Minimum.
    pub min: f64,
    /// Maximum.
    pub max: f64,
}

/// Distinct values of a column.
pub struct DistinctValueCounts {
    /// The column.
    pub name: String,
    /// Number of rows scanned.
    pub rows: u64,
    /// Number of nulls.
    pub nulls: u64,
    /// Each value's canonical string and row count, in ascending byte order.
    pub values: Vec<(String, u64)>,
}

/// A principal component: its explained variance and its direction.
pub type PrincipalComponent = (f64, Vec<f64>);

/// The decoded result of a [`FeatureStatistic`].
enum StatisticResult {
    Moments(BTreeMap<String, ColumnMoments>),
    Quantiles(Vec<ColumnQuantiles>),
    DistinctValues(Vec<DistinctValueCounts>),
    TextVocabulary(Vec<ColumnTerms>),
    WordVectors(WordVectorsOutput),
    CategoryTargets(Vec<ColumnTargets>),
    Power(Vec<ColumnPowerTransform>),
    Covariance(CovarianceOutput),
    TargetAssociations(Vec<(String, AssociationStatistics)>),
}

/// The computed statistic for one step, and the warnings raised while fitting the step.
pub struct StepStatistics<'a> {
    step_path: &'a str,
    /// The operations of the steps before this one. Those that write this step's columns are fitted.
    pub(super) earlier_ops: Vec<&'a FeatureOp>,
    result: StatisticResult,
    /// The warnings raised while fitting, each with the columns that it is about.
    warnings: Vec<(String, Vec<String>)>,
}

impl<'a> StepStatistics<'a> {
    /// Decodes the result of [`FeatureStatistic::program`].
    ///
    /// # Errors
    /// Fails if the result belongs to another algorithm, or if there are no training rows.
    pub fn decode(step_path: &'a str, statistic: &FeatureStatistic, result: Value) -> Result<Self, FeatureFitError> {
        let decoded = match statistic {
            FeatureStatistic::Moments => StatisticResult::Moments(
                decode_training_moments(step_path, result)?.into_iter().map(|m| (m.name.clone(), m)).collect(),
            ),
            FeatureStatistic::Quantiles(_) => {
                StatisticResult::Quantiles(decode_result::<QuantilesOutput>(step_path, result)?.columns)
            }
            FeatureStatistic::DistinctValues { .. } | FeatureStatistic::LowCardinalityValues(_) => {
                StatisticResult::DistinctValues(decode_distinct_values(step_path, result)?)
            }
            FeatureStatistic::Power(_) => {
                StatisticResult::Power(decode_result::<PowerTransformOutput>(step_path, result)?.columns)
            }
            FeatureStatistic::Covariance => StatisticResult::Covariance(decode_result(step_path, result)?),
            FeatureStatistic::TargetAssociations { .. } => {
                StatisticResult::TargetAssociations(decode_result::<TargetAssociationOutput>(step_path, result)?.columns)
            }
            FeatureStatistic::WordVectors(_) => StatisticResult::WordVectors(decode_result(step_path, result)?),
            FeatureStatistic::TextVocabulary(_) => {
                StatisticResult::TextVocabulary(decode_result::<TermVocabularyOutput>(step_path, result)?.columns)
            }
            FeatureStatistic::CategoryTargets { .. } => {
                StatisticResult::CategoryTargets(decode_result::<CategoryTargetsOutput>(step_path, result)?.columns)
            }
        };
        Ok(Self { step_path, earlier_ops: Vec::new(), result: decoded, warnings: Vec::new() })
    }

    /// Returns the moments of a column.
    ///
    /// # Errors
    /// Fails if the column has no values, or if its values are infinite or too large.
    pub fn moments(&self, column: &str) -> Result<FiniteMoments, FeatureFitError> {
        let StatisticResult::Moments(columns) = &self.result else { return Err(missing_from_result(self.step_path, column)) };
        let column_moments = columns.get(column).ok_or_else(|| missing_from_result(self.step_path, column))?;
        if column_moments.infinite > 0 {
            return Err(infinite_values_error(self.step_path, column, column_moments.infinite));
        }
        match (column_moments.mean, column_moments.variance, column_moments.min, column_moments.max) {
            (Some(mean), Some(variance), Some(min), Some(max)) => Ok(FiniteMoments { mean, variance, min, max }),
            _ if column_moments.missing == column_moments.rows => Err(all_missing_error(self.step_path, column)),
            _ => Err(too_large_error(self.step_path, column)),
        }
    }

    /// Returns the quantiles of a column, in the order of the probabilities.
    ///
    /// # Errors
    /// Fails if the column has no values, or if a quantile is infinite.
    pub fn quantiles(&self, column: &str) -> Result<Vec<f64>, FeatureFitError> {
        self.quantile_values(column, |quantile, _| quantile.value)
    }

    /// Like [`Self::quantiles`], but returns values of the column instead of interpolating between them.
    pub(super) fn observed_quantiles(&self, column: &str) -> Result<Vec<f64>, FeatureFitError> {
        self.quantile_values(column, ExactQuantile::observed_value)
    }

    /// Applies `value_of` to each quantile of a column and the column's number of values.
    fn quantile_values(&self, column: &str, value_of: fn(&ExactQuantile, u64) -> f64) -> Result<Vec<f64>, FeatureFitError> {
        let StatisticResult::Quantiles(columns) = &self.result else { return Err(missing_from_result(self.step_path, column)) };
        let found = columns.iter().find(|c| c.name == column).filter(|c| !c.quantiles.is_empty());
        let found = found.ok_or_else(|| all_missing_error(self.step_path, column))?;
        let values: Vec<f64> = found.quantiles.iter().map(|quantile| value_of(quantile, found.values)).collect();
        self.ensure_finite(column, &values)?;
        Ok(values)
    }

    /// Returns the distinct values of a column.
    ///
    /// # Errors
    /// Fails if the column has no values.
    pub fn distinct_values(&self, column: &str) -> Result<&DistinctValueCounts, FeatureFitError> {
        let StatisticResult::DistinctValues(columns) = &self.result else {
            return Err(missing_from_result(self.step_path, column));
        };
        let counts = self::find_column(self.step_path, columns, column)?;
        if counts.values.is_empty() { Err(all_missing_error(self.step_path, column)) } else { Ok(counts) }
    }

    /// Returns the distinct values of a column in byte order, or an empty list if there are too many.
    ///
    /// # Errors
    /// Fails if the result does not include the column.
    pub fn low_cardinality_values(&self, column: &str) -> Result<Vec<String>, FeatureFitError> {
        let StatisticResult::DistinctValues(columns) = &self.result else {
            return Err(missing_from_result(self.step_path, column));
        };
        Ok(self::find_column(self.step_path, columns, column)?.values.iter().map(|(value, _)| value.clone()).collect())
    }

    /// Returns the fitted power transform of a column.
    ///
    /// # Errors
    /// Fails if the column has no values, or has values outside the transform's domain.
    pub fn power(&self, column: &str) -> Result<&ColumnPowerTransform, FeatureFitError> {
        let StatisticResult::Power(columns) = &self.result else { return Err(missing_from_result(self.step_path, column)) };
        if columns.is_empty() {
            return Err(no_training_rows());
        }
        let power_fit =
            columns.iter().find(|power| power.name == column).ok_or_else(|| missing_from_result(self.step_path, column))?;
        match (power_fit.invalid_values, power_fit.valid_values) {
            (0, 0) => Err(all_missing_error(self.step_path, column)),
            (0, _) => Ok(power_fit),
            (invalid_rows, _) => Err(FeatureFitError::Data(format!(
                "{}: column `{column}` has {invalid_rows} training rows that cannot be transformed: values must be finite, and \
                 positive for box-cox (`method: yeo-johnson` also accepts zero and negative values)",
                self.step_path
            ))),
        }
    }

    /// Returns the column means and the principal components, in order of decreasing variance.
    ///
    /// # Errors
    /// Fails if there are missing or infinite values, or fewer than two rows.
    pub fn components(&self, columns: &[String]) -> Result<(Vec<f64>, Vec<PrincipalComponent>), FeatureFitError> {
        let locate = |name: &String| match &self.result {
            StatisticResult::Covariance(covariance) => {
                covariance.columns.iter().position(|column| column == name).map(|index| (index, covariance))
            }
            _ => None,
        };
        let mut indices = Vec::with_capacity(columns.len());
        for name in columns {
            let (index, covariance) = locate(name).ok_or_else(|| missing_from_result(self.step_path, name))?;
            if covariance.invalid_values[index] > 0 {
                return Err(FeatureFitError::Data(format!(
                    "{}: column `{name}` has {} missing or infinite values in the training rows: add an impute step \
                     before this one",
                    self.step_path, covariance.invalid_values[index]
                )));
            }
            indices.push(index);
        }
        let StatisticResult::Covariance(covariance) = &self.result else { return Err(no_training_rows()) };
        if covariance.rows < 2 || covariance.means.is_empty() {
            return Err(if covariance.rows == 0 {
                no_training_rows()
            } else if covariance.rows == 1 {
                self.step_error("at least two training rows are required, but there is only one")
            } else {
                self.step_error("other columns have missing values: add an impute step before this one")
            });
        }
        if covariance.products.is_empty() {
            return Err(too_large_error(self.step_path, &columns[0]));
        }
        // The sample covariance is the matrix of centered products divided by `rows - 1`.
        let mut products = SymmetricMatrix::new(covariance.columns.len(), covariance.products.clone()).select(&indices);
        products.scale(1.0 / (covariance.rows - 1) as f64);
        Ok((indices.iter().map(|index| covariance.means[*index]).collect(), eigendecompose(&products)))
    }

    /// Returns the association between a column and the target.
    ///
    /// # Errors
    /// Fails if there are no training rows.
    pub fn target_association(&self, column: &str) -> Result<&AssociationStatistics, FeatureFitError> {
        let StatisticResult::TargetAssociations(columns) = &self.result else {
            return Err(missing_from_result(self.step_path, column));
        };
        if columns.is_empty() {
            return Err(no_training_rows());
        }
        columns
            .iter()
            .find(|(name, _)| name == column)
            .map(|(_, relation)| relation)
            .ok_or_else(|| missing_from_result(self.step_path, column))
    }

    /// Returns an error about the entire step.
    pub fn step_error(&self, message: &str) -> FeatureFitError {
        FeatureFitError::Data(format!("{}: {message}", self.step_path))
    }

    /// Records a warning about the entire step.
    pub fn warn_step(&mut self, message: &str) {
        self.warnings.push((message.to_owned(), Vec::new()));
    }

    /// Returns the vocabulary of a text column.
    ///
    /// # Errors
    /// Fails if the vocabulary is empty.
    pub fn text_vocabulary(&self, column: &str) -> Result<&ColumnTerms, FeatureFitError> {
        let StatisticResult::TextVocabulary(columns) = &self.result else {
            return Err(missing_from_result(self.step_path, column));
        };
        if columns.is_empty() {
            return Err(no_training_rows());
        }
        let vocabulary = columns
            .iter()
            .find(|vocabulary| vocabulary.name == column)
            .ok_or_else(|| missing_from_result(self.step_path, column))?;
        if vocabulary.terms.is_empty() {
            return Err(FeatureFitError::Data(format!(
                "{}: the vocabulary of column `{column}` is empty after reading {} training texts: lower `min_texts`, or \
                 check `pattern` and `stop_words`",
                self.step_path, vocabulary.documents
            )));
        }
        Ok(vocabulary)
    }

    /// Returns the word embeddings of a column.
    ///
    /// # Errors
    /// Fails if the vocabulary is empty.
    pub fn word_vectors(&self, column: &str) -> Result<&WordVectorsOutput, FeatureFitError> {
        let StatisticResult::WordVectors(output) = &self.result else { return Err(missing_from_result(self.step_path, column)) };
        if output.vectors.words().is_empty() {
            return Err(self.step_error(&format!(
                "the vocabulary of column `{column}` is empty: lower `min_count`, or check `pattern` and `stop_words`"
            )));
        }
        Ok(output)
    }

    /// Returns the target statistics for each category of a column.
    ///
    /// # Errors
    /// Fails if there are no training rows.
    pub fn category_targets(&self, column: &str) -> Result<&ColumnTargets, FeatureFitError> {
        let StatisticResult::CategoryTargets(columns) = &self.result else {
            return Err(missing_from_result(self.step_path, column));
        };
        if columns.is_empty() {
            return Err(no_training_rows());
        }
        columns.iter().find(|targets| targets.name == column).ok_or_else(|| missing_from_result(self.step_path, column))
    }

    /// Checks that fitted constants are finite, so that they can be stored in a pipeline.
    ///
    /// # Errors
    /// Fails if a constant is infinite or NaN.
    pub fn ensure_finite(&self, column: &str, constants: &[f64]) -> Result<(), FeatureFitError> {
        if constants.iter().all(|c| c.is_finite()) { Ok(()) } else { Err(too_large_error(self.step_path, column)) }
    }

    /// Records a warning about a column.
    pub fn warn(&mut self, column: &str, message: &str) {
        match self.warnings.iter_mut().find(|(known, _)| known == message) {
            Some((_, columns)) => columns.push(column.to_owned()),
            None => self.warnings.push((message.to_owned(), vec![column.to_owned()])),
        }
    }

    /// Returns the warnings. One that applies to many columns is given once, with their number.
    pub fn list_warnings(&self) -> Vec<String> {
        let describe = |(message, columns): &(String, Vec<String>)| match columns.as_slice() {
            [] => vec![message.clone()],
            [first, second, third, rest @ ..] if !rest.is_empty() => {
                vec![format!("each of the columns `{first}`, `{second}`, `{third}` and {} more {message}", rest.len())]
            }
            columns => columns.iter().map(|column| format!("column `{column}` {message}")).collect(),
        };
        self.warnings.iter().flat_map(describe).map(|text| format!("{}: {text}", self.step_path)).collect()
    }
}

/// Deserializes the result of a distributed algorithm.
///
/// # Errors
/// Fails if the result is not a valid `T`.
pub fn decode_result<T: DeserializeOwned>(label: &str, result: Value) -> Result<T, FeatureFitError> {
    serde_json::from_value(result).map_err(|source| FeatureFitError::MalformedResult { label: label.to_string(), source })
}

/// Decodes the moments of the training split.
fn decode_training_moments(label: &str, result: Value) -> Result<Vec<ColumnMoments>, FeatureFitError> {
    let mut output: MomentsOutput = decode_result(label, result)?;
    output.splits.remove(DataSplit::Train.name()).ok_or_else(no_training_rows)
}

/// Decodes the distinct values of each column.
///
/// # Errors
/// Fails if no rows were scanned.
pub fn decode_distinct_values(label: &str, result: Value) -> Result<Vec<DistinctValueCounts>, FeatureFitError> {
    let output: VocabularyOutput = decode_result(label, result)?;
    if output.columns.is_empty() {
        return Err(no_training_rows());
    }
    let to_string = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    let columns = output.columns.into_iter().map(|c| DistinctValueCounts {
        name: c.name,
        rows: c.rows,
        nulls: c.nulls,
        values: c.values.into_iter().map(|e| (to_string(e.value.0), e.count)).collect(),
    });
    Ok(columns.collect())
}

/// Finds the distinct values of one column.
///
/// # Errors
/// Fails if the column is absent, which means that the processes run different versions.
pub fn find_column<'a>(
    step_path: &str,
    columns: &'a [DistinctValueCounts],
    name: &str,
) -> Result<&'a DistinctValueCounts, FeatureFitError> {
    columns.iter().find(|s| s.name == name).ok_or_else(|| missing_from_result(step_path, name))
}

fn all_missing_error(step_path: &str, column: &str) -> FeatureFitError {
    FeatureFitError::Data(format!(
        "{step_path}: column `{column}` has no value in any training row; drop it, list it in columns.ignore, or impute a constant"
    ))
}

fn infinite_values_error(step_path: &str, column: &str, rows: u64) -> FeatureFitError {
    FeatureFitError::Data(format!(
        "{step_path}: column `{column}` is infinite in {rows} training rows; replace these values in a sql step before it"
    ))
}

fn too_large_error(step_path: &str, column: &str) -> FeatureFitError {
    FeatureFitError::Data(format!(
        "{step_path}: the values of column `{column}` are too large or too close together for 64-bit floats; rescale it in a sql step"
    ))
}

/// Returns the error for an empty training split.
pub fn no_training_rows() -> FeatureFitError {
    FeatureFitError::Data("the training split has no rows; check `split` and the result of `prepare`".into())
}

fn missing_from_result(step_path: &str, column: &str) -> FeatureFitError {
    FeatureFitError::Data(format!(
        "{step_path}: column `{column}` is missing from the result; the coordinator and the workers run different versions"
    ))
}
