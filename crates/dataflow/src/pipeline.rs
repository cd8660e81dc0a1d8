//! Feature pipelines and their fitting.
//!
//! [`PipelineFitter`] is a state machine: it issues requests for statistics, and the driver supplies the results. The
//! fitted [`FeaturePipeline`] is plain data and is stored in the model.

pub(crate) mod measure;
mod uses;

use std::collections::{BTreeMap, VecDeque};

use arrow::datatypes::Schema as ArrowSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sheaf_job::features::frame::{Col, Frame, Kind};
use sheaf_job::features::{Planned, PlannedStep, TargetType};
use sheaf_job::{Job, JobError, Roles};
use sheaf_learn::algorithms::warm_start;
use sheaf_learn::program::ProgramSpec;
use sheaf_learn::shard::{Feature, FeatureKind, Schema};

use self::measure::Wave;
use crate::features::{FitError, Type, run};
pub use crate::fitted_pipeline::Pipeline;
use crate::split::SplitRule;
use crate::target::{self, TargetKind, TargetSpec};
use crate::view::{Output, Source, View};

pub use crate::pipeline::uses::ColumnUse;

/// A request to compute statistics over the prepared rows.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FitRequest {
    /// The label shown in progress output, such as `fit impute (median) amount`.
    pub label: String,
    /// The encoding of the rows.
    pub view: View,
    /// The algorithm to run over the encoded rows.
    pub program: ProgramSpec,
}

/// A property of the data that is verified before any step is fitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fact {
    /// The key has no nulls, because rows are assigned to splits by its hash.
    Key,
    /// The values of the split column.
    Split,
    /// The classes of the target.
    Classes,
    /// Range and nulls of a numeric target, the weights and the offsets.
    Numbers,
}

/// The state of a pipeline that is being fitted.
#[derive(Debug, Clone)]
pub struct Fitting {
    pub(crate) inputs: Vec<(String, Type)>,
    pub(crate) split: SplitRule,
    /// The cross-validation fold that is excluded from fitting.
    pub(crate) held_out: Option<u32>,
    pub(crate) roles: Roles,
    /// Whether the target holds class labels; `None` if neither a learner nor a feature step reads it.
    pub(crate) classifier: Option<bool>,
    /// Whether the target is multiclass.
    pub(crate) multiclass: bool,
    /// Whether the job has a learner, as opposed to feature steps only.
    pub(crate) trains: bool,
    pub(crate) facts: VecDeque<Fact>,
    steps: Vec<PlannedStep>,
    pub(crate) target: Option<TargetSpec>,
    frame: Frame,
    warnings: Vec<String>,
    uses: Vec<ColumnUse>,
}

impl Fitting {
    /// Validates the roles and feature steps against the prepared columns. Returns all errors, each with its path in
    /// the job file.
    pub fn new(job: &Job, prepared: &ArrowSchema) -> Result<Fitting, Vec<JobError>> {
        let plan = crate::roles::plan(job, prepared)?;
        let uses = uses::uses(job, prepared, &plan);
        let classifier = target::kind_of(job).or(plan.transform_target.map(|read_as| read_as != TargetType::Numbers));
        let mut out = Fitting {
            inputs: plan.inputs,
            split: SplitRule::of(job),
            held_out: None,
            roles: job.columns.clone(),
            classifier,
            multiclass: job.train.as_ref().is_some_and(target::is_multiclass)
                || plan.transform_target == Some(TargetType::Multiclass),
            trains: job.train.is_some(),
            facts: VecDeque::new(),
            steps: plan.steps,
            target: None,
            frame: plan.frame,
            warnings: plan.warnings,
            uses,
        };
        out.facts = out.needed_facts();
        if out.classifier == Some(false) {
            out.target = out.target_spec(TargetKind::Number);
        }
        Ok(out)
    }

    /// Holds out `fold` for cross-validation. Preconditions are skipped, and `target` is the one determined from all
    /// rows.
    #[must_use]
    pub fn without_fold(mut self, fold: Option<u32>, target: Option<TargetSpec>) -> Self {
        self.facts.clear();
        (self.held_out, self.target) = (fold, target);
        self
    }

    /// Treats the target as numeric, and verifies it accordingly.
    #[must_use]
    pub(crate) fn of_numbers(mut self) -> Self {
        self.classifier = Some(false);
        self.facts = self.needed_facts();
        self
    }

    /// Skips the preconditions, which need not hold for the sample in a preview. The target is dropped too, unless a
    /// step is fitted on it.
    #[must_use]
    pub(crate) fn without_facts(mut self) -> Self {
        let reads_target = |step: &PlannedStep| matches!(&step.what, Planned::Learn(learn) if learn.statistic.reads_target());
        if self.steps.iter().any(reads_target) {
            self.facts.retain(|fact| *fact == Fact::Classes);
            return self;
        }
        self.facts.clear();
        self.target = None;
        self
    }

    /// Returns the next request, or `None` once every step is fitted.
    pub fn request(&self) -> Result<Option<FitRequest>, FitError> {
        if let Some(fact) = self.facts.front() {
            return Ok(Some(measure::fact_request(self, *fact)));
        }
        Ok(Wave::next(&self.steps).map(|wave| wave.request(self)))
    }

