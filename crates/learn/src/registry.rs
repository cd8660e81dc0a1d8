//! The registry of all programs (learners, statistics and metrics), with one line each. Help, documentation and the
//! conformance tests iterate over it.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::algorithm::LearnError;
use crate::algorithms::glm::path;
use crate::algorithms::{
    decision_tree, extra_trees, gradient_boosting, isolation_forest, kmeans, linear_regression, logistic_regression, mlp,
    random_forest,
};
use crate::decision::scores;
use crate::explain::sample;
use crate::kernels::Level;
use crate::metrics::assess;
use crate::model::Task;
use crate::parameter::Param;
use crate::program::{Program, ProgramSpec, together};
use crate::statistics::{
    category_targets, counts, covariance, duplicates, examples, moments, power, predictions, profile, quantiles, relations,
    strata, target_summary, vocabulary, word_vectors, words,
};
use crate::suggest::{folded, nearest};

/// All programs.
#[rustfmt::skip]
pub const ALGORITHMS: &[Entry] = &[
    decision_tree::ENTRY,
    extra_trees::ENTRY,
    gradient_boosting::ENTRY,
    isolation_forest::ENTRY,
    kmeans::ENTRY,
    linear_regression::ENTRY,
    logistic_regression::ENTRY,
    mlp::ENTRY,
    random_forest::ENTRY,
    statistic("category_targets", "target statistics per category and fold, for target encoding", |spec, _| category_targets::build(spec)),
    statistic("counts", "number of rows in which each column is not 0", |spec, _| counts::build(spec)),
    statistic("covariance", "means and covariances of numeric columns", covariance::build),
    statistic("duplicates", "rows with a duplicate id", |spec, _| duplicates::build(spec)),
    statistic("examples", "the first rows that meet a condition", |spec, _| examples::build(spec)),
    statistic("moments", "count, missing, mean, variance, min and max of each column", moments::build),
    statistic(path::NAME, "regularization path: linear models that differ only in their penalties, trained in shared passes", path::build),
    statistic("power", "the power transform exponent that makes each column closest to normal", |spec, _| power::build(spec)),
    statistic("predictions", "a model's predictions on the training rows", |spec, _| predictions::build(spec)),
    statistic("profile", "per-column profile of the training rows", profile::build),
    statistic("quantiles", "exact quantiles of each column", |spec, _| quantiles::build(spec)),
    statistic("relations", "association of each column with the target", |spec, _| relations::build(spec)),
    statistic(sample::NAME, "a deterministic random sample of the rows", |spec, _| sample::build(spec)),
    statistic(scores::NAME, "distribution of a binary classifier's scores per class", |spec, _| scores::build(spec)),
    statistic("strata", "split boundaries for each stratum of a column", |spec, _| strata::build(spec)),
    statistic("target_summary", "summary of a target column", |spec, _| target_summary::build(spec)),
    statistic(together::NAME, "shared scan: several statistics in one pass, each over its own columns", together::build),
    statistic("vocabulary", "distinct values of each column with their counts", |spec, _| vocabulary::build(spec)),
    statistic(word_vectors::NAME, "word embeddings (word2vec) of a text column", |spec, _| word_vectors::build(spec)),
    statistic("words", "term vocabulary of each text column", |spec, _| words::build(spec)),
    Entry { kind: Kind::Metric, ..statistic(assess::NAME, "metrics of several models, slices and bootstrap samples", assess::build) },
    Entry { kind: Kind::Metric, ..statistic("metrics", "exact metrics of a model per data split", crate::metrics::build) },
];

/// Creates the entry of a program that produces no model. The coordinator sets its parameters.
const fn statistic(name: &'static str, summary: &'static str, build: BuildFn) -> Entry {
    Entry {
        name,
        summary,
        kind: Kind::Statistic,
        same: &[],
        answers: &[],
        params: &[],
        foreign: &[],
        tasks: &[],
        task: |_| None,
        takes_text: false,
        takes_missing: false,
        wants_shuffled: false,
        details: &[],
        build,
        check: |_| Ok(()),
    }
}

/// Builds a program for a given SIMD instruction set.
pub type BuildFn = fn(&ProgramSpec, Level) -> Result<Box<dyn Program>, LearnError>;

