//! Where the values of a column lie: a grid that training draws, and rows counted into its cells.

use serde::{Deserialize, Serialize};

use crate::algorithm::Merge;
use crate::statistics::profile::{ColumnProfile, PROBABILITIES, Value};

/// What tells cells apart.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Grid {
    /// Ascending numbers. Cell 2i + 1 is edge i itself, cell 2i the gap below it; the last one lies above all.
    Edges(Vec<f64>),
    /// Texts in byte order, a cell each; the last cell is all others.
    Texts(Vec<String>),
}

/// Rows with a value, by cell.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Cells {
    /// Rows of each cell.
    pub rows: Vec<u64>,
    /// Sum of the numbers in each gap.
    pub sums: Vec<f64>,
    /// Smallest and largest number.
    pub range: Option<[f64; 2]>,
}

/// A grid, and the training rows in it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Spread {
    /// The cells.
    pub grid: Grid,
    /// What lies in them.
    pub cells: Cells,
}

/// Sums stay numbers that JSON can hold.
pub(super) fn finite(sum: f64) -> f64 {
    sum.clamp(f64::MIN, f64::MAX)
}

impl Grid {
    /// Its cells, empty.
    pub fn cells(&self) -> Cells {
        match self {
            Grid::Edges(edges) => Cells { rows: vec![0; 2 * edges.len() + 1], sums: vec![0.0; edges.len() + 1], range: None },
            Grid::Texts(texts) => Cells { rows: vec![0; texts.len() + 1], ..Cells::default() },
        }
    }

    /// Rows with a value that the grid does not name.
    pub fn beside(&self, cells: &Cells) -> u64 {
        match self {
            Grid::Edges(_) => cells.rows.iter().step_by(2).sum(),
            Grid::Texts(texts) => cells.rows[texts.len()],
        }
    }
}

impl Cells {
    /// Counts rows of a number; one that is not finite is missing.
    #[inline]
    pub fn add_number(&mut self, edges: &[f64], value: f64, rows: u64) {
        if !value.is_finite() {
            return;
        }
        let gap = edges.partition_point(|edge| *edge < value);
        let is_edge = edges.get(gap) == Some(&value);
        self.rows[2 * gap + usize::from(is_edge)] += rows;
        if !is_edge {
            self.sums[gap] = finite(self.sums[gap] + value * rows as f64);
        }
        self.reach(value);
    }

    /// Counts rows of a text.
    pub fn add_text(&mut self, texts: &[String], value: &[u8], rows: u64) {
        self.rows[texts.binary_search_by(|text| text.as_bytes().cmp(value)).unwrap_or(texts.len())] += rows;
    }

    /// Rows of all cells.
    pub fn total(&self) -> u64 {
        self.rows.iter().sum()
    }

    #[inline]
    fn reach(&mut self, value: f64) {
        let [low, high] = self.range.unwrap_or([value; 2]);
        self.range = Some([if value < low { value } else { low }, if value > high { value } else { high }]);
    }
}

impl Merge for Cells {
    fn merge(&mut self, right: Self) {
        self.rows.iter_mut().zip(right.rows).for_each(|(left, right)| *left += right);
        self.sums.iter_mut().zip(right.sums).for_each(|(left, right)| *left = finite(*left + right));
        right.range.into_iter().flatten().for_each(|value| self.reach(value));
    }
}

impl Spread {
    /// Of ascending numbers with their rows. Up to `most` are all edges; of more the smallest and `most` quantiles are.
    pub fn of_numbers(runs: &[(f64, u64)], most: u64) -> Self {
        let (total, mut below) = (runs.iter().map(|(_, rows)| rows).sum::<u64>(), 0);
        let mut edges = Vec::new();
        for (value, rows) in runs {
            if runs.len() as u64 <= most || below == 0 || (below + rows) * most / total > below * most / total {
                edges.push(*value);
            }
            below += rows;
        }
        edges.dedup();
        Self::counted(edges, runs)
    }

    /// Of texts with their rows; the `most` frequent ones get cells.
    pub fn of_texts(runs: &[(Vec<u8>, u64)], most: u64) -> Self {
        let mut frequent: Vec<_> = runs.iter().collect();
        frequent.sort_by_key(|(_, rows)| std::cmp::Reverse(*rows));
        let mut texts: Vec<String> =
            frequent.iter().take(most as usize).filter_map(|(text, _)| String::from_utf8(text.clone()).ok()).collect();
        texts.sort();
        let mut cells = Grid::Texts(texts.clone()).cells();
        runs.iter().for_each(|(text, rows)| cells.add_text(&texts, text, *rows));
        Self { grid: Grid::Texts(texts), cells }
    }

    fn counted(edges: Vec<f64>, runs: &[(f64, u64)]) -> Self {
        let mut cells = Grid::Edges(edges.clone()).cells();
        runs.iter().for_each(|(value, rows)| cells.add_number(&edges, *value, *rows));
        Self { grid: Grid::Edges(edges), cells }
    }

    /// What frequent values and quantiles say, for a profile that has no spread of its own. Where not all values are listed,
    /// shares are known to a twentieth.
    pub(super) fn of_summary(column: &ColumnProfile) -> Self {
        let (mut numbers, mut texts) = (Vec::new(), Vec::new());
        for frequent in &column.top {
            match &frequent.value {
                Value::Number(value) => numbers.push((*value, frequent.rows)),
                Value::Text(text) => texts.push((text.0.clone(), frequent.rows)),
            }
        }
        let unlisted = column.sampled.saturating_sub(column.top.iter().map(|frequent| frequent.rows).sum());
        let Some(summary) = &column.numbers else {
            let mut spread = Self::of_texts(&texts, texts.len() as u64);
            spread.cells.rows.last_mut().into_iter().for_each(|others| *others += unlisted);
            return spread;
        };
        if unlisted == 0 {
            numbers.sort_by(|a, b| a.0.total_cmp(&b.0));
            return Self::of_numbers(&numbers, numbers.len() as u64);
        }
        let mut edges = summary.quantiles.clone();
        edges.dedup();
        let mut spread = Self::counted(edges.clone(), &numbers);
        // Rows that are not listed fill up what each quantile lacks, in the gap below it.
        let mut left = unlisted;
        for (quantile, probability) in summary.quantiles.iter().zip(PROBABILITIES) {
            let gap = edges.partition_point(|edge| edge < quantile);
            let there: u64 = spread.cells.rows[..2 * gap + 2].iter().sum();
            let lacking = ((probability * column.sampled as f64) as u64).saturating_sub(there).min(left);
            spread.cells.add_number(&edges, edges[gap.saturating_sub(1)].midpoint(*quantile), lacking);
            left -= lacking;
        }
        edges.last().into_iter().for_each(|last| spread.cells.add_number(&edges, last.next_up(), left));
        spread
    }
}
