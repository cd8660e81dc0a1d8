//! Nonzero counts: the `counts` pass counts, for each data split and numeric column, the rows whose value is neither 0
//! nor missing.
//!
//! Data checks are compiled to columns that are 1 where a row violates the check, and this pass counts the violations.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec};
use sheaf_learn_core::shard::{DataSplit, EncodedShard};
use sheaf_numeric::partial::MergeablePartial;

use super::{BySplit, PerColumn, SinglePass, SinglePassAlgorithm, column_names, numeric_values, parse_params, per_split};

/// The result of `counts`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CountsOutput {
    /// The counts over all rows.
    #[serde(flatten)]
    pub overall: RowCounts,
    /// The counts by data split. Splits without rows are absent.
    #[serde(rename = "segments")]
    pub splits: BTreeMap<String, RowCounts>,
}

/// The number of rows, and the number of nonzero values in each column.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowCounts {
    /// Number of rows.
    pub rows: u64,
    /// Numeric columns in schema order. Empty if no shard had rows.
    pub columns: Vec<ColumnCount>,
}

/// The number of nonzero values in one column.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColumnCount {
    /// Column name.
    pub name: String,
    /// Rows whose value is neither 0 nor NaN.
    pub count: u64,
}

#[derive(Clone, Serialize, Deserialize)]
struct CountsPartial {
    rows: u64,
    columns: PerColumn<u64>,
}

impl MergeablePartial for CountsPartial {
    fn merge(&mut self, right: Self) {
        self.rows += right.rows;
        self.columns.merge(right.columns);
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Params {}

struct CountsPass {
    names: Vec<String>,
}

impl CountsPass {
    fn to_row_counts(&self, partial: &CountsPartial) -> RowCounts {
        let named_counts = self.names.iter().zip(&partial.columns);
        let columns = named_counts.filter_map(|(n, c)| c.map(|count| ColumnCount { name: n.clone(), count })).collect();
        RowCounts { rows: partial.rows, columns }
    }
}

impl SinglePass for CountsPass {
    type Partial = BySplit<CountsPartial>;
    type Output = CountsOutput;

    fn compute_partial(&self, shard: &EncodedShard) -> Option<Self::Partial> {
        let count = |values: &[f64]| values.iter().map(|v| u64::from(*v != 0.0 && !v.is_nan())).sum();
        per_split(shard, |rows: Range<usize>| CountsPartial {
            rows: rows.len() as u64,
            columns: shard.columns.iter().map(|c| numeric_values(c, rows.clone()).map(|v| count(&v))).collect(),
        })
    }

    fn finalize(&self, total: Option<Self::Partial>) -> Result<CountsOutput, LearnError> {
        let mut output = CountsOutput::default();
        let mut overall: Option<CountsPartial> = None;
        for (split, partial) in DataSplit::ALL.into_iter().zip(total.into_iter().flatten()) {
            let Some(partial) = partial else { continue };
            output.splits.insert(split.name().to_owned(), self.to_row_counts(&partial));
            overall.merge(Some(partial));
        }
        output.overall = overall.map(|partial| self.to_row_counts(&partial)).unwrap_or_default();
        Ok(output)
    }
}

/// Builds the `counts` pass, which accepts no parameters.
pub fn build(spec: &ProgramSpec) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let Params {} = parse_params(spec)?;
    Ok(Box::new(ErasedAlgorithm(SinglePassAlgorithm(CountsPass { names: column_names(spec) }))))
}
