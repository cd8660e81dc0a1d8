//! Metrics that are weighted sums over rows. Sums are compensated, so that they agree with any other order of
//! adding; the target's variance is merged by Chan's formula.

use serde::{Deserialize, Serialize};

use super::curves::Shape;
use super::decisions::Decisions;
use super::table::Outcome;
use crate::algorithm::Merge;
use crate::kernels::level::{Kernel, Level, Vector};
use crate::math;
use crate::model::Task;
use crate::statistics::compensated::Compensated;
use crate::statistics::{Runs, merge_runs};

/// Bins of probabilities in which calibration is measured.
const BINS: usize = 10;
/// Likeliest classes of a row that are told apart.
const TOP: usize = 5;

/// Rows of one segment of a shard: what is scored, learnt and how much it weighs.
pub(super) struct Scored<'a> {
    pub scores: &'a [f64],
    pub target: &'a [f64],
    /// The target of rows that count as positive: 1, or the number of a class against all others.
    pub positive: f64,
    /// Absent: all 1.
    pub weight: Option<&'a [f64]>,
}

impl Scored<'_> {
    /// (score, target, weight) of every row.
    pub fn rows(&self) -> impl Iterator<Item = (f64, f64, f64)> + Clone + '_ {
        let weights = self.weight;
        let weight = move |i: usize| weights.map_or(1.0, |w| w[i]);
        self.scores.iter().zip(self.target).enumerate().map(move |(i, (s, y))| (*s, *y, weight(i)))
    }
}

/// Rows that no metric can take; the job ends with their number.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Faults {
    pub target: u64,
    pub score: u64,
    pub weight: u64,
}

/// Everything of one segment that the metrics of a task need, but the ranking.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Sums {
    pub rows: u64,
    /// Every weight is 1.
    pub unit: bool,
    pub faults: Faults,
    pub weight: Compensated,
    positive: Compensated,
    pub loss: Compensated,
    squared: Compensated,
    absolute: Compensated,
    true_positive: Compensated,
    false_positive: Compensated,
    correct: Compensated,
    target: Spread,
    /// Σ w·(p − y) in each bin of probabilities.
    surplus: [f64; BINS],
    /// Many classes: weight of the rows whose class is the likeliest, the second likeliest ….
    pub places: [Compensated; TOP],
    /// Of each metric that is asked for the sum of its own term, if it has one.
    pub terms: Vec<Option<Compensated>>,
    /// What pictures need.
    pub shape: Shape,
    /// Many classes: weight by true class · classes + predicted class.
    pub confusion: Runs<u32, Compensated>,
}

/// Weighted mean and sum of squared deviations of the target, over rows whose weight is not 0.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
struct Spread {
    weight: f64,
    mean: f64,
    m2: f64,
    min: f64,
    max: f64,
}

impl Default for Spread {
    fn default() -> Self {
        Self { weight: 0.0, mean: 0.0, m2: 0.0, min: f64::INFINITY, max: f64::NEG_INFINITY }
    }
}

impl Spread {
    fn of(rows: impl Iterator<Item = (f64, f64)> + Clone) -> Self {
        let mut out = Self::default();
        let used = rows.filter(|(_, w)| *w > 0.0);
        for (y, _) in used.clone() {
            out.min = if y < out.min { y } else { out.min };
            out.max = if y > out.max { y } else { out.max };
        }
        out.weight = Compensated::of(used.clone().map(|(_, w)| w)).value();
        if out.min == out.max {
            out.mean = out.min;
        } else if out.weight > 0.0 {
            out.mean = Compensated::of(used.clone().map(|(y, w)| w * y)).value() / out.weight;
            out.m2 = Compensated::of(used.map(|(y, w)| w * ((y - out.mean) * (y - out.mean)))).value();
        }
        out
    }
}

impl Merge for Spread {
    fn merge(&mut self, right: Self) {
        if self.weight == 0.0 {
            *self = right;
        } else if right.weight > 0.0 {
            let share = right.weight / (self.weight + right.weight);
            let delta = right.mean - self.mean;
            self.mean += delta * share;
            self.m2 += right.m2 + delta * delta * (self.weight * share);
            self.weight += right.weight;
            self.min = if right.min < self.min { right.min } else { self.min };
            self.max = if right.max > self.max { right.max } else { self.max };
        }
    }
}

