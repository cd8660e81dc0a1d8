//! Distributed gradient boosting.
//!
//! Training starts with a statistics pass and a sample for the bins. Each tree then takes one step to compute the
//! gradients and their range, one histogram step per level, and one step for the exact leaf sums.

use serde::{Deserialize, Serialize};

use crate::algorithm::{Algorithm, Exchange, LearnError, Progress, Report, merge_into};
use crate::algorithms::scaling::ClassWeight;
use crate::kernels::Level;
use crate::model::Model;
use crate::program::reduce_scatter::ErasedReduceScatter;
use crate::shard::{EncodedShard, Schema, Segment};
use crate::spill::{SectionReader, StateSection};

use super::CELLS;
use super::batch::Batch;
use super::bins::{Bins, FeatureBins};
use super::grown::{Grown, Split};
use super::histogram::Histogram;
use super::local::{Context, Local};
use super::model::TreeModel;
use super::objective::Objective;
use super::params::{Regularization, Settings};
use super::partial::{LeafSum, Partial};
use super::ranges::histogram_features;
use super::renewal::{Counts, Search, Sought};
use super::renewing::Renewing;
use super::sample::threshold;
use super::split::Scale;
use super::survey::Survey;

/// The configuration of a boosting or forest fit.
#[derive(Debug, Clone)]
pub struct Boosting {
    /// The tree hyperparameters.
    pub settings: Settings,
    /// The objective function.
    pub objective: Objective,
    /// The class weights.
    pub class_weight: ClassWeight,
    /// The SIMD instruction set.
    pub level: Level,
    /// The schema of the encoded shards.
    pub schema: Schema,
}

/// A broadcast variable: data that never changes once computed, and that each worker fetches once.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Chapter {
    /// The bins and base scores.
    Begin(Begin),
    /// A finished tree.
    Tree(Grown),
}

/// The initialization that all trees share: bins, base scores and class weights.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Begin {
    /// The bins of all features.
    pub bins: Bins,
    /// The base score (initial prediction) of each output.
    pub base: Vec<f64>,
    /// The factor by which each class's sample weights are multiplied.
    pub class_weight: Option<Vec<f64>>,
    /// The scale applied to sample weights before they are rounded to integers and summed.
    pub weight_unit: f64,
}

impl Begin {
    /// Returns a function that gives each row's sample weight times its class weight, or `None` if all weights are 1.
    pub fn weight_of<'a>(&'a self, shard: &'a EncodedShard) -> Option<impl Fn(usize) -> f64 + 'a> {
        let (weights, factors) = (shard.weight.as_ref(), self.class_weight.as_ref());
        let class = |row: usize| shard.target.as_ref().map_or(0, |target| target[row] as usize);
        let factor = move |row: usize| factors.and_then(|factors| factors.get(class(row))).copied().unwrap_or(1.0);
        let of = move |row: usize| weights.map_or(1.0, |weights| weights[row]) * factor(row);
        (weights.is_some() || factors.is_some()).then_some(of)
    }
}

/// The weighted mean losses after a boosting round.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Losses {
    /// The training loss.
    pub train: f64,
    /// The validation loss, if there are validation rows.
    pub validation: Option<f64>,
}

/// The coordinator's training state.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct State {
    /// The dataset statistics, once the first pass is complete.
    pub(super) survey: Option<Survey>,
    /// The search for the target quantile that becomes the base score, while it is in progress.
    pub(super) search: Option<Search>,
    /// The target quantile to use as the base score.
    pub(super) quantile: Option<f64>,
    /// The bins of the numeric features that have been sampled so far.
    pub(super) numbers: Vec<FeatureBins>,
    /// The bins and base scores, once initialization is complete.
    pub(super) begin: Option<Begin>,
    /// The finished trees, one per output and round.
    pub(super) trees: Vec<Grown>,
    /// The losses after 0, 1, 2, ... rounds.
    pub(super) losses: Vec<Losses>,
    /// The gradient quantization scale of each output.
    pub(super) scales: Vec<Scale>,
    /// The batch of trees that is being grown.
    pub(super) growing: Option<Batch>,
    /// The trees of `growing` while their leaf quantiles are computed, for quantile objectives.
    pub(super) renewing: Option<Renewing>,
    /// Whether `min_data_per_group` prevented the last round from splitting.
    pub(super) is_held_back: bool,
}

