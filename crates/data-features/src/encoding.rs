//! Encoding specifications, which describe how prepared rows (the result of the job's `prepare` query) become an
//! *encoded shard*: the numeric columns that a learner, statistic or metric reads.
//!
//! An [`EncodingSpec`] lists the fitted steps to apply, the output columns and their encodings, and the split. It is
//! plain data that is sent to every worker and compiled once there.

mod auxiliary;
mod cache_keys;
mod compiled;
mod declared_columns;
pub(crate) mod metric_term;
mod numeric_column;
mod predictor;
pub mod prepared;
mod row_fingerprints;
mod row_labels;
mod shard_builder;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use datafusion::prelude::SessionContext;
use serde::{Deserialize, Serialize};
use sheaf_job_spec::{Job, SplitSpec};
use sheaf_learn::algorithms::gradient_boosting::{CATEGORY_FOLDS, CATEGORY_STATISTICS};
use sheaf_learn::model::Model;
use sheaf_learn::model::forecast::SCALING_COLUMNS;
use sheaf_learn_core::shard::{EncodedFeature, EncodedSchema, FeatureKind};
use sheaf_learn_statistics::row_sketch::RowSketch;
use sheaf_numeric::target_transform::TargetTransform;
use sheaf_table_spec::JobParam;

pub use self::predictor::list_prediction_fields;
use crate::features::lineage::{FeatureLineage, FoldedOps};
use crate::features::run::{self, TypedOp};
use crate::features::{FeatureType, FitError, FittedStep};
use crate::fitted::fitted_pipeline::FeaturePipeline;
use crate::roles::target::TargetSpec;
use crate::split::SplitRule;
pub use auxiliary::AuxiliaryColumn;
pub use cache_keys::ShardPart;
pub use compiled::CompiledEncoding;
pub(crate) use compiled::{ColumnReader, column_reader, null_role_error};
pub(crate) use predictor::ModelPredictor;
pub(crate) use row_fingerprints::is_fingerprinted_as_number;
pub(crate) use row_labels::find_label_columns;
pub use row_labels::{describe_row, list_label_columns};
pub use shard_builder::ShardBuilder;

/// Specifies how prepared rows are encoded for a learner, statistic or metric.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct EncodingSpec {
    /// Prepared columns that steps and outputs may read, with the type they are read as.
    pub columns: Vec<(String, FeatureType)>,
    /// Steps applied, in order.
    pub steps: Vec<FittedStep>,
    /// Columns of the encoded shard.
    pub outputs: Vec<EncodedOutput>,
    /// The target, if there is one.
    pub target: Option<TargetSpec>,
    /// The transform applied to the target for training. It is `None` for evaluation, which reads the original target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target_transform: Option<TargetTransform>,
    /// Prepared column with row weights.
    pub weight: Option<String>,
    /// Prepared column with offsets.
    pub offset: Option<String>,
    /// The query ID column for ranking. The rows of each query are contiguous.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "query")]
    pub query_id_column: Option<String>,
    /// The rule that assigns rows to splits.
    pub split: SplitRule,
    /// The cross-validation fold that is used for validation instead of training.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "held_out")]
    pub held_out_fold: Option<u32>,
    /// An SQL predicate over prepared columns. Only matching rows are encoded.
    pub filter: Option<String>,
    /// Sketches of models' training rows. Only rows that each of them covers, and does not contain, are encoded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub excluded_rows: Vec<Arc<RowSketch>>,
    /// Values of the parameters that predicates use.
    pub params: BTreeMap<String, JobParam>,
    /// The row IDs to include in the shard.
    pub row_ids: RowIds,
    /// Prepared columns that identify a row in the errors of Python steps. They do not affect the encoded shard.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub label_columns: Vec<String>,
    /// Prepared columns that later phases will encode in another way. They do not affect the encoded shard.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub reused_columns: BTreeSet<String>,
}

/// A column of the encoded shard.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct EncodedOutput {
    /// The column's name in the schema.
    pub name: String,
    /// The source of the column's values.
    pub source: OutputSource,
}

/// The source of an output column's values.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OutputSource {
    /// The feature of the same name after all steps. Trailing affine steps are not applied, but recorded in the schema
    /// for the learner to apply.
    Feature,
    /// A column as numbers, with every step applied; dates are days, timestamps nanoseconds.
    Number(String),
    /// A column as canonical strings.
    Text(String),
    /// A column as canonical strings, with long values shortened. Used for profiles and examples, but not for fitting.
    #[serde(rename = "glimpse")]
    AbbreviatedText(String),
    /// A column as strings that keep all distinct values apart, for the keys of a recommender.
    Key(String),
    /// An auxiliary column, computed from the prepared rows without any steps.
    #[serde(rename = "beside")]
    Auxiliary(AuxiliaryColumn),
    /// An indicator that is 1 or 0 in each row.
    Flag {
        /// The test that sets the indicator to 1.
        test: RowPredicate,
        /// An SQL predicate over prepared columns that must hold as well.
        filter: Option<String>,
    },
}

