//! Conformance test cases: every learner in the registry with several parameter sets, a synthetic integer algorithm,
//! and their dataset.

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use serde_json::{Value, json};
use sheaf_learn::metrics::model_assessment::AssessmentSpec;
use sheaf_learn::registry::{self, ALGORITHMS, ProgramKind, RegistryEntry, shared_scan};
use sheaf_learn_core::blob::SharedBlobStore;
use sheaf_learn_core::program::{DistributedProgram, ProgramSpec, run};
use sheaf_learn_core::shard::{DataSplit, EncodedColumn, EncodedFeature, EncodedSchema, EncodedShard, FeatureKind};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;

use super::integer_program;
use super::recommenders::{self, MemoryBlobStore};

const ROWS: usize = 3_000;

/// Returns the parameter sets with which a learner is tested.
fn variants(entry: &RegistryEntry) -> Vec<Value> {
    match entry.name {
        "linear_regression" => vec![
            json!({}),
            json!({"l2": 0.01, "solver": "lbfgs"}),
            json!({"l1": 0.01}),
            json!({"l1": 0.02, "l2": 0.01, "solver": "lbfgs", "standardization": false}),
            json!({"fit_intercept": false, "standardization": false}),
        ],
        "logistic_regression" => vec![
            json!({"l2": 0.001}),
            json!({"l2": 0.001, "solver": "lbfgs", "class_weight": "balanced"}),
            json!({"l1": 0.005, "class_weight": {"0": 1, "1": 4.5}}),
            json!({"l1": 0.01, "solver": "lbfgs"}),
            json!({"l2": 0.01, "fit_intercept": false, "solver": "newton"}),
            json!({"task": "multiclass", "l2": 0.01}),
            json!({"task": "multiclass", "l1": 0.01, "class_weight": "balanced", "fit_intercept": false}),
        ],
        "generalized_linear_model" => vec![
            json!({"family": "poisson", "l2": 0.01}),
            json!({"family": "tweedie", "variance_power": 1.3, "l1": 0.01, "solver": "lbfgs"}),
            json!({"family": "binomial", "link": "probit", "l1": 0.005}),
            json!({"family": "negative_binomial", "theta": 2, "l2": 0.01}),
        ],
        "kmeans" => vec![json!({"k": 3, "seed": 4}), json!({"k": 5, "starts": 3, "max_iterations": 6})],
        "mlp" => vec![
            json!({"task": "binary", "hidden": [9, 5], "epochs": 2, "batch_size": 700, "class_weight": "balanced", "dropout": 0.2}),
            json!({"task": "multiclass", "epochs": 2, "hidden": 7, "local_steps": 2, "optimizer": "sgd", "activation": "gelu",
                "schedule": "cosine", "seed": 3, "class_weight": {"maybe": 2.5}}),
            json!({"task": "binary", "epochs": 2, "hidden": 5, "local_steps": 2, "replicas": 7, "batch_size": 210, "dropout": 0.1,
                "optimizer": "adamw", "weight_decay": 0.01}),
            json!({"task": "regression", "hidden": [6], "epochs": 5, "activation": "tanh", "optimizer": "adamw", "warmup": 1,
                "batch_size": 500, "weight_decay": 0.01, "embedding": 2, "early_stopping": {"rounds": 1}, "learning_rate": 0.1}),
        ],
        "gradient_boosting" => vec![
            json!({"objective": "binary", "trees": 3, "growth": "depth_wise", "max_depth": 3, "max_bins": 40, "min_samples_leaf": 5}),
            json!({"task": "binary", "trees": 3, "max_leaves": 7, "subsample": 0.7, "colsample_bytree": 0.5, "seed": 5,
                "class_weight": "balanced", "early_stopping": {"rounds": 1}}),
            json!({"objective": "binary", "trees": 2, "max_leaves": 5, "max_bins": 2, "cat_smooth": 1, "colsample_bytree": 0.6}),
            json!({"objective": "squared_error", "trees": 2, "max_leaves": 9, "colsample_bynode": 0.7, "l1": 0.1, "l2": 1.0,
                "min_split_gain": 0.01, "monotone": {"a": 1, "b": -1}, "interactions": [["a", "b", "kind"], ["c", "d", "e", "wide"]]}),
            json!({"objective": "quantile", "probability": 0.7, "trees": 2, "max_leaves": 4}),
            json!({"objective": "poisson", "trees": 2, "max_leaves": 4}),
            json!({"objective": "tweedie", "trees": 2, "max_leaves": 4}),
            json!({"objective": "huber", "trees": 2, "max_leaves": 4}),
            json!({"objective": "absolute", "trees": 2, "max_leaves": 5, "subsample": 0.8, "min_samples_leaf": 3}),
            json!({"objective": "binary", "trees": 6, "max_leaves": 4, "boosting": "dart", "drop_rate": 0.5, "skip_drop": 0.2,
                "max_drop": 3, "seed": 2}),
            json!({"objective": "absolute", "trees": 4, "max_leaves": 4, "boosting": "dart", "drop_rate": 0.6, "skip_drop": 0,
                "learning_rate": 0.5}),
            json!({"objective": "binary", "trees": 2, "max_leaves": 4, "warm_start": warm_start_model(entry, json!({"objective": "binary",
                "trees": 2, "max_leaves": 3}))}),
            json!({"objective": "absolute", "trees": 4, "max_leaves": 4, "boosting": "dart", "skip_drop": 0, "drop_rate": 0.5,
                "warm_start": warm_start_model(entry, json!({"objective": "absolute", "trees": 2, "max_leaves": 5}))}),
            json!({"objective": "multiclass", "trees": 4, "max_leaves": 3, "boosting": "dart", "drop_rate": 0.6, "skip_drop": 0}),
            json!({"objective": "multiclass", "trees": 2, "max_leaves": 3, "subsample": 0.8, "warm_start": warm_start_model(entry,
                json!({"objective": "multiclass", "trees": 2, "max_leaves": 4}))}),
            json!({"objective": "lambdarank", "trees": 3, "max_leaves": 6, "truncation_level": 5, "early_stopping": {"rounds": 2}}),
            json!({"objective": "map", "trees": 2, "max_leaves": 4, "sigmoid": 2.0, "lambdarank_norm": false}),
            json!({"objective": "multiclass", "trees": 2, "max_leaves": 5, "subsample": 0.8, "class_weight": {"maybe": 2.5},
                "early_stopping": {"rounds": 1}}),
        ],
        "random_forest" => vec![
            json!({"task": "binary", "trees": 2, "max_depth": 4, "class_weight": "balanced", "seed": 3}),
            json!({"task": "multiclass", "trees": 3, "max_depth": 3, "class_weight": "balanced", "seed": 3}),
        ],
        "extra_trees" => vec![
            json!({"task": "regression", "trees": 2, "max_depth": 4}),
            json!({"task": "multiclass", "trees": 2, "max_depth": 3}),
        ],
        "decision_tree" => vec![
            json!({"task": "binary", "max_depth": 3, "max_bins": 20}),
            json!({"task": "multiclass", "max_depth": 3, "max_bins": 20}),
        ],
        "isolation_forest" => vec![
            json!({"trees": 5, "max_samples": 64, "contamination": 0.1, "seed": 2}),
            json!({"trees": 3, "max_samples": 17, "max_features": 0.5}),
        ],
        "linear_svm" => vec![json!({"l2": 0.01, "class_weight": "balanced", "max_iterations": 10})],
        "huber_regression" => vec![json!({"l1": 0.001})],
        "quantile_regression" => {
            vec![json!({"quantile": 0.7, "max_iterations": 8}), json!({"solver": "lbfgs", "max_iterations": 5})]
        }
        "cox" => vec![json!({"ties": "breslow", "l2": 0.1})],
        "naive_bayes" => vec![json!({"model_type": "gaussian"}), json!({"model_type": "bernoulli", "prior": "smoothed"})],
        "factorization_machine" => ["regression", "binary"].map(|task| json!({"task": task, "rank": 3, "epochs": 4})).to_vec(),
        "gaussian_mixture" => ["full", "diagonal"].map(|kind| json!({"k": 2, "covariance": kind, "max_iterations": 3})).to_vec(),
        "bisecting_kmeans" => vec![json!({"k": 5, "max_iterations": 3})],
        // `special_inputs` has the cases of these learners.
        "aft" | "isotonic_regression" | "lda" | "one_vs_rest" => Vec::new(),
        other => panic!("add test parameters for `{other}`"),
    }
}

