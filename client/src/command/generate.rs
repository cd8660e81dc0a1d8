//! Synthetic data generation: `sheaf data generate` writes seeded demo datasets of any size.

use std::sync::{Mutex, PoisonError};

use sheaf_data_demo::{GenerateOptions, GenerationProgress, GenerationSummary, find_dataset, generate as write};
use sheaf_errors::ExitReason;

use super::print;
use crate::cli::GenerateArgs;
use crate::error::CommandError;
use crate::render::{OutputStyle, PhaseTracker, ProgressReporter, key_value_list};

/// Writes a dataset and prints a summary of it.
pub fn generate(args: &GenerateArgs) -> Result<ExitReason, CommandError> {
    let progress = if args.quiet { ProgressReporter::quiet() } else { ProgressReporter::stderr() };
    let default_rows = find_dataset(&args.name).map_err(|e| CommandError::usage(format!("{e:#}")))?.default_size;
    let options = GenerateOptions {
        name: args.name.clone(),
        rows: args.rows.unwrap_or(default_rows),
        seed: args.seed,
        out: args.out.clone(),
        files: args.files,
        threads: args.threads,
    };
    let summary = generate_with_progress(&options, &progress).map_err(|e| CommandError::usage(format!("{e:#}")))?;
    print(&key_value_list(&summary.statistics, &OutputStyle::stdout()))
}

/// Generates a dataset, with a progress bar for each table.
pub fn generate_with_progress(options: &GenerateOptions, progress: &ProgressReporter) -> anyhow::Result<GenerationSummary> {
    let dataset = find_dataset(&options.name)?;
    let bars =
        TableProgress { dataset: dataset.name, has_several_tables: dataset.tables.len() > 1, progress, phase: Mutex::new(None) };
    let summary = write(options, &bars)?;
    bars.finish_bar();
    Ok(summary)
}

/// Shows a progress bar for the table that is being generated.
struct TableProgress<'a> {
    dataset: &'static str,
    has_several_tables: bool,
    progress: &'a ProgressReporter,
    /// The progress bar of the current table.
    phase: Mutex<Option<PhaseTracker>>,
}

impl TableProgress<'_> {
    /// Finishes the current progress bar. A poisoned lock is safe to use, because the value is only ever replaced as a
    /// whole.
    fn finish_bar(&self) {
        if let Some(phase) = self.phase.lock().unwrap_or_else(PoisonError::into_inner).take() {
            phase.finish();
        }
    }
}

impl GenerationProgress for TableProgress<'_> {
    fn start_table(&self, name: &str, total: u64, noun: &'static str) {
        self.finish_bar();
        let table = if self.has_several_tables { format!(": {name}") } else { String::new() };
        let phase = self.progress.phase(&format!("generate {}{table}", self.dataset), Some(total), noun);
        *self.phase.lock().unwrap_or_else(PoisonError::into_inner) = Some(phase);
    }

    fn advance(&self, count: u64) {
        if let Some(phase) = &*self.phase.lock().unwrap_or_else(PoisonError::into_inner) {
            phase.advance(count);
        }
    }
}
