//! DuckDB as a reference implementation, run through Python. It shares no code with DataFusion, so it can reveal bugs
//! in DataFusion itself.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use serde_json::{Value, json};

use crate::python::reference_python;

use super::result_set::{ResultSet, ResultValue};

/// A Python process that runs statements on DuckDB. Requests and responses are JSON lines.
#[derive(Debug)]
pub struct DuckDb {
    process: Child,
    requests: ChildStdin,
    responses: BufReader<ChildStdout>,
}

impl DuckDb {
    /// Starts the process.
    pub fn start() -> Self {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("reference/ask_duckdb.py");
        let mut command = Command::new(reference_python());
        let mut process = command.arg(script).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let (questions, answers) = (process.stdin.take().unwrap(), process.stdout.take().unwrap());
        Self { process, requests: questions, responses: BufReader::new(answers) }
    }

    /// Runs a statement over the tables in a directory. The result is normalized as by [`normalize_types`].
    ///
    /// # Errors
    /// Returns the first line of DuckDB's error message.
    pub fn run_query(&mut self, folder: &Path, sql: &str) -> Result<ResultSet, String> {
        writeln!(self.requests, "{}", json!({"folder": folder, "sql": sql})).unwrap();
        let mut line = String::new();
        self.responses.read_line(&mut line).unwrap();
        let response: Value =
            serde_json::from_str(&line).unwrap_or_else(|e| panic!("DuckDB exited or returned invalid JSON: {e}: {line}"));
        match response["error"].as_str() {
            Some(error) => Err(error.lines().next().unwrap_or_default().to_owned()),
            None => Ok(parse_response(&response)),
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

fn parse_response(response: &Value) -> ResultSet {
    let list = |value: &Value| value.as_array().unwrap().clone();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let columns: Vec<(String, String)> =
        list(&response["columns"]).iter().map(|column| (text(&column[0]), type_family(&text(&column[1])).to_owned())).collect();
    let cell = |(value, (_, kind)): (&Value, &(String, String))| match value.as_str() {
        None => ResultValue::Null,
        Some(number) if kind == "float" => ResultValue::Float(number.parse().unwrap()),
        Some(text) => ResultValue::Text(text.to_owned()),
    };
    let rows = list(&response["rows"]).iter().map(|row| list(row).iter().zip(&columns).map(cell).collect()).collect();
    ResultSet { columns, rows }
}

/// Normalizes a result for comparison with DuckDB. Types are replaced by their families, and decimals lose their
/// trailing zeros.
pub fn normalize_types(result: &ResultSet) -> ResultSet {
    let columns: Vec<(String, String)> =
        result.columns.iter().map(|(name, type_name)| (name.clone(), type_family(type_name).to_owned())).collect();
    let cell = |(cell, (_, kind)): (&ResultValue, &(String, String))| match cell {
        ResultValue::Text(text) if kind == "number" && text.contains('.') => {
            ResultValue::Text(text.trim_end_matches('0').trim_end_matches('.').to_owned())
        }
        other => other.clone(),
    };
    let rows = result.rows.iter().map(|row| row.iter().zip(&columns).map(cell).collect()).collect();
    ResultSet { columns, rows }
}

/// Returns the family of an Arrow or DuckDB type name, such as `number` or `text`.
fn type_family(name: &str) -> &str {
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

    fn cells(answer: &ResultSet) -> Vec<Option<String>> {
        let text = |cell: &ResultValue| match cell {
            ResultValue::Null => None,
            ResultValue::Float(value) => Some(format!("{value:?}")),
            ResultValue::Text(text) => Some(text.clone()),
        };
        answer.rows.concat().iter().map(text).collect()
    }

    #[test]
    fn duckdb_results_match_normalized_datafusion_results() {
        let folder = tempfile::tempdir().unwrap();
        super::super::readings::write(folder.path());
        let sql = "SELECT count(*) AS n, CAST(2.50 AS DECIMAL(9, 3)) AS p, CAST(0.5 AS DOUBLE) AS x, NULL = 1 AS b,
                   DATE '2024-02-29' AS d, TIMESTAMP '2024-02-29 01:00:00' AS t, 'a' AS s FROM readings";
        let mut duckdb = DuckDb::start();
        let answer = duckdb.run_query(folder.path(), sql).unwrap();
        let kinds: Vec<&str> = answer.columns.iter().map(|(_, kind)| kind.as_str()).collect();
        assert_eq!(kinds, ["number", "number", "float", "truth", "date", "time", "text"]);
        let expected = ["3000", "2.5", "0.5", "", "2024-02-29", "2024-02-29T01:00:00", "a"];
        assert_eq!(cells(&answer), expected.map(|text| (!text.is_empty()).then(|| text.to_owned())));
        assert!(duckdb.run_query(folder.path(), "SELECT nosuch").unwrap_err().contains("nosuch"));
        // DataFusion returns the same result once the types are normalized.
        let datafusion = super::super::StockDataFusion::open(folder.path(), super::super::DataFusionSettings::default());
        normalize_types(&datafusion.run_query(sql).unwrap()).compare(&answer, true).unwrap();
    }
}