/// Trains a model for use as a warm start.
fn warm_start_model(entry: &RegistryEntry, params: Value) -> Value {
    let schema = schema_of(entry, &params);
    let spec = ProgramSpec { name: entry.name.into(), params, schema };
    run(registry::build(&spec).unwrap().as_ref(), &shards_of(&spec, 1_000)).unwrap()["model"].clone()
}

/// Returns the learners that take features. `auto` only expands into others, and modules have their own cases.
fn learners() -> impl Iterator<Item = &'static RegistryEntry> {
    ALGORITHMS
        .iter()
        .filter(|e| e.kind == ProgramKind::Learner && e.key_roles().is_empty() && e.name != "auto" && !e.runs_user_code)
}

/// The subject of a conformance test: a registered program with its parameters, or the synthetic integer algorithm.
pub enum ConformanceCase {
    Registered(ProgramSpec),
    Recommender(ProgramSpec, Arc<MemoryBlobStore>),
    Module(ProgramSpec, Arc<MemoryBlobStore>),
    /// A learner, and the conversion of the common dataset to its input.
    Converted(ProgramSpec, fn(EncodedShard) -> EncodedShard),
    IntegerProgram,
}

/// Returns a shared scan of two statistics, followed by each of them alone. One needs a single step and the other needs
/// five.
pub fn statistics() -> [ProgramSpec; 3] {
    let spec = |name: &str, params: Value, columns: Range<usize>| {
        let features = schema().features[columns].to_vec();
        ProgramSpec { name: name.into(), params, schema: EncodedSchema { features, classes: Vec::new() } }
    };
    let quantiles = json!({"probabilities": [0.1, 0.5], "segment": "train"});
    let parts = [(("moments", json!({})), 2), (("quantiles", quantiles.clone()), 3)];
    let both = shared_scan::params(parts.into_iter());
    [spec(shared_scan::NAME, both, 0..5), spec("moments", json!({}), 0..2), spec("quantiles", quantiles, 2..5)]
}

