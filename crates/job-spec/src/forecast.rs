//! Forecasting jobs: the `forecast` section, and the SQL that turns the rows of many series into regression examples.
//!
//! The result of `prepare` holds the *series*. The job's prepared rows are the *examples*; see [`sheaf_forecast`].

mod series;

use serde::{Deserialize, Serialize};
use serde_json::json;
use sheaf_forecast::{
    CALENDAR_NAMES, DATE_FEATURES, EXAMPLES_FUNCTION, ExampleSelection, ExampleSettings, NUMBER_NAMES, ORIGINAL_NUMBERS,
};
use sheaf_learn::model::Model;
use sheaf_learn::model::forecast::ForecastModel;
use sheaf_numeric::time_series::FEATURE_NAMES;
use sheaf_numeric::time_series::robust::EXTRA_FEATURE_NAMES;
use sheaf_table_spec::{ColumnRoles, LabelUse, SqlDialect, TableSpec, quote_literal};

use crate::{EvaluateSpec, Job};

/// The prefix of the generated columns.
pub const COLUMN_PREFIX: &str = "forecast_";
/// The column with the number of periods after the origin.
pub const STEP_COLUMN: &str = "forecast_step";
/// The column with the name of the series.
pub const SERIES_COLUMN: &str = "forecast_series";
/// The column that the learner is trained to predict.
pub const SCALED_TARGET_COLUMN: &str = "forecast_scaled_target";
/// The column with the time of the origin.
pub const ORIGIN_COLUMN: &str = "forecast_origin";
const SERIES_VIEW: &str = "__series";

/// The level of the prediction intervals, unless `evaluate` sets it.
pub(crate) const DEFAULT_INTERVAL_LEVEL: f64 = 0.9;

/// The metric that a search minimizes by default.
pub const DEFAULT_METRIC: &str = "mase";

/// The metrics of every forecast. They read prepared columns, so they are defined like custom metrics. Lower is better.
pub const METRICS: [(&str, &str); 4] = [
    (DEFAULT_METRIC, "avg(abs(prediction - target) / forecast_naive_error)"),
    ("smape", "avg(200 * abs(prediction - target) / greatest(abs(prediction) + abs(target), 1e-300))"),
    ("naive_mase", "avg(abs(forecast_naive - target) / forecast_naive_error)"),
    ("naive_smape", "avg(200 * abs(forecast_naive - target) / greatest(abs(forecast_naive) + abs(target), 1e-300))"),
];

/// The `forecast` section.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ForecastSpec {
    /// The columns that identify a series.
    pub series: Vec<String>,
    /// The time column.
    pub time: String,
    /// The column to forecast.
    pub target: String,
    /// The columns whose future values are known. All others have the value at the origin.
    pub known: Vec<String>,
    /// The table from which training reads the holidays.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub holidays: Option<String>,
    /// The horizon, the calendar and the choice of origins.
    pub examples: ExampleSettings,
}

fn quote(name: &str) -> String {
    SqlDialect::Sheaf.quote(name)
}

impl ForecastSpec {
    /// Returns the section with other examples.
    #[must_use]
    pub fn selecting(&self, selection: ExampleSelection) -> Box<Self> {
        Box::new(Self { examples: ExampleSettings { selection, ..self.examples.clone() }, ..self.clone() })
    }

    /// Returns the SQL predicate for the rows of the series that have a value.
    pub fn observed_predicate(&self) -> String {
        format!("NOT isnan(CAST({} AS DOUBLE))", quote(&self.target))
    }

    /// Changes the roles of the series' columns to those of the examples' columns.
    pub(crate) fn assign_roles(&self, roles: &mut ColumnRoles) {
        let key = [self.series.clone(), vec![self.time.clone(), STEP_COLUMN.to_owned()]].concat();
        roles.ignore.extend(roles.key.iter().filter(|name| !key.contains(name)).cloned());
        roles.ignore.extend(NUMBER_NAMES.map(|name| format!("{COLUMN_PREFIX}{name}")));
        roles.ignore.push(ORIGIN_COLUMN.to_owned());
        roles.key = key;
        roles.group = Some(SERIES_COLUMN.to_owned());
    }

