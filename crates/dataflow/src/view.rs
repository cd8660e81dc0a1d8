//! Encoding specifications (views), which describe how prepared rows become an encoded shard.
//!
//! A view lists the fitted steps to apply, the output columns and their encodings, and the split. It is plain data that
//! is sent to every worker and compiled once there.

mod beside;
mod compiled;
mod parts;
pub(crate) mod term;

use crate::fitted_pipeline::Pipeline;
pub use beside::Beside;
pub use compiled::CompiledView;
pub(crate) use compiled::{Reading, reading, role_error};
pub use parts::Part;

use std::collections::{BTreeMap, BTreeSet};

use arrow::datatypes::SchemaRef;
use datafusion::prelude::SessionContext;
use serde::{Deserialize, Serialize};
use sheaf_job::{Job, Param};
use sheaf_learn::shard::{Feature, FeatureKind, Schema};
use sheaf_learn::target_transform::TargetTransform;

use crate::features::run::{self, Typed};
use crate::features::trace::{Folded, Trail};
use crate::features::{FitError, FittedStep, Type};
use crate::split::SplitRule;
use crate::target::TargetSpec;

/// Specifies how prepared rows are encoded for a learner, statistic or metric.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct View {
    /// Prepared columns that steps and outputs may read, with the type they are read as.
    pub columns: Vec<(String, Type)>,
    /// Steps applied, in order.
    pub steps: Vec<FittedStep>,
    /// Columns of the encoded shard.
    pub outputs: Vec<Output>,
    /// The target, if there is one.
    pub target: Option<TargetSpec>,
    /// Applied to the target in views that train. Views that evaluate read the target as it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target_transform: Option<TargetTransform>,
    /// Prepared column with row weights.
    pub weight: Option<String>,
    /// Prepared column with offsets.
    pub offset: Option<String>,
    /// The query ID column for ranking. The rows of each query are contiguous.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub query: Option<String>,
    /// The rule that assigns rows to splits.
    pub split: SplitRule,
    /// The cross-validation fold that is used for validation instead of training.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_out: Option<u32>,
    /// An SQL predicate over prepared columns. Only matching rows are encoded.
    pub filter: Option<String>,
    /// Values of the parameters that predicates use.
    pub params: BTreeMap<String, Param>,
    /// The row IDs to include in the shard.
    pub row_ids: RowIds,
}

/// A column of the encoded shard.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Output {
    /// The column's name in the schema.
    pub name: String,
    /// The source of the column's values.
    pub source: Source,
}

/// The source of an output column's values.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    /// The feature of the same name after all steps. Trailing affine steps are folded into the kernels.
    Feature,
    /// A column as numbers, with every step applied; dates are days, timestamps nanoseconds.
    Number(String),
    /// A column as canonical strings.
    Text(String),
    /// A column as canonical strings, with long values shortened. Used for profiles and examples, but not for fitting.
    Glimpse(String),
    /// An auxiliary column, computed from the prepared rows without any steps.
    Beside(Beside),
    /// An indicator that is 1 or 0 in each row.
    Flag {
        /// The test that sets the indicator to 1.
        test: Test,
        /// An SQL predicate over prepared columns that must hold as well.
        filter: Option<String>,
    },
}

pub use sheaf_job::checks::Test;

/// The row IDs that an encoded shard includes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RowIds {
    /// No row IDs.
    #[default]
    Without,
    /// The IDs of the prepared rows.
    OfRows,
    /// The hash of these columns' values. A row with a null in one of them is left out.
    OfColumns(Vec<String>),
    /// The hash of this column's value, which the rows of a group share. No row is left out.
    OfGroups(String),
}

impl View {
    /// Returns a specification without steps, outputs, roles or row IDs, in which every row is a training row.
    pub(crate) fn of(columns: Vec<(String, Type)>) -> View {
        View {
            columns,
            steps: Vec::new(),
            outputs: Vec::new(),
            target: None,
            target_transform: None,
            weight: None,
            offset: None,
            query: None,
            split: SplitRule::None,
            held_out: None,
            filter: None,
            params: BTreeMap::new(),
            row_ids: RowIds::Without,
        }
    }

    /// Returns the specification for training and evaluation: the pipeline's features with target, weight, offset,
    /// query ID and split.
    pub fn features(job: &Job, pipeline: &Pipeline) -> View {
        View {
            target: pipeline.target.clone(),
            weight: job.columns.weight.clone(),
            query: job.columns.query.clone(),
            split: SplitRule::of(job),
            ..View::scoring(pipeline)
        }
    }

    /// Returns the view that a learner is fitted to: this one with the job's target transform.
    #[must_use]
    pub fn for_training(self, job: &Job) -> View {
        View { target_transform: job.columns.target_transform, ..self }
    }

    /// Returns the specification for prediction: the pipeline's features, and the offset if there is one.
    pub fn scoring(pipeline: &Pipeline) -> View {
        let outputs = pipeline.schema.features.iter();
        View {
            steps: pipeline.steps.clone(),
            outputs: outputs.map(|f| Output { name: f.name.clone(), source: Source::Feature }).collect(),
            offset: pipeline.offset.clone(),
            ..View::of(pipeline.typed_inputs())
        }
    }

