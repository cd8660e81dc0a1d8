//! Translates comparisons, AND, OR, IN and LIKE.

use arrow::datatypes::DataType;
use sheaf_sql_functions::settings::SessionSettings;
use sheaf_sql_functions::values::types::{list_of, struct_of};
use sheaf_sql_spec::error::SqlResult;
use sheaf_sql_syntax::spark::ast::{Expr, ExprKind, Like, Query};

use super::Translator;
use super::scope::{Scope, Usage};
use super::value::{Form, Value, check_width, join_sql, unify, widen};

/// Returns the type with its struct fields named by position, because comparisons ignore their names.
fn without_field_names(data_type: &DataType) -> DataType {
    match data_type {
        DataType::List(item) => list_of(without_field_names(item.data_type())),
        DataType::Struct(fields) => struct_of(
            fields
                .iter()
                .enumerate()
                .map(|(index, field)| (format!("col{index}"), without_field_names(field.data_type())))
                .collect(),
        ),
        other => other.clone(),
    }
}

fn is_number_literal(value: &Value) -> bool {
    value.data_type.is_numeric() && matches!(value.form, Form::Literal(_))
}

/// Converts values to one type in which the default dialect compares them as Spark does.
fn to_comparable(values: Vec<Value>, place: &str, settings: &SessionSettings) -> SqlResult<Vec<Value>> {
    if !values.iter().any(|value| value.data_type.is_nested()) {
        // Two NaNs are equal whatever their bits are.
        let may_compare_nans = values.iter().filter(|value| !is_number_literal(value)).count() > 1;
        let values = unify(values, place, settings)?;
        return Ok(if may_compare_nans { values.into_iter().map(Value::normalize_float).collect() } else { values });
    }
    let common = values
        .iter()
        .try_fold(DataType::Null, |common, value| widen(&common, &without_field_names(&value.data_type), place, settings))?;
    values.into_iter().map(|value| value.coerce_in(&common, settings).into_sort_key()).collect()
}

/// Returns the type as which a string or a Boolean is compared with another type when ANSI mode is off.
fn find_legacy_comparison_type(operator: &str, side: &DataType, other: &DataType) -> Option<DataType> {
    use DataType as T;
    match (side, other) {
        (T::Utf8, T::Decimal128(_, 1..)) => Some(T::Float64),
        (T::Utf8, T::Boolean | T::Binary | T::Date32 | T::Timestamp(..)) => Some(other.clone()),
        (T::Utf8, _) if other.is_numeric() => Some(other.clone()),
        (T::Boolean, _) if other.is_numeric() && matches!(operator, "=" | "<=>") => Some(other.clone()),
        _ => None,
    }
}

pub(super) fn compare(operator: &str, left: Value, right: Value, settings: &SessionSettings) -> SqlResult<Value> {
    let adapt = |side: Value, other: &Value| match find_legacy_comparison_type(operator, &side.data_type, &other.data_type) {
        Some(target) if settings.is_legacy => side.coerce_in(&target, settings),
        _ => side,
    };
    let left = adapt(left, &right);
    let right = adapt(right, &left);

    let has_decimal = left.data_type.is_decimal() || right.data_type.is_decimal();
    let sides = [left, right].map(|side| if has_decimal && side.as_integer().is_some() { side.into_decimal() } else { side });
    // A file may hold a NaN with a sign, which would be less than all numbers.
    let is_range_test = !matches!(operator, "=" | "<=>") && sides.iter().any(is_number_literal);
    let sides = if is_range_test { sides.map(Value::normalize_float) } else { sides };
    let sides = to_comparable(sides.into(), &format!("`{operator}`"), settings)?;
    Ok(Value::boolean(format!(
        "({} {} {})",
        sides[0].sql,
        if operator == "<=>" { "IS NOT DISTINCT FROM" } else { operator },
        sides[1].sql
    )))
}

pub(super) fn negate(condition: &Value) -> Value {
    Value::boolean(format!("(NOT {})", condition.sql))
}

/// Joins one or more conditions with AND or OR.
pub(super) fn connect(operator: &str, conditions: &[Value]) -> Value {
    let terms: Vec<&str> = conditions.iter().map(|condition| condition.sql.as_str()).collect();
    Value::boolean(if let [only] = terms[..] { only.to_owned() } else { format!("({})", terms.join(&format!(" {operator} "))) })
}

fn needs_guard(usage: &Usage) -> bool {
    usage.may_fail && !usage.spans_queries
}