    fn window_sql(&self) -> String {
        let series: Vec<String> = self.series.iter().map(|name| quote(name)).collect();
        let partition = if series.is_empty() { String::new() } else { format!("PARTITION BY {} ", series.join(", ")) };
        format!("OVER ({partition}ORDER BY {})", quote(&self.time))
    }

    fn name_sql(&self) -> String {
        let parts: Vec<String> =
            self.series.iter().map(|name| format!("coalesce(CAST({} AS VARCHAR), 'null')", quote(name))).collect();
        if parts.is_empty() { "'all rows'".to_owned() } else { format!("concat_ws(', ', {})", parts.join(", ")) }
    }

    /// Returns the arguments of [`EXAMPLES_FUNCTION`].
    fn arguments_sql(&self) -> String {
        let mut settings = quote_literal(&json!(self.examples).to_string());
        if self.examples.calendar.is_some() {
            // An argument is repeated for every row, and views share its text.
            settings = format!("arrow_cast({settings}, 'Utf8View')");
        }
        let name = self.name_sql();
        let series = if self.examples.fills_zeros() { format!("named_struct('name', {name}, 'end', __end)") } else { name };
        let columns: Vec<String> = [&self.time, &self.target].into_iter().chain(&self.known).map(|name| quote(name)).collect();
        format!("{settings}, {series}, {}", columns.join(", "))
    }

    /// Returns the rows that the arguments refer to.
    fn source_sql(&self) -> String {
        if !self.examples.fills_zeros() {
            return SERIES_VIEW.to_owned();
        }
        let end = format!("SELECT max({}) AS __end FROM {SERIES_VIEW} WHERE {}", quote(&self.time), self.observed_predicate());
        format!("({end}) AS __latest CROSS JOIN {SERIES_VIEW}")
    }

    /// Returns whether a prepared column is a feature of the calendar.
    pub fn is_calendar_column(&self, column: &str) -> bool {
        column.strip_prefix(COLUMN_PREFIX).is_some_and(|name| self.calendar_names().contains(&name))
    }

    fn calendar_names(&self) -> &'static [&'static str] {
        match (&self.examples.calendar, &self.holidays) {
            (None, _) => &[],
            (Some(_), None) => &CALENDAR_NAMES[..DATE_FEATURES],
            (Some(_), Some(_)) => &CALENDAR_NAMES,
        }
    }

    /// Returns the query of the examples. Each is a copy of its origin's row, with the values of the forecast period in
    /// place of the time, the target and the known columns.
    fn examples_sql(&self) -> String {
        let origin = if self.examples.fills_zeros() {
            "__example['origin']".to_owned()
        } else {
            format!("examples.{}", quote(&self.time))
        };
        let replaced: Vec<String> = [&self.time, &self.target].into_iter().chain(&self.known).map(|name| quote(name)).collect();
        let mut outputs = vec![
            format!("__example['time'] AS {}", replaced[0]),
            format!("__example['target'] AS {}", replaced[1]),
            format!("{origin} AS {ORIGIN_COLUMN}"),
        ];
        for (index, column) in self.known.iter().enumerate() {
            outputs.push(format!("__example['known_{index}'] AS {}", quote(column)));
        }
        // If a job of an earlier release is trained again, the newer columns must not become its features.
        let has_all_numbers = self.examples.events.is_some() || self.examples.selection == ExampleSelection::Future;
        let numbers = NUMBER_NAMES.into_iter().take(if has_all_numbers { NUMBER_NAMES.len() } else { ORIGINAL_NUMBERS });
        let generated = ["step", "phase"].into_iter().chain(numbers).chain(FEATURE_NAMES);
        let generated = generated.chain(self.calendar_names().iter().copied());
        outputs.extend(generated.map(|field| format!("__example['{field}'] AS {COLUMN_PREFIX}{field}")));
        if self.examples.method.is_some() {
            let relative = self.known.iter().flat_map(|name| [format!("change_{name}"), format!("deviation_{name}")]);
            for (index, name) in EXTRA_FEATURE_NAMES.map(String::from).into_iter().chain(relative).enumerate() {
                outputs.push(format!("__example['extra_{index}'] AS {}", quote(&format!("{COLUMN_PREFIX}{name}"))));
            }
        }
        format!(
            "SELECT * EXCEPT (__example, {replaced}), {outputs} FROM (\n\
             SELECT * EXCEPT (__examples{end}), unnest(__examples) AS __example FROM (\n\
             SELECT *, {name} AS {SERIES_COLUMN}, {EXAMPLES_FUNCTION}({arguments}) {window} AS __examples\n\
             FROM {source})) AS examples",
            replaced = replaced.join(", "),
            outputs = outputs.join(", "),
            end = if self.examples.fills_zeros() { ", __end" } else { "" },
            name = self.name_sql(),
            arguments = self.arguments_sql(),
            source = self.source_sql(),
            window = self.window_sql(),
        )
    }
}

