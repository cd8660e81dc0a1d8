//! Example rows for error reports: the `examples` pass returns the first rows of a dataset that have a flag set or one
//! of the given row ids. A flag is a leading numeric column, and is set if it is not 0.
//!
//! The values of the other columns are returned as strings.

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec};
use sheaf_learn_core::shard::{EncodedColumn, EncodedShard};
use sheaf_numeric::partial::MergeablePartial;

use super::vocabulary::VocabularyValue;
use super::{SinglePass, SinglePassAlgorithm, column_names, parse_params};

/// The result of `examples`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExamplesOutput {
    /// The names of the columns that follow the flag columns.
    pub columns: Vec<String>,
    /// The values of each row as strings. Missing values are `None`.
    pub rows: Vec<Vec<Option<VocabularyValue>>>,
}

#[derive(Serialize, Deserialize)]
struct ExampleRows {
    /// The maximum number of rows to keep.
    most: usize,
    rows: Vec<Vec<Option<Vec<u8>>>>,
}

impl MergeablePartial for ExampleRows {
    fn merge(&mut self, right: Self) {
        self.rows.extend(right.rows);
        self.rows.truncate(self.most);
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Params {
    /// The maximum number of rows to return.
    #[serde(rename = "most")]
    max_rows: usize,
    /// The number of leading columns that are flags.
    #[serde(rename = "flags")]
    flag_columns: usize,
    /// The row ids to select, in hexadecimal.
    #[serde(default)]
    ids: Vec<String>,
}

struct Examples {
    max_rows: usize,
    flag_columns: usize,
    ids: Vec<u128>,
    names: Vec<String>,
}

impl SinglePass for Examples {
    type Partial = ExampleRows;
    type Output = ExamplesOutput;

    fn compute_partial(&self, shard: &EncodedShard) -> Option<ExampleRows> {
        let (flags, value_columns) = shard.columns.split_at(self.flag_columns.min(shard.columns.len()));
        let is_flagged = |row: usize| flags.iter().any(|flag| flag.number(row).is_some_and(|value| value != 0.0));
        let has_listed_id = |row: usize| shard.row_ids.as_ref().is_some_and(|ids| self.ids.contains(&ids[row]));
        let string_value = |column: &EncodedColumn, row: usize| match column {
            EncodedColumn::Bytes { codes, values } => values.get(codes[row] as usize).map(|value| value.to_vec()),
            _ => None,
        };
        let matching_rows = (0..shard.rows).filter(|row| is_flagged(*row) || has_listed_id(*row)).take(self.max_rows);
        let rows: Vec<_> =
            matching_rows.map(|row| value_columns.iter().map(|column| string_value(column, row)).collect()).collect();
        (!rows.is_empty()).then_some(ExampleRows { most: self.max_rows, rows })
    }

    fn finalize(&self, total: Option<ExampleRows>) -> Result<ExamplesOutput, LearnError> {
        let value = |value: Option<Vec<u8>>| value.map(VocabularyValue);
        let rows = total.into_iter().flat_map(|total| total.rows).map(|row| row.into_iter().map(value).collect());
        Ok(ExamplesOutput { columns: self.names[self.flag_columns.min(self.names.len())..].to_vec(), rows: rows.collect() })
    }
}

/// Validates the parameters and builds the `examples` pass. The JSON parameters are `most` (the maximum number of
/// rows), `flags` (the number of flag columns) and `ids`.
pub fn build(spec: &ProgramSpec) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let Params { max_rows, flag_columns: flags, ids } = parse_params(spec)?;
    let id = |text: &String| {
        u128::from_str_radix(text, 16).map_err(|_| LearnError::param("ids", format!("`{text}` is not a hexadecimal number")))
    };
    let ids = ids.iter().map(id).collect::<Result<_, _>>()?;
    Ok(Box::new(ErasedAlgorithm(SinglePassAlgorithm(Examples { max_rows, flag_columns: flags, ids, names: column_names(spec) }))))
}