/// The purpose of a program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Produces a model, and can be used as `train.algorithm`.
    Learner,
    /// Describes data.
    Statistic,
    /// Evaluates predictions.
    Metric,
}

/// A program in the registry.
#[derive(Debug, Clone, Copy)]
pub struct Entry {
    /// Name in job files.
    pub name: &'static str,
    /// One line for help.
    pub summary: &'static str,
    /// The program's purpose.
    pub kind: Kind,
    /// Other libraries' names for the same learner. Job files accept them, with a note.
    pub same: &'static [&'static str],
    /// Other libraries' estimator names that also imply parameters, each with a hint that names those parameters.
    pub answers: &'static [(&'static str, &'static str)],
    /// The parameters that it accepts.
    pub params: &'static [Param],
    /// Other libraries' parameters that have no direct equivalent, each with a hint.
    pub foreign: &'static [(&'static str, &'static str)],
    /// The tasks that it supports; empty if it produces no model.
    pub tasks: &'static [Task],
    /// Returns the task for given parameters, or `None` if it produces no model or the parameters are invalid.
    pub task: fn(&BTreeMap<String, Value>) -> Option<Task>,
    /// Whether it accepts string and categorical columns directly, as category indices.
    pub takes_text: bool,
    /// Whether it accepts missing features (NaN, or no category) in training and prediction.
    pub takes_missing: bool,
    /// Whether it trains on mini-batches, so that tables with several shards should be written in shuffled order.
    pub wants_shuffled: bool,
    /// The additional outputs that `predict` can request from its models: `explain`, `leaves`, `staged`.
    pub details: &'static [&'static str],
    /// Builds the program.
    pub build: BuildFn,
    /// Checks parameters without data.
    pub check: fn(&BTreeMap<String, Value>) -> Result<(), LearnError>,
}

