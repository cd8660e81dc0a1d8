//! The sections of a starter job that describe learning: the roles of the columns, the feature steps, the split and the learner.

use sheaf_data_features::statistics::data_profile::DataProfileReport;
use sheaf_errors::ExecutionError;
use sheaf_job_spec::column_analysis::{
    ColumnKind, MAX_INTEGER_CLASSES, classify, is_integer, is_named_like_id, is_nearly_unique, is_string,
};
use sheaf_learn_statistics::profile::{ColumnProfile, ProfileValue};
use sheaf_table_spec::quote_identifier;

use super::joins::{JoinedColumn, JoinedTable};
use super::tables::{TableReader, summarize_days};
use super::yaml::{commented, yaml_names, yaml_scalar};

/// The least numbers of rows and groups for early stopping. Smaller validation splits are too noisy.
const EARLY_STOPPING_ROWS: u64 = 1_000;
const EARLY_STOPPING_GROUPS: u64 = 100;
/// With fewer distinct times or groups, a fifth of them is no test.
const MIN_SPLIT_VALUES: u64 = 10;
/// An ID with more rows for each value names a category, such as a store, which new rows will have too.
const MAX_GROUP_ROWS: u64 = 30;
/// The names of entities of which new rows usually have new ones.
const PERSON_NAMES: [&str; 7] = ["customer", "user", "patient", "client", "account", "subject", "student"];
/// Beside other features, a text must have this many words on average. Shorter ones are mostly names.
const MIN_TEXT_WORDS: f64 = 3.0;
/// A table of series has at most this many columns that identify a series, and as many others.
const MAX_SERIES_COLUMNS: usize = 3;
const MIN_PERIODS: u64 = 30;
/// The frequencies of series, with their lengths in days and their usual horizons.
const FREQUENCIES: [(&str, f64, u64); 6] = [
    ("15min", 1.0 / 96.0, 96),
    ("hour", 1.0 / 24.0, 24),
    ("day", 1.0, 14),
    ("week", 7.0, 8),
    ("month", 30.44, 6),
    ("quarter", 91.31, 4),
];

/// The series of a forecast.
struct Series {
    keys: Vec<String>,
    frequency: &'static str,
    horizon: u64,
    has_gaps: bool,
}

/// What each column of the joined rows is used for.
pub(super) struct ColumnRoles {
    rows: u64,
    pub(super) target: ColumnProfile,
    is_target_guessed: bool,
    task: &'static str,
    key: Vec<String>,
    time: Option<ColumnProfile>,
    group: Option<ColumnProfile>,
    series: Option<Series>,
    /// The columns that are not features, with the reason.
    ignored: Vec<(String, String)>,
    categorical: Vec<String>,
    dates: Vec<ColumnProfile>,
    texts: Vec<String>,
    has_only_text: bool,
}

fn guess_task(target: &ColumnProfile) -> &'static str {
    match target.distinct {
        2 => "binary",
        _ if is_string(target) => "multiclass",
        3..=MAX_INTEGER_CLASSES if is_integer(target) => "multiclass",
        _ => "regression",
    }
}

/// Returns the rarer class of a binary target, or the affirmative one. 0 and 1, and Booleans, need no setting.
fn guess_positive_class(target: &ColumnProfile) -> Option<String> {
    let to_label = |value: &ProfileValue| match value {
        ProfileValue::Number(x) => x.to_string(),
        ProfileValue::Text(text) => String::from_utf8_lossy(&text.0).into_owned(),
    };
    let labels: Vec<String> = target.top.iter().map(|frequent| to_label(&frequent.value)).collect();
    let [_, rarer] = &labels[..] else { return None };
    if !is_string(target) && labels.iter().all(|label| label == "0" || label == "1") {
        return None;
    }
    let affirmative = labels.iter().find(|label| ["yes", "y", "true", "positive"].contains(&label.to_lowercase().as_str()));
    Some(affirmative.unwrap_or(rarer).clone())
}

fn is_group(column: &ColumnProfile) -> bool {
    let name = column.name.to_lowercase();
    let is_id = is_named_like_id(&name) || is_named_like_id(&column.name);
    let is_person = PERSON_NAMES.iter().any(|person| name == *person || (is_id && name.contains(person)));
    let has_groups = column.missing == 0 && column.distinct > MIN_SPLIT_VALUES && !is_nearly_unique(column);
    has_groups
        && (is_string(column) || is_integer(column))
        && (is_person || (is_id && column.rows <= MAX_GROUP_ROWS * column.distinct))
}

