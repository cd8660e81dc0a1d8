//! Data profiling: `sheaf data profile` computes column statistics in this process.

use std::num::NonZeroUsize;
use std::path::PathBuf;

use serde_json::json;
use sheaf_dataflow::data_profile::{
    ColumnHistogram, DataProfileOptions, DataProfileReport, DataProfiler, WeightedSummary, profiling_job,
};
use sheaf_dataflow::query::local::{LocalOptions, LocalQueryRunner};
use sheaf_job::checks::PREPARED;
use sheaf_job::features::frame::suggest_name;
use sheaf_job::file::parse_query_param;
use sheaf_job::{CsvOptions, Job, TableFormat as FileFormat, TableSpec};
use sheaf_learn::statistics::profile::{ColumnProfile, NumberProfile, PROBABILITIES, ProfileValue};
use sheaf_records::error::ExecutionError;
use sheaf_records::exit::ExitReason;
use sheaf_records::job_request::pin_now;
use sheaf_storage::stores::is_remote;

use super::preview::is_job_file;
use super::scoring_input::implicit_root;
use super::{print, print_json, setup, sql};
use crate::cli::{JobFileArgs, OutputFormat, ProfileArgs};
use crate::failure::CommandError;
use crate::render::escape::{escape_message, escape_value};
use crate::render::{ColumnAlign, OutputStyle, format, plot, table};

/// Maximum number of groups that `--by` profiles.
const MAX_GROUPS: usize = 10;
/// Maximum number of columns listed with their association with the target.
const MAX_ASSOCIATIONS: usize = 15;
/// Columns with at most this many distinct values show their top values instead of quartiles.
const LOW_CARDINALITY: u64 = 6;

/// Profiles a table, a query or a job's prepared data.
pub async fn profile(args: ProfileArgs) -> Result<ExitReason, CommandError> {
    let (mut job, mut roots) = job_to_profile(&args)?;
    roots.extend(args.roots.allow_root.iter().cloned());
    let (stores, now_ns) = (setup::open_stores(setup::read_options(&roots)?)?, setup::now_ns());
    pin_now(&mut job, now_ns);
    let target = args.target.clone().or_else(|| job.columns.target.clone());
    // One partition reads the rows in file order, which makes the floating-point results reproducible.
    let local = LocalQueryRunner::new(stores.clone(), LocalOptions { partitions: NonZeroUsize::MIN, memory_bytes: None });
    let describe = async |job: &Job, asked: DataProfileOptions| {
        let rows = DataProfiler { local: &local, stores: &stores, job, now_ns };
        rows.describe(&asked).await.map_err(ExecutionError::from)
    };
    let (weight, time) = (args.weight.clone(), args.time.clone());
    let options = DataProfileOptions { target: target.clone(), duplicates: false, bins: args.histogram, weight, time };
    let data_profile = describe(&job, DataProfileOptions { duplicates: args.duplicates, ..options.clone() }).await?;
    let mut groups = Vec::new();
    if let Some(by) = &args.by {
        for (label, condition) in group_predicates(&data_profile, by)? {
            let rows = describe(&filter_job(&job, &condition), options.clone()).await?;
            if rows.rows == 0 {
                let hint = "timestamps and long strings cannot be grouped by; derive a column of short values in a SELECT, such \
                     as `CAST(at AS DATE)`";
                return Err(CommandError::usage(format!("--by: no rows match the value {label} of `{by}`; {hint}")));
            }
            groups.push((label, rows));
        }
    }
    let by = args.by.as_deref().unwrap_or_default();
    match args.output {
        OutputFormat::Json => {
            let mut all = json!(data_profile);
            if !groups.is_empty() {
                all["groups"] = groups.iter().map(|(value, rows)| json!({"by": by, "value": value, "rows": rows})).collect();
            }
            print_json(&all)
        }
        OutputFormat::Table => {
            let look = OutputStyle::stdout();
            let mut out = render_profile(&data_profile, target.as_deref(), &look);
            groups.iter().for_each(|(value, rows)| {
                out += &format!("\n{by} = {value}: {}", render_profile(rows, target.as_deref(), &look))
            });
            print(&escape_message(&out))
        }
    }
}

