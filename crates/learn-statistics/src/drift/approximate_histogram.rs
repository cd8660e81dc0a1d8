//! Approximate histograms, for training profiles that store none.

use crate::histogram::ColumnDistribution;
use crate::profile::{ColumnProfile, PROBABILITIES, ProfileValue};

impl ColumnDistribution {
    /// Approximates the histogram from the frequent values and quantiles of a profile that stores no histogram. If the
    /// profile does not list all values, the proportions are accurate to 5%.
    pub(crate) fn from_summary(column: &ColumnProfile) -> Self {
        let (mut numbers, mut strings) = (Vec::new(), Vec::new());
        for frequent in &column.top {
            match &frequent.value {
                ProfileValue::Number(value) => numbers.push((*value, frequent.rows)),
                ProfileValue::Text(text) => strings.push((text.0.clone(), frequent.rows)),
            }
        }
        let unlisted = column.sampled.saturating_sub(column.top.iter().map(|frequent| frequent.rows).sum());
        let Some(summary) = &column.numbers else {
            let mut distribution = Self::from_strings(&strings, strings.len() as u64);
            distribution.counts.rows.last_mut().into_iter().for_each(|other_rows| *other_rows += unlisted);
            return distribution;
        };
        if unlisted == 0 {
            numbers.sort_by(|a, b| a.0.total_cmp(&b.0));
            return Self::from_numbers(&numbers, numbers.len() as u64);
        }
        let mut edges = summary.quantiles.clone();
        edges.dedup();
        let mut distribution = Self::from_edges(edges.clone(), &numbers);
        // Assign the unlisted rows to the gap below each quantile, until the cumulative count matches the quantile's
        // probability.
        let mut remaining = unlisted;
        for (quantile, probability) in summary.quantiles.iter().zip(PROBABILITIES) {
            let gap = edges.partition_point(|edge| edge < quantile);
            let cumulative: u64 = distribution.counts.rows[..2 * gap + 2].iter().sum();
            let shortfall = ((probability * column.sampled as f64) as u64).saturating_sub(cumulative).min(remaining);
            distribution.counts.add_number(&edges, edges[gap.saturating_sub(1)].midpoint(*quantile), shortfall);
            remaining -= shortfall;
        }
        // Any rows that are still unassigned go above the last edge.
        edges.last().into_iter().for_each(|last| distribution.counts.add_number(&edges, last.next_up(), remaining));
        distribution
    }
}
