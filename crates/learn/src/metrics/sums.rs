//! Metrics that are weighted sums over rows, such as log loss, RMSE and R².
//!
//! Sums use compensated summation, so that they agree closely with any other summation order. The variance of the
//! target is merged with Chan's formula.

use serde::{Deserialize, Serialize};
use sheaf_learn_statistics::compensated::CompensatedSum;
use sheaf_learn_statistics::{SortedRuns, merge_runs};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::math;
use sheaf_numeric::partial::MergeablePartial;
use sheaf_numeric::simd::{SimdKernel, SimdLevel, SimdVector};

use super::binary_confusion::BinaryConfusion;
use super::curves::CurveAccumulator;
use super::outcome::{MetricOutcome, ratio};
use super::scored_rows::ScoredRows;

/// The number of probability bins for the calibration error.
const CALIBRATION_BINS: usize = 10;
/// The largest k for top-k accuracy.
const MAX_TOP_K: usize = 5;

/// The numbers of rows with an invalid target, score or weight. Any such row fails the job.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct InvalidRowCounts {
    pub target: u64,
    pub score: u64,
    pub weight: u64,
}

/// The sufficient statistics of one data split for all metrics that do not need ranks.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct MetricSums {
    pub rows: u64,
    /// True if every weight is 1.
    #[serde(rename = "unit")]
    pub is_unweighted: bool,
    #[serde(rename = "faults")]
    pub invalid_rows: InvalidRowCounts,
    pub weight: CompensatedSum,
    /// The total weight of the positive rows.
    positive: CompensatedSum,
    pub loss: CompensatedSum,
    #[serde(rename = "squared")]
    squared_error: CompensatedSum,
    #[serde(rename = "absolute")]
    absolute_error: CompensatedSum,
    true_positive: CompensatedSum,
    false_positive: CompensatedSum,
    /// The total weight of the correctly classified rows.
    correct: CompensatedSum,
    target: TargetMoments,
    /// Σ w·(p − y) in each probability bin, for the calibration error.
    #[serde(rename = "surplus")]
    calibration_gaps: [f64; CALIBRATION_BINS],
    /// Multiclass only: the weight of the rows whose true class has the highest probability, the second highest, and so
    /// on.
    #[serde(rename = "places")]
    pub rank_weights: [CompensatedSum; MAX_TOP_K],
    /// For each requested metric, the sum of its per-row term, if it has one.
    pub terms: Vec<Option<CompensatedSum>>,
    /// The data for the evaluation curves.
    #[serde(rename = "shape")]
    pub curve: CurveAccumulator,
    /// Multiclass only: the weight of each confusion matrix cell, keyed by `true_class * classes + predicted_class`.
    pub confusion: SortedRuns<u32, CompensatedSum>,
}

/// Weighted mean and sum of squared deviations of the target, over rows whose weight is not 0.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
struct TargetMoments {
    weight: f64,
    mean: f64,
    /// The weighted sum of squared deviations from the mean.
    m2: f64,
    min: f64,
    max: f64,
}

impl Default for TargetMoments {
    fn default() -> Self {
        Self { weight: 0.0, mean: 0.0, m2: 0.0, min: f64::INFINITY, max: f64::NEG_INFINITY }
    }
}

impl TargetMoments {
    fn from_rows(rows: impl Iterator<Item = (f64, f64)> + Clone) -> Self {
        let mut out = Self::default();
        let weighted_rows = rows.filter(|(_, w)| *w > 0.0);
        for (y, _) in weighted_rows.clone() {
            out.min = if y < out.min { y } else { out.min };
            out.max = if y > out.max { y } else { out.max };
        }
        out.weight = CompensatedSum::from_terms(weighted_rows.clone().map(|(_, w)| w)).value();
        // A constant target gets its exact mean and zero variance, without rounding error.
        if out.min == out.max {
            out.mean = out.min;
        } else if out.weight > 0.0 {
            out.mean = CompensatedSum::from_terms(weighted_rows.clone().map(|(y, w)| w * y)).value() / out.weight;
            out.m2 = CompensatedSum::from_terms(weighted_rows.map(|(y, w)| w * ((y - out.mean) * (y - out.mean)))).value();
        }
        out
    }
}

impl MergeablePartial for TargetMoments {
    fn merge(&mut self, right: Self) {
        if self.weight == 0.0 {
            *self = right;
        } else if right.weight > 0.0 {
            let right_fraction = right.weight / (self.weight + right.weight);
            let delta = right.mean - self.mean;
            self.mean += delta * right_fraction;
            self.m2 += right.m2 + delta * delta * (self.weight * right_fraction);
            self.weight += right.weight;
            self.min = if right.min < self.min { right.min } else { self.min };
            self.max = if right.max > self.max { right.max } else { self.max };
        }
    }
}

/// Returns −ln of a probability, which is clipped as scikit-learn does for `f64`.
#[inline(always)]
pub(super) fn negative_log_likelihood(probability: f64) -> f64 {
    -math::ln(clip_probability(probability))
}

