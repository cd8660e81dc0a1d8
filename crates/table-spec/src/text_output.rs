//! Text output: the options of files that have one line for each row.

use serde::{Deserialize, Serialize};

/// The key `text` of a job's `write` section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TextOutput {
    /// The extension of the files, without the first dot. If it ends in `.gz`, they are compressed.
    pub extension: String,
    /// The first line of each file.
    pub header: Option<String>,
}

impl TextOutput {
    /// The supported extensions, with the default first.
    pub const EXTENSIONS: [&'static str; 6] = ["txt", "csv", "json", "txt.gz", "csv.gz", "json.gz"];
}
