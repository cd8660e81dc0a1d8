//! Data profiling: `sheaf data profile` computes column statistics in one process.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use serde_json::json;
use sheaf_cluster_requests::job_request::pin_now;
use sheaf_data_features::statistics::data_profile::{
    ColumnHistogram, DataProfileOptions, DataProfileReport, DataProfiler, WeightedSummary, profiling_job,
};
use sheaf_data_shards::inspect::{ColumnInfo, inspect_table};
use sheaf_data_storage::stores::is_remote;
use sheaf_errors::ExecutionError;
use sheaf_errors::suggest::suggest_name;
use sheaf_job_spec::Job;
use sheaf_job_spec::file::parse_query_param;
use sheaf_learn_statistics::profile::{ColumnProfile, NumberProfile, PROBABILITIES, ProfileValue};
use sheaf_model_report::format;
use sheaf_model_report::table::ColumnAlign;
use sheaf_sql_planner::frontend::select_all_sql;
use sheaf_sql_spec::PREPARED;
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_syntax::script::parse_script;
use sheaf_table_spec::column_names::match_column;
use sheaf_table_spec::{TableFormat as FileFormat, TableSpec, quote_identifier, quote_literal};

use super::preview::is_job_file;
use super::python::{CodeSnapshot, pin_job};
use super::scoring_input::{implicit_root, table_roots};
use super::{setup, sql_catalog};
use crate::cli::{JobFileArgs, ProfileArgs};
use crate::command::inspection_context::{InspectionContext, InspectionReport};
use crate::error::CommandError;
use crate::render::escape::{escape_message, escape_value};
use crate::render::{OutputStyle, plot, table};

/// Maximum number of groups that `--by` profiles.
const MAX_GROUPS: usize = 10;
/// Maximum number of columns listed with their association with the target.
const MAX_ASSOCIATIONS: usize = 15;
/// Columns with at most this many distinct values show their top values instead of quartiles.
const LOW_CARDINALITY: u64 = 6;

/// The rows to profile, and the options of [`ProfileArgs`] that affect the profile.
#[derive(Serialize, Deserialize)]
pub struct ProfileRequest {
    /// The job whose prepared rows are profiled.
    pub job: Job,
    pub(super) target: Option<String>,
    pub(super) group_column: Option<String>,
    pub(super) duplicates: bool,
    pub(super) bins: Option<u16>,
    pub(super) weight: Option<String>,
    pub(super) time: Option<String>,
}

impl ProfileRequest {
    /// Computes the profile of all rows, and then that of each group.
    pub async fn run(self, context: &InspectionContext<'_>) -> Result<InspectionReport, CommandError> {
        let Self { mut job, target, group_column, duplicates, bins, weight, time } = self;
        let (runner, now_ns) = (context.create_query_runner(), setup::now_ns());
        pin_now(&mut job, now_ns);
        let compute_profile = async |job: &Job, profile_options: DataProfileOptions| {
            let profiler = DataProfiler { runner: &runner, execution: &context.execution, job, now_ns };
            profiler.compute_profile(&profile_options).await.map_err(ExecutionError::from)
        };
        let options = DataProfileOptions { target: target.clone(), duplicates: false, bins, weight, time };
        let unsupported = Box::pin(exclude_unsupported_columns(&mut job, context)).await?;
        let mut data_profile = compute_profile(&job, DataProfileOptions { duplicates, ..options.clone() }).await?;
        let describe =
            |column: &ColumnInfo| format!("`{}` has the unsupported type {} and is not profiled", column.name, column.data_type);
        data_profile.warnings.extend(unsupported.iter().map(describe));
        let render = |profile: &DataProfileReport| render_profile(profile, target.as_deref(), &context.style);
        let (mut json, mut text, mut groups) = (json!(data_profile), render(&data_profile), Vec::new());
        if let Some(group_column) = &group_column {
            for (label, predicate) in group_predicates(&data_profile, group_column)? {
                let group_profile = compute_profile(&filter_job(&job, &predicate), options.clone()).await?;
                if group_profile.rows == 0 {
                    let hint = "timestamps and long strings cannot be grouped by; derive a column of short values in a SELECT, \
                         such as `CAST(at AS DATE)`";
                    return Err(CommandError::usage(format!(
                        "--by: no rows match the value {label} of `{group_column}`; {hint}"
                    )));
                }
                text += &format!("\n{group_column} = {label}: {}", render(&group_profile));
                // The key `rows` holds the profile of the group's rows.
                groups.push(json!({"by": group_column, "value": label, "rows": group_profile}));
            }
        }
        if !groups.is_empty() {
            json["groups"] = groups.into();
        }
        Ok(InspectionReport { json, text: escape_message(&text).into_owned(), ..InspectionReport::default() })
    }
}

