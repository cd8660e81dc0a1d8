//! Feature lineage: traces a final feature back through the fitted operations.
//!
//! The trace determines how the feature is encoded, and which trailing affine transforms can be *folded*. A folded
//! transform is not applied to the stored column. Its shift and scale are recorded in the feature schema, and the
//! learner's kernels apply them.

use std::collections::{BTreeSet, HashMap};

use sheaf_job_spec::features::op::TermIndex;
use sheaf_job_spec::features::{FeatureOp, FittedStep};
use sheaf_learn_core::shard::{EncodedFeature, FeatureKind};

/// Indices, counted over all steps, of the affine operations that are folded into the kernels.
pub(crate) type FoldedOps = BTreeSet<usize>;

/// A feature's encoding, and the affine operations folded into it.
pub(crate) struct TracedFeature {
    pub feature: EncodedFeature,
    pub folded: Vec<usize>,
}

/// The operations of the fitted steps, indexed by the columns that they read or write.
pub(crate) struct FeatureLineage<'a> {
    ops: Vec<&'a FeatureOp>,
    ops_by_column: HashMap<&'a str, Vec<usize>>,
    /// The indices of the rename operations.
    renames: Vec<usize>,
}

impl<'a> FeatureLineage<'a> {
    pub(crate) fn new(steps: &'a [FittedStep]) -> Self {
        let ops: Vec<&FeatureOp> = steps.iter().flat_map(|step| &step.ops).collect();
        let (mut ops_by_column, mut renames) = (HashMap::<&str, Vec<usize>>::new(), Vec::new());
        for (index, op) in ops.iter().enumerate() {
            if matches!(op, FeatureOp::Rename(_)) {
                renames.push(index);
                continue;
            }
            for column in op.reads().into_iter().chain(op.writes()) {
                ops_by_column.entry(column).or_default().push(index);
            }
        }
        Self { ops, ops_by_column, renames }
    }

    /// Returns the last operation before index `before` that reads or writes `column`, or is a rename.
    fn previous_op(&self, column: &str, before: usize) -> Option<usize> {
        let last = |indices: &Vec<usize>| indices[..indices.partition_point(|index| *index < before)].last().copied();
        last(&self.renames).max(self.ops_by_column.get(column).and_then(last))
    }

    /// Traces the feature `name` back to the operation that determines its encoding.
    pub(crate) fn trace_feature(&self, name: &str) -> TracedFeature {
        let encoded = |kind| TracedFeature { feature: EncodedFeature { name: name.to_string(), kind }, folded: Vec::new() };
        let (mut current, mut before) = (name, self.ops.len());
        let (mut shift, mut scale) = (0.0_f64, 1.0_f64);
        let mut folded = Vec::new();
        while let Some(index) = self.previous_op(current, before) {
            before = index;
            match self.ops[index] {
                FeatureOp::Rename(names) => {
                    if let Some((old, _)) = names.iter().find(|(_, new)| new == current) {
                        current = old;
                    }
                }
                FeatureOp::OneHot(one_hot) => return encoded(FeatureKind::Categorical { names: one_hot.names.clone() }),
                FeatureOp::Hash(hash_op) if hash_op.output == current => {
                    return encoded(FeatureKind::Sparse { width: hash_op.size });
                }
                FeatureOp::SparseVector { size, .. } => return encoded(FeatureKind::Sparse { width: *size }),
                FeatureOp::BagOfWords(words) => {
                    return encoded(match &words.terms {
                        TermIndex::Vocabulary(terms) => FeatureKind::BagOfWords { names: terms.clone() },
                        TermIndex::Hashed { size, .. } => FeatureKind::Sparse { width: *size },
                    });
                }
                FeatureOp::Affine(first) => {
                    // Compose the transforms: `(x - s1) * k1` followed by `(y - s2) * k2` is `(x - (s1 + s2 / k1)) *
                    // (k1 * k2)`.
                    let composed = (compose_shift(first.shift, first.scale, shift), first.scale * scale);
                    // Stop folding if the composed shift or scale would not be finite.
                    if !(composed.0.is_finite() && composed.1.is_finite()) {
                        break;
                    }
                    (shift, scale) = composed;
                    folded.push(index);
                }
                // This operation creates the column or reads its current values, so nothing earlier can be folded.
                _ => break,
            }
        }
        TracedFeature { feature: EncodedFeature { name: name.to_string(), kind: FeatureKind::Numeric { shift, scale } }, folded }
    }
}

/// Returns the shift of an affine transform that is followed by another one with the shift `later_shift`.
fn compose_shift(shift: f64, scale: f64, later_shift: f64) -> f64 {
    if later_shift == 0.0 { shift } else { shift + later_shift / scale }
}

#[cfg(test)]
mod tests {
    use sheaf_job_spec::features::op::{AffineOp, SqlColumn};
    use sheaf_table_spec::feature_type::FeatureType;

    use super::*;

    fn step(op: FeatureOp) -> FittedStep {
        FittedStep { id: "s".into(), key_path: "features[0]".into(), ops: vec![op] }
    }

    fn affine(column: &str, shift: f64, scale: f64) -> FittedStep {
        step(FeatureOp::Affine(AffineOp { column: column.into(), shift, scale }))
    }

    fn sql(column: &str, reads: &[&str]) -> FittedStep {
        let reads = reads.iter().map(|r| r.to_string()).collect();
        let (expression, params) = (String::new(), Default::default());
        step(FeatureOp::Sql(SqlColumn { column: column.into(), expression, params, reads, data_type: FeatureType::Float64 }))
    }

    /// Checks the shift, the scale and the number of folded operations of the feature `x`.
    fn check(steps: &[FittedStep], shift: f64, scale: f64, folded: usize) {
        let traced = FeatureLineage::new(steps).trace_feature("x");
        assert_eq!(traced.feature.kind, FeatureKind::Numeric { shift, scale });
        assert_eq!(traced.folded.len(), folded);
    }

    #[test]
    fn trailing_affine_steps_fold() {
        check(&[affine("x", 3.0, 0.5)], 3.0, 0.5, 1);
        check(&[affine("x", 3.0, 0.5), affine("x", 1.0, 4.0)], 5.0, 2.0, 2);
        check(&[affine("y", 3.0, 0.5)], 0.0, 1.0, 0);
    }

    #[test]
    fn affine_step_read_by_a_later_step_is_not_folded() {
        check(&[affine("x", 3.0, 0.5), sql("z", &["x"])], 0.0, 1.0, 0);
        check(&[affine("x", 3.0, 0.5), sql("z", &["x"]), affine("x", 1.0, 2.0)], 1.0, 2.0, 1);
        check(&[affine("x", 3.0, 0.5), sql("x", &["x"])], 0.0, 1.0, 0);
    }

    #[test]
    fn renames_are_followed() {
        let rename = |old: &str, new: &str| step(FeatureOp::Rename(vec![(old.into(), new.into())]));
        check(&[affine("a", 3.0, 0.5), rename("a", "x")], 3.0, 0.5, 1);
        check(&[affine("x", 3.0, 0.5), rename("a", "b")], 3.0, 0.5, 1);
    }

    #[test]
    fn constant_column_keeps_zero_scale() {
        check(&[affine("x", 3.0, 0.0), affine("x", 0.0, 0.0)], 3.0, 0.0, 2);
        check(&[affine("x", 3.0, 0.0), affine("x", 1.0, 2.0)], 1.0, 2.0, 1);
    }
}
