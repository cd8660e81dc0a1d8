//! Prediction columns: encodes prepared rows with a model's feature pipeline, and converts the model's scores to Arrow
//! arrays.
//!
//! Batch scoring writes these columns, and the terms of custom metrics read them. A term is itself a column of an
//! encoding, so encodings nest, but only one level deep: the encoding of a model's features has no terms.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, BooleanArray, Float64Array, Int32Array, StringArray, UInt32Array};
use arrow::datatypes::{DataType, Field, SchemaRef};
use arrow::record_batch::RecordBatch;
use datafusion::prelude::SessionContext;
use sheaf_errors::LearnError;
use sheaf_learn::model::conformal::BOUND_COLUMNS;
use sheaf_learn::model::{Model, most_probable_class};
use sheaf_learn_core::model_kind::ModelScorer;
use sheaf_learn_core::shard::{EncodedSchema, EncodedShard};
use sheaf_model_spec::task::{OutputColumn, OutputKind, PredictionTask};

use super::declared_columns::{list_declared_fields, read_declared_columns};
use super::{CompiledEncoding, EncodingSpec};
use crate::encoding::prepared::PreparedShard;
use crate::features::canonical_string::parse_scalar;
use crate::features::{FeatureType, FitError};
use crate::fitted::fitted_pipeline::FeaturePipeline;
use crate::roles::target::{TargetKind, TargetSpec};

/// Returns the prediction columns that every model of a task writes. `class_type` is the type of a predicted class, and
/// `classes` names the classes that get a probability column of their own.
pub fn list_prediction_fields(task: PredictionTask, class_type: &DataType, classes: &[String]) -> Vec<Field> {
    let mut fields = Vec::new();
    for OutputColumn { name, kind } in task.info().outputs {
        match kind {
            OutputKind::Number => fields.push(Field::new(*name, DataType::Float64, true)),
            OutputKind::Class => fields.push(Field::new(*name, class_type.clone(), true)),
            OutputKind::Index => fields.push(Field::new(*name, DataType::Int32, true)),
            OutputKind::Text => fields.push(Field::new(*name, DataType::Utf8, true)),
            OutputKind::ClassProbabilities => {
                fields.extend(classes.iter().map(|class| Field::new(name.replace("CLASS", class), DataType::Float64, true)));
            }
        }
    }
    fields
}

/// A model with its compiled feature pipeline, which can be shared between threads.
pub(crate) struct ModelPredictor {
    model: Model,
    scorer: Box<dyn ModelScorer>,
    features: EncodedSchema,
    encoding: CompiledEncoding,
    classes: Option<ClassLabels>,
    fields: Vec<Field>,
}

impl ModelPredictor {
    /// Compiles the pipeline for batches with the schema `prepared`, and checks that the model matches its features.
    pub fn compile(
        pipeline: &FeaturePipeline,
        model: &Model,
        prepared: SchemaRef,
        session: &SessionContext,
    ) -> Result<Self, FitError> {
        let encoding = EncodingSpec::scoring(pipeline).compile(prepared, session)?;
        let to_mismatch_error = |e: LearnError| FitError::Data(format!("the model does not match its features: {e}"));
        // An encoding for scoring has no target, so take the classes from the pipeline.
        let features = EncodedSchema { classes: pipeline.schema.classes.clone(), ..encoding.schema().clone() };
        model.check(&features).map_err(to_mismatch_error)?;
        let classes = model.task().predicts_class().then(|| ClassLabels::from_target(pipeline.target.as_ref())).transpose()?;
        let mut fields = match &classes {
            Some(classes) => list_prediction_fields(
                model.task(),
                classes.values.data_type(),
                classes.multiclass_names.as_deref().unwrap_or_default(),
            ),
            None => list_prediction_fields(model.task(), &DataType::Null, &[]),
        };
        fields.extend(list_declared_fields(model)?);
        let float_field = |name: &str| Field::new(name, DataType::Float64, true);
        fields.extend(model.interval_level().into_iter().flat_map(|_| BOUND_COLUMNS).map(float_field));
        fields.extend(model.kind().extra_columns().iter().map(|name| float_field(name)));
        let is_anomaly_detector = model.kind().anomaly_threshold().is_some();
        fields.extend(is_anomaly_detector.then(|| Field::new("anomaly", DataType::Boolean, true)));
        Ok(Self { scorer: model.create_scorer(&features), model: model.clone(), features, encoding, classes, fields })
    }

    /// Returns the model.
    pub fn model(&self) -> &Model {
        &self.model
    }

    /// Returns the schema of the encoded features, with the model's classes.
    pub fn features(&self) -> &EncodedSchema {
        &self.features
    }

    /// Returns the names and types of the prediction columns.
    pub fn fields(&self) -> &[Field] {
        &self.fields
    }

    /// Returns, for each column, the number of rows so far with a category that was not seen in training.
    pub fn unknown_categories(&self) -> BTreeMap<String, u64> {
        self.encoding.unknown_categories()
    }

    /// See [`CompiledEncoding::align_batch_rows`].
    pub fn align_batch_rows(&self, rows: usize) -> usize {
        self.encoding.align_batch_rows(rows)
    }

