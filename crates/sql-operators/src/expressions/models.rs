//! Model functions: the scalar functions that `predict()` and `ML.PREDICT` expand to ([`sheaf_job_spec::sql_models`]).
//!
//! A plan carries a model's signature and hash. The process that runs the plan reads the model from the store.

mod optional_outputs;

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, OnceLock};

use arrow::array::{Array, ArrayRef, AsArray, Float64Array, ListArray, RecordBatch, StringArray, StructArray, UInt32Array};
use arrow::buffer::OffsetBuffer;
use arrow::compute::{cast, interleave, take};
use arrow::datatypes::{DataType, Field, Fields, Float64Type, Schema, SchemaRef};
use datafusion::common::{DataFusionError, Result};
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};
use datafusion::prelude::SessionContext;
use serde::{Deserialize, Serialize};
use sheaf_data_formats::columns::batches::new_batch;
use sheaf_data_formats::convert::{convert, default_parse_options};
use sheaf_data_formats::types;
use sheaf_errors::JobError;
use sheaf_sql_core::blocking::run_blocking;
use sheaf_sql_spec::sql_models::{ModelOutput, SqlModel, SqlModels};

use crate::expressions::model_source::{BatchScorer, ModelLoader, ModelSource};

/// Returns a session that also has the functions of `models`. The given session is unchanged.
pub fn with_model_functions(
    session: &SessionContext,
    models: &SqlModels,
    source: &ModelSource,
) -> Result<SessionContext, JobError> {
    if models.is_empty() {
        return Ok(session.clone());
    }
    let extended = SessionContext::new_with_state(session.state());
    for model in models.values() {
        for output in ModelOutput::ALL.into_iter().filter(|output| *output != ModelOutput::Probability || model.is_binary()) {
            let spec = ModelFuncSpec { model: model.clone(), output, store: source.store.clone() };
            extended.register_udf(ScalarUDF::from(ModelFunc::try_new(spec, source.loader.clone())?));
        }
    }
    Ok(extended)
}

/// Converts the inputs or the outputs of a model to a schema.
pub fn parse_columns(columns: &[(String, String)]) -> Result<Schema, JobError> {
    let to_field = |(name, kind): &(String, String)| match types::parse(kind) {
        Some(data_type) => Ok(Field::new(name, data_type, true)),
        None => Err(JobError::at("", format!("the model's column `{name}` has the type {kind}, which SQL does not support"))),
    };
    Ok(Schema::new(columns.iter().map(to_field).collect::<Result<Vec<Field>, JobError>>()?))
}

/// The serialized form of a [`ModelFunc`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelFuncSpec {
    model: SqlModel,
    output: ModelOutput,
    store: String,
}

/// A SQL function that scores its arguments with a model.
pub struct ModelFunc {
    spec: ModelFuncSpec,
    name: String,
    signature: Signature,
    inputs: SchemaRef,
    result_type: DataType,
    loader: Option<Arc<dyn ModelLoader>>,
    scorer: OnceLock<Arc<dyn BatchScorer>>,
}

impl ModelFunc {
    /// Creates the function. Without a loader, it can be planned but not called.
    pub fn try_new(spec: ModelFuncSpec, loader: Option<Arc<dyn ModelLoader>>) -> Result<Self, JobError> {
        let model = &spec.model;
        let (inputs, outputs) = (Arc::new(parse_columns(&model.inputs)?), parse_columns(&model.outputs)?.fields);
        if outputs.len() <= usize::from(spec.output == ModelOutput::Probability) {
            return Err(JobError::at("", format!("the record of {} lacks its prediction columns", model.version)));
        }
        let result_type = match spec.output {
            ModelOutput::Prediction => outputs[0].data_type().clone(),
            ModelOutput::Probability => DataType::Float64,
            ModelOutput::Details => DataType::Struct(outputs),
            ModelOutput::Margins => DataType::new_list(DataType::Float64, true),
            ModelOutput::Leaves => DataType::new_list(DataType::Int32, true),
            ModelOutput::Attributions => DataType::Struct(optional_outputs::attribution_fields()),
            ModelOutput::MlPredict => {
                let probabilities = DataType::new_list(DataType::Struct(class_fields(outputs[0].data_type())), true);
                let data_types = outputs.iter().map(|field| field.data_type().clone()).chain([probabilities]);
                let columns = model.list_ml_predict_columns().into_iter().zip(data_types);
                DataType::Struct(columns.map(|(name, data_type)| Field::new(name, data_type, true)).collect())
            }
        };
        let signature = match model.inputs.len() {
            0 => Signature::nullary(Volatility::Immutable),
            count => Signature::any(count, Volatility::Immutable),
        };
        let name = model.function_name(spec.output);
        Ok(Self { spec, name, signature, inputs, result_type, loader, scorer: OnceLock::new() })
    }

    /// Returns the serialized form.
    pub fn spec(&self) -> &ModelFuncSpec {
        &self.spec
    }

