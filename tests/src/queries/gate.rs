//! Differential test driver for random SQL statements.
//!
//! Each statement runs in one process and on clusters of several shapes, and the rows must match DuckDB's. A
//! mismatching statement is minimized. It then also runs on stock DataFusion, which shows whether the bug comes from
//! DataFusion or from Sheaf.

use std::path::{Path, PathBuf};
use std::time::Instant;

use super::alone::Alone;
use super::answer::Answer;
use super::asked::{Answers, Asked, NoAnswer};
use super::duckdb::{DuckDb, by_kind};
use super::plain::{Plain, Settings};
use super::random::{self, Dialect, Piece};
use super::regression::{RegressionCase, StoredQuery};
use super::report::{Difference, Report};
use super::smallest::{side_by_side, smallest};
use crate::Shape;

/// The statements to run and the clusters to run them on.
#[derive(Debug, Clone)]
pub struct Options {
    /// The `sheaf` binary under test.
    pub program: PathBuf,
    /// The seed of the statements and tables.
    pub seed: u64,
    /// The number of the first statement.
    pub first: u64,
    /// The number of statements.
    pub count: u64,
    /// The shapes of the clusters, which are tested one after another.
    pub shapes: Vec<Shape>,
    /// Runs each statement on only one cluster, round-robin, instead of on all of them.
    pub spread: bool,
    /// The maximum number of mismatches to minimize per cluster.
    pub reduced: usize,
    /// The directory in which each mismatch is saved as a regression case.
    pub save_to: Option<PathBuf>,
}

/// A statement with DuckDB's result or error.
struct Question {
    number: u64,
    statement: Piece,
    right: Result<Answer, String>,
}

/// The outcome of running one statement.
#[derive(Debug, Clone, PartialEq)]
enum Verdict {
    Right,
    /// Sheaf rejected the statement with this message.
    Refused(String),
    Wrong(Wrong),
}

/// An incorrect result or an internal error.
#[derive(Debug, Clone, PartialEq)]
struct Wrong {
    what: String,
    got: Option<Answer>,
}

impl Wrong {
    /// Returns whether the query hung. Such a query is too slow to minimize.
    fn has_no_end(&self) -> bool {
        self.what.contains("the query did not finish")
    }
}

/// Runs all statements, first in this process and then on each cluster.
pub fn run(options: &Options) -> Report {
    let folder = tempfile::Builder::new().prefix("sheaf-queries-").tempdir().unwrap();
    let mut duckdb = DuckDb::start();
    write(options, folder.path());
    let question = |number| {
        let statement = random::statement(options.seed, number);
        let right = duckdb.answer(&tables(folder.path(), number), &statement.print(Dialect::DuckDb));
        Question { number, statement, right }
    };
    let questions: Vec<Question> = options.numbers().map(question).collect();
    let mut report = Report::new(options.seed);
    let mut ask = |room: &Room<'_>, questions: &[&Question]| {
        let (began, wrong) = (Instant::now(), report.differences.len());
        room.ask_all(questions, options, &mut duckdb, &mut report);
        let wrong = report.differences.len() - wrong;
        println!("{}: {} statements, {wrong} mismatches, {:.1} s", room.who(), questions.len(), began.elapsed().as_secs_f64());
    };
    let alone = Room { shape: None, answers: &Alone::default(), folder: folder.path().to_owned() };
    ask(&alone, &questions.iter().collect::<Vec<_>>());
    for (at, shape) in options.shapes.iter().enumerate() {
        let mine = |question: &&Question| !options.spread || question.number as usize % options.shapes.len() == at;
        let questions: Vec<&Question> = questions.iter().filter(mine).collect();
        let cluster = shape.start_cluster(&options.program);
        let folder = cluster.folder().join("data");
        write(options, &folder);
        ask(&Room { shape: Some(shape.clone()), answers: &Asked::connect(&cluster), folder }, &questions);
    }
    report
}

impl Options {
    fn numbers(&self) -> std::ops::Range<u64> {
        self.first..self.first + self.count
    }
}

/// Returns the directory of the tables that a statement reads.
fn tables(folder: &Path, number: u64) -> PathBuf {
    folder.join(format!("tables-{}", number / random::GROUP))
}

/// Writes the tables of all statements under a directory.
fn write(options: &Options, folder: &Path) {
    for number in options.numbers() {
        let folder = tables(folder, number);
        if !folder.exists() {
            random::write_tables(&folder, options.seed, number);
        }
    }
}

/// A system under test, with the directory that holds its copy of the tables.
struct Room<'a> {
    /// The shape of the cluster, or `None` for the in-process runner.
    shape: Option<Shape>,
    answers: &'a dyn Answers,
    folder: PathBuf,
}

