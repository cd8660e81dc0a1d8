//! The `no_look_ahead` check: detects data leakage from the future (point-in-time correctness).
//!
//! The check recomputes the prepared rows (the result of the job's `prepare` query) from the tables as of several
//! cutoff dates. A feature whose value differs from the one computed on all data depends on future rows. Floating-point
//! sums are exact, so rounding cannot cause a difference.

use serde::Deserialize;
use serde_json::Value;
use sheaf_errors::JobError;
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, define_parameter};
use sheaf_sql_spec::{PREPARED, SqlQuery, history};
use sheaf_table_spec::TableSpec;
use sheaf_table_spec::feature_type::FeatureType;

use super::{
    CheckArguments, CheckCounts, CheckDefinition, CheckInput, CheckPlan, CheckPlanner, CheckVerdict, RowPredicate, plan_check,
    quote_identifier,
};
use crate::Job;
use crate::features::schema::FeatureColumn;
use crate::features::step::store_unchanged;

/// Name of the check in job files.
pub const NAME: &str = "no_look_ahead";

/// Name of the flag column that marks rows computed as of a cutoff date. Also the prefix of the per-date views.
const AS_OF_FLAG: &str = "__known";

pub(super) const KIND: CheckDefinition = CheckDefinition {
    name: NAME,
    doc: "no feature depends on data from after its row's timestamp, according to each table's `time` column",
    keys: &[
        define_parameter(
            "dates",
            ParameterRange::Integer(0, 100),
            ParameterDefault::Fixed("2"),
            "number of cutoff dates to test; 0 disables the check",
        ),
        define_parameter(
            "time",
            ParameterRange::Text("a column"),
            ParameterDefault::Depends("`columns.time`, or the `time` of a table"),
            "the prepared column that holds each row's timestamp",
        ),
    ],
    aliases: &["no_leakage", "point_in_time"],
    normalize: store_unchanged,
    input: |args, _| LookAheadCheck::deserialize(args).map_or(CheckInput::Rows, CheckInput::PointInTime),
    plan: plan_check::<LookAheadCheck>,
};

/// Arguments of the `no_look_ahead` check.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LookAheadCheck {
    /// Number of cutoff dates to test.
    pub dates: u32,
    /// The prepared column that holds each row's timestamp, if the check names one.
    time: Option<String>,
}

impl LookAheadCheck {
    /// Returns the name of the prepared column that holds each row's timestamp.
    ///
    /// # Errors
    /// Fails if there is no such column, if it is ambiguous, or if it is not a date or timestamp.
    pub fn time_column<'a>(&'a self, job: &'a Job, columns: &[(String, FeatureType)]) -> Result<&'a str, JobError> {
        let exists = |name: &str| columns.iter().any(|(column, _)| column == name);
        let configured = self.time.as_ref().or(job.columns.time.as_ref());
        let mut candidates: Vec<&String> = match configured {
            Some(name) => vec![name],
            None => job.tables.iter().filter_map(|table| table.time.as_ref()).collect(),
        };
        candidates.retain(|name| exists(name));
        candidates.dedup();
        let is_time = |name: &str| {
            columns.iter().any(|(column, ty)| column == name && matches!(ty, FeatureType::Date | FeatureType::Timestamp))
        };
        match candidates.as_slice() {
            [name] if is_time(name) => Ok(name),
            [name] => {
                let message = format!("time column `{name}` is not a date or timestamp");
                Err(JobError::at("columns.time", message).hint("cast it in `prepare`: CAST(… AS TIMESTAMP)"))
            }
            _ => {
                let message = match configured {
                    Some(name) => format!("time column `{name}` is not in the prepared rows"),
                    None => "cannot determine the time column of the prepared rows".to_owned(),
                };
                let hint = "select the column in `prepare` and set `columns: {time: …}`, or disable the check with `- \
                     {no_look_ahead: 0}`";
                Err(JobError::at("columns.time", message).hint(hint))
            }
        }
    }

