//! Job file generation for `sheaf init`.
//!
//! Heuristics infer column roles, feature steps and the algorithm from column names, types and value counts. Each guess
//! is marked with a comment in the generated YAML.

use std::fmt::Write as _;

use serde_json::json;
use sheaf_job::CsvOptions;

use crate::render::escape::is_unprintable;

/// The table statistics that the heuristics use.
#[derive(Debug, Clone, Default)]
pub struct Facts {
    /// Table name in SQL.
    pub name: String,
    /// Path to write to the job file.
    pub path: String,
    /// CSV options, if the table is delimited text.
    pub csv: CsvOptions,
    /// Number of rows.
    pub rows: u64,
    /// Columns, excluding those with unsupported types.
    pub columns: Vec<ColumnFacts>,
}

/// The column statistics that the heuristics use.
#[derive(Debug, Clone, Default)]
pub struct ColumnFacts {
    /// Column name.
    pub name: String,
    /// Name of the column's type.
    pub kind: String,
    /// Number of non-null values.
    pub filled: u64,
    /// Approximate number of distinct values, or `None` if it was not computed.
    pub distinct: Option<u64>,
    /// False for a timestamp column with values outside the years that feature steps support (1678 to 2261).
    pub in_range: bool,
    /// Number of rows whose value equals the column's name.
    pub name_matches: u64,
}

impl ColumnFacts {
    fn is_whole(&self) -> bool {
        self.kind.starts_with("int") || self.kind.starts_with("uint")
    }

    fn is_text(&self) -> bool {
        self.kind.contains("utf8")
    }

    fn is_time(&self) -> bool {
        self.kind == "date" || self.kind.starts_with("timestamp")
    }

    /// Returns true if the column's name suggests an identifier.
    fn is_named_id(&self) -> bool {
        let name = self.name.to_lowercase();
        let ends = ["_id", " id", "_key", "_no", "_uuid"].iter().any(|end| name.ends_with(end));
        ends || ["id", "key", "uuid", "index", "customer", "user", "patient", "client", "account"].contains(&name.as_str())
            || self.name.ends_with("Id")
            || self.name.ends_with("ID")
    }

    /// Returns whether it is an identifier or free text, so that its values would not recur in new rows.
    fn is_mostly_unique(&self, rows: u64) -> bool {
        rows > MOST_CLASSES as u64 && (self.is_named_id() || self.is_text()) && self.variety(rows) > NOTES
    }

    /// Returns whether its name could be one of its values.
    fn is_named_like_a_value(&self, rows: u64) -> bool {
        match self.is_text() {
            true if self.variety(rows) > NOTES => self.name.split_whitespace().count() >= SENTENCE_WORDS,
            true => self.name_matches > 0,
            false => self.name.trim_start_matches(['-', '.']).starts_with(|c: char| c.is_ascii_digit()),
        }
    }

    /// Returns the number of distinct values divided by the number of rows.
    fn variety(&self, rows: u64) -> f64 {
        self.distinct.map_or(0.0, |distinct| distinct as f64 / rows.max(1) as f64)
    }
}

/// The target column of the generated job.
#[derive(Debug, Clone, Default)]
pub struct Target {
    /// Column name.
    pub name: String,
    /// True if the column was guessed and not chosen by the user.
    pub is_guess: bool,
    /// The distinct values; empty if there are more than [`MAX_TARGET_CLASSES`].
    pub classes: Vec<String>,
}

/// A target with more distinct values than this is not treated as a classification target.
pub const MOST_CLASSES: usize = 20;
/// An integer target with more distinct values than this is treated as a regression target.
const MOST_CODES: usize = 10;
/// A string column whose distinct ratio exceeds this is treated as free text or names.
const NOTES: f64 = 0.5;
/// A column name of at least this many words may be a sentence from the data.
const SENTENCE_WORDS: usize = 3;
/// Minimum number of rows, and of groups, for proposing early stopping. Smaller validation sets are too noisy.
const EARLY_STOPPING_ROWS: u64 = 1_000;
const EARLY_STOPPING_GROUPS: u64 = 100;

/// Common names of target columns, most reliable first.
const TARGETS: [&str; 22] = [
    "target",
    "label",
    "class",
    "outcome",
    "survived",
    "churn",
    "churned",
    "default",
    "defaulted",
    "is_fraud",
    "fraud",
    "diagnosis",
    "approved",
    "converted",
    "response",
    "income",
    "salary",
    "price",
    "sale_price",
    "saleprice",
    "rating",
    "quality",
];