/// Makes a job that selects a whole table of files leave out the columns that cannot be read, and returns those.
async fn exclude_unsupported_columns(job: &mut Job, context: &InspectionContext<'_>) -> Result<Vec<ColumnInfo>, ExecutionError> {
    // Text formats have no such types, and opening them reads all rows.
    let may_have_types = |table: &&TableSpec| {
        let format = table.format.or_else(|| FileFormat::from_file_name(&table.path));
        table.sql.is_none() && table.connection.is_none() && !matches!(format, Some(FileFormat::Csv | FileFormat::Json))
    };
    let Some(table) = job.tables.last().filter(may_have_types).filter(|_| job.prepare.is_none()) else { return Ok(Vec::new()) };
    let mut columns = inspect_table(&context.execution.stores, table).await?.columns;
    columns.retain(|column| !column.readable);
    if !columns.is_empty() {
        let names: Vec<String> = columns.iter().map(|column| quote_identifier(&column.name)).collect();
        job.prepare = Some(format!("SELECT * EXCLUDE ({}) FROM ({}) t", names.join(", "), select_all_sql(&table.name)));
    }
    Ok(columns)
}

/// Returns the most frequent values of `group_column`, each with the SQL predicate that selects its rows.
fn group_predicates(data_profile: &DataProfileReport, group_column: &str) -> Result<Vec<(String, String)>, CommandError> {
    let names = data_profile.columns.iter().map(|column| column.name.as_str());
    let group_column = match_column(group_column, names, "--by").map_err(ExecutionError::from)?.unwrap_or(group_column);
    let Some(column) = data_profile.columns.iter().find(|column| column.name == group_column) else {
        let hint =
            suggest_name(group_column, data_profile.columns.iter().map(|column| column.name.as_str()), "available columns:");
        return Err(CommandError::usage(format!("--by: column `{group_column}` not found: {hint}")));
    };
    let name = quote_identifier(group_column);
    let label_and_predicate = |frequent: &ProfileValue| {
        let label = match frequent {
            ProfileValue::Number(x) => format_value(column, *x),
            ProfileValue::Text(text) => String::from_utf8_lossy(&text.0).into_owned(),
        };
        let sql = match frequent {
            // Dates, timestamps and Booleans are profiled as numbers, so they are compared as strings in the next arm.
            ProfileValue::Number(x) if !["date", "timestamp", "bool"].contains(&column.data_type.as_str()) => {
                format!("{name} = {x}")
            }
            _ => format!("CAST({name} AS VARCHAR) = {}", quote_literal(&label)),
        };
        (label, sql)
    };
    Ok(column.top.iter().take(MAX_GROUPS).map(|frequent| label_and_predicate(&frequent.value)).collect())
}

/// Returns a copy of the job whose prepared rows are filtered by `predicate`.
fn filter_job(job: &Job, predicate: &str) -> Job {
    let mut job = job.clone();
    let select_last_table = job.tables.last().map(|table| format!("SELECT * FROM {}", quote_identifier(&table.name)));
    // Turn the original `prepare` SQL into a view. Without such SQL, the view selects the last table.
    job.tables.push(TableSpec::view(PREPARED, job.prepare.take().or(select_last_table).unwrap_or_default()));
    job.prepare = Some(format!("SELECT * FROM {PREPARED} WHERE {predicate}"));
    job
}

