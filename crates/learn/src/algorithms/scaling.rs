//! Feature standardization for linear models.
//!
//! The dataset statistics determine the space in which a model is fitted: every feature is scaled, and centered if
//! there is an intercept. This module also converts the penalties into that space, and the coefficients back out of it.

use serde::{Deserialize, Serialize};

use crate::algorithm::{LearnError, MergeablePartial};
use crate::kernels::{DesignStatistics, FeatureMoments, SparseSums};
use crate::model::feature_shifts_and_scales;
use crate::shard::{EncodedSchema, FeatureKind};

/// The transform from a stored value x_j to the optimizer's feature t_j = (x_j − centre_j) · factor_j.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FeatureScaling {
    /// The value subtracted from each feature.
    pub centre: Vec<f64>,
    /// The factor applied after centering; 0 for an uninformative feature.
    pub factor: Vec<f64>,
    /// The penalty factor: the penalty applies to the coefficient of t_j multiplied by this.
    pub penalised: Vec<f64>,
    /// The sum of the row weights, including class weights.
    pub weight: f64,
    /// The weight multipliers of the two classes, if class weights are set.
    pub class_weight: Option<[f64; 2]>,
    /// The total weight of each class, including class weights. For regression, the total weight of all rows.
    pub class_totals: Vec<f64>,
    /// Weighted mean of target − offset.
    pub target_mean: f64,
    /// Whether each feature is constant.
    pub constant: Vec<bool>,
    /// The strength of the L2 penalty.
    pub l2: f64,
    /// The weighted mean of each feature's stored values.
    pub mean: Vec<f64>,
}

/// The class weighting scheme.
#[derive(Debug, Clone, PartialEq)]
pub enum ClassWeight {
    /// The row weights are used unchanged.
    None,
    /// All classes get the same total weight: the multiplier is total / (number of classes · total of the class).
    Balanced,
    /// Explicit multipliers, in class order.
    Given(Vec<f64>),
}

/// The options of a linear model that affect the scaling.
#[derive(Debug, Clone, Copy)]
pub struct ScalingOptions<'a> {
    /// Whether to fit an intercept.
    pub fit_intercept: bool,
    /// Whether the penalties apply to standardized features. By default, sparse features are exempt, because
    /// standardizing them would inflate the rare ones.
    pub standardization: Option<bool>,
    /// The class weights.
    pub class_weight: &'a ClassWeight,
    /// The strength of the L2 penalty; the default is [`default_l2`].
    pub l2: Option<f64>,
}

/// Returns the default L2 penalty: 0 for dense data, otherwise the mean of ‖x‖² over the sparse features of a row,
/// divided by the number of rows.
///
/// This is the default of SVMlight (`svm_learn`, `-c`: "default [avg. x*x]^-1", Joachims 1999). It adapts to the number
/// of hashed columns and to the term weighting.
fn default_l2(survey: &DesignStatistics, squares: &[f64], weight: f64) -> f64 {
    squares.iter().sum::<f64>() / weight / survey.rows as f64
}

/// The statistics of one feature index.
struct FeatureSummary {
    mean: f64,
    variance: f64,
    constant: bool,
    sparse: bool,
}

/// A sparse feature is treated as constant if its variance is at most this fraction of its mean square.
const ROUNDING: f64 = 1e-12;

/// Returns the statistics of every feature index, in schema order.
fn summarize_features(
    schema: &EncodedSchema,
    survey: &DesignStatistics,
    all: &FeatureMoments,
    sums: &SparseSums,
) -> Vec<FeatureSummary> {
    let (mut dense, mut sparse) = (0..survey.low.len(), 0..sums.linear.len());
    let summarize_dense = |j: usize| FeatureSummary {
        mean: all.mean[j],
        variance: all.deviation[j] / all.weight,
        constant: survey.low[j] >= survey.high[j],
        sparse: false,
    };
    let summarize_sparse = |j: usize| {
        let (mean, square) = (sums.linear[j] / all.weight, sums.squares[j] / all.weight);
        let variance = square - mean * mean;
        let constant = variance <= ROUNDING * square;
        FeatureSummary { mean, variance: if constant { 0.0 } else { variance }, constant, sparse: true }
    };
    let mut out = Vec::with_capacity(schema.width());
    for feature in &schema.features {
        let width = feature.kind.width();
        if feature.kind.is_sparse() {
            out.extend(sparse.by_ref().take(width).map(summarize_sparse));
        } else {
            out.extend(dense.by_ref().take(width).map(summarize_dense));
        }
    }
    out
}