pub use sheaf_job_spec::checks::RowPredicate;

/// The row IDs that an encoded shard includes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RowIds {
    /// No row IDs.
    #[default]
    #[serde(rename = "without")]
    Omitted,
    /// The IDs of the prepared rows.
    OfRows,
    /// The hash of these columns' values. A row with a null in one of them is left out.
    OfColumns(Vec<String>),
    /// The hash of this column's value, which the rows of a group share. No row is left out.
    OfGroups(String),
    /// In a split by time, the number of the row's period. These ascending timestamps start all periods but the first.
    OfPeriods(Vec<i64>),
}

impl RowIds {
    /// Returns the IDs that related rows share, from which boosting forms the folds of its category statistics.
    fn for_related_rows(job: &Job) -> RowIds {
        let starts = match &job.split {
            Some(SplitSpec::Time(split)) => split.training_period_boundaries(CATEGORY_FOLDS as u32),
            _ => Vec::new(),
        };
        // The first boundary may be the earliest time, so it takes two to be sure of two periods.
        if starts.len() > 1 {
            return RowIds::OfPeriods(starts);
        }
        job.fold_group().map_or(RowIds::Omitted, |group| RowIds::OfGroups(group.to_owned()))
    }
}

impl EncodingSpec {
    /// Returns a specification without steps, outputs, roles or row IDs, in which every row is a training row.
    pub(crate) fn new(columns: Vec<(String, FeatureType)>) -> EncodingSpec {
        EncodingSpec {
            columns,
            steps: Vec::new(),
            outputs: Vec::new(),
            target: None,
            target_transform: None,
            weight: None,
            offset: None,
            query_id_column: None,
            split: SplitRule::None,
            held_out_fold: None,
            filter: None,
            excluded_rows: Vec::new(),
            params: BTreeMap::new(),
            row_ids: RowIds::Omitted,
            label_columns: Vec::new(),
            reused_columns: BTreeSet::new(),
        }
    }

    /// Returns the specification for training and evaluation: the pipeline's features with target, weight, offset,
    /// query ID and split.
    pub fn features(job: &Job, pipeline: &FeaturePipeline) -> EncodingSpec {
        // Rows that are prepared for an existing model may lack the ignored columns.
        let has_labels = pipeline.runs_python() && job.scoring.is_none();
        EncodingSpec {
            target: pipeline.target.clone(),
            weight: job.columns.weight.clone(),
            query_id_column: job.columns.query.clone(),
            split: SplitRule::for_job(job),
            label_columns: if has_labels { find_label_columns(&job.columns) } else { Vec::new() },
            ..EncodingSpec::with_all_outputs(pipeline)
        }
    }

    /// Returns the specification that a learner is trained on: this one with the job's target transform or scaling.
    #[must_use]
    pub fn for_training(mut self, job: &Job) -> EncodingSpec {
        if job.forecast.is_some() {
            self.outputs.retain(|output| !SCALING_COLUMNS.contains(&output.name.as_str()));
            self.use_scaled_target();
        }
        let has_statistics =
            job.train.iter().any(|train| train.params.get(CATEGORY_STATISTICS).is_some_and(|value| *value == true));
        if has_statistics && self.schema().features.iter().any(|feature| matches!(feature.kind, FeatureKind::Categorical { .. }))
        {
            self.row_ids = RowIds::for_related_rows(job);
        }
        EncodingSpec { target_transform: job.columns.target_transform, ..self }
    }

    /// Replaces the target of a forecast with its scaled value.
    pub(crate) fn use_scaled_target(&mut self) {
        if let Some(target) = &mut self.target {
            target.column = sheaf_job_spec::forecast::SCALED_TARGET_COLUMN.to_owned();
        }
    }

    /// Returns the specification for prediction: the pipeline's features, and the offset if there is one.
    pub fn scoring(pipeline: &FeaturePipeline) -> EncodingSpec {
        let mut spec = EncodingSpec::with_all_outputs(pipeline);
        if let Some(targets) = &pipeline.raw_targets {
            spec.outputs.retain(|output| !targets.columns.contains(&output.name));
        }
        spec
    }