/// The step input, sent to every shard.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Message {
    /// Compute the dataset statistics.
    Survey,
    /// Sample the values of some columns for binning.
    Sample {
        /// The column indices.
        columns: Vec<u32>,
        /// A row is sampled if its random key is below this. `None` samples all rows.
        threshold: Option<u64>,
    },
    /// Compute the gradients and losses of the current ensemble.
    Slopes {
        /// The number of trees in the ensemble.
        trees: u32,
    },
    /// Build histograms for the trees that are being grown.
    Level {
        /// The half-open range of features.
        range: [u32; 2],
        /// The trees, each with the nodes whose histograms are requested.
        parts: Vec<Part>,
    },
    /// Compute the exact leaf sums of fully grown trees.
    Leaves(Vec<Part>),
    /// Count the targets for one pass of the quantile search for the base score.
    Targets(Sought),
    /// Count each leaf's residuals for one pass of the quantile search, tree by tree.
    Residuals(Vec<Part>, Sought),
}

/// A tree that is being grown, and the nodes that a step requests from it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Part {
    /// The tree index.
    pub tree: u32,
    /// The gradient quantization scale.
    pub scale: Scale,
    /// The splits applied so far.
    pub splits: Vec<Split>,
    /// The requested nodes.
    pub nodes: Vec<u32>,
}

/// The result of a fit.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FittedTrees {
    /// The model.
    pub model: Model,
    /// The number of boosting rounds in the model. Each has one tree, or one per class.
    pub iterations: u32,
    /// `true` unless training was pruned by `give_up_above`. The number of trees is a parameter, so there is no
    /// convergence test.
    pub converged: bool,
    /// Weighted mean loss of the training rows.
    pub loss: f64,
    /// Warnings to show to the user.
    pub warnings: Vec<String>,
    /// The training loss after 0, 1, 2, ... rounds. A forest only has the first and the last value.
    pub train_loss: Vec<f64>,
    /// The validation loss after the same rounds. Empty if there are no validation rows.
    pub validation_loss: Vec<f64>,
}

impl Algorithm for Boosting {
    type State = State;
    type Message = Message;
    type Chapter = Chapter;
    type Local = Local;
    type Partial = Partial;
    type Output = FittedTrees;

    fn start(&self) -> Result<State, LearnError> {
        Ok(State::default())
    }

    fn exchange(&self) -> Exchange {
        Exchange::Sum
    }

    fn exchanger(&self) -> Option<&dyn ErasedReduceScatter> {
        Some(self)
    }

    fn message(&self, state: &State) -> Message {
        let Some(survey) = &state.survey else { return Message::Survey };
        if let Some(search) = &state.search {
            return Message::Targets(search.sought().clone());
        }
        if state.begin.is_none() {
            return Message::Sample { columns: self.next_columns(state), threshold: threshold(survey.rows) };
        }
        let columns = state.begin.as_ref().map_or(0, |begin| begin.bins.features.len());
        match &state.growing {
            None => Message::Slopes { trees: state.trees.len() as u32 },
            Some(batch) => match (batch.message(&self.settings.limits, columns), &state.renewing) {
                (Message::Leaves(parts), Some(renewing)) => Message::Residuals(parts, renewing.sought().clone()),
                (message, _) => message,
            },
        }
    }

    fn chapter(&self, state: &State, index: usize) -> Option<Chapter> {
        match index.checked_sub(1) {
            None => state.begin.clone().map(Chapter::Begin),
            Some(tree) => state.trees.get(tree).cloned().map(Chapter::Tree),
        }
    }

    fn advance(&self, message: &Message, chapters: &[Chapter], shard: &EncodedShard, local: &mut Local) {
        if shard.range(Segment::Validation).end == 0 {
            return;
        }
        let context = self.context(chapters);
        let advanced = match message {
            Message::Survey | Message::Sample { .. } | Message::Targets(_) => Ok(()),
            Message::Slopes { trees } => local.advance_to_slopes(context, shard, *trees as usize),
            Message::Level { parts, .. } | Message::Leaves(parts) | Message::Residuals(parts, _) => {
                local.advance_to_splits(context, shard, parts)
            }
        };
        local.fault = advanced.err().map(|e| e.to_string());
    }

    fn reads_columns(&self, message: &Message, local: &Local) -> bool {
        matches!(message, Message::Survey | Message::Sample { .. }) || !local.is_ready()
    }

    fn local_bytes(&self, local: &Local) -> usize {
        local.bytes()
    }

