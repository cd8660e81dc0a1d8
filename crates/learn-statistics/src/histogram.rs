//! Column histograms for drift detection.
//!
//! A *grid* is fixed at training time, and divides the values of a column into *cells* (histogram buckets). A cell
//! holds one listed value, a gap between two listed numbers, or all unlisted strings. Training rows and scored rows are
//! counted on the same grid.

use serde::{Deserialize, Serialize};
use sheaf_numeric::partial::MergeablePartial;

/// The cell boundaries of a histogram.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HistogramGrid {
    /// Ascending edges of a numeric column. Cell 2i + 1 holds the values equal to edge i, and cell 2i the gap below it.
    /// The last cell holds the values above all edges.
    Edges(Vec<f64>),
    /// Strings in byte order, with one cell each. The last cell holds all other strings.
    #[serde(rename = "texts")]
    Strings(Vec<String>),
}

/// The counts of the non-missing values in each cell of a grid.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct CellCounts {
    /// The number of rows in each cell.
    pub rows: Vec<u64>,
    /// The sum of the values in each gap between edges.
    pub sums: Vec<f64>,
    /// The minimum and the maximum of a numeric column.
    pub range: Option<[f64; 2]>,
}

/// The histogram of a column's training rows.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ColumnDistribution {
    /// The cell boundaries.
    pub grid: HistogramGrid,
    /// The counts of the training rows in each cell.
    #[serde(rename = "cells")]
    pub counts: CellCounts,
}

/// Clamps a sum to the finite range, because JSON cannot represent infinity.
pub(crate) fn clamp_to_finite(sum: f64) -> f64 {
    sum.clamp(f64::MIN, f64::MAX)
}

impl HistogramGrid {
    /// Returns zeroed counts for this grid.
    pub fn empty_counts(&self) -> CellCounts {
        match self {
            HistogramGrid::Edges(edges) => {
                CellCounts { rows: vec![0; 2 * edges.len() + 1], sums: vec![0.0; edges.len() + 1], range: None }
            }
            HistogramGrid::Strings(strings) => CellCounts { rows: vec![0; strings.len() + 1], ..CellCounts::default() },
        }
    }

    /// Returns the number of rows whose value is not one of the grid's edges or strings.
    pub fn count_unlisted(&self, counts: &CellCounts) -> u64 {
        match self {
            HistogramGrid::Edges(_) => counts.rows.iter().step_by(2).sum(),
            HistogramGrid::Strings(strings) => counts.rows[strings.len()],
        }
    }
}

impl CellCounts {
    /// Counts `rows` occurrences of a number. Non-finite values are missing and are not counted.
    #[inline]
    pub fn add_number(&mut self, edges: &[f64], value: f64, rows: u64) {
        if !value.is_finite() {
            return;
        }
        let gap = edges.partition_point(|edge| *edge < value);
        let is_edge = edges.get(gap) == Some(&value);
        self.rows[2 * gap + usize::from(is_edge)] += rows;
        if !is_edge {
            self.sums[gap] = clamp_to_finite(self.sums[gap] + value * rows as f64);
        }
        self.extend_range(value);
    }

    /// Counts the leading values that ascend from the counted number `last` without reaching the next edge, and returns
    /// how many there are. Their sums stay in registers.
    fn add_ascending(&mut self, edges: &[f64], mut last: f64, value_counts: &[(f64, u64)]) -> usize {
        let gap = edges.partition_point(|edge| *edge <= last);
        let next_edge = edges.get(gap).copied().unwrap_or(f64::INFINITY);
        let (mut sum, mut total_rows, mut length) = (self.sums[gap], 0u64, 0usize);
        for &(value, rows) in value_counts {
            // Before AVX-512, x86 converts only signed integers in one instruction.
            let next_sum = sum + value * rows as i64 as f64;
            if !(last < value && value < next_edge && next_sum.is_finite()) {
                break;
            }
            (sum, last) = (next_sum, value);
            total_rows += rows;
            length += 1;
        }
        self.sums[gap] = sum;
        self.rows[2 * gap] += total_rows;
        self.extend_range(last);
        length
    }

    /// Counts `rows` occurrences of a string.
    pub fn add_string(&mut self, strings: &[String], value: &[u8], rows: u64) {
        self.rows[strings.binary_search_by(|text| text.as_bytes().cmp(value)).unwrap_or(strings.len())] += rows;
    }

