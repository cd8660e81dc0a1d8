//! Parses the FROM clause: tables, joins, LATERAL VIEW, PIVOT and UNPIVOT.

use sheaf_sql_spec::error::{SqlError, SqlResult, unsupported};

use super::Parser;
use super::ast::{FromClause, FromStep, Join, JoinCondition, Pivot, Table, TableAlias, TableSource, Unpivot};
use crate::tree::NodeKind;

/// The spellings of each join type.
const JOIN_TYPES: [(&str, &str); 13] = [
    ("join", "INNER"),
    ("inner join", "INNER"),
    ("cross join", "INNER"),
    ("left join", "LEFT"),
    ("left outer join", "LEFT"),
    ("right join", "RIGHT"),
    ("right outer join", "RIGHT"),
    ("full join", "FULL"),
    ("full outer join", "FULL"),
    ("semi join", "LEFT SEMI"),
    ("left semi join", "LEFT SEMI"),
    ("anti join", "LEFT ANTI"),
    ("left anti join", "LEFT ANTI"),
];

impl Parser<'_> {
    /// Parses what follows FROM. Unlike in standard SQL, a comma has the same precedence as JOIN.
    pub(super) fn joined_tables(&mut self) -> SqlResult<FromClause> {
        let (first, mut steps) = (self.table()?, Vec::new());
        loop {
            let start = self.position;
            let step = if self.eat(",") {
                FromStep::Join(Box::new(Join { kind: "INNER", table: self.table()?, condition: JoinCondition::Absent }))
            } else if self.eat("lateral view") {
                self.lateral_view()?
            } else if self.eat("pivot") {
                FromStep::Pivot(self.pivot()?)
            } else if self.eat("unpivot") {
                FromStep::Unpivot(self.unpivot()?)
            } else if let Some(join) = self.join()? {
                FromStep::Join(Box::new(join))
            } else {
                return Ok(FromClause { first, steps });
            };
            self.mark(start, if matches!(step, FromStep::Join(_)) { NodeKind::Join } else { NodeKind::Clause }, &[]);
            steps.push(step);
        }
    }

    fn join(&mut self) -> SqlResult<Option<Join>> {
        let is_natural = self.eat("natural");
        let Some((_, kind)) = JOIN_TYPES.into_iter().find(|(spelling, _)| self.eat(spelling)) else {
            return if is_natural { Err(self.unexpected("JOIN")) } else { Ok(None) };
        };
        let table = self.table()?;
        let condition = if is_natural {
            JoinCondition::Natural
        } else if self.eat("using") {
            JoinCondition::Using(self.parenthesized_list(Self::column_name)?)
        } else {
            self.expression_after("on")?.map_or(JoinCondition::Absent, JoinCondition::On)
        };
        Ok(Some(Join { kind, table, condition }))
    }

    pub(super) fn table(&mut self) -> SqlResult<Table> {
        let (is_lateral, offset) = (self.eat("lateral"), self.offset());
        let first = self.position;
        let source = if self.is_at("(") && self.is_query_at(1) {
            TableSource::Query(self.parenthesized_query()?)
        } else if self.eat("(") {
            let tables = self.nested(Self::joined_tables)?;
            self.expect(")")?;
            TableSource::Joined(Box::new(tables))
        } else if self.eat("values") {
            TableSource::Values(self.marked(NodeKind::Values, |parser| parser.list(Self::expression))?)
        } else if self.is_at_change_table() {
            self.change_table()?;
            TableSource::Function(Box::default())
        } else if self.is_at_model_table() {
            self.model_table()?;
            TableSource::Function(Box::default())
        } else {
            let mut parts = vec![self.marked_identifier(NodeKind::NamePart)?];
            while self.eat(".") {
                parts.push(self.marked_identifier(NodeKind::NamePart)?);
            }
            let name = parts.join(".");
            if self.is_at("(") {
                TableSource::Function(self.call(&name)?)
            } else {
                self.mark(first, NodeKind::TableName, &parts);
                if self.is_at_table_version() {
                    self.table_version()?;
                }
                self.grammar.outline.table_names.push(name.clone());
                TableSource::Named(name)
            }
        };
        let sample = self.eat("tablesample").then(|| self.marked(NodeKind::Sample, Self::sample)).transpose()?;
        let alias = self.table_alias()?;
        let names: Vec<String> =
            alias.iter().flat_map(|alias| std::iter::once(&alias.name).chain(&alias.columns)).cloned().collect();
        self.mark(first, NodeKind::Table, &names);
        Ok(Table { source, alias, is_lateral, sample, offset })
    }

    fn sample(&mut self) -> SqlResult<(String, Option<String>)> {
        self.expect("(")?;
        if !self.is_any_at(1, "percent") {
            let hint = "write TABLESAMPLE (10 PERCENT) REPEATABLE (1), or ORDER BY … LIMIT";
            return Err(SqlError::unsupported("TABLESAMPLE by rows, buckets or bytes", hint).at(self.offset()));
        }
        let percentage = self.digits()?;
        self.expect("percent )")?;
        let mut seed = None;
        if self.eat("repeatable (") {
            seed = Some(self.digits()?);
            self.expect(")")?;
        }
        Ok((percentage, seed))
    }

    fn table_alias(&mut self) -> SqlResult<Option<TableAlias>> {
        // ASOF would be read as an alias, which would turn the join into an inner join.
        if self.is_at("asof join") || self.is_at("asof left") || self.is_at("left asof") {
            return unsupported("ASOF JOIN", "write this query in the default dialect");
        }
        if !self.eat("as") && !self.is_at_alias() {
            return Ok(None);
        }
        let name = self.marked_identifier(NodeKind::Alias)?;
        Ok(Some(TableAlias { name, columns: if self.is_at("(") { self.identifiers()? } else { Vec::new() } }))
    }

    fn column_name(&mut self) -> SqlResult<String> {
        self.marked_identifier(NodeKind::ColumnName)
    }

    fn lateral_view(&mut self) -> SqlResult<FromStep> {
        let (is_outer, function) = (self.eat("outer"), self.identifier()?);
        let generator = self.call(&function)?;
        // In `explode(xs) AS x`, Spark takes AS for the name of the table.
        let name = self.identifier()?;
        let columns = if self.eat("as") || self.is_at_alias() { self.list(Self::identifier)? } else { Vec::new() };
        Ok(FromStep::LateralView { generator, is_outer, alias: TableAlias { name, columns } })
    }

    fn pivot(&mut self) -> SqlResult<Pivot> {
        self.expect("(")?;
        let aggregates = self.list(Self::select_item)?;
        self.expect("for")?;
        let columns = if self.is_at("(") { self.parenthesized_list(Self::column_name)? } else { vec![self.column_name()?] };
        self.expect("in")?;
        let values = self.parenthesized_list(Self::select_item)?;
        self.expect(")")?;
        Ok(Pivot { aggregates, columns, values, alias: self.table_alias()? })
    }

    fn unpivot(&mut self) -> SqlResult<Unpivot> {
        let includes_nulls = !self.eat("exclude nulls") && self.eat("include nulls");
        self.expect("(")?;
        let value_names = self.identifiers()?;
        self.expect("for")?;
        let label_name = self.identifier()?;
        self.expect("in")?;
        let groups = self.parenthesized_list(Self::select_item)?;
        self.expect(")")?;
        Ok(Unpivot { includes_nulls, value_names, label_name, groups, alias: self.table_alias()? })
    }
}
