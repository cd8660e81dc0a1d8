//! The registry of all programs, the distributed algorithms that a cluster can run by name: learners, statistics and
//! metrics. Help, documentation and the conformance tests iterate over it.

pub mod shared_scan;

use std::collections::BTreeMap;

use serde_json::Value;
use sheaf_errors::LearnError;
use sheaf_errors::suggest::{closest_name, normalize_name};
use sheaf_learn_core::program::{DistributedProgram, ProgramSpec};
use sheaf_learn_statistics::{
    category_targets, counts, covariance, duplicates, examples, moments, power_transform, profile, quantiles, row_sketch, strata,
    target_association, target_summary, term_vocabulary, vocabulary, word_vectors,
};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;

use crate::algorithms::glm::summary;
use crate::algorithms::{
    aft, als, auto, bisecting_kmeans, cox, decision_tree, extra_trees, factorization_machine, fp_growth, gaussian_mixture,
    generalized_linear_model, gradient_boosting, huber_regression, isolation_forest, isotonic_regression, keras, kmeans, lda,
    linear_regression, linear_svm, logistic_regression, mlp, naive_bayes, one_vs_rest, penalty_grid, power_iteration_clustering,
    prefix_span, quantile_regression, random_forest, torch,
};
use crate::conformal;
use crate::decision::scores;
use crate::explain::{dependence, sample};
use crate::metrics::model_assessment;
use crate::prediction_statistics as predictions;
use crate::registry_entry::find_hint;
pub use crate::registry_entry::{BuildFn, ParameterLookup, ProgramKind, RegistryEntry};

/// All programs. Their names appear in serialized program specifications, so some differ from the names of their
/// modules.
#[rustfmt::skip]
pub const ALGORITHMS: &[RegistryEntry] = &[
    aft::ENTRY,
    als::ENTRY,
    auto::ENTRY,
    bisecting_kmeans::ENTRY,
    cox::ENTRY,
    decision_tree::ENTRY,
    extra_trees::ENTRY,
    factorization_machine::ENTRY,
    fp_growth::ENTRY,
    gaussian_mixture::ENTRY,
    generalized_linear_model::ENTRY,
    gradient_boosting::ENTRY,
    huber_regression::ENTRY,
    isolation_forest::ENTRY,
    isotonic_regression::ENTRY,
    keras::ENTRY,
    kmeans::ENTRY,
    lda::ENTRY,
    linear_regression::ENTRY,
    linear_svm::ENTRY,
    logistic_regression::ENTRY,
    mlp::ENTRY,
    naive_bayes::ENTRY,
    one_vs_rest::ENTRY,
    power_iteration_clustering::ENTRY,
    prefix_span::ENTRY,
    quantile_regression::ENTRY,
    random_forest::ENTRY,
    torch::ENTRY,
    statistic_entry("category_targets", "target statistics per category and fold, for target encoding", |spec, _| category_targets::build(spec)),
    statistic_entry(conformal::scale::NAME, "a model of the size of held-out residuals, for prediction intervals", conformal::scale::build),
    statistic_entry(conformal::scores::NAME, "distribution of scaled held-out residuals, for prediction intervals", conformal::scores::build),
    statistic_entry("counts", "number of rows in which each column is not 0", |spec, _| counts::build(spec)),
    statistic_entry("covariance", "means and covariances of numeric columns", covariance::build),
    statistic_entry(dependence::NAME, "partial dependence of a model that only workers can run", |spec, _| dependence::build(spec)),
    statistic_entry("duplicates", "rows with a duplicate id", |spec, _| duplicates::build(spec)),
    statistic_entry("examples", "the first rows that meet a condition", |spec, _| examples::build(spec)),
    statistic_entry("moments", "count, missing, mean, variance, min and max of each column", moments::build),
    statistic_entry(penalty_grid::NAME, "regularization path: linear models that differ only in their penalties, trained in shared passes", penalty_grid::build),
    statistic_entry("power", "the power transform exponent that makes each column closest to normal", |spec, _| power_transform::build(spec)),
    statistic_entry("predictions", "a model's predictions on one data split", |spec, _| predictions::build(spec)),
    statistic_entry("profile", "per-column profile of the training rows", profile::build),
    statistic_entry(crate::metrics::overlap::NAME, "loss on the held-out rows that training has seen, and on the others", |spec, _| crate::metrics::overlap::build(spec)),
    statistic_entry("quantiles", "exact quantiles of each column", |spec, _| quantiles::build(spec)),
    statistic_entry(summary::NAME, "standard errors, deviance and AIC of an unpenalized linear model", summary::build),
    statistic_entry("relations", "association of each column with the target", |spec, _| target_association::build(spec)),
    statistic_entry(crate::stacking::NAME, "products of the held-out residuals of several models, for stacking", crate::stacking::build),
    statistic_entry(row_sketch::NAME, "fingerprints of the rows that a model is trained on", |spec, _| row_sketch::build(spec)),
    statistic_entry(sample::NAME, "a deterministic random sample of the rows", |spec, _| sample::build(spec)),
    statistic_entry(scores::NAME, "distribution of a binary classifier's scores per class", |spec, _| scores::build(spec)),
    statistic_entry("strata", "split boundaries for each stratum of a column", |spec, _| strata::build(spec)),
    statistic_entry("target_summary", "summary of a target column", |spec, _| target_summary::build(spec)),
    statistic_entry(shared_scan::NAME, "shared scan: several statistics in one pass, each over its own columns", shared_scan::build),
    statistic_entry("vocabulary", "distinct values of each column with their counts", |spec, _| vocabulary::build(spec)),
    statistic_entry(word_vectors::NAME, "word embeddings (word2vec) of a text column", |spec, _| word_vectors::build(spec)),
    statistic_entry("words", "term vocabulary of each text column", |spec, _| term_vocabulary::build(spec)),
    RegistryEntry { kind: ProgramKind::Metric, ..statistic_entry(model_assessment::NAME, "metrics of several models, slices and bootstrap samples", model_assessment::build) },
    RegistryEntry { kind: ProgramKind::Metric, ..statistic_entry("metrics", "exact metrics of a model per data split", crate::metrics::build) },
];