    /// Returns the total number of rows in all cells.
    pub fn total(&self) -> u64 {
        self.rows.iter().sum()
    }

    #[inline]
    fn extend_range(&mut self, value: f64) {
        let [low, high] = self.range.unwrap_or([value; 2]);
        self.range = Some([if value < low { value } else { low }, if value > high { value } else { high }]);
    }
}

impl MergeablePartial for CellCounts {
    fn merge(&mut self, right: Self) {
        self.rows.iter_mut().zip(right.rows).for_each(|(left, right)| *left += right);
        self.sums.iter_mut().zip(right.sums).for_each(|(left, right)| *left = clamp_to_finite(*left + right));
        right.range.into_iter().flatten().for_each(|value| self.extend_range(value));
    }
}

impl ColumnDistribution {
    /// Builds a histogram from ascending (value, row count) pairs.
    ///
    /// If there are at most `max_edges` distinct values, each becomes an edge. Otherwise the edges are the minimum and
    /// `max_edges` quantiles.
    pub fn from_numbers(value_counts: &[(f64, u64)], max_edges: u64) -> Self {
        let (total, mut cumulative_rows) = (value_counts.iter().map(|(_, rows)| rows).sum::<u64>(), 0);
        // `next_boundary` is the cumulative row count of the next quantile, times `max_edges`.
        let (mut edges, mut next_boundary) = (Vec::new(), total);
        for (value, rows) in value_counts {
            // A value becomes an edge if all values fit, if it is the minimum, or if its rows cross a quantile
            // boundary.
            let position = (cumulative_rows + rows) * max_edges;
            if value_counts.len() as u64 <= max_edges || cumulative_rows == 0 || position >= next_boundary {
                edges.push(*value);
                next_boundary = (position / total.max(1) + 1) * total;
            }
            cumulative_rows += rows;
        }
        edges.dedup();
        Self::from_edges(edges, value_counts)
    }

    /// Builds a histogram from (string, row count) pairs. The `max_strings` most frequent strings get their own cells.
    pub fn from_strings(value_counts: &[(Vec<u8>, u64)], max_strings: u64) -> Self {
        let mut frequent: Vec<_> = value_counts.iter().collect();
        frequent.sort_by_key(|(_, rows)| std::cmp::Reverse(*rows));
        let mut strings: Vec<String> =
            frequent.iter().take(max_strings as usize).filter_map(|(text, _)| String::from_utf8(text.clone()).ok()).collect();
        strings.sort();
        let mut cells = HistogramGrid::Strings(strings.clone()).empty_counts();
        value_counts.iter().for_each(|(text, rows)| cells.add_string(&strings, text, *rows));
        Self { grid: HistogramGrid::Strings(strings), counts: cells }
    }

    pub(crate) fn from_edges(edges: Vec<f64>, value_counts: &[(f64, u64)]) -> Self {
        let mut cells = HistogramGrid::Edges(edges.clone()).empty_counts();
        let mut remaining = value_counts;
        while let Some((&(value, rows), rest)) = remaining.split_first() {
            cells.add_number(&edges, value, rows);
            remaining = if value.is_finite() { &rest[cells.add_ascending(&edges, value, rest)..] } else { rest };
        }
        Self { grid: HistogramGrid::Edges(edges), counts: cells }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn edges_and_cells_match_their_definition() {
        let counts: Vec<(f64, u64)> = (0..500).map(|i| (i as f64 / 7.0 - 9.0, if i == 77 { 900 } else { 1 + i % 3 })).collect();
        let rows_before = |end: usize| counts[..end].iter().map(|(_, rows)| rows).sum::<u64>();
        for max_edges in [0, 1, 10, 100, 499] {
            let quantile = |end: usize| rows_before(end) * max_edges / rows_before(500);
            let edges: Vec<f64> = (0..500).filter(|i| *i == 0 || quantile(i + 1) > quantile(*i)).map(|i| counts[i].0).collect();
            let grid = ColumnDistribution::from_numbers(&counts, max_edges).grid;
            assert_eq!(grid, HistogramGrid::Edges(edges.clone()));
            let unordered: Vec<_> = counts.iter().chain(&[(f64::NAN, 1)]).chain(counts.iter().rev()).copied().collect();
            let mut expected = grid.empty_counts();
            unordered.iter().for_each(|(value, rows)| expected.add_number(&edges, *value, *rows));
            assert_eq!(ColumnDistribution::from_edges(edges, &unordered).counts, expected);
        }
    }
}
