//! The catalog of `sheaf sql`: the tables, parameters and Python functions that its flags or a job file declare.

use std::path::{Path, PathBuf};

use serde_json::json;
use sheaf_job_spec::Job;
use sheaf_job_spec::file::parse_query_param;
use sheaf_proto::v1;
use sheaf_sql_syntax::script::find_paths;
use sheaf_sql_syntax::statement::catalog::CatalogStatement;
use sheaf_sql_syntax::{SqlStatement, StatementKind};
use sheaf_table_spec::{JobParam, TableSpec};

use super::python::{CodeSnapshot, pin_job};
use super::scoring_input::implicit_root;
use super::setup;
use crate::cli::{CsvArgs, JobFileArgs, SqlArgs};
use crate::error::CommandError;

/// The tables, parameters and functions that are available to a statement.
pub struct QueryCatalog {
    /// A job that has only tables, parameters and functions.
    pub job: Job,
    /// The files of the functions.
    pub code: CodeSnapshot,
    /// The locations that may be read besides the tables on the command line.
    pub roots: Vec<PathBuf>,
    /// The names of all tables, including those that the statement does not mention.
    pub table_names: Vec<String>,
    /// The absolute locations that the flags and the statement name.
    pub named_paths: Vec<String>,
}

impl QueryCatalog {
    /// Reads the flags, and the job file if there is one. `text` is the SQL of `script`.
    pub async fn load(args: &SqlArgs, text: &str, script: &[SqlStatement]) -> Result<Self, CommandError> {
        let mut catalog = Self::load_tables(args, text, script).await?;
        let path_tables = list_path_tables(script, &catalog.table_names, &args.csv)?;
        catalog.named_paths.extend(setup::absolute_tables(&args.table)?.into_iter().map(|(_, path)| path));
        catalog.named_paths.extend(path_tables.iter().map(|table| table.path.clone()));
        catalog.table_names.extend(path_tables.iter().map(|table| table.name.clone()));
        catalog.job.tables.extend(path_tables);

        let settings = catalog.job.catalog.get_or_insert_default();
        settings.working_directory = std::env::current_dir().ok().map(|directory| directory.to_string_lossy().into_owned());
        if let Some(warehouse) = &args.warehouse {
            let location = setup::absolute_location(warehouse)?;
            catalog.roots.extend(implicit_root(&location));
            settings.warehouse = Some(location);
        }
        Ok(catalog)
    }

    async fn load_tables(args: &SqlArgs, text: &str, script: &[SqlStatement]) -> Result<Self, CommandError> {
        let mut roots = args.allow_root.clone();
        let Some(file) = &args.job else {
            let job = read_flags(args, script)?;
            return Ok(Self {
                table_names: list_names(&job),
                job,
                code: CodeSnapshot::default(),
                roots,
                named_paths: Vec::new(),
            });
        };
        let loaded = setup::load_job_file(&JobFileArgs { file: file.clone(), set: args.set.clone(), table: args.table.clone() })?;
        roots.push(loaded.directory.clone());
        // The feature steps and learners may name pretrained models, which a query does not need.
        let mut job = Job { features: Vec::new(), train: None, tune: None, ..loaded.file.job.clone() };
        let code = match select_mentioned(&job, text).uses_python() {
            true => pin_job(&loaded, &mut job).await?,
            false => CodeSnapshot::default(),
        };
        Ok(Self { job: select_mentioned(&job, text), code, roots, table_names: list_names(&job), named_paths: Vec::new() })
    }
}

/// Writes the tables, parameters and functions of `job` into a request.
pub fn add_to_request(job: &Job, request: &mut v1::RunQueryRequest) {
    request.tables = json!(job.tables).to_string();
    request.params = json!(job.params).to_string();
    request.functions = json!(job.functions).to_string();
    request.pool = job.pool.clone().unwrap_or_default();
    request.catalog = json!(job.catalog).to_string();
    request.python = json!(job.python).to_string();
}

/// Builds a table from a `--table` flag. The CSV options only affect delimited text files.
pub fn table_from_flag((name, path): (String, String), csv_args: &CsvArgs) -> TableSpec {
    TableSpec { csv: csv_args.options(), excel: csv_args.excel_options(&path), ..TableSpec::from_flag(&name, path) }
}

/// Returns a table for each path of a script, as `--table PATH=PATH` would declare it. A string that is one of the `declared`
/// names is no path, nor is a plain word that names no file.
pub fn list_path_tables(
    script: &[SqlStatement],
    declared: &[String],
    csv_args: &CsvArgs,
) -> Result<Vec<TableSpec>, CommandError> {
    let mut paths = find_paths(script);
    paths.retain(|path| !declared.contains(path) && (path.contains(['.', '/', '*', '?', '[']) || Path::new(path).exists()));
    let to_table = |path: String| {
        let table = table_from_flag((String::new(), setup::absolute_location(&path)?), csv_args);
        Ok(TableSpec { name: path, ..table })
    };
    paths.into_iter().map(to_table).collect()
}

fn list_names(job: &Job) -> Vec<String> {
    job.tables.iter().map(|table| table.name.clone()).collect()
}

/// Returns whether every word of a name occurs in SQL, ignoring case.
pub fn mentions(sql: &str, name: &str) -> bool {
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && c != '_';
    name.split(is_separator).all(|part| part.is_empty() || sql.split(is_separator).any(|word| word.eq_ignore_ascii_case(part)))
}

/// Returns whether a script writes rows to a table.
fn writes_rows(script: &[SqlStatement]) -> bool {
    script.iter().any(|statement| {
        let StatementKind::Catalog(statement) = &statement.kind else { return false };
        matches!(**statement, CatalogStatement::CreateTable(..) | CatalogStatement::Insert(_) | CatalogStatement::Change(_))
    })
}

fn read_flags(args: &SqlArgs, script: &[SqlStatement]) -> Result<Job, CommandError> {
    let mut job = Job::named("statement");
    job.tables = setup::absolute_tables(&args.table)?.into_iter().map(|table| table_from_flag(table, &args.csv)).collect();
    for (name, value) in &args.set {
        let param = parse_query_param(name, value).map_err(|e| CommandError::usage(format!("--set {name}: {e}")))?;
        // As numbers, `01067` and `1.10` would select or store other strings. Released queries rely on `07` being a number.
        let stays_text = match &param {
            JobParam::Int(number) if number.to_string() != *value => {
                writes_rows(script) || job.tables.iter().any(|table| table.connection.is_some())
            }
            JobParam::Float(number) => number.to_string() != value.trim_end_matches(".0") && writes_rows(script),
            _ => false,
        };
        job.params.insert(name.clone(), if stays_text { JobParam::Text(value.clone()) } else { param });
    }
    Ok(job)
}

/// Returns the tables and functions that the statement may use, directly or through views. The others need no upload
/// and no permission.
pub fn select_mentioned(job: &Job, statement: &str) -> Job {
    let mut selected = Job::named("statement");
    selected.catalog.clone_from(&job.catalog);
    selected.params.clone_from(&job.params);
    // A view refers only to earlier tables.
    let mut text = statement.to_owned();
    for table in job.tables.iter().rev() {
        if mentions(&text, &table.name) {
            text.push(' ');
            text.push_str(table.sql.as_deref().unwrap_or_default());
            selected.tables.insert(0, table.clone());
        }
    }
    selected.pool.clone_from(&job.pool);
    selected.functions.clone_from(&job.functions);
    selected.functions.retain(|name, _| mentions(&text, name));
    if selected.uses_python() {
        selected.python.clone_from(&job.python);
    }
    selected
}
