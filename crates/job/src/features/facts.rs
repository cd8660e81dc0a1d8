//! Training statistics for fitting feature steps: the statistics that a step can request, and validated access to the
//! results by column.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use sheaf_learn::eigen::eigen;
use sheaf_learn::linalg::Symmetric;
use sheaf_learn::shard::Segment;
use sheaf_learn::statistics::category_targets::{CategoryTargetsOutput, ColumnTargets};
use sheaf_learn::statistics::covariance::CovarianceOutput;
use sheaf_learn::statistics::moments::{ColumnMoments, MomentsOutput};
use sheaf_learn::statistics::power::{ColumnPower, Family, PowerOutput};
use sheaf_learn::statistics::quantiles::{ColumnQuantiles, QuantilesOutput};
use sheaf_learn::statistics::relations::{Relation, RelationsOutput};
use sheaf_learn::statistics::vocabulary::VocabularyOutput;
use sheaf_learn::statistics::word_vectors::{self, Asked, WordVectorsOutput};
use sheaf_learn::statistics::words::{Chosen, ColumnWords, WordsOutput};

use super::steps::target_encode;

/// An error in fitting a feature step. Retrying does not help.
#[derive(Debug, thiserror::Error)]
pub enum NotFitted {
    /// The data is unsuitable. The message names the column and the fix.
    #[error("{0}")]
    Data(String),
    /// A statistic's result cannot be decoded, which means that the processes run different versions.
    #[error("malformed result of `{label}`: {source}")]
    Result {
        /// The step or statistic that was computed.
        label: String,
        /// The decoding error.
        source: serde_json::Error,
    },
}

