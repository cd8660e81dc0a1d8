//! Fitted models: the [`Model`] enum, which lists every kind of model. Each kind implements [`ModelKind`], and creates
//! a [`ModelScorer`] to compute predictions. Models score encoded shards, which are blocks of rows that have been
//! converted to feature columns.
//!
//! A prediction depends only on the row and the model. It is bit-for-bit identical for any batch size, SIMD instruction
//! set and machine.

pub mod bayes;
pub(crate) mod calibration;
pub mod conformal;
pub(crate) mod decided;
pub mod ensemble;
pub mod factorization;
pub mod forecast;
pub mod hierarchy;
pub mod isotonic;
mod linear;
pub mod mixture;
pub mod one_vs_rest;
pub mod packed;
mod row_reader;
pub(crate) mod scale_inputs;
pub mod survival;
pub mod topics;
mod transformed;
pub mod vertices;

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use sheaf_errors::LearnError;
use sheaf_learn_core::model_kind::{ModelKind, ModelScorer};
use sheaf_learn_core::shard::{EncodedSchema, EncodedShard};
use sheaf_learn_trees::isolation::model::IsolationModel;
use sheaf_learn_trees::model::TreeModel;
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;

use self::decided::{DEFAULT_THRESHOLD, DecidedModel};
use crate::clusters::model::ClusterModel;
use crate::networks::NetworkModel;
use crate::recommender::model::FactorModel;
pub use linear::{LinearModel, SoftmaxModel};
pub use transformed::TransformedModel;

/// Defines the [`Model`] enum and its dispatch methods from one line per model kind.
macro_rules! kinds {
    ($(#[doc = $doc:literal] $name:ident($kind:ty),)*) => {
        /// The variant name and doc comment of every kind of [`Model`].
        pub const KINDS: &[(&str, &str)] = &[$((stringify!($name), $doc),)*];

        /// A model of any kind.
        #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub enum Model {
            $(#[doc = $doc] $name($kind),)*
        }

        impl Model {
            /// Returns the name of the model's kind in [`KINDS`].
            pub fn kind_name(&self) -> &'static str {
                match self {
                    $(Model::$name(_) => stringify!($name),)*
                }
            }

            /// Returns the model as a trait object.
            pub fn kind(&self) -> &dyn ModelKind {
                match self {
                    $(Model::$name(model) => model,)*
                }
            }
        }
    };
}

kinds! {
    /// A generalized linear model.
    Linear(LinearModel),
    /// A multinomial logistic regression, with one linear score per class.
    Softmax(SoftmaxModel),
    /// A decision tree or an ensemble of trees.
    Trees(TreeModel),
    /// An isolation forest.
    Isolation(IsolationModel),
    /// K-means cluster centers.
    Clusters(ClusterModel),
    /// A neural network (multilayer perceptron).
    Network(NetworkModel),
    /// A binary classifier with probability calibration or a custom decision threshold.
    Decided(DecidedModel),
    /// A regression model of a transformed target, whose predictions are converted back.
    Transformed(TransformedModel),
    /// A regression model with conformal prediction intervals.
    Conformal(conformal::ConformalModel),
    /// The user and item factors of a recommender.
    Factors(FactorModel),
    /// A naive Bayes classifier.
    Bayes(bayes::BayesModel),
    /// One binary classifier per class.
    OneVsRest(one_vs_rest::OneVsRestModel),
    /// A factorization machine.
    Factorization(factorization::FactorizationModel),
    /// An isotonic regression.
    Isotonic(isotonic::IsotonicModel),
    /// An accelerated failure time model or a Cox model.
    Survival(survival::SurvivalModel),
    /// A Gaussian mixture.
    Mixture(mixture::MixtureModel),
    /// The tree of clusters from bisecting k-means.
    Hierarchy(hierarchy::HierarchyModel),
    /// The clusters of the vertices of a graph.
    Vertices(vertices::VertexModel),
    /// A topic model.
    Topics(topics::TopicModel),
    /// Frequent itemsets or sequences.
    Patterns(crate::patterns::model::PatternModel),
    /// A regression model of many scaled time series, whose predictions are converted back.
    Forecast(forecast::ForecastModel),
    /// A stacked ensemble.
    Ensemble(ensemble::EnsembleModel),
    /// A PyTorch module or Keras model that the user defined.
    Module(crate::networks::user_module::ModuleModel),
}

/// The training result of any learner. Every learner's own result can be deserialized as this type.
pub type FitResult = sheaf_learn_core::fit_result::FitResult<Model>;

impl Model {
    /// Returns the model's task.
    pub fn task(&self) -> PredictionTask {
        self.kind().task()
    }

