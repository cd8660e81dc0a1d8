//! Job file scaffolding: `sheaf init` analyzes data files and writes a starter job.

use std::collections::BTreeMap;
use std::io::{IsTerminal as _, Write as _};
use std::path::{Path, PathBuf};

use sheaf_cluster_requests::job_request::JobRequest;
use sheaf_data_storage::stores::is_remote;
use sheaf_errors::{ExecutionError, ExitReason};
use sheaf_job_spec::file::{self, JobOverrides, JobSource};
use sheaf_learn_statistics::profile::ColumnProfile;
use sheaf_model_registry::models::ModelRegistry;
use sheaf_table_spec::column_names::match_column;
use sheaf_table_spec::read_rules::ReadRules;
use sheaf_table_spec::{CsvOptions, TableSpec};

use super::embedded_job::run_on_embedded_cluster;
use super::job_outcome::{RunOutcome, job_exit};
use super::scoring_input::implicit_root;
use super::{print_warning, setup};
use crate::cli::InitArgs;
use crate::error::CommandError;
use crate::render::ProgressReporter;
use crate::render::escape::escape_value;
use crate::starter_job::StarterJob;
use crate::starter_job::tables::{SourceTable, TableReader, guess_target, table_name};

/// Inspects the input tables and writes a job file for them.
pub async fn init(args: InitArgs) -> Result<ExitReason, CommandError> {
    let to_file = args.to != "-";
    if to_file && Path::new(&args.to).exists() {
        return Err(CommandError::usage(format!("{} already exists; remove it, or choose another file with --to", args.to)));
    }
    let locations: Vec<String> = args.paths.iter().map(|path| setup::absolute_location(path)).collect::<Result<_, _>>()?;
    let find_root = |location: &String| implicit_root(location).filter(|root| is_remote(location) || root.is_dir());
    let roots: Vec<PathBuf> = locations.iter().filter_map(find_root).collect();
    let stores = setup::open_stores(setup::store_options_for_roots(&roots)?)?;
    let directory = Path::new(&args.to).parent().and_then(Path::to_str).filter(|parent| !parent.is_empty()).unwrap_or(".");
    let directory = PathBuf::from(setup::absolute_location(directory)?);
    let is_here = directory == Path::new(&setup::absolute_location(".")?);

    let reader = TableReader::new(stores.clone(), setup::now_ns());
    let mut tables: Vec<SourceTable> = Vec::new();
    for (path, location) in args.paths.iter().zip(&locations) {
        let name = table_name(path, &tables.iter().map(SourceTable::name).collect::<Vec<_>>());
        let spec = TableSpec {
            rules: ReadRules::NEWEST,
            csv: args.csv.options(),
            excel: args.csv.excel_options(path),
            ..TableSpec::from_path(name, location)
        };
        if spec.connection.as_ref().is_some_and(|name| stores.connection(name).is_ok_and(|found| !found.is_catalog())) {
            return Err(CommandError::usage("`sheaf init` does not read databases; export a sample with `sheaf sql --to FILE`"));
        }
        // A job file's paths are relative to its own directory.
        let within = Path::new(location).strip_prefix(&directory).ok().and_then(Path::to_str).filter(|path| !path.is_empty());
        let path = if is_here { path } else { within.unwrap_or(location) };
        tables.push(inspect(&reader, spec, path, args.target.as_ref()).await?);
    }

    let (main, target, is_guess) = choose_target(&tables, args.target.as_deref())?;
    if target.missing == target.rows {
        let what = if target.rows == 0 { "rows".to_owned() } else { format!("values of `{}`", target.name) };
        return Err(CommandError::usage(format!("{} has no {what}", tables[main].path)));
    }
    let mut job = Box::pin(StarterJob::analyze(&reader, (&tables, main), (target, is_guess), args.features)).await?;
    if job.count_features() > 0 {
        eprintln!("ranking {} features of related tables", job.count_features());
        match Box::pin(measure_gains(job.render_ranking(), &directory, &roots, &args)).await {
            Ok(gains) => job.keep_features(&gains, args.features),
            Err(error) if error.exit == ExitReason::Interrupted => return Err(error),
            Err(error) => {
                print_warning(&format!("the job keeps all of them, because a model could not be trained: {}", error.message))
            }
        }
    }
    let text = job.render();
    if !to_file {
        print!("{text}");
        return Ok(ExitReason::Success);
    }
    // The file may have appeared while the tables were inspected.
    std::fs::File::create_new(&args.to)
        .and_then(|mut file| file.write_all(text.as_bytes()))
        .map_err(|e| CommandError::new(ExitReason::Failed, format!("failed to write {}: {e}", args.to)))?;
    let outside = locations.iter().filter(|location| !Path::new(location).starts_with(&directory));
    let flags = outside.filter_map(|location| Some(format!(" --allow-root {}", implicit_root(location)?.display())));
    let flags: String = std::collections::BTreeSet::from_iter(flags).into_iter().collect();
    println!("{text}\nwritten to {}\n\nnext steps\n  sheaf plan {0}{flags}\n  sheaf run {0}{flags}", args.to);
    Ok(ExitReason::Success)
}

