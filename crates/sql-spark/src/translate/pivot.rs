//! Translates PIVOT to filtered aggregates, and UNPIVOT to a lateral join, with Spark's column names and nulls.

use arrow::datatypes::DataType;
use sheaf_sql_spec::error::{SqlResult, reject, unsupported};
use sheaf_sql_syntax::spark::ast::{Expr, ExprKind, Literal, Pivot, SelectItem, Unpivot};

use super::Translator;
use super::column_names::{describe, output_name};
use super::conditionals::{only_if, test_null};
use super::from::{Relation, check_column_count, rename};
use super::generators::stack_rows;
use super::predicates::{compare, connect};
use super::queries::project;
use super::scope::{Column, Scope, Usage, to_columns, unknown_column};
use super::value::{Value, check_width, join_sql};

/// Returns the columns that the clause does not read.
fn unused_columns(relation: &Relation, usage: &Usage) -> Vec<Column> {
    let is_unused = |column: &&Column| !column.is_hidden && !usage.columns.contains(&(column.table.clone(), column.name.clone()));
    relation.columns.iter().filter(is_unused).cloned().collect()
}

/// Returns the name of the column for one value of PIVOT.
fn value_name(item: &SelectItem) -> SqlResult<String> {
    let to_text = |value: &Expr| match &value.kind {
        ExprKind::Literal(Literal::Null) => Ok("null".to_owned()),
        ExprKind::Literal(Literal::Temporal(text, DataType::Date32)) if text.len() == 10 => Ok(text.clone()),
        ExprKind::Literal(Literal::Boolean(_) | Literal::Number(..) | Literal::String(_)) => Ok(describe(&[], value)),
        _ => unsupported("a computed PIVOT value without an alias", "add AS name"),
    };
    match (item.aliases.first(), &item.expr.kind) {
        (Some(alias), _) => Ok(alias.clone()),
        (None, ExprKind::Row(values)) => {
            Ok(format!("{{{}}}", values.iter().map(to_text).collect::<SqlResult<Vec<_>>>()?.join(", ")))
        }
        (None, _) => to_text(&item.expr),
    }
}

impl Translator<'_> {
    pub(super) fn pivot(&mut self, input: &Relation, pivot: &Pivot) -> SqlResult<Relation> {
        let scope = Scope { has_sorted_input: input.is_sorted, order: &input.order, ..Scope::new(&input.columns, None) };
        self.usage = Usage::default();
        let mut keys = Vec::new();
        for name in pivot.columns.chunks(1) {
            keys.push(self.resolve(name, scope)?.ok_or_else(|| unknown_column(&input.columns, name))?);
        }
        // If all aggregates are numbers or booleans, Spark gives null for a value without rows, even for count.
        let mut is_null_without_rows = true;
        for aggregate in &pivot.aggregates {
            let (value, usage) = self.tracked_expr(&aggregate.expr, scope)?;
            if !usage.has_aggregate {
                return reject(
                    format!("`{}` in PIVOT is not an aggregate", describe(&input.columns, &aggregate.expr)),
                    "apply a function such as sum or max",
                );
            }
            is_null_without_rows &= value.data_type.is_numeric() || value.data_type == DataType::Boolean;
        }
        let mut columns = unused_columns(input, &self.usage);
        for column in &mut columns {
            column.value = column.value.clone().into_grouping_key()?;
        }
        let groups: Vec<Value> = columns.iter().map(|column| column.value.clone()).collect();
        for item in &pivot.values {
            let (values, mut tests) = (self.exprs(item.expr.row_items(), Scope::default())?, Vec::new());
            check_width(keys.len(), values.len(), "a value of PIVOT")?;
            for (key, value) in keys.iter().zip(values) {
                tests.push(compare("<=>", key.clone(), self.cast(value, &key.data_type, /* is_try */ false)?, &self.settings)?);
            }
            let filter = connect("AND", &tests).sql;
            for aggregate in &pivot.aggregates {
                let (mut name, mut value) =
                    (value_name(item)?, self.expr(&aggregate.expr, Scope { pivot_filter: Some(&filter), ..scope })?);
                if pivot.aggregates.len() > 1 {
                    name = format!(
                        "{name}_{}",
                        aggregate.aliases.first().cloned().unwrap_or_else(|| describe(&input.columns, &aggregate.expr))
                    );
                }
                let is_null_already = matches!(&aggregate.expr.kind, ExprKind::Call(call) if matches!(call.name.as_str(), "sum" | "avg" | "min" | "max"));
                if is_null_without_rows && !is_null_already {
                    value = only_if(Value::boolean(format!("bool_or({filter})")), value)?;
                }
                columns.push(Column::new("", name, value));
                check_column_count(&columns)?;
            }
        }
        let mut rows = project("SELECT", &columns, &input.sql);
        if !groups.is_empty() {
            rows.sql += &format!(" GROUP BY {}", join_sql(&groups));
        }
        self.derived_table(rows, pivot.alias.as_ref())
    }

    pub(super) fn unpivot(&mut self, mut input: Relation, unpivot: &Unpivot) -> SqlResult<Relation> {
        self.usage = Usage::default();
        let mut stacked = Vec::new();
        for group in &unpivot.groups {
            let names =
                || group.expr.row_items().iter().map(|column| output_name(&input.columns, column)).collect::<Vec<_>>().join("_");
            let mut row = self.exprs(group.expr.row_items(), Scope::new(&input.columns, None))?;
            check_width(unpivot.value_names.len(), row.len(), "a group of UNPIVOT")?;
            row.insert(0, Value::string(&group.aliases.first().cloned().unwrap_or_else(names)));
            stacked.push(row);
        }
        let mut columns = unused_columns(&input, &self.usage);
        let (row, _) = self.unnest(
            &mut input.sql,
            &stack_rows(stacked, "UNPIVOT", &self.settings)?,
            /* is_outer */ false,
            /* has_position */ false,
        )?;
        let names = [std::slice::from_ref(&unpivot.label_name), unpivot.value_names.as_slice()].concat();
        let generated = rename(to_columns(row.fields()), "", &names)?;
        let tests: Vec<Value> = generated[1..].iter().map(|column| test_null(&column.value, /* is_negated */ true)).collect();
        columns.extend(generated);
        let mut rows = project("SELECT", &columns, &input.sql);
        if !unpivot.includes_nulls {
            rows.sql += &format!(" WHERE {}", connect("OR", &tests).sql);
        }
        self.derived_table(rows, unpivot.alias.as_ref())
    }
}
