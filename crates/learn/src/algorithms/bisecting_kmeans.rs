//! The bisecting k-means learner: divisive hierarchical clustering, in which 2-means splits one cluster after another.
//!
//! The split that decreases the squared error most comes first. All clusters that could be split next are tried in the
//! same passes, so the number of passes grows with the depth of the tree rather than with `k`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::AlgorithmProgress;
use sheaf_learn_core::kernels::DesignStatistics;
use sheaf_learn_core::kernels::dense_rows::DenseRows;
use sheaf_learn_core::kernels::feature_rows::FeatureTransform;
use sheaf_learn_core::program::{DistributedProgram, ProgramSpec};
use sheaf_learn_core::scaling::{feature_shifts_and_scales, numeric_feature_mask};
use sheaf_learn_core::shard::EncodedSchema;
use sheaf_learn_statistics::value_grid::ValueGrid;
use sheaf_learn_trees::params::seed;
use sheaf_model_spec::parameter::ParameterDefault::{Fixed, Required};
use sheaf_model_spec::parameter::{COUNT, NON_NEGATIVE, ParameterRange, ParameterSpec, SEED, define_parameter};
use sheaf_model_spec::parameter_reader::{ParameterReader, to_parameter_map};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::philox::RandomStream;
use sheaf_numeric::simd::SimdLevel;

use crate::clusters::cluster_rows::{ClusterRows, ShardFeatures};
use crate::model::hierarchy::{ClusterNode, ClusterSplit, HierarchyModel};
use crate::model::{FitResult, Model};
use crate::optimizer::dot;
use crate::registry_entry::{RegistryEntry, check_by_building};
use crate::summation::{NoPrelude, SumAlgorithm, SumRunner, TrainingRows, check_finite, compute_moments};

/// The learner's entry in [`crate::registry`].
pub const ENTRY: RegistryEntry = RegistryEntry {
    name: "bisecting_kmeans",
    summary: "hierarchical clustering that repeatedly splits a cluster in two (unsupervised)",
    params: PARAMS,
    external_param_hints: &[(
        "distance_measure",
        "remove it: distances are Euclidean; for cosine distance, `normalize` the features",
    )],
    tasks: &[PredictionTask::Cluster],
    task: |_| Some(PredictionTask::Cluster),
    build,
    check: |params| check_by_building(build, params),
    ..RegistryEntry::LEARNER
};

#[rustfmt::skip]
const PARAMS: &[ParameterSpec] = &[
    define_parameter("k", ParameterRange::Integer(1, 10_000), Required, "number of clusters").with_aliases(&["n_clusters"]),
    define_parameter("max_iterations", COUNT, Fixed("20"), "maximum number of iterations for each split").with_aliases(&["max_iter"]),
    define_parameter("min_cluster_size", NON_NEGATIVE, Fixed("0"), "minimum total weight of a cluster that may be split").with_aliases(&["min_divisible_cluster_size"]),
    SEED,
];

const MAX_CENTER_VALUES: usize = 1 << 22;
/// A split is final when an iteration improves it by less than this fraction.
const TOLERANCE: f64 = 1e-3;

struct BisectingLearner {
    k: usize,
    max_iterations: u32,
    min_cluster_size: f64,
    seed: u64,
    simd: SimdLevel,
    schema: EncodedSchema,
}

#[derive(Serialize, Deserialize)]
struct BisectingState {
    /// All nodes so far, including those of splits that the model will not use.
    nodes: Vec<ClusterNode>,
    /// The decrease of the squared error, for each node whose split has been tried.
    gains: BTreeMap<usize, f64>,
    step: BisectingStep,
    iterations: u32,
}

#[derive(Clone, Serialize, Deserialize)]
struct BisectingStep {
    transform: FeatureTransform,
    /// The final split of each node.
    splits: Vec<Option<ClusterSplit>>,
    /// The nodes that are being split, each with its current hyperplane and its number of iterations.
    trials: Vec<(usize, ClusterSplit, u32)>,
}

impl BisectingLearner {
    /// Returns the nodes that the best tree so far splits, in order, and its leaves.
    fn select_splits(&self, state: &BisectingState) -> (Vec<usize>, Vec<usize>) {
        let (mut chosen, mut leaves) = (Vec::new(), vec![0]);
        let gain = |node: usize| state.nodes[node].split.first().map(|_| state.gains[&node]);
        while leaves.len() < self.k {
            let candidates = leaves.iter().enumerate().filter_map(|(position, node)| Some((position, gain(*node)?)));
            let Some((position, _)) = candidates.max_by(|a, b| a.1.total_cmp(&b.1)) else { break };
            let node = leaves.swap_remove(position);
            leaves.extend([0, 1].map(|side| state.nodes[node].split[0].first_child + side));
            chosen.push(node);
        }
        (chosen, leaves)
    }

