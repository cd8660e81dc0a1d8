//! User SQL: parsed, bound, planned, held to what is supported, and rewritten so that its result depends on its inputs
//! alone. [`plan`] is the only way from a text to a plan; views are inlined, parameters are values, the clock stands still.
//! It never reads a row.

pub mod at_work;
pub mod bundles;
mod catalog;
mod distinct_from;
mod division;
mod elsewhere;
pub mod history;
mod limits;
pub(crate) mod mentions;
mod message;
mod namesakes;
mod nulls;
mod params;
mod planning_cost;
mod reached;
mod rules;
pub mod scoring;
mod shape;
mod syntax;
#[cfg(test)]
mod tests;
mod text;
mod unsupported;
pub(crate) mod walk;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use datafusion::catalog::TableProvider;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::LogicalPlan;
use datafusion::prelude::{SQLOptions, SessionContext};
use datafusion::sql::parser::Statement;
use futures::future::BoxFuture;

use crate::deadline;
use bundles::ColumnBundles;
use catalog::{Names, Scope};
use message::planning_error;
pub use message::{JOB_PATH, in_our_words, message};
pub use reached::reached;
use sheaf_job::{ErrorKind, JobError, Param};
use syntax::wide_table;
pub use text::plan_expression;

/// A table as SQL sees it.
#[derive(Debug, Clone)]
pub struct TableShape {
    /// Name in SQL.
    pub name: String,
    /// Columns.
    pub schema: SchemaRef,
    /// What reads the table; absent: it can be planned over and not read.
    pub provider: Option<Arc<dyn TableProvider>>,
}

/// A table that is SQL over earlier tables and views.
#[derive(Debug, Clone)]
pub struct ViewText {
    /// Name in SQL.
    pub name: String,
    /// The query.
    pub sql: String,
    /// Its place in the job file, for errors.
    pub path: String,
    /// It takes the place of what had its name.
    pub again: bool,
}

/// Views of a document as they are planned.
pub fn view_texts(views: &[crate::source::View]) -> Vec<ViewText> {
    let text = |view: &crate::source::View| ViewText {
        name: view.name.clone(),
        sql: view.sql.clone(),
        path: format!("tables.{}.sql", view.name),
        again: view.again,
    };
    views.iter().map(text).collect()
}

/// What a query needs to be computed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QueryShape {
    /// It scans, filters and projects one table: every row can be computed where its file lies.
    RowWise {
        /// The table.
        table: String,
        /// True where a filter may drop rows.
        filtered: bool,
    },
    /// Anything else.
    General,
}

/// A query that passed.
#[derive(Debug, Clone)]
pub struct Query {
    /// The plan as written, views inlined, made reproducible, not optimised. It may have [`bundles`].
    pub plan: LogicalPlan,
    /// What it needs.
    pub shape: QueryShape,
    /// Base tables that it reads.
    pub tables: BTreeSet<String>,
    /// True where the result depends on the pinned time.
    pub uses_now: bool,
    /// Parameters of the job that it takes.
    pub params: BTreeSet<String>,
    /// What deserves attention and stops nothing; each begins with its place.
    pub warnings: Vec<String>,
}

/// Plans a query over tables and views; `path` names it in errors. A view sees the tables and the views before it. The
/// order of a top-level ORDER BY is kept: whoever stores rows drops it with [`Query::unordered`].
///
/// The plan of a wide table may have [`bundles`] in place of columns. It must go through [`bundles::expand`] before it runs.
pub async fn plan(
    session: &SessionContext,
    tables: &[TableShape],
    views: &[ViewText],
    sql: &str,
    values: &BTreeMap<String, Param>,
    now_ns: i64,
    path: &str,
) -> Result<Query, JobError> {
    planned(&PlanRequest { session, tables, views, sql, values, now_ns, path, any_rows: false }, true).await
}

/// The same as [`plan`], for callers that need every column in the plan by itself.
pub(crate) async fn plan_without_bundles(
    session: &SessionContext,
    tables: &[TableShape],
    views: &[ViewText],
    sql: &str,
    values: &BTreeMap<String, Param>,
    now_ns: i64,
    path: &str,
) -> Result<Query, JobError> {
    planned(&PlanRequest { session, tables, views, sql, values, now_ns, path, any_rows: false }, false).await
}

/// The same for a question whose rows somebody looks at, and nothing is made of: a LIMIT at its end needs no order.
pub async fn plan_question(
    session: &SessionContext,
    tables: &[TableShape],
    views: &[ViewText],
    sql: &str,
    values: &BTreeMap<String, Param>,
    now_ns: i64,
    path: &str,
) -> Result<Query, JobError> {
    planned(&PlanRequest { session, tables, views, sql, values, now_ns, path, any_rows: true }, true).await
}

