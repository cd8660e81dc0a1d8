//! Job file generation for `sheaf init`.
//!
//! Heuristics infer column roles, feature steps and the algorithm from column names, types and value counts. Each guess
//! is marked with a comment in the generated YAML.

use std::fmt::Write as _;

use serde_json::json;
use sheaf_table_spec::{CsvOptions, ExcelOptions, quote_identifier};

use crate::render::escape::is_unprintable;

/// The table statistics that the heuristics use.
#[derive(Debug, Clone, Default)]
pub struct TableSummary {
    /// Table name in SQL.
    pub name: String,
    /// Path to write to the job file.
    pub path: String,
    /// CSV options, if the table is delimited text.
    pub csv: CsvOptions,
    /// The options with which its workbooks were read.
    pub excel: ExcelOptions,
    /// Number of rows.
    pub rows: u64,
    /// Columns, excluding those with unsupported types.
    pub columns: Vec<ColumnSummary>,
}

/// The column statistics that the heuristics use.
#[derive(Debug, Clone, Default)]
pub struct ColumnSummary {
    /// Column name.
    pub name: String,
    /// Name of the column's type.
    pub data_type: String,
    /// Number of non-null values.
    pub non_null: u64,
    /// Approximate number of distinct values, or `None` if it was not computed.
    pub distinct: Option<u64>,
    /// False for a timestamp column with values outside the years that feature steps support (1678 to 2261).
    pub in_timestamp_range: bool,
    /// Number of rows whose value equals the column's name.
    pub name_matches: u64,
}

impl ColumnSummary {
    fn is_integer(&self) -> bool {
        self.data_type.starts_with("int") || self.data_type.starts_with("uint")
    }

    fn is_string(&self) -> bool {
        self.data_type.contains("utf8")
    }

    fn is_date_or_timestamp(&self) -> bool {
        self.data_type == "date" || self.data_type.starts_with("timestamp")
    }

    /// Returns true if the column's name suggests an identifier.
    fn is_named_id(&self) -> bool {
        let name = self.name.to_lowercase();
        let has_id_suffix = ["_id", " id", "_key", "_no", "_uuid"].iter().any(|suffix| name.ends_with(suffix));
        has_id_suffix
            || ["id", "key", "uuid", "index", "customer", "user", "patient", "client", "account"].contains(&name.as_str())
            || self.name.ends_with("Id")
            || self.name.ends_with("ID")
    }

    /// Returns whether the column is an identifier or free text, so that its values would not recur in new rows.
    fn is_mostly_unique(&self, rows: u64) -> bool {
        rows > MAX_TARGET_CLASSES as u64
            && (self.is_named_id() || self.is_string())
            && self.distinct_ratio(rows) > FREE_TEXT_DISTINCT_RATIO
    }

    /// Returns whether the column's name looks like one of its values, as it does if the first line of the file is
    /// data.
    fn is_named_like_a_value(&self, rows: u64) -> bool {
        match self.is_string() {
            // Free text rarely repeats, so look for a name that reads like a sentence instead.
            true if self.distinct_ratio(rows) > FREE_TEXT_DISTINCT_RATIO => {
                self.name.split_whitespace().count() >= SENTENCE_WORDS
            }
            true => self.name_matches > 0,
            // For other types, look for a name that starts like a number.
            false => self.name.trim_start_matches(['-', '.']).starts_with(|c: char| c.is_ascii_digit()),
        }
    }

    /// Returns the number of distinct values divided by the number of rows.
    fn distinct_ratio(&self, rows: u64) -> f64 {
        self.distinct.map_or(0.0, |distinct| distinct as f64 / rows.max(1) as f64)
    }
}

/// The target column of the generated job.
#[derive(Debug, Clone, Default)]
pub struct ProposedTarget {
    /// Column name.
    pub name: String,
    /// True if the column was guessed and not chosen by the user.
    pub is_guess: bool,
    /// The distinct values; empty if there are more than [`MAX_TARGET_CLASSES`].
    pub classes: Vec<String>,
}