impl EvaluateSpec {
    /// Adds the [`METRICS`] of a forecast, overall and for each step.
    pub fn add_forecast_metrics(&mut self) {
        for (name, sql) in METRICS {
            self.custom_metrics.entry(name.to_owned()).or_insert_with(|| sql.to_owned());
        }
        self.slices.insert(0, vec![STEP_COLUMN.to_owned()]);
    }

    /// Returns whether a name refers to one of the [`METRICS`] of a forecast.
    pub fn is_forecast_metric(&self, name: &str) -> bool {
        self.custom_metrics.get(name).is_some_and(|sql| METRICS.contains(&(name, sql.as_str())))
    }
}

impl Job {
    /// Returns whether the job is a forecast that is trained again after the backtest on its automatic validation period.
    /// A search has its own setting for that.
    pub fn refits_forecast(&self) -> bool {
        self.forecast.as_ref().is_some_and(|forecast| forecast.examples.has_automatic_validation())
            && self.tune.is_none()
            && self.split.as_ref().is_some_and(crate::SplitSpec::has_validation)
    }

    /// Removes the tables that only supply the holidays of a forecast.
    pub fn remove_holiday_tables(&mut self) {
        let names = self.list_holiday_tables();
        self.tables.retain(|table| !names.contains(&table.name));
    }

    /// For a forecast, returns the job whose prepared rows are the series. Checks and the split apply to these.
    pub fn series_job(&self) -> Option<Job> {
        let mut job = self.clone();
        job.take_forecast()?;
        job.columns.key.retain(|name| name != STEP_COLUMN);
        job.columns.ignore.retain(|name| !name.starts_with(COLUMN_PREFIX));
        job.columns.group = None;
        Some(job)
    }

    /// Replaces the `forecast` section with the query of its examples.
    pub(crate) fn expand_forecast(&mut self) {
        if let Some(forecast) = self.take_forecast() {
            self.select_from_series(forecast.examples_sql());
        }
    }

    /// Removes the section. Scoring must keep the target and the filters on it, because past targets are inputs.
    fn take_forecast(&mut self) -> Option<Box<ForecastSpec>> {
        self.remove_holiday_tables();
        let forecast = self.forecast.take()?;
        if let Some(input) = &mut self.scoring {
            input.labels = LabelUse::Required;
            input.features.extend([&forecast.time, &forecast.target].into_iter().chain(&forecast.series).cloned());
        }
        Some(forecast)
    }

    fn select_from_series(&mut self, query: String) {
        let select_last_table = self.tables.last().map(|table| format!("SELECT * FROM {}", quote(&table.name)));
        let series = self.prepare.replace(query).or(select_last_table).unwrap_or_default();
        self.tables.push(TableSpec::view(SERIES_VIEW, series));
    }

    /// Wraps a model that was fitted to the job's scaled or transformed target, so that it predicts the target itself.
    pub fn restore_target_unit(&self, model: Model) -> Model {
        match self.forecast {
            Some(_) => Model::Forecast(ForecastModel { model: Box::new(model), shrinkage: None }),
            None => model.with_target_transform(self.columns.target_transform),
        }
    }
}