/// Returns a column of delimited text whose name recurs among its values, which suggests that the file has no header.
pub fn name_among_values(facts: &Facts) -> Option<&ColumnFacts> {
    facts.columns.iter().find(|column| column.name_matches > 0)
}

/// Returns whether every field of the first line looks like a value of its column.
pub fn first_line_is_data(facts: &Facts) -> bool {
    // If every name recurs, but rarely, the file is a concatenation of files with headers.
    let rare = |column: &ColumnFacts| column.name_matches > 0 && column.name_matches * 100 < facts.rows;
    !facts.columns.iter().all(rare) && facts.columns.iter().all(|column| column.is_named_like_a_value(facts.rows))
}

/// Returns the free-text columns if the table has no other features. Trees cannot read TF-IDF features, so they are
/// proposed only then.
fn text_features<'f>(facts: &'f Facts, target: &str) -> Vec<&'f ColumnFacts> {
    let is_row_number = |at: usize, column: &ColumnFacts| at == 0 && column.is_whole() && column.variety(facts.rows) > 0.9;
    let others = facts.columns.iter().enumerate().filter(|(at, column)| column.name != target && !is_row_number(*at, column));
    let others: Vec<&ColumnFacts> = others.map(|(_, column)| column).collect();
    if !others.iter().all(|column| column.is_mostly_unique(facts.rows)) {
        return Vec::new();
    }
    others.into_iter().filter(|column| !column.is_named_id()).collect()
}

/// Guesses the target column: one with a common target name, else the last column that is not a date, an identifier or
/// a high-cardinality string.
pub fn likely_target(facts: &Facts) -> Option<&str> {
    const PARTS_OF_DATES: [&str; 7] = ["year", "month", "day", "week", "hour", "date", "time"];
    let named = |name: &str| facts.columns.iter().find(|column| column.name.to_lowercase() == name);
    let is_else = |column: &&ColumnFacts| {
        let says_when = column.is_time() || PARTS_OF_DATES.contains(&column.name.to_lowercase().as_str());
        says_when || column.is_named_id() || (column.is_text() && column.variety(facts.rows) > 0.1)
    };
    let last = || facts.columns.iter().rev().find(|column| !is_else(column));
    TARGETS.iter().find_map(|name| named(name)).or_else(last).map(|column| column.name.as_str())
}

/// Returns candidate key columns. The caller must verify uniqueness, because the distinct counts are approximate.
pub fn likely_keys<'f>(facts: &'f Facts, target: &str) -> Vec<&'f str> {
    let texts = text_features(facts, target);
    let fits = |(at, column): &(usize, &ColumnFacts)| {
        let is_feature = texts.iter().any(|text| text.name == column.name);
        let unique = !is_feature && column.filled == facts.rows && column.variety(facts.rows) > 0.9;
        column.name != target && unique && (column.is_whole() || column.is_text()) && (column.is_named_id() || *at == 0)
    };
    facts.columns.iter().enumerate().filter(fits).map(|(_, column)| column.name.as_str()).collect()
}

/// A secondary table to join to the training table.
#[derive(Debug, Clone)]
pub struct Joined {
    /// Statistics of the table.
    pub facts: Facts,
    /// The join key: a column of both tables that is unique in this one. `None` if there is no such column.
    pub by: Option<String>,
}

/// Returns the YAML value of a table: its path, with any non-default CSV options.
fn source(facts: &Facts) -> String {
    let (path, said, usual) = (scalar(&facts.path), json!(facts.csv), json!(CsvOptions::default()));
    let own = said.as_object().into_iter().flatten().filter(|(key, value)| usual.get(key) != Some(value));
    let own: Vec<String> = own.map(|(key, value)| format!("{}: {value}", scalar(key))).collect();
    if own.is_empty() { path } else { format!("{{path: {path}, csv: {{{}}}}}", own.join(", ")) }
}

