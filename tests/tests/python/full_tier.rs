//! The Python test modules that run only in the full tier.

use sheaf_tests::python::{browser_python, cloud_python, older_connect_pythons, spark_python};
use sheaf_tests::tools::report_skip;

use super::{passes, passes_with, passes_with_conda};

#[test]
#[ignore = "full tier"]
fn estimators_pass_check_estimator() {
    passes("test_estimator_checks");
}

#[test]
#[ignore = "full tier"]
fn nested_columns_pass_through_every_operator() {
    passes("test_nested_full");
}

#[test]
#[ignore = "full tier"]
fn sql_trains_and_calls_every_model_type() {
    passes("test_sql_models_full");
}

#[test]
#[ignore = "full tier"]
fn orc_files_from_spark_and_damaged_ones() {
    passes_with(spark_python(), "test_orc_full");
}

#[test]
#[ignore = "full tier"]
fn spark_dialect_matches_a_running_spark() {
    passes_with(spark_python(), "test_spark_dialect_full");
}

#[test]
#[ignore = "full tier"]
fn older_pyspark_clients_are_served() {
    for python in older_connect_pythons() {
        passes_with(&python, "test_pyspark_session");
    }
}

#[test]
#[ignore = "full tier"]
fn pyspark_programs_match_spark_and_its_docstrings() {
    passes_with(spark_python(), "test_pyspark_full");
}

#[test]
#[ignore = "full tier"]
fn pyspark_ml_matches_spark_and_runs_its_examples() {
    passes_with(spark_python(), "test_pyspark_ml_full");
}

#[test]
#[ignore = "full tier"]
fn generated_queries_match_a_running_spark() {
    passes_with(spark_python(), "test_spark_translation_full");
}

#[test]
#[ignore = "full tier"]
fn generated_joins_of_mixed_strategies_match_duckdb() {
    passes("test_join_strategy_full");
}

#[test]
#[ignore = "full tier"]
fn every_aggregate_and_window_function_keeps_the_memory_limit() {
    passes("test_function_memory_full");
}

#[test]
#[ignore = "full tier"]
fn writes_of_wide_rows_keep_the_memory_limit() {
    passes("test_wide_rows_full");
}

#[test]
#[ignore = "full tier"]
fn random_queries_reach_every_rewrite_of_stages() {
    passes("test_random_stages_full");
}

#[test]
#[ignore = "full tier"]
fn tpcds_matches_duckdb() {
    passes("test_tpcds_full");
}

#[test]
#[ignore = "full tier"]
fn forecasts_work_with_searches_and_calendars() {
    passes("test_forecast_full");
}

#[test]
#[ignore = "full tier"]
fn edge_cases_of_sql_operators_match_duckdb() {
    passes("test_sql_operators_full");
}

#[test]
#[ignore = "full tier"]
fn networks_with_replicas_match_synchronous_training() {
    passes("test_networks");
}

#[test]
#[ignore = "full tier"]
fn queries_run_within_their_memory() {
    passes("test_query_memory");
}

#[test]
#[ignore = "full tier"]
fn random_delta_histories_match_deltalake() {
    passes("test_delta_full");
}

#[test]
#[ignore = "full tier"]
fn iceberg_catalogs_authenticate_and_keep_secrets() {
    passes_with_conda("iceberg", "test_iceberg_catalog");
}

#[test]
#[ignore = "full tier"]
fn long_iceberg_histories_match_pyiceberg() {
    passes_with_conda("iceberg", "test_iceberg_full");
}

#[test]
#[ignore = "full tier"]
fn partitions_in_s3_are_overwritten() {
    passes_with_conda("iceberg", "test_partial_overwrites_full");
}

#[test]
#[ignore = "full tier"]
fn workers_infer_the_schemas_of_all_text_formats() {
    passes("test_schema_inference_full");
}

#[test]
#[ignore = "full tier"]
fn sparse_trees_match_dense_ones_in_bounded_memory() {
    passes("test_sparse_full");
}

#[test]
#[ignore = "full tier"]
fn ranks_of_millions_of_rows_take_few_passes() {
    passes("test_ranks_full");
}

#[test]
#[ignore = "full tier"]
fn all_estimators_pass_check_estimator() {
    passes("test_estimator_checks_full");
}

#[test]
#[ignore = "full tier"]
fn many_random_histories_match_polars() {
    passes("test_history_full");
}

#[test]
#[ignore = "full tier"]
fn the_grid_of_imported_models_matches_their_libraries() {
    passes("test_imports_full");
}

#[test]
#[ignore = "full tier"]
fn planning_time_is_linear_in_columns() {
    passes("test_input_limits_full");
}

#[test]
#[ignore = "full tier"]
fn the_full_matrix_of_scoring_inputs() {
    passes("test_scoring_full");
}

#[test]
#[ignore = "full tier"]
fn the_grid_of_generalized_linear_models_matches_statsmodels() {
    passes("test_glm_full");
}

#[test]
#[ignore = "full tier"]
fn recommenders_match_spark_and_implicit() {
    passes_with(spark_python(), "test_recommender_full");
}

#[test]
#[ignore = "full tier"]
fn automl_handles_many_kinds_of_tables() {
    passes("test_automl_full");
}

