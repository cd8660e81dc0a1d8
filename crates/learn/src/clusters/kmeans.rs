//! Distributed k-means (Lloyd, 1982).
//!
//! Training starts with k-means|| initialization: a few rounds sample candidate centers, and one step weights them.
//! Lloyd iterations then move each center to the mean of its rows until convergence. Several initializations (starts)
//! share each pass, and after a few iterations only the best one continues.

use serde::{Deserialize, Serialize};

use super::assign::{Assigned, Known, add, assign};
use super::model::ClusterModel;
use super::points::{Space, nearest, square};
use super::seeds::{Draw, centres, move_to_means};
use crate::algorithm::{Algorithm, LearnError, Merge, Progress, Report};
use crate::algorithms::scaling::numeric_slots;
use crate::kernels::{Design, Level};
use crate::model::{Fitted, Model};
use crate::philox::Stream;
use crate::shard::{EncodedShard, Schema, Segment};

/// The number of sampling rounds after the first. Each samples `OVERSAMPLING` candidates per cluster.
const ROUNDS: usize = 3;
const OVERSAMPLING: usize = 2;
/// The number of iterations after which only the best start continues.
const TOGETHER: u32 = 3;
/// The maximum total number of coordinates of all centers.
const MOST: usize = 1 << 24;
/// The maximum total number of candidate coordinates for which the rows nearest to each candidate are summed.
const MOST_SUMS: usize = 1 << 20;

/// The k-means learner.
#[derive(Debug, Clone)]
pub struct KMeans {
    /// The number of clusters.
    pub k: usize,
    /// The number of initializations that run in parallel.
    pub starts: usize,
    /// The maximum number of iterations.
    pub max_iterations: u32,
    /// Training stops when the total squared shift of the centers is at most this value times the mean feature
    /// variance.
    pub tolerance: f64,
    /// The initial centers, concatenated. If absent, they are chosen with k-means||.
    pub first: Option<Vec<f64>>,
    /// The random seed.
    pub seed: u64,
    /// The SIMD instruction set.
    pub level: Level,
    /// The schema of the shards.
    pub schema: Schema,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Phase {
    /// Candidate centers are being sampled.
    Draw,
    /// The candidates are being weighted.
    Weigh,
    /// Lloyd iterations are running.
    Move,
    /// The centers are final; one more pass computes the loss and the cluster sizes.
    Measure,
}

/// The coordinator's training state.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct State {
    phase: Phase,
    /// The concatenated candidates of each sampling round.
    drawn: Vec<Vec<f64>>,
    /// The sum of the row weights.
    weight: f64,
    /// The mean variance of the features.
    variance: f64,
    /// The mean of the rows, which is subtracted before distances are computed; 0 for non-numeric features.
    origin: Vec<f64>,
    starts: Vec<Start>,
    iterations: u32,
    converged: bool,
}

/// The state of one initialization.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Start {
    centres: Vec<f64>,
    /// The weighted sum of squared distances before the last update.
    sse: f64,
    /// The total row weight of each cluster.
    sizes: Vec<f64>,
}

/// The input of one step.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Message {
    /// Samples candidates for the given round.
    Draw(u32),
    /// Computes the total weight of the rows nearest to each candidate.
    Weigh,
    /// Assigns rows to clusters, given the origin and the centers of each start.
    Assign(Vec<f64>, Vec<Vec<f64>>),
}

/// The partial result of one step.
#[derive(Debug, Serialize, Deserialize)]
pub enum Partial {
    /// The sampled candidates and, in the first round, the dataset statistics.
    Draw(Box<Drawn>),
    /// For each candidate, the total weight of its rows and their weighted sum. The sums are omitted if they would be
    /// too large.
    Weigh(Vec<f64>, Vec<f64>),
    /// The cluster sums of each start.
    Assign(Vec<Assigned>),
    /// The shard does not match the schema.
    Fault(String),
}

