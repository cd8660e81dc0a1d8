//! Decision threshold tuning for binary classifiers.
//!
//! Every threshold between two adjacent bins of the validation scores is evaluated, and the best one is chosen.

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::partial::MergeablePartial as _;

use super::scores::{ProbabilityBin, ScoreDistribution};
use crate::metrics::formula::{MetricFormula, TermTotal};
use crate::metrics::{BinaryConfusion, MetricDefinition};

/// The criterion for choosing a decision threshold. If several thresholds are equally good, the highest wins.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ThresholdCriterion {
    /// Use this fixed threshold.
    #[serde(rename = "at")]
    Fixed(f64),
    /// Maximize a built-in or custom metric.
    Maximize(String),
    /// Minimize a built-in or custom metric.
    Minimize(String),
    /// Maximize recall, subject to this minimum precision.
    Precision(f64),
    /// Maximize precision, subject to this minimum recall.
    Recall(f64),
    /// Minimize the total cost of misclassifications.
    Costs {
        /// The cost of predicting a negative row as positive.
        false_positive: f64,
        /// The cost of predicting a positive row as negative.
        false_negative: f64,
    },
}

/// A chosen threshold, with its precision and recall on the rows that it was tuned on.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ChosenThreshold {
    /// The midpoint between the lowest probability that is predicted positive and the highest that is predicted
    /// negative.
    pub threshold: f64,
    /// `None` if no row is predicted positive.
    pub precision: Option<f64>,
    /// The fraction of positive rows that are predicted positive.
    pub recall: Option<f64>,
}

impl ThresholdCriterion {
    /// Returns the name of the metric to optimize, if the criterion has one.
    pub fn metric(&self) -> Option<&String> {
        if let Self::Maximize(name) | Self::Minimize(name) = self { Some(name) } else { None }
    }

    /// Describes the criterion for display to users.
    pub fn describe(&self) -> String {
        match self {
            Self::Fixed(_) => "as specified in the job".to_owned(),
            Self::Maximize(name) => format!("the highest {name}"),
            Self::Minimize(name) => format!("the lowest {name}"),
            Self::Precision(minimum) => format!("the highest recall at a precision of {minimum}"),
            Self::Recall(minimum) => format!("the highest precision at a recall of {minimum}"),
            Self::Costs { false_positive, false_negative } => {
                format!("the lowest cost, at {false_positive} per false positive and {false_negative} per false negative")
            }
        }
    }

    /// Chooses the best threshold for `scores`. `custom` is the formula of the metric, if the criterion names a custom
    /// metric.
    ///
    /// # Errors
    /// Returns an error if the rows do not contain both classes, or if no threshold satisfies the criterion.
    pub fn choose(&self, scores: &ScoreDistribution, custom: Option<&MetricFormula>) -> Result<ChosenThreshold, LearnError> {
        if let Self::Fixed(threshold) = self {
            return Ok(ChosenThreshold { threshold: *threshold, precision: None, recall: None });
        }
        let built_in = self.metric().and_then(|name| MetricDefinition::parse(PredictionTask::Binary, name).ok()?.confusion_fn());
        let (mut best, mut max_precision): (Option<(f64, ChosenThreshold)>, f64) = (None, 0.0);
        for_each_threshold(scores, |threshold, decisions, totals| {
            let (precision, recall) = (decisions.precision().ok(), decisions.recall().ok());
            let value =
                || custom.map(|custom| custom.value(totals)).or_else(|| built_in.map(|metric_fn| metric_fn(decisions)))?.ok();
            // Higher is better. `None` means that this threshold is not eligible.
            let objective = match self {
                Self::Fixed(_) => None,
                Self::Maximize(_) => value(),
                Self::Minimize(_) => value().map(|value| -value),
                Self::Precision(minimum) => recall.filter(|_| precision >= Some(*minimum)),
                Self::Recall(minimum) => precision.filter(|_| recall >= Some(*minimum)),
                Self::Costs { false_positive, false_negative } => {
                    // The total cost differs from the negation of this by a constant, the cost of missing all positive
                    // rows.
                    Some(false_negative * decisions.true_positive - false_positive * decisions.false_positive)
                }
            };
            max_precision = max_precision.max(precision.unwrap_or(0.0));
            if let Some(objective) =
                objective.filter(|objective| best.as_ref().is_none_or(|(best_objective, _)| objective > best_objective))
            {
                best = Some((objective, ChosenThreshold { threshold, precision, recall }));
            }
        })?;
        best.map(|(_, chosen)| chosen).ok_or_else(|| {
            LearnError::Data(match self {
                Self::Precision(minimum) => {
                    format!(
                        "no threshold reaches a precision of {minimum}: the highest is {max_precision:.4}; lower the \
                         required precision"
                    )
                }
                _ => format!("cannot find the threshold with {}: the metric is undefined at every threshold", self.describe()),
            })
        })
    }
}

/// Calls `visit` for every candidate threshold in descending order, with its confusion counts and the totals of the
/// custom metric terms.
fn for_each_threshold(
    scores: &ScoreDistribution,
    mut visit: impl FnMut(f64, &BinaryConfusion, &[TermTotal]),
) -> Result<(), LearnError> {
    scores.class_weights()?;
    let bins: Vec<&ProbabilityBin> = scores.bins().rev().collect();
    // Sum in the same order as the loop below, so that the final recall is exactly 1.
    let (positive, negative) = bins.iter().fold((0.0, 0.0), |(positive_sum, negative_sum), bin| {
        (positive_sum + bin.positive_weight, negative_sum + bin.negative_weight)
    });
    let add = |totals: &mut [TermTotal], bin: &ProbabilityBin, predicted_class: usize| {
        totals.iter_mut().zip(&bin.terms).for_each(|(total, bin_totals)| total.merge(bin_totals[predicted_class]))
    };
    // The term totals of the bins above the current threshold, which are predicted positive.
    let mut predicted_positive_totals = vec![TermTotal::default(); bins[0].terms.len()];
    // `below[i]` holds the term totals of the `i` lowest bins, predicted negative.
    let mut below = vec![predicted_positive_totals.clone()];
    for (index, bin) in bins.iter().rev().enumerate() {
        below.push(below[index].clone());
        add(&mut below[index + 1], bin, 0);
    }
    let (mut true_positive, mut false_positive, mut lowest_positive_score) = (0.0, 0.0, 1.0_f64);
    // Lower the threshold one bin at a time, starting with no row predicted positive.
    for (index, mut totals) in below.into_iter().rev().enumerate() {
        totals.iter_mut().zip(&predicted_positive_totals).for_each(|(total, above_total)| total.merge(*above_total));
        let threshold = bins
            .get(index)
            .map_or(0.0, |next_bin| lowest_positive_score.midpoint(next_bin.max_score).max(next_bin.max_score.next_up()));
        let correct = true_positive + (negative - false_positive);
        visit(
            threshold,
            &BinaryConfusion { weight: positive + negative, positive, true_positive, false_positive, correct },
            &totals,
        );
        if let Some(bin) = bins.get(index) {
            (true_positive, false_positive, lowest_positive_score) =
                (true_positive + bin.positive_weight, false_positive + bin.negative_weight, bin.min_score);
            add(&mut predicted_positive_totals, bin, 1);
        }
    }
    Ok(())
}
