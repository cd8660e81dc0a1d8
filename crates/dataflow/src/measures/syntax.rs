//! Parser that turns the SQL of a custom metric into a formula over aggregated terms. Arithmetic outside the aggregates
//! uses floats.

use std::collections::BTreeMap;

use datafusion::sql::parser::DFParserBuilder;
use datafusion::sql::sqlparser::ast::{DataType, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, UnaryOperator};
use sheaf_job::{JobError, Param};
use sheaf_learn::metrics::formula::{FUNCTIONS, Formula};

use crate::condition;
use crate::operators::MAX_SQL_DEPTH;
use crate::sql::message;

const AGGREGATES: [&str; 6] = ["sum", "avg", "mean", "count", "min", "max"];
/// Maximum nesting depth of a formula, which is serialized as JSON.
const DEEPEST: usize = 32;

/// Parses a custom metric into a formula, and appends the SQL of any new aggregate arguments to `terms`.
pub fn formula(sql: &str, path: &str, params: &BTreeMap<String, Param>, terms: &mut Vec<String>) -> Result<Formula, JobError> {
    condition::check(sql, path).map_err(|error| error.hint("write one expression, as in `avg(abs(prediction - target))`"))?;
    let parser = DFParserBuilder::new(sql).with_recursion_limit(MAX_SQL_DEPTH).build();
    let parsed = parser.and_then(|mut parser| parser.parse_into_expr()).map_err(|e| JobError::at(path, message(&e)))?;
    Reader { path, params, terms }.read(&parsed.expr, 0)
}

struct Reader<'a> {
    path: &'a str,
    params: &'a BTreeMap<String, Param>,
    terms: &'a mut Vec<String>,
}

impl Reader<'_> {
    fn read(&mut self, expr: &Expr, depth: usize) -> Result<Formula, JobError> {
        if depth > DEEPEST {
            let error = JobError::at(self.path, format!("more than {DEEPEST} nested operations around an aggregate"));
            return Err(error.hint("move the arithmetic inside the aggregate, as in `sum(a + b)`"));
        }
        let found = match expr {
            Expr::Nested(inner)
            | Expr::UnaryOp { op: UnaryOperator::Plus, expr: inner }
            | Expr::Cast {
                expr: inner, data_type: DataType::Double(_) | DataType::DoublePrecision | DataType::Float(_), ..
            } => Some(self.read(inner, depth)?),
            Expr::UnaryOp { op: UnaryOperator::Minus, expr } => {
                call("-", vec![Formula::Number(0.0), self.read(expr, depth + 1)?])
            }
            Expr::BinaryOp { left, op, right } => {
                call(&op.to_string(), vec![self.read(left, depth + 1)?, self.read(right, depth + 1)?])
            }
            Expr::Value(value) => self.number(&value.to_string()).map(Formula::Number),
            Expr::Function(function) => self.function(function, depth)?,
            _ => None,
        };
        found.ok_or_else(|| {
            let around: Vec<&str> = FUNCTIONS.iter().map(|(name, ..)| *name).collect();
            let hint =
                format!("columns must be inside sum, avg, count, min or max, without DISTINCT; supported outside aggregates: {}", around.join(" "));
            JobError::at(self.path, format!("`{expr}` is not an arithmetic expression over aggregates")).hint(hint)
        })
    }

    fn number(&self, text: &str) -> Option<f64> {
        match text.strip_prefix('$').and_then(|name| self.params.get(name)) {
            Some(Param::Int(value)) => Some(*value as f64),
            Some(Param::Float(value)) => Some(*value),
            _ => text.parse().ok().filter(|value: &f64| value.is_finite()),
        }
    }

    fn function(&mut self, function: &Function, depth: usize) -> Result<Option<Formula>, JobError> {
        let name = function.name.to_string().to_lowercase();
        let FunctionArguments::List(list) = &function.args else { return Ok(None) };
        let is_plain = list.duplicate_treatment.is_none() && list.clauses.is_empty() && function.within_group.is_empty();
        if !is_plain || function.over.is_some() || function.null_treatment.is_some() {
            return Ok(None);
        }
        let filter = function.filter.as_deref();
        if AGGREGATES.contains(&name.as_str()) {
            return Ok(match (&list.args[..], name.as_str()) {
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
        if filter.is_some() || FUNCTIONS.iter().all(|(known, ..)| *known != name) {
            return Ok(None);
        }
        let mut arguments = Vec::new();
        for argument in &list.args {
            let FunctionArg::Unnamed(FunctionArgExpr::Expr(inner)) = argument else { return Ok(None) };
            arguments.push(self.read(inner, depth + 1)?);
        }
        Ok(call(&name, arguments))
    }

    fn aggregate(&mut self, name: &str, inner: &str, filter: Option<&Expr>) -> Formula {
        let sql = filter.map_or_else(|| inner.to_owned(), |filter| format!("CASE WHEN {filter} THEN {inner} END"));
        let term = self.terms.iter().position(|known| *known == sql).unwrap_or_else(|| {
            self.terms.push(sql);
            self.terms.len() - 1
        });
        match name {
            "sum" => Formula::Sum(term),
            "count" => Formula::Count(term),
            "min" => Formula::Min(term),
            "max" => Formula::Max(term),
            _ => Formula::Call("/".to_owned(), vec![Formula::Sum(term), Formula::Count(term)]),
        }
    }
}

fn call(name: &str, arguments: Vec<Formula>) -> Option<Formula> {
    let is_known = FUNCTIONS.iter().any(|(known, takes, _)| *known == name && *takes == arguments.len());
    is_known.then(|| Formula::Call(name.to_owned(), arguments))
}
