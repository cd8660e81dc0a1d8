//! The session of a SQL script: its views and its current qualifier.
//!
//! The cluster keeps no state between statements, so each query is sent with the tables and views that it mentions.

use arrow::datatypes::SchemaRef;
use sheaf_job::Job;
use sheaf_job::sql_script::ScriptStatement;
use sheaf_proto::v1;
use sheaf_sql::sql::select_all_sql;
use sheaf_sql::sql::spark::describe_type;
use sheaf_table_spec::{SqlDialect, SqlQuery, TableSpec, quote_literal};

use super::print_warning;
use super::sql_catalog::{add_to_request, mentions, select_mentioned};
use super::sql_models::collect_rows;
use crate::embedded::QueryClient;
use crate::error::CommandError;

/// The state of a script.
pub struct SqlSession {
    /// The request for the whole script.
    request: v1::RunQueryRequest,
    script: SqlQuery,
    /// The tables, parameters and functions from the command line.
    catalog: Job,
    table_names: Vec<String>,
    /// The script's views, each after those that it reads.
    views: Vec<TableSpec>,
    /// The name that USE has set, with a final dot.
    qualifier: Option<String>,
    quiet: bool,
}

impl SqlSession {
    /// Starts a session without views.
    pub fn new(request: v1::RunQueryRequest, catalog: Job, table_names: Vec<String>, quiet: bool) -> Self {
        Self { script: SqlQuery::decode(&request.sql), request, catalog, table_names, views: Vec::new(), qualifier: None, quiet }
    }

    /// Applies a statement, and returns the request for its result if it has one.
    pub async fn apply(
        &mut self,
        statement: ScriptStatement,
        client: &QueryClient,
    ) -> Result<Option<v1::RunQueryRequest>, CommandError> {
        match statement {
            ScriptStatement::Query(sql) | ScriptStatement::CreateModel(sql) => return Ok(Some(self.build_request(&sql, None))),
            ScriptStatement::Describe(sql) => return self.describe(sql, client).await.map(Some),
            ScriptStatement::ShowTables => return Ok(Some(self.list_tables())),
            ScriptStatement::CreateView { view, keeps_existing: true, .. } if self.exists(&view.name) => {}
            ScriptStatement::CreateView { view, replaces, is_temporary, .. } => {
                let name = view.name.clone();
                self.create_view(*view, replaces)?;
                self.read_schema(&name, None, client).await?;
                if !is_temporary && !self.quiet {
                    print_warning(&format!("the view `{name}` lasts only until the end of the script"));
                }
            }
            ScriptStatement::DropView(name, may_be_absent) => {
                if !self.remove_view(&name) && (!may_be_absent || self.exists(&name)) {
                    return Err(CommandError::usage(format!("cannot drop `{name}`: the script has created no such view")));
                }
            }
            ScriptStatement::Use(name) => self.set_qualifier(&name)?,
        }
        Ok(None)
    }

    fn is_same_name(&self, left: &str, right: &str) -> bool {
        left == right || (self.script.dialect() == SqlDialect::Spark && left.to_lowercase() == right.to_lowercase())
    }

    fn exists(&self, name: &str) -> bool {
        self.table_names.iter().chain(self.views.iter().map(|view| &view.name)).any(|known| self.is_same_name(known, name))
    }

    fn remove_view(&mut self, name: &str) -> bool {
        let index = self.views.iter().position(|view| self.is_same_name(&view.name, name));
        index.map(|index| self.views.remove(index)).is_some()
    }

    /// Adds a view. As in Spark, the views that read one of this name see its new definition.
    fn create_view(&mut self, view: TableSpec, replaces: bool) -> Result<(), CommandError> {
        if replaces {
            self.remove_view(&view.name);
        }
        if self.exists(&view.name) {
            let remedy = "choose another name, or write OR REPLACE if it is a view of the script";
            return Err(CommandError::usage(format!("`{}` already exists; {remedy}", view.name)));
        }
        // The views that the new one may read go before it, and the others after it.
        let mut text = view.sql.clone().unwrap_or_default();
        let mut ordered = vec![view];
        let mut later = Vec::new();
        while let Some(other) = self.views.pop() {
            if mentions(&text, other.name.rsplit('.').next().unwrap_or_default()) {
                text = format!("{text} {}", other.sql.as_deref().unwrap_or_default());
                ordered.push(other);
            } else {
                later.push(other);
            }
        }
        self.views = later.into_iter().chain(ordered).rev().collect();
        Ok(())
    }

