//! Feature standardization for linear models.
//!
//! The dataset statistics determine the space in which a model is fitted: every feature is scaled, and centered if
//! there is an intercept. This module also converts the penalties into that space, and the coefficients back out of it.
//!
//! A feature has three scales: the *stored* value x in a shard, the *schema* scale `(x - shift) * scale` on which the
//! model's coefficients are expressed, and the optimizer's standardized value t. A *feature index* is the position of a
//! coefficient; a categorical or sparse column has several.

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_numeric::partial::MergeablePartial;

use crate::kernels::{DesignStatistics, FeatureMoments, SparseSums};
use crate::shard::{EncodedSchema, FeatureKind};

/// The transform from a stored value x_j to the optimizer's feature t_j = (x_j − center_j) · factor_j.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FeatureScaling {
    /// The value subtracted from each feature.
    #[serde(rename = "centre")]
    pub center: Vec<f64>,
    /// The factor applied after centering; 0 for an uninformative feature.
    pub factor: Vec<f64>,
    /// The penalty factor: the penalty applies to the coefficient of t_j multiplied by this.
    #[serde(rename = "penalised")]
    pub penalty_factor: Vec<f64>,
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
    Explicit(Vec<f64>),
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
fn default_l2(statistics: &DesignStatistics, squares: &[f64], weight: f64) -> f64 {
    squares.iter().sum::<f64>() / weight / statistics.rows as f64
}

/// The statistics of one feature index.
struct FeatureSummary {
    mean: f64,
    variance: f64,
    constant: bool,
    sparse: bool,
}

/// A sparse feature is treated as constant if its variance is at most this fraction of its mean square.
const CONSTANT_VARIANCE_RATIO: f64 = 1e-12;