    /// Builds the tables and the query that compare each row as of its cutoff date with the same row computed on all
    /// data.
    ///
    /// The query returns the key, the time and one string column per feature. That column shows both values if they
    /// differ, and is null otherwise. `dates` are in nanoseconds since the Unix epoch.
    ///
    /// # Errors
    /// Fails if the rows have no key or time column, or if no table has a `time` column.
    pub fn comparison_query(
        &self,
        job: &Job,
        columns: &[(String, FeatureType)],
        dates: &[i64],
    ) -> Result<(Vec<TableSpec>, String), JobError> {
        let time = self.time_column(job, columns)?;
        if job.columns.key.is_empty() {
            let error = JobError::at("columns.key", format!("`{NAME}` compares rows by key, but no key column is set"));
            return Err(error.hint("list the columns that identify a row: `columns: {key: [customer_id, as_of]}`"));
        }
        if job.tables.iter().all(|table| table.time.is_none()) {
            let error = JobError::at("tables", "no table has a `time` column that records when its rows became known");
            return Err(error.hint("set the column: `tables: {payments: {path: …, time: paid_on}}`"));
        }
        // The features are all columns other than the time, the key, the ignored columns and those with a role.
        let roles = &job.columns;
        let role_columns = [&roles.target, &roles.event, &roles.time, &roles.group, &roles.query, &roles.weight, &roles.offset];
        let is_feature = |name: &String| {
            name != time && !roles.key.contains(name) && !roles.ignores(name) && !role_columns.contains(&&Some(name.clone()))
        };
        let features: Vec<String> =
            columns.iter().map(|(name, _)| name).filter(|name| is_feature(name)).map(|name| quote_identifier(name)).collect();
        let mut group_by: Vec<String> = roles.key.iter().map(|name| quote_identifier(name)).collect();
        if !roles.key.iter().any(|name| name == time) {
            group_by.push(quote_identifier(time));
        }
        // In a `point_in_time` section, a date means the start of that day in the section's time zone.
        let has_dates = columns.iter().any(|(name, ty)| name == time && *ty == FeatureType::Date);
        let view = job.tables.iter().find(|table| table.name == history::NAME).and_then(|table| table.sql.as_deref());
        let history_view = view.filter(|_| has_dates).map(SqlQuery::decode);
        let history_spec = history_view.as_ref().map(SqlQuery::point_in_time).transpose()?.flatten();
        let (group_by, time) = (group_by.join(", "), format!("CAST({} AS TIMESTAMP)", quote_identifier(time)));
        let select_rows = |view: &str, condition: String, is_as_of: bool| {
            let columns = features.iter().map(|name| format!(", {name}")).collect::<String>();
            format!("SELECT {group_by}{columns}, {is_as_of} AS {AS_OF_FLAG} FROM {view} WHERE {condition}")
        };

        // Without `prepare`, the prepared rows are those of the last table.
        let select_last_table = job.tables.last().map(|table| format!("SELECT * FROM {}", quote_identifier(&table.name)));
        let prepare = job.prepare.clone().or(select_last_table).unwrap_or_default();
        let mut tables = job.tables.clone();
        tables.push(TableSpec::view(PREPARED, &prepare));
        let mut dates = dates.to_vec();
        dates.sort_unstable_by(|a, b| b.cmp(a));
        dates.dedup();
        let up_to_newest_cutoff = dates.first().map_or("false".to_owned(), |date| format!("{time} <= {}", timestamp_sql(*date)));
        // The first branch of the union computes the rows from all data.
        let mut union_branches = vec![select_rows(PREPARED, up_to_newest_cutoff, /* is_as_of */ false)];
        // Go from the newest date to the oldest, because each cutoff filters the tables of the previous one.
        for (index, date) in dates.iter().enumerate() {
            let cutoff = timestamp_sql(history_spec.map_or(*date, |history_spec| history_spec.find_cutoff(*date)));
            // Shadow each table: redefine the views, and filter the tables with a `time` column to the rows known at
            // the cutoff.
            for table in &job.tables {
                let shadow = |sql: String| TableSpec { replaces_existing: true, ..TableSpec::view(&table.name, sql) };
                tables.extend(table.sql.clone().map(|sql| TableSpec { python: table.python.clone(), ..shadow(sql) }));
                let known_at = table.time.as_ref().map(|known_at| {
                    let (name, known_at) = (quote_identifier(&table.name), history::checked_time_sql(&table.name, known_at));
                    // A time beyond the range of nanoseconds, such as 9999-12-31, lies before or after every date.
                    let (before_cutoff, is_distant_past) = (
                        format!("TRY_CAST({known_at} AS TIMESTAMP) <= {cutoff}"),
                        format!("CAST(CAST({known_at} AS TIMESTAMP(0)) AS BIGINT) < 0"),
                    );
                    shadow(format!(
                        "SELECT * FROM {name} WHERE {known_at} IS NULL OR coalesce({before_cutoff}, {is_distant_past})"
                    ))
                });
                tables.extend(known_at);
            }
            // This cutoff covers the prepared rows that are later than the next older date.
            let view = format!("{AS_OF_FLAG}_{index}");
            tables.push(TableSpec::view(&view, &prepare));
            let lower_bound = dates
                .get(index + 1)
                .map(|older_date| format!(" AND {time} > {}", timestamp_sql(*older_date)))
                .unwrap_or_default();
            union_branches.push(select_rows(
                &view,
                format!("{time} <= {}{lower_bound}", timestamp_sql(*date)),
                /* is_as_of */ true,
            ));
        }
        // Group the two versions of each row, and show both values of every feature that differs.
        let diff_columns = features.iter().map(|name| {
            let (as_of_value, full_value) =
                (format!("max({name}) FILTER (WHERE {AS_OF_FLAG})"), format!("max({name}) FILTER (WHERE NOT {AS_OF_FLAG})"));
            let text = |value: &str| format!("coalesce(CAST({value} AS VARCHAR), 'null')");
            format!(
                ",\n  CASE WHEN {as_of_value} IS DISTINCT FROM {full_value} THEN {} || ' → ' || {} END AS {name}",
                text(&as_of_value),
                text(&full_value)
            )
        });
        let diff_columns: String = diff_columns.collect();
        let has_both_versions =
            format!("count(*) FILTER (WHERE {AS_OF_FLAG}) > 0 AND count(*) FILTER (WHERE NOT {AS_OF_FLAG}) > 0");
        Ok((
            tables,
            format!(
                "SELECT {group_by}{diff_columns}\nFROM (\n  {}\n) GROUP BY {group_by} HAVING {has_both_versions}",
                union_branches.join("\n  UNION ALL\n  ")
            ),
        ))
    }
}

