//! Batch scoring: applies a model's feature pipeline and predicts from prepared rows.
//!
//! Workers and local processes use the same code. A row's prediction is bit-for-bit identical regardless of the batch
//! that it is in.

mod column_names;
mod counted;
mod details;
mod input;
mod passing;

use std::collections::HashMap;
use std::sync::Arc;

use crate::fitted_pipeline::Pipeline;
use arrow::array::{Array, ArrayRef, BooleanArray, Float64Array, Int32Array, UInt32Array};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use arrow::record_batch::RecordBatch;
pub use column_names::{IMPORT_STEP, match_imported_names};
use datafusion::prelude::SessionContext;
use details::Columns;
pub use input::{pipeline_features, set_input, training_spelling};
pub use passing::{Passing, WholeTable, flatten_structs};
use serde::{Deserialize, Serialize};
use sheaf_job::Details;
use sheaf_job::features::frame::meant;
use sheaf_learn::drift::Watch;
use sheaf_learn::model::{Model, Score, Task, likeliest};
use sheaf_learn::shard::{EncodedShard, Schema as ShardSchema};

use crate::features::render::one_value;
use crate::features::{FitError, Type};
use crate::prepared::PreparedShard;
use crate::target::{TargetKind, TargetSpec};
use crate::view::{CompiledView, View};

/// Everything needed to score rows. It is serialized and sent to workers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Scorer {
    /// The fitted feature pipeline.
    pub pipeline: Pipeline,
    /// The trained model.
    pub model: Model,
    /// Key columns, which are written first.
    pub key: Vec<String>,
    /// Additional input columns to copy to the output.
    pub keep: Vec<String>,
    /// Optional outputs, such as feature contributions.
    #[serde(default)]
    pub details: Details,
    /// The mean contribution of each feature of a linear model, which is the baseline for its contributions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub expected: Vec<f64>,
    /// The drift monitoring to perform while scoring.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub watch: Option<Arc<Watch>>,
}

impl Scorer {
    /// Creates a scorer that outputs only the predictions.
    pub fn new(pipeline: Pipeline, model: Model) -> Self {
        Self {
            pipeline,
            model,
            key: Vec::new(),
            keep: Vec::new(),
            details: Details::default(),
            expected: Vec::new(),
            watch: None,
        }
    }

    /// Enables drift monitoring for rows with the schema `prepared`. Slices by columns that are not in it are dropped.
    ///
    /// The inputs of an imported model are also matched to the schema, with [`match_imported_names`].
    #[must_use]
    pub fn watching(mut self, mut watch: Option<Arc<Watch>>, prepared: &Schema) -> Self {
        match_imported_names(&mut self.pipeline, prepared);
        if let Some(watch) = &mut watch {
            Arc::make_mut(watch).slices.retain(|name| prepared.column_with_name(name).is_some());
        }
        Self { watch, ..self }
    }

    /// Returns the prepared columns that scoring reads, sorted by name.
    pub fn inputs(&self) -> Vec<String> {
        let mut out = View::scoring(&self.pipeline).inputs();
        out.extend(self.key.iter().chain(&self.keep).cloned());
        out.extend(self.watch.iter().flat_map(|watch| watch.slices.clone()));
        out.sort();
        out.dedup();
        out
    }

    /// Compiles the scorer for batches with the schema `prepared`. Target, weight and split columns are not required.
    pub fn compile(&self, prepared: SchemaRef, session: &SessionContext) -> Result<CompiledScorer, FitError> {
        let view = View::scoring(&self.pipeline).compile(Arc::clone(&prepared), session)?;
        let damaged = |e: sheaf_learn::algorithm::LearnError| FitError::Data(format!("the model does not match its features: {e}"));
        // The view has no target, and so no classes.
        let features = ShardSchema { classes: self.pipeline.schema.classes.clone(), ..view.schema().clone() };
        self.model.check(&features).map_err(damaged)?;
        let mut fields: Vec<Field> = Vec::new();
        let mut carried = Vec::new();
        for name in self.key.iter().chain(&self.keep) {
            if fields.iter().any(|f| f.name() == name) {
                continue;
            }
            let at = position(&prepared, name)?;
            carried.push(at);
            fields.push(prepared.field(at).clone());
        }
        let number = |name: &str| Field::new(name, DataType::Float64, true);
        let classes = match self.model.task() {
            Task::Regression | Task::Ranking | Task::Anomaly | Task::Cluster => None,
            Task::Binary | Task::Multiclass => Some(Classes::of(self.pipeline.target.as_ref())?),
        };
        match &classes {
            Some(classes) => {
                fields.push(Field::new("prediction", classes.values.data_type().clone(), true));
                fields.extend(classes.columns().iter().map(|name| number(name)));
            }
            None if self.model.task() == Task::Cluster => {
                fields.extend([Field::new("cluster", DataType::Int32, true), number("distance")]);
            }
            None => fields.push(number("prediction")),
        }
        let finds_anomalies = self.model.kind().threshold().is_some();
        fields.extend(finds_anomalies.then(|| Field::new("anomaly", DataType::Boolean, true)));
        let details = Columns::new(self, &features)?;
        fields.extend(details.iter().flat_map(Columns::fields));
        unambiguous(&fields)?;
        Ok(CompiledScorer {
            inputs: self.inputs(),
            input_types: self.pipeline.typed_inputs().into_iter().collect(),
            opened: self.model.open(&features),
            model: self.model.clone(),
            features,
            view,
            carried,
            classes,
            details,
            watch: self.watch.clone(),
            schema: Arc::new(Schema::new(fields)),
        })
    }
}

