//! Confidence intervals for metrics, and paired significance tests between two models (bootstrap and DeLong).

use serde::{Deserialize, Serialize};
use sheaf_learn_statistics::compensated::CompensatedSum;
use sheaf_numeric::distributions::{normal_cdf, normal_quantile};

/// Returns the bootstrap percentile interval (Efron and Tibshirani 1993, chapter 13), with linear interpolation.
///
/// Returns `None` if more than 10% of the replicates are undefined, because the rest would not be representative.
pub fn percentile_interval(replicates: &[Option<f64>], confidence_level: f64) -> Option<[f64; 2]> {
    let mut values: Vec<f64> = replicates.iter().copied().flatten().collect();
    if values.len() < 2 || 10 * values.len() < 9 * replicates.len() {
        return None;
    }
    values.sort_by(f64::total_cmp);
    let quantile = |probability: f64| {
        let position = probability * (values.len() - 1) as f64;
        let lower_index = (position as usize).min(values.len() - 2);
        values[lower_index] + (values[lower_index + 1] - values[lower_index]) * (position - lower_index as f64)
    };
    Some([quantile((1.0 - confidence_level) / 2.0), quantile((1.0 + confidence_level) / 2.0)])
}

/// Returns the mean and standard deviation (ddof 0, like scikit-learn's `std_test_score`), or `None` if any value is
/// missing.
pub fn mean_and_std_dev(values: &[Option<f64>]) -> Option<(f64, f64)> {
    let values: Vec<f64> = values.iter().copied().collect::<Option<_>>().filter(|values: &Vec<f64>| !values.is_empty())?;
    let mean = values.iter().sum::<f64>() / values.len() as f64;
    let squares = values.iter().map(|value| (value - mean) * (value - mean)).sum::<f64>();
    Some((mean, (squares / values.len() as f64).sqrt()))
}

/// The difference in a metric between two models: the second minus the first.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MetricDifference {
    /// The difference over all rows.
    pub difference: f64,
    /// The confidence interval of the difference at the requested level.
    pub interval: [f64; 2],
    /// The two-sided p-value under the null hypothesis that both models are equally good.
    pub p_value: f64,
    /// `bootstrap` or `delong`.
    pub test: String,
}

impl MetricDifference {
    /// Runs a paired bootstrap test. The replicates of both models must have sampled the same rows.
    pub fn paired(difference: f64, first: &[Option<f64>], second: &[Option<f64>], confidence_level: f64) -> Option<Self> {
        let differences: Vec<Option<f64>> = first.iter().zip(second).map(|(a, b)| Some((*b)? - (*a)?)).collect();
        let count = |predicate: fn(f64) -> bool| differences.iter().flatten().filter(|x| predicate(**x)).count();
        let tail_count = count(|x| x <= 0.0).min(count(|x| x >= 0.0));
        // Double the smaller tail for a two-sided test. Adding 1 to both counts keeps the p-value above 0.
        let p_value = (2.0 * (tail_count + 1) as f64 / (count(|_| true) + 1) as f64).min(1.0);
        Some(Self {
            difference,
            interval: percentile_interval(&differences, confidence_level)?,
            p_value,
            test: "bootstrap".into(),
        })
    }

    /// Runs DeLong's test on the ROC AUCs of two scores (DeLong, DeLong and Clarke-Pearson 1988). Rows must be
    /// independent and unweighted. Returns `None` if a class has fewer than two rows.
    pub fn delong(first: &[f64], second: &[f64], is_positive: &[bool], confidence_level: f64) -> Option<Self> {
        let (first, second) = (placements(first, is_positive), placements(second, is_positive));
        let mean_and_variance = |class: bool| {
            let differences =
                || (0..first.len()).filter(move |row| is_positive[*row] == class).map(|row| second[row] - first[row]);
            let rows = differences().count() as f64;
            let mean = CompensatedSum::from_terms(differences()).value() / rows;
            let squares = CompensatedSum::from_terms(differences().map(|x| (x - mean) * (x - mean))).value();
            (rows >= 2.0).then(|| (mean, squares / (rows - 1.0) / rows))
        };
        let ((difference, positive_variance), (_, negative_variance)) = (mean_and_variance(true)?, mean_and_variance(false)?);
        let standard_error = (positive_variance + negative_variance).sqrt();
        let half_width = normal_quantile((1.0 + confidence_level) / 2.0) * standard_error;
        // With zero variance, the p-value is 1 if the AUCs are equal and 0 otherwise.
        let p_value = if standard_error > 0.0 {
            2.0 * normal_cdf(-difference.abs() / standard_error)
        } else {
            f64::from(u8::from(difference == 0.0))
        };
        Some(Self { difference, interval: [difference - half_width, difference + half_width], p_value, test: "delong".into() })
    }

    /// Returns `better` or `worse` for the second model if the interval excludes 0, and `unclear` otherwise.
    pub fn verdict(&self, higher_is_better: bool) -> &'static str {
        match (self.interval[0] > 0.0, self.interval[1] < 0.0) {
            (false, false) => "unclear",
            (is_higher, _) if is_higher == higher_is_better => "better",
            _ => "worse",
        }
    }
}

/// Returns each row's placement value: the fraction of the other class that the row is ranked correctly against. Ties
/// count as one half.
fn placements(scores: &[f64], is_positive: &[bool]) -> Vec<f64> {
    let mut order: Vec<usize> = (0..scores.len()).collect();
    order.sort_unstable_by(|a, b| scores[*a].total_cmp(&scores[*b]));
    // All pairs below are (positive, negative) row counts.
    let count_classes = |rows: &[usize]| {
        let positive = rows.iter().filter(|row| is_positive[**row]).count();
        (positive as f64, (rows.len() - positive) as f64)
    };
    let (total_counts, mut counts_below, mut out) = (count_classes(&order), (0.0, 0.0), vec![0.0; scores.len()]);
    for tied in order.chunk_by(|a, b| scores[*a] == scores[*b]) {
        let tied_counts = count_classes(tied);
        for row in tied {
            out[*row] = if is_positive[*row] {
                (counts_below.1 + 0.5 * tied_counts.1) / total_counts.1
            } else {
                1.0 - (counts_below.0 + 0.5 * tied_counts.0) / total_counts.0
            };
        }
        counts_below = (counts_below.0 + tied_counts.0, counts_below.1 + tied_counts.1);
    }
    out
}