fn timestamp_sql(ns: i64) -> String {
    format!("CAST(to_timestamp_nanos({ns}) AS TIMESTAMP)")
}

impl CheckArguments for LookAheadCheck {
    fn plan(self, planner: &mut CheckPlanner<'_>) -> CheckPlan {
        // The comparison query returns each feature as a string column. Key and time columns may be strings too, so
        // exclude them.
        let is_feature = |col: &&FeatureColumn| {
            col.ty() == Some(FeatureType::Text)
                && !planner.role_columns.contains(&col.name)
                && self.time.as_ref() != Some(&col.name)
        };
        let features: Vec<String> = planner.schema.cols.iter().filter(is_feature).map(|col| col.name.clone()).collect();
        let predicates = features
            .iter()
            .map(|name| (name.clone(), RowPredicate::Sql(format!("{} IS NOT NULL", quote_identifier(name)))))
            .collect();
        CheckPlan::new(CheckCounts::Rows(predicates), move |counts| {
            let leaking = features.iter().zip(&counts.violations).filter(|(_, rows)| **rows > 0);
            let messages = leaking.clone().map(|(name, rows)| {
                let percent = 100.0 * *rows as f64 / counts.rows.max(1) as f64;
                format!("`{name}` depends on future data in {rows} of {} rows ({percent:.2} %)", counts.rows)
            });
            CheckVerdict {
                violations: leaking.clone().map(|(_, rows)| rows).sum(),
                message: messages.collect::<Vec<_>>().join("; "),
            }
        })
    }
}

/// Returns whether the stored arguments disable the check (`dates: 0`).
pub fn is_disabled(args: &Value) -> bool {
    args["dates"] == 0
}