/// The type name of all lists, maps and structs. Their own names contain those of scalar types, which the heuristics match.
pub const NESTED_TYPE: &str = "nested";
/// A target with more distinct values than this is not treated as a classification target.
pub const MAX_TARGET_CLASSES: usize = 20;
/// An integer target with more distinct values than this is treated as a regression target.
const MAX_INTEGER_CLASSES: usize = 10;
/// A string column whose distinct ratio exceeds this is treated as free text or names.
const FREE_TEXT_DISTINCT_RATIO: f64 = 0.5;
/// A column name of at least this many words may be a sentence from the data.
const SENTENCE_WORDS: usize = 3;
/// Minimum number of rows for proposing early stopping. Smaller validation sets are too noisy.
const EARLY_STOPPING_ROWS: u64 = 1_000;
/// Minimum number of groups for proposing early stopping, if the rows are split by group.
const EARLY_STOPPING_GROUPS: u64 = 100;

/// Common names of target columns, most reliable first.
const COMMON_TARGET_NAMES: [&str; 22] = [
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
pub fn name_among_values(table: &TableSummary) -> Option<&ColumnSummary> {
    table.columns.iter().find(|column| column.name_matches > 0)
}

/// Returns whether every field of the first line looks like a value of its column.
pub fn first_line_is_data(table: &TableSummary) -> bool {
    // If every name recurs, but in less than 1% of the rows, the file is a concatenation of files with headers.
    let is_rare_match = |column: &ColumnSummary| column.name_matches > 0 && column.name_matches * 100 < table.rows;
    !table.columns.iter().all(is_rare_match) && table.columns.iter().all(|column| column.is_named_like_a_value(table.rows))
}

/// Returns the free-text columns if the table has no other features. Trees cannot read TF-IDF features, so they are
/// proposed only then.
fn text_features<'f>(table: &'f TableSummary, target: &str) -> Vec<&'f ColumnSummary> {
    // A nearly unique integer in the first column is a row number. The margin allows for approximate distinct counts.
    let is_row_number =
        |index: usize, column: &ColumnSummary| index == 0 && column.is_integer() && column.distinct_ratio(table.rows) > 0.9;
    let candidates =
        table.columns.iter().enumerate().filter(|(index, column)| column.name != target && !is_row_number(*index, column));
    let candidates: Vec<&ColumnSummary> = candidates.map(|(_, column)| column).collect();
    if !candidates.iter().all(|column| column.is_mostly_unique(table.rows)) {
        return Vec::new();
    }
    candidates.into_iter().filter(|column| !column.is_named_id()).collect()
}

/// Guesses the target column: one with a common target name, else the last column that is not a date, an identifier or
/// a high-cardinality string.
pub fn likely_target(table: &TableSummary) -> Option<&str> {
    const DATE_PART_NAMES: [&str; 7] = ["year", "month", "day", "week", "hour", "date", "time"];
    let find_by_name = |name: &str| table.columns.iter().find(|column| column.name.to_lowercase() == name);
    let is_unsuitable = |column: &&ColumnSummary| {
        let is_temporal = column.is_date_or_timestamp() || DATE_PART_NAMES.contains(&column.name.to_lowercase().as_str());
        is_temporal
            || column.data_type == NESTED_TYPE
            || column.is_named_id()
            || (column.is_string() && column.distinct_ratio(table.rows) > 0.1)
    };
    let last_suitable = || table.columns.iter().rev().find(|column| !is_unsuitable(column));
    COMMON_TARGET_NAMES.iter().find_map(|name| find_by_name(name)).or_else(last_suitable).map(|column| column.name.as_str())
}

/// Returns candidate key columns. The caller must verify uniqueness, because the distinct counts are approximate.
pub fn likely_keys<'f>(table: &'f TableSummary, target: &str) -> Vec<&'f str> {
    let text_columns = text_features(table, target);
    let is_candidate = |(index, column): &(usize, &ColumnSummary)| {
        let is_feature = text_columns.iter().any(|text| text.name == column.name);
        let is_nearly_unique = !is_feature && column.non_null == table.rows && column.distinct_ratio(table.rows) > 0.9;
        // A key is an integer or string column that is named like an identifier or comes first.
        column.name != target
            && is_nearly_unique
            && (column.is_integer() || column.is_string())
            && (column.is_named_id() || *index == 0)
    };
    table.columns.iter().enumerate().filter(is_candidate).map(|(_, column)| column.name.as_str()).collect()
}

/// A secondary table to join to the training table.
#[derive(Debug, Clone)]
pub struct JoinedTable {
    /// Statistics of the table.
    pub summary: TableSummary,
    /// The join key: a column of both tables that is unique in this one. `None` if there is no such column.
    pub join_key: Option<String>,
}

