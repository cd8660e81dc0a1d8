//! Every program by name: a line each. Help, documentation and the conformance suite walk it.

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
    statistic("category_targets", "targets of each value of each column, by fold", |spec, _| category_targets::build(spec)),
    statistic("counts", "rows where a column is not 0", |spec, _| counts::build(spec)),
    statistic("covariance", "means and covariances of numeric columns", covariance::build),
    statistic("duplicates", "rows whose id stands more than once", |spec, _| duplicates::build(spec)),
    statistic("examples", "the first rows of which something is true", |spec, _| examples::build(spec)),
    statistic("moments", "count, missing, mean, variance, min and max of each column", moments::build),
    statistic(path::NAME, "linear models that differ in their penalties, in the same passes", path::build),
    statistic("power", "the power that makes each column most like a normal one", |spec, _| power::build(spec)),
    statistic("predictions", "what a model predicts for training rows", |spec, _| predictions::build(spec)),
    statistic("profile", "what the training rows look like, column by column", profile::build),
    statistic("quantiles", "exact quantiles of each column", |spec, _| quantiles::build(spec)),
    statistic("relations", "what columns have to do with the target", |spec, _| relations::build(spec)),
    statistic(sample::NAME, "some rows, drawn by their lots", |spec, _| sample::build(spec)),
    statistic(scores::NAME, "both classes by the score of a model", |spec, _| scores::build(spec)),
    statistic("strata", "where the rows of each value of a column are drawn to", |spec, _| strata::build(spec)),
    statistic("target_summary", "what a target column holds", |spec, _| target_summary::build(spec)),
    statistic(together::NAME, "several statistics in one pass, each over its own columns", together::build),
    statistic("vocabulary", "distinct values of each column with their counts", |spec, _| vocabulary::build(spec)),
    statistic(word_vectors::NAME, "a vector for each word of the texts of a column", |spec, _| word_vectors::build(spec)),
    statistic("words", "terms of the texts of each column", |spec, _| words::build(spec)),
    Entry { kind: Kind::Metric, ..statistic(assess::NAME, "metrics of several models, of slices and of drawn rows", assess::build) },
    Entry { kind: Kind::Metric, ..statistic("metrics", "exact metrics of a model per segment", crate::metrics::build) },
];

/// A program that leaves no model; its parameters are the coordinator's to set.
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

/// Makes a program at a level.
pub type BuildFn = fn(&ProgramSpec, Level) -> Result<Box<dyn Program>, LearnError>;

/// What a program is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Leaves a model; may stand in `train.algorithm`.
    Learner,
    /// Describes data.
    Statistic,
    /// Measures predictions.
    Metric,
}

/// A program in the registry.
#[derive(Debug, Clone, Copy)]
pub struct Entry {
    /// Name in job files.
    pub name: &'static str,
    /// One line for help.
    pub summary: &'static str,
    /// What it is for.
    pub kind: Kind,
    /// What other tools call it: taken for it, with a note.
    pub same: &'static [&'static str],
    /// Names of other tools that say more than which learner it is, with what to write beside it.
    pub answers: &'static [(&'static str, &'static str)],
    /// Parameters that it takes.
    pub params: &'static [Param],
    /// Parameters of other tools that mean something else than any here, with what to write.
    pub foreign: &'static [(&'static str, &'static str)],
    /// What its models may predict; empty where it leaves none.
    pub tasks: &'static [Task],
    /// What its models predict with these parameters; `None` where it leaves none or the parameters are wrong.
    pub task: fn(&BTreeMap<String, Value>) -> Option<Task>,
    /// Whether it takes columns of text and declared codes as they are, as indices of their values.
    pub takes_text: bool,
    /// Whether features may be missing (NaN, or no slot) where it learns and where it predicts.
    pub takes_missing: bool,
    /// Whether it learns from some rows at a time, so that tables of several shards are written in an order that says nothing.
    pub wants_shuffled: bool,
    /// What its models say beside predictions, as `predict` names it: `explain`, `leaves`, `staged`.
    pub details: &'static [&'static str],
    /// Makes it at a level.
    pub build: BuildFn,
    /// Checks parameters without data.
    pub check: fn(&BTreeMap<String, Value>) -> Result<(), LearnError>,
}