/// Returns the number of distinct combinations of some columns of the base table.
async fn count_distinct(reader: &TableReader, rows: &JoinedTable<'_>, columns: &[String]) -> Result<u64, ExecutionError> {
    if columns.is_empty() {
        return Ok(1);
    }
    let table = &rows.tables[rows.base];
    let columns: Vec<String> = columns.iter().map(|name| quote_identifier(name)).collect();
    let from = format!("(SELECT DISTINCT {} FROM {})", columns.join(", "), quote_identifier(table.name()));
    Ok(reader.query_numbers(vec![table.spec.clone()], &["count(*)".to_owned()], &from).await?[0] as u64)
}

/// Returns the series of a table that has little more than one value for each series and period.
async fn find_series(
    reader: &TableReader,
    rows: &JoinedTable<'_>,
    target: &str,
    time: &ColumnProfile,
) -> Result<Option<Series>, ExecutionError> {
    let table = &rows.tables[rows.base];
    let is_informative =
        |column: &&ColumnProfile| matches!(classify(column), ColumnKind::Category | ColumnKind::Number) && column.name != target;
    let is_key = |column: &&ColumnProfile| {
        let is_place = ["store", "shop", "item", "product", "sku", "dept"].contains(&column.name.to_lowercase().as_str());
        column.missing == 0 && (is_string(column) || is_named_like_id(&column.name) || is_place)
    };
    let (keys, others): (Vec<_>, Vec<_>) = table.columns.iter().filter(is_informative).partition(is_key);
    let has_few_columns = keys.len().max(others.len()) <= MAX_SERIES_COLUMNS;
    let Some([first, _, last]) = summarize_days(time).filter(|_| has_few_columns && time.distinct >= MIN_PERIODS) else {
        return Ok(None);
    };

    let periods = count_distinct(reader, rows, std::slice::from_ref(&time.name)).await?;
    let step = (last - first) / (periods - 1) as f64;
    let Some(&(frequency, days, horizon)) = FREQUENCIES.iter().find(|(_, days, _)| (0.99..1.05).contains(&(step / days))) else {
        return Ok(None);
    };
    let keys: Vec<String> = keys.into_iter().map(|column| column.name.clone()).collect();
    let slots = count_distinct(reader, rows, &keys).await? * (((last - first) / days).round() as u64 + 1);
    let is_dense = 2 * table.rows >= slots
        && count_distinct(reader, rows, &[keys.clone(), vec![time.name.clone()]].concat()).await? == table.rows;
    Ok(is_dense.then(|| Series { keys, frequency, horizon: horizon.min(periods / 10), has_gaps: table.rows < slots }))
}