/// Creates the entry of a program that produces no model. The coordinator sets its parameters.
const fn statistic_entry(name: &'static str, summary: &'static str, build: BuildFn) -> RegistryEntry {
    RegistryEntry { name, summary, kind: ProgramKind::Statistic, tasks: &[], task: |_| None, build, ..RegistryEntry::LEARNER }
}

/// The result of looking up the value of `algorithm`.
#[derive(Debug, Clone, Copy)]
pub enum LearnerLookup {
    /// The name of a learner.
    Learner(&'static RegistryEntry),
    /// An alias or another spelling of a learner.
    Alias(&'static RegistryEntry),
    /// Another library's estimator that corresponds to a learner with certain parameters, which the hint names.
    WithHint(&'static RegistryEntry, &'static str),
    /// A reserved learner that is not supported yet.
    Reserved,
    /// An unknown name.
    Unknown,
}

/// Learner names that are reserved but not supported yet.
const RESERVED_LEARNERS: &[&str] = &["ordinal_regression", "pca", "svd"];

/// Looks a program up by name.
pub fn find(name: &str) -> Result<&'static RegistryEntry, LearnError> {
    ALGORITHMS.iter().find(|e| e.name == name).ok_or_else(|| unknown_algorithm_error(name, ALGORITHMS.iter()))
}

/// Looks a learner up by name.
pub fn learner(name: &str) -> Result<&'static RegistryEntry, LearnError> {
    learners().find(|e| e.name == name).ok_or_else(|| unknown_algorithm_error(name, learners()))
}

/// Returns all learners.
pub fn learners() -> impl Iterator<Item = &'static RegistryEntry> {
    ALGORITHMS.iter().filter(|entry| entry.kind == ProgramKind::Learner)
}

