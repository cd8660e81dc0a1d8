//! Fitting of feature pipelines: the steps (imputation, scaling, encoding, ...) that turn a job's prepared rows into
//! features.
//!
//! [`PipelineFitter`] is a state machine that does no I/O. It issues a [`FitRequest`] for statistics, and its caller
//! (the job driver in the coordinator, or a local preview) computes them and supplies the result. The fitted
//! [`FeaturePipeline`] is plain data and is stored in the model.

pub mod artifact;
mod column_usage;
pub(crate) mod fit_statistics;
mod reuse_fitted_features;

use std::collections::{BTreeMap, VecDeque};

use arrow::datatypes::Schema as ArrowSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sheaf_errors::JobError;
use sheaf_job_spec::Job;
use sheaf_job_spec::automl::{self, ExpandedJob};
use sheaf_job_spec::features::schema::{FeatureColumn, FeatureColumnKind, FeatureSchema};
use sheaf_job_spec::features::{PlannedStep, StepAction, TargetType};
use sheaf_learn::algorithms::warm_start;
use sheaf_learn::model::forecast::SCALING_COLUMNS;
use sheaf_learn::registry;
use sheaf_learn_core::program::ProgramSpec;
use sheaf_learn_core::shard::{EncodedFeature, EncodedSchema, FeatureKind};
use sheaf_learn_statistics::profile::ColumnProfile;
use sheaf_model_spec::user_code::list_raw_columns;
use sheaf_table_spec::ColumnRoles;

use self::fit_statistics::FitBatch;
use crate::encoding::{EncodedOutput, EncodingSpec};
use crate::features::{FeatureType, FitError, run};
pub use crate::fitted::fitted_pipeline::{FeaturePipeline, RawTargets};
pub use crate::pipeline::column_usage::ColumnUse;
use crate::roles::target::{self, TargetKind, TargetSpec};
use crate::split::SplitRule;

/// A request to compute statistics over the prepared rows.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FitRequest {
    /// The label shown in progress output, such as `fit impute (median) amount`.
    pub label: String,
    /// The encoding of the rows.
    #[serde(rename = "view")]
    pub encoding: EncodingSpec,
    /// The algorithm to run over the encoded rows.
    pub program: ProgramSpec,
}

/// A property of the data that is verified before any step is fitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FitPrecondition {
    /// The key has no nulls, because rows are assigned to splits by its hash.
    Key,
    /// The split column contains only known split names.
    Split,
    /// The target has a valid set of classes.
    Classes,
    /// A numeric target, the weights and the offsets are present, finite and in range.
    Numbers,
}

/// The state of a pipeline that is being fitted.
#[derive(Debug, Clone)]
pub struct PipelineFitter {
    pub(crate) inputs: Vec<(String, FeatureType)>,
    pub(crate) split: SplitRule,
    /// The cross-validation fold that is excluded from fitting.
    pub(crate) held_out_fold: Option<u32>,
    pub(crate) roles: ColumnRoles,
    /// Whether the target holds class labels; `None` if neither a learner nor a feature step reads it.
    pub(crate) is_classification: Option<bool>,
    /// Whether the target is multiclass.
    pub(crate) is_multiclass: bool,
    /// Whether the job has a learner, as opposed to feature steps only.
    pub(crate) has_learner: bool,
    /// Whether the job is a forecast, whose target is scaled.
    pub(crate) is_forecast: bool,
    /// The preconditions that have not been verified yet, in order.
    pub(crate) preconditions: VecDeque<FitPrecondition>,
    steps: Vec<PlannedStep>,
    pub(crate) target: Option<TargetSpec>,
    feature_schema: FeatureSchema,
    /// The columns that the learner receives without encoding.
    raw_columns: Vec<String>,
    /// Those of them that are targets.
    raw_targets: Vec<String>,
    warnings: Vec<String>,
    column_uses: Vec<ColumnUse>,
}

