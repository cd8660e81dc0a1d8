//! Feature scalers that precede an imported model, and their folding into the split thresholds of trees.
//!
//! Sheaf's trees compare raw feature values and never apply the shift and scale of a schema. A scaler is monotonic even
//! with its rounding errors, so a split on a scaled value is a split on the raw value. Bisection finds the raw
//! threshold, and every row then takes exactly the branch that it takes in the original library.

use sheaf_learn_trees::model::TreeModel;

use super::features::{ImportedFeature, PreprocessingStep};
use crate::import::features::{AffineScaling, round_to_f32};

/// Trees clamp their inputs to the range of f32.
const LARGEST_INPUT: f64 = f32::MAX as f64;

/// Removes the trailing scalers of each feature, and rewrites the splits to compare the unscaled values.
///
/// The trees must already have been validated against these columns.
pub fn fold_into_thresholds(columns: &mut [ImportedFeature], model: &mut TreeModel) {
    let model_uses_f32 = model.single_precision;
    let chains: Vec<Vec<AffineOrFill>> = columns.iter_mut().map(take_trailing_scalers).collect();
    for tree in &mut model.trees {
        for split in 0..tree.splits() {
            let chain = &chains[tree.feature[split] as usize];
            let Some(AffineOrFill::Affine(first_scaler)) = chain.first() else { continue };
            let threshold = tree.threshold[split];
            let transform = |x: f64| {
                let x = chain.iter().fold(x, |x, step| step.apply(x));
                if model_uses_f32 { round_to_f32(x) } else { x }
            };
            // An imputer after the scaler determines where missing values go.
            let imputed = transform(f64::NAN);
            if !imputed.is_nan() {
                tree.missing_left[split] = imputed <= threshold;
            }
            let low_goes_left = transform(-LARGEST_INPUT) <= threshold;
            let raw_threshold = last_true(-LARGEST_INPUT, LARGEST_INPUT, |x| (transform(x) <= threshold) == low_goes_left);
            // If both the scaler and the model round their input to f32, an f32 threshold is exact, and faster.
            tree.threshold[split] =
                if model_uses_f32 && first_scaler.rounds_to_f32 { round_to_f32(raw_threshold) } else { raw_threshold };
            // A negative factor reverses the order, so the children trade places.
            if !low_goes_left {
                std::mem::swap(&mut tree.left[split], &mut tree.right[split]);
                tree.missing_left[split] = !tree.missing_left[split];
            }
        }
    }
}

/// A step that can be folded into a split.
enum AffineOrFill {
    Affine(AffineScaling),
    Fill(f64),
}

impl AffineOrFill {
    fn apply(&self, x: f64) -> f64 {
        match self {
            Self::Affine(scaling) => scaling.apply(x),
            Self::Fill(value) if x.is_nan() => *value,
            Self::Fill(_) => x,
        }
    }
}

/// Removes and returns the longest trailing run of scalers and numeric imputers that begins with a scaler.
fn take_trailing_scalers(column: &mut ImportedFeature) -> Vec<AffineOrFill> {
    let to_foldable = |step: &PreprocessingStep| match step {
        PreprocessingStep::Scale(scaling) => Some(AffineOrFill::Affine(*scaling)),
        PreprocessingStep::Fill(value) => value.parse().ok().map(AffineOrFill::Fill),
        _ => None,
    };
    let mut steps: Vec<AffineOrFill> = column.steps.iter().rev().map_while(to_foldable).collect();
    // The steps are in reverse order here, so this drops the imputers that come before the first scaler.
    while matches!(steps.last(), Some(AffineOrFill::Fill(_))) {
        steps.pop();
    }
    steps.reverse();
    column.steps.truncate(column.steps.len() - steps.len());
    steps
}

/// Returns the smallest and the largest f64 that round to the same f32 as `value`.
pub fn rounding_interval(value: f64) -> (f64, f64) {
    let value = round_to_f32(value);
    let upper_end = |value: f64| last_true(value, f64::INFINITY, |x| round_to_f32(x) <= value);
    (-upper_end(-value), upper_end(value))
}

/// Returns the largest number up to `high` that satisfies `predicate`, which must hold for `low` and change at most
/// once.
fn last_true(low: f64, high: f64, predicate: impl Fn(f64) -> bool) -> f64 {
    if predicate(high) {
        return high;
    }
    // Flipping the magnitude bits of negative numbers orders floats as integers, and is its own inverse.
    let flip = |bits: i64| if bits < 0 { bits ^ i64::MAX } else { bits };
    let key_to_float = |key: i64| f64::from_bits(flip(key) as u64);
    let (mut low, mut high) = (flip(low.to_bits() as i64), flip(high.to_bits() as i64));
    while low.abs_diff(high) > 1 {
        let middle = low.midpoint(high);
        if predicate(key_to_float(middle)) { low = middle } else { high = middle }
    }
    key_to_float(low)
}
