//! File format backend of the SQL logic tests. Each script in `slt/files/` defines files as other programs write them,
//! and the results that a cluster must read from them.
//!
//! ```text
//! statement ok
//! FILE people.csv {"csv": {"separator": ";"}}
//! name;born
//! Ann;1970\x0D
//!
//! query B
//! SAID text that a warning of the previous query contains
//! ----
//! true
//! ```
//!
//! `FILE` writes a file. `\xHH` is one byte, and a trailing `\` suppresses the final newline. The first path component
//! names the table, so `lake/day=1/a.csv` belongs to `lake`. The JSON after the path holds table options, as in a job
//! document.
//!
//! `KEPT people.parquet` defines a table from a fixture file or directory in `slt/files/kept/`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use arrow::array::{ArrayRef, BooleanArray, RecordBatch};
use arrow::datatypes::{Schema, SchemaRef};
use serde_json::Value;
use sheaf_table_spec::TableSpec;
use sheaf_tests::TestCluster;

use super::SqlBackend;
use super::cluster::ClusterBackend;

/// The directory of the scripts.
pub const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/slt/files");

/// A cluster backend with the files of one script.
pub struct FileScriptBackend {
    /// The directory for the script's files, which the cluster may read.
    folder: PathBuf,
    state: Mutex<State>,
}

struct State {
    cluster: ClusterBackend,
    tables: BTreeMap<String, TableSpec>,
    warnings: Vec<String>,
}

impl FileScriptBackend {
    /// Creates the backend for the script with this name.
    pub fn new(cluster: &TestCluster, name: &str) -> Self {
        let folder = cluster.folder().join("data").join(name);
        std::fs::create_dir(&folder).unwrap();
        let state =
            State { cluster: ClusterBackend::with_tables(cluster, &[], 2), tables: BTreeMap::new(), warnings: Vec::new() };
        Self { folder, state: Mutex::new(state) }
    }

    /// Executes a `FILE` statement: `PATH {options}`, followed by the file's content.
    fn write(&self, statement: &str) {
        let (head, text) = statement.split_once('\n').unwrap_or((statement, "\\"));
        let (path, options) = head.split_once(' ').unwrap_or((head, "{}"));
        let to = self.folder.join(path);
        std::fs::create_dir_all(to.parent().unwrap()).unwrap();
        std::fs::write(&to, decode_content(text)).unwrap();
        self.add(path, options);
    }

    /// Executes a `KEPT` statement: `PATH {options}` of a fixture file or directory.
    fn copy_fixture(&self, head: &str) {
        let (path, options) = head.split_once(' ').unwrap_or((head, "{}"));
        copy(&Path::new(FOLDER).join("kept").join(path), &self.folder.join(path));
        self.add(path, options);
    }

    fn add(&self, path: &str, options: &str) {
        let first = path.split('/').next().unwrap();
        let name = first.split('.').next().unwrap().to_owned();
        let mut table = serde_json::to_value(TableSpec::from_path(&name, self.folder.join(first).display().to_string())).unwrap();
        let Value::Object(options) = serde_json::from_str(options).unwrap() else { panic!("options are an object: {options}") };
        table.as_object_mut().unwrap().extend(options);
        let mut state = self.state.lock().unwrap();
        state.tables.insert(name, serde_json::from_value(table).unwrap());
        let tables: Vec<TableSpec> = state.tables.values().cloned().collect();
        state.cluster.set_tables(&tables);
    }
}

fn copy(from: &Path, to: &Path) {
    if !from.is_dir() {
        std::fs::copy(from, to).unwrap_or_else(|e| panic!("{}: {e}", from.display()));
        return;
    }
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        copy(&entry.path(), &to.join(entry.file_name()));
    }
}

/// Decodes the escapes in a `FILE` statement's content.
fn decode_content(text: &str) -> Vec<u8> {
    let text = text.strip_suffix('\\').map_or_else(|| format!("{text}\n"), str::to_owned);
    let mut parts = text.split("\\x");
    let mut bytes = parts.next().unwrap().as_bytes().to_vec();
    for part in parts {
        bytes.push(u8::from_str_radix(&part[..2], 16).unwrap());
        bytes.extend_from_slice(&part.as_bytes()[2..]);
    }
    bytes
}

/// Returns a result with a single Boolean value.
fn boolean_result(value: bool) -> (SchemaRef, Vec<RecordBatch>) {
    let column: ArrayRef = std::sync::Arc::new(BooleanArray::from(vec![value]));
    let batch = RecordBatch::try_from_iter([("said", column)]).unwrap();
    (batch.schema(), vec![batch])
}

impl SqlBackend for FileScriptBackend {
    fn run(&self, sql: &str) -> Result<(SchemaRef, Vec<RecordBatch>), String> {
        if let Some(statement) = sql.strip_prefix("FILE ") {
            self.write(statement);
            return Ok((Schema::empty().into(), Vec::new()));
        }
        if let Some(head) = sql.strip_prefix("KEPT ") {
            self.copy_fixture(head);
            return Ok((Schema::empty().into(), Vec::new()));
        }
        let mut state = self.state.lock().unwrap();
        if let Some(words) = sql.strip_prefix("SAID ") {
            return Ok(boolean_result(state.warnings.iter().any(|warning| warning.contains(words))));
        }
        let result = state.cluster.query(sql)?;
        state.warnings = result.warnings;
        Ok((result.schema, result.batches))
    }
}
