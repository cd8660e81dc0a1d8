//! Distributed isolation forest training.
//!
//! Each step samples rows on the workers for a batch of trees, and the coordinator builds those trees. If
//! `contamination` is set, further steps score the training rows and find the score at that quantile.

use serde::{Deserialize, Serialize};

use crate::algorithm::{Algorithm, Exchange, LearnError, Merge, Progress, Report, keep_least, merge_into};
use crate::model::{Model, Task};
use crate::shard::{EncodedShard, Schema, Segment};
use crate::spill::{SectionReader, StateSection};
use crate::trees::model::TreeModel;
use crate::trees::objective::Link;
use crate::trees::survey::check_shape;
use crate::trees::tree::Tree;

use super::draw::{Drawn, Sample, TOGETHER};
use super::grow::{Rules, grow, mean_path};
use super::model::{IsolationModel, scores};
use super::rank::{Counts, Search};

/// The target size in bytes of the rows collected in one step.
const STEP_BYTES: usize = 16 << 20;
/// The maximum size in bytes of the samples for the smallest possible batch of trees.
const MOST_BYTES: usize = 64 << 20;
/// The number of entries that a sparse row is assumed to have when steps are sized.
const ASSUMED_ENTRIES: usize = 256;

/// The configuration of an isolation forest fit.
#[derive(Debug, Clone)]
pub struct IsolationForest {
    /// The random seed.
    pub seed: u64,
    /// Number of trees.
    pub trees: u32,
    /// The maximum number of rows sampled for each tree.
    pub max_samples: u32,
    /// The fraction of features sampled for each tree.
    pub max_features: f64,
    /// The expected fraction of anomalies in the training rows.
    pub contamination: Option<f64>,
    /// The schema of the encoded shards.
    pub schema: Schema,
}

/// The coordinator's training state.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct State {
    /// The number of training rows, known after the first sampling step.
    rows: Option<u64>,
    trees: Vec<Tree>,
    search: Option<Search>,
    threshold: Option<f64>,
}

/// The step input, sent to every shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// Sample rows for a batch of trees.
    Draw {
        /// The index of the first tree.
        first: u32,
        /// The number of trees.
        count: u32,
    },
    /// Count the scores of the training rows for one pass of the radix selection.
    Rank(Search),
}

/// The partial result of a step.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Partial {
    /// The sampled rows for a batch of trees.
    Drawn(Sample),
    /// The digit histogram of the scores.
    Counts(Counts),
    /// An error, such as a shard that does not match the schema.
    Fault(String),
}

/// Per-shard state: the anomaly scores of the training rows. Once they are computed, the columns are no longer needed.
#[derive(Debug, Default)]
pub struct Scores(Option<Vec<f64>>);

/// The result of a fit.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FittedForest {
    /// The model.
    pub model: Model,
    /// The number of trees in the model.
    pub iterations: u32,
    /// Always `true`, because the number of trees is fixed by a parameter.
    pub converged: bool,
    /// Warnings to show to the user.
    pub warnings: Vec<String>,
}

impl Merge for Partial {
    fn merge(&mut self, right: Self) {
        match (&mut *self, right) {
            (Partial::Fault(a), Partial::Fault(b)) => keep_least(a, b),
            (Partial::Fault(_), _) => {}
            (_, Partial::Fault(fault)) => *self = Partial::Fault(fault),
            (Partial::Drawn(a), Partial::Drawn(b)) if a.is_like(&b) => a.merge(b),
            (Partial::Counts(a), Partial::Counts(b)) => {
                b.into_iter().for_each(|(digit, count)| *a.entry(digit).or_default() += count);
            }
            _ => *self = Partial::Fault("cannot merge partial results from different steps".into()),
        }
    }
}

impl IsolationForest {
    /// Estimates the serialized size in bytes of the sample for one tree.
    fn tree_bytes(&self) -> usize {
        let values =
            if self.schema.is_sparse() { 2 * self.schema.width().min(ASSUMED_ENTRIES) } else { self.schema.features.len() };
        self.max_samples as usize * (24 + 5 * values)
    }