impl ConformanceCase {
    /// Returns the dataset with the columns that this case uses.
    pub fn shards(&self, size: usize) -> Vec<EncodedShard> {
        match self {
            ConformanceCase::Registered(spec) => shards_of(spec, size),
            ConformanceCase::Module(spec, store) => {
                store.clear();
                shards_of(spec, size)
            }
            ConformanceCase::Recommender(_, store) => {
                // The training rows depend on the shard size, and a store holds the state of one dataset.
                store.clear();
                shards(size).into_iter().map(recommenders::convert_to_ratings).collect()
            }
            ConformanceCase::Converted(spec, convert) => shards_of(spec, size).into_iter().map(convert).collect(),
            ConformanceCase::IntegerProgram => shards(size),
        }
    }

    /// Builds the program for the given SIMD instruction set.
    pub fn build_at(&self, level: SimdLevel) -> Box<dyn DistributedProgram> {
        match self {
            ConformanceCase::Registered(spec) | ConformanceCase::Converted(spec, _) => {
                registry::build_with_simd(spec, level).unwrap()
            }
            ConformanceCase::Recommender(spec, store) | ConformanceCase::Module(spec, store) => {
                let program = registry::build_with_simd(spec, level).unwrap();
                program.attach_blob_store(&(Arc::clone(store) as SharedBlobStore));
                program
            }
            ConformanceCase::IntegerProgram => integer_program::program(),
        }
    }

    /// Builds the program for the widest available instruction set.
    pub fn build(&self) -> Box<dyn DistributedProgram> {
        self.build_at(SimdLevel::detect())
    }
}

impl std::fmt::Display for ConformanceCase {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ConformanceCase::Registered(spec)
            | ConformanceCase::Converted(spec, _)
            | ConformanceCase::Recommender(spec, _)
            | ConformanceCase::Module(spec, _) => {
                write!(f, "{} {}", spec.name, spec.params)
            }
            ConformanceCase::IntegerProgram => f.write_str("sums"),
        }
    }
}

