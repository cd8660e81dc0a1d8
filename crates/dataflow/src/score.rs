//! Batch scoring: applies a model's feature pipeline and predicts from prepared rows.
//!
//! Workers and local processes use the same code. A row's prediction is bit-for-bit identical regardless of the batch
//! that it is in.

mod drift_counts;
mod imported_names;
mod input;
mod optional_outputs;
mod streaming;

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, BooleanArray, Float64Array, Int32Array, UInt32Array};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use arrow::record_batch::RecordBatch;
use datafusion::prelude::SessionContext;
pub use imported_names::{IMPORT_STEP, match_imported_names};
pub use input::{pipeline_features, set_scoring_input, training_parse_options};
use optional_outputs::DetailColumns;
use sheaf_job::features::schema::suggest_name;
use sheaf_learn::drift::DriftSpec;
use sheaf_learn::model::{Model, ModelScorer, PredictionTask, most_probable_class};
use sheaf_learn::shard::{EncodedSchema, EncodedShard};
pub use streaming::{StreamingScorer, WholeTable, flatten_structs};

use crate::encoding::{CompiledEncoding, EncodingSpec};
use crate::features::canonical_string::parse_scalar;
use crate::features::{FeatureType, FitError};
use crate::prepared::PreparedShard;
pub use crate::scorer_spec::ScorerSpec;
use crate::target::{TargetKind, TargetSpec};

impl ScorerSpec {
    /// Enables drift monitoring for rows with the schema `prepared`. Slice columns (by whose values drift is broken
    /// down) that are not in the schema are dropped.
    ///
    /// The inputs of an imported model are also matched to the schema, with [`match_imported_names`].
    #[must_use]
    pub fn with_monitoring(mut self, mut drift: Option<Arc<DriftSpec>>, prepared: &Schema) -> Self {
        match_imported_names(&mut self.pipeline, prepared);
        if let Some(drift) = &mut drift {
            Arc::make_mut(drift).slices.retain(|name| prepared.column_with_name(name).is_some());
        }
        Self { drift, ..self }
    }

    /// Returns the prepared columns that scoring reads, sorted by name.
    pub fn inputs(&self) -> Vec<String> {
        let mut columns = EncodingSpec::scoring(&self.pipeline).inputs();
        columns.extend(self.key.iter().chain(&self.keep).cloned());
        columns.extend(self.drift.iter().flat_map(|drift| drift.slices.clone()));
        columns.sort();
        columns.dedup();
        columns
    }

    /// Compiles the scorer for batches with the schema `prepared`. Target, weight and split columns are not required.
    pub fn compile(&self, prepared: SchemaRef, session: &SessionContext) -> Result<CompiledScorer, FitError> {
        let encoding = EncodingSpec::scoring(&self.pipeline).compile(Arc::clone(&prepared), session)?;
        let to_mismatch_error =
            |e: sheaf_learn::algorithm::LearnError| FitError::Data(format!("the model does not match its features: {e}"));
        // An encoding for scoring has no target, so take the classes from the pipeline.
        let features = EncodedSchema { classes: self.pipeline.schema.classes.clone(), ..encoding.schema().clone() };
        self.model.check(&features).map_err(to_mismatch_error)?;
        // The output starts with the key and `keep` columns, each written once.
        let mut fields: Vec<Field> = Vec::new();
        let mut passthrough_indices = Vec::new();
        for name in self.key.iter().chain(&self.keep) {
            if fields.iter().any(|f| f.name() == name) {
                continue;
            }
            let index = output_column_index(&prepared, name)?;
            passthrough_indices.push(index);
            fields.push(prepared.field(index).clone());
        }
        // The prediction columns follow, and then the optional outputs.
        let float_field = |name: &str| Field::new(name, DataType::Float64, true);
        let classes = match self.model.task() {
            PredictionTask::Regression | PredictionTask::Ranking | PredictionTask::Anomaly | PredictionTask::Cluster => None,
            PredictionTask::Binary | PredictionTask::Multiclass => Some(ClassLabels::from_target(self.pipeline.target.as_ref())?),
        };
        match &classes {
            Some(classes) => {
                fields.push(Field::new("prediction", classes.values.data_type().clone(), true));
                fields.extend(classes.probability_columns().iter().map(|name| float_field(name)));
            }
            None if self.model.task() == PredictionTask::Cluster => {
                fields.extend([Field::new("cluster", DataType::Int32, true), float_field("distance")]);
            }
            None => fields.push(float_field("prediction")),
        }
        let is_anomaly_detector = self.model.kind().anomaly_threshold().is_some();
        fields.extend(is_anomaly_detector.then(|| Field::new("anomaly", DataType::Boolean, true)));
        let details = DetailColumns::new(self, &features)?;
        fields.extend(details.iter().flat_map(DetailColumns::fields));
        check_unique_names(&fields)?;
        Ok(CompiledScorer {
            inputs: self.inputs(),
            input_types: self.pipeline.typed_inputs().into_iter().collect(),
            predictor: self.model.create_scorer(&features),
            model: self.model.clone(),
            features,
            encoding,
            passthrough_indices,
            classes,
            details,
            drift: self.drift.clone(),
            schema: Arc::new(Schema::new(fields)),
        })
    }
}