    fn fail(&self, reason: &str) -> DataFusionError {
        DataFusionError::Execution(format!("model {}: {reason}", self.spec.model.version))
    }

    /// Converts the arguments to the types that the model was trained with.
    fn convert_arguments(&self, arguments: Vec<ColumnarValue>, rows: usize) -> Result<RecordBatch> {
        let (options, mut columns) = (default_parse_options(), Vec::new());
        for (value, field) in arguments.into_iter().zip(self.inputs.fields()) {
            let converted = convert(field.name(), &value.into_array(rows)?, field.data_type(), &options);
            columns.push(converted.map_err(|error| self.fail(&error.to_string()))?);
        }
        new_batch(&self.inputs, columns, rows)
    }

    /// Returns, for each row, the list of all classes with their probabilities. `outputs` are the prediction columns.
    fn list_probabilities(&self, outputs: &[ArrayRef]) -> Result<ArrayRef> {
        let (model, rows, label_type) = (&self.spec.model, outputs[0].len(), outputs[0].data_type());
        let mut by_class: Vec<Float64Array> =
            outputs[1..].iter().filter_map(|column| column.as_primitive_opt::<Float64Type>().cloned()).collect();
        if let Some(positive) = by_class.first().filter(|_| model.is_binary()) {
            let negative: Float64Array = positive.unary(|probability| 1.0 - probability);
            by_class.insert(0, negative);
        }
        let count = model.classes.len();
        let by_class = by_class.get(..count).ok_or_else(|| self.fail("a class has no probability"))?;
        let arrays: Vec<&dyn Array> = by_class.iter().map(|column| column as &dyn Array).collect();
        let positions: Vec<(usize, usize)> = (0..rows * count).map(|index| (index % count, index / count)).collect();
        let labels = cast(&StringArray::from_iter_values(&model.classes), label_type)?;
        let labels = take(&labels, &UInt32Array::from_iter_values(positions.iter().map(|(class, _)| *class as u32)), None)?;
        let entries = StructArray::try_new(class_fields(label_type), vec![labels, interleave(&arrays, &positions)?], None)?;
        let item = Arc::new(Field::new_list_field(entries.data_type().clone(), true));
        let offsets = OffsetBuffer::from_lengths(std::iter::repeat_n(count, rows));
        Ok(Arc::new(ListArray::try_new(item, offsets, Arc::new(entries), None)?))
    }
}

fn class_fields(label_type: &DataType) -> Fields {
    Fields::from(vec![Field::new("label", label_type.clone(), true), Field::new("prob", DataType::Float64, true)])
}

impl fmt::Debug for ModelFunc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl PartialEq for ModelFunc {
    fn eq(&self, other: &Self) -> bool {
        self.spec == other.spec
    }
}

impl Eq for ModelFunc {}

impl Hash for ModelFunc {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}

impl ScalarUDFImpl for ModelFunc {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(self.result_type.clone())
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        if args.number_rows == 0 {
            return Ok(ColumnarValue::Array(arrow::array::new_empty_array(&self.result_type)));
        }
        let ModelFuncSpec { model, output, store } = &self.spec;
        let loader = self.loader.as_ref().ok_or_else(|| self.fail("this process cannot load models"))?;
        let scorer = self.scorer.get_or_init(|| loader.open(store, model));
        let rows = self.convert_arguments(args.args, args.number_rows)?;
        let scored = run_blocking(|| scorer.score(&rows, *output)).map_err(|error| DataFusionError::External(Box::new(error)))?;
        let optional = scored.columns().get(model.outputs.len()..).unwrap_or_default();
        match (output, optional) {
            (ModelOutput::Margins, [_, ..]) => return optional_outputs::zip_into_lists(optional).map(ColumnarValue::Array),
            (ModelOutput::Leaves, [leaves]) => return Ok(ColumnarValue::Array(cast(leaves, &self.result_type)?)),
            (ModelOutput::Attributions, [largest, rest, base]) => {
                return optional_outputs::build_attributions(largest, rest, base).map(ColumnarValue::Array);
            }
            (ModelOutput::Margins | ModelOutput::Leaves | ModelOutput::Attributions, _) => {
                return Err(self.fail("SQL cannot return this output for a model of its kind; use `sheaf predict`"));
            }
            _ => {}
        }
        let columns: Option<Vec<ArrayRef>> = model.outputs.iter().map(|(name, _)| scored.column_by_name(name).cloned()).collect();
        let mut columns = columns.ok_or_else(|| self.fail("its prediction columns differ from its record"))?;
        let DataType::Struct(fields) = &self.result_type else {
            return Ok(ColumnarValue::Array(columns.swap_remove(usize::from(*output == ModelOutput::Probability))));
        };
        if fields.len() > columns.len() {
            let probabilities = self.list_probabilities(&columns)?;
            columns.push(probabilities);
        }
        Ok(ColumnarValue::Array(Arc::new(StructArray::try_new(fields.clone(), columns, None)?)))
    }
}
