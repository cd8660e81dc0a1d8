//! Parser of the statements that define, change and list tables. Queries, types and values remain text for the dialect's parser.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use sheaf_sql_spec::SqlQuery;
use sheaf_sql_spec::sql_tokens::{SqlTokens, TokenKind};
use sheaf_table_spec::{SqlDialect, TableFormat};

use super::statements::{
    CatalogStatement, ColumnDeclaration, CreateTarget, DropStatement, ExistingObjectRule, InsertStatement, ObjectKind,
    ShowStatement, TableDeclaration, TableMaintenance,
};
use crate::spark::quotes::unquote;

const CREATE_TABLE_USAGE: &str = "write CREATE [OR REPLACE] TABLE [IF NOT EXISTS] name [(column type [NOT NULL], …)] [USING format] \
     [PARTITIONED BY (column, …)] [LOCATION 'path'] [TBLPROPERTIES (key = value, …)] [AS SELECT …], with either columns or \
     a query";
const INSERT_USAGE: &str = "write INSERT INTO|OVERWRITE name [PARTITION (column = value, …)] [(column, …) | BY NAME] SELECT …";
const SHOW_USAGE: &str = "write SHOW DATABASES, SHOW TABLES|VIEWS [IN database], SHOW ALL TABLES, SHOW COLUMNS IN name or SHOW PARTITIONS|TBLPROPERTIES name";

/// The words that end the type of a column.
const COLUMN_CLAUSES: [&str; 9] = ["not", "null", "comment", "default", "primary", "check", "references", "generated", "collate"];

/// Reads one statement. A method returns `None` for invalid syntax.
pub(super) struct StatementParser<'a> {
    pub(super) tokens: &'a SqlTokens<'a>,
    /// The tokens of the statement that have not been read.
    pub(super) rest: Range<usize>,
    /// The tokens of the statement without its query, and without the CTEs before INSERT.
    pub(super) head: Range<usize>,
    /// The token of the table's location.
    pub(super) location: Option<usize>,
}

impl<'a> StatementParser<'a> {
    pub(super) fn new(tokens: &'a SqlTokens<'a>, statement: Range<usize>) -> Self {
        Self { tokens, rest: statement.clone(), head: statement, location: None }
    }

    /// Returns the statement if it is valid, and a description of its syntax. Returns `None` for other kinds of statements.
    pub(super) fn parse(&mut self) -> Option<(Option<CatalogStatement>, &'static str)> {
        // Spark has the CTEs of a query before INSERT.
        let ctes = if self.is_at(&["with"]) {
            self.tokens.session_hint(self.rest.start) + &self.take_until(&["insert into", "insert overwrite"])
        } else {
            String::new()
        };
        self.head.start = self.rest.start;
        Some(if self.eat("insert") {
            (self.parse_insertion(&ctes), INSERT_USAGE)
        } else if self.eat("create") {
            self.parse_creation()?
        } else if self.eat("drop") {
            let kind = self.take_kind()?;
            (self.parse_removal(kind), "write DROP TABLE|VIEW [IF EXISTS] name, or DROP DATABASE [IF EXISTS] name [CASCADE]")
        } else if self.eat("truncate") {
            let insertion = self.parse_target().map(|target| Box::new(InsertStatement { overwrites: true, ..target }));
            (insertion.map(CatalogStatement::Insert), "write TRUNCATE TABLE name [PARTITION (column = value, …)]")
        } else if self.eat_any(&["describe", "desc"]) {
            let usage = "write DESCRIBE [TABLE] [EXTENDED] name, DESCRIBE HISTORY|DETAIL name, or DESCRIBE SELECT …";
            (self.parse_description().map(CatalogStatement::Show), usage)
        } else if self.eat("vacuum") {
            (self.parse_vacuum(), "write VACUUM name [RETAIN number HOURS] [DRY RUN]")
        } else if self.eat("restore") {
            (self.parse_restore(), "write RESTORE TABLE name TO VERSION AS OF number, or TO TIMESTAMP AS OF 'time'")
        } else if self.eat("alter table") {
            (
                self.parse_alteration(),
                "write ALTER TABLE name SET TBLPROPERTIES (key = value, …), or UNSET TBLPROPERTIES (key, …)",
            )
        } else if self.eat("show") {
            (self.parse_listing().map(CatalogStatement::Show), SHOW_USAGE)
        } else {
            return None;
        })
    }