#[inline(always)]
fn clip_probability(probability: f64) -> f64 {
    let clipped = if probability < f64::EPSILON { f64::EPSILON } else { probability };
    if clipped > 1.0 - f64::EPSILON { 1.0 - f64::EPSILON } else { clipped }
}

/// A branch-free SIMD kernel for [`MetricSums::from_rows`] on unweighted binary rows, with bit-for-bit identical
/// results. A hyperparameter search runs it for every trial.
struct BinarySumsKernel<'a> {
    threshold: f64,
    needs_residual_sums: bool,
    scores: &'a [f64],
    target: &'a [f64],
}

impl SimdKernel for BinarySumsKernel<'_> {
    /// `None` if any row is invalid.
    type Output = Option<MetricSums>;

    #[inline(always)]
    fn run<V: SimdVector>(self) -> Option<MetricSums> {
        let (mut losses, mut sums) = (vec![0.0; self.scores.len()], MetricSums::empty());
        let (mut valid_rows, mut positive, mut predicted_positives, mut true_positives) = (0u64, 0u64, 0u64, 0u64);
        for ((loss, &p), &y) in losses.iter_mut().zip(self.scores).zip(self.target) {
            *loss = negative_log_likelihood(if y == 1.0 { p } else { 1.0 - p });
            valid_rows += u64::from(p.is_finite() & ((y == 0.0) | (y == 1.0)));
            positive += u64::from(y == 1.0);
            predicted_positives += u64::from(p >= self.threshold);
            true_positives += u64::from((y == 1.0) & (p >= self.threshold));
        }
        let rows = losses.len() as u64;
        if valid_rows < rows {
            return None;
        }
        sums.loss = CompensatedSum::from_terms(losses);
        for (p, y) in self.scores.iter().zip(if self.needs_residual_sums { self.target } else { &[] }) {
            sums.squared_error.add((y - p) * (y - p));
            sums.calibration_gaps[usize::from((p * CALIBRATION_BINS as f64) as u8).min(CALIBRATION_BINS - 1)] += p - y;
        }
        // The last count is the number of correct rows: true positives plus true negatives.
        let counts = [
            rows,
            positive,
            true_positives,
            predicted_positives - true_positives,
            rows + 2 * true_positives - positive - predicted_positives,
        ];
        let [weight, positive, true_positive, false_positive, correct] = counts.map(|n| CompensatedSum::from_terms([n as f64]));
        Some(MetricSums { rows, weight, positive, true_positive, false_positive, correct, ..sums })
    }
}

impl MetricSums {
    /// Returns the sums of no rows. `is_unweighted` starts as true.
    pub fn empty() -> Self {
        Self { is_unweighted: true, ..Self::default() }
    }

    /// Computes the sums of one split of a shard with one score per row.
    ///
    /// A row is predicted positive if its score is at least `threshold`. Without a threshold, only the class weights
    /// are summed. If `needs_residual_sums` is false, the sums of the differences between probability and label may be
    /// skipped.
    pub fn from_rows(task: PredictionTask, threshold: Option<f64>, needs_residual_sums: bool, scored: &ScoredRows) -> Self {
        let is_unweighted = scored.weight.is_none_or(|w| w.iter().all(|w| *w == 1.0));
        // Try the SIMD kernel for unweighted binary rows. If a row is invalid, the loop below counts it instead.
        if let (PredictionTask::Binary, Some(threshold), true) = (task, threshold, is_unweighted)
            && let Some(sums) = SimdLevel::detect().run(BinarySumsKernel {
                threshold,
                needs_residual_sums,
                scores: scored.scores,
                target: scored.target,
            })
        {
            return sums;
        }
        let mut sums = Self { is_unweighted, ..Self::default() };
        for (score, target, weight) in scored.rows() {
            sums.rows += 1;
            if !sums.validate_row(task, score, target, weight) {
                continue;
            }
            sums.weight.add(weight);
            let error = target - score;
            sums.squared_error.add(weight * (error * error));
            match task {
                PredictionTask::Binary | PredictionTask::Anomaly => match threshold {
                    Some(threshold) => sums.add_binary_row(score, score >= threshold, target == 1.0, weight),
                    None => sums.positive.add(weight * target),
                },
                _ => sums.absolute_error.add(weight * error.abs()),
            }
        }
        if task == PredictionTask::Regression {
            let finite_rows = scored.rows().filter(|(_, y, w)| y.is_finite() && w.is_finite());
            sums.target = TargetMoments::from_rows(finite_rows.map(|(_, y, w)| (y, w)));
        }
        sums
    }

    /// Returns true if the row is valid. Otherwise counts it in `invalid_rows`.
    fn validate_row(&mut self, task: PredictionTask, score: f64, target: f64, weight: f64) -> bool {
        let is_valid_target = match task {
            PredictionTask::Binary | PredictionTask::Anomaly => target == 0.0 || target == 1.0,
            _ => target.is_finite(),
        };
        let is_valid_weight = weight >= 0.0 && weight.is_finite();
        self.invalid_rows.target += u64::from(!is_valid_target);
        self.invalid_rows.score += u64::from(!score.is_finite());
        self.invalid_rows.weight += u64::from(!is_valid_weight);
        is_valid_target && score.is_finite() && is_valid_weight
    }