/// Returns the most frequent values of the column `by`, each with the SQL predicate that selects its rows.
fn group_predicates(data_profile: &DataProfileReport, by: &str) -> Result<Vec<(String, String)>, CommandError> {
    let Some(column) = data_profile.columns.iter().find(|column| column.name == by) else {
        let hint = suggest_name(by, data_profile.columns.iter().map(|column| column.name.as_str()), "available columns:");
        return Err(CommandError::usage(format!("--by: column `{by}` not found: {hint}")));
    };
    let name = format!("\"{}\"", by.replace('"', "\"\""));
    let condition = |frequent: &ProfileValue| {
        let label = match frequent {
            ProfileValue::Number(x) => format_value(column, *x),
            ProfileValue::Text(text) => String::from_utf8_lossy(&text.0).into_owned(),
        };
        let sql = match frequent {
            ProfileValue::Number(x) if !["date", "timestamp", "bool"].contains(&column.data_type.as_str()) => {
                format!("{name} = {x}")
            }
            _ => format!("CAST({name} AS VARCHAR) = '{}'", label.replace('\'', "''")),
        };
        (label, sql)
    };
    Ok(column.top.iter().take(MAX_GROUPS).map(|frequent| condition(&frequent.value)).collect())
}

/// Returns a copy of the job whose prepared rows are filtered by `condition`.
fn filter_job(job: &Job, condition: &str) -> Job {
    let mut job = job.clone();
    let last = job.tables.last().map(|table| format!("SELECT * FROM \"{}\"", table.name.replace('"', "\"\"")));
    job.tables.push(TableSpec::view(PREPARED, job.prepare.take().or(last).unwrap_or_default()));
    job.prepare = Some(format!("SELECT * FROM {PREPARED} WHERE {condition}"));
    job
}

/// Returns a job whose prepared rows are the data to profile, and the locations that it may read.
fn job_to_profile(args: &ProfileArgs) -> Result<(Job, Vec<PathBuf>), CommandError> {
    let first = args.what.split_whitespace().next().unwrap_or_default().to_ascii_lowercase();
    let is_query = args.what.trim().contains(char::is_whitespace) && ["select", "with", "(select"].contains(&first.as_str());
    if is_job_file(&args.what) && !is_query {
        let file = JobFileArgs { file: PathBuf::from(&args.what), set: args.set.clone(), table: args.table.clone() };
        let loaded = setup::load_job_file(&file)?;
        return Ok((loaded.file.job.clone(), vec![loaded.folder.clone()]));
    }
    let named = if is_query { args.table.clone() } else { vec![("data".to_owned(), args.what.clone())] };
    let text = args.text.options() != CsvOptions::default();
    let to_table = |named| TableSpec { format: text.then_some(FileFormat::Csv), ..sql::table_from_flag(named, &args.text) };
    let tables: Vec<TableSpec> = setup::absolute_tables(&named)?.into_iter().map(to_table).collect();
    let roots = tables
        .iter()
        .filter_map(|table| implicit_root(&table.path).filter(|root| is_remote(&table.path) || root.is_dir()))
        .collect();
    let param = |(name, value): &(String, String)| match parse_query_param(name, value) {
        Ok(param) => Ok((name.clone(), param)),
        Err(e) => Err(CommandError::usage(format!("--set {name}: {e}"))),
    };
    let params = args.set.iter().map(param).collect::<Result<_, _>>()?;
    let job = profiling_job(tables, is_query.then(|| args.what.clone()), params).map_err(ExecutionError::from)?;
    Ok((job, roots))
}

fn render_profile(data_profile: &DataProfileReport, target: Option<&str>, look: &OutputStyle) -> String {
    let heads = [
        ("column", ColumnAlign::NoWrap),
        ("type", ColumnAlign::Left),
        ("missing", ColumnAlign::Right),
        ("distinct", ColumnAlign::Right),
        ("mean", ColumnAlign::Right),
        ("min / quartiles / max, or top values", ColumnAlign::Left),
    ];
    let rows: Vec<Vec<String>> = data_profile.columns.iter().map(|column| column_row(column, look)).collect();
    let mut out = format!("{} rows\n\n{}", format::count(data_profile.rows), table(look, &heads, &rows));
    if let Some(target) = target.filter(|_| !data_profile.target.is_empty()) {
        let heads = [("column", ColumnAlign::NoWrap), ("explained", ColumnAlign::Right), ("p-value", ColumnAlign::Right)];
        let line = |associations: &sheaf_dataflow::data_profile::TargetAssociation| {
            vec![associations.column.clone(), format::percent(associations.share), format!("{:.1e}", associations.p)]
        };
        let associations: Vec<Vec<String>> = data_profile.target.iter().take(MAX_ASSOCIATIONS).map(line).collect();
        out += &format!("\nAssociation with {target}\n{}", table(look, &heads, &associations));
    }
    if !data_profile.weighted.is_empty() {
        let heads = [
            ("column", ColumnAlign::NoWrap),
            ("weight", ColumnAlign::Right),
            ("mean", ColumnAlign::Right),
            ("variance", ColumnAlign::Right),
        ];
        let line = |weighted: &WeightedSummary| {
            vec![
                weighted.column.clone(),
                format::number(weighted.weight),
                format::number(weighted.mean),
                format::number(weighted.variance),
            ]
        };
        let lines: Vec<Vec<String>> = data_profile.weighted.iter().map(line).collect();
        out += &format!("\nWeighted statistics\n{}", table(look, &heads, &lines));
    }
    for column in &data_profile.columns {
        out.extend(
            data_profile
                .histograms
                .iter()
                .find(|weighted| weighted.column == column.name)
                .map(|weighted| render_histogram(column, weighted, look)),
        );
    }
    if !data_profile.warnings.is_empty() {
        out += "\nWarnings\n";
        data_profile.warnings.iter().for_each(|warning| out += &format!("  {warning}\n"));
    }
    out
}

