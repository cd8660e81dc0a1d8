//! Parser that turns the SQL of a custom metric into a formula over aggregated terms.
//!
//! A *term* is the row-level argument of an aggregate, such as `abs(prediction - target)` in `avg(abs(prediction -
//! target))`. Formulas refer to terms by index. Arithmetic outside the aggregates uses floats.

use std::collections::BTreeMap;

use datafusion::sql::parser::DFParserBuilder;
use datafusion::sql::sqlparser::ast::{DataType, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, UnaryOperator};
use sheaf_errors::JobError;
use sheaf_learn::metrics::formula::{FUNCTIONS, MetricFormula};
use sheaf_sql_planner::frontend::{message, spark};
use sheaf_sql_planner::predicate;
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_syntax::MAX_SQL_DEPTH;
use sheaf_table_spec::{JobParam, SqlDialect};

const AGGREGATES: [&str; 6] = ["sum", "avg", "mean", "count", "min", "max"];
/// Maximum nesting depth of a formula, which is serialized as JSON.
const MAX_FORMULA_DEPTH: usize = 32;

/// Parses a custom metric into a formula, and appends the SQL of any new aggregate arguments to `terms`.
pub fn parse_formula(
    sql: &str,
    path: &str,
    params: &BTreeMap<String, JobParam>,
    terms: &mut Vec<String>,
) -> Result<MetricFormula, JobError> {
    let formula = SqlQuery::decode(sql);
    let quoted = (formula.dialect() == SqlDialect::Spark).then(|| spark::quote_metric_terms(&formula, path)).transpose()?;
    let sql = quoted.as_deref().unwrap_or(formula.text());
    predicate::check(sql, path).map_err(|error| error.hint("write one expression, as in `avg(abs(prediction - target))`"))?;
    let parser = DFParserBuilder::new(sql).with_recursion_limit(MAX_SQL_DEPTH).build();
    let parsed = parser.and_then(|mut parser| parser.parse_into_expr()).map_err(|e| JobError::at(path, message(&e)))?;
    FormulaParser { dialect: formula.dialect(), path, params, terms }.parse(&parsed.expr, 0)
}

struct FormulaParser<'a> {
    dialect: SqlDialect,
    path: &'a str,
    params: &'a BTreeMap<String, JobParam>,
    terms: &'a mut Vec<String>,
}