/// The arguments of [`plan`].
struct PlanRequest<'a> {
    session: &'a SessionContext,
    tables: &'a [TableShape],
    views: &'a [ViewText],
    sql: &'a str,
    values: &'a BTreeMap<String, Param>,
    now_ns: i64,
    path: &'a str,
    /// A LIMIT at the top may take any rows.
    any_rows: bool,
}

/// Plans a request with bundles if that is allowed and possible, and otherwise without.
///
/// The future is boxed because the body of an `async fn` is compiled again in every crate that polls it, and each of those
/// crates also has to prove that it is `Send`. For DataFusion's generic SQL planner that takes minutes. The other entry
/// points that return a `BoxFuture` (planning, opening a reader, running a query) do so for the same reason.
#[inline(never)]
fn planned<'a>(request: &'a PlanRequest<'a>, may_bundle: bool) -> BoxFuture<'a, Result<Query, JobError>> {
    let mut bundles = if may_bundle { ColumnBundles::choose(request.tables, request.views, request.sql) } else { None };
    Box::pin(deadline::limit(async move {
        // Without bundles there is always a plan or an error, so this runs at most twice.
        loop {
            if let Some(query) = plan_in_scope(request, bundles.take()).await? {
                return Ok(query);
            }
        }
    }))
}

/// Plans the views and then the query. Returns `None` if one of them cannot be planned with the bundles.
async fn plan_in_scope(request: &PlanRequest<'_>, bundles: Option<ColumnBundles>) -> Result<Option<Query>, JobError> {
    let &PlanRequest { session, tables, views, sql, values, now_ns, path, any_rows } = request;
    let mut scope = Scope::new(session, tables, bundles)?;
    let mut known = Names::default();
    for view in views {
        let (view_sql, warnings) = history::specialize_view(&view.sql, &scope)?;
        let planned = one(&scope, &known, &view_sql, values, now_ns, (&view.path, false)).await?;
        let Some(Planned { mut query, relations }) = planned else { return Ok(None) };
        query.warnings.extend(warnings);
        let planned = Planned { query: query.unordered(&view.path), relations };
        known.add(view, &planned);
        scope.add_view(view, planned.query.plan)?;
    }
    let planned = one(&scope, &known, sql, values, now_ns, (path, any_rows)).await?;
    let Some(Planned { mut query, .. }) = planned else { return Ok(None) };
    if scope.bundles.is_some() {
        query.plan = bundles::normalize_compared_bundles(query.plan).map_err(|e| JobError::at(path, message(&e)))?;
    }
    Ok(Some(query))
}

/// A planned text, and how much it weighs.
struct Planned {
    query: Query,
    /// Base tables that it reads, each as often as it does.
    relations: u64,
}

/// Parses, binds and plans one statement, without applying Sheaf's rules.
async fn plan_as_written(
    scope: &Scope,
    known: &Names,
    sql: &str,
    values: &BTreeMap<String, Param>,
    now_ns: i64,
    path: &str,
) -> Result<(LogicalPlan, text::Seen, params::Used), JobError> {
    let (plan, seen, used) = plan_of_any_size(scope, known, sql, values, now_ns, path).await?;
    limits::check(&plan, path)?;
    Ok((plan, seen, used))
}

/// The same, without checking the size of the plan.
async fn plan_of_any_size(
    scope: &Scope,
    known: &Names,
    sql: &str,
    values: &BTreeMap<String, Param>,
    now_ns: i64,
    path: &str,
) -> Result<(LogicalPlan, text::Seen, params::Used), JobError> {
    // Only a statement that cannot be planned otherwise has its namesakes told apart: it shows in names of columns.
    let mut apart = false;
    let (plan, seen, used) = loop {
        let mut statement = text::parse(sql, path)?;
        if let Some(bundles) = &scope.bundles {
            bundles.bundle_select_lists(&mut statement);
        }
        let seen = text::inspect(&mut statement, known, path)?;
        limits::check_windows(&mut statement, path)?;
        planning_cost::check_statement(&mut statement, path)?;
        let used = params::bind(&mut statement, values, now_ns, path)?;
        if apart {
            namesakes::tell_apart(&mut statement, scope);
        }
        syntax::rewrite(&mut statement, scope, path)?;
        let is_wide = wide_table::replace_wildcard(&mut statement, scope);
        let plan = scope.state.statement_to_plan(Statement::Statement(Box::new(statement))).await;
        match if is_wide { plan.and_then(wide_table::remove_projection) } else { plan } {
            Ok(plan) => break (plan, seen, used),
            Err(e) if !apart && namesakes::met(&e) => apart = true,
            Err(e) => return Err(planning_error(&e, scope, sql, path)),
        }
    };
    read_only().verify_plan(&plan).map_err(|e| JobError::at(path, message(&e)))?;
    if plan.schema().fields().is_empty() {
        return Err(JobError::at(path, "the SELECT has no columns").hint("write SELECT * for all of them"));
    }
    Ok((plan, seen, used))
}

