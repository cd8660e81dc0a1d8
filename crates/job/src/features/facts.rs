//! What is measured of the training rows before a step can be applied, and what the answers say of a column.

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

/// Why nothing can be learnt from the rows. Retrying does not help.
#[derive(Debug, thiserror::Error)]
pub enum NotFitted {
    /// The data does not fit; the message says which column and what to do.
    #[error("{0}")]
    Data(String),
    /// The result of a program is not what the program writes: versions of the processes differ.
    #[error("malformed result of `{label}`: {source}")]
    Result {
        /// What was measured.
        label: String,
        /// What the decoder says.
        source: serde_json::Error,
    },
}

/// A statistic of the training rows, column by column.
#[derive(Debug, Clone, PartialEq)]
pub enum Statistic {
    /// Mean, variance, least and largest value of numbers.
    Moments,
    /// Exact quantiles of numbers at these probabilities.
    Quantiles(Vec<f64>),
    /// The power that makes numbers most like normal ones.
    Power(Family),
    /// Means and covariances of numbers.
    Covariance,
    /// What columns have to do with the target.
    Relations {
        /// Most values of a column of categories.
        limit: u64,
        /// Columns that are read as categories.
        texts: Vec<String>,
    },
    /// The distinct values as canonical text, with their rows.
    Values {
        /// Most distinct values of a column.
        limit: u64,
        /// What to do about more.
        advice: Option<&'static str>,
    },
    /// The distinct values of columns that have no more than so many.
    FewValues(u64),
    /// Vectors of the words of one column.
    WordVectors(Box<Asked>),
    /// The terms of texts.
    Words(Chosen),
    /// The target where each distinct value stands, by fold ([`super::op::Crossed`]).
    Targets {
        /// Most distinct values of a column.
        limit: u64,
        /// Number of folds.
        folds: u32,
        /// Their seed.
        seed: u64,
        /// Times at which they begin, in a split by time.
        cuts: Vec<i64>,
    },
}

impl Statistic {
    /// The program that measures it, with its parameters.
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

    /// Whether it reads a column as text.
    pub fn reads_text(&self, column: &str) -> bool {
        match self {
            Statistic::Values { .. } | Statistic::Words(_) | Statistic::Targets { .. } => true,
            Statistic::FewValues(_) | Statistic::WordVectors(_) => true,
            Statistic::Relations { texts, .. } => texts.iter().any(|text| text == column),
            _ => false,
        }
    }

    /// Whether it reads the target, and with it weights and row ids.
    pub fn reads_target(&self) -> bool {
        matches!(self, Statistic::Targets { .. } | Statistic::Relations { .. })
    }
}

/// Moments of a column that has finite values only, and at least one.
pub struct Measured {
    /// Mean.
    pub mean: f64,
    /// Variance, ddof 0.
    pub variance: f64,
    /// Least value.
    pub min: f64,
    /// Largest value.
    pub max: f64,
}

/// Distinct values of a column.
pub struct Seen {
    /// The column.
    pub name: String,
    /// Rows looked at.
    pub rows: u64,
    /// Rows without a value.
    pub nulls: u64,
    /// Canonical text and number of rows, bytewise ascending.
    pub values: Vec<(String, u64)>,
}

/// The variance in a direction, and the direction.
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

/// What was measured for a step.
pub struct Facts<'a> {
    place: &'a str,
    answer: Answer,
    /// What works but deserves a look.
    pub warnings: Vec<String>,
}

impl<'a> Facts<'a> {
    /// Reads the result of [`Statistic::program`].
    ///
    /// # Errors
    /// The result is another program's, or no row trains.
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

    /// Moments of a column.
    ///
    /// # Errors
    /// Nothing can be learnt from its values: there are none, or they are infinite or too large.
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

    /// Quantiles of a column, in the order of the probabilities.
    ///
    /// # Errors
    /// It has no values, or a quantile is infinite.
    pub fn quantiles(&self, column: &str) -> Result<Vec<f64>, NotFitted> {
        let Answer::Quantiles(all) = &self.answer else { return Err(absent(self.place, column)) };
        let found = all.iter().find(|c| c.name == column).filter(|c| !c.quantiles.is_empty());
        let values: Vec<f64> = found.ok_or_else(|| all_missing(self.place, column))?.quantiles.iter().map(|q| q.value).collect();
        self.finite(column, &values)?;
        Ok(values)
    }

    /// Distinct values of a column.
    ///
    /// # Errors
    /// It has none.
    pub fn values(&self, column: &str) -> Result<&Seen, NotFitted> {
        let Answer::Values(all) = &self.answer else { return Err(absent(self.place, column)) };
        let seen = self::column(self.place, all, column)?;
        if seen.values.is_empty() { Err(all_missing(self.place, column)) } else { Ok(seen) }
    }

    /// Distinct values of a column in bytewise order; none where it has too many.
    ///
    /// # Errors
    /// It was not measured.
    pub fn few_values(&self, column: &str) -> Result<Vec<String>, NotFitted> {
        let Answer::Values(all) = &self.answer else { return Err(absent(self.place, column)) };
        Ok(self::column(self.place, all, column)?.values.iter().map(|(value, _)| value.clone()).collect())
    }

