//! What learning leaves: models that score encoded shards. The bits of a prediction depend on the
//! row and the model alone: not on the batch, the level or the machine.

mod linear;

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::algorithm::LearnError;
use crate::clusters::model::ClusterModel;
use crate::decision::{DecidedModel, EVEN};
use crate::isolation::model::IsolationModel;
use crate::kernels::Level;
use crate::networks::NetworkModel;
use crate::shard::{EncodedShard, FeatureKind, Schema};
use crate::target_transform::TransformedModel;
pub use crate::task::Task;
use crate::trees::importance::Importance;
use crate::trees::model::TreeModel;

pub use linear::{LinearModel, SoftmaxModel};

/// Makes the sum of all kinds: a line each.
macro_rules! kinds {
    ($(#[doc = $doc:literal] $name:ident($kind:ty),)*) => {
        /// Every kind: its name in [`Model`], and its comment there.
        pub const KINDS: &[(&str, &str)] = &[$((stringify!($name), $doc),)*];

        /// A model of any kind.
        #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub enum Model {
            $(#[doc = $doc] $name($kind),)*
        }

        impl Model {
            /// The name of its kind in [`KINDS`].
            pub fn kind_name(&self) -> &'static str {
                match self {
                    $(Model::$name(_) => stringify!($name),)*
                }
            }

            /// What the model says of itself.
            pub fn kind(&self) -> &dyn Kind {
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
    /// A linear score for each class.
    Softmax(SoftmaxModel),
    /// Trees whose leaves add up.
    Trees(TreeModel),
    /// Trees of path lengths.
    Isolation(IsolationModel),
    /// Centres of clusters.
    Clusters(ClusterModel),
    /// Layers of a neural network.
    Network(NetworkModel),
    /// A model of two classes with a calibration or a threshold of its own.
    Decided(DecidedModel),
    /// A regression model of a transformed target, whose predictions are converted back.
    Transformed(TransformedModel),
}

/// What a kind of model must say; everything else is the same for all.
pub trait Kind {
    /// What it predicts.
    fn task(&self) -> Task;

    /// Whether it belongs to the schema.
    ///
    /// # Errors
    /// It does not, or is damaged.
    fn check(&self, schema: &Schema) -> Result<(), LearnError>;

    /// Ready to score shards that follow the schema it was checked against: what is the same for all rows is computed once.
    fn open(&self, level: Level, schema: &Schema) -> Box<dyn Score>;

    /// Coefficients by slot name on the scale of the columns before the schema's shift and scale, and the intercept. For display;
    /// scoring never uses them. `None` for kinds that have none.
    fn raw_coefficients(&self, _schema: &Schema) -> Option<(Option<f64>, BTreeMap<String, f64>)> {
        None
    }

    /// What each feature that is split on counts for, by its name. `None` for models without splits.
    fn importances(&self, _schema: &Schema) -> Option<BTreeMap<String, Importance>> {
        None
    }

    /// The centres of clusters by slot name, on the scale of the columns before the schema's shift and scale. For display. `None` for models
    /// without clusters.
    fn centres(&self, _schema: &Schema) -> Option<Vec<BTreeMap<String, f64>>> {
        None
    }

    /// Predictions above it are anomalies; `None` for models that do not say.
    fn threshold(&self) -> Option<f64> {
        None
    }
}

/// A model that was opened. Shared by threads.
pub trait Score: Send + Sync {
    /// Scores of some rows of a shard before they become predictions, the shard's offsets included: [`Model::outputs`] for each row, row
    /// after row. Of linear models these are linear predictors, of isolation forests mean path lengths.
    ///
    /// # Panics
    /// If the shard does not follow the schema: encoding makes both.
    fn margins(&self, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64>;

    /// Turns such scores into predictions.
    fn link(&self, scores: &mut [f64]);

    /// The probability of the positive class, the mean, the probabilities of all classes in the order of the schema's classes, or the cluster and the
    /// distance to its centre: [`Model::outputs`] for each row, row after row. A row with a missing value that the model cannot take is NaN.
    ///
    /// # Panics
    /// As [`Score::margins`].
    fn predict(&self, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
        let mut out = self.margins(shard, rows);
        self.link(&mut out);
        out
    }
}

/// What any learner leaves; a learner's own result may say more.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Fitted {
    /// The model.
    pub model: Model,
    /// Accepted steps of an optimizer, or trees.
    pub iterations: u32,
    /// Whether the fit ended where it should.
    pub converged: bool,
    /// Weighted mean loss of the training rows, without penalties; absent where nothing is lost.
    #[serde(default)]
    pub loss: Option<f64>,
    /// What the user should know.
    pub warnings: Vec<String>,
    /// Of linear models what each feature adds to each score on average: [`crate::explain::linear::expected`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub expected: Vec<f64>,
}

impl Model {
    /// What the model predicts.
    pub fn task(&self) -> Task {
        self.kind().task()
    }

    /// The model as it was trained, without calibration, threshold or target transform.
    pub fn bare(&self) -> &Model {
        match self {
            Model::Decided(decided) => &decided.model,
            Model::Transformed(transformed) => &transformed.model,
            model => model,
        }
    }

    /// The probability from which a row is predicted to be of the positive one of two classes.
    pub fn cut(&self) -> f64 {
        if let Model::Decided(decided) = self { decided.threshold } else { EVEN }
    }

    /// Numbers that a row is predicted as: one, a probability for each class, or a cluster and a distance.
    pub fn outputs(&self, schema: &Schema) -> usize {
        match self.task() {
            Task::Regression | Task::Binary | Task::Ranking | Task::Anomaly => 1,
            Task::Multiclass => schema.classes.len(),
            Task::Cluster => 2,
        }
    }

    /// Whether the model belongs to the schema.
    ///
    /// # Errors
    /// It does not, or is damaged.
    pub fn check(&self, schema: &Schema) -> Result<(), LearnError> {
        self.kind().check(schema)
    }

    /// Ready to score at the widest level of this machine; see [`Kind::open`].
    pub fn open(&self, schema: &Schema) -> Box<dyn Score> {
        self.kind().open(Level::detect(), schema)
    }

    /// Predictions of some rows of a shard by a model that is opened for them alone; see [`Score::predict`].
    ///
    /// # Panics
    /// If the shard does not follow the schema or the model does not ([`Model::check`]): encoding makes both.
    pub fn predict(&self, schema: &Schema, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
        self.open(schema).predict(shard, rows)
    }

    /// Which of these predictions are anomalies; `None` for models that do not say.
    pub fn anomalies(&self, predictions: &[f64]) -> Option<Vec<bool>> {
        self.kind().threshold().map(|threshold| predictions.iter().map(|score| *score > threshold).collect())
    }

    /// The text that is hashed: sorted keys, no spaces, every float as the 16 hex digits of its bits.
    pub fn canonical_json(&self) -> String {
        let value = serde_json::to_value(self).expect("a model is plain data");
        canonical_json(&value)
    }
}

/// The class that a row is predicted to have: the number of its greatest probability, of equal ones the first.
pub fn likeliest(probabilities: &[f64]) -> usize {
    let mut best = 0;
    for (class, p) in probabilities.iter().enumerate() {
        if *p > probabilities[best] {
            best = class;
        }
    }
    best
}

/// Shift and scale of every slot of a schema; 0 and 1 where the column takes none.
pub fn affine(schema: &Schema) -> (Vec<f64>, Vec<f64>) {
    let width = schema.width();
    let (mut shifts, mut scales) = (Vec::with_capacity(width), Vec::with_capacity(width));
    for feature in &schema.features {
        let (shift, scale) = match feature.kind {
            FeatureKind::Numeric { shift, scale } => (shift, scale),
            _ => (0.0, 1.0),
        };
        shifts.resize(shifts.len() + feature.kind.width(), shift);
        scales.resize(scales.len() + feature.kind.width(), scale);
    }
    (shifts, scales)
}

/// Canonical text of a JSON value: keys sorted bytewise, no spaces, floats as `"f64:"` and 16 hex digits
/// of their bits, whole numbers as they are.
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
        plain => out.push_str(&plain.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shard::{Column, Feature};
    use serde_json::json;

    /// A numeric f32 and f64 column, categories and a sparse one.
    fn mixed(rows: usize) -> (Schema, EncodedShard, Model) {
        let names = vec!["a".to_string(), "b".to_string()];
        let schema = Schema {
            features: vec![
                Feature { name: "x".into(), kind: FeatureKind::Numeric { shift: 1.5, scale: 0.25 } },
                Feature { name: "c".into(), kind: FeatureKind::Slots { names } },
                Feature { name: "y".into(), kind: FeatureKind::Numeric { shift: 0.0, scale: 1.0 } },
                Feature { name: "h".into(), kind: FeatureKind::Sparse { width: 3 } },
            ],
            classes: vec!["no".into(), "yes".into()],
        };
        let shard = EncodedShard {
            index: 0,
            rows,
            bounds: [0, rows, rows, rows],
            columns: vec![
                Column::F32((0..rows).map(|i| (i * 7 % 13) as f32 * 0.37).collect()),
                Column::Code((0..rows).map(|i| [0, 1, u32::MAX][i % 3]).collect()),
                Column::F64((0..rows).map(|i| (i * 11 % 17) as f64 * 0.1 - 0.8).collect()),
                Column::Sparse {
                    offsets: (0..=rows as u32).collect(),
                    entries: (0..rows).map(|i| ((i % 3) as u32, 1.0 + i as f32)).collect(),
                },
            ],
            offset: Some((0..rows).map(|i| i as f64 * 1e-3).collect()),
            ..Default::default()
        };
        let coefficients = vec![0.7, -1.1, 0.3, 2.5, 0.01, 0.02, -0.03];
        (schema, shard, Model::Linear(LinearModel { task: Task::Binary, intercept: 0.1, coefficients }))
    }

    #[test]
    fn a_prediction_depends_on_its_row_alone() {
        let (schema, shard, model) = mixed(1300);
        let whole = model.predict(&schema, &shard, 0..1300);
        for level in Level::available() {
            let opened = model.kind().open(level, &schema);
            for batch in [1, 7, 512, 1111] {
                let mut parts = Vec::new();
                let mut at = 0;
                while at < 1300 {
                    let end = 1300.min(at + batch);
                    parts.extend(opened.predict(&shard, at..end));
                    at = end;
                }
                assert!(parts.iter().zip(&whole).all(|(a, b)| a.to_bits() == b.to_bits()), "{} {batch}", level.name());
            }
        }
    }

    #[test]
    fn a_margin_is_what_the_formula_says() {
        let (schema, shard, model) = mixed(30);
        let margins = model.open(&schema).margins(&shard, 0..30);
        let x = |i: usize| f64::from((i * 7 % 13) as f32 * 0.37);
        let y = |i: usize| (i * 11 % 17) as f64 * 0.1 - 0.8;
        for (i, margin) in margins.into_iter().enumerate() {
            let slot = [-1.1, 0.3, 0.0][i % 3];
            let sparse = [0.01, 0.02, -0.03][i % 3] * (1.0 + i as f64);
            let want = 0.1 + i as f64 * 1e-3 + 0.7 * (x(i) - 1.5) * 0.25 + slot + 2.5 * y(i) + sparse;
            assert!((margin - want).abs() < 1e-13, "row {i}: {margin} {want}");
        }
        let (intercept, raw) = model.kind().raw_coefficients(&schema).expect("it is linear");
        assert_eq!(raw["x"], 0.7 * 0.25);
        assert_eq!(raw["c=b"], 0.3);
        assert!(intercept.is_some_and(|x| (x - (0.1 - 0.7 * 0.25 * 1.5)).abs() < 1e-15));
    }

    #[test]
    fn canonical_text_sorts_and_keeps_bits() {
        let text = canonical_json(&json!({"b": [1.5, -0.0], "a": {"z": 1, "y": "q\"", "x": null, "w": true}}));
        assert_eq!(text, r#"{"a":{"w":true,"x":null,"y":"q\"","z":1},"b":["f64:3ff8000000000000","f64:8000000000000000"]}"#);
        let (schema, _, model) = mixed(1);
        assert!(model.check(&schema).is_ok());
        assert!(model.check(&Schema::default()).is_err());
        assert!(model.canonical_json().starts_with(r#"{"linear":{"coefficients":["f64:3fe6666666666666""#));
    }
}