    /// Returns the model as it was trained, without calibration, threshold, intervals or target transform.
    pub fn base_model(&self) -> &Model {
        match self.without_intervals() {
            Model::Decided(wrapper) => &wrapper.model,
            Model::Transformed(transformed) => &transformed.model,
            model => model,
        }
    }

    /// Returns the probability from which a binary classifier predicts the positive class.
    pub fn decision_threshold(&self) -> f64 {
        if let Model::Decided(wrapper) = self { wrapper.threshold } else { DEFAULT_THRESHOLD }
    }

    /// Returns the number of predicted values per row: one, a probability per class, or a cluster and a distance.
    pub fn output_count(&self, schema: &EncodedSchema) -> usize {
        match self.task() {
            PredictionTask::Multiclass => schema.classes.len(),
            PredictionTask::Cluster => 2,
            _ => 1,
        }
    }

    /// Checks that the model matches the schema.
    ///
    /// # Errors
    /// Returns an error if it does not match, or if the model is corrupt.
    pub fn check(&self, schema: &EncodedSchema) -> Result<(), LearnError> {
        self.kind().check(schema)
    }

    /// Creates a scorer that uses the best SIMD instruction set of this machine; see [`ModelKind::create_scorer`].
    pub fn create_scorer(&self, schema: &EncodedSchema) -> Box<dyn ModelScorer> {
        self.kind().create_scorer(SimdLevel::detect(), schema)
    }

    /// Predicts some rows of a shard with a temporary scorer; see [`ModelScorer::predict`].
    ///
    /// # Panics
    /// Panics if the shard or the model ([`Model::check`]) does not match the schema.
    pub fn predict(&self, schema: &EncodedSchema, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
        self.create_scorer(schema).predict(shard, rows)
    }

    /// Returns whether each prediction is an anomaly, or `None` if the model has no anomaly threshold.
    pub fn anomalies(&self, predictions: &[f64]) -> Option<Vec<bool>> {
        self.kind().anomaly_threshold().map(|threshold| predictions.iter().map(|score| *score > threshold).collect())
    }

    /// Returns the JSON from which the model's hash is computed: sorted keys, no spaces, and each float as the 16 hex
    /// digits of its bits.
    pub fn canonical_json(&self) -> String {
        let value = serde_json::to_value(self).expect("a model is plain data");
        canonical_json(&value)
    }
}

/// Returns the index of the most probable class. Ties go to the first.
pub fn most_probable_class(probabilities: &[f64]) -> usize {
    let mut best = 0;
    for (class, p) in probabilities.iter().enumerate() {
        if *p > probabilities[best] {
            best = class;
        }
    }
    best
}

/// Returns the canonical form of a JSON value: keys sorted bytewise, no spaces, integers unchanged, and each float as
/// `"f64:"` followed by the 16 hex digits of its bits.
pub fn canonical_json(value: &Value) -> String {
    let mut out = String::new();
    write_canonical(value, &mut out);
    out
}

