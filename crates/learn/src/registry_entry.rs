//! Registry entries: the name, parameters, capabilities and constructor of one program.
//!
//! Each learner defines its own entry, and [`crate::registry`] lists the entries of all programs.

use std::collections::BTreeMap;

use serde_json::Value;
use sheaf_errors::LearnError;
use sheaf_errors::suggest::normalize_name;
use sheaf_learn_core::program::{DistributedProgram, ProgramSpec};
use sheaf_model_spec::parameter::ParameterSpec;
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;

/// Builds a program for a given SIMD instruction set.
pub type BuildFn = fn(&ProgramSpec, SimdLevel) -> Result<Box<dyn DistributedProgram>, LearnError>;

/// The purpose of a program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProgramKind {
    /// Produces a model, and can be used as `train.algorithm`.
    Learner,
    /// Describes data.
    Statistic,
    /// Evaluates predictions.
    Metric,
}

/// A program in the registry.
#[derive(Debug, Clone, Copy)]
pub struct RegistryEntry {
    /// Name in job files.
    pub name: &'static str,
    /// One line for help.
    pub summary: &'static str,
    /// The program's purpose.
    pub kind: ProgramKind,
    /// Other libraries' names for the same learner. Job files accept them, and the user is told the canonical name.
    pub aliases: &'static [&'static str],
    /// Other libraries' estimator names that also imply parameters, each with a hint that names those parameters.
    pub external_estimators: &'static [(&'static str, &'static str)],
    /// The parameters that it accepts.
    pub params: &'static [ParameterSpec],
    /// Other libraries' parameters that have no direct equivalent, each with a hint.
    pub external_param_hints: &'static [(&'static str, &'static str)],
    /// The tasks that it supports; empty if it produces no model.
    pub tasks: &'static [PredictionTask],
    /// Returns the task for given parameters, or `None` if it produces no model or the parameters are invalid.
    pub task: fn(&BTreeMap<String, Value>) -> Option<PredictionTask>,
    /// Whether it accepts string and categorical columns directly, as category indices.
    pub accepts_categories: bool,
    /// Whether it accepts missing features (NaN, or no category) in training and prediction.
    pub accepts_missing: bool,
    /// Whether it accepts an offset column.
    pub accepts_offset: bool,
    /// Whether its models can be exported to ONNX.
    pub exports_to_onnx: bool,
    /// Whether it trains on mini-batches, so that tables with several shards should be written in shuffled order.
    pub needs_shuffled_rows: bool,
    /// Whether it trains the user's own Python module. A job with such a learner needs the permission to run code.
    pub runs_user_code: bool,
    /// Whether its models are decision trees that predict a target.
    pub is_tree_learner: bool,
    /// The name of the parameter that sets the training budget, such as `trees` or `epochs`.
    pub budget: Option<&'static str>,
    /// Whether early stopping can end training before the budget is used up.
    pub supports_early_stopping: bool,
    /// The additional outputs that `predict` can request from its models, such as `explain` or `recommend`.
    pub extra_outputs: &'static [&'static str],
    /// Builds the program.
    pub build: BuildFn,
    /// Checks parameters without data.
    pub check: fn(&BTreeMap<String, Value>) -> Result<(), LearnError>,
}