/// Returns a job whose prepared rows are the data to profile, the locations that it may read, and its code.
pub(super) async fn job_to_profile(args: &ProfileArgs) -> Result<(Job, Vec<PathBuf>, CodeSnapshot), CommandError> {
    // The positional argument `source` is a SELECT statement, a job file or the path of a table.
    let first_word = args.source.split_whitespace().next().unwrap_or_default().to_ascii_lowercase();
    let is_query =
        args.source.trim().contains(char::is_whitespace) && ["select", "with", "(select"].contains(&first_word.as_str());
    if is_job_file(&args.source) && !is_query {
        let file = JobFileArgs { file: PathBuf::from(&args.source), set: args.set.clone(), table: args.table.clone() };
        let loaded = setup::load_job_file(&file)?;
        let mut job = loaded.file.job.clone();
        let code = pin_job(&loaded, &mut job).await?;
        return Ok((job, [vec![loaded.directory], table_roots(&args.table)?].concat(), code));
    }
    let named_paths = if is_query { args.table.clone() } else { vec![("data".to_owned(), args.source.clone())] };
    let to_table = |named_paths: (String, String)| TableSpec {
        format: args.csv.implies_csv(&named_paths.1).then_some(FileFormat::Csv),
        ..sql_catalog::table_from_flag(named_paths, &args.csv)
    };
    let mut tables: Vec<TableSpec> = setup::absolute_tables(&named_paths)?.into_iter().map(to_table).collect();
    if is_query {
        let declared: Vec<String> = tables.iter().map(|table| table.name.clone()).collect();
        let script = parse_script(&SqlQuery::decode(&args.source)).map_err(ExecutionError::from)?;
        tables.extend(sql_catalog::list_path_tables(&script, &declared, &args.csv)?);
    }
    let roots = tables
        .iter()
        .filter_map(|table| implicit_root(&table.path).filter(|root| is_remote(&table.path) || root.is_dir()))
        .collect();
    let param = |(name, value): &(String, String)| match parse_query_param(name, value) {
        Ok(param) => Ok((name.clone(), param)),
        Err(e) => Err(CommandError::usage(format!("--set {name}: {e}"))),
    };
    let params = args.set.iter().map(param).collect::<Result<_, _>>()?;
    let job = profiling_job(tables, is_query.then(|| args.source.clone()), params).map_err(ExecutionError::from)?;
    Ok((job, roots, CodeSnapshot::default()))
}

/// Formats a profile for the terminal: column statistics, then any target associations, weighted statistics, histograms
/// and warnings.
fn render_profile(data_profile: &DataProfileReport, target: Option<&str>, style: &OutputStyle) -> String {
    let headers = [
        ("column", ColumnAlign::NoWrap),
        ("type", ColumnAlign::Left),
        ("missing", ColumnAlign::Right),
        ("distinct", ColumnAlign::Right),
        ("mean", ColumnAlign::Right),
        ("min / quartiles / max, or top values", ColumnAlign::Left),
    ];
    let rows: Vec<Vec<String>> = data_profile.columns.iter().map(|column| column_row(column, style)).collect();
    let mut out = format!("{} rows\n\n{}", format::count(data_profile.rows), table(style, &headers, &rows));
    if let Some(target) = target.filter(|_| !data_profile.target.is_empty()) {
        let headers = [("column", ColumnAlign::NoWrap), ("explained", ColumnAlign::Right), ("p-value", ColumnAlign::Right)];
        let line = |association: &sheaf_data_features::statistics::data_profile::TargetAssociation| {
            vec![
                association.column.clone(),
                format::percent(association.explained_fraction),
                format!("{:.1e}", association.p_value),
            ]
        };
        let associations: Vec<Vec<String>> = data_profile.target.iter().take(MAX_ASSOCIATIONS).map(line).collect();
        out += &format!("\nAssociation with {target}\n{}", table(style, &headers, &associations));
    }
    if !data_profile.weighted.is_empty() {
        let headers = [
            ("column", ColumnAlign::NoWrap),
            ("weight", ColumnAlign::Right),
            ("mean", ColumnAlign::Right),
            ("variance", ColumnAlign::Right),
        ];
        let line = |entry: &WeightedSummary| {
            vec![entry.column.clone(), format::number(entry.weight), format::number(entry.mean), format::number(entry.variance)]
        };
        let lines: Vec<Vec<String>> = data_profile.weighted.iter().map(line).collect();
        out += &format!("\nWeighted statistics\n{}", table(style, &headers, &lines));
    }
    for column in &data_profile.columns {
        out.extend(
            data_profile
                .histograms
                .iter()
                .find(|entry| entry.column == column.name)
                .map(|entry| render_histogram(column, entry, style)),
        );
    }
    if !data_profile.warnings.is_empty() {
        out += "\nWarnings\n";
        data_profile.warnings.iter().for_each(|warning| out += &format!("  {warning}\n"));
    }
    out
}

