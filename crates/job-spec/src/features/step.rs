//! Feature step definitions and their planned and fitted forms.
//!
//! One [`StepDefinition`] drives the job file parser, the JSON Schema, `sheaf steps` and the reference documentation.

use std::fmt;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, ParameterSpec, define_parameter};

use super::op::FeatureOp;
use super::planner::FeaturePlanner;
use super::schema::FeatureColumn;
use super::statistics::{FeatureFitError, FeatureStatistic, StepStatistics};

/// The definition of a kind of feature step: its syntax in job files and its planning function.
#[derive(Debug)]
pub struct StepDefinition {
    /// Name in job files.
    pub name: &'static str,
    /// User-facing description.
    pub doc: &'static str,
    /// The form of the step's arguments.
    pub syntax: StepSyntax,
    /// Names that other tools use for this step. They are accepted with a note.
    pub aliases: &'static [&'static str],
    /// Applies the step to the schema and records all errors. This is [`plan_arguments`] for the step's argument type.
    pub plan: fn(&Value, &mut FeaturePlanner<'_>) -> Result<Vec<StepAction>, serde_json::Error>,
}

/// The form of a step's arguments in a job file.
#[derive(Debug)]
pub enum StepSyntax {
    /// Named parameters, starting with `columns`. If no other parameter is required, the columns may be given without
    /// the key. The function validates the parsed arguments and converts them to the form stored in the job. Most steps
    /// use [`store_unchanged`].
    Parameters(&'static [ParameterSpec], fn(ParsedArguments) -> Result<Value, ArgumentError>),
    /// A map from output column names to SQL expressions.
    Expressions,
    /// A map from old column names to new ones.
    Renames,
}

/// A step's arguments after range validation. An omitted parameter has its default value, or null.
pub type ParsedArguments = Map<String, Value>;

/// An invalid combination of arguments: the offending key, the message and the hint.
pub type ArgumentError = (&'static str, &'static str, &'static str);

/// The `columns` parameter, which is the first parameter of each step.
pub const COLUMNS: ParameterSpec = define_parameter(
    "columns",
    ParameterRange::Columns,
    ParameterDefault::Required,
    "column names or patterns: `*`, `prefix_*`, and `-name` to exclude a column",
)
.with_aliases(&["column", "cols", "input_col", "input_cols", "input", "features"]);

/// Stores the parsed arguments in the job without further validation.
///
/// # Errors
/// Never fails.
pub fn store_unchanged(args: ParsedArguments) -> Result<Value, ArgumentError> {
    Ok(Value::Object(args))
}

/// The typed arguments of a feature step.
pub trait StepArguments: DeserializeOwned {
    /// Resolves the step's columns, updates the schema and records all errors.
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction>;
}

/// Implements [`StepDefinition::plan`] for the argument type `A`.
///
/// # Errors
/// Fails if the arguments cannot be deserialized as `A`.
pub fn plan_arguments<A: StepArguments>(
    args: &Value,
    planner: &mut FeaturePlanner<'_>,
) -> Result<Vec<StepAction>, serde_json::Error> {
    Ok(A::deserialize(args)?.plan(planner))
}

/// Arguments of steps whose only parameter is `columns`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ColumnsArgs {
    pub columns: Vec<String>,
}

/// One planned part of a feature step.
#[derive(Debug, Clone)]
pub enum StepAction {
    /// Operations that need no fitting.
    Ready(Vec<FeatureOp>),
    /// Operations whose constants are fitted on the training rows.
    Fit(UnfittedStep),
}

impl StepAction {
    /// Creates an action from operations with placeholder constants. `fit` fills in each operation from the statistic
    /// of `columns`.
    pub fn fit_constants(
        label: impl Into<String>,
        statistic: FeatureStatistic,
        columns: Vec<String>,
        ops: Vec<FeatureOp>,
        fit: impl Fn(&mut FeatureOp, &mut StepStatistics<'_>) -> Result<(), FeatureFitError> + Send + Sync + 'static,
    ) -> Self {
        StepAction::Fit(UnfittedStep { label: label.into(), statistic, columns, ops, fit: Arc::new(fit), schema_change: None })
    }

    /// Creates an action whose output columns depend on the statistic of `columns`. The schema is unchanged until the
    /// action is fitted.
    pub fn fit_schema(
        label: impl Into<String>,
        statistic: FeatureStatistic,
        columns: Vec<String>,
        change: impl Fn(&mut StepStatistics<'_>) -> Result<FeatureSetChange, FeatureFitError> + Send + Sync + 'static,
    ) -> Self {
        let fit: Arc<FitFn> = Arc::new(|_, _| Ok(()));
        let (label, change) = (label.into(), Some(Arc::new(change) as Arc<SchemaChangeFn>));
        StepAction::Fit(UnfittedStep { label, statistic, columns, ops: Vec::new(), fit, schema_change: change })
    }

    /// Returns the operations. Those that are not fitted yet have placeholder constants.
    pub fn ops(&self) -> &[FeatureOp] {
        match self {
            StepAction::Ready(ops) => ops,
            StepAction::Fit(step) => &step.ops,
        }
    }
}

/// Fills in the constants of an operation.
type FitFn = dyn Fn(&mut FeatureOp, &mut StepStatistics<'_>) -> Result<(), FeatureFitError> + Send + Sync;

/// Computes a data-dependent change to the feature set.
type SchemaChangeFn = dyn Fn(&mut StepStatistics<'_>) -> Result<FeatureSetChange, FeatureFitError> + Send + Sync;

/// A data-dependent change to the feature set.
#[derive(Debug, Default)]
pub struct FeatureSetChange {
    /// Operations that create the new features.
    pub ops: Vec<FeatureOp>,
    /// Columns to remove from the feature set.
    pub excluded: Vec<String>,
}

/// The result of fitting a step.
#[derive(Debug)]
pub struct StepFitResult {
    /// The operations, with their fitted constants.
    pub ops: Vec<FeatureOp>,
    /// New feature columns that were not known during planning.
    pub added: Vec<FeatureColumn>,
    /// Columns to remove from the feature set.
    pub excluded: Vec<String>,
    /// Warnings raised while fitting.
    pub warnings: Vec<String>,
}

/// Operations whose constants come from a statistic of the training rows.
#[derive(Clone)]
pub struct UnfittedStep {
    /// Label for progress output, such as `impute (median)`.
    pub label: String,
    /// The statistic to compute.
    pub statistic: FeatureStatistic,
    /// The columns to compute it for.
    pub columns: Vec<String>,
    /// The operations, with placeholder constants.
    pub ops: Vec<FeatureOp>,
    /// Fills in the constants of one operation.
    fit: Arc<FitFn>,
    /// Computes the change to the feature set, for steps whose output columns depend on the data.
    schema_change: Option<Arc<SchemaChangeFn>>,
}

impl fmt::Debug for UnfittedStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UnfittedStep").field("label", &self.label).field("ops", &self.ops).finish_non_exhaustive()
    }
}

impl UnfittedStep {
    /// Fits the step from the computed statistic and the operations of the steps before it.
    ///
    /// # Errors
    /// Fails if a column's values are unsuitable for the step.
    pub fn fit(&self, step_path: &str, earlier_ops: Vec<&FeatureOp>, result: Value) -> Result<StepFitResult, FeatureFitError> {
        let mut statistics = StepStatistics::decode(step_path, &self.statistic, result)?;
        statistics.earlier_ops = earlier_ops;
        let mut ops = self.ops.clone();
        ops.iter_mut().try_for_each(|op| (self.fit)(op, &mut statistics))?;
        let change =
            self.schema_change.as_ref().map_or_else(|| Ok(FeatureSetChange::default()), |change| change(&mut statistics))?;
        let output_columns = |op: &FeatureOp| {
            op.writes().into_iter().zip(op.output_type()).map(|(name, ty)| FeatureColumn::plain(name, ty)).collect::<Vec<_>>()
        };
        let added_columns = change.ops.iter().flat_map(output_columns).collect();
        ops.extend(change.ops);
        Ok(StepFitResult { ops, added: added_columns, excluded: change.excluded, warnings: statistics.list_warnings() })
    }
}
