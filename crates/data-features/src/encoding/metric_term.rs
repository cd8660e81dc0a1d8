//! Terms of custom metrics. A term is the argument of an aggregate: a row-wise expression over prepared columns and
//! predictions.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray};
use arrow::datatypes::{Field, SchemaRef};
use arrow::record_batch::RecordBatch;
use datafusion::prelude::SessionContext;
use serde::{Deserialize, Serialize};
use sheaf_sql_spec::SqlQuery;
use sheaf_table_spec::JobParam;

use crate::encoding::{EncodingSpec, ModelPredictor, column_reader};
use crate::features::column_types::{cast_to, to_f64};
use crate::features::expression::{self, CompiledExpression};
use crate::features::{FeatureType, FitError};
use crate::fitted::scorer_spec::ScorerSpec;
use crate::roles::target::TargetSpec;

/// The source of a column that a term refers to.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum TermInput {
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
pub struct MetricTerm {
    /// The SQL text of the expression.
    pub(crate) sql: String,
    /// The name, type and source of each column that the term refers to.
    pub(crate) reads: Vec<(String, FeatureType, TermInput)>,
    pub(crate) params: BTreeMap<String, JobParam>,
    /// The value of [`TermInput::Decision`] in this evaluation.
    pub(crate) is_positive: bool,
    /// The target, for terms that read [`TermInput::Class`].
    pub(crate) target: Option<TargetSpec>,
    /// The model and its pipeline, for terms that read [`TermInput::Score`]. A term uses no other field of the scorer.
    pub(crate) scorer: Option<ScorerSpec>,
}

impl MetricTerm {
    /// Returns whether the term refers to a column from `input`.
    pub(crate) fn reads(&self, input: &TermInput) -> bool {
        self.reads.iter().any(|(.., source)| source == input)
    }

    /// Returns the prepared columns that evaluating the term reads.
    pub(crate) fn inputs(&self) -> Vec<String> {
        let columns =
            self.reads.iter().filter_map(|(.., input)| if let TermInput::Column(name) = input { Some(name) } else { None });
        let target = self.target.iter().map(|target| &target.column);
        let model_inputs = self.scorer.iter().flat_map(|scorer| EncodingSpec::scoring(&scorer.pipeline).inputs());
        columns.chain(target).cloned().chain(model_inputs).collect()
    }

    pub(crate) fn compile(&self, prepared: &SchemaRef, session: &SessionContext) -> Result<CompiledTerm, FitError> {
        let columns: Vec<(String, FeatureType)> = self.reads.iter().map(|(name, ty, _)| (name.clone(), *ty)).collect();
        let sql = SqlQuery::decode(&self.sql).enclose("CAST((", ") AS DOUBLE)").encode();
        let compile_predictor =
            |scorer: &ScorerSpec| ModelPredictor::compile(&scorer.pipeline, &scorer.model, Arc::clone(prepared), session);
        Ok(CompiledTerm {
            expression: expression::compile(session, "evaluate.metrics", &sql, &columns, &self.params, FeatureType::Float64)?,
            predictor: self.scorer.as_ref().map(compile_predictor).transpose()?,
            term: MetricTerm { scorer: None, ..self.clone() },
        })
    }
}

/// A compiled [`MetricTerm`].
pub(crate) struct CompiledTerm {
    term: MetricTerm,
    expression: CompiledExpression,
    predictor: Option<ModelPredictor>,
}

impl CompiledTerm {
    /// Evaluates the term for every row. Nulls become NaN.
    pub fn values(&self, batch: &RecordBatch) -> Result<Vec<f64>, FitError> {
        let mut scores: BTreeMap<&String, ArrayRef> = BTreeMap::new();
        if let Some(predictor) = &self.predictor {
            let (_, predictions) = predictor.predict(batch)?;
            scores.extend(predictor.fields().iter().map(Field::name).zip(predictions));
        }
        let column = |name: &str, ty: FeatureType| column_reader(batch.schema_ref(), name, Some(ty))?.read(batch);
        let array = |(name, ty, input): &(String, FeatureType, TermInput)| -> Result<ArrayRef, FitError> {
            let missing_input = || FitError::Data(format!("`{}` reads `{name}`, which this model does not have", self.term.sql));
            match input {
                TermInput::Column(name) => column(name, *ty),
                TermInput::Decision => Ok(Arc::new(BooleanArray::from(vec![self.term.is_positive; batch.num_rows()]))),
                TermInput::Score => cast_to(name, scores.get(name).ok_or_else(missing_input)?, *ty),
                TermInput::Class => {
                    let target = self.term.target.as_ref().ok_or_else(missing_input)?;
                    let classes = target.encode(&column(&target.column, target.data_type)?)?;
                    Ok(Arc::new(classes.into_iter().map(|class| Some(class == 1.0)).collect::<BooleanArray>()))
                }
            }
        };
        let arrays = self.term.reads.iter().map(array).collect::<Result<_, _>>()?;
        Ok(to_f64(&self.expression.evaluate(arrays, batch.num_rows())?, FeatureType::Float64))
    }
}