/// Returns the YAML value of a table: its path, with any non-default CSV or Excel options.
fn table_yaml(table: &TableSummary) -> String {
    let path = yaml_scalar(&table.path);
    let (section, options, defaults) = match table.excel.is_default() {
        true => ("csv", json!(table.csv), json!(CsvOptions::default())),
        false => ("excel", json!(table.excel), json!(ExcelOptions::default())),
    };
    let overrides = options.as_object().into_iter().flatten().filter(|(key, value)| defaults.get(key) != Some(value));
    let overrides: Vec<String> = overrides.map(|(key, value)| format!("{}: {value}", yaml_scalar(key))).collect();
    if overrides.is_empty() { path } else { format!("{{path: {path}, {section}: {{{}}}}}", overrides.join(", ")) }
}

/// Renders the job file as YAML.
pub fn render_job_file(table: &TableSummary, joined: &[JoinedTable], target: &ProposedTarget, key: Option<&str>) -> String {
    let mut out = String::from(
        "# Generated by `sheaf init`. Review the lines marked as guesses, which are based only on column names and \
             values.\nversion: 1\n",
    );
    let _ = writeln!(out, "name: {}\ntables:", table.name.replace('_', "-"));
    let write_table = |out: &mut String, table: &TableSummary, suffix: &str| {
        let columns = table.columns.len();
        let _ = writeln!(out, "  {}: {}  # {} rows, {columns} columns{suffix}", table.name, table_yaml(table), table.rows);
    };
    write_table(&mut out, table, "");
    for other in joined {
        let suffix = if other.join_key.is_some() { "" } else { "; not joined, because no join key was found" };
        write_table(&mut out, &other.summary, suffix);
    }
    out.push_str(&prepare_section(table, joined, target));
    // A table whose only features are free text gets a linear model on TF-IDF features. All others get gradient
    // boosting.
    let columns: Vec<&ColumnSummary> = table.columns.iter().collect();
    let joined_columns: Vec<&ColumnSummary> =
        joined.iter().filter(|other| other.join_key.is_some()).flat_map(|other| &other.summary.columns).collect();
    let text_columns = if joined_columns.is_empty() { text_features(table, &target.name) } else { Vec::new() };
    let is_text_feature = |column: &&ColumnSummary| text_columns.iter().any(|text| text.name == column.name);
    let other_columns: Vec<&ColumnSummary> = columns.iter().copied().filter(|column| !is_text_feature(column)).collect();
    out.push_str(&columns_section(table.rows, &other_columns, target, key));
    if text_columns.is_empty() {
        let group_count = likely_group(table.rows, &columns, target, key).and_then(|group| group.distinct);
        out.push_str(&date_features_section(columns.into_iter().chain(joined_columns), target));
        out.push_str(&boosting_sections(table, target, group_count));
        out.push_str(&automl_comment(table, target, key));
    } else {
        out.push_str(&text_sections(table, target, &text_columns));
    }
    out.push_str("publish: {}\n");
    out
}

/// Returns `split` and `train` for gradient boosting, with early stopping if there is enough data to validate on.
fn boosting_sections(table: &TableSummary, target: &ProposedTarget, group_count: Option<u64>) -> String {
    let train = format!("train: {{algorithm: gradient_boosting, task: {}", guess_task(table, target));
    if table.rows >= EARLY_STOPPING_ROWS && group_count.is_none_or(|group_count| group_count >= EARLY_STOPPING_GROUPS) {
        format!("split: {{by: random, validation: 0.1, test: 0.2}}\n{train}, early_stopping: {{rounds: 30}}}}\n")
    } else {
        let note = "too little data for early stopping; the defaults adapt to the table";
        format!("split: {{by: random, test: 0.2}}\n{train}}}  # {note}\n")
    }
}

/// Returns a comment that proposes `algorithm: auto`, and names the ignored columns that it could use as free text.
/// They are ignored by default because value counts cannot distinguish free text from names and codes.
fn automl_comment(table: &TableSummary, target: &ProposedTarget, key: Option<&str>) -> String {
    let is_unused_text =
        |column: &&ColumnSummary| column.name != target.name && column.is_mostly_unique(table.rows) && !column.is_named_id();
    let mut out = String::new();
    for column in table.columns.iter().filter(is_unused_text) {
        let role = if Some(column.name.as_str()) == key { "key" } else { "ignore" };
        let name = yaml_scalar(&column.name);
        let _ = writeln!(out, "# Column {name} is not a feature. If it is free text, remove it from `{role}` and use `auto`.");
    }
    let purpose = if out.is_empty() { "compare and tune several learners" } else { "use free text as TF-IDF features" };
    let _ = writeln!(out, "# To {purpose}, which takes longer, replace `train` with:\n# train: {{algorithm: auto}}");
    out
}