/// The result of a sampling round.
#[derive(Debug, Serialize, Deserialize)]
pub struct Drawn {
    draw: Draw,
    rows: u64,
    weight: f64,
    sums: Vec<f64>,
    squares: f64,
    /// The number of missing or infinite values of each feature index.
    bad: Vec<u64>,
    /// The number of rows with a missing, infinite or negative weight.
    bad_weights: u64,
}

impl Merge for Partial {
    fn merge(&mut self, right: Self) {
        match (&mut *self, right) {
            (Partial::Fault(_), _) => {}
            (_, Partial::Fault(fault)) => *self = Partial::Fault(fault),
            (Partial::Draw(left), Partial::Draw(right)) => {
                left.draw.merge(right.draw);
                left.rows += right.rows;
                left.weight += right.weight;
                add(&mut left.sums, &right.sums);
                left.squares += right.squares;
                left.bad.iter_mut().zip(right.bad).for_each(|(l, r)| *l += r);
                left.bad_weights += right.bad_weights;
            }
            (Partial::Weigh(weights, sums), Partial::Weigh(more, more_sums)) => {
                add(weights, &more);
                add(sums, &more_sums);
            }
            (Partial::Assign(left), Partial::Assign(right)) => left.iter_mut().zip(right).for_each(|(l, r)| l.merge(r)),
            _ => *self = Partial::Fault("cannot merge partial results from different steps".into()),
        }
    }
}

/// The state of a shard between steps. During initialization, it holds the nearest candidate of each training row.
/// Afterwards, it holds the distance bounds and the cluster sums of each start.
#[derive(Debug, Default)]
pub struct Local {
    rounds: usize,
    points: u32,
    nearest: Vec<(u32, f64)>,
    known: Vec<Known>,
    assigned: Vec<Assigned>,
}

impl KMeans {
    /// Checks that the centers are not too large.
    ///
    /// # Errors
    /// Returns an error if the encoded features have no dimensions, or too many for this number of clusters.
    pub fn check(&self) -> Result<(), LearnError> {
        let (width, most) = (self.schema.width(), MOST / self.k);
        if self.schema.features.is_empty() || (1..=most).contains(&width) {
            return Ok(());
        }
        let message = format!("{} clusters are too many for features with {width} dimensions; this `k` allows at most {most} dimensions", self.k);
        Err(LearnError::param("k", message).hint("reduce the output size of the `hash` or `one_hot` steps, or decrease `k`"))
    }

