//! Partial results, which are merged along the reduction tree.

/// A partial result that can be merged with its neighbor in the reduction tree.
///
/// Merging must be deterministic. It need not be commutative or associative, because the shape of the tree is fixed.
pub trait MergeablePartial {
    /// Merges the right neighbor into `self`, which is the left one.
    fn merge(&mut self, right: Self);

    /// Converts the value to the form in which it is sent, without changing its meaning. It is called after the last
    /// local merge.
    fn prepare_to_send(&mut self) {}
}

impl<T: MergeablePartial> MergeablePartial for Option<T> {
    #[inline]
    fn merge(&mut self, right: Self) {
        match (self.as_mut(), right) {
            (Some(left), Some(right)) => left.merge(right),
            (None, right) => *self = right,
            (Some(_), None) => {}
        }
    }
}

impl<T: MergeablePartial> MergeablePartial for [Option<T>; 3] {
    #[inline]
    fn merge(&mut self, right: Self) {
        self.iter_mut().zip(right).for_each(|(l, r)| l.merge(r));
    }
}

impl<T: MergeablePartial> MergeablePartial for Vec<Option<T>> {
    #[inline]
    fn merge(&mut self, right: Self) {
        self.iter_mut().zip(right).for_each(|(l, r)| l.merge(r));
    }
}

impl MergeablePartial for u64 {
    #[inline]
    fn merge(&mut self, right: Self) {
        *self += right;
    }
}
