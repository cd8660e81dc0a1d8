//! The `sheaf models table` command, which prints the tables that describe a model, such as its topics or rules.

use serde_json::{Value, json};
use sheaf_errors::{ExecutionError, ExitReason};
use sheaf_learn_core::model_table::ModelTable;
use sheaf_model_report::format::number;
use sheaf_model_report::table::ColumnAlign;

use super::print;
use super::target::CommandTarget;
use crate::cli::{ModelTableArgs, ModelTableFormat};
use crate::error::CommandError;
use crate::render::escape::escape_value;
use crate::render::{OutputStyle, table};

/// The number of rows in a text table, and in one write of the other formats.
const PAGE_ROWS: usize = 1000;

/// Formats a value for CSV or a text table. Lists are written as JSON.
fn format_cell(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

fn format_text_cell(value: &Value) -> String {
    value.as_f64().filter(|_| value.is_f64()).map_or_else(|| escape_value(&format_cell(value)).into_owned(), number)
}

fn format_csv_cell(value: &Value) -> String {
    let text = format_cell(value);
    if text.contains([',', '"', '\n', '\r']) { format!("\"{}\"", text.replace('"', "\"\"")) } else { text }
}

/// Prints one table, or the list of tables.
pub async fn print_table(args: ModelTableArgs) -> Result<ExitReason, CommandError> {
    let target = CommandTarget::open(&args.command_target, &args.store).await?;
    let artifact = target.load_artifact(&target.resolve(&args.model).await?).await?;
    artifact.model.check(&artifact.pipeline.schema).map_err(ExecutionError::from)?;
    let tables = artifact.model.base_model().kind().tables(&artifact.pipeline.schema);
    let hint = match tables.iter().map(|table| table.name).collect::<Vec<_>>().join(", ") {
        names if names.is_empty() => "this kind of model has no tables; see `sheaf models show`".to_owned(),
        names => format!("its tables are {names}"),
    };
    let ModelTable { columns, mut rows, .. } = match &args.name {
        None if tables.is_empty() && args.output == ModelTableFormat::Table => return print(&hint),
        None => {
            let rows = Box::new(tables.into_iter().map(|table| json!([table.name, table.columns])));
            ModelTable { name: "", columns: &["table", "columns"], rows }
        }
        Some(name) => tables.into_iter().find(|table| table.name == name).ok_or_else(|| {
            CommandError::new(ExitReason::NotFound, format!("{} has no table `{name}`\n  hint: {hint}", args.model))
        })?,
    };
    if args.output == ModelTableFormat::Table {
        let format_row = |row: Value| (0..columns.len()).map(|index| format_text_cell(&row[index])).collect();
        let page: Vec<Vec<String>> = rows.by_ref().take(PAGE_ROWS).map(format_row).collect();
        let header: Vec<_> = columns.iter().map(|name| (*name, ColumnAlign::Left)).collect();
        let note = rows.next().map_or("", |_| "more rows follow; `-o csv` and `-o json` print all of them");
        return print(&(table(&OutputStyle::stdout(), &header, &page) + note));
    }
    let is_csv = args.output == ModelTableFormat::Csv;
    let format_row = |row: Value| {
        let format = |(index, name)| if is_csv { format_csv_cell(&row[index]) } else { format!("\"{name}\":{}", row[index]) };
        let cells = columns.iter().enumerate().map(format).collect::<Vec<_>>().join(",");
        if is_csv { cells } else { format!("{{{cells}}}") }
    };
    let mut lines = is_csv.then(|| columns.join(",")).into_iter().chain(rows.map(format_row)).peekable();
    while lines.peek().is_some() {
        super::print_raw(&lines.by_ref().take(PAGE_ROWS).collect::<Vec<_>>().join("\n"))?;
    }
    Ok(ExitReason::Success)
}