    /// Returns the training rows of a shard and their weights.
    fn rows<'a>(&self, shard: &'a EncodedShard) -> Result<(Design<'a>, Option<&'a [f64]>), LearnError> {
        let rows = shard.range(Segment::Train);
        let design = Design::new(&self.schema, shard, rows.clone())?;
        if design.width == 0 {
            return Err(LearnError::Data("there are no features to cluster the rows by".into()));
        }
        let weight = shard.weight.as_deref().filter(|weight| weight.len() == shard.rows);
        Ok((design, weight.map(|weight| &weight[rows])))
    }

    /// Samples candidates with a probability proportional to their weighted squared distance from the earlier
    /// candidates. The first round also computes the dataset statistics.
    fn drawn(&self, round: u32, shard: &EncodedShard, local: &Local) -> Result<Partial, LearnError> {
        let (design, weight) = self.rows(shard)?;
        let space = Space::of(&self.schema);
        let stream = Stream::new(self.seed, "k-means", u64::from(round), u64::from(shard.index));
        let most = if round == 0 { 1 } else { OVERSAMPLING * self.k };
        let width = space.width();
        let mut out = Drawn {
            draw: Draw::new(most),
            rows: design.rows as u64,
            weight: 0.0,
            sums: vec![0.0; width],
            squares: 0.0,
            bad: vec![0; width],
            bad_weights: 0,
        };
        let origin = vec![0.0; width];
        space.each_block(self.level, &design, (&[], &origin), |at, rows, block, _| {
            for lane in 0..rows {
                let row = at + lane;
                let weight = weight.map_or(1.0, |weight| weight[row]);
                let far = if round == 0 { 1.0 } else { local.nearest[row].1 };
                out.draw.offer(weight * far, stream.uniform(row as u128), || block.point(&origin, lane));
                if round > 0 {
                    continue;
                }
                out.weight += weight;
                out.bad_weights += u64::from(!(weight.is_finite() && weight >= 0.0));
                block.for_each_coordinate(lane, |slot, value| {
                    out.sums[slot] += weight * value;
                    out.squares += weight * value * value;
                    out.bad[slot] += u64::from(!value.is_finite());
                });
            }
        });
        Ok(Partial::Draw(Box::new(out)))
    }

    fn weigh(&self, shard: &EncodedShard, local: &Local) -> Result<Partial, LearnError> {
        let (design, weight) = self.rows(shard)?;
        let (points, width, weight) =
            (local.points as usize, design.width, |row: usize| weight.map_or(1.0, |weight| weight[row]));
        let (mut weights, mut sums) = (vec![0.0; points], Vec::new());
        local.nearest.iter().enumerate().for_each(|(row, (place, _))| weights[*place as usize] += weight(row));
        if points * width <= MOST_SUMS {
            sums.resize(points * width, 0.0);
            Space::of(&self.schema).each_block(self.level, &design, (&[], &vec![0.0; width]), |at, rows, block, _| {
                for (lane, (place, _)) in local.nearest[at..at + rows].iter().enumerate() {
                    let (sums, weight) = (&mut sums[*place as usize * width..][..width], weight(at + lane));
                    block.for_each_coordinate(lane, |slot, value| sums[slot] += weight * value);
                }
            });
        }
        Ok(Partial::Weigh(weights, sums))
    }

    /// Runs the assignment step on a shard for each start, and stores the results in `local`.
    fn assign(&self, origin: &[f64], starts: &[Vec<f64>], shard: &EncodedShard, local: &mut Local) {
        (local.rounds, local.points, local.nearest) = Default::default();
        // An invalid shard is reported later, by `partial`.
        let Ok((design, weight)) = self.rows(shard) else { return };
        let space = Space::of(&self.schema);
        local.known.resize_with(starts.len(), Known::default);
        let each = starts.iter().zip(&mut local.known);
        local.assigned =
            each.map(|(centres, known)| assign(self.level, (&space, &design, weight), (centres, origin), known)).collect();
    }

    /// Validates the dataset statistics of the first round, and stores them in the state.
    fn begin(&self, state: &mut State, drawn: &Drawn) -> Result<(), LearnError> {
        let data = |message: String| Err(LearnError::Data(message));
        let mut slots = drawn.bad.iter();
        for feature in &self.schema.features {
            let bad = slots.by_ref().take(feature.kind.width()).max().copied().unwrap_or_default();
            if bad > 0 {
                let (name, of) = (&feature.name, drawn.rows);
                return data(format!(
                    "feature `{name}` has {bad} missing or infinite values in {of} training rows: add an impute step"
                ));
            }
        }
        if drawn.bad_weights > 0 {
            return data(format!(
                "{} training rows have a missing, infinite or negative weight: correct them in `prepare`",
                drawn.bad_weights
            ));
        }
        if drawn.weight == 0.0 {
            return data(format!("the weights of all {} training rows are 0", drawn.rows));
        }
        if !drawn.weight.is_finite() || !drawn.squares.is_finite() {
            return data("the sum of the features or weights overflows: scale them down".into());
        }
        let means: f64 = drawn.sums.iter().map(|sum| (sum / drawn.weight) * (sum / drawn.weight)).sum();
        state.weight = drawn.weight;
        let is_number = numeric_slots(&self.schema);
        state.origin = drawn.sums.iter().zip(is_number).map(|(sum, is)| if is { sum / drawn.weight } else { 0.0 }).collect();
        state.variance = (drawn.squares / drawn.weight - means).max(0.0) / drawn.sums.len() as f64;
        Ok(())
    }

    /// Moves the centers of a start to the means of their rows, and returns the sum of the squared shifts.
    fn follow(&self, start: &mut Start, assigned: Assigned) -> f64 {
        let (width, mut moved) = (start.centres.len() / self.k, 0.0);
        let mut far = assigned.far.into_iter().map(|(_, point)| point);
        let clusters = start.centres.chunks_exact_mut(width).zip(assigned.sums.chunks_exact(width)).zip(&assigned.weights);
        for ((centre, sum), weight) in clusters {
            let next: Vec<f64> = match *weight > 0.0 {
                true => sum.iter().map(|sum| sum / weight).collect(),
                // An empty cluster is reinitialized with one of the rows that are farthest from their centers.
                false => far.next().unwrap_or_else(|| centre.to_vec()),
            };
            moved += square(centre, &next);
            centre.copy_from_slice(&next);
        }
        (start.sse, start.sizes) = (assigned.sse, assigned.weights);
        moved
    }
}

