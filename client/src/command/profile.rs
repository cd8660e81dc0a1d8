//! Data profiling: `sheaf data profile` computes column statistics in this process.

use std::num::NonZeroUsize;
use std::path::PathBuf;

use serde_json::json;
use sheaf_dataflow::described::{Asked, Described, Histogram, Rows, Weighted, job_of};
use sheaf_dataflow::query::local::{Local, LocalOptions};
use sheaf_dataflow::stores::is_remote;
use sheaf_job::checks::PREPARED;
use sheaf_job::features::frame::meant;
use sheaf_job::file::given_param;
use sheaf_job::{CsvOptions, Format as FileFormat, Job, Table};
use sheaf_learn::statistics::profile::{ColumnProfile, NumberProfile, PROBABILITIES, Value};
use sheaf_records::exit::Exit;
use sheaf_records::fault::Fault;
use sheaf_records::order::pin_now;

use super::look::is_job;
use super::scored::root_of;
use super::{print, print_json, setup, sql};
use crate::cli::{FileArgs, Format, ProfileArgs};
use crate::failure::Failure;
use crate::render::escape::{escape_message, escape_value};
use crate::render::{Align, Look, format, plot, table};

/// Maximum number of groups that `--by` profiles.
const GROUPS: usize = 10;
/// Maximum number of columns listed with their association with the target.
const TOLD: usize = 15;
/// Columns with at most this many distinct values show their top values instead of quartiles.
const FEW: u64 = 6;

/// Profiles a table, a query or a job's prepared data.
pub async fn profile(args: ProfileArgs) -> Result<Exit, Failure> {
    let (mut job, mut roots) = asked(&args)?;
    roots.extend(args.roots.allow_root.iter().cloned());
    let (stores, now_ns) = (setup::stores(setup::read_options(&roots)?)?, setup::now_ns());
    pin_now(&mut job, now_ns);
    let target = args.target.clone().or_else(|| job.columns.target.clone());
    // One partition reads the rows in file order, which makes the floating-point results reproducible.
    let local = Local::new(stores.clone(), LocalOptions { partitions: NonZeroUsize::MIN, memory_bytes: None });
    let describe = async |job: &Job, asked: Asked| {
        let rows = Rows { local: &local, stores: &stores, job, now_ns };
        rows.describe(&asked).await.map_err(Fault::from)
    };
    let (weight, time) = (args.weight.clone(), args.time.clone());
    let wanted = Asked { target: target.clone(), duplicates: false, bins: args.histogram, weight, time };
    let described = describe(&job, Asked { duplicates: args.duplicates, ..wanted.clone() }).await?;
    let mut groups = Vec::new();
    if let Some(by) = &args.by {
        for (shown, condition) in values_of(&described, by)? {
            let rows = describe(&of_group(&job, &condition), wanted.clone()).await?;
            if rows.rows == 0 {
                let hint = "timestamps and long strings cannot be grouped by; derive a column of short values in a SELECT, such as `CAST(at AS DATE)`";
                return Err(Failure::usage(format!("--by: no rows match the value {shown} of `{by}`; {hint}")));
            }
            groups.push((shown, rows));
        }
    }
    let by = args.by.as_deref().unwrap_or_default();
    match args.output {
        Format::Json => {
            let mut all = json!(described);
            if !groups.is_empty() {
                all["groups"] = groups.iter().map(|(value, rows)| json!({"by": by, "value": value, "rows": rows})).collect();
            }
            print_json(&all)
        }
        Format::Table => {
            let look = Look::stdout();
            let mut out = text(&described, target.as_deref(), &look);
            groups.iter().for_each(|(value, rows)| out += &format!("\n{by} = {value}: {}", text(rows, target.as_deref(), &look)));
            print(&escape_message(&out))
        }
    }
}

