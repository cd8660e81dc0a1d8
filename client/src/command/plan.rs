//! Dry run: `sheaf plan` validates a job and shows its plan without running it.

use sheaf_coordinator::validate::{ValidatedJobPlan, ValidationSources, plan_job};
use sheaf_records::documents::DocumentStore;
use sheaf_records::error::{ExecutionError, ExecutionErrorKind};
use sheaf_records::exit::ExitReason;
use sheaf_records::job_request::pin_now;
use sheaf_records::registry::ModelRegistry;

use super::{print, print_json, setup};
use crate::cli::{OutputFormat, PlanArgs};
use crate::failure::CommandError;
use crate::render::escape::escape_message;
use crate::render::{ColumnAlign, OutputStyle, format, table};

/// Plans a job file.
pub async fn plan(args: PlanArgs) -> Result<ExitReason, CommandError> {
    let loaded = setup::load_job_file(&args.file)?;
    let store = setup::store_location(&args.store)?;
    let mut roots = args.roots.allow_root.clone();
    roots.push(loaded.directory.clone());
    let stores = setup::open_stores(setup::store_options(&store, &roots)?)?;
    let now_ns = setup::now_ns();
    let mut job = loaded.file.job.clone();
    pin_now(&mut job, now_ns);
    let (registry, documents) = (ModelRegistry::new(stores.clone(), &store), DocumentStore::new(stores.clone(), &store));
    let sources = ValidationSources { stores: &stores, registry: &registry, documents: &documents };
    let plan = plan_job(&sources, &job, now_ns).await.map_err(|error| planning_failure(&loaded, error))?;
    let history = job.tables.iter().find(|table| !table.generated_columns.is_empty()).and_then(|table| table.sql.as_deref());
    let history = history.map(sheaf_job::history::without_spec);
    match args.output {
        OutputFormat::Json => {
            let mut value = serde_json::to_value(&plan).map_err(|e| CommandError::new(ExitReason::Failed, e.to_string()))?;
            if let Some(sql) = history {
                value["history"] = sql.into();
            }
            print_json(&value)
        }
        OutputFormat::Table => print(&escape_message(&render_plan(&plan, history, args.sql, &OutputStyle::stdout()))),
    }
}

/// Reports a planning error. Unless it is internal, the exit code is that of an invalid job, as for `sheaf submit`.
fn planning_failure(loaded: &setup::LoadedJobFile, error: ExecutionError) -> CommandError {
    let internal = error.kind == ExecutionErrorKind::Internal;
    let failure = loaded.report_error(error);
    if internal { failure } else { CommandError { exit: ExitReason::Usage, ..failure } }
}

fn render_plan(plan: &ValidatedJobPlan, history: Option<&str>, with_sql: bool, style: &OutputStyle) -> String {
    let columns: Vec<Vec<String>> = plan
        .columns
        .iter()
        .map(|c| {
            vec![
                c.name.clone(),
                c.data_type.clone(),
                c.role.clone(),
                if c.used { "yes" } else { "no" }.to_owned(),
                c.reason.clone(),
            ]
        })
        .collect();
    let headers = [
        ("column", ColumnAlign::Left),
        ("type", ColumnAlign::Left),
        ("role", ColumnAlign::Left),
        ("used", ColumnAlign::Left),
        ("reason", ColumnAlign::Left),
    ];
    let mut out = format!("Columns\n{}\n\nPhases\n  {}\n", table(style, &headers, &columns), plan.phases.join("\n  "));
    if let Some(sql) = history {
        out.push_str("\nPoint-in-time features (`history`), as SQL\n");
        sql.lines().for_each(|line| out.push_str(&format!("  {line}\n")));
    }
    if with_sql {
        out.push_str("\nSQL\n");
        plan.sql.lines().for_each(|line| out.push_str(&format!("  {line}\n")));
    }
    out.push_str(&match plan.rows {
        0 => "\nthe number of rows is unknown until the query has run\n".to_owned(),
        rows => format!(
            "\n{} rows before filters in {}{} shards; about {} of memory for the encoded data, across all workers\n",
            format::count(rows),
            if plan.units > 0 { format!("{} load units, ", format::count(u64::from(plan.units))) } else { String::new() },
            format::count(u64::from(plan.shards)),
            format::bytes(plan.memory_bytes)
        ),
    });
    for warning in &plan.warnings {
        out.push_str(&format!("warning: {warning}\n"));
    }
    out
}