    /// Returns the number of trees to sample in one step.
    fn batch(&self) -> u32 {
        let fit = (STEP_BYTES / self.tree_bytes()).clamp(1, u32::MAX as usize) as u32;
        fit.next_multiple_of(TOGETHER)
    }

    /// Checks that the samples are small enough to collect on the coordinator.
    ///
    /// # Errors
    /// Returns an error if the smallest batch would exceed `MAX_BATCH_BYTES`.
    pub fn check(&self) -> Result<(), LearnError> {
        let bytes = self.tree_bytes() * TOGETHER as usize;
        if bytes <= MOST_BYTES {
            return Ok(());
        }
        let (rows, features) = (self.max_samples, self.schema.count_inputs());
        let message = format!("a sample of {rows} rows with {features} features per tree is too large to collect on the coordinator");
        Err(LearnError::param("max_samples", message).hint("reduce `max_samples`"))
    }

    /// Returns the forest once all trees have been built.
    fn forest(&self, state: &State) -> Option<TreeModel> {
        let whole = state.trees.len() == self.trees as usize;
        let trees = || state.trees.clone();
        whole.then(|| TreeModel { task: Task::Anomaly, link: Link::Identity, base: vec![0.0], trees: trees(), single: false })
    }

    /// Adds one shard's contribution to `total`.
    fn add(
        &self,
        message: &Message,
        shard: &EncodedShard,
        local: &Scores,
        total: &mut Option<Partial>,
    ) -> Result<(), LearnError> {
        match *message {
            Message::Draw { first, count } => {
                check_shape(&self.schema, shard)?;
                let sample = total.get_or_insert_with(|| Partial::Drawn(Sample::new(self.max_samples, count)));
                if let Partial::Drawn(sample) = sample {
                    sample.add(self.seed, first, &self.schema, shard);
                }
            }
            Message::Rank(search) => {
                let Some(scores) = &local.0 else { return Err(LearnError::Data("the shard has not been scored because the forest is missing".into())) };
                let counts = total.get_or_insert_with(|| Partial::Counts(Counts::new()));
                if let Partial::Counts(counts) = counts {
                    search.count(scores, counts);
                }
            }
        }
        Ok(())
    }

    /// Builds a batch of trees from their samples, and starts the threshold search after the last tree.
    fn take_rows(&self, state: &mut State, sample: &Sample) -> Result<Progress, LearnError> {
        if sample.rows < 2 {
            let message = "found 1 training row, but an isolation forest requires at least 2";
            return Err(LearnError::Data(message.into()));
        }
        if !self.is_ours(state, sample) {
            return Err(LearnError::Data("partial result does not match the schema or the current step".into()));
        }
        state.rows = Some(sample.rows);
        let size = sample.rows.min(u64::from(self.max_samples));
        let rules = Rules {
            schema: &self.schema,
            seed: self.seed,
            max_features: self.max_features,
            depth: size.next_power_of_two().trailing_zeros(),
            unit: mean_path(size) * f64::from(self.trees),
        };
        for rows in &sample.trees {
            state.trees.push(grow(rules, state.trees.len() as u32, rows));
        }
        if state.trees.len() < self.trees as usize {
            return Ok(Progress::Continue);
        }
        let Some(share) = self.contamination else { return Ok(Progress::Done) };
        // Select the threshold so that `floor(contamination * rows)` rows rank above it.
        let above = (share * sample.rows as f64) as u64;
        state.search = Some(Search::new(sample.rows - above.min(sample.rows - 1) - 1));
        Ok(Progress::Continue)
    }

    /// Returns whether the sample has the shape that the current step requested.
    fn is_ours(&self, state: &State, sample: &Sample) -> bool {
        let first = state.trees.len() as u32;
        let asked = self.batch().min(self.trees.saturating_sub(first)) as usize;
        let size = sample.rows.min(u64::from(self.max_samples)) as usize;
        let (features, is_sparse) = (self.schema.features.len(), self.schema.is_sparse());
        let whole = |tree: &Vec<Drawn>| tree.len() == size && tree.iter().all(|row| is_sparse || row.values.len() == features);
        sample.size == self.max_samples && sample.trees.len() == asked && sample.trees.iter().all(whole)
    }