/// Looks up a learner name, including aliases and other libraries' estimator names.
pub fn lookup_learner(name: &str) -> LearnerLookup {
    if let Some(learner) = learners().find(|entry| entry.name == name) {
        return LearnerLookup::Learner(learner);
    }
    let matches_alias = |entry: &&RegistryEntry| {
        std::iter::once(&entry.name).chain(entry.aliases).any(|candidate| normalize_name(candidate) == normalize_name(name))
    };
    if let Some(learner) = learners().find(matches_alias) {
        return LearnerLookup::Alias(learner);
    }
    let estimator_hint = learners().find_map(|entry| {
        find_hint(entry.external_estimators, name).map(|estimator_hint| LearnerLookup::WithHint(entry, estimator_hint))
    });
    let is_reserved = RESERVED_LEARNERS.iter().any(|reserved_name| normalize_name(reserved_name) == normalize_name(name));
    estimator_hint.unwrap_or(if is_reserved { LearnerLookup::Reserved } else { LearnerLookup::Unknown })
}

/// Returns the task of a learner with these parameters, or `None` if the learner is unknown or the parameters are
/// invalid.
pub fn task(name: &str, params: &BTreeMap<String, Value>) -> Option<PredictionTask> {
    learner(name).ok().and_then(|entry| (entry.task)(params))
}

/// Checks the parameters of a learner without data: names, types, ranges.
pub fn check_params(name: &str, params: &BTreeMap<String, Value>) -> Result<(), LearnError> {
    (learner(name)?.check)(params)
}

/// Looks a program up, validates its parameters, and builds it for the best SIMD instruction set of this machine.
pub fn build(spec: &ProgramSpec) -> Result<Box<dyn DistributedProgram>, LearnError> {
    build_with_simd(spec, SimdLevel::detect())
}

/// Like [`build`], but with a given SIMD instruction set. This affects only speed, not results.
pub fn build_with_simd(spec: &ProgramSpec, simd: SimdLevel) -> Result<Box<dyn DistributedProgram>, LearnError> {
    (find(&spec.name)?.build)(spec, simd)
}