/// Returns the most frequent values of the column `by`, each with the SQL predicate that selects its rows.
fn values_of(described: &Described, by: &str) -> Result<Vec<(String, String)>, Failure> {
    let Some(column) = described.columns.iter().find(|column| column.name == by) else {
        let hint = meant(by, described.columns.iter().map(|column| column.name.as_str()), "available columns:");
        return Err(Failure::usage(format!("--by: column `{by}` not found: {hint}")));
    };
    let name = format!("\"{}\"", by.replace('"', "\"\""));
    let condition = |met: &Value| {
        let shown = match met {
            Value::Number(x) => value(column, *x),
            Value::Text(text) => String::from_utf8_lossy(&text.0).into_owned(),
        };
        let sql = match met {
            Value::Number(x) if !["date", "timestamp", "bool"].contains(&column.data_type.as_str()) => format!("{name} = {x}"),
            _ => format!("CAST({name} AS VARCHAR) = '{}'", shown.replace('\'', "''")),
        };
        (shown, sql)
    };
    Ok(column.top.iter().take(GROUPS).map(|met| condition(&met.value)).collect())
}

/// Returns a copy of the job whose prepared rows are filtered by `condition`.
fn of_group(job: &Job, condition: &str) -> Job {
    let mut job = job.clone();
    let last = job.tables.last().map(|table| format!("SELECT * FROM \"{}\"", table.name.replace('"', "\"\"")));
    job.tables.push(Table::view(PREPARED, job.prepare.take().or(last).unwrap_or_default()));
    job.prepare = Some(format!("SELECT * FROM {PREPARED} WHERE {condition}"));
    job
}

/// Returns a job whose prepared rows are the data to profile, and the locations that it may read.
fn asked(args: &ProfileArgs) -> Result<(Job, Vec<PathBuf>), Failure> {
    let first = args.what.split_whitespace().next().unwrap_or_default().to_ascii_lowercase();
    let is_query = args.what.trim().contains(char::is_whitespace) && ["select", "with", "(select"].contains(&first.as_str());
    if is_job(&args.what) && !is_query {
        let file = FileArgs { file: PathBuf::from(&args.what), set: args.set.clone(), table: args.table.clone() };
        let loaded = setup::load(&file)?;
        return Ok((loaded.file.job.clone(), vec![loaded.folder.clone()]));
    }
    let named = if is_query { args.table.clone() } else { vec![("data".to_owned(), args.what.clone())] };
    let text = args.text.options() != CsvOptions::default();
    let of = |named| Table { format: text.then_some(FileFormat::Csv), ..sql::table(named, &args.text) };
    let tables: Vec<Table> = setup::absolute_tables(&named)?.into_iter().map(of).collect();
    let roots =
        tables.iter().filter_map(|table| root_of(&table.path).filter(|root| is_remote(&table.path) || root.is_dir())).collect();
    let param = |(name, value): &(String, String)| match given_param(name, value) {
        Ok(param) => Ok((name.clone(), param)),
        Err(e) => Err(Failure::usage(format!("--set {name}: {e}"))),
    };
    let params = args.set.iter().map(param).collect::<Result<_, _>>()?;
    let job = job_of(tables, is_query.then(|| args.what.clone()), params).map_err(Fault::from)?;
    Ok((job, roots))
}

