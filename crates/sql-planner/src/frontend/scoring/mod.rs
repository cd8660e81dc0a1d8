//! Adapts a model's SQL to the rows that it scores. Files, Arrow streams and HTTP requests all use this rewrite.
//!
//! The model's SQL is the query that prepared its training rows. It is planned over the tables as training saw them,
//! and its column lineage shows what the model depends on:
//!
//! * Filters that only serve the label are removed, because new rows have no label. Inner joins that only supply the
//!   label become outer joins.
//! * A view in front of each table converts columns to their training types, and adds nulls for absent columns that the
//!   model does not need.
//! * Output columns that depend on those nulls are removed again.

mod joins;
mod lineage;
mod predicates;
mod printing;
mod tables;
pub mod target_leakage;
mod usage;

use std::collections::{BTreeMap, BTreeSet};

use datafusion::logical_expr::LogicalPlan;
use datafusion::prelude::SessionContext;
use futures::future::BoxFuture;
use sheaf_data_formats::source::StoredView;
use sheaf_errors::JobError;
use sheaf_sql_core::deadline;
use sheaf_sql_spec::{JobSql, SqlQuery};
use sheaf_table_spec::table_version::split_flag_name;
use sheaf_table_spec::{LabelUse, ScoringInput, TableFormat, TableSpec, quote_identifier};

use self::joins::{JoinCounter, JoinSide};
use self::lineage::ColumnLineage;
use self::predicates::PredicateCounter;
use self::tables::TableComparison;
use self::usage::{ColumnSet, QueryUsage, columns_of};
use super::bundles::{ColumnBundles, only_passes_bundles};
use super::catalog::{QueryScope, ViewRegistry};
use super::{SqlTable, SqlView, history, plan_as_written, select_all_sql, spark, to_sql_views};

/// The name under which the job's own query becomes a view, if output columns are removed from it.
const PREPARED: &str = "prepared";

/// A job's query and the views that it may read.
#[derive(Clone)]
pub struct JobQuery {
    /// The query's path in the job file.
    pub path: String,
    /// The query.
    pub sql: SqlQuery,
    /// The views that the query may read.
    pub views: Vec<SqlView>,
}

impl JobQuery {
    /// Returns the job's query. Without `prepare`, it selects the job's last table.
    pub fn new(job: JobSql<'_>) -> Result<Self, JobError> {
        let view = |table: &TableSpec| {
            Some(StoredView {
                name: table.name.clone(),
                sql: table.sql.clone()?,
                replaces_existing: table.replaces_existing,
                python: table.python.clone(),
            })
        };
        let views = to_sql_views(&job.tables.iter().filter_map(view).collect::<Vec<_>>());
        Ok(match (job.prepare, job.tables.last()) {
            (None, None) => return Err(JobError::at("tables", "the job has no tables")),
            (Some(text), _) => Self { path: "prepare".to_owned(), sql: SqlQuery::decode(text), views },
            (None, Some(last_table)) => Self {
                path: format!("tables.{}", last_table.name),
                sql: SqlQuery::plain(select_all_sql(&last_table.name)),
                views,
            },
        })
    }
}

/// The outcome of [`adapt`], apart from the rewritten query.
#[derive(Default)]
pub struct ScoringAdaptation {
    /// Warnings about the tables.
    pub warnings: Vec<String>,
    /// The query with only the filter removals and outer joins applied, if a filter was removed. Files must be pruned
    /// with this query.
    pub unfiltered_query: Option<JobQuery>,
}