impl FormulaParser<'_> {
    fn parse(&mut self, expr: &Expr, depth: usize) -> Result<MetricFormula, JobError> {
        if depth > MAX_FORMULA_DEPTH {
            let error = JobError::at(self.path, format!("more than {MAX_FORMULA_DEPTH} nested operations around an aggregate"));
            return Err(error.hint("move the arithmetic inside the aggregate, as in `sum(a + b)`"));
        }
        let formula = match expr {
            Expr::Nested(inner)
            | Expr::UnaryOp { op: UnaryOperator::Plus, expr: inner }
            | Expr::Cast {
                expr: inner, data_type: DataType::Double(_) | DataType::DoublePrecision | DataType::Float(_), ..
            } => Some(self.parse(inner, depth)?),
            Expr::UnaryOp { op: UnaryOperator::Minus, expr } => {
                supported_call("-", vec![MetricFormula::Number(0.0), self.parse(expr, depth + 1)?])
            }
            Expr::BinaryOp { left, op, right } => {
                supported_call(&op.to_string(), vec![self.parse(left, depth + 1)?, self.parse(right, depth + 1)?])
            }
            Expr::Value(value) => self.parse_number(&value.to_string()).map(MetricFormula::Number),
            Expr::Function(function) => self.parse_function(function, depth)?,
            _ => None,
        };
        formula.ok_or_else(|| {
            let supported: Vec<&str> = FUNCTIONS.iter().map(|(name, ..)| *name).collect();
            let hint = format!(
                "columns must be inside sum, avg, count, min or max, without DISTINCT; supported outside aggregates: {}",
                supported.join(" ")
            );
            JobError::at(self.path, format!("`{expr}` is not an arithmetic expression over aggregates")).hint(hint)
        })
    }

    /// Parses a finite numeric literal, or a `$name` reference to a numeric job parameter.
    fn parse_number(&self, text: &str) -> Option<f64> {
        match text.strip_prefix('$').and_then(|name| self.params.get(name)) {
            Some(JobParam::Int(value)) => Some(*value as f64),
            Some(JobParam::Float(value)) => Some(*value),
            _ => text.parse().ok().filter(|value: &f64| value.is_finite()),
        }
    }

    /// Parses a call to an aggregate or to a supported scalar function. Returns `None` for any other call.
    fn parse_function(&mut self, function: &Function, depth: usize) -> Result<Option<MetricFormula>, JobError> {
        let name = function.name.to_string().to_lowercase();
        let FunctionArguments::List(list) = &function.args else { return Ok(None) };
        let has_no_modifiers = list.duplicate_treatment.is_none() && list.clauses.is_empty() && function.within_group.is_empty();
        if !has_no_modifiers || function.over.is_some() || function.null_treatment.is_some() {
            return Ok(None);
        }
        let filter = function.filter.as_deref();
        if AGGREGATES.contains(&name.as_str()) {
            return Ok(match (&list.args[..], name.as_str()) {
                ([FunctionArg::Unnamed(FunctionArgExpr::Expr(Expr::Value(term)))], _) if self.dialect == SqlDialect::Spark => {
                    term.value
                        .clone()
                        .into_string()
                        .map(|term| self.aggregate(&name, &SqlQuery::new(SqlDialect::Spark, term).encode(), None))
                }
                ([FunctionArg::Unnamed(FunctionArgExpr::Wildcard)], "count") => Some(self.aggregate(&name, "1", filter)),
                ([FunctionArg::Unnamed(FunctionArgExpr::Expr(inner))], "count") => {
                    Some(self.aggregate(&name, &format!("CASE WHEN ({inner}) IS NOT NULL THEN 1 END"), filter))
                }
                ([FunctionArg::Unnamed(FunctionArgExpr::Expr(inner))], _) => {
                    Some(self.aggregate(&name, &inner.to_string(), filter))
                }
                _ => None,
            });
        }
        if filter.is_some() || FUNCTIONS.iter().all(|(function_name, ..)| *function_name != name) {
            return Ok(None);
        }
        let mut arguments = Vec::new();
        for argument in &list.args {
            let FunctionArg::Unnamed(FunctionArgExpr::Expr(inner)) = argument else { return Ok(None) };
            arguments.push(self.parse(inner, depth + 1)?);
        }
        Ok(supported_call(&name, arguments))
    }

    /// Returns the formula of the aggregate `name` over the SQL expression `inner`, which is added as a term unless it
    /// already is one.
    fn aggregate(&mut self, name: &str, inner: &str, filter: Option<&Expr>) -> MetricFormula {
        let sql = filter.map_or_else(|| inner.to_owned(), |filter| format!("CASE WHEN {filter} THEN {inner} END"));
        let term = self.terms.iter().position(|existing| *existing == sql).unwrap_or_else(|| {
            self.terms.push(sql);
            self.terms.len() - 1
        });
        match name {
            // In Spark, the sum of no values is null, as is 0 / 0 in a formula.
            "sum" if self.dialect == SqlDialect::Spark => {
                let zero_or_null =
                    MetricFormula::Call("/".to_owned(), vec![MetricFormula::Number(0.0), MetricFormula::Count(term)]);
                MetricFormula::Call("+".to_owned(), vec![MetricFormula::Sum(term), zero_or_null])
            }
            "sum" => MetricFormula::Sum(term),
            "count" => MetricFormula::Count(term),
            "min" => MetricFormula::Min(term),
            "max" => MetricFormula::Max(term),
            // `avg` and `mean` are the sum divided by the count.
            _ => MetricFormula::Call("/".to_owned(), vec![MetricFormula::Sum(term), MetricFormula::Count(term)]),
        }
    }
}

/// Returns a call to the function or operator `name`, or `None` if it is not supported with that number of arguments.
fn supported_call(name: &str, arguments: Vec<MetricFormula>) -> Option<MetricFormula> {
    let is_known = FUNCTIONS.iter().any(|(function_name, arity, _)| *function_name == name && *arity == arguments.len());
    is_known.then(|| MetricFormula::Call(name.to_owned(), arguments))
}