impl Translator<'_> {
    /// Translates AND or OR.
    ///
    /// Spark skips the remaining operands of a row once its result is known, so `n <> 0 AND 1 / n > 2` never fails. The
    /// operands that may fail therefore move into one CASE, behind tests of the earlier ones.
    pub(super) fn connective(&mut self, operator: &str, operands: &[Expr], scope: Scope<'_>) -> SqlResult<Value> {
        let (mut terms, mut guarded, mut exits, mut needed_exits) = (Vec::new(), Vec::new(), Vec::new(), 0);
        let decided = operator == "OR";
        for operand in operands {
            let (value, usage) = self.tracked_expr(operand, scope)?;
            let value = value.into_boolean(operator)?;
            let exit = format!("WHEN {} IS {decided} THEN {decided}", value.sql);
            if needs_guard(&usage) && !exits.is_empty() {
                needed_exits = exits.len();
                guarded.push(value);
            } else {
                terms.push(value);
            }
            if !usage.spans_queries {
                exits.push(exit);
            }
        }
        if !guarded.is_empty() {
            terms.push(Value::boolean(format!(
                "CASE {} ELSE {} END",
                exits[..needed_exits].join(" "),
                connect(operator, &guarded).sql
            )));
        }
        Ok(connect(operator, &terms))
    }

    /// Translates WHERE, ON, HAVING or QUALIFY.
    ///
    /// The conjuncts stay separate, so that each can be pushed down, or dropped in scoring if it reads the label. Those that
    /// end up in one filter are short-circuited when it runs. A condition over two tables becomes part of a join instead,
    /// and is guarded here by the earlier conjuncts that read no other columns.
    pub(super) fn row_filter(&mut self, condition: &Expr, scope: Scope<'_>, place: &str) -> SqlResult<Value> {
        let (mut earlier, mut terms) = (Vec::<(Value, Usage)>::new(), Vec::new());
        for conjunct in condition.conjuncts() {
            let (value, usage) = self.tracked_expr(conjunct, Scope { is_filter: true, ..scope })?;
            let value = value.into_boolean(place).map_err(|e| e.at(conjunct.span.start))?;
            let has_two_tables = usage.columns.first().map(|column| &column.0) != usage.columns.last().map(|column| &column.0);
            let is_join_key = has_two_tables && matches!(conjunct.kind, ExprKind::Binary("=" | "<=>", ..));
            let mut term = value.clone();
            if needs_guard(&usage) && (has_two_tables || place == "ON") && !is_join_key {
                let guards = earlier.iter().filter(|(_, other)| !other.spans_queries && other.columns.is_subset(&usage.columns));
                let exits: Vec<String> = guards.map(|(guard, _)| format!("WHEN {} IS FALSE THEN false", guard.sql)).collect();
                if !exits.is_empty() {
                    term = Value::boolean(format!("CASE {} ELSE {} END", exits.join(" "), value.sql));
                }
            }
            self.charge(term.sql.len() + earlier.len())?;
            terms.push(term);
            earlier.push((value, usage));
        }
        Ok(connect("AND", &terms))
    }

    pub(super) fn in_list(&mut self, value: &Expr, items: &[Expr], scope: Scope<'_>) -> SqlResult<Value> {
        let mut values = vec![self.expr(value, scope)?];
        values.extend(self.exprs(items, scope)?);
        let values = to_comparable(values, "IN", &self.settings)?;
        Ok(Value::boolean(format!("({} IN ({}))", values[0].sql, join_sql(&values[1..]))))
    }

    pub(super) fn in_query(&mut self, value: &Expr, query: &Query, scope: Scope<'_>) -> SqlResult<Value> {
        let (values, rows) = (
            self.exprs(value.row_items(), Scope { is_filter: false, is_negated: false, ..scope })?,
            self.query(query, Some(&scope))?,
        );
        check_width(values.len(), rows.columns.len(), "the subquery of IN")?;
        let (mut subquery, mut relation, mut keys) = (rows.sql.clone(), self.derived_table(rows, None)?, Vec::new());
        for (value, column) in values.into_iter().zip(&mut relation.columns) {
            let mut sides = to_comparable(vec![value, column.value.clone()], "IN", &self.settings)?;
            column.value = sides.remove(1);
            keys.extend(sides);
        }
        if relation.columns.iter().any(|column| !matches!(column.value.form, Form::Column(_))) {
            subquery = relation.into_rows().sql;
        }
        self.has_in_subquery |= !scope.is_filter;
        let test = format!("(({}) IN ({subquery}))", join_sql(&keys));
        // Where standard SQL gives null, Spark gives false, for both IN and NOT IN. A filter cannot tell the difference.
        Ok(Value::boolean(if scope.is_filter {
            test
        } else {
            format!("({test} IS {})", if scope.is_negated { "NOT FALSE" } else { "TRUE" })
        }))
    }

    pub(super) fn like(&mut self, like: &Like, scope: Scope<'_>) -> SqlResult<Value> {
        let (value, mut tests) = (self.expr(&like.value, scope)?, Vec::new());
        for pattern in &like.patterns {
            let pattern = self.expr(pattern, scope)?;
            let is_simple = like.escape.is_none() && pattern.as_string().is_some_and(|text| !text.contains('\\'));
            let test = if like.function == "like" && is_simple && value.data_type == DataType::Utf8 {
                Value::boolean(format!("({} LIKE {})", value.sql, pattern.sql))
            } else {
                let args: Vec<Value> =
                    [value.clone(), pattern].into_iter().chain(like.escape.as_deref().map(Value::string)).collect();
                self.typed_call(&format!("spark_{}", like.function), &args)?
            };
            self.charge(test.sql.len())?;
            tests.push(if like.is_negated { negate(&test) } else { test });
        }
        Ok(connect(if like.needs_all { "AND" } else { "OR" }, &tests))
    }
}