/// Rewrites the query of a job that scores rows ([`JobSql::scoring`]). `formats` holds the format of each table,
/// or nothing if the rows are a stream.
///
/// A query that cannot be planned over the training tables is left as it is, so that the planner reports the error.
#[inline(never)]
pub fn adapt<'a>(
    session: &'a SessionContext,
    job: JobSql<'a>,
    (tables, formats): (&'a [SqlTable], &'a [TableFormat]),
    query: &'a mut JobQuery,
    now_ns: i64,
) -> BoxFuture<'a, ScoringAdaptation> {
    Box::pin(async move {
        let Some(input) = job.scoring else { return ScoringAdaptation::default() };
        let mut model_sql = SqlQuery::decode(&input.query);
        // The model's query is the job's own, or a view that the job's query filters or joins.
        let model_view = query
            .views
            .iter()
            .rposition(|view| view.sql == model_sql && view.python.is_none())
            .filter(|_| query.sql != model_sql);
        if model_view.is_none() && query.sql != model_sql {
            return ScoringAdaptation::default();
        }
        let visible_view_count = model_view.unwrap_or(query.views.len());
        let compare = |(index, table): (usize, &'a SqlTable)| {
            // A parameter of AS OF may select another version than in training.
            let is_other_version = |name: &str| split_flag_name(name).0 == split_flag_name(&table.name).0;
            let training_table = input.tables.iter().find(|training_table| training_table.name == table.name);
            let training_table = training_table.or_else(|| input.tables.iter().find(|other| is_other_version(&other.name)))?;
            Some(TableComparison::new(training_table, table, formats.get(index).copied()))
        };
        let comparisons: Vec<TableComparison<'a>> = tables.iter().enumerate().filter_map(compare).collect();
        let with_training_schema = |table: &SqlTable| {
            comparisons
                .iter()
                .find(|comparison| comparison.name() == table.name)
                .map_or_else(|| table.clone(), TableComparison::with_training_schema)
        };
        let training_tables: Vec<SqlTable> = tables.iter().map(with_training_schema).collect();

        // Spark's dialect is translated for the training types, and the translation is adapted.
        if spark::is_used(&query.views[..visible_view_count], &model_sql) {
            let views = &query.views[..visible_view_count];
            let translated = spark::translate_all(session, &training_tables, views, (&model_sql, ""), job.params, now_ns).await;
            let Ok((views, sql, _)) = translated else { return ScoringAdaptation::default() };
            model_sql.clone_from(&sql);
            for (statement, translation) in
                model_statements(query, model_view).zip(views.into_iter().map(|view| view.sql).chain([sql]))
            {
                *statement = translation;
            }
        }

        // Mark each predicate, so that it can be identified in the plan.
        let mut counter = PredicateCounter::default();
        let marked_views: Vec<SqlView> = query.views[..visible_view_count]
            .iter()
            .map(|view| SqlView { sql: counter.mark(&view.sql), ..view.clone() })
            .collect();
        let marked_query = counter.mark(&model_sql);
        let marked_query = JobQuery { path: String::new(), sql: marked_query, views: marked_views };
        let join_count = if input.labels == LabelUse::Required { 0 } else { count_joins(&marked_query) };
        let may_drop_filters = counter.count > 0 && input.labels != LabelUse::Required;
        // Nothing has to be adapted if no filter or join can change and the tables match those of training.
        if !may_drop_filters && join_count == 0 && !comparisons.iter().any(TableComparison::differs) {
            return ScoringAdaptation::default();
        }
        let Ok(plan) = plan_views(session, job, &training_tables, &marked_query, now_ns).await else {
            return ScoringAdaptation::default();
        };

        let lineage = ColumnLineage::trace(&plan);
        let absent_columns: ColumnSet<'_> = comparisons.iter().flat_map(TableComparison::absent_columns).collect();
        let usage = QueryUsage::analyze(&lineage, input, job.columns, &absent_columns);
        // Find the inner joins that only supply the label.
        let mut label_joins = BTreeMap::new();
        for side in [JoinSide::Left, JoinSide::Right] {
            let is_candidate = lineage.joins.iter().any(|join| join.is_inner && usage.supplies_label(join, side));
            // A plan does not record where its joins are in the SQL, so each join is tried as an outer join.
            for join_index in 0..if is_candidate { join_count } else { 0 } {
                let mut trial = marked_query.clone();
                make_outer_joins(&mut trial, None, &BTreeMap::from([(join_index, side)]));
                let Ok(plan) = plan_views(session, job, &training_tables, &trial, now_ns).await else { continue };
                let trial_lineage = ColumnLineage::trace(&plan);
                if is_label_join(
                    &lineage,
                    &trial_lineage,
                    &QueryUsage::analyze(&trial_lineage, input, job.columns, &absent_columns),
                    side,
                ) {
                    label_joins.insert(join_index, side);
                }
            }
        }
        // Removing a filter may remove the joins of a subquery, which would renumber the others.
        make_outer_joins(query, model_view, &label_joins);
        remove_filters(query, model_view, &usage.label_filters);
        let unfiltered_query = (!usage.label_filters.is_empty()).then(|| query.clone());
        // Without SQL of its own, the query names no column that would need a placeholder.
        let has_sql = tables.iter().all(|table| input.query != select_all_sql(&table.name));
        if let Some(list) = select_list(&lineage, &usage, &absent_columns, input, job).filter(|_| has_sql) {
            select_from_model_query(query, model_view, &list);
        }
        let mut warnings = Vec::new();
        let conversion_views: Vec<SqlView> =
            comparisons.iter().filter_map(|table| table.build_view(&usage, has_sql, &mut warnings)).collect();
        query.views.splice(..0, conversion_views);
        ScoringAdaptation { warnings, unfiltered_query }
    })
}

/// Plans a query without the determinism rules, because they break ties by every column, including the label. Wide
/// tables are planned with column bundles if possible.
async fn plan_views(
    session: &SessionContext,
    job: JobSql<'_>,
    tables: &[SqlTable],
    query: &JobQuery,
    now_ns: i64,
) -> Result<LogicalPlan, JobError> {
    let bundles = ColumnBundles::choose(tables, &query.views, query.sql.text());
    if bundles.is_some()
        && let Ok(plan) =
            deadline::with_deadline(plan_in_scope(QueryScope::new(session, tables, bundles)?, job, query, now_ns)).await
        && only_passes_bundles(&plan)
    {
        return Ok(plan);
    }
    deadline::with_deadline(plan_in_scope(QueryScope::new(session, tables, None)?, job, query, now_ns)).await
}