fn unknown_algorithm_error<'e>(name: &str, entries: impl Iterator<Item = &'e RegistryEntry>) -> LearnError {
    let names: Vec<&str> = entries.map(|e| e.name).collect();
    let hint = match closest_name(name, names.iter().copied()) {
        Some(suggestion) => format!("did you mean `{suggestion}`?"),
        None => format!("valid algorithms are {}", names.join(", ")),
    };
    LearnError::param("algorithm", format!("`{name}` is not a known algorithm")).hint(hint)
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use serde_json::json;

    fn check(name: &str, params: Value, expected: &str) {
        let map = sheaf_model_spec::parameter_reader::to_parameter_map(&params).unwrap();
        let text = check_params(name, &map).map_or_else(|e| e.to_string(), |()| "ok".into());
        assert!(text.contains(expected), "{name} {params}: {text}");
    }

    #[test]
    fn parameters_are_checked_without_data() {
        check("linear_regression", json!({"l1": 0.1, "solver": "gram"}), "ok");
        check("linear_regression", json!({"solver": "newton"}), "one of auto, gram, lbfgs");
        check("linear_regression", json!({"class_weight": "balanced"}), "unknown parameter");
        check("logistic_regression", json!({"class_weight": {"0": 1, "1": 5.5}}), "ok");
        check("logistic_regression", json!({"class_weight": {"1": 0}}), "a number above 0");
        check("logistic_regression", json!({"class_weight": "even"}), "none, balanced or a map");
        check("logistic_regression", json!({"tolerance": "x"}), "tolerance: \"x\" is not a number");
        check("logistic_regresion", json!({}), "did you mean `logistic_regression`?");
    }

    #[test]
    fn names_are_unique_and_documented() {
        for (i, entry) in ALGORITHMS.iter().enumerate() {
            assert!(ALGORITHMS[..i].iter().all(|e| e.name != entry.name), "{} twice", entry.name);
            assert!(!entry.summary.is_empty() && entry.params.iter().all(|p| !p.doc.is_empty()), "{}", entry.name);
        }
    }

    #[test]
    fn parameter_tables_are_consistent() {
        for entry in learners() {
            for param in entry.params {
                let context = format!("{}.{}", entry.name, param.name);
                assert!(param.schema().is_object(), "{context}");
                assert!(param.default.value().is_none_or(|value| param.range.accepts(&value)), "{context}: {:?}", param.default);
                assert_eq!(entry.lookup_parameter(param.name), ParameterLookup::Param(param), "{context}");
                for name in param.aliases {
                    assert_eq!(entry.lookup_parameter(name), ParameterLookup::Alias(param), "{context} as {name}");
                }
            }
            for (name, hint) in entry.external_param_hints {
                assert_eq!(entry.lookup_parameter(name), ParameterLookup::External(hint), "{} {name}", entry.name);
            }
            // Setting every parameter explicitly to its default must be accepted.
            let defaults = entry.params.iter().filter_map(|param| Some((param.name.to_owned(), param.default.value()?)));
            let mut defaults: BTreeMap<String, Value> = defaults.collect();
            defaults.retain(|name, _| !["drop_rate", "max_drop", "skip_drop", "variance_power"].contains(&name.as_str()));
            defaults.extend((entry.tasks.len() > 1).then(|| ("task".to_owned(), json!(entry.tasks[0].name()))));
            defaults.extend(entry.params.iter().any(|param| param.name == "k").then(|| ("k".to_owned(), json!(5))));
            defaults.extend(entry.runs_user_code.then(|| ("module".to_owned(), json!("net:Net"))));
            defaults.remove("class_weight");
            assert_eq!(check_params(entry.name, &defaults), Ok(()), "{}", entry.name);
        }
    }

    /// A learner that leaves out a capability gets the default, which its parameters would contradict.
    #[test]
    fn capabilities_agree_with_parameters_and_outputs() {
        for entry in learners() {
            let has = |name: &str| entry.params.iter().any(|param| param.name == name);
            assert_eq!(entry.budget, ["trees", "epochs"].into_iter().find(|name| has(name)), "{}", entry.name);
            assert_eq!(entry.supports_early_stopping, has("early_stopping"), "{}", entry.name);
            assert_eq!(entry.is_tree_learner, entry.extra_outputs.contains(&"leaves"), "{}", entry.name);
            assert!(entry.runs_user_code || !has("module"), "{}", entry.name);
        }
        let with_code: Vec<&str> = learners().filter(|entry| entry.runs_user_code).map(|entry| entry.name).collect();
        assert_eq!(with_code, ["keras", "torch"]);
    }

    #[test]
    fn names_from_other_libraries_resolve() {
        let describe_lookup = |lookup| match lookup {
            LearnerLookup::Learner(entry) => entry.name.to_owned(),
            LearnerLookup::Alias(entry) => format!("= {}", entry.name),
            LearnerLookup::WithHint(entry, hint) => format!("{} {hint}", entry.name),
            LearnerLookup::Reserved => "reserved".to_owned(),
            LearnerLookup::Unknown => "unknown".to_owned(),
        };
        let check = |external_name: &str, expected: &str| {
            assert_eq!(describe_lookup(lookup_learner(external_name)), expected, "{external_name}")
        };
        check("random_forest", "random_forest");
        check("RandomForest", "= random_forest");
        check("lightgbm", "= gradient_boosting");
        check("RandomForestRegressor", "random_forest with `task: regression`");
        check("KMeans", "= kmeans");
        check("ordinal_regression", "reserved");
        check("banana", "unknown");
        for (i, learner) in learners().enumerate() {
            let names = |entry: &RegistryEntry| -> Vec<String> {
                let estimator_names = entry.external_estimators.iter().map(|(describe_lookup, _)| describe_lookup);
                std::iter::once(&entry.name)
                    .chain(entry.aliases)
                    .chain(estimator_names)
                    .map(|describe_lookup| normalize_name(describe_lookup))
                    .collect()
            };
            let earlier_names: Vec<String> = learners().take(i).flat_map(names).collect();
            assert!(
                names(learner).iter().all(|describe_lookup| !earlier_names.contains(describe_lookup)),
                "{} shares a name with another learner",
                learner.name
            );
        }
        let trees = find("gradient_boosting").unwrap();
        assert!(matches!(trees.lookup_parameter("numLeaves"), ParameterLookup::Alias(param) if param.name == "max_leaves"));
        assert!(
            matches!(trees.lookup_parameter("n_jobs"), ParameterLookup::External(_))
                && trees.lookup_parameter("sample") == ParameterLookup::Reserved
        );
        assert!(
            matches!(find("linear_regression").unwrap().lookup_parameter("alpha"), ParameterLookup::External(text) if text.contains("`l1: a` for Lasso"))
        );
    }
}
