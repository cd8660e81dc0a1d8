//! Models in SQL: BigQuery ML's `CREATE MODEL` and `ML.EVALUATE`, which the client turns into jobs, and the model calls in
//! a job's queries ([`sheaf_sql_syntax::model_calls`]).

mod create_model;
pub mod evaluate;
pub mod inspect;
mod model_options;
mod report_call;

use std::borrow::Cow;

use sheaf_errors::JobError;
use sheaf_sql_syntax::model_calls::ModelCallScope;
use sheaf_sql_syntax::time_travel;

pub use self::create_model::{CreateModel, TRAINING_VIEW};
pub use self::report_call::{ReportCall, ReportFunction};
use crate::Job;
use crate::checks::is_query;

impl Job {
    /// Returns the key path and the model reference of every model call in the job's queries.
    pub fn list_model_calls(&self) -> Result<Vec<(String, String)>, JobError> {
        let scope = ModelCallScope { params: &self.params, functions: &self.functions };
        let mut calls = scope.list_references(&self.tables, self.prepare.as_deref().unwrap_or_default(), "prepare")?;
        if let Some(section) = &self.predict {
            calls.extend(scope.list_references(
                &section.tables,
                section.filter.as_deref().unwrap_or_default(),
                "predict.where",
            )?);
        }
        for (index, check) in self.checks.iter().enumerate() {
            if let Some(query) = check.rule.args["text"].as_str().filter(|text| is_query(text)) {
                calls.extend(scope.list_references(&[], query, &format!("checks[{index}]"))?);
            }
        }
        Ok(calls)
    }

    /// Returns the job with the model calls and time travel of `prepare` and its views expanded, and with the query of its
    /// forecast.
    pub fn expand_sql(&self) -> Result<Cow<'_, Self>, JobError> {
        let mut queries = self.tables.iter().flat_map(|table| &table.sql).chain(&self.prepare);
        let has_time_travel = queries.any(|sql| time_travel::is_used(sql));
        if self.sql_models.is_empty() && self.forecast.is_none() && !has_time_travel {
            return Ok(Cow::Borrowed(self));
        }
        let (scope, mut job) = (ModelCallScope { params: &self.params, functions: &self.functions }, self.clone());
        scope.expand_views(&mut job.tables, &self.sql_models)?;
        // Scoring finds the model's query by its text, so both copies must be expanded.
        for sql in job.prepare.iter_mut().chain(job.scoring.iter_mut().map(|input| &mut input.query)) {
            *sql = scope.expand(sql, &self.sql_models, "prepare")?;
        }
        job.expand_forecast();
        if has_time_travel {
            let queries = job.prepare.iter_mut().chain(job.scoring.iter_mut().map(|input| &mut input.query));
            time_travel::expand(&mut job.tables, queries.collect(), &self.params, "prepare")?;
        }
        Ok(Cow::Owned(job))
    }
}