impl Algorithm for KMeans {
    type State = State;
    type Message = Message;
    type Chapter = Vec<f64>;
    type Local = Local;
    type Partial = Partial;
    type Output = Fitted;

    fn start(&self) -> Result<State, LearnError> {
        let (drawn, origin, starts) = (Vec::new(), Vec::new(), Vec::new());
        Ok(State { phase: Phase::Draw, drawn, weight: 0.0, variance: 0.0, origin, starts, iterations: 0, converged: false })
    }

    fn message(&self, state: &State) -> Message {
        match state.phase {
            Phase::Draw => Message::Draw(state.drawn.len() as u32),
            Phase::Weigh => Message::Weigh,
            Phase::Move | Phase::Measure => {
                Message::Assign(state.origin.clone(), state.starts.iter().map(|start| start.centres.clone()).collect())
            }
        }
    }

    fn chapter(&self, state: &State, index: usize) -> Option<Vec<f64>> {
        state.drawn.get(index).cloned()
    }

    fn advance(&self, message: &Message, chapters: &[Vec<f64>], shard: &EncodedShard, local: &mut Local) {
        if let Message::Assign(origin, starts) = message {
            return self.assign(origin, starts, shard, local);
        }
        if !local.known.is_empty() || local.rounds > chapters.len() {
            *local = Local::default();
        }
        let Ok((design, _)) = self.rows(shard) else { return };
        if design.rows == 0 {
            return;
        }
        local.nearest.resize(design.rows, (0, f64::INFINITY));
        for points in &chapters[local.rounds..] {
            let (first, known) = (local.points, &mut local.nearest);
            let space = Space::of(&self.schema);
            let origin = space.origin(points);
            space.each_block(self.level, &design, (points, &origin), |at, rows, _, squares| {
                let (places, squares) = nearest(squares);
                for (lane, known) in known[at..at + rows].iter_mut().enumerate() {
                    if squares[lane] < known.1 {
                        *known = (first + places[lane], squares[lane]);
                    }
                }
            });
            local.points += (points.len() / design.width) as u32;
            local.rounds += 1;
        }
    }

    fn local_bytes(&self, local: &Local) -> usize {
        size_of_val(local.nearest.as_slice()) + local.known.iter().map(Known::bytes).sum::<usize>()
    }

    fn partial(&self, message: &Message, _: &[Vec<f64>], shard: &EncodedShard, local: &Local) -> Option<Partial> {
        if shard.range(Segment::Train).is_empty() {
            return None;
        }
        let answer = match message {
            Message::Draw(round) => self.drawn(*round, shard, local),
            Message::Weigh => self.weigh(shard, local),
            Message::Assign(..) => self.rows(shard).map(|_| Partial::Assign(local.assigned.clone())),
        };
        Some(answer.unwrap_or_else(|e| Partial::Fault(e.to_string())))
    }

