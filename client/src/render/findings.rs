//! What a search and a closer look at a model have found, as tables for the terminal and the report alike.
//!
//! Keys read, all optional: `tune`, `folds`, `decision`, `intervals`, `baselines`, `slices`, `fairness`, `explanation`.

use serde_json::{Value, json};
use sheaf_learn::decision::calibration::Calibration;
use sheaf_records::job_result::{
    BaselineComparison, JobResult, MetricDifference, PermutationImportance, SliceMetrics, TrialResult,
};

use super::tables::{self, Align};
use super::value::{format_optional, shown, text};
use super::{Look, format, wrap};

/// Rows of a table in a terminal.
const MOST_ROWS: usize = 12;

/// A table with its title.
pub struct Sheet {
    /// What it shows.
    pub title: String,
    /// Its columns; the first names the row.
    pub heads: Vec<(String, Align)>,
    /// Plain text.
    pub rows: Vec<Vec<String>>,
}

impl Sheet {
    /// A column of names, and columns of numbers.
    pub(super) fn new<'a>(title: String, first: &str, others: impl IntoIterator<Item = &'a str>, rows: Vec<Vec<String>>) -> Self {
        let others = others.into_iter().map(|name| (name.to_owned(), Align::Right));
        Self { title, heads: std::iter::once((first.to_owned(), Align::Left)).chain(others).collect(), rows }
    }

    /// Columns as they are said.
    pub(super) fn of(title: &str, heads: &[(&str, Align)], rows: Vec<Vec<String>>) -> Self {
        Self { title: title.to_owned(), heads: heads.iter().map(|(name, align)| ((*name).to_owned(), *align)).collect(), rows }
    }

    /// As a listing: every row and no title, or what is said where there are `none`.
    pub fn whole(&self, look: &Look, none: &str) -> String {
        let heads: Vec<(&str, Align)> = self.heads.iter().map(|(name, align)| (name.as_str(), *align)).collect();
        if self.rows.is_empty() { none.to_owned() } else { tables::table(look, &heads, &self.rows) }
    }

    /// For a terminal: the first rows; columns of numbers that have no room go on in a table below.
    pub fn text(&self, look: &Look) -> String {
        let rows = &self.rows[..self.rows.len().min(MOST_ROWS)];
        let width = |at: usize| {
            rows.iter().map(|row| &row[at]).chain([&self.heads[at].0]).map(|cell| cell.chars().count() + 2).max().unwrap_or(0)
        };
        let mut parts = vec![vec![0]];
        for at in 1..self.heads.len() {
            let fits = |part: &&mut Vec<usize>| {
                part.len() == 1
                    || self.heads[at].1 == Align::Left
                    || part.iter().chain([&at]).map(|at| width(*at) + 1).sum::<usize>() <= look.width
            };
            match parts.last_mut().filter(fits) {
                Some(part) => part.push(at),
                None => parts.push(vec![0, at]),
            }
        }
        let table = |part: &Vec<usize>| {
            let heads: Vec<(&str, Align)> = part.iter().map(|at| (self.heads[*at].0.as_str(), self.heads[*at].1)).collect();
            tables::table(
                look,
                &heads,
                &rows.iter().map(|row| part.iter().map(|at| row[*at].clone()).collect()).collect::<Vec<_>>(),
            )
        };
        let more =
            (self.rows.len() > rows.len()).then(|| format!(" and {} more: -o json has all\n", self.rows.len() - rows.len()));
        let tables = parts.iter().map(table).collect::<Vec<_>>().join("\n");
        format!("{}\n{tables}{}", look.bold(&wrap(&self.title, look.width, 0)), more.unwrap_or_default())
    }
}

/// The metrics of folds by time, the newest date first.
pub fn backtests(result: &JobResult) -> Option<Sheet> {
    let folds = result.folds.as_ref()?;
    let row = |(fold, from): (usize, &String)| -> Vec<String> {
        let rows = folds.rows.get(fold).copied().map_or_else(String::new, format::count);
        let values = folds.metrics.values().map(|metric| format_optional(metric.values.get(fold).copied().flatten()));
        [from.clone(), rows].into_iter().chain(values).collect()
    };
    let rows: Vec<Vec<String>> = folds.from.iter().enumerate().rev().map(row).collect();
    if rows.is_empty() {
        return None;
    }
    let heads = std::iter::once("rows").chain(folds.metrics.keys().map(String::as_str));
    Some(Sheet::new("backtests: each by a model of the rows before it".to_owned(), "from", heads, rows))
}

