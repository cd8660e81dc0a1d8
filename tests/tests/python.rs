//! Runs the tests that are written in Python against the binary that was built here: those of the product in
//! `tests/python`, and those of the Python package in `python/tests`.
//!
//! Each module is one test, because its cases share imports and fixtures. `SHEAF_CASE=NAME` selects cases within a module,
//! and `--nocapture` shows the duration of each.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::path::{Path, PathBuf};
use std::process::Command;

use sheaf_tests::python::{browser_python, cloud_python, connect_python, notebook_python, spark_python};

/// Returns the directories of the product's tests and of the package's tests.
fn list_directories() -> [PathBuf; 2] {
    ["tests/python", "python/tests"].map(|name| Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().join(name))
}

fn passes(module: &str) {
    passes_with(notebook_python(), module);
}

fn passes_with(python: &Path, module: &str) {
    run_module(python, module, &[]);
}

fn run_module(python: &Path, module: &str, options: &[&str]) {
    let directories = list_directories();
    let directory = directories.iter().find(|directory| directory.join(format!("{module}.py")).exists()).unwrap();
    let search_path = [directories[1].parent().unwrap(), &directories[0], &directories[1]];
    let mut tests = Command::new(python);
    tests.args(["-m", "run_module", module]).args(options).current_dir(directory);
    // Bytecode is cached outside the source tree. Without a cache, every test would compile pandas and scikit-learn again.
    let bytecode = Path::new(env!("CARGO_TARGET_TMPDIR")).join("pycache");
    tests.env("PYTHONPATH", std::env::join_paths(search_path).unwrap());
    tests.env("PYTHONPYCACHEPREFIX", bytecode).env_remove("PYTHONDONTWRITEBYTECODE");
    tests.env("SHEAF_PROGRAM", env!("CARGO_BIN_EXE_sheaf-under-test"));
    // The tables are tiny, and idle BLAS and OpenMP threads spin on the cores that the other tests need.
    tests.env("OPENBLAS_NUM_THREADS", "1").env("OMP_NUM_THREADS", "1");
    let output = tests.output().unwrap();
    print!("{}", String::from_utf8_lossy(&output.stdout));
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");
    assert!(stderr.contains("\nOK"), "{stderr}");
}

#[test]
fn data_frames_jobs_models_and_queries() {
    passes("test_sheaf");
}

#[test]
fn the_command_server_scores_like_a_new_process() {
    passes("test_command_server");
}

#[test]
fn documentation_examples_run() {
    passes("test_pages");
}

#[test]
fn serving_works_with_third_party_clients() {
    passes("test_serving");
}

#[test]
fn drift_metrics_match_scipy() {
    passes("test_monitoring");
}

#[test]
fn commands_and_the_package_work_against_a_remote_cluster() {
    passes("test_remote");
}

#[test]
fn scripts_and_subqueries_match_duckdb() {
    passes("test_sql_scripts");
}

#[test]
fn row_positions_and_ordered_and_partitioned_output() {
    passes("test_row_order");
}

#[test]
fn models_in_sql_match_scikit_learn() {
    passes("test_sql_models");
}

#[test]
fn mlflow_integration() {
    passes("test_mlflow");
}

#[test]
fn estimators_interoperate_with_scikit_learn() {
    passes("test_estimators");
}

#[test]
fn hyperparameter_searches_match_scikit_learn() {
    passes("test_tuning");
}

#[test]
fn decisions_slices_and_intervals_match_scikit_learn_fairlearn_and_scipy() {
    passes("test_evaluation");
}