/// −ln of a probability, clipped as scikit-learn does for f64.
#[inline(always)]
pub(super) fn surprise(probability: f64) -> f64 {
    -math::ln(clipped(probability))
}

#[inline(always)]
fn clipped(probability: f64) -> f64 {
    let clipped = if probability < f64::EPSILON { f64::EPSILON } else { probability };
    if clipped > 1.0 - f64::EPSILON { 1.0 - f64::EPSILON } else { clipped }
}

/// The bits of [`Sums::of`] for rows that weigh 1, without a branch that a row decides: a search asks it of every trial.
struct TwoClasses<'a> {
    cut: f64,
    errors: bool,
    scores: &'a [f64],
    target: &'a [f64],
}

impl Kernel for TwoClasses<'_> {
    /// None where a row is not sound.
    type Output = Option<Sums>;

    #[inline(always)]
    fn run<V: Vector>(self) -> Option<Sums> {
        let (mut losses, mut sums) = (vec![0.0; self.scores.len()], Sums::empty());
        let (mut sound, mut positive, mut predicted, mut both) = (0u64, 0u64, 0u64, 0u64);
        for ((loss, &p), &y) in losses.iter_mut().zip(self.scores).zip(self.target) {
            *loss = surprise(if y == 1.0 { p } else { 1.0 - p });
            sound += u64::from(p.is_finite() & ((y == 0.0) | (y == 1.0)));
            positive += u64::from(y == 1.0);
            predicted += u64::from(p >= self.cut);
            both += u64::from((y == 1.0) & (p >= self.cut));
        }
        let rows = losses.len() as u64;
        if sound < rows {
            return None;
        }
        sums.loss = Compensated::of(losses);
        for (p, y) in self.scores.iter().zip(if self.errors { self.target } else { &[] }) {
            sums.squared.add((y - p) * (y - p));
            sums.surplus[usize::from((p * BINS as f64) as u8).min(BINS - 1)] += p - y;
        }
        let counts = [rows, positive, both, predicted - both, rows + 2 * both - positive - predicted];
        let [weight, positive, true_positive, false_positive, correct] = counts.map(|n| Compensated::of([n as f64]));
        Some(Sums { rows, weight, positive, true_positive, false_positive, correct, ..sums })
    }
}

impl Sums {
    /// No row yet, so that every weight is 1.
    pub fn empty() -> Self {
        Self { unit: true, ..Self::default() }
    }

    /// Sums of one segment of a shard where a row has one score; from `cut` on it is positive. Without one, classes are only counted.
    /// Without `errors`, sums of the differences of probability and class may be left out.
    pub fn of(task: Task, cut: Option<f64>, errors: bool, scored: &Scored) -> Self {
        let unit = scored.weight.is_none_or(|w| w.iter().all(|w| *w == 1.0));
        if let (Task::Binary, Some(cut), true) = (task, cut, unit)
            && let Some(sums) = Level::detect().run(TwoClasses { cut, errors, scores: scored.scores, target: scored.target })
        {
            return sums;
        }
        let mut sums = Self { unit, ..Self::default() };
        for (score, target, weight) in scored.rows() {
            sums.rows += 1;
            if !sums.fits(task, score, target, weight) {
                continue;
            }
            sums.weight.add(weight);
            let error = target - score;
            sums.squared.add(weight * (error * error));
            match task {
                Task::Binary | Task::Anomaly => match cut {
                    Some(cut) => sums.add_class(score, score >= cut, target == 1.0, weight),
                    None => sums.positive.add(weight * target),
                },
                Task::Regression | Task::Multiclass | Task::Ranking | Task::Cluster => sums.absolute.add(weight * error.abs()),
            }
        }
        if task == Task::Regression {
            let usable = scored.rows().filter(|(_, y, w)| y.is_finite() && w.is_finite());
            sums.target = Spread::of(usable.map(|(_, y, w)| (y, w)));
        }
        sums
    }

    fn fits(&mut self, task: Task, score: f64, target: f64, weight: f64) -> bool {
        let good_target = match task {
            Task::Binary | Task::Anomaly => target == 0.0 || target == 1.0,
            Task::Regression | Task::Multiclass | Task::Ranking | Task::Cluster => target.is_finite(),
        };
        let good_weight = weight >= 0.0 && weight.is_finite();
        self.faults.target += u64::from(!good_target);
        self.faults.score += u64::from(!score.is_finite());
        self.faults.weight += u64::from(!good_weight);
        good_target && score.is_finite() && good_weight
    }