/// The trials of a search, the best first.
pub fn leaderboard(result: &JobResult) -> Option<Sheet> {
    let tune = result.tune.as_ref()?;
    let (trials, metric, folds) = (&tune.trials, tune.metric.as_str(), tune.folds);
    let compete = trials.iter().any(|trial| trial.learner != 0);
    let row = |trial: &TrialResult| {
        let setting = |(path, value): (&String, &Value)| {
            format!(
                "{}={}",
                path.split_once('.').map_or(path.as_str(), |(_, name)| name),
                value.as_str().map_or_else(|| value.to_string(), str::to_owned)
            )
        };
        let mut tried: Vec<String> = compete.then(|| format!("{}[{}]", trial.algorithm, trial.learner)).into_iter().collect();
        tried.extend(trial.settings.iter().map(setting));
        tried.extend(trial.error.as_ref().map(|_| "(failed)".to_owned()).or(trial.after.as_ref().map(|far| format!("({far})"))));
        let measured = trial.metrics.get(metric);
        let mut cells = vec![trial.trial.to_string(), format_optional(measured.and_then(|measured| measured.mean))];
        cells.extend(folds.map(|_| format_optional(measured.and_then(|measured| measured.std))));
        cells.extend([format::seconds(trial.seconds), tried.join(" ")]);
        cells
    };
    let over = folds.map_or_else(|| "the validation rows".to_owned(), |folds| format!("{folds} folds"));
    let refit = if tune.refit { ", and trains on these too" } else { "" };
    let title = format!("{} trials ({}) over {over}: trial {} wins{refit}", trials.len(), shown(&json!(tune.search)), tune.best);
    let mut sheet = Sheet::new(
        title,
        "trial",
        [Some(metric), folds.map(|_| "std"), Some("time")].into_iter().flatten(),
        trials.iter().map(row).collect(),
    );
    sheet.heads.push(("settings".to_owned(), Align::Left));
    Some(sheet)
}

/// Threshold and calibration, by their names.
pub fn decision(result: &JobResult) -> Vec<(String, String)> {
    let Some(decision) = &result.decision else { return Vec::new() };
    let on = if decision.on.as_deref() == Some("folds") { "the folds" } else { "the validation rows" };
    let methods = decision.calibration.iter().map(|calibration| match calibration {
        Calibration::Isotonic(_) => "isotonic",
        Calibration::Platt { .. } => "platt",
    });
    let calibration = methods.map(|method| ("calibration".to_owned(), format!("{method}, by {on}")));
    let gives = decision
        .recall
        .map(|recall| format!("; on {on} precision {}, recall {}", format_optional(decision.precision), format::number(recall)));
    let threshold =
        decision.by.as_ref().map(|by| format!("{}: {by}{}", format_optional(decision.threshold), gives.unwrap_or_default()));
    calibration.chain(threshold.map(|said| ("threshold".to_owned(), said))).collect()
}

/// Intervals, and other models beside the job's.
pub fn certainty(result: &JobResult) -> Vec<Sheet> {
    let Some(intervals) = &result.intervals else { return Vec::new() };
    let (segment, level) = (&intervals.segment, intervals.level);
    let row = |(name, ends): (&String, &Option<[Option<f64>; 2]>)| {
        let [low, high] = ends.unwrap_or_default().map(format_optional);
        Some(vec![name.clone(), format_optional(*result.split_metrics(segment)?.get(name)?), low, high])
    };
    let title = format!("{} intervals on the {segment} rows, of {} replicates", format::percent(level), intervals.replicates);
    let own = Sheet::new(title, "metric", ["is", "from", "to"], intervals.metrics.iter().filter_map(row).collect());
    let difference = |(name, test): (&String, &MetricDifference)| -> Vec<String> {
        let numbers = [test.difference, test.interval[0], test.interval[1], test.p_value].map(format_optional);
        std::iter::once(name.clone()).chain(numbers).chain([String::new()]).collect()
    };
    let other = |other: &BaselineComparison| {
        tabulate_differences(format!("this model less {}", other.model), other.differences.iter().map(difference).collect())
    };
    std::iter::once(own).chain(result.baselines.values().map(other)).collect()
}