impl PipelineFitter {
    /// Validates the roles and feature steps against the prepared columns. Returns all errors, each with its path in
    /// the job file.
    pub fn new(job: &Job, prepared_schema: &ArrowSchema) -> Result<PipelineFitter, Vec<JobError>> {
        let plan = crate::roles::plan(job, prepared_schema)?;
        let column_uses = column_usage::column_uses(job, prepared_schema, &plan);
        let is_classification =
            target::has_class_labels(job).or(plan.transform_target.map(|read_as| read_as != TargetType::Continuous));
        let raw_columns = job.train.iter().flat_map(|train| list_raw_columns(&train.params));
        let mut fitter = PipelineFitter {
            inputs: plan.inputs,
            split: SplitRule::for_job(job),
            held_out_fold: None,
            roles: job.columns.clone(),
            is_classification,
            is_multiclass: job.train.as_ref().is_some_and(target::is_multiclass)
                || plan.transform_target == Some(TargetType::Multiclass),
            has_learner: job.train.is_some(),
            is_forecast: job.forecast.is_some(),
            preconditions: VecDeque::new(),
            steps: plan.steps,
            target: None,
            feature_schema: plan.schema,
            raw_columns: plan.raw_columns,
            raw_targets: raw_columns.filter(|column| column.is_target).map(|column| column.name).collect(),
            warnings: plan.warnings,
            column_uses,
        };
        fitter.preconditions = fitter.required_preconditions();
        if fitter.is_classification == Some(false) {
            fitter.target = fitter.target_spec(target::choose_numeric_kind(job));
        }
        Ok(fitter)
    }

    /// Holds out `fold` for cross-validation. Preconditions are skipped, and `target` is the one determined from all
    /// rows.
    #[must_use]
    pub fn holding_out_fold(mut self, fold: Option<u32>, target: Option<TargetSpec>) -> Self {
        self.preconditions.clear();
        (self.held_out_fold, self.target) = (fold, target);
        self
    }

    /// Treats the target as numeric, and verifies it accordingly.
    #[must_use]
    pub(crate) fn with_numeric_target(mut self) -> Self {
        self.is_classification = Some(false);
        self.preconditions = self.required_preconditions();
        self
    }

    /// Skips the preconditions, which need not hold for the sample in a preview. The target is dropped too, unless a
    /// step is fitted on it.
    #[must_use]
    pub(crate) fn without_preconditions(mut self) -> Self {
        let reads_target =
            |step: &PlannedStep| matches!(&step.action, StepAction::Fit(unfitted) if unfitted.statistic.reads_target());
        if self.steps.iter().any(reads_target) {
            self.preconditions.retain(|precondition| *precondition == FitPrecondition::Classes);
            return self;
        }
        self.preconditions.clear();
        self.target = None;
        self
    }

    /// Returns the next request, or `None` once every step is fitted.
    pub fn request(&self) -> Result<Option<FitRequest>, FitError> {
        if let Some(precondition) = self.preconditions.front() {
            return Ok(Some(fit_statistics::precondition_request(self, *precondition)));
        }
        Ok(FitBatch::next(&self.steps).map(|fit_batch| fit_batch.request(self)))
    }

    /// Consumes the result of the last request, and verifies the precondition or fits the steps that it was for.
    pub fn supply_result(&mut self, result: Value) -> Result<(), FitError> {
        if let Some(precondition) = self.preconditions.front().copied() {
            if let Some(kind) = fit_statistics::verify_precondition(self, precondition, result)? {
                self.target = self.target_spec(kind);
            }
            self.preconditions.pop_front();
        } else if let Some(fit_batch) = FitBatch::next(&self.steps) {
            for (index, fitted) in fit_batch.fit(&self.steps, result)? {
                self.steps[index].action = StepAction::Ready(fitted.ops);
                self.warnings.extend(fitted.warnings);
                fitted.added.into_iter().for_each(|column| self.feature_schema.insert(column));
                for name in fitted.excluded {
                    if let Some(column) = self.feature_schema.get_mut(&name) {
                        column.feature = false;
                    }
                }
            }
        } else {
            return Err(FitError::Data("received a result without a pending request".into()));
        }
        Ok(())
    }

