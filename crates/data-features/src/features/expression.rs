//! Row-wise SQL expressions for feature steps and checks, planned and evaluated with DataFusion.
//!
//! An expression is planned once against its input column types and evaluated batch by batch. Aggregates, window
//! functions, subqueries, and time-dependent or volatile functions are rejected.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use arrow::array::{ArrayRef, RecordBatchOptions};
use arrow::datatypes::{Field, Schema, SchemaRef};
use arrow::record_batch::RecordBatch;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{DFSchema, DataFusionError, ScalarValue};
use datafusion::logical_expr::{Expr, Volatility};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::prelude::SessionContext;
use sheaf_data_formats::types::UTC;
use sheaf_data_storage::stores::{StoreOptions, StoreRegistry};
use sheaf_errors::JobError;
use sheaf_errors::suggest::{format_name_list, suggest_name};
use sheaf_job_spec::features::{PlannedExpression, SqlExpressionPlanner};
use sheaf_sql_core::traversal::TreeTraversal;
use sheaf_sql_functions::default_dialect::CLOCK_FUNCTIONS;
use sheaf_sql_planner::frontend::plan_expression;
use sheaf_sql_planner::frontend::spark::{self, BoundExpression};
use sheaf_sql_planner::optimizer::conditional_calls::expand_conditional_calls;
use sheaf_sql_planner::session::create_session;
use sheaf_sql_spec::SqlQuery;
use sheaf_table_spec::{JobParam, SqlDialect};

use crate::features::FitError;
use crate::features::column_types::{FeatureType, cast_to, type_name};

/// Maximum length of an expression in bytes. Longer ones are rejected before parsing.
const MAX_EXPRESSION_BYTES: usize = 64 * 1024;

/// Plans expressions from column types alone, without access to data.
pub(crate) struct ExpressionPlanner;

impl SqlExpressionPlanner for ExpressionPlanner {
    fn plan(
        &self,
        path: &str,
        sql: &str,
        columns: &[(String, FeatureType)],
        params: &BTreeMap<String, JobParam>,
    ) -> Result<PlannedExpression, JobError> {
        plan(&planning_session(), path, sql, columns, params)
    }
}

/// A compiled expression, ready to evaluate.
pub(crate) struct CompiledExpression {
    /// The SQL text, for error messages.
    text: String,
    schema: SchemaRef,
    physical: Arc<dyn PhysicalExpr>,
    /// The type that the result is cast to.
    ty: FeatureType,
}

/// Plans `sql` over `columns` and returns the columns and parameters that it reads, and its result type. `path` is the
/// location of the expression in the job file, for error messages.
pub(crate) fn plan(
    session: &SessionContext,
    path: &str,
    sql: &str,
    columns: &[(String, FeatureType)],
    params: &BTreeMap<String, JobParam>,
) -> Result<PlannedExpression, JobError> {
    let schema = schema_of(columns);
    let source = SqlQuery::decode(sql);
    let sql = source.text();
    let BoundExpression { expr, params: used_params, named_columns: mut reads } = bind(session, path, &source, &schema, params)?;
    expr.apply(|e| {
        if let Expr::Column(column) = e
            && !reads.contains(&column.name)
        {
            reads.push(column.name.clone());
        }
        Ok(TreeNodeRecursion::Continue)
    })
    .map_err(|e| planning_error(path, sql, &e, columns))?;
    let physical = to_physical(session, expr, &schema).map_err(|e| planning_error(path, sql, &e, columns))?;
    let data_type = physical.data_type(&schema).map_err(|e| planning_error(path, sql, &e, columns))?;
    let ty = FeatureType::from_arrow(&data_type).ok_or_else(|| {
        JobError::at(path, format!("`{sql}` has type {}, which is not supported for features", type_name(&data_type)))
            .hint("cast it: CAST(… AS DOUBLE), CAST(… AS VARCHAR)")
    })?;
    Ok(PlannedExpression { reads, params: used_params, ty })
}

/// Compiles `sql` over exactly the columns that it reads; its values are cast to `ty`.
pub(crate) fn compile(
    session: &SessionContext,
    path: &str,
    sql: &str,
    columns: &[(String, FeatureType)],
    params: &BTreeMap<String, JobParam>,
    ty: FeatureType,
) -> Result<CompiledExpression, FitError> {
    let schema = schema_of(columns);
    let source = SqlQuery::decode(sql);
    let sql = source.text();
    let expr = bind(session, path, &source, &schema, params)?.expr;
    let physical = to_physical(session, expr, &schema).map_err(|e| planning_error(path, sql, &e, columns))?;
    Ok(CompiledExpression { text: sql.to_string(), schema, physical, ty })
}