    fn add_class(&mut self, score: f64, predicted: bool, positive: bool, weight: f64) {
        self.surplus[((score * BINS as f64) as usize).min(BINS - 1)] += weight * (score - f64::from(u8::from(positive)));
        self.loss.add(weight * surprise(if positive { score } else { 1.0 - score }));
        self.positive.add(if positive { weight } else { 0.0 });
        self.true_positive.add(if predicted && positive { weight } else { 0.0 });
        self.false_positive.add(if predicted && !positive { weight } else { 0.0 });
        self.correct.add(if predicted == positive { weight } else { 0.0 });
    }

    /// Whether there is a weight to divide by; if not, why.
    pub fn weighs(&self) -> Result<(), &'static str> {
        let weight = self.weight.value();
        match () {
            () if !weight.is_finite() => Err(WEIGHTS_OVERFLOW),
            () if weight <= 0.0 => Err("all weights are 0"),
            () => Ok(()),
        }
    }

    fn mean(&self, sum: Compensated) -> Outcome {
        Ok(sum.value() / self.weight.value())
    }

    pub fn mean_loss(&self) -> Outcome {
        self.mean(self.loss)
    }

    pub fn mean_square(&self) -> Outcome {
        self.mean(self.squared)
    }

    pub fn root_mean_square(&self) -> Outcome {
        self.mean_square().map(f64::sqrt)
    }

    pub fn mean_absolute(&self) -> Outcome {
        self.mean(self.absolute)
    }

    /// Of two classes.
    pub fn decisions(&self) -> Decisions {
        Decisions {
            weight: self.weight.value(),
            positive: self.positive.value(),
            true_positive: self.true_positive.value(),
            false_positive: self.false_positive.value(),
            correct: self.correct.value(),
        }
    }

    /// Σ w·|y − f| / Σ w·|y|, from the mean of |y|.
    pub fn wape(&self, size: f64) -> Outcome {
        ratio(self.mean_absolute()?, size, "the target is 0 in every row")
    }

    /// Source: Naeini, Cooper and Hauskrecht (2015), with bins of equal width.
    pub fn calibration_error(&self) -> Outcome {
        self.mean(Compensated::of(self.surplus.iter().map(|surplus| surplus.abs())))
    }

    /// Share of the rows whose class is among the `k` likeliest, up to [`TOP`].
    pub fn top(&self, k: usize) -> Outcome {
        self.mean(Compensated::of(self.places[..k].iter().map(|weight| weight.value())))
    }

    /// 1 − Σ w·(y − f)² / Σ w·(y − ȳ)².
    pub fn r2(&self) -> Outcome {
        if self.target.min >= self.target.max {
            return Err("the target is constant");
        }
        // Divided by an infinity, any error would count as none.
        if !self.target.m2.is_finite() {
            return Err("the variance of the target is too large for a number");
        }
        Ok(1.0 - self.squared.value() / self.target.m2)
    }
}

/// Not a metric's fault: no sum over rows can be trusted.
const WEIGHTS_OVERFLOW: &str = "the sum of the weights is too large for a number";

pub(super) fn ratio(part: f64, whole: f64, reason: &'static str) -> Outcome {
    if whole > 0.0 { Ok(part / whole) } else { Err(reason) }
}

impl Merge for Sums {
    fn merge(&mut self, right: Self) {
        self.rows += right.rows;
        self.unit &= right.unit;
        self.faults.target += right.faults.target;
        self.faults.score += right.faults.score;
        self.faults.weight += right.faults.weight;
        self.weight += right.weight;
        self.positive += right.positive;
        self.loss += right.loss;
        self.squared += right.squared;
        self.absolute += right.absolute;
        self.true_positive += right.true_positive;
        self.false_positive += right.false_positive;
        self.correct += right.correct;
        self.surplus.iter_mut().zip(right.surplus).for_each(|(left, right)| *left += right);
        self.places.iter_mut().zip(right.places).for_each(|(left, right)| *left += right);
        self.terms.merge(right.terms);
        self.target.merge(right.target);
        self.shape.merge(right.shape);
        merge_runs(&mut self.confusion, right.confusion);
    }
}
