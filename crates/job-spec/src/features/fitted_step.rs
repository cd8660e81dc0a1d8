//! Serialization of fitted feature steps. Also reads model format 1, which stored kinds of steps instead of row
//! operations.

use serde::{Deserialize, Serialize};
use sheaf_table_spec::feature_type::FeatureType;

use super::op::{AffineOp, DatePart, FeatureOp, FillOp, HashOp, OneHotOp, SqlColumn};

/// A feature step with all of its fitted constants.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(from = "Stored")]
pub struct FittedStep {
    /// ID of the step in the job.
    pub id: String,
    /// Key path in the job file, such as `features[2].one_hot`. Used in messages. The serialized key `place` is kept
    /// for compatibility.
    #[serde(rename = "place")]
    pub key_path: String,
    /// The step's operations, in order.
    pub ops: Vec<FeatureOp>,
}

/// A serialized fitted step, in the current model format or in format 1. In both, `place` is the step's key path in the
/// job file.
#[derive(Deserialize)]
#[serde(untagged)]
enum Stored {
    Current { id: String, place: String, ops: Vec<FeatureOp> },
    Format1 { id: String, place: String, fitted: Format1Step },
}

impl From<Stored> for FittedStep {
    fn from(stored: Stored) -> FittedStep {
        match stored {
            Stored::Current { id, place, ops } => FittedStep { id, key_path: place, ops },
            Stored::Format1 { id, place, fitted } => FittedStep { id, key_path: place, ops: fitted.into_ops() },
        }
    }
}

/// The kinds of fitted step in model format 1.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Format1Step {
    Sql(SqlColumn),
    Impute { fills: Vec<Format1Fill> },
    Affine { columns: Vec<AffineOp> },
    OneHot { columns: Vec<OneHotOp> },
    Hash(HashOp),
    DateParts { columns: Vec<String>, parts: Vec<DatePart> },
    Drop {},
    Rename { names: Vec<(String, String)> },
}

/// One imputed column in model format 1.
#[derive(Deserialize)]
struct Format1Fill {
    column: String,
    value: String,
    data_type: FeatureType,
    /// The name of the missing-value indicator column, if there is one.
    indicator: Option<String>,
}

impl Format1Fill {
    fn into_ops(self) -> impl Iterator<Item = FeatureOp> {
        let indicator_op = self.indicator.map(|output| FeatureOp::MissingIndicator { column: self.column.clone(), output });
        let fill = FillOp { column: self.column, value: self.value, data_type: self.data_type };
        indicator_op.into_iter().chain([FeatureOp::Fill(fill)])
    }
}

impl Format1Step {
    fn into_ops(self) -> Vec<FeatureOp> {
        match self {
            Format1Step::Sql(sql) => vec![FeatureOp::Sql(sql)],
            Format1Step::Impute { fills } => fills.into_iter().flat_map(Format1Fill::into_ops).collect(),
            Format1Step::Affine { columns } => columns.into_iter().map(FeatureOp::Affine).collect(),
            Format1Step::OneHot { columns } => columns.into_iter().map(FeatureOp::OneHot).collect(),
            Format1Step::Hash(hash_op) => vec![FeatureOp::Hash(hash_op)],
            Format1Step::DateParts { columns, parts } => date_parts(&columns, &parts, None),
            Format1Step::Drop {} => Vec::new(),
            Format1Step::Rename { names } => vec![FeatureOp::Rename(names)],
        }
    }
}

/// Returns one operation for each column and date part, with the output name `<column>_<part>`.
pub(super) fn date_parts(columns: &[String], parts: &[DatePart], zone: Option<&str>) -> Vec<FeatureOp> {
    let extract = |column: &String, part: DatePart| FeatureOp::ExtractDatePart {
        column: column.clone(),
        part,
        zone: zone.map(str::to_owned),
        output: format!("{column}_{}", part.name()),
    };
    columns.iter().flat_map(|column| parts.iter().map(move |part| extract(column, *part))).collect()
}