    /// The power of a column.
    ///
    /// # Errors
    /// It has no values, or some that cannot be transformed.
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
                "{}: column `{column}` has {odd} training rows that cannot be transformed: infinite ones, or for box-cox those not above 0 \
                 (`method: yeo-johnson` takes them)",
                self.place
            ))),
        }
    }

    /// Means of columns, and their principal components: variance and direction, the greatest variance first.
    ///
    /// # Errors
    /// There are missing or infinite values, or no rows.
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
                    "{}: column `{name}` has {} missing or infinite values in the training rows: add an impute step before",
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
                self.refuse("one training row has no directions: it takes two or more")
            } else {
                self.refuse("other columns have missing values: impute them before")
            });
        }
        if found.products.is_empty() {
            return Err(too_large(self.place, &columns[0]));
        }
        let mut products = Symmetric::new(found.columns.len(), found.products.clone()).select(&at);
        products.scale(1.0 / (found.rows - 1) as f64);
        Ok((at.iter().map(|at| found.means[*at]).collect(), eigen(&products)))
    }

    /// What a column has to do with the target.
    ///
    /// # Errors
    /// No row trains.
    pub fn relation(&self, column: &str) -> Result<&Relation, NotFitted> {
        let Answer::Relations(all) = &self.answer else { return Err(absent(self.place, column)) };
        if all.is_empty() {
            return Err(no_training_rows());
        }
        all.iter().find(|(name, _)| name == column).map(|(_, relation)| relation).ok_or_else(|| absent(self.place, column))
    }

    /// The error of a step as a whole.
    pub fn refuse(&self, what: &str) -> NotFitted {
        NotFitted::Data(format!("{}: {what}", self.place))
    }

    /// Says something of the step as a whole.
    pub fn say(&mut self, what: &str) {
        self.warnings.push(format!("{}: {what}", self.place));
    }

    /// Terms of the texts of a column.
    ///
    /// # Errors
    /// It has none.
    pub fn words(&self, column: &str) -> Result<&ColumnWords, NotFitted> {
        let Answer::Words(all) = &self.answer else { return Err(absent(self.place, column)) };
        if all.is_empty() {
            return Err(no_training_rows());
        }
        let words = all.iter().find(|words| words.name == column).ok_or_else(|| absent(self.place, column))?;
        if words.terms.is_empty() {
            return Err(NotFitted::Data(format!(
                "{}: no term of column `{column}` is left in {} training texts: lower `min_texts`, or look at `pattern` and `stop_words`",
                self.place, words.texts
            )));
        }
        Ok(words)
    }

    /// Vectors of the words of a column.
    ///
    /// # Errors
    /// It has none.
    pub fn word_vectors(&self, column: &str) -> Result<&WordVectorsOutput, NotFitted> {
        let Answer::WordVectors(found) = &self.answer else { return Err(absent(self.place, column)) };
        if found.vectors.words().is_empty() {
            return Err(self.refuse(&format!(
                "no word of column `{column}` is left in the training texts: lower `min_count`, or look at `pattern` and `stop_words`"
            )));
        }
        Ok(found)
    }

    /// Targets of the distinct values of a column.
    ///
    /// # Errors
    /// No row trains.
    pub fn targets(&self, column: &str) -> Result<&ColumnTargets, NotFitted> {
        let Answer::Targets(all) = &self.answer else { return Err(absent(self.place, column)) };
        if all.is_empty() {
            return Err(no_training_rows());
        }
        all.iter().find(|targets| targets.name == column).ok_or_else(|| absent(self.place, column))
    }

    /// Constants that a pipeline can hold.
    ///
    /// # Errors
    /// One is not finite.
    pub fn finite(&self, column: &str, constants: &[f64]) -> Result<(), NotFitted> {
        if constants.iter().all(|c| c.is_finite()) { Ok(()) } else { Err(too_large(self.place, column)) }
    }

    /// Says something of a column that works but deserves a look.
    pub fn warn(&mut self, column: &str, what: &str) {
        self.warnings.push(format!("{}: column `{column}` {what}", self.place));
    }
}

/// A program's result as its own type.
///
/// # Errors
/// It is not of that type.
pub fn read<T: DeserializeOwned>(label: &str, result: Value) -> Result<T, NotFitted> {
    serde_json::from_value(result).map_err(|source| NotFitted::Result { label: label.to_string(), source })
}

/// Moments of the training rows.
fn moments(label: &str, result: Value) -> Result<Vec<ColumnMoments>, NotFitted> {
    let mut output: MomentsOutput = read(label, result)?;
    output.segments.remove(Segment::Train.name()).ok_or_else(no_training_rows)
}

/// Vocabularies of the rows that were asked for.
///
/// # Errors
/// There was no row.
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

/// One column of a vocabulary.
///
/// # Errors
/// It is not there: versions of the processes differ.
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

/// The one message for a training segment without rows.
pub fn no_training_rows() -> NotFitted {
    NotFitted::Data("no row is in the training segment; check `split` and what `prepare` gives".into())
}

fn absent(place: &str, column: &str) -> NotFitted {
    NotFitted::Data(format!("{place}: the result says nothing of column `{column}`; coordinator and workers differ in version"))
}