/// A compiled [`ScorerSpec`], which can be shared between threads.
pub struct CompiledScorer {
    inputs: Vec<String>,
    /// The type that each feature column had in training.
    input_types: HashMap<String, Type>,
    model: Model,
    opened: Box<dyn Score>,
    features: ShardSchema,
    view: CompiledView,
    carried: Vec<usize>,
    classes: Option<Classes>,
    details: Option<Columns>,
    watch: Option<Arc<Watch>>,
    schema: SchemaRef,
}

/// The class labels of a classifier.
struct Classes {
    /// The labels in class order, in the target's type.
    values: ArrayRef,
    /// For multiclass models, the class names, each of which gets a probability column. A binary model has one
    /// probability, that of the second class.
    many: Option<Vec<String>>,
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
        self.view.unknown_categories()
    }

    /// Returns the recommended number of rows per batch, which bounds the memory for optional outputs. Predictions do
    /// not depend on it.
    pub fn rows_at_once(&self) -> usize {
        self.details.as_ref().map_or(usize::MAX, Columns::rows_at_once)
    }

    /// Returns the working memory for the optional outputs of a batch of that size.
    pub fn bytes_at_once(&self) -> usize {
        self.details.as_ref().map_or(0, |details| details.bytes(details.rows_at_once()))
    }

    /// Scores a batch, preserving its row order. A row with a missing feature that no step imputes gets null
    /// predictions.
    pub fn score(&self, batch: &RecordBatch) -> Result<RecordBatch, FitError> {
        let rows = batch.num_rows();
        let shard = PreparedShard { index: 0, batch: batch.clone(), row_ids: vec![0; rows] };
        let encoded: EncodedShard = self.view.encode(&shard)?;
        let scores = self.opened.predict(&encoded, 0..rows);
        let outputs = self.model.outputs(&self.features);
        let mut columns: Vec<ArrayRef> = self.carried.iter().map(|at| Arc::clone(batch.column(*at))).collect();
        columns.extend(self.classes.as_ref().map(|classes| classes.of_scores(&scores, self.model.cut())).transpose()?);
        columns.extend((0..outputs).map(|output| {
            let numbers = scores.iter().skip(output).step_by(outputs).map(|s| (!s.is_nan()).then_some(*s));
            match (self.model.task(), output) {
                (Task::Cluster, 0) => Arc::new(numbers.map(|s| s.map(|s| s as i32)).collect::<Int32Array>()) as ArrayRef,
                _ => Arc::new(numbers.collect::<Float64Array>()) as ArrayRef,
            }
        }));
        columns.extend(self.model.anomalies(&scores).map(|flags| Arc::new(BooleanArray::from(flags)) as ArrayRef));
        if let Some(details) = &self.details {
            columns.extend(details.make(self.model.bare(), &self.features, &encoded)?);
        }
        let made = |source| FitError::Arrow { what: "write predictions".into(), source };
        RecordBatch::try_new(Arc::clone(&self.schema), columns).map_err(made)
    }
}

impl Classes {
    fn of(target: Option<&TargetSpec>) -> Result<Classes, FitError> {
        let target = target.filter(|target| !target.classes().is_empty()).ok_or_else(|| {
            FitError::Data("the model predicts classes, but its pipeline has none; the model is corrupt or was modified".into())
        })?;
        let names = target.classes();
        let value = |text: &String| match target.data_type {
            // A decimal class is written as a number.
            Type::Decimal(..) => one_value(text, Type::Float64),
            ty => one_value(text, ty),
        };
        let class = |text: &String| {
            let (column, ty) = (&target.column, target.data_type.name());
            value(text).ok_or_else(|| FitError::Data(format!("class `{text}` of target `{column}` is not a valid {ty}")))
        };
        let values = names.iter().map(class).collect::<Result<Vec<_>, _>>()?;
        let values: Vec<&dyn Array> = values.iter().map(AsRef::as_ref).collect();
        let values = arrow::compute::concat(&values).map_err(written)?;
        Ok(Classes { values, many: matches!(target.kind, TargetKind::Multiclass { .. }).then_some(names) })
    }

    /// Returns the names of the probability columns.
    fn columns(&self) -> Vec<String> {
        match &self.many {
            None => vec!["probability".into()],
            Some(names) => names.iter().map(|name| format!("probability_{name}")).collect(),
        }
    }

    /// Returns the predicted class of every row. A binary model predicts the positive class if the score is at least
    /// `threshold`.
    fn of_scores(&self, scores: &[f64], cut: f64) -> Result<ArrayRef, FitError> {
        let class = |row: &[f64]| match row {
            row if row.iter().any(|s| s.is_nan()) => None,
            [score] => Some(u32::from(*score >= cut)),
            row => Some(likeliest(row) as u32),
        };
        let rows = scores.chunks_exact(self.many.as_ref().map_or(1, Vec::len));
        arrow::compute::take(&self.values, &rows.map(class).collect::<UInt32Array>(), None).map_err(written)
    }
}

fn written(source: arrow::error::ArrowError) -> FitError {
    FitError::Arrow { what: "write classes".into(), source }
}

pub(crate) fn position(prepared: &SchemaRef, name: &str) -> Result<usize, FitError> {
    prepared.column_with_name(name).map(|(at, _)| at).ok_or_else(|| {
        let names = prepared.fields().iter().map(|f| f.name().as_str());
        let hint = meant(name, names, "available columns:");
        FitError::Data(format!("output column `{name}` not found; {hint}"))
    })
}

pub(crate) fn unambiguous(fields: &[Field]) -> Result<(), FitError> {
    match fields.iter().enumerate().find(|(i, f)| fields[..*i].iter().any(|g| g.name() == f.name())) {
        None => Ok(()),
        Some((_, field)) => {
            let message =
                format!("duplicate output column `{}`; rename the input column in `prepare`", field.name());
            Err(FitError::Data(message))
        }
    }
}