/// Returns the statistics of every feature index, in schema order.
fn summarize_features(
    schema: &EncodedSchema,
    statistics: &DesignStatistics,
    moments: &FeatureMoments,
    sums: &SparseSums,
) -> Vec<FeatureSummary> {
    let (mut dense_indices, mut sparse_indices) = (0..statistics.min.len(), 0..sums.linear.len());
    let summarize_dense = |j: usize| FeatureSummary {
        mean: moments.mean[j],
        variance: moments.squared_deviations[j] / moments.weight,
        constant: statistics.min[j] >= statistics.max[j],
        sparse: false,
    };
    let summarize_sparse = |j: usize| {
        let (mean, mean_square) = (sums.linear[j] / moments.weight, sums.squares[j] / moments.weight);
        let variance = mean_square - mean * mean;
        let constant = variance <= CONSTANT_VARIANCE_RATIO * mean_square;
        FeatureSummary { mean, variance: if constant { 0.0 } else { variance }, constant, sparse: true }
    };
    let mut summaries = Vec::with_capacity(schema.width());
    for feature in &schema.features {
        let width = feature.kind.width();
        if feature.kind.is_sparse() {
            summaries.extend(sparse_indices.by_ref().take(width).map(summarize_sparse));
        } else {
            summaries.extend(dense_indices.by_ref().take(width).map(summarize_dense));
        }
    }
    summaries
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
pub fn check_training_data(schema: &EncodedSchema, statistics: &DesignStatistics) -> Result<(), LearnError> {
    let data_error = |message: String| Err(LearnError::Data(message));
    let rows = statistics.rows;
    for (feature, &invalid_count) in schema.features.iter().zip(&statistics.invalid_values) {
        if invalid_count > 0 {
            let name = &feature.name;
            return data_error(format!(
                "feature `{name}` has {invalid_count} missing or infinite values in {rows} training rows: add an impute step for \
                 missing values; infinite values usually come from division by zero, which NULLIF in the `sql` step or in \
                 `prepare` avoids"
            ));
        }
    }
    let counts = [
        (statistics.invalid_targets, "rows have no finite target", "filter them in `prepare`"),
        (statistics.invalid_weights, "rows have a missing, infinite or negative weight", "correct them in `prepare`"),
        (statistics.invalid_offsets, "rows have no finite offset", "correct them in `prepare`"),
        (statistics.non_binary_targets, "rows have a target other than 0 and 1", "use regression, or set `columns.positive`"),
    ];
    match counts.into_iter().find(|(count, _, _)| *count > 0) {
        Some((count, problem, remedy)) => data_error(format!("{count} of {rows} training {problem}: {remedy}")),
        None if statistics.classes.iter().all(|c| c.weight == 0.0) => {
            data_error(format!("the weights of all {rows} training rows are 0"))
        }
        None => check_both_classes_present(schema, statistics),
    }
}

/// Fails if one of the two classes of a binary target has no weight.
fn check_both_classes_present(schema: &EncodedSchema, statistics: &DesignStatistics) -> Result<(), LearnError> {
    let Some(empty_class) = statistics.classes.iter().position(|c| c.weight == 0.0) else { return Ok(()) };
    let only_class = schema.classes.get(1 - empty_class).map_or_else(|| (1 - empty_class).to_string(), Clone::clone);
    Err(LearnError::Data(format!(
        "all {} training rows with a positive weight have the target `{only_class}`: a classifier needs both classes",
        statistics.rows
    )))
}

impl FeatureScaling {
    /// Creates the scaling from statistics that passed [`check_training_data`]. Fails if the variance of a column
    /// overflows.
    pub fn new(schema: &EncodedSchema, statistics: &DesignStatistics, options: ScalingOptions<'_>) -> Result<Self, LearnError> {
        let class_weight = class_factors(statistics, options.class_weight);
        let class_moments = weighted_moments(statistics, class_weight);
        let overall = class_moments.clone().into_iter().reduce(|mut a, b| {
            a.merge(b);
            a
        });
        let overall = overall.expect("the statistics have at least one class");
        let sums = weighted_sums(statistics, class_weight);
        let (shift, scale) = feature_shifts_and_scales(schema);
        let width = shift.len();
        // For two classes, this is p(1 − p), the second derivative of the logistic loss at the intercept-only model.
        // For regression it is 1.
        let base_second_derivative = class_moments.iter().map(|m| m.weight / overall.weight).product::<f64>();
        let summaries = summarize_features(schema, statistics, &overall, &sums);
        if summaries.len() != width {
            return Err(LearnError::Data("the dataset statistics do not match the training schema".into()));
        }
        let mut scaling = Self {
            center: Vec::with_capacity(width),
            factor: Vec::with_capacity(width),
            penalty_factor: Vec::with_capacity(width),
            mean: summaries.iter().map(|summary| summary.mean).collect(),
            weight: overall.weight,
            class_weight,
            class_totals: class_moments.iter().map(|m| m.weight).collect(),
            // The moments hold the target after the dense features.
            target_mean: overall.mean[statistics.min.len()],
            constant: (0..width).map(|j| summaries[j].constant || scale[j] == 0.0).collect(),
            l2: options.l2.unwrap_or_else(|| default_l2(statistics, &sums.squares, overall.weight)),
        };
        for (j, summary) in summaries.iter().enumerate() {
            let is_standardized = options.standardization.unwrap_or(!summary.sparse);
            let center = if options.fit_intercept { summary.mean } else { shift[j] };
            // Without an intercept and without standardization, a constant column is an ordinary feature.
            let is_raw = !options.fit_intercept && !is_standardized;
            let mean_offset = summary.mean - shift[j];
            let second_moment = if is_raw { summary.variance + mean_offset * mean_offset } else { summary.variance };
            let is_informative = scale[j] != 0.0 && (is_raw || !scaling.constant[j]);
            if is_informative && !second_moment.is_finite() {
                return Err(variance_overflow_error(schema, j));
            }
            // Without standardization, the effective penalty differs between features. Scale t_j so that the loss plus
            // the penalty has similar curvature in every feature; otherwise first-order methods converge slowly.
            let penalty_curvature =
                if is_standardized { 0.0 } else { scaling.l2 / (base_second_derivative * scale[j] * scale[j]) };
            let second_moment = second_moment + penalty_curvature;
            let factor = if is_informative { inverse_or_zero(second_moment.sqrt()) } else { 0.0 };
            scaling.center.push(center);
            scaling.factor.push(factor);
            scaling.penalty_factor.push(match (is_standardized, factor == 0.0) {
                (_, true) => 0.0,
                (true, false) => 1.0,
                (false, false) => factor / scale[j].abs(),
            });
        }
        Ok(scaling)
    }

    /// Returns the intercept of a model without features: the log-odds of the positive class, or the mean target.
    pub fn null_intercept(&self) -> f64 {
        if let [negative, positive] = self.class_totals[..] {
            sheaf_numeric::math::ln(positive / negative)
        } else {
            self.target_mean
        }
    }

    /// Converts the intercept and coefficients from the optimizer's space to the scale of the schema.
    pub fn to_schema_scale(&self, schema: &EncodedSchema, intercept: f64, coefficients: &[f64]) -> (f64, Vec<f64>) {
        let (shift, scale) = feature_shifts_and_scales(schema);
        let mut schema_intercept = intercept;
        let mut schema_coefficients = Vec::with_capacity(coefficients.len());
        for (j, b) in coefficients.iter().enumerate() {
            let stored_coefficient = b * self.factor[j];
            schema_intercept += stored_coefficient * (shift[j] - self.center[j]);
            schema_coefficients.push(if stored_coefficient == 0.0 { 0.0 } else { stored_coefficient / scale[j] });
        }
        (schema_intercept, schema_coefficients)
    }
}

fn variance_overflow_error(schema: &EncodedSchema, feature_index: usize) -> LearnError {
    let name = schema.expanded_names().into_iter().nth(feature_index).unwrap_or_default();
    LearnError::Data(format!("column `{name}` is too large to be standardized: its variance overflows; scale it first"))
}

fn inverse_or_zero(x: f64) -> f64 {
    let inverse = 1.0 / x;
    if inverse.is_finite() { inverse } else { 0.0 }
}

/// Returns the weight multipliers of the two classes, or `None` if no class weights apply.
fn class_factors(statistics: &DesignStatistics, class_weight: &ClassWeight) -> Option<[f64; 2]> {
    match (class_weight, statistics.classes.as_slice()) {
        (ClassWeight::Explicit(factors), [_, _]) => Some([factors[0], factors[1]]),
        (ClassWeight::Balanced, [negative, positive]) => {
            let total = negative.weight + positive.weight;
            Some([total / (2.0 * negative.weight), total / (2.0 * positive.weight)])
        }
        _ => None,
    }
}

/// Returns the sums of the sparse features over all classes, with class weights applied.
fn weighted_sums(statistics: &DesignStatistics, factors: Option<[f64; 2]>) -> SparseSums {
    // The class weights apply only if the sums were computed per class.
    let factors = factors.filter(|_| statistics.sparse.len() > 1).unwrap_or([1.0, 1.0]);
    let scale_values = |values: &[f64], factor: f64| values.iter().map(|x| x * factor).collect();
    let classes = statistics.sparse.iter().zip(factors);
    let weighted =
        classes.map(|(sums, f)| SparseSums { linear: scale_values(&sums.linear, f), squares: scale_values(&sums.squares, f) });
    let total = weighted.reduce(|mut a, b| {
        a.merge(b);
        a
    });
    total.unwrap_or_default()
}

/// Returns the moments of each class, with class weights applied.
fn weighted_moments(statistics: &DesignStatistics, factors: Option<[f64; 2]>) -> Vec<FeatureMoments> {
    let mut classes = statistics.classes.clone();
    for (moments, factor) in classes.iter_mut().zip(factors.unwrap_or([1.0, 1.0])) {
        moments.weight *= factor;
        moments.squared_deviations.iter_mut().for_each(|d| *d *= factor);
    }
    classes
}

/// Returns the shift and scale of every feature index of a schema. They are 0 and 1 for non-numeric features.
pub fn feature_shifts_and_scales(schema: &EncodedSchema) -> (Vec<f64>, Vec<f64>) {
    let width = schema.width();
    let (mut shifts, mut scales) = (Vec::with_capacity(width), Vec::with_capacity(width));
    for feature in &schema.features {
        let (shift, scale) = match feature.kind {
            FeatureKind::Numeric { shift, scale } => (shift, scale),
            _ => (0.0, 1.0),
        };
        shifts.resize(shifts.len() + feature.kind.width(), shift);
        scales.resize(scales.len() + feature.kind.width(), scale);
    }
    (shifts, scales)
}

/// Returns the class index that a target encodes, or `None` if it is not a valid class.
#[inline]
pub fn class_index(target: f64, classes: usize) -> Option<usize> {
    (target >= 0.0 && target < classes as f64 && target.fract() == 0.0).then_some(target as usize)
}

/// Returns the weight multiplier of each class, given the total weight of each class and the number of rows with an
/// invalid target.
///
/// # Errors
/// Returns an error if a target is not a valid class, or if there is only one class.
pub fn class_weight_factors(
    schema: &EncodedSchema,
    rows: u64,
    (weights, invalid_targets): (&[f64], u64),
    class_weight: &ClassWeight,
) -> Result<Vec<f64>, LearnError> {
    let data_error = |message: String| Err(LearnError::Data(message));
    if invalid_targets > 0 {
        return data_error(format!(
            "{invalid_targets} of {rows} training rows have a target that is none of the classes: filter them in `prepare`"
        ));
    }
    let present_classes: Vec<usize> = (0..weights.len()).filter(|&class| weights[class] > 0.0).collect();
    if let [only_class] = present_classes[..] {
        let class = &schema.classes[only_class];
        return data_error(format!(
            "all {rows} training rows with a positive weight have the target `{class}`: a classifier needs at least two classes"
        ));
    }
    let (total_weight, present_count): (f64, f64) = (weights.iter().sum(), present_classes.len() as f64);
    Ok(match class_weight {
        ClassWeight::None => vec![1.0; weights.len()],
        ClassWeight::Explicit(factors) => factors.clone(),
        ClassWeight::Balanced => {
            weights.iter().map(|w| if *w > 0.0 { total_weight / (present_count * w) } else { 1.0 }).collect()
        }
    })
}
