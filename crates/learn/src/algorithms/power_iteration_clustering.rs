//! Power iteration clustering (Lin and Cohen 2010) of a similarity graph, whose edges are the rows.
//!
//! A few multiplications by the row-normalized similarity matrix make a vector nearly constant within each cluster, and
//! k-means then groups its values. The edges stay on the workers, and the coordinator holds the vector.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::{AlgorithmProgress, DistributedAlgorithm};
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec};
use sheaf_learn_core::shard::{DataSplit, EncodedShard};
use sheaf_learn_statistics::{SortedRuns, merge_runs, runs_from_sorted};
use sheaf_learn_trees::params::seed;
use sheaf_model_spec::parameter::ParameterDefault::{Fixed, Required};
use sheaf_model_spec::parameter::{COUNT, ParameterRange, ParameterSpec, SEED, define_parameter};
use sheaf_model_spec::parameter_reader::{ParameterReader, to_parameter_map};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::distributions::normal_quantile;
use sheaf_numeric::partial::MergeablePartial;
use sheaf_numeric::philox::RandomStream;
use sheaf_numeric::simd::SimdLevel;

use crate::clusters::initialization::choose_initial_centers;
use crate::model::vertices::VertexModel;
use crate::model::{FitResult, Model};
use crate::registry_entry::{RegistryEntry, check_by_building};
use crate::summation::check_finite;

/// The learner's entry in [`crate::registry`].
pub const ENTRY: RegistryEntry = RegistryEntry {
    name: "power_iteration_clustering",
    summary: "clusters the vertices of a similarity graph with edges from `columns.source` to `columns.destination` (unsupervised)",
    aliases: &["pic"],
    params: PARAMS,
    external_param_hints: &[
        ("srcCol", "name the column in `columns.source`"),
        ("dstCol", "name the column in `columns.destination`"),
    ],
    tasks: &[PredictionTask::GraphCluster],
    task: |_| Some(PredictionTask::GraphCluster),
    build,
    check: |params| check_by_building(build, params),
    ..RegistryEntry::LEARNER
};

#[rustfmt::skip]
const PARAMS: &[ParameterSpec] = &[
    define_parameter("k", ParameterRange::Integer(1, 1000), Required, "number of clusters"),
    define_parameter("max_iterations", COUNT, Fixed("20"), "maximum number of power iterations").with_aliases(&["max_iter"]),
    define_parameter("init", ParameterRange::OneOf(&["random", "degree"]), Fixed("random"), "initial vector: random values, or each vertex's total similarity").with_aliases(&["init_mode"]),
    SEED,
];

const MAX_VERTICES: usize = 2_000_000;
/// The number of groups of neighboring values that k-means clusters in place of the vertices.
const MAX_POINTS: usize = 16_384;

struct PowerIteration {
    k: usize,
    max_iterations: u32,
    is_random: bool,
    seed: u64,
}

#[derive(Default, Serialize, Deserialize)]
struct PowerState {
    vertices: Vec<String>,
    degrees: Vec<f64>,
    vector: Vec<f64>,
    iterations: u32,
    /// The L1 distance between the last two vectors.
    change: f64,
}

#[derive(Default, Serialize, Deserialize)]
struct VertexSums {
    /// In the first step, the degrees of up to one more vertex than the limit, and the number of edges with a null.
    degrees: SortedRuns<String, f64>,
    incomplete_edges: u64,
    products: SortedRuns<u32, f64>,
}

impl MergeablePartial for VertexSums {
    fn merge(&mut self, right: Self) {
        merge_runs(&mut self.degrees, right.degrees);
        self.degrees.truncate(MAX_VERTICES + 1);
        self.incomplete_edges += right.incomplete_edges;
        merge_runs(&mut self.products, right.products);
    }
}

/// Returns the two vertices and the weight of each training row that has a weight and is not a loop.
fn list_edges(shard: &EncodedShard) -> impl Iterator<Item = ([Option<&[u8]>; 2], f64)> {
    let read = |row: usize| {
        ([0, 1].map(|end| shard.columns.get(end)?.byte_value(row)), shard.weight.as_ref().map_or(1.0, |weights| weights[row]))
    };
    shard.range(DataSplit::Train).map(read).filter(|([a, b], weight)| (a != b || a.is_none()) && *weight > 0.0)
}

