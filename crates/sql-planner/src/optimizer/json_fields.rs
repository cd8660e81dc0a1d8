//! JSON field merging: the calls of `get_json_object`, or of `json_tuple`, on one document share one pass over its text.
//!
//! Within a projection, a filter or an aggregation, each call becomes a field of the same struct of all their results.
//! Common subexpression elimination then computes that struct once.

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Result, ScalarValue};
use datafusion::functions::core::expr_fn::get_field;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::registry::FunctionRegistry;
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::optimizer::optimize_projections::OptimizeProjections;
use datafusion::optimizer::{OptimizerConfig, OptimizerRule};
use sheaf_sql_core::logical_rule::Rule;
use sheaf_sql_core::traversal::{PlanTraversal, TreeTraversal};

use crate::workarounds::functional_dependencies::WithTrueDependencies;

/// The name of the rule that eliminates common subexpressions. It traverses the plan itself.
pub(crate) const SUBEXPRESSION_RULE: &str = "common_sub_expression_eliminate";

/// Merges the calls, and then runs the [`SUBEXPRESSION_RULE`].
#[derive(Debug)]
pub(crate) struct MergeJsonFields(pub(crate) Rule);

impl OptimizerRule for MergeJsonFields {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn rewrite(&self, plan: LogicalPlan, config: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        let has_calls = plan.exists(|node| Ok(!group_calls(node)?.is_empty()))?;
        let Some(functions) = config.function_registry().filter(|_| has_calls) else { return self.0.rewrite(plan, config) };

        // An unused field can no longer be pruned once it is merged.
        let pruned = WithTrueDependencies(Arc::new(OptimizeProjections::new())).rewrite(plan, config)?;
        let merged = pruned.data.transform_up(|node| merge_calls(node, functions))?;
        Ok(Transformed::yes(self.0.rewrite(merged.data, config)?.data))
    }
}

/// Matches a call with a constant path or key. Returns the name of the merged function, the document and that constant.
fn match_call(expr: &Expr) -> Option<(&'static str, &Expr, &Expr)> {
    let Expr::ScalarFunction(call) = expr else { return None };
    let function = match call.name() {
        "get_json_object" | "spark_get_json_object" => "spark_op_json_paths",
        "spark_op_json_tuple" => "spark_op_json_keys",
        _ => return None,
    };
    let [document, selector @ Expr::Literal(ScalarValue::Utf8(Some(_)), _)] = &call.args[..] else { return None };
    (!document.is_volatile()).then_some((function, document, selector))
}

/// The calls of one function on one document.
struct CallGroup {
    function: &'static str,
    document: Expr,
    selectors: Vec<Expr>,
}

/// Returns the groups with several selectors, of which every row needs at least one. Only those are computed once.
fn group_calls(node: &LogicalPlan) -> Result<Vec<CallGroup>> {
    let mut groups: Vec<CallGroup> = Vec::new();
    if !matches!(node, LogicalPlan::Projection(_) | LogicalPlan::Filter(_) | LogicalPlan::Aggregate(_)) {
        return Ok(groups);
    }
    node.apply_expressions_dyn(|expr| add_unconditional_groups(expr, &mut groups))?;
    node.apply_expressions_dyn(|expr| {
        expr.apply(|part| {
            if let Some((index, selector)) = find_group(&groups, part)
                && !groups[index].selectors.contains(selector)
            {
                groups[index].selectors.push(selector.clone());
            }
            Ok(TreeNodeRecursion::Continue)
        })
    })?;
    groups.retain(|group| group.selectors.len() > 1);
    Ok(groups)
}

/// Returns the index of a call's group, and the call's selector.
fn find_group<'e>(groups: &[CallGroup], call: &'e Expr) -> Option<(usize, &'e Expr)> {
    let (function, document, selector) = match_call(call)?;
    Some((groups.iter().position(|group| group.function == function && group.document == *document)?, selector))
}

fn add_unconditional_groups(expr: &Expr, groups: &mut Vec<CallGroup>) -> Result<TreeNodeRecursion> {
    let mut pending = vec![expr];
    while let Some(expr) = pending.pop() {
        expr.apply(|part| {
            if let Some((function, document, _)) = match_call(part).filter(|_| find_group(groups, part).is_none()) {
                groups.push(CallGroup { function, document: document.clone(), selectors: Vec::new() });
            }
            match part {
                Expr::HigherOrderFunction(_) => {}
                _ if !part.short_circuits() => return Ok(TreeNodeRecursion::Continue),
                Expr::BinaryExpr(connective) => pending.push(connective.left.as_ref()),
                Expr::Case(case) => {
                    pending.extend(case.expr.as_deref().or(case.when_then_expr.first().map(|branch| branch.0.as_ref())));
                }
                _ => {}
            }
            Ok(TreeNodeRecursion::Jump)
        })?;
    }
    Ok(TreeNodeRecursion::Continue)
}

fn merge_calls(node: LogicalPlan, functions: &dyn FunctionRegistry) -> Result<Transformed<LogicalPlan>> {
    let groups = group_calls(&node)?;
    if groups.is_empty() {
        return Ok(Transformed::no(node));
    }
    let to_field = |part: Expr| -> Result<Transformed<Expr>> {
        let Some((index, selector)) = find_group(&groups, &part) else { return Ok(Transformed::no(part)) };
        let CallGroup { function, document, selectors } = &groups[index];
        let field = selectors.iter().take_while(|other| *other != selector).count();
        let fields = functions.udf(function)?.call(std::iter::once(document).chain(selectors).cloned().collect());
        Ok(Transformed::yes(get_field(fields, field.to_string())))
    };
    let names = NamePreserver::new(&node);
    let rewrite = |expr: Expr| -> Result<Transformed<Expr>> {
        let name = names.save(&expr);
        Ok(expr.transform_down(to_field)?.update_data(|expr| name.restore(expr)))
    };
    node.map_expressions_dyn(|expr| if matches!(expr, Expr::GroupingSet(_)) { expr.map_children(rewrite) } else { rewrite(expr) })
}