    /// Advances the threshold search by one digit.
    fn take_counts(&self, state: &mut State, counts: &Counts) -> Result<Progress, LearnError> {
        let search = state.search.as_mut().and_then(|search| search.take(counts));
        let Some(found) = search else { return Err(LearnError::Data("there are fewer scores than training rows".into())) };
        state.threshold = found;
        Ok(if found.is_some() { Progress::Done } else { Progress::Continue })
    }
}

impl Algorithm for IsolationForest {
    type State = State;
    type Message = Message;
    type Chapter = TreeModel;
    type Local = Scores;
    type Partial = Partial;
    type Output = FittedForest;

    fn start(&self) -> Result<State, LearnError> {
        Ok(State::default())
    }

    fn exchange(&self) -> Exchange {
        Exchange::Sum
    }

    fn message(&self, state: &State) -> Message {
        if let Some(search) = state.search {
            return Message::Rank(search);
        }
        let first = state.trees.len() as u32;
        Message::Draw { first, count: self.batch().min(self.trees - first) }
    }

    fn chapter(&self, state: &State, index: usize) -> Option<TreeModel> {
        if index == 0 { self.forest(state) } else { None }
    }

    fn advance(&self, message: &Message, chapters: &[TreeModel], shard: &EncodedShard, local: &mut Scores) {
        if let (Message::Rank(_), None, Some(forest)) = (message, &local.0, chapters.first()) {
            local.0 = Some(scores(forest, &self.schema, shard, shard.range(Segment::Train)));
        }
    }

    fn reads_columns(&self, message: &Message, local: &Scores) -> bool {
        matches!(message, Message::Draw { .. }) || local.0.is_none()
    }

    fn local_bytes(&self, local: &Scores) -> usize {
        local.0.as_ref().map_or(0, |scores| scores.len() * size_of::<f64>())
    }

    fn save_local<'l>(&self, local: &'l Scores) -> Option<Vec<StateSection<'l>>> {
        Some(vec![StateSection::constant(local.0.as_deref()?)])
    }

    fn load_local(&self, sections: &mut SectionReader<'_>) -> Result<Scores, LearnError> {
        Ok(Scores(Some(sections.array()?)))
    }

    fn partial(&self, message: &Message, chapters: &[TreeModel], shard: &EncodedShard, local: &Scores) -> Option<Partial> {
        let mut total = None;
        self.accumulate(message, chapters, shard, local, &mut total);
        total
    }

    fn accumulate(
        &self,
        message: &Message,
        _chapters: &[TreeModel],
        shard: &EncodedShard,
        local: &Scores,
        total: &mut Option<Partial>,
    ) {
        if shard.range(Segment::Train).is_empty() {
            return;
        }
        if let Err(error) = self.add(message, shard, local, total) {
            merge_into(total, Partial::Fault(error.to_string()));
        }
    }

    fn update(&self, state: &mut State, total: Option<Partial>) -> Result<Progress, LearnError> {
        match total {
            None => Err(LearnError::Data("there are no training rows".into())),
            Some(Partial::Fault(fault)) => Err(LearnError::Data(fault)),
            Some(Partial::Drawn(sample)) if state.search.is_none() => self.take_rows(state, &sample),
            Some(Partial::Counts(counts)) if state.search.is_some() => self.take_counts(state, &counts),
            Some(_) => Err(LearnError::Data("partial result does not match the current step".into())),
        }
    }

    fn report(&self, state: &State) -> Vec<Report> {
        vec![Report { name: "trees".into(), value: state.trees.len() as f64 }]
    }

    fn finish(&self, state: State) -> Result<FittedForest, LearnError> {
        let Some(forest) = self.forest(&state) else { return Err(LearnError::Data("training has not finished".into())) };
        let mut warnings = Vec::new();
        if forest.trees.iter().all(|tree| tree.splits() == 0) {
            warnings.push("all sampled rows are equal, so every row gets the same anomaly score".into());
        }
        if let Some(rows) = state.rows.filter(|&rows| rows < u64::from(self.max_samples)) {
            warnings.push(format!("`max_samples` exceeds the {rows} training rows, so every tree uses all of them"));
        }
        let model = Model::Isolation(IsolationModel { forest, threshold: state.threshold });
        Ok(FittedForest { model, iterations: self.trees, converged: true, warnings })
    }
}
