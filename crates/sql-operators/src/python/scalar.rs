//! Scalar Python UDFs.
//!
//! A function receives the batches of its operator, whose boundaries depend on the cluster unless its results are
//! stored. Its result for a row must therefore depend only on that row, which the runner probes. It
//! is nevertheless declared volatile, because that stops DataFusion from folding it into a constant, using it for pruning,
//! or copying it into a filter.

use std::hash::{Hash, Hasher};
use std::sync::{Arc, LazyLock};

use arrow::array::{Array, RecordBatch, new_empty_array};
use arrow::compute::concat_batches;
use arrow::datatypes::{DataType, SchemaRef};
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Column, DataFusionError, Result, plan_err};
use datafusion::logical_expr::{
    ColumnarValue, Expr, LogicalPlan, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility, lit,
};
use datafusion::physical_expr::expressions::{BinaryExpr, CaseExpr};
use datafusion::physical_expr::{PhysicalExprRef, ScalarFunctionExpr};
use datafusion::physical_plan::ExecutionPlan;
use serde::{Deserialize, Serialize};
use serde_json::json;
use sheaf_data_formats::columns::batches::cast_strict;
use sheaf_errors::UserCodeError;
use sheaf_model_spec::user_code::{UserCodeHost, UserCodeRunner, UserCodeScope};
use sheaf_sql_core::traversal::{PlanTraversal, TreeTraversal};
use sheaf_table_spec::python::PythonCall;

use super::errors::to_query_error;
use super::function_call::FunctionCall;
use super::group_key::to_plain_type;
use super::output_schema;

/// The serialized form of a [`PythonFunc`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PythonFuncSpec {
    /// The name by which SQL calls the function.
    pub name: String,
    /// The code and its declared result.
    pub function: PythonCall,
    /// The namespace and the store of the code.
    pub scope: UserCodeScope,
}

/// A SQL function that calls Python.
#[derive(Debug)]
pub struct PythonFunc {
    spec: PythonFuncSpec,
    /// The schema of the result, which has one column.
    output: SchemaRef,
    runner: UserCodeRunner,
}

impl PythonFunc {
    /// Creates the function. Without a host, it can be planned but not called.
    pub fn try_new(spec: PythonFuncSpec, host: Option<Arc<dyn UserCodeHost>>) -> Result<Self> {
        let output = output_schema(&spec.function).map_err(DataFusionError::Plan)?;
        if output.fields().len() != 1 {
            return plan_err!("a SQL function returns one value; use a Python table for several columns");
        }
        let runner = UserCodeRunner { host, scope: Arc::new(spec.scope.clone()) };
        Ok(Self { spec, output, runner })
    }

    /// Returns the serialized form.
    pub fn spec(&self) -> &PythonFuncSpec {
        &self.spec
    }
}

impl PartialEq for PythonFunc {
    fn eq(&self, other: &Self) -> bool {
        self.spec == other.spec
    }
}

impl Eq for PythonFunc {}

impl Hash for PythonFunc {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.spec.name.hash(state);
    }
}

impl ScalarUDFImpl for PythonFunc {
    fn name(&self) -> &str {
        &self.spec.name
    }

    fn signature(&self) -> &Signature {
        static SIGNATURE: LazyLock<Signature> = LazyLock::new(|| Signature::variadic_any(Volatility::Volatile));
        &SIGNATURE
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(self.output.field(0).data_type().clone())
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let (rows, function) = (args.number_rows, &self.spec.function);
        if rows == 0 {
            return Ok(ColumnarValue::Array(new_empty_array(self.output.field(0).data_type())));
        }
        let mut columns = Vec::with_capacity(args.args.len());
        for (index, value) in args.args.into_iter().enumerate() {
            let array = value.into_array(rows)?;
            // Only some sessions use string views, and the function must see the same types in all of them.
            columns.push((format!("argument_{}", index + 1), cast_strict(&array, &to_plain_type(array.data_type()))?));
        }
        let input = RecordBatch::try_from_iter(columns)?;
        let batch_rows = function.choose_batch_rows(None).unwrap_or(rows);
        let mut results = Vec::new();
        for start in (0..rows).step_by(batch_rows) {
            let call = FunctionCall {
                function,
                handler: "functions.map_rows",
                arguments: json!({"exact": true}),
                output: &self.output,
                is_stored: function.stores_results(),
            };
            results.push(call.run(&self.runner, &input.slice(start, batch_rows.min(rows - start)))?);
        }
        let result = concat_batches(&self.output, &results)?;
        if result.num_rows() != rows {
            let message = format!("`{}` returned {} values for {rows} rows", function.call, result.num_rows());
            return Err(to_query_error(UserCodeError::Failed(message)));
        }
        Ok(ColumnarValue::Array(Arc::clone(result.column(0))))
    }
}

/// Returns whether the root of an expression is a call of a Python function.
pub fn is_python_call(expr: &Expr) -> bool {
    matches!(expr, Expr::ScalarFunction(call) if call.func.inner().is::<PythonFunc>())
}