impl Room<'_> {
    fn who(&self) -> String {
        self.shape.as_ref().map_or_else(|| "one process".to_owned(), Shape::to_string)
    }

    fn tables(&self, number: u64) -> PathBuf {
        tables(&self.folder, number)
    }

    /// Runs a statement and compares its result with the expected one.
    fn judge(&self, number: u64, statement: &Piece, right: &Result<Answer, String>) -> Verdict {
        let wrong = |what, got| Verdict::Wrong(Wrong { what, got });
        let got = match self.answers.answer(&self.tables(number), &statement.print(Dialect::DataFusion)) {
            Ok(got) => got,
            Err(NoAnswer::Refused(why)) => return Verdict::Refused(why),
            Err(NoAnswer::Failed(why)) => return wrong(format!("internal error: {why}"), None),
        };
        let compared = match right {
            Ok(right) => right.compare(&by_kind(&got), statement.is_ordered()),
            Err(error) => Err(format!("Sheaf returned rows, but DuckDB failed: {error}")),
        };
        compared.map_or_else(|what| wrong(what, Some(got)), |()| Verdict::Right)
    }

    /// Runs the cases concurrently, then minimizes, saves and reports the mismatches.
    fn ask_all(&self, questions: &[&Question], options: &Options, duckdb: &mut DuckDb, report: &mut Report) {
        let verdicts = side_by_side(questions, |question| self.judge(question.number, &question.statement, &question.right));
        report.asked += questions.len();
        let (mut plain, mut looked) = (None, 0);
        for (question, verdict) in questions.iter().zip(verdicts) {
            let wrong = match verdict {
                Verdict::Right => continue,
                Verdict::Refused(why) => {
                    report.refuse(&why);
                    continue;
                }
                Verdict::Wrong(wrong) => wrong,
            };
            let reduces = looked < options.reduced && !wrong.has_no_end();
            looked += usize::from(reduces);
            let found = reduces.then(|| self.smallest(question, duckdb)).flatten();
            let (statement, wrong) = found.unwrap_or_else(|| (question.statement.clone(), wrong));
            if let Some(folder) = &options.save_to {
                self.save_case(&folder.join(format!("seed-{}-{}", options.seed, question.number)), question, &statement, &wrong);
            }
            let plain = self.plain(question.number, &mut plain);
            let difference = Difference {
                number: question.number,
                who: self.who(),
                asked: question.statement.print(Dialect::DataFusion),
                smallest: statement.print(Dialect::DataFusion),
                plain: says(plain, &statement, wrong.got.as_ref()),
                what: wrong.what,
            };
            report.differ(difference);
        }
    }

    /// Saves a mismatch as a regression case, unless the same statement was already saved for another cluster.
    fn save_case(&self, folder: &Path, question: &Question, minimized: &Piece, wrong: &Wrong) {
        if !folder.exists() {
            let queries = vec![StoredQuery::new("minimized", minimized), StoredQuery::new("original", &question.statement)];
            let shape = self.shape.clone().unwrap_or_else(|| Shape::two()[0].clone());
            RegressionCase { shape, queries }.save(folder, &wrong.what, &self.tables(question.number));
        }
    }

    /// Returns the smallest variant of a statement that still mismatches, if a smaller one exists.
    fn smallest(&self, question: &Question, duckdb: &mut DuckDb) -> Option<(Piece, Wrong)> {
        let tables = self.tables(question.number);
        let right = |statement: &Piece| duckdb.answer(&tables, &statement.print(Dialect::DuckDb)).ok();
        smallest(&question.statement, right, |statement, right| match self.judge(question.number, statement, &Ok(right)) {
            Verdict::Wrong(wrong) if !wrong.has_no_end() => Some(wrong),
            _ => None,
        })
    }

    /// Returns stock DataFusion over the tables of a statement. The session is cached in `cache`.
    fn plain<'a>(&self, number: u64, latest: &'a mut Option<(PathBuf, Plain)>) -> &'a Plain {
        let tables = self.tables(number);
        if latest.as_ref().is_none_or(|(of, _)| *of != tables) {
            *latest = Some((tables.clone(), Plain::open(&tables, Settings::default())));
        }
        &latest.as_ref().expect("the cache was just filled").1
    }
}

/// Describes whether stock DataFusion agrees with Sheaf's incorrect result.
fn says(plain: &Plain, statement: &Piece, got: Option<&Answer>) -> &'static str {
    match (plain.answer(&statement.print(Dialect::DataFusion)), got) {
        (Ok(plain), Some(got)) if plain.compare(got, statement.is_ordered()).is_ok() => "stock DataFusion returns the same result",
        (Ok(_), _) => "stock DataFusion returns a different result",
        (Err(_), _) => "stock DataFusion fails",
    }
}
