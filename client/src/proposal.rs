//! A job file for tables that nobody has described yet: roles and steps guessed from names, types and values, and marked as guesses.

use std::fmt::Write as _;

use serde_json::json;
use sheaf_job::CsvOptions;

use crate::render::escape::is_unprintable;

/// A table as far as a proposal needs it.
#[derive(Debug, Clone, Default)]
pub struct Facts {
    /// Name in SQL.
    pub name: String,
    /// Path as it will stand in the job file.
    pub path: String,
    /// How it is written, where it is delimited text.
    pub csv: CsvOptions,
    /// Its rows.
    pub rows: u64,
    /// Its columns, without those that no query can read.
    pub columns: Vec<ColumnFacts>,
}

/// A column of it.
#[derive(Debug, Clone, Default)]
pub struct ColumnFacts {
    /// Its name.
    pub name: String,
    /// Name of its type.
    pub kind: String,
    /// Rows that have a value.
    pub filled: u64,
    /// Different values, about; absent where they were not counted.
    pub distinct: Option<u64>,
    /// Whether all its times lie in the years that steps can take apart.
    pub in_range: bool,
    /// Rows whose text equals the column's name.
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

    /// Whether its name says that it identifies something.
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

    /// Different values as a share of rows.
    fn variety(&self, rows: u64) -> f64 {
        self.distinct.map_or(0.0, |distinct| distinct as f64 / rows.max(1) as f64)
    }
}

/// What is learnt.
#[derive(Debug, Clone, Default)]
pub struct Target {
    /// The column.
    pub name: String,
    /// Whether nobody said so.
    pub is_guess: bool,
    /// Its values, if there are few.
    pub classes: Vec<String>,
}

/// Most different values of a target that is taken for classes.
pub const MOST_CLASSES: usize = 20;
/// Whole numbers of more values are taken for quantities.
const MOST_CODES: usize = 10;
/// Share of different values from which text is taken for notes or names.
const NOTES: f64 = 0.5;
/// A column name of at least this many words may be a sentence from the data.
const SENTENCE_WORDS: usize = 3;
/// Early stopping is proposed from this many rows, or groups, on. Smaller validation sets are too noisy.
const EARLY_STOPPING_ROWS: u64 = 1_000;
const EARLY_STOPPING_GROUPS: u64 = 100;

/// Names that targets have, the surest first.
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
    // If all names recur and none does so often, files were concatenated with their headers.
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

/// The column that is probably learnt: by its name, else the last one that is neither a time nor other in every row.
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

/// Columns that may identify a row; which of them does has to be counted.
pub fn likely_keys<'f>(facts: &'f Facts, target: &str) -> Vec<&'f str> {
    let texts = text_features(facts, target);
    let fits = |(at, column): &(usize, &ColumnFacts)| {
        let is_feature = texts.iter().any(|text| text.name == column.name);
        let unique = !is_feature && column.filled == facts.rows && column.variety(facts.rows) > 0.9;
        column.name != target && unique && (column.is_whole() || column.is_text()) && (column.is_named_id() || *at == 0)
    };
    facts.columns.iter().enumerate().filter(fits).map(|(_, column)| column.name.as_str()).collect()
}

/// A table whose columns are taken into the rows of the first one.
#[derive(Debug, Clone)]
pub struct Joined {
    /// The table.
    pub facts: Facts,
    /// Column of both tables that has each value once in this one; absent: there is none.
    pub by: Option<String>,
}

/// The path of a table, with what was said of its text.
fn source(facts: &Facts) -> String {
    let (path, said, usual) = (scalar(&facts.path), json!(facts.csv), json!(CsvOptions::default()));
    let own = said.as_object().into_iter().flatten().filter(|(key, value)| usual.get(key) != Some(value));
    let own: Vec<String> = own.map(|(key, value)| format!("{}: {value}", scalar(key))).collect();
    if own.is_empty() { path } else { format!("{{path: {path}, csv: {{{}}}}}", own.join(", ")) }
}

/// The job file.
pub fn job(facts: &Facts, joined: &[Joined], target: &Target, key: Option<&str>) -> String {
    let mut out =
        String::from("# Proposed by `sheaf init`. What is marked as a guess comes from names and values alone.\nversion: 1\n");
    let _ = writeln!(out, "name: {}\ntables:", facts.name.replace('_', "-"));
    let table = |out: &mut String, facts: &Facts, more: &str| {
        let columns = facts.columns.len();
        let _ = writeln!(out, "  {}: {}  # {} rows, {columns} columns{more}", facts.name, source(facts), facts.rows);
    };
    table(&mut out, facts, "");
    for other in joined {
        let more = if other.by.is_some() { "" } else { "; no column says which of its rows belongs to which" };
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
    // The penalty is per row, so this is about scikit-learn's default.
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

/// SQL where tables are joined or rows have no target.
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
        role("group", scalar(&group.name), "a guess: its rows stay on one side of the split");
    }
    let is_left_out = |column: &&&ColumnFacts| column.is_mostly_unique(rows);
    let ignored: Vec<String> = columns.iter().filter(free).filter(is_left_out).map(|column| scalar(&column.name)).collect();
    if !ignored.is_empty() {
        role("ignore", format!("[{}]", ignored.join(", ")), "a guess: identifiers or free text, as most values are unique");
    }
    // Only its owner knows whether the future is predicted, and the role asks for another split: so it stands as a comment.
    if let Some(time) = columns.iter().filter(free).find(|column| column.is_time() && column.in_range && column.filled == rows) {
        let why = "a guess: to test on the latest rows, take this line in and write `by: time` in `split`";
        let _ = writeln!(out, "  # time: {}  # {why}", scalar(&time.name));
    }
    out
}

/// Parts of dates and times, which no learner takes as they are.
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

/// Which of two classes is the one to find, where its name does not say so to the program.
fn positive(classes: &[String]) -> Option<&str> {
    const USUAL: [&str; 12] = ["no", "n", "false", "negative", "normal", "ok", "good", "0", "benign", "b", "healthy", "ham"];
    let [first, second] = classes else { return None };
    if [first.as_str(), second.as_str()] == ["0", "1"] || [first.as_str(), second.as_str()] == ["false", "true"] {
        return None;
    }
    Some(if USUAL.contains(&second.to_lowercase().as_str()) { first } else { second })
}

/// Returns a YAML scalar, in quotes where it would mean something else. `$` is doubled so that it starts no parameter.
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
        assert!(text.contains(sql) && text.contains("b: b  # 9 rows, 2 columns; no column says"), "{text}");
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