    /// Returns the encoded features of a batch, and its prediction columns in the order of [`Self::fields`].
    pub fn predict(&self, batch: &RecordBatch) -> Result<(EncodedShard, Vec<ArrayRef>), FitError> {
        let rows = batch.num_rows();
        // The shard index and row IDs are placeholders.
        let shard = PreparedShard { index: 0, batch: batch.clone(), row_ids: vec![0; rows] };
        let encoded: EncodedShard = self.encoding.encode(&shard)?;
        if self.model.task() == PredictionTask::Custom {
            let streams = self.scorer.predict_declared(&encoded, 0..rows).map_err(FitError::from_model_error)?;
            let to_error = |source| FitError::Arrow { operation: "read the module's output columns".into(), source };
            return Ok((encoded, read_declared_columns(&streams, &self.fields).map_err(to_error)?));
        }
        let scores = self.scorer.try_predict(&encoded, 0..rows).map_err(FitError::from_model_error)?;
        let output_count = self.model.output_count(&self.features);
        let mut columns: Vec<ArrayRef> = Vec::with_capacity(self.fields.len());
        if let Some(classes) = &self.classes {
            columns.push(classes.predict(&scores, self.model.decision_threshold())?);
        }
        columns.extend(self.scorer.predict_text(&encoded, 0..rows).map(|texts| Arc::new(StringArray::from(texts)) as ArrayRef));
        // Scores are row-major, with one value per output. NaN becomes null.
        columns.extend((0..output_count).map(|output| {
            let values = scores.iter().skip(output).step_by(output_count).map(|s| (!s.is_nan()).then_some(*s));
            match (self.model.task(), output) {
                (task, 0) if task.predicts_index() => {
                    Arc::new(values.map(|s| s.map(|s| s as i32)).collect::<Int32Array>()) as ArrayRef
                }
                _ => Arc::new(values.collect::<Float64Array>()) as ArrayRef,
            }
        }));
        for bounds in self.scorer.predict_bounds(&encoded, 0..rows, &scores).into_iter().flatten() {
            columns.push(Arc::new(bounds.into_iter().map(|bound| (!bound.is_nan()).then_some(bound)).collect::<Float64Array>()));
        }
        let (extra_values, extra_count) = (self.scorer.predict_extra(&encoded, 0..rows), self.model.kind().extra_columns().len());
        for output in 0..extra_count {
            let values = extra_values.iter().skip(output).step_by(extra_count).map(|s| (!s.is_nan()).then_some(*s));
            columns.push(Arc::new(values.collect::<Float64Array>()));
        }
        columns.extend(self.model.anomalies(&scores).map(|flags| Arc::new(BooleanArray::from(flags)) as ArrayRef));
        Ok((encoded, columns))
    }
}

/// The class labels of a classifier.
struct ClassLabels {
    /// The labels in class order, in the target's type.
    values: ArrayRef,
    /// For multiclass models, the class names, each of which gets a probability column. A binary model has one
    /// probability, that of the second class.
    multiclass_names: Option<Vec<String>>,
}

impl ClassLabels {
    fn from_target(target: Option<&TargetSpec>) -> Result<ClassLabels, FitError> {
        let target = target.filter(|target| !target.classes().is_empty()).ok_or_else(|| {
            FitError::Data("the model predicts classes, but its pipeline has none; the model is corrupt or was modified".into())
        })?;
        let names = target.classes();
        let parse_value = |text: &String| match target.data_type {
            // A decimal class is written as a number.
            FeatureType::Decimal(..) => parse_scalar(text, FeatureType::Float64),
            ty => parse_scalar(text, ty),
        };
        let parse_class = |text: &String| {
            let (column, ty) = (&target.column, target.data_type.name());
            parse_value(text).ok_or_else(|| FitError::Data(format!("class `{text}` of target `{column}` is not a valid {ty}")))
        };
        let values = names.iter().map(parse_class).collect::<Result<Vec<_>, _>>()?;
        let values: Vec<&dyn Array> = values.iter().map(AsRef::as_ref).collect();
        let values = arrow::compute::concat(&values).map_err(class_output_error)?;
        Ok(ClassLabels { values, multiclass_names: matches!(target.kind, TargetKind::Multiclass { .. }).then_some(names) })
    }

    /// Returns the predicted class of every row. A binary model predicts the positive class if the score is at least
    /// `threshold`.
    fn predict(&self, scores: &[f64], threshold: f64) -> Result<ArrayRef, FitError> {
        let class_index = |row: &[f64]| match row {
            row if row.iter().any(|s| s.is_nan()) => None,
            [score] => Some(u32::from(*score >= threshold)),
            row => Some(most_probable_class(row) as u32),
        };
        let rows = scores.chunks_exact(self.multiclass_names.as_ref().map_or(1, Vec::len));
        arrow::compute::take(&self.values, &rows.map(class_index).collect::<UInt32Array>(), None).map_err(class_output_error)
    }
}

fn class_output_error(source: arrow::error::ArrowError) -> FitError {
    FitError::Arrow { operation: "write classes".into(), source }
}
