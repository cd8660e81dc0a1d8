//! The fitted feature pipeline that a model stores: its steps, its feature schema and its target.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde::{Deserialize, Serialize};
use sheaf_job_spec::features::python::PythonOp;
use sheaf_learn_core::shard::EncodedSchema;

use crate::features::{FeatureOp, FeatureType, FittedStep};
use crate::roles::target::TargetSpec;

/// A fitted pipeline that transforms prepared rows into features.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FeaturePipeline {
    /// The fitted steps, pruned to the operations that some feature needs.
    pub steps: Vec<FittedStep>,
    /// The output features. Trailing affine steps are folded into their shift and scale.
    pub schema: EncodedSchema,
    /// The target, if there is one.
    pub target: Option<TargetSpec>,
    /// Prepared columns that the features need: name and type.
    pub inputs: Vec<(String, String)>,
    /// Prepared column added to the linear predictor, in training and scoring.
    pub offset: Option<String>,
    /// The features that the model reads as keys: for example, the user and the item of a recommender, or the raw texts
    /// and images of a user's network.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub identifiers: Vec<String>,
    /// The target columns of the task `custom`, if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub raw_targets: Option<RawTargets>,
}

/// The keys in a pipeline's schema that only training and evaluation encode.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RawTargets {
    /// Their names.
    pub columns: Vec<String>,
    /// The prepared columns that they need, and the other features do not.
    pub inputs: Vec<(String, FeatureType)>,
}

impl FeaturePipeline {
    /// Returns a pipeline that computes the features of several, and the range of features of each. They must have the same
    /// target and offset. Equal pipelines share their features.
    ///
    /// # Panics
    /// Panics if there are none.
    pub fn concatenate(pipelines: &[Self]) -> (Self, Vec<Range<usize>>) {
        let inputs: BTreeMap<String, String> = pipelines.iter().flat_map(|pipeline| pipeline.inputs.clone()).collect();
        let mut combined = Self { inputs: Vec::from_iter(inputs), ..pipelines[0].clone() };
        let create_step = |ops: Vec<FeatureOp>| FittedStep { id: "stack".into(), key_path: "tune.stack".into(), ops };
        let copy_inputs = |pipeline: &Self, from: &str, to: &str| {
            let copy =
                |(name, data_type)| FeatureOp::Copy { column: format!("{name}{from}"), output: format!("{name}{to}"), data_type };
            create_step(pipeline.typed_inputs().into_iter().map(copy).collect())
        };
        // Steps change columns in place, so each pipeline starts from a copy of the inputs and renames its results.
        (combined.steps, combined.schema.features) = (vec![copy_inputs(&combined, "", " [ensemble input]")], Vec::new());
        let mut ranges: Vec<Range<usize>> = Vec::new();
        for (index, pipeline) in pipelines.iter().enumerate() {
            if let Some(same) = pipelines[..index].iter().position(|earlier| earlier == pipeline) {
                ranges.push(ranges[same].clone());
                continue;
            }
            let (start, mut renames) = (combined.schema.features.len(), Vec::new());
            for mut feature in pipeline.schema.features.iter().cloned() {
                let name = format!("{} [member {}]", feature.name, index + 1);
                renames.push((std::mem::replace(&mut feature.name, name.clone()), name));
                combined.schema.features.push(feature);
            }
            combined.steps.push(copy_inputs(pipeline, " [ensemble input]", ""));
            combined.steps.extend(pipeline.steps.iter().cloned().chain([create_step(vec![FeatureOp::Rename(renames)])]));
            ranges.push(start..combined.schema.features.len());
        }
        (combined, ranges)
    }

    /// Returns the prepared columns that only [`Self::raw_targets`] need.
    pub fn raw_target_inputs(&self) -> impl Iterator<Item = &(String, FeatureType)> {
        self.raw_targets.iter().flat_map(|targets| &targets.inputs)
    }

    /// Returns the operations that call Python.
    pub fn python_ops(&self) -> impl Iterator<Item = &PythonOp> {
        self.steps.iter().flat_map(|step| &step.ops).filter_map(|op| match op {
            FeatureOp::Python(python) => Some(&**python),
            _ => None,
        })
    }

    /// Returns whether computing the features runs Python code.
    pub fn runs_python(&self) -> bool {
        self.python_ops().next().is_some()
    }

    /// Returns the sorted hashes of the documents with the steps' code, lock files and pretrained models.
    pub fn python_documents(&self) -> Vec<String> {
        let mut hashes = BTreeSet::<&String>::new();
        for op in self.python_ops() {
            hashes.extend(op.environment.document_hashes());
            hashes.extend(op.function.bundles().iter().flat_map(|bundle| &bundle.parts));
        }
        hashes.into_iter().cloned().collect()
    }

    /// Returns an upper bound for the default number of rows per shard, if a step runs a pretrained model.
    pub fn max_shard_rows(&self) -> Option<u32> {
        self.python_ops().filter_map(|op| op.function.max_shard_rows()).min()
    }

    /// Drops the cross-fitting tables, which only training rows need. This is the form stored in a model.
    #[must_use]
    pub fn for_scoring(mut self) -> Self {
        for op in self.steps.iter_mut().flat_map(|step| &mut step.ops) {
            if let FeatureOp::CategoryLookup(table) = op {
                table.cross_fitting = None;
            }
        }
        self
    }

    /// Returns [`Self::inputs`] with parsed types. An input with an unknown type is omitted, which causes an error when
    /// the encoding specification is compiled.
    pub(crate) fn typed_inputs(&self) -> Vec<(String, FeatureType)> {
        self.inputs.iter().filter_map(|(name, ty)| Some((name.clone(), FeatureType::parse(ty)?))).collect()
    }
}
