//! From the survey of the training rows to the space in which a linear model is fitted: every slot
//! centred (where there is an intercept) and scaled, penalties carried over, and the way back.

use serde::{Deserialize, Serialize};

use crate::algorithm::{LearnError, Merge};
use crate::kernels::{Moments, SparseSums, Survey};
use crate::model::affine;
use crate::shard::{FeatureKind, Schema};

/// t_j = (x_j − centre_j) · factor_j of the stored value x_j; what the optimizer sees.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Scaling {
    /// Subtracted first, one per slot.
    pub centre: Vec<f64>,
    /// Multiplied then; 0 for a column that says nothing.
    pub factor: Vec<f64>,
    /// A coefficient of t_j times this is what the penalty sees.
    pub penalised: Vec<f64>,
    /// Sum of the weights, class weights included.
    pub weight: f64,
    /// Multiplies the weights of the classes, where there are classes.
    pub class_weight: Option<[f64; 2]>,
    /// Sums of the weights of the classes, class weights included; of all rows without classes.
    pub class_totals: Vec<f64>,
    /// Weighted mean of target − offset.
    pub target_mean: f64,
    /// Slots that hold one value only.
    pub constant: Vec<bool>,
    /// Weight of the l2 penalty.
    pub l2: f64,
    /// Weighted mean of every slot as it is stored.
    pub mean: Vec<f64>,
}

/// How the classes are weighted.
#[derive(Debug, Clone, PartialEq)]
pub enum ClassWeight {
    /// As their rows are.
    None,
    /// Each class counts the same: total / (2 · total of the class).
    Balanced,
    /// By these factors, in the order of the classes.
    Given(Vec<f64>),
}

/// Which choices of a linear model the scaling depends on.
#[derive(Debug, Clone, Copy)]
pub struct Choices<'a> {
    /// Is there an intercept?
    pub fit_intercept: bool,
    /// Does the penalty see standardised slots? Where nobody says so, it does but for sparse columns: to standardise them would make
    /// most of what is rare.
    pub standardization: Option<bool>,
    /// Weights of the classes.
    pub class_weight: &'a ClassWeight,
    /// Weight of the l2 penalty; where nobody says so, [`usual_l2`].
    pub l2: Option<f64>,
}

/// The penalty that nobody chose: none, or with sparse columns the mean of ‖x‖² over their slots, a row, divided by the number
/// of rows. It is what SVMlight takes (`svm_learn`, `-c`: "default [avg. x*x]^-1", Joachims 1999), and does not depend on how many
/// columns are hashed or how words are weighted.
fn usual_l2(survey: &Survey, squares: &[f64], weight: f64) -> f64 {
    squares.iter().sum::<f64>() / weight / survey.rows as f64
}

/// What a survey says of a slot.
struct Slot {
    mean: f64,
    variance: f64,
    constant: bool,
    sparse: bool,
}

/// A sparse slot whose variance is below this share of its mean square holds one value only.
const ROUNDING: f64 = 1e-12;

/// Every slot in the order of the schema.
fn slots(schema: &Schema, survey: &Survey, all: &Moments, sums: &SparseSums) -> Vec<Slot> {
    let (mut dense, mut sparse) = (0..survey.low.len(), 0..sums.linear.len());
    let of_dense = |j: usize| Slot {
        mean: all.mean[j],
        variance: all.deviation[j] / all.weight,
        constant: survey.low[j] >= survey.high[j],
        sparse: false,
    };
    let of_sparse = |j: usize| {
        let (mean, square) = (sums.linear[j] / all.weight, sums.squares[j] / all.weight);
        let variance = square - mean * mean;
        let constant = variance <= ROUNDING * square;
        Slot { mean, variance: if constant { 0.0 } else { variance }, constant, sparse: true }
    };
    let mut out = Vec::with_capacity(schema.width());
    for feature in &schema.features {
        let width = feature.kind.width();
        if feature.kind.is_sparse() {
            out.extend(sparse.by_ref().take(width).map(of_sparse));
        } else {
            out.extend(dense.by_ref().take(width).map(of_dense));
        }
    }
    out
}

/// Which slots take a shift in the kernels: those of numeric columns.
pub fn numeric_slots(schema: &Schema) -> Vec<bool> {
    let mut numeric = Vec::with_capacity(schema.width());
    for feature in &schema.features {
        numeric.resize(numeric.len() + feature.kind.width(), matches!(feature.kind, FeatureKind::Numeric { .. }));
    }
    numeric
}