#[test]
fn prediction_intervals_cover_known_noise() {
    passes("test_prediction_intervals");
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
fn command_line_input_and_output() {
    passes("test_command_line");
}

#[test]
fn delta_tables_match_deltalake() {
    passes("test_delta");
}

#[test]
fn drift_of_rare_values_matches_scipy() {
    passes("test_drift");
}

#[test]
#[ignore = "full tier"]
fn estimators_pass_check_estimator() {
    passes("test_estimator_checks");
}

#[test]
fn encoders_and_folds_match_scikit_learn() {
    passes("test_features_and_folds");
}

#[test]
fn file_formats_match_their_writers() {
    passes("test_file_formats");
}

#[test]
fn models_beat_a_constant_or_say_that_they_do_not() {
    passes("test_fit_quality");
}

#[test]
fn boosting_adapts_to_the_table_and_ensembles_are_explained() {
    passes("test_boosting_defaults");
}

#[test]
fn untidy_workbooks_and_old_parquet_files() {
    passes("test_real_files");
}

#[test]
fn row_values_signed_zeros_and_large_lists_in_sql() {
    passes("test_sql_semantics");
}

#[test]
fn nested_data_matches_duckdb_and_scikit_learn() {
    passes("test_nested");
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
fn orc_files_match_pyarrow() {
    passes("test_orc");
}

#[test]
#[ignore = "full tier"]
fn orc_files_from_spark_and_damaged_ones() {
    passes_with(spark_python(), "test_orc_full");
}

#[test]
fn spark_dialect_matches_recorded_answers() {
    passes("test_spark_dialect");
}

#[test]
#[ignore = "full tier"]
fn spark_dialect_matches_a_running_spark() {
    passes_with(spark_python(), "test_spark_dialect_full");
}

#[test]
fn pyspark_programs_run_unchanged() {
    passes_with(connect_python(), "test_pyspark");
}

#[test]
#[ignore = "full tier"]
fn pyspark_programs_match_spark_and_its_docstrings() {
    passes_with(spark_python(), "test_pyspark_full");
}

#[test]
fn pyspark_ml_pipelines_are_fitted_saved_and_served() {
    passes_with(connect_python(), "test_pyspark_ml");
}

#[test]
#[ignore = "full tier"]
fn pyspark_ml_matches_spark_and_runs_its_examples() {
    passes_with(spark_python(), "test_pyspark_ml_full");
}

#[test]
fn spark_dialect_supports_scoring_and_pruning() {
    passes("test_spark_translation");
}

#[test]
#[ignore = "full tier"]
fn generated_queries_match_a_running_spark() {
    passes_with(spark_python(), "test_spark_translation_full");
}

#[test]
fn collection_functions_match_duckdb() {
    passes("test_collection_functions");
}

#[test]
fn workbooks_match_their_writers() {
    passes("test_excel");
}

#[test]
fn runtime_filters_and_stage_reuse_match_duckdb() {
    passes("test_runtime_filters");
}

#[test]
fn join_strategy_is_chosen_per_join() {
    passes("test_join_strategy");
}

#[test]
#[ignore = "full tier"]
fn generated_joins_of_mixed_strategies_match_duckdb() {
    passes("test_join_strategy_full");
}

#[test]
#[ignore = "full tier"]
fn tpcds_matches_duckdb() {
    passes("test_tpcds_full");
}

#[test]
fn data_frames_convert_without_loss() {
    passes("test_frames");
}

#[test]
fn history_matches_polars() {
    passes("test_history");
}

#[test]
fn imported_files_match_their_libraries() {
    passes("test_import_files");
}

#[test]
fn imported_objects_match_their_libraries() {
    passes("test_imports");
}

#[test]
fn oversized_input_is_rejected() {
    passes("test_input_limits");
}

#[test]
fn models_are_promoted_exported_and_monitored() {
    passes("test_model_lifecycle");
}

#[test]
fn predictions_keep_the_order_of_the_frame() {
    passes("test_prediction_order");
}

#[test]
fn all_entry_points_score_the_same_inputs() {
    passes("test_scoring");
}

#[test]
fn forecasts_use_only_the_past() {
    passes("test_forecast");
}

#[test]
#[ignore = "full tier"]
fn forecasts_work_with_searches_and_calendars() {
    passes("test_forecast_full");
}

#[test]
fn target_transforms_match_scikit_learn() {
    passes("test_target_transform");
}

#[test]
fn transform_jobs_match_scikit_learn() {
    passes("test_transform_jobs");
}

#[test]
fn sql_operators_match_duckdb() {
    passes("test_sql_operators");
}

#[test]
#[ignore = "full tier"]
fn edge_cases_of_sql_operators_match_duckdb() {
    passes("test_sql_operators_full");
}

#[test]
fn comparisons_of_casts_match_duckdb() {
    passes("test_cast_comparisons");
}

#[test]
fn workers_compute_exact_ranks_and_duplicates() {
    passes("test_ranks");
}

#[test]
fn workers_infer_schemas() {
    passes("test_schema_inference");
}

#[test]
fn estimators_keep_sparse_input_sparse() {
    passes("test_sparse");
}

#[test]
fn tables_of_many_files_take_few_requests() {
    passes("test_many_files");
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
fn workers_merge_large_partials() {
    passes("test_reduce_scatter");
}

#[test]
fn trees_spill_their_state() {
    passes("test_spilling");
}

#[test]
#[ignore = "full tier"]
fn random_delta_histories_match_deltalake() {
    passes("test_delta_full");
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
fn generalized_linear_models_match_statsmodels() {
    passes("test_glm");
}

#[test]
#[ignore = "full tier"]
fn the_grid_of_generalized_linear_models_matches_statsmodels() {
    passes("test_glm_full");
}

#[test]
fn recommenders_train_and_recommend() {
    passes("test_recommender");
}

#[test]
#[ignore = "full tier"]
fn recommenders_match_spark_and_implicit() {
    passes_with(spark_python(), "test_recommender_full");
}

#[test]
fn automl_and_stacking() {
    passes("test_automl");
}

#[test]
fn messages_suggest_the_next_step() {
    passes("test_hints");
}

#[test]
#[ignore = "full tier"]
fn automl_handles_many_kinds_of_tables() {
    passes("test_automl_full");
}

#[test]
fn supervised_learners_match_their_peers() {
    passes("test_more_learners");
}

#[test]
#[ignore = "full tier"]
fn supervised_learners_match_their_peers_on_public_data() {
    passes_with(spark_python(), "test_more_learners_full");
}

#[test]
fn survival_models_match_lifelines() {
    passes("test_survival");
}

#[test]
#[ignore = "full tier"]
fn survival_models_match_lifelines_on_public_data() {
    passes("test_survival_full");
}

#[test]
fn unsupervised_learners_match_their_peers() {
    passes("test_unsupervised");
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
fn similarity_joins_find_close_pairs() {
    passes("test_similarity");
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
fn autoscaling_usage_and_budgets() {
    passes("test_autoscaling");
}

#[test]
#[ignore = "full tier"]
fn autoscaling_through_faults() {
    passes("test_autoscaling_full");
}

#[test]
fn python_code_on_a_standing_cluster() {
    passes("test_python_cluster");
}

#[test]
#[ignore = "full tier"]
fn python_sql_functions_give_one_model_through_faults() {
    passes("test_python_cluster_full");
}

#[test]
fn python_functions_in_jobs() {
    passes("test_user_code");
}

#[test]
fn python_subprocess_protocol() {
    passes("test_user_code_runner");
}

#[test]
fn notebooks_ship_functions_and_classes() {
    passes("test_user_code_notebooks");
}

#[test]
#[ignore = "full tier"]
fn python_environments_from_lock_files() {
    passes("test_user_code_full");
}

#[test]
fn code_is_shipped_with_jobs_and_models() {
    passes("test_shipped_code");
}

#[test]
#[ignore = "full tier"]
fn code_is_shipped_with_jobs_and_models_full() {
    passes("test_shipped_code_full");
}

#[test]
fn embedding_steps() {
    passes("test_embeddings");
}

#[test]
#[ignore = "full tier"]
fn embeddings_match_pretrained_references() {
    passes("test_embeddings_full");
}

#[test]
fn python_functions_and_groups_in_sql() {
    passes("test_python_sql");
}

#[test]
#[ignore = "full tier"]
fn python_functions_and_groups_in_sql_full() {
    passes("test_python_sql_full");
}

#[test]
fn torch_jobs_are_validated() {
    passes("test_torch");
}

#[test]
#[ignore = "full tier"]
fn torch_training_matches_pytorch() {
    passes("test_torch_full");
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
fn web_ui_api_matches_its_description() {
    passes("test_ui");
}

#[test]
#[ignore = "full tier"]
fn web_ui_works_in_a_browser() {
    passes_with(browser_python(), "test_ui_full");
}

#[test]
fn provider_local_from_up_to_down() {
    passes("test_cluster_up");
}

#[test]
#[ignore = "full tier"]
fn provider_command_from_up_to_down() {
    passes_with(cloud_python(), "test_command_provider_full");
}

#[test]
#[ignore = "full tier"]
fn provider_kubernetes_from_up_to_down() {
    passes_with(cloud_python(), "test_kubernetes_provider_full");
}

#[test]
#[ignore = "full tier"]
fn provider_aws_from_up_to_down() {
    passes_with(cloud_python(), "test_aws_provider_full");
}

#[test]
#[ignore = "full tier"]
fn successful_jobs_survive_a_power_failure() {
    passes("test_power_failure_full");
}

#[test]
#[ignore = "full tier"]
fn the_full_tier_cases_of_the_other_modules() {
    for path in
        list_directories().iter().flat_map(|directory| std::fs::read_dir(directory).unwrap()).map(|entry| entry.unwrap().path())
    {
        let module = path.file_stem().unwrap().to_str().unwrap();
        if module.starts_with("test_") && std::fs::read_to_string(&path).unwrap().contains("_in_full_tier(") {
            run_module(notebook_python(), module, &["--full-tier"]);
        }
    }
}

#[test]
fn every_python_test_module_is_run() {
    for entry in list_directories().iter().flat_map(|directory| std::fs::read_dir(directory).unwrap()) {
        let name = entry.unwrap().file_name().into_string().unwrap();
        if let Some(module) = name.strip_suffix(".py").filter(|module| module.starts_with("test_")) {
            let argument = format!("\"{module}\");");
            assert!(include_str!("python.rs").contains(&argument), "add a test that runs {module}");
        }
    }
}