/// The result of looking up a parameter name for a learner.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Named {
    /// The name of a parameter.
    Param(&'static Param),
    /// An alias or another spelling of a parameter.
    Same(&'static Param),
    /// Another library's parameter that has no direct equivalent, with a hint.
    Foreign(&'static str),
    /// A reserved name that is not supported yet.
    Later,
    /// An unknown name.
    Unknown,
}

/// The result of looking up the value of `algorithm`.
#[derive(Debug, Clone, Copy)]
pub enum Called {
    /// The name of a learner.
    Learner(&'static Entry),
    /// An alias or another spelling of a learner.
    Same(&'static Entry),
    /// Another library's estimator that corresponds to a learner with certain parameters, which the hint names.
    More(&'static Entry, &'static str),
    /// A reserved learner that is not supported yet.
    Later,
    /// An unknown name.
    Unknown,
}

/// Hints for other libraries' parameters that apply to every learner.
const EVERYWHERE: &[(&str, &str)] = &[
    ("sample_weight", "name the column in `columns.weight`"),
    ("weightCol", "name the column in `columns.weight`"),
    ("offsetCol", "name the column in `columns.offset`"),
    ("featuresCol", "remove it: the features are the output of the `features` section"),
    ("labelCol", "name the column in `columns.target`"),
    ("label", "use `target`, either here or in `columns`"),
    ("labels", "use `target`, either here or in `columns`"),
    ("n_jobs", "use the `--threads` flag; the number of threads is not part of the job"),
    ("random_state", "use `seed` at the top level of the job file"),
    ("threshold", "use `evaluate.threshold`"),
    ("calibrate", "use `evaluate.calibrate`"),
    ("verbose", "remove it: progress is always reported"),
    ("test_size", "use `split: {by: random, test: …}`"),
    ("validation_split", "use `split: {by: random, validation: …}`"),
    ("model", "use `algorithm`"),
    ("estimator", "use `algorithm`"),
    ("learner", "use `algorithm`"),
    ("type", "use `algorithm`"),
    ("params", "put the parameters directly next to `algorithm`"),
    ("parameters", "put the parameters directly next to `algorithm`"),
    ("hyperparameters", "put the parameters directly next to `algorithm`"),
    ("task", "remove it: this algorithm supports only one task"),
    ("objective", "remove it: this algorithm supports only one objective"),
];

/// Parameters that are reserved for every learner.
const LATER: &[&str] = &["class_weight", "early_stopping", "warm_start", "sample"];

/// Learner names that are reserved but not supported yet.
const LATER_LEARNERS: &[&str] = &[
    "huber",
    "glm",
    "linear_svm",
    "factorization_machine",
    "one_vs_rest",
    "ordinal_regression",
    "cox",
    "aft",
    "bisecting_kmeans",
    "gaussian_mixture",
    "pca",
    "svd",
    "lda",
    "power_iteration_clustering",
    "als",
    "fp_growth",
    "prefix_span",
    "naive_bayes",
    "isotonic",
    "isotonic_regression",
];

fn answer(answers: &'static [(&'static str, &'static str)], name: &str) -> Option<&'static str> {
    answers.iter().find(|(known, _)| folded(known) == folded(name)).map(|(_, answer)| *answer)
}

impl Entry {
    /// Looks up a parameter name, including aliases and other libraries' names.
    pub fn named(&self, name: &str) -> Named {
        if let Some(param) = self.params.iter().find(|param| param.name == name) {
            return Named::Param(param);
        }
        let same = self.params.iter().find(|param| param.is_called(name)).map(Named::Same);
        let foreign = || answer(self.foreign, name).or_else(|| answer(EVERYWHERE, name)).map(Named::Foreign);
        let later = if LATER.contains(&name) { Named::Later } else { Named::Unknown };
        same.or_else(foreign).unwrap_or(later)
    }

    /// Returns the parameter that early stopping reduces (`trees` or `epochs`), if the learner supports early stopping.
    pub fn rounds(&self) -> Option<&'static Param> {
        self.effort().filter(|_| self.params.iter().any(|param| param.name == "early_stopping"))
    }

    /// Returns the parameter that sets the training budget (`trees` or `epochs`), if there is one.
    pub fn effort(&self) -> Option<&'static Param> {
        self.params.iter().find(|param| ["trees", "epochs"].contains(&param.name))
    }

    /// Returns whether the learner is supervised. An unsupervised learner may still be evaluated against a target.
    pub fn needs_target(&self) -> bool {
        self.tasks.iter().any(|task| task.facts().learns_target)
    }
}

/// Looks a program up by name.
pub fn find(name: &str) -> Result<&'static Entry, LearnError> {
    ALGORITHMS.iter().find(|e| e.name == name).ok_or_else(|| unknown(name, ALGORITHMS.iter()))
}

/// Looks a learner up by name.
pub fn learner(name: &str) -> Result<&'static Entry, LearnError> {
    learners().find(|e| e.name == name).ok_or_else(|| unknown(name, learners()))
}

/// Returns all learners.
pub fn learners() -> impl Iterator<Item = &'static Entry> {
    ALGORITHMS.iter().filter(|entry| entry.kind == Kind::Learner)
}

/// Looks up a learner name, including aliases and other libraries' estimator names.
pub fn called(name: &str) -> Called {
    if let Some(learner) = learners().find(|entry| entry.name == name) {
        return Called::Learner(learner);
    }
    let alike = |entry: &&Entry| std::iter::once(&entry.name).chain(entry.same).any(|known| folded(known) == folded(name));
    if let Some(learner) = learners().find(alike) {
        return Called::Same(learner);
    }
    let more = learners().find_map(|entry| answer(entry.answers, name).map(|more| Called::More(entry, more)));
    let is_later = LATER_LEARNERS.iter().any(|later| folded(later) == folded(name));
    more.unwrap_or(if is_later { Called::Later } else { Called::Unknown })
}

/// Returns the task of a learner with these parameters, or `None` if the learner is unknown or the parameters are
/// invalid.
pub fn task(name: &str, params: &BTreeMap<String, Value>) -> Option<Task> {
    learner(name).ok().and_then(|entry| (entry.task)(params))
}

/// Checks the parameters of a learner without data: names, types, ranges.
pub fn check_params(name: &str, params: &BTreeMap<String, Value>) -> Result<(), LearnError> {
    (learner(name)?.check)(params)
}

/// Looks a program up, validates its parameters, and builds it for the best SIMD instruction set of this machine.
pub fn build(spec: &ProgramSpec) -> Result<Box<dyn Program>, LearnError> {
    build_at(spec, Level::detect())
}