pub fn each_case(check: impl Fn(&ConformanceCase)) {
    each_spec(|_| true, |spec| check(&ConformanceCase::Registered(spec.clone())));
    check(&ConformanceCase::Registered(statistics()[0].clone()));
    check(&ConformanceCase::IntegerProgram);
    super::special_inputs::list_cases().iter().for_each(&check);
    super::user_modules::list_cases().iter().for_each(&check);
    recommenders::list_specs().into_iter().for_each(|spec| check(&ConformanceCase::Recommender(spec, Arc::default())));
    let dense = EncodedSchema { features: schema().features[..8].to_vec(), ..schema() };
    let dense_case =
        |name: &str, params: Value| ConformanceCase::Registered(ProgramSpec { name: name.into(), params, schema: dense.clone() });
    check(&dense_case(
        "penalties",
        json!({"algorithm": "logistic_regression", "each": [{"l2": 1e-4}, {"l2": 0.1}, {"l1": 0.01}]}),
    ));
    let model = serde_json::from_value(json!({"linear": {"task": "binary", "intercept": 0.1, "coefficients": [1.0, -0.5]}}));
    let assessment = AssessmentSpec::new(
        PredictionTask::Binary,
        vec![model.unwrap(); 2],
        2,
        DataSplit::Test,
        vec!["ks".into(), "brier".into()],
    );
    check(&dense_case("assess", json!(AssessmentSpec { sampling_key_column: Some(7), replicates: 3, ..assessment })));
}

pub fn each_spec(filter: impl Fn(&RegistryEntry) -> bool, check: impl Fn(&ProgramSpec)) {
    each_variant(|entry| if filter(entry) { variants(entry) } else { Vec::new() }, check);
}

/// Runs `check` on every learner with each of its parameter sets, and reports all failures together.
pub fn each_variant(variants: impl Fn(&RegistryEntry) -> Vec<Value>, check: impl Fn(&ProgramSpec)) {
    let mut failed = Vec::new();
    for entry in learners() {
        for params in variants(entry) {
            let spec = ProgramSpec { name: entry.name.into(), schema: schema_of(entry, &params), params };
            if catch_unwind(AssertUnwindSafe(|| check(&spec))).is_err() {
                failed.push(ConformanceCase::Registered(spec).to_string());
            }
        }
    }
    assert!(failed.is_empty(), "these cases failed, in the order of the messages above:\n{}", failed.join("\n"));
}

/// Returns true for learners whose models have one coefficient per encoded column.
pub fn is_linear(entry: &RegistryEntry) -> bool {
    ["generalized_linear_model", "linear_regression", "logistic_regression"].contains(&entry.name)
}

