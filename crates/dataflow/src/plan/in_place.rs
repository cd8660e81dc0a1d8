//! Planning of queries that are read in place instead of being materialized: row-wise queries over CSV files or partitioned Parquet.
//!
//! Such a query is first planned for the query engine. The plan that is derived here has the same rows, row IDs and data
//! fingerprint, but keeps the rows in the order of the files.

use std::sync::Arc;

use arrow::datatypes::Schema;
use datafusion::prelude::SessionContext;
use sheaf_dataset::Dataset;
use sheaf_dataset::content_ids::ContentIds;
use sheaf_dataset::descriptor::ScanExtras;
use sheaf_dataset::plan::{DatasetPlan, RequiredPass};
use sheaf_formats::table::OpenTable;
use sheaf_job::Job;
use sheaf_job::features::StepAction;
use sheaf_job::features::statistics::FeatureStatistic;
use sheaf_sql::rowwise::RowwiseQuery;
use sheaf_sql::sql::scoring::JobQuery;
use sheaf_sql::sql::{PlannedQuery, QueryShape};
use sheaf_table_spec::LabelUse;

use super::explain;
use crate::roles;
use crate::split::SplitRule;

/// Words that occur in most queries that need the query engine.
const ENGINE_KEYWORDS: [&str; 8] = ["GROUP", "OVER", "UNION", "DISTINCT", "LIMIT", "UNNEST", "ASOF", "PIVOT"];

/// Guesses, before the tables are opened, whether a query will be read in place. The guess only decides whether it pays to
/// keep the input that schema inference reads.
pub(super) fn is_likely(job: &Job, query: &JobQuery) -> bool {
    let statements = query.views.iter().map(|view| view.sql.as_str()).chain([query.text.as_str()]);
    let mut words = statements.flat_map(|sql| sql.split(|c: char| !c.is_alphanumeric() && c != '_'));
    job.columns.query.is_none() && !words.any(|word| ENGINE_KEYWORDS.iter().any(|keyword| word.eq_ignore_ascii_case(keyword)))
}

/// Returns the table in whose files the query's rows can be read, with its name.
pub(super) fn find_source_table(query: &PlannedQuery, tables: &[(String, OpenTable)]) -> Option<(String, OpenTable)> {
    let QueryShape::RowWise { table: source, .. } = &query.shape else { return None };
    tables.iter().find(|(name, table)| name == source && table.is_readable_in_place() && table.rows() > 0).cloned()
}

/// Returns the plan that reads the rows of `materialized` from the files of a table, or `materialized` itself if the shard
/// reader cannot compute them.
pub(super) fn plan(
    job: &Job,
    session: &SessionContext,
    query: &PlannedQuery,
    (name, table): (String, OpenTable),
    materialized: DatasetPlan,
) -> DatasetPlan {
    // The query is valid, so an error only means that it needs the engine, as a filter that is always false does.
    let compiled = RowwiseQuery::compile(session, &query.plan, None, "prepare");
    let Some(compiled) = compiled.ok().filter(|compiled| compiled.schema == materialized.schema) else { return materialized };
    let has_content_ids = job.columns.key.is_empty() && may_read_row_ids(job, &materialized.schema);
    let required_pass = if query.is_filtered() { RequiredPass::Count } else { RequiredPass::NotNeeded };
    let dataset = Dataset {
        table: name,
        source: table.source,
        files: table.files,
        table_columns: table.columns,
        is_counted: required_pass == RequiredPass::NotNeeded,
        units: table.units,
        origin: Some(materialized.dataset.fingerprint()),
        extras: ScanExtras {
            partition_columns: table.partitions.columns.len(),
            content_ids: has_content_ids.then(ContentIds::default),
        },
        ..materialized.dataset.clone()
    };
    DatasetPlan {
        schema: compiled.schema.clone(),
        rows: dataset.rows(),
        explain: explain(&dataset, session, query, &compiled, required_pass),
        dataset,
        required_pass,
        warnings: materialized.warnings.clone(),
        now_ns: materialized.now_ns,
        distributed_query: None,
        fallback: Some(Arc::new(materialized)),
    }
}

/// Returns whether any result of the job may depend on row IDs, which take a pass over the rows to compute.
fn may_read_row_ids(job: &Job, prepared: &Schema) -> bool {
    let is_cross_fitted = |action: &StepAction| matches!(action, StepAction::Fit(fit) if matches!(fit.statistic, FeatureStatistic::CategoryTargets { .. }));
    let samples_rows = job.evaluate.explain.is_some()
        || job.evaluate.needs_detailed_analysis()
        || job.scoring.as_ref().is_some_and(|input| input.labels == LabelUse::Required);
    // The steps of a search or of an earlier model are not known yet.
    let has_unknown_steps = job.tune.is_some()
        || job.model.is_some()
        || job.warm_start().is_some()
        || job.train.as_ref().is_some_and(|train| train.is_auto());
    SplitRule::for_job(job).reads_row_ids()
        || samples_rows
        || has_unknown_steps
        || (job.all_steps().next().is_some()
            && !roles::plan(job, prepared).is_ok_and(|plan| !plan.steps.iter().any(|step| is_cross_fitted(&step.action))))
}