/// Like [`build`], but with a given SIMD instruction set.
pub fn build_at(spec: &ProgramSpec, level: Level) -> Result<Box<dyn Program>, LearnError> {
    (find(&spec.name)?.build)(spec, level)
}

fn unknown<'e>(name: &str, entries: impl Iterator<Item = &'e Entry>) -> LearnError {
    let names: Vec<&str> = entries.map(|e| e.name).collect();
    let hint = match nearest(name, names.iter().copied()) {
        Some(near) => format!("did you mean `{near}`?"),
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
        let map = crate::params::map_of(&params).unwrap();
        let text = check_params(name, &map).map_or_else(|e| e.to_string(), |()| "fine".into());
        assert!(text.contains(expected), "{name} {params}: {text}");
    }

    #[test]
    fn parameters_are_checked_without_data() {
        check("linear_regression", json!({"l1": 0.1, "solver": "gram"}), "fine");
        check("linear_regression", json!({"solver": "newton"}), "one of auto, gram, lbfgs");
        check("linear_regression", json!({"class_weight": "balanced"}), "unknown parameter");
        check("logistic_regression", json!({"class_weight": {"0": 1, "1": 5.5}}), "fine");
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
    fn every_row_holds_what_it_says() {
        for entry in learners() {
            for param in entry.params {
                let at = format!("{}.{}", entry.name, param.name);
                assert!(param.schema().is_object(), "{at}");
                assert!(param.unsaid.value().is_none_or(|value| param.range.holds(&value)), "{at}: {:?}", param.unsaid);
                assert_eq!(entry.named(param.name), Named::Param(param), "{at}");
                for name in param.same {
                    assert_eq!(entry.named(name), Named::Same(param), "{at} as {name}");
                }
            }
            for (name, answer) in entry.foreign {
                assert_eq!(entry.named(name), Named::Foreign(answer), "{} {name}", entry.name);
            }
            // Setting every parameter explicitly to its default must be accepted.
            let usual = entry.params.iter().filter_map(|param| Some((param.name.to_owned(), param.unsaid.value()?)));
            let mut usual: BTreeMap<String, Value> = usual.collect();
            usual.retain(|name, _| !["drop_rate", "max_drop", "skip_drop"].contains(&name.as_str()));
            usual.extend((entry.tasks.len() > 1).then(|| ("task".to_owned(), json!(entry.tasks[0].name()))));
            usual.extend((entry.name == "kmeans").then(|| ("k".to_owned(), json!(5))));
            usual.remove("class_weight");
            assert_eq!(check_params(entry.name, &usual), Ok(()), "{}", entry.name);
        }
    }

    #[test]
    fn names_of_other_tools_lead_to_what_works() {
        let name = |called| match called {
            Called::Learner(entry) => entry.name.to_owned(),
            Called::Same(entry) => format!("= {}", entry.name),
            Called::More(entry, more) => format!("{} {more}", entry.name),
            Called::Later => "later".to_owned(),
            Called::Unknown => "unknown".to_owned(),
        };
        let check = |theirs: &str, expected: &str| assert_eq!(name(called(theirs)), expected, "{theirs}");
        check("random_forest", "random_forest");
        check("RandomForest", "= random_forest");
        check("lightgbm", "= gradient_boosting");
        check("RandomForestRegressor", "random_forest with `task: regression`");
        check("KMeans", "= kmeans");
        check("bisecting_kmeans", "later");
        check("banana", "unknown");
        for (i, learner) in learners().enumerate() {
            let names = |entry: &Entry| -> Vec<String> {
                let answers = entry.answers.iter().map(|(name, _)| name);
                std::iter::once(&entry.name).chain(entry.same).chain(answers).map(|name| folded(name)).collect()
            };
            let others: Vec<String> = learners().take(i).flat_map(names).collect();
            assert!(names(learner).iter().all(|name| !others.contains(name)), "{} shares a name with another learner", learner.name);
        }
        let trees = find("gradient_boosting").unwrap();
        assert!(matches!(trees.named("numLeaves"), Named::Same(param) if param.name == "max_leaves"));
        assert!(matches!(trees.named("n_jobs"), Named::Foreign(_)) && trees.named("sample") == Named::Later);
        assert!(
            matches!(find("linear_regression").unwrap().named("alpha"), Named::Foreign(text) if text.contains("`l1: a` for Lasso"))
        );
    }
}
