//! Terms of custom metrics. A term is the argument of an aggregate: a row-wise expression over prepared columns and
//! predictions.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray};
use arrow::datatypes::SchemaRef;
use arrow::record_batch::RecordBatch;
use datafusion::prelude::SessionContext;
use serde::{Deserialize, Serialize};
use sheaf_job::Param;

use crate::features::expression::{self, Compiled};
use crate::features::kinds::{cast_to, numbers};
use crate::features::{FitError, Type};
use crate::score::{CompiledScorer, Scorer};
use crate::target::TargetSpec;
use crate::view::reading;

/// The source of a column that a term refers to.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Input {
    /// A prepared column.
    Column(String),
    /// Whether the row belongs to the positive class.
    Class,
    /// Whether the row is predicted as positive. This is a constant: the term is evaluated for both values, and the
    /// threshold selects one during aggregation.
    Decision,
    /// The prediction column of the same name.
    Score,
}

/// A term, with everything needed to evaluate it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Term {
    pub(crate) sql: String,
    pub(crate) reads: Vec<(String, Type, Input)>,
    pub(crate) params: BTreeMap<String, Param>,
    pub(crate) is_positive: bool,
    pub(crate) target: Option<TargetSpec>,
    pub(crate) scorer: Option<Scorer>,
}

impl Term {
    pub(crate) fn reads(&self, input: &Input) -> bool {
        self.reads.iter().any(|(.., own)| own == input)
    }

    pub(crate) fn inputs(&self) -> Vec<String> {
        let own = self.reads.iter().filter_map(|(.., input)| if let Input::Column(name) = input { Some(name) } else { None });
        let target = self.target.iter().map(|target| &target.column);
        own.chain(target).cloned().chain(self.scorer.iter().flat_map(Scorer::inputs)).collect()
    }

    pub(crate) fn compile(&self, prepared: &SchemaRef, session: &SessionContext) -> Result<CompiledTerm, FitError> {
        let columns: Vec<(String, Type)> = self.reads.iter().map(|(name, ty, _)| (name.clone(), *ty)).collect();
        let sql = format!("CAST(({}) AS DOUBLE)", self.sql);
        Ok(CompiledTerm {
            expression: expression::compile(session, "evaluate.metrics", &sql, &columns, &self.params, Type::Float64)?,
            scorer: self.scorer.as_ref().map(|scorer| scorer.compile(Arc::clone(prepared), session)).transpose()?,
            term: Term { scorer: None, ..self.clone() },
        })
    }
}

/// A compiled [`MetricTerm`].
pub(crate) struct CompiledTerm {
    term: Term,
    expression: Compiled,
    scorer: Option<CompiledScorer>,
}

impl CompiledTerm {
    /// Evaluates the term for every row. Nulls become NaN.
    pub fn values(&self, batch: &RecordBatch) -> Result<Vec<f64>, FitError> {
        let scores = self.scorer.as_ref().map(|scorer| scorer.score(batch)).transpose()?;
        let column = |name: &str, ty: Type| reading(batch.schema_ref(), name, Some(ty))?.read(batch);
        let array = |(name, ty, input): &(String, Type, Input)| -> Result<ArrayRef, FitError> {
            let absent = || FitError::Data(format!("`{}` reads `{name}`, which this model does not have", self.term.sql));
            match input {
                Input::Column(name) => column(name, *ty),
                Input::Decision => Ok(Arc::new(BooleanArray::from(vec![self.term.is_positive; batch.num_rows()]))),
                Input::Score => {
                    cast_to(name, scores.as_ref().and_then(|scores| scores.column_by_name(name)).ok_or_else(absent)?, *ty)
                }
                Input::Class => {
                    let target = self.term.target.as_ref().ok_or_else(absent)?;
                    let classes = target.read(&column(&target.column, target.data_type)?)?;
                    Ok(Arc::new(classes.into_iter().map(|class| Some(class == 1.0)).collect::<BooleanArray>()))
                }
            }
        };
        let arrays = self.term.reads.iter().map(array).collect::<Result<_, _>>()?;
        Ok(numbers(&self.expression.evaluate(arrays, batch.num_rows())?, Type::Float64))
    }
}