    /// Returns the fitted pipeline. Call this only after [`Self::request`] returns `None`; otherwise the pipeline is
    /// incomplete.
    pub fn into_pipeline(self) -> FeaturePipeline {
        let mut names: Vec<String> =
            self.feature_schema.features().filter(|c| is_encodable(&c.kind)).map(|c| c.name.clone()).collect();
        if self.is_forecast {
            // The examples of a job from before version 0.6 have no limits.
            let is_prepared = |name: &String| self.inputs.iter().any(|(input, _)| input == name);
            names.extend(SCALING_COLUMNS.map(String::from).into_iter().filter(is_prepared));
        }
        let used_columns = names.iter().chain(&self.raw_columns).cloned();
        let steps = run::prune_steps(&fit_statistics::to_fitted_steps(&self.steps), &self.inputs, used_columns);
        let identifiers: Vec<String> = self.roles.learner_keys().chain(&self.raw_columns).cloned().collect();
        let outputs = identifiers.iter().chain(&names).map(|name| EncodedOutput::for_feature(name, &identifiers)).collect();
        let mut encoding = EncodingSpec { steps, outputs, target: self.target, ..EncodingSpec::new(self.inputs) };
        let schema = encoding.schema();
        let raw_targets = (!self.raw_targets.is_empty()).then(|| remove_raw_targets(&mut encoding, self.raw_targets));
        let required_columns = encoding.required_ops().1;
        let inputs = encoding.columns.iter().filter(|(name, _)| required_columns.contains(name));
        FeaturePipeline {
            schema,
            raw_targets,
            inputs: inputs.map(|(name, ty)| (name.clone(), ty.name())).collect(),
            offset: self.roles.offset,
            identifiers,
            steps: encoding.steps,
            target: encoding.target,
        }
    }

    /// Returns the non-numeric feature columns that no step encodes, which are left out of the feature matrix. A job
    /// with a learner has none, because learners reject them.
    pub fn unencoded_columns(&self) -> Vec<String> {
        self.feature_schema.features().filter(|c| !is_encodable(&c.kind)).map(|c| c.name.clone()).collect()
    }

    /// Returns the names and kinds of the output features, as far as they are known before fitting. Categories and
    /// scales are blank.
    pub fn unfitted_schema(&self) -> EncodedSchema {
        let to_feature_kind = |kind: &FeatureColumnKind| match kind {
            FeatureColumnKind::OneHot => FeatureKind::Categorical { names: Vec::new() },
            FeatureColumnKind::Sparse(width) => FeatureKind::Sparse { width: *width },
            FeatureColumnKind::BagOfWords => FeatureKind::BagOfWords { names: Vec::new() },
            FeatureColumnKind::Plain(_) | FeatureColumnKind::Unsupported(_) => FeatureKind::Numeric { shift: 0.0, scale: 1.0 },
        };
        let feature = |c: &FeatureColumn| EncodedFeature { name: c.name.clone(), kind: to_feature_kind(&c.kind) };
        let features = self.feature_schema.features().filter(|c| is_encodable(&c.kind)).map(feature);
        let raw_feature =
            |name: &String| EncodedFeature { name: name.clone(), kind: FeatureKind::Categorical { names: Vec::new() } };
        EncodedSchema { features: self.raw_columns.iter().map(raw_feature).chain(features).collect(), classes: Vec::new() }
    }

    /// Returns an error if the learner rejects these features, because a parameter names an unknown column or a feature
    /// kind is unsupported. Errors in the parameters alone are detected earlier.
    pub fn learner_error(&self, job: &Job) -> Option<JobError> {
        let train = job.train.as_ref()?;
        // A warm-start model is validated separately, against the features that it was fitted on.
        let learner_params = train.params.iter().filter(|(name, _)| *name != warm_start::NAME);
        let params = Value::Object(learner_params.map(|(name, value)| (name.clone(), value.clone())).collect());
        let spec = ProgramSpec { name: train.algorithm.clone(), params, schema: self.unfitted_schema() };
        registry::build(&spec).err().map(JobError::from_learn_error)
    }