/// Renders a histogram with one line per bin.
fn render_histogram(column: &ColumnProfile, histogram: &ColumnHistogram, look: &OutputStyle) -> String {
    let total = histogram.counts.iter().sum::<f64>().max(f64::MIN_POSITIVE);
    let max_count = histogram.counts.iter().copied().fold(0.0, f64::max);
    let line = |(from, count): (&f64, &f64)| {
        vec![format_value(column, *from), format::percent(count / total), plot::bar(count / max_count, look.width / 3, look)]
    };
    let lines: Vec<Vec<String>> = histogram.edges.iter().zip(&histogram.counts).map(line).collect();
    let heads = [("from", ColumnAlign::Right), ("share", ColumnAlign::Right), ("", ColumnAlign::NoWrap)];
    format!("\nHistogram of {}\n{}", column.name, table(look, &heads, &lines))
}

fn column_row(column: &ColumnProfile, look: &OutputStyle) -> Vec<String> {
    let approximate_mark = if column.exact { "" } else { "~" };
    let mean = column
        .numbers
        .as_ref()
        .and_then(|numbers| numbers.mean)
        .filter(|_| !column.data_type.contains("time") && column.data_type != "date");
    let spread = column
        .numbers
        .as_ref()
        .filter(|_| column.distinct > LOW_CARDINALITY)
        .and_then(|numbers| five_number_summary(column, numbers, look));
    vec![
        column.name.clone(),
        column.data_type.clone(),
        format::percent(column.missing as f64 / column.rows.max(1) as f64),
        format!("{approximate_mark}{}", format::count(column.distinct)),
        mean.map_or_else(String::new, format::number),
        spread.unwrap_or_else(|| top_values(column)),
    ]
}

/// Formats the five-number summary: minimum, quartiles and maximum.
fn five_number_summary(column: &ColumnProfile, numbers: &NumberProfile, look: &OutputStyle) -> Option<String> {
    let quantile =
        |p: f64| PROBABILITIES.iter().position(|probability| *probability == p).and_then(|at| numbers.quantiles.get(at).copied());
    let all = [numbers.min, quantile(0.25), quantile(0.5), quantile(0.75), numbers.max];
    let shown: Option<Vec<String>> = all.into_iter().map(|x| x.map(|x| format_value(column, x))).collect();
    Some(shown?.join(if look.plain { " .. " } else { " … " }))
}

fn format_value(column: &ColumnProfile, x: f64) -> String {
    let date = |seconds: f64| chrono::DateTime::from_timestamp(seconds as i64, 0).map(|at| at.format("%Y-%m-%d").to_string());
    let dated = match column.data_type.as_str() {
        "date" => date(x * 86_400.0),
        "timestamp" => date(x / 1e9),
        "bool" => Some((x != 0.0).to_string()),
        _ => None,
    };
    dated.unwrap_or_else(|| if x.fract() == 0.0 && x.abs() < 1e12 { format!("{x}") } else { format::number(x) })
}

/// Formats the three most frequent values with their percentages.
fn top_values(column: &ColumnProfile) -> String {
    let one = |entry: &sheaf_learn::statistics::profile::FrequentValue| {
        let name = match &entry.value {
            ProfileValue::Number(x) => format_value(column, *x),
            ProfileValue::Text(text) => String::from_utf8_lossy(&text.0).into_owned(),
        };
        format!("{} {}", escape_value(&name), format::percent(entry.rows as f64 / column.sampled.max(1) as f64))
    };
    column.top.iter().take(3).map(one).collect::<Vec<_>>().join(", ")
}