/// Renders the job file as YAML.
pub fn job(facts: &Facts, joined: &[Joined], target: &Target, key: Option<&str>) -> String {
    let mut out =
        String::from("# Generated by `sheaf init`. Review the lines marked as guesses, which are based only on column names and values.\nversion: 1\n");
    let _ = writeln!(out, "name: {}\ntables:", facts.name.replace('_', "-"));
    let table = |out: &mut String, facts: &Facts, more: &str| {
        let columns = facts.columns.len();
        let _ = writeln!(out, "  {}: {}  # {} rows, {columns} columns{more}", facts.name, source(facts), facts.rows);
    };
    table(&mut out, facts, "");
    for other in joined {
        let more = if other.by.is_some() { "" } else { "; not joined, because no join key was found" };
        table(&mut out, &other.facts, more);
    }
    out.push_str(&prepare(facts, joined, target));
    let columns: Vec<&ColumnFacts> = facts.columns.iter().collect();
    let taken: Vec<&ColumnFacts> =
        joined.iter().filter(|other| other.by.is_some()).flat_map(|other| &other.facts.columns).collect();
    let texts = if taken.is_empty() { text_features(facts, &target.name) } else { Vec::new() };
    let is_text_feature = |column: &&ColumnFacts| texts.iter().any(|text| text.name == column.name);
    let others: Vec<&ColumnFacts> = columns.iter().copied().filter(|column| !is_text_feature(column)).collect();
    out.push_str(&roles(facts.rows, &others, target, key));
    if texts.is_empty() {
        let groups = likely_group(facts.rows, &columns, target, key).and_then(|group| group.distinct);
        out.push_str(&times(columns.into_iter().chain(taken), target));
        out.push_str(&boosting_sections(facts, target, groups));
    } else {
        out.push_str(&text_sections(facts, target, &texts));
    }
    out.push_str("publish: {}\n");
    out
}

/// Returns `split` and `train` for gradient boosting, with early stopping if there is enough data to validate on.
fn boosting_sections(facts: &Facts, target: &Target, groups: Option<u64>) -> String {
    let train = format!("train: {{algorithm: gradient_boosting, objective: {}", objective(facts, target));
    if facts.rows >= EARLY_STOPPING_ROWS && groups.is_none_or(|groups| groups >= EARLY_STOPPING_GROUPS) {
        format!("split: {{by: random, validation: 0.1, test: 0.2}}\n{train}, early_stopping: {{rounds: 10}}}}\n")
    } else {
        let note = "too little data for early stopping; if the model overfits, lower `trees`";
        format!("split: {{by: random, test: 0.2}}\n{train}}}  # {note}\n")
    }
}

/// Returns `features`, `split` and `train` for a linear model on TF-IDF features.
fn text_sections(facts: &Facts, target: &Target, texts: &[&ColumnFacts]) -> String {
    let names: Vec<String> = texts.iter().map(|column| scalar(&column.name)).collect();
    let algorithm = match objective(facts, target) {
        "binary" => "algorithm: logistic_regression",
        "multiclass" => "algorithm: logistic_regression, task: multiclass",
        _ => "algorithm: linear_regression",
    };
    // The penalty is per row, so `1 / rows` approximates scikit-learn's default.
    let l2 = 1.0 / facts.rows.max(1) as f64;
    format!(
        "features:\n  - tf_idf: [{}]  # a guess: free text\nsplit: {{by: random, test: 0.2}}\ntrain: {{{algorithm}, l2: {l2:.0e}}}\n",
        names.join(", ")
    )
}

/// Returns a column that seems to identify an entity with several rows.
fn likely_group<'f>(rows: u64, columns: &[&'f ColumnFacts], target: &Target, key: Option<&str>) -> Option<&'f ColumnFacts> {
    let mut free = columns.iter().copied().filter(|column| column.name != target.name && Some(column.name.as_str()) != key);
    free.find(|column| column.is_named_id() && column.variety(rows) < NOTES && column.distinct.is_some_and(|count| count > 10))
}

/// Returns the `prepare` section, which joins the tables and drops rows with a null target. It is empty if neither is
/// needed.
fn prepare(facts: &Facts, joined: &[Joined], target: &Target) -> String {
    let used: Vec<(&Facts, &String)> = joined.iter().filter_map(|other| Some((&other.facts, other.by.as_ref()?))).collect();
    let lacks = facts.columns.iter().any(|column| column.name == target.name && column.filled < facts.rows);
    if used.is_empty() && !lacks {
        return String::new();
    }
    let main = identifier(&facts.name);
    let (mut select, mut from) = (format!("{main}.*"), format!("  FROM {main}\n"));
    let mut known: Vec<&str> = facts.columns.iter().map(|column| column.name.as_str()).collect();
    for (other, by) in used {
        let (name, by) = (identifier(&other.name), identifier(by));
        for column in other.columns.iter().filter(|column| !known.contains(&column.name.as_str())) {
            let _ = write!(select, ", {name}.{}", identifier(&column.name));
        }
        known.extend(other.columns.iter().map(|column| column.name.as_str()));
        let _ = writeln!(from, "  LEFT JOIN {name} ON {main}.{by} = {name}.{by}");
    }
    if lacks {
        let _ = writeln!(from, "  WHERE {main}.{} IS NOT NULL", identifier(&target.name));
    }
    // A block scalar cannot hold the control characters that a column name may have.
    match known.iter().any(|name| name.contains(needs_yaml_escape)) {
        true => format!("prepare: {}\n", quote_yaml(&format!("SELECT {select}\n{from}"))),
        false => format!("prepare: |\n  SELECT {select}\n{from}"),
    }
}