/// Returns whether an error is about a column that no table has, so that planning without bundles would give it too.
fn is_unknown_everywhere(error: &JobError, scope: &Scope) -> bool {
    let ErrorKind::UnknownColumn(name) = &error.kind else { return false };
    // DataFusion renames a repeated column `a` of a subquery to `a:1`.
    let is_generated = name.starts_with(crate::bundle_schema::PREFIX) || name.contains(':');
    !is_generated && scope.columns.iter().all(|(_, schema)| schema.column_with_name(name).is_none())
}

/// Plans one statement and applies Sheaf's rules. Returns `None` if the scope has bundles and the statement needs their columns.
async fn one(
    scope: &Scope,
    known: &Names,
    sql: &str,
    values: &BTreeMap<String, Param>,
    now_ns: i64,
    (path, any_rows): (&str, bool),
) -> Result<Option<Planned>, JobError> {
    let needs_columns = |plan: &LogicalPlan| scope.bundles.is_some() && !bundles::only_passes_bundles(plan);
    let (plan, seen, used) = match plan_of_any_size(scope, known, sql, values, now_ns, path).await {
        Err(error) if scope.bundles.is_some() && !is_unknown_everywhere(&error, scope) => return Ok(None),
        written => written?,
    };
    // The limits count the columns in bundles, so a plan without bundles would exceed them too.
    limits::check(&plan, path)?;
    planning_cost::check_plan(&plan, path)?;
    if needs_columns(&plan) {
        return Ok(None);
    }
    let divisions = division::warnings(&plan, path);
    syntax::check(&plan, path)?;
    let plan = rules::as_sql_has_it(plan, path)?;
    limits::check(&plan, path)?;
    let plan = rules::apply(plan, scope.state.config_options(), path, any_rows)?;
    if needs_columns(&plan) {
        return Ok(None);
    }
    let inherited = known.of(&seen.views);
    let mut query = Query {
        shape: shape::of(&plan),
        tables: base_tables(&plan).map_err(|e| JobError::at(path, message(&e)))?,
        plan,
        uses_now: seen.clock || used.clock || inherited.uses_now,
        params: inherited.params,
        warnings: inherited.warnings,
    };
    query.params.extend(used.names);
    query.warnings.extend(divisions);
    Ok(Some(Planned { query, relations: seen.relations }))
}

impl Query {
    /// The same rows without an order of their own. Stored rows have the canonical order, and a view has none: a
    /// top-level ORDER BY without LIMIT is dropped with a warning.
    pub fn unordered(mut self, path: &str) -> Self {
        if let Some(plan) = shape::without_order(&self.plan) {
            self.shape = shape::of(&plan);
            self.plan = plan;
            self.warnings.push(format!("{path}: ORDER BY without LIMIT has no effect: stored rows have an order of their own"));
        }
        self
    }

    /// The one table of a row-wise query, or why it is none.
    pub fn row_wise(&self, path: &str) -> Result<&str, JobError> {
        match &self.shape {
            QueryShape::RowWise { table, .. } => Ok(table),
            QueryShape::General => {
                let error = text::unsupported(path, shape::why_general(&self.plan));
                Err(error.hint("a query may filter rows and compute columns of one table: SELECT … FROM table WHERE …"))
            }
        }
    }

    /// True where a row-wise query may drop rows.
    pub fn filtered(&self) -> bool {
        matches!(self.shape, QueryShape::RowWise { filtered: true, .. })
    }
}

fn base_tables(plan: &LogicalPlan) -> Result<BTreeSet<String>, datafusion::common::DataFusionError> {
    let mut tables = BTreeSet::new();
    plan.apply_with_subqueries(|node| {
        if let LogicalPlan::TableScan(scan) = node {
            tables.insert(scan.table_name.table().to_owned());
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(tables)
}

/// A query for all rows of a table.
pub fn whole_table(name: &str) -> String {
    format!("SELECT * FROM \"{}\"", name.replace('"', "\"\""))
}

/// What user SQL may be: queries only.
fn read_only() -> SQLOptions {
    SQLOptions::new().with_allow_ddl(false).with_allow_dml(false).with_allow_statements(false)
}
