//! The Python test modules of the default tier for `sheaf cluster up`, the providers and the autoscaler.

use sheaf_tests::python::cloud_python;

use super::{passes, passes_with, passes_with_conda};

#[test]
fn autoscaling_usage_and_budgets() {
    passes("test_autoscaling");
}

#[test]
fn outdated_workers_failed_launches_and_spending_limits() {
    passes("test_fleet");
}

#[test]
fn provider_local_from_up_to_down() {
    passes("test_cluster_up");
}

#[test]
fn cluster_rollback_and_restore() {
    passes("test_cluster_changes");
}

#[test]
fn provider_aws_launches_a_worker() {
    passes_with(cloud_python(), "test_aws_provider");
}

#[test]
fn provider_kubernetes_launches_a_worker() {
    passes_with_conda("kubernetes", "test_kubernetes_provider");
}

#[test]
fn only_dead_or_own_files_are_deleted() {
    passes("test_deletion");
}