fn normalize(mut vector: Vec<f64>) -> Result<Vec<f64>, LearnError> {
    let norm: f64 = vector.iter().map(|x| x.abs()).sum();
    vector.iter_mut().for_each(|x| *x /= norm);
    check_finite(vector.iter().chain([&norm]))?;
    Ok(vector)
}

impl PowerIteration {
    /// Clusters the values, and returns the cluster of each. Cluster 0 is the largest.
    fn cluster_values(&self, values: &[f64]) -> Vec<u32> {
        let mut sorted = values.to_vec();
        sorted.sort_by(f64::total_cmp);
        let median = sorted[sorted.len() / 2];
        let groups =
            sorted.chunks(sorted.len().div_ceil(MAX_POINTS)).map(|group| (group[group.len() / 2] - median, group.len() as f64));
        let groups = runs_from_sorted(groups.map(|(value, weight)| (value.to_bits(), weight)));
        let (points, weights): (Vec<f64>, Vec<f64>) =
            groups.into_iter().map(|(bits, weight)| (f64::from_bits(bits), weight)).unzip();
        let mut centers =
            choose_initial_centers(&points, &weights, 1, self.k, 1, self.seed).map_or(points, |mut sets| sets.swap_remove(0));
        centers.sort_by(f64::total_cmp);
        let borders: Vec<f64> = centers.windows(2).map(|pair| 0.5 * (pair[0] + pair[1])).collect();
        let intervals: Vec<usize> =
            values.iter().map(|value| borders.partition_point(|border| *border < value - median)).collect();
        let (mut sizes, mut order, mut ranks) =
            (vec![0; centers.len()], Vec::from_iter(0..centers.len()), vec![0; centers.len()]);
        intervals.iter().for_each(|interval| sizes[*interval] += 1);
        order.sort_by_key(|interval| std::cmp::Reverse(sizes[*interval]));
        (0..).zip(order).for_each(|(rank, interval)| ranks[interval] = rank);
        intervals.into_iter().map(|interval| ranks[interval]).collect()
    }
}

impl DistributedAlgorithm for PowerIteration {
    type State = PowerState;
    /// The vector, which is empty in the first step.
    type StepInput = Vec<f64>;
    /// The vertices in byte order.
    type BroadcastVariable = Vec<String>;
    /// Both directions of each edge, as vertex indices with the weight, ordered by the first index.
    type ShardState = Option<Vec<(u32, u32, f64)>>;
    type Partial = VertexSums;
    type Output = FitResult;

    fn start(&self) -> Result<PowerState, LearnError> {
        Ok(PowerState::default())
    }

    fn step_input(&self, state: &PowerState) -> Vec<f64> {
        state.vector.clone()
    }

    fn broadcast_variable(&self, state: &PowerState, index: usize) -> Option<Vec<String>> {
        (index == 0 && !state.vertices.is_empty()).then(|| state.vertices.clone())
    }

    fn advance_shard_state(&self, _: &Vec<f64>, vertices: &[Vec<String>], shard: &EncodedShard, edges: &mut Self::ShardState) {
        if let (Some(vertices), None) = (vertices.first(), &edges) {
            let find = |key: Option<&[u8]>| {
                vertices.binary_search_by_key(&key?, |vertex| vertex.as_bytes()).ok().map(|index| index as u32)
            };
            let found = list_edges(shard).filter_map(|([a, b], weight)| Some((find(a)?, find(b)?, weight)));
            edges.insert(found.flat_map(|(a, b, weight)| [(a, b, weight), (b, a, weight)]).collect()).sort_by_key(|edge| edge.0);
        }
    }

    fn shard_state_bytes(&self, edges: &Self::ShardState) -> usize {
        edges.as_deref().map_or(0, size_of_val)
    }

    fn estimate_total_bytes(&self, vector: &Vec<f64>) -> usize {
        vector.len() * size_of::<(u32, f64)>()
    }