/// A per-column statistic of the training rows.
#[derive(Debug, Clone, PartialEq)]
pub enum Statistic {
    /// Mean, variance, minimum and maximum of numeric columns.
    Moments,
    /// Exact quantiles of numeric columns at these probabilities.
    Quantiles(Vec<f64>),
    /// The exponent of the power transform that makes a column most nearly normal.
    Power(Family),
    /// Means and covariances of numeric columns.
    Covariance,
    /// Association between each column and the target.
    Relations {
        /// Maximum number of categories per column.
        limit: u64,
        /// Columns that are read as categories.
        texts: Vec<String>,
    },
    /// Distinct values as canonical strings, with their row counts.
    Values {
        /// Maximum number of distinct values per column.
        limit: u64,
        /// Hint to show if the limit is exceeded.
        advice: Option<&'static str>,
    },
    /// Distinct values, but only for columns that have at most this many.
    FewValues(u64),
    /// Word embeddings for one text column.
    WordVectors(Box<Asked>),
    /// The vocabulary of text columns.
    Words(Chosen),
    /// Target statistics for each category and cross-fitting fold ([`super::op::CrossFitting`]).
    Targets {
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

impl Statistic {
    /// Returns the name and parameters of the distributed algorithm that computes the statistic.
    pub fn program(&self) -> (&'static str, Value) {
        match self {
            Statistic::Moments => ("moments", json!({})),
            Statistic::Quantiles(probabilities) => ("quantiles", json!({"probabilities": probabilities, "segment": "train"})),
            Statistic::Values { limit, advice: None } => ("vocabulary", json!({"limit": limit, "segment": "train"})),
            Statistic::Values { limit, advice } => ("vocabulary", json!({"limit": limit, "segment": "train", "advice": advice})),
            Statistic::FewValues(limit) => ("vocabulary", json!({"limit": limit, "segment": "train", "only_few": true})),
            Statistic::WordVectors(asked) => (word_vectors::NAME, json!(asked)),
            Statistic::Words(chosen) => ("words", json!(chosen)),
            Statistic::Power(family) => ("power", json!({"family": family})),
            Statistic::Covariance => ("covariance", json!({})),
            Statistic::Relations { limit, .. } => ("relations", json!({"limit": limit})),
            Statistic::Targets { limit, folds, seed, cuts } => {
                ("category_targets", target_encode::params(*limit, *folds, *seed, cuts))
            }
        }
    }

    /// Returns whether the statistic reads `column` as strings.
    pub fn reads_text(&self, column: &str) -> bool {
        match self {
            Statistic::Values { .. } | Statistic::Words(_) | Statistic::Targets { .. } => true,
            Statistic::FewValues(_) | Statistic::WordVectors(_) => true,
            Statistic::Relations { texts, .. } => texts.iter().any(|text| text == column),
            _ => false,
        }
    }

    /// Returns whether the statistic reads the target, and therefore also weights and row IDs.
    pub fn reads_target(&self) -> bool {
        matches!(self, Statistic::Targets { .. } | Statistic::Relations { .. })
    }
}

/// Moments of a column that has at least one value and no infinite values.
pub struct Measured {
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
pub struct Seen {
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
pub type Component = (f64, Vec<f64>);

enum Answer {
    Moments(BTreeMap<String, ColumnMoments>),
    Quantiles(Vec<ColumnQuantiles>),
    Values(Vec<Seen>),
    Words(Vec<ColumnWords>),
    WordVectors(WordVectorsOutput),
    Targets(Vec<ColumnTargets>),
    Power(Vec<ColumnPower>),
    Covariance(CovarianceOutput),
    Relations(Vec<(String, Relation)>),
}

/// The computed statistic for one step, and the warnings raised while fitting the step.
pub struct Facts<'a> {
    place: &'a str,
    answer: Answer,
    /// Warnings raised while fitting.
    pub warnings: Vec<String>,
}

impl<'a> Facts<'a> {
    /// Decodes the result of [`FeatureStatistic::program`].
    ///
    /// # Errors
    /// Fails if the result belongs to another algorithm, or if there are no training rows.
    pub fn read(place: &'a str, statistic: &Statistic, result: Value) -> Result<Self, NotFitted> {
        let answer = match statistic {
            Statistic::Moments => Answer::Moments(moments(place, result)?.into_iter().map(|m| (m.name.clone(), m)).collect()),
            Statistic::Quantiles(_) => Answer::Quantiles(read::<QuantilesOutput>(place, result)?.columns),
            Statistic::Values { .. } | Statistic::FewValues(_) => Answer::Values(vocabulary(place, result)?),
            Statistic::Power(_) => Answer::Power(read::<PowerOutput>(place, result)?.columns),
            Statistic::Covariance => Answer::Covariance(read(place, result)?),
            Statistic::Relations { .. } => Answer::Relations(read::<RelationsOutput>(place, result)?.columns),
            Statistic::WordVectors(_) => Answer::WordVectors(read(place, result)?),
            Statistic::Words(_) => Answer::Words(read::<WordsOutput>(place, result)?.columns),
            Statistic::Targets { .. } => Answer::Targets(read::<CategoryTargetsOutput>(place, result)?.columns),
        };
        Ok(Self { place, answer, warnings: Vec::new() })
    }

    /// Returns the moments of a column.
    ///
    /// # Errors
    /// Fails if the column has no values, or if its values are infinite or too large.
    pub fn moments(&self, column: &str) -> Result<Measured, NotFitted> {
        let Answer::Moments(all) = &self.answer else { return Err(absent(self.place, column)) };
        let m = all.get(column).ok_or_else(|| absent(self.place, column))?;
        if m.infinite > 0 {
            return Err(infinite(self.place, column, m.infinite));
        }
        match (m.mean, m.variance, m.min, m.max) {
            (Some(mean), Some(variance), Some(min), Some(max)) => Ok(Measured { mean, variance, min, max }),
            _ if m.missing == m.rows => Err(all_missing(self.place, column)),
            _ => Err(too_large(self.place, column)),
        }
    }

    /// Returns the quantiles of a column, in the order of the probabilities.
    ///
    /// # Errors
    /// Fails if the column has no values, or if a quantile is infinite.
    pub fn quantiles(&self, column: &str) -> Result<Vec<f64>, NotFitted> {
        let Answer::Quantiles(all) = &self.answer else { return Err(absent(self.place, column)) };
        let found = all.iter().find(|c| c.name == column).filter(|c| !c.quantiles.is_empty());
        let values: Vec<f64> = found.ok_or_else(|| all_missing(self.place, column))?.quantiles.iter().map(|q| q.value).collect();
        self.finite(column, &values)?;
        Ok(values)
    }

    /// Returns the distinct values of a column.
    ///
    /// # Errors
    /// Fails if the column has no values.
    pub fn values(&self, column: &str) -> Result<&Seen, NotFitted> {
        let Answer::Values(all) = &self.answer else { return Err(absent(self.place, column)) };
        let seen = self::column(self.place, all, column)?;
        if seen.values.is_empty() { Err(all_missing(self.place, column)) } else { Ok(seen) }
    }

    /// Returns the distinct values of a column in byte order, or an empty list if there are too many.
    ///
    /// # Errors
    /// Fails if the result does not include the column.
    pub fn few_values(&self, column: &str) -> Result<Vec<String>, NotFitted> {
        let Answer::Values(all) = &self.answer else { return Err(absent(self.place, column)) };
        Ok(self::column(self.place, all, column)?.values.iter().map(|(value, _)| value.clone()).collect())
    }

    /// Returns the fitted power transform of a column.
    ///
    /// # Errors
    /// Fails if the column has no values, or has values outside the transform's domain.
    pub fn power(&self, column: &str) -> Result<&ColumnPower, NotFitted> {
        let Answer::Power(all) = &self.answer else { return Err(absent(self.place, column)) };
        if all.is_empty() {
            return Err(no_training_rows());
        }
        let found = all.iter().find(|power| power.name == column).ok_or_else(|| absent(self.place, column))?;
        match (found.odd, found.values) {
            (0, 0) => Err(all_missing(self.place, column)),
            (0, _) => Ok(found),
            (odd, _) => Err(NotFitted::Data(format!(
                "{}: column `{column}` has {odd} training rows that cannot be transformed: values must be finite, and positive for box-cox (`method: yeo-johnson` also accepts zero and negative values)",
                self.place
            ))),
        }
    }

    /// Returns the column means and the principal components, in order of decreasing variance.
    ///
    /// # Errors
    /// Fails if there are missing or infinite values, or fewer than two rows.
    pub fn components(&self, columns: &[String]) -> Result<(Vec<f64>, Vec<Component>), NotFitted> {
        let place = |name: &String| match &self.answer {
            Answer::Covariance(found) => found.columns.iter().position(|column| column == name).map(|at| (at, found)),
            _ => None,
        };
        let mut at = Vec::with_capacity(columns.len());
        for name in columns {
            let (place, found) = place(name).ok_or_else(|| absent(self.place, name))?;
            if found.odd[place] > 0 {
                return Err(NotFitted::Data(format!(
                    "{}: column `{name}` has {} missing or infinite values in the training rows: add an impute step before this one",
                    self.place, found.odd[place]
                )));
            }
            at.push(place);
        }
        let Answer::Covariance(found) = &self.answer else { return Err(no_training_rows()) };
        if found.rows < 2 || found.means.is_empty() {
            return Err(if found.rows == 0 {
                no_training_rows()
            } else if found.rows == 1 {
                self.refuse("at least two training rows are required, but there is only one")
            } else {
                self.refuse("other columns have missing values: add an impute step before this one")
            });
        }
        if found.products.is_empty() {
            return Err(too_large(self.place, &columns[0]));
        }
        let mut products = Symmetric::new(found.columns.len(), found.products.clone()).select(&at);
        products.scale(1.0 / (found.rows - 1) as f64);
        Ok((at.iter().map(|at| found.means[*at]).collect(), eigen(&products)))
    }

    /// Returns the association between a column and the target.
    ///
    /// # Errors
    /// Fails if there are no training rows.
    pub fn relation(&self, column: &str) -> Result<&Relation, NotFitted> {
        let Answer::Relations(all) = &self.answer else { return Err(absent(self.place, column)) };
        if all.is_empty() {
            return Err(no_training_rows());
        }
        all.iter().find(|(name, _)| name == column).map(|(_, relation)| relation).ok_or_else(|| absent(self.place, column))
    }

    /// Returns an error about the entire step.
    pub fn refuse(&self, what: &str) -> NotFitted {
        NotFitted::Data(format!("{}: {what}", self.place))
    }

    /// Records a warning about the entire step.
    pub fn say(&mut self, what: &str) {
        self.warnings.push(format!("{}: {what}", self.place));
    }

    /// Returns the vocabulary of a text column.
    ///
    /// # Errors
    /// Fails if the vocabulary is empty.
    pub fn words(&self, column: &str) -> Result<&ColumnWords, NotFitted> {
        let Answer::Words(all) = &self.answer else { return Err(absent(self.place, column)) };
        if all.is_empty() {
            return Err(no_training_rows());
        }
        let words = all.iter().find(|words| words.name == column).ok_or_else(|| absent(self.place, column))?;
        if words.terms.is_empty() {
            return Err(NotFitted::Data(format!(
                "{}: the vocabulary of column `{column}` is empty after reading {} training texts: lower `min_texts`, or check `pattern` and `stop_words`",
                self.place, words.texts
            )));
        }
        Ok(words)
    }

    /// Returns the word embeddings of a column.
    ///
    /// # Errors
    /// Fails if the vocabulary is empty.
    pub fn word_vectors(&self, column: &str) -> Result<&WordVectorsOutput, NotFitted> {
        let Answer::WordVectors(found) = &self.answer else { return Err(absent(self.place, column)) };
        if found.vectors.words().is_empty() {
            return Err(self.refuse(&format!(
                "the vocabulary of column `{column}` is empty: lower `min_count`, or check `pattern` and `stop_words`"
            )));
        }
        Ok(found)
    }

    /// Returns the target statistics for each category of a column.
    ///
    /// # Errors
    /// Fails if there are no training rows.
    pub fn targets(&self, column: &str) -> Result<&ColumnTargets, NotFitted> {
        let Answer::Targets(all) = &self.answer else { return Err(absent(self.place, column)) };
        if all.is_empty() {
            return Err(no_training_rows());
        }
        all.iter().find(|targets| targets.name == column).ok_or_else(|| absent(self.place, column))
    }

    /// Checks that fitted constants are finite, so that they can be stored in a pipeline.
    ///
    /// # Errors
    /// Fails if a constant is infinite or NaN.
    pub fn finite(&self, column: &str, constants: &[f64]) -> Result<(), NotFitted> {
        if constants.iter().all(|c| c.is_finite()) { Ok(()) } else { Err(too_large(self.place, column)) }
    }

    /// Records a warning about a column.
    pub fn warn(&mut self, column: &str, what: &str) {
        self.warnings.push(format!("{}: column `{column}` {what}", self.place));
    }
}

/// Deserializes the result of a distributed algorithm.
///
/// # Errors
/// Fails if the result is not a valid `T`.
pub fn read<T: DeserializeOwned>(label: &str, result: Value) -> Result<T, NotFitted> {
    serde_json::from_value(result).map_err(|source| NotFitted::Result { label: label.to_string(), source })
}

/// Decodes the moments of the training split.
fn moments(label: &str, result: Value) -> Result<Vec<ColumnMoments>, NotFitted> {
    let mut output: MomentsOutput = read(label, result)?;
    output.segments.remove(Segment::Train.name()).ok_or_else(no_training_rows)
}

/// Decodes the distinct values of each column.
///
/// # Errors
/// Fails if no rows were scanned.
pub fn vocabulary(label: &str, result: Value) -> Result<Vec<Seen>, NotFitted> {
    let output: VocabularyOutput = read(label, result)?;
    if output.columns.is_empty() {
        return Err(no_training_rows());
    }
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    let seen = output.columns.into_iter().map(|c| Seen {
        name: c.name,
        rows: c.rows,
        nulls: c.nulls,
        values: c.values.into_iter().map(|e| (text(e.value.0), e.count)).collect(),
    });
    Ok(seen.collect())
}

/// Finds the distinct values of one column.
///
/// # Errors
/// Fails if the column is absent, which means that the processes run different versions.
pub fn column<'a>(place: &str, all: &'a [Seen], name: &str) -> Result<&'a Seen, NotFitted> {
    all.iter().find(|s| s.name == name).ok_or_else(|| absent(place, name))
}

fn all_missing(place: &str, column: &str) -> NotFitted {
    NotFitted::Data(format!(
        "{place}: column `{column}` has no value in any training row; drop it, list it in columns.ignore, or impute a constant"
    ))
}

fn infinite(place: &str, column: &str, rows: u64) -> NotFitted {
    NotFitted::Data(format!(
        "{place}: column `{column}` is infinite in {rows} training rows; replace these values in a sql step before it"
    ))
}

fn too_large(place: &str, column: &str) -> NotFitted {
    NotFitted::Data(format!(
        "{place}: the values of column `{column}` are too large or too close together for 64-bit floats; rescale it in a sql step"
    ))
}

/// Returns the error for an empty training split.
pub fn no_training_rows() -> NotFitted {
    NotFitted::Data("the training split has no rows; check `split` and the result of `prepare`".into())
}

fn absent(place: &str, column: &str) -> NotFitted {
    NotFitted::Data(format!("{place}: column `{column}` is missing from the result; the coordinator and the workers run different versions"))
}