    fn set_qualifier(&mut self, name: &str) -> Result<(), CommandError> {
        // The views are planned again for each query, and would then read other tables.
        if self.qualifier.is_some() && !self.views.is_empty() {
            return Err(CommandError::usage("a second USE is not supported while there are views; qualify the tables instead"));
        }
        self.qualifier = Some(format!("{name}."));
        let short_names: Vec<&str> = self.table_names.iter().filter_map(|name| self.shorten(name)).collect();
        if let Some(clash) = short_names.iter().find(|short| self.table_names.iter().any(|other| self.is_same_name(other, short)))
        {
            return Err(CommandError::usage(format!("after USE {name}, `{clash}` would name two tables; rename one of them")));
        }
        if short_names.is_empty() && !name.eq_ignore_ascii_case("default") {
            return Err(CommandError::usage(format!("no table is in `{name}`; register one with --table {name}.NAME=PATH")));
        }
        Ok(())
    }

    /// Returns a name without the current qualifier, if it has that.
    fn shorten<'n>(&self, name: &'n str) -> Option<&'n str> {
        let qualifier = self.qualifier.as_deref()?;
        let (start, rest) = name.split_at_checked(qualifier.len())?;
        self.is_same_name(start, qualifier).then_some(rest)
    }

    fn build_request(&self, sql: &SqlQuery, extra_view: Option<TableSpec>) -> v1::RunQueryRequest {
        let mut job = Job { tables: Vec::new(), ..self.catalog.clone() };
        for table in self.catalog.tables.iter().chain(&self.views).chain(&extra_view) {
            job.tables.push(table.clone());
            let short_name = self.shorten(&table.name).filter(|name| !self.exists(name));
            job.tables.extend(short_name.map(|name| TableSpec { name: name.to_owned(), ..table.clone() }));
        }
        // A single query gets all tables, so that it can suggest their names and warn about unused ones.
        if *sql != self.script {
            job = select_mentioned(&job, sql.text());
        }
        let mut request = v1::RunQueryRequest { sql: sql.encode(), ..self.request.clone() };
        add_to_request(&job, &mut request);
        request
    }

    async fn read_schema(
        &self,
        name: &str,
        extra_view: Option<TableSpec>,
        client: &QueryClient,
    ) -> Result<SchemaRef, CommandError> {
        let request = self.build_request(&SqlQuery::plain(format!("{} LIMIT 0", select_all_sql(name))), extra_view);
        Ok(collect_rows(client.clone(), v1::RunQueryRequest { explain: false, max_bytes: 0, ..request }).await?.0)
    }

    async fn describe(&self, sql: SqlQuery, client: &QueryClient) -> Result<v1::RunQueryRequest, CommandError> {
        const VIEW: &str = "described_query";
        let schema = self.read_schema(VIEW, Some(TableSpec::view(VIEW, sql.encode())), client).await?;
        let rows =
            schema.fields().iter().map(|field| (field.name().clone(), describe_type(field.data_type(), self.script.dialect())));
        Ok(self.select_pairs("a AS col_name, b AS data_type, CAST(NULL AS VARCHAR) AS comment", rows.collect()))
    }

    fn list_tables(&self) -> v1::RunQueryRequest {
        let tables = self.table_names.iter().map(|name| (name.clone(), "table".to_owned()));
        let views = self.views.iter().map(|view| (view.name.clone(), "view".to_owned()));
        let mut rows: Vec<_> = tables.chain(views).collect();
        rows.sort();
        let columns = r#"regexp_replace(a, '[.]?[^.]*$', '') AS namespace, regexp_replace(a, '.*[.]', '') AS "tableName",
            b = 'view' AS "isTemporary""#;
        self.select_pairs(columns, rows)
    }

    /// Returns a query of constant rows with the strings `a` and `b`, to which the limits and formats of any result apply.
    fn select_pairs(&self, columns: &str, rows: Vec<(String, String)>) -> v1::RunQueryRequest {
        let mut values = "(-1, '', '')".to_owned();
        for (index, (a, b)) in rows.into_iter().enumerate() {
            values.push_str(&format!(", ({index}, {}, {})", quote_literal(&a), quote_literal(&b)));
        }
        let sql = format!("SELECT {columns} FROM (VALUES {values}) AS pairs(n, a, b) WHERE n >= 0 ORDER BY n");
        let mut request = v1::RunQueryRequest { sql, ..self.request.clone() };
        add_to_request(&Job::named("statement"), &mut request);
        request
    }
}
