//! Dry run: `sheaf plan` validates a job and shows its plan without running it.

use sheaf_coordinator::validate::{Plan, Sources, plan_job};
use sheaf_records::documents::Documents;
use sheaf_records::exit::Exit;
use sheaf_records::fault::{Fault, Kind};
use sheaf_records::order::pin_now;
use sheaf_records::registry::Registry;

use super::{print, print_json, setup};
use crate::cli::{Format, PlanArgs};
use crate::failure::Failure;
use crate::render::escape::escape_message;
use crate::render::{Align, Look, format, table};

/// Plans a job file.
pub async fn plan(args: PlanArgs) -> Result<Exit, Failure> {
    let loaded = setup::load(&args.file)?;
    let store = setup::store(&args.store)?;
    let mut roots = args.roots.allow_root.clone();
    roots.push(loaded.folder.clone());
    let stores = setup::stores(setup::store_options(&store, &roots)?)?;
    let now_ns = setup::now_ns();
    let mut job = loaded.file.job.clone();
    pin_now(&mut job, now_ns);
    let (registry, documents) = (Registry::new(stores.clone(), &store), Documents::new(stores.clone(), &store));
    let sources = Sources { stores: &stores, registry: &registry, documents: &documents };
    let plan = plan_job(&sources, &job, now_ns).await.map_err(|fault| refused(&loaded, fault))?;
    let history = job.tables.iter().find(|table| !table.made.is_empty()).and_then(|table| table.sql.as_deref());
    let history = history.map(sheaf_job::history::without_spec);
    match args.output {
        Format::Json => {
            let mut all = serde_json::to_value(&plan).map_err(|e| Failure::new(Exit::Failed, e.to_string()))?;
            if let Some(sql) = history {
                all["history"] = sql.into();
            }
            print_json(&all)
        }
        Format::Table => print(&escape_message(&text(&plan, history, args.sql, &Look::stdout()))),
    }
}

/// Reports a planning error. Unless it is internal, the exit code is that of an invalid job, as for `sheaf submit`.
fn refused(loaded: &setup::Loaded, fault: Fault) -> Failure {
    let internal = fault.kind == Kind::Internal;
    let failure = loaded.show(fault);
    if internal { failure } else { Failure { exit: Exit::Usage, ..failure } }
}

fn text(plan: &Plan, history: Option<&str>, with_sql: bool, look: &Look) -> String {
    let columns: Vec<Vec<String>> = plan
        .columns
        .iter()
        .map(|c| {
            vec![c.name.clone(), c.data_type.clone(), c.role.clone(), if c.used { "yes" } else { "no" }.to_owned(), c.why.clone()]
        })
        .collect();
    let heads =
        [("column", Align::Left), ("type", Align::Left), ("role", Align::Left), ("used", Align::Left), ("reason", Align::Left)];
    let mut out = format!("Columns\n{}\n\nPhases\n  {}\n", table(look, &heads, &columns), plan.phases.join("\n  "));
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
