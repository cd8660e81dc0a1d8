//! Parser for the case files in `cases/`.
//!
//! A file is a header comment followed by cases, with a blank line before each case. A case is a block of comments and
//! one query. A comment that does not begin with one of these keys describes the defect.
//!
//! | Key | Meaning |
//! |---|---|
//! | `case:` | The name of the case. It comes first. |
//! | `workaround:` | The code that can be removed once the defect is fixed. |
//! | `engine:` | `datafusion` (the default), `proto` or `ballista`; see [`QueryEngine`]. |
//! | `tables:` | A directory below tests/regressions whose tables replace those of `cases/tables.sql`. |
//! | `set:` | A configuration option, as `name = value`. It can be repeated. |
//! | `ordered` | The order of the rows matters. Otherwise they are sorted as strings before they are compared. |
//! | `actual:` | The faulty result. |
//! | `correct:` | The result that SQL requires. |
//!
//! A result is `no rows`, rows such as `1, a; 2, NULL`, or `error:` followed by a part of the error message.

use anyhow::{Context, Result, bail, ensure};

/// The way in which the query of a case is executed.
#[derive(Debug, Clone, Copy, Default)]
pub enum QueryEngine {
    /// DataFusion runs the query in this process.
    #[default]
    DataFusion,
    /// DataFusion runs the physical plan after a round trip through `datafusion-proto`.
    ProtoRoundTrip,
    /// A Ballista cluster in this process runs the query.
    Ballista,
}

/// A query that shows one upstream defect. The module documentation describes the fields.
#[derive(Debug, Clone, Default)]
pub struct DefectCase {
    pub name: String,
    pub workaround: String,
    pub engine: QueryEngine,
    pub tables: Option<String>,
    pub settings: Vec<(String, String)>,
    pub ordered: bool,
    pub actual: String,
    pub correct: String,
    pub sql: String,
}

/// Returns the cases of a file.
pub fn parse_cases(text: &str) -> Result<Vec<DefectCase>> {
    let parse = |block| parse_case(block).with_context(|| format!("invalid case:\n{block}"));
    let cases: Vec<DefectCase> = text.split("\n\n").skip(1).map(parse).collect::<Result<_>>()?;
    ensure!(!cases.is_empty(), "the file has no cases");
    Ok(cases)
}

fn parse_case(block: &str) -> Result<DefectCase> {
    let mut case = DefectCase::default();
    for line in block.lines() {
        let Some(comment) = line.strip_prefix("-- ") else {
            case.sql.push_str(line);
            case.sql.push('\n');
            continue;
        };
        match comment.split_once(": ").unwrap_or((comment, "")) {
            ("case", name) => case.name = name.to_owned(),
            ("workaround", code) => case.workaround = code.to_owned(),
            ("engine", "datafusion") => case.engine = QueryEngine::DataFusion,
            ("engine", "proto") => case.engine = QueryEngine::ProtoRoundTrip,
            ("engine", "ballista") => case.engine = QueryEngine::Ballista,
            ("engine", other) => bail!("unknown engine `{other}`; use datafusion, proto or ballista"),
            ("tables", directory) => case.tables = Some(directory.to_owned()),
            ("set", setting) => {
                let (name, value) = setting.split_once(" = ").context("`set:` must be followed by `name = value`")?;
                case.settings.push((name.to_owned(), value.to_owned()));
            }
            ("ordered", "") => case.ordered = true,
            ("actual", result) => case.actual = result.to_owned(),
            ("correct", result) => case.correct = result.to_owned(),
            _ => {}
        }
    }
    let required = [&case.name, &case.workaround, &case.actual, &case.correct, &case.sql];
    ensure!(
        required.iter().all(|text| !text.is_empty()),
        "a case needs `case:`, `workaround:`, `actual:`, `correct:` and a query"
    );
    ensure!(case.actual != case.correct, "`actual:` and `correct:` must differ");
    Ok(case)
}