/// The result of looking up a parameter name for a learner.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum ParameterLookup {
    /// The name of a parameter.
    Param(&'static ParameterSpec),
    /// An alias or another spelling of a parameter.
    Alias(&'static ParameterSpec),
    /// Another library's parameter that has no direct equivalent, with a hint.
    External(&'static str),
    /// A reserved name that is not supported yet.
    Reserved,
    /// An unknown name.
    Unknown,
}

/// Hints for other libraries' parameters that apply to every learner.
const COMMON_PARAM_HINTS: &[(&str, &str)] = &[
    ("sample_weight", "name the column in `columns.weight`"),
    ("weightCol", "name the column in `columns.weight`"),
    ("offsetCol", "name the column in `columns.offset`"),
    ("featuresCol", "remove it: the features are the output of the `features` section"),
    ("labelCol", "name the column in `columns.target`"),
    ("label", "use `target`, either here or in `columns`"),
    ("labels", "use `target`, either here or in `columns`"),
    ("n_jobs", "use the `--threads` flag; the number of threads is not part of the job"),
    ("random_state", "use `seed` at the top level of the job file"),
    ("threshold", "use `evaluate.threshold`"),
    ("calibrate", "use `evaluate.calibrate`"),
    ("verbose", "remove it: progress is always reported"),
    ("test_size", "use `split: {by: random, test: …}`"),
    ("validation_split", "use `split: {by: random, validation: …}`"),
    ("model", "use `algorithm`"),
    ("estimator", "use `algorithm`"),
    ("learner", "use `algorithm`"),
    ("type", "use `algorithm`"),
    ("params", "put the parameters directly next to `algorithm`"),
    ("parameters", "put the parameters directly next to `algorithm`"),
    ("hyperparameters", "put the parameters directly next to `algorithm`"),
    ("task", "remove it: this algorithm supports only one task"),
    ("objective", "remove it: this algorithm supports only one objective"),
];

/// Parameters that are reserved for every learner.
const RESERVED_PARAMS: &[&str] = &["class_weight", "early_stopping", "warm_start", "sample"];

/// Returns the hint for a name, in any of its spellings.
pub(crate) fn find_hint(hints: &'static [(&'static str, &'static str)], name: &str) -> Option<&'static str> {
    hints.iter().find(|(candidate, _)| normalize_name(candidate) == normalize_name(name)).map(|(_, hint)| *hint)
}

/// Checks parameters by building the program for an empty schema.
pub(crate) fn check_by_building(build: BuildFn, params: &BTreeMap<String, Value>) -> Result<(), LearnError> {
    let spec = ProgramSpec { name: String::new(), params: Value::from_iter(params.clone()), schema: Default::default() };
    build(&spec, SimdLevel::detect()).map(drop)
}

impl RegistryEntry {
    /// The defaults for an entry: a regression learner without optional capabilities.
    pub(crate) const LEARNER: Self = Self {
        name: "",
        summary: "",
        kind: ProgramKind::Learner,
        aliases: &[],
        external_estimators: &[],
        params: &[],
        external_param_hints: &[],
        tasks: &[PredictionTask::Regression],
        task: |_| Some(PredictionTask::Regression),
        accepts_categories: false,
        accepts_missing: false,
        accepts_offset: false,
        exports_to_onnx: false,
        needs_shuffled_rows: false,
        runs_user_code: false,
        is_tree_learner: false,
        budget: None,
        supports_early_stopping: false,
        extra_outputs: &[],
        build: |spec, _| Err(LearnError::param("algorithm", format!("`{}` cannot be trained by itself", spec.name))),
        check: |_| Ok(()),
    };

    /// Returns the roles of the columns that the learner reads as keys, instead of features.
    pub fn key_roles(&self) -> &'static [&'static str] {
        self.tasks.iter().map(|task| task.info().key_roles).find(|roles| !roles.is_empty()).unwrap_or_default()
    }

    /// Looks up a parameter name, including aliases and other libraries' names.
    pub fn lookup_parameter(&self, name: &str) -> ParameterLookup {
        if let Some(param) = self.params.iter().find(|param| param.name == name) {
            return ParameterLookup::Param(param);
        }
        let alias = self.params.iter().find(|param| param.matches_name(name)).map(ParameterLookup::Alias);
        let external = || {
            find_hint(self.external_param_hints, name)
                .or_else(|| find_hint(COMMON_PARAM_HINTS, name))
                .map(ParameterLookup::External)
        };
        let fallback = if RESERVED_PARAMS.contains(&name) { ParameterLookup::Reserved } else { ParameterLookup::Unknown };
        alias.or_else(external).unwrap_or(fallback)
    }

    /// Returns the parameter that early stopping reduces (`trees` or `epochs`), if the learner supports early stopping.
    pub fn early_stopping_parameter(&self) -> Option<&'static ParameterSpec> {
        self.budget_parameter().filter(|_| self.supports_early_stopping)
    }

    /// Returns the parameter that sets the training budget (`trees` or `epochs`), if there is one.
    pub fn budget_parameter(&self) -> Option<&'static ParameterSpec> {
        self.params.iter().find(|param| Some(param.name) == self.budget)
    }

    /// Returns whether the learner reads a user and an item column instead of features.
    pub fn is_recommender(&self) -> bool {
        self.tasks.contains(&PredictionTask::Recommendation)
    }

    /// Returns whether the learner is supervised. An unsupervised learner may still be evaluated against a target.
    pub fn needs_target(&self) -> bool {
        self.tasks.iter().any(|task| task.info().is_supervised)
    }

    /// Like [`Self::needs_target`], for the task that some parameters select.
    pub fn needs_target_with(&self, params: &BTreeMap<String, Value>) -> bool {
        (self.task)(params).map_or_else(|| self.needs_target(), |task| task.info().is_supervised)
    }
}
