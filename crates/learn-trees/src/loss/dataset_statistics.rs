//! Dataset statistics for tree learners, computed in the first pass over the data.
//!
//! They provide the counts of invalid values for validation, the weights and sums for the base score, and the category
//! frequencies for binning.

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::query_group::{self, query_ranges};
use sheaf_learn_core::shard::{DataSplit, EncodedColumn, EncodedSchema, EncodedShard, F32Column, FeatureKind};
use sheaf_numeric::math;

use super::exact_sum::ExactSum;
use super::objective::{LinkFunction, TargetDomain, TreeObjective};
use super::ranking_gradients::NO_QUERY;
use super::weight_histogram::WeightHistogram;
use crate::MAX_SHARD_ROWS;
use crate::binning::category_folds::CopyEvidence;

/// The minimum class frequency used for the base score, as in LightGBM.
const MIN_CLASS_FRACTION: f64 = 1e-15;

/// Mergeable statistics of the training and validation rows. The `serde` names are kept for compatibility with stored
/// checkpoints.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct TreeDatasetStatistics {
    /// Training rows.
    pub rows: u64,
    /// Shards with training or validation rows.
    pub shards: u32,
    /// Training rows without a finite target.
    #[serde(rename = "bad_targets")]
    pub invalid_targets: u64,
    /// Training rows with a missing, infinite or negative weight.
    #[serde(rename = "bad_weights")]
    pub invalid_weights: u64,
    /// Training rows without a finite offset.
    #[serde(rename = "bad_offsets")]
    pub invalid_offsets: u64,
    /// Training rows whose target is outside the objective's domain.
    #[serde(rename = "odd_targets")]
    pub out_of_domain_targets: u64,
    /// The training weight of each class. For regression, the two entries are for targets up to 1/2 and above it. For
    /// ranking, they are the weight of the training queries and 0.
    pub weights: Vec<ExactSum>,
    /// Weight of the training rows.
    #[serde(rename = "weight")]
    pub train_weight: ExactSum,
    /// Σ weight · target.
    #[serde(rename = "target")]
    pub weighted_target_sum: ExactSum,
    /// Σ weight · |target|.
    pub absolute_target_sum: ExactSum,
    /// The weighted sum of the offsets, or of their exponentials for the log link.
    pub exposure: ExactSum,
    /// Weight of the validation rows, or queries.
    #[serde(rename = "validation")]
    pub validation_weight: ExactSum,
    /// Validation rows.
    pub validation_rows: u64,
    /// The training row count of each category of each feature. The list is empty for a numeric feature. For a sparse
    /// feature, its only element is the number of stored entries.
    #[serde(rename = "slots")]
    pub category_counts: Vec<Vec<u64>>,
    /// An upper bound on each feature's number of training rows that are not zero.
    pub max_nonzeros: Vec<u64>,
    /// Validation and test rows.
    pub(crate) held_out_rows: u64,
    /// For each feature, those of them whose category is unknown. They only serve a warning.
    pub(crate) unseen_rows: Vec<u64>,
    pub(crate) weight_histogram: WeightHistogram,
    pub(crate) copy_evidence: CopyEvidence,
    /// The effective number of training rows: (Σ |d|)² / Σ d² for the deviations d of each shard's targets from their mean.
    pub(crate) effective_rows: u64,
}