    /// Consumes the result of the last request, and verifies the precondition or fits the steps that it was for.
    pub fn supply(&mut self, result: Value) -> Result<(), FitError> {
        if let Some(fact) = self.facts.front().copied() {
            if let Some(kind) = measure::judge(self, fact, result)? {
                self.target = self.target_spec(kind);
            }
            self.facts.pop_front();
        } else if let Some(wave) = Wave::next(&self.steps) {
            for (at, learnt) in wave.fit(&self.steps, result)? {
                self.steps[at].what = Planned::Ready(learnt.ops);
                self.warnings.extend(learnt.warnings);
                learnt.made.into_iter().for_each(|column| self.frame.put(column));
                for name in learnt.left_out {
                    if let Some(column) = self.frame.get_mut(&name) {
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
    pub fn pipeline(self) -> Pipeline {
        let names: Vec<String> = self.frame.features().filter(|c| encodes(&c.kind)).map(|c| c.name.clone()).collect();
        let steps = run::needed(&measure::fitted(&self.steps), &self.inputs, names.iter().cloned());
        let outputs = names.into_iter().map(|name| Output { name, source: Source::Feature }).collect();
        let view = View { steps, outputs, target: self.target, ..View::of(self.inputs) };
        let needed = view.lowered().1;
        let inputs = view.columns.iter().filter(|(name, _)| needed.contains(name));
        Pipeline {
            schema: view.schema(),
            inputs: inputs.map(|(name, ty)| (name.clone(), ty.name())).collect(),
            offset: self.roles.offset,
            steps: view.steps,
            target: view.target,
        }
    }

    /// Returns the non-numeric feature columns that no step encodes, which are left out of the feature matrix. A job
    /// with a learner has none, because learners reject them.
    pub fn unencoded(&self) -> Vec<String> {
        self.frame.features().filter(|c| !encodes(&c.kind)).map(|c| c.name.clone()).collect()
    }

    /// Returns the names and kinds of the output features, as far as they are known before fitting. Categories and
    /// scales are blank.
    pub fn outline(&self) -> Schema {
        let kind = |kind: &Kind| match kind {
            Kind::Slots => FeatureKind::Slots { names: Vec::new() },
            Kind::Sparse(width) => FeatureKind::Sparse { width: *width },
            Kind::Words => FeatureKind::Words { names: Vec::new() },
            Kind::Plain(_) | Kind::Other(_) => FeatureKind::Numeric { shift: 0.0, scale: 1.0 },
        };
        let feature = |c: &Col| Feature { name: c.name.clone(), kind: kind(&c.kind) };
        let features = self.frame.features().filter(|c| encodes(&c.kind)).map(feature).collect();
        Schema { features, classes: Vec::new() }
    }

    /// Returns an error if the learner rejects these features, because a parameter names an unknown column or a feature
    /// kind is unsupported. Errors in the parameters alone are detected earlier.
    pub fn refused_by_learner(&self, job: &Job) -> Option<JobError> {
        let train = job.train.as_ref()?;
        // A warm-start model is validated separately, against the features that it was fitted on.
        let own = train.params.iter().filter(|(name, _)| *name != warm_start::NAME);
        let params = Value::Object(own.map(|(name, value)| (name.clone(), value.clone())).collect());
        let spec = ProgramSpec { name: train.algorithm.clone(), params, schema: self.outline() };
        spec.build().err().map(JobError::of_learner)
    }

    /// Returns the warnings collected so far.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Returns every prepared column with its role, and whether and why it is used.
    pub fn roles(&self) -> Vec<ColumnUse> {
        self.uses.clone()
    }

    pub(crate) fn warn(&mut self, warning: String) {
        self.warnings.push(warning);
    }

    fn needed_facts(&self) -> VecDeque<Fact> {
        let numeric_target = self.classifier == Some(false);
        let mut out = VecDeque::new();
        // Rows with a null key would all get the same ID and land in the same split. This does not matter with a split
        // column.
        let drawn = self.split.reads_row_ids();
        out.extend((drawn && !self.roles.key.is_empty()).then_some(Fact::Key));
        out.extend(self.split.column().map(|_| Fact::Split));
        out.extend((self.classifier == Some(true)).then_some(Fact::Classes));
        let numbers = numeric_target || self.roles.weight.is_some() || self.roles.offset.is_some();
        out.extend(numbers.then_some(Fact::Numbers));
        out
    }

    fn target_spec(&self, kind: TargetKind) -> Option<TargetSpec> {
        let column = self.roles.target.clone()?;
        let data_type = self.type_of(&column)?;
        Some(TargetSpec { column, data_type, kind })
    }

    pub(crate) fn type_of(&self, column: &str) -> Option<Type> {
        self.inputs.iter().find(|(n, _)| n == column).map(|(_, ty)| *ty)
    }
}

/// Returns whether a column of this kind can be stored in an encoded shard.
pub(crate) fn encodes(kind: &Kind) -> bool {
    match kind {
        // Vectors are expanded into numeric columns once their size is known.
        Kind::Plain(ty) => ty.is_numeric_feature() || *ty == Type::Vector,
        Kind::Slots | Kind::Sparse(_) | Kind::Words => true,
        Kind::Other(_) => false,
    }
}

/// Returns warnings about input features, based on the profile's moments: integers too large for a float, and columns
/// that look like row numbers.
pub fn profile_warnings(pipeline: &Pipeline, profile: &Value) -> Result<Vec<String>, FitError> {
    let inputs: BTreeMap<String, Type> = pipeline.typed_inputs().into_iter().collect();
    measure::profile_warnings(&inputs, profile)
}
