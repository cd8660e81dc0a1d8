//! Feature lineage: the prepared columns from which a pipeline computes each feature.

use std::collections::{BTreeMap, BTreeSet};

use sheaf_learn::explain::feature_group::FeatureGroup;

use crate::features::FeatureOp;
use crate::fitted::fitted_pipeline::FeaturePipeline;

impl FeaturePipeline {
    /// Groups the features by their input columns. Inputs that a feature combines form one group.
    pub fn group_features_by_input(&self) -> Vec<FeatureGroup> {
        self.group_features(|a, b| !a.is_disjoint(b))
    }

    /// Groups the features that have exactly the same input columns.
    pub(crate) fn group_features_by_lineage(&self) -> Vec<FeatureGroup> {
        self.group_features(|a, b| a == b)
    }

    fn group_features(&self, is_related: impl for<'a> Fn(&BTreeSet<&'a str>, &BTreeSet<&'a str>) -> bool) -> Vec<FeatureGroup> {
        let lineage = self.trace_inputs();
        let mut groups: Vec<(BTreeSet<&str>, Vec<usize>)> = Vec::new();
        for (index, feature) in self.schema.features.iter().enumerate() {
            let mut inputs = lineage.get(feature.name.as_str()).cloned().unwrap_or_default();
            let mut features = vec![index];
            while let Some(position) = groups.iter().position(|(other, _)| is_related(other, &inputs)) {
                let (other_inputs, other_features) = groups.remove(position);
                inputs.extend(other_inputs);
                features.extend(other_features);
            }
            features.sort_unstable();
            // A feature without inputs is a constant.
            if !inputs.is_empty() {
                groups.push((inputs, features));
            }
        }
        groups.into_iter().map(|(inputs, features)| FeatureGroup { name: Vec::from_iter(inputs).join(" + "), features }).collect()
    }

    /// Returns the inputs behind each column after the last step.
    fn trace_inputs(&self) -> BTreeMap<&str, BTreeSet<&str>> {
        let mut lineage: BTreeMap<&str, BTreeSet<&str>> =
            self.inputs.iter().map(|(name, _)| (name.as_str(), BTreeSet::from([name.as_str()]))).collect();
        for op in self.steps.iter().flat_map(|step| &step.ops) {
            let sources: Vec<BTreeSet<&str>> =
                op.reads().into_iter().map(|name| lineage.get(name).cloned().unwrap_or_default()).collect();
            if matches!(op, FeatureOp::Rename(_)) {
                lineage.extend(op.writes().into_iter().zip(sources));
            } else {
                let inputs: BTreeSet<&str> = sources.into_iter().flatten().collect();
                lineage.extend(op.writes().into_iter().map(|name| (name, inputs.clone())));
            }
        }
        lineage
    }
}