impl CompiledExpression {
    /// Evaluates the expression over `rows` rows. `arrays` must be in the order of the columns that it was compiled
    /// for.
    pub(crate) fn evaluate(&self, arrays: Vec<ArrayRef>, rows: usize) -> Result<ArrayRef, FitError> {
        let to_fit_error = |source| FitError::Expression { expression: self.text.clone(), source: Box::new(source) };
        let options = RecordBatchOptions::new().with_row_count(Some(rows));
        let batch = RecordBatch::try_new_with_options(Arc::clone(&self.schema), arrays, &options)
            .map_err(|e| to_fit_error(DataFusionError::from(e)))?;
        let array = self.physical.evaluate(&batch).and_then(|v| v.into_array(rows)).map_err(to_fit_error)?;
        cast_to(&self.text, &array, self.ty)
    }
}

fn schema_of(columns: &[(String, FeatureType)]) -> SchemaRef {
    Arc::new(Schema::new(columns.iter().map(|(n, t)| Field::new(n, t.to_arrow(), true)).collect::<Vec<_>>()))
}

/// Parses `sql`, rejects anything that is not row-wise, and substitutes parameter values.
fn bind(
    session: &SessionContext,
    path: &str,
    source: &SqlQuery,
    schema: &SchemaRef,
    params: &BTreeMap<String, JobParam>,
) -> Result<BoundExpression, JobError> {
    let sql = source.text();
    if sql.len() > MAX_EXPRESSION_BYTES {
        return Err(JobError::at(path, format!("expression of {} bytes is too long", sql.len())).hint("at most 64 KiB"));
    }
    let columns: Vec<(String, FeatureType)> =
        schema.fields().iter().filter_map(|f| Some((f.name().clone(), FeatureType::from_arrow(f.data_type())?))).collect();
    let df_schema = DFSchema::try_from(Arc::clone(schema)).map_err(|e| planning_error(path, sql, &e, &columns))?;
    let bound = match source.dialect() {
        SqlDialect::Spark => spark::bind_expression(session, source, &df_schema, params, path)?,
        SqlDialect::Sheaf => {
            let expr = plan_expression(session, sql, &df_schema).map_err(|e| planning_error(path, sql, &e, &columns))?;
            let (expr, params) = substitute_params(expr, path, sql, params, &columns)?;
            BoundExpression { expr, params, named_columns: Vec::new() }
        }
    };
    let mut rejection = None;
    bound
        .expr
        .apply(|e| {
            rejection = rejection.take().or_else(|| unsupported_reason(e));
            Ok(if rejection.is_some() { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
        })
        .map_err(|e| planning_error(path, sql, &e, &columns))?;
    if let Some((message, hint)) = rejection {
        return Err(JobError::at(path, message).hint(hint));
    }
    Ok(bound)
}

/// Replaces `$name` placeholders with literals. Also returns the names of the parameters used.
fn substitute_params(
    expr: Expr,
    path: &str,
    sql: &str,
    params: &BTreeMap<String, JobParam>,
    columns: &[(String, FeatureType)],
) -> Result<(Expr, Vec<String>), JobError> {
    let (mut used_params, mut unknown_param) = (Vec::new(), None);
    let bound_expr = expr.transform_up(|e| {
        let Expr::Placeholder(placeholder) = &e else { return Ok(Transformed::no(e)) };
        let name = placeholder.id.trim_start_matches('$').to_string();
        let Some(value) = params.get(&name).and_then(param_to_scalar) else {
            unknown_param = Some(name);
            return Ok(Transformed::no(e));
        };
        if !used_params.contains(&name) {
            used_params.push(name);
        }
        Ok(Transformed::yes(Expr::Literal(value, None)))
    });
    let bound_expr = bound_expr.map_err(|e| planning_error(path, sql, &e, columns))?.data;
    match unknown_param {
        None => Ok((bound_expr, used_params)),
        Some(name) => {
            let hint = format_name_list(params.keys().map(String::as_str));
            let hint = if hint.is_empty() { "the job declares none".to_string() } else { format!("known parameters: {hint}") };
            Err(JobError::at(path, format!("parameter `${name}` is unknown, or its value is invalid for its type")).hint(hint))
        }
    }
}

/// Returns an error message and a hint if `expr` is not deterministic and row-wise.
fn unsupported_reason(expr: &Expr) -> Option<(String, &'static str)> {
    let row_wise_hint = "a feature expression sees one row at a time; compute it in `prepare`";
    let clock_hint = "use the parameter $now, which is pinned when the job is accepted, or compute it in `prepare`";
    match expr {
        Expr::AggregateFunction(f) => Some((format!("aggregate `{}` in a feature expression", f.func.name()), row_wise_hint)),
        Expr::WindowFunction(f) => Some((format!("window function `{}` in a feature expression", f.fun.name()), row_wise_hint)),
        Expr::Exists(_) | Expr::InSubquery(_) | Expr::ScalarSubquery(_) | Expr::SetComparison(_) => {
            Some(("subquery in a feature expression".into(), row_wise_hint))
        }
        Expr::Unnest(_) => Some(("unnest in a feature expression".into(), row_wise_hint)),
        // Each session fixes the current time, but every process has its own session.
        Expr::ScalarFunction(f) if CLOCK_FUNCTIONS.contains(&f.func.name()) => {
            Some((format!("`{}()` in a feature expression", f.func.name()), clock_hint))
        }
        Expr::ScalarFunction(f) => match f.func.signature().volatility {
            Volatility::Immutable => None,
            Volatility::Stable => Some((format!("`{}` depends on when it runs", f.func.name()), clock_hint)),
            Volatility::Volatile => {
                Some((format!("`{}` is nondeterministic", f.func.name()), "remove it: a model must be reproducible"))
            }
        },
        _ => None,
    }
}

fn to_physical(session: &SessionContext, expr: Expr, schema: &SchemaRef) -> Result<Arc<dyn PhysicalExpr>, DataFusionError> {
    let schema = DFSchema::try_from(Arc::clone(schema))?;
    session.create_physical_expr(expand_conditional_calls(expr, &schema)?, &schema)
}

/// Converts a DataFusion error to a job error at `path`, without the backtrace.
fn planning_error(path: &str, sql: &str, error: &DataFusionError, columns: &[(String, FeatureType)]) -> JobError {
    let names = columns.iter().map(|(n, _)| n.as_str());
    if let DataFusionError::SchemaError(schema, _) = error.find_root()
        && let datafusion::common::SchemaError::FieldNotFound { field, .. } = schema.as_ref()
    {
        let job_error = JobError::at(path, format!("column `{}` not found in `{sql}`", field.name));
        return job_error.with_kind(sheaf_errors::ErrorKind::UnknownColumn(field.name.clone())).hint(suggest_name(
            &field.name,
            names,
            "available columns:",
        ));
    }
    let text = error.strip_backtrace();
    let text = text.lines().next().unwrap_or_default();
    JobError::at(path, format!("`{sql}` cannot be planned: {text}"))
}

/// Converts a parameter to a scalar. Returns `None` for a date or timestamp that does not parse.
fn param_to_scalar(param: &JobParam) -> Option<ScalarValue> {
    Some(match param {
        JobParam::Bool(v) => ScalarValue::Boolean(Some(*v)),
        JobParam::Int(v) => ScalarValue::Int64(Some(*v)),
        JobParam::Float(v) => ScalarValue::Float64(Some(*v)),
        JobParam::Text(v) => ScalarValue::Utf8(Some(v.clone())),
        JobParam::Date(v) => {
            let date = v.parse::<chrono::NaiveDate>().ok()?;
            ScalarValue::Date32(Some(i32::try_from(date.signed_duration_since(chrono::NaiveDate::default()).num_days()).ok()?))
        }
        JobParam::Timestamp(v) => {
            let text = v.trim_end_matches('Z').replace(' ', "T");
            let time = text.parse::<chrono::NaiveDateTime>().ok()?;
            ScalarValue::TimestampNanosecond(Some(time.and_utc().timestamp_nanos_opt()?), Some(UTC.into()))
        }
    })
}

/// Returns the shared session for static validation. It has the standard configuration and no object stores.
pub(crate) fn planning_session() -> SessionContext {
    static SESSION: LazyLock<SessionContext> = LazyLock::new(|| {
        create_session(&StoreRegistry::new(StoreOptions::default()).expect("the default store options are valid"), 0)
    });
    SESSION.clone()
}

/// Returns the columns that a predicate reads.
pub(crate) fn referenced_columns(
    sql: &str,
    columns: &[(String, FeatureType)],
    params: &BTreeMap<String, JobParam>,
) -> Vec<String> {
    match plan(&planning_session(), "where", sql, columns, params) {
        Ok(planned) => planned.reads,
        // The planning error is reported when the predicate is compiled.
        Err(_) => Vec::new(),
    }
}
