//! Commit markers, which record the files of a committed run and their owner.

use serde::{Deserialize, Serialize};

use crate::staging::StagedFile;
use crate::target::OutputTarget;

/// The name of the commit marker of an overwrite.
pub const MARKER: &str = "_sheaf.json";

/// The number of replaced runs that a marker remembers.
const MAX_REPLACED_RUNS: usize = 1000;

/// Returns whether a file is a commit marker: `_sheaf.json` from a full overwrite, or else `_sheaf-RUN.json`.
pub(crate) fn is_marker(name: &str) -> bool {
    name == MARKER || (name.starts_with("_sheaf-") && name.ends_with(".json") && !name.contains('/'))
}

pub(crate) fn marker_name(target: &OutputTarget) -> String {
    if target.replaces_all() { MARKER.to_owned() } else { run_marker_name(target.run()) }
}

pub(crate) fn run_marker_name(run: &str) -> String {
    format!("_sheaf-{run}.json")
}

/// The content of a commit marker.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct OutputMarker {
    /// The owner of the output. Only the same owner may replace it.
    pub writer: String,
    /// The ID of the run that wrote the output.
    #[serde(default)]
    pub token: String,
    /// The number of rows written.
    pub rows: u64,
    /// The names of the files, in order.
    pub files: Vec<String>,
    /// The latest runs whose rows this output has replaced, so that a retry does not bring them back.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaced_runs: Vec<String>,
}

impl OutputMarker {
    /// Returns the marker of a commit that publishes `staged` as `files`, and replaces the `replaced` commits.
    pub(crate) fn new(target: &OutputTarget, (staged, files): (&[StagedFile], Vec<String>), replaced: Vec<Self>) -> Self {
        let runs = replaced.into_iter().flat_map(|marker| marker.replaced_runs.into_iter().chain([marker.token]));
        let mut replaced_runs: Vec<String> = runs.filter(|run| !run.is_empty()).collect();
        // Job IDs sort by time.
        replaced_runs.sort();
        replaced_runs.dedup();
        replaced_runs.drain(..replaced_runs.len().saturating_sub(MAX_REPLACED_RUNS));
        let rows = staged.iter().map(|file| file.rows).sum();
        Self { writer: target.writer.clone(), token: target.run().to_owned(), rows, files, replaced_runs }
    }

    /// Returns whether `run` wrote this output, or one that it has replaced.
    pub(crate) fn covers_run(&self, run: &str) -> bool {
        self.token == run || self.replaced_runs.iter().any(|replaced| replaced == run)
    }
}
