//! Distributed model evaluation: the `metrics` program scores each data split and computes its metrics.
//!
//! The first step accumulates sums. If a metric needs ranks, further steps sort the scores ([`super::ranker`]).
//! Multiclass models are ranked one-vs-rest, a few classes at a time, which bounds the number of scores that workers
//! cache.

use serde::{Deserialize, Serialize};

use super::MetricsOutput;
use super::beside::beside;
use super::cells::ScoreCell;
use super::clusters::ClusterMetrics;
use super::curves::Shape;
use super::multiclass::{Confusion, Table, Tally};
use super::queries::QueryMetrics;
use super::ranker::{
    RankPieces, RankProgress, RankResults, RankTask, RankingCells, compute_pieces, create_mismatch_error, reduce_pieces,
};
use super::ranking::Scan;
use super::scoring::{GROUP, Kept, Names, Scoring, segments, wrong};
use super::sums::{Scored, Sums};
use super::table::{How, Metric, Outcome, TOO_LARGE, usual};
use super::tops::Tops;
use crate::algorithm::{Algorithm, LearnError, Merge, Progress};
use crate::decision::EVEN;
use crate::kernels::Level;
use crate::model::{Model, Task};
use crate::program::reduce_scatter::ErasedReduceScatter;
use crate::program::{Program, ProgramSpec};
use crate::shard::{EncodedShard, Segment};
use crate::spill::{SectionReader, StateSection};
use crate::statistics::compensated::Compensated;
use crate::statistics::predictions::Predictions;
use crate::statistics::profile::Draw;
use crate::statistics::{PerSegment, merge_runs, params};

/// The default of `per_pass`, which keeps a partial at the coordinator below 32 MiB. It determines the boundaries of
/// the ranking spans, and therefore the rounding of weighted metrics.
pub const DEFAULT_PER_PASS: u64 = 1 << 20;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Params {
    task: Task,
    #[serde(default)]
    model: Option<Model>,
    #[serde(default)]
    scores: Option<Names>,
    #[serde(default)]
    metrics: Vec<String>,
    #[serde(default)]
    segments: Vec<String>,
    #[serde(default = "default_per_pass")]
    per_pass: u64,
    #[serde(default)]
    draw: Option<Draw>,
}

fn default_per_pass() -> u64 {
    DEFAULT_PER_PASS
}

/// The distributed algorithm that evaluates classification, regression and anomaly scores.
pub(super) struct Metrics {
    pub task: Task,
    pub scoring: Scoring,
    pub metrics: Vec<&'static Metric>,
    pub per_pass: u64,
    /// A row is predicted positive if its probability is at least this value.
    pub cut: f64,
    /// True if the result should include curves and the binary confusion matrix.
    pub is_drawn: bool,
}