    /// Returns the warnings collected so far.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Returns every prepared column with its role, and whether and why it is used.
    pub fn column_uses(&self) -> Vec<ColumnUse> {
        self.column_uses.clone()
    }

    pub(crate) fn warn(&mut self, warning: String) {
        self.warnings.push(warning);
    }

    /// Returns the preconditions that apply to the job, in the order in which they are verified.
    fn required_preconditions(&self) -> VecDeque<FitPrecondition> {
        let numeric_target = self.is_classification == Some(false);
        let mut preconditions = VecDeque::new();
        // Rows with a null key would all get the same ID and land in the same split. This does not matter with a split
        // column.
        let splits_by_row_id = self.split.reads_row_ids();
        preconditions.extend((splits_by_row_id && !self.roles.key.is_empty()).then_some(FitPrecondition::Key));
        preconditions.extend(self.split.column().map(|_| FitPrecondition::Split));
        preconditions.extend((self.is_classification == Some(true)).then_some(FitPrecondition::Classes));
        let has_numeric_roles = numeric_target || self.roles.weight.is_some() || self.roles.offset.is_some();
        preconditions.extend(has_numeric_roles.then_some(FitPrecondition::Numbers));
        preconditions
    }

    fn target_spec(&self, kind: TargetKind) -> Option<TargetSpec> {
        let column = self.roles.target.clone()?;
        let data_type = self.type_of(&column)?;
        Some(TargetSpec { column, data_type, kind })
    }

    pub(crate) fn type_of(&self, column: &str) -> Option<FeatureType> {
        self.inputs.iter().find(|(n, _)| n == column).map(|(_, ty)| *ty)
    }
}

/// Removes some outputs from an encoding, and returns them with the prepared columns that it then no longer reads.
fn remove_raw_targets(encoding: &mut EncodingSpec, columns: Vec<String>) -> RawTargets {
    let before = encoding.required_ops().1;
    encoding.outputs.retain(|output| !columns.contains(&output.name));
    let after = encoding.required_ops().1;
    let inputs = encoding.columns.iter().filter(|(name, _)| before.contains(name) && !after.contains(name));
    RawTargets { columns, inputs: inputs.cloned().collect() }
}

/// Expands a job with `algorithm: auto`, and returns `None` for any other. See [`automl::expand`].
pub fn expand_auto(job: &Job, prepared: &ArrowSchema, profile: &[ColumnProfile]) -> Result<Option<ExpandedJob>, Vec<JobError>> {
    let Some(train) = job.train.as_ref().filter(|train| train.is_auto()) else { return Ok(None) };
    let plan = crate::roles::plan(&Job { train: None, ..job.clone() }, prepared)?;
    automl::expand(job, train, &plan.schema, profile).map(Some).map_err(|error| vec![error])
}

/// Returns whether a column of this kind can be stored in an encoded shard.
pub(crate) fn is_encodable(kind: &FeatureColumnKind) -> bool {
    match kind {
        // Vectors are expanded into numeric columns once their size is known.
        FeatureColumnKind::Plain(ty) => ty.is_numeric_feature() || *ty == FeatureType::Vector,
        FeatureColumnKind::OneHot | FeatureColumnKind::Sparse(_) | FeatureColumnKind::BagOfWords => true,
        FeatureColumnKind::Unsupported(_) => false,
    }
}

/// Returns warnings about input features, based on the profile's moments: integers too large for a float, and columns
/// that look like row numbers.
pub fn profile_warnings(pipeline: &FeaturePipeline, profile: &Value) -> Result<Vec<String>, FitError> {
    let inputs: BTreeMap<String, FeatureType> = pipeline.typed_inputs().into_iter().collect();
    fit_statistics::profile_warnings(&inputs, profile)
}