    fn save_local<'l>(&self, local: &'l Local) -> Option<Vec<StateSection<'l>>> {
        local.save()
    }

    fn load_local(&self, sections: &mut SectionReader<'_>) -> Result<Local, LearnError> {
        Local::load(sections)
    }

    fn sum_bytes(&self, message: &Message) -> usize {
        match message {
            Message::Level { range: [first, end], parts } => {
                let nodes: usize = parts.iter().map(|part| part.nodes.len()).sum();
                let features = (end - first) as usize;
                // A step for remote owners can have more nodes than the limit allows as cells, because most are kept as rows.
                let nodes = nodes.min((self.settings.limits.cells / (features * CELLS).max(1)).max(2));
                nodes * self.settings.together * Histogram::most_bytes(features)
            }
            _ => 0,
        }
    }

    fn partial(&self, message: &Message, chapters: &[Chapter], shard: &EncodedShard, local: &Local) -> Option<Partial> {
        let mut total = None;
        self.accumulate(message, chapters, shard, local, &mut total);
        total
    }

    fn accumulate(
        &self,
        message: &Message,
        chapters: &[Chapter],
        shard: &EncodedShard,
        local: &Local,
        total: &mut Option<Partial>,
    ) {
        if shard.range(Segment::Validation).end == 0 {
            return;
        }
        match self.add(message, chapters, shard, local, total) {
            Ok(None) => {}
            Ok(Some(partial)) => merge_into(total, partial),
            Err(e) => merge_into(total, Partial::Fault(e.to_string())),
        }
    }

    fn update(&self, state: &mut State, total: Option<Partial>) -> Result<Progress, LearnError> {
        match total {
            None => Err(LearnError::Data("there are no training rows".into())),
            Some(Partial::Fault(fault)) => Err(LearnError::Data(fault)),
            Some(Partial::Survey(survey)) if state.survey.is_none() => self.take_survey(state, survey),
            Some(Partial::Sample(keys)) if state.survey.is_some() && state.begin.is_none() => self.take_sample(state, keys),
            Some(Partial::Slopes(extent)) if state.begin.is_some() && state.growing.is_none() => self.take_slopes(state, &extent),
            Some(Partial::Level(histograms)) if state.growing.is_some() => self.take_level(state, histograms),
            Some(Partial::Leaves(sums)) if state.growing.is_some() && state.renewing.is_none() => self.take_leaves(state, &sums),
            Some(Partial::Counts(counts)) if state.renewing.is_some() => self.take_residuals(state, &counts),
            Some(Partial::Counts(counts)) if state.search.is_some() => self.take_targets(state, &counts),
            Some(_) => Err(LearnError::Data("partial result does not match the current step".into())),
        }
    }

    fn report(&self, state: &State) -> Vec<Report> {
        let Some(last) = state.losses.last() else { return Vec::new() };
        let mut out = vec![Report { name: "trees".into(), value: (state.losses.len() - 1) as f64 }];
        out.push(Report { name: "loss".into(), value: last.train });
        out.extend(last.validation.map(|value| Report { name: "validation_loss".into(), value }));
        out
    }

    fn finish(&self, state: State) -> Result<FittedTrees, LearnError> {
        let Some(begin) = &state.begin else { return Err(LearnError::Data("training has not started".into())) };
        let outputs = self.objective.outputs();
        let count = match self.settings.early_stopping {
            Some(_) => best_iteration(&state.losses),
            None => state.losses.len().saturating_sub(1),
        };
        let Some(losses) = state.losses.get(count) else { return Err(LearnError::Data("training has not finished".into())) };
        let factor = if self.settings.forest { 1.0 / count.max(1) as f64 } else { 1.0 };
        let model = TreeModel::new(self.objective, begin, &state.trees[..count * outputs], factor)?;
        let model = self.weighed(model).after(self.settings.earlier.as_deref());
        let iterations = (model.trees.len() / outputs) as u32;
        let warnings = self.warnings(&state, count);
        let (model, loss) = (Model::Trees(model), losses.train);
        let measured = |i: &usize| !self.settings.forest || [0, count].contains(i);
        let losses = || (0..state.losses.len()).filter(measured).map(|i| state.losses[i]);
        let train_loss = losses().map(|l| l.train).collect();
        let validation_loss = losses().filter_map(|l| l.validation).collect();
        Ok(FittedTrees { model, iterations, converged: !self.gives_up(&state), loss, warnings, train_loss, validation_loss })
    }
}

/// Returns the number of rounds with the lowest validation loss, preferring fewer rounds on a tie.
pub(super) fn best_iteration(losses: &[Losses]) -> usize {
    let of = |l: &Losses| l.validation.unwrap_or(f64::INFINITY);
    let mut best = 0;
    for (i, loss) in losses.iter().enumerate() {
        if of(loss) < of(&losses[best]) {
            best = i;
        }
    }
    best
}

impl Boosting {
    pub(super) fn context<'a>(&'a self, chapters: &'a [Chapter]) -> Context<'a> {
        Context { settings: &self.settings, objective: self.objective, schema: &self.schema, level: self.level, chapters }
    }

