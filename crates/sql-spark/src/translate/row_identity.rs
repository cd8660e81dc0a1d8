//! The functions that depend on a row's position in Spark: random numbers, row IDs, and unordered `first` and `last`.
//!
//! Rows have no position here. A row is identified by the hash of its values and by its number among its duplicates, as in
//! TABLESAMPLE. Where Spark uses the order of arrival, rows are ordered by their values.

use arrow::datatypes::DataType;
use sheaf_sql_functions::values::intervals::is_interval;
use sheaf_sql_functions::values::types::contains_type;
use sheaf_sql_spec::error::{SqlResult, reject};
use sheaf_sql_syntax::spark::ast::{Call, Expr, ExprKind, Literal, QueryBody, Select, SortKey, TableSource};
use sheaf_sql_syntax::spark::{ROW_FUNCTIONS, is_listed, is_same_name};
use sheaf_table_spec::UUID_SEED;

use super::Translator;
use super::arguments::{check_plain, wrong_argument_count};
use super::from::Relation;
use super::generators::GENERATORS;
use super::scope::{Column, OrderKey, Scope, print_order};
use super::value::{Value, join_sql};

pub(super) const FIRST_AND_LAST: &str = "first first_value last last_value";
const ROW_ID: &str = "monotonically_increasing_id";

/// Returns the calls of the listed functions, each with its offset in the query.
fn find_calls<'a>(exprs: impl IntoIterator<Item = &'a Expr>, names: &str) -> Vec<(usize, &'a Call)> {
    let parts = exprs.into_iter().flat_map(Expr::descendants);
    let calls = parts.filter_map(|expr| match &expr.kind {
        ExprKind::Call(call) if is_listed(names, &call.name) => Some((expr.span.start, &**call)),
        _ => None,
    });
    calls.collect()
}

fn hidden_name(offset: usize) -> String {
    format!("__call_at_{offset}")
}

/// Returns the value that [`Translator::add_row_functions`] prepared for an expression.
pub(super) fn find_row_function(expr: &Expr, scope: Scope<'_>) -> Option<Value> {
    // A lambda would need a value for each element.
    if !scope.variables.is_empty() || !matches!(&expr.kind, ExprKind::Call(call) if is_listed(ROW_FUNCTIONS, &call.name)) {
        return None;
    }
    let name = hidden_name(expr.span.start);
    scope.columns.iter().rfind(|column| column.is_hidden && column.name == name).map(|column| column.value.clone())
}

/// Names the first table of a SELECT and its depth. As part of the row hash, it makes a sample of a sample independent.
fn describe_source(select: &Select) -> String {
    let mut body = match select.from.as_ref().map(|from| &from.first.source) {
        Some(TableSource::Named(name)) => return name.to_lowercase(),
        Some(TableSource::Query(query)) => &query.body,
        _ => return String::new(),
    };
    loop {
        body = match body {
            QueryBody::Select(inner) => return format!("({})", describe_source(inner)),
            QueryBody::Nested(query) => &query.body,
            QueryBody::SetOperations(first, _) => &**first,
        };
    }
}

fn hash_row(salt: &str, columns: &[Column]) -> Value {
    let mut args = vec![Value::number(0, &DataType::Int64), Value::string(salt)];
    for value in columns.iter().map(|column| column.value.clone()) {
        args.push(match value.data_type.clone() {
            other if contains_type(&other, |part| is_interval(part) || matches!(part, DataType::Map(..))) => {
                value.coerce(&DataType::Utf8)
            }
            DataType::List(_) | DataType::Struct(_) | DataType::Binary | DataType::Decimal128(..) => {
                Value::call("spark_xxhash64", &[value], DataType::Int64)
            }
            _ => value,
        });
    }
    Value::call("hash_random", &args, DataType::Float64)
}

/// Returns sort keys that order rows by their values. Nested values only break ties, through their hash.
fn order_by_values(columns: &[Column]) -> String {
    let (nested, flat): (Vec<Column>, Vec<Column>) =
        columns.iter().cloned().partition(|column| column.value.data_type.is_nested() || column.value.data_type.is_null());
    let mut keys: Vec<Value> = flat.into_iter().map(|column| column.value).collect();
    if keys.is_empty() || !nested.is_empty() {
        keys.push(hash_row("", &nested));
    }
    join_sql(&keys)
}

