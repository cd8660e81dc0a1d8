//! From the probabilities of two classes to decisions: `scores` sums up rows that a model has not seen, `calibration` and `threshold`
//! are chosen from that, and a [`DecidedModel`] keeps both, so that every prediction uses them.

pub mod calibration;
pub mod scores;
pub mod threshold;

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use self::calibration::Calibration;
use crate::algorithm::LearnError;
use crate::kernels::Level;
use crate::model::{Kind, Model, Score, Task};
use crate::shard::{EncodedShard, Schema};
use crate::trees::importance::Importance;

/// The threshold that nobody chose.
pub const EVEN: f64 = 0.5;

/// A model of two classes with what was chosen after its training.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DecidedModel {
    /// As it was trained.
    pub model: Box<Model>,
    /// What becomes of its probabilities.
    pub calibration: Option<Calibration>,
    /// The calibrated probability from which a row is predicted positive.
    pub threshold: f64,
}

/// A model with this calibration and threshold in the place of its own.
pub fn decided(model: &Model, calibration: Option<Calibration>, threshold: f64) -> Model {
    let model = model.bare().clone();
    if calibration.is_none() && threshold == EVEN {
        return model;
    }
    Model::Decided(DecidedModel { model: Box::new(model), calibration, threshold })
}

struct Calibrated(Box<dyn Score>, Calibration);

impl Score for Calibrated {
    fn margins(&self, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
        self.0.margins(shard, rows)
    }

    fn link(&self, scores: &mut [f64]) {
        self.0.link(scores);
        scores.iter_mut().for_each(|score| *score = self.1.apply(*score));
    }
}

impl Kind for DecidedModel {
    fn task(&self) -> Task {
        Task::Binary
    }

    fn check(&self, schema: &Schema) -> Result<(), LearnError> {
        if self.model.task() != Task::Binary || self.calibration.as_ref().is_some_and(|calibration| !calibration.is_whole()) {
            return Err(LearnError::Data("the model is damaged: its threshold or calibration does not fit it".into()));
        }
        self.model.check(schema)
    }

    fn open(&self, level: Level, schema: &Schema) -> Box<dyn Score> {
        let opened = self.model.kind().open(level, schema);
        match &self.calibration {
            Some(calibration) => Box::new(Calibrated(opened, calibration.clone())),
            None => opened,
        }
    }

    fn raw_coefficients(&self, schema: &Schema) -> Option<(Option<f64>, BTreeMap<String, f64>)> {
        self.model.kind().raw_coefficients(schema)
    }

    fn importances(&self, schema: &Schema) -> Option<BTreeMap<String, Importance>> {
        self.model.kind().importances(schema)
    }
}