    /// Computes one shard's contribution. Returns `None` if it was added to `total` in place, and otherwise a partial
    /// result for the caller to merge.
    fn add(
        &self,
        message: &Message,
        chapters: &[Chapter],
        shard: &EncodedShard,
        local: &Local,
        total: &mut Option<Partial>,
    ) -> Result<Option<Partial>, LearnError> {
        if let Some(fault) = &local.fault {
            return Err(LearnError::Data(fault.clone()));
        }
        match message {
            Message::Survey => Ok(Some(Partial::Survey(Survey::of(&self.schema, self.objective, shard)?))),
            Message::Sample { columns, threshold } => Ok(Some(self.sample(shard, columns, *threshold)?)),
            Message::Slopes { .. } => Ok(local.extent().map(Partial::Slopes)),
            Message::Level { range, parts } => {
                let range = range[0] as usize..range[1] as usize;
                let count = parts.iter().map(|part| part.nodes.len()).sum::<usize>() * self.settings.together;
                let empty = || Partial::Level((0..count).map(|_| Histogram::of_range(range.clone())).collect());
                if let Partial::Level(histograms) = total.get_or_insert_with(empty) {
                    let context = self.context(chapters);
                    let bins = &context.begin()?.bins;
                    let features = |tree| histogram_features(&self.settings, bins, tree);
                    match self.settings.together {
                        1 => local.add_histograms(parts, features, histograms),
                        classes => local.add_classes(classes, shard, parts, features, histograms),
                    }
                }
                Ok(None)
            }
            Message::Leaves(parts) => {
                let leaves = parts.iter().map(|part| part.nodes.len()).sum::<usize>() * self.settings.together;
                if let Partial::Leaves(sums) = total.get_or_insert_with(|| Partial::Leaves(vec![LeafSum::default(); leaves])) {
                    let context = self.context(chapters);
                    match self.settings.together {
                        1 => local.add_leaves(self.objective, context.begin()?, shard, parts, sums),
                        classes => local.add_class_weights(classes, context.begin()?, shard, parts, sums),
                    }
                }
                Ok(None)
            }
            Message::Targets(sought) => Ok(Some(Self::targets(shard, sought)?)),
            Message::Residuals(parts, sought) => {
                let empty = || Partial::Counts(vec![Counts::default(); sought.leaves()]);
                if let Partial::Counts(counts) = total.get_or_insert_with(empty) {
                    local.count_residuals(self.objective.outputs(), shard, parts, sought, counts);
                }
                Ok(None)
            }
        }
    }

    /// Applies the final DART weights to the leaf values.
    fn weighed(&self, mut model: TreeModel) -> TreeModel {
        let outputs = model.outputs();
        let rounds = model.trees.len() / outputs;
        let weights = self.settings.dropout.as_ref().map(|schedule| schedule.weights(rounds)).unwrap_or_default();
        for (trees, weight) in model.trees.chunks_mut(outputs).zip(weights) {
            trees.iter_mut().flat_map(|tree| &mut tree.value).for_each(|value| *value *= weight);
        }
        model
    }

    fn warnings(&self, state: &State, count: usize) -> Vec<String> {
        let mut out = Vec::new();
        let rows = state.survey.as_ref().map_or(0, |survey| survey.rows);
        let Regularization { min_samples_leaf, min_data_per_group, .. } = self.settings.regularization.of_rows(rows);
        let (why, remedy) = if state.is_held_back {
            let why = format!("no categorical split has at least {min_data_per_group} rows on each side");
            (why, "; decrease `min_data_per_group`")
        } else if rows < 2 * u64::from(min_samples_leaf) {
            (format!("{rows} rows are too few for two leaves of at least {min_samples_leaf} rows"), "; decrease `min_samples_leaf`")
        } else {
            ("no split has a positive gain".to_owned(), "")
        };
        if self.gives_up(state) {
            out.push(format!("training was pruned after {count} trees: the validation loss is not expected to fall below `give_up_above`"));
        } else if self.settings.earlier.is_some() && count == 0 {
            out.push("no new tree improved the model, so it is the same as the `warm_start` model".into());
        } else if count == 0 && state.losses.len() > 1 && self.settings.early_stopping.is_some() {
            let text = "no tree reduced the validation loss, so the model predicts the same value for every row; use more training rows or decrease `learning_rate`";
            out.push(text.into());
        } else if count == 0 || state.trees[..count * self.objective.outputs()].iter().all(|t| t.splits.is_empty()) {
            out.push(format!("{why}, so the model predicts the same value for every row{remedy}"));
        } else if count < self.settings.trees as usize && self.settings.early_stopping.is_none() {
            out.push(format!("training stopped after {count} trees because {why}{remedy}"));
        }
        out
    }
}