impl ColumnRoles {
    /// Assigns the roles, given the profile of the joined rows that have a target, and the key of the aggregates.
    pub(super) async fn assign(
        reader: &TableReader,
        rows: &JoinedTable<'_>,
        profile: &DataProfileReport,
        (target, is_target_guessed): (&ColumnProfile, bool),
        entity: Option<&JoinedColumn>,
    ) -> Result<Self, ExecutionError> {
        let base = &rows.tables[rows.base];
        let columns = || profile.columns.iter().filter(|column| column.name != target.name);
        let is_time = |column: &&ColumnProfile| rows.times.iter().any(|time| time.profile.name == column.name);
        let time = columns().find(is_time).filter(|time| time.distinct >= MIN_SPLIT_VALUES).cloned();
        let task = guess_task(target);
        let has_aggregates = entity.is_some();
        let mut series = None;
        if let Some(time) = time.as_ref().filter(|_| task == "regression" && !has_aggregates && rows.times[0].table == rows.base)
        {
            series = find_series(reader, rows, &target.name, time).await?;
        }
        let mut key = Vec::new();
        let is_key = |(index, column): &(usize, &ColumnProfile)| {
            let is_identifier = classify(column) == ColumnKind::Identifier && (*index == 0 || is_named_like_id(&column.name));
            is_identifier && column.name != target.name && series.is_none()
        };
        for (_, column) in base.columns.iter().enumerate().filter(is_key) {
            if key.is_empty()
                && column.missing == 0
                && count_distinct(reader, rows, std::slice::from_ref(&column.name)).await? == base.rows
            {
                key.push(column.name.clone());
            }
        }
        if let (true, Some(entity), [time]) = (key.is_empty(), entity, &rows.times[..]) {
            let names = vec![entity.source.clone(), time.source.clone()];
            let is_complete = entity.table == rows.base && time.table == rows.base && entity.profile.missing == 0;
            if is_complete && count_distinct(reader, rows, &names).await? == base.rows {
                key = names;
            }
        }
        let is_own = |column: &&ColumnProfile| base.columns.iter().any(|own| own.name == column.name);
        let group = columns().filter(is_own).find(|column| time.is_none() && is_group(column)).cloned();

        let has_role = |name: &String| {
            [key.first(), time.as_ref().map(|time| &time.name), group.as_ref().map(|group| &group.name)].contains(&Some(name))
                || series.as_ref().is_some_and(|series| series.keys.contains(name))
        };
        let candidates: Vec<&ColumnProfile> = columns().filter(|column| !has_role(&column.name)).collect();
        let is_plain =
            |column: &&&ColumnProfile| matches!(classify(column), ColumnKind::Number | ColumnKind::Category | ColumnKind::Time);
        let plain_count = candidates.iter().filter(is_plain).count() + usize::from(has_aggregates) + usize::from(time.is_some());
        let find_leak =
            |name: &String| profile.target.iter().find(|association| association.column == *name && association.is_leak());
        // A model needs some feature.
        let may_drop_leaks =
            candidates.iter().filter(is_plain).filter(|column| find_leak(&column.name).is_some()).count() < plain_count;

        let nested = base
            .other_columns
            .iter()
            .map(|name| (name.clone(), "not a scalar; select its fields in `prepare` to use them".to_owned()));
        let mut ignored: Vec<(String, String)> = nested.collect();
        let (mut categorical, mut dates, mut texts) = (Vec::new(), Vec::new(), Vec::new());
        for column in candidates {
            let name = column.name.clone();
            if let Some(leak) = find_leak(&name).filter(|_| may_drop_leaks) {
                ignored.push((name, format!("probably a leak: {}", leak.describe(&target.name))));
                continue;
            }
            let is_long = column.mean_words.is_some_and(|words| words >= MIN_TEXT_WORDS) && !column.lacks_words;
            let mut ignore = |reason: &str| ignored.push((name.clone(), reason.to_owned()));
            match classify(column) {
                ColumnKind::Empty if column.missing > 0 => ignore("empty, or almost"),
                ColumnKind::Constant if plain_count > 0 => ignore("constant"),
                ColumnKind::Identifier if plain_count > 0 || is_string(column) => {
                    ignore("an identifier: its values hardly repeat")
                }
                ColumnKind::FreeText if series.is_none() && (is_long || plain_count == 0) => texts.push(name),
                ColumnKind::FreeText => ignore("names or short texts that hardly repeat"),
                ColumnKind::Time if summarize_days(column).is_none() => ignore("has times outside the years 1678 to 2261"),
                ColumnKind::Time if series.is_some() => ignore("a second time column"),
                ColumnKind::Time => dates.push(column.clone()),
                ColumnKind::Number if is_integer(column) && is_named_like_id(&name) => categorical.push(name),
                _ => {}
            }
        }
        let has_only_text = plain_count == 0 && !texts.is_empty();
        let target = target.clone();
        Ok(Self {
            rows: profile.rows,
            target,
            is_target_guessed,
            task,
            key,
            time,
            group,
            series,
            ignored,
            categorical,
            dates,
            texts,
            has_only_text,
        })
    }

    pub(super) fn is_forecast(&self) -> bool {
        self.series.is_some()
    }

    /// Returns the select items that give the days from each other time column to the row's time.
    pub(super) fn list_ages(&self, qualify: impl Fn(&str) -> String) -> Vec<String> {
        let Some(time) = &self.time else { return Vec::new() };
        let age = |date: &ColumnProfile| {
            let name = quote_identifier(&format!("days_since_{}", date.name));
            format!("datediff({}, {}) AS {name}", qualify(&time.name), qualify(&date.name))
        };
        self.dates.iter().map(age).collect()
    }

