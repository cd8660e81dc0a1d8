//! Fitted linear models, with one score per row or one per class.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::{Kind, Score, Task, affine};
use crate::algorithm::LearnError;
use crate::kernels::{Design, Level, Linear, margins};
use crate::shard::{EncodedShard, Schema};
use crate::trees::objective::Link;

/// A linear model: margin = intercept + Σ coefficient_j · t_j.
///
/// The feature value `t_j` is `(x − shift) · scale` for numeric columns, 0 or 1 for categories, and the stored entry
/// for sparse columns.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LinearModel {
    /// The task, which selects the identity or the logistic link.
    pub task: Task,
    /// The margin of a row whose features are all 0.
    pub intercept: f64,
    /// One coefficient per feature index, in schema order.
    pub coefficients: Vec<f64>,
}

/// A multinomial model with one [`LinearModel`] margin per class. The probabilities are the softmax of the margins.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SoftmaxModel {
    /// One per class of the schema.
    pub intercepts: Vec<f64>,
    /// For each class, one coefficient per feature index.
    pub coefficients: Vec<Vec<f64>>,
}

/// Scores rows with linear functions of the stored columns.
struct Opened {
    level: Level,
    schema: Schema,
    shift: Vec<f64>,
    /// The intercept and the weights of each score.
    functions: Vec<(f64, Vec<f64>)>,
    link: Link,
}

impl Opened {
    fn new<'a>(level: Level, schema: &Schema, link: Link, functions: impl Iterator<Item = (f64, &'a Vec<f64>)>) -> Box<Self> {
        let (shift, scale) = affine(schema);
        let weights = |coefficients: &Vec<f64>| coefficients.iter().zip(&scale).map(|(c, s)| c * s).collect();
        let functions = functions.map(|(intercept, coefficients)| (intercept, weights(coefficients))).collect();
        Box::new(Self { level, schema: schema.clone(), shift, functions, link })
    }
}

impl Score for Opened {
    fn margins(&self, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
        let design = Design::new(&self.schema, shard, rows.clone()).unwrap_or_else(|e| panic!("the shard was encoded for a different model: {e}"));
        let offset = shard.offset.as_deref().map(|offset| &offset[rows.clone()]);
        let (outputs, mut own) = (self.functions.len(), vec![0.0; rows.len()]);
        let mut out = vec![0.0; if outputs == 1 { 0 } else { rows.len() * outputs }];
        for (class, (intercept, weight)) in self.functions.iter().enumerate() {
            margins(self.level, &design, Linear { intercept: *intercept, shift: &self.shift, weight }, offset, &mut own);
            if outputs == 1 {
                return own;
            }
            out.iter_mut().skip(class).step_by(outputs).zip(&own).for_each(|(out, margin)| *out = *margin);
        }
        out
    }

    fn link(&self, scores: &mut [f64]) {
        self.link.predict(scores, self.functions.len());
    }
}

/// Converts an intercept and coefficients to the original scale of the columns.
fn raw(schema: &Schema, intercept: f64, coefficients: &[f64]) -> (f64, Vec<f64>) {
    let (shift, scale) = affine(schema);
    let raw: Vec<f64> = coefficients.iter().zip(&scale).map(|(c, s)| c * s).collect();
    let mut start = intercept;
    raw.iter().zip(&shift).for_each(|(c, s)| start -= c * s);
    (start, raw)
}

/// The maximum number of coefficients shown for a sparse column, which can have millions. The largest ones are shown.
const MOST_SHOWN: usize = 4_096;

/// Returns the coefficients to display, by feature name.
fn shown(schema: &Schema, raw: &[f64]) -> BTreeMap<String, f64> {
    let mut out = BTreeMap::new();
    let mut rest = raw;
    for feature in &schema.features {
        let (own, others) = rest.split_at(feature.kind.width().min(rest.len()));
        rest = others;
        let mut slots: Vec<usize> = (0..own.len()).collect();
        if feature.kind.is_sparse() && slots.len() > MOST_SHOWN {
            slots.sort_by(|a, b| own[*b].abs().total_cmp(&own[*a].abs()).then(a.cmp(b)));
            slots.truncate(MOST_SHOWN);
        }
        out.extend(slots.into_iter().map(|slot| (feature.slot_name(slot), own[slot])));
    }
    out
}

fn fits(coefficients: &[f64], schema: &Schema) -> Result<(), LearnError> {
    let (have, want) = (coefficients.len(), schema.width());
    if have == want {
        return Ok(());
    }
    Err(LearnError::Data(format!("the model has {have} coefficients, but its schema needs {want}")))
}

impl Kind for LinearModel {
    fn task(&self) -> Task {
        self.task
    }

    fn check(&self, schema: &Schema) -> Result<(), LearnError> {
        if self.task == Task::Multiclass {
            return Err(LearnError::Data("the model is corrupt: a linear model with one score per row cannot be multiclass".into()));
        }
        fits(&self.coefficients, schema)
    }

    fn open(&self, level: Level, schema: &Schema) -> Box<dyn Score> {
        let link = if self.task == Task::Binary { Link::Logistic } else { Link::Identity };
        Opened::new(level, schema, link, std::iter::once((self.intercept, &self.coefficients)))
    }

    fn raw_coefficients(&self, schema: &Schema) -> Option<(Option<f64>, BTreeMap<String, f64>)> {
        let (intercept, raw) = raw(schema, self.intercept, &self.coefficients);
        Some((Some(intercept), shown(schema, &raw)))
    }
}

impl Kind for SoftmaxModel {
    fn task(&self) -> Task {
        Task::Multiclass
    }

    fn check(&self, schema: &Schema) -> Result<(), LearnError> {
        let (have, want) = ([self.intercepts.len(), self.coefficients.len()], schema.classes.len());
        if have != [want; 2] {
            return Err(LearnError::Data(format!("the model has {} scores per row, but its schema has {want} classes", have[0])));
        }
        self.coefficients.iter().try_for_each(|coefficients| fits(coefficients, schema))
    }

    fn open(&self, level: Level, schema: &Schema) -> Box<dyn Score> {
        Opened::new(level, schema, Link::Softmax, self.intercepts.iter().copied().zip(&self.coefficients))
    }

    /// The names have the form `feature (class)` and `intercept (class)`.
    fn raw_coefficients(&self, schema: &Schema) -> Option<(Option<f64>, BTreeMap<String, f64>)> {
        let mut all = BTreeMap::new();
        for (class, (intercept, coefficients)) in schema.classes.iter().zip(self.intercepts.iter().zip(&self.coefficients)) {
            let (intercept, raw) = raw(schema, *intercept, coefficients);
            all.insert(format!("intercept ({class})"), intercept);
            all.extend(shown(schema, &raw).into_iter().map(|(slot, c)| (format!("{slot} ({class})"), c)));
        }
        Some((None, all))
    }
}