/// What a name beside `algorithm` means to a learner.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Named {
    /// A parameter by its own name.
    Param(&'static Param),
    /// A parameter as another tool calls or spells it.
    Same(&'static Param),
    /// It means something that is said otherwise here: how.
    Foreign(&'static str),
    /// It is reserved and does not work yet.
    Later,
    /// Nothing.
    Unknown,
}

/// What a name behind `algorithm` means.
#[derive(Debug, Clone, Copy)]
pub enum Called {
    /// A learner by its own name.
    Learner(&'static Entry),
    /// A learner as another tool calls or spells it.
    Same(&'static Entry),
    /// A learner, and something beside it that the name says: what to write.
    More(&'static Entry, &'static str),
    /// A learner that is reserved and does not work yet.
    Later,
    /// Nothing.
    Unknown,
}

/// Names that say the same of every learner.
const EVERYWHERE: &[(&str, &str)] = &[
    ("sample_weight", "name the column in `columns.weight`"),
    ("weightCol", "name the column in `columns.weight`"),
    ("offsetCol", "name the column in `columns.offset`"),
    ("featuresCol", "the features are what the `features` section leaves"),
    ("labelCol", "name the column in `columns.target`"),
    ("label", "write `target`, here or in `columns`"),
    ("labels", "write `target`, here or in `columns`"),
    ("n_jobs", "threads are a flag, not a part of the job: `--threads`"),
    ("random_state", "the seed stands at the top of the job: `seed`"),
    ("threshold", "it belongs to evaluation: `evaluate.threshold`"),
    ("calibrate", "it belongs to evaluation: `evaluate.calibrate`"),
    ("verbose", "progress is always reported: leave it out"),
    ("test_size", "write `split: {by: random, test: …}`"),
    ("validation_split", "write `split: {by: random, validation: …}`"),
    ("model", "write `algorithm`"),
    ("estimator", "write `algorithm`"),
    ("learner", "write `algorithm`"),
    ("type", "write `algorithm`"),
    ("params", "write the parameters beside `algorithm`"),
    ("parameters", "write the parameters beside `algorithm`"),
    ("hyperparameters", "write the parameters beside `algorithm`"),
    ("task", "leave it out: this algorithm has one task"),
    ("objective", "leave it out: this algorithm has one objective"),
];

/// Parameters that are reserved for every learner.
const LATER: &[&str] = &["class_weight", "early_stopping", "warm_start", "sample"];

/// Learners that are reserved.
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
    /// What a name means beside this learner.
    pub fn named(&self, name: &str) -> Named {
        if let Some(param) = self.params.iter().find(|param| param.name == name) {
            return Named::Param(param);
        }
        let same = self.params.iter().find(|param| param.is_called(name)).map(Named::Same);
        let foreign = || answer(self.foreign, name).or_else(|| answer(EVERYWHERE, name)).map(Named::Foreign);
        let later = if LATER.contains(&name) { Named::Later } else { Named::Unknown };
        same.or_else(foreign).unwrap_or(later)
    }

    /// The parameter that early stopping leaves less of, where there is such a thing: trees, epochs.
    pub fn rounds(&self) -> Option<&'static Param> {
        self.effort().filter(|_| self.params.iter().any(|param| param.name == "early_stopping"))
    }

    /// The parameter that says how long it trains, where there is one: trees, epochs.
    pub fn effort(&self) -> Option<&'static Param> {
        self.params.iter().find(|param| ["trees", "epochs"].contains(&param.name))
    }

    /// Whether it learns a target; without one it may be measured by one.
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

/// All learners.
pub fn learners() -> impl Iterator<Item = &'static Entry> {
    ALGORITHMS.iter().filter(|entry| entry.kind == Kind::Learner)
}

/// What a name means that should be a learner's, ours or another tool's.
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

/// What a learner's models predict with these parameters; `None` if there is no such learner or the parameters are
/// wrong.
pub fn task(name: &str, params: &BTreeMap<String, Value>) -> Option<Task> {
    learner(name).ok().and_then(|entry| (entry.task)(params))
}

/// Checks the parameters of a learner without data: names, types, ranges.
pub fn check_params(name: &str, params: &BTreeMap<String, Value>) -> Result<(), LearnError> {
    (learner(name)?.check)(params)
}

/// Looks a program up and checks its parameters, at the machine's widest level.
pub fn build(spec: &ProgramSpec) -> Result<Box<dyn Program>, LearnError> {
    build_at(spec, Level::detect())
}

/// [`build`] at a given level.
pub fn build_at(spec: &ProgramSpec, level: Level) -> Result<Box<dyn Program>, LearnError> {
    (find(&spec.name)?.build)(spec, level)
}

fn unknown<'e>(name: &str, entries: impl Iterator<Item = &'e Entry>) -> LearnError {
    let names: Vec<&str> = entries.map(|e| e.name).collect();
    let hint = match nearest(name, names.iter().copied()) {
        Some(near) => format!("did you mean `{near}`?"),
        None => format!("known are {}", names.join(", ")),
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
            // A value that is written where it is the usual one changes nothing, and is taken.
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
            assert!(names(learner).iter().all(|name| !others.contains(name)), "{} and another have a name", learner.name);
        }
        let trees = find("gradient_boosting").unwrap();
        assert!(matches!(trees.named("numLeaves"), Named::Same(param) if param.name == "max_leaves"));
        assert!(matches!(trees.named("n_jobs"), Named::Foreign(_)) && trees.named("sample") == Named::Later);
        assert!(
            matches!(find("linear_regression").unwrap().named("alpha"), Named::Foreign(text) if text.contains("a Lasso's is `l1: a`"))
        );
    }
}