    /// Returns the `columns` section.
    pub(super) fn render_columns(&self) -> String {
        let mut out = String::from("columns:\n");
        let mut add = |role: &str, value: String, comment: &str| out += &commented(&format!("  {role}: {value}"), comment);
        let reason = if self.is_target_guessed { "a guess; choose another with --target" } else { "the column to predict" };
        add("target", yaml_scalar(&self.target.name), reason);
        if let Some(positive) = guess_positive_class(&self.target).filter(|_| self.task == "binary") {
            add("positive", yaml_scalar(&positive), "a guess: the class to detect");
        }
        if !self.key.is_empty() {
            add("key", yaml_names(&self.key), "a guess: all values are unique");
        }
        if let Some(time) = &self.time {
            add("time", yaml_scalar(&time.name), "a guess: when a row arose, so that the latest rows are the test");
        }
        if let Some(group) = &self.group {
            add("group", yaml_scalar(&group.name), "a guess: rows with the same value stay in the same split");
        }
        if let Some(series) = self.series.as_ref().filter(|series| !series.keys.is_empty()) {
            add("group", yaml_names(&series.keys), "a guess: these identify a series");
        }
        if !self.categorical.is_empty() {
            add("categorical", yaml_names(&self.categorical), "a guess: codes rather than quantities");
        }
        if !self.ignored.is_empty() {
            out += "  ignore:\n";
            out.extend(self.ignored.iter().map(|(name, reason)| commented(&format!("    - {}", yaml_scalar(name)), reason)));
        }
        out
    }

    /// Returns the sections from `features` to `train`. A job that only ranks features leaves out the texts.
    pub(super) fn render_training(&self, is_ranking: bool) -> String {
        if let Some(Series { frequency, horizon, has_gaps, .. }) = &self.series {
            let absent = if *has_gaps { ", absent: missing" } else { "" };
            let comment = "a guess: each series has one row per period; list planned columns in `known`";
            return commented(&format!("forecast: {{horizon: {horizon}, frequency: {frequency}{absent}}}"), comment)
                + &format!("split: {{by: time, test: {horizon}}}\ntrain: {{algorithm: gradient_boosting, task: regression}}\n");
        }
        let mut steps = String::new();
        for date in self.time.iter().chain(&self.dates) {
            let is_time = self.time.as_ref().is_some_and(|time| time.name == date.name);
            // A test on later rows cannot learn from a month or year that has not recurred.
            let days = summarize_days(date).map_or(0.0, |[min, _, max]| max - min);
            let parts = [
                ("year", !is_time && days > 366.0),
                ("month", !is_time || days > 730.0),
                ("day_of_week", true),
                ("hour", date.data_type != "date"),
            ];
            let parts = yaml_names(parts.iter().filter(|(_, is_used)| *is_used).map(|(part, _)| part));
            steps += &format!("  - date_parts: {{columns: {}, parts: {parts}}}\n", yaml_scalar(&date.name));
        }
        let texts = format!("[{}]", self.texts.iter().map(|name| yaml_scalar(name)).collect::<Vec<_>>().join(", "));
        if self.has_only_text {
            steps += &commented(&format!("  - tf_idf: {texts}"), "a guess: free text");
        } else if !self.texts.is_empty() && is_ranking {
            steps += &format!("  - drop: {texts}\n");
        } else if !self.texts.is_empty() {
            steps += &commented(&format!("  - tf_idf: {{columns: {texts}, max_terms: 2000}}"), "a guess: free text");
        }
        let mut out = if steps.is_empty() { steps } else { format!("features:\n{steps}") };

        let task = self.task;
        if self.has_only_text {
            let algorithm = match task {
                "binary" => "algorithm: logistic_regression",
                "multiclass" => "algorithm: logistic_regression, task: multiclass",
                _ => "algorithm: linear_regression",
            };
            // The penalty is per row, so `1 / rows` approximates scikit-learn's default.
            return out
                + &format!(
                    "split: {{by: random, test: 0.2}}\ntrain: {{{algorithm}, l2: {:.0e}}}\n",
                    1.0 / self.rows.max(1) as f64
                );
        }
        let train = format!("train: {{algorithm: gradient_boosting, task: {task}");
        let has_enough_groups = self.group.as_ref().is_none_or(|group| group.distinct >= EARLY_STOPPING_GROUPS);
        let by = if self.time.is_some() { "time" } else { "random" };
        out += &if is_ranking {
            format!(
                "split: {{by: {by}, test: 0.2}}\n{train}, trees: 60, learning_rate: 0.1, max_leaves: 16, colsample_bynode: 0.3}}\n"
            )
        } else if self.time.is_none() && self.rows >= EARLY_STOPPING_ROWS && has_enough_groups {
            format!("split: {{by: random, validation: 0.1, test: 0.2}}\n{train}, early_stopping: {{rounds: 30}}}}\n")
        } else {
            format!("split: {{by: {by}, test: 0.2}}\n") + &commented(&format!("{train}}}"), "the defaults adapt to the table")
        };
        out + "# To compare and tune several learners, which takes longer, replace `train` with:\n# train: {algorithm: auto}\n"
    }
}
