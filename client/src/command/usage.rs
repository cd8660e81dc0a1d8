//! Usage reports: `sheaf usage` shows one month's worker time and cost per namespace, job and program.

use serde_json::{Value, json};
use sheaf_errors::ExitReason;
use sheaf_model_report::table::ColumnAlign::{Left, NoWrap, Right};
use sheaf_proto::v1;

use super::print_result;
use crate::cli::UsageArgs;
use crate::connect::{connect, resolve_connection};
use crate::error::CommandError;
use crate::render::{OutputStyle, table};

/// Runs `sheaf usage`.
pub async fn usage(args: UsageArgs) -> Result<ExitReason, CommandError> {
    let mut client = connect(&resolve_connection(&args.request.connect)?).await?;
    let request = v1::GetUsageRequest {
        month: args.month.unwrap_or_default(),
        namespace: args.namespace.unwrap_or_default(),
        max_jobs: args.jobs,
    };
    let report = client.get_usage(request).await?.into_inner();
    print_result(args.request.output, &report_json(&report), |_, style| render_report(&report, style))
}

/// Returns an amount of usage as JSON.
pub fn usage_json(usage: v1::WorkerUsage) -> Value {
    json!({"worker_seconds": usage.worker_seconds, "cost": usage.cost})
}

fn sum_usage(report: &v1::GetUsageResponse) -> v1::WorkerUsage {
    let parts = report.namespaces.iter().filter_map(|namespace| namespace.usage).chain(report.idle);
    v1::WorkerUsage {
        worker_seconds: parts.clone().fold(0.0, |sum, usage| sum + usage.worker_seconds),
        cost: parts.filter_map(|usage| usage.cost).reduce(|sum, cost| sum + cost),
    }
}

fn report_json(report: &v1::GetUsageResponse) -> Value {
    let namespace_json = |entry: &v1::NamespaceUsage| {
        let usage = entry.usage.map(usage_json);
        json!({"namespace": entry.namespace, "usage": usage, "monthly_budget": entry.monthly_budget})
    };
    let job_json = |entry: &v1::JobUsage| {
        let usage = entry.usage.map(usage_json);
        json!({"job": entry.job, "name": entry.name, "namespace": entry.namespace, "usage": usage})
    };
    let program_json = |entry: &v1::ProgramUsage| {
        let action_json = |action: &v1::ActionUsage| json!({"action": action.action, "usage": action.usage.map(usage_json)});
        let actions: Vec<Value> = entry.actions.iter().map(action_json).collect();
        json!({"name": entry.name, "namespace": entry.namespace, "usage": entry.usage.map(usage_json), "actions": actions})
    };
    json!({
        "month": report.month,
        "namespaces": report.namespaces.iter().map(namespace_json).collect::<Vec<_>>(),
        "idle": report.idle.map(usage_json),
        "total": usage_json(sum_usage(report)),
        "jobs": report.jobs.iter().map(job_json).collect::<Vec<_>>(),
        "programs": report.programs.iter().map(program_json).collect::<Vec<_>>(),
    })
}

fn render_report(report: &v1::GetUsageResponse, style: &OutputStyle) -> String {
    let format_amount = |amount: Option<f64>| amount.map_or_else(|| "-".to_owned(), |amount| format!("{amount:.4}"));
    let build_row = |label: &str, usage: Option<v1::WorkerUsage>, rest: &[String]| {
        let usage = usage.unwrap_or_default();
        let mut row = vec![label.to_owned(), format_amount(Some(usage.worker_seconds / 3600.0)), format_amount(usage.cost)];
        row.extend_from_slice(rest);
        row
    };
    let mut rows = Vec::new();
    for entry in &report.namespaces {
        rows.push(build_row(&entry.namespace, entry.usage, &[format_amount(entry.monthly_budget)]));
    }
    rows.extend(report.idle.map(|idle| build_row("(idle)", Some(idle), &[String::new()])));
    rows.push(build_row("(total)", Some(sum_usage(report)), &[String::new()]));
    let headers = [("namespace", Left), ("worker-hours", Right), ("cost", Right), ("budget", Right)];
    let mut output = format!("Usage in {} (UTC)\n{}", report.month, table(style, &headers, &rows));
    if !report.jobs.is_empty() {
        let job_row = |job: &v1::JobUsage| build_row(&job.job, job.usage, &[job.name.clone(), job.namespace.clone()]);
        let rows: Vec<Vec<String>> = report.jobs.iter().map(job_row).collect();
        let headers = [("job", NoWrap), ("worker-hours", Right), ("cost", Right), ("name", Left), ("namespace", Left)];
        output.push_str(&format!("\nLargest jobs\n{}", table(style, &headers, &rows)));
    }
    for program in &report.programs {
        let mut rows: Vec<Vec<String>> = program.actions.iter().map(|entry| build_row(&entry.action, entry.usage, &[])).collect();
        rows.push(build_row("(total)", program.usage, &[]));
        let headers = [("action", Left), ("worker-hours", Right), ("cost", Right)];
        output.push_str(&format!("\nProgram {} in {}\n{}", program.name, program.namespace, table(style, &headers, &rows)));
    }
    output
}
