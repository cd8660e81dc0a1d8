//! How prepared rows become an encoded shard: which fitted steps apply, which columns come out and how,
//! and where rows stand. A view is data: it travels to every worker, which compiles it once.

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

/// A view of prepared rows.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct View {
    /// Prepared columns that steps and outputs may read, with the type they are read as.
    pub columns: Vec<(String, Type)>,
    /// Steps applied, in order.
    pub steps: Vec<FittedStep>,
    /// Columns of the encoded shard.
    pub outputs: Vec<Output>,
    /// What is learnt.
    pub target: Option<TargetSpec>,
    /// Applied to the target in views that train. Views that evaluate read the target as it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target_transform: Option<TargetTransform>,
    /// Prepared column with row weights.
    pub weight: Option<String>,
    /// Prepared column with offsets.
    pub offset: Option<String>,
    /// Prepared column that says which rows are of one query; their rows stand side by side.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub query: Option<String>,
    /// Where rows stand.
    pub split: SplitRule,
    /// The fold of training rows that validates and does not train, as [`sheaf_learn::shard::Frame::seen`] has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_out: Option<u32>,
    /// Only rows for which this SQL condition over prepared columns is true.
    pub filter: Option<String>,
    /// Values of the parameters that conditions use.
    pub params: BTreeMap<String, Param>,
    /// Which row ids the shard carries.
    pub row_ids: RowIds,
}

/// A column of the encoded shard.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Output {
    /// Its name in the schema.
    pub name: String,
    /// Where its values come from.
    pub source: Source,
}

/// Where the values of an output come from.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    /// The feature of that name as the steps leave it; trailing affine steps are left to kernels.
    Feature,
    /// A column as numbers, with every step applied; dates are days, timestamps nanoseconds.
    Number(String),
    /// A column as canonical text.
    Text(String),
    /// A column as canonical text, of which long ones are shortened: for a look that no fit shares.
    Glimpse(String),
    /// Something of the prepared rows that no step changes.
    Beside(Beside),
    /// 1 or 0 per row.
    Flag {
        /// What makes it 1.
        test: Test,
        /// Only where this SQL condition over prepared columns is true.
        filter: Option<String>,
    },
}

pub use sheaf_job::checks::Test;

/// Which row ids an encoded shard carries.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RowIds {
    /// None.
    #[default]
    Without,
    /// Those of the prepared rows.
    OfRows,
    /// The hash of these columns' values. A row with a null in one of them is left out.
    OfColumns(Vec<String>),
    /// The hash of this column's value, which the rows of a group share. No row is left out.
    OfGroups(String),
}

impl View {
    /// A view of columns without steps, roles or row ids: every row, training segment.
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

    /// What training and metrics read: the pipeline's features with target, weight, offset, query and split.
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

    /// What prediction reads: the pipeline's features, and the offset if there is one.
    pub fn scoring(pipeline: &Pipeline) -> View {
        let outputs = pipeline.schema.features.iter();
        View {
            steps: pipeline.steps.clone(),
            outputs: outputs.map(|f| Output { name: f.name.clone(), source: Source::Feature }).collect(),
            offset: pipeline.offset.clone(),
            ..View::of(pipeline.typed_inputs())
        }
    }

    /// Prepared columns that the view reads, sorted by name.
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

    /// Returns the column that takes the place of row ids, where the folds of an encoder are counted or applied.
    fn group<'a>(&'a self, ops: &'a [Typed]) -> Option<&'a str> {
        match &self.row_ids {
            RowIds::OfGroups(column) => Some(column),
            _ => run::cross_fitting_group(ops),
        }
    }

    /// The SQL conditions over prepared columns that it looks at.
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

    /// Adds a column behind the others, unless it is there; gives its place.
    pub fn add(&mut self, beside: Beside) -> usize {
        let output = Output { name: beside.name(), source: Source::Beside(beside) };
        self.outputs.iter().position(|known| *known == output).unwrap_or_else(|| {
            self.outputs.push(output);
            self.outputs.len() - 1
        })
    }

    /// Whether the view reads the ids of prepared rows.
    pub(crate) fn reads_row_ids(&self) -> bool {
        self.row_ids == RowIds::OfRows
            || self.beside().any(|beside| *beside == Beside::Lot(None))
            || self.split.reads_row_ids()
            || run::tell_training_rows(&self.lowered().0)
    }

    /// The schema of the shards that the view makes.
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

    /// Ready to encode shards of prepared rows. `prepared`: the columns of the batches that will come.
    pub fn compile(&self, prepared: SchemaRef, session: &SessionContext) -> Result<CompiledView, FitError> {
        CompiledView::new(self, prepared, session)
    }

    /// Features as the steps leave them, and the affine changes that kernels apply.
    fn traced(&self) -> (Vec<Feature>, Folded) {
        let trail = Trail::of(&self.steps);
        let traced = self.outputs.iter().filter(|o| o.source == Source::Feature).map(|o| trail.follow(&o.name));
        let (features, folded): (Vec<Feature>, Vec<Vec<usize>>) = traced.map(|t| (t.feature, t.folded)).unzip();
        (features, folded.into_iter().flatten().collect())
    }

    /// Operations that the outputs need, and the prepared columns they start from.
    pub(crate) fn lowered(&self) -> (Vec<Typed>, BTreeSet<String>) {
        let all = run::lower(&self.steps, &self.columns, &self.traced().1);
        all.only(self.outputs.iter().filter_map(Output::column).map(String::from))
    }
}

impl Output {
    /// The column after the steps that the output reads.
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