/// Returns a deterministic pseudorandom number in [−1, 1).
fn number(i: usize, column: u64) -> f64 {
    let mut x = (i as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ (column + 1).wrapping_mul(0xd1b5_4a32_d192_ed03);
    x ^= x >> 31;
    x = x.wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^= x >> 29;
    (x >> 11) as f64 / 4_503_599_627_370_496.0 - 1.0
}

pub fn schema() -> EncodedSchema {
    let numeric = |name: &str, shift, scale| EncodedFeature { name: name.into(), kind: FeatureKind::Numeric { shift, scale } };
    let names = ["food", "fuel", "rent", "never"].map(str::to_owned).to_vec();
    EncodedSchema {
        features: vec![
            numeric("a", 0.0, 1.0),
            numeric("b", 0.5, 2.0),
            numeric("c", 0.0, 1.0),
            numeric("d", 0.0, 1.0),
            numeric("e", -1.0, 0.1),
            numeric("constant", 0.0, 1.0),
            EncodedFeature { name: "kind".into(), kind: FeatureKind::Categorical { names } },
            numeric("wide", 1e6, 1e-3),
            EncodedFeature { name: "hashed".into(), kind: FeatureKind::Sparse { width: 8 } },
        ],
        classes: vec!["no".into(), "yes".into()],
    }
}

/// Returns the task of a learner with the given parameters.
pub fn task_of(name: &str, params: &Value) -> Option<PredictionTask> {
    sheaf_learn::registry::task(name, &serde_json::from_value(params.clone()).unwrap())
}

/// Returns the schema for a learner, with the classes of its task. Only linear learners get the sparse feature, because
/// trees cannot mix sparse and dense features.
fn schema_of(entry: &RegistryEntry, params: &Value) -> EncodedSchema {
    let mut schema = schema();
    if task_of(entry.name, params) == Some(PredictionTask::Multiclass) {
        schema.classes.insert(1, "maybe".into());
    }
    if !is_linear(entry) {
        schema.features.retain(|f| !matches!(f.kind, FeatureKind::Sparse { .. }));
    }
    schema
}

/// Returns the dataset with the leading columns that the spec's schema has. For multiclass tasks, the middle class
/// consists of the negative rows with a large `a`.
pub fn shards_of(spec: &ProgramSpec, size: usize) -> Vec<EncodedShard> {
    adapt_to_spec(spec, shards(size))
}

/// Returns the given rows of the dataset, in that order, as one shard of training rows adapted to the spec.
pub fn training_rows(spec: &ProgramSpec, rows: impl Iterator<Item = usize>) -> EncodedShard {
    adapt_to_spec(spec, vec![shard(0, rows, Some(DataSplit::Train))]).remove(0)
}

fn adapt_to_spec(spec: &ProgramSpec, mut shards: Vec<EncodedShard>) -> Vec<EncodedShard> {
    for shard in &mut shards {
        shard.columns.truncate(spec.schema.features.len());
        if task_of(&spec.name, &spec.params) == Some(PredictionTask::Multiclass) {
            let class = |(i, y): (usize, &f64)| match shard.columns[0].number(i) {
                Some(a) if *y == 0.0 && a > 0.2 => 1.0,
                _ => 2.0 * y,
            };
            shard.target = shard.target.as_ref().map(|y| y.iter().enumerate().map(class).collect());
            shard.offset = None;
        }
    }
    shards
}

/// Builds one shard from the given rows. About a fifth are held out, unless `only` puts all rows in one data split.
fn shard(index: u32, rows: impl Iterator<Item = usize>, only: Option<DataSplit>) -> EncodedShard {
    let segment = |i: usize| only.map_or_else(|| usize::from(number(i, 50) > 0.6) * (1 + i % 2), |segment| segment as usize);
    let mut order: Vec<usize> = rows.collect();
    order.sort_by_key(|&i| segment(i));
    let n = order.len();
    let ends = [1, 2].map(|s| order.iter().filter(|&&i| segment(i) < s).count());
    let f32s = |column: u64| EncodedColumn::F32(order.iter().map(|&i| number(i, column) as f32 * 2.0).collect());
    let f64s = |column: u64, center: f64| EncodedColumn::F64(order.iter().map(|&i| center + number(i, column)).collect());
    let (mut offsets, mut entries) = (vec![0], Vec::new());
    for &i in &order {
        if i % 7 != 0 {
            entries.push(((i % 4) as u32, number(i, 8) as f32));
            entries.push(((4 + i % 3) as u32, 1.0));
        }
        offsets.push(entries.len() as u32);
    }
    let code = |&i: &usize| if i % 11 == 0 { u32::MAX } else { ((number(i, 6) + 1.0) * 1.5) as u32 };
    let score = |i: usize| number(i, 0) - 0.7 * number(i, 1) + 0.2 * number(i, 4) + 0.4 * number(i, 20) - 0.3;
    EncodedShard {
        index,
        rows: n,
        bounds: [0, ends[0], ends[1], n],
        columns: vec![
            f32s(0),
            f32s(1),
            f32s(2),
            f32s(3),
            f64s(4, 0.0),
            EncodedColumn::F64(vec![0.1; n].into()),
            EncodedColumn::Code(order.iter().map(code).collect()),
            f64s(7, 1e6),
            EncodedColumn::Sparse { offsets: offsets.into(), entries: entries.into() },
        ],
        target: Some(order.iter().map(|&i| if score(i) > 0.0 { 1.0 } else { 0.0 }).collect()),
        weight: Some(order.iter().map(|&i| 1.0 + (i % 3) as f64 * 0.37).collect()),
        offset: Some(order.iter().map(|&i| 0.05 * number(i, 30)).collect()),
        // Each query group has up to seven rows of the same split.
        query: Some((0..n).map(|at| (at / 7 + n * ends.iter().filter(|end| at >= **end).count()) as u32).collect()),
        row_ids: None,
    }
}

/// Returns the dataset in shards of `size` rows. Some shards have no training rows, and the last one is empty.
pub fn shards(size: usize) -> Vec<EncodedShard> {
    let mut out: Vec<EncodedShard> = Vec::new();
    for (i, at) in (0..ROWS).step_by(size).enumerate() {
        let only = match i % 10 {
            3 if size < 1_000 => Some(DataSplit::Test),
            7 if size < 1_000 => Some(DataSplit::Validation),
            _ => None,
        };
        out.push(shard(out.len() as u32, at..ROWS.min(at + size), only));
    }
    out.push(shard(out.len() as u32, 0..0, None));
    out
}
