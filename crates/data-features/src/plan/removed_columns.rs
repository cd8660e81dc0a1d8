//! Finds the columns that a job removes by name, and blanks the ignored ones that cannot be read.
//!
//! A JSON field that is an object in some records and null in the others has no column of its own. Earlier releases gave it
//! an empty one, which jobs had to remove. Such a job keeps working, because a table keeps the column if the job names it.

use arrow::datatypes::{DataType, FieldRef};
use datafusion::sql::sqlparser::dialect::GenericDialect;
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::{Token, Tokenizer};
use sheaf_data_formats::table::OpenTable;
use sheaf_data_formats::types;
use sheaf_job_spec::Job;
use sheaf_sql_planner::frontend::{PlannedQuery, bundles, select_all_sql};
use sheaf_table_spec::{TableSpec, quote_identifier};

/// The view that has the job's own query, if its ignored columns are blanked.
const UNBLANKED_VIEW: &str = "__with_ignored_columns";

/// Returns the job with nulls in place of the ignored columns of unsupported types, and a warning, if it selects any.
pub(super) fn blank_unreadable(job: &Job, query: &PlannedQuery, tables: &[(String, OpenTable)]) -> Option<(Job, String)> {
    // A view would lose the order of the rows.
    if job.columns.ignore.is_empty() || job.write.ordered {
        return None;
    }
    let is_opaque = |name: &String| {
        tables
            .iter()
            .flat_map(|(_, table)| &table.columns)
            .any(|column| column.name == *name && types::parse(&column.kind).is_none())
    };
    let is_unsupported = |field: &&FieldRef| match field.data_type() {
        // The planner gives this type to a table's column that cannot be read.
        DataType::Null => is_opaque(field.name()),
        computed => types::prepared_type(computed).is_none(),
    };
    let schema = bundles::flat_schema(query.plan.schema().as_arrow());
    let ignored = schema.fields().iter().filter(|field| job.columns.ignores(field.name()));
    let names: Vec<&str> = ignored.filter(is_unsupported).map(|field| field.name().as_str()).collect();
    if names.is_empty() {
        return None;
    }

    let mut job = job.clone();
    let own_query = job.prepare.take().or_else(|| job.tables.last().map(|table| select_all_sql(&table.name)))?;
    job.tables.push(TableSpec::view(UNBLANKED_VIEW, own_query));
    let nulls: Vec<String> = names.iter().map(|name| format!("CAST(NULL AS VARCHAR) AS {}", quote_identifier(name))).collect();
    job.prepare = Some(format!("SELECT * REPLACE ({}) FROM {UNBLANKED_VIEW}", nulls.join(", ")));
    let warning = format!(
        "columns.ignore: the type of `{}` is not supported, so the prepared rows have only nulls there",
        names.join("`, `")
    );
    Some((job, warning))
}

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
