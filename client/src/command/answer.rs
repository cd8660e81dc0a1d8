//! Query result output.
//!
//! A terminal table is buffered until all rows have arrived. Other formats are streamed to a file or to standard
//! output.

use std::io::{IsTerminal as _, Write as _};
use std::path::Path;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;

use crate::cli::RowFormat;
use crate::failure::Failure;
use crate::render::{Look, format, rows_table};
use crate::rows::{Cells, Closed, Sink, Writer, escape_formulas, write_failure};

/// Writes the record batches of a query result in the requested format.
pub struct Answer {
    format: RowFormat,
    /// If true, strings that a spreadsheet would evaluate as formulas are escaped.
    csv_safe: bool,
    state: State,
    closed: Closed,
}

enum State {
    /// The schema is not known yet.
    Waiting(Sink),
    /// Rows are being buffered for a table.
    Table(Sink, Cells),
    /// Rows are written as they arrive.
    Writing(Writer<Sink>),
    /// The reader closed the pipe, writing failed, or the output is finished.
    Broken,
}

/// Summary of a finished query.
#[derive(Debug, Clone, Copy)]
pub struct Outcome {
    /// Number of rows received.
    pub rows: u64,
    /// True if the row limit truncated the result.
    pub more: bool,
    /// Elapsed time in seconds.
    pub seconds: f64,
}

impl Answer {
    /// Creates a writer for the file `to`, or for standard output.
    pub fn new(format: RowFormat, to: Option<&Path>) -> Result<Self, Failure> {
        if let (Some(name), None, true) = (format.binary(), to, std::io::stdout().is_terminal()) {
            return Err(Failure::usage(format!("cannot write {name} to a terminal; redirect the output to a file or a pipe")));
        }
        let sink = to.map_or_else(|| Ok(Sink::stdout()), Sink::file)?;
        let closed = sink.closed();
        Ok(Self { format, csv_safe: false, state: State::Waiting(sink), closed })
    }

    /// Applies the `--csv-safe` flag, which only CSV output accepts.
    pub fn with_csv_safe(self, csv_safe: bool) -> Result<Self, Failure> {
        if csv_safe && self.format != RowFormat::Csv {
            return Err(Failure::usage("--csv-safe only applies to CSV output; add `-o csv`, or remove the flag"));
        }
        Ok(Self { csv_safe, ..self })
    }

    /// Starts the output with the given schema. Later calls have no effect.
    pub fn start(&mut self, schema: &SchemaRef) -> Result<(), Failure> {
        if !matches!(self.state, State::Waiting(_)) {
            return Ok(());
        }
        let State::Waiting(sink) = std::mem::replace(&mut self.state, State::Broken) else { return Ok(()) };
        self.state = match self.format {
            RowFormat::Table => State::Table(sink, Cells::new(schema)),
            format => {
                let schema = match self.csv_safe {
                    true => escape_formulas(&RecordBatch::new_empty(SchemaRef::clone(schema))).map_err(write_failure)?.schema(),
                    false => SchemaRef::clone(schema),
                };
                self.or_gone(Writer::new(format, &schema, sink))?.map_or(State::Broken, State::Writing)
            }
        };
        Ok(())
    }

    /// Appends a record batch.
    pub fn add(&mut self, rows: &RecordBatch) -> Result<(), Failure> {
        self.start(&rows.schema())?;
        let added = match &mut self.state {
            State::Table(_, cells) => cells.add(rows).map_err(write_failure),
            State::Writing(writer) if self.csv_safe => {
                escape_formulas(rows).map_err(write_failure).and_then(|rows| writer.write(&rows))
            }
            State::Writing(writer) => writer.write(rows),
            State::Waiting(_) | State::Broken => Ok(()),
        };
        self.or_gone(added).map(drop)
    }

    /// Returns true if the reader has closed the pipe.
    pub fn is_unwanted(&self) -> bool {
        self.closed.is_closed()
    }

    /// Flushes and commits the output, and reports the row count or truncation.
    pub fn finish(mut self, outcome: &Outcome) -> Result<(), Failure> {
        let look = Look::stdout();
        let state = std::mem::replace(&mut self.state, State::Broken);
        let written = match state {
            State::Table(mut sink, cells) => {
                let text = format!("{}{}\n", rows_table(&cells, &look), footer(outcome));
                sink.write_all(text.as_bytes()).map_err(write_failure).and_then(|()| sink.commit())
            }
            State::Writing(writer) => {
                tell_of_more(outcome);
                writer.finish().and_then(Sink::commit)
            }
            State::Waiting(_) | State::Broken => Ok(()),
        };
        self.or_gone(written).map(drop)
    }

    /// Returns `Ok(None)` instead of the error if the reader has closed the pipe.
    fn or_gone<T>(&self, result: Result<T, Failure>) -> Result<Option<T>, Failure> {
        match result {
            Err(_) if self.closed.is_closed() => Ok(None),
            other => other.map(Some),
        }
    }
}

fn footer(outcome: &Outcome) -> String {
    let rows = if outcome.rows == 1 { "row" } else { "rows" };
    match outcome.more {
        true => format!("first {} {rows} shown; use --limit, or -o csv for all rows", format::count(outcome.rows)),
        false => format!("{} {rows} in {}", format::count(outcome.rows), format::seconds(outcome.seconds)),
    }
}

/// Reports truncation if standard error is a terminal. Scripts are not notified, because they set the limit themselves.
fn tell_of_more(outcome: &Outcome) {
    if outcome.more && std::io::stderr().is_terminal() {
        eprintln!("output truncated to {} rows; use --limit 0 for all rows", format::count(outcome.rows));
    }
}