/// The coordinator's state: the results so far and the progress of the ranking.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct State {
    sums: PerSegment<Sums>,
    /// The first class of the group that is being ranked.
    first: usize,
    /// The progress of that group's rankings, or `None` until the sums are known.
    pub ranks: Option<RankProgress>,
    /// One scan per ranking, ordered by class and then by data split.
    scans: Vec<Scan>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Message {
    Sum,
    /// The tasks all belong to one group of classes.
    Rank(Vec<RankTask>),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Partial {
    Sum(Box<PerSegment<Sums>>),
    Rank(RankPieces),
    /// The shard has no target, has non-numeric scores, or does not match the schema.
    Unfit,
}

impl Merge for Partial {
    fn merge(&mut self, right: Self) {
        match (self, right) {
            (Partial::Sum(left), Partial::Sum(right)) => left.merge(*right),
            (Partial::Rank(left), Partial::Rank(right)) => merge_runs(left, right),
            (left, _) => *left = Partial::Unfit,
        }
    }
}

impl Metrics {
    fn ranked(&self) -> bool {
        self.metrics.iter().any(|m| m.is_ranked())
    }

    /// Returns the first class of the group whose cached scores a step reads, or `None` if the step computes all scores
    /// itself.
    fn kept_from(&self, message: &Message) -> Option<usize> {
        let group_of = |ranking: usize| ranking / Segment::ALL.len() / GROUP * GROUP;
        match message {
            Message::Sum => (self.scoring.outputs == 1 || (self.ranked() && self.scoring.outputs <= GROUP)).then_some(0),
            Message::Rank(tasks) => tasks.first().map(|task| group_of(task.ranking)),
        }
    }

    /// Computes the sums of a shard for tasks with one score per row.
    fn sum<'a>(&self, shard: &EncodedShard, scored: impl Fn(usize) -> Option<Scored<'a>>) -> Partial {
        let part = |segment: Segment| {
            let asked = self.scoring.segments[segment as usize] && !shard.range(segment).is_empty();
            let scored = scored(segment as usize).filter(|_| asked)?;
            let total = |metric: &&Metric| {
                let How::Term(term, ..) = metric.how else { return None };
                Some(Compensated::of(scored.rows().filter(|(.., w)| *w > 0.0).map(|(f, y, w)| w * term(f, y))))
            };
            let cut = (self.is_drawn || !self.metrics.iter().all(|metric| metric.is_ranked())).then_some(self.cut);
            let errors = self.is_drawn || self.metrics.iter().any(|metric| matches!(metric.how, How::Sums(_) | How::Term(..)));
            let mut sums = Sums::of(self.task, cut, errors, &scored);
            if self.is_drawn {
                sums.shape = Shape::of(self.task, &scored);
            }
            sums.terms = self.metrics.iter().map(total).collect();
            Some(sums)
        };
        Partial::Sum(Box::new(Segment::ALL.map(part)))
    }

    /// Computes the multiclass sums of a shard, using the cached scores of all classes if they are available.
    fn sum_classes(&self, shard: &EncodedShard, target: &[f64], kept: Option<&Kept>) -> Partial {
        let mut tallies = Segment::ALL.map(|_| Tally::new(self.scoring.outputs));
        let mut add = |row: usize, scores: &[f64]| {
            let weight = shard.weight.as_ref().map_or(1.0, |w| w[row]);
            // Rows are ordered by split, so the number of boundaries at or before the row is the index of its split.
            let segment = shard.bounds[1..3].iter().filter(|bound| **bound <= row).count();
            tallies[segment].add(scores, target[row], weight);
        };
        match kept {
            Some(kept) => {
                let mut scores = vec![0.0; self.scoring.outputs];
                let asked = Segment::ALL.into_iter().filter(|segment| self.scoring.segments[*segment as usize]);
                for row in asked.flat_map(|segment| shard.range(segment)) {
                    scores.iter_mut().zip(kept.scores.chunks_exact(shard.rows)).for_each(|(s, class)| *s = class[row]);
                    add(row, &scores);
                }
            }
            None => match self.scoring.each_row(shard, add) {
                Some(()) => {}
                None => return Partial::Unfit,
            },
        }
        let sums = tallies.map(|tally| Some(tally.finish()).filter(|sums| sums.rows > 0));
        Partial::Sum(Box::new(sums))
    }

    /// Validates and stores the merged sums of the first step.
    fn take_sums(&self, state: &mut State, total: PerSegment<Sums>) -> Result<(), LearnError> {
        for (i, (segment, part)) in Segment::ALL.into_iter().zip(total).enumerate() {
            let Some(sums) = part else { continue };
            check(self.task, segment, &sums)?;
            if self.metrics.iter().any(|metric| matches!(metric.how, How::Tops(_))) {
                let all = sums.decisions();
                state.scans[i].tops = Some(Tops::new(all.positive, all.weight - all.positive));
            }
            state.sums[i] = Some(sums);
        }
        Ok(())
    }

    /// Starts ranking the group of classes that begins at `first`. Returns `Done` if there is nothing left to rank.
    fn begin_group(&self, state: &mut State, first: usize) -> Progress {
        let classes = self.scoring.group(first);
        let create = |ranking: usize| {
            let sums = state.sums[ranking % Segment::ALL.len()].as_ref()?;
            let cells = vec![ScoreCell::cover_all(sums.rows)];
            Some(RankingCells { ranking, is_unweighted: sums.unit, start: state.scans[ranking], cells })
        };
        let rankings = (classes.start * Segment::ALL.len()..classes.end * Segment::ALL.len()).filter_map(create);
        let ranks = RankProgress::new(rankings.collect(), self.per_pass);
        let progress = if ranks.is_done() { Progress::Done } else { Progress::Continue };
        (state.first, state.ranks) = (first, Some(ranks));
        progress
    }

    /// Applies the results of a ranking step. When the current group of classes is finished, starts the next one.
    pub fn apply_ranks(&self, state: &mut State, results: RankResults) -> Result<Progress, LearnError> {
        let ranks = state.ranks.as_mut().ok_or_else(create_mismatch_error)?;
        ranks.apply(results)?;
        if !ranks.is_done() {
            return Ok(Progress::Continue);
        }
        ranks.append_to(&mut state.scans);
        let next = self.scoring.group(state.first).end;
        Ok(self.begin_group(state, next))
    }

    /// Computes the metric at index `at` for one split.
    fn value(&self, at: usize, sums: &Sums, table: Option<&Table>, scans: &[Scan]) -> Outcome {
        sums.weighs()?;
        let scan = |class: usize| &scans[class * Segment::ALL.len()];
        let value = match (self.metrics[at].how, table) {
            (How::Loss, _) => sums.mean_loss(),
            (How::Sums(of), _) => of(sums),
            (How::Decisions(of), _) => of(&sums.decisions()),
            (How::Term(_, why, of), _) => {
                let total = sums.terms.get(at).copied().flatten().map(Compensated::value).filter(|total| !total.is_nan());
                of(sums, total.ok_or(why)? / sums.weight.value())
            }
            (How::Tops(of), _) => of(&scan(0).tops.unwrap_or_default()),
            (How::Ranks(of), _) => of(scan(0)),
            (How::Classes(of), Some(table)) => of(table),
            (How::Areas { weighted }, Some(table)) => table.area(weighted, |class| scan(class).auc()),
            (How::Classes(_) | How::Areas { .. }, None) | (How::Queries(_) | How::Clusters, _) => {
                Err("the metric does not apply to this task")
            }
        }?;
        if value.is_finite() { Ok(value) } else { Err(TOO_LARGE) }
    }

    /// Computes all metrics of one split and adds them to `output`.
    fn measure(&self, segment: Segment, sums: &Sums, scans: &[Scan], output: &mut MetricsOutput) {
        let name = segment.name().to_owned();
        output.rows.insert(name.clone(), sums.rows);
        let table = (self.task == Task::Multiclass).then(|| Table::new(sums, self.scoring.outputs));
        let values = output.segments.entry(name.clone()).or_default();
        for (at, metric) in self.metrics.iter().enumerate() {
            let value = self.value(at, sums, table.as_ref(), scans);
            values.insert(metric.name.to_owned(), value.ok());
            if let Err(reason) = value {
                let reasons = output.undefined.entry(name.clone()).or_default();
                reasons.insert(metric.name.to_owned(), reason.to_owned());
            }
        }
        if self.task == Task::Binary && self.is_drawn && sums.weighs().is_ok() {
            output.confusion.insert(name.clone(), Confusion { classes: self.scoring.names(), counts: sums.decisions().counts() });
        }
        if let Some(table) = table.filter(|_| sums.weighs().is_ok()) {
            let names = self.scoring.names();
            output.confusion.extend(table.confusion(sums, &names).map(|confusion| (name.clone(), confusion)));
            output.classes.insert(name, table.classes_of(&names));
        }
    }
}