/// Returns `features`, `split` and `train` for a linear model on TF-IDF features.
fn text_sections(table: &TableSummary, target: &ProposedTarget, text_columns: &[&ColumnSummary]) -> String {
    let names: Vec<String> = text_columns.iter().map(|column| yaml_scalar(&column.name)).collect();
    let algorithm = match guess_task(table, target) {
        "binary" => "algorithm: logistic_regression",
        "multiclass" => "algorithm: logistic_regression, task: multiclass",
        _ => "algorithm: linear_regression",
    };
    // The penalty is per row, so `1 / rows` approximates scikit-learn's default.
    let l2 = 1.0 / table.rows.max(1) as f64;
    format!(
        "features:\n  - tf_idf: [{}]  # a guess: free text\nsplit: {{by: random, test: 0.2}}\ntrain: {{{algorithm}, l2: \
         {l2:.0e}}}\n",
        names.join(", ")
    )
}

/// Returns a column that seems to identify an entity with several rows.
fn likely_group<'f>(
    rows: u64,
    columns: &[&'f ColumnSummary],
    target: &ProposedTarget,
    key: Option<&str>,
) -> Option<&'f ColumnSummary> {
    let mut candidates = columns.iter().copied().filter(|column| column.name != target.name && Some(column.name.as_str()) != key);
    // Look for an identifier whose values repeat, and that has enough distinct values to split by.
    candidates.find(|column| {
        column.is_named_id()
            && column.distinct_ratio(rows) < FREE_TEXT_DISTINCT_RATIO
            && column.distinct.is_some_and(|count| count > 10)
    })
}

/// Returns the `prepare` section, which joins the tables and drops rows with a null target. It is empty if neither is
/// needed.
fn prepare_section(table: &TableSummary, joined: &[JoinedTable], target: &ProposedTarget) -> String {
    let joins: Vec<(&TableSummary, &String)> =
        joined.iter().filter_map(|other| Some((&other.summary, other.join_key.as_ref()?))).collect();
    let has_null_targets = table.columns.iter().any(|column| column.name == target.name && column.non_null < table.rows);
    if joins.is_empty() && !has_null_targets {
        return String::new();
    }
    let main_name = quote_identifier(&table.name);
    let (mut select, mut from) = (format!("{main_name}.*"), format!("  FROM {main_name}\n"));
    let mut selected: Vec<&str> = table.columns.iter().map(|column| column.name.as_str()).collect();
    for (other, join_key) in joins {
        let (name, join_key) = (quote_identifier(&other.name), quote_identifier(join_key));
        for column in
            other.columns.iter().filter(|column| column.data_type != NESTED_TYPE && !selected.contains(&column.name.as_str()))
        {
            let _ = write!(select, ", {name}.{}", quote_identifier(&column.name));
        }
        selected.extend(other.columns.iter().map(|column| column.name.as_str()));
        let _ = writeln!(from, "  LEFT JOIN {name} ON {main_name}.{join_key} = {name}.{join_key}");
    }
    if has_null_targets {
        let _ = writeln!(from, "  WHERE {main_name}.{} IS NOT NULL", quote_identifier(&target.name));
    }
    // A block scalar cannot hold the control characters that a column name may have.
    match selected.iter().any(|name| name.contains(needs_yaml_escape)) {
        true => format!("prepare: {}\n", quote_yaml(&format!("SELECT {select}\n{from}"))),
        false => format!("prepare: |\n  SELECT {select}\n{from}"),
    }
}

