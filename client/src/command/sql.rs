//! Ad-hoc SQL queries: `sheaf sql` sends a query to a cluster and streams the result.
//!
//! Dropping the gRPC stream cancels the query.

use std::io::{IsTerminal as _, Read as _};
use std::path::{Path, PathBuf};

use serde_json::json;
use sheaf_dataflow::functions::known::Known;
use sheaf_dataflow::query::wire::Decoder;
use sheaf_dataflow::session::known;
use sheaf_job::file::given_param;
use sheaf_job::{Param, Table};
use sheaf_proto::v1::{self, run_query_response::Part};
use sheaf_records::exit::Exit;
use sheaf_records::fault::Fault;
use tonic::Streaming;

use super::answer::{Answer, Outcome};
use super::run::domain_error;
use super::scored::root_of;
use super::upload::PendingUpload;
use super::{print, print_json, print_warning, setup};
use crate::cli::{RowFormat, SqlArgs, TextArgs};
use crate::connect::{connect_to_ask, place};
use crate::embedded::{Embedded, QueryClient};
use crate::failure::{Failure, is_transient};
use crate::render::{Align, Look, Phase, Progress, format, table as table_of};
use crate::watch::interrupted;

/// Default row limit for table output.
const TABLE_ROWS: u64 = 1_000;

/// Maximum number of bytes read from standard input. The cluster rejects statements of this length with its own error.
const MOST_SQL: u64 = 2 << 20;

/// Runs an ad-hoc query and writes its result.
pub async fn sql(args: SqlArgs) -> Result<Exit, Failure> {
    if args.functions {
        return functions(args.statement.as_deref().unwrap_or_default(), args.output);
    }
    let format = format_of(args.output, args.to.as_deref())?;
    let request = request(&args, format)?;
    let upload = args.to.as_deref().map(PendingUpload::prepare).transpose()?.flatten();
    let to = upload.as_ref().map(PendingUpload::local_file).or_else(|| args.to.clone());
    let mut answer = if args.explain {
        Answer::new(RowFormat::Table, None)?
    } else {
        Answer::new(format, to.as_deref())?.with_csv_safe(args.csv_safe)?
    };
    match ask(&args, request, &mut answer, &progress(&args, format)).await? {
        End::Plan(plan) if format == RowFormat::Json => print_json(&json!({"plan": plan})),
        End::Plan(plan) => print(&plan),
        End::Gone => Ok(Exit::Done),
        End::Rows(end) => {
            let exit = finish(&args, answer, &end)?;
            if let Some(upload) = upload {
                upload.upload().await?;
            }
            Ok(exit)
        }
    }
}

/// Lists the SQL functions whose name or description contains `word`.
fn functions(word: &str, output: Option<RowFormat>) -> Result<Exit, Failure> {
    let word = word.to_lowercase();
    let has = |f: &Known| [&f.name, &f.about].into_iter().chain(&f.also).any(|text| text.to_lowercase().contains(&word));
    let found: Vec<Known> = known().into_iter().filter(has).collect();
    if found.is_empty() {
        return Err(Failure::new(Exit::NotFound, format!("no function has `{word}` in its name or description")));
    }
    if output == Some(RowFormat::Json) {
        return print_json(&serde_json::to_value(&found).map_err(|e| Failure::new(Exit::Failed, e.to_string()))?);
    }
    let look = Look::stdout();
    let row = |f: Known| vec![f.usage, f.kind.to_owned(), f.about];
    let columns = [("function", Align::Left), ("kind", Align::Left), ("description", Align::Left)];
    print(&table_of(&look, &columns, &found.into_iter().map(row).collect::<Vec<_>>()))
}

/// Completes the output and prints warnings. Fails if the result exceeded `--max-bytes`.
fn finish(args: &SqlArgs, answer: Answer, end: &v1::QueryEnd) -> Result<Exit, Failure> {
    if end.cut() == v1::QueryCut::Bytes {
        let most = format::bytes(args.max_bytes.unwrap_or_default());
        let message = format!("the result is larger than {most}; select fewer columns or rows, or increase --max-bytes");
        return Err(Failure::new(Exit::Limit, message));
    }
    let more = end.cut() == v1::QueryCut::Rows;
    answer.finish(&Outcome { rows: end.rows, more, seconds: end.seconds })?;
    if !args.quiet {
        end.warnings.iter().for_each(|warning| print_warning(warning));
    }
    Ok(Exit::Done)
}