    fn add_binary_row(&mut self, score: f64, is_predicted_positive: bool, is_positive: bool, weight: f64) {
        self.calibration_gaps[((score * CALIBRATION_BINS as f64) as usize).min(CALIBRATION_BINS - 1)] +=
            weight * (score - f64::from(u8::from(is_positive)));
        self.loss.add(weight * negative_log_likelihood(if is_positive { score } else { 1.0 - score }));
        self.positive.add(if is_positive { weight } else { 0.0 });
        self.true_positive.add(if is_predicted_positive && is_positive { weight } else { 0.0 });
        self.false_positive.add(if is_predicted_positive && !is_positive { weight } else { 0.0 });
        self.correct.add(if is_predicted_positive == is_positive { weight } else { 0.0 });
    }

    /// Checks that the total weight is positive and finite, and returns the reason if it is not.
    pub fn check_total_weight(&self) -> Result<(), &'static str> {
        let weight = self.weight.value();
        match () {
            () if !weight.is_finite() => Err(WEIGHTS_OVERFLOW),
            () if weight <= 0.0 => Err("all weights are 0"),
            () => Ok(()),
        }
    }

    fn mean(&self, sum: CompensatedSum) -> MetricOutcome {
        Ok(sum.value() / self.weight.value())
    }

    pub fn mean_loss(&self) -> MetricOutcome {
        self.mean(self.loss)
    }

    pub fn mean_squared_error(&self) -> MetricOutcome {
        self.mean(self.squared_error)
    }

    pub fn root_mean_squared_error(&self) -> MetricOutcome {
        self.mean_squared_error().map(f64::sqrt)
    }

    pub fn mean_absolute_error(&self) -> MetricOutcome {
        self.mean(self.absolute_error)
    }

    /// Returns the binary confusion matrix.
    pub fn binary_confusion(&self) -> BinaryConfusion {
        BinaryConfusion {
            weight: self.weight.value(),
            positive: self.positive.value(),
            true_positive: self.true_positive.value(),
            false_positive: self.false_positive.value(),
            correct: self.correct.value(),
        }
    }

    /// Returns the weighted absolute percentage error Σ w·|y − f| / Σ w·|y|, given the mean of |y|.
    pub fn wape(&self, mean_absolute_target: f64) -> MetricOutcome {
        ratio(self.mean_absolute_error()?, mean_absolute_target, "the target is 0 in every row")
    }

    /// Returns the expected calibration error with equal-width bins (Naeini, Cooper and Hauskrecht 2015).
    pub fn calibration_error(&self) -> MetricOutcome {
        self.mean(CompensatedSum::from_terms(self.calibration_gaps.iter().map(|gap| gap.abs())))
    }

    /// Returns the fraction of rows whose class is among the `k` most probable. `k` is at most [`MAX_TOP_K`].
    pub fn top_k_accuracy(&self, k: usize) -> MetricOutcome {
        self.mean(CompensatedSum::from_terms(self.rank_weights[..k].iter().map(|weight| weight.value())))
    }

    /// Returns the coefficient of determination, 1 − Σ w·(y − f)² / Σ w·(y − ȳ)².
    pub fn r2(&self) -> MetricOutcome {
        if self.target.min >= self.target.max {
            return Err("the target is constant");
        }
        // With an infinite denominator, any error would give a perfect score.
        if !self.target.m2.is_finite() {
            return Err("the variance of the target is too large to represent");
        }
        Ok(1.0 - self.squared_error.value() / self.target.m2)
    }
}

/// The reason reported for every metric when the total weight overflows.
const WEIGHTS_OVERFLOW: &str = "the sum of the weights is too large to represent";

impl MergeablePartial for MetricSums {
    fn merge(&mut self, right: Self) {
        self.rows += right.rows;
        self.is_unweighted &= right.is_unweighted;
        self.invalid_rows.target += right.invalid_rows.target;
        self.invalid_rows.score += right.invalid_rows.score;
        self.invalid_rows.weight += right.invalid_rows.weight;
        self.weight += right.weight;
        self.positive += right.positive;
        self.loss += right.loss;
        self.squared_error += right.squared_error;
        self.absolute_error += right.absolute_error;
        self.true_positive += right.true_positive;
        self.false_positive += right.false_positive;
        self.correct += right.correct;
        self.calibration_gaps.iter_mut().zip(right.calibration_gaps).for_each(|(left, right)| *left += right);
        self.rank_weights.iter_mut().zip(right.rank_weights).for_each(|(left, right)| *left += right);
        self.terms.merge(right.terms);
        self.target.merge(right.target);
        self.curve.merge(right.curve);
        merge_runs(&mut self.confusion, right.confusion);
    }
}
