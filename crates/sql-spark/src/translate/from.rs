//! Translates the FROM clause: tables, inline tables, table functions and joins.

use arrow::datatypes::DataType;
use sheaf_errors::ErrorCode;
use sheaf_sql_functions::settings::SessionSettings;
use sheaf_sql_functions::values::types::canonical_type;
use sheaf_sql_spec::error::{SqlError, SqlResult, reject, unsupported};
use sheaf_sql_syntax::spark::ast::{
    Expr, ExprKind, FromClause, FromStep, Join, JoinCondition, Literal, Table, TableAlias, TableSource,
};
use sheaf_sql_syntax::spark::is_same_name;
use sheaf_sql_syntax::with_stack;
use sheaf_table_spec::quote_identifier;
use sheaf_table_spec::wildcard_table::{TABLE_SUFFIX, find_prefix};

use super::Translator;
use super::arguments::{check_plain, constant_integer};
use super::conditionals::coalesce;
use super::predicates::{compare, connect};
use super::queries::{OutputColumn, Rows, project_ordered};
use super::scope::{Column, OrderKey, Scope, require_column, suggest};
use super::value::{Form, Value, check_width, join_sql, unify_rows};

/// The maximum number of columns of a FROM clause or a select list, as in the default dialect.
pub(super) const MAX_COLUMNS: usize = 20_000;

/// A translated FROM clause. Its SQL is empty if the query has none.
#[derive(Default)]
pub(super) struct Relation {
    pub sql: String,
    pub columns: Vec<Column>,
    /// Whether the rows come from a subquery with ORDER BY.
    pub is_sorted: bool,
    /// The keys of the [row order](super::row_order).
    pub order: Vec<OrderKey>,
}

impl Relation {
    /// Returns the query that selects the visible columns.
    pub fn into_rows(mut self) -> Rows {
        self.columns.retain(|column| !column.is_hidden);
        Rows { is_sorted: self.is_sorted, ..project_ordered("SELECT", &self.columns, &self.order, &self.sql) }
    }
}

pub(super) fn check_column_count(columns: &[Column]) -> SqlResult<()> {
    if columns.len() > MAX_COLUMNS {
        return reject(format!("the query has more than {MAX_COLUMNS} columns in one clause"), "select fewer columns");
    }
    Ok(())
}

/// Gives columns a qualifier and, unless `names` is empty, new names.
pub(super) fn rename(mut columns: Vec<Column>, table: &str, names: &[String]) -> SqlResult<Vec<Column>> {
    if !names.is_empty() {
        check_width(columns.len(), names.len(), "the list of aliases")?;
    }
    for (index, column) in columns.iter_mut().enumerate() {
        table.clone_into(&mut column.table);
        if let Some(name) = names.get(index) {
            column.name.clone_from(name);
        }
    }
    Ok(columns)
}

/// Returns the value of the column that `sql` refers to. Spark reads an unsigned integer as the next wider signed type.
pub(super) fn read_column(sql: String, name: String, stored_type: &DataType) -> Value {
    let value = Value { sql, data_type: canonical_type(stored_type), form: Form::Column(name) };
    match stored_type {
        DataType::UInt64 => value.native_cast(&DataType::Decimal128(20, 0)),
        DataType::UInt8 | DataType::UInt16 | DataType::UInt32 => value.native_cast(&value.data_type),
        _ => value,
    }
}