/// Returns, for each feature index, whether it belongs to a numeric column. The kernels shift only those.
pub fn numeric_feature_mask(schema: &EncodedSchema) -> Vec<bool> {
    let mut numeric = Vec::with_capacity(schema.width());
    for feature in &schema.features {
        numeric.resize(numeric.len() + feature.kind.width(), matches!(feature.kind, FeatureKind::Numeric { .. }));
    }
    numeric
}

/// Checks the dataset statistics for invalid features, targets, weights and offsets, and for a single class.
pub fn check_training_data(schema: &EncodedSchema, survey: &DesignStatistics) -> Result<(), LearnError> {
    let data = |message: String| Err(LearnError::Data(message));
    let rows = survey.rows;
    for (feature, &bad) in schema.features.iter().zip(&survey.bad_values) {
        if bad > 0 {
            let name = &feature.name;
            return data(format!(
                "feature `{name}` has {bad} missing or infinite values in {rows} training rows: add an impute step for \
                 missing values; infinite values usually come from division by zero, which NULLIF in the `sql` step or in \
                 `prepare` avoids"
            ));
        }
    }
    let counts = [
        (survey.bad_targets, "rows have no finite target", "filter them in `prepare`"),
        (survey.bad_weights, "rows have a missing, infinite or negative weight", "correct them in `prepare`"),
        (survey.bad_offsets, "rows have no finite offset", "correct them in `prepare`"),
        (survey.odd_targets, "rows have a target other than 0 and 1", "use regression, or set `columns.positive`"),
    ];
    match counts.into_iter().find(|(count, _, _)| *count > 0) {
        Some((count, what, remedy)) => data(format!("{count} of {rows} training {what}: {remedy}")),
        None if survey.classes.iter().all(|c| c.weight == 0.0) => data(format!("the weights of all {rows} training rows are 0")),
        None => check_both_classes_present(schema, survey),
    }
}

fn check_both_classes_present(schema: &EncodedSchema, survey: &DesignStatistics) -> Result<(), LearnError> {
    let Some(empty) = survey.classes.iter().position(|c| c.weight == 0.0) else { return Ok(()) };
    let only = schema.classes.get(1 - empty).map_or_else(|| (1 - empty).to_string(), Clone::clone);
    Err(LearnError::Data(format!(
        "all {} training rows with a positive weight have the target `{only}`: a classifier needs both classes",
        survey.rows
    )))
}

impl FeatureScaling {
    /// Creates the scaling from statistics that passed [`check_training_data`]. Fails if the variance of a column
    /// overflows.
    pub fn new(schema: &EncodedSchema, survey: &DesignStatistics, options: ScalingOptions<'_>) -> Result<Self, LearnError> {
        let class_weight = class_factors(survey, options.class_weight);
        let totals = weighted_moments(survey, class_weight);
        let all = totals.clone().into_iter().reduce(|mut a, b| {
            a.merge(b);
            a
        });
        let all = all.expect("a survey has at least one class");
        let sums = weighted_sums(survey, class_weight);
        let (shift, scale) = feature_shifts_and_scales(schema);
        let width = shift.len();
        let curvature = totals.iter().map(|m| m.weight / all.weight).product::<f64>();
        let slots = summarize_features(schema, survey, &all, &sums);
        if slots.len() != width {
            return Err(LearnError::Data("the dataset statistics do not match the training schema".into()));
        }
        let mut out = Self {
            centre: Vec::with_capacity(width),
            factor: Vec::with_capacity(width),
            penalised: Vec::with_capacity(width),
            mean: slots.iter().map(|slot| slot.mean).collect(),
            weight: all.weight,
            class_weight,
            class_totals: totals.iter().map(|m| m.weight).collect(),
            target_mean: all.mean[survey.low.len()],
            constant: (0..width).map(|j| slots[j].constant || scale[j] == 0.0).collect(),
            l2: options.l2.unwrap_or_else(|| default_l2(survey, &sums.squares, all.weight)),
        };
        for (j, slot) in slots.iter().enumerate() {
            let is_standardized = options.standardization.unwrap_or(!slot.sparse);
            let centre = if options.fit_intercept { slot.mean } else { shift[j] };
            // Without an intercept and without standardization, a constant column is an ordinary feature.
            let is_raw = !options.fit_intercept && !is_standardized;
            let distance = slot.mean - shift[j];
            let square = if is_raw { slot.variance + distance * distance } else { slot.variance };
            let usable = scale[j] != 0.0 && (is_raw || !out.constant[j]);
            if usable && !square.is_finite() {
                return Err(variance_overflow_error(schema, j));
            }
            // Without standardization, the effective penalty differs between features. Scale t_j so that the loss plus
            // the penalty has similar curvature in every feature; otherwise first-order methods converge slowly.
            let penalty_curvature = if is_standardized { 0.0 } else { out.l2 / (curvature * scale[j] * scale[j]) };
            let square = square + penalty_curvature;
            let factor = if usable { inverse_or_zero(square.sqrt()) } else { 0.0 };
            out.centre.push(centre);
            out.factor.push(factor);
            out.penalised.push(match (is_standardized, factor == 0.0) {
                (_, true) => 0.0,
                (true, false) => 1.0,
                (false, false) => factor / scale[j].abs(),
            });
        }
        Ok(out)
    }