    fn is_at(&self, choices: &[&str]) -> bool {
        choices.iter().any(|words| self.tokens.matches(self.rest.start, words))
    }

    pub(super) fn is_at_query(&self) -> bool {
        self.is_at(&["select", "with", "values", "from", "( select", "( with", "( values", "( from", "( ("])
    }

    pub(super) fn eat(&mut self, words: &str) -> bool {
        let is_present = self.is_at(&[words]);
        self.rest.start += if is_present { words.split(' ').count() } else { 0 };
        is_present
    }

    pub(super) fn eat_any(&mut self, choices: &[&str]) -> bool {
        choices.iter().any(|words| self.eat(words))
    }

    /// Reads a name whose parts are separated by dots.
    pub(super) fn take_name(&mut self) -> Option<String> {
        let mut parts = Vec::new();
        while parts.is_empty() || self.eat(".") {
            let index = self.rest.next()?;
            // In Spark's dialect, a name such as `2020_sales` needs no quotes.
            let is_word = self.tokens.dialect == SqlDialect::Spark && self.tokens.kind(index) == Some(TokenKind::Word);
            parts.push(if is_word { self.tokens.value(index) } else { self.tokens.name(index)? });
        }
        Some(parts.join("."))
    }

    /// Reads a string. In the default dialect, the only escape sequence is that of a lone tab.
    pub(super) fn take_text(&mut self) -> Option<String> {
        let text = self.tokens.text(self.rest.start..self.rest.start + 1);
        let index = self.rest.next().filter(|index| self.tokens.kind(*index) == Some(TokenKind::Text))?;
        match self.tokens.value(index) {
            _ if self.tokens.dialect == SqlDialect::Spark && text.starts_with(['\'', '"']) => Some(unquote(text)?.0),
            value if value == "\\t" => Some("\t".to_owned()),
            value => (text.starts_with(['\'', '"']) && !text.contains('\\')).then_some(value),
        }
    }

    /// Returns the text up to one of `stops` outside brackets, or to the end.
    pub(super) fn take_until(&mut self, stops: &[&str]) -> String {
        let start = self.rest.start;
        while self.rest.start < self.rest.end && !self.is_at(stops) {
            self.rest.start = self.rest.end.min(self.tokens.closer(self.rest.start).unwrap_or(self.rest.start) + 1);
        }
        self.tokens.text(start..self.rest.start).to_owned()
    }

    fn take_query(&mut self) -> SqlQuery {
        self.head.end = self.rest.start;
        let hint = self.tokens.session_hint(self.rest.start);
        SqlQuery::new(self.tokens.dialect, hint + &self.take_until(&[]))
    }