/// Returns the requested output format, or infers it from the file extension.
fn format_of(asked: Option<RowFormat>, to: Option<&Path>) -> Result<RowFormat, Failure> {
    let ending = to.and_then(|path| path.extension()).map(|ending| ending.to_string_lossy().to_ascii_lowercase());
    match (asked, to, ending.as_deref()) {
        (Some(asked), ..) => Ok(asked),
        (None, None, _) => Ok(RowFormat::Table),
        (None, _, Some("csv")) => Ok(RowFormat::Csv),
        (None, _, Some("json" | "jsonl" | "ndjson")) => Ok(RowFormat::Json),
        (None, _, Some("parquet" | "pq")) => Ok(RowFormat::Parquet),
        (None, _, Some("arrows")) => Ok(RowFormat::Arrow),
        (None, Some(path), _) => {
            let message = format!("cannot infer the format from the extension of {}; specify -o csv, json, parquet, arrow or table", path.display());
            Err(Failure::usage(message))
        }
    }
}

fn request(args: &SqlArgs, format: RowFormat) -> Result<v1::RunQueryRequest, Failure> {
    let tables: Vec<Table> = setup::absolute_tables(&args.table)?.into_iter().map(|t| table(t, &args.text)).collect();
    let param = |(name, value): &(String, String)| -> Result<(String, Param), Failure> {
        let param = given_param(name, value).map_err(|e| Failure::usage(format!("--set {name}: {e}")))?;
        Ok((name.clone(), param))
    };
    let params = args.set.iter().map(param).collect::<Result<std::collections::BTreeMap<_, _>, _>>()?;
    let as_json = |e: serde_json::Error| Failure::new(Exit::Failed, format!("failed to serialize the request: {e}"));
    let usual = if format == RowFormat::Table { TABLE_ROWS } else { 0 };
    Ok(v1::RunQueryRequest {
        sql: statement(args.statement.as_deref())?,
        tables: serde_json::to_string(&tables).map_err(as_json)?,
        params: serde_json::to_string(&params).map_err(as_json)?,
        max_rows: args.limit.unwrap_or(usual),
        max_bytes: args.max_bytes.unwrap_or(0),
        explain: args.explain,
        partitions: args.target_partitions.unwrap_or(0),
        now_ns: args.now,
        user: std::env::var("USER").or_else(|_| std::env::var("LOGNAME")).unwrap_or_default(),
    })
}

/// Builds a table from a `--table` flag. The CSV options only affect delimited text files.
pub fn table((name, path): (String, String), text: &TextArgs) -> Table {
    Table { csv: text.options(), ..Table::at(name, path) }
}

/// Returns the SQL statement from the command line, or reads it from standard input.
fn statement(given: Option<&str>) -> Result<String, Failure> {
    if let Some(text) = given.filter(|text| *text != "-") {
        return Ok(text.to_owned());
    }
    let input = std::io::stdin();
    if given.is_none() && input.is_terminal() {
        return Err(Failure::usage("no SQL statement given; run sheaf sql \"SELECT …\", or pipe one to standard input"));
    }
    let mut text = String::new();
    let read = input.lock().take(MOST_SQL).read_to_string(&mut text);
    read.map_err(|e| Failure::usage(format!("failed to read the statement from standard input: {e}")))?;
    Ok(text)
}

/// Returns a progress display. It is shown only on a terminal, and not while rows are streamed to that terminal.
fn progress(args: &SqlArgs, format: RowFormat) -> Progress {
    let shares = args.to.is_none() && format != RowFormat::Table && std::io::stdout().is_terminal();
    if args.quiet || args.explain || shares || !std::io::stderr().is_terminal() { Progress::quiet() } else { Progress::stderr() }
}

/// Outcome of a query.
enum End {
    /// All requested rows were received.
    Rows(v1::QueryEnd),
    /// The query plan, for `--explain`.
    Plan(String),
    /// The reader of the output closed the pipe.
    Gone,
}

/// Runs the query on a running cluster, or on an embedded one if `--workers` is given.
async fn ask(args: &SqlArgs, request: v1::RunQueryRequest, answer: &mut Answer, progress: &Progress) -> Result<End, Failure> {
    let Some(workers) = args.workers else {
        let place = place(&args.connect).map_err(|failure| match failure.exit {
            Exit::Usage => Failure::usage(format!("{}; or use --workers N to start an embedded cluster", failure.message)),
            _ => failure,
        })?;
        let client = connect_to_ask(&place).await?;
        return tokio::select! {
            end = listen(client, request, answer, progress) => end,
            () = interrupted() => Err(cancelled()),
        };
    };
    let store = setup::store(&args.store)?;
    let stores = setup::store_options(&store, &roots(args)?)?;
    let mut cluster = Embedded::start(setup::embedded(&args.cluster, workers, store, stores)).await?;
    let listened = match cluster.query_client().await {
        Err(error) => Err(error.into()),
        Ok(client) => tokio::select! {
            biased;
            end = listen(client, request, answer, progress) => end,
            why = cluster.given_up() => Err(Failure::new(Exit::Failed, why)),
            // Do not return early: the cluster is stopped below, so that no process is left behind.
            () = interrupted() => Err(cancelled()),
        },
    };
    let stopped = cluster.stop().await;
    let end = listened?;
    stopped?;
    Ok(end)
}