/// Returns an error if any rows cannot be evaluated. The message gives their count and a fix.
fn check(task: Task, segment: Segment, sums: &Sums) -> Result<(), LearnError> {
    let faults = sums.faults;
    let name = segment.name();
    let target = match task {
        Task::Binary | Task::Anomaly => "a target other than 0 and 1: remove them or set `columns.positive`",
        Task::Regression | Task::Ranking => "a missing or infinite target: remove them",
        Task::Multiclass => "a target that is not one of the model's classes: correct the labels",
        Task::Cluster => "a target, but clustering does not use one",
    };
    let cases = [
        (faults.target, target),
        (faults.weight, "a missing, infinite or negative weight: correct the weights"),
        (faults.score, "no finite prediction: impute missing features and clip extreme values"),
    ];
    match cases.iter().find(|(rows, _)| *rows > 0) {
        Some((rows, what)) => Err(LearnError::Data(format!("{rows} rows of the {name} split have {what}"))),
        None => Ok(()),
    }
}

/// The scores that a worker caches for one shard between steps.
#[derive(Default)]
pub(super) struct Scores(Option<Kept>);

impl Scores {
    /// Returns the cached scores if they belong to the group of classes that begins at `first`.
    fn of(&self, first: usize) -> Option<&Kept> {
        self.0.as_ref().filter(|kept| kept.first == first)
    }
}