/// Returns the `columns` section, which assigns column roles.
fn columns_section(rows: u64, columns: &[&ColumnSummary], target: &ProposedTarget, key: Option<&str>) -> String {
    let mut out = String::from("columns:\n");
    let mut write_role = |name: &str, value: String, comment: &str| {
        let _ = writeln!(out, "  {name}: {value}{}", if comment.is_empty() { String::new() } else { format!("  # {comment}") });
    };
    write_role("target", yaml_scalar(&target.name), if target.is_guess { "a guess; choose another with --target" } else { "" });
    if let Some(positive) = positive_class(&target.classes) {
        write_role("positive", yaml_scalar(positive), "a guess: the class to detect");
    }
    let has_no_role = |column: &&&ColumnSummary| column.name != target.name && Some(column.name.as_str()) != key;
    if let Some(key) = key {
        write_role("key", yaml_scalar(key), "a guess: all values are unique");
    }
    if let Some(group) = likely_group(rows, columns, target, key) {
        write_role("group", yaml_scalar(&group.name), "a guess: rows with the same value stay in the same split");
    }
    let is_ignored = |column: &&&ColumnSummary| column.is_mostly_unique(rows) || column.data_type == NESTED_TYPE;
    let ignored: Vec<String> =
        columns.iter().filter(has_no_role).filter(is_ignored).map(|column| yaml_scalar(&column.name)).collect();
    if !ignored.is_empty() {
        let comment = match columns.iter().any(|column| column.data_type == NESTED_TYPE) {
            true => "a guess: identifiers, free text or nested data; select nested fields in `prepare` to use them",
            false => "a guess: identifiers or free text, as most values are unique",
        };
        write_role("ignore", format!("[{}]", ignored.join(", ")), comment);
    }
    // The time role is commented out: it requires a different split, and only the user knows whether the task is a
    // forecast.
    if let Some(time) = columns
        .iter()
        .filter(has_no_role)
        .find(|column| column.is_date_or_timestamp() && column.in_timestamp_range && column.non_null == rows)
    {
        let comment = "a guess: to test on the latest rows, uncomment this line and set `by: time` in `split`";
        let _ = writeln!(out, "  # time: {}  # {comment}", yaml_scalar(&time.name));
    }
    out
}

/// Returns a `features` section that extracts date parts, because no learner accepts dates or timestamps directly.
fn date_features_section<'f>(columns: impl Iterator<Item = &'f ColumnSummary>, target: &ProposedTarget) -> String {
    let mut out = String::new();
    for column in
        columns.filter(|column| column.is_date_or_timestamp() && column.in_timestamp_range && column.name != target.name)
    {
        if out.is_empty() {
            out.push_str("features:\n");
        }
        let hour = if column.data_type == "date" { "" } else { ", hour" };
        let _ = writeln!(out, "  - date_parts: {{columns: {}, parts: [month, day_of_week{hour}]}}", yaml_scalar(&column.name));
    }
    out
}

/// Guesses the task from the target's type and number of distinct values.
fn guess_task(table: &TableSummary, target: &ProposedTarget) -> &'static str {
    let Some(column) = table.columns.iter().find(|column| column.name == target.name) else { return "regression" };
    let is_count = column.is_integer() && target.classes.len() > MAX_INTEGER_CLASSES;
    let is_fractional = column.data_type.starts_with("float") || column.data_type.starts_with("decimal");
    match target.classes.len() {
        2 => "binary",
        // The list of classes is empty if the target has too many distinct values.
        0 | 1 => "regression",
        _ if is_count || is_fractional => "regression",
        _ => "multiclass",
    }
}

/// Guesses the positive class of a binary target. Returns `None` for 0/1 and false/true, which need no setting.
fn positive_class(classes: &[String]) -> Option<&str> {
    const NEGATIVE_LABELS: [&str; 12] =
        ["no", "n", "false", "negative", "normal", "ok", "good", "0", "benign", "b", "healthy", "ham"];
    let [first, second] = classes else { return None };
    if [first.as_str(), second.as_str()] == ["0", "1"] || [first.as_str(), second.as_str()] == ["false", "true"] {
        return None;
    }
    Some(if NEGATIVE_LABELS.contains(&second.to_lowercase().as_str()) { first } else { second })
}

/// Returns a YAML scalar, quoted if YAML would otherwise interpret it. `$` is doubled so that it does not start a
/// parameter reference.
fn yaml_scalar(text: &str) -> String {
    const RESERVED_WORDS: [&str; 11] = ["true", "false", "null", "yes", "no", "on", "off", "y", "n", "nan", "inf"];
    let is_plain = |c: char| c.is_alphanumeric() || "_-./".contains(c);
    let has_plain_start = text.starts_with(|c: char| c.is_alphabetic() || "_./".contains(c));
    match has_plain_start && text.chars().all(is_plain) && !RESERVED_WORDS.contains(&text.to_lowercase().as_str()) && text != "."
    {
        true => text.to_owned(),
        false => quote_yaml(&text.replace('$', "$$")),
    }
}

