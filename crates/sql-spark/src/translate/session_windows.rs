//! Session windows: translates `GROUP BY session_window(time, gap)` to window functions below the aggregation.
//!
//! One subquery marks the first and the last row of each session, and a second one copies the marks to the rows between.

use arrow::datatypes::DataType;
use sheaf_sql_functions::values::types::timestamp_type;
use sheaf_sql_spec::error::{SqlResult, reject, unsupported};
use sheaf_sql_syntax::spark::ast::{Call, Expr, ExprKind, Select};

use super::Translator;
use super::arguments::wrong_argument_count;
use super::from::Relation;
use super::generators::{constant_duration, window_bound_type};
use super::scope::{Column, Scope};
use super::value::{Value, join_sql};

/// The name of the function and of its column.
const NAME: &str = "session_window";

fn as_session_window(expr: &Expr) -> Option<&Call> {
    match &expr.kind {
        ExprKind::Call(call) if call.name == NAME => Some(call),
        _ => None,
    }
}

impl Translator<'_> {
    /// Adds its session to each row, if GROUP BY calls `session_window`.
    ///
    /// The session becomes two hidden columns: `session_window`, and one that later calls look up by their arguments.
    pub(super) fn add_session_windows(&mut self, relation: &mut Relation, select: &Select) -> SqlResult<()> {
        let call = select.group_by.iter().find_map(as_session_window).filter(|_| !self.catalog.is_user_function(NAME));
        let Some(call) = call else { return Ok(()) };
        if select.grouping_sets.is_some() || select.group_by.iter().any(|key| matches!(key.kind, ExprKind::Literal(_))) {
            return unsupported("session_window beside grouping sets or positions", "list the other keys by name");
        }
        let [first, last] = self.mark_session_bounds(relation, select, call)?;
        let (_, order) = self.order_events(select, call, Scope::new(&relation.columns, None))?;
        let bounds = [format!("max({}) OVER ({order})", first.sql), format!("min({}) OVER ({order} DESC)", last.sql)];
        let bounds = self.compute_bounds(relation, bounds, "")?;
        let args = self.exprs(&call.args, Scope::new(&relation.columns, None))?;
        let bound_type = window_bound_type(&args[0])?;
        let [start, end] =
            bounds.map(|micros| Value::call("spark_timestamp_micros", &[micros], timestamp_type()).coerce(&bound_type));
        let session = Value::named_struct(vec![("start".to_owned(), start), ("end".to_owned(), end)]);
        let names = [NAME.to_owned(), join_sql(&args)];
        relation.columns.extend(names.map(|name| Column { is_hidden: true, ..Column::new("", name, session.clone()) }));
        Ok(())
    }

    pub(super) fn session_window(&mut self, call: &Call, scope: Scope<'_>) -> SqlResult<Value> {
        let name = join_sql(&self.exprs(&call.args, scope)?);
        match scope.columns.iter().find(|column| column.is_hidden && column.name == name) {
            Some(column) => Ok(column.value.clone()),
            None => reject("this session_window is not a key of GROUP BY", "write GROUP BY key, session_window(time, gap)"),
        }
    }

    /// Returns the start of the session in its first row, and the end in its last row. Both are null in other rows.
    fn mark_session_bounds(&mut self, relation: &mut Relation, select: &Select, call: &Call) -> SqlResult<[Value; 2]> {
        let [_, gap] = &call.args[..] else { return wrong_argument_count(NAME, call.args.len()) };
        let scope = Scope::new(&relation.columns, None);
        let gap = constant_duration(&self.expr(gap, scope)?)?;
        if gap <= 0 {
            return reject("the gap of session_window must be positive", "write one such as '10 minutes'");
        }
        if !self.settings.zone.is_utc() {
            let bound_type = window_bound_type(&self.expr(&call.args[0], scope)?)?;
            self.check_fixed_length(&bound_type, gap, "microseconds")?;
        }
        let (time, order) = self.order_events(select, call, scope)?;
        // Rows that WHERE removes must not connect two sessions.
        let mut filter = format!(" WHERE {time} IS NOT NULL");
        if let Some(condition) = &select.filter {
            filter += &format!(" AND ({})", self.row_filter(condition, scope, "WHERE")?.sql);
        }
        let marks = [
            format!("CASE WHEN {time} - lag({time}) OVER ({order}) <= {gap} THEN NULL ELSE {time} END"),
            format!("CASE WHEN lead({time}) OVER ({order}) - {time} <= {gap} THEN NULL ELSE {time} + {gap} END"),
        ];
        self.compute_bounds(relation, marks, &filter)
    }

    /// Returns the time of a row in microseconds, and the window that sorts the rows of each group by it.
    fn order_events(&mut self, select: &Select, call: &Call, scope: Scope<'_>) -> SqlResult<(String, String)> {
        let time = self.expr(&call.args[0], scope)?;
        let time = time.find_session_cast(&window_bound_type(&time)?, /* is_try */ false, &self.settings).unwrap_or(time);
        let time = format!("spark_unix_micros({})", time.sql);
        let mut keys = Vec::new();
        for key in select.group_by.iter().filter(|key| as_session_window(key).is_none()) {
            keys.push(self.expr(key, scope)?.into_grouping_key()?);
        }
        let partition = if keys.is_empty() { String::new() } else { format!("PARTITION BY {} ", join_sql(&keys)) };
        let order = format!("{partition}ORDER BY {time}");
        Ok((time, order))
    }

    /// Turns the relation into a subquery that also computes two integers, and returns them.
    fn compute_bounds(&mut self, relation: &mut Relation, bounds: [String; 2], filter: &str) -> SqlResult<[Value; 2]> {
        let width = relation.columns.len();
        relation.columns.extend(bounds.map(|sql| Column::new("", "session_bound".to_owned(), Value::new(sql, DataType::Int64))));
        self.wrap_in_subquery(relation, filter)?;
        let computed = relation.columns.split_off(width);
        Ok([0, 1].map(|index| computed[index].value.clone()))
    }
}
