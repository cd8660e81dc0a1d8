//! Assignments of `UPDATE` and `INSERT` clauses: resolves their columns, and casts their values to the table's types.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, FieldRef, Fields};
use sheaf_data_formats::types;
use sheaf_errors::JobError;
use sheaf_errors::suggest::{closest_name, suggest_name};
use sheaf_sql_planner::number_literals::{check_literals, has_decimal, type_literal};
use sheaf_sql_planner::store_assignment::{assign_sql, can_assign_to_delta, cast_sql};
use sheaf_sql_spec::spark_settings::SessionHints;
use sheaf_sql_syntax::spark::is_listed;
use sheaf_sql_syntax::statement::table_change::{ChangeAction, ChangeClause};
use sheaf_sql_syntax::tree::{NodeKind, SqlFragment, SyntaxNode};
use sheaf_table_spec::{SqlDialect, quote_identifier, quote_literal};

/// A clause whose columns are resolved.
pub(super) struct ResolvedClause {
    /// The SQL of the condition.
    pub(super) condition: Option<String>,
    pub(super) is_delete: bool,
    pub(super) assignments: Vec<ColumnAssignment>,
}

/// The new value of a column or a struct field.
pub(super) struct ColumnAssignment {
    /// The column and its fields, as the table spells them.
    pub(super) path: Vec<String>,
    /// The SQL of the value, in the statement's dialect.
    pub(super) value: String,
    /// The name of the value in the view that computes it.
    pub(super) name: String,
    /// The type of the value if that is a column of the source, whose evaluation cannot fail.
    pub(super) copied_type: Option<DataType>,
}

impl ColumnAssignment {
    /// Checks that the table's `columns` accept a value of the type `from`, and converts it as `INSERT INTO` would.
    pub(super) fn convert(
        &mut self,
        from: &DataType,
        columns: &Fields,
        dialect: SqlDialect,
        session: &SessionHints,
        evolves_schema: bool,
    ) -> Result<(), JobError> {
        let mut to = DataType::Struct(columns.clone());
        for name in &self.path {
            if let DataType::Struct(fields) = &to {
                to = find_field(fields, name).map_or(DataType::Null, |field| field.data_type().clone());
            }
        }
        // Nested values are cast without the session's time zone.
        let lacks_zone = to.is_nested() && session.settings().local_zone().is_some();
        let is_instant = |side: &DataType| matches!(side, DataType::Timestamp(_, Some(_)));
        let accepts_leaf = |from: &DataType, to: &DataType| {
            can_assign_to_delta(from, to, dialect) && (!lacks_zone || from.is_null() || is_instant(from) == is_instant(to))
        };
        if !can_assign_by_name(from, &to, &accepts_leaf, evolves_schema) {
            let [from, to] = [from, &to].map(types::name);
            let message = format!("column `{}` is {to} in the table, but its new value is {from}", self.path.join("."));
            return Err(JobError::at("prepare", message).hint("CAST the value"));
        }
        // The dialects differ in how they round, and in the text of numbers and times. Nested types are cast later, by name.
        if *from != to && !to.is_nested() {
            // The conversion fails even with ANSI mode off.
            let converted = assign_sql(&session.enclose(&self.value), from, &to, dialect);
            self.value = session.with_ansi().enclose(&converted);
            self.copied_type = None;
        }
        Ok(())
    }
}

/// Like [`can_assign_to_delta`], but matches struct fields by name.
fn can_assign_by_name(
    from: &DataType,
    to: &DataType,
    accepts_leaf: &dyn Fn(&DataType, &DataType) -> bool,
    may_omit_fields: bool,
) -> bool {
    let accepts = |from: &Field, to: &Field| can_assign_by_name(from.data_type(), to.data_type(), accepts_leaf, may_omit_fields);
    match (from, to) {
        (DataType::Struct(from), DataType::Struct(to)) => {
            to.iter().all(|to| from.find(to.name()).map_or(may_omit_fields, |(_, from)| accepts(from, to)))
        }
        (DataType::List(from), DataType::List(to)) | (DataType::Map(from, _), DataType::Map(to, _)) => accepts(from, to),
        // The bytes in a Parquet file may have been read as text.
        (DataType::Utf8, DataType::Binary) => true,
        _ => accepts_leaf(from, to),
    }
}

/// The origin of the value that a clause assigns.
enum NewValue<'a> {
    /// A column of the source.
    Copied(&'a FieldRef),
    Computed(&'a SqlFragment),
}

/// The columns to which a statement's clauses refer.
pub(super) struct ClauseResolver<'a> {
    pub(super) table: &'a Fields,
    pub(super) table_name: &'a str,
    pub(super) source: &'a Fields,
    pub(super) source_alias: &'a str,
    pub(super) dialect: SqlDialect,
    pub(super) evolves_schema: bool,
}