/// Plans the views of `query` into `scope`, and then the query itself.
async fn plan_in_scope(mut scope: QueryScope, job: JobSql<'_>, query: &JobQuery, now_ns: i64) -> Result<LogicalPlan, JobError> {
    let view_registry = ViewRegistry::default();
    for view in &query.views {
        let (view_sql, _) = history::specialize_view(&view.sql, &scope)?;
        let (plan, ..) = plan_as_written(&scope, &view_registry, &view_sql, job.params, now_ns, &view.path).await?;
        scope.add_view(view, plan)?;
    }
    Ok(plan_as_written(&scope, &view_registry, &query.sql, job.params, now_ns, "").await?.0)
}

/// Returns the SQL of the model's query and of the views before it, in the order of the job. `model_view` is the index
/// of the view that holds the model's query, or `None` if that is the job's own query.
fn model_statements(query: &mut JobQuery, model_view: Option<usize>) -> impl Iterator<Item = &mut SqlQuery> {
    let views = query.views.iter_mut().take(model_view.map_or(usize::MAX, |index| index + 1)).map(|view| &mut view.sql);
    views.chain(model_view.is_none().then_some(&mut query.sql))
}

/// Returns the number of inner joins that could become outer joins.
fn count_joins(query: &JobQuery) -> usize {
    make_outer_joins(&mut query.clone(), None, &BTreeMap::new())
}

/// Turns some inner joins of the model's query and the views before it into outer joins. `optional_sides` maps the
/// index of each such join to the side that becomes optional. Returns the number of inner joins.
fn make_outer_joins(query: &mut JobQuery, model_view: Option<usize>, optional_sides: &BTreeMap<usize, JoinSide>) -> usize {
    let mut counter = JoinCounter::default();
    for sql in model_statements(query, model_view) {
        *sql = counter.make_outer(sql, optional_sides);
    }
    counter.count
}

/// Returns whether the join that is an outer join only in `trial` supplies nothing but the label, in all its uses.
fn is_label_join(original: &ColumnLineage, trial: &ColumnLineage, usage: &QueryUsage<'_>, side: JoinSide) -> bool {
    let pairs = original.joins.iter().zip(&trial.joins);
    let mut uses = pairs.filter(|(before, after)| before.is_inner != after.is_inner).peekable();
    original.joins.len() == trial.joins.len()
        && uses.peek().is_some()
        && uses.all(|(_, join)| usage.only_supplies_label(join, side))
}

/// Removes predicates from the model's query and the views before it, numbering them as they were marked.
fn remove_filters(query: &mut JobQuery, model_view: Option<usize>, predicate_ids: &BTreeSet<usize>) {
    let mut counter = PredicateCounter::default();
    for sql in model_statements(query, model_view) {
        *sql = counter.remove(sql, predicate_ids);
    }
}

/// Returns the select list that leaves out the output columns which cannot be computed, or `None` if all can.
fn select_list(
    lineage: &ColumnLineage,
    usage: &QueryUsage<'_>,
    absent_columns: &ColumnSet<'_>,
    input: &ScoringInput,
    job: JobSql<'_>,
) -> Option<String> {
    let is_unavailable = |column: &(&str, &str)| absent_columns.contains(column) && !usage.required_columns.contains(column);
    let (mut items, mut is_changed) = (Vec::new(), false);
    for (name, sources) in &lineage.outputs {
        let columns = columns_of(lineage, &sources.transitive);
        let is_label = job.columns.target.as_ref() == Some(name);
        if columns.iter().any(is_unavailable) {
            is_changed = true;
        } else if is_label
            && !usage.label_filters.is_empty()
            && !input.passthrough_columns.contains(name)
            && !input.features.contains(name)
        {
            // The filters may have protected the label's expression from values on which it fails.
            items.push(format!("CAST(NULL AS DOUBLE) AS {}", quote_identifier(name)));
            is_changed = true;
        } else {
            items.push(quote_identifier(name));
        }
    }
    (is_changed && !items.is_empty()).then(|| items.join(", "))
}

/// Puts a projection on top of the model's query.
fn select_from_model_query(query: &mut JobQuery, model_view: Option<usize>, list: &str) {
    let select = |name: &str| SqlQuery::plain(format!("SELECT {list} FROM {}", quote_identifier(name)));
    match model_view {
        Some(index) => {
            let view = &query.views[index];
            let projected = SqlView { sql: select(&view.name), replaces_existing: true, ..view.clone() };
            query.views.insert(index + 1, projected);
        }
        None => {
            let sql = std::mem::replace(&mut query.sql, select(PREPARED));
            query.views.push(SqlView {
                name: PREPARED.to_owned(),
                sql,
                path: query.path.clone(),
                replaces_existing: true,
                python: None,
            });
        }
    }
}
