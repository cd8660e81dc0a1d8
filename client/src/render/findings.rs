//! What a search and a closer look at a model have found, as tables for the terminal and the report alike.
//!
//! Keys read, all optional: `tune`, `folds`, `decision`, `intervals`, `baselines`, `slices`, `fairness`, `explanation`.

use serde_json::Value;

use super::tables::{self, Align};
use super::value::{count, entries, list, number, shown, text};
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
pub fn backtests(result: &Value) -> Option<Sheet> {
    let folds = result.get("folds")?;
    let metrics = entries(folds, "metrics");
    let row = |(fold, from): (usize, &Value)| -> Vec<String> {
        let rows = folds["rows"][fold].as_u64().map_or_else(String::new, format::count);
        [shown(from), rows].into_iter().chain(metrics.iter().map(|(_, metric)| shown(&metric["values"][fold]))).collect()
    };
    let rows: Vec<Vec<String>> = list(folds, "from").iter().enumerate().rev().map(row).collect();
    if rows.is_empty() {
        return None;
    }
    let heads = std::iter::once("rows").chain(metrics.iter().map(|(name, _)| *name));
    Some(Sheet::new("backtests: each by a model of the rows before it".to_owned(), "from", heads, rows))
}

/// The trials of a search, the best first.
pub fn leaderboard(result: &Value) -> Option<Sheet> {
    let tune = result.get("tune")?;
    let (trials, metric, folds) = (list(tune, "trials"), text(tune, "metric")?, count(tune, "folds"));
    let compete = trials.iter().any(|trial| trial["learner"] != 0);
    let row = |trial: &Value| {
        let setting = |(path, value): (&str, &Value)| {
            format!(
                "{}={}",
                path.split_once('.').map_or(path, |(_, name)| name),
                value.as_str().map_or_else(|| value.to_string(), str::to_owned)
            )
        };
        let mut tried: Vec<String> =
            compete.then(|| format!("{}[{}]", shown(&trial["algorithm"]), trial["learner"])).into_iter().collect();
        tried.extend(entries(trial, "settings").into_iter().map(setting));
        tried.extend(text(trial, "error").map(|_| "(failed)".to_owned()).or(text(trial, "after").map(|far| format!("({far})"))));
        let mut cells = vec![shown(&trial["trial"]), shown(&trial["metrics"][metric]["mean"])];
        cells.extend(folds.map(|_| shown(&trial["metrics"][metric]["std"])));
        cells.extend([format::seconds(number(trial, "seconds").unwrap_or_default()), tried.join(" ")]);
        cells
    };
    let over = folds.map_or_else(|| "the validation rows".to_owned(), |folds| format!("{folds} folds"));
    let refit = if tune["refit"] == true { ", and trains on these too" } else { "" };
    let title = format!("{} trials ({}) over {over}: trial {} wins{refit}", trials.len(), text(tune, "search")?, tune["best"]);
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
pub fn decision(result: &Value) -> Vec<(String, String)> {
    let decision = &result["decision"];
    let on = if text(decision, "on") == Some("folds") { "the folds" } else { "the validation rows" };
    let calibration =
        entries(decision, "calibration").into_iter().map(|(method, _)| ("calibration".to_owned(), format!("{method}, by {on}")));
    let gives = number(decision, "recall")
        .map(|recall| format!("; on {on} precision {}, recall {}", shown(&decision["precision"]), format::number(recall)));
    let threshold =
        text(decision, "by").map(|by| format!("{}: {by}{}", shown(&decision["threshold"]), gives.unwrap_or_default()));
    calibration.chain(threshold.map(|said| ("threshold".to_owned(), said))).collect()
}

/// Intervals, and other models beside the job's.
pub fn certainty(result: &Value) -> Vec<Sheet> {
    let intervals = &result["intervals"];
    let (Some(segment), Some(level)) = (text(intervals, "segment"), number(intervals, "level")) else { return Vec::new() };
    let row = |(name, ends): (&str, &Value)| {
        Some(vec![name.to_owned(), shown(result["metrics"][segment].get(name)?), shown(&ends[0]), shown(&ends[1])])
    };
    let title = format!("{} intervals on the {segment} rows, of {} replicates", format::percent(level), intervals["replicates"]);
    let own =
        Sheet::new(title, "metric", ["is", "from", "to"], entries(intervals, "metrics").into_iter().filter_map(row).collect());
    let other = |(_, other): (&str, &Value)| {
        differences(format!("this model less {}", shown(&other["model"])), entries(other, "differences"))
    };
    std::iter::once(own).chain(entries(result, "baselines").into_iter().map(other)).collect()
}

/// By how much two models differ in each metric.
pub(super) fn differences(title: String, tests: Vec<(&str, &Value)>) -> Sheet {
    let row = |(name, test): (&str, &Value)| {
        let numbers = [&test["difference"], &test["interval"][0], &test["interval"][1], &test["p_value"]].map(shown);
        std::iter::once(name.to_owned()).chain(numbers).chain([text(test, "verdict").unwrap_or_default().to_owned()]).collect()
    };
    Sheet::new(title, "metric", ["difference", "from", "to", "p", ""], tests.into_iter().map(row).collect())
}

/// Every slicing, its largest slices first, and then fairness.
pub fn groups(result: &Value) -> Vec<Sheet> {
    let mut sheets = Vec::new();
    for (segment, _) in entries(result, "slices") {
        for (column, _) in entries(&result["slices"], segment) {
            let mut slices: Vec<&Value> = list(&result["slices"][segment], column).iter().collect();
            slices.sort_by_key(|slice| std::cmp::Reverse(count(slice, "rows")));
            // What fairness needs is shown where it is asked for.
            let is_shown =
                |name: &&str| result["metrics"][segment].get(name).or(result["fairness"][segment].get(column)).is_some();
            let names: Vec<&str> = slices
                .iter()
                .take(1)
                .flat_map(|slice| entries(slice, "metrics"))
                .map(|(name, _)| name)
                .filter(is_shown)
                .collect();
            let row = |slice: &&Value| {
                let values: Vec<&str> = list(slice, "values").iter().map(|value| value.as_str().unwrap_or("(null)")).collect();
                let first = [values.join(", "), format::count(count(slice, "rows").unwrap_or_default())];
                first.into_iter().chain(names.iter().map(|name| shown(&slice["metrics"][name]))).collect()
            };
            let heads = std::iter::once("rows").chain(names.iter().copied());
            sheets.push(Sheet::new(format!("{segment} rows by {column}"), column, heads, slices.iter().map(row).collect()));
        }
        let fair = entries(&result["fairness"], segment);
        if let Some((first, _)) = fair.first() {
            let row = |(name, _): (&str, &Value)| {
                std::iter::once(name.to_owned()).chain(fair.iter().map(|(_, own)| shown(&own[name]))).collect()
            };
            let rows = entries(&result["fairness"][segment], first).into_iter().map(row).collect();
            let title = format!("fairness on the {segment} rows: disparate impact is best at 1, the others at 0");
            sheets.push(Sheet::new(title, "measure", fair.iter().map(|(column, _)| *column), rows));
        }
    }
    sheets
}

fn importance(result: &Value) -> Option<Sheet> {
    let found = result.get("explanation")?;
    let row = |feature: &Value| ["feature", "mean", "std"].map(|key| shown(&feature[key])).to_vec();
    let title = format!("how much worse {}.{} is with a feature shuffled", text(found, "segment")?, text(found, "metric")?);
    Some(Sheet::new(title, "feature", ["mean", "std"], list(found, "importance").iter().map(row).collect()))
}

/// All but the leaderboard, for a terminal.
pub(super) fn closer(result: &Value, look: &Look) -> Option<String> {
    let decision = super::report::section(look, "decision", tables::facts(&decision(result), look));
    let sheets = certainty(result).into_iter().chain(groups(result)).chain(importance(result));
    decision.into_iter().chain(sheets.map(|sheet| sheet.text(look))).reduce(|above, below| format!("{above}\n{below}"))
}
