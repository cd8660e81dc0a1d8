//! Finds the columns that a job removes by name.
//!
//! A JSON field that is an object in some records and null in the others has no column of its own. Earlier releases gave it
//! an empty one, which jobs had to remove. Such a job keeps working, because a table keeps the column if the job names it.

use datafusion::sql::sqlparser::dialect::GenericDialect;
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::{Token, Tokenizer};
use sheaf_job::Job;

/// Returns the names in `columns.ignore`, in `drop` steps, and in the EXCLUDE and EXCEPT lists of the job's SQL.
pub(super) fn find_names(job: &Job) -> Vec<String> {
    let mut names = job.columns.ignore.clone();
    let drop_lists = job.features.iter().filter(|step| step.name == "drop").filter_map(|step| step.args["columns"].as_array());
    names.extend(drop_lists.flatten().filter_map(|name| name.as_str()).map(str::to_owned));
    for sql in job.prepare.iter().chain(job.tables.iter().flat_map(|table| &table.sql)) {
        names.extend(find_excluded(sql));
    }
    names
}

/// Returns the names that follow EXCLUDE or EXCEPT, alone or as a list. Tokenizer errors are left for the SQL planner
/// to report.
fn find_excluded(sql: &str) -> Vec<String> {
    let tokens = Tokenizer::new(&GenericDialect {}, sql).tokenize().unwrap_or_default();
    let (mut names, mut expects_name, mut in_list) = (Vec::new(), false, false);
    for token in tokens {
        match token {
            Token::Whitespace(_) => {}
            Token::Word(word) if expects_name => {
                names.push(word.value);
                expects_name = false;
            }
            Token::Word(word) if matches!(word.keyword, Keyword::EXCLUDE | Keyword::EXCEPT) => expects_name = true,
            Token::LParen if expects_name => in_list = true,
            Token::Comma if in_list => expects_name = true,
            _ => (expects_name, in_list) = (false, false),
        }
    }
    names
}