fn write_canonical(value: &Value, out: &mut String) {
    match value {
        Value::Number(n) if n.is_f64() => {
            let bits = n.as_f64().expect("a float").to_bits();
            out.push_str(&format!("\"f64:{bits:016x}\""));
        }
        Value::Array(items) => {
            out.push('[');
            for (i, item) in items.iter().enumerate() {
                if i > 0 {
                    out.push(',');
                }
                write_canonical(item, out);
            }
            out.push(']');
        }
        Value::Object(map) => {
            let sorted: BTreeMap<&String, &Value> = map.iter().collect();
            out.push('{');
            for (i, (key, item)) in sorted.into_iter().enumerate() {
                if i > 0 {
                    out.push(',');
                }
                out.push_str(&Value::String(key.clone()).to_string());
                out.push(':');
                write_canonical(item, out);
            }
            out.push('}');
        }
        scalar => out.push_str(&scalar.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use sheaf_learn_core::fit_result::{ModelTag, TaggedModel};
    use sheaf_learn_core::shard::{EncodedColumn, EncodedFeature, FeatureKind};

    use super::*;

    /// Returns a schema, shard and model with f32, f64, categorical and sparse columns.
    fn mixed_fixture(rows: usize) -> (EncodedSchema, EncodedShard, Model) {
        let names = vec!["a".to_string(), "b".to_string()];
        let schema = EncodedSchema {
            features: vec![
                EncodedFeature { name: "x".into(), kind: FeatureKind::Numeric { shift: 1.5, scale: 0.25 } },
                EncodedFeature { name: "c".into(), kind: FeatureKind::Categorical { names } },
                EncodedFeature { name: "y".into(), kind: FeatureKind::Numeric { shift: 0.0, scale: 1.0 } },
                EncodedFeature { name: "h".into(), kind: FeatureKind::Sparse { width: 3 } },
            ],
            classes: vec!["no".into(), "yes".into()],
        };
        let shard = EncodedShard {
            index: 0,
            rows,
            bounds: [0, rows, rows, rows],
            columns: vec![
                EncodedColumn::F32((0..rows).map(|i| (i * 7 % 13) as f32 * 0.37).collect()),
                EncodedColumn::Code((0..rows).map(|i| [0, 1, u32::MAX][i % 3]).collect()),
                EncodedColumn::F64((0..rows).map(|i| (i * 11 % 17) as f64 * 0.1 - 0.8).collect()),
                EncodedColumn::Sparse {
                    offsets: (0..=rows as u32).collect(),
                    entries: (0..rows).map(|i| ((i % 3) as u32, 1.0 + i as f32)).collect(),
                },
            ],
            offset: Some((0..rows).map(|i| i as f64 * 1e-3).collect()),
            ..Default::default()
        };
        let coefficients = vec![0.7, -1.1, 0.3, 2.5, 0.01, 0.02, -0.03];
        (schema, shard, Model::Linear(LinearModel { link: None, task: PredictionTask::Binary, intercept: 0.1, coefficients }))
    }

    #[test]
    fn predictions_do_not_depend_on_batch_size_or_instruction_set() {
        let (schema, shard, model) = mixed_fixture(1300);
        let expected = model.predict(&schema, &shard, 0..1300);
        for level in SimdLevel::available() {
            let scorer = model.kind().create_scorer(level, &schema);
            for batch in [1, 7, 512, 1111] {
                let mut batched = Vec::new();
                let mut start = 0;
                while start < 1300 {
                    let end = 1300.min(start + batch);
                    batched.extend(scorer.predict(&shard, start..end));
                    start = end;
                }
                assert!(batched.iter().zip(&expected).all(|(a, b)| a.to_bits() == b.to_bits()), "{} {batch}", level.name());
            }
        }
    }

    #[test]
    fn margins_match_the_linear_formula() {
        let (schema, shard, model) = mixed_fixture(30);
        let margins = model.create_scorer(&schema).margins(&shard, 0..30);
        let x = |i: usize| f64::from((i * 7 % 13) as f32 * 0.37);
        let y = |i: usize| (i * 11 % 17) as f64 * 0.1 - 0.8;
        for (i, margin) in margins.into_iter().enumerate() {
            let categorical = [-1.1, 0.3, 0.0][i % 3];
            let sparse = [0.01, 0.02, -0.03][i % 3] * (1.0 + i as f64);
            let expected = 0.1 + i as f64 * 1e-3 + 0.7 * (x(i) - 1.5) * 0.25 + categorical + 2.5 * y(i) + sparse;
            assert!((margin - expected).abs() < 1e-13, "row {i}: {margin} {expected}");
        }
        let (intercept, raw) = model.kind().raw_coefficients(&schema).expect("a linear model has coefficients");
        assert_eq!(raw["x"], 0.7 * 0.25);
        assert_eq!(raw["c=b"], 0.3);
        assert!(intercept.is_some_and(|x| (x - (0.1 - 0.7 * 0.25 * 1.5)).abs() < 1e-15));
    }

    #[test]
    fn tagged_model_is_serialized_like_its_variant() -> serde_json::Result<()> {
        let clusters = ClusterModel { centers: vec![vec![0.5, -1.0]] };
        let value = serde_json::to_value(TaggedModel(clusters.clone()))?;
        assert_eq!(value, serde_json::to_value(Model::Clusters(clusters.clone()))?);
        assert_eq!(serde_json::from_value::<TaggedModel<ClusterModel>>(value)?, TaggedModel(clusters.clone()));
        assert!(serde_json::from_value::<TaggedModel<ClusterModel>>(json!({"trees": clusters})).is_err());
        for tag in [TreeModel::TAG, IsolationModel::TAG, ClusterModel::TAG, NetworkModel::TAG] {
            assert!(KINDS.iter().any(|(variant, _)| variant.to_lowercase() == tag), "no variant is stored as `{tag}`");
        }
        Ok(())
    }

    #[test]
    fn canonical_json_sorts_keys_and_preserves_float_bits() {
        let text = canonical_json(&json!({"b": [1.5, -0.0], "a": {"z": 1, "y": "q\"", "x": null, "w": true}}));
        assert_eq!(text, r#"{"a":{"w":true,"x":null,"y":"q\"","z":1},"b":["f64:3ff8000000000000","f64:8000000000000000"]}"#);
        let (schema, _, model) = mixed_fixture(1);
        assert!(model.check(&schema).is_ok());
        assert!(model.check(&EncodedSchema::default()).is_err());
        assert!(model.canonical_json().starts_with(r#"{"linear":{"coefficients":["f64:3fe6666666666666""#));
    }
}
