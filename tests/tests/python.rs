//! Runs the tests that are written in Python against the binary that was built here: those of the product in
//! `tests/python`, and those of the Python package in `python/tests`.
//!
//! Each module is one test, because its cases share imports and fixtures. `SHEAF_CASE=NAME` selects cases within a module,
//! and `--nocapture` shows the duration of each.
#![expect(clippy::unwrap_used, reason = "tests")]

mod full_tier;
mod managed_clusters;

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;

use sheaf_tests::python::{browser_python, conda_python_or_skip, connect_python, notebook_python};
use sheaf_tests::tools::report_skip;

/// Returns the directories of the product's tests and of the package's tests.
fn list_directories() -> [PathBuf; 2] {
    ["tests/python", "python/tests"].map(|name| Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().join(name))
}

fn find_directory(module: &str) -> PathBuf {
    list_directories().into_iter().find(|directory| directory.join(format!("{module}.py")).exists()).unwrap()
}

/// Returns a command that runs a Python module with the environment of the tests.
fn create_command(python: &Path, module: &str) -> Command {
    let directories = list_directories();
    let search_path = [directories[1].parent().unwrap(), &directories[0], &directories[1]];
    let mut command = Command::new(python);
    command.args(["-m", module]).env("PYTHONPATH", std::env::join_paths(search_path).unwrap());
    // Use the default bytecode cache, which workers' subprocesses and `python -I` share, so that pandas is compiled once.
    command.env_remove("PYTHONPYCACHEPREFIX").env_remove("PYTHONDONTWRITEBYTECODE");
    command.env("SHEAF_PROGRAM", crate::program());
    // The tables are tiny, and idle BLAS and OpenMP threads spin on the cores that the other tests need.
    command.env("OPENBLAS_NUM_THREADS", "1").env("OMP_NUM_THREADS", "1");
    command
}

/// Connects to `fork_server.py`, which saves each module the seconds that it takes to import pandas and scikit-learn.
fn connect_to_fork_server() -> UnixStream {
    // The server ends with this process, which holds its standard input.
    static SERVER: OnceLock<Child> = OnceLock::new();
    let socket = std::env::temp_dir().join(format!("sheaf-tests-{}.socket", std::process::id()));
    SERVER.get_or_init(|| {
        let mut command = create_command(notebook_python(), "fork_server");
        let mut server = command.arg(&socket).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let has_started = BufReader::new(server.stdout.take().unwrap()).lines().next().is_some();
        assert!(has_started, "the fork server failed with {}", server.wait().unwrap());
        server
    });
    UnixStream::connect(socket).unwrap()
}

fn passes(module: &str) {
    run_in_fork(&[module]);
}

/// Runs `run_module.py` with these arguments, of which the first is the module.
fn run_in_fork(arguments: &[&str]) {
    let directory = find_directory(arguments[0]);
    let request = [&[directory.to_str().unwrap()][..], arguments].concat();
    let mut connection = connect_to_fork_server();
    writeln!(connection, "{}", serde_json::json!(request)).unwrap();
    let mut output = Vec::new();
    connection.read_to_end(&mut output).unwrap();
    let output = String::from_utf8_lossy(&output);
    println!("{output}");
    assert!(output.contains("\nOK") && output.contains("\nexit code 0"), "{arguments:?} failed");
    report_skipped_cases(&output);
}

fn passes_with(python: &Path, module: &str) {
    run_with(python, &[module]);
}

/// Like [`run_in_fork`], but in a new process of another interpreter.
fn run_with(python: &Path, arguments: &[&str]) {
    let output = create_command(python, "run_module").args(arguments).current_dir(find_directory(arguments[0])).output().unwrap();
    print!("{}", String::from_utf8_lossy(&output.stdout));
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");
    assert!(stderr.contains("\nOK"), "{stderr}");
    report_skipped_cases(&stderr);
}

fn passes_with_conda(environment: &str, module: &str) {
    if let Some(python) = conda_python_or_skip(environment) {
        passes_with(&python, module);
    }
}

