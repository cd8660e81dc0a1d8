//! The auxiliary queries of a forecast: the survey of its series, and its table of holidays.

use serde_json::json;
use sheaf_errors::JobError;
use sheaf_forecast::{ExampleSelection, ExampleSettings, SURVEY_FUNCTION, SeriesFact, SurveyPurpose};
use sheaf_table_spec::{ColumnRoles, TableSpec, quote_literal};

use super::quote;
use crate::Job;

/// The most totals of a survey. Only the rarest distances and ends of very irregular series can exceed it.
const MAX_SURVEY_ROWS: usize = 50_000;

fn mentions(text: &str, table: &str) -> bool {
    text.to_lowercase().contains(&table.to_lowercase())
}

impl Job {
    /// Returns the settings of a forecast that has a calendar. Those of earlier releases have none.
    pub fn calendar_settings(&self) -> Option<&ExampleSettings> {
        self.forecast.as_ref().map(|forecast| &forecast.examples).filter(|settings| settings.calendar.is_some())
    }

    /// Returns the settings of a forecast whose series are checked by a survey. Without a calendar, it only counts those that a
    /// prediction skips.
    pub fn survey_settings(&self) -> Option<&ExampleSettings> {
        let settings = &self.forecast.as_ref()?.examples;
        (settings.calendar.is_some() || settings.selection == ExampleSelection::Future).then_some(settings)
    }

    /// For a forecast, returns the job whose rows are the totals of a survey of the series.
    pub fn survey_job(&self, purpose: &SurveyPurpose) -> Option<Job> {
        let mut job = Job { columns: ColumnRoles::default(), split: None, shard_rows: None, ..self.clone() };
        let forecast = job.take_forecast()?;
        job.select_from_series(format!(
            "SELECT * FROM (SELECT fact, fact_key, count(*) AS series, CAST(sum(amount) AS BIGINT) AS total,\n\
             max(amount) AS largest, min(label) AS label FROM (\n\
             SELECT item['fact'] AS fact, item['key'] AS fact_key, item['amount'] AS amount, item['label'] AS label FROM (\n\
             SELECT unnest(items) AS item FROM (\n\
             SELECT {SURVEY_FUNCTION}({purpose}, {arguments}) {window} AS items FROM {source})))\n\
             WHERE fact IS NOT NULL GROUP BY fact, fact_key)\n\
             ORDER BY fact >= {unbounded}, total DESC, fact, fact_key LIMIT {MAX_SURVEY_ROWS}",
            purpose = quote_literal(&json!(purpose).to_string()),
            arguments = forecast.arguments_sql(),
            window = forecast.window_sql(),
            source = forecast.source_sql(),
            unbounded = SeriesFact::Gap as i64,
        ));
        Some(job)
    }

    /// Returns the job whose rows are the holidays of a forecast.
    pub fn holidays_job(&self) -> Option<Job> {
        let table = self.forecast.as_ref()?.holidays.as_ref()?;
        Some(Job {
            tables: self.tables.clone(),
            prepare: Some(format!("SELECT * FROM {}", quote(table))),
            params: self.params.clone(),
            python: self.python.clone(),
            functions: self.functions.clone(),
            sql_models: self.sql_models.clone(),
            ..Job::named(self.name.as_str())
        })
    }

    /// Rejects an attempt to replace a table of holidays in scoring, where it would have no effect.
    pub fn check_holidays_kept<'a>(&self, mut replaced: impl Iterator<Item = &'a String>) -> Result<(), JobError> {
        let holiday_tables = self.list_holiday_tables();
        let Some(name) = replaced.find(|name| holiday_tables.contains(name)) else { return Ok(()) };
        Err(JobError::at("forecast.holidays", format!("the model keeps the holidays that training read from `{name}`"))
            .hint("leave this table out, or train again to change them"))
    }

    /// Returns the names of the tables that only supply the holidays. The model keeps those, so only training reads them.
    pub(super) fn list_holiday_tables(&self) -> Vec<String> {
        let Some(holidays) = self.forecast.as_ref().and_then(|forecast| forecast.holidays.as_ref()) else { return Vec::new() };
        let query = self.prepare.as_ref().or(self.tables.last().map(|table| &table.name));
        let mut other_text = format!("{} {}", query.map_or("", String::as_str), json!(self.checks));
        let mut holiday_text = String::new();
        let mut names = Vec::new();
        // A view reads only earlier tables.
        for TableSpec { name, sql, .. } in self.tables.iter().rev() {
            if (name == holidays || mentions(&holiday_text, name)) && !mentions(&other_text, name) {
                names.push(name.clone());
                holiday_text.extend(sql.as_deref());
            } else {
                other_text.extend(sql.as_deref());
            }
        }
        names
    }
}