impl Algorithm for Metrics {
    type State = State;
    type Message = Message;
    type Chapter = ();
    type Local = Scores;
    type Partial = Partial;
    type Output = MetricsOutput;

    fn start(&self) -> Result<State, LearnError> {
        let segments = Segment::ALL.len();
        Ok(State {
            sums: PerSegment::default(),
            first: 0,
            ranks: None,
            scans: vec![Scan::default(); self.scoring.outputs * segments],
        })
    }

    fn exchanger(&self) -> Option<&dyn ErasedReduceScatter> {
        if self.ranked() { Some(self) } else { None }
    }

    fn message(&self, state: &State) -> Message {
        match &state.ranks {
            None => Message::Sum,
            Some(ranks) => Message::Rank(ranks.plan_tasks().into_iter().map(|planned| planned.task).collect()),
        }
    }

    fn advance(&self, message: &Message, _: &[()], shard: &EncodedShard, local: &mut Scores) {
        let first = self.kept_from(message).filter(|first| local.of(*first).is_none());
        if let Some(first) = first {
            local.0 = Some(self.scoring.keep(shard, first));
        }
    }

    fn reads_columns(&self, message: &Message, local: &Scores) -> bool {
        self.kept_from(message).is_none_or(|first| local.of(first).is_none())
    }

    fn local_bytes(&self, local: &Scores) -> usize {
        local.0.as_ref().map_or(0, |kept| kept.scores.len() * size_of::<f64>())
    }

    fn save_local<'l>(&self, local: &'l Scores) -> Option<Vec<StateSection<'l>>> {
        let kept = local.0.as_ref()?;
        Some(vec![StateSection::array(&kept.scores), StateSection::header(&kept.first)])
    }

    fn load_local(&self, sections: &mut SectionReader<'_>) -> Result<Scores, LearnError> {
        Ok(Scores(Some(Kept { first: sections.header()?, scores: sections.array()? })))
    }

    fn partial(&self, message: &Message, _: &[()], shard: &EncodedShard, local: &Scores) -> Option<Partial> {
        if shard.rows == 0 {
            return None;
        }
        let kept = self.kept_from(message).map(|first| (self.scoring.group(first), local.of(first)));
        let scores = kept.as_ref().map(|(_, kept)| kept.map_or(&[][..], |kept| &kept.scores));
        let wanted = kept.as_ref().map_or(0, |(group, _)| group.len() * shard.rows);
        let others = [shard.target.as_deref(), shard.weight.as_deref()].into_iter().flatten();
        let fits = scores.is_none_or(|scores| scores.len() == wanted) && others.into_iter().all(|v| v.len() == shard.rows);
        let (Some(target), true) = (&shard.target, fits) else { return Some(Partial::Unfit) };
        let scored = |ranking: usize| {
            let (class, segment) = (ranking / Segment::ALL.len(), ranking % Segment::ALL.len());
            let rows = shard.bounds[segment]..shard.bounds[segment + 1];
            let (group, kept) = kept.as_ref()?;
            let at = class.checked_sub(group.start)? * shard.rows;
            let scores = kept.as_ref()?.scores.get(at..at + shard.rows)?;
            let weight = shard.weight.as_ref().map(|w| &w[rows.clone()]);
            let positive = if self.scoring.outputs == 1 { 1.0 } else { class as f64 };
            Some(Scored { scores: &scores[rows.clone()], target: &target[rows], positive, weight })
        };
        match message {
            Message::Sum if self.scoring.outputs > 1 => {
                Some(self.sum_classes(shard, target, local.of(0).filter(|_| kept.is_some())))
            }
            Message::Sum => Some(self.sum(shard, scored)),
            Message::Rank(tasks) => Some(compute_pieces(tasks, scored)).filter(|pieces| !pieces.is_empty()).map(Partial::Rank),
        }
    }

    fn update(&self, state: &mut State, total: Option<Partial>) -> Result<Progress, LearnError> {
        match total {
            None => Ok(Progress::Done),
            Some(Partial::Unfit) => {
                Err(LearnError::Data("cannot evaluate the rows: they have no target, their scores are not numeric, or their columns do not match the model".into()))
            }
            Some(Partial::Sum(total)) => {
                self.take_sums(state, *total)?;
                Ok(if self.ranked() { self.begin_group(state, 0) } else { Progress::Done })
            }
            Some(Partial::Rank(pieces)) => {
                let tasks = state.ranks.iter().flat_map(RankProgress::plan_tasks);
                let results = reduce_pieces((0..).zip(tasks.map(|planned| planned.start)).collect(), pieces)?;
                self.apply_ranks(state, results)
            }
        }
    }

    fn finish(&self, state: State) -> Result<MetricsOutput, LearnError> {
        let mut output = MetricsOutput::default();
        for (i, segment) in Segment::ALL.into_iter().enumerate() {
            if let Some(sums) = &state.sums[i] {
                self.measure(segment, sums, &state.scans[i..], &mut output);
            }
        }
        let last = Segment::ALL.into_iter().rev().find_map(|segment| Some((segment, state.sums[segment as usize].as_ref()?)));
        let drawn = last.map(|(segment, sums)| (segment.name().to_owned(), sums.shape.curve()));
        output.curves.extend(drawn.filter(|(_, curve)| !curve.is_empty()));
        Ok(output)
    }
}

