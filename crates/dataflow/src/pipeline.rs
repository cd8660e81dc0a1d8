//! Fitting as a state machine that its driver feeds with measurements, and what comes of it: a pipeline,
//! which is data and goes into the model as it is.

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

/// Something to measure over the prepared rows.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FitRequest {
    /// As progress shows it: `fit impute (median) amount`.
    pub label: String,
    /// How rows are encoded for it.
    pub view: View,
    /// What runs over the encoded rows.
    pub program: ProgramSpec,
}

/// What must hold before any step is fitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fact {
    /// No nulls in the key: the split draws by its hash.
    Key,
    /// The values of the split column.
    Split,
    /// The classes of the target.
    Classes,
    /// Range and nulls of a numeric target, the weights and the offsets.
    Numbers,
}

/// Fitting in progress.
#[derive(Debug, Clone)]
pub struct Fitting {
    pub(crate) inputs: Vec<(String, Type)>,
    pub(crate) split: SplitRule,
    /// The fold whose rows nothing is learnt from.
    pub(crate) held_out: Option<u32>,
    pub(crate) roles: Roles,
    /// Whether the target holds class labels; `None` if neither a learner nor a feature step reads it.
    pub(crate) classifier: Option<bool>,
    /// Whether these are many classes.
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
    /// Validates roles and feature steps against the prepared columns, as a whole: every error found is
    /// given, each with its place in the job file.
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

    /// The same for a model that is tested on a fold, with the target as it was found over all rows.
    #[must_use]
    pub fn without_fold(mut self, fold: Option<u32>, target: Option<TargetSpec>) -> Self {
        self.facts.clear();
        (self.held_out, self.target) = (fold, target);
        self
    }

    /// The same with a target of numbers, of which it is asked what must hold.
    #[must_use]
    pub(crate) fn of_numbers(mut self) -> Self {
        self.classifier = Some(false);
        self.facts = self.needed_facts();
        self
    }

    /// The same without what must hold of key, target, weights and split before steps are fitted, and so without a
    /// target unless a step learns from it: for a look at some rows, of which it need not hold.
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

    /// The next thing to measure; `None` when all is fitted.
    pub fn request(&self) -> Result<Option<FitRequest>, FitError> {
        if let Some(fact) = self.facts.front() {
            return Ok(Some(measure::fact_request(self, *fact)));
        }
        Ok(Wave::next(&self.steps).map(|wave| wave.request(self)))
    }

    /// Takes the result of the last request's program and fits the steps that it was for.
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
            return Err(FitError::Data("a result was supplied, but nothing was asked for".into()));
        }
        Ok(())
    }

    /// The fitted pipeline. Call it when [`Fitting::request`] gives `None`: what is not fitted is absent.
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

    /// Columns that are left as features and that no step encodes: they are not in the feature matrix. No learner takes
    /// them, so that there are none where something is trained.
    pub fn unencoded(&self) -> Vec<String> {
        self.frame.features().filter(|c| !encodes(&c.kind)).map(|c| c.name.clone()).collect()
    }

    /// The features that will come out, as far as they are known before anything is fitted: names and kinds, without
    /// categories and scales.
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

    /// What the learner says against these features: columns that its parameters name and that are none, or of a kind
    /// that it cannot take. Parameters that are wrong by themselves are found without data.
    pub fn refused_by_learner(&self, job: &Job) -> Option<JobError> {
        let train = job.train.as_ref()?;
        // An earlier model comes with the features that it was fitted on, and is looked at there.
        let own = train.params.iter().filter(|(name, _)| *name != warm_start::NAME);
        let params = Value::Object(own.map(|(name, value)| (name.clone(), value.clone())).collect());
        let spec = ProgramSpec { name: train.algorithm.clone(), params, schema: self.outline() };
        spec.build().err().map(JobError::of_learner)
    }

    /// What works but deserves a look, so far.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Every prepared column with its role, and whether and why it is used.
    pub fn roles(&self) -> Vec<ColumnUse> {
        self.uses.clone()
    }

    pub(crate) fn warn(&mut self, warning: String) {
        self.warnings.push(warning);
    }

    fn needed_facts(&self) -> VecDeque<Fact> {
        let numeric_target = self.classifier == Some(false);
        let mut out = VecDeque::new();
        // Rows with nulls in the key would all have one id and stand in one segment. A split column names it itself.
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

/// What can stand in an encoded shard.
pub(crate) fn encodes(kind: &Kind) -> bool {
    match kind {
        // Vectors become numbers once it is known how many.
        Kind::Plain(ty) => ty.is_numeric_feature() || *ty == Type::Vector,
        Kind::Slots | Kind::Sparse(_) | Kind::Words => true,
        Kind::Other(_) => false,
    }
}

/// Warnings that the profile's `moments` over prepared columns give about features as they stand:
/// integers that floats cannot hold, and numbers that only count the rows.
pub fn profile_warnings(pipeline: &Pipeline, profile: &Value) -> Result<Vec<String>, FitError> {
    let inputs: BTreeMap<String, Type> = pipeline.typed_inputs().into_iter().collect();
    measure::profile_warnings(&inputs, profile)
}
