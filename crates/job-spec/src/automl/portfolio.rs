//! The learners of AutoML, their search spaces, and the fixed portfolio of settings that is tried first.

use serde_json::{Value, json};
use sheaf_errors::JobError;
use sheaf_learn::algorithms::{auto, linear_regression, logistic_regression};
use sheaf_learn::registry;
use sheaf_learn::search::{SearchCandidate, SearchDimension, SearchDomain, SearchInterval};
use sheaf_model_spec::task::PredictionTask;

use super::preprocessing::ColumnGroups;
use crate::{Job, TrainSpec, TuneSpec};

/// A searched parameter: its name, its bounds on a logarithmic scale, and its value in each portfolio entry.
type SearchedParameter = (&'static str, [f64; 2], Value);

/// The maximum product of the columns and the classes for which a factorization machine is tried.
const MAX_FACTORIZED_COLUMNS: usize = 300;

fn needs_export(job: &Job) -> bool {
    job.publish.as_ref().is_some_and(|publish| !publish.export.is_empty())
}

/// Returns whether to try combinations of categories. They would change the inputs of an exported model, make
/// permutation importance treat their columns as one, and add a statistic for each class. Their means ignore an offset.
fn suits_category_pairs(job: &Job, outputs: u64) -> bool {
    job.columns.offset.is_none() && job.forecast.is_none() && !needs_export(job) && job.evaluate.explain.is_none() && outputs <= 2
}

/// Adds the learners, the search space and the portfolio, for a task with this many rows and scores per row.
pub(super) fn fill(
    tune: &mut TuneSpec,
    job: &Job,
    columns: &ColumnGroups,
    (task, rows, outputs): (PredictionTask, u64, u64),
    is_listed: impl Fn(&str) -> bool,
) -> Result<(), JobError> {
    let [boosting, linear, extra_trees, forest, factorization] = auto::FAMILIES;
    let is_regression = task == PredictionTask::Regression;
    let linear_learner = if is_regression { linear_regression::ENTRY.name } else { logistic_regression::ENTRY.name };
    let numeric_steps = |uses_text| columns.list_numeric_steps(task == PredictionTask::Multiclass, uses_text);
    // Penalties apply to the mean loss, so their useful range shrinks with the number of rows.
    let per_row = |penalty: f64| format!("{:.1e}", penalty / rows.max(1) as f64).parse().unwrap_or(penalty);
    let linear_space = |start: f64| vec![("l2", [per_row(0.01), per_row(1000.0)], json!([per_row(start)]))];
    let forest_space = |leaf_rows: u32, fraction: f64| {
        vec![("min_samples_leaf", [1.0, 30.0], json!([leaf_rows])), ("colsample_bynode", [0.1, 1.0], json!([fraction]))]
    };
    let boosting_space = vec![
        ("learning_rate", [0.02, 0.3], json!([0.08, 0.12, 0.06])),
        ("max_leaves", [2.0, 255.0], json!([31, 4, 63])),
        ("min_samples_leaf", [2.0, 200.0], json!([5, 5, 20])),
        ("l2", [0.01, 100.0], json!([3.0, 1.0, 3.0])),
        ("colsample_bynode", [0.2, 1.0], json!([0.5, 0.8, 0.3])),
    ];
    let boosting_params = json!({
        "trees": 2000, "early_stopping": {"rounds": 20}, "random_thresholds": 0.6, "noise_penalty": 1,
        "category_statistics": true,
    });
    // The number of leaves bounds the size of a forest.
    let forest_params = json!({"trees": 100, "max_leaves": (2048 / outputs.max(1)).max(128)});
    let (dense, factor_space) =
        (columns.count_dense(), vec![("factor_l2", [per_row(0.3), per_row(300.0)], json!([per_row(10.0)]))]);
    let is_factorized = dense > 1 && dense * outputs as usize <= MAX_FACTORIZED_COLUMNS;
    let has_pairs = !columns.pair_steps.is_empty() && suits_category_pairs(job, outputs);
    let pair_steps = [columns.list_tree_steps(), columns.pair_steps.clone()].concat();
    let mixes_text = dense > 0 && columns.has_text() && !needs_export(job) && job.evaluate.explain.is_none();
    let single_space: Vec<_> = boosting_space.iter().map(|(name, bounds, values)| (*name, *bounds, json!([values[0]]))).collect();
    let learners: [(_, _, _, _, Vec<SearchedParameter>); 9] = [
        (dense > 0, boosting, json!({}), columns.list_tree_steps(), Vec::new()),
        (dense > 0, boosting, boosting_params.clone(), columns.list_tree_steps(), boosting_space),
        (columns.has_text(), linear, json!({}), numeric_steps(true), linear_space(0.3)),
        (dense > 0, linear, json!({"tolerance": 1e-5}), numeric_steps(false), linear_space(1.0)),
        (dense > 0, extra_trees, forest_params.clone(), columns.list_tree_steps(), forest_space(1, 0.7)),
        (dense > 0, forest, forest_params, columns.list_tree_steps(), forest_space(3, 0.35)),
        (is_factorized, factorization, json!({"epochs": 60}), numeric_steps(false), factor_space),
        (has_pairs, boosting, boosting_params.clone(), pair_steps, single_space.clone()),
        (mixes_text, boosting, boosting_params, columns.list_tree_steps_with_text(), single_space),
    ];
    let mut portfolio = Vec::new();
    for (_, family, params, steps, space) in learners.into_iter().filter(|learner| learner.0 && is_listed(learner.1)) {
        let entry =
            registry::learner(if family == linear { linear_learner } else { family }).map_err(JobError::from_learn_error)?;
        let mut train = TrainSpec {
            algorithm: entry.name.to_owned(),
            params: params.as_object().into_iter().flatten().map(|(name, value)| (name.clone(), value.clone())).collect(),
            features: (!steps.is_empty()).then(|| crate::file::parse_learner_steps(&steps)).transpose()?,
        };
        train.params.extend((entry.tasks.len() > 1).then(|| ("task".to_owned(), task.name().into())));
        let lacks_output = job.predict.as_ref().is_some_and(|section| section.details.unsupported_error(entry.name).is_some());
        if lacks_output
            || (needs_export(job) && !entry.exports_to_onnx)
            || (job.columns.offset.is_some() && !entry.accepts_offset)
        {
            continue;
        }
        let learner = tune.learners.len();
        // Only default boosting has nothing to search.
        tune.has_baseline |= space.is_empty();
        for position in 0..space.first().and_then(|(_, _, values)| values.as_array()).map_or(1, Vec::len) {
            let settings = space.iter().map(|(name, _, values)| (format!("train.{name}"), values[position].clone())).collect();
            portfolio.push((position, SearchCandidate { learner, settings }));
        }
        tune.space.extend(space.into_iter().map(|(name, [low, high], values)| SearchDimension {
            path: format!("train.{name}"),
            learners: vec![learner],
            domain: SearchDomain::Range(SearchInterval { low, high, log: true, is_integer: values[0].is_u64() }),
        }));
        tune.learners.push(train);
    }
    // Every learner gets its first trial before any gets a second.
    portfolio.sort_by_key(|(position, _)| *position);
    tune.portfolio = portfolio.into_iter().map(|(_, candidate)| candidate).collect();
    if tune.learners.is_empty() {
        let error = JobError::at("train", "no learner suits the feature columns and the outputs of this job");
        return Err(error.hint("check that some columns have no role, and remove `algorithms`"));
    }
    Ok(())
}