impl TreeDatasetStatistics {
    /// Computes the statistics of a shard.
    ///
    /// # Errors
    /// Returns an error if the shard does not match the schema or objective.
    pub fn from_shard(schema: &EncodedSchema, objective: TreeObjective, shard: &EncodedShard) -> Result<Self, LearnError> {
        check_shape(schema, shard)?;
        let Some(target) = &shard.target else {
            return Err(LearnError::Data("there is no target: name the column in `columns.target`".into()));
        };
        if objective.outputs() > 1 && shard.offset.is_some() {
            let message = "offsets are not supported for multiclass targets: leave out `columns.offset`";
            return Err(LearnError::Data(message.into()));
        }
        let weight = |row: usize| shard.weight.as_ref().map_or(1.0, |w| w[row]);
        let offset = |row: usize| shard.offset.as_ref().map_or(0.0, |o| o[row]);
        let train = shard.range(DataSplit::Train);
        let mut stats =
            Self { rows: train.len() as u64, shards: u32::from(shard.range(DataSplit::Validation).end > 0), ..Self::default() };
        let (mut weights, mut total_weight, mut target_sum, mut exposure) =
            (vec![0.0; objective.outputs().max(2)], 0.0, 0.0, 0.0);
        for row in train.clone() {
            let (y, w, o) = (target[row], weight(row), offset(row));
            stats.invalid_targets += u64::from(!y.is_finite());
            stats.invalid_weights += u64::from(!(w.is_finite() && w >= 0.0));
            stats.invalid_offsets += u64::from(!o.is_finite());
            stats.out_of_domain_targets += u64::from(y.is_finite() && !is_in_domain(objective.target_domain(), y));
            let class = if objective.outputs() > 1 { y as usize } else { usize::from(y > 0.5) };
            weights[class.min(objective.outputs().max(2) - 1)] += w;
            total_weight += w;
            target_sum += w * y;
            // The offsets enter the base score through the link function.
            exposure += match objective.link() {
                LinkFunction::Identity | LinkFunction::Probability => w * o,
                LinkFunction::Log => w * math::exp(o),
                _ => 0.0,
            };
        }
        stats.weights = weights.into_iter().map(ExactSum::from_value).collect();
        stats.train_weight = ExactSum::from_value(total_weight);
        stats.weighted_target_sum = ExactSum::from_value(target_sum);
        stats.absolute_target_sum = ExactSum::from_value(train.clone().map(|row| weight(row) * target[row].abs()).sum());
        stats.exposure = ExactSum::from_value(exposure);
        let validation = shard.range(DataSplit::Validation);
        stats.validation_rows = validation.len() as u64;
        stats.validation_weight =
            ExactSum::from_value(validation.filter(|&r| is_valid_row(target[r], weight(r))).map(weight).sum());
        if objective.ranking().is_some() {
            stats.use_query_weights(objective, shard, target)?;
        }
        stats.category_counts =
            schema.features.iter().zip(&shard.columns).map(|(f, c)| count_categories(&f.kind, c, &train)).collect();
        stats.max_nonzeros = shard.columns.iter().map(|column| bound_nonzeros(column, train.clone())).collect();
        stats.weight_histogram =
            shard.weight.as_ref().map(|weights| WeightHistogram::new(&weights[train.clone()])).unwrap_or_default();
        stats.held_out_rows = (shard.rows - train.end) as u64;
        let count_unseen = |(column, counts): (&EncodedColumn, &Vec<u64>)| match column {
            EncodedColumn::Code(codes) => codes[train.end..].iter().filter(|code| **code as usize >= counts.len()).count() as u64,
            _ => 0,
        };
        stats.unseen_rows = shard.columns.iter().zip(&stats.category_counts).map(count_unseen).collect();
        Ok(stats)
    }

    /// Adds what only category statistics need to the statistics of a shard.
    pub(crate) fn inspect_rows(&mut self, shard: &EncodedShard) {
        let Some(target) = &shard.target else { return };
        let target = &target[shard.range(DataSplit::Train)];
        let mean = target.iter().sum::<f64>() / target.len() as f64;
        let [absolute, squares] = target.iter().map(|y| y - mean).fold([0.0; 2], |[a, b], d| [a + d.abs(), b + d * d]);
        self.effective_rows = ((absolute * absolute / squares) as u64).min(self.rows);
        self.copy_evidence = CopyEvidence::new(shard, &self.category_counts);
    }

    /// Returns the factor by which a few extreme weights inflate the mean weight. It is 1 if there are none.
    pub(crate) fn compute_weight_inflation(&self) -> f64 {
        self.weight_histogram.compute_inflation(self.train_weight.value())
    }