    fn view_shard<'a>(&self, step: &'a BisectingStep, rows: &TrainingRows<'a>) -> ShardFeatures<'a> {
        let dense = DenseRows::new(&rows.design);
        ShardFeatures { simd: self.simd, dense, transform: &step.transform, weights: rows.roles.weight }
    }

    /// Starts to split a node, with a random hyperplane through its center.
    fn start_trial(&self, state: &mut BisectingState, node: usize) {
        let (stream, center) = (RandomStream::new(self.seed, "bisection", node as u64, 0), &state.nodes[node].center);
        let normal: Vec<f64> = (0..center.len()).map(|j| stream.uniform(j as u128) - 0.5).collect();
        state.step.trials.push((node, ClusterSplit { threshold: dot(&normal, center), normal, first_child: 0 }, 1));
        state.gains.insert(node, 0.0);
    }
}

/// Creates a node from Σ w, Σ w·‖x‖² and Σ w·x.
fn create_node(sums: &[f64]) -> ClusterNode {
    let center: Vec<f64> = sums[2..].iter().map(|sum| sum / sums[0]).collect();
    ClusterNode {
        weight: sums[0],
        squared_error: (sums[1] - sums[0] * dot(&center, &center)).max(0.0),
        center,
        split: Vec::new(),
    }
}

impl SumAlgorithm for BisectingLearner {
    type State = BisectingState;
    type Input = BisectingStep;
    /// The rows of each node that is a leaf.
    type Cache = Vec<Option<ClusterRows>>;
    type Prelude = NoPrelude;

    fn schema(&self) -> &EncodedSchema {
        &self.schema
    }

    fn task(&self) -> PredictionTask {
        PredictionTask::Cluster
    }

    fn start(&self, statistics: &DesignStatistics, _: Option<ValueGrid>) -> Result<BisectingState, LearnError> {
        let means = compute_moments(&self.schema, statistics)?.mean.into_iter().zip(numeric_feature_mask(&self.schema));
        let (shift, center): (Vec<f64>, _) =
            means.map(|(mean, is_numeric)| if is_numeric { (mean, 0.0) } else { (0.0, mean) }).unzip();
        if shift.is_empty() {
            return Err(LearnError::Data("there are no features to cluster the rows by".into()));
        }
        let transform = FeatureTransform { shift, scale: feature_shifts_and_scales(&self.schema).1 };
        let nodes = vec![ClusterNode { center, weight: 0.0, squared_error: 0.0, split: Vec::new() }];
        let mut state = BisectingState {
            nodes,
            gains: BTreeMap::new(),
            step: BisectingStep { transform, splits: vec![None], trials: Vec::new() },
            iterations: 0,
        };
        self.start_trial(&mut state, 0);
        Ok(state)
    }

    fn input(&self, state: &BisectingState) -> BisectingStep {
        state.step.clone()
    }

    fn count_sums(&self, state: &BisectingState) -> usize {
        state.step.trials.len() * 2 * (self.schema.width() + 2)
    }

    fn refresh_cache(&self, step: &BisectingStep, rows: &TrainingRows<'_>, clusters: &mut Self::Cache) -> usize {
        if clusters.is_empty() || clusters.len() > step.splits.len() {
            *clusters = vec![Some(ClusterRows::new(&rows.design))];
        }
        clusters.resize_with(step.splits.len(), || None);
        let shard = self.view_shard(step, rows);
        // Children follow their parents, so one pass moves the rows to the leaves.
        for (node, split) in step.splits.iter().enumerate() {
            let Some(split) = split else { continue };
            let Some(cluster) = clusters[node].take() else { continue };
            let children = cluster.split(&cluster.bisect(&shard, &split.normal, split.threshold));
            for (index, child) in (split.first_child..).zip(children) {
                clusters[index] = Some(child);
            }
        }
        size_of_val(clusters.as_slice()) + clusters.iter().flatten().map(ClusterRows::bytes).sum::<usize>()
    }

    fn sum(&self, step: &BisectingStep, rows: &TrainingRows<'_>, clusters: &Self::Cache) -> Vec<f64> {
        let shard = self.view_shard(step, rows);
        let mut sums = Vec::with_capacity(step.trials.len() * 2 * (rows.design.width + 2));
        for (node, split, _) in &step.trials {
            let cluster = clusters[*node].as_ref().expect("only leaves are split");
            for side_sums in cluster.bisect(&shard, &split.normal, split.threshold).sums {
                sums.extend(side_sums);
            }
        }
        sums
    }