impl Translator<'_> {
    /// Adds a hidden column for each call of [`ROW_FUNCTIONS`] that Spark evaluates once per row of the FROM clause.
    pub(super) fn add_row_functions(&mut self, relation: &mut Relation, select: &Select, order_by: &[SortKey]) -> SqlResult<()> {
        let items = select.items.iter().map(|item| &item.expr);
        let mut calls = find_calls(&select.filter, ROW_FUNCTIONS);
        let has_random_filter = !calls.is_empty();
        if !self.is_aggregation(select) && find_calls(items.clone(), &format!("{GENERATORS} window")).is_empty() {
            calls.extend(find_calls(items.chain(&select.qualify).chain(order_by.iter().map(|key| &key.expr)), ROW_FUNCTIONS));
        }
        calls.retain(|(_, call)| !self.catalog.is_user_function(&call.name));
        let Some((_, first_call)) = calls.first() else { return Ok(()) };
        self.row_functions.push(first_call.name.clone());

        // Append the hash, the number among duplicates and, if it is needed, the row ID.
        let width = relation.columns.len();
        let hash = hash_row(&describe_source(select), &relation.columns);
        let hash = self.append_hidden(relation, "__row_hash", hash)?;
        self.append_hidden(relation, "__duplicate", number_rows(&format!("PARTITION BY {hash} ORDER BY {hash}")))?;
        if calls.iter().any(|(_, call)| call.name == ROW_ID) {
            let keys =
                self.assume_order(ROW_ID, &relation.order, relation.is_sorted, "write row_number() OVER (ORDER BY key)")?;
            let id = number_rows(&format!("ORDER BY {keys}{}", order_by_values(&relation.columns)));
            self.append_hidden(relation, "__row_id", id)?;
        }
        let identity: Vec<Value> = relation.columns.drain(width..).map(|column| column.value).collect();

        for (offset, call) in calls {
            check_plain(call)?;
            let value = if call.name == ROW_ID && call.args.is_empty() {
                identity[2].clone()
            } else {
                // The rows that pass a random filter get new numbers, even from the same seed.
                let is_after_filter = has_random_filter && !select.filter_span.contains(&offset);
                let seed = self.seed(call, offset).map_err(|e| e.at(offset))?;
                draw(&call.name, &format!("{seed}, {}, {is_after_filter}", join_sql(&identity[..2])))
            };
            self.charge(value.sql.len())?;
            relation.columns.push(Column { is_hidden: true, ..Column::new("", hidden_name(offset), value) });
        }
        Ok(())
    }

    /// Computes a further column in a subquery, and returns the SQL that refers to it.
    fn append_hidden(&mut self, relation: &mut Relation, name: &str, value: Value) -> SqlResult<String> {
        relation.columns.push(Column { is_hidden: true, ..Column::new("", name.to_owned(), value) });
        self.wrap_in_subquery(relation, "")?;
        Ok(relation.columns[relation.columns.len() - 1].value.sql.clone())
    }

    /// Returns the seed of a call. Each call without one gets its own, from the text of the query. UUIDs that are stored also
    /// depend on their statement.
    fn seed(&mut self, call: &Call, offset: usize) -> SqlResult<String> {
        let text_seed = self.text_hash.wrapping_add(offset as u64) & (u64::MAX >> 1);
        match &call.args[..] {
            [] if call.name == "uuid" && self.catalog.parameter_type(UUID_SEED).is_some() => {
                Ok(format!("{text_seed}, ${UUID_SEED}"))
            }
            [] => Ok(text_seed.to_string()),
            [Expr { kind: ExprKind::Literal(Literal::Null), .. }] if call.name != ROW_ID => Ok("0".to_owned()),
            [seed] if call.name != ROW_ID => self.row_count(seed, &format!("the seed of {}", call.name)),
            args => wrong_argument_count(&call.name, args.len()),
        }
    }

    /// Returns the ORDER BY for `first` or `last` without one. All such calls of a SELECT share it, and so pick the same row.
    pub(super) fn implicit_order(&mut self, name: &str, scope: Scope<'_>) -> SqlResult<String> {
        let hint =
            format!("write {name}(x ORDER BY time), min_by(x, time) or max_by(x, time), or any_value(x) if any row will do");
        let keys = self.assume_order(name, scope.order, scope.has_sorted_input, &hint)?;
        let mut columns = scope.columns.to_vec();
        // Only the arguments decide, so that a feature does not come to depend on the label.
        if let Some(select) = scope.select {
            let calls = find_calls(select.items.iter().map(|item| &item.expr).chain(&select.having), FIRST_AND_LAST);
            let unordered = calls.into_iter().filter(|(_, call)| call.window.is_none() && call.within_group.is_empty());
            let parts: Vec<&Expr> = unordered.flat_map(|(_, call)| &call.args).flat_map(Expr::descendants).collect();
            self.charge(parts.len() * columns.len() / 8)?;
            columns.retain(|column| {
                parts.iter().any(|part| match &part.kind {
                    ExprKind::Name(names) => names.iter().any(|name| is_same_name(name, &column.name)),
                    other => matches!(other, ExprKind::Star { .. }),
                })
            });
        }
        Ok(format!(" ORDER BY {keys}{}", order_by_values(&columns)))
    }

    /// Returns the sort keys that precede the rows' values. Without any, records that a function orders rows by their values,
    /// or rejects it if the query itself gives them another order.
    fn assume_order(&mut self, name: &str, order: &[OrderKey], is_sorted: bool, hint: &str) -> SqlResult<String> {
        if !order.is_empty() {
            return Ok(format!("{}, ", print_order(order)?));
        }
        if is_sorted || self.has_positional_rows {
            let source = if is_sorted { "a subquery or view" } else { "VALUES or of a generator" };
            return reject(format!("{name} does not keep the order of {source}"), hint);
        }
        self.orders_by_values = true;
        Ok(String::new())
    }
}

/// Numbers the rows of a window from 0.
fn number_rows(window: &str) -> Value {
    Value::new(format!("(CAST(row_number() OVER ({window}) AS BIGINT) - 1)"), DataType::Int64)
}

/// Returns the value of a random function. `key` has the arguments of `hash_random` that identify the seed and the row.
fn draw(name: &str, key: &str) -> Value {
    let uniform = |stream: u8| format!("hash_random({key}, {stream})");
    match name {
        // The Box-Muller transform.
        "randn" => Value::new(
            format!("(spark_sqrt(-2 * spark_ln(1 - {})) * spark_cos(2 * spark_pi() * {}))", uniform(1), uniform(2)),
            DataType::Float64,
        ),
        // A digest in the format of version 4.
        "uuid" => {
            let digest = format!("spark_md5(spark_concat_ws(' ', {key}))");
            let groups = "^(.{8})(.{4}).(.{3}).(.{3})";
            Value::new(format!("spark_regexp_replace({digest}, '{groups}', '$1-$2-4$3-8$4-')"), DataType::Utf8)
        }
        _ => Value::new(uniform(0), DataType::Float64),
    }
}