    /// Converts the intercept and coefficients from the optimizer's space to the scale of the schema.
    pub fn to_schema_scale(&self, schema: &EncodedSchema, intercept: f64, coefficients: &[f64]) -> (f64, Vec<f64>) {
        let (shift, scale) = feature_shifts_and_scales(schema);
        let mut start = intercept;
        let mut out = Vec::with_capacity(coefficients.len());
        for (j, b) in coefficients.iter().enumerate() {
            let raw = b * self.factor[j];
            start += raw * (shift[j] - self.centre[j]);
            out.push(if raw == 0.0 { 0.0 } else { raw / scale[j] });
        }
        (start, out)
    }
}

fn variance_overflow_error(schema: &EncodedSchema, slot: usize) -> LearnError {
    let name = schema.expanded_names().into_iter().nth(slot).unwrap_or_default();
    LearnError::Data(format!("column `{name}` is too large to be standardized: its variance overflows; scale it first"))
}

fn inverse_or_zero(x: f64) -> f64 {
    let inverse = 1.0 / x;
    if inverse.is_finite() { inverse } else { 0.0 }
}

fn class_factors(survey: &DesignStatistics, choice: &ClassWeight) -> Option<[f64; 2]> {
    match (choice, survey.classes.as_slice()) {
        (ClassWeight::Given(factors), [_, _]) => Some([factors[0], factors[1]]),
        (ClassWeight::Balanced, [negative, positive]) => {
            let total = negative.weight + positive.weight;
            Some([total / (2.0 * negative.weight), total / (2.0 * positive.weight)])
        }
        _ => None,
    }
}

/// Returns the sums of the sparse features over all classes, with class weights applied.
fn weighted_sums(survey: &DesignStatistics, factors: Option<[f64; 2]>) -> SparseSums {
    let factors = factors.filter(|_| survey.sparse.len() > 1).unwrap_or([1.0, 1.0]);
    let times = |values: &[f64], factor: f64| values.iter().map(|x| x * factor).collect();
    let classes = survey.sparse.iter().zip(factors);
    let weighted = classes.map(|(sums, f)| SparseSums { linear: times(&sums.linear, f), squares: times(&sums.squares, f) });
    let total = weighted.reduce(|mut a, b| {
        a.merge(b);
        a
    });
    total.unwrap_or_default()
}

/// Returns the moments of each class, with class weights applied.
fn weighted_moments(survey: &DesignStatistics, factors: Option<[f64; 2]>) -> Vec<FeatureMoments> {
    let mut classes = survey.classes.clone();
    for (moments, factor) in classes.iter_mut().zip(factors.unwrap_or([1.0, 1.0])) {
        moments.weight *= factor;
        moments.deviation.iter_mut().for_each(|d| *d *= factor);
    }
    classes
}