    fn update(&self, state: &mut BisectingState, sums: Vec<f64>) -> Result<AlgorithmProgress, LearnError> {
        check_finite(&sums)?;
        let stride = self.schema.width() + 2;
        for ((node, split, iterations), sums) in
            std::mem::take(&mut state.step.trials).into_iter().zip(sums.chunks_exact(2 * stride))
        {
            let (left, right) = sums.split_at(stride);
            state.nodes[node] = create_node(&left.iter().zip(right).map(|(a, b)| a + b).collect::<Vec<_>>());
            if left[0] == 0.0 || right[0] == 0.0 || left[0] + right[0] < self.min_cluster_size {
                continue;
            }
            let (left, right) = (create_node(left), create_node(right));
            let normal: Vec<f64> = right.center.iter().zip(&left.center).map(|(a, b)| a - b).collect();
            let gain = left.weight / (left.weight + right.weight) * right.weight * dot(&normal, &normal);
            let previous_gain = state.gains.insert(node, gain).unwrap_or_default();
            if iterations < self.max_iterations && gain > (1.0 + TOLERANCE) * previous_gain {
                let threshold = 0.5 * (dot(&normal, &left.center) + dot(&normal, &right.center));
                state.step.trials.push((node, ClusterSplit { normal, threshold, first_child: 0 }, iterations + 1));
            } else {
                state.nodes[node].split = vec![ClusterSplit { first_child: state.nodes.len(), ..split }];
                state.nodes.extend([left, right]);
            }
        }
        state.iterations += 1;
        state.step.splits = state.nodes.iter().map(|node| node.split.first().cloned()).collect();
        // A split cannot gain more than the cluster's squared error.
        let (chosen, leaves) = self.select_splits(state);
        let bar =
            if leaves.len() < self.k { 0.0 } else { chosen.iter().map(|node| state.gains[node]).fold(f64::INFINITY, f64::min) };
        for leaf in leaves {
            if !state.gains.contains_key(&leaf) && state.nodes[leaf].squared_error >= bar {
                self.start_trial(state, leaf);
            }
        }
        Ok(if state.step.trials.is_empty() { AlgorithmProgress::Done } else { AlgorithmProgress::Continue })
    }

    fn loss(&self, state: &BisectingState) -> Option<f64> {
        Some(
            self.select_splits(state).1.into_iter().map(|leaf| state.nodes[leaf].squared_error).sum::<f64>()
                / state.nodes[0].weight,
        )
    }

    fn finish(&self, state: BisectingState) -> Result<FitResult, LearnError> {
        let ((chosen, leaves), mut order, mut nodes) = (self.select_splits(&state), vec![0], Vec::new());
        while let Some(&index) = order.get(nodes.len()) {
            let mut node = state.nodes[index].clone();
            node.split.retain(|_| chosen.contains(&index));
            for split in &mut node.split {
                let first = std::mem::replace(&mut split.first_child, order.len());
                order.extend([first, first + 1]);
            }
            nodes.push(node);
        }
        let warning = (leaves.len() < self.k).then(|| {
            format!(
                "only {} of {} clusters were found, because none of them can be split; decrease `k` or `min_cluster_size`",
                leaves.len(),
                self.k
            )
        });
        let model = Model::Hierarchy(HierarchyModel { origin: state.step.transform.shift, nodes });
        Ok(FitResult { warnings: Vec::from_iter(warning), ..FitResult::new(model, state.iterations) })
    }
}

fn build(spec: &ProgramSpec, simd: SimdLevel) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let values = to_parameter_map(&spec.params)?;
    let params = ParameterReader::new(&values, PARAMS)?;
    let (k, width) = (params.required_integer("k")? as usize, spec.schema.width());
    if k * width > MAX_CENTER_VALUES {
        let error = LearnError::param("k", format!("{k} clusters are too many for features with {width} dimensions"));
        return Err(error.hint(format!("decrease `k`, or use at most {} dimensions", MAX_CENTER_VALUES / k)));
    }
    let learner = BisectingLearner {
        k,
        max_iterations: params.integer("max_iterations")?,
        min_cluster_size: params.number("min_cluster_size")?,
        seed: seed(&params)?,
        simd,
        schema: spec.schema.clone(),
    };
    Ok(SumRunner(learner, simd).into_program())
}