/// A compiled [`ScorerSpec`], which can be shared between threads.
pub struct CompiledScorer {
    inputs: Vec<String>,
    /// The type that each feature column had in training.
    input_types: HashMap<String, FeatureType>,
    model: Model,
    predictor: Box<dyn ModelScorer>,
    features: EncodedSchema,
    encoding: CompiledEncoding,
    /// The indices of the key and `keep` columns in the prepared schema.
    passthrough_indices: Vec<usize>,
    classes: Option<ClassLabels>,
    details: Option<DetailColumns>,
    drift: Option<Arc<DriftSpec>>,
    schema: SchemaRef,
}

/// The class labels of a classifier.
struct ClassLabels {
    /// The labels in class order, in the target's type.
    values: ArrayRef,
    /// For multiclass models, the class names, each of which gets a probability column. A binary model has one
    /// probability, that of the second class.
    multiclass_names: Option<Vec<String>>,
}

impl CompiledScorer {
    /// Returns the prepared columns that scoring reads, sorted by name.
    pub fn inputs(&self) -> &[String] {
        &self.inputs
    }

    /// Returns the output schema: the key and `keep` columns, the predictions, and then any optional outputs.
    ///
    /// Next to `prediction`, a binary classifier has the positive class's `probability`, and a multiclass one has
    /// `probability_<class>` for each class. A clustering model has `cluster` and `distance` instead.
    pub fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    /// Returns, for each column, the number of rows so far with a category that was not seen in training.
    pub fn unknown_categories(&self) -> std::collections::BTreeMap<String, u64> {
        self.encoding.unknown_categories()
    }

    /// Returns the recommended number of rows per batch, which bounds the memory for optional outputs. Predictions do
    /// not depend on it.
    pub fn batch_rows(&self) -> usize {
        self.details.as_ref().map_or(usize::MAX, DetailColumns::batch_rows)
    }

    /// Returns the working memory for the optional outputs of a batch of that size.
    pub fn batch_bytes(&self) -> usize {
        self.details.as_ref().map_or(0, |details| details.working_bytes(details.batch_rows()))
    }

    /// Scores a batch, preserving its row order. A row with a missing feature that no step imputes gets null
    /// predictions.
    pub fn score(&self, batch: &RecordBatch) -> Result<RecordBatch, FitError> {
        let rows = batch.num_rows();
        // The shard index and row IDs are placeholders.
        let shard = PreparedShard { index: 0, batch: batch.clone(), row_ids: vec![0; rows] };
        let encoded: EncodedShard = self.encoding.encode(&shard)?;
        let scores = self.predictor.predict(&encoded, 0..rows);
        let output_count = self.model.output_count(&self.features);
        let mut columns: Vec<ArrayRef> = self.passthrough_indices.iter().map(|index| Arc::clone(batch.column(*index))).collect();
        columns
            .extend(self.classes.as_ref().map(|classes| classes.predict(&scores, self.model.decision_threshold())).transpose()?);
        // Scores are row-major, with one value per output. NaN becomes null.
        columns.extend((0..output_count).map(|output| {
            let values = scores.iter().skip(output).step_by(output_count).map(|s| (!s.is_nan()).then_some(*s));
            match (self.model.task(), output) {
                // The first output of a clustering model is the cluster index.
                (PredictionTask::Cluster, 0) => Arc::new(values.map(|s| s.map(|s| s as i32)).collect::<Int32Array>()) as ArrayRef,
                _ => Arc::new(values.collect::<Float64Array>()) as ArrayRef,
            }
        }));
        columns.extend(self.model.anomalies(&scores).map(|flags| Arc::new(BooleanArray::from(flags)) as ArrayRef));
        if let Some(details) = &self.details {
            columns.extend(details.compute(self.model.base_model(), &self.features, &encoded)?);
        }
        let arrow_error = |source| FitError::Arrow { operation: "write predictions".into(), source };
        RecordBatch::try_new(Arc::clone(&self.schema), columns).map_err(arrow_error)
    }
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

    /// Returns the names of the probability columns.
    fn probability_columns(&self) -> Vec<String> {
        match &self.multiclass_names {
            None => vec!["probability".into()],
            Some(names) => names.iter().map(|name| format!("probability_{name}")).collect(),
        }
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

/// Returns the index of a prepared column that is copied to the output, or an error that suggests similar names.
pub(crate) fn output_column_index(prepared: &SchemaRef, name: &str) -> Result<usize, FitError> {
    prepared.column_with_name(name).map(|(index, _)| index).ok_or_else(|| {
        let names = prepared.fields().iter().map(|f| f.name().as_str());
        let hint = suggest_name(name, names, "available columns:");
        FitError::Data(format!("output column `{name}` not found; {hint}"))
    })
}

pub(crate) fn check_unique_names(fields: &[Field]) -> Result<(), FitError> {
    match fields.iter().enumerate().find(|(i, f)| fields[..*i].iter().any(|g| g.name() == f.name())) {
        None => Ok(()),
        Some((_, field)) => {
            let message = format!("duplicate output column `{}`; rename the input column in `prepare`", field.name());
            Err(FitError::Data(message))
        }
    }
}
