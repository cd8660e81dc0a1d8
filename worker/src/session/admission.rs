//! Admission: the worker's side of joining a coordinator, which checks the coordinator's version and its leader term.

use sheaf_cluster_runtime::compatibility::{BuildVersions, VersionMismatch, check_compatibility};
use sheaf_cluster_runtime::leader::TERM_CONFIRMED_KEY;
use tonic::metadata::MetadataMap;

/// Checks the versions that a coordinator reported in the metadata of its response to `JoinCluster`.
pub(super) fn check_coordinator_versions(metadata: &MetadataMap) -> Result<(), VersionMismatch> {
    check_compatibility(Some(&BuildVersions::current()), BuildVersions::read_from(metadata).as_ref())
}

/// Returns whether the coordinator reported that a quorum confirmed its term after the worker asked to join.
pub(super) fn is_term_confirmed(metadata: &MetadataMap) -> bool {
    metadata.contains_key(TERM_CONFIRMED_KEY)
}

/// Keeps a worker that has served one leader from accepting commands of an earlier one.
///
/// All commands of a session come from the term in its `Welcome`, and a worker has one session at a time, so it is
/// enough to check that term.
#[derive(Debug, Default)]
pub(crate) struct TermFence {
    term: u64,
}

impl TermFence {
    /// Returns the term of the last leader that was accepted, or 0.
    pub(super) fn term(&self) -> u64 {
        self.term
    }

    /// Accepts the leader of `term`, or returns the reason not to.
    ///
    /// A deposed leader cannot get a quorum's confirmation. A lower term that has one therefore belongs to a cluster
    /// that was restored from a backup or started again with an empty state, and is accepted.
    pub(super) fn admit(&mut self, term: u64, is_confirmed: bool) -> Result<(), String> {
        if term < self.term && !is_confirmed {
            return Err(format!("the coordinator leads term {term}, but this worker has already served term {}", self.term));
        }
        self.term = term;
        Ok(())
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn an_older_term_is_rejected_unless_a_quorum_confirmed_it() {
        let mut fence = TermFence::default();
        for term in [3, 3, 5] {
            fence.admit(term, false).unwrap();
        }
        assert!(fence.admit(4, false).unwrap_err().contains("already served term 5"));
        assert_eq!(fence.term(), 5);
        fence.admit(1, true).unwrap();
        fence.admit(2, false).unwrap();
    }

    #[test]
    fn a_coordinator_that_reports_no_versions_must_be_upgraded() {
        let mut metadata = MetadataMap::new();
        assert!(check_coordinator_versions(&metadata).unwrap_err().to_string().ends_with("upgrade the coordinators"));
        BuildVersions::current().write_to(&mut metadata);
        check_coordinator_versions(&metadata).unwrap();
    }
}