impl ClauseResolver<'_> {
    pub(super) fn resolve(&self, clauses: &[ChangeClause]) -> Result<Vec<ResolvedClause>, JobError> {
        let mut resolved = Vec::new();
        for clause in clauses {
            if let Some(condition) = &clause.condition {
                check_row_wise(condition)?;
                self.check_literals(&condition.tree)?;
            }
            let mut assignments: Vec<ColumnAssignment> = Vec::new();
            for (mut path, value) in self.list_values(&clause.action)? {
                let column_type = self.resolve_path(&mut path)?;
                let (value, copied_type) = match value {
                    NewValue::Copied(field) => {
                        (format!("{}.{}", self.source_alias, self.dialect.quote(field.name())), Some(field.data_type().clone()))
                    }
                    NewValue::Computed(expression) => (self.check_value(expression, &column_type)?, None),
                };
                if assignments.iter().any(|other| other.path.starts_with(&path) || path.starts_with(&other.path)) {
                    let message = format!("column `{}` is assigned twice", path.join("."));
                    return Err(JobError::at("prepare", message).hint("remove one of the assignments"));
                }
                let name = format!("new_value_{}_of_clause_{}", assignments.len(), resolved.len());
                assignments.push(ColumnAssignment { path, value, name, copied_type });
            }
            resolved.push(ResolvedClause {
                condition: clause.condition.as_ref().map(|condition| condition.text().to_owned()),
                is_delete: matches!(clause.action, ChangeAction::Delete),
                assignments,
            });
        }
        Ok(resolved)
    }

    /// Returns a warning for each assigned column or field that neither side has, and that schema evolution adds.
    pub(super) fn warn_of_new_columns(&self, clauses: &[ChangeClause]) -> Vec<String> {
        let mut warnings = Vec::new();
        for clause in clauses {
            let ChangeAction::Assign(values) = &clause.action else { continue };
            for (path, _) in values.iter().filter(|(path, _)| !has_path(self.table, path) && !has_path(self.source, path)) {
                let closest =
                    closest_name(&path[0], self.table.iter().map(|field| field.name().as_str())).filter(|_| path.len() == 1);
                let suggestion = closest.map(|name| format!("; did you mean `{name}`?")).unwrap_or_default();
                let name = path.join(".");
                warnings.push(format!(
                    "prepare: schema evolution adds `{name}`, which neither the table nor the source has{suggestion}"
                ));
            }
        }
        warnings
    }

    /// Rejects the numbers in a part of the statement that would be rounded before they meet a decimal.
    pub(super) fn check_literals(&self, tree: &SyntaxNode) -> Result<(), JobError> {
        let has_decimal_column = self.table.iter().chain(self.source.iter()).any(|column| has_decimal(column.data_type()));
        check_literals(tree, self.dialect, has_decimal_column, "prepare")
    }

    /// Returns the SQL of the new value of a column of some type.
    fn check_value(&self, value: &SqlFragment, column_type: &DataType) -> Result<String, JobError> {
        if let Some(literal) = type_literal(value.text(), column_type).filter(|_| self.dialect == SqlDialect::Sheaf) {
            return Ok(literal);
        }
        check_row_wise(value)?;
        self.check_literals(&value.tree)?;
        Ok(value.text().to_owned())
    }

    fn list_values<'v>(&'v self, action: &'v ChangeAction) -> Result<Vec<(Vec<String>, NewValue<'v>)>, JobError> {
        let copy = |column: &FieldRef| match find_field(self.source, column.name()) {
            Some(field) => Ok((vec![column.name().clone()], NewValue::Copied(field))),
            None => Err(JobError::at("prepare", format!("the source has no column `{}`, which `*` needs", column.name()))
                .hint("list the columns, or write MERGE WITH SCHEMA EVOLUTION")),
        };
        match action {
            ChangeAction::Delete => Ok(Vec::new()),
            ChangeAction::CopySource if self.evolves_schema => self.source.iter().map(copy).collect(),
            ChangeAction::CopySource => self.table.iter().map(copy).collect(),
            ChangeAction::Assign(values) => {
                Ok(values.iter().map(|(path, value)| (path.clone(), NewValue::Computed(value))).collect())
            }
            ChangeAction::AssignByPosition(values) if values.len() == self.table.len() => Ok(self
                .table
                .iter()
                .map(|column| vec![column.name().clone()])
                .zip(values.iter().map(NewValue::Computed))
                .collect()),
            ChangeAction::AssignByPosition(values) => {
                let message = format!("INSERT has {} values, but the table has {} columns", values.len(), self.table.len());
                Err(JobError::at("prepare", message).hint("list the columns: INSERT (a, b) VALUES (…)"))
            }
        }
    }

    /// Gives a path the table's spelling, and returns its type, which is null for a new column or field.
    fn resolve_path(&self, path: &mut [String]) -> Result<DataType, JobError> {
        let unknown = JobError::at("prepare", format!("the table has no column `{}`", path.join(".")));
        // Schema evolution would take the name of a relation for that of a new struct.
        let mut qualifiers = self.table_name.split('.').chain([self.source_alias.trim_matches(['"', '`'])]);
        if path.len() > 1
            && find_field(self.table, &path[0]).is_none()
            && qualifiers.any(|name| name.eq_ignore_ascii_case(&path[0]))
        {
            return Err(unknown.hint(format!("name the column of the target without `{}.`", path[0])));
        }

        let table = DataType::Struct(self.table.clone());
        let mut data_type = &table;
        for name in path {
            let DataType::Struct(fields) = data_type else { return Err(unknown.hint("only a struct has fields")) };
            match find_field(fields, name) {
                Some(field) => {
                    name.clone_from(field.name());
                    data_type = field.data_type();
                }
                None if self.evolves_schema => return Ok(DataType::Null),
                None => return Err(unknown.hint(suggest_name(name, fields.iter().map(|field| field.name().as_str()), "it has"))),
            }
        }
        Ok(data_type.clone())
    }
}

