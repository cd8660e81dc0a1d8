//! DuckDB as a reference implementation, run through Python. It shares no code with DataFusion, so it can reveal bugs
//! in DataFusion itself.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use serde_json::{Value, json};

use crate::python::python;

use super::answer::{Answer, Cell};

/// A Python process that runs statements on DuckDB. Requests and responses are JSON lines.
#[derive(Debug)]
pub struct DuckDb {
    process: Child,
    questions: ChildStdin,
    answers: BufReader<ChildStdout>,
}

impl DuckDb {
    /// Starts the process.
    pub fn start() -> Self {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("reference/ask_duckdb.py");
        let mut command = Command::new(python());
        let mut process = command.arg(script).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let (questions, answers) = (process.stdin.take().unwrap(), process.stdout.take().unwrap());
        Self { process, questions, answers: BufReader::new(answers) }
    }

    /// Runs a statement over the tables in a directory. The result is normalized as by [`normalize_types`].
    ///
    /// # Errors
    /// Returns the first line of DuckDB's error message.
    pub fn answer(&mut self, folder: &Path, sql: &str) -> Result<Answer, String> {
        writeln!(self.questions, "{}", json!({"folder": folder, "sql": sql})).unwrap();
        let mut line = String::new();
        self.answers.read_line(&mut line).unwrap();
        let said: Value = serde_json::from_str(&line).unwrap_or_else(|e| panic!("DuckDB exited or returned invalid JSON: {e}: {line}"));
        match said["error"].as_str() {
            Some(error) => Err(error.lines().next().unwrap_or_default().to_owned()),
            None => Ok(read(&said)),
        }
    }
}

impl Drop for DuckDb {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn read(said: &Value) -> Answer {
    let list = |value: &Value| value.as_array().unwrap().clone();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let columns: Vec<(String, String)> =
        list(&said["columns"]).iter().map(|column| (text(&column[0]), kind(&text(&column[1])).to_owned())).collect();
    let cell = |(value, (_, kind)): (&Value, &(String, String))| match value.as_str() {
        None => Cell::Null,
        Some(number) if kind == "float" => Cell::Float(number.parse().unwrap()),
        Some(text) => Cell::Text(text.to_owned()),
    };
    let rows = list(&said["rows"]).iter().map(|row| list(row).iter().zip(&columns).map(cell).collect()).collect();
    Answer { columns, rows }
}

/// Normalizes a result for comparison with DuckDB. Types are replaced by their families, and decimals lose their
/// trailing zeros.
pub fn by_kind(answer: &Answer) -> Answer {
    let columns: Vec<(String, String)> = answer.columns.iter().map(|(name, of)| (name.clone(), kind(of).to_owned())).collect();
    let cell = |(cell, (_, kind)): (&Cell, &(String, String))| match cell {
        Cell::Text(text) if kind == "number" && text.contains('.') => {
            Cell::Text(text.trim_end_matches('0').trim_end_matches('.').to_owned())
        }
        other => other.clone(),
    };
    let rows = answer.rows.iter().map(|row| row.iter().zip(&columns).map(cell).collect()).collect();
    Answer { columns, rows }
}

/// Returns the family of an Arrow or DuckDB type name, such as `number` or `text`.
fn kind(name: &str) -> &str {
    let kinds = [
        ("number", "Int UInt Decimal TINYINT SMALLINT INTEGER BIGINT HUGEINT UBIGINT DECIMAL"),
        ("float", "Float DOUBLE FLOAT"),
        ("text", "text VARCHAR"),
        ("date", "Date DATE"),
        ("time", "Timestamp TIMESTAMP"),
        ("truth", "Boolean BOOLEAN"),
    ];
    let starts = |starts: &str| starts.split(' ').any(|start| name.starts_with(start));
    kinds.into_iter().find(|(_, names)| starts(names)).map_or(name, |(kind, _)| kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cells(answer: &Answer) -> Vec<Option<String>> {
        let text = |cell: &Cell| match cell {
            Cell::Null => None,
            Cell::Float(value) => Some(format!("{value:?}")),
            Cell::Text(text) => Some(text.clone()),
        };
        answer.rows.concat().iter().map(text).collect()
    }

    #[test]
    fn duckdb_gives_values_as_the_comparison_has_them() {
        let folder = tempfile::tempdir().unwrap();
        super::super::readings::write(folder.path());
        let sql = "SELECT count(*) AS n, CAST(2.50 AS DECIMAL(9, 3)) AS p, CAST(0.5 AS DOUBLE) AS x, NULL = 1 AS b,
                   DATE '2024-02-29' AS d, TIMESTAMP '2024-02-29 01:00:00' AS t, 'a' AS s FROM readings";
        let mut judge = DuckDb::start();
        let answer = judge.answer(folder.path(), sql).unwrap();
        let kinds: Vec<&str> = answer.columns.iter().map(|(_, kind)| kind.as_str()).collect();
        assert_eq!(kinds, ["number", "number", "float", "truth", "date", "time", "text"]);
        let expected = ["3000", "2.5", "0.5", "", "2024-02-29", "2024-02-29T01:00:00", "a"];
        assert_eq!(cells(&answer), expected.map(|text| (!text.is_empty()).then(|| text.to_owned())));
        assert!(judge.answer(folder.path(), "SELECT nosuch").unwrap_err().contains("nosuch"));
        // DataFusion returns the same result once the types are normalized.
        let plain = super::super::Plain::open(folder.path(), super::super::Settings::default());
        by_kind(&plain.answer(sql).unwrap()).compare(&answer, true).unwrap();
    }
}