/// Inspects a table, and reads its first line as data if it looks so.
async fn inspect(
    reader: &TableReader,
    spec: TableSpec,
    path: &str,
    target: Option<&String>,
) -> Result<SourceTable, CommandError> {
    let mut table = reader.inspect(spec.clone(), path.to_owned()).await?;
    if let Some(name) = table.find_name_among_values() {
        let evidence = format!("{path}: `{name}` in the first line is also a value of its column");
        if table.first_line_is_data() && table.columns.iter().all(|column| Some(&column.name) != target) {
            table = reader
                .inspect(TableSpec { csv: CsvOptions { header: false, ..spec.csv.clone() }, ..spec }, path.to_owned())
                .await?;
            print_warning(&format!("{evidence}, so the line is read as data; if it is a header, name a column with --target"));
        } else {
            print_warning(&format!("{evidence}; if the file has no header, add --no-header"));
        }
    }
    table.warnings.iter().for_each(|warning| print_warning(warning));
    Ok(table)
}

/// Returns the first table with the target, the target, and whether it is a guess. Without the flag, a terminal is asked.
fn choose_target<'a>(tables: &'a [SourceTable], flag: Option<&str>) -> Result<(usize, &'a ColumnProfile, bool), CommandError> {
    let list_names = |table: &'a SourceTable| table.columns.iter().map(|column| column.name.as_str());
    let names: Vec<&str> = tables.iter().flat_map(list_names).collect();
    let guess = guess_target(tables);
    let is_interactive = flag.is_none() && std::io::stdin().is_terminal() && std::io::stderr().is_terminal();
    let reply = is_interactive.then(|| prompt_for_target(&names, guess.map(|(_, name)| name))).flatten();
    let chosen = flag.or(reply.as_deref());
    let Some(name) = chosen.or(guess.map(|(_, name)| name)) else {
        let names = names.join(", ");
        return Err(CommandError::usage(format!("could not guess the target column; specify it with --target, one of: {names}")));
    };
    for (index, table) in
        tables.iter().enumerate().filter(|(index, _)| chosen.is_some() || guess.is_some_and(|guess| guess.0 == *index))
    {
        let spelling = match_column(name, list_names(table), "--target").map_err(ExecutionError::from)?;
        if let Some(column) = table.columns.iter().find(|column| Some(column.name.as_str()) == spelling) {
            return Ok((index, column, chosen.is_none()));
        }
    }
    let subject = if let [only] = tables { format!("{} has no", only.path) } else { "no table has a".to_owned() };
    Err(CommandError::usage(format!("{subject} column `{name}`; available columns: {}", names.join(", "))))
}

/// Prompts for the target column. An empty reply accepts `default_target`.
fn prompt_for_target(names: &[&str], default_target: Option<&str>) -> Option<String> {
    let default_hint = default_target.map_or_else(String::new, |name| format!(" [{}]", escape_value(name)));
    eprint!("columns: {}\nTarget column{default_hint}: ", escape_value(&names.join(", ")));
    std::io::stderr().flush().ok()?;
    let mut line = String::new();
    std::io::stdin().read_line(&mut line).ok()?;
    match line.trim() {
        "" => default_target.map(str::to_owned),
        name => Some(name.to_owned()),
    }
}

/// Runs a job that publishes the model `ranking` to a temporary store, and returns the gain of each feature.
async fn measure_gains(
    text: String,
    directory: &Path,
    roots: &[PathBuf],
    args: &InitArgs,
) -> Result<BTreeMap<String, f64>, CommandError> {
    let overrides = JobOverrides {
        set: Vec::new(),
        tables: Vec::new(),
        now_ns: setup::now_ns(),
        env: Box::new(|_| None),
        base_dir: directory.to_owned(),
    };
    let reject = |messages: Vec<String>| CommandError::usage(messages.join("; "));
    let file = file::read(&JobSource { name: args.to.clone(), text }, &overrides);
    let job = file.map_err(|errors| reject(errors.into_iter().map(|error| error.message).collect()))?.job;

    let temporary = tempfile::tempdir()
        .map_err(|e| CommandError::new(ExitReason::Failed, format!("failed to create a temporary store: {e}")))?;
    let store = setup::absolute_location(&temporary.path().to_string_lossy())?;
    let store_options = setup::store_options(&store, roots)?;
    let options = setup::embedded_options(&args.cluster, 0, store.clone(), store_options.clone());
    match run_on_embedded_cluster(options, &JobRequest::Run { job }, None, &ProgressReporter::quiet()).await? {
        RunOutcome::Rejected(errors) => return Err(reject(errors.into_iter().map(|error| error.message).collect())),
        RunOutcome::Interrupted => return Err(CommandError::new(ExitReason::Interrupted, "interrupted")),
        RunOutcome::Ended(outcome) => job_exit(outcome, |error| reject(vec![error.message]))?,
    };
    let record = ModelRegistry::new(setup::open_stores(store_options)?, store).resolve("ranking@latest").await?;
    Ok(record.importances.into_iter().flatten().map(|(name, importance)| (name, importance.gain)).collect())
}