    /// Returns the prepared columns that are read, sorted by name.
    pub fn inputs(&self) -> Vec<String> {
        let (ops, mut out) = self.lowered();
        out.extend(self.group(&ops).map(String::from));
        let target = self.target.as_ref().map(|t| t.column.as_str());
        let roles = [target, self.weight.as_deref(), self.offset.as_deref(), self.query.as_deref(), self.split.reads()];
        out.extend(roles.into_iter().flatten().chain(self.split.folds_by()).map(String::from));
        if let RowIds::OfColumns(columns) = &self.row_ids {
            out.extend(columns.iter().cloned());
        }
        out.extend(self.beside().flat_map(Beside::inputs));
        for filter in self.conditions() {
            out.extend(crate::features::expression::mentioned(filter, &self.columns, &self.params));
        }
        out.into_iter().collect()
    }

    /// Returns the group column that replaces row IDs when a target encoder's folds are fitted or applied.
    fn group<'a>(&'a self, ops: &'a [Typed]) -> Option<&'a str> {
        match &self.row_ids {
            RowIds::OfGroups(column) => Some(column),
            _ => run::cross_fitting_group(ops),
        }
    }

    /// Returns all SQL predicates that are evaluated over prepared columns.
    pub(crate) fn conditions(&self) -> impl Iterator<Item = &str> {
        let flags = self.outputs.iter().filter_map(|output| match &output.source {
            Source::Flag { test, filter } => Some((test, filter)),
            _ => None,
        });
        let tested = flags.clone().filter_map(|(test, _)| match test {
            Test::True(condition) => Some(condition.as_str()),
            _ => None,
        });
        tested.chain(flags.filter_map(|(_, filter)| filter.as_deref())).chain(self.filter.as_deref())
    }

    fn beside(&self) -> impl Iterator<Item = &Beside> {
        self.outputs.iter().filter_map(|output| if let Source::Beside(beside) = &output.source { Some(beside) } else { None })
    }

    /// Appends an auxiliary column unless it is already present, and returns its index.
    pub fn add(&mut self, beside: Beside) -> usize {
        let output = Output { name: beside.name(), source: Source::Beside(beside) };
        self.outputs.iter().position(|known| *known == output).unwrap_or_else(|| {
            self.outputs.push(output);
            self.outputs.len() - 1
        })
    }

    /// Returns whether the IDs of the prepared rows are read.
    pub(crate) fn reads_row_ids(&self) -> bool {
        self.row_ids == RowIds::OfRows
            || self.beside().any(|beside| *beside == Beside::Lot(None))
            || self.split.reads_row_ids()
            || run::tell_training_rows(&self.lowered().0)
    }

    /// Returns the schema of the encoded shards.
    pub fn schema(&self) -> Schema {
        let traced: BTreeMap<String, Feature> = self.traced().0.into_iter().map(|f| (f.name.clone(), f)).collect();
        let feature = |output: &Output| match &output.source {
            Source::Feature => traced.get(&output.name).cloned().unwrap_or_else(|| number(&output.name)),
            Source::Text(_) | Source::Glimpse(_) | Source::Beside(Beside::Text(_)) => {
                Feature { name: output.name.clone(), kind: FeatureKind::Slots { names: Vec::new() } }
            }
            Source::Number(_) | Source::Flag { .. } | Source::Beside(_) => number(&output.name),
        };
        let classes = self.target.as_ref().map(TargetSpec::classes).unwrap_or_default();
        Schema { features: self.outputs.iter().map(feature).collect(), classes }
    }

    /// Compiles the specification for batches with the schema `prepared`.
    pub fn compile(&self, prepared: SchemaRef, session: &SessionContext) -> Result<CompiledView, FitError> {
        CompiledView::new(self, prepared, session)
    }

    /// Returns the output features, and the affine operations that are folded into the kernels.
    fn traced(&self) -> (Vec<Feature>, Folded) {
        let trail = Trail::of(&self.steps);
        let traced = self.outputs.iter().filter(|o| o.source == Source::Feature).map(|o| trail.follow(&o.name));
        let (features, folded): (Vec<Feature>, Vec<Vec<usize>>) = traced.map(|t| (t.feature, t.folded)).unzip();
        (features, folded.into_iter().flatten().collect())
    }

    /// Returns the operations that the outputs need, and the prepared columns that these read.
    pub(crate) fn lowered(&self) -> (Vec<Typed>, BTreeSet<String>) {
        let all = run::lower(&self.steps, &self.columns, &self.traced().1);
        all.only(self.outputs.iter().filter_map(Output::column).map(String::from))
    }
}

impl Output {
    /// Returns the transformed column that the output reads.
    fn column(&self) -> Option<&str> {
        match &self.source {
            Source::Feature => Some(&self.name),
            Source::Number(column) | Source::Text(column) | Source::Glimpse(column) => Some(column),
            Source::Flag { test: Test::Null(column) | Test::Outside { column, .. }, .. } => Some(column),
            Source::Flag { test: Test::Row | Test::True(_), .. } | Source::Beside(_) => None,
        }
    }
}

fn number(name: &str) -> Feature {
    Feature { name: name.to_string(), kind: FeatureKind::Numeric { shift: 0.0, scale: 1.0 } }
}