/// Returns the error for Ctrl-C. Dropping the gRPC call has already cancelled the query.
fn cancelled() -> Failure {
    Failure::new(Exit::Interrupted, "interrupted; the query was cancelled")
}

/// Returns the locations that the embedded cluster may read.
fn roots(args: &SqlArgs) -> Result<Vec<PathBuf>, Failure> {
    let here = std::env::current_dir().map_err(|e| Failure::new(Exit::Failed, format!("failed to determine the current directory: {e}")))?;
    let tables = setup::absolute_tables(&args.table)?;
    let given = tables.iter().filter_map(|(_, path)| root_of(path));
    Ok(std::iter::once(here).chain(args.allow_root.iter().cloned()).chain(given).collect())
}

/// Sends the query and passes the streamed result to `writer`.
async fn listen(
    mut client: QueryClient,
    request: v1::RunQueryRequest,
    answer: &mut Answer,
    progress: &Progress,
) -> Result<End, Failure> {
    let mut parts: Streaming<v1::RunQueryResponse> = client.run_query(request).await?.into_inner();
    let (mut decoder, mut plan) = (Decoder::default(), None);
    let phase = progress.phase("query", None, "tasks");
    let end = loop {
        let Some(part) = parts.message().await.map_err(broken_off)? else {
            return Err(Failure::new(Exit::Unreachable, "the coordinator closed the stream before the result was complete"));
        };
        match part.part {
            Some(Part::Rows(piece)) => {
                for rows in decoder.decode(piece)? {
                    answer.add(&rows)?;
                }
                if let Some(schema) = decoder.schema() {
                    answer.start(&schema)?;
                }
                if answer.is_unwanted() {
                    break End::Gone;
                }
            }
            Some(Part::Progress(told)) => show(&phase, &told),
            Some(Part::Plan(text)) => plan = Some(text),
            Some(Part::End(v1::QueryEnd { error: Some(error), .. })) => return Err(Fault::from(domain_error(error)).into()),
            Some(Part::End(end)) => break plan.map_or(End::Rows(end), End::Plan),
            // Ignore message types from a newer coordinator.
            None => {}
        }
    };
    phase.leave();
    Ok(end)
}

/// Converts the gRPC status of an interrupted result stream to a command error.
fn broken_off(status: tonic::Status) -> Failure {
    match status.code() {
        tonic::Code::Cancelled if !is_transient(&status) => Failure::new(Exit::Cancelled, status.message()),
        _ => status.into(),
    }
}

fn show(phase: &Phase, told: &v1::QueryProgress) {
    phase.set_total(u64::from(told.tasks));
    phase.set(u64::from(told.tasks_done));
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn the_ending_says_the_format_where_nothing_else_does() {
        let of = |asked, to: Option<&str>| format_of(asked, to.map(Path::new)).map_err(|failure| failure.exit);
        assert_eq!(of(None, None), Ok(RowFormat::Table));
        assert_eq!(of(None, Some("a.CSV")), Ok(RowFormat::Csv));
        assert_eq!(of(None, Some("a.jsonl")), Ok(RowFormat::Json));
        assert_eq!(of(None, Some("x/a.parquet")), Ok(RowFormat::Parquet));
        assert_eq!(of(Some(RowFormat::Json), Some("a.csv")), Ok(RowFormat::Json));
        assert_eq!(of(None, Some("a.txt")), Err(Exit::Usage));
    }

    #[test]
    fn parameters_are_typed_by_value() {
        let param = |name: &str, value: &str| given_param(name, value);
        assert_eq!(param("n", "7").unwrap(), Param::Int(7));
        assert_eq!(param("day", "2026-10-01").unwrap(), Param::Date("2026-10-01".into()));
        assert!(param("now", "1").unwrap_err().contains("built in"));
        assert!(param("1x", "1").unwrap_err().contains("cannot name"));
    }
}
