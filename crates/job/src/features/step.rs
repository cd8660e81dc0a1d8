//! A kind of feature step: one row, from which its reading, the JSON Schema, `sheaf steps` and the reference in docs/ are
//! made, and the function that plans it.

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

/// A feature step as people write it, and what becomes of it.
#[derive(Debug)]
pub struct Step {
    /// Name in job files.
    pub name: &'static str,
    /// What it does.
    pub doc: &'static str,
    /// What it takes.
    pub takes: Takes,
    /// What other tools call it: taken for it, with a note.
    pub same: &'static [&'static str],
    /// Says what the step does to the columns that are there, and notes every error: [`planned`] of its arguments.
    pub plan: fn(&Value, &mut Planner<'_>) -> Result<Vec<Planned>, serde_json::Error>,
}

/// What a step takes.
#[derive(Debug)]
pub enum Takes {
    /// Columns, and more beside them. Where nothing else must be said, the columns alone will do. The function makes of
    /// what was written what a job keeps: [`as_written`], as a rule.
    Keys(&'static [Param], fn(Written) -> Result<Value, Refusal>),
    /// Expressions by the column that they make.
    Expressions,
    /// New names by the old ones.
    Names,
}

/// What was written of a step's keys, each in its range; what was not, as its row has it, or null.
pub type Written = Map<String, Value>;

/// A key whose value does not go with the others: what is wrong, and the remedy.
pub type Refusal = (&'static str, &'static str, &'static str);

/// The columns of a step; the first row of each.
pub const COLUMNS: Param = row("columns", Range::Columns, Unsaid::Needed, "names, `*`, `prefix_*` and `-name`").same(&[
    "column",
    "cols",
    "input_col",
    "input_cols",
    "input",
    "features",
]);

/// A job keeps what was written.
///
/// # Errors
/// None.
pub fn as_written(written: Written) -> Result<Value, Refusal> {
    Ok(Value::Object(written))
}

/// The arguments of a step in its own type.
pub trait Arguments: DeserializeOwned {
    /// Takes the columns, changes the frame, and notes every error.
    fn plan(self, planner: &mut Planner<'_>) -> Vec<Planned>;
}

/// [`Step::plan`] of a type of arguments.
///
/// # Errors
/// They are not of that type.
pub fn planned<A: Arguments>(args: &Value, planner: &mut Planner<'_>) -> Result<Vec<Planned>, serde_json::Error> {
    Ok(A::deserialize(args)?.plan(planner))
}

/// Arguments of steps that take columns and nothing else.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Columns {
    pub columns: Vec<String>,
}

/// Part of a step, planned.
#[derive(Debug, Clone)]
pub enum Planned {
    /// It is known without looking at rows.
    Ready(Vec<Op>),
    /// Its constants come from the training rows.
    Learn(Learn),
}

impl Planned {
    /// Operations with blank constants, which `fit` sets one by one from a statistic of these columns.
    pub fn learn(
        label: impl Into<String>,
        statistic: Statistic,
        columns: Vec<String>,
        ops: Vec<Op>,
        fit: impl Fn(&mut Op, &mut Facts<'_>) -> Result<(), NotFitted> + Send + Sync + 'static,
    ) -> Self {
        Planned::Learn(Learn { label: label.into(), statistic, columns, ops, fit: Arc::new(fit), change: None })
    }

    /// Other features, as a statistic of these columns says; the frame is as it was until that is known.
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

    /// The operations; of what is still to be learnt the constants are blank.
    pub fn ops(&self) -> &[Op] {
        match self {
            Planned::Ready(ops) => ops,
            Planned::Learn(learn) => &learn.ops,
        }
    }
}

/// Sets the constants of an operation.
type Fit = dyn Fn(&mut Op, &mut Facts<'_>) -> Result<(), NotFitted> + Send + Sync;

/// Says what becomes of the features.
type Changed = dyn Fn(&mut Facts<'_>) -> Result<Change, NotFitted> + Send + Sync;

/// Features that are there, and those that are no more.
#[derive(Debug, Default)]
pub struct Change {
    /// What makes the new ones.
    pub ops: Vec<Op>,
    /// Columns that are no features any more.
    pub left_out: Vec<String>,
}

/// What was learnt for a step.
#[derive(Debug)]
pub struct Learnt {
    /// The operations with what was measured.
    pub ops: Vec<Op>,
    /// Columns that are features now, and were not planned.
    pub made: Vec<Col>,
    /// Columns that are no features any more.
    pub left_out: Vec<String>,
    /// What deserves a look.
    pub warnings: Vec<String>,
}

/// Operations whose constants come from a statistic of the training rows.
#[derive(Clone)]
pub struct Learn {
    /// As progress shows it: `impute (median)`.
    pub label: String,
    /// What is measured.
    pub statistic: Statistic,
    /// Of which columns.
    pub columns: Vec<String>,
    /// The operations with blank constants.
    pub ops: Vec<Op>,
    fit: Arc<Fit>,
    change: Option<Arc<Changed>>,
}

impl fmt::Debug for Learn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Learn").field("label", &self.label).field("ops", &self.ops).finish_non_exhaustive()
    }
}

impl Learn {
    /// What the step comes to by what was measured.
    ///
    /// # Errors
    /// Nothing can be learnt from a column.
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
