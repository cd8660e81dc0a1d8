//! Serialization of fitted feature steps. Also reads model format 1, which stored kinds of steps instead of row
//! operations.

use serde::{Deserialize, Serialize};

use super::op::{Affine, DatePart, Fill, Hashed, Op, Slots, SqlColumn};
use super::types::Type;

/// A feature step with all of its fitted constants.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(from = "Stored")]
pub struct FittedStep {
    /// ID of the step in the job.
    pub id: String,
    /// Key path in the job file, such as `features[2].one_hot`. Used in messages.
    pub place: String,
    /// The step's operations, in order.
    pub ops: Vec<Op>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Stored {
    Now { id: String, place: String, ops: Vec<Op> },
    Format1 { id: String, place: String, fitted: Fitted },
}

impl From<Stored> for FittedStep {
    fn from(stored: Stored) -> FittedStep {
        match stored {
            Stored::Now { id, place, ops } => FittedStep { id, place, ops },
            Stored::Format1 { id, place, fitted } => FittedStep { id, place, ops: fitted.ops() },
        }
    }
}

/// The kinds of fitted step in model format 1.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Fitted {
    Sql(SqlColumn),
    Impute { fills: Vec<Filled> },
    Affine { columns: Vec<Affine> },
    OneHot { columns: Vec<Slots> },
    Hash(Hashed),
    DateParts { columns: Vec<String>, parts: Vec<DatePart> },
    Drop {},
    Rename { names: Vec<(String, String)> },
}

#[derive(Deserialize)]
struct Filled {
    column: String,
    value: String,
    data_type: Type,
    indicator: Option<String>,
}

impl Filled {
    fn ops(self) -> impl Iterator<Item = Op> {
        let indicate = self.indicator.map(|output| Op::Indicate { column: self.column.clone(), output });
        let fill = Fill { column: self.column, value: self.value, data_type: self.data_type };
        indicate.into_iter().chain([Op::Fill(fill)])
    }
}

impl Fitted {
    fn ops(self) -> Vec<Op> {
        match self {
            Fitted::Sql(sql) => vec![Op::Sql(sql)],
            Fitted::Impute { fills } => fills.into_iter().flat_map(Filled::ops).collect(),
            Fitted::Affine { columns } => columns.into_iter().map(Op::Affine).collect(),
            Fitted::OneHot { columns } => columns.into_iter().map(Op::Slots).collect(),
            Fitted::Hash(hashed) => vec![Op::Hash(hashed)],
            Fitted::DateParts { columns, parts } => date_parts(&columns, &parts, None),
            Fitted::Drop {} => Vec::new(),
            Fitted::Rename { names } => vec![Op::Rename(names)],
        }
    }
}

/// Returns one operation for each column and date part, with the output name `<column>_<part>`.
pub(super) fn date_parts(columns: &[String], parts: &[DatePart], zone: Option<&str>) -> Vec<Op> {
    let of = |column: &String, part: DatePart| Op::Part {
        column: column.clone(),
        part,
        zone: zone.map(str::to_owned),
        output: format!("{column}_{}", part.name()),
    };
    columns.iter().flat_map(|column| parts.iter().map(move |part| of(column, *part))).collect()
}