    fn with_all_outputs(pipeline: &FeaturePipeline) -> EncodingSpec {
        let outputs = pipeline.schema.features.iter();
        EncodingSpec {
            steps: pipeline.steps.clone(),
            outputs: outputs.map(|f| EncodedOutput::for_feature(&f.name, &pipeline.identifiers)).collect(),
            offset: pipeline.offset.clone(),
            ..EncodingSpec::new(pipeline.typed_inputs().into_iter().chain(pipeline.raw_target_inputs().cloned()).collect())
        }
    }

    /// Returns the prepared columns that are read, sorted by name.
    pub fn inputs(&self) -> Vec<String> {
        let (ops, mut inputs) = self.required_ops();
        inputs.extend(self.fold_group_column(&ops).map(String::from));
        if run::has_python(&ops) {
            inputs.extend(self.label_columns.iter().cloned());
        }
        let target = self.target.as_ref().map(|t| t.column.as_str());
        let roles =
            [target, self.weight.as_deref(), self.offset.as_deref(), self.query_id_column.as_deref(), self.split.input_column()];
        inputs.extend(roles.into_iter().flatten().chain(self.split.fold_column()).map(String::from));
        inputs.extend(self.target.as_ref().and_then(TargetSpec::event_column).map(String::from));
        if let RowIds::OfColumns(columns) = &self.row_ids {
            inputs.extend(columns.iter().cloned());
        }
        inputs.extend(self.auxiliary_columns().flat_map(AuxiliaryColumn::inputs));
        inputs.extend(self.excluded_rows.iter().flat_map(|sketch| &sketch.identity.columns).map(|(name, _)| name.clone()));
        for filter in self.predicates() {
            inputs.extend(crate::features::expression::referenced_columns(filter, &self.columns, &self.params));
        }
        inputs.into_iter().collect()
    }

    /// Returns the group column that replaces row IDs when a target encoder's folds are fitted or applied.
    fn fold_group_column<'a>(&'a self, ops: &'a [TypedOp]) -> Option<&'a str> {
        match &self.row_ids {
            RowIds::OfGroups(column) => Some(column),
            _ => run::cross_fitting_group(ops),
        }
    }

    /// Returns all SQL predicates that are evaluated over prepared columns.
    pub(crate) fn predicates(&self) -> impl Iterator<Item = &str> {
        let flags = self.outputs.iter().filter_map(|output| match &output.source {
            OutputSource::Flag { test, filter } => Some((test, filter)),
            _ => None,
        });
        let test_predicates = flags.clone().filter_map(|(test, _)| match test {
            RowPredicate::Sql(condition) => Some(condition.as_str()),
            _ => None,
        });
        test_predicates.chain(flags.filter_map(|(_, filter)| filter.as_deref())).chain(self.filter.as_deref())
    }

    fn auxiliary_columns(&self) -> impl Iterator<Item = &AuxiliaryColumn> {
        self.outputs
            .iter()
            .filter_map(|output| if let OutputSource::Auxiliary(column) = &output.source { Some(column) } else { None })
    }

    /// Returns the models whose predictions custom metrics read.
    pub fn models(&self) -> impl Iterator<Item = &Model> {
        self.auxiliary_columns().filter_map(|column| match column {
            AuxiliaryColumn::Term(term) => Some(&term.scorer.as_ref()?.model),
            _ => None,
        })
    }

    /// Appends an auxiliary column unless it is already present, and returns its index.
    pub fn add_auxiliary(&mut self, column: AuxiliaryColumn) -> usize {
        let output = EncodedOutput { name: column.name(), source: OutputSource::Auxiliary(column) };
        self.outputs.iter().position(|existing| *existing == output).unwrap_or_else(|| {
            self.outputs.push(output);
            self.outputs.len() - 1
        })
    }

    /// Returns whether a [`ShardBuilder`] may get a shard in several parts. It would cut ranking groups, and merge the codes
    /// of values that have the same string, such as 0 and -0, which changes the order of sums.
    pub fn is_row_wise(&self) -> bool {
        let inputs = self.columns.iter().map(|(name, ty)| (name.as_str(), Some(*ty)));
        let ops = self.steps.iter().flat_map(|step| &step.ops);
        let written = ops.flat_map(|op| op.writes().into_iter().map(move |name| (name, op.column_type(name))));
        let is_exact = |ty: FeatureType| ty.is_integer() || matches!(ty, FeatureType::Text | FeatureType::Bool);
        let inexact: BTreeSet<&str> =
            inputs.chain(written).filter(|(_, ty)| !ty.is_some_and(is_exact)).map(|(name, _)| name).collect();
        self.query_id_column.is_none()
            && self.outputs.iter().all(|output| match &output.source {
                OutputSource::Text(name) | OutputSource::Key(name) => !inexact.contains(name.as_str()),
                _ => true,
            })
    }