    fn take_list<T>(&mut self, mut take_item: impl FnMut(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let mut items = Vec::new();
        while self.eat(if items.is_empty() { "(" } else { "," }) {
            items.push(take_item(self)?);
        }
        self.eat(")").then_some(items)
    }

    fn take_kind(&mut self) -> Option<ObjectKind> {
        if self.eat_any(&["database", "schema", "namespace"]) {
            return Some(ObjectKind::Database);
        }
        [ObjectKind::Table, ObjectKind::View].into_iter().find(|kind| self.eat(kind.keyword()))
    }

    fn parse_creation(&mut self) -> Option<(Option<CatalogStatement>, &'static str)> {
        let replaces = self.eat("or replace");
        let prefix = if self.eat("global") { "global_temp." } else { "" };
        let is_temporary = self.eat_any(&["temporary", "temp"]);
        let is_external = self.eat("external");
        let kind = self.take_kind()?;
        let if_exists = match (self.eat("if not exists"), replaces) {
            (true, _) => ExistingObjectRule::Keep,
            (false, true) => ExistingObjectRule::Replace,
            (false, false) => ExistingObjectRule::Fail,
        };
        let name = self.take_name().filter(|_| kind == ObjectKind::View || !is_temporary);
        let creation = name.map(|name| CreateTarget { name: format!("{prefix}{name}"), if_exists, is_temporary });

        Some(match kind {
            ObjectKind::Database => {
                let comment = if self.eat("comment") { self.take_text().map(Some) } else { Some(None) };
                let statement = creation.zip(comment).map(|(name, comment)| CatalogStatement::CreateDatabase(name, comment));
                (statement.filter(|_| !replaces), "write CREATE DATABASE [IF NOT EXISTS] name [COMMENT 'text']")
            }
            ObjectKind::Table => {
                let table = self.parse_table().filter(|table| !is_external || table.location.is_some());
                (
                    creation.zip(table).map(|(name, table)| CatalogStatement::CreateTable(name, Box::new(table))),
                    CREATE_TABLE_USAGE,
                )
            }
            ObjectKind::View => (
                creation.zip(self.parse_view()).map(|(name, query)| CatalogStatement::CreateView(name, query)),
                "write CREATE [OR REPLACE] [TEMPORARY] VIEW name AS SELECT …; to read files, pass --table NAME=PATH",
            ),
        })
    }

    /// Parses `[(columns)] AS query`.
    fn parse_view(&mut self) -> Option<SqlQuery> {
        let columns = if self.is_at(&["("]) { self.take_until(&["as"]) } else { String::new() };
        let query = self.eat("as").then(|| self.take_query())?;
        Some(if columns.is_empty() { query } else { query.enclose("SELECT * FROM (", &format!(") AS renamed {columns}")) })
    }

    fn parse_table(&mut self) -> Option<TableDeclaration> {
        let mut table = TableDeclaration::default();
        table.csv.header = self.tokens.dialect != SqlDialect::Spark;
        if self.is_at(&["("]) && !self.is_at_query() {
            table.columns = self.take_list(|parser| parser.parse_column().filter(|column| !column.type_sql.is_empty()))?;
        }
        while self.rest.start < self.rest.end {
            if self.eat_any(&["using", "stored as"]) {
                table.format = Some(TableFormat::from_name(&self.take_name()?.to_lowercase())?);
            } else if self.eat("partitioned by") {
                // In Hive's syntax, this list also declares the columns.
                for column in self.take_list(Self::parse_column)? {
                    table.partition_by.push(column.name.clone());
                    table.columns.extend((!column.type_sql.is_empty()).then_some(column));
                }
            } else if self.eat("location") {
                self.location = Some(self.rest.start);
                table.location = Some(self.take_text()?);
            } else if self.eat("comment") {
                table.comment = Some(self.take_text()?);
            } else if self.eat("tblproperties") {
                table.properties = self.take_properties()?;
            } else if self.eat("options") {
                self.take_list(|parser| parser.parse_option(&mut table))?;
            } else if table.columns.is_empty() && (self.eat("as") || self.is_at_query()) {
                table.query = Some(self.take_query());
            } else {
                return None;
            }
        }
        Some(table)
    }

    fn parse_option(&mut self, table: &mut TableDeclaration) -> Option<()> {
        let key = self.tokens.value(self.rest.next()?).to_lowercase();
        self.eat("=");
        let value = if self.is_at(&["true", "false"]) { self.take_name()? } else { self.take_text()? };
        match key.as_str() {
            "path" => {
                self.location = Some(self.rest.start - 1);
                table.location = Some(value);
            }
            "partitionoverwritemode" => table.overwrite_mode = Some(value),
            "header" => table.csv.header = value.to_lowercase().parse().ok()?,
            "delimiter" | "sep" => table.csv.delimiter = Some(value.parse::<char>().ok().filter(char::is_ascii)?),
            _ => return None,
        }
        Some(())
    }

    /// Parses `name [type] [NOT NULL] [COMMENT text]`.
    fn parse_column(&mut self) -> Option<ColumnDeclaration> {
        let name = self.take_name()?;
        let start = self.rest.start;
        let mut depth = 0;
        while depth > 0 || !(self.is_at(&[",", ")"]) || self.is_at(&COLUMN_CLAUSES)) {
            depth += i32::from(self.is_at(&["<", "("])) - i32::from(self.is_at(&[">", ")"]));
            self.rest.next()?;
        }
        let type_sql = self.tokens.text(start..self.rest.start).to_owned();
        let is_required = !self.eat("null") && self.eat("not null");
        let comment = if self.eat("comment") { Some(self.take_text()?) } else { None };
        Some(ColumnDeclaration { name, type_sql, is_required, comment })
    }

    fn parse_removal(&mut self, kind: ObjectKind) -> Option<CatalogStatement> {
        let may_be_absent = self.eat("if exists");
        let name = self.take_name()?;
        let cascades = !self.eat_any(&["restrict", "purge"]) && kind == ObjectKind::Database && self.eat("cascade");
        Some(CatalogStatement::Drop(DropStatement { kind, name, may_be_absent, cascades }))
    }

    /// Parses `[TABLE] name [PARTITION (column [= value], …)]`.
    fn parse_target(&mut self) -> Option<InsertStatement> {
        self.eat("table");
        let mut insertion = InsertStatement { table: self.take_name()?, ..InsertStatement::default() };
        if self.eat("partition") {
            insertion.partition =
                self.take_list(|parser| Some((parser.take_name()?, parser.eat("=").then(|| parser.take_until(&[",", ")"])))))?;
        }
        Some(insertion)
    }

    fn parse_insertion(&mut self, ctes: &str) -> Option<CatalogStatement> {
        let evolves_schema = self.eat("with schema evolution");
        let overwrites = self.eat("overwrite");
        if !overwrites && !self.eat("into") {
            return None;
        }
        let mut insertion = InsertStatement { overwrites, evolves_schema, ..self.parse_target()? };
        if self.is_at(&["("]) && !self.is_at_query() {
            insertion.columns = self.take_list(Self::take_name)?;
        } else {
            insertion.by_name = self.eat("by name");
        }
        if self.eat("replace where") {
            insertion.overwrites = true;
            insertion.replace_where = Some(self.take_until(&["select", "with", "values"]));
        }
        let query = (self.is_at_query() || self.is_at(&["table"])).then(|| self.take_query())?;
        insertion.query = Some(query.enclose(ctes, ""));
        Some(CatalogStatement::Insert(Box::new(insertion)))
    }

    /// Reads the name of a Delta table, or its path as a string.
    fn take_delta_table(&mut self) -> Option<String> {
        if self.tokens.kind(self.rest.start) != Some(TokenKind::Text) {
            return self.take_name();
        }
        self.location = Some(self.rest.start);
        Some(format!("delta.{}", self.take_text()?))
    }

    fn take_key(&mut self) -> Option<String> {
        if self.tokens.kind(self.rest.start) == Some(TokenKind::Text) { self.take_text() } else { self.take_name() }
    }

    pub(super) fn take_properties(&mut self) -> Option<BTreeMap<String, Option<String>>> {
        let pairs = self.take_list(|parser| {
            let key = parser.take_key()?;
            parser.eat("=");
            if parser.tokens.kind(parser.rest.start) == Some(TokenKind::Text) {
                return Some((key, Some(parser.take_text()?)));
            }
            let value = parser.take_until(&[",", ")"]).to_lowercase();
            (value.parse::<bool>().is_ok() || value.parse::<f64>().is_ok()).then_some((key, Some(value)))
        });
        Some(pairs?.into_iter().collect())
    }

    fn parse_alteration(&mut self) -> Option<CatalogStatement> {
        let name = self.take_name()?;
        let changes = if self.eat("set tblproperties") {
            self.take_properties()?
        } else if self.eat_any(&["unset tblproperties if exists", "unset tblproperties"]) {
            self.take_list(Self::take_key)?.into_iter().map(|key| (key, None)).collect()
        } else {
            return None;
        };
        Some(CatalogStatement::Maintain(name, TableMaintenance::Properties(changes)))
    }

    fn parse_vacuum(&mut self) -> Option<CatalogStatement> {
        let name = self.take_delta_table()?;
        let mut retention = None;
        if self.eat("retain") {
            let hours: f64 = self.take_until(&["hours"]).parse().ok().filter(|_| self.eat("hours"))?;
            retention = Some(Duration::try_from_secs_f64(hours * 3600.0).ok()?);
        }
        Some(match self.eat("dry run") {
            true => CatalogStatement::Show(ShowStatement::ExpiredFiles(name, retention)),
            false => CatalogStatement::Maintain(name, TableMaintenance::Vacuum(retention)),
        })
    }

    fn parse_restore(&mut self) -> Option<CatalogStatement> {
        self.eat("table");
        let name = self.take_name()?;
        self.eat("to");
        let change = if self.eat("version as of") {
            TableMaintenance::RestoreVersion(self.take_until(&[]).parse().ok()?)
        } else if self.eat("timestamp as of") {
            let index = self.rest.start;
            let time = self.take_text()?;
            TableMaintenance::RestoreTime(self.tokens.qualify_time(index, &time))
        } else {
            return None;
        };
        Some(CatalogStatement::Maintain(name, change))
    }

    fn parse_description(&mut self) -> Option<ShowStatement> {
        // A single word is a name, even if it is a keyword.
        if self.rest.len() == 1 {
            return Some(ShowStatement::Table(self.take_name()?, false));
        }
        if !self.is_at(&["detail ."]) && self.eat("detail") {
            return self.take_delta_table().map(ShowStatement::Detail);
        }
        if self.eat("query") || self.is_at_query() {
            return Some(ShowStatement::Query(self.take_query()));
        }
        let kind = self.take_kind();
        let is_extended = self.eat_any(&["extended", "formatted"]);
        let name = self.take_name()?;
        Some(if kind == Some(ObjectKind::Database) {
            ShowStatement::Database(name)
        } else {
            ShowStatement::Table(name, is_extended)
        })
    }

    fn parse_listing(&mut self) -> Option<ShowStatement> {
        let kind = if self.eat("all tables") {
            return Some(ShowStatement::AllTables);
        } else if self.eat_any(&["columns in", "columns from"]) {
            return self.take_name().map(ShowStatement::Columns);
        } else if self.eat("tblproperties") {
            let name = self.take_name()?;
            let key = if self.eat("(") { Some(self.take_key().filter(|_| self.eat(")"))?) } else { None };
            return Some(ShowStatement::Properties(name, key));
        } else if self.eat("partitions") {
            return self.take_name().map(ShowStatement::Partitions);
        } else if self.eat_any(&["databases", "schemas", "namespaces"]) {
            ObjectKind::Database
        } else if self.eat("views") {
            ObjectKind::View
        } else {
            self.eat("tables").then_some(ObjectKind::Table)?
        };
        let database = if kind != ObjectKind::Database && self.eat_any(&["in", "from"]) { Some(self.take_name()?) } else { None };
        let pattern = if self.eat("like") || self.rest.start < self.rest.end { Some(self.take_text()?) } else { None };
        Some(ShowStatement::Objects { kind, database, pattern })
    }
}