    /// Replaces the row weights with query weights. Invalid validation rows are an error here, because their whole
    /// query could not be evaluated.
    fn use_query_weights(&mut self, objective: TreeObjective, shard: &EncodedShard, target: &[f64]) -> Result<(), LearnError> {
        let Some(query) = shard.query.as_ref().filter(|query| query.len() == shard.rows) else {
            return Err(LearnError::Data(NO_QUERY.into()));
        };
        let validation = shard.range(DataSplit::Validation);
        let weight = |row: usize| shard.weight.as_ref().map_or(1.0, |w| w[row]);
        let invalid_rows =
            |row: &usize| !is_valid_row(target[*row], weight(*row)) || !is_in_domain(objective.target_domain(), target[*row]);
        let invalid_rows = validation.clone().filter(invalid_rows).count();
        if invalid_rows > 0 {
            let message = format!(
                "{invalid_rows} validation rows of shard {} have a target or weight that is invalid for ranking",
                shard.index
            );
            return Err(LearnError::Data(format!("{message}: correct them in `prepare`")));
        }
        let total_query_weight =
            |rows| query_ranges(query, rows).map(|rows| query_group::query_weight(shard.weight.as_ref().map(|w| &w[rows]))).sum();
        self.weights = vec![ExactSum::from_value(total_query_weight(shard.range(DataSplit::Train))), ExactSum::default()];
        self.validation_weight = ExactSum::from_value(total_query_weight(validation));
        Ok(())
    }

    /// Returns whether both have the same numbers of classes and categories.
    pub fn has_same_shape(&self, other: &Self) -> bool {
        self.weights.len() == other.weights.len()
            && self.category_counts.iter().map(Vec::len).eq(other.category_counts.iter().map(Vec::len))
    }

    /// Adds the statistics of other shards.
    pub fn merge(&mut self, other: Self) {
        self.rows += other.rows;
        self.shards += other.shards;
        self.invalid_targets += other.invalid_targets;
        self.invalid_weights += other.invalid_weights;
        self.invalid_offsets += other.invalid_offsets;
        self.out_of_domain_targets += other.out_of_domain_targets;
        self.weights.iter_mut().zip(&other.weights).for_each(|(a, b)| a.merge(b));
        self.train_weight.merge(&other.train_weight);
        self.weighted_target_sum.merge(&other.weighted_target_sum);
        self.absolute_target_sum.merge(&other.absolute_target_sum);
        self.exposure.merge(&other.exposure);
        self.validation_weight.merge(&other.validation_weight);
        self.validation_rows += other.validation_rows;
        self.held_out_rows += other.held_out_rows;
        self.unseen_rows.iter_mut().zip(other.unseen_rows).for_each(|(a, b)| *a += b);
        self.weight_histogram.merge(other.weight_histogram);
        self.copy_evidence.merge(&other.copy_evidence);
        self.effective_rows += other.effective_rows;
        self.max_nonzeros.iter_mut().zip(other.max_nonzeros).for_each(|(a, b)| *a += b);
        for (a, b) in self.category_counts.iter_mut().zip(other.category_counts) {
            a.iter_mut().zip(b).for_each(|(a, b)| *a += b);
        }
    }

