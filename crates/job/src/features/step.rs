//! Feature step definitions and their planned and fitted forms.
//!
//! One [`StepDefinition`] drives the job file parser, the JSON Schema, `sheaf steps` and the reference documentation.

use std::fmt;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use sheaf_learn::parameter::{Param, Range, Unsaid, row};

use super::facts::{Facts, NotFitted, Statistic};
use super::frame::Col;
use super::op::Op;
use super::plan::Planner;

/// The definition of a kind of feature step: its syntax in job files and its planning function.
#[derive(Debug)]
pub struct Step {
    /// Name in job files.
    pub name: &'static str,
    /// User-facing description.
    pub doc: &'static str,
    /// The form of the step's arguments.
    pub takes: Takes,
    /// Names that other tools use for this step. They are accepted with a note.
    pub same: &'static [&'static str],
    /// Applies the step to the schema and records all errors. This is [`plan_arguments`] for the step's argument type.
    pub plan: fn(&Value, &mut Planner<'_>) -> Result<Vec<Planned>, serde_json::Error>,
}

/// The form of a step's arguments in a job file.
#[derive(Debug)]
pub enum Takes {
    /// Named parameters, starting with `columns`. If no other parameter is required, the columns may be given without
    /// the key. The function validates the parsed arguments and converts them to the form stored in the job. Most steps
    /// use [`store_unchanged`].
    Keys(&'static [Param], fn(Written) -> Result<Value, Refusal>),
    /// A map from output column names to SQL expressions.
    Expressions,
    /// A map from old column names to new ones.
    Names,
}

/// A step's arguments after range validation. An omitted parameter has its default value, or null.
pub type Written = Map<String, Value>;

/// An invalid combination of arguments: the offending key, the message and the hint.
pub type Refusal = (&'static str, &'static str, &'static str);

/// The `columns` parameter, which is the first parameter of each step.
pub const COLUMNS: Param = row("columns", Range::Columns, Unsaid::Needed, "column names or patterns: `*`, `prefix_*`, and `-name` to exclude a column").same(&[
    "column",
    "cols",
    "input_col",
    "input_cols",
    "input",
    "features",
]);

/// Stores the parsed arguments in the job without further validation.
///
/// # Errors
/// Never fails.
pub fn as_written(written: Written) -> Result<Value, Refusal> {
    Ok(Value::Object(written))
}

/// The typed arguments of a feature step.
pub trait Arguments: DeserializeOwned {
    /// Resolves the step's columns, updates the schema and records all errors.
    fn plan(self, planner: &mut Planner<'_>) -> Vec<Planned>;
}

/// Implements [`StepDefinition::plan`] for the argument type `A`.
///
/// # Errors
/// Fails if the arguments cannot be deserialized as `A`.
pub fn planned<A: Arguments>(args: &Value, planner: &mut Planner<'_>) -> Result<Vec<Planned>, serde_json::Error> {
    Ok(A::deserialize(args)?.plan(planner))
}

/// Arguments of steps whose only parameter is `columns`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Columns {
    pub columns: Vec<String>,
}

/// One planned part of a feature step.
#[derive(Debug, Clone)]
pub enum Planned {
    /// Operations that need no fitting.
    Ready(Vec<Op>),
    /// Operations whose constants are fitted on the training rows.
    Learn(Learn),
}

impl Planned {
    /// Creates an action from operations with placeholder constants. `fit` fills in each operation from the statistic
    /// of `columns`.
    pub fn learn(
        label: impl Into<String>,
        statistic: Statistic,
        columns: Vec<String>,
        ops: Vec<Op>,
        fit: impl Fn(&mut Op, &mut Facts<'_>) -> Result<(), NotFitted> + Send + Sync + 'static,
    ) -> Self {
        Planned::Learn(Learn { label: label.into(), statistic, columns, ops, fit: Arc::new(fit), change: None })
    }

    /// Creates an action whose output columns depend on the statistic of `columns`. The schema is unchanged until the
    /// action is fitted.
    pub fn change(
        label: impl Into<String>,
        statistic: Statistic,
        columns: Vec<String>,
        change: impl Fn(&mut Facts<'_>) -> Result<Change, NotFitted> + Send + Sync + 'static,
    ) -> Self {
        let fit: Arc<Fit> = Arc::new(|_, _| Ok(()));
        let (label, change) = (label.into(), Some(Arc::new(change) as Arc<Changed>));
        Planned::Learn(Learn { label, statistic, columns, ops: Vec::new(), fit, change })
    }

    /// Returns the operations. Those that are not fitted yet have placeholder constants.
    pub fn ops(&self) -> &[Op] {
        match self {
            Planned::Ready(ops) => ops,
            Planned::Learn(learn) => &learn.ops,
        }
    }
}

/// Fills in the constants of an operation.
type Fit = dyn Fn(&mut Op, &mut Facts<'_>) -> Result<(), NotFitted> + Send + Sync;

/// Computes a data-dependent change to the feature set.
type Changed = dyn Fn(&mut Facts<'_>) -> Result<Change, NotFitted> + Send + Sync;

/// A data-dependent change to the feature set.
#[derive(Debug, Default)]
pub struct Change {
    /// Operations that create the new features.
    pub ops: Vec<Op>,
    /// Columns to remove from the feature set.
    pub left_out: Vec<String>,
}

/// The result of fitting a step.
#[derive(Debug)]
pub struct Learnt {
    /// The operations, with their fitted constants.
    pub ops: Vec<Op>,
    /// New feature columns that were not known during planning.
    pub made: Vec<Col>,
    /// Columns to remove from the feature set.
    pub left_out: Vec<String>,
    /// Warnings raised while fitting.
    pub warnings: Vec<String>,
}

/// Operations whose constants come from a statistic of the training rows.
#[derive(Clone)]
pub struct Learn {
    /// Label for progress output, such as `impute (median)`.
    pub label: String,
    /// The statistic to compute.
    pub statistic: Statistic,
    /// The columns to compute it for.
    pub columns: Vec<String>,
    /// The operations, with placeholder constants.
    pub ops: Vec<Op>,
    fit: Arc<Fit>,
    change: Option<Arc<Changed>>,
}

impl fmt::Debug for Learn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UnfittedStep").field("label", &self.label).field("ops", &self.ops).finish_non_exhaustive()
    }
}

impl Learn {
    /// Fits the step from the computed statistic.
    ///
    /// # Errors
    /// Fails if a column's values are unsuitable for the step.
    pub fn fit(&self, place: &str, result: Value) -> Result<Learnt, NotFitted> {
        let mut facts = Facts::read(place, &self.statistic, result)?;
        let mut ops = self.ops.clone();
        ops.iter_mut().try_for_each(|op| (self.fit)(op, &mut facts))?;
        let change = self.change.as_ref().map_or_else(|| Ok(Change::default()), |change| change(&mut facts))?;
        let column = |op: &Op| op.writes().into_iter().zip(op.gives()).map(|(name, ty)| Col::plain(name, ty)).collect::<Vec<_>>();
        let made = change.ops.iter().flat_map(column).collect();
        ops.extend(change.ops);
        Ok(Learnt { ops, made, left_out: change.left_out, warnings: facts.warnings })
    }
}