/// By how much two models differ in each metric.
pub(super) fn differences(title: String, tests: Vec<(&str, &Value)>) -> Sheet {
    let row = |(name, test): (&str, &Value)| {
        let numbers = [&test["difference"], &test["interval"][0], &test["interval"][1], &test["p_value"]].map(shown);
        std::iter::once(name.to_owned()).chain(numbers).chain([text(test, "verdict").unwrap_or_default().to_owned()]).collect()
    };
    tabulate_differences(title, tests.into_iter().map(row).collect())
}

/// Returns a table whose rows hold a metric, its difference, the interval's bounds, the p-value and a verdict.
fn tabulate_differences(title: String, rows: Vec<Vec<String>>) -> Sheet {
    Sheet::new(title, "metric", ["difference", "from", "to", "p", ""], rows)
}

/// Every slicing, its largest slices first, and then fairness.
pub fn groups(result: &JobResult) -> Vec<Sheet> {
    let mut sheets = Vec::new();
    for (segment, slicings) in result.slices.iter().flatten() {
        let fair = result.fairness.get(segment);
        for (column, slices) in slicings {
            let mut slices: Vec<&SliceMetrics> = slices.iter().collect();
            slices.sort_by_key(|slice| std::cmp::Reverse(slice.rows));
            // What fairness needs is shown where it is asked for.
            let is_shown = |name: &&str| {
                result.split_metrics(segment).is_some_and(|metrics| metrics.contains_key(*name))
                    || fair.is_some_and(|fair| fair.contains_key(column))
            };
            let names: Vec<&str> =
                slices.iter().take(1).flat_map(|slice| slice.metrics.keys()).map(String::as_str).filter(is_shown).collect();
            let row = |slice: &&SliceMetrics| {
                let values: Vec<&str> = slice.values.iter().map(|value| value.as_deref().unwrap_or("(null)")).collect();
                let first = [values.join(", "), format::count(slice.rows)];
                first
                    .into_iter()
                    .chain(names.iter().map(|name| format_optional(slice.metrics.get(*name).copied().flatten())))
                    .collect()
            };
            let heads = std::iter::once("rows").chain(names.iter().copied());
            sheets.push(Sheet::new(format!("{segment} rows by {column}"), column, heads, slices.iter().map(row).collect()));
        }
        if let Some(fair) = fair
            && let Some(first) = fair.values().next()
        {
            let row = |name: &String| {
                std::iter::once(name.clone())
                    .chain(fair.values().map(|own| format_optional(own.get(name).copied().flatten())))
                    .collect()
            };
            let rows = first.keys().map(row).collect();
            let title = format!("fairness on the {segment} rows: disparate impact is best at 1, the others at 0");
            sheets.push(Sheet::new(title, "measure", fair.keys().map(String::as_str), rows));
        }
    }
    sheets
}

fn importance(result: &JobResult) -> Option<Sheet> {
    let found = result.explanation.as_ref()?;
    let row = |feature: &PermutationImportance| {
        vec![feature.feature.clone(), format_optional(feature.mean), format_optional(feature.std)]
    };
    let title = format!("how much worse {}.{} is with a feature shuffled", found.segment.name(), found.metric);
    Some(Sheet::new(title, "feature", ["mean", "std"], found.importance.iter().map(row).collect()))
}

/// All but the leaderboard, for a terminal.
pub(super) fn closer(result: &JobResult, look: &Look) -> Option<String> {
    let decision = super::report::section(look, "decision", tables::facts(&decision(result), look));
    let sheets = certainty(result).into_iter().chain(groups(result)).chain(importance(result));
    decision.into_iter().chain(sheets.map(|sheet| sheet.text(look))).reduce(|above, below| format!("{above}\n{below}"))
}