/// Rejects windows and common aggregates, which would see only some rows, and `unnest`, which would repeat rows. Subqueries may
/// have them all.
fn check_row_wise(expression: &SqlFragment) -> Result<(), JobError> {
    let sees_other_rows = |node: &SyntaxNode| match node.kind {
        NodeKind::Call => is_listed("unnest count sum avg min max", node.name()),
        other => other == NodeKind::Window,
    };
    if expression.tree.walk(|node| node.kind != NodeKind::Query).any(sees_other_rows) {
        let message = format!("`{:.80}` cannot use a window function, an aggregate or `unnest`", expression.text());
        return Err(JobError::at("prepare", message).hint("compute it in the source of a MERGE"));
    }
    Ok(())
}

/// Delta's column names ignore case.
pub(super) fn find_field<'f>(fields: &'f Fields, name: &str) -> Option<&'f FieldRef> {
    let exact = fields.iter().find(|field| field.name() == name);
    exact.or_else(|| fields.iter().find(|field| field.name().eq_ignore_ascii_case(name)))
}

fn has_path(fields: &Fields, path: &[String]) -> bool {
    find_field(fields, &path[0]).is_some_and(|field| match (field.data_type(), &path[1..]) {
        (DataType::Struct(children), rest @ [_, ..]) => has_path(children, rest),
        (_, rest) => rest.is_empty(),
    })
}

/// Returns `fields` with everything that a value of the type `value` adds to them at `path`.
pub(super) fn add_fields(fields: &Fields, path: &[String], value: &DataType) -> Fields {
    let nested = match &path[1..] {
        [] => value.clone(),
        rest => DataType::Struct(add_fields(&Fields::empty(), rest, value)),
    };
    let mut fields = fields.to_vec();
    match fields.iter_mut().find(|field| *field.name() == path[0]) {
        Some(field) => *field = extend_field(field, &nested),
        None => fields.push(Arc::new(Field::new(&path[0], nested, true))),
    }
    fields.into()
}

fn extend_field(field: &Field, value: &DataType) -> FieldRef {
    let data_type = match (field.data_type(), value) {
        (DataType::Null, new) => new.clone(),
        (DataType::Struct(old), DataType::Struct(new)) => {
            let add = |fields: Fields, new: &FieldRef| add_fields(&fields, std::slice::from_ref(new.name()), new.data_type());
            DataType::Struct(new.iter().fold(old.clone(), add))
        }
        (DataType::List(old), DataType::List(new)) => DataType::List(extend_field(old, new.data_type())),
        (DataType::Map(old, is_sorted), DataType::Map(new, _)) => DataType::Map(extend_field(old, new.data_type()), *is_sorted),
        (old, _) => old.clone(),
    };
    Arc::new(field.clone().with_data_type(data_type))
}

/// Returns the SQL of a cast that matches struct fields by name, and fails for a value that does not fit.
pub(super) fn cast(value: &str, data_type: &DataType) -> String {
    cast_sql(value, data_type, SqlDialect::Sheaf)
}

/// Returns the SQL of a field's new value, if it has one. `assignments` are those within its parent, which is at `depth`.
pub(super) fn assign(field: &Field, old: &str, assignments: &[&ColumnAssignment], depth: usize) -> Option<String> {
    let own: Vec<_> = assignments.iter().copied().filter(|assignment| assignment.path[depth] == *field.name()).collect();
    let first = own.first()?;
    let value = match field.data_type() {
        DataType::Struct(children) if first.path.len() > depth + 1 => {
            let argument = |child: &FieldRef| {
                let name = quote_literal(child.name());
                let old = format!("get_field({old}, {name})");
                format!("{name}, {}", assign(child, &old, &own, depth + 1).unwrap_or(old))
            };
            format!("named_struct({})", children.iter().map(argument).collect::<Vec<_>>().join(", "))
        }
        _ => quote_identifier(&first.name),
    };
    Some(cast(&value, field.data_type()))
}