    fn partial(
        &self,
        vector: &Vec<f64>,
        _: &[Vec<String>],
        shard: &EncodedShard,
        edges: &Self::ShardState,
    ) -> Option<VertexSums> {
        let mut sums = (!shard.range(DataSplit::Train).is_empty()).then(VertexSums::default)?;
        if !vector.is_empty() {
            sums.products = runs_from_sorted(edges.iter().flatten().map(|(a, b, weight)| (*a, weight * vector[*b as usize])));
            return Some(sums);
        }
        let mut degrees = BTreeMap::<&[u8], f64>::new();
        for (ends, weight) in list_edges(shard) {
            sums.incomplete_edges += u64::from(ends.contains(&None));
            ends.into_iter().flatten().for_each(|vertex| *degrees.entry(vertex).or_default() += weight);
        }
        sums.degrees =
            degrees.into_iter().map(|(vertex, degree)| (String::from_utf8_lossy(vertex).into_owned(), degree)).collect();
        Some(sums)
    }

    fn update(&self, state: &mut PowerState, total: Option<VertexSums>) -> Result<AlgorithmProgress, LearnError> {
        let total = total.ok_or_else(|| LearnError::Data("there are no training rows".into()))?;
        if state.vertices.is_empty() {
            let problem = match (total.incomplete_edges, total.degrees.len()) {
                (rows @ 1.., _) => Some(format!("{rows} rows have a null source or destination: filter them in `prepare`")),
                (_, count) if count > MAX_VERTICES => {
                    Some(format!("the graph has more than {MAX_VERTICES} vertices, which is the limit: filter it in `prepare`"))
                }
                (_, count) if count < self.k => Some(format!(
                    "the graph has only {count} vertices with an edge to another, fewer than the {} clusters: decrease `k`",
                    self.k
                )),
                _ => None,
            };
            problem.map_or(Ok(()), |problem| Err(LearnError::Data(problem)))?;
            (state.vertices, state.degrees) = total.degrees.into_iter().unzip();
            let stream = RandomStream::new(self.seed, "power iteration", 0, 0);
            let initialize = |(index, degree): (u128, &f64)| {
                if self.is_random { normal_quantile(stream.uniform(index).max(1e-300)) } else { *degree }
            };
            (state.vector, state.change) = (normalize((0..).zip(&state.degrees).map(initialize).collect())?, f64::MAX);
            return Ok(AlgorithmProgress::Continue);
        }
        let vector = normalize(total.products.into_iter().zip(&state.degrees).map(|((_, sum), degree)| sum / degree).collect())?;
        let change: f64 = vector.iter().zip(&state.vector).map(|(a, b)| (a - b).abs()).sum();
        // Stop when the speed of convergence stops changing. At full convergence, the vector would be constant.
        let has_settled = (change - state.change).abs() <= (1e-5 / vector.len() as f64).max(1e-8);
        (state.vector, state.change, state.iterations) = (vector, change, state.iterations + 1);
        Ok(if has_settled || state.iterations >= self.max_iterations {
            AlgorithmProgress::Done
        } else {
            AlgorithmProgress::Continue
        })
    }

    fn finish(&self, state: PowerState) -> Result<FitResult, LearnError> {
        let clusters = self.cluster_values(&state.vector);
        let found = clusters.iter().max().map_or(0, |last| *last as usize + 1);
        let warning = (found < self.k).then(|| {
            format!("only {found} of {} clusters were found; use `init: random`, or decrease `k` or `max_iterations`", self.k)
        });
        let model = Model::Vertices(VertexModel { vertices: state.vertices, clusters, embedding: state.vector });
        Ok(FitResult { warnings: Vec::from_iter(warning), ..FitResult::new(model, state.iterations) })
    }
}

fn build(spec: &ProgramSpec, _: SimdLevel) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let values = to_parameter_map(&spec.params)?;
    let params = ParameterReader::new(&values, PARAMS)?;
    Ok(Box::new(ErasedAlgorithm(PowerIteration {
        max_iterations: params.integer("max_iterations")?,
        is_random: params.choice("init", &[("random", true), ("degree", false)])?,
        seed: seed(&params)?,
        k: params.required_integer("k")? as usize,
    })))
}