fn report_skipped_cases(output: &str) {
    output.lines().filter_map(|line| line.strip_prefix("SKIPPED ")).for_each(report_skip);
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
fn tutorials_print_the_output_that_they_show() {
    passes_with(connect_python(), "test_tutorials");
}

#[test]
fn serving_works_with_third_party_clients() {
    passes("test_serving");
}

#[test]
fn rows_are_exchanged_in_memory_or_written_once() {
    passes("test_exchange");
}

#[test]
fn drift_metrics_match_scipy() {
    passes("test_monitoring");
}

#[test]
fn scripts_and_subqueries_match_duckdb() {
    passes("test_sql_scripts");
}

#[test]
fn named_tables_match_duckdb_and_deltalake() {
    passes("test_catalog");
}

#[test]
fn files_of_mixed_writers_give_the_same_values_with_and_without_pruning() {
    passes("test_mixed_tables");
}

#[test]
fn models_are_pinned_on_both_sides_of_each_row_preparation_limit() {
    passes("test_row_preparation");
}

#[test]
fn guarded_operands_outer_aliases_and_unsigned_positions_match_duckdb() {
    passes("test_sql_expressions");
}

#[test]
fn row_positions_and_ordered_and_partitioned_output() {
    passes("test_row_order");
}

#[test]
fn scans_read_only_what_is_needed() {
    passes("test_scans");
}

#[test]
fn outputs_have_few_files_with_the_same_bytes_on_any_cluster() {
    passes("test_output_files");
}

#[test]
fn models_in_sql_match_scikit_learn() {
    passes("test_sql_models");
}

#[test]
fn bigquery_ml_tutorials_run_to_their_end() {
    passes("test_bigquery_tutorials");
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
fn command_line_input_and_output() {
    passes("test_command_line");
}

#[test]
fn delta_tables_match_deltalake() {
    passes("test_delta");
}

#[test]
fn table_changes_match_deltalake() {
    passes("test_table_changes");
}

#[test]
fn delta_tables_are_vacuumed_restored_and_altered() {
    passes("test_delta_maintenance");
}

#[test]
fn table_versions_match_deltalake() {
    passes("test_table_versions");
}

#[test]
fn iceberg_tables_match_pyiceberg() {
    passes_with_conda("iceberg", "test_iceberg");
}

#[test]
fn drift_of_rare_values_matches_scipy() {
    passes("test_drift");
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
fn boosting_defaults_have_no_cliffs_or_leaks() {
    passes("test_boosting_robustness");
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
fn orc_files_match_pyarrow() {
    passes("test_orc");
}

#[test]
fn spark_dialect_matches_recorded_answers() {
    passes("test_spark_dialect");
}

#[test]
fn pyspark_programs_run_unchanged() {
    passes_with(connect_python(), "test_pyspark");
}

#[test]
fn pyspark_sql_is_resolved_by_the_engine() {
    passes_with(connect_python(), "test_pyspark_sql");
}

#[test]
fn pyspark_writes_keep_caches_partitions_and_local_times() {
    passes_with(connect_python(), "test_pyspark_write_effects");
}

#[test]
fn pyspark_binds_caches_and_deploys_like_spark() {
    passes_with(connect_python(), "test_pyspark_binding");
}

#[test]
fn pyspark_programs_read_and_write_files_as_spark_does() {
    passes_with(connect_python(), "test_pyspark_files");
}

#[test]
fn pyspark_programs_delete_only_what_they_name() {
    passes_with(connect_python(), "test_pyspark_data_safety");
}

#[test]
fn the_package_replaces_only_its_own_files() {
    passes("test_stored_files");
}

#[test]
fn pyspark_changes_delta_tables_like_delta_rs() {
    passes_with(notebook_python(), "test_pyspark_delta");
}

#[test]
fn pyspark_libraries_run_without_a_jvm() {
    passes_with(notebook_python(), "test_pyspark_libraries");
}

#[test]
fn pyspark_loads_the_pipelines_that_spark_saved() {
    passes_with(connect_python(), "test_pyspark_saved_by_spark");
}

#[test]
fn pyspark_saves_models_to_object_stores() {
    passes_with_conda("iceberg", "test_pyspark_object_stores");
}

#[test]
fn pyspark_sessions_have_settings_labels_and_cancellation() {
    passes_with(connect_python(), "test_pyspark_session");
}

#[test]
fn pyspark_ml_pipelines_are_fitted_saved_and_served() {
    passes_with(connect_python(), "test_pyspark_ml");
}

#[test]
fn spark_dialect_supports_scoring_and_pruning() {
    passes("test_spark_translation");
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
fn stages_adapt_to_measured_sizes() {
    passes("test_adaptive_stages");
}

#[test]
fn python_over_a_short_list_uses_all_workers() {
    passes("test_python_parallelism");
}

#[test]
fn windows_match_duckdb_and_spill() {
    passes("test_windows");
}

#[test]
fn aggregation_spills_and_keeps_its_values() {
    passes("test_aggregation");
}

#[test]
fn join_strategy_is_chosen_per_join() {
    passes("test_join_strategy");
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
fn written_files_are_read_back_exactly() {
    passes_with(connect_python(), "test_round_trips");
}

#[test]
fn predictions_do_not_depend_on_other_rows() {
    passes("test_row_independence");
}

#[test]
fn all_entry_points_score_the_same_inputs() {
    passes("test_scoring");
}

#[test]
fn every_reader_gives_the_same_predictions_or_a_warning() {
    passes("test_skew");
}

#[test]
fn predictions_reach_text_files_and_survive_drift() {
    passes("test_prediction_output");
}

#[test]
fn python_and_pyspark_reach_buckets_with_the_standard_variables() {
    passes("test_buckets");
}

#[test]
fn forests_are_small_and_separate_light_rows() {
    passes("test_forests");
}

#[test]
fn forecasts_use_only_the_past_and_follow_the_calendar() {
    passes("test_forecast");
    passes("test_forecast_robustness");
    passes("test_forecast_calendar");
    passes("test_forecast_events");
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
fn top_rows_sorts_and_asof_joins_match_duckdb() {
    passes("test_top_rows");
}

#[test]
fn sql_operators_match_duckdb() {
    passes("test_sql_operators");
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
fn workers_merge_large_partials() {
    passes("test_reduce_scatter");
}

#[test]
fn the_release_check_records_and_resumes() {
    passes("test_release_check");
}

#[test]
fn trees_spill_their_state() {
    passes("test_spilling");
}

#[test]
fn generalized_linear_models_match_statsmodels() {
    passes("test_glm");
}

#[test]
fn recommenders_train_and_recommend() {
    passes("test_recommender");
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
fn supervised_learners_match_their_peers() {
    passes("test_more_learners");
}

#[test]
fn survival_models_match_lifelines() {
    passes("test_survival");
}

#[test]
fn unsupervised_learners_match_their_peers() {
    passes("test_unsupervised");
}

#[test]
fn similarity_joins_find_close_pairs() {
    passes("test_similarity");
}

#[test]
fn the_default_monitor_is_silent_on_held_out_rows() {
    passes("test_default_monitor");
}

#[test]
fn models_are_compared_on_unseen_rows() {
    passes("test_model_comparison");
}

#[test]
fn paths_and_names_in_another_case() {
    passes("test_sql_names");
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
fn embedding_steps() {
    passes("test_embeddings");
}

#[test]
fn python_functions_and_groups_in_sql() {
    passes("test_python_sql");
}

#[test]
fn torch_jobs_are_validated() {
    passes("test_torch");
}

#[test]
fn a_lightning_module_follows_its_trainer() {
    passes_with_conda("lightning", "test_lightning");
}

#[test]
fn web_ui_api_matches_its_description() {
    passes("test_ui");
}

#[test]
fn a_browser_shows_a_job() {
    passes_with(browser_python(), "test_ui_browser");
}

#[test]
fn databases_are_extracted_exactly_and_once() {
    passes_with_conda("databases", "test_databases");
}

#[test]
#[ignore = "full tier"]
fn the_full_tier_cases_of_the_other_modules() {
    let mut failed = Vec::new();
    for path in
        list_directories().iter().flat_map(|directory| std::fs::read_dir(directory).unwrap()).map(|entry| entry.unwrap().path())
    {
        let module = path.file_stem().unwrap().to_str().unwrap();
        if module.starts_with("test_") && std::fs::read_to_string(&path).unwrap().contains("_in_full_tier(") {
            let arguments = [module, "--full-tier"];
            // A failure must not keep the remaining modules from running.
            let outcome = std::panic::catch_unwind(|| match module {
                "test_pyspark_delta" | "test_pyspark_libraries" => run_with(notebook_python(), &arguments),
                _ if module.starts_with("test_pyspark") => run_with(connect_python(), &arguments),
                _ => run_in_fork(&arguments),
            });
            if outcome.is_err() {
                failed.push(module.to_owned());
            }
        }
    }
    assert!(failed.is_empty(), "these modules failed: {failed:?}");
}

#[test]
fn every_python_test_module_is_run() {
    for entry in list_directories().iter().flat_map(|directory| std::fs::read_dir(directory).unwrap()) {
        let name = entry.unwrap().file_name().into_string().unwrap();
        if let Some(module) = name.strip_suffix(".py").filter(|module| module.starts_with("test_")) {
            let argument = format!("\"{module}\");");
            assert!(
                concat!(
                    include_str!("python.rs"),
                    include_str!("python/full_tier.rs"),
                    include_str!("python/managed_clusters.rs")
                )
                .contains(&argument),
                "add a test that runs {module}"
            );
        }
    }
}