#[test]
#[ignore = "full tier"]
fn supervised_learners_match_their_peers_on_public_data() {
    passes_with(spark_python(), "test_more_learners_full");
}

#[test]
#[ignore = "full tier"]
fn survival_models_match_lifelines_on_public_data() {
    passes("test_survival_full");
}

#[test]
#[ignore = "full tier"]
fn unsupervised_learners_match_scikit_learn_on_public_data() {
    passes_with(spark_python(), "test_unsupervised_full");
}

#[test]
#[ignore = "full tier"]
fn unsupervised_learners_match_spark() {
    passes_with(spark_python(), "test_unsupervised_spark_full");
}

#[test]
#[ignore = "full tier"]
fn similarity_joins_match_spark() {
    passes_with(spark_python(), "test_similarity_full");
}

#[test]
#[ignore = "full tier"]
fn spark_feature_examples_match() {
    passes_with(spark_python(), "test_spark_examples_features_full");
}

#[test]
#[ignore = "full tier"]
fn spark_supervised_examples_match() {
    passes_with(spark_python(), "test_spark_examples_supervised_full");
}

#[test]
#[ignore = "full tier"]
fn spark_unsupervised_examples_match() {
    passes_with(spark_python(), "test_spark_examples_unsupervised_full");
}

#[test]
#[ignore = "full tier"]
fn every_spark_example_has_a_test() {
    passes_with(spark_python(), "test_spark_examples_index_full");
}

#[test]
#[ignore = "full tier"]
fn autoscaling_through_faults() {
    passes("test_autoscaling_full");
}

#[test]
#[ignore = "full tier"]
fn python_sql_functions_give_one_model_through_faults() {
    passes("test_python_cluster_full");
}

#[test]
#[ignore = "full tier"]
fn python_environments_from_lock_files() {
    passes("test_user_code_full");
}

#[test]
#[ignore = "full tier"]
fn code_is_shipped_with_jobs_and_models_full() {
    passes("test_shipped_code_full");
}

#[test]
#[ignore = "full tier"]
fn embeddings_match_pretrained_references() {
    passes("test_embeddings_full");
}

#[test]
#[ignore = "full tier"]
fn python_functions_and_groups_in_sql_full() {
    passes("test_python_sql_full");
}

#[test]
#[ignore = "full tier"]
fn torch_training_matches_pytorch() {
    passes("test_torch_full");
}

#[test]
#[ignore = "full tier"]
fn torch_trains_custom_tasks() {
    passes("test_torch_tasks_full");
}

#[test]
#[ignore = "full tier"]
fn torch_trains_large_and_sparse_modules() {
    passes("test_torch_large_full");
}

#[test]
#[ignore = "full tier"]
fn torch_recipes_follow_lightning() {
    passes("test_torch_recipes_full");
}

#[test]
#[ignore = "full tier"]
fn torch_modules_give_one_model_through_faults() {
    passes("test_torch_cluster_full");
}

#[test]
#[ignore = "full tier"]
fn keras_training() {
    passes("test_keras_full");
}

#[test]
#[ignore = "full tier"]
fn web_ui_works_in_a_browser() {
    passes_with(browser_python(), "test_ui_full");
}

#[test]
#[ignore = "full tier"]
fn cluster_changes_and_interruptions() {
    passes("test_cluster_changes_full");
}

#[test]
#[ignore = "full tier"]
fn cluster_upgrade_from_the_previous_release() {
    if std::env::var_os("SHEAF_TEST_OLD_PROGRAM").is_none() {
        return report_skip("set SHEAF_TEST_OLD_PROGRAM to the previous release's executable, as deploy/check_release.py does");
    }
    passes_with_conda("kubernetes", "test_cluster_upgrade_full");
}

#[test]
#[ignore = "full tier"]
fn provider_command_from_up_to_down() {
    passes_with(cloud_python(), "test_command_provider_full");
}

#[test]
#[ignore = "full tier"]
fn provider_scripts_for_google_cloud_and_azure_from_up_to_down() {
    passes_with(cloud_python(), "test_cloud_scripts_full");
}

#[test]
#[ignore = "full tier"]
fn provider_kubernetes_changes_from_up_to_down() {
    passes_with_conda("kubernetes", "test_kubernetes_changes_full");
}

#[test]
#[ignore = "full tier"]
fn provider_kubernetes_from_up_to_down() {
    passes_with_conda("kubernetes", "test_kubernetes_provider_full");
}

#[test]
#[ignore = "full tier"]
fn databases_through_restarts_and_daily_scoring() {
    passes_with_conda("databases", "test_databases_full");
}

#[test]
#[ignore = "full tier"]
fn provider_aws_from_up_to_down() {
    passes_with(cloud_python(), "test_aws_provider_full");
}

#[test]
#[ignore = "full tier"]
fn provider_aws_changes_upgrades_and_restores() {
    passes_with(cloud_python(), "test_aws_changes_full");
}

#[test]
#[ignore = "full tier"]
fn provider_aws_boots_a_fresh_system() {
    passes_with(cloud_python(), "test_aws_boot_full");
}

#[test]
#[ignore = "full tier"]
fn successful_jobs_survive_a_power_failure() {
    passes("test_power_failure_full");
}