/// Returns the `columns` section, which assigns column roles.
fn roles(rows: u64, columns: &[&ColumnFacts], target: &Target, key: Option<&str>) -> String {
    let mut out = String::from("columns:\n");
    let mut role = |name: &str, value: String, why: &str| {
        let _ = writeln!(out, "  {name}: {value}{}", if why.is_empty() { String::new() } else { format!("  # {why}") });
    };
    role("target", scalar(&target.name), if target.is_guess { "a guess; choose another with --target" } else { "" });
    if let Some(positive) = positive(&target.classes) {
        role("positive", scalar(positive), "a guess: the class to detect");
    }
    let free = |column: &&&ColumnFacts| column.name != target.name && Some(column.name.as_str()) != key;
    if let Some(key) = key {
        role("key", scalar(key), "a guess: all values are unique");
    }
    if let Some(group) = likely_group(rows, columns, target, key) {
        role("group", scalar(&group.name), "a guess: rows with the same value stay in the same split");
    }
    let is_left_out = |column: &&&ColumnFacts| column.is_mostly_unique(rows);
    let ignored: Vec<String> = columns.iter().filter(free).filter(is_left_out).map(|column| scalar(&column.name)).collect();
    if !ignored.is_empty() {
        role("ignore", format!("[{}]", ignored.join(", ")), "a guess: identifiers or free text, as most values are unique");
    }
    // The time role is commented out: it requires a different split, and only the user knows whether the task is a
    // forecast.
    if let Some(time) = columns.iter().filter(free).find(|column| column.is_time() && column.in_range && column.filled == rows) {
        let why = "a guess: to test on the latest rows, uncomment this line and set `by: time` in `split`";
        let _ = writeln!(out, "  # time: {}  # {why}", scalar(&time.name));
    }
    out
}

/// Returns a `features` section that extracts date parts, because no learner accepts dates or timestamps directly.
fn times<'f>(columns: impl Iterator<Item = &'f ColumnFacts>, target: &Target) -> String {
    let mut out = String::new();
    for column in columns.filter(|column| column.is_time() && column.in_range && column.name != target.name) {
        if out.is_empty() {
            out.push_str("features:\n");
        }
        let hour = if column.kind == "date" { "" } else { ", hour" };
        let _ = writeln!(out, "  - date_parts: {{columns: {}, parts: [month, day_of_week{hour}]}}", scalar(&column.name));
    }
    out
}

fn objective(facts: &Facts, target: &Target) -> &'static str {
    let Some(column) = facts.columns.iter().find(|column| column.name == target.name) else { return "squared_error" };
    let codes = column.is_whole() && target.classes.len() > MOST_CODES;
    let parts = column.kind.starts_with("float") || column.kind.starts_with("decimal");
    match target.classes.len() {
        2 => "binary",
        0 | 1 => "squared_error",
        _ if codes || parts => "squared_error",
        _ => "multiclass",
    }
}

/// Guesses the positive class of a binary target. Returns `None` for 0/1 and false/true, which need no setting.
fn positive(classes: &[String]) -> Option<&str> {
    const USUAL: [&str; 12] = ["no", "n", "false", "negative", "normal", "ok", "good", "0", "benign", "b", "healthy", "ham"];
    let [first, second] = classes else { return None };
    if [first.as_str(), second.as_str()] == ["0", "1"] || [first.as_str(), second.as_str()] == ["false", "true"] {
        return None;
    }
    Some(if USUAL.contains(&second.to_lowercase().as_str()) { first } else { second })
}

