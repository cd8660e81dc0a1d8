//! Cluster dashboard: `sheaf top` shows a live terminal UI (ratatui), or prints one snapshot as text or JSON.

use std::io::IsTerminal as _;

use sheaf_cluster_runtime::connect::FailoverOptions;
use sheaf_errors::ExitReason;

use super::{block_on, print, print_json};
use crate::cli::{OutputFormat, TopArgs};
use crate::connect::{ClusterConnection, connect, connect_with_options, env_var, read_failover_options, resolve_connection};
use crate::error::CommandError;
use crate::top::{ClusterSnapshot, ScreenState, SnapshotHistory, draw, fetch_snapshot, run_dashboard};

/// Number of log lines in a printed snapshot.
const SNAPSHOT_LOG_LINES: usize = 10;

/// Runs the dashboard until the user quits, or prints one snapshot with `--once`.
pub fn top(args: TopArgs) -> Result<ExitReason, CommandError> {
    let connection = resolve_connection(&args.connect)?;
    if args.once {
        let snapshot = block_on(connect_and_fetch(&connection))?;
        return match args.output {
            OutputFormat::Json => {
                print_json(&serde_json::to_value(&snapshot).map_err(|e| CommandError::new(ExitReason::Failed, e.to_string()))?)
            }
            OutputFormat::Table => print(&render_snapshot(&snapshot)?),
        };
    }
    if args.output == OutputFormat::Json {
        return Err(CommandError::usage("`-o json` requires --once"));
    }
    if !std::io::stdout().is_terminal() || !std::io::stdin().is_terminal() {
        let message = "standard input or output is not a terminal; use `sheaf top --once` to print one snapshot, and add `-o json` \
             for scripts";
        return Err(CommandError::usage(message));
    }
    // A message on standard error would corrupt the screen. The dashboard shows the state of the connection itself.
    let options = FailoverOptions { on_wait: None, ..read_failover_options(&env_var)? };
    block_on(async {
        // Connect before taking over the terminal, so that a failure is reported as in any other command.
        let client = connect_with_options(&connection, options).await?;
        run_dashboard(connection.target.address.clone(), client).await
    })?;
    Ok(ExitReason::Success)
}

async fn connect_and_fetch(connection: &ClusterConnection) -> Result<ClusterSnapshot, CommandError> {
    let mut client = connect(connection).await?;
    Ok(fetch_snapshot(&mut client, &connection.target.address, None).await?)
}

/// Renders the dashboard as text, as wide as the terminal and as tall as needed. Only the latest non-debug log lines
/// are included.
fn render_snapshot(snapshot: &ClusterSnapshot) -> Result<String, CommandError> {
    let mut snapshot = snapshot.clone();
    snapshot.log.retain(|line| line.level != "debug");
    snapshot.log.drain(..snapshot.log.len().saturating_sub(SNAPSHOT_LOG_LINES));
    let snapshot = &snapshot;
    let failed =
        |e: &dyn std::fmt::Display| CommandError::new(ExitReason::Failed, format!("failed to render the dashboard: {e}"));
    let width = comfy_table::Table::new().width().unwrap_or(120).clamp(40, 200);
    // Choose a height at which every table fits in its share of the screen. Empty lines are removed below.
    let rows = snapshot.job_table_rows().len().max(snapshot.workers.len()) + snapshot.query_line_count();
    let height = u16::try_from(rows * 3 + 40).unwrap_or(u16::MAX).min(400);
    let mut history = SnapshotHistory::default();
    history.record(snapshot);
    let screen = ScreenState { history, ..ScreenState::default() };
    // Draw into an in-memory buffer, and convert its cells to lines of text.
    let mut terminal = ratatui::Terminal::new(ratatui::backend::TestBackend::new(width, height)).map_err(|e| failed(&e))?;
    terminal.draw(|frame| draw(frame, snapshot, &screen)).map_err(|e| failed(&e))?;
    let buffer = terminal.backend().buffer();
    let line = |y: u16| (0..width).map(|x| buffer[(x, y)].symbol()).collect::<String>().trim_end().to_owned();
    let is_blank_row =
        |line: &String| line.strip_prefix('│').and_then(|l| l.strip_suffix('│')).is_some_and(|l| l.trim().is_empty());
    // Omit the last line, which lists the key bindings.
    Ok((0..height - 1).map(line).filter(|line| !is_blank_row(line)).collect::<Vec<_>>().join("\n"))
}