fn text(described: &Described, target: Option<&str>, look: &Look) -> String {
    let heads = [
        ("column", Align::Whole),
        ("type", Align::Left),
        ("missing", Align::Right),
        ("distinct", Align::Right),
        ("mean", Align::Right),
        ("min / quartiles / max, or top values", Align::Left),
    ];
    let rows: Vec<Vec<String>> = described.columns.iter().map(|column| row(column, look)).collect();
    let mut out = format!("{} rows\n\n{}", format::count(described.rows), table(look, &heads, &rows));
    if let Some(target) = target.filter(|_| !described.target.is_empty()) {
        let heads = [("column", Align::Whole), ("explained", Align::Right), ("p-value", Align::Right)];
        let line = |told: &sheaf_dataflow::described::Told| {
            vec![told.column.clone(), format::percent(told.share), format!("{:.1e}", told.p)]
        };
        let told: Vec<Vec<String>> = described.target.iter().take(TOLD).map(line).collect();
        out += &format!("\nAssociation with {target}\n{}", table(look, &heads, &told));
    }
    if !described.weighted.is_empty() {
        let heads = [("column", Align::Whole), ("weight", Align::Right), ("mean", Align::Right), ("variance", Align::Right)];
        let line = |of: &Weighted| {
            vec![of.column.clone(), format::number(of.weight), format::number(of.mean), format::number(of.variance)]
        };
        let lines: Vec<Vec<String>> = described.weighted.iter().map(line).collect();
        out += &format!("\nWeighted statistics\n{}", table(look, &heads, &lines));
    }
    for column in &described.columns {
        out.extend(described.histograms.iter().find(|of| of.column == column.name).map(|of| bins(column, of, look)));
    }
    if !described.warnings.is_empty() {
        out += "\nWarnings\n";
        described.warnings.iter().for_each(|warning| out += &format!("  {warning}\n"));
    }
    out
}

/// Renders a histogram with one line per bin.
fn bins(column: &ColumnProfile, histogram: &Histogram, look: &Look) -> String {
    let all = histogram.counts.iter().sum::<f64>().max(f64::MIN_POSITIVE);
    let most = histogram.counts.iter().copied().fold(0.0, f64::max);
    let line = |(from, count): (&f64, &f64)| {
        vec![value(column, *from), format::percent(count / all), plot::bar(count / most, look.width / 3, look)]
    };
    let lines: Vec<Vec<String>> = histogram.edges.iter().zip(&histogram.counts).map(line).collect();
    let heads = [("from", Align::Right), ("share", Align::Right), ("", Align::Whole)];
    format!("\nHistogram of {}\n{}", column.name, table(look, &heads, &lines))
}

fn row(column: &ColumnProfile, look: &Look) -> Vec<String> {
    let about = if column.exact { "" } else { "~" };
    let mean = column
        .numbers
        .as_ref()
        .and_then(|numbers| numbers.mean)
        .filter(|_| !column.data_type.contains("time") && column.data_type != "date");
    let spread = column.numbers.as_ref().filter(|_| column.distinct > FEW).and_then(|numbers| spread(column, numbers, look));
    vec![
        column.name.clone(),
        column.data_type.clone(),
        format::percent(column.missing as f64 / column.rows.max(1) as f64),
        format!("{about}{}", format::count(column.distinct)),
        mean.map_or_else(String::new, format::number),
        spread.unwrap_or_else(|| frequent(column)),
    ]
}

/// Formats the five-number summary: minimum, quartiles and maximum.
fn spread(column: &ColumnProfile, numbers: &NumberProfile, look: &Look) -> Option<String> {
    let quantile = |p: f64| PROBABILITIES.iter().position(|known| *known == p).and_then(|at| numbers.quantiles.get(at).copied());
    let all = [numbers.min, quantile(0.25), quantile(0.5), quantile(0.75), numbers.max];
    let shown: Option<Vec<String>> = all.into_iter().map(|x| x.map(|x| value(column, x))).collect();
    Some(shown?.join(if look.plain { " .. " } else { " … " }))
}

fn value(column: &ColumnProfile, x: f64) -> String {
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
fn frequent(column: &ColumnProfile) -> String {
    let one = |met: &sheaf_learn::statistics::profile::Frequent| {
        let name = match &met.value {
            Value::Number(x) => value(column, *x),
            Value::Text(text) => String::from_utf8_lossy(&text.0).into_owned(),
        };
        format!("{} {}", escape_value(&name), format::percent(met.rows as f64 / column.sampled.max(1) as f64))
    };
    column.top.iter().take(3).map(one).collect::<Vec<_>>().join(", ")
}