/// Everything a survey may show that cannot be learnt from.
pub fn check(schema: &Schema, survey: &Survey) -> Result<(), LearnError> {
    let data = |message: String| Err(LearnError::Data(message));
    let of = survey.rows;
    for (feature, &bad) in schema.features.iter().zip(&survey.bad_values) {
        if bad > 0 {
            let name = &feature.name;
            return data(format!(
                "feature `{name}` has {bad} missing or infinite values in {of} training rows: add an impute step for missing ones; \
                 infinite ones mostly come from a division by zero, so write NULLIF in the `sql` step or in `prepare`"
            ));
        }
    }
    let counts = [
        (survey.bad_targets, "rows have no finite target", "filter them in `prepare`"),
        (survey.bad_weights, "rows have a missing, infinite or negative weight", "correct them in `prepare`"),
        (survey.bad_offsets, "rows have no finite offset", "correct them in `prepare`"),
        (survey.odd_targets, "rows have a target other than 0 and 1", "use a regression, or say `columns.positive`"),
    ];
    match counts.into_iter().find(|(count, _, _)| *count > 0) {
        Some((count, what, remedy)) => data(format!("{count} of {of} training {what}: {remedy}")),
        None if survey.classes.iter().all(|c| c.weight == 0.0) => data(format!("the weights of all {of} training rows are 0")),
        None => single_class(schema, survey),
    }
}

fn single_class(schema: &Schema, survey: &Survey) -> Result<(), LearnError> {
    let Some(empty) = survey.classes.iter().position(|c| c.weight == 0.0) else { return Ok(()) };
    let only = schema.classes.get(1 - empty).map_or_else(|| (1 - empty).to_string(), Clone::clone);
    Err(LearnError::Data(format!(
        "all {} training rows of positive weight have the target `{only}`: a classifier needs both classes",
        survey.rows
    )))
}

impl Scaling {
    /// From a survey that passed [`check`]; an error if the variance of a column overflows.
    pub fn new(schema: &Schema, survey: &Survey, choices: Choices<'_>) -> Result<Self, LearnError> {
        let class_weight = class_factors(survey, choices.class_weight);
        let totals = weighted(survey, class_weight);
        let all = totals.clone().into_iter().reduce(|mut a, b| {
            a.merge(b);
            a
        });
        let all = all.expect("a survey has at least one class");
        let sums = weighted_sums(survey, class_weight);
        let (shift, scale) = affine(schema);
        let width = shift.len();
        let curvature = totals.iter().map(|m| m.weight / all.weight).product::<f64>();
        let slots = slots(schema, survey, &all, &sums);
        if slots.len() != width {
            return Err(LearnError::Data("a survey is of another schema than the fit".into()));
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
            l2: choices.l2.unwrap_or_else(|| usual_l2(survey, &sums.squares, all.weight)),
        };
        for (j, slot) in slots.iter().enumerate() {
            let standardised = choices.standardization.unwrap_or(!slot.sparse);
            let centre = if choices.fit_intercept { slot.mean } else { shift[j] };
            // Without intercept and standardization a constant column is a column like others.
            let plain = !choices.fit_intercept && !standardised;
            let distance = slot.mean - shift[j];
            let square = if plain { slot.variance + distance * distance } else { slot.variance };
            let usable = scale[j] != 0.0 && (plain || !out.constant[j]);
            if usable && !square.is_finite() {
                return Err(too_large(schema, j));
            }
            // Without standardization the penalty differs from slot to slot: t_j is scaled so that loss and
            // penalty together curve alike in every slot, or first-order steps crawl.
            let own = if standardised { 0.0 } else { out.l2 / (curvature * scale[j] * scale[j]) };
            let square = square + own;
            let factor = if usable { inverse(square.sqrt()) } else { 0.0 };
            out.centre.push(centre);
            out.factor.push(factor);
            out.penalised.push(match (standardised, factor == 0.0) {
                (_, true) => 0.0,
                (true, false) => 1.0,
                (false, false) => factor / scale[j].abs(),
            });
        }
        Ok(out)
    }

    /// Intercept and coefficients on the scale of the schema, from those of t.
    pub fn to_schema(&self, schema: &Schema, intercept: f64, coefficients: &[f64]) -> (f64, Vec<f64>) {
        let (shift, scale) = affine(schema);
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

fn too_large(schema: &Schema, slot: usize) -> LearnError {
    let name = schema.slot_names().into_iter().nth(slot).unwrap_or_default();
    LearnError::Data(format!("column `{name}` is too large to be standardized: its variance overflows; scale it first"))
}

fn inverse(x: f64) -> f64 {
    let inverse = 1.0 / x;
    if inverse.is_finite() { inverse } else { 0.0 }
}

fn class_factors(survey: &Survey, choice: &ClassWeight) -> Option<[f64; 2]> {
    match (choice, survey.classes.as_slice()) {
        (ClassWeight::Given(factors), [_, _]) => Some([factors[0], factors[1]]),
        (ClassWeight::Balanced, [negative, positive]) => {
            let total = negative.weight + positive.weight;
            Some([total / (2.0 * negative.weight), total / (2.0 * positive.weight)])
        }
        _ => None,
    }
}

/// Sums of sparse slots over all classes, with their factors in the weights.
fn weighted_sums(survey: &Survey, factors: Option<[f64; 2]>) -> SparseSums {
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

/// Moments of each class with its factor in the weights.
fn weighted(survey: &Survey, factors: Option<[f64; 2]>) -> Vec<Moments> {
    let mut classes = survey.classes.clone();
    for (moments, factor) in classes.iter_mut().zip(factors.unwrap_or([1.0, 1.0])) {
        moments.weight *= factor;
        moments.deviation.iter_mut().for_each(|d| *d *= factor);
    }
    classes
}
