//! Shell completions and man pages, generated from the clap definitions by `clap_complete` and `clap_mangen`.

use std::path::Path;

use clap::CommandFactory as _;
use sheaf_errors::ExitReason;

use super::print;
use crate::cli::CliArgs;
use crate::error::CommandError;

/// Prints a completion script.
pub fn completions(shell: clap_complete::Shell) -> Result<ExitReason, CommandError> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut CliArgs::command(), "sheaf", &mut script);
    print(&String::from_utf8_lossy(&script))
}

/// Writes the man pages of all commands to `dir`, or prints the page for `sheaf`.
pub fn man(dir: Option<&Path>) -> Result<ExitReason, CommandError> {
    let Some(dir) = dir else {
        let mut page = Vec::new();
        let rendered = clap_mangen::Man::new(CliArgs::command()).render(&mut page);
        rendered.map_err(|e| CommandError::new(ExitReason::Failed, format!("failed to render the man page: {e}")))?;
        return print(&String::from_utf8_lossy(&page));
    };
    std::fs::create_dir_all(dir)
        .and_then(|()| clap_mangen::generate_to(CliArgs::command(), dir))
        .map_err(|e| CommandError::new(ExitReason::Failed, format!("failed to write man pages to {}: {e}", dir.display())))?;
    Ok(ExitReason::Success)
}