    /// Checks that the data is valid for training.
    ///
    /// # Errors
    /// Returns an error that describes the first problem found and how to fix it.
    pub fn check(&self, schema: &EncodedSchema, objective: TreeObjective) -> Result<(), LearnError> {
        let data_error = |message: String| Err(LearnError::Data(message));
        let total = self.rows;
        // The problem and the remedy to report for targets outside the objective's domain.
        let out_of_domain = match objective.target_domain() {
            TargetDomain::Any | TargetDomain::Binary => {
                ("rows have a target other than 0 and 1", "use regression, or set `columns.positive`")
            }
            TargetDomain::NonNegative => ("rows have a negative target", "use another objective"),
            TargetDomain::Positive => ("rows have a target that is not positive", "use another objective"),
            TargetDomain::RelevanceLabels(1) => ("rows have a target other than 0 and 1", "use `lambdarank` for graded labels"),
            TargetDomain::RelevanceLabels(_) => {
                ("rows have a target that is not an integer from 0 to 31", "convert the labels in `prepare`")
            }
            TargetDomain::ClassIndex(_) => ("rows have a target that is none of the classes", "filter them in `prepare`"),
        };
        let counts = [
            (self.invalid_targets, "rows have no finite target", "filter them in `prepare`"),
            (self.invalid_weights, "rows have a missing, infinite or negative weight", "correct them in `prepare`"),
            (self.invalid_offsets, "rows have no finite offset", "correct them in `prepare`"),
            (self.out_of_domain_targets, out_of_domain.0, out_of_domain.1),
        ];
        if total == 0 {
            return data_error("there are no training rows".into());
        }
        if let Some((count, problem, remedy)) = counts.into_iter().find(|(count, _, _)| *count > 0) {
            return data_error(format!("{count} of {total} training {problem}: {remedy}"));
        }
        let weights = self.class_weights();
        if weights.iter().all(|&w| w == 0.0) {
            return data_error(format!("the weights of all {total} training rows are 0"));
        }
        if !weights.iter().sum::<f64>().is_finite()
            || !self.weighted_target_sum.value().is_finite()
            || !self.absolute_target_sum.value().is_finite()
            || !self.exposure.value().is_finite()
        {
            return data_error("the sum of the targets, weights or offsets overflows: scale them down".into());
        }
        let present_classes: Vec<usize> = (0..weights.len()).filter(|&class| weights[class] > 0.0).collect();
        let required = match objective.target_domain() {
            TargetDomain::Binary => Some("both classes"),
            TargetDomain::ClassIndex(_) => Some("at least two classes"),
            TargetDomain::Any | TargetDomain::NonNegative | TargetDomain::Positive | TargetDomain::RelevanceLabels(_) => None,
        };
        // It is an error if a classifier has only one class with a positive weight.
        let (&[only_class], Some(required)) = (present_classes.as_slice(), required) else {
            return self.check_mean(objective);
        };
        let only_class = schema.classes.get(only_class).map_or_else(|| only_class.to_string(), Clone::clone);
        data_error(format!(
            "all {total} training rows with a positive weight have the target `{only_class}`: a classifier needs {required}"
        ))
    }

    /// Checks that the mean target is positive if the link function takes its logarithm.
    fn check_mean(&self, objective: TreeObjective) -> Result<(), LearnError> {
        if objective.link() == LinkFunction::Log && self.weighted_target_sum.value() <= 0.0 {
            return Err(LearnError::Data("all targets are 0: there is nothing to learn".into()));
        }
        Ok(())
    }

    /// Returns the training weight of each class.
    pub fn class_weights(&self) -> Vec<f64> {
        self.weights.iter().map(ExactSum::value).collect()
    }

    /// Returns the training weight of each class, multiplied by the class weights `factors`.
    pub fn scaled_class_weights(&self, factors: Option<&[f64]>) -> Vec<f64> {
        let mut weights = self.class_weights();
        weights.iter_mut().zip(factors.unwrap_or_default()).for_each(|(w, f)| *w *= f);
        weights
    }

    /// Returns the base scores: the link function of the mean target, or of each class's frequency.
    pub fn base_scores(&self, objective: TreeObjective, factors: Option<&[f64]>) -> Vec<f64> {
        if objective.ranking().is_some() {
            return vec![0.0];
        }
        let mean = |weight: f64| (self.weighted_target_sum.value() - self.exposure.value()) / weight;
        let weights = self.scaled_class_weights(factors);
        let fractions = || {
            let total_weight: f64 = weights.iter().sum();
            weights.iter().map(move |w| w / total_weight)
        };
        match objective.link() {
            LinkFunction::Identity | LinkFunction::Probability => vec![mean(self.class_weights().iter().sum())],
            LinkFunction::Log => vec![math::ln(self.weighted_target_sum.value() / self.exposure.value())],
            LinkFunction::Logistic => vec![math::ln(weights[1] / weights[0])],
            LinkFunction::Softmax => fractions()
                .map(|fraction| math::ln(if fraction > MIN_CLASS_FRACTION { fraction } else { MIN_CLASS_FRACTION }))
                .collect(),
            LinkFunction::Normalize => fractions().collect(),
            // Only imported models use these.
            _ => vec![0.0],
        }
    }
}

/// Returns whether a validation row has a valid target and weight.
pub fn is_valid_row(target: f64, weight: f64) -> bool {
    target.is_finite() && weight.is_finite() && weight >= 0.0
}