/// Renders a histogram with one line per bin.
fn render_histogram(column: &ColumnProfile, histogram: &ColumnHistogram, style: &OutputStyle) -> String {
    // The lower bound avoids dividing by zero for an empty histogram.
    let total = histogram.counts.iter().sum::<f64>().max(f64::MIN_POSITIVE);
    let max_count = histogram.counts.iter().copied().fold(0.0, f64::max);
    let line = |(lower_edge, count): (&f64, &f64)| {
        vec![
            format_value(column, *lower_edge),
            format::percent(count / total),
            plot::bar(count / max_count, style.width / 3, style),
        ]
    };
    let lines: Vec<Vec<String>> = histogram.edges.iter().zip(&histogram.counts).map(line).collect();
    let headers = [("from", ColumnAlign::Right), ("share", ColumnAlign::Right), ("", ColumnAlign::NoWrap)];
    format!("\nHistogram of {}\n{}", column.name, table(style, &headers, &lines))
}

/// Returns the table row that summarizes one column.
fn column_row(column: &ColumnProfile, style: &OutputStyle) -> Vec<String> {
    let approximate_mark = if column.exact { "" } else { "~" };
    // The mean is omitted for dates and times.
    let mean = column
        .numbers
        .as_ref()
        .and_then(|numbers| numbers.mean)
        .filter(|_| !column.data_type.contains("time") && column.data_type != "date");
    let summary = column
        .numbers
        .as_ref()
        .filter(|_| column.distinct > LOW_CARDINALITY)
        .and_then(|numbers| five_number_summary(column, numbers, style));
    vec![
        column.name.clone(),
        column.data_type.clone(),
        format::percent(column.missing as f64 / column.rows.max(1) as f64),
        format!("{approximate_mark}{}", format::count(column.distinct)),
        mean.map_or_else(String::new, format::number),
        summary.unwrap_or_else(|| top_values(column)),
    ]
}

/// Formats the five-number summary: minimum, quartiles and maximum.
fn five_number_summary(column: &ColumnProfile, numbers: &NumberProfile, style: &OutputStyle) -> Option<String> {
    let quantile = |p: f64| {
        PROBABILITIES.iter().position(|probability| *probability == p).and_then(|index| numbers.quantiles.get(index).copied())
    };
    let values = [numbers.min, quantile(0.25), quantile(0.5), quantile(0.75), numbers.max];
    let formatted: Option<Vec<String>> = values.into_iter().map(|x| x.map(|x| format_value(column, x))).collect();
    Some(formatted?.join(if style.plain { " .. " } else { " … " }))
}

/// Formats a profiled number according to the column's type. Dates are stored as days and timestamps as nanoseconds
/// since the Unix epoch.
fn format_value(column: &ColumnProfile, x: f64) -> String {
    let date = |seconds: f64| chrono::DateTime::from_timestamp(seconds as i64, 0).map(|time| time.format("%Y-%m-%d").to_string());
    let typed_text = match column.data_type.as_str() {
        "date" => date(x * 86_400.0),
        "timestamp" => date(x / 1e9),
        "bool" => Some((x != 0.0).to_string()),
        _ => None,
    };
    // Integers with up to 12 digits are printed in full.
    typed_text.unwrap_or_else(|| if x.fract() == 0.0 && x.abs() < 1e12 { format!("{x}") } else { format::number(x) })
}

/// Formats the three most frequent values with their percentages.
fn top_values(column: &ColumnProfile) -> String {
    let format_entry = |entry: &sheaf_learn_statistics::profile::FrequentValue| {
        let name = match &entry.value {
            ProfileValue::Number(x) => format_value(column, *x),
            ProfileValue::Text(text) => String::from_utf8_lossy(&text.0).into_owned(),
        };
        format!("{} {}", escape_value(&name), format::percent(entry.rows as f64 / column.sampled.max(1) as f64))
    };
    column.top.iter().take(3).map(format_entry).collect::<Vec<_>>().join(", ")
}