/// Returns true for unprintable characters, the Unicode line and paragraph separators, and the byte order mark.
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

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn column(name: &str, data_type: &str, distinct: u64) -> ColumnSummary {
        ColumnSummary {
            name: name.into(),
            data_type: data_type.into(),
            non_null: 1000,
            distinct: Some(distinct),
            in_timestamp_range: true,
            name_matches: 0,
        }
    }

    fn sales_table() -> TableSummary {
        let columns = vec![
            column("order_id", "int64", 1000),
            column("customer id", "utf8", 120),
            column("note", "utf8", 990),
            column("sold", "timestamp", 900),
            column("price", "float64", 800),
            column("yes", "utf8", 3),
        ];
        TableSummary {
            name: "big_sales".into(),
            path: "big sales.csv".into(),
            csv: CsvOptions::default(),
            excel: ExcelOptions::default(),
            rows: 1000,
            columns,
        }
    }

    #[test]
    fn guessed_settings_are_marked() {
        let table = sales_table();
        let target = ProposedTarget { name: likely_target(&table).unwrap().into(), is_guess: true, classes: Vec::new() };
        assert_eq!((target.name.as_str(), likely_keys(&table, "price")), ("price", vec!["order_id"]));
        let text = render_job_file(&table, &[], &target, Some("order_id"));
        for line in [
            "name: big-sales",
            "  big_sales: \"big sales.csv\"  # 1000 rows, 6 columns",
            "  target: price  # a guess",
            "  key: order_id  # a guess",
            "  group: \"customer id\"  # a guess",
            "  ignore: [note]  # a guess",
            "  # time: sold  # a guess",
            "  - date_parts: {columns: sold, parts: [month, day_of_week, hour]}",
            "train: {algorithm: gradient_boosting, task: regression, early_stopping: {rounds: 30}}",
        ] {
            assert!(text.contains(line), "{line}\n{text}");
        }
        assert!(!text.contains("prepare"));
    }

    #[test]
    fn automl_is_proposed_and_unused_text_is_named() {
        let mut table = sales_table();
        let target = ProposedTarget { name: "price".into(), ..ProposedTarget::default() };
        for (key, role) in [("order_id", "ignore"), ("note", "key")] {
            let text = render_job_file(&table, &[], &target, Some(key));
            let advice = format!("# Column note is not a feature. If it is free text, remove it from `{role}`");
            assert!(text.contains(&advice) && text.contains("\n# train: {algorithm: auto}\n"), "{text}");
            assert!(!text.contains("# Column order_id"), "{text}");
        }
        table.columns.retain(|column| column.name != "note");
        let text = render_job_file(&table, &[], &target, Some("order_id"));
        assert!(text.contains("\n# train: {algorithm: auto}\n") && !text.contains("free text"), "{text}");
    }

    #[test]
    fn joins_and_null_targets_generate_prepare_sql() {
        let mut table = sales_table();
        table.columns[4].non_null = 900;
        let joined_table = |name: &str, join_key: Option<&str>| JoinedTable {
            summary: TableSummary {
                name: name.into(),
                path: name.into(),
                csv: CsvOptions::default(),
                excel: ExcelOptions::default(),
                rows: 9,
                columns: vec![column("yes", "utf8", 9), column("x y", "int64", 9)],
            },
            join_key: join_key.map(str::to_owned),
        };
        let target = ProposedTarget { name: "price".into(), ..ProposedTarget::default() };
        let text = render_job_file(&table, &[joined_table("a", Some("yes")), joined_table("b", None)], &target, None);
        let sql = "  SELECT \"big_sales\".*, \"a\".\"x y\"\n  FROM \"big_sales\"\n  LEFT JOIN \"a\" ON \"big_sales\".\"yes\" = \
             \"a\".\"yes\"\n  WHERE \"big_sales\".\"price\" IS NOT NULL\n";
        assert!(text.contains(sql) && text.contains("b: b  # 9 rows, 2 columns; not joined"), "{text}");
    }

    #[test]
    fn positive_class_is_inferred_from_label_names() {
        let positive_of = |a: &str, b: &str| positive_class(&[a.to_owned(), b.to_owned()]).map(str::to_owned);
        assert_eq!(positive_of("no", "yes").as_deref(), Some("yes"));
        assert_eq!(positive_of("bad", "good").as_deref(), Some("bad"));
        assert_eq!((positive_of("0", "1"), positive_of("false", "true")), (None, None));
        assert_eq!(
            [yaml_scalar("a b"), yaml_scalar("no"), yaml_scalar("7"), yaml_scalar("data/x.csv")],
            ["\"a b\"", "\"no\"", "\"7\"", "data/x.csv"]
        );
    }
}
