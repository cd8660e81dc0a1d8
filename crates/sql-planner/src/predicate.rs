//! Validation of SQL predicates that a job file gives as strings.
//!
//! A predicate is later inserted into a query in parentheses. It must be exactly one expression, so that it cannot
//! change the structure of that query.

use sheaf_errors::JobError;
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_syntax::default_dialect::nesting_limit::{self, MAX_SQL_BYTES};
use sheaf_sql_syntax::spark::check_expression;

use crate::frontend::{message, parse, spark};

/// Checks that `sql` is a single SQL expression. `path` is the job file key that errors point to. Column and function
/// names are resolved later, when the query is planned.
pub fn check(sql: &str, path: &str) -> Result<(), JobError> {
    if let Some(sql) = SqlQuery::decode(sql).spark_text() {
        return check_expression(sql).map_err(|e| spark::to_job_error(e, path));
    }
    if sql.len() > MAX_SQL_BYTES {
        return Err(JobError::at(
            path,
            format!("the SQL is {} bytes long, which exceeds the limit of {MAX_SQL_BYTES} bytes", sql.len()),
        ));
    }
    nesting_limit::check(sql, path)?;
    let to_job_error =
        |e| JobError::at(path, message(&e)).hint("write a single condition, for example `amount > 0 AND city = 'bern'`");
    let mut parser = parse::parser(sql).map_err(to_job_error)?;
    match parser.parse_into_expr().map_err(to_job_error)?.alias {
        None => Ok(()),
        Some(alias) => Err(JobError::at(path, format!("a condition cannot have an alias; remove `AS {alias}`"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_a_single_expression() {
        for good in ["a > 1", "at >= $as_of AND (b IS NULL OR c LIKE 'x%')", "a > 1 -- why", "x IN (SELECT x FROM t)"] {
            assert_eq!(check(good, "p"), Ok(()), "{good}");
        }
        for bad in
            ["", "a >", "a > 1) OR (1 = 1", "a > 1; SELECT 2", "a > 1 UNION SELECT 2", "a > 1 AS b", "a /* b", "a ORDER BY b"]
        {
            assert!(check(bad, "p").is_err(), "{bad}");
            assert!(check(&SqlQuery::new(sheaf_table_spec::SqlDialect::Spark, bad).encode(), "p").is_err(), "{bad}");
        }
    }
}
