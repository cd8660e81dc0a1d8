//! The output columns of a recommender query: a list of keys with a list of scores, or a list of factors.

use std::sync::Arc;

use arrow::array::{ArrayRef, BinaryArray, Float32Array, Float64Array, ListArray, RecordBatch};
use arrow::buffer::OffsetBuffer;
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{DataType, Field, SchemaRef};
use arrow::error::ArrowError;
use sheaf_job_spec::{RecommenderOperation, RecommenderQuery};
use sheaf_learn::model::Model;
use sheaf_learn::recommender::keys::KeyColumn;
use sheaf_learn::recommender::model::FactorModel;
use sheaf_learn::recommender::top_k::{MAX_TOP, TopKSearch};
use sheaf_model_spec::matrix_side::MatrixSide;

use crate::encoding::{ColumnReader, column_reader};
use crate::features::FitError;
use crate::features::distinct::distinct_keys;
use crate::fitted::scorer_spec::ScorerSpec;

/// The number of list elements per batch.
const BATCH_ELEMENTS: usize = 1 << 19;
/// The working memory for a batch, with keys of a typical length.
pub(super) const BATCH_BYTES: usize = 64 * BATCH_ELEMENTS;

/// Answers a query for batches of one schema.
pub(super) struct RecommenderColumns {
    query: RecommenderQuery,
    model: FactorModel,
    input: ColumnReader,
    /// The type that the results had in training.
    result_type: DataType,
}

impl RecommenderColumns {
    pub fn new(scorer: &ScorerSpec, query: RecommenderQuery, prepared: &SchemaRef) -> Result<Self, FitError> {
        let (inputs, name) = (scorer.pipeline.typed_inputs(), query.operation.name());
        let find =
            |side: MatrixSide| inputs.iter().find(|(input, _)| Some(input) == scorer.pipeline.identifiers.get(side as usize));
        let (Model::Factors(model), Some(input), Some(result)) =
            (scorer.model.base_model(), find(query.input_side()), find(query.side))
        else {
            return Err(FitError::Data(format!("`{name}` needs a recommender, and this model is not one; remove `{name}`")));
        };
        if scorer.details.margins || !(1..=MAX_TOP).contains(&query.top) {
            return Err(FitError::Data(format!("`{name}` takes no `margins`, and a `top` from 1 to {MAX_TOP}")));
        }
        scorer.model.check(&scorer.pipeline.schema).map_err(FitError::from_model_error)?;
        let input = column_reader(prepared, &input.0, Some(input.1))?;
        Ok(Self { query, model: model.clone(), input, result_type: result.1.to_arrow() })
    }

    pub fn fields(&self) -> Vec<Field> {
        let list = |name: &str, element: DataType| Field::new(name, DataType::new_list(element, true), true);
        let name = match self.query.operation {
            RecommenderOperation::Recommend => "recommendations",
            RecommenderOperation::Similar => "similar",
            RecommenderOperation::Factors => return vec![list("factors", DataType::Float32)],
        };
        vec![list(name, self.result_type.clone()), list("scores", DataType::Float64)]
    }

    pub fn batch_rows(&self) -> usize {
        BATCH_ELEMENTS / self.query.top.max(self.model.rank)
    }

    /// Returns the columns of [`Self::fields`]. Each distinct key of the batch is searched once.
    pub fn compute(&self, batch: &RecordBatch) -> Result<Vec<ArrayRef>, FitError> {
        let (codes, values) = distinct_keys(&self.input.read(batch)?, self.input.ty)?;
        let table = self.model.load_table(self.query.input_side()).map_err(FitError::from_model_error)?;
        if self.query.operation == RecommenderOperation::Factors {
            let keys = KeyColumn { codes: &codes, values: &values };
            let rows: Vec<_> = (0..codes.len()).map(|row| table.find(keys.get(row)?)).collect();
            let factors = Float32Array::from_iter_values(rows.iter().flatten().flat_map(|row| row.factors()));
            return Ok(vec![build_lists(rows.iter().map(|row| row.map(|_| self.model.rank)), Arc::new(factors))?]);
        }
        let search =
            TopKSearch::open(&self.model, self.query.input_side(), self.query.side).map_err(FitError::from_model_error)?;
        // The last query stands for null keys.
        let results = search.search(&values.iter().map(|key| table.find(key)).chain([None]).collect::<Vec<_>>(), self.query.top);
        let rows = codes.iter().map(|code| results[values.len().min(*code as usize)].as_ref());
        let (entries, lengths) = (rows.clone().flatten().flatten(), rows.map(|ranked| ranked.map(Vec::len)));
        let keys = BinaryArray::from_vec(entries.clone().map(|(id, _)| search.candidates.key(*id)).collect());
        let strict = CastOptions { safe: false, ..CastOptions::default() };
        let keys = cast_with_options(&keys, &DataType::Utf8, &strict)
            .and_then(|text| cast_with_options(&text, &self.result_type, &strict));
        let scores: Float64Array = entries.map(|(_, score)| (!score.is_nan()).then_some(*score)).collect();
        Ok(vec![build_lists(lengths.clone(), keys.map_err(arrow_error)?)?, build_lists(lengths, Arc::new(scores))?])
    }
}

/// Divides `values` into lists. A missing length gives a null.
fn build_lists(lengths: impl Iterator<Item = Option<usize>> + Clone, values: ArrayRef) -> Result<ArrayRef, FitError> {
    let field = Arc::new(Field::new_list_field(values.data_type().clone(), true));
    let offsets = OffsetBuffer::from_lengths(lengths.clone().map(Option::unwrap_or_default));
    let validity = lengths.map(|length| length.is_some()).collect();
    Ok(Arc::new(ListArray::try_new(field, offsets, values, Some(validity)).map_err(arrow_error)?))
}

fn arrow_error(source: ArrowError) -> FitError {
    FitError::Arrow { operation: "write recommendations".into(), source }
}