fn is_in_domain(targets: TargetDomain, y: f64) -> bool {
    match targets {
        TargetDomain::Any => true,
        TargetDomain::Binary => y == 0.0 || y == 1.0,
        TargetDomain::NonNegative => y >= 0.0,
        TargetDomain::Positive => y > 0.0,
        TargetDomain::RelevanceLabels(max) => query_group::is_relevance_label(y, max),
        TargetDomain::ClassIndex(classes) => y >= 0.0 && y < f64::from(classes) && y.fract() == 0.0,
    }
}

/// Checks that a shard has the schema's columns, all of the same length.
///
/// # Errors
/// Returns an error that describes the mismatch.
pub(crate) fn check_shape(schema: &EncodedSchema, shard: &EncodedShard) -> Result<(), LearnError> {
    let index = shard.index;
    if shard.columns.len() != schema.features.len() {
        let (actual, expected) = (shard.columns.len(), schema.features.len());
        return Err(LearnError::Data(format!("shard {index} has {actual} feature columns, the schema has {expected}")));
    }
    if shard.rows > MAX_SHARD_ROWS {
        return Err(LearnError::Data(format!(
            "shard {index} has {} rows, but tree learners support at most {MAX_SHARD_ROWS} rows per shard",
            shard.rows
        )));
    }
    for (role, values) in [("target", &shard.target), ("weight", &shard.weight), ("offset", &shard.offset)] {
        if let Some(values) = values.as_ref().filter(|v| v.len() != shard.rows) {
            return Err(LearnError::Data(format!("shard {index} has {} {role}s for {} rows", values.len(), shard.rows)));
        }
    }
    for (feature, column) in schema.features.iter().zip(&shard.columns) {
        let problem = match (column, &feature.kind) {
            (EncodedColumn::F32(x), FeatureKind::Numeric { .. }) if x.len() == shard.rows => continue,
            (EncodedColumn::F64(x), FeatureKind::Numeric { .. }) if x.len() == shard.rows => continue,
            (EncodedColumn::Code(x), FeatureKind::Categorical { .. }) if x.len() == shard.rows => continue,
            (EncodedColumn::Sparse { offsets, .. } | EncodedColumn::Packed { offsets, .. }, kind)
                if kind.is_sparse() && offsets.len() == shard.rows + 1 =>
            {
                continue;
            }
            (EncodedColumn::Bytes { .. }, _) => {
                "a string column cannot be used as a feature; encode it (one_hot, hash) or drop it"
            }
            _ => "the encoding does not match the schema",
        };
        return Err(LearnError::Data(format!("column `{}` of shard {index}: {problem}", feature.name)));
    }
    Ok(())
}

/// Counts the values other than zero in a numeric column, however it is stored. Returns the number of rows for any other.
fn bound_nonzeros(column: &EncodedColumn, rows: std::ops::Range<usize>) -> u64 {
    match column {
        EncodedColumn::F32(F32Column::Narrow(column)) => {
            column.count_values(rows).into_iter().filter(|(value, _)| *value != 0.0).map(|(_, count)| count).sum()
        }
        EncodedColumn::F32(F32Column::Plain(values)) => values[rows].iter().filter(|value| **value != 0.0).count() as u64,
        EncodedColumn::F64(values) => values[rows].iter().filter(|value| **value != 0.0).count() as u64,
        _ => rows.len() as u64,
    }
}

/// Returns the element of [`TreeDatasetStatistics::category_counts`] for one feature.
fn count_categories(kind: &FeatureKind, column: &EncodedColumn, rows: &std::ops::Range<usize>) -> Vec<u64> {
    if let EncodedColumn::Sparse { offsets, .. } | EncodedColumn::Packed { offsets, .. } = column {
        return vec![u64::from(offsets[rows.end] - offsets[rows.start])];
    }
    let (FeatureKind::Categorical { names }, EncodedColumn::Code(codes)) = (kind, column) else { return Vec::new() };
    let mut counts = vec![0; names.len()];
    for &code in &codes[rows.clone()] {
        if let Some(count) = counts.get_mut(code as usize) {
            *count += 1;
        }
    }
    counts
}