    /// Returns whether the IDs of the prepared rows are read.
    pub(crate) fn reads_row_ids(&self) -> bool {
        self.row_ids == RowIds::OfRows
            || self.auxiliary_columns().any(|column| *column == AuxiliaryColumn::SamplingKey(None))
            || self.split.reads_row_ids()
            || run::has_cross_fitting(&self.required_ops().0)
    }

    /// Returns the schema of the encoded shards.
    pub fn schema(&self) -> EncodedSchema {
        let traced_features: BTreeMap<String, EncodedFeature> =
            self.trace_features().0.into_iter().map(|f| (f.name.clone(), f)).collect();
        let feature = |output: &EncodedOutput| match &output.source {
            OutputSource::Feature => traced_features.get(&output.name).cloned().unwrap_or_else(|| numeric_feature(&output.name)),
            OutputSource::Text(_)
            | OutputSource::Key(_)
            | OutputSource::AbbreviatedText(_)
            | OutputSource::Auxiliary(AuxiliaryColumn::Text(_)) => {
                EncodedFeature { name: output.name.clone(), kind: FeatureKind::Categorical { names: Vec::new() } }
            }
            OutputSource::Number(_) | OutputSource::Flag { .. } | OutputSource::Auxiliary(_) => numeric_feature(&output.name),
        };
        let classes = self.target.as_ref().map(TargetSpec::classes).unwrap_or_default();
        EncodedSchema { features: self.outputs.iter().map(feature).collect(), classes }
    }

    /// Compiles the specification for batches with the schema `prepared`.
    pub fn compile(&self, prepared: SchemaRef, session: &SessionContext) -> Result<CompiledEncoding, FitError> {
        CompiledEncoding::new(self, prepared, &session)
    }

    /// Like [`Self::compile`], but creates the session only if it is needed, because that takes longer than most encodings.
    pub fn compile_with_lazy_session(
        &self,
        prepared: SchemaRef,
        create_session: impl FnOnce() -> SessionContext,
    ) -> Result<CompiledEncoding, FitError> {
        CompiledEncoding::new(self, prepared, &std::cell::LazyCell::new(create_session))
    }

    /// Returns the output features, and the affine operations that the learner applies instead of the encoder.
    fn trace_features(&self) -> (Vec<EncodedFeature>, FoldedOps) {
        let lineage = FeatureLineage::new(&self.steps);
        let traced = self.outputs.iter().filter(|o| o.source == OutputSource::Feature).map(|o| lineage.trace_feature(&o.name));
        let (features, folded): (Vec<EncodedFeature>, Vec<Vec<usize>>) = traced.map(|t| (t.feature, t.folded)).unzip();
        (features, folded.into_iter().flatten().collect())
    }

    /// Returns the operations that the outputs need, and the prepared columns that these read.
    pub(crate) fn required_ops(&self) -> (Vec<TypedOp>, BTreeSet<String>) {
        let ops = run::lower(&self.steps, &self.columns, &self.trace_features().1);
        ops.dependencies_of(self.outputs.iter().filter_map(EncodedOutput::column).map(String::from))
    }
}

impl EncodedOutput {
    /// Returns the output of a feature, which is a key if it is one of `identifiers`.
    pub(crate) fn for_feature(name: &String, identifiers: &[String]) -> Self {
        let source = if identifiers.contains(name) { OutputSource::Key(name.clone()) } else { OutputSource::Feature };
        Self { name: name.clone(), source }
    }

    /// Returns the transformed column that the output reads.
    fn column(&self) -> Option<&str> {
        match &self.source {
            OutputSource::Feature => Some(&self.name),
            OutputSource::Number(column)
            | OutputSource::Text(column)
            | OutputSource::Key(column)
            | OutputSource::AbbreviatedText(column) => Some(column),
            OutputSource::Flag { test: RowPredicate::Null(column) | RowPredicate::OutOfRange { column, .. }, .. } => Some(column),
            OutputSource::Flag { test: RowPredicate::AllRows | RowPredicate::Sql(_), .. } | OutputSource::Auxiliary(_) => None,
        }
    }
}

fn numeric_feature(name: &str) -> EncodedFeature {
    EncodedFeature { name: name.to_string(), kind: FeatureKind::Numeric { shift: 0.0, scale: 1.0 } }
}
