//! Row order in a query that ends with FOR FRAME, which is how the Spark Connect server runs `spark.sql`.
//!
//! A DataFrame has an order, and a subquery has none. Inside such a query, ORDER BY therefore does not sort. Its keys become
//! further columns, which no name and no `*` can see. They pass through projections, filters and the left side of joins.
//! Generators, VALUES, windows and UNION ALL add keys of their own. LIMIT, `collect_list`, `first`, `last` and row IDs follow
//! the keys, as do the ties of windows. DISTINCT, aggregation and the other set operations drop them.
//!
//! The result has the query's columns and then the remaining keys, each labeled as a [`FrameColumn`].

use arrow::datatypes::DataType;
use sheaf_sql_functions::settings::SessionSettings;
use sheaf_sql_spec::error::SqlResult;
use sheaf_sql_spec::frame_column::FrameColumn;
use sheaf_sql_syntax::spark::ast::{ExprKind, Literal, QueryBody, Select};

use super::Translator;
use super::from::Relation;
use super::queries::{Rows, project, project_ordered};
use super::scope::{Column, OrderKey, Scope, print_order};
use super::value::{Value, check_width, widen};
use super::windows::find_definition;

impl Translator<'_> {
    /// Returns the result of FOR FRAME.
    pub(super) fn label_frame(&mut self, rows: Rows) -> SqlResult<Rows> {
        let relation = self.derived_table(rows, None)?;
        let mut columns = Vec::new();
        for column in &relation.columns {
            let label =
                FrameColumn { position: columns.len(), name: &column.name, origin: column.origin.as_deref(), order: None };
            columns.push(Column {
                depends_on_in_subquery: column.depends_on_in_subquery,
                ..Column::new("", label.to_label(), column.value.clone())
            });
        }
        for key in &relation.order {
            let label = FrameColumn { position: columns.len(), name: "", origin: None, order: Some(&key.options) };
            columns.push(Column::new("", label.to_label(), key.value.clone()));
        }
        Ok(project("SELECT", &columns, &relation.sql))
    }

    /// Returns the order of a SELECT without ORDER BY: that of its last window, and then that of its input.
    pub(super) fn inherit_order(&mut self, select: &Select, input: Vec<OrderKey>, scope: Scope<'_>) -> SqlResult<Vec<OrderKey>> {
        let window = select.items.iter().rev().flat_map(|item| item.expr.descendants()).find_map(|expr| match &expr.kind {
            ExprKind::Call(call) => call.window.as_ref(),
            _ => None,
        });
        let mut order = Vec::new();
        if let Some(window) = window {
            let definition = find_definition(window, scope)?;
            order.extend(self.exprs(&definition.partition_by, scope)?.into_iter().map(OrderKey::ascending));
            for key in &definition.order_by {
                order.push(OrderKey { value: self.expr(&key.expr, scope)?, options: key.options() });
            }
        }
        if self.keeps_rows(select) {
            order.extend(input);
        }
        Ok(order)
    }

    /// Returns whether the windows and the items of a SELECT see the rows of its input, and not groups.
    pub(super) fn keeps_rows(&self, select: &Select) -> bool {
        !self.is_aggregation(select) && select.grouping_sets.is_none()
    }

    /// Sorts rows by their keys, for a LIMIT or an OFFSET.
    pub(super) fn apply_order(&mut self, rows: Rows, keeps_keys: bool) -> SqlResult<Rows> {
        let relation = self.derived_table(rows, None)?;
        let kept: &[OrderKey] = if keeps_keys { &relation.order } else { &[] };
        let mut sorted = project_ordered("SELECT", &relation.columns, kept, &relation.sql);
        sorted.sql += &format!(" ORDER BY {}", print_order(&relation.order)?);
        Ok(sorted)
    }

    /// Translates a chain of UNION ALL. Its order is the number of the operand, and then the operand's own order.
    pub(super) fn concatenate(&mut self, operands: &[&QueryBody], outer: Option<&Scope<'_>>) -> SqlResult<Rows> {
        let mut branches: Vec<Relation> = Vec::new();
        for operand in operands {
            let rows = self.body(operand, &[], outer)?;
            branches.push(self.derived_table(rows, None)?);
            widen_branches(&mut branches, &self.settings)?;
        }

        // Keys of the same rank, type and direction share a column, which is null in the other branches.
        let mut slots: Vec<(usize, &OrderKey)> = Vec::new();
        for (rank, key) in branches.iter().flat_map(|branch| branch.order.iter().enumerate()) {
            if !slots.iter().any(|slot| slot.0 == rank && is_compatible(slot.1, key)) {
                slots.push((rank, key));
            }
        }
        slots.sort_by_key(|slot| slot.0);

        let mut selects = branches.iter().zip(0..).map(|(branch, number)| {
            let mut order = vec![OrderKey::ascending(Value::number(number, &DataType::Int64))];
            for &(rank, slot) in &slots {
                let value = match branch.order.get(rank) {
                    Some(key) if is_compatible(slot, key) => key.value.clone(),
                    _ => Value::literal(Literal::Null).coerce(&slot.value.data_type),
                };
                order.push(OrderKey { value, options: slot.options.clone() });
            }
            project_ordered("SELECT", &branch.columns, &order, &branch.sql)
        });
        let mut rows = selects.next().expect("a union has operands");
        for select in selects {
            self.charge(select.sql.len())?;
            rows.sql += &format!(" UNION ALL ({})", select.sql);
        }
        Ok(rows)
    }
}

fn is_compatible(left: &OrderKey, right: &OrderKey) -> bool {
    left.options == right.options && left.value.data_type == right.value.data_type
}

/// Gives the last branch and the earlier ones, which agree with each other, their common types.
fn widen_branches(branches: &mut [Relation], settings: &SessionSettings) -> SqlResult<()> {
    let [first, middle @ .., last] = branches else { return Ok(()) };
    check_width(first.columns.len(), last.columns.len(), "an operand of UNION ALL")?;
    for (index, (left, right)) in first.columns.iter_mut().zip(&mut last.columns).enumerate() {
        let common = widen(&left.value.data_type, &right.value.data_type, "UNION ALL", settings)?;
        left.depends_on_in_subquery |= right.depends_on_in_subquery;
        right.value = right.value.clone().coerce_in(&common, settings);
        if left.value.data_type != common {
            for column in middle.iter_mut().map(|branch| &mut branch.columns[index]).chain([left]) {
                column.value = column.value.clone().coerce_in(&common, settings);
            }
        }
    }
    Ok(())
}