/// Returns a YAML scalar, quoted if YAML would otherwise interpret it. `$` is doubled so that it does not start a
/// parameter reference.
fn scalar(text: &str) -> String {
    const MEANT: [&str; 11] = ["true", "false", "null", "yes", "no", "on", "off", "y", "n", "nan", "inf"];
    let is_plain = |c: char| c.is_alphanumeric() || "_-./".contains(c);
    let begins = text.starts_with(|c: char| c.is_alphabetic() || "_./".contains(c));
    match begins && text.chars().all(is_plain) && !MEANT.contains(&text.to_lowercase().as_str()) && text != "." {
        true => text.to_owned(),
        false => quote_yaml(&text.replace('$', "$$")),
    }
}

fn needs_yaml_escape(c: char) -> bool {
    is_unprintable(c) || matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}')
}

/// Returns a double-quoted YAML scalar without control characters.
fn quote_yaml(text: &str) -> String {
    let mut out = String::new();
    for c in serde_json::Value::from(text).to_string().chars() {
        match needs_yaml_escape(c) {
            true => out.push_str(&format!("\\u{:04x}", u32::from(c))),
            false => out.push(c),
        }
    }
    out
}

fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn column(name: &str, kind: &str, distinct: u64) -> ColumnFacts {
        ColumnFacts {
            name: name.into(),
            kind: kind.into(),
            filled: 1000,
            distinct: Some(distinct),
            in_range: true,
            name_matches: 0,
        }
    }

    fn facts() -> Facts {
        let columns = vec![
            column("order_id", "int64", 1000),
            column("customer id", "utf8", 120),
            column("note", "utf8", 990),
            column("sold", "timestamp", 900),
            column("price", "float64", 800),
            column("yes", "utf8", 3),
        ];
        Facts { name: "big_sales".into(), path: "big sales.csv".into(), csv: CsvOptions::default(), rows: 1000, columns }
    }

    #[test]
    fn guesses_are_marked_and_the_file_is_a_job() {
        let facts = facts();
        let target = Target { name: likely_target(&facts).unwrap().into(), is_guess: true, classes: Vec::new() };
        assert_eq!((target.name.as_str(), likely_keys(&facts, "price")), ("price", vec!["order_id"]));
        let text = job(&facts, &[], &target, Some("order_id"));
        for line in [
            "name: big-sales",
            "  big_sales: \"big sales.csv\"  # 1000 rows, 6 columns",
            "  target: price  # a guess",
            "  key: order_id  # a guess",
            "  group: \"customer id\"  # a guess",
            "  ignore: [note]  # a guess",
            "  # time: sold  # a guess",
            "  - date_parts: {columns: sold, parts: [month, day_of_week, hour]}",
            "train: {algorithm: gradient_boosting, objective: squared_error, early_stopping: {rounds: 10}}",
        ] {
            assert!(text.contains(line), "{line}\n{text}");
        }
        assert!(!text.contains("prepare"));
    }

    #[test]
    fn rows_without_a_target_and_other_tables_are_sql() {
        let mut facts = facts();
        facts.columns[4].filled = 900;
        let other = |name: &str, by: Option<&str>| Joined {
            facts: Facts {
                name: name.into(),
                path: name.into(),
                csv: CsvOptions::default(),
                rows: 9,
                columns: vec![column("yes", "utf8", 9), column("x y", "int64", 9)],
            },
            by: by.map(str::to_owned),
        };
        let target = Target { name: "price".into(), ..Target::default() };
        let text = job(&facts, &[other("a", Some("yes")), other("b", None)], &target, None);
        let sql = "  SELECT \"big_sales\".*, \"a\".\"x y\"\n  FROM \"big_sales\"\n  LEFT JOIN \"a\" ON \"big_sales\".\"yes\" = \"a\".\"yes\"\n  WHERE \"big_sales\".\"price\" IS NOT NULL\n";
        assert!(text.contains(sql) && text.contains("b: b  # 9 rows, 2 columns; not joined"), "{text}");
    }

    #[test]
    fn the_class_to_find_is_the_unusual_one() {
        let of = |a: &str, b: &str| positive(&[a.to_owned(), b.to_owned()]).map(str::to_owned);
        assert_eq!(of("no", "yes").as_deref(), Some("yes"));
        assert_eq!(of("bad", "good").as_deref(), Some("bad"));
        assert_eq!((of("0", "1"), of("false", "true")), (None, None));
        assert_eq!(
            [scalar("a b"), scalar("no"), scalar("7"), scalar("data/x.csv")],
            ["\"a b\"", "\"no\"", "\"7\"", "data/x.csv"]
        );
    }
}