impl Translator<'_> {
    pub(super) fn relation(&mut self, from: &FromClause, outer: Option<&Scope<'_>>) -> SqlResult<Relation> {
        let mut relation = self.table(&from.first, outer)?;
        for step in &from.steps {
            match step {
                FromStep::Join(join) => self.join(&mut relation, join, outer).map_err(|e| e.at(join.table.offset))?,
                FromStep::LateralView { generator, is_outer, alias } => {
                    let columns = self.generate(
                        &mut relation.sql,
                        &mut relation.order,
                        generator,
                        *is_outer,
                        Scope::new(&relation.columns, outer),
                    )?;
                    relation.columns.extend(rename(columns, &alias.name, &alias.columns)?);
                }
                FromStep::Pivot(pivot) => relation = self.pivot(&relation, pivot)?,
                FromStep::Unpivot(unpivot) => relation = self.unpivot(relation, unpivot)?,
            }
            self.charge(relation.sql.len())?;
            check_column_count(&relation.columns)?;
        }
        Ok(relation)
    }

    /// Returns a table of one row.
    pub(super) fn single_row(&mut self) -> String {
        format!("(SELECT 1 AS single_row) AS {}", quote_identifier(&self.aliases.add("single_row")))
    }

    pub(super) fn derived_table(&mut self, rows: Rows, alias: Option<&TableAlias>) -> SqlResult<Relation> {
        self.bind(Rows { sql: format!("({})", rows.sql), ..rows }, "", alias)
    }

    /// Turns the relation into a subquery that computes its columns and ends with `filter`. The columns keep their names.
    pub(super) fn wrap_in_subquery(&mut self, relation: &mut Relation, filter: &str) -> SqlResult<()> {
        let mut rows = project_ordered("SELECT", &relation.columns, &relation.order, &relation.sql);
        rows.sql += filter;
        let Relation { sql, columns, order, .. } = self.derived_table(rows, None)?;
        relation.sql = sql;
        relation.order = order;
        for (column, computed) in relation.columns.iter_mut().zip(columns) {
            column.value = computed.value;
        }
        Ok(())
    }

    /// Gives a table a unique alias, and brings its columns into scope.
    fn bind(&mut self, table: Rows, name: &str, alias: Option<&TableAlias>) -> SqlResult<Relation> {
        let name = alias.map_or(name, |alias| &alias.name);
        let sql_alias = quote_identifier(&self.aliases.add(if name.is_empty() { "subquery" } else { name }));
        self.charge(table.columns.iter().map(|column| sql_alias.len() + column.sql_name.len()).sum())?;
        self.has_in_subquery |= table.columns.iter().any(|column| column.depends_on_in_subquery);
        let to_column = |column: OutputColumn| {
            let sql = format!("{sql_alias}.{}", quote_identifier(&column.sql_name));
            let value = read_column(sql, column.sql_name, &column.data_type);
            let origin = column.origin.or_else(|| self.is_in_frame.then(|| column.name.clone()));
            Column { origin, depends_on_in_subquery: column.depends_on_in_subquery, ..Column::new("", column.name, value) }
        };
        let order =
            table.order.into_iter().map(|(column, options)| OrderKey { value: to_column(column).value, options }).collect();
        let columns =
            rename(table.columns.into_iter().map(to_column).collect(), name, alias.map_or(&[][..], |alias| &alias.columns))?;
        Ok(Relation { sql: format!("{} AS {sql_alias}", table.sql), columns, is_sorted: table.is_sorted, order })
    }

    fn table(&mut self, table: &Table, outer: Option<&Scope<'_>>) -> SqlResult<Relation> {
        let mut relation = with_stack(|| self.table_source(table, outer)).map_err(|e| e.at(table.offset))?;
        if let Some((percentage, seed)) = &table.sample {
            relation.sql += &format!(" TABLESAMPLE ({percentage} PERCENT)");
            relation.sql.extend(seed.iter().map(|seed| format!(" REPEATABLE ({seed})")));
        }
        Ok(relation)
    }

    fn table_source(&mut self, table: &Table, outer: Option<&Scope<'_>>) -> SqlResult<Relation> {
        let alias = table.alias.as_ref();
        let rows = match &table.source {
            TableSource::Named(name) => {
                let mut relation = self.bind(self.find_table(name)?, name, alias)?;
                if find_prefix(name).is_some() {
                    relation.columns.iter_mut().for_each(|column| column.is_hidden = column.name == TABLE_SUFFIX);
                }
                return Ok(relation);
            }
            TableSource::Query(query) => self.query(query, outer)?,
            TableSource::Values(rows) => self.inline_table(rows, Scope::new(&[], outer))?,
            TableSource::Joined(from) => {
                let relation = self.relation(from, outer)?;
                if alias.is_none() && table.sample.is_none() {
                    let is_join = matches!(from.steps.last(), Some(FromStep::Join(_) | FromStep::LateralView { .. }));
                    return Ok(if is_join { Relation { sql: format!("({})", relation.sql), ..relation } } else { relation });
                }
                relation.into_rows()
            }
            TableSource::Function(call) if call.name == "range" => {
                check_plain(call)?;
                // A fourth argument is the number of partitions.
                let bounds = &call.args[..if call.args.len() == 4 { 3 } else { call.args.len() }];
                let bounds =
                    bounds.iter().map(|bound| self.row_count(bound, "an argument of range")).collect::<SqlResult<Vec<_>>>()?;
                let sql = format!("SELECT id FROM range({}) AS numbers(id)", bounds.join(", "));
                Rows { sql, columns: vec![OutputColumn::new("id", DataType::Int64)], is_sorted: false, order: Vec::new() }
            }
            TableSource::Function(call) => {
                let mut sql = String::new();
                let mut order = Vec::new();
                let columns = self.generate(&mut sql, &mut order, call, /* is_outer */ false, Scope::new(&[], outer))?;
                project_ordered("SELECT", &columns, &order, &sql)
            }
        };
        self.derived_table(rows, alias)
    }

    /// Translates a constant integer or an integer parameter.
    pub(super) fn row_count(&mut self, expr: &Expr, place: &str) -> SqlResult<String> {
        if let ExprKind::Parameter(name) = &expr.kind
            && self.expr(expr, Scope::default())?.data_type.is_integer()
        {
            return Ok(format!("${name}"));
        }
        Ok(constant_integer(expr, place).map_err(|e| e.at(expr.span.start))?.to_string())
    }

    fn find_table(&self, name: &str) -> SqlResult<Rows> {
        if let Some((_, cte)) = self.ctes.iter().rfind(|(cte, _)| is_same_name(cte, name)) {
            return Ok(cte.clone());
        }
        let tables = self.catalog.tables();
        let mut matches = tables.iter().filter(|(table, _)| is_same_name(table, name));
        match (matches.next(), matches.next()) {
            (Some((table, schema)), None) => {
                let columns = schema.fields().iter().map(|field| OutputColumn::from_field(field)).collect();
                Ok(Rows {
                    sql: quote_identifier(table),
                    columns,
                    is_sorted: self.catalog.is_sorted_view(table),
                    order: Vec::new(),
                })
            }
            (Some(_), Some(_)) => reject(
                format!("the table name `{name}` is ambiguous"),
                "rename one table; names ignore case in the Spark dialect",
            ),
            _ => {
                let names: Vec<&str> = tables.iter().map(|(table, _)| table.as_str()).collect();
                let error = SqlError::new(format!("table `{name}` not found"), suggest(name, &names, "tables"));
                Err(error.with_code(ErrorCode::UnknownTable))
            }
        }
    }

    fn inline_table(&mut self, rows: &[Expr], scope: Scope<'_>) -> SqlResult<Rows> {
        self.has_positional_rows = true;
        let mut values: Vec<Vec<Value>> = Vec::new();
        for row in rows {
            values.push(self.struct_fields(row.row_items(), scope)?.into_iter().map(|(_, value)| value).collect());
        }
        let mut rows = unify_rows(values, "VALUES", &self.settings)?;
        let width = rows[0].len();
        if self.returns_order {
            rows.iter_mut().zip(0..).for_each(|(row, position)| row.push(Value::number(position, &DataType::Int64)));
        }
        let to_column = |(value, number): (&Value, usize)| OutputColumn {
            name: format!("col{number}"),
            sql_name: format!("column{number}"),
            data_type: value.data_type.clone(),
            depends_on_in_subquery: false,
            origin: None,
        };
        let tuples: Vec<String> = rows.iter().map(|row| format!("({})", join_sql(row))).collect();
        let mut columns: Vec<OutputColumn> = rows[0].iter().zip(1..).map(to_column).collect();
        let order = columns.drain(width..).map(|column| (column, OrderKey::ASCENDING.to_owned())).collect();
        Ok(Rows { sql: format!("VALUES {}", tuples.join(", ")), columns, order, is_sorted: false })
    }

    fn join(&mut self, left: &mut Relation, join: &Join, outer: Option<&Scope<'_>>) -> SqlResult<()> {
        let (table, left_scope) = (&join.table, Scope::new(&left.columns, outer));
        if let TableSource::Function(call) = &table.source
            && table.is_lateral
            && call.name != "range"
        {
            let is_unconditional = matches!(
                join.condition,
                JoinCondition::Absent | JoinCondition::On(Expr { kind: ExprKind::Literal(Literal::Boolean(true)), .. })
            );
            // Whether Spark's LEFT JOIN keeps a row without elements depends on its optimizer.
            let is_inner = join.kind == "INNER" || (join.kind == "LEFT" && call.name.ends_with("_outer"));
            if !is_unconditional || !is_inner || table.sample.is_some() {
                return unsupported(
                    "this join with a lateral generator",
                    "write LATERAL VIEW [OUTER], and move any condition to WHERE",
                );
            }
            let columns = self.generate(&mut left.sql, &mut left.order, call, /* is_outer */ false, left_scope)?;
            let (name, names) =
                table.alias.as_ref().map_or(("", &[][..]), |alias| (alias.name.as_str(), alias.columns.as_slice()));
            left.columns.extend(rename(columns, name, names)?);
            return Ok(());
        }
        let right = self.table(table, if table.is_lateral { Some(&left_scope) } else { outer })?;
        let left_count = left.columns.len();
        left.columns.extend(right.columns);
        let (left_columns, right_columns) = left.columns.split_at(left_count);
        let is_shared = |column: &&Column| {
            !column.is_hidden && right_columns.iter().any(|other| !other.is_hidden && is_same_name(&other.name, &column.name))
        };
        let (mut conditions, key_names) = match &join.condition {
            JoinCondition::Absent => (Vec::new(), Vec::new()),
            JoinCondition::On(condition) => {
                (vec![self.row_filter(condition, Scope::new(&left.columns, outer), "ON")?], Vec::new())
            }
            JoinCondition::Using(names) => (Vec::new(), names.clone()),
            JoinCondition::Natural => {
                (Vec::new(), left_columns.iter().filter(is_shared).map(|column| column.name.clone()).collect())
            }
        };
        let mut keys = Vec::new();
        for name in key_names.chunks(1) {
            let pair = [require_column(left_columns, name)?.0, left_count + require_column(right_columns, name)?.0];
            conditions.push(compare(
                "=",
                left.columns[pair[0]].value.clone(),
                left.columns[pair[1]].value.clone(),
                &self.settings,
            )?);
            keys.push(pair);
        }
        let lateral = if table.is_lateral { "LATERAL " } else { "" };
        left.sql += &match (join.kind, conditions.is_empty()) {
            ("INNER", true) => format!(" CROSS JOIN {lateral}{}", right.sql),
            (kind, true) => format!(" {kind} JOIN {lateral}{} ON true", right.sql),
            (kind, false) => format!(" {kind} JOIN {lateral}{} ON {}", right.sql, connect("AND", &conditions).sql),
        };
        if matches!(join.kind, "LEFT SEMI" | "LEFT ANTI") {
            left.columns.truncate(left_count);
        }
        left.columns = merge_keys(std::mem::take(&mut left.columns), &keys, join.kind, &self.settings)?;
        Ok(())
    }
}

/// Moves the keys of USING to the front, and leaves one visible column for each pair of positions.
fn merge_keys(columns: Vec<Column>, keys: &[[usize; 2]], kind: &str, settings: &SessionSettings) -> SqlResult<Vec<Column>> {
    let mut merged = Vec::new();
    for &[left, right] in keys {
        if kind == "FULL" {
            let value = coalesce(vec![columns[left].value.clone(), columns[right].value.clone()], "USING", settings)?;
            merged.push(Column::new("", columns[left].name.clone(), value));
        }
        merged.push(Column { is_hidden: matches!(kind, "RIGHT" | "FULL"), ..columns[left].clone() });
        merged.extend(columns.get(right).map(|column| Column { is_hidden: kind != "RIGHT", ..column.clone() }));
    }
    merged.extend(
        columns.into_iter().enumerate().filter(|(index, _)| !keys.as_flattened().contains(index)).map(|(_, column)| column),
    );
    Ok(merged)
}