/// Rejects a plan that has one call of a sampling function twice, because the same row would get two answers.
///
/// With `is_rewritten`, only calls in different nodes count. The copies within a node are checked in the physical plan.
pub fn check_single_samples(plan: &LogicalPlan, is_rewritten: bool) -> Result<()> {
    let mut calls: Vec<(Expr, usize)> = Vec::new();
    let mut record = |node: &LogicalPlan, number: usize, part: &Expr| {
        if let Expr::ScalarFunction(call) = part
            && is_sampled(&call.func)
        {
            let traced = part.clone().transform_up(|expr| match expr {
                Expr::Column(column) => Ok(Transformed::yes(trace_column(node, column))),
                other => Ok(Transformed::no(other)),
            })?;
            if calls.iter().any(|(other, owner)| *other == traced.data && !(is_rewritten && *owner == number)) {
                return reject_second_sample(call.name());
            }
            calls.push((traced.data, number));
        }
        Ok(TreeNodeRecursion::Continue)
    };
    let mut number = 0;
    plan.apply_with_subqueries_dyn(|node| {
        number += 1;
        node.apply_expressions_dyn(|expr| expr.apply(|part| record(node, number, part)))
    })
    .map(drop)
}

/// Follows a column that `node` reads through all aliases, to a table's column or to the expression that computes it.
fn trace_column(mut node: &LogicalPlan, mut column: Column) -> Expr {
    while let Some((input, index)) =
        node.inputs().into_iter().find_map(|input| Some((input, input.schema().maybe_index_of_column(&column)?)))
    {
        node = input;
        match node {
            LogicalPlan::Projection(projection) => match projection.expr[index].clone().unalias_nested().data {
                Expr::Column(inner) => column = inner,
                computed => return computed,
            },
            LogicalPlan::SubqueryAlias(_) | LogicalPlan::Union(_) => {
                column = Column::from(node.inputs()[0].schema().qualified_field(index));
            }
            _ => {}
        }
    }
    Expr::Column(column)
}

/// Rejects an operator in which a rewrite, such as that of BETWEEN, has copied a call of a sampling function into a CASE,
/// an AND or an OR. These evaluate their later operands for only some rows, so the copy would get other answers.
pub(crate) fn check_copied_samples(node: &Arc<dyn ExecutionPlan>) -> Result<()> {
    fn collect(expression: &PhysicalExprRef, is_guarded: bool, calls: &mut Vec<(PhysicalExprRef, bool)>) -> Result<()> {
        if let Some(call) = expression.downcast_ref::<ScalarFunctionExpr>().filter(|call| is_sampled(call.fun())) {
            if calls.iter().any(|(other, was_guarded)| (is_guarded || *was_guarded) && other.as_ref() == expression.as_ref()) {
                return reject_second_sample(call.name());
            }
            calls.push((Arc::clone(expression), is_guarded));
        }
        let is_connective = expression.downcast_ref::<BinaryExpr>().is_some_and(|binary| binary.op().is_logic_operator());
        let is_guarded = is_guarded || is_connective || expression.is::<CaseExpr>();
        expression.children().into_iter().try_for_each(|child| collect(child, is_guarded, calls))
    }

    let mut calls = Vec::new();
    node.apply_expressions(&mut |expression| collect(expression, false, &mut calls).map(|()| TreeNodeRecursion::Continue))
        .map(drop)
}

fn is_sampled(function: &ScalarUDF) -> bool {
    function.inner().downcast_ref::<PythonFunc>().is_some_and(|python| python.spec.function.settings.is_nondeterministic)
}

fn reject_second_sample<T>(name: &str) -> Result<T> {
    plan_err!(
        "`{name}` has `deterministic: false`, and this query could ask it twice for one row; \
         call it once, in the SELECT list of a subquery that is read once, or use a Python table"
    )
}

/// Returns the Python functions that the expressions of an operator call.
pub fn list_python_calls(node: &Arc<dyn ExecutionPlan>) -> Result<Vec<PythonFuncSpec>> {
    let mut calls = Vec::new();
    node.apply_expressions(&mut |expression| {
        expression.apply(|part| {
            let call = part.downcast_ref::<ScalarFunctionExpr>();
            calls.extend(call.and_then(|call| call.fun().inner().downcast_ref::<PythonFunc>()).map(|call| call.spec.clone()));
            Ok(TreeNodeRecursion::Continue)
        })
    })?;
    Ok(calls)
}

/// Rewrites `CASE WHEN …` as `CASE true WHEN …` if it calls Python.
///
/// DataFusion evaluates the conditions of the first form with nulls while planning, to derive nullability.
pub fn keep_case_lazy(expr: Expr) -> Result<Transformed<Expr>> {
    let calls_python = |expr: &Expr| expr.exists(|node| Ok(is_python_call(node)));
    if !calls_python(&expr)? {
        return Ok(Transformed::no(expr));
    }
    expr.transform_up(|node| {
        let has_call = calls_python(&node)?;
        Ok(match node {
            Expr::Case(mut case) if has_call && case.expr.is_none() => {
                case.expr = Some(Box::new(lit(true)));
                Transformed::yes(Expr::Case(case))
            }
            other => Transformed::no(other),
        })
    })
}