    fn update(&self, state: &mut State, total: Option<Partial>) -> Result<Progress, LearnError> {
        match (state.phase, total) {
            (_, None) => return Err(LearnError::Data("there are no training rows".into())),
            (_, Some(Partial::Fault(fault))) => return Err(LearnError::Data(fault)),
            (Phase::Draw, Some(Partial::Draw(drawn))) => {
                if state.drawn.is_empty() {
                    self.begin(state, &drawn)?;
                }
                if let Some(centres) = self.first.clone() {
                    state.starts = vec![Start { centres, sse: 0.0, sizes: Vec::new() }];
                    state.phase = Phase::Move;
                    return Ok(Progress::Continue);
                }
                state.drawn.push(drawn.draw.into_points());
                if state.drawn.len() > ROUNDS {
                    state.phase = Phase::Weigh;
                }
            }
            (Phase::Weigh, Some(Partial::Weigh(weights, sums))) => {
                // A sampled row is noisy and biased toward outliers, so the mean of the rows nearest to it represents
                // them better.
                let (mut points, width) = (state.drawn.concat(), self.schema.width());
                move_to_means(&mut points, &sums, &weights, width);
                let found = centres(&points, &weights, width, self.k, self.starts, self.seed);
                let found = found.ok_or_else(|| {
                    let different = weights.iter().filter(|weight| **weight > 0.0).count();
                    LearnError::param(
                        "k",
                        format!("the training rows have only {different} distinct points, fewer than the {} clusters requested", self.k),
                    )
                })?;
                let start = |centres: Vec<f64>| Start { centres, sse: 0.0, sizes: Vec::new() };
                state.starts = found.into_iter().map(start).collect();
                state.phase = Phase::Move;
            }
            (Phase::Move, Some(Partial::Assign(assigned))) => {
                let starts = state.starts.iter_mut().zip(assigned);
                let moved = starts.map(|(start, assigned)| self.follow(start, assigned)).fold(0.0, f64::max);
                state.iterations += 1;
                if state.iterations == TOGETHER {
                    state.starts.sort_by(|a, b| a.sse.total_cmp(&b.sse));
                    state.starts.truncate(1);
                }
                state.converged = moved <= self.tolerance * state.variance;
                if state.converged || state.iterations >= self.max_iterations {
                    state.phase = Phase::Measure;
                }
            }
            (Phase::Measure, Some(Partial::Assign(assigned))) => {
                for (start, assigned) in state.starts.iter_mut().zip(assigned) {
                    (start.sse, start.sizes) = (assigned.sse, assigned.weights);
                }
                state.starts.sort_by(|a, b| a.sse.total_cmp(&b.sse));
                return Ok(Progress::Done);
            }
            _ => return Err(LearnError::Data("partial result does not match the current step".into())),
        }
        Ok(Progress::Continue)
    }

    fn report(&self, state: &State) -> Vec<Report> {
        let best = state.starts.iter().filter(|start| !start.sizes.is_empty()).map(|start| start.sse).min_by(f64::total_cmp);
        best.map(|sse| Report { name: "loss".into(), value: sse / state.weight }).into_iter().collect()
    }

    fn finish(&self, mut state: State) -> Result<Fitted, LearnError> {
        if state.starts.is_empty() {
            return Err(LearnError::Data("training has not started".into()));
        }
        let best = state.starts.swap_remove(0);
        if !best.sse.is_finite() || best.centres.iter().any(|x| !x.is_finite()) {
            return Err(LearnError::Data("the sum of the distances overflows: scale the features down".into()));
        }
        let mut clusters: Vec<(f64, &[f64])> =
            best.sizes.iter().copied().zip(best.centres.chunks_exact(self.schema.width())).collect();
        clusters.sort_by(|a, b| b.0.total_cmp(&a.0));
        let mut warnings = Vec::new();
        match clusters.iter().filter(|(size, _)| *size == 0.0).count() {
            0 => {}
            empty => warnings.push(format!("{empty} of {} clusters have no training rows; decrease `k`", self.k)),
        }
        if !state.converged {
            warnings.push(format!("k-means did not converge after {} iterations; increase `max_iterations`", state.iterations));
        }
        let centres = clusters.into_iter().map(|(_, centre)| centre.to_vec()).collect();
        Ok(Fitted {
            expected: Vec::new(),
            model: Model::Clusters(ClusterModel { centres }),
            iterations: state.iterations,
            converged: state.converged,
            loss: Some(best.sse / state.weight),
            warnings,
        })
    }
}
