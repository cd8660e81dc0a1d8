//! The Python test modules of the default tier for running a cluster: `sheaf cluster up`, the providers, the autoscaler,
//! remote access, credentials, metrics and faults.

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

#[test]
fn stage_metrics_match_the_sizes_of_files_and_rows() {
    passes("test_stage_metrics");
}

#[test]
fn commands_and_the_package_work_against_a_remote_cluster() {
    passes("test_remote");
}

#[test]
fn alerts_reach_a_webhook_in_each_format() {
    passes("test_alerts");
}

#[test]
fn cloud_credentials_are_found() {
    passes("test_credentials");
}

#[test]
fn jobs_survive_broken_requests_full_disks_and_slow_triggers() {
    passes("test_cluster_faults");
}

#[test]
fn python_code_on_a_standing_cluster() {
    passes("test_python_cluster");
}

#[test]
fn code_is_shipped_with_jobs_and_models() {
    passes("test_shipped_code");
}