/// Validates the parameters and builds the `metrics` program.
///
/// * `task`: the task, such as binary, regression, multiclass or ranking.
/// * `model` (as JSON) or `scores`: the name of a numeric score column, or one name per class for multiclass.
/// * `metrics`: the metric names. Defaults to the task's default metrics.
/// * `segments`: the names of the data splits to evaluate. Defaults to all.
/// * `per_pass`: the maximum number of distinct scores in a span, and in a step that the coordinator merges.
/// * `draw`: the sample of training rows on which the model's predictions are profiled.
pub fn build(spec: &ProgramSpec, level: Level) -> Result<Box<dyn Program>, LearnError> {
    let mut params: Params = params(spec)?;
    let (model, segments) = (params.model.take(), segments(&params.segments)?);
    if let Some(model) = &model {
        model.check(&spec.schema)?;
    }
    let describe = |(model, draw): (&Model, Draw)| Predictions::new(model, spec.schema.clone(), draw);
    let predictions = model.as_ref().zip(params.draw).map(describe);
    if params.per_pass == 0 {
        return Err(wrong("per_pass", "must be at least 1".into()));
    }
    let asked: Vec<&str> = params.metrics.iter().map(String::as_str).collect();
    let asked = if asked.is_empty() { usual(params.task) } else { asked };
    let metrics = asked.iter().map(|name| Metric::parse(params.task, name)).collect::<Result<Vec<_>, _>>()?;
    let (task, per_pass) = (params.task, params.per_pass);
    if task == Task::Cluster {
        let Some(Model::Clusters(model)) = model else {
            return Err(wrong("model", "clustering metrics require the clustering model".into()));
        };
        let names = metrics.iter().map(|metric| metric.name).collect();
        return Ok(beside(ClusterMetrics::new(&model, &spec.schema, level, segments, names), predictions));
    }
    let scoring = Scoring::new(spec, task, model.as_ref(), params.scores.as_ref(), segments)?;
    if task == Task::Ranking {
        return Ok(beside(of_queries(scoring, &metrics), predictions));
    }
    let cut = model.as_ref().map_or(EVEN, Model::cut);
    Ok(beside(Metrics { task, scoring, metrics, per_pass, cut, is_drawn: true }, predictions))
}

/// Creates the evaluator of learning-to-rank metrics for the given scores.
pub(super) fn of_queries(scoring: Scoring, metrics: &[&'static Metric]) -> QueryMetrics {
    let of = |metric: &&Metric| if let How::Queries(query) = metric.how { Some((metric.name, query)) } else { None };
    let (metrics, segments) = (metrics.iter().filter_map(of).collect(), scoring.segments);
    QueryMetrics { scores: Box::new(move |shard: &EncodedShard| scoring.keep(shard, 0).scores), metrics, segments }
}
