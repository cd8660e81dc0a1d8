//! Validation of SQL predicates that a job file gives as strings.
//!
//! A predicate is later inserted into a query in parentheses. It must be exactly one expression, so that it cannot
//! change the structure of that query.

use sheaf_errors::JobError;
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_spec::error::SqlError;
use sheaf_sql_syntax::{default_dialect, spark};
use sheaf_table_spec::SqlDialect;

/// Checks that `sql` is a single SQL expression. `path` is the job file key that errors point to. Column and function
/// names are resolved later, when the query is planned.
pub fn check(sql: &str, path: &str) -> Result<(), JobError> {
    let sql = SqlQuery::decode(sql);
    if sql.dialect() == SqlDialect::Spark {
        return spark::parse_expression(&sql).map(drop).map_err(|error| error.into_job_error(path));
    }
    let to_job_error = |error: SqlError| {
        let example = "write a single condition, for example `amount > 0 AND city = 'bern'`";
        SqlError { hint: error.hint.or_else(|| Some(example.to_owned())), ..error }.into_job_error(path)
    };
    match default_dialect::parse_expression(sql.text()).map_err(to_job_error)?.alias {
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
            assert!(check(&SqlQuery::new(SqlDialect::Spark, bad).encode(), "p").is_err(), "{bad}");
        }
    }
}
